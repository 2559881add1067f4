//! Origins that tenants name. Unlike those of the operator, they must not lead into the private network.

use std::net::IpAddr;

use libp2p::{Multiaddr, multiaddr::Protocol};

/// Returns whether all hosts in a multiaddr are public IP addresses. A name could have any address.
pub(crate) fn has_only_public_hosts(address: &str) -> bool {
    has_only_hosts(address, is_public)
}

/// Returns whether a multiaddr starts with an IP address, has no name, and all its IP addresses are allowed.
pub(crate) fn has_only_hosts(address: &str, allows: impl Fn(IpAddr) -> bool) -> bool {
    let Ok(address) = address.parse::<Multiaddr>() else {
        return false;
    };
    matches!(
        address.iter().next(),
        Some(Protocol::Ip4(_) | Protocol::Ip6(_))
    ) && address.iter().all(|part| match part {
        Protocol::Ip4(ip) => allows(ip.into()),
        Protocol::Ip6(ip) => allows(ip.into()),
        Protocol::Dns(_)
        | Protocol::Dns4(_)
        | Protocol::Dns6(_)
        | Protocol::Dnsaddr(_)
        | Protocol::Sni(_)
        | Protocol::Unix(_) => false,
        _ => true,
    })
}

fn is_public(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => {
            let is_reserved = matches!(
                ip.octets(),
                [0 | 224..=255, ..] | [100, 64..=127, ..] | [192, 0, 0, _] | [198, 18 | 19, ..]
            );
            !(is_reserved
                || ip.is_private()
                || ip.is_loopback()
                || ip.is_link_local()
                || ip.is_documentation())
        }
        // Teredo and 6to4 embed an IPv4 address.
        IpAddr::V6(ip) => {
            !matches!(ip.segments(), [..=0x1fff | 0x4000.. | 0x2002, ..] | [0x2001, 0 | 2 | 0xdb8, ..])
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_public_addresses_pass() {
        let relay = "p2p/12D3KooWD3eckifWpRn9wQpMG9R9hX3sD158z7EqHWmweQAJU5SA/p2p-circuit";
        for address in [
            "/ip4/9.9.9.9/tcp/1",
            "/ip6/2606:4700::1/udp/1/quic-v1",
            &format!("/ip4/9.9.9.9/tcp/1/{relay}"),
        ] {
            assert!(has_only_public_hosts(address), "{address}");
        }
        for address in [
            "/ip4/127.0.0.1/tcp/1",
            "/ip4/0.0.0.0/tcp/1",
            "/ip4/10.1.2.3/tcp/1/http",
            "/ip4/100.100.0.1/tcp/1",
            "/ip4/169.254.0.7/tcp/1",
            "/ip6/::1/tcp/1",
            "/ip6/::ffff:10.0.0.1/tcp/1",
            "/ip6/fd00::1/tcp/1",
            "/dns/example.org/tcp/1",
            "/unix/socket",
            "/ip4/9.9.9.9/tcp/1/ip4/10.0.0.1/tcp/1",
            "/ip4/9.9.9.9/tcp/1/tls/sni/intranet/http",
            "text",
        ] {
            assert!(!has_only_public_hosts(address), "{address}");
        }
    }
}
