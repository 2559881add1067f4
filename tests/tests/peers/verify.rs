//! A bit flips in a block of Kubo, which serves the block without a check.

use std::time::Duration;

use ipfs_cluster_ipfs::{
    BlockSource,
    denylist::{Denylist, ENTRY_BY_POSITION, RuleList},
};
use ipfs_cluster_tests::{
    Cluster, Setup, binary, corrupt::flip_stored_bit, http, random_bytes, run_test, wait_until,
};

use crate::{
    kubo::KuboDaemon,
    lost_blocks::{delete_block_file, start, write_file},
};

pub(crate) fn repair_kubo() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let address = format!("/ip4/127.0.0.1/tcp/{}", kubo.api_port());
        let mut cluster = Cluster::start(Setup::with_peers(2).with_ipfs_node(1, &address)).await;
        let data = random_bytes(600_000);
        let query = "replication-min=1&replication-max=2";
        let cid = http::add(cluster.peers[0].rest_port(), query, &data).await;
        cluster.wait_for_status(0, &cid, "pinned", 2).await;
        flip_stored_bit(&kubo.repo().join("blocks"), &data[300_000..300_032]);

        let (peer, saved) = (&cluster.peers[1], cluster.peers[1].dir.join("saved"));
        let get = ["get", &cid, "-o", saved.to_str().unwrap()];
        let (code, out, err) = peer.ctl(&get);
        assert!(code != 0 && !saved.exists(), "{out} {err}");
        assert!((out + &err).contains("ipfs-cluster-ctl verify"), "{err}");

        // The damaged copy does not permit the release of the good one, also after a restart.
        let first = cluster.peers[0].addresses().id.clone();
        assert_eq!(cluster.peers[0].ctl(&["peers", "drain", &first]).0, 0);
        let lost = "unexpectedly_unpinned";
        cluster.wait_for_status(1, &cid, lost, 1).await;
        assert_eq!(cluster.peers[1].stop().await, Some(0));
        cluster.restart(1).await;
        cluster.wait_for_status(1, &cid, lost, 1).await;
        let status = cluster.wait_for_status(1, &cid, "pinned", 1).await;
        assert_eq!(status["peer_map"][&first]["status"], "pinned");

        let (code, out, err) = cluster.peers[0].ctl(&["verify", &cid]);
        assert!(
            code == 0 && out.contains("1 of them after a repair"),
            "{out} {err}"
        );
        let drained = cluster.peers[0].ctl(&["peers", "drain", &first, "--wait"]);
        assert_eq!(drained.0, 0, "{drained:?}");
        let read = kubo.command().args(["cat", "--offline", &cid]).output();
        assert!(read.unwrap().stdout == data);
        assert_eq!(cluster.peers[1].ctl(&get).0, 0);
        assert!(std::fs::read(&saved).unwrap() == data);
    });
}

/// The second node cannot get the content.
pub(crate) fn pending_minimum() {
    run_test(async {
        let nodes = [KuboDaemon::firewalled(), KuboDaemon::firewalled()];
        let cluster = start(2, &nodes).await;
        let (peer, (path, _)) = (&cluster.peers[0], write_file(&cluster.peers[0]));
        let cid = nodes[0].run(&["add", "-Q", &path]);
        for (minimum, expected) in [("--rmin=1", 0), ("--rmin=2", 4)] {
            let pin = ["pin", "add", "--no-status", minimum, "--rmax=2", &cid];
            assert_eq!(peer.ctl(&pin).0, 0);
            cluster.wait_for_status(0, &cid, "pinned", 1).await;
            for selection in ["--wait", &cid] {
                let (code, out, err) = peer.ctl(&["verify", selection]);
                assert_eq!(code, expected, "{minimum} {selection}: {out}{err}");
                assert_eq!(err.contains("too few copies"), code == 4, "{out}{err}");
            }
        }
    });
}

pub(crate) fn versions_without_node() {
    run_test(async {
        let nodes = [KuboDaemon::offline()];
        let cluster = start(1, &nodes).await;
        let (peer, data) = (&cluster.peers[0], cluster.peers[0].dir.join("data"));
        std::fs::create_dir(&data).unwrap();
        for night in ["1", "2"] {
            std::fs::write(data.join("log"), night).unwrap();
            let (_, saved, _) = peer.ctl(&["folder", "save", data.to_str().unwrap(), "logs"]);
            let root = saved.split_whitespace().last().unwrap();
            cluster.wait_for_status(0, root, "pinned", 1).await;
        }
        drop(nodes);
        peer.wait_for_ctl(&["overview"], "cannot reach its IPFS node")
            .await;
        let (_, _, note) = peer.ctl(&["folder", "set", "--keep", "1", "logs"]);
        assert!(note.contains("logs has 2 versions"), "{note}");
    });
}

pub(crate) fn killed_get() {
    run_test(async {
        let nodes = [KuboDaemon::offline()];
        let cluster = start(1, &nodes).await;
        let (peer, (path, data)) = (&cluster.peers[0], write_file(&cluster.peers[0]));
        let (cid, saved) = (nodes[0].run(&["add", "-Qw", &path]), peer.dir.join("saved"));
        delete_block_file(&nodes[0], &data[300_000..300_032]);
        let mut get = std::process::Command::new(binary::ctl());
        get.args(["--host", &peer.addresses().rest[0], "get", &cid, "-o"]);
        let mut get = get.arg(&saved).spawn().unwrap();
        let names = || {
            let entries = std::fs::read_dir(&saved).into_iter().flatten().flatten();
            Vec::from_iter(entries.map(|entry| entry.file_name().into_string().unwrap()))
        };
        wait_until("the start of the file", Duration::from_secs(60), || async {
            let has_begun = names().iter().any(|name| name.ends_with(".partial"));
            has_begun.then_some(()).ok_or("no file")
        })
        .await;
        get.kill().unwrap();
        get.wait().unwrap();
        assert!(
            names()
                .iter()
                .any(|name| name.starts_with("DOWNLOAD-INCOMPLETE"))
        );
    });
}

pub(crate) fn restore_dropped_block() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let address = format!("/ip4/127.0.0.1/tcp/{}", kubo.api_port());
        let cluster = Cluster::start(Setup::with_peers(1).with_ipfs_node(0, &address)).await;
        let (peer, data) = (&cluster.peers[0], random_bytes(600_000));
        let cid = http::add(peer.rest_port(), "", &data).await;
        flip_stored_bit(&kubo.repo().join("blocks"), &data[300_000..300_032]);
        // The cache of Kubo keeps the CID of the deleted block.
        let dropped = kubo.command().args(["repo", "verify", "--drop"]).output();
        assert!(format!("{dropped:?}").contains("1 removed"), "{dropped:?}");
        assert_eq!(http::add(peer.rest_port(), "", &data).await, cid);
        let read = kubo.command().args(["cat", "--offline", &cid]).output();
        assert!(read.unwrap().stdout == data);
    });
}

pub(crate) fn hash_paths() {
    run_test(async {
        let (kubo, dir) = (KuboDaemon::dht_server(), tempfile::tempdir().unwrap());
        let file = dir.path().join("name-of-the-entry");
        let path = file.to_str().unwrap();
        std::fs::write(&file, "text").unwrap();
        let entry = kubo.run(&["add", "-Q", "--cid-version=1", path]);
        let directory = kubo.run(&["add", "-Qw", "--cid-version=1", path]);
        // Most entries are in the inner blocks of this directory.
        for n in 0..200 {
            std::fs::write(dir.path().join(n.to_string()), "").unwrap();
        }
        let options = "add -Qr --cid-version=1 --max-directory-links=2 --max-hamt-fanout=8";
        let all = options.split(' ').chain(dir.path().to_str());
        let sharded = kubo.run(&Vec::from_iter(all));
        let encoded = kubo.run(&["cid", "format", "-b", "base64url", &directory]);
        let signatures = [serde_json::json!({"protected": "e30", "signature": "AA"})];
        let signed = serde_json::json!({"payload": &encoded[1..], "signatures": signatures});
        std::fs::write(&file, signed.to_string()).unwrap();
        let signed = kubo.run(&["dag", "put", "--store-codec=dag-jose", path]);
        let field = format!("/ipld/{directory}/Links/0/Hash");
        let name = kubo.run(&["name", "publish", "-Q", "--allow-offline", &field]);
        let paths = [
            format!("/ipfs/{directory}/name-of-the-entry"),
            format!("/ipfs/{sharded}/name-of-the-entry"),
            format!("/ipns/{name}"),
            format!("/ipfs/{signed}/link/name-of-the-entry"),
            format!("/ipld/{signed}/link/Links/0/Hash"),
            field,
        ];
        let node = kubo.client();
        for path in &paths {
            assert_eq!(node.resolve(path).await.unwrap().to_string(), entry);
        }
        let inside = node.resolve(&format!("/ipfs/{signed}/signatures")).await;
        assert!(inside.unwrap_err().to_string().contains("value within"));

        let denylist = Denylist::default();
        denylist.set_lists(vec![RuleList::parse("", b"/ipns/a.test").unwrap().into()]);
        let guarded = kubo.client().with_denylist(denylist.clone());
        for path in [&paths[2], &paths[4], &paths[5]] {
            let refused = guarded.resolve(path).await.unwrap_err().to_string();
            assert!(refused.contains(ENTRY_BY_POSITION), "{path}: {refused}");
            assert!(
                denylist.check_forwarded(&guarded, path).await.is_err(),
                "{path}"
            );
        }

        let large = format!(
            r#"{{"a":[{}0],"b":{{"/":"{entry}"}}}}"#,
            "0,".repeat(300_000)
        );
        std::fs::write(&file, large).unwrap();
        let large = kubo.run(&["dag", "put", path]);
        let found = node.resolve(&format!("/ipfs/{large}/b")).await;
        assert_eq!(found.unwrap().to_string(), entry);

        flip_stored_bit(&kubo.repo().join("blocks"), b"name-of-the-entry");
        for path in &paths {
            let error = node.resolve(path).await.unwrap_err().to_string();
            assert!(error.contains("does not match its hash"), "{path}: {error}");
        }
    });
}

pub(crate) fn report_unhashed_reads() {
    run_test(async {
        let nodes = [KuboDaemon::offline(), KuboDaemon::hashing()];
        let address = |n: usize| format!("/ip4/127.0.0.1/tcp/{}", nodes[n].api_port());
        let setup = Setup::with_peers(2).with_ipfs_node(0, &address(0));
        let cluster = Cluster::start(setup.with_ipfs_node(1, &address(1))).await;
        let (peer, data) = (&cluster.peers[1], random_bytes(1000));
        let cid = http::add(peer.rest_port(), "replication=2", &data).await;
        let step = "Datastore.HashOnRead true";
        let overview = peer.wait_for_ctl(&["overview"], step).await;
        assert_eq!(overview.matches(step).count(), 1, "{overview}");

        // With the setting, Kubo refuses the block itself, and the repair still works.
        flip_stored_bit(&nodes[1].repo().join("blocks"), &data[..32]);
        let proxy = format!("--api=/ip4/127.0.0.1/tcp/{}", peer.proxy_port());
        let cat = || nodes[1].command().args([&proxy, "cat", &cid]).output();
        let failed = cat().unwrap();
        assert!(!failed.status.success() && failed.stdout.is_empty());
        assert!(String::from_utf8_lossy(&failed.stderr).contains("ipfs-cluster-ctl verify"));
        let (_, out, err) = peer.ctl(&["cat", &cid]);
        assert!((out + &err).contains("ipfs-cluster-ctl verify"), "{err}");
        assert_eq!(peer.ctl(&["verify", &cid]).0, 0);
        assert!(cat().unwrap().stdout == data);
    });
}

/// Adds more entries than the peer reads at once.
fn add_files(kubo: &KuboDaemon, files: &std::path::Path, data: &[u8]) -> String {
    std::fs::create_dir_all(files.join("b")).unwrap();
    std::os::unix::fs::symlink("large", files.join("a")).unwrap();
    for name in (0..40).flat_map(|n| [format!("b/{n}"), format!("c{n}")]) {
        std::fs::write(files.join(&name), name).unwrap();
    }
    std::fs::write(files.join("large"), data).unwrap();
    std::fs::write(files.join("small"), "text of the small file").unwrap();
    kubo.run(&["add", "-Qr", files.to_str().unwrap()])
}

/// Each of these responses occupies a connection to Kubo while the peer repeats its read.
async fn read_at_once(proxy: u16, file: &str, data: &[u8]) {
    let path = format!("/api/v0/cat?arg={file}&length=300000");
    let burst = (0..200).map(|_| http::request(proxy, "POST", &path));
    for response in futures::future::join_all(burst).await {
        assert!(response.unwrap().body[..] == data[..300_000]);
    }
}

pub(crate) fn hash_reads_of_proxy() {
    run_test(async {
        let (kubo, dir) = (KuboDaemon::offline(), tempfile::tempdir().unwrap());
        // The setting has no effect before a restart.
        kubo.run(&["config", "--json", "Datastore.HashOnRead", "true"]);
        let address = format!("/ip4/127.0.0.1/tcp/{}", kubo.api_port());
        let cluster = Cluster::start(Setup::with_peers(1).with_ipfs_node(0, &address)).await;
        let (data, files) = (random_bytes(1_000_000), dir.path().join("files"));
        let root = add_files(&kubo, &files, &data);
        let (large, small) = (format!("{root}/large"), format!("{root}/small"));
        let lines = dir.path().join("lines");
        std::fs::write(&lines, format!("{large}\n")).unwrap();
        let run = |port: u16, arguments: &[&str]| {
            let _ = std::fs::remove_dir_all(dir.path().join("saved"));
            let mut command = kubo.command();
            command.arg(format!("--api=/ip4/127.0.0.1/tcp/{port}"));
            let input = std::fs::File::open(&lines).unwrap();
            command
                .current_dir(&dir)
                .stdin(input)
                .args(arguments)
                .output()
                .unwrap()
        };
        let proxy = cluster.peers[0].proxy_port();
        let reads: [&[&str]; 12] = [
            &["cat", &large],
            &["cat"],
            &["cat", "--offline", &small],
            &["get", &root, "-o", "saved"],
            &["get", "-aC", &root, "-o", "archive"],
            &["dag", "export", &root],
            &["dag", "get", &small],
            &["block", "get", &small],
            &["ls", &root],
            &["refs", "-r", &root],
            &["cat", "-l", "1000", &large],
            &["resolve", &small],
        ];
        for arguments in reads {
            let (own, passed) = (run(kubo.api_port(), arguments), run(proxy, arguments));
            assert!(passed.status.success(), "{arguments:?}");
            assert!(own.stdout == passed.stdout, "{arguments:?}");
        }

        read_at_once(proxy, &large, &data).await;

        for bytes in [&data[900_000..900_032], b"text of the small file"] {
            flip_stored_bit(&kubo.repo().join("blocks"), bytes);
        }
        let (damaged, whole) = reads.split_at(10);
        // Kubo hashes the blocks of an export itself.
        for arguments in damaged
            .iter()
            .filter(|arguments| !arguments.contains(&"export"))
        {
            let own = run(kubo.api_port(), arguments);
            assert!(own.status.success(), "Kubo fails: {arguments:?}");
            let failed = run(proxy, arguments);
            let text = [&failed.stdout[..], &failed.stderr]
                .map(String::from_utf8_lossy)
                .concat();
            assert!(!failed.status.success(), "proxy succeeds: {arguments:?}");
            assert!(
                text.contains("ipfs-cluster-ctl verify"),
                "{arguments:?}: {:?}",
                failed.stderr
            );
            assert!(arguments[0] != "cat" || data.starts_with(&failed.stdout));
        }
        for arguments in whole {
            assert!(run(proxy, arguments).status.success(), "{arguments:?}");
        }
    });
}

/// Kubo searches for the target of a corrupt link without an end, and takes a corrupt name for a missing file.
pub(crate) fn name_corrupt_links() {
    run_test(async {
        let (kubo, dir) = (KuboDaemon::offline(), tempfile::tempdir().unwrap());
        let address = format!("/ip4/127.0.0.1/tcp/{}", kubo.api_port());
        let cluster = Cluster::start(Setup::with_peers(1).with_ipfs_node(0, &address)).await;
        let files = dir.path().join("files");
        let root = add_files(&kubo, &files, b"text");
        let linked = kubo.run(&["add", "-Q", files.join("b/7").to_str().unwrap()]);
        let linked: ipfs_cluster_protocol::id::Cid = linked.parse().unwrap();
        let proxy = format!("--api=/ip4/127.0.0.1/tcp/{}", cluster.peers[0].proxy_port());
        let (inner, small) = (format!("{root}/b/7"), format!("{root}/small"));
        for (damaged, command, path) in [
            (Some(linked.0.hash().digest()), "cat", &inner),
            (None, "get", &root),
            (None, "--offline refs -r", &root),
            (Some(b"small\x18"), "cat", &small),
        ] {
            if let Some(bytes) = damaged {
                flip_stored_bit(&kubo.repo().join("blocks"), bytes);
            }
            let mut read = kubo.command();
            read.current_dir(&dir).args([&proxy, "--timeout=30s"]);
            let failed = read.args(command.split(' ')).arg(path).output().unwrap();
            let error = String::from_utf8_lossy(&failed.stderr);
            assert!(error.contains("does not match its hash"), "{path}: {error}");
            if command.contains("refs") {
                // Scripts ignore the trailer.
                let refs = format!("/api/v0/refs?arg={root}&recursive=true&offline=true");
                let response = http::request(cluster.peers[0].proxy_port(), "POST", &refs).await;
                let body = String::from_utf8(response.unwrap().body).unwrap();
                let last: serde_json::Value = body.lines().last().unwrap().parse().unwrap();
                assert!(last["Err"].to_string().contains("does not match"), "{body}");
            }
        }
    });
}
