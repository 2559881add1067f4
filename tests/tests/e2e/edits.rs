//! Writes of pins that exist: uploads, replacements, edits and lists.

use futures::future::join_all;
use ipfs_cluster_tests::{Cluster, Setup, http, random_cid};

use crate::{
    add, get,
    owners::{assert_prints, list, run},
    run_test,
};

#[test]
fn upload_weakens_pin_only_on_request() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(2)).await;
        let peer = &cluster.peers[1];
        let cid = add(
            peer,
            "replication=2&name=archive&meta-placement-on=group=default",
            b"same",
        )
        .await;
        let (file, show) = (list(peer, "same"), format!("pin ls {cid}"));
        let again = format!(
            "add --cid-version={} --replication 1 --expire-in 1h {file}",
            u8::from(!cid.starts_with("Qm"))
        );
        assert_prints(
            peer,
            0,
            &again,
            &[&cid, "keeps its longer life and further copies"],
        );
        add(peer, "replication=1&expire-in=1h", b"same").await;
        assert_prints(peer, 0, &show, &["| archive |", "Factor: 2--2", "Exp: ∞"]);
        assert_eq!(
            get(peer, &format!("/allocations/{cid}")).await["metadata"]["placement-on"],
            "group=default"
        );
        run(peer, 0, &format!("{again} --replace"));
        peer.wait_for_ctl(&["pin", "ls", &cid], "Factor: 1--1")
            .await;
    });
}

#[test]
fn list_keeps_rules_and_names_erased_options() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let cid = add(
            peer,
            "name=survey&meta-doi=1&meta-placement-on=group=default",
            b"a",
        )
        .await;
        let texts = [
            "keeps the rules group=default",
            "also keeps the name \"survey\"",
            "no metadata doi=1",
        ];
        assert_prints(
            peer,
            0,
            &format!("pin add --from {}", list(peer, &cid)),
            &texts,
        );
        assert_eq!(
            get(peer, &format!("/allocations/{cid}")).await["metadata"]["placement-on"],
            "group=default"
        );
    });
}

#[test]
fn concurrent_edits_and_uploads_lose_no_option() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(2)).await;
        let peers = &cluster.peers;
        let cid = add(&peers[0], "replication=1&name=a&expire-in=1h", b"a").await;
        let uploads = join_all((0..8).map(async |n| {
            add(
                &peers[n % 2],
                &format!("replication=1&expire-in=1h&meta-u{n}=1"),
                b"a",
            )
            .await
        }));
        let edits = join_all((0..8).map(async |n| {
            let (request, body) = (
                format!("POST /pins/{cid}/options"),
                format!(r#"{{"metadata":{{"e{n}":"1"}}}}"#),
            );
            let response = ipfs_cluster_tests::tenants::User(String::new())
                .call(peers[n % 2].rest_port(), &request, &body)
                .await;
            assert_eq!(response.status, 200, "{}", response.text());
        }));
        tokio::join!(uploads, edits);
        assert_prints(
            &peers[1],
            0,
            "pin set --yes --where-name a -r 2 --no-expiry",
            &["| a |", "Factor: 2--2", "Exp: ∞"],
        );
        let pin = get(
            &peers[0],
            &format!("/allocations/{cid}?consistency=linearizable"),
        )
        .await;
        assert_eq!(pin["metadata"].as_object().unwrap().len(), 16);
        cluster.wait_for_status(0, &cid, "pinned", 2).await;
        assert_prints(
            &peers[0],
            2,
            &format!("pin set -r 1 {}", random_cid()),
            &["not part of the pinset"],
        );
    });
}

#[test]
fn content_of_two_lists_survives_one_prune() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, cid) = (&cluster.peers[0], random_cid());
        let sync = |name: &str, lines: &str| {
            run(
                peer,
                0,
                &format!(
                    "pin sync --yes --prune --allow-empty --list {name} {}",
                    list(peer, lines)
                ),
            )
        };
        sync("a", &cid);
        sync("b", &cid);
        run(peer, 0, &format!("pin set --on group=default {cid}"));
        let ruled = add(peer, "no-pin=true", b"ruled").await;
        run(
            peer,
            0,
            &format!(
                "pin sync --yes --list c --on group=default {}",
                list(peer, &ruled)
            ),
        );
        add(peer, "", b"ruled").await;
        sync("c", "");
        assert_eq!(
            get(peer, &format!("/allocations/{ruled}")).await["metadata"]["placement-on"],
            "group=default"
        );
        run(peer, 0, &format!("pin rm {ruled}"));
        let backup = peer.dir.join("backup").display().to_string();
        for command in [
            format!("backup {backup}"),
            format!("pin rm {cid}"),
            format!("restore {backup}"),
        ] {
            run(peer, 0, &command);
        }
        assert!(sync("a", "").contains("the list b"));
        assert_eq!(
            http::request(peer.pinning_port(), "GET", &format!("/pins/{cid}"))
                .await
                .unwrap()
                .status,
            200
        );
        assert!(sync("b", "").contains("1 removed"));
        assert_eq!(run(peer, 0, "pin ls"), "");
    });
}

#[test]
fn prune_refuses_pins_in_skipped_parts_of_the_file() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, photo, video) = (&cluster.peers[0], random_cid(), random_cid());
        let sync = |lines: String| {
            peer.ctl(&[
                "pin",
                "sync",
                "--yes",
                "--prune",
                "--list",
                "a",
                &list(peer, &lines),
            ])
        };
        assert_eq!(sync(format!("{photo} photo\n{video} video")).0, 0);
        for damaged in [
            format!("{photo} photo {video} video"),
            format!("photo,\nvideo,{video}"),
        ] {
            let (code, _, error) = sync(damaged);
            assert!(code != 0 && error.contains("skipped part"), "{error}");
        }
        assert_eq!(peer.ctl(&["pin", "ls"]).1.lines().count(), 2);
    });
}

#[test]
fn backup_of_tenant_keeps_copy_of_full_backup() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let file = list(peer, "");
        run(peer, 0, "tenant create alice");
        run(peer, 0, &format!("backup {file}"));
        for is_first in [true, false] {
            let (code, _, log) = peer.ctl(&["--tenant", "alice", "backup", &file]);
            assert_eq!((code, log.contains("a copy is in")), (0, is_first), "{log}");
        }
    });
}

#[test]
fn list_does_not_inherit_expiry() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, cid) = (&cluster.peers[0], random_cid());
        run(
            peer,
            0,
            &format!("pin add --no-status --expire-in 1h {cid}"),
        );
        run(peer, 0, &format!("pin sync --yes {}", list(peer, &cid)));
        assert!(run(peer, 0, "pin ls").contains("Exp: ∞"));
    });
}

#[test]
fn list_changes_a_pin_only_for_a_new_origin() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let cid = add(peer, "no-pin=true", b"content").await;
        let [a, b] = [1, 2].map(|port| format!("/ip4/127.0.0.1/tcp/{port}/http"));
        for (origins, unchanged) in [([&a, &a], 0), ([&a, &a], 1), ([&b, &a], 0), ([&b, &a], 1)] {
            let line = serde_json::json!({"cid": cid, "origins": origins}).to_string();
            let plan = run(peer, 0, &format!("pin sync --yes {}", list(peer, &line)));
            assert!(plan.contains(&format!(", {unchanged} unchanged")), "{plan}");
        }
        let pin = get(peer, &format!("/allocations/{cid}")).await;
        assert_eq!(pin["origins"], serde_json::json!([b, a]));
    });
}

#[test]
fn existing_pin_without_space_for_an_origin_is_named_and_raised() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let (cid, text) = (add(peer, "", b"content").await, "x".repeat(12_050));
        run(
            peer,
            0,
            &format!("pin add --expire-in 1h --metadata k={text} {cid}"),
        );
        let host = vec!["h".repeat(60); 4].join(".");
        let origins = [format!("/dns/{host}.test/tcp/443/https")];
        let line = serde_json::json!({"cid": cid, "origins": origins}).to_string();
        let import = format!("import --origin https://{host}.test {}", list(peer, &cid));
        let failed = run(peer, 2, &import);
        assert!(failed.contains("no space for the origins"), "{failed}");
        assert!(run(peer, 0, "pin ls").contains("Exp: ∞"));
        run(peer, 0, &format!("pin sync --yes {}", list(peer, &cid)));
        let synced = run(peer, 0, &format!("pin sync --yes {}", list(peer, &line)));
        assert!(synced.contains("no space for all origins"), "{synced}");
        let pin = get(peer, &format!("/allocations/{cid}")).await;
        assert_eq!(pin["metadata"]["k"], text);
    });
}

#[test]
fn listed_pin_keeps_its_options() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let (old, new) = (
            add(peer, "no-pin=true", b"old").await,
            add(peer, "no-pin=true", b"new").await,
        );
        let (file, path) = (peer.dir.join("pins.csv"), format!("/allocations/{old}"));
        let sync = |heading: &str, value: &str| {
            std::fs::write(&file, format!("cid,name,{heading}\n{old},report,{value}\n")).unwrap();
            run(
                peer,
                0,
                &format!("pin sync --prune --yes {}", file.display()),
            )
        };
        sync("expires,metadata", r#"90d,"{""team"":""a""}""#);
        sync("expires,on", "never,group=default");
        assert_eq!(get(peer, &path).await["expire_at"], "0001-01-01T00:00:00Z");
        run(peer, 0, &format!("pin update {old} {new}"));
        assert!(sync("expires", "never").contains("0 to remove, 1 unchanged"));
        add(peer, "raise=true&name=old.txt", b"old").await;
        let pin = get(peer, &path).await;
        assert!(
            pin["name"] == "report" && pin["metadata"]["team"] == "a",
            "{pin}"
        );
        assert!(sync("on", "group=default:1").contains("keeps the placement"));
    });
}

#[test]
fn displaced_rules_of_a_list_are_named() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let [a, b, c] = [(); 3].map(|()| random_cid());
        let list = peer.dir.join("list.txt");
        std::fs::write(&list, format!("{a}\n{b}\n{c}\n")).unwrap();
        run(
            peer,
            0,
            &format!("pin sync --yes --on group=default {}", list.display()),
        );
        for cids in [a.to_string(), format!("{b} {c}")] {
            assert_prints(
                peer,
                0,
                &format!("pin add --no-status --on= {cids}"),
                &["no rules instead of group=default"],
            );
        }
    });
}
