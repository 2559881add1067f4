//! Other nodes connect to the tested one, and stay idle.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::{AsyncWriteExt as _, FutureExt as _, StreamExt as _, channel::mpsc};
use ipfs_cluster_ipfs::{IpfsNode as _, NodePinRequest, embedded::PublicNetwork};
use ipfs_cluster_protocol::{
    content::{Block, RAW, hash::build_cid},
    id::Cid,
    pin::PinMode,
};
use ipfs_cluster_runtime::env::Env;
use libp2p::{identity::Keypair, swarm::SwarmEvent};
use tokio::{sync::oneshot, time::sleep};

use crate::hosts::{HOME, Internet, Named, REGIONS, address, node, now, swarm, until};

/// Number of idle visitors in each region. Together they exceed the limit of incoming connections.
const VISITORS: usize = 60;
const BITSWAP: &[Named] = &[Named("/ipfs/bitswap/1.2.0")];

/// Connects to the tested node, and sends an empty message from time to time.
async fn visit(env: Env) {
    let mut swarm = swarm(&Keypair::generate_ed25519(), mpsc::channel(0).0, &[], &env);
    swarm.dial(address(HOME, 4001)).unwrap();
    let peer = loop {
        if let SwarmEvent::ConnectionEstablished { peer_id, .. } = swarm.select_next_some().await {
            break peer_id;
        }
    };
    let (reply, opened) = oneshot::channel();
    swarm.behaviour_mut().streams.open(peer, BITSWAP, reply);
    tokio::spawn(swarm.count());
    if let Ok(Ok((_, mut stream))) = opened.await {
        while stream.write_all(&[0]).await.is_ok() && stream.flush().await.is_ok() {
            sleep(Duration::from_secs(5)).await;
        }
    }
}

#[test]
#[cfg_attr(not(simulations), ignore = "requires Linux x86-64 with glibc")]
fn new_visitor_downloads_next_to_idle_ones() {
    Internet::test((0, 0), |internet| {
        let offered = Arc::new(OnceLock::<(String, Cid)>::new());
        let downloaded = Arc::new(OnceLock::new());
        let (offer, download) = (offered.clone(), downloaded.clone());
        let region = move |host, env: Env| {
            let (offered, downloaded) = (offered.clone(), downloaded.clone());
            let visits = async move {
                until(|| offered.get().is_some()).await;
                for _ in 0..VISITORS {
                    tokio::spawn(visit(env.clone()));
                }
                if let Some((address, cid)) = offered.get().filter(|_| host == REGIONS[0]) {
                    sleep(Duration::from_secs(5)).await;
                    let late = node(4001, PublicNetwork::default(), &env).await;
                    late.swarm_connect(address.clone()).await.unwrap();
                    let request = NodePinRequest::new(*cid, PinMode::Recursive, "");
                    late.pin(request, Box::new(|_| {})).await.unwrap();
                    downloaded.set(late).unwrap();
                }
            };
            async { drop(tokio::spawn(visits)) }.boxed()
        };
        let home = move |env: Env| async move {
            let (node, started_at) = (node(4001, PublicNetwork::default(), &env).await, now());
            let (cid, data) = (build_cid(1, RAW, 0x12, 32, b"x").unwrap(), "x".into());
            node.block_put(vec![Block { cid, data }]).await.unwrap();
            offer.set((node.addresses().remove(0), cid)).unwrap();
            until(|| download.get().is_some()).await;
            assert!(now() - started_at < Duration::from_secs(10));
            assert_eq!(node.connected_peers().len(), 256);
            // The defaults of Swarm.ConnMgr apply after the grace period.
            until(|| node.connected_peers().len() <= 32).await;
            let late = download.get().unwrap().peer_id();
            assert!(node.connected_peers().iter().any(|peer| peer.peer == *late));
        };
        internet.run(Duration::from_secs(40), region, move |env| {
            home(env).boxed()
        });
    });
}
