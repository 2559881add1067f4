//! Elections after the loss of a leader. openraft's own election timeout is longer than the limits
//! here.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use futures::future::join_all;
use ipfs_cluster_runtime::{env::real, net::Protocol};
use tokio::time::{sleep, timeout};

use super::cluster::{TestCluster, deadline, leader, must_pin};
use crate::{
    Consensus, Role,
    files::ConsensusFiles,
    raft::{state_machine::apply_batch, wire},
    storage::{StateStore, StateStoreOptions},
};

/// Upper limit for an election. openraft's leader lease lasts for 5 s.
const ELECTION_MAX: Duration = Duration::from_secs(4);

/// Removes the leader from `peers`, once the others can replace it.
async fn take_leader(peers: &mut Vec<Consensus>) -> Consensus {
    let at = peers
        .iter()
        .position(|p| p.status().borrow().role == Role::Leader);
    let leader = peers.remove(at.unwrap());
    drop(leader.running().unwrap().membership_change.lock().await);
    let done = must_pin(&leader, 0).await;
    for p in peers {
        p.wait_applied(done.index, deadline()).await.unwrap();
    }
    leader
}

async fn wait_for_other_leader(peers: &[Consensus], old: &Consensus) {
    let old = old.0.streams.local();
    let all = join_all(peers.iter().map(async |p| {
        let mut status = p.status();
        let elected = status.wait_for(|s| s.leader.as_ref().is_some_and(|l| *l != old));
        elected.await.unwrap().leader.clone()
    }));
    let elected = timeout(ELECTION_MAX, all)
        .await
        .expect("a new leader in time");
    assert!(elected.iter().all(|l| *l == elected[0]));
}

#[tokio::test]
async fn crashed_leader_is_replaced_promptly() {
    let cluster = TestCluster::new();
    let mut peers = cluster.start(3).await;
    let old = take_leader(&mut peers).await;
    old.0.accept_tasks.lock().abort_all();
    old.stop().await;
    wait_for_other_leader(&peers, &old).await;
    must_pin(leader(&peers), 1).await;
}

#[tokio::test]
async fn new_leader_omits_entries_that_followers_have() {
    let cluster = TestCluster::new();
    let mut peers = cluster.start(3).await;
    for batch in 0..40 {
        join_all((1..=100).map(|n| must_pin(leader(&peers), batch * 100 + n))).await;
    }
    let old = take_leader(&mut peers).await;
    let sent = || {
        let ids = peers.iter().map(|p| p.0.streams.local());
        let meters = ids.map(|id| cluster.net.meter(&id, Protocol::RaftAppend));
        meters.map(|m| m.written.load(Relaxed)).sum::<usize>()
    };
    let log_bytes = sent() / 2;
    old.0.accept_tasks.lock().abort_all();
    old.stop().await;
    let before = sent();
    wait_for_other_leader(&peers, &old).await;
    must_pin(leader(&peers), 1).await;
    let again = sent() - before;
    assert!(again < log_bytes / 10, "{again} of {log_bytes} bytes");
}

/// The connections to a frozen leader remain open.
#[tokio::test]
async fn silent_leader_is_replaced_promptly() {
    let cluster = TestCluster::new();
    let mut peers = cluster.start(3).await;
    let old = take_leader(&mut peers).await;
    old.stop().await;
    wait_for_other_leader(&peers, &old).await;
    must_pin(leader(&peers), 1).await;
}

#[tokio::test]
async fn connection_resets_do_not_depose_live_leader() {
    let cluster = TestCluster::new();
    let peers = cluster.start(3).await;
    must_pin(leader(&peers), 1).await;
    let before = leader(&peers).status().borrow().clone();
    for _ in 0..30 {
        cluster.net.disconnect(before.leader.as_ref().unwrap());
        sleep(Duration::from_millis(50)).await;
    }
    for p in &peers {
        let now = p.status().borrow().clone();
        assert_eq!((now.term, now.leader), (before.term, before.leader.clone()));
    }
}

#[tokio::test]
async fn repeated_entries_are_rejected_and_state_opens() {
    let cluster = TestCluster::new();
    // The second start begins with an entry without commands.
    for n in 1..=2 {
        let one = cluster.open(1).await;
        one.form_cluster().await.unwrap();
        must_pin(&one, n).await;
        one.shutdown().await;
    }
    let files = ConsensusFiles::open(&real::env(), &cluster.peer_dir(1)).await;
    let records = files.unwrap().log.read(0, u64::MAX, usize::MAX).await;
    let entries = records.unwrap().into_iter().map(wire::from_record);
    let entries: Vec<_> = entries.collect::<Result<_, _>>().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let (env, path) = (real::env(), dir.path().join("state.redb"));
    let open = || StateStore::open(&env, path.clone(), StateStoreOptions::default());
    let store = open().await.unwrap();
    apply_batch(&store, entries.clone()).await.unwrap();
    let position = store.position();
    for repeated in &entries {
        let repeated = apply_batch(&store, vec![repeated.clone()]).await;
        assert!(
            repeated
                .unwrap_err()
                .to_string()
                .contains("already contains")
        );
    }
    store.close().await.unwrap();
    drop(store);
    assert_eq!(open().await.unwrap().position(), position);
}
