//! Client of the IPFS DHT. The node does not respond to requests of other nodes.

use std::{collections::BTreeSet, num::NonZeroUsize, time::Duration};

use ipfs_cluster_protocol::id::PeerId;
use ipfs_cluster_runtime::net::{from_libp2p_id, streams::StreamProtocol as _};
use libp2p::{
    Multiaddr,
    core::Endpoint,
    kad::{
        self, GetClosestPeersError, GetClosestPeersOk, GetProvidersOk, PeerInfo, QueryId,
        QueryResult, store::MemoryStore,
    },
    multiaddr::Protocol,
    swarm::{ConnectionId, NetworkBehaviour as _, StreamProtocol as ProtocolName},
};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

use super::records;
use crate::embedded::routing::Provider;

/// Maximum number of concurrent lookups.
pub(super) const LOOKUPS_MAX: usize = 32;
/// Maximum number of providers per lookup, as in Kubo.
pub(super) const PROVIDERS_MAX: usize = 10;
/// Maximum number of new providers from one response. A hostile server thus cannot end a search.
const PROVIDERS_PER_RESPONSE_MAX: usize = 5;
/// Maximum number of addresses per provider.
const ADDRESSES_MAX: usize = 16;
/// Time limit of a lookup. Most lookups in the public DHT take 10 to 20 s.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of servers that a lookup queries concurrently, as in Kubo.
const CONCURRENT_REQUESTS: NonZeroUsize = NonZeroUsize::MIN.saturating_add(9);
/// Maximum size of a response in bytes. Responses of 43 KiB occur. Kubo permits 4 MiB, but all
/// lookups together could then take more than 1 GiB.
pub(super) const RESPONSE_BYTES_MAX: usize = 1024 * 1024;

pub(super) type Dht = kad::Behaviour<MemoryStore>;

/// Returns the protocol name of the public DHT, or of the DHT for local networks.
pub(super) fn protocol_name(is_lan: bool) -> ProtocolName {
    let [protocol] = records::protocol(is_lan);
    ProtocolName::new(protocol.name())
}

pub(super) fn behaviour(local: libp2p::PeerId, is_lan: bool) -> Dht {
    let mut config = kad::Config::new(protocol_name(is_lan));
    config
        .set_query_timeout(LOOKUP_TIMEOUT)
        .set_parallelism(CONCURRENT_REQUESTS)
        .set_max_packet_size(RESPONSE_BYTES_MAX)
        .set_record_filtering(kad::StoreInserts::FilterBoth)
        .set_caching(kad::Caching::Disabled)
        .set_replication_interval(None)
        .set_publication_interval(None)
        .set_provider_publication_interval(None);
    let mut dht = Dht::with_config(local, MemoryStore::new(local), config);
    dht.set_mode(Some(kad::Mode::Client));
    dht
}

/// Returns an address of each server in the routing table, with `/p2p/`. Connected ones come first.
pub(super) fn servers(dht: &mut Dht) -> Vec<String> {
    let mut servers = Vec::new();
    for bucket in dht.kbuckets() {
        for entry in bucket.iter() {
            let address = without_last_peer(entry.node.value.first().clone());
            let address = format!("{address}/p2p/{}", entry.node.key.preimage());
            servers.push((entry.status != kad::NodeStatus::Connected, address));
        }
    }
    servers.sort_unstable();
    servers.into_iter().map(|(_, address)| address).collect()
}

/// Result of [`LookupReply::Servers`].
#[derive(Default)]
pub(super) struct FoundServers {
    /// Closest servers that responded.
    pub(super) servers: Vec<PeerInfo>,
    /// Number of servers that the lookup tried.
    pub(super) queried: usize,
}

/// Lookup that a caller requests.
pub(super) struct Lookup {
    pub(super) key: Vec<u8>,
    pub(super) reply: LookupReply,
    /// Limits the number of concurrent lookups.
    pub(super) permit: OwnedSemaphorePermit,
}

/// Receiver of the results.
pub(super) enum LookupReply {
    /// Providers of the key, a multihash. Dropping the receiver stops the lookup.
    Providers(mpsc::Sender<Provider>),
    /// Servers that are closest to the key.
    Servers(oneshot::Sender<FoundServers>),
    /// The lookup connects to this peer.
    Connection(libp2p::PeerId),
}

struct RunningLookup {
    id: QueryId,
    reply: LookupReply,
    found: BTreeSet<PeerId>,
    _permit: OwnedSemaphorePermit,
}

/// Running lookups.
#[derive(Default)]
pub(super) struct Lookups(Vec<RunningLookup>);

impl Lookups {
    pub(super) fn start(&mut self, dht: &mut Dht, lookup: Lookup) {
        let id = match &lookup.reply {
            LookupReply::Providers(_) => dht.get_providers(kad::RecordKey::new(&lookup.key)),
            LookupReply::Servers(_) | LookupReply::Connection(_) => {
                dht.get_closest_peers(lookup.key)
            }
        };
        self.0.push(RunningLookup {
            id,
            reply: lookup.reply,
            found: BTreeSet::new(),
            _permit: lookup.permit,
        });
    }

    /// Reports results. Returns the peer of a [`LookupReply::Connection`] that ended.
    pub(super) fn on_event(&mut self, dht: &mut Dht, event: kad::Event) -> Option<libp2p::PeerId> {
        let kad::Event::OutboundQueryProgressed {
            id,
            result,
            step,
            stats,
        } = event
        else {
            return None;
        };
        let at = self.0.iter().position(|lookup| lookup.id == id)?;
        let is_complete = match result {
            // Every response of a server causes this event, even if it contains no provider.
            QueryResult::GetProviders(Ok(GetProvidersOk::FoundProviders { providers, .. })) => {
                let providers: BTreeSet<_> = providers.into_iter().collect();
                self.0[at].report_providers(dht, providers)
            }
            QueryResult::GetClosestPeers(
                Ok(GetClosestPeersOk { peers, .. })
                | Err(GetClosestPeersError::Timeout { peers, .. }),
            ) => {
                match self.0.swap_remove(at).reply {
                    LookupReply::Servers(reply) => {
                        let (servers, queried) = (peers, stats.num_requests() as usize);
                        let _ = reply.send(FoundServers { servers, queried });
                    }
                    LookupReply::Connection(peer) => return Some(peer),
                    LookupReply::Providers(_) => {}
                }
                return None;
            }
            _ => step.last,
        };
        if is_complete {
            self.stop(dht, at);
        }
        None
    }

    /// Stops the lookups that connect to a peer.
    pub(super) fn stop_for_connection(&mut self, dht: &mut Dht, peer: &libp2p::PeerId) {
        let is_for = |reply: &_| matches!(reply, LookupReply::Connection(other) if other == peer);
        while let Some(at) = self.0.iter().position(|lookup| is_for(&lookup.reply)) {
            self.stop(dht, at);
        }
    }

    fn stop(&mut self, dht: &mut Dht, at: usize) {
        let lookup = self.0.swap_remove(at);
        if let Some(mut query) = dht.query_mut(&lookup.id) {
            query.finish();
        }
    }
}

impl RunningLookup {
    /// Reports new providers. Returns whether the lookup is complete.
    fn report_providers(&mut self, dht: &mut Dht, providers: BTreeSet<libp2p::PeerId>) -> bool {
        let LookupReply::Providers(reply) = &self.reply else {
            return false;
        };
        let new = providers.into_iter().filter_map(|peer| {
            let id = from_libp2p_id(&peer).filter(|id| !self.found.contains(id))?;
            Some((peer, id))
        });
        let new: Vec<_> = new.take(PROVIDERS_PER_RESPONSE_MAX).collect();
        for (peer, id) in new {
            if self.found.len() < PROVIDERS_MAX && self.found.insert(id.clone()) {
                let addresses = known_addresses(dht, peer);
                // The channel has capacity for all providers.
                let _ = reply.try_send(Provider { id, addresses });
            }
        }
        self.found.len() >= PROVIDERS_MAX || reply.is_closed()
    }
}

/// Returns the addresses of a peer from the routing table and the running lookups. libp2p discards
/// the latter at the end of a lookup, and offers them only for a new connection.
fn known_addresses(dht: &mut Dht, peer: libp2p::PeerId) -> Vec<String> {
    let connection = ConnectionId::new_unchecked(0);
    let known =
        dht.handle_pending_outbound_connection(connection, Some(peer), &[], Endpoint::Dialer);
    let mut addresses = Vec::new();
    for address in known.unwrap_or_default() {
        let address = without_last_peer(address).to_string();
        if addresses.len() < ADDRESSES_MAX && !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    addresses
}

fn without_last_peer(mut address: Multiaddr) -> Multiaddr {
    if matches!(address.iter().last(), Some(Protocol::P2p(_))) {
        address.pop();
    }
    address
}
