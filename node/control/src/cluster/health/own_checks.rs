//! Checks of this peer on itself: does its store work, and does it make progress?
//!
//! The results go into the [report](crate::monitor::PeerReport) of the peer.

use std::{pin::pin, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use ipfs_cluster_ipfs::IpfsError;
use ipfs_cluster_protocol::{
    api::overview::{ProblemCode, Severity},
    id::PinSeq,
    mutation::{Mutation, is_injected},
    pin::{Pin, PinPhase},
    placement::TAG_PREFIX,
    state::query,
    status::PhaseSet,
    units::format_span,
};
use tokio::time::{Instant, sleep, timeout};

use super::overview::METRICS_TIMEOUT;
use crate::{causes::check_disks, cluster::Cluster, config::Config, monitor::OwnProblem};

/// Minimum time without a response after which a store hangs.
const HUNG_AFTER_MIN: Duration = Duration::from_secs(20);
/// Time without a block and without the end of a job after which the queue stands.
const QUEUE_STALLED_AFTER: Duration = Duration::from_secs(180);
/// Time that a node has to join the DHT.
const DHT_TIMEOUT: Duration = Duration::from_secs(60);
/// Time without progress after which a loading store counts as broken.
const LOADING_STALLED_AFTER: Duration = Duration::from_secs(1800);
/// Interval between two reports about the start of the store or the metrics.
const START_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time until a peer tells the others of damage.
const DAMAGE_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between two checks of the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Waits for a check, and reports if it hangs. A second check would only add to the queue.
async fn watched<T>(
    check: impl Future<Output = T>,
    interval: Duration,
    report: impl FnOnce(Option<String>),
) -> T {
    let (mut check, limit) = (pin!(check), HUNG_AFTER_MIN.max(2 * interval));
    if let Ok(result) = timeout(limit, &mut check).await {
        return result;
    }
    report(Some(format!(
        "no response of the store within {}",
        format_span(limit)
    )));
    check.await
}

impl Cluster {
    /// Runs the checks until the peer stops. Starts after the recovery.
    #[doc(hidden)]
    pub fn run_own_checks(self, config: Arc<Config>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if is_injected(Mutation::StoreUnchecked) {
                return std::future::pending().await;
            }
            let interval = config.cluster.monitor_ping_interval;
            tokio::join!(
                self.report_loading(),
                self.follow_damage(),
                self.follow_store(),
                self.check_reads(interval),
                self.check_writes(interval),
                self.check_progress(),
                self.check_metrics(),
                self.check_shards(),
                Box::pin(self.check_unreplicated()),
                self.check_unhashed(),
                self.salvage_dropped_pins(),
                Box::pin(self.hand_over_trash()),
            );
        })
    }

    async fn report_loading(&self) {
        let (name, code) = (&self.0.settings.peer_name, ProblemCode::StoreLoading);
        let (mut last, mut changed_at) = (None, Instant::now());
        loop {
            let percent = self.0.ipfs.loading();
            if percent != last {
                changed_at = Instant::now();
            }
            let (severity, step) = match changed_at.elapsed() < LOADING_STALLED_AFTER {
                true => (Severity::Warning, "wait before you stop another peer"),
                false => (Severity::Critical, "check its log and its disk"),
            };
            // A small store is loaded before the second check.
            if std::mem::replace(&mut last, percent).is_some() {
                let message = percent.map(|percent| {
                    format!("{name} has read {percent} % of its packs, and serves no content yet")
                });
                self.0.monitor.report_problem(
                    code,
                    message.map(|message| OwnProblem::new(severity, message, step)),
                );
            }
            sleep(START_INTERVAL).await;
        }
    }

    async fn follow_damage(&self) {
        loop {
            sleep(DAMAGE_INTERVAL).await;
            self.report_damage();
        }
    }

    /// Reports damage of the store from its discovery on. The status of its pins follows only after a check of all.
    pub(crate) fn report_damage(&self) {
        let (monitor, damaged_at) = (&self.0.monitor, self.ledger().damaged_at());
        let is_unassigned = self.ledger().has_unassigned_damage(&*self.0.ipfs);
        monitor.report(|report| {
            (report.damaged_at, report.has_unassigned_damage) = (damaged_at, is_unassigned);
        });
        monitor.report_problem(ProblemCode::ContentLost, self.damage_problem());
    }

    pub(super) fn damage_problem(&self) -> Option<OwnProblem> {
        let name = &self.0.settings.peer_name;
        let (text, step) = match self.ledger().suspects.first_block() {
            Some((cid, true)) => (
                format!(
                    "{name} has not verified its pins since Kubo dropped the corrupt block {cid}"
                ),
                "run `ipfs-cluster-ctl verify --wait`, which must leave no copy unread".to_owned(),
            ),
            Some((cid, false)) => (
                format!("{name} has found the corrupt block {cid} on Kubo"),
                format!(
                    "run `ipfs-cluster-ctl verify --wait`, and check the disk of {name}; \
                     if no pin is damaged, remove the block there with `ipfs repo verify --drop`"
                ),
            ),
            None if self.0.ipfs.has_found_damage() => (
                format!("{name} may have lost content, and checks its pins"),
                format!("wait before you stop another peer, and check the disk of {name}"),
            ),
            None if self.ledger().has_unassigned_damage(&*self.0.ipfs) => (
                format!("{name} has not verified its pins since it found a bad block"),
                format!(
                    "check the disk of {name}, and run `ipfs-cluster-ctl verify --wait`, which must leave no copy unread; repair or unpin the damaged pins"
                ),
            ),
            None => return None,
        };
        Some(OwnProblem::new(Severity::Warning, text, step))
    }

    /// Compares all pins with a node that has returned or changed its ID, because it may be empty.
    async fn follow_store(&self) {
        let mut store = self.0.monitor.own_store();
        // The tracker compares the pins at its start.
        let _ = store.wait_for(Option::is_some).await.map(drop);
        while store.changed().await.is_ok() {
            let id = store.borrow_and_update().clone();
            if let Some(id) = id {
                tracing::info!(%id, "IPFS node has returned, comparing pins");
                self.0.tracker.compare().await;
            }
        }
    }

    /// Looks up one pin in each interval. This finds a node that hangs or is empty, but keeps its ID.
    async fn check_reads(&self, interval: Duration) {
        let report = |error| self.0.monitor.report(|report| report.read_error = error);
        let mut next = PinSeq(0);
        loop {
            sleep(interval).await;
            let pin = self.next_own_pin(next).await;
            next = pin.as_ref().map_or(PinSeq(0), |pin| pin.seq.next());
            let started_at = Instant::now();
            let error = watched(self.check_pin(pin), interval, report).await.err();
            // The ping itself notices a node that refuses connections, and its return.
            let hangs = started_at.elapsed() >= HUNG_AFTER_MIN;
            report(error.filter(|_| hangs).map(|e| e.to_string()));
        }
    }

    async fn next_own_pin(&self, from: PinSeq) -> Option<Pin> {
        let pinned = PhaseSet::from([PinPhase::Pinned]);
        let first = |from| {
            self.0
                .tables
                .read_own(|own| own.phases().pins_in_phases(&pinned, from, 1).pop())
        };
        let seq = first(from).or_else(|| first(PinSeq(0)))?;
        self.read_state(move |state| query::live_pins(state, &[seq]))
            .await
            .ok()?
            .pop()
    }

    async fn check_pin(&self, pin: Option<Pin>) -> Result<(), IpfsError> {
        let cid = pin
            .as_ref()
            .map_or(self.0.settings.placeholder_cid, |pin| pin.spec.cid);
        let is_pinned = self.0.ipfs.pin_mode(cid).await?.is_some();
        match pin {
            Some(_) if !is_pinned => self.0.tracker.compare().await,
            Some(pin) => self.check_copy_without(pin, cid).await,
            None => {}
        }
        Ok(())
    }

    async fn check_writes(&self, interval: Duration) {
        let name = &self.0.settings.peer_name;
        let report = |error: Option<String>| {
            let problem = error.map(|error| {
                let message = format!("the IPFS node of {name} accepts no writes: {error}");
                OwnProblem::new(Severity::Warning, message, check_disks(name))
            });
            self.0
                .monitor
                .report_problem(ProblemCode::IpfsUnwritable, problem);
        };
        loop {
            match watched(self.0.ipfs.check_writes(), interval, report).await {
                Ok(()) => report(None),
                Err(IpfsError::Rejected(error)) => report(Some(error)),
                Err(_) => {}
            }
            sleep(interval).await;
        }
    }

    /// Reports a metric of `allocate_by` that this peer has not had since its start.
    async fn check_metrics(&self) {
        let (name, peer, monitor) = (
            &self.0.settings.peer_name,
            &self.0.local_peer,
            &self.0.monitor,
        );
        let (mut missing, mut since) = (self.0.settings.allocate_by.clone(), Instant::now());
        while !missing.is_empty() {
            sleep(START_INTERVAL).await;
            missing.retain(|metric| monitor.current_metric(metric, peer).is_none());
            // The store has its own problem.
            if monitor.store_fault(peer).is_some() || self.0.ipfs.loading().is_some() {
                since = Instant::now();
            }
            let first = missing
                .first()
                .filter(|_| since.elapsed() >= METRICS_TIMEOUT);
            let problem = first.map(|metric| {
                let step = match metric.strip_prefix(TAG_PREFIX) {
                    Some(tag) => format!("add {tag} to informer.tags.tags of {name}"),
                    None => format!("check the section informer and the IPFS node of {name}"),
                };
                OwnProblem::new(
                    Severity::Warning,
                    format!("{name} lacks the metric {metric}, so the cluster selects it for no new copy"),
                    format!("{step}, or remove {metric} from allocator.balanced.allocate_by of all peers; then restart them"),
                )
            });
            monitor.report_problem(ProblemCode::MetricMissing, problem);
        }
    }

    async fn check_progress(&self) {
        let (name, tracker, monitor) =
            (&self.0.settings.peer_name, &self.0.tracker, &self.0.monitor);
        let (mut steps, mut moved_at, mut in_dht_at) = (0, Instant::now(), Instant::now());
        loop {
            sleep(PROGRESS_INTERVAL).await;
            let has_moved = std::mem::replace(&mut steps, tracker.steps()) != steps;
            let has_cause = monitor.store_fault(&self.0.local_peer).is_some();
            if has_moved || has_cause || tracker.load().runnable == 0 {
                moved_at = Instant::now();
            }
            let stalled = (moved_at.elapsed() >= QUEUE_STALLED_AFTER).then(|| {
                let message = format!("pins wait on {name}, and its IPFS node makes no progress");
                let hint =
                    format!("check the disk and the log of {name}, or restart its IPFS node");
                OwnProblem::new(Severity::Warning, message, hint)
            });
            monitor.report_problem(ProblemCode::QueueStalled, stalled);
            if !self.0.ipfs.is_outside_dht() {
                in_dht_at = Instant::now();
            }
            let outside = (in_dht_at.elapsed() >= DHT_TIMEOUT).then(|| {
                let message =
                    format!("{name} reaches no server of the DHT, also none of Bootstrap");
                let hint = format!(
                    "set Routing.Type to none for a private cluster, or test the entry points on \
                     {name}: ipfs-cluster-service doctor"
                );
                OwnProblem::new(Severity::Warning, message, hint)
            });
            monitor.report_problem(ProblemCode::DhtUnreachable, outside);
        }
    }
}
