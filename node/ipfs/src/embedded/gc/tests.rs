use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_protocol::{
    content::{
        Block, DAG_PB, RAW,
        dag_pb::{DagPbLink, DagPbNode},
        hash::{IDENTITY, build_cid},
        options::{ChunkerSpec, ImportOptions},
    },
    id::{Cid, WideCid},
    pin::PinMode,
};
use ipfs_cluster_runtime::env::real;
use ipfs_cluster_tests::{import_file, stubs::cid};
use parking_lot::Mutex;
use tempfile::TempDir;

use super::super::{Embedded, EmbeddedConfig, PinDepth, WantedPins, start, start_in_cluster};
use crate::{GcEvent, IpfsError, IpfsNode, IpfsStream, NodePinRequest};

async fn node(dir: &TempDir) -> Arc<Embedded> {
    sized(dir, 1 << 30).await
}

async fn sized(dir: &TempDir, storage_max: u64) -> Arc<Embedded> {
    let config = EmbeddedConfig {
        storage_max,
        pin_timeout: Duration::from_secs(5),
        ..EmbeddedConfig::on_loopback(dir.path())
    };
    start(config, &real::env()).await.unwrap()
}

/// Adds a file of many blocks. Files with different seeds share half of their blocks.
async fn add(node: &Embedded, seed: u8) -> Cid {
    let options = ImportOptions {
        chunker: ChunkerSpec::Size(100),
        ..ImportOptions::default()
    };
    let bytes: Vec<u8> = (0..50_000u32)
        .map(|n| (n / 100) as u8 ^ (seed * ((n / 25_000) as u8)))
        .collect();
    let (root, blocks) = import_file(&Bytes::from(bytes), &options);
    node.block_put(blocks).await.unwrap();
    root.cid
}

async fn pin(node: &Embedded, cid: Cid, mode: PinMode) {
    let request = NodePinRequest::new(cid, mode, "");
    node.pin(request, Box::new(|_| {})).await.unwrap();
}

async fn collect(node: &Embedded) -> Result<Vec<Cid>, IpfsError> {
    let events = node.collect_garbage().await?;
    let removed = events.map_ok(|event| match event {
        GcEvent::Removed(cid) => cid,
        GcEvent::Failed(error) => panic!("{error}"),
    });
    removed.try_collect().await
}

async fn used(node: &Embedded) -> u64 {
    node.repo_stat().await.unwrap().repo_size
}

#[tokio::test]
async fn gc_removes_unpinned_and_keeps_pinned_blocks() {
    let dir = tempfile::tempdir().unwrap();
    let a = node(&dir).await;
    let kept = add(&a, 1).await;
    pin(&a, kept, PinMode::Recursive).await;
    let only_kept = used(&a).await;
    let gone = add(&a, 2).await;
    pin(&a, gone, PinMode::Recursive).await;
    let both = used(&a).await;
    assert_eq!(collect(&a).await.unwrap(), []);
    a.unpin(gone).await.unwrap();
    let removed = collect(&a).await.unwrap();
    assert!(!removed.is_empty() && used(&a).await == only_kept && both > only_kept);
    // The shared blocks still exist.
    let bytes: Vec<Bytes> = a
        .cat(format!("/ipfs/{kept}"))
        .await
        .unwrap()
        .try_collect()
        .await
        .unwrap();
    assert_eq!(bytes.concat().len(), 50_000);
    assert!(removed.iter().any(|cid| cid.0.hash() == gone.0.hash()));
    a.unpin(kept).await.unwrap();
    collect(&a).await.unwrap();
    assert_eq!(used(&a).await, 0);
}

#[tokio::test]
async fn gc_keeps_recent_add_and_direct_pin_root() {
    let dir = tempfile::tempdir().unwrap();
    let a = node(&dir).await;
    let file = add(&a, 1).await;
    let before = used(&a).await;
    assert_eq!(collect(&a).await.unwrap(), []);
    pin(&a, file, PinMode::Recursive).await;
    assert_eq!(used(&a).await, before);
    a.unpin(file).await.unwrap();
    pin(&a, file, PinMode::Direct).await;
    collect(&a).await.unwrap();
    let root = a.block_source().get(&file).await.unwrap();
    assert_eq!(used(&a).await, root.len() as u64);
}

/// Pins a file that is garbage, and cancels the request while the pin is being written. Later writes
/// wait until the returned value is dropped.
async fn canceled_pin(node: &Embedded) -> (Cid, std::sync::mpsc::Sender<()>) {
    let file = add(node, 1).await;
    pin(node, file, PinMode::Recursive).await;
    node.unpin(file).await.unwrap();
    let paused = node.pins.pause_writes();
    let is_written = async {
        while !node.pins.is_pending(&file) {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        () = pin(node, file, PinMode::Recursive) => panic!("writes are paused"),
        () = is_written => {}
    }
    (file, paused)
}

#[tokio::test]
async fn unpin_after_canceled_pin_removes_pin() {
    let dir = tempfile::tempdir().unwrap();
    let a = node(&dir).await;
    let (file, paused) = canceled_pin(&a).await;
    let mut unpinned = a.unpin(file);
    assert!(futures::poll!(&mut unpinned).is_pending());
    drop(paused);
    unpinned.await.unwrap();
    assert_eq!(a.pin_mode(file).await.unwrap(), None);
}

#[tokio::test]
async fn gc_keeps_blocks_of_canceled_pin() {
    let dir = tempfile::tempdir().unwrap();
    let a = node(&dir).await;
    let (file, paused) = canceled_pin(&a).await;
    assert_eq!(collect(&a).await.unwrap(), []);
    drop(paused);
    assert_eq!(a.pin_mode(file).await.unwrap(), Some(PinMode::Recursive));
}

#[tokio::test]
async fn local_pin_requires_all_blocks() {
    let dir = tempfile::tempdir().unwrap();
    let a = node(&dir).await;
    let file = add(&a, 1).await;
    let root = DagPbNode::decode(&a.block_source().get(&file).await.unwrap()).unwrap();
    let request = || NodePinRequest::new(file, PinMode::Recursive, "");
    assert!(a.pin_local(request()).await.unwrap());
    a.simulate_loss(&root.links[1].cid);
    assert!(!a.pin_local(request()).await.unwrap());
    a.unpin(file).await.unwrap();
    assert!(!a.pin_local(request()).await.unwrap());
    assert_eq!(a.pin_mode(file).await.unwrap(), None);
}

#[tokio::test]
async fn node_without_cluster_removes_unpinned_adds_after_restart() {
    let dir = tempfile::tempdir().unwrap();
    let a = node(&dir).await;
    add(&a, 1).await;
    a.shutdown().await;
    drop(a);
    let a = node(&dir).await;
    assert!(!collect(&a).await.unwrap().is_empty());
    assert_eq!(used(&a).await, 0);
}

/// Pins of a cluster. `None` if the peer does not know them.
#[derive(Debug, Default)]
struct ClusterPins(Mutex<Option<Vec<(Cid, PinDepth)>>>);

#[async_trait]
impl WantedPins for ClusterPins {
    async fn list(&self) -> Result<IpfsStream<(Cid, PinDepth)>, IpfsError> {
        let pins = self.0.lock().clone();
        let pins = pins.ok_or_else(|| IpfsError::rejected("no quorum"))?;
        Ok(stream::iter(pins.into_iter().map(Ok)).boxed())
    }
}

#[tokio::test]
async fn gc_after_restart_keeps_unrecorded_pins_of_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let a = node(&dir).await;
    let (file, other) = (add(&a, 1).await, add(&a, 2).await);
    let all = used(&a).await;
    a.shutdown().await;
    drop(a);
    let pins = Arc::new(ClusterPins::default());
    let (config, env) = (EmbeddedConfig::on_loopback(dir.path()), real::env());
    let started = start_in_cluster(config, pins.clone(), Default::default(), &env);
    let a = started.await.unwrap();
    assert_eq!(collect(&a).await, Err(IpfsError::rejected("no quorum")));
    assert_eq!(used(&a).await, all);
    // The node has no block of the last pin.
    *pins.0.lock() = Some(vec![
        (file, PinDepth::All),
        (other, PinDepth::Root),
        (cid(1), PinDepth::All),
    ]);
    let removed = collect(&a).await.unwrap();
    assert!(!removed.is_empty() && used(&a).await < all);
    let request = |cid, mode| NodePinRequest::new(cid, mode, "");
    let recursive = request(file, PinMode::Recursive);
    assert!(a.pin_local(recursive).await.unwrap());
    let root = request(other, PinMode::Direct);
    assert!(a.pin_local(root).await.unwrap());
    let rest = request(other, PinMode::Recursive);
    assert!(!a.pin_local(rest).await.unwrap());
}

#[tokio::test]
async fn missing_inner_node_is_fetched_or_stops_gc() {
    let [here, there] = std::array::from_fn(|_| tempfile::tempdir().unwrap());
    let (a, b) = (node(&here).await, node(&there).await);
    let file = add(&a, 1).await;
    pin(&a, file, PinMode::Recursive).await;
    // Lose the block below the root, as after a disk failure.
    let root = DagPbNode::decode(&a.block_source().get(&file).await.unwrap()).unwrap();
    a.simulate_loss(&root.links[0].cid);
    let error = collect(&a).await.unwrap_err().to_string();
    assert!(
        error.contains(&file.to_string()) && error.contains("missing"),
        "{error}"
    );
    add(&b, 1).await;
    for address in b.addresses() {
        a.swarm_connect(address).await.unwrap();
    }
    assert_eq!(collect(&a).await.unwrap(), []);
    assert!(a.has_block(root.links[0].cid).await.unwrap());
}

#[tokio::test]
async fn missing_leaf_does_not_stop_gc() {
    let dir = tempfile::tempdir().unwrap();
    let a = node(&dir).await;
    let file = add(&a, 1).await;
    pin(&a, file, PinMode::Recursive).await;
    let child = |cid| {
        let source = a.block_source();
        async move {
            let block = source.get(&cid).await.unwrap();
            DagPbNode::decode(&block).unwrap().links[0].cid
        }
    };
    let leaf = child(child(file).await).await;
    let data = a.block_source().get(&leaf).await.unwrap();
    a.simulate_loss(&leaf);
    let garbage = over(&[], 0x12);
    let garbage_cid = garbage.cid;
    a.block_put(vec![garbage]).await.unwrap();
    pin(&a, garbage_cid, PinMode::Recursive).await;
    a.unpin(garbage_cid).await.unwrap();
    let removed = collect(&a).await.unwrap();
    assert_eq!(removed.len(), 1);
    a.block_put(vec![Block { cid: leaf, data }]).await.unwrap();
    let request = NodePinRequest::new(file, PinMode::Recursive, "");
    assert!(
        a.pin_local(request).await.unwrap(),
        "all other blocks exist"
    );
}

/// Returns a node with these links.
fn over(links: &[Cid], code: u64) -> Block {
    let links = links.iter().map(|cid| DagPbLink {
        cid: *cid,
        name: b"the same name".to_vec(),
        dag_size: 5,
    });
    let node = DagPbNode {
        links: links.collect(),
        data: Some(vec![8, 1]),
    };
    let data = Bytes::from(node.encode());
    let cid = build_cid(1, DAG_PB, code, 32, &data).unwrap();
    Block { cid, data }
}

#[tokio::test]
async fn gc_follows_identity_cids_with_equal_endings() {
    let dir = tempfile::tempdir().unwrap();
    let a = node(&dir).await;
    let leaf = |data: &'static [u8]| {
        let data = Bytes::from_static(data);
        let cid = build_cid(1, RAW, 0x12, 32, &data).unwrap();
        Block { cid, data }
    };
    let leaves = [leaf(b"first"), leaf(b"other")];
    a.block_put(leaves.to_vec()).await.unwrap();
    // The CIDs contain the nodes, and only differ in the middle.
    let nodes = leaves
        .each_ref()
        .map(|leaf| over(&[leaf.cid], IDENTITY).cid);
    let root = over(&nodes, 0x12);
    a.block_put(vec![root.clone()]).await.unwrap();
    pin(&a, root.cid, PinMode::Recursive).await;
    assert_eq!(collect(&a).await.unwrap(), []);
    for Block { cid, data } in leaves {
        assert_eq!(a.block_source().get(&cid).await.unwrap(), data);
    }
}

#[tokio::test]
async fn gc_follows_node_also_linked_as_raw() {
    let dir = tempfile::tempdir().unwrap();
    let a = node(&dir).await;
    let data = Bytes::from_static(b"leaf");
    let cid = build_cid(1, RAW, 0x12, 32, &data).unwrap();
    let leaf = Block { cid, data };
    let inner = over(&[leaf.cid], 0x12);
    let bytes = Cid(WideCid::new_v1(RAW, *inner.cid.0.hash()));
    // Test both orders of the links.
    for order in [[bytes, inner.cid], [inner.cid, bytes]] {
        let root = over(&order, 0x12);
        let blocks = vec![leaf.clone(), inner.clone(), root.clone()];
        a.block_put(blocks).await.unwrap();
        pin(&a, root.cid, PinMode::Recursive).await;
        collect(&a).await.unwrap();
        assert_eq!(
            a.store.get(&leaf.cid).await.unwrap(),
            Some(leaf.data.clone())
        );
        a.unpin(root.cid).await.unwrap();
    }
}

#[tokio::test]
async fn second_gc_waits_for_the_first() {
    let dir = tempfile::tempdir().unwrap();
    let a = node(&dir).await;
    let mut first = a.collect_garbage().await.unwrap();
    while first.try_next().await.unwrap().is_some() {}
    tokio::time::pause();
    let error = collect(&a).await.unwrap_err().to_string();
    assert!(error.contains("garbage collection is running"), "{error}");
    tokio::time::resume();
    let mut second = Box::pin(collect(&a));
    assert!(futures::poll!(&mut second).is_pending());
    drop(first);
    second.await.unwrap();
}

#[tokio::test]
async fn nearly_full_store_collects_garbage_automatically() {
    let dir = tempfile::tempdir().unwrap();
    let a = sized(&dir, 400_000).await;
    let block = |n: u32| {
        let data = Bytes::from(vec![n as u8; 100_000]);
        let cid = build_cid(1, RAW, 0x12, 32, &data).unwrap();
        Block { cid, data }
    };
    // Unpinned blocks are garbage.
    for n in 0..3 {
        let block = block(n);
        let cid = block.cid;
        a.block_put(vec![block]).await.unwrap();
        pin(&a, cid, PinMode::Recursive).await;
        a.unpin(cid).await.unwrap();
    }
    assert_eq!(used(&a).await, 300_000);
    let last = block(3);
    let cid = last.cid;
    a.block_put(vec![last]).await.unwrap();
    pin(&a, cid, PinMode::Recursive).await;
    // The end of the automatic collection is not observable.
    while used(&a).await > 320_000 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(a.block_source().get(&cid).await.unwrap().len(), 100_000);
}

fn raw_block(data: &[u8]) -> Block {
    let cid = build_cid(1, RAW, 0x12, 32, data).unwrap();
    let data = Bytes::copy_from_slice(data);
    Block { cid, data }
}

#[tokio::test]
async fn removal_keeps_blocks_of_pins_and_uploads() {
    use super::super::BlockRemoval::{InUse, Missing, Pinned, Removed};

    let dir = tempfile::tempdir().unwrap();
    let pins = Arc::new(ClusterPins::default());
    let (config, env) = (EmbeddedConfig::on_loopback(dir.path()), real::env());
    let started = start_in_cluster(config, pins.clone(), Default::default(), &env);
    let a = started.await.unwrap();
    let [small, below, wanted, running, completed, unnamed] =
        [1, 2, 3, 4, 5, 6].map(|n| raw_block(&[n]));
    let (large, root) = (raw_block(&vec![7; 500_000]), over(&[below.cid], 0x12));
    let named = [&small, &large, &root, &below, &wanted, &running, &completed];
    let mut cids = named.map(|block| block.cid).to_vec();
    cids.push(cid(1));
    let blocks = named.into_iter().chain([&unnamed]).cloned();
    a.put_loose_blocks(blocks.collect()).await.unwrap();
    pin(&a, root.cid, PinMode::Recursive).await;
    let upload = a.begin_upload();
    upload.put(vec![running]).await.unwrap();
    a.block_put(vec![completed]).await.unwrap();

    let unknown_pins = a.remove_blocks(&cids).await;
    assert_eq!(unknown_pins, Err(IpfsError::rejected("no quorum")));
    *pins.0.lock() = Some(vec![(wanted.cid, PinDepth::All)]);
    assert_eq!(collect(&a).await.unwrap(), []);
    let before = used(&a).await;
    let expected = [
        Removed, Removed, Pinned, Pinned, Pinned, InUse, InUse, Missing,
    ];
    assert_eq!(a.remove_blocks(&cids).await.unwrap(), expected);
    assert_eq!(used(&a).await, before - 500_001);
    for (cid, result) in cids.into_iter().zip(expected) {
        let is_kept = matches!(result, Pinned | InUse);
        assert_eq!(a.has_block(cid).await.unwrap(), is_kept);
    }
    assert!(a.has_block(unnamed.cid).await.unwrap());
}

/// Pins a file of 1,000 different leaves, and stores a version with another last one. Returns both roots.
async fn two_versions(node: &Embedded) -> [Cid; 2] {
    let options = ImportOptions {
        chunker: ChunkerSpec::Size(4),
        ..ImportOptions::default()
    };
    let [old, new] = [1000, 1001].map(|last| {
        import_file(
            &(0..999)
                .chain([last])
                .flat_map(u32::to_be_bytes)
                .collect::<Bytes>(),
            &options,
        )
    });
    node.store.put([old.1, new.1].concat()).await.unwrap();
    pin(node, old.0.cid, PinMode::Recursive).await;
    let reports = *node.damage_reports().borrow();
    node.set_damage_checked(reports);
    [old.0.cid, new.0.cid]
}

#[tokio::test]
async fn update_skips_only_parts_of_a_reliable_pin() {
    let mut sizes = std::collections::BTreeSet::new();
    for (obstacle, blocks) in [
        ("none", 3),
        ("unpin", 1007),
        ("damage", 1007),
        ("collection", 1007),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let a = node(&dir).await;
        let [old, new] = two_versions(&a).await;
        let _run = (obstacle == "collection").then(|| a.store.gc_guard().begin_gc());
        match obstacle {
            "unpin" => a.unpin(old).await.unwrap(),
            "damage" => a.store.damage().report(),
            _ => {}
        }
        let request = NodePinRequest {
            update_from: Some(old),
            ..NodePinRequest::new(new, PinMode::Recursive, "")
        };
        let (sender, reports) = std::sync::mpsc::channel();
        a.pin(request, Box::new(move |done| sender.send(done).unwrap()))
            .await
            .unwrap();
        let done = reports.try_iter().last().unwrap();
        assert_eq!(done.blocks, blocks, "{obstacle}");
        sizes.insert(done.bytes);
    }
    assert_eq!(sizes.len(), 1);
}

#[tokio::test]
async fn gc_keeps_unpinned_base_of_running_update() {
    let dir = tempfile::tempdir().unwrap();
    let a = node(&dir).await;
    let [old, new] = two_versions(&a).await;
    let base = super::super::difference::Base::of(&a, old, new)
        .await
        .unwrap();
    a.unpin(old).await.unwrap();
    assert_eq!(collect(&a).await.unwrap().len(), 3);
    drop(base);
    assert_eq!(collect(&a).await.unwrap().len(), 1007);
}

#[tokio::test]
async fn fetch_verification_and_collection_agree_on_random_dags() {
    use std::collections::BTreeSet;

    use rand::{SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

    use crate::integrity::{PinWalk, Repair};

    let dir = tempfile::tempdir().unwrap();
    let a = node(&dir).await;
    let kinds = [
        (PinMode::Direct, false, 0),
        (PinMode::Recursive, true, 1),
        (PinMode::Recursive, false, 20),
    ];
    for (seed, (mode, links_only, levels)) in (0..18).zip(kinds.into_iter().cycle()) {
        let mut rng = StdRng::seed_from_u64(seed.into());
        let mut dag = Vec::from_iter((0..8).map(|n| (raw_block(&[seed, n]), vec![])));
        for _ in 0..12 {
            let links =
                Vec::from_iter(dag.choose_multiple(&mut rng, 3).map(|(block, _)| block.cid));
            dag.push((over(&links, 0x12), links));
        }
        let root = dag[19].0.cid;
        let mut wanted = BTreeSet::from([root]);
        for _ in 0..levels {
            let reached = dag.iter().filter(|(block, _)| wanted.contains(&block.cid));
            wanted.extend(Vec::from_iter(reached.flat_map(|(_, links)| links)));
        }
        let request = NodePinRequest {
            links_only,
            ..NodePinRequest::new(root, mode, "")
        };
        let is_whole = async || {
            let is_fetched = a.pin_local(request.clone()).await.unwrap();
            let walk = PinWalk::new(&*a, root, PinDepth::new(mode, links_only), Repair::Never);
            assert_eq!(
                walk.run().await.unwrap().lost == 0,
                is_fetched,
                "seed {seed}"
            );
            is_fetched
        };
        a.store
            .put(dag.iter().map(|(block, _)| block.clone()).collect())
            .await
            .unwrap();
        assert!(is_whole().await);
        collect(&a).await.unwrap();
        for (block, _) in dag {
            let is_wanted = wanted.contains(&block.cid);
            assert_eq!(a.has_block(block.cid).await, Ok(is_wanted), "seed {seed}");
            a.simulate_loss(&block.cid);
            assert_eq!(is_whole().await, !is_wanted, "seed {seed}");
            if is_wanted {
                a.store.put(vec![block]).await.unwrap();
            }
        }
    }
}
