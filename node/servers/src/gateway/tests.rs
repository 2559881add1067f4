use std::{path::Path, time::Duration};

use http_body_util::BodyExt;
use ipfs_cluster_control::names::Resolver;
use ipfs_cluster_ipfs::embedded::{self, EmbeddedConfig};
use ipfs_cluster_protocol::content::{
    Block, DAG_CBOR, DAG_JSON,
    car::{CarItem, CarReader},
    directory::DirectoryTree,
    file::FileBuilder,
    hash::build_cid,
    ipld::{self, Ipld},
    options::{ChunkerSpec, ImportOptions},
};
use ipfs_cluster_runtime::env::real;
use tempfile::TempDir;
use tokio::sync::watch;

use super::*;

mod pages_and_ranges;

/// Starts an embedded IPFS node on loopback. It waits 5 seconds for unavailable blocks.
async fn embedded_node(dir: &Path) -> Arc<Embedded> {
    let config = EmbeddedConfig {
        pin_timeout: Duration::from_secs(5),
        ..EmbeddedConfig::on_loopback(dir)
    };
    embedded::start(config, &real::env()).await.unwrap()
}

struct Site {
    service: GatewayService,
    node: Arc<Embedded>,
    root: Cid,
    _dir: TempDir,
}

fn bytes() -> Vec<u8> {
    (0..5000u32).map(|n| (n * 7 / 3) as u8).collect()
}

const REDIRECTS: &[u8] =
    b"/old/* /page/:splat 302\n/app/* /page/index.html 200\n/gone /page/ 410\n";

/// Creates a directory with a file of many blocks, an index page, equal files, and a HAMT
/// directory.
async fn site() -> Site {
    let dir = tempfile::tempdir().unwrap();
    let node = embedded_node(dir.path()).await;
    let mut options = ImportOptions {
        chunker: ChunkerSpec::Size(100),
        file_links_max: 10,
        raw_leaves: true,
        ..ImportOptions::default()
    };
    options.cid_options.version = 1;
    options.directories.links_max = Some(20);
    let (mut tree, mut out) = (DirectoryTree::default(), vec![]);
    let mut add = |path: &str, content: &[u8]| {
        let mut file = FileBuilder::new(&options).unwrap();
        file.write(Bytes::copy_from_slice(content), &mut out);
        tree.insert(path, file.finish(&mut out)).unwrap();
    };
    add("r/large.txt", &bytes());
    add("r/page/index.html", b"<p>own</p>");
    add("r/_redirects", REDIRECTS);
    add("r/token", br#"{"name": "Token #1"}"#);
    add("r/empty", b"");
    add("r/twice/a", b"the same");
    add("r/twice/b", b"the same");
    for n in 0..40 {
        add(&format!("r/many/{n} &"), &[n]);
    }
    let root = tree
        .finish(&options, &mut out)
        .unwrap()
        .last()
        .unwrap()
        .root
        .cid;
    node.block_put(out).await.unwrap();
    let service = GatewayService {
        node: node.clone(),
        cluster_only: false,
        hosts: vec![],
        timeout: Duration::from_secs(5),
        names: Names {
            resolver: Resolver::new(
                node.clone(),
                watch::channel(Arc::default()).1,
                watch::channel(Arc::default()).1,
            ),
            scope: SearchScope::Cluster,
        },
        pages: pages::PageCache::default(),
        rules: cache::Cache::new(service::RULES_BYTES_MAX),
        compressor: compression::Compressor::new(&*real::env().executors),
    };
    Site {
        service,
        node,
        root,
        _dir: dir,
    }
}

impl Site {
    async fn get(&self, rest: &str, headers: &[(&str, &str)]) -> (u16, HeaderMap, Bytes) {
        self.request(Method::GET, rest, headers).await
    }

    async fn request(
        &self,
        method: Method,
        rest: &str,
        headers: &[(&str, &str)],
    ) -> (u16, HeaderMap, Bytes) {
        self.request_uri(method, &format!("/ipfs/{}{rest}", self.root), headers)
            .await
    }

    async fn request_uri(
        &self,
        method: Method,
        uri: &str,
        headers: &[(&str, &str)],
    ) -> (u16, HeaderMap, Bytes) {
        let mut request = Request::builder().method(method).uri(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(()).unwrap();
        let mut response = self.service.content(&request, None).await;
        add_cors(response.headers_mut());
        let (head, body) = without_body_for_head(request.method(), response).into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        (head.status.as_u16(), head.headers, body)
    }

    /// Returns the CIDs in a CAR archive after verifying the blocks.
    async fn car(&self, rest: &str) -> Vec<Cid> {
        let (status, headers, body) = self.get(rest, &[]).await;
        assert_eq!(status, 200, "{body:?}");
        assert!(
            headers["content-type"]
                .to_str()
                .unwrap()
                .starts_with("application/vnd.ipld.car")
        );
        let (mut reader, mut cids) = (CarReader::default(), vec![]);
        reader.push(&body);
        while let Some(item) = reader.next_item().unwrap() {
            if let CarItem::Block(block) = item {
                ipfs_cluster_protocol::content::hash::verify(&block.cid, &block.data).unwrap();
                cids.push(block.cid);
            }
        }
        reader.finish().unwrap();
        cids
    }
}

#[tokio::test]
async fn file_supports_ranges_etag_head_and_disposition() {
    let site = site().await;
    let (status, headers, body) = site.get("/large.txt", &[]).await;
    assert_eq!((status, &body[..]), (200, &bytes()[..]));
    assert_eq!(headers["content-type"], "text/plain; charset=utf-8");
    assert_eq!(headers["content-length"], "5000");
    assert_eq!(
        headers["cache-control"],
        "public, max-age=29030400, immutable"
    );
    let roots = headers["x-ipfs-roots"].to_str().unwrap().to_owned();
    assert!(roots.starts_with(&format!("{},", site.root)) && roots.matches(',').count() == 1);
    let etag = headers["etag"].to_str().unwrap().to_owned();
    let (status, _, body) = site.get("/large.txt", &[("if-none-match", &etag)]).await;
    assert_eq!((status, body.len()), (304, 0));

    let (status, headers, body) = site.get("/large.txt", &[("range", "bytes=150-449")]).await;
    assert_eq!((status, &body[..]), (206, &bytes()[150..450]));
    assert_eq!(headers["content-range"], "bytes 150-449/5000");
    let (status, headers, _) = site.get("/large.txt", &[("range", "bytes=5000-")]).await;
    assert_eq!(status, 416);
    assert_eq!(headers["content-range"], "bytes */5000");
    let (status, headers, body) = site.request(Method::HEAD, "/large.txt", &[]).await;
    assert_eq!((status, body.len()), (200, 0));
    assert_eq!(headers["content-length"], "5000");
    let (status, headers, _) = site
        .get("/large.txt?download=true&filename=%C3%A4.bin", &[])
        .await;
    assert_eq!(status, 200);
    assert_eq!(
        headers["content-disposition"],
        "attachment; filename=\"_.bin\"; filename*=UTF-8''%C3%A4.bin"
    );
    let (_, headers, _) = site.get("/large.txt?filename=b.txt", &[]).await;
    let disposition = headers["content-disposition"].to_str().unwrap();
    assert!(
        disposition.starts_with("inline; filename=\"b.txt\""),
        "{disposition}"
    );
    assert_eq!(site.request(Method::POST, "/", &[]).await.0, 405);
}

#[tokio::test]
async fn file_without_name_has_type_of_its_content() {
    let site = site().await;
    let (_, headers, _) = site.get("/twice/a", &[]).await;
    assert_eq!(headers["content-type"], "text/plain; charset=utf-8");
    let roots = headers["x-ipfs-roots"].to_str().unwrap().to_owned();
    let file = roots.rsplit(',').next().unwrap();
    let get = async |method: Method, query: &str| {
        let uri = format!("/ipfs/{file}{query}");
        let (_, headers, _) = site
            .request_uri(method, &uri, &[("range", "bytes=3-4")])
            .await;
        headers["content-type"].to_str().unwrap().to_owned()
    };
    for method in [Method::GET, Method::HEAD] {
        assert_eq!(get(method.clone(), "").await, "text/plain; charset=utf-8");
        assert_eq!(get(method, "?filename=a.png").await, "image/png");
    }
}

#[tokio::test]
async fn cors_allows_any_origin_to_read() {
    let site = site().await;
    for method in [Method::GET, Method::OPTIONS] {
        let (status, headers, _) = site.request(method.clone(), "/large.txt", &[]).await;
        assert_eq!(status, if method == Method::GET { 200 } else { 204 });
        assert_eq!(headers["access-control-allow-origin"], "*");
        assert_eq!(
            headers["access-control-allow-methods"],
            "GET, HEAD, OPTIONS"
        );
        for (name, wanted) in [
            ("access-control-allow-headers", "Range"),
            ("access-control-expose-headers", "X-Ipfs-Roots"),
        ] {
            assert!(headers[name].to_str().unwrap().contains(wanted), "{name}");
        }
    }
}

#[tokio::test]
async fn redirects_of_website_apply_to_missing_paths() {
    let site = site().await;
    let (service, root) = (&site.service, website::Website::of_root(&site.root));
    for (path, status, location, content) in [
        ("/app/settings", 200, "", "<p>own</p>"),
        ("/old/index.html", 302, "/page/index.html", ""),
        ("/gone", 410, "", "<p>own</p>"),
        ("/page", 301, "/page/", ""),
        ("//page?x=y", 301, "/page/?x=y", ""),
        ("/twice/a", 200, "", "the same"),
    ] {
        let request = Request::get(path).body(()).unwrap();
        let response = service.website(request, &root).await;
        let (head, body) = response.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        assert_eq!(
            (head.status.as_u16(), &*body),
            (status, content.as_bytes()),
            "{path}"
        );
        let found = head.headers.get(header::LOCATION);
        assert_eq!(found.map_or("", |to| to.to_str().unwrap()), location);
    }
    for path in ["/nothing", "/app/x?format=raw"] {
        let request = Request::get(path).body(()).unwrap();
        let response = service.website(request, &root).await;
        assert_eq!(response.status(), 404, "{path}");
    }
    // Paths on a shared host name have no redirects.
    assert_eq!(site.get("/app/settings", &[]).await.0, 404);
}

/// Requests to `/ipfs/ROOT…` and the responses that the specifications of the path gateway and the
/// trustless gateway require. `*` stands for a header without a certain value, and an empty value for
/// a missing header.
type Row = (
    &'static str,
    &'static [(&'static str, &'static str)],
    u16,
    &'static [(&'static str, &'static str)],
);

const ACCEPT_RAW: (&str, &str) = ("accept", "application/vnd.ipld.raw");
const ACCEPT_CAR: (&str, &str) = (
    "accept",
    "application/vnd.ipld.car;version=1;order=dfs;dups=y",
);
const AXIOS: (&str, &str) = ("accept", "application/json, text/plain, */*");
const WORKER: (&str, &str) = ("service-worker", "script");
const IMMUTABLE: (&str, &str) = ("cache-control", "public, max-age=29030400, immutable");

#[rustfmt::skip]
const SPECIFICATION: &[Row] = &[
    // Formats
    ("/large.txt", &[], 200, &[("content-type", "text/plain; charset=utf-8"), ("vary", "Accept"), ("content-location", ""), IMMUTABLE]),
    ("/large.txt?format=raw", &[], 200, &[("content-type", "application/vnd.ipld.raw"), ("vary", ""), ("content-location", "")]),
    ("/large.txt", &[ACCEPT_RAW], 200, &[("content-location", "/ipfs/ROOT/large.txt?format=raw"), ("vary", "Accept"), ("x-content-type-options", "nosniff")]),
    ("/large.txt?x=y", &[ACCEPT_RAW], 200, &[("content-location", "/ipfs/ROOT/large.txt?x=y&format=raw")]),
    ("/large.txt?format=raw", &[ACCEPT_RAW], 200, &[("content-location", "")]),
    ("/large.txt?format=raw", &[ACCEPT_CAR], 200, &[("content-type", "application/vnd.ipld.raw"), ("content-location", "/ipfs/ROOT/large.txt?format=raw")]),
    ("/large.txt", &[ACCEPT_CAR], 200, &[
        ("content-type", "application/vnd.ipld.car; version=1; order=dfs; dups=y"),
        ("content-location", "/ipfs/ROOT/large.txt?format=car&car-dups=y"), ("accept-ranges", "none"),
    ]),
    ("/large.txt", &[("accept", "application/vnd.ipld.raw;q=0.5, text/html")], 200, &[("content-type", "text/plain; charset=utf-8")]),
    ("/large.txt", &[("accept", "*/*, application/vnd.ipld.raw")], 200, &[("content-type", "application/vnd.ipld.raw")]),
    ("/large.txt", &[("accept", "application/vnd.ipfs.ipns-record")], 400, &[]),
    ("/large.txt", &[AXIOS], 200, &[("content-type", "text/plain; charset=utf-8"), ("content-location", "")]),
    ("/large.txt?format=webp&dag-scope=x", &[], 200, &[("content-length", "5000"), ("vary", "Accept")]),
    ("/token", &[], 200, &[("content-type", "application/json")]),
    ("/empty", &[("range", "bytes=0-99")], 200, &[("content-length", "0")]),
    ("/large.txt?format=ipns-record", &[], 400, &[]),
    ("?format=tar", &[], 200, &[("content-type", "application/x-tar"), ("content-disposition", "*")]),
    ("?format=car&car-order=random", &[], 400, &[]),
    ("?format=car&car-dups=maybe", &[], 400, &[]),
    ("?format=car&entity-bytes=x", &[], 400, &[]),
    // Names
    ("/large.txt?filename=b.png", &[], 200, &[("content-type", "image/png"), ("content-disposition", "inline; filename=\"b.png\"; filename*=UTF-8''b.png")]),
    ("/large.txt?download=true", &[], 200, &[("content-disposition", "attachment; filename=\"large.txt\"; filename*=UTF-8''large.txt")]),
    // Ranges
    ("/large.txt", &[("range", "bytes=0-9")], 206, &[("content-range", "bytes 0-9/5000"), ("content-length", "10")]),
    ("/large.txt", &[("range", "bytes=0-9,20-29")], 206, &[("content-range", "")]),
    ("/large.txt", &[("range", "bytes=0-9"), ("if-range", "\"other\"")], 200, &[("content-length", "5000")]),
    ("/large.txt", &[("range", "bytes=9999-")], 416, &[("content-range", "bytes */5000")]),
    // Caches
    ("/large.txt", &[("if-none-match", "*")], 304, &[("etag", "*"), ("vary", "Accept"), IMMUTABLE]),
    ("/many/", &[], 200, &[("etag", "*"), ("x-ipfs-path", "/ipfs/ROOT/many/"), ("x-ipfs-roots", "*")]),
    // Paths
    ("/many", &[], 301, &[("location", "/ipfs/ROOT/many/")]),
    ("/none", &[], 404, &[]),
    ("/large.txt/none", &[], 404, &[]),
    ("/none?format=car", &[], 404, &[]),
    // Service workers
    ("", &[WORKER], 400, &[]),
    ("/", &[WORKER], 200, &[]),
    ("/large.txt", &[WORKER], 200, &[]),
];

#[tokio::test]
async fn responses_follow_specification() {
    let site = site().await;
    let root = site.root.to_string();
    for (path, headers, status, expected) in SPECIFICATION {
        for method in [Method::GET, Method::HEAD] {
            let (found, response, body) = site.request(method.clone(), path, headers).await;
            let row = format!("{method} {path} {headers:?}: {response:?}");
            assert_eq!(found, *status, "{row}");
            assert!(method == Method::GET || body.is_empty(), "{row}");
            for (name, value) in *expected {
                let header = response.get(*name).map(|value| value.to_str().unwrap());
                match *value {
                    "*" => assert!(header.is_some(), "{name} {row}"),
                    "" => assert_eq!(header, None, "{row}"),
                    value => assert_eq!(header, Some(&*value.replace("ROOT", &root)), "{row}"),
                }
            }
        }
    }
}

#[tokio::test]
async fn missing_root_and_probe_have_status_of_each_format() {
    let site = site().await;
    let dir = tempfile::tempdir().unwrap();
    let empty = embedded_node(dir.path()).await;
    for format in ["", "?format=raw", "?format=car", "?format=tar"] {
        for method in [Method::GET, Method::HEAD] {
            let uri = format!("/ipfs/{}{format}", site.root);
            let request = Request::builder().method(method.clone()).uri(uri);
            let request = request.body(()).unwrap();
            let response = handle(&empty, &empty.cluster_blocks(), &request, None).await;
            assert_eq!(response.status(), 404, "{method} {format}");
            let probe = format!("/ipfs/bafkqaaa{format}");
            let (status, ..) = site.request_uri(method, &probe, &[]).await;
            assert_eq!(status, 200, "{format}");
        }
    }
}

#[tokio::test]
async fn only_if_cached_missing_content_returns_412() {
    let site = site().await;
    let cached = [("cache-control", "only-if-cached")];
    for method in [Method::GET, Method::HEAD] {
        let (status, ..) = site.request(method.clone(), "/large.txt", &cached).await;
        assert_eq!(status, 200);
        let elsewhere = site.request_uri(
            method,
            "/ipfs/QmYzfKSE55XCjD1MW128RfciAf2DViABhEiXfgVFMabSjN",
            &cached,
        );
        assert_eq!(elsewhere.await.0, 412);
    }
}

#[tokio::test]
async fn content_of_other_member_leaves_no_copy() {
    let site = site().await;
    let dir = tempfile::tempdir().unwrap();
    let node = embedded_node(dir.path()).await;
    node.set_members(&[site.node.peer_id().clone()]);
    let address = site.node.addresses()[0].clone();
    node.swarm_connect(address).await.unwrap();
    let get = async |uri: String| {
        let request = Request::get(uri).body(()).unwrap();
        let (head, body) = handle(&node, &node.cluster_blocks(), &request, None)
            .await
            .into_parts();
        (head.status, body.collect().await.unwrap().to_bytes())
    };
    let (status, body) = get(format!("/ipfs/{}/large.txt", site.root)).await;
    assert_eq!((status, &body[..]), (StatusCode::OK, &bytes()[..]));
    assert_eq!(node.repo_stat().await.unwrap().repo_size, 0);
    let missing = coded(DAG_CBOR, vec![0xf6]).cid;
    let (status, body) = get(format!("/ipfs/{missing}")).await;
    assert_eq!(status, StatusCode::NOT_FOUND, "{body:?}");
}

fn coded(codec: u64, data: Vec<u8>) -> Block {
    let cid = build_cid(1, codec, 0x12, 32, &data).unwrap();
    let data = data.into();
    Block { cid, data }
}

/// Stores a CBOR and a JSON block with a link to a directory. Returns both blocks and the
/// directory.
async fn linked(site: &Site) -> (Block, Block, Cid) {
    let (_, headers, _) = site.get("/page?format=raw", &[]).await;
    let roots = headers["x-ipfs-roots"].to_str().unwrap();
    let directory: Cid = roots.rsplit(',').next().unwrap().parse().unwrap();
    let value = Ipld::Map(vec![
        ("n".to_owned(), Ipld::Integer(1)),
        ("page".to_owned(), Ipld::Link(directory.into())),
    ]);
    let of = |codec| coded(codec, ipld::encode(codec, &value).unwrap());
    let (cbor, json) = (of(DAG_CBOR), of(DAG_JSON));
    let blocks = vec![cbor.clone(), json.clone()];
    site.node.block_put(blocks).await.unwrap();
    (cbor, json, directory)
}

#[tokio::test]
async fn ipld_block_is_served_without_codec_conversion() {
    let site = site().await;
    let (cbor, json, directory) = linked(&site).await;
    let plain = coded(0x0200, b"{\"a\":1}".to_vec());
    site.node.block_put(vec![plain.clone()]).await.unwrap();
    let get = |cid: &Cid, rest: &str, accept: &'static str| {
        let target = format!("/ipfs/{cid}{rest}");
        let site = &site;
        async move {
            site.request_uri(Method::GET, &target, &[("accept", accept)])
                .await
        }
    };
    for (block, kind, shown, name) in [
        (&cbor, "application/vnd.ipld.dag-cbor", "attachment", "cbor"),
        (&json, "application/vnd.ipld.dag-json", "inline", "json"),
        (&plain, "application/json", "inline", "json"),
    ] {
        for accept in ["*/*", kind] {
            let (status, headers, body) = get(&block.cid, "", accept).await;
            assert_eq!((status, &body), (200, &block.data));
            assert_eq!(headers["content-type"], kind);
            let wanted = format!("{shown}; filename=\"{}.{name}\"", block.cid);
            let disposition = headers["content-disposition"].to_str().unwrap();
            assert!(disposition.starts_with(&wanted), "{disposition}");
        }
    }
    let (target, range) = (format!("/ipfs/{}", plain.cid), [("range", "bytes=1-3")]);
    let (status, _, part) = site.request_uri(Method::GET, &target, &range).await;
    assert_eq!((status, &part[..]), (206, &b"\"a\""[..]));
    // The gateway does not convert blocks, but DAG-JSON is also valid JSON.
    assert_eq!(get(&cbor.cid, "?format=dag-json", "*/*").await.0, 406);
    assert_eq!(
        get(&json.cid, "", "application/vnd.ipld.dag-cbor").await.0,
        406
    );
    assert_eq!(get(&directory, "?format=dag-json", "*/*").await.0, 406);
    let (status, headers, _) = get(&json.cid, "?format=json", "*/*").await;
    assert_eq!(
        (status, headers["content-type"].to_str().unwrap()),
        (200, "application/json")
    );
    // Clients may request files as JSON.
    let (status, headers, _) = site
        .get("/large.txt", &[("accept", "application/json")])
        .await;
    assert_eq!(
        (status, headers["content-type"].to_str().unwrap()),
        (200, "text/plain; charset=utf-8")
    );
}

#[tokio::test]
async fn path_resolves_through_cbor_and_json_links() {
    let site = site().await;
    let (cbor, json, directory) = linked(&site).await;
    for node in [cbor.cid, json.cid] {
        let get = |rest: &str| {
            let target = format!("/ipfs/{node}{rest}");
            let site = &site;
            async move { site.request_uri(Method::GET, &target, &[]).await }
        };
        let (status, headers, body) = get("/page/index.html").await;
        assert_eq!((status, &body[..]), (200, &b"<p>own</p>"[..]));
        let roots = headers["x-ipfs-roots"].to_str().unwrap();
        assert!(
            roots.starts_with(&format!("{node},{directory},")),
            "{roots}"
        );
        assert_eq!(get("/n").await.0, 501);
        assert_eq!(get("/nothing").await.0, 404);
    }
}

#[tokio::test]
async fn directory_serves_index_page_or_listing() {
    let site = site().await;
    let (status, headers, _) = site.get("/many?x=y", &[]).await;
    assert_eq!(status, 301);
    assert_eq!(
        headers["location"],
        format!("/ipfs/{}/many/?x=y", site.root)
    );
    let (status, headers, body) = site.get("/many/", &[]).await;
    let page = String::from_utf8(body.to_vec()).unwrap();
    assert_eq!((status, page.matches("<tr><td>").count()), (200, 41));
    assert!(page.contains("/many/7%20%26\">7 &amp;</a>"), "{page}");
    let etag = headers["etag"].to_str().unwrap().to_owned();
    assert_eq!(site.get("/many/", &[("if-none-match", &etag)]).await.0, 304);
    let (status, headers, body) = site.get("/page/", &[]).await;
    assert_eq!((status, &body[..]), (200, &b"<p>own</p>"[..]));
    assert_eq!(headers["content-type"], "text/html");
    // The ETag of an index page contains the CID of the directory.
    let roots = headers["x-ipfs-roots"].to_str().unwrap();
    let directory_etag = format!("\"{}\"", roots.rsplit(',').next().unwrap());
    assert_eq!(headers["etag"], directory_etag);
    assert_eq!(
        site.get("/page/", &[("if-none-match", &directory_etag)])
            .await
            .0,
        304
    );
    let (status, _, body) = site.get("/none", &[]).await;
    let text = String::from_utf8(body.to_vec()).unwrap();
    assert!(
        status == 404 && text.starts_with("no link named \"none\""),
        "{text}"
    );
}

#[tokio::test]
async fn serves_raw_blocks_car_scopes_and_tar() {
    let site = site().await;
    let accept = [("accept", "application/vnd.ipld.raw")];
    let (status, headers, body) = site.get("", &accept).await;
    assert_eq!(status, 200);
    assert_eq!(headers["content-type"], "application/vnd.ipld.raw");
    assert_eq!(headers["x-content-type-options"], "nosniff");
    ipfs_cluster_protocol::content::hash::verify(&site.root, &body).unwrap();
    let (status, _, part) = site.get("?format=raw", &[("range", "bytes=1-3")]).await;
    assert_eq!((status, &part[..]), (206, &body[1..4]));

    let path = site.car("/large.txt?format=car&dag-scope=block").await;
    assert_eq!((path.len(), path[0]), (2, site.root));
    // 50 leaves, 5 nodes with 10 leaves each, the root of the file, and the directory.
    assert_eq!(site.car("/large.txt?format=car").await.len(), 57);
    // One leaf, the two nodes above the leaf, and the directory.
    let part = site
        .car("/large.txt?format=car&entity-bytes=1000:1050")
        .await;
    assert_eq!(part.len(), 4);
    // Same range with offsets from the end.
    let same = "/large.txt?format=car&entity-bytes=-4000:-3950";
    assert_eq!(site.car(same).await, part);
    // The listing of a HAMT directory needs several blocks, but none of the 40 files.
    let listed = site.car("/many/?format=car&dag-scope=entity").await;
    let all = site.car("/many?format=car").await;
    assert!(
        listed.len() > 2 && listed.len() + 40 == all.len(),
        "{} {}",
        listed.len(),
        all.len()
    );
    // Both files consist of the same block.
    let twice = site.car("/twice?format=car&car-dups=y").await;
    let once = site.car("/twice?format=car").await;
    assert_eq!((twice.len(), once.len()), (4, 3));
    let (_, headers, _) = site.get("/twice?format=car&car-dups=y", &[]).await;
    let kind = headers["content-type"].to_str().unwrap();
    assert!(kind.ends_with("order=dfs; dups=y"), "{kind}");
    // Archives omit identity CIDs, which contain their data.
    let inlined = "/ipfs/bafkqaf3imvwgy3zaneqgc3janfxgy2lomvscay3jmqfa?format=car";
    let (status, _, body) = site.request_uri(Method::GET, inlined, &[]).await;
    let mut reader = CarReader::default();
    reader.push(&body);
    while let Some(item) = reader.next_item().unwrap() {
        assert!(!matches!(item, CarItem::Block(_)));
    }
    assert_eq!(status, 200);
    let (status, headers, body) = site.get("/page?format=tar", &[]).await;
    assert_eq!((status, body.len() % 512), (200, 0));
    assert_eq!(headers["content-type"], "application/x-tar");
}
