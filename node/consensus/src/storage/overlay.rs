//! Applied changes that the state file does not contain yet.
//!
//! The overlay consists of layers of changed rows. One layer accepts changes. While the flusher
//! writes a layer to the file, the layer is frozen: it is still read, but never changed.
//!
//! Newer layers hide older ones, and all layers hide the file. [`StateView`] combines the layers
//! with one read transaction of the file. Readers therefore see the same rows immediately before
//! and after a flush.

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
    ops::{Bound, Deref},
    path::{Path, PathBuf},
    sync::Arc,
};

use ipfs_cluster_protocol::{
    id::PinSeq,
    state::{
        search::SearchIndex,
        tx::{PinSet, Row, StateRead, StateTx, StoreError, Table},
    },
};
use ipfs_cluster_runtime::database::check_checksum;
use redb::{
    Database, ReadOnlyTable, ReadTransaction, ReadableDatabase, ReadableTable,
    ReadableTableMetadata,
};
use roaring::RoaringBitmap;

use super::{
    database::open_table,
    error::{damaged, redb_error},
    tables::{
        PIN_SETS_TABLE, Position, RawTable, TABLES, decode_segment, read_position, segment_of,
        set_key,
    },
};

/// Estimated memory of a row, in addition to key and value.
const ROW_OVERHEAD: usize = 64;

/// Order in which rows are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyOrder {
    Ascending,
    Descending,
}

impl KeyOrder {
    /// Returns the items of an ascending iterator in this order.
    fn apply<'a, I: DoubleEndedIterator + 'a>(
        self,
        items: I,
    ) -> Box<dyn Iterator<Item = I::Item> + 'a> {
        match self {
            Self::Ascending => Box::new(items),
            Self::Descending => Box::new(items.rev()),
        }
    }
}

/// Changed rows and pin set segments.
#[derive(Debug, Default)]
pub(super) struct Layer {
    rows: [BTreeMap<Vec<u8>, Option<Vec<u8>>>; TABLES.len()],
    pub(super) pin_sets: BTreeMap<(PinSet, u64), RoaringBitmap>,
    /// Estimated memory in bytes.
    pub(super) bytes: usize,
    /// Position after the last change. `None` before the first change.
    pub(super) position: Option<Position>,
}

impl Layer {
    pub(super) fn is_empty(&self) -> bool {
        self.position.is_none()
    }

    /// Returns the changed rows of a table in key order. `None` marks a removed row.
    pub(super) fn rows(&self, table: Table) -> &BTreeMap<Vec<u8>, Option<Vec<u8>>> {
        &self.rows[table as usize]
    }

    fn write(&mut self, table: Table, key: &[u8], value: Option<&[u8]>) {
        let len = value.map_or(0, <[u8]>::len);
        let old = self.rows[table as usize].insert(key.to_vec(), value.map(<[u8]>::to_vec));
        match old {
            Some(old) => {
                let old_len = old.map_or(0, |v| v.len());
                self.bytes = (self.bytes + len).saturating_sub(old_len);
            }
            None => self.bytes += ROW_OVERHEAD + key.len() + len,
        }
    }
}

/// State file and the layers above it.
#[derive(Debug)]
pub(super) struct Overlay {
    /// Open state file. `None` after it was closed.
    pub(super) database: Option<Arc<Database>>,
    /// Version of the file content. It increases when the file receives a layer or is replaced. An
    /// older [`FileSnapshot`] is outdated.
    pub(super) generation: u64,
    /// Frozen layer that the flusher writes to the file.
    pub(super) flushing: Option<Arc<Layer>>,
    /// Layer that accepts changes.
    pub(super) active: Layer,
    /// Position of the state including all layers.
    pub(super) position: Position,
}

impl Overlay {
    pub(super) fn new(database: Arc<Database>, position: Position) -> Self {
        Self {
            database: Some(database),
            generation: 0,
            flushing: None,
            active: Layer::default(),
            position,
        }
    }

    pub(super) fn database(&self) -> Result<&Arc<Database>, StoreError> {
        let closed = || StoreError("state is closed".into());
        self.database.as_ref().ok_or_else(closed)
    }

    /// Returns the estimated memory of all layers in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.active.bytes + self.flushing.as_ref().map_or(0, |l| l.bytes)
    }

    /// Returns the layers, newest first.
    fn layers(&self) -> impl Iterator<Item = &Layer> {
        [Some(&self.active), self.flushing.as_deref()]
            .into_iter()
            .flatten()
    }

    pub(super) fn get(
        &self,
        base: &FileSnapshot,
        table: Table,
        key: &[u8],
    ) -> Result<Option<Vec<u8>>, StoreError> {
        for layer in self.layers() {
            if let Some(value) = layer.rows(table).get(key) {
                return Ok(value.clone());
            }
        }
        base.get(table, key)
    }

    /// Returns up to `limit` rows with `from <= key < below`.
    pub(super) fn range(
        &self,
        base: &FileSnapshot,
        table: Table,
        (from, below): (&[u8], Option<&[u8]>),
        limit: usize,
        order: KeyOrder,
    ) -> Result<Vec<Row>, StoreError> {
        if below.is_some_and(|below| below <= from) || limit == 0 {
            return Ok(Vec::new());
        }
        let bounds = (
            Bound::Included(from),
            below.map_or(Bound::Unbounded, Bound::Excluded),
        );
        let mut changed: Vec<_> = self
            .layers()
            .map(|l| order.apply(l.rows(table).range::<[u8], _>(bounds)))
            .map(Iterator::peekable)
            .collect();
        let mut stored = base.range(table, from, below, order)?;
        let mut next_stored = stored.next().transpose()?;
        let mut out = Vec::new();
        while out.len() < limit {
            let keys = changed
                .iter_mut()
                .filter_map(|rows| rows.peek().map(|(key, _)| key.as_slice()))
                .chain(next_stored.as_ref().map(|(key, _)| key.as_slice()));
            let next = match order {
                KeyOrder::Ascending => keys.min(),
                KeyOrder::Descending => keys.max(),
            };
            let Some(key) = next.map(<[u8]>::to_vec) else {
                break;
            };
            // Advance all sources with this key, and use the value of the newest.
            let mut value: Option<Option<Vec<u8>>> = None;
            for rows in &mut changed {
                if let Some((_, v)) = rows.next_if(|(k, _)| **k == key) {
                    value.get_or_insert_with(|| v.clone());
                }
            }
            if next_stored.as_ref().is_some_and(|(k, _)| *k == key) {
                let taken = next_stored.take().map(|(_, v)| v);
                value.get_or_insert(taken);
                next_stored = stored.next().transpose()?;
            }
            if let Some(Some(value)) = value {
                out.push((key, value));
            }
        }
        Ok(out)
    }

    pub(super) fn set_segment(
        &self,
        base: &FileSnapshot,
        set: PinSet,
        segment: u64,
    ) -> Result<RoaringBitmap, StoreError> {
        for layer in self.layers() {
            if let Some(bitmap) = layer.pin_sets.get(&(set, segment)) {
                return Ok(bitmap.clone());
            }
        }
        base.set_segment(set, segment)
    }

    pub(super) fn set_segments(
        &self,
        base: &FileSnapshot,
        set: PinSet,
        from: u64,
        limit: usize,
    ) -> Result<Vec<u64>, StoreError> {
        let mut seen = BTreeMap::new();
        for layer in self.layers() {
            for ((_, segment), bitmap) in layer.pin_sets.range((set, from)..=(set, u64::MAX)) {
                seen.entry(*segment).or_insert(!bitmap.is_empty());
            }
        }
        let mut found: BTreeSet<u64> = seen
            .iter()
            .filter_map(|(segment, filled)| filled.then_some(*segment))
            .collect();
        // The layers may have emptied some of the segments in the file.
        let wanted = limit.saturating_add(seen.len());
        let stored = base.set_segments(set, from, wanted)?;
        found.extend(
            stored
                .into_iter()
                .filter(|segment| !seen.contains_key(segment)),
        );
        Ok(found.into_iter().take(limit).collect())
    }

    pub(super) fn write(&mut self, table: Table, key: &[u8], value: Option<&[u8]>) {
        self.active.write(table, key, value);
    }

    pub(super) fn edit_set(
        &mut self,
        base: &FileSnapshot,
        set: PinSet,
        seq: PinSeq,
        member: bool,
    ) -> Result<(), StoreError> {
        let (segment, low) = seq.segment_and_offset();
        if !self.active.pin_sets.contains_key(&(set, segment)) {
            let bitmap = self.set_segment(base, set, segment)?;
            self.active.bytes += ROW_OVERHEAD + bitmap.serialized_size();
            self.active.pin_sets.insert((set, segment), bitmap);
        }
        if let Some(bitmap) = self.active.pin_sets.get_mut(&(set, segment)) {
            let changed = if member {
                bitmap.insert(low)
            } else {
                bitmap.remove(low)
            };
            if changed && member {
                self.active.bytes += 2;
            }
        }
        Ok(())
    }
}

pub(super) type StateTable = ReadOnlyTable<&'static [u8], &'static [u8]>;
pub(super) type LazyTable = OnceCell<Option<StateTable>>;

/// Read transaction of the state file. It opens each table at its first use.
pub(super) struct FileSnapshot {
    pub(super) txn: ReadTransaction,
    tables: [LazyTable; TABLES.len()],
    sets: LazyTable,
    pub(super) search_terms: LazyTable,
    pub(super) search_requests: LazyTable,
    pub(super) path: PathBuf,
    /// Value of [`Overlay::generation`] when the transaction started.
    pub(super) generation: u64,
}

impl FileSnapshot {
    /// Starts a transaction that fits the current overlay.
    pub(super) fn open(overlay: &Overlay, path: &Path) -> Result<Self, StoreError> {
        let database = overlay.database()?;
        Ok(Self {
            txn: database.begin_read().map_err(redb_error(path))?,
            tables: Default::default(),
            sets: OnceCell::new(),
            search_terms: OnceCell::new(),
            search_requests: OnceCell::new(),
            path: path.to_path_buf(),
            generation: overlay.generation,
        })
    }

    /// Returns the position of the state in the file.
    pub(super) fn position(&self) -> Result<Position, StoreError> {
        read_position(&self.txn, &self.path)
    }

    /// Opens a table at its first use. Returns `None` if the table has never had a row.
    pub(super) fn lazy_table<'a>(
        &'a self,
        cell: &'a LazyTable,
        rows: RawTable,
    ) -> Result<Option<&'a StateTable>, StoreError> {
        if cell.get().is_none() {
            let _ = cell.set(open_table(&self.txn, rows, &self.path)?);
        }
        Ok(cell.get().and_then(Option::as_ref))
    }

    fn table(&self, table: Table) -> Result<Option<&StateTable>, StoreError> {
        let i = table as usize;
        self.lazy_table(&self.tables[i], TABLES[i].1)
    }

    pub(super) fn checked_value<'a>(
        &self,
        key: &[u8],
        stored: &'a [u8],
    ) -> Result<&'a [u8], StoreError> {
        check_checksum(key, stored).ok_or_else(|| damaged(&self.path, "invalid checksum of a row"))
    }

    pub(super) fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let Some(rows) = self.table(table)? else {
            return Ok(None);
        };
        let Some(stored) = rows.get(key).map_err(redb_error(&self.path))? else {
            return Ok(None);
        };
        Ok(Some(self.checked_value(key, stored.value())?.to_vec()))
    }

    /// Returns the rows of a table with `from <= key < below`.
    pub(super) fn range<'a>(
        &'a self,
        table: Table,
        from: &[u8],
        below: Option<&[u8]>,
        order: KeyOrder,
    ) -> Result<Box<dyn Iterator<Item = Result<Row, StoreError>> + 'a>, StoreError> {
        let Some(rows) = self.table(table)? else {
            return Ok(Box::new(std::iter::empty()));
        };
        let range = match below {
            Some(below) => rows.range(from..below),
            None => rows.range(from..),
        }
        .map_err(redb_error(&self.path))?;
        Ok(Box::new(order.apply(range).map(move |row| {
            let (key, value) = row.map_err(redb_error(&self.path))?;
            let key = key.value();
            let value = self.checked_value(key, value.value())?.to_vec();
            Ok((key.to_vec(), value))
        })))
    }

    fn set_segment(&self, set: PinSet, segment: u64) -> Result<RoaringBitmap, StoreError> {
        let Some(rows) = self.lazy_table(&self.sets, PIN_SETS_TABLE)? else {
            return Ok(RoaringBitmap::new());
        };
        let key = set_key(set, segment);
        let Some(stored) = rows.get(key.as_slice()).map_err(redb_error(&self.path))? else {
            return Ok(RoaringBitmap::new());
        };
        decode_segment(self.checked_value(&key, stored.value())?)
            .map_err(|e| damaged(&self.path, e))
    }

    fn set_segments(&self, set: PinSet, from: u64, limit: usize) -> Result<Vec<u64>, StoreError> {
        let Some(rows) = self.lazy_table(&self.sets, PIN_SETS_TABLE)? else {
            return Ok(Vec::new());
        };
        let prefix = set.key();
        let first = set_key(set, from);
        let mut out = Vec::new();
        for row in rows
            .range(first.as_slice()..)
            .map_err(redb_error(&self.path))?
        {
            let (key, _) = row.map_err(redb_error(&self.path))?;
            if !key.value().starts_with(&prefix) || out.len() >= limit {
                break;
            }
            let segment = segment_of(key.value());
            out.push(segment.ok_or_else(|| damaged(&self.path, "invalid key of a pin set"))?);
        }
        Ok(out)
    }
}

/// Consistent state: the layers, and the file below them.
///
/// `O` is `&Overlay` for readers. The state machine uses `&mut Overlay` and writes directly to the
/// active layer. A failed write stops the peer, so writes need no rollback.
pub(super) struct StateView<'a, O> {
    pub(super) overlay: O,
    pub(super) base: &'a FileSnapshot,
}

impl<O: Deref<Target = Overlay>> StateRead for StateView<'_, O> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.overlay.get(self.base, table, key)
    }

    fn range(
        &self,
        table: Table,
        from: &[u8],
        below: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, StoreError> {
        let keys = (from, below);
        let order = KeyOrder::Ascending;
        self.overlay.range(self.base, table, keys, limit, order)
    }

    fn range_back(
        &self,
        table: Table,
        from: &[u8],
        below: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, StoreError> {
        let keys = (from, below);
        let order = KeyOrder::Descending;
        self.overlay.range(self.base, table, keys, limit, order)
    }

    fn set_segment(&self, set: PinSet, segment: u64) -> Result<RoaringBitmap, StoreError> {
        self.overlay.set_segment(self.base, set, segment)
    }

    fn set_segments(&self, set: PinSet, from: u64, limit: usize) -> Result<Vec<u64>, StoreError> {
        self.overlay.set_segments(self.base, set, from, limit)
    }

    fn row_count_bounds(&self, table: Table) -> Result<(usize, usize), StoreError> {
        let stored = self.base.table(table)?.map_or(Ok(0), StateTable::len);
        let stored = stored.map_err(redb_error(&self.base.path))?;
        let stored = usize::try_from(stored).unwrap_or(usize::MAX);
        let layers = self.overlay.layers();
        let changed = layers.map(|layer| layer.rows(table).len()).sum();
        Ok((
            stored.saturating_sub(changed),
            stored.saturating_add(changed),
        ))
    }

    fn search_index(&self) -> Result<Option<&dyn SearchIndex>, StoreError> {
        self.base.search_index()
    }
}

impl StateTx for StateView<'_, &mut Overlay> {
    fn put(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        self.overlay.write(table, key, Some(value));
        Ok(())
    }

    fn delete(&mut self, table: Table, key: &[u8]) -> Result<(), StoreError> {
        self.overlay.write(table, key, None);
        Ok(())
    }

    fn edit_set(&mut self, set: PinSet, seq: PinSeq, member: bool) -> Result<(), StoreError> {
        self.overlay.edit_set(self.base, set, seq, member)
    }
}
