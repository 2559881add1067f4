//! Bytes that a pin shares with an earlier one, its base. Pins with a common first base are a family.
//!
//! The cluster and each tenant have their own rows, because a tenant saves only on a base for which it pays.
//! The rows decide about quotas and placement, and never keep or release a block.

use serde::{Deserialize, Serialize};

use super::{CommandError, Record, Rows};
use crate::{command::LEVEL_FOLDERS, id::Cid, limits::VERSIONS_MAX, stable_hash::StableHasher};

/// Place of a pin in its family. It outlasts the base.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Lineage {
    /// Hash of the first CID.
    #[serde(rename = "f")]
    pub family: u64,
    /// Size of the first pin, plus the bytes that each pin up to this one has added.
    #[serde(rename = "t")]
    pub total: u64,
}

impl Lineage {
    /// Returns the place of a pin that never had a base.
    #[must_use]
    pub fn first(cid: &Cid, size: u64) -> Self {
        let mut hasher = StableHasher::new(0);
        hasher.write(&cid.to_bytes());
        Self {
            family: hasher.finish(),
            total: size,
        }
    }
}

/// Pin of a family.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Share {
    /// Tenant that pays for the pin. Empty in the row of the cluster.
    #[serde(rename = "o")]
    pub payer: String,
    #[serde(rename = "c")]
    pub cid: Cid,
    /// Size in bytes. A block counts for each link to it.
    #[serde(rename = "z")]
    pub(crate) size: u64,
    /// Whether the sizes in the links are known to be right.
    #[serde(rename = "v")]
    pub is_checked: bool,
    #[serde(rename = "b")]
    pub base: Option<Cid>,
    /// Upper bound of the bytes that the base lacks.
    #[serde(rename = "a")]
    pub added: u64,
    /// Bytes of the pin for which the payer does not pay.
    #[serde(rename = "s")]
    pub(crate) saved: u64,
    /// `None` for the first pin of a family.
    #[serde(rename = "l")]
    pub(crate) lineage: Option<Lineage>,
    /// Pins that have this one as their base.
    #[serde(rename = "n")]
    pub(crate) successors: Vec<Cid>,
}

impl Share {
    /// Describes an upload, with its base and the bytes that the base lacks.
    #[must_use]
    pub fn new(cid: Cid, size: u64, base: Option<(Cid, u64)>) -> Self {
        Self {
            payer: String::new(),
            cid,
            size,
            is_checked: true,
            base: base.map(|(cid, _)| cid),
            added: base.map_or(size, |(_, added)| added),
            saved: 0,
            lineage: None,
            successors: Vec::new(),
        }
    }

    /// Returns an upper bound of the bytes that a successor lacks.
    pub(crate) fn bytes_beyond(&self, next: &Self) -> u64 {
        match self.is_checked || self.payer.is_empty() {
            true => self
                .size
                .saturating_add(next.added)
                .saturating_sub(next.size),
            false => u64::MAX,
        }
    }

    /// Returns the place of the pin in its family.
    #[must_use]
    pub fn lineage(&self) -> Lineage {
        self.lineage
            .unwrap_or_else(|| Lineage::first(&self.cid, self.size))
    }
}

pub(crate) fn share_key(payer: &str, cid: &Cid) -> Vec<u8> {
    [&cid.to_bytes(), payer.as_bytes()].concat()
}

impl Record for Share {
    const NOUN: &str = "share";
    const LEVEL: u32 = LEVEL_FOLDERS;
    const ROWS_MAX: usize = 2 * VERSIONS_MAX;

    /// Payer. [`Record::row_key`] adds the CID.
    type Key = String;
    /// Row of an upload or of a backup.
    type Change = Self;
    type Mirror = ();

    fn key(&self) -> &String {
        &self.payer
    }

    fn row_key(&self) -> Vec<u8> {
        share_key(&self.payer, &self.cid)
    }

    /// The state machine applies the change itself, together with the usage of the payer.
    fn apply(_: &mut Rows<'_, Self>, _: Self) -> Result<(), CommandError> {
        Ok(())
    }

    fn describe(&self) -> String {
        self.cid.to_string()
    }

    fn restore(self, current: Option<Self>, _: bool) -> Vec<Self> {
        let is_less = |now: Self| {
            now.base.is_none() && (self.base.is_some() || self.is_checked && !now.is_checked)
        };
        Vec::from_iter(current.is_none_or(is_less).then_some(self))
    }
}
