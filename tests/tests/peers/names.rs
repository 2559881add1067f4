//! Exchanges IPNS names with Kubo, and refuses it denied blocks.

use std::{fs, time::Duration};

use ipfs_cluster_ipfs::IpfsNode;
use ipfs_cluster_tests::{Cluster, Peer, Setup, http, wait_until};

use crate::{kubo::KuboDaemon, run_test};

const LIMIT: Duration = Duration::from_secs(120);
/// Library that shifts the wall clock of a process. The link exists only together with Kubo.
pub(crate) const FAKETIME: &str = "target/peers/faketime.so";

/// Runs `ipfs`. Returns its output, or its error.
fn ipfs(kubo: &KuboDaemon, args: &[&str]) -> Result<String, String> {
    let output = kubo.command().args(args).output().unwrap();
    let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
    match output.status.success() {
        true => Ok(text(&output.stdout)),
        false => Err(text(&output.stderr)),
    }
}

fn ctl(peer: &Peer, args: &[&str]) -> String {
    let (code, out, err) = peer.ctl(args);
    assert_eq!(code, 0, "{args:?}: {out}{err}");
    out.trim().to_owned()
}

async fn address(kubo: &KuboDaemon) -> String {
    kubo.client().id().await.unwrap().addresses.remove(0)
}

/// Returns peers with gateways in the DHT of a server.
async fn in_dht(peers: usize, server: &KuboDaemon) -> Setup {
    let bootstrap = address(server).await;
    let settings = [
        ("GATEWAYLISTENMULTIADDRESS", "/ip4/127.0.0.1/tcp/0"),
        ("ROUTING_TYPE", "dhtclient"),
        ("ROUTING_LOOPBACKADDRESSESONLANDHT", "true"),
        ("SWARM_ADDRFILTERS", ""),
        ("BOOTSTRAP", &bootstrap),
    ];
    let set =
        |setup: Setup, (key, value)| setup.with_env(&format!("CLUSTER_EMBEDDED_{key}"), value);
    settings.into_iter().fold(Setup::with_peers(peers), set)
}

/// Starts a second server of the DHT.
async fn connected_to(server: &KuboDaemon) -> KuboDaemon {
    let kubo = KuboDaemon::dht_server();
    ipfs(&kubo, &["swarm", "connect", &address(server).await]).unwrap();
    kubo
}

async fn until_resolved(kubo: &KuboDaemon, name: &str, target: &str) {
    wait_until("record in the DHT", LIMIT, || async {
        let found = ipfs(
            kubo,
            &["name", "resolve", "--nocache", "--dht-timeout=5s", name],
        )?;
        (found == target).then_some(()).ok_or(found)
    })
    .await;
}

/// The clocks of the peers start 49 hours early, so that Kubo needs no shifted clock.
pub(crate) fn name_outlives_peer_and_record() {
    run_test(async {
        let (server, dir) = (KuboDaemon::dht_server(), tempfile::tempdir().unwrap());
        let clock = dir.path().join("clock");
        fs::write(&clock, "-49h").unwrap();
        let library = ipfs_cluster_tests::util::repository().join(FAKETIME);
        let setup = in_dht(3, &server).await;
        let setup = setup
            .with_env("LD_PRELOAD", library.to_str().unwrap())
            .with_env("FAKETIME_TIMESTAMP_FILE", clock.to_str().unwrap())
            .with_env("FAKETIME_CACHE_DURATION", "1")
            .with_env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        let mut cluster = Cluster::start(setup).await;
        let leader = cluster.leader().await;
        let peer = &mut cluster.peers[leader];
        let cid = http::add(peer.rest_port(), "", b"still here").await;
        let name = ctl(peer, &["key", "gen", "blog"]);
        ctl(
            peer,
            &["name", "publish", "--key=blog", "--lifetime=48h", &cid],
        );
        peer.kill();
        fs::remove_dir_all(&peer.dir).unwrap();
        ipfs(&server, &["name", "resolve", "--dht-timeout=1s", &name]).unwrap_err();

        fs::write(dir.path().join("new"), "+0").unwrap();
        fs::rename(dir.path().join("new"), clock).unwrap();
        until_resolved(&connected_to(&server).await, &name, &format!("/ipfs/{cid}")).await;
    });
}

pub(crate) fn keep_and_take_over_name_of_kubo() {
    run_test(async {
        let (server, dir) = (KuboDaemon::dht_server(), tempfile::tempdir().unwrap());
        let home = connected_to(&server).await;
        let cluster = Cluster::start(in_dht(1, &server).await).await;
        let peer = &cluster.peers[0];
        let first = format!("/ipfs/{}", http::add(peer.rest_port(), "", b"first").await);
        let name = ipfs(&home, &["key", "gen", "blog"]).unwrap();
        let publish = [
            "name",
            "publish",
            "-k",
            "blog",
            "--resolve=false",
            "--sequence=57",
            &first,
        ];
        wait_until("publication", LIMIT, || async { ipfs(&home, &publish) }).await;
        peer.wait_for_ctl(&["name", "resolve", &name], &first).await;
        let path = format!("/ipns/{name}");
        let page = async || {
            http::request(peer.gateway_port(), "GET", &path)
                .await
                .unwrap()
        };
        assert_eq!(page().await.status, 404);
        ctl(peer, &["name", "keep", &name]);
        assert_eq!(page().await.text(), "first");

        let key = dir.path().join("blog.pem");
        let key = key.to_str().unwrap();
        ipfs(
            &home,
            &[
                "key",
                "export",
                "blog",
                "-f",
                "pem-pkcs8-cleartext",
                "-o",
                key,
            ],
        )
        .unwrap();
        drop(home);
        ctl(peer, &["name", "rm", &name]);
        assert_eq!(ctl(peer, &["key", "import", "blog", key]), name);
        ctl(
            peer,
            &["name", "publish", "--key=blog", "--force", "bafkqaaa"],
        );
        assert!(ctl(peer, &["name", "ls"]).contains(" 58 "));
        until_resolved(&server, &name, "/ipfs/bafkqaaa").await;
    });
}

pub(crate) fn commands_work_through_proxy() {
    run_test(async {
        let (kubo, dir) = (KuboDaemon::offline(), tempfile::tempdir().unwrap());
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let api = format!("--api=/ip4/127.0.0.1/tcp/{}", cluster.peers[0].proxy_port());
        let proxy = |line: &str| {
            let args: Vec<&str> = [&*api].into_iter().chain(line.split(' ')).collect();
            ipfs(&kubo, &args).unwrap_or_else(|error| error)
        };
        let file = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
        let (key, record) = (file("key"), file("record"));
        let rsa = ipfs(&kubo, &["key", "gen", "--type=rsa", "old"]).unwrap();
        ipfs(&kubo, &["key", "export", "old", "-o", &key]).unwrap();
        assert_eq!(proxy(&format!("key import old {key}")), rsa);
        let name = proxy("key gen blog");
        let published = format!("Published to {name}: /ipfs/bafkqaaa");
        assert_eq!(proxy("name publish -k blog --ttl=1m bafkqaaa"), published);
        assert_eq!(proxy(&format!("name publish -Q -k old /ipns/{name}")), rsa);
        assert_eq!(proxy(&format!("name resolve {rsa}")), "/ipfs/bafkqaaa");
        let once = proxy(&format!("name resolve -r=false /ipns/{rsa}"));
        assert_eq!(once, format!("/ipns/{name}"));
        proxy("name publish /ipfs/bafkqaaa");
        assert_eq!(proxy("name resolve"), "/ipfs/bafkqaaa");
        assert_eq!(proxy("key list"), "blog\nold\nself");
        assert!(proxy("key rename old blog").contains("already exists"));
        assert_eq!(
            proxy("key rename blog news"),
            format!("Key {name} renamed to news")
        );
        assert!(proxy("key list -l --ipns-base=b58mh").starts_with("12D3"));

        let signed = kubo.command().args([&api, "name", "get", &rsa]).output();
        fs::write(&record, signed.unwrap().stdout).unwrap();
        let inspected = ipfs(&kubo, &["name", "inspect", "--verify", &rsa, &record]).unwrap();
        assert!(inspected.contains("Valid: true"), "{inspected}");
        assert_eq!(proxy("key rm old"), "old");
        assert!(proxy(&format!("name resolve {rsa}")).contains("could not resolve name"));
        proxy(&format!("name put {rsa} {record}"));
        assert_eq!(proxy(&format!("name resolve {rsa}")), "/ipfs/bafkqaaa");
    });
}

pub(crate) fn peer_with_kubo_has_names_and_rules() {
    run_test(async {
        let server = KuboDaemon::dht_server();
        let node = connected_to(&server).await;
        let address = format!("/ip4/127.0.0.1/tcp/{}", node.api_port());
        let cluster = Cluster::start(Setup::with_peers(1).with_ipfs_node(0, &address)).await;
        let peer = &cluster.peers[0];
        let cid = http::add(peer.rest_port(), "", b"text").await;
        let name = ctl(peer, &["key", "gen", "blog"]);
        ctl(peer, &["name", "publish", "--key=blog", &cid]);
        until_resolved(&server, &name, &format!("/ipfs/{cid}")).await;
        let foreign = ipfs(&server, &["name", "publish", "-Q", "bafkqaaa"]).unwrap();
        assert_eq!(ctl(peer, &["name", "resolve", &foreign]), "/ipfs/bafkqaaa");

        let api = format!("--api=/ip4/127.0.0.1/tcp/{}", peer.proxy_port());
        assert_eq!(ipfs(&node, &[&api, "key", "list"]).unwrap(), "self");
        ctl(peer, &["deny", "add", &cid]);
        assert!(
            ipfs(&node, &[&api, "cat", &cid])
                .unwrap_err()
                .contains("denied by")
        );
        ipfs(&node, &["files", "cp", &format!("/ipfs/{cid}"), "/a"]).unwrap();
        let directory = ipfs(&node, &["files", "stat", "--hash", "/"]).unwrap();
        let path = format!("/ipfs/{directory}/a");
        let refusal = ipfs(&node, &[&api, "cat", &path]).unwrap_err();
        assert!(refusal.contains("denied by"), "{refusal}");
        assert!(peer.ctl(&["cat", &path]).2.contains("denied by"));
        assert_eq!(peer.ctl(&["deny", "check", &path]).0, 4);
        assert_all_forms_are_checked(peer, &node, &directory, &cid).await;
    });
}

/// `directory` is the root of the mutable files. Its only entry `a` is the denied file.
async fn assert_all_forms_are_checked(
    peer: &Peer,
    node: &KuboDaemon,
    directory: &str,
    denied: &str,
) {
    let allowed = http::add(peer.rest_port(), "", b"public").await;
    let port = peer.proxy_port();
    let post = async |command: &str| {
        let response = http::request(port, "POST", &format!("/api/v0/{command}")).await;
        response.unwrap().text()
    };
    let post_form = async |command: &str, lines: &str| {
        let response = http::upload(port, &format!("/api/v0/{command}"), lines.as_bytes()).await;
        response.unwrap().text()
    };
    for cid in [denied, &allowed] {
        let copied = post(&format!("files/cp?arg=/ipfs/{cid}&arg=/b")).await;
        for text in [
            post(&format!("cat/{cid}")).await,
            post(&format!("%63at?arg={cid}")).await,
            post_form("cat", cid).await,
            post_form("block/get", cid).await,
            copied + &post("files/read?arg=/b").await,
        ] {
            let expected = if cid == denied { "denied by" } else { "public" };
            assert!(text.contains(expected), "{text}");
        }
    }
    let both = format!("{allowed}\n{denied}");
    assert!(post_form("cat", &both).await.contains("denied by"));
    let by_position = format!("/ipld/{directory}/Links/0/Hash");
    for (command, expected) in [
        (&*format!("cat?arg={by_position}"), "denied by"),
        (&format!("dag/get?arg={by_position}"), "denied by"),
        ("files/read?arg=/../a", "denied by"),
        ("files/cp?arg=/a&arg=/c", "denied by"),
        ("files/read?arg=/none", "does not exist"),
        (&format!("cat?arg={directory}/none"), "no link named"),
        ("cat?arg=%E9", "cannot check"),
        ("cat?arg=unknown", "cannot check"),
        ("refs/local", "Ref"),
    ] {
        let text = post(command).await;
        assert!(text.contains(expected), "{command}: {text}");
    }
    let name = node.run(&["name", "publish", "-Q", "--allow-offline", &by_position]);
    let (_, out, error) = peer.ctl(&["pin", "add", &format!("/ipns/{name}")]);
    assert!((out + &error).contains("denied by"), "{error}");
    assert!(peer.ctl(&["cat", &by_position]).2.contains("denied by"));
    assert_eq!(peer.ctl(&["deny", "check", &by_position]).0, 4);
    assert_eq!(post("files/rm?arg=/a").await, "");

    // Only Kubo has this key.
    let publish = ["name", "publish", "-Q", "--allow-offline", directory];
    let name = ipfs(node, &publish).unwrap();
    let text = post(&format!("cat?arg=/ipns/{name}/a")).await;
    assert!(text.contains("denied by"), "{text}");
}

pub(crate) fn bitswap_refuses_denied_blocks() {
    run_test(async {
        let (kubo, cluster) = (
            KuboDaemon::offline(),
            Cluster::start(Setup::with_peers(1)).await,
        );
        let peer = &cluster.peers[0];
        let denied = http::add(peer.rest_port(), "", b"denied").await;
        let allowed = http::add(peer.rest_port(), "", b"public").await;
        ctl(peer, &["deny", "add", &denied]);
        let id = http::ok(peer.request("GET", "/id").await).unwrap();
        let id: serde_json::Value = id.json().unwrap();
        let address = id["ipfs"]["addresses"][0].as_str().unwrap();
        ipfs(&kubo, &["swarm", "connect", address]).unwrap();
        assert_eq!(ipfs(&kubo, &["cat", &allowed]).unwrap(), "public");
        ipfs(&kubo, &["--timeout=3s", "cat", &denied]).unwrap_err();
        ctl(peer, &["deny", "rm", &denied]);
        assert_eq!(
            ipfs(&kubo, &["--timeout=1m", "cat", &denied]).unwrap(),
            "denied"
        );
    });
}
