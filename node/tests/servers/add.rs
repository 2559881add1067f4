//! Tests of uploads through the REST API.

use http::Request;
use serde_json::{Value, json};

use super::{BOUNDARY, Peer, TestResponse, multipart, upload};

async fn post(peer: &Peer, query: &str, parts: &[(&str, Option<&[u8]>)]) -> TestResponse {
    peer.rest.upload(&format!("/add?{query}"), parts).await
}

/// Returns the name, CID and size in each line.
fn entries(response: &TestResponse) -> Vec<(String, String, u64)> {
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let lines = response.lines();
    let entries = lines.iter().map(|line| {
        let size = line["size"].as_u64().unwrap();
        (text(&line["name"]), text(&line["cid"]), size)
    });
    entries.collect()
}

#[tokio::test]
async fn added_file_has_kubo_cid_and_is_pinned() {
    let peer = Peer::start().await;
    let file: &[(&str, Option<&[u8]>)] = &[("hello.txt", Some(b"hello cluster\n"))];
    let added = post(&peer, "name=greeting&meta-a=b", file).await;
    assert_eq!(added.status, 200);
    for (name, value) in [
        ("cache-control", "no-cache"),
        ("connection", "close"),
        ("content-type", "application/json"),
        ("trailer", "X-Stream-Error"),
        ("x-chunked-output", "1"),
    ] {
        assert_eq!(added.header(name), value);
    }
    assert_eq!(added.trailer, None);
    let cid = "QmccvEeJ1S95baJ6brLwNCKc6uq89vpVEoUGcEXc5FHhaX";
    let output = json!({
        "name": "hello.txt", "cid": cid, "size": 22, "allocations": [peer.id().await],
    });
    assert_eq!(added.lines(), [output]);
    let pin = peer
        .rest
        .call("GET", &format!("/allocations/{cid}"))
        .await
        .json();
    assert_eq!(
        (&pin["name"], &pin["metadata"]["a"]),
        (&json!("greeting"), &json!("b"))
    );

    let array = post(&peer, "stream-channels=false", file).await;
    assert_eq!(array.json().as_array().unwrap().len(), 1);
    assert_ne!(array.header("x-cluster-index"), "");
    let failed = post(&peer, "stream-channels=false&replication=2", file).await;
    assert_eq!(failed.status, 500);
    assert!(
        failed.error().contains("not enough peers"),
        "{}",
        failed.text
    );
}

#[tokio::test]
async fn directories_follow_their_entries_with_root_last() {
    let peer = Peer::start().await;
    let files: &[(&str, Option<&[u8]>)] = &[
        ("d", None),
        ("d%2Fa.txt", Some(b"aaa\n")),
        ("d%2Fsub%2Fb.txt", Some(b"bbb\n")),
    ];
    // Go IPFS Cluster and Kubo return the same CIDs and sizes.
    let mut expected = vec![
        (
            "d/a.txt",
            "QmUzA3j2VBbmajMVJwCL5JYim86WaJuAj5B4HVWpFyQZLV",
            12,
        ),
        (
            "d/sub/b.txt",
            "Qma3n3uXiPmRk1hEYUJHafEKzgCUzjPi12YCT3HNGyXuVz",
            12,
        ),
        (
            "d/sub",
            "QmWrHnzVdDyKNuUyo7kge3n2daTVcTPiefgXzu2EPc7JVo",
            63,
        ),
        ("d", "QmNoZRdguN3tmuJ6fKuJbD6dumvsvgNiJSBpmXsuqxgjk2", 171),
    ];
    let own = |lines: &[(&str, &str, u64)]| -> Vec<_> {
        let own = lines
            .iter()
            .map(|(n, c, s)| ((*n).to_owned(), (*c).to_owned(), *s));
        own.collect()
    };
    assert_eq!(entries(&post(&peer, "", files).await), own(&expected));
    assert_eq!(peer.pins().await, [expected[3].1]);

    expected.push(("", "QmV7nxXcuEoGeANpLs4srM7z4aLJziv9MpsV63zoq1oZ7k", 219));
    let wrapped = post(&peer, "wrap-with-directory=true", files).await;
    assert_eq!(entries(&wrapped), own(&expected));

    // Without a common directory, each file and directory is pinned.
    let before = peer.pins().await.len();
    let files: &[(&str, Option<&[u8]>)] = &[
        ("a", Some(b"a")),
        ("e%2Fa", Some(b"a")),
        ("b", Some(b"b")),
        ("e%2Fb", Some(b"b")),
    ];
    let added = entries(&post(&peer, "", files).await);
    let names: Vec<_> = added.iter().map(|entry| entry.0.as_str()).collect();
    assert_eq!(names, ["a", "e/a", "b", "e/b", "e"]);
    let pins = peer.pins().await;
    assert_eq!(pins.len(), before + 3);
    for pinned in [0, 2, 4] {
        assert!(pins.contains(&added[pinned].1), "{names:?}, {pinned}");
    }
}

#[tokio::test]
async fn files_with_same_name_need_same_content() {
    let peer = Peer::start().await;
    let [first, second] = [("note", Some(&b"1"[..])), ("note", Some(&b"2"[..]))];
    let wrap = "wrap-with-directory=true";
    let clash = post(&peer, wrap, &[first, second]).await;
    let message = r#"two files are called "note"; rename one of them"#;
    assert_eq!(clash.trailer.as_deref(), Some(message));
    assert!(peer.pins().await.is_empty());
    let repeated = post(&peer, wrap, &[first, first]).await;
    assert_eq!((repeated.trailer, peer.pins().await.len()), (None, 1));
    // Without a common directory, both have their own pins.
    let both = post(&peer, "", &[first, second]).await;
    assert_eq!((both.trailer, peer.pins().await.len()), (None, 3));
}

#[tokio::test]
async fn only_hash_stores_nothing() {
    let peer = Peer::start().await;
    let file: &[(&str, Option<&[u8]>)] = &[("a.txt", Some(b"aaa\n"))];
    let hashed = entries(&post(&peer, "only-hash=true", file).await);
    assert_eq!(
        hashed[0].1,
        "QmUzA3j2VBbmajMVJwCL5JYim86WaJuAj5B4HVWpFyQZLV"
    );
    assert!(peer.pins().await.is_empty());
    assert_eq!(peer.rpc.command("refs/local").await.text, "");
}

#[tokio::test]
async fn invalid_upload_pins_nothing() {
    let peer = Peer::start().await;
    let file: &[(&str, Option<&[u8]>)] = &[("a.txt", Some(b"a"))];
    for (query, message) in [
        ("layout=foo", "layout parameter is invalid"),
        ("format=foo", "format parameter is invalid"),
        (
            "wrap-with-directory=foo",
            "parameter wrap-with-directory invalid",
        ),
        ("cid-version=foo", "parameter cid-version invalid"),
    ] {
        let rejected = post(&peer, query, file).await;
        assert_eq!((rejected.status, rejected.error().as_str()), (400, message));
    }
    for (query, message) in [
        (
            "hash=blake2b-256&cid-version=0",
            "invalid cid: invalid v0 prefix",
        ),
        ("hash=nope", "hash function name not known"),
        ("chunker=foo", "unrecognized chunker option: foo"),
        ("cid-version=9", "bad CID Version: unknown CID version: 9"),
    ] {
        let failed = post(&peer, query, file).await;
        assert_eq!((failed.status, failed.text.as_str()), (200, ""), "{query}");
        assert_eq!(failed.trailer.as_deref(), Some(message), "{query}");
    }
    let plain = peer.rest.send(Request::post("/add"), b"x").await;
    assert_eq!(
        plain.error(),
        "request Content-Type isn't multipart/form-data"
    );
    let empty = post(&peer, "", &[]).await;
    assert_eq!(
        (empty.status, empty.error().as_str()),
        (400, "upload has no parts")
    );

    let mut truncated = multipart(&[("a.txt", Some(b"a")), ("b.txt", Some(b"b"))]);
    truncated.truncate(truncated.len() - 30);
    let added = peer.rest.send(upload("/add"), &truncated).await;
    assert_eq!((added.status, added.lines().len()), (200, 1));
    assert_eq!(added.trailer.as_deref(), Some("multipart: NextPart: EOF"));
    assert!(peer.pins().await.is_empty());
}

/// Returns the 700,000 bytes that were uploaded to Go IPFS Cluster.
fn recorded_bytes() -> Vec<u8> {
    (0..700_000u32).map(|i| (i % 251) as u8).collect()
}

#[tokio::test]
async fn layouts_chunkers_and_symlinks_give_recorded_cids() {
    let peer = Peer::start().await;
    let (big, hello) = (recorded_bytes(), b"hello cluster\n".to_vec());
    for (query, content, cid, size) in [
        (
            "layout=trickle",
            &big,
            "QmcEE8oMuFZDGibmaCks2AZKrwYTTfQc46f9NAbuYeqCRb",
            700_194,
        ),
        (
            "chunker=rabin",
            &big,
            "QmUv5YnH3MpnKkySkV6cjdBYc2AooAWBuGGNVJtVgYJHFC",
            700_132,
        ),
        (
            "chunker=size-4",
            &hello,
            "QmWwAGj1SF3MDPQvWqcQWSGB3w3D67qCeqtfAqNCh9B2La",
            228,
        ),
    ] {
        let added = entries(&post(&peer, query, &[("big.bin", Some(content))]).await);
        assert_eq!((added[0].1.as_str(), added[0].2), (cid, size), "{query}");
    }
    let link = format!(
        "--{BOUNDARY}\r\nContent-Disposition: form-data; filename=\"l\"\r\n\
         Content-Type: application/symlink\r\n\r\ntarget\r\n--{BOUNDARY}--\r\n"
    );
    let added = entries(&peer.rest.send(upload("/add"), link.as_bytes()).await);
    let cid = "QmbqcXVc1m3ptTWpceoVYfkn1gD6MRvjEFbVeMsBjSKQgT";
    assert_eq!((added[0].1.as_str(), added[0].2), (cid, 12));

    let progress = post(
        &peer,
        "progress=true&no-pin=true",
        &[("big.bin", Some(&big))],
    )
    .await;
    let lines = progress.lines();
    let counts: Vec<_> = lines
        .iter()
        .filter_map(|line| line["bytes"].as_u64())
        .collect();
    assert_eq!((lines.len(), counts), (4, vec![262_144, 524_288, 700_000]));
}

#[tokio::test]
async fn car_root_is_pinned_and_invalid_car_fails() {
    use ipfs_cluster_protocol::content::{car, hash::build_cid};
    let peer = Peer::start().await;
    let block = [
        8, 2, 18, 9, b'c', b'a', b'r', b' ', b'b', b'l', b'o', b'c', b'k', 24, 9,
    ];
    let node = [&[10, block.len() as u8], &block[..]].concat();
    let root = build_cid(0, 0x70, 0x12, 32, &node).unwrap();
    let archive = [car::encode_header(&[root]), car::section(&root, &node)].concat();
    let file = |archive: &[u8]| multipart(&[("x.car", Some(archive))]);
    let send = async |query: &str, body: &[u8]| {
        let request = upload(&format!("/add?format=car&{query}"));
        peer.rest.send(request, body).await
    };
    let added = send("name=carpin", &file(&archive)).await;
    let expected = json!({
        "name": "x.car", "cid": root.to_string(), "bytes": 17, "size": 9,
        "allocations": [peer.id().await],
    });
    assert_eq!(added.lines(), [expected]);
    assert_eq!(peer.pins().await, [root.to_string()]);

    let other = "QmazuPJPW7GJSLGnJgVTNFUyEXRVng9tk5SF9AHJdyXWmi"
        .parse()
        .unwrap();
    let two = [
        car::encode_header(&[root, other]),
        car::section(&root, &node),
    ]
    .concat();
    let mut corrupt = archive.clone();
    *corrupt.last_mut().unwrap() ^= 1;
    for (query, archive, message) in [
        ("", &archive[..archive.len() - 1], "unexpected EOF"),
        ("", b"hello cluster\n", "unexpected EOF"),
        ("shard=true", &car::encode_header(&[other]), "is incomplete"),
        ("shard=true", &two, "only CAR files with a single root"),
        (
            "wrap-with-directory=true",
            &archive,
            "cannot wrap a CAR file upload",
        ),
        ("", &corrupt, &root.to_string()),
    ] {
        let failed = send(query, &file(archive)).await;
        let error = failed.trailer.unwrap();
        assert!(error.contains(message), "{error}");
    }
    assert_eq!(peer.pins().await.len(), 1);
}
