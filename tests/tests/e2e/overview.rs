//! Stops the holder of a pin, then most voters. The overview and the health endpoints name the
//! problems.

use std::time::Duration;

use ipfs_cluster_tests::{Cluster, Peer, Setup, http, random_bytes, random_cid, wait_until};
use serde_json::Value;

use crate::{add, get, run_test};

/// Time limit for the detection of a stopped peer.
const DETECTION: Duration = Duration::from_secs(60);

/// Waits until the overview of a peer fulfills a condition.
async fn wait_for_overview(peer: &Peer, what: &str, is_met: impl Fn(&Value) -> bool) -> Value {
    wait_until(what, DETECTION, || async {
        let overview = get(peer, "/overview").await;
        match is_met(&overview) {
            true => Ok(overview),
            false => Err(overview.to_string()),
        }
    })
    .await
}

fn has_problem(overview: &Value, code: &str) -> bool {
    let mut problems = overview["problems"].as_array().unwrap().iter();
    problems.any(|problem| problem["code"] == code)
}

async fn health(peer: &Peer, path: &str) -> u16 {
    peer.request("GET", path).await.unwrap().status
}

#[test]
fn overview_and_health_name_problems() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let cid = add(&cluster.peers[0], "replication=1", &random_bytes(50_000)).await;
        let info = cluster.wait_for_status(0, &cid, "pinned", 1).await;
        let overview = wait_for_overview(&cluster.peers[0], "replicated pin", |overview| {
            overview["pins"]["replicated"] == 1 && overview["status"] == "ok"
        })
        .await;
        assert_eq!(overview["failures_tolerated"], 1, "{overview}");
        assert_eq!(overview["peers"].as_array().unwrap().len(), 3);
        for path in ["/health/live", "/health/ready?for=write", "/health/cluster"] {
            assert_eq!(health(&cluster.peers[0], path).await, 200, "{path}");
        }

        // A new peer waits some seconds for the first metrics of each member, even of one that has stopped.
        for peer in &cluster.peers {
            wait_until("readiness for writes", DETECTION, || async {
                http::ok(peer.request("GET", "/health/ready?for=write").await)
            })
            .await;
            // Without the report of the holder, the pin would be unconfirmed instead of unavailable.
            wait_for_overview(peer, "copy", |overview| overview["pins"]["replicated"] == 1).await;
        }

        let holder = info["allocations"][0].as_str().unwrap().to_owned();
        let holds = |n: &usize| cluster.peers[*n].addresses().id == holder;
        let stopped = (0..3).find(holds).unwrap();
        let (last, other) = ((stopped + 1) % 3, (stopped + 2) % 3);
        cluster.peers[stopped].kill();
        let overview = wait_for_overview(&cluster.peers[last], "unavailable pin", |overview| {
            has_problem(overview, "pins_unavailable") && has_problem(overview, "peer_down")
        })
        .await;
        assert_eq!(overview["status"], "critical", "{overview}");
        assert_eq!(overview["pins"]["unavailable"], 1, "{overview}");
        assert_eq!(health(&cluster.peers[last], "/health/cluster").await, 503);
        let ready = cluster.peers[last].request("GET", "/health/ready?for=write");
        http::ok(ready.await).unwrap();

        cluster.peers[other].kill();
        let overview = wait_for_overview(&cluster.peers[last], "lost quorum", |overview| {
            has_problem(overview, "quorum_lost")
        })
        .await;
        assert_eq!(overview["quorum"], false, "{overview}");
        let id = &cluster.peers[last].addresses().id;
        for peer in overview["peers"].as_array().unwrap() {
            let is_up = peer["state"][0] == "up";
            assert_eq!(is_up, peer["id"] == id.as_str(), "{overview}");
        }
        assert_eq!(
            health(&cluster.peers[last], "/health/ready?for=write").await,
            503
        );
        assert_eq!(health(&cluster.peers[last], "/health/ready").await, 200);
        assert_eq!(health(&cluster.peers[last], "/health/live").await, 200);
        let metrics = cluster.peers[last]
            .request("GET", "/metrics")
            .await
            .unwrap();
        let metrics = metrics.text();
        for line in [
            "ipfscluster_quorum 0",
            "ipfscluster_problems{code=\"quorum_lost\"} 1",
            "ipfscluster_pins_by_replicas{class=\"unavailable\"} 1",
        ] {
            assert!(metrics.contains(line), "{line}: {metrics}");
        }
    });
}

#[test]
fn content_without_copy_is_a_problem() {
    run_test(async {
        let setup = Setup::with_peers(1).with_env("CLUSTER_EMBEDDED_PINTIMEOUT", "1s");
        let cluster = Cluster::start(setup).await;
        let peer = &cluster.peers[0];
        let (code, out, err) = peer.ctl(&["overview", "--check"]);
        assert_eq!(code, 0, "{out}{err}");
        let pinned = peer
            .request("POST", &format!("/pins/{}", random_cid()))
            .await;
        assert_eq!(pinned.unwrap().status, 200);
        let overview = wait_for_overview(peer, "failed attempt", |overview| {
            overview["status"] == "warning"
        })
        .await;
        assert!(has_problem(&overview, "pins_failing"), "{overview}");
        assert_eq!(overview["pins"]["without_copy"], 1, "{overview}");
        let (code, out, err) = peer.ctl(&["overview", "--check"]);
        assert_eq!(code, 4, "{out}{err}");
        assert!(out.contains("1 pin has no copy yet"), "{out}");
    });
}

#[test]
fn restore_without_content_is_never_ok() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        peer.wait_for_ctl(&["overview"], "no problems").await;
        let (backup, cid) = (peer.dir.join("pins.json"), random_cid());
        std::fs::write(
            &backup,
            format!(r#"{{"cid":"{cid}","timestamp":"2020-01-01T00:00:00Z"}}"#),
        )
        .unwrap();
        crate::owners::run(peer, 0, &format!("restore {}", backup.display()));
        crate::owners::run(peer, 4, "overview --check");
        cluster.peers[0].kill();
        cluster.restart(0).await;
        let first = wait_for_overview(&cluster.peers[0], "count", |overview| {
            overview["pins"]["without_copy"] == 1
        })
        .await;
        assert!(has_problem(&first, "pins_unconfirmed"), "{first}");
    });
}

#[test]
fn pin_below_its_minimum_is_a_problem_although_all_peers_are_up() {
    run_test(async {
        let setup = Setup::with_peers(3).with_env("CLUSTER_REPAIR_PINSPERSECOND", "0.01");
        let cluster = Cluster::start(setup).await;
        let peer = &cluster.peers[0];
        for n in 0..10 {
            let cid = add(&cluster.peers[2], "replication=2&local=true", &[n]).await;
            cluster.wait_for_status(0, &cid, "pinned", 2).await;
        }
        crate::owners::run(peer, 0, "peers rm --no-drain peer3");
        let is_below = |overview: &Value| has_problem(overview, "pins_below_minimum");
        let found = wait_for_overview(peer, "warning", is_below).await;
        assert_eq!(found["status"], "warning");
        peer.wait_for_ctl(&["overview"], "only one of two peers votes")
            .await;
        crate::owners::run(peer, 0, "pin set --replication 1 --where-name * --yes");
        wait_for_overview(peer, "end", |overview| overview["status"] == "ok").await;
    });
}

#[test]
fn overview_is_as_recent_as_the_count_of_the_pins() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        peer.wait_for_ctl(&["overview"], "no problems").await;
        let cid = random_cid().to_string();
        crate::owners::run(peer, 0, &format!("pin add --no-status {cid}"));
        let pending = ["pin", "ls", "--replicas", "pending"];
        peer.wait_for_ctl(&pending, &cid).await;
        assert_eq!(get(peer, "/overview").await["pins"]["total"], 1);
    });
}
