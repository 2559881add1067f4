//! Uploads that send only the missing blocks.

use std::{cell::Cell, fs, os::unix::fs::symlink};

use futures::{FutureExt, StreamExt, stream};
use ipfs_cluster_ctl::client::{
    Client, Error, ExactEntry, Target,
    upload::{FileCache, FileProblem, UploadEvent, UploadGoal, UploadJob},
};
use ipfs_cluster_protocol::{
    api::{add::AddParams, folder::VersionOptions},
    content::{car::section, options::ImportOptions},
};
use ipfs_cluster_tests::{
    Cluster, Peer, Setup, binary::run_ctl, import_file, random_bytes, tenants::start_with_login,
    wait_until,
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::spawn_blocking,
};

use super::{used_bytes, write, write_data};
use crate::{cat, run_test, sites::LIMIT};

fn client(peer: &Peer) -> Client {
    Client::new(vec![Target::parse(&peer.addresses().rest[0]).unwrap()]).unwrap()
}

fn entry(peer: &Peer, name: &str) -> ExactEntry {
    let path = peer.dir.join(name);
    ExactEntry::file(name, path.clone(), &fs::metadata(path).unwrap())
}

#[test]
fn output_equals_that_of_one_request() {
    run_test(async {
        let (cluster, user) = start_with_login(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        write(peer, "data/twin", write_data(peer));
        write(peer, "data/a/empty", "");
        write(peer, "data/zeros", vec![0; 1 << 20]);
        symlink("twin", peer.dir.join("data/link")).unwrap();
        for flags in [
            "-r",
            "-r -w --preserve-mtime",
            "-r --inline --inline-limit 99 --cid-version 1",
            "-r -t -s buzhash --max-directory-links 2",
        ] {
            let [steps, whole] = ["", " --no-pin"]
                .map(|more| user.ctl(peer, &format!("--enc json add {flags}{more} data")));
            assert_eq!(steps, whole, "{flags}");
        }
    });
}

#[test]
fn tenant_sees_only_its_blocks_and_pays_for_its_lease() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(2)).await;
        let (peer, port) = (&cluster.peers[0], cluster.peers[1].rest_port());
        let (alice, bob) = (
            operator.tenant(peer, "alice", "--max-size 3MB"),
            operator.tenant(peer, "bob", ""),
        );
        let (root, blocks) = import_file(&write_data(peer).into(), &ImportOptions::default());
        bob.ctl(peer, "add --wait data/films/video");
        let cids = json!(Vec::from_iter(blocks.iter().map(|block| block.cid)));
        let start = json!({"sample": cids}).to_string();
        let lease: Value = alice
            .call(peer.rest_port(), "POST /uploads?name=video", &start)
            .await
            .json()
            .unwrap();
        assert_eq!(lease["is_new"], true);
        // The other peer forwards the steps.
        let [missing, put, finish] = ["missing", "blocks", "finish"]
            .map(|step| format!("POST /uploads/{}/{step}", lease["id"].as_str().unwrap()));
        let end = |size| json!({"root": root.cid, "size": size}).to_string();
        assert_eq!(bob.call(port, &missing, "[]").await.status, 404);
        for (left, block) in blocks.iter().enumerate().rev() {
            let positions: Vec<usize> = alice
                .call(port, &missing, &cids.to_string())
                .await
                .json()
                .unwrap();
            assert_eq!(positions, Vec::from_iter(0..=left));
            assert_eq!(
                alice.call(port, &finish, &end(root.dag_size)).await.status,
                412
            );
            assert_eq!(
                alice
                    .try_call(port, &put, &section(&block.cid, &block.data))
                    .await
                    .unwrap()
                    .status,
                204
            );
        }
        write(peer, "other", random_bytes(1_500_000));
        alice.refused(peer, "add other", "for uploads in transit");
        let resumed: Value = alice
            .call(port, "POST /uploads?name=video", r#"{"resume":true}"#)
            .await
            .json()
            .unwrap();
        let finish = format!("POST /uploads/{}/finish", resumed["id"].as_str().unwrap());
        for (size, status) in [(1, 412), (root.dag_size, 200), (root.dag_size, 200)] {
            assert_eq!(alice.call(port, &finish, &end(size)).await.status, status);
        }
        assert_eq!(used_bytes(&alice, peer).await, root.dag_size);
    });
}

#[test]
fn lease_of_a_tenant_ends_with_its_base() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(1)).await;
        let (peer, port) = (&cluster.peers[0], cluster.peers[0].rest_port());
        let alice = operator.tenant(peer, "alice", "--max-size 3MB");
        write_data(peer);
        alice.ctl(peer, "folder save data photos");
        let lease = alice.call(port, "POST /uploads?folder=photos", "{}").await;
        let lease: Value = lease.json().unwrap();
        let renew = format!("POST /uploads/{}/missing", lease["id"].as_str().unwrap());
        assert_eq!(alice.call(port, &renew, "[]").await.status, 200);
        alice.ctl(peer, "folder rm photos");
        wait_until("the end of the lease", LIMIT, || async {
            let status = alice.call(port, &renew, "[]").await.status;
            (status == 404).then_some(()).ok_or(status)
        })
        .await;
    });
}

#[test]
fn interrupted_upload_continues_after_a_collection() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, video) = (&cluster.peers[0], random_bytes(60_000_000));
        let (client, names) = (client(peer), ["data/a", "data/b"]);
        write(peer, names[0], &video);
        write(peer, names[1], "b");
        let job = || {
            UploadJob::new(
                names.map(|name| entry(peer, name)).into(),
                AddParams::default(),
                UploadGoal::Pin,
            )
        };
        let mut interrupt = |event| match event {
            UploadEvent::Added(_) => Err(Error::Upload("cut".into())),
            _ => Ok(()),
        };
        client.upload(job(), &mut interrupt).await.unwrap_err();
        client.gc(false).await.unwrap();
        let report = client.upload(job(), &mut |_| Ok(())).await.unwrap();
        // Four offers of 8 MiB can wait in the client.
        assert!(report.sent_bytes < 40_000_000, "{report:?}");
        assert!(cat(peer, &format!("{}/a", report.root)).await == video);
    });
}

#[test]
fn files_that_change_or_vanish_during_a_run_are_named() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, names) = (&cluster.peers[0], ["data/a", "data/b", "data/c"]);
        names.iter().for_each(|name| write(peer, name, "old"));
        let goal = UploadGoal::Folder("photos".into(), VersionOptions::default());
        let job = UploadJob::new(
            names.map(|name| entry(peer, name)).into(),
            AddParams::default(),
            goal,
        );
        write(peer, "data/a", "longer");
        fs::remove_file(peer.dir.join("data/b")).unwrap();
        let (client, mut problems) = (client(peer), Vec::new());
        let mut collect = |event| {
            if let UploadEvent::Problem(path, problem) = event {
                problems.push((path, problem));
            }
            Ok(())
        };
        client.upload(job, &mut collect).await.unwrap();
        assert_eq!(
            problems,
            [
                (peer.dir.join("data/a"), FileProblem::Changed),
                (peer.dir.join("data/b"), FileProblem::Vanished)
            ]
        );
        assert!(
            client
                .folder("photos")
                .await
                .unwrap()
                .unwrap()
                .newest
                .incomplete
        );
    });
}

/// Runs a command through a proxy, which acts before it passes on the first request with this start.
async fn ctl_with_pause(
    peer: &Peer,
    args: &[&str],
    start: &str,
    action: impl FnOnce(),
) -> (i32, String, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let host = listener.local_addr().unwrap().to_string();
    let args = Vec::from_iter(args.iter().map(ToString::to_string));
    let command =
        spawn_blocking(move || run_ctl(&host, &Vec::from_iter(args.iter().map(String::as_str))));
    let action = Cell::new(Some(action));
    let relay = async |mut client: TcpStream| {
        let mut server = TcpStream::connect(("127.0.0.1", peer.rest_port())).await?;
        let ((mut requests, mut to_client), (mut responses, mut to_server)) =
            (client.split(), server.split());
        let forward = async {
            let mut bytes = vec![0; 65_536];
            while let count @ 1.. = requests.read(&mut bytes).await? {
                if bytes.starts_with(start.as_bytes())
                    && let Some(action) = action.take()
                {
                    action();
                }
                to_server.write_all(&bytes[..count]).await?;
            }
            to_server.shutdown().await
        };
        tokio::try_join!(forward, tokio::io::copy(&mut responses, &mut to_client))
    };
    let clients = stream::unfold(listener, async |it| Some((it.accept().await.ok()?.0, it)));
    tokio::select! {
        result = command => result.unwrap(),
        () = clients.for_each_concurrent(None, |client| relay(client).map(drop)) => panic!("no proxy"),
    }
}

#[test]
fn add_and_deploy_name_files_that_change_after_the_listing() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let (at, data) = (|name| peer.dir.join(name), peer.dir.join("data"));
        let data = data.to_str().unwrap();
        // These flags cause a request between the listing and the reads.
        let add = ["add", "-rQ", "--name=logs", data];
        let deploy = ["site", "deploy", "--message=logs", data, "example.org"];
        for size in [10, 2 << 20] {
            for (change, codes, text) in [
                ("rotate", [4, 1], "data/log was replaced"),
                ("remove", [1, 1], "data/log vanished"),
                ("write", [0, 0], "data/log changed"),
            ] {
                for (args, expected) in [&add[..], &deploy].into_iter().zip(codes) {
                    write(peer, "data/index.html", random_bytes(size));
                    write(peer, "data/log", "old");
                    let versions = || peer.ctl(&["site", "history", "example.org"]).1;
                    let before = versions().lines().count();
                    let act = || {
                        if change != "write" {
                            fs::rename(at("data/log"), at("log.1")).unwrap();
                        }
                        if change != "remove" {
                            write(peer, "data/log", "newer");
                        }
                    };
                    let (code, out, err) = ctl_with_pause(peer, args, "", act).await;
                    let said = format!("{args:?}: {out}{err}");
                    assert!(code == expected && err.contains(text), "{code} {said}");
                    let has_switched = versions().lines().count() > before;
                    assert_eq!(has_switched, args == deploy && code == 0, "{said}");
                }
            }
        }
    });
}

/// Lets another run change a file, add one, and save them first.
#[test]
fn overtaken_run_ends_no_version_and_saves_again() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let data = peer.dir.join("data").display().to_string();
        write(peer, "data/old", "old");
        let [save, other] = [
            ("--keep=1", "--metadata=by=slow"),
            ("--keep=3", "--metadata=by=other"),
        ]
        .map(|(keep, by)| ["folder", "save", keep, by, &data, "photos"]);
        let overtake = || {
            write(peer, "data/old", "changed");
            write(peer, "data/new", "new");
            assert_eq!(peer.ctl(&other).0, 0);
        };
        let (code, out, err) = ctl_with_pause(peer, &save, "POST /uploads", overtake).await;
        assert!(code == 0 && out.starts_with("saved photos@3"), "{out}{err}");
        assert!(err.contains("photos@2 may be outdated"), "{err}");
        assert_eq!(peer.ctl(&["cat", "photos/new"]).1, "new");
        assert!(
            err.contains("does not have the requested retention"),
            "{err}"
        );
        assert!(err.contains("metadata than requested"), "{err}");
        assert!(err.contains("3 versions, and keeps the newest 3"), "{err}");
        let cid = out.split_whitespace().last().unwrap();
        let pin = crate::get(peer, &format!("/allocations/{cid}")).await;
        assert_eq!(pin["metadata"]["by"], "other", "{pin}");
    });
}

#[test]
fn resumed_upload_without_follows_is_overtaken() {
    run_test(async {
        let (cluster, user) = start_with_login(Setup::with_peers(1)).await;
        let (peer, port) = (&cluster.peers[0], cluster.peers[0].rest_port());
        user.add(peer, "folder=photos&keep=1", "first").await;
        let start = async |body| user.call(port, "POST /uploads?folder=photos", body).await;
        start("{}").await;
        let lease: Value = start(r#"{"resume":true}"#).await.json().unwrap();
        assert_eq!(lease["is_resumed"], true);
        let step = |step| format!("POST /uploads/{}/{step}", lease["id"].as_str().unwrap());
        let (root, blocks) = import_file(&"outdated".into(), &ImportOptions::default());
        let block = section(&root.cid, &blocks[0].data);
        user.try_call(port, &step("blocks"), &block).await.unwrap();
        user.add(peer, "folder=photos", "current").await;
        let end = json!({"root": root.cid, "size": root.dag_size}).to_string();
        let result = user.call(port, &step("finish"), &end).await.text();
        assert!(result.contains("photos@3 may be outdated"), "{result}");
        assert_eq!(user.ctl(peer, "cat photos@2"), "current");
    });
}

#[test]
fn retry_of_the_library_follows_the_revision_of_its_first_pass() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let data = peer.dir.join("data").display().to_string();
        let save = || {
            assert_eq!(
                peer.ctl(&["folder", "save", "--keep=1", &data, "photos"]).0,
                0
            )
        };
        write(peer, "data/file", "first");
        save();
        write(peer, "outdated", "outdated");
        let goal = UploadGoal::Folder("photos".into(), VersionOptions::default());
        let job = UploadJob::new(vec![entry(peer, "outdated")], AddParams::default(), goal);
        let mut passes = 0;
        let mut overtake = |event| {
            passes += u32::from(matches!(event, UploadEvent::Pinning { .. }));
            // This run also takes the lease.
            if passes == 1 && matches!(event, UploadEvent::Pinning { .. }) {
                write(peer, "data/file", "current");
                save();
            }
            Ok(())
        };
        client(peer).upload(job, &mut overtake).await.unwrap();
        assert_eq!(passes, 2);
        let folder = crate::get(peer, "/folders/photos").await;
        assert_eq!(folder["newest"]["incomplete"], true, "{folder}");
        assert_eq!(peer.ctl(&["cat", "photos@2/file"]).1, "current");
    });
}

#[test]
fn upload_is_not_resumed_with_outdated_options() {
    run_test(async {
        let (cluster, user) = start_with_login(Setup::with_peers(1)).await;
        let (peer, port) = (&cluster.peers[0], cluster.peers[0].rest_port());
        user.add(peer, "folder=photos", "first").await;
        let start = async |body| user.call(port, "POST /uploads?folder=photos", body).await;
        start("{}").await;
        user.add(peer, "folder=photos&meta-for=all", "first").await;
        let lease: Value = start(r#"{"resume":true}"#).await.json().unwrap();
        assert_eq!(lease["is_resumed"], false);
    });
}

#[test]
fn upload_warns_of_a_retention_that_was_set_meanwhile() {
    run_test(async {
        let (cluster, user) = start_with_login(Setup::with_peers(1)).await;
        let (peer, port) = (&cluster.peers[0], cluster.peers[0].rest_port());
        user.add(peer, "folder=photos&keep=1", "first").await;
        // The second upload makes no version.
        for _ in 0..2 {
            let started = user.call(port, "POST /uploads?folder=photos&keep=1", "{}");
            let lease: Value = started.await.json().unwrap();
            let step = |step| format!("POST /uploads/{}/{step}", lease["id"].as_str().unwrap());
            let (root, blocks) = import_file(&"second".into(), &ImportOptions::default());
            let block = section(&root.cid, &blocks[0].data);
            user.try_call(port, &step("blocks"), &block).await.unwrap();
            user.ctl(peer, "folder set --keep all photos");
            let end = json!({"root": root.cid, "size": root.dag_size}).to_string();
            let result = user.call(port, &step("finish"), &end).await.text();
            assert!(
                result.contains("does not have the requested retention")
                    && !result.contains("outdated"),
                "{result}"
            );
            assert_eq!(user.run(peer, "cat photos"), (0, "second".to_owned()));
            assert_eq!(user.ctl(peer, "cat photos@1"), "first");
        }
    });
}

#[test]
fn upload_outlasts_the_removal_of_a_receiver() {
    run_test(async {
        let (cluster, user) = start_with_login(Setup::with_peers(3)).await;
        let (peer, port) = (&cluster.peers[0], cluster.peers[0].rest_port());
        let start = "POST /uploads?folder=photos&replication=2";
        let lease: Value = user.call(port, start, "{}").await.json().unwrap();
        let step = |step| format!("POST /uploads/{}/{step}", lease["id"].as_str().unwrap());
        let (root, blocks) = import_file(&"content".into(), &ImportOptions::default());
        let block = section(&root.cid, &blocks[0].data);
        user.try_call(port, &step("blocks"), &block).await.unwrap();
        let own = &user.get(peer, "/id").await[0]["id"];
        let mut receivers = lease["allocations"].as_array().unwrap().iter();
        let removed = receivers.find(|id| *id != own).unwrap().as_str().unwrap();
        user.ctl(peer, &format!("peers rm --no-drain --yes {removed}"));
        let end = json!({"root": root.cid, "size": root.dag_size}).to_string();
        let result = user.call(port, &step("finish"), &end).await;
        assert_eq!(result.status, 200, "{}", result.text());
        assert_eq!(user.ctl(peer, "cat photos"), "content");
    });
}

#[test]
fn cache_keeps_no_outdated_attributes() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, client) = (&cluster.peers[0], client(&cluster.peers[0]));
        write(peer, "data/log", "text");
        let save = async |mode, cache| {
            let (mut log, mut params) = (entry(peer, "data/log"), AddParams::default());
            (log.entry.attributes.mode, params.tuning.preserve_mode) = (Some(mode), true);
            let goal = UploadGoal::Folder("logs".into(), VersionOptions::default());
            let mut job = UploadJob::new(vec![log], params, goal);
            job.cache = cache;
            client.upload(job, &mut |_| Ok(())).await.unwrap()
        };
        let cached = wait_until("a run without reads", LIMIT, || async {
            let report = save(0o644, save(0o644, FileCache::default()).await.cache).await;
            (report.read_bytes == 0).then_some(report).ok_or("read")
        })
        .await;
        assert_ne!(save(0o600, cached.cache).await.root, cached.root);
    });
}

#[test]
fn half_changed_file_ends_no_version() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, mut log) = (&cluster.peers[0], String::new());
        let client = client(peer);
        write(peer, "data/log", "");
        let goal = UploadGoal::Folder("logs".into(), VersionOptions::default());
        let job = UploadJob::new(vec![entry(peer, "data/log")], AddParams::default(), goal);
        let path = peer.dir.join("data/log");
        let mut append = |_| {
            log.push('x');
            fs::write(&path, &log).unwrap();
            Ok(())
        };
        client.upload(job, &mut append).await.unwrap();
        assert!(
            client
                .folder("logs")
                .await
                .unwrap()
                .unwrap()
                .newest
                .incomplete
        );
    });
}

#[test]
fn outdated_blocks_of_an_interrupted_upload_do_not_block_the_quota() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, names) = (&cluster.peers[0], ["data/a", "data/b"]);
        let settings = serde_json::from_value(json!({"max_size": 65_000_000})).unwrap();
        client(peer).set_tenant("alice", &settings).await.unwrap();
        let client = client(peer).acting_as(Some("alice"));
        write(peer, names[1], "b");
        for is_cut in [true, false] {
            write(peer, names[0], random_bytes(60_000_000));
            let job = UploadJob::new(
                names.map(|name| entry(peer, name)).into(),
                AddParams::default(),
                UploadGoal::Pin,
            );
            let mut interrupt = |event| match event {
                UploadEvent::Added(_) if is_cut => Err(Error::Upload("cut".into())),
                _ => Ok(()),
            };
            let result = client.upload(job, &mut interrupt).await;
            assert_eq!(result.is_err(), is_cut, "{result:?}");
        }
    });
}

#[test]
fn repeated_blocks_count_once_for_a_lease() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(1)).await;
        let (peer, port) = (&cluster.peers[0], cluster.peers[0].rest_port());
        let alice = operator.tenant(peer, "alice", "--max-size 600kB");
        let (_, blocks) = import_file(&random_bytes(700_000).into(), &ImportOptions::default());
        let lease: Value = alice
            .call(port, "POST /uploads", "{}")
            .await
            .json()
            .unwrap();
        let put = format!("POST /uploads/{}/blocks", lease["id"].as_str().unwrap());
        for (batch, status) in [(0..2, 204), (0..1, 204), (1..2, 204), (2..3, 409)] {
            let sections = blocks[batch]
                .iter()
                .map(|block| section(&block.cid, &block.data));
            let body = Vec::from_iter(sections).concat();
            assert_eq!(
                alice.try_call(port, &put, &body).await.unwrap().status,
                status
            );
        }
    });
}
