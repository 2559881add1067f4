//! A node announces its pins to a DHT in which a third of the listed servers are gone.

use std::{ops::Range, time::Duration};

use futures::{FutureExt as _, StreamExt as _, stream};
use ipfs_cluster_ipfs::{
    IpfsNode as _, NodePinRequest,
    embedded::{Embedded, PublicNetwork},
};
use ipfs_cluster_protocol::{
    content::{RAW, hash::build_cid},
    pin::PinMode,
};
use ipfs_cluster_runtime::env::Env;

use crate::{
    dht::{Dht, SERVERS_PER_KEY},
    hosts::{Internet, node, now, public_network, until},
};

/// Pins CIDs that contain their own content. Their multihash has the length of one with SHA-256.
async fn add_pins(node: &Embedded, numbers: Range<u32>) {
    let pin = async |n: u32| {
        let cid = build_cid(1, RAW, 0, 32, &n.to_be_bytes().repeat(8)).unwrap();
        let request = NodePinRequest::new(cid, PinMode::Recursive, "");
        assert!(node.pin_local(request).await.unwrap());
    };
    stream::iter(numbers).for_each_concurrent(256, pin).await;
}

/// Waits until a node has announced its pins. Returns for each pin the number of its records at the
/// 20 closest live servers.
async fn records_in_place(node: &Embedded, dht: &Dht) -> Vec<u32> {
    let started_at = now();
    until(|| {
        let totals = node.announcement_totals().unwrap();
        totals.pending == 0 && totals.slices_done == totals.slices
    })
    .await;
    let received = dht.received.lock().unwrap();
    let records: Vec<u32> = received.values().map(|bits| bits.count_ones()).collect();
    let (pins, time) = (records.len(), now() - started_at);
    println!(
        "{pins} pins after {time:.0?}, {:.1} % in place",
        percent(&records)
    );
    records
}

fn percent(records: &[u32]) -> f64 {
    let in_place: u32 = records.iter().sum();
    100.0 * f64::from(in_place) / (records.len() * SERVERS_PER_KEY).max(1) as f64
}

#[test]
#[cfg_attr(not(simulations), ignore = "requires Linux x86-64 with glibc")]
fn records_of_many_pins_reach_closest_servers() {
    const PINS: u32 = 100_000;
    Internet::test((0, 0), |internet| {
        let dht = internet.dht.clone();
        let home = move |env: Env| async move {
            let private = node(4001, PublicNetwork::default(), &env).await;
            add_pins(&private, 0..PINS).boxed().await;
            private.shutdown().await;
            drop(private);
            let public = node(4001, public_network(&dht), &env).await;
            let records = records_in_place(&public, &dht).await;
            assert_eq!(records.len(), PINS as usize);
            assert!(percent(&records) >= 95.0);
        };
        let limit = Duration::from_secs(2 * 3600);
        internet.run(limit, |_, _| async {}.boxed(), move |env| home(env).boxed());
    });
}

#[test]
#[cfg_attr(not(simulations), ignore = "requires Linux x86-64 with glibc")]
fn records_of_new_pins_reach_closest_servers() {
    Internet::test((0, 0), |internet| {
        let dht = internet.dht.clone();
        let home = move |env: Env| async move {
            let node = node(4001, public_network(&dht), &env).await;
            records_in_place(&node, &dht).await;
            add_pins(&node, 0..60).boxed().await;
            let records = records_in_place(&node, &dht).await;
            assert_eq!(records.len(), 60);
            assert!(records.iter().all(|count| *count >= 10), "{records:?}");
        };
        let limit = Duration::from_secs(600);
        internet.run(limit, |_, _| async {}.boxed(), move |env| home(env).boxed());
    });
}
