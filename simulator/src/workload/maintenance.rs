//! Client that requests the maintenance of a peer, with retries.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ipfs_cluster_ctl::client::Target;
use ipfs_cluster_protocol::{
    api::verify::VerifySelection,
    id::{Cid, PeerId},
};

use super::{
    clients::Clients,
    content,
    http::{self, Body},
};
use crate::{
    machines::peer::PROXY_PORT,
    world::{HostId, World},
};

/// Time limit for each attempt.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(50);
/// Maximum number of attempts.
const TRIES_MAX: usize = 10_000;
/// Maximum number of CIDs whose blocks a client tries to remove.
const REMOVED_CIDS_MAX: usize = 64;

/// Requested maintenance of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Maintenance {
    /// The pins of the peer stay for this time, even if the peer is down.
    Cordon(Duration),
    /// The pins of the peer move to other peers.
    Drain,
    /// The IPFS node of the peer removes blocks without a pin. A client then tries to remove the
    /// remaining blocks by name.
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
    pub(super) host: HostId,
    /// Numbers of the CIDs of the workload.
    pub(super) numbers: Arc<BTreeMap<Cid, u64>>,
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
                if change == Maintenance::CollectGarbage {
                    self.remove_blocks().await;
                }
                return;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Sends `block/rm` for the first leaf and the root of content. The invariants notice if the peer
    /// removes a block that a pin or an upload needs.
    async fn remove_blocks(&self) {
        let mut arguments = Vec::new();
        let step = self.numbers.len().div_ceil(REMOVED_CIDS_MAX).max(1);
        for (cid, number) in self.numbers.iter().step_by(step) {
            arguments.push(cid.to_string());
            arguments.extend(content::blocks(*number).first().map(|b| b.cid.to_string()));
        }
        let body = Body::file(arguments.join("\n").as_bytes());
        let (connector, proxy) = (&*self.clients.connector, (self.host, PROXY_PORT));
        let reply = http::send(connector, proxy, "POST /api/v0/block/rm", body);
        let reply = tokio::time::timeout(TIMEOUT, reply).await;
        let status = reply.ok().and_then(Result::ok).map(|reply| reply.status());
        let peer = &self.peer;
        self.world
            .note(format_args!("client removes blocks of {peer}: {status:?}"));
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
