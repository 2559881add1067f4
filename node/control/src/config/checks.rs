//! Checks of single values of `service.json`.

use std::time::Duration;

use ipfs_cluster_runtime::{env::Addr, http::url::HttpUrl};
use multiaddr::{Multiaddr, Protocol};

/// Result of a check: what to write instead of an invalid value.
type Check = Result<(), &'static str>;

fn require(valid: bool, instead: &'static str) -> Check {
    if valid { Ok(()) } else { Err(instead) }
}

pub(super) fn positive<T: Default + PartialOrd>(value: &T) -> Check {
    require(*value > T::default(), "use a value above 0")
}

pub(super) fn not_negative(value: &f64) -> Check {
    require(*value >= 0.0, "use 0 or more")
}

pub(super) fn without_tls(value: &Addr) -> Check {
    require(!value.is_tls(), "use an address without /tls")
}

pub(super) fn header_bytes(value: &usize) -> Check {
    require(*value >= 4096, "use at least 4096")
}

pub(super) fn fraction(value: &f64) -> Check {
    require((0.0..=1.0).contains(value), "use a number from 0 to 1")
}

pub(super) fn http_url(value: &str) -> Check {
    let valid = HttpUrl::parse(value).is_ok();
    require(valid, "use a URL such as http://127.0.0.1:4318")
}

pub(super) fn hook_url(value: &Option<super::Secret<String>>) -> Check {
    let valid = value.iter().all(|url| HttpUrl::parse(url.expose()).is_ok());
    require(valid, "use a URL such as https://ntfy.sh/TOPIC")
}

/// Accepts only URLs that are safe as the start of a link.
pub(super) fn gateway_url(value: &str) -> Check {
    let host = ["https://", "http://"]
        .iter()
        .find_map(|scheme| value.strip_prefix(scheme));
    let is_valid = |host: &str| {
        let allowed = |b: u8| b.is_ascii_alphanumeric() || b"-._~:/[]%".contains(&b);
        host.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '[')
            && host.bytes().all(allowed)
            && !host.ends_with('/')
    };
    require(
        value.is_empty() || host.is_some_and(is_valid),
        "use a URL without a final slash, such as https://ipfs.example.org",
    )
}

pub(super) fn host_names(value: &[String]) -> Check {
    let allowed = |b: u8| b.is_ascii_alphanumeric() || b == b'-' || b == b'.';
    let valid = |host: &String| !host.is_empty() && host.bytes().all(allowed);
    let instead = "use host names without a port, such as \"localhost\"";
    require(value.iter().all(valid), instead)
}

pub(super) fn router_urls(value: &[String]) -> Check {
    let valid =
        |url: &String| url.ends_with("/routing/v1/providers") && HttpUrl::parse(url).is_ok();
    let instead = "use at most 8 URLs such as https://cid.contact/routing/v1/providers";
    require(value.len() <= 8 && value.iter().all(valid), instead)
}

pub(super) fn peer_addresses(value: &[Multiaddr]) -> Check {
    let valid = |address: &Multiaddr| matches!(address.iter().last(), Some(Protocol::P2p(_)));
    let instead = "use addresses that end in /p2p/PEER";
    require(value.iter().all(valid), instead)
}

pub(super) fn connection_manager(value: &str) -> Check {
    require(
        ["basic", "none"].contains(&value),
        "use \"basic\" or \"none\"",
    )
}

pub(super) fn high_water(value: &usize) -> Check {
    require(
        (1..=100_000).contains(value),
        "use a number from 1 to 100000",
    )
}

pub(super) fn announced_addresses(value: &[Multiaddr]) -> Check {
    let valid = |address: &Multiaddr| {
        let parts: Vec<_> = address.iter().skip(1).collect();
        matches!(
            parts[..],
            [Protocol::Tcp(_)]
                | [Protocol::Udp(_), Protocol::QuicV1]
                | [Protocol::Tcp(_), Protocol::Tls, Protocol::Http]
                | [Protocol::Tcp(_), Protocol::Https]
        )
    };
    let instead = "use addresses such as /ip4/192.0.2.1/tcp/4001, /ip4/192.0.2.1/udp/4001/quic-v1 \
                   or /dns4/HOST/tcp/443/tls/http";
    require(value.iter().all(valid), instead)
}

pub(super) fn address_ranges(value: &[Multiaddr]) -> Check {
    let valid = |range: &Multiaddr| {
        let mut parts = range.iter();
        match (parts.next(), parts.next(), parts.next()) {
            (Some(Protocol::Ip4(_)), Some(Protocol::Ipcidr(bits)), None) => bits <= 32,
            (Some(Protocol::Ip6(_)), Some(Protocol::Ipcidr(bits)), None) => bits <= 128,
            _ => false,
        }
    };
    let instead = "use address ranges such as /ip4/10.0.0.0/ipcidr/8";
    require(value.iter().all(valid), instead)
}

/// Other nodes remove an announcement after 48 hours.
pub(super) fn provide_interval(value: &Duration) -> Check {
    let valid = !value.is_zero() && *value <= Duration::from_secs(48 * 3600);
    require(valid, "use a duration up to 48 hours, such as \"22h\"")
}
