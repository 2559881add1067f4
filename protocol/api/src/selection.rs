//! Selection and paging of the lists `GET /pins` and `GET /allocations`.
//!
//! A cursor contains a position in the index that serves the list, and a hash of the conditions.
//! The server keeps nothing between two pages, and any peer can continue a list.

use std::collections::BTreeMap;

use ipfs_cluster_core::{id::PeerId, pin::PinSpec, stable_hash::StableHasher};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    error::{PeerIdError, parse_peer},
    overview::{ReplicaClass, ReplicaClassError},
    pin::Pin,
    pinning_service::NameMatch,
    query::{Query, QueryError},
    status::GlobalPinInfo,
};

/// Header of each response to a selection: the cursor of the next page, or an empty value after the
/// last page. Servers that ignore the conditions do not send it.
pub const CURSOR_HEADER: &str = "x-cluster-cursor";
/// Maximum number of pins in a page.
pub const PAGE_LIMIT_MAX: usize = 1000;

/// Prefix of the parameters with metadata.
const META_PREFIX: &str = "meta-";
/// Parameters that select and order pins, except metadata.
const CONDITIONS: [&str; 8] = [
    "cid-prefix",
    "order",
    "name",
    "name-prefix",
    "name-contains",
    "peer",
    "replicas",
    "failing",
];
/// Parameters that change the form of a list.
const FORM: [&str; 3] = ["limit", "cursor", "details"];
/// Older parameters that select pins.
const FILTERS: [&str; 3] = ["filter", "local", "requests"];

/// Error of an invalid selection.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SelectionError {
    /// Invalid number of pins.
    #[error("parameter limit invalid: use a number from 1 to {PAGE_LIMIT_MAX}")]
    Limit,
    /// Damaged cursor, or cursor of another list.
    #[error("parameter cursor invalid: the cursor belongs to a list with other conditions")]
    Cursor,
    /// Invalid peer ID.
    #[error("parameter peer invalid: {0}")]
    Peer(#[from] PeerIdError),
    /// Unknown class.
    #[error("parameter replicas invalid: {0}")]
    Class(#[from] ReplicaClassError),
    /// Invalid value of another parameter.
    #[error(transparent)]
    Value(#[from] QueryError),
    /// Older parameter that other conditions exclude.
    #[error("parameter {0} invalid: the parameter cannot be combined with a selection")]
    Combined(&'static str),
}

/// Conditions of a list of pins. All of them must apply.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PinConditions {
    /// Exact name.
    pub name: Option<String>,
    /// First characters of the name.
    pub name_prefix: Option<String>,
    /// Any part of the name, in upper or lower case.
    pub name_contains: Option<String>,
    /// Metadata that the pin contains.
    pub metadata: BTreeMap<String, String>,
    /// Peer that should hold the pin.
    pub peer: Option<PeerId>,
    /// Class of the pin.
    pub replicas: Option<ReplicaClass>,
    /// Whether the last attempt for the pin must have failed on a peer.
    pub failing: bool,
}

impl PinConditions {
    /// Parses the conditions of a query. Empty values are ignored.
    pub fn from_query(query: &Query) -> Result<Self, SelectionError> {
        let text = |key| match query.get(key) {
            "" => None,
            text => Some(text.to_owned()),
        };
        let metadata = query.pairs().filter_map(|(key, value)| {
            let key = key.strip_prefix(META_PREFIX)?;
            (!key.is_empty()).then(|| (key.to_owned(), value.to_owned()))
        });
        Ok(Self {
            name: text("name"),
            name_prefix: text("name-prefix"),
            name_contains: text("name-contains"),
            metadata: metadata.collect(),
            peer: text("peer").map(|peer| parse_peer(&peer)).transpose()?,
            replicas: text("replicas").map(|class| class.parse()).transpose()?,
            failing: query.bool("failing", false)?,
        })
    }

    /// Adds the conditions to a query.
    pub fn add_to(&self, query: &mut Query) {
        if let Some(name) = &self.name {
            query.push("name", name);
        }
        if let Some(prefix) = &self.name_prefix {
            query.push("name-prefix", prefix);
        }
        if let Some(part) = &self.name_contains {
            query.push("name-contains", part);
        }
        for (key, value) in &self.metadata {
            query.push(format!("{META_PREFIX}{key}"), value);
        }
        if let Some(peer) = &self.peer {
            query.push("peer", peer);
        }
        if let Some(class) = self.replicas {
            query.push("replicas", class);
        }
        if self.failing {
            query.push("failing", true);
        }
    }

    /// Returns whether a name matches.
    #[must_use]
    pub fn matches_name(&self, name: &str) -> bool {
        self.name.as_deref().is_none_or(|wanted| name == wanted)
            && self
                .name_prefix
                .as_deref()
                .is_none_or(|prefix| name.starts_with(prefix))
            && self
                .name_contains
                .as_deref()
                .is_none_or(|part| NameMatch::IPartial.matches(name, part))
    }

    /// Returns whether the name of a pin matches. Only an exact name also finds a further one, which lists do not show.
    #[must_use]
    pub fn matches_name_of(&self, spec: &PinSpec) -> bool {
        let further = self.name.as_deref().filter(|name| spec.has_name(name));
        self.matches_name(further.unwrap_or(&spec.name))
    }

    /// Returns whether the metadata of a pin matches.
    #[must_use]
    pub fn matches_metadata(&self, metadata: &BTreeMap<String, String>) -> bool {
        let mut wanted = self.metadata.iter();
        wanted.all(|(key, value)| metadata.get(key) == Some(value))
    }
}

/// Status of a pin in a list, with details on request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ListedPin {
    /// Status on the peers.
    #[serde(flatten)]
    pub info: GlobalPinInfo,
    /// Details, if the client requests them.
    #[serde(flatten)]
    pub details: Option<PinDetails>,
}

/// Details of a pin in a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PinDetails {
    /// Class of the pin. `null` if the contacted peer has not counted it yet.
    pub class: Option<ReplicaClass>,
    /// Total size of the blocks in bytes, or 0 if unknown.
    pub size: u64,
    /// First tenant that keeps the pin. Only the operator sees it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub owner: Option<PinOwner>,
    /// Number of the version, if the pin has the name of its folder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub version: Option<u64>,
}

/// Pin with its size.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[doc(hidden)]
#[non_exhaustive]
pub struct SizedPin {
    /// Options and holders.
    #[serde(flatten)]
    pub pin: Pin,
    /// Total size of the blocks in bytes, or 0 if unknown. Only present if the client requests details.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
}

impl SizedPin {
    /// Converts a stored pin.
    #[must_use]
    pub fn new(pin: &ipfs_cluster_core::pin::Pin, details: bool) -> Self {
        Self {
            pin: Pin::from(pin),
            size: details.then_some(pin.spec.size),
        }
    }
}

/// Tenant that keeps a pin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[doc(hidden)]
pub struct PinOwner {
    /// Name of the tenant.
    pub tenant: String,
    /// Name of its pin, site or folder.
    pub name: String,
}

/// Returns whether a query contains a parameter that servers without selection ignore.
#[must_use]
pub fn is_selection(query: &Query) -> bool {
    let is_new = |key: &str| {
        CONDITIONS.contains(&key) || FORM.contains(&key) || key.starts_with(META_PREFIX)
    };
    query.pairs().any(|(key, _)| is_new(key))
}

/// Requested page of a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PageRequest {
    /// Maximum number of pins.
    pub limit: usize,
    /// Position in the index at which the page starts. `None` at the start of the list.
    pub position: Option<Vec<u8>>,
    /// Hash of the conditions.
    conditions: [u8; 4],
}

impl PageRequest {
    /// Parses the parameters `limit` and `cursor`. Returns `None` if the query has neither.
    pub fn from_query(query: &Query) -> Result<Option<Self>, SelectionError> {
        let (limit, cursor) = (query.get("limit"), query.get("cursor"));
        if limit.is_empty() && cursor.is_empty() {
            return Ok(None);
        }
        let limit = match limit {
            "" => PAGE_LIMIT_MAX,
            text => text.parse().map_err(|_| SelectionError::Limit)?,
        };
        if !(1..=PAGE_LIMIT_MAX).contains(&limit) {
            return Err(SelectionError::Limit);
        }
        let conditions = hash_conditions(query);
        let position = match cursor {
            "" => None,
            text => {
                let bytes = multibase::Base::Base64Url.decode(text);
                let bytes = bytes.map_err(|_| SelectionError::Cursor)?;
                let position = bytes.strip_prefix(&conditions);
                Some(position.ok_or(SelectionError::Cursor)?.to_vec())
            }
        };
        Ok(Some(Self {
            limit,
            position,
            conditions,
        }))
    }

    /// Returns the cursor of a page that starts at a position.
    #[must_use]
    pub fn cursor(&self, position: &[u8]) -> String {
        multibase::Base::Base64Url.encode([self.conditions.as_slice(), position].concat())
    }
}

/// Returns a hash of the parameters that select pins, in any order.
fn hash_conditions(query: &Query) -> [u8; 4] {
    let is_condition = |key: &str| {
        CONDITIONS.contains(&key) || FILTERS.contains(&key) || key.starts_with(META_PREFIX)
    };
    let pairs = query.pairs().filter(|(key, _)| is_condition(key));
    let is_set = |key: &str, value: &str| !value.is_empty() || key.starts_with(META_PREFIX);
    let mut pairs: Vec<_> = pairs.filter(|(key, value)| is_set(key, value)).collect();
    pairs.sort_unstable();
    let mut hasher = StableHasher::new(0);
    for (key, value) in pairs {
        hasher.write(key.as_bytes());
        hasher.write(value.as_bytes());
    }
    let [a, b, c, d, ..] = hasher.finish().to_be_bytes();
    [a, b, c, d]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PEER: &str = "12D3KooWMeLtjJkrx2SsM5wmWPkJ9acpT6VeG6rti56XnQDrSgdp";

    fn page(query: &str) -> Result<Option<PageRequest>, SelectionError> {
        PageRequest::from_query(&Query::parse(query))
    }

    #[test]
    fn selection_round_trips_through_query() {
        let selection = PinConditions {
            name: Some("a b".into()),
            name_prefix: Some("a".into()),
            name_contains: Some("B".into()),
            metadata: BTreeMap::from([("k&".into(), "v=".into())]),
            peer: PEER.parse().ok(),
            replicas: Some(ReplicaClass::Unavailable),
            failing: true,
        };
        let mut query = Query::default();
        selection.add_to(&mut query);
        let query = Query::parse(&query.to_string());
        assert_eq!(PinConditions::from_query(&query), Ok(selection));
        assert!(is_selection(&query));
        assert!(!is_selection(&Query::parse("filter=pinned&local=true")));
    }

    #[test]
    fn invalid_values_are_rejected() {
        let select = |text: &str| PinConditions::from_query(&Query::parse(text)).unwrap_err();
        assert!(
            select("replicas=lost")
                .to_string()
                .contains("replicas invalid")
        );
        assert!(select("peer=x").to_string().contains("peer invalid"));
        assert_eq!(select("failing=x").to_string(), "parameter failing invalid");
        for limit in ["0", "1001", "-1", "x"] {
            assert_eq!(page(&format!("limit={limit}")), Err(SelectionError::Limit));
        }
    }

    #[test]
    fn cursor_is_bound_to_the_conditions() {
        assert_eq!(page("name=a"), Ok(None));
        let first = page("name=a&limit=2&filter=pinned").unwrap().unwrap();
        assert_eq!((first.limit, first.position.as_deref()), (2, None));
        let cursor = first.cursor(&[1, 2, 3]);
        let next = page(&format!("cursor={cursor}&filter=pinned&name=a&limit=7")).unwrap();
        assert_eq!(next.unwrap().position, Some(vec![1, 2, 3]));
        for other in ["name=b&filter=pinned", "name=a", ""] {
            let error = page(&format!("cursor={cursor}&{other}")).unwrap_err();
            assert_eq!(error, SelectionError::Cursor, "{other}");
        }
    }

    proptest! {
        #[test]
        fn garbage_never_panics(text in ".{0,60}") {
            let _ = page(&format!("cursor={text}"));
            for key in CONDITIONS {
                let _ = PinConditions::from_query(&Query::parse(&format!("{key}={text}")));
            }
        }
    }
}
