//! Detects peers that stopped to respond although their connections are open, such as a frozen
//! process.
//!
//! Their pings expire much later. Until then, each upload would wait for them.

use std::{collections::BTreeMap, pin::pin, time::Duration};

use ipfs_cluster_protocol::{id::PeerId, pin::PinSpec};
use ipfs_cluster_runtime::net::{Net, Protocol};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;

/// Time in which each peer sends something while this peer waits for a response.
const SILENCE_MAX: Duration = Duration::from_millis(1500);
/// Interval of the checks, and of the streams that cause a response of an idle peer.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Speed of a connection in bytes per millisecond below which pending blocks can delay responses
/// for longer.
const LINK_SPEED: u64 = 1000;

/// Peers that did not respond to an upload.
#[derive(Debug, Default)]
pub(in crate::cluster) struct SilentPeers(Mutex<BTreeMap<PeerId, Instant>>);

impl SilentPeers {
    /// Returns the peers that have sent nothing since.
    pub(super) fn current(&self, net: &Net) -> Vec<PeerId> {
        let mut silent = self.0.lock();
        let has_returned =
            |peer: &PeerId, since: Instant| net.last_received(peer).is_some_and(|at| at > since);
        silent.retain(|peer, since| !has_returned(peer, *since));
        silent.keys().cloned().collect()
    }

    /// Waits for an action of another peer. Fails if the peer sends nothing at all. `pending` is the
    /// size of the data that the peer has not confirmed.
    pub(super) async fn watch<T>(
        &self,
        net: &Net,
        peer: &PeerId,
        pending: u64,
        action: impl Future<Output = T>,
    ) -> Result<T, String> {
        let started = Instant::now();
        let allowed = SILENCE_MAX + Duration::from_millis(pending / LINK_SPEED);
        // A peer that only waits for its disk responds to a new stream.
        let probes = async {
            loop {
                sleep(CHECK_INTERVAL).await;
                drop(net.open(peer, Protocol::Rpc).await);
            }
        };
        let (mut action, mut probes) = (pin!(action), pin!(probes));
        loop {
            tokio::select! {
                biased;
                done = &mut action => return Ok(done),
                () = &mut probes => {}
                () = sleep(CHECK_INTERVAL) => {}
            }
            let heard = net.last_received(peer).max(Some(started));
            if heard.is_some_and(|at| at.elapsed() >= allowed) {
                self.0.lock().insert(peer.clone(), Instant::now());
                return Err(format!("no response for {allowed:?}"));
            }
        }
    }
}

impl Cluster {
    /// Replaces the `unusable` peers among the selected ones, if others can store the content. The
    /// remaining peers stay, because they may have the only copy. Peers that the user named stay, too.
    pub(super) async fn replace_peers(
        &self,
        spec: &PinSpec,
        selected: Vec<PeerId>,
        unusable: &[PeerId],
        bytes: u64,
    ) -> Vec<PeerId> {
        let stays =
            |peer: &PeerId| !unusable.contains(peer) || spec.user_allocations.contains(peer);
        let kept: Vec<PeerId> = selected.iter().filter(|p| stays(p)).cloned().collect();
        if kept.len() == selected.len() {
            return selected;
        }
        let mut excluded = [unusable, &self.0.silent_peers.current(&self.0.net)].concat();
        excluded.retain(|peer| !kept.contains(peer));
        let leader = &self.0.leader;
        let candidates = leader.select_other_peers(spec, &kept, &excluded, bytes);
        substitute(selected, &kept, candidates.await.unwrap_or_default())
    }
}

/// Replaces the selected peers that are not `kept`, as long as there are new candidates.
fn substitute(
    mut selected: Vec<PeerId>,
    kept: &[PeerId],
    mut candidates: Vec<PeerId>,
) -> Vec<PeerId> {
    candidates.retain(|peer| !selected.contains(peer));
    let replaced = selected.iter_mut().filter(|peer| !kept.contains(peer));
    for (peer, candidate) in replaced.zip(candidates) {
        *peer = candidate;
    }
    selected
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_runtime::net::KeyPair;

    use super::*;

    #[test]
    fn new_selection_keeps_peer_with_blocks() {
        let [stored, failed, a, b] = [(); 4].map(|()| KeyPair::generate().peer_id());
        let (selected, kept) = (vec![stored.clone(), failed], [stored.clone()]);
        // The placement omits a peer that has started to drain.
        let replaced = substitute(selected.clone(), &kept, vec![a.clone(), b]);
        assert_eq!(replaced, [stored, a]);
        assert_eq!(substitute(selected.clone(), &kept, vec![]), selected);
    }
}
