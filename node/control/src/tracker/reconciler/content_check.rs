//! Checks whether the IPFS node still has the content of all pins.
//!
//! A check follows damage of the node, and a request to recover all pins. It reads one page of pins at
//! a time, in the order of their seqs, which is roughly the order of their blocks on the disk. Until
//! it ends, other peers do not rely on the status of the pins: `verify` hashes each pin before
//! another copy is released.

use std::{future::pending, time::Duration};

use ipfs_cluster_ipfs::IpfsError;
use ipfs_cluster_protocol::{id::PinSeq, pin::PinPhase};
use roaring::RoaringTreemap;
use tokio::{
    sync::{oneshot, watch},
    task::{JoinError, JoinSet},
    time::Instant,
};

use super::{
    Reconciler,
    comparison::{ComparedPage, find_lost},
    pin_task::Trigger,
};

/// Pause after the IPFS node did not respond.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Maximum number of concurrent checks of single pins.
const SINGLE_CHECKS_MAX: usize = 64;

/// Checks of the content of pins.
#[derive(Debug)]
pub(super) struct ContentChecks {
    /// Number of damage reports of the IPFS node.
    pub(super) damage: watch::Receiver<u64>,
    /// Number of damage reports before the last check.
    pub(super) handled_damage: u64,
    /// Number of damage reports before an ended check whose lost pins are not complete yet.
    checked_damage: Option<u64>,
    /// Whether a client requested a check.
    is_requested: bool,
    running: Option<Run>,
    pub(super) page: JoinSet<Result<ComparedPage, IpfsError>>,
    pub(super) single: JoinSet<SingleCheck>,
}

/// Check of all pins.
#[derive(Debug)]
struct Run {
    next_pin: PinSeq,
    lost: u64,
    /// End of the pause after an error.
    retry_at: Instant,
}

/// Result of the check of one pin, with the client that waits for it.
#[derive(Debug)]
pub(super) struct SingleCheck {
    seq: PinSeq,
    is_lost: bool,
    reply: oneshot::Sender<bool>,
}

impl ContentChecks {
    pub(super) fn new(damage: watch::Receiver<u64>) -> Self {
        Self {
            damage,
            handled_damage: 0,
            checked_damage: None,
            is_requested: false,
            running: None,
            page: JoinSet::new(),
            single: JoinSet::new(),
        }
    }

    /// Requests a check of all pins.
    pub(super) fn request(&mut self) {
        self.is_requested = true;
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Returns whether another single pin can be checked.
    pub(super) fn has_capacity(&self) -> bool {
        self.single.len() < SINGLE_CHECKS_MAX
    }

    /// Returns the end of the pause after an error.
    pub(super) fn retry_at(&self) -> Option<Instant> {
        let running = self.running.as_ref().filter(|_| self.page.is_empty());
        running.map(|run| run.retry_at)
    }
}

/// Waits until the IPFS node reports more damage than was handled. Cancel-safe.
pub(super) async fn next_damage(reports: &mut watch::Receiver<u64>, handled: u64) -> u64 {
    let found = reports.wait_for(|reports| *reports > handled).await;
    let found = found.map(|reports| *reports);
    match found {
        Ok(reports) => reports,
        // The IPFS node reports no damage, or has stopped.
        Err(_) => pending().await,
    }
}

impl Reconciler {
    /// Starts a check of all pins.
    pub(super) fn start_content_check(&mut self, damage: u64) {
        let checks = &mut self.content_checks;
        checks.handled_damage = damage;
        checks.is_requested = false;
        checks.running = Some(Run {
            next_pin: PinSeq(0),
            lost: 0,
            retry_at: Instant::now(),
        });
    }

    /// Returns whether the next page can be checked. After a start, a scan first determines the
    /// pins of this peer.
    pub(super) fn can_check_content(&self) -> bool {
        let checks = &self.content_checks;
        let is_due = match &checks.running {
            Some(run) => run.retry_at <= Instant::now(),
            None => checks.is_requested,
        };
        let is_idle = checks.page.is_empty() && self.scan.is_none();
        is_due && is_idle && self.member_no.is_some() && Instant::now() >= self.state_retry_at
    }

    /// Starts the check of the next page.
    pub(super) async fn check_next_page(&mut self) {
        if !self.can_check_content() {
            return;
        }
        let from = match &self.content_checks.running {
            Some(run) => run.next_pin,
            None => {
                self.start_content_check(self.content_checks.handled_damage);
                PinSeq(0)
            }
        };
        if let Some((pins, next)) = self.read_pinned_page(from).await {
            let query = find_lost(self.context.parts.ipfs.clone(), pins, true);
            let page = async move { query.await.map(|lost| ComparedPage { lost, next }) };
            self.content_checks.page.spawn(page);
        }
    }

    pub(super) async fn finish_content_page(
        &mut self,
        page: Result<Result<ComparedPage, IpfsError>, JoinError>,
    ) {
        let Some(mut run) = self.content_checks.running.take() else {
            return;
        };
        let (lost, next) = match page {
            Ok(Ok(ComparedPage { lost, next })) => (lost, next),
            failed => {
                tracing::debug!(?failed, "failed to check content of pins");
                run.retry_at = Instant::now() + RETRY_DELAY;
                self.content_checks.running = Some(run);
                return;
            }
        };
        match self.process_lost(lost).await {
            Some(lost) => run.lost += lost,
            // The check continues with the same page.
            None => {
                self.content_checks.running = Some(run);
                return;
            }
        }
        if let Some(next) = next {
            run.next_pin = next;
            self.content_checks.running = Some(run);
            return;
        }
        if run.lost > 0 {
            tracing::warn!(pins = run.lost, "IPFS node lost content of pins");
        }
        let reports = self.content_checks.handled_damage;
        self.content_checks.checked_damage = Some(reports);
        self.context.ledger.damage.set_checked(reports);
    }

    /// Tells the IPFS node when all pins are complete after a check.
    pub(super) fn resolve_damage(&mut self) {
        if self.lost_pins.is_empty()
            && let Some(damage) = self.content_checks.checked_damage.take()
        {
            self.context.parts.ipfs.set_damage_checked(damage);
        }
    }

    /// Queues the pins that the IPFS node lost, and returns their number. Returns `None` after a
    /// failure to read the state.
    pub(super) async fn process_lost(&mut self, lost: RoaringTreemap) -> Option<u64> {
        let number = self.member_no?;
        // The other pins changed during the query.
        let is_pinned = |seq: &u64| self.phase(PinSeq(*seq)) == Some(PinPhase::Pinned);
        let lost: RoaringTreemap = lost.into_iter().filter(is_pinned).collect();
        match self.process_pins(number, &lost, Trigger::Lost).await {
            Ok(()) => Some(lost.len()),
            Err(e) => {
                self.pause_after_read_error(&e);
                None
            }
        }
    }

    /// Queues the pins whose blocks did not match their hashes.
    pub(super) async fn process_damaged(&mut self, seqs: RoaringTreemap) {
        let Some(number) = self.member_no else { return };
        if let Err(e) = self.process_pins(number, &seqs, Trigger::Lost).await {
            self.context.ledger.add_damaged(&seqs);
            self.pause_after_read_error(&e);
        }
    }

    /// Checks one pin in the background.
    pub(super) async fn check_pin(&mut self, seq: PinSeq, reply: oneshot::Sender<bool>) {
        let pins = self.read_pins(vec![seq]).await.unwrap_or_default();
        let query = find_lost(self.context.parts.ipfs.clone(), pins, true);
        self.content_checks.single.spawn(async move {
            let lost = query.await.unwrap_or_else(|e| {
                tracing::debug!(%seq, error = %e, "failed to check content of pin");
                RoaringTreemap::new()
            });
            SingleCheck {
                seq,
                is_lost: lost.contains(seq.0),
                reply,
            }
        });
    }

    /// Retries a pin immediately if the IPFS node lost it.
    pub(super) async fn finish_single_check(&mut self, check: Result<SingleCheck, JoinError>) {
        let Ok(check) = check else { return };
        let mut is_lost = false;
        if check.is_lost {
            let lost = self.process_lost([check.seq.0].into_iter().collect());
            is_lost = lost.await.is_some_and(|lost| lost > 0);
        }
        if is_lost {
            self.retry_now(check.seq, PinPhase::UnexpectedlyUnpinned);
        }
        let _ = check.reply.send(is_lost);
    }
}
