//! Reads multiaddrs, and selects those that the node can dial.

use std::sync::Arc;

use ipfs_cluster_runtime::{
    env::Connect,
    net::{is_plain_tcp, is_quic, websocket::is_websocket_address},
};
use libp2p::{Multiaddr, PeerId, multiaddr::Protocol};

use super::{DialFailure, filter::AddressFilter};

/// Maximum number of addresses of a peer that one attempt dials.
const DIALED_ADDRESSES_MAX: usize = 32;
/// Maximum number of queries for the `/dnsaddr` addresses of a peer.
const DNS_QUERIES_MAX: usize = 8;

/// Splits a multiaddr that ends in `/p2p/<id>`.
pub(super) fn parse_peer_address(text: &str) -> Result<(PeerId, Multiaddr), String> {
    let invalid = |e| format!("failed to parse multiaddr {text:?}: {e}");
    let mut address: Multiaddr = text.parse().map_err(invalid)?;
    match address.pop() {
        Some(Protocol::P2p(peer)) => Ok((peer, address)),
        _ => Err(format!("multiaddr {text:?} does not end in /p2p/<id>")),
    }
}

pub(super) fn without_last_peer(mut address: Multiaddr) -> Multiaddr {
    if matches!(address.iter().last(), Some(Protocol::P2p(_))) {
        address.pop();
    }
    address
}

pub(super) fn is_relayed(address: &Multiaddr) -> bool {
    address.iter().any(|part| part == Protocol::P2pCircuit)
}

/// Returns the relay and its address, for an address that ends in `/p2p/<relay>/p2p-circuit`.
pub(super) fn relay_of(address: &Multiaddr) -> Option<(PeerId, Multiaddr)> {
    let mut address = address.clone();
    match (address.pop()?, address.pop()?) {
        (Protocol::P2pCircuit, Protocol::P2p(relay)) => Some((relay, address)),
        _ => None,
    }
}

/// Transports of the node, and the rules for their use.
#[derive(Clone)]
pub(super) struct Dialable {
    pub(super) quic: bool,
    pub(super) websocket: bool,
    pub(super) relay: bool,
    pub(super) filter: AddressFilter,
    pub(super) resolver: Arc<dyn Connect>,
}

impl Dialable {
    /// Checks that the node can dial an address without a final peer ID. The filter does not apply
    /// if a user named the address. The transport applies it again after it has resolved a name.
    pub(super) fn check(&self, address: &Multiaddr, is_named: bool) -> Result<(), DialFailure> {
        let relay = relay_of(address).filter(|_| self.relay);
        let first_hop = relay.as_ref().map_or(address, |(_, address)| address);
        let is_supported = is_plain_tcp(first_hop)
            || self.quic && is_quic(first_hop)
            || self.websocket && is_websocket_address(first_hop)
            || dnsaddr(first_hop).is_some();
        match is_supported {
            false if address.is_empty() => Err(DialFailure::NoAddress),
            false => Err(DialFailure::Unsupported),
            true if is_named || self.filter.allows(first_hop) => Ok(()),
            true => Err(DialFailure::Filtered),
        }
    }

    /// Returns the addresses of a peer that the node can dial, with `/dnsaddr` resolved. Fails if
    /// there is none.
    pub(super) async fn select(
        &self,
        peer: PeerId,
        mut open: Vec<Multiaddr>,
        is_named: bool,
    ) -> Result<Vec<Multiaddr>, DialFailure> {
        let (mut selected, mut failure) = (Vec::new(), DialFailure::NoAddress);
        let mut queries = 0..DNS_QUERIES_MAX;
        open.reverse();
        while selected.len() < DIALED_ADDRESSES_MAX
            && let Some(address) = open.pop()
        {
            match (self.check(&address, is_named), dnsaddr(&address)) {
                (Err(unusable), _) => failure = failure.max(unusable),
                (Ok(()), None) if selected.contains(&address) => {}
                (Ok(()), None) => selected.push(address),
                (Ok(()), Some(name)) => {
                    failure = failure.max(DialFailure::UnknownName);
                    if queries.next().is_some() {
                        open.extend(self.resolve(&name, peer).await);
                    }
                }
            }
        }
        match selected.is_empty() {
            true => Err(failure),
            false => Ok(selected),
        }
    }

    /// Returns the addresses of a peer in the TXT records of a name. The resolver of libp2p would try
    /// them one after the other, and all with the same transport.
    async fn resolve(&self, name: &str, peer: PeerId) -> Vec<Multiaddr> {
        let name = format!("_dnsaddr.{name}");
        let records = self.resolver.txt_records(name, Vec::new()).await;
        let texts = records.unwrap_or_default().texts;
        let addresses = texts.iter().filter_map(|text| {
            let (owner, address) = parse_peer_address(text.strip_prefix("dnsaddr=")?).ok()?;
            (owner == peer).then_some(address)
        });
        addresses.take(DIALED_ADDRESSES_MAX).collect()
    }
}

/// Returns the name in an address of the form `/dnsaddr/NAME`.
fn dnsaddr(address: &Multiaddr) -> Option<String> {
    let mut parts = address.iter();
    match (parts.next()?, parts.next()) {
        (Protocol::Dnsaddr(name), None) => Some(name.into_owned()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::{io, net::SocketAddr};

    use futures::future::BoxFuture;
    use ipfs_cluster_runtime::env::{Addr, ByteStream, TxtRecords};

    use super::*;

    const PEER: &str = "12D3KooWJUSc6kjcpkjZ9AkCkQZfiCQgSR65uVY6UaHRWBAvqTyA";

    struct Names;

    impl Connect for Names {
        fn connect(&self, _: Addr) -> BoxFuture<'static, io::Result<ByteStream>> {
            unreachable!("the selection opens no connection")
        }

        fn txt_records(
            &self,
            name: String,
            _: Vec<SocketAddr>,
        ) -> BoxFuture<'static, io::Result<TxtRecords>> {
            let texts = match name.as_str() {
                "_dnsaddr.a.example" => vec![
                    format!("dnsaddr=/dnsaddr/b.example/p2p/{PEER}"),
                    format!("dnsaddr=/ip4/1.1.1.1/tcp/1/p2p/{}", PeerId::random()),
                ],
                "_dnsaddr.b.example" => vec![
                    format!("dnsaddr=/dns4/b.example/tcp/443/wss/p2p/{PEER}"),
                    format!("dnsaddr=/dnsaddr/a.example/p2p/{PEER}"),
                ],
                _ => Vec::new(),
            };
            let records = TxtRecords {
                texts,
                ..TxtRecords::default()
            };
            Box::pin(async { Ok(records) })
        }
    }

    async fn select(addresses: &[&str], is_named: bool) -> Result<Vec<String>, DialFailure> {
        let dialable = Dialable {
            quic: true,
            websocket: true,
            relay: true,
            filter: AddressFilter::new(vec!["/ip4/10.0.0.0/ipcidr/8".parse().unwrap()]),
            resolver: Arc::new(Names),
        };
        let addresses = addresses.iter().map(|a| a.parse().unwrap()).collect();
        let selected = dialable.select(PEER.parse().unwrap(), addresses, is_named);
        Ok(selected.await?.iter().map(ToString::to_string).collect())
    }

    #[tokio::test]
    async fn filter_applies_to_every_transport() {
        let relay = format!("/tcp/1/p2p/{PEER}/p2p-circuit");
        for rest in ["/tcp/1", "/udp/1/quic-v1", "/tcp/1/tls/ws", &relay] {
            let [public, private] = ["11", "10"].map(|net| format!("/ip4/{net}.0.0.1{rest}"));
            assert_eq!(select(&[&private], false).await, Err(DialFailure::Filtered));
            let selected = select(&[&private, &public], false).await;
            assert_eq!(selected, Ok(vec![public]));
            assert_eq!(select(&[&private], true).await, Ok(vec![private]));
        }
    }

    #[tokio::test]
    async fn names_lead_to_addresses_of_same_peer() {
        let selected = select(&["/dnsaddr/a.example"], false).await.unwrap();
        assert_eq!(selected, ["/dns4/b.example/tcp/443/wss"]);
        let unknown = select(&["/dnsaddr/c.example"], false).await;
        assert_eq!(unknown, Err(DialFailure::UnknownName));
        let browser = select(&["/ip4/1.1.1.1/udp/1/quic-v1/webtransport"], false).await;
        assert_eq!(browser, Err(DialFailure::Unsupported));
    }
}
