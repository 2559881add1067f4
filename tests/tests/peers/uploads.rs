//! Uploads to peers whose IPFS nodes are Kubo, which does not protect the blocks of an upload.

use std::{future::pending, time::Duration};

use futures::StreamExt;
use ipfs_cluster_ctl::client::{Client, EntryContent, Target, UploadEntry};
use ipfs_cluster_ipfs::{
    IpfsError, IpfsNode, NodePinRequest,
    kubo::{Kubo, KuboTimeouts},
};
use ipfs_cluster_protocol::{
    api::add::AddParams,
    content::{car::section, options::ImportOptions},
    id::Cid,
    pin::PinMode,
};
use ipfs_cluster_runtime::env::{Addr, real};
use ipfs_cluster_tests::{
    Cluster, Peer, Setup, http, import_file, random_bytes, run_test, wait_until,
};
use serde_json::{Value, json};
use tokio::{
    io::{copy, copy_bidirectional},
    net::{TcpListener, TcpStream},
    sync::oneshot,
};

use crate::kubo::KuboDaemon;

pub(crate) fn collection_during_upload() {
    run_test(async {
        let node = KuboDaemon::offline();
        let address = format!("/ip4/127.0.0.1/tcp/{}", node.api_port());
        let cluster = Cluster::start(Setup::with_peers(1).with_ipfs_node(0, &address)).await;
        let peer = &cluster.peers[0];
        let put = http::upload(peer.proxy_port(), "/api/v0/dag/put?pin=true", b"[1]").await;
        let put: Value = http::ok(put).unwrap().json().unwrap();
        let cid = put["Cid"]["/"].as_str().unwrap();
        cluster.wait_for_status(0, cid, "pinned", 1).await;
        let sharded = "shard=true&shard-size=1000000";
        let response = http::upload(
            peer.rest_port(),
            &format!("/add?{sharded}"),
            &random_bytes(3_000_000),
        )
        .await;
        assert_eq!(response.unwrap().header("x-stream-error"), None);

        for _ in 0..10 {
            match upload_and_collect(peer).await {
                Err(error) => return assert!(error.starts_with("upload is incomplete"), "{error}"),
                // The peer writes a block again that is collected before its check.
                Ok(cid) => drop(node.run(&["dag", "stat", "--offline", &cid.to_string()])),
            }
        }
        panic!("no upload has failed");
    });
}

/// Collects blocks of an upload before its end, and returns its result.
async fn upload_and_collect(peer: &Peer) -> Result<Cid, String> {
    let (writer, reader) = tokio::io::duplex(1024);
    let second = UploadEntry {
        content: EntryContent::File(Box::pin(reader)),
        ..UploadEntry::bytes("second", "")
    };
    let data = random_bytes(3_000_000);
    let (_, blocks) = import_file(&data.clone().into(), &ImportOptions::default());
    let entries = vec![UploadEntry::bytes("first", data), second];
    let params = AddParams {
        wrap_with_directory: true,
        ..AddParams::default()
    };
    let client = Client::new(vec![Target::parse(&peer.addresses().rest[0]).unwrap()]).unwrap();
    let lines = client.add(entries, &params).await.unwrap();
    wait_until("removal of blocks", Duration::from_secs(60), || async {
        let collected = client.gc(true).await.map_err(|e| e.to_string())?;
        let keys = collected.peer_map.values().flat_map(|peer| &peer.keys);
        let is_uploaded = |cid: Cid| blocks.iter().any(|own| own.cid.0.hash() == cid.0.hash());
        let has_removed = keys.filter_map(|key| key.key).any(is_uploaded);
        has_removed
            .then_some(())
            .ok_or_else(|| "no block of the upload".to_owned())
    })
    .await;
    drop(writer);
    lines
        .collect::<Vec<_>>()
        .await
        .pop()
        .unwrap()
        .map(|added| added.cid.unwrap())
        .map_err(|error| error.to_string())
}

pub(crate) fn complete_waiting_pin() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let address = format!("/ip4/127.0.0.1/tcp/{}", kubo.api_port());
        let cluster = Cluster::start(Setup::with_peers(1).with_ipfs_node(0, &address)).await;
        let (peer, content) = (&cluster.peers[0], random_bytes(400_000));
        let (root, _) = import_file(&content.clone().into(), &ImportOptions::default());
        let cid = root.cid.to_string();
        assert_eq!(peer.ctl(&["pin", "add", "--no-status", &cid]).0, 0);
        cluster.wait_for_status(0, &cid, "pinning", 1).await;
        assert_eq!(http::add(peer.rest_port(), "", &content).await, cid);
        assert!(kubo.run(&["pin", "ls", "--type=recursive"]).contains(&cid));
    });
}

/// Stores a file of two blocks without a pin, and removes the first one. Returns the root and the second block.
fn add_partly(kubo: &KuboDaemon, data: &[u8]) -> (String, String) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, data).unwrap();
    let cid = kubo.run(&["add", "-Q", "--pin=false", file.path().to_str().unwrap()]);
    let leaves = kubo.run(&["refs", &cid]);
    let (first, second) = leaves.split_once('\n').unwrap();
    kubo.run(&["block", "rm", first]);
    (cid, second.to_owned())
}

pub(crate) fn complete_pin_of_other_cid() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let address = format!("/ip4/127.0.0.1/tcp/{}", kubo.api_port());
        let cluster = Cluster::start(Setup::with_peers(1).with_ipfs_node(0, &address)).await;
        let (peer, data) = (&cluster.peers[0], random_bytes(400_000));
        let (cid, _) = add_partly(&kubo, &data);
        assert_eq!(peer.ctl(&["pin", "add", "--no-status", &cid]).0, 0);
        kubo.wait_for_search().await;
        http::add(peer.rest_port(), "", &data[..256 * 1024]).await;
        cluster.wait_for_status(0, &cid, "pinned", 1).await;
    });
}

/// Forwards connections to a port. That port sees the end of the first one only after `release`.
async fn relay(listener: TcpListener, port: u16, release: oneshot::Receiver<()>) {
    let mut release = Some(release);
    while let Ok((mut client, _)) = listener.accept().await {
        let mut node = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let release = release.take();
        tokio::spawn(async move {
            let Some(release) = release else {
                return drop(copy_bidirectional(&mut client, &mut node).await);
            };
            let (mut client, mut node) = (client.split(), node.split());
            let requests = copy(&mut client.0, &mut node.1);
            let responses = copy(&mut node.0, &mut client.1);
            let forwarded = async { tokio::join!(requests, responses, pending::<()>()) };
            tokio::select! {
                _ = forwarded => {}
                _ = release => {}
            }
        });
    }
}

pub(crate) fn wait_for_abandoned_request() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = Addr::Tcp("127.0.0.1".into(), listener.local_addr().unwrap().port());
        let (release, released) = oneshot::channel();
        tokio::spawn(relay(listener, kubo.api_port(), released));
        let timeouts = KuboTimeouts {
            request: Duration::from_secs(5),
            pin: Duration::from_secs(5),
            ..KuboTimeouts::default()
        };
        let node = Kubo::new(addr, &real::env(), timeouts);
        let root: Cid = add_partly(&kubo, &random_bytes(400_000)).0.parse().unwrap();
        let request = NodePinRequest::new(root, PinMode::Recursive, "");
        let stalled = node.pin(request, Box::new(drop)).await;
        assert!(matches!(stalled, Err(IpfsError::Stalled(_))), "{stalled:?}");
        let error = node.pin_mode(root).await.unwrap_err().to_string();
        assert!(error.contains("canceled `pin add`"), "{error}");
        drop(release);
        assert_eq!(node.pin_mode(root).await, Ok(None));
    });
}

pub(crate) fn collect_despite_waiting_pin() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let address = format!("/ip4/127.0.0.1/tcp/{}", kubo.api_port());
        let cluster = Cluster::start(Setup::with_peers(1).with_ipfs_node(0, &address)).await;
        let peer = &cluster.peers[0];
        // Only a pin whose root is stored holds up a collection.
        let (cid, _) = add_partly(&kubo, &random_bytes(400_000));
        assert_eq!(peer.ctl(&["pin", "add", "--no-status", &cid]).0, 0);
        kubo.wait_for_search().await;
        assert_eq!(peer.ctl(&["ipfs", "gc"]).0, 0);
        peer.wait_for_ctl(&["status", &cid], "no progress for 10s")
            .await;
    });
}

pub(crate) fn collect_around_incomplete_pin() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let address = format!("/ip4/127.0.0.1/tcp/{}", kubo.api_port());
        let [(file, rest), (_, garbage)] =
            [(); 2].map(|()| add_partly(&kubo, &random_bytes(400_000)));
        // An interrupted collection has left its entry.
        kubo.run(&[
            "files",
            "cp",
            &format!("/ipfs/{garbage}"),
            "/.ipfs-cluster-gc",
        ]);
        assert_eq!(kubo.client().has_files_of_users().await, Ok(false));
        let target = Cluster::start(Setup::with_peers(1)).await;
        let source = format!("http://127.0.0.1:{}/api/v0", kubo.api_port());
        let (code, out, err) = target.peers[0].ctl(&["import", "--dry-run", &source]);
        assert!(
            code != 0 && format!("{out}{err}").contains("entry of an `ipfs gc`"),
            "{out}{err}"
        );
        drop(target);
        let cluster = Cluster::start(Setup::with_peers(1).with_ipfs_node(0, &address)).await;
        let (peer, json) = (&cluster.peers[0], cluster.peers[0].dir.join("json"));
        std::fs::write(&json, json!([{"/": file}]).to_string()).unwrap();
        let cid = kubo.run(&["dag", "put", json.to_str().unwrap()]);
        assert_eq!(peer.ctl(&["pin", "add", "--no-status", &cid]).0, 0);
        kubo.wait_for_search().await;
        let (code, out, err) = peer.ctl(&["ipfs", "gc"]);
        assert_eq!(code, 0, "{out}{err}");
        let is_stored = |cid: &String| {
            let stat = kubo
                .command()
                .args(["block", "stat", "--offline", cid])
                .output();
            stat.unwrap().status.success()
        };
        assert_eq!(
            [&cid, &file, &rest, &garbage].map(is_stored),
            [true, true, true, false]
        );
        assert_eq!(kubo.run(&["files", "ls", "/"]), "");

        // Kubo collects nothing while it has to follow the links of an invalid block.
        assert_eq!(peer.ctl(&["pin", "rm", "--wait", &cid]).0, 0);
        let invalid = kubo.run(&["block", "put", "--cid-codec=dag-pb", json.to_str().unwrap()]);
        assert_eq!(peer.ctl(&["pin", "add", "--no-status", &invalid]).0, 0);
        let (code, out, err) = peer.ctl(&["ipfs", "gc"]);
        let text = out + &err;
        assert!(
            code != 0 && text.contains(&invalid) && text.contains("unpin"),
            "{text}"
        );
        assert_eq!(kubo.run(&["files", "ls", "/"]), "");
    });
}

/// The pin fails and has no size, as after a restart of the peer at which Kubo had lost it.
pub(crate) fn collect_before_whole_pin() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let address = format!("/ip4/127.0.0.1/tcp/{}", kubo.api_port());
        let cluster = Cluster::start(Setup::with_peers(1).with_ipfs_node(0, &address)).await;
        let (peer, file) = (&cluster.peers[0], cluster.peers[0].dir.join("file"));
        std::fs::write(&file, random_bytes(400_000)).unwrap();
        let cid = kubo.run(&["add", "-Q", "--pin=false", file.to_str().unwrap()]);
        assert_eq!(
            peer.ctl(&["pin", "add", "--no-status", "--max-size=1000", &cid])
                .0,
            0
        );
        cluster.wait_for_status(0, &cid, "pin_error", 1).await;
        assert_eq!(peer.ctl(&["ipfs", "gc"]).0, 0);
        kubo.run(&["dag", "stat", "--offline", &cid]);
    });
}

pub(crate) fn collected_blocks_are_sent_again() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let address = format!("/ip4/127.0.0.1/tcp/{}", kubo.api_port());
        let cluster = Cluster::start(Setup::with_peers(1).with_ipfs_node(0, &address)).await;
        let port = cluster.peers[0].rest_port();
        let post =
            async |path: &str, body: &[u8]| http::send(port, "POST", path, "", body).await.unwrap();
        let content = random_bytes(400_000);
        let (root, blocks) = import_file(&content.clone().into(), &ImportOptions::default());
        let lease: Value = post("/uploads?folder=photos", b"{}").await.json().unwrap();
        let [missing, put, finish] = ["missing", "blocks", "finish"]
            .map(|step| format!("/uploads/{}/{step}", lease["id"].as_str().unwrap()));
        let send = async |at: usize| {
            let body = section(&blocks[at].cid, &blocks[at].data);
            assert_eq!(post(&put, &body).await.status, 204);
        };
        let lacking = async |count: usize| -> Vec<usize> {
            let cids = json!(Vec::from_iter(
                blocks[..count].iter().map(|block| block.cid)
            ));
            post(&missing, cids.to_string().as_bytes())
                .await
                .json()
                .unwrap()
        };
        send(0).await;
        assert!(lacking(1).await.is_empty());
        assert_eq!(post("/ipfs/gc", b"").await.status, 200);
        send(1).await;
        send(2).await;

        let end = json!({"root": root.cid, "size": root.dag_size}).to_string();
        let refused = post(&finish, end.as_bytes()).await;
        assert_eq!(refused.status, 412, "{}", refused.text());
        assert_eq!(lacking(3).await, [0]);
        send(0).await;
        assert_eq!(post(&finish, end.as_bytes()).await.status, 200);
        let pins = kubo.run(&["pin", "ls", "--type=recursive"]);
        assert!(pins.contains(&root.cid.to_string()), "{pins}");
    });
}

pub(crate) fn failed_version_ends_with_an_unpin() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let address = format!("/ip4/127.0.0.1/tcp/{}", kubo.api_port());
        let cluster = Cluster::start(Setup::with_peers(1).with_ipfs_node(0, &address)).await;
        let peer = &cluster.peers[0];
        let post = async |path: &str, body: &[u8]| {
            http::send(peer.rest_port(), "POST", path, "", body)
                .await
                .unwrap()
        };
        let (root, blocks) = import_file(&random_bytes(400_000).into(), &ImportOptions::default());
        let lease: Value = post("/uploads?folder=photos", b"{}").await.json().unwrap();
        let step = |name| format!("/uploads/{}/{name}", lease["id"].as_str().unwrap());
        for block in &blocks {
            post(&step("blocks"), &section(&block.cid, &block.data)).await;
        }
        // The reply follows the writes.
        post(&step("missing"), json!([root.cid]).to_string().as_bytes()).await;
        kubo.run(&["block", "rm", &blocks[0].cid.to_string()]);
        let end = json!({"root": root.cid, "size": root.dag_size}).to_string();
        let failed = post(&step("finish"), end.as_bytes()).await.text();
        assert!(failed.contains("upload is incomplete"), "{failed}");

        let cid = root.cid.to_string();
        let (_, claims, _) = peer.ctl(&["pin", "ls", &cid]);
        assert!(
            claims.contains(&format!("give it up with \"pin rm {cid}\"")),
            "{claims}"
        );
        for command in [&["pin", "rm", &cid][..], &["ipfs", "gc"]] {
            let (code, out, err) = peer.ctl(command);
            assert_eq!(code, 0, "{command:?}: {out}{err}");
        }
        assert_eq!(peer.ctl(&["pin", "ls", "-q"]).1, "");
    });
}
