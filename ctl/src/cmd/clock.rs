//! Time of the cluster. A wrong clock of this machine must not shorten or end the life of pins in a list.

use std::{sync::OnceLock, time::Instant};

use ipfs_cluster_protocol::time::{Timestamp, millis};

use super::CommandContext;
use crate::output::units;

/// Time in a response, and its arrival. Lists are read on threads without a client.
static READING: OnceLock<(Timestamp, Instant)> = OnceLock::new();

/// Returns the time of the cluster, or else that of this machine.
pub(super) fn now() -> Timestamp {
    READING
        .get()
        .map_or_else(units::now, |(time, at)| time.plus_ms(millis(at.elapsed())))
}

impl CommandContext {
    /// Sets [`now`]. Older peers do not tell their time.
    pub(super) async fn read_clock(&self) {
        if READING.get().is_none()
            && let Ok(Some(info)) = self.client.trash_info().await
            && let Some(time) = info.now.timestamp()
        {
            READING.get_or_init(|| (time, Instant::now()));
        }
    }
}
