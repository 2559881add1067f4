//! Subdomain gateway: `CID.ipfs.localhost` contains the directory `CID`.
//!
//! Each root has its own origin, so browsers isolate the pages of different roots. The gateway
//! follows the specification on `specs.ipfs.tech`.

use std::net::IpAddr;

use http::{HeaderMap, HeaderName, Request, StatusCode, header, uri::Authority};
use ipfs_cluster_protocol::{
    api::{
        error::parse_cid,
        link::name_of_label,
        site::{is_domain, split_name},
    },
    content::{DAG_PB, ipns::format_name},
    id::{Cid, PeerId},
    limits::HOST_LABEL_BYTES_MAX,
};
use multibase::Base;

use super::request::{Format, GatewayRequest, wants_record};
use crate::response::{self, Response};

/// Prefix of the multihash of a CIDv0: SHA2-256, 32 bytes.
const V0_MULTIHASH: [u8; 2] = [0x12, 0x20];
/// Starts with the words of Kubo.
const TOO_LONG: &str =
    "CID incompatible with DNS label length limit of 63; use another host with /ipfs/CID";
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// Result of the host name check.
pub(super) enum HostRoute {
    /// The host name contains no root.
    Path,
    /// The host name contains this root.
    Root(Cid),
    /// The host name contains this name of a website, a DNSLink or an IPNS key.
    Name(String),
    /// Redirect to the host of the root, or an error.
    Response(Response),
}

/// Returns the host and port that the client or its reverse proxy sent.
fn host(headers: &HeaderMap) -> Option<&str> {
    let host = headers
        .get(FORWARDED_HOST)
        .or_else(|| headers.get(header::HOST))?;
    host.to_str().ok()
}

/// Returns the host in lower case, without the port and a final dot.
pub(super) fn host_name(headers: &HeaderMap) -> Option<String> {
    let host = host(headers)?;
    let (name, _) = host.rsplit_once(':').unwrap_or((host, ""));
    Some(name.trim_end_matches('.').to_ascii_lowercase())
}

/// Returns whether the client connects to a reverse proxy over HTTPS.
fn is_https(headers: &HeaderMap) -> bool {
    headers.get(FORWARDED_PROTO).is_some_and(|v| v == "https")
}

/// Returns the multiaddr at which the client reaches the gateway. IPFS nodes use HTTP without TLS
/// only with IP addresses.
pub(super) fn gateway_address(headers: &HeaderMap) -> Option<String> {
    let authority: Authority = host(headers)?.parse().ok()?;
    let host = authority.host().trim_matches(['[', ']']);
    let (scheme, default_port) = match is_https(headers) {
        true => ("https", 443),
        false => ("http", 80),
    };
    let host = match host.parse() {
        Ok(IpAddr::V4(ip)) => format!("/ip4/{ip}"),
        Ok(IpAddr::V6(ip)) => format!("/ip6/{ip}"),
        Err(_) if scheme == "https" && !host.is_empty() => format!("/dns/{host}"),
        Err(_) => return None,
    };
    let port = authority.port_u16().unwrap_or(default_port);
    Some(format!("{host}/tcp/{port}/{scheme}"))
}

/// Finds the root in the host name. `names` are the host names whose subdomains contain roots.
pub(super) fn route_by_host<B>(request: &Request<B>, names: &[String]) -> HostRoute {
    let (Some(host), Some(name)) = (host(request.headers()), host_name(request.headers())) else {
        return HostRoute::Path;
    };
    if names.contains(&name) {
        return redirect_to_subdomain(request, host);
    }
    let below = names
        .iter()
        .find_map(|n| name.strip_suffix(n.as_str())?.strip_suffix('.'));
    match below.and_then(|below| below.rsplit_once('.')) {
        None => HostRoute::Path,
        Some((label, "ipfs")) => match parse_cid(label) {
            Ok(cid) if label.len() <= HOST_LABEL_BYTES_MAX => HostRoute::Root(cid),
            Ok(_) => rejected(TOO_LONG),
            Err(e) => rejected(&e.to_string()),
        },
        Some((label, "ipns")) => match key_with_other_codec(label) {
            Some(key) => {
                let host = format!("{key}{}", host.get(label.len()..).unwrap_or_default());
                redirect(request, &host, request.uri().path().trim_start_matches('/'))
            }
            None => HostRoute::Name(name_of_label(label)),
        },
        Some(_) => HostRoute::Path,
    }
}

/// Returns the usual form of a key that a tool has converted as if it were the CID of a file.
fn key_with_other_codec(label: &str) -> Option<String> {
    let cid = parse_cid(label)
        .ok()
        .filter(|cid| cid.0.codec() == DAG_PB)?;
    let id = PeerId::from_bytes(&cid.0.hash().to_bytes()).ok()?;
    Some(format_name(&id))
}

fn rejected(error: &str) -> HostRoute {
    let text = format!("{error}\n");
    HostRoute::Response(response::text(StatusCode::BAD_REQUEST, text))
}

/// Redirects to the host of the root. Clients that request blocks or archives need no own origin.
fn redirect_to_subdomain<B>(request: &Request<B>, host: &str) -> HostRoute {
    if let Some((name, _)) = split_name(request.uri().path()) {
        if wants_record(request) {
            return HostRoute::Path;
        }
        if let Ok(id) = name.parse() {
            return redirect_to_host(request, &format!("{}.ipns.{host}", format_name(&id)));
        }
        let name = name.to_ascii_lowercase();
        let label = name.replace('-', "--").replace('.', "-");
        return match is_domain(&name) {
            true if label.len() > HOST_LABEL_BYTES_MAX => {
                rejected("name is too long for a subdomain")
            }
            true => redirect_to_host(request, &format!("{label}.ipns.{host}")),
            false => HostRoute::Path,
        };
    }
    let Ok(parsed) = GatewayRequest::parse(request) else {
        return HostRoute::Path;
    };
    if !matches!(parsed.format, Format::UnixFs | Format::Codec(_)) {
        return HostRoute::Path;
    }
    let Some(label) = dns_label(&parsed.path.root) else {
        return rejected(TOO_LONG);
    };
    redirect_to_host(request, &format!("{label}.ipfs.{host}"))
}

/// Redirects to the path after the root, on another host.
fn redirect_to_host<B>(request: &Request<B>, host: &str) -> HostRoute {
    let mut parts = request.uri().path().trim_start_matches('/').splitn(3, '/');
    redirect(request, host, parts.nth(2).unwrap_or_default())
}

fn redirect<B>(request: &Request<B>, host: &str, rest: &str) -> HostRoute {
    let query = request
        .uri()
        .query()
        .map(|q| format!("?{q}"))
        .unwrap_or_default();
    let scheme = match is_https(request.headers()) {
        true => "https",
        false => "http",
    };
    let location = format!("{scheme}://{host}/{rest}{query}");
    HostRoute::Response(response::redirect(StatusCode::MOVED_PERMANENTLY, &location))
}

/// Encodes a root as a label of a host name, which is case-insensitive and has a maximum length.
fn dns_label(cid: &Cid) -> Option<String> {
    let mut bytes = cid.to_bytes();
    if bytes.starts_with(&V0_MULTIHASH) {
        // A CIDv0 consists only of the multihash.
        bytes.splice(0..0, [1, DAG_PB as u8]);
    }
    [Base::Base32Lower, Base::Base36Lower]
        .into_iter()
        .map(|base| multibase::encode(base, &bytes))
        .find(|text| text.len() <= HOST_LABEL_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;
    use ipfs_cluster_tests::corrupt;

    use super::*;

    const V0: &str = "QmdfTbBqBPQ7VNxZEYEj14VmRuZBkqFbiwReogJgS1zR1n";
    const V1: &str = "bafybeicne2gcifarvdv5xrwynke37bhiuf6zdtbcd6xodfuifbeldhth4u";

    fn route(host: &str, target: &str, more: &[(&str, &str)]) -> HostRoute {
        let mut request = Request::get(target).header("host", host);
        for (name, value) in more {
            request = request.header(*name, *value);
        }
        route_by_host(
            &request.body(()).unwrap(),
            &["localhost".to_owned(), "gw.example".to_owned()],
        )
    }

    fn location(route: HostRoute) -> String {
        let HostRoute::Response(response) = route else {
            panic!("expected redirect")
        };
        assert_eq!(response.status(), 301);
        response.headers()[header::LOCATION]
            .to_str()
            .unwrap()
            .to_owned()
    }

    #[test]
    fn path_request_redirects_to_subdomain() {
        let to = location(route(
            "localhost:8080",
            &format!("/ipfs/{V1}/a%20b/?x=y"),
            &[],
        ));
        assert_eq!(to, format!("http://{V1}.ipfs.localhost:8080/a%20b/?x=y"));
        let https = [
            ("x-forwarded-proto", "https"),
            ("x-forwarded-host", "gw.example"),
        ];
        let to = location(route("10.0.0.1", &format!("/ipfs/{V0}"), &https));
        let cid: cid::Cid = V0.parse().unwrap();
        let as_v1 = cid::Cid::new_v1(DAG_PB, *cid.hash());
        assert_eq!(to, format!("https://{as_v1}.ipfs.gw.example/"));
        // A hash of 64 bytes is too long.
        let long = "bafkrgqhhyivzstcz3hhswshfjgy6ertgmnqeleynhwt4dlfsthi4hn7zgh4uvlsb5xncykzapi3ocd4lzogukir6ksdy6wzrnz6ohnv4aglcs";
        let HostRoute::Response(rejection) = route("localhost", &format!("/ipfs/{long}"), &[])
        else {
            panic!()
        };
        assert_eq!(rejection.status(), 400);
        for (host, target) in [
            ("127.0.0.1:8080", format!("/ipfs/{V1}")),
            ("other.example", format!("/ipfs/{V1}")),
            ("localhost", format!("/ipfs/{V1}?format=car")),
            ("localhost", "/ipfs/nothing".to_owned()),
        ] {
            assert!(
                matches!(route(host, &target, &[]), HostRoute::Path),
                "{host} {target}"
            );
        }
    }

    #[test]
    fn subdomain_host_maps_to_root_cid() {
        let host = format!("{}.ipfs.localhost:8080", V1.to_uppercase());
        let HostRoute::Root(root) = route(&host, "/a", &[]) else {
            panic!()
        };
        assert_eq!(root.to_string(), V1);
        let bad = route("x.ipfs.localhost", "/", &[]);
        assert!(matches!(bad, HostRoute::Response(_)));
        let to = location(route("localhost", "/ipns/My-site.test/a?b", &[]));
        assert_eq!(to, "http://my--site-test.ipns.localhost/a?b");
        let named = route("my--site-test.ipns.localhost", "/", &[]);
        assert!(matches!(named, HostRoute::Name(name) if name == "my-site.test"));
        assert!(matches!(route("a.b.localhost", "/", &[]), HostRoute::Path));
    }

    #[test]
    fn key_with_codec_of_files_is_redirected() {
        let key = format_name(&V0.parse().unwrap());
        let label = dns_label(&V0.parse().unwrap()).unwrap();
        let to = location(route(&format!("{label}.ipns.localhost:80"), "/a?b", &[]));
        assert_eq!(to, format!("http://{key}.ipns.localhost:80/a?b"));
    }

    #[test]
    fn gateway_address_follows_request_host() {
        let address = |host: &str, proto: &str| {
            let headers = [(header::HOST, host), (FORWARDED_PROTO, proto)];
            let headers = headers.map(|(name, value)| (name, value.parse().unwrap()));
            gateway_address(&HeaderMap::from_iter(headers)).unwrap_or_default()
        };
        let https = address("gw.example", "https");
        assert_eq!(https, "/dns/gw.example/tcp/443/https");
        let local = address("127.0.0.1:8080", "http");
        assert_eq!(local, "/ip4/127.0.0.1/tcp/8080/http");
        assert_eq!(address("[::1]", "http"), "/ip6/::1/tcp/80/http");
        // IPFS nodes do not use names without TLS.
        assert_eq!(address("gw.example", "http"), "");
        assert_eq!(address(":8080", "https"), "");
        assert_eq!(gateway_address(&HeaderMap::new()), None);
    }

    #[test]
    fn changed_hosts_never_panic() {
        let mut seeds = corrupt::recorded_inputs();
        seeds.extend(vec![format!("{V1}.ipfs.localhost:80").into_bytes(); 500]);
        corrupt::fuzz(&seeds, |bytes, _| {
            let Ok(host) = HeaderValue::from_bytes(bytes) else {
                return;
            };
            for target in ["/", "/ipfs/x", "/ipfs/bafkqaaa/y?format=json"] {
                let request = Request::get(target).header("host", host.clone());
                let request = request.body(()).unwrap();
                gateway_address(request.headers());
                route_by_host(&request, &["localhost".to_owned()]);
            }
        });
    }
}
