mod closed_loop;

use std::collections::{BTreeMap, BTreeSet};

use ipfs_cluster_protocol::id::Incarnation;

use super::{VoterChange, VoterView, next_change, round_down_to_odd, withdraw_vote};
use crate::raft::NodeId;

fn ids(ns: &[u64]) -> BTreeSet<NodeId> {
    ns.iter().map(|n| NodeId::from(*n)).collect()
}

fn view(voters: &[u64], learners: &[u64]) -> VoterView {
    let all: BTreeSet<_> = ids(voters).union(&ids(learners)).cloned().collect();
    let members = all
        .iter()
        .map(|id| (id.peer().clone(), (id.incarnation(), BTreeMap::new())));
    VoterView {
        leader: NodeId::from(voters[0]),
        leaving: false,
        removing: BTreeSet::new(),
        may_rebalance: true,
        joint: false,
        voters: ids(voters),
        learners: ids(learners),
        members: members.collect(),
        healthy: all.clone(),
        dead: BTreeSet::new(),
        caught_up: all,
    }
}

#[test]
fn voters_are_added_to_reach_odd_number() {
    assert_eq!(
        (0..6).map(round_down_to_odd).collect::<Vec<_>>(),
        [0, 1, 1, 3, 3, 5]
    );
    assert_eq!(next_change(&view(&[1], &[])), None);
    assert_eq!(next_change(&view(&[1], &[2])), None);
    let three = next_change(&view(&[1], &[2, 3]));
    assert_eq!(three, Some(VoterChange::AddVoters(ids(&[2, 3]))));
    assert_eq!(next_change(&view(&[1, 2, 3], &[4])), None);
    let again = next_change(&view(&[1, 2], &[4]));
    assert_eq!(again, Some(VoterChange::AddVoters(ids(&[4]))));
    assert_eq!(next_change(&view(&[1, 2, 3, 4, 5, 6, 7], &[8, 9])), None);
}

#[test]
fn lagging_or_unhealthy_learner_gets_no_vote() {
    let mut v = view(&[1], &[2, 3]);
    v.caught_up.remove(&NodeId::from(3));
    assert_eq!(next_change(&v), None);
    let mut v = view(&[1], &[2, 3]);
    v.healthy.remove(&NodeId::from(2));
    assert_eq!(next_change(&v), None);
}

#[test]
fn healthy_second_voter_of_two_becomes_learner() {
    assert_eq!(
        next_change(&view(&[1, 2], &[])),
        Some(VoterChange::RemoveVoters(ids(&[2])))
    );
    let mut v = view(&[1, 2], &[]);
    v.healthy.remove(&NodeId::from(2));
    assert_eq!(next_change(&v), None);
}

#[test]
fn dead_voter_is_replaced_only_by_healthy_learner() {
    let mut v = view(&[1, 2, 3], &[4]);
    v.dead = ids(&[3]);
    v.healthy.remove(&NodeId::from(3));
    let (out, with) = (NodeId::from(3), NodeId::from(4));
    assert_eq!(
        next_change(&v),
        Some(VoterChange::ReplaceVoter { out, with })
    );
    v.healthy.remove(&NodeId::from(4));
    assert_eq!(next_change(&v), None);
}

#[test]
fn joint_config_is_left_before_other_changes() {
    let mut v = view(&[1, 2], &[3]);
    v.joint = true;
    assert_eq!(next_change(&v), Some(VoterChange::LeaveJoint));
}

#[test]
fn removed_member_leaves_consensus() {
    let mut v = view(&[1, 2, 3], &[4]);
    v.members.remove(NodeId::from(2).peer());
    let (out, with) = (NodeId::from(2), NodeId::from(4));
    assert_eq!(
        next_change(&v),
        Some(VoterChange::ReplaceVoter { out, with })
    );
    let mut v = view(&[1, 2, 3], &[4]);
    v.members.remove(NodeId::from(4).peer());
    assert_eq!(
        next_change(&v),
        Some(VoterChange::RemoveNode(NodeId::from(4)))
    );
    // Without the vote of the unavailable voter, the remaining one is a majority.
    let mut v = view(&[1, 2, 3], &[]);
    v.members.remove(NodeId::from(2).peer());
    v.healthy.remove(&NodeId::from(3));
    assert_eq!(
        next_change(&v),
        Some(VoterChange::RemoveVoters(ids(&[2, 3])))
    );
    // The removal of the unavailable voter needs the vote of the other former member.
    let mut v = view(&[1, 2, 3], &[]);
    v.members.remove(NodeId::from(2).peer());
    v.members.remove(NodeId::from(3).peer());
    v.healthy.remove(&NodeId::from(3));
    assert_eq!(
        next_change(&v),
        Some(VoterChange::RemoveNode(NodeId::from(3)))
    );
    let mut v = view(&[1, 2, 3], &[]);
    v.members.remove(NodeId::from(1).peer());
    assert_eq!(
        next_change(&v),
        Some(VoterChange::TransferLeadership(NodeId::from(2)))
    );
}

#[test]
fn new_incarnation_replaces_old_one() {
    let mut v = view(&[1, 2, 3], &[]);
    let out = NodeId::from(3);
    let with = NodeId::new(out.peer().clone(), Incarnation(40));
    let present = (Incarnation(40), BTreeMap::new());
    v.members.insert(out.peer().clone(), present);
    let renew = VoterChange::ReplaceIncarnation {
        out: out.clone(),
        with: with.clone(),
    };
    assert_eq!(next_change(&v), Some(renew));
    v.learners.insert(with);
    assert_eq!(next_change(&v), Some(VoterChange::RemoveNode(out)));
}

fn zones(mut v: VoterView, zones: &[(u64, &str)]) -> VoterView {
    for (n, zone) in zones {
        let labels = BTreeMap::from([("tag:zone".to_owned(), (*zone).to_owned())]);
        let row = v.members.get_mut(NodeId::from(*n).peer()).unwrap();
        row.1 = labels;
    }
    v
}

#[test]
fn vote_moves_to_zone_without_voter() {
    let spread = [(1, "a"), (2, "a"), (3, "b"), (4, "c")];
    let v = zones(view(&[1, 2, 3], &[4]), &spread);
    let (out, with) = (NodeId::from(2), NodeId::from(4));
    assert_eq!(
        next_change(&v),
        Some(VoterChange::RebalanceVoters { out, with })
    );
    // The leader waits after the previous replacement, and while a voter is unavailable.
    let mut soon = v.clone();
    soon.may_rebalance = false;
    assert_eq!(next_change(&soon), None);
    let mut unavailable = v;
    unavailable.healthy.remove(&NodeId::from(3));
    assert_eq!(next_change(&unavailable), None);
    // No replacement improves the distribution.
    let even = [(1, "a"), (2, "b"), (3, "c"), (4, "c")];
    assert_eq!(next_change(&zones(view(&[1, 2, 3], &[4]), &even)), None);
}

#[test]
fn zones_get_voters_before_dead_voter_is_replaced() {
    let all = [(1, "a"), (2, "a"), (3, "b"), (4, "c")];
    let v = zones(view(&[1], &[2, 3, 4]), &all);
    assert_eq!(next_change(&v), Some(VoterChange::AddVoters(ids(&[3, 4]))));
    let all = [(1, "a"), (2, "b"), (3, "c"), (4, "a"), (5, "c")];
    let mut v = zones(view(&[1, 2, 3], &[4, 5]), &all);
    v.dead = ids(&[3]);
    v.healthy = ids(&[1, 2, 5, 4]);
    // The leader adds voters before it replaces one.
    assert_eq!(next_change(&v), Some(VoterChange::AddVoters(ids(&[4, 5]))));
    v.learners = ids(&[5]);
    v.members.remove(NodeId::from(4).peer());
    let (out, with) = (NodeId::from(3), NodeId::from(5));
    assert_eq!(
        next_change(&v),
        Some(VoterChange::ReplaceVoter { out, with })
    );
}

#[test]
fn leaving_leader_adds_voters_or_hands_over() {
    let mut v = view(&[1], &[2]);
    v.leaving = true;
    assert_eq!(next_change(&v), Some(VoterChange::AddVoters(ids(&[2]))));
    let mut v = view(&[1, 2, 3], &[]);
    v.leaving = true;
    v.caught_up.remove(&NodeId::from(2));
    assert_eq!(
        next_change(&v),
        Some(VoterChange::TransferLeadership(NodeId::from(3)))
    );
    // With the maximum number of voters, the leader replaces an unavailable one.
    let mut v = view(&[1, 2, 3, 4, 5, 6, 7], &[8]);
    v.leaving = true;
    v.caught_up = ids(&[1, 8]);
    v.healthy.remove(&NodeId::from(5));
    let (out, with) = (NodeId::from(5), NodeId::from(8));
    assert_eq!(
        next_change(&v),
        Some(VoterChange::ReplaceVoter { out, with })
    );
    // The same applies to a removed leader that is the only voter.
    let mut v = view(&[1], &[2]);
    v.members.remove(NodeId::from(1).peer());
    assert_eq!(next_change(&v), Some(VoterChange::AddVoters(ids(&[2]))));
}

/// Marks peers that leave the cluster once their pins have moved.
fn removing(mut v: VoterView, ns: &[u64]) -> VoterView {
    v.removing = ids(ns).iter().map(|id| id.peer().clone()).collect();
    v
}

#[test]
fn removed_leader_hands_over_to_staying_member() {
    let transfer = |n: u64| Some(VoterChange::TransferLeadership(NodeId::from(n)));
    let three = view(&[1, 2, 3], &[]);
    assert_eq!(next_change(&removing(three.clone(), &[1])), transfer(2));
    assert_eq!(next_change(&removing(three.clone(), &[1, 2])), transfer(3));
    // Leaders would transfer the leadership in turns.
    assert_eq!(next_change(&removing(three, &[1, 2, 3])), None);
    let two = removing(view(&[1], &[2]), &[1]);
    assert_eq!(next_change(&two), Some(VoterChange::AddVoters(ids(&[2]))));
    assert_eq!(next_change(&removing(view(&[1], &[2]), &[1, 2])), None);
    // A leader that stops needs any successor.
    let mut v = removing(view(&[1, 2], &[]), &[1, 2]);
    v.leaving = true;
    assert_eq!(next_change(&v), transfer(2));
}

#[test]
fn vote_ends_before_removal() {
    let withdraw = |v: &VoterView, n: u64| withdraw_vote(v, NodeId::from(n).peer());
    let remove = |ns: &[u64]| Some(VoterChange::RemoveVoters(ids(ns)));
    assert_eq!(withdraw(&view(&[1], &[2]), 2), None);
    assert_eq!(withdraw(&view(&[1, 2], &[]), 2), remove(&[2]));
    assert_eq!(withdraw(&view(&[1, 2, 3], &[]), 2), remove(&[2, 3]));
    assert_eq!(withdraw(&view(&[1, 2, 3, 4, 5], &[]), 2), remove(&[2]));
    let (out, with) = (NodeId::from(2), NodeId::from(4));
    let replaced = Some(VoterChange::ReplaceVoter { out, with });
    assert_eq!(withdraw(&view(&[1, 2, 3], &[4]), 2), replaced);
    // The leader becomes the only voter while the third voter is down.
    let mut v = view(&[1, 2, 3], &[]);
    v.healthy.remove(&NodeId::from(3));
    assert_eq!(withdraw(&v, 2), remove(&[2, 3]));
    v.joint = true;
    assert_eq!(withdraw(&v, 2), Some(VoterChange::LeaveJoint));
}
