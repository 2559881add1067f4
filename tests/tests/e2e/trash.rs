//! The trash, and what collections spare.

use std::{process::Command, time::Duration};

use ipfs_cluster_tests::{
    Cluster, Peer, Setup, binary, blocks, http, random_bytes, tenants::start_with_login, wait_until,
};

use crate::{
    add, cat, get, id,
    owners::{assert_prints, run},
    run_test,
};

const LIMIT: Duration = Duration::from_secs(120);

fn has_blocks(peer: &Peer, cid: &str) -> bool {
    blocks::verify_dag(&blocks::ipfs_dir(&peer.dir), cid).is_ok()
}

async fn until_logged(peer: &Peer, text: &str) {
    wait_until(text, LIMIT, || async {
        peer.log()
            .contains(text)
            .then_some(())
            .ok_or(peer.log_tail())
    })
    .await;
}

/// Returns the arguments after the host in the first undo of an output.
pub(crate) fn undo_in(printed: &str) -> String {
    let undo = printed
        .lines()
        .find(|line| line.contains(" within 7 days: "));
    undo.expect(printed).split_once("' ").unwrap().1.to_owned()
}

#[test]
fn each_kind_of_removal_prints_a_working_undo() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(2)).await;
        let (peer, dir) = (&cluster.peers[1], tempfile::tempdir().unwrap());
        run(peer, 0, "tenant create acme --domain a.test");
        let cases = [
            (
                "--tenant acme add -r --name own DIR",
                "--tenant acme pin rm own",
            ),
            (
                "--tenant acme site deploy DIR a.test",
                "site rm --unpin a.test",
            ),
            ("site deploy DIR b.test", "site rm --unpin b.test"),
            (
                "site deploy DIR c.test; site deploy DIR c.test --preview p",
                "site rm c.test",
            ),
            (
                "--tenant acme key gen k; --tenant acme add -r --name n DIR; --tenant acme name publish --key k n",
                "key rm --force acme/k",
            ),
            ("folder save DIR one", "folder rm one"),
            ("folder save DIR two", "folder save DIR two --keep 1"),
            ("folder save DIR three --keep 1", "folder save DIR three"),
            ("site deploy DIR d.test", "site deploy DIR d.test --keep 1"),
            (
                "tenant create gone; --tenant gone add -r DIR",
                "tenant rm --purge --yes gone",
            ),
        ];
        for (number, (write, removal)) in cases.into_iter().enumerate() {
            let enter = |line: &str| {
                let page = format!("{number} {line}");
                std::fs::write(dir.path().join("index.html"), page).unwrap();
                run(peer, 0, &line.replace("DIR", dir.path().to_str().unwrap()))
            };
            write.split("; ").for_each(|line| drop(enter(line)));
            assert_prints(peer, 0, &undo_in(&enter(removal)), &["1 restored"]);
        }
    });
}

#[test]
fn restore_names_metadata_that_does_not_return() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let file = crate::owners::list(peer, "same");
        run(peer, 0, "tenant create acme");
        for owner in ["", "--tenant acme "] {
            let undos = ["1", "2"].map(|n| {
                run(
                    peer,
                    0,
                    &format!("{owner}add --name n{n} --metadata k={n} {file}"),
                );
                undo_in(&run(peer, 0, &format!("{owner}pin rm n{n}")))
            });
            assert!(!run(peer, 0, &undos[0]).contains("warning"));
            let warnings = [
                "keeps k=1; the removed pin had k=2",
                "the trash keeps 1 restored pin ",
            ];
            assert_prints(peer, 4, &undos[1], &warnings);
            assert_prints(peer, 0, &format!("{owner}--json trash ls"), &[r#""k":"2""#]);
            run(peer, 0, &format!("{owner}pin set n2 --metadata k=2"));
            run(peer, 0, &undos[1]);
            assert_prints(
                peer,
                4,
                &format!("{} --yes", undos[1].replace("restore", "empty")),
                &["no such pin"],
            );
        }
    });
}

#[test]
fn notes_for_a_tenant_concern_its_own_pins() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        run(peer, 0, "tenant create acme");
        for content in ["first", "second"] {
            let file = crate::owners::list(peer, content);
            run(peer, 0, &format!("--tenant acme add --name own {file}"));
            run(peer, 0, "--tenant acme pin rm own");
        }
        assert_prints(
            peer,
            0,
            "--tenant acme key gen k",
            &["ctl --tenant acme name publish"],
        );
        let next = "`ipfs-cluster-ctl --tenant acme pin ls`";
        assert_prints(peer, 1, "--tenant acme pin rm own", &[next]);
        let file = crate::owners::list(peer, "twice");
        for name in ["one", "two"] {
            run(peer, 0, &format!("--tenant acme add --name {name} {file}"));
        }
        let all_names = "run \"ipfs-cluster-ctl --tenant acme pin rm ";
        assert_prints(peer, 0, "--tenant acme pin rm two", &[all_names]);
        run(peer, 0, "tenant set acme --suspended");
        let printed = run(peer, 0, "tenant set acme --max-size 1MB --max-pins 2");
        assert!(!printed.contains("warning"), "{printed}");
        let warning = ["the trash of acme has 2 pins", "a lower quota deletes"];
        assert_prints(peer, 0, "tenant set acme --max-size 2B", &warning);
    });
}

#[test]
fn trash_keeps_names_that_do_not_fit() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, long) = (&cluster.peers[0], "x".repeat(200));
        let cid = add(peer, &format!("name=first{long}"), b"same").await;
        let undo = undo_in(&run(peer, 0, &format!("pin rm {cid}")));
        for number in 0..31 {
            add(peer, &format!("name={number}{long}"), b"same").await;
        }
        assert_prints(peer, 4, &undo, &["has not got its name first"]);
        assert_prints(peer, 0, "trash ls", &["| first"]);
    });
}

#[test]
fn undo_of_a_retention_spares_other_versions() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(2)).await;
        let (peer, dir) = (&cluster.peers[1], tempfile::tempdir().unwrap());
        for name in ["a", "b", "a", "b", "a", "b"] {
            std::fs::write(dir.path().join("file"), random_bytes(20)).unwrap();
            run(
                peer,
                0,
                &format!("folder save {} {name}", dir.path().display()),
            );
        }
        let undo = undo_in(&run(peer, 0, "folder set a --keep 1"));
        run(peer, 0, "folder set b --keep 1");
        wait_until("the retention", LIMIT, || async {
            let rows = run(peer, 0, "trash ls -q");
            (rows.lines().count() == 4).then_some(()).ok_or(rows)
        })
        .await;
        assert_prints(peer, 0, &undo, &["2 restored"]);
        assert_eq!(run(peer, 0, "trash ls").matches("| b |").count(), 2);
    });
}

#[test]
fn failed_log_stops_only_a_shorter_retention() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, dir) = (&cluster.peers[0], tempfile::tempdir().unwrap());
        for (keep, newest) in [("2", 1), ("2", 2), ("2", 3), ("1", 3)] {
            std::fs::write(dir.path().join("file"), random_bytes(20)).unwrap();
            let mut save = Command::new(binary::ctl());
            save.env_clear().env("XDG_CACHE_HOME", &peer.dir);
            save.args([
                "--host",
                &peer.addresses().rest[0],
                "folder",
                "save",
                "--keep",
                keep,
            ]);
            let log = std::fs::File::create("/dev/full").unwrap();
            save.arg(dir.path()).arg("a").stderr(log).output().unwrap();
            let history = run(peer, 0, "--json folder history a");
            assert!(
                history
                    .lines()
                    .next()
                    .unwrap()
                    .contains(&format!(r#""number":{newest},"#)),
                "{history}"
            );
        }
    });
}

#[test]
fn undo_restores_only_its_own_removal() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let cid = add(peer, "name=lasting", b"same").await;
        let undo = undo_in(&run(peer, 0, "pin rm lasting"));
        add(peer, "name=later&expire-in=1h", b"same").await;
        run(peer, 0, "pin rm later");
        assert_prints(peer, 0, &undo, &["1 restored"]);
        let pin = get(peer, &format!("/allocations/{cid}")).await;
        assert_eq!(
            [&pin["name"], &pin["expire_at"]],
            ["lasting", "0001-01-01T00:00:00Z"]
        );
        assert_prints(peer, 1, &undo, &["already restored"]);
    });
}

#[test]
fn parts_return_with_the_names_of_their_root() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        // The rows of the parts fill more than one page.
        let (peer, data) = (&cluster.peers[0], random_bytes(3_500_000));
        let chunks = "chunker=size-10000";
        for name in ["first", "second", "third"] {
            add(
                peer,
                &format!("shard=true&shard-size=15000&{chunks}&name={name}"),
                &data,
            )
            .await;
            run(peer, 0, &format!("pin rm {name}"));
        }
        run(peer, 0, "trash restore second");
        let pins = run(peer, 0, "pin ls");
        assert!(
            pins.lines().count() > 350 && pins.lines().all(|pin| pin.contains("| second")),
            "{pins}"
        );
        assert_eq!(
            cat(
                peer,
                &add(peer, &format!("only-hash=true&{chunks}"), &data).await
            )
            .await,
            data
        );
    });
}

#[test]
fn printed_command_restores_pins_with_all_options() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(2)).await;
        let (peer, data) = (&cluster.peers[1], random_bytes(900_000));
        let earlier = add(peer, "", b"earlier").await;
        run(peer, 0, &format!("pin rm --wait {earlier}"));
        let plain = add(peer, "replication=1&name=a&meta-k=v&expire-in=9h", b"plain").await;
        add(peer, "shard=true&shard-size=400000&name=s", &data).await;
        let sharded = add(peer, "only-hash=true", &data).await;
        let path = format!("/allocations/{plain}?consistency=linearizable");
        let (before, pins) = (
            get(peer, &path).await,
            run(peer, 0, "pin ls").lines().count(),
        );
        let printed = run(peer, 0, &format!("pin rm {plain} {sharded}"));
        let undo = printed
            .split("ipfs-cluster-ctl ")
            .nth(1)
            .unwrap()
            .lines()
            .next()
            .unwrap();
        let host = format!("--host '{}' ", peer.addresses().rest[0]);
        let undo = undo.strip_prefix(&host).expect(undo);
        assert_eq!(run(peer, 0, "trash ls").lines().count(), 3);
        let holder = before["allocations"][0].as_str().unwrap();
        assert_prints(
            peer,
            0,
            &format!("peers rm --dry-run {holder}"),
            &["The trash has 1 pin whose"],
        );
        assert_prints(peer, 1, "trash restore", &["no pin is selected"]);
        assert_prints(
            peer,
            2,
            "trash ls --since 1h --until 2h",
            &["later than until"],
        );
        cluster.peers[1].kill();
        cluster.restart(1).await;
        let peer = &cluster.peers[1];
        peer.wait_for_ctl(&["trash", "ls"], &plain).await;
        assert_prints(
            peer,
            0,
            undo,
            &["2 restored, 0 failed", "2 stored, 0 not found"],
        );
        assert_eq!(
            (
                get(peer, &path).await,
                run(peer, 0, "pin ls").lines().count()
            ),
            (before, pins)
        );
        assert_eq!(cat(peer, &sharded).await, data);

        assert_prints(peer, 0, "ipfs gc", &["blocks that were in the trash: 1"]);
        assert_prints(
            peer,
            4,
            "trash restore --all",
            &[&format!("not found yet: {earlier}")],
        );
        run(peer, 0, &format!("pin rm {sharded}"));
        run(peer, 0, &format!("deny add --unpin {plain} {sharded}"));
        assert_eq!(get(peer, "/trash/info").await["rows"], 0);
    });
}

#[test]
fn collection_follows_earlier_unpins() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, mut cids) = (&cluster.peers[0], Vec::new());
        for number in 0..600u32 {
            cids.push(add(peer, "", &number.to_be_bytes()).await);
        }
        let lines = cids
            .iter()
            .map(|cid| format!("{{\"cid\":\"{cid}\",\"unpin\":true}}\n"));
        let lines = String::from_iter(lines);
        let unpinned = http::send(peer.rest_port(), "POST", "/pins", "", lines.as_bytes()).await;
        assert_eq!(unpinned.unwrap().status, 200);
        assert_prints(peer, 0, "ipfs gc", &["blocks that were in the trash: 600"]);
    });
}

#[test]
fn tenant_restores_its_own_pins_within_quota() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let (alice, bob) = (
            operator.tenant(peer, "alice", "--max-pins 1"),
            operator.tenant(peer, "bob", "--max-pins 1"),
        );
        let first = alice.add(peer, "name=first", "first").await;
        alice.ctl(peer, &format!("pin set --name photo {first}"));
        alice.refused(peer, &format!("pin set -r 1 {first}"), "only the name");
        alice.ctl(peer, &format!("pin rm {first}"));
        bob.refused(peer, &format!("trash restore {first}"), "no such pin");
        bob.ctl(peer, "trash empty --yes");
        assert_eq!(
            operator.get(peer, "/trash/info").await[0]["tenants"][0],
            "alice"
        );
        assert!(bob.get(peer, "/trash/info").await[0]["tenants"][0].is_null());
        alice.add(peer, "", "second").await;
        alice.refused(peer, "trash restore --all", "quota exceeded");
        operator.ctl(peer, "tenant set alice --max-pins 2");
        let unknown = ipfs_cluster_tests::random_cid();
        for command in [
            format!("trash empty --yes {unknown}"),
            format!("trash restore --name photo {first} {unknown}"),
        ] {
            let (code, text) = alice.run(peer, &command);
            assert_eq!(code, 4, "{text}");
            assert!(text.contains(&format!("{unknown} is not in")), "{text}");
            assert!(!text.contains(&format!("{first} is not in")), "{text}");
        }
        assert!(alice.ctl(peer, "pin ls").contains("| photo |"));
        operator.ctl(peer, "tenant rm --purge --yes alice");
        assert!(operator.ctl(peer, "trash ls").contains("| tenant by "));
        assert!(
            operator
                .ctl(peer, "trash restore --since 1h")
                .contains("2 stored")
        );
    });
}

#[test]
fn row_of_tenant_stays_until_a_copy_exists() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let alice = operator.tenant(peer, "alice", "--max-pins 9");
        let cid = alice.add(peer, "", "only").await;
        alice.ctl(peer, &format!("pin rm {cid}"));
        wait_until("the collection", LIMIT, || async {
            let printed = operator.ctl(peer, "ipfs gc");
            printed.contains("    - ").then_some(()).ok_or(printed)
        })
        .await;
        // The new pin has no size, so only the row tells that a stopped peer could have the content.
        alice.ctl(peer, &format!("pin add --ns {cid}"));
        assert_eq!(alice.run(peer, &format!("trash restore {cid}")).0, 4);
        assert!(alice.ctl(peer, "trash ls").contains(&cid));
        alice.add(peer, "", "only").await;
        alice.ctl(peer, &format!("trash restore {cid}"));
        assert!(!alice.ctl(peer, "trash ls").contains(&cid));
    });
}

#[test]
fn full_store_takes_only_oldest_expired_trash() {
    run_test(async {
        let cluster = Cluster::start(
            Setup::with_peers(1).with_env("CLUSTER_EMBEDDED_STORAGEMAXBYTES", "10000000"),
        )
        .await;
        let peer = &cluster.peers[0];
        let removed = add(peer, "", &random_bytes(4_000_000)).await;
        run(peer, 0, &format!("pin rm --wait {removed}"));
        let mut expired = Vec::new();
        for _ in 0..2 {
            let cid = add(peer, "expire-in=5s", &random_bytes(2_000_000)).await;
            cluster.wait_for_status(0, &cid, "unpinned", 1).await;
            expired.push(cid);
        }
        let upload = async |bytes| {
            let response = http::upload(peer.rest_port(), "/add", &random_bytes(bytes))
                .await
                .unwrap();
            format!("{response:?}{}", response.text())
        };
        upload(1_300_000).await;
        until_logged(peer, "collected garbage").await;
        assert_prints(
            peer,
            4,
            "trash restore --all",
            &["2 stored, 1 not found", &expired[0], "2 pins had expired"],
        );
        run(peer, 0, &format!("pin rm --wait {removed}"));
        upload(1_000_000).await;
        assert!(upload(3_000_000).await.contains("trash empty"));
        run(peer, 0, "trash empty --yes");
        wait_until("room", LIMIT, || async {
            (!upload(3_000_000).await.contains("trash empty"))
                .then_some(())
                .ok_or("full")
        })
        .await;
    });
}

#[test]
fn collection_keeps_copy_whose_holder_is_down() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let peer = &cluster.peers[0];
        let cid = add(
            peer,
            &format!("replication=1&user-allocations={}", id(&cluster, 2)),
            b"cached",
        )
        .await;
        run(
            peer,
            0,
            &format!(
                "pin add --wait -r 2 --allocations {},{} {cid}",
                id(&cluster, 2),
                id(&cluster, 0)
            ),
        );
        run(
            peer,
            0,
            &format!("pin set -r 1 --allocations {} {cid}", id(&cluster, 2)),
        );
        cluster.wait_for_status(0, &cid, "remote", 2).await;
        cluster.peers[2].kill();
        cluster.peers[0]
            .wait_for_ctl(&["--enc=json", "ipfs", "gc", "--local"], "keys")
            .await;
        assert!(has_blocks(&cluster.peers[0], &cid));
        cluster.restart(2).await;
        cluster.peers[0]
            .wait_for_ctl(&["ipfs", "gc", "--local"], " - ")
            .await;
    });
}

#[test]
fn trash_outlasts_its_holders() {
    run_test(async {
        let setup = Setup::with_peers(3).edit_config(|n, config| {
            config["informer"]["tags"]["tags"]["region"] = ["us", "us", "eu"][n].into()
        });
        let cluster = Cluster::start(setup).await;
        let (peer, data) = (&cluster.peers[0], random_bytes(3_000_000));
        let (second, third) = (id(&cluster, 1), id(&cluster, 2));
        let on_third = format!("replication=1&user-allocations={third}");
        let (late, early) = (
            add(peer, &on_third, &data).await,
            add(peer, &on_third, b"early").await,
        );
        let ruled = add(
            peer,
            "replication=1&meta-placement-on=region%3Deu",
            b"ruled",
        )
        .await;
        run(peer, 0, &format!("pin rm {late} {early} {ruled}"));
        assert_prints(
            peer,
            4,
            &format!("peers rm --wait {third}"),
            &[&ruled, "trash empty"],
        );
        // The next removal must not rely on this handover.
        run(peer, 0, &format!("peers uncordon {third}"));
        for receiver in &cluster.peers[..2] {
            run(receiver, 0, "ipfs gc --local");
        }
        assert_prints(peer, 4, &format!("peers rm --wait {third}"), &[&ruled]);
        assert_prints(peer, 0, &format!("trash restore {early}"), &["1 stored"]);
        run(peer, 0, &format!("trash empty --yes {ruled}"));
        for leaving in [third, second] {
            run(peer, 0, &format!("peers rm --wait {leaving}"));
        }
        assert!(has_blocks(peer, &early) && !has_blocks(peer, &ruled));
        assert_prints(peer, 0, "trash restore --all", &["1 stored"]);
        assert_eq!(cat(peer, &late).await, data);
    });
}

#[test]
fn stopped_peer_stays_for_the_only_copy_of_trash() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let third = id(&cluster, 2);
        let on_third = format!("replication=1&user-allocations={third}");
        let only = add(&cluster.peers[0], &on_third, b"only").await;
        let shared = add(
            &cluster.peers[0],
            "replication-min=2&replication-max=3",
            b"shared",
        )
        .await;
        // The other holder of this pin lacks the content.
        let pair = format!("replication=2&user-allocations={third},{}", id(&cluster, 1));
        let collected = add(&cluster.peers[0], &pair, b"collected").await;
        run(&cluster.peers[0], 0, &format!("pin rm {collected}"));
        wait_until("the collection", LIMIT, || async {
            let printed = run(&cluster.peers[1], 0, "ipfs gc --local");
            (!has_blocks(&cluster.peers[1], &collected))
                .then_some(())
                .ok_or(printed)
        })
        .await;
        run(&cluster.peers[0], 0, &format!("pin rm {only} {shared}"));
        cluster.peers[2].kill();
        let peer = &cluster.peers[0];
        // The first runs may start a drain, before the peer counts as down.
        wait_until("the refusal", LIMIT, || async {
            let (code, out, error) = peer.ctl(&["peers", "rm", &third]);
            let error = out + &error;
            let is_refused = code != 0 && error.contains("no running peer has 2 of the pins");
            is_refused.then_some(()).ok_or(error)
        })
        .await;
        run(peer, 4, &format!("peers rm --dry-run {third}"));
        assert_prints(
            peer,
            0,
            &format!("trash empty --yes {only}"),
            &["next collection"],
        );
        let (remove, give_up) = (
            format!("peers rm --wait {third}"),
            format!("trash empty {collected}"),
        );
        // Neither a new pin nor a restore shows that a peer has the content.
        let first = id(&cluster, 0);
        run(
            peer,
            0,
            &format!("pin add --ns -r 1 --allocations {first} {collected}"),
        );
        run(peer, 4, &format!("trash restore {collected}"));
        assert_prints(peer, 2, &remove, &[&give_up]);
        run(peer, 0, &format!("{give_up} --yes"));
        run(peer, 0, &remove);
        assert_prints(peer, 0, "trash restore --all", &["1 stored"]);
    });
}

#[test]
fn moved_trash_does_not_keep_a_stopped_peer() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(4)).await;
        let last = id(&cluster, 3);
        let cid = add(
            &cluster.peers[0],
            &format!("replication=1&user-allocations={last}"),
            b"moved",
        )
        .await;
        run(&cluster.peers[0], 0, &format!("pin rm {cid}"));
        run(&cluster.peers[0], 0, &format!("peers rm --wait {last}"));
        let empty = 1 + usize::from(has_blocks(&cluster.peers[1], &cid));
        let remove = format!("peers rm {}", id(&cluster, empty));
        cluster.peers[empty].kill();
        let peer = &cluster.peers[0];
        wait_until("the removal", LIMIT, || async {
            let printed = run(peer, 0, &remove);
            printed
                .contains("is not a member")
                .then_some(())
                .ok_or(printed)
        })
        .await;
        assert_prints(peer, 0, "trash restore --all", &["1 stored"]);
    });
}
