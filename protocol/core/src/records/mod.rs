//! Small replicated tables: everything that the peers agree on, except pins and members.
//!
//! A kind of record is a file in this directory that implements [`Record`], and a row in the list
//! below. The log command, its feature level and the table in the state file follow from that. So do the
//! limit of rows, the copy in memory, events, backup and restore.

pub mod catalog;
pub mod deny;
#[doc(hidden)]
pub mod folder;
mod former;
mod kind;
pub mod limited_token;
pub mod name;
#[doc(hidden)]
pub mod restore;
mod rows;
#[doc(hidden)]
pub mod share;
pub mod site;
pub mod tenant;
#[cfg(test)]
mod tests;
pub mod token;
pub mod version;

use std::{collections::BTreeMap, fmt, sync::Arc};

use serde::{Serialize, de::DeserializeOwned};

pub(crate) use self::rows::Changes;
pub use self::{
    kind::{Kind, PerKind, RecordChange, per_kind},
    rows::{ChangedRow, Rows},
};
use crate::state::Table;
pub use crate::state::apply::CommandError;

/// Passes the list of the kinds to a macro. Each row has the variant of [`Table`], its number, its name
/// on disk, and the type. A new row takes the next free number of a table, and no row ever changes.
/// Backups have this order.
macro_rules! with_kinds {
    ($define:ident) => {
        $define! {
            Token = 11, "token": token::AccessToken;
            Tenant = 18, "tenant": tenant::Tenant;
            Site = 12, "site": site::Site;
            Ipns = 13, "ipns": name::Name;
            Denied = 14, "denied": deny::DenyRule;
            Version = 15, "version": version::Version;
            LimitedToken = 19, "limited_token": limited_token::LimitedToken;
            Catalog = 21, "catalog": catalog::Catalog;
            Folder = 23, "folder": folder::Folder;
            Share = 24, "share": share::Share;
            Restore = 25, "restore": restore::UnfinishedRestore;
        }
    };
}
pub(crate) use with_kinds;

/// Type with a row in the list of the kinds.
pub trait Listed {
    /// Table with the records.
    const TABLE: Table;
}

/// Row of a replicated table. The serialized names of a record and of its changes never change.
pub trait Record:
    Listed + Clone + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static
{
    /// Word for one record in messages, events and backups.
    const NOUN: &'static str;
    /// Feature level from which all members know the kind. A new kind takes the next free one.
    const LEVEL: u32;
    /// Maximum number of records.
    const ROWS_MAX: usize;
    /// Whether backups contain the records.
    #[doc(hidden)]
    const IS_IN_BACKUPS: bool = true;

    /// Identifier of a record.
    type Key: AsRef<[u8]>;
    /// Request to change records.
    type Change: Serialize + DeserializeOwned;
    /// Copy of the table in the memory of each peer, usually `Arc<BTreeMap<Self::Key, Self>>`.
    type Mirror: Mirror<Self>;

    /// Returns the identifier.
    fn key(&self) -> &Self::Key;

    /// Returns the key in the table.
    fn row_key(&self) -> Vec<u8> {
        self.key().as_ref().to_vec()
    }

    /// Decides a change. Each peer runs this function, so the result depends only on the arguments.
    ///
    /// # Errors
    /// Returns a rejection if the table does not permit the change. No row changes then.
    fn apply(rows: &mut Rows<'_, Self>, change: Self::Change) -> Result<(), CommandError>;

    /// Returns the text that follows the noun in events, which all clients can read. A change that
    /// keeps this text causes no event.
    fn describe(&self) -> String;

    /// Returns the changes that bring back this record of a backup, in their order. With `overwrite`,
    /// the operator accepts that later changes get lost.
    fn restore(self, current: Option<Self>, overwrite: bool) -> Vec<Self::Change>;
}

/// Copy of a table in memory. Requests read it without a quorum.
pub trait Mirror<R>: Default + fmt::Debug + Send + Sync + 'static {
    /// Whether a starting peer reads the table.
    const HOLDS_ROWS: bool = true;

    /// Applies changes. Both lists are in the order of the keys, and no key occurs twice.
    fn update(&mut self, stored: Vec<R>, removed: Vec<R>);

    /// Removes all records.
    fn clear(&mut self) {
        *self = Self::default();
    }
}

/// No copy: requests read the table from the state.
impl<R> Mirror<R> for () {
    const HOLDS_ROWS: bool = false;

    fn update(&mut self, _: Vec<R>, _: Vec<R>) {}
}

/// A change copies the map only while a reader still holds the previous version.
impl<K, R> Mirror<R> for Arc<BTreeMap<K, R>>
where
    K: Ord + Clone + fmt::Debug + Send + Sync + 'static,
    R: Record<Key = K> + fmt::Debug,
{
    fn update(&mut self, stored: Vec<R>, removed: Vec<R>) {
        let records = Self::make_mut(self);
        for record in &removed {
            records.remove(record.key());
        }
        records.extend(stored.into_iter().map(|row| (row.key().clone(), row)));
    }
}
