//! Finds pins whose content the cluster has received, but of which no holder reports a copy.
//!
//! Each upload is in this state for a moment. If it lasts, the holders search for content that may be lost.

use std::time::Duration;

use roaring::RoaringTreemap;
use tokio::time::Instant;

/// Minimum time that holders have to report a copy.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct UnconfirmedPins {
    sampled_at: Option<Instant>,
    /// Pins that have had no copy since that time.
    sampled: RoaringTreemap,
    overdue: RoaringTreemap,
}

impl UnconfirmedPins {
    /// Takes the pins that have no copy now. Returns the overdue ones.
    pub(super) fn update(&mut self, current: RoaringTreemap, now: Instant) -> &RoaringTreemap {
        self.sampled &= &current;
        self.overdue &= &current;
        if self.sampled.is_empty() || self.sampled_at.is_none_or(|at| now >= at + REPORT_TIMEOUT) {
            self.overdue = std::mem::replace(&mut self.sampled, current);
            self.sampled_at = Some(now);
        }
        &self.overdue
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_lack_of_a_copy_counts() {
        let (mut pins, start) = (UnconfirmedPins::default(), Instant::now());
        for (second, current, overdue) in [
            (0, [1, 2], 0),
            (4, [2, 3], 0),
            (5, [2, 4], 1),
            (6, [2, 5], 1),
            (7, [5, 6], 0),
            (60, [7, 8], 0),
        ] {
            assert_eq!(
                pins.update(current.into(), start + Duration::from_secs(second))
                    .len(),
                overdue,
                "{second}"
            );
        }
    }
}
