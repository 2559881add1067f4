//! Types of configuration values.
//!
//! `ConfigValue` converts between JSON, environment variables and Rust types. Logs, errors and
//! debug output never show a [`Secret`].

use std::{
    collections::BTreeMap,
    fmt,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use ipfs_cluster_protocol::{
    api::{input::clean_value, time},
    placement::Rules,
};
use ipfs_cluster_runtime::{command_line::parse_go_bool, env::Addr, http::url::HttpUrl};
use multiaddr::{Multiaddr, Protocol};
use serde_json::Value;

/// A value that is printed as `<hidden>`.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret<T>(T);

/// Secret key material.
pub type SecretBytes = Secret<Vec<u8>>;
/// Pre-shared key of the connections between cluster peers.
pub type PreSharedKey = Secret<[u8; 32]>;

impl<T> Secret<T> {
    /// Wraps a value.
    pub fn new(value: T) -> Self {
        Self(value)
    }

    /// Returns the value.
    pub fn expose(&self) -> &T {
        &self.0
    }
}

impl<T> fmt::Debug for Secret<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<hidden>")
    }
}

impl<T> fmt::Display for Secret<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<hidden>")
    }
}

/// Type of a key in `service.json`.
pub(super) trait ConfigValue: Sized {
    /// Whether errors must not show the value.
    const IS_SECRET: bool = false;

    /// Describes the accepted values, for errors.
    fn accepted() -> String;

    /// Converts a JSON value. Relative paths refer to `dir`.
    fn from_json(value: &Value, dir: &Path) -> Option<Self>;

    /// Converts the text of an environment variable to JSON.
    fn json_from_text(text: &str) -> Option<Value> {
        Some(text.into())
    }
}

impl ConfigValue for bool {
    fn accepted() -> String {
        "true or false".to_owned()
    }

    fn from_json(value: &Value, _: &Path) -> Option<Self> {
        value.as_bool()
    }

    fn json_from_text(text: &str) -> Option<Value> {
        parse_go_bool(text).map(Value::Bool)
    }
}

macro_rules! integers {
    ($($type:ty),*) => {$(
        impl ConfigValue for $type {
            fn accepted() -> String {
                "a whole number".to_owned()
            }

            fn from_json(value: &Value, _: &Path) -> Option<Self> {
                value.as_i64()?.try_into().ok()
            }

            fn json_from_text(text: &str) -> Option<Value> {
                text.trim().parse::<i64>().ok().map(Value::from)
            }
        }
    )*};
}

integers!(i32, u16, u32, u64, usize);

impl ConfigValue for f64 {
    fn accepted() -> String {
        "a number".to_owned()
    }

    fn from_json(value: &Value, _: &Path) -> Option<Self> {
        value.as_f64()
    }

    fn json_from_text(text: &str) -> Option<Value> {
        text.trim().parse::<Self>().ok().map(Value::from)
    }
}

impl ConfigValue for String {
    fn accepted() -> String {
        "a string".to_owned()
    }

    fn from_json(value: &Value, _: &Path) -> Option<Self> {
        value.as_str().map(str::to_owned)
    }
}

impl ConfigValue for PathBuf {
    fn accepted() -> String {
        "a path".to_owned()
    }

    fn from_json(value: &Value, dir: &Path) -> Option<Self> {
        value.as_str().map(|path| dir.join(path))
    }
}

/// Item of `cluster.denylists`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ListSource {
    /// File, or directory with files that end in `.deny`.
    Path(PathBuf),
    /// List on a web server.
    Url(HttpUrl),
}

impl fmt::Display for ListSource {
    /// Omits the query of a URL, which can contain a token.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Path(path) => path.display().fmt(f),
            Self::Url(url) => {
                let path = url.path().split('?').next().unwrap_or_default();
                write!(f, "{}{path}", url.authority())
            }
        }
    }
}

impl ConfigValue for ListSource {
    fn accepted() -> String {
        "a path or a URL that starts with https://".to_owned()
    }

    fn from_json(value: &Value, dir: &Path) -> Option<Self> {
        match clean_value(value.as_str()?) {
            "" => None,
            url if url.contains("://") => HttpUrl::parse(url).ok().map(Self::Url),
            path => Some(Self::Path(dir.join(path))),
        }
    }
}

impl ConfigValue for Duration {
    fn accepted() -> String {
        "a duration such as \"30s\", \"1h30m\" or \"7d\"".to_owned()
    }

    fn from_json(value: &Value, _: &Path) -> Option<Self> {
        time::parse_go_duration(value.as_str()?).ok()
    }
}

impl ConfigValue for Addr {
    fn accepted() -> String {
        "a multiaddr such as /ip4/127.0.0.1/tcp/PORT, /dns4/HOST/tcp/PORT or /unix/PATH".to_owned()
    }

    fn from_json(value: &Value, _: &Path) -> Option<Self> {
        parse_address(value.as_str()?)
    }
}

/// Address of a DNS server.
impl ConfigValue for SocketAddr {
    fn accepted() -> String {
        "an IP address with an optional port, such as 192.0.2.1 or [2001:db8::1]:53".to_owned()
    }

    fn from_json(value: &Value, _: &Path) -> Option<Self> {
        let text = value.as_str()?.trim();
        let with_default_port = |_| text.parse().map(|ip| Self::new(ip, 53));
        text.parse().or_else(with_default_port).ok()
    }
}

impl ConfigValue for Multiaddr {
    fn accepted() -> String {
        "a multiaddr such as /ip4/192.0.2.1/tcp/9096".to_owned()
    }

    fn from_json(value: &Value, _: &Path) -> Option<Self> {
        value.as_str()?.parse().ok()
    }
}

impl ConfigValue for [u8; 32] {
    fn accepted() -> String {
        "64 hex digits, the same for all peers".to_owned()
    }

    fn from_json(value: &Value, _: &Path) -> Option<Self> {
        hex::decode(clean_value(value.as_str()?))
            .ok()?
            .try_into()
            .ok()
    }
}

impl<T: ConfigValue> ConfigValue for Secret<T> {
    const IS_SECRET: bool = true;

    fn accepted() -> String {
        T::accepted()
    }

    fn from_json(value: &Value, dir: &Path) -> Option<Self> {
        T::from_json(value, dir).map(Self::new)
    }
}

/// `null` and the empty string are `None`.
impl<T: ConfigValue> ConfigValue for Option<T> {
    const IS_SECRET: bool = T::IS_SECRET;

    fn accepted() -> String {
        T::accepted()
    }

    fn from_json(value: &Value, dir: &Path) -> Option<Self> {
        match value {
            Value::Null => Some(None),
            Value::String(text) if text.is_empty() => Some(None),
            value => T::from_json(value, dir).map(Some),
        }
    }

    fn json_from_text(text: &str) -> Option<Value> {
        T::json_from_text(text)
    }
}

/// A list with one item may also be written as the item.
impl<T: ConfigValue> ConfigValue for Vec<T> {
    const IS_SECRET: bool = T::IS_SECRET;

    fn accepted() -> String {
        format!("{}, or a list", T::accepted())
    }

    fn from_json(value: &Value, dir: &Path) -> Option<Self> {
        match value {
            Value::Array(items) => items.iter().map(|item| T::from_json(item, dir)).collect(),
            item => T::from_json(item, dir).map(|item| vec![item]),
        }
    }

    fn json_from_text(text: &str) -> Option<Value> {
        // An IPv6 address can also start with a bracket, so invalid JSON is a list with commas.
        let json = serde_json::from_str(text).ok().filter(Value::is_array);
        json.or_else(|| comma_list(text).map(T::json_from_text).collect())
    }
}

impl ConfigValue for ipfs_cluster_protocol::api::add::CidProfile {
    fn accepted() -> String {
        r#""unixfs-v1-2025" or "unixfs-v0-2015""#.to_owned()
    }

    fn from_json(value: &Value, _: &Path) -> Option<Self> {
        value.as_str()?.parse().ok()
    }
}

impl ConfigValue for Rules {
    fn accepted() -> String {
        r#"rules such as "region=eu" or "region=eu:1,region=us:1""#.to_owned()
    }

    fn from_json(value: &Value, _: &Path) -> Option<Self> {
        value.as_str()?.parse().ok()
    }
}

impl<T: ConfigValue> ConfigValue for BTreeMap<String, T> {
    const IS_SECRET: bool = T::IS_SECRET;

    fn accepted() -> String {
        let values = T::accepted();
        format!("an object (in the environment: KEY:VALUE,…) with {values} for each key")
    }

    fn from_json(value: &Value, dir: &Path) -> Option<Self> {
        let values = value.as_object()?.iter();
        let pairs = values.map(|(key, value)| Some((key.clone(), T::from_json(value, dir)?)));
        pairs.collect()
    }

    fn json_from_text(text: &str) -> Option<Value> {
        if text.starts_with('{') {
            return serde_json::from_str(text).ok();
        }
        let pairs = comma_list(text).map(|pair| {
            // A quote in a key is a rest of JSON.
            let (key, value) = pair.split_once(':').filter(|(key, _)| !key.contains('"'))?;
            Some((key.to_owned(), T::json_from_text(value)?))
        });
        pairs.collect::<Option<_>>().map(Value::Object)
    }
}

fn comma_list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
}

/// Parses the address of an HTTP server: `/ip4|ip6|dns|dns4|dns6/…/tcp/…[/tls]` or `/unix/…`.
#[must_use]
pub fn parse_address(text: &str) -> Option<Addr> {
    // The parser of multiaddrs does not accept slashes in a path.
    if let Some(path) = text.strip_prefix("/unix")
        && path.len() > 1
        && path.starts_with('/')
    {
        return Some(Addr::Unix(PathBuf::from(path)));
    }
    let addr: Multiaddr = text.parse().ok()?;
    let mut parts = addr.iter();
    let host = match parts.next()? {
        Protocol::Ip4(ip) => ip.to_string(),
        Protocol::Ip6(ip) => ip.to_string(),
        Protocol::Dns(name) | Protocol::Dns4(name) | Protocol::Dns6(name) => name.into_owned(),
        _ => return None,
    };
    match (parts.next()?, parts.next()) {
        (Protocol::Tcp(port), Some(Protocol::Tls)) => {
            matches!(parts.next(), None | Some(Protocol::Http)).then_some(Addr::Tls(host, port))
        }
        (Protocol::Tcp(port), None | Some(Protocol::Http | Protocol::Https)) => {
            Some(Addr::Tcp(host, port))
        }
        _ => None,
    }
}

/// Returns the multiaddr of an address.
#[must_use]
pub fn to_multiaddr(addr: &Addr) -> String {
    match addr {
        Addr::Unix(path) => format!("/unix{}", path.display()),
        Addr::Tls(host, port) => to_multiaddr(&Addr::Tcp(host.clone(), *port)) + "/tls",
        Addr::Tcp(host, port) => match host.parse() {
            Ok(std::net::IpAddr::V4(ip)) => format!("/ip4/{ip}/tcp/{port}"),
            Ok(std::net::IpAddr::V6(ip)) => format!("/ip6/{ip}/tcp/{port}"),
            Err(_) => format!("/dns4/{host}/tcp/{port}"),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn multiaddresses_round_trip() {
        for (text, addr) in [
            (
                "/ip4/127.0.0.1/tcp/9094",
                Addr::Tcp("127.0.0.1".into(), 9094),
            ),
            ("/ip6/::/tcp/443/tls", Addr::Tls("::".into(), 443)),
            ("/ip6/::1/tcp/0", Addr::Tcp("::1".into(), 0)),
            ("/dns4/localhost/tcp/80", Addr::Tcp("localhost".into(), 80)),
            ("/unix/run/api.sock", Addr::Unix("/run/api.sock".into())),
        ] {
            assert_eq!(parse_address(text), Some(addr.clone()), "{text}");
            assert_eq!(to_multiaddr(&addr), text);
        }
    }

    #[test]
    fn unsupported_addresses_are_rejected() {
        for text in [
            "",
            "9094",
            "/ip4/1.2.3.4/udp/1/quic-v1",
            "/ip4/1.2.3.4",
            "/tcp/1",
            "/ip4/1.2.3.4/tcp/1/tls/ws",
        ] {
            assert_eq!(parse_address(text), None, "{text}");
        }
    }
}
