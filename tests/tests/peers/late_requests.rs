//! A proxy delivers a request to Kubo after the peer has given it up.

use std::{future::ready, sync::Arc, time::Duration};

use futures::StreamExt;
use ipfs_cluster_ipfs::IpfsNode;
use ipfs_cluster_protocol::pin::PinMode;
use ipfs_cluster_runtime::env::real;
use ipfs_cluster_tests::{Cluster, Setup, http, random_bytes, run_test, wait_until};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy},
    net::{TcpListener, TcpStream},
    sync::{Semaphore, mpsc},
    time::timeout,
};

use crate::kubo::KuboDaemon;

/// Forwards connections to a port. It ends the first one with a text, and keeps its request.
async fn relay(listener: TcpListener, port: u16, text: &'static str, kept: mpsc::Sender<Vec<u8>>) {
    let first = Arc::new(Semaphore::new(1));
    while let Ok((mut client, _)) = listener.accept().await {
        let mut node = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let (first, kept) = (first.clone(), kept.clone());
        tokio::spawn(async move {
            let (mut client, mut node) = (client.split(), node.split());
            let requests = async {
                let mut bytes = vec![0; 65_536];
                while let Ok(count @ 1..) = client.0.read(&mut bytes).await {
                    let request = &bytes[..count];
                    if String::from_utf8_lossy(request).contains(text)
                        && first.forget_permits(1) == 1
                    {
                        return kept.send(request.to_vec()).await.unwrap();
                    }
                    let _ = node.1.write_all(request).await;
                }
            };
            tokio::select! {
                () = requests => {}
                _ = copy(&mut node.0, &mut client.1) => {}
            }
        });
    }
}

pub(crate) fn collect_after_late_request() {
    run_test(async {
        for (command, is_killed) in [("pin/add", false), ("pin/rm", false), ("pin/rm", true)] {
            let kubo = KuboDaemon::offline();
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = format!(
                "/ip4/127.0.0.1/tcp/{}",
                listener.local_addr().unwrap().port()
            );
            let (keep, mut kept) = mpsc::channel(1);
            tokio::spawn(relay(listener, kubo.api_port(), command, keep));
            let mut cluster =
                Cluster::start(Setup::with_peers(1).with_ipfs_node(0, &address)).await;
            let peer = &cluster.peers[0];
            let cid = http::add(peer.rest_port(), "", &random_bytes(400_000)).await;
            if command == "pin/rm" {
                assert_eq!(peer.ctl(&["pin", "rm", "--no-status", &cid]).0, 0);
            }
            let request = timeout(Duration::from_secs(60), kept.recv()).await;
            let request = request.unwrap().unwrap();
            if is_killed {
                cluster.peers[0].kill();
                cluster.restart(0).await;
            }
            let peer = &cluster.peers[0];
            assert_eq!(peer.ctl(&["pin", "add", "--wait", &cid]).0, 0);
            // `replace-kubo` leaves the guard behind.
            let (state, env) = (peer.dir.join("state"), real::env());
            let client = kubo.client().with_request_file(&state, &env).await;
            let pins = client.named_pins(PinMode::Recursive).await.unwrap();
            let all = kubo.run(&["pin", "ls", "--type=recursive"]);
            assert_eq!(pins.count().await + 1, all.lines().count(), "{all}");

            if command == "pin/rm" {
                let mut late = TcpStream::connect(("127.0.0.1", kubo.api_port()))
                    .await
                    .unwrap();
                late.write_all(&request).await.unwrap();
                late.read_u8().await.unwrap();
            } else {
                // The request has this effect if Kubo cancels it at the wrong moment.
                kubo.run(&["pin", "rm", &cid]);
            }
            kubo.run(&["repo", "gc"]);
            kubo.run(&["dag", "stat", "--offline", &cid]);

            wait_until("restored pin", Duration::from_secs(60), || {
                let pins = kubo.run(&["pin", "ls", "--type=recursive"]);
                ready(pins.contains(&cid).then_some(()).ok_or(pins))
            })
            .await;
            cluster.wait_for_status(0, &cid, "pinned", 1).await;
            assert_eq!(peer.ctl(&["pin", "rm", "--wait", &cid]).0, 0);
            kubo.run(&["repo", "gc"]);
            assert!(kubo.client().lacks_block(cid.parse().unwrap()).await);
        }
    });
}
