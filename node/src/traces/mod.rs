//! Exports spans to a collector with OTLP over HTTP.

mod sender;

use std::{sync::Arc, time::Duration};

use futures::FutureExt;
use http::Request;
use ipfs_cluster_control::config::{EnvVars, TraceExport};
use ipfs_cluster_protocol::id::PeerId;
use ipfs_cluster_runtime::{
    env::Connect,
    http::{
        client::HttpClient,
        full_body,
        proxy::Proxy,
        read_body,
        response::{Pause, describe},
        url::{HttpUrl, without_login},
    },
    spans::TARGET,
};
use opentelemetry::{KeyValue, trace::TracerProvider};
use opentelemetry_http::{Bytes, HttpError, Response};
use opentelemetry_otlp::{RetryPolicy, SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::{
    Resource,
    trace::{Sampler, SdkTracerProvider},
};
use tracing::{Level, Subscriber};
use tracing_subscriber::{Layer, filter::Targets, registry::LookupSpan};

use self::sender::{RESPONSE_TIMEOUT, SpanSender};

/// Maximum size of a response of the collector in bytes.
const COLLECTOR_RESPONSE_BYTES_MAX: usize = 64 * 1024;
/// Maximum accepted value of `Retry-After`.
const PAUSE_MAX: Duration = Duration::from_secs(5 * 60);
/// Standard environment variables. They override `service.json`.
const TRACES_ENDPOINT: &str = "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT";
const ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";
const SERVICE_NAME: &str = "OTEL_SERVICE_NAME";
/// Path for traces. The endpoint without a path is common to traces, metrics and logs.
const TRACES_PATH: &str = "/v1/traces";

/// Error of the configured endpoint.
#[derive(Debug, thiserror::Error)]
#[error("observations.tracing.otlp_endpoint: {url:?}: {reason}")]
pub struct ExportError {
    url: String,
    reason: String,
}

/// Exporter of the spans with the target [`TARGET`]. [`Exporter::shutdown`] sends the last ones.
#[derive(Debug)]
pub struct Exporter {
    provider: SdkTracerProvider,
    sender: SpanSender,
}

impl Exporter {
    /// Starts the exporter, or returns `None` if tracing is disabled. Requires a Tokio runtime.
    pub fn start(
        config: &TraceExport,
        vars: &EnvVars,
        peer: &PeerId,
        connect: &Arc<dyn Connect>,
    ) -> Result<Option<Self>, ExportError> {
        if !config.enable_tracing {
            return Ok(None);
        }
        let configured = endpoint(config, vars);
        let url = without_login(&configured);
        let failed = |reason: String| ExportError {
            url: url.clone(),
            reason,
        };
        let collector = HttpUrl::parse(&configured).map_err(failed)?;
        let client = CollectorClient {
            http: collector.client(connect).map_err(failed)?,
            pause: Pause::new(PAUSE_MAX),
        };
        let exporter = SpanExporter::builder()
            .with_http()
            .with_http_client(client)
            .with_endpoint(&url)
            .with_timeout(RESPONSE_TIMEOUT)
            // Retries would delay newer spans, which are equally useful.
            .with_retry_policy(RetryPolicy::default().with_max_retries(0))
            .build()
            .map_err(|e| failed(e.to_string()))?;
        let resource = resource(config, vars, peer);
        let (sender, queue) = SpanSender::start(exporter, &resource, url);
        let sampler = Sampler::TraceIdRatioBased(config.sampling_prob);
        let provider = SdkTracerProvider::builder()
            .with_sampler(Sampler::ParentBased(Box::new(sampler)))
            .with_resource(resource)
            .with_span_processor(queue)
            .build();
        Ok(Some(Self { provider, sender }))
    }

    /// Returns the tracing layer that records spans, and the warnings within them.
    pub fn layer<S>(&self) -> Box<dyn Layer<S> + Send + Sync>
    where
        S: Subscriber + for<'a> LookupSpan<'a> + Send + Sync,
    {
        let filter = Targets::new()
            .with_target(TARGET, Level::INFO)
            .with_target("ipfs_cluster", Level::WARN);
        tracing_opentelemetry::layer()
            .with_tracer(self.provider.tracer("ipfs-cluster-service"))
            .with_location(false)
            .with_threads(false)
            .with_tracked_inactivity(false)
            .with_filter(filter)
            .boxed()
    }

    /// Sends the remaining spans, for at most two seconds.
    pub async fn shutdown(self) {
        self.sender.finish().await;
    }
}

/// Returns the URL for traces.
fn endpoint(config: &TraceExport, vars: &EnvVars) -> String {
    let set = |name: &str| vars.get(name).filter(|v| !v.is_empty());
    if let Some(url) = set(TRACES_ENDPOINT) {
        return url.clone();
    }
    let base = set(ENDPOINT).unwrap_or(&config.otlp_endpoint);
    format!("{}{TRACES_PATH}", base.trim_end_matches('/'))
}

/// Returns the description of this peer in exported spans.
fn resource(config: &TraceExport, vars: &EnvVars, peer: &PeerId) -> Resource {
    let builder = Resource::builder().with_attributes([
        KeyValue::new("service.instance.id", peer.to_string()),
        KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
    ]);
    match vars.contains_key(SERVICE_NAME) {
        true => builder.build(),
        false => builder
            .with_service_name(config.service_name.clone())
            .build(),
    }
}

/// Adapter from the HTTP client of the peer to the interface of OpenTelemetry.
#[derive(Debug)]
struct CollectorClient {
    http: HttpClient,
    pause: Pause,
}

impl opentelemetry_http::HttpClient for CollectorClient {
    fn send_bytes<'a, 'b>(
        &'a self,
        request: Request<Bytes>,
    ) -> futures::future::BoxFuture<'b, Result<Response<Bytes>, HttpError>>
    where
        'a: 'b,
        Self: 'b,
    {
        async move {
            self.pause.check()?;
            let response = self.http.request(request.map(full_body), RESPONSE_TIMEOUT);
            let response = response.await?;
            self.pause.observe(&response);
            // The error of the library would not name the proxy.
            if !response.status().is_success() && response.extensions().get::<Proxy>().is_some() {
                return Err(describe(&response).into());
            }
            let (head, body) = response.into_parts();
            let body = read_body(body, COLLECTOR_RESPONSE_BYTES_MAX, RESPONSE_TIMEOUT).await?;
            Ok(Response::from_parts(head, body.into()))
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_tests::stubs::http_server::{ScriptedConnect, ScriptedServer, Step, addr};
    use opentelemetry_http::HttpClient as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn busy_collector_gets_requested_pause() {
        let busy = b"HTTP/1.1 429 X\r\nRetry-After: 60\r\nContent-Length: 0\r\n\r\n";
        let server = ScriptedServer::new(|_| vec![Step::Send(busy.to_vec())]);
        let client = CollectorClient {
            http: HttpClient::new(Arc::new(ScriptedConnect(server.clone())), addr()),
            pause: Pause::new(PAUSE_MAX),
        };
        for (seconds, requests) in [(0, 1), (59, 1), (1, 2)] {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            let _ = client.send_bytes(Request::default()).await;
            assert_eq!(server.requests().len(), requests, "after {seconds} s");
        }
    }

    #[test]
    fn otel_variables_override_configured_endpoint() {
        let config = TraceExport {
            enable_tracing: true,
            otlp_endpoint: "http://a:4318/".to_owned(),
            sampling_prob: 1.0,
            service_name: "s".to_owned(),
        };
        let with = |pairs: &[(&str, &str)]| {
            let vars = pairs
                .iter()
                .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
            endpoint(&config, &vars.collect())
        };
        assert_eq!(with(&[]), "http://a:4318/v1/traces");
        assert_eq!(with(&[(ENDPOINT, "https://b")]), "https://b/v1/traces");
        let both = [(ENDPOINT, "https://b"), (TRACES_ENDPOINT, "http://c/x")];
        assert_eq!(with(&both), "http://c/x");
    }
}
