//! Lets the pin of a new version skip the parts that it shares with a complete pin, its base.
//!
//! The walk pairs each changed node with the node at the same path in the base. Only dag-pb has the names and sizes for this.

use std::collections::HashMap;

use ipfs_cluster_protocol::{
    content::{
        DAG_PB,
        dag_pb::{DagPbLink, DagPbNode},
    },
    id::Cid,
};
use parking_lot::Mutex;

use super::{Embedded, PinDepth, gc_guard::FetchGuard, store::BlockStore};

/// Number of links, and of pairs, above which the walk forgets them. This only costs reads.
const REMEMBERED_MAX: usize = 32 * 1024;

/// Complete pin. Collections keep its blocks while the value exists, even after an unpin.
pub(super) struct Base {
    store: BlockStore,
    /// Number of damage reports at the start.
    reports: u64,
    state: Mutex<State>,
    _guard: FetchGuard,
}

#[derive(Default)]
struct State {
    /// Nodes of the base by the unvisited nodes that replace them.
    pairs: HashMap<Cid, Cid>,
    /// Links in the visited nodes of the base, with the sizes that these state, until they are counted.
    sizes: HashMap<Cid, u64>,
    skipped_bytes: u64,
}

impl Base {
    /// Returns `None` unless `old` is a recursive pin in a store without known damage.
    pub(super) async fn of(node: &Embedded, old: Cid, new: Cid) -> Option<Self> {
        let store = node.store.clone();
        store.wait_until_counted().await.ok()?;
        let reports = *store.damage().reports().borrow();
        let base = Self {
            _guard: store.gc_guard().keep_dag(old)?,
            store,
            reports,
            state: Mutex::default(),
        };
        base.state.lock().pairs.insert(new, old);
        let depth = node.pins.get(&old).await.ok()??.depth();
        (depth == PinDepth::All && base.is_whole()).then_some(base)
    }

    /// Returns whether the store has had no known damage since the start.
    pub(super) fn is_whole(&self) -> bool {
        let damage = self.store.damage();
        damage.is_resolved() && *damage.reports().borrow() == self.reports
    }

    pub(super) fn skipped_bytes(&self) -> u64 {
        self.state.lock().skipped_bytes
    }

    /// Removes those links of a new node that the base has, too.
    pub(super) async fn skip_shared(&self, cid: &Cid, block: &[u8], links: &mut Vec<Cid>) {
        let paired = self.state.lock().pairs.remove(cid);
        if let Some(old) = paired
            && !links.is_empty()
            && let Ok(Some(old_block)) = self.store.get(&old).await
        {
            self.state
                .lock()
                .compare(&named_links(&old, &old_block), &named_links(cid, block));
        }
        let State {
            sizes,
            skipped_bytes,
            ..
        } = &mut *self.state.lock();
        links.retain(|link| {
            let size = sizes
                .get_mut(link)
                .filter(|_| !self.store.gc_guard().awaits_pin(link))
                .map(std::mem::take);
            *skipped_bytes = skipped_bytes.saturating_add(size.unwrap_or(0));
            size.is_none()
        });
    }
}

impl State {
    fn compare(&mut self, old: &[DagPbLink], new: &[DagPbLink]) {
        if self.sizes.len() > REMEMBERED_MAX {
            self.sizes.clear();
        }
        if self.pairs.len() > REMEMBERED_MAX {
            self.pairs.clear();
        }
        self.sizes.extend(
            old.iter()
                .filter(|link| link.dag_size > 0)
                .map(|link| (link.cid, link.dag_size)),
        );
        let by_name: HashMap<_, _> = old.iter().map(|link| (&link.name, link)).collect();
        for (position, link) in new.iter().enumerate() {
            // The parts of a file have no names.
            let replaced = match link.name.is_empty() {
                true => old.get(position),
                false => by_name.get(&link.name).copied(),
            };
            if let Some(replaced) = replaced
                && link.cid.0.codec() == DAG_PB
                && !self.sizes.contains_key(&link.cid)
            {
                self.pairs.insert(link.cid, replaced.cid);
            }
        }
    }
}

fn named_links(cid: &Cid, block: &[u8]) -> Vec<DagPbLink> {
    match cid.0.codec() {
        DAG_PB => DagPbNode::decode(block)
            .map(|node| node.links)
            .unwrap_or_default(),
        _ => Vec::new(),
    }
}
