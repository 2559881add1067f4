//! Trouble reaches a person: messages, heartbeats and checks.

use std::{net::TcpListener, sync::Arc, time::Duration};

use ipfs_cluster_tests::{
    Cluster, Setup, binary::run_ctl, cluster::free_port, server::Server, stubs, wait_until,
};
use parking_lot::Mutex;
use serde_json::Value;

use crate::{get, id, run_test};

const LIMIT: Duration = Duration::from_secs(90);

#[test]
fn each_problem_is_sent_once_without_quorum() {
    run_test(async {
        let received = Arc::<Mutex<Vec<String>>>::default();
        let texts = received.clone();
        let hook = Server::start(move |request| {
            let body: Value = serde_json::from_slice(&request.body).unwrap_or_default();
            texts.lock().push(format!(
                "{} {} {}",
                request.method, request.path, body["text"]
            ));
            b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n".to_vec()
        })
        .await;
        let count = |text: &str| received.lock().concat().matches(text).count();
        let until = async |text: &str| {
            wait_until(text, LIMIT, || async {
                (count(text) > 0)
                    .then_some(())
                    .ok_or(received.lock().concat())
            })
            .await;
        };
        let url = |path| format!("http://127.0.0.1:{}/{path}", hook.port());
        let setup = Setup::with_peers(3)
            .with_env("CLUSTER_NOTIFICATIONS_URL", &url("hook"))
            .with_env("CLUSTER_NOTIFICATIONS_HEARTBEATURL", &url("beat"));
        let mut cluster = Cluster::start(setup).await;
        until("GET /beat").await;
        assert_eq!(
            cluster.peers[1]
                .request("POST", "/health/notify")
                .await
                .unwrap()
                .status,
            200
        );
        // The first peer of this order sends.
        let mut order = [0, 1, 2];
        order.sort_by_key(|peer| id(&cluster, *peer));
        let down = format!("WARNING peer_down: {}", cluster.peers[order[0]].name);
        cluster.peers[order[0]].kill();
        until(&down).await;
        cluster.peers[order[2]].kill();
        until("CRITICAL quorum_lost").await;
        cluster.restart(order[0]).await;
        until("RESOLVED quorum_lost").await;
        until("RESOLVED peer_down").await;
        for text in [
            "This is a test",
            &down,
            "CRITICAL quorum_lost",
            "RESOLVED quorum_lost",
        ] {
            assert_eq!(count(text), 1, "{text}: {received:?}");
        }
        let title = format!("IPFS cluster of {}", cluster.peers[0].name);
        assert_eq!(count(&title), count("POST /hook"), "{received:?}");
        let lost = format!("/peers/{}?drain=false", id(&cluster, order[2]));
        let removal = cluster.peers[order[1]].request("DELETE", &lost).await;
        assert_eq!(removal.unwrap().status, 204);
        until("ENDED peer_down, because the peer was removed").await;
    });
}

#[test]
fn failed_test_names_key_without_secret() {
    run_test(async {
        let url = format!("http://127.0.0.1:{}/hidden-topic", free_port());
        let cluster =
            Cluster::start(Setup::with_peers(1).with_env("CLUSTER_NOTIFICATIONS_URL", &url)).await;
        let (code, out, err) = cluster.peers[0].ctl(&["health", "notify"]);
        let text = format!(
            "{out}{err}{}",
            get(&cluster.peers[0], "/monitor/metrics/ping").await
        );
        assert!(
            code != 0
                && text.contains("failed to send to notifications.url")
                && !text.contains("hidden-topic"),
            "{text}"
        );
    });
}

#[test]
fn check_continues_with_next_host() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        cluster.peers[0]
            .wait_for_ctl(&["overview"], "no problems")
            .await;
        let frozen = TcpListener::bind("127.0.0.1:0").unwrap();
        let hosts = format!(
            "{},127.0.0.1:{}",
            frozen.local_addr().unwrap(),
            cluster.peers[0].rest_port()
        );
        let result = run_ctl(&hosts, &["overview", "--check"]);
        assert_eq!(result.0, 0, "{result:?}");
    });
}

#[test]
fn dead_bootstrap_is_a_problem() {
    run_test(async {
        let dir = tempfile::tempdir().unwrap();
        let mut peer = crate::single_peer(dir.path());
        peer.set_env("CLUSTER_EMBEDDED_ROUTING_TYPE", "dhtclient");
        peer.set_env("CLUSTER_EMBEDDED_SWARM_DISABLENATPORTMAP", "true");
        peer.set_env(
            "CLUSTER_EMBEDDED_BOOTSTRAP",
            &format!("/ip4/127.0.0.1/tcp/{}/p2p/{}", free_port(), stubs::peer(1)),
        );
        peer.spawn(&[]);
        peer.wait_ready().await;
        wait_until("problem", 2 * LIMIT, || async {
            let overview = get(&peer, "/overview").await;
            (overview["problems"][0]["code"] == "dht_unreachable")
                .then_some(())
                .ok_or(overview)
        })
        .await;
    });
}
