//! Catalogs: selections of pins that the cluster publishes for followers.
//!
//! **Invariant:** the key of a catalog exists as long as the catalog, and belongs to no tenant.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{CommandError, Record, Rows, name::Name};
use crate::{
    codec,
    command::{LEVEL_CATALOGS, Rejection},
    id::{Cid, PeerId},
    limits::CATALOGS_MAX,
    pin::{PinMode, PinSpec, is_default},
    stable_hash::StableHasher,
    state::{Table, rows},
};

/// Time in milliseconds for which a replaced root stays pinned, so that followers can finish reading it.
pub const FORMER_ROOT_MS: u64 = 10 * 60 * 1000;
/// Maximum length of the name of a catalog in bytes.
const NAME_BYTES_MAX: usize = 63;
/// Maximum encoded size of a catalog in bytes.
const CATALOG_BYTES_MAX: usize = 16 * 1024;

/// All catalogs by their names.
pub type CatalogTable = BTreeMap<String, Catalog>;

/// Catalog as the state contains it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Catalog {
    /// Name for users, and title of the published list.
    #[serde(rename = "n")]
    pub name: String,
    /// IPNS name under which the cluster publishes the list.
    #[serde(rename = "k")]
    pub key: PeerId,
    /// Conditions for the listed pins.
    #[serde(rename = "s")]
    pub selection: Selection,
    /// Whether the list contains the names of the pins.
    #[serde(rename = "w", default, skip_serializing_if = "is_default")]
    pub with_names: bool,
    /// URLs of the gateways from which followers fetch.
    #[serde(rename = "g", default, skip_serializing_if = "Vec::is_empty")]
    pub gateways: Vec<String>,
    /// Reason why the published list is outdated. Only the leader knows it, and each peer reports it.
    #[serde(rename = "p", default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<CatalogProblem>,
}

/// Conditions for a claim. Without conditions, all claims match.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Selection {
    /// Metadata that the claim must have.
    #[serde(rename = "m", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub metadata: BTreeMap<String, String>,
    /// Start of the name.
    #[serde(rename = "n", default, skip_serializing_if = "String::is_empty")]
    pub name_prefix: String,
}

/// Reason why a catalog is not published.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum CatalogProblem {
    /// The publication fails with this error.
    #[serde(rename = "s")]
    Stale(String),
    /// The selection has too many pins.
    #[serde(rename = "l")]
    TooLarge,
}

/// Pin in a catalog. Followers learn nothing else about it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CatalogEntry {
    /// Pinned CID.
    #[serde(rename = "c")]
    pub cid: Cid,
    /// Total size of the blocks in bytes, or 0 if unknown.
    #[serde(rename = "z")]
    pub size: u64,
    /// Depth of the pin.
    #[serde(rename = "m")]
    pub mode: PinMode,
    /// Name of the pin. Empty unless the catalog has names.
    #[serde(rename = "n")]
    pub name: String,
    /// Place among the pins with which this one shares blocks. `None` for the first of them.
    #[serde(rename = "l", default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub lineage: Option<super::share::Lineage>,
}

/// Change of a catalog.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum CatalogChange {
    /// Adds a catalog, unless it exists with the same settings.
    #[serde(rename = "a")]
    Add(Catalog),
    /// Sets the problem of the catalog with this name.
    #[serde(rename = "p")]
    Report(String, Option<CatalogProblem>),
    /// Removes the catalog with this name, and the record of its key. The key stays.
    #[serde(rename = "x")]
    Remove(String),
}

/// Checks the name of a catalog.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b"-_.".contains(&b);
    let is_valid = name.len() <= NAME_BYTES_MAX
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.bytes().all(is_allowed);
    is_valid.then_some(()).ok_or_else(|| {
        format!(
            "invalid name of a catalog: use up to {NAME_BYTES_MAX} characters of a-z, 0-9, \"-\", \
             \"_\" and \".\", starting with a letter or a digit"
        )
    })
}

impl CatalogEntry {
    /// Creates an entry without a name.
    #[must_use]
    pub fn new(cid: Cid, size: u64, mode: PinMode) -> Self {
        let name = String::new();
        Self {
            lineage: None,
            cid,
            size,
            mode,
            name,
        }
    }
}

impl Selection {
    /// Returns whether the options of a claim fulfill all conditions.
    #[must_use]
    pub fn matches(&self, spec: &PinSpec) -> bool {
        let has = |(key, value)| spec.metadata.get::<String>(key) == Some(value);
        spec.name.starts_with(&self.name_prefix) && self.metadata.iter().all(has)
    }
}

impl Catalog {
    /// Creates a catalog without names and gateways.
    #[must_use]
    pub fn new(name: String, key: PeerId, selection: Selection) -> Self {
        Self {
            name,
            key,
            selection,
            with_names: false,
            gateways: Vec::new(),
            problem: None,
        }
    }

    /// Returns the catalog without its problem.
    #[must_use]
    pub fn settings(&self) -> Self {
        let problem = None;
        Self {
            problem,
            ..self.clone()
        }
    }

    /// Returns the number of the upload that claims a new root. All leaders use the same one, so the next
    /// publication also ends the claim of an interrupted one.
    #[must_use]
    pub fn upload(&self) -> u64 {
        let mut hasher = StableHasher::new(0);
        hasher.write(self.key.as_bytes());
        hasher.finish()
    }

    /// Checks the name and the size.
    pub fn check(&self) -> Result<(), String> {
        check_name(&self.name)?;
        match codec::encoded_len(self) <= CATALOG_BYTES_MAX {
            true => Ok(()),
            false => Err(format!(
                "settings of the catalog too large: the limit is {CATALOG_BYTES_MAX} bytes"
            )),
        }
    }

    /// Returns the rejection of a change to the key of this catalog.
    #[must_use]
    pub fn key_in_use(&self) -> Rejection {
        Rejection::RecordConflict(format!(
            "the key belongs to catalog {0}; run \"catalog rm {0}\" first",
            self.name
        ))
    }

    fn add(self, rows: &mut Rows<'_, Self>) -> Result<(), CommandError> {
        let conflict = |text| Err(Rejection::RecordConflict(text).into());
        let name = &self.name;
        self.check().map_err(Rejection::LimitExceeded)?;
        match rows.get(name)? {
            Some(current) if current.settings() == self => return Ok(()),
            Some(_) => {
                return conflict(format!(
                    "catalog {name} exists with other settings; run \"catalog rm {name}\" and create \
                     it again, which keeps its address"
                ));
            }
            None => {}
        }
        if let Some(other) = rows.all()?.iter().find(|other| other.key == self.key) {
            return Err(other.key_in_use().into());
        }
        let key: Option<Name> = rows::load(rows.state, Table::Ipns, self.key.as_bytes())?;
        if key.is_none_or(|key| key.key.is_none() || key.tenant().is_some()) {
            return conflict(format!(
                "the cluster lacks the key of catalog {name}; restore it with names.key, or with \
                 \"key import catalog-{name} FILE\""
            ));
        }
        rows.put(self);
        Ok(())
    }
}

pub(crate) fn unknown(name: &str) -> Rejection {
    Rejection::UnknownRecord(format!("catalog {name:?} does not exist"))
}

impl Record for Catalog {
    const NOUN: &str = "catalog";
    const LEVEL: u32 = LEVEL_CATALOGS;
    const ROWS_MAX: usize = CATALOGS_MAX;

    type Key = String;
    type Change = CatalogChange;
    type Mirror = Arc<CatalogTable>;

    fn key(&self) -> &String {
        &self.name
    }

    fn apply(rows: &mut Rows<'_, Self>, change: CatalogChange) -> Result<(), CommandError> {
        match change {
            CatalogChange::Add(catalog) => catalog.settings().add(rows)?,
            CatalogChange::Report(name, problem) => {
                let current = rows.get(&name)?.ok_or_else(|| unknown(&name))?;
                rows.put(Self { problem, ..current });
            }
            CatalogChange::Remove(name) => {
                rows.get(&name)?.ok_or_else(|| unknown(&name))?;
                rows.remove(&name);
            }
        }
        Ok(())
    }

    fn describe(&self) -> String {
        self.name.clone()
    }

    fn restore(self, current: Option<Self>, overwrite: bool) -> Vec<CatalogChange> {
        let saved = self.settings();
        match current {
            None => vec![CatalogChange::Add(saved)],
            Some(current) if overwrite && current.settings() != saved => {
                vec![CatalogChange::Remove(self.name), CatalogChange::Add(saved)]
            }
            Some(_) => Vec::new(),
        }
    }
}
