//! Logs, measures and traces the requests of all servers, and checks their login.

use std::{future::ready, path::PathBuf, sync::Arc};

use futures::FutureExt;
use http::{Method, Request};
use ipfs_cluster_runtime::{
    env::{Addr, Env},
    http::{
        access_log::{AccessLog, LogComponent},
        filter,
        server::{HttpService, IncomingConnections, ListenError, Server, ServerLimits},
        tls::TlsServer,
    },
    metrics::Metrics,
    spans,
};
use tracing::{Instrument, Span};
use warp::filters::BoxedFilter;

use super::{
    frames, guard, ipfs_commands::COMMANDS_PATH, ipfs_rpc::discard_upload, login::Login,
    response::Response, service::clean_write_path,
};

/// Maximum length of a path in a span.
const SPAN_PATH_BYTES_MAX: usize = 256;

/// Listeners and access log of a server.
pub(super) struct ServerConfig<'a> {
    pub(super) component: LogComponent,
    pub(super) listen: &'a [Addr],
    pub(super) tls: Option<TlsServer>,
    /// Login. `None` if requests need no login.
    pub(super) login: Option<Login>,
    pub(super) limits: ServerLimits,
    /// File of the access log. By default, it is part of the log of the program.
    pub(super) log_file: Option<PathBuf>,
    /// Further connections, such as streams of the cluster's swarm.
    pub(super) connections: Option<IncomingConnections>,
}

impl<'a> ServerConfig<'a> {
    /// Creates the configuration of a server with the default limits.
    pub(super) fn new(component: LogComponent, listen: &'a [Addr]) -> Self {
        Self {
            component,
            listen,
            tls: None,
            login: None,
            limits: ServerLimits::default(),
            log_file: None,
            connections: None,
        }
    }

    /// Starts the server. The filter responds to all requests.
    pub(super) async fn serve(
        self,
        env: &Env,
        metrics: &Metrics,
        filter: BoxedFilter<(Response,)>,
    ) -> Result<Server, ListenError> {
        let (log, writer) = match &self.log_file {
            Some(path) => {
                let (log, writer) = AccessLog::to_file(self.component, env, path).await?;
                (log, Some(writer))
            }
            None => (AccessLog::to_tracing(self.component), None),
        };
        let service = observed(filter, self.login, (self.component, log), metrics.clone());
        let listening = Server::listen(env, self.listen, self.tls, service, self.limits);
        let mut server = listening.await?;
        if let Some(connections) = self.connections {
            server.add_connections(connections);
        }
        if let Some(writer) = writer {
            server.spawn(writer.run());
        }
        Ok(server)
    }
}

/// Runs a filter after the login, and logs, measures and traces its requests.
fn observed(
    filter: BoxedFilter<(Response,)>,
    login: Option<Login>,
    (component, log): (LogComponent, AccessLog),
    metrics: Metrics,
) -> HttpService {
    let server = component.metric_label();
    let service = filter::service(filter);
    Arc::new(move |mut request| {
        let method = method_label(request.method());
        let pending = metrics.start_request(server, method);
        let entry = log.entry(&request);
        clean_write_path(&mut request);
        frames::mark_old_version(&mut request);
        let wants_frames = frames::wants_frames(request.headers());
        let (is_page, is_kubo) = (
            guard::is_page(request.headers()),
            request.uri().path().starts_with(COMMANDS_PATH),
        );
        if is_page {
            frames::mark_form(request.headers_mut());
        }
        let span = request_span(server, method, &request);
        // Log messages of the handler contain the trace ID.
        let trace = spans::trace_id(&span, request.headers());
        let log_span = trace.map_or_else(
            Span::none,
            |trace| tracing::info_span!(parent: &span, "request", trace),
        );
        let checked = login
            .as_ref()
            .map_or(Ok((None, None)), |login| login.check(&mut request));
        let ((user, place), response) = match checked {
            Ok(caller) => (caller, service(request)),
            Err(refusal) => {
                if is_kubo {
                    discard_upload(request);
                }
                ((None, None), ready(refusal).boxed())
            }
        };
        let response = response.instrument(log_span).instrument(span.clone());
        async move {
            let mut response = response.await;
            if let Some(place) = place {
                // The request lasts until the end of its response.
                let keep = move |error| {
                    let _place = &place;
                    error
                };
                response = response
                    .map(|body| http_body_util::BodyExt::map_err(body, keep))
                    .map(crate::response::Body::new);
            }
            if wants_frames {
                response = frames::with_frames(response);
            } else if is_page {
                response = frames::with_error_in_body(response, is_kubo);
            }
            if let Some(user) = user {
                response.extensions_mut().insert(user);
            }
            let status = response.status();
            span.record("http.response.status_code", status.as_u16());
            if status.is_server_error() {
                span.record("otel.status_code", "ERROR");
            }
            pending.complete(status.as_u16());
            entry.attach(response)
        }
        .boxed()
    })
}

/// Returns the span of a request, in the trace that the client specifies. The span ends with the
/// head of the response.
fn request_span<B>(server: &'static str, method: &str, request: &Request<B>) -> Span {
    let path = request.uri().path();
    let span = tracing::info_span!(
        target: spans::TARGET,
        "request",
        otel.name = format!("{method} {server}"),
        otel.kind = "server",
        otel.status_code = tracing::field::Empty,
        http.request.method = method,
        http.response.status_code = tracing::field::Empty,
        url.path = &path[..path.floor_char_boundary(SPAN_PATH_BYTES_MAX)],
    );
    spans::set_parent_from_headers(&span, request.headers());
    span
}

/// Returns the label of a method. Clients cannot create labels with invented methods.
fn method_label(method: &Method) -> &'static str {
    match method.as_str() {
        "GET" => "GET",
        "HEAD" => "HEAD",
        "POST" => "POST",
        "PUT" => "PUT",
        "DELETE" => "DELETE",
        "OPTIONS" => "OPTIONS",
        "PATCH" => "PATCH",
        _ => "other",
    }
}
