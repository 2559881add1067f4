//! Versions of folders.

mod backups;
mod costs;
mod holds;
mod steps;

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::{PermissionsExt, symlink},
    time::{Duration, UNIX_EPOCH},
};

use ipfs_cluster_tests::{
    Follower, Peer, Setup, blocks,
    corrupt::flip_stored_bit,
    random_bytes,
    tenants::{User, start_with_login},
    wait_until,
};
use serde_json::Value;

use crate::{
    run_test,
    sites::{LIMIT, with_gateways},
};

fn write(peer: &Peer, path: &str, content: impl AsRef<[u8]>) {
    let path = peer.dir.join(path);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

/// Writes 2 MB to the directory `data`, and returns them.
fn write_data(peer: &Peer) -> Vec<u8> {
    let video = random_bytes(2_000_000);
    write(peer, "data/films/video", &video);
    video
}

/// Saves the directory `data`, with flags that end in a space.
#[track_caller]
fn save(user: &User, peer: &Peer, flags: &str) -> Value {
    let printed = user.ctl(peer, &format!("--enc json folder save {flags}data photos"));
    serde_json::Deserializer::from_str(&printed)
        .into_iter()
        .next()
        .unwrap()
        .unwrap()
}

/// Saves the directory until its files are old enough for the cache.
async fn save_until_cached(user: &User, peer: &Peer, flags: &str) -> Value {
    wait_until("a run without reads", LIMIT, || async {
        let saved = save(user, peer, flags);
        (saved["read_bytes"] == 0)
            .then(|| saved.clone())
            .ok_or(saved)
    })
    .await
}

async fn used_bytes(user: &User, peer: &Peer) -> u64 {
    user.get(peer, "/folders?consistency=linearizable").await;
    user.get(peer, "/tenant").await[0]["usage"]["bytes"]
        .as_u64()
        .unwrap()
}

/// Returns the peers with a pin of this name.
async fn holders(user: &User, peer: &Peer, name: &str) -> BTreeSet<String> {
    let pins = user
        .get(
            peer,
            &format!("/allocations?name={name}&consistency=linearizable"),
        )
        .await;
    pins.iter()
        .flat_map(|pin| pin["allocations"].as_array().unwrap())
        .map(|id| id.as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn nightly_versions_cost_their_changes_and_bring_a_file_back() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(3)).await;
        let peer = &cluster.peers[0];
        let (alice, bob) = (
            operator.tenant(peer, "alice", "--max-size 2.5MB"),
            operator.tenant(peer, "bob", ""),
        );
        let video = write_data(peer);
        write(peer, "data/log", "monday");
        let first = save_until_cached(&alice, peer, "--keep 3 -m first ").await;
        assert_eq!(
            (&first["version"], &first["unchanged"]),
            (&1.into(), &true.into())
        );
        assert_eq!(
            first["cid"],
            operator.ctl(peer, "add -r -Q --only-hash data").trim()
        );

        write(peer, "data/log", "friday");
        let second = save(&alice, peer, "");
        assert!(
            second["read_bytes"] == 6 && second["sent_bytes"].as_u64() < Some(1000),
            "{second}"
        );
        fs::create_dir(peer.dir.join("data/old")).unwrap();
        fs::rename(
            peer.dir.join("data/films/video"),
            peer.dir.join("data/old/film"),
        )
        .unwrap();
        assert!(save(&alice, peer, "")["sent_bytes"].as_u64() < Some(1000));
        assert!((2_000_000..2_005_000).contains(&used_bytes(&alice, peer).await));
        assert_eq!(
            alice.ctl(peer, "folder diff photos 1"),
            "- films/video\nM log\n+ old/\n+ old/film\n"
        );
        assert_eq!(
            alice.ctl(peer, "cat photos@1/log photos@2999-01-01/log"),
            "mondayfriday"
        );
        assert!(
            alice
                .ctl(peer, "folder history photos")
                .ends_with("first\n")
        );
        bob.refused(peer, "ls photos@1", "does not exist");
        operator.refused(peer, "ls photos@1", "--tenant");
        assert!(!bob.ctl(peer, "folder ls").contains("photos"));

        alice.ctl(peer, "folder set --keep 1 photos");
        wait_until("one version", LIMIT, || async {
            let folder = alice.get(peer, "/folders/photos").await.remove(0);
            (folder["versions"] == 1).then_some(()).ok_or(folder)
        })
        .await;
        alice.ctl(peer, "trash empty --yes");
        operator.ctl(peer, "ipfs gc");
        alice.ctl(peer, "get photos");
        assert!(fs::read(peer.dir.join("photos/old/film")).unwrap() == video);
        write(peer, "data/more", random_bytes(1_500_000));
        alice.refused(peer, "folder save data photos", "quota exceeded");
        alice.ctl(peer, "folder rm photos");
        assert_eq!(used_bytes(&alice, peer).await, 0);
    });
}

#[test]
fn options_of_versions_are_kept_or_refused() {
    run_test(async {
        let setup = Setup::with_peers(2)
            .with_env("CLUSTER_REPLICATIONFACTORMIN", "1")
            .with_env("CLUSTER_REPLICATIONFACTORMAX", "1");
        let (cluster, operator) = start_with_login(setup).await;
        let peer = &cluster.peers[0];
        for (content, flags) in [("1", "--replication 2 "), ("22", "--on group=default ")] {
            write(peer, "data/file", content);
            let cid = save(&operator, peer, flags)["cid"].clone();
            let path = format!(
                "/allocations/{}?consistency=linearizable",
                cid.as_str().unwrap()
            );
            assert_eq!(
                operator.get(peer, &path).await[0]["replication_factor_min"],
                2
            );
        }
        let notes = operator.ctl(peer, "folder save -m again data photos");
        assert!(notes.contains("the message is not stored"), "{notes}");
        for (flags, warns) in [
            ("--replication 1", true),
            ("--replication 2 --metadata a=b", false),
        ] {
            let notes = operator.ctl(peer, &format!("folder save {flags} data photos"));
            assert_eq!(notes.contains("than requested"), warns, "{notes}");
        }
        for (query, cause) in [
            ("folder=photos&expire-in=1h", "no expiry"),
            ("folder=photos&no-pin=true", "needs a pin"),
            ("folder=ipfs-files", "is the tree"),
            ("deploy=a.test&shard=true", "no shards"),
            ("deploy=a.test&message=m", "need a folder"),
            ("keep=3", "need a folder"),
        ] {
            for route in ["add", "uploads"] {
                let request = format!("POST /{route}?{query}");
                let refused = operator.call(peer.rest_port(), &request, "{}").await;
                assert!(
                    refused.status == 400 && refused.text().contains(cause),
                    "{request}: {}",
                    refused.text()
                );
            }
        }
    });
}

#[test]
fn missing_files_are_named_and_end_no_version() {
    run_test(async {
        let (cluster, user) = start_with_login(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        fs::create_dir(peer.dir.join("data")).unwrap();
        user.refused(peer, "folder save data photos", "--allow-empty");
        symlink("disk/file", peer.dir.join("data/latest")).unwrap();
        user.refused(peer, "folder save data photos", "--allow-empty");
        fs::remove_file(peer.dir.join("data/latest")).unwrap();
        write(peer, "data/log", "1");
        save(&user, peer, "--keep 1 ");
        write(peer, "data/log", "2");
        symlink("nowhere", peer.dir.join("data/gone")).unwrap();
        let (code, printed) = user.run(peer, "folder save --dereference-symlinks data photos");
        assert!(
            code == 4
                && printed.contains("data/gone vanished")
                && printed.starts_with("incomplete photos@2"),
            "{printed}"
        );
        assert_eq!(user.ctl(peer, "cat photos@1/log"), "1");
        for (path, expected) in [("photos", 4), ("photos/log", 0)] {
            let (code, printed) = user.run(peer, &format!("get {path}"));
            assert!(
                code == expected && printed.contains("photos@2 is incomplete"),
                "{printed}"
            );
        }
        user.wait_for(peer, "overview", "folder photos is incomplete")
            .await;
        user.refused(
            peer,
            "folder save --replication 2 data other",
            "`ipfs-cluster-ctl overview`",
        );
    });
}

#[test]
fn replaced_directory_is_in_the_diff_and_in_the_trash() {
    run_test(async {
        let (cluster, user) = start_with_login(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        write(peer, "data/d/x", "1");
        save(&user, peer, "");
        user.refused(peer, "folder diff photos", "folder history photos");
        fs::remove_dir_all(peer.dir.join("data/d")).unwrap();
        write(peer, "data/d", "2");
        save(&user, peer, "");
        assert_eq!(user.ctl(peer, "folder diff photos"), "M d\n- d/x\n");
        assert_eq!(user.ctl(peer, "folder diff photos 2 1"), "M d/\n+ d/x\n");

        write(peer, "copy/DOWNLOAD-INCOMPLETE-1", "");
        user.refused(peer, "get photos -o copy", "an unfinished download");
        user.ctl(peer, "folder rm photos@1");
        assert!(user.ctl(peer, "trash ls").contains("| folder photos@1 |"));
    });
}

#[test]
fn read_of_a_folder_names_the_pin_with_its_name() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let alice = operator.tenant(peer, "alice", "--max-size 30MB");
        for user in [&operator, &alice] {
            for text in ["1", "2"] {
                write(peer, "data/log", text);
                save(user, peer, "");
            }
            assert_eq!(user.run(peer, "cat photos/log"), (0, "2".to_owned()));
            user.refused(peer, "pin rm photos", "folder rm NAME");
            let cid = user.add(peer, "name=photos", "other").await;
            user.refused(peer, "pin rm photos", &cid);
            let (code, printed) = user.run(peer, "ls photos");
            assert!(
                code == 0 && printed.contains(&format!("this name, use {cid}")),
                "{printed}"
            );
        }
    });
}

#[test]
fn plain_uploads_overtake_an_earlier_run() {
    run_test(async {
        let (cluster, user) = start_with_login(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let current = user.add(peer, "folder=photos&keep=1", "current").await;
        let follows = user.get(peer, "/folders/photos").await[0]["revision"].clone();
        assert_eq!(user.add(peer, "folder=photos", "current").await, current);
        let query = format!("folder=photos&follows={follows}");
        user.add(peer, &query, "outdated").await;
        let newest = &user.get(peer, "/folders/photos").await[0]["newest"];
        assert_eq!(newest["incomplete"], true, "{newest}");
        assert_eq!(user.ctl(peer, "cat photos@1"), "current");
    });
}

#[test]
fn later_versions_keep_the_copies_that_an_overtaken_upload_lacks() {
    run_test(async {
        let (cluster, user) = start_with_login(Setup::with_peers(2)).await;
        let peer = &cluster.peers[0];
        user.add(peer, "folder=photos&replication=1", "first").await;
        let follows = user.get(peer, "/folders/photos").await[0]["revision"].clone();
        user.add(peer, "folder=photos&replication=2", "newer").await;
        let slow = format!("folder=photos&replication=1&follows={follows}");
        for (query, content) in [(&*slow, "outdated"), ("folder=photos", "next")] {
            let cid = user.add(peer, query, content).await;
            wait_until("two copies", LIMIT, || async {
                let status = user.get(peer, &format!("/pins/{cid}")).await.remove(0);
                let peers = status["peer_map"].as_object().unwrap().values();
                let copies = peers.filter(|peer| peer["status"] == "pinned").count();
                (copies == 2).then_some(()).ok_or(status)
            })
            .await;
        }
    });
}

#[test]
fn run_from_before_the_removal_of_a_folder_is_overtaken() {
    run_test(async {
        let (cluster, user) = start_with_login(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        user.add(peer, "folder=photos", "removed").await;
        let follows = user.get(peer, "/folders/photos").await[0]["revision"].clone();
        user.ctl(peer, "folder rm photos");
        user.add(peer, "folder=photos&keep=2", "current").await;
        let query = format!("folder=photos&keep=1&follows={follows}");
        user.add(peer, &query, "outdated").await;
        let folder = &user.get(peer, "/folders/photos").await[0];
        assert_eq!(folder["newest"]["incomplete"], true, "{folder}");
        assert_eq!(folder["retention"]["count"], 2, "{folder}");
        assert_eq!(user.ctl(peer, "cat photos@1"), "current");
        let (code, printed) = user.run(peer, "folder rm photos@1");
        assert!(
            code == 0 && printed.contains("photos@2 is incomplete"),
            "{printed}"
        );
    });
}

#[test]
fn undo_belongs_to_the_save_that_follows_incomplete_ones() {
    run_test(async {
        let (cluster, user) = start_with_login(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        fs::create_dir(peer.dir.join("data")).unwrap();
        write(peer, "data/log", "1");
        save(&user, peer, "--keep 1 ");
        symlink("nowhere", peer.dir.join("data/gone")).unwrap();
        let command = "folder save --dereference-symlinks data photos";
        for content in ["2", "3"] {
            write(peer, "data/log", content);
            let (code, printed) = user.run(peer, command);
            assert!(code == 4 && !printed.contains("--removal"), "{printed}");
        }
        fs::remove_file(peer.dir.join("data/gone")).unwrap();
        let (_, printed) = user.run(peer, command);
        let (_, undo) = printed.split_once("--removal ").expect(&printed);
        let list = format!("--json trash ls --removal {}", undo.lines().next().unwrap());
        for version in [1, 2] {
            user.wait_for(peer, &list, &format!(r#""version":{version}"#))
                .await;
        }
    });
}

#[test]
fn next_run_repairs_the_only_copy() {
    run_test(async {
        let (cluster, user) = start_with_login(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let video = write_data(peer);
        let saved = save_until_cached(&user, peer, "").await;
        let (ipfs, cid) = (blocks::ipfs_dir(&peer.dir), saved["cid"].as_str().unwrap());
        for (command, offset) in [
            ("add -r data", 300_000),
            ("folder save --read-all data photos", 600_000),
            ("", 900_000),
        ] {
            flip_stored_bit(&ipfs, &video[offset..offset + 32]);
            if command.is_empty() {
                assert_eq!(user.run(peer, &format!("verify {cid}")).0, 4);
                assert!(save(&user, peer, "")["sent_bytes"].as_u64() < Some(300_000));
            } else {
                user.ctl(peer, command);
            }
            user.ctl(peer, &format!("get -o {offset} photos/films/video"));
            assert!(
                fs::read(peer.dir.join(offset.to_string())).unwrap() == video,
                "{command}"
            );
        }
    });
}

#[test]
fn directories_keep_their_permissions_and_times() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(1)).await;
        let (peer, time) = (
            &cluster.peers[0],
            UNIX_EPOCH + Duration::from_secs(1_000_000),
        );
        let modes = [
            ("/a/fixed", 0o500),
            ("/a", 0o700),
            ("/b", 0o1770),
            ("", 0o750),
        ];
        for (path, _) in modes {
            write(peer, &format!("data{path}/file"), path);
        }
        let set_mode = |path: &str, mode| {
            fs::set_permissions(peer.dir.join(path), fs::Permissions::from_mode(mode)).unwrap();
        };
        for (path, mode) in modes {
            let directory = fs::File::open(peer.dir.join(format!("data{path}"))).unwrap();
            directory.set_modified(time).unwrap();
            set_mode(&format!("data{path}"), mode);
        }
        save(&operator, peer, "--preserve-mode --preserve-mtime ");
        operator.ctl(peer, "get photos -o back");
        for (path, mode) in modes {
            let found = fs::metadata(peer.dir.join(format!("back{path}"))).unwrap();
            let found = (
                found.permissions().mode() & 0o7777,
                found.modified().unwrap(),
            );
            assert_eq!(found, (mode, time), "{path}");
        }
        operator.ctl(peer, "add -r --mode 0640 --name flat data/b");
        operator.ctl(peer, "get flat");
        assert!(
            operator
                .ctl(peer, "add --mode 755 data/file")
                .contains("use 0755")
        );
        let found = fs::metadata(peer.dir.join("flat")).unwrap();
        assert_eq!(found.permissions().mode() & 0o777, 0o750);
        for root in ["data", "back"] {
            set_mode(&format!("{root}/a/fixed"), 0o700);
        }
    });
}
