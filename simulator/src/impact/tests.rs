use std::{fmt::Write as _, time::Duration};

use ipfs_cluster_protocol::id::PeerId;

use super::{Assumptions, ExportedCluster, Impact, PeerMetrics, RepairSettings};
use crate::scenario::Scenario;

const MIB: u64 = 1 << 20;

const SETTINGS: RepairSettings = RepairSettings {
    ping_ttl: Duration::from_secs(30),
    grace: Duration::from_secs(300),
    pins_per_second: 10.0,
    mbit: 1000,
};

fn peer(n: u8) -> PeerId {
    let mut bytes = vec![0x12, 0x20];
    bytes.extend([n; 32]);
    PeerId::from_bytes(&bytes).unwrap()
}

/// Returns the pins 1, 2 and so on, each with its factors, size and holders.
fn export(pins: &[(i32, i32, u64, &[u8])]) -> String {
    pins.iter()
        .zip(1..)
        .fold(String::new(), |mut text, ((min, max, size, on), n)| {
            let cid = crate::workload::cid(n).unwrap();
            let on: Vec<String> = on.iter().map(|n| format!("\"{}\"", peer(*n))).collect();
            writeln!(
                text,
                "{{\"cid\":\"{cid}\",\"name\":\"pin{n}\",\"replication_factor_min\":{min},\
                 \"replication_factor_max\":{max},\"size\":{size},\"allocations\":[{}]}}",
                on.join(",")
            )
            .unwrap();
            text
        })
}

fn metrics(values: &[(u8, &str, &str, i64)]) -> PeerMetrics {
    let metric = |(n, name, value, weight): &(u8, &str, &str, i64)| {
        let peer = peer(*n);
        let partitionable = name.starts_with("tag:");
        serde_json::json!({
            "name": name, "peer": peer, "value": value, "expire": 0, "valid": true,
            "weight": weight, "partitionable": partitionable, "received_at": 0,
        })
    };
    let list: Vec<_> = values.iter().map(metric).collect();
    let text = serde_json::to_string(&list).unwrap();
    // Each call of `health metrics` writes an array.
    PeerMetrics::read(format!("{text}\n[]\n").as_bytes()).unwrap()
}

fn cluster(export: &str, metrics: PeerMetrics) -> ExportedCluster {
    let assumed = Assumptions {
        pin_bytes: MIB,
        metrics,
        ..Assumptions::default()
    };
    ExportedCluster::read(export.as_bytes(), assumed).unwrap()
}

/// Returns the effects of a loss of these peers.
fn lose(cluster: &mut ExportedCluster, peers: &[u8]) -> Impact {
    let ids: Vec<String> = peers.iter().map(|n| peer(*n).to_string()).collect();
    let loss = cluster.losses(&ids.join(",")).unwrap().remove(0);
    let event = loss.event(cluster);
    cluster.impact(&[event], &SETTINGS).unwrap()
}

/// 60 pins with two copies, on all pairs of three peers.
fn three_peers() -> ExportedCluster {
    let pairs: [&[u8]; 3] = [&[1, 2], &[2, 3], &[3, 1]];
    let pins = (0..60).map(|n| (2, 2, MIB, pairs[n % 3]));
    cluster(&export(&pins.collect::<Vec<_>>()), PeerMetrics::default())
}

#[test]
fn lost_peer_is_replaced_by_the_others() {
    let mut cluster = three_peers();
    assert_eq!((cluster.pins, cluster.peers.len()), (60, 3));
    let impact = lose(&mut cluster, &[2]);
    assert!(impact.keeps_quorum);
    assert_eq!((impact.below_minimum, impact.without_copy), (40, 0));
    assert_eq!((impact.copied_pins, impact.copied_bytes), (40, 40 * MIB));
    assert_eq!((impact.unrepaired, impact.reason.as_str()), (0, ""));
    // 30 s without a ping, 5 minutes of grace, and 4 s at 10 pins per second.
    let seconds = impact.copied_after_ms / 1000;
    assert!((333..340).contains(&seconds), "{seconds}");
    // The next answer starts from the same pins.
    assert_eq!(lose(&mut cluster, &[2]), impact);
}

#[test]
fn two_lost_peers_lose_pins_and_quorum() {
    let mut cluster = three_peers();
    let impact = lose(&mut cluster, &[1, 2]);
    assert!(!impact.keeps_quorum);
    assert_eq!((impact.below_minimum, impact.without_copy), (40, 20));
    assert_eq!(impact.examples.len(), 10);
    assert_eq!(impact.examples[0].1, "pin1");
    assert_eq!((impact.copied_pins, impact.lost), (0, 20));
    assert_eq!(impact.unrepaired, 40);
    assert_eq!(impact.reason, "no majority of the peers is left");
}

#[test]
fn guard_repairs_only_last_copies() {
    // Two of five peers are more than the guard permits.
    let pins: [(i32, i32, u64, &[u8]); 4] = [
        (2, 3, MIB, &[1, 2, 3]),
        (2, 3, MIB, &[1, 3, 4]),
        (1, 1, MIB, &[2]),
        (-1, -1, MIB, &[]),
    ];
    let mut all = pins.to_vec();
    all.push((1, 1, MIB, &[5]));
    let impact = lose(&mut cluster(&export(&all), PeerMetrics::default()), &[1, 2]);
    assert_eq!((impact.below_minimum, impact.without_copy), (1, 1));
    // The first pin gets two copies, because it has one left. The second pin waits.
    assert_eq!((impact.copied_pins, impact.lost), (2, 1));
    assert_eq!(impact.unrepaired, 1);
    assert!(impact.reason.contains("2 members are down"), "{impact:?}");
}

#[test]
fn speed_of_peers_limits_large_copies() {
    let pins: Vec<(i32, i32, u64, &[u8])> = vec![(2, 2, 1_000_000_000, &[1, 2]); 10];
    let mut pins = pins;
    pins.push((1, 1, 1, &[3]));
    let impact = lose(&mut cluster(&export(&pins), PeerMetrics::default()), &[1]);
    assert_eq!(impact.copied_pins, 10);
    // 1 GB takes 8 s at 1000 Mbit/s.
    let seconds = impact.copied_after_ms / 1000;
    assert!((410..416).contains(&seconds), "{seconds}");
}

#[test]
fn invalid_sizes_cause_no_overflow() {
    let pins: Vec<(i32, i32, u64, &[u8])> = vec![(2, 2, u64::MAX, &[1, 2]), (1, 2, 1, &[3, 1])];
    let impact = lose(&mut cluster(&export(&pins), PeerMetrics::default()), &[1]);
    assert_eq!((impact.copied_pins, impact.unrepaired), (2, 0));
}

#[test]
fn regions_and_free_space_come_from_metrics() {
    let ping = |name: &str| format!("{{\"peer_name\":\"{name}\",\"ipfs_id\":\"\"}}");
    let (one, two) = (ping("one"), ping("two"));
    let gb = 1_000_000_000;
    let metrics = metrics(&[
        (1, "ping", &one, 0),
        (2, "ping", &two, 0),
        (1, "tag:group", "eu", 0),
        (2, "tag:group", "eu", 0),
        (3, "tag:group", "us", 0),
        (4, "tag:group", "us", 0),
        (5, "tag:group", "asia", 0),
        (1, "freespace", "", gb),
        (2, "freespace", "", gb),
        (3, "freespace", "", 3 * 1_048_576),
        (4, "freespace", "", 0),
        (5, "freespace", "", 0),
    ]);
    let pins: Vec<(i32, i32, u64, &[u8])> = vec![(1, 2, MIB, &[1, 5]); 5];
    let mut cluster = cluster(&export(&pins), metrics);
    let regions = cluster.losses("tag:group").unwrap();
    let names: Vec<&str> = regions.iter().map(|loss| loss.name.as_str()).collect();
    assert_eq!(names, ["group=asia", "group=eu", "group=us"]);
    assert_eq!(regions[2].free_bytes(&cluster), Some(2 * gb as u64));
    let impact = lose(&mut cluster, &[1]);
    assert_eq!((impact.copied_pins, impact.unrepaired), (5, 0));
    // The guard permits the repair of last copies, but only peer 3 has space, for three pins.
    let impact = lose(&mut cluster, &[1, 2]);
    assert_eq!((impact.below_minimum, impact.without_copy), (0, 0));
    assert_eq!((impact.copied_pins, impact.unrepaired), (3, 2));
    assert!(
        cluster
            .losses("tag:zone")
            .unwrap_err()
            .contains("--metrics")
    );
    assert!(cluster.losses("one,x").unwrap_err().contains("two"));
}

#[test]
fn peers_have_only_their_real_names() {
    let pins = export(&[(1, 1, MIB, &[2]), (2, 2, MIB, &[1, 2])]);
    let error = cluster(&pins, PeerMetrics::default())
        .losses("peer1")
        .unwrap_err();
    assert!(
        error.contains("--metrics") && error.contains(peer(2).as_str()),
        "{error}"
    );

    let named = |one: &str, two: &str| {
        let [one, two] = [one, two].map(|name| format!("{{\"peer_name\":\"{name}\"}}"));
        cluster(
            &pins,
            metrics(&[(1, "ping", &one, 0), (2, "ping", &two, 0)]),
        )
    };
    let mut swapped = named("peer2", "peer1");
    let event = swapped.losses("peer1").unwrap()[0].event(&swapped);
    assert_eq!(swapped.impact(&[event], &SETTINGS).unwrap().lost, 1);
    let error = named("node", "node").losses("node").unwrap_err();
    assert!(error.starts_with("several peers have the name"), "{error}");
}

#[test]
fn full_peers_are_named() {
    let space = [(1, "freespace", "", 0), (2, "freespace", "", 0)];
    let metrics = metrics(&[&space[..], &[(3, "freespace", "", 2_097_152)]].concat());
    let pins: Vec<(i32, i32, u64, &[u8])> = vec![(1, 2, MIB, &[1, 2]); 5];
    let impact = lose(&mut cluster(&export(&pins), metrics), &[1]);
    assert_eq!((impact.copied_pins, impact.unrepaired), (2, 3));
    assert!(impact.reason.ends_with("has no free space"), "{impact:?}");
}

#[test]
fn scenario_without_lasting_faults_copies_nothing() {
    let text = "about='a'\npeers=3\nfor='1h'\nconverge_within='9s'\nfault=[\
                {at='60s',do='partition',side=['2']},{at='120s',do='heal'},\
                {at='130s',do='slow-disk',peer='1',slowdown=2}]";
    let scenario = Scenario::parse("x", text).unwrap();
    let mut cluster = three_peers();
    let events = cluster.events(&scenario);
    assert_eq!(
        events[0].text,
        format!("partition: {} disconnected", peer(2))
    );
    assert_eq!(events[2].text, "SlowDisk (no effect on the copies)");
    let impact = cluster.impact(&events, &SETTINGS).unwrap();
    assert_eq!((impact.below_minimum, impact.copied_pins), (40, 0));
    assert_eq!((impact.unrepaired, impact.keeps_quorum), (0, true));
}

#[test]
fn wiped_drained_and_removed_peers_are_repaired_at_once() {
    for fault in [
        "{at='1s',do='remove-peer',peer='1',drain=false}",
        "{at='1s',do='wipe',peer='1'}",
        "{at='1s',do='drain',peer='1'}",
    ] {
        let text = format!("about='a'\npeers=3\nfor='1h'\nconverge_within='9s'\nfault=[{fault}]");
        let scenario = Scenario::parse("x", &text).unwrap();
        let mut cluster = three_peers();
        let events = cluster.events(&scenario);
        let impact = cluster.impact(&events, &SETTINGS).unwrap();
        assert_eq!((impact.copied_pins, impact.unrepaired), (40, 0), "{fault}");
        assert!(impact.copied_after_ms < 20_000, "{impact:?}");
    }
}

#[test]
fn incomplete_and_impossible_pins_are_counted() {
    let pins: [(i32, i32, u64, &[u8]); 4] = [
        (2, 2, 0, &[1]),
        (5, 5, 0, &[1, 2, 3]),
        (2, 2, 0, &[2, 2]),
        (2, 2, 0, &[1, 3]),
    ];
    let cluster = cluster(&export(&pins), PeerMetrics::default());
    assert_eq!((cluster.pins, cluster.known_sizes), (4, 0));
    assert_eq!((cluster.impossible, cluster.below_minimum()), (1, 2));
    assert_eq!(cluster.bytes, 4 * MIB);
}

#[test]
fn invalid_exports_are_rejected_with_next_step() {
    let read = |text: &str| {
        let read = ExportedCluster::read(text.as_bytes(), Assumptions::default());
        read.unwrap_err()
    };
    assert!(read("").contains("--metrics"));
    let text = export(&[(1, 1, 0, &[1]), (3, 2, 0, &[1])]);
    let error = read(&text);
    assert!(error.starts_with("pin 2 of the state file: "), "{error}");
    assert!(read("{\"cid\":\"x\"}").starts_with("pin 1 of the state file: "));
}
