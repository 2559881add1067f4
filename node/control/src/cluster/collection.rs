//! Finds the pins whose blocks on this node may be their last ones, although the node does not pin them.

use std::{
    collections::BTreeSet,
    future::ready,
    sync::{Arc, OnceLock, Weak},
};

use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_protocol::{
    api::{status::PinTypeFilter, tally::Tally},
    id::PeerId,
    pin::{Holders, Pin, PinMode, PinPhase, PinSpec},
    rpc::Confirmation,
    state::PinSet,
    time::Timestamp,
};
use parking_lot::Mutex;
use roaring::RoaringTreemap;
use tokio::time::{Duration, Instant};

use super::{Cluster, ClusterError, Inner, ItemStream, Sender, leader::last_copies::had_content};
use crate::{
    repair::reports_usable_copy,
    tracker::{IpfsPins, SCANNED_PINS_MAX, list_ipfs_pins},
};

/// Number of pins that are examined at a time.
const CONCURRENT_PINS: usize = 32;
/// Duration of a failed query after which the holder counts as silent.
const SILENT_AFTER: Duration = Duration::from_secs(2);

/// Access to the cluster for the IPFS node, which starts first. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct LateCluster(Arc<OnceLock<Weak<Inner>>>);

fn not_ready() -> ClusterError {
    ClusterError::unavailable("the peer is not ready")
}

impl LateCluster {
    pub fn attach(&self, cluster: &Cluster) {
        let _ = self.0.set(Arc::downgrade(&cluster.0));
    }

    fn get(&self) -> Option<Cluster> {
        Some(Cluster(self.0.get()?.upgrade()?, None, Sender::default()))
    }

    /// Returns a time that has surely come.
    #[must_use]
    pub fn earliest_time(&self) -> Option<Timestamp> {
        self.get()?.monitor().earliest_time()
    }

    /// Returns the pins of interrupted writes that the operator has not dealt with.
    pub async fn interrupted_pins(&self) -> Result<Vec<PinSpec>, ClusterError> {
        self.get().ok_or_else(not_ready)?.interrupted_pins().await
    }

    /// Returns the pins that need the blocks on this node, because they lack copies elsewhere.
    #[must_use]
    pub fn endangered_pins(&self) -> ItemStream<Pin> {
        match self.get() {
            Some(cluster) => cluster
                .endangered_pins(Arc::default())
                .map_ok(|found| found.pin)
                .boxed(),
            None => stream::iter([Err(not_ready())]).boxed(),
        }
    }
}

/// Pin that has fewer copies than its minimum without the blocks on this node.
#[derive(Debug)]
pub(super) struct Endangered {
    pub(super) pin: Pin,
    /// Whether another holder has confirmed a whole copy.
    pub(super) is_elsewhere: bool,
}

/// Returns whether a missing block hides other blocks of a pin. Those of a sharded upload belong to its shards.
pub(super) fn relies_on_links(spec: &PinSpec) -> bool {
    spec.mode == PinMode::Recursive && spec.holders() != Holders::NoPeer
}

impl Cluster {
    /// Adds the former copies of this peer that no pin needs to `released`.
    pub(super) fn endangered_pins(
        &self,
        released: Arc<Mutex<RoaringTreemap>>,
    ) -> ItemStream<Endangered> {
        let cluster = self.clone();
        let pins = async move {
            // The collection of the embedded node reads its pins itself.
            let listed = match cluster.0.ipfs.has_member_source() {
                true => None,
                false => Some(list_ipfs_pins(cluster.0.ipfs.clone(), SCANNED_PINS_MAX).await),
            };
            let pins = cluster.allocations(PinTypeFilter::ALL);
            let shared = Arc::new((cluster, listed, Mutex::default(), released));
            pins.map_ok(move |pin| {
                let shared = shared.clone();
                async move {
                    let (cluster, listed, silent, released) = &*shared;
                    if cluster.is_pinned(&pin, listed.as_ref()).await? {
                        return Ok(None);
                    }
                    let (seq, is_held) = (pin.seq, pin.is_held_by(&cluster.0.local_peer));
                    let found = match cluster.may_have_blocks(&pin).await? {
                        true => cluster.ask_other_holders(pin, silent).await,
                        false => None,
                    };
                    if found.is_none() && !is_held && cluster.ledger().pinned_once.contains(seq) {
                        released.lock().insert(seq.0);
                    }
                    Ok(found)
                }
            })
        };
        stream::once(pins)
            .flatten()
            .try_buffer_unordered(CONCURRENT_PINS)
            .try_filter_map(|pin| ready(Ok(pin)))
            .boxed()
    }

    /// Returns whether the node protects a copy. Kubo may have lost the pin since the last comparison.
    async fn is_pinned(&self, pin: &Pin, listed: Option<&IpfsPins>) -> Result<bool, ClusterError> {
        let is_shown =
            pin.is_held_by(&self.0.local_peer) && self.own_phase(pin.seq) == Some(PinPhase::Pinned);
        let Some(listed) = listed.filter(|_| is_shown) else {
            return Ok(is_shown);
        };
        let cid = pin.spec.cid;
        let listed = listed.listed().and_then(|pins| pins.mode(&cid));
        let (ipfs, mode) = (&self.0.ipfs, pin.spec.mode);
        if listed.is_some_and(|it| it.covers(mode)) || ipfs.has_copy(cid, mode).await? {
            return Ok(true);
        }
        self.0.tracker.recover(cid).await;
        Ok(false)
    }

    /// Returns whether this or another peer may once have had all blocks of a pin.
    pub(super) async fn was_whole(&self, pin: &Pin) -> Result<bool, ClusterError> {
        let (segment, offset) = pin.seq.segment_and_offset();
        let had_copy = self.read_state(move |state| state.set_segment(PinSet::HadCopy, segment));
        let had_copy = had_copy.await?.contains(offset);
        Ok(self.ledger().is_damaged(pin.seq) || had_content(&pin.spec, had_copy))
    }

    /// Returns whether the node has the root of a pin, or may have lost only that block.
    async fn may_have_blocks(&self, pin: &Pin) -> Result<bool, ClusterError> {
        if pin.spec.holders() == Holders::NoPeer {
            return Ok(false);
        }
        if !self.0.ipfs.lacks_block(pin.spec.cid).await {
            return Ok(true);
        }
        // The embedded node protects the blocks of its allocations itself.
        if self.0.ipfs.has_member_source() || !relies_on_links(&pin.spec) {
            return Ok(false);
        }
        let (local, ledger) = (&self.0.local_peer, self.ledger());
        let was_here = ledger.pinned_once.contains(pin.seq) || ledger.is_damaged(pin.seq);
        let is_suspect = match (pin.is_held_by(local), was_here) {
            (true, true) => true,
            (false, false) => false,
            // A peer that is catching up or has released its copies must not let the others hash all of theirs.
            _ => {
                let members = self.member_watch().borrow().clone();
                !members.members.keys().any(|peer| {
                    peer != local
                        && pin.is_held_by(peer)
                        && reports_usable_copy(self, peer, pin.seq)
                })
            }
        };
        Ok(is_suspect && self.was_whole(pin).await?)
    }

    /// Only holders that confirm their copies now count. The `silent` ones are not asked again.
    async fn ask_other_holders(
        &self,
        pin: Pin,
        silent: &Mutex<BTreeSet<PeerId>>,
    ) -> Option<Endangered> {
        let local = &self.0.local_peer;
        let members = self.member_watch().borrow().clone();
        let minimum = Tally::new(pin.spec.holders(), members.members.len(), []).minimum();
        // A holder fetches its own copy again.
        let needed = minimum.saturating_sub(pin.is_held_by(local).into()).max(1);
        let mut missing = needed;
        for peer in members
            .members
            .keys()
            .filter(|peer| *peer != local && pin.is_held_by(peer))
        {
            if missing > 0 && self.is_reachable(peer) && !silent.lock().contains(peer) {
                let asked_at = Instant::now();
                match self.ask_for_copy(peer, pin.seq, pin.rev).await {
                    Confirmation::Hashed => missing -= 1,
                    Confirmation::Unknown(_) if asked_at.elapsed() >= SILENT_AFTER => {
                        silent.lock().insert(peer.clone());
                    }
                    _ => {}
                }
            }
        }
        let is_elsewhere = missing < needed;
        (missing > 0).then_some(Endangered { pin, is_elsewhere })
    }
}
