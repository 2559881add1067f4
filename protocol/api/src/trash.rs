//! The trash in the API.

use ipfs_cluster_core::{
    id::{Cid, PeerId},
    time::{Timestamp, millis},
    trash::{Removal, RemovalId, TrashRow},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    claim::ClaimInfo,
    error::{parse_cid, truncate_for_error},
    query::Query,
    selection::PinConditions,
    time::{Time, parse_go_duration},
};

/// Header of a request with the [`RemovalId`] for the rows that it leaves.
pub const REMOVAL_HEADER: &str = "x-cluster-removal";
/// Maximum number of CIDs in each list of a [`TrashReport`].
pub const LISTED_MAX: usize = 100;

/// Size of the trash of the caller.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TrashInfo {
    /// Whether removals leave rows. False until all peers run version 0.5.0 or later.
    pub enabled: bool,
    /// Whether this is the trash of a tenant that has a quota for its size, or has filled half of that for its pins.
    pub has_quota: bool,
    /// First 100 tenants with rows, for the operator.
    pub tenants: Vec<String>,
    /// Number of the rows, including the parts of sharded content.
    pub rows: u64,
    /// Known size of their distinct pins in bytes.
    pub bytes: u64,
    /// Present time of the cluster.
    pub now: Time,
}

/// Ended claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TrashEntry {
    /// CID of the content.
    pub cid: Cid,
    /// Owner and options.
    pub claim: ClaimInfo,
    /// Size in bytes, or 0 if it is unknown.
    pub size: u64,
    /// Members that stored the content. Empty for tenants.
    pub holders: Vec<PeerId>,
    /// Time of the removal.
    pub removed_at: Time,
    /// Token or user that removed the claim. Empty without a login, and for the cluster itself.
    pub removed_by: String,
    /// Cause of the removal.
    pub reason: Removal,
    /// Header `X-Cluster-Removal` of the request that removed the claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removal: Option<String>,
}

/// Progress of a change of the trash. The last line has the result.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TrashReport {
    /// Whether this is the last line.
    pub done: bool,
    /// Number of the restored or deleted rows.
    pub rows: u64,
    /// Number of the restored rows that had expired or had less than a minute left, and now have no expiry.
    pub without_expiry: u64,
    /// Number of the rows that stay in the trash because of an error.
    pub failed: u64,
    /// First 100 of these errors.
    pub errors: Vec<String>,
    /// Number of the restored pins of which a peer has all blocks.
    pub stored: u64,
    /// Number of the restored pins for which no peer has confirmed this. The peers keep searching.
    pub missing: u64,
    /// First 100 of these pins.
    pub missing_cids: Vec<Cid>,
    /// Number of the restored rows that stay in the trash, because their pin has not taken all names and metadata.
    #[serde(default)]
    pub incomplete: u64,
    /// First 100 of these names and values.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conflicts: Vec<String>,
    /// Selected CIDs without a matching row.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unknown_cids: Vec<Cid>,
    /// Reason why some peers keep the deleted content of a tenant.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub warning: String,
}

/// Conditions of rows. All of them must apply.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TrashSelection {
    /// CIDs, or none for all.
    pub cids: Vec<Cid>,
    /// Names and metadata.
    pub conditions: PinConditions,
    /// Earliest time of the removal.
    pub since: Option<Timestamp>,
    /// Latest time of the removal.
    pub until: Option<Timestamp>,
    /// Cause of the removal.
    pub reason: Option<Removal>,
    /// ID that the client gave to the removal.
    pub removal: Option<RemovalId>,
}

impl TrashSelection {
    /// Parses a query. A duration counts back from `now`. An ignored condition would select too much, so
    /// unknown and empty ones are errors.
    pub fn from_query(query: &Query, now: Timestamp) -> Result<Self, String> {
        let conditions = PinConditions::from_query(query).map_err(|e| e.to_string())?;
        let mut selection = Self {
            conditions,
            ..Self::default()
        };
        for (key, value) in query.pairs() {
            let invalid =
                |why: &str| format!("parameter {} invalid: {why}", truncate_for_error(key));
            let time = || {
                parse_time(value, now).ok_or_else(|| {
                    invalid(
                        "use a duration such as 2h, a date, or a time such as 2026-12-31T09:00:00Z",
                    )
                })
            };
            match key {
                _ if key.strip_prefix("meta-").is_some_and(|key| !key.is_empty()) => {}
                _ if value.is_empty() => return Err(invalid("empty value")),
                "since" => selection.since = Some(time()?),
                "until" => selection.until = Some(time()?),
                "removal" => selection.removal = Some(value.parse().map_err(invalid)?),
                "reason" => {
                    selection.reason = Some(
                        serde_json::from_value(value.into())
                            .map_err(|_| invalid("unknown cause"))?,
                    )
                }
                "cids" => {
                    for cid in value.split(',') {
                        selection
                            .cids
                            .push(parse_cid(cid).map_err(|e| invalid(&e.to_string()))?);
                    }
                }
                "name" | "name-prefix" | "name-contains" | "limit" | "all" => {}
                _ => return Err(invalid("the trash has no such condition")),
            }
        }
        if selection.until.is_some() && selection.since > selection.until {
            return Err("parameter since invalid: it is later than until".to_owned());
        }
        selection.cids.sort_unstable();
        selection.cids.dedup();
        Ok(selection)
    }

    /// Returns whether a row meets the conditions, apart from the CIDs.
    #[must_use]
    pub fn matches(&self, row: &TrashRow) -> bool {
        let (spec, at) = (&row.claim.spec, row.remover.at);
        self.since.is_none_or(|since| since <= at)
            && self.until.is_none_or(|until| at <= until)
            && self.reason.is_none_or(|reason| reason == row.cause())
            && self.removal.is_none_or(|id| Some(id) == row.remover.id)
            && spec.names().any(|name| self.conditions.matches_name(name))
            && self.conditions.matches_metadata(&spec.metadata)
    }
}

fn parse_time(text: &str, now: Timestamp) -> Option<Timestamp> {
    if let Ok(age) = parse_go_duration(text) {
        return Some(Timestamp(now.0.saturating_sub(millis(age))));
    }
    let time = text
        .parse::<Time>()
        .or_else(|_| format!("{text}T00:00:00Z").parse());
    time.ok()?.timestamp()
}
