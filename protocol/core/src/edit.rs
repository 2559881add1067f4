//! Changes of single options of a pin. The state machine applies them, so they overwrite no other change.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    id::PeerId,
    limits::MEMBERS_MAX,
    list::{FILE_KEY, LIST_KEY},
    other_names::RemovedName,
    pin::{PinSpec, PinType, Replication},
    placement::{MAX_SIZE_KEY, RULES_KEY, rules_in},
    time::Timestamp,
};

/// New values of options. Absent ones stay.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PinEdit {
    /// Name of the pin.
    #[serde(rename = "n")]
    pub name: Option<String>,
    /// Minimum and maximum factor. 0 keeps a factor, as far as the other one permits.
    #[serde(rename = "f")]
    pub factors: (i32, i32),
    /// Expiry of the pin.
    #[serde(rename = "e")]
    pub expire_at: Option<Timestamp>,
    /// Whether the pin loses its expiry.
    #[serde(rename = "l")]
    pub is_lasting: bool,
    /// Entries of the metadata, which include the rules. `None` removes an entry.
    #[serde(rename = "x")]
    pub metadata: BTreeMap<String, Option<String>>,
    /// Preferred peers.
    #[serde(rename = "u")]
    pub user_allocations: Option<Vec<PeerId>>,
    /// Whether sites, names and requests get the factors and rules even if the operator has a claim.
    #[serde(rename = "a")]
    pub all_owners: bool,
    /// Name through which the client has selected the pin. The edit fails if it would weaken another one.
    #[serde(rename = "t", skip_serializing_if = "Option::is_none")]
    pub only_name: Option<String>,
    /// Name that returns to its claim. The edit then changes nothing else.
    #[serde(rename = "r", skip_serializing_if = "Option::is_none")]
    pub restored_name: Option<RemovedName>,
}

/// Option in which a claim keeps its content less well than before.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Weakening {
    #[error("fewer copies")]
    Copies,
    #[error("an expiry")]
    Expiry,
    #[error("the mode direct")]
    Mode,
    #[error("other rules")]
    Rules,
}

impl Weakening {
    /// Compares the options of a claim before and after a change.
    pub fn between(old: &PinSpec, new: &PinSpec) -> impl Iterator<Item = Self> + use<> {
        let is_sooner = |at: Timestamp| old.expire_at.is_none_or(|old| at.0 / 1000 < old.0 / 1000);
        let rules = rules_in(&old.metadata);
        [
            (
                Self::Copies,
                new.replication.join(old.replication) != new.replication,
            ),
            (Self::Expiry, new.expire_at.is_some_and(is_sooner)),
            (
                Self::Mode,
                new.pin_type == PinType::Data && !new.mode.covers(old.mode),
            ),
            (
                Self::Rules,
                rules.is_some() && rules != rules_in(&new.metadata),
            ),
        ]
        .into_iter()
        .filter_map(|(weakening, is_found)| is_found.then_some(weakening))
    }
}

impl PinEdit {
    /// Returns the part of the edit that concerns the copies.
    pub(crate) fn of_copies(&self) -> Self {
        let mut metadata = self.metadata.clone();
        metadata.retain(|key, _| key == RULES_KEY);
        Self {
            name: None,
            expire_at: None,
            is_lasting: false,
            metadata,
            ..self.clone()
        }
    }

    /// Returns whether the edit changes only the name and ordinary metadata.
    pub(crate) fn has_only_labels(&self) -> bool {
        let nothing = Self {
            only_name: self.only_name.clone(),
            ..Self::default()
        };
        self.of_copies() == nothing
            && self.expire_at.is_none()
            && !self.metadata.contains_key(MAX_SIZE_KEY)
    }

    /// Changes options. A new name replaces the `selected` one. The result is part of the state hash.
    pub(crate) fn apply(&self, spec: &mut PinSpec, selected: &str) -> Result<(), String> {
        for (key, value) in &self.metadata {
            if [LIST_KEY, FILE_KEY].contains(&key.as_str()) {
                return Err(format!("only \"pin sync\" changes the metadata {key}"));
            }
            if key == RULES_KEY && spec.pin_type != PinType::Data {
                return Err("the rules of sharded content change only with a new upload".to_owned());
            }
            spec.metadata.remove(key);
            spec.metadata
                .extend(value.clone().map(|value| (key.clone(), value)));
        }
        if let Some(name) = &self.name {
            spec.rename(selected, name);
            spec.check_limits().map_err(|e| e.to_string())?;
        }
        if let Some(peers) = &self.user_allocations {
            spec.user_allocations.clone_from(peers);
        }
        if self.is_lasting || self.expire_at.is_some() {
            spec.expire_at = self.expire_at;
        }
        let (min, max) = self.new_factors(spec.replication);
        spec.replication = Replication::new(min, max).map_err(|e| e.to_string())?;
        if self.factors != (0, 0)
            || self
                .metadata
                .keys()
                .any(|key| key == RULES_KEY || key == MAX_SIZE_KEY)
        {
            spec.apply_placement()
                .and_then(|()| spec.placement().check_size(spec.size))
                .map_err(|e| e.to_string())?;
        }
        spec.check_restored_limits().map_err(|e| e.to_string())
    }

    fn new_factors(&self, present: Replication) -> (i32, i32) {
        match (self.factors, present.into()) {
            ((0, 0), present) => present,
            ((-1, 0) | (0, -1), _) => (-1, -1),
            ((min, 0), (_, -1)) => (min, i32::try_from(MEMBERS_MAX).unwrap_or(i32::MAX)),
            ((0, max), (-1, _)) => (max, max),
            ((min, 0), (_, max)) => (min, max.max(min)),
            ((0, max), (min, _)) => (min.min(max), max),
            (both, _) => both,
        }
    }
}
