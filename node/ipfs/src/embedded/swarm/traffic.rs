//! Counts the bytes of all streams of the swarm.

use std::sync::atomic::{AtomicU64, Ordering};

/// Bytes that the node has exchanged with other IPFS nodes since its start, without the overhead of
/// the transports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Traffic {
    /// Bytes that the node has read.
    pub received: u64,
    /// Bytes that the node has written.
    pub sent: u64,
}

#[derive(Debug, Default)]
pub(super) struct TrafficCounter {
    received: AtomicU64,
    sent: AtomicU64,
}

impl TrafficCounter {
    pub(super) fn add_received(&self, bytes: usize) {
        self.received.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(super) fn add_sent(&self, bytes: usize) {
        self.sent.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(super) fn get(&self) -> Traffic {
        Traffic {
            received: self.received.load(Ordering::Relaxed),
            sent: self.sent.load(Ordering::Relaxed),
        }
    }
}
