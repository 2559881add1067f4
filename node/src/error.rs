//! Errors in the life cycle of a peer.

use std::{io, path::PathBuf};

use ipfs_cluster_control::config::ConfigError;
use ipfs_cluster_protocol::{
    api::{hint::with_hint, time::Time},
    id::ClusterId,
};

use crate::peer::StartError;

/// Error of starting or running a peer. The text names the next step.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PeerError {
    /// A setting or `service.json` is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Another peer or command uses the directory.
    #[error("{}", locked_text(path, *process))]
    Locked {
        /// Lock file.
        path: PathBuf,
        /// Process that holds the lock, if known.
        process: Option<u32>,
    },
    /// The directory contains pins of Go IPFS Cluster that were not imported.
    #[error(
        "{dir} contains the state of Go IPFS Cluster ({found}). Import its pins with\n  \
         GO/ipfs-cluster-service --config {dir} state export -f pins.json\n  \
         ipfs-cluster-service --config {dir} state import pins.json\n\
         where GO is the directory of the Go program, or start without pins: \
         `daemon --start-empty`. Both keep the state of Go IPFS Cluster.",
        dir = ipfs_cluster_protocol::api::input::shell_word(dir.display()),
        found = found.join(", ")
    )]
    GoState {
        /// Directory of the peer.
        dir: PathBuf,
        /// Directories with the state of Go IPFS Cluster.
        found: Vec<String>,
    },
    /// The peer is no longer a member, and needs bootstrap addresses or the permission to start empty.
    #[error(
        "this peer {} cluster {cluster} on {}; join again with `--bootstrap ADDRESS`, or form a new \
         cluster with `--start-empty`",
        if *has_left { "has left" } else { "was removed from" },
        at.to_string().split('T').next().unwrap_or_default()
    )]
    FormerMember {
        /// Former cluster of the peer.
        cluster: ClusterId,
        /// Whether the peer removed itself when it stopped.
        has_left: bool,
        /// Time of the removal.
        at: Time,
    },
    /// A file of the directory cannot be read or written.
    #[error("{}: {source}", path.display())]
    File {
        /// Path of the file.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// A component failed to start, or the peer failed to join its cluster.
    #[error(transparent)]
    Start(#[from] StartError),
    /// A component of the running peer failed, so the peer has stopped.
    #[error("{0}")]
    Failed(String),
    /// The cluster has removed the running peer, so the peer has stopped.
    #[error("the cluster has removed this peer")]
    Removed,
}

impl PeerError {
    /// Returns a function that converts an error about a file.
    pub(crate) fn of_file(path: PathBuf) -> impl FnOnce(io::Error) -> Self {
        |source| Self::File { path, source }
    }
}

fn locked_text(path: &std::path::Path, process: Option<u32>) -> String {
    let hint = match process {
        Some(own) if own == std::process::id() => {
            "shut down the other peer of this process, or use another directory".to_owned()
        }
        Some(process) => format!("stop process {process}, which holds the lock"),
        None => "stop the other ipfs-cluster-service process".to_owned(),
    };
    let text = format!("lock {}: someone else has the lock", path.display());
    with_hint(text, hint)
}
