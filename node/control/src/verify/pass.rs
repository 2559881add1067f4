//! Hashes and repairs the copies of one selection.
//!
//! A pass keeps one page of pins and a few blocks in memory. It shares the rate of the repair with
//! the other passes, and stops while an operator pauses the repair.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::{StreamExt, stream};
use ipfs_cluster_ipfs::{
    IpfsError,
    integrity::{Repair, WholeDags},
};
use ipfs_cluster_protocol::{
    api::{
        failure::PinFailure,
        query::Query,
        verify::{FailedCopy, LISTED_FAILURES_MAX, PeerVerification, VerifySelection, VerifyState},
    },
    id::{Cid, PeerId, PinSeq},
    pin::{Pin, PinPhase, PinType},
    state::{
        StateHeader,
        query::{self, StoredPin},
    },
    time::{Timestamp, millis},
};
use ipfs_cluster_runtime::env::wall_clock;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    Settings,
    ledger::Hashing,
    selection::{Position, Selected, SelectedCopies},
};
use crate::{
    causes::LocalFault,
    cluster::{Cluster, ClusterError},
    status::TablesView,
};

/// Number of copies that a requested pass examines concurrently. Most of them only wait for a repair.
const CONCURRENT_COPIES: usize = 8;
/// Pause of a scheduled pass after each read, as a multiple of the time of the read.
pub(super) const SCHEDULED_REST: u32 = 7;
/// Interval of the checks whether a pause has ended.
const PAUSE_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after an error of the state or the IPFS node.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Age up to which a pass waits for the copy of a pin. The tracker pins an upload a moment after its response.
const NEW_PIN_AGE: Duration = Duration::from_secs(5);
/// Number of attempts for a copy. A pass does not count those during an outage of the IPFS node.
pub(super) const ATTEMPTS_MAX: u32 = 3;

/// Progress of a pass, which survives a restart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PassRecord {
    /// Query of the selection.
    pub(super) selection: String,
    pub(super) started_at: Timestamp,
    /// First pin that is newer than the pass.
    pub(super) end: PinSeq,
    pub(super) position: Position,
    /// Last pack that a pass over all pins has hashed before these.
    #[serde(default)]
    pub(super) pack: Option<u64>,
    /// Number of the unread copies that the IPFS node refuses to pin. They hide no damage of a copy that counts.
    #[serde(default)]
    pub(super) refused: u64,
    /// Progress for clients. A scheduled pass has no time of a request.
    pub(super) report: PeerVerification,
}

/// Pass over a selection.
#[derive(Debug)]
pub(super) struct Pass {
    pub(super) record: Mutex<PassRecord>,
    /// Number of hashed bytes, including those of the copies in flight.
    bytes: AtomicU64,
}

/// Result of one step.
enum Examined {
    Whole,
    Repaired,
    Damaged(String),
    Unread(String),
    /// A full disk or a proxy keeps the IPFS node from pinning.
    Refused(String),
    Pending,
    /// The peer no longer holds the pin.
    Gone,
}

/// Start times of copies that keep all passes and the hashes for failed fetches within a rate.
#[derive(Debug)]
pub(super) struct Throttle {
    interval: Duration,
    next: Mutex<Instant>,
}

impl Throttle {
    pub(super) fn new(pins_per_second: f64) -> Self {
        let interval = Duration::try_from_secs_f64(pins_per_second.recip());
        Self {
            interval: interval
                .unwrap_or(Duration::MAX)
                .min(Duration::from_secs(3600)),
            next: Mutex::new(Instant::now()),
        }
    }

    pub(super) async fn wait(&self) {
        let start = {
            let mut next = self.next.lock();
            let start = Instant::now().max(*next);
            *next = start + self.interval;
            start
        };
        // Timers count milliseconds, so a wait for each pin would limit high rates.
        if start > Instant::now() + Duration::from_millis(1) {
            sleep_until(start).await;
        }
    }
}

impl PassRecord {
    pub(super) fn is_over_all_pins(&self) -> bool {
        self.selection.is_empty() || self.report.total.is_some()
    }
}

impl Pass {
    pub(super) fn new(record: PassRecord) -> Arc<Self> {
        Arc::new(Self {
            bytes: record.report.bytes.into(),
            record: Mutex::new(record),
        })
    }

    /// Returns the current progress.
    pub(super) fn snapshot(&self) -> PassRecord {
        let mut record = self.record.lock().clone();
        record.report.bytes = self.bytes.load(Ordering::Relaxed);
        record
    }

    pub(super) fn is_active(&self) -> bool {
        self.record.lock().report.state.is_active()
    }

    pub(super) fn is_scheduled(&self) -> bool {
        self.record.lock().report.requested_at.is_none()
    }

    /// Changes the state, unless the pass has ended.
    pub(super) fn set_state(&self, state: VerifyState, error: impl ToString) {
        let report = &mut self.record.lock().report;
        if report.state.is_active() {
            (report.state, report.error) = (state, error.to_string());
            report.ended_at = (!state.is_active()).then(|| wall_clock().into());
        }
    }

    /// Examines the remaining copies. Returns whether the pass has read all content of this peer.
    pub(super) async fn run(
        &self,
        cluster: &Cluster,
        settings: &Settings,
        rate: &Throttle,
    ) -> bool {
        let record = self.snapshot();
        let Ok(selection) = VerifySelection::from_query(&Query::parse(&record.selection)) else {
            self.set_state(VerifyState::Canceled, "");
            return false;
        };
        let copies = SelectedCopies::new(cluster.clone(), selection.clone(), record.position);
        let steps = stream::unfold(copies, |mut copies| async {
            loop {
                match copies.next().await {
                    Ok(Some((Selected::Copy(pin), _))) if pin.seq >= record.end => {}
                    Ok(step) => return step.map(|step| (step, copies)),
                    Err(error) => self.wait_after(error).await,
                }
            }
        });
        let run = Run {
            pass: self,
            cluster,
            settings,
            rate,
            whole: WholeDags::default(),
            turns: Default::default(),
        };
        while selection.is_everything()
            && let Err(error) = run.hash_packs().await
        {
            self.wait_after(error).await;
        }
        let results = steps.boxed().map(|step| run.examine(step));
        let concurrent = match self.is_scheduled() {
            true => 1,
            false => CONCURRENT_COPIES,
        };
        let mut results = results.buffered(concurrent).boxed();
        while let Some((pin, examined, position)) = results.next().await {
            self.count(&pin, examined, position);
        }
        let record = self.record.lock();
        selection.is_everything() && record.report.copies.unread == record.refused
    }

    async fn wait_after(&self, error: impl ToString) {
        self.set_state(VerifyState::Waiting, error);
        sleep(RETRY_DELAY).await;
        self.set_state(VerifyState::Running, "");
    }

    fn count(&self, pin: &Pin, examined: Examined, position: Position) {
        let mut record = self.record.lock();
        record.position = position;
        record.refused += u64::from(matches!(examined, Examined::Refused(_)));
        let report = &mut record.report;
        let copies = &mut report.copies;
        let (count, error) = match examined {
            Examined::Whole => (&mut copies.whole, None),
            Examined::Repaired => (&mut copies.repaired, None),
            Examined::Damaged(error) => (&mut copies.damaged, Some(error)),
            Examined::Unread(error) | Examined::Refused(error) => (&mut copies.unread, Some(error)),
            Examined::Pending => (&mut copies.pending, None),
            Examined::Gone => return,
        };
        *count += 1;
        if let Some(error) = error.filter(|_| report.failures.len() < LISTED_FAILURES_MAX) {
            let failure = FailedCopy::new(pin.spec.cid, &pin.spec.name, &error);
            report.failures.push(failure);
        }
    }
}

/// Running pass.
struct Run<'a> {
    pass: &'a Pass,
    cluster: &'a Cluster,
    settings: &'a Settings,
    rate: &'a Throttle,
    whole: WholeDags,
    turns: tokio::sync::Mutex<()>,
}

impl Run<'_> {
    async fn examine(&self, (step, after): (Selected, Position)) -> (Box<Pin>, Examined, Position) {
        let pin = match step {
            Selected::Copy(pin) => pin,
            Selected::Unpinned(pin, part) => {
                let cause = format!("part {part} is not pinned; upload the content again");
                return (pin, Examined::Damaged(cause), after);
            }
            Selected::Unlisted(pin, cause) => return (pin, Examined::Unread(cause), after),
        };
        self.rate.wait().await;
        let age = Duration::from_millis(wall_clock().ms_since(pin.submitted_at));
        let (mut attempts, new_until) = (0, Instant::now() + NEW_PIN_AGE.saturating_sub(age));
        loop {
            let error = match self.examine_copy(pin.seq).await {
                Ok(Examined::Pending) if Instant::now() < new_until => {
                    sleep(NEW_PIN_AGE / 25).await;
                    continue;
                }
                Ok(examined) => return (pin, examined, after),
                Err(error) => error,
            };
            attempts += match &error {
                ClusterError::Ipfs(IpfsError::Unreachable(_)) => {
                    u32::from(self.cluster.ipfs().id().await.is_ok())
                }
                ClusterError::Ipfs(_) => ATTEMPTS_MAX,
                _ => 0,
            };
            if attempts >= ATTEMPTS_MAX {
                return (pin, Examined::Unread(error.to_string()), after);
            }
            self.pass.wait_after(error).await;
        }
    }

    /// Reads the store in the order of the disk. The copies then read only what this has not found whole.
    async fn hash_packs(&self) -> Result<(), ClusterError> {
        let blocks = self.cluster.ipfs().stored_blocks();
        loop {
            self.wait_for_repair().await?;
            let (before, started_at) = (
                self.pass.record.lock().pack.unwrap_or(u64::MAX),
                Instant::now(),
            );
            // After an error, the copies read the rest.
            let Ok(Some((position, bytes))) = blocks.hash_pack(before).await else {
                return Ok(());
            };
            self.pass.record.lock().pack = Some(position);
            for counter in [&self.pass.bytes, &self.cluster.ledger().hashed_bytes] {
                counter.fetch_add(bytes, Ordering::Relaxed);
            }
            sleep(started_at.elapsed().min(PAUSE_INTERVAL) * self.rest()).await;
        }
    }

    /// Waits while the repair is paused.
    async fn wait_for_repair(&self) -> Result<(), ClusterError> {
        let mut was_paused = false;
        while is_repair_paused(self.cluster).await? {
            was_paused = true;
            self.pass.set_state(VerifyState::Paused, "");
            sleep(PAUSE_INTERVAL).await;
        }
        if was_paused {
            self.pass.set_state(VerifyState::Running, "");
        }
        Ok(())
    }

    async fn examine_copy(&self, seq: PinSeq) -> Result<Examined, ClusterError> {
        self.wait_for_repair().await?;
        let pin = self
            .cluster
            .read_state(move |state| query::stored(state, seq))
            .await?;
        let Some(pin) = pin
            .and_then(StoredPin::live)
            .filter(|pin| pin.is_held_by(self.cluster.net().local_peer()))
        else {
            return Ok(Examined::Gone);
        };
        let (cluster, cid) = (self.cluster, pin.spec.cid);
        if !cluster.ipfs().has_copy(cid, pin.spec.mode).await? {
            return Ok(self.examine_absent(&pin).await);
        }
        let mut repair = match !self.pass.is_scheduled() && self.has_other_copy(&pin) {
            true => Repair::Replace,
            false => Repair::Fetch,
        };
        let (report, is_known) = loop {
            let hashing = self.hashing(&pin, repair);
            let report = match hashing.run().await {
                Err(IpfsError::NotPinned) => return Ok(Examined::Gone),
                report => report?,
            };
            if repair == Repair::Fetch
                && !self.pass.is_scheduled()
                && report.lost == report.corrupt_blocks.len() as u64
                && self
                    .are_stored_elsewhere(&pin, &report.corrupt_blocks)
                    .await
            {
                repair = Repair::Replace;
                continue;
            }
            // Damage that another reader has found meanwhile needs a second read, which knows it.
            if hashing.is_known || report.lost > 0 || !cluster.ledger().is_damaged(seq) {
                break (report, hashing.is_known);
            }
        };
        if report.lost > 0 {
            return Ok(Examined::Damaged(report.damage.unwrap_or_default()));
        }
        if is_known {
            // The status of the pin follows without the delay of a retry.
            cluster.tracker().recover(cid).await;
        }
        Ok(match report.repaired > 0 || is_known {
            true => Examined::Repaired,
            false => Examined::Whole,
        })
    }

    fn hashing<'a>(&'a self, pin: &'a Pin, repair: Repair) -> Hashing<'a> {
        let (cluster, seq) = (self.cluster, pin.seq);
        let ledger = cluster.ledger();
        let mut hashing = ledger.hashing(&**cluster.ipfs(), seq, &pin.spec, repair);
        hashing.is_known |= cluster.own_phase(seq) == Some(PinPhase::UnexpectedlyUnpinned);
        hashing.walk.whole = Some(&self.whole).filter(|_| !hashing.is_known);
        hashing.walk.counters.push(&self.pass.bytes);
        hashing.walk.rest = self.rest();
        let PassRecord {
            pack, started_at, ..
        } = *self.pass.record.lock();
        hashing.pass_start = Some(started_at);
        hashing.walk.after_packs =
            (pack.is_some() && !hashing.is_known).then_some((started_at, &self.turns));
        hashing
    }

    /// Returns whether another connected member reports a copy. Without one, a corrupt block may be
    /// the last trace of its content.
    fn has_other_copy(&self, pin: &Pin) -> bool {
        let (members, net) = (self.cluster.member_watch(), self.cluster.net());
        let members: Vec<PeerId> = members.borrow().members.keys().cloned().collect();
        members.iter().any(|peer| {
            let phase = |tables: &TablesView<'_>| Some(tables.status(peer, pin.seq, pin.rev)?.0);
            peer != net.local_peer()
                && net.is_connected(peer)
                && self.cluster.status_tables().read(phase) == Some(PinPhase::Pinned)
        })
    }

    /// Returns whether there are blocks, and other members have all of them and the unread ones below, for example in other pins.
    async fn are_stored_elsewhere(&self, pin: &Pin, blocks: &[Cid]) -> bool {
        for cid in blocks {
            let mut spec = pin.spec.clone();
            (spec.cid, spec.pin_type) = (*cid, PinType::Data);
            if !matches!(self.cluster.is_stored_elsewhere(&spec).await, Ok(true)) {
                return false;
            }
        }
        !blocks.is_empty()
    }

    /// Examines a copy without a pin on the IPFS node.
    async fn examine_absent(&self, pin: &Pin) -> Examined {
        let shown = self.cluster.status_tables().read_own(|own| {
            let (phase, info) = own.phases().get(pin.seq)?;
            Some((phase, info.map(|info| info.error.clone())))
        });
        let error = match shown {
            Some((PinPhase::PinError | PinPhase::UnexpectedlyUnpinned, error)) => error,
            // The tracker confirms the loss, unless the node has pinned the content meanwhile.
            Some((PinPhase::Pinned, _)) if self.cluster.tracker().recover(pin.spec.cid).await => {
                None
            }
            _ if self.cluster.replicas().is_lost(pin.seq) => {
                return Examined::Damaged("the pin has lost all of its copies".to_owned());
            }
            _ => return Examined::Pending,
        };
        match error.filter(|error| !error.is_empty()) {
            Some(error) if LocalFault::of(&PinFailure::parse(&error)).is_some() => {
                Examined::Refused(format!("the peer fails to pin the content: {error}"))
            }
            Some(error) => {
                Examined::Damaged(format!("the peer fails to fetch the content: {error}"))
            }
            None => Examined::Damaged("the IPFS node lost the pin, and fetches it again".into()),
        }
    }

    /// Returns the pause after each read. A scheduled pass hurries after half of its interval.
    fn rest(&self) -> u32 {
        let age_ms = wall_clock().ms_since(self.pass.record.lock().started_at);
        match self.pass.is_scheduled() && age_ms < millis(self.settings.interval) / 2 {
            true => SCHEDULED_REST,
            false => 0,
        }
    }
}

/// Returns whether an operator has paused the repair.
pub(super) async fn is_repair_paused(cluster: &Cluster) -> Result<bool, ClusterError> {
    let header = cluster.read_state(StateHeader::load).await?;
    Ok(header.repair_paused_until > Some(wall_clock()))
}
