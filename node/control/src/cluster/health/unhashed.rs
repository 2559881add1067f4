//! Reports a Kubo node that would give corrupt blocks to its own clients.

use std::time::Duration;

use ipfs_cluster_ipfs::IpfsError;
use ipfs_cluster_protocol::api::overview::{ProblemCode, Severity};
use tokio::time::sleep;

use crate::{cluster::Cluster, monitor::OwnProblem};

/// Time between two checks.
const INTERVAL: Duration = Duration::from_secs(30);

impl Cluster {
    pub(super) async fn check_unhashed(&self) {
        loop {
            match self.0.ipfs.hashes_reads().await {
                // Other checks report a node that does not respond.
                Err(IpfsError::Unreachable(_)) => {}
                // A node may hide its configuration.
                hashes => {
                    let problem = (hashes == Ok(false)).then(|| self.unhashed_problem());
                    let monitor = &self.0.monitor;
                    monitor.report_problem(ProblemCode::ReadsUnhashed, problem);
                }
            }
            sleep(INTERVAL).await;
        }
    }

    fn unhashed_problem(&self) -> OwnProblem {
        let name = &self.0.settings.peer_name;
        OwnProblem::new(
            Severity::Info,
            format!(
                "the Kubo node of {name} does not hash what it reads, so its own API and gateway can return damaged content"
            ),
            "run `ipfs config --json Datastore.HashOnRead true` on its machine, and restart Kubo",
        )
    }
}
