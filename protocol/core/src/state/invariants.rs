//! Checks the invariants of a state.
//!
//! The check reads all rows. Tests, the simulator and the offline check of a state file use it.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    claims::invariants::{check_claims, check_counts},
    header::StateHeader,
    index, query,
    rows::{self, PinRow, RequestRow},
    tx::{PinSet, StateRead, StoreError, Table},
};
use crate::{
    id::{MemberNo, PeerId, PinSeq},
    limits::{PAGE_MAX, REQUESTS_PER_PIN_MAX},
    pin::Holders,
    request::PinRequestId,
};

/// Violated invariant of a state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StateViolation {
    /// The state cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The row of a pin is inconsistent.
    #[error("pin {seq}: {reason}")]
    Pin {
        /// Number of the pin.
        seq: PinSeq,
        /// Description of the violation.
        reason: String,
    },
    /// An index or a pin set does not match the rows.
    #[error("index {name} does not match the rows: expected {expected}, found {found}")]
    Index {
        /// Name of the index.
        name: String,
        /// Content according to the rows.
        expected: String,
        /// Stored content.
        found: String,
    },
    /// A member, session or counter is inconsistent.
    #[error("{0}")]
    System(String),
}

/// Indexes and counters according to the pin rows.
#[derive(Debug, Default)]
struct ExpectedIndexes {
    cids: BTreeMap<Vec<u8>, Vec<u8>>,
    names: BTreeSet<Vec<u8>>,
    metas: BTreeSet<Vec<u8>>,
    expiries: BTreeSet<Vec<u8>>,
    sets: BTreeMap<PinSet, BTreeSet<PinSeq>>,
    live: u64,
    tombstones: u64,
}

/// Checks the whole state. Returns the first violated invariant.
pub fn check_invariants(read: &dyn StateRead) -> Result<(), StateViolation> {
    let header = StateHeader::load(read)?;
    let members = check_members(read, &header)?;
    let expected = check_pins(read, &header, &members)?;
    check_tables(read, &expected)?;
    check_sets(read, &expected, &members)?;
    check_requests(read)?;
    check_claims(read, &header)?;
    for (what, row, counted) in [
        ("pins", expected.live, header.live_pins),
        ("tombstones", expected.tombstones, header.tombstones),
    ] {
        if row != counted {
            let text = format!("wrong counter: the state contains {row} {what}, not {counted}");
            return Err(StateViolation::System(text));
        }
    }
    Ok(())
}

/// Visits all rows of a table.
pub(super) fn each_row(
    read: &dyn StateRead,
    table: Table,
    mut visit: impl FnMut(Vec<u8>, Vec<u8>) -> Result<(), StateViolation>,
) -> Result<(), StateViolation> {
    let mut from = Vec::new();
    loop {
        let page = read.range(table, &from, None, PAGE_MAX)?;
        let full = page.len() == PAGE_MAX;
        for (key, value) in page {
            from.clone_from(&key);
            visit(key, value)?;
        }
        if !full {
            return Ok(());
        }
        from.push(0);
    }
}

/// Numbers of all members and removed members. The value is true for current members.
type Members = BTreeMap<MemberNo, bool>;

fn check_members(read: &dyn StateRead, header: &StateHeader) -> Result<Members, StateViolation> {
    let wrong = StateViolation::System;
    let mut numbers = Members::new();
    let mut present: BTreeMap<PeerId, MemberNo> = BTreeMap::new();
    let mut twice = None;
    query::each_member_row(read, |no, row| {
        numbers.insert(no, row.removed_at.is_none());
        if row.removed_at.is_none()
            && let Some(other) = present.insert(row.peer, no)
        {
            twice = Some((other, no));
        }
    })?;
    if let Some((a, b)) = twice {
        return Err(wrong(format!("members {a} and {b} have the same peer ID")));
    }
    if let Some((last, _)) = numbers.last_key_value()
        && *last >= header.next_member
    {
        return Err(wrong(format!("member number {last} was not assigned yet")));
    }
    let mut by_peer = BTreeMap::new();
    each_row(read, Table::Peer, |key, value| {
        by_peer.insert(key, value);
        Ok(())
    })?;
    let expected: BTreeMap<_, _> = present
        .iter()
        .map(|(peer, no)| (peer.as_bytes().to_vec(), rows::member_key(*no).to_vec()))
        .collect();
    if by_peer != expected {
        return Err(wrong(
            "the peer index does not match the member rows".into(),
        ));
    }
    each_row(read, Table::Session, |key, _| {
        if expected.contains_key(&key) {
            Ok(())
        } else {
            let text = format!("session of non-member {}", hex::encode(key));
            Err(wrong(text))
        }
    })?;
    Ok(numbers)
}

fn check_pins(
    read: &dyn StateRead,
    header: &StateHeader,
    members: &Members,
) -> Result<ExpectedIndexes, StateViolation> {
    let mut expected = ExpectedIndexes::default();
    each_row(read, Table::Pin, |key, value| {
        let seq = rows::seq_of_key(Table::Pin, &key)?;
        let row: PinRow = rows::decode(Table::Pin, &key, &value)?;
        check_pin(&row, seq, header, members)
            .map_err(|reason| StateViolation::Pin { seq, reason })?;
        if expected.cids.insert(row.cid().to_bytes(), key).is_some() {
            let reason = "another pin has the same CID".to_owned();
            return Err(StateViolation::Pin { seq, reason });
        }
        for set in row.sets() {
            expected.sets.entry(set).or_default().insert(seq);
        }
        let Some(live) = row.live() else {
            expected.tombstones += 1;
            return Ok(());
        };
        check_counts(read, seq, live)?;
        expected.live += 1;
        let spec = &live.spec;
        if !spec.name.is_empty() {
            expected
                .names
                .insert(index::key(index::name_prefix(&spec.name), seq));
        }
        for (key, value) in &spec.metadata {
            expected
                .metas
                .insert(index::key(index::meta_prefix(key, value), seq));
        }
        if let Some(at) = live.next_expiry() {
            expected
                .expiries
                .insert(index::key(index::expiry_prefix(at), seq));
        }
        Ok(())
    })?;
    Ok(expected)
}

/// Checks that each request belongs to a live pin, and that no pin has too many requests.
fn check_requests(read: &dyn StateRead) -> Result<(), StateViolation> {
    let mut expected: BTreeMap<PinSeq, BTreeSet<PinRequestId>> = BTreeMap::new();
    each_row(read, Table::Request, |key, value| {
        let id = rows::request_of_key(Table::Request, &key)?;
        let row: RequestRow = rows::decode(Table::Request, &key, &value)?;
        expected.entry(row.seq).or_default().insert(id);
        Ok(())
    })?;
    let mut found: BTreeMap<PinSeq, BTreeSet<PinRequestId>> = BTreeMap::new();
    each_row(read, Table::Requested, |key, _| {
        let id = rows::request_of_key(Table::Requested, &key)?;
        let seq = rows::seq_of_key(Table::Requested, key.get(..8).unwrap_or_default())?;
        found.entry(seq).or_default().insert(id);
        Ok(())
    })?;
    if expected != found {
        return Err(StateViolation::Index {
            name: "requests".to_owned(),
            expected: format!("{expected:?}"),
            found: format!("{found:?}"),
        });
    }
    for (seq, ids) in expected {
        let live = rows::pin_row(read, seq)?.is_some_and(|row| row.live().is_some());
        if !live || ids.len() > REQUESTS_PER_PIN_MAX {
            let reason = format!("{} requests, live: {live}", ids.len());
            return Err(StateViolation::Pin { seq, reason });
        }
    }
    Ok(())
}

fn check_pin(
    row: &PinRow,
    seq: PinSeq,
    header: &StateHeader,
    members: &Members,
) -> Result<(), String> {
    if seq >= header.next_seq {
        return Err("pin number was not assigned yet".into());
    }
    let (rev, members_of_pin) = match row {
        PinRow::Tombstone(row) if row.holders.is_empty() => {
            return Err("tombstone without holders".into());
        }
        PinRow::Tombstone(row) => (row.rev, row.holders.clone()),
        PinRow::Live(row) => {
            let members_of_pin = [&row.allocations[..], &row.released[..]].concat();
            let copies = match row.spec.holders() {
                Holders::Allocated { min, max } => min..=max,
                Holders::NoPeer | Holders::Everywhere if row.allocations.is_empty() => 0..=0,
                Holders::NoPeer | Holders::Everywhere => {
                    return Err("allocations without a replication factor".into());
                }
            };
            if !copies.contains(&row.target_copies) {
                let target = row.target_copies;
                return Err(format!("{target} copies are not within {copies:?}"));
            }
            row.spec
                .check_restored_limits()
                .map_err(|e| e.to_string())?;
            (row.rev, members_of_pin)
        }
    };
    if rev > header.rev {
        return Err(format!("revision {rev} is later than the state"));
    }
    let mut seen = BTreeSet::new();
    for no in members_of_pin {
        if !members.contains_key(&no) {
            return Err(format!("member {no} is unknown"));
        }
        if !seen.insert(no) {
            return Err(format!("duplicate member {no}"));
        }
    }
    Ok(())
}

fn check_tables(read: &dyn StateRead, expected: &ExpectedIndexes) -> Result<(), StateViolation> {
    let mut cids = BTreeMap::new();
    each_row(read, Table::Cid, |key, value| {
        cids.insert(key, value);
        Ok(())
    })?;
    if cids != expected.cids {
        return Err(StateViolation::Index {
            name: "CIDs".into(),
            expected: expected.cids.len().to_string(),
            found: cids.len().to_string(),
        });
    }
    for (table, expected) in [
        (Table::Name, &expected.names),
        (Table::Meta, &expected.metas),
        (Table::Expiry, &expected.expiries),
    ] {
        let mut found = BTreeSet::new();
        each_row(read, table, |key, _| {
            found.insert(key);
            Ok(())
        })?;
        if found != *expected {
            return Err(StateViolation::Index {
                name: format!("{table:?}"),
                expected: expected.len().to_string(),
                found: found.len().to_string(),
            });
        }
    }
    Ok(())
}

fn check_sets(
    read: &dyn StateRead,
    expected: &ExpectedIndexes,
    members: &Members,
) -> Result<(), StateViolation> {
    let no_pins = BTreeSet::new();
    let of_members = members.keys().flat_map(|no| {
        [
            PinSet::Allocated(*no),
            PinSet::Tombstones(*no),
            PinSet::PendingUnpin(*no),
        ]
    });
    for set in of_members.chain([PinSet::Everywhere, PinSet::WrongCopyCount]) {
        let want = expected.sets.get(&set).unwrap_or(&no_pins);
        let mut found = BTreeSet::new();
        let mut from = Some(PinSeq(0));
        while let Some(at) = from {
            let page = query::seqs(read, set, at, PAGE_MAX)?;
            found.extend(page.items);
            from = page.next;
        }
        if found != *want {
            return Err(StateViolation::Index {
                name: format!("{set:?}"),
                expected: format!("{want:?}"),
                found: format!("{found:?}"),
            });
        }
    }
    Ok(())
}
