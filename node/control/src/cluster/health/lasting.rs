//! Finds the pins that stay in a state which each write passes for a moment, such as the lack of a reported copy.

use std::time::Duration;

use roaring::RoaringTreemap;
use tokio::time::Instant;

/// Minimum time that holders have to report a copy.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct LastingPins {
    sampled_at: Option<Instant>,
    /// Pins that have been in the state since that time.
    sampled: RoaringTreemap,
    overdue: RoaringTreemap,
}

impl LastingPins {
    /// Takes the pins that are in the state now. Returns the overdue ones.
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
        let (mut pins, start) = (LastingPins::default(), Instant::now());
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
