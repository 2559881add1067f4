//! Running peer and its shutdown.

use std::{sync::Arc, time::Duration};

use ipfs_cluster_consensus::Consensus;
use ipfs_cluster_control::causes::RECOVER_QUORUM;
use ipfs_cluster_control::cluster::{Cluster, LeaveError};
use ipfs_cluster_ipfs::embedded::Embedded;
use ipfs_cluster_protocol::id::{Incarnation, PeerId};
use ipfs_cluster_runtime::{
    env::{Addr, Env},
    member_watch::ClusterIdentity,
    worker::Tasks,
};
use ipfs_cluster_servers::{IncomingConnections, Server, console_url};
use multiaddr::Multiaddr;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};

use super::{
    servers::Servers,
    start::{Components, LocalIpfs},
};

/// Interval of the log messages of a peer that is not ready yet.
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Time that tasks have to finish when the peer stops.
const TASKS_STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Addresses of a running peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Addresses {
    /// REST API.
    pub rest: Vec<Addr>,
    /// URL of the web console for a browser on this machine.
    pub console: Option<String>,
    /// IPFS proxy.
    pub proxy: Vec<Addr>,
    /// Separate server for Prometheus metrics.
    pub metrics: Vec<Addr>,
    /// Pinning Service API.
    pub pinning: Vec<Addr>,
    /// Gateway of the embedded IPFS node.
    pub gateway: Vec<Addr>,
    /// RPC API of the embedded IPFS node.
    pub ipfs_rpc: Vec<Addr>,
    /// Connections between cluster peers. The addresses end in `/p2p/PEER`.
    pub swarm: Vec<Multiaddr>,
}

/// Reason for which a peer stopped without a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExitReason {
    /// The cluster removed the peer.
    Removed,
    /// A component failed.
    Failed(String),
}

/// Running peer. [`RunningPeer::shutdown`] stops the peer; dropping the value aborts its tasks.
#[derive(Debug)]
pub struct RunningPeer {
    workers: Tasks,
    servers: Servers,
    components: Components,
    ipfs: LocalIpfs,
    failures: mpsc::Receiver<String>,
}

impl RunningPeer {
    pub(super) fn new(
        workers: Tasks,
        servers: Servers,
        components: Components,
        ipfs: LocalIpfs,
        failures: mpsc::Receiver<String>,
    ) -> Self {
        Self {
            workers,
            servers,
            components,
            ipfs,
            failures,
        }
    }

    /// Returns the addresses of the peer and its servers.
    #[must_use]
    pub fn addresses(&self) -> Addresses {
        let of = |server: &Option<Server>| -> Vec<Addr> {
            server.iter().flat_map(Server::addresses).cloned().collect()
        };
        let rest = of(&self.servers.rest);
        let api = self.components.config.rest.as_ref();
        let has_tls = api.is_some_and(|api| api.ssl_cert_file.is_some());
        Addresses {
            console: console_url(&rest, has_tls),
            rest,
            proxy: of(&self.servers.proxy),
            metrics: of(&self.servers.metrics),
            pinning: of(&self.servers.pinning),
            gateway: of(&self.servers.gateway),
            ipfs_rpc: of(&self.servers.ipfs_rpc),
            swarm: self.components.net.listen_addresses(),
        }
    }

    /// Lets the REST API serve further connections. Without this API, the connections are closed.
    pub(crate) fn serve_rest(&mut self, connections: IncomingConnections) {
        if let Some(rest) = &mut self.servers.rest {
            rest.add_connections(connections);
        }
    }

    /// Returns the environment of the peer, whose disk has a reserve.
    #[must_use]
    pub fn env(&self) -> &Env {
        &self.components.env
    }

    /// Returns the operations on the cluster.
    #[must_use]
    pub fn cluster(&self) -> &Cluster {
        &self.components.cluster
    }

    /// Returns the embedded IPFS node, if the peer has one.
    #[must_use]
    pub fn embedded_ipfs(&self) -> Option<&Arc<Embedded>> {
        self.ipfs.embedded.as_ref()
    }

    /// Returns the consensus component.
    #[must_use]
    pub fn consensus(&self) -> &Consensus {
        &self.components.consensus
    }

    /// Returns the identity of the cluster and the incarnation of this peer.
    #[must_use]
    pub fn identity(&self) -> Option<ClusterIdentity> {
        self.consensus().identity()
    }

    /// Waits until this peer has the current state of the cluster. Logs the progress.
    pub fn wait_until_ready(&self) -> impl Future<Output = ()> + use<> {
        let (consensus, env) = (self.consensus().clone(), self.components.env.clone());
        async move {
            loop {
                let deadline = Instant::now() + PROGRESS_LOG_INTERVAL;
                let Err(e) = consensus.read_barrier(deadline).await else {
                    break;
                };
                sleep_until(deadline).await;
                let status = consensus.status().borrow().clone();
                let (applied, committed) = (status.applied.0, status.committed.0);
                let leader = status.leader.map(|leader| leader.to_string());
                let hint = leader
                    .is_none()
                    .then(|| format!("start the other voters; {RECOVER_QUORUM}"));
                tracing::info!(leader, applied, committed, error = %e, hint, "waiting for cluster state");
            }
            // Fails only if the peer stops.
            let _ = consensus.status().wait_for(|s| !s.recovering).await;
            if let Err(e) = consensus.data_dir().delete_old_data(&env).await {
                tracing::warn!(error = %e, "failed to delete old data of version 0.1.0");
            }
        }
    }

    /// Waits until the peer cannot or must not continue. Cancel-safe.
    pub async fn wait(&mut self) -> ExitReason {
        let Components { consensus, net, .. } = &self.components;
        let own = consensus
            .identity()
            .map(|i| i.incarnation)
            .unwrap_or_default();
        tokio::select! {
            biased;
            () = wait_for_removal(consensus, net.local_peer(), own) => {
                consensus.wait_for_end_of_vote().await;
                ExitReason::Removed
            }
            diverged = consensus.state_check().wait_for_divergence() => ExitReason::Failed(diverged.to_string()),
            later = net.wait_for_later_incarnation() => ExitReason::Failed(stale_incarnation(own, later)),
            reason = consensus.wait_for_failure() => ExitReason::Failed(reason),
            Some(reason) = self.failures.recv() => ExitReason::Failed(reason),
            ended = self.workers.wait_for_exit() => ExitReason::Failed(ended.to_string()),
        }
    }

    /// Removes this peer from its cluster. After the shutdown, the caller moves the state aside.
    pub async fn leave(&self) -> Result<(), LeaveError> {
        self.cluster().leave().await
    }

    /// Stops the servers, transfers leadership, syncs all files and closes the connections.
    pub async fn shutdown(self) {
        tracing::info!("stopping");
        // The servers wait for pending responses.
        self.cluster().events().close();
        self.servers.shutdown().await;
        self.workers.shutdown(TASKS_STOP_TIMEOUT).await;
        self.components.consensus.shutdown().await;
        self.ipfs.shutdown().await;
        self.components.net.shutdown().await;
        tracing::info!("stopped");
    }
}

/// Waits until the state no longer contains this incarnation of the peer.
async fn wait_for_removal(consensus: &Consensus, local_peer: &PeerId, own: Incarnation) {
    let mut members = consensus.members();
    // The list does not contain the peer before the first entries arrive.
    for is_member in [true, false] {
        let changed =
            members.wait_for(|list| (list.members.get(local_peer) == Some(&own)) == is_member);
        if changed.await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Returns the error of a peer whose state is from before it joined its cluster again. Such a peer
/// must not vote, because it does not know its later votes.
fn stale_incarnation(own: Incarnation, later: Incarnation) -> String {
    format!(
        "the state belongs to incarnation {own} of this peer, but the cluster has admitted \
         incarnation {later}; run `ipfs-cluster-service state cleanup`, then start the peer with \
         `daemon --bootstrap` and the address of a member"
    )
}
