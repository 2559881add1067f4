//! Tests the tracker with an IPFS node that searches ahead of the workers.

use std::time::Duration;

use ipfs_cluster_protocol::pin::PinPhase;
use ipfs_cluster_tests::stubs::cid;
use tokio::time::{Instant, sleep};

use super::peer::Peer;

const SEARCH_TIME: Duration = Duration::from_secs(10);

async fn searching_peer() -> Peer {
    let mut peer = Peer::start().await;
    peer.node.search_ahead(SEARCH_TIME);
    peer.restart();
    peer
}

#[tokio::test(start_paused = true)]
async fn unavailable_roots_take_no_worker() {
    let (mut peer, started_at) = (searching_peer().await, Instant::now());
    for n in 1..=200 {
        if n % 2 == 0 {
            peer.node.set_dead(cid(n));
        }
        peer.pin(n).await;
    }
    for n in 1..=200 {
        let phase = [PinPhase::PinError, PinPhase::Pinned][n as usize % 2];
        if n % 2 == 1 || n == 200 {
            peer.until_phase(n, phase).await;
        }
        assert_eq!(peer.node.fetches(cid(n)), n as usize % 2);
        assert!(n == 200 || started_at.elapsed() < 2 * SEARCH_TIME);
    }
}

#[tokio::test(start_paused = true)]
async fn found_pins_share_workers_with_newest_one() {
    let (mut peer, time) = (searching_peer().await, Duration::from_secs(60));
    for n in 1..=100 {
        peer.node.set_slow(cid(n), time);
        peer.pin(n).await;
    }
    sleep(2 * SEARCH_TIME).await;
    let started: usize = (1..=100).map(|n| peer.node.fetches(cid(n))).sum();
    assert_eq!((started, peer.tracker.load().queued), (peer.workers, 96));
    let before = Instant::now();
    peer.pin(101).await;
    peer.until_phase(101, PinPhase::Pinned).await;
    assert!(before.elapsed() < time);
}

#[tokio::test(start_paused = true)]
async fn upload_does_not_wait_behind_downloads() {
    let (mut peer, time) = (searching_peer().await, Duration::from_secs(60));
    for n in 1..=10 {
        peer.node.set_slow(cid(n), time);
        peer.pin(n).await;
    }
    sleep(2 * SEARCH_TIME).await;
    let mut fetching = 0;
    for n in 1..=10 {
        let attempts = peer.tracker.attempts(peer.seq(n).await).await.unwrap();
        assert_eq!(attempts.running_ms.is_none(), attempts.pins_ahead.is_some());
        fetching += usize::from(attempts.running_ms.is_some());
    }
    assert_eq!(fetching, peer.workers);
    let before = Instant::now();
    peer.node.store(cid(11));
    peer.pin(11).await;
    peer.until_phase(11, PinPhase::Pinned).await;
    assert!(before.elapsed() < SEARCH_TIME);
}

#[tokio::test(start_paused = true)]
async fn pin_of_user_during_search_stays_foreign() {
    let mut peer = searching_peer().await;
    peer.pin(1).await;
    peer.until_phase(1, PinPhase::Pinning).await;
    peer.node.user_pins(cid(1));
    peer.until_phase(1, PinPhase::Pinned).await;
    peer.unpin(1).await;
    peer.report().await;
    assert!(peer.node.holds(cid(1)));
}

#[tokio::test(start_paused = true)]
async fn query_waits_only_for_short_job() {
    let mut peer = Peer::start().await;
    for (n, search_ms, is_pinned, limit_ms) in [(1, 10, true, 15), (2, 1000, false, 55)] {
        peer.node.search_ahead(Duration::from_millis(search_ms));
        sleep(Duration::from_secs(1)).await;
        peer.pin(n).await;
        let (seq, before) = (peer.seq(n).await, Instant::now());
        let attempts = peer.tracker.attempts_after_result(seq).await.unwrap();
        assert_eq!(attempts.phase == Some(PinPhase::Pinned), is_pinned);
        assert!(before.elapsed() < Duration::from_millis(limit_ms));
    }
}
