//! Tests of members that are removed while they are unreachable, and of peers that are not members.

use std::{ops::RangeInclusive, sync::Arc, time::Duration};

use ipfs_cluster_protocol::{id::Incarnation, rpc::WriteError};
use ipfs_cluster_runtime::{member_watch::ClusterIdentity, net::Protocol};
use openraft::{raft::AppendEntriesRequest, vote::RaftVote};
use tokio::time::{Instant, sleep, timeout};

use super::cluster::{
    TIMEOUT, TestCluster, deadline, leader, must_pin, peer, stop_a_follower, wait,
};
use crate::{
    Consensus, Role,
    raft::{LeaderId, NodeId, TypeConfig, Vote, wire},
};

/// Waits until a peer has detected its removal.
async fn knows_it_was_removed(c: &Consensus) {
    let own = c.0.streams.local();
    let mut members = c.members();
    let gone = members.wait_for(|list| !list.members.contains_key(&own));
    timeout(TIMEOUT, gone).await.unwrap().unwrap();
}

#[tokio::test]
async fn peer_removed_before_receiving_log_detects_removal() {
    let cluster = TestCluster::new();
    let first = cluster.open(1).await;
    first.form_cluster().await.unwrap();
    let second = cluster.open(2).await;
    cluster.net.cut(&peer(2), Protocol::RaftAppend);
    second.join_cluster(&[peer(1)], deadline()).await.unwrap();
    assert!(second.members().borrow().members.contains_key(&peer(2)));
    first
        .remove_member(peer(2), true, deadline())
        .await
        .unwrap();
    knows_it_was_removed(&second).await;
    assert_eq!(second.status().borrow().applied.0, 0);
}

#[tokio::test]
async fn peer_removed_while_down_detects_removal_on_restart() {
    let cluster = TestCluster::new();
    let mut peers = cluster.start(3).await;
    let (n, who) = stop_a_follower(&mut peers).await;
    let first_leader = leader(&peers);
    first_leader
        .remove_member(who.clone(), true, deadline())
        .await
        .unwrap();
    wait(first_leader, |s| {
        !s.voters.contains(&who) && !s.learners.contains(&who)
    })
    .await;
    let back = cluster.open(n).await;
    knows_it_was_removed(&back).await;
    // The other peers are still members.
    for p in &peers {
        let list = p.members().borrow().clone();
        assert!(list.members.contains_key(&p.0.streams.local()));
    }
    must_pin(leader(&peers), 9).await;
}

/// Sends a heartbeat as `leader` and returns whether the receiver closes the stream without a
/// response.
async fn is_rejected(cluster: &TestCluster, leader: u64, term: u64, to: &Consensus) -> bool {
    let identity = to.identity().unwrap();
    let streams = cluster.net.connect(&peer(leader));
    let incarnation = Incarnation(77);
    streams.members().send_modify(|list| {
        Arc::make_mut(list).identity = Some(ClusterIdentity {
            incarnation,
            ..identity
        });
    });
    let own = to.0.streams.local();
    let stream = streams.open(&own, Protocol::RaftAppend).await;
    let leader_id = LeaderId {
        term,
        voted_for: NodeId::new(peer(leader), incarnation),
    };
    let request = AppendEntriesRequest::<TypeConfig> {
        vote: Vote::from_leader_id(leader_id, true),
        prev_log_id: None,
        leader_commit: None,
        entries: Vec::new(),
    };
    let message = wire::RaftMessage {
        from: incarnation,
        to: identity.incarnation,
        body: wire::AppendRequest::from(request),
    };
    let mut stream = stream.unwrap();
    stream.send_msg(&message).await.unwrap();
    !matches!(stream.recv().await, Ok(Some(_)))
}

#[tokio::test]
async fn unadmitted_peer_cannot_lead() {
    let cluster = TestCluster::new();
    let peers = cluster.start(3).await;
    let before = leader(&peers).status().borrow().clone();
    for p in &peers {
        assert!(is_rejected(&cluster, 9, 1000, p).await);
        assert_eq!(p.status().borrow().term, before.term);
    }
    must_pin(leader(&peers), 1).await;
}

#[tokio::test]
async fn unknown_member_needs_confirmation_and_plausible_term() {
    let cluster = TestCluster::new();
    let peers = cluster.start(2).await;
    let (first, second) = (&peers[0], &peers[1]);
    assert!(is_rejected(&cluster, 9, 0, second).await);
    // Only the first peer knows about the admission.
    first.0.members.send_modify(|list| {
        let members = &mut Arc::make_mut(list).members;
        members.insert(peer(9), Incarnation(77));
    });
    assert!(!is_rejected(&cluster, 9, 0, second).await);
    assert!(is_rejected(&cluster, 9, u64::MAX, second).await);
    must_pin(first, 1).await;
}

/// Removes the leader, which stops as soon as it has applied the removal. The others must still
/// write.
async fn remove_leader(cluster: &TestCluster, mut peers: Vec<Consensus>) {
    let size = peers.len();
    let at = peers
        .iter()
        .position(|p| p.status().borrow().role == Role::Leader);
    let removed = peers.remove(at.unwrap());
    let who = removed.0.streams.local();
    let own = removed.remove_member(who.clone(), true, deadline()).await;
    assert!(matches!(own, Err(WriteError::NotLeader { .. })), "{own:?}");
    assert!(removed.resign_leadership(deadline()).await, "{size} peers");
    let end = deadline();
    let next = loop {
        let leads = |p: &&Consensus| p.status().borrow().is_leader();
        if let Some(next) = peers.iter().find(leads)
            && next
                .remove_member(who.clone(), true, deadline())
                .await
                .is_ok()
        {
            break next;
        }
        assert!(Instant::now() < end, "{size} peers");
        sleep(Duration::from_millis(20)).await;
    };
    knows_it_was_removed(&removed).await;
    timeout(TIMEOUT, removed.wait_for_end_of_vote())
        .await
        .unwrap();
    cluster.net.silence(&who);
    removed.stop().await;
    must_pin(next, 77).await;
    wait(next, |s| {
        !s.voters.contains(&who) && !s.learners.contains(&who)
    })
    .await;
    must_pin(next, 78).await;
}

#[tokio::test]
async fn removal_right_after_crashes_keeps_quorum() {
    for size in [3, 5, 7] {
        let cluster = TestCluster::new();
        let peers = cluster.start(size).await;
        let first = leader(&peers);
        let is_follower = |p: &&Consensus| p.0.streams.local() != first.0.streams.local();
        let followers: Vec<&Consensus> = peers.iter().filter(is_follower).collect();
        let (crashed, running) = followers.split_at(followers.len() / 2);
        for peer in crashed {
            cluster.net.silence(&peer.0.streams.local());
        }
        let removed = running[0].0.streams.local();
        let removal = first.remove_member(removed.clone(), false, deadline());
        removal.await.unwrap();
        cluster.net.silence(&removed);
        must_pin(first, 1).await;
    }
}

#[tokio::test]
async fn leader_of_up_to_five_can_be_removed() {
    remove_leaders(2..=5).await;
}

#[tokio::test]
async fn leader_of_six_or_seven_can_be_removed() {
    remove_leaders(6..=7).await;
}

#[tokio::test]
async fn leader_of_eight_can_be_removed() {
    remove_leaders(8..=8).await;
}

/// Removes the leader from a cluster of each size.
async fn remove_leaders(sizes: RangeInclusive<u64>) {
    for size in sizes {
        let cluster = TestCluster::new();
        let peers = cluster.start(size).await;
        remove_leader(&cluster, peers).await;
    }
}

#[tokio::test]
async fn leader_can_be_removed_while_voter_is_down() {
    let cluster = TestCluster::new();
    let mut peers = cluster.start(3).await;
    stop_a_follower(&mut peers).await;
    remove_leader(&cluster, peers).await;
}
