//! Fills the disk of one peer. The peer reports the error, loses nothing, and accepts pins again
//! when there is free space.
//!
//! The first test limits the size of the files that the peer writes. The second test moves the
//! embedded IPFS node to a small file system, which requires the permission to mount a tmpfs.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use ipfs_cluster_tests::{Cluster, Response, Setup, blocks, http, random_bytes, wait_until};
use serde_json::Value;

use crate::{add, cat, id, run_test};

/// Index and file size limit of the first full peer. Blocks of 1 MiB exceed the limit, all other
/// files are smaller.
const FULL: usize = 1;
const FILE_BYTES: u64 = 700 * 1024;
/// Time limit for the update of metrics.
const LIMIT: Duration = Duration::from_secs(120);

/// Uploads a file in blocks of 1 MiB.
async fn upload(cluster: &Cluster, peer: usize, query: &str, bytes: usize) -> Response {
    let path = format!("/add?chunker=size-1048576&{query}");
    let port = cluster.peers[peer].rest_port();
    http::upload(port, &path, &random_bytes(bytes))
        .await
        .unwrap()
}

/// Uploads a file to one peer. Returns an error if the cluster selects another peer.
async fn upload_to(cluster: &Cluster, peer: usize, to: &str, bytes: usize) -> Result<(), String> {
    let query = format!("replication=1&user-allocations={to}");
    let response = upload(cluster, peer, &query, bytes).await;
    match response.header("x-stream-error").unwrap_or_default() {
        "" if response.text().contains(to) => Ok(()),
        "" => Err(format!("allocated to other peers: {}", response.text())),
        error => Err(error.to_owned()),
    }
}

/// Uploads a file to two peers. Returns their IDs.
async fn allocate(cluster: &Cluster) -> Vec<String> {
    let response = upload(cluster, 0, "replication=2", 3 << 20).await;
    assert_eq!(response.status, 200, "{response:?}");
    let lines = response.items().unwrap();
    let allocations = lines.last().unwrap()["allocations"].as_array().unwrap();
    let peers = allocations.iter().map(|p| p.as_str().unwrap().to_owned());
    peers.collect()
}

#[test]
fn full_disk_is_reported_and_loses_nothing() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3).with_ipfs_rpc()).await;
        check_file_size_limit(&mut cluster).await;
    });
}

#[test]
#[ignore = "requires root on Linux"]
fn as_root_small_file_system_loses_nothing() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3).with_ipfs_rpc()).await;
        check_small_file_system(&mut cluster).await;
    });
}

async fn check_file_size_limit(cluster: &mut Cluster) {
    let full = id(cluster, FULL);
    let only = format!("replication=1&user-allocations={full}");
    let before = add(&cluster.peers[0], &only, &random_bytes(300_000)).await;
    cluster.wait_for_status(0, &before, "pinned", 1).await;

    assert_eq!(cluster.peers[FULL].stop().await, Some(0));
    cluster.peers[FULL].set_file_size_max(Some(FILE_BYTES));
    cluster.restart(FULL).await;
    cluster.wait_until_connected().await;

    wait_until("small upload", LIMIT, || async {
        upload_to(cluster, 0, &full, 1000).await
    })
    .await;
    let error = upload_to(cluster, 0, &full, 3 << 20).await.unwrap_err();
    assert!(
        error.contains("the disk of the IPFS store is full"),
        "{error}"
    );
    let log = cluster.peers[FULL].log();
    assert!(log.contains("failed to write to IPFS store"), "{log}");
    let dir = blocks::ipfs_dir(&cluster.peers[FULL].dir);
    assert_eq!(blocks::file_count(&dir, "tmp"), 0, "incomplete blocks");

    // The metric of the full peer reports no free space.
    wait_until("allocation to other peers", LIMIT, || async {
        match allocate(cluster).await {
            peers if peers.contains(&full) => Err(format!("{peers:?}")),
            _ => Ok(()),
        }
    })
    .await;

    blocks::verify_dag(&dir, &before).unwrap();
    assert!(cluster.peers[FULL].is_running());
    assert_eq!(cat(&cluster.peers[FULL], &before).await.len(), 300_000);

    assert_eq!(cluster.peers[FULL].stop().await, Some(0));
    cluster.peers[FULL].set_file_size_max(None);
    cluster.restart(FULL).await;
    wait_until("successful upload", LIMIT, || async {
        upload_to(cluster, FULL, &full, 3 << 20).await
    })
    .await;
    blocks::verify_dag(&dir, &before).unwrap();
}

/// Index of the second full peer, and the size of its file system. 32 MiB of it are reserved for the
/// removal of content.
const SMALL: usize = 2;
const DISK: usize = 40 << 20;

/// Mounted tmpfs.
pub(crate) struct Mount(PathBuf);

impl Mount {
    pub(crate) fn at(dir: &Path, bytes: usize) -> Result<Self, String> {
        let size = format!("size={bytes}");
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(dir);
        let output = mount.output().map_err(|e| format!("mount: {e}"))?;
        if output.status.success() {
            Ok(Self(dir.to_owned()))
        } else {
            Err(String::from_utf8_lossy(&output.stderr).into_owned())
        }
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // After a failed test, the peer may still use the file system.
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

/// Moves a directory to a new tmpfs.
fn move_to_mount(dir: &Path) -> Result<Mount, String> {
    let aside = dir.with_extension("before");
    fs::rename(dir, &aside).unwrap();
    fs::create_dir(dir).unwrap();
    let mount = Mount::at(dir, DISK)?;
    let mut copy = Command::new("cp");
    copy.arg("-a").arg(aside.join(".")).arg(dir);
    assert!(copy.status().unwrap().success());
    Ok(mount)
}

/// Pins a CID at one peer. The cluster selects another peer while space is reserved for earlier
/// uploads.
async fn pin_at(cluster: &Cluster, cid: &str, to: &str) {
    let path = format!("/pins/{cid}?replication-min=1&replication-max=1&user-allocations={to}");
    wait_until("allocation to the peer", LIMIT, || async {
        let response = cluster.peers[0].request("POST", &path).await;
        let pin = response.and_then(|response| response.json());
        let pin: Value = pin.map_err(|e| e.to_string())?;
        if pin["allocations"][0] == to {
            return Ok(());
        }
        let path = format!("/pins/{cid}");
        let unpin = cluster.peers[0].request("DELETE", &path).await;
        unpin.map_err(|e| e.to_string())?;
        Err(pin.to_string())
    })
    .await;
}

/// Adds content without the cluster, so its size is unknown. Returns its CID.
async fn add_outside_cluster(cluster: &Cluster, bytes: usize) -> String {
    let rpc = cluster.peers[0].ipfs_rpc_port();
    http::ipfs_add(rpc, "cid-version=1", &random_bytes(bytes)).await
}

/// Waits for the failure of a pin at the second full peer. Returns the error.
async fn failure(cluster: &Cluster, cid: &str) -> String {
    let info = cluster.wait_for_status(0, cid, "pin_error", 1).await;
    let peers = info["peer_map"].as_object().unwrap().values();
    let mut errors = peers.filter_map(|peer| peer["error"].as_str());
    errors
        .find(|error| !error.is_empty())
        .unwrap_or_default()
        .to_owned()
}

/// Checks that the cluster rejects content that is too large before any transfer.
async fn check_known_size_rejected(cluster: &Cluster) {
    let first = id(cluster, 0);
    let query = format!("replication=1&user-allocations={first}");
    let known = add(&cluster.peers[0], &query, &random_bytes(2 * DISK)).await;
    let small = id(cluster, SMALL);
    wait_until("metric of the small disk", LIMIT, || async {
        let metrics = cluster.peers[0]
            .request("GET", "/monitor/metrics/freespace")
            .await;
        let metrics: Value = metrics
            .and_then(|response| response.json())
            .map_err(|e| e.to_string())?;
        let mut all = metrics.as_array().into_iter().flatten();
        let own = all.find(|metric| metric["peer"] == small.as_str());
        let free = own.and_then(|metric| metric["value"].as_str()?.parse().ok());
        match free {
            Some(1..=DISK) => Ok(()),
            _ => Err(metrics.to_string()),
        }
    })
    .await;
    let path = format!("/pins/{known}?replication-min=3&replication-max=3");
    let response = cluster.peers[0].request("POST", &path).await.unwrap();
    assert!(
        response.text().contains("not enough peers to allocate CID"),
        "{response:?}"
    );
}

/// Checks that the peer accepts pins after the removal of a large one.
async fn check_free_space_after_unpin(cluster: &Cluster, large: &str) {
    let small = id(cluster, SMALL);
    let only = format!("replication=1&user-allocations={small}");
    let gone = cluster.peers[0]
        .request("DELETE", &format!("/pins/{large}"))
        .await;
    assert_eq!(gone.unwrap().status, 200);
    wait_until("successful upload", LIMIT, || async {
        let gc = cluster.peers[SMALL]
            .request("POST", "/ipfs/gc?local=true")
            .await;
        gc.map_err(|e| e.to_string())?;
        let (path, bytes) = (format!("/add?{only}"), random_bytes(1 << 20));
        let response = http::upload(cluster.peers[0].rest_port(), &path, &bytes);
        let response = response.await.map_err(|e| e.to_string())?;
        let error = response.header("x-stream-error").unwrap_or_default();
        if error.is_empty() && response.text().contains(&small) {
            Ok(())
        } else {
            Err(format!("{response:?}"))
        }
    })
    .await;
}

async fn check_small_file_system(cluster: &mut Cluster) {
    let small = id(cluster, SMALL);
    let only = format!("replication=1&user-allocations={small}");
    let before = add(&cluster.peers[0], &only, &random_bytes(300_000)).await;
    cluster.wait_for_status(0, &before, "pinned", 1).await;
    assert_eq!(cluster.peers[SMALL].stop().await, Some(0));
    let dir = blocks::ipfs_dir(&cluster.peers[SMALL].dir);
    let _mount = move_to_mount(&dir).unwrap();
    cluster.restart(SMALL).await;
    cluster.wait_until_connected().await;

    check_known_size_rejected(cluster).await;
    // The download starts, because the size is unknown.
    let large = add_outside_cluster(cluster, 2 * DISK).await;
    pin_at(cluster, &large, &small).await;
    let error = failure(cluster, &large).await;
    assert!(
        error.contains("the disk of the IPFS store is full"),
        "{error}"
    );
    assert!(cluster.peers[SMALL].is_running());
    blocks::verify_dag(&dir, &before).unwrap();
    assert_eq!(cat(&cluster.peers[SMALL], &before).await.len(), 300_000);

    // The cluster selects the other peers.
    let there = wait_until("allocation to other peers", LIMIT, || async {
        let cid = add(&cluster.peers[0], "replication=2", &random_bytes(1 << 20)).await;
        let response = cluster.peers[0]
            .request("GET", &format!("/allocations/{cid}"))
            .await;
        let text = response.map_err(|e| e.to_string())?.text();
        if text.contains(&small) {
            Err(text)
        } else {
            Ok(cid)
        }
    })
    .await;
    cluster.wait_for_status(0, &there, "pinned", 2).await;

    check_free_space_after_unpin(cluster, &large).await;
    blocks::verify_dag(&dir, &before).unwrap();
    // The peer uses the mounted directory.
    assert_eq!(cluster.peers[SMALL].stop().await, Some(0));
}
