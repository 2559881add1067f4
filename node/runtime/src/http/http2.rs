//! Serves a connection with HTTP/2.
//!
//! Each running response takes memory. A connection can always run one, as with HTTP/1.1. Its further
//! requests wait for a limit that all connections of the server share.

use std::{convert::Infallible, pin::pin, sync::Arc, time::Duration};

use http::{HeaderValue, Request, Uri, header};
use http_body_util::BodyExt;
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::{
    sync::{Semaphore, watch},
    time::timeout,
};

use super::server::{HttpService, ServerLimits};
use crate::env::ByteStream;

/// Maximum number of concurrent requests of a connection.
const STREAMS_MAX: u32 = 100;
/// Maximum number of running responses of a server, in addition to one for each connection.
pub(super) const SHARED_STREAMS_MAX: usize = 4096;
/// Maximum size of the unread request bodies of a connection in bytes.
const RECEIVE_WINDOW_BYTES: u32 = 65_535;
/// Maximum size of the URL and the headers of a request in bytes. Clients learn it in advance.
const HEADER_LIST_BYTES_MAX: u32 = 65_534;

/// Serves a connection until the client closes it, it is idle, or the server stops.
pub(super) async fn serve(
    stream: ByteStream,
    service: HttpService,
    limits: ServerLimits,
    shared_slots: Arc<Semaphore>,
    mut stop: watch::Receiver<bool>,
) {
    let own_slot = Arc::new(Semaphore::new(1));
    let (count, requests) = watch::channel(0);
    let handler = service_fn(move |request: Request<Incoming>| {
        let open = OpenRequest::new(count.clone());
        let (own, shared, service) = (own_slot.clone(), shared_slots.clone(), service.clone());
        async move {
            let slot = tokio::select! {
                biased;
                slot = own.acquire_owned() => slot,
                slot = shared.acquire_owned() => slot,
            };
            let response = service(with_host_header(request)).await;
            // The body owns both values until its end.
            let keep = move |error| {
                let _ = (&slot, &open);
                error
            };
            Ok::<_, Infallible>(response.map(|body| body.map_err(keep).boxed_unsync()))
        }
    });
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .keep_alive_interval(limits.idle_timeout)
        .keep_alive_timeout(limits.idle_timeout)
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEADER_LIST_BYTES_MAX)
        .initial_connection_window_size(RECEIVE_WINDOW_BYTES);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), handler));
    let drain_timeout = tokio::select! {
        biased;
        _ = stop.wait_for(|s| *s) => limits.shutdown_timeout,
        // A slow client may still receive the buffered end of a response.
        () = wait_until_idle(requests, limits.idle_timeout) => limits.idle_timeout,
        _ = connection.as_mut() => return,
    };
    connection.as_mut().graceful_shutdown();
    let _ = timeout(drain_timeout, connection).await;
}

/// Counts a request of a connection until the value is dropped.
struct OpenRequest(watch::Sender<usize>);

impl OpenRequest {
    fn new(count: watch::Sender<usize>) -> Self {
        count.send_modify(|count| *count += 1);
        Self(count)
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

async fn wait_until_idle(mut requests: watch::Receiver<usize>, idle_timeout: Duration) {
    while requests.wait_for(|count| *count == 0).await.is_ok() {
        if !matches!(timeout(idle_timeout, requests.changed()).await, Ok(Ok(()))) {
            return;
        }
    }
}

/// Moves the host from the URI to the header, where the servers expect it.
fn with_host_header<B>(mut request: Request<B>) -> Request<B> {
    let uri = request.uri().clone().into_parts();
    if let Some(Ok(host)) = uri
        .authority
        .map(|host| HeaderValue::from_str(host.as_str()))
    {
        request.headers_mut().insert(header::HOST, host);
    }
    *request.uri_mut() = uri.path_and_query.map(Uri::from).unwrap_or_default();
    request
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use hyper::client::conn::http2::{SendRequest, handshake};
    use tokio::{
        task::JoinHandle,
        time::{Instant, sleep},
    };

    use super::*;
    use crate::http::{Body, Response, empty_body, full_body};

    /// Time for a response, above all timeouts of the server.
    const DELAY: Duration = Duration::from_secs(3600);

    async fn echo(request: Request<Incoming>) -> Response {
        sleep(DELAY).await;
        let host = request.headers()[header::HOST].to_str().unwrap();
        Response::new(full_body(format!("{host} {}", request.uri())))
    }

    fn start(shared_slots: usize) -> (ByteStream, JoinHandle<()>) {
        let (client, server) = tokio::io::duplex(4096);
        let server = tokio::spawn(async move {
            let (_running, stop) = watch::channel(false);
            let service = Arc::new(|request| echo(request).boxed());
            let slots = Arc::new(Semaphore::new(shared_slots));
            serve(
                Box::new(server),
                service,
                ServerLimits::default(),
                slots,
                stop,
            )
            .await;
        });
        (Box::new(client), server)
    }

    async fn get(mut client: SendRequest<Body>) {
        let request = Request::get("https://a.test:8443/b?c").body(empty_body());
        let response = client.send_request(request.unwrap()).await.unwrap();
        let body = response.collect().await.unwrap().to_bytes();
        assert_eq!(body, "a.test:8443 /b?c");
    }

    #[tokio::test(start_paused = true)]
    async fn requests_share_slots_and_idle_connection_closes() {
        for (shared_slots, rounds) in [(0, 4), (1, 2), (3, 1)] {
            let (stream, server) = start(shared_slots);
            let opened = handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
            let (client, connection) = opened.unwrap();
            tokio::spawn(connection);
            let started = Instant::now();
            futures::future::join_all((0..4).map(|_| get(client.clone()))).await;
            assert_eq!(started.elapsed().as_secs() / DELAY.as_secs(), rounds);
            timeout(DELAY, server).await.unwrap().unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn silent_client_is_disconnected() {
        let (_stream, server) = start(0);
        timeout(DELAY, server).await.unwrap().unwrap();
    }
}
