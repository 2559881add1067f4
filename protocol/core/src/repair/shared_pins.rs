//! Checks the pins of all members (replication factor -1) before a member leaves.
//!
//! Such a pin has no allocations, so the repair cannot move it. The other members fetch it anyway.
//! [`SharedPinChecks`] records which members confirmed their copies. A pin is safe for a leaving
//! member if a staying member confirmed a copy and still reports it, or if the leaving member does
//! not have the pin either.
//!
//! Only the pins count that existed when the member knew that it leaves. It does not acknowledge
//! later uploads without a copy on another member, so the checks also end under load.

use std::collections::{BTreeMap, BTreeSet};

use roaring::RoaringBitmap;

use super::{queue::segments, seq_set::SeqSet};
use crate::{
    id::{MemberNo, PinSeq},
    pin::PinPhase,
    state::{PinSet, StateRead, StoreError},
};

/// Function that returns the pins in a segment that are in this phase on a member, according to its
/// status table.
pub type PinsInPhase<'a> = &'a dyn Fn(MemberNo, PinPhase, u64) -> RoaringBitmap;

/// Members during a check.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Departure {
    /// Members that leave, each with the first pin that does not need a check.
    pub leaving: BTreeMap<MemberNo, PinSeq>,
    /// Members that are up and stay.
    pub staying: BTreeSet<MemberNo>,
}

/// Query whether the IPFS node of a member stores a pin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CopyCheck {
    /// Member to ask.
    pub member: MemberNo,
    /// Number of the pin.
    pub seq: PinSeq,
}

/// Responses of the members, in the memory of the leader.
#[derive(Debug, Clone, Default)]
pub struct SharedPinChecks {
    /// Pins that a member stores.
    held: BTreeMap<MemberNo, SeqSet>,
    /// Pins that a leaving member does not store.
    missing: BTreeMap<MemberNo, SeqSet>,
    /// Start of the next checks.
    next: PinSeq,
    /// Number of passes over all pins. Each pass asks other members first.
    passes: usize,
}

impl SharedPinChecks {
    /// Returns the number of pins that may be lost with each leaving member.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn unsafe_pins(
        &self,
        state: &dyn StateRead,
        members: &Departure,
        pins_in: PinsInPhase<'_>,
    ) -> Result<BTreeMap<MemberNo, u64>, StoreError> {
        let mut counts: BTreeMap<MemberNo, u64> =
            members.leaving.keys().map(|member| (*member, 0)).collect();
        for segment in segments(state, [PinSet::Everywhere].into_iter())? {
            let unconfirmed = self.unconfirmed(state, members, pins_in, segment)?;
            for (member, count) in &mut counts {
                let open = self.unsafe_in_segment(members, pins_in, *member, segment, &unconfirmed);
                *count += open.len();
            }
        }
        Ok(counts)
    }

    /// Returns the next queries, at most `limit`.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn next_checks(
        &mut self,
        state: &dyn StateRead,
        members: &Departure,
        pins_in: PinsInPhase<'_>,
        limit: usize,
    ) -> Result<Vec<CopyCheck>, StoreError> {
        let mut checks = Vec::new();
        let (first, first_offset) = self.next.segment_and_offset();
        let all = segments(state, [PinSet::Everywhere].into_iter())?;
        for segment in all.range(first..) {
            let unconfirmed = self.unconfirmed(state, members, pins_in, *segment)?;
            let mut found = self.checks_in_segment(members, pins_in, *segment, unconfirmed);
            found.sort_by_key(|check| check.seq);
            let is_next = |check: &CopyCheck| {
                *segment > first || check.seq.segment_and_offset().1 >= first_offset
            };
            checks.extend(found.into_iter().filter(is_next));
            if checks.len() >= limit {
                checks.truncate(limit);
                self.next = checks.last().map_or(PinSeq(0), |last| last.seq.next());
                return Ok(checks);
            }
        }
        self.next = PinSeq(0);
        self.passes = self.passes.wrapping_add(1);
        Ok(checks)
    }

    /// Records a response. `None` stands for a member that did not respond.
    pub fn record(&mut self, members: &Departure, check: CopyCheck, holds: Option<bool>) {
        let CopyCheck { member, seq } = check;
        match (members.leaving.contains_key(&member), holds) {
            (false, Some(true)) => self.held.entry(member).or_default().insert(seq),
            (true, Some(false)) => self.missing.entry(member).or_default().insert(seq),
            _ => {}
        }
    }

    /// Lets a member confirm its copies again.
    #[doc(hidden)]
    pub fn forget_copies(&mut self, member: MemberNo) {
        self.held.remove(&member);
    }

    /// Returns the pins of a segment without a confirmed copy on a staying member.
    fn unconfirmed(
        &self,
        state: &dyn StateRead,
        members: &Departure,
        pins_in: PinsInPhase<'_>,
        segment: u64,
    ) -> Result<RoaringBitmap, StoreError> {
        let mut pins = state.set_segment(PinSet::Everywhere, segment)?;
        for member in &members.staying {
            let held = self.held.get(member);
            if let Some(held) = held.and_then(|held| held.segment(segment)) {
                pins -= held & pins_in(*member, PinPhase::Pinned, segment);
            }
        }
        Ok(pins)
    }

    /// Returns those of the unconfirmed pins of a segment that may be lost with a leaving member.
    fn unsafe_in_segment(
        &self,
        members: &Departure,
        pins_in: PinsInPhase<'_>,
        member: MemberNo,
        segment: u64,
        unconfirmed: &RoaringBitmap,
    ) -> RoaringBitmap {
        let mut pins = unconfirmed.clone();
        let end = members.leaving.get(&member).copied().unwrap_or_default();
        let (end_segment, end_offset) = end.segment_and_offset();
        if segment > end_segment {
            pins.clear();
        } else if segment == end_segment {
            pins.remove_range(end_offset..);
        }
        let missing = self.missing.get(&member);
        if let Some(missing) = missing.and_then(|missing| missing.segment(segment)) {
            pins -= missing & pins_in(member, PinPhase::PinError, segment);
        }
        pins
    }

    /// Returns one query for each unsafe pin that a staying member reports as pinned, or that a
    /// leaving member failed to fetch.
    fn checks_in_segment(
        &self,
        members: &Departure,
        pins_in: PinsInPhase<'_>,
        segment: u64,
        unconfirmed: RoaringBitmap,
    ) -> Vec<CopyCheck> {
        let leaving = members.leaving.keys();
        let open = leaving.map(|member| {
            let pins = self.unsafe_in_segment(members, pins_in, *member, segment, &unconfirmed);
            (*member, pins)
        });
        let open: Vec<(MemberNo, RoaringBitmap)> = open.collect();
        let mut left = RoaringBitmap::new();
        for (_, pins) in &open {
            left |= pins;
        }
        let mut checks = Vec::new();
        let mut ask = |member: MemberNo, pins: &RoaringBitmap| {
            let seqs = pins
                .iter()
                .map(|offset| PinSeq::from_segment(segment, offset));
            checks.extend(seqs.map(|seq| CopyCheck { member, seq }));
        };
        let staying: Vec<MemberNo> = members.staying.iter().copied().collect();
        for n in 0..staying.len() {
            let Some(member) = staying.get((n + self.passes) % staying.len()) else {
                break;
            };
            let held = &left & pins_in(*member, PinPhase::Pinned, segment);
            ask(*member, &held);
            left -= held;
        }
        for (member, pins) in open {
            let failed = pins & &left & pins_in(member, PinPhase::PinError, segment);
            ask(member, &failed);
        }
        checks
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::PeerId,
        state::{
            MemoryState, query,
            tests::{TestState, peer, spec},
        },
    };

    /// Cluster of three members. The first one leaves.
    struct Fixture {
        state: MemoryState,
        members: Departure,
        checks: SharedPinChecks,
        /// Phases of the pins on the members.
        phases: BTreeMap<(MemberNo, PinSeq), PinPhase>,
    }

    fn number(state: &MemoryState, peer: &PeerId) -> MemberNo {
        query::member(state, peer).unwrap().unwrap().number
    }

    impl Fixture {
        fn new(pins: u8) -> (Self, [MemberNo; 3]) {
            let mut cluster = TestState::new(3);
            for n in 1..=pins {
                cluster.pin(spec(n, -1, -1), &[]);
            }
            let state = cluster.model;
            let numbers = [1, 2, 3].map(|n| number(&state, &peer(n)));
            let members = Departure {
                leaving: BTreeMap::from([(numbers[0], PinSeq(u64::MAX))]),
                staying: BTreeSet::from([numbers[1], numbers[2]]),
            };
            let (checks, phases) = (SharedPinChecks::default(), BTreeMap::new());
            let fixture = Self {
                state,
                members,
                checks,
                phases,
            };
            (fixture, numbers)
        }

        fn set(&mut self, member: MemberNo, seq: u64, phase: PinPhase) {
            self.phases.insert((member, PinSeq(seq)), phase);
        }

        fn with<T>(
            &mut self,
            run: impl FnOnce(&mut SharedPinChecks, &MemoryState, &Departure, PinsInPhase<'_>) -> T,
        ) -> T {
            let phases = &self.phases;
            let pins_in = |member, phase, segment| {
                let found = phases.iter().filter(|((of, seq), found)| {
                    *of == member && **found == phase && seq.segment_and_offset().0 == segment
                });
                found
                    .map(|((_, seq), _)| seq.segment_and_offset().1)
                    .collect()
            };
            run(&mut self.checks, &self.state, &self.members, &pins_in)
        }

        fn left(&mut self) -> u64 {
            self.with(|checks, state, members, pins_in| {
                let counts = checks.unsafe_pins(state, members, pins_in).unwrap();
                counts.values().sum()
            })
        }

        /// Returns the members and pins of the next queries, and responds to them.
        fn ask(&mut self, limit: usize, holds: Option<bool>) -> Vec<(MemberNo, u64)> {
            self.with(|checks, state, members, pins_in| {
                let next = checks.next_checks(state, members, pins_in, limit).unwrap();
                for check in &next {
                    checks.record(members, *check, holds);
                }
                next.iter()
                    .map(|check| (check.member, check.seq.0))
                    .collect()
            })
        }
    }

    #[test]
    fn pin_is_safe_after_staying_member_confirmed_it() {
        let (mut fixture, [leaving, second, third]) = Fixture::new(2);
        fixture.set(leaving, 1, PinPhase::Pinned);
        fixture.set(leaving, 2, PinPhase::Pinned);
        assert_eq!((fixture.left(), fixture.ask(10, None)), (2, vec![]));

        // The status tables do not suffice, and each pass asks another member.
        fixture.set(second, 1, PinPhase::Pinned);
        fixture.set(third, 1, PinPhase::Pinned);
        assert_eq!(fixture.left(), 2);
        let denied = fixture.ask(10, Some(false));
        assert_eq!(fixture.left(), 2);
        let confirmed = fixture.ask(10, Some(true));
        assert_ne!(denied, confirmed);
        assert_eq!(fixture.left(), 1);

        // The member lost its copy.
        fixture.set(confirmed[0].0, 1, PinPhase::UnexpectedlyUnpinned);
        assert_eq!(fixture.left(), 2);
    }

    #[test]
    fn pin_that_leaving_member_lacks_is_safe() {
        let (mut fixture, [leaving, _, _]) = Fixture::new(3);
        for seq in 1..=3 {
            fixture.set(leaving, seq, PinPhase::PinError);
        }
        assert_eq!(fixture.ask(2, Some(false)), [(leaving, 1), (leaving, 2)]);
        assert_eq!(fixture.left(), 1);
        assert_eq!(fixture.ask(2, Some(false)), [(leaving, 3)]);
        assert_eq!(fixture.left(), 0);
        // The member found the content later.
        fixture.set(leaving, 2, PinPhase::Pinned);
        assert_eq!(fixture.left(), 1);
    }

    #[test]
    fn later_pins_need_no_check() {
        let (mut fixture, [leaving, _, _]) = Fixture::new(3);
        fixture.members.leaving.insert(leaving, PinSeq(3));
        assert_eq!(fixture.left(), 2);
    }
}
