//! Tests of the ways in which peers find each other.

use std::time::Duration;

use ipfs_cluster_tests::{LinkCondition, NetworkConditions, Relay, cluster::free_port};
use libp2p::Multiaddr;
use tokio::sync::watch;

use super::{config, connected, env, peer, peer_knowing, port, unite, until};
use crate::net::{KeyPair, Net, NetConfig, peerstore, start};

#[tokio::test]
async fn peers_discover_each_other_from_one_bootstrap_address() {
    let a = peer().await;
    let b = peer_knowing(&[&a]).await;
    let c = peer_knowing(&[&a]).await;
    unite(&[&a, &b, &c]);
    connected(&b, &c).await;
    until("the addresses are exact", || {
        b.addresses_of(c.local_peer()) == c.listen_addresses()
            && c.addresses_of(b.local_peer()) == b.listen_addresses()
            && a.addresses_of(c.local_peer()) == c.listen_addresses()
    })
    .await;
}

#[tokio::test]
async fn member_with_outdated_addresses_finds_others_through_dht() {
    // Without heartbeats, address records reach only directly connected peers.
    let start_peer = async |bootstrap: Vec<Multiaddr>| {
        let cfg = NetConfig {
            gossip_heartbeat: Duration::from_secs(3600),
            bootstrap,
            ..config(&KeyPair::generate())
        };
        start(cfg, &env()).await.unwrap()
    };
    let a = start_peer(vec![]).await;
    let b = start_peer(a.listen_addresses()).await;
    unite(&[&a, &b]);
    connected(&a, &b).await;
    let outdated = |net: &Net| -> Multiaddr {
        let address = format!("/ip4/127.0.0.1/tcp/1/p2p/{}", net.local_peer());
        address.parse().unwrap()
    };
    let c = start_peer(vec![outdated(&a), outdated(&b)]).await;
    a.add_addresses(c.local_peer(), &c.listen_addresses());
    unite(&[&a, &b, &c]);
    connected(&b, &c).await;
    // The peers exchange their addresses after the connection is established.
    until("the addresses are exact", || {
        c.addresses_of(b.local_peer()) == b.listen_addresses()
    })
    .await;
}

/// Restarts a peer on a new port. It keeps the old address of `other`.
async fn restarted(identity: &KeyPair, old: Net, bootstrap: &Net, other: &Net) -> Net {
    let stale = old.addresses_of(other.local_peer());
    old.shutdown().await;
    drop(old);
    let cfg = NetConfig {
        bootstrap: [bootstrap.listen_addresses(), stale].concat(),
        ..config(identity)
    };
    start(cfg, &env()).await.unwrap()
}

#[tokio::test]
async fn peers_reconnect_after_restart_on_new_ports() {
    let a = peer().await;
    let (id_b, id_c) = (KeyPair::generate(), KeyPair::generate());
    let with = |id: &KeyPair| NetConfig {
        bootstrap: a.listen_addresses(),
        ..config(id)
    };
    let b = start(with(&id_b), &env()).await.unwrap();
    let c = start(with(&id_c), &env()).await.unwrap();
    unite(&[&a, &b, &c]);
    connected(&b, &c).await;
    until("b knows c", || {
        b.addresses_of(c.local_peer()) == c.listen_addresses()
    })
    .await;
    let old_c = c.listen_addresses();

    let (b2, c2) = {
        let b2 = restarted(&id_b, b, &a, &c).await;
        let c2 = restarted(&id_c, c, &a, &b2).await;
        (b2, c2)
    };
    assert_ne!(c2.listen_addresses(), old_c);
    unite(&[&a, &b2, &c2]);
    connected(&b2, &c2).await;
    until("the stale addresses are replaced", || {
        a.addresses_of(c2.local_peer()) == c2.listen_addresses()
            && b2.addresses_of(c2.local_peer()) == c2.listen_addresses()
            && c2.addresses_of(b2.local_peer()) == b2.listen_addresses()
    })
    .await;
}

/// Starts a peer that advertises a relay. Returns the address behind the relay, too.
async fn behind(relay: &Relay, bootstrap: &[&Net]) -> (Net, Multiaddr) {
    let cfg = NetConfig {
        announce: vec![loopback(relay.port())],
        idle_timeout: Duration::from_secs(2),
        bootstrap: bootstrap
            .iter()
            .flat_map(|n| n.listen_addresses())
            .collect(),
        ..config(&KeyPair::generate())
    };
    // The relay needs the port before the peer starts.
    let free = free_port();
    let listen = loopback(free);
    relay.set_target(free);
    let cfg = NetConfig {
        listen: vec![listen.clone()],
        ..cfg
    };
    (start(cfg, &env()).await.unwrap(), listen)
}

fn loopback(port: u16) -> Multiaddr {
    format!("/ip4/127.0.0.1/tcp/{port}").parse().unwrap()
}

#[tokio::test]
async fn only_announced_addresses_are_shared_and_silence_disconnects() {
    let network = watch::Sender::new(NetworkConditions::default());
    let relays = [0, 1, 2].map(|n| Relay::start(n, &network));
    let relays = futures::future::try_join_all(relays).await.unwrap();
    let (a, direct_a) = behind(&relays[0], &[]).await;
    let (b, direct_b) = behind(&relays[1], &[&a]).await;
    let (c, direct_c) = behind(&relays[2], &[&a]).await;
    let all = [&a, &b, &c];
    unite(&all);
    connected(&a, &b).await;
    connected(&b, &c).await;
    let others = |net: &Net| -> Vec<_> {
        let peers = all.iter().map(|n| n.local_peer().clone());
        peers.filter(|peer| peer != net.local_peer()).collect()
    };
    until("everybody knows everybody", || {
        let knows_others = |net: &Net| {
            let others = others(net);
            others.iter().all(|peer| !net.addresses_of(peer).is_empty())
        };
        all.iter().all(|net| knows_others(net))
    })
    .await;
    let direct: Vec<_> = [&direct_a, &direct_b, &direct_c].map(port).into();
    for net in all {
        for peer in others(net) {
            let addresses = net.addresses_of(&peer);
            let ports: Vec<_> = addresses.iter().map(port).collect();
            assert!(
                !ports.iter().any(|p| direct.contains(p)),
                "{peer}: {addresses:?}"
            );
            assert_eq!(ports.len(), 1, "{peer}: {addresses:?}");
        }
    }

    let set_all = |condition| {
        network.send_modify(|network| (0..3).for_each(|n| network.set(n, condition)));
    };
    set_all(LinkCondition::Silent);
    until("the silence is noticed", || {
        all.iter().all(|n| n.connected().is_empty())
    })
    .await;
    set_all(LinkCondition::Open);
    connected(&a, &b).await;
    connected(&a, &c).await;
    connected(&b, &c).await;
}

#[tokio::test]
async fn clean_shutdown_saves_members_to_peerstore() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("peerstore");
    let a = peer().await;
    let cfg = NetConfig {
        bootstrap: a.listen_addresses(),
        peerstore: Some(path.clone()),
        ..config(&KeyPair::generate())
    };
    let b = start(cfg, &env()).await.unwrap();
    unite(&[&a, &b]);
    connected(&a, &b).await;
    b.shutdown().await;
    let (known, warnings) = peerstore::load(&*env().disk, &path).unwrap();
    assert_eq!(known, a.listen_addresses());
    assert!(warnings.is_empty());
}
