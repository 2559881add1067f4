//! Lists the copies of this peer that a verification selects.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use ipfs_cluster_protocol::{
    api::{
        status::{PinTypeFilter, StatusFilter},
        verify::VerifySelection,
    },
    id::Cid,
    pin::{Pin, PinType},
    state::{
        StateRead,
        query::{self, PinOrder},
    },
};
use serde::{Deserialize, Serialize};

use crate::cluster::{
    Cluster, ClusterError, add::sharded::read_shard_list, pins::selection::PinList,
};

/// Number of pins per read of the state.
const PAGE_PINS: usize = 64;
/// Timeout for reading the list of the shards of a pin.
const SHARD_LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// Place in a selection at which a verification continues.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    /// Cursor of the list, or the last CID of the selection that is done. `None` at the start.
    cursor: Option<Vec<u8>>,
    /// Number of the parts of the next pin that are done, if this pin is sharded.
    parts: usize,
}

/// Step of a verification.
#[derive(Debug)]
pub(super) enum Selected {
    /// Pin that this peer should hold.
    Copy(Box<Pin>),
    /// Sharded pin whose shards are unknown, with the cause.
    Unlisted(Box<Pin>, String),
    /// Sharded pin, and one of its parts that is not pinned.
    Unpinned(Box<Pin>, Cid),
}

/// Reader of a selection.
pub(super) struct SelectedCopies {
    cluster: Cluster,
    selection: VerifySelection,
    list: Arc<PinList>,
    /// Start of the next page. `None` after the last page.
    next_page: Option<Position>,
    /// Selected pins, with the cursor after each.
    pins: VecDeque<(Pin, Option<Vec<u8>>)>,
    /// Position after the last step.
    position: Position,
    /// Shard list and shards of the first of `pins`.
    parts: Option<Vec<Cid>>,
}

impl SelectedCopies {
    pub(super) fn new(cluster: Cluster, selection: VerifySelection, at: Position) -> Self {
        let mut conditions = selection.pin_conditions();
        if selection.is_everything() {
            conditions.peer = Some(cluster.net().local_peer().clone());
        }
        let list = PinList {
            conditions,
            types: PinTypeFilter::ALL,
            statuses: StatusFilter::ALL,
            local: false,
            order: PinOrder::OldestFirst,
        };
        Self {
            cluster,
            selection,
            list: Arc::new(list),
            next_page: Some(at.clone()),
            pins: VecDeque::new(),
            position: at,
            parts: None,
        }
    }

    /// Returns the next step and the position after it. After an error, the call can be repeated.
    pub(super) async fn next(&mut self) -> Result<Option<(Selected, Position)>, ClusterError> {
        loop {
            let Some((pin, _)) = self.pins.front() else {
                if self.next_page.is_none() {
                    return Ok(None);
                }
                self.read_page().await?;
                continue;
            };
            let step = match pin.spec.pin_type {
                PinType::Meta | PinType::ClusterDag => self.next_part(pin.clone()).await?,
                _ => self.finish_pin().map(|pin| Selected::Copy(Box::new(pin))),
            };
            let local_peer = self.cluster.net().local_peer();
            match step {
                Some(Selected::Copy(pin)) if !pin.is_held_by(local_peer) => {}
                Some(step) => return Ok(Some((step, self.position.clone()))),
                None => {}
            }
        }
    }

    fn finish_pin(&mut self) -> Option<Pin> {
        let (pin, cursor) = self.pins.pop_front()?;
        (self.position, self.parts) = (Position { cursor, parts: 0 }, None);
        Some(pin)
    }

    async fn read_page(&mut self) -> Result<(), ClusterError> {
        let cursor = self.next_page.as_ref().and_then(|at| at.cursor.clone());
        if !self.selection.cids.is_empty() {
            let is_done = |cid: &Cid| cursor.as_deref() == Some(&cid.to_bytes()[..]);
            let done = self.selection.cids.iter().position(is_done);
            let cids = self.selection.cids[done.map_or(0, |at| at + 1)..].to_vec();
            let read = move |state: &dyn StateRead| query::pins_by_cid(state, &cids);
            let pins = self.cluster.read_state(read).await?.into_iter().flatten();
            let with_cursor = |pin: Pin| {
                let cursor = Some(pin.spec.cid.to_bytes());
                (pin, cursor)
            };
            (self.pins, self.next_page) = (pins.map(with_cursor).collect(), None);
            return Ok(());
        }
        let from = self.list.position(cursor.as_deref());
        let from = from.map_err(ClusterError::invalid)?;
        let page = self.cluster.allocations_page(&self.list, from, PAGE_PINS);
        let page = page.await?;
        self.next_page = page.next.map(|next| Position {
            cursor: Some(next.to_bytes()),
            parts: 0,
        });
        for pin in page.items {
            let cursor = self.list.position_after(&pin).map(|at| at.to_bytes());
            self.pins.push_back((pin, cursor));
        }
        Ok(())
    }

    /// Returns the next part of a sharded pin, unless the conditions select this part by itself.
    async fn next_part(&mut self, root: Pin) -> Result<Option<Selected>, ClusterError> {
        if self.parts.is_none() {
            match self.read_parts(&root).await {
                Ok(parts) => self.parts = Some(parts),
                Err(cause) => {
                    self.finish_pin();
                    if root.spec.pin_type == PinType::ClusterDag && self.selection.cids.is_empty() {
                        // The hash of the list shows its damage.
                        return Ok(Some(Selected::Copy(Box::new(root))));
                    }
                    return Ok(Some(Selected::Unlisted(Box::new(root), cause)));
                }
            }
        }
        let parts = self.parts.as_deref().unwrap_or_default();
        let Some(cid) = parts.get(self.position.parts).copied() else {
            self.finish_pin();
            return Ok(None);
        };
        let read = self.cluster.read_state(move |s| query::pin_by_cid(s, &cid));
        let part = read.await?;
        self.position.parts += 1;
        let conditions = &self.selection.conditions;
        let is_listed = |part: &Pin| {
            self.selection.cids.is_empty()
                && conditions.replicas.is_none()
                && !conditions.failing
                && conditions.matches_name_of(&part.spec)
                && conditions.matches_metadata(&part.spec.metadata)
        };
        Ok(match part {
            None => Some(Selected::Unpinned(Box::new(root), cid)),
            Some(part) if part.seq != root.seq && is_listed(&part) => None,
            Some(part) => Some(Selected::Copy(Box::new(part))),
        })
    }

    async fn read_parts(&self, root: &Pin) -> Result<Vec<Cid>, String> {
        let list = match root.spec.pin_type {
            PinType::ClusterDag => root.spec.cid,
            _ => root.spec.related_cid.ok_or("the pin has no shard list")?,
        };
        let shards = read_shard_list(self.cluster.ipfs(), list, SHARD_LIST_TIMEOUT).await?;
        Ok([list].into_iter().chain(shards).collect())
    }
}
