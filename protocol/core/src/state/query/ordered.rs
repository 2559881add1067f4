//! Lists of pins in both directions, read from the indexes.
//!
//! A position is the number of the next pin to examine. Pins that change between two pages keep
//! their numbers, so a list contains each of them once.

use cid::multibase::Base;
use roaring::RoaringBitmap;

use super::{
    Page, page_limit,
    pins::{StoredPin, pins_of_rows, pins_or_tombstones},
};
use crate::{
    claim::Owner,
    id::PinSeq,
    other_names::name_entry,
    pin::Pin,
    records::folder::folder_key,
    state::{
        claims::store,
        index, rows,
        tx::{Row, StateRead, StoreError, Table},
    },
};

/// Maximum number of segments that one call of [`seqs_in_segments`] examines.
const SEGMENTS_PER_CALL: usize = 16;

/// Order of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PinOrder {
    /// Order of the creation.
    OldestFirst,
    /// Reverse order of the creation.
    NewestFirst,
}

impl PinOrder {
    /// Returns the position of the first pin.
    #[must_use]
    pub fn first_position(self) -> PinSeq {
        match self {
            Self::OldestFirst => PinSeq(0),
            Self::NewestFirst => PinSeq(u64::MAX),
        }
    }

    /// Returns the position after a pin, or `None` after the last possible pin.
    #[must_use]
    pub fn position_after(self, seq: PinSeq) -> Option<PinSeq> {
        match self {
            Self::OldestFirst => seq.0.checked_add(1),
            Self::NewestFirst => seq.0.checked_sub(1),
        }
        .map(PinSeq)
    }
}

/// Index whose keys end with a pin number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PinIndex<'a> {
    /// All pins, by their numbers.
    Number,
    /// Pins with exactly this name or further name, and the versions of a website or a folder with this name.
    Name(&'a str),
    /// Pins with this metadata key and value. The index contains only a prefix of long texts, so
    /// the caller has to check the pins.
    Metadata(&'a str, &'a str),
}

impl PinIndex<'_> {
    fn table_and_prefix(self) -> (Table, Vec<u8>) {
        match self {
            Self::Number => (Table::Pin, Vec::new()),
            Self::Name(name) => (Table::Name, index::name_prefix(name)),
            Self::Metadata(key, value) => (Table::Meta, index::meta_prefix(key, value)),
        }
    }

    fn rows(
        self,
        read: &dyn StateRead,
        from: PinSeq,
        order: PinOrder,
        limit: usize,
    ) -> Result<(Table, Vec<Row>), StoreError> {
        let (table, prefix) = self.table_and_prefix();
        Ok((
            table,
            index_rows(read, (table, &prefix), from, order, limit)?,
        ))
    }
}

/// Returns the rows whose keys continue with a pin number after a prefix.
fn index_rows(
    read: &dyn StateRead,
    (table, prefix): (Table, &[u8]),
    from: PinSeq,
    order: PinOrder,
    limit: usize,
) -> Result<Vec<Row>, StoreError> {
    let key = |seq| index::key(prefix.to_vec(), seq);
    // The additional byte makes a key larger than the keys of the pin itself.
    let beyond = |seq| [key(seq).as_slice(), &[0xff]].concat();
    match order {
        PinOrder::OldestFirst => {
            read.range(table, &key(from), Some(&beyond(PinSeq(u64::MAX))), limit)
        }
        PinOrder::NewestFirst => {
            read.range_back(table, &key(PinSeq(0)), Some(&beyond(from)), limit)
        }
    }
}

/// Returns a page of the live pins in an index, starting at the position `from`. The limit includes
/// removed pins.
pub fn pins_in_index(
    read: &dyn StateRead,
    index: PinIndex<'_>,
    from: PinSeq,
    order: PinOrder,
    limit: usize,
) -> Result<Page<Pin>, StoreError> {
    let limit = page_limit(limit);
    let (table, rows) = index.rows(read, from, order, limit)?;
    let mut seqs = Vec::with_capacity(rows.len());
    for (key, _) in &rows {
        seqs.push(rows::seq_of_key(table, key)?);
    }
    if let PinIndex::Name(host) = index {
        for key in [host.to_owned(), folder_key(None, host)] {
            let prefix = store::owned_prefix(&Owner::Version(key, 0));
            for (_, key) in index_rows(read, (Table::ClaimIndex, &prefix), from, order, limit)? {
                seqs.push(rows::seq_of_key(
                    Table::Claim,
                    key.get(..8).unwrap_or_default(),
                )?);
            }
        }
        let (key, value) = name_entry(host);
        for (key, _) in PinIndex::Metadata(&key, &value)
            .rows(read, from, order, limit)?
            .1
        {
            seqs.push(rows::seq_of_key(Table::Meta, &key)?);
        }
        seqs.sort_unstable();
        if order == PinOrder::NewestFirst {
            seqs.reverse();
        }
        seqs.truncate(limit);
    }
    let last = seqs.last().filter(|_| seqs.len() == limit);
    let next = last.and_then(|last| order.position_after(*last));
    seqs.dedup();
    let items = match index {
        PinIndex::Number => {
            let pins = pins_of_rows(read, &rows)?.into_iter();
            pins.filter_map(StoredPin::live).collect()
        }
        PinIndex::Name(_) | PinIndex::Metadata(..) => live_pins(read, &seqs)?,
    };
    Ok(Page { items, next })
}

/// Returns the live pins with these numbers.
pub fn live_pins(read: &dyn StateRead, seqs: &[PinSeq]) -> Result<Vec<Pin>, StoreError> {
    let found = pins_or_tombstones(read, seqs)?.into_iter();
    Ok(found.filter_map(StoredPin::live).collect())
}

/// Selects pins of a segment.
pub type SegmentSelection<'a> = &'a dyn Fn(u64) -> Result<RoaringBitmap, StoreError>;

/// Returns a page of the pin numbers that a function selects, starting at the position `from`.
///
/// Examines only some segments, so that a read of the state stays short. A page can therefore be
/// empty although another page follows.
pub fn seqs_in_segments(
    read: &dyn StateRead,
    select: SegmentSelection<'_>,
    from: PinSeq,
    order: PinOrder,
    limit: usize,
) -> Result<Page<PinSeq>, StoreError> {
    let limit = page_limit(limit);
    let mut items = Vec::new();
    let mut next = Some(from);
    for _ in 0..SEGMENTS_PER_CALL {
        let Some(position) = next else { break };
        // Segments without pins are skipped.
        let (table, rows) = PinIndex::Number.rows(read, position, order, 1)?;
        let Some((key, _)) = rows.first() else {
            return Ok(Page { items, next: None });
        };
        let (segment, offset) = rows::seq_of_key(table, key)?.segment_and_offset();
        let selected = select(segment)?;
        let missing = limit - items.len();
        let seq = |low| PinSeq::from_segment(segment, low);
        match order {
            PinOrder::OldestFirst => {
                items.extend(selected.range(offset..).take(missing).map(seq));
                next = order.position_after(seq(PinSeq::LAST_OFFSET));
            }
            PinOrder::NewestFirst => {
                items.extend(selected.range(..=offset).rev().take(missing).map(seq));
                next = order.position_after(seq(0));
            }
        }
        if let Some(last) = items.last().filter(|_| items.len() == limit) {
            next = order.position_after(*last);
            break;
        }
    }
    Ok(Page { items, next })
}

/// Returns a page of the live pins whose names start with `prefix`, in the order of the names.
/// Starts at the index key `from`, or with the first name.
///
/// Also returns the index key at which the next page starts. The limit includes removed pins.
pub fn pins_by_name_prefix(
    read: &dyn StateRead,
    prefix: &str,
    from: Option<&[u8]>,
    limit: usize,
) -> Result<(Vec<Pin>, Option<Vec<u8>>), StoreError> {
    let limit = page_limit(limit);
    let first = index::text_prefix(prefix);
    // No byte of a name or of its end is 0xff.
    let below = [first.as_slice(), &[0xff]].concat();
    let from = from.filter(|from| *from > first.as_slice());
    let rows = read.range(Table::Name, from.unwrap_or(&first), Some(&below), limit)?;
    let mut seqs = Vec::with_capacity(rows.len());
    for (key, _) in &rows {
        seqs.push(rows::seq_of_key(Table::Name, key)?);
    }
    let last = rows.last().filter(|_| rows.len() == limit);
    let next = last.map(|(key, _)| [key.as_slice(), &[0]].concat());
    Ok((live_pins(read, &seqs)?, next))
}

/// Returns the index key after a pin, as [`pins_by_name_prefix`] expects it.
#[must_use]
pub fn position_after_name(name: &str, seq: PinSeq) -> Vec<u8> {
    let mut key = index::key(index::name_prefix(name), seq);
    key.push(0);
    key
}

/// Returns a page of the live pins whose CIDs start with a text, in the order of the binary CIDs. Starts at
/// the binary CID `from`, or with the first one.
///
/// Also returns the key at which the next page starts. The limit includes removed pins.
pub fn pins_by_cid_prefix(
    read: &dyn StateRead,
    prefix: &str,
    from: Option<&[u8]>,
    limit: usize,
) -> Result<(Vec<Pin>, Option<Vec<u8>>), StoreError> {
    let limit = page_limit(limit);
    let Some((first, below)) = binary_range(prefix) else {
        return Ok((Vec::new(), None));
    };
    let from = from
        .unwrap_or_default()
        .clamp(first.as_slice(), below.as_slice());
    let rows = read.range(Table::Cid, from, Some(&below), limit)?;
    let seqs = rows
        .iter()
        .map(|(_, value)| rows::seq_of_key(Table::Cid, value));
    let mut pins = live_pins(read, &seqs.collect::<Result<Vec<_>, _>>()?)?;
    pins.retain(|pin| pin.spec.cid.to_string().starts_with(prefix));
    let last = rows.last().filter(|_| rows.len() == limit);
    Ok((pins, last.map(|(key, _)| [key.as_slice(), &[0]].concat())))
}

/// Returns a range that contains the binary forms of all CIDs that start with a text.
fn binary_range(prefix: &str) -> Option<(Vec<u8>, Vec<u8>)> {
    // Version 0 has 46 characters. In version 1, 8 characters stand for 5 bytes.
    let (base, text, digits, len) = match prefix.strip_prefix('b') {
        Some(text) => (
            Base::Base32Lower,
            text,
            ["a", "7"],
            text.len().max(1).next_multiple_of(8),
        ),
        None => (Base::Base58Btc, prefix, ["1", "z"], 46),
    };
    let missing = len.checked_sub(text.len())?;
    let [first, last] =
        digits.map(|digit| base.decode(text.to_owned() + &digit.repeat(missing)).ok());
    let (mut first, last) = (first?, last?);
    // The CID can be shorter than the filled text.
    while first.pop_if(|byte| *byte == 0).is_some() {}
    let below = store::above(&last);
    (first < below).then_some((first, below))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{
        id::{Cid, WideCid},
        state::{MemoryState, StateTx},
    };

    /// Returns a state with index rows for these names.
    fn state(seqs: &[u64]) -> MemoryState {
        let mut state = MemoryState::default();
        for seq in seqs {
            let key = rows::seq_key(PinSeq(*seq));
            state.put(Table::Pin, &key, &[]).unwrap();
        }
        state
    }

    proptest! {
        #[test]
        fn pages_contain_each_selected_pin_once(
            seqs in proptest::collection::btree_set(0u64..400_000, 0..60),
            newest_first in any::<bool>(),
            limit in 1usize..8,
        ) {
            let all: Vec<u64> = seqs.iter().copied().collect();
            let state = state(&all);
            let is_selected = |seq: &u64| !seq.is_multiple_of(3);
            let select = |segment| {
                let pins = all.iter().filter(|seq| *seq >> 16 == segment && is_selected(seq));
                Ok(pins.map(|seq| (seq & 0xffff) as u32).collect())
            };
            let order = if newest_first { PinOrder::NewestFirst } else { PinOrder::OldestFirst };
            let mut found = Vec::new();
            let mut next = Some(order.first_position());
            while let Some(from) = next {
                let page = seqs_in_segments(&state, &select, from, order, limit).unwrap();
                prop_assert!(page.items.len() <= limit);
                found.extend(page.items.iter().map(|seq| seq.0));
                next = page.next;
            }
            let mut expected: Vec<u64> = all.iter().copied().filter(is_selected).collect();
            if newest_first {
                expected.reverse();
            }
            prop_assert_eq!(found, expected);
        }
    }

    proptest! {
        #[test]
        fn range_contains_cid_of_each_prefix(digest: [u8; 32], is_old: bool, len in 2..60usize) {
            let hash = multihash::Multihash::wrap(0x12, &digest).unwrap();
            let cid = Cid(if is_old { WideCid::new_v0(hash).unwrap() } else { WideCid::new_v1(0x55, hash) });
            let text = cid.to_string();
            let (first, below) = binary_range(&text[..len.min(text.len())]).unwrap();
            prop_assert!((first..below).contains(&cid.to_bytes()));
        }

        #[test]
        fn garbage_never_panics(text in "[bQ1]?[a1z7ü ]{0,50}") {
            binary_range(&text);
        }
    }
}
