//! Records of any kind, for the code that does not know their types.

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    Changes, CommandError, Listed, Record, folder::split_key, version::Version, with_kinds,
};
use crate::{
    codec::DecodeError,
    command::{LEVEL_FOLDERS, LEVEL_RECORDS, LEVEL_VERSIONS},
    limits::ROW_BYTES_MAX,
    state::{ROW_FORMAT, StateRead, StateTx, StoreError, Table, rows},
    time::Timestamp,
};

/// Value that exists once for each kind.
pub trait PerKind {
    /// Returns the value for a kind.
    fn of<R: Record>() -> Self;
}

macro_rules! define_kinds {
    ($($table:ident = $number:literal, $name:literal: $file:ident::$record:ident;)*) => {
        $(impl Listed for super::$file::$record {
            const TABLE: Table = Table::$table;
        })*

        impl Kind {
            /// All kinds, in the order of a backup.
            pub const ALL: &[Self] = &[$(Self::of::<super::$file::$record>()),*];
        }

        /// Returns a value for each kind.
        #[must_use]
        pub fn per_kind<T: PerKind>() -> Vec<(Table, T)> {
            vec![$((Table::$table, T::of::<super::$file::$record>())),*]
        }
    };
}
with_kinds!(define_kinds);

type Apply = fn(&mut Changes, &mut dyn StateTx, &[u8], Timestamp) -> Result<(), CommandError>;
type Restore = fn(&dyn StateRead, &[u8], bool) -> Result<Vec<RecordChange>, StoreError>;

/// Kind of records. Its functions take encoded records.
#[derive(Debug)]
pub struct Kind {
    /// Table with the records.
    pub table: Table,
    /// Word for one record.
    pub noun: &'static str,
    /// Whether backups contain the records.
    #[doc(hidden)]
    pub is_in_backups: bool,
    level: u32,
    check: fn(&[u8]) -> Result<(), DecodeError>,
    apply: Apply,
    describe: fn(&[u8]) -> Result<String, DecodeError>,
    restore: Restore,
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    ROW_FORMAT.decode(bytes, ROW_BYTES_MAX)
}

impl Kind {
    /// Highest feature level that records and their commands need.
    pub(crate) const LEVEL_MAX: u32 = {
        let (mut level, mut kinds) = (LEVEL_RECORDS, Self::ALL);
        while let [kind, rest @ ..] = kinds {
            if kind.level > level {
                level = kind.level;
            }
            kinds = rest;
        }
        level
    };

    /// Returns the kind of a type.
    #[must_use]
    pub const fn of<R: Record>() -> Self {
        Self {
            table: R::TABLE,
            noun: R::NOUN,
            is_in_backups: R::IS_IN_BACKUPS,
            level: R::LEVEL,
            check: |change| decode::<R::Change>(change).map(drop),
            apply: |changes, tx, change, now| {
                let change = decode(change).map_err(|e| unknown_change(R::NOUN, e))?;
                changes.apply::<R>(tx, change, now)
            },
            describe: |record| decode(record).map(|record: R| record.describe()),
            restore: |state, record, overwrite| {
                let record: R = rows::decode(R::TABLE, &[], record)?;
                let current = rows::load(state, R::TABLE, &record.row_key())?;
                let changes = record.restore(current, overwrite);
                Ok(changes.iter().map(RecordChange::new::<R>).collect())
            },
        }
    }

    /// Returns the kind with this noun.
    #[must_use]
    pub fn named(noun: &str) -> Option<&'static Self> {
        Self::ALL.iter().find(|kind| kind.noun == noun)
    }

    /// Returns [`Record::describe`] of a record.
    pub fn describe(&self, record: &[u8]) -> Result<String, DecodeError> {
        (self.describe)(record)
    }

    /// Returns [`Record::restore`] of a record that [`Kind::describe`] has accepted.
    pub fn restore(
        &self,
        state: &dyn StateRead,
        record: &[u8],
        overwrite: bool,
    ) -> Result<Vec<RecordChange>, StoreError> {
        (self.restore)(state, record, overwrite)
    }
}

/// Returns the error that stops a peer whose state would differ from the states of the others.
fn unknown_change(noun: &str, cause: impl std::fmt::Display) -> StoreError {
    StoreError(format!(
        "failed to decode change of a {noun}: {cause}; upgrade this peer"
    ))
}

/// Encoded [`Record::Change`] of any kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecordChange {
    #[serde(rename = "t")]
    table: u8,
    #[serde(rename = "c", with = "serde_bytes")]
    change: Vec<u8>,
}

impl RecordChange {
    /// Encodes a change.
    #[must_use]
    pub fn new<R: Record>(change: &R::Change) -> Self {
        Self {
            table: R::TABLE as u8,
            change: ROW_FORMAT.encode(change),
        }
    }

    /// Returns the change if it belongs to this kind.
    pub(crate) fn decode<R: Record>(&self) -> Option<R::Change> {
        let is_of_kind = self.table == R::TABLE as u8;
        is_of_kind.then(|| decode(&self.change).ok())?
    }

    fn kind(&self) -> Option<&'static Kind> {
        Kind::ALL.iter().find(|kind| kind.table as u8 == self.table)
    }

    /// Returns whether this version can apply the change. Any other change would stop all peers.
    #[must_use]
    pub fn is_known(&self) -> bool {
        self.kind()
            .is_some_and(|kind| (kind.check)(&self.change).is_ok())
    }

    /// Returns the feature level from which peers understand the change in this form.
    #[must_use]
    pub fn feature_level(&self) -> u32 {
        match self.decode::<Version>() {
            Some(version) if version.begun_at.is_some() => LEVEL_VERSIONS,
            Some(version) if split_key(&version.host).is_some() || !version.message.is_empty() => {
                LEVEL_FOLDERS
            }
            _ => LEVEL_RECORDS.max(self.kind().map_or(0, |kind| kind.level)),
        }
    }

    pub(crate) fn apply(
        &self,
        changes: &mut Changes,
        tx: &mut dyn StateTx,
        now: Timestamp,
    ) -> Result<(), CommandError> {
        let unknown = || unknown_change("record", format_args!("unknown table {}", self.table));
        (self.kind().ok_or_else(unknown)?.apply)(changes, tx, &self.change, now)
    }
}
