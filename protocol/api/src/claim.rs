//! Claims in the API: who keeps a pin.

use std::collections::BTreeMap;

use ipfs_cluster_content::ipns::format_name;
use ipfs_cluster_core::{
    claim::{self, Claim, Owner},
    id::PeerId,
    list::ListId,
    pin::{PinMode, PinSpec, Replication},
    records::folder::{label, split_key},
    state::query::DescribedClaim,
    tenant::check_name,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    error::{parse_cid, truncate_for_error},
    json,
    name::parse_name,
    site::parse_host,
    time::Time,
};

/// Owner of a claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct OwnerInfo {
    /// `operator`, `list`, `site`, `folder`, `name`, `root`, `upload`, `deployment`, `backup`, `request`, `update` or `tenant`.
    pub kind: String,
    /// Name of the list, host, IPNS name, root CID, number of the upload, request ID, or new CID of the update.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub id: String,
    /// Number of the version of a site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// Tenant to which the claim belongs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
}

impl From<&Owner> for OwnerInfo {
    fn from(owner: &Owner) -> Self {
        let (kind, id, version) = match owner {
            Owner::Operator => ("operator", String::new(), None),
            Owner::Version(host, number) => (
                split_key(host).map_or("site", |_| "folder"),
                label(host).to_owned(),
                Some(*number),
            ),
            Owner::Name(id) => ("name", format_name(id), None),
            Owner::Root(cid) => ("root", cid.to_string(), None),
            Owner::Upload(number) => ("upload", number.to_string(), None),
            Owner::Deployment(host) => ("deployment", host.clone(), None),
            Owner::List(name, _) => ("list", name.clone(), None),
            Owner::Files(key, _) => ("folder", label(key).to_owned(), None),
            Owner::Backup => ("backup", String::new(), None),
            Owner::Request(id) => ("request", id.to_string(), None),
            Owner::Update(cid) | Owner::TenantUpdate(_, cid) => ("update", cid.to_string(), None),
            Owner::Tenant(_, id) => ("tenant", id.to_string(), None),
            _ => ("unknown", String::new(), None),
        };
        let kind = kind.to_owned();
        let tenant = match owner {
            Owner::Tenant(name, _) | Owner::TenantUpdate(name, _) => Some(name.clone()),
            _ => None,
        };
        Self {
            kind,
            id,
            version,
            tenant,
        }
    }
}

impl OwnerInfo {
    /// Returns the owner if a backup can contain its claims.
    fn saved_owner(&self, metadata: &BTreeMap<String, String>) -> Option<Owner> {
        let id = self.id.as_str();
        Some(match self.kind.as_str() {
            "operator" => Owner::Operator,
            "name" => Owner::Name(parse_name(id).ok()?),
            "root" => Owner::Root(parse_cid(id).ok()?),
            "upload" => Owner::Upload(id.parse().ok()?),
            "deployment" if split_key(id).is_some() => Owner::Deployment(id.to_owned()),
            "deployment" => Owner::Deployment(parse_host(id).ok()?),
            "backup" => Owner::Backup,
            "list" => ListId::of(metadata)?.owner(),
            "tenant" => Owner::Tenant(self.tenant.clone()?, id.parse().ok()?),
            "request" => Owner::Request(id.parse().ok()?),
            _ => return None,
        })
    }
}

/// Claims of a pin that has other claims than the operator's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct PinClaims {
    /// Number of all claims.
    pub count: u64,
    /// First owners. If the operator has a claim, it is the first one.
    pub owners: Vec<OwnerInfo>,
    /// Claims that a restore brings back. Only present in backups and exports.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub saved: Vec<ClaimInfo>,
}

impl From<&claim::PinClaims> for PinClaims {
    fn from(claims: &claim::PinClaims) -> Self {
        let own = claims.operator.as_ref().map(|_| &Owner::Operator);
        Self {
            count: claims.count,
            owners: own
                .into_iter()
                .chain(&claims.owners)
                .map(Into::into)
                .collect(),
            saved: claims.saved.iter().map(Into::into).collect(),
        }
    }
}

impl PinClaims {
    /// Returns whether the operator has one of the claims.
    #[must_use]
    pub fn has_operator(&self) -> bool {
        self.owners
            .first()
            .is_some_and(|owner| owner.kind == "operator")
    }

    /// Converts the saved claims. `pin` has the options that follow from all of them.
    pub fn to_saved(&self, pin: &PinSpec) -> Result<Vec<Claim>, String> {
        self.saved.iter().map(|claim| claim.to_claim(pin)).collect()
    }
}

/// Reason to keep a CID, with the options that its owner needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ClaimInfo {
    /// Owner of the claim.
    pub owner: OwnerInfo,
    /// Meaning of the content for the owner, such as `the live version of example.org`. Absent in backups.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub role: String,
    /// Step that ends the claim, usually with a command. Absent in backups.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub ending: String,
    /// Start of the claim.
    pub since: Time,
    /// Minimum number of copies. -1: all peers.
    pub replication_factor_min: i32,
    /// Maximum number of copies. -1: all peers.
    pub replication_factor_max: i32,
    /// `recursive` or `direct`.
    #[serde(deserialize_with = "json::lenient_mode")]
    pub mode: PinMode,
    /// End of the claim, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expire_at: Option<Time>,
    /// Name from the owner.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Metadata from the owner.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub metadata: BTreeMap<String, String>,
    /// Multiaddresses of nodes that have the content.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub origins: Vec<String>,
    /// Peers that the owner has chosen for the copies. Absent in backups.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub user_allocations: Vec<PeerId>,
}

impl From<&Claim> for ClaimInfo {
    fn from(claim: &Claim) -> Self {
        let spec = &claim.spec;
        Self {
            owner: OwnerInfo {
                tenant: claim.tenant().map(str::to_owned),
                ..(&claim.owner).into()
            },
            role: String::new(),
            ending: String::new(),
            since: claim.since.into(),
            replication_factor_min: spec.replication.min(),
            replication_factor_max: spec.replication.max(),
            mode: spec.mode,
            expire_at: spec.expire_at.map(Time::from),
            name: spec.name.clone(),
            metadata: spec.metadata.clone(),
            origins: spec.origins.clone(),
            user_allocations: Vec::new(),
        }
    }
}

impl From<DescribedClaim> for ClaimInfo {
    fn from(described: DescribedClaim) -> Self {
        Self {
            role: described.role,
            ending: described.ending,
            user_allocations: described.claim.spec.user_allocations.clone(),
            ..Self::from(&described.claim)
        }
    }
}

impl ClaimInfo {
    fn to_claim(&self, pin: &PinSpec) -> Result<Claim, String> {
        let invalid = |cause: &dyn std::fmt::Display| {
            let (kind, id) = (&self.owner.kind, &self.owner.id);
            format!(
                "invalid claim of {:?}: {cause}",
                truncate_for_error(&format!("{kind} {id}"))
            )
        };
        let owner = self
            .owner
            .saved_owner(&self.metadata)
            .ok_or_else(|| invalid(&"unknown owner"))?;
        let factors = Replication::new(self.replication_factor_min, self.replication_factor_max);
        let spec = PinSpec {
            name: self.name.clone(),
            mode: self.mode,
            replication: factors.map_err(|e| invalid(&e))?,
            expire_at: self.expire_at.and_then(|at| at.timestamp()),
            metadata: self.metadata.clone(),
            origins: self.origins.clone(),
            size: if self.mode == pin.mode { pin.size } else { 0 },
            ..pin.clone()
        };
        spec.check_restored_limits().map_err(|e| invalid(&e))?;
        let mut claim = Claim::new(owner, spec);
        if claim.tenant().is_none() {
            claim.payer.clone_from(&self.owner.tenant);
        }
        if let Some(tenant) = claim.tenant() {
            check_name(tenant).map_err(|e| invalid(&e))?;
        }
        claim.since = self.since.timestamp().unwrap_or(claim.since);
        Ok(claim)
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_core::{pin::PinType, request::PinRequestId, time::Timestamp};
    use serde_json::json;

    use super::*;

    const CID: &str = "QmUNLLsPACCz1vLxQVkXqqLX5R1X345qqfHbsf67hvA3Nn";
    const NAME: &str = "12D3KooWD3eckifWpRn9wQpMG9R9hX3sD158z7EqHWmweQAJU5SA";

    fn pin() -> PinSpec {
        let mut pin = PinSpec::new(CID.parse().unwrap(), Replication::Everywhere);
        (pin.pin_type, pin.size, pin.name) = (PinType::Shard, 7, "merged".into());
        pin
    }

    fn claim(owner: Owner) -> Claim {
        let spec = PinSpec {
            name: "own".into(),
            replication: Replication::new(2, 3).unwrap(),
            expire_at: Some(Timestamp(2500)),
            metadata: [("k".into(), "v".into())].into(),
            origins: vec![format!("/ip4/127.0.0.1/tcp/1/p2p/{NAME}")],
            ..pin()
        };
        let mut claim = Claim::new(owner, spec);
        claim.since = Timestamp(1500);
        claim
    }

    #[test]
    fn saved_claims_survive_json() {
        let mut direct = claim(Owner::Backup);
        (direct.spec.mode, direct.spec.size) = (PinMode::Direct, 0);
        let owners = [
            Owner::Operator,
            Owner::Name(NAME.parse().unwrap()),
            Owner::Root(pin().cid),
            Owner::Upload(u64::MAX),
            Owner::Deployment("example.org".into()),
            Owner::Request(PinRequestId(5)),
        ];
        for claim in owners.map(claim).into_iter().chain([direct]) {
            let text = serde_json::to_string(&ClaimInfo::from(&claim)).unwrap();
            let read: ClaimInfo = serde_json::from_str(&text).unwrap();
            assert_eq!(read.to_claim(&pin()), Ok(claim));
        }
    }

    #[test]
    fn version_has_its_host_and_number() {
        let owner = OwnerInfo::from(&Owner::Version("example.org".into(), 2));
        let expected = json!({"kind": "site", "id": "example.org", "version": 2});
        assert_eq!(serde_json::to_value(owner).unwrap(), expected);
    }

    #[test]
    fn invalid_saved_claims_are_refused() {
        for (key, value, cause) in [
            (
                "owner",
                json!({"kind": "site", "id": "a.org", "version": 1}),
                "unknown owner",
            ),
            (
                "owner",
                json!({"kind": "update", "id": CID}),
                "unknown owner",
            ),
            ("owner", json!({"kind": "root", "id": "x"}), "unknown owner"),
            ("replication_factor_min", json!(4), "larger than max"),
            ("name", json!("n".repeat(20_000)), "too large"),
        ] {
            let mut saved = serde_json::to_value(ClaimInfo::from(&claim(Owner::Backup))).unwrap();
            saved[key] = value;
            let read: ClaimInfo = serde_json::from_value(saved).unwrap();
            let error = read.to_claim(&pin()).unwrap_err();
            assert!(
                error.starts_with("invalid claim of ") && error.contains(cause),
                "{error}"
            );
        }
    }
}
