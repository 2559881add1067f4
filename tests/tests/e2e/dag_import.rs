//! Imports CAR archives through the IPFS proxy and with `ipfs-cluster-ctl`.

use std::{
    io::Write,
    process::{Command, Stdio},
};

use bytes::Bytes;
use ipfs_cluster_protocol::{
    content::{
        Block,
        car::{encode_header, section},
        file::FileBuilder,
        options::ImportOptions,
    },
    id::Cid,
};
use ipfs_cluster_tests::{
    Cluster, Peer, Setup, binary, http, import_file, random_bytes, util::process_memory,
};
use serde_json::{Value, json};

use crate::{cat, hostile_memory::check_memory, run_test, single_peer};

/// Size of a chunk in bytes.
const CHUNK: usize = 256 * 1024;
/// Number of chunks in an archive that exceeds the permitted memory of a peer.
const LARGE_CHUNKS: u32 = 1024;
/// Maximum peak memory of `ipfs-cluster-ctl` in bytes.
const CTL_MEMORY_MAX: u64 = 64 * 1024 * 1024;

/// Sends the request of `ipfs dag import FILE…`. Returns the lines of the response.
async fn dag_import(peer: &Peer, query: &str, archives: &[&[u8]]) -> Vec<Value> {
    let mut body = Vec::new();
    for (n, archive) in archives.iter().enumerate() {
        let head = format!(
            "--B\r\nContent-Disposition: form-data; name=\"file\"; filename=\"{n}.car\"\r\n\
             Content-Type: application/octet-stream\r\n\r\n"
        );
        body.extend([head.as_bytes(), *archive, b"\r\n"].concat());
    }
    body.extend(b"--B--\r\n");
    let headers = "Content-Type: multipart/form-data; boundary=B\r\n";
    let path = format!("/api/v0/dag/import?encoding=json&stream-channels=true&{query}");
    let response = http::send(peer.proxy_port(), "POST", &path, headers, &body).await;
    let response = response.unwrap();
    assert_eq!(response.status, 200, "{response:?}");
    assert_eq!(response.header("x-stream-error"), None, "{response:?}");
    response.items().unwrap()
}

/// Returns the root of a file and an archive with its blocks.
fn archive(data: &Bytes) -> (String, Vec<Block>, Vec<u8>) {
    let (root, blocks) = import_file(data, &ImportOptions::default());
    let sections = blocks.iter().flat_map(|b| section(&b.cid, &b.data));
    let archive = encode_header(&[root.cid]).into_iter().chain(sections);
    let archive = archive.collect();
    (root.cid.to_string(), blocks, archive)
}

#[test]
fn imported_archives_are_pinned_on_every_peer() {
    run_test(async {
        // The RPC of another peer replaces Kubo.
        let temp = tempfile::tempdir().unwrap();
        let mut kubo = single_peer(temp.path());
        let any_port = "/ip4/127.0.0.1/tcp/0";
        kubo.set_env("CLUSTER_EMBEDDED_RPCLISTENMULTIADDRESS", any_port);
        kubo.spawn(&[]);
        kubo.wait_ready().await;
        let rpc = format!("/ip4/127.0.0.1/tcp/{}", kubo.ipfs_rpc_port());
        let cluster = Cluster::start(Setup::with_peers(2).with_ipfs_node(0, &rpc)).await;
        for (at, peer) in cluster.peers.iter().enumerate() {
            let files = [1_000_000, 10].map(|len| Bytes::from(random_bytes(len)));
            let archives = [archive(&files[0]), archive(&files[1])];
            let blocks: Vec<&Block> = archives.iter().flat_map(|(_, blocks, _)| blocks).collect();
            let bytes: usize = blocks.iter().map(|block| block.data.len()).sum();
            let root = |cid: &str| json!({"Root": {"Cid": {"/": cid}, "PinErrorMsg": ""}});
            let stats = json!({"Stats": {"BlockCount": blocks.len(), "BlockBytesCount": bytes}});
            let expected = [root(&archives[0].0), root(&archives[1].0), stats];
            let cars = [&archives[0].2[..], &archives[1].2];
            assert_eq!(dag_import(peer, "stats=true", &cars).await, expected);
            for ((cid, ..), file) in archives.iter().zip(&files) {
                cluster.wait_for_status(at, cid, "pinned", 2).await;
                assert!(cat(&cluster.peers[1 - at], cid).await == *file);
            }

            let file = Bytes::from(random_bytes(300_000));
            let (cid, _, car) = archive(&file);
            let silent = dag_import(peer, "pin-roots=false", &[&car]).await;
            assert!(silent.is_empty(), "{silent:?}");
            let pin = peer.request("GET", &format!("/allocations/{cid}")).await;
            assert_eq!(pin.unwrap().status, 404);
            assert!(cat(peer, &cid).await == file);
        }
    });
}

/// Passes the blocks of a large file to `write`. Returns the root.
fn import_large_file(mut write: impl FnMut(&Block)) -> Cid {
    let mut import = FileBuilder::new(&ImportOptions::default()).unwrap();
    let mut blocks = vec![];
    for n in 0..LARGE_CHUNKS {
        let chunk = n.to_be_bytes().repeat(CHUNK / size_of::<u32>());
        import.write(chunk.into(), &mut blocks);
        blocks.drain(..).for_each(|block| write(&block));
    }
    let root = import.finish(&mut blocks);
    blocks.iter().for_each(write);
    root.cid
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "requires /proc")]
fn archive_larger_than_memory_is_streamed() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(2)).await;
        let root = import_large_file(|_| ());
        let mut ctl = Command::new(binary::ctl())
            .env_clear()
            .args(["--host", &cluster.peers[0].addresses().rest[0]])
            .args(["add", "-Q", "--format=car", "-"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut archive = ctl.stdin.take().unwrap();
        archive.write_all(&encode_header(&[root])).unwrap();
        import_large_file(|block| {
            let section = section(&block.cid, &block.data);
            archive.write_all(&section).unwrap();
        });
        let memory = process_memory(ctl.id(), "VmHWM");
        assert!(memory < CTL_MEMORY_MAX, "{memory} bytes");
        drop(archive);
        let output = ctl.wait_with_output().unwrap();
        let root = root.to_string();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), root);
        cluster.wait_for_status(1, &root, "pinned", 2).await;
        for peer in &cluster.peers {
            check_memory(peer, "large archive");
        }
    });
}
