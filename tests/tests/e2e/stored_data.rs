//! Opens the data of earlier versions.

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use ipfs_cluster_tests::{
    Cluster, Peer, StoredPeers,
    cluster::{free_port, loopback_env},
    extract_stored_peers, http,
    tenants::{LOGIN, User},
    wait_until,
};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::{
    cat,
    claims::{all_pins, collect_until_gone, ctl, delete_request, owners, unpin, wait_for_adoption},
    get, run_test,
    sites::{until_shown, with_gateways},
};

/// Time limit for reads from peers that have just started.
const LIMIT: Duration = Duration::from_secs(60);

/// Starts the peers on new ports.
async fn start(dir: &Path, secret: &str) -> Vec<Peer> {
    start_with(dir, &[("CLUSTER_SECRET", secret)]).await
}

async fn start_with(dir: &Path, variables: &[(&str, &str)]) -> Vec<Peer> {
    let mut bootstrap = Vec::new();
    let mut peers = Vec::new();
    for number in (0..3).filter(|number| dir.join(format!("c{number}")).exists()) {
        let (name, port) = (format!("c{number}"), free_port());
        let dir = dir.join(&name);
        let listen = format!("/ip4/127.0.0.1/tcp/{port}");
        let mut peer = Peer::existing(&name, &dir, loopback_env(&name));
        for (name, value) in variables {
            peer.set_env(name, value);
        }
        peer.set_env("CLUSTER_LISTENMULTIADDRESS", &listen);
        // A stored configuration can name a port that another test uses.
        peer.set_env(
            "CLUSTER_EMBEDDED_GATEWAYLISTENMULTIADDRESS",
            "/ip4/127.0.0.1/tcp/0",
        );
        peer.set_env("CLUSTER_EMBEDDED_ROUTING_TYPE", "none");
        peer.set_env("CLUSTER_EMBEDDED_PROVIDE_ENABLED", "false");
        peer.spawn(&bootstrap);
        let identity = fs::read(dir.join("identity.json")).unwrap();
        let identity: Value = serde_json::from_slice(&identity).unwrap();
        bootstrap.push(format!("{listen}/p2p/{}", identity["id"].as_str().unwrap()));
        peers.push(peer);
    }
    for peer in &mut peers {
        peer.wait_ready().await;
    }
    peers
}

/// Returns the response of a REST API once it is successful.
async fn read(port: u16, path: &str) -> http::Response {
    wait_until(path, LIMIT, || async {
        http::ok(http::request(port, "GET", path).await)
    })
    .await
}

async fn check(peer: &Peer, expected: &StoredPeers) {
    let rest = peer.rest_port();
    let pins = read(rest, "/allocations?filter=all").await.items().unwrap();
    let pins: BTreeMap<&str, &Value> = pins
        .iter()
        // The root of a catalog changes with the addresses of the peers.
        .filter(|p| p["name"] != "catalog archive")
        .map(|p| (p["cid"].as_str().unwrap(), p))
        .collect();
    assert_eq!(pins.len(), expected.pins.len());
    for pin in &expected.pins {
        let found = pins.get(pin["cid"].as_str().unwrap());
        let found = found.unwrap_or_else(|| panic!("{} lacks {pin:?}", peer.name));
        for (key, value) in pin {
            assert_eq!(found[key], *value, "{key} of {found}");
        }
    }
    for (cid, digest) in &expected.files {
        let file = read(rest, &format!("/ipfs/cat?arg={cid}")).await;
        assert_eq!(
            format!("{:x}", Sha256::digest(&file.body)),
            *digest,
            "{cid}"
        );
    }
    for cid in &expected.directories {
        let entries = read(rest, &format!("/ipfs/ls?arg={cid}")).await;
        for entry in entries.items().unwrap().iter().take(20) {
            let command = match entry["type"].as_str() {
                Some("directory") => "ls",
                _ => "cat",
            };
            let cid = entry["cid"].as_str().unwrap();
            read(rest, &format!("/ipfs/{command}?arg={cid}")).await;
        }
    }
    let any_status = "/pins?limit=1000&status=queued,pinning,pinned,failed";
    let requests = read(peer.pinning_port(), any_status).await;
    let requests: Value = requests.json().unwrap();
    let ids = requests["results"].as_array().unwrap().iter();
    let mut ids: Vec<&str> = ids.map(|r| r["requestid"].as_str().unwrap()).collect();
    ids.sort_unstable();
    assert_eq!(ids, expected.requests);
    let tokens = read(rest, "/tokens").await.text();
    assert_eq!(tokens.contains("\"ci\""), expected.has_token, "{tokens}");
}

fn opens_whole(commit: &str) {
    let dir = tempfile::tempdir().unwrap();
    let expected = extract_stored_peers(commit, dir.path());
    run_test(async {
        let peers = start(dir.path(), &expected.secret).await;
        for peer in &peers {
            check(peer, &expected).await;
        }
        // The old files have no tables for sites, names and rules, and a lower feature level.
        let set = ["site", "set", "--force", "a.test", "bafkqaaa"];
        peers[0].wait_for_ctl(&set, "a.test").await;
        peers[1].wait_for_ctl(&["site", "ls"], "a.test").await;
        peers[0].wait_for_ctl(&["key", "gen", "blog"], "k51").await;
        let publish = ["name", "publish", "--key=blog", "--force", "bafkqaaa"];
        peers[1].wait_for_ctl(&publish, "k51").await;
        peers[0]
            .wait_for_ctl(&["deny", "add", "/ipns/b.test"], "1")
            .await;
        peers[1].wait_for_ctl(&["deny", "ls"], "//Qm").await;
    });
}

#[test]
fn data_without_verification_opens_and_is_whole() {
    opens_whole("af89e51");
    let dir = tempfile::tempdir().unwrap();
    let expected = extract_stored_peers("af89e51", dir.path());
    run_test(async {
        let peers = start(dir.path(), &expected.secret).await;
        let whole = "Whole: 11 copies.\n";
        peers[0].wait_for_ctl(&["verify", "--wait"], whole).await;
    });
}

#[test]
fn data_without_claims_gets_its_owners() {
    let dir = tempfile::tempdir().unwrap();
    let expected = extract_stored_peers("af89e51-owners", dir.path());
    let cids_of = |name: &str| {
        let pins = expected.pins.iter().filter(|pin| pin["name"] == name);
        Vec::from_iter(pins.map(|pin| pin["cid"].as_str().unwrap()))
    };
    let (versions, named) = (cids_of("blog.test"), cids_of("named")[0]);
    let (monday, tuesday) = (cids_of("monday")[0], cids_of("tuesday")[0]);
    run_test(async {
        let peers = start(dir.path(), &expected.secret).await;
        let peer = &peers[0];
        wait_for_adoption(peer).await;
        check(peer, &expected).await;

        let history = ctl(peer, &["site", "history", "blog.test"]);
        let rows = Vec::from_iter(history.lines().skip(1));
        assert_eq!(rows.len(), 2, "{history}");
        assert!(rows[0].starts_with("2 (live)"), "{history}");
        assert!(rows[0].contains(versions[1]) && rows[1].contains(versions[0]));
        assert_eq!(owners(peer, versions[0]).await, "operator site");
        for (cid, owner) in [(versions[1], "site"), (named, "name")] {
            assert_eq!(unpin(peer, cid).await.status, 200);
            assert_eq!(unpin(peer, cid).await.status, 409);
            assert_eq!(owners(peer, cid).await, owner);
        }

        // Nothing records whether the operator has also pinned the content of the request.
        let is_request = |id: &&String| expected.pins.iter().all(|pin| pin["cid"] != **id);
        let request = expected.requests.iter().find(is_request).unwrap();
        delete_request(peer, &format!("/pins/{request}")).await;
        assert_eq!(owners(peer, cids_of("requested")[0]).await, "");

        assert_eq!(unpin(peer, monday).await.status, 200);
        collect_until_gone(&peers, monday).await;
        let digest = Sha256::digest(cat(peer, tuesday).await);
        assert_eq!(format!("{digest:x}"), expected.files[tuesday]);
        assert_eq!(unpin(peer, tuesday).await.status, 200);
        let left = all_pins(peer).await;
        let left = Vec::from_iter(left.iter().map(|pin| pin["cid"].as_str().unwrap()));
        assert_eq!(left, [versions[0], versions[1], named]);
    });
}

/// Checks the records that the peers, the export and the backup of version 0.4.0 contain.
async fn check_records_of_0_4(peer: &Peer) {
    for (command, text) in [
        ("tenant show alice", "673 B of 1.0 MB"),
        ("tenant show bob", "(suspended)"),
        ("--tenant alice pin ls", "photo"),
        ("--tenant alice token ls", "laptop"),
        ("site history blog.test", "2 (live)"),
        ("name ls", "QmYRm3jYvRFABywzEznftAvpMqBMDWZuwWQCzkjsfFNPXQ"),
        ("deny ls", "//Qm"),
        (
            "catalog ls",
            "k51qzi5uqu5djva3sgflixta1fzv3n2hxzaf6dyic8sxqy6mty9xn1uv293xpz",
        ),
    ] {
        peer.wait_for_ctl(&Vec::from_iter(command.split(' ')), text)
            .await;
    }
}

async fn check_pages_of_0_4(peer: &Peer) {
    until_shown(peer, "alice.test/", "site of alice").await;
    until_shown(peer, "blog.test/", "second version").await;
}

#[test]
fn data_of_version_0_4_opens() {
    opens_whole("36a402d2");
}

#[test]
fn full_packs_and_block_files_open_in_place() {
    let dir = tempfile::tempdir().unwrap();
    let expected = extract_stored_peers("36a402d2-store", dir.path());
    let ipfs = dir.path().join("c0/ipfs");
    let packs = || {
        Vec::from_iter((0..4).map(|n| fs::read(ipfs.join(format!("packs/{n}/00000001"))).unwrap()))
    };
    let before = packs();
    run_test(async {
        for crashes in [true, false, true] {
            let peer = &mut start(dir.path(), &expected.secret).await[0];
            peer.wait_for_ctl(&["ipfs", "gc"], "").await;
            for (cid, digest) in &expected.files {
                assert_eq!(
                    format!("{:x}", Sha256::digest(cat(peer, cid).await)),
                    *digest
                );
            }
            peer.wait_for_ctl(&["verify", "--wait"], "Whole: 2 copies.\n")
                .await;
            if crashes {
                peer.kill();
            } else {
                assert_eq!(peer.stop().await, Some(0));
            }
        }
    });
    assert!(packs() == before && ipfs.join("index/0/checkpoint").exists());
}

#[test]
fn stored_tenants_previews_and_catalogs_keep_working() {
    let dir = tempfile::tempdir().unwrap();
    let expected = extract_stored_peers("36a402d2", dir.path());
    run_test(async {
        let peers = start(dir.path(), &expected.secret).await;
        for peer in &peers {
            check_records_of_0_4(peer).await;
            check_pages_of_0_4(peer).await;
            until_shown(peer, "pr-1.preview.blog.test/", "preview of blog").await;
        }
        let peer = &peers[0];
        peer.wait_for_ctl(&["verify", "--wait"], "Whole: ").await;
        let public = [
            "pin",
            "add",
            "--no-status",
            "--metadata=public=yes",
            "bafkqaaa",
        ];
        peer.wait_for_ctl(&public, "bafkqaaa").await;
        wait_until("a new publication", LIMIT, || async {
            let catalogs = get(peer, "/catalogs").await;
            (catalogs[0]["pins"] == 2).then_some(()).ok_or(catalogs)
        })
        .await;
    });
}

#[test]
fn only_a_quorum_denies_the_trash() {
    let dir = tempfile::tempdir().unwrap();
    let expected = extract_stored_peers("36a402d2", dir.path());
    // Without this member, the feature level stays.
    fs::remove_dir_all(dir.path().join("c2")).unwrap();
    run_test(async {
        let mut peers = start(dir.path(), &expected.secret).await;
        let port = peers[0].rest_port();
        let info: Value = read(port, "/trash/info").await.json().unwrap();
        assert_eq!(info["enabled"], false);
        peers[1].kill();
        let unknown = http::request(port, "GET", "/trash/info").await.unwrap();
        let text = unknown.text();
        assert!(unknown.status == 500 && text.contains("leader"), "{text}");
        let local = get(&peers[0], "/trash/info?consistency=local").await;
        assert_eq!(local["enabled"], false);
    });
}

#[test]
fn stored_token_still_acts_as_its_tenant() {
    let dir = tempfile::tempdir().unwrap();
    let expected = extract_stored_peers("36a402d2", dir.path());
    let alice = User(fs::read_to_string(dir.path().join("alice.token")).unwrap());
    let variables = [
        ("CLUSTER_SECRET", &*expected.secret),
        ("CLUSTER_API_BASICAUTHCREDENTIALS", LOGIN),
    ];
    run_test(async {
        let peers = start_with(dir.path(), &variables).await;
        alice.wait_for(&peers[0], "pin ls", "photo").await;
        let pins = alice.get(&peers[0], "/allocations").await;
        let names = Vec::from_iter(pins.iter().map(|pin| &pin["name"]));
        assert_eq!(names, ["shared", "photo"]);
    });
}

#[test]
fn export_and_backup_of_version_0_4_restore() {
    let dir = tempfile::tempdir().unwrap();
    let expected = extract_stored_peers("36a402d2", dir.path());
    let path = |name: &str| dir.path().join(name).display().to_string();
    run_test(async {
        let cluster = Cluster::start(with_gateways(3)).await;
        let peer = &cluster.peers[0];
        fs::copy(path("c0/names.key"), peer.dir.join("names.key")).unwrap();
        ctl(peer, &["import", "--wait", &path("export")]);
        check_records_of_0_4(peer).await;
        for (cid, digest) in &expected.files {
            let found = Sha256::digest(cat(peer, cid).await);
            assert_eq!(format!("{found:x}"), *digest);
        }
        check_pages_of_0_4(peer).await;
        drop(cluster);

        let cluster = Cluster::start(with_gateways(3)).await;
        let peer = &cluster.peers[0];
        fs::copy(path("c0/names.key"), peer.dir.join("names.key")).unwrap();
        ctl(peer, &["restore", &path("backup/pins.ndjson")]);
        check_records_of_0_4(peer).await;
        for cid in expected.files.keys() {
            read(peer.rest_port(), &format!("/allocations/{cid}")).await;
        }
    });
}

#[test]
fn data_of_version_0_2_opens() {
    opens_whole("86b8e19");
}

#[test]
fn data_of_version_0_1_opens() {
    opens_whole("d65216c");
}
