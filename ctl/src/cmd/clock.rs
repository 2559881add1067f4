//! Time by the clocks of the cluster and of this machine. One wrong clock must not shorten or end the life of pins in a list.

use std::{sync::OnceLock, time::Instant};

use ipfs_cluster_protocol::time::{Timestamp, millis};

use super::CommandContext;
use crate::output::units;

/// Time in a response, and its arrival. Lists are read on threads without a client.
static READING: OnceLock<(Timestamp, Instant)> = OnceLock::new();

/// Returns the time up to which pins have expired.
pub(super) fn earliest() -> Timestamp {
    of_cluster().min(units::now())
}

/// Returns the time from which a lifetime counts.
pub(super) fn latest() -> Timestamp {
    of_cluster().max(units::now())
}

fn of_cluster() -> Timestamp {
    READING
        .get()
        .map_or_else(units::now, |(time, at)| time.plus_ms(millis(at.elapsed())))
}

impl CommandContext {
    /// Asks for the time of the cluster. Older peers do not tell their time.
    pub(super) async fn read_clock(&self) {
        if READING.get().is_none()
            && let Ok(Some(info)) = self.client.local_trash_info().await
            && let Some(time) = info.now.timestamp()
        {
            READING.get_or_init(|| (time, Instant::now()));
        }
    }
}
