//! Builds the blocks of a catalog from the pins that have changed.
//!
//! **Invariant:** the blocks depend only on the listed pins, so each leader arrives at the same CIDs.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use ipfs_cluster_consensus::storage::ChangeSet;
use ipfs_cluster_protocol::{
    catalog::{CatalogEntry, Selection},
    content::{
        Block,
        catalog::{BlockId, GROUP_PAGES, GROUPS_MAX, Root, Totals, encode_group, encode_page},
    },
    limits::{CATALOG_PAGE_PINS, CATALOG_PINS_MAX},
    state::query,
};
use tokio::time::Instant;

use crate::cluster::{Cluster, ClusterError};

/// Interval at which an unchanged page with unknown sizes is read again, and the time after a change in
/// which each round does so. A learned size does not change a pin.
const SIZE_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// Returns the number of the first page from `from` on that has pins.
pub(super) async fn next_page(cluster: &Cluster, from: u64) -> Result<Option<u64>, ClusterError> {
    let next = cluster.read_state(move |state| query::next_catalog_page(state, from));
    next.await
}

/// Returns the selected pins of a page that are not denied.
pub(super) async fn read_entries(
    cluster: &Cluster,
    selection: &Selection,
    page: u64,
) -> Result<Vec<CatalogEntry>, ClusterError> {
    let (selection, denylist) = (selection.clone(), cluster.ipfs().denylist());
    let entries = cluster.read_state(move |state| query::catalog_page(state, &selection, page));
    let mut entries = entries.await?;
    if !denylist.is_empty() {
        entries.retain(|entry| denylist.check_cid(&entry.cid).is_ok());
    }
    Ok(entries)
}

/// Returns the numbers of the pages with changed pins, or `None` if all may have changed.
pub(super) fn changed_pages(changes: &ChangeSet) -> Option<BTreeSet<u64>> {
    let seqs = (!changes.everything).then(|| &changes.seqs - &changes.moved)?;
    Some(seqs.iter().map(|seq| seq / CATALOG_PAGE_PINS).collect())
}

/// Returns the numbers of all pages that have pins.
pub(super) async fn all_pages(cluster: &Cluster) -> Result<BTreeSet<u64>, ClusterError> {
    let mut pages = BTreeSet::new();
    while let Some(page) = next_page(cluster, pages.last().map_or(0, |last| last + 1)).await? {
        pages.insert(page);
    }
    Ok(pages)
}

#[derive(Debug)]
struct Page {
    id: BlockId,
    totals: Totals,
    changed_at: Instant,
    read_at: Instant,
}

/// Pages and groups of a catalog by their numbers.
#[derive(Debug, Default)]
pub(super) struct Pages {
    pages: BTreeMap<u64, Page>,
    groups: BTreeMap<u64, BlockId>,
    changed_groups: BTreeSet<u64>,
}

impl Pages {
    /// Returns the numbers of the pages that are not empty.
    pub(super) fn numbers(&self) -> impl Iterator<Item = u64> {
        self.pages.keys().copied()
    }

    /// Returns the pages whose sizes may be known now.
    pub(super) fn due_for_sizes(&self) -> impl Iterator<Item = u64> {
        let is_due = |page: &Page| {
            page.totals.unsized_pins > 0
                && (page.changed_at.elapsed() < SIZE_INTERVAL
                    || page.read_at.elapsed() >= SIZE_INTERVAL)
        };
        (self.pages.iter()).filter_map(move |(number, page)| is_due(page).then_some(*number))
    }

    /// Replaces the entries of a page. Returns its block if that is new.
    pub(super) fn set(&mut self, number: u64, entries: &[CatalogEntry]) -> Option<Block> {
        let (encoded, now) = (
            (!entries.is_empty()).then(|| encode_page(entries)),
            Instant::now(),
        );
        match (self.pages.get_mut(&number), &encoded) {
            (Some(old), Some((id, _))) if old.id == *id => {
                old.read_at = now;
                return None;
            }
            (None, None) => return None,
            _ => self.changed_groups.insert(number / GROUP_PAGES),
        };
        self.pages.remove(&number);
        let (id, block) = encoded?;
        let page = Page {
            id,
            totals: Totals::of(entries),
            changed_at: now,
            read_at: now,
        };
        self.pages.insert(number, page);
        Some(block)
    }

    /// Returns the root without its texts and the new groups, or `None` if the catalog is too large.
    pub(super) fn finish(&mut self) -> Option<(Root, Vec<Block>)> {
        let mut blocks = Vec::new();
        for group in std::mem::take(&mut self.changed_groups) {
            let pages = self
                .pages
                .range(group * GROUP_PAGES..(group + 1) * GROUP_PAGES);
            let pages = Vec::from_iter(pages.map(|(_, page)| page.id));
            self.groups.remove(&group);
            if !pages.is_empty() {
                let (id, block) = encode_group(&pages);
                self.groups.insert(group, id);
                blocks.push(block);
            }
        }
        let mut root = Root::default();
        root.groups.extend(self.groups.values());
        let totals = self.pages.values().map(|page| page.totals);
        root.totals = totals.fold(Totals::default(), Totals::plus);
        let fits = root.totals.pins <= CATALOG_PINS_MAX && root.groups.len() <= GROUPS_MAX;
        fits.then_some((root, blocks))
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_protocol::{content::DAG_CBOR, pin::PinMode};
    use proptest::{collection::vec, prelude::proptest};

    use super::*;

    fn entries(page: u64, count: u64, size: u64) -> Vec<CatalogEntry> {
        let cid = |n: u64| BlockId::of(&(page << 16 | n).to_be_bytes()).cid(DAG_CBOR);
        Vec::from_iter((0..count).map(|n| CatalogEntry::new(cid(n), size, PinMode::Recursive)))
    }

    proptest! {
        #[test]
        fn changes_lead_to_the_blocks_of_a_full_build(rounds in vec(vec((0..8_u64, 0..3_u64), 0..6), 1..8)) {
            let (mut pages, mut state, mut stored) = (Pages::default(), BTreeMap::new(), BTreeSet::new());
            for changes in rounds {
                for (page, count) in changes {
                    state.insert(page * 100, entries(page, count, 1));
                    stored.extend(pages.set(page * 100, &state[&(page * 100)]).map(|block| block.cid));
                }
                let (root, groups) = pages.finish().unwrap();
                stored.extend(groups.iter().map(|block| block.cid));
                let mut full = Pages::default();
                let all = Vec::from_iter(state.iter().filter_map(|(page, entries)| full.set(*page, entries)));
                let (expected, groups) = full.finish().unwrap();
                assert_eq!(root, expected);
                assert!(all.iter().chain(&groups).all(|block| stored.contains(&block.cid)));
            }
        }
    }

    #[test]
    fn catalog_above_the_limit_has_no_root() {
        let mut pages = Pages::default();
        for group in 0..GROUPS_MAX as u64 {
            pages.set(group * GROUP_PAGES, &entries(group, 1, 1));
        }
        assert_eq!(pages.finish().unwrap().0.totals.pins, 4096);
        pages.set(u64::from(u32::MAX), &entries(0, 1, 1));
        assert_eq!(pages.finish(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn unknown_sizes_are_read_often_only_after_a_change() {
        let mut pages = Pages::default();
        pages.set(1, &entries(1, 2, 0));
        pages.set(2, &entries(2, 2, 7));
        assert_eq!(Vec::from_iter(pages.due_for_sizes()), [1]);
        tokio::time::advance(SIZE_INTERVAL).await;
        assert_eq!(pages.set(1, &entries(1, 2, 0)), None);
        assert_eq!(pages.due_for_sizes().count(), 0);
        tokio::time::advance(SIZE_INTERVAL).await;
        assert_eq!(Vec::from_iter(pages.due_for_sizes()), [1]);
    }
}
