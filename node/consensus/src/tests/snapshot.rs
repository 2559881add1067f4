//! Tests of snapshot transfers between members.

use std::{collections::BTreeMap, sync::atomic::Ordering::Relaxed, time::Duration};

use ipfs_cluster_protocol::command::Command;
use ipfs_cluster_runtime::net::Protocol;
use tokio::time::{sleep, timeout};

use super::cluster::{
    TIMEOUT, TestCluster, deadline, is_pinned, leader, pin, propose, stop_a_follower,
};

/// Number of large pins. The state then has several chunks.
const PINS: u32 = 400;
/// Size of a large pin in bytes.
const BYTES: usize = 8 * 1024;

fn large(n: u32) -> Command {
    let mut command = pin(n);
    if let Command::Pin { spec, .. } = &mut command {
        let text = format!("{n:08}").repeat(BYTES / 8);
        spec.metadata = BTreeMap::from([("text".to_owned(), text)]);
    }
    command
}

#[tokio::test]
async fn unreachable_members_do_not_block_log_purge() {
    let cluster = TestCluster::new();
    let mut peers = cluster.start(5).await;
    let mut meters = Vec::new();
    for _ in 0..2 {
        let (_, who) = stop_a_follower(&mut peers).await;
        cluster.net.silence(&who);
        meters.push(cluster.net.meter(&who, Protocol::RaftSnapshot));
    }
    // After the purge, both members need a snapshot.
    let leader = leader(&peers);
    let last = propose(leader, pin(1)).await.unwrap().index;
    leader.running().unwrap().purge_log(last.0).await.unwrap();
    let both_tried = async {
        while meters.iter().any(|meter| meter.opened.load(Relaxed) < 2) {
            assert!(!leader.state().is_sending_snapshot());
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TIMEOUT, both_tried).await.unwrap();
}

#[tokio::test]
async fn interrupted_snapshot_transfer_resumes_without_full_resend() {
    let cluster = TestCluster::new();
    let mut peers = cluster.start(3).await;
    let (n, who) = stop_a_follower(&mut peers).await;
    let leader = leader(&peers);
    let mut last = None;
    for i in 100..100 + PINS {
        last = Some(propose(leader, large(i)).await.unwrap().index);
    }
    let last = last.unwrap();
    leader.running().unwrap().purge_log(last.0).await.unwrap();

    let whole = PINS as usize * BYTES;
    cluster
        .net
        .cut_after(&who, Protocol::RaftSnapshot, whole / 2);
    let back = cluster.open(n).await;
    back.wait_applied(last, deadline()).await.unwrap();
    assert!(is_pinned(&back, 100 + PINS - 1).await);
    let meter = cluster.net.meter(&who, Protocol::RaftSnapshot);
    assert_eq!(meter.cuts.load(Relaxed), 1);
    let written = meter.written.load(Relaxed);
    assert!(
        written >= whole && written < whole + whole / 2,
        "{written} of {whole}"
    );
}

#[tokio::test]
async fn snapshot_publishes_its_sites() {
    let cluster = TestCluster::new();
    let mut peers = cluster.start(3).await;
    let (n, _) = stop_a_follower(&mut peers).await;
    let leader = leader(&peers);
    let (host, target) = ("a.test".to_owned(), Some("/ipfs/bafkqaaa".to_owned()));
    let set = propose(leader, Command::SetSite { host, target }).await;
    let last = set.unwrap().index;
    leader.running().unwrap().purge_log(last.0).await.unwrap();

    let back = cluster.open(n).await;
    let mut sites = back.sites();
    let received = timeout(TIMEOUT, sites.wait_for(|sites| !sites.is_empty())).await;
    assert_eq!(*received.unwrap().unwrap(), *leader.sites().borrow());
}
