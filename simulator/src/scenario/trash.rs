//! Settings for the checks of the trash, of folders and of mutable files. The collections for the latter two would empty the trash.

use ipfs_cluster_protocol::trash::GRACE_MS;
use serde::{Deserialize, Serialize};

use super::Scenario;
use crate::{workload::Form, world::Rng};

/// Storage limit of a nearly full store. The workload must fit into 9 % of it.
pub(crate) const FULL_STORE_BYTES: u64 = 8 << 20;
/// Maximum number of CIDs of a workload with nearly full stores.
const FULL_STORE_CIDS_MAX: u64 = 40;
/// Numbers of the clients, in the random runs that permit them.
const CLIENT_COUNTS: [u8; 4] = [0, 0, 2, 4];

/// Clients that remove and restore files, and the collections that endanger these files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct TrashConfig {
    /// Number of concurrent clients.
    pub(crate) clients: u8,
    /// Whether the embedded stores stay above 90 % of their limit.
    pub(crate) full_stores: bool,
    /// Minimum number of files that are readable after an automatic collection found them in the trash.
    pub(crate) spared_min: usize,
    /// Whether every third file belongs to a tenant.
    pub(crate) tenant: bool,
}

impl TrashConfig {
    pub(super) fn is_unused(&self) -> bool {
        *self == Self::default()
    }
}

impl Scenario {
    /// Draws the settings. They depend on the faults.
    pub(super) fn randomize_trash(&mut self) {
        let mut rng = Rng::new(self.seed, "trash settings");
        let clients = *rng.pick(&CLIENT_COUNTS).unwrap_or(&0);
        if clients > 0 && self.permits_trash() && self.clock_error_max() < GRACE_MS / 1_000 {
            self.peer_config.trash.clients = clients;
            self.peer_config.trash.tenant =
                self.workload.records_per_second == 0 && rng.chance_ppm(500_000);
            self.peer_config.trash.full_stores = self.permits_full_stores();
        }
        if self.permits_folders() {
            self.peer_config.folder_clients = rng.in_range(0, 2) as u8;
            self.peer_config.file_clients = *rng.pick(&[0, 0, 1, 2]).unwrap_or(&0);
        }
    }

    pub(super) fn check_trash(&self) -> Result<(), String> {
        let trash = &self.peer_config.trash;
        if trash.clients > 0 && !self.permits_trash() {
            return Err(
                "trash.clients excludes followers, claims and first_feature_level".to_owned(),
            );
        }
        if self
            .peer_config
            .folder_clients
            .max(self.peer_config.file_clients)
            > 0
            && !self.permits_folders()
        {
            return Err("folder_clients and file_clients exclude trash.clients, followers, claims, records and first_feature_level".to_owned());
        }
        if trash.full_stores && !self.permits_full_stores() {
            return Err(format!(
                "trash.full_stores excludes bursts, sharded uploads and more than {FULL_STORE_CIDS_MAX} cids"
            ));
        }
        Ok(())
    }

    fn permits_folders(&self) -> bool {
        self.permits_trash()
            && self.peer_config.trash.clients == 0
            && self.workload.records_per_second == 0
    }

    fn permits_trash(&self) -> bool {
        self.followers == 0
            && self.claim_rounds() == 0
            && self.peer_config.first_feature_level.is_none()
    }

    fn permits_full_stores(&self) -> bool {
        self.burst_pins() + self.uploads(Form::Sharded) == 0
            && self.workload.cids <= FULL_STORE_CIDS_MAX
    }
}
