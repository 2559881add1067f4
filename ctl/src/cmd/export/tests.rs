//! Exports with damaged archives.

use std::{
    fs::{self, File},
    io,
    ops::Range,
    os::unix::fs::FileExt,
    path::Path,
};

use futures::{
    StreamExt,
    stream::{self, LocalBoxStream},
};
use indicatif::ProgressBar;
use ipfs_cluster_ctl::{
    client::Error,
    files::{
        archives::Archives,
        export::{BlockBatches, Conflict, list_backups},
    },
};
use ipfs_cluster_protocol::{
    api::{
        backup::{BackupSummary, RecordBackup},
        blocks::BlockResult,
    },
    content::{
        RAW,
        car::{encode_header, section},
        hash::build_cid,
    },
    export::ExportedPin,
    id::{Cid, PinSeq, Rev},
    pin::{Pin, PinSpec, Replication},
};

use super::*;
use crate::output::units::now;

const FIRST: &str = "content-000001.car";

struct Blocks<'a>(&'a [Vec<u8>]);

impl BlockBatches for Blocks<'_> {
    fn read(&self, cids: Vec<Cid>) -> LocalBoxStream<'_, Result<BlockResult, Error>> {
        let get = move |wanted: Cid| async move {
            let data = self.0.iter().find(|data| cid(data) == wanted);
            data.cloned().map(Into::into).ok_or_else(String::new)
        };
        stream::iter(cids).then(get).map(Ok).boxed_local()
    }
}

fn cid(data: &[u8]) -> Cid {
    build_cid(1, RAW, 0x12, 32, data).unwrap()
}

fn blocks(count: u8, size: usize) -> Vec<Vec<u8>> {
    (1..=count).map(|n| vec![n; size]).collect()
}

async fn run(
    dir: &Path,
    origin: BackupSummary,
    blocks: &[Vec<u8>],
    repairs: bool,
) -> Result<Finished, ExportError> {
    let settings = Settings {
        selection: String::new(),
        archive_bytes_max: u64::MAX,
        repairs,
        bar: ProgressBar::hidden(),
    };
    let export = Export::open(dir, &origin, settings)?;
    let mut list = export.list()?;
    for data in blocks {
        let pin = Pin {
            seq: PinSeq::default(),
            rev: Rev::default(),
            spec: PinSpec::new(cid(data), Replication::Everywhere),
            allocations: Vec::new(),
            target_copies: 0,
            submitted_at: now(),
            claims: None,
        };
        list.push(&ExportedPin::new(&pin, Vec::new())).unwrap();
    }
    export
        .finish(list, RecordBackup::without_records(origin), &Blocks(blocks))
        .await
}

async fn export(dir: &Path, blocks: &[Vec<u8>], repairs: bool) -> Finished {
    let origin = BackupSummary::new("a".into(), 5, 0, true);
    run(dir, origin, blocks, repairs).await.unwrap()
}

fn overwrite(dir: &Path, at: usize, bytes: &[u8]) {
    let file = File::options().write(true).open(dir.join(FIRST)).unwrap();
    file.write_all_at(bytes, at as u64).unwrap();
}

/// Returns the numbers of the unreadable blocks.
fn lost(archives: &Archives, blocks: &[Vec<u8>]) -> Vec<usize> {
    (0..blocks.len())
        .filter(|n| archives.read(&cid(&blocks[*n])).is_err())
        .collect()
}

#[tokio::test]
async fn any_damaged_byte_costs_only_its_block() {
    let (temp, blocks) = (tempfile::tempdir().unwrap(), blocks(4, 27));
    export(temp.path(), &blocks, false).await;
    let whole = fs::read(temp.path().join(FIRST)).unwrap();
    for (at, byte) in whole.into_iter().enumerate() {
        // Sections have 64 bytes, so the third value makes a length skip exactly one of them.
        for value in [0, 0xff, byte ^ 64, byte] {
            overwrite(temp.path(), at, &[value]);
            let (archives, faults) = scan_content(temp.path(), None).await.unwrap();
            let own = at.checked_sub(encode_header(&[]).len()).map(|at| at / 64);
            for n in lost(&archives, &blocks) {
                assert_eq!((Some(n), faults.len()), (own, 1), "{value} at {at}");
            }
        }
    }
}

#[tokio::test]
async fn read_error_costs_only_its_blocks() {
    struct BadDisk(File, Range<u64>);
    impl FileExt for BadDisk {
        fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<usize> {
            match at < self.1.end && self.1.start < at + buffer.len() as u64 {
                true => Err(io::Error::other("bad sector")),
                false => self.0.read_at(buffer, at),
            }
        }
        fn write_at(&self, _: &[u8], _: u64) -> io::Result<usize> {
            unreachable!()
        }
    }
    let (temp, mut blocks) = (tempfile::tempdir().unwrap(), blocks(6, 819_200));
    blocks[1].fill(0);
    export(temp.path(), &blocks, false).await;
    let (path, bar) = (temp.path().join(FIRST), ProgressBar::hidden());
    for (sector, expected) in [(0, &[0][..]), (210, &[1]), (600, &[2, 3]), (1200, &[5])] {
        let disk = BadDisk(
            File::open(&path).unwrap(),
            sector * 4096..(sector + 1) * 4096,
        );
        let mut archives = Archives::default();
        let scan = archives
            .scan_input(&path, &disk, &bar, &mut |_, _| ())
            .await;
        assert_eq!(scan.fault.unwrap(), "bad sector");
        assert_eq!(lost(&archives, &blocks), expected);
    }
}

#[tokio::test]
async fn archive_inside_damaged_block_hides_nothing() {
    let (temp, mut blocks) = (tempfile::tempdir().unwrap(), blocks(5, 300));
    blocks[0] = section(&cid(&[9; 600]), &[9; 600]).repeat(2)[..700].to_vec();
    export(temp.path(), &blocks, false).await;
    overwrite(temp.path(), 0, &[0; 30]);
    let (archives, _) = scan_content(temp.path(), None).await.unwrap();
    assert_eq!(lost(&archives, &blocks), [0]);
}

#[tokio::test]
async fn repeated_export_fetches_only_damaged_blocks() {
    let (temp, blocks) = (tempfile::tempdir().unwrap(), blocks(10, 3000));
    export(temp.path(), &blocks[..9], false).await;
    overwrite(temp.path(), 4096, &[0; 4096]);
    let run = export(temp.path(), &blocks, false).await;
    assert_eq!((run.new.blocks, run.damaged.len()), (3, 1));
    let (archives, _) = scan_content(temp.path(), None).await.unwrap();
    assert!(lost(&archives, &blocks).is_empty());
}

#[tokio::test]
async fn repair_keeps_content_of_removed_pins() {
    // The second range is the whole last section, which then looks like padding.
    for (at, len) in [(4096, 10), (encode_header(&[]).len() + 3 * 3038, 3038)] {
        let (temp, blocks) = (tempfile::tempdir().unwrap(), blocks(4, 3000));
        export(temp.path(), &blocks, false).await;
        overwrite(temp.path(), at, &vec![0; len]);
        let run = export(temp.path(), &blocks[1..], true).await;
        assert_eq!(run.damaged.len(), 1);
        let (archives, faults) = scan_content(temp.path(), Some(&run.manifest))
            .await
            .unwrap();
        assert!(faults.is_empty() && lost(&archives, &blocks).is_empty());
    }
}

#[tokio::test]
async fn other_cluster_and_stale_peer_are_refused() {
    let temp = tempfile::tempdir().unwrap();
    export(temp.path(), &[], false).await;
    for (cluster, expected) in [("b", Conflict::Cluster), ("a", Conflict::LaterState)] {
        let origin = BackupSummary::new(cluster.into(), 4, 0, false);
        let error = run(temp.path(), origin, &[], false).await.unwrap_err();
        assert!(matches!(error, ExportError::Occupied { conflict, .. } if conflict == expected));
    }
}

#[tokio::test]
async fn unchanged_run_has_its_own_index_and_quorum() {
    let temp = tempfile::tempdir().unwrap();
    for (index, has_quorum, runs) in [(5, false, 1), (6, true, 2), (7, true, 2), (7, false, 3)] {
        let origin = BackupSummary::new("a".into(), index, 0, has_quorum);
        let run = run(temp.path(), origin, &[], false).await.unwrap();
        assert_eq!(run.backup.records.summary.is_latest, has_quorum);
        assert_eq!(run.manifest.index, index);
        let listed = list_backups(temp.path()).unwrap();
        assert_eq!((listed.len(), &listed[0]), (runs, &run.backup.dir));
    }
}
