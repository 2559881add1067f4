//! Applied entries by which two peers recognize that they have different histories.
//!
//! Log IDs are not sufficient: a machine that returns to an old snapshot uses its terms again, and the
//! log is purged. But within one history, terms and log times never fall. A second history begins with an
//! election, which has another term, another index, or a first write at another time.

use std::sync::Arc;

use ipfs_cluster_protocol::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::Position;

/// Maximum number of landmarks. An election adds two.
const LANDMARKS_MAX: usize = 256;

/// Index and term of an entry, and the log time after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Landmark(u64, u64, Timestamp);

/// The latest entries without commands, and the first write after each of them.
#[doc(hidden)]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Landmarks {
    entries: Arc<Vec<Landmark>>,
    awaits_write: bool,
}

impl Position {
    /// Updates the landmarks after the position has reached an entry.
    pub(crate) fn mark(&mut self, is_write: bool) {
        if !is_write || self.landmarks.awaits_write {
            self.landmarks = Landmarks {
                awaits_write: !is_write,
                ..self.history()
            };
        }
    }

    /// Returns the landmarks, with the last applied entry as the last one.
    pub(crate) fn history(&self) -> Landmarks {
        let mut history = self.landmarks.clone();
        let entries = Arc::make_mut(&mut history.entries);
        entries.extend(
            self.log
                .map(|last| Landmark(last.index, last.term, self.log_time)),
        );
        entries.drain(..entries.len().saturating_sub(LANDMARKS_MAX));
        history
    }

    /// Returns whether no history has both the entries of this state and the other ones.
    pub(crate) fn contradicts(&self, other: &Landmarks) -> bool {
        let mut all = [&self.history().entries[..], &other.entries].concat();
        all.sort_unstable();
        all.dedup();
        !all.is_sorted_by(|a, b| a.0 < b.0 && a.1 <= b.1 && a.2 <= b.2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::LogPos;

    /// Applies an election, and writes at these times.
    fn term(before: &Position, term: u64, times: std::ops::Range<u64>) -> Position {
        let mut position = before.clone();
        for time in [None].into_iter().chain(times.map(Some)) {
            let index = position.log.map_or(0, |last| last.index + 1);
            position.log = Some(LogPos { term, index });
            position.log_time = time.map_or(position.log_time, Timestamp);
            position.mark(time.is_some());
        }
        position
    }

    #[test]
    fn second_history_differs_in_each_term() {
        let snapshot = term(&Position::default(), 1, 0..10);
        let same_term = term(&Position::default(), 1, 0..11);
        for first in [
            same_term,
            term(&snapshot, 3, 10..11),
            term(&snapshot, 3, 10..90),
        ] {
            for (number, writes) in [(2, 1), (2, 999), (3, 1), (3, 999), (4, 0), (4, 999)] {
                let second = term(&snapshot, number, 100..100 + writes);
                assert!(
                    first.contradicts(&second.history()) && second.contradicts(&first.history())
                );
            }
        }
    }

    #[test]
    fn earlier_state_of_one_history_agrees() {
        let mut states = vec![Position::default()];
        for n in 0..400 {
            states.push(term(states.last().unwrap(), n, 3 * n..3 * n + n % 3));
        }
        let last = states.last().unwrap().history();
        assert_eq!(last.entries.len(), LANDMARKS_MAX);
        assert!(states.iter().all(|state| !state.contradicts(&last)));
    }
}
