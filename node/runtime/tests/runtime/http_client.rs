//! Tests of the client with a scripted server.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http::{Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use ipfs_cluster_runtime::http::{
    Body,
    client::{HttpClient, HttpError, IDLE_TIMEOUT, ResponseBody},
    empty_body, full_body,
};
use ipfs_cluster_tests::stubs::http_server::{
    ScriptedConnect, ScriptedServer, Step, addr, chunk, chunked_head, end, plain,
};

const SOON: Duration = Duration::from_secs(5);

fn client(server: &Arc<ScriptedServer>) -> HttpClient {
    HttpClient::new(Arc::new(ScriptedConnect(server.clone())), addr())
}

fn post(target: &str, body: Body) -> Request<Body> {
    Request::post(target).body(body).unwrap()
}

async fn text(response: Response<ResponseBody>) -> String {
    let bytes = response.into_body().collect().await.unwrap().to_bytes();
    String::from_utf8(bytes.to_vec()).unwrap()
}

#[tokio::test]
async fn sequential_requests_reuse_one_connection() {
    let server = ScriptedServer::new(|got| plain(200, &got.target));
    let client = client(&server);
    for n in 0..5 {
        let target = format!("/api/v0/id?arg={n}");
        let response = client
            .request(post(&target, empty_body()), SOON)
            .await
            .unwrap();
        assert_eq!(response.status(), 200);
        assert_eq!(text(response).await, target);
    }
    let got = server.requests();
    assert_eq!(got.len(), 5);
    assert!(got.iter().all(|g| g.connection == 0), "{got:?}");
    assert_eq!(got[0].headers["host"], "ipfs.test:5001");
}

#[tokio::test]
async fn absolute_target_is_sent_in_origin_form() {
    let server = ScriptedServer::new(|_| plain(200, ""));
    let response = client(&server)
        .request(post("http://other.example/a?b=c", full_body("x")), SOON)
        .await
        .unwrap();
    assert_eq!(response.status(), 200);
    assert_eq!(server.requests()[0].target, "/a?b=c");
    assert_eq!(server.requests()[0].body, b"x");
}

#[tokio::test]
async fn streamed_request_body_arrives_complete() {
    let server = ScriptedServer::new(|got| plain(200, &got.body.len().to_string()));
    let pieces = (0..100u8).map(|n| Ok(Frame::data(Bytes::from(vec![n; 10_000]))));
    let body = StreamBody::new(futures::stream::iter(pieces)).boxed_unsync();
    let response = client(&server)
        .request(post("/up", body), SOON)
        .await
        .unwrap();
    assert_eq!(text(response).await, "1000000");
}

#[tokio::test]
async fn response_trailers_are_read() {
    let server = ScriptedServer::new(|_| {
        vec![
            chunked_head(200),
            chunk("{}\n"),
            end(Some("context deadline exceeded")),
        ]
    });
    let response = client(&server)
        .request(post("/t", empty_body()), SOON)
        .await
        .unwrap();
    let all = response.into_body().collect().await.unwrap();
    let trailers = all.trailers().unwrap();
    assert_eq!(trailers["x-stream-error"], "context deadline exceeded");
}

#[tokio::test]
async fn dropped_response_body_closes_connection() {
    let server = ScriptedServer::new(|got| match got.connection {
        0 => vec![chunked_head(200), chunk("part")],
        _ => plain(200, "whole"),
    });
    let client = client(&server);
    let mut first = client
        .request(post("/1", empty_body()), SOON)
        .await
        .unwrap();
    let frame = first.body_mut().frame().await.unwrap().unwrap();
    assert_eq!(frame.into_data().unwrap(), "part");
    drop(first);
    let second = client
        .request(post("/2", empty_body()), SOON)
        .await
        .unwrap();
    assert_eq!(text(second).await, "whole");
    assert_eq!(server.requests()[1].connection, 1);
}

#[tokio::test(start_paused = true)]
async fn idle_connection_is_not_reused_after_timeout() {
    let server = ScriptedServer::new(|_| plain(200, "ok"));
    let client = client(&server);
    for expected in [0, 0, 1] {
        if expected == 1 {
            tokio::time::sleep(IDLE_TIMEOUT).await;
        }
        text(client.request(post("/", empty_body()), SOON).await.unwrap()).await;
        assert_eq!(server.requests().last().unwrap().connection, expected);
    }
}

#[tokio::test]
async fn connection_closed_by_server_is_replaced() {
    let server = ScriptedServer::new(|got| {
        let mut steps = plain(200, "ok");
        if got.connection == 0 {
            steps.push(Step::Close);
        }
        steps
    });
    let client = client(&server);
    for _ in 0..3 {
        text(client.request(post("/", empty_body()), SOON).await.unwrap()).await;
    }
    assert_eq!(server.requests().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn silent_server_causes_timeout() {
    let server = ScriptedServer::new(|_| vec![Step::Wait(Duration::from_secs(3600))]);
    let error = client(&server)
        .request(post("/", empty_body()), SOON)
        .await
        .unwrap_err();
    assert_eq!(
        error.to_string(),
        "no response from ipfs.test:5001 within 5s"
    );
}

#[tokio::test(start_paused = true)]
async fn connection_limit_bounds_concurrent_requests() {
    let server = ScriptedServer::new(|_| vec![Step::Wait(Duration::from_secs(3600))]);
    let client = HttpClient::with_connections(Arc::new(ScriptedConnect(server.clone())), addr(), 2);
    let waits = (0..3).map(|_| client.request(post("/", empty_body()), SOON));
    let all = futures::future::join_all(waits).await;
    assert!(all.iter().all(Result::is_err));
    assert_eq!(server.requests().len(), 2);
}

#[tokio::test]
async fn refused_connection_and_invalid_response_are_errors() {
    let error = client(&ScriptedServer::refuse_connections())
        .request(post("/", empty_body()), SOON)
        .await
        .unwrap_err();
    assert_eq!(
        error.to_string(),
        "failed to connect to ipfs.test:5001: connection refused"
    );
    for garbage in [&b"\x00\xff\x17 not http\r\n\r\n"[..], b"HTTP/1.1 20", b""] {
        let server = ScriptedServer::new(move |_| vec![Step::Send(garbage.to_vec()), Step::Close]);
        let error = client(&server)
            .request(post("/", empty_body()), SOON)
            .await
            .unwrap_err();
        assert!(matches!(error, HttpError::Protocol { .. }), "{error}");
        assert_eq!(server.requests().len(), 1, "sent once only");
    }
}

#[tokio::test]
async fn truncated_response_body_is_error() {
    let server = ScriptedServer::new(|_| vec![chunked_head(200), chunk("part"), Step::Close]);
    let response = client(&server)
        .request(post("/", empty_body()), SOON)
        .await
        .unwrap();
    assert!(response.into_body().collect().await.is_err());
}

#[tokio::test]
async fn oversized_response_head_is_rejected() {
    let server = ScriptedServer::new(|_| {
        let line = format!("X-Long: {}\r\n", "a".repeat(9000));
        let mut steps = vec![Step::Send(b"HTTP/1.1 200 OK\r\n".to_vec())];
        steps.extend((0..50).map(|_| Step::Send(line.clone().into_bytes())));
        steps
    });
    let error = client(&server)
        .request(post("/", empty_body()), SOON)
        .await
        .unwrap_err();
    assert!(matches!(error, HttpError::Protocol { .. }), "{error}");
}
