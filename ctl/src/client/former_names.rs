//! Names of version 0.1.0, with which programs for that version still build.
//!
//! [`Upload`] and [`Sockets`] are types of their own, because the current ones have other fields and
//! methods.
#![allow(deprecated, reason = "the former names use each other")]

use std::{io, path::PathBuf, pin::Pin as Pinned, sync::Arc};

use futures::future::BoxFuture;
use ipfs_cluster_protocol::{
    api::{peers::BandwidthStats, pin::Pin, status::GlobalPinInfo},
    content::unixfs::Attributes,
    id::Cid,
};
use ipfs_cluster_runtime::http::proxy::Proxy;
use libp2p::core::transport::Boxed;
use tokio::io::AsyncRead;

use super::{
    ByteStream, CertificateCheck, Client, Connection, Connector, Consistency, EntryContent, Error,
    ItemStream, Libp2pDialer, Options, RawStream, SocketConnector, Target, TrafficLog, UploadEntry,
};

/// Former name of [`BandwidthStats`].
#[deprecated(note = "use api::peers::BandwidthStats")]
pub type Bandwidth = BandwidthStats;

/// Former name of [`Libp2pDialer`].
#[deprecated(note = "use Libp2pDialer")]
pub type Dialer = Libp2pDialer;

/// Former name of [`TrafficLog`].
#[deprecated(note = "use TrafficLog")]
pub type Exchange = TrafficLog;

/// Former name of [`Consistency`].
#[deprecated(note = "use Consistency")]
pub type Freshness = Consistency;

/// Former name of [`ItemStream`].
#[deprecated(note = "use ItemStream")]
pub type Items<T> = ItemStream<T>;

// Traits have no aliases.
pub use super::RawStream as RawPipe;

/// Former name of [`CertificateCheck`], which also enables TLS.
#[deprecated(note = "use CertificateCheck")]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Tls {
    /// Requires a certificate from a trusted authority.
    #[default]
    Trusted,
    /// Accepts any certificate.
    AnyCertificate,
}

/// Former name of [`SocketConnector`].
#[deprecated(note = "use SocketConnector")]
#[derive(Debug, Clone, Default)]
pub struct Sockets(SocketConnector);

impl Sockets {
    /// Creates a connector with the secret of the cluster, which libp2p targets require.
    #[must_use]
    pub fn new(secret: Option<[u8; 32]>) -> Self {
        Self(SocketConnector::new(secret))
    }

    /// Enables TLS for TCP targets.
    #[must_use]
    pub fn with_tls(self, tls: Tls) -> Self {
        let check = match tls {
            Tls::Trusted => CertificateCheck::SystemRoots,
            Tls::AnyCertificate => CertificateCheck::AnyCertificate,
        };
        Self(self.0.with_tls().with_certificate_check(check))
    }
}

impl Connector for Sockets {
    fn connect(&self, target: &Target) -> BoxFuture<'static, io::Result<ByteStream>> {
        self.0.connect(target)
    }

    fn forward_proxy(&self, target: &Target) -> Option<Proxy> {
        self.0.forward_proxy(target)
    }
}

/// Former name of [`EntryContent`].
#[deprecated(note = "use EntryContent")]
pub enum Content {
    /// Content of a file.
    File(Pinned<Box<dyn AsyncRead + Send>>),
    /// Directory. Its entries follow.
    Folder,
    /// Target of a symbolic link.
    Link(String),
}

impl std::fmt::Debug for Content {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::File(_) => "File",
            Self::Folder => "Folder",
            Self::Link(_) => "Link",
        })
    }
}

/// Former name of [`UploadEntry`].
#[deprecated(note = "use UploadEntry")]
#[derive(Debug)]
pub struct Upload {
    /// Path within the upload.
    pub name: String,
    /// Path on this machine.
    pub absolute: Option<PathBuf>,
    /// Mode and modification time.
    pub attributes: Attributes,
    /// Content of the entry.
    pub content: Content,
}

impl Upload {
    /// Creates a file from bytes.
    #[must_use]
    pub fn bytes(name: &str, bytes: impl Into<Vec<u8>>) -> Self {
        Self {
            name: name.to_owned(),
            absolute: None,
            attributes: Attributes::default(),
            content: Content::File(Box::pin(io::Cursor::new(bytes.into()))),
        }
    }
}

impl From<Upload> for UploadEntry {
    fn from(upload: Upload) -> Self {
        Self {
            name: upload.name,
            local_path: upload.absolute,
            attributes: upload.attributes,
            content: match upload.content {
                Content::File(file) => EntryContent::File(file),
                Content::Folder => EntryContent::Directory,
                Content::Link(target) => EntryContent::Symlink(target),
            },
        }
    }
}

impl Libp2pDialer {
    /// Former name of [`Self::with_transport`].
    #[deprecated(note = "use with_transport")]
    pub fn over<P: RawStream>(pipes: Boxed<P>, secret: Option<[u8; 32]>) -> io::Result<Self> {
        Self::with_transport(pipes, secret)
    }
}

impl Error {
    /// Former name of [`Self::status`].
    #[deprecated(note = "use status")]
    #[must_use]
    pub fn code(&self) -> u16 {
        self.status()
    }
}

impl Client {
    /// Former name of [`Self::with_connector`].
    #[deprecated(note = "use with_connector")]
    pub fn with(
        connector: Arc<dyn Connector>,
        targets: Vec<Target>,
        options: Options,
    ) -> Result<Self, Error> {
        Self::with_connector(connector, targets, options)
    }

    /// Former name of [`Self::open_connection`].
    #[deprecated(note = "use open_connection")]
    pub async fn connection(&self) -> Result<Connection, Error> {
        self.open_connection().await
    }

    /// Former name of [`Self::last_index`].
    #[deprecated(note = "use last_index")]
    #[must_use]
    pub fn seen_index(&self) -> u64 {
        self.last_index()
    }

    /// Former name of [`Self::allocations_with`].
    #[deprecated(note = "use allocations_with")]
    pub async fn allocations_as_of(
        &self,
        filter: &str,
        freshness: Consistency,
    ) -> Result<ItemStream<Pin>, Error> {
        self.allocations_with(filter, freshness).await
    }

    /// Former name of [`Self::allocation_with`].
    #[deprecated(note = "use allocation_with")]
    pub async fn allocation_as_of(&self, cid: Cid, freshness: Consistency) -> Result<Pin, Error> {
        self.allocation_with(cid, freshness).await
    }

    /// Former name of [`Self::status_all`].
    #[deprecated(note = "use status_all")]
    pub async fn statuses(
        &self,
        filter: &str,
        local: bool,
    ) -> Result<ItemStream<GlobalPinInfo>, Error> {
        self.status_all(filter, local).await
    }

    /// Former name of [`Self::status_of_cids`].
    #[deprecated(note = "use status_of_cids")]
    pub async fn statuses_of(
        &self,
        cids: &[Cid],
        local: bool,
    ) -> Result<ItemStream<GlobalPinInfo>, Error> {
        self.status_of_cids(cids, local).await
    }
}
