//! Selects the next change of the Raft membership. [`next_change`] is a pure function of the
//! leader's view.
//!
//! The voters should be in different failure domains. Of two sets of voters, the better one has
//! fewer pairs of voters with a common label (`tag:` metrics). The number of pairs shows whether a
//! failure can cost the majority. Five voters in zones of 3, 1 and 1 have three pairs and can lose
//! the majority with one zone. Zones of 2, 2 and 1 have two pairs and cannot.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use ipfs_cluster_protocol::{
    id::{Incarnation, PeerId},
    limits::{LEARNERS_MAX, VOTERS_MAX},
};

use crate::raft::NodeId;

/// Members and Raft nodes, as the leader sees them.
#[derive(Debug, Clone)]
pub(crate) struct VoterView {
    pub(crate) leader: NodeId,
    /// Whether the leader is about to leave the cluster.
    pub(crate) leaving: bool,
    /// Members that leave the cluster once their pins have moved.
    pub(crate) removing: BTreeSet<PeerId>,
    /// Whether the leader may replace an available voter to spread the voters over failure domains.
    pub(crate) may_rebalance: bool,
    /// Whether an earlier change of the voters is incomplete.
    pub(crate) joint: bool,
    pub(crate) voters: BTreeSet<NodeId>,
    pub(crate) learners: BTreeSet<NodeId>,
    /// Current incarnations and labels of the members in the state.
    pub(crate) members: BTreeMap<PeerId, (Incarnation, BTreeMap<String, String>)>,
    /// Nodes that respond to the leader.
    pub(crate) healthy: BTreeSet<NodeId>,
    /// Nodes that have not responded for a long time.
    pub(crate) dead: BTreeSet<NodeId>,
    /// Nodes that have nearly all log entries.
    pub(crate) caught_up: BTreeSet<NodeId>,
}

/// Change of the Raft membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum VoterChange {
    /// Completes an earlier change of the voters.
    LeaveJoint,
    /// Starts to send the log to a member.
    AddLearner(NodeId),
    /// Removes a node that is not a member, or that is an earlier incarnation of a member.
    RemoveNode(NodeId),
    /// Replaces an earlier incarnation of a peer with the current one, in one change.
    ReplaceIncarnation { out: NodeId, with: NodeId },
    /// Replaces a voter with a learner, in one change. The replaced voter becomes a learner if it
    /// is a member.
    ReplaceVoter { out: NodeId, with: NodeId },
    /// Replaces an available voter to spread the voters over failure domains.
    RebalanceVoters { out: NodeId, with: NodeId },
    /// Turns learners into voters.
    AddVoters(BTreeSet<NodeId>),
    /// Turns voters into learners, or removes them if they are not members.
    RemoveVoters(BTreeSet<NodeId>),
    /// Transfers the leadership to a voter.
    TransferLeadership(NodeId),
}

impl VoterChange {
    /// Returns whether the change relies on the nodes that respond.
    pub(crate) fn needs_responses(&self) -> bool {
        !matches!(self, Self::LeaveJoint | Self::AddLearner(_))
    }
}

/// Returns the next change, or `None` if no change is necessary.
pub(crate) fn next_change(view: &VoterView) -> Option<VoterChange> {
    if view.joint {
        return Some(VoterChange::LeaveJoint);
    }
    if view.members.is_empty() {
        // The leader has not committed the first entries of a new cluster yet.
        return None;
    }
    view.leave_leadership()
        .or_else(|| view.remove_former_members())
        .or_else(|| view.add_missing_member())
        .or_else(|| view.adjust_voter_count())
        .or_else(|| view.replace_dead_voter())
        .or_else(|| view.rebalance_voters())
}

/// Returns the next change before the removal of a member, or `None` once the member has no vote.
/// The member keeps receiving the log, so that it learns of its removal.
pub(crate) fn withdraw_vote(view: &VoterView, peer: &PeerId) -> Option<VoterChange> {
    if view.joint {
        return Some(VoterChange::LeaveJoint);
    }
    let out = view.voters.iter().find(|id| id.peer() == peer)?;
    Some(match view.best_replacement(out) {
        Some(with) => VoterChange::ReplaceVoter {
            out: out.clone(),
            with,
        },
        // Two members have one voter. A step with two voters would need both of them.
        None if view.voters.len() == 3 && view.learners.is_empty() => {
            let others = view.voters.iter().filter(|id| **id != view.leader);
            VoterChange::RemoveVoters(others.cloned().collect())
        }
        None => VoterChange::RemoveVoters(view.voters_to_drop(out)),
    })
}

/// Returns the largest odd number up to `n`, or 0.
fn round_down_to_odd(n: usize) -> usize {
    if n == 0 { 0 } else { n - (n + 1) % 2 }
}

impl VoterView {
    /// Returns whether a majority of the voters responds.
    pub(crate) fn has_quorum(&self) -> bool {
        2 * self.voters.intersection(&self.healthy).count() > self.voters.len()
    }

    fn is_member(&self, id: &NodeId) -> bool {
        self.members
            .get(id.peer())
            .is_some_and(|(incarnation, _)| *incarnation == id.incarnation())
    }

    /// Returns whether a member responds and has nearly all log entries.
    fn can_vote(&self, id: &NodeId) -> bool {
        self.is_member(id) && self.healthy.contains(id) && self.caught_up.contains(id)
    }

    /// Returns the learners that could vote immediately.
    fn candidates(&self) -> Vec<&NodeId> {
        self.learners
            .iter()
            .filter(|id| self.can_vote(id))
            .collect()
    }

    fn is_removing(&self, id: &NodeId) -> bool {
        self.removing.contains(id.peer())
    }

    /// Transfers the leadership if the leader is about to leave the cluster, or leaves it later. In
    /// the latter case, the successor must stay. Members that all leave later would otherwise
    /// transfer the leadership in turns.
    fn leave_leadership(&self) -> Option<VoterChange> {
        if !self.leaving && !self.is_removing(&self.leader) {
            return None;
        }
        let to_staying = self.replace_leader(&|id| !self.is_removing(id));
        to_staying.or_else(|| self.replace_leader(&|_| self.leaving))
    }

    /// Transfers the leadership to a permitted successor. Without such a voter, a learner first
    /// gets a vote.
    fn replace_leader(&self, is_permitted: &dyn Fn(&NodeId) -> bool) -> Option<VoterChange> {
        let others = self.voters.iter().filter(|id| **id != self.leader);
        let mut successors = others.filter(|id| self.can_vote(id) && is_permitted(id));
        if let Some(to) = successors.next() {
            return Some(VoterChange::TransferLeadership(to.clone()));
        }
        let voters = self.voters.iter().collect();
        let with = self.best_learner_for(voters).filter(|id| is_permitted(id));
        let with = with?.clone();
        if self.voters.len() < VOTERS_MAX {
            return Some(VoterChange::AddVoters(BTreeSet::from([with])));
        }
        let others = self.voters.iter().filter(|id| **id != self.leader);
        let out = others.min_by_key(|id| self.healthy.contains(id))?.clone();
        Some(VoterChange::ReplaceVoter { out, with })
    }

    /// Removes the nodes of former members. Starts with learners and unavailable voters, because
    /// the removal of an available voter could cost the majority.
    fn remove_former_members(&self) -> Option<VoterChange> {
        let nodes = self.learners.iter().chain(&self.voters);
        let former = nodes.filter(|id| !self.is_member(id));
        let out =
            former.min_by_key(|id| (self.voters.contains(id), self.healthy.contains(id), *id))?;
        if let Some(with) = self.missing_incarnation(out) {
            let out = out.clone();
            return Some(VoterChange::ReplaceIncarnation { out, with });
        }
        if self.learners.contains(out) {
            return Some(VoterChange::RemoveNode(out.clone()));
        }
        if *out == self.leader {
            return self.replace_leader(&|_| true);
        }
        Some(match self.best_replacement(out) {
            Some(with) => VoterChange::ReplaceVoter {
                out: out.clone(),
                with,
            },
            None => {
                let dropped = self.voters_to_drop(out);
                match dropped.len() {
                    1 => VoterChange::RemoveNode(out.clone()),
                    _ => VoterChange::RemoveVoters(dropped),
                }
            }
        })
    }

    /// Returns the voters that lose their votes together with a voter that soon stops responding.
    /// If the remaining voters would have no majority, these are the unavailable ones. They get
    /// their votes back when they respond.
    fn voters_to_drop(&self, out: &NodeId) -> BTreeSet<NodeId> {
        let is_silent = |id: &&NodeId| *id != out && !self.healthy.contains(*id);
        let mut silent: BTreeSet<NodeId> = self.voters.iter().filter(is_silent).cloned().collect();
        let remaining = self.voters.len() - 1;
        if remaining > 2 * silent.len() {
            silent.clear();
        }
        silent.insert(out.clone());
        silent
    }

    /// Returns the current incarnation of this peer if it does not have the log yet.
    fn missing_incarnation(&self, out: &NodeId) -> Option<NodeId> {
        let (incarnation, _) = self.members.get(out.peer())?;
        let id = NodeId::new(out.peer().clone(), *incarnation);
        let known = self.voters.contains(&id) || self.learners.contains(&id);
        (!known).then_some(id)
    }

    /// Adds a member that does not receive the log yet.
    fn add_missing_member(&self) -> Option<VoterChange> {
        if self.voters.len() + self.learners.len() >= VOTERS_MAX + LEARNERS_MAX {
            return None;
        }
        self.members
            .iter()
            .map(|(peer, (incarnation, _))| NodeId::new(peer.clone(), *incarnation))
            .find(|id| !self.voters.contains(id) && !self.learners.contains(id))
            .map(VoterChange::AddLearner)
    }

    /// Adjusts the number of voters to 1, 3, 5 or 7.
    fn adjust_voter_count(&self) -> Option<VoterChange> {
        let have = self.voters.len();
        let target = round_down_to_odd(VOTERS_MAX.min(have + self.learners.len()));
        let reachable = round_down_to_odd(have + self.candidates().len()).min(target);
        if reachable > have {
            return Some(VoterChange::AddVoters(
                self.select_new_voters(reachable - have),
            ));
        }
        // While a voter is unavailable, the majority may need all others.
        if have > target && self.voters.is_subset(&self.healthy) {
            return Some(VoterChange::RemoveVoters(
                self.select_removed_voters(have - target),
            ));
        }
        None
    }

    /// Replaces a dead voter. Without a replacement, the voter stays.
    fn replace_dead_voter(&self) -> Option<VoterChange> {
        let out = self.voters.iter().find(|id| self.dead.contains(id))?;
        let with = self.best_replacement(out)?;
        Some(VoterChange::ReplaceVoter {
            out: out.clone(),
            with,
        })
    }
}

impl VoterView {
    /// Returns the number of pairs with a common label. Counts a pair once per label.
    fn shared_label_pairs(&self, ids: &[&NodeId]) -> usize {
        let mut seen: BTreeMap<(&str, &str), usize> = BTreeMap::new();
        let mut pairs = 0;
        for id in ids {
            let Some((_, labels)) = self.members.get(id.peer()) else {
                continue;
            };
            for (key, value) in labels {
                let before = seen.entry((key, value)).or_default();
                pairs += *before;
                *before += 1;
            }
        }
        pairs
    }

    /// Returns the learner that shares the fewest labels with these voters, or the first of
    /// several. Members that leave the cluster later come last.
    fn best_learner_for(&self, voters: Vec<&NodeId>) -> Option<&NodeId> {
        let candidates = self.candidates().into_iter();
        let free = candidates.filter(|id| !voters.contains(id));
        free.min_by_key(|id| {
            let mut with = voters.clone();
            with.push(*id);
            (self.is_removing(id), self.shared_label_pairs(&with))
        })
    }

    /// Returns the best learner to replace this voter.
    fn best_replacement(&self, out: &NodeId) -> Option<NodeId> {
        let rest = self.voters.iter().filter(|id| *id != out).collect();
        self.best_learner_for(rest).cloned()
    }

    /// Selects up to `count` learners. Each one is the best addition to the voters selected before
    /// it.
    fn select_new_voters(&self, count: usize) -> BTreeSet<NodeId> {
        let mut voters: Vec<&NodeId> = self.voters.iter().collect();
        let mut chosen = BTreeSet::new();
        for _ in 0..count {
            let Some(next) = self.best_learner_for(voters.clone()) else {
                break;
            };
            voters.push(next);
            chosen.insert(next.clone());
        }
        chosen
    }

    /// Selects up to `count` voters whose removal spreads the remaining voters best. Members that
    /// leave the cluster later come first. Never selects the leader. Of equal voters, selects the
    /// last one.
    fn select_removed_voters(&self, count: usize) -> BTreeSet<NodeId> {
        let mut voters: Vec<&NodeId> = self.voters.iter().collect();
        let mut chosen = BTreeSet::new();
        for _ in 0..count {
            let others = voters.iter().rev().filter(|id| ***id != self.leader);
            let next = others.copied().min_by_key(|id| {
                let rest: Vec<_> = voters.iter().copied().filter(|v| v != id).collect();
                (!self.is_removing(id), self.shared_label_pairs(&rest))
            });
            let Some(next) = next else { break };
            voters.retain(|v| *v != next);
            chosen.insert(next.clone());
        }
        chosen
    }

    /// Returns the replacement that spreads the voters best. All voters must be available, because
    /// the change is not urgent.
    fn rebalance_voters(&self) -> Option<VoterChange> {
        if !self.may_rebalance || !self.voters.iter().all(|id| self.can_vote(id)) {
            return None;
        }
        let voters: Vec<&NodeId> = self.voters.iter().collect();
        let current_pairs = self.shared_label_pairs(&voters);
        // At least one voter of each pair does not lead, so the leader can stay.
        let replaceable = voters.iter().filter(|out| ***out != self.leader);
        let changes = replaceable.filter_map(|out| {
            let mut changed: Vec<_> = voters.iter().copied().filter(|v| v != out).collect();
            let with = self.best_learner_for(changed.clone())?;
            if self.is_removing(with) {
                return None;
            }
            changed.push(with);
            Some((self.shared_label_pairs(&changed), *out, with))
        });
        let (pairs, out, with) = changes.min()?;
        (pairs < current_pairs).then(|| VoterChange::RebalanceVoters {
            out: out.clone(),
            with: with.clone(),
        })
    }
}
