//! Trees of mutable files (`ipfs files`). The operator and each tenant have one.
//!
//! A tree is the folder [`TREE_NAME`], and its root is the newest version. Edits change this version for
//! [`VERSION_INTERVAL_MS`], and the next edit then starts another one.

use serde::{Deserialize, Serialize};

use crate::{
    claim::{Claim, Owner},
    id::{Cid, PeerId},
    pin::{Pin, PinSpec},
    records::folder::{folder_key, split_key},
    time::Timestamp,
};

/// Name of the folder, and of its pins.
pub const TREE_NAME: &str = "ipfs-files";
/// Time in milliseconds for which edits change the same version.
pub const VERSION_INTERVAL_MS: u64 = 3600 * 1000;
/// Number of versions that a new tree keeps.
pub(crate) const KEPT_VERSIONS: u64 = 24;
/// Number in [`Owner::Files`] for the next root.
pub const NEXT_ROOT: u64 = u64::MAX;

/// Returns the key of the folder of the operator or of a tenant.
#[must_use]
pub fn tree_key(tenant: Option<&str>) -> String {
    folder_key(tenant, TREE_NAME)
}

/// Returns whether the key of a folder is that of a tree.
#[must_use]
pub fn is_tree(key: &str) -> bool {
    split_key(key).is_some_and(|(_, name)| name == TREE_NAME)
}

impl Owner {
    /// Returns the key of the tree for whose roots or links the owner stands.
    #[doc(hidden)]
    #[must_use]
    pub fn tree(&self) -> Option<&str> {
        match self {
            Self::Version(key, _) | Self::Files(key, _) | Self::Deployment(key) if is_tree(key) => {
                Some(key)
            }
            _ => None,
        }
    }
}

impl Claim {
    /// Returns whether the claim is that of a tree, or stands for a version of one during a restore.
    pub(crate) fn is_for_tree(&self) -> bool {
        self.owner.tree().is_some()
            || (self.stands_in || self.owner == Owner::Backup) && self.spec.name == TREE_NAME
    }
}

impl Pin {
    /// Returns whether only trees keep the pin. Nothing publishes it then, because a root reveals all files.
    #[doc(hidden)]
    #[must_use]
    pub fn is_only_in_trees(&self) -> bool {
        let Some(claims) = self.claims.as_ref().filter(|all| all.operator.is_none()) else {
            return false;
        };
        // Of the requests of tenants, only those that stand for a root give the pin a name.
        let is_restored = |owner: &Owner| matches!(owner, Owner::Backup | Owner::Tenant(..));
        claims.owners.iter().all(|owner| owner.tree().is_some())
            || self.spec.name == TREE_NAME && claims.owners.iter().all(is_restored)
    }
}

/// Command of the leader for a tree.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum TreeCommand {
    /// Pins the next root on these peers, in place of an earlier attempt.
    #[serde(rename = "p")]
    Prepare {
        #[serde(rename = "s")]
        spec: Box<PinSpec>,
        #[serde(rename = "a")]
        allocations: Vec<PeerId>,
        /// Present root, and an upper bound of the bytes that it lacks.
        #[serde(rename = "b")]
        base: Option<(Cid, u64)>,
    },
    #[serde(rename = "s")]
    SetRoot(Box<NewRoot>),
    /// Ends claims of [`Owner::Files`] with these CIDs and numbers.
    #[serde(rename = "r")]
    Release(Vec<(Cid, u64)>),
    /// Lowers the bytes that a root adds to its base. The bounds of the single edits include all that was overwritten.
    #[serde(rename = "m")]
    Measure {
        #[serde(rename = "c")]
        root: Cid,
        #[serde(rename = "b")]
        base: Cid,
        #[serde(rename = "a")]
        added: u64,
    },
}

/// Change of the root of a tree to the prepared one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewRoot {
    #[serde(rename = "c")]
    pub root: Cid,
    /// Root to which the leader has applied the edits. With another one, the command fails.
    #[serde(rename = "i")]
    pub if_root: Option<Cid>,
    /// Token or user of the last edit.
    #[serde(rename = "b")]
    pub by: String,
    /// Whether the former root stays a version in any case.
    #[serde(rename = "v")]
    pub starts_version: bool,
    /// Content that the root links, and whose temporary claims end.
    #[serde(rename = "l")]
    pub linked: Vec<Cid>,
    /// Former roots that no holder needs, as in [`TreeCommand::Release`].
    #[serde(rename = "r")]
    pub released: Vec<(Cid, u64)>,
    /// Time that a majority confirms, for the retention.
    #[serde(rename = "t")]
    pub now: Timestamp,
}
