//! Requests and responses of the Pinning Service API 1.0.0.
//!
//! The parsers also accept the requests that clients of Go IPFS Cluster send.

use std::{collections::BTreeMap, str::FromStr};

use ipfs_cluster_core::{
    id::Cid,
    limits::{NAME_CHARS_MAX, ORIGINS_MAX, PINS_CIDS_MAX},
    request::{PinRequestId, PinRequestKey},
};
use serde::{Deserialize, Serialize};

use super::{
    copies::CopiesGoal,
    error::{CidError, MultiaddrError, parse_cid, parse_multiaddr, truncate_for_error},
    query::Query,
    status::TrackerStatus,
    tally::{CopyState, Holder, Tally},
    time::{Time, TimeError},
};

/// Maximum number of requests in a response.
const REQUESTS_LISTED_MAX: usize = 1000;
/// Default number of requests in a response.
const DEFAULT_LIMIT: usize = 10;

/// Status of a pin request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RequestStatus {
    /// The request waits for a worker.
    Queued,
    /// The IPFS nodes fetch the content, or try again after an error.
    Pinning,
    /// Enough peers have pinned the content.
    Pinned,
    /// The service gave up. Clients then create another request. A cluster never gives up, so only
    /// other services use this status.
    Failed,
}

impl RequestStatus {
    /// Statuses in the order of their progress.
    pub const ALL: [Self; 4] = [Self::Queued, Self::Pinning, Self::Pinned, Self::Failed];

    /// Returns the status of a pin that all of its peers must store, or `None` without such a peer.
    pub fn from_peers(peers: impl IntoIterator<Item = TrackerStatus>) -> Option<Self> {
        Self::from_statuses(peers, None)
    }

    /// Returns the status of a pin that needs a number of copies, or `None` if no peer must store
    /// the content.
    pub fn from_copies(
        peers: impl IntoIterator<Item = TrackerStatus>,
        minimum: u32,
    ) -> Option<Self> {
        Self::from_statuses(peers, Some(minimum.max(1)))
    }

    fn from_statuses(
        peers: impl IntoIterator<Item = TrackerStatus>,
        minimum: Option<u32>,
    ) -> Option<Self> {
        let holders = peers
            .into_iter()
            .filter(|status| Holder::of(*status).is_some());
        let tally = Tally::of_statuses(minimum, holders);
        let goal = minimum.map_or(CopiesGoal::All, |_| CopiesGoal::Minimum);
        match () {
            () if tally.holders.is_empty() => None,
            () if tally.copies() >= tally.required(goal) => Some(Self::Pinned),
            () if tally.count(|holder| holder.copy == CopyState::Queued) > 0 => Some(Self::Queued),
            () => Some(Self::Pinning),
        }
    }
}

impl FromStr for RequestStatus {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        match text {
            "queued" => Ok(Self::Queued),
            "pinning" => Ok(Self::Pinning),
            "pinned" => Ok(Self::Pinned),
            "failed" => Ok(Self::Failed),
            _ => Err(()),
        }
    }
}

/// Requested pin, called `Pin` in the specification.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestedPin {
    /// Root CID.
    pub cid: Cid,
    /// Name from the client.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Multiaddresses of nodes that have the content.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub origins: Vec<String>,
    /// Metadata from the client.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub meta: BTreeMap<String, String>,
}

/// Error of an invalid request body. The messages are those of Go IPFS Cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestedPinError {
    /// Invalid JSON object.
    #[error("{0}")]
    Json(String),
    /// Empty or truncated body.
    #[error("{0}")]
    End(&'static str),
    /// Missing CID.
    #[error("cid is missing")]
    NoCid,
    /// Invalid CID.
    #[error(transparent)]
    Cid(#[from] CidError),
    /// Name is too long.
    #[error("pin name is over {NAME_CHARS_MAX} chars")]
    Name,
    /// Invalid multiaddress.
    #[error(transparent)]
    Origin(#[from] MultiaddrError),
    /// Too many origins.
    #[error("more than {ORIGINS_MAX} origins")]
    Origins,
}

impl RequestedPin {
    /// Parses a request body. Unknown keys are ignored, and `null` is the default value.
    pub fn parse(body: &[u8]) -> Result<Self, RequestedPinError> {
        #[derive(Deserialize)]
        struct Raw {
            cid: Option<String>,
            name: Option<String>,
            origins: Option<Vec<String>>,
            meta: Option<BTreeMap<String, String>>,
        }
        if body.trim_ascii().is_empty() {
            return Err(RequestedPinError::End("EOF"));
        }
        let raw: Raw = serde_json::from_slice(body).map_err(|e| {
            if e.is_eof() {
                RequestedPinError::End("unexpected EOF")
            } else {
                RequestedPinError::Json(e.to_string())
            }
        })?;
        let cid = raw
            .cid
            .filter(|c| !c.is_empty())
            .ok_or(RequestedPinError::NoCid)?;
        let wanted = Self {
            cid: parse_cid(&cid)?,
            name: raw.name.unwrap_or_default(),
            origins: raw.origins.unwrap_or_default(),
            meta: raw.meta.unwrap_or_default(),
        };
        if wanted.name.chars().count() > NAME_CHARS_MAX {
            return Err(RequestedPinError::Name);
        }
        if wanted.origins.len() > ORIGINS_MAX {
            return Err(RequestedPinError::Origins);
        }
        for text in &wanted.origins {
            parse_multiaddr(text)?;
        }
        Ok(wanted)
    }
}

/// Pin request and its status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinStatus {
    /// ID of the request.
    pub requestid: String,
    /// Status of the request.
    pub status: RequestStatus,
    /// Time at which the cluster accepted the request.
    pub created: Time,
    /// Requested pin.
    pub pin: RequestedPin,
    /// Multiaddresses of the IPFS nodes that fetch the content. Nodes with the content can connect
    /// to them.
    pub delegates: Vec<String>,
    /// Further information.
    pub info: BTreeMap<String, String>,
}

/// List of pin requests, newest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinResults {
    /// Number of all matching requests.
    pub count: u64,
    /// Requests within the limit.
    pub results: Vec<PinStatus>,
}

/// Body of an error response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorResponse {
    /// Description of the error.
    pub error: ErrorReason,
}

/// Description of an error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorReason {
    /// Error message.
    pub reason: String,
    /// Further information.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub details: String,
}

/// Parses a request ID. Clients of Go IPFS Cluster use CIDs as request IDs.
pub fn parse_request_key(text: &str) -> Result<PinRequestKey, CidError> {
    match text.parse::<PinRequestId>() {
        Ok(id) => Ok(PinRequestKey::Id(id)),
        Err(_) => parse_cid(text).map(PinRequestKey::Cid),
    }
}

/// Comparison of names.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum NameMatch {
    /// Equal names.
    #[default]
    Exact,
    /// Equal names, ignoring case.
    IExact,
    /// Names that contain the text.
    Partial,
    /// Names that contain the text, ignoring case.
    IPartial,
}

impl NameMatch {
    /// Returns whether a name matches a text.
    #[must_use]
    pub fn matches(self, name: &str, text: &str) -> bool {
        match self {
            Self::Exact => name == text,
            Self::IExact => name.to_lowercase() == text.to_lowercase(),
            Self::Partial => name.contains(text),
            Self::IPartial => name.to_lowercase().contains(&text.to_lowercase()),
        }
    }
}

/// Filter for a list of requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestFilter {
    /// CIDs. Empty: all.
    pub cids: Vec<Cid>,
    /// Name. Empty: all.
    pub name: String,
    /// Comparison of names.
    pub name_match: NameMatch,
    /// Statuses. Empty: all.
    pub statuses: Vec<RequestStatus>,
    /// Latest time of the request.
    pub before: Option<Time>,
    /// Earliest time of the request.
    pub after: Option<Time>,
    /// Required metadata.
    pub meta: BTreeMap<String, String>,
    /// Maximum number of results.
    pub limit: usize,
}

/// Error of an invalid query. The messages are those of Go IPFS Cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestFilterError {
    /// Invalid CID.
    #[error("error decoding cid {0}: {1}")]
    Cid(String, CidError),
    /// Too many CIDs.
    #[error("error decoding 'cid' query param: more than {PINS_CIDS_MAX}")]
    Cids,
    /// Name is too long.
    #[error("error in 'name' query param: longer than {NAME_CHARS_MAX} chars")]
    Name,
    /// Only unknown statuses.
    #[error("error decoding 'status' query param: no valid filter")]
    Status,
    /// Invalid RFC 3339 time.
    #[error("error decoding '{0}' query param: {1}: {2}")]
    Time(&'static str, String, TimeError),
    /// Invalid number.
    #[error(
        "error parsing 'limit' query param: {0}: must be a number from 0 to {REQUESTS_LISTED_MAX}"
    )]
    Limit(String),
    /// Invalid JSON object.
    #[error("error unmarshalling 'meta' query param: {0}: {1}")]
    Meta(String, String),
}

impl RequestFilter {
    /// Parses a query.
    ///
    /// Like Go IPFS Cluster, the parser replaces unknown values of `match` with `exact`. It ignores
    /// unknown statuses if at least one is known. Without a status, only `pinned` matches.
    pub fn from_query(query: &Query) -> Result<Self, RequestFilterError> {
        let name = query.get("name").to_owned();
        if name.chars().count() > NAME_CHARS_MAX {
            return Err(RequestFilterError::Name);
        }
        Ok(Self {
            cids: cids(query)?,
            name,
            name_match: match query.get("match") {
                "iexact" => NameMatch::IExact,
                "partial" => NameMatch::Partial,
                "ipartial" => NameMatch::IPartial,
                _ => NameMatch::Exact,
            },
            statuses: statuses(query)?,
            before: time(query, "before")?,
            after: time(query, "after")?,
            meta: meta(query)?,
            limit: match query.get("limit") {
                "" => DEFAULT_LIMIT,
                text => text
                    .parse()
                    .ok()
                    .filter(|n| *n <= REQUESTS_LISTED_MAX)
                    .ok_or_else(|| RequestFilterError::Limit(truncate_for_error(text)))?,
            },
        })
    }

    /// Returns whether the name, time and metadata of a request match.
    #[must_use]
    pub fn matches(&self, name: &str, created: Time, meta: &BTreeMap<String, String>) -> bool {
        (self.name.is_empty() || self.name_match.matches(name, &self.name))
            && self.before.is_none_or(|t| created < t)
            && self.after.is_none_or(|t| created > t)
            && self.meta.iter().all(|(k, v)| meta.get(k) == Some(v))
    }

    /// Returns whether the status of a request matches. `None` never matches.
    #[must_use]
    pub fn matches_status(&self, status: Option<RequestStatus>) -> bool {
        status.is_some_and(|s| self.statuses.is_empty() || self.statuses.contains(&s))
    }
}

/// Parses metadata: a JSON object, or `meta[key]` from clients that are generated from the
/// specification.
fn meta(query: &Query) -> Result<BTreeMap<String, String>, RequestFilterError> {
    let mut wanted: BTreeMap<String, String> = match query.get("meta") {
        "" => BTreeMap::new(),
        text => serde_json::from_str(text)
            .map_err(|e| RequestFilterError::Meta(truncate_for_error(text), e.to_string()))?,
    };
    for (key, value) in query.pairs() {
        let key = key.strip_prefix("meta[").and_then(|k| k.strip_suffix(']'));
        if let Some(key) = key {
            wanted.insert(key.to_owned(), value.to_owned());
        }
    }
    Ok(wanted)
}

fn cids(query: &Query) -> Result<Vec<Cid>, RequestFilterError> {
    let texts = query.get_all("cid").flat_map(|list| list.split(','));
    let mut cids = Vec::new();
    for text in texts.filter(|text| !text.is_empty()) {
        if cids.len() == PINS_CIDS_MAX {
            return Err(RequestFilterError::Cids);
        }
        cids.push(
            parse_cid(text).map_err(|e| RequestFilterError::Cid(truncate_for_error(text), e))?,
        );
    }
    cids.sort_unstable();
    cids.dedup();
    Ok(cids)
}

fn statuses(query: &Query) -> Result<Vec<RequestStatus>, RequestFilterError> {
    let texts: Vec<&str> = query
        .get_all("status")
        .flat_map(|list| list.split(','))
        .map(str::trim)
        .filter(|text| !text.is_empty())
        .collect();
    if texts.is_empty() {
        return Ok(vec![RequestStatus::Pinned]);
    }
    let mut known: Vec<RequestStatus> = texts.iter().filter_map(|text| text.parse().ok()).collect();
    known.sort_unstable();
    known.dedup();
    if known.is_empty() {
        return Err(RequestFilterError::Status);
    }
    Ok(known)
}

fn time(query: &Query, key: &'static str) -> Result<Option<Time>, RequestFilterError> {
    match query.get(key) {
        "" => Ok(None),
        text => match text.parse() {
            Ok(time) => Ok(Some(time)),
            Err(e) => Err(RequestFilterError::Time(key, truncate_for_error(text), e)),
        },
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const CID: &str = "QmdfTbBqBPQ7VNxZEYEj14VmRuZBkqFbiwReogJgS1zR1n";

    fn refused(body: &str) -> String {
        RequestedPin::parse(body.as_bytes())
            .unwrap_err()
            .to_string()
    }

    #[test]
    fn pin_bodies_are_parsed_and_validated() {
        let full = format!(
            r#"{{"cid":"{CID}","name":"n","origins":["/ip4/1.2.3.4/tcp/1"],"meta":{{"a":"b"}},"zzz":1}}"#
        );
        let wanted = RequestedPin::parse(full.as_bytes()).unwrap();
        assert_eq!((wanted.name.as_str(), wanted.origins.len()), ("n", 1));
        let bare = format!(r#"{{"cid":"{CID}","name":null,"origins":null,"meta":null}}"#);
        assert!(RequestedPin::parse(bare.as_bytes()).is_ok());
        assert_eq!(refused("{"), "unexpected EOF");
        assert_eq!(refused(""), "EOF");
        assert_eq!(refused("{}"), "cid is missing");
        assert_eq!(
            refused(r#"{"cid":"abc"}"#),
            "invalid cid: selected encoding not supported"
        );
        let long = format!(r#"{{"cid":"{CID}","name":"{}"}}"#, "n".repeat(256));
        assert_eq!(refused(&long), "pin name is over 255 chars");
        let odd = format!(r#"{{"cid":"{CID}","origins":["foo"]}}"#);
        assert_eq!(
            refused(&odd),
            r#"failed to parse multiaddr "foo": must begin with /"#
        );
    }

    #[test]
    fn request_is_pinned_with_enough_copies() {
        use RequestStatus::{Pinned, Pinning, Queued};
        use TrackerStatus as T;
        for (peers, minimum, status) in [
            (vec![T::Pinned, T::Remote], 1, Some(Pinned)),
            (vec![T::Pinned, T::Pinned, T::ClusterError], 2, Some(Pinned)),
            (
                vec![T::Pinned, T::Pinned, T::ClusterError],
                3,
                Some(Pinning),
            ),
            (vec![T::Pinned, T::Pinning], 1, Some(Pinned)),
            (vec![T::Pinned, T::Pinning], 2, Some(Pinning)),
            (vec![T::PinQueued, T::Pinning], 2, Some(Queued)),
            (vec![T::PinError, T::ClusterError], 1, Some(Pinning)),
            (vec![T::UnexpectedlyUnpinned], 1, Some(Pinning)),
            (vec![T::Pinned], 2, Some(Pinning)),
            (vec![T::Remote, T::Sharded], 0, None),
        ] {
            let found = RequestStatus::from_copies(peers.clone(), minimum);
            assert_eq!(found, status, "{peers:?} {minimum}");
        }
        let of_all = |peers: [T; 2]| RequestStatus::from_peers(peers);
        assert_eq!(of_all([T::Pinned, T::Remote]), Some(Pinned));
        assert_eq!(of_all([T::Pinned, T::ClusterError]), Some(Pinning));
    }

    #[test]
    fn list_queries_are_parsed_and_validated() {
        let read =
            |text: &str| RequestFilter::from_query(&Query::parse(text)).map_err(|e| e.to_string());
        let filter = read("status=queued,foo&name=X&match=ipartial&limit=0").unwrap();
        assert_eq!(
            (filter.statuses, filter.limit),
            (vec![RequestStatus::Queued], 0)
        );
        let default = read("").unwrap();
        assert_eq!(default.limit, 10);
        assert_eq!(default.statuses, [RequestStatus::Pinned]);
        for text in ["meta=%7B%22a%22%3A%22b%22%7D", "meta%5Ba%5D=b"] {
            assert_eq!(read(text).unwrap().meta["a"], "b", "{text}");
        }
        assert!(read("status=foo").unwrap_err().ends_with("no valid filter"));
        assert!(read("limit=1001").is_err() && read("limit=-1").is_err());
        assert!(
            read("meta=x")
                .unwrap_err()
                .contains("'meta' query param: x")
        );
        assert!(
            read("before=x")
                .unwrap_err()
                .contains("'before' query param: x")
        );
        assert!(
            read("cid=abc")
                .unwrap_err()
                .starts_with("error decoding cid abc: ")
        );
    }

    proptest! {
        #[test]
        fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..99), text in ".{0,60}") {
            let _ = (RequestedPin::parse(&bytes), RequestedPin::parse(text.as_bytes()), parse_request_key(&text));
            for key in ["cid", "name", "status", "before", "limit", "meta"] {
                let mut query = Query::default();
                query.push(key, &text);
                let _ = RequestFilter::from_query(&query);
            }
        }
    }
}
