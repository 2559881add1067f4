//! Judges sharded content by its worst part, because no peer stores the root.

use std::{collections::BTreeMap, iter::once, time::Duration};

use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_protocol::{
    api::{
        overview::ReplicaClass,
        status::{GlobalPinInfo, PinInfoShort, TrackerStatus},
        tally::Tally,
    },
    id::Cid,
    limits::PAGE_MAX,
    pin::{Holders, Pin, PinSpec, PinType},
    state::query,
};
use tokio::time::Instant;

use super::status::StatusView;
use crate::{
    causes::UNASSIGNED_DAMAGE,
    cluster::{Cluster, ClusterError, add::sharded::read_shard_list},
};

/// Time for the read of a shard list, and for all of those on a page of pins.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of shard lists that are read concurrently.
const CONCURRENT_LISTS: usize = 16;

/// State of a part, the worst one last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PartState {
    Replicated,
    Pending,
    /// A holder has failed to fetch a pending part.
    Failing,
    UnderReplicated,
    /// The part is the list of the shards, and it was not read in time.
    Unread,
    Unavailable,
    NotPinned,
    Lost,
}

#[derive(Debug)]
pub(crate) struct WorstPart {
    pub(crate) cid: Cid,
    pub(crate) state: PartState,
    /// Name of a peer whose copy of any part may contain damage that it has found.
    pub(crate) doubted: Option<String>,
}

/// Returns the list of the shards, if this is the root of sharded content.
pub(crate) fn shard_list(spec: &PinSpec) -> Option<Cid> {
    spec.related_cid.filter(|_| spec.pin_type == PinType::Meta)
}

impl WorstPart {
    pub(crate) fn class(&self) -> Option<ReplicaClass> {
        Some(match self.state {
            PartState::Replicated => ReplicaClass::Replicated,
            PartState::Unread => return None,
            PartState::Pending | PartState::Failing => ReplicaClass::Pending,
            PartState::UnderReplicated => ReplicaClass::UnderReplicated,
            PartState::Unavailable | PartState::NotPinned | PartState::Lost => {
                ReplicaClass::Unavailable
            }
        })
    }

    /// Puts a fault into the errors of the root. Its status must stay that of Go IPFS Cluster.
    pub(crate) fn show_in(&self, root: &mut GlobalPinInfo) {
        let of_part = |fault| format!("part {} {fault}", self.cid);
        let fault = match (self.state, &self.doubted) {
            (PartState::Lost, _) => of_part("has lost all copies"),
            (PartState::NotPinned, _) => of_part("is not pinned"),
            (PartState::Unavailable, _) => of_part("is unavailable"),
            (PartState::UnderReplicated, _) => of_part("has too few copies"),
            (PartState::Failing, _) => of_part("fails to pin"),
            (PartState::Unread, _) => {
                "the shards are unknown, because their list was not read in time".to_owned()
            }
            (_, Some(name)) => format!("{name} {UNASSIGNED_DAMAGE}"),
            (PartState::Pending, None) => of_part("has yet to get its copies"),
            (PartState::Replicated, None) => return,
        };
        for peer in root.peer_map.values_mut() {
            peer.error = format!("{fault}; see `pin explain`");
        }
    }
}

impl Cluster {
    /// Returns the shards in a list, unless no peer sends the list in time.
    pub(crate) async fn read_shards(&self, list: Cid) -> Option<Vec<Cid>> {
        let shards = read_shard_list(&self.0.ipfs, list, LIST_TIMEOUT);
        shards.await.ok()
    }

    /// Returns the worst part of each of these shard lists, according to the status tables.
    pub(crate) async fn worst_parts(
        &self,
        lists: Vec<Cid>,
    ) -> Result<BTreeMap<Cid, WorstPart>, ClusterError> {
        let deadline = Instant::now() + PAGE_TIMEOUT;
        let parts = stream::iter(lists).map(|list| async move {
            let shards = match Instant::now() < deadline {
                true => self.read_shards(list).await,
                false => None,
            };
            Ok((list, self.worst_of(list, shards).await?))
        });
        Box::pin(parts.buffered(CONCURRENT_LISTS).try_collect()).await
    }

    pub(crate) async fn worst_part(&self, list: Cid) -> Result<WorstPart, ClusterError> {
        let shards = Box::pin(self.read_shards(list)).await;
        Box::pin(self.worst_of(list, shards)).await
    }

    async fn worst_of(
        &self,
        list: Cid,
        shards: Option<Vec<Cid>>,
    ) -> Result<WorstPart, ClusterError> {
        let view = self.status_view(false).await?;
        let mut worst = WorstPart {
            cid: list,
            state: match shards {
                Some(_) => PartState::Replicated,
                None => PartState::Unread,
            },
            doubted: None,
        };
        let parts = Vec::from_iter(once(list).chain(shards.into_iter().flatten()));
        for page in parts.chunks(PAGE_MAX) {
            let cids = page.to_vec();
            let pins = self.read_state(move |state| query::pins_by_cid(state, &cids));
            for (cid, pin) in page.iter().zip(pins.await?) {
                let (state, doubted) = match pin {
                    Some(pin) => self.part_state(&pin, &view),
                    None => (PartState::NotPinned, None),
                };
                if state > worst.state {
                    (worst.cid, worst.state) = (*cid, state);
                }
                worst.doubted = worst.doubted.or(doubted);
            }
        }
        Ok(worst)
    }

    /// Returns the state, and the name of a holder whose copy is in doubt.
    fn part_state(&self, part: &Pin, view: &StatusView) -> (PartState, Option<String>) {
        let mut info = self.0.tables.read(|tables| view.pin_status(part, tables));
        view.discount_stores(part, &mut info);
        let minimum = match part.spec.holders() {
            Holders::Allocated { min, .. } => Some(min),
            Holders::Everywhere | Holders::NoPeer => None,
        };
        let tally = Tally {
            has_lost_holder: has_lost_holder(part),
            was_lost: self.0.replicas.is_lost(part.seq),
            ..Tally::of_statuses(minimum, info.peer_map.values().map(|peer| peer.status))
        };
        let has_failed =
            |peer: &PinInfoShort| peer.status != TrackerStatus::Pinned && peer.attempt_count > 0;
        let state = match tally.class() {
            _ if tally.is_lost() => PartState::Lost,
            ReplicaClass::Unavailable => PartState::Unavailable,
            ReplicaClass::UnderReplicated => PartState::UnderReplicated,
            ReplicaClass::Pending if info.peer_map.values().any(has_failed) => PartState::Failing,
            ReplicaClass::Pending => PartState::Pending,
            ReplicaClass::Replicated => PartState::Replicated,
        };
        let doubted = info.peer_map.iter().find(|(_, peer)| peer.has_doubt());
        let name = doubted.map(|(id, peer)| match peer.peername.as_str() {
            "" => id.to_string(),
            name => name.to_owned(),
        });
        (state, name)
    }
}

/// Returns whether a peer of a pin was removed and not replaced yet.
pub(crate) fn has_lost_holder(pin: &Pin) -> bool {
    let allocations = u32::try_from(pin.allocations.len()).unwrap_or(u32::MAX);
    matches!(pin.spec.holders(), Holders::Allocated { .. }) && allocations < pin.target_copies
}
