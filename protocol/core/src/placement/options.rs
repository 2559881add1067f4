//! Rules and size limit in the options of a pin.
//!
//! Both are entries of the metadata. So each API, backup and client that keeps the metadata of a pin
//! also keeps them, and the index of the metadata finds all pins with rules.

use std::collections::BTreeMap;

use super::{RuleError, Rules};
use crate::{
    limits::MEMBERS_MAX,
    pin::{PinSpec, PinType, Replication},
    units::{SizeError, format_count, parse_size},
};

/// Key of the rules in the metadata of a pin.
pub const RULES_KEY: &str = "placement-on";
/// Key of the size limit in the metadata of a pin.
pub const MAX_SIZE_KEY: &str = "placement-max-size";
/// Start of the text of [`OptionError::TooLarge`], by which clients recognize it.
pub const TOO_LARGE: &str = "content is larger than max-size";

/// Error for the rules or the size limit of a pin.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OptionError {
    /// The rules are invalid.
    #[error(transparent)]
    Rule(#[from] RuleError),
    /// The size limit is invalid.
    #[error(transparent)]
    Size(#[from] SizeError),
    /// The rules reserve more copies than the maximum replication factor.
    #[error("the rules need {0} copies, but the maximum is {1}; raise or omit replication-max")]
    TooManyCopies(i32, i32),
    /// The content exceeds this limit in bytes.
    #[error("{TOO_LARGE} of {} bytes", format_count(*.0))]
    TooLarge(u64),
}

/// Rules and size limit of a pin.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PlacementOptions {
    /// Rules for the peers of the pin.
    pub rules: Rules,
    /// Maximum size of the content in bytes.
    pub max_size: Option<u64>,
}

/// Returns the text of the rules in metadata, unless it is empty.
#[doc(hidden)]
#[must_use]
pub fn rules_in(metadata: &BTreeMap<String, String>) -> Option<&str> {
    let rules = metadata.get(RULES_KEY).map(String::as_str);
    rules.filter(|rules| !rules.is_empty())
}

impl PlacementOptions {
    /// Reads the options from the metadata of a pin.
    pub fn parse(metadata: &BTreeMap<String, String>) -> Result<Self, OptionError> {
        let rules = metadata.get(RULES_KEY).map(|text| text.parse());
        let max_size = metadata.get(MAX_SIZE_KEY).map(|text| parse_size(text));
        Ok(Self {
            rules: rules.transpose()?.unwrap_or_default(),
            max_size: max_size.transpose()?,
        })
    }

    /// Copies the options that `metadata` lacks from other metadata.
    pub fn inherit(metadata: &mut BTreeMap<String, String>, from: &BTreeMap<String, String>) {
        for key in [RULES_KEY, MAX_SIZE_KEY] {
            if let Some(value) = from.get(key).filter(|_| !metadata.contains_key(key)) {
                metadata.insert(key.to_owned(), value.clone());
            }
        }
    }

    /// Returns the replication factors for a request. A requested 0 stands for the default.
    ///
    /// Both factors cover the reserved copies. The factor -1 becomes a range that includes all
    /// permitted peers. As a default, -1 yields to the reserved copies.
    pub fn factors(
        &self,
        requested: (i32, i32),
        default: (i32, i32),
    ) -> Result<(i32, i32), OptionError> {
        if self.rules.is_empty() {
            return Ok(requested);
        }
        let factor = |copies: usize| i32::try_from(copies).unwrap_or(i32::MAX);
        let reserved = factor(self.rules.reserved_copies());
        let min = match requested.0 {
            0 => default.0.max(reserved).max(1),
            min @ -1.. => min.max(reserved).max(1),
            invalid => invalid,
        };
        let max = match (requested.1, default.1, reserved) {
            (-1, _, _) | (0, -1, 0) => factor(MEMBERS_MAX),
            (0, default, _) => default.max(min),
            (max, ..) if max < reserved => return Err(OptionError::TooManyCopies(reserved, max)),
            (max, ..) => max,
        };
        Ok((min, max))
    }

    /// Checks a size in bytes against the limit.
    pub fn check_size(&self, size: u64) -> Result<(), OptionError> {
        let exceeded = self.max_size.filter(|limit| size > *limit);
        exceeded.map_or(Ok(()), |limit| Err(OptionError::TooLarge(limit)))
    }
}

impl PinSpec {
    /// Returns whether the pin has rules or a size limit.
    #[must_use]
    pub fn has_placement(&self) -> bool {
        self.metadata.contains_key(RULES_KEY) || self.metadata.contains_key(MAX_SIZE_KEY)
    }

    /// Returns the rules and the size limit. Invalid texts in pins of earlier versions have no
    /// effect.
    #[must_use]
    pub fn placement(&self) -> PlacementOptions {
        PlacementOptions::parse(&self.metadata).unwrap_or_default()
    }

    /// Checks the texts of both options, and adapts the replication factors to the rules.
    pub fn apply_placement(&mut self) -> Result<(), OptionError> {
        let options = PlacementOptions::parse(&self.metadata)?;
        // All peers need the list of the shards, which contains no content.
        if self.pin_type != PinType::ClusterDag {
            let factors = self.replication.into();
            let (min, max) = options.factors(factors, factors)?;
            self.replication = Replication::new(min, max).unwrap_or(self.replication);
        }
        Ok(())
    }
}
