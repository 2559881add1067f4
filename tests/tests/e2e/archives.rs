//! CAR files as tools write them, for `import` and `add`. Also `add URL`.

use std::{fs, path::Path, process::Command};

use ipfs_cluster_protocol::{
    content::{
        Block, DAG_CBOR,
        car::{encode_header, section},
        hash::build_cid,
        ipld::{self, Ipld},
        options::ImportOptions,
    },
    id::Cid,
};
use ipfs_cluster_tests::{Cluster, Setup, binary, http, import_file, random_bytes, run_test};

use crate::{add, cat, export::expect};

/// File of four leaves. Its root is the last block.
struct Dag {
    bytes: Vec<u8>,
    root: Cid,
    blocks: Vec<Block>,
}

fn dag() -> Dag {
    let bytes = random_bytes(1_000_000);
    let (root, blocks) = import_file(&bytes.clone().into(), &ImportOptions::default());
    let root = root.cid;
    Dag {
        bytes,
        root,
        blocks,
    }
}

pub(crate) fn write_car(dir: &Path, name: &str, roots: &[Cid], blocks: &[Block]) -> String {
    let sections = blocks
        .iter()
        .flat_map(|block| section(&block.cid, &block.data));
    let path = dir.join(name);
    fs::write(
        &path,
        Vec::from_iter(encode_header(roots).into_iter().chain(sections)),
    )
    .unwrap();
    path.display().to_string()
}

#[test]
fn split_rootless_and_combined_archives_are_pinned() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(2)).await;
        let peer = &cluster.peers[0];
        for command in ["import --wait", "add --format car --wait"] {
            let temp = tempfile::tempdir().unwrap();
            let (dir, dags) = (temp.path(), [dag(), dag(), dag(), dag(), dag()]);
            let [shards, carbites, piped, a, b] = &dags;
            let empty = "bafkqaaa".parse().unwrap();
            let files = [
                write_car(dir, "s1.car", &[], &shards.blocks[..2]),
                write_car(dir, "s2.car", &[shards.root], &shards.blocks[2..]),
                write_car(dir, "c1.car", &[carbites.root], &carbites.blocks[3..]),
                write_car(dir, "c2", &[empty], &carbites.blocks[..3]),
                write_car(dir, "piped.car", &[], &piped.blocks),
                write_car(
                    dir,
                    "two.car",
                    &[a.root, b.root],
                    &[&a.blocks[..], &b.blocks].concat(),
                ),
            ];
            expect(peer, 0, &format!("{command} {}", files.join(" ")));
            for dag in &dags {
                assert!(cat(&cluster.peers[1], &dag.root.to_string()).await == dag.bytes);
                cluster
                    .wait_for_status(0, &dag.root.to_string(), "pinned", 2)
                    .await;
            }
            let text = expect(peer, 0, &format!("import --wait {}", dir.display()));
            assert!(text.starts_with("5 pins: 0 added"), "{text}");
        }
        assert_eq!(expect(peer, 0, "pin ls -q").lines().count(), 10);
        assert_eq!(expect(peer, 0, "pin ls -q --name piped").lines().count(), 2);
    });
}

#[test]
fn incomplete_and_damaged_archives_are_refused() {
    run_test(async {
        let (cluster, temp) = (
            Cluster::start(Setup::with_peers(1)).await,
            tempfile::tempdir().unwrap(),
        );
        let (peer, dir, dag) = (&cluster.peers[0], temp.path(), dag());
        let lacking = write_car(dir, "lacking.car", &[dag.root], &dag.blocks[1..]);
        let leaves = write_car(dir, "leaves.car", &[], &dag.blocks[..3]);
        let cut = write_car(dir, "cut.car", &[dag.root], &dag.blocks);
        fs::write(&cut, &fs::read(&cut).unwrap()[..500_000]).unwrap();
        let missing = dag.blocks[0].cid.to_string();
        for (code, line, message) in [
            (4, format!("import {lacking}"), missing.as_str()),
            (2, format!("add --format car {lacking}"), &missing),
            (4, format!("import --wait {lacking}"), "Keep the source"),
            (4, format!("import {leaves}"), "3 DAGs"),
            (2, format!("add --format car {leaves}"), "names no root"),
            (
                4,
                format!("import {cut}"),
                "cut.car: the archive is cut off",
            ),
            (2, format!("add --format car {leaves} {cut}"), "cut.car"),
        ] {
            let text = expect(peer, code, &line);
            assert!(
                text.contains(message) && text.lines().count() < 15,
                "{line}: {text}"
            );
        }
        // The peer has stored the blocks of the first DAG by now.
        let other = self::dag();
        let lacking = write_car(dir, "other.car", &[other.root], &other.blocks[1..]);
        // Go IPFS Cluster responds to a cut archive with 500.
        for (file, status) in [(lacking, 400), (leaves, 400), (cut, 500)] {
            let (path, archive) = ("/add?format=car&stream-channels=false", fs::read(file));
            let response = http::upload(peer.rest_port(), path, &archive.unwrap()).await;
            assert_eq!(response.unwrap().status, status);
        }
        assert_eq!(expect(peer, 0, "pin ls -q"), "");
    });
}

#[test]
fn dags_outside_roots_cause_warning() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, temp) = (&cluster.peers[0], tempfile::tempdir().unwrap());
        let add = |flags: &str, dags: &[&Dag], is_root_first: bool| {
            let mut blocks = Vec::from_iter(dags.iter().flat_map(|dag| dag.blocks.clone()));
            if is_root_first {
                blocks.reverse();
            }
            let file = write_car(temp.path(), "x.car", &[dags[0].root], &blocks);
            expect(peer, 0, &format!("add --format car {flags} {file}"))
        };
        let [a, b, c] = &[dag(), dag(), dag()];
        for is_root_first in [false, true] {
            assert_eq!(add("-Q", &[a], is_root_first), format!("{}\n", a.root));
            let text = add("-Q", &[a, b], is_root_first);
            let warning = format!(
                "warning: upload contains 1 DAG outside its roots, {};",
                b.root
            );
            assert!(text.contains(&warning), "{text}");
            let text = add("-Q", &[a, b, c], is_root_first);
            let names = |dag: &Dag| format!("2 DAGs outside its roots, such as {};", dag.root);
            assert!(
                text.contains(&names(b)) || text.contains(&names(c)),
                "{text}"
            );
        }
        assert_eq!(expect(peer, 0, "pin ls -q"), format!("{}\n", a.root));
        let archive = fs::read(temp.path().join("x.car")).unwrap();
        for (query, warns) in [("", true), ("no-pin=true", false), ("shard=true", false)] {
            let path = format!("/add?format=car&{query}");
            let response = http::upload(peer.rest_port(), &path, &archive).await;
            let text = response.unwrap().text();
            assert!(text.contains(&a.root.to_string()), "{query}: {text}");
            assert_eq!(text.contains("warning"), warns, "{query}: {text}");
        }
    });
}

#[test]
fn url_is_downloaded_and_added() {
    run_test(async {
        let gateway = "CLUSTER_EMBEDDED_GATEWAYLISTENMULTIADDRESS";
        let setup = Setup::with_peers(1).with_env(gateway, "/ip4/127.0.0.1/tcp/0");
        let cluster = Cluster::start(setup).await;
        let (peer, bytes) = (&cluster.peers[0], random_bytes(600_000));
        let cid = add(peer, "cid-version=1", &bytes).await;
        let url = format!("http://127.0.0.1:{}/ipfs/{cid}", peer.gateway_port());
        let copy = expect(peer, 0, &format!("add -Q {url}?filename=a"));
        assert!(copy.trim() != cid && cat(peer, copy.trim()).await == bytes);
        assert_eq!(expect(peer, 0, &format!("pin ls -q --name {cid}")), copy);
        let text = expect(peer, 1, &format!("add {url}/missing"));
        assert!(
            text.contains("/missing: ") && text.contains("404"),
            "{text}"
        );
        assert_eq!(expect(peer, 0, "pin ls -q").lines().count(), 2);
    });
}

#[test]
fn blocks_below_inline_blocks_belong_to_their_root() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, temp) = (&cluster.peers[0], tempfile::tempdir().unwrap());
        let commands = ["import --wait", "add --format car --wait"];
        for (command, is_rootless) in commands.into_iter().flat_map(|c| [(c, false), (c, true)]) {
            let mut file = dag();
            let link = |cid: Cid| ipld::encode(DAG_CBOR, &Ipld::Link(cid.into())).unwrap();
            let inline = build_cid(1, DAG_CBOR, 0, 0, &link(file.root)).unwrap();
            let cid = build_cid(1, DAG_CBOR, 0x12, 32, &link(inline)).unwrap();
            let data = link(inline).into();
            file.blocks.push(Block { cid, data });
            // Some tools also write inline blocks.
            if is_rootless {
                let data = link(file.root).into();
                file.blocks.push(Block { cid: inline, data });
            }
            let roots = Vec::from_iter(Some(cid).filter(|_| !is_rootless));
            let path = write_car(temp.path(), "a.car", &roots, &file.blocks);
            let text = expect(peer, 0, &format!("{command} {path}"));
            assert!(!text.contains("outside"), "{text}");
            expect(peer, 0, "verify --wait");
            assert!(cat(peer, &file.root.to_string()).await == file.bytes);
        }
    });
}

#[test]
fn root_of_an_archive_has_only_its_name_in_the_list() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, dag) = (&cluster.peers[0], dag());
        let archive = write_car(&peer.dir, "x.car", &[dag.root], &dag.blocks);
        let list = peer.dir.join("list.txt");
        let expired = r#""name":"old","expire_at":"2020-01-01T00:00:00Z""#;
        let rows = [expired, r#""name":"photo""#]
            .map(|keys| format!(r#"{{"cid":"{}",{keys}}}"#, dag.root));
        fs::write(&list, rows.join("\n")).unwrap();
        for _ in 0..2 {
            expect(peer, 0, &format!("import {archive} {}", list.display()));
        }
        let remove = || {
            expect(peer, 0, "pin rm photo");
            assert_eq!(expect(peer, 0, "pin ls -q"), "");
        };
        remove();
        let other = self::dag();
        let unlisted = write_car(&peer.dir, "y.car", &[other.root], &other.blocks);
        expect(
            peer,
            0,
            &format!("import {archive} {unlisted} {}", list.display()),
        );
        expect(peer, 0, "pin rm y");
        remove();
        let piped = Command::new(binary::ctl())
            .args(["--host", &peer.addresses().rest[0], "import", &archive, "-"])
            .stdin(fs::File::open(&list).unwrap())
            .output();
        assert!(piped.as_ref().unwrap().status.success(), "{piped:?}");
        remove();
        let source = Cluster::start(Setup::with_peers(1)).await;
        let source = &source.peers[0];
        expect(source, 0, &format!("import --name photo {archive}"));
        let port = source.addresses().rest[0]
            .rsplit('/')
            .next()
            .unwrap()
            .to_owned();
        expect(
            peer,
            0,
            &format!("import {archive} http://127.0.0.1:{port}"),
        );
        remove();
    });
}
