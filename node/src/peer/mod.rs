//! Life cycle of a peer.
//!
//! [`start()`] starts the components in order, and [`RunningPeer::shutdown`] stops them in the
//! opposite order.
//!
//! This module connects the crates of a peer with each other.

mod data_disk;
mod join;
mod kubo_files;
mod running;
mod servers;
mod start;
mod wanted_pins;

use ipfs_cluster_consensus::{JoinError, storage::StorageError};
use ipfs_cluster_ipfs::embedded::EmbeddedError;
use ipfs_cluster_protocol::id::ClusterId;
use ipfs_cluster_runtime::net::{DialError, NetError};
use ipfs_cluster_servers::ListenError;

#[doc(hidden)]
pub use self::kubo_files::KuboFiles;
pub(crate) use self::start::start_and_report;
pub use self::{
    data_disk::DataDisk,
    running::{Addresses, ExitReason, RunningPeer},
    start::{StartOptions, start},
};

/// Error while starting a peer.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Connections to other peers.
    #[error(transparent)]
    Net(#[from] NetError),
    /// Data directory.
    #[error(transparent)]
    Open(#[from] StorageError),
    /// Embedded IPFS node.
    #[error(transparent)]
    Ipfs(#[from] EmbeddedError),
    /// Listen address of an API.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// No bootstrap peer could be reached.
    #[error("failed to connect to a bootstrap peer: {0}")]
    Bootstrap(#[source] DialError),
    /// The peer has no state, and a new cluster would not have the pins of the known one.
    #[error(
        "this peer has no state, but knows cluster {cluster}: {reason}; start another member, join with \
         `--bootstrap ADDRESS`, or form a new cluster without pins: `--start-empty`"
    )]
    NoState {
        /// Former cluster of this peer, or cluster of its known peers.
        cluster: ClusterId,
        /// Reason why the peer did not join the cluster.
        reason: String,
    },
    /// The peer could not join or form a cluster.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// Invalid configuration.
    #[error("{0}")]
    Config(String),
}
