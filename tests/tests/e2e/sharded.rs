//! Adds content that is too large for each single peer.

use std::time::Duration;

use ipfs_cluster_tests::{Cluster, Peer, Setup, blocks, http, random_bytes, wait_until};
use serde_json::Value;

use crate::{cat, get, run_test};

/// Size of the content, of the repository of a peer, and of a shard. A shard counts twice while both its reservation
/// and a new metric include it.
const CONTENT: usize = 12_000_000;
const STORE: u64 = 11_000_000;
const SHARD: usize = 1_500_000;

fn small_store(_: usize, config: &mut Value) {
    config["ipfs_connector"]["embedded"]["storage_max_bytes"] = STORE.into();
}

/// Checks that the cluster rejects the content without shards before any transfer.
async fn check_unsharded_upload_rejected(peer: &Peer, bytes: &[u8]) {
    let path = "/add?replication=1&name=big";
    let whole = http::upload(peer.rest_port(), path, bytes).await.unwrap();
    let error = whole.header("x-stream-error").unwrap_or_default();
    assert!(
        error.starts_with("not enough peers to allocate CID"),
        "{whole:?}"
    );
}

/// Checks that shards cannot be unpinned, and that the removal of the root deletes all blocks.
async fn unpin_all(cluster: &Cluster, root: &str, parts: &[&str], had: &[u64]) {
    let peer = &cluster.peers[0];
    for part in parts {
        let path = format!("/pins/{part}");
        let refused = peer.request("DELETE", &path).await.unwrap();
        assert_eq!(refused.status, 500, "{refused:?}");
    }
    let path = format!("/pins/{root}");
    let gone = cluster.peers[2].request("DELETE", &path).await.unwrap();
    assert_eq!(gone.status, 200, "{gone:?}");
    let path = "/allocations?filter=all&consistency=linearizable";
    let left = peer.request("GET", path).await.unwrap();
    assert_eq!(left.status, 204, "pins are left: {left:?}");
    for peer in &cluster.peers {
        let dir = blocks::ipfs_dir(&peer.dir);
        wait_until("nothing is left", Duration::from_secs(60), || async {
            let gc = peer.request("POST", "/ipfs/gc?local=true").await;
            gc.map_err(|e| e.to_string())?;
            match blocks::block_file_bytes(&dir) {
                Ok(0) => Ok(()),
                left => Err(format!("{left:?} of {had:?}")),
            }
        })
        .await;
    }
}

#[test]
fn content_larger_than_any_store_is_sharded() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(3).edit_config(small_store)).await;
        let bytes = random_bytes(CONTENT);
        let peer = &cluster.peers[0];

        check_unsharded_upload_rejected(peer, &bytes).await;
        let path = format!("/add?shard=true&shard-size={SHARD}&replication=1&name=big");
        let response = http::upload(peer.rest_port(), &path, &bytes).await.unwrap();
        assert_eq!(response.header("x-stream-error").unwrap_or_default(), "");
        let lines = response.items().unwrap();
        let named = |name: &str| lines.iter().find(|line| line["name"] == name);
        let root = named("f").unwrap()["cid"].as_str().unwrap().to_owned();
        let list = named("big-clusterDAG").unwrap()["cid"].clone();
        let shards = lines
            .iter()
            .filter(|l| l["name"].as_str().unwrap().starts_with("shard-"));
        let shards: Vec<&Value> = shards.collect();
        assert!(shards.len() >= CONTENT / SHARD, "{lines:?}");

        let meta = get(peer, &format!("/allocations/{root}")).await;
        assert_eq!(
            (&meta["type"], &meta["reference"]),
            (&"meta-pin".into(), &list)
        );
        let dag = get(peer, &format!("/allocations/{}", list.as_str().unwrap())).await;
        assert_eq!(dag["type"], "clusterdag-pin");
        assert_eq!(dag["reference"], root.as_str());
        for shard in &shards {
            let cid = shard["cid"].as_str().unwrap();
            let pin = get(peer, &format!("/allocations/{cid}")).await;
            assert_eq!(pin["type"], "shard-pin");
            assert_eq!(pin["max_depth"], 1);
            cluster.wait_for_status(1, cid, "pinned", 1).await;
        }

        // Each peer has a part of the content, and serves all of it.
        let mut had = vec![];
        for peer in &cluster.peers {
            let held = blocks::block_file_bytes(&blocks::ipfs_dir(&peer.dir)).unwrap();
            assert!(held > 0 && held <= STORE, "{} holds {held}", peer.name);
            had.push(held);
            assert!(cat(peer, &root).await == bytes, "through {}", peer.name);
        }

        unpin_all(
            &cluster,
            &root,
            &[shards[0]["cid"].as_str().unwrap(), list.as_str().unwrap()],
            &had,
        )
        .await;
    });
}

#[test]
fn too_small_shard_size_is_rejected() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let path = "/add?shard=true&shard-size=1000";
        let response = http::upload(peer.rest_port(), path, &random_bytes(500_000)).await;
        let response = response.unwrap();
        assert_eq!(
            response.header("x-stream-error"),
            Some("block doesn't fit in empty shard: shard size too small?")
        );
        let left = peer
            .request("GET", "/allocations?filter=all")
            .await
            .unwrap();
        assert_eq!(left.status, 204, "{left:?}");
        let path = "/add?nocopy=true";
        let response = http::upload(peer.rest_port(), path, b"bytes")
            .await
            .unwrap();
        let error = response.header("x-stream-error").unwrap_or_default();
        assert!(
            error.starts_with("nocopy is not supported: "),
            "{response:?}"
        );
    });
}
