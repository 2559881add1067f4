//! Connects to a peer: at all of its addresses together, and through its relays.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use ipfs_cluster_runtime::net::{from_libp2p_id, to_libp2p_id};
use libp2p::{
    Multiaddr, PeerId,
    multiaddr::Protocol,
    swarm::{ConnectionId, DialError},
};
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};

use super::{
    IpfsSwarm,
    addresses::{is_relayed, parse_peer_address, relay_of},
    event_loop::Command,
    manager::{Hold, Path, Purpose},
    untrusted::has_only_hosts,
};
use crate::embedded::routing::Provider;

/// Time for which a connection stays open without streams if a caller named its address, such as
/// the origin of a pin.
const NAMED_KEEP_ALIVE: Duration = Duration::from_secs(3600);
/// Time for which a connection to a provider stays open without streams.
const PROVIDER_KEEP_ALIVE: Duration = Duration::from_secs(120);
/// Head start of direct addresses before relays.
const RELAY_DELAY: Duration = Duration::from_millis(500);
/// Maximum number of relays of a peer that one attempt uses.
const RELAYS_MAX: usize = 3;
/// Time for a direct connection after one through a relay. Kubo first dials for 10 s, and then
/// punches holes three times.
const HOLE_PUNCHING_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of addresses of a peer that are being dialed.
const PENDING_ADDRESSES_MAX: usize = 64;

/// Maximum number of IP addresses for a name in an untrusted origin.
const IPS_PER_NAME_MAX: usize = 4;

/// Cause of a failed connection. If the addresses of a peer differ, the last cause in this list counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(in crate::embedded) enum DialFailure {
    #[error("has no known address")]
    NoAddress,
    #[error("has no known address, because the lookup failed")]
    LookupFailed,
    #[error("offers no transport that this node has enabled")]
    Unsupported,
    #[error("has only addresses in Swarm.AddrFilters")]
    Filtered,
    #[error("has no route from this machine")]
    NoRoute,
    #[error("has a name that DNS does not resolve")]
    UnknownName,
    #[error("refuses connections")]
    Refused,
    #[error("does not respond")]
    TimedOut,
    #[error("has no working relay")]
    NoRelay,
    #[error("fails the handshake")]
    Handshake,
    #[error("has an address that belongs to another node")]
    OtherPeer,
    /// The failure says nothing about the peer.
    #[error("was not reached because this node has too many connections or open files")]
    OwnLimit,
}

impl From<&DialError> for DialFailure {
    fn from(error: &DialError) -> Self {
        match error {
            DialError::NoAddresses => Self::NoAddress,
            DialError::LocalPeerId { .. } | DialError::WrongPeerId { .. } => Self::OtherPeer,
            DialError::Transport(errors) => {
                let texts = errors.iter().map(|(_, error)| format!("{error:?}"));
                texts
                    .map(|text| Self::in_text(&text))
                    .max()
                    .unwrap_or(Self::NoAddress)
            }
            _ => Self::OwnLimit,
        }
    }
}

impl DialFailure {
    /// Finds the cause in the debug form of an error. The layers of libp2p hide their sources.
    fn in_text(text: &str) -> Self {
        // The other side chooses the reason for which it closes a connection of QUIC.
        let text = text.split_once("reason").map_or(text, |(own, _)| own);
        let causes = [
            ("Too many open files", Self::OwnLimit),
            ("No buffer space", Self::OwnLimit),
            ("ConnectionRefused", Self::Refused),
            ("Unreachable", Self::NoRoute),
            ("AddrNotAvailable", Self::NoRoute),
            ("not supported by protocol", Self::NoRoute),
            ("ResolveError", Self::UnknownName),
            ("MultiaddrNotSupported", Self::Filtered),
            ("TimedOut", Self::TimedOut),
            ("Timeout", Self::TimedOut),
        ];
        let found = causes.into_iter().find(|(word, _)| text.contains(word));
        found.map_or(Self::Handshake, |(_, cause)| cause)
    }
}

/// Request for a connection.
#[derive(Clone)]
pub(super) struct Dial {
    pub(super) peer: PeerId,
    /// Multiaddrs without the ID of the peer.
    pub(super) addresses: Vec<Multiaddr>,
    /// Whether a user or the configuration named the addresses, so that no filter applies.
    pub(super) is_named: bool,
    /// Time for which the connection stays open without streams.
    pub(super) keep_alive: Duration,
    pub(super) hold: Arc<Hold>,
}

pub(super) type DialReply = oneshot::Sender<Result<(), DialFailure>>;

/// Running attempts to reach one peer on one [`Path`]. Callers share them.
#[derive(Default)]
pub(super) struct PendingDial {
    attempts: BTreeMap<ConnectionId, Vec<Multiaddr>>,
    replies: Vec<DialReply>,
    failure: Option<DialFailure>,
    pub(super) keep_alive: Duration,
    /// The attempts continue if their callers are gone, and still count for the limit.
    hold: Option<Arc<Hold>>,
}

impl PendingDial {
    /// Adds a caller. Returns its addresses that no attempt dials yet.
    pub(super) fn join(&mut self, mut dial: Dial, reply: DialReply) -> Vec<Multiaddr> {
        self.replies.retain(|reply| !reply.is_closed());
        self.replies.push(reply);
        self.keep_alive = self.keep_alive.max(dial.keep_alive);
        self.hold = Some(dial.hold);
        let pending = || self.attempts.values().flatten();
        dial.addresses.retain(|new| pending().all(|old| old != new));
        let free = PENDING_ADDRESSES_MAX.saturating_sub(pending().count());
        dial.addresses.truncate(free);
        dial.addresses
    }

    pub(super) fn started(&mut self, id: ConnectionId, addresses: Vec<Multiaddr>) {
        self.attempts.insert(id, addresses);
    }

    /// Records the failure of an attempt. Returns the cause if no other attempt remains.
    pub(super) fn failed(&mut self, id: ConnectionId, cause: DialFailure) -> Option<DialFailure> {
        self.attempts.remove(&id)?;
        self.failure = self.failure.max(Some(cause));
        self.failure.filter(|_| self.attempts.is_empty())
    }

    pub(super) fn finish(self, result: Result<(), DialFailure>) {
        for reply in self.replies {
            let _ = reply.send(result);
        }
    }
}

impl IpfsSwarm {
    /// Connects to the peer of these multiaddrs, unless it is connected. They end in the same
    /// `/p2p/<id>`. Returns the peer and the result.
    pub(in crate::embedded) async fn connect(
        &self,
        addresses: &[String],
    ) -> Result<(crate::PeerId, Result<Path, DialFailure>), String> {
        let parsed = addresses.iter().map(|text| parse_peer_address(text));
        let (peers, addresses): (Vec<_>, Vec<_>) = parsed.collect::<Result<_, _>>()?;
        let peer = *peers.first().ok_or("no address")?;
        let id = from_libp2p_id(&peer).ok_or("invalid peer ID")?;
        // An exemption from the filter would also apply to other addresses of the peer, which a tenant may choose.
        let passes = |address: &Multiaddr| {
            has_only_hosts(&address.to_string(), |ip| {
                self.dialable.filter.allows_ip(ip)
            })
        };
        let dial = Dial {
            peer,
            is_named: !addresses.iter().all(passes),
            addresses,
            keep_alive: NAMED_KEEP_ALIVE,
            hold: self.manager.hold(peer, Purpose::Named).await,
        };
        Ok((id, self.dial(dial).await))
    }

    /// Returns the addresses of an untrusted origin that pass the filter. They have no names, because the
    /// filter does not apply to [`Self::connect`].
    pub(in crate::embedded) async fn filter_origin(&self, origin: &str) -> Vec<String> {
        let Ok((peer, address)) = parse_peer_address(origin) else {
            return Vec::new();
        };
        let (dialable, mut found) = (&self.dialable, Vec::new());
        for address in dialable
            .select(peer, vec![address], false)
            .await
            .unwrap_or_default()
        {
            let Some(Protocol::Dns(name) | Protocol::Dns4(name) | Protocol::Dns6(name)) =
                address.iter().next()
            else {
                found.push(address);
                continue;
            };
            let ips = dialable
                .resolver
                .resolve(name.into_owned())
                .await
                .unwrap_or_default();
            found.extend(
                ips.into_iter()
                    .take(IPS_PER_NAME_MAX)
                    .filter_map(|ip| address.replace(0, |_| Some(ip.into()))),
            );
        }
        let found = found.iter().map(|address| format!("{address}/p2p/{peer}"));
        found
            .filter(|address| has_only_hosts(address, |ip| dialable.filter.allows_ip(ip)))
            .collect()
    }

    /// Connects to a provider at the addresses of its record, unless it is connected.
    pub(in crate::embedded) async fn connect_provider(
        &self,
        provider: &Provider,
    ) -> Result<Path, DialFailure> {
        let addresses = provider.addresses.iter().filter_map(|a| a.parse().ok());
        self.dial_provider(to_libp2p_id(&provider.id), addresses.collect())
            .await
    }

    pub(super) async fn dial_provider(
        &self,
        peer: PeerId,
        addresses: Vec<Multiaddr>,
    ) -> Result<Path, DialFailure> {
        let hold = match self.manager.path(&peer) {
            Some(Path::Direct) => self.manager.hold_now(peer),
            _ => self.manager.hold(peer, Purpose::Provider).await,
        };
        let dial = Dial {
            peer,
            addresses,
            is_named: false,
            keep_alive: PROVIDER_KEEP_ALIVE,
            hold,
        };
        self.dial(dial).await
    }

    /// Connects directly if that is possible, and otherwise through a relay.
    async fn dial(&self, mut dial: Dial) -> Result<Path, DialFailure> {
        if self.manager.path(&dial.peer) == Some(Path::Direct) {
            return self
                .dial_on(Path::Direct, dial)
                .await
                .map(|()| Path::Direct);
        }
        let selected = self
            .dialable
            .select(dial.peer, dial.addresses, dial.is_named);
        let (relayed, direct): (Vec<_>, Vec<_>) = selected.await?.into_iter().partition(is_relayed);
        let mut relays = BTreeMap::<PeerId, Vec<Multiaddr>>::new();
        for (relay, address) in relayed.iter().filter_map(relay_of) {
            relays.entry(relay).or_default().push(address);
        }
        let delay = RELAY_DELAY * u32::from(!direct.is_empty());
        dial.addresses = direct;
        let mut attempts = FuturesUnordered::<BoxFuture<'_, _>>::new();
        attempts.push(self.dial_on(Path::Direct, dial.clone()).boxed());
        for (relay, addresses) in relays.into_iter().take(RELAYS_MAX) {
            let attempt = self.dial_through(relay, addresses, &dial);
            attempts.push(sleep(delay).then(|()| attempt).boxed());
        }
        let mut failure = DialFailure::NoAddress;
        while let Some(Err(cause)) = attempts.next().await {
            failure = failure.max(cause);
        }
        drop(attempts);
        // The peer may also have connected to this node meanwhile.
        if self.manager.path(&dial.peer) == Some(Path::Relayed) {
            let direct = self.manager.wait_until_direct(&dial.peer);
            let _ = timeout(HOLE_PUNCHING_TIMEOUT, direct).await;
        }
        self.manager.path(&dial.peer).ok_or(failure)
    }

    /// Connects to a relay, and through it to the peer. The relay client of libp2p would dial the
    /// relay itself, but drops the request if another dial to the relay is running.
    async fn dial_through(
        &self,
        relay: PeerId,
        addresses: Vec<Multiaddr>,
        dial: &Dial,
    ) -> Result<(), DialFailure> {
        let circuit = addresses.first().cloned().unwrap_or_else(Multiaddr::empty);
        let circuit = circuit.with(Protocol::P2p(relay));
        let to_relay = Dial {
            peer: relay,
            addresses,
            is_named: dial.is_named,
            keep_alive: Duration::ZERO,
            hold: self.manager.hold_now(relay),
        };
        let to_peer = Dial {
            addresses: vec![circuit.with(Protocol::P2pCircuit)],
            ..dial.clone()
        };
        let connected = async {
            self.dial_directly(to_relay.clone()).await?;
            self.dial_on(Path::Relayed, to_peer).await
        };
        connected.await.map_err(|e| match e {
            DialFailure::OtherPeer | DialFailure::OwnLimit => e,
            _ => DialFailure::NoRelay,
        })
    }

    /// Connects without a relay.
    pub(super) async fn dial_directly(&self, mut dial: Dial) -> Result<(), DialFailure> {
        if self.manager.path(&dial.peer) != Some(Path::Direct) {
            let selected = self
                .dialable
                .select(dial.peer, dial.addresses, dial.is_named);
            dial.addresses = selected.await?;
            dial.addresses.retain(|address| !is_relayed(address));
        }
        self.dial_on(Path::Direct, dial).await
    }

    async fn dial_on(&self, path: Path, dial: Dial) -> Result<(), DialFailure> {
        let dialed = self.call(|reply| Command::Dial(path, dial, reply)).await;
        dialed.unwrap_or(Err(DialFailure::TimedOut))
    }
}
