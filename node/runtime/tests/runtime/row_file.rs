//! Rows in a file survive a restart, and a disk failure.

use std::io::{self, ErrorKind};

use ipfs_cluster_runtime::{
    database::{FileRow, RowFile},
    env::real,
};
use ipfs_cluster_tests::stubs::failing_disk::env_with_failing_disk;

const CACHE_BYTES: usize = 1 << 20;

fn rows(rows: &[(&str, &str)]) -> Vec<FileRow> {
    let rows = rows.iter();
    rows.map(|(key, value)| (key.as_bytes().to_vec(), value.as_bytes().to_vec()))
        .collect()
}

fn write(file: &RowFile, changes: &[(&str, Option<&str>)]) -> io::Result<()> {
    let changes = changes.iter();
    file.write(changes.map(|(key, value)| (key.as_bytes(), value.map(|v| v.into()))))
}

#[test]
fn rows_survive_reopening_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("rows");
    let open = || RowFile::open(real::env().disk, path.clone(), CACHE_BYTES).unwrap();
    let file = open();
    assert_eq!(
        (file.len().unwrap(), file.page(None, 9).unwrap()),
        (0, vec![])
    );
    assert_eq!(file.get(&["a"]).unwrap(), [None]);
    write(
        &file,
        &[("b", Some("2")), ("a", Some("1")), ("c", Some(""))],
    )
    .unwrap();
    write(&file, &[("b", None), ("d", Some("4"))]).unwrap();
    drop(file);
    let file = open();
    assert_eq!(file.len().unwrap(), 3);
    assert_eq!(file.get(&["b", "d"]).unwrap(), [None, Some(b"4".to_vec())]);
    assert_eq!(file.page(None, 2).unwrap(), rows(&[("a", "1"), ("c", "")]));
    assert_eq!(file.page(Some(b"c"), 2).unwrap(), rows(&[("d", "4")]));
    file.close();
    assert_eq!(file.len().unwrap_err().kind(), ErrorKind::NotConnected);
}

#[test]
fn link_to_absent_disk_is_no_new_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("rows");
    std::os::unix::fs::symlink(dir.path().join("absent/rows"), &path).unwrap();
    let opened = RowFile::open(real::env().disk, path.clone(), CACHE_BYTES);
    let error = opened.unwrap_err();
    assert!(error.to_string().contains("mount the disk"), "{error}");
    assert!(error.kind() == ErrorKind::NotFound && path.is_symlink());
}

#[test]
fn file_is_usable_after_disk_failure() {
    let dir = tempfile::tempdir().unwrap();
    let (env, failing) = env_with_failing_disk();
    let file = RowFile::open(env.disk, dir.path().join("rows"), CACHE_BYTES).unwrap();
    write(&file, &[("a", Some("1"))]).unwrap();
    failing.store(true, std::sync::atomic::Ordering::SeqCst);
    write(&file, &[("b", Some("2"))]).unwrap_err();
    failing.store(false, std::sync::atomic::Ordering::SeqCst);
    assert_eq!(file.page(None, 9).unwrap(), rows(&[("a", "1")]));
    write(&file, &[("c", Some("3"))]).unwrap();
    assert_eq!(file.len().unwrap(), 2);
}
