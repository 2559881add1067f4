//! Sends and serves requests between peers (`/ipfs-cluster/rpc/1`). Each stream carries one
//! request.

use std::{sync::Arc, time::Duration};

use futures::{FutureExt, future::BoxFuture};
use ipfs_cluster_ipfs::embedded::PinDepth;
use ipfs_cluster_protocol::{
    id::PeerId,
    rpc::{RpcRequest, RpcResponse},
};
use ipfs_cluster_runtime::{
    env::wall_clock,
    net::{Net, PeerStream, Protocol},
};

use super::{Cluster, ClusterError};
use crate::monitor::MetricsQuery;

/// Maximum number of requests that this peer handles concurrently.
pub const CONCURRENT_REQUESTS_MAX: usize = 256;
/// Maximum number of connections in a response about an IPFS node.
const SWARM_PEERS_MAX: usize = 32 * 1024;
/// Timeout of most requests, including the response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout of a request for metrics, which delays an alert about the peer.
const METRICS_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout of a garbage collection. The timeout of the remote IPFS node is shorter.
const GC_TIMEOUT: Duration = Duration::from_secs(25 * 3600);

fn response_timeout(request: &RpcRequest) -> Duration {
    match request {
        RpcRequest::Metrics => METRICS_TIMEOUT,
        RpcRequest::RepoGc => GC_TIMEOUT,
        _ => RESPONSE_TIMEOUT,
    }
}

impl Cluster {
    /// Sends a request to a member, or handles it here if the member is this peer. The error is for
    /// users.
    /// The box keeps the crates of the callers from compiling all handlers again.
    pub(crate) fn call<'a>(
        &'a self,
        peer: &'a PeerId,
        request: RpcRequest,
    ) -> BoxFuture<'a, Result<RpcResponse, String>> {
        Box::pin(async move {
            if *peer != self.0.local_peer {
                return call_remote(&self.0.net, peer, &request).await;
            }
            match Box::pin(self.respond(request)).await {
                RpcResponse::Error(reason) => Err(reason),
                response => Ok(response),
            }
        })
    }

    async fn respond(&self, request: RpcRequest) -> RpcResponse {
        let response = self.try_respond(request).await;
        response.unwrap_or_else(|e| RpcResponse::Error(e.to_string()))
    }

    #[expect(clippy::too_many_lines, reason = "one arm per request")]
    async fn try_respond(&self, request: RpcRequest) -> Result<RpcResponse, ClusterError> {
        Ok(match request {
            RpcRequest::Id => RpcResponse::Id(Box::new(self.id().await)),
            RpcRequest::HasPin { seq, rev } => self.confirm_copy(seq, rev, None).await?.into_bool(),
            RpcRequest::HasUpdated(seq, from) => {
                RpcResponse::Bool(self.ledger().is_updated(seq, from))
            }
            RpcRequest::HashCopy { seq, rev, age_ms } => {
                let age = Some(Duration::from_millis(age_ms));
                RpcResponse::Confirmation(self.confirm_copy(seq, rev, age).await?)
            }
            RpcRequest::CheckConnection { peer } => {
                let response = call_remote(&self.0.net, &peer, &RpcRequest::Id).await;
                RpcResponse::Bool(matches!(response, Ok(RpcResponse::Id(_))))
            }
            RpcRequest::Recover { cid } => {
                let queued = self.recover_copy(cid).await?;
                RpcResponse::Recovered(queued.then_some(cid).into_iter().collect())
            }
            RpcRequest::RecoverAll => RpcResponse::Recovered(self.0.tracker.recover_all().await),
            RpcRequest::RepoGc => RpcResponse::RepoGc(Box::new(self.local_repo_gc().await?)),
            RpcRequest::RepoStat => {
                let stat = self.0.ipfs.repo_stat().await?;
                RpcResponse::RepoStat {
                    repo_size: stat.repo_size,
                    storage_max: stat.storage_max,
                }
            }
            RpcRequest::IpfsPeers => {
                let mut peers = self.0.ipfs.swarm_peers().await?;
                peers.truncate(SWARM_PEERS_MAX);
                RpcResponse::IpfsPeers(peers)
            }
            RpcRequest::Repair => RpcResponse::Repair(Box::new(self.repair_report().await?)),
            RpcRequest::Metrics => RpcResponse::Metrics(self.0.monitor.own_metrics()),
            RpcRequest::Alerts => {
                let alerts = self.local_alerts().into_iter();
                RpcResponse::Alerts(alerts.map(|a| (a.metric, a.triggered_at)).collect())
            }
            RpcRequest::PinAttempts { seq } => {
                match self.0.tracker.attempts_after_result(seq).await {
                    Some(attempts) => RpcResponse::PinAttempts(Box::new(attempts)),
                    None => RpcResponse::Error("the tracker is not running".to_owned()),
                }
            }
            RpcRequest::Balance => {
                RpcResponse::Balance(Box::new(self.0.balance.report.lock().clone()))
            }
            RpcRequest::NameSecrets(_) | RpcRequest::Acme(_) => {
                self.0.extension.respond(request).await
            }
            RpcRequest::Announcement { cid } => {
                RpcResponse::Announcement(Box::new(self.0.ipfs.announcement(&cid).await))
            }
            RpcRequest::Announcements => {
                RpcResponse::Announcements(Box::new(self.local_announcements().await))
            }
            RpcRequest::Verify { selection, action } => {
                let report = self.0.verifier.passes.respond(self, selection, action);
                RpcResponse::Verification(Box::new(report.await?))
            }
            RpcRequest::Damage { peer, events } => {
                self.events().record_damage(&peer, events, wall_clock());
                RpcResponse::Bool(true)
            }
            RpcRequest::HashBlocks(blocks) => {
                self.hash_blocks(blocks).await;
                RpcResponse::Bool(true)
            }
            RpcRequest::HandOverTrash(rev, members) => self.0.handover.respond(rev, members).await,
            RpcRequest::HasDag(cid, mode, is_shard) => {
                let dag = (cid, PinDepth::new(mode, is_shard));
                self.0.trash_walks.respond(self, dag).await
            }
            RpcRequest::ReplaceHolders(seq) => {
                RpcResponse::Bool(Box::pin(self.0.leader.replace_holders(seq)).await?)
            }
            RpcRequest::Notices(notices) => self.0.notifier.respond(*notices),
            RpcRequest::DhtServers => RpcResponse::DhtServers(self.0.ipfs.dht_servers()),
        })
    }
}

/// Returns the reason why [`Cluster::call`] did not return the expected response.
pub(crate) fn call_error(result: Result<RpcResponse, String>) -> String {
    result
        .err()
        .unwrap_or_else(|| "unexpected response".to_owned())
}

pub(super) async fn call_remote(
    net: &Net,
    peer: &PeerId,
    request: &RpcRequest,
) -> Result<RpcResponse, String> {
    let timeout = response_timeout(request);
    let exchange = async {
        let mut stream = net
            .open(peer, Protocol::Rpc)
            .await
            .map_err(|e| e.to_string())?;
        stream.send_msg(request).await.map_err(|e| e.to_string())?;
        let response = stream.recv_msg_timeout::<RpcResponse>(timeout).await;
        match response.map_err(|e| e.to_string())? {
            RpcResponse::Error(reason) => Err(reason),
            response => Ok(response),
        }
    };
    tokio::time::timeout(timeout, exchange)
        .await
        .unwrap_or_else(|_| Err(format!("no response within {timeout:?}")))
}

/// Serves the request of another peer.
pub async fn serve(cluster: Cluster, mut stream: PeerStream) -> Result<(), String> {
    let request = stream
        .recv_msg_timeout::<RpcRequest>(RESPONSE_TIMEOUT)
        .await;
    let response = cluster.respond(request.map_err(|e| e.to_string())?).await;
    stream.send_msg(&response).await.map_err(|e| e.to_string())
}

/// Returns the function with which the monitor queries silent peers.
pub fn metrics_query(net: &Net) -> MetricsQuery {
    let net = net.clone();
    Arc::new(move |peer| {
        let net = net.clone();
        async move {
            match call_remote(&net, &peer, &RpcRequest::Metrics).await {
                Ok(RpcResponse::Metrics(metrics)) => metrics,
                failed => {
                    let error = call_error(failed);
                    tracing::debug!(%peer, error, "failed to query metrics");
                    Vec::new()
                }
            }
        }
        .boxed()
    })
}
