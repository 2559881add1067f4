//! Collections, reads, backups and fetches after Kubo has lost a pin or one of its blocks.

use std::{fs, future::ready, slice::from_ref, sync::Arc, time::Duration};

use ipfs_cluster_consensus::dropped::DroppedPin;
use ipfs_cluster_protocol::{
    codec::Format,
    pin::{PinSpec, Replication},
};
use ipfs_cluster_runtime::env::wall_clock;
use ipfs_cluster_tests::{
    Cluster, Peer, Setup, binary::run_ctl, corrupt::flip_stored_bit, http, random_bytes, run_test,
    wait_until,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy},
    net::{TcpListener, TcpStream},
    sync::Semaphore,
};

use crate::kubo::KuboDaemon;

/// Starts a peer for each node, and further ones with the embedded node.
pub(crate) async fn start(peers: usize, nodes: &[KuboDaemon]) -> Cluster {
    Cluster::start(setup(peers, nodes)).await
}

fn setup(peers: usize, nodes: &[KuboDaemon]) -> Setup {
    let mut setup = Setup::with_peers(peers);
    for (n, kubo) in nodes.iter().enumerate() {
        setup = setup.with_ipfs_node(n, &format!("/ip4/127.0.0.1/tcp/{}", kubo.api_port()));
    }
    setup
}

/// Writes a file with two leaves. Returns its path and its bytes.
pub(crate) fn write_file(peer: &Peer) -> (String, Vec<u8>) {
    let (path, data) = (peer.dir.join("file"), random_bytes(400_000));
    fs::write(&path, &data).unwrap();
    (path.to_str().unwrap().to_owned(), data)
}

/// Returns the root, which is not the last line of the response.
async fn add_sharded(peer: &Peer, data: &[u8]) -> String {
    let response = http::upload(peer.rest_port(), "/add?shard=true", data).await;
    let lines = response.unwrap().items().unwrap();
    let root = lines.iter().find(|line| line["name"] == "f").unwrap();
    root["cid"].as_str().unwrap().to_owned()
}

/// Deletes the file of the block with some bytes, as a check of the file system would. Kubo keeps its pins.
pub(crate) fn delete_block_file(kubo: &KuboDaemon, bytes: &[u8]) {
    let dirs = fs::read_dir(kubo.repo().join("blocks")).unwrap().flatten();
    let mut files = dirs
        .flat_map(|dir| fs::read_dir(dir.path()))
        .flatten()
        .flatten();
    let has_bytes = |content: Vec<u8>| content.windows(bytes.len()).any(|part| part == bytes);
    let file = files.find(|file| fs::read(file.path()).is_ok_and(has_bytes));
    fs::remove_file(file.unwrap().path()).unwrap();
}

async fn assert_refuses_collection(peer: &Peer, root: &str) {
    let (code, text) = wait_until("ready peer", Duration::from_secs(30), || {
        let (code, out, err) = peer.ctl(&["ipfs", "gc", "--local"]);
        let text = out + &err;
        ready(match text.contains("is not ready") {
            true => Err(text),
            false => Ok((code, text)),
        })
    })
    .await;
    assert!(
        code != 0 && text.contains(root) && text.contains("no link reaches"),
        "{text}"
    );
}

/// Removes a pin and one of its blocks. The peer may restore the pin between the two commands.
async fn remove_pinned_block(kubo: &KuboDaemon, root: &str, block: &str) {
    wait_until("removal of block", Duration::from_secs(30), || {
        kubo.command().args(["pin", "rm", root]).output().unwrap();
        let removal = kubo.command().args(["block", "rm", block]).output();
        let is_removed = removal.as_ref().is_ok_and(|output| output.status.success());
        ready(is_removed.then_some(()).ok_or(format!("{removal:?}")))
    })
    .await;
}

pub(crate) fn collect_after_lost_link() {
    run_test(async {
        for (loses_root, event) in [(false, ""), (true, ""), (true, "restart"), (true, "change")] {
            let kubo = KuboDaemon::offline();
            let mut cluster = start(1, from_ref(&kubo)).await;
            let (peer, path) = (&cluster.peers[0], cluster.peers[0].dir.join("file"));
            fs::write(&path, random_bytes(400_000)).unwrap();
            let (_, root, _) = peer.ctl(&["add", "-Qw", "--wait", path.to_str().unwrap()]);
            let root = root.trim();
            let file = kubo.run(&["refs", root]);
            let leaves = kubo.run(&["refs", &file]);
            if event == "restart" {
                assert_eq!(cluster.peers[0].stop().await, Some(0));
            }
            remove_pinned_block(&kubo, root, if loses_root { root } else { &file }).await;
            if event == "restart" {
                cluster.restart(0).await;
            } else if event == "change" {
                let change = ["pin", "set", "--metadata", "a=b", root];
                assert_eq!(cluster.peers[0].ctl(&change).0, 0);
            }
            assert_refuses_collection(&cluster.peers[0], root).await;
            for leaf in leaves.lines() {
                kubo.run(&["block", "stat", "--offline", leaf]);
            }
        }
    });
}

pub(crate) fn back_up_without_root() {
    run_test(async {
        for reader in [0, 1] {
            let kubo = KuboDaemon::offline();
            let cluster = start(2, from_ref(&kubo)).await;
            let holder = &cluster.peers[0];
            let (file, backup) = (holder.dir.join("file"), holder.dir.join("backup"));
            fs::write(&file, random_bytes(400_000)).unwrap();
            let cid = kubo.run(&["add", "-Q", file.to_str().unwrap()]);
            let pin = [
                "pin",
                "add",
                "--wait",
                "--replication=1",
                "--allocations",
                &holder.name,
                &cid,
            ];
            assert_eq!(holder.ctl(&pin).0, 0);
            remove_pinned_block(&kubo, &cid, &cid).await;
            let backup = ["backup", "--content", backup.to_str().unwrap()];
            let (code, _, err) = cluster.peers[reader].ctl(&backup);
            assert!(code == 4 && err.contains("verify CID"), "{err}");
            cluster
                .wait_for_status(0, &cid, "unexpectedly_unpinned", 1)
                .await;
        }
    });
}

pub(crate) fn collect_after_lost_pin() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let cluster = start(1, from_ref(&kubo)).await;
        let (peer, data) = (&cluster.peers[0], random_bytes(400_000));
        let file = peer.dir.join("file");
        fs::write(&file, &data).unwrap();
        // The cluster does not know the size of a pin that Kubo had before.
        let cid = kubo.run(&["add", "-Q", file.to_str().unwrap()]);
        assert_eq!(peer.ctl(&["pin", "add", "--wait", &cid]).0, 0);
        kubo.run(&["pin", "rm", &cid]);
        assert_eq!(peer.ctl(&["ipfs", "gc"]).0, 0);
        let read = kubo.command().args(["cat", "--offline", &cid]).output();
        assert!(read.unwrap().stdout == data);
    });
}

/// The peer is down during the loss, and the other holder wrongly shows its copy as pinned.
pub(crate) fn collect_next_to_damaged_copy() {
    run_test(async {
        for is_foreign in [false, true] {
            let nodes = [(); 2].map(|()| KuboDaemon::isolated());
            let mut cluster = start(2, &nodes).await;
            let (path, data) = write_file(&cluster.peers[0]);
            let add = ["add", "-Q", &format!("--pin={is_foreign}"), &path];
            let [root, _] = nodes.each_ref().map(|kubo| kubo.run(&add));
            let leaves = nodes[0].run(&["refs", &root]);
            assert_eq!(cluster.peers[0].ctl(&["pin", "add", &root]).0, 0);
            cluster.wait_for_status(0, &root, "pinned", 2).await;
            if is_foreign {
                // The start of a verification saves what the peer knows.
                let verify = ["verify", "--peer", &cluster.peers[0].name, &root];
                assert_eq!(cluster.peers[0].ctl(&verify).0, 0);
            }
            cluster.peers[0].kill();
            remove_pinned_block(&nodes[0], &root, &root).await;
            flip_stored_bit(&nodes[1].repo().join("blocks"), &data[..32]);
            cluster.restart(0).await;
            cluster.wait_for_status(0, &root, "pinned", 1).await;
            assert_refuses_collection(&cluster.peers[0], &root).await;
            for leaf in leaves.lines() {
                nodes[0].run(&["block", "stat", "--offline", leaf]);
            }
        }
    });
}

pub(crate) fn collect_on_former_holder() {
    run_test(async {
        let nodes = [(); 2].map(|()| KuboDaemon::isolated());
        let mut cluster = start(2, &nodes).await;
        let (path, _) = write_file(&cluster.peers[0]);
        let add = ["add", "-Q", "--pin=false", &path];
        let [root, _] = nodes.each_ref().map(|kubo| kubo.run(&add));
        let leaves = nodes[0].run(&["refs", &root]);
        let has_leaves = || {
            let stored = nodes[0]
                .command()
                .args(["block", "stat", "--offline"])
                .arg(leaves.lines().next().unwrap())
                .output();
            stored.unwrap().status.success()
        };
        for holder in &cluster.peers {
            let pin = [
                "pin",
                "add",
                "--wait",
                "--replication=1",
                "--allocations",
                &holder.name,
                &root,
            ];
            assert_eq!(holder.ctl(&pin).0, 0);
        }
        wait_until("released copy", Duration::from_secs(60), || {
            let removal = nodes[0].command().args(["block", "rm", &root]).output();
            ready(
                removal
                    .unwrap()
                    .status
                    .success()
                    .then_some(())
                    .ok_or("pinned"),
            )
        })
        .await;
        cluster.peers[1].stop().await;
        assert_refuses_collection(&cluster.peers[0], &root).await;
        assert!(has_leaves());

        cluster.restart(1).await;
        wait_until("collection", Duration::from_secs(60), || {
            let (code, out, err) = cluster.peers[0].ctl(&["ipfs", "gc", "--local"]);
            ready((code == 0).then_some(()).ok_or(out + &err))
        })
        .await;
        assert!(!has_leaves());
    });
}

pub(crate) fn collect_with_interrupted_pin() {
    run_test(async {
        let nodes = [(); 2].map(|()| KuboDaemon::isolated());
        let mut cluster = start(2, &nodes).await;
        let (path, data) = write_file(&cluster.peers[0]);
        let root = nodes[0].run(&["add", "-Q", "--pin=false", &path]);
        let leaves = nodes[0].run(&["refs", &root]);
        // A former leader keeps this file after the loss of its last write.
        let mut spec = PinSpec::new(root.parse().unwrap(), Replication::Everywhere);
        spec.size = data.len() as u64;
        let written_at = wall_clock();
        cluster.peers[1].stop().await;
        let file = cluster.peers[1].dir.join("state/dropped-pins");
        fs::write(
            file,
            Format(1).encode(&vec![DroppedPin { spec, written_at }]),
        )
        .unwrap();
        cluster.restart(1).await;
        cluster.peers[0].wait_for_ctl(&["trash", "ls"], &root).await;

        let (code, out, err) = cluster.peers[1].ctl(&["ipfs", "gc", "--local"]);
        assert_eq!(code, 0, "the first peer has a whole copy: {out}{err}");
        nodes[0].run(&["block", "rm", &root]);
        assert_refuses_collection(&cluster.peers[0], &root).await;
        for leaf in leaves.lines() {
            nodes[0].run(&["block", "stat", "--offline", leaf]);
        }
        let give_up = ["trash", "empty", "--reason", "interrupted", "--yes"];
        assert_eq!(cluster.peers[0].ctl(&give_up).0, 0);
        assert_eq!(cluster.peers[0].ctl(&["ipfs", "gc", "--local"]).0, 0);
    });
}

/// Two pins share the leaf. Each command ends the status "pinned" of both. The loss of a pin concerns only that one.
pub(crate) fn read_without_leaf() {
    run_test(async {
        for (reader, command, keeps_pin) in [
            (0, "cat", true),
            (0, "cat", false),
            (1, "cat", true),
            (1, "get", true),
            (1, "backup", true),
            (0, "gc", true),
            (0, "verify", true),
        ] {
            let nodes = [KuboDaemon::offline()];
            let cluster = start(2, &nodes).await;
            let (holder, reader) = (&cluster.peers[0], &cluster.peers[reader]);
            let (path, data) = write_file(holder);
            let copy = format!("{path}-copy");
            fs::copy(&path, &copy).unwrap();
            let [folder, other] = [&path, &copy].map(|path| nodes[0].run(&["add", "-Qw", path]));
            for cid in [&folder, &other] {
                let pin = [
                    "pin",
                    "add",
                    "--wait",
                    "--replication=1",
                    "--allocations",
                    &holder.name,
                    cid,
                ];
                assert_eq!(holder.ctl(&pin).0, 0);
            }
            delete_block_file(&nodes[0], &data[300_000..300_032]);
            if !keeps_pin {
                nodes[0].run(&["pin", "rm", &folder]);
            }
            let (file, output) = (format!("{folder}/file"), format!("{path}-output"));
            let arguments: &[&str] = match command {
                "cat" => &["cat", &file],
                "get" => &["get", "-o", &output, &folder],
                "backup" => &["backup", "--content", &output, &folder],
                "verify" => &["verify", "--wait", &folder],
                _ => &["ipfs", "gc", "--local"],
            };
            let rest = reader.addresses().rest[0].clone();
            let arguments = Vec::from_iter(arguments.iter().map(ToString::to_string));
            // A read searches until its peer ends.
            let ctl = std::thread::spawn(move || {
                run_ctl(&rest, &Vec::from_iter(arguments.iter().map(String::as_str)))
            });
            for cid in [&folder].into_iter().chain(keeps_pin.then_some(&other)) {
                cluster
                    .wait_for_status(0, cid, "unexpectedly_unpinned", 1)
                    .await;
            }
            let _running = (!["cat", "get"].contains(&command)).then_some(cluster);
            let (code, _, err) = ctl.join().unwrap();
            assert!(
                code != 0 && (code == 4) == ["backup", "verify"].contains(&command),
                "{command}: {code} {err}"
            );
        }
    });
}

/// Two of three pins share a lost leaf. No verification follows by itself.
pub(crate) fn status_after_shared_damage() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let setup = setup(1, from_ref(&kubo)).with_env("CLUSTER_IPFSHTTP_CHECKINTERVAL", "0s");
        let mut cluster = Cluster::start(setup).await;
        let peer = &cluster.peers[0];
        let whole = kubo.run(&["add", "-Q", &write_file(peer).0]);
        let (path, data) = write_file(peer);
        let [folder, file] = ["-Qw", "-Q"].map(|flags| kubo.run(&["add", flags, &path]));
        for cid in [&whole, &folder, &file] {
            pin_on(peer, cid, &["--wait"]);
        }
        let sharded = add_sharded(peer, &random_bytes(400_000)).await;
        delete_block_file(&kubo, &data[300_000..300_032]);
        assert_eq!(peer.ctl(&["verify", &folder]).0, 4);
        let doubt = "PINNED: the peer has found damage";
        let (_, status, _) = peer.ctl(&["status", &file]);
        assert!(status.contains(doubt), "{status}");
        for cid in [&file, &sharded] {
            peer.wait_for_ctl(&["pin", "explain", cid], "but peer1 has found damage")
                .await;
        }
        peer.wait_for_ctl(&["overview"], "again; it has found damage")
            .await;

        assert_eq!(peer.ctl(&["pin", "rm", "--wait", &folder]).0, 0);
        assert_eq!(cluster.peers[0].stop().await, Some(0));
        cluster.restart(0).await;
        let peer = &cluster.peers[0];
        peer.wait_for_ctl(&["status", &file], doubt).await;
        peer.wait_for_ctl(&["overview"], "has not verified its pins")
            .await;
        assert_eq!(peer.ctl(&["verify", "--wait"]).0, 4);
        cluster
            .wait_for_status(0, &file, "unexpectedly_unpinned", 1)
            .await;
        peer.wait_for_ctl(&["status", &whole], "PINNED |").await;
    });
}

pub(crate) fn status_of_lost_shard() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let cluster = start(1, from_ref(&kubo)).await;
        let (peer, data) = (&cluster.peers[0], random_bytes(400_000));
        let root = add_sharded(peer, &data).await;
        let (explain, replicated) = (
            ["pin", "explain", &root],
            ["pin", "ls", "--replicas", "replicated"],
        );
        peer.wait_for_ctl(&explain, ": replicated, pinned").await;
        peer.wait_for_ctl(&replicated, &root).await;
        peer.wait_for_ctl(&["status", &root], "REMOTE |").await;

        delete_block_file(&kubo, &data[300_000..300_032]);
        assert_eq!(peer.ctl(&["verify", "--wait"]).0, 4);
        peer.wait_for_ctl(&["status", &root], "has lost all copies")
            .await;
        peer.wait_for_ctl(&["status"], "PINNED: part ").await;
        for list in [&["status"][..], &["status", "--filter", "sharded"]] {
            peer.wait_for_ctl(list, "SHARDED: part ").await;
        }
        let explained = peer.ctl(&explain).1;
        assert!(
            explained.contains("CRITICAL") && !explained.contains("unpin the content"),
            "{explained}"
        );
        assert!(!peer.ctl(&replicated).1.contains(&root));
    });
}

/// Damage of a shared leaf is found after the hash of a copy. No verification follows it.
pub(crate) fn release_after_shared_damage() {
    run_test(async {
        for command in ["cat", "recover"] {
            let nodes = [(); 2].map(|()| KuboDaemon::isolated());
            let setup = setup(2, &nodes).with_env("CLUSTER_IPFSHTTP_CHECKINTERVAL", "0s");
            let cluster = Cluster::start(setup).await;
            let (peer, (path, data)) = (&cluster.peers[0], write_file(&cluster.peers[0]));
            let cid = nodes[0].run(&["add", "-Qw", &path]);
            nodes[1].run(&["add", "-Qw", &path]);
            let file = nodes[0].run(&["add", "-Q", &path]);
            pin_on(peer, &cid, &["--replication=2", "--wait"]);
            pin_on(peer, &file, &["--replication=1", "--wait"]);
            assert_eq!(peer.ctl(&["recover", &cid]).0, 0);
            if command == "cat" {
                flip_stored_bit(&nodes[0].repo().join("blocks"), &data[300_000..300_032]);
                assert_ne!(peer.ctl(&["cat", &file]).0, 0);
                peer.wait_for_ctl(&["overview"], "the corrupt block").await;
            } else {
                delete_block_file(&nodes[0], &data[300_000..300_032]);
                peer.ctl(&["recover", &file]);
                cluster
                    .wait_for_status(0, &file, "unexpectedly_unpinned", 1)
                    .await;
            }
            pin_on(peer, &cid, &["--replication=1"]);
            cluster
                .wait_for_status(0, &cid, "unexpectedly_unpinned", 1)
                .await;
            nodes[1].run(&["pin", "ls", &cid]);
        }
    });
}

/// The peer that stays finds a corrupt block in a confirmed copy, while another pin delays the removal.
pub(crate) fn removal_after_damage() {
    run_test(async {
        let nodes = [(); 2].map(|()| KuboDaemon::isolated());
        let setup = setup(2, &nodes)
            .with_env("CLUSTER_IPFSHTTP_CHECKINTERVAL", "0s")
            .with_env("CLUSTER_IPFSHTTP_PINTIMEOUT", "5s");
        let cluster = Cluster::start(setup).await;
        let stays = cluster.leader().await;
        let (peer, leaving) = (&cluster.peers[stays], &cluster.peers[1 - stays]);
        let obstacle = nodes[1 - stays].run(&["add", "-Q", &write_file(leaving).0]);
        let (path, data) = write_file(peer);
        let [cid, _] = nodes.each_ref().map(|kubo| kubo.run(&["add", "-Q", &path]));
        for (root, copies) in [(&cid, 2), (&obstacle, 1)] {
            assert_eq!(peer.ctl(&["pin", "add", "--replication=-1", root]).0, 0);
            cluster.wait_for_status(stays, root, "pinned", copies).await;
        }
        assert_eq!(peer.ctl(&["peers", "rm", &leaving.name]).0, 0);
        peer.wait_for_ctl(&["--json", "repair", "status"], r#""pins":1,"#)
            .await;
        let blocks = nodes[stays].repo().join("blocks");
        flip_stored_bit(&blocks, &data[300_000..300_032]);
        assert_ne!(peer.ctl(&["cat", &cid]).0, 0);
        peer.wait_for_ctl(&["overview"], "corrupt block").await;
        assert_eq!(peer.ctl(&["pin", "rm", &obstacle]).0, 0);
        cluster
            .wait_for_status(stays, &cid, "unexpectedly_unpinned", 1)
            .await;
        assert!(peer.ctl(&["peers", "ls"]).1.contains(&leaving.name));
    });
}

/// Corrupts one block in Kubo and in an embedded node. Only Kubo reads it.
pub(crate) fn corrupt_on_both_holders() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let setup = setup(2, from_ref(&kubo))
            .with_env("CLUSTER_IPFSHTTP_CHECKINTERVAL", "0s")
            .with_env("CLUSTER_EMBEDDED_CHECKINTERVAL", "0s");
        let cluster = Cluster::start(setup).await;
        let (peer, (path, data)) = (&cluster.peers[0], write_file(&cluster.peers[0]));
        let (_, cid, _) = peer.ctl(&["add", "-Q", "--wait", "--replication=2", &path]);
        for dir in [
            kubo.repo().join("blocks"),
            cluster.peers[1].dir.join("ipfs"),
        ] {
            flip_stored_bit(&dir, &data[300_000..300_032]);
        }
        assert_ne!(peer.ctl(&["cat", cid.trim()]).0, 0);
        peer.wait_for_ctl(&["overview"], "peer2 lost content").await;
    });
}

/// The only copy of a pin has a corrupt leaf, which another peer has in another pin.
pub(crate) fn verify_with_leaf_in_other_pin() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let cluster = start(2, from_ref(&kubo)).await;
        let (peer, (path, data)) = (&cluster.peers[0], write_file(&cluster.peers[0]));
        let cid = kubo.run(&["add", "-Qw", &path]);
        pin_on(peer, &cid, &["--replication=1", "--wait"]);
        let file = kubo.run(&["add", "-Q", "--only-hash", &path]);
        pin_on(&cluster.peers[1], &file, &["--replication=1", "--wait"]);
        flip_stored_bit(&kubo.repo().join("blocks"), &data[300_000..300_032]);
        let (code, out, err) = peer.ctl(&["verify", &cid]);
        assert!(code == 0 && out.contains("after a repair"), "{out}{err}");
    });
}

/// One pin has lost a leaf, and another one never had content.
pub(crate) fn reports_next_to_lost_pin() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let setup = setup(2, from_ref(&kubo)).with_env("CLUSTER_EMBEDDED_PINTIMEOUT", "2s");
        let cluster = Cluster::start(setup).await;
        let (peer, other) = (&cluster.peers[0], &cluster.peers[1]);
        let absent = kubo.run(&["add", "-Q", "--only-hash", &write_file(peer).0]);
        pin_on(other, &absent, &["--replication=1"]);
        cluster.wait_for_status(1, &absent, "pin_error", 1).await;
        let (path, data) = write_file(peer);
        let cid = kubo.run(&["add", "-Q", &path]);
        pin_on(peer, &cid, &["--replication=1", "--wait"]);
        flip_stored_bit(&kubo.repo().join("blocks"), &data[300_000..300_032]);
        assert_eq!(peer.ctl(&["verify", &cid]).0, 4);
        peer.wait_for_ctl(&["status", "--failing"], &cid).await;
        let overview = peer.wait_for_ctl(&["overview"], "lost all copies").await;
        assert!(overview.contains("last error: no progress"), "{overview}");
        for (leaving, expected) in [(peer, 4), (other, 0)] {
            let (code, out, _) = peer.ctl(&["peers", "drain", "--dry-run", &leaving.name]);
            let is_named = out.contains("No peer has a whole copy of 1 pin");
            assert_eq!((code, is_named), (expected, expected == 4), "{out}");
        }
    });
}

/// Starts a peer with Kubo, and one with an embedded node that soon gives up a fetch.
async fn start_with_fetcher(kubo_port: u16) -> Cluster {
    let setup = Setup::with_peers(2)
        .with_ipfs_node(0, &format!("/ip4/127.0.0.1/tcp/{kubo_port}"))
        .with_env("CLUSTER_EMBEDDED_PINTIMEOUT", "2s");
    Cluster::start(setup).await
}

fn pin_on(peer: &Peer, cid: &str, options: &[&str]) {
    let command = ["pin", "add", "--allocations", &peer.name, cid];
    assert_eq!(peer.ctl(&[&command, options].concat()).0, 0);
}

/// Another peer cannot fetch the only copy, for a move or as a further copy.
pub(crate) fn fetch_without_leaf() {
    run_test(async {
        for (replication, is_corrupt) in [("--replication=1", false), ("--replication=2", true)] {
            let kubo = KuboDaemon::offline();
            let cluster = start_with_fetcher(kubo.api_port()).await;
            let (holder, other) = (&cluster.peers[0], &cluster.peers[1]);
            let (path, data) = write_file(holder);
            let cid = kubo.run(&["add", "-Q", &path]);
            pin_on(holder, &cid, &["--replication=1", "--wait"]);
            // No later verification of all copies is due.
            assert_eq!(holder.ctl(&["verify", "--wait"]).0, 0);
            if is_corrupt {
                flip_stored_bit(&kubo.repo().join("blocks"), &data[300_000..300_032]);
            } else {
                delete_block_file(&kubo, &data[300_000..300_032]);
            }
            pin_on(other, &cid, &[replication]);
            cluster
                .wait_for_status(1, &cid, "unexpectedly_unpinned", 1)
                .await;
        }
    });
}

/// The other peer cannot connect to Kubo. A second hash of the first copy would precede the hash of the second one.
pub(crate) fn fetch_without_connection() {
    run_test(async {
        let kubo = KuboDaemon::firewalled();
        let cluster = start_with_fetcher(kubo.api_port()).await;
        let (holder, other) = (&cluster.peers[0], &cluster.peers[1]);
        let hashed_bytes = || holder.metric("ipfscluster_hashed_bytes_total");
        let files = [1_000, 100_000].map(|size| {
            let path = holder.dir.join("file");
            fs::write(&path, random_bytes(size)).unwrap();
            let cid = kubo.run(&["add", "-Q", "--raw-leaves", path.to_str().unwrap()]);
            pin_on(holder, &cid, &["--replication=1", "--wait"]);
            (cid, size as u64)
        });
        assert_eq!(holder.ctl(&["verify", "--wait"]).0, 0);
        let mut expected = hashed_bytes().await;
        for (cid, size) in &files {
            pin_on(other, cid, &["--replication=2"]);
            expected += size;
            let hashed = wait_until("hash of copy", Duration::from_secs(60), || async {
                let hashed = hashed_bytes().await;
                let error = format!("{hashed} of {expected} bytes");
                (hashed >= expected).then_some(hashed).ok_or(error)
            });
            assert_eq!(hashed.await, expected);
        }
        for (cid, _) in &files {
            cluster.wait_for_status(1, cid, "pinned", 1).await;
        }
    });
}

/// Forwards connections to a port. Each permit ends one at a request that contains a text.
async fn relay(listener: TcpListener, port: u16, text: String, cuts: Arc<Semaphore>) {
    while let Ok((mut client, _)) = listener.accept().await {
        let mut node = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let (text, cuts) = (text.clone(), cuts.clone());
        tokio::spawn(async move {
            let (mut client, mut node) = (client.split(), node.split());
            let requests = async {
                let mut bytes = vec![0; 65_536];
                while let Ok(count @ 1..) = client.0.read(&mut bytes).await {
                    let has_text = String::from_utf8_lossy(&bytes[..count]).contains(&text);
                    let is_cut = has_text && cuts.forget_permits(1) == 1;
                    if is_cut || node.1.write_all(&bytes[..count]).await.is_err() {
                        return;
                    }
                }
            };
            tokio::select! {
                () = requests => {}
                _ = copy(&mut node.0, &mut client.1) => {}
            }
        });
    }
}

/// The first reads of the lost leaf fail, while Kubo responds to other requests.
pub(crate) fn fetch_with_broken_reads() {
    run_test(async {
        let (kubo, cuts) = (KuboDaemon::offline(), Arc::new(Semaphore::new(0)));
        let (path, data) = (kubo.repo().join("file"), random_bytes(400_000));
        fs::write(&path, &data).unwrap();
        let cid = kubo.run(&["add", "-Q", "--cid-version=1", path.to_str().unwrap()]);
        let leaf = kubo.run(&["refs", &cid]).lines().nth(1).unwrap().to_owned();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(relay(listener, kubo.api_port(), leaf, cuts.clone()));
        let cluster = start_with_fetcher(port).await;
        let (holder, other) = (&cluster.peers[0], &cluster.peers[1]);
        pin_on(holder, &cid, &["--replication=1", "--wait"]);
        assert_eq!(holder.ctl(&["verify", "--wait"]).0, 0);
        delete_block_file(&kubo, &data[300_000..300_032]);
        // The HTTP client may repeat a request once.
        cuts.add_permits(2);
        pin_on(other, &cid, &["--replication=2"]);
        cluster
            .wait_for_status(1, &cid, "unexpectedly_unpinned", 1)
            .await;
        assert_eq!(cuts.available_permits(), 0);
    });
}
