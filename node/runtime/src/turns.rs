//! Semaphore that serves its waiting callers in the order of their places, round and round.
//!
//! Callers with neighboring places thus run at the same time, and no place waits for more than one
//! round. Within a place, the oldest and the newest caller alternate, so neither waits for a long line.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Limited number of concurrent turns. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Turns(Arc<Mutex<State>>);

/// Place of a caller, and its number.
type Ticket = (u64, u64);

#[derive(Debug)]
struct State {
    max: usize,
    running: usize,
    next_place: u64,
    /// Whether this round serves the newest caller of each place.
    serves_newest: bool,
    last_number: u64,
    waiting: BTreeMap<Ticket, oneshot::Sender<()>>,
}

/// Permission to run. Dropping the value passes the turn on.
#[derive(Debug)]
pub struct Turn {
    state: Weak<Mutex<State>>,
    ticket: Ticket,
}

impl Turns {
    /// Creates turns for this number of concurrent callers.
    #[must_use]
    pub fn new(max: usize) -> Self {
        Self(Arc::new(Mutex::new(State {
            max,
            running: 0,
            next_place: 0,
            serves_newest: false,
            last_number: 0,
            waiting: BTreeMap::new(),
        })))
    }

    /// Waits for a turn. This method is cancel-safe.
    pub async fn take(&self, place: u64) -> Turn {
        let (sender, granted) = oneshot::channel();
        let turn = {
            let mut state = self.0.lock();
            state.last_number += 1;
            let ticket = (place, state.last_number);
            state.waiting.insert(ticket, sender);
            state.grant();
            let state = Arc::downgrade(&self.0);
            Turn { state, ticket }
        };
        let _ = granted.await;
        turn
    }

    /// Returns the number of callers that have a turn.
    #[must_use]
    pub fn running(&self) -> usize {
        self.0.lock().running
    }

    /// Returns the number of callers that wait for a turn.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.0.lock().waiting.len()
    }
}

impl State {
    /// Gives a free turn to the next caller.
    fn grant(&mut self) {
        if self.running == self.max || self.waiting.is_empty() {
            return;
        }
        if self.waiting.range((self.next_place, 0)..).next().is_none() {
            (self.next_place, self.serves_newest) = (0, !self.serves_newest);
        }
        let oldest = self.waiting.range((self.next_place, 0)..).next();
        let place = oldest.map_or(0, |(ticket, _)| ticket.0);
        let mut line = self.waiting.range((place, 0)..=(place, u64::MAX));
        let next = match self.serves_newest {
            true => line.next_back(),
            false => line.next(),
        };
        let next = next.map(|(ticket, _)| *ticket);
        if let Some(sender) = next.and_then(|ticket| self.waiting.remove(&ticket)) {
            self.running += 1;
            self.next_place = place.wrapping_add(1);
            let _ = sender.send(());
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        if let Some(state) = self.state.upgrade() {
            let mut state = state.lock();
            if state.waiting.remove(&self.ticket).is_none() {
                state.running -= 1;
                state.grant();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, future::join_all, poll};

    use super::*;

    #[tokio::test]
    async fn places_follow_each_other_in_rounds() {
        let (turns, served) = (&Turns::new(1), &Mutex::new(String::new()));
        let first = turns.take(5).await;
        let callers = [('a', 9), ('b', 2), ('c', 9), ('d', 6), ('e', 9)];
        let mut callers = join_all(callers.map(async |(name, place)| {
            let _turn = turns.take(place).await;
            served.lock().push(name);
        }));
        assert!(poll!(&mut callers).is_pending());
        assert_eq!((turns.running(), turns.waiting()), (1, 5));
        drop(first);
        callers.await;
        assert_eq!(*served.lock(), "dabec");
    }

    #[tokio::test]
    async fn dropped_caller_passes_turn_on() {
        let turns = Turns::new(1);
        let first = turns.take(0).await;
        assert!(turns.take(1).now_or_never().is_none());
        assert_eq!(turns.waiting(), 0);
        let mut granted = Box::pin(turns.take(1));
        assert!(poll!(&mut granted).is_pending());
        drop(first);
        drop(granted);
        assert!(turns.take(2).now_or_never().is_some());
        assert_eq!((turns.running(), turns.waiting()), (0, 0));
    }
}
