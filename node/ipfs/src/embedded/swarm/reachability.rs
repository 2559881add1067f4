//! Finds out at which addresses other nodes reach this node.
//!
//! Other nodes report the IP address of this node. If several report the same one, AutoNAT v2 checks
//! it together with the listen ports: a server connects to the address and proves that the connection
//! arrives here.
//!
//! libp2p's client checks each reported address only once, and remembers all of them. Therefore this
//! module selects the addresses, and replaces the client before each round of checks. The client also gives
//! up before a server reports that a router drops its packets, so a check without a result has failed.

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    net::IpAddr,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use ipfs_cluster_runtime::net::{is_plain_tcp, is_quic};
use libp2p::{
    Multiaddr, PeerId,
    autonat::v2::client,
    core::{ConnectedPoint, Endpoint, transport::PortUse},
    multiaddr::Protocol,
    swarm::{
        ConnectionDenied, ConnectionId, FromSwarm, ListenAddresses, NetworkBehaviour,
        NewExternalAddrCandidate, THandler, THandlerInEvent, THandlerOutEvent, ToSwarm,
        behaviour::ConnectionEstablished,
        dial_opts::{DialOpts, PeerCondition},
    },
};
use rand::seq::IteratorRandom as _;
use tokio::time::{Interval, MissedTickBehavior, Sleep, interval, sleep};

use super::filter::AddressFilter;

/// Interval between two rounds of checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);
/// Time after the first request of a round in which the client asks up to three servers.
const ROUND_TIME: Duration = Duration::from_secs(25);
/// Number of rounds that follow a failed one at once after a start, because a server can be wrong.
const EARLY_ROUNDS_MAX: u32 = 2;
/// Protocol of the servers.
pub(super) const PROTOCOL: &str = "/libp2p/autonat/2/dial-request";
/// Number of servers that the node remembers, and that each round connects.
const SERVERS_MAX: (usize, usize) = (32, 3);
/// Number of nodes that must report an IP address.
const OBSERVERS_MIN: usize = 3;
/// Number of reports that the node remembers.
const REPORTS_MAX: usize = 32;
/// Number of consecutive failed checks after which an address is no longer public.
const FAILURES_MAX: u32 = 2;
/// Maximum number of addresses per round. The IP address can change during a round.
const ADDRESSES_PER_ROUND_MAX: usize = 8;

/// IP addresses of this node that other nodes report, newest last.
#[derive(Debug, Default)]
struct Reports(VecDeque<(PeerId, IpAddr)>);

impl Reports {
    fn add(&mut self, peer: PeerId, ip: IpAddr) {
        self.0.retain(|(reporter, _)| *reporter != peer);
        self.0.push_back((peer, ip));
        if self.0.len() > REPORTS_MAX {
            self.0.pop_front();
        }
    }

    /// Returns the most reported IP address of each version.
    fn confirmed(&self) -> Vec<IpAddr> {
        let mut counts = BTreeMap::<IpAddr, usize>::new();
        for (_, ip) in &self.0 {
            *counts.entry(*ip).or_default() += 1;
        }
        let best = |is_ipv4: bool| {
            let counts = counts.iter().filter(|(ip, _)| ip.is_ipv4() == is_ipv4);
            counts.max_by_key(|(_, count)| **count)
        };
        let best = [best(true), best(false)].into_iter().flatten();
        best.filter(|(_, count)| **count >= OBSERVERS_MIN)
            .map(|(ip, _)| *ip)
            .collect()
    }
}

/// Public addresses, with the number of consecutive failed checks.
#[derive(Debug, Default)]
struct PublicAddresses(BTreeMap<Multiaddr, u32>);

impl PublicAddresses {
    /// Adds an address. Returns those with the previous IP address of the same version.
    fn reached(&mut self, address: &Multiaddr) -> Vec<Multiaddr> {
        let version = |a: &Multiaddr| ip_of(a).map(|ip| ip.is_ipv4());
        let (new, mut previous) = (version(address), Vec::new());
        self.0.retain(|other, _| {
            let keep = ip_of(other) == ip_of(address) || version(other) != new;
            if !keep {
                previous.push(other.clone());
            }
            keep
        });
        self.0.insert(address.clone(), 0);
        previous
    }

    /// Records a failed check. Returns whether the address is no longer public.
    fn failed(&mut self, address: &Multiaddr) -> bool {
        let Some(failures) = self.0.get_mut(address) else {
            return false;
        };
        *failures += 1;
        *failures >= FAILURES_MAX && self.0.remove(address).is_some()
    }
}

fn ip_of(address: &Multiaddr) -> Option<IpAddr> {
    match address.iter().next()? {
        Protocol::Ip4(ip) => Some(ip.into()),
        Protocol::Ip6(ip) => Some(ip.into()),
        _ => None,
    }
}

/// AutoNAT client that repeats its checks.
pub(super) struct Behaviour {
    client: client::Behaviour,
    filter: AddressFilter,
    reports: Reports,
    public: PublicAddresses,
    /// Addresses of this round, and whether their check is over.
    checked: BTreeMap<Multiaddr, bool>,
    /// End of this round, after its first request.
    round_end: Option<Pin<Box<Sleep>>>,
    /// Servers with their addresses, the latest one last.
    servers: VecDeque<(PeerId, Multiaddr)>,
    actions: VecDeque<ToSwarm<(), THandlerInEvent<client::Behaviour>>>,
    listening: ListenAddresses,
    connections: BTreeMap<ConnectionId, PeerId>,
    next_round: Interval,
    early_rounds: u32,
    /// Whether a round has ended.
    has_result: bool,
}

impl Behaviour {
    pub(super) fn new(filter: AddressFilter) -> Self {
        let mut next_round = interval(CHECK_INTERVAL);
        next_round.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            client: client::Behaviour::default(),
            filter,
            reports: Reports::default(),
            public: PublicAddresses::default(),
            checked: BTreeMap::new(),
            round_end: None,
            servers: VecDeque::new(),
            actions: VecDeque::new(),
            listening: ListenAddresses::default(),
            connections: BTreeMap::new(),
            next_round,
            early_rounds: 0,
            has_result: false,
        }
    }

    /// Returns whether other nodes have failed to connect to all addresses.
    pub(super) fn is_private(&self) -> bool {
        self.public.0.is_empty() && self.has_result
    }

    /// Starts the next round of checks.
    pub(super) fn check_now(&mut self) {
        self.next_round.reset_immediately();
    }

    pub(super) fn add_server(&mut self, peer: PeerId, address: Multiaddr) {
        self.servers.retain(|(other, _)| *other != peer);
        self.servers.push_back((peer, address));
        if self.servers.len() > SERVERS_MAX.0 {
            self.servers.pop_front();
        }
    }

    /// Records the address of this node that a peer sees.
    pub(super) fn reported(&mut self, peer: PeerId, address: &Multiaddr) {
        if self.filter.allows(address)
            && let Some(ip) = ip_of(address)
        {
            self.reports.add(peer, ip);
            self.check_reported();
        }
    }

    fn check_reported(&mut self) {
        for ip in self.reports.confirmed() {
            for is_transport in [is_plain_tcp, is_quic] {
                let listening = self.listening.iter().filter(|a| is_transport(a));
                let same_version =
                    listening.filter(|a| ip_of(a).is_some_and(|l| is_same_version(l, ip)));
                let public = same_version.filter_map(|a| a.replace(0, |_| Some(ip.into())));
                if let Some(address) = public.min() {
                    self.check(address);
                }
            }
        }
    }

    fn check(&mut self, address: Multiaddr) {
        if self.checked.len() < ADDRESSES_PER_ROUND_MAX && !self.checked.contains_key(&address) {
            self.checked.insert(address.clone(), false);
            let candidate = NewExternalAddrCandidate { addr: &address };
            self.client
                .on_swarm_event(FromSwarm::NewExternalAddrCandidate(candidate));
        }
    }

    fn replace_client(&mut self) {
        (self.client, self.round_end) = (client::Behaviour::default(), None);
        for (id, peer) in &self.connections {
            // The client reads only the IDs.
            let endpoint = ConnectedPoint::Listener {
                local_addr: Multiaddr::empty(),
                send_back_addr: Multiaddr::empty(),
            };
            let event = ConnectionEstablished {
                peer_id: *peer,
                connection_id: *id,
                endpoint: &endpoint,
                failed_addresses: &[],
                other_established: 0,
            };
            self.client
                .on_swarm_event(FromSwarm::ConnectionEstablished(event));
        }
    }

    fn start_round(&mut self) {
        self.replace_client();
        self.checked.clear();
        // The client learns only from a new connection that its peer is a server.
        for (peer, address) in self
            .servers
            .iter()
            .choose_multiple(&mut rand::rng(), SERVERS_MAX.1)
        {
            let options = DialOpts::peer_id(*peer).condition(PeerCondition::Always);
            let opts = options.addresses(vec![address.clone()]).build();
            self.actions.push_back(ToSwarm::Dial { opts });
        }
        let public: Vec<_> = self.public.0.keys().cloned().collect();
        for address in public {
            self.check(address);
        }
        self.check_reported();
    }

    /// Records a reached address. With one of TCP, that of QUIC becomes public, too. Kubo refuses to
    /// check UDP until it has dialed many nodes, and a wrong address only delays a client by 250 ms.
    fn reached(&mut self, address: &Multiaddr) {
        let is_sibling = |other: &&Multiaddr| {
            is_plain_tcp(address) && is_quic(other) && ip_of(other) == ip_of(address)
        };
        let sibling = self.checked.keys().find(is_sibling).cloned();
        self.actions
            .extend(sibling.clone().map(ToSwarm::ExternalAddrConfirmed));
        for address in sibling.into_iter().chain([address.clone()]) {
            let previous = self.public.reached(&address).into_iter();
            self.actions
                .extend(previous.map(ToSwarm::ExternalAddrExpired));
            self.checked.insert(address, true);
        }
    }

    /// Counts a failure for each address that no server has reached.
    fn end_round(&mut self) {
        self.replace_client();
        self.has_result = true;
        let mut has_failure = false;
        for (address, is_over) in &mut self.checked {
            if !mem::replace(is_over, true) {
                has_failure = true;
                if self.public.failed(address) {
                    self.actions
                        .push_back(ToSwarm::ExternalAddrExpired(address.clone()));
                }
            }
        }
        if has_failure && self.early_rounds < EARLY_ROUNDS_MAX {
            self.early_rounds += 1;
            self.check_now();
        }
    }
}

fn is_same_version(a: IpAddr, b: IpAddr) -> bool {
    a.is_ipv4() == b.is_ipv4()
}

impl NetworkBehaviour for Behaviour {
    type ConnectionHandler = THandler<client::Behaviour>;
    /// A check or a round has ended.
    type ToSwarm = ();

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.client
            .handle_established_inbound_connection(id, peer, local, remote)
    }

    fn handle_established_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        address: &Multiaddr,
        role: Endpoint,
        port_use: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.client
            .handle_established_outbound_connection(id, peer, address, role, port_use)
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        self.listening.on_swarm_event(&event);
        match &event {
            // `identify` proposes every reported address.
            FromSwarm::NewExternalAddrCandidate(_) => return,
            FromSwarm::ConnectionEstablished(e) => {
                self.connections.insert(e.connection_id, e.peer_id);
            }
            FromSwarm::ConnectionClosed(e) => {
                self.connections.remove(&e.connection_id);
            }
            _ => {}
        }
        self.client.on_swarm_event(event);
    }

    fn on_connection_handler_event(
        &mut self,
        peer: PeerId,
        id: ConnectionId,
        event: THandlerOutEvent<Self>,
    ) {
        self.client.on_connection_handler_event(peer, id, event);
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ToSwarm<(), THandlerInEvent<Self>>> {
        while self.next_round.poll_tick(cx).is_ready() {
            self.start_round();
        }
        if self
            .round_end
            .as_mut()
            .is_some_and(|end| end.as_mut().poll(cx).is_ready())
        {
            self.end_round();
            return Poll::Ready(ToSwarm::GenerateEvent(()));
        }
        if let Some(action) = self.actions.pop_front() {
            return Poll::Ready(action);
        }
        let action = ready!(self.client.poll(cx));
        match &action {
            ToSwarm::ExternalAddrConfirmed(address) => self.reached(address),
            ToSwarm::NotifyHandler { .. } => {
                self.round_end
                    .get_or_insert_with(|| Box::pin(sleep(ROUND_TIME)));
            }
            _ => {}
        }
        Poll::Ready(action.map_out(drop))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> Multiaddr {
        text.parse().unwrap()
    }

    #[test]
    fn ip_address_needs_several_reporters() {
        let (mut reports, ip) = (Reports::default(), IpAddr::from([1, 2, 3, 4]));
        let repeated = PeerId::random();
        for _ in 0..OBSERVERS_MIN {
            reports.add(repeated, ip);
        }
        assert!(reports.confirmed().is_empty());
        for _ in 1..OBSERVERS_MIN {
            reports.add(PeerId::random(), ip);
        }
        assert_eq!(reports.confirmed(), [ip]);
        for _ in 0..2 * REPORTS_MAX {
            reports.add(PeerId::random(), IpAddr::from([5, 6, 7, 8]));
        }
        assert_eq!(reports.confirmed(), [IpAddr::from([5, 6, 7, 8])]);
        assert_eq!(reports.0.len(), REPORTS_MAX);
    }

    #[test]
    fn new_address_replaces_previous_one_of_same_version() {
        let mut public = PublicAddresses::default();
        let [old, new] = ["/ip4/1.1.1.1/tcp/1", "/ip4/2.2.2.2/tcp/1"].map(address);
        assert!(public.reached(&old).is_empty());
        assert!(public.reached(&address("/ip6/2a00::1/tcp/1")).is_empty());
        let quic = address("/ip4/1.1.1.1/udp/1/quic-v1");
        assert!(public.reached(&quic).is_empty());
        assert_eq!(public.reached(&new), [old, quic]);
        assert_eq!(public.0.len(), 2);
    }

    #[test]
    fn address_expires_after_consecutive_failures() {
        let (mut public, public_address) =
            (PublicAddresses::default(), address("/ip4/1.1.1.1/tcp/1"));
        assert!(!public.failed(&public_address));
        public.reached(&public_address);
        for _ in 0..3 {
            assert!(!public.failed(&public_address));
            public.reached(&public_address);
        }
        assert!(!public.failed(&public_address));
        assert!(public.failed(&public_address));
    }
}
