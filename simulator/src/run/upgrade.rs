//! Checks the feature level of a cluster whose peers start as an earlier version.
//!
//! | property | meaning |
//! |---|---|
//! | `level-supported` | The level of the cluster is never above that of a running member. |
//! | `level-raised` | In the end, the cluster has the highest level that all members support. |

use std::time::Duration;

use ipfs_cluster_protocol::command::FEATURE_LEVEL_MAX;

use super::{Run, micros, violated};
use crate::{invariants::Violation, machines::host::Host};

impl Run {
    /// Returns the highest level that all members support.
    fn common_level(&self) -> u32 {
        let hosts = self.active_peers.iter().filter_map(|p| self.sim.host(*p));
        let levels = hosts.map(Host::feature_level);
        levels.min().unwrap_or(FEATURE_LEVEL_MAX)
    }

    pub(super) fn cluster_level(&self) -> u32 {
        let newest = self.newest_snapshot();
        newest.map_or(0, |view| view.state_header.feature_level)
    }

    /// Checks the level in a new snapshot.
    pub(super) fn check_level(&self, level: u32) -> Result<(), Violation> {
        let common = self.common_level();
        if level > common {
            let message = format!("the cluster has level {level}, but a member only {common}");
            return Err(violated("level-supported", message));
        }
        Ok(())
    }

    /// Runs until the leader has raised the level.
    pub(super) fn wait_for_level(&mut self, limit: Duration) -> Result<(), Violation> {
        let deadline = self.sim.now() + micros(limit);
        while self.cluster_level() < self.common_level() {
            if self.sim.now() >= deadline {
                let message = format!("the cluster stays at level {}", self.cluster_level());
                return Err(violated("level-raised", message));
            }
            self.step()?;
        }
        let level = self.cluster_level();
        self.report_event(&format!("cluster has feature level {level}"));
        Ok(())
    }
}
