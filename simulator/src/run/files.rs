//! Collects the results of the clients of mutable files.

use ipfs_cluster_protocol::{claim::Owner, pin::Pin};

use super::{Run, violated};
use crate::{invariants::Violation, workload::FILES_TENANT};

impl Run {
    pub(super) fn check_file_clients(&self) -> Result<(), Violation> {
        let mut files = self.workload.files();
        files.may_be_lost |= self.data_lost_at > 0 || !self.undrained.is_empty();
        files.violation.take().map_or(Ok(()), Err)
    }

    pub(super) fn check_files_finished(&self) -> Result<(), Violation> {
        let files = self.workload.files();
        let open = files.busy.keys().next().map(|number| {
            let message = format!("client {number} of the files has not finished");
            violated("requests-completed", message)
        });
        let obstacle = files.busy.values().find_map(Clone::clone);
        obstacle.or(open).map_or(Ok(()), Err)
    }

    /// Returns whether a pin of a tree may lack its content. That of a failed upload expires. The pin of a link only stays after a failure.
    pub(super) fn may_lack_files(&self, pin: &Pin) -> bool {
        let is_of_link = pin.claims.as_ref().is_some_and(|claims| {
            claims
                .owners
                .iter()
                .any(|owner| matches!(owner, Owner::Tenant(tenant, _) if tenant == FILES_TENANT))
        });
        is_of_link
            || pin.is_only_in_trees()
                && (pin.spec.expire_at.is_some() || self.workload.files().may_be_lost)
    }

    pub(super) fn report_files(&mut self) {
        let files = self.workload.files();
        let (sent, acknowledged) = (files.sent, files.acknowledged);
        drop(files);
        if sent > 0 {
            self.report_event(&format!(
                "files: peers acknowledged {acknowledged} of {sent} edits"
            ));
        }
    }
}
