//! Routing API: `/routing/v1/providers/CID`, `/routing/v1/peers/ID` and `/routing/v1/ipns/NAME`.
//!
//! IPFS nodes that use this peer as a router find the pins of the cluster without the DHT. The API
//! follows the specification `http-routing-v1` on `specs.ipfs.tech`. [`filter`] applies the filters
//! of a request.

mod filter;
pub(crate) mod records;

use std::{collections::BTreeMap, sync::Arc};

use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, header};
use ipfs_cluster_control::{cluster::Cluster, names::SearchScope};
use ipfs_cluster_ipfs::{
    IpfsNode, NodeInfo,
    embedded::{Embedded, is_http_address},
};
use ipfs_cluster_protocol::{
    api::{
        error::{parse_cid, parse_peer},
        json,
    },
    id::{Cid, PeerId},
    time::Timestamp,
};
use ipfs_cluster_runtime::{env::wall_clock, net::matches_rule};
use multiaddr::Multiaddr;
use serde::Serialize;
use sha2::{Digest as _, Sha256};
use time::{OffsetDateTime, format_description::BorrowedFormatItem, macros::format_description};

use self::filter::RecordFilter;
use super::{
    error::ApiError,
    filters::RequestBody,
    response::{self, Response, empty_body, full_body},
};

/// Maximum number of records in a response.
const RECORDS_MAX: usize = 100;

const BITSWAP: &str = "transport-bitswap";
const HTTP_GATEWAY: &str = "transport-ipfs-gateway-http";

/// Content type of a record on each line.
const JSON_LINES: &str = "application/x-ndjson";
/// `Cache-Control` of a response with records. Provider records of the DHT expire after 48 hours.
const CACHE_RECORDS: HeaderValue = HeaderValue::from_static(
    "public, max-age=300, stale-while-revalidate=172800, stale-if-error=172800",
);
/// `Cache-Control` of an empty response. It expires soon, because a pin can follow.
const CACHE_NOTHING: HeaderValue = HeaderValue::from_static("public, max-age=15");
/// The forwarded host determines the address of the gateway.
const VARY: HeaderValue = HeaderValue::from_static("Accept, X-Forwarded-Host, X-Forwarded-Proto");
/// CORS headers with which pages may send records.
const WRITE_CORS_HEADERS: [(HeaderName, HeaderValue); 2] = [
    (
        header::ACCESS_CONTROL_ALLOW_METHODS,
        HeaderValue::from_static("GET, HEAD, PUT, OPTIONS"),
    ),
    (
        header::ACCESS_CONTROL_ALLOW_HEADERS,
        HeaderValue::from_static("Authorization, Content-Type"),
    ),
];
const HTTP_DATE: &[BorrowedFormatItem<'_>] = format_description!(
    "[weekday repr:short], [day] [month repr:short] [year] [hour]:[minute]:[second] GMT"
);

/// Node that serves content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
struct PeerRecord {
    schema: &'static str,
    #[serde(rename = "ID")]
    id: PeerId,
    /// Multiaddrs without `/p2p/`.
    addrs: Vec<String>,
    protocols: [&'static str; 1],
}

impl PeerRecord {
    fn new(id: PeerId, addrs: Vec<String>, protocol: &'static str) -> Self {
        Self {
            schema: "peer",
            id,
            addrs,
            protocols: [protocol],
        }
    }

    /// Returns the record of an IPFS node. Omits the addresses in private networks if the node has
    /// others, because clients on the public network would contact foreign hosts.
    fn node(node: NodeInfo, private_networks: &[Multiaddr]) -> Self {
        let suffix = format!("/p2p/{}", node.id);
        let is_private = |address: &String| {
            let address = address.parse::<Multiaddr>();
            address.is_ok_and(|address| private_networks.iter().any(|n| matches_rule(n, &address)))
        };
        let (gateways, others): (Vec<String>, Vec<String>) = node
            .addresses
            .iter()
            .map(|address| address.strip_suffix(&suffix).unwrap_or(address).to_owned())
            .partition(|address| is_http_address(address));
        let (private, public): (Vec<String>, Vec<String>) =
            others.into_iter().partition(is_private);
        let mut addrs = if public.is_empty() { private } else { public };
        addrs.extend(gateways);
        Self::new(node.id, addrs, BITSWAP)
    }

    /// Returns the record of an HTTP gateway.
    ///
    /// A gateway has no peer ID, but clients need one. The hash of the address is the same on all
    /// peers behind a load balancer.
    fn gateway(address: String) -> Option<Self> {
        let digest = Sha256::digest(&address);
        let id = PeerId::from_bytes(&[&[0x12, 32], digest.as_slice()].concat());
        Some(Self::new(id.ok()?, vec![address], HTTP_GATEWAY))
    }
}

/// Resource of the API. The rest of its path is the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Resource {
    Providers,
    Peers,
    Names,
    /// Resource that the specification contains, but not this router.
    Unsupported,
    Unknown,
}

/// Paths of the resources.
pub(super) const RESOURCES: [(&str, Resource); 5] = [
    ("/routing/v1/providers/{path}", Resource::Providers),
    ("/routing/v1/peers/{path}", Resource::Peers),
    ("/routing/v1/ipns/{path}", Resource::Names),
    ("/routing/v1/dht/{path}", Resource::Unsupported),
    ("/routing/v1/{path}", Resource::Unknown),
];

/// Router for other IPFS nodes.
#[derive(Debug)]
pub(super) struct RoutingApi {
    pub(super) cluster: Cluster,
    /// IPFS node of this peer.
    pub(super) node: Arc<Embedded>,
    pub(super) private_networks: Vec<Multiaddr>,
    /// Whether the router searches for the records of foreign names.
    pub(super) scope: SearchScope,
}

impl RoutingApi {
    /// Handles a request. `gateway` is the multiaddr of the gateway on the same port.
    pub(super) async fn handle(
        &self,
        resource: (Resource, &str),
        gateway: Option<String>,
        request: Request<RequestBody>,
    ) -> Response {
        let response = match *request.method() {
            Method::GET | Method::HEAD => self.get(resource, gateway, &request).await,
            Method::PUT if resource.0 == Resource::Names => {
                records::put(&self.cluster, resource.1, request).await
            }
            Method::OPTIONS => Ok(response::new(StatusCode::NO_CONTENT, empty_body())),
            _ => Err(not_implemented()),
        };
        let mut response = response.unwrap_or_else(|error| error.rest());
        if resource.0 == Resource::Names {
            response.headers_mut().extend(WRITE_CORS_HEADERS);
        }
        response
    }

    async fn get<B>(
        &self,
        (resource, key): (Resource, &str),
        gateway: Option<String>,
        request: &Request<B>,
    ) -> Result<Response, ApiError> {
        let (list, mut records) = match resource {
            Resource::Providers => {
                let cid = parse_cid(key).map_err(unprocessable)?;
                ("Providers", self.providers(gateway, &cid).await?)
            }
            Resource::Peers => {
                let id = parse_peer(key).map_err(unprocessable)?;
                let node = self.cluster.ipfs_node(&id);
                ("Peers", node.into_iter().map(|n| self.record(n)).collect())
            }
            Resource::Names => {
                return records::get(&self.cluster, key, self.scope, request.headers()).await;
            }
            Resource::Unsupported => return Err(not_implemented()),
            Resource::Unknown => {
                return Err(ApiError::bad_request("unknown path; use providers/CID"));
            }
        };
        let filter = RecordFilter::parse(request.uri().query().unwrap_or_default());
        records = records
            .into_iter()
            .filter_map(|r| filter.apply(r))
            .collect();
        records.truncate(RECORDS_MAX);
        list_response(list, &records, accepts_lines(request.headers()))
    }

    /// Returns the nodes that have pinned a block, or the local node if it has the block anyway.
    async fn providers(
        &self,
        gateway: Option<String>,
        cid: &Cid,
    ) -> Result<Vec<PeerRecord>, ApiError> {
        if self.node.denylist().check_cid(cid).is_err() {
            return Ok(vec![]);
        }
        let nodes = match self.cluster.providers(cid).await? {
            Some(nodes) => nodes,
            None if self.node.has_block(*cid).await? => vec![self.node.id().await?],
            None => return Ok(vec![]),
        };
        // The gateway also serves the pins of other members.
        let gateway = gateway.and_then(PeerRecord::gateway);
        let mut records: Vec<_> = nodes.into_iter().map(|node| self.record(node)).collect();
        // Clients use one protocol for each record, so each gateway has its own record.
        let mut gateways = Vec::new();
        for record in &mut records {
            gateways.extend(
                record
                    .addrs
                    .extract_if(.., |address| is_http_address(address)),
            );
        }
        for record in gateways
            .into_iter()
            .filter_map(PeerRecord::gateway)
            .chain(gateway)
        {
            if !records.contains(&record) {
                records.push(record);
            }
        }
        Ok(records)
    }

    fn record(&self, node: NodeInfo) -> PeerRecord {
        PeerRecord::node(node, &self.private_networks)
    }
}

fn unprocessable(error: impl ToString) -> ApiError {
    ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, error.to_string())
}

fn not_implemented() -> ApiError {
    let text = "this router only supports GET for providers/CID and peers/ID, and ipns/NAME";
    ApiError::new(StatusCode::NOT_IMPLEMENTED, text)
}

/// Returns whether the client requested a record on each line.
fn accepts_lines(headers: &HeaderMap) -> bool {
    let accepted = headers.get_all(header::ACCEPT).iter();
    let mut kinds = accepted
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .map(|kind| kind.split(';').next().unwrap_or_default().trim());
    kinds.any(|kind| kind.eq_ignore_ascii_case(JSON_LINES))
}

/// Returns the records as lines, or as an object with the key `list`.
fn list_response(
    list: &'static str,
    records: &[PeerRecord],
    as_lines: bool,
) -> Result<Response, ApiError> {
    let mut response = if as_lines {
        let lines: Result<Vec<_>, _> = records.iter().map(json::to_line).collect();
        let lines = lines.map_err(ApiError::internal)?.concat();
        let content_type = HeaderValue::from_static(JSON_LINES);
        response::typed(StatusCode::OK, content_type, full_body(lines))
    } else {
        response::json(StatusCode::OK, &BTreeMap::from([(list, records)]))
    };
    let headers = response.headers_mut();
    headers.insert(header::VARY, VARY);
    let cache = match records.is_empty() {
        true => CACHE_NOTHING,
        false => CACHE_RECORDS,
    };
    headers.insert(header::CACHE_CONTROL, cache);
    headers.extend(http_date(wall_clock()).map(|date| (header::LAST_MODIFIED, date)));
    Ok(response)
}

/// Formats a time for an HTTP header.
fn http_date(time: Timestamp) -> Option<HeaderValue> {
    let seconds = i64::try_from(time.0 / 1000).ok()?;
    let time = OffsetDateTime::from_unix_timestamp(seconds).ok()?;
    HeaderValue::try_from(time.format(HTTP_DATE).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use ipfs_cluster_tests::stubs::peer;

    use super::*;

    fn headers(accept: &'static str) -> HeaderMap {
        HeaderMap::from_iter([(header::ACCEPT, HeaderValue::from_static(accept))])
    }

    async fn text(records: &[PeerRecord], as_lines: bool) -> (HeaderMap, String) {
        let response = list_response("Peers", records, as_lines).unwrap();
        assert_eq!(response.status(), StatusCode::OK);
        let (head, body) = response.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        (head.headers, String::from_utf8(body.to_vec()).unwrap())
    }

    #[test]
    fn streaming_requires_explicit_accept_header() {
        assert!(accepts_lines(&headers("application/x-ndjson")));
        assert!(accepts_lines(&headers(
            "application/json, Application/X-NDJSON;q=0.9"
        )));
        for other in ["application/json", "*/*", ""] {
            assert!(!accepts_lines(&headers(other)), "{other}");
        }
        assert!(!accepts_lines(&HeaderMap::new()));
    }

    #[tokio::test]
    async fn records_are_listed_as_object_or_lines() {
        let id = peer(1);
        let node = NodeInfo {
            addresses: vec![format!("/ip4/192.0.2.1/tcp/4001/p2p/{id}")],
            id: id.clone(),
        };
        let records = [PeerRecord::node(node, &[])];
        let record = format!(
            r#"{{"Schema":"peer","ID":"{id}","Addrs":["/ip4/192.0.2.1/tcp/4001"],"Protocols":["transport-bitswap"]}}"#
        );
        let (headers, object) = text(&records, false).await;
        assert_eq!(object.trim_end(), format!(r#"{{"Peers":[{record}]}}"#));
        assert_eq!(headers["content-type"], "application/json");
        let cache = headers["cache-control"].to_str().unwrap();
        assert!(cache.starts_with("public, max-age=300,"), "{cache}");
        assert!(headers["vary"].to_str().unwrap().contains("Accept"));
        let (headers, lines) = text(&records, true).await;
        assert_eq!(lines, format!("{record}\n"));
        assert_eq!(headers["content-type"], "application/x-ndjson");
        let (headers, nothing) = text(&[], false).await;
        assert_eq!(nothing.trim_end(), r#"{"Peers":[]}"#);
        assert_eq!(headers["cache-control"], "public, max-age=15");
        assert_eq!(text(&[], true).await.1, "");
    }

    #[test]
    fn private_addresses_are_listed_without_public_ones() {
        let private_networks = ["/ip4/10.0.0.0/ipcidr/8".parse().unwrap()];
        let addrs = |addresses: &[&str]| {
            let node = NodeInfo {
                id: peer(1),
                addresses: addresses.iter().map(ToString::to_string).collect(),
            };
            PeerRecord::node(node, &private_networks).addrs
        };
        let (private, public) = ("/ip4/10.1.2.3/tcp/4001", "/ip4/192.0.2.1/tcp/4001");
        assert_eq!(addrs(&[private, public]), [public]);
        assert_eq!(addrs(&[private]), [private]);
    }

    #[test]
    fn gateway_has_stable_id() {
        let of = |address: &str| PeerRecord::gateway(address.to_owned()).unwrap();
        let record = of("/dns/gw.example/tcp/443/https");
        assert_eq!(record, of("/dns/gw.example/tcp/443/https"));
        assert_ne!(record.id, of("/dns/other.example/tcp/443/https").id);
        assert_eq!(record.protocols, [HTTP_GATEWAY]);
    }

    #[test]
    fn http_date_has_fixed_format() {
        let date = http_date(Timestamp(784_111_777_999)).unwrap();
        assert_eq!(date, "Sun, 06 Nov 1994 08:49:37 GMT");
    }
}
