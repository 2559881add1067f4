//! Listeners of the gateway, with a filter that responds to ACME challenges and redirects to HTTPS.

use std::future::ready;

use http::{StatusCode, uri::Authority};
use ipfs_cluster_control::{
    cluster::{Cluster, sites::GatewayPort},
    https::{CHALLENGE_PATH, Https},
};
use ipfs_cluster_protocol::api::site::is_domain;
use ipfs_cluster_runtime::{
    env::{Addr, Env},
    http::access_log::LogComponent,
    metrics::Metrics,
};
use warp::{
    Filter,
    filters::{BoxedFilter, path::FullPath},
    header, reject,
};

use crate::{
    ListenError, Server, TlsServer,
    filters::query,
    middleware::ServerConfig,
    response::{self, Response},
};

/// Serves the filter of the gateway, and reports its ports to the cluster.
pub(crate) async fn serve(
    gateway: BoxedFilter<(Response,)>,
    listen: &[Addr],
    env: &Env,
    cluster: &Cluster,
    metrics: &Metrics,
) -> Result<Server, ListenError> {
    let https = cluster.https();
    let config = ServerConfig {
        // Kubo downloads over HTTPS only with HTTP/2.
        tls: https.server().map(TlsServer::with_http2),
        ..ServerConfig::new(LogComponent::Gateway, listen)
    };
    let server = config
        .serve(env, metrics, in_front_of(gateway, https))
        .await?;
    https.set_gateway(server.addresses());
    let ports = server.addresses().iter().filter_map(|addr| {
        let is_https = addr.is_tls();
        let port = match is_https {
            true => https.gateway_port()?,
            false => addr.host_and_port()?.1,
        };
        Some(GatewayPort { is_https, port })
    });
    cluster.set_gateway_ports(ports.collect());
    Ok(server)
}

/// Returns a filter that passes all other requests to the gateway.
fn in_front_of(gateway: BoxedFilter<(Response,)>, https: &Https) -> BoxedFilter<(Response,)> {
    let challenges = https.clone();
    let challenge = warp::path::full().and_then(move |path: FullPath| {
        let token = path.as_str().strip_prefix(CHALLENGE_PATH);
        let text = token.and_then(|token| challenges.challenge(token));
        ready(
            text.map(|text| response::text(StatusCode::OK, text))
                .ok_or_else(reject::not_found),
        )
    });
    if https.server().is_none() {
        return challenge.or(gateway).unify().boxed();
    }
    challenge
        .or(redirect(https.clone()))
        .unify()
        .or(gateway)
        .unify()
        .boxed()
}

/// Redirects plain requests for a domain with a certificate.
fn redirect(https: Https) -> BoxedFilter<(Response,)> {
    let is_plain = header::optional("x-forwarded-proto").and_then(|scheme: Option<String>| {
        let is_plain = scheme.is_none_or(|scheme| scheme == "http");
        ready(is_plain.then_some(()).ok_or_else(reject::not_found))
    });
    let origin = header("host").and_then(move |host: Authority| {
        ready(secure_origin(&https, &host).ok_or_else(reject::not_found))
    });
    let respond = |(), origin: String, path: FullPath, query: Option<String>| {
        let query = query.map(|query| format!("?{query}")).unwrap_or_default();
        let location = format!("{origin}{}{query}", path.as_str());
        response::redirect(StatusCode::PERMANENT_REDIRECT, &location)
    };
    is_plain
        .and(origin)
        .and(warp::path::full())
        .and(query())
        .map(respond)
        .boxed()
}

fn secure_origin(https: &Https, host: &Authority) -> Option<String> {
    let port = https.gateway_port()?;
    let name = host.host().trim_end_matches('.').to_ascii_lowercase();
    (is_domain(&name) && https.has_certificate(&name)).then(|| match port {
        443 => format!("https://{name}"),
        port => format!("https://{name}:{port}"),
    })
}
