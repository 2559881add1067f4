//! Selects the addresses that the node dials.
//!
//! Other nodes report addresses in the DHT, with `identify` and through HTTP routers. Such an
//! address can lead into the local network. Hosting companies treat connections to private ranges
//! as port scans.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

use ipfs_cluster_runtime::net::matches_rule;
use libp2p::{Multiaddr, PeerId, multiaddr::Protocol};
use parking_lot::Mutex;

/// Rules for learned addresses. Cheap to clone.
#[derive(Debug, Clone)]
pub(in crate::embedded) struct AddressFilter(Arc<Rules>);

#[derive(Debug)]
struct Rules {
    /// Excluded ranges, such as `/ip4/10.0.0.0/ipcidr/8`. Without a range, all addresses are
    /// allowed.
    excluded: Vec<Multiaddr>,
    /// Peers that are being connected at an address that a caller named.
    exempt: Mutex<BTreeSet<PeerId>>,
}

impl AddressFilter {
    pub(in crate::embedded) fn new(excluded: Vec<Multiaddr>) -> Self {
        Self(Arc::new(Rules {
            excluded,
            exempt: Mutex::default(),
        }))
    }

    /// Allows all addresses of a peer.
    pub(super) fn exempt(&self, peer: PeerId) {
        self.0.exempt.lock().insert(peer);
    }

    pub(super) fn end_exemption(&self, peer: &PeerId) {
        self.0.exempt.lock().remove(peer);
    }

    /// Returns whether the node may dial an address.
    pub(in crate::embedded) fn allows(&self, address: &Multiaddr) -> bool {
        let is_exempt = |part| match part {
            Protocol::P2p(peer) => self.0.exempt.lock().contains(&peer),
            _ => false,
        };
        // The TCP transport uses the last IP address of a multiaddr, not the first one.
        address.iter().all(|part| self.allows_part(&part))
            || address.iter().last().is_some_and(is_exempt)
    }

    fn allows_part(&self, part: &Protocol<'_>) -> bool {
        match part {
            Protocol::Ip4(ip) => self.allows_ip((*ip).into()),
            Protocol::Ip6(ip) => self.allows_ip((*ip).into()),
            _ => true,
        }
    }

    /// Returns whether the node may connect to an IP address.
    pub(in crate::embedded) fn allows_ip(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        let excluded = &self.0.excluded;
        let is_local = ip.is_loopback() || ip.is_unspecified() || ip.is_multicast();
        let address = Multiaddr::from(ip);
        excluded.is_empty() || !(is_local || excluded.iter().any(|r| matches_rule(r, &address)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(ranges: &[&str]) -> AddressFilter {
        AddressFilter::new(ranges.iter().map(|r| r.parse().unwrap()).collect())
    }

    fn allows(filter: &AddressFilter, address: &str) -> bool {
        filter.allows(&address.parse().unwrap())
    }

    #[test]
    fn private_addresses_are_excluded_in_every_form() {
        let filter = filter(&["/ip4/10.0.0.0/ipcidr/8", "/ip6/fc00::/ipcidr/7"]);
        for public in ["/ip4/11.0.0.1/tcp/1", "/ip6/2a00::1/tcp/1"] {
            assert!(allows(&filter, public), "{public}");
        }
        for private in [
            "/ip4/10.1.2.3/tcp/1",
            "/ip6/fd00::1/tcp/1",
            "/ip6/::ffff:10.1.2.3/tcp/1",
            "/ip4/11.0.0.1/tcp/1/ip4/10.1.2.3/tcp/1",
            "/ip4/127.0.0.1/tcp/1",
            "/ip4/0.0.0.0/tcp/1",
            "/ip6/::1/tcp/1",
        ] {
            assert!(!allows(&filter, private), "{private}");
        }
    }

    #[test]
    fn empty_filter_allows_loopback() {
        assert!(allows(&filter(&[]), "/ip4/127.0.0.1/tcp/1"));
    }

    #[test]
    fn named_address_is_exempt_until_attempt_ends() {
        let filter = filter(&["/ip4/10.0.0.0/ipcidr/8"]);
        let (peer, other) = (PeerId::random(), PeerId::random());
        let address = format!("/ip4/10.1.2.3/tcp/1/p2p/{peer}");
        filter.exempt(peer);
        assert!(allows(&filter, &address));
        assert!(!allows(
            &filter,
            &format!("/ip4/10.1.2.3/tcp/1/p2p/{other}")
        ));
        let prefixed = format!("/p2p/{peer}/ip4/10.1.2.3/tcp/1/p2p/{other}");
        assert!(!allows(&filter, &prefixed));
        filter.end_exemption(&peer);
        assert!(!allows(&filter, &address));
    }
}
