//! Interface between the state machine and its storage.
//!
//! `ipfs_cluster_consensus::storage` implements the traits with the state file, and
//! [`MemoryState`](super::MemoryState) in memory.

use roaring::RoaringBitmap;

use super::search::SearchIndex;
use crate::{
    id::{MemberNo, PinSeq},
    records::with_kinds,
};

macro_rules! define_tables {
    ($($(#[$doc:meta])* $table:ident = $number:literal, $name:literal $(: $record:ty)?;)*) => {
        /// Table of the state. The ordinals are stored on disk and never change.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum Table {
            $($(#[$doc])* $(#[doc = concat!("Key → record `", stringify!($record), "`.")])? $table = $number,)*
        }

        impl Table {
            /// All tables, in the order of their ordinals.
            pub const ALL: [Self; [$($number),*].len()] = {
                let mut all = [$(Self::$table),*];
                $(all[$number] = Self::$table;)*
                all
            };

            /// Returns the name in the state file.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$table => $name,)*
                }
            }
        }
    };
}

macro_rules! define_all_tables {
    ($($records:tt)*) => {
        define_tables! {
            /// `core` → [`StateHeader`](super::StateHeader).
            System = 0, "system";
            /// Pin number (u64 big-endian) → live pin or tombstone.
            Pin = 1, "pin";
            /// CID bytes → pin number.
            Cid = 2, "cid";
            /// Member number (u32 big-endian) → member. Contains removed members until their cleanup.
            Member = 3, "member";
            /// Peer ID bytes → member number.
            Peer = 4, "peer";
            /// Peer ID bytes → session of the member.
            Session = 5, "session";
            /// Escaped name, pin number → empty value.
            Name = 6, "name";
            /// Escaped prefixes of metadata key and value, pin number → empty value.
            Meta = 7, "meta";
            /// Next expiry of a claim in milliseconds (u64 big-endian), pin number → empty value.
            Expiry = 8, "expiry";
            /// Request ID (u64 big-endian) → request of the Pinning Service API.
            Request = 9, "request";
            /// Pin number, request ID → empty value.
            Requested = 10, "requested";
            /// Pin number, owner → claim of another owner than the operator.
            Claim = 16, "claim";
            /// Claims by age, expiry, owner and tenant → key in [`Table::Claim`].
            ClaimIndex = 17, "claim_index";
            /// Name of a tenant → its usage.
            Usage = 20, "usage";
            /// Ended claims with their index and their counts.
            Trash = 22, "trash";
            $($records)*
        }
    };
}
with_kinds!(define_all_tables);

/// Set of pin numbers, stored as bitmaps. Each segment covers 65 536 numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PinSet {
    /// Live pins with an allocation to this member. For a removed member, pins whose copy repair
    /// still has to replace.
    Allocated(MemberNo),
    /// Live pins that all members store.
    Everywhere,
    /// Removed pins that this member still has to unpin.
    Tombstones(MemberNo),
    /// Live pins that this member still has to unpin after its release.
    PendingUnpin(MemberNo),
    /// Live pins whose number of allocations differs from the target number of copies.
    WrongCopyCount,
    /// Live pins of which a member had a complete copy. The rows do not determine this set.
    HadCopy,
}

impl PinSet {
    /// Returns the stored key of the set, which never changes. The keys have the same order as the
    /// sets.
    #[must_use]
    pub fn key(self) -> [u8; 5] {
        let (kind, member) = match self {
            Self::Allocated(member) => (0, member.0),
            Self::Everywhere => (1, 0),
            Self::Tombstones(member) => (2, member.0),
            Self::PendingUnpin(member) => (3, member.0),
            Self::WrongCopyCount => (4, 0),
            Self::HadCopy => (5, 0),
        };
        let [a, b, c, d] = member.to_be_bytes();
        [kind, a, b, c, d]
    }
}

/// Error of the storage, such as an I/O error or a corrupt row. The peer must stop.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct StoreError(pub String);

/// Key and value of a row.
pub type Row = (Vec<u8>, Vec<u8>);

/// Read access to a consistent state.
pub trait StateRead {
    /// Returns the value of a key.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError>;

    /// Returns up to `limit` rows with `from <= key < below` in ascending order.
    fn range(
        &self,
        table: Table,
        from: &[u8],
        below: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, StoreError>;

    /// Returns up to `limit` rows with `from <= key < below` in descending order.
    fn range_back(
        &self,
        table: Table,
        from: &[u8],
        below: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, StoreError>;

    /// Returns a segment of a pin set. The bitmap contains the low 16 bits of the pin numbers.
    fn set_segment(&self, set: PinSet, segment: u64) -> Result<RoaringBitmap, StoreError>;

    /// Returns the indices of up to `limit` non-empty segments at or after `from` in ascending
    /// order.
    fn set_segments(&self, set: PinSet, from: u64, limit: usize) -> Result<Vec<u64>, StoreError>;

    /// Returns a lower and an upper bound for the number of rows in a table, without reading them.
    fn row_count_bounds(&self, _table: Table) -> Result<(usize, usize), StoreError> {
        Ok((0, usize::MAX))
    }

    /// Returns the search index, or `None` while it is incomplete. States in memory have none.
    fn search_index(&self) -> Result<Option<&dyn SearchIndex>, StoreError> {
        Ok(None)
    }
}

/// Transaction. Reads return the writes of the same transaction.
pub trait StateTx: StateRead {
    /// Writes a row.
    fn put(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), StoreError>;

    /// Deletes a row if it exists.
    fn delete(&mut self, table: Table, key: &[u8]) -> Result<(), StoreError>;

    /// Adds a pin to a set, or removes it if `member` is false.
    fn edit_set(&mut self, set: PinSet, seq: PinSeq, member: bool) -> Result<(), StoreError>;
}
