//! Versions that the retention must not end.

use std::{fs, os::unix::fs::symlink, path::Path, process::Command, time::SystemTime};

use ipfs_cluster_protocol::id::Cid;
use ipfs_cluster_tests::{Cluster, Setup, tenants::start_with_login};
use sha2::{Digest, Sha256};

use super::{save, save_until_cached, write};
use crate::{owners::run, run_test};

#[test]
fn flag_of_the_retention_changes_only_its_own_rule() {
    run_test(async {
        let (cluster, dir) = (
            Cluster::start(Setup::with_peers(1)).await,
            tempfile::tempdir().unwrap(),
        );
        let save = format!("save {}", dir.path().display());
        for (step, (command, versions, kept)) in [
            (
                format!("{save} f --keep-within 90d"),
                1,
                "those of the last 90d",
            ),
            (
                format!("{save} f --keep 1"),
                2,
                "the newest 1 and those of the last 90d",
            ),
            (
                format!("{save} f"),
                3,
                "the newest 1 and those of the last 90d",
            ),
            (
                "set f --keep 3".into(),
                3,
                "the newest 3 and those of the last 90d",
            ),
            (
                "set f --keep-within 1s".into(),
                3,
                "the newest 3 and those of the last 1s",
            ),
            ("set f --keep all".into(), 3, "all"),
            ("set f --keep 2".into(), 2, "the newest 2"),
        ]
        .into_iter()
        .enumerate()
        {
            fs::write(dir.path().join("file"), step.to_string()).unwrap();
            let printed = run(&cluster.peers[0], 0, &format!("folder {command}"));
            assert!(
                printed.contains(&format!("f has {versions} version"))
                    && printed.contains(&format!("keeps {kept}\n")),
                "{command}: {printed}"
            );
        }
    });
}

#[test]
fn version_without_a_pin_pushes_out_no_other() {
    run_test(async {
        let (cluster, dir) = (
            Cluster::start(Setup::with_peers(1)).await,
            tempfile::tempdir().unwrap(),
        );
        let peer = &cluster.peers[0];
        let save = |flags: &str, content: &str| {
            fs::write(dir.path().join("file"), content).unwrap();
            run(
                peer,
                0,
                &format!("folder save {flags}{} f", dir.path().display()),
            )
        };
        let is_readable = |n: &u8| peer.ctl(&["cat", &format!("f@{n}/file")]).0 == 0;
        let numbers = || Vec::from_iter((1..=5).filter(is_readable));
        save("--keep 3 ", "1");
        let second = save("", "2");
        save("", "3");
        let cid = second.split_whitespace().nth(2).unwrap();
        run(peer, 0, &format!("deny add --unpin {cid}"));
        let held = save("", "4");
        assert!(
            held.contains("f@2 has no pin of its own, so older versions stay"),
            "{held}"
        );
        peer.wait_for_ctl(&["overview"], "f@2 has no pin").await;
        assert_eq!(numbers(), [1, 3, 4]);

        // The pin of another owner can end at any time.
        run(peer, 0, &format!("deny rm {cid}"));
        run(peer, 0, &format!("pin add --no-status {cid}"));
        let set = run(peer, 0, "folder set --keep 3 f");
        assert!(
            set.contains("version 2, which has no pin of its own"),
            "{set}"
        );
        assert!(is_readable(&1));

        // The count has passed the version.
        assert!(!save("", "5").contains("has no pin"));
        assert_eq!(numbers(), [3, 4, 5]);
    });
}

fn replace_cid(cache: &Path, old: &[u8], new: &[u8]) {
    let mut bytes = fs::read(cache).unwrap();
    bytes.truncate(bytes.len() - 32);
    let at = bytes.windows(old.len()).position(|cid| cid == old).unwrap();
    bytes[at..at + old.len()].copy_from_slice(new);
    bytes.extend(Sha256::digest([b"file cache 1", &bytes[..]].concat()));
    fs::write(cache, bytes).unwrap();
}

/// The test cannot damage a disk, so it lets the cache expect other content.
#[test]
fn file_that_differs_with_the_same_times_keeps_all_versions() {
    run_test(async {
        let (cluster, user) = start_with_login(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let mut system = Command::new("stat");
        let system = system.args(["-f", "-c", "%t"]).arg(&peer.dir).output();
        if system.unwrap().stdout != b"ef53\n" {
            return eprintln!("skipped without ext4");
        }
        let hash = |content: &str| {
            write(peer, "data/db", content);
            let cid = user.ctl(peer, "add -Q --only-hash data/db");
            cid.trim().parse::<Cid>().unwrap().to_bytes()
        };
        let (good, bad) = (hash("good"), hash("damaged"));
        let saved = save_until_cached(&user, peer, "--keep 1 ").await;
        let caches = fs::read_dir(peer.dir.join("cache/ipfs-cluster/folders")).unwrap();
        let cache = caches.last().unwrap().unwrap().path();
        let cache = cache.join(saved["cid"].as_str().unwrap());
        replace_cid(&cache, &bad, &good);

        let at = |path| peer.dir.join(path);
        let steps = [
            "lack file",
            "read all",
            "lose cache",
            "link",
            "move",
            "lack file",
            "next",
        ];
        symlink("nowhere", at("data/gone")).unwrap();
        for (number, step) in (2..).zip(steps) {
            write(peer, "data/log", number.to_string());
            let (mut flags, mut place) = ("", "data");
            match step {
                "lack file" => flags = "--dereference-symlinks --ignore db ",
                "read all" => flags = "--read-all ",
                "link" => fs::hard_link(at("data/db"), at("link")).unwrap(),
                "move" => {
                    place = "other/data";
                    write(peer, "other/data/log", "moved");
                    fs::hard_link(at("data/db"), at("other/data/db")).unwrap();
                }
                _ => {}
            }
            let (code, printed) = user.run(peer, &format!("folder save {flags}{place} photos"));
            let is_named = printed.contains("data/db differs from an earlier version");
            assert!(
                code == 4
                    && is_named == (step != "lack file")
                    && printed.contains(&format!("photos has {number} versions")),
                "{step}: {printed}"
            );
            // As if the run had been killed before it wrote its cache.
            if step == "read all" {
                let cid = printed.split_whitespace().nth(2).unwrap();
                fs::remove_file(cache.with_file_name(cid)).unwrap();
            }
        }
        // The first version of a tenant has the same root, and so replaces the cache.
        let tenant = user.tenant(peer, "alice", "");
        for user in [&tenant, &user] {
            assert_eq!(user.run(peer, "folder save data photos").0, 4);
        }
        let file = fs::File::open(peer.dir.join("data/db")).unwrap();
        file.set_modified(SystemTime::now()).unwrap();
        for flags in ["", "--read-all "] {
            assert_eq!(save(&user, peer, flags)["incomplete"], false);
        }
    });
}
