//! A proxy delivers a request to Kubo after the peer has given it up.

use std::{
    future::ready,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{StreamExt, TryStreamExt};
use ipfs_cluster_ipfs::{IpfsNode, NodePinRequest};
use ipfs_cluster_protocol::{
    id::Cid,
    kubo::{guard_block, is_reserved, may_be_guard},
    pin::PinMode,
};
use ipfs_cluster_tests::{Cluster, Setup, http, random_bytes, run_test, wait_until};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy},
    net::{TcpListener, TcpStream},
    sync::mpsc,
    time::timeout,
};

use crate::kubo::KuboDaemon;

const REFUSAL: &str = "HTTP/1.1 500 Error\r\nContent-Type: application/json\r\nConnection: close\r\n\r\n\
                       {\"Message\":\"no space left on device\"}";

/// Proxy of Kubo. It ends the next connection with a text, and keeps its request.
struct Relay {
    address: String,
    kept: mpsc::Receiver<Vec<u8>>,
    rules: Arc<Mutex<Rules>>,
}

#[derive(Default)]
struct Rules {
    kept: Option<String>,
    refused: Option<&'static str>,
}

impl Relay {
    async fn start(kubo: &KuboDaemon) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let ((keep, kept), rules) = (mpsc::channel(1), Arc::default());
        tokio::spawn(relay(listener, kubo.api_port(), keep, Arc::clone(&rules)));
        Self {
            address: format!("/ip4/127.0.0.1/tcp/{port}"),
            kept,
            rules,
        }
    }

    fn keep(&self, text: &str) {
        self.rules.lock().unwrap().kept = Some(text.to_owned());
    }

    /// Responds to the requests with a text as a full disk does.
    fn refuse(&self, text: Option<&'static str>) {
        self.rules.lock().unwrap().refused = text;
    }

    async fn request(&mut self) -> Vec<u8> {
        let request = timeout(Duration::from_secs(60), self.kept.recv()).await;
        request.unwrap().unwrap()
    }
}

async fn relay(
    listener: TcpListener,
    port: u16,
    kept: mpsc::Sender<Vec<u8>>,
    rules: Arc<Mutex<Rules>>,
) {
    while let Ok((mut client, _)) = listener.accept().await {
        let mut node = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let (kept, rules) = (kept.clone(), rules.clone());
        tokio::spawn(async move {
            let (mut client, mut node) = (client.split(), node.split());
            let requests = async {
                let mut bytes = vec![0; 65_536];
                while let Ok(count @ 1..) = client.0.read(&mut bytes).await {
                    let request = &bytes[..count];
                    let has = |text: &str| String::from_utf8_lossy(request).contains(text);
                    if rules.lock().unwrap().kept.take_if(|it| has(it)).is_some() {
                        kept.send(request.to_vec()).await.unwrap();
                        break;
                    }
                    if rules.lock().unwrap().refused.is_some_and(has) {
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

async fn deliver(kubo: &KuboDaemon, request: &[u8]) -> TcpStream {
    let mut late = TcpStream::connect(("127.0.0.1", kubo.api_port()))
        .await
        .unwrap();
    late.write_all(request).await.unwrap();
    late.read_u8().await.unwrap();
    late
}

fn assert_survives(kubo: &KuboDaemon, cid: &str) {
    kubo.run(&["repo", "gc"]);
    kubo.run(&["dag", "stat", "--offline", cid]);
}

/// Waits until Kubo has a pin, and neither a ticket nor a guard.
async fn wait_for_only_pin(kubo: &KuboDaemon, cid: &str) {
    wait_until("only the pin", Duration::from_secs(60), || {
        let list = |mode| kubo.run(&["pin", "ls", "--quiet", "--type", mode]);
        let pins = list("recursive") + "\n" + &list("direct");
        let is_left = |pin: &str| {
            pin.parse()
                .is_ok_and(|pin| is_reserved(pin) || may_be_guard(pin))
        };
        let is_alone = pins.contains(cid) && !pins.split_whitespace().any(is_left);
        ready(is_alone.then_some(()).ok_or(pins))
    })
    .await;
}

async fn start_peer(relay: &Relay) -> Cluster {
    Cluster::start(Setup::with_peers(1).with_ipfs_node(0, &relay.address)).await
}

/// Returns a request that unpins a CID, and lets no later one pass.
async fn hold_unpin(relay: &mut Relay, cluster: &Cluster, cid: &str) -> Vec<u8> {
    relay.keep(&format!("&arg={cid} "));
    relay.refuse(Some("pin/rm"));
    assert_eq!(
        cluster.peers[0].ctl(&["pin", "rm", "--no-status", cid]).0,
        0
    );
    relay.request().await
}

pub(crate) fn late_unpin_has_no_effect() {
    run_test(async {
        for is_replaced in [false, true] {
            let kubo = KuboDaemon::offline();
            let mut relay = Relay::start(&kubo).await;
            let mut cluster = start_peer(&relay).await;
            let cid = http::add(cluster.peers[0].rest_port(), "", &random_bytes(400_000)).await;
            let request = hold_unpin(&mut relay, &cluster, &cid).await;
            if is_replaced {
                cluster.peers[0].kill();
                cluster = start_peer(&relay).await;
            }
            // The pin is not a copy while its ticket stays.
            let peer = &cluster.peers[0];
            assert_eq!(peer.ctl(&["pin", "add", "--no-status", &cid]).0, 0);
            cluster.wait_for_status(0, &cid, "pin_error", 1).await;
            for command in [&["overview"][..], &["pin", "explain", &cid]] {
                peer.wait_for_ctl(command, "check the free space").await;
            }
            let (code, out, _) = peer.ctl(&["verify", &cid]);
            assert!(code == 4 && out.contains("Not read: 1 copy"), "{out}");
            relay.refuse(None);
            peer.ctl(&["recover", &cid]);
            cluster.wait_for_status(0, &cid, "pinned", 1).await;
            deliver(&kubo, &request).await;
            assert_survives(&kubo, &cid);
            wait_for_only_pin(&kubo, &cid).await;
        }
    });
}

pub(crate) fn failed_unpin_is_reported() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let mut relay = Relay::start(&kubo).await;
        let cluster = start_peer(&relay).await;
        let peer = &cluster.peers[0];
        let cid = http::add(peer.rest_port(), "", &random_bytes(400_000)).await;
        hold_unpin(&mut relay, &cluster, &cid).await;
        let failed = ["status", "--filter", "unpin_error"];
        peer.wait_for_ctl(&failed, &cid).await;
        for command in [&["overview"][..], &["pin", "explain", &cid]] {
            peer.wait_for_ctl(command, "fails to unpin").await;
        }
        let (_, _, note) = peer.ctl(&["status", "--failing"]);
        assert!(note.contains(&format!("fails to unpin {cid}")), "{note}");
        relay.refuse(None);
        peer.ctl(&["recover", &cid]);
        peer.wait_for_ctl(&["status", &cid], "UNPINNED").await;
        kubo.run(&["repo", "gc"]);
        assert!(kubo.client().lacks_block(cid.parse().unwrap()).await);
    });
}

pub(crate) fn copy_on_silent_node_is_not_pinned() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let relay = Relay::start(&kubo).await;
        let cluster = start_peer(&relay).await;
        let peer = &cluster.peers[0];
        let cid = http::add(peer.rest_port(), "", &random_bytes(1000)).await;
        relay.refuse(Some("/api/v0/"));
        for command in [
            &["status", &cid][..],
            &["status", "--filter", "cluster_error"],
        ] {
            let text = "CLUSTER_ERROR: the IPFS node does not respond";
            peer.wait_for_ctl(command, text).await;
        }
        relay.refuse(None);
        cluster.wait_for_status(0, &cid, "pinned", 1).await;
    });
}

pub(crate) fn failed_request_reveals_a_dead_node() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let address = format!("/ip4/127.0.0.1/tcp/{}", kubo.api_port());
        let setup = Setup::with_peers(1).with_env("CLUSTER_MONITORPINGINTERVAL", "1h");
        let cluster = Cluster::start(setup.with_ipfs_node(0, &address)).await;
        let peer = &cluster.peers[0];
        let cid = http::add(peer.rest_port(), "", &random_bytes(1000)).await;
        drop(kubo);
        assert_ne!(peer.ctl(&["cat", &cid]).0, 0);
        peer.wait_for_ctl(&["overview"], "cannot reach its IPFS node")
            .await;
    });
}

pub(crate) fn late_pin_removes_no_pin() {
    run_test(async {
        for command in ["pin/add", "pin/update"] {
            let kubo = KuboDaemon::offline();
            let mut relay = Relay::start(&kubo).await;
            relay.keep(command);
            let mut cluster = start_peer(&relay).await;
            let data = random_bytes(2_000_000);
            let cid = http::add(cluster.peers[0].rest_port(), "name=photos", &data).await;
            let request = relay.request().await;
            // Only a `pin/add` of the content could remove its pin.
            assert_eq!(
                String::from_utf8_lossy(&request).contains(&cid),
                command == "pin/update"
            );
            cluster.peers[0].kill();
            for _ in 0..2 {
                let mut late = deliver(&kubo, &request).await;
                late.shutdown().await.unwrap();
                copy(&mut late, &mut tokio::io::sink()).await.unwrap();
            }
            assert_survives(&kubo, &cid);
            cluster.restart(0).await;
            cluster.wait_for_status(0, &cid, "pinned", 1).await;
            wait_for_only_pin(&kubo, &cid).await;
            assert!(
                kubo.run(&["pin", "ls", "--names", "--type=recursive"])
                    .contains("photos")
            );
            let removed = cluster.peers[0].ctl(&["pin", "rm", "--wait", &cid]);
            assert_eq!(removed.0, 0, "{removed:?}");
            kubo.run(&["repo", "gc"]);
            assert!(kubo.client().lacks_block(cid.parse().unwrap()).await);
        }
    });
}

/// Kubo removes a direct pin before it writes it again, and may crash in between.
pub(crate) fn late_direct_pin_replaces_no_pin() {
    run_test(async {
        for is_replaced in [false, true] {
            let kubo = KuboDaemon::offline();
            let mut relay = Relay::start(&kubo).await;
            let mut cluster = start_peer(&relay).await;
            let cid = http::ipfs_add(kubo.api_port(), "pin=false", &random_bytes(1000)).await;
            let pin = |cluster: &Cluster, name| {
                let add = [
                    "pin",
                    "add",
                    "--no-status",
                    "--mode=direct",
                    "--name",
                    name,
                    &cid,
                ];
                assert_eq!(cluster.peers[0].ctl(&add).0, 0);
            };
            relay.keep("name=late");
            relay.refuse(Some("name=late"));
            pin(&cluster, "late");
            let request = relay.request().await;
            if is_replaced {
                cluster.peers[0].kill();
                cluster = start_peer(&relay).await;
            }
            pin(&cluster, "current");
            cluster.peers[0].ctl(&["recover", &cid]);
            cluster.wait_for_status(0, &cid, "pinned", 1).await;
            let mut late = deliver(&kubo, &request).await;
            let mut response = Vec::new();
            while !response.ends_with(b"\r\n0\r\n") {
                response.push(late.read_u8().await.unwrap());
            }
            let pins = kubo.run(&["pin", "ls", "--names", "--type=direct"]);
            assert!(pins.contains(&format!("{cid} direct current")), "{pins}");
        }
    });
}

/// Only its block shows that a large guard is one.
pub(crate) fn leftover_guard_is_no_content() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, client) = (&cluster.peers[0], kubo.client());
        let cid = http::ipfs_add(kubo.api_port(), "", &random_bytes(1000)).await;
        let guard = guard_block(&[cid.parse().unwrap(); 8], 1).unwrap();
        let file = peer.dir.join("guard");
        std::fs::write(&file, guard.data).unwrap();
        let put = ["block", "put", "--pin", "--cid-codec=dag-pb", "--mhlen=27"];
        let put = kubo.run(&[&put[..], &[file.to_str().unwrap()]].concat());
        assert_eq!(put, guard.cid.to_string());

        let pins = client.named_pins(PinMode::Recursive).await.unwrap();
        let pins: Vec<_> = pins
            .map_ok(|pin| pin.cid.to_string())
            .try_collect()
            .await
            .unwrap();
        assert!(pins.contains(&cid) && !pins.contains(&put), "{pins:?}");
        let source = format!("http://127.0.0.1:{}/api/v0", kubo.api_port());
        let imported = peer.ctl(&["import", "--wait", &source]);
        assert_eq!(imported.0, 0, "{imported:?}");
        let (_, pins, _) = peer.ctl(&["pin", "ls"]);
        assert!(pins.contains(&cid) && !pins.contains(&put), "{pins}");

        // A reader may stop before the end of a list.
        let list = client.pins().await.unwrap();
        assert!(list.any(|pin| ready(pin.unwrap().0 == guard.cid)).await);
        wait_for_only_pin(&kubo, &cid).await;
    });
}

/// `pin/update` keeps a direct pin of its target.
pub(crate) fn direct_pin_becomes_recursive() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let relay = Relay::start(&kubo).await;
        let mut cluster = start_peer(&relay).await;
        let data = random_bytes(2_000_000);
        let cid = http::add(cluster.peers[0].rest_port(), "no-pin=true", &data).await;
        let (client, content) = (kubo.client(), cid.parse::<Cid>().unwrap());
        for mode in [PinMode::Direct, PinMode::Recursive] {
            // Kubo would remove the pin in order to rename it.
            for name in ["mine", "other"] {
                let request = NodePinRequest::new(content, mode, name);
                client.pin(request, Box::new(drop)).await.unwrap();
                assert_eq!(client.pin_mode(content).await, Ok(Some(mode)));
            }
            assert_eq!(
                client.name_of_pin(content, mode).await.unwrap().unwrap(),
                "mine"
            );
        }
        assert_survives(&kubo, &cid);
        let peer = &mut cluster.peers[0];
        peer.stop().await;
        let replaced = peer.command(&["replace-kubo"]).output().unwrap();
        assert!(replaced.status.success(), "{replaced:?}");
        let outside = std::fs::read_to_string(peer.dir.join("pins-outside-cluster.json")).unwrap();
        assert!(
            outside.contains(&cid) && !outside.contains("direct"),
            "{outside}"
        );

        client.unpin(content).await.unwrap();
        let pins: Vec<_> = client.pins().await.unwrap().try_collect().await.unwrap();
        assert!(pins.iter().all(|(pin, _)| *pin != content));
    });
}
