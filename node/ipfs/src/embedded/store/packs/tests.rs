//! Tests of packs on the real disk.

use std::{fs, path::Path, sync::atomic::Ordering};

use ipfs_cluster_protocol::{
    content::{RAW, hash::build_cid},
    id::Cid,
};
use ipfs_cluster_runtime::env::real;
use ipfs_cluster_tests::stubs::failing_disk::env_with_failing_disk;
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};
use tempfile::TempDir;

use super::{checkpoint::START_SEGMENTS_MAX, *};
use crate::embedded::gc_guard::cid_key;

type KeyedBlock = (BlockKey, Block);

fn block(data: Vec<u8>) -> KeyedBlock {
    let cid = build_cid(1, RAW, 0x12, 32, &data).unwrap();
    let data = data.into();
    (cid_key(&cid).unwrap(), Block { cid, data })
}

/// Returns `n` different blocks of a size.
fn blocks(n: u8, len: usize) -> Vec<KeyedBlock> {
    let data = |n| [&[n; 8][..], &vec![7; len - 8]].concat();
    (0..n).map(|n| block(data(n))).collect()
}

fn load_on(disk: Arc<dyn Disk>, dir: &Path) -> Packs {
    let damage = Arc::<Damage>::default();
    let manifest = Manifest::new(
        disk.clone(),
        dir.join("manifest"),
        damage.clone(),
        Arc::default(),
    );
    let packs = Packs::new(
        disk,
        dir.to_path_buf(),
        dir.join("index"),
        damage,
        manifest.into(),
    );
    for number in packs.list().unwrap() {
        packs.index_pack(number).unwrap();
    }
    packs.loaded.send_replace(true);
    packs
}

fn load(dir: &Path) -> Packs {
    load_on(real::env().disk, dir)
}

fn files(dir: &TempDir) -> Vec<PathBuf> {
    let list = fs::read_dir(dir.path()).unwrap();
    let mut files: Vec<_> = list.map(|f| f.unwrap().path()).collect();
    files.retain(|file| file.is_file());
    files.sort();
    files
}

fn bytes(dir: &TempDir) -> u64 {
    let len = |f: &PathBuf| fs::metadata(f).unwrap().len();
    files(dir).iter().map(len).sum()
}

#[track_caller]
fn has(packs: &Packs, blocks: &[KeyedBlock]) {
    for (key, Block { cid, data }) in blocks {
        assert_eq!(packs.read(key).unwrap().as_ref(), Some(data), "{cid}");
    }
}

/// Writes blocks and returns the size of the new ones.
fn write(packs: &Packs, blocks: &[KeyedBlock]) -> Result<u64, StoreError> {
    packs.write(blocks)
}

fn forget(packs: &Packs, blocks: &[KeyedBlock]) {
    for (key, Block { cid, .. }) in blocks {
        let at = packs.find(key).unwrap().unwrap();
        assert!(packs.remove(at.pack, &at.block(*key, *cid)));
    }
}

#[test]
fn blocks_persist_and_last_pack_is_continued() {
    let dir = tempfile::tempdir().unwrap();
    let all = blocks(6, 1000);
    let packs = load(dir.path());
    assert_eq!(write(&packs, &all[..4]), Ok(4000));
    assert_eq!(
        write(&packs, &all[2..5]),
        Ok(1000),
        "two of the blocks exist"
    );
    has(&packs, &all[..5]);
    drop(packs);

    let packs = load(dir.path());
    assert_eq!(packs.block_bytes(), 5000);
    assert_eq!(write(&packs, &all), Ok(1000));
    assert_eq!(files(&dir).len(), 1);
    has(&load(dir.path()), &all);
    let listed = packs.blocks_of(1).unwrap();
    let listed: Vec<Cid> = listed.into_iter().map(|b| b.cid).collect();
    assert_eq!(listed, all.iter().map(|b| b.1.cid).collect::<Vec<_>>());
}

/// Size of a block, of which 256 fill a pack.
const LEN: usize = 64 * 1024;
const _: () = assert!(PACK_BYTES == 256 * LEN as u64);

/// Returns blocks for one pack and a part of the next one.
fn more_than_a_pack() -> Vec<KeyedBlock> {
    let mut all = blocks(250, LEN);
    all.extend(blocks(26, LEN - 1));
    all
}

fn filled(dir: &TempDir, all: &[KeyedBlock]) -> Packs {
    let packs = load(dir.path());
    for batch in all.chunks(32) {
        write(&packs, batch).unwrap();
    }
    assert_eq!(files(dir).len(), 2);
    packs
}

#[test]
fn removals_persist_while_pack_footer_is_intact() {
    let (dir, all) = (tempfile::tempdir().unwrap(), more_than_a_pack());
    let packs = filled(&dir, &all);
    forget(&packs, &all[..10]);
    packs.compact_if_needed(1).unwrap();
    assert_eq!(
        files(&dir).len(),
        2,
        "ten removed blocks do not cause a compaction"
    );
    let packs = load(dir.path());
    assert_eq!(packs.read(&all[0].0).unwrap(), None);
    has(&packs, &all[10..]);
    // Without a footer, the removed blocks exist again.
    let path = packs.path(1);
    let pack = fs::read(&path).unwrap();
    fs::write(&path, &pack[..pack.len() - 1]).unwrap();
    has(&load(dir.path()), &all);
    assert_eq!(
        fs::read(&path).unwrap()[..pack.len() - 1],
        pack[..pack.len() - 1]
    );
    has(&load(dir.path()), &all);
}

#[test]
fn pack_is_compacted_after_quarter_is_removed() {
    let (dir, all) = (tempfile::tempdir().unwrap(), more_than_a_pack());
    let packs = filled(&dir, &all);
    let (gone, rest) = all.split_at(70);
    let before = bytes(&dir);
    forget(&packs, gone);
    packs.compact_if_needed(1).unwrap();
    assert!(!files(&dir).contains(&packs.path(1)));
    assert!(bytes(&dir) < before - 69 * LEN as u64);
    has(&packs, rest);
    let packs = load(dir.path());
    has(&packs, rest);
    assert_eq!(packs.read(&gone[0].0).unwrap(), None);
    // The last pack is removed with its last block.
    forget(&packs, rest);
    for number in packs.numbers() {
        packs.compact_if_needed(number).unwrap();
    }
    assert!(files(&dir).is_empty());
    write(&packs, gone).unwrap();
    has(&packs, gone);
}

#[test]
fn truncated_pack_keeps_blocks_before_cut() {
    let dir = tempfile::tempdir().unwrap();
    let all = blocks(3, 60);
    write(&load(dir.path()), &all).unwrap();
    let path = files(&dir).remove(0);
    let whole = fs::read(&path).unwrap();
    let record = whole.len() / 3;
    for cut in 0..whole.len() {
        fs::write(&path, &whole[..cut]).unwrap();
        let packs = load(dir.path());
        has(&packs, &all[..cut / record]);
        let more = &all[cut / record..];
        assert!(more.iter().all(|b| packs.lacks(&b.0)));
        write(&packs, &all).unwrap();
        has(&packs, &all);
        has(&load(dir.path()), &all);
        for file in files(&dir) {
            fs::remove_file(file).unwrap();
        }
    }
}

#[test]
fn blocks_of_shortened_pack_are_stored_again() {
    for remaining in [Some(PACK_BYTES as usize / 2), Some(0), None] {
        let (dir, all) = (tempfile::tempdir().unwrap(), more_than_a_pack());
        let packs = filled(&dir, &all);
        let path = packs.path(1);
        match remaining {
            Some(len) => fs::write(&path, &fs::read(&path).unwrap()[..len]).unwrap(),
            None => fs::remove_file(&path).unwrap(),
        }
        assert!(write(&packs, &all).unwrap() > 0, "{remaining:?}");
        assert!(*packs.damage.reports().borrow() > 0, "{remaining:?}");
        has(&packs, &all);
        has(&load(dir.path()), &all);
    }
}

#[test]
fn blocks_removed_from_open_pack_stay_removed_after_close() {
    let dir = tempfile::tempdir().unwrap();
    let all = blocks(20, 100);
    let packs = load(dir.path());
    write(&packs, &all).unwrap();
    forget(&packs, &all[..2]);
    packs.close().unwrap();
    let again = load(dir.path());
    assert_eq!(again.read(&all[0].0).unwrap(), None);
    assert_eq!(again.block_bytes(), packs.block_bytes());
    has(&again, &all[2..]);
}

#[test]
fn blocks_collected_from_open_pack_stay_removed_after_crash() {
    for (len, expected_files) in [(1000, 1), (LEN, 2)] {
        let (dir, all) = (tempfile::tempdir().unwrap(), blocks(21, len));
        let packs = load(dir.path());
        write(&packs, &all[..20]).unwrap();
        forget(&packs, &all[..1]);
        packs.compact_if_needed(1).unwrap();
        write(&packs, &all[20..]).unwrap();
        let packs = load(dir.path());
        assert_eq!(packs.read(&all[0].0).unwrap(), None);
        has(&packs, &all[1..]);
        assert_eq!(files(&dir).len(), expected_files);
    }
}

#[test]
fn start_after_stop_reads_only_small_packs() {
    for (len, unread) in [(100, vec![1]), (LEN, vec![])] {
        let dir = tempfile::tempdir().unwrap();
        let packs = load(dir.path());
        write(&packs, &blocks(9, len)).unwrap();
        packs.close().unwrap();
        assert_eq!(load(dir.path()).list(), Ok(unread));
        has(&load(dir.path()), &blocks(9, len));
    }
}

#[test]
fn blocks_do_not_go_to_a_replaced_file() {
    let (dir, all) = (tempfile::tempdir().unwrap(), blocks(6, 100));
    let packs = load(dir.path());
    write(&packs, &all[..3]).unwrap();
    fs::copy(packs.path(1), dir.path().join("copy")).unwrap();
    fs::rename(dir.path().join("copy"), packs.path(1)).unwrap();
    write(&packs, &all[3..]).unwrap();
    has(&packs, &all);
    has(&load(dir.path()), &all);
}

#[test]
fn replacement_hides_its_bad_record_after_a_crash() {
    let (dir, all) = (tempfile::tempdir().unwrap(), blocks(9, LEN));
    let packs = load(dir.path());
    write(&packs, &all[..1]).unwrap();
    // As after a failed write, the first pack stays without a footer.
    packs.take_open(1);
    write(&packs, &all).unwrap();
    packs.close().unwrap();
    let packs = load(dir.path());
    let bad = packs.find(&all[8].0).unwrap().unwrap();
    packs.replace(bad, all[8].0, all[8].1.clone()).unwrap();
    assert!(load(dir.path()).find(&all[8].0).unwrap() > Some(bad));
}

#[test]
fn failed_replacement_keeps_the_record() {
    let (dir, all) = (tempfile::tempdir().unwrap(), blocks(1, 100));
    let (env, broken) = env_with_failing_disk();
    let packs = load_on(env.disk, dir.path());
    write(&packs, &all).unwrap();
    let old = packs.find(&all[0].0).unwrap().unwrap();
    broken.store(true, Ordering::SeqCst);
    packs.replace(old, all[0].0, all[0].1.clone()).unwrap_err();
    broken.store(false, Ordering::SeqCst);
    packs.compact_all().unwrap();
    has(&load(dir.path()), &all);
}

#[test]
fn disk_failure_loses_no_acknowledged_block() {
    let dir = tempfile::tempdir().unwrap();
    let (env, broken) = env_with_failing_disk();
    let packs = load_on(env.disk, dir.path());
    let all = blocks(9, 500);
    write(&packs, &all[..3]).unwrap();
    broken.store(true, Ordering::SeqCst);
    for _ in 0..5 {
        assert!(matches!(
            write(&packs, &all[3..6]),
            Err(StoreError::Io { .. })
        ));
    }
    assert_eq!(files(&dir).len(), 1, "no empty packs remain");
    broken.store(false, Ordering::SeqCst);
    write(&packs, &all[6..]).unwrap();
    has(&packs, &all[..3]);
    assert_eq!(packs.find(&all[3].0), Ok(None));
    write(&packs, &all).unwrap();
    has(&load(dir.path()), &all);
}

#[test]
fn failed_compaction_succeeds_after_disk_recovers() {
    let dir = tempfile::tempdir().unwrap();
    let (env, broken) = env_with_failing_disk();
    let packs = load_on(env.disk, dir.path());
    let all = blocks(9, 500);
    write(&packs, &all).unwrap();
    forget(&packs, &all[..5]);
    broken.store(true, Ordering::SeqCst);
    packs.compact_if_needed(1).unwrap_err();
    packs.compact_all().unwrap_err();
    has(&packs, &all[5..]);
    broken.store(false, Ordering::SeqCst);
    packs.compact_all().unwrap();
    has(&packs, &all[5..]);
    assert!(bytes(&dir) < 5 * 600);
    has(&load(dir.path()), &all[5..]);
}

#[test]
fn corrupt_header_costs_only_its_block() {
    let dir = tempfile::tempdir().unwrap();
    let all = blocks(20, 100);
    write(&load(dir.path()), &all).unwrap();
    let path = files(&dir).remove(0);
    let records = fs::read(&path).unwrap();
    let record_bytes = records.len() / 20;
    for bit in 0..(record_bytes - 100) * 8 {
        let mut pack = records.clone();
        pack[3 * record_bytes + bit / 8] ^= 1 << (bit % 8);
        fs::write(&path, &pack).unwrap();
        has(&load(dir.path()), &[&all[..3], &all[4..]].concat());
    }
}

#[test]
fn damaged_pack_keeps_blocks_before_damage() {
    let dir = tempfile::tempdir().unwrap();
    let all = blocks(20, 100);
    let packs = load(dir.path());
    write(&packs, &all).unwrap();
    let path = files(&dir).remove(0);
    let records = fs::read(&path).unwrap();
    let found = read_pack(&*packs.disk.open(&path, OpenMode::Read).unwrap()).unwrap();
    let closed = [records.clone(), footer(&found.entries).unwrap()].concat();
    let mut rng = StdRng::seed_from_u64(7);
    for round in 0..400 {
        let mut pack = if round % 2 == 0 {
            records.clone()
        } else {
            closed.clone()
        };
        let at = rng.random_range(0..pack.len());
        match rng.random_range(0..3) {
            0 => pack[at] ^= 1 << rng.random_range(0..8),
            1 => pack.truncate(at),
            _ => pack[at..].fill(rng.random()),
        }
        fs::write(&path, &pack).unwrap();
        let packs = load(dir.path());
        // All blocks before the damage are valid.
        has(&packs, &all[..(at / (records.len() / 20)).min(20)]);
        for (key, Block { cid, .. }) in &all {
            // The store verifies the data. Here, only its length is limited.
            let data = packs.read(key).unwrap();
            assert!(data.is_none_or(|d| d.len() <= 100), "{cid}");
        }
        write(&packs, &all).unwrap();
        for file in files(&dir) {
            fs::remove_file(file).unwrap();
        }
    }
}

fn numbered(numbers: std::ops::Range<u32>) -> Vec<KeyedBlock> {
    numbers.map(|n| block(n.to_be_bytes().into())).collect()
}

#[test]
fn merges_keep_blocks_and_drop_ended_entries() {
    let (dir, all) = (tempfile::tempdir().unwrap(), numbered(0..90_000));
    let packs = load(dir.path());
    let save = || {
        packs.save_checkpoint(&mut packs.files.lock()).unwrap();
        while packs.upkeep() {}
        Vec::from_iter(
            packs
                .index
                .read()
                .segments
                .iter()
                .map(|segment| segment.len),
        )
    };
    for part in all.chunks(10_000) {
        write(&packs, part).unwrap();
        assert!(save().len() <= 4);
    }
    assert_eq!(save(), [90_000]);
    has(&packs, &all);
    forget(&packs, &all[..60_000]);
    packs.compact_all().unwrap();
    assert_eq!(save(), [30_000]);
    assert_eq!(fs::read_dir(&packs.index_dir).unwrap().count(), 2);
    let packs = load(dir.path());
    assert!(packs.index.read().recent.len() < PACK_RECORDS_MAX);
    has(&packs, &all[60_000..]);
    assert!(
        all[..60_000]
            .iter()
            .all(|(key, _)| packs.find(key) == Ok(None))
    );
}

#[test]
fn start_merges_only_after_many_short_runs() {
    let dir = tempfile::tempdir().unwrap();
    let all = numbered(0..START_SEGMENTS_MAX as u32 + 1);
    let start = |segments: usize| {
        let packs = load(dir.path());
        while packs.upkeep() {}
        assert_eq!(packs.index.read().segments.len(), segments);
        packs
    };
    for (stops, part) in all.chunks(1).enumerate() {
        let packs = start(stops);
        write(&packs, part).unwrap();
        packs.seal_if(|_| true);
        packs.close().unwrap();
    }
    has(&start(1), &all);
}

#[test]
fn blocks_collected_after_checkpoint_stay_removed_after_crashes() {
    let (dir, all) = (tempfile::tempdir().unwrap(), numbered(0..20_000));
    let packs = load(dir.path());
    write(&packs, &all).unwrap();
    packs.close().unwrap();
    forget(&packs, &all[..3]);
    packs.compact_if_needed(1).unwrap();
    for is_saved in [false, false, true] {
        if is_saved {
            load(dir.path()).close().unwrap();
        }
        let packs = load(dir.path());
        assert_eq!(packs.find(&all[0].0), Ok(None));
        assert_eq!(packs.has_outdated_checkpoint(), !is_saved);
        assert!(!packs.index.read().segments.is_empty() && packs.damage.is_resolved());
        has(&packs, &all[3..]);
    }
}

#[test]
fn block_removed_after_checkpoint_is_stored_again() {
    let (dir, all) = (tempfile::tempdir().unwrap(), numbered(0..9000));
    let packs = load(dir.path());
    write(&packs, &all).unwrap();
    packs.close().unwrap();
    let checkpoint = packs.index_dir.join("checkpoint");
    let saved = fs::read(&checkpoint).unwrap();
    forget(&packs, &all[..3]);
    packs.compact_if_needed(1).unwrap();
    fs::write(checkpoint, saved).unwrap();
    let packs = load(dir.path());
    assert_eq!(packs.changed(), Ok(vec![1]));
    assert_eq!(write(&packs, &all), Ok(12));
    assert!(packs.damage.is_resolved());
    fs::remove_dir_all(&packs.index_dir).unwrap();
    has(&load(dir.path()), &all);
}

#[test]
fn hashing_finds_leaves_of_earlier_format_and_bad_blocks() {
    use ipfs_cluster_protocol::time::Timestamp;
    let (dir, leaf) = (
        tempfile::tempdir().unwrap(),
        [block(b"\x0a\x04leaf".to_vec())],
    );
    let packs = load(dir.path());
    write(&packs, &leaf).unwrap();
    let mut open = packs.take_open(1).unwrap();
    open.entries[0].is_leaf = false;
    packs.seal_open(open);
    let packs = load(dir.path());
    let found = || {
        packs
            .find(&leaf[0].0)
            .unwrap()
            .map(|at| (at.is_leaf, at.hashed_at))
    };
    assert_eq!(found(), Some((false, None)));
    packs.end_hashing(
        packs.hash(packs.begin_hashing(1).unwrap()).unwrap(),
        Timestamp(7),
    );
    assert_eq!(found(), Some((true, Some(Timestamp(7)))));
    ipfs_cluster_tests::corrupt::flip_stored_bit(dir.path(), b"leaf");
    assert!(packs.hash(packs.begin_hashing(1).unwrap()).is_none());
    assert_eq!(found(), Some((true, None)));
}

#[test]
fn stored_pack_does_not_pass_for_the_footer() {
    let (dir, other, all) = (
        tempfile::tempdir().unwrap(),
        tempfile::tempdir().unwrap(),
        numbered(0..6),
    );
    let inner = load(other.path());
    write(&inner, &all[..3]).unwrap();
    inner.seal_open(inner.take_open(1).unwrap());
    let (packs, stored) = (
        load(dir.path()),
        [&all[3..], &[block(fs::read(inner.path(1)).unwrap())]].concat(),
    );
    write(&packs, &stored).unwrap();
    has(&load(dir.path()), &stored);
    // Earlier formats, and a crash before the true footer.
    fs::write(
        packs.path(1),
        &fs::read(packs.path(1)).unwrap()[..packs.pack(1).unwrap().end as usize],
    )
    .unwrap();
    has(&load(dir.path()), &stored);
}

#[test]
fn unread_pack_prevents_collections() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("00000001")).unwrap();
    let packs = load(dir.path());
    assert!(packs.read_all_packs().is_err());
    fs::remove_dir(packs.path(1)).unwrap();
    assert_eq!(packs.read_all_packs(), Ok(()));
}
