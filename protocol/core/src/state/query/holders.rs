//! Queries for the replication of pins without their options.

use super::{Page, page_limit};
use crate::{
    id::PinSeq,
    pin::{Holders, PinType},
    state::{
        rows::{self, PinRow},
        tx::{StateRead, StoreError, Table},
    },
};

/// Required replicas of a live pin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Replicas {
    /// Peers that store the pin.
    pub holders: Holders,
    /// Whether the size is known. Only an upload or a complete copy reveals the size.
    pub has_size: bool,
    /// Number of copies that the repair keeps.
    pub target_copies: u32,
    /// Whether the pin is a list of shards.
    #[doc(hidden)]
    pub is_shard_list: bool,
}

fn replicas_in_row(row: &PinRow) -> Option<Replicas> {
    row.live().map(|row| Replicas {
        holders: row.spec.holders(),
        has_size: row.spec.size > 0,
        target_copies: row.target_copies,
        is_shard_list: row.spec.pin_type == PinType::ClusterDag,
    })
}

/// Returns which peers store a live pin.
pub fn holders(read: &dyn StateRead, seq: PinSeq) -> Result<Option<Holders>, StoreError> {
    Ok(replicas(read, seq)?.map(|replicas| replicas.holders))
}

/// Returns the required replicas of a live pin.
pub fn replicas(read: &dyn StateRead, seq: PinSeq) -> Result<Option<Replicas>, StoreError> {
    let row = rows::pin_row(read, seq)?;
    Ok(row.as_ref().and_then(replicas_in_row))
}

/// Returns which peers store the live pins of a page. The limit includes removed pins.
pub fn holders_page(
    read: &dyn StateRead,
    from: PinSeq,
    limit: usize,
) -> Result<Page<(PinSeq, Holders)>, StoreError> {
    let Page { items, next } = replicas_page(read, from, limit)?;
    let items = items.into_iter().map(|(seq, pin)| (seq, pin.holders));
    let items = items.collect();
    Ok(Page { items, next })
}

/// Returns the required replicas of the live pins of a page. The limit includes removed pins.
pub fn replicas_page(
    read: &dyn StateRead,
    from: PinSeq,
    limit: usize,
) -> Result<Page<(PinSeq, Replicas)>, StoreError> {
    let limit = page_limit(limit);
    let rows = read.range(Table::Pin, &rows::seq_key(from), None, limit)?;
    let next = match rows.last() {
        Some((key, _)) if rows.len() == limit => Some(rows::seq_of_key(Table::Pin, key)?.next()),
        _ => None,
    };
    let mut items = Vec::with_capacity(rows.len());
    for (key, value) in rows {
        let seq = rows::seq_of_key(Table::Pin, &key)?;
        let row = rows::decode(Table::Pin, &key, &value)?;
        items.extend(replicas_in_row(&row).map(|replicas| (seq, replicas)));
    }
    Ok(Page { items, next })
}
