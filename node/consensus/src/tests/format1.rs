//! Tests with the data of version 0.1.0.

use std::{collections::BTreeMap, iter::successors, path::Path, sync::atomic::Ordering};

use futures::{FutureExt, StreamExt, stream};
use ipfs_cluster_protocol::{
    id::{PeerId, PinSeq},
    state::{StateHeader, check_invariants, query},
};
use ipfs_cluster_runtime::env::{Env, real};
use ipfs_cluster_tests::{extract_stored_peers, stubs::failing_disk::env_with_stopping_disk};

use crate::{OfflinePeer, storage::StorageError};

/// Returns the names of the pins by CID.
async fn read_pins(env: &Env, peer_dir: &Path) -> Result<BTreeMap<String, String>, StorageError> {
    let identity = std::fs::read(peer_dir.join("identity.json")).unwrap();
    let identity: serde_json::Value = serde_json::from_slice(&identity).unwrap();
    let peer: PeerId = identity["id"].as_str().unwrap().parse().unwrap();
    let offline = OfflinePeer::open(env, peer_dir).await?;
    offline.apply_committed(&peer).await?;
    let read = offline.state().read(|state| {
        check_invariants(state).unwrap();
        // `c0` has an empty state, and would otherwise have another hash than the others for good.
        let header = StateHeader::load(state)?;
        assert!(header.is_hash_pending && header.hash == 0);
        query::exported_pins(state, PinSeq(0), 1000)
    });
    let pins = read.await.unwrap().items.into_iter();
    let pins = pins.map(|(pin, _)| (pin.spec.cid.to_string(), pin.spec.name));
    let pins = pins.collect();
    offline.close().await?;
    Ok(pins)
}

#[tokio::test]
async fn data_of_version_0_1_0_opens_whole() {
    let dir = tempfile::tempdir().unwrap();
    let expected = extract_stored_peers("d65216c", dir.path()).pins;
    let text = |pin: &BTreeMap<_, serde_json::Value>, key| pin[key].as_str().unwrap().to_owned();
    let names = expected.iter().map(|p| (text(p, "cid"), text(p, "name")));
    let names: BTreeMap<_, _> = names.collect();
    for peer in ["c0", "c1", "c2"] {
        let dir = dir.path().join(peer);
        let pins = read_pins(&real::env(), &dir).await.unwrap();
        let is_equal = |(cid, name): (&String, &String)| {
            // The last pin is in the log. Not every peer knows that a majority has the entry.
            pins.get(cid) == Some(name) || name == "late"
        };
        assert!(names.iter().all(is_equal), "{peer}: {pins:?}");
        assert!(pins.keys().all(|cid| names.contains_key(cid)), "{peer}");
        assert_eq!(read_pins(&real::env(), &dir).await.unwrap(), pins);
    }
}

fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            copy_dir(&from, &to);
        } else {
            std::fs::copy(from, to).unwrap();
        }
    }
}

/// Converts a copy of a peer on a disk that stops after a number of changes, and opens the copy
/// again. Returns the pins, and whether the conversion had ended before the stop.
async fn convert_copy(peer_dir: &Path, changes: u64) -> (BTreeMap<String, String>, bool) {
    let temp_dir = tempfile::tempdir().unwrap();
    let dir = temp_dir.path().join("copy");
    copy_dir(peer_dir, &dir);
    let (env, left) = env_with_stopping_disk(changes);
    let first = read_pins(&env, &dir).await;
    let pins = read_pins(&real::env(), &dir).await.unwrap();
    let has_ended = left.load(Ordering::SeqCst) > 0;
    if has_ended {
        assert_eq!(first.unwrap(), pins);
    }
    (pins, has_ended)
}

#[tokio::test]
async fn interrupted_conversion_resumes() {
    let stored = tempfile::tempdir().unwrap();
    extract_stored_peers("d65216c", stored.path());
    let dir = stored.path().join("c0");
    let (expected, _) = convert_copy(&dir, u64::MAX).await;
    let points = successors(Some(0), |changes| Some(changes + 1 + changes / 32));
    let convert = |changes| convert_copy(&dir, changes).map(move |run| (changes, run));
    // Each conversion mostly waits for the disk.
    let mut runs = stream::iter(points).map(convert).buffered(8);
    while let Some((changes, (pins, has_ended))) = runs.next().await {
        assert_eq!(pins, expected, "{changes}");
        if has_ended {
            assert!(changes > 20, "{changes}");
            break;
        }
    }
}
