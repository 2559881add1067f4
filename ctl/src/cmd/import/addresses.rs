//! Selects the addresses of old IPFS nodes that become origins.

use ipfs_cluster_protocol::api::error::parse_multiaddr;
use multiaddr::Protocol;

/// Maximum number of addresses in a selection. All peers store them with each pin.
const NODE_ADDRESSES_MAX: usize = 8;

/// Returns the addresses of nodes that the cluster can use, the most useful first. A node lists many
/// of one kind in a row, such as those of its containers, so the kinds take turns.
pub(super) fn node_addresses(addresses: impl Iterator<Item = String>) -> Vec<String> {
    let mut found: Vec<(_, usize, String)> = Vec::new();
    for text in addresses {
        let Ok(address) = parse_multiaddr(&text) else {
            continue;
        };
        let has = |name: &str| address.iter().any(|part| part.tag() == name);
        let is_for_browsers = has("webtransport") || has("webrtc-direct") || has("webrtc");
        if has("p2p") && !is_for_browsers && found.iter().all(|(.., known)| *known != text) {
            let (is_loopback, is_private) = match address.iter().next() {
                Some(Protocol::Ip4(ip)) => (ip.is_loopback(), ip.is_private()),
                Some(Protocol::Ip6(ip)) => (ip.is_loopback(), ip.is_unique_local()),
                _ => (false, false),
            };
            let kind = (is_loopback, has("p2p-circuit"), has("udp"), is_private);
            let earlier = found.iter().filter(|(other, ..)| *other == kind).count();
            found.push((kind, earlier, text));
        }
    }
    // Other machines cannot use loopback addresses.
    found.sort_by_key(|(kind, earlier, _)| (kind.0, *earlier, *kind));
    let addresses = found.into_iter().map(|(.., address)| address);
    addresses.take(NODE_ADDRESSES_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: &str = "12D3KooWJUSc6kjcpkjZ9AkCkQZfiCQgSR65uVY6UaHRWBAvqTyA";

    #[test]
    fn origins_contain_each_kind_of_address() {
        let containers = (0..20).map(|n| format!("/ip4/172.17.{n}.1/tcp/1"));
        let others = [
            "/ip4/192.0.2.1/udp/1/quic-v1/webtransport".to_owned(),
            "/ip4/192.0.2.1/udp/1/quic-v1".to_owned(),
            format!("/ip4/192.0.2.2/tcp/1/p2p/{PEER}/p2p-circuit"),
        ];
        let all: Vec<_> = containers
            .chain(others)
            .map(|a| format!("{a}/p2p/{PEER}"))
            .collect();
        let selected = node_addresses(all.iter().cloned());
        assert_eq!(selected[..4], [0, 21, 22, 1].map(|n| all[n].clone()));
        assert_eq!(selected.len(), NODE_ADDRESSES_MAX);
    }
}
