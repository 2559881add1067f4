use ipfs_cluster_protocol::codec::Format;
use ipfs_cluster_tests::stubs::{cid, peer};
use tokio::time::advance;

use super::*;
use crate::embedded::swarm::LookupError;

const HOUR: u64 = 3_600_000;
const INTERVAL: Duration = Duration::from_secs(22 * 3600);

fn at(hours: u64) -> Timestamp {
    Timestamp((22_000 + hours) * HOUR)
}

fn key(n: u32) -> Key {
    Key::new(&cid(n))
}

fn observe(schedule: &mut Schedule, addresses: &str, others: &[u8]) {
    let addresses = addresses.split(' ').map(str::to_owned).collect();
    let others = others.iter().copied().map(peer).collect();
    schedule.observe(addresses, Some(others), at(0));
}

fn outcome(keys: &[Key], error: Option<ProvideError>) -> Outcome {
    let count = keys.len() as u64;
    Outcome {
        share: Share {
            selected: count,
            examined: count,
        },
        keys: keys.to_vec(),
        result: error.map_or_else(|| Ok(Delivery::default()), Err),
    }
}

/// Completes the due sweeps and returns them.
fn sweep(schedule: &mut Schedule, now: Timestamp) -> Vec<Sweep> {
    let sweeps = schedule.begin_sweeps(SLICES, now);
    for sweep in &sweeps {
        schedule.complete_sweep(sweep, outcome(&[], None), Duration::ZERO, now);
    }
    sweeps
}

/// Returns a schedule that has swept all slices at hour 0.
fn swept(others: &[u8]) -> Schedule {
    let mut schedule = Schedule::new(INTERVAL, 1, Announcements::default());
    observe(&mut schedule, "a", others);
    assert_eq!(sweep(&mut schedule, at(0)).len(), SLICES);
    schedule
}

fn restart(schedule: &Schedule, others: &[u8]) -> Schedule {
    let mut schedule = Schedule::new(INTERVAL, 1, schedule.announcements());
    observe(&mut schedule, "a", others);
    schedule
}

fn is_pending(schedule: &Schedule, n: u32, now: Timestamp) -> bool {
    matches!(schedule.progress(&key(n), now), Progress::Pending(_))
}

#[test]
fn slices_spread_evenly_over_each_interval() {
    let mut schedule = swept(&[]);
    let mut order = Vec::new();
    for minute in 1..=2 * 22 * 60 {
        let sweeps = sweep(&mut schedule, at(0).plus_ms(minute * 60_000));
        assert!(sweeps.len() <= 1);
        order.extend(sweeps.iter().map(|sweep| sweep.slice));
    }
    assert_eq!(order, Vec::from_iter((0..SLICES).chain(0..SLICES)));
}

#[test]
fn long_stop_expires_records_oldest_first() {
    let mut schedule = swept(&[]);
    let newer = sweep(&mut schedule, at(11)).len();
    let mut schedule = restart(&schedule, &[]);
    assert!(!is_pending(&schedule, 1, at(47)) && is_pending(&schedule, 1, at(60)));
    let totals = schedule.totals(1000, &[], at(60));
    assert_eq!((totals.pending, totals.slices_done), (1000, 0));
    assert!(totals.delay > Duration::from_secs(48 * 3600));
    assert_eq!(sweep(&mut schedule, at(60))[0].slice, newer);
    assert_eq!(schedule.totals(0, &[], at(60)).delay, Duration::ZERO);
}

#[test]
fn clock_set_back_does_not_stop_sweeps() {
    let mut schedule = swept(&[]);
    sweep(&mut schedule, at(500));
    assert_eq!(sweep(&mut schedule, at(1)).len(), SLICES);
}

#[test]
fn restart_sweeps_only_slices_with_waiting_pins() {
    let mut schedule = swept(&[]);
    schedule.add(key(1));
    assert!(is_pending(&schedule, 1, at(0)));
    let batch = schedule.begin_batch().unwrap();
    assert!(is_pending(&schedule, 1, at(0)));
    let sweeps = sweep(&mut restart(&schedule, &[]), at(0));
    assert_eq!((sweeps.len(), sweeps[0].slice), (1, slice_of(&key(1))));
    schedule.complete_batch(&batch, outcome(&batch.keys, None), at(0));
    assert!(!is_pending(&schedule, 1, at(0)));
    assert_eq!(sweep(&mut restart(&schedule, &[]), at(0)), []);
}

#[test]
fn overflow_during_sweep_repeats_the_sweep() {
    let mut schedule = swept(&[]);
    let mut keys = (0..).map(key).filter(|key| slice_of(key) == 0);
    for key in keys.by_ref().take(QUEUED_PINS_MAX + 1) {
        schedule.add(key);
    }
    let first = schedule.begin_sweeps(SLICES, at(0));
    assert!(schedule.begin_batch().is_none());
    for key in keys.take(QUEUED_PINS_MAX + 1) {
        schedule.add(key);
    }
    schedule.complete_sweep(&first[0], outcome(&[], None), Duration::ZERO, at(0));
    assert_eq!(sweep(&mut schedule, at(0)), first);
    assert_eq!(sweep(&mut schedule, at(0)), []);
}

#[tokio::test(start_paused = true)]
async fn failures_pause_announcements_and_withdraw_reach() {
    let mut schedule = swept(&[]);
    schedule.add(key(1));
    let (mut pauses, mut failed_at) = (Vec::new(), Instant::now());
    while pauses.len() < 9 {
        if let Some(batch) = schedule.begin_batch() {
            pauses.push(failed_at.elapsed().as_secs());
            let failed = outcome(&batch.keys, Some(LookupError::NotConnected.into()));
            schedule.complete_batch(&batch, failed, at(0));
            failed_at = Instant::now();
        }
        advance(PAUSE_MIN).await;
    }
    assert_eq!(pauses, [0, 5, 10, 20, 40, 80, 160, 300, 300]);
    let expected = Progress::Pending(Some(LookupError::NotConnected.into()));
    assert_eq!(schedule.progress(&key(1), at(0)), expected);
    assert_eq!(schedule.totals(1, &["a".to_owned()], at(0)).reach, None);
}

#[tokio::test(start_paused = true)]
async fn failing_slice_does_not_block_others() {
    let mut schedule = swept(&[]);
    let failing = schedule.begin_sweeps(1, at(30)).remove(0);
    let failed = outcome(&[key(1)], Some(LookupError::Incomplete.into()));
    schedule.complete_sweep(&failing, failed, Duration::ZERO, at(30));
    assert_eq!(sweep(&mut schedule, at(30)), []);
    advance(PAUSE_MIN).await;
    assert_eq!(sweep(&mut schedule, at(30)).last(), Some(&failing));
}

#[tokio::test(start_paused = true)]
async fn only_lasting_absence_causes_takeover() {
    let delay = INTERVAL / TAKEOVER_DELAYS;
    let mut schedule = swept(&[1, 2]);
    observe(&mut schedule, "a", &[1]);
    assert_eq!(sweep(&mut schedule, at(0)), []);
    observe(&mut schedule, "a", &[1, 2]);
    advance(delay).await;
    assert_eq!(sweep(&mut schedule, at(0)), []);

    let mut schedule = restart(&schedule, &[1]);
    let both = Arc::new(BTreeSet::from([peer(1), peer(2)]));
    let before = Progress::Swept(Duration::ZERO, both.clone());
    assert_eq!(schedule.progress(&key(1), at(0)), before);
    advance(delay).await;
    let sweeps = sweep(&mut schedule, at(0));
    assert_eq!((sweeps.len(), &sweeps[0].covered), (SLICES, &Some(both)));
    assert_eq!(schedule.announcements().others, BTreeSet::from([peer(1)]));
    assert_eq!(sweep(&mut schedule, at(0)), []);
}

#[test]
fn only_entirely_new_addresses_repeat_announcements() {
    let mut schedule = swept(&[]);
    for (addresses, is_new) in [
        ("a /tls/http", true),
        ("a", false),
        ("/tls/http", false),
        ("b a /tls/http", false),
        ("b c", false),
        ("d /tls/http", true),
    ] {
        observe(&mut schedule, addresses, &[]);
        assert_eq!(is_pending(&schedule, 1, at(0)), is_new, "{addresses}");
        assert_eq!(sweep(&mut schedule, at(0)).is_empty(), !is_new);
    }
}

#[test]
fn file_is_compatible_with_earlier_versions() {
    #[derive(Serialize, Deserialize)]
    struct Earlier {
        addresses: Vec<String>,
        pins: Vec<(Cid, Timestamp)>,
    }
    let bytes = Format(1).encode(&Earlier {
        addresses: vec!["a".to_owned()],
        pins: vec![(cid(1), at(0))],
    });
    let mut schedule = Schedule::new(INTERVAL, 0, Format(1).decode(&bytes, 1 << 20).unwrap());
    observe(&mut schedule, "a", &[]);
    assert!(!is_pending(&schedule, 1, at(1)) && is_pending(&schedule, 2, at(1)));
    assert_eq!(sweep(&mut schedule, at(1)).len(), SLICES);
    let bytes = Format(1).encode(&schedule.announcements());
    let earlier: Earlier = Format(1).decode(&bytes, 1 << 20).unwrap();
    assert_eq!(earlier.addresses, ["a"]);
}
