//! Opens TCP and Unix sockets.

use std::{
    fs, io,
    net::{IpAddr, Shutdown, SocketAddr},
    path::{Path, PathBuf},
    sync::{Arc, LazyLock},
};

use futures::{FutureExt as _, future::BoxFuture};
use socket2::{Domain, SockRef, Socket, Type};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream, lookup_host};

use crate::{
    env::{Addr, ByteStream, Connect, Listen, Listener, TxtRecords},
    http::{
        dial::{alternate_families, first_connection},
        proxy::Proxies,
    },
};

/// Maximum number of connections that wait to be accepted.
const BACKLOG: i32 = 1024;

/// Proxies in the environment of this process.
static PROXIES: LazyLock<Proxies> = LazyLock::new(|| {
    Proxies::from_variables(|name| Some(std::env::var_os(name)?.to_string_lossy().into_owned()))
});

/// Sockets of the operating system.
#[derive(Debug)]
pub(super) struct Sockets;

impl Listen for Sockets {
    fn listen(&self, addr: Addr) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        async move {
            Ok(match addr {
                Addr::Tcp(host, port) | Addr::Tls(host, port) => {
                    let socket = bind(&host, port).await?;
                    let local = socket.local_addr()?;
                    Box::new(TcpServer {
                        socket,
                        local_addr: to_addr(local),
                    }) as Box<dyn Listener>
                }
                Addr::Unix(path) => Box::new(UnixServer {
                    socket: bind_unix(&path).await?,
                    path,
                }),
            })
        }
        .boxed()
    }
}

async fn connect(addr: Addr, resets: bool) -> io::Result<ByteStream> {
    Ok(match addr {
        Addr::Tcp(host, port) | Addr::Tls(host, port) => {
            let found = lookup_host((lookup_name(&host), port)).await?.collect();
            let addresses = alternate_families(found);
            let stream = first_connection(addresses, TcpStream::connect).await?;
            stream.set_nodelay(true)?;
            if resets {
                stream.set_zero_linger()?;
            }
            Box::new(stream)
        }
        Addr::Unix(path) => Box::new(UnixStream::connect(path).await?),
    })
}

/// Result of [`Connect::resetting`].
struct ResettingSockets;

impl Connect for ResettingSockets {
    fn connect(&self, addr: Addr) -> BoxFuture<'static, io::Result<ByteStream>> {
        connect(addr, true).boxed()
    }
}

impl Connect for Sockets {
    fn connect(&self, addr: Addr) -> BoxFuture<'static, io::Result<ByteStream>> {
        connect(addr, false).boxed()
    }

    fn resetting(&self) -> Option<Arc<dyn Connect>> {
        Some(Arc::new(ResettingSockets))
    }

    fn resolve(&self, host: String) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> {
        async move {
            let found = lookup_host((lookup_name(&host), 0)).await?;
            Ok(found.map(|addr| addr.ip()).collect())
        }
        .boxed()
    }

    fn txt_records(
        &self,
        name: String,
        servers: Vec<SocketAddr>,
    ) -> BoxFuture<'static, io::Result<TxtRecords>> {
        super::dns::txt_records(name, servers).boxed()
    }

    fn proxies(&self) -> Option<&Proxies> {
        Some(&PROXIES)
    }
}

/// Returns the name for the resolver. Subdomains of `localhost` are this machine (RFC 6761), but the
/// C library would send them to a DNS server.
fn lookup_name(host: &str) -> &str {
    match host.ends_with(".localhost") {
        true => "localhost",
        false => host,
    }
}

/// Listens on the first available address of a host name.
async fn bind(host: &str, port: u16) -> io::Result<TcpListener> {
    let mut error = io::Error::new(io::ErrorKind::NotFound, "host name has no address");
    for addr in lookup_host((host, port)).await? {
        match listener(addr) {
            Ok(listener) => return Ok(listener),
            Err(e) => error = e,
        }
    }
    Err(error)
}

/// Listens on an address. `::` only covers IPv6, because configurations of Go IPFS Cluster also
/// listen on `0.0.0.0`.
fn listener(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, None)?;
    if addr.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_reuse_address(true)?;
    socket.bind(&addr.into())?;
    socket.listen(BACKLOG)?;
    socket.set_nonblocking(true)?;
    TcpListener::from_std(socket.into())
}

fn to_addr(addr: SocketAddr) -> Addr {
    Addr::Tcp(addr.ip().to_string(), addr.port())
}

/// Listens on a Unix socket. Replaces the socket of a process that was killed.
async fn bind_unix(path: &Path) -> io::Result<UnixListener> {
    match UnixListener::bind(path) {
        Err(e) if e.kind() == io::ErrorKind::AddrInUse => match UnixStream::connect(path).await {
            Err(gone) if gone.kind() == io::ErrorKind::ConnectionRefused => {
                fs::remove_file(path)?;
                UnixListener::bind(path)
            }
            _ => Err(e),
        },
        bound => bound,
    }
}

struct TcpServer {
    socket: TcpListener,
    local_addr: Addr,
}

impl Listener for TcpServer {
    fn local_addr(&self) -> Addr {
        self.local_addr.clone()
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<(ByteStream, Addr)>> {
        async move {
            let (stream, from) = self.socket.accept().await?;
            stream.set_nodelay(true)?;
            Ok((Box::new(stream) as ByteStream, to_addr(from)))
        }
        .boxed()
    }
}

impl Drop for TcpServer {
    /// Frees the port even if a child process has a copy of the socket, as it does until its `exec`.
    fn drop(&mut self) {
        let _ = SockRef::from(&self.socket).shutdown(Shutdown::Both);
    }
}

struct UnixServer {
    socket: UnixListener,
    path: PathBuf,
}

impl Listener for UnixServer {
    fn local_addr(&self) -> Addr {
        Addr::Unix(self.path.clone())
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<(ByteStream, Addr)>> {
        async move {
            let (stream, _) = self.socket.accept().await?;
            // The client of a Unix socket has no address.
            Ok((Box::new(stream) as ByteStream, Addr::Unix(PathBuf::new())))
        }
        .boxed()
    }
}

impl Drop for UnixServer {
    fn drop(&mut self) {
        // If this fails, the next start replaces the socket.
        let _ = fs::remove_file(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    async fn echo_once(addr: Addr) -> Addr {
        let mut server = Sockets.listen(addr).await.unwrap();
        let at = server.local_addr();
        let client = Sockets.connect(at.clone());
        let (accepted, connected) = tokio::join!(server.accept(), client);
        let (mut far, _) = accepted.unwrap();
        let mut near = connected.unwrap();
        near.write_all(b"ping").await.unwrap();
        near.shutdown().await.unwrap();
        let mut got = Vec::new();
        far.read_to_end(&mut got).await.unwrap();
        assert_eq!(got, b"ping");
        at
    }

    #[tokio::test]
    async fn tcp_listener_resolves_localhost_and_picks_port() {
        let at = echo_once(Addr::Tcp("localhost".to_owned(), 0)).await;
        assert!(matches!(at, Addr::Tcp(_, port) if port != 0));
    }

    #[tokio::test]
    async fn dropped_resetting_connection_sends_no_further_bytes() {
        let mut server = Sockets
            .listen(Addr::Tcp("127.0.0.1".to_owned(), 0))
            .await
            .unwrap();
        let client = Sockets.resetting().unwrap().connect(server.local_addr());
        let (accepted, connected) = tokio::join!(server.accept(), client);
        let ((mut far, _), mut near) = (accepted.unwrap(), connected.unwrap());
        // More than the receiver buffers.
        let written = near.write(&vec![0; 16 << 20]).await.unwrap();
        drop(near);
        let mut got = Vec::new();
        let error = far.read_to_end(&mut got).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
        assert!(got.len() < written, "{written}");
    }

    #[tokio::test]
    async fn ipv4_and_ipv6_can_share_port() {
        let first = Sockets.listen(Addr::Tcp("0.0.0.0".to_owned(), 0)).await;
        let first = first.unwrap();
        let Addr::Tcp(_, port) = first.local_addr() else {
            panic!("a TCP listener has a port");
        };
        // The machine may lack IPv6, but the port must not be the cause of an error.
        let second = Sockets.listen(Addr::Tcp("::".to_owned(), port)).await;
        let refused = second.err().map(|e| e.kind());
        assert_ne!(refused, Some(io::ErrorKind::AddrInUse));
        let again = Sockets.listen(Addr::Tcp("0.0.0.0".to_owned(), port)).await;
        let refused = again.err().map(|e| e.kind());
        assert_eq!(refused, Some(io::ErrorKind::AddrInUse));
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn copy_of_closed_listener_stops_listening() {
        let socket = bind("127.0.0.1", 0).await.unwrap();
        let local_addr = to_addr(socket.local_addr().unwrap());
        let copy = SockRef::from(&socket).try_clone().unwrap();
        drop(TcpServer { socket, local_addr });
        // A socket that listens would report `WouldBlock`.
        assert_eq!(
            copy.accept().unwrap_err().kind(),
            io::ErrorKind::InvalidInput
        );
    }

    #[tokio::test]
    async fn only_stale_unix_socket_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("api.sock");
        drop(UnixListener::bind(&path).unwrap());
        assert!(path.exists());
        echo_once(Addr::Unix(path.clone())).await;
        assert!(!path.exists());
        let _live = Sockets.listen(Addr::Unix(path.clone())).await.unwrap();
        let second = Sockets.listen(Addr::Unix(path)).await;
        assert_eq!(
            second.err().map(|e| e.kind()),
            Some(io::ErrorKind::AddrInUse)
        );
    }
}
