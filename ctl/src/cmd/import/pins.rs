//! Lists the pins of a Pinning Service API or of an IPFS node.

use futures::TryStreamExt;
use ipfs_cluster_protocol::api::{error::parse_multiaddr, link::ContentLink, time::Time};
use multiaddr::Protocol;
use serde::Deserialize;
use serde_json::{Map, Value};
use tokio::sync::mpsc;

use super::{
    listing::{Listing, Page},
    source::Service,
};
use crate::{
    cmd::{
        bulk::{PinSource, ServicePins},
        list::{Entry, InvalidLine, text_values},
    },
    exit::CommandError,
};

/// Number of pages that wait for the cluster.
const PAGES_MAX: usize = 2;
/// Number of pins of a Kubo node in a page.
const KUBO_PAGE_PINS: usize = 1000;
/// Maximum number of addresses of the old nodes per pin. All peers store them with the pin.
const NODE_ADDRESSES_MAX: usize = 8;

/// API of a [`Service`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ServiceKind {
    PinningService,
    Kubo,
}

/// Returns a source with the pins of a service, and the task that lists them.
pub(super) fn list(
    mut service: Service,
    kind: ServiceKind,
) -> (PinSource, impl Future<Output = ()>) {
    let (sender, pages) = mpsc::channel(PAGES_MAX);
    let listing = async move {
        let listed = match kind {
            ServiceKind::PinningService => list_requests(&mut service, &sender).await,
            ServiceKind::Kubo => list_kubo_pins(&mut service, &sender).await,
        };
        let end = match listed {
            Ok(()) => ServicePins::End,
            Err(e) => ServicePins::Failed(e),
        };
        // Fails if the command has ended.
        let _ = sender.send(end).await;
    };
    (PinSource::Service(pages), listing)
}

type Pages = mpsc::Sender<ServicePins>;

/// Page of a Pinning Service API. Unlike the types of our own API, the fields can be `null`.
#[derive(Debug, Deserialize)]
struct RequestList {
    #[serde(default)]
    count: u64,
    results: Vec<ListedRequest>,
}

#[derive(Debug, Deserialize)]
struct ListedRequest {
    created: Time,
    pin: ListedPin,
    /// Addresses of the nodes that have the content, or fetch it.
    delegates: Option<Vec<String>>,
}

#[derive(Debug, Deserialize)]
struct ListedPin {
    cid: String,
    name: Option<String>,
    origins: Option<Vec<String>>,
    meta: Option<Map<String, Value>>,
}

async fn list_requests(service: &mut Service, pages: &Pages) -> Result<(), CommandError> {
    let (mut listing, mut expected) = (Listing::new(), 0);
    while let Some(query) = listing.next_query() {
        let endpoint = format!("/pins?{query}");
        let list = service.request(async |client| client.get::<RequestList>(&endpoint).await);
        let list = match list.await {
            Ok(list) => list,
            Err(e) if e.error.status() == 400 && listing.reduce_page() => continue,
            Err(e) => return Err(service.describe(&e)),
        };
        // The first page has no condition for the time.
        expected = expected.max(list.count);
        let requests = list.results.into_iter();
        let page = Page {
            count: list.count,
            requests: requests.map(|request| (request.created, request)).collect(),
        };
        let requests = listing.add(page);
        let requests = requests.map_err(|e| CommandError::local("reading the pins", e))?;
        let pins = requests.into_iter().map(ListedRequest::into_entry);
        let pins = pins.collect();
        if pages
            .send(ServicePins::Page { pins, expected })
            .await
            .is_err()
        {
            return Ok(());
        }
    }
    if let Some(time) = listing.crowded_time() {
        let text = format!(
            "the service does not list all pins with the time {time}, because there are too many; \
             import its export as a file"
        );
        let pins = vec![Err(InvalidLine::new("", text))];
        // Fails if the command has ended.
        let _ = pages.send(ServicePins::Page { pins, expected }).await;
    }
    Ok(())
}

impl ListedRequest {
    fn into_entry(self) -> Result<Entry, InvalidLine> {
        let pin = self.pin;
        let link = parse_cid(&pin.cid)?;
        let mut keys = Map::new();
        let metadata = text_values(pin.meta.iter().flatten());
        if !metadata.is_empty() {
            keys.insert("metadata".to_owned(), metadata.into());
        }
        let origins = pin.origins.unwrap_or_default();
        let origins = node_addresses(
            origins
                .into_iter()
                .chain(self.delegates.unwrap_or_default()),
        );
        Ok(Entry::Link(
            link,
            with_name_and_origins(keys, pin.name, &origins),
        ))
    }
}

fn parse_cid(cid: &str) -> Result<ContentLink, InvalidLine> {
    cid.parse().map_err(|e| InvalidLine::new(cid, e))
}

fn with_name_and_origins(
    mut keys: Map<String, Value>,
    name: Option<String>,
    origins: &[String],
) -> Map<String, Value> {
    if let Some(name) = name.filter(|name| !name.is_empty()) {
        keys.insert("name".to_owned(), name.into());
    }
    if !origins.is_empty() {
        keys.insert("origins".to_owned(), origins.into());
    }
    keys
}

/// Returns the addresses of nodes that the cluster can use, the most useful first. A node lists many
/// of one kind in a row, such as those of its containers, so the kinds take turns.
fn node_addresses(addresses: impl Iterator<Item = String>) -> Vec<String> {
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

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct KuboNode {
    addresses: Option<Vec<String>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct KuboPin {
    cid: String,
    name: Option<String>,
}

async fn list_kubo_pins(service: &mut Service, pages: &Pages) -> Result<(), CommandError> {
    let node = service.request(async |client| client.post::<KuboNode>("/id").await);
    let node = node.await.map_err(|e| service.describe(&e))?;
    let origins = node_addresses(node.addresses.unwrap_or_default().into_iter());
    for mode in ["recursive", "direct"] {
        let endpoint = format!("/pin/ls?stream=true&names=true&type={mode}");
        let pins = service.request(async |client| client.post_stream::<KuboPin>(&endpoint).await);
        let pins = pins.await.map_err(|e| service.describe(&e))?;
        let mut chunks = pins.try_chunks(KUBO_PAGE_PINS);
        loop {
            let (chunk, error) = match chunks.try_next().await {
                Ok(None) => break,
                Ok(Some(chunk)) => (chunk, None),
                Err(e) => (e.0, Some(e.1)),
            };
            let pins = chunk.into_iter().map(|pin| {
                let mut keys = Map::new();
                if mode == "direct" {
                    keys.insert("mode".to_owned(), mode.into());
                }
                let keys = with_name_and_origins(keys, pin.name, &origins);
                Ok(Entry::Link(parse_cid(&pin.cid)?, keys))
            });
            let pins = pins.collect();
            let expected = 0;
            if pages
                .send(ServicePins::Page { pins, expected })
                .await
                .is_err()
            {
                return Ok(());
            }
            if let Some(e) = error {
                return Err(service.describe(&e.into()));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const CID: &str = "QmazuPJPW7GJSLGnJgVTNFUyEXRVng9tk5SF9AHJdyXWmi";
    const PEER: &str = "12D3KooWJUSc6kjcpkjZ9AkCkQZfiCQgSR65uVY6UaHRWBAvqTyA";

    fn keys(request: &str) -> String {
        let request: ListedRequest = serde_json::from_str(request).unwrap();
        match request.into_entry() {
            Ok(Entry::Link(_, keys)) => Value::Object(keys).to_string(),
            other => format!("{other:?}"),
        }
    }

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

    #[test]
    fn request_becomes_pin_with_origins() {
        let address = |text: &str| format!("{text}/p2p/{PEER}");
        let (local, public) = (
            address("/ip4/127.0.0.1/tcp/1"),
            address("/ip4/192.0.2.1/tcp/1"),
        );
        let full = format!(
            r#"{{"requestid":"1","status":"pinned","created":"2026-01-02T03:04:05Z","pin":{{"cid":"{CID}","name":"n","origins":["{local}","/ip4/192.0.2.1/tcp/1"],"meta":{{"a":"b"}}}},"delegates":["{public}","nonsense"],"info":{{}}}}"#
        );
        let expected =
            format!(r#"{{"metadata":{{"a":"b"}},"name":"n","origins":["{public}","{local}"]}}"#);
        assert_eq!(keys(&full), expected);
        let bare = format!(
            r#"{{"created":null,"pin":{{"cid":"{CID}","name":null,"origins":null,"meta":null}}}}"#
        );
        assert_eq!(keys(&bare), "{}");
        assert!(keys(r#"{"created":null,"pin":{"cid":"abc"}}"#).contains("invalid cid"));
    }
}
