//! Copies of the records in memory.
//!
//! Requests read them without a quorum and without the thread of the state.

use std::{any::Any, collections::BTreeMap, fmt, marker::PhantomData, sync::Arc};

use ipfs_cluster_protocol::{
    limits::ROW_BYTES_MAX,
    mutation::{Mutation, is_injected},
    records::{ChangedRow, Mirror, PerKind, Record, per_kind},
    state::{ROW_FORMAT, StoreError, Table},
};
use tokio::sync::watch;

use crate::storage::{ReadError, StateStore};

/// Mirror of any kind.
trait AnyMirror: Any + Send + Sync {
    /// Applies encoded records in their order. The flag marks removed ones.
    fn update(&self, rows: Vec<(Vec<u8>, bool)>, clear: bool) -> Result<(), StoreError>;

    fn holds_rows(&self) -> bool;
}

struct Typed<R: Record>(watch::Sender<R::Mirror>, PhantomData<R>);

impl<R: Record> AnyMirror for Typed<R> {
    fn update(&self, rows: Vec<(Vec<u8>, bool)>, clear: bool) -> Result<(), StoreError> {
        let mut latest = BTreeMap::new();
        for (value, is_removed) in rows {
            let record = ROW_FORMAT.decode::<R>(&value, ROW_BYTES_MAX);
            let record = record.map_err(|e| StoreError(format!("invalid {}: {e}", R::NOUN)))?;
            latest.insert(record.row_key(), (record, is_removed));
        }
        let mut lists = [Vec::new(), Vec::new()];
        for (record, is_removed) in latest.into_values() {
            lists[usize::from(is_removed)].push(record);
        }
        let [stored, removed] = lists;
        self.0.send_modify(|mirror| {
            if clear {
                mirror.clear();
            }
            mirror.update(stored, removed);
        });
        Ok(())
    }

    fn holds_rows(&self) -> bool {
        <R::Mirror as Mirror<R>>::HOLDS_ROWS
    }
}

struct Entry(Box<dyn AnyMirror>);

impl PerKind for Entry {
    fn of<R: Record>() -> Self {
        Self(Box::new(Typed::<R>(watch::Sender::default(), PhantomData)))
    }
}

/// Mirrors of all kinds. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Mirrors(Arc<[(Table, Entry)]>);

impl Default for Mirrors {
    fn default() -> Self {
        Self(per_kind().into())
    }
}

impl fmt::Debug for Mirrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mirrors").finish_non_exhaustive()
    }
}

impl Mirrors {
    pub(crate) fn subscribe<R: Record>(&self) -> watch::Receiver<R::Mirror> {
        let mut mirrors = self.0.iter().map(|(_, mirror)| &*mirror.0 as &dyn Any);
        let typed = mirrors.find_map(<dyn Any>::downcast_ref::<Typed<R>>);
        typed.map_or_else(
            || watch::Sender::default().subscribe(),
            |typed| typed.0.subscribe(),
        )
    }

    /// Reads all records of the applied state.
    pub(crate) async fn load(&self, store: &StateStore) -> Result<(), ReadError> {
        for (table, mirror) in self.0.iter().filter(|(_, mirror)| mirror.0.holds_rows()) {
            let table = *table;
            let rows = store.read(move |state| state.range(table, &[], None, usize::MAX));
            let rows = rows.await?.into_iter().map(|(_, value)| (value, false));
            mirror.0.update(rows.collect(), true)?;
        }
        Ok(())
    }

    /// Makes changed records durable, and publishes them. After a crash, a peer without a quorum uses
    /// the records of its state file.
    pub(crate) async fn update(
        &self,
        store: &StateStore,
        mut rows: Vec<ChangedRow>,
    ) -> Result<(), ReadError> {
        if rows.iter().any(|row| row.needs_sync) && !is_injected(Mutation::RecordsNotSynced) {
            store.sync().await?;
        }
        for (table, mirror) in self.0.iter() {
            let changed = rows.extract_if(.., |row| row.table == *table);
            let changed: Vec<_> = changed.map(|row| (row.value, row.is_removed)).collect();
            if !changed.is_empty() {
                mirror.0.update(changed, false)?;
            }
        }
        Ok(())
    }
}
