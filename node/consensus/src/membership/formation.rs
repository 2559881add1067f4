//! Decides which of the peers without state founds their cluster.
//!
//! A peer asks those that it lists, and those that they list. It founds the cluster only if all of them
//! wait, too, if their lists lead back to it, and if it has the smallest ID. Peers that list each other
//! find the same group, so at most one of them founds a cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::{StreamExt, stream::FuturesUnordered};
use ipfs_cluster_protocol::id::{ClusterId, PeerId};
use ipfs_cluster_runtime::net::Protocol;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::inquiry::{Inquiry, ask};
use crate::{Consensus, JoinError};

/// Time that a peer has for its response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(12);
/// Maximum number of peers that a survey asks.
const PEERS_MAX: usize = 1024;

/// Response to peers that look for a cluster.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Intent {
    /// Name of the cluster in a configuration of Go IPFS Cluster.
    name: Option<String>,
    /// All listed peers with their addresses. `None` unless the peer agrees to a new cluster.
    pub(super) listed: Option<BTreeMap<PeerId, Vec<String>>>,
}

/// Result of [`Consensus::survey`].
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Survey {
    /// This peer belongs to a cluster.
    Join(PeerId),
    /// The asking peer founds the cluster.
    Found,
    /// Peers that have to act first, each with a description.
    Wait(BTreeMap<PeerId, String>),
}

type Lists = BTreeMap<PeerId, BTreeSet<PeerId>>;

/// Returns the peer that has to act, among peers that all wait.
fn next_founder<'a>(lists: &'a Lists, local: &'a PeerId) -> &'a PeerId {
    let mut group = BTreeSet::from([local]);
    while let Some((peer, _)) = lists
        .iter()
        .find(|(peer, listed)| !group.contains(peer) && listed.iter().any(|p| group.contains(p)))
    {
        group.insert(peer);
    }
    let outside = lists.keys().find(|peer| !group.contains(peer));
    outside.or(group.pop_first()).unwrap_or(local)
}

#[doc(hidden)]
impl Consensus {
    /// Keeps peers with another name of the cluster from joining through this peer.
    pub fn set_cluster_name(&self, name: Option<String>) {
        self.0.intent.send_modify(|intent| intent.name = name);
    }

    /// Asks the listed peers for their cluster. With `may_found`, this peer also agrees to a new one.
    pub async fn survey(
        &self,
        listed: &BTreeSet<PeerId>,
        may_found: bool,
    ) -> Result<Survey, JoinError> {
        let (streams, local) = (&self.0.streams, self.0.streams.local());
        let addresses = listed
            .iter()
            .map(|peer| (peer.clone(), streams.addresses(peer)));
        self.0
            .intent
            .send_modify(|intent| intent.listed = may_found.then(|| addresses.collect()));
        let name = self.0.intent.borrow().name.clone();
        let (mut lists, mut awaited) = (
            Lists::from([(local.clone(), listed.clone())]),
            BTreeMap::new(),
        );
        let (mut queries, mut new) = (FuturesUnordered::new(), listed.clone());
        loop {
            for peer in std::mem::take(&mut new) {
                if !lists.contains_key(&peer) && lists.len() < PEERS_MAX {
                    lists.insert(peer.clone(), BTreeSet::new());
                    queries.push(async move { (self.ask_for_intent(&peer).await, peer) });
                }
            }
            let Some((response, peer)) = queries.next().await else {
                break;
            };
            match response {
                Ok((
                    _,
                    Intent {
                        name: Some(other), ..
                    },
                )) if name.as_ref().is_some_and(|own| *own != other) => {
                    return Err(JoinError::Rejected(format!(
                        "consensus.crdt.cluster_name is {other:?} on {peer}; use the same name, or list other peers"
                    )));
                }
                Ok((Some(_), _)) => return Ok(Survey::Join(peer)),
                Ok((
                    None,
                    Intent {
                        listed: Some(theirs),
                        ..
                    },
                )) => {
                    for (next, addresses) in theirs.into_iter().take(PEERS_MAX) {
                        streams.add_addresses(&next, addresses);
                        new.insert(next);
                    }
                    lists.insert(peer, new.clone());
                }
                Ok(_) => _ = awaited.insert(peer, "waits for other peers".to_owned()),
                Err(error) => _ = awaited.insert(peer, error),
            }
        }
        let founder = next_founder(&lists, &local);
        if awaited.is_empty() && *founder != local {
            awaited.insert(founder.clone(), "has no cluster yet".to_owned());
        }
        Ok(
            match may_found && awaited.is_empty() && lists.len() < PEERS_MAX {
                true => Survey::Found,
                false => Survey::Wait(awaited),
            },
        )
    }

    async fn ask_for_intent(&self, peer: &PeerId) -> Result<(Option<ClusterId>, Intent), String> {
        let exchange = async {
            let mut stream = self
                .0
                .streams
                .open(peer, Protocol::Join)
                .await
                .map_err(|e| e.to_string())?;
            let intent = ask(&mut stream, &Inquiry::Intent).await.unwrap_or_default();
            Ok((stream.hello.cluster, intent))
        };
        timeout(RESPONSE_TIMEOUT, exchange)
            .await
            .unwrap_or_else(|_| Err("does not respond".to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::NodeId;

    /// Returns the founder that peer `local` expects.
    fn founder(lists: &[&[u64]], local: u64) -> Option<u64> {
        let peer = |n: u64| NodeId::from(n).peer().clone();
        let lists = (0..)
            .zip(lists)
            .map(|(n, listed)| (peer(n), listed.iter().copied().map(peer).collect()));
        let found = next_founder(&lists.collect(), &peer(local)).clone();
        (0..3).find(|n| peer(*n) == found)
    }

    #[test]
    fn ring_agrees_on_one_founder() {
        for local in 0..3 {
            assert_eq!(founder(&[&[1], &[2], &[0]], local), Some(0));
        }
    }

    #[test]
    fn unlisted_peer_never_founds() {
        assert_eq!(founder(&[&[1], &[2], &[1]], 0), Some(1));
    }
}
