//! Reports what divides a cluster: other settings, another history, or a second cluster.
//!
//! The checks also run before the recovery, which a peer with another history never finishes.

use std::{collections::BTreeSet, time::Duration};

use futures::future::{BoxFuture, join_all};
use ipfs_cluster_protocol::{
    api::overview::{ProblemCode, Severity},
    command::Session,
    id::PeerId,
    state::query,
};
use ipfs_cluster_runtime::net::Protocol;
use tokio::time::sleep;

use crate::{causes::list, cluster::Cluster, config::Config, monitor::OwnProblem};

/// Interval between two updates of the problems.
const UPDATE_INTERVAL: Duration = Duration::from_secs(2);
/// Interval of the handshakes with peers that are not members.
const PROBE_INTERVAL: Duration = Duration::from_secs(20);
/// Maximum number of these peers of each kind: listed ones, and connected ones.
const PROBED_PEERS_MAX: usize = 32;

fn names<'a>(peers: impl IntoIterator<Item = &'a PeerId>) -> String {
    list(
        &Vec::from_iter(peers.into_iter().map(PeerId::as_str)),
        "and",
    )
}

impl Cluster {
    /// Runs the checks until the peer stops.
    #[doc(hidden)]
    pub fn run_membership_checks(self, config: &Config) -> BoxFuture<'static, ()> {
        let ignored = config.go_keys.ignored.first().map(|(key, step)| {
            let message = format!("{key} has no effect on {}", config.cluster.peername);
            OwnProblem::new(Severity::Warning, message, *step)
        });
        self.0
            .monitor
            .report_problem(ProblemCode::IgnoredKey, ignored);
        self.0
            .monitor
            .report(|report| report.settings = Some(config.compared_settings()));
        let listed = config.listed_peers();
        Box::pin(
            async move { tokio::join!(self.report_divisions(), self.greet_strangers(&listed)).0 },
        )
    }

    /// A handshake tells both sides the cluster of the other.
    async fn greet_strangers(&self, listed: &[PeerId]) {
        let net = &self.0.net;
        sleep(UPDATE_INTERVAL).await;
        loop {
            let members = self.member_watch().borrow().clone();
            let mut peers = BTreeSet::from_iter(net.other_clusters(3 * PROBE_INTERVAL).into_keys());
            for known in [listed.to_vec(), Vec::from_iter(net.connected())] {
                peers.extend(
                    known
                        .into_iter()
                        .filter(|p| !members.members.contains_key(p))
                        .take(PROBED_PEERS_MAX),
                );
            }
            drop(join_all(peers.iter().map(|peer| net.open(peer, Protocol::Join))).await);
            sleep(PROBE_INTERVAL).await;
        }
    }

    /// Reports that a clone has acted as this member, while this process was frozen or cut off.
    async fn report_clone(&self, session: &Session) {
        let (name, session) = (&self.0.settings.peer_name, session.clone());
        let is_superseded = self
            .read_state(move |state| query::is_superseded(state, &session))
            .await;
        let problem = is_superseded.unwrap_or(false).then(|| {
let message = format!("a clone of {name} has written to the cluster, and may have the only blocks of uploads");
let hint = format!("restart {name}; keep the directory of the clone, and follow the steps at the end of its log");
OwnProblem::new(Severity::Critical, message, hint) });
        self.0.monitor.report_problem(ProblemCode::Fenced, problem);
    }

    async fn report_divisions(&self) {
        let (name, monitor) = (&self.0.settings.peer_name, &self.0.monitor);
        let session = self.0.consensus.sessions().next().session();
        let merge = "keep a side that has a quorum, or give one peer a quorum with `raft recover`; stop the other peers, save their pins with `ipfs-cluster-service state export`, run \
                     `state cleanup`, join them with `daemon --bootstrap ADDRESS`, and add the pins with `ipfs-cluster-ctl import`";
        loop {
            let others = self.0.net.other_clusters(3 * PROBE_INTERVAL);
            let problem = (!others.is_empty()).then(|| {
                let message = format!(
                    "{name} meets another cluster with the same secret on {}",
                    names(others.keys())
                );
                let hint = format!("give each cluster its own secret, or {merge}");
                OwnProblem::new(Severity::Warning, message, hint)
            });
            monitor.report_problem(ProblemCode::OtherCluster, problem);
            let differing = self.0.consensus.other_histories();
            monitor.set_other_histories(&differing);
            let problem = (!differing.is_empty()).then(|| {
                let message = format!(
                    "{name} has other pins than {}, for example after the return of a machine to an old snapshot",
                    names(&differing)
                );
                OwnProblem::new(Severity::Critical, message, merge)
            });
            monitor.report_problem(ProblemCode::HistoryDiffers, problem);
            self.report_clone(&session).await;
            sleep(UPDATE_INTERVAL).await;
        }
    }
}
