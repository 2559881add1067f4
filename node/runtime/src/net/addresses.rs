//! Rules for multiaddrs: which ones a peer listens on, advertises and dials.

use std::net::{Ipv4Addr, Ipv6Addr};

use ipfs_cluster_protocol::limits;
use libp2p::{Multiaddr, PeerId, multiaddr::Protocol};

use crate::env::Addr;

/// Unsupported listen address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SkippedAddress {
    pub(super) address: Multiaddr,
    pub(super) reason: &'static str,
}

/// Splits the configured listen addresses into supported and unsupported ones.
pub(super) fn split_listen_addresses(
    listen: &[Multiaddr],
    has_secret: bool,
) -> (Vec<Multiaddr>, Vec<SkippedAddress>) {
    let (mut served, mut skipped) = (Vec::new(), Vec::new());
    for address in listen {
        match unsupported_reason(address, has_secret) {
            None => served.push(without_peer(address)),
            Some(why) => skipped.push(SkippedAddress {
                address: address.clone(),
                reason: why,
            }),
        }
    }
    (served, skipped)
}

fn unsupported_reason(address: &Multiaddr, has_secret: bool) -> Option<&'static str> {
    if is_plain_tcp(address) {
        return None;
    }
    let udp = address
        .iter()
        .any(|p| matches!(p, Protocol::Udp(_) | Protocol::Quic | Protocol::QuicV1));
    Some(match (udp, has_secret) {
        (true, true) => "QUIC does not support the cluster secret; use TCP",
        (true, false) => "QUIC is not supported; use TCP",
        (false, _) => "only /ip4|ip6|dns*/…/tcp/PORT is supported",
    })
}

/// Returns whether an address has the form `/ip4|ip6|dns*/…/tcp/PORT`, optionally with `/p2p/…`.
#[must_use]
pub fn is_plain_tcp(address: &Multiaddr) -> bool {
    matches!(after_host(address)[..], [Protocol::Tcp(_)])
}

/// Returns whether an address has the form `/ip4|ip6|dns*/…/udp/PORT/quic-v1`, optionally with `/p2p/…`.
#[must_use]
pub fn is_quic(address: &Multiaddr) -> bool {
    matches!(
        after_host(address)[..],
        [Protocol::Udp(_), Protocol::QuicV1]
    )
}

/// Returns the parts between the host and the peer ID. An address without a host has none.
fn after_host(address: &Multiaddr) -> Vec<Protocol<'_>> {
    use Protocol::{Dns, Dns4, Dns6, Ip4, Ip6};

    let mut parts = address.iter();
    let has_host = matches!(
        parts.next(),
        Some(Ip4(_) | Ip6(_) | Dns(_) | Dns4(_) | Dns6(_))
    );
    let mut parts: Vec<_> = parts.filter(|_| has_host).collect();
    parts.pop_if(|part| matches!(part, Protocol::P2p(_)));
    parts
}

/// Returns whether this peer can dial an address.
pub(super) fn is_dialable(address: &Multiaddr) -> bool {
    // The transport resolves `/dnsaddr/` and checks the results.
    let named = matches!(address.iter().next(), Some(Protocol::Dnsaddr(_)));
    (named || is_plain_tcp(address))
        && !address.iter().any(|p| match p {
            Protocol::Ip4(ip) => ip.is_unspecified(),
            Protocol::Ip6(ip) => ip.is_unspecified(),
            Protocol::Tcp(port) => port == 0,
            _ => false,
        })
}

/// Returns the socket of a listen address with a fixed port.
pub(super) fn fixed_socket(address: &Multiaddr) -> Option<Addr> {
    let mut parts = address.iter();
    let host = match parts.next()? {
        Protocol::Ip4(ip) => ip.to_string(),
        Protocol::Ip6(ip) => ip.to_string(),
        _ => return None,
    };
    match parts.next()? {
        Protocol::Tcp(port @ 1..) => Some(Addr::Tcp(host, port)),
        _ => None,
    }
}

/// Removes `/p2p/…` from an address.
pub(super) fn without_peer(address: &Multiaddr) -> Multiaddr {
    address
        .iter()
        .filter(|p| !matches!(p, Protocol::P2p(_)))
        .collect()
}

/// Appends `/p2p/<peer>` to an address, in place of an existing one.
pub(super) fn with_peer(address: &Multiaddr, peer: &PeerId) -> Multiaddr {
    without_peer(address).with(Protocol::P2p(*peer))
}

/// Returns the peer that an address names.
pub(super) fn peer_of(address: &Multiaddr) -> Option<PeerId> {
    address.iter().find_map(|p| match p {
        Protocol::P2p(peer) => Some(peer),
        _ => None,
    })
}

/// Returns the addresses to advertise: `announce` if it is not empty, and the listen addresses
/// otherwise. Excludes the addresses and networks in `no_announce`.
pub(super) fn announced_addresses(
    listening: &[Multiaddr],
    announce: &[Multiaddr],
    no_announce: &[Multiaddr],
) -> Vec<Multiaddr> {
    let source = if announce.is_empty() {
        listening
    } else {
        announce
    };
    let mut out = Vec::new();
    for address in source.iter().map(|a| replace_unspecified(&without_peer(a))) {
        let hidden = no_announce.iter().any(|rule| matches_rule(rule, &address));
        if !hidden && is_dialable(&address) && !out.contains(&address) {
            out.push(address);
        }
        if out.len() == limits::ADDRESSES_PER_PEER_MAX {
            break;
        }
    }
    out
}

/// Replaces the unspecified address by loopback, on which such a listener accepts connections, too.
fn replace_unspecified(address: &Multiaddr) -> Multiaddr {
    address
        .iter()
        .map(|p| match p {
            Protocol::Ip4(ip) if ip.is_unspecified() => Protocol::Ip4(Ipv4Addr::LOCALHOST),
            Protocol::Ip6(ip) if ip.is_unspecified() => Protocol::Ip6(Ipv6Addr::LOCALHOST),
            other => other,
        })
        .collect()
}

/// Returns whether a rule contains an address. A rule is an address, or a network such as
/// `/ip4/10.0.0.0/ipcidr/8`.
pub fn matches_rule(rule: &Multiaddr, address: &Multiaddr) -> bool {
    let parts: Vec<_> = rule.iter().collect();
    match (parts.as_slice(), address.iter().next()) {
        ([Protocol::Ip4(net), Protocol::Ipcidr(bits)], Some(Protocol::Ip4(ip))) => {
            same_prefix(u32::from(*net).into(), u32::from(ip).into(), 32, *bits)
        }
        ([Protocol::Ip6(net), Protocol::Ipcidr(bits)], Some(Protocol::Ip6(ip))) => {
            same_prefix(u128::from(*net), u128::from(ip), 128, *bits)
        }
        _ => without_peer(rule) == *address,
    }
}

fn same_prefix(a: u128, b: u128, width: u8, bits: u8) -> bool {
    let rest = u32::from(width.saturating_sub(bits));
    a.checked_shr(rest).unwrap_or(0) == b.checked_shr(rest).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(texts: &[&str]) -> Vec<Multiaddr> {
        texts.iter().map(|t| t.parse().unwrap()).collect()
    }

    #[test]
    fn quic_and_websocket_addresses_are_skipped_with_reason() {
        let listen = list(&[
            "/ip4/0.0.0.0/tcp/9096",
            "/ip4/0.0.0.0/udp/9096/quic-v1",
            "/ip4/0.0.0.0/tcp/9097/ws",
        ]);
        let (served, skipped) = split_listen_addresses(&listen, true);
        assert_eq!(served, list(&["/ip4/0.0.0.0/tcp/9096"]));
        assert_eq!(skipped.len(), 2);
        assert!(skipped[0].reason.contains("secret"), "{skipped:?}");
        assert_eq!(skipped[1].address, listen[2]);
    }

    #[test]
    fn announce_list_replaces_listening_addresses() {
        let listening = list(&["/ip4/127.0.0.1/tcp/5001", "/ip4/10.0.0.7/tcp/5001"]);
        let announce = list(&["/ip4/127.0.0.1/tcp/7001"]);
        assert_eq!(announced_addresses(&listening, &announce, &[]), announce);
        assert_eq!(announced_addresses(&listening, &[], &[]), listening);
    }

    #[test]
    fn no_announce_hides_exact_addresses_and_networks() {
        let listening = list(&[
            "/ip4/127.0.0.1/tcp/5001",
            "/ip4/10.1.2.3/tcp/5001",
            "/ip4/192.168.0.9/tcp/5001",
            "/ip6/::1/tcp/5001",
        ]);
        let hide = list(&[
            "/ip4/10.0.0.0/ipcidr/8",
            "/ip4/192.168.0.9/tcp/5001",
            "/ip6/::/ipcidr/0",
        ]);
        assert_eq!(
            announced_addresses(&listening, &[], &hide),
            list(&["/ip4/127.0.0.1/tcp/5001"])
        );
    }

    #[test]
    fn unspecified_address_becomes_loopback_port_zero_is_dropped() {
        let listening = list(&["/ip4/0.0.0.0/tcp/5001", "/ip4/127.0.0.1/tcp/0"]);
        assert_eq!(
            announced_addresses(&listening, &[], &[]),
            list(&["/ip4/127.0.0.1/tcp/5001"])
        );
    }

    #[test]
    fn peer_id_in_address_is_added_and_removed() {
        let peer = PeerId::random();
        let plain: Multiaddr = "/dns4/a.example/tcp/9096".parse().unwrap();
        let full = with_peer(&plain, &peer);
        assert_eq!(peer_of(&full), Some(peer));
        assert_eq!(without_peer(&full), plain);
        assert!(is_dialable(&full));
    }
}
