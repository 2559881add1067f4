//! Requests of other parts of the peer to the tracker.

use std::sync::atomic::Ordering;

use ipfs_cluster_ipfs::IpfsError;
use ipfs_cluster_protocol::{
    id::{Cid, PinSeq},
    limits::LIST_PAGE_PINS_MAX,
    pin::PinPhase,
    rpc::PinAttempts,
    state::query::{self, StoredPin},
    status::PhaseSet,
    time::millis,
};
use tokio::time::Instant;

use super::Reconciler;
use crate::tracker::{TrackerRequest, UNPIN_DISABLED, queue::Place, select_extra};

/// Maximum number of pins that one request to recover all pins retries.
const RECOVERED_PINS_MAX: usize = 65_536;
/// Phases that a request to recover a pin ends.
const ERROR_PHASES: [PinPhase; 3] = [
    PinPhase::PinError,
    PinPhase::UnpinError,
    PinPhase::UnexpectedlyUnpinned,
];

impl Reconciler {
    pub(super) async fn handle_request(&mut self, request: TrackerRequest) {
        match request {
            TrackerRequest::Recover(cid, reply) => {
                let found = self.find_pin(cid).await;
                if let Some((seq, _)) = found {
                    self.repeat_request(seq);
                }
                match found {
                    Some((seq, phase)) if ERROR_PHASES.contains(&phase) => {
                        self.retry_now(seq, phase);
                        let _ = reply.send(true);
                    }
                    Some((seq, PinPhase::Pinned)) => self.check_pin(seq, reply).await,
                    _ => {
                        let _ = reply.send(false);
                    }
                }
            }
            TrackerRequest::RecoverAll(reply) => {
                let failed = self.all_failed().await;
                for (seq, phase, _) in &failed {
                    self.retry_now(*seq, *phase);
                }
                let _ = reply.send(failed.into_iter().map(|(_, _, cid)| cid).collect());
                self.content_checks.request();
            }
            TrackerRequest::Compare => self.comparison.next_at = Instant::now(),
            TrackerRequest::UnpinExtra(cid, reply) => {
                let _ = reply.send(self.unpin_extra(cid).await);
                return;
            }
            TrackerRequest::Attempts(seq, reply) => {
                let mut attempts = self.attempts(seq);
                if let Some(StoredPin::Live(pin)) = self.stored_pin(seq).await {
                    attempts.search = self.context.parts.ipfs.provider_search(&pin.spec.cid);
                }
                let _ = reply.send(attempts);
                return;
            }
        }
        // The user expects an attempt, even if the IPFS node did not respond recently.
        self.ipfs_retry_at = Instant::now();
    }

    /// Lets a running job repeat its request to Kubo. The embedded node notices each new block.
    fn repeat_request(&self, seq: PinSeq) {
        let is_kubo = !self.context.parts.ipfs.has_member_source();
        let task = self
            .tasks
            .get(&seq)
            .filter(|task| is_kubo && task.running.is_some());
        if let Some(received) = task.and_then(|task| task.received.as_ref()) {
            received.repeat();
        }
    }

    /// No job starts meanwhile, so none can count on the pin after the state has assigned it again.
    async fn unpin_extra(&self, cid: Cid) -> Result<(), IpfsError> {
        let parts = &self.context.parts;
        if parts.unpin_disable {
            return Err(IpfsError::rejected(UNPIN_DISABLED));
        }
        let peer = parts.local_peer.clone();
        let extra = parts
            .state
            .read(move |state| select_extra(state, &peer, vec![cid]));
        match extra.await.map_err(IpfsError::rejected)?.is_empty() {
            true => Err(IpfsError::rejected("the cluster pins it on this peer")),
            false => parts.ipfs.unpin(cid).await,
        }
    }

    /// Returns the progress with a pin.
    fn attempts(&self, seq: PinSeq) -> PinAttempts {
        let task = self.tasks.get(&seq);
        let received = task.and_then(|task| task.received.as_ref());
        let running = task.and_then(|task| task.running.as_ref());
        let waits = running
            .and(received)
            .is_some_and(|r| r.waits.load(Ordering::Relaxed));
        let running = running.filter(|_| !waits);
        let place = self.queue.place(seq);
        let pins_ahead = match place {
            Some(Place::Behind(pins)) => Some(pins),
            Some(Place::DelayedUntil(_)) => None,
            None if waits => Some(self.context.parts.config.concurrent_pins),
            None => {
                let pins = self.overflow.place(seq);
                pins.map(|pins| self.queue.len() + pins)
                    .or_else(|| self.admission.line_len(seq))
            }
        };
        let tables = &self.context.parts.tables;
        let shown = tables.read_own(|own| {
            let (phase, info) = own.phases().get(seq)?;
            Some((phase, info.cloned()))
        });
        let info = shown.as_ref().and_then(|(_, info)| info.as_ref());
        // After a snapshot, the former phases stay until the scan has ended. A new table has none.
        let awaits_scan = (self.scan.as_ref())
            .is_some_and(|scan| scan.rebuilds_table && !scan.changed_pins.contains(seq.0));
        let former = Some(tables.read(|all| all.as_of(&self.context.parts.local_peer)));
        let former = former.filter(|rev| awaits_scan && rev.0 > 0);
        // An upload must be able to tell a search of Kubo from the hash of a lost copy. The embedded node
        // hashes during its fetch.
        let searches = !self.context.parts.ipfs.has_member_source()
            && running
                .and(received)
                .is_some_and(|r| r.fetches.load(Ordering::Relaxed));
        PinAttempts {
            phase: shown.as_ref().map(|(phase, _)| match phase {
                PinPhase::UnexpectedlyUnpinned if searches => PinPhase::Pinning,
                phase => *phase,
            }),
            as_of: former.or(Some(self.processed_rev)),
            running_ms: running.map(|job| millis(job.started_at.elapsed())),
            failed: task.map_or_else(|| info.map_or(0, |info| info.attempts), |t| t.failures),
            blocks: received.map_or(0, |received| received.blocks()),
            bytes: received.map_or(0, |received| received.bytes()),
            error: info.map_or_else(String::new, |info| info.error.clone()),
            retry_in_ms: match place {
                Some(Place::DelayedUntil(at)) => Some(at.saturating_sub(self.now_ms())),
                Some(Place::Behind(_)) | None => None,
            },
            pins_ahead: pins_ahead.and_then(|pins| u64::try_from(pins).ok()),
            search: None,
        }
    }

    /// Returns the pin of a CID and its phase on this peer.
    async fn find_pin(&self, cid: Cid) -> Option<(PinSeq, PinPhase)> {
        let state = &self.context.parts.state;
        let read = state.read(move |state| query::pin_or_tombstone_by_cid(state, &cid));
        let seq = read.await.ok()??.seq();
        Some((seq, self.phase(seq)?))
    }

    async fn all_failed(&self) -> Vec<(PinSeq, PinPhase, Cid)> {
        let phases = PhaseSet::from(ERROR_PHASES);
        let seqs = self.context.parts.tables.read_own(|own| {
            own.phases()
                .pins_in_phases(&phases, PinSeq(0), RECOVERED_PINS_MAX)
        });
        let mut failed = Vec::new();
        for page in seqs.chunks(LIST_PAGE_PINS_MAX) {
            let page = page.to_vec();
            let state = &self.context.parts.state;
            let read = state.read(move |state| query::pins_or_tombstones(state, &page));
            let found = read.await.unwrap_or_default().into_iter();
            let found = found.map(|stored| match stored {
                StoredPin::Live(pin) => (pin.seq, pin.spec.cid),
                StoredPin::Tombstone(tombstone) => (tombstone.seq, tombstone.cid),
            });
            failed.extend(found.filter_map(|(seq, cid)| Some((seq, self.phase(seq)?, cid))));
        }
        failed
    }
}
