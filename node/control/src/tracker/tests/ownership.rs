//! Checks that the tracker unpins only pins that the cluster added, also after a crash.

use std::time::Duration;

use ipfs_cluster_protocol::pin::PinPhase;
use ipfs_cluster_tests::stubs::cid;

use super::peer::Peer;

#[tokio::test(start_paused = true)]
async fn user_pin_survives_cluster_unpin_and_restart() {
    for restart in [false, true] {
        let mut peer = Peer::start().await;
        peer.node.user_pins(cid(1));
        peer.pin(1).await;
        peer.until_phase(1, PinPhase::Pinned).await;
        if restart {
            peer.restart();
            peer.until_phase(1, PinPhase::Pinned).await;
        }
        peer.unpin(1).await;
        peer.report().await;
        assert!(peer.node.holds(cid(1)));
        assert!(peer.node.unpinned().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn missing_owned_pins_file_prevents_unpinning() {
    let mut peer = Peer::start().await;
    peer.pin(1).await;
    peer.until_phase(1, PinPhase::Pinned).await;
    peer.stop();
    let owned_pins = peer.dir.path().join("owned-pins");
    ipfs_cluster_runtime::env::real::env()
        .disk
        .remove_file(&owned_pins)
        .unwrap();
    peer.restart();
    peer.until_phase(1, PinPhase::Pinned).await;
    peer.unpin(1).await;
    peer.report().await;
    assert!(peer.node.holds(cid(1)));
}

#[tokio::test(start_paused = true)]
async fn user_pin_after_cluster_unpin_is_kept() {
    for restart in [false, true] {
        let mut peer = Peer::start().await;
        peer.pin(1).await;
        peer.until_phase(1, PinPhase::Pinned).await;
        peer.unpin(1).await;
        // The report gets lost.
        peer.gone.recv().await.unwrap();
        peer.node.user_pins(cid(1));
        if restart {
            peer.restart();
        }
        peer.report().await;
        assert!(peer.node.holds(cid(1)));
        assert_eq!(peer.node.unpinned(), [cid(1)]);
    }
}

#[tokio::test(start_paused = true)]
async fn user_pin_after_failed_cluster_pin_is_kept() {
    let mut peer = Peer::start().await;
    peer.node.set_refused(cid(1), true);
    peer.pin(1).await;
    peer.until_phase(1, PinPhase::PinError).await;
    peer.node.user_pins(cid(1));
    peer.until_phase(1, PinPhase::Pinned).await;
    peer.unpin(1).await;
    peer.report().await;
    assert!(peer.node.holds(cid(1)));
}

#[tokio::test(start_paused = true)]
async fn pin_and_unpin_survive_restart_at_any_call() {
    for moment in 0..12 {
        let mut peer = Peer::start().await;
        peer.node.set_slow(cid(1), Duration::from_secs(2));
        let die_after = |peer: &Peer| peer.node.calls() + moment;
        let calls = die_after(&peer);
        peer.pin(1).await;
        until_calls(&peer, calls).await;
        peer.restart();
        peer.until_phase(1, PinPhase::Pinned).await;
        assert!(peer.node.holds(cid(1)));

        let calls = die_after(&peer);
        peer.unpin(1).await;
        until_calls(&peer, calls).await;
        peer.restart();
        peer.report().await;
        assert!(!peer.node.holds(cid(1)), "pin left after restart {moment}");
    }
}

/// Waits until the node has received a number of calls.
async fn until_calls(peer: &Peer, calls: usize) {
    // An idle tracker lists the pins of the node each minute.
    while peer.node.calls() < calls {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn pin_that_returns_briefly_during_its_removal_needs_no_scan() {
    let mut peer = Peer::start().await;
    peer.pin(1).await;
    peer.until_phase(1, PinPhase::Pinned).await;
    peer.unpin(1).await;
    // The report gets lost, so the job runs again.
    peer.gone.recv().await.unwrap();
    let scans = peer.node.lists();
    peer.node.set_slow(cid(1), Duration::from_secs(2));
    // The tracker reads both changes at once.
    peer.reports_changes = false;
    peer.pin(1).await;
    peer.until_phase(1, PinPhase::Pinning).await;
    peer.reports_changes = true;
    peer.unpin(1).await;
    peer.report().await;
    assert!(!peer.node.holds(cid(1)));
    assert_eq!(peer.node.lists(), scans);
}
