//! Mutable files through the IPFS proxy. `peers/kubo_cli.rs` compares the commands with Kubo.

use std::{
    cell::{Cell, RefCell},
    time::Duration,
};

use futures::future::join_all;
use ipfs_cluster_tests::{
    Cluster, Peer, Setup, http, random_bytes, tenants::start_with_login, util::wait_until,
};
use serde_json::Value;

use crate::{get, id, run_test};

const LIMIT: Duration = Duration::from_secs(120);

fn setup(peers: usize, copies: &str) -> Setup {
    Setup::with_peers(peers)
        .with_env("CLUSTER_REPLICATIONFACTORMIN", copies)
        .with_env("CLUSTER_REPLICATIONFACTORMAX", copies)
}

/// Returns the body, or the error of the connection, the status or the trailer.
async fn call(port: u16, command: &str, data: &[u8]) -> Result<Vec<u8>, String> {
    let path = format!("/api/v0/{command}");
    let response = match command.starts_with("files/write") || command.starts_with("add") {
        true => http::upload(port, &path, data).await,
        false => http::request(port, "POST", &path).await,
    };
    let response = http::ok(response)?;
    match response.header("x-stream-error") {
        Some(error) if !error.is_empty() => Err(error.to_owned()),
        _ => Ok(response.body),
    }
}

async fn write(port: u16, path: &str, data: &[u8]) -> Result<Vec<u8>, String> {
    let command = format!("files/write?arg={path}&create=true&parents=true&truncate=true");
    call(port, &command, data).await
}

async fn read(peer: &Peer, path: &str) -> Result<Vec<u8>, String> {
    call(peer.proxy_port(), &format!("files/read?arg={path}"), &[]).await
}

async fn json(peer: &Peer, command: &str) -> Value {
    serde_json::from_slice(&call(peer.proxy_port(), command, &[]).await.unwrap()).unwrap()
}

#[track_caller]
fn ctl(peer: &Peer, arguments: &[&str]) -> String {
    let (code, output, error) = peer.ctl(arguments);
    assert_eq!(code, 0, "{arguments:?}: {output}{error}");
    output
}

/// Clients that write until they are stopped.
#[derive(Default)]
struct Writers {
    acknowledged: RefCell<Vec<String>>,
    is_stopped: Cell<bool>,
}

impl Writers {
    async fn run(&self, ports: &[u16], clients: usize) {
        let client = async |client: usize| {
            let mut pace = tokio::time::interval(Duration::from_millis(200));
            pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
            for n in (0..).take_while(|_| !self.is_stopped.get()) {
                let (path, port) = (format!("/{client}/{n}"), ports[(client + n) % ports.len()]);
                if write(port, &path, path.as_bytes()).await.is_ok() {
                    self.acknowledged.borrow_mut().push(path);
                }
                pace.tick().await;
            }
        };
        join_all((0..clients).map(client)).await;
    }

    async fn wait_for_more(&self) {
        let goal = self.acknowledged.borrow().len() + 32;
        wait_until("further writes", LIMIT, || async {
            let count = self.acknowledged.borrow().len();
            (count >= goal).then_some(()).ok_or(count)
        })
        .await;
    }

    async fn check(&self, peer: &Peer) {
        wait_until("a quorum", LIMIT, || {
            call(peer.proxy_port(), "files/stat?arg=/", &[])
        })
        .await;
        for paths in self.acknowledged.take().chunks(16) {
            let contents = join_all(paths.iter().map(|path| read(peer, path))).await;
            for (path, content) in paths.iter().zip(contents) {
                assert_eq!(content, Ok(path.clone().into_bytes()), "{path}");
            }
        }
    }
}

#[test]
fn sixteen_writers_lose_nothing_in_a_crash_a_drain_and_collections() {
    run_test(async {
        let mut cluster = Cluster::start(setup(3, "2")).await;
        let (writers, leader) = (Writers::default(), cluster.leader().await);
        let ports = Vec::from_iter(cluster.peers.iter().map(Peer::proxy_port));
        let other = (leader + 1) % 3;
        let faults = async {
            writers.wait_for_more().await;
            cluster.peers[leader].kill();
            writers.wait_for_more().await;
            let _ = call(ports[other], "repo/gc", &[]).await;
            cluster.restart(leader).await;
            writers.wait_for_more().await;
            let drained = id(&cluster, other);
            let peer = &cluster.peers[other];
            wait_until("the start of the drain", LIMIT, || async {
                http::ok(
                    peer.request("POST", &format!("/peers/{drained}/drain"))
                        .await,
                )
            })
            .await;
            wait_until("the end of the drain", LIMIT, || async {
                let pins = peer.request("GET", "/allocations").await.unwrap().text();
                (!pins.contains(&drained)).then_some(()).ok_or(pins)
            })
            .await;
            call(ports[other], "repo/gc", &[]).await.unwrap();
            writers.wait_for_more().await;
            writers.is_stopped.set(true);
        };
        tokio::join!(writers.run(&ports, 16), faults);
        call(ports[other], "repo/gc", &[]).await.unwrap();
        cluster.peers[other].kill();
        writers.check(&cluster.peers[leader]).await;
    });
}

#[test]
fn peer_leaves_a_busy_tree_that_all_peers_hold() {
    run_test(async {
        let cluster = Cluster::start(setup(3, "-1")).await;
        let (writers, peer) = (Writers::default(), &cluster.peers[0]);
        let removal = async {
            writers.wait_for_more().await;
            let leaving = id(&cluster, 2);
            let removed = peer.request("DELETE", &format!("/peers/{leaving}")).await;
            assert_eq!(removed.unwrap().status, 204);
            wait_until("the removal", LIMIT, || async {
                let peers = peer
                    .request("GET", "/peers")
                    .await
                    .unwrap()
                    .items()
                    .unwrap();
                (peers.len() == 2).then_some(()).ok_or(peers.len())
            })
            .await;
            writers.is_stopped.set(true);
        };
        let ports = [peer.proxy_port()];
        tokio::join!(writers.run(&ports, 8), removal);
        writers.check(peer).await;
    });
}

#[test]
fn concurrent_partial_writes_all_take_effect() {
    run_test(async {
        let cluster = Cluster::start(setup(2, "2")).await;
        let (peers, mut content) = (&cluster.peers, random_bytes(300_000));
        write(peers[0].proxy_port(), "/f", &content).await.unwrap();
        let change = async |n: usize| {
            let command = format!("files/write?arg=/f&offset={}", n * 1000);
            call(peers[n % 2].proxy_port(), &command, b"change")
                .await
                .unwrap()
        };
        join_all((0..6).map(change)).await;
        (0..6).for_each(|n| content[n * 1000..][..6].copy_from_slice(b"change"));
        assert!(read(&peers[1], "/f").await.unwrap() == content);
        wait_until("only the pin of the root", LIMIT, || async {
            let pins = peers[0]
                .request("GET", "/allocations")
                .await
                .unwrap()
                .items()
                .unwrap();
            (pins.len() == 1).then_some(()).ok_or(format!("{pins:?}"))
        })
        .await;
        assert_eq!(
            json(&peers[0], "pin/ls").await["Keys"],
            serde_json::json!({})
        );
    });
}

#[test]
fn versions_and_exports_bring_files_back() {
    run_test(async {
        let (old, new) = tokio::join!(Cluster::start(setup(1, "1")), Cluster::start(setup(1, "1")));
        let (peer, port) = (&old.peers[0], old.peers[0].proxy_port());
        call(port, "add?pin=false&to-files=/report", b"first")
            .await
            .unwrap();
        let first = json(peer, "files/flush").await["Cid"]
            .as_str()
            .unwrap()
            .to_owned();
        let refusal = peer.ctl(&["pin", "rm", &first]);
        assert!(refusal.0 != 0, "{refusal:?}");

        let local = peer.dir.join("local");
        std::fs::create_dir_all(local.join("directory")).unwrap();
        let other = ctl(peer, &["add", "-r", "-Q", local.to_str().unwrap()]);
        std::fs::write(local.join("file"), "other").unwrap();
        let saved = peer.ctl(&["folder", "save", local.to_str().unwrap(), "ipfs-files"]);
        assert!(saved.2.contains("files restore"), "{saved:?}");
        ctl(peer, &["files", "restore", other.trim()]);
        call(port, "repo/gc", &[]).await.unwrap();
        assert!(
            read(peer, "/report")
                .await
                .unwrap_err()
                .contains("does not exist")
        );
        assert_eq!(ctl(peer, &["cat", "ipfs-files@1/report"]), "first");
        ctl(peer, &["files", "restore", "ipfs-files@1"]);
        write(port, "/later", b"second").await.unwrap();

        let export = peer.dir.join("export");
        ctl(peer, &["export", export.to_str().unwrap()]);
        let peer = &new.peers[0];
        ctl(peer, &["import", "--wait", export.to_str().unwrap()]);
        assert_eq!(read(peer, "/report").await.unwrap(), b"first");
        write(peer.proxy_port(), "/third", b"third").await.unwrap();
        assert_eq!(read(peer, "/later").await.unwrap(), b"second");
        assert_eq!(get(peer, "/folders/ipfs-files").await["versions"], 4);

        let other = ctl(peer, &["add", "-r", "-Q", local.to_str().unwrap()]);
        let import = ["files", "import", other.trim()];
        let notes = peer.ctl(&import).2;
        let path = notes.split(' ').find(|word| word.starts_with("/imported-"));
        let removal = format!("files/rm?arg={}/file", path.unwrap());
        call(peer.proxy_port(), &removal, &[]).await.unwrap();
        let (code, _, notes) = peer.ctl(&import);
        assert!(code == 4 && notes.contains("has changed since"), "{notes}");
    });
}

#[test]
fn restore_keeps_the_tree_and_a_version_replaces_a_lost_root() {
    run_test(async {
        let mut cluster = Cluster::start(setup(3, "1")).await;
        let (peer, port) = (&cluster.peers[0], cluster.peers[0].proxy_port());
        let backup = peer.dir.join("backup");
        write(port, "/old", b"old").await.unwrap();
        ctl(peer, &["backup", backup.to_str().unwrap()]);
        write(port, "/new", b"new").await.unwrap();
        let restored = peer.ctl(&["restore", "--overwrite", backup.to_str().unwrap()]);
        assert!(restored.2.contains("files restore /ipfs/"), "{restored:?}");
        assert_eq!(read(peer, "/new").await.unwrap(), b"new");

        let root = json(peer, "files/flush").await["Cid"].clone();
        let pin = get(peer, &format!("/allocations/{}", root.as_str().unwrap())).await;
        let holder = (0..3)
            .find(|n| pin["allocations"][0] == id(&cluster, *n))
            .unwrap();
        let (other, spare) = ((holder + 1) % 3, peer.dir.join("spare"));
        std::fs::create_dir_all(&spare).unwrap();
        std::fs::write(spare.join("file"), "spare").unwrap();
        let spare = ctl(
            peer,
            &[
                "add",
                "-r",
                "-Q",
                "--rmin",
                "3",
                "--rmax",
                "3",
                spare.to_str().unwrap(),
            ],
        );
        cluster.peers[holder].kill();
        let peer = &cluster.peers[other];
        wait_until("a new root", LIMIT, || async {
            let path = format!("/files/restore?arg={}", spare.trim());
            http::ok(peer.request("POST", &path).await)
        })
        .await;
        assert_eq!(read(peer, "/file").await.unwrap(), b"spare");
    });
}

#[test]
fn links_share_their_claim_and_end_it_when_the_client_leaves() {
    run_test(async {
        let cluster = Cluster::start(setup(2, "2")).await;
        let (peer, port) = (&cluster.peers[0], cluster.peers[0].proxy_port());
        let added = call(port, "add?pin=false", b"same").await.unwrap();
        let cid = serde_json::from_slice::<Value>(&added).unwrap()["Hash"].clone();
        let copy = async |cid: &str, n: usize| {
            call(port, &format!("files/cp?arg=/ipfs/{cid}&arg=/{n}"), &[]).await
        };
        for copied in join_all((0..16).map(|n| copy(cid.as_str().unwrap(), n))).await {
            assert_eq!(copied, Ok(Vec::new()));
        }
        let missing = "QmRQP7EyNKfCvX4fP1a3JBSTqtB5mF5xUcvAHk9yZtNk1u";
        let has_pin = async |wanted: bool| {
            let pins = peer.request("GET", "/allocations").await.unwrap().text();
            (pins.contains(missing) == wanted).then_some(()).ok_or(pins)
        };
        tokio::select! {
            copied = copy(missing, 16) => panic!("{copied:?}"),
            () = wait_until("the claim", LIMIT, || has_pin(true)) => {}
        }
        wait_until("the end of the claim", LIMIT, || has_pin(false)).await;
    });
}

#[test]
fn write_fails_if_only_one_holder_stores_it() {
    run_test(async {
        let mut cluster = Cluster::start(setup(2, "-1")).await;
        assert_eq!(cluster.peers[1].stop().await, Some(0));
        cluster.peers[1].set_env("CLUSTER_EMBEDDED_STORAGEMAXBYTES", "3000000");
        cluster.restart(1).await;
        let (port, last) = (cluster.peers[0].proxy_port(), Cell::new(0));
        wait_until("a first write", LIMIT, || write(port, "/0", b"0")).await;
        while write(
            port,
            &format!("/{}", last.get() + 1),
            &random_bytes(100_000),
        )
        .await
        .is_ok()
        {
            assert!(
                last.replace(last.get() + 1) < 40,
                "acknowledged without space on the second peer"
            );
        }
        // A removal also passes in one batch with a refused write.
        let large = random_bytes(100_000);
        let (first, second, removed) = tokio::join!(
            write(port, "/a", &large),
            write(port, "/b", &large),
            call(port, "files/rm?arg=/1", &[])
        );
        let is_made = removed
            .as_ref()
            .err()
            .is_none_or(|error| error.contains("the change is made"));
        assert!(is_made, "{removed:?} {first:?} {second:?}");
        assert!(read(&cluster.peers[0], "/1").await.is_err());
    });
}

#[test]
fn no_command_hides_that_it_is_below_the_minimum_of_copies() {
    run_test(async {
        let mut cluster = Cluster::start(setup(2, "-1")).await;
        let port = cluster.peers[0].proxy_port();
        for path in ["/file", "/deep/file"] {
            write(port, path, b"file").await.unwrap();
        }
        assert_eq!(cluster.peers[1].stop().await, Some(0));
        let error = call(port, "files/rm?arg=/file&arg=/deep/file", &[])
            .await
            .unwrap_err();
        assert!(error.contains("the change is made"), "{error}");
        assert!(read(&cluster.peers[0], "/deep/file").await.is_err());
        let cid = http::ipfs_add(port, "pin=false", b"loose").await;
        for command in ["add".to_owned(), format!("pin/add?arg={cid}")] {
            let error = call(port, &command, b"added").await.unwrap_err();
            assert!(
                error.contains("only one peer has stored"),
                "{command}: {error}"
            );
        }
        let response = http::upload(port, "/api/v0/block/put?pin=true", b"block").await;
        assert!(http::ok(response).is_err_and(|error| error.contains("only one peer")));
    });
}

#[test]
fn claim_of_a_file_with_one_copy_ends_soon() {
    run_test(async {
        let setup = setup(2, "2").with_env("CLUSTER_REPLICATIONFACTORMIN", "1");
        let mut cluster = Cluster::start(setup).await;
        let port = cluster.peers[0].proxy_port();
        write(port, "/first", b"first").await.unwrap();
        cluster.peers[1].kill();
        write(port, "/large", &random_bytes(1_000_000))
            .await
            .unwrap();
        let peer = &cluster.peers[0];
        let stat = json(peer, "files/stat?arg=/large").await;
        let path = format!("/allocations/{}", stat["Hash"].as_str().unwrap());
        wait_until("the end of the claim", LIMIT, || async {
            let response = http::request(peer.rest_port(), "GET", &path).await.unwrap();
            (response.status == 404)
                .then_some(())
                .ok_or(response.text())
        })
        .await;
    });
}

#[test]
fn full_peer_still_removes_and_moves() {
    run_test(async {
        let setup = setup(1, "1").with_env("CLUSTER_EMBEDDED_STORAGEMAXBYTES", "3000000");
        let cluster = Cluster::start(setup).await;
        let (peer, count) = (&cluster.peers[0], Cell::new(0));
        wait_until("a full store", LIMIT, || async {
            let path = format!("/{}", count.replace(count.get() + 1));
            let written = write(peer.proxy_port(), &path, &random_bytes(100_000)).await;
            written.err().ok_or(path)
        })
        .await;
        for command in ["files/mv?arg=/0&arg=/moved", "files/rm?arg=/1"] {
            assert_eq!(call(peer.proxy_port(), command, &[]).await, Ok(Vec::new()));
        }
        assert_eq!(read(peer, "/moved").await.unwrap().len(), 100_000);
    });
}

#[test]
fn tenants_have_their_own_trees_within_their_quotas() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(2)).await;
        let (peer, port) = (&cluster.peers[0], cluster.peers[1].proxy_port());
        let alice = operator.tenant(peer, "alice", "--max-size 1MB");
        let reader = operator.token(peer, "reader --tenant alice --scope read");
        let post = async |user: &ipfs_cluster_tests::tenants::User, command: &str, body: &str| {
            user.call(port, &format!("POST /api/v0/{command}"), body)
                .await
        };
        // The WebUI imports a file this way.
        let added = post(&alice, "add?pin=false", &"x".repeat(700_000)).await;
        let cid = added.items().unwrap()[0]["Hash"]
            .as_str()
            .unwrap()
            .to_owned();
        let copied = post(&alice, &format!("files/cp?arg=/ipfs/{cid}&arg=/big"), "").await;
        assert_eq!(copied.status, 200, "{}", copied.text());

        assert_eq!(
            post(&reader, "files/read?arg=/big&count=2", "")
                .await
                .text(),
            "xx"
        );
        assert_eq!(post(&reader, "files/rm?arg=/big", "").await.status, 403);
        let listed = post(&operator, "files/ls", "")
            .await
            .json::<Value>()
            .unwrap();
        assert_eq!(listed["Entries"], Value::Null);
        let twice = post(&alice, "files/cp?arg=/big&arg=/again", "")
            .await
            .text();
        assert!(
            twice.contains("of 1.0 MB") || twice.contains("of 1 MB"),
            "{twice}"
        );

        let root = post(&alice, "files/flush", "")
            .await
            .json::<Value>()
            .unwrap();
        let command = format!(
            "files/cp?arg=/ipfs/{}&arg=/all",
            root["Cid"].as_str().unwrap()
        );
        assert_eq!(post(&alice, &command, "").await.text(), twice);

        let leaf = post(&alice, "block/put?pin=true", "more than one byte").await;
        let leaf = leaf.json::<Value>().unwrap()["Key"]
            .as_str()
            .unwrap()
            .to_owned();
        let understated = format!(
            r#"{{"Data":{{"/":{{"bytes":"CAE"}}}},"Links":[{{"Hash":{{"/":"{leaf}"}},"Name":"f","Tsize":1}}]}}"#
        );
        let node = post(&alice, "dag/put?pin=true&store-codec=dag-pb", &understated).await;
        let node = node.json::<Value>().unwrap()["Cid"]["/"]
            .as_str()
            .unwrap()
            .to_owned();
        let refusal = post(&alice, &format!("files/cp?arg=/ipfs/{node}&arg=/d"), "")
            .await
            .text();
        assert!(refusal.contains("wrong size"), "{refusal}");

        operator.ctl(peer, "tenant set alice --max-size 1kB");
        assert_eq!(post(&alice, "files/rm?arg=/big", "").await.text(), "");
        assert!(
            post(&alice, "files/stat?arg=/big", "")
                .await
                .text()
                .contains("does not exist")
        );
    });
}

#[test]
fn restored_root_of_a_tenant_outlasts_a_folder_with_the_same_content() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let alice = operator.tenant(peer, "alice", "--max-size 1MB");
        std::fs::create_dir(peer.dir.join("data")).unwrap();
        std::fs::write(peer.dir.join("data/log"), "text").unwrap();
        alice.ctl(peer, "folder save data photos");
        alice.ctl(peer, "files restore photos@1");
        operator.ctl(peer, "backup --content copy");
        let copy = peer.dir.join("copy");
        for (names, pins) in [(&["ipfs-files", "photos"][..], 1), (&["photos"], 0)] {
            let (cluster, operator) = start_with_login(Setup::with_peers(1)).await;
            let peer = &cluster.peers[0];
            let alice = operator.tenant(peer, "alice", "--max-size 1MB");
            for name in names {
                let restore = format!(
                    "--tenant alice restore --only-name {name} {}",
                    copy.display()
                );
                operator.ctl(peer, &restore);
            }
            alice.ctl(peer, "folder rm photos");
            let left = operator
                .get(peer, "/allocations?consistency=linearizable")
                .await;
            assert_eq!(left.len(), pins, "{left:?}");
        }
    });
}

#[test]
fn removal_frees_the_quota_for_the_next_write() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let alice = operator.tenant(peer, "alice", "--max-size 1MB");
        for letter in ["a", "b", "c"] {
            let content = letter.repeat(600_000);
            for command in ["files/write?arg=/f&create=true", "files/rm?arg=/f"] {
                let body = if command.contains("write") {
                    &*content
                } else {
                    ""
                };
                let request = format!("POST /api/v0/{command}");
                let response = alice.call(peer.proxy_port(), &request, body).await;
                assert_eq!((response.status, response.text()), (200, String::new()));
            }
        }
    });
}
