use ipfs_cluster_protocol::pin::PinMode;
use ipfs_cluster_runtime::env::real;
use ipfs_cluster_tests::stubs::cid;
use tempfile::TempDir;

use super::*;

/// Limits that a few pins reach.
const SMALL: Limits = Limits {
    flushed_changes: 50,
    recent_changes: 200,
    journal_part_bytes: 10_000,
};

fn pinned(mode: PinMode, name: &str) -> PinRecord {
    PinRecord {
        mode,
        name: name.into(),
        links_only: false,
    }
}

async fn open(dir: &TempDir, limits: Limits) -> PinStore {
    let (lock, env) = (DirectoryLock(Arc::new(())), real::env());
    let opened = PinStore::open_with(limits, dir.path(), lock, WrittenBytes::default(), &env);
    opened.await.unwrap()
}

/// Returns all pins, in pages of `n`.
async fn list(pins: &PinStore, n: usize) -> Vec<(Cid, PinRecord)> {
    let (mut found, mut after) = (vec![], None);
    loop {
        let page = pins.page(after, n).await.unwrap();
        found.extend(page.pins);
        match page.next {
            Some(next) => after = Some(next),
            None => return found,
        }
    }
}

/// Moves all changes to the file.
async fn flush(pins: &PinStore) {
    while pins.0.recent.lock().len() > 0 {
        let state = pins.0.clone();
        let flushed = pins.0.file_executor.run(move || state.flush());
        flushed.await.unwrap().unwrap();
    }
    pins.0.journal_executor.run(|| ()).await.unwrap();
}

#[tokio::test]
async fn pins_survive_restart() {
    let dir = tempfile::tempdir().unwrap();
    let pins = open(&dir, LIMITS).await;
    let (a, b) = (pinned(PinMode::Recursive, "ä"), pinned(PinMode::Direct, ""));
    assert_eq!(pins.set(cid(1), Some(a.clone())).await.unwrap(), None);
    assert_eq!(pins.set(cid(2), Some(b.clone())).await.unwrap(), None);
    let replaced = pins.set(cid(2), Some(a.clone())).await.unwrap();
    assert_eq!(replaced, Some(b));
    pins.set(cid(3), Some(a.clone())).await.unwrap();
    let removed = pins.set(cid(3), None).await.unwrap();
    assert_eq!(removed, Some(a.clone()));
    assert_eq!(pins.set(cid(3), None).await.unwrap(), None);
    pins.close().await;
    let closed = pins.set(cid(4), Some(a.clone())).await;
    assert_eq!(closed, Err(StoreError::Closed));
    for _ in 0..3 {
        let pins = open(&dir, LIMITS).await;
        let found = pins.get_all(vec![cid(2), cid(3), cid(1)]).await.unwrap();
        assert_eq!(found, [Some(a.clone()), None, Some(a.clone())]);
        assert_eq!(
            list(&pins, 1).await,
            [(cid(1), a.clone()), (cid(2), a.clone())]
        );
        flush(&pins).await;
        assert_eq!(pins.len(), 2);
        pins.close().await;
    }
}

#[tokio::test]
async fn changes_move_to_file_while_pins_are_listed() {
    let dir = tempfile::tempdir().unwrap();
    let pins = open(&dir, SMALL).await;
    let mut expected = BTreeMap::new();
    for round in 0..20 {
        let name = round.to_string();
        let changes = (0..100).map(|n| {
            let n = (n * 7 + round * 31) % 500;
            let pin = (n % 3 != round % 3).then(|| pinned(PinMode::Direct, &name));
            (cid(n), pin)
        });
        for (cid, pin) in changes.clone() {
            expected.insert(cid, pin);
        }
        pins.wait_for_capacity().await.unwrap();
        let written = changes.map(|(cid, pin)| pins.set(cid, pin));
        futures::future::try_join_all(written).await.unwrap();
        let live = expected.iter();
        let live: Vec<_> = live
            .filter_map(|(cid, pin)| Some((*cid, pin.clone()?)))
            .collect();
        assert_eq!(pins.len(), live.len());
        assert!(list(&pins, 7 + round as usize).await == live, "{round}");
    }
    flush(&pins).await;
    let journal = std::fs::metadata(dir.path().join("pins")).unwrap();
    assert_eq!(journal.len(), 0);
    pins.close().await;
    let live = expected.values().filter(|pin| pin.is_some()).count();
    assert_eq!(list(&open(&dir, SMALL).await, 1000).await.len(), live);
}

#[tokio::test]
async fn journals_of_earlier_versions_are_read() {
    let journals: [(&[u8], _); 2] = [
        (
            include_bytes!("../../../tests/fixtures/pins-format-1"),
            "file 1",
        ),
        (
            include_bytes!("../../../tests/fixtures/pins-format-2"),
            "file 3",
        ),
    ];
    for (journal, only_here) in journals {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("pins"), journal).unwrap();
        let pins = open(&dir, LIMITS).await;
        flush(&pins).await;
        let found = list(&pins, 100).await.into_iter();
        let found = found.inspect(|(_, pin)| assert_eq!(pin.mode, PinMode::Recursive));
        let mut names: Vec<String> = found.map(|(_, pin)| pin.name).collect();
        names.sort();
        let mut expected = [
            "dir", "file 0", "file 2", "file 4", "file 5", "hamt", "trickle", only_here,
        ];
        expected.sort_unstable();
        assert_eq!(names, expected);
    }
}

#[tokio::test]
async fn large_earlier_journal_moves_to_file_despite_crash() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("pins");
    let mut journal =
        Journal::open(real::env().disk, path.clone(), WrittenBytes::default()).unwrap();
    let change = |n, name: &str| PinChange(cid(n), Some(pinned(PinMode::Recursive, name)));
    for name in ["old", "new"] {
        let changes: Vec<_> = (0..2000).map(|n| change(n << 20, name)).collect();
        changes.chunks(CHANGES_PER_FRAME).for_each(|changes| {
            journal.append(changes).unwrap();
        });
    }
    journal.append(&[PinChange(cid(0), None)]).unwrap();
    drop(journal);
    let bytes = std::fs::read(&path).unwrap();
    for _ in 0..2 {
        // A crash before the end of the migration leaves the journal unchanged.
        std::fs::write(&path, &bytes).unwrap();
        let pins = open(&dir, SMALL).await;
        let found = list(&pins, 1000).await;
        assert!(found.len() == 1999 && found.iter().all(|(_, pin)| pin.name == "new"));
        assert_eq!(pins.len(), 1999);
        assert_eq!(std::fs::metadata(&path).unwrap().len(), 0);
        pins.close().await;
    }
}

/// Prints the times for moving a large earlier journal, for a restart and for new pins.
#[tokio::test]
#[ignore = "measures two million pins"]
async fn measure_large_number_of_pins() {
    const PINS: u32 = 2_000_000;
    let dir = tempfile::tempdir().unwrap();
    let mut journal = Journal::open(
        real::env().disk,
        dir.path().join("pins"),
        WrittenBytes::default(),
    )
    .unwrap();
    let change = |n: u32| {
        let scattered = n.wrapping_mul(0x9e37_79b1);
        PinChange(cid(scattered), Some(pinned(PinMode::Recursive, "name")))
    };
    let changes: Vec<_> = (0..PINS).map(change).collect();
    journal.replace(&changes).unwrap();
    println!("journal: {} MB", journal.len() >> 20);
    drop((journal, changes));
    let begun = std::time::Instant::now();
    let pins = open(&dir, LIMITS).await;
    assert_eq!(list(&pins, 1024).await.len(), PINS as usize);
    println!("first start and list: {:?}", begun.elapsed());
    pins.close().await;
    let begun = std::time::Instant::now();
    let pins = open(&dir, LIMITS).await;
    println!("start: {:?}", begun.elapsed());
    let new = |n: u32| pins.set(cid(n), Some(pinned(PinMode::Direct, "new")));
    let begun = std::time::Instant::now();
    for n in 0..100 {
        new(n).await.unwrap();
    }
    println!("100 pins, one by one: {:?}", begun.elapsed());
    let begun = std::time::Instant::now();
    futures::future::try_join_all((100..50_000).map(new))
        .await
        .unwrap();
    println!("50,000 concurrent pins: {:?}", begun.elapsed());
}
