//! Waits for conditions and generates unique content.

use std::{
    collections::BTreeMap,
    fmt, fs,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use bytes::Bytes;
use ipfs_cluster_protocol::content::{Block, DagRoot, file::FileBuilder, options::ImportOptions};
use ipfs_cluster_runtime::env::real;
use rand::RngCore;
use serde::Deserialize;
use serde_json::Value;

/// Returns the root directory of the repository.
pub fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// Returns a file in `tests/fixtures/tls`.
pub fn tls_fixture(name: &str) -> PathBuf {
    repository().join("tests/fixtures/tls").join(name)
}

/// Data of a cluster that an earlier version has written.
#[derive(Debug, Deserialize)]
pub struct StoredPeers {
    pub secret: String,
    /// Attributes of the pins.
    pub pins: Vec<BTreeMap<String, Value>>,
    /// SHA-256 of the files by CID.
    pub files: BTreeMap<String, String>,
    pub directories: Vec<String>,
    /// IDs of the requests in the Pinning Service API.
    pub requests: Vec<String>,
    pub has_token: bool,
}

/// Extracts the directories `c0` to `c2` of three peers, as a commit has written them.
pub fn extract_stored_peers(commit: &str, dir: &Path) -> StoredPeers {
    let archive = repository().join(format!("tests/fixtures/stored/{commit}.tar.gz"));
    let mut tar = Command::new("tar");
    tar.arg("-C").arg(dir).arg("-xzf").arg(archive);
    assert!(
        tar.status().unwrap().success(),
        "failed to extract {commit}"
    );
    serde_json::from_slice(&fs::read(dir.join("expected.json")).unwrap()).unwrap()
}

/// Raises the limit of open files, which all tests of a process share. The default of macOS is 256.
pub fn raise_open_file_limit() {
    if let Err(error) = real::raise_open_file_limit() {
        eprintln!("failed to raise limit of open files: {error}");
    }
}

/// Runs an asynchronous test.
pub fn run_test(test: impl Future<Output = ()>) {
    // On Linux, peers inherit the default limit and must raise it themselves.
    if cfg!(not(target_os = "linux")) {
        raise_open_file_limit();
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build();
    runtime.unwrap().block_on(test);
}

/// Returns the number of cores that the tests can use.
pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Returns the memory of a process in bytes. `kind` is `VmRSS` for the current memory, or `VmHWM`
/// for the peak. Requires `/proc`.
pub fn process_memory(pid: u32, kind: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let mut values = status
        .lines()
        .filter_map(|line| line.strip_prefix(kind)?.strip_prefix(':'));
    let value = values.next().unwrap().split_whitespace().next().unwrap();
    value.parse::<u64>().unwrap() * 1024
}

/// Returns the TCP port of a multiaddr.
pub fn tcp_port(address: &str) -> u16 {
    let mut parts = address.split('/').skip_while(|part| *part != "tcp");
    let port = parts.nth(1).and_then(|port| port.parse().ok());
    port.unwrap_or_else(|| panic!("{address} has no port"))
}

/// Interval between two checks of a condition.
const INTERVAL: Duration = Duration::from_millis(50);
/// Interval during long waits. A check often starts a process, which competes with the peers.
const INTERVAL_MAX: Duration = Duration::from_millis(250);

/// Waits until a condition returns `Ok`. Panics with the last error after `limit`.
pub async fn wait_until<F, R, T, E>(what: &str, limit: Duration, mut condition: F) -> T
where
    F: FnMut() -> R,
    R: Future<Output = Result<T, E>>,
    E: fmt::Display,
{
    let start = Instant::now();
    loop {
        let missing = match condition().await {
            Ok(value) => return value,
            Err(missing) => missing,
        };
        assert!(
            start.elapsed() < limit,
            "{what}: not within {limit:?}: {missing}"
        );
        tokio::time::sleep((start.elapsed() / 20).clamp(INTERVAL, INTERVAL_MAX)).await;
    }
}

/// Checks that a condition returns `Ok` during the whole `span`.
pub async fn assert_throughout<F, R, E>(what: &str, span: Duration, mut condition: F)
where
    F: FnMut() -> R,
    R: Future<Output = Result<(), E>>,
    E: fmt::Display,
{
    let start = Instant::now();
    while start.elapsed() < span {
        if let Err(seen) = condition().await {
            panic!("{what}: not after {:?}: {seen}", start.elapsed());
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Returns the root and the blocks of a file.
pub fn import_file(data: &Bytes, options: &ImportOptions) -> (DagRoot, Vec<Block>) {
    let mut import = FileBuilder::new(options).unwrap();
    let mut blocks = vec![];
    import.write(data.clone(), &mut blocks);
    let root = import.finish(&mut blocks);
    (root, blocks)
}

pub fn random_bytes(len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    rand::rng().fill_bytes(&mut bytes);
    bytes
}

/// Returns a CID of content that no peer has.
pub fn random_cid() -> String {
    let hash = cid::multihash::Multihash::wrap(0x12, &random_bytes(32)).unwrap();
    cid::Cid::new_v1(0x55, hash).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn wait_until_polls_until_condition_holds() {
        let mut checks = 0;
        let seen = wait_until("three checks", Duration::from_secs(5), || {
            checks += 1;
            std::future::ready(if checks == 3 { Ok(checks) } else { Err(checks) })
        });
        assert_eq!(seen.await, 3);
    }

    #[tokio::test]
    #[should_panic(expected = "response: not within 0ns: pending")]
    async fn wait_until_timeout_reports_last_error() {
        wait_until("response", Duration::ZERO, || async {
            Err::<(), _>("pending")
        })
        .await;
    }

    #[tokio::test]
    #[should_panic(expected = "unchanged: not after")]
    async fn assert_throughout_panics_when_condition_ends() {
        let mut checks = 0;
        assert_throughout("unchanged", Duration::from_secs(60), || {
            checks += 1;
            std::future::ready(if checks < 3 { Ok(()) } else { Err("changed") })
        })
        .await;
    }
}
