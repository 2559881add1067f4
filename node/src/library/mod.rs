//! A peer inside another program.

mod builder;
mod pipe;

use std::{
    convert::Infallible,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use ipfs_cluster_control::config::Secret;
use ipfs_cluster_ctl::client::{Client, Options, Target};
use ipfs_cluster_protocol::id::PeerId;
use multiaddr::Multiaddr;
use tokio::time::sleep;

pub use self::builder::PeerBuilder;
use self::pipe::Pipe;
use crate::{
    PeerError,
    peer::{Addresses, ExitReason},
    supervisor::Supervisor,
};

/// Interval at which [`Peer::ready`] asks the peer.
const READY_INTERVAL: Duration = Duration::from_millis(50);

/// Cluster peer that runs in this process, on the current Tokio runtime.
///
/// Call [`Peer::shutdown`] before the runtime ends. Dropping the value stops the peer in the
/// background. If the runtime ends earlier, the next start recovers all acknowledged writes.
#[derive(Debug)]
#[must_use = "dropping a peer stops it"]
pub struct Peer {
    supervisor: Supervisor,
    id: PeerId,
    dir: PathBuf,
    secret: Option<Secret<String>>,
    pipe: Arc<Pipe>,
    client: Client,
}

impl Peer {
    /// Returns a builder for the peer in a directory. The first start creates the directory.
    pub fn builder(dir: impl Into<PathBuf>) -> PeerBuilder {
        PeerBuilder::new(dir.into())
    }

    /// Returns a client with all rights, also if the REST API has users. The client can outlive the
    /// peer, and then fails to connect.
    #[must_use]
    pub fn client(&self) -> Client {
        self.client.clone()
    }

    /// Returns a client with a timeout or with a login. The client has the same rights as over HTTP.
    #[must_use]
    pub fn client_with(&self, options: Options) -> Client {
        connect(&self.pipe, &self.dir, options)
    }

    /// Returns the peer ID, which stays the same across restarts.
    #[must_use]
    pub fn id(&self) -> &PeerId {
        &self.id
    }

    /// Returns the secret of the cluster as 64 hex digits, for [`PeerBuilder::secret`].
    #[must_use]
    pub fn secret(&self) -> Option<&str> {
        self.secret.as_ref().map(|secret| secret.expose().as_str())
    }

    /// Returns the addresses for [`PeerBuilder::bootstrap`] of other peers.
    #[must_use]
    pub fn multiaddrs(&self) -> &[Multiaddr] {
        &self.addresses().swarm
    }

    /// Returns the addresses of all servers with their actual ports.
    #[must_use]
    pub fn addresses(&self) -> &Addresses {
        self.supervisor.addresses()
    }

    /// Waits until the peer accepts writes and uploads. Without a quorum, the wait has no end.
    ///
    /// # Errors
    /// Returns the result of [`Peer::stopped`] if the peer stops first.
    pub async fn ready(&self) -> Result<(), PeerError> {
        let is_ready = async {
            while !matches!(self.client.is_ready().await, Ok(true)) {
                sleep(READY_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            error = self.stopped() => Err(error),
            () = is_ready => Ok(()),
        }
    }

    /// Waits until the peer has stopped by itself, and returns [`PeerError::Removed`] or
    /// [`PeerError::Failed`]. Cancel-safe.
    pub async fn stopped(&self) -> PeerError {
        match self.supervisor.wait().await {
            Err(ExitReason::Removed) => PeerError::Removed,
            Err(ExitReason::Failed(why)) => PeerError::Failed(why),
            // Only `shutdown` and the drop request a stop, and both end all borrows.
            Ok(()) => match std::future::pending::<Infallible>().await {},
        }
    }

    /// Hands over the leadership, syncs all files and releases the directory. The peer stays a
    /// member, unless `cluster.leave_on_shutdown` is set.
    ///
    /// # Errors
    /// Returns [`PeerError::Failed`] if the peer had failed before.
    pub async fn shutdown(self) -> Result<(), PeerError> {
        self.supervisor.stop();
        match self.supervisor.wait().await {
            Err(ExitReason::Failed(why)) => Err(PeerError::Failed(why)),
            Ok(()) | Err(ExitReason::Removed) => Ok(()),
        }
    }
}

/// Returns a client whose errors name the directory of the peer.
fn connect(pipe: &Arc<Pipe>, dir: &Path, options: Options) -> Client {
    let targets = vec![Target::Unix(dir.to_owned())];
    Client::with_connector(pipe.clone(), targets, options).expect("the list has a target")
}
