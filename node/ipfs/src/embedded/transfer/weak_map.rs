//! Map that finds values while others use them.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use ipfs_cluster_protocol::id::Cid;
use parking_lot::Mutex;

pub(super) struct WeakMap<V>(Mutex<Entries<V>>);

struct Entries<V> {
    values: BTreeMap<Cid, Weak<V>>,
    /// Number of entries after the last removal of dropped values.
    kept: usize,
}

impl<V> Default for WeakMap<V> {
    fn default() -> Self {
        let values = BTreeMap::new();
        Self(Mutex::new(Entries { values, kept: 0 }))
    }
}

impl<V> WeakMap<V> {
    pub(super) fn get(&self, cid: &Cid) -> Option<Arc<V>> {
        self.0.lock().values.get(cid)?.upgrade()
    }

    /// Returns the value of a CID if it fits, and otherwise sets a new one.
    pub(super) fn share(
        &self,
        cid: Cid,
        fits: impl FnOnce(&V) -> bool,
        new: impl FnOnce() -> V,
    ) -> Arc<V> {
        let mut entries = self.0.lock();
        let known = entries.values.get(&cid).and_then(Weak::upgrade);
        if let Some(known) = known.filter(|known| fits(known)) {
            return known;
        }
        if entries.values.len() > 2 * entries.kept {
            entries.values.retain(|_, value| value.strong_count() > 0);
            entries.kept = entries.values.len();
        }
        let value = Arc::new(new());
        entries.values.insert(cid, Arc::downgrade(&value));
        value
    }
}
