//! Operations on members. This file lists and removes them.

pub(crate) mod balance;
pub(super) mod leave;
pub mod maintenance;
mod repo;

use std::collections::BTreeSet;

use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_protocol::{
    api::peers::{API_VERSION, ConnectGraph, IpfsInfo, PeerInfo, RPC_PROTOCOL_VERSION},
    id::PeerId,
    rpc::{RpcRequest, RpcResponse, WriteRequest},
    state::{Member, PinSet, query},
};

use super::{Cluster, ClusterError, ItemStream, rpc::call_error};

/// Maximum number of members queried concurrently.
const CONCURRENT_REQUESTS: usize = 16;

impl Cluster {
    /// Returns information about this peer. An unreachable IPFS node is part of the result.
    pub async fn id(&self) -> PeerInfo {
        let inner = &self.0;
        let members = self.members().await.unwrap_or_default();
        let draining = members
            .iter()
            .find(|m| m.peer == inner.local_peer && m.is_removing());
        let draining = match draining {
            Some(member) => self.allocated_pins(member.clone()).await.ok(),
            None => None,
        };
        let mut peers: Vec<PeerId> = members.into_iter().map(|m| m.peer).collect();
        if self.was_removed() {
            // The peer may have learned of its removal from a member instead of the log.
            peers.retain(|peer| *peer != inner.local_peer);
        }
        let others = peers.iter().filter(|p| **p != inner.local_peer);
        let addresses = others
            .flat_map(|p| inner.net.addresses_of(p))
            .map(|a| a.to_string());
        let addresses: Vec<String> = addresses.collect();
        let ipfs = match inner.ipfs.id().await {
            Ok(id) => IpfsInfo {
                id: Some(id.id),
                addresses: Some(id.addresses),
                error: String::new(),
            },
            Err(e) => IpfsInfo {
                id: None,
                addresses: None,
                error: e.to_string(),
            },
        };
        let own = inner.net.listen_addresses();
        let fenced = inner.consensus.fenced();
        PeerInfo {
            id: inner.local_peer.clone(),
            addresses: Some(own.iter().map(ToString::to_string).collect()),
            cluster_peers: Some(sort_by_text(peers)),
            cluster_peers_addresses: Some(addresses),
            version: API_VERSION.into(),
            commit: String::new(),
            rpc_protocol_version: RPC_PROTOCOL_VERSION.into(),
            error: fenced.map_or_else(String::new, |why| why.to_string()),
            ipfs,
            peername: inner.settings.peer_name.clone(),
            draining,
        }
    }

    /// Returns all members. Those that do not respond come last, with an error.
    pub fn peers(&self) -> ItemStream<PeerInfo> {
        let cluster = self.clone();
        let members = async move {
            let members = cluster.members().await?;
            Ok::<_, ClusterError>(stream::iter(members).map(move |member| {
                let cluster = cluster.clone();
                Ok(async move { Ok(cluster.id_of(member).await) })
            }))
        };
        stream::once(members)
            .try_flatten()
            .try_buffer_unordered(CONCURRENT_REQUESTS)
            .boxed()
    }

    async fn id_of(&self, member: Member) -> PeerInfo {
        let mut info = match self.call(&member.peer, RpcRequest::Id).await {
            Ok(RpcResponse::Id(info)) => *info,
            failed => PeerInfo::unreachable(member.peer.clone(), call_error(failed)),
        };
        if !info.error.is_empty() && member.is_removing() {
            info.draining = self.allocated_pins(member).await.ok();
        }
        info
    }

    /// Returns the members, sorted by number.
    pub async fn members(&self) -> Result<Vec<Member>, ClusterError> {
        self.read_state(|state| query::members(state)).await
    }

    async fn allocated_pins(&self, member: Member) -> Result<u64, ClusterError> {
        self.read_state(move |state| query::set_len(state, PinSet::Allocated(member.number)))
            .await
    }

    /// Returns information about a member. A new peer has to join by itself.
    pub async fn peer_add(&self, peer: PeerId) -> Result<PeerInfo, ClusterError> {
        let members = self.members().await?;
        match members.into_iter().find(|member| member.peer == peer) {
            Some(member) => Ok(self.id_of(member).await),
            None => Err(ClusterError::invalid(format!(
                "peer {peer} is not a member; start it with `daemon --bootstrap` and an address \
                 of this cluster"
            ))),
        }
    }

    /// Removes a peer. With `drain`, an available peer leaves after its pins have moved to other
    /// peers, and the function returns before. Does nothing if the peer is not a member.
    pub async fn peer_remove(&self, peer: PeerId, drain: bool) -> Result<(), ClusterError> {
        let request = WriteRequest::RemovePeer {
            peer: peer.clone(),
            drain,
        };
        let written = self.write(request).await?;
        // This peer may stop before it applies its own removal.
        if peer != self.0.local_peer {
            self.wait_for_events(written.index).await;
            // The next overview includes the change.
            self.member_overview(&peer).await;
        }
        Ok(())
    }

    /// Returns the connections between the members and between their IPFS nodes.
    pub async fn graph(&self) -> ConnectGraph {
        let mut graph = ConnectGraph::new(self.0.local_peer.clone());
        let ids = self.peers().try_collect::<Vec<PeerInfo>>().await;
        let ids = ids.unwrap_or_default();
        for id in &ids {
            let reached = id.error.is_empty();
            if reached {
                let name = id.peername.clone();
                graph.id_to_peername.insert(id.id.clone(), name);
            }
            graph.cluster_trust_links.insert(id.id.clone(), true);
            let links = ids
                .iter()
                .filter(|o| reached && o.id != id.id && o.error.is_empty());
            graph
                .cluster_links
                .insert(id.id.clone(), links.map(|o| o.id.clone()).collect());
            if let Some(ipfs) = &id.ipfs.id {
                graph.cluster_to_ipfs.insert(id.id.clone(), ipfs.clone());
            }
        }
        let nodes: Vec<(PeerId, PeerId)> = graph.cluster_to_ipfs.clone().into_iter().collect();
        let queries = stream::iter(nodes).map(|(peer, node)| async move {
            match self.call(&peer, RpcRequest::IpfsPeers).await {
                Ok(RpcResponse::IpfsPeers(links)) => (node, links),
                _ => (node, Vec::new()),
            }
        });
        let links: Vec<_> = queries
            .buffer_unordered(CONCURRENT_REQUESTS)
            .collect()
            .await;
        let known: BTreeSet<PeerId> = graph.cluster_to_ipfs.values().cloned().collect();
        for (node, links) in links {
            // An IPFS node may also have thousands of connections to other nodes.
            let ours = links.into_iter().filter(|peer| known.contains(peer));
            graph.ipfs_links.insert(node, ours.collect());
        }
        graph
    }
}

/// Sorts peers by their text form, like Go IPFS Cluster.
fn sort_by_text(peers: Vec<PeerId>) -> Vec<PeerId> {
    let mut peers: Vec<(String, PeerId)> = peers
        .into_iter()
        .map(|peer| (peer.to_string(), peer))
        .collect();
    peers.sort();
    peers.into_iter().map(|(_, peer)| peer).collect()
}
