//! Paths, pins and single blocks in other codecs than UnixFS.

use ipfs_cluster_protocol::content::{
    Block, DAG_CBOR, DAG_JOSE, GIT_RAW, RAW,
    hash::build_cid,
    ipld::{self, Ipld},
};
use ipfs_cluster_tests::{Cluster, Peer, Setup, http, run_test};

use crate::{archives::write_car, export::expect};

fn block(codec: u64, data: Vec<u8>) -> Block {
    let (function, len) = if codec == GIT_RAW {
        (0x11, 20)
    } else {
        (0x12, 32)
    };
    let cid = build_cid(1, codec, function, len, &data).unwrap();
    let data = data.into();
    Block { cid, data }
}

fn node(codec: u64, entries: Vec<(&str, Ipld)>) -> Block {
    let entries = entries
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value));
    block(
        codec,
        ipld::encode(DAG_CBOR, &Ipld::Map(entries.collect())).unwrap(),
    )
}

/// Pins the first block with the others.
fn upload(peer: &Peer, blocks: &[Block]) {
    let temp = tempfile::tempdir().unwrap();
    let path = write_car(temp.path(), "a.car", &[blocks[0].cid], blocks);
    let text = expect(peer, 0, &format!("add --format car --wait {path}"));
    assert!(!text.contains("outside"), "{text}");
}

async fn rpc(peer: &Peer, command: &str) -> String {
    let response = http::request(peer.proxy_port(), "POST", &format!("/api/v0/{command}")).await;
    response.unwrap().text().trim().to_owned()
}

#[test]
fn all_commands_follow_the_same_paths() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, temp) = (&cluster.peers[0], tempfile::tempdir().unwrap());
        let leaf = node(DAG_CBOR, vec![("n", Ipld::Integer(7))]);
        // These long names need a sharded directory.
        for n in 0..1200 {
            std::fs::write(temp.path().join(format!("{n:0200}")), n.to_string()).unwrap();
        }
        let add = format!("add -rQ {}", temp.path().display());
        let dir = expect(peer, 0, &add).trim().parse().unwrap();
        let links = [("files", dir), ("leaf", leaf.cid)];
        let root = node(
            DAG_CBOR,
            links
                .map(|(key, cid)| (key, Ipld::Link(Box::new(cid))))
                .into(),
        );
        upload(peer, &[root.clone(), leaf.clone()]);
        let (root, leaf) = (root.cid, leaf.cid);
        let file = format!("/ipfs/{root}/files/{:0200}", 17);
        assert_eq!(expect(peer, 0, &format!("cat {file}")), "17");
        assert_eq!(rpc(peer, &format!("cat?arg={file}")).await, "17");
        assert!(
            rpc(peer, &format!("dag/get?arg={file}"))
                .await
                .contains("bytes")
        );
        assert_eq!(rpc(peer, &format!("dag/get?arg={root}/leaf/n")).await, "7");
        let resolved = rpc(peer, &format!("dag/resolve?arg={root}/leaf/n")).await;
        assert_eq!(
            resolved,
            format!(r#"{{"Cid":{{"/":"{leaf}"}},"RemPath":"/n"}}"#)
        );
        let resolved = rpc(peer, &format!("resolve?arg=/ipld/{root}/leaf/n")).await;
        assert_eq!(resolved, format!(r#"{{"Path":"/ipfs/{leaf}/n"}}"#));
        expect(peer, 0, &format!("pin add --wait /ipfs/{root}/leaf"));
        expect(peer, 0, &format!("pin ls {leaf}"));
        assert!(expect(peer, 2, &format!("cat {root}/leaf/n")).contains("dag get"));
        // A rule for a path applies behind a link, too.
        expect(peer, 0, &format!("deny add /ipfs/{dir}/{:0200}", 17));
        assert!(expect(peer, 2, &format!("cat {file}")).contains("denied"));
    });
}

#[test]
fn links_of_jose_and_git_are_followed_and_other_codecs_refused() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(2)).await;
        let peer = &cluster.peers[0];
        let (payload, blob) = (
            block(RAW, b"signed".into()),
            block(GIT_RAW, b"blob 1\0a".into()),
        );
        let jose = node(
            DAG_JOSE,
            vec![("payload", Ipld::Bytes(payload.cid.to_bytes()))],
        );
        let tree = [b"tree 29\x00100644 a\0", blob.cid.0.hash().digest()].concat();
        upload(peer, &[jose, payload.clone()]);
        upload(peer, &[block(GIT_RAW, tree), blob.clone()]);
        expect(peer, 0, "ipfs gc");
        for (peer, leaf) in cluster
            .peers
            .iter()
            .flat_map(|p| [(p, &payload), (p, &blob)])
        {
            let read = format!("block/get?offline=true&arg={}", leaf.cid);
            assert_eq!(rpc(peer, &read).await.as_bytes(), leaf.data);
        }
        let unknown = block(0x90, b"header of Ethereum".into()).cid;
        for flags in ["", "--if-absent "] {
            let text = expect(peer, 2, &format!("pin add {flags}{unknown}"));
            assert!(text.contains("cannot follow the links"), "{text}");
        }
        expect(
            peer,
            0,
            &format!("pin add --no-status --mode direct {unknown}"),
        );
    });
}

#[test]
fn block_rm_keeps_blocks_that_another_peer_pins() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(2)).await;
        let (peer, leaf) = (&cluster.peers[0], block(RAW, b"leaf".into()));
        let root = node(DAG_CBOR, vec![("a", Ipld::Link(leaf.cid.into()))]);
        for (codec, block) in [("raw", &leaf), ("dag-cbor", &root)] {
            let put = format!("/api/v0/block/put?cid-codec={codec}");
            http::ok(http::upload(peer.proxy_port(), &put, &block.data).await).unwrap();
        }
        let other = crate::get(&cluster.peers[1], "/id").await;
        let flags = format!(
            "--replication 1 --allocations {}",
            other["id"].as_str().unwrap()
        );
        expect(
            peer,
            0,
            &format!("pin add --no-status {flags} {}", root.cid),
        );
        let text = rpc(peer, &format!("block/rm?arg={}", leaf.cid)).await;
        assert!(text.contains("pinned"), "{text}");
        assert_eq!(
            rpc(peer, &format!("block/get?offline=true&arg={}", leaf.cid)).await,
            "leaf"
        );
    });
}
