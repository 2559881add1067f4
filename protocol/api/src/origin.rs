//! Converts the URL of a gateway to the multiaddr that pins store as an origin.
//!
//! All versions accept an origin only with a peer ID. A gateway has none, so its multiaddr ends with
//! the hash of its URL.

use std::net::{Ipv4Addr, Ipv6Addr};

use ipfs_cluster_content::hash::HashFunction;
use ipfs_cluster_core::id::PeerId;

/// Maximum length of a host name in DNS.
const HOST_BYTES_MAX: usize = 253;

/// Returns the multiaddr of a gateway, or the reason why the URL names none. All spellings of a URL
/// have the same multiaddr.
pub(crate) fn gateway_multiaddr(url: &str) -> Result<String, &'static str> {
    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    let scheme = scheme.to_ascii_lowercase();
    let default_port = match scheme.as_str() {
        "https" => 443,
        "http" => 80,
        _ => return Err("the URL of a gateway starts with http:// or https://"),
    };
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    if rest.contains('@') {
        return Err("all peers store the origins of a pin; use a gateway without a login");
    }
    if path.contains(['?', '#']) {
        return Err("peers send no query to a gateway; use a gateway that needs no token");
    }
    if !["", "/", "/ipfs", "/ipfs/"].contains(&path) {
        return Err(
            "the URL contains a path; name only the gateway, such as https://ipfs.example.org",
        );
    }
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !port.contains(']') => (host, port.parse::<u16>().ok()),
        _ => (authority, Some(default_port)),
    };
    let port = port.filter(|port| *port > 0);
    let port = port.ok_or("invalid port; use a number from 1 to 65535")?;
    // Kubo redirects requests for `localhost` to subdomains, which many resolvers do not know. A certificate needs its name.
    let is_local = scheme == "http" && host.eq_ignore_ascii_case("localhost");
    let host = if is_local { "127.0.0.1" } else { host };
    let (protocol, host) = parse_host(host).ok_or("invalid host; use a name or an IP address")?;
    let hash = HashFunction::SHA2_256.digest(format!("{scheme}://{host}:{port}").as_bytes());
    let id = PeerId::from_bytes(&hash.to_bytes()).map_err(|_| "failed to derive a peer ID")?;
    Ok(format!("/{protocol}/{host}/tcp/{port}/{scheme}/p2p/{id}"))
}

/// Returns the protocol of a host in a multiaddr, and the normalized host.
fn parse_host(host: &str) -> Option<(&'static str, String)> {
    if let Some(ip) = host.strip_prefix('[') {
        let ip: Ipv6Addr = ip.strip_suffix(']')?.parse().ok()?;
        return Some(("ip6", ip.to_string()));
    }
    let host = idna::domain_to_ascii(host).ok()?;
    if host.parse::<Ipv4Addr>().is_ok() {
        return Some(("ip4", host));
    }
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    let is_name = (1..=HOST_BYTES_MAX).contains(&host.len()) && host.bytes().all(is_valid);
    is_name.then_some(("dns", host))
}

#[cfg(test)]
mod tests {
    use crate::pin::origin;

    #[test]
    fn gateway_urls_become_multiaddrs() {
        for (url, address) in [
            ("https://a.example", "/dns/a.example/tcp/443/https"),
            ("http://a.example/ipfs/", "/dns/a.example/tcp/80/http"),
            ("http://localhost:8080/", "/ip4/127.0.0.1/tcp/8080/http"),
            ("https://localhost", "/dns/localhost/tcp/443/https"),
            ("https://[2001:db8::1]", "/ip6/2001:db8::1/tcp/443/https"),
            ("http://[::1]:81/ipfs", "/ip6/::1/tcp/81/http"),
        ] {
            let stored = origin(url).unwrap();
            assert_eq!(stored.split_once("/p2p/").unwrap().0, address);
            assert_eq!(origin(&stored).unwrap(), stored);
        }
        let plain = origin("https://a.example");
        assert_eq!(origin("HTTPS://A.example:443/ipfs/"), plain);
    }

    #[test]
    fn invalid_urls_name_cause_without_secrets() {
        for (url, cause) in [
            ("ftp://a.example", "starts with http://"),
            ("https://me:secret@a.example", "without a login"),
            ("https://me:secret/x@a.example", "without a login"),
            ("https://a.example/?token=secret", "no query"),
            ("https://a.example/ipfs/secret", "contains a path"),
            ("https://a.example:0", "invalid port"),
            ("https://a.example:65536", "invalid port"),
            ("https://", "invalid host"),
            ("https://a,b", "invalid host"),
            ("https://[::1", "invalid"),
        ] {
            let error = origin(url).unwrap_err().to_string();
            assert!(error.contains(cause), "{url}: {error}");
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
