//! Damages blocks for the clients of folders, and collects their results.

use std::collections::BTreeSet;

use super::{Run, violated};
use crate::{invariants::Violation, observe::Observation};

impl Run {
    /// Flips the requested bits, and marks the folders that the cluster may lose.
    pub(super) fn serve_folder_clients(&self) {
        for folder in self.workload.folders().busy.values_mut() {
            folder.may_be_lost |=
                folder.started_at <= self.data_lost_at || !self.undrained.is_empty();
            if let Some(bytes) = folder.damage.take() {
                self.active_peers
                    .iter()
                    .filter_map(|peer| self.sim.host(*peer))
                    .for_each(|host| host.disk().flip_bit(&bytes));
            }
        }
    }

    /// Tells the invariants which claims change.
    pub(super) fn watch_folders(&mut self) -> Result<(), Violation> {
        let roots = Vec::from_iter(
            self.workload
                .folders()
                .busy
                .values()
                .flat_map(|folder| &folder.roots)
                .copied(),
        );
        roots.into_iter().try_for_each(|cid| {
            self.observe(Observation::ClaimRequested {
                cid,
                at: self.sim.now(),
            })
        })
    }

    pub(super) fn check_folders_finished(&self) -> Result<(), Violation> {
        let folders = self.workload.folders();
        let open = folders.busy.keys().next().map(|number| {
            violated(
                "requests-completed",
                format!("the client of folder{number} has not finished"),
            )
        });
        folders
            .busy
            .values()
            .find_map(|folder| folder.obstacle.clone())
            .or(open)
            .map_or(Ok(()), Err)
    }

    /// Unpins the uploads of versions that no IPFS node has completed. A leaving peer with a part of them would stay
    /// until they expire.
    pub(super) fn give_up_failed_versions(&self) {
        let stored = self.snapshots.values().flat_map(|view| &view.ipfs_pins);
        let pins = self
            .newest_snapshot()
            .into_iter()
            .flat_map(|state| &state.pins);
        let temporary = pins.filter(|pin| pin.spec.expire_at.is_some());
        let mut roots = BTreeSet::from_iter(temporary.map(|pin| pin.spec.cid));
        roots.retain(|root| !stored.clone().any(|pins| pins.contains(root)));
        self.workload.give_up_versions(&self.sim, &roots);
    }

    pub(super) fn report_folders(&mut self) {
        let folders = self.workload.folders();
        let (all, whole, repaired) = (folders.roots.len(), folders.whole, folders.repaired);
        drop(folders);
        if all > 0 {
            self.report_event(&format!(
                "folders: clients saved and read {whole} of {all} versions, and repaired {repaired}"
            ));
        }
    }
}
