//! Queries of whole tables of records.

use crate::{
    deny::{DenyRule, RuleHash},
    name::{Name, NameTable},
    records::{
        Record,
        folder::{Folder, split_key},
    },
    site::Site,
    state::{StateRead, StoreError, Table, rows},
    token::AccessToken,
};

/// Returns all records of a kind in the order of their keys.
pub fn records<R: Record>(read: &dyn StateRead) -> Result<Vec<R>, StoreError> {
    let all = read.range(R::TABLE, &[], None, R::ROWS_MAX)?;
    let decoded = all
        .iter()
        .map(|(key, value)| rows::decode(R::TABLE, key, value));
    decoded.collect()
}

/// Returns all tokens in the order of their names.
pub fn tokens(read: &dyn StateRead) -> Result<Vec<AccessToken>, StoreError> {
    records(read)
}

/// Returns all websites in the order of their hosts.
pub fn sites(read: &dyn StateRead) -> Result<Vec<Site>, StoreError> {
    records(read)
}

pub(crate) fn sites_and_folders(read: &dyn StateRead) -> Result<Vec<Site>, StoreError> {
    let folders = records(read)?.into_iter().map(|Folder(folder)| folder);
    Ok(sites(read)?.into_iter().chain(folders).collect())
}

/// Returns the website with a host, or the folder with a key.
pub fn site(read: &dyn StateRead, key: &str) -> Result<Option<Site>, StoreError> {
    rows::load(
        read,
        split_key(key).map_or(Table::Site, |_| Table::Folder),
        key.as_bytes(),
    )
}

/// Returns all names.
pub fn names(read: &dyn StateRead) -> Result<NameTable, StoreError> {
    let names = records::<Name>(read)?.into_iter();
    Ok(names.map(|name| (name.id.clone(), name)).collect())
}

/// Returns all rules in the order of their hashes.
pub fn deny_rules(read: &dyn StateRead) -> Result<Vec<DenyRule>, StoreError> {
    records(read)
}

/// Returns the hashes of all rules in ascending order.
pub fn denied_hashes(read: &dyn StateRead) -> Result<Vec<RuleHash>, StoreError> {
    Ok(deny_rules(read)?.iter().map(|rule| rule.hash).collect())
}
