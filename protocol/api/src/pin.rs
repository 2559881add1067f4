//! Pins in the API, and the pin options in the query of a request.
//!
//! [`Pin`] is a line of `GET /allocations` and of a state export. [`PinOptions`] contains the
//! options of a request, before the cluster adds its defaults.

use std::collections::BTreeMap;

use ipfs_cluster_core::{
    id::{Cid, PeerId},
    other_names::without_names,
    pin::{self, OptionTexts, PinMode, PinSpec, PinType, Replication, ReplicationError, SpecError},
    placement::{MAX_SIZE_KEY, OptionError, PlacementOptions, RULES_KEY},
    time::{Timestamp, millis},
};
use multiaddr::Protocol;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    claim::PinClaims,
    error::{CidError, MultiaddrError, parse_cid, parse_multiaddr, truncate_for_error},
    json,
    origin::gateway_multiaddr,
    query::{Query, QueryError},
    time::{self, DurationError, Time, TimeError},
};

/// Pin in the state of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Pin {
    /// Minimum number of copies. -1: all peers.
    #[serde(default, deserialize_with = "json::null_as_default")]
    pub replication_factor_min: i32,
    /// Maximum number of copies. -1: all peers.
    #[serde(default, deserialize_with = "json::null_as_default")]
    pub replication_factor_max: i32,
    /// Name from the client.
    #[serde(default, deserialize_with = "json::null_as_default")]
    pub name: String,
    /// `recursive` or `direct`.
    #[serde(default, deserialize_with = "json::lenient_mode")]
    pub mode: PinMode,
    /// Maximum size of a shard in bytes.
    #[serde(default, deserialize_with = "json::null_as_default")]
    pub shard_size: u64,
    /// Preferred peers. Only present in the response to a new pin.
    #[serde(default)]
    pub user_allocations: Option<Vec<PeerId>>,
    /// Time at which the cluster removes the pin. Zero: never.
    #[serde(default)]
    pub expire_at: Time,
    /// Metadata from the client.
    #[serde(default)]
    pub metadata: Option<BTreeMap<String, String>>,
    /// Pin whose options were copied.
    #[serde(default, deserialize_with = "json::optional_cid")]
    pub pin_update: Option<Cid>,
    /// Multiaddresses of nodes that have the content.
    #[serde(default)]
    pub origins: Option<Vec<String>>,
    /// Root CID.
    #[serde(deserialize_with = "json::required_cid")]
    pub cid: Cid,
    /// `pin`, `meta-pin`, `clusterdag-pin` or `shard-pin`.
    #[serde(default, rename = "type", deserialize_with = "json::null_as_default")]
    pub pin_type: PinType,
    /// Peers that store the content. Empty if all peers store it.
    #[serde(default, deserialize_with = "json::null_as_default")]
    pub allocations: Vec<PeerId>,
    /// -1 for recursive pins, 0 for direct pins, 1 for shards.
    #[serde(default = "recursive_depth")]
    pub max_depth: i64,
    /// CID of a related pin of a sharded upload.
    #[serde(default, deserialize_with = "json::optional_cid")]
    pub reference: Option<Cid>,
    /// Time of the request.
    #[serde(default)]
    pub timestamp: Time,
    /// Owners that keep the pin. Absent if the operator has the only claim. After an unpin, present
    /// if the pin stays.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claims: Option<PinClaims>,
}

fn recursive_depth() -> i64 {
    -1
}

fn max_depth(spec: &PinSpec) -> i64 {
    match (spec.pin_type, spec.mode) {
        (PinType::Data, PinMode::Recursive) => -1,
        (PinType::Data, PinMode::Direct) | (PinType::Meta | PinType::ClusterDag, _) => 0,
        (PinType::Shard, _) => 1,
    }
}

impl From<&pin::Pin> for Pin {
    /// Converts a stored pin. Times have whole seconds, like in Go IPFS Cluster.
    fn from(pin: &pin::Pin) -> Self {
        let spec = &pin.spec;
        let max_depth = max_depth(spec);
        Self {
            replication_factor_min: spec.replication.min(),
            replication_factor_max: spec.replication.max(),
            name: spec.name.clone(),
            mode: if max_depth == 0 {
                PinMode::Direct
            } else {
                PinMode::Recursive
            },
            shard_size: spec.shard_size,
            user_allocations: None,
            expire_at: Time::from_option(spec.expire_at).whole_seconds(),
            metadata: Some(without_names(&spec.metadata)).filter(|m| !m.is_empty()),
            pin_update: spec.pin_update,
            origins: Some(spec.origins.clone()),
            cid: spec.cid,
            pin_type: spec.pin_type,
            allocations: pin.allocations.clone(),
            max_depth,
            reference: spec.related_cid,
            timestamp: Time::from(pin.submitted_at).whole_seconds(),
            claims: pin.claims.as_deref().map(Into::into),
        }
    }
}

impl Pin {
    /// Converts a pin for the response to its request, with the preferred peers and the exact time.
    #[must_use]
    pub fn from_submitted(pin: &pin::Pin) -> Self {
        let spec = &pin.spec;
        Self {
            user_allocations: Some(spec.user_allocations.clone()).filter(|a| !a.is_empty()),
            expire_at: Time::from_option(spec.expire_at),
            metadata: Some(without_names(&spec.metadata)),
            origins: Some(spec.origins.clone()).filter(|o| !o.is_empty()),
            timestamp: Time::from(pin.submitted_at),
            ..Self::from(pin)
        }
    }

    /// Converts the pin for the state machine. `default` (minimum, maximum) replaces replication
    /// factors of 0.
    pub fn to_spec(&self, default: (i32, i32)) -> Result<PinSpec, ReplicationError> {
        Ok(PinSpec {
            cid: self.cid,
            name: self.name.clone(),
            mode: match (self.pin_type, self.max_depth) {
                (PinType::Data, 0) => PinMode::Direct,
                (PinType::Data, _) => self.mode,
                (PinType::ClusterDag, _) => PinMode::Direct,
                (PinType::Meta | PinType::Shard, _) => PinMode::Recursive,
            },
            pin_type: self.pin_type,
            replication: Replication::with_defaults(
                self.replication_factor_min,
                self.replication_factor_max,
                default,
            )?,
            user_allocations: self.user_allocations.clone().unwrap_or_default(),
            expire_at: self.expire_at.timestamp(),
            metadata: self.metadata.clone().unwrap_or_default(),
            pin_update: self.pin_update,
            origins: self.origins.clone().unwrap_or_default(),
            shard_size: self.shard_size,
            size: 0,
            related_cid: self.reference,
        })
    }

    /// Returns the time of the request, or 0 if it is unknown.
    #[must_use]
    pub fn submitted_at(&self) -> Timestamp {
        self.timestamp.timestamp().unwrap_or_default()
    }
}

const METADATA_PREFIX: &str = "meta-";

/// Options of a pin request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinOptions {
    /// Minimum number of copies. -1: all peers. 0: default of the cluster.
    pub replication_factor_min: i32,
    /// Maximum number of copies. -1: all peers. 0: default of the cluster.
    pub replication_factor_max: i32,
    /// Name of the pin.
    pub name: String,
    /// Mode of the pin.
    pub mode: PinMode,
    /// Maximum size of a shard in bytes. 0: default.
    pub shard_size: u64,
    /// Preferred peers.
    pub user_allocations: Vec<PeerId>,
    /// Time at which the cluster removes the pin.
    pub expire_at: Option<Timestamp>,
    /// Metadata from the client, including [`RULES_KEY`] and [`MAX_SIZE_KEY`].
    pub metadata: BTreeMap<String, String>,
    /// Pin whose options are copied.
    pub pin_update: Option<Cid>,
    /// Multiaddresses of nodes that have the content, with peer ID.
    pub origins: Vec<String>,
}

/// Error of an invalid query. The messages are those of Go IPFS Cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PinOptionsError {
    /// Invalid number.
    #[error("parameter {0} invalid")]
    Parameter(&'static str),
    /// Invalid shard size.
    #[error("parameter shard_size is invalid")]
    ShardSize,
    /// Invalid RFC 3339 time.
    #[error("expire-at cannot be parsed: {0}")]
    ExpireAt(TimeError),
    /// Invalid duration.
    #[error("expire-in cannot be parsed: {0}")]
    ExpireIn(DurationError),
    /// Duration of less than one second.
    #[error("expire-in duration too short")]
    ExpireInShort,
    /// Invalid CID.
    #[error("error decoding update option parameter: {0}")]
    PinUpdate(CidError),
    /// Invalid multiaddress.
    #[error("error decoding multiaddress: {0}")]
    Origin(#[from] MultiaddrError),
    /// Multiaddress without peer ID.
    #[error("multiaddress does not contain peer ID: protocol not found in multiaddr")]
    OriginWithoutPeer,
    /// An option exceeds a limit.
    #[error(transparent)]
    Limit(#[from] SpecError),
    /// Unknown value of an option.
    #[error("{0} parameter is invalid")]
    Choice(&'static str),
    /// Invalid rules or size limit.
    #[error(transparent)]
    Placement(#[from] OptionError),
}

impl From<QueryError> for PinOptionsError {
    fn from(e: QueryError) -> Self {
        Self::Parameter(e.0)
    }
}

/// Corrects an expiry that a client with a slow clock has computed from the duration `min-lifetime`.
fn with_lifetime(at: Timestamp, query: &Query, now: Timestamp) -> Timestamp {
    const TOLERANCE_MS: u64 = 10_000;
    let lifetime = time::parse_go_duration(query.get("min-lifetime")).ok();
    let meant = lifetime.map(|lifetime| now.plus_ms(millis(lifetime)));
    meant
        .filter(|meant| *meant > at.plus_ms(TOLERANCE_MS))
        .unwrap_or(at)
}

impl PinOptions {
    /// Fails if the options update another pin to `cid`, and have parts that an update would ignore.
    #[doc(hidden)]
    pub fn check_update(&self, cid: &Cid) -> Result<(), &'static str> {
        let is_plain = || {
            PlacementOptions::parse(&self.metadata)
                .is_ok_and(|options| options == PlacementOptions::default())
        };
        match self.pin_update.is_none_or(|from| from == *cid) || is_plain() {
            true => Ok(()),
            false => Err(
                "an update keeps the rules and max-size of the old pin; change them first with `pin set`",
            ),
        }
    }

    /// Reads the options of a query. `expire-in` counts from `now`.
    pub fn from_query(query: &Query, now: Timestamp) -> Result<Self, PinOptionsError> {
        let (min, max) = replication_factors(query)?;
        let options = Self {
            replication_factor_min: min,
            replication_factor_max: max,
            name: query.get("name").to_owned(),
            mode: match query.get("mode") {
                "direct" => PinMode::Direct,
                _ => PinMode::Recursive,
            },
            shard_size: match query.get("shard-size") {
                "" => 0,
                text => text.parse().map_err(|_| PinOptionsError::ShardSize)?,
            },
            // Like Go IPFS Cluster, ignore invalid IDs.
            user_allocations: list(query, "user-allocations")
                .filter_map(|text| text.parse().ok())
                .collect(),
            expire_at: expiry(query, now)?.map(|at| with_lifetime(at, query, now)),
            metadata: metadata(query),
            pin_update: match query.get("pin-update") {
                "" => None,
                text => Some(parse_cid(text).map_err(PinOptionsError::PinUpdate)?),
            },
            origins: list(query, "origins")
                .map(origin)
                .collect::<Result<_, _>>()?,
        };
        let texts = OptionTexts {
            name: &options.name,
            metadata: &options.metadata,
            origins: &options.origins,
            user_allocations: &options.user_allocations,
        };
        texts.check_limits()?;
        PlacementOptions::parse(&options.metadata)?;
        Ok(options)
    }

    /// Adds the options to a query for [`Self::from_query`].
    pub fn to_query(&self, query: &mut Query) {
        query.push("replication-min", self.replication_factor_min);
        query.push("replication-max", self.replication_factor_max);
        query.push("name", &self.name);
        query.push("mode", self.mode);
        query.push("shard-size", self.shard_size);
        let peers: Vec<_> = self
            .user_allocations
            .iter()
            .map(ToString::to_string)
            .collect();
        query.push("user-allocations", peers.join(","));
        if let Some(at) = self.expire_at {
            query.push("expire-at", Time::from(at));
        }
        for (key, value) in self.metadata.iter().filter(|(k, _)| !k.is_empty()) {
            match (key.as_str(), value.as_str()) {
                // Only an upload to a folder heeds this.
                (RULES_KEY, "") => query.push("on", ""),
                _ => query.push(format!("{METADATA_PREFIX}{key}"), value),
            }
        }
        if let Some(cid) = self.pin_update {
            query.push("pin-update", cid);
        }
        if !self.origins.is_empty() {
            query.push("origins", self.origins.join(","));
        }
    }

    /// Creates the pin of a CID. `default` (minimum, maximum) replaces replication factors of 0.
    pub fn to_spec(&self, cid: Cid, default: (i32, i32)) -> Result<PinSpec, ReplicationError> {
        Ok(PinSpec {
            cid,
            name: self.name.clone(),
            mode: self.mode,
            pin_type: PinType::Data,
            replication: Replication::with_defaults(
                self.replication_factor_min,
                self.replication_factor_max,
                default,
            )?,
            user_allocations: self.user_allocations.clone(),
            expire_at: self.expire_at,
            metadata: self.metadata.clone(),
            pin_update: self.pin_update,
            origins: self.origins.clone(),
            shard_size: self.shard_size,
            size: 0,
            related_cid: None,
        })
    }
}

/// Returns the minimum and maximum. `replication` overrides the other two parameters.
fn replication_factors(query: &Query) -> Result<(i32, i32), PinOptionsError> {
    if query.get("replication").is_empty() {
        let min = query.int("replication-min", 0)?;
        return Ok((min, query.int("replication-max", 0)?));
    }
    let both = query
        .int("replication", 0)
        .map_err(|_| PinOptionsError::Parameter("replication-min"))?;
    Ok((both, both))
}

fn list<'a>(query: &'a Query, key: &'a str) -> impl Iterator<Item = &'a str> {
    query.get(key).split(',').filter(|text| !text.is_empty())
}

fn expiry(query: &Query, now: Timestamp) -> Result<Option<Timestamp>, PinOptionsError> {
    let (at, within) = (query.get("expire-at"), query.get("expire-in"));
    if !at.is_empty() {
        let time: Time = at.parse().map_err(PinOptionsError::ExpireAt)?;
        return Ok(time.timestamp());
    }
    if within.is_empty() {
        return Ok(None);
    }
    let (negative, size) = match within.strip_prefix('-') {
        Some(size) => (true, size),
        None => (false, within),
    };
    let duration = time::parse_go_duration(size).map_err(PinOptionsError::ExpireIn)?;
    if negative || duration.as_secs() == 0 {
        return Err(PinOptionsError::ExpireInShort);
    }
    let ms = millis(duration);
    Ok(Some(now.plus_ms(ms)))
}

fn metadata(query: &Query) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for (parameter, key) in [("on", RULES_KEY), ("max-size", MAX_SIZE_KEY)] {
        let pairs = query.pairs().filter(|(name, _)| *name == parameter);
        let values: Vec<&str> = pairs.map(|(_, value)| value).collect();
        if values.iter().any(|value| !value.is_empty()) {
            found.insert(key.to_owned(), values.join(","));
        }
    }
    for (key, value) in query.pairs() {
        if let Some(key) = key.strip_prefix(METADATA_PREFIX).filter(|k| !k.is_empty()) {
            found
                .entry(key.to_owned())
                .or_insert_with(|| value.to_owned());
        }
    }
    found
}

/// Returns an origin as pins store it. Accepts a multiaddr with `/p2p/`, and the URL of a gateway.
pub fn origin(text: &str) -> Result<String, PinOptionsError> {
    if let Some((scheme, _)) = text.split_once("://") {
        // The rest of the URL can contain a secret.
        let invalid = |reason: &str| MultiaddrError {
            text: truncate_for_error(&format!("{scheme}://…")),
            reason: reason.to_owned(),
        };
        return Ok(gateway_multiaddr(text).map_err(invalid)?);
    }
    let address = parse_multiaddr(text)?;
    if address.iter().any(|p| matches!(p, Protocol::P2p(_))) {
        Ok(address.to_string())
    } else {
        Err(PinOptionsError::OriginWithoutPeer)
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_core::id::{PinSeq, Rev};
    use proptest::prelude::*;

    use super::*;

    const EXAMPLE: &str = r#"{"replication_factor_min":-1,"replication_factor_max":-1,"name":"","mode":"recursive","shard_size":0,"user_allocations":null,"expire_at":"0001-01-01T00:00:00Z","metadata":null,"pin_update":null,"origins":[],"cid":"QmdfTbBqBPQ7VNxZEYEj14VmRuZBkqFbiwReogJgS1zR1n","type":"pin","allocations":[],"max_depth":-1,"reference":null,"timestamp":"2026-11-22T14:06:05Z"}"#;
    const EVERYWHERE: (i32, i32) = (-1, -1);

    fn stored(spec: PinSpec) -> pin::Pin {
        pin::Pin {
            seq: PinSeq(1),
            rev: Rev(1),
            spec,
            allocations: Vec::new(),
            target_copies: 0,
            submitted_at: Timestamp(1_795_356_365_123),
            claims: None,
        }
    }

    fn example() -> pin::Pin {
        let pin: Pin = serde_json::from_str(EXAMPLE).unwrap();
        stored(pin.to_spec(EVERYWHERE).unwrap())
    }

    #[test]
    fn stored_pin_json_matches_example() {
        let printed = serde_json::to_string(&Pin::from(&example())).unwrap();
        assert_eq!(printed, EXAMPLE);
    }

    #[test]
    fn submitted_pin_has_null_origins_and_empty_metadata() {
        let reply = serde_json::to_value(Pin::from_submitted(&example())).unwrap();
        assert_eq!(reply["metadata"], serde_json::json!({}));
        assert_eq!(reply["origins"], serde_json::Value::Null);
        assert_eq!(reply["timestamp"], "2026-11-22T14:06:05.123Z");
    }

    #[test]
    fn older_pin_json_is_parsed() {
        let pin: Pin = serde_json::from_str(
            r#"{"cid":{"/":"QmdfTbBqBPQ7VNxZEYEj14VmRuZBkqFbiwReogJgS1zR1n"},"origins":null,"type":"pin","max_depth":0,"extra":1}"#,
        )
        .unwrap();
        let spec = pin.to_spec((2, 3)).unwrap();
        assert_eq!(spec.mode, PinMode::Direct);
        assert_eq!(spec.replication, Replication::Factor { min: 2, max: 3 });
    }

    #[test]
    fn pin_without_valid_cid_or_type_is_rejected() {
        for text in [
            r#"{"name":"x"}"#,
            r#"{"cid":null}"#,
            r#"{"cid":"abc"}"#,
            r#"{"cid":"QmdfTbBqBPQ7VNxZEYEj14VmRuZBkqFbiwReogJgS1zR1n","type":"bad-type"}"#,
        ] {
            assert!(serde_json::from_str::<Pin>(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn garbage_never_panics(text in ".{0,200}") {
            let _ = serde_json::from_str::<Pin>(&text);
        }

        #[test]
        fn pin_spec_round_trips_through_json(
            name in ".{0,20}", min in 1u32..9, more in 0u32..9, depth in 0u8..5, shard_size in any::<u64>(),
            expire in proptest::option::of(0u64..200_000_000_000), key in "[a-z]{0,5}", origin in "[a-z/]{0,9}",
        ) {
            let mut pin = example();
            pin.submitted_at = Timestamp(1_795_356_365_000);
            pin.spec.name = name;
            pin.spec.replication = Replication::Factor { min, max: min + more };
            pin.spec.shard_size = shard_size;
            pin.spec.expire_at = expire.map(|s| Timestamp(s * 1000));
            pin.spec.origins.push(origin);
            pin.spec.metadata.insert(key, "v".to_owned());
            (pin.spec.pin_type, pin.spec.mode) = match depth {
                0 => (PinType::Data, PinMode::Recursive),
                1 => (PinType::Data, PinMode::Direct),
                2 => (PinType::Meta, PinMode::Recursive),
                3 => (PinType::ClusterDag, PinMode::Direct),
                _ => (PinType::Shard, PinMode::Recursive),
            };
            let text = serde_json::to_string(&Pin::from(&pin)).unwrap();
            let read: Pin = serde_json::from_str(&text).unwrap();
            prop_assert_eq!(read.to_spec(EVERYWHERE).unwrap(), pin.spec);
            prop_assert_eq!(read.submitted_at(), pin.submitted_at);
        }
    }

    const NOW: Timestamp = Timestamp(1_700_000_000_000);
    const PEER: &str = "12D3KooWJUSc6kjcpkjZ9AkCkQZfiCQgSR65uVY6UaHRWBAvqTyA";

    fn read(query: &str) -> Result<PinOptions, PinOptionsError> {
        PinOptions::from_query(&Query::parse(query), NOW)
    }

    #[test]
    fn options_are_parsed_from_query() {
        let options = read(&format!(
            "replication=2&replication-min=1&name=a+b&mode=direct&shard-size=7&expire-in=1m&meta-k=v&meta-k=w&meta-=x&user-allocations=abc,{PEER}&origins=/ip4/1.2.3.4/tcp/1/p2p/{PEER}&other=1"
        ))
        .unwrap();
        let expected = PinOptions {
            replication_factor_min: 2,
            replication_factor_max: 2,
            name: "a b".to_owned(),
            mode: PinMode::Direct,
            shard_size: 7,
            user_allocations: vec![PEER.parse().unwrap()],
            expire_at: Some(NOW.plus_ms(60_000)),
            metadata: BTreeMap::from([("k".to_owned(), "v".to_owned())]),
            pin_update: None,
            origins: vec![format!("/ip4/1.2.3.4/tcp/1/p2p/{PEER}")],
        };
        assert_eq!(options, expected);
        assert_eq!(
            read("mode=foo&expire-at=0001-01-01T00:00:00Z"),
            Ok(PinOptions::default())
        );
    }

    #[test]
    fn invalid_values_give_go_error_text() {
        for (query, text) in [
            ("replication=x", "parameter replication-min invalid"),
            ("replication-min=x", "parameter replication-min invalid"),
            ("replication-max=1.5", "parameter replication-max invalid"),
            ("shard-size=-1", "parameter shard_size is invalid"),
            ("expire-at=tomorrow", "expire-at cannot be parsed: "),
            (
                "expire-in=foo",
                r#"expire-in cannot be parsed: time: invalid duration "foo""#,
            ),
            ("expire-in=999ms", "expire-in duration too short"),
            ("expire-in=-5s", "expire-in duration too short"),
            (
                "pin-update=abc",
                "error decoding update option parameter: invalid cid: ",
            ),
            (
                "origins=abc",
                r#"error decoding multiaddress: failed to parse multiaddr "abc": must begin with /"#,
            ),
            (
                "origins=/ip4/1.2.3.4/tcp/1",
                "multiaddress does not contain peer ID: protocol not found in multiaddr",
            ),
        ] {
            let error = read(query).unwrap_err().to_string();
            assert!(error.starts_with(text), "{query}: {error}");
        }
        let long = read(&format!("name={}", "x".repeat(256))).unwrap_err();
        let limit = "the name is longer than 255 characters";
        assert_eq!(long.to_string(), limit);
    }

    proptest! {
        #[test]
        fn options_round_trip_through_query(
            min in -1i32..9, max in -1i32..9, name in ".{0,20}", direct: bool, shard_size: u64, peer: bool,
            expire in proptest::option::of(1u64..200_000_000_000_000),
            metadata in proptest::collection::btree_map(".{1,6}", ".{0,6}", 0..4), origin: bool,
        ) {
            let options = PinOptions {
                replication_factor_min: min,
                replication_factor_max: max,
                name,
                mode: if direct { PinMode::Direct } else { PinMode::Recursive },
                shard_size,
                user_allocations: peer.then(|| PEER.parse().unwrap()).into_iter().collect(),
                expire_at: expire.map(Timestamp),
                metadata,
                pin_update: None,
                origins: origin.then(|| format!("/dns4/a.example/tcp/4001/p2p/{PEER}")).into_iter().collect(),
            };
            let mut query = Query::default();
            options.to_query(&mut query);
            prop_assert_eq!(read(&query.to_string()), Ok(options));
        }

        #[test]
        fn garbage_options_never_panic(key in "replication|shard-size|expire-at|expire-in|pin-update|origins|meta-x", value in ".{0,40}") {
            let mut query = Query::default();
            query.push(key, value);
            let _ = PinOptions::from_query(&query, NOW);
        }
    }
}
