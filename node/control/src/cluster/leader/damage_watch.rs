//! Notices when a member reports new damage. The bad block can belong to any copy that the member has confirmed.

use std::collections::BTreeMap;

use ipfs_cluster_protocol::{id::MemberNo, state::Member, time::Timestamp};

use super::Leader;

/// Members that confirm copies.
#[derive(Debug, Default)]
pub(crate) struct DamageWatch {
    /// Last damage of each member. A member keeps its confirmations during an outage, so its entry stays, too.
    damaged_at: BTreeMap<MemberNo, Option<Timestamp>>,
    /// Members whose confirmations count now.
    counted: Vec<MemberNo>,
}

impl DamageWatch {
    /// Sets the members whose confirmations count. Returns those that have to repeat them.
    pub(crate) fn update<'a>(
        &mut self,
        leader: &Leader,
        members: impl IntoIterator<Item = &'a Member>,
    ) -> Vec<MemberNo> {
        self.counted.clear();
        let mut outdated = Vec::new();
        for member in members {
            let at = damaged_at(leader, member);
            let earlier = self.damaged_at.insert(member.number, at);
            if earlier.is_some_and(|earlier| earlier != at) {
                outdated.push(member.number);
            }
            self.counted.push(member.number);
        }
        outdated
    }

    /// Returns whether all counted members are among `members`, and have reported no damage since the update.
    pub(super) fn is_current(&self, leader: &Leader, members: &[Member]) -> bool {
        self.counted.iter().all(|number| {
            let member = members.iter().find(|member| member.number == *number);
            member.map(|member| damaged_at(leader, member)) == self.damaged_at.get(number).copied()
        })
    }
}

fn damaged_at(leader: &Leader, member: &Member) -> Option<Timestamp> {
    leader.0.monitor.report_of(&member.peer).damaged_at
}
