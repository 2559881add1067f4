//! Judges sharded content by its worst part, because no peer stores the root.

use std::{
    collections::{BTreeMap, BTreeSet},
    iter::once,
    time::Duration,
};

use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_protocol::{
    api::{overview::ReplicaClass, status::GlobalPinInfo},
    id::Cid,
    limits::PAGE_MAX,
    pin::{Pin, PinSpec, PinType},
    state::query,
};
use tokio::time::Instant;

use super::status::StatusView;
use crate::{
    causes::{Loss, UNASSIGNED_DAMAGE},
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
    Lost(Loss),
}

#[derive(Debug)]
pub(crate) struct WorstPart {
    pub(crate) cid: Cid,
    pub(crate) state: PartState,
    /// Name of a peer whose copy of any part is in doubt.
    pub(crate) doubted: Option<String>,
}

/// Returns the list of the shards, if this is the root of sharded content.
pub(crate) fn shard_list(spec: &PinSpec) -> Option<Cid> {
    spec.related_cid.filter(|_| spec.pin_type == PinType::Meta)
}

/// Like [`shard_list`], also for the list itself, whose CID ends the response to an upload.
pub(crate) fn list_of_parts(spec: &PinSpec) -> Option<Cid> {
    shard_list(spec).or((spec.pin_type == PinType::ClusterDag).then_some(spec.cid))
}

impl WorstPart {
    pub(crate) fn class(&self) -> Option<ReplicaClass> {
        Some(match self.state {
            PartState::Replicated => ReplicaClass::Replicated,
            PartState::Unread => return None,
            PartState::Pending | PartState::Failing => ReplicaClass::Pending,
            PartState::UnderReplicated => ReplicaClass::UnderReplicated,
            PartState::Unavailable | PartState::NotPinned | PartState::Lost(_) => {
                ReplicaClass::Unavailable
            }
        })
    }

    /// Puts a fault into the errors of the root or of the list. Their status must stay that of Go IPFS Cluster.
    pub(crate) fn show_in(&self, root: &mut GlobalPinInfo) {
        let of_part = |fault: &str| format!("part {} {fault}", self.cid);
        // The status of the list already shows its own state.
        let is_shown = self.cid == root.cid && self.state != PartState::Unread;
        let state = if is_shown {
            PartState::Replicated
        } else {
            self.state
        };
        let fault = match (state, &self.doubted) {
            (PartState::Lost(loss), _) => of_part(&format!("has {}", loss.text())),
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
        for peer in root.peer_map.values_mut().filter(|it| it.error.is_empty()) {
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
        lists: BTreeSet<Cid>,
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
            state: PartState::Replicated,
            doubted: None,
        };
        let is_unread = shards.is_none();
        let parts = Vec::from_iter(once(list).chain(shards.into_iter().flatten()));
        for page in parts.chunks(PAGE_MAX) {
            let cids = page.to_vec();
            let pins = self.read_state(move |state| query::pins_by_cid(state, &cids));
            for (cid, pin) in page.iter().zip(pins.await?) {
                let (state, doubted) = match pin {
                    Some(pin) => self.part_state(&pin, &view, is_unread),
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
    fn part_state(
        &self,
        part: &Pin,
        view: &StatusView,
        is_unread: bool,
    ) -> (PartState, Option<String>) {
        let tally = view.tally(part, &self.0.tables, &self.0.replicas);
        let errors = || self.errors_of(&[part.seq]);
        let state = match tally.class() {
            _ if is_unread && tally.copies() > 0 => PartState::Unread,
            _ if tally.is_lost() => PartState::Lost(Loss::of(&errors())),
            ReplicaClass::Unavailable => PartState::Unavailable,
            ReplicaClass::UnderReplicated => PartState::UnderReplicated,
            ReplicaClass::Pending if errors().is_empty() => PartState::Pending,
            ReplicaClass::Pending => PartState::Failing,
            ReplicaClass::Replicated => PartState::Replicated,
        };
        (state, view.doubted_holder(part, &self.0.tables))
    }
}
