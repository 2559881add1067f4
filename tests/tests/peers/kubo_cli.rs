//! Runs the same commands of `ipfs` on Kubo, on the embedded node and on the IPFS proxy. Output and
//! exit code must be equal.

use std::{
    ffi::OsStr, fs, io::Write, os::unix::ffi::OsStrExt, path::Path, process::Stdio, time::Duration,
};

use ipfs_cluster_tests::{Cluster, Setup, wait_until};
use tempfile::TempDir;

use crate::{kubo::KuboDaemon, run_test};

/// Arguments and standard input. `{a}`, `{b}` and `{d}` stand for the CIDs of these files.
type CommandLine = (&'static str, &'static str);

/// The proxy removes the old pin only after the peers have confirmed the new one.
const UPDATE: &str = "pin update {b} {d}";

#[rustfmt::skip]
const COMMANDS: &[CommandLine] = &[
    // Files.
    ("add a b", ""),
    ("add -Q a b", ""),
    ("add -r d e", ""),
    ("add -r -Q d a", ""),
    ("add -r latin1", ""),
    ("add -w a b", ""),
    ("add -r -w d a", ""),
    ("add -r --empty-dirs=false e", ""),
    ("add -n big", ""),
    ("add --hash=blake3 a", ""),
    ("add --hash=blake2b-256 --cid-version=0 a", ""),
    ("add --cid-version=1 big", ""),
    ("add --raw-leaves -s size-1000 a", ""),
    ("add -t --chunker=size-1000 big", ""),
    ("add --inline --inline-limit=8 a", ""),
    ("add --mode=0644 --mtime=5 a", ""),
    ("add --mode=0644 --raw-leaves a", ""),
    ("add --pin=false --pin-name=x a", ""),
    ("add", "from standard input"),
    ("add -w --stdin-name=name", "from standard input"),
    ("--cid-base=base32 add a", ""),
    ("cat {a} {b}", ""),
    ("cat -o 1 -l 2 {a} {b}", ""),
    ("cat -o 3 {a} {b}", ""),
    ("cat", "{a}\n/ipfs/{d}/sub/c\n"),
    ("cat {d}", ""),
    ("cat {d}/missing", ""),
    ("ls {d}", ""),
    ("ls {d} {d}/sub", ""),
    ("ls -s {d}", ""),
    ("ls --size=false --resolve-type=false {d}", ""),
    ("ls", "{d}\n{d}/sub\n"),
    ("--upgrade-cidv0-in-output ls {d}", ""),
    ("refs {d}", ""),
    ("refs -r {d} {a}", ""),
    ("refs -r -u {d} {d}/sub", ""),
    ("refs -r --max-depth=2 -e {d}", ""),
    ("refs --format=<linkname> {d}", ""),
    ("refs -r", "{d}\n{d}/sub\n"),
    ("resolve {d}/sub", ""),
    ("resolve /ipfs/{d}/sub/c", ""),
    // Blocks and DAGs.
    ("block put a b", ""),
    ("block put --format=v0 a", ""),
    ("block put --format=protobuf a", ""),
    ("block put --format=v0 --mhtype=sha2-512 a", ""),
    ("block put --cid-codec=dag-cbor --mhlen=20 a", ""),
    ("block put --mhlen=33 a", ""),
    ("block get {d}/sub", ""),
    ("block stat {d}/a", ""),
    ("block rm {a}", ""),
    ("files stat /ipfs/{d}", ""),
    ("files stat --size /ipfs/{d}/a", ""),
    ("dag put --pin", "{\"a\": [1, \"x\"]}"),
    ("dag put --store-codec=dag-json --hash=sha2-512", "{\"a\": 1}"),
    ("dag get {d}", ""),
    ("dag stat --progress=false {d} {d}/sub", ""),
    ("dag export --progress=false {d}", ""),
    // Pins.
    ("pin ls -t recursive", ""),
    ("pin add -r=false {a}", ""),
    ("pin rm -r=false {a}", ""),
    ("pin rm {a} {b}", ""),
    ("pin rm {a}", ""),
    ("pin add -r=false {a}", ""),
    ("pin ls {a}", ""),
    ("pin ls -t direct", ""),
    ("pin ls -t recursive {a}", ""),
    ("pin add --name=both", "{a}\n{b}\n"),
    ("pin ls --name=bot", ""),
    ("pin ls -q -s --name=both", ""),
    ("pin ls --names {a} {b}", ""),
    ("pin ls --name=missing -q", ""),
    ("--cid-base=base36 pin ls --name=both", ""),
    ("pin rm {d}", ""),
    (UPDATE, ""),
    ("pin ls --names {d}", ""),
    ("pin update --unpin=false {d} {b}", ""),
    ("pin rm", "{a}\n{b}\n"),
    ("pin ls -t recursive --names", ""),
];

/// Commands that only the proxy has.
#[rustfmt::skip]
const FILES: &[CommandLine] = &[
    ("files ls -l", ""),
    ("files mkdir /x/y", ""),
    ("files mkdir -p /x/y", ""),
    ("files write -e /x/f", "hello"),
    ("files write -o 3 /x/f", "p!"),
    ("files read /x/f", ""),
    ("files read -o 9 /x/f", ""),
    ("files rm /x/f", ""),
    ("files write -e -p --cid-version 1 /x/z/raw", "leaf"),
    ("files write -e /x/z/inherited", "leaf"),
    ("files cp /ipfs/{d} /x/y/", ""),
    ("files cp /ipfs/{a} /x/y", ""),
    ("files cp -p /x/y /w/copy", ""),
    ("files cp --force /ipfs/{b} /w/copy/{d}/a", ""),
    ("files mv /w/copy /x/z", ""),
    ("add --to-files /x/ a big", ""),
    ("add --silent --to-files /none/ a", ""),
    ("files chcid --hash sha2-512 /x", ""),
    ("files rm /w /none", ""),
    ("files rm -r /w", ""),
    ("files rm --force /none", ""),
    ("files ls -l /x", ""),
    ("files ls -l /x/a", ""),
    ("files stat /", ""),
    ("files stat --with-local /x", ""),
    ("files stat --with-local /ipfs/{d}", ""),
    ("files stat --hash --size /", ""),
    ("files flush /x/z", ""),
];

/// Commands with another output on each node.
const SUCCESSFUL: &[&str] = &[
    "get {d} -o copy",
    "id",
    "pin verify --verbose",
    "refs local",
    "repo gc -q",
    "repo stat -s",
    "repo verify",
    "repo version",
    "stats bw",
    "swarm peers -v",
    "version",
];

/// Files for the commands.
fn files() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let write = |path: &[u8], data: &[u8]| {
        let path = dir.path().join(OsStr::from_bytes(path));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, data).unwrap();
    };
    write(b"a", b"a\n");
    write(b"b", b"b\n");
    write(b"big", &[7; 600_000]);
    write(b"d/a", b"a\n");
    write(b"d/sub/c", b"c\n");
    write(b"e/f/g", b"g\n");
    write(b"latin1/caf\xe8", b"1\n");
    write(b"latin1/caf\xe9", b"2\n");
    fs::create_dir_all(dir.path().join("e/empty/empty")).unwrap();
    dir
}

struct Ipfs<'a> {
    kubo: &'a KuboDaemon,
    dir: &'a Path,
    /// CIDs by the names in [`CommandLine`].
    cids: Vec<(&'static str, String)>,
}

impl Ipfs<'_> {
    /// Returns the exit code and the output. Kubo lists pins in random order.
    fn run(&self, port: u16, (args, stdin): CommandLine) -> (Option<i32>, String) {
        let replace = |text: &str| {
            let cids = self.cids.iter();
            cids.fold(text.to_owned(), |text, (name, cid)| text.replace(name, cid))
        };
        let mut command = self.kubo.command();
        command
            .arg(format!("--api=/ip4/127.0.0.1/tcp/{port}"))
            .args(replace(args).split(' '))
            .current_dir(self.dir)
            .stdin(match stdin {
                "" => Stdio::null(),
                _ => Stdio::piped(),
            })
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        if let Some(mut input) = child.stdin.take() {
            input.write_all(replace(stdin).as_bytes()).unwrap();
        }
        let output = child.wait_with_output().unwrap();
        let mut lines: Vec<_> = output.stdout.split_inclusive(|b| *b == b'\n').collect();
        if args.contains("pin ls") {
            lines.sort_unstable();
        }
        let text = lines.concat().escape_ascii().to_string();
        (output.status.code(), text.replace("\\n", "\n"))
    }

    /// Returns the commands with another result than on Kubo.
    async fn compare(&self, port: u16, expected: &[(Option<i32>, String)]) -> Vec<String> {
        let mut differences = Vec::new();
        for (command, expected) in COMMANDS.iter().chain(FILES).zip(expected) {
            let ours = self.run(port, *command);
            if ours != *expected {
                differences.push(format!("{command:?}\nKubo: {expected:?}\nours: {ours:?}"));
            }
            if command.0 == UPDATE {
                wait_until("end of the old pin", Duration::from_secs(60), || async {
                    match self.run(port, ("pin ls -t recursive {b}", "")) {
                        (Some(0), listed) => Err(listed),
                        _ => Ok(()),
                    }
                })
                .await;
            }
        }
        let failures = SUCCESSFUL.iter().filter_map(|args| {
            let (code, output) = self.run(port, (args, ""));
            (code != Some(0)).then(|| format!("{args}: {code:?}, {output}"))
        });
        differences.extend(failures);
        differences
    }
}

pub(crate) fn compare_output() {
    let (kubo, files) = (KuboDaemon::offline(), files());
    let mut ipfs = Ipfs {
        kubo: &kubo,
        dir: files.path(),
        cids: Vec::new(),
    };
    let port = kubo.api_port();
    for (name, add) in [
        ("{a}", "add -Q a"),
        ("{b}", "add -Q b"),
        ("{d}", "add -r -Q d"),
    ] {
        let (code, cid) = ipfs.run(port, (add, ""));
        assert_eq!(code, Some(0), "{add}");
        ipfs.cids.push((name, cid.trim().to_owned()));
    }
    // Kubo pins an empty directory in new repositories.
    ipfs.run(
        port,
        ("pin rm QmUNLLsPACCz1vLxQVkXqqLX5R1X345qqfHbsf67hvA3Nn", ""),
    );
    let expected: Vec<_> = COMMANDS
        .iter()
        .chain(FILES)
        .map(|command| ipfs.run(port, *command))
        .collect();
    run_test(async {
        let mut differences = Vec::new();
        for is_proxy in [false, true] {
            let cluster = Cluster::start(Setup::with_peers(1).with_ipfs_rpc()).await;
            let peer = &cluster.peers[0];
            let (port, expected) = match is_proxy {
                true => (peer.proxy_port(), &expected[..]),
                false => (peer.ipfs_rpc_port(), &expected[..COMMANDS.len()]),
            };
            let found = ipfs.compare(port, expected).await.into_iter();
            let name = if is_proxy { "proxy" } else { "RPC" };
            differences.extend(found.map(|difference| format!("{name}: {difference}")));
        }
        assert!(differences.is_empty(), "{}", differences.join("\n\n"));
    });
}
