//! Notices when a member reports further damage. The bad block can belong to any copy that the member has confirmed.

use std::collections::BTreeMap;

use ipfs_cluster_protocol::{api::overview::ProblemCode, id::MemberNo, state::Member};

use super::Leader;

/// Damage that a member reports.
#[derive(Debug, Default)]
struct Damage {
    lost_pins: u64,
    /// Warning about blocks whose pins are not known yet.
    warning: Option<String>,
}

impl Damage {
    fn exceeds(&self, earlier: &Self) -> bool {
        self.lost_pins > earlier.lost_pins
            || (self.warning.is_some() && self.warning != earlier.warning)
    }
}

/// Damage of the members at the last call.
#[derive(Debug, Default)]
pub(crate) struct DamageWatch(BTreeMap<MemberNo, Damage>);

impl DamageWatch {
    /// Returns the members that have to confirm their copies again.
    pub(crate) fn newly_damaged(&mut self, leader: &Leader, members: &[Member]) -> Vec<MemberNo> {
        let mut damaged = Vec::new();
        for Member { number, peer, .. } in members {
            let mut problems = leader.0.monitor.report_of(peer).problems;
            let damage = Damage {
                lost_pins: leader.0.tables.read(|tables| tables.lost_pins(peer)),
                warning: problems
                    .remove(&ProblemCode::ContentLost)
                    .map(|p| p.message),
            };
            let known = self.0.entry(*number).or_default();
            if damage.exceeds(known) {
                damaged.push(*number);
            }
            *known = damage;
        }
        damaged
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_further_damage_counts() {
        let damage = |lost_pins, warning: Option<&str>| Damage {
            lost_pins,
            warning: warning.map(str::to_owned),
        };
        let earlier = damage(2, Some("a"));
        let later = [(2, Some("a")), (1, None), (3, None), (2, Some("b"))];
        let exceeds = later.map(|(pins, warning)| damage(pins, warning).exceeds(&earlier));
        assert_eq!(exceeds, [false, false, true, true]);
    }
}
