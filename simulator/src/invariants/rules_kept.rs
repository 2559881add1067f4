//! The allocations of each pin meet its rules.
//!
//! The check reads the rules itself, so that it does not share a bug with the placement. The only
//! tag of the simulated peers is their zone.

use std::collections::{BTreeMap, BTreeSet};

use ipfs_cluster_protocol::{
    id::PeerId,
    pin::{Holders, Pin},
    placement::RULES_KEY,
};

use super::Invariant;
use crate::observe::Observation;

#[derive(Debug)]
pub(super) struct RulesKept(pub(super) BTreeMap<PeerId, String>);

impl RulesKept {
    /// Returns whether a pin meets its rules. The removal of a member takes its copies away, so
    /// only zones with all their peers must have the reserved copies.
    fn is_met(&self, pin: &Pin, rules: &str, members: &BTreeSet<&PeerId>) -> bool {
        let peers = |zone| {
            self.0
                .iter()
                .filter(move |(_, of)| *of == zone)
                .map(|(peer, _)| peer)
        };
        let copies = |zone| {
            peers(zone)
                .filter(|peer| pin.allocations.contains(peer))
                .count()
        };
        let mut permitted = None;
        for rule in rules
            .split(',')
            .filter_map(|rule| rule.strip_prefix("group="))
        {
            let Some((zone, reserved)) = rule.split_once(':') else {
                *permitted.get_or_insert(0) += copies(rule);
                continue;
            };
            let is_complete = peers(zone).all(|peer| members.contains(peer));
            if is_complete
                && reserved
                    .parse()
                    .is_ok_and(|reserved| copies(zone) < reserved)
            {
                return false;
            }
        }
        permitted.is_none_or(|copies| copies == pin.allocations.len())
    }
}

impl Invariant for RulesKept {
    fn name(&self) -> &'static str {
        "rules-kept"
    }

    fn check(&mut self, seen: &Observation) -> Result<(), String> {
        let Observation::State { view, .. } = seen else {
            return Ok(());
        };
        let members = view.members.iter().map(|member| &member.peer).collect();
        for pin in &view.pins {
            if let Some(rules) = pin.spec.metadata.get(RULES_KEY)
                && matches!(pin.spec.holders(), Holders::Allocated { .. })
                && !self.is_met(pin, rules, &members)
            {
                return Err(format!(
                    "pin {} on {:?} breaks {rules}",
                    pin.seq, pin.allocations
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::tests::{members, peer, pin, state};

    #[test]
    fn copy_in_wrong_zone_is_detected() {
        let zones = [(1, "eu"), (2, "eu"), (3, "us")].map(|(n, zone)| (peer(n), zone.to_owned()));
        let mut invariant = RulesKept(zones.into());
        for (rules, on, is_met) in [
            ("group=eu", [1, 2], true),
            ("group=eu", [1, 3], false),
            ("group=eu:1,group=us:1", [1, 3], true),
            ("group=eu:1,group=us:1", [1, 2], false),
        ] {
            let mut pin = pin(1, 1, (2, 2));
            pin.spec.metadata.insert(RULES_KEY.into(), rules.into());
            pin.allocations = on.map(peer).into();
            let seen = state(1, 1, |view| {
                (view.members, view.pins) = (members(3), vec![pin])
            });
            assert_eq!(invariant.check(&seen).is_ok(), is_met, "{rules} {on:?}");
        }
    }
}
