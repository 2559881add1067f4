//! Connections in memory between a client and the REST API of a peer.

use std::{io, sync::Arc};

use futures::{FutureExt, StreamExt, future::BoxFuture, stream};
use ipfs_cluster_ctl::client::{ByteStream, Connector, Target};
use ipfs_cluster_protocol::api::hint::with_hint;
use ipfs_cluster_servers::IncomingConnections;
use tokio::sync::mpsc;

/// Size of the buffer in each direction in bytes: one block of the default size.
const BUFFER_BYTES: usize = 256 * 1024;
/// Maximum number of connections that the server has not accepted yet.
const BACKLOG: usize = 128;
/// Name of the client in the access log.
const CLIENT_NAME: &str = "library";

/// Side of the clients.
#[derive(Debug)]
pub(super) struct Pipe(mpsc::Sender<ByteStream>);

/// Returns the side of the clients and that of the server.
pub(super) fn pipe() -> (Arc<Pipe>, IncomingConnections) {
    let (sender, mut receiver) = mpsc::channel(BACKLOG);
    let accepted = stream::poll_fn(move |context| receiver.poll_recv(context));
    let accepted = accepted.map(|stream| (stream, CLIENT_NAME.to_owned()));
    (Arc::new(Pipe(sender)), accepted.boxed())
}

impl Connector for Pipe {
    fn connect(&self, _: &Target) -> BoxFuture<'static, io::Result<ByteStream>> {
        let server = self.0.clone();
        async move {
            let (near, far) = tokio::io::duplex(BUFFER_BYTES);
            server.send(Box::new(far)).await.map_err(|_| {
                let text = with_hint("the peer has stopped", "use the client of a running peer");
                io::Error::new(io::ErrorKind::ConnectionRefused, text)
            })?;
            Ok(Box::new(near) as ByteStream)
        }
        .boxed()
    }
}
