//! Generated pages, several ranges, and content with missing blocks.

use ipfs_cluster_ipfs::denylist::RuleList;
use ipfs_cluster_protocol::content::dag_pb::{DagPbLink, DagPbNode};

use super::*;

#[tokio::test]
async fn several_ranges_have_one_part_each() {
    let site = site().await;
    let range = ("range", "bytes=6-8,-3");
    let (status, headers, body) = site.get("/page/", &[range]).await;
    let kind = headers["content-type"].to_str().unwrap();
    let boundary = kind
        .strip_prefix("multipart/byteranges; boundary=")
        .unwrap();
    let head = format!("\r\n--{boundary}\r\nContent-Type: text/html\r\nContent-Range: bytes");
    let expected =
        format!("{head} 6-8/10\r\n\r\n</p{head} 7-9/10\r\n\r\n/p>\r\n--{boundary}--\r\n");
    assert_eq!((status, body), (206, expected.clone().into()));
    assert_eq!(headers["content-length"], expected.len().to_string());
}

#[tokio::test]
async fn range_needs_no_block_outside_of_it() {
    let site = site().await;
    let options = ImportOptions {
        chunker: ChunkerSpec::Size(100),
        ..ImportOptions::default()
    };
    let content = Bytes::from_iter((0..300_u32).map(|n| (n / 100 + 1) as u8));
    let (root, mut blocks) = ipfs_cluster_tests::import_file(&content, &options);
    blocks.remove(0);
    site.node.block_put(blocks).await.unwrap();
    let (uri, range) = (format!("/ipfs/{}", root.cid), ("range", "bytes=199-200"));
    let (status, headers, body) = site.request_uri(Method::GET, &uri, &[range]).await;
    assert_eq!((status, &body[..]), (206, &[2, 3][..]));
    assert_eq!(headers["content-type"], "application/octet-stream");
}

#[tokio::test]
async fn only_browsers_get_the_page_of_a_node() {
    let site = site().await;
    let value = Ipld::Map(vec![("files".into(), Ipld::Link(site.root.into()))]);
    let node = coded(DAG_CBOR, ipld::encode(DAG_CBOR, &value).unwrap());
    site.node.block_put(vec![node.clone()]).await.unwrap();
    let get = async |query: &str, header| {
        let uri = format!("/ipfs/{}{query}", node.cid);
        site.request_uri(Method::GET, &uri, &[header]).await
    };
    let browser = ("accept", "text/html,*/*;q=0.8");
    let (_, headers, page) = get("", browser).await;
    let link = format!("<a href=\"/ipfs/{}/files\">{}</a>", node.cid, site.root);
    assert!(String::from_utf8_lossy(&page).contains(&link), "{page:?}");
    assert!(!headers.contains_key("content-disposition"));
    for (query, header) in [
        ("?download=true", browser),
        ("?format=dag-cbor", browser),
        ("", AXIOS),
    ] {
        assert_eq!(get(query, header).await.2, node.data, "{query}");
    }
    // An archive has the blocks of the path.
    let (_, _, archive) = get("/files/twice/a?format=car", browser).await;
    assert!(memchr::memmem::find(&archive, &node.data).is_some() && archive.ends_with(b"the same"));
}

#[tokio::test]
async fn website_has_its_own_paths_in_headers_and_listings() {
    let site = site().await;
    let website = website::Website {
        name: Some(("/ipns/a.test".to_owned(), Duration::ZERO)),
        ..website::Website::of_root(&site.root)
    };
    // The cache must not bring the links of the path gateway to the website.
    site.get("/twice/", &[]).await;
    for (path, status, text) in [("/twice/", 200, "href=\"/twice/a\""), ("/gone", 410, "own")] {
        let request = Request::get(path).body(()).unwrap();
        let (head, body) = site.service.website(request, &website).await.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        assert!(String::from_utf8_lossy(&body).contains(text), "{body:?}");
        assert_eq!(head.status, status);
        assert_eq!(head.headers["x-ipfs-path"], format!("/ipns/a.test{path}"));
        assert!(head.headers.contains_key("etag"));
    }
}

#[tokio::test]
async fn file_in_tar_may_move_up_to_the_root() {
    let site = site().await;
    let directory = |name: &str, cid| {
        let (name, dag_size) = (name.into(), 0);
        let (links, data) = (
            vec![DagPbLink {
                cid,
                name,
                dag_size,
            }],
            Some(vec![8, 1]),
        );
        coded(DAG_PB, DagPbNode { links, data }.encode())
    };
    let file = coded(RAW, b"x".to_vec());
    for (name, is_inside) in [
        ("../moved", true),
        ("../../moved", false),
        ("../a/b", false),
    ] {
        let inner = directory(name, file.cid);
        let root = directory("inner", inner.cid);
        let (path, moved) = (
            format!("/ipfs/{}", root.cid),
            format!("{}/moved\0", root.cid),
        );
        site.node
            .block_put(vec![file.clone(), inner, root])
            .await
            .unwrap();
        let archive = export::tar_stream(&site.service.source(), &path)
            .await
            .unwrap();
        let chunks: Result<Vec<_>, _> = archive.try_collect().await;
        let has_file = |chunks: Vec<Bytes>| chunks.iter().any(|c| c.starts_with(moved.as_bytes()));
        assert_eq!(
            chunks.ok().map(has_file),
            is_inside.then_some(true),
            "{name}"
        );
    }
}

#[tokio::test]
async fn link_in_tar_keeps_the_bytes_of_its_target() {
    let site = site().await;
    let (links, data) = (vec![], Some(b"\x08\x04\x12\x04caf\xe9".to_vec()));
    let link = coded(DAG_PB, DagPbNode { links, data }.encode());
    let uri = format!("/ipfs/{}?format=tar", link.cid);
    site.node.block_put(vec![link]).await.unwrap();
    let (_, _, archive) = site.request_uri(Method::GET, &uri, &[]).await;
    assert!(memchr::memmem::find(&archive, b"caf\xe9\0").is_some());
}

#[tokio::test]
async fn denied_index_page_stays_denied_below_a_parent() {
    let site = site().await;
    let value = Ipld::Map(vec![("site".into(), Ipld::Link(site.root.into()))]);
    let parent = coded(DAG_CBOR, ipld::encode(DAG_CBOR, &value).unwrap());
    site.node.block_put(vec![parent.clone()]).await.unwrap();
    let rule = format!("/ipfs/{}/page/index.html", site.root);
    let list = RuleList::parse("list", rule.as_bytes()).unwrap();
    site.node.denylist().set_lists(vec![Arc::new(list)]);
    for (path, status) in [("page/", 410), ("twice/", 200)] {
        let uri = format!("/ipfs/{}/site/{path}", parent.cid);
        assert_eq!(site.request_uri(Method::GET, &uri, &[]).await.0, status);
    }
}
