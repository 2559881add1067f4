//! A pin stays while one of its owners needs it.

use std::{fs, time::Duration};

use ipfs_cluster_tests::{
    Cluster, Peer, Setup, http, import_file, random_bytes, random_cid, tenants::start_with_login,
    wait_until,
};
use serde_json::{Value, json};

use crate::{add, cat, get, membership::wait_for_class, run_test};

const LIMIT: Duration = Duration::from_secs(60);
/// Options of an upload with three blocks in each shard.
const SMALL_SHARDS: &str = "shard=true&shard-size=4000&chunker=size-1024";

/// Runs `ipfs-cluster-ctl`, which must succeed. Returns its output.
pub(crate) fn ctl(peer: &Peer, args: &[&str]) -> String {
    let (code, out, error) = peer.ctl(args);
    assert_eq!(code, 0, "{args:?}: {out}{error}");
    out
}

/// Returns the committed pins of all types.
pub(crate) async fn all_pins(peer: &Peer) -> Vec<Value> {
    let path = "/allocations?filter=all&consistency=linearizable";
    wait_until("list of pins", LIMIT, || async {
        match peer.request("GET", path).await.unwrap() {
            response if response.status < 300 => Ok(response.items().unwrap()),
            response => Err(response.text()),
        }
    })
    .await
}

async fn pin_of(peer: &Peer, cid: &str) -> Option<Value> {
    let mut pins = all_pins(peer).await.into_iter();
    pins.find(|pin| pin["cid"] == cid)
}

/// Returns the kinds of the owners of a pin.
pub(crate) fn kinds(pin: &Value) -> Vec<&str> {
    match pin["claims"]["owners"].as_array() {
        Some(owners) => Vec::from_iter(owners.iter().map(|o| o["kind"].as_str().unwrap())),
        None => vec!["operator"],
    }
}

/// Returns the kinds of the owners of a CID, separated by spaces. Empty without a pin.
pub(crate) async fn owners(peer: &Peer, cid: &str) -> String {
    let pin = pin_of(peer, cid).await;
    pin.map(|pin| kinds(&pin).join(" ")).unwrap_or_default()
}

pub(crate) async fn wait_for_owners(peer: &Peer, cid: &str, expected: &str) {
    wait_until(&format!("owners {expected:?}"), LIMIT, || async {
        let found = owners(peer, cid).await;
        (found == expected).then_some(()).ok_or(found)
    })
    .await;
}

/// Waits until the shards and their lists belong to their roots only. Returns all pins.
pub(crate) async fn wait_for_adoption(peer: &Peer) -> Vec<Value> {
    wait_until("claims of the roots", LIMIT, || async {
        let pins = all_pins(peer).await;
        let is_part = |pin: &&Value| pin["type"] == "shard-pin" || pin["type"] == "clusterdag-pin";
        let is_pending = |pin: &&Value| kinds(pin).contains(&"operator");
        let pending = pins.iter().filter(is_part).find(is_pending).cloned();
        pending.map_or(Ok(pins), Err)
    })
    .await
}

pub(crate) async fn unpin(peer: &Peer, cid: &str) -> http::Response {
    let path = format!("/pins/{cid}");
    peer.request("DELETE", &path).await.unwrap()
}

/// Collects garbage until no peer has the block of a CID.
pub(crate) async fn collect_until_gone(peers: &[Peer], cid: &str) {
    let stat = format!("/api/v0/block/stat?arg={cid}&offline=true");
    for peer in peers {
        wait_until("removal of the block", LIMIT, || async {
            http::ok(peer.request("POST", "/ipfs/gc?local=true").await)?;
            let found = http::request(peer.proxy_port(), "POST", &stat).await;
            let found = found.unwrap().text();
            found.contains("not found").then_some(()).ok_or(found)
        })
        .await;
    }
}

/// Adds a request, or replaces the one in the path. Returns the path of the new request.
async fn request_pin(peer: &Peer, path: &str, cid: &str) -> String {
    let body = json!({ "cid": cid, "name": "client" }).to_string();
    let headers = "Content-Type: application/json\r\n";
    let response = http::send(peer.pinning_port(), "POST", path, headers, body.as_bytes()).await;
    let response = response.unwrap();
    assert_eq!(response.status, 202, "{}", response.text());
    let status: Value = response.json().unwrap();
    format!("/pins/{}", status["requestid"].as_str().unwrap())
}

pub(crate) async fn delete_request(peer: &Peer, path: &str) {
    let response = http::request(peer.pinning_port(), "DELETE", path).await;
    let response = response.unwrap();
    assert_eq!(response.status, 202, "{}", response.text());
}

/// Starts a peer that serves `live.test`. Returns the CID of the website.
async fn peer_with_site() -> (Cluster, String) {
    let setup = Setup::with_peers(1)
        .with_env("CLUSTER_STATESYNCINTERVAL", "1s")
        .with_env(
            "CLUSTER_EMBEDDED_GATEWAYLISTENMULTIADDRESS",
            "/ip4/127.0.0.1/tcp/0",
        );
    let cluster = Cluster::start(setup).await;
    let (peer, dir) = (&cluster.peers[0], tempfile::tempdir().unwrap());
    fs::write(dir.path().join("index.html"), "live").unwrap();
    let dir = dir.path().to_str().unwrap();
    ctl(peer, &["site", "deploy", dir, "live.test"]);
    let sites = get(peer, "/sites").await;
    let target = sites[0]["target"].as_str().unwrap();
    let cid = target.strip_prefix("/ipfs/").unwrap().to_owned();
    (cluster, cid)
}

async fn assert_site_is_served(peer: &Peer) {
    let page = http::send(peer.gateway_port(), "GET", "/", "Host: live.test\r\n", b"").await;
    assert_eq!(http::ok(page).unwrap().text(), "live");
}

#[test]
fn expiring_upload_leaves_site_and_request() {
    run_test(async {
        let (cluster, site) = peer_with_site().await;
        let peer = &cluster.peers[0];
        let file = add(peer, "cid-version=1&name=preview", b"kept for a client").await;
        let request = request_pin(peer, "/pins", &file).await;
        for cid in [&site, &file] {
            let path = format!("/ipfs/{cid}?format=car");
            let car = http::ok(http::request(peer.gateway_port(), "GET", &path).await).unwrap();
            let preview = "format=car&name=preview&expire-in=3s&replace=true";
            assert_eq!(add(peer, preview, &car.body).await, *cid);
        }
        wait_for_owners(peer, &site, "site").await;
        wait_for_owners(peer, &file, "request").await;
        ctl(peer, &["ipfs", "gc"]);
        assert_site_is_served(peer).await;
        assert_eq!(cat(peer, &file).await, b"kept for a client");
        http::ok(http::request(peer.pinning_port(), "GET", &request).await).unwrap();
    });
}

#[test]
fn request_ends_no_other_claim() {
    run_test(async {
        let (cluster, site) = peer_with_site().await;
        let peer = &cluster.peers[0];
        let request = request_pin(peer, "/pins", &site).await;
        assert_eq!(owners(peer, &site).await, "site request");
        delete_request(peer, &request).await;
        assert_eq!(owners(peer, &site).await, "site");
        ctl(peer, &["ipfs", "gc"]);
        assert_site_is_served(peer).await;

        let file = add(peer, "name=mine&meta-team=a", b"file").await;
        let before = pin_of(peer, &file).await;
        let request = request_pin(peer, "/pins", &file).await;
        delete_request(peer, &request).await;
        assert_eq!(pin_of(peer, &file).await, before);
        for _ in 0..2 {
            request_pin(peer, "/pins", &file).await;
        }
        assert_eq!(owners(peer, &file).await, "operator request request");
        delete_request(peer, &format!("/pins/{file}")).await;
        assert_eq!(pin_of(peer, &file).await, before);

        request_pin(peer, "/pins", &file).await;
        assert_eq!(unpin(peer, &file).await.status, 200);
        assert_eq!(owners(peer, &file).await, "");
    });
}

/// Returns the CID and the bytes of a block that no peer has.
fn missing_block() -> (String, Vec<u8>) {
    let (_, mut blocks) = import_file(&random_bytes(100).into(), &Default::default());
    let block = blocks.pop().unwrap();
    (block.cid.to_string(), block.data.to_vec())
}

#[test]
fn old_content_stays_until_its_successor_has_copies() {
    run_test(async {
        let setup = Setup::with_peers(3)
            .with_env("CLUSTER_REPLICATIONFACTORMIN", "1")
            .with_env("CLUSTER_REPLICATIONFACTORMAX", "1");
        let mut cluster = Cluster::start(setup).await;
        let leader = cluster.leader().await;
        let follower = (leader + 1) % 3;
        let peer = &cluster.peers[follower];

        let updated = add(peer, "replication=2", b"updated").await;
        let request = request_pin(peer, "/pins", &updated).await;
        let pin = pin_of(peer, &updated).await.unwrap();
        assert_eq!(pin["replication_factor_min"], 2, "{pin}");
        delete_request(peer, &request).await;
        let replaced = add(peer, "no-pin=true", b"replaced").await;
        let request = request_pin(peer, "/pins", &replaced).await;

        let brief = add(peer, "replication=1&expire-in=1h", b"brief").await;
        let lasting = add(peer, "replication=3&name=lasting", b"lasting").await;
        let update = format!("/api/v0/pin/update?arg={brief}&arg={lasting}");
        http::ok(http::request(peer.proxy_port(), "POST", &update).await).unwrap();
        wait_for_owners(peer, &brief, "").await;
        let pin = pin_of(peer, &lasting).await.unwrap();
        assert_eq!(pin["name"], "lasting", "an update only raises a pin: {pin}");
        assert_eq!(pin["replication_factor_min"], 3, "{pin}");
        assert_eq!(pin["expire_at"], "0001-01-01T00:00:00Z", "{pin}");

        let (successor, block) = missing_block();
        let update = format!("/api/v0/pin/update?arg={updated}&arg={successor}");
        let waited = http::request(peer.proxy_port(), "POST", &update)
            .await
            .unwrap()
            .text();
        assert!(waited.contains("the old content stays"), "{waited}");
        request_pin(peer, &request, &successor).await;
        assert_eq!(owners(peer, &successor).await, "operator request");

        assert_eq!(cluster.peers[leader].stop().await, Some(0));
        cluster.restart(leader).await;
        cluster.wait_until_connected().await;
        let peer = &cluster.peers[follower];
        for old in [&updated, &replaced] {
            assert_eq!(owners(peer, old).await, "update");
            let refused = unpin(peer, old).await;
            assert_eq!(refused.status, 409, "{}", refused.text());
            assert!(refused.text().contains(&successor), "{}", refused.text());
        }
        ctl(peer, &["ipfs", "gc"]);
        assert_eq!(cat(peer, &updated).await, b"updated");

        for holder in &cluster.peers {
            let put = "/api/v0/block/put?cid-codec=dag-pb";
            http::ok(http::upload(holder.proxy_port(), put, &block).await).unwrap();
        }
        ctl(peer, &["recover", &successor]);
        for old in [&updated, &replaced] {
            wait_for_owners(peer, old, "").await;
        }
    });
}

/// Uploads two files with the same first shards. Returns their roots and the second file.
async fn add_two_versions(peer: &Peer, options: &str) -> ([String; 2], Vec<u8>) {
    let (bytes, path) = (
        random_bytes(10_000),
        format!("/add?{SMALL_SHARDS}&{options}"),
    );
    let upload = async |bytes: &[u8]| {
        let response = http::upload(peer.rest_port(), &path, bytes).await;
        let lines = http::ok(response).unwrap().items().unwrap();
        let root = lines.iter().find(|line| line["name"] == "f").unwrap();
        root["cid"].as_str().unwrap().to_owned()
    };
    let (old, new) = (upload(&bytes[..8000]).await, upload(&bytes).await);
    let pins = all_pins(peer).await;
    assert!(pins.iter().any(|pin| kinds(pin) == ["root", "root"]));
    ([old, new], bytes)
}

#[test]
fn shared_shard_stays_until_its_last_root_ends() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(3)).await;
        let peer = &cluster.peers[(cluster.leader().await + 1) % 3];
        let ([old, new], bytes) = add_two_versions(peer, "replication=2").await;
        assert_eq!(unpin(peer, &old).await.status, 200);
        collect_until_gone(&cluster.peers, &old).await;
        assert!(cat(peer, &new).await == bytes);

        let parts = all_pins(peer).await.len();
        ctl(peer, &["site", "set", "--force", "big.test", &new]);
        ctl(peer, &["key", "gen", "big"]);
        ctl(peer, &["name", "publish", "--key", "big", &new]);
        assert_eq!(unpin(peer, &new).await.status, 200);
        assert_eq!(owners(peer, &new).await, "site name");
        ctl(peer, &["site", "rm", "big.test"]);
        assert_eq!(unpin(peer, &new).await.status, 200);
        assert_eq!(owners(peer, &new).await, "name");
        ctl(
            peer,
            &["pin", "add", "--no-status", "--replication=2", &new],
        );
        assert_eq!(owners(peer, &new).await, "operator name");
        assert_eq!(unpin(peer, &new).await.status, 200);
        assert_eq!(all_pins(peer).await.len(), parts);
        ctl(peer, &["ipfs", "gc"]);
        assert!(cat(peer, &new).await == bytes);

        ctl(peer, &["key", "rm", "--force", "big"]);
        assert_eq!(all_pins(peer).await, [] as [Value; 0]);
    });
}

/// Returns the pins without the keys that depend on the cluster, ordered by CID.
async fn portable_pins(peer: &Peer) -> Vec<Value> {
    let mut pins = all_pins(peer).await;
    for pin in &mut pins {
        let pin = pin.as_object_mut().unwrap();
        pin.retain(|key, _| key != "allocations" && key != "timestamp");
    }
    pins.sort_by_key(|pin| pin["cid"].to_string());
    pins
}

#[test]
fn backup_and_export_keep_owners_apart() {
    run_test(async {
        let mut source = Cluster::start(Setup::with_peers(1)).await;
        let peer = &source.peers[0];
        let ([old, new], _) = add_two_versions(peer, "name=big").await;
        let file = add(peer, "name=mine", b"file").await;
        let request = request_pin(peer, "/pins", &file).await;
        let requested = random_cid();
        request_pin(peer, "/pins", &requested).await;
        let saved = portable_pins(peer).await;
        let path = |name: &str| peer.dir.join(name).to_str().unwrap().to_owned();
        let (backup, export) = (path("backup.ndjson"), path("export.json"));
        ctl(peer, &["backup", &backup]);

        source.peers[0].stop().await;
        for action in ["export", "import"] {
            let mut command = source.peers[0].command(&["state", action, "-f", &export]);
            let output = command.output().unwrap();
            assert!(output.status.success(), "{output:?}");
        }
        source.restart(0).await;
        let dir = tempfile::tempdir().unwrap();
        let mut restored = crate::single_peer(dir.path());
        restored.spawn(&[]);
        restored.wait_ready().await;
        assert!(all_pins(&restored).await.is_empty());
        ctl(&restored, &["restore", &backup]);
        let again = ctl(&restored, &["restore", &backup]);
        let unchanged = format!(": 0 restored, {} unchanged", saved.len());
        assert!(again.contains(&unchanged), "{again}");

        for peer in [&source.peers[0], &restored] {
            assert_eq!(portable_pins(peer).await, saved, "{}", peer.name);
            delete_request(peer, &request).await;
            assert_eq!(owners(peer, &file).await, "operator");
            assert_eq!(owners(peer, &requested).await, "request");
        }
        let peer = &source.peers[0];
        for root in [&old, &new] {
            assert_eq!(unpin(peer, root).await.status, 200);
        }
        assert_eq!(all_pins(peer).await.len(), 2);
    });
}

#[test]
fn restore_raises_weaker_pins_and_adopts_shards() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let ([old, new], bytes) = add_two_versions(peer, "name=big").await;
        let (weaker, stronger) = (random_cid(), random_cid());
        let pin = async |cid: &str, query: &str| {
            http::ok(peer.request("POST", &format!("/pins/{cid}?{query}")).await).unwrap();
        };
        let weak = "mode=direct&replication=1&expire-in=1h";
        pin(&weaker, "").await;
        pin(&stronger, weak).await;
        let saved = portable_pins(peer).await;
        // Earlier versions write no claims.
        let mut lines = String::new();
        for line in ctl(peer, &["backup", "-"]).lines() {
            let mut line: Value = serde_json::from_str(line).unwrap();
            line.as_object_mut().unwrap().remove("claims");
            lines += &format!("{line}\n");
        }
        let backup = peer.dir.join("backup.ndjson");
        fs::write(&backup, lines).unwrap();

        for cid in [&old, &new, &weaker] {
            assert_eq!(unpin(peer, cid).await.status, 200);
        }
        pin(&weaker, weak).await;
        pin(&stronger, "").await;
        let strong = pin_of(peer, &stronger).await.unwrap();
        ctl(peer, &["restore", backup.to_str().unwrap()]);
        assert_eq!(pin_of(peer, &stronger).await.unwrap(), strong);
        let raised = pin_of(peer, &weaker).await.unwrap();
        for key in ["mode", "replication_factor_min", "expire_at"] {
            assert_eq!(raised[key], strong[key], "{raised}");
        }

        wait_for_adoption(peer).await;
        for (pin, saved) in portable_pins(peer).await.iter().zip(&saved) {
            assert_eq!(pin["claims"], saved["claims"], "{pin}");
        }
        assert_eq!(unpin(peer, &old).await.status, 200);
        collect_until_gone(&cluster.peers, &old).await;
        assert!(cat(peer, &new).await == bytes);
        assert_eq!(unpin(peer, &new).await.status, 200);
        assert_eq!(all_pins(peer).await.len(), 2);
    });
}

#[test]
fn raising_upload_weakens_no_pin() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(3)).await;
        let upload = async |peer: usize, query: &str| {
            let peer = &cluster.peers[peer];
            wait_until("the metrics of all peers", LIMIT, || async {
                let found = get(peer, &format!("/pins/{}/explain", random_cid())).await;
                let peers = found["candidates"].as_array().unwrap().iter();
                (peers.filter(|peer| peer["reason"].is_null()).count() == 3)
                    .then_some(())
                    .ok_or(found)
            })
            .await;
            let cid = add(peer, query, b"content").await;
            // A follower can respond to an upload before it has applied the pin.
            let mut pin = get(
                peer,
                &format!("/allocations/{cid}?consistency=linearizable"),
            )
            .await;
            pin["timestamp"].take();
            let holders: Vec<String> = serde_json::from_value(pin["allocations"].take()).unwrap();
            (pin, holders)
        };
        let (first, holders) = upload(
            0,
            "raise=true&name=a&meta-k=v&replication-min=1&replication-max=2",
        )
        .await;
        assert_eq!(holders.len(), 2);
        for (peer, query) in [
            (2, "raise=true&replication-min=1&replication-max=2"),
            (1, "raise=true&name=b&replication=1&expire-in=1h"),
        ] {
            // The free space can select a further receiver, which stays until the holders have hashed their copies.
            let (pin, holders) = upload(peer, query).await;
            assert!(pin == first && holders.len() >= 2, "{pin} {holders:?}");
        }
        let (raised, holders) = upload(2, "raise=true&name=b&replication=3").await;
        assert!(holders.len() == 3 && raised["name"] == "a", "{raised}");
        assert_eq!(
            upload(0, "replace=true&name=b&replication=1").await.0["replication_factor_max"],
            1
        );
    });
}

#[test]
fn raising_upload_restores_the_content_of_a_dead_holder() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let query = format!(
            "name=a&replication=1&user-allocations={}",
            crate::id(&cluster, 2)
        );
        let cid = add(&cluster.peers[0], &query, b"content").await;
        wait_for_class(&cluster.peers[0], "replicated", 1).await;
        cluster.peers[2].kill();
        wait_for_class(&cluster.peers[0], "unavailable", 1).await;
        let peer = &cluster.peers[0];
        add(peer, "raise=true&name=b&replication=1", b"content").await;
        assert_eq!(
            cluster.wait_for_status(0, &cid, "pinned", 1).await["name"],
            "a"
        );
    });
}

#[test]
fn unfinished_update_can_be_repeated_or_cancelled_but_not_redirected() {
    run_test(async {
        let setup = Setup::with_peers(1).with_env("CLUSTER_IPFSAPI_PINADDWAITS", "false");
        let (cluster, operator) = start_with_login(setup).await;
        let peer = &cluster.peers[0];
        for (name, user) in [("a", &operator.tenant(peer, "alice", "")), ("b", &operator)] {
            let (old, typo) = (user.add(peer, "name=kept", name).await, missing_block().0);
            let new = user.add(peer, "", &name.repeat(2)).await;
            let pin = async |command: String| {
                let request = format!("POST /api/v0/pin/{command}");
                let response = user.call(peer.proxy_port(), &request, "").await;
                (response.status == 200, response.text())
            };
            for _ in 0..2 {
                let (is_ok, text) = pin(format!("update?arg={old}&arg={typo}")).await;
                assert!(is_ok, "{text}");
            }
            let pending = user.get(peer, &format!("/allocations/{typo}")).await;
            assert_eq!(pending[0]["name"], "kept");
            let (is_ok, text) = pin(format!("update?arg={old}&arg={new}")).await;
            assert!(
                !is_ok && text.contains(&format!("ipfs pin rm {typo}")),
                "{text}"
            );
            assert!(pin(format!("rm?arg={typo}")).await.0);
            assert!(pin(format!("update?arg={old}&arg={new}")).await.0);
            wait_until("the end of the old pin", LIMIT, || async {
                let (is_pinned, text) = pin(format!("ls?arg={old}")).await;
                (!is_pinned).then_some(()).ok_or(text)
            })
            .await;
        }
    });
}
