//! Further names of a pin whose content was stored under several names.
//!
//! A claim has one name. The others are keys of its metadata, so that older peers and backups keep them.
//! The empty name stands for content that was stored without one, and for the names beyond the limit. Only the unpin of the CID ends it.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    claim::{Claim, Owner},
    command::Rejection,
    id::Cid,
    limits::NAME_CHARS_MAX,
    pin::PinSpec,
};

const KEY_PREFIX: &str = "also-named:";
/// Size of the keys from which a claim gets no further name.
const NAMES_BYTES_MAX: usize = 6 * 1024;

/// Returns the entry of the metadata for a further name.
#[must_use]
pub fn name_entry(name: &str) -> (String, String) {
    (format!("{KEY_PREFIX}{name}"), "1".to_owned())
}

/// Returns whether a key of the metadata stands for a further name.
#[must_use]
pub fn is_name_key(key: &str) -> bool {
    key.starts_with(KEY_PREFIX)
}

/// Returns the further names in metadata.
pub fn names_in(metadata: &BTreeMap<String, String>) -> impl DoubleEndedIterator<Item = &str> {
    metadata
        .keys()
        .filter_map(|key| key.strip_prefix(KEY_PREFIX))
}

/// Returns the metadata that clients have set.
#[must_use]
pub fn without_names(metadata: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut metadata = metadata.clone();
    metadata.retain(|key, _| !is_name_key(key));
    metadata
}

/// Name that an unpin has taken from a claim that stays. The trash has no row for it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RemovedName {
    /// CID of the pin.
    pub cid: Cid,
    /// Name that the claim has lost.
    pub name: String,
    /// Opaque key of the claim.
    pub owner: String,
    /// Whether lists have shown the claim under this name.
    pub was_shown: bool,
}

#[doc(hidden)]
impl PinSpec {
    /// Returns the further names in their alphabetical order.
    pub fn other_names(&self) -> impl DoubleEndedIterator<Item = &str> {
        names_in(&self.metadata).filter(|name| *name != self.name)
    }

    /// Returns whether this is the name or one of the further names.
    #[must_use]
    pub fn has_name(&self, name: &str) -> bool {
        self.name == name || self.metadata.contains_key(&name_entry(name).0)
    }

    /// Returns the name and the further names.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        std::iter::once(self.name.as_str()).chain(self.other_names().rev())
    }

    /// Returns whether this claim has all names of another one.
    #[must_use]
    pub fn has_names_of(&self, other: &Self) -> bool {
        other.names().all(|name| self.has_name(name))
    }

    /// Returns whether a change under a name would affect other names. Without a name, it is meant for the only one.
    #[must_use]
    pub fn is_shared_beyond(&self, name: &str) -> bool {
        match name {
            "" => self.names().filter(|own| !own.is_empty()).count() > 1,
            _ => self.has_other_name(name),
        }
    }

    /// Returns whether the claim has a name besides this one, which may be the empty one.
    #[must_use]
    pub fn has_other_name(&self, name: &str) -> bool {
        self.names().any(|own| own != name)
    }

    /// Adds a further name, unless the claim has it.
    pub fn add_name(&mut self, name: &str) {
        self.add_names([name]);
    }

    /// Adds all names of the claim that this one replaces.
    pub fn keep_names(&mut self, former: &Self) {
        self.add_names(former.other_names().chain([former.name.as_str()]));
    }

    fn add_names<'a>(&mut self, names: impl IntoIterator<Item = &'a str>) {
        self.metadata.remove(&name_entry(&self.name).0);
        let size = |name: &str| KEY_PREFIX.len() + name.len();
        let mut bytes: usize = self.other_names().map(size).sum();
        for name in names {
            if self.has_name(name) {
                continue;
            }
            bytes += size(name);
            if !(bytes <= NAMES_BYTES_MAX && self.try_name(name) || self.try_name("")) {
                // This always fits.
                self.name.clear();
            }
        }
    }

    /// Returns whether the claim has a name, after adding it if it fits into the metadata.
    fn try_name(&mut self, name: &str) -> bool {
        if !self.has_name(name) {
            self.metadata.extend([name_entry(name)]);
            if self.check_restored_limits().is_err() {
                self.metadata.remove(&name_entry(name).0);
            }
        }
        self.has_name(name)
    }

    /// Replaces one name, if the claim has it. Lists then show the new one. The caller checks the limits.
    pub(crate) fn rename(&mut self, old: &str, new: &str) {
        if self.has_name(old) {
            let shown = std::mem::replace(&mut self.name, new.to_owned());
            self.metadata.extend([name_entry(&shown)]);
            for name in [old, new] {
                self.metadata.remove(&name_entry(name).0);
            }
        }
    }

    /// Reverts [`Self::remove_name`]. Fails if the names no longer fit, or if no claim can have this one.
    pub(crate) fn restore_name(&mut self, removed: &RemovedName) -> Result<(), String> {
        let mut shown = Self {
            name: removed.name.clone(),
            ..self.clone()
        };
        shown.keep_names(self);
        shown.check_restored_limits().map_err(|e| e.to_string())?;
        let mut restored = self.clone();
        match removed.was_shown {
            true => restored = shown,
            false => restored.add_name(&removed.name),
        }
        if !(restored.has_name(&removed.name) && restored.has_names_of(self)) {
            return Err("the pin has too many names; remove some with \"pin rm NAME\"".to_owned());
        }
        *self = restored;
        Ok(())
    }

    /// Removes one of several names.
    pub(crate) fn remove_name(&mut self, name: &str) {
        self.metadata.remove(&name_entry(name).0);
        if self.name == name {
            let next = self.other_names().next_back().map(str::to_owned);
            self.name = next.unwrap_or_default();
            self.metadata.remove(&name_entry(&self.name).0);
        }
    }
}

/// Limits the claims that an unpin ends. The default has no limits.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UnpinScope {
    /// Whether the unpin ends no version of a website, and no upload of one.
    pub keeps_versions: bool,
    /// If not empty, the unpin only takes this name from the claims. A claim ends with its last name, and no version ends.
    pub name: String,
    /// Names that the unpin takes together with `name`, so that a claim comes into the trash with all of them.
    pub further_names: Vec<String>,
}

impl UnpinScope {
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.further_names
            .iter()
            .chain([&self.name])
            .map(String::as_str)
    }

    /// Returns whether the unpin ends a claim or takes a name from it.
    pub(crate) fn includes(&self, claim: &Claim) -> bool {
        match claim.owner {
            Owner::Version(..) | Owner::Deployment(_) => *self == Self::default(),
            _ => self.name.is_empty() || self.names().any(|name| claim.spec.has_name(name)),
        }
    }

    /// Returns the rejection if no claim has the name.
    pub(crate) fn unknown_name(&self, cid: &Cid) -> Rejection {
        let name = String::from_iter(self.name.chars().take(NAME_CHARS_MAX));
        Rejection::UnknownRecord(format!("cannot unpin {cid}: it is not named {name:?}"))
    }

    pub(crate) fn ends(&self, claim: &Claim) -> bool {
        match claim.owner {
            Owner::Version(..) | Owner::Deployment(_) => self.includes(claim),
            _ => {
                self.name.is_empty()
                    || claim
                        .spec
                        .names()
                        .all(|own| self.names().any(|name| name == own))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{limits::SPEC_BYTES_MAX, pin::Replication};

    #[test]
    fn full_metadata_leaves_a_pin_without_a_name() {
        for (room, names) in [(30, &["new", "old"][..]), (17, &["new", ""]), (0, &[""])] {
            let mut spec = PinSpec::new("bafkqaaa".parse().unwrap(), Replication::Everywhere);
            spec.name = "new".to_owned();
            let filling = "x".repeat(SPEC_BYTES_MAX - 8 - room);
            spec.metadata.insert("k".to_owned(), filling);
            spec.add_name("old");
            spec.check_limits().unwrap();
            assert_eq!(Vec::from_iter(spec.names()), names);
        }
    }

    #[test]
    fn restored_name_returns_to_its_place_or_is_refused() {
        let mut full = PinSpec::new("bafkqaaa".parse().unwrap(), Replication::Everywhere);
        full.name = "a name that is longer than the others".to_owned();
        for n in 0..NAMES_BYTES_MAX / (KEY_PREFIX.len() + 5) {
            full.add_name(&format!("{n:05}"));
        }
        let removed = |name: &str| RemovedName {
            cid: full.cid,
            name: name.to_owned(),
            owner: String::new(),
            was_shown: name == full.name,
        };
        for name in [&full.name, "00007"] {
            let mut spec = full.clone();
            spec.remove_name(name);
            let mut refilled = spec.clone();
            spec.restore_name(&removed(name)).unwrap();
            assert_eq!(spec, full);
            refilled.add_name("later");
            let before = refilled.clone();
            refilled.restore_name(&removed(name)).unwrap_err();
            assert_eq!(refilled, before);
        }
    }

    #[test]
    fn names_beyond_the_limit_leave_a_pin_without_a_name() {
        let mut spec = PinSpec::new("bafkqaaa".parse().unwrap(), Replication::Everywhere);
        let names = Vec::from_iter((0..1000).map(|n| format!("backup-{n:04}")));
        spec.name.clone_from(&names[0]);
        for name in &names[1..] {
            let former = spec.clone();
            spec.name.clone_from(name);
            spec.keep_names(&former);
            spec.check_limits().unwrap();
        }
        assert!(spec.has_name(&names[0]) && spec.has_name(&names[250]));
        for name in &names {
            assert!(spec.other_names().next().is_some() || !spec.has_name(name));
            spec.remove_name(name);
        }
        assert_eq!((spec.name.as_str(), spec.metadata.len()), ("", 0));
    }
}
