//! Exchanges blocks between several nodes over in-memory streams, with stores on the real disk.

use std::io;

use futures::{StreamExt, stream};
use ipfs_cluster_protocol::content::{RAW, hash::build_cid};
use ipfs_cluster_runtime::env::real;
use tempfile::TempDir;
use tokio::io::AsyncWriteExt;
use tokio_util::compat::TokioAsyncReadCompatExt;

use super::*;
use crate::IpfsError;

/// All nodes of a test, and the results of their searches.
#[derive(Default)]
struct Network {
    nodes: Mutex<BTreeMap<PeerId, Bitswap>>,
    providers: Mutex<Vec<PeerId>>,
    http_blocks: Mutex<BTreeMap<Cid, Bytes>>,
}

#[async_trait]
impl ProviderFinder for Network {
    fn find(&self, _: &Cid) -> BoxStream<'static, PeerId> {
        stream::iter(self.providers.lock().clone()).boxed()
    }

    async fn fetch_over_http(
        &self,
        cid: &Cid,
        _: SessionKind,
        providers: &[PeerId],
    ) -> Option<Bytes> {
        assert_eq!(providers, *self.providers.lock());
        self.http_blocks.lock().get(cid).cloned()
    }
}

/// Opens streams from one node to the others.
struct MemoryStreams {
    local: PeerId,
    network: Arc<Network>,
}

#[async_trait]
impl StreamOpener for MemoryStreams {
    async fn open(&self, peer: &PeerId) -> io::Result<(Version, FuturesByteStream)> {
        let other = self.network.nodes.lock().get(peer).cloned();
        let other = other.ok_or(io::ErrorKind::NotConnected)?;
        let (ours, theirs) = tokio::io::duplex(64 * 1024);
        tokio::spawn(other.serve(self.local.clone(), Box::new(theirs.compat())));
        Ok((Version::V1_2, Box::new(ours.compat())))
    }
}

struct Node {
    peer: PeerId,
    bitswap: Bitswap,
    store: BlockStore,
    _dir: TempDir,
}

fn block(data: Vec<u8>) -> Block {
    let cid = build_cid(1, RAW, 0x12, 32, &data).unwrap();
    let data = data.into();
    Block { cid, data }
}

fn blocks(n: u32, size: usize) -> Vec<Block> {
    let data = |n: u32| n.to_be_bytes().repeat(size / 4);
    (0..n).map(|n| block(data(n))).collect()
}

async fn nodes(n: u32) -> (Arc<Network>, Vec<Node>) {
    let network = Arc::new(Network::default());
    let mut nodes = vec![];
    for n in 0..n {
        let hash = build_cid(1, RAW, 0x12, 32, &n.to_be_bytes()).unwrap();
        let peer = PeerId::from_bytes(&hash.0.hash().to_bytes()).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let env = real::env();
        let store = BlockStore::open(dir.path().to_path_buf(), 1 << 30, &env)
            .await
            .unwrap();
        store.count_blocks().await.unwrap();
        let streams = MemoryStreams {
            local: peer.clone(),
            network: network.clone(),
        };
        let bitswap = Bitswap::new(
            store.clone(),
            Arc::new(streams),
            Some(network.clone()),
            Denylist::default(),
        );
        network.nodes.lock().insert(peer.clone(), bitswap.clone());
        nodes.push(Node {
            peer,
            bitswap,
            store,
            _dir: dir,
        });
    }
    (network, nodes)
}

/// Connects a node to another one that a user named.
fn connect(a: &Node, b: &Node) {
    connect_stranger(a, b);
    a.bitswap.prefer(&b.peer);
}

fn connect_stranger(a: &Node, b: &Node) {
    a.bitswap.connected(&b.peer, false);
    b.bitswap.connected(&a.peer, true);
}

fn disconnect(a: &Node, b: &Node) {
    a.bitswap.disconnected(&b.peer);
    b.bitswap.disconnected(&a.peer);
}

#[tokio::test]
async fn silent_peer_may_offer_a_block_only_just_after_its_connection() {
    let (network, nodes) = nodes(2).await;
    let (node, silent, cid) = (&nodes[0], &nodes[1].peer, block(vec![1]).cid);
    network.nodes.lock().remove(silent);
    connect(node, &nodes[1]);
    let session = node.bitswap.session();
    let is_expected = || {
        assert!(session.may_offer(&cid, silent, Duration::ZERO));
        assert!(!session.may_offer(&cid, silent, Duration::from_secs(1)));
        false
    };
    let offered = session.fetch_if_offered(&cid, is_expected).await;
    assert_eq!(offered, Ok(false));
    assert!(!session.may_offer(&cid, silent, Duration::ZERO));
}

#[tokio::test]
async fn blocks_fetched_with_two_sources_are_stored() {
    let (_network, nodes) = nodes(3).await;
    let all = blocks(64, 20_000);
    for source in &nodes[1..] {
        source.store.put(all.clone()).await.unwrap();
        connect(&nodes[0], source);
    }
    let session = nodes[0].bitswap.session();
    let got = all.iter().map(|block| session.fetch(&block.cid));
    let got = futures::future::try_join_all(got).await.unwrap();
    assert!(got.iter().zip(&all).all(|(got, block)| *got == block.data));
    for Block { cid, data } in &all {
        assert_eq!(nodes[0].store.get(cid).await.unwrap().as_ref(), Some(data));
    }
}

#[tokio::test]
async fn block_stored_later_reaches_waiting_peer() {
    let (_network, nodes) = nodes(2).await;
    connect(&nodes[0], &nodes[1]);
    let wanted = blocks(1, 4000);
    let session = nodes[0].bitswap.session();
    let cid = wanted[0].cid;
    let get = session.fetch(&cid);
    tokio::pin!(get);
    let soon = timeout(Duration::from_millis(300), get.as_mut()).await;
    assert!(soon.is_err(), "no peer has the block");
    nodes[1].store.put(wanted.clone()).await.unwrap();
    nodes[1].bitswap.blocks_stored(&wanted);
    assert_eq!(get.await.unwrap(), wanted[0].data);
}

#[tokio::test]
async fn fetch_continues_with_newly_connected_source() {
    let (network, nodes) = nodes(3).await;
    let all = blocks(1, 4000);
    nodes[2].store.put(all.clone()).await.unwrap();
    connect(&nodes[0], &nodes[1]);
    let session = nodes[0].bitswap.session();
    let get = session.fetch(&all[0].cid);
    tokio::pin!(get);
    assert!(
        timeout(Duration::from_millis(100), get.as_mut())
            .await
            .is_err()
    );
    disconnect(&nodes[0], &nodes[1]);
    network.nodes.lock().remove(&nodes[1].peer);
    connect(&nodes[0], &nodes[2]);
    assert_eq!(get.await.unwrap(), all[0].data);
}

#[tokio::test]
async fn stranger_sends_blocks_after_search() {
    let (network, nodes) = nodes(2).await;
    let all = blocks(2, 4000);
    nodes[1].store.put(all.clone()).await.unwrap();
    connect_stranger(&nodes[0], &nodes[1]);
    let session = nodes[0].bitswap.session();
    let mut get = Box::pin(session.fetch(&all[0].cid));
    assert!(
        timeout(Duration::from_millis(300), get.as_mut())
            .await
            .is_err()
    );
    network.providers.lock().push(nodes[1].peer.clone());
    assert_eq!(get.await.unwrap(), all[0].data);
    assert_eq!(session.fetch(&all[1].cid).await.unwrap(), all[1].data);
}

#[tokio::test]
async fn blocks_from_http_providers_are_stored() {
    let (network, nodes) = nodes(2).await;
    let all = blocks(2, 4000);
    network.providers.lock().push(nodes[1].peer.clone());
    let data = all.iter().map(|block| (block.cid, block.data.clone()));
    network.http_blocks.lock().extend(data);
    let session = nodes[0].bitswap.storing_session();
    for Block { cid, data } in &all {
        assert_eq!(session.fetch(cid).await.unwrap(), data);
        assert_eq!(nodes[0].store.get(cid).await.unwrap().as_ref(), Some(data));
    }
}

#[tokio::test]
async fn member_session_leaves_no_copy() {
    let (_network, nodes) = nodes(2).await;
    let all = blocks(2, 4000);
    nodes[1].store.put(all[..1].to_vec()).await.unwrap();
    connect_stranger(&nodes[0], &nodes[1]);
    nodes[0].bitswap.set_members(&[nodes[1].peer.clone()]);
    let session = nodes[0].bitswap.member_session();
    assert_eq!(session.fetch(&all[0].cid).await.unwrap(), all[0].data);
    let missing = session.fetch(&all[1].cid).await;
    assert!(
        matches!(missing, Err(IpfsError::NotFound(_))),
        "{missing:?}"
    );
    let cids = vec![all[0].cid];
    assert_eq!(nodes[0].store.block_sizes(cids).await.unwrap(), [None]);
    // Another request finds the block in memory.
    disconnect(&nodes[0], &nodes[1]);
    let session = nodes[0].bitswap.member_session();
    assert_eq!(session.fetch(&all[0].cid).await.unwrap(), all[0].data);
}

#[tokio::test]
async fn only_storing_session_fails_on_store_error() {
    let (_network, nodes) = nodes(2).await;
    let all = blocks(1, 4000);
    nodes[1].store.put(all.clone()).await.unwrap();
    connect(&nodes[0], &nodes[1]);
    let dir = nodes[0]._dir.path();
    std::fs::remove_dir_all(dir.join("packs")).unwrap();
    let session = nodes[0].bitswap.storing_session();
    let error = session.fetch(&all[0].cid).await.unwrap_err();
    assert!(error.to_string().contains("packs"), "{error}");
    let session = nodes[0].bitswap.session();
    assert_eq!(session.fetch(&all[0].cid).await.unwrap(), all[0].data);
}

#[tokio::test]
async fn invalid_stream_does_not_affect_other_fetches() {
    let (_network, nodes) = nodes(2).await;
    connect(&nodes[0], &nodes[1]);
    let huge = {
        let mut buffer = unsigned_varint::encode::usize_buffer();
        unsigned_varint::encode::usize(MESSAGE_BYTES_MAX + 1, &mut buffer).to_vec()
    };
    let garbage = [
        vec![0xff; 20],
        vec![5, 0x0b, 1, 2, 3, 4],
        vec![5, 0x0a, 0xff, 0xff, 0xff, 0x7f],
        vec![200, 1, 7],
        huge,
    ];
    for bytes in garbage {
        let (mut ours, theirs) = tokio::io::duplex(1024);
        let pipe = Box::new(theirs.compat());
        let bitswap = nodes[0].bitswap.clone();
        let serving = bitswap.serve(nodes[1].peer.clone(), pipe);
        ours.write_all(&bytes).await.unwrap();
        ours.shutdown().await.unwrap();
        serving.await;
    }
    let all = blocks(2, 4000);
    nodes[1].store.put(all.clone()).await.unwrap();
    let got = nodes[0].bitswap.session().fetch(&all[0].cid).await.unwrap();
    assert_eq!(got, all[0].data);
}

#[tokio::test]
async fn unrequested_blocks_are_not_stored() {
    let (_network, nodes) = nodes(2).await;
    connect(&nodes[0], &nodes[1]);
    let all = blocks(1, 4000);
    let message = Message {
        blocks: all.clone(),
        ..Message::default()
    };
    let (ours, theirs) = tokio::io::duplex(64 * 1024);
    let mut ours: FuturesByteStream = Box::new(ours.compat());
    let bytes = message.encode(Version::V1_2);
    message::write_message(&mut ours, &bytes).await.unwrap();
    drop(ours);
    let (from, stream) = (nodes[1].peer.clone(), Box::new(theirs.compat()));
    nodes[0].bitswap.clone().serve(from, stream).await;
    assert_eq!(
        nodes[0].store.block_sizes(vec![all[0].cid]).await.unwrap(),
        [None]
    );
}

#[tokio::test]
async fn close_fails_pending_and_later_fetches() {
    let (_network, nodes) = nodes(1).await;
    let all = blocks(1, 400);
    let session = nodes[0].bitswap.session();
    let (got, ()) = tokio::join!(session.fetch(&all[0].cid), async {
        while !nodes[0]
            .bitswap
            .0
            .state
            .lock()
            .client
            .is_wanted(&all[0].cid)
        {
            tokio::task::yield_now().await;
        }
        nodes[0].bitswap.close();
    });
    let closed = Err(IpfsError::Unreachable(
        "the IPFS node is shutting down".to_owned(),
    ));
    assert_eq!(got, closed);
    assert_eq!(session.fetch(&all[0].cid).await, closed);
}

#[tokio::test]
async fn node_reads_many_blocks_of_one_peer_at_a_time() {
    const LENGTH_OF_256_KIB: [u8; 3] = [0x80, 0x80, 0x10];
    let (_network, nodes) = nodes(2).await;
    connect(&nodes[0], &nodes[1]);
    let mut streams = Vec::new();
    for _ in 0..32 {
        let (mut ours, theirs) = tokio::io::duplex(1024);
        let (node, sender) = (nodes[0].bitswap.clone(), nodes[1].peer.clone());
        tokio::spawn(node.serve(sender, Box::new(theirs.compat())));
        ours.write_all(&LENGTH_OF_256_KIB).await.unwrap();
        // The pipe is smaller, so the write ends only if the node reads the message.
        ours.write_all(&[0; 4096]).await.unwrap();
        streams.push(ours);
    }
    for stream in &mut streams {
        let written = stream.write_all(&[0; 4096]).await;
        assert_eq!(written.map_err(|e| e.kind()), Ok(()));
    }
}
