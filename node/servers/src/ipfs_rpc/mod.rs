//! RPC of the embedded IPFS node, for clients of Kubo (`ipfs --api`).
//!
//! Pins belong to the node, not to the cluster. To add a command, add a row to
//! [`ROWS`]. The IPFS proxy calls [`respond`] for all requests that the
//! cluster does not handle, and parses its own requests with the same table.
//!
//! Without a login, the RPC must only be reachable from this machine.

mod add;
mod cid_encoder;
pub(crate) mod commands;
mod content;
mod dag;
mod files;
pub(crate) mod names;
mod network;
mod pins;
mod refusal;
mod repeated;
mod repo;
mod request;

use std::{future::ready, sync::Arc, time::Duration};

use futures::{future::BoxFuture, stream};
use http::{HeaderValue, Method, Request, StatusCode, header};
use http_body_util::{BodyExt, StreamBody};
use ipfs_cluster_control::cluster::Cluster;
use ipfs_cluster_ipfs::{BlockSource, IpfsNode, denylist::Denylist, embedded::Embedded};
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

pub(super) use self::{
    add::upload,
    cid_encoder::CidEncoder,
    content::{RefOutput, file as file_response},
    dag::{EncodedParts, encode_blocks, encode_nodes},
    files::stat_response,
    names::DEFAULT_KEY,
    pins::{PinEntry, PinFilter, PinOutput, PinSelection, respond_after_pinning},
    refusal::{discard_upload, read_to_end, unsupported_command},
    repeated::RepeatedRead,
    repo::{GcOutput, RepoStatOutput},
    request::{ARGUMENTS_BYTES_MAX, Command, IpfsRequest, argument_lines, parse_flag, parse_query},
};
use super::{
    error::ApiError,
    filters::{Matched, RequestBody, always, by_path, recovered, request},
    guard::{self, ForeignPage},
    ipfs_commands::{COMMANDS_PATH, ROWS},
    login::Access,
    middleware::ServerConfig,
    request::path_argument,
    response::{self, Response},
    service::redirect_to_clean_path,
};

type Handler<T> = fn(T, IpfsRequest) -> BoxFuture<'static, Result<Response, ApiError>>;

/// Executor of a command.
enum Run {
    /// The command needs the embedded node.
    Node(Handler<Arc<Embedded>>),
    /// The command only reads blocks, and so works with any node.
    Content(Handler<Content>),
    /// The command needs the cluster, see [`names`].
    Names,
    /// Only the proxy executes the command.
    Files,
}

/// Blocks that a client may read.
struct Content {
    blocks: Arc<dyn BlockSource>,
    denylist: Denylist,
}

/// Name and syntax of the command of a request, or the response to a request without one.
pub(super) type FoundCommand = Result<Matched<(&'static str, &'static Command)>, Response>;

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
                    (Ok(()), None) => respond(Some(node), None, command, request).await,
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
        ready(Err(reject::custom(UnknownCommand(name))))
    };
    let unknown = ("{path}", warp::path::full().and_then(unknown).boxed());
    let commands = ROWS
        .iter()
        .filter_map(|row| Some((row.name, always((row.name, row.node?)))));
    let commands = by_path(commands.chain([unknown]).collect());
    let command = warp::path!("api" / "v0" / ..).and(commands);
    recovered(command.boxed(), |rejection| {
        let unknown = rejection.find::<UnknownCommand>();
        unsupported_command(unknown.map_or("", |command| &command.0))
    })
}

/// Executes a command. Names require the cluster. Without an embedded node, only content is available.
pub(super) async fn respond(
    node: Option<Arc<Embedded>>,
    cluster: Option<&Cluster>,
    command: FoundCommand,
    request: Request<RequestBody>,
) -> Response {
    let (name, command) = match command {
        Ok(command) => command.endpoint,
        Err(rejected) => return rejected,
    };
    if let Some(rejection) = reject(&request) {
        return rejection;
    }
    let (head, body) = request.into_parts();
    let response = async {
        let query = parse_query(head.uri.query().unwrap_or_default())?;
        let request = IpfsRequest::parse(name, command, &query, &[], head.headers, body).await?;
        command.require_arguments(&request.arguments)?;
        let timeout = request.timeout()?;
        respond_within(
            timeout,
            Box::pin(run(node, cluster, name, command, request)),
        )
        .await
    };
    response.await.unwrap_or_else(|error| error.kubo())
}

async fn run(
    node: Option<Arc<Embedded>>,
    cluster: Option<&Cluster>,
    name: &str,
    command: &Command,
    mut request: IpfsRequest,
) -> Result<Response, ApiError> {
    if let Some(cluster) = cluster {
        if matches!(command.run, Run::Names) {
            return names::run(cluster, name, request).await;
        }
        for argument in &mut request.arguments {
            *argument = cluster
                .resolver()
                .content_path(std::mem::take(argument))
                .await?;
        }
    }
    let tenant = cluster.filter(|cluster| cluster.is_limited());
    match (&command.run, node, tenant) {
        (Run::Content(run), _, Some(cluster)) => {
            Content::of_tenant(cluster, &request)
                .await?
                .run(*run, request)
                .await
        }
        (Run::Content(run), Some(node), None) => {
            let (blocks, denylist) = (request.block_source(&node), node.denylist().clone());
            Content { blocks, denylist }.run(*run, request).await
        }
        (Run::Node(run), Some(node), None) => run(node, request).await,
        (Run::Files, ..) => Err(files::only_in_proxy()),
        (Run::Names, ..) => {
            let text = "keys and names belong to the cluster; use the address of the IPFS proxy";
            Err(ApiError::new(StatusCode::NOT_IMPLEMENTED, text))
        }
        (Run::Node(_), _, Some(cluster)) => {
            network::describe_to_tenant(cluster, name, &request).await
        }
        (_, None, None) => Err(ApiError::internal("the command needs the embedded node")),
    }
}

impl Content {
    async fn run(self, handler: Handler<Self>, request: IpfsRequest) -> Result<Response, ApiError> {
        if request.arguments.len() > 1 {
            self.blocks.set_unrelated();
        }
        handler(self, request).await
    }

    async fn of_tenant(cluster: &Cluster, request: &IpfsRequest) -> Result<Self, ApiError> {
        let blocks = cluster.content_source(&request.path()?).await?;
        for argument in request.arguments.iter().skip(1) {
            cluster.content_source(&parse_path(argument)?).await?;
        }
        let denylist = cluster.ipfs().denylist().clone();
        Ok(Self { blocks, denylist })
    }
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
                Err(_) => Some((Ok(response::error_trailer(EXCEEDED)), None)),
            }
        });
        StreamBody::new(frames).boxed_unsync()
    }))
}

impl IpfsRequest {
    /// Returns the blocks of the node and, unless the client disables it, of the network.
    fn block_source(&self, node: &Embedded) -> Arc<dyn BlockSource> {
        match self.flag("offline") || self.flag("with-local") {
            true => node.local_blocks(),
            false => node.client_source(),
        }
    }

    /// Resolves all arguments.
    async fn resolve_arguments(&self, node: &Embedded) -> Result<Vec<Cid>, ApiError> {
        let mut cids = Vec::new();
        for argument in &self.arguments {
            let source = self.block_source(node);
            cids.push(source.resolve(&parse_path(argument)?).await?);
        }
        Ok(cids)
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
