//! Client that denies blocks, and permits them again at the end of a run.

use std::time::Duration;

use ipfs_cluster_ctl::client::Target;
use ipfs_cluster_protocol::{api::deny::DenyRequest, id::Cid};
use tokio_util::sync::CancellationToken;

use super::{Workload, clients::Clients, tcp};
use crate::{
    simulation::Simulation,
    world::{HostId, World},
};

/// Time limit for each attempt. It exceeds that of a write, so a failed attempt has no later effect.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(500);
/// Maximum number of attempts.
const TRIES_MAX: usize = 2_000;

/// Deny rules of a run.
#[derive(Debug, Default)]
pub(super) struct Denials {
    /// Numbers of the files with a denied block.
    files: Vec<u64>,
    /// Signal to remove all rules.
    end: CancellationToken,
}

impl Workload {
    /// Denies a block of an uploaded file until [`Self::permit_all`].
    pub(crate) fn deny(&mut self, sim: &Simulation, file: u64, block: Cid, via: &[HostId]) {
        self.denials.files.push(file);
        let denial = Denial {
            request: DenyRequest {
                rules: vec![block.to_string()],
                ..DenyRequest::default()
            },
            via: via.iter().map(|host| tcp(*host)).collect(),
            clients: self.clients.clone(),
            world: sim.world().clone(),
        };
        let end = self.denials.end.clone();
        if let Some(clients) = sim.host(self.host) {
            clients.spawn(sim.now(), async move {
                denial.repeat(true).await;
                end.cancelled().await;
                denial.repeat(false).await;
            });
        }
    }

    /// Returns the numbers of the files with a denied block.
    pub(crate) fn denied_files(&self) -> &[u64] {
        &self.denials.files
    }

    /// Removes all deny rules.
    pub(crate) fn permit_all(&mut self) {
        std::mem::take(&mut self.denials).end.cancel();
    }
}

struct Denial {
    request: DenyRequest,
    /// Peers that receive the request, in turn.
    via: Vec<Target>,
    clients: Clients,
    world: World,
}

impl Denial {
    /// Adds or removes the rule. Repeats the request until it succeeds.
    async fn repeat(&self, is_denied: bool) {
        for target in self.via.iter().cycle().take(TRIES_MAX) {
            let result = tokio::time::timeout(TIMEOUT, self.request(target, is_denied)).await;
            let rules = &self.request.rules;
            self.world.note(format_args!(
                "client denies {rules:?} ({is_denied}): {result:?}"
            ));
            if matches!(result, Ok(Ok(()))) {
                return;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn request(&self, target: &Target, is_denied: bool) -> Result<(), String> {
        let client = self.clients.of(target.clone(), TIMEOUT);
        let client = client.map_err(|e| e.to_string())?;
        let changed = match is_denied {
            true => client.deny(&self.request).await,
            false => client.remove_deny_rules(&self.request).await,
        };
        changed.map(drop).map_err(|e| e.to_string())
    }
}
