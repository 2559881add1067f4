//! Tests of requests for URLs, with scripted servers on loopback.

use std::{sync::Arc, time::Duration};

use http::{HeaderMap, HeaderValue, Request, header};
use ipfs_cluster_runtime::{
    env::{Connect, real},
    http::{empty_body, read_body, url::HttpUrl},
};
use ipfs_cluster_tests::stubs::http_server::{ScriptedConnect, ScriptedServer, Step, addr, plain};
use tokio::{io::copy_bidirectional, net::TcpListener};

pub(crate) const LIMIT: Duration = Duration::from_secs(60);

/// Serves on a free port. Returns the host and the port.
pub(crate) async fn listen(server: &Arc<ScriptedServer>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let authority = listener.local_addr().unwrap().to_string();
    let connect = ScriptedConnect(server.clone());
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let mut far = connect.connect(addr()).await.unwrap();
            tokio::spawn(async move { copy_bidirectional(&mut near, &mut far).await });
        }
    });
    authority
}

/// Returns a response without a body. `head` is a status and optional header lines.
pub(crate) fn empty(head: &str) -> Vec<Step> {
    raw(&format!("HTTP/1.1 {head}\r\nContent-Length: 0\r\n\r\n"))
}

pub(crate) fn raw(response: &str) -> Vec<Step> {
    vec![Step::Send(response.into())]
}

/// Returns the status and the body of a response.
pub(crate) async fn get_with(
    connect: &Arc<dyn Connect>,
    url: &str,
    headers: &HeaderMap,
) -> Result<String, String> {
    let response = HttpUrl::parse(url)?.get(connect, headers, LIMIT).await?;
    let status = response.status().as_u16();
    let body = read_body(response.into_body(), 100, LIMIT).await;
    let body = body.map_err(|e| e.to_string())?;
    Ok(format!("{status} {}", String::from_utf8_lossy(&body)))
}

async fn get(url: &str) -> Result<String, String> {
    get_with(&real::env().connect, url, &HeaderMap::new()).await
}

/// Requests `/` from a server with one response.
async fn get_response(steps: Vec<Step>) -> Result<String, String> {
    let server = ScriptedServer::new(move |_| steps.clone());
    get(&format!("http://{}", listen(&server).await)).await
}

#[tokio::test]
async fn request_names_host_agent_and_encoding() {
    let server = ScriptedServer::new(|_| plain(200, ""));
    let connect: Arc<dyn Connect> = Arc::new(ScriptedConnect(server.clone()));
    for (url, host) in [
        ("http://a.test", "a.test"),
        ("http://a.test:80", "a.test"),
        ("http://a.test:443", "a.test:443"),
        ("http://[::1]", "[::1]"),
    ] {
        let client = HttpUrl::parse(url).unwrap().client(&connect).unwrap();
        client
            .request(Request::new(empty_body()), LIMIT)
            .await
            .unwrap();
        let headers = server.requests().pop().unwrap().headers;
        assert_eq!(headers["host"], host);
        assert!(headers["user-agent"].starts_with("ipfs-cluster/"));
        assert_eq!(headers["accept-encoding"], "identity");
    }
}

#[tokio::test]
async fn relative_redirects_are_followed() {
    let server = ScriptedServer::new(|got| match got.target.as_str() {
        "/a/b/c" => empty("301 X\r\nLocation: d"),
        "/a/b/d" => empty("302 X\r\nLocation: ../e f#part"),
        "/a/e%20f" => empty("303 X\r\nLocation: ?g"),
        "/a/e%20f?g" => empty(&format!("307 X\r\nLocation: //{}/h", got.headers["host"])),
        "/h" => empty("308 X\r\nLocation: /i"),
        target => plain(200, target),
    });
    let url = format!("http://{}/a/b/c", listen(&server).await);
    assert_eq!(get(&url).await.unwrap(), "200 /i");
}

#[tokio::test]
async fn redirects_are_bounded_and_only_real_ones() {
    let endless = get_response(empty("302 X\r\nLocation: /")).await;
    assert_eq!(endless.unwrap_err(), "too many redirects");
    for status in [300, 305] {
        let response = get_response(empty(&format!("{status} X\r\nLocation: /"))).await;
        assert_eq!(response.unwrap(), format!("{status} "));
    }
}

#[tokio::test]
async fn credentials_stay_with_their_origin() {
    let other = ScriptedServer::new(|_| plain(200, "ok"));
    let away = format!("302 X\r\nLocation: http://{}/", listen(&other).await);
    let first = ScriptedServer::new(move |got| match got.target.as_str() {
        "/" => empty("302 X\r\nLocation: /next"),
        _ => empty(&away),
    });
    let authority = listen(&first).await;
    get(&format!("http://user:p%40ss@{authority}/"))
        .await
        .unwrap();
    let token = [(header::AUTHORIZATION, HeaderValue::from_static("Bearer t"))];
    let (url, headers) = (format!("http://{authority}/"), HeaderMap::from_iter(token));
    get_with(&real::env().connect, &url, &headers)
        .await
        .unwrap();
    let logins = |server: &ScriptedServer| {
        let requests = server.requests().into_iter();
        Vec::from_iter(requests.filter_map(|mut got| got.headers.remove("authorization")))
    };
    let basic = "Basic dXNlcjpwQHNz";
    assert_eq!(logins(&first), [basic, basic, "Bearer t", "Bearer t"]);
    assert_eq!((other.requests().len(), logins(&other)), (2, vec![]));
}

#[tokio::test]
async fn interim_responses_are_skipped() {
    let interim = raw("HTTP/1.1 100 X\r\n\r\nHTTP/1.1 103 X\r\nLink: </a>\r\n\r\n");
    let response = get_response([interim, plain(200, "ok")].concat()).await;
    assert_eq!(response.unwrap(), "200 ok");
}

#[tokio::test]
async fn statuses_without_content_need_no_body() {
    for status in [204, 304] {
        let headers = "Content-Length: 5\r\nContent-Encoding: gzip";
        let response = raw(&format!("HTTP/1.1 {status} X\r\n{headers}\r\n\r\n"));
        assert_eq!(get_response(response).await.unwrap(), format!("{status} "));
    }
}

#[tokio::test]
async fn compressed_response_is_error_with_cause() {
    let encoded = |coding: &str| {
        let headers = format!("Content-Encoding: {coding}\r\nContent-Length: 2");
        get_response(raw(&format!("HTTP/1.1 200 X\r\n{headers}\r\n\r\nok")))
    };
    let error = encoded("GZip").await.unwrap_err();
    assert!(error.contains("Content-Encoding gzip"), "{error}");
    for harmless in ["identity", "UTF-8"] {
        assert_eq!(encoded(harmless).await.unwrap(), "200 ok");
    }
}

#[tokio::test]
async fn truncated_body_is_error_with_cause() {
    let start = raw("HTTP/1.1 200 X\r\nContent-Length: 5\r\n\r\nok");
    let error = get_response([start, vec![Step::Close]].concat()).await;
    let error = error.unwrap_err();
    assert!(error.contains("end of file before"), "{error}");
}

#[tokio::test]
async fn busy_server_gets_few_further_requests() {
    for (head, requests) in [
        ("503 X\r\nRetry-After: 0", 3),
        ("429 X\r\nRetry-After: 0", 3),
        ("429 X\r\nRetry-After: 3600", 1),
        ("503 X", 1),
        ("500 X\r\nRetry-After: 0", 1),
    ] {
        let server = ScriptedServer::new(move |_| empty(head));
        let response = get(&format!("http://{}", listen(&server).await)).await;
        assert_eq!(response.unwrap(), head[..4]);
        assert_eq!(server.requests().len(), requests, "{head}");
    }
}

#[tokio::test]
async fn only_safe_request_survives_stale_connection() {
    for (method, is_repeated) in [("GET", true), ("POST", false), ("DELETE", false)] {
        let server = ScriptedServer::new(|got| match (got.connection, got.target.as_str()) {
            (0, "/2") => vec![Step::Close],
            _ => plain(200, ""),
        });
        let url = HttpUrl::parse(&format!("http://{}", listen(&server).await)).unwrap();
        let client = url.client(&real::env().connect).unwrap();
        let send = |target| {
            let request = Request::builder().method(method).uri(target);
            client.request(request.body(empty_body()).unwrap(), LIMIT)
        };
        send("/1").await.unwrap();
        assert_eq!(send("/2").await.is_ok(), is_repeated, "{method}");
        assert_eq!(server.requests().len(), 2 + usize::from(is_repeated));
    }
}

#[test]
fn odd_urls_keep_their_meaning() {
    assert_eq!(HttpUrl::parse("http://a.test?x").unwrap().path(), "/?x");
    for url in ["http://a.test:99999/", "http://a.test:x/"] {
        assert!(HttpUrl::parse(url).is_err(), "{url}");
    }
    let url = HttpUrl::parse("https://user:secret@a.test/").unwrap();
    let downgrade = url.redirect("http://user:secret@a.test/?secret");
    let texts = format!("{url:?} {}", downgrade.unwrap_err());
    assert!(!texts.contains("secret"), "{texts}");
}
