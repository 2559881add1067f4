//! Interfaces between a peer and its operating system.
//!
//! [`Env`] contains six interfaces. [`real`] implements them with the operating system, and the
//! simulator has its own implementation.
//!
//! **Architecture invariant:** a running peer uses threads, files and sockets only through this
//! module. Time and randomness have no interface. The code calls the clocks of tokio and std and the usual
//! random sources, and the simulator replaces them.

use std::{
    fmt,
    future::Future,
    io,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use futures::{future::BoxFuture, stream::BoxStream};
use ipfs_cluster_protocol::time::{Timestamp, millis};
use libp2p::{
    Multiaddr, PeerId, Transport as _,
    core::{
        muxing::StreamMuxerBox,
        transport::{Boxed as BoxedTransport, timeout::TransportTimeout},
    },
    identity::Keypair,
};
use tokio::io::{AsyncRead, AsyncWrite};

mod dial_filter;
pub mod real;
mod reserve;

pub use self::{dial_filter::DialFilter, reserve::RESERVE_BYTES};

/// Time limit for the first response of a stranger's address, as in Kubo.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the wall-clock time of this peer.
#[must_use]
pub fn wall_clock() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    Timestamp(since.map_or(0, millis))
}

/// Bidirectional byte stream with the traits of tokio.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Duplex for T {}

/// Byte stream of an accepted connection or of a connection to a server.
pub type ByteStream = Box<dyn Duplex>;

/// Bidirectional byte stream with the traits of `futures`, for libp2p.
pub trait FuturesDuplex: futures::AsyncRead + futures::AsyncWrite + Send + Unpin + 'static {}
impl<T: futures::AsyncRead + futures::AsyncWrite + Send + Unpin + 'static> FuturesDuplex for T {}

/// Connection of a libp2p transport, before encryption and multiplexing.
pub type FuturesByteStream = Box<dyn FuturesDuplex>;

/// Interfaces to the operating system. Cheap to clone.
#[derive(Clone)]
pub struct Env {
    /// Transport below both swarms. libp2p adds encryption and multiplexing.
    pub transport: Arc<dyn TransportFactory>,
    /// File system.
    pub disk: Arc<dyn Disk>,
    /// Threads for blocking work.
    pub executors: Arc<dyn Executors>,
    /// Listeners of the HTTP servers.
    pub listen: Arc<dyn Listen>,
    /// Connections of the HTTP clients.
    pub connect: Arc<dyn Connect>,
    /// Discovery of peers on the same network segment.
    pub discovery: Arc<dyn LocalDiscovery>,
}

impl fmt::Debug for Env {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Env").finish_non_exhaustive()
    }
}

/// Creates the transport of a swarm.
pub trait TransportFactory: Send + Sync {
    /// Creates a transport for addresses such as `/ip4/…/tcp/…` and `/dns/…/tcp/…`.
    fn raw_transport(&self) -> io::Result<BoxedTransport<FuturesByteStream>>;

    /// Creates a transport for strangers, which dials only allowed addresses. The filter sees the IP
    /// addresses of host names. An address that does not respond fails after 5 seconds.
    fn filtered_transport(
        &self,
        is_allowed: DialFilter,
    ) -> io::Result<BoxedTransport<FuturesByteStream>> {
        let inner = TransportTimeout::with_outgoing_timeout(self.raw_transport()?, DIAL_TIMEOUT);
        Ok(dial_filter::FilteredTransport { inner, is_allowed }.boxed())
    }

    /// Creates a transport like [`Self::filtered_transport`] for addresses such as
    /// `/ip4/…/udp/…/quic-v1`. The default implementation has none.
    fn quic_transport(
        &self,
        _key: &Keypair,
        _is_allowed: DialFilter,
    ) -> Option<BoxedTransport<(PeerId, StreamMuxerBox)>> {
        None
    }
}

/// Mode of [`Disk::open`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// Opens an existing file for reading.
    Read,
    /// Opens an existing file for reading and writing.
    ReadWrite,
    /// Opens a file for reading and writing. Creates a missing file, and keeps the content of an
    /// existing one.
    Create,
    /// Creates a file for reading and writing. Fails if the file exists.
    CreateNew,
}

/// Entry of a directory.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirEntry {
    /// Name within the directory.
    pub name: String,
    /// Whether the entry is a directory.
    pub is_dir: bool,
    /// Length of a file in bytes.
    pub len: u64,
}

/// File system. Every call blocks. After the start of the peer, use it only in a
/// [`SerialExecutor`].
///
/// Written data is durable only after [`DiskFile::sync`]. A new or renamed entry is durable only
/// after [`Disk::sync_dir`] of its directory. New files have mode 0600, and new directories have
/// mode 0700.
pub trait Disk: Send + Sync {
    /// Opens a file.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;
    /// Renames a file or directory, and replaces an existing file.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Removes a directory and its content.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Creates a directory and its missing parents.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Returns the entries of a directory, sorted by name.
    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>>;
    /// Returns the sorted names in a directory. Unlike [`Self::list`], this need not visit each file.
    fn names(&self, path: &Path) -> io::Result<Vec<String>> {
        Ok(self
            .list(path)?
            .into_iter()
            .map(|entry| entry.name)
            .collect())
    }
    /// Returns whether stores should keep their files tiny, so that a short simulation reaches merges and rewrites.
    #[doc(hidden)]
    fn wants_small_files(&self) -> bool {
        false
    }
    /// Returns whether a file or directory exists.
    fn exists(&self, path: &Path) -> bool;
    /// Makes the entries of a directory durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Returns the free space of the file system that contains `path`, in bytes.
    fn free_space(&self, path: &Path) -> io::Result<u64>;
    /// Returns the size of the file system that contains `path` in bytes, or `None` if it is unknown.
    fn total_space(&self, _path: &Path) -> Option<u64> {
        None
    }
    /// Returns whether the file system that contains `path` is full, so that writes there use a
    /// [reserve](Env::with_reserves).
    fn is_full(&self, _path: &Path) -> bool {
        false
    }
    /// Locks a file until the value is dropped. Creates a missing file.
    ///
    /// # Errors
    /// Returns `WouldBlock` if another process has locked the file.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>>;
}

/// Open file.
pub trait DiskFile: Send + Sync + fmt::Debug {
    /// Reads at an offset. The result is shorter than `out` only at the end of the file.
    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<usize>;
    /// Writes all of `data` at an offset.
    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()>;
    /// Returns the length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Returns whether the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Truncates the file or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Extends the file with zeros that occupy space on the disk.
    fn allocate(&self, len: u64) -> io::Result<()> {
        self.set_len(len)
    }
    /// Makes the content and the length durable.
    fn sync(&self) -> io::Result<()>;
}

impl dyn Disk + '_ {
    /// Reads a file of at most `max` bytes.
    pub fn read(&self, path: &Path, max: u64) -> io::Result<Vec<u8>> {
        let file = self.open(path, OpenMode::Read)?;
        let len = file.len()?;
        if len > max {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("{}: file has {len} bytes, more than {max}", path.display()),
            ));
        }
        let mut out = vec![0; usize::try_from(len).map_err(io::Error::other)?];
        let n = file.read_at(0, &mut out)?;
        out.truncate(n);
        Ok(out)
    }

    /// Replaces the content of a file. After a crash, the file has the old or the new content. The
    /// new content is durable when the method returns.
    pub fn write_atomic(&self, path: &Path, data: &[u8]) -> io::Result<()> {
        let dir = path.parent().unwrap_or(Path::new("."));
        let mut name = path.file_name().unwrap_or_default().to_os_string();
        name.push(".new");
        let new: PathBuf = dir.join(name);
        if self.exists(&new) {
            self.remove_file(&new)?;
        }
        let file = self.open(&new, OpenMode::CreateNew)?;
        file.write_at(0, data)?;
        file.sync()?;
        drop(file);
        self.rename(&new, path)?;
        self.sync_dir(dir)
    }
}

/// Blocking work.
pub type Job = Box<dyn FnOnce() + Send>;

/// Creates serial executors.
pub trait Executors: Send + Sync {
    /// Creates an executor that runs its jobs one after the other, in the order of submission.
    fn serial_executor(&self, name: &str) -> SerialExecutor;
}

/// Runs jobs in order.
pub trait JobExecutor: Send + Sync {
    /// Queues the job at the call, so the order of the calls is the order of execution. The future
    /// resolves after the job has run. A closed executor drops the job.
    fn submit(&self, job: Job) -> BoxFuture<'static, ()>;
}

/// The executor is closed, because the peer shuts down or, in the simulator, has crashed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("executor is closed")]
pub struct ExecutorClosed;

impl From<ExecutorClosed> for io::Error {
    fn from(e: ExecutorClosed) -> Self {
        Self::new(io::ErrorKind::BrokenPipe, e)
    }
}

/// Handle of one executor. Cheap to clone.
#[derive(Clone)]
pub struct SerialExecutor(Arc<dyn JobExecutor>);

impl fmt::Debug for SerialExecutor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SerialExecutor")
    }
}

impl SerialExecutor {
    /// Wraps an executor of [`Executors`].
    pub fn new(executor: Arc<dyn JobExecutor>) -> Self {
        Self(executor)
    }

    /// Runs blocking work. The call determines the place in the order, not the first poll. Dropping
    /// the future does not cancel the work.
    pub fn run<T: Send + 'static, F: FnOnce() -> T + Send + 'static>(
        &self,
        work: F,
    ) -> impl Future<Output = Result<T, ExecutorClosed>> + Send + 'static + use<T, F> {
        let (tx, rx) = tokio::sync::oneshot::channel();
        let done = self.0.submit(Box::new(move || {
            let _ = tx.send(work());
        }));
        async move {
            done.await;
            rx.await.map_err(|_| ExecutorClosed)
        }
    }
}

/// Address of a server.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Addr {
    /// Host name or IP address, and port.
    Tcp(String, u16),
    /// TCP address at which a server uses TLS. Sockets treat it like [`Self::Tcp`].
    Tls(String, u16),
    /// Path of a Unix socket.
    Unix(PathBuf),
}

impl Addr {
    /// Returns whether other machines can reach a server at this address.
    #[must_use]
    pub fn is_public(&self) -> bool {
        let is_loopback = |host: &str| host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
        self.host_and_port()
            .is_some_and(|(host, _)| host != "localhost" && !is_loopback(host))
    }

    /// Returns the parts of a TCP address.
    #[must_use]
    pub fn host_and_port(&self) -> Option<(&str, u16)> {
        match self {
            Self::Tcp(host, port) | Self::Tls(host, port) => Some((host, *port)),
            Self::Unix(_) => None,
        }
    }

    /// Returns whether the address requires TLS.
    #[must_use]
    pub fn is_tls(&self) -> bool {
        matches!(self, Self::Tls(..))
    }
}

impl fmt::Display for Addr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(host, port) | Self::Tls(host, port) if host.contains(':') => {
                write!(f, "[{host}]:{port}")
            }
            Self::Tcp(host, port) | Self::Tls(host, port) => write!(f, "{host}:{port}"),
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

/// Opens listeners for the HTTP servers.
pub trait Listen: Send + Sync {
    /// Starts to listen. Port 0 selects a free port.
    fn listen(&self, addr: Addr) -> BoxFuture<'static, io::Result<Box<dyn Listener>>>;
}

/// Accepts connections.
pub trait Listener: Send {
    /// Returns the address of the listener, including the selected port.
    fn local_addr(&self) -> Addr;
    /// Returns the next connection and the address of the client. This method is cancel-safe.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(ByteStream, Addr)>>;
}

/// Opens connections for the HTTP clients.
pub trait Connect: Send + Sync {
    /// Resolves the host name and connects.
    fn connect(&self, addr: Addr) -> BoxFuture<'static, io::Result<ByteStream>>;

    /// Returns a variant whose connections end with a reset, also at the death of the process. The system otherwise keeps
    /// sending their last bytes for minutes. The default implementation has no such variant.
    #[doc(hidden)]
    fn resetting(&self) -> Option<Arc<dyn Connect>> {
        None
    }

    /// Returns the IP addresses of a host name. The default implementation supports only IP
    /// addresses.
    fn resolve(&self, host: String) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> {
        let parsed = host.parse().map(|ip| vec![ip]).map_err(io::Error::other);
        Box::pin(std::future::ready(parsed))
    }

    /// Returns the TXT records of a name from these DNS servers, or from those of the machine if the
    /// list is empty. The default implementation finds no records.
    fn txt_records(
        &self,
        _name: String,
        _servers: Vec<SocketAddr>,
    ) -> BoxFuture<'static, io::Result<TxtRecords>> {
        Box::pin(std::future::ready(Ok(TxtRecords::default())))
    }

    /// Returns the proxies for HTTP requests. [`Self::connect`] itself never uses a proxy. The
    /// default implementation has none.
    fn proxies(&self) -> Option<&crate::http::proxy::Proxies> {
        None
    }
}

/// TXT records of a name in DNS.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TxtRecords {
    /// Texts of the records. Empty if the name does not exist.
    pub texts: Vec<String>,
    /// Time for which the records are valid.
    pub ttl: Duration,
}

/// Finds peers and the router on the same network segment.
pub trait LocalDiscovery: Send + Sync {
    /// Announces `addresses` under `service`. Returns the multiaddrs with `/p2p/` of other peers.
    /// The stream is empty if the machine does not support mDNS.
    fn discover(&self, service: &str, addresses: Vec<String>) -> BoxStream<'static, String>;

    /// Asks the router with UPnP to forward the ports of these listen addresses, until the stream is
    /// dropped. Reports after each change whether the router forwards a port. The stream ends if no
    /// such router responds, as does that of the default implementation.
    fn forward_ports(&self, _addresses: Vec<Multiaddr>) -> BoxStream<'static, bool> {
        Box::pin(futures::stream::empty())
    }
}
