//! Tests of the log.

use std::{io, sync::atomic::Ordering};

use bytes::Bytes;
use ipfs_cluster_runtime::env::real;
use ipfs_cluster_tests::stubs::{TIMEOUT, failing_disk::env_with_failing_disk};
use tempfile::TempDir;
use tokio::{sync::oneshot, time::timeout};

use crate::storage::{LogPos, LogRecord, MetadataKey, RaftLog, RecoveredLog};

async fn open(dir: &TempDir) -> (RaftLog, RecoveredLog) {
    let path = dir.path().join("log");
    RaftLog::open(&real::env(), path).await.unwrap()
}

fn record(index: u64, len: usize) -> LogRecord {
    LogRecord {
        index,
        term: index / 10,
        kind: 1,
        body: Bytes::from(vec![index as u8; len]),
    }
}

async fn append(log: &RaftLog, records: Vec<LogRecord>) {
    let (tx, rx) = oneshot::channel();
    let done = Box::new(move |result| drop(tx.send(result)));
    log.append(records, done).await.unwrap();
    rx.await.unwrap().unwrap();
}

fn purged_id(index: u64) -> Bytes {
    Bytes::from([index.to_be_bytes(), 0u64.to_be_bytes()].concat())
}

#[tokio::test]
async fn log_and_metadata_survive_reopening() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = open(&dir).await;
    log.set_metadata(MetadataKey::Vote, Bytes::from_static(b"vote"))
        .await
        .unwrap();
    log.set_committed_later(Bytes::from_static(b"committed"));
    append(&log, (0..50).map(|i| record(i, 100)).collect()).await;
    log.truncate_from(30).await.unwrap();
    assert_eq!(log.last(), Some(LogPos { term: 2, index: 29 }));
    append(&log, vec![record(30, 7)]).await;
    log.purge(9, purged_id(9)).await.unwrap();
    assert_eq!(log.bytes(), 20 * 100 + 7);
    log.close().await.unwrap();
    let (log, recovered) = open(&dir).await;
    assert_eq!(recovered.vote.as_deref(), Some(&b"vote"[..]));
    assert_eq!(recovered.committed.as_deref(), Some(&b"committed"[..]));
    assert_eq!(recovered.purged, Some(purged_id(9)));
    assert_eq!(log.bytes(), 20 * 100 + 7);
    let all = log.read(0, 100, usize::MAX).await.unwrap();
    assert_eq!(all.first(), Some(&record(10, 100)));
    assert_eq!(all.last(), Some(&record(30, 7)));
    assert_eq!(all.len(), 21);
}

#[tokio::test]
async fn byte_limit_applies_to_memory_and_file_reads() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = open(&dir).await;
    append(&log, (0..20).map(|i| record(i, 100)).collect()).await;
    for _ in 0..2 {
        assert_eq!(log.read(3, 20, 250).await.unwrap().len(), 2);
        assert_eq!(log.read(3, 20, 1).await.unwrap(), vec![record(3, 100)]);
        assert_eq!(log.read(3, 5, 10_000).await.unwrap().len(), 2);
        assert!(log.read(20, 30, 10_000).await.unwrap().is_empty());
        // The second round reads the file instead of the memory.
        let (again, _) = open_copy(&dir).await;
        assert_eq!(again.read(3, 20, 250).await.unwrap().len(), 2);
    }
}

/// Opens a copy of the log, as after a crash.
async fn open_copy(dir: &TempDir) -> (RaftLog, TempDir) {
    let copy = tempfile::tempdir().unwrap();
    std::fs::create_dir(copy.path().join("log")).unwrap();
    for file in std::fs::read_dir(dir.path().join("log")).unwrap() {
        let file = file.unwrap();
        std::fs::copy(file.path(), copy.path().join("log").join(file.file_name())).unwrap();
    }
    (open(&copy).await.0, copy)
}

#[tokio::test]
async fn emptied_log_continues_after_snapshot_index() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = open(&dir).await;
    append(&log, (0..5).map(|i| record(i, 10)).collect()).await;
    log.purge(99, purged_id(99)).await.unwrap();
    assert_eq!((log.last(), log.bytes()), (None, 0));
    append(&log, vec![record(100, 10)]).await;
    log.close().await.unwrap();
    let (log, _) = open(&dir).await;
    assert_eq!(log.read(0, 200, 1000).await.unwrap(), vec![record(100, 10)]);
}

#[tokio::test]
async fn purge_index_leaves_at_most_requested_bytes() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = open(&dir).await;
    append(&log, (0..10).map(|i| record(i, 100)).collect()).await;
    assert_eq!(log.purge_index_for(300), Some(6));
    assert_eq!(log.purge_index_for(0), Some(9));
    assert_eq!(log.purge_index_for(5000), None);
}

/// Starts to append an entry. Returns the receiver of its result.
async fn start_append(
    log: &RaftLog,
    record: LogRecord,
) -> io::Result<oneshot::Receiver<io::Result<()>>> {
    let (tx, rx) = oneshot::channel();
    let done = Box::new(move |result| drop(tx.send(result)));
    log.append(vec![record], done).await?;
    Ok(rx)
}

#[tokio::test]
async fn disk_failure_ends_waiting_for_full_queue() {
    loop {
        let dir = tempfile::tempdir().unwrap();
        let (env, broken) = env_with_failing_disk();
        let path = dir.path().join("log");
        let (log, _) = RaftLog::open(&env, path).await.unwrap();
        broken.store(true, Ordering::SeqCst);
        let first = start_append(&log, record(0, 10)).await.unwrap();
        // The writer starts to commit the first entry, and processes the failure at a later yield.
        tokio::task::yield_now().await;
        let Ok(second) = start_append(&log, record(1, 33 << 20)).await else {
            // On a busy machine, the failure can come before the queue is full.
            continue;
        };
        let third = log.append(vec![record(2, 10)], Box::new(|_| {}));
        let third = timeout(TIMEOUT, third).await.unwrap();
        assert!(third.is_err());
        assert!(first.await.unwrap().is_err());
        assert!(second.await.unwrap().is_err());
        return;
    }
}

fn log_files(dir: &TempDir) -> Vec<std::path::PathBuf> {
    let files = std::fs::read_dir(dir.path().join("log")).unwrap();
    let mut files: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    files.sort();
    files
}

#[tokio::test]
async fn interrupted_commit_is_removed_and_damage_before_the_last_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = open(&dir).await;
    append(&log, vec![record(1, 40)]).await;
    let file = log_files(&dir).remove(0);
    let before = std::fs::read(&file).unwrap();
    append(&log, vec![record(2, 40)]).await;
    let after = std::fs::read(&file).unwrap();
    drop(log);
    let start = before.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    let end = after.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    for cut in start..end {
        // The disk has written the frame only up to `cut`, or only from there on.
        for lost in [cut..end, start..cut + 1] {
            let mut bytes = after.clone();
            bytes[lost].fill(0);
            std::fs::write(&file, &bytes).unwrap();
            let (log, _) = open(&dir).await;
            let found = log.read(0, 9, usize::MAX).await.unwrap();
            assert_eq!(found, [record(1, 40)], "{cut}");
            drop(log);
            assert_eq!(std::fs::read(&file).unwrap(), before, "{cut}");
        }
    }
    for at in 0..start {
        let mut bytes = after.clone();
        bytes[at] ^= 4;
        std::fs::write(&file, &bytes).unwrap();
        let opened = RaftLog::open(&real::env(), dir.path().join("log")).await;
        let error = opened.unwrap_err().to_string();
        assert!(error.contains("is damaged"), "{at}: {error}");
        assert_eq!(std::fs::read(&file).unwrap(), bytes, "{at}");
    }
}

#[tokio::test]
async fn start_syncs_last_frame_of_killed_process() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = open(&dir).await;
    append(&log, vec![record(1, 40)]).await;
    drop(log);
    // The disk shows the sync by its failure.
    let (env, broken) = env_with_failing_disk();
    broken.store(true, Ordering::SeqCst);
    let opened = RaftLog::open(&env, dir.path().join("log")).await;
    let error = opened.unwrap_err().to_string();
    let file = log_files(&dir).remove(0);
    assert!(error.contains(file.to_str().unwrap()), "{error}");
}

#[tokio::test]
async fn purge_deletes_files_and_keeps_metadata() {
    const LEN: usize = 1 << 20;
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = open(&dir).await;
    let vote = Bytes::from_static(b"vote");
    log.set_metadata(MetadataKey::Vote, vote.clone())
        .await
        .unwrap();
    for i in 0..50 {
        append(&log, vec![record(i, LEN)]).await;
    }
    log.truncate_from(40).await.unwrap();
    for i in 40..45 {
        append(&log, vec![record(i, 10)]).await;
    }
    assert_eq!(log_files(&dir).len(), 4);
    let first = log_files(&dir).remove(0);
    let purged = std::fs::read(&first).unwrap();
    log.purge(38, purged_id(38)).await.unwrap();
    assert_eq!(log_files(&dir).len(), 2);
    log.close().await.unwrap();
    let check = async || {
        let (log, recovered) = open(&dir).await;
        assert_eq!(recovered.vote, Some(vote.clone()));
        // The last entries are in memory.
        let found = log.read(0, 99, usize::MAX).await.unwrap();
        assert_eq!(found, [record(39, LEN)]);
        let found = log.read(40, 99, usize::MAX).await.unwrap();
        assert_eq!(found, Vec::from_iter((40..45).map(|i| record(i, 10))));
        log.close().await.unwrap();
    };
    check().await;
    // After a crash, a deleted file can be back.
    std::fs::write(&first, &purged).unwrap();
    check().await;
    std::fs::remove_file(first).unwrap();
    let needed = log_files(&dir).remove(0);
    std::fs::remove_file(needed).unwrap();
    let opened = RaftLog::open(&real::env(), dir.path().join("log")).await;
    let error = opened.unwrap_err().to_string();
    assert!(error.contains("entries before"), "{error}");
}

#[tokio::test]
async fn idle_log_stores_committed_id() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = open(&dir).await;
    append(&log, vec![record(0, 10)]).await;
    log.set_committed_later(Bytes::from_static(b"committed"));
    let stored = async {
        loop {
            let (copied, copy) = open_copy(&dir).await;
            copied.close().await.unwrap();
            if let Some(id) = open(&copy).await.1.committed {
                return id;
            }
        }
    };
    assert_eq!(timeout(TIMEOUT, stored).await.unwrap(), "committed");
}
