//! Compares the responses of Kubo and of the embedded node for the rare forms of UnixFS, and on a new
//! node.

use std::{
    ffi::OsStr,
    fs::{self, File, Permissions},
    os::unix::{
        ffi::OsStrExt,
        fs::{PermissionsExt, symlink},
    },
    path::Path,
    time::{Duration, UNIX_EPOCH},
};

use ipfs_cluster_tests::{Cluster, Setup, http};
use serde_json::Value;
use tempfile::TempDir;

use crate::{kubo::KuboDaemon, run_test};

const EMPTY_DIRECTORY: &str = "/ipfs/QmUNLLsPACCz1vLxQVkXqqLX5R1X345qqfHbsf67hvA3Nn";
/// Options of `ipfs add` for each form of the tree.
const FORMS: [&str; 4] = [
    "--cid-version=0",
    "--cid-version=1",
    "--preserve-mode --preserve-mtime",
    "--max-directory-links=4 --max-hamt-fanout=8",
];
const PATHS: [&str; 7] = [
    "", "/empty", "/void", "/link", "/setuid", "/large", "/sticky",
];
/// Commands that read a path.
const READS: [&str; 12] = [
    "block/get?",
    "block/stat?",
    "cat?",
    "dag/get?",
    "dag/resolve?",
    "dag/export?",
    "files/stat?",
    "ls?",
    "ls?resolve-type=false&size=false&",
    "refs?",
    "refs?recursive=true&unique=true&",
    "resolve?",
];

fn tree() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join("tree").join(name);
    for name in ["void", "sticky"] {
        fs::create_dir_all(path(name)).unwrap();
    }
    for (name, size) in [
        ("empty", 0),
        ("setuid", 1),
        ("large", 300_000),
        ("sticky/a", 2),
    ] {
        fs::write(path(name), vec![b'x'; size]).unwrap();
    }
    symlink("large", path("link")).unwrap();
    for (name, mode) in [("setuid", 0o4755), ("sticky", 0o1777)] {
        fs::set_permissions(path(name), Permissions::from_mode(mode)).unwrap();
    }
    let file = File::open(path("large")).unwrap();
    file.set_modified(UNIX_EPOCH + Duration::new(5, 6)).unwrap();

    let latin1 = |name: &[u8]| dir.path().join(OsStr::from_bytes(name));
    fs::create_dir(latin1(b"latin1")).unwrap();
    fs::write(latin1(b"latin1/\xe8"), "1").unwrap();
    fs::write(latin1(b"latin1/\xe9"), "2").unwrap();
    symlink(OsStr::from_bytes(b"\xe9"), latin1(b"latin1/link")).unwrap();
    dir
}

/// Runs `ipfs` against a port, and returns its output.
fn ipfs(kubo: &KuboDaemon, port: u16, line: &str, path: &Path) -> String {
    let api = format!("--api=/ip4/127.0.0.1/tcp/{port}");
    let arguments = [&*api].into_iter().chain(line.split(' '));
    kubo.run(&Vec::from_iter(arguments.chain(path.to_str())))
}

/// Returns the lines of a response, or `None` for a failure. JSON is independent of its formatting.
async fn call(port: u16, command: &str) -> Option<Vec<Value>> {
    let response = http::request(port, "POST", &format!("/api/v0/{command}")).await;
    let response = response.ok().filter(|response| response.status == 200)?;
    let text = String::from_utf8_lossy(&response.body);
    let line = |line: &str| serde_json::from_str(line).unwrap_or_else(|_| line.into());
    Some(text.lines().map(line).collect())
}

/// Returns the commands whose responses differ.
async fn compare(ports: [u16; 2], commands: impl Iterator<Item = String>) -> Vec<String> {
    let mut differences = Vec::new();
    for command in commands {
        let (kubo, ours) = (
            call(ports[0], &command).await,
            call(ports[1], &command).await,
        );
        if kubo != ours {
            let [kubo, ours] = [kubo, ours].map(|lines| Value::from(lines).to_string());
            differences.push(format!("{command}\nKubo: {kubo:.1500}\nours: {ours:.1500}"));
        }
    }
    differences
}

fn reads(path: &str) -> impl Iterator<Item = String> {
    READS
        .iter()
        .map(move |read| format!("{read}offline=true&arg={path}"))
}

pub(crate) fn compare_responses() {
    let (kubo, files) = (KuboDaemon::offline(), tree());
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let ports = [kubo.api_port(), peer.proxy_port()];
        let mut differences = compare(ports, reads(EMPTY_DIRECTORY)).await;
        differences.extend(compare(ports, reads("/ipfs/bafkqaaa")).await);
        for form in FORMS {
            let add = format!("add -rQ {form}");
            let roots = ports.map(|port| ipfs(&kubo, port, &add, &files.path().join("tree")));
            assert_eq!(roots[0], roots[1], "{form}");
            for path in PATHS {
                let path = format!("/ipfs/{}{path}", roots[0]);
                differences.extend(compare(ports, reads(&path)).await);
            }
        }
        let latin1 = files.path().join("latin1");
        let expected = ipfs(&kubo, ports[0], "add -rQ", &latin1);
        for option in ["--local", "--only-hash"] {
            let added = peer.ctl(&["add", "-rQ", option, latin1.to_str().unwrap()]);
            assert_eq!(added.1.trim(), expected, "{option}");
        }
        assert!(differences.is_empty(), "{}", differences.join("\n\n"));
    });
}

/// Compares directories around the limit of a block, which 4,519 of these files fill.
pub(crate) fn compare_profile() {
    let (kubo, dir) = (KuboDaemon::offline(), tempfile::tempdir().unwrap());
    kubo.run(&["config", "profile", "apply", "unixfs-v1-2025"]);
    run_test(async {
        let setup = Setup::with_peers(1).with_env("CLUSTER_IPFSAPI_CIDPROFILE", "unixfs-v1-2025");
        let cluster = Cluster::start(setup).await;
        let (peer, path) = (&cluster.peers[0], dir.path().to_str().unwrap());
        let mut is_sharded = Vec::new();
        for (files, bytes) in [(4519, 1), (4520, 1), (4520, 3 << 20)] {
            (0..files)
                .for_each(|n| fs::write(dir.path().join(format!("file-{n:05}.txt")), "x").unwrap());
            fs::write(dir.path().join("file-00000.txt"), vec![7; bytes]).unwrap();
            let expected = ipfs(&kubo, kubo.api_port(), "add -rQ", dir.path());
            assert_eq!(
                ipfs(&kubo, peer.proxy_port(), "add -rQ", dir.path()),
                expected
            );
            for options in [&[][..], &["--only-hash", "--cid-profile=unixfs-v1-2025"]] {
                let added = peer.ctl(&[&["add", "-rQ", path], options].concat());
                assert_eq!(
                    added.1.trim(),
                    expected,
                    "{files} files, {options:?}: {}",
                    added.2
                );
            }
            is_sharded.push(kubo.run(&["refs", &expected]).lines().count() < files);
        }
        assert_eq!(is_sharded, [false, true, true]);
        let legacy = peer.ctl(&["add", "-rQ", "--cid-profile=unixfs-v0-2015", path]);
        assert!(legacy.1.starts_with("Qm"), "{legacy:?}");
    });
}
