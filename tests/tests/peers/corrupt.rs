//! Kubo keeps a corrupt block, and accepts it for new pins.

use std::time::Duration;

use ipfs_cluster_ipfs::{IpfsNode, integrity::BlockState};
use ipfs_cluster_tests::{
    Cluster, Peer, Setup, corrupt::flip_stored_bit, http, random_bytes, run_test, wait_until,
};

use crate::kubo::KuboDaemon;

const WARNING: &str = "has found the corrupt block";

async fn wait_for_end_of_warning(peer: &Peer) {
    wait_until("end of warning", Duration::from_secs(60), || {
        let (_, overview, _) = peer.ctl(&["overview"]);
        let has_ended = overview.contains("Status:") && !overview.contains("the corrupt block");
        std::future::ready(has_ended.then_some(()).ok_or(overview))
    })
    .await;
}

/// Stores a file with raw leaves and without a pin.
fn add_unpinned(kubo: &KuboDaemon, data: &[u8]) -> String {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, data).unwrap();
    let path = file.path().to_str().unwrap();
    kubo.run(&["add", "-Q", "--pin=false", "--raw-leaves", path])
}

fn drop_corrupt_block(kubo: &KuboDaemon) {
    let dropped = kubo.command().args(["repo", "verify", "--drop"]).output();
    assert!(format!("{dropped:?}").contains("1 removed"), "{dropped:?}");
}

pub(crate) fn verify_after_corrupt_read() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let address = format!("/ip4/127.0.0.1/tcp/{}", kubo.api_port());
        let mut cluster = Cluster::start(Setup::with_peers(1).with_ipfs_node(0, &address)).await;
        let (peer, data) = (&cluster.peers[0], random_bytes(600_000));
        let cid = http::add(peer.rest_port(), "", &data).await;
        assert_eq!(peer.ctl(&["repair", "pause", "--for", "1h"]).0, 0);
        flip_stored_bit(&kubo.repo().join("blocks"), &data[300_000..300_032]);
        let proxy = format!("--api=/ip4/127.0.0.1/tcp/{}", peer.proxy_port());
        let read = kubo.command().args([&proxy, "cat", &cid]).output();
        assert!(!read.unwrap().status.success());
        let (_, overview, _) = peer.ctl(&["overview"]);
        assert!(overview.contains(WARNING), "{overview}");

        assert_eq!(cluster.peers[0].stop().await, Some(0));
        cluster.restart(0).await;
        let peer = &cluster.peers[0];
        peer.wait_for_ctl(&["overview"], WARNING).await;
        assert_eq!(peer.ctl(&["repair", "resume"]).0, 0);
        let lost = "unexpectedly_unpinned";
        cluster.wait_for_status(0, &cid, lost, 1).await;
        // Kubo accepts the corrupt block for a new pin.
        assert_eq!(peer.ctl(&["pin", "rm", "--wait", &cid]).0, 0);
        assert_eq!(peer.ctl(&["pin", "add", "--no-status", &cid]).0, 0);
        peer.wait_for_ctl(&["status", &cid], "ipfs-cluster-ctl verify")
            .await;
        assert_eq!(http::add(peer.rest_port(), "", &data).await, cid);
        assert_eq!(peer.ctl(&["verify", "--wait"]).0, 0);
        wait_for_end_of_warning(peer).await;
    });
}

pub(crate) fn hash_new_pin() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let address = format!("/ip4/127.0.0.1/tcp/{}", kubo.api_port());
        let cluster = Cluster::start(Setup::with_peers(1).with_ipfs_node(0, &address)).await;
        let (peer, data) = (&cluster.peers[0], random_bytes(600_000));
        let cid = http::add(peer.rest_port(), "", &data).await;
        kubo.run(&["files", "cp", &format!("/ipfs/{cid}"), "/file"]);
        let directory = kubo.run(&["files", "stat", "--hash", "/"]);
        flip_stored_bit(&kubo.repo().join("blocks"), &data[300_000..300_032]);
        assert_eq!(peer.ctl(&["verify", &cid]).0, 4);
        assert_eq!(peer.ctl(&["pin", "add", "--no-status", &directory]).0, 0);
        let lost = "unexpectedly_unpinned";
        cluster.wait_for_status(0, &directory, lost, 1).await;
    });
}

/// The block is found, dropped and forgotten after Kubo has passed it, and before the pin is complete.
pub(crate) fn hash_running_pin() {
    run_test(async {
        let (kubo, other) = (KuboDaemon::offline(), KuboDaemon::offline());
        let address = format!("/ip4/127.0.0.1/tcp/{}", kubo.api_port());
        let cluster = Cluster::start(Setup::with_peers(1).with_ipfs_node(0, &address)).await;
        let (peer, data) = (&cluster.peers[0], random_bytes(400_000));
        let (first, last) = data.split_at(256 * 1024);
        let (cid, corrupt) = (add_unpinned(&kubo, &data), add_unpinned(&kubo, first));
        kubo.run(&["block", "rm", &add_unpinned(&other, last)]);
        flip_stored_bit(&kubo.repo().join("blocks"), &first[..32]);
        assert_eq!(peer.ctl(&["pin", "add", "--no-status", &cid]).0, 0);
        kubo.wait_for_search().await;

        assert_ne!(peer.ctl(&["cat", &corrupt]).0, 0);
        peer.wait_for_ctl(&["overview"], WARNING).await;
        drop_corrupt_block(&kubo);
        wait_for_end_of_warning(peer).await;
        let address = other.run(&["id", "--format=<addrs>"]);
        kubo.run(&["swarm", "connect", address.lines().next().unwrap()]);
        let lost = "unexpectedly_unpinned";
        cluster.wait_for_status(0, &cid, lost, 1).await;
    });
}

/// `pin update` of Kubo skips the blocks that both versions have.
pub(crate) fn update_damaged_pin() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let address = format!("/ip4/127.0.0.1/tcp/{}", kubo.api_port());
        let cluster = Cluster::start(Setup::with_peers(1).with_ipfs_node(0, &address)).await;
        let (peer, text) = (&cluster.peers[0], b"text of the corrupt block");
        let file = format!("/ipfs/{}", add_unpinned(&kubo, text));
        let [old, new] = ["/a", "/b"].map(|name| {
            kubo.run(&["files", "cp", &file, name]);
            kubo.run(&["files", "stat", "--hash", "/"])
        });
        assert_eq!(peer.ctl(&["pin", "add", "--wait", &old]).0, 0);
        flip_stored_bit(&kubo.repo().join("blocks"), text);
        drop_corrupt_block(&kubo);
        assert_eq!(peer.ctl(&["verify", &old]).0, 4);
        assert_eq!(peer.ctl(&["pin", "update", "--no-status", &old, &new]).0, 0);
        wait_until("search of the new pin", Duration::from_secs(30), || {
            let listed = kubo.run(&["diag", "cmds", "--enc=json"]);
            let requests: Vec<serde_json::Value> = serde_json::from_str(&listed).unwrap();
            let mut active = requests.iter().filter(|request| request["Active"] == true);
            let searches =
                active.any(|r| r["Command"] == "pin/add" && r["Options"]["progress"] == true);
            std::future::ready(searches.then_some(()).ok_or(listed))
        })
        .await;
        assert!(!kubo.run(&["pin", "ls", "--type=recursive"]).contains(&new));
    });
}

pub(crate) fn pin_huge_block() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let address = format!("/ip4/127.0.0.1/tcp/{}", kubo.api_port());
        let cluster = Cluster::start(Setup::with_peers(1).with_ipfs_node(0, &address)).await;
        let (peer, data) = (&cluster.peers[0], random_bytes(3_000_000));
        let file = peer.dir.join("block");
        std::fs::write(&file, &data).unwrap();
        let huge = kubo.run(&["block", "put", "--allow-big-block", file.to_str().unwrap()]);
        let text = b"text of the corrupt block";
        let corrupt = add_unpinned(&kubo, text);
        let put = |links: String| {
            std::fs::write(&file, links).unwrap();
            kubo.run(&["dag", "put", file.to_str().unwrap()])
        };
        // A walk finds the corrupt block before the huge one.
        let inner = put(format!(r#"[{{"/":"{huge}"}}]"#));
        let both = put(format!(r#"[{{"/":"{corrupt}"}},{{"/":"{inner}"}}]"#));
        flip_stored_bit(&kubo.repo().join("blocks"), text);
        assert_ne!(peer.ctl(&["cat", &corrupt]).0, 0);
        peer.wait_for_ctl(&["overview"], WARNING).await;

        assert_eq!(peer.ctl(&["pin", "add", "--no-status", &huge]).0, 0);
        peer.wait_for_ctl(&["status", &huge], "only Kubo can read")
            .await;
        assert_eq!(peer.ctl(&["pin", "add", "--no-status", &both]).0, 0);
        peer.wait_for_ctl(&["status", &both], "is corrupt").await;
        drop_corrupt_block(&kubo);
        peer.wait_for_ctl(&["recover", &huge], ": PINNED").await;
        peer.ctl(&["recover", &both]);
        peer.wait_for_ctl(&["status", &both], "is missing").await;
        http::add(peer.rest_port(), "raw-leaves=true", text).await;
        peer.ctl(&["recover", &both]);
        cluster.wait_for_status(0, &both, "pinned", 1).await;
    });
}

pub(crate) fn follow_huge_block() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let (file, data) = (
            tempfile::NamedTempFile::new().unwrap(),
            random_bytes(3_000_000),
        );
        std::fs::write(&file, &data).unwrap();
        let path = file.path().to_str().unwrap();
        let cid = kubo
            .run(&["block", "put", "--allow-big-block", path])
            .parse()
            .unwrap();
        let stored = kubo.client().stored_blocks();
        let whole = BlockState::Whole(data.clone().into());
        assert!(stored.read_large(&cid).await == Ok(Some(whole)));
        flip_stored_bit(&kubo.repo().join("blocks"), &data[..32]);
        assert!(stored.read_large(&cid).await == Ok(Some(BlockState::Corrupt)));
    });
}

pub(crate) fn read_through_other_peer() {
    run_test(async {
        for has_second_kubo in [true, false] {
            let nodes = [KuboDaemon::offline(), KuboDaemon::offline()];
            let address = |n: usize| format!("/ip4/127.0.0.1/tcp/{}", nodes[n].api_port());
            let mut setup = Setup::with_peers(2).with_ipfs_node(0, &address(0));
            if has_second_kubo {
                setup = setup.with_ipfs_node(1, &address(1));
            }
            let (cluster, data) = (Cluster::start(setup).await, random_bytes(400_000));
            let cid = add_unpinned(&nodes[0], &data);
            flip_stored_bit(&nodes[0].repo().join("blocks"), &data[300_000..300_032]);
            let (reader, cat) = (&cluster.peers[1], format!("/api/v0/cat?arg={cid}"));
            let port = reader.proxy_port();
            let read = tokio::spawn(async move { drop(http::request(port, "POST", &cat).await) });
            reader.wait_for_ctl(&["overview"], WARNING).await;
            read.abort();
        }
    });
}
