//! Indexes of live pins by name, metadata and expiry.
//!
//! A key contains the escaped text and the pin number, so all pins with the same text are in one
//! range. The index contains only a prefix of long metadata. Readers must therefore compare the
//! metadata of the pin.

use super::{
    rows::LiveRow,
    tx::{StateTx, StoreError, Table},
};
use crate::{id::PinSeq, time::Timestamp};

/// Length of the indexed prefix of a metadata key or value in bytes.
const METADATA_PREFIX_BYTES: usize = 128;

/// End of an escaped text.
const END: [u8; 2] = [0, 0];

/// Returns the common key prefix of all pins with this name.
pub(crate) fn name_prefix(name: &str) -> Vec<u8> {
    let mut key = Vec::with_capacity(name.len() + 10);
    escape(&mut key, name.as_bytes());
    key
}

/// Returns the common key prefix of all pins whose names start with this text.
pub(crate) fn text_prefix(text: &str) -> Vec<u8> {
    let mut key = name_prefix(text);
    key.truncate(key.len() - END.len());
    key
}

/// Returns the common key prefix of all pins with this metadata. Pins with the same indexed prefix
/// share it.
pub(crate) fn meta_prefix(key: &str, value: &str) -> Vec<u8> {
    let mut prefix = Vec::with_capacity(key.len() + value.len() + 12);
    escape(&mut prefix, indexed_prefix(key));
    escape(&mut prefix, indexed_prefix(value));
    prefix
}

/// Returns the common key prefix of all pins that expire at this time.
pub(crate) fn expiry_prefix(at: Timestamp) -> Vec<u8> {
    at.0.to_be_bytes().to_vec()
}

/// Returns the index key of a pin.
pub(crate) fn key(mut prefix: Vec<u8>, seq: PinSeq) -> Vec<u8> {
    prefix.extend_from_slice(&seq.0.to_be_bytes());
    prefix
}

fn indexed_prefix(text: &str) -> &[u8] {
    let bytes = text.as_bytes();
    bytes.get(..METADATA_PREFIX_BYTES).unwrap_or(bytes)
}

/// Appends a text so that no key is a prefix of another one. Replaces 0 with 0 1, and ends the text
/// with 0 0.
fn escape(out: &mut Vec<u8>, text: &[u8]) {
    for byte in text {
        out.push(*byte);
        if *byte == 0 {
            out.push(1);
        }
    }
    out.extend_from_slice(&END);
}

/// Updates the indexes after a change of a pin.
pub(crate) fn update_indexes(
    tx: &mut dyn StateTx,
    seq: PinSeq,
    old: Option<&LiveRow>,
    new: Option<&LiveRow>,
) -> Result<(), StoreError> {
    let name = |row: Option<&LiveRow>| {
        let name = &row?.spec.name;
        (!name.is_empty()).then(|| name_prefix(name))
    };
    edit(tx, Table::Name, seq, name(old), name(new))?;
    let expiry = |row: Option<&LiveRow>| row?.next_expiry().map(expiry_prefix);
    edit(tx, Table::Expiry, seq, expiry(old), expiry(new))?;
    update_meta(tx, seq, old, new)
}

fn update_meta(
    tx: &mut dyn StateTx,
    seq: PinSeq,
    old: Option<&LiveRow>,
    new: Option<&LiveRow>,
) -> Result<(), StoreError> {
    let pairs = |row: Option<&LiveRow>| {
        let metadata = row.iter().flat_map(|row| &row.spec.metadata);
        metadata
            .map(|(key, value)| meta_prefix(key, value))
            .collect::<std::collections::BTreeSet<_>>()
    };
    let (old, new) = (pairs(old), pairs(new));
    for prefix in old.difference(&new) {
        tx.delete(Table::Meta, &key(prefix.clone(), seq))?;
    }
    for prefix in new.difference(&old) {
        tx.put(Table::Meta, &key(prefix.clone(), seq), &[])?;
    }
    Ok(())
}

fn edit(
    tx: &mut dyn StateTx,
    table: Table,
    seq: PinSeq,
    old: Option<Vec<u8>>,
    new: Option<Vec<u8>>,
) -> Result<(), StoreError> {
    if old == new {
        return Ok(());
    }
    if let Some(prefix) = old {
        tx.delete(table, &key(prefix, seq))?;
    }
    if let Some(prefix) = new {
        tx.put(table, &key(prefix, seq), &[])?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_prefix_matches_names_that_start_with_text() {
        let texts = ["", "\0", "a", "a\0", "a\0b", "ab", "é", "éa"];
        for text in texts {
            for name in texts {
                let matches = name_prefix(name).starts_with(&text_prefix(text));
                assert_eq!(matches, name.starts_with(text), "{name:?} {text:?}");
            }
        }
    }

    #[test]
    fn name_prefixes_are_ordered_and_prefix_free() {
        let texts = ["", "\0", "\0\0", "\0a", "a", "a\0", "a\0b", "ab", "b"];
        let keys: Vec<_> = texts.iter().map(|t| name_prefix(t)).collect();
        assert!(keys.is_sorted());
        for (i, a) in keys.iter().enumerate() {
            for (j, b) in keys.iter().enumerate() {
                assert_eq!(a.starts_with(b), i == j, "{:?} {:?}", texts[i], texts[j]);
            }
        }
    }
}
