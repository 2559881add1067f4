//! Peers that name each other form one cluster, with the same settings.

use std::{path::Path, time::Duration};

use ipfs_cluster_tests::{
    Cluster, Peer, Setup,
    cluster::{free_port, loopback_env},
    wait_until,
};
use serde_json::{Value, json};

use crate::{get, run_test, single_peer, until_problem};

const LIMIT: Duration = Duration::from_secs(60);

fn read_json(peer: &Peer, name: &str) -> Value {
    serde_json::from_slice(&std::fs::read(peer.dir.join(name)).unwrap()).unwrap()
}

/// Returns new peers and their addresses, in the order of their IDs.
fn new_peers(dir: &Path, count: usize) -> (Vec<Peer>, Vec<String>) {
    let mut peers = Vec::from_iter((0..count).map(|n| {
        let name = format!("peer{n}");
        let mut peer = Peer::init(&name, &dir.join(&name), loopback_env(&name));
        let listen = format!("/ip4/127.0.0.1/tcp/{}", free_port());
        peer.set_env("CLUSTER_LISTENMULTIADDRESS", &listen);
        let id = read_json(&peer, "identity.json")["id"]
            .as_str()
            .unwrap()
            .to_owned();
        (peer, format!("{listen}/p2p/{id}"))
    }));
    peers.sort_by_key(|(_, address)| id_in(address).to_owned());
    peers.into_iter().unzip()
}

fn id_in(address: &str) -> &str {
    address.rsplit('/').next().unwrap()
}

async fn until_one_cluster(peers: &mut [Peer]) {
    let count = peers.len();
    for peer in peers {
        peer.wait_ready().await;
        wait_until("all members", LIMIT, || async {
            let overview = get(peer, "/overview").await;
            (overview["peers"].as_array().unwrap().len() == count)
                .then_some(())
                .ok_or(overview)
        })
        .await;
    }
}

async fn until_waiting_for(peer: &Peer, address: &str) {
    let names =
        |line: &str| line.contains("waiting for listed peers") && line.contains(id_in(address));
    wait_until("log line", LIMIT, || async {
        peer.log()
            .lines()
            .any(names)
            .then_some(())
            .ok_or(peer.log_tail())
    })
    .await;
}

#[test]
fn peers_started_together_form_one_cluster() {
    run_test(async {
        let dir = tempfile::tempdir().unwrap();
        let (mut peers, addresses) = new_peers(dir.path(), 3);
        // As in a compose file, the list has host names and no IDs.
        let list = addresses.iter().map(|a| {
            a.split("/p2p/")
                .next()
                .unwrap()
                .replace("ip4/127.0.0.1", "dns4/localhost")
        });
        let list = Vec::from_iter(list);
        peers.iter_mut().for_each(|peer| peer.spawn(&list));
        until_one_cluster(&mut peers).await;
    });
}

#[test]
fn first_peer_waits_also_after_wipe() {
    run_test(async {
        let dir = tempfile::tempdir().unwrap();
        let (mut peers, addresses) = new_peers(dir.path(), 3);
        for (n, peer) in peers.iter_mut().enumerate() {
            peer.edit_config(|config| {
                config["cluster"]["peer_addresses"] = json!(addresses);
                config["consensus"]["raft"]["init_peerset"] =
                    addresses.iter().map(|a| id_in(a)).collect();
            });
            peer.spawn(&[]);
            if n < 2 {
                until_waiting_for(peer, &addresses[2]).await;
            }
        }
        until_one_cluster(&mut peers).await;
        for peer in &peers {
            peer.wait_for_ctl(&["overview"], "Quorum: 3 of 3").await;
        }
        let cid = crate::add(&peers[1], "", b"before the wipe").await;
        peers.iter_mut().for_each(Peer::kill);
        std::fs::remove_dir_all(peers[0].dir.join("state")).unwrap();
        std::fs::remove_file(peers[0].dir.join("peerstore")).unwrap();
        peers.iter_mut().for_each(|peer| peer.spawn(&[]));
        until_one_cluster(&mut peers).await;
        peers[0].wait_for_ctl(&["pin", "ls"], &cid).await;
    });
}

#[test]
fn second_cluster_with_same_secret_is_reported() {
    run_test(async {
        let dir = tempfile::tempdir().unwrap();
        let (mut peers, addresses) = new_peers(dir.path(), 2);
        for peer in &mut peers {
            peer.spawn(&[]);
            peer.wait_ready().await;
        }
        peers[0].stop().await;
        peers[0].set_env("CLUSTER_PEERADDRESSES", &addresses.join(","));
        peers[0].spawn(&[]);
        peers[0].wait_ready().await;
        for peer in &peers {
            until_problem(peer, "other_cluster").await;
        }
    });
}

#[test]
fn other_cluster_name_keeps_peer_out() {
    run_test(async {
        let dir = tempfile::tempdir().unwrap();
        let (mut peers, addresses) = new_peers(dir.path(), 2);
        for peer in &peers {
            peer.edit_config(|config| {
                config["consensus"] =
                    json!({"crdt": {"cluster_name": peer.name, "trusted_peers": ["*"]}})
            });
        }
        peers[0].spawn(&[]);
        peers[0].wait_ready().await;
        peers[1].spawn(&addresses);
        assert_eq!(peers[1].wait_for_exit().await, Some(1));
        assert!(
            peers[1].log_tail().contains("cluster_name is"),
            "{}",
            peers[1].log_tail()
        );
    });
}

#[test]
fn ignored_key_stops_only_the_first_start() {
    run_test(async {
        let dir = tempfile::tempdir().unwrap();
        let mut peer = single_peer(dir.path());
        let limited = json!({"crdt": {"trusted_peers": []}});
        for (key, consensus) in [
            ("trusted_peers", &limited),
            ("trusted_peers", &json!({"crdt": {"cluster_name": "a"}})),
            ("data_folder", &json!({"raft": {"data_folder": "/data"}})),
        ] {
            peer.edit_config(|config| config["consensus"] = consensus.clone());
            peer.spawn(&[]);
            assert_eq!(peer.wait_for_exit().await, Some(1));
            assert!(
                peer.log_tail()
                    .contains(&format!("{key} of Go IPFS Cluster has no effect"))
            );
        }
        peer.edit_config(|config| config["consensus"] = limited.clone());
        peer.set_env("CLUSTER_CRDT_TRUSTEDPEERS", "*");
        peer.spawn(&[]);
        peer.wait_ready().await;
        peer.wait_for_ctl(&["overview"], "no problems").await;
        peer.stop().await;
        peer.remove_env("CLUSTER_CRDT_TRUSTEDPEERS");
        peer.spawn(&[]);
        peer.wait_ready().await;
        until_problem(&peer, "ignored_key").await;
    });
}

#[test]
fn invite_carries_settings_and_overview_compares_them() {
    run_test(async {
        let setup = Setup::with_peers(2).edit_config(|number, config| {
            if number == 0 {
                config["cluster"]["replication_factor_min"] = json!(2);
                config["cluster"]["replication_factor_max"] = json!(2);
                config["allocator"]["balanced"]["rules_by_name"] =
                    json!({"it's $HOME": "group=default"});
            }
        });
        let cluster = Cluster::start(setup).await;
        let (first, dir) = (&cluster.peers[0], tempfile::tempdir().unwrap());
        first
            .wait_for_ctl(
                &["overview"],
                "cluster.replication_factor_min is 2 on peer1, the default on peer2",
            )
            .await;
        let commands =
            String::from_utf8(first.command(&["invite"]).output().unwrap().stdout).unwrap();
        let json = first
            .command(&["invite", "--json"])
            .output()
            .unwrap()
            .stdout;
        let json: Value = serde_json::from_slice(&json).unwrap();
        assert_eq!(json["commands"], Value::from_iter(commands.lines()));
        let new = Peer::existing("new", dir.path(), loopback_env("new"));
        let mut init = new.shell(commands.lines().next().unwrap());
        assert!(
            init.env_remove("CLUSTER_EMBEDDED_ROUTING_TYPE")
                .output()
                .unwrap()
                .status
                .success()
        );
        let (old, new) = (
            read_json(first, "service.json"),
            read_json(&new, "service.json"),
        );
        assert_eq!(new["ipfs_connector"]["embedded"]["Routing.Type"], "none");
        assert_eq!(new["cluster"]["replication_factor_min"], 2);
        assert_eq!(new["allocator"], old["allocator"]);
    });
}

#[test]
fn start_empty_prefers_the_listed_cluster() {
    run_test(async {
        let dir = tempfile::tempdir().unwrap();
        let (mut peers, addresses) = new_peers(dir.path(), 3);
        std::fs::create_dir(peers[0].dir.join("raft")).unwrap();
        std::fs::create_dir_all(peers[0].dir.join("ipfs")).unwrap();
        std::fs::write(peers[0].dir.join("ipfs/new-disk"), "").unwrap();
        std::fs::write(peers[0].dir.join("raft/raft.db"), "state of Go").unwrap();
        peers[0].spawn_with(&addresses, &["--start-empty"]);
        until_waiting_for(&peers[0], &addresses[2]).await;
        for peer in &mut peers[1..] {
            peer.spawn_with(&addresses, &["--start-empty"]);
            peer.wait_ready().await;
        }
        until_one_cluster(&mut peers).await;
    });
}
