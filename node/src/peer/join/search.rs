//! Search of a peer without state for its cluster, among the peers that it lists.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::future::join_all;
use ipfs_cluster_consensus::{COPIED_IDENTITY, Consensus, JoinError, Survey};
use ipfs_cluster_protocol::id::PeerId;
use ipfs_cluster_runtime::{
    member_watch::ClusterIdentity,
    net::{DialError, Net},
};
use multiaddr::Multiaddr;
use tokio::time::{Instant, sleep};

use super::{DIAL_RETRY_DELAY, JOIN_TIMEOUT, StartError};

/// Interval of the log messages while the peer waits for the same peers.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

pub(super) struct Search<'a> {
    consensus: &'a Consensus,
    net: &'a Net,
    /// Bootstrap addresses that have not responded yet, with their last errors.
    silent: BTreeMap<Multiaddr, DialError>,
    /// Other peers at the bootstrap addresses.
    reached: BTreeSet<PeerId>,
    /// Whether a bootstrap address is that of this peer, as in a list for all peers.
    lists_itself: bool,
    /// Whether this peer has never been a member.
    is_new: bool,
    /// Time of the last log message, and its number of peers.
    logged: Option<(Instant, usize)>,
}

impl<'a> Search<'a> {
    pub(super) fn new(
        consensus: &'a Consensus,
        net: &'a Net,
        bootstrap: &[Multiaddr],
        is_new: bool,
    ) -> Self {
        let silent = bootstrap
            .iter()
            .map(|address| (address.clone(), DialError::TimedOut))
            .collect();
        Self {
            consensus,
            net,
            silent,
            reached: BTreeSet::new(),
            lists_itself: false,
            is_new,
            logged: None,
        }
    }

    pub(super) fn has_bootstrap_peers(&self) -> bool {
        !self.silent.is_empty() || !self.reached.is_empty()
    }

    /// Returns whether the operator expects a running cluster at the bootstrap addresses.
    fn only_joins(&self) -> bool {
        self.has_bootstrap_peers() && !self.lists_itself
    }

    /// Returns whether the bootstrap peers have a cluster, or should have one.
    pub(super) async fn expects_cluster(&self) -> Result<bool, JoinError> {
        Ok(self.only_joins()
            || matches!(
                self.consensus.survey(&self.reached, false).await?,
                Survey::Join(_)
            ))
    }

    /// Finds the peers at the bootstrap addresses.
    pub(super) async fn dial(&mut self) -> Result<(), StartError> {
        let addresses = Vec::from_iter(std::mem::take(&mut self.silent).into_keys());
        let found = join_all(
            addresses
                .iter()
                .map(|address| self.net.peer_at(address.clone())),
        )
        .await;
        for (address, found) in addresses.into_iter().zip(found) {
            match found {
                Ok(None) => return Err(JoinError::Rejected(COPIED_IDENTITY.to_owned()).into()),
                Ok(Some(peer)) if peer == *self.net.local_peer() => self.lists_itself = true,
                Ok(Some(peer)) => _ = self.reached.insert(peer),
                Err(error) => _ = self.silent.insert(address, error),
            }
        }
        // A peer may have several addresses.
        let is_open = |address: &Multiaddr| {
            !super::peerstore::peers_of(std::slice::from_ref(address))
                .iter()
                .any(|peer| self.reached.contains(peer))
        };
        self.silent.retain(|address, _| is_open(address));
        Ok(())
    }

    /// Joins the cluster of the bootstrap peers or of the `others`. Returns `None` if this peer has to
    /// found the cluster.
    pub(super) async fn run(
        &mut self,
        others: &[PeerId],
    ) -> Result<Option<ClusterIdentity>, StartError> {
        let deadline = Instant::now() + JOIN_TIMEOUT;
        loop {
            let is_over = self.only_joins() && others.is_empty() && Instant::now() >= deadline;
            let is_final = |e: &&DialError| {
                is_over || matches!(e, DialError::WrongSecret { .. } | DialError::BadAddress(_))
            };
            if let Some(error) = self
                .silent
                .values()
                .find(is_final)
                .filter(|_| self.reached.is_empty())
            {
                return Err(StartError::Bootstrap(error.clone()));
            }
            let listed = BTreeSet::from_iter(self.reached.iter().chain(others).cloned());
            let awaited = match self
                .consensus
                .survey(&listed, self.is_new && self.silent.is_empty())
                .await?
            {
                Survey::Found => return Ok(None),
                Survey::Wait(awaited) => awaited,
                Survey::Join(member) => {
                    // The bootstrap peers take precedence, and the first member may be fenced.
                    let mut via = Vec::from_iter(listed.into_iter().filter(|peer| *peer != member));
                    via.insert(0, member.clone());
                    via.sort_by_key(|peer| !self.reached.contains(peer));
                    match self
                        .consensus
                        .join_cluster(&via, Instant::now() + JOIN_TIMEOUT)
                        .await
                    {
                        Err(JoinError::NoResponse(why)) if !self.only_joins() => {
                            [(member, why)].into()
                        }
                        joined => return Ok(Some(joined?)),
                    }
                }
            };
            let peers = self.log(&awaited);
            if is_over {
                return Err(JoinError::NoResponse(peers).into());
            }
            sleep(DIAL_RETRY_DELAY).await;
            self.dial().await?;
        }
    }

    /// Logs and returns for whom the peer waits.
    fn log(&mut self, awaited: &BTreeMap<PeerId, String>) -> String {
        let peers = awaited.iter().map(|(peer, why)| format!("{peer}: {why}"));
        let all = Vec::from_iter(
            peers.chain(
                self.silent
                    .iter()
                    .map(|(address, e)| format!("{address}: {e}")),
            ),
        );
        let peers = all.join("; ");
        if self
            .logged
            .is_none_or(|(at, count)| count != all.len() || at.elapsed() >= LOG_INTERVAL)
        {
            self.logged = Some((Instant::now(), all.len()));
            let hint = "start these peers; if none of them has a cluster, `daemon --start-empty` founds one without them";
            tracing::warn!(peers, hint, "waiting for listed peers");
        }
        peers
    }
}
