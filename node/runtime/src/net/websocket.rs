//! Transport that dials `ws` and `wss` addresses. It does not listen.
//!
//! The transport of libp2p uses the same library, but permits frames of 256 MiB from a server and
//! allocates them at their header. Any stranger can name such a server in a record of the DHT.

use std::{
    fmt, io,
    pin::Pin,
    sync::{Arc, LazyLock},
    task::{Context, Poll},
    time::Duration,
};

use futures::{FutureExt as _, TryFutureExt as _, future::BoxFuture};
use libp2p::{
    Multiaddr, Transport,
    core::transport::{Boxed, DialOpts, ListenerId, TransportError, TransportEvent},
    multiaddr::Protocol,
};
use soketto::{
    connection::{Builder, Mode},
    handshake::{Client, ServerResponse},
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio_rustls::{
    TlsConnector,
    rustls::{ClientConfig, crypto::ring, pki_types::ServerName},
};
use tokio_util::compat::{FuturesAsyncReadCompatExt as _, TokioAsyncReadCompatExt as _};

use crate::{env::FuturesByteStream, http::tls::TrustedCertificates};

/// Maximum size of a received message in bytes. libp2p sends one frame of Noise in each message,
/// which has at most 64 KiB.
const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// Maximum size of the response to the handshake in bytes.
const HANDSHAKE_BYTES_MAX: u64 = 16 << 10;
/// Size of the buffers between the connection and its user, in bytes.
const BUFFER_BYTES: usize = 64 << 10;
/// Time after which a server that does not read loses its connection.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);

/// Client of TLS that trusts the certificate authorities of the machine.
static TLS: LazyLock<Result<TlsConnector, String>> = LazyLock::new(|| {
    let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let config = config.with_safe_default_protocol_versions();
    let config = config.map_err(|e| e.to_string())?.dangerous();
    let config =
        config.with_custom_certificate_verifier(Arc::new(TrustedCertificates::of_system()?));
    Ok(Arc::new(config.with_no_client_auth()).into())
});

/// Parts of a WebSocket address.
#[derive(Debug, PartialEq, Eq)]
struct Endpoint {
    /// Address for the transport below, with the peer ID.
    tcp: Multiaddr,
    /// Name or IP address of the server.
    host: String,
    port: u16,
    path: String,
    is_secure: bool,
}

impl Endpoint {
    fn parse(address: &Multiaddr) -> Option<Self> {
        let mut parts: Vec<_> = address.iter().collect();
        let peer = parts.pop_if(|part| matches!(part, Protocol::P2p(_)));
        let (path, is_secure, name) = match parts.get(2..)? {
            [Protocol::Ws(path)] => (path, false, None),
            [Protocol::Wss(path)] | [Protocol::Tls, Protocol::Ws(path)] => (path, true, None),
            [Protocol::Tls, Protocol::Sni(name), Protocol::Ws(path)] => (path, true, Some(name)),
            _ => return None,
        };
        let [host, Protocol::Tcp(port), ..] = &parts[..] else {
            return None;
        };
        let host = match host {
            Protocol::Ip4(ip) => ip.to_string(),
            Protocol::Ip6(ip) => ip.to_string(),
            Protocol::Dns(name) | Protocol::Dns4(name) | Protocol::Dns6(name) => name.to_string(),
            _ => return None,
        };
        let host = name.map_or(host, ToString::to_string);
        // Both become part of the request.
        let is_plain = host
            .bytes()
            .chain(path.bytes())
            .all(|b| b.is_ascii_graphic());
        is_plain.then(|| Self {
            tcp: parts.iter().take(2).cloned().chain(peer).collect(),
            host,
            port: *port,
            path: path.to_string(),
            is_secure,
        })
    }

    async fn connect(self, mut pipe: FuturesByteStream) -> io::Result<FuturesByteStream> {
        if self.is_secure {
            let name = ServerName::try_from(self.host.clone()).map_err(io::Error::other)?;
            let tls = TLS.clone().map_err(io::Error::other)?;
            pipe = Box::new(tls.connect(name, pipe.compat()).await?.compat());
        }
        let authority = match self.host.contains(':') {
            true => format!("[{}]:{}", self.host, self.port),
            false => format!("{}:{}", self.host, self.port),
        };
        let (mut reader, mut writer) = tokio::io::split(pipe.compat());
        let limited = tokio::io::join((&mut reader).take(HANDSHAKE_BYTES_MAX), &mut writer);
        let mut client = Client::new(limited.compat(), &authority, &self.path);
        match client.handshake().await.map_err(io::Error::other)? {
            ServerResponse::Accepted { .. } => {}
            ServerResponse::Redirect { status_code, .. }
            | ServerResponse::Rejected { status_code } => {
                return Err(io::Error::other(format!("response {status_code}")));
            }
        }
        let received = client.take_buffer();
        drop(client);
        let mut socket = Builder::new(reader.unsplit(writer).into_inner(), Mode::Client);
        socket.set_buffer(received);
        let (user, own) = tokio::io::duplex(BUFFER_BYTES);
        tokio::spawn(forward(socket, own));
        Ok(Box::new(user.compat()))
    }
}

/// Copies bytes between the messages of a connection and its user, until one of them ends.
async fn forward(mut socket: Builder<FuturesByteStream>, user: DuplexStream) {
    socket.set_max_frame_size(MESSAGE_BYTES_MAX);
    socket.set_max_message_size(MESSAGE_BYTES_MAX);
    let (mut sender, mut receiver) = socket.finish();
    let (mut from_user, mut to_user) = tokio::io::split(user);
    let receive = async {
        let mut message = Vec::new();
        while receiver.receive_data(&mut message).await.is_ok()
            && to_user.write_all(&message).await.is_ok()
        {
            message.clear();
        }
    };
    let send = async {
        let mut buffer = vec![0; BUFFER_BYTES];
        while let Ok(len @ 1..) = from_user.read(&mut buffer).await {
            let sent = async {
                sender.send_binary_mut(&mut buffer[..len]).await?;
                sender.flush().await
            };
            if !matches!(tokio::time::timeout(SEND_TIMEOUT, sent).await, Ok(Ok(()))) {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        () = send => {}
        () = receive => {}
    }
}

/// Returns whether the transport can dial an address.
#[must_use]
pub fn is_websocket_address(address: &Multiaddr) -> bool {
    Endpoint::parse(address).is_some()
}

/// Adds WebSocket to a transport for TCP, which still serves all other addresses.
pub struct WithWebSocket(Boxed<FuturesByteStream>);

impl WithWebSocket {
    /// Wraps a transport for TCP.
    #[must_use]
    pub fn new(tcp: Boxed<FuturesByteStream>) -> Self {
        Self(tcp)
    }
}

impl fmt::Debug for WithWebSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WithWebSocket")
    }
}

impl Transport for WithWebSocket {
    type Output = FuturesByteStream;
    type Error = io::Error;
    type ListenerUpgrade = <Boxed<FuturesByteStream> as Transport>::ListenerUpgrade;
    type Dial = BoxFuture<'static, io::Result<FuturesByteStream>>;

    fn listen_on(
        &mut self,
        id: ListenerId,
        address: Multiaddr,
    ) -> Result<(), TransportError<io::Error>> {
        self.0.listen_on(id, address)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.0.remove_listener(id)
    }

    fn dial(
        &mut self,
        address: Multiaddr,
        options: DialOpts,
    ) -> Result<Self::Dial, TransportError<io::Error>> {
        let Some(endpoint) = Endpoint::parse(&address) else {
            return self.0.dial(address, options);
        };
        let pipe = self.0.dial(endpoint.tcp.clone(), options)?;
        Ok(pipe.and_then(|pipe| endpoint.connect(pipe)).boxed())
    }

    fn poll(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<TransportEvent<Self::ListenerUpgrade, io::Error>> {
        Pin::new(&mut self.0).poll(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::{AsyncReadExt as _, AsyncWriteExt as _};
    use soketto::handshake::{Server, server::Response};

    use super::*;

    fn parse(address: &str) -> Option<(String, String, bool)> {
        let endpoint = Endpoint::parse(&address.parse().unwrap())?;
        Some((endpoint.tcp.to_string(), endpoint.host, endpoint.is_secure))
    }

    #[test]
    fn all_forms_of_addresses_are_read() {
        let (ip, name) = ("/ip4/1.2.3.4/tcp/1", "/dns4/a.example/tcp/443");
        for (tcp, rest, host, is_secure) in [
            (ip, "/ws", "1.2.3.4", false),
            (name, "/wss", "a.example", true),
            (name, "/tls/ws", "a.example", true),
            (ip, "/tls/sni/b.example/ws", "b.example", true),
        ] {
            let expected = (tcp.to_owned(), host.to_owned(), is_secure);
            assert_eq!(parse(&format!("{tcp}{rest}")), Some(expected));
        }
        for other in ["", "/tls/http", "/ws/p2p-circuit", "/x-parity-ws/%2F%0D%0A"] {
            assert_eq!(parse(&format!("{ip}{other}")), None, "{other}");
        }
    }

    #[tokio::test]
    async fn endless_header_ends_handshake() {
        let (near, far) = tokio::io::duplex(1024);
        let endpoint = Endpoint::parse(&"/ip4/1.2.3.4/tcp/1/ws".parse().unwrap()).unwrap();
        let response = format!("HTTP/1.1 101 OK\r\nA: {}", "a".repeat(1 << 20));
        let mut far = far.compat();
        let sent = far.write_all(response.as_bytes());
        let (client, sent) = tokio::join!(endpoint.connect(Box::new(near.compat())), sent);
        assert!(client.is_err() && sent.is_err());
    }

    #[tokio::test]
    async fn bytes_pass_until_frame_exceeds_limit() {
        let (near, far) = tokio::io::duplex(1024);
        let endpoint = Endpoint::parse(&"/ip4/1.2.3.4/tcp/1/ws".parse().unwrap()).unwrap();
        let server = async {
            let mut server = Server::new(far.compat());
            let key = server.receive_request().await.unwrap().key();
            let protocol = None;
            let accept = Response::Accept { key, protocol };
            server.send_response(&accept).await.unwrap();
            server.into_inner()
        };
        let (client, mut server) = tokio::join!(endpoint.connect(Box::new(near.compat())), server);
        server.write_all(b"\x82\x05hello").await.unwrap();
        let header = [
            &[0x82, 127][..],
            &(MESSAGE_BYTES_MAX as u64 + 1).to_be_bytes(),
        ]
        .concat();
        server.write_all(&header).await.unwrap();
        let mut received = String::new();
        client.unwrap().read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "hello");
    }
}
