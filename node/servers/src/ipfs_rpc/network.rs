//! Commands `id`, `version`, `stats/bw`, `swarm/connect` and `swarm/peers`.

use std::{sync::Arc, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use futures::{StreamExt, stream};
use http::StatusCode;
use ipfs_cluster_control::cluster::Cluster;
use ipfs_cluster_ipfs::{
    IpfsError, IpfsNode,
    embedded::{ConnectedPeer, Embedded, FORMAT, USER_AGENT},
};
use ipfs_cluster_protocol::{
    api::time::{format_go_duration, parse_go_duration},
    id::PeerId,
};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::request::IpfsRequest;
use crate::{
    error::ApiError,
    response::{Response, kubo_lines, kubo_ok, ok},
};

/// Time over which `stats/bw` measures the rates, unless the client polls at another interval.
const RATE_INTERVAL: Duration = Duration::from_secs(1);
const RATE_INTERVAL_MIN: Duration = Duration::from_millis(100);

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct VersionOutput {
    version: String,
    commit: &'static str,
    repo: &'static str,
    system: String,
}

impl VersionOutput {
    async fn of(node: &dyn IpfsNode) -> Result<Self, IpfsError> {
        Ok(Self {
            version: node.version().await?,
            commit: "",
            repo: FORMAT,
            system: format!("{}/{}", std::env::consts::ARCH, std::env::consts::OS),
        })
    }
}

pub(super) async fn version(node: Arc<Embedded>, _: IpfsRequest) -> Result<Response, ApiError> {
    ok(&VersionOutput::of(&*node).await?)
}

/// Identity of a node. Without information, the strings are empty and the lists are `null`, as in
/// Kubo.
#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct IdOutput {
    #[serde(rename = "ID")]
    id: String,
    public_key: String,
    addresses: Option<Vec<String>>,
    agent_version: String,
    protocols: Option<Vec<String>>,
}

impl IdOutput {
    async fn own(node: &dyn IpfsNode, protocols: Vec<String>) -> Result<Self, IpfsError> {
        let own = node.id().await?;
        Ok(Self {
            id: own.id.to_string(),
            public_key: public_key(&own.id),
            addresses: Some(own.addresses),
            agent_version: USER_AGENT.to_owned(),
            protocols: Some(protocols),
        })
    }

    fn new(connected: &ConnectedPeer) -> Self {
        let peer = &connected.peer;
        let identity = connected.identity.as_ref();
        let address = |address: &String| format!("{address}/p2p/{peer}");
        let sorted = |mut texts: Vec<String>| {
            texts.sort();
            texts
        };
        Self {
            id: peer.to_string(),
            public_key: public_key(peer),
            addresses: identity.map(|identity| identity.addresses.iter().map(address).collect()),
            agent_version: identity.map_or_else(String::new, |i| i.agent_version.clone()),
            protocols: identity.map(|identity| sorted(identity.protocols.clone())),
        }
    }
}

/// Returns the key that the ID of most peers contains, or an empty text.
fn public_key(peer: &PeerId) -> String {
    match peer.as_bytes() {
        // Identity multihash.
        [0, _, key @ ..] => BASE64_STANDARD.encode(key),
        _ => String::new(),
    }
}

/// Returns the identity of the node or of a connected peer.
pub(super) async fn id(node: Arc<Embedded>, request: IpfsRequest) -> Result<Response, ApiError> {
    if !matches!(request.text("peerid-base"), "" | "b58mh") {
        return Err(ApiError::bad_request(
            "option \"peerid-base\" supports only b58mh",
        ));
    }
    let own = node.id().await?;
    let peer = match request.argument(0) {
        "" => own.id.clone(),
        text => text
            .parse()
            .map_err(|_| ApiError::internal("invalid peer id"))?,
    };
    if peer != own.id {
        let connected = node.connected_peers().into_iter().find(|c| c.peer == peer);
        let connected = connected.ok_or_else(|| {
            ApiError::internal(format_args!(
                "peer {peer} is not connected; run \"ipfs swarm connect\" with its address first"
            ))
        })?;
        return ok(&IdOutput::new(&connected));
    }
    ok(&IdOutput::own(&*node, node.protocols()).await?)
}

/// Responds to `id` and `version` of a tenant, with any node. The connections of the node stay private.
pub(super) async fn describe_to_tenant(
    cluster: &Cluster,
    command: &str,
    request: &IpfsRequest,
) -> Result<Response, ApiError> {
    match command {
        "version" => ok(&VersionOutput::of(&**cluster.ipfs()).await?),
        "id" if request.arguments.is_empty() => {
            ok(&IdOutput::own(&**cluster.ipfs(), Vec::new()).await?)
        }
        "id" => Err(ApiError::bad_request(
            "a tenant can ask only for the node itself; omit the peer ID",
        )),
        _ => Err(ApiError::new(
            StatusCode::FORBIDDEN,
            format!(
                "tenants cannot call {command} without a pin, because a quota counts only pins"
            ),
        )),
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct SwarmPeersOutput {
    peers: Vec<SwarmPeer>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct SwarmPeer {
    addr: String,
    peer: PeerId,
    #[serde(skip_serializing_if = "String::is_empty")]
    latency: String,
    /// 1: the peer opened the connection. 2: this node opened it.
    #[serde(skip_serializing_if = "Option::is_none")]
    direction: Option<u8>,
    /// Always empty, because the node does not know the streams. Clients expect a list.
    #[serde(skip_serializing_if = "Option::is_none")]
    streams: Option<[String; 0]>,
    identify: IdOutput,
}

pub(super) fn swarm_peers(node: &Embedded, request: &IpfsRequest) -> Result<Response, ApiError> {
    let is_shown = |option| request.flag("verbose") || request.flag(option);
    let latency = |connected: &ConnectedPeer| {
        let known = connected.latency.map(format_go_duration);
        known.unwrap_or_else(|| "n/a".to_owned())
    };
    let peers = node
        .connected_peers()
        .into_iter()
        .map(|connected| SwarmPeer {
            latency: match is_shown("latency") {
                true => latency(&connected),
                false => String::new(),
            },
            direction: is_shown("direction").then_some(if connected.is_incoming { 1 } else { 2 }),
            streams: is_shown("streams").then_some([]),
            identify: match is_shown("identify") {
                true => IdOutput::new(&connected),
                false => IdOutput::default(),
            },
            addr: connected.address,
            peer: connected.peer,
        });
    let mut peers: Vec<SwarmPeer> = peers.collect();
    peers.sort_by(|a, b| a.addr.cmp(&b.addr));
    ok(&SwarmPeersOutput { peers })
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct SwarmConnectOutput {
    strings: Vec<String>,
}

pub(super) async fn swarm_connect(
    node: Arc<Embedded>,
    request: IpfsRequest,
) -> Result<Response, ApiError> {
    let mut strings = Vec::new();
    for address in &request.arguments {
        node.swarm_connect(address.clone()).await?;
        let peer = address
            .rsplit_once("/p2p/")
            .map_or(address.as_str(), |(_, peer)| peer);
        strings.push(format!("connect {peer} success"));
    }
    kubo_ok(&SwarmConnectOutput { strings })
}

/// Traffic in bytes, and in bytes per second.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct BandwidthOutput {
    total_in: u64,
    total_out: u64,
    rate_in: f64,
    rate_out: f64,
}

async fn measure_bandwidth(node: &Embedded, interval: Duration) -> BandwidthOutput {
    let (before, start) = (node.traffic(), Instant::now());
    sleep(interval).await;
    let (after, seconds) = (node.traffic(), start.elapsed().as_secs_f64());
    BandwidthOutput {
        total_in: after.received,
        total_out: after.sent,
        rate_in: (after.received - before.received) as f64 / seconds,
        rate_out: (after.sent - before.sent) as f64 / seconds,
    }
}

/// Reports the traffic once, or with `poll` until the client disconnects.
pub(super) async fn bandwidth(
    node: Arc<Embedded>,
    request: IpfsRequest,
) -> Result<Response, ApiError> {
    let interval = match request.text("interval") {
        "" => RATE_INTERVAL,
        text => parse_go_duration(text)
            .map_err(|_| ApiError::internal(format_args!("time: invalid duration {text:?}")))?,
    };
    if !request.flag("poll") {
        return ok(&measure_bandwidth(&node, RATE_INTERVAL).await);
    }
    let lines = stream::repeat(node).then(move |node| async move {
        Ok::<_, IpfsError>(measure_bandwidth(&node, interval.max(RATE_INTERVAL_MIN)).await)
    });
    Ok(kubo_lines(lines.boxed()))
}
