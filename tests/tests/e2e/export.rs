//! `export`, its check, and the way back with `import`.

use std::{
    collections::BTreeMap,
    fs, io,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use ipfs_cluster_tests::{
    Cluster, Peer, Setup, binary, corrupt::flip_stored_bit, http, random_bytes, random_cid,
    run_test, wait_until,
};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::spawn_blocking,
};

use crate::{add, cat};

/// Runs a command, and checks its exit code. Returns all output.
pub(crate) fn expect(peer: &Peer, code: i32, line: &str) -> String {
    let (found, out, err) = peer.ctl(&line.split(' ').collect::<Vec<_>>());
    assert_eq!(found, code, "{line}: {out}{err}");
    out + &err
}

/// Returns the sizes of the files in a directory by name.
fn files(dir: &Path) -> BTreeMap<String, u64> {
    let entries = fs::read_dir(dir).unwrap().map(Result::unwrap);
    let files = entries.filter(|entry| entry.path().is_file());
    let size = |entry: &fs::DirEntry| entry.metadata().unwrap().len();
    files
        .map(|e| (e.file_name().into_string().unwrap(), size(&e)))
        .collect()
}

async fn wait_for_file(path: &Path) {
    let limit = Duration::from_secs(90);
    wait_until("the file exists", limit, || async { fs::metadata(path) }).await;
}

/// Returns the pins without their peers.
async fn pins(peer: &Peer) -> BTreeMap<String, Value> {
    let path = "/allocations?filter=all&consistency=linearizable";
    let pins = peer.request("GET", path).await.unwrap().items().unwrap();
    let pins = pins.into_iter().map(|mut pin| {
        pin["allocations"] = pin["allocations"].as_array().unwrap().len().into();
        // The pin of a site gets the time of its version instead of that of its upload.
        if pin["claims"]["owners"][0]["kind"] == "site" {
            pin["timestamp"].take();
        }
        (pin["cid"].as_str().unwrap().to_owned(), pin)
    });
    pins.collect()
}

/// Adds pins of all kinds and all records. Returns the files by CID.
async fn fill(peer: &Peer, dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut content = BTreeMap::new();
    for (query, size) in [
        ("name=everywhere&meta-a=b", 7_000_000),
        ("name=one&replication=1&cid-version=1", 600_000),
        (
            "name=two&replication-min=1&replication-max=2&expire-in=100h",
            9,
        ),
        ("name=empty&cid-version=1", 0),
    ] {
        let bytes = random_bytes(size);
        content.insert(add(peer, query, &bytes).await, bytes);
    }
    let (path, bytes) = (
        "/add?shard=true&shard-size=800000&replication=1",
        random_bytes(2_000_000),
    );
    let lines = http::upload(peer.rest_port(), path, &bytes)
        .await
        .unwrap()
        .items()
        .unwrap();
    let root = lines.iter().find(|line| line["name"] == "f").unwrap();
    content.insert(root["cid"].as_str().unwrap().to_owned(), bytes);
    let direct = add(peer, "no-pin=true", &random_bytes(600_000)).await;
    expect(peer, 0, &format!("pin add --wait --mode direct {direct}"));
    expect(peer, 0, "pin add --wait bafkqaaa");
    for version in ["first", "second"] {
        fs::create_dir_all(dir.join("site")).unwrap();
        fs::write(dir.join("site/index.html"), version).unwrap();
        expect(
            peer,
            0,
            &format!("site deploy {}/site a.test", dir.display()),
        );
    }
    let named = add(peer, "name=named", b"named").await;
    expect(peer, 0, "key gen blog");
    expect(peer, 0, &format!("name publish --key blog {named}"));
    content.insert(named, b"named".to_vec());
    expect(peer, 0, "deny add /ipns/bad.test");
    content
}

#[test]
fn new_cluster_gets_everything_back() {
    run_test(async {
        let temp = tempfile::tempdir().unwrap();
        let (path, old) = (
            temp.path().join("copy"),
            Cluster::start(Setup::with_peers(3)).await,
        );
        let (dir, peer) = (path.display(), &old.peers[0]);
        let content = fill(peer, temp.path()).await;
        let (before, target) = (pins(peer).await, expect(peer, 0, "name resolve blog"));
        let key = fs::read(peer.dir.join("names.key")).unwrap();
        let text = expect(
            &old.peers[1],
            0,
            &format!("export --archive-size 3MB {dir}"),
        );
        assert!(
            text.starts_with(&format!("{0} of {0} pins", before.len())),
            "{text}"
        );
        let sizes = files(&path);
        assert!(sizes.contains_key("content-000004.car"), "{sizes:?}");
        assert!(sizes.values().all(|size| *size <= 3_000_000), "{sizes:?}");
        let text = expect(peer, 0, &format!("export {dir}"));
        assert!(text.contains("new: 0 blocks"), "{text}");
        assert_eq!(fs::read_dir(path.join("backups")).unwrap().count(), 1);
        drop(old);
        let checked = binary::run_ctl("127.0.0.1:1", &["export", "--check", &dir.to_string()]);
        assert!(
            checked.0 == 0 && checked.1.contains("is complete"),
            "{checked:?}"
        );

        let new = Cluster::start(Setup::with_peers(3)).await;
        let peer = &new.peers[0];
        let text = expect(peer, 4, &format!("import --dry-run {dir}"));
        assert!(pins(peer).await.is_empty(), "{text}");
        let text = expect(peer, 4, &format!("import --wait {dir}"));
        assert!(text.contains("names.key"), "{text}");
        for peer in &new.peers {
            fs::write(peer.dir.join("names.key"), &key).unwrap();
        }
        let text = expect(peer, 0, &format!("import --wait {dir}"));
        assert!(text.contains(": 0 added"), "{text}");
        assert_eq!(pins(peer).await, before);
        assert_eq!(expect(peer, 0, "name resolve blog"), target);
        assert_eq!(expect(peer, 0, "deny ls").lines().count(), 2);
        expect(peer, 0, "ipfs gc");
        for (cid, bytes) in content {
            assert!(cat(&new.peers[2], &cid).await == bytes, "{cid}");
        }
        let history = expect(peer, 0, "--enc json site history a.test");
        let pages = history.split('"').filter(|word| word.starts_with("/ipfs/"));
        let pages = pages.map(|root| expect(peer, 0, &format!("cat {root}/index.html")));
        assert_eq!(pages.collect::<Vec<_>>(), ["second", "first"], "{history}");
        expect(peer, 0, "site set a.test /ipns/b.test");
        let text = expect(peer, 4, &format!("import --wait {dir}"));
        assert!(text.contains("different here: 1 site"), "{text}");
        let text = expect(peer, 1, &format!("export {dir}"));
        assert!(text.contains("another cluster"), "{text}");
    });
}

#[test]
fn later_runs_add_new_blocks_and_keep_removed_pins() {
    run_test(async {
        let (cluster, temp) = (
            Cluster::start(Setup::with_peers(1)).await,
            tempfile::tempdir().unwrap(),
        );
        let (peer, dir) = (&cluster.peers[0], temp.path().display());
        let bytes = random_bytes(4 * 262_144);
        let first = add(peer, "name=first", &bytes).await;
        expect(peer, 0, &format!("export {dir}"));
        let backup = fs::read_dir(temp.path().join("backups")).unwrap().next();
        let backup = backup.unwrap().unwrap().path();
        let second = add(peer, "name=second", &[&bytes[..262_144], b"tail"].concat()).await;
        expect(peer, 0, &format!("pin rm {first}"));
        let text = expect(peer, 0, &format!("export {dir}"));
        assert!(text.contains("new: 2 blocks"), "{text}");
        expect(peer, 0, "ipfs gc");
        expect(peer, 0, &format!("import --wait {dir}"));
        assert_eq!(pins(peer).await.len(), 1);
        // The pin of the backup is stronger than this one.
        expect(peer, 0, &format!("pin add --mode direct {first}"));
        expect(peer, 0, &format!("import --wait {}", backup.display()));
        assert_eq!(pins(peer).await[&first]["mode"], "recursive");
        assert!(cat(peer, &first).await == bytes);
        let text = expect(
            peer,
            0,
            &format!("restore {}/pins.ndjson", backup.display()),
        );
        assert!(text.contains("belongs to a backup with content"), "{text}");

        let text = expect(peer, 1, &format!("export {dir} {second}"));
        assert!(text.contains("other pins"), "{text}");
        for (name, selection) in [("a", "--name sec*"), ("b", &second)] {
            let text = expect(peer, 0, &format!("export {dir}/{name} {selection}"));
            assert!(
                text.starts_with("1 of 1 pin ") && text.contains("3 blocks"),
                "{text}"
            );
        }
        let text = expect(peer, 0, &format!("export --check {dir}/a"));
        assert!(text.contains("has no others"), "{text}");
        fs::remove_dir_all(temp.path().join("a/backups")).unwrap();
        expect(peer, 4, &format!("export --check {dir}/a"));
        expect(peer, 1, &format!("import {dir}/a"));
        let text = expect(peer, 1, &format!("export {dir}/c {}", random_cid()));
        assert!(text.contains("is not pinned"), "{text}");
    });
}

#[test]
fn unreadable_pins_and_damaged_files_are_named() {
    run_test(async {
        let (cluster, temp) = (
            Cluster::start(Setup::with_peers(1)).await,
            tempfile::tempdir().unwrap(),
        );
        let (peer, dir) = (&cluster.peers[0], temp.path().display());
        let (bytes, lost) = (random_bytes(600_000), random_cid());
        let cid = add(peer, "name=kept", &bytes).await;
        expect(peer, 0, &format!("pin add --no-status --name gone {lost}"));
        for command in ["export", "export --check"] {
            let text = expect(peer, 4, &format!("{command} {dir}"));
            assert!(text.contains(&format!("incomplete: {lost} gone")), "{text}");
            assert!(!text.contains(&cid), "{text}");
        }
        expect(peer, 0, &format!("pin rm {lost}"));
        expect(peer, 0, &format!("export {dir}"));
        flip_stored_bit(temp.path(), &bytes[300_000..300_032]);
        let text = expect(peer, 4, &format!("export --check {dir}"));
        assert!(text.contains("damaged: content-000001.car"), "{text}");
        assert!(text.contains(&format!("incomplete: {cid} kept")), "{text}");
        fs::remove_file(temp.path().join("content-000001.car")).unwrap();
        let text = expect(peer, 4, &format!("export --check {dir}"));
        assert!(
            text.contains("content-000001.car: the file is missing"),
            "{text}"
        );
        assert!(expect(peer, 0, &format!("export {dir}")).contains("content-000001.car is gone"));
        expect(peer, 0, &format!("export --check {dir}"));
        assert!(files(temp.path()).contains_key("content-000002.car"));
        fs::remove_file(temp.path().join("roots-000001.car")).unwrap();
        let text = expect(peer, 4, &format!("export --check {dir}"));
        assert!(text.contains("damaged: roots-000001.car"), "{text}");
    });
}

#[test]
fn export_continues_after_full_disk_and_kill() {
    run_test(async {
        let (cluster, temp) = (
            Cluster::start(Setup::with_peers(1)).await,
            tempfile::tempdir().unwrap(),
        );
        let (peer, dir) = (&cluster.peers[0], temp.path().display());
        add(peer, "", &random_bytes(8_000_000)).await;
        let (ctl, host) = (binary::ctl(), &peer.addresses().rest[0]);
        let export = |prefix: &str| {
            let line =
                format!("{prefix} exec \"$0\" --host {host} export --archive-size 3MB {dir}");
            let mut shell = Command::new("sh");
            shell.args(["-c", &line]).arg(&ctl).stdout(Stdio::null());
            shell
        };
        let full = export("trap '' XFSZ; ulimit -f 2000;").output().unwrap();
        let error = String::from_utf8_lossy(&full.stderr);
        assert!(
            full.status.code() == Some(1) && error.contains("repeat the command"),
            "{error}"
        );
        assert_eq!(Vec::from_iter(files(temp.path()).into_keys()), ["lock"]);
        assert!(expect(peer, 1, &format!("export --check {dir}")).contains("no finished backup"));
        assert!(expect(peer, 1, &format!("import {dir}")).contains("unfinished"));

        // The search for this block keeps the run from ending.
        let lost = random_cid();
        expect(peer, 0, &format!("pin add --no-status {lost}"));
        let mut run = export("").spawn().unwrap();
        wait_for_file(&temp.path().join("content-000001.car")).await;
        run.kill().unwrap();
        run.wait().unwrap();
        expect(peer, 0, &format!("pin rm {lost}"));
        expect(peer, 0, &format!("export {dir}"));
        expect(peer, 0, &format!("export --check {dir}"));
        let sizes = files(temp.path());
        assert!(sizes.values().sum::<u64>() < 8_100_000, "{sizes:?}");
    });
}

#[test]
fn pin_removed_during_export_is_not_called_lost() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, temp) = (&cluster.peers[0], tempfile::tempdir().unwrap());
        let lost = random_cid();
        expect(peer, 0, &format!("pin add --no-status {lost}"));
        let port = peer.rest_port();
        let relay = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let host = relay.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            while let Ok((client, _)) = relay.accept().await {
                tokio::spawn(unpin_before_blocks(client, port, lost.clone()));
            }
        });
        let dir = temp.path().display().to_string();
        let export = spawn_blocking(move || binary::run_ctl(&host, &["export", &dir]));
        let (code, _, text) = export.await.unwrap();
        assert!(
            code == 4 && text.contains("unpinned during the backup"),
            "{text}"
        );
        assert!(!text.contains("explain"), "{text}");
    });
}

/// Forwards a connection to a peer, and removes a pin before each request for blocks.
async fn unpin_before_blocks(client: TcpStream, port: u16, cid: String) -> io::Result<()> {
    let (mut requests, mut to_client) = client.into_split();
    let (mut responses, mut to_peer) = TcpStream::connect(("127.0.0.1", port)).await?.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut responses, &mut to_client).await });
    let mut buffer = vec![0; 64 * 1024];
    while let read @ 1.. = requests.read(&mut buffer).await? {
        if buffer.starts_with(b"POST /ipfs/blocks") {
            http::request(port, "DELETE", &format!("/pins/{cid}"))
                .await
                .unwrap();
        }
        to_peer.write_all(&buffer[..read]).await?;
    }
    Ok(())
}

#[test]
fn hidden_directories_are_imported_and_expiry_prevents_the_verdict() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, temp) = (&cluster.peers[0], tempfile::tempdir().unwrap());
        let (dir, cid) = (temp.path().display(), add(peer, "", b"hidden").await);
        expect(peer, 0, &format!("export {dir}/export"));
        for source in [format!("{dir}"), format!("{dir}/export/content-000001.car")] {
            let text = expect(peer, 1, &format!("import {source}"));
            assert!(
                text.contains(&format!("{dir}/export is a backup")),
                "{text}"
            );
        }
        fs::create_dir_all(temp.path().join("cars/.hidden")).unwrap();
        let [from, to] = ["export/content-000001.car", "cars/.hidden/a.car"];
        fs::rename(temp.path().join(from), temp.path().join(to)).unwrap();
        expect(peer, 0, &format!("pin rm {cid}"));
        let text = expect(peer, 4, &format!("import --wait --expire-in 9h {dir}/cars"));
        assert!(
            text.contains("incomplete: the new pins expire at"),
            "{text}"
        );
        expect(peer, 0, &format!("import --wait {dir}/cars"));
        assert_eq!(pins(peer).await[&cid]["expire_at"], "0001-01-01T00:00:00Z");
    });
}

#[test]
fn export_without_quorum_is_not_complete() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let temp = tempfile::tempdir().unwrap();
        let (peer, data) = (&cluster.peers[0], cluster.peers[0].dir.join("data"));
        fs::create_dir(&data).unwrap();
        fs::write(data.join("log"), "text").unwrap();
        let saved = expect(peer, 0, &format!("folder save {} logs", data.display()));
        let root = saved.split_whitespace().nth(2).unwrap();
        cluster.wait_for_status(0, root, "pinned", 3).await;
        assert_eq!(expect(peer, 0, "cat logs/log"), "text");
        let plain = add(peer, "name=plain", b"plain").await;
        cluster.wait_for_status(0, &plain, "pinned", 3).await;
        expect(peer, 0, &format!("export {}", temp.path().display()));
        cluster.peers[1..].iter_mut().for_each(Peer::kill);
        for command in ["cat logs/log", "folder diff logs 1", "cat plain"] {
            let text = expect(&cluster.peers[0], 0, command);
            assert_eq!(text.matches("outdated content").count(), 1, "{text}");
        }
        assert_eq!(expect(&cluster.peers[0], 0, "cat logs@1/log"), "text");
        for command in ["export", "export --check"] {
            let line = format!("{command} {}", temp.path().display());
            assert!(expect(&cluster.peers[0], 4, &line).contains("no quorum"));
        }
        let new = Cluster::start(Setup::with_peers(1)).await;
        let api = format!("http://127.0.0.1:{}", cluster.peers[0].rest_port());
        let dir = temp.path().display();
        for source in [api, dir.to_string(), format!("--only-name plain {dir}")] {
            let text = expect(&new.peers[0], 4, &format!("import {source}"));
            assert!(text.contains(" quorum"), "{text}");
        }
    });
}

#[test]
fn cut_backup_and_dead_holder_prevent_the_verdict() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let (leader, temp) = (cluster.leader().await, tempfile::tempdir().unwrap());
        let (peer, file) = (&cluster.peers[leader], temp.path().join("pins"));
        for bytes in [b"a", b"b"] {
            add(peer, "", bytes).await;
        }
        let import = format!("import --wait --wait-timeout 60s {}", file.display());
        expect(peer, 0, &format!("backup {}", file.display()));
        expect(peer, 0, &import);
        let whole = fs::read_to_string(&file).unwrap();
        fs::write(&file, whole.lines().next().unwrap()).unwrap();
        assert!(expect(peer, 4, &import).contains("lacks 1 pin "));
        fs::write(&file, whole).unwrap();
        cluster.peers[(leader + 1) % 3].kill();
        let text = expect(&cluster.peers[leader], 4, &import.replace("60s", "1s"));
        assert!(text.contains("its copies are unchecked"), "{text}");
    });
}

#[test]
fn import_takes_only_selected_pins() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, temp) = (&cluster.peers[0], tempfile::tempdir().unwrap());
        let (dir, mut cids) = (temp.path().display(), Vec::new());
        for query in ["name=a", "name=photos", "name=c&meta-k=v", "name=d"] {
            cids.push(add(peer, query, query.as_bytes()).await);
        }
        expect(peer, 0, "deny add /ipns/bad.test");
        expect(peer, 0, &format!("export {dir}"));
        let new = Cluster::start(Setup::with_peers(1)).await;
        let (peer, first) = (&new.peers[0], format!("--only {}", cids[0]));
        for flags in [
            format!("{first},{}", random_cid()),
            format!("{first} {dir}/manifest.json"),
            "--only-name typo".to_owned(),
        ] {
            let text = expect(peer, 1, &format!("import {flags} {dir}"));
            assert!(text.contains("selecting pins"), "{text}");
        }
        assert!(pins(peer).await.is_empty());
        let selections = [first.as_str(), "--only-name pho*", "--only-meta k=v"];
        for (n, flags) in selections.into_iter().enumerate() {
            let text = expect(peer, 0, &format!("import --wait {flags} {dir}"));
            assert!(text.contains("only the selected pins"), "{text}");
            let found = pins(peer).await;
            assert!(found.len() == n + 1 && found.contains_key(&cids[n]));
        }
        let text = expect(peer, 0, &format!("import --replication 1 {dir}"));
        assert!(text.contains("1 of 1 rules restored"), "{text}");
        assert!(text.contains("existing pins keep higher factors"), "{text}");
    });
}

#[test]
fn expired_pin_returns_only_by_its_cid() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, temp) = (&cluster.peers[0], tempfile::tempdir().unwrap());
        let dir = temp.path().display();
        add(peer, "name=a-lasting", b"lasting").await;
        let cid = wait_until(
            "a backup with both pins",
            Duration::from_secs(120),
            || async {
                let cid = add(peer, "name=a-short&expire-in=4s", b"short").await;
                let sharded = "name=parts&shard=true&shard-size=400000&expire-in=4s";
                add(peer, sharded, &[7; 1000]).await;
                peer.ctl(&["backup", "--content", &dir.to_string()]);
                (pins(peer).await.contains_key(&cid))
                    .then_some(cid)
                    .ok_or("expired")
            },
        )
        .await;
        wait_until("the expiry", Duration::from_secs(60), || async {
            (pins(peer).await.len() == 1).then_some(()).ok_or("pinned")
        })
        .await;
        let text = expect(peer, 4, &format!("restore --only-name a-* {dir}"));
        assert!(text.contains("--only CID") && text.contains(&cid), "{text}");
        let text = expect(peer, 0, &format!("restore {dir}"));
        assert!(text.contains("only the source may have"), "{text}");
        assert_eq!(pins(peer).await.len(), 1);
        expect(peer, 0, &format!("restore --only {cid} {dir}"));
        assert_eq!(expect(peer, 0, "cat a-short"), "short");
    });
}

#[test]
fn backup_of_another_cluster_keeps_earlier_one() {
    run_test(async {
        let old = Cluster::start(Setup::with_peers(1)).await;
        let new = Cluster::start(Setup::with_peers(1)).await;
        let (old, new, temp) = (&old.peers[0], &new.peers[0], tempfile::tempdir().unwrap());
        let (dir, cid) = (temp.path().display(), add(old, "", b"kept").await);
        for (peer, warns) in [(old, false), (old, false), (new, true), (new, false)] {
            let text = expect(peer, 0, &format!("backup {dir}/pins"));
            assert_eq!(text.contains("another cluster"), warns, "{text}");
        }
        let kept = files(temp.path())
            .into_keys()
            .find(|name| name.contains(".old-"));
        expect(new, 0, &format!("restore {dir}/{}", kept.unwrap()));
        assert!(pins(new).await.contains_key(&cid));
    });
}

#[test]
fn restore_reports_expired_pins() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, temp) = (&cluster.peers[0], tempfile::tempdir().unwrap());
        let file = temp.path().join("pins");
        add(peer, "", b"expired").await;
        expect(peer, 0, &format!("backup {}", file.display()));
        let lines = fs::read_to_string(&file).unwrap();
        fs::write(&file, lines.replace("0001-01-01", "2001-01-01")).unwrap();
        let restore = format!("restore {0} --records {0}.records", file.display());
        let text = expect(peer, 0, &restore);
        assert!(text.contains("1 expired pin not restored"), "{text}");
    });
}
