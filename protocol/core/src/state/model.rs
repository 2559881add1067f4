//! State in memory, for tests and for the simulator.

use std::{
    collections::{BTreeMap, btree_map},
    ops::Bound,
};

use roaring::RoaringBitmap;

use super::tx::{PinSet, Row, StateRead, StateTx, StoreError, Table};
use crate::id::PinSeq;

/// State in memory. It has no transactions, so writes remain after an error.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct MemoryState {
    tables: BTreeMap<Table, BTreeMap<Vec<u8>, Vec<u8>>>,
    sets: BTreeMap<(PinSet, u64), RoaringBitmap>,
}

impl MemoryState {
    /// Returns the rows with `from <= key < below`.
    fn rows(
        &self,
        table: Table,
        from: &[u8],
        below: Option<&[u8]>,
    ) -> btree_map::Range<'_, Vec<u8>, Vec<u8>> {
        match self.tables.get(&table) {
            Some(rows) if below.is_none_or(|below| below > from) => {
                let end = below.map_or(Bound::Unbounded, Bound::Excluded);
                rows.range::<[u8], _>((Bound::Included(from), end))
            }
            _ => btree_map::Range::default(),
        }
    }
}

impl StateRead for MemoryState {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self
            .tables
            .get(&table)
            .and_then(|rows| rows.get(key))
            .cloned())
    }

    fn range(
        &self,
        table: Table,
        from: &[u8],
        below: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, StoreError> {
        let found = self.rows(table, from, below).take(limit);
        Ok(found
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect())
    }

    fn range_back(
        &self,
        table: Table,
        from: &[u8],
        below: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, StoreError> {
        let found = self.rows(table, from, below).rev().take(limit);
        Ok(found
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect())
    }

    fn row_count_bounds(&self, table: Table) -> Result<(usize, usize), StoreError> {
        let count = self.tables.get(&table).map_or(0, BTreeMap::len);
        Ok((count, count))
    }

    fn set_segment(&self, set: PinSet, segment: u64) -> Result<RoaringBitmap, StoreError> {
        Ok(self.sets.get(&(set, segment)).cloned().unwrap_or_default())
    }

    fn set_segments(&self, set: PinSet, from: u64, limit: usize) -> Result<Vec<u64>, StoreError> {
        let found = self.sets.range((set, from)..=(set, u64::MAX));
        Ok(found
            .take(limit)
            .map(|((_, segment), _)| *segment)
            .collect())
    }
}

impl StateTx for MemoryState {
    fn put(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        let rows = self.tables.entry(table).or_default();
        rows.insert(key.to_vec(), value.to_vec());
        Ok(())
    }

    fn delete(&mut self, table: Table, key: &[u8]) -> Result<(), StoreError> {
        if let Some(rows) = self.tables.get_mut(&table) {
            rows.remove(key);
            if rows.is_empty() {
                self.tables.remove(&table);
            }
        }
        Ok(())
    }

    fn edit_set(&mut self, set: PinSet, seq: PinSeq, member: bool) -> Result<(), StoreError> {
        let (segment, low) = seq.segment_and_offset();
        if member {
            self.sets.entry((set, segment)).or_default().insert(low);
        } else if let Some(bits) = self.sets.get_mut(&(set, segment)) {
            bits.remove(low);
            if bits.is_empty() {
                self.sets.remove(&(set, segment));
            }
        }
        Ok(())
    }
}
