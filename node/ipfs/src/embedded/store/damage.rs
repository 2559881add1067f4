//! Damage of the store: blocks that a disk or another program removed or changed.
//!
//! The node fetches known corrupt blocks again. If the lost blocks are unknown, or no other node has
//! them, any pin may be incomplete. [`Damage::report`] then requests a check of all pins.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicU64, Ordering},
};

use ipfs_cluster_protocol::id::Cid;
use parking_lot::Mutex;
use tokio::sync::{Notify, broadcast, watch};

use crate::integrity::{BlockEvent, QUEUED_EVENTS_MAX};

/// Maximum number of corrupt blocks that the node fetches again without a check of all pins.
const CORRUPT_BLOCKS_MAX: usize = 1024;

/// Damage since the start of the node.
#[derive(Debug)]
pub(in super::super) struct Damage {
    /// Number of requests for a check of all pins.
    reports: watch::Sender<u64>,
    /// Value of `reports` at the start of the last check that found all pins complete.
    checked: AtomicU64,
    /// Number of the first requests, which have no damage as their cause.
    routine: AtomicU64,
    corrupt: Mutex<BTreeSet<Cid>>,
    corrupt_added: Notify,
    events: broadcast::Sender<BlockEvent>,
}

impl Default for Damage {
    fn default() -> Self {
        Self {
            reports: watch::Sender::default(),
            checked: AtomicU64::default(),
            routine: AtomicU64::default(),
            corrupt: Mutex::default(),
            corrupt_added: Notify::new(),
            events: broadcast::Sender::new(QUEUED_EVENTS_MAX),
        }
    }
}

impl Damage {
    /// Requests a check of all pins.
    pub(in super::super) fn report(&self) {
        self.reports.send_modify(|reports| *reports += 1);
    }

    /// Requests the first check of a new or upgraded store. No other request may precede it.
    pub(super) fn report_routine(&self) {
        self.routine.store(1, Ordering::Relaxed);
        self.report();
    }

    /// Returns whether unresolved damage has shown itself.
    pub(in super::super) fn is_found(&self) -> bool {
        let [checked, routine] = [&self.checked, &self.routine].map(|n| n.load(Ordering::Relaxed));
        self.has_corrupt() || *self.reports.borrow() > checked.max(routine)
    }

    /// Returns whether corrupt blocks wait for their replacement.
    pub(in super::super) fn has_corrupt(&self) -> bool {
        !self.corrupt.lock().is_empty()
    }

    /// Returns the number of requests for a check of all pins.
    pub(in super::super) fn reports(&self) -> watch::Receiver<u64> {
        self.reports.subscribe()
    }

    /// Records that a check found all pins complete. The check started after this number of
    /// requests.
    pub(in super::super) fn set_checked(&self, reports: u64) {
        self.checked.fetch_max(reports, Ordering::Relaxed);
    }

    /// Returns whether all pins are complete, as far as the node knows.
    pub(in super::super) fn is_resolved(&self) -> bool {
        let checked = self.checked.load(Ordering::Relaxed);
        self.corrupt.lock().is_empty() && *self.reports.borrow() == checked
    }

    /// Returns the corrupt blocks that the node finds and replaces from now on.
    pub(in super::super) fn events(&self) -> broadcast::Receiver<BlockEvent> {
        self.events.subscribe()
    }

    pub(super) fn report_corrupt(&self, cid: Cid) {
        // Fails without readers.
        let _ = self.events.send(BlockEvent::Corrupt(cid));
    }

    pub(in super::super) fn report_search(&self, cid: Cid, root: Cid) {
        let _ = self.events.send(BlockEvent::Searched { cid, root });
    }

    pub(in super::super) fn report_replaced(&self, cid: Cid) {
        tracing::warn!(%cid, "replaced corrupt block");
        let _ = self.events.send(BlockEvent::Replaced(cid));
    }

    /// Queues a corrupt block, which the node fetches again.
    pub(super) fn add_corrupt(&self, cid: Cid) {
        self.report_corrupt(cid);
        let mut corrupt = self.corrupt.lock();
        if corrupt.len() < CORRUPT_BLOCKS_MAX {
            corrupt.insert(cid);
            drop(corrupt);
            self.corrupt_added.notify_one();
        } else {
            drop(corrupt);
            self.report();
        }
    }

    /// Waits for corrupt blocks. They stay in the list until [`Self::remove_corrupt`].
    pub(in super::super) async fn corrupt_blocks(&self) -> Vec<Cid> {
        loop {
            let added = self.corrupt_added.notified();
            let corrupt: Vec<Cid> = self.corrupt.lock().iter().copied().collect();
            if !corrupt.is_empty() {
                return corrupt;
            }
            added.await;
        }
    }

    /// Removes a block that was fetched again, or that no other node has.
    pub(in super::super) fn remove_corrupt(&self, cid: &Cid) {
        self.corrupt.lock().remove(cid);
    }
}
