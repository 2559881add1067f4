//! Places pins by the tags of the peers, limits their size, and balances the peers.

mod dry_runs;
mod restores;

use std::{collections::BTreeSet, fs, time::Duration};

use ipfs_cluster_tests::{
    Cluster, Peer, Setup, http, random_bytes, random_cid, tenants::start_with_login, wait_until,
};
use serde_json::{Value, json};

use crate::{add, cat, get, id, run_test};

const LIMIT: Duration = Duration::from_secs(120);

/// Runs a command with this exit code. Returns its output.
fn ctl(peer: &Peer, code: i32, command: &str) -> String {
    let (found, out, err) = peer.ctl(&command.split(' ').collect::<Vec<_>>());
    assert_eq!(found, code, "{command}: {out}{err}");
    out + &err
}

/// Waits until the response to a GET request meets a condition.
async fn until(peer: &Peer, path: &str, is_met: impl Fn(&Value) -> bool) -> Value {
    wait_until(path, LIMIT, || async {
        let response = http::ok(peer.request("GET", path).await)?;
        response.json().ok().filter(&is_met).ok_or(response.text())
    })
    .await
}

/// Waits until the first peer knows that exactly these peers have a pin.
async fn until_on(cluster: &Cluster, cid: &str, peers: &[usize]) {
    let expected: BTreeSet<String> = peers.iter().map(|n| id(cluster, *n)).collect();
    let has_peers = |pin: &Value| {
        serde_json::from_value(pin["allocations"].clone())
            .is_ok_and(|on: BTreeSet<String>| on == expected)
    };
    until(&cluster.peers[0], &format!("/allocations/{cid}"), has_peers).await;
}

/// Waits until each peer has the metrics of all peers.
async fn until_available(cluster: &Cluster) {
    let are_able = |explained: &Value| {
        let all = explained["candidates"].as_array().unwrap().iter();
        all.filter(|peer| peer["reason"].is_null()).count() == cluster.peers.len()
    };
    for peer in &cluster.peers {
        until(peer, &format!("/pins/{}/explain", random_cid()), are_able).await;
    }
}

/// Starts one peer in `us` and two in `eu`.
async fn two_regions() -> Cluster {
    let setup = Setup::with_peers(3).edit_config(|n, config| {
        config["informer"]["tags"]["tags"]["region"] = ["us", "eu", "eu"][n].into();
        config["allocator"]["balanced"]["rules_by_name"] =
            json!({"a": "region=us", "ab": "region=eu"});
    });
    // A metric that expires on a busy machine would change the selected peers.
    let setup = setup.with_env("CLUSTER_DISK_METRICTTL", "30s");
    let cluster = Cluster::start(setup.with_env("CLUSTER_TAGS_METRICTTL", "30s")).await;
    until_available(&cluster).await;
    cluster
}

#[test]
fn folder_save_names_earlier_rules() {
    run_test(async {
        let (cluster, dir) = (two_regions().await, tempfile::tempdir().unwrap());
        let peer = &cluster.peers[0];
        let save = |code, flags: &str, name: &str, content: &str| {
            fs::write(dir.path().join("file"), content).unwrap();
            let path = dir.path().display();
            ctl(peer, code, &format!("folder save {flags} {path} {name}"))
        };
        let first = save(0, "--on region=us --replication 1", "us", "shared");
        assert!(!first.contains("warning"), "{first}");
        let refused = save(2, "--replication 2", "two", "shared");
        assert!(refused.contains("whose placement rules stay"), "{refused}");
        save(0, "--replication -1 --keep 1", "everywhere", "own");
        let confined = save(0, "--keep 1", "everywhere", "shared");
        assert!(confined.contains("whose placement decides"), "{confined}");
        assert!(confined.contains("has 2 versions"), "{confined}");
        let cid = first.split_whitespace().nth(2).unwrap();
        assert_eq!(peer.ctl(&["pin", "set", cid, "--on", ""]).0, 0);
        until(peer, "/folders/everywhere", |folder| {
            folder["versions"] == 1
        })
        .await;
        save(0, "--replication 2", "two", "shared");
        // The new rule would apply to the earlier copies, too.
        save(0, "--replication 3", "three", "thrice");
        ctl(
            peer,
            0,
            "tenant create acme --replication-min 2 --replication-max 2",
        );
        save(0, "--tenant acme", "paid", "of a tenant");
        for (name, content) in [("three", "thrice"), ("other", "of a tenant")] {
            let refused = save(2, "--on region=us --replication 1", name, content);
            assert!(refused.contains("whose copies stay"), "{refused}");
        }
    });
}

#[test]
fn tenant_learns_that_other_rules_leave_one_copy() {
    run_test(async {
        let (cluster, dir) = (two_regions().await, tempfile::tempdir().unwrap());
        let (peer, path) = (&cluster.peers[0], dir.path().display());
        fs::write(dir.path().join("file"), "shared").unwrap();
        ctl(
            peer,
            0,
            &format!("folder save --on region=us --replication 1 {path} us"),
        );
        ctl(
            peer,
            0,
            "tenant create acme --replication-min -1 --replication-max -1",
        );
        let saved = ctl(peer, 0, &format!("folder save --tenant acme {path} paid"));
        assert!(
            saved.contains("only one peer") && !saved.contains("region"),
            "{saved}"
        );
    });
}

#[test]
fn tenant_may_send_empty_rules() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        fs::create_dir(peer.dir.join("photos")).unwrap();
        fs::write(peer.dir.join("photos/file"), "content").unwrap();
        let tenant = operator.tenant(peer, "acme", "");
        tenant.ctl(peer, "folder save --on= photos photos");
        assert_eq!(tenant.ctl(peer, "cat photos/file"), "content");
    });
}

#[test]
fn folder_changes_its_region_in_one_pass() {
    run_test(async {
        let (cluster, dir) = (two_regions().await, tempfile::tempdir().unwrap());
        let (peer, path) = (&cluster.peers[0], dir.path().display());
        fs::write(dir.path().join("old"), random_bytes(100_000)).unwrap();
        wait_until("a run without reads", LIMIT, || async {
            let saved = ctl(peer, 0, &format!("folder save --on region=us {path} f"));
            saved.contains("read 0 B").then_some(()).ok_or(saved)
        })
        .await;
        fs::write(dir.path().join("new"), "new").unwrap();
        let moved = ctl(peer, 0, &format!("folder save --on region=eu {path} f"));
        assert!(!moved.contains("trying again"), "{moved}");
        until_on(&cluster, moved.split_whitespace().nth(2).unwrap(), &[1, 2]).await;
        for flags in ["--on= ", ""] {
            fs::write(dir.path().join("new"), flags).unwrap();
            let freed = ctl(peer, 0, &format!("folder save {flags}{path} f"));
            assert!(!freed.contains("warning"), "{freed}");
            let cid = freed.split_whitespace().nth(2).unwrap();
            until_on(&cluster, cid, &[0, 1, 2]).await;
            assert!(!ctl(peer, 0, &format!("--enc json pin ls {cid}")).contains("placement-on"));
        }
    });
}

#[test]
fn rules_of_the_next_owner_release_no_copy_below_the_minimum() {
    run_test(async {
        let (cluster, dir) = (two_regions().await, tempfile::tempdir().unwrap());
        let (peer, path) = (&cluster.peers[0], dir.path().display());
        fs::write(dir.path().join("file"), "shared").unwrap();
        let save = |flags: &str, name| ctl(peer, 0, &format!("folder save {flags} {path} {name}"));
        let first = save("--replication 3", "first");
        let cid = first.split_whitespace().nth(2).unwrap();
        save("--on region=us --replication 1", "second");
        save("--replication 3", "third");
        ctl(peer, 0, "folder rm first");
        until(peer, "/overview", |overview| {
            overview["problems"].to_string().contains("no_target")
        })
        .await;
        until_on(&cluster, cid, &[0, 1, 2]).await;
        assert_eq!(
            get(peer, &format!("/allocations/{cid}")).await["replication_factor_min"],
            3
        );
    });
}

#[test]
fn overview_names_a_missing_tag() {
    run_test(async {
        let setup = Setup::with_peers(1).with_env("CLUSTER_TAGS_TAGS", "region:eu");
        let cluster = Cluster::start(setup).await;
        let overview = until(&cluster.peers[0], "/overview", |overview| {
            overview["problems"][0]["code"] == "metric_missing"
        })
        .await;
        let hint = overview["problems"][0]["hint"].as_str().unwrap();
        assert!(
            hint.starts_with("add group to informer.tags.tags"),
            "{hint}"
        );
    });
}

#[test]
fn rules_apply_to_all_kinds_of_requests() {
    run_test(async {
        let (cluster, dir) = (two_regions().await, tempfile::tempdir().unwrap());
        let (peer, file) = (&cluster.peers[0], dir.path().join("list"));
        let uploaded = add(peer, "on=region=eu&local=true", b"content").await;
        let [named, imported, synced, requested] = [(); 4].map(|()| random_cid());
        ctl(peer, 0, &format!("pin add --no-status --name abc {named}"));
        fs::write(
            &file,
            json!({"cid": imported, "metadata": {"k": "v"}}).to_string(),
        )
        .unwrap();
        ctl(
            peer,
            0,
            &format!("pin add --on region=eu --from {}", file.display()),
        );
        fs::write(&file, &synced).unwrap();
        let sync = format!("pin sync --yes --on region=eu:2 {}", file.display());
        ctl(peer, 0, &sync);
        assert!(ctl(peer, 0, &sync).contains("1 unchanged"));
        let body = json!({"cid": requested, "name": "ab"}).to_string();
        let sent = http::send(peer.pinning_port(), "POST", "/pins", "", body.as_bytes());
        assert!(sent.await.unwrap().status < 300);
        for cid in [&uploaded, &named, &imported, &synced, &requested] {
            until_on(&cluster, cid, &[1, 2]).await;
        }

        // A restore replaces allocations that break the rules.
        let backup = peer.request("GET", "/backup").await.unwrap().text();
        let line = backup.lines().find(|line| line.contains(&named)).unwrap();
        let restored = random_cid();
        let line = line
            .replace(&named, &restored)
            .replace(&id(&cluster, 1), &id(&cluster, 0));
        let sent = http::send(
            peer.rest_port(),
            "POST",
            "/pins?restore=true",
            "",
            line.as_bytes(),
        );
        http::ok(sent.await).unwrap();
        until_on(&cluster, &restored, &[1, 2]).await;

        let out = ctl(
            peer,
            2,
            &format!("pin add --on region=eu:1,region=us:2 {named}"),
        );
        assert!(
            out.contains("rule region=us:2 cannot be met: 1 of 2"),
            "{out}"
        );
        assert!(ctl(peer, 1, &format!("pin add --on eu {named}")).contains("TAG=VALUE"));
    });
}

#[test]
fn upload_awaits_no_copy_that_rules_forbid() {
    run_test(async {
        let cluster = two_regions().await;
        let sent = http::upload(
            cluster.peers[1].rest_port(),
            "/add?on=region=us",
            b"content",
        )
        .await;
        let text = http::ok(sent).unwrap().text();
        assert!(
            text.contains(&id(&cluster, 0)) && !text.contains("warning"),
            "{text}"
        );
    });
}

#[test]
fn drain_and_changed_tags_keep_rules() {
    run_test(async {
        let mut cluster = two_regions().await;
        let query = format!("on=region=eu:1&user-allocations={}", id(&cluster, 1));
        let cid = add(&cluster.peers[0], &query, b"content").await;
        until_on(&cluster, &cid, &[1]).await;
        ctl(&cluster.peers[0], 0, "peers drain peer2");
        until_on(&cluster, &cid, &[2]).await;

        cluster.peers[2].kill();
        cluster.peers[2]
            .edit_config(|config| config["informer"]["tags"]["tags"]["region"] = "us".into());
        cluster.restart(2).await;
        let is_unmet = |explained: &Value| explained["cause"] == "rule_unmet";
        let explained = until(&cluster.peers[0], &format!("/pins/{cid}/explain"), is_unmet).await;
        assert!(
            explained["message"]
                .to_string()
                .contains("rule region=eu:1 "),
            "{explained}"
        );
        assert!(
            explained["hint"].to_string().contains("peer2 is draining"),
            "{explained}"
        );
        until(&cluster.peers[0], "/repair", |report| report["stuck"] == 1).await;
        ctl(&cluster.peers[0], 0, "peers uncordon peer2");
        until_on(&cluster, &cid, &[1]).await;
        assert_eq!(cat(&cluster.peers[1], &cid).await, b"content");
    });
}

#[test]
fn content_above_max_size_is_not_pinned() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(2).with_ipfs_rpc()).await;
        let peer = &cluster.peers[0];
        let sent = http::upload(peer.rest_port(), "/add?max-size=1kB", &[7; 2000]).await;
        let response = sent.unwrap();
        let text = format!(
            "{} {:?}",
            response.text(),
            response.header("x-stream-error")
        );
        assert!(
            text.contains("larger than max-size of 1,000 bytes"),
            "{text}"
        );
        let file = peer.dir.join("large");
        fs::write(&file, random_bytes(2_000_000)).unwrap();
        let refused = ctl(peer, 2, &format!("add --max-size 1MB {}", file.display()));
        assert!(
            refused.contains("max-size") && !refused.contains("trying again"),
            "{refused}"
        );
        let dir = tempfile::tempdir().unwrap();
        let save = |code, flags: &str| {
            let path = dir.path().display();
            ctl(peer, code, &format!("folder save {flags}{path} grows"))
        };
        fs::write(dir.path().join("file"), "small").unwrap();
        save(0, "--max-size 1MB ");
        fs::rename(&file, dir.path().join("file")).unwrap();
        let refused = save(2, "");
        assert!(refused.contains("a higher --max-size"), "{refused}");
        save(0, "--max-size 3MB ");

        let cid = http::ipfs_add(peer.ipfs_rpc_port(), "pin=false", &random_bytes(600_000)).await;
        ctl(
            peer,
            0,
            &format!("pin add --no-status --max-size 500kB {cid}"),
        );
        cluster.wait_for_status(0, &cid, "pin_error", 2).await;
        until(peer, &format!("/pins/{cid}/explain"), |e| {
            e["cause"] == "too_large"
        })
        .await;
        ctl(
            peer,
            0,
            &format!("pin add --no-status --max-size 1MB {cid}"),
        );
        cluster.wait_for_status(0, &cid, "pinned", 2).await;
        let update = format!(
            "/pins/{}?pin-update={cid}&max-size=2MB",
            ipfs_cluster_tests::stubs::cid(1)
        );
        let refusal = http::request(peer.rest_port(), "POST", &update)
            .await
            .unwrap();
        assert!(refusal.status == 400 && refusal.text().contains("pin set"));
    });
}

#[test]
fn balance_survives_pause_and_leader_crash() {
    run_test(async {
        let setup = Setup::with_peers(2).with_env("CLUSTER_REPAIR_PINSPERSECOND", "2");
        let (mut cluster, mut files) = (Cluster::start(setup).await, Vec::new());
        until_available(&cluster).await;
        for _ in 0..18 {
            let content = random_bytes(10_000);
            files.push((
                add(&cluster.peers[0], "replication=2", &content).await,
                content,
            ));
        }
        cluster.add().await;
        cluster.wait_for_voters().await;
        let peer = &cluster.peers[2];
        until(peer, "/balance/plan", |plan| plan["copies"] == 12).await;
        ctl(peer, 0, "repair pause --for 1h");
        ctl(peer, 0, "peers balance");
        assert_eq!(ctl(peer, 0, "peers balance --cancel"), "No balance runs.\n");
        ctl(peer, 0, "peers balance");
        until(peer, "/balance", |report| {
            report["waiting"] == "the repair is paused"
        })
        .await;
        assert!(ctl(peer, 0, "peers balance --dry-run").contains("moves 12 copies"));
        ctl(peer, 0, "repair resume");
        until(peer, "/balance/plan", |plan| plan["peers"][2]["pins"] != 0).await;

        let leader = cluster.leader().await;
        cluster.peers[leader].kill();
        cluster.restart(leader).await;
        let peer = &cluster.peers[(leader + 1) % 3];
        until(peer, "/balance", |report| report["since"].is_null()).await;
        assert_eq!(get(peer, "/balance/plan").await["difference_percent"], 0);
        let out = ctl(peer, 0, "peers balance --wait --wait-timeout 2m");
        assert!(out.contains("The peers are balanced."), "{out}");
        for (cid, content) in files {
            cluster.wait_for_status(2, &cid, "pinned", 2).await;
            assert_eq!(cat(&cluster.peers[2], &cid).await, content);
        }
    });
}
