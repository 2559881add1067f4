//! Proxy in front of Pebble that injects faults. Peers send one request per connection.

use std::{collections::VecDeque, fs, io, sync::Arc, time::Duration};

use ipfs_cluster_tests::util::tls_fixture;
use parking_lot::Mutex;
use tokio::{
    io::{
        AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, copy, copy_bidirectional, split,
    },
    net::{TcpListener, TcpStream},
    task::JoinSet,
};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{
        ServerConfig,
        crypto::ring,
        pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    },
};

use crate::pebble::connect;

// Parts of the paths of Pebble.
pub(crate) const FINALIZE: &str = "/finalize-order/";
pub(crate) const ORDER: &str = "/my-order/";
pub(crate) const DOWNLOAD: &str = "/certZ/";
pub(crate) const RENEWAL_INFO: &str = "/renewalInfo/";
/// Time after which Let's Encrypt allows a sixth certificate.
pub(crate) const RATE_LIMIT: Duration = Duration::from_secs(34 * 3600);
const LIMITED: &str =
    r#"{"type":"urn:ietf:params:acme:error:rateLimited","detail":"too many certificates"}"#;

#[derive(Clone, Copy)]
pub(crate) enum Fault {
    /// The proxy responds with a status and a body.
    Respond(u16, &'static str),
    /// The authority executes the request, but its response is lost.
    LoseResponse,
    /// The proxy reports a rate limit that ends after [`RATE_LIMIT`].
    Limit,
}

#[derive(Default)]
pub(crate) struct State {
    /// Faults that each apply once, in this order, to a request whose path contains a text.
    pub(crate) once: VecDeque<(&'static str, Fault)>,
    /// Fault for all requests whose path contains a text.
    pub(crate) always: Option<(String, Fault)>,
    /// Paths of all requests.
    pub(crate) paths: Vec<String>,
}

impl State {
    fn fault(&mut self, path: &str) -> Option<Fault> {
        self.paths.push(path.to_owned());
        match (self.once.front(), &self.always) {
            (Some((part, _)), _) if path.contains(part) => Some(self.once.pop_front()?.1),
            (_, Some((part, fault))) if path.contains(part) => Some(*fault),
            _ => None,
        }
    }
}

pub(crate) struct Proxy {
    pub(crate) directory: String,
    pub(crate) state: Arc<Mutex<State>>,
    _task: JoinSet<()>,
}

impl Proxy {
    pub(crate) async fn start(authority: u16) -> Self {
        let chain = vec![CertificateDer::from_pem_file(tls_fixture("node.crt")).unwrap()];
        let key = PrivateKeyDer::from_pem_file(tls_fixture("node.key")).unwrap();
        let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()));
        let config = config.with_safe_default_protocol_versions().unwrap();
        let config = config.with_no_client_auth().with_single_cert(chain, key);
        let tls = TlsAcceptor::from(Arc::new(config.unwrap()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let directory = format!("https://{}/dir", listener.local_addr().unwrap());
        let (state, mut task) = (Arc::<Mutex<State>>::default(), JoinSet::new());
        let shared = state.clone();
        task.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(serve(tls.clone(), client, authority, shared.clone()));
            }
        });
        Self {
            directory,
            state,
            _task: task,
        }
    }
}

async fn serve(
    tls: TlsAcceptor,
    client: TcpStream,
    authority: u16,
    state: Arc<Mutex<State>>,
) -> io::Result<()> {
    let (mut client, mut line) = (BufReader::new(tls.accept(client).await?), String::new());
    client.read_line(&mut line).await?;
    let fault = state
        .lock()
        .fault(line.split(' ').nth(1).unwrap_or_default());
    let own = match fault {
        Some(Fault::Respond(status, body)) => Some((status, body, String::new())),
        Some(Fault::Limit) => Some((
            429,
            LIMITED,
            format!("Retry-After: {}\r\n", RATE_LIMIT.as_secs()),
        )),
        _ => None,
    };
    if let Some((status, body, headers)) = own {
        let head = format!("HTTP/1.1 {status} X\r\nContent-Length: {}", body.len());
        let response = format!("{head}\r\n{headers}Connection: close\r\n\r\n{body}");
        client.write_all(response.as_bytes()).await?;
        client.flush().await?;
        return client.read_to_end(&mut Vec::new()).await.map(drop);
    }
    let root = fs::read(tls_fixture("authority.crt"))?;
    let mut server = connect(&root, authority, "localhost").await?;
    server.write_all(line.as_bytes()).await?;
    if fault.is_none() {
        return copy_bidirectional(&mut client, &mut server).await.map(drop);
    }
    let (mut response, mut request) = split(server);
    tokio::select! {
        sent = copy(&mut client, &mut request) => sent.map(drop),
        first = response.read_u8() => first.map(drop),
    }
}
