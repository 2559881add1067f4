//! Tests of streams and access control.

use std::sync::Arc;

use ipfs_cluster_protocol::{
    hello::HelloError,
    id::{Epoch, Incarnation},
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{connected, hello, pair, peer, peer_knowing, set_identity, unite, within};
use crate::net::{Protocol, StreamOpenError, stream_limits::BLOCK_STREAMS_MAX};

#[tokio::test]
async fn stream_exchanges_hello_and_carries_messages_both_ways() {
    let (a, b) = pair().await;
    let mut served = a.accept(Protocol::Rpc);
    let (opened, accepted) = within("a stream", async {
        tokio::join!(b.open(a.local_peer(), Protocol::Rpc), served.recv())
    })
    .await;
    let (mut near, mut far) = (opened.unwrap(), accepted.unwrap());
    assert_eq!(&near.peer, a.local_peer());
    assert_eq!(&far.peer, b.local_peer());
    assert_eq!(near.hello, hello(&a));
    assert_eq!(far.hello, hello(&b));

    near.send_msg(&"question".to_owned()).await.unwrap();
    let received: String = far.recv_msg().await.unwrap().unwrap();
    assert_eq!(received, "question");
    let large = vec![5_u8; ipfs_cluster_protocol::limits::FRAME_BYTES_MAX];
    let (sent, got) = tokio::join!(far.send(large.clone()), near.recv());
    sent.unwrap();
    assert_eq!(got.unwrap().unwrap(), large);
    near.finish().await.unwrap();
    assert!(far.recv().await.unwrap().is_none());
}

#[tokio::test]
async fn burst_of_500_streams_loses_none() {
    const BURST: usize = 500;
    let (a, b) = pair().await;
    let mut served = a.accept(Protocol::Rpc);
    let target = a.local_peer().clone();
    let mut burst = tokio::task::JoinSet::new();
    for n in 0..BURST {
        let (net, target) = (b.clone(), target.clone());
        burst.spawn(async move {
            let mut stream = net.open(&target, Protocol::Rpc).await?;
            stream.send_msg(&n).await.unwrap();
            Ok::<_, StreamOpenError>(stream)
        });
    }
    let mut seen = std::collections::BTreeSet::new();
    let mut held = Vec::new();
    for _ in 0..BURST {
        let mut stream = within("every stream", served.recv()).await.unwrap();
        let n: usize = within("its message", stream.recv_msg())
            .await
            .unwrap()
            .unwrap();
        seen.insert(n);
        held.push(stream);
    }
    while let Some(opened) = burst.join_next().await {
        opened.unwrap().unwrap();
    }
    assert_eq!(seen.len(), BURST);
}

#[tokio::test]
async fn uploads_leave_room_for_raft() {
    const UPLOADS: usize = 2100;
    let (a, b) = pair().await;
    let mut uploads = a.accept(Protocol::Blocks);
    let _votes = a.accept(Protocol::Raft);
    let target = a.local_peer().clone();
    let mut opening = tokio::task::JoinSet::new();
    for _ in 0..UPLOADS {
        let (net, target) = (b.clone(), target.clone());
        opening.spawn(async move {
            let mut stream = net.open(&target, Protocol::Blocks).await?;
            // Ends when the receiver drops the stream.
            let _ = stream.recv().await;
            Ok::<_, StreamOpenError>(())
        });
    }
    let mut open = Vec::new();
    while open.len() < BLOCK_STREAMS_MAX {
        open.push(within("the first uploads", uploads.recv()).await.unwrap());
    }
    let raft = b.open(&target, Protocol::Raft);
    within("a Raft stream", raft).await.unwrap();
    drop(open);
    for _ in BLOCK_STREAMS_MAX..UPLOADS {
        within("the other uploads", uploads.recv()).await.unwrap();
    }
    while let Some(opened) = opening.join_next().await {
        opened.unwrap().unwrap();
    }
}

#[tokio::test]
async fn foreign_cluster_refusal_names_both_clusters() {
    let (a, b) = pair().await;
    let _served = a.accept(Protocol::Rpc);
    set_identity(&b, 2, 2);
    let refused = b.open(a.local_peer(), Protocol::Rpc).await.unwrap_err();
    let text = refused.to_string();
    assert!(text.contains(&"01".repeat(16)), "{text}");
    assert!(text.contains(&"02".repeat(16)), "{text}");
}

#[tokio::test]
async fn lower_epoch_is_refused_and_learns_higher_one() {
    let (a, b) = pair().await;
    let _served = a.accept(Protocol::Rpc);
    let mut epochs = b.highest_known_epoch();
    a.members().send_modify(|list| {
        let identity = &mut Arc::make_mut(list).identity;
        identity.as_mut().unwrap().epoch = Epoch(4);
    });
    let refused = b.open(a.local_peer(), Protocol::Rpc).await.unwrap_err();
    assert!(
        matches!(
            &refused,
            StreamOpenError::RejectedByPeer {
                refusal: HelloError::EpochOutdated { .. },
                ..
            }
        ),
        "{refused}"
    );
    within("the news", epochs.wait_for(|e| *e == Epoch(4)))
        .await
        .unwrap();
    assert_eq!(*a.highest_known_epoch().borrow(), Epoch(0));
}

#[tokio::test]
async fn outdated_incarnation_is_refused() {
    let (a, b) = pair().await;
    let _served = a.accept(Protocol::Raft);
    set_identity(&b, 1, 1);
    let refused = b.open(a.local_peer(), Protocol::Raft).await.unwrap_err();
    assert!(
        matches!(
            &refused,
            StreamOpenError::RejectedByPeer {
                refusal: HelloError::IncarnationOutdated {
                    refuser: Incarnation(2),
                    refused: Incarnation(1)
                },
                ..
            }
        ),
        "{refused}"
    );
}

#[tokio::test]
async fn peer_accepts_raft_only_after_requesting_join() {
    let a = peer().await;
    unite(&[&a]);
    let mut joins = a.accept(Protocol::Join);
    let b = peer_knowing(&[&a]).await;
    let mut appends = b.accept(Protocol::RaftAppend);
    connected(&a, &b).await;

    let early = a.open(b.local_peer(), Protocol::RaftAppend);
    let early = within("an answer", early).await.unwrap_err();
    assert!(
        matches!(early, StreamOpenError::RejectedByPeer { .. }),
        "{early}"
    );
    let rpc = b.open(a.local_peer(), Protocol::Rpc).await.unwrap_err();
    assert!(
        matches!(rpc, StreamOpenError::RejectedByPeer { .. }),
        "{rpc}"
    );

    let join = b.open(a.local_peer(), Protocol::Join).await.unwrap();
    assert_eq!(join.hello.cluster, hello(&a).cluster);
    assert_eq!(joins.recv().await.unwrap().hello.cluster, None);
    a.open(b.local_peer(), Protocol::RaftAppend).await.unwrap();
    assert_eq!(&appends.recv().await.unwrap().peer, a.local_peer());
}

#[tokio::test]
async fn http_stream_is_raw_without_hello() {
    let a = peer().await;
    unite(&[&a]);
    let mut served = a.accept(Protocol::Http);
    let client = peer_knowing(&[&a]).await;
    let near = client.open(a.local_peer(), Protocol::Http).await.unwrap();
    let mut near = near.into_inner();
    near.write_all(b"GET / HTTP/1.1\r\n").await.unwrap();
    near.flush().await.unwrap();
    let far = within("the stream", served.recv()).await.unwrap();
    let mut far = far.into_inner();
    let mut got = [0; 16];
    far.read_exact(&mut got).await.unwrap();
    assert_eq!(&got, b"GET / HTTP/1.1\r\n");
}

#[tokio::test]
async fn unserved_protocol_is_refused() {
    let (a, b) = pair().await;
    let refused = b.open(a.local_peer(), Protocol::Blocks).await.unwrap_err();
    assert!(
        matches!(
            &refused,
            StreamOpenError::RejectedByPeer {
                refusal: HelloError::NotAvailable { .. },
                ..
            }
        ),
        "{refused}"
    );
}

#[tokio::test]
async fn stopped_member_is_reported_as_disconnected() {
    let (a, b) = pair().await;
    connected(&a, &b).await;
    let mut connections = a.connections();
    b.shutdown().await;
    let disconnected = connections.wait_for(|connected| connected.is_empty());
    within("a change", disconnected).await.unwrap();
}

#[tokio::test]
async fn simultaneous_dials_allow_streams_both_ways() {
    for _ in 0..5 {
        let (a, b) = (peer().await, peer().await);
        a.add_addresses(b.local_peer(), &b.listen_addresses());
        b.add_addresses(a.local_peer(), &a.listen_addresses());
        unite(&[&a, &b]);
        let (mut at_a, mut at_b) = (a.accept(Protocol::Rpc), b.accept(Protocol::Rpc));
        let both = async {
            tokio::join!(
                a.open(b.local_peer(), Protocol::Rpc),
                b.open(a.local_peer(), Protocol::Rpc),
                at_a.recv(),
                at_b.recv()
            )
        };
        let (to_b, to_a, from_b, from_a) = within("streams both ways", both).await;
        to_a.unwrap();
        to_b.unwrap();
        assert!(from_a.is_some() && from_b.is_some());
    }
}

#[tokio::test]
async fn early_streams_are_used_or_closed() {
    let (a, b) = pair().await;
    connected(&a, &b).await;
    let mut served = a.accept(Protocol::Rpc);
    b.open_early(a.local_peer(), &[Protocol::Rpc]);
    let mut far = within("an early stream", served.recv()).await.unwrap();
    let mut near = b.open(a.local_peer(), Protocol::Rpc).await.unwrap();
    near.send("early").await.unwrap();
    assert_eq!(far.recv().await.unwrap().unwrap(), "early");

    b.open_early(a.local_peer(), &[Protocol::Rpc]);
    let mut unused = within("another stream", served.recv()).await.unwrap();
    let end = within("the end of the stream", unused.recv()).await;
    assert!(!matches!(end, Ok(Some(_))), "{end:?}");
}
