//! Client of the IPFS DHT. The node does not respond to requests of other nodes.

mod entry;
mod lookup;
mod messages;
mod providing;
mod table;
mod values;

use std::{pin::pin, sync::Arc, time::Duration};

use futures::{StreamExt as _, channel::mpsc};
use ipfs_cluster_protocol::id::{Cid, PeerId};
use ipfs_cluster_runtime::net::{from_libp2p_id, to_libp2p_id};
use libp2p::{Multiaddr, Stream, kad::PeerInfo};
use rand::seq::IteratorRandom as _;
use tokio::{sync::Semaphore, time::timeout};

use self::{
    lookup::Found,
    messages::{CLOSER_PEERS, FIND_NODE, GET_PROVIDERS, ListedPeer, PROVIDERS},
};
use super::{
    DialFailure, IpfsSwarm,
    dial::Dial,
    event_loop::Command,
    manager::{Hold, Path},
};
use crate::embedded::{is_http_address, routing::Provider};

pub use self::entry::{EntryPoint, check_bootstrap, check_routers};
pub(in crate::embedded) use self::{
    entry::KnownServers,
    providing::{Closest, DhtServer, ProvideError},
    table::position,
};
pub(super) use self::{
    messages::{DhtProtocol, protocol},
    table::ServerTable,
};

/// Number of servers that store a record, and that a lookup returns.
pub(in crate::embedded) const SERVERS_PER_KEY: usize = libp2p::kad::K_VALUE.get();
/// Number of servers that a lookup in a large DHT must reach.
const RESPONDING_SERVERS_MIN: usize = 5;
/// Time for which a lookup waits until the node has joined the DHT.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of providers from one response. They are a random choice, so that a retry takes
/// others, and one server cannot fill a search.
const PROVIDERS_PER_RESPONSE_MAX: usize = 64;
/// Maximum number of addresses of a provider.
const ADDRESSES_MAX: usize = 16;
/// Maximum number of different lists of addresses that the node tries for a peer.
const ADDRESS_LISTS_MAX: usize = 4;

/// Limits of the concurrent lookups. One kind does not delay the others.
pub(super) struct LookupPermits {
    /// Permits for the searches ahead of the pins, and for some readers.
    providers: Semaphore,
    addresses: Semaphore,
    announcements: Semaphore,
    values: Semaphore,
}

impl Default for LookupPermits {
    fn default() -> Self {
        Self {
            providers: Semaphore::new(crate::embedded::search_ahead::SEARCHES_MAX + 64),
            addresses: Semaphore::new(64),
            announcements: Semaphore::new(16),
            values: Semaphore::new(32),
        }
    }
}

/// Reason why a lookup has no reliable result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(in crate::embedded) enum LookupError {
    /// No DHT server responds.
    #[error("not connected to the DHT")]
    NotConnected,
    /// Too few servers respond, or a limit has ended the lookup.
    #[error("lookup in the DHT failed")]
    Incomplete,
}

impl Found {
    fn check(&self) -> Result<(), LookupError> {
        match self.servers.len() {
            0 => Err(LookupError::NotConnected),
            _ if self.is_cut_short => Err(LookupError::Incomplete),
            ..RESPONDING_SERVERS_MIN if !self.is_whole_dht => Err(LookupError::Incomplete),
            _ => Ok(()),
        }
    }
}

impl IpfsSwarm {
    /// Searches for providers of a block, and reports each record. Some have no address.
    pub(in crate::embedded) async fn find_providers(
        &self,
        cid: &Cid,
        found: &(dyn Fn(Provider) + Sync),
    ) -> Result<(), LookupError> {
        self.wait_until_joined().await;
        let _permit = self.lookups.providers.acquire().await;
        let mut on_response = |response: &[u8]| {
            let listed = messages::peers(response, PROVIDERS);
            for listed in listed.choose_multiple(&mut rand::rng(), PROVIDERS_PER_RESPONSE_MAX) {
                if let Some(id) = listed.peer_id().as_ref().and_then(from_libp2p_id) {
                    let addresses = self.best_addresses(&listed);
                    let addresses = addresses.iter().map(ToString::to_string).collect();
                    found(Provider { id, addresses });
                }
            }
        };
        let key = cid.0.hash().to_bytes();
        let lookup = self.lookup(GET_PROVIDERS, &key, &mut on_response);
        lookup.await.check()
    }

    /// Returns a sorted choice of the addresses of a peer. Kubo lists dozens, most of them for
    /// browsers and local networks.
    fn best_addresses(&self, listed: &ListedPeer<'_>) -> Vec<Multiaddr> {
        let is_usable = |a: &Multiaddr| {
            self.dialable.check(a, false).is_ok() || is_http_address(&a.to_string())
        };
        let mut addresses: Vec<_> = listed.addresses().filter(is_usable).collect();
        if addresses.is_empty() {
            // These show why the peer cannot be reached.
            addresses = listed.addresses().collect();
        }
        addresses.truncate(ADDRESSES_MAX);
        addresses.sort_unstable();
        addresses
    }

    /// Searches for the current addresses of a peer, and connects to it.
    pub(in crate::embedded) async fn connect_by_id(
        &self,
        id: &PeerId,
    ) -> Result<Path, DialFailure> {
        let (mut sender, lists) = mpsc::channel(ADDRESS_LISTS_MAX);
        let lookup = async move {
            let _permit = self.lookups.addresses.acquire().await;
            let mut seen = Vec::new();
            let mut on_response = |response: &[u8]| {
                let mut listed = messages::peers(response, CLOSER_PEERS);
                let listed = listed.find(|listed| listed.id == id.as_bytes());
                let addresses = listed.map(|listed| self.best_addresses(&listed));
                if let Some(new) = addresses.filter(|new| !new.is_empty() && !seen.contains(new))
                    && seen.len() < ADDRESS_LISTS_MAX
                {
                    seen.push(new.clone());
                    let _ = sender.try_send(new);
                }
            };
            let lookup = self.lookup(FIND_NODE, id.as_bytes(), &mut on_response);
            lookup.await.check()
        };
        let dials = async {
            let dials = lists.map(|addresses| self.dial_provider(to_libp2p_id(id), addresses));
            let mut dials = dials.buffer_unordered(ADDRESS_LISTS_MAX);
            let mut failure = DialFailure::NoAddress;
            while let Some(result) = dials.next().await {
                match result {
                    Ok(path) => return Ok(path),
                    Err(cause) => failure = failure.max(cause),
                }
            }
            Err(failure)
        };
        let mut dials = pin!(dials);
        tokio::select! {
            biased;
            result = &mut dials => result,
            looked_up = lookup => dials.await.map_err(|failure| match looked_up {
                Err(_) if failure == DialFailure::NoAddress => DialFailure::LookupFailed,
                _ => failure,
            }),
        }
    }

    /// Returns the servers that are closest to a key.
    pub(super) async fn closest_servers(&self, key: &[u8]) -> Found {
        let found = self.lookup(FIND_NODE, key, &mut |_| {}).await;
        if found.servers.is_empty() {
            self.shared.is_joined.send_if_modified(std::mem::take);
        }
        found
    }

    async fn wait_until_joined(&self) {
        if self.shared.servers.lock().is_empty() {
            self.shared.is_joined.send_if_modified(std::mem::take);
        }
        let mut joined = self.shared.is_joined.subscribe();
        let _ = timeout(JOIN_TIMEOUT, joined.wait_for(|is_joined| *is_joined)).await;
    }

    fn add_server(&self, server: PeerInfo) {
        self.shared.add_server(server);
    }

    /// Connects to a server and opens a stream for requests.
    async fn open_dht(
        &self,
        server: PeerInfo,
        is_named: bool,
        hold: Arc<Hold>,
    ) -> Result<Stream, DialFailure> {
        let dial = Dial {
            peer: server.peer_id,
            addresses: server.addrs,
            is_named,
            keep_alive: Duration::ZERO,
            hold,
        };
        // Either side may close an idle connection at the moment of the request.
        for _ in 0..2 {
            self.dial_directly(dial.clone()).await?;
            let opened = self.call(|reply| Command::OpenDht(dial.peer, reply)).await;
            if let Some(Ok((_, stream))) = opened {
                return Ok(stream);
            }
        }
        Err(DialFailure::Handshake)
    }
}
