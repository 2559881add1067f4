//! Shares the workers among tenants, so that the unavailable CIDs of one do not delay the pins of others.
//!
//! A pin of unknown size that only tenants claim needs a place of one of them for each attempt that
//! uses the network. Without a place, it leaves the queue and waits here. Uploads, repairs and pins of the
//! operator need no place.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use ipfs_cluster_protocol::id::PinSeq;

/// Order of a waiting pin: those without a failure first, and then by their arrival.
type Ticket = (bool, u64);

/// Number of the pins without a failure that wait for a place of a tenant.
pub(super) type Rivals = Arc<AtomicUsize>;

#[derive(Debug, Default)]
struct Line {
    taken: usize,
    /// Number of the taken places whose retries are still in the queue. New pins need not wait for them.
    idle: usize,
    waiting: BTreeSet<(Ticket, PinSeq)>,
    rivals: Rivals,
}

/// Places of the tenants on this peer.
#[derive(Debug)]
pub(super) struct Admission {
    /// Number of places of each tenant.
    places: usize,
    lines: BTreeMap<String, Line>,
    /// Pins with a place, its tenant, and whether the place is idle.
    admitted: BTreeMap<PinSeq, (String, bool)>,
    /// Pins without a place, and the tenants in whose lines they are.
    waiting: BTreeMap<PinSeq, (Ticket, Vec<String>)>,
    /// Pins that have got a place, and have to return to the queue.
    ready: VecDeque<PinSeq>,
    last_ticket: u64,
}

/// Returns the number of places of a tenant.
pub(super) fn places(workers: usize) -> usize {
    (workers / 2).max(1)
}

impl Admission {
    pub(super) fn new(workers: usize) -> Self {
        Self {
            places: places(workers),
            lines: BTreeMap::new(),
            admitted: BTreeMap::new(),
            waiting: BTreeMap::new(),
            ready: VecDeque::new(),
            last_ticket: 0,
        }
    }

    /// Returns the number of waiting pins.
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Returns the number of waiting pins of the tenant of a pin, if the pin waits.
    pub(super) fn line_len(&self, seq: PinSeq) -> Option<usize> {
        let lines = self
            .waiting
            .get(&seq)?
            .1
            .iter()
            .filter_map(|tenant| self.lines.get(tenant));
        lines.map(|line| line.waiting.len()).min()
    }

    /// Gives a pin a place of the first of its tenants that has one. Otherwise, the pin waits for them.
    pub(super) fn enter(
        &mut self,
        seq: PinSeq,
        tenants: &[String],
        has_failed: bool,
    ) -> Option<Rivals> {
        if let Some((tenant, is_idle)) = self.admitted.get_mut(&seq)
            && let Some(line) = self.lines.get_mut(tenant)
        {
            line.idle -= usize::from(std::mem::take(is_idle));
            if line.taken - line.idle <= self.places {
                return Some(line.rivals.clone());
            }
            line.taken -= 1;
            self.admitted.remove(&seq);
        }
        self.stop_waiting(seq);
        let has_place = |tenant: &&String| {
            self.lines.get(*tenant).is_none_or(|line| {
                line.taken - if has_failed { 0 } else { line.idle } < self.places
            })
        };
        if let Some(tenant) = tenants.iter().find(has_place) {
            let line = self.lines.entry(tenant.clone()).or_default();
            line.taken += 1;
            self.admitted.insert(seq, (tenant.clone(), false));
            return Some(line.rivals.clone());
        }
        self.last_ticket += 1;
        let ticket = (has_failed, self.last_ticket);
        for tenant in tenants {
            let line = self.lines.entry(tenant.clone()).or_default();
            line.waiting.insert((ticket, seq));
            line.rivals
                .fetch_add(usize::from(!has_failed), Ordering::Relaxed);
        }
        self.waiting.insert(seq, (ticket, tenants.to_vec()));
        None
    }

    /// Ends the wait of a pin, or passes its place on to the next pin of the tenant.
    pub(super) fn leave(&mut self, seq: PinSeq) {
        self.stop_waiting(seq);
        let Some((tenant, was_idle)) = self.admitted.remove(&seq) else {
            return;
        };
        let Some(line) = self.lines.get_mut(&tenant) else {
            return;
        };
        line.idle -= usize::from(was_idle);
        if let Some(&((has_failed, _), next)) = line.waiting.first()
            && line.taken - if has_failed { 0 } else { line.idle } <= self.places
        {
            line.idle += usize::from(has_failed);
            self.stop_waiting(next);
            self.admitted.insert(next, (tenant, has_failed));
            self.ready.push_back(next);
        } else if line.taken > 1 {
            line.taken -= 1;
        } else {
            self.lines.remove(&tenant);
        }
    }

    /// Takes a pin that has got a place since it waits.
    pub(super) fn pop_ready(&mut self) -> Option<PinSeq> {
        std::iter::from_fn(|| self.ready.pop_front()).find(|seq| self.admitted.contains_key(seq))
    }

    /// Ends the wait of a pin. A place that it has stays.
    pub(super) fn stop_waiting(&mut self, seq: PinSeq) {
        let Some((ticket @ (has_failed, _), tenants)) = self.waiting.remove(&seq) else {
            return;
        };
        for tenant in &tenants {
            if let Some(line) = self.lines.get_mut(tenant) {
                line.waiting.remove(&(ticket, seq));
                line.rivals
                    .fetch_sub(usize::from(!has_failed), Ordering::Relaxed);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn enter(admission: &mut Admission, seq: u64, tenants: &[&str], has_failed: bool) -> bool {
        let tenants = Vec::from_iter(tenants.iter().map(ToString::to_string));
        admission.enter(PinSeq(seq), &tenants, has_failed).is_some()
    }

    #[test]
    fn tenant_gets_half_of_the_workers_and_new_pins_precede_retries() {
        let mut admission = Admission::new(4);
        let entered = [(1, false), (2, false), (3, true), (4, false)]
            .map(|(seq, has_failed)| enter(&mut admission, seq, &["a"], has_failed));
        assert_eq!(entered, [true, true, false, false]);
        assert!(enter(&mut admission, 5, &["b"], false));
        assert_eq!(admission.lines["a"].rivals.load(Ordering::Relaxed), 1);
        admission.leave(PinSeq(1));
        assert_eq!(
            [admission.pop_ready(), admission.pop_ready()],
            [Some(PinSeq(4)), None]
        );
        assert!(
            !enter(&mut admission, 6, &["a"], true),
            "the place is reserved"
        );
        assert!(enter(&mut admission, 4, &["a"], false));
        (2..=6).for_each(|seq| admission.leave(PinSeq(seq)));
        assert!(admission.lines.is_empty() && admission.pop_ready().is_none());
    }

    #[test]
    fn new_pin_takes_the_place_of_a_queued_retry() {
        let mut admission = Admission::new(2);
        assert!(enter(&mut admission, 1, &["a"], true) && !enter(&mut admission, 2, &["a"], true));
        admission.leave(PinSeq(1));
        assert_eq!(admission.pop_ready(), Some(PinSeq(2)));
        assert!(enter(&mut admission, 3, &["a"], false) && !enter(&mut admission, 2, &["a"], true));
        admission.leave(PinSeq(3));
        assert!(admission.pop_ready().is_some() && enter(&mut admission, 2, &["a"], true));
        admission.leave(PinSeq(2));
        assert!(admission.lines.is_empty());
    }

    #[test]
    fn shared_pin_takes_the_first_free_place() {
        let mut admission = Admission::new(2);
        assert!(enter(&mut admission, 1, &["a"], false));
        assert!(enter(&mut admission, 2, &["a", "b"], false));
        assert!(!enter(&mut admission, 3, &["a", "b"], false));
        admission.leave(PinSeq(2));
        assert_eq!(admission.pop_ready(), Some(PinSeq(3)));
        admission.leave(PinSeq(1));
        assert_eq!((admission.pop_ready(), admission.len()), (None, 0));
    }
}
