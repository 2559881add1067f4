//! Makes a node behind a router reachable: through a forwarded port, or else through relays.

use std::time::Duration;

use futures::{StreamExt as _, stream::FuturesUnordered};
use hashlink::LruCache;
use ipfs_cluster_protocol::api::network::Reachability;
use ipfs_cluster_runtime::{env::Env, net::to_libp2p_id};
use libp2p::{Multiaddr, PeerId, multiaddr::Protocol, relay};
use rand::seq::IteratorRandom as _;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, timeout},
};

use super::{IpfsSwarm, addresses::is_relayed, dial::Dial, event_loop::Command, manager::Path};
use crate::embedded::is_http_address;

/// Number of relays at which the node keeps a reservation, as in Kubo.
const RELAYS_WANTED: usize = 2;
/// Interval at which the node checks whether it needs relays.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Time after which a node without the result of a check uses relays.
const UNCHECKED_TIMEOUT: Duration = Duration::from_secs(180);
/// Time between two requests to a relay of the configuration, and to one of the public network.
const RELAY_PAUSES: (Duration, Duration) = (Duration::from_secs(15), Duration::from_secs(600));
/// Number of relays whose last request the node remembers.
const TRIED_RELAYS_MAX: usize = 1024;
/// Interval of the lookups that connect further servers while the node lacks relays.
const SEARCH_INTERVAL: Duration = Duration::from_secs(60);
/// Interval of the searches for a router with UPnP.
const ROUTER_INTERVAL: Duration = Duration::from_secs(600);

/// Source of the public addresses of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AddressSource {
    /// The node announces nothing, so it needs none.
    None,
    Configuration,
    AutoNat,
}

impl IpfsSwarm {
    /// Returns how other nodes reach this node, or `None` if it does not want to be reached.
    pub(in crate::embedded) fn reachability(&self) -> Option<Reachability> {
        let nat = *self.shared.nat.lock();
        let has_relay = self.shared.public.lock().iter().any(is_relayed);
        Some(match self.address_source {
            AddressSource::Configuration => Reachability::Configured,
            _ if self.has_direct_address() && nat.is_forwarded => Reachability::Upnp,
            _ if self.has_direct_address() => Reachability::Direct,
            _ if has_relay => Reachability::Relayed,
            AddressSource::None => return None,
            AddressSource::AutoNat if nat.is_private => Reachability::Unreachable,
            AddressSource::AutoNat => Reachability::Unchecked,
        })
    }

    fn has_direct_address(&self) -> bool {
        let is_direct = |a: &Multiaddr| !is_relayed(a) && !is_http_address(&a.to_string());
        self.shared.public.lock().iter().any(is_direct)
    }

    /// Keeps the node reachable until the future is dropped.
    pub(in crate::embedded) async fn traverse_nat(self, env: Env) {
        tokio::join!(biased; self.forward_ports(&env), self.use_relays());
    }

    /// Asks the router to forward the ports. The router may have another router above it, and its
    /// public address can change. Therefore only AutoNAT makes an address public.
    async fn forward_ports(&self, env: &Env) {
        if !self.settings.upnp || self.address_source != AddressSource::AutoNat {
            return;
        }
        loop {
            // Listeners report their interfaces one after the other.
            sleep(CHECK_INTERVAL).await;
            let mut private = self.shared.listening.lock().clone();
            private
                .retain(|a| matches!(a.iter().next(), Some(Protocol::Ip4(ip)) if ip.is_private()));
            let mut changes = env.discovery.forward_ports(private);
            while let Some(is_forwarded) = changes.next().await {
                self.shared.nat.lock().is_forwarded = is_forwarded;
                let _ = self.commands.send(Command::CheckAddresses).await;
                // The router may have restarted with other addresses.
                if !is_forwarded {
                    break;
                }
            }
            sleep(ROUTER_INTERVAL).await;
        }
    }

    async fn use_relays(&self) {
        let is_static = !self.static_relays.is_empty();
        let is_wanted = is_static || self.address_source == AddressSource::AutoNat;
        if !(self.settings.relay && self.settings.relay_client && is_wanted) {
            return;
        }
        let (started_at, mut searched_at) = (Instant::now(), Instant::now());
        let (mut reservations, mut relays) = (FuturesUnordered::new(), Vec::new());
        let mut asked = LruCache::new(TRIED_RELAYS_MAX);
        loop {
            while let Ok(Some(ended)) = timeout(CHECK_INTERVAL, next(&mut reservations)).await {
                relays.retain(|relay| *relay != ended);
            }
            let is_needed = !self.has_direct_address()
                && (self.shared.nat.lock().is_private
                    || self.address_source == AddressSource::None
                    || started_at.elapsed() >= UNCHECKED_TIMEOUT);
            if !is_needed {
                for relay in &relays {
                    // libp2p can panic if only the listener of a reservation closes.
                    let _ = self.commands.send(Command::Disconnect(*relay)).await;
                }
                continue;
            }
            let pause = if is_static {
                RELAY_PAUSES.0
            } else {
                RELAY_PAUSES.1
            };
            let candidates = self.relay_candidates().into_iter().filter(|(relay, _)| {
                let is_due = |at: &Instant| at.elapsed() >= pause;
                !relays.contains(relay) && asked.peek(relay).is_none_or(is_due)
            });
            let missing = RELAYS_WANTED.saturating_sub(relays.len());
            for (relay, addresses) in candidates.choose_multiple(&mut rand::rng(), missing) {
                asked.insert(relay, Instant::now());
                relays.push(relay);
                reservations.push(self.reserve(relay, addresses, is_static));
            }
            if relays.len() < RELAYS_WANTED
                && !is_static
                && searched_at.elapsed() >= SEARCH_INTERVAL
            {
                searched_at = Instant::now();
                self.closest_servers(&PeerId::random().to_bytes()).await;
            }
        }
    }

    /// Returns the relays of the configuration, or else the connected ones.
    fn relay_candidates(&self) -> Vec<(PeerId, Vec<Multiaddr>)> {
        if !self.static_relays.is_empty() {
            return self.static_relays.to_vec();
        }
        let connected = self.shared.connected.lock();
        let relays = connected.values().filter_map(|peer| {
            let mut protocols = peer.identity.as_ref()?.protocols.iter();
            let is_relay = protocols.any(|name| name == relay::HOP_PROTOCOL_NAME.as_ref());
            // The address of an incoming connection is not a listen address.
            let address = peer
                .address
                .parse()
                .ok()
                .filter(|_| is_relay && !peer.is_incoming)?;
            let is_public = self.dialable.check(&address, false).is_ok() && !is_relayed(&address);
            is_public.then(|| (to_libp2p_id(&peer.peer), vec![address]))
        });
        relays.collect()
    }

    /// Keeps a reservation until the relay refuses it or disconnects. Returns the relay.
    async fn reserve(&self, relay: PeerId, addresses: Vec<Multiaddr>, is_named: bool) -> PeerId {
        let dial = Dial {
            peer: relay,
            addresses,
            is_named,
            keep_alive: Duration::ZERO,
            hold: self.manager.hold_now(relay),
        };
        match self.dial_directly(dial.clone()).await {
            Ok(()) if self.manager.path(&relay) == Some(Path::Direct) => {
                let (ended, end) = oneshot::channel();
                let address = dial
                    .addresses
                    .first()
                    .cloned()
                    .unwrap_or_else(Multiaddr::empty);
                let address = address
                    .with(Protocol::P2p(relay))
                    .with(Protocol::P2pCircuit);
                let _ = self.commands.send(Command::Reserve(address, ended)).await;
                let _ = end.await;
            }
            failed => tracing::debug!(peer = %relay, ?failed, "failed to connect to relay"),
        }
        relay
    }
}

/// Returns the next result, and waits while there is no future.
async fn next<F: Future>(futures: &mut FuturesUnordered<F>) -> Option<F::Output> {
    match futures.is_empty() {
        true => std::future::pending().await,
        false => futures.next().await,
    }
}
