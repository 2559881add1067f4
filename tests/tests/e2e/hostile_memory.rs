//! Sends small inputs that could take much memory to a running peer. `tests/memory.rs` checks the
//! parsers in the same way.

use ipfs_cluster_protocol::content::{
    Block, DAG_PB, DagRoot,
    car::{encode_header, section},
    dag_pb::{DagPbLink, DagPbNode},
    directory::DirectoryBuilder,
    hash::build_cid,
    options::ImportOptions,
    unixfs::{UnixFs, UnixFsType},
};
use ipfs_cluster_tests::{Cluster, Peer, Setup, http, util::process_memory};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use crate::run_test;

/// Maximum peak memory of a peer.
const MEMORY_MAX: u64 = 200 * 1024 * 1024;

/// Checks the peak memory of a peer since its start.
pub(crate) fn check_memory(peer: &Peer, what: &str) {
    let bytes = process_memory(peer.pid(), "VmHWM");
    assert!(bytes < MEMORY_MAX, "{what}: {bytes} bytes");
}

/// Returns an upload of empty files in deep directories with short names.
fn deep_upload() -> Vec<u8> {
    let deep = "a%2F".repeat(250);
    let parts = (0..1200).map(|n| {
        format!(
            "--B\r\nContent-Disposition: form-data; name=\"file\"; filename=\"d%2F{n}%2F{deep}b\"\r\n\
             Content-Type: application/octet-stream\r\n\r\n\r\n"
        )
    });
    format!("{}--B--\r\n", parts.collect::<String>()).into_bytes()
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "requires /proc")]
fn deep_upload_takes_little_memory() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let headers = "Content-Type: multipart/form-data; boundary=B\r\n";
        let added = http::send(peer.rest_port(), "POST", "/add", headers, &deep_upload()).await;
        assert_eq!(added.unwrap().status, 200);
        check_memory(peer, "deep upload");
    });
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "requires /proc")]
fn upload_of_tiny_blocks_takes_little_memory() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        crate::add(peer, "chunker=size-1", &vec![7; 1_000_000]).await;
        check_memory(peer, "tiny blocks");
    });
}

/// Returns the root and the archive of nested directories. Each directory has 1,000 links to the
/// next one, and the last one is empty. If `is_sharded` is set, they are shards of one directory.
fn wide_dag(levels: usize, is_sharded: bool) -> (String, Vec<u8>) {
    let options = ImportOptions::default();
    let mut blocks = vec![];
    let mut root = DirectoryBuilder::default()
        .build(&options, &mut blocks)
        .unwrap();
    for level in 0..levels {
        let mut fs = UnixFs::new(match is_sharded {
            true => UnixFsType::HamtShard,
            false => UnixFsType::Directory,
        });
        if is_sharded {
            (fs.hash_type, fs.fanout) = (Some(0x22), Some(1024));
        }
        let name = |n: usize| match (is_sharded, level) {
            (true, 0) => format!("{n:03X}{n}"),
            (true, _) => format!("{n:03X}"),
            (false, _) => format!("{n:03}"),
        };
        let link = |n| DagPbLink {
            cid: root.cid,
            name: name(n).into_bytes(),
            dag_size: 1,
        };
        let node = DagPbNode {
            links: (0..1000).map(link).collect(),
            data: Some(fs.encode()),
        };
        let data = node.encode();
        let cid = build_cid(1, DAG_PB, 0x12, 32, &data).unwrap();
        blocks.push(Block {
            cid,
            data: data.into(),
        });
        root = DagRoot { cid, ..root };
    }
    let sections = blocks.iter().flat_map(|b| section(&b.cid, &b.data));
    let archive = encode_header(&[root.cid]).into_iter().chain(sections);
    (root.cid.to_string(), archive.collect())
}

/// Reads a response up to this number of bytes.
async fn read_part(port: u16, path: &str, bytes: u64) -> u64 {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    let request = format!(
        "POST {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = stream.take(bytes);
    tokio::io::copy(&mut response, &mut tokio::io::sink())
        .await
        .unwrap()
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "requires /proc")]
fn wide_dag_takes_little_memory() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1).with_ipfs_rpc()).await;
        let peer = &cluster.peers[0];
        let rpc = peer.ipfs_rpc_port();
        for is_sharded in [true, false] {
            let (root, archive) = wide_dag(3, is_sharded);
            let path = "/api/v0/dag/import?pin-roots=false";
            let imported = http::upload(rpc, path, &archive).await.unwrap();
            assert_eq!(imported.status, 200, "{imported:?}");
            for call in ["ls", "get", "refs", "dag/export"] {
                let path = format!("/api/v0/{call}?recursive=true&arg={root}");
                let read = read_part(rpc, &path, 10_000_000).await;
                assert!(read > 0, "{path}");
                check_memory(peer, &path);
            }
        }
    });
}
