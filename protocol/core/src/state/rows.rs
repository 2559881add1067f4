//! Format of the rows in the state.
//!
//! A row consists of a format byte and CBOR ([`ROW_FORMAT`]). Rows contain member numbers instead
//! of peer IDs, because the numbers are shorter. No two peers have the same number.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    claims::ClaimCounts,
    tx::{PinSet, StateRead, StoreError, Table},
};
use crate::{
    codec::Format,
    command::Maintenance,
    id::{Boot, Cid, Incarnation, MemberNo, PeerId, PinSeq, Rev},
    limits::ROW_BYTES_MAX,
    pin::{Holders, Pin, PinSpec},
    request::PinRequestId,
    time::Timestamp,
};

/// Format of the rows. The state hash covers the rows, so a new format requires a new feature
/// level.
pub const ROW_FORMAT: Format = Format(2);

/// Row of [`Table::Pin`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(
    clippy::large_enum_variant,
    reason = "nearly all of them are the large one"
)]
pub(crate) enum PinRow {
    #[serde(rename = "l")]
    Live(LiveRow),
    #[serde(rename = "t")]
    Tombstone(TombstoneRow),
}

/// Pin of the pinset.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LiveRow {
    /// Revision of the last change.
    #[serde(rename = "r")]
    pub(crate) rev: Rev,
    /// Submission time.
    #[serde(rename = "t")]
    pub(crate) timestamp: Timestamp,
    /// Members that store the pin, in the order of their selection. Can contain removed members
    /// until the next change.
    #[serde(rename = "a", default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) allocations: Vec<MemberNo>,
    /// Number of copies in the latest placement for a client.
    #[serde(rename = "c")]
    pub(crate) target_copies: u32,
    /// Released members that still have to unpin the pin.
    #[serde(rename = "g", default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) released: Vec<MemberNo>,
    #[serde(rename = "s")]
    pub(crate) spec: PinSpec,
    /// Claims, or `None` if the operator has the only one.
    #[serde(rename = "k", default, skip_serializing_if = "Option::is_none")]
    pub(crate) claims: Option<Box<ClaimCounts>>,
}

impl LiveRow {
    /// Returns the options of the operator's claim.
    pub(crate) fn operator_spec(&self) -> Option<&PinSpec> {
        let claims = self.claims.as_deref();
        claims.map_or(Some(&self.spec), |claims| claims.operator.as_ref())
    }

    /// Returns the earliest expiry of a claim.
    pub(crate) fn next_expiry(&self) -> Option<Timestamp> {
        let claims = self.claims.as_deref();
        claims.map_or(self.spec.expire_at, |claims| claims.next_expiry)
    }

    /// Returns the pin with this number. `allocations` are the peer IDs of the allocated members.
    pub(crate) fn into_pin(self, seq: PinSeq, allocations: Vec<PeerId>) -> Pin {
        Pin {
            seq,
            rev: self.rev,
            allocations,
            target_copies: self.target_copies,
            submitted_at: self.timestamp,
            spec: self.spec,
            claims: self.claims.map(|counts| Box::new((*counts).into())),
        }
    }
}

/// Removed pin that some members still have to unpin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TombstoneRow {
    #[serde(rename = "c")]
    pub(crate) cid: Cid,
    /// Revision of the removal.
    #[serde(rename = "r")]
    pub(crate) rev: Rev,
    #[serde(rename = "t")]
    pub(crate) removed_at: Timestamp,
    /// Members that still have to unpin the pin. Never empty.
    #[serde(rename = "h")]
    pub(crate) holders: Vec<MemberNo>,
}

impl PinRow {
    pub(crate) fn cid(&self) -> Cid {
        match self {
            Self::Live(row) => row.spec.cid,
            Self::Tombstone(row) => row.cid,
        }
    }

    pub(crate) fn live(&self) -> Option<&LiveRow> {
        match self {
            Self::Live(row) => Some(row),
            Self::Tombstone(_) => None,
        }
    }

    /// Returns the sets that contain the pin.
    pub(crate) fn sets(&self) -> BTreeSet<PinSet> {
        let row = match self {
            Self::Live(row) => row,
            Self::Tombstone(row) => {
                return row
                    .holders
                    .iter()
                    .copied()
                    .map(PinSet::Tombstones)
                    .collect();
            }
        };
        let mut sets: BTreeSet<_> = row
            .released
            .iter()
            .copied()
            .map(PinSet::PendingUnpin)
            .collect();
        match row.spec.holders() {
            Holders::NoPeer => {}
            Holders::Everywhere => {
                sets.insert(PinSet::Everywhere);
            }
            Holders::Allocated { .. } => {
                sets.extend(row.allocations.iter().copied().map(PinSet::Allocated));
                if u32::try_from(row.allocations.len()) != Ok(row.target_copies) {
                    sets.insert(PinSet::WrongCopyCount);
                }
            }
        }
        sets
    }
}

/// Row of [`Table::Member`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct MemberRow {
    #[serde(rename = "p")]
    pub(crate) peer: PeerId,
    #[serde(rename = "i")]
    pub(crate) incarnation: Incarnation,
    #[serde(rename = "n")]
    pub(crate) name: String,
    #[serde(rename = "l", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) labels: BTreeMap<String, String>,
    /// Whether the cluster removes the member after its pins have moved.
    #[serde(rename = "d", default)]
    pub(crate) draining: bool,
    /// Maintenance other than `Maintenance::Removing`.
    #[serde(rename = "m", default, skip_serializing_if = "Option::is_none")]
    pub(crate) maintenance: Option<Maintenance>,
    /// Whether the member is down and does not pause the repair.
    #[serde(rename = "g", default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) ignored_by_guard: bool,
    #[serde(rename = "w", default)]
    pub(crate) down_since: Option<Timestamp>,
    /// Time of the removal. The row stays until no pin refers to the member.
    #[serde(rename = "x", default)]
    pub(crate) removed_at: Option<Timestamp>,
}

impl MemberRow {
    /// Starts or cancels the removal of the member. Ends any other maintenance.
    pub(crate) fn set_draining(&mut self, on: bool) {
        self.draining = on;
        self.maintenance = None;
    }
}

/// Row of [`Table::Session`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SessionRow {
    #[serde(rename = "i")]
    pub(crate) incarnation: Incarnation,
    #[serde(rename = "b")]
    pub(crate) boot: Boot,
    #[serde(rename = "f")]
    pub(crate) first_pending: u64,
    /// Numbers of the applied commands from `first_pending` on, in ascending order.
    #[serde(rename = "a")]
    pub(crate) applied: Vec<NumberRange>,
}

/// Consecutive command numbers that have consecutive revisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(u64, u64, u64)", into = "(u64, u64, u64)")]
pub(crate) struct NumberRange {
    pub(crate) first_number: u64,
    pub(crate) first_rev: Rev,
    pub(crate) len: u64,
}

impl From<(u64, u64, u64)> for NumberRange {
    fn from((first_number, first_rev, len): (u64, u64, u64)) -> Self {
        Self {
            first_number,
            first_rev: Rev(first_rev),
            len,
        }
    }
}

impl From<NumberRange> for (u64, u64, u64) {
    fn from(range: NumberRange) -> Self {
        (range.first_number, range.first_rev.0, range.len)
    }
}

/// Row of [`Table::Request`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RequestRow {
    /// Number of the requested pin.
    #[serde(rename = "q")]
    pub(crate) seq: PinSeq,
    #[serde(rename = "n", default, skip_serializing_if = "String::is_empty")]
    pub(crate) name: String,
    #[serde(rename = "o", default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) origins: Vec<String>,
    #[serde(rename = "x", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) metadata: BTreeMap<String, String>,
}

impl RequestRow {
    /// Creates the row of a request for these options.
    pub(crate) fn new(seq: PinSeq, spec: &PinSpec) -> Self {
        Self {
            seq,
            name: spec.name.clone(),
            origins: spec.origins.clone(),
            metadata: spec.metadata.clone(),
        }
    }
}

/// Returns the key of a request.
pub(crate) fn request_key(id: PinRequestId) -> [u8; 8] {
    id.0.to_be_bytes()
}

/// Returns the request ID at the end of a key.
pub(crate) fn request_of_key(table: Table, key: &[u8]) -> Result<PinRequestId, StoreError> {
    key.last_chunk::<8>()
        .map(|bytes| PinRequestId(u64::from_be_bytes(*bytes)))
        .ok_or_else(|| invalid_row(table, key, "key without request ID"))
}

/// Returns the key of a request in [`Table::Requested`].
pub(crate) fn requested_key(seq: PinSeq, id: PinRequestId) -> [u8; 16] {
    let mut key = [0; 16];
    key[..8].copy_from_slice(&seq_key(seq));
    key[8..].copy_from_slice(&request_key(id));
    key
}

/// Returns the key of a pin.
pub(crate) fn seq_key(seq: PinSeq) -> [u8; 8] {
    seq.0.to_be_bytes()
}

/// Returns the pin number at the end of a key.
pub(crate) fn seq_of_key(table: Table, key: &[u8]) -> Result<PinSeq, StoreError> {
    key.last_chunk::<8>()
        .map(|bytes| PinSeq(u64::from_be_bytes(*bytes)))
        .ok_or_else(|| invalid_row(table, key, "key without pin number"))
}

/// Returns the key of a member.
pub(crate) fn member_key(no: MemberNo) -> [u8; 4] {
    no.0.to_be_bytes()
}

/// Loads a row.
pub(crate) fn load<T: DeserializeOwned>(
    read: &dyn StateRead,
    table: Table,
    key: &[u8],
) -> Result<Option<T>, StoreError> {
    match read.get(table, key)? {
        Some(value) => decode(table, key, &value).map(Some),
        None => Ok(None),
    }
}

/// Decodes the value of a row.
pub(crate) fn decode<T: DeserializeOwned>(
    table: Table,
    key: &[u8],
    value: &[u8],
) -> Result<T, StoreError> {
    ROW_FORMAT
        .decode(value, ROW_BYTES_MAX)
        .map_err(|e| invalid_row(table, key, e))
}

/// Returns the error for a corrupt row.
pub(crate) fn invalid_row(table: Table, key: &[u8], reason: impl std::fmt::Display) -> StoreError {
    let key = hex::encode(key);
    StoreError(format!("invalid row {key} in table {table:?}: {reason}"))
}

/// Returns the number of the live or removed pin of a CID.
pub(crate) fn seq_of_cid(read: &dyn StateRead, cid: &Cid) -> Result<Option<PinSeq>, StoreError> {
    match read.get(Table::Cid, &cid.to_bytes())? {
        Some(value) => seq_of_key(Table::Cid, &value).map(Some),
        None => Ok(None),
    }
}

/// Loads the row of a live or removed pin.
pub(crate) fn pin_row(read: &dyn StateRead, seq: PinSeq) -> Result<Option<PinRow>, StoreError> {
    load(read, Table::Pin, &seq_key(seq))
}

/// Loads the live or removed pin of a CID with its number.
pub(crate) fn pin_row_of_cid(
    read: &dyn StateRead,
    cid: &Cid,
) -> Result<Option<(PinSeq, PinRow)>, StoreError> {
    let Some(seq) = seq_of_cid(read, cid)? else {
        return Ok(None);
    };
    match pin_row(read, seq)? {
        Some(row) => Ok(Some((seq, row))),
        None => Err(invalid_row(Table::Cid, &cid.to_bytes(), "missing pin row")),
    }
}

/// Loads the live pin of a CID with its number.
pub(crate) fn live_row_of_cid(
    read: &dyn StateRead,
    cid: &Cid,
) -> Result<Option<(PinSeq, LiveRow)>, StoreError> {
    Ok(match pin_row_of_cid(read, cid)? {
        Some((seq, PinRow::Live(row))) => Some((seq, row)),
        Some((_, PinRow::Tombstone(_))) | None => None,
    })
}
