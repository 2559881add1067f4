//! Folders in backups, and their way back.

use super::*;

#[test]
fn export_keeps_versions_and_their_shared_cost() {
    run_test(async {
        let ((old, operator), (new, heir)) = (
            start_with_login(Setup::with_peers(1)).await,
            start_with_login(Setup::with_peers(1)).await,
        );
        let (peer, other) = (&old.peers[0], &new.peers[0]);
        let alice = operator.tenant(peer, "alice", "--max-size 3MB");
        write_data(peer);
        for night in 1..=3 {
            write(peer, "data/log", night.to_string());
            save(&alice, peer, &format!("--keep-within 30d -m night{night} "));
            let exported = operator.ctl(peer, "export copy");
            assert!(
                night == 1 || exported.contains("new: 2 blocks"),
                "{exported}"
            );
        }
        heir.ctl(
            other,
            &format!("import --wait {}", peer.dir.join("copy").display()),
        );
        for command in ["folder ls", "folder history photos", "cat photos@2/log"] {
            assert_eq!(alice.ctl(other, command), alice.ctl(peer, command));
        }
        assert_eq!(
            used_bytes(&alice, other).await,
            used_bytes(&alice, peer).await
        );
    });
}

#[test]
fn import_keeps_holders_and_metadata_and_mixes_no_histories() {
    run_test(async {
        let (old, user) = start_with_login(Setup::with_peers(1)).await;
        let (new, heir) = start_with_login(Setup::with_peers(3)).await;
        let (peer, other) = (&old.peers[0], &new.peers[0]);
        write_data(peer);
        for night in 1..=3 {
            write(peer, "data/log", night.to_string());
            save(
                &user,
                peer,
                "--replication 1 --keep 3 --metadata public=no ",
            );
        }
        assert_eq!(
            save(&user, peer, "--metadata public=yes ")["unchanged"],
            true
        );
        user.ctl(peer, "export copy");
        write(other, "data/log", "tonight");
        save(&heir, other, "");
        let import = format!("import --wait {}", peer.dir.join("copy").display());
        let (code, printed) = heir.run(other, &import);
        assert!(
            code != 0 && printed.contains("another history"),
            "{printed}"
        );
        heir.ctl(other, "folder rm photos");
        heir.ctl(other, &import);
        assert_eq!(holders(&heir, other, "photos").await.len(), 1);
        let pins = heir.get(other, "/allocations?name=photos").await;
        let mut public = Vec::from_iter(pins.iter().map(|pin| pin["metadata"]["public"].as_str()));
        public.sort();
        assert_eq!(public, ["no", "no", "yes"].map(Some));
    });
}

#[test]
fn overwriting_restore_keeps_the_present_retention() {
    run_test(async {
        let (cluster, user) = start_with_login(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        write(peer, "data/log", "1");
        save(&user, peer, "--keep 1 ");
        user.ctl(peer, "backup pins.ndjson");
        write(peer, "data/log", "2");
        save(&user, peer, "--keep 5 ");
        user.ctl(peer, "restore --overwrite pins.ndjson");
        let folder = user
            .get(peer, "/folders/photos?consistency=linearizable")
            .await
            .remove(0);
        assert!(
            folder["retention"]["count"] == 5 && folder["versions"] == 2,
            "{folder}"
        );
    });
}

#[test]
fn restore_and_its_dry_run_name_a_retention_that_ends_versions() {
    run_test(async {
        let (cluster, user) = start_with_login(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        for text in ["1", "2", "3"] {
            write(peer, "data/log", text);
            save(&user, peer, "");
        }
        user.ctl(peer, "backup pins.ndjson");
        for (removed, keep, is_named) in [("@1", 3, false), ("@1", 2, true), ("", 0, false)] {
            user.ctl(peer, &format!("folder rm photos{removed}"));
            if keep > 0 {
                user.ctl(peer, &format!("folder set --keep {keep} photos"));
            }
            for flag in ["--dry-run ", ""] {
                let printed = user.ctl(peer, &format!("restore {flag}pins.ndjson"));
                let has_note = printed.contains("folder set --keep all photos");
                assert_eq!(has_note, is_named, "{printed}");
            }
        }
    });
}

#[test]
fn restore_of_another_history_names_the_retention_that_stays() {
    run_test(async {
        let (first, user) = start_with_login(Setup::with_peers(1)).await;
        let (second, other) = start_with_login(Setup::with_peers(1)).await;
        let (source, peer) = (&first.peers[0], &second.peers[0]);
        for (texts, file) in [(["1", "2"], "early"), (["3", "4"], "late")] {
            for text in texts {
                write(source, "data/log", text);
                save(&user, source, "");
            }
            user.ctl(source, &format!("backup {}", peer.dir.join(file).display()));
        }
        other.ctl(peer, "restore early");
        write(peer, "data/log", "own");
        save(&other, peer, "--keep 2 ");
        for flag in ["--dry-run ", ""] {
            let printed = other.run(peer, &format!("restore {flag}late")).1;
            assert!(
                printed.contains("folder set --keep all photos"),
                "{printed}"
            );
        }
    });
}

#[test]
fn unchanged_save_makes_no_run() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        write(peer, "data/log", "0");
        let mut former = 0;
        for _ in 0..3 {
            save(&operator, peer, "");
            let revision = operator.get(peer, "/folders/photos").await[0]["revision"]
                .as_u64()
                .unwrap();
            assert!(std::mem::replace(&mut former, revision) < revision);
            operator.ctl(peer, "backup --content copy");
        }
        assert_eq!(
            fs::read_dir(peer.dir.join("copy/backups")).unwrap().count(),
            1
        );
    });
}

#[test]
fn restore_repeats_no_revision() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(1)).await;
        let (peer, mut revisions) = (&cluster.peers[0], Vec::new());
        for (text, copy) in [("0", "first"), ("1", "second")] {
            write(peer, "data/log", text);
            save(&operator, peer, "");
            operator.ctl(peer, &format!("backup --content {copy}"));
        }
        for copies in [&["first", "second"][..], &["second"], &["first"]] {
            operator.ctl(peer, "folder rm photos");
            for copy in copies {
                operator.ctl(peer, &format!("restore --only-name photos {copy}"));
                let folder = operator.get(peer, "/folders/photos").await;
                revisions.push(folder[0]["revision"].as_u64().unwrap());
            }
        }
        assert!(revisions.is_sorted_by(|a, b| a < b), "{revisions:?}");
    });
}

#[test]
fn one_folder_returns_from_a_backup() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let alice = operator.tenant(peer, "alice", "--max-size 30MB");
        write(peer, "data/log", "0");
        // Lists show this name for the first version.
        operator.ctl(peer, "add -r --name old data");
        for night in 0..3 {
            write(peer, "data/log", night.to_string());
            save(&operator, peer, "--keep 5 ");
            operator.ctl(peer, "folder save data other");
            write(peer, "data/log", format!("alice {night}"));
            save(&alice, peer, "");
        }
        operator.ctl(peer, "add -r --name temporary --expire-in 1h data");
        assert!(
            operator
                .ctl(peer, "pin explain temporary")
                .contains(", or wait until")
        );
        operator.ctl(peer, "backup --content copy");
        let state = |user: &User| user.ctl(peer, "folder history photos");
        let (own, of_tenant) = (state(&operator), state(&alice));
        for command in [
            "folder rm photos",
            "folder rm other",
            "pin rm old",
            "pin rm temporary",
        ] {
            operator.ctl(peer, command);
        }
        alice.ctl(peer, "folder rm photos");

        operator.ctl(peer, "restore --only-name photos copy");
        assert_eq!(state(&operator), own);
        assert_eq!(operator.ctl(peer, "cat photos@1/log"), "0");
        assert!(!operator.ctl(peer, "folder ls").contains("other"));
        assert!(!alice.ctl(peer, "folder ls").contains("photos"));
        // The folder is the only owner.
        operator.ctl(peer, "folder rm photos");
        let pins = operator
            .get(peer, "/allocations?consistency=linearizable")
            .await;
        assert!(pins.is_empty(), "{pins:?}");

        // The version of the tenant had the same content, without an expiry.
        operator.ctl(peer, "restore --only-name temporary copy");
        let pins = operator
            .get(peer, "/allocations?consistency=linearizable")
            .await;
        assert!(
            pins.len() == 1 && pins[0]["expire_at"] != "0001-01-01T00:00:00Z",
            "{pins:?}"
        );

        operator.ctl(peer, "--tenant alice restore --only-name photos copy");
        assert_eq!(state(&alice), of_tenant);
        // A selected pin outlasts the version with its content.
        operator.ctl(peer, "restore --only-name *o* copy");
        for command in ["folder rm photos", "folder rm other"] {
            operator.ctl(peer, command);
        }
        assert_eq!(operator.ctl(peer, "cat old/log"), "0");
    });
}

#[test]
fn further_copies_from_a_restore_end_with_their_versions() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(2)).await;
        let peer = &cluster.peers[0];
        let alice = operator.tenant(
            peer,
            "alice",
            "--max-size 30MB --replication-min 1 --replication-max 1",
        );
        for (user, saves, restores) in [
            (&operator, "--replication 1 ", ""),
            (&alice, "", "--tenant alice "),
        ] {
            for night in 0..2 {
                write(peer, "data/log", format!("{saves}{night}"));
                save(user, peer, saves);
            }
            operator.ctl(peer, "backup --content copy");
            let history = user.ctl(peer, "folder history photos");
            operator.ctl(
                peer,
                &format!("{restores}restore --replication 2 --only-name photos copy"),
            );
            assert_eq!(user.ctl(peer, "folder history photos"), history);
            let pins = || operator.get(peer, "/allocations?consistency=linearizable");
            let found = pins().await;
            let factors = Vec::from_iter(found.iter().map(|pin| &pin["replication_factor_min"]));
            assert_eq!(factors, [2, 2], "{restores}");
            user.ctl(peer, "folder rm photos");
            assert_eq!(pins().await, [] as [Value; 0], "{restores}");
        }
    });
}

#[test]
fn restored_versions_keep_their_own_factors() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(2)).await;
        let peer = &cluster.peers[0];
        // Two versions have the root of the pin.
        for text in ["a", "b", "a"] {
            write(peer, "data/log", text);
            save(&operator, peer, "--replication 1 ");
        }
        operator.ctl(peer, "add -r --name wide --replication 2 data");
        operator.ctl(peer, "backup --content copy");
        for command in [
            "pin rm wide",
            "folder rm photos",
            "restore copy",
            "pin rm wide",
        ] {
            operator.ctl(peer, command);
        }
        let pins = operator
            .get(peer, "/allocations?consistency=linearizable")
            .await;
        let factors = Vec::from_iter(pins.iter().map(|pin| &pin["replication_factor_min"]));
        assert_eq!(factors, [1, 1]);
    });
}

#[test]
fn selection_of_a_backup_separates_the_owners_of_one_root() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let alice = operator.tenant(peer, "alice", "--max-size 30MB");
        write(peer, "data/log", "0");
        let saved = save(&operator, peer, "");
        let cid = saved["cid"].as_str().unwrap();
        operator.ctl(peer, &format!("site set photos.test {cid}"));
        save(&alice, peer, "");
        alice.ctl(peer, &format!("pin add --name own {cid}"));
        operator.ctl(peer, "tenant set alice --domain photos.alice.test");
        alice.ctl(peer, &format!("site set photos.alice.test {cid}"));
        operator.ctl(peer, "backup --content copy");
        for (user, command) in [
            (&operator, "site rm --unpin photos.test"),
            (&operator, "folder rm photos"),
            (&alice, "folder rm photos"),
            (&alice, "site rm --unpin photos.alice.test"),
            (&alice, "pin rm own"),
        ] {
            user.ctl(peer, command);
        }
        let pins = async |user: &User| {
            user.get(peer, "/allocations?consistency=linearizable")
                .await
        };

        operator.ctl(peer, "--tenant alice restore --only-name own copy");
        alice.ctl(peer, "pin rm own");
        assert_eq!(pins(&operator).await, [] as [Value; 0]);
        operator.ctl(peer, "restore --only-name photos* copy");
        operator.ctl(peer, "folder rm photos");
        assert_eq!(operator.ctl(peer, "cat photos.test/log"), "0");
        for names in [
            ["photos*"; 2],
            ["photos", "photos.*"],
            ["photos.*", "photos"],
        ] {
            for name in names {
                operator.ctl(
                    peer,
                    &format!("--tenant alice restore --only-name {name} copy"),
                );
            }
            alice.ctl(peer, "folder rm photos");
            assert_eq!(alice.ctl(peer, "cat photos.alice.test/log"), "0");
            alice.ctl(peer, "pin rm photos.alice.test");
        }
        assert!(
            operator
                .ctl(peer, "--tenant alice restore copy")
                .contains("keep the source")
        );
    });
}
