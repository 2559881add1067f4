//! RPC of the embedded IPFS node, for clients of Kubo (`ipfs --api`).
//!
//! Pins belong to the node, not to the cluster. To add a command, add a row to
//! [`COMMANDS`](commands::COMMANDS). The IPFS proxy calls [`respond`] for all requests that the
//! cluster does not handle, and parses its own requests with the same table.
//!
//! Without a login, the RPC must only be reachable from this machine.

mod add;
mod commands;
mod content;
mod dag;
mod files;
mod names;
mod network;
mod pins;
mod refusal;
mod repo;
mod request;

use std::{future::ready, sync::Arc, time::Duration};

use futures::{future::BoxFuture, stream};
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, header};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use ipfs_cluster_control::cluster::Cluster;
use ipfs_cluster_ipfs::{BlockSource, embedded::Embedded};
use ipfs_cluster_protocol::id::Cid;
use ipfs_cluster_runtime::{
    env::{Addr, Env},
    http::{
        access_log::LogComponent,
        server::{ListenError, Server},
    },
    metrics::Metrics,
};
use serde::Serialize;
use tokio::time::{Instant, timeout_at};
use warp::{
    Filter,
    filters::BoxedFilter,
    path::FullPath,
    reject::{self, Reject},
};

use self::commands::COMMANDS;
pub(super) use self::{
    add::upload,
    names::DEFAULT_KEY,
    pins::{PinEntry, PinFilter, PinOutput, PinSelection},
    refusal::{discard_upload, read_to_end},
    repo::{GcOutput, RepoStatOutput},
    request::{CidEncoder, Command, IpfsRequest, parse_flag, parse_query},
};
use super::{
    error::ApiError,
    filters::{Matched, RequestBody, always, by_path, recovered, request},
    guard::{self, ForeignPage},
    login::Access,
    middleware::ServerConfig,
    request::path_argument,
    response::{self, Response, STREAM_ERROR},
    service::redirect_to_clean_path,
    users::COMMANDS_PATH,
};

type Handler = fn(Arc<Embedded>, IpfsRequest) -> BoxFuture<'static, Result<Response, ApiError>>;

/// Command of a request, or the response to a request without one.
pub(super) type FoundCommand = Result<Matched<&'static Command>, Response>;

/// Serves the RPC.
pub async fn serve_ipfs_rpc(
    listen: &[Addr],
    access: Access,
    allowed_hosts: &[String],
    env: &Env,
    node: Arc<Embedded>,
    metrics: &Metrics,
) -> Result<Server, ListenError> {
    let hosts = access.known_hosts(listen, allowed_hosts);
    let filter = request()
        .and(command())
        .then(move |request: Request<_>, command| {
            let request = read_to_end(request);
            let cors_headers = guard::kubo_cors_headers(request.headers());
            let (checked, node) = (hosts.check(request.headers()), node.clone());
            async move {
                let mut response = match (checked, redirect_to_clean_path(request.uri())) {
                    (Err(rejected), _) => rejected.response(),
                    (Ok(()), Some(redirect)) => redirect,
                    (Ok(()), None) => respond(node, None, command, request).await,
                };
                response.headers_mut().extend(cors_headers);
                response
            }
        });
    let server = ServerConfig {
        tls: access.tls,
        login: access.login,
        ..ServerConfig::new(LogComponent::IpfsRpc, listen)
    };
    server.serve(env, metrics, filter.boxed()).await
}

/// Rejection of a command that the node does not support.
#[derive(Debug)]
struct UnknownCommand(String);

impl Reject for UnknownCommand {}

/// Finds the command of a request.
///
/// As in Kubo, this port serves no content at `/ipfs/`: pages would have the origin of the RPC and
/// could call the RPC.
pub(super) fn command() -> BoxedFilter<(FoundCommand,)> {
    let unknown = |path: FullPath| {
        let name = path.as_str().trim_start_matches(COMMANDS_PATH).to_owned();
        ready(Err::<&'static Command, _>(reject::custom(UnknownCommand(
            name,
        ))))
    };
    let unknown = ("{path}", warp::path::full().and_then(unknown).boxed());
    let commands = COMMANDS
        .iter()
        .chain(names::COMMANDS)
        .map(|command| (command.name, always(command)));
    let commands = by_path(commands.chain([unknown]).collect());
    let command = warp::path!("api" / "v0" / ..).and(commands);
    recovered(command.boxed(), |rejection| {
        let unknown = rejection.find::<UnknownCommand>();
        refusal::unsupported_command(unknown.map_or("", |command| &command.0))
    })
}

/// Returns a command by its path below `/api/v0/`.
pub(super) fn command_by_name(name: &str) -> Option<&'static Command> {
    COMMANDS.iter().find(|command| command.name == name)
}

/// Executes a command. Names require the cluster.
pub(super) async fn respond(
    node: Arc<Embedded>,
    cluster: Option<&Cluster>,
    command: FoundCommand,
    request: Request<RequestBody>,
) -> Response {
    let command = match command {
        Ok(command) => command.endpoint,
        Err(rejected) => return rejected,
    };
    if let Some(rejection) = reject(&request) {
        return rejection;
    }
    let (head, body) = request.into_parts();
    let response = async {
        let query = parse_query(head.uri.query().unwrap_or_default())?;
        let request = IpfsRequest::parse(command, &query, &[], head.headers, body).await?;
        command.require_arguments(&request.arguments)?;
        let timeout = request.timeout()?;
        respond_within(timeout, Box::pin(run(node, cluster, command, request))).await
    };
    response.await.unwrap_or_else(|error| error.kubo())
}

async fn run(
    node: Arc<Embedded>,
    cluster: Option<&Cluster>,
    command: &Command,
    mut request: IpfsRequest,
) -> Result<Response, ApiError> {
    if let Some(cluster) = cluster {
        request.is_limited = cluster.is_limited();
        if names::COMMANDS
            .iter()
            .any(|of_names| of_names.name == command.name)
        {
            return names::run(cluster, command, request).await;
        }
        for argument in &mut request.arguments {
            *argument = cluster
                .resolver()
                .content_path(std::mem::take(argument))
                .await?;
        }
    }
    (command.run)(node, request).await
}

/// Returns the response to requests of foreign pages, to preflights, and to requests without POST.
fn reject<B>(request: &Request<B>) -> Option<Response> {
    if guard::is_foreign(request.headers()) {
        return Some(ForeignPage::Origin.response());
    }
    let preflight = guard::kubo_preflight(request.method(), request.headers());
    if preflight.is_some() || request.method() == Method::POST {
        return preflight;
    }
    let text = "405 - Method Not Allowed\n";
    let mut response = response::text(StatusCode::METHOD_NOT_ALLOWED, text);
    let allowed = HeaderValue::from_static("OPTIONS, POST");
    response.headers_mut().insert(header::ALLOW, allowed);
    Some(response)
}

/// Ends a response with an error if it is not complete after this time.
pub(super) async fn respond_within(
    limit: Option<Duration>,
    response: impl Future<Output = Result<Response, ApiError>>,
) -> Result<Response, ApiError> {
    const EXCEEDED: &str = "context deadline exceeded";
    let Some(limit) = limit else {
        return response.await;
    };
    // The addition overflows after millions of years.
    let far = Duration::from_secs(u32::MAX.into());
    let deadline = Instant::now() + limit.min(far);
    let response = timeout_at(deadline, response).await;
    let response = response.map_err(|_| ApiError::internal(EXCEEDED))??;
    Ok(response.map(|body| {
        let frames = stream::unfold(Some(body), move |body| async move {
            let mut body = body?;
            match timeout_at(deadline, body.frame()).await {
                Ok(frame) => Some((frame?, Some(body))),
                Err(_) => {
                    let error = HeaderValue::from_static(EXCEEDED);
                    let trailers = HeaderMap::from_iter([(STREAM_ERROR, error)]);
                    Some((Ok(Frame::trailers(trailers)), None))
                }
            }
        });
        StreamBody::new(frames).boxed_unsync()
    }))
}

impl IpfsRequest {
    /// Returns the blocks of the node and, unless the client disables it, of the network.
    fn block_source(&self, node: &Embedded) -> Arc<dyn BlockSource> {
        match self.flag("offline") {
            true => node.local_blocks(),
            false if self.is_limited => node.cluster_blocks(),
            false => ipfs_cluster_ipfs::IpfsNode::client_source(node),
        }
    }

    /// Returns the path in the first argument.
    fn path(&self) -> Result<String, ApiError> {
        parse_path(self.argument(0))
    }
}

/// Converts an argument to a path.
fn parse_path(argument: &str) -> Result<String, ApiError> {
    path_argument(argument).ok_or_else(|| ApiError::internal("argument \"ipfs-path\" is required"))
}

/// CID as an IPLD link.
#[derive(Debug, Serialize)]
pub(super) struct CidLink {
    #[serde(rename = "/")]
    pub(super) cid: Cid,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn documentation_lists_exactly_the_served_commands() {
        let manual = include_str!("../../../../docs/api.md");
        let (_, table) = manual.split_once("| topic | served commands |").unwrap();
        let (table, _) = table.split_once("\n\n").unwrap();
        let listed = table.split('`').skip(1).step_by(2);
        let listed: BTreeSet<_> = listed.map(|name| name.replace(' ', "/")).collect();
        let served = COMMANDS.iter().chain(names::COMMANDS);
        let served: BTreeSet<_> = served.map(|command| command.name.to_owned()).collect();
        assert_eq!(listed, served);
    }
}
