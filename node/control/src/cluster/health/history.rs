//! Figures of the last hour for the charts of the console. They are only in memory.

use std::{collections::VecDeque, time::Duration};

use ipfs_cluster_protocol::api::overview::{OverviewPeer, OverviewSample, PinClasses};
use ipfs_cluster_runtime::env::wall_clock;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::cluster::Cluster;

/// Minimum time between two samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(30);

/// Age at which a sample is removed.
const SAMPLE_AGE_MAX: Duration = Duration::from_secs(3600);

/// Samples, the oldest first.
#[derive(Debug, Default)]
pub(super) struct History(Mutex<VecDeque<(Instant, OverviewSample)>>);

impl Cluster {
    /// Returns figures of the last hour, the oldest first.
    #[must_use]
    pub fn overview_history(&self) -> Vec<OverviewSample> {
        self.0
            .observer
            .history
            .0
            .lock()
            .iter()
            .map(|(_, sample)| *sample)
            .collect()
    }

    /// Keeps the figures of an observation if a sample is due.
    pub(super) fn record_sample(&self, peers: &[OverviewPeer], pins: Option<PinClasses>) {
        let stored = |peer: &OverviewPeer| self.0.monitor.last_ping(&peer.id)?.stored_bytes;
        let mut up = peers.iter().filter(|peer| peer.is_up());
        let mut sample = OverviewSample::default();
        sample.time = wall_clock().into();
        sample.stored_bytes = up.try_fold(0, |sum: u64, peer| sum.checked_add(stored(peer)?));
        sample.waiting = pins.map(|pins| pins.pending);
        sample.to_repair = pins.map(|pins| pins.under_replicated + pins.unavailable);
        let mut samples = self.0.observer.history.0.lock();
        if samples
            .back()
            .is_none_or(|(at, _)| at.elapsed() >= SAMPLE_INTERVAL)
        {
            samples.retain(|(at, _)| at.elapsed() < SAMPLE_AGE_MAX);
            samples.push_back((Instant::now(), sample));
        }
    }
}
