//! Lists the pins of a Pinning Service API.

use ipfs_cluster_protocol::{
    api::{link::ContentLink, time::Time},
    units::format_count,
};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::{
    account::LeftOut,
    addresses::node_addresses,
    intake::Intake,
    listing::{Listing, Page},
    source::Service,
};
use crate::{
    cmd::list::{Entry, InvalidLine, text_values},
    exit::CommandError,
    output::units::counted,
};

/// Value of `info.source` in the requests of Go IPFS Cluster and of this program.
const CLUSTER_SOURCE: &str = "IPFS cluster API";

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
    #[serde(default)]
    info: Value,
}

#[derive(Debug, Deserialize)]
struct ListedPin {
    cid: String,
    name: Option<String>,
    origins: Option<Vec<String>>,
    meta: Option<Map<String, Value>>,
}

/// Lists the requests of a service, and compares them with its `count`.
pub(super) async fn list_requests(
    service: &mut Service,
    intake: &mut Intake<'_>,
) -> Result<(), CommandError> {
    let (mut listing, mut count, mut is_cluster) = (Listing::new(), 0, false);
    let before = intake.listed;
    while let Some(query) = listing.next_query() {
        let endpoint = format!("/pins?{query}");
        let list = service.request(async |client| client.get::<RequestList>(&endpoint).await);
        let list = match list.await {
            Ok(list) => list,
            Err(e) if e.error.status() == 400 && listing.reduce_page() => continue,
            Err(e) if e.error.status() == 400 && listing.return_to_first_page() => continue,
            Err(e) => return Err(service.describe(&e)),
        };
        // The first page has no condition for the time.
        count = count.max(list.count);
        intake.expected = before.saturating_add(count);
        is_cluster |= (list.results.iter()).any(|found| found.info["source"] == CLUSTER_SOURCE);
        let requests = list.results.into_iter();
        let page = Page {
            count: list.count,
            requests: requests.map(|request| (request.created, request)).collect(),
        };
        let requests = listing.add(page);
        let requests = requests.map_err(|e| CommandError::local("reading the pins", e))?;
        let entries = requests.into_iter().map(|found| (0, found.into_entry()));
        intake.take(entries).await;
    }
    let (name, listed) = (service.name(), intake.listed - before);
    let (unread, export) = (
        count.saturating_sub(listed),
        "import an export of the service",
    );
    if is_cluster || listed == 0 && is_go_cluster(service).await {
        let problem =
            format!("{name} is the Pinning Service API of a cluster, which can omit pins");
        let next = "import from the REST API of that cluster, by default on port 9094";
        intake.account.add_gap(unread, problem, next);
    } else if let Some(time) = listing.crowded_time() {
        let problem = format!("{name} has more pins with the time {time} than it lists");
        intake.account.add_gap(unread, problem, export);
    } else if unread > 0 {
        let [count, listed] = [count, listed].map(format_count);
        let problem = format!("{name} counts {count} pins, but lists {listed}");
        let next = format!("repeat the command while the pins do not change, or {export}");
        intake.account.add_gap(unread, problem, next);
    } else if listing.rests_on_count && !service.has_paging_note {
        let pins = counted(listed, "pin");
        eprintln!("note: {name} cannot list further pages; check that the account has {pins}");
        service.has_paging_note = true;
    }
    if let failed @ 1.. = count_failed(service).await {
        *intake.account.left_out.entry(LeftOut::Failed).or_default() += failed;
    }
    Ok(())
}

/// Returns the number of failed requests, or 0 if the service cannot select them.
async fn count_failed(service: &Service) -> u64 {
    let list = service
        .client()
        .get::<Value>("/pins?status=failed&limit=1000");
    let list = list.await.unwrap_or_default();
    let results = list["results"].as_array().map_or(&[][..], Vec::as_slice);
    match !results.is_empty() && results.iter().all(|found| found["status"] == "failed") {
        true => list["count"]
            .as_u64()
            .unwrap_or(0)
            .clamp(results.len() as u64, u32::MAX.into()),
        false => 0,
    }
}

/// Recognizes Go IPFS Cluster by an error message, because an empty list has no `info`.
async fn is_go_cluster(service: &Service) -> bool {
    let response = service.client().get::<Value>("/pins/not-a-cid").await;
    response.is_err_and(|e| e.to_string().contains("error decoding requestID"))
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

pub(super) fn parse_cid(cid: &str) -> Result<ContentLink, InvalidLine> {
    cid.parse().map_err(|e| InvalidLine::new(cid, e))
}

pub(super) fn with_name_and_origins(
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
