//! Connects the IPFS node of this peer to those of the other members, so that pins find their
//! blocks without a search in the public network.

use std::{collections::BTreeSet, time::Duration};

use ipfs_cluster_ipfs::{SharedIpfs, embedded::is_http_address};
use ipfs_cluster_protocol::id::PeerId;
use rand::Rng as _;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::Monitor;

/// Maximum number of addresses of one IPFS node that each check tries.
const SWARM_ADDRESSES_MAX: usize = 8;
/// Mean interval between two checks if no ping changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Delay after a changed ping, so that one check covers several pings.
const BATCH_DELAY: Duration = Duration::from_millis(200);
/// Timeout for each address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs until the peer stops.
pub(super) async fn run(ipfs: SharedIpfs, monitor: Monitor) {
    loop {
        let next_check =
            Instant::now() + CHECK_INTERVAL.mul_f64(rand::rng().random_range(0.8..1.2));
        let _ = timeout_at(next_check, monitor.0.pings_changed.notified()).await;
        sleep(BATCH_DELAY).await;
        connect_missing(&ipfs, &monitor).await;
    }
}

async fn connect_missing(ipfs: &SharedIpfs, monitor: &Monitor) {
    let pings = monitor.pings_of_others().into_iter();
    let nodes: Vec<_> = pings
        .filter_map(|ping| Some((ping.ipfs_id?, ping.ipfs_addresses)))
        .collect();
    let members: Vec<PeerId> = nodes.iter().map(|(id, _)| id.clone()).collect();
    ipfs.set_members(&members);
    if nodes.is_empty() {
        return;
    }
    let connected: BTreeSet<PeerId> = match ipfs.swarm_peers().await {
        Ok(peers) => peers.into_iter().collect(),
        Err(e) => {
            tracing::debug!(error = %e, "failed to list connections of IPFS node");
            return;
        }
    };
    for (id, addresses) in nodes.into_iter().filter(|(id, _)| !connected.contains(id)) {
        let addresses = addresses
            .into_iter()
            .filter(|address| !is_http_address(address));
        for address in addresses.take(SWARM_ADDRESSES_MAX) {
            let error = match timeout(CONNECT_TIMEOUT, ipfs.swarm_connect(address.clone())).await {
                Ok(Ok(())) => break,
                Ok(Err(e)) => e.to_string(),
                Err(e) => e.to_string(),
            };
            tracing::debug!(%id, address, error, "failed to connect IPFS nodes");
        }
    }
}
