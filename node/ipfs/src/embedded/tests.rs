//! Tests of whole nodes with real sockets and files.

use std::{
    path::Path,
    sync::atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use futures::TryStreamExt;
use ipfs_cluster_protocol::{
    content::{
        Block, DAG_CBOR, DagRoot, RAW, directory::DirectoryTree, hash::build_cid, ipld,
        options::ImportOptions, unixfs::Attributes,
    },
    id::{Cid, WideCid},
    pin::PinMode,
};
use ipfs_cluster_runtime::env::real;
use ipfs_cluster_tests::cluster::free_port;
use ipfs_cluster_tests::import_file;
use tempfile::TempDir;
use tokio::sync::watch;

use super::*;
use crate::{IpfsError, IpfsNode, NodePinRequest, PinProgress};

fn config(dir: &Path) -> EmbeddedConfig {
    ipfs_cluster_tests::util::raise_open_file_limit();
    EmbeddedConfig {
        pin_timeout: Duration::from_secs(20),
        ..EmbeddedConfig::on_loopback(dir)
    }
}

/// Starts an embedded IPFS node on loopback. It waits 5 seconds for unavailable blocks.
pub(crate) async fn embedded_node(dir: &Path) -> Arc<Embedded> {
    let config = EmbeddedConfig {
        pin_timeout: Duration::from_secs(5),
        ..EmbeddedConfig::on_loopback(dir)
    };
    start(config, &real::env()).await.unwrap()
}

async fn node(dir: &TempDir) -> Arc<Embedded> {
    start(config(dir.path()), &real::env()).await.unwrap()
}

async fn stop(node: Arc<Embedded>) {
    node.shutdown().await;
    drop(node);
}

fn dirs<const N: usize>() -> [TempDir; N] {
    std::array::from_fn(|_| tempfile::tempdir().unwrap())
}

fn random(size: usize) -> Bytes {
    let mut bytes = vec![0; size];
    rand::RngCore::fill_bytes(&mut rand::rng(), &mut bytes);
    bytes.into()
}

fn block(cid: Cid, data: &'static [u8]) -> Block {
    let data = Bytes::from_static(data);
    Block { cid, data }
}

fn raw_leaves() -> ImportOptions {
    let mut options = ImportOptions::default();
    options.cid_options.version = 1;
    options.raw_leaves = true;
    options
}

async fn add(node: &Embedded, data: &Bytes) -> DagRoot {
    let (root, blocks) = import_file(data, &raw_leaves());
    node.block_put(blocks).await.unwrap();
    root
}

async fn connect(from: &Embedded, to: &Embedded) {
    for address in to.addresses() {
        from.swarm_connect(address).await.unwrap();
    }
}

fn pin_request(cid: Cid, mode: PinMode) -> NodePinRequest {
    NodePinRequest::new(cid, mode, "")
}

async fn pin(node: &Embedded, cid: Cid, mode: PinMode) -> Result<(), IpfsError> {
    node.pin(pin_request(cid, mode), Box::new(|_| {})).await
}

async fn read(node: &Embedded, path: String) -> Vec<u8> {
    let pieces: Vec<Bytes> = node.cat(path).await.unwrap().try_collect().await.unwrap();
    pieces.concat()
}

async fn pins(node: &Embedded) -> Vec<(Cid, PinMode)> {
    node.pins().await.unwrap().try_collect().await.unwrap()
}

/// Returns the number of stored blocks.
async fn stored_blocks(node: &Embedded) -> usize {
    let blocks = node.block_cids().await.unwrap();
    blocks.try_collect::<Vec<_>>().await.unwrap().len()
}

/// Returns all files with blocks.
fn block_files(dir: &TempDir) -> Vec<PathBuf> {
    let directories =
        ["blocks", "packs"].map(|name| std::fs::read_dir(dir.path().join(name)).unwrap());
    let directories = directories.into_iter().flatten();
    let files = directories.flat_map(|s| std::fs::read_dir(s.unwrap().path()).unwrap());
    files.map(|f| f.unwrap().path()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn file_pinned_from_peer_survives_restart() {
    let [here, there] = dirs();
    let (a, b) = (node(&here).await, node(&there).await);
    let data = random(20_000_000);
    let root = add(&a, &data).await;
    assert_eq!(root.file_size, 20_000_000);
    connect(&b, &a).await;
    let blocks = Arc::new(AtomicU64::new(0));
    let seen = blocks.clone();
    let progress = Box::new(move |p: PinProgress| seen.store(p.blocks, Ordering::Relaxed));
    b.pin(pin_request(root.cid, PinMode::Recursive), progress)
        .await
        .unwrap();
    assert_eq!(blocks.load(Ordering::Relaxed), 77 + 1);
    assert_eq!(b.swarm_peers().await.unwrap(), [a.peer_id().clone()]);
    stop(a).await;
    assert!(read(&b, root.cid.to_string()).await == data);

    let peer = b.peer_id().clone();
    let stat = b.repo_stat().await.unwrap();
    stop(b).await;
    let b = node(&there).await;
    assert_eq!(b.peer_id(), &peer, "the key is unchanged");
    assert_eq!(pins(&b).await, [(root.cid, PinMode::Recursive)]);
    assert_eq!(b.repo_stat().await.unwrap(), stat);
    assert_eq!(stat.repo_size, root.dag_size);
    assert!(read(&b, format!("/ipfs/{}", root.cid)).await == data);
}

#[tokio::test]
async fn pin_counts_stored_and_fetched_leaves_once() {
    let [here, there] = dirs();
    let (a, b) = (node(&here).await, node(&there).await);
    let (root, blocks) = import_file(&random(2_000_000), &raw_leaves());
    let every_other = blocks.iter().step_by(2).cloned();
    b.block_put(every_other.collect()).await.unwrap();
    a.block_put(blocks).await.unwrap();
    let request = pin_request(root.cid, PinMode::Recursive);
    assert!(!b.pin_local(request.clone()).await.unwrap());
    connect(&b, &a).await;
    let (progress, last) = watch::channel(PinProgress::default());
    let progress = Box::new(move |done| progress.send_modify(|last| *last = done));
    b.pin(request, progress).await.unwrap();
    let done = *last.borrow();
    assert_eq!((done.blocks, done.bytes), (8 + 1, root.dag_size));
    assert_eq!(stored_blocks(&b).await, 8 + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_pin_is_absent_and_succeeds_after_restart() {
    let [here, there] = dirs();
    let a = node(&here).await;
    let data = random(8_000_000);
    let root = add(&a, &data).await;
    let b = node(&there).await;
    connect(&b, &a).await;
    let (half, mut halfway) = tokio::sync::mpsc::channel(1);
    let progress = Box::new(move |p: PinProgress| {
        if p.blocks == 10 {
            let _ = half.try_send(());
        }
    });
    tokio::select! {
        biased;
        _ = halfway.recv() => {}
        pinned = b.pin(pin_request(root.cid, PinMode::Recursive), progress) => pinned.unwrap(),
    }
    assert_eq!(pins(&b).await, []);
    drop(b);
    let b = loop {
        match start(config(there.path()), &real::env()).await {
            Ok(b) => break b,
            Err(EmbeddedError::InUse(_)) => tokio::task::yield_now().await,
            Err(e) => panic!("{e}"),
        }
    };
    connect(&b, &a).await;
    pin(&b, root.cid, PinMode::Recursive).await.unwrap();
    stop(a).await;
    assert!(read(&b, root.cid.to_string()).await == data);
}

#[tokio::test]
async fn corrupt_blocks_are_refetched_on_read() {
    let [here, there] = dirs();
    let (a, b) = (node(&here).await, node(&there).await);
    let data = random(600_000);
    let root = add(&a, &data).await;
    connect(&b, &a).await;
    pin(&b, root.cid, PinMode::Recursive).await.unwrap();
    let files = block_files(&there);
    for file in &files {
        let mut bytes = std::fs::read(file).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        std::fs::write(file, bytes).unwrap();
    }
    assert!(read(&b, root.cid.to_string()).await == data);
    assert_eq!(
        std::fs::read_dir(there.path().join("corrupt"))
            .unwrap()
            .count(),
        files.len(),
        "the last block of each file is corrupt"
    );
}

#[tokio::test]
async fn pin_modes_follow_kubo_rules() {
    let [dir] = dirs();
    let a = node(&dir).await;
    let cid = add(&a, &random(300_000)).await.cid;
    let other = add(&a, &random(10)).await.cid;
    assert!(matches!(a.unpin(cid).await, Err(IpfsError::NotPinned)));
    pin(&a, cid, PinMode::Direct).await.unwrap();
    assert_eq!(a.pin_mode(cid).await.unwrap(), Some(PinMode::Direct));
    pin(&a, cid, PinMode::Recursive).await.unwrap();
    assert_eq!(a.pin_mode(cid).await.unwrap(), Some(PinMode::Recursive));
    let error = pin(&a, cid, PinMode::Direct).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        format!("pin: {cid} already pinned recursively")
    );
    assert_eq!(a.pin_mode(other).await.unwrap(), None);
    a.unpin(cid).await.unwrap();
    assert!(matches!(a.unpin(cid).await, Err(IpfsError::NotPinned)));
    assert_eq!(pins(&a).await, []);
}

#[tokio::test]
async fn direct_pin_fetches_only_root() {
    let [here, there] = dirs();
    let (a, b) = (node(&here).await, node(&there).await);
    let root = add(&a, &random(600_000)).await;
    connect(&b, &a).await;
    pin(&b, root.cid, PinMode::Direct).await.unwrap();
    assert_eq!(block_files(&there).len(), 1);
}

#[tokio::test]
async fn pin_without_source_or_decoder_fails() {
    let [dir] = dirs();
    let mut config = config(dir.path());
    config.pin_timeout = Duration::from_millis(200);
    let a = start(config, &real::env()).await.unwrap();
    let nowhere = build_cid(1, RAW, 0x12, 32, b"nowhere").unwrap();
    let error = pin(&a, nowhere, PinMode::Recursive).await.unwrap_err();
    assert!(matches!(error, IpfsError::Stalled(_)), "{error}");
    let unknown = Cid(WideCid::new_v1(0x90, *nowhere.0.hash()));
    a.block_put(vec![block(unknown, b"nowhere")]).await.unwrap();
    let error = pin(&a, unknown, PinMode::Recursive).await.unwrap_err();
    assert!(
        error.to_string().contains("no decoder registered"),
        "{error}"
    );
}

#[tokio::test]
async fn new_node_reads_and_pins_the_empty_directory() {
    let [dir] = dirs();
    let node = node(&dir).await;
    let cid = ipfs_cluster_protocol::content::EMPTY_DIRECTORY;
    let cid: Cid = cid.parse().unwrap();
    for source in [node.local_blocks(), node.cluster_blocks()] {
        assert_eq!(source.get(&cid).await.unwrap().len(), 4);
    }
    pin(&node, cid, PinMode::Recursive).await.unwrap();
    assert_eq!(node.missing_content(cid).await, Ok(None));
}

#[tokio::test]
async fn block_put_rejects_mismatched_data() {
    let [dir] = dirs();
    let a = node(&dir).await;
    let cid = build_cid(1, DAG_CBOR, 0x12, 32, &[0xa0]).unwrap();
    let wrong = a.block_put(vec![block(cid, b"x")]).await;
    assert!(matches!(wrong, Err(IpfsError::Rejected(_))), "{wrong:?}");
    a.block_put(vec![block(cid, &[0xa0])]).await.unwrap();
    assert_eq!(a.block_source().get(&cid).await.unwrap(), [0xa0][..]);
    pin(&a, cid, PinMode::Recursive).await.unwrap();
}

#[tokio::test]
async fn paths_resolve_through_directories() {
    let [dir] = dirs();
    let a = node(&dir).await;
    let data = random(1000);
    let file = add(&a, &data).await;
    let mut tree = DirectoryTree::default();
    tree.insert("sub/file", file).unwrap();
    tree.wrap(Attributes::default());
    let mut blocks = vec![];
    let directories = tree.finish(&raw_leaves(), &mut blocks).unwrap();
    a.block_put(blocks).await.unwrap();
    let root = directories.last().unwrap().root.cid;
    let path = format!("/ipfs/{root}/sub/file");
    let source = a.block_source();
    assert_eq!(source.resolve(&path).await.unwrap(), file.cid);
    assert_eq!(read(&a, path).await, data);
    let error = a.cat(format!("/ipfs/{root}/sub")).await.err().unwrap();
    assert_eq!(error.to_string(), "this dag node is a directory");
    let error = source.resolve(&format!("/ipfs/{root}/none")).await;
    let text = format!("no link named \"none\" under {root}");
    assert_eq!(error, Err(IpfsError::NotFound(text)));
}

#[tokio::test]
async fn add_beyond_storage_limit_reports_full_store() {
    let [dir] = dirs();
    let mut config = config(dir.path());
    config.storage_max = 100_000;
    let a = start(config, &real::env()).await.unwrap();
    let (_, blocks) = import_file(&random(200_000), &raw_leaves());
    let error = a.block_put(blocks).await.unwrap_err();
    assert!(
        error.to_string().starts_with("the IPFS store is full"),
        "{error}"
    );
}

#[tokio::test]
async fn connect_reports_unreachable_peers_and_invalid_addresses() {
    let [dir] = dirs();
    let a = node(&dir).await;
    let unreachable = format!(
        "/ip4/127.0.0.1/tcp/9/p2p/{}",
        "12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN"
    );
    let error = a.swarm_connect(unreachable).await.unwrap_err().to_string();
    assert!(
        error.starts_with("connect 12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN failure: "),
        "{error}"
    );
    for bad in ["/zzz", "", "/ip4/127.0.0.1/tcp/9"] {
        assert!(
            matches!(
                a.swarm_connect(bad.into()).await,
                Err(IpfsError::Rejected(_))
            ),
            "{bad}"
        );
    }
}

#[tokio::test]
async fn start_rejects_locked_newer_or_invalid_directory() {
    let [dir] = dirs();
    let a = node(&dir).await;
    let again = start(config(dir.path()), &real::env()).await;
    assert!(matches!(again, Err(EmbeddedError::InUse(_))), "{again:?}");
    stop(a).await;
    std::fs::write(dir.path().join("format"), "5").unwrap();
    let newer = start(config(dir.path()), &real::env()).await;
    assert!(
        matches!(newer, Err(EmbeddedError::Format { .. })),
        "{newer:?}"
    );
    std::fs::write(dir.path().join("format"), "1").unwrap();
    std::fs::write(dir.path().join("key"), "no key").unwrap();
    let bad_key = start(config(dir.path()), &real::env()).await;
    assert!(
        matches!(&bad_key, Err(EmbeddedError::Key { path, .. }) if path.ends_with("key")),
        "{bad_key:?}"
    );
}

#[tokio::test]
async fn taken_port_fails_and_unsupported_address_is_skipped() {
    let [here, there] = dirs();
    let a = node(&here).await;
    let address = a.addresses()[0].clone();
    let (listen, _) = address.split_once("/p2p/").unwrap();
    let mut config = config(there.path());
    config.listen = vec![listen.to_string()];
    let error = start(config.clone(), &real::env()).await.unwrap_err();
    assert!(
        matches!(error, EmbeddedError::Net(NetError::Listen { .. })),
        "{error}"
    );
    let unsupported = "/ip4/127.0.0.1/udp/0/quic-v1/webtransport".to_string();
    config.listen = vec![unsupported.clone()];
    let error = start(config.clone(), &real::env()).await.unwrap_err();
    assert!(
        matches!(
            error,
            EmbeddedError::Net(NetError::NoUsableListenAddress(_))
        ),
        "{error}"
    );
    config.listen = vec![unsupported, "/ip4/127.0.0.1/tcp/0".into()];
    let b = start(config, &real::env()).await.unwrap();
    assert!(b.addresses().iter().all(|a| !a.contains("webtransport")));
}

#[tokio::test]
async fn quic_on_port_of_tcp_is_reached_among_useless_addresses() {
    let [here, there] = dirs();
    let (mut config, port) = (config(here.path()), free_port());
    config.listen = vec![format!("/ip4/127.0.0.1/tcp/{port}")];
    let (a, b) = (
        start(config, &real::env()).await.unwrap(),
        node(&there).await,
    );
    let address = |rest: String| format!("/ip4/127.0.0.1/{rest}/p2p/{}", a.peer_id());
    let quic = address(format!("udp/{port}/quic-v1"));
    assert_eq!(
        a.addresses(),
        [address(format!("tcp/{port}")), quic.clone()]
    );
    let closed = address(format!("tcp/{}", free_port()));
    let refused = b.swarm_connect(closed.clone()).await.unwrap_err();
    assert!(
        refused.to_string().ends_with("refuses connections"),
        "{refused}"
    );
    // A failed address must not end the attempt of a concurrent caller.
    let (_, connected) = tokio::join!(b.swarm_connect(closed), b.swarm_connect(quic));
    connected.unwrap();
    assert!(b.connected_peers()[0].address.ends_with("/quic-v1"));
}

#[tokio::test]
async fn periodic_check_repairs_corrupt_and_missing_blocks() {
    let [here, there] = dirs();
    let (a, b) = (node(&here).await, node(&there).await);
    // The nine blocks are in several files.
    let root = add(&a, &random(2_000_000)).await;
    connect(&b, &a).await;
    pin(&b, root.cid, PinMode::Recursive).await.unwrap();
    let files = block_files(&there);
    let mut corrupt = std::fs::read(&files[0]).unwrap();
    *corrupt.last_mut().unwrap() ^= 1;
    std::fs::write(&files[0], corrupt).unwrap();
    std::fs::remove_file(&files[1]).unwrap();
    let bad = async || {
        let checked: Vec<_> = b.check_pins().try_collect().await.unwrap();
        checked[0].bad_blocks.len()
    };
    assert_ne!(bad().await, 0);
    b.start_periodic_checks(Duration::from_millis(20));
    // The end of a round is not observable.
    while bad().await > 0 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    // The new blocks survive a restart.
    stop(b).await;
    let b = node(&there).await;
    let checked: Vec<_> = b.check_pins().try_collect().await.unwrap();
    assert_eq!(checked[0].bad_blocks, []);
}

/// Returns the links of a block on the local disk.
async fn links(node: &Embedded, cid: Cid) -> Vec<Cid> {
    node.store.links(&cid).await.unwrap()
}

#[tokio::test]
async fn incomplete_pin_is_noticed_and_completed() {
    let [here, there] = dirs();
    let (a, b) = (node(&here).await, node(&there).await);
    let root = add(&a, &random(2_000_000)).await.cid;
    connect(&b, &a).await;
    pin(&b, root, PinMode::Recursive).await.unwrap();
    assert_eq!(b.missing_content(root).await, Ok(None));
    for lost in [root, links(&a, root).await[3]] {
        b.simulate_loss(&lost);
        let error = b.missing_content(root).await.unwrap().unwrap();
        assert!(error.contains(&lost.to_string()), "{error}");
        pin(&b, root, PinMode::Recursive).await.unwrap();
        assert_eq!(b.missing_content(root).await, Ok(None));
    }
    let unknown = ipfs_cluster_tests::stubs::cid(1);
    assert_eq!(b.missing_content(unknown).await, Err(IpfsError::NotPinned));
}

#[tokio::test]
async fn corrupt_block_is_replaced_after_read() {
    let [here, there] = dirs();
    let (a, b) = (node(&here).await, node(&there).await);
    let data = random(600_000);
    let root = add(&a, &data).await.cid;
    pin(&a, root, PinMode::Recursive).await.unwrap();
    connect(&b, &a).await;
    pin(&b, root, PinMode::Recursive).await.unwrap();
    // A pack may end with a footer, so this changes the first bytes of the content.
    let corrupt = || {
        for file in block_files(&there) {
            let mut bytes = std::fs::read(&file).unwrap();
            if let Some(at) = bytes.windows(64).position(|part| *part == data[..64]) {
                bytes[at] ^= 1;
                std::fs::write(file, bytes).unwrap();
            }
        }
    };
    let reports = *b.damage_reports().borrow();
    corrupt();
    assert_eq!(read(&b, root.to_string()).await, data);
    while b.missing_content(root).await != Ok(None) {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(*b.damage_reports().borrow(), reports);
    // Without another copy, the pins are checked.
    stop(a).await;
    corrupt();
    let _: Vec<_> = b.verify_blocks().await.unwrap().collect().await;
    let mut damage = b.damage_reports();
    damage.wait_for(|now| *now > reports).await.unwrap();
    assert_ne!(b.missing_content(root).await, Ok(None));
}

#[tokio::test]
async fn repo_verify_reports_corrupt_block_once() {
    let [dir] = dirs();
    let a = node(&dir).await;
    add(&a, &random(600_000)).await;
    let check = || async {
        let events = a.verify_blocks().await.unwrap();
        let events: Vec<VerifyEvent> = events.try_collect().await.unwrap();
        let valid = events.iter().map(|c| match c {
            VerifyEvent::Valid(n) => *n,
            VerifyEvent::Corrupt(_) => 0,
        });
        let valid: u64 = valid.sum();
        let corrupt = events
            .iter()
            .filter(|c| matches!(c, VerifyEvent::Corrupt(_)));
        (valid, corrupt.count())
    };
    assert_eq!(check().await, (4, 0));
    assert_eq!(stored_blocks(&a).await, 4);
    let file = &block_files(&dir)[0];
    let mut bytes = std::fs::read(file).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(file, bytes).unwrap();
    assert_eq!(check().await, (3, 1));
    assert_eq!(check().await, (3, 0), "the corrupt block was removed");
}

#[tokio::test]
async fn links_only_pin_excludes_blocks_below_links() {
    let [here, there] = dirs();
    let (a, b) = (node(&here).await, node(&there).await);
    let root = add(&a, &random(600_000)).await;
    let list = ipld::cluster_dag_node(&[root.cid]).unwrap();
    let list_cid = list.cid;
    a.block_put(vec![list]).await.unwrap();
    connect(&b, &a).await;
    let request = NodePinRequest {
        links_only: true,
        ..pin_request(list_cid, PinMode::Recursive)
    };
    b.pin(request, Box::new(|_| {})).await.unwrap();
    assert_eq!(stored_blocks(&b).await, 2);
    assert_eq!(pins(&b).await, [(list_cid, PinMode::Recursive)]);
    // After a restart, garbage collection keeps the two blocks and removes all others.
    stop(b).await;
    let b = node(&there).await;
    connect(&b, &a).await;
    read(&b, root.cid.to_string()).await;
    assert_eq!(stored_blocks(&b).await, 5);
    let removed: Vec<_> = b
        .collect_garbage()
        .await
        .unwrap()
        .try_collect()
        .await
        .unwrap();
    assert_eq!((removed.len(), stored_blocks(&b).await), (3, 2));
}

#[tokio::test]
async fn full_node_reads_remote_file_but_cannot_pin() {
    let [here, there] = dirs();
    let a = node(&here).await;
    let data = random(600_000);
    let root = add(&a, &data).await;
    let mut config = config(there.path());
    config.storage_max = 1000;
    let b = start(config, &real::env()).await.unwrap();
    connect(&b, &a).await;
    assert!(read(&b, root.cid.to_string()).await == data);
    let error = pin(&b, root.cid, PinMode::Recursive).await.unwrap_err();
    assert!(
        error.to_string().contains("the IPFS store is full"),
        "{error}"
    );
    assert_eq!(pins(&b).await, []);
}

#[tokio::test]
async fn packs_and_manifests_that_are_older_than_the_pins_require_a_check() {
    // A start moves the journal to the file, which then has the only record.
    for restarts in 0..2 {
        let [dir, backup] = dirs();
        let needed_check = async |new_pins| {
            let node = node(&dir).await;
            node.store.wait_until_counted().await.unwrap();
            let has_damage = node.has_damage();
            for _ in 0..new_pins {
                let (kept, removed) = (
                    add(&node, &random(100)).await,
                    add(&node, &random(2_000_000)).await,
                );
                pin(&node, removed.cid, PinMode::Recursive).await.unwrap();
                pin(&node, kept.cid, PinMode::Recursive).await.unwrap();
                node.unpin(removed.cid).await.unwrap();
                node.repo_gc()
                    .await
                    .unwrap()
                    .try_collect::<Vec<_>>()
                    .await
                    .unwrap();
            }
            node.set_damage_checked(*node.damage_reports().borrow());
            stop(node).await;
            has_damage
        };
        let shell = |script| {
            let mut command = std::process::Command::new("sh");
            command
                .args(["-ec", script])
                .arg(backup.path())
                .current_dir(&dir);
            assert!(command.status().unwrap().success());
        };
        needed_check(1).await;
        shell(r#"cp -R packs manifest-* "$0""#);
        assert!(!needed_check(1).await);
        for _ in 0..restarts {
            assert!(!needed_check(0).await);
            shell("rm pins");
        }
        shell(r#"rm -rf packs index; cp -R "$0"/* ."#);
        assert!(needed_check(0).await);
        assert!(!needed_check(0).await, "one check suffices");
    }
}
