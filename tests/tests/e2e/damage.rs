//! Corrupts the files of a peer. At the next start, the peer has all pins, or exits with an error
//! that names the file.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use ipfs_cluster_tests::{
    Cluster, Peer, Setup, blocks,
    cluster::loopback_env,
    corrupt::{corrupt, len_without_zeros, seeded_rng},
    random_bytes, random_cid, until_status, wait_until,
};
use tokio::task::JoinSet;

use crate::{add, get, id, run_test, single_peer};

/// Number of pins of the peer.
const PINS: usize = 40;
/// Number of peers that run at the same time.
const AT_ONCE: usize = 3;

const LOG_FILE: &str = "state/log/0000000000000000";

/// Files with the number of corruptions. Unit tests cover files that the peer reads completely at
/// once.
const FILES: [(&str, u64); 8] = [
    (LOG_FILE, 6),
    ("state/state.redb", 6),
    ("state/meta.json", 3),
    ("state/owned-pins", 2),
    ("service.json", 3),
    ("identity.json", 3),
    ("ipfs/key", 2),
    ("ipfs/pins", 2),
];

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// Creates pins at a new peer and stops the peer. Returns the CIDs.
async fn create_pins(dir: &Path) -> BTreeSet<String> {
    let mut peer = single_peer(dir);
    peer.spawn(&[]);
    peer.wait_ready().await;
    let mut cids = BTreeSet::new();
    for _ in 0..PINS {
        let cid = random_cid();
        let response = peer.request("POST", &format!("/pins/{cid}")).await.unwrap();
        assert_eq!(response.status, 200, "{response:?}");
        cids.insert(cid);
    }
    // The IPFS node has only this one.
    let cid = add(&peer, "", &random_bytes(1000)).await;
    until_status(peer.rest_port(), &cid, "pinned", 1).await;
    cids.insert(cid);
    assert_eq!(peer.stop().await, Some(0));
    cids
}

/// Starts a copy of the peer with one corrupt file.
async fn trial(good: PathBuf, file: &'static str, seed: u64, cids: BTreeSet<String>) {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("peer");
    copy(&good, &dir);
    fs::remove_file(dir.join("peer.log")).unwrap();
    let path = dir.join(file);
    let bad = match seed {
        0 => Vec::new(),
        _ => {
            // The log continues with zeros.
            let good = fs::read(&path).unwrap();
            let used = len_without_zeros(&good);
            let mut bad = corrupt(&good[..used], &mut seeded_rng(seed));
            if bad.len() == used {
                bad.resize(good.len(), 0);
            }
            bad
        }
    };
    fs::write(&path, bad).unwrap();
    let mut peer = Peer::existing("damaged", &dir, loopback_env("damaged"));
    let trial = format!("{file}, seed {seed}");
    peer.spawn(&[]);
    if let Err(code) = peer.wait_ready_or_exit().await {
        let log = peer.log();
        assert!(!log.contains("panicked"), "{trial}: {log}");
        assert_eq!(code, Some(1), "{trial}: {log}");
        let last = log.lines().last().unwrap_or_default();
        assert!(last.starts_with("error "), "{trial}: {log}");
        // Errors of the configuration name the key instead.
        let named = match file {
            "service.json" => last.starts_with("error loading configurations: "),
            _ => last.contains(file),
        };
        let meta = file == LOG_FILE && last.contains("its log is missing");
        assert!(named || meta, "{trial}: {last}");
        return;
    }
    let response = peer.request("GET", "/allocations").await.unwrap();
    let pins = response.items().unwrap();
    let found: BTreeSet<String> = pins
        .iter()
        .map(|pin| pin["cid"].as_str().unwrap().to_owned())
        .collect();
    assert!(
        found == cids,
        "{trial}: {} pins: {}",
        found.len(),
        peer.log_tail()
    );
    peer.stop().await;
    let log = peer.log();
    assert!(!log.contains("panicked"), "{trial}: {log}");
}

#[test]
fn corrupt_file_is_reported_or_harmless() {
    run_test(async {
        let temp = tempfile::tempdir().unwrap();
        let good = temp.path().join("good");
        let cids = create_pins(&good).await;
        let trials = FILES
            .iter()
            .flat_map(|(file, times)| (0..*times).map(move |seed| (*file, seed)));
        let mut running = JoinSet::new();
        for (file, seed) in trials {
            if running.len() == AT_ONCE {
                running.join_next().await.unwrap().unwrap();
            }
            running.spawn(trial(good.clone(), file, seed, cids.clone()));
        }
        while let Some(ended) = running.join_next().await {
            ended.unwrap();
        }
    });
}

/// Time limit for the detection of lost blocks.
const DETECTION: Duration = Duration::from_secs(60);

/// Cuts all files below the directories of a directory in half, or removes them.
fn damage_files(dir: &Path, remove: bool) {
    let mut damaged = 0;
    for inner in fs::read_dir(dir).unwrap() {
        for file in fs::read_dir(inner.unwrap().path()).unwrap() {
            let path = file.unwrap().path();
            damaged += 1;
            if remove {
                fs::remove_file(path).unwrap();
            } else {
                let bytes = fs::read(&path).unwrap();
                fs::write(path, &bytes[..bytes.len() / 2]).unwrap();
            }
        }
    }
    assert!(damaged > 0, "{}", dir.display());
}

#[test]
fn lost_blocks_are_errors_until_fetched_again() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let (intact, damaged, other) = (0, 1, 2);
        let holders = format!("{},{}", id(&cluster, intact), id(&cluster, damaged));
        let query = format!("replication=2&user-allocations={holders}");
        let packed = add(&cluster.peers[intact], &query, &random_bytes(600_000)).await;
        let query = format!("{query}&chunker=size-1048576");
        let large = add(&cluster.peers[intact], &query, &random_bytes(3_000_000)).await;
        for cid in [&packed, &large] {
            cluster.wait_for_status(other, cid, "pinned", 2).await;
        }
        let ipfs = blocks::ipfs_dir(&cluster.peers[damaged].dir);
        for (cid, remove) in [(&packed, true), (&large, false)] {
            assert_eq!(cluster.peers[damaged].stop().await, Some(0));
            damage_files(&ipfs.join("packs"), remove);
            cluster.peers[intact].kill();
            cluster.restart(damaged).await;
            let peer = &cluster.peers[other];
            wait_until("problem in the overview", DETECTION, || async {
                let overview = get(peer, "/overview").await;
                let mut problems = overview["problems"].as_array().unwrap().iter();
                let found = problems.any(|problem| problem["code"] == "content_lost");
                found.then_some(()).ok_or(overview.to_string())
            })
            .await;
            let lost = "unexpectedly_unpinned";
            cluster.wait_for_status(other, cid, lost, 1).await;
            cluster.restart(intact).await;
            // The packs have blocks of both pins. An earlier loss would pass for that of the next round.
            for cid in [&packed, &large] {
                cluster.wait_for_status(other, cid, "pinned", 2).await;
                blocks::verify_dag(&ipfs, cid).unwrap();
            }
        }
    });
}

#[test]
fn overview_warns_from_the_read_that_finds_damage() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, content) = (&cluster.peers[0], random_bytes(1000));
        let cid = add(peer, "name=file", &content).await;
        cluster.wait_for_status(0, &cid, "pinned", 1).await;
        assert_eq!(get(peer, "/overview").await["status"], "ok");
        for dir in fs::read_dir(blocks::ipfs_dir(&peer.dir).join("packs")).unwrap() {
            for file in fs::read_dir(dir.unwrap().path()).unwrap() {
                let path = file.unwrap().path();
                let mut bytes = fs::read(&path).unwrap();
                if let Some(at) = bytes
                    .windows(content.len())
                    .position(|part| part == content)
                {
                    bytes[at] ^= 1;
                    fs::write(path, bytes).unwrap();
                }
            }
        }
        assert_ne!(peer.ctl(&["--timeout", "1", "cat", &cid]).0, 0);
        let overview = get(peer, "/overview").await;
        assert!(
            overview["problems"].to_string().contains("content_lost"),
            "{overview}"
        );
    });
}
