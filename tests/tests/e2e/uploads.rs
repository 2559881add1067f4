//! An acknowledged upload is on the disks of the selected peers, and a failed one names its cause.

use std::{fs, time::Duration};

use futures::TryStreamExt;
use ipfs_cluster_ctl::client::{AddedStream, Client, EntryContent, Target, UploadEntry};
use ipfs_cluster_protocol::api::add::{AddParams, AddedOutput};
use ipfs_cluster_tests::{
    Cluster, Peer, Setup, blocks, corrupt::flip_stored_bit, http, random_bytes, wait_until,
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncWriteExt, DuplexStream},
    net::TcpStream,
};

use crate::{add, cat, claims::all_pins, get, id, run_test};

const LIMIT: Duration = Duration::from_secs(60);

fn has_dag(peer: &Peer, cid: &str) -> bool {
    blocks::verify_dag(&blocks::ipfs_dir(&peer.dir), cid).is_ok()
}

/// Starts three peers. The first of the returned ones leads, so that the others can fail without an election.
async fn three_peers(setup: Setup) -> (Cluster, [usize; 3]) {
    let cluster = Cluster::start(setup).await;
    let leader = cluster.leader().await;
    (cluster, [leader, (leader + 1) % 3, (leader + 2) % 3])
}

/// Uploads a directory with two files. The content of the second one is the returned pipe.
async fn start_upload(
    peer: &Peer,
    first: Vec<u8>,
    params: AddParams,
) -> (AddedStream, DuplexStream) {
    let target = Target::parse(&peer.addresses().rest[0]).unwrap();
    let (writer, reader) = tokio::io::duplex(1 << 20);
    let second = UploadEntry {
        content: EntryContent::File(Box::pin(reader)),
        ..UploadEntry::bytes("second", "")
    };
    let params = AddParams {
        wrap_with_directory: true,
        ..params
    };
    let client = Client::new(vec![target]).unwrap();
    let lines = client.add(vec![UploadEntry::bytes("first", first), second], &params);
    (lines.await.unwrap(), writer)
}

fn with_copies(copies: i32) -> AddParams {
    let mut params = AddParams::default();
    params.options.replication_factor_min = copies;
    params.options.replication_factor_max = copies;
    params
}

async fn collect_garbage(peer: &Peer) -> Value {
    wait_until("garbage collection", LIMIT, || async {
        let response = http::ok(peer.request("POST", "/ipfs/gc?local=true").await)?;
        let collected: Value = response.json().unwrap();
        Ok::<_, String>(collected["peer_map"][&peer.addresses().id].clone())
    })
    .await
}

#[test]
fn pinned_block_reaches_its_holder_before_response() {
    run_test(async {
        let setup = Setup::with_peers(3)
            .with_env("CLUSTER_REPLICATIONFACTORMIN", "1")
            .with_env("CLUSTER_REPLICATIONFACTORMAX", "1");
        let (mut cluster, [first, second, dead]) = three_peers(setup).await;
        cluster.peers[dead].kill();
        let peer = &cluster.peers[first];
        for (n, command) in ["block/put", "dag/put"].repeat(5).into_iter().enumerate() {
            let path = format!("/api/v0/{command}?pin=true");
            let body = json!({ "n": n }).to_string();
            let response = http::upload(peer.proxy_port(), &path, body.as_bytes()).await;
            let line: Value = http::ok(response).unwrap().json().unwrap();
            let cid = line["Key"].as_str().or(line["Cid"]["/"].as_str()).unwrap();
            let holders = [first, second].map(|n| has_dag(&cluster.peers[n], cid));
            let pin = get(
                peer,
                &format!("/allocations/{cid}?consistency=linearizable"),
            )
            .await;
            let selected = [first, second].map(|n| pin["allocations"][0] == id(&cluster, n));
            assert!((0..2).any(|n| selected[n] && holders[n]), "{pin}");
        }
    });
}

#[test]
fn pinned_node_waits_for_its_earlier_children() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(2)).await;
        let put = async |command: &str, body: &[u8]| {
            let path = format!("/api/v0/{command}");
            let response = http::upload(cluster.peers[0].proxy_port(), &path, body).await;
            http::ok(response).unwrap().json::<Value>().unwrap()
        };
        let child = put("block/put", &random_bytes(100_000)).await;
        let node = json!({ "child": { "/": child["Key"] } }).to_string();
        let root = put("dag/put?pin=true", node.as_bytes()).await;
        let root = root["Cid"]["/"].as_str().unwrap();
        assert!(cluster.peers.iter().all(|peer| has_dag(peer, root)));
    });
}

#[test]
fn replacement_of_crashed_peer_stores_second_copy() {
    run_test(async {
        let (mut cluster, [first, ..]) = three_peers(Setup::with_peers(3)).await;
        let upload = start_upload(
            &cluster.peers[first],
            random_bytes(3_000_000),
            with_copies(2),
        );
        let (mut lines, mut second_file) = upload.await;
        let selected = lines.try_next().await.unwrap().unwrap().allocations;
        let is_selected = |n: &usize| selected.iter().any(|p| p.to_string() == id(&cluster, *n));
        let dead = (0..3).filter(|n| *n != first).find(is_selected).unwrap();
        cluster.peers[dead].kill();
        second_file
            .write_all(&random_bytes(3_000_000))
            .await
            .unwrap();
        drop(second_file);
        let lines: Vec<AddedOutput> = lines.try_collect().await.unwrap();
        let root = lines.last().unwrap();
        assert_eq!(root.warning, "");
        for n in (0..3).filter(|n| *n != dead) {
            assert!(has_dag(&cluster.peers[n], &root.cid.unwrap().to_string()));
        }
    });
}

#[test]
fn upload_with_one_reachable_peer_warns() {
    run_test(async {
        let (mut cluster, [first, _, dead]) = three_peers(Setup::with_peers(3)).await;
        cluster.peers[dead].kill();
        let peer = &cluster.peers[first];
        let peers = format!("{},{}", id(&cluster, first), id(&cluster, dead));
        let query = format!("replication=2&user-allocations={peers}");
        let warning = "only one peer has stored the upload";
        // Below the minimum, the IPFS API fails instead.
        let within_minimum =
            format!("replication-min=1&replication-max=2&user-allocations={peers}");
        for (path, key) in [
            (format!("/add?{query}"), "warning"),
            (format!("/api/v0/add?{within_minimum}"), "Warning"),
        ] {
            let response = http::upload(peer.rest_port(), &path, &random_bytes(1000)).await;
            let last = response.unwrap().items().unwrap().pop().unwrap();
            assert!(last[key].as_str().unwrap().starts_with(warning));
        }
        let file = peer.dir.join("file");
        fs::write(&file, "text").unwrap();
        let file = file.to_str().unwrap();
        let args = [
            "add",
            "-Q",
            "--replication",
            "2",
            "--allocations",
            &peers,
            file,
        ];
        let (code, _, error) = peer.ctl(&args);
        assert!(code == 0 && error.contains(warning), "{error}");
        let (code, _, error) = peer.ctl(&[&args[..], &["--local"]].concat());
        assert_eq!((code, error.as_str()), (0, ""));
    });
}

#[test]
fn complete_shards_survive_restarts_and_collections() {
    run_test(async {
        let (mut cluster, [first, holder, other]) = three_peers(Setup::with_peers(3)).await;
        let mut params = with_copies(2);
        params.shard = true;
        params.options.shard_size = 1_000_000;
        let holders = [holder, other].map(|n| id(&cluster, n).parse().unwrap());
        params.options.user_allocations = holders.into();
        let files = [random_bytes(1_500_000), random_bytes(6_000_000)];
        let upload = start_upload(&cluster.peers[first], files[0].clone(), params);
        let (mut lines, mut second_file) = upload.await;
        let shard = lines.try_next().await.unwrap().unwrap();
        assert_eq!(shard.name, "shard-0");
        // Each shard has one peer that does not restart while it receives the blocks.
        let steps = [(holder, 3), (other, 7)];
        for ((n, shards), bytes) in steps.into_iter().zip(files[1].chunks(3_000_000)) {
            assert_eq!(cluster.peers[n].stop().await, Some(0));
            cluster.restart(n).await;
            cluster.wait_until_connected().await;
            collect_garbage(&cluster.peers[n]).await;
            second_file.write_all(bytes).await.unwrap();
            wait_until("next shards", LIMIT, || async {
                let pinned = all_pins(&cluster.peers[first]).await.len();
                (pinned >= shards).then_some(()).ok_or(pinned)
            })
            .await;
        }
        drop(second_file);
        let lines: Vec<AddedOutput> = lines.try_collect().await.unwrap();
        let root = lines.iter().find(|line| line.name.is_empty());
        let root = root.unwrap().cid.unwrap();
        for (name, bytes) in ["first", "second"].into_iter().zip(files) {
            assert!(cat(&cluster.peers[first], &format!("{root}/{name}")).await == bytes);
        }
    });
}

#[test]
fn failed_or_aborted_sharded_upload_leaves_no_pin() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let head = "POST /add?shard=true&shard-size=1000000&max-size=3000000 HTTP/1.1\r\n\
                    Host: 127.0.0.1\r\nContent-Length: 9000000\r\n\
                    Content-Type: multipart/form-data; boundary=B\r\n\r\n\
                    --B\r\nContent-Disposition: form-data; name=\"file\"; filename=\"f\"\r\n\r\n";
        let wait_for_pins = async |count: usize| {
            wait_until(&format!("{count} pins"), LIMIT, || async {
                let pins = all_pins(peer).await;
                (pins.len() == count).then_some(()).ok_or(json!(pins))
            })
            .await;
        };
        for is_aborted in [true, false] {
            let stream = TcpStream::connect(("127.0.0.1", peer.rest_port())).await;
            let mut stream = stream.unwrap();
            stream.write_all(head.as_bytes()).await.unwrap();
            stream.write_all(&random_bytes(1_500_000)).await.unwrap();
            wait_for_pins(1).await;
            match is_aborted {
                true => stream.shutdown().await.unwrap(),
                false => stream.write_all(&random_bytes(3_000_000)).await.unwrap(),
            }
            wait_for_pins(0).await;
        }
    });
}

#[test]
fn collection_spares_only_uploads_without_pin() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let unpinned = add(peer, "no-pin=true", b"no pin").await;
        let (mut cids, repeated) = (Vec::new(), random_bytes(600_000));
        for bytes in [&repeated, &repeated, &random_bytes(600_000)] {
            cids.push(add(peer, "", bytes).await);
            cluster
                .wait_for_status(0, &cids[cids.len() - 1], "pinned", 1)
                .await;
        }
        for cid in &cids[1..] {
            http::ok(peer.request("DELETE", &format!("/pins/{cid}")).await).unwrap();
        }
        wait_until("removal of the blocks", LIMIT, || async {
            let collected = collect_garbage(peer).await;
            match cids.iter().any(|cid| has_dag(peer, cid)) {
                true => Err(collected.to_string()),
                false => Ok(()),
            }
        })
        .await;
        assert!(has_dag(peer, &unpinned));
        let (_, out, _) = peer.ctl(&["ipfs", "gc"]);
        let spared = "Spared blocks: 1, because their uploads have no pin yet";
        assert!(out.contains(spared), "{out}");
    });
}

#[test]
fn get_of_damaged_file_leaves_no_file() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, bytes) = (&cluster.peers[0], random_bytes(600_000));
        let cid = add(peer, "", &bytes).await;
        cluster.wait_for_status(0, &cid, "pinned", 1).await;
        flip_stored_bit(&blocks::ipfs_dir(&peer.dir), &bytes[300_000..300_064]);
        let dir = tempfile::tempdir().unwrap();
        let output = dir.path().join("output");
        // The first read moves the block out of the store.
        for _ in 0..2 {
            let (code, _, error) = peer.ctl(&["get", &cid, "-o", output.to_str().unwrap()]);
            assert!(
                code != 0 && error.contains("is damaged on this peer"),
                "{error}"
            );
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        }
    });
}

#[test]
fn refusal_reaches_client_that_is_still_sending() {
    run_test(async {
        let setup = Setup::with_peers(1)
            .with_closed_api()
            .edit_config(|_, config| {
                config["api"]["restapi"]["basic_auth_credentials"] = json!({ "user": "password" });
            });
        let cluster = Cluster::start(setup).await;
        let (peer, bytes) = (&cluster.peers[0], vec![7; 40_000_000]);
        // This client reads only after it has sent everything.
        let response = http::upload(peer.rest_port(), "/add", &bytes).await;
        assert_eq!(response.unwrap().status, 401);
        let file = peer.dir.join("file");
        fs::write(&file, bytes).unwrap();
        for _ in 0..5 {
            let (_, error, _) = peer.ctl(&["add", file.to_str().unwrap()]);
            assert!(error.contains("Code: 401"), "{error}");
        }
    });
}

#[test]
fn empty_raw_block_is_stored() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let cid = add(&cluster.peers[0], "cid-version=1", b"").await;
        assert!(has_dag(&cluster.peers[0], &cid));
    });
}
