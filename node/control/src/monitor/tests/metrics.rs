//! Tests of the received metrics, the alerts and the clock check, with paused time.

use ipfs_cluster_tests::stubs::peer;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// Returns a metric with a TTL of 30 s.
fn metric(n: u8, name: &str, number: u64) -> Metric {
    Metric {
        name: name.into(),
        peer: peer(n),
        value: "{}".into(),
        weight: 0,
        partitionable: false,
        valid: true,
        version: MetricVersion {
            number,
            ..MetricVersion::default()
        },
        taken_at: wall_clock(),
        ttl_ms: 30_000,
    }
}

fn ping(n: u8, number: u64) -> Metric {
    metric(n, PING, number)
}

/// Returns a ping of a peer whose clock is ahead.
fn ping_ahead(n: u8, number: u64, ahead_ms: i64) -> Metric {
    Metric {
        taken_at: Timestamp(wall_clock().0.saturating_add_signed(ahead_ms)),
        ..ping(n, number)
    }
}

/// Returns the monitor of peer 1.
fn monitor(members: u8) -> Monitor {
    let monitor = Monitor::new(peer(1), TTL);
    monitor.set_members(&(1..=members).map(peer).collect());
    monitor
}

fn alerted_names(monitor: &Monitor) -> Vec<String> {
    let alerts = monitor.alerts().into_iter();
    alerts.map(|alert| alert.metric.metric.name).collect()
}

#[tokio::test(start_paused = true)]
async fn metric_expires_one_ttl_after_arrival() {
    let monitor = monitor(2);
    // The clock of the sender is years behind.
    monitor.record(Metric {
        taken_at: Timestamp(5),
        ..ping(2, 1)
    });
    tokio::time::advance(TTL - SECOND).await;
    let received = monitor.current_metric(PING, &peer(2)).unwrap();
    assert_eq!(received.expires_at(), received.received_at.plus_ms(30_000));
    tokio::time::advance(SECOND).await;
    assert_eq!(monitor.current_metric(PING, &peer(2)), None);
    assert!(monitor.current_metrics(PING).is_empty());
    assert!(monitor.last_ping(&peer(2)).is_some());
    assert_eq!(monitor.metric_names(), BTreeSet::from([PING.to_owned()]));
}

#[tokio::test(start_paused = true)]
async fn silent_members_expire_except_local_peer() {
    let monitor = monitor(3);
    tokio::time::advance(TTL - SECOND).await;
    assert_eq!(monitor.expired_pings(), BTreeSet::new());
    monitor.record(ping(2, 1));
    tokio::time::advance(SECOND).await;
    assert_eq!(monitor.expired_pings(), BTreeSet::from([peer(3)]));
    tokio::time::advance(TTL).await;
    assert_eq!(monitor.expired_pings(), BTreeSet::from([peer(2), peer(3)]));
    monitor.set_members(&BTreeSet::from([peer(1)]));
    assert_eq!(monitor.expired_pings(), BTreeSet::new());
}

#[tokio::test(start_paused = true)]
async fn replayed_metric_does_not_revive_dead_peer() {
    let monitor = monitor(2);
    monitor.record(ping(2, 5));
    tokio::time::advance(TTL).await;
    monitor.record(ping(2, 4));
    monitor.record(ping(2, 5));
    assert_eq!(monitor.expired_pings(), BTreeSet::from([peer(2)]));
    // The numbers start again after a restart.
    let mut restarted = ping(2, 1);
    restarted.version.boot = Boot(1);
    monitor.record(restarted);
    assert_eq!(monitor.expired_pings(), BTreeSet::new());
}

#[tokio::test(start_paused = true)]
async fn tags_are_current_metrics_of_one_member() {
    let monitor = monitor(3);
    monitor.record(ping(2, 1));
    monitor.record(metric(2, "tag:zone", 1));
    monitor.record(metric(3, "tag:rack", 1));
    let zone = ("tag:zone".to_owned(), "{}".to_owned());
    assert_eq!(monitor.tags(&peer(2)), BTreeMap::from([zone]));
    tokio::time::advance(TTL).await;
    assert!(monitor.tags(&peer(2)).is_empty());
}

#[tokio::test(start_paused = true)]
async fn metrics_of_nonmembers_and_excess_names_are_dropped() {
    let monitor = monitor(1);
    monitor.record(ping(2, 1));
    assert!(monitor.metric_names().is_empty());
    for n in 0..METRICS_PER_PEER_MAX {
        monitor.record(metric(1, &format!("m{n}"), 1));
    }
    monitor.record(metric(1, "more", 1));
    assert_eq!(monitor.current_metric("more", &peer(1)), None);
    tokio::time::advance(TTL).await;
    monitor.record(metric(1, "more", 1));
    assert!(monitor.current_metric("more", &peer(1)).is_some());
}

#[tokio::test(start_paused = true)]
async fn expired_metric_is_alerted_once_until_refreshed() {
    let monitor = monitor(3);
    monitor.record(ping(2, 1));
    monitor.update_alerts();
    assert!(monitor.alerts().is_empty());
    tokio::time::advance(TTL).await;
    assert_eq!(monitor.peers_to_query(), BTreeSet::from([peer(2)]));
    monitor.update_alerts();
    assert!(monitor.peers_to_query().is_empty());
    monitor.update_alerts();
    assert_eq!(alerted_names(&monitor), [PING]);
    monitor.record(ping(2, 2));
    assert!(monitor.alerts().is_empty());
    tokio::time::advance(TTL).await;
    monitor.update_alerts();
    assert_eq!(alerted_names(&monitor), [PING]);
    monitor.set_members(&BTreeSet::from([peer(1)]));
    assert!(monitor.alerts().is_empty());
}

#[tokio::test(start_paused = true)]
async fn full_alert_list_rejects_new_alerts() {
    let monitor = monitor(1);
    for n in 0..ALERTS_MAX {
        monitor.raise_alert(&format!("a{n}"), &peer(1), String::new());
    }
    monitor.raise_alert("more", &peer(1), String::new());
    assert!(!alerted_names(&monitor).contains(&"more".to_owned()));
    monitor.clear_alert("a7", &peer(1));
    monitor.raise_alert("more", &peer(1), String::new());
    assert_eq!(alerted_names(&monitor)[0], "more");
}

#[tokio::test(start_paused = true)]
async fn own_metrics_are_returned_with_remaining_ttl() {
    let monitor = monitor(2);
    monitor.record(ping(1, 1));
    monitor.record(ping(2, 1));
    tokio::time::advance(10 * SECOND).await;
    monitor.record(metric(1, "freespace", 2));
    let remaining = || {
        let own = monitor.own_metrics().into_iter();
        own.map(|m| (m.name, m.ttl_ms)).collect::<Vec<_>>()
    };
    let ping = (PING.to_owned(), 20_000);
    assert_eq!(remaining(), [("freespace".to_owned(), 30_000), ping]);
    tokio::time::advance(20 * SECOND).await;
    assert_eq!(remaining(), [("freespace".to_owned(), 10_000)]);
}

/// Returns by how many seconds the local clock is ahead.
fn ahead_s(monitor: &Monitor) -> i64 {
    (monitor.clock_ahead_ms() + 500).div_euclid(1000)
}

#[tokio::test(start_paused = true)]
async fn clock_is_compared_with_median_of_members() {
    let monitor = monitor(5);
    assert_eq!(ahead_s(&monitor), 0);
    monitor.record(ping_ahead(2, 1, -30_000));
    assert_eq!(ahead_s(&monitor), 0, "one of two clocks is wrong");
    monitor.record(ping_ahead(3, 1, -29_000));
    assert_eq!(ahead_s(&monitor), 29);
    monitor.record(ping_ahead(4, 1, 0));
    monitor.record(ping_ahead(5, 1, 100));
    assert_eq!(ahead_s(&monitor), 0);
}

#[tokio::test(start_paused = true)]
async fn clock_is_confirmed_by_majority_of_members() {
    let monitor = monitor(3);
    assert!(!monitor.clock_is_confirmed());
    monitor.record(ping_ahead(2, 1, 20_000));
    assert!(!monitor.clock_is_confirmed());
    monitor.record(ping(3, 1));
    assert!(monitor.clock_is_confirmed());
    monitor.set_members(&BTreeSet::from([peer(1)]));
    assert!(monitor.clock_is_confirmed());
}

#[tokio::test(start_paused = true)]
async fn clock_skew_is_alerted_until_corrected() {
    let monitor = monitor(3);
    monitor.record(ping_ahead(2, 1, 60_000));
    monitor.record(ping_ahead(3, 1, 61_000));
    monitor.update_alerts();
    monitor.update_alerts();
    assert_eq!(alerted_names(&monitor), [CLOCK_ALERT]);
    monitor.record(ping(2, 2));
    monitor.record(ping(3, 2));
    monitor.update_alerts();
    assert!(monitor.alerts().is_empty());
}

#[tokio::test(start_paused = true)]
async fn clock_change_is_detected_before_next_ping() {
    let monitor = monitor(3);
    monitor.record(ping(2, 1));
    monitor.record(ping(3, 1));
    assert_eq!(ahead_s(&monitor), 0);
    // Only the monotonic clock continues, as if the wall clock was set back.
    tokio::time::advance(11 * SECOND).await;
    assert_eq!(ahead_s(&monitor), -11);
}

#[tokio::test(start_paused = true)]
async fn responding_member_is_not_alerted_without_gossip() {
    let short_ping = |n, number| Metric {
        ttl_ms: 2_500,
        ..ping(n, number)
    };
    let monitor = monitor(3);
    monitor.record(short_ping(2, 1));
    monitor.record(short_ping(3, 1));
    let queried = Arc::new(Mutex::new(Vec::new()));
    let log = queried.clone();
    // Peer 3 responds with its own ping and a forged one of peer 2.
    let query: MetricsQuery = Arc::new(move |queried_peer| {
        let mut log = log.lock();
        log.push(queried_peer.clone());
        let number = 1 + log.len() as u64;
        let metrics = if queried_peer == peer(3) {
            vec![short_ping(3, number), short_ping(2, number)]
        } else {
            vec![]
        };
        async move { metrics }.boxed()
    });
    let (_gossip, messages) = mpsc::channel(1);
    let running = run(monitor.clone(), messages, SECOND, query);
    assert!(tokio::time::timeout(60 * SECOND, running).await.is_err());
    let alerted = monitor.alerts().into_iter().map(|a| a.metric.metric.peer);
    assert_eq!(alerted.collect::<Vec<_>>(), [peer(2)]);
    let queried = queried.lock();
    let count = |n| {
        queried
            .iter()
            .filter(|queried| **queried == peer(n))
            .count()
    };
    assert_eq!(count(2), 1, "an alerted member is not queried again");
    assert!((15..=25).contains(&count(3)), "{}", count(3));
}

#[tokio::test(start_paused = true)]
async fn wrong_clock_is_corrected_by_the_others() {
    const TWO_HOURS_MS: u64 = 7_200_000;
    let monitor = monitor(3);
    let behind_ms = || wall_clock().0.saturating_sub(monitor.corrected_clock().0);
    assert!(behind_ms() < 1000);
    monitor.record(ping_ahead(2, 1, -7_200_000));
    assert!(behind_ms() < 1000, "two clocks are not enough");
    monitor.record(ping_ahead(3, 1, -7_200_000));
    assert!(behind_ms().abs_diff(TWO_HOURS_MS) < 1000);
}

#[tokio::test(start_paused = true)]
async fn first_metrics_of_all_members_are_awaited() {
    let monitor = monitor(3);
    let has_all = || monitor.has_first_metrics(&[FREE_SPACE.to_owned()], 10 * SECOND);
    monitor.record(ping(1, 1));
    monitor.record(metric(1, FREE_SPACE, 2));
    monitor.record(ping(2, 1));
    assert!(!has_all());
    monitor.record(metric(2, FREE_SPACE, 2));
    assert!(!has_all(), "peer 3 may still respond");
    tokio::time::advance(10 * SECOND).await;
    assert!(has_all());
    monitor.record(ping(3, 1));
    assert!(!has_all());
    tokio::time::advance(MISSING_METRIC_TIMEOUT).await;
    assert!(has_all(), "peer 3 has no disk metric");
    monitor.record(ping(3, 2));
    assert!(has_all(), "later pings do not restart the wait");
}
