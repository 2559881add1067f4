//! Joins the cluster of the bootstrap peers, or forms a new cluster.

mod search;

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use ipfs_cluster_consensus::{Consensus, JoinError};
use ipfs_cluster_control::config;
use ipfs_cluster_protocol::{
    api::hint::with_hint,
    hello::HelloError,
    id::{ClusterId, PeerId},
};
use ipfs_cluster_runtime::{
    env::{Disk, Env, SerialExecutor},
    member_watch::ClusterIdentity,
    net::{Net, Protocol, StreamOpenError, peerstore},
};
use multiaddr::Multiaddr;
use tokio::time::{Instant, sleep};

use self::search::Search;
use super::{StartError, start::StartOptions};

/// Time after which joining fails. A supervisor can then start the peer again.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Time after which a peer without its state no longer tries to join its cluster again.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay before the peer dials unreachable bootstrap peers again.
const DIAL_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Peers and cluster that this peer knew before its start.
#[derive(Debug, Default)]
struct KnownCluster {
    peers: Vec<PeerId>,
    /// Cluster to which this peer belonged.
    cluster: Option<ClusterId>,
}

/// File with the known peers.
pub(super) struct Peerstore {
    path: PathBuf,
    disk: Arc<dyn Disk>,
    executor: SerialExecutor,
    /// Further peers in the configuration.
    configured: Vec<PeerId>,
    config_dir: PathBuf,
}

impl Peerstore {
    pub(super) fn new(config: &config::Config, env: &Env) -> Self {
        Self {
            path: config.cluster.peerstore_file.clone(),
            disk: env.disk.clone(),
            executor: env.executors.serial_executor("peerstore"),
            configured: config.listed_peers(),
            config_dir: config.dir.clone(),
        }
    }

    /// Calls a function with the file. A failure only causes a warning.
    async fn access<T: Default + Send + 'static>(
        &self,
        access: impl FnOnce(&dyn Disk, &Path) -> io::Result<T> + Send + 'static,
    ) -> T {
        let (disk, path) = (self.disk.clone(), self.path.clone());
        let accessed = self.executor.run(move || access(&*disk, &path)).await;
        accessed
            .unwrap_or_else(|e| Err(io::Error::other(e)))
            .unwrap_or_else(|error| {
                let file = self.path.display();
                tracing::warn!(%file, %error, "failed to access peerstore");
                T::default()
            })
    }

    async fn has_go_state(&self) -> bool {
        let dir = self.config_dir.clone();
        self.access(move |disk, _| Ok(!config::find_go_state(&dir, disk).is_empty()))
            .await
    }

    async fn known_cluster(&self, local_peer: &PeerId) -> KnownCluster {
        let read = |disk: &dyn Disk, path: &Path| {
            let (peers, cluster) = (
                peerstore::peers(disk, path)?,
                peerstore::cluster(disk, path)?,
            );
            Ok(KnownCluster { peers, cluster })
        };
        let mut known = self.access(read).await;
        known.peers.extend(self.configured.iter().cloned());
        known.peers.retain(|peer| peer != local_peer);
        known
    }

    /// Notes the cluster and its bootstrap peers, so that they are known after an early crash. The
    /// network replaces them later.
    async fn note_members(&self, identity: ClusterIdentity, bootstrap: &[Multiaddr]) {
        let members = bootstrap.to_vec();
        self.access(move |disk, path| {
            peerstore::add_members(disk, path, identity.cluster, &members)
        })
        .await;
    }

    /// Notes the cluster of a peer without other members. With others, the network updates the file.
    async fn note_cluster(&self, consensus: &Consensus, identity: ClusterIdentity) {
        if consensus.members().borrow().members.len() <= 1 {
            let cluster = Some(identity.cluster);
            self.access(move |disk, path| peerstore::set_cluster(disk, path, cluster))
                .await;
        }
    }
}

/// Returns when this peer is a member of a cluster. A peer with state ignores the options.
pub(super) async fn join_or_form(
    consensus: &Consensus,
    net: &Net,
    options: &StartOptions,
    peerstore: &Peerstore,
) -> Result<ClusterIdentity, StartError> {
    if let Some(identity) = consensus.identity() {
        peerstore.note_cluster(consensus, identity).await;
        return Ok(identity);
    }
    let known = peerstore.known_cluster(net.local_peer()).await;
    let has_lost_log = consensus.has_lost_log().await.map_err(JoinError::from)?;
    let mut search = Search::new(
        consensus,
        net,
        &options.bootstrap,
        known.cluster.is_none() && !has_lost_log,
    );
    search.dial().await?;
    // Each migrated peer has `start_empty`, which then only dismisses the state of Go IPFS Cluster.
    let founds_alone = options.start_empty
        && !(search.has_bootstrap_peers()
            && (search.expects_cluster().await? || peerstore.has_go_state().await));
    let joined = match known.cluster {
        _ if founds_alone => None,
        // The peerstore may list a cluster that the peer has left.
        _ if search.has_bootstrap_peers() => search.run(&peerstore.configured).await?,
        // The attempt to form a cluster fails, and describes the next steps.
        _ if known.peers.is_empty() && has_lost_log => None,
        Some(cluster) => Some(rejoin(consensus, cluster, &known.peers).await?),
        None => search.run(&known.peers).await?,
    };
    if let Some(identity) = joined {
        peerstore.note_members(identity, &options.bootstrap).await;
        return Ok(identity);
    }
    let identity = consensus.form_cluster().await?;
    peerstore.note_cluster(consensus, identity).await;
    Ok(identity)
}

/// Joins the former cluster of a member that has lost its state. A second cluster would accept writes that
/// the first one never sees.
async fn rejoin(
    consensus: &Consensus,
    cluster: ClusterId,
    peers: &[PeerId],
) -> Result<ClusterIdentity, StartError> {
    let no_state = |reason: String| StartError::NoState { cluster, reason };
    if peers.is_empty() {
        return Err(no_state("the cluster had no other member".to_owned()));
    }
    tracing::warn!(%cluster, ?peers, "joining cluster of known peers without state");
    let joined = consensus
        .rejoin_cluster(peers, Instant::now() + REJOIN_TIMEOUT)
        .await;
    joined.map_err(|e| no_state(e.to_string()))
}

/// Checks whether the bootstrap peers belong to another cluster. Returns an error text if this peer
/// is also the only member of its cluster: its operator would wait for other peers in vain. In a
/// larger cluster, the peer reports a problem.
pub(super) async fn find_other_cluster(
    consensus: &Consensus,
    net: &Net,
    bootstrap: &[Multiaddr],
) -> Option<String> {
    let deadline = Instant::now() + JOIN_TIMEOUT;
    let mut unanswered = bootstrap.to_vec();
    while !unanswered.is_empty() && Instant::now() < deadline {
        let mut failed = Vec::new();
        for address in unanswered {
            match rejection(net, &address).await {
                Ok(None) => {}
                Ok(Some(HelloError::OtherCluster { acceptor, opener }))
                    if is_only_member(consensus).await =>
                {
                    let own = consensus.identity()?.cluster;
                    let other = if acceptor == own { opener } else { acceptor };
                    let message = format!(
                        "failed to join cluster {other}: this peer has the state of cluster {own}"
                    );
                    let hint = "move the old state away, then start again: \
                                `ipfs-cluster-service state cleanup`";
                    return Some(with_hint(message, hint));
                }
                Ok(Some(_)) => {}
                Err(error) => {
                    tracing::debug!(%address, error, "failed to check bootstrap peer");
                    failed.push(address);
                }
            }
        }
        unanswered = failed;
        if !unanswered.is_empty() {
            sleep(DIAL_RETRY_DELAY).await;
        }
    }
    None
}

/// Returns why a peer rejects this one, or `None` if it does not. Fails without a response.
async fn rejection(net: &Net, address: &Multiaddr) -> Result<Option<HelloError>, String> {
    let peer = net
        .peer_at(address.clone())
        .await
        .map_err(|e| e.to_string())?;
    let Some(peer) = peer.filter(|peer| peer != net.local_peer()) else {
        return Ok(None);
    };
    match net.open(&peer, Protocol::Join).await {
        Ok(_) => Ok(None),
        Err(
            StreamOpenError::RejectedByPeer { refusal, .. }
            | StreamOpenError::PeerRejected { refusal, .. },
        ) => Ok(Some(refusal)),
        Err(e) => Err(e.to_string()),
    }
}

async fn is_only_member(consensus: &Consensus) -> bool {
    let mut members = consensus.members();
    // The list is empty until the state is loaded.
    let known = members.wait_for(|list| !list.members.is_empty()).await;
    known.is_ok_and(|list| list.members.len() == 1)
}
