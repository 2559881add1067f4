//! Restores a backup to a cluster in which no peers suit some of its pins.

use std::fs;

use ipfs_cluster_tests::{Cluster, Setup, http, random_bytes};

use super::{ctl, two_regions, until, until_available};
use crate::run_test;

#[test]
fn restore_leaves_out_only_the_pins_of_a_lost_region() {
    run_test(async {
        let (cluster, dir) = (two_regions().await, tempfile::tempdir().unwrap());
        let (peer, data) = (&cluster.peers[0], dir.path().join("data"));
        fs::create_dir(&data).unwrap();
        let (path, copy) = (
            data.display(),
            dir.path().join("copy").display().to_string(),
        );
        for (name, flags) in [("us", "--on region=us "), ("plain", "")] {
            fs::write(data.join("file"), name).unwrap();
            ctl(
                peer,
                0,
                &format!("folder save {flags}--replication 1 {path} {name}"),
            );
        }
        ctl(peer, 0, &format!("backup --content {copy}"));
        let heir = Cluster::start(Setup::with_peers(1)).await;
        until_available(&heir).await;
        for flag in ["--dry-run ", ""] {
            let printed = ctl(&heir.peers[0], 4, &format!("restore {flag}{copy}"));
            assert!(
                printed.contains("no peers suit 1 pin")
                    && printed.contains("region=us")
                    && !printed.contains("--replication"),
                "{printed}"
            );
        }
        assert_eq!(ctl(&heir.peers[0], 0, "cat plain/file"), "plain");
        let (_, _, warning) = heir.peers[0].ctl(&["--timeout", "3", "ls", "us"]);
        assert!(warning.contains("us@1 has no pin"), "{warning}");
        let refused = ctl(
            &heir.peers[0],
            2,
            &format!("folder save --replication 1 {path} us"),
        );
        assert!(refused.contains("has no pin, so its copies"), "{refused}");
        until(&heir.peers[0], "/overview", |overview| {
            overview["problems"]
                .to_string()
                .contains("folder us has no pin")
        })
        .await;
        for flags in ["--replication 1 --on= ", ""] {
            ctl(&heir.peers[0], 0, &format!("folder save {flags}{path} us"));
        }
    });
}

#[test]
fn restore_ignores_the_placement_of_an_owner_that_it_leaves_out() {
    run_test(async {
        let (cluster, dir) = (two_regions().await, tempfile::tempdir().unwrap());
        let (peer, path) = (&cluster.peers[0], dir.path().display());
        fs::create_dir(dir.path().join("data")).unwrap();
        fs::write(dir.path().join("data/file"), "shared").unwrap();
        let saved = ctl(
            peer,
            0,
            &format!("folder save --replication 1 {path}/data f"),
        );
        let cid = saved.split_whitespace().nth(2).unwrap();
        let flags = "--no-status --replication 2 --on region=eu --name other";
        ctl(peer, 0, &format!("pin add {flags} {cid}"));
        ctl(peer, 0, &format!("backup --content {path}/copy"));
        let heir = Cluster::start(Setup::with_peers(1)).await;
        until_available(&heir).await;
        ctl(&heir.peers[0], 4, &format!("restore --dry-run {path}/copy"));
        ctl(
            &heir.peers[0],
            0,
            &format!("restore --only-name f {path}/copy"),
        );
        assert_eq!(ctl(&heir.peers[0], 0, "cat f/file"), "shared");
    });
}

#[test]
fn restore_leaves_out_only_the_pins_with_too_many_copies() {
    run_test(async {
        let (cluster, dir) = (two_regions().await, tempfile::tempdir().unwrap());
        let (peer, path) = (&cluster.peers[0], dir.path().display());
        fs::create_dir(dir.path().join("data")).unwrap();
        let save = |peer, flags: &str, name: &str, content: &str| {
            fs::write(dir.path().join("data/file"), content).unwrap();
            ctl(peer, 0, &format!("folder save {flags}{path}/data {name}"))
        };
        save(peer, "--replication 2 ", "two", "first");
        save(peer, "", "two", "second");
        save(peer, "--replication 1 ", "one", "other");
        let spread = save(peer, "--on region=eu:1,region=us:1 ", "spread", "far");
        ctl(peer, 0, &format!("backup --content {path}/spread"));
        ctl(peer, 0, "folder rm spread");
        ctl(peer, 0, &format!("backup --content {path}/copy"));
        let heir = Cluster::start(Setup::with_peers(1)).await;
        until_available(&heir).await;
        let new = &heir.peers[0];
        for flag in ["--dry-run ", ""] {
            let printed = ctl(new, 4, &format!("restore {flag}{path}/copy"));
            assert_eq!(
                printed.matches("no peers suit 2 pins").count(),
                1,
                "{printed}"
            );
            assert!(printed.contains("or with --replication"), "{printed}");
        }
        assert_eq!(ctl(new, 0, "cat one/file"), "other");
        until(new, "/overview", |all| {
            all["problems"].to_string().contains("two has no pin")
        })
        .await;
        ctl(new, 0, &format!("restore --replication 1 {path}/copy"));
        assert_eq!(ctl(new, 0, "cat two@1/file"), "first");
        save(new, "--keep 1 ", "two", "third");
        assert_eq!(ctl(new, 0, "pin ls").lines().count(), 2);

        // The rules of a pin can need more copies than the flag permits.
        let cid = spread.split_whitespace().nth(2).unwrap();
        for flag in ["--dry-run ", ""] {
            let restore = format!("restore {flag}--replication 1 --only-name spread {path}/spread");
            let printed = ctl(new, 4, &restore);
            assert!(
                printed.contains(&format!("no peers for: {cid}")),
                "{printed}"
            );
        }
    });
}

#[test]
fn repeated_restore_gives_each_record_its_claim() {
    run_test(async {
        let (cluster, dir) = (
            Cluster::start(Setup::with_peers(2)).await,
            tempfile::tempdir().unwrap(),
        );
        until_available(&cluster).await;
        let (peer, path) = (&cluster.peers[0], dir.path().display());
        fs::create_dir(dir.path().join("data")).unwrap();
        let [shared, _, named] =
            [("a", "shared"), ("b", "shared"), ("c", "named")].map(|(name, content)| {
                fs::write(dir.path().join("data/file"), content).unwrap();
                let saved = ctl(
                    peer,
                    0,
                    &format!("folder save --replication 2 {path}/data {name}"),
                );
                saved.split_whitespace().nth(2).unwrap().to_owned()
            });
        ctl(peer, 0, "key gen blog");
        ctl(peer, 0, &format!("name publish --key blog {named}"));
        ctl(peer, 0, "catalog create archive --all");
        ctl(peer, 0, &format!("backup --content {path}/copy"));
        ctl(peer, 0, &format!("backup {path}/list"));
        for (first, code) in [("list", 2), ("copy", 4)] {
            let heir = Cluster::start(Setup::with_peers(1)).await;
            until_available(&heir).await;
            let new = &heir.peers[0];
            fs::copy(peer.dir.join("names.key"), new.dir.join("names.key")).unwrap();
            let has_catalog = || ctl(new, 0, "catalog ls").contains("archive");
            let partial = ctl(new, code, &format!("restore {path}/{first}"));
            assert!(
                partial.contains("catalogs wait") && !has_catalog(),
                "{partial}"
            );
            let again = |flags: &str| {
                ctl(
                    new,
                    0,
                    &format!("restore --replication 1 {flags}{path}/copy"),
                )
            };
            again("--only-name a ");
            again("--only-name b ");
            ctl(new, 0, "folder rm a");
            ctl(new, 0, &format!("pin ls {shared}"));
            again("");
            ctl(new, 0, "folder rm c");
            ctl(new, 0, &format!("pin ls {named}"));
            assert!(has_catalog());
        }
    });
}

#[test]
fn sharded_content_gets_no_more_copies_than_peers() {
    run_test(async {
        let (cluster, dir) = (
            Cluster::start(Setup::with_peers(2)).await,
            tempfile::tempdir().unwrap(),
        );
        until_available(&cluster).await;
        let (peer, path) = (&cluster.peers[0], dir.path().display());
        let query = "shard=true&shard-size=600000&replication=2&name=big";
        let added = http::upload(
            peer.rest_port(),
            &format!("/add?{query}"),
            &random_bytes(1_000_000),
        )
        .await;
        let lines = added.unwrap().items().unwrap();
        let root = lines.iter().find(|line| line["name"] == "f").unwrap()["cid"]
            .as_str()
            .unwrap();
        ctl(peer, 0, &format!("backup --content {path}/copy"));
        ctl(peer, 0, &format!("backup {path}/list"));
        let heir = Cluster::start(Setup::with_peers(1)).await;
        until_available(&heir).await;
        let new = &heir.peers[0];
        ctl(new, 2, &format!("restore {path}/list"));
        assert!(!ctl(new, 0, "pin ls --filter meta-pin").contains(root));

        ctl(new, 0, &format!("restore --replication 1 {path}/copy"));
        let raises = [
            format!("pin set {root} --replication 2"),
            format!("restore {path}/list"),
            format!("restore {path}/copy"),
        ];
        for raise in raises {
            let refused = ctl(new, 2, &raise);
            assert!(refused.contains("not enough peers"), "{refused}");
            let shards = ctl(new, 0, "pin ls --filter shard-pin");
            assert!(
                shards.contains("1--1") && !shards.contains("2--2"),
                "{shards}"
            );
        }
        let repin = ctl(new, 2, &format!("pin add {root}"));
        assert!(repin.contains("ipfs-cluster-ctl pin set"), "{repin}");
        ctl(new, 0, &format!("pin set {root} --name other"));
        ctl(peer, 0, &format!("pin set {root} --replication 1"));
        ctl(peer, 0, &format!("pin set {root} --replication 2"));

        // The parts of a denied root stay away, too.
        ctl(peer, 0, &format!("deny add --unpin {root}"));
        for backup in ["list", "copy"] {
            let refused = ctl(peer, 2, &format!("restore {path}/{backup}"));
            assert!(
                refused.contains("denied") && !refused.contains("uploaded"),
                "{refused}"
            );
            assert_eq!(ctl(peer, 0, "pin ls"), "");
        }
    });
}

#[test]
fn name_takes_over_a_stronger_restored_claim() {
    run_test(async {
        let (cluster, dir) = (
            Cluster::start(Setup::with_peers(2)).await,
            tempfile::tempdir().unwrap(),
        );
        until_available(&cluster).await;
        let (peer, path) = (&cluster.peers[0], dir.path().display());
        let cid = http::add(peer.rest_port(), "replication=2", b"page").await;
        ctl(peer, 0, "key gen blog");
        ctl(peer, 0, &format!("name publish --key blog {cid}"));
        ctl(peer, 0, &format!("pin rm --no-status {cid}"));
        ctl(peer, 0, &format!("backup --content {path}/copy"));
        let heir = Cluster::start(Setup::with_peers(2)).await;
        until_available(&heir).await;
        let new = &heir.peers[0];
        fs::copy(peer.dir.join("names.key"), new.dir.join("names.key")).unwrap();
        ctl(new, 0, &format!("restore --replication 1 {path}/copy"));
        ctl(
            new,
            0,
            &format!("pin add --no-status --replication -1 {cid}"),
        );
        ctl(new, 0, &format!("restore {path}/copy"));
        ctl(new, 0, &format!("pin rm --no-status {cid}"));
        assert!(ctl(new, 0, "pin ls").contains("2--2"));
        ctl(new, 0, "key rm --force blog");
        assert_eq!(ctl(new, 0, "pin ls"), "");
    });
}

#[test]
fn overruled_rules_do_not_hold_up_a_restore() {
    run_test(async {
        let (cluster, dir) = (two_regions().await, tempfile::tempdir().unwrap());
        let (peer, path) = (&cluster.peers[0], dir.path().display());
        let mut cids = Vec::new();
        for query in ["replication=1", "replication=-1"] {
            cids.push(http::add(peer.rest_port(), query, query.as_bytes()).await);
        }
        fs::write(dir.path().join("cids"), cids.join("\n")).unwrap();
        for _ in 0..2 {
            let synced = ctl(
                peer,
                0,
                &format!("pin sync --on region=us --yes {path}/cids"),
            );
            assert_eq!(synced.matches("keeps the placement").count(), 2, "{synced}");
        }
        ctl(peer, 0, &format!("backup --content {path}/copy"));
        let heir = Cluster::start(Setup::with_peers(1)).await;
        until_available(&heir).await;
        for flag in ["--dry-run ", ""] {
            ctl(
                &heir.peers[0],
                0,
                &format!("restore --replication 1 {flag}{path}/copy"),
            );
        }
        for cid in cids {
            let pin = until(&heir.peers[0], &format!("/allocations/{cid}"), |_| true).await;
            assert_eq!(pin["claims"]["count"], 2, "{pin}");
        }
    });
}
