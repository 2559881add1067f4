//! Claims: the reasons to keep a CID. The options of a pin follow from its claims.
//!
//! | option | value |
//! |---|---|
//! | replication factors | the highest of all claims; -1 is the highest |
//! | mode | recursive if one claim is recursive |
//! | expiry | the latest one, if all claims have one |
//! | name, metadata, rules | those of the operator, else of the oldest claim; between rules and the factor -1, the earlier wins |
//! | size limit | none if the pin has several claims |
//!
//! Names, metadata and origins of tenants stay in their claims.

use serde::{Deserialize, Serialize};

use crate::{
    catalog::Catalog,
    command::{
        IfRev, LEVEL_CATALOGS, LEVEL_CLAIMS, LEVEL_FILES, LEVEL_FOLDERS, LEVEL_LINKS,
        LEVEL_ORIGINS, LEVEL_PREVIEWS, LEVEL_SALVAGE, LEVEL_TENANTS, LEVEL_TRASH, LEVEL_VERSIONS,
    },
    edit::PinEdit,
    id::{Cid, PeerId, Rev},
    list::ListId,
    name::NameRecord,
    pin::{Pin, PinMode, PinSpec, Replication},
    placement::{MAX_SIZE_KEY, RULES_KEY},
    records::folder::{Retention, VersionOptions},
    request::PinRequestId,
    site::{Preview, Site},
    tenant::Lease,
    time::Timestamp,
    trash::{Disposal, RowId},
    tree::TreeCommand,
};

/// Time in milliseconds after which the claims of an upload or a deployment end by themselves.
pub const TEMPORARY_CLAIM_MS: u64 = 3600 * 1000;

/// Owner of a claim. An owner has at most one claim on a CID.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub enum Owner {
    /// Any client that pins the CID itself. Clients of Go IPFS Cluster call this claim the pin.
    #[serde(rename = "o")]
    Operator,
    /// Version of a website or a folder: the host or the key, and the number.
    #[serde(rename = "v")]
    Version(String, u64),
    /// IPNS name. The claim on a former target expires with the TTL of its record.
    #[serde(rename = "n")]
    Name(PeerId),
    /// Root of sharded content, on the shards and on their list.
    #[serde(rename = "r")]
    Root(Cid),
    /// Running sharded upload with this random number.
    #[serde(rename = "u")]
    Upload(u64),
    /// Running deployment to this host.
    #[serde(rename = "d")]
    Deployment(String),
    /// Backup, in place of sites, names and updates that the restore has not brought back.
    #[serde(rename = "b")]
    Backup,
    /// Request of the Pinning Service API.
    #[serde(rename = "q")]
    Request(PinRequestId),
    /// Update to this CID, on the old content until the new content has its copies.
    #[serde(rename = "x")]
    Update(Cid),
    /// Pin of the tenant with this name. Each is a request, whichever API has added it.
    #[serde(rename = "t")]
    Tenant(String, PinRequestId),
    /// Like [`Owner::Update`], for the tenant with this name.
    #[serde(rename = "y")]
    TenantUpdate(String, Cid),
    /// Synced list of the operator: its name, and the hash of the path of its file.
    #[serde(rename = "l")]
    #[doc(hidden)]
    List(String, u64),
    /// Tree with this key, on its next root or on a former one that a holder still needs. Later roots have higher numbers.
    #[serde(rename = "f")]
    #[doc(hidden)]
    Files(String, u64),
}

impl Owner {
    /// Returns whether the claims of the owner end after [`TEMPORARY_CLAIM_MS`].
    #[must_use]
    pub fn is_temporary(&self) -> bool {
        matches!(self, Self::Upload(_) | Self::Deployment(_))
    }
}

/// Reason to keep a CID.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Claim {
    /// Owner of the claim.
    #[serde(rename = "o")]
    pub owner: Owner,
    /// Options that the owner needs.
    #[serde(rename = "s")]
    pub spec: PinSpec,
    /// Start of the claim. The state machine uses the log time if this one is later.
    #[serde(rename = "t")]
    pub since: Timestamp,
    /// Tenant of the website or the name that owns the claim, see [`Claim::tenant`].
    #[serde(rename = "p", default, skip_serializing_if = "Option::is_none")]
    pub payer: Option<String>,
    /// Whether this pin of a tenant stands for its sites and names until a restore brings them back.
    #[serde(rename = "b", default, skip_serializing_if = "std::ops::Not::not")]
    pub stands_in: bool,
}

impl Claim {
    /// Returns whether a restore brings this claim back.
    #[doc(hidden)]
    #[must_use]
    pub fn is_restorable(&self, now: Timestamp) -> bool {
        !self.owner.is_temporary() && self.spec.expire_at.is_none_or(|end| end > now)
    }

    /// Creates a claim that starts with its command.
    #[must_use]
    pub fn new(owner: Owner, spec: PinSpec) -> Self {
        let since = Timestamp(u64::MAX);
        Self {
            owner,
            spec,
            since,
            payer: None,
            stands_in: false,
        }
    }

    /// Returns the same claim at the expense of a tenant.
    #[must_use]
    pub fn paid_by(self, tenant: Option<&str>) -> Self {
        Self {
            payer: tenant.map(str::to_owned),
            ..self
        }
    }

    /// Returns the tenant toward whose quotas the claim counts. Only this tenant can end it.
    #[must_use]
    pub fn tenant(&self) -> Option<&str> {
        match &self.owner {
            Owner::Tenant(name, _) | Owner::TenantUpdate(name, _) => Some(name),
            _ => self.payer.as_deref(),
        }
    }

    /// Returns the options that may enter the pin, which all owners share.
    pub(crate) fn shared_spec(&self) -> PinSpec {
        let mut spec = self.spec.clone();
        if self.tenant().is_some() {
            if !matches!(self.owner, Owner::Version(..)) && !self.is_for_tree() {
                spec.name.clear();
            }
            spec.metadata.retain(|key, _| key == RULES_KEY);
            spec.origins.clear();
        }
        spec
    }
}

/// Claims of a pin that has other claims than the operator's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PinClaims {
    /// Number of all claims.
    pub count: u64,
    /// Options of the operator, if the operator has a claim.
    pub operator: Option<PinSpec>,
    /// First few of the other owners.
    pub owners: Vec<Owner>,
    /// Number of the claims of tenants.
    #[serde(default)]
    pub of_tenants: u64,
    /// Claims that a restore brings back. Empty except in backups and exports.
    #[serde(skip)]
    pub saved: Vec<Claim>,
}

impl Pin {
    /// Returns the pin with its claims, even if the operator has the only one. After an unpin, they tell that it stays.
    #[doc(hidden)]
    #[must_use]
    pub fn with_claims(mut self) -> Self {
        let own = PinClaims {
            count: 1,
            operator: Some(self.spec.clone()),
            owners: Vec::new(),
            of_tenants: 0,
            saved: Vec::new(),
        };
        self.claims.get_or_insert(own.into());
        self
    }

    /// Returns the pin as a tenant sees it after an unpin that has left this claim.
    #[doc(hidden)]
    #[must_use]
    pub fn kept_by(self, owner: Owner) -> Self {
        let own = PinClaims {
            count: 1,
            operator: None,
            owners: vec![owner],
            of_tenants: 1,
            saved: Vec::new(),
        };
        Self {
            claims: Some(own.into()),
            ..self
        }
    }

    /// Returns the options of the operator's claim, or `None` if only others keep the pin.
    #[must_use]
    pub fn operator_spec(&self) -> Option<&PinSpec> {
        let claims = self.claims.as_deref();
        claims.map_or(Some(&self.spec), |claims| claims.operator.as_ref())
    }
}

impl Replication {
    /// Returns the lowest factors that fulfill both.
    #[must_use]
    pub fn join(self, other: Self) -> Self {
        match (self, other) {
            (Self::Factor { min, max }, Self::Factor { min: a, max: b }) => Self::Factor {
                min: min.max(a),
                max: max.max(b),
            },
            _ => Self::Everywhere,
        }
    }
}

impl PinSpec {
    /// Returns whether these options have at least the factors and the mode of others.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        self.mode.covers(other.mode) && self.replication.join(other.replication) == self.replication
    }

    /// Returns these options, raised where `wanted` asks for more: factors, mode, expiry and size
    /// limit. Options without rules also get the wanted rules, unless they ask for all peers.
    #[must_use]
    pub fn raised_to(&self, wanted: &Self) -> Self {
        let mut raised = self.clone();
        if !self.mode.covers(wanted.mode) {
            (raised.mode, raised.size) = (PinMode::Recursive, wanted.size);
        }
        raised.expire_at = self.expire_at.zip(wanted.expire_at).map(|(a, b)| a.max(b));
        let limits = (self.placement().max_size, wanted.placement().max_size);
        match (limits, wanted.metadata.get(MAX_SIZE_KEY)) {
            ((Some(_), None), _) => drop(raised.metadata.remove(MAX_SIZE_KEY)),
            ((Some(own), Some(other)), Some(text)) if other > own => {
                raised.metadata.insert(MAX_SIZE_KEY.into(), text.clone());
            }
            _ => {}
        }
        if self.replication == Replication::Everywhere {
            return raised;
        }
        if let Some(rules) = wanted.metadata.get(RULES_KEY)
            && !self.metadata.contains_key(RULES_KEY)
        {
            raised.metadata.insert(RULES_KEY.into(), rules.clone());
            if raised.check_restored_limits().is_err() {
                raised.metadata.remove(RULES_KEY);
            }
        }
        raised.replication = raised
            .under_rules(self.replication)
            .join(raised.under_rules(wanted.replication));
        raised
    }

    /// Returns what factors mean under the rules of these options: -1 stands for all permitted peers.
    #[must_use]
    pub fn under_rules(&self, replication: Replication) -> Replication {
        let mut spec = Self {
            replication,
            ..self.clone()
        };
        // Factors below the reserved copies stay as they are.
        let _ = spec.apply_placement();
        spec.replication
    }
}

/// Command that exists from [`LEVEL_CLAIMS`] on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum ClaimCommand {
    /// Adds claims on one CID, and pins it if necessary. An existing claim is only raised.
    Add {
        /// Claims of uploads, deployments or a backup.
        #[serde(rename = "c")]
        claims: Vec<Claim>,
        /// Selected peers. The present holders stay.
        #[serde(rename = "a")]
        allocations: Vec<PeerId>,
        /// Revision of the pin for which the leader selected the peers.
        #[serde(rename = "i")]
        if_rev: IfRev,
        /// Whether the pin gets a new revision in any case, so that its holders try again.
        #[serde(rename = "r")]
        retries: bool,
    },
    /// Pins a CID for the operator, whose claim on `from` ends as soon as the new pin has its copies.
    Update {
        /// Old content.
        #[serde(rename = "f")]
        from: Cid,
        /// Options of the new pin.
        #[serde(rename = "s")]
        spec: Box<PinSpec>,
        /// Selected peers. Empty if all members store the pin.
        #[serde(rename = "a")]
        allocations: Vec<PeerId>,
        /// Revision of the new pin for which the leader selected the peers.
        #[serde(rename = "i")]
        if_rev: IfRev,
    },
    /// Ends the claims of the updates to a CID.
    FinishUpdate {
        /// New content.
        #[serde(rename = "c")]
        to: Cid,
        /// Revision of the pin whose copies are confirmed.
        #[serde(rename = "i")]
        if_rev: Rev,
    },
    /// Removes all requests for a CID. Without requests, ends the operator's claim.
    RemoveRequests(Cid),
    /// Ends the claims of a temporary owner.
    Abandon(Owner),
    /// Ends the claim of a refused deployment on its root. Other deployments to the host continue.
    RefuseDeployment(String, Cid),
    /// Extends the claims of an upload.
    RenewUpload(u64),
    /// Pins the root of an upload for the operator, and gives it the claims of the upload.
    FinishUpload {
        /// Number of the upload.
        #[serde(rename = "u")]
        upload: u64,
        /// Options of the root.
        #[serde(rename = "s")]
        root: Box<PinSpec>,
        /// Number of the claims of the upload. The command fails if one has ended.
        #[serde(rename = "n")]
        parts: u64,
        /// Condition for the pin of the root, from [`LEVEL_TRASH`] on.
        #[serde(rename = "i", default, skip_serializing_if = "Option::is_none")]
        if_rev: Option<IfRev>,
    },
    /// Gives a root claims on its parts that were pinned without one.
    AdoptParts {
        /// Root of the sharded content.
        #[serde(rename = "r")]
        root: Cid,
        /// List to which the root must still refer.
        #[serde(rename = "l")]
        list: Cid,
        /// Shards or their list, at most `ADOPTED_PARTS_MAX`.
        #[serde(rename = "p")]
        parts: Vec<Cid>,
        /// Revision in [`StateHeader::adoption`](crate::state::StateHeader::adoption) at which all
        /// roots had their claims. If it is still current, the operator's claims on the parts end.
        #[serde(rename = "e")]
        complete_at: Option<Rev>,
    },
    /// Records that all roots have their claims, unless the revision is outdated.
    FinishAdoption(Rev),
    /// Ends all claims on a CID.
    EndAll(Cid),
    /// Makes a target the live version of a website, and creates the website if necessary.
    Deploy(Deployment),
    /// Makes an existing version live.
    RollBack {
        /// Host name of the website.
        #[serde(rename = "h")]
        host: String,
        /// Number of the version.
        #[serde(rename = "v")]
        version: u64,
    },
    /// Removes a website with its versions.
    RemoveSite {
        /// Host name of the website.
        #[serde(rename = "h")]
        host: String,
        /// Whether the claims of the versions end. Otherwise they become pins of its owner.
        #[serde(rename = "u")]
        unpin: bool,
    },
    /// Replaces the record of a name, unless its target starts with a CID that has no recursive pin.
    Publish {
        /// Name of the record.
        #[serde(rename = "n")]
        name: PeerId,
        /// Signed record.
        #[serde(rename = "r")]
        record: Box<NameRecord>,
    },
    /// Removes a preview with its claim. Has no effect on other websites.
    EndPreview {
        /// Host name of the preview.
        #[serde(rename = "h")]
        host: String,
        /// Whether the preview stays unless its time is over. A deployment may have extended it.
        #[serde(rename = "e")]
        if_ended: bool,
    },
    /// Replaces the record of a catalog, and ends the claims of its upload.
    PublishCatalog {
        /// Settings from which the leader has built the list. The command fails if they have changed.
        #[serde(rename = "c")]
        catalog: Box<Catalog>,
        /// Signed record.
        #[serde(rename = "r")]
        record: Box<NameRecord>,
    },
    /// Creates or replaces the claim of the list that the metadata names, on the selected peers.
    #[doc(hidden)]
    Sync(Box<PinSpec>, Vec<PeerId>, IfRev),
    /// Ends the claims of a list on a CID.
    #[doc(hidden)]
    Prune(Cid, ListId),
    /// Changes options of claims on a CID, on the selected peers.
    #[doc(hidden)]
    Edit(Cid, Box<PinEdit>, Vec<PeerId>, IfRev),
    /// Deletes rows from the trash of the operator or of a tenant.
    #[doc(hidden)]
    Dispose(Option<String>, Vec<RowId>, Disposal),
    /// Puts the pin of an interrupted write into the trash of the operator.
    #[doc(hidden)]
    Salvage(Box<PinSpec>),
    /// Changes the retention of the folder with this key.
    #[doc(hidden)]
    Retain(String, Retention),
    /// Ends the versions that a folder no longer keeps at a time, if its newest version still has this target.
    #[doc(hidden)]
    ExpireVersions(String, String, Timestamp),
    /// Sets the bytes of the unfinished uploads of a tenant through a peer. More bytes must fit into the quota.
    #[doc(hidden)]
    Lease(Lease),
    /// Changes the tree with this key.
    #[doc(hidden)]
    Tree(String, TreeCommand),
    /// Ends a version of the folder with this key, unless it is the newest one.
    #[doc(hidden)]
    EndVersion(String, u64),
    /// Names further sources of the content of a pin, whoever owns it. Has no effect without a pin.
    #[doc(hidden)]
    AddOrigins(Cid, Vec<String>),
}

impl ClaimCommand {
    /// Returns the feature level that this command requires.
    #[must_use]
    pub fn feature_level(&self) -> u32 {
        match self {
            Self::Add { claims, .. } => feature_level(claims),
            Self::Deploy(Deployment {
                folder: Some(options),
                ..
            }) if !options.branches.is_empty() => LEVEL_VERSIONS,
            Self::Deploy(deployment) if !deployment.message.is_empty() => LEVEL_LINKS,
            Self::EndVersion(..) => LEVEL_VERSIONS,
            Self::Edit(_, edit, ..) if edit.restored_name.is_some() => LEVEL_VERSIONS,
            Self::AddOrigins(..) => LEVEL_ORIGINS,
            Self::Tree(..) => LEVEL_FILES,
            Self::Deploy(Deployment {
                folder: Some(_), ..
            })
            | Self::Retain(..)
            | Self::ExpireVersions(..)
            | Self::Lease(_) => LEVEL_FOLDERS,
            Self::Deploy(Deployment {
                preview: Some(_), ..
            })
            | Self::EndPreview { .. } => LEVEL_PREVIEWS,
            Self::PublishCatalog { .. } => LEVEL_CATALOGS,
            Self::Salvage(_) => LEVEL_SALVAGE,
            Self::Sync(..)
            | Self::Prune(..)
            | Self::Edit(..)
            | Self::Dispose(..)
            | Self::FinishUpload {
                if_rev: Some(_), ..
            } => LEVEL_TRASH,
            Self::Deploy(deployment) if deployment.tenant.is_some() => LEVEL_TENANTS,
            _ => LEVEL_CLAIMS,
        }
    }

    /// Returns the CID that the command pins.
    #[must_use]
    pub fn pinned_cid(&self) -> Option<&Cid> {
        match self {
            Self::Add { claims, .. } => claims.first().map(|claim| &claim.spec.cid),
            Self::Edit(cid, ..) => Some(cid),
            Self::Sync(spec, ..)
            | Self::Update { spec, .. }
            | Self::FinishUpload { root: spec, .. } => Some(&spec.cid),
            _ => None,
        }
    }
}

/// Returns the feature level from which peers understand some claims.
#[must_use]
pub fn feature_level(claims: &[Claim]) -> u32 {
    match claims.iter().any(|claim| claim.tenant().is_some()) {
        _ if claims
            .iter()
            .any(|claim| matches!(claim.owner, Owner::List(..))) =>
        {
            LEVEL_TRASH
        }
        true => LEVEL_TENANTS,
        false => LEVEL_CLAIMS,
    }
}

/// New target of a website. If it is the live one, the website gets no further version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Deployment {
    /// Host name of the website.
    #[serde(rename = "h")]
    pub host: String,
    /// Path of the content.
    #[serde(rename = "t")]
    pub target: String,
    /// Token or user that deploys. Empty without a login.
    #[serde(rename = "b")]
    pub by: String,
    /// Number of versions that stay, including the live one. `None` keeps all.
    #[serde(rename = "k")]
    pub keep: Option<u64>,
    /// Whether the command fails if the target starts with a CID that has no recursive pin.
    #[serde(rename = "p")]
    pub needs_pin: bool,
    /// Number of the version in a backup. The version gets it unless another target has it.
    #[serde(rename = "n")]
    pub number: Option<u64>,
    /// Tenant to which the website belongs. Without one, a new website belongs to the operator.
    #[serde(rename = "o", default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// Set if the host is that of a preview. Its upload has the host of the website.
    #[serde(rename = "w", default, skip_serializing_if = "Option::is_none")]
    pub preview: Option<Preview>,
    /// Set if the host is the key of a folder.
    #[serde(rename = "f", default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub folder: Option<Box<VersionOptions>>,
    /// Text for the list of the versions of a website.
    #[serde(rename = "m", default, skip_serializing_if = "String::is_empty")]
    #[doc(hidden)]
    pub message: String,
}

impl Deployment {
    /// Creates a deployment without conditions.
    #[must_use]
    pub fn new(host: String, target: String) -> Self {
        Self {
            host,
            target,
            by: String::new(),
            keep: None,
            needs_pin: false,
            number: None,
            tenant: None,
            preview: None,
            folder: None,
            message: String::new(),
        }
    }

    /// Returns whether the owner of a website permits this deployment. Only the operator can change the
    /// website of another owner, and not through a restore.
    pub(crate) fn may_change(&self, site: &Site) -> bool {
        site.tenant == self.tenant || self.tenant.is_none() && self.number.is_none()
    }

    /// Returns the host of the website: the own one, or that of which the host is a preview.
    #[must_use]
    pub fn site(&self) -> &str {
        self.preview
            .as_ref()
            .map_or(&self.host, |preview| &preview.of)
    }
}
