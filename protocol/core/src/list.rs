//! Lists of `pin sync`. The metadata of a claim names its list.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{claim::Owner, stable_hash::StableHasher};

/// Key in the metadata for the name of the list.
pub const LIST_KEY: &str = "sync-list";
/// Key in the metadata for the absolute path of the file after which the list is named.
pub const FILE_KEY: &str = "sync-file";
/// Maximum size of the name in bytes.
pub const NAME_BYTES_MAX: usize = 255;

/// Identity of a list. Files in different directories can have the same name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListId {
    /// Name of the list.
    #[serde(rename = "n")]
    pub name: String,
    /// Without a file, the list stands for all lists with its name.
    #[serde(rename = "f")]
    pub file: Option<String>,
}

impl ListId {
    /// Returns the list that some metadata names.
    #[must_use]
    pub fn of(metadata: &BTreeMap<String, String>) -> Option<Self> {
        let name = metadata
            .get(LIST_KEY)
            .filter(|name| name.len() <= NAME_BYTES_MAX)?;
        Some(Self {
            name: name.clone(),
            file: metadata.get(FILE_KEY).cloned(),
        })
    }

    /// Names this list in some metadata.
    pub fn write_to(&self, metadata: &mut BTreeMap<String, String>) {
        metadata.insert(LIST_KEY.to_owned(), self.name.clone());
        metadata.remove(FILE_KEY);
        metadata.extend(self.file.clone().map(|file| (FILE_KEY.to_owned(), file)));
    }

    /// Removes the name of any list from some metadata. A prune would end a claim that has inherited it.
    pub fn erase(metadata: &mut BTreeMap<String, String>) {
        metadata.retain(|key, _| key != LIST_KEY && key != FILE_KEY);
    }

    /// Returns whether a prune of this list ends the claim with this metadata.
    #[must_use]
    pub fn owns(&self, metadata: &BTreeMap<String, String>) -> bool {
        metadata.get(LIST_KEY) == Some(&self.name)
            && (self.file.is_none() || metadata.get(FILE_KEY) == self.file.as_ref())
    }

    /// Returns whether a line of this list replaces the claim with this metadata.
    #[must_use]
    pub fn replaces(&self, metadata: &BTreeMap<String, String>) -> bool {
        self.owns(metadata)
            || metadata.get(LIST_KEY) == Some(&self.name) && !metadata.contains_key(FILE_KEY)
    }

    /// Returns the owner of the claims of this list of the operator.
    #[must_use]
    pub fn owner(&self) -> Owner {
        let mut hash = StableHasher::new(0);
        hash.write(self.file.as_deref().unwrap_or_default().as_bytes());
        Owner::List(self.name.clone(), hash.finish())
    }
}
