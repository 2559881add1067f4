//! Starts, ends and saves the passes of this peer.
//!
//! A peer has one pass for each requested selection, and one scheduled pass over all pins. The
//! peers do not coordinate their passes, so a verification needs no quorum.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{
    FutureExt, StreamExt,
    future::{AbortHandle, abortable},
    stream::FuturesUnordered,
};
use ipfs_cluster_protocol::{
    api::{
        overview::ProblemCode,
        query::Query,
        verify::{PeerVerification, VerifySelection, VerifyState},
    },
    rpc::VerifyAction,
    state::{PinSet, StateHeader, query},
    time::{Timestamp, millis},
};
use ipfs_cluster_runtime::{
    env::{Env, wall_clock},
    saved_file::SavedFile,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, timeout},
};

use super::{
    Settings, corrupt,
    damage::{Damage, SavedDamage},
    pass::{Pass, PassRecord, Throttle},
    repairs::Repairs,
    selection::Position,
    suspects::SavedSuspects,
};
use crate::cluster::{Cluster, ClusterError};

/// Maximum number of requested passes that run at the same time.
const ACTIVE_PASSES_MAX: usize = 8;
/// Maximum number of passes, including those that have ended.
const PASSES_MAX: usize = 32;
/// Maximum length of the query of a selection in bytes.
const SELECTION_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of saved damaged copies. After a restart, the next pass finds further ones.
const SAVED_DAMAGED_MAX: usize = 100_000;
/// Interval at which the peer saves its progress and checks the schedule.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout for the state of a request, and for the save of its pass.
const START_TIMEOUT: Duration = Duration::from_secs(4);

/// Age of the last pass over all pins of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LastVerified {
    /// Start of the last complete pass. The peer has read each of its copies since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<Timestamp>,
    /// Whether no pass was completed for two intervals.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_overdue: bool,
}

/// Times of the passes over all pins.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Times {
    /// First start of a version that records the times.
    first_start: Option<Timestamp>,
    /// Start of the last pass that has read all content.
    verified_at: Option<Timestamp>,
    /// Start of the last scheduled pass.
    scheduled_at: Option<Timestamp>,
    /// Whether damage needs a pass. Only files of earlier versions have this instead of [`Saved::damage`].
    #[serde(default)]
    is_suspect: bool,
}

impl Times {
    /// Returns whether a scheduled pass should start. A time in the future results from a wrong clock.
    fn is_due(&self, has_damage: bool, interval: Duration, now: Timestamp) -> bool {
        let is_recent = |at: Timestamp| at.0.abs_diff(now.0) < millis(interval);
        let mut starts = [self.verified_at, self.scheduled_at].into_iter().flatten();
        !interval.is_zero() && (has_damage || !starts.any(is_recent))
    }

    fn last_verified(&self, interval: Duration, now: Timestamp) -> LastVerified {
        let age_ms = now.ms_since(self.verified_at.or(self.first_start).unwrap_or(now));
        LastVerified {
            at: self.verified_at,
            is_overdue: !interval.is_zero() && age_ms / 2 > millis(interval),
        }
    }
}

/// Content of the file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Saved {
    times: Times,
    passes: Vec<PassRecord>,
    damaged: Vec<u64>,
    #[serde(default)]
    repairs: Repairs,
    #[serde(default)]
    damage: SavedDamage,
    #[serde(default)]
    suspects: SavedSuspects,
    #[serde(default)]
    pinned_once: Bytes,
}

#[derive(Debug)]
struct Entry {
    pass: Arc<Pass>,
    /// Handle of the running pass.
    abort: Option<AbortHandle>,
}

#[derive(Debug)]
struct State {
    interval: Duration,
    times: Times,
    /// Passes, the oldest first.
    entries: Vec<Entry>,
    repairs: Repairs,
}

/// Passes of this peer.
#[derive(Debug, Default)]
pub(crate) struct Passes {
    /// `None` until the file is read.
    state: Mutex<Option<State>>,
    changed: Notify,
    /// Changes after each save.
    saved: watch::Sender<()>,
    /// Age of the last pass over all pins. `None` until the file is read.
    pub(crate) last_verified: watch::Sender<Option<LastVerified>>,
}

impl State {
    fn requested(&self, selection: &str) -> Option<&Entry> {
        let mut entries = self.entries.iter();
        entries.find(|e| !e.pass.is_scheduled() && e.pass.record.lock().selection == selection)
    }

    /// Adds a pass in place of its predecessor. A request for a running pass only renews its time.
    fn add(&mut self, record: PassRecord) -> Result<(), ClusterError> {
        let requested_at = record.report.requested_at;
        let is_same = |entry: &Entry| {
            entry.pass.is_scheduled() == requested_at.is_none()
                && entry.pass.record.lock().selection == record.selection
        };
        let active = || self.entries.iter().filter(|entry| entry.pass.is_active());
        if let Some(running) = active().find(|entry| is_same(entry)) {
            running.pass.record.lock().report.requested_at = requested_at;
            return Ok(());
        }
        let requested = active().filter(|entry| !entry.pass.is_scheduled());
        if requested_at.is_some() && requested.count() >= ACTIVE_PASSES_MAX {
            return Err(ClusterError::unavailable(format!(
                "{ACTIVE_PASSES_MAX} verifications run on this peer; wait for one, or end it with \
                 `ipfs-cluster-ctl verify --cancel`"
            )));
        }
        self.entries.retain(|entry| !is_same(entry));
        let ended = self.entries.iter().position(|e| !e.pass.is_active());
        if let Some(oldest) = ended.filter(|_| self.entries.len() >= PASSES_MAX) {
            self.entries.remove(oldest);
        }
        let pass = Pass::new(record);
        self.entries.push(Entry { pass, abort: None });
        Ok(())
    }

    /// Records a pass that has read all content. A scheduled pass is then needless.
    fn set_verified(&mut self, started_at: Timestamp) {
        let now = wall_clock();
        let known = self.times.verified_at.filter(|at| *at <= now);
        self.times.verified_at = known.max(Some(started_at));
        for entry in self.entries.iter().filter(|e| e.pass.is_scheduled()) {
            if entry.pass.record.lock().started_at < started_at {
                entry.cancel();
            }
        }
    }
}

impl Entry {
    fn cancel(&self) {
        self.pass.set_state(VerifyState::Canceled, "");
        self.abort.iter().for_each(AbortHandle::abort);
    }
}

impl Passes {
    /// Reads the passes and the damaged copies of the last run.
    pub(super) async fn load(
        &self,
        cluster: &Cluster,
        settings: &Settings,
        env: &Env,
    ) -> SavedFile<Saved> {
        let (file, mut saved) =
            SavedFile::<Saved>::open(settings.file.clone(), "verify", env).await;
        let damaged = saved.damaged.into_iter().collect();
        cluster.ledger().add_damaged(&damaged);
        cluster.ledger().suspects.load(saved.suspects, wall_clock());
        cluster.ledger().pinned_once.load(&saved.pinned_once);
        cluster.ledger().damage.load(saved.damage);
        if std::mem::take(&mut saved.times.is_suspect) || damage_reports(cluster) > 0 {
            cluster.ledger().add_damage(Damage::Symptom(wall_clock()));
        }
        saved.times.first_start.get_or_insert_with(wall_clock);
        let entries = saved.passes.into_iter().map(|record| {
            let pass = Pass::new(record);
            pass.set_state(VerifyState::Running, "");
            Entry { pass, abort: None }
        });
        *self.state.lock() = Some(State {
            interval: settings.interval,
            times: saved.times,
            entries: entries.collect(),
            repairs: saved.repairs,
        });
        file
    }

    fn report_repairs(&self, cluster: &Cluster) {
        let problem = self.with(|state| {
            state.repairs.update(cluster.ledger(), wall_clock());
            state
                .repairs
                .problem(&cluster.settings().peer_name, state.times.verified_at)
        });
        cluster
            .monitor()
            .report_problem(ProblemCode::DamageRepaired, problem.ok().flatten());
    }

    fn update_last_verified(&self) {
        let last = |state: &mut State| state.times.last_verified(state.interval, wall_clock());
        let last = self.with(last).ok();
        self.last_verified
            .send_if_modified(|old| std::mem::replace(old, last) != last);
    }

    fn with<T>(&self, access: impl FnOnce(&mut State) -> T) -> Result<T, ClusterError> {
        let result = self.state.lock().as_mut().map(access);
        result.ok_or_else(|| ClusterError::unavailable("the peer is not ready"))
    }

    /// Handles a request of any member, and returns the progress of this peer.
    pub(crate) async fn respond(
        &self,
        cluster: &Cluster,
        selection: String,
        action: VerifyAction,
    ) -> Result<PeerVerification, ClusterError> {
        match action {
            VerifyAction::Start {
                requested_at,
                index,
            } => {
                let deadline = Instant::now() + START_TIMEOUT;
                let applied = cluster.consensus().wait_applied(index, deadline).await;
                applied.map_err(|_| ClusterError::NotAppliedInTime(START_TIMEOUT))?;
                let mut record = new_record(cluster, selection.clone()).await?;
                record.report.requested_at = Some(requested_at.into());
                self.with(|state| state.add(record))??;
                self.wait_for_save().await;
            }
            VerifyAction::Cancel => {
                self.with(|state| state.requested(&selection).map(Entry::cancel))?;
                self.wait_for_save().await;
            }
            _ => {}
        }
        let pass = self.with(|state| Some(state.requested(&selection)?.pass.snapshot()))?;
        let local_peer = cluster.net().local_peer().clone();
        let not_started = || PeerVerification::new(local_peer, VerifyState::NotStarted);
        Ok(pass.map_or_else(not_started, |pass| pass.report))
    }

    /// Waits until a restart would know the last change, unless the disk is too slow.
    async fn wait_for_save(&self) {
        let mut saved = self.saved.subscribe();
        let two_saves = async {
            // The first save may have started before the change.
            for _ in 0..2 {
                self.changed.notify_one();
                let _ = saved.changed().await;
            }
        };
        let _ = timeout(START_TIMEOUT, two_saves).await;
    }

    async fn schedule(&self, cluster: &Cluster) -> Result<(), ClusterError> {
        let unverified = cluster.ledger().damage.unverified(damage_reports(cluster));
        let is_due = self.with(|state| {
            let active = || state.entries.iter().filter(|e| e.pass.is_active());
            let covers = |entry: &Entry| {
                let pass = entry.pass.record.lock();
                pass.is_over_all_pins() && Some(pass.started_at) >= unverified
            };
            let has_damage = unverified.is_some() && !active().any(covers);
            !active().any(|e| e.pass.is_scheduled())
                && state.times.is_due(has_damage, state.interval, wall_clock())
        });
        if is_due? {
            let mut record = new_record(cluster, String::new()).await?;
            self.with(|state| {
                // The pass also covers the damage that was found meanwhile.
                record.started_at = wall_clock();
                state.times.scheduled_at = Some(record.started_at);
                state.add(record)
            })??;
        }
        Ok(())
    }

    fn finish(&self, cluster: &Cluster, pass: &Pass, has_read_all: bool) {
        let is_over_all_pins = pass.record.lock().is_over_all_pins();
        let PassRecord {
            selection,
            started_at,
            report,
            ..
        } = pass.snapshot();
        if has_read_all {
            let _ = self.with(|state| state.set_verified(started_at));
        }
        if is_over_all_pins {
            let damage = &cluster.ledger().damage;
            damage.set_verified(started_at, has_read_all, damage_reports(cluster));
        }
        cluster.report_damage();
        pass.set_state(VerifyState::Done, "");
        let (copies, bytes) = (report.copies, report.bytes);
        if copies.examined() > 0 {
            tracing::info!(
                selection,
                bytes,
                copies.whole,
                copies.repaired,
                copies.damaged,
                copies.unread,
                "verified copies"
            );
        }
        self.changed.notify_one();
    }
}

fn damage_reports(cluster: &Cluster) -> u64 {
    *cluster.ipfs().damage_reports().borrow()
}

async fn new_record(cluster: &Cluster, selection: String) -> Result<PassRecord, ClusterError> {
    if selection.len() > SELECTION_BYTES_MAX {
        return Err(ClusterError::invalid("the selection is too long"));
    }
    let parsed = VerifySelection::from_query(&Query::parse(&selection));
    let is_everything = parsed.map_err(ClusterError::invalid)?.is_everything();
    let (started_at, local_peer) = (wall_clock(), cluster.net().local_peer().clone());
    let mut report = PeerVerification::new(local_peer.clone(), VerifyState::Running);
    let read = cluster.read_state(move |state| {
        let mut total = None;
        if is_everything && let Some(member) = query::member(state, &local_peer)? {
            let allocated = query::set_len(state, PinSet::Allocated(member.number))?;
            total = Some(allocated + query::set_len(state, PinSet::Everywhere)?);
        }
        Ok((StateHeader::load(state)?.next_seq, total))
    });
    let end;
    (end, report.total) = read.await?;
    Ok(PassRecord {
        selection,
        started_at,
        end,
        position: Position::default(),
        pack: None,
        refused: 0,
        report,
    })
}

/// Runs and saves the passes. Never returns.
pub(super) async fn run(
    cluster: &Cluster,
    settings: &Settings,
    file: SavedFile<Saved>,
    rate: &Throttle,
) {
    let (passes, suspects) = (&cluster.verifier().passes, &cluster.ledger().suspects);
    let mut running = FuturesUnordered::new();
    loop {
        let step = async {
            if let Err(error) = passes.schedule(cluster).await {
                tracing::debug!(%error, "failed to schedule verification");
            }
            passes.update_last_verified();
            passes.report_repairs(cluster);
            // A client that has just seen the damage must find the doubt in the status.
            cluster.report_damage();
            let (saved_suspects, additions) = suspects.snapshot();
            let saved = passes.with(|state| Saved {
                times: state.times,
                repairs: state.repairs,
                passes: state.entries.iter().map(|e| e.pass.snapshot()).collect(),
                damaged: cluster.ledger().damaged(SAVED_DAMAGED_MAX),
                damage: cluster.ledger().damage.snapshot(),
                suspects: saved_suspects,
                pinned_once: cluster.ledger().pinned_once.snapshot(),
            });
            if let Ok(saved) = saved {
                file.save(saved).await;
            }
            passes.saved.send_replace(());
            if file.is_saved() {
                suspects.saved.send_replace(additions);
            }
        };
        drive(&mut running, step).await;
        let _ = passes.with(|state| {
            let waiting = state.entries.iter_mut().filter(|e| e.abort.is_none());
            for entry in waiting.filter(|entry| entry.pass.is_active()) {
                let pass = entry.pass.clone();
                let (run, abort) = abortable(async move {
                    let has_read_all = pass.run(cluster, settings, rate).await;
                    let started_at = pass.record.lock().started_at;
                    corrupt::check(cluster, None, has_read_all.then_some(started_at)).await;
                    passes.finish(cluster, &pass, has_read_all);
                });
                entry.abort = Some(abort);
                running.push(run.boxed());
            }
        });
        let pause = async {
            tokio::select! {
                biased;
                () = passes.changed.notified() => {}
                () = suspects.unsaved.notified() => {}
                () = cluster.ledger().damage.added.notified() => {}
                () = sleep(SAVE_INTERVAL) => {}
            }
        };
        drive(&mut running, pause).await;
    }
}

/// Runs the passes until another future has ended.
async fn drive<F: Future>(running: &mut FuturesUnordered<F>, until: impl Future<Output = ()>) {
    let mut until = std::pin::pin!(until);
    loop {
        tokio::select! {
            biased;
            () = &mut until => return,
            Some(_) = running.next() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEEK: Duration = Duration::from_secs(7 * 86_400);

    fn day(n: u64) -> Timestamp {
        Timestamp(n * 86_400_000)
    }

    #[test]
    fn pass_is_due_each_interval() {
        let mut times = Times::default();
        assert!(
            times.is_due(false, WEEK, day(100)) && !times.is_due(false, Duration::ZERO, day(100))
        );
        times.scheduled_at = Some(day(100));
        assert!(!times.is_due(false, WEEK, day(106)) && times.is_due(false, WEEK, day(107)));
        times.verified_at = Some(day(105));
        assert!(!times.is_due(false, WEEK, day(111)) && times.is_due(false, WEEK, day(112)));
        assert!(times.is_due(false, WEEK, day(50)), "the clock was ahead");
        assert!(times.is_due(true, WEEK, day(106)));
        assert!(!times.is_due(true, Duration::ZERO, day(106)));
    }

    #[test]
    fn pass_is_overdue_after_two_intervals() {
        let mut times = Times {
            first_start: Some(day(100)),
            ..Times::default()
        };
        let is_overdue = |times: &Times, n| times.last_verified(WEEK, day(n)).is_overdue;
        assert!(!is_overdue(&times, 114) && is_overdue(&times, 115));
        times.verified_at = Some(day(110));
        assert!(!is_overdue(&times, 124) && is_overdue(&times, 125));
        assert!(!times.last_verified(Duration::ZERO, day(900)).is_overdue);
    }
}
