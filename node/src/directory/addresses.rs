//! Addresses of a running peer in `addresses.json`.
//!
//! The peer writes the file when its APIs listen, and removes the file when it stops. Other
//! processes can therefore wait for both events.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use ipfs_cluster_control::config::{Config, values};
use ipfs_cluster_runtime::env::{Addr, Disk};
use serde::{Deserialize, Serialize};

use crate::peer::RunningPeer;

/// Maximum size of the file, in bytes.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Content of the file. The addresses are multiaddrs with the actual ports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addresses {
    /// Process ID.
    pub pid: u32,
    /// Peer ID.
    pub id: String,
    /// Name of the peer.
    pub peername: String,
    /// REST API.
    pub rest: Vec<String>,
    /// URL of the web console for a browser on this machine.
    #[serde(default)]
    pub console: Option<String>,
    /// IPFS proxy.
    pub proxy: Vec<String>,
    /// Separate server for metrics.
    #[serde(default)]
    pub metrics: Vec<String>,
    /// Pinning Service API.
    #[serde(default)]
    pub pinning: Vec<String>,
    /// Gateway of the embedded IPFS node.
    #[serde(default)]
    pub gateway: Vec<String>,
    /// RPC API of the embedded IPFS node.
    #[serde(default)]
    pub ipfs_rpc: Vec<String>,
    /// Connections between peers. The addresses end in `/p2p/PEER`.
    pub swarm: Vec<String>,
}

fn path(dir: &Path) -> PathBuf {
    dir.join("addresses.json")
}

impl Addresses {
    /// Returns the addresses of a running peer.
    pub(crate) fn of(running: &RunningPeer, config: &Config) -> Self {
        let found = running.addresses();
        let texts =
            |addrs: &[Addr]| -> Vec<String> { addrs.iter().map(values::to_multiaddr).collect() };
        Self {
            pid: std::process::id(),
            id: config.identity.peer_id.to_string(),
            peername: config.cluster.peername.clone(),
            rest: texts(&found.rest),
            console: found.console,
            proxy: texts(&found.proxy),
            metrics: texts(&found.metrics),
            pinning: texts(&found.pinning),
            gateway: texts(&found.gateway),
            ipfs_rpc: texts(&found.ipfs_rpc),
            swarm: found.swarm.iter().map(ToString::to_string).collect(),
        }
    }

    /// Reads the file in a configuration directory.
    pub fn read(dir: &Path, disk: &dyn Disk) -> io::Result<Self> {
        let bytes = disk.read(&path(dir), FILE_BYTES_MAX)?;
        serde_json::from_slice(&bytes).map_err(io::Error::other)
    }

    /// Returns an address of the REST API for local commands, which do not use TLS.
    pub fn plain_rest(&self) -> Option<&String> {
        let is_plain =
            |text: &&String| values::parse_address(text).is_some_and(|addr| !addr.is_tls());
        self.rest.iter().find(is_plain)
    }

    /// Logs that the peer is ready.
    pub(crate) fn log_ready(&self) {
        tracing::info!(
            id = self.id,
            peername = self.peername,
            console = self.console,
            rest = self.rest.join(","),
            proxy = self.proxy.join(","),
            pinning = self.pinning.join(","),
            swarm = self.swarm.join(","),
            "** IPFS Cluster is READY **"
        );
    }

    /// Writes the file. Dropping the result removes the file.
    pub(crate) fn publish(
        &self,
        dir: &Path,
        disk: &Arc<dyn Disk>,
    ) -> io::Result<PublishedAddresses> {
        let path = path(dir);
        let mut text = serde_json::to_vec_pretty(self).map_err(io::Error::other)?;
        text.push(b'\n');
        disk.write_atomic(&path, &text)?;
        Ok(PublishedAddresses {
            path,
            disk: disk.clone(),
        })
    }
}

/// Removes the file of a process that was killed.
pub(crate) fn remove_stale(dir: &Path, disk: &dyn Disk) {
    let path = path(dir);
    if disk.exists(&path)
        && let Err(e) = disk.remove_file(&path)
    {
        tracing::warn!(path = %path.display(), error = %e, "failed to remove outdated file");
    }
}

/// Written file, removed on drop.
pub(crate) struct PublishedAddresses {
    path: PathBuf,
    disk: Arc<dyn Disk>,
}

impl Drop for PublishedAddresses {
    fn drop(&mut self) {
        if let Err(e) = self.disk.remove_file(&self.path) {
            tracing::warn!(path = %self.path.display(), error = %e, "failed to remove file");
        }
    }
}
