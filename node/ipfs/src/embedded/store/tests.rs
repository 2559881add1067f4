//! Tests of the store on the real disk.

use std::path::Path;

use ipfs_cluster_protocol::content::{Block, RAW, hash::build_cid};
use ipfs_cluster_runtime::env::real;
use ipfs_cluster_tests::stubs::{failing_disk::env_with_failing_disk, log::Log};

use super::*;

const LARGE_BYTES: usize = 512 * 1024;

fn block(data: &[u8]) -> Block {
    let cid = build_cid(1, RAW, 0x12, 32, data).unwrap();
    let data = Bytes::copy_from_slice(data);
    Block { cid, data }
}

/// Returns a block that earlier formats stored in its own file.
fn large(data: &[u8]) -> Block {
    block(&[data, &[0; LARGE_BYTES]].concat())
}

async fn open(dir: &Path, max: u64) -> BlockStore {
    let store = BlockStore::open(dir.to_path_buf(), max, &real::env())
        .await
        .unwrap();
    store.count_blocks().await.unwrap();
    store
}

fn file_of(store: &BlockStore, cid: &Cid) -> PathBuf {
    store.0.files.block_path(cid).path
}

/// Opens a store in which a block has its own file.
async fn open_with_file(dir: &Path, block: &Block) -> BlockStore {
    let path = BlockFiles::new(real::env().disk, dir.to_owned())
        .block_path(&block.cid)
        .path;
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, &block.data).unwrap();
    open(dir, u64::MAX).await
}

#[tokio::test]
async fn blocks_and_used_bytes_survive_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (a, b) = (block(b"one"), block(b"three"));
    let store = open(dir.path(), 1000).await;
    store
        .put(vec![a.clone(), b.clone(), a.clone()])
        .await
        .unwrap();
    store.put(vec![b.clone()]).await.unwrap();
    assert_eq!(store.used_bytes().await, Ok(8));
    drop(store);
    let store = open(dir.path(), 1000).await;
    assert_eq!(store.used_bytes().await, Ok(8));
    assert_eq!(store.get(&a.cid).await, Ok(Some(a.data.clone())));
    let none = block(b"none").cid;
    assert_eq!(
        store.block_sizes(vec![b.cid, none]).await,
        Ok(vec![Some(5), None])
    );
    assert_eq!(store.get(&none).await, Ok(None));
}

#[tokio::test]
async fn waiting_writes_share_a_job_and_count_each_block_once() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path(), 1 << 20).await;
    let blocks = Vec::from_iter((0..100_u32).map(|n| block(&n.to_be_bytes())));
    let writes = blocks.windows(2).map(|pair| store.put(pair.to_vec()));
    futures::future::try_join_all(writes).await.unwrap();
    assert_eq!(store.used_bytes().await, Ok(400));
    for Block { cid, data } in blocks {
        assert_eq!(store.get(&cid).await, Ok(Some(data)));
    }
}

#[tokio::test]
async fn write_succeeds_after_canceled_fetch() {
    let dir = tempfile::tempdir().unwrap();
    let (store, a) = (open(dir.path(), 1000).await, block(b"one"));
    for in_flight in [0, 100] {
        assert!(futures::poll!(Box::pin(store.put_fetched(vec![a.clone()], 100))).is_pending());
        store.put_fetched(vec![a.clone()], in_flight).await.unwrap();
        assert_eq!(store.get(&a.cid).await, Ok(Some(a.data.clone())));
        assert_eq!(store.used_bytes().await, Ok(3));
    }
}

#[tokio::test]
async fn failed_writes_are_logged_once_per_interval() {
    let (log, _guard) = Log::start();
    let dir = tempfile::tempdir().unwrap();
    let (env, broken) = env_with_failing_disk();
    let path = dir.path().to_path_buf();
    let store = BlockStore::open(path, 1_000_000, &env).await.unwrap();
    store.count_blocks().await.unwrap();
    broken.store(true, Ordering::SeqCst);
    for data in [b"one", b"two"] {
        store.put(vec![large(data)]).await.unwrap_err();
    }
    assert_eq!(log.lines_with("the disk is broken"), 1);
}

#[tokio::test]
async fn block_count_is_retried_after_disk_failure() {
    let dir = tempfile::tempdir().unwrap();
    let a = large(b"one");
    open(dir.path(), 1_000_000)
        .await
        .put(vec![a])
        .await
        .unwrap();
    let (env, broken) = env_with_failing_disk();
    let store = BlockStore::open(dir.path().to_path_buf(), 1_000_000, &env)
        .await
        .unwrap();
    broken.store(true, Ordering::SeqCst);
    assert!(store.count_blocks().await.is_err());
    let counting = tokio::spawn({
        let store = store.clone();
        async move { store.count_blocks_with_retry().await }
    });
    broken.store(false, Ordering::SeqCst);
    assert_eq!(store.used_bytes().await, Ok(LARGE_BYTES as u64 + 3));
    counting.abort();
}

#[tokio::test]
async fn leftover_temporary_files_are_removed_on_open() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path(), 1000).await);
    std::fs::write(dir.path().join("tmp/0-17"), b"half").unwrap();
    drop(open(dir.path(), 1000).await);
    assert_eq!(
        std::fs::read_dir(dir.path().join("tmp")).unwrap().count(),
        0
    );
}

/// Returns the content of a quarantined block.
fn quarantined(dir: &Path, cid: &Cid) -> Vec<u8> {
    let name = BlockFiles::new(real::env().disk, PathBuf::new())
        .block_path(cid)
        .path;
    std::fs::read(dir.join("corrupt").join(name.file_name().unwrap())).unwrap()
}

#[track_caller]
fn corrupt(got: Result<Option<Bytes>, StoreError>, cid: &Cid) {
    let error = got.unwrap_err();
    assert!(
        matches!(error, StoreError::Corrupt { cid: c, .. } if c == *cid),
        "{error}"
    );
}

#[tokio::test]
async fn similar_cids_neither_find_nor_remove_a_block() {
    let dir = tempfile::tempdir().unwrap();
    let (store, kept) = (open(dir.path(), u64::MAX).await, block(b"only copy"));
    store.put(vec![kept.clone()]).await.unwrap();
    for at in 4..kept.cid.to_bytes().len() {
        let mut bytes = kept.cid.to_bytes();
        bytes[at] ^= 1;
        let typo = Cid::from_bytes(&bytes).unwrap();
        assert_eq!(store.block_sizes(vec![typo]).await.unwrap(), [None]);
        assert_eq!(store.get(&typo).await, Ok(None));
    }
    // An inline node can end with its link.
    let inline = build_cid(1, RAW, 0, 0, &kept.cid.to_bytes()).unwrap();
    store.hash_blocks(vec![inline]).await.unwrap();
    assert_eq!(store.get(&kept.cid).await, Ok(Some(kept.data)));
}

#[tokio::test]
async fn corrupt_block_file_is_quarantined_and_replaceable() {
    let a = large(b"some block");
    for bad in [&b"some clock"[..], b"some", b"", b"some block and more"] {
        let dir = tempfile::tempdir().unwrap();
        let store = open_with_file(dir.path(), &a).await;
        let path = file_of(&store, &a.cid);
        std::fs::write(&path, bad).unwrap();
        corrupt(store.get(&a.cid).await, &a.cid);
        assert_eq!(store.get(&a.cid).await, Ok(None));
        assert_eq!(quarantined(dir.path(), &a.cid), bad);
        store.put(vec![a.clone()]).await.unwrap();
        assert_eq!(store.get(&a.cid).await, Ok(Some(a.data.clone())));
    }
}

/// Returns the pack that contains a block, and the offset of its data.
fn in_pack(store: &BlockStore, cid: &Cid, data: &[u8]) -> (PathBuf, usize) {
    let packs = &store.0.partitions[store.0.partition(cid)].packs;
    let path = packs.path(store.0.find(cid).unwrap().1.unwrap().pack);
    let pack = std::fs::read(&path).unwrap();
    let at = pack.windows(data.len()).position(|w| w == data).unwrap();
    (path, at)
}

#[tokio::test]
async fn corrupt_packed_block_stays_removed_after_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (a, b) = (block(b"some block"), block(b"another block"));
    let store = open(dir.path(), 1000).await;
    for stored_again in [false, true] {
        store.put(vec![a.clone(), b.clone()]).await.unwrap();
        let (path, at) = in_pack(&store, &a.cid, &a.data);
        let mut pack = std::fs::read(&path).unwrap();
        pack[at] = b'S';
        std::fs::write(&path, pack).unwrap();
        corrupt(store.get(&a.cid).await, &a.cid);
        assert_eq!(store.block_sizes(vec![a.cid]).await, Ok(vec![None]));
        assert_eq!(quarantined(dir.path(), &a.cid), b"Some block");
        assert_eq!(store.used_bytes().await, Ok(13));
        if stored_again {
            store.put(vec![a.clone()]).await.unwrap();
        }
        let again = open(dir.path(), 1000).await;
        let there = stored_again.then_some(10);
        assert_eq!(
            again.block_sizes(vec![a.cid, b.cid]).await,
            Ok(vec![there, Some(13)])
        );
        assert_eq!(
            again.get(&a.cid).await,
            Ok(stored_again.then(|| a.data.clone()))
        );
    }
}

#[tokio::test]
async fn existing_small_block_files_are_not_packed() {
    let dir = tempfile::tempdir().unwrap();
    let a = block(b"of an earlier version");
    let store = open(dir.path(), 1000).await;
    let path = file_of(&store, &a.cid);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(&path, &a.data).unwrap();
    let store = open(dir.path(), 1000).await;
    store.put(vec![a.clone()]).await.unwrap();
    assert_eq!(store.used_bytes().await, Ok(21));
    assert_eq!(store.get(&a.cid).await, Ok(Some(a.data.clone())));
    let mut listed = vec![];
    for group in store.groups().await.unwrap() {
        listed.extend(store.list(group).await.unwrap());
    }
    assert_eq!(listed, [a.cid]);
}

#[tokio::test]
async fn full_store_rejects_put_and_keeps_blocks() {
    let dir = tempfile::tempdir().unwrap();
    let (a, b) = (block(b"12345"), block(b"123456"));
    open(dir.path(), 10)
        .await
        .put(vec![a.clone()])
        .await
        .unwrap();
    let store = open(dir.path(), 10).await;
    let error = store.put(vec![b.clone()]).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "the IPFS store is full: 5 of 10 bytes used, 6 more needed; raise \
         ipfs_connector.embedded.storage_max_bytes, or set it to 0 to use the whole disk, or free \
         removed content with `ipfs-cluster-ctl trash empty` and `ipfs gc`"
    );
    assert_eq!(
        store.block_sizes(vec![a.cid, b.cid]).await,
        Ok(vec![Some(5), None])
    );
}

/// Closes the store, applies a change to its directory, and opens the store again. Returns whether
/// all pins must be checked.
async fn needs_check_after(dir: &Path, store: BlockStore, change: impl FnOnce()) -> bool {
    let reports = *store.damage().reports().borrow();
    store.damage().set_checked(reports);
    store.flush().await;
    drop(store);
    change();
    let store = open(dir, 10_000_000).await;
    let reports = *store.damage().reports().borrow();
    store.damage().set_checked(reports);
    store.flush().await;
    reports > 0
}

#[tokio::test]
async fn first_check_of_a_new_store_is_no_finding() {
    let dir = tempfile::tempdir().unwrap();
    // The first process ends before the check.
    open(dir.path(), 1000).await.flush().await;
    let store = open(dir.path(), 1000).await;
    let damage = store.damage();
    assert!(!damage.is_resolved() && !damage.is_found());
    damage.report();
    assert!(damage.is_found());
}

#[tokio::test]
async fn blocks_lost_while_stopped_are_noticed() {
    let dir = tempfile::tempdir().unwrap();
    let (small, big) = (block(b"small"), large(b"big"));
    let store = open_with_file(dir.path(), &big).await;
    assert_eq!(*store.damage().reports().borrow(), 1, "no manifest yet");
    store.put(vec![small.clone(), big.clone()]).await.unwrap();
    let (pack, _) = in_pack(&store, &small.cid, &small.data);
    let file = file_of(&store, &big.cid);
    assert!(!needs_check_after(dir.path(), store, || ()).await);
    for path in [pack, file.clone(), file.parent().unwrap().to_path_buf()] {
        let store = open_with_file(dir.path(), &big).await;
        store.put(vec![small.clone(), big.clone()]).await.unwrap();
        assert!(
            !needs_check_after(dir.path(), store, || ()).await,
            "{path:?}"
        );
        let store = open(dir.path(), 10_000_000).await;
        let remove = || match path.is_dir() {
            true => std::fs::remove_dir_all(&path).unwrap(),
            false => std::fs::remove_file(&path).unwrap(),
        };
        assert!(
            needs_check_after(dir.path(), store, remove).await,
            "{path:?}"
        );
    }
}

#[tokio::test]
async fn block_file_cut_while_stopped_is_quarantined() {
    let dir = tempfile::tempdir().unwrap();
    let big = large(b"big");
    let store = open_with_file(dir.path(), &big).await;
    store.put(vec![big.clone()]).await.unwrap();
    let file = file_of(&store, &big.cid);
    let cut = || std::fs::write(&file, &big.data[..1000]).unwrap();
    assert!(needs_check_after(dir.path(), store, cut).await);
    let store = open(dir.path(), 10_000_000).await;
    assert_eq!(store.block_sizes(vec![big.cid]).await, Ok(vec![None]));
}

#[tokio::test]
async fn crash_requires_check_only_after_damage() {
    use std::fs;
    for change in [
        "none",
        "torn write",
        "removal",
        "cut",
        "flip",
        "lost pack",
        "lost file",
        "lost manifest",
        "quarantine",
        "older version",
    ] {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        assert!(!needs_check_after(dir, open(dir, 1000).await, || ()).await);
        let (store, small, big) = (
            open_with_file(dir, &large(b"big")).await,
            block(b"small"),
            large(b"big"),
        );
        store.put(vec![small.clone(), big.clone()]).await.unwrap();
        let ((pack, at), file) = (
            in_pack(&store, &small.cid, &small.data),
            file_of(&store, &big.cid),
        );
        let bytes = fs::read(&pack).unwrap();
        match change {
            "torn write" => fs::write(pack, [&bytes, &bytes[..at]].concat()).unwrap(),
            "removal" => {
                let _run = store.gc_guard().begin_gc();
                assert_eq!(store.remove(&[small.cid, big.cid]).await.unwrap().len(), 2);
            }
            "cut" => fs::write(pack, b"").unwrap(),
            "flip" => fs::write(pack, [&bytes[..at], b"Small"].concat()).unwrap(),
            "lost pack" => fs::remove_file(pack).unwrap(),
            "lost file" => fs::remove_file(file).unwrap(),
            "lost manifest" => fs::remove_file(dir.join("manifest-2")).unwrap(),
            "quarantine" => {
                fs::write(file, b"other").unwrap();
                corrupt(store.get(&big.cid).await, &big.cid);
            }
            "older version" => fs::write(dir.join("sizes"), b"{}").unwrap(),
            _ => {}
        }
        drop(store);
        // The second start follows a crash during the check.
        for _ in 0..2 {
            let is_whole = open(dir, u64::MAX).await.damage().is_resolved();
            assert_eq!(
                is_whole,
                matches!(change, "none" | "torn write" | "removal"),
                "{change}"
            );
        }
    }
}

#[tokio::test]
async fn emptied_block_file_counts_as_missing() {
    let dir = tempfile::tempdir().unwrap();
    let (big, empty) = (large(b"big"), block(b""));
    let store = open_with_file(dir.path(), &big).await;
    store.put(vec![big.clone(), empty.clone()]).await.unwrap();
    std::fs::write(file_of(&store, &big.cid), b"").unwrap();
    let sizes = store.block_sizes(vec![big.cid, empty.cid]).await;
    assert_eq!(sizes, Ok(vec![None, Some(0)]));
    store.put(vec![big.clone()]).await.unwrap();
    assert_eq!(store.get(&big.cid).await, Ok(Some(big.data)));
}

#[tokio::test]
async fn store_opens_before_packs_are_read() {
    let dir = tempfile::tempdir().unwrap();
    let a = block(b"one");
    open(dir.path(), 1000)
        .await
        .put(vec![a.clone()])
        .await
        .unwrap();
    let path = dir.path().to_path_buf();
    let store = BlockStore::open(path, 1000, &real::env()).await.unwrap();
    let mut read = Box::pin(store.get(&a.cid));
    assert!(futures::poll!(&mut read).is_pending());
    assert_eq!(store.loading(), Some(0));
    tokio::time::pause();
    assert!(store.admit_upload().await.is_err());
    tokio::time::resume();
    let (read, counted) = tokio::join!(read, store.count_blocks());
    assert_eq!((read, counted), (Ok(Some(a.data)), Ok(())));
    assert_eq!(
        (store.loading(), store.admit_upload().await),
        (None, Ok(()))
    );
}
