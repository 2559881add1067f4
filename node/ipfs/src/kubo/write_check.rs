//! Finds out whether Kubo still stores blocks.
//!
//! Only a new block shows this. It stays until the next garbage collection, because `block/rm` walks
//! through all pins. So the checks are rare.

use std::time::Duration;

use bytes::Bytes;
use ipfs_cluster_protocol::{
    api::failure::{NOT_FROM_NODE, PinFailure},
    content::{Block, RAW, hash::HashFunction},
    id::{Cid, WideCid},
};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Kubo;
use crate::IpfsError;

/// Interval between two checks while writes succeed.
const IDLE_INTERVAL: Duration = Duration::from_secs(3600);
/// Minimum interval between two successful checks.
const INTERVAL_MIN: Duration = Duration::from_secs(60);
/// Parts of the errors that, like a full disk, show no fault of the store: a limit, and the refusal of a proxy.
const OTHER_CAUSES: [&str; 2] = ["too many open files", NOT_FROM_NODE];

/// Schedule of the checks.
#[derive(Debug)]
pub(super) struct WriteCheck(Mutex<Schedule>);

#[derive(Debug)]
struct Schedule {
    due_at: Instant,
    earliest: Instant,
}

impl Default for WriteCheck {
    fn default() -> Self {
        let earliest = Instant::now();
        let due_at = earliest + IDLE_INTERVAL;
        Self(Mutex::new(Schedule { due_at, earliest }))
    }
}

impl WriteCheck {
    /// Schedules a check if Kubo has rejected a write.
    pub(super) fn observe<T>(&self, result: Result<T, IpfsError>) -> Result<T, IpfsError> {
        if matches!(result, Err(IpfsError::Rejected(_))) {
            let mut schedule = self.0.lock();
            schedule.due_at = schedule.earliest;
        }
        result
    }

    /// Stores a block if a check is due. A failed check stays due.
    pub(super) async fn run(&self, kubo: &Kubo) -> Result<(), IpfsError> {
        if Instant::now() < self.0.lock().due_at {
            return Ok(());
        }
        let data = Bytes::from(format!(
            "ipfs-cluster write check {:x}",
            rand::random::<u64>()
        ));
        let cid = Cid(WideCid::new_v1(RAW, HashFunction::SHA2_256.digest(&data)));
        match kubo.send_blocks(&[Block { cid, data }]).await {
            Err(IpfsError::Rejected(text))
                if PinFailure::parse(&text).is_of_disk()
                    || OTHER_CAUSES.iter().any(|part| text.contains(part)) => {}
            sent => sent?,
        }
        *self.0.lock() = Schedule {
            due_at: Instant::now() + IDLE_INTERVAL,
            earliest: Instant::now() + INTERVAL_MIN,
        };
        Ok(())
    }
}
