//! Tests of clusters with real files and an in-memory network.

use std::{path::PathBuf, time::Duration};

use futures::future::join_all;
use ipfs_cluster_protocol::{
    command::{Command, IfRev, Session},
    id::{Boot, PeerId},
    join::{JoinRequest, JoinResponse, JoiningPeer},
    pin::{PinMode, PinSpec, PinType, Replication},
    rpc::WriteError,
    state::{Table, query},
};
use ipfs_cluster_runtime::env::real;
use ipfs_cluster_tests::stubs::{cid, log::Log};
use openraft::async_runtime::WatchReceiver;
use tempfile::TempDir;
use tokio::{
    sync::oneshot,
    time::{Instant, timeout},
};

use super::memory_net::MemoryNet;
use crate::{
    Committed, Consensus, ConsensusConfig, Role, membership::admission::send_request, raft::NodeId,
};

pub(super) const TIMEOUT: Duration = Duration::from_secs(20);

/// Peers of one test.
pub(super) struct TestCluster {
    pub(super) net: MemoryNet,
    dir: TempDir,
}

pub(super) fn peer(n: u64) -> PeerId {
    NodeId::from(n).peer().clone()
}

pub(super) fn deadline() -> Instant {
    Instant::now() + TIMEOUT
}

pub(super) fn pin(n: u32) -> Command {
    Command::Pin {
        spec: PinSpec {
            cid: cid(n),
            name: format!("pin {n}"),
            mode: PinMode::Recursive,
            pin_type: PinType::Data,
            replication: Replication::Everywhere,
            user_allocations: Vec::new(),
            expire_at: None,
            metadata: Default::default(),
            pin_update: None,
            origins: Vec::new(),
            shard_size: 0,
            size: 0,
            related_cid: None,
        },
        allocations: Vec::new(),
        if_rev: IfRev::Any,
    }
}

impl TestCluster {
    pub(super) fn new() -> Self {
        Self {
            net: MemoryNet::default(),
            dir: tempfile::tempdir().unwrap(),
        }
    }

    pub(super) fn peer_dir(&self, n: u64) -> PathBuf {
        self.dir.path().join(n.to_string())
    }

    pub(super) async fn open(&self, n: u64) -> Consensus {
        let config = ConsensusConfig {
            config_dir: self.peer_dir(n),
            peer_name: format!("peer {n}"),
            log_bytes_min: super::super::LOG_BYTES_MIN,
        };
        Consensus::open(config, real::env(), self.net.connect(&peer(n)))
            .await
            .unwrap()
    }

    /// Starts a cluster with the members 1 to `n`.
    pub(super) async fn start(&self, n: u64) -> Vec<Consensus> {
        let mut peers = vec![self.open(1).await];
        peers[0].form_cluster().await.unwrap();
        for i in 2..=n {
            let joining = self.open(i).await;
            joining.join_cluster(&[peer(1)], deadline()).await.unwrap();
            peers.push(joining);
        }
        let voters = usize::try_from(n - (n + 1) % 2).unwrap();
        for p in &peers {
            wait(p, |s| {
                s.voters.len() == voters && !s.recovering && s.leader.is_some()
            })
            .await;
        }
        peers
    }
}

pub(super) async fn wait(c: &Consensus, condition: impl Fn(&crate::RaftStatus) -> bool) {
    let mut status = c.status();
    if timeout(TIMEOUT, status.wait_for(|s| condition(s)))
        .await
        .is_err()
    {
        panic!("not in time: {:?}", c.status().borrow());
    }
}

pub(super) async fn propose(c: &Consensus, command: Command) -> Result<Committed, WriteError> {
    let number = c.sessions().next();
    c.propose(number.session(), command, deadline()).await
}

/// Pins a CID like `Cluster::write`, which retries while a new leader has no quorum yet.
pub(super) async fn must_pin(c: &Consensus, n: u32) -> Committed {
    let deadline = deadline();
    loop {
        match propose(c, pin(n)).await {
            Err(WriteError::NotLeader { leader: None }) if Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            committed => return committed.unwrap(),
        }
    }
}

pub(super) async fn is_pinned(c: &Consensus, n: u32) -> bool {
    let found = c.state().read(move |s| query::pin_by_cid(s, &cid(n)));
    found.await.unwrap().is_some()
}

/// Stops one of the followers of [`TestCluster::start`]. Returns its number and its ID.
pub(super) async fn stop_a_follower(peers: &mut Vec<Consensus>) -> (u64, PeerId) {
    let follows = |p: &Consensus| p.status().borrow().role != Role::Leader;
    let stopped = peers.remove(peers.iter().position(follows).unwrap());
    let who = stopped.0.streams.local();
    stopped.shutdown().await;
    let n = (1..).find(|n| peer(*n) == who).unwrap();
    (n, who)
}

pub(super) fn leader(peers: &[Consensus]) -> &Consensus {
    let leads = |p: &&Consensus| p.status().borrow().role == Role::Leader;
    peers.iter().find(leads).unwrap()
}

#[tokio::test]
async fn single_peer_keeps_cluster_and_pins_after_restart() {
    let cluster = TestCluster::new();
    let first = cluster.open(1).await;
    let identity = first.form_cluster().await.unwrap();
    let done = must_pin(&first, 1).await;
    assert!(is_pinned(&first, 1).await);
    first.shutdown().await;
    drop(first);
    let again = cluster.open(1).await;
    assert_eq!(again.identity(), Some(identity));
    assert_eq!(again.form_cluster().await.unwrap(), identity);
    again.wait_applied(done.index, deadline()).await.unwrap();
    wait(&again, |s| !s.recovering).await;
    assert!(is_pinned(&again, 1).await);
    must_pin(&again, 2).await;
}

#[tokio::test]
async fn concurrent_commands_share_entries_with_separate_outcomes() {
    let cluster = TestCluster::new();
    let first = cluster.open(1).await;
    first.form_cluster().await.unwrap();
    let before = must_pin(&first, 0).await;
    let all = join_all((1..=500).map(|n| propose(&first, pin(n)))).await;
    let mut revs = std::collections::BTreeSet::new();
    let mut last = before.index;
    for done in all {
        let done = done.unwrap();
        revs.insert(done.rev);
        last = last.max(done.index);
    }
    assert_eq!(revs.len(), 500);
    let entries = last.0 - before.index.0;
    assert!(entries <= 20, "{entries} entries for 500 commands");
}

#[tokio::test]
async fn three_peers_keep_writing_after_leader_loss() {
    let cluster = TestCluster::new();
    let mut peers = cluster.start(3).await;
    let done = must_pin(leader(&peers), 1).await;
    for p in &peers {
        p.wait_applied(done.index, deadline()).await.unwrap();
        assert!(is_pinned(p, 1).await);
        assert!(p.read_barrier(deadline()).await.unwrap() >= done.index);
    }
    let at = peers
        .iter()
        .position(|p| p.status().borrow().role == Role::Leader)
        .unwrap();
    let gone = peers.remove(at);
    let old = gone.status().borrow().leader.clone();
    gone.shutdown().await;
    for p in &peers {
        wait(p, |s| s.leader.is_some() && s.leader != old).await;
    }
    let done = must_pin(leader(&peers), 2).await;
    for p in &peers {
        p.wait_applied(done.index, deadline()).await.unwrap();
        assert!(is_pinned(p, 2).await);
    }
}

#[tokio::test]
async fn leader_without_quorum_rejects_writes() {
    let cluster = TestCluster::new();
    let mut peers = cluster.start(3).await;
    stop_a_follower(&mut peers).await;
    stop_a_follower(&mut peers).await;
    let leader = &peers[0];
    // Until the leader detects the loss, it accepts writes whose outcome remains unknown.
    let rejection = async {
        loop {
            let number = leader.sessions().next();
            let soon = Instant::now() + Duration::from_millis(100);
            match leader.propose(number.session(), pin(1), soon).await {
                Err(WriteError::Unknown(_)) => {}
                result => return result,
            }
        }
    };
    let rejected = timeout(TIMEOUT, rejection).await.unwrap();
    assert_eq!(rejected, Err(WriteError::NotLeader { leader: None }));
    let last = leader.status().borrow().last_index;
    assert!(propose(leader, pin(2)).await.is_err());
    assert_eq!(leader.status().borrow().last_index, last);
}

#[tokio::test]
async fn follower_rejects_proposal_and_names_leader() {
    let cluster = TestCluster::new();
    let peers = cluster.start(3).await;
    let status = peers[0].status().borrow().clone();
    let follower = peers
        .iter()
        .find(|p| p.status().borrow().role != Role::Leader)
        .unwrap();
    let refused = propose(follower, pin(1)).await;
    let leader = status.leader;
    assert_eq!(refused, Err(WriteError::NotLeader { leader }));
}

#[tokio::test]
async fn removed_follower_leaves_consensus() {
    let cluster = TestCluster::new();
    let peers = cluster.start(3).await;
    let out = peers
        .iter()
        .find(|p| p.status().borrow().role != Role::Leader)
        .unwrap();
    let out = out.0.streams.local();
    let leader = leader(&peers);
    leader
        .remove_member(out.clone(), true, deadline())
        .await
        .unwrap();
    wait(leader, |s| {
        !s.voters.contains(&out) && !s.learners.contains(&out)
    })
    .await;
    // The two remaining members are a voter and a learner.
    wait(leader, |s| s.voters.len() == 1 && s.learners.len() == 1).await;
    must_pin(leader, 5).await;
}

#[tokio::test]
async fn only_voter_hands_over_and_can_be_removed() {
    let cluster = TestCluster::new();
    let peers = cluster.start(2).await;
    let (first, second) = (&peers[0], &peers[1]);
    wait(first, |s| s.role == Role::Leader && s.voters.len() == 1).await;
    assert!(first.resign_leadership(deadline()).await);
    wait(second, |s| s.role == Role::Leader).await;
    second
        .remove_member(peer(1), true, deadline())
        .await
        .unwrap();
    second
        .wait_until_removed(&peer(1), deadline())
        .await
        .unwrap();
    // The second peer no longer needs the first one.
    first.shutdown().await;
    must_pin(second, 9).await;
    assert_eq!(second.members().borrow().members.len(), 1);
}

#[tokio::test]
async fn join_via_peer_without_cluster_fails_promptly() {
    let cluster = TestCluster::new();
    let (outsider, joining) = (cluster.open(1).await, cluster.open(2).await);
    let started = Instant::now();
    let soon = Instant::now() + Duration::from_millis(300);
    let refused = joining.join_cluster(&[peer(1)], soon).await.unwrap_err();
    assert!(started.elapsed() < Duration::from_secs(2), "{refused}");
    let text = refused.to_string();
    assert!(text.contains("has not joined a cluster yet"), "{text}");
    // After it has formed a cluster, the peer admits others.
    outsider.form_cluster().await.unwrap();
    joining.join_cluster(&[peer(1)], deadline()).await.unwrap();
}

#[tokio::test]
async fn simultaneous_shutdown_finishes_within_2500_ms() {
    let cluster = TestCluster::new();
    let peers = cluster.start(3).await;
    let started = Instant::now();
    join_all(peers.iter().map(Consensus::shutdown)).await;
    let took = started.elapsed();
    assert!(took < Duration::from_millis(2500), "{took:?}");
}

#[tokio::test]
async fn shutdown_during_writes_logs_no_errors() {
    let (log, _guard) = Log::start();
    let cluster = TestCluster::new();
    let peers = cluster.start(3).await;
    let leader = leader(&peers).clone();
    let writes = tokio::spawn(async move {
        for n in 0.. {
            if propose(&leader, pin(n)).await.is_err() {
                return;
            }
        }
    });
    join_all(peers.iter().map(Consensus::shutdown)).await;
    writes.await.unwrap();
    assert_eq!(log.lines_with(" ERROR "), 0, "{log:?}");
}

#[tokio::test]
async fn shutdown_ends_the_state_machine_before_it_closes_the_state() {
    let (log, _guard) = Log::start();
    let cluster = TestCluster::new();
    let first = cluster.start(1).await.remove(0);
    let before = must_pin(&first, 1).await.index;
    let (raft, (release, released)) = (first.running().unwrap().raft.clone(), oneshot::channel());
    let delay = raft.external_state_machine_request(|machine| {
        Box::pin(async {
            released.await.unwrap();
            machine.publish_members().await.unwrap();
        })
    });
    delay.await.unwrap();
    let stop = async {
        let metrics = raft.wait(Some(TIMEOUT));
        let committed = metrics.metrics(
            |m| m.local_committed.is_some_and(|id| id.index > before.0),
            "commit",
        );
        committed.await.unwrap();
        let mut has_stopped = first.running().unwrap().has_stopped.subscribe();
        let mut shutdown = std::pin::pin!(first.shutdown());
        tokio::select! {
            biased;
            () = &mut shutdown => panic!("the state machine still runs"),
            stopped = has_stopped.wait_for(|stopped| *stopped) => drop(stopped.unwrap()),
        }
        drop(has_stopped);
        let early = timeout(Duration::from_millis(500), &mut shutdown).await;
        assert!(early.is_err(), "the state machine still runs");
        release.send(()).unwrap();
        shutdown.await;
    };
    let (written, ()) = tokio::join!(propose(&first, pin(2)), stop);
    assert!(
        matches!(written, Err(WriteError::Unknown(_))),
        "{written:?}"
    );
    assert_eq!(log.lines_with(" ERROR "), 0, "{log:?}");
    assert_eq!(log.lines_with("failed to stop"), 0, "{log:?}");

    drop((first, raft));
    let again = cluster.open(1).await;
    must_pin(&again, 3).await;
    assert!(is_pinned(&again, 2).await);
}

#[tokio::test]
async fn wiped_peer_rejoins_with_new_incarnation() {
    let cluster = TestCluster::new();
    let mut peers = cluster.start(3).await;
    let done = must_pin(leader(&peers), 7).await;
    let at = peers
        .iter()
        .position(|p| p.status().borrow().role != Role::Leader)
        .unwrap();
    let wiped = peers.remove(at);
    let (who, before) = (wiped.0.streams.local(), wiped.identity().unwrap());
    // The clock of the peer is ahead before the loss of the disk, and correct afterwards.
    let write = async |c: &Consensus, boot, n| {
        let session = Session {
            boot: Boot(boot),
            ..c.sessions().next().session()
        };
        let leader = leader(&peers);
        let committed = leader.propose(session, pin(n), deadline()).await;
        committed.unwrap();
        // A repeated command would have no effect.
        assert!(is_pinned(leader, n).await);
    };
    write(&wiped, 2_000, 8).await;
    let n = (1..=3).find(|n| peer(*n) == who).unwrap();
    wiped.shutdown().await;
    drop(wiped);
    std::fs::remove_dir_all(cluster.peer_dir(n)).unwrap();
    let fresh = cluster.open(n).await;
    let via = leader(&peers).0.streams.local();
    let after = fresh.join_cluster(&[via], deadline()).await.unwrap();
    assert!(after.incarnation > before.incarnation);
    assert_eq!(after.cluster, before.cluster);
    write(&fresh, 1_000, 9).await;

    // Delayed join requests of the earlier incarnation must not admit the peer again.
    for known_incarnation in [None, Some(before.incarnation)] {
        let late = JoinRequest::Admit(JoiningPeer {
            name: String::new(),
            cluster: None,
            addresses: Vec::new(),
            known_incarnation,
        });
        let streams = fresh.0.streams.clone();
        let leader = leader(&peers).0.streams.local();
        let response = send_request(&*streams, &leader, &late).await.unwrap();
        let incarnation = Some(after.incarnation);
        assert_eq!(response, JoinResponse::OtherIncarnation { incarnation });
    }
    fresh.wait_applied(done.index, deadline()).await.unwrap();
    assert!(is_pinned(&fresh, 7).await);
    wait(leader(&peers), |s| {
        s.voters.len() == 3 && s.voters.contains(&who)
    })
    .await;
    let incarnation = fresh.members().borrow().members.get(&who).copied();
    assert_eq!(incarnation, Some(after.incarnation));
}

#[tokio::test]
async fn missing_log_prevents_forming_second_cluster() {
    let cluster = TestCluster::new();
    let first = cluster.open(1).await;
    first.form_cluster().await.unwrap();
    first.shutdown().await;
    drop(first);
    std::fs::remove_dir_all(cluster.peer_dir(1).join("state/log")).unwrap();
    let again = cluster.open(1).await;
    assert_eq!(again.identity(), None);
    let refused = again.form_cluster().await.unwrap_err().to_string();
    assert!(refused.contains("its log is missing"), "{refused}");
}

#[tokio::test]
async fn returning_follower_catches_up_by_snapshot_after_purge() {
    let cluster = TestCluster::new();
    let mut peers = cluster.start(3).await;
    let (n, _) = stop_a_follower(&mut peers).await;
    let first_leader = leader(&peers);
    let mut done = must_pin(first_leader, 100).await;
    for i in 101..160 {
        done = must_pin(first_leader, i).await;
    }
    let running = first_leader.running().unwrap();
    running.purge_log(done.index.0).await.unwrap();
    let purged = running.raft.metrics().borrow_watched().purged;
    assert_eq!(purged.map(|p| p.index), Some(done.index.0));
    let back = cluster.open(n).await;
    back.wait_applied(done.index, deadline()).await.unwrap();
    assert!(is_pinned(&back, 130).await);
    wait(&back, |s| !s.recovering).await;
    let done = must_pin(leader(&peers), 200).await;
    back.wait_applied(done.index, deadline()).await.unwrap();
    // The next start opens the received state file.
    back.shutdown().await;
    drop(back);
    let again = cluster.open(n).await;
    assert!(is_pinned(&again, 130).await);
    let rows =
        |s: &dyn ipfs_cluster_protocol::state::StateRead| s.range(Table::Pin, &[], None, 1000);
    let ours = again.state().read(rows).await.unwrap();
    again.wait_applied(done.index, deadline()).await.unwrap();
    assert!(ours.len() >= 60);
}
