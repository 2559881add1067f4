//! Kubo node on its own host: an embedded node behind the production server for Kubo's RPC.

use std::{
    io,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures::{
    FutureExt as _, TryStreamExt as _,
    future::{BoxFuture, pending},
};
use ipfs_cluster_ipfs::{
    IpfsError, IpfsNode as _, NodePinRequest,
    embedded::{self, Embedded, EmbeddedConfig, PublicNetwork},
};
use ipfs_cluster_protocol::{id::Cid, pin::PinMode};
use ipfs_cluster_runtime::{
    env::{Addr, ByteStream, Env, Listen, Listener},
    metrics::Metrics,
};
use ipfs_cluster_servers::{Access, serve_ipfs_rpc};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::host::Program;
use crate::{scenario::IpfsFault, workload};

/// Port of the RPC.
pub(crate) const RPC_PORT: u16 = 5001;
/// Delay of each part of a response from a slow node.
const SLOW: Duration = Duration::from_secs(3);
/// Buffer size of a connection.
const BUFFER_BYTES: usize = 64 << 10;
/// Numbers of the files that users pin directly on each node. Clients of the cluster use smaller
/// numbers.
const USER_FILES: Range<u64> = 9_000_001..9_000_004;

/// Returns the configuration of a simulated IPFS node.
pub(super) fn config() -> EmbeddedConfig {
    EmbeddedConfig {
        directory: "/ipfs".into(),
        listen: vec!["/ip4/0.0.0.0/tcp/4001".to_owned()],
        storage_max: 1 << 40,
        pin_timeout: Duration::from_secs(120),
        public: PublicNetwork::default(),
    }
}

/// Returns the CIDs that users pin directly on each node.
#[must_use]
pub fn user_pins() -> Vec<Cid> {
    USER_FILES.filter_map(workload::cid).collect()
}

/// Pins the files of the users. In later process runs, the pins already exist.
async fn add_user_pins(node: &Embedded) -> Result<(), IpfsError> {
    let blocks = USER_FILES.flat_map(workload::blocks).collect();
    node.block_put(blocks).await?;
    for cid in user_pins() {
        let request = NodePinRequest::new(cid, PinMode::Recursive, "my own");
        node.pin(request, Box::new(|_| {})).await?;
    }
    Ok(())
}

/// Handle of an IPFS node while it runs, with its fault. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct RunningNode(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    node: Option<Arc<Embedded>>,
    fault: IpfsFault,
}

impl RunningNode {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the node of the current process run.
    #[must_use]
    pub fn node(&self) -> Option<Arc<Embedded>> {
        self.lock().node.clone()
    }

    pub(super) fn put(&self, node: Option<Arc<Embedded>>) {
        let old = std::mem::replace(&mut self.lock().node, node);
        // Dropped after the lock, because the drop may use the disk or the network.
        drop(old);
    }

    /// Removes all pins except those of the users.
    pub(crate) async fn lose_pins(self) {
        let Some(node) = self.node() else { return };
        let users = user_pins();
        let pins = match node.pins().await {
            Ok(pins) => pins.try_collect::<Vec<_>>().await,
            Err(error) => Err(error),
        };
        let lost = pins.unwrap_or_default().into_iter().map(|(cid, _)| cid);
        for cid in lost.filter(|cid| !users.contains(cid)) {
            if let Err(error) = node.unpin(cid).await {
                tracing::debug!(%cid, %error, "failed to remove pin from Kubo node");
            }
        }
    }

    pub(crate) fn fault(&self) -> IpfsFault {
        self.lock().fault
    }

    /// Sets the fault of the responses.
    pub fn set_fault(&self, fault: IpfsFault) {
        self.lock().fault = fault;
    }
}

/// Program that runs the node.
#[derive(Debug, Clone)]
pub(crate) struct Kubo {
    /// Handle of the node, with its fault.
    pub running: RunningNode,
}

impl Kubo {
    async fn run(self, env: Env) -> Result<(), String> {
        let node = embedded::start(config(), &env).await;
        let node = node.map_err(|e| e.to_string())?;
        add_user_pins(&node).await.map_err(|e| e.to_string())?;
        self.running.put(Some(node.clone()));
        let listen = FaultyListen {
            listen: env.listen.clone(),
            running: self.running,
        };
        let env = Env {
            listen: Arc::new(listen),
            ..env
        };
        let address = [Addr::Tcp("0.0.0.0".to_owned(), RPC_PORT)];
        let server = serve_ipfs_rpc(
            &address,
            Access::default(),
            &[],
            &env,
            node,
            &Metrics::default(),
        )
        .await;
        let _server = server.map_err(|e| e.to_string())?;
        pending().await
    }
}

impl Program for Kubo {
    fn main(&mut self, env: Env) -> BoxFuture<'static, Result<(), String>> {
        self.clone().run(env).boxed()
    }

    fn release_handles(&mut self) {
        self.running.put(None);
    }
}

/// Listens for connections whose responses have the fault of the node.
struct FaultyListen {
    listen: Arc<dyn Listen>,
    running: RunningNode,
}

impl Listen for FaultyListen {
    fn listen(&self, addr: Addr) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let (listening, running) = (self.listen.listen(addr), self.running.clone());
        async move {
            let listener = listening.await?;
            Ok(Box::new(FaultyListener { listener, running }) as Box<dyn Listener>)
        }
        .boxed()
    }
}

struct FaultyListener {
    listener: Box<dyn Listener>,
    running: RunningNode,
}

impl Listener for FaultyListener {
    fn local_addr(&self) -> Addr {
        self.listener.local_addr()
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<(ByteStream, Addr)>> {
        async move {
            let (client, from) = self.listener.accept().await?;
            let (server, relay) = tokio::io::duplex(BUFFER_BYTES);
            tokio::spawn(forward(client, Box::new(relay), self.running.clone()));
            Ok((Box::new(server) as ByteStream, from))
        }
        .boxed()
    }
}

/// Forwards requests to the server, and responses with the fault of the node to the client.
async fn forward(client: ByteStream, server: ByteStream, running: RunningNode) {
    let (mut requests, mut to_client) = tokio::io::split(client);
    let (mut responses, mut to_server) = tokio::io::split(server);
    let forward_requests = async {
        // A broken connection ends like a closed one.
        let _ = tokio::io::copy(&mut requests, &mut to_server).await;
        let _ = to_server.shutdown().await;
    };
    let forward_responses = async {
        let mut buffer = vec![0; BUFFER_BYTES];
        while let Ok(len @ 1..) = responses.read(&mut buffer).await {
            while running.fault() == IpfsFault::Hung {
                tokio::time::sleep(SLOW).await;
            }
            let fault = running.fault();
            match fault {
                IpfsFault::Slow => tokio::time::sleep(SLOW).await,
                IpfsFault::Corrupting => corrupt(&mut buffer[..len]),
                _ => {}
            }
            if to_client.write_all(&buffer[..len]).await.is_err() {
                break;
            }
        }
        let _ = to_client.shutdown().await;
    };
    tokio::join!(forward_requests, forward_responses);
}

/// Makes JSON invalid, and alters blocks with a quotation mark. The HTTP message stays valid.
fn corrupt(response: &mut [u8]) {
    for byte in response.iter_mut().filter(|byte| **byte == b'"') {
        *byte = b'?';
    }
}
