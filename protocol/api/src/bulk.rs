//! Bulk changes of pins: the lines of `POST /pins`, and the response.
//!
//! A line contains a pin object, as in a state export, or the CID of a pin to remove. An option
//! that is missing, `null` or zero has the value in the query of the request.

use std::collections::BTreeMap;

use ipfs_cluster_core::{
    id::{Cid, PeerId},
    limits::ORIGINS_MAX,
    other_names::RemovedName,
    pin::{OptionTexts, PinMode, PinType},
    placement::{MAX_SIZE_KEY, PlacementOptions, RULES_KEY},
    time::Timestamp,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    claim::{ClaimInfo, PinClaims},
    json,
    pin::{Pin, PinOptions},
    time::Time,
};
use crate::export::{ExportedPin, ExportedRequest};

/// Maximum number of lines in a request.
pub const BULK_LINES_MAX: usize = 10_000;
/// Expiry of a line that has none in spite of a default: the last second of the year 9999.
#[doc(hidden)]
pub const NEVER: Timestamp = Timestamp(253_402_300_799_000);
/// Maximum size of a request in bytes.
pub const BULK_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Line of a bulk request. All keys except `cid` are optional. Unknown keys are an error.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BulkLine {
    /// CID to pin or to unpin.
    #[serde(default, deserialize_with = "json::cid_text")]
    pub cid: String,
    /// Whether to remove the pin. The other keys then have no effect, except `name` with `only-name=true`.
    #[serde(default)]
    pub unpin: bool,
    /// Minimum number of copies. -1: all peers.
    #[serde(default)]
    pub replication_factor_min: Option<i32>,
    /// Maximum number of copies. -1: all peers.
    #[serde(default)]
    pub replication_factor_max: Option<i32>,
    /// Name of the pin.
    #[serde(default)]
    pub name: Option<String>,
    /// `recursive` or `direct`.
    #[serde(default, deserialize_with = "json::optional_mode")]
    pub mode: Option<PinMode>,
    /// Maximum size of a shard in bytes.
    #[serde(default)]
    pub shard_size: Option<u64>,
    /// Preferred peers.
    #[serde(default)]
    pub user_allocations: Option<Vec<PeerId>>,
    /// Time at which the cluster removes the pin.
    #[serde(default)]
    pub expire_at: Option<Time>,
    /// Metadata from the client.
    #[serde(default)]
    pub metadata: Option<BTreeMap<String, String>>,
    /// Pin whose options were copied.
    #[serde(default, deserialize_with = "json::optional_cid")]
    pub pin_update: Option<Cid>,
    /// Multiaddresses of nodes that have the content.
    #[serde(default)]
    pub origins: Option<Vec<String>>,
    /// Type of the pin. Types other than `pin` require `restore=true`.
    #[serde(default, rename = "type")]
    pub pin_type: Option<PinType>,
    /// -1 for recursive pins, 0 for direct pins, 1 for shards.
    #[serde(default)]
    pub max_depth: Option<i64>,
    /// Peers that store the content. Only used with `restore=true`.
    #[serde(default)]
    pub allocations: Option<Vec<PeerId>>,
    /// CID of a related pin of a sharded upload.
    #[serde(default, deserialize_with = "json::optional_cid")]
    pub reference: Option<Cid>,
    /// Time of the original request. Only used with `restore=true`.
    #[serde(default)]
    pub timestamp: Option<Time>,
    /// Total size of the blocks in bytes. Only used with `restore=true`.
    #[serde(default)]
    pub size: Option<u64>,
    /// Requests of the Pinning Service API. Only used with `restore=true`.
    #[serde(default)]
    pub requests: Option<Vec<ExportedRequest>>,
    /// Owners of the pin in a backup. Only used with `restore=true`.
    #[serde(default)]
    pub claims: Option<PinClaims>,
}

impl BulkLine {
    /// Converts the line to the pin of `cid`. `options` has the options that the line lacks, and
    /// further origins.
    #[must_use]
    pub fn into_pin(self, cid: Cid, options: &PinOptions) -> ExportedPin {
        let mut metadata = self.metadata.unwrap_or_default();
        // Rules and size limits are options of their own.
        if metadata
            .keys()
            .all(|key| key == RULES_KEY || key == MAX_SIZE_KEY)
        {
            metadata = options
                .metadata
                .clone()
                .into_iter()
                .chain(metadata)
                .collect();
        }
        PlacementOptions::inherit(&mut metadata, &options.metadata);
        let name = or_clone(self.name, &options.name);
        let user_allocations = or_clone(self.user_allocations, &options.user_allocations);
        let mut origins = self.origins.unwrap_or_default();
        if !options.origins.is_empty() {
            // Each origin costs a check of all options.
            origins.truncate(ORIGINS_MAX);
            let texts = OptionTexts {
                name: &name,
                metadata: &metadata,
                origins: &origins,
                user_allocations: &user_allocations,
            };
            origins = texts.origins_after(&options.origins);
        }
        let pin = Pin {
            replication_factor_min: or(self.replication_factor_min, options.replication_factor_min),
            replication_factor_max: or(self.replication_factor_max, options.replication_factor_max),
            name,
            mode: self.mode.unwrap_or(options.mode),
            shard_size: or(self.shard_size, options.shard_size),
            user_allocations: Some(user_allocations),
            expire_at: match self.expire_at {
                Some(at) if at == NEVER.into() => Time::ZERO,
                at => or(at, Time::from_option(options.expire_at)),
            },
            metadata: Some(metadata),
            pin_update: self.pin_update,
            origins: Some(origins),
            cid,
            pin_type: self.pin_type.unwrap_or_default(),
            allocations: self.allocations.unwrap_or_default(),
            max_depth: self.max_depth.unwrap_or(-1),
            reference: self.reference,
            timestamp: self.timestamp.unwrap_or_default(),
            claims: self.claims,
        };
        ExportedPin {
            pin,
            size: self.size.unwrap_or_default(),
            requests: self.requests.unwrap_or_default(),
        }
    }
}

/// Returns `default` for a missing or zero value.
fn or<T: Default + PartialEq>(value: Option<T>, default: T) -> T {
    value.filter(|v| *v != T::default()).unwrap_or(default)
}

fn or_clone<T: Default + PartialEq + Clone>(value: Option<T>, default: &T) -> T {
    let value = value.filter(|v| *v != T::default());
    value.unwrap_or_else(|| default.clone())
}

/// Response to a bulk request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BulkResult {
    /// Number of lines.
    pub lines: u64,
    /// Number of changed pins, including those in `kept`. With `dry-run=true`, the number of pins that would change.
    pub applied: u64,
    /// Number of lines without a change.
    pub unchanged: u64,
    /// Lines with an error, in their order.
    pub failed: Vec<FailedLine>,
    /// Number of the changed pins that had weaker options, or lacked a name of their backup.
    #[serde(default)]
    pub raised: u64,
    /// Unpins after which other owners or names keep the pin, in their order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<KeptLine>,
    /// Pins that got weaker options or kept their rules, in their order.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced: Vec<super::edit::ReplacedPin>,
    /// With `dry-run=true`, the versions of websites that the unpins would delete.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deleted_versions: Vec<super::claim::OwnerInfo>,
    /// With `dry-run=true`, the number of the changes that leave no row in the trash: unpins of one of several names.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "crate::json::is_zero")]
    pub without_trash: u64,
}

/// Unpin after which the pin stays.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct KeptLine {
    /// Number of the line, starting at 1.
    pub line: u64,
    /// CID in the line.
    pub cid: String,
    /// One of the claims that keep the pin.
    pub claim: ClaimInfo,
    /// Name in the line, if the pin lacks it. The line then counts as unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unknown_name: Option<String>,
    /// Name in the line, once for each claim that stays without it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed_names: Vec<RemovedName>,
}

impl KeptLine {
    /// Creates the entry of a line.
    #[must_use]
    pub fn new(line: u64, cid: String, claim: ClaimInfo) -> Self {
        Self {
            line,
            cid,
            claim,
            unknown_name: None,
            removed_names: Vec::new(),
        }
    }
}

/// Line with an error. The other lines take effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FailedLine {
    /// Number of the line, starting at 1.
    pub line: u64,
    /// CID in the line.
    pub cid: String,
    /// HTTP status of the same change in a request of its own.
    pub code: u16,
    /// Reason for the error.
    pub message: String,
    /// Next step, or an empty text.
    #[serde(default)]
    pub hint: String,
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_core::time::Timestamp;

    use super::*;

    const CID: &str = "bafybeigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi";
    const EXPORTED: &str = r#"{"replication_factor_min":2,"replication_factor_max":3,"name":"n","mode":"direct","shard_size":0,"user_allocations":null,"expire_at":"0001-01-01T00:00:00Z","metadata":null,"pin_update":null,"origins":[],"cid":"bafybeigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi","type":"pin","allocations":[],"max_depth":0,"reference":null,"timestamp":"2026-11-22T14:06:05Z","size":7}"#;

    fn options() -> PinOptions {
        PinOptions {
            replication_factor_min: 1,
            replication_factor_max: 1,
            name: "query".to_owned(),
            expire_at: Some(Timestamp(1_800_000_000_000)),
            metadata: BTreeMap::from([("a".to_owned(), "b".to_owned())]),
            ..PinOptions::default()
        }
    }

    fn read(line: &str) -> ExportedPin {
        let line: BulkLine = serde_json::from_str(line).unwrap();
        let cid = line.cid.parse().unwrap();
        line.into_pin(cid, &options())
    }

    #[test]
    fn options_of_the_line_take_precedence_over_the_query() {
        let ExportedPin { pin, size, .. } = read(EXPORTED);
        assert_eq!((pin.replication_factor_min, pin.name.as_str()), (2, "n"));
        assert_eq!((pin.mode, pin.max_depth, size), (PinMode::Direct, 0, 7));
        // The export has no value for these options.
        assert_eq!(
            pin.expire_at.timestamp(),
            Some(Timestamp(1_800_000_000_000))
        );
        assert_eq!(pin.metadata, Some(options().metadata));
    }

    #[test]
    fn missing_options_come_from_the_query() {
        let pin = read(&format!("{{\"cid\":\"{CID}\"}}")).pin;
        let expected = options().to_spec(pin.cid, (-1, -1)).unwrap();
        assert_eq!(pin.to_spec((-1, -1)).unwrap(), expected);
    }

    #[test]
    fn origins_of_the_query_displace_those_of_a_large_pin() {
        let origin = |n| format!("/dns/{n}.example.org/tcp/443/https");
        let text = "x".repeat(ipfs_cluster_core::limits::SPEC_BYTES_MAX - 100);
        let line = BulkLine {
            metadata: Some([("k".to_owned(), text)].into()),
            origins: Some(vec![origin(1), origin(2)]),
            ..BulkLine::default()
        };
        let options = PinOptions {
            origins: vec![origin(3)],
            ..PinOptions::default()
        };
        let pin = line.into_pin(CID.parse().unwrap(), &options).pin;
        let spec = pin.to_spec((-1, -1)).unwrap();
        assert_eq!(spec.check_limits(), Ok(()));
        assert_eq!(spec.origins, [origin(3), origin(1)]);
    }

    #[test]
    fn removal_needs_only_a_cid() {
        let line: BulkLine =
            serde_json::from_str(&format!("{{\"cid\":{{\"/\":\"{CID}\"}},\"unpin\":true}}"))
                .unwrap();
        assert_eq!((line.cid.as_str(), line.unpin), (CID, true));
    }

    #[test]
    fn unknown_keys_are_named() {
        let line = format!("{{\"cid\":\"{CID}\",\"expires\":\"2030-01-01\"}}");
        let error = serde_json::from_str::<BulkLine>(&line).unwrap_err();
        assert!(error.to_string().contains("`expires`"), "{error}");
    }

    proptest::proptest! {
        #[test]
        fn garbage_never_panics(at in 0usize..600, byte in proptest::prelude::any::<u8>()) {
            let mut line = EXPORTED.as_bytes().to_vec();
            let len = line.len();
            line[at % len] = byte;
            if let Ok(line) = serde_json::from_slice::<BulkLine>(&line) {
                let cid = CID.parse().unwrap();
                let _ = line.into_pin(cid, &options()).pin.to_spec((-1, -1));
            }
        }
    }
}
