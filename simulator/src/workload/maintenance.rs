//! Client that requests the maintenance of a peer, with retries.

use std::time::Duration;

use ipfs_cluster_ctl::client::Target;
use ipfs_cluster_protocol::{
    api::verify::VerifySelection,
    id::{Cid, PeerId},
};

use super::clients::Clients;
use crate::world::World;

/// Time limit for each attempt.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(50);
/// Maximum number of attempts.
const TRIES_MAX: usize = 10_000;

/// Requested maintenance of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Maintenance {
    /// The pins of the peer stay for this time, even if the peer is down.
    Cordon(Duration),
    /// The pins of the peer move to other peers.
    Drain,
    /// The IPFS node of the peer removes blocks without a pin.
    CollectGarbage,
    /// Pins move between all peers until their fill levels are equal.
    Balance,
    /// The peer checks and repairs its copy of this pin.
    Recover(Cid),
    /// All peers hash and repair their copies.
    Verify,
}

pub(super) struct MaintenanceRequest {
    pub(super) peer: PeerId,
    pub(super) change: Maintenance,
    /// Peers that receive the request, in turn.
    pub(super) via: Vec<Target>,
    pub(super) clients: Clients,
    pub(super) world: World,
}

impl MaintenanceRequest {
    pub(super) async fn run(self) {
        for target in self.via.iter().cycle().take(TRIES_MAX) {
            let result = self.request(target.clone()).await;
            let (peer, change) = (&self.peer, self.change);
            self.world.note(format_args!(
                "client requests {change:?} of {peer}: {result:?}"
            ));
            if result.is_ok() {
                return;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn request(&self, target: Target) -> Result<(), String> {
        let client = self.clients.of(target, TIMEOUT);
        let client = client.map_err(|e| e.to_string())?;
        let changed = async {
            match self.change {
                Maintenance::Cordon(duration) => {
                    let changed = client.peer_cordon(&self.peer, Some(duration)).await;
                    changed.map(drop)
                }
                Maintenance::Drain => client.peer_drain(&self.peer).await.map(drop),
                Maintenance::Balance => client.balance_start().await.map(drop),
                Maintenance::Recover(cid) => client.recover(cid, true).await.map(drop),
                Maintenance::Verify => client
                    .verify_start(&VerifySelection::default())
                    .await
                    .map(drop),
                Maintenance::CollectGarbage => client.gc(true).await.map(drop),
            }
        };
        let result = tokio::time::timeout(TIMEOUT, changed).await;
        let result = result.map_err(|_| "no response".to_owned())?;
        result.map_err(|e| e.to_string())
    }
}
