//! A proxy delivers a request to Kubo after the peer has given it up.

use std::{
    future::ready,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::StreamExt;
use ipfs_cluster_ipfs::IpfsNode;
use ipfs_cluster_protocol::pin::PinMode;
use ipfs_cluster_runtime::env::real;
use ipfs_cluster_tests::{Cluster, Follower, Setup, http, random_bytes, run_test, wait_until};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy},
    net::{TcpListener, TcpStream},
    sync::{Semaphore, mpsc},
    time::timeout,
};

use crate::kubo::KuboDaemon;

const REFUSAL: &str = "HTTP/1.1 500 Error\r\nContent-Type: application/json\r\nConnection: close\r\n\r\n\
                       {\"Message\":\"no space left on device\"}";

/// Parts of the requests for all guards, and for those that need a block.
const GUARDS: &str = "&pin=true";
const HASHED_GUARDS: &str = "sha2-256&pin=true";

/// Proxy of Kubo. It ends the first connection with a text, and keeps its request.
struct Relay {
    address: String,
    kept: mpsc::Receiver<Vec<u8>>,
    refused: Arc<Mutex<Option<&'static str>>>,
}

impl Relay {
    async fn start(kubo: &KuboDaemon, text: &'static str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let ((keep, kept), refused) = (mpsc::channel(1), Arc::new(Mutex::new(None)));
        tokio::spawn(relay(
            listener,
            kubo.api_port(),
            text,
            keep,
            refused.clone(),
        ));
        Self {
            address: format!("/ip4/127.0.0.1/tcp/{port}"),
            kept,
            refused,
        }
    }

    /// Responds to the requests with a text as a full disk does.
    fn refuse(&self, text: Option<&'static str>) {
        *self.refused.lock().unwrap() = text;
    }

    async fn request(&mut self) -> Vec<u8> {
        let request = timeout(Duration::from_secs(60), self.kept.recv()).await;
        request.unwrap().unwrap()
    }
}

async fn relay(
    listener: TcpListener,
    port: u16,
    text: &'static str,
    kept: mpsc::Sender<Vec<u8>>,
    refused: Arc<Mutex<Option<&'static str>>>,
) {
    let first = Arc::new(Semaphore::new(1));
    while let Ok((mut client, _)) = listener.accept().await {
        let mut node = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let (first, kept, refused) = (first.clone(), kept.clone(), refused.clone());
        tokio::spawn(async move {
            let (mut client, mut node) = (client.split(), node.split());
            let requests = async {
                let mut bytes = vec![0; 65_536];
                while let Ok(count @ 1..) = client.0.read(&mut bytes).await {
                    let request = &bytes[..count];
                    let has = |text| String::from_utf8_lossy(request).contains(text);
                    if has(text) && first.forget_permits(1) == 1 {
                        kept.send(request.to_vec()).await.unwrap();
                        break;
                    }
                    if refused.lock().unwrap().is_some_and(has) {
                        return true;
                    }
                    let _ = node.1.write_all(request).await;
                }
                false
            };
            let refuses = tokio::select! {
                refuses = requests => refuses,
                _ = copy(&mut node.0, &mut client.1) => false,
            };
            if refuses {
                let _ = client.1.write_all(REFUSAL.as_bytes()).await;
                let _ = client.1.shutdown().await;
                let _ = copy(&mut client.0, &mut tokio::io::sink()).await;
            }
        });
    }
}

async fn deliver(kubo: &KuboDaemon, request: &[u8]) {
    let mut late = TcpStream::connect(("127.0.0.1", kubo.api_port()))
        .await
        .unwrap();
    late.write_all(request).await.unwrap();
    late.read_u8().await.unwrap();
}

/// Checks that a collection keeps the blocks of a removed pin, and that the pin returns.
async fn assert_survives(kubo: &KuboDaemon, cid: &str) {
    kubo.run(&["repo", "gc"]);
    kubo.run(&["dag", "stat", "--offline", cid]);
    wait_for_pin(kubo, cid).await;
}

async fn wait_for_pin(kubo: &KuboDaemon, cid: &str) {
    wait_until("restored pin", Duration::from_secs(60), || {
        let pins = kubo.run(&["pin", "ls", "--type=recursive"]);
        ready(pins.contains(cid).then_some(()).ok_or(pins))
    })
    .await;
}

pub(crate) fn collect_after_late_request() {
    run_test(async {
        for (command, is_killed) in [("pin/add", false), ("pin/rm", false), ("pin/rm", true)] {
            let kubo = KuboDaemon::offline();
            let mut relay = Relay::start(&kubo, command).await;
            let mut cluster =
                Cluster::start(Setup::with_peers(1).with_ipfs_node(0, &relay.address)).await;
            let peer = &cluster.peers[0];
            let cid = http::add(peer.rest_port(), "", &random_bytes(400_000)).await;
            if command == "pin/rm" {
                assert_eq!(peer.ctl(&["pin", "rm", "--no-status", &cid]).0, 0);
            }
            let request = relay.request().await;
            if is_killed {
                cluster.peers[0].kill();
                cluster.restart(0).await;
            }
            let peer = &cluster.peers[0];
            assert_eq!(peer.ctl(&["pin", "add", "--wait", &cid]).0, 0);
            // `replace-kubo` leaves the guard behind.
            let env = real::env();
            let client = kubo
                .client()
                .with_request_file(&peer.dir, &env)
                .await
                .unwrap();
            let pins = client.named_pins(PinMode::Recursive).await.unwrap();
            let all = kubo.run(&["pin", "ls", "--type=recursive"]);
            assert_eq!(pins.count().await + 1, all.lines().count(), "{all}");

            if command == "pin/rm" {
                deliver(&kubo, &request).await;
            } else {
                // The request has this effect if Kubo cancels it at the wrong moment.
                kubo.run(&["pin", "rm", &cid]);
            }
            assert_survives(&kubo, &cid).await;
            cluster.wait_for_status(0, &cid, "pinned", 1).await;
            assert_eq!(peer.ctl(&["pin", "rm", "--wait", &cid]).0, 0);
            kubo.run(&["repo", "gc"]);
            assert!(kubo.client().lacks_block(cid.parse().unwrap()).await);
        }
    });
}

pub(crate) fn pin_without_guard_is_no_copy() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let mut relay = Relay::start(&kubo, "pin/rm").await;
        let mut cluster =
            Cluster::start(Setup::with_peers(1).with_ipfs_node(0, &relay.address)).await;
        let data = random_bytes(400_000);
        let cid = http::add(cluster.peers[0].rest_port(), "", &data).await;
        let run = |cluster: &Cluster, command, flag| {
            let result = cluster.peers[0].ctl(&["pin", command, flag, &cid]);
            assert_eq!(result.0, 0, "{result:?}");
        };
        relay.refuse(Some(GUARDS));
        run(&cluster, "rm", "--no-status");
        relay.request().await;
        run(&cluster, "add", "--no-status");
        let error = "failed to guard the pin against a late request";
        cluster.peers[0]
            .wait_for_ctl(&["status", &cid], error)
            .await;
        for command in [&["overview"][..], &["pin", "explain", &cid]] {
            cluster.peers[0]
                .wait_for_ctl(command, "check the free space")
                .await;
        }
        cluster.peers[0].kill();
        cluster.restart(0).await;
        cluster.peers[0]
            .wait_for_ctl(&["status", &cid], error)
            .await;

        let response = http::upload(cluster.peers[0].rest_port(), "/add", &data)
            .await
            .unwrap();
        assert!(
            response
                .header("x-stream-error")
                .unwrap_or_default()
                .contains(error),
            "{response:?}"
        );

        relay.refuse(Some("pin/rm"));
        run(&cluster, "rm", "--no-status");
        let failed = ["status", "--filter", "unpin_error"];
        cluster.peers[0].wait_for_ctl(&failed, &cid).await;
        cluster.peers[0]
            .wait_for_ctl(&["overview"], "fails to unpin 1 pin")
            .await;
        let (_, _, note) = cluster.peers[0].ctl(&["status", "--failing"]);
        assert!(note.contains(&format!("fails to unpin {cid}")), "{note}");

        // A refused guard does not prevent an unpin.
        relay.refuse(Some(GUARDS));
        cluster.peers[0].ctl(&["recover", &cid]);
        cluster.peers[0]
            .wait_for_ctl(&["status", &cid], "UNPINNED")
            .await;
        assert!(!kubo.run(&["pin", "ls", "--type=recursive"]).contains(&cid));
        relay.refuse(None);
        run(&cluster, "add", "--wait");
    });
}

/// Kubo's database of pins accepts writes for longer than its blocks do.
pub(crate) fn guard_without_space_for_a_block() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let mut relay = Relay::start(&kubo, "pin/rm").await;
        let mut cluster =
            Cluster::start(Setup::with_peers(1).with_ipfs_node(0, &relay.address)).await;
        let peer = &cluster.peers[0];
        let cid = http::add(peer.rest_port(), "", &random_bytes(400_000)).await;
        let list = || kubo.run(&["pin", "ls", "--quiet", "--type=recursive"]);
        let unguarded = list().lines().count();
        relay.refuse(Some(HASHED_GUARDS));
        assert_eq!(peer.ctl(&["pin", "rm", "--no-status", &cid]).0, 0);
        let request = relay.request().await;
        assert_eq!(peer.ctl(&["pin", "add", "--wait", &cid]).0, 0);
        cluster.peers[0].kill();
        deliver(&kubo, &request).await;
        kubo.run(&["repo", "gc"]);

        // Earlier versions had the file in the state.
        let dir = &cluster.peers[0].dir;
        std::fs::rename(dir.join("kubo-requests"), dir.join("state/kubo-requests")).unwrap();
        cluster.restart(0).await;
        assert_survives(&kubo, &cid).await;
        std::fs::write(cluster.peers[0].dir.join("proxy-stopped"), "").unwrap();
        wait_until("end of guard", Duration::from_secs(60), || {
            let pins = list();
            let has_ended = pins.lines().count() == unguarded && pins.contains(&cid);
            ready(has_ended.then_some(()).ok_or(pins))
        })
        .await;
    });
}

pub(crate) fn follower_guards_its_pins() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let mut relay = Relay::start(&kubo, "pin/add").await;
        let setup = Setup::with_peers(1).with_env(
            "CLUSTER_EMBEDDED_GATEWAYLISTENMULTIADDRESS",
            "/ip4/127.0.0.1/tcp/0",
        );
        let mut cluster = Cluster::start(setup).await;
        let peer = &cluster.peers[0];
        let cid = http::add(peer.rest_port(), "", &random_bytes(400_000)).await;
        let gateway = format!("--gateway=http://127.0.0.1:{}", peer.gateway_port());
        let (_, created, _) = peer.ctl(&["catalog", "create", "archive", "--all", &gateway]);
        let mut follower = Follower::default();
        follower.start(&[created.lines().last().unwrap(), "--ipfs", &relay.address]);
        relay.request().await;
        follower.until_pinned(&[&cid]).await;
        kubo.run(&["pin", "rm", &cid]);
        assert_survives(&kubo, &cid).await;

        // The follower has the last copy of a pin that has left the catalog.
        assert_eq!(peer.ctl(&["pin", "rm", "--wait", &cid]).0, 0);
        follower.until_status("0 of 0 pins selected").await;
        cluster.peers[0].kill();
        follower.kill();
        kubo.run(&["pin", "rm", &cid]);
        follower.start(&[]);
        assert_survives(&kubo, &cid).await;
        follower.until_status("1 kept").await;

        relay.refuse(Some(GUARDS));
        let pins = kubo.run(&["pin", "ls", "--quiet", "--type=recursive"]);
        for guard in pins.lines().filter(|pin| *pin != cid) {
            kubo.run(&["pin", "rm", guard]);
        }
        let status = follower
            .until_status(&format!("problem: kept pin {cid}: failed to guard"))
            .await;
        assert!(!status.contains("kept for now"), "{status}");
        assert_eq!(follower.pins("failed"), [cid.as_str()]);
        kubo.run(&["pin", "rm", &cid]);
        wait_for_pin(&kubo, &cid).await;

        relay.refuse(None);
        follower.until_status("1 kept").await;
        follower.kill();
        kubo.run(&["pin", "rm", &cid]);
        std::fs::remove_file(follower.dir().join("kubo-requests")).unwrap();
        std::fs::write(follower.dir().join("proxy-stopped"), "").unwrap();
        follower.start(&[]);
        assert_survives(&kubo, &cid).await;
    });
}
