//! Changes of existing pins: the body of `POST /pins/CID/options`, and what a replacement costs.

use std::collections::BTreeMap;

use ipfs_cluster_core::{
    edit::{PinEdit, Weakening},
    id::{Cid, PeerId},
    other_names::{RemovedName, is_name_key, without_names},
    pin::PinSpec,
    placement::{MAX_SIZE_KEY, RULES_KEY, rules_in},
    time::{Timestamp, millis},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    error::truncate_for_error,
    pin::Pin,
    time::{Time, parse_go_duration},
};

/// New options of a pin. Absent ones stay as they are.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct PinChanges {
    /// Name of the pin.
    pub name: Option<String>,
    /// Minimum number of copies. -1: all peers.
    pub replication_factor_min: Option<i32>,
    /// Maximum number of copies. -1: all peers.
    pub replication_factor_max: Option<i32>,
    /// Time at which the cluster removes the pin.
    pub expire_at: Option<Time>,
    /// Duration such as `90d` after which the cluster removes the pin.
    pub expire_in: Option<String>,
    /// Whether to remove the expiry.
    pub no_expiry: bool,
    /// Entries of the metadata, including `placement-on` for the rules. `null` removes an entry.
    pub metadata: BTreeMap<String, Option<String>>,
    /// Preferred peers.
    pub user_allocations: Option<Vec<PeerId>>,
    /// Whether sites, names and requests get the factors and rules even if the operator has a claim.
    pub all_owners: bool,
    /// Entry of `removed_names` in the response to an unpin with `only-name=true`, which the pin gets back. Excludes the other keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restored_name: Option<RemovedName>,
}

impl PinChanges {
    /// Checks the changes. `expire_in` counts from `now`.
    pub fn into_edit(self, now: Timestamp) -> Result<PinEdit, String> {
        let others = Self {
            restored_name: None,
            ..self.clone()
        };
        if self.restored_name.is_some() && others != Self::default() {
            return Err("use restored_name without other keys".to_owned());
        }
        let expire_at = match (self.expire_at, self.expire_in, self.no_expiry) {
            (None, None, _) => None,
            (Some(at), None, false) => Some(at.timestamp().unwrap_or_default()),
            (None, Some(text), false) => {
                Some(now.plus_ms(millis(parse_go_duration(&text).map_err(|e| e.to_string())?)))
            }
            _ => return Err("use only one of expire_at, expire_in and no_expiry".to_owned()),
        };
        let (min, max) = (self.replication_factor_min, self.replication_factor_max);
        if expire_at.is_some_and(|at| at <= now) {
            return Err("the expiry is not in the future".to_owned());
        }
        if [min, max].contains(&Some(0)) {
            return Err(
                "invalid number of copies 0: use at least 1, or -1 for all peers".to_owned(),
            );
        }
        if self.metadata.keys().any(|key| is_name_key(key)) {
            return Err("the metadata also-named:NAME is a name of the pin; use \"pin add --name\" or \"pin rm NAME\"".to_owned());
        }
        Ok(PinEdit {
            name: self.name,
            factors: (min.unwrap_or(0), max.unwrap_or(0)),
            expire_at,
            is_lasting: self.no_expiry,
            metadata: self.metadata,
            user_allocations: self.user_allocations,
            all_owners: self.all_owners,
            only_name: None,
            restored_name: self.restored_name,
        })
    }
}

/// Response to an unpin.
#[doc(hidden)]
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct UnpinnedPin {
    /// Pin that was removed, or that stays.
    #[serde(flatten)]
    pub pin: Pin,
    /// With `only-name=true`, the name, once for each claim that stays without it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed_names: Vec<RemovedName>,
}

impl UnpinnedPin {
    #[must_use]
    pub fn new(pin: Pin, removed_names: Vec<RemovedName>) -> Self {
        Self { pin, removed_names }
    }
}

/// Effects of new options that the client may not expect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplacedPin {
    /// Pinned CID.
    pub cid: Cid,
    /// Options that got weaker or were erased, such as `fewer copies (1 instead of 2)`.
    pub weaker: Vec<String>,
    /// Rules that stay although the request has none.
    pub kept_rules: Option<String>,
    /// Former name, which stays as a further one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_name: Option<String>,
    /// Options that the pin keeps for its other names, against the request: `longer lifetime` or `copies`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub spared: Vec<String>,
}

impl ReplacedPin {
    /// Compares the options of the operator. A first claim has no `old` ones, and displaces the rules of the pin.
    /// `expiry` and `factors` are the requested ones, with 0 for a default. Returns `None` if there is nothing to tell.
    #[must_use]
    pub fn new(
        old: Option<&PinSpec>,
        pin_rules: Option<&str>,
        new: &PinSpec,
        keeps_rules: bool,
        (expiry, factors): (Option<Timestamp>, (i32, i32)),
    ) -> Option<Self> {
        let Some(old) = old else {
            let is_kept = keeps_rules && !new.metadata.contains_key(RULES_KEY);
            let weaker = vec![other_rules(pin_rules.filter(|_| !is_kept)?, new)?];
            return Some(Self {
                cid: new.cid,
                weaker,
                kept_rules: None,
                kept_name: None,
                spared: Vec::new(),
            });
        };
        let mut weaker = weakenings(old, new);
        let is_renamed = new.name != old.name && !old.name.is_empty();
        let kept_name = (is_renamed && new.has_name(&old.name)).then(|| old.name.clone());
        if is_renamed && kept_name.is_none() {
            let new = match &*new.name {
                "" => "no name".to_owned(),
                name => format!("the name {:?}", truncate_for_error(name)),
            };
            weaker.push(format!(
                "{new} instead of {:?}",
                truncate_for_error(&old.name)
            ));
        }
        let labels = without_names(&old.metadata);
        let erased = labels
            .iter()
            .filter(|(key, _)| *key != RULES_KEY && !new.metadata.contains_key(*key));
        let erased = Vec::from_iter(erased.map(|(key, value)| format!("{key}={value}")));
        if !erased.is_empty() {
            weaker.push(format!(
                "no metadata {}",
                truncate_for_error(&erased.join(" "))
            ));
        }
        for (option, is_erased) in [
            (
                "no origins",
                new.origins.is_empty() && !old.origins.is_empty(),
            ),
            (
                "no preferred peers",
                new.user_allocations.is_empty() && !old.user_allocations.is_empty(),
            ),
            (
                "a size limit",
                new.metadata.contains_key(MAX_SIZE_KEY) && !old.metadata.contains_key(MAX_SIZE_KEY),
            ),
        ] {
            weaker.extend(is_erased.then(|| option.to_owned()));
        }
        let kept_rules = rules_in(&old.metadata)
            .filter(|_| keeps_rules)
            .map(str::to_owned);
        let spared = spared(new, expiry, factors);
        let is_notable =
            kept_rules.is_some() || kept_name.is_some() || !spared.is_empty() || !weaker.is_empty();
        is_notable.then_some(Self {
            cid: new.cid,
            weaker,
            kept_rules,
            kept_name,
            spared,
        })
    }
}

/// Returns the options in which a pin is stronger than requested.
fn spared(pin: &PinSpec, expiry: Option<Timestamp>, (min, max): (i32, i32)) -> Vec<String> {
    let lasts = |at: Timestamp| pin.expire_at.is_none_or(|end| end.0 / 1000 > at.0 / 1000);
    let exceeds = |own: i32, requested: i32| requested > 0 && (own < 0 || own > requested);
    let (own_min, own_max) = pin.replication.into();
    // Rules raise the minimum, too.
    let has_copies =
        exceeds(own_max, max) || exceeds(own_min, min) && rules_in(&pin.metadata).is_none();
    let lifetime = expiry.is_some_and(lasts).then_some("longer lifetime");
    let options = lifetime.into_iter().chain(has_copies.then_some("copies"));
    options.map(str::to_owned).collect()
}

/// Describes the options in which `new` keeps the content less well than `old`.
#[must_use]
pub fn weakenings(old: &PinSpec, new: &PinSpec) -> Vec<String> {
    let copies = |spec: &PinSpec| match <(i32, i32)>::from(spec.replication) {
        (-1, _) => "one on each peer".to_owned(),
        (min, max) if min == max => format!("{min}"),
        (min, max) => format!("{min} to {max}"),
    };
    let describe = |weakening| match weakening {
        Weakening::Copies => Some(format!(
            "{weakening} ({} instead of {})",
            copies(new),
            copies(old)
        )),
        Weakening::Expiry => Some(format!(
            "{weakening} ({})",
            Time::from(new.expire_at?).whole_seconds()
        )),
        Weakening::Mode => Some(weakening.to_string()),
        Weakening::Rules => other_rules(rules_in(&old.metadata)?, new),
    };
    Weakening::between(old, new).filter_map(describe).collect()
}

fn other_rules(old: &str, new: &PinSpec) -> Option<String> {
    match rules_in(&new.metadata) {
        None => Some(format!("no rules instead of {old}")),
        Some(new) => (new != old).then(|| format!("the rules {new} instead of {old}")),
    }
}

/// Formats replication factors as in the list of pins.
#[must_use]
pub fn format_factors(min: i32, max: i32) -> String {
    match (min, max) {
        (-1, -1) => "-1".to_owned(),
        _ => format!("{min}--{max}"),
    }
}
