//! Reports the mutable files and the keys that only the Kubo node of this peer has.

use std::time::Duration;

use ipfs_cluster_ipfs::OwnData;
use ipfs_cluster_protocol::{
    api::{
        name::parse_name,
        overview::{ProblemCode, Severity},
    },
    name::Name,
    pin::PinMode,
    state::query,
};
use tokio::time::{sleep, timeout};

use crate::{
    causes::list,
    cluster::{Cluster, ClusterError},
    monitor::OwnProblem,
};

/// Minimum time between two checks.
const PAUSE: Duration = Duration::from_secs(5);
/// Maximum time between two checks. Clients can also change the node directly.
const INTERVAL: Duration = Duration::from_secs(300);
/// Like [`INTERVAL`], while the problem lasts. Its remedy does not pass the proxy.
const REMEDY_INTERVAL: Duration = Duration::from_secs(15);

impl Cluster {
    /// Notes that a client may have changed the mutable files or the keys of Kubo.
    #[doc(hidden)]
    pub fn request_check_of_unreplicated(&self) {
        self.0.unreplicated_changed.notify_one();
    }

    pub(super) async fn check_unreplicated(&self) {
        loop {
            sleep(PAUSE).await;
            let mut interval = INTERVAL;
            // Other checks report a node that fails.
            if let Ok(problem) = self.find_unreplicated().await {
                if problem.is_some() {
                    interval = REMEDY_INTERVAL;
                }
                self.0
                    .monitor
                    .report_problem(ProblemCode::NotReplicated, problem);
            }
            let _ = timeout(interval, self.0.unreplicated_changed.notified()).await;
        }
    }

    async fn find_unreplicated(&self) -> Result<Option<OwnProblem>, ClusterError> {
        let OwnData {
            files, mut keys, ..
        } = self.0.ipfs.own_data().await?;
        let pin = match files {
            Some(root) => {
                self.read_state(move |state| query::pin_by_cid(state, &root))
                    .await?
            }
            None => None,
        };
        let files = files.filter(|_| pin.is_none_or(|pin| pin.spec.mode != PinMode::Recursive));
        let names = self.records::<Name>().borrow().clone();
        let is_imported = |id: &str| {
            parse_name(id).is_ok_and(|id| names.get(&id).is_some_and(|name| name.key.is_some()))
        };
        keys.retain(|(_, id)| !is_imported(id));
        let keys = Vec::from_iter(keys.into_iter().map(|(label, _)| label));
        let (mut lost, mut steps) = (Vec::new(), Vec::new());
        if let Some(root) = files {
            lost.push("its mutable files".to_owned());
            steps.push(format!("move them into the cluster: `ipfs-cluster-ctl files import {root}`, and remove them on the node itself with `ipfs files rm`"));
        }
        if !keys.is_empty() {
            lost.push(format!("the keys {}", list(&keys, "and")));
            steps.push(
                "copy each key with `ipfs key export` and `ipfs-cluster-ctl key import`".to_owned(),
            );
        }
        let severity = if files.is_some() {
            Severity::Warning
        } else {
            Severity::Info
        };
        let (name, lost) = (&self.0.settings.peer_name, lost.join(" and "));
        let message = format!("the loss of the Kubo node of {name} would lose {lost}");
        Ok((!lost.is_empty()).then(|| OwnProblem::new(severity, message, steps.join("; "))))
    }
}
