//! Tests of the gossip between members.

use std::time::Duration;

use super::{config, connected, env, pair, peer_knowing, set_identity, unite, until, within};
use crate::net::{GossipMessage, KeyPair, Net, PublishError, Topic, start};

/// Publishes a message as soon as another peer subscribes to the topic.
async fn publish(net: &Net, topic: Topic, body: &str) {
    let published = async {
        while net.publish(topic, body.into()).await == Err(PublishError::NoSubscribers) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    within("publishing", published).await;
}

fn message(from: &Net, body: &'static str) -> GossipMessage {
    GossipMessage {
        from: from.local_peer().clone(),
        body: body.into(),
    }
}

#[tokio::test]
async fn member_receives_each_topic() {
    let (a, b) = pair().await;
    let mut metrics = a.subscribe(Topic::Metrics);
    let mut status = a.subscribe(Topic::Status);
    publish(&b, Topic::Metrics, "metric").await;
    publish(&b, Topic::Status, "delta").await;
    let received = within("a metric", metrics.recv()).await;
    assert_eq!(received, Some(message(&b, "metric")));
    let received = within("a delta", status.recv()).await;
    assert_eq!(received, Some(message(&b, "delta")));
}

#[tokio::test]
async fn gossip_of_non_member_is_dropped() {
    let (a, b) = pair().await;
    let mut received = a.subscribe(Topic::Status);
    let c = peer_knowing(&[&a]).await;
    connected(&a, &c).await;
    // The peer knows the secret and the cluster, and claims to be a member.
    set_identity(&c, 1, 3);
    publish(&c, Topic::Status, "intruder").await;
    until("it is dropped", || {
        a.0.shared.gossip_dropped.lock().get(&Topic::Status) == Some(&1)
    })
    .await;
    unite(&[&a, &b, &c]);
    publish(&c, Topic::Status, "member").await;
    let first = within("a message", received.recv()).await;
    assert_eq!(first, Some(message(&c, "member")));
}

#[tokio::test]
async fn gossip_of_other_cluster_is_dropped() {
    let (a, b) = pair().await;
    let mut received = a.subscribe(Topic::Status);
    connected(&a, &b).await;
    set_identity(&b, 9, 2);
    publish(&b, Topic::Status, "foreign").await;
    set_identity(&b, 1, 2);
    publish(&b, Topic::Status, "ours").await;
    assert_eq!(
        within("a message", received.recv()).await,
        Some(message(&b, "ours"))
    );
}

#[tokio::test]
async fn publish_fails_when_oversized_or_without_cluster() {
    let (a, b) = pair().await;
    connected(&a, &b).await;
    let max = ipfs_cluster_protocol::limits::GOSSIP_BYTES_MAX;
    let large = a.publish(Topic::Status, vec![0; max + 1]).await;
    assert!(matches!(large, Err(PublishError::TooLarge { .. })));
    let mut received = b.subscribe(Topic::Status);
    let largest = String::from_utf8(vec![b'x'; max]).unwrap();
    publish(&a, Topic::Status, &largest).await;
    assert_eq!(
        within("the largest", received.recv())
            .await
            .unwrap()
            .body
            .len(),
        max
    );
    a.members().send_replace(Default::default());
    let none = a.publish(Topic::Status, vec![]).await;
    assert_eq!(none, Err(PublishError::NoCluster));
}

#[tokio::test]
async fn gossip_continues_after_overlapping_restart() {
    // The peer with the smaller ID would take the second connection for a simultaneous dial.
    let mut pairs = [(); 2].map(|()| KeyPair::generate());
    pairs.sort_by_key(KeyPair::peer_id);
    let [keys, larger] = pairs;
    let a = start(config(&larger), &env()).await.unwrap();
    let mut processes = Vec::new();
    for _ in 0..2 {
        let b = start(config(&keys), &env()).await.unwrap();
        b.dial(a.listen_addresses().remove(0)).await.unwrap();
        unite(&[&a, &b]);
        processes.push(b);
        publish(&processes[0], Topic::Status, "first").await;
    }
    processes[0].shutdown().await;
    let mut metrics = a.subscribe(Topic::Metrics);
    publish(&processes[1], Topic::Metrics, "second").await;
    assert_eq!(
        within("a metric", metrics.recv()).await,
        Some(message(&processes[1], "second"))
    );
}
