//! Tells work in the background when to yield to clients.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The load rises while clients use more than one of this many parts of the time.
const SHARE_DIVISOR: u32 = 4;
/// Assumed cost of a request: one seek of a spinning disk, and a response.
const REQUEST_TIME: Duration = Duration::from_millis(15);
/// Load that single requests stay below.
const LIGHT: Duration = Duration::from_millis(250);
/// Maximum load, and thus the time for which a burst has an effect.
const LOAD_MAX: Duration = Duration::from_millis(1250);

/// Leaky bucket of the time that clients use. The value is the time at which it is empty.
#[derive(Debug, Default)]
pub struct ClientLoad(Mutex<Option<Instant>>);

impl ClientLoad {
    pub fn add_request(&self) {
        self.add(REQUEST_TIME);
    }

    /// Adds time that a client has waited for the disk.
    pub fn add(&self, used: Duration) {
        let (mut empty_at, now) = (self.0.lock(), Instant::now());
        let load = empty_at.map_or(Duration::ZERO, |at| at.saturating_duration_since(now));
        *empty_at = Some(now + LOAD_MAX.min(load + used * SHARE_DIVISOR));
    }

    pub fn is_heavy(&self) -> bool {
        *self.0.lock() > Some(Instant::now() + LIGHT)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_many_or_slow_requests_are_heavy() {
        for (per_second, read_ms, is_heavy) in [
            (2, 20, false),
            (10, 1, false),
            (20, 0, true),
            (2, 200, true),
        ] {
            let load = ClientLoad::default();
            for _ in 0..100 {
                advance(Duration::from_secs(1) / per_second).await;
                load.add_request();
                load.add(Duration::from_millis(read_ms));
            }
            assert_eq!(load.is_heavy(), is_heavy, "{per_second} of {read_ms} ms");
            advance(Duration::from_secs(1)).await;
            assert!(!load.is_heavy());
        }
    }
}
