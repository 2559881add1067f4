//! Follows a catalog with the Kubo node of a volunteer, and publishes one from a Kubo node.

use std::{fs, time::Duration};

use ipfs_cluster_protocol::content::EMPTY_DIRECTORY;
use ipfs_cluster_tests::{Cluster, Follower, Setup, http, random_bytes, run_test, wait_until};
use serde_json::Value;

use crate::{
    kubo::KuboDaemon,
    origins::{add_file, ctl},
};

const NO_PINS: &str = "0 of 0 pins selected; 0 pinned (0 B)\n";

fn rpc(kubo: &KuboDaemon) -> String {
    format!("/ip4/127.0.0.1/tcp/{}", kubo.api_port())
}

/// Returns the sorted pins of a type, except the one of each new node.
fn pins(kubo: &KuboDaemon, kind: &str) -> Vec<String> {
    let list = kubo.run(&["pin", "ls", "--quiet", "--type", kind]);
    sorted(Vec::from_iter(
        list.lines().filter(|cid| *cid != EMPTY_DIRECTORY),
    ))
}

fn sorted(cids: Vec<&str>) -> Vec<String> {
    let mut cids = Vec::from_iter(cids.into_iter().map(str::to_owned));
    cids.sort();
    cids
}

pub(crate) fn share_kubo() {
    run_test(async {
        let setup = Setup::with_peers(1).with_env(
            "CLUSTER_EMBEDDED_GATEWAYLISTENMULTIADDRESS",
            "/ip4/127.0.0.1/tcp/0",
        );
        let (cluster, kubo) = (Cluster::start(setup).await, KuboDaemon::offline());
        let peer = &cluster.peers[0];
        let unlisted = add_file(&kubo, &peer.dir, &[]).0;
        let (earlier, bytes) = add_file(&kubo, &peer.dir, &[]);
        assert_eq!(http::add(peer.rest_port(), "name=a", &bytes).await, earlier);
        let (direct, bytes) = add_file(&kubo, &peer.dir, &["--pin=false"]);
        kubo.run(&["pin", "add", "--recursive=false", "--name=own", &direct]);
        http::add(peer.rest_port(), "name=a", &bytes).await;
        let new = http::add(peer.rest_port(), "name=a", &random_bytes(600_000)).await;
        let gateway = format!("--gateway=http://127.0.0.1:{}", peer.gateway_port());
        let select = |prefix: &str| {
            let _ = peer.ctl(&["catalog", "rm", "archive"]);
            let created = ctl(
                peer,
                &[
                    "catalog",
                    "create",
                    "archive",
                    "--name-prefix",
                    prefix,
                    &gateway,
                ],
            );
            created.lines().last().unwrap().to_owned()
        };

        let mut follower = Follower::default();
        follower.start(&[&select("a"), "--ipfs", &rpc(&kubo), "--keep-removed=0s"]);
        follower.until_pinned(&[&earlier, &direct, &new]).await;
        assert_eq!(
            pins(&kubo, "recursive"),
            sorted(vec![&unlisted, &earlier, &direct, &new])
        );
        select("none");
        follower.start(&[]);
        follower.until_status(NO_PINS).await;
        assert_eq!(pins(&kubo, "recursive"), sorted(vec![&unlisted, &earlier]));
        let named = kubo.run(&["pin", "ls", "--type=direct", "--names"]);
        assert_eq!(named.trim(), format!("{direct} direct own"));

        select("a");
        follower.start(&["--adopt"]);
        follower.until_pinned(&[&earlier, &direct, &new]).await;
        follower.kill();
        let export = peer.dir.join("export");
        let (code, text) = follower.run(&["--export", export.to_str().unwrap()]);
        assert!(code == 0 && text.starts_with("3 of 3 pins"), "{text}");
        // The user wants to keep a pin of the follower.
        kubo.run(&["pin", "add", &new]);
        select("none");
        follower.start(&[]);
        follower.until_status(NO_PINS).await;
        assert_eq!(pins(&kubo, "recursive"), sorted(vec![&unlisted, &new]));

        // The pins of another node are its user's, although the follower had the same ones.
        select("a");
        follower.start(&[]);
        follower.until_pinned(&[&earlier, &direct, &new]).await;
        let (other, file) = (KuboDaemon::offline(), peer.dir.join("file"));
        fs::write(&file, bytes).unwrap();
        other.run(&["add", "-Q", file.to_str().unwrap()]);
        select("none");
        follower.start(&["--ipfs", &rpc(&other)]);
        follower.until_status(NO_PINS).await;
        assert_eq!(pins(&other, "recursive"), [direct.as_str()]);
        drop(other);
        follower.until_status("problem: IPFS node").await;
    });
}

pub(crate) fn measure_migrated_pins() {
    run_test(async {
        let kubo = KuboDaemon::dht_server();
        let cluster = Cluster::start(Setup::with_peers(1).with_ipfs_node(0, &rpc(&kubo))).await;
        let peer = &cluster.peers[0];
        let cid = add_file(&kubo, &peer.dir, &[]).0;
        ctl(peer, &["pin", "add", "--wait", &cid]);
        let gateway = format!("--gateway=http://127.0.0.1:{}", kubo.gateway_port());
        let (_, created, notes) = peer.ctl(&["catalog", "create", "archive", "--all", &gateway]);
        assert!(notes.contains("until a peer has measured"), "{notes}");
        let address = created.lines().last().unwrap();
        let name = &address[address.find("/ipns/").unwrap()..];
        wait_until("size in the root", Duration::from_secs(120), || async {
            let resolved = kubo
                .command()
                .args(["name", "resolve", "--nocache", "--offline", name])
                .output();
            let path = String::from_utf8(resolved.unwrap().stdout).unwrap();
            let root = kubo
                .command()
                .args(["dag", "get", path.trim()])
                .output()
                .unwrap();
            let root: Value = serde_json::from_slice(&root.stdout).unwrap_or_default();
            let is_measured =
                root["title"] == "archive" && root["bytes"].as_u64() > Some(1_500_000);
            is_measured.then_some(()).ok_or(root)
        })
        .await;
        let mut follower = Follower::default();
        follower.start(&[address]);
        follower.until_pinned(&[&cid]).await;
    });
}
