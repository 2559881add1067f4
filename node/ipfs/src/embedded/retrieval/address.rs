//! Multiaddrs of HTTP gateways.

use std::net::IpAddr;

use ipfs_cluster_runtime::http::url::HttpUrl;
use multiaddr::{Multiaddr, Protocol};

/// Returns the URL of a trustless gateway at a multiaddr. Plain HTTP is permitted only for IP
/// addresses of private networks.
pub fn server_url(address: &str) -> Option<HttpUrl> {
    gateway_url(address, |ip| ip.is_some_and(is_private))
}

/// Returns the URL of a gateway at a multiaddr. `permits_http` gets the IP address of a gateway
/// without TLS, or `None` for a name.
pub(super) fn gateway_url(
    address: &str,
    permits_http: fn(Option<IpAddr>) -> bool,
) -> Option<HttpUrl> {
    let address: Multiaddr = address.parse().ok()?;
    let mut parts = address.iter();
    let (host, ip) = match parts.next()? {
        Protocol::Ip4(ip) => (ip.to_string(), Some(IpAddr::from(ip))),
        Protocol::Ip6(ip) => (format!("[{ip}]"), Some(IpAddr::from(ip))),
        Protocol::Dns(name) | Protocol::Dns4(name) | Protocol::Dns6(name) => {
            (name.into_owned(), None)
        }
        _ => return None,
    };
    let Protocol::Tcp(port) = parts.next()? else {
        return None;
    };
    let parts = parts.filter(|part| !matches!(part, Protocol::P2p(_)));
    let url = match parts.collect::<Vec<_>>().as_slice() {
        [Protocol::Https] | [Protocol::Tls, Protocol::Http] => format!("https://{host}:{port}"),
        [Protocol::Tls, Protocol::Sni(name), Protocol::Http] => format!("https://{name}:{port}"),
        [Protocol::Http] if permits_http(ip) => format!("http://{host}:{port}"),
        _ => return None,
    };
    HttpUrl::parse(&url).ok()
}

/// Returns whether a multiaddr belongs to an HTTP server, to which libp2p cannot connect.
pub fn is_http_address(address: &str) -> bool {
    let mut parts = address.split('/');
    parts.any(|part| part == "http" || part == "https")
}

fn is_private(ip: IpAddr) -> bool {
    let is_private = match ip {
        IpAddr::V4(ip) => ip.is_private(),
        IpAddr::V6(ip) => ip.is_unique_local(),
    };
    is_private || ip.is_loopback()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_gateway_addresses_have_urls() {
        let url = |address| server_url(address).map(|url| (url.is_https(), url.authority()));
        let https = |authority: &str| Some((true, authority.to_owned()));
        assert_eq!(url("/dns4/a.example/tcp/443/https"), https("a.example:443"));
        assert_eq!(
            url("/ip6/2606::1/tcp/8443/tls/http"),
            https("[2606::1]:8443")
        );
        assert_eq!(
            url("/ip4/1.2.3.4/tcp/443/tls/sni/a.example/http"),
            https("a.example:443")
        );
        let http = Some((false, "127.0.0.1:8080".to_owned()));
        assert_eq!(url("/ip4/127.0.0.1/tcp/8080/http"), http);
        for address in [
            "",
            "/ip4/1.2.3.4/tcp/80/http",
            "/dns4/localhost/tcp/80/http",
            "/ip4/1.2.3.4/tcp/4001",
            "/ip4/1.2.3.4/tcp/443/tls/ws",
            "/ip4/1.2.3.4/udp/443/quic-v1",
        ] {
            assert_eq!(url(address), None, "{address}");
        }
    }
}
