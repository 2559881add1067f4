//! Tests the repair of pins whose content the IPFS node lost.

use std::time::Duration;

use ipfs_cluster_protocol::pin::PinPhase;
use ipfs_cluster_tests::stubs::cid;
use tokio::time::Instant;

use super::peer::Peer;

#[tokio::test(start_paused = true)]
async fn recover_restores_lost_pin_and_lost_block() {
    let mut peer = Peer::start().await;
    for n in 1..=3 {
        peer.pin(n).await;
        peer.until_phase(n, PinPhase::Pinned).await;
    }
    peer.node.user_unpins(cid(1));
    peer.node.lose_block(cid(2));
    let before = Instant::now();
    assert!(peer.tracker.recover(cid(1)).await);
    assert!(peer.tracker.recover(cid(2)).await);
    assert!(!peer.tracker.recover(cid(3)).await, "the pin is complete");
    peer.until(|| peer.node.holds(cid(1)) && peer.node.holds(cid(2)))
        .await;
    assert!(before.elapsed() < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn recover_all_finds_lost_pins() {
    let mut peer = Peer::start().await;
    for n in 1..=300 {
        peer.pin(n).await;
    }
    for n in 1..=300 {
        peer.until_phase(n, PinPhase::Pinned).await;
    }
    peer.node.user_unpins(cid(299));
    peer.node.lose_block(cid(300));
    let before = Instant::now();
    assert_eq!(peer.tracker.recover_all().await, []);
    peer.until(|| peer.node.holds(cid(299)) && peer.node.holds(cid(300)))
        .await;
    assert!(before.elapsed() < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn incomplete_pins_are_errors_until_fetched_again() {
    let mut peer = Peer::start().await;
    for n in 1..=300 {
        peer.pin(n).await;
    }
    for n in 1..=300 {
        peer.until_phase(n, PinPhase::Pinned).await;
    }
    for n in [1, 300] {
        peer.node.lose_block(cid(n));
        peer.node.set_refused(cid(n), true);
    }
    let before = Instant::now();
    peer.node.report_damage();
    for n in [1, 300] {
        peer.until_phase(n, PinPhase::UnexpectedlyUnpinned).await;
    }
    assert!(before.elapsed() < Duration::from_secs(1));
    // The IPFS node still lists the pins.
    for _ in 0..10 {
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_ne!(peer.phase(1).await, Some(PinPhase::Pinned));
    }
    let attempts = peer.tracker.attempts(peer.seq(1).await).await.unwrap();
    assert!(attempts.failed > 1, "{attempts:?}");
    assert!(!peer.node.is_damage_checked());
    assert!(peer.tracker.recover(cid(1)).await);
    assert_eq!(peer.phase(1).await, Some(PinPhase::UnexpectedlyUnpinned));
    for n in [1, 300] {
        peer.node.set_refused(cid(n), false);
        peer.until_phase(n, PinPhase::Pinned).await;
        assert!(peer.node.holds(cid(n)));
    }
    peer.until(|| peer.node.is_damage_checked()).await;
}

#[tokio::test(start_paused = true)]
async fn fetched_again_copy_counts_after_its_hash() {
    let mut peer = Peer::start().await;
    peer.pin(1).await;
    peer.until_phase(1, PinPhase::Pinned).await;
    peer.node.lose_block(cid(1));
    peer.node.set_corrupt(cid(1), true);
    peer.node.report_damage();
    peer.until(|| peer.node.holds(cid(1))).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_ne!(peer.phase(1).await, Some(PinPhase::Pinned));
    peer.node.set_corrupt(cid(1), false);
    peer.until_phase(1, PinPhase::Pinned).await;
}

#[tokio::test(start_paused = true)]
async fn damage_before_start_is_checked() {
    let mut peer = Peer::start().await;
    peer.pin(1).await;
    peer.until_phase(1, PinPhase::Pinned).await;
    peer.stop();
    peer.node.lose_block(cid(1));
    peer.node.report_damage();
    peer.restart();
    peer.until(|| peer.node.holds(cid(1))).await;
    peer.until_phase(1, PinPhase::Pinned).await;
}
