//! Tests the progress of pins with slow, failing and unreachable IPFS nodes.

use std::time::Duration;

use ipfs_cluster_protocol::{
    command::{Command, IfRev},
    pin::{PinPhase, PinSpec, Replication},
    status::Table,
};
use ipfs_cluster_tests::stubs::{cid, log::Log, peer as member};
use tokio::time::Instant;

use super::peer::Peer;
use crate::tracker::MeasuredSize;

#[tokio::test(start_paused = true)]
async fn pin_is_fetched_and_unpin_is_reported() {
    let mut peer = Peer::start().await;
    peer.pin(1).await;
    peer.until_phase(1, PinPhase::Pinned).await;
    assert!(peer.node.holds(cid(1)));
    assert_eq!(peer.node.fetches(cid(1)), 1);
    let seq = peer.seq(1).await;
    peer.unpin(1).await;
    peer.report().await;
    assert!(!peer.node.holds(cid(1)));
    assert_eq!(peer.node.unpinned(), [cid(1)]);
    let cleared = || peer.tables.read_own(|own| own.phases().get(seq).is_none());
    peer.until(cleared).await;
    peer.until(|| peer.tracker.load().queued == 0).await;
}

#[tokio::test(start_paused = true)]
async fn measured_size_is_reported_once_if_unknown() {
    let mut peer = Peer::start().await;
    let mut known = PinSpec::new(cid(1), Replication::new(1, 1).unwrap());
    known.size = 5;
    for n in [1, 2] {
        peer.node.set_slow(cid(n), Duration::from_secs(3));
    }
    peer.pin_as(known, IfRev::Any).await;
    peer.until_phase(1, PinPhase::Pinned).await;
    peer.pin(2).await;
    peer.until_phase(2, PinPhase::Pinned).await;
    let (seq, bytes) = (peer.seq(2).await, 3000);
    assert_eq!(
        peer.counted.try_recv().unwrap(),
        MeasuredSize { seq, bytes }
    );
    assert!(peer.counted.try_recv().is_err(), "reported twice");
}

#[tokio::test(start_paused = true)]
async fn failing_pin_is_retried_until_success() {
    let mut peer = Peer::start().await;
    peer.node.set_refused(cid(1), true);
    peer.pin(1).await;
    peer.until_phase(1, PinPhase::PinError).await;
    peer.until(|| peer.node.fetches(cid(1)) >= 5).await;
    peer.node.set_refused(cid(1), false);
    peer.until_phase(1, PinPhase::Pinned).await;
}

#[tokio::test(start_paused = true)]
async fn last_error_stays_visible_during_retries() {
    let mut peer = Peer::start().await;
    peer.node.set_refused(cid(1), true);
    peer.pin(1).await;
    peer.until(|| peer.node.fetches(cid(1)) == 2).await;
    peer.until_phase(1, PinPhase::PinError).await;
    peer.node.set_refused(cid(1), false);
    peer.node.set_slow(cid(1), Duration::from_secs(600));
    peer.until(|| peer.node.fetches(cid(1)) == 3).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    let seq = peer.seq(1).await;
    let status = || {
        let read = |own: &Table| own.phases().get(seq).map(|(p, d)| (p, d.cloned()));
        peer.tables.read_own(read).unwrap()
    };
    let (phase, detail) = status();
    let detail = detail.unwrap();
    assert_eq!((phase, detail.attempts), (PinPhase::PinError, 2));
    assert!(detail.error.contains("no"), "{detail:?}");
    peer.until_phase(1, PinPhase::Pinned).await;
    assert_eq!(status().1, None);
}

#[tokio::test(start_paused = true)]
async fn updated_pin_is_retried_without_old_backoff() {
    let mut peer = Peer::start().await;
    peer.node.set_refused(cid(1), true);
    peer.pin(1).await;
    peer.until(|| peer.node.fetches(cid(1)) >= 9).await;
    peer.until_phase(1, PinPhase::PinError).await;
    let mut renamed = PinSpec::new(cid(1), Replication::new(1, 1).unwrap());
    renamed.name = "again".into();
    peer.pin_as(renamed, IfRev::Any).await;
    peer.until(|| peer.node.fetches(cid(1)) >= 10).await;
    peer.node.set_refused(cid(1), false);
    let before = Instant::now();
    peer.until_phase(1, PinPhase::Pinned).await;
    assert!(before.elapsed() < Duration::from_secs(10));
}

#[tokio::test(start_paused = true)]
async fn recover_retries_failed_pins_immediately() {
    let mut peer = Peer::start().await;
    for n in 1..=3 {
        peer.node.set_refused(cid(n), n < 3);
        peer.pin(n).await;
    }
    peer.until(|| peer.node.fetches(cid(1)) >= 9 && peer.node.fetches(cid(2)) >= 9)
        .await;
    peer.until_phase(1, PinPhase::PinError).await;
    peer.until_phase(2, PinPhase::PinError).await;
    peer.node.set_refused(cid(1), false);
    let before = Instant::now();
    assert!(peer.tracker.recover(cid(1)).await);
    peer.until_phase(1, PinPhase::Pinned).await;
    assert!(!peer.tracker.recover(cid(3)).await, "the pin did not fail");
    peer.node.set_refused(cid(2), false);
    assert_eq!(peer.tracker.recover_all().await, [cid(2)]);
    peer.until_phase(2, PinPhase::Pinned).await;
    assert!(before.elapsed() < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn pin_allocated_elsewhere_is_removed() {
    let mut peer = Peer::start().await;
    peer.pin(1).await;
    peer.until_phase(1, PinPhase::Pinned).await;
    let seq = peer.seq(1).await;
    let (if_rev, other) = (peer.state.position().rev, vec![member(2)]);
    peer.commit(Command::SetAllocations {
        seq,
        if_rev,
        allocations: other.clone(),
        confirmed_holders: other,
    })
    .await;
    peer.report().await;
    assert!(!peer.node.holds(cid(1)));
}

#[tokio::test(start_paused = true)]
async fn holder_stays_pinned_while_the_pin_gets_another_one() {
    let mut peer = Peer::start().await;
    peer.pin(1).await;
    peer.until_phase(1, PinPhase::Pinned).await;
    // A job would fail.
    peer.node.set_down(true);
    let (seq, if_rev) = (peer.seq(1).await, peer.state.position().rev);
    peer.commit(Command::SetAllocations {
        seq,
        if_rev,
        allocations: vec![member(1), member(2)],
        confirmed_holders: vec![],
    })
    .await;
    peer.until(|| peer.tables.read_own(Table::as_of) > if_rev)
        .await;
    assert_eq!(peer.phase(1).await, Some(PinPhase::Pinned));
}

#[tokio::test(start_paused = true)]
async fn pins_resume_when_ipfs_node_returns() {
    let mut peer = Peer::start().await;
    peer.node.set_down(true);
    for n in 1..=20 {
        peer.pin(n).await;
    }
    tokio::time::sleep(Duration::from_secs(3600)).await;
    let calls = peer.node.calls();
    assert!(calls < 2_000, "{calls} calls to a node that is down");
    peer.node.set_down(false);
    let up = Instant::now();
    for n in 1..=20 {
        peer.until_phase(n, PinPhase::Pinned).await;
    }
    assert!(up.elapsed() < Duration::from_secs(120));
}

#[tokio::test(start_paused = true)]
async fn externally_unpinned_cid_is_pinned_again() {
    let mut peer = Peer::start().await;
    peer.pin(1).await;
    peer.until_phase(1, PinPhase::Pinned).await;
    peer.node.user_unpins(cid(1));
    peer.until(|| peer.node.fetches(cid(1)) == 2).await;
    peer.until_phase(1, PinPhase::Pinned).await;
    assert!(peer.node.holds(cid(1)));
}

#[tokio::test(start_paused = true)]
async fn scans_and_metadata_changes_do_not_restart_fetch() {
    let mut peer = Peer::start().await;
    peer.node.set_slow(cid(1), Duration::from_secs(1800));
    peer.pin(1).await;
    peer.until_phase(1, PinPhase::Pinning).await;
    // The tracker scans each minute.
    tokio::time::sleep(Duration::from_secs(600)).await;
    let mut spec = PinSpec::new(cid(1), Replication::new(1, 1).unwrap());
    spec.metadata.insert("key".into(), "value".into());
    peer.pin_as(spec, IfRev::Any).await;
    peer.until_phase(1, PinPhase::Pinned).await;
    assert_eq!(peer.node.fetches(cid(1)), 1);
}

#[tokio::test(start_paused = true)]
async fn origin_is_dialed_again_only_while_no_block_arrives() {
    let mut peer = Peer::start().await;
    peer.node.set_slow(cid(1), Duration::from_secs(600));
    peer.node.set_dead(cid(2));
    for (n, phase, dials) in [(1, PinPhase::Pinned, 1), (2, PinPhase::PinError, 9)] {
        let mut spec = PinSpec::new(cid(n), Replication::new(1, 1).unwrap());
        spec.origins = vec![format!("/ip4/127.0.0.1/tcp/1/p2p/{}", member(3))];
        peer.pin_as(spec, IfRev::Any).await;
        peer.until_phase(n, phase).await;
        assert_eq!(peer.node.dials(), dials);
    }
}

#[tokio::test(start_paused = true)]
async fn new_origin_is_dialed_and_ends_no_request_that_may_have_blocks() {
    let seconds = Duration::from_secs;
    for (arrivals, base, is_retry, ends) in [
        (30, None, false, false),
        (30, None, true, false),
        // Kubo reports no block of an update.
        (0, Some(cid(2)), false, false),
        (0, None, false, true),
        (0, None, true, true),
    ] {
        let mut peer = Peer::start().await;
        peer.pin(2).await;
        peer.until_phase(2, PinPhase::Pinned).await;
        peer.node.set_slow(cid(1), seconds(arrivals));
        peer.node.set_dead(cid(1));
        let mut spec = PinSpec::new(cid(1), Replication::new(1, 1).unwrap());
        spec.pin_update = base;
        peer.pin_as(spec.clone(), IfRev::Any).await;
        let fetches = 1 + usize::from(is_retry);
        peer.until(|| peer.node.fetches(cid(1)) == fetches).await;
        tokio::time::sleep(seconds(10)).await;
        spec.origins = vec![format!("/ip4/127.0.0.1/tcp/1/p2p/{}", member(3))];
        peer.pin_as(spec, IfRev::Any).await;
        // The blocks have ended, but the request has not failed yet.
        tokio::time::sleep(seconds(90)).await;
        let case = format!("{arrivals} {base:?} {is_retry}");
        let expected = fetches + usize::from(ends);
        assert_eq!(peer.node.fetches(cid(1)), expected, "{case}");
        assert!(peer.node.dials() > 0, "{case}");
        assert_eq!(peer.phase(1).await, Some(PinPhase::Pinning), "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn unpin_cancels_running_fetch() {
    let mut peer = Peer::start().await;
    peer.node.set_slow(cid(1), Duration::from_secs(36_000));
    peer.pin(1).await;
    peer.until_phase(1, PinPhase::Pinning).await;
    let before = Instant::now();
    peer.unpin(1).await;
    peer.report().await;
    assert!(before.elapsed() < Duration::from_secs(1));
    peer.until(|| peer.tracker.load() == crate::tracker::Load::default())
        .await;
    assert!(!peer.node.holds(cid(1)));
}

#[tokio::test(start_paused = true)]
async fn removal_is_reported_until_applied() {
    let mut peer = Peer::start().await;
    peer.pin(1).await;
    peer.until_phase(1, PinPhase::Pinned).await;
    peer.unpin(1).await;
    let first = peer.gone.recv().await.unwrap();
    let second = peer.gone.recv().await.unwrap();
    assert_eq!(first.seq, second.seq);
    peer.report().await;
    assert_eq!(peer.node.unpinned(), [cid(1)]);
}

#[tokio::test(start_paused = true)]
async fn due_retry_does_not_spin_while_worker_busy() {
    let mut peer = Peer::start().await;
    peer.workers = 1;
    peer.restart();
    peer.node.set_refused(cid(2), true);
    peer.pin(2).await;
    peer.until_phase(2, PinPhase::PinError).await;
    peer.node.set_slow(cid(1), Duration::from_secs(7200));
    peer.pin(1).await;
    // The paused clock advances only while all tasks sleep.
    tokio::time::sleep(Duration::from_secs(3600)).await;
    assert_eq!(peer.phase(1).await, Some(PinPhase::Pinning));
    peer.until_phase(1, PinPhase::Pinned).await;
    peer.node.set_refused(cid(2), false);
    peer.until_phase(2, PinPhase::Pinned).await;
}

#[tokio::test(start_paused = true)]
async fn unavailable_cids_do_not_delay_available_one() {
    let mut peer = Peer::start().await;
    for n in 1..=200 {
        peer.node.set_dead(cid(n));
        peer.pin(n).await;
    }
    tokio::time::sleep(Duration::from_secs(60)).await;
    let before = Instant::now();
    peer.pin(201).await;
    peer.until_phase(201, PinPhase::Pinned).await;
    assert!(before.elapsed() < Duration::from_secs(10));
    peer.until_phase(1, PinPhase::PinError).await;
}

#[tokio::test(start_paused = true)]
async fn stored_content_is_pinned_while_all_workers_fetch() {
    let mut peer = Peer::start().await;
    for n in 1..=400 {
        peer.node.set_dead(cid(n));
        peer.pin(n).await;
    }
    peer.until(|| peer.tracker.load().running >= peer.workers)
        .await;
    // 300 waits for a worker, and its content arrives with an upload.
    for n in [401, 300] {
        peer.node.store(cid(n));
        let before = Instant::now();
        peer.pin(n).await;
        peer.until_phase(n, PinPhase::Pinned).await;
        assert!(before.elapsed() < Duration::from_millis(100), "{n}");
    }
}

#[tokio::test(start_paused = true)]
async fn attempts_show_error_blocks_and_next_attempt() {
    let mut peer = Peer::start().await;
    peer.node.set_refused(cid(1), true);
    peer.pin(1).await;
    peer.until(|| peer.node.fetches(cid(1)) == 3).await;
    peer.until_phase(1, PinPhase::PinError).await;
    let seq = peer.seq(1).await;
    let waiting = peer.tracker.attempts(seq).await.unwrap();
    assert_eq!((waiting.failed, waiting.error.as_str()), (3, "no"));
    assert!(waiting.retry_in_ms.is_some_and(|ms| ms <= 8_000));
    peer.node.set_refused(cid(1), false);
    peer.node.set_slow(cid(1), Duration::from_secs(600));
    peer.until(|| peer.node.fetches(cid(1)) == 4).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    let running = peer.tracker.attempts(seq).await.unwrap();
    assert_eq!((running.failed, running.error.as_str()), (3, "no"));
    assert!(
        running.running_ms >= Some(60_000) && running.blocks >= 60,
        "{running:?}"
    );
    peer.until_phase(1, PinPhase::Pinned).await;
    let done = peer.tracker.attempts(seq).await.unwrap();
    assert_eq!((done.failed, done.error.as_str()), (0, ""));
}

#[tokio::test(start_paused = true)]
async fn requested_retry_keeps_last_error() {
    let mut peer = Peer::start().await;
    peer.node.set_refused(cid(1), true);
    peer.pin(1).await;
    peer.until(|| peer.node.fetches(cid(1)) == 5).await;
    peer.until_phase(1, PinPhase::PinError).await;
    peer.node.set_refused(cid(1), false);
    peer.node.set_slow(cid(1), Duration::from_secs(60));
    assert!(peer.tracker.recover(cid(1)).await);
    peer.until_phase(1, PinPhase::Pinning).await;
    let attempts = peer.tracker.attempts(peer.seq(1).await).await.unwrap();
    assert_eq!((attempts.failed, attempts.error.as_str()), (5, "no"));
}

#[tokio::test(start_paused = true)]
async fn repeated_failures_and_recovery_are_logged() {
    let (log, _guard) = Log::start();
    let mut peer = Peer::start().await;
    peer.node.set_refused(cid(1), true);
    peer.pin(1).await;
    peer.until(|| peer.node.fetches(cid(1)) == 7).await;
    peer.until_phase(1, PinPhase::PinError).await;
    assert_eq!(log.lines_with("pin failing"), 3, "{log:?}");
    assert_eq!(log.lines_with(&format!("cid={}", cid(1))), 3, "{log:?}");
}

#[tokio::test(start_paused = true)]
async fn short_queue_is_refilled_until_all_pins_are_done() {
    let mut peer = Peer::start().await;
    peer.queue_max = 20;
    peer.restart();
    for n in 1..=300 {
        peer.node.set_refused(cid(n), n % 3 == 0);
        peer.pin(n).await;
    }
    for n in (1..=300).filter(|n| n % 3 != 0) {
        peer.until_phase(n, PinPhase::Pinned).await;
    }
    // 100 failed pins share 20 places, and each of them is tried again.
    for n in (1..=300).filter(|n| n % 3 == 0) {
        peer.until(|| peer.node.fetches(cid(n)) >= 3).await;
    }
    assert!(peer.tracker.load().queued <= 100);
    for n in 1..=300 {
        peer.node.set_refused(cid(n), false);
    }
    for n in 1..=300 {
        peer.until_phase(n, PinPhase::Pinned).await;
    }
    peer.until(|| peer.tracker.load() == crate::tracker::Load::default())
        .await;
}

#[tokio::test(start_paused = true)]
async fn lost_pins_of_large_node_are_found_without_a_list() {
    let mut peer = Peer::start().await;
    peer.listed_pins_max = 100;
    peer.restart();
    for n in 1..=700 {
        peer.pin(n).await;
    }
    for n in 1..=700 {
        peer.until_phase(n, PinPhase::Pinned).await;
    }
    let lists = peer.node.lists();
    peer.node.user_unpins(cid(600));
    peer.until(|| peer.node.fetches(cid(600)) == 2).await;
    peer.node.set_down(true);
    tokio::time::sleep(Duration::from_secs(60)).await;
    peer.node.set_down(false);
    for n in 1..=700 {
        peer.node.user_unpins(cid(n));
    }
    let lost = Instant::now();
    for n in 1..=700 {
        peer.until(|| peer.node.holds(cid(n))).await;
    }
    assert!(
        lost.elapsed() < Duration::from_secs(120),
        "{:?}",
        lost.elapsed()
    );
    assert_eq!(peer.node.lists(), lists);
}

#[tokio::test(start_paused = true)]
async fn query_for_unknown_pin_suspends_pauses() {
    let mut peer = Peer::start().await;
    let moment = || tokio::time::sleep(Duration::from_millis(2));
    tokio::time::sleep(Duration::from_secs(1)).await;
    for n in 1..=2 {
        peer.pin(n).await;
        moment().await;
    }
    assert_eq!(peer.phase(2).await, None);
    peer.tracker.attempts(peer.seq(2).await).await.unwrap();
    moment().await;
    assert_eq!(peer.phase(2).await, Some(PinPhase::Pinned));
    peer.pin(3).await;
    moment().await;
    assert_eq!(peer.phase(3).await, Some(PinPhase::Pinned));
}
