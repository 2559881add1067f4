//! Selects the pins of a catalog that fit into the budget, and compares them with the IPFS node.
//!
//! Each follower orders the pins by a hash of its node ID and the CID. Followers thus choose different
//! parts without messages. A pin needs about 130 bytes of memory, because its CID stays in the database.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::TryStreamExt;
use ipfs_cluster_protocol::{
    catalog::CatalogEntry,
    content::catalog::{BlockId, decode_page, needs_size},
    id::{Cid, PeerId},
    pin::PinMode,
};
use sha2::{Digest, Sha256};

use super::{
    FollowError, PinCounts, PinState, Shared,
    overlap::Overlap,
    reader::Version,
    store::{self, Change, NODE, OWNED, OwnedPin, UNSELECTED, Unselected, block_key},
};
use crate::config::follower::Share;

/// Size in bytes that a single block of unknown size counts as until it has arrived.
const ASSUMED_BLOCK_BYTES: u64 = 256 * 1024;

/// Position of a CID in the order of a follower. It also identifies the CID.
pub(super) type Rank = [u8; 16];

/// Returns the bytes for pins. The rest of `max_size` is for the garbage between two collections.
pub(super) fn budget(max_size: u64) -> u64 {
    max_size / 5 * 4
}

fn is_in_share(share: Share, cid: &[u8]) -> bool {
    let number = || {
        u64::from_be_bytes(
            Sha256::digest(cid)
                .first_chunk()
                .copied()
                .unwrap_or_default(),
        )
    };
    share.parts == 1 || number() % u64::from(share.parts) == u64::from(share.number - 1)
}

/// Progress of a selected pin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    Queued,
    /// The pin waits until kept pins have left.
    NoRoom,
    Running,
    Failed,
    /// The pause after a failure is over.
    Retry,
    Pinned,
}

/// Selected pin.
#[derive(Debug, Clone, Copy)]
pub(super) struct Slot {
    pub(super) rank: Rank,
    /// Bytes that count toward the budget.
    pub(super) cost: u64,
    /// Position in [`Version::pages`].
    pub(super) page: u32,
    pub(super) mode: PinMode,
    pub(super) progress: Progress,
}

/// Selected pins of a catalog.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) version: Arc<Version>,
    /// Ordered by rank.
    pub(super) slots: Vec<Slot>,
    /// Numbers of the pins that are not selected.
    pub(super) left_out: PinCounts,
    /// Owned pins that are listed but not selected.
    pub(super) surplus: BTreeSet<Rank>,
    /// Shared bytes of the selected pins.
    pub(super) overlap: Overlap,
}

impl Plan {
    pub(super) fn position(&self, rank: &Rank) -> Option<usize> {
        self.slots.binary_search_by_key(rank, |slot| slot.rank).ok()
    }

    pub(super) fn slot(&mut self, rank: &Rank) -> Option<&mut Slot> {
        self.position(rank).map(|at| &mut self.slots[at])
    }
}

/// Owned pin in memory.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Owned {
    pub(super) bytes: u64,
    pub(super) unselected: Option<Unselected>,
}

/// Pins of the IPFS node, and those of them that belong to the follower.
#[derive(Debug)]
pub(super) struct Inventory {
    node: PeerId,
    pub(super) present: BTreeMap<Rank, PinMode>,
    pub(super) owned: BTreeMap<Rank, Owned>,
    /// Shared bytes of the owned pins and of the running attempts.
    pub(super) overlap: Overlap,
}

/// Returns the entries of a page, or `None` if a newer catalog has replaced it.
pub(super) async fn read_page(
    shared: &Shared,
    id: &BlockId,
) -> Result<Option<Vec<CatalogEntry>>, FollowError> {
    let data = shared.store.get(block_key(id)).await?;
    let entries = data.map(|data| decode_page(&data)).transpose();
    entries.map_err(|error| FollowError::Damaged(error.to_string()))
}

pub(super) fn node_error(error: impl std::fmt::Display) -> FollowError {
    FollowError::Failed(format!("IPFS node: {error}"))
}

impl Inventory {
    /// Reads the IPFS node and the database, and corrects the latter. No fetch may run.
    pub(super) async fn open(shared: &Shared) -> Result<Self, FollowError> {
        let (inventory, corrections) = Self::read(shared).await?;
        shared.store.write(corrections).await?;
        Ok(inventory)
    }

    /// Reads the IPFS node and the database. Also returns the corrections that the database needs.
    pub(super) async fn read(shared: &Shared) -> Result<(Self, Vec<Change>), FollowError> {
        let mut inventory = Self {
            node: shared.ipfs.id().await.map_err(node_error)?.id,
            present: BTreeMap::new(),
            owned: BTreeMap::new(),
            overlap: Overlap::default(),
        };
        let mut corrections = inventory.read_owned(shared).await?;
        let mut pins = shared.ipfs.pins().await.map_err(node_error)?;
        while let Some((cid, mode)) = pins.try_next().await.map_err(node_error)? {
            let rank = inventory.rank(&cid);
            inventory.add_present(rank, mode);
            if shared.owns_node() && !inventory.owned.contains_key(&rank) {
                let pin = OwnedPin::new(CatalogEntry::new(cid, 0, mode));
                corrections.push(store::row(OWNED, &rank, &pin));
                inventory.owned.insert(rank, Owned::default());
            }
        }
        Ok((inventory, corrections))
    }

    async fn read_owned(&mut self, shared: &Shared) -> Result<Vec<Change>, FollowError> {
        let (store, owned) = (&shared.store, &mut self.owned);
        let rank = |key: &[u8]| Rank::try_from(key).unwrap_or_default();
        let scan = store.scan(OWNED, |key, value| {
            let entry = store::decode::<OwnedPin>(value)?.entry;
            owned.entry(rank(key)).or_default().bytes = entry.size;
            self.overlap.learn(&entry, || rank(key));
            Ok(())
        });
        scan.await?;
        if self.overlap.has_families() {
            store
                .scan(OWNED, |key, value| {
                    store::decode(value)
                        .map(|pin: OwnedPin| self.overlap.learn(&pin.entry, || rank(key)))
                })
                .await?;
        }
        let scan = store.scan(UNSELECTED, |key, value| {
            if let Some(pin) = owned.get_mut(&rank(key)) {
                pin.unselected = Some(store::decode(value)?);
            }
            Ok(())
        });
        scan.await?;
        let node = Some(self.node.as_bytes().to_vec());
        if store.get(NODE.to_vec()).await? == node {
            return Ok(Vec::new());
        }
        // The same CIDs on another node may be pins of its user.
        if !owned.is_empty() {
            let hint = "the earlier node keeps its pins; --adopt takes over those of this node";
            tracing::warn!(hint, "IPFS node has another ID than before");
        }
        let forgotten = std::mem::take(owned)
            .into_keys()
            .flat_map(|rank| store::removal(&rank));
        Ok(forgotten.chain([(NODE.to_vec(), node)]).collect())
    }

    pub(super) fn is_of_node(&self, node: &PeerId) -> bool {
        self.node == *node
    }

    fn rank_of_bytes(&self, cid: &[u8]) -> Rank {
        let hash = Sha256::new_with_prefix(self.node.as_bytes()).chain_update(cid);
        hash.finalize().first_chunk().copied().unwrap_or_default()
    }

    pub(super) fn rank(&self, cid: &Cid) -> Rank {
        self.rank_of_bytes(&cid.to_bytes())
    }

    /// Adds a listed pin. Kubo can have a direct pin in addition to the recursive one.
    pub(super) fn add_present(&mut self, rank: Rank, mode: PinMode) {
        if !self.has(&rank, mode) {
            self.present.insert(rank, mode);
        }
    }

    pub(super) fn has(&self, rank: &Rank, mode: PinMode) -> bool {
        self.present
            .get(rank)
            .is_some_and(|present| present.covers(mode))
    }

    /// Returns the slot of an entry, or the reason why it can get none.
    fn candidate(&self, shared: &Shared, entry: &CatalogEntry) -> Result<Slot, PinState> {
        let (cid, denylist) = (entry.cid.to_bytes(), shared.ipfs.denylist());
        if !is_in_share(shared.config.share, &cid) {
            return Err(PinState::OtherShare);
        }
        if !denylist.is_empty() && denylist.check_cid(&entry.cid).is_err() {
            return Err(PinState::Denied);
        }
        let (rank, mode) = (self.rank_of_bytes(&cid), entry.mode);
        let (owned, is_pinned) = (self.owned.get(&rank), self.has(&rank, mode));
        let cost = match entry.size.max(owned.map_or(0, |owned| owned.bytes)) {
            // A restore can lose the size of a pin that this follower has.
            cost if is_pinned || entry.size > 0 => cost,
            _ if needs_size(entry) => return Err(PinState::NoSize),
            _ => ASSUMED_BLOCK_BYTES,
        };
        let progress = if is_pinned {
            Progress::Pinned
        } else {
            Progress::Queued
        };
        Ok(Slot {
            rank,
            cost,
            page: 0,
            mode,
            progress,
        })
    }

    /// Selects pins. Returns `None` if a newer catalog has replaced a page.
    pub(super) async fn select(
        &self,
        shared: &Shared,
        version: Arc<Version>,
    ) -> Result<Option<Plan>, FollowError> {
        let (mut slots, mut left_out) = (Vec::new(), PinCounts::default());
        let (mut surplus, mut overlap) = (BTreeSet::new(), Overlap::default());
        let owned = |rank: Rank| self.owned.contains_key(&rank).then_some(rank);
        for (id, page) in version.pages.iter().zip(0..) {
            let Some(entries) = read_page(shared, id).await? else {
                return Ok(None);
            };
            for entry in &entries {
                overlap.learn(entry, || self.rank(&entry.cid));
                match self.candidate(shared, entry) {
                    Ok(slot) => slots.push(Slot { page, ..slot }),
                    Err(state) => {
                        left_out.unsized_pins += u64::from(state == PinState::NoSize);
                        left_out.denied += u64::from(state == PinState::Denied);
                        surplus.extend(owned(self.rank(&entry.cid)));
                    }
                }
            }
        }
        if overlap.has_families() {
            for id in &version.pages {
                for entry in read_page(shared, id).await?.unwrap_or_default() {
                    overlap.learn(&entry, || self.rank(&entry.cid));
                }
            }
        }
        // A CID that moves to another page can be on both.
        slots.sort_unstable_by_key(|slot| (slot.rank, slot.mode, slot.page));
        slots.dedup_by_key(|slot| slot.rank);
        let mut sum = 0_u64;
        slots.retain(|slot| {
            let raised = sum.checked_add(slot.cost).filter(|sum| {
                sum.saturating_sub(overlap.bytes_with(&slot.rank)) <= budget(shared.config.max_size)
            });
            overlap.set(&slot.rank, raised.is_some());
            sum = raised.unwrap_or(sum);
            if raised.is_none() {
                left_out.over_budget += 1;
                surplus.extend(owned(slot.rank));
            }
            raised.is_some()
        });
        slots.shrink_to_fit();
        Ok(Some(Plan {
            version,
            slots,
            left_out,
            surplus,
            overlap,
        }))
    }

    /// Calls `each` for the listed pins, and then for the kept ones that are no longer listed.
    pub(super) async fn list(
        mut self,
        shared: &Shared,
        mut each: impl FnMut(CatalogEntry, PinState) -> Result<(), FollowError>,
    ) -> Result<(), FollowError> {
        let changed = || FollowError::failed("the catalog has just changed; try again");
        let mut seen = Vec::new();
        if let Some(version) = shared.version() {
            let plan = self.select(shared, version).await?.ok_or_else(changed)?;
            for (id, page) in plan.version.pages.iter().zip(0..) {
                for entry in read_page(shared, id).await?.ok_or_else(changed)? {
                    let rank = self.rank(&entry.cid);
                    let state = match plan.position(&rank).map(|at| plan.slots[at]) {
                        Some(slot) if slot.page != page => continue,
                        Some(slot) if slot.progress == Progress::Pinned => PinState::Pinned,
                        Some(_) => PinState::Queued,
                        None if self.has(&rank, entry.mode) => PinState::Surplus,
                        None => self
                            .candidate(shared, &entry)
                            .err()
                            .unwrap_or(PinState::OverBudget),
                    };
                    seen.push(rank);
                    each(entry, state)?;
                }
            }
        }
        seen.iter().for_each(|rank| _ = self.present.remove(rank));
        let scan = shared.store.scan(OWNED, |key, value| {
            let entry = store::decode::<OwnedPin>(value)?.entry;
            match Rank::try_from(key).is_ok_and(|rank| self.has(&rank, entry.mode)) {
                true => each(entry, PinState::Kept),
                false => Ok(()),
            }
        });
        scan.await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_disjoint_and_even() {
        let mut counts = [0; 8];
        for cid in (0..8000_u32).map(u32::to_be_bytes) {
            let has = |number: &u32| {
                is_in_share(
                    Share {
                        number: *number,
                        parts: 8,
                    },
                    &cid,
                )
            };
            let [share] = Vec::from_iter((1..=8).filter(has))[..] else {
                panic!("{cid:?} is not in exactly one share");
            };
            counts[share as usize - 1] += 1;
        }
        assert!(
            counts.iter().all(|count| (900..1100).contains(count)),
            "{counts:?}"
        );
    }
}
