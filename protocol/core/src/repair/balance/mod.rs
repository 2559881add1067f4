//! Moves copies from full peers to empty peers.
//!
//! ```text
//!  count all pins ─▶ balanced? ─ no ─▶ pass: start moves ─▶ wait for the moves ─▶ count again
//! ```
//!
//! A move is a step of the repair that adds the destination and lists the source last. The pin then
//! has a surplus copy, which the repair releases after the other holders have confirmed theirs. The
//! state thus contains each move, and a new leader continues with a count.

mod pass;

use std::collections::BTreeSet;

use self::pass::Pass;
pub use self::pass::{Capacities, FillLevels, Moved};
use super::{PlanInput, RepairStep, SeqSet, Urgency, placement_command, repair_need};
use crate::{
    id::{PeerId, PinSeq},
    pin::Pin,
    placement::{Candidates, Families, Obstacle, Rules},
    state::query::Page,
};

/// Maximum number of pins that move concurrently. A repair waits behind them in the queues of the
/// peers.
const MOVING_PINS_MAX: usize = 512;
/// Maximum number of counts that are repeated for failed moves. A pin without enough confirmed
/// copies keeps its surplus forever.
const RECOUNTS_MAX: usize = 4;

/// Balance during the term of one leader. The caller reads the pins.
#[derive(Debug, Clone)]
pub struct Balance {
    capacities: Capacities,
    /// Levels of the current count, or `None` during a pass.
    count: Option<FillLevels>,
    /// Current or last pass.
    pass: Option<Pass>,
    /// Start of the next page, or `None` after the last page.
    next: Option<PinSeq>,
    /// Pins whose source is not released yet.
    moving: SeqSet,
    is_last_count: bool,
    /// Whether the current count includes a failed move, which the repair has yet to undo.
    has_failed_move: bool,
    recounts: usize,
}

/// Returns whether a pin only waits for the release of a surplus copy.
fn has_surplus(pin: &Pin, input: &PlanInput<'_>) -> bool {
    pin.allocations.len() > pin.target_copies as usize
        && repair_need(pin, input).is_some_and(|need| need.urgency == Urgency::Surplus)
}

impl Balance {
    /// Starts a balance between these peers.
    #[must_use]
    pub fn new(capacities: Capacities) -> Self {
        Self {
            count: Some(FillLevels::new(&capacities)),
            capacities,
            pass: None,
            next: Some(PinSeq(0)),
            moving: SeqSet::default(),
            is_last_count: false,
            has_failed_move: false,
            recounts: 0,
        }
    }

    /// Returns the peers of the balance. Other peers or capacities need a new balance.
    #[must_use]
    pub fn capacities(&self) -> &Capacities {
        &self.capacities
    }

    /// Returns the started moves and the levels after them, or `None` before the first pass.
    #[must_use]
    pub fn progress(&self) -> Option<(Moved, &FillLevels)> {
        self.pass.as_ref().map(|pass| (pass.moved, &pass.levels))
    }

    /// Returns whether all moves have ended, and no further move is useful.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.is_last_count && self.moving.is_empty()
    }

    /// Returns a peer that should receive copies, but lacks metrics. A pass would skip the peer.
    #[must_use]
    pub fn awaited_peer<'a>(&self, candidates: &'a Candidates) -> Option<&'a PeerId> {
        let is_passing = self.count.is_none() && self.next.is_some();
        let levels = &self.pass.as_ref().filter(|_| is_passing)?.levels;
        let peers = candidates.obstacles(0, Rules::NONE);
        let silent = peers.filter(|(_, why)| *why == Some(Obstacle::NoMetrics));
        let mut silent = silent.map(|(peer, _)| peer);
        silent.find(|peer| levels.below_share().any(|empty| empty == *peer))
    }

    /// Returns the pins for [`Self::check_moves`].
    #[must_use]
    pub fn moving(&self) -> Vec<PinSeq> {
        self.moving.page(PinSeq(0), MOVING_PINS_MAX)
    }

    /// Forgets the moves that have ended. `pins` contains the live pins of [`Self::moving`].
    pub fn check_moves(&mut self, pins: &[Pin], input: &PlanInput<'_>) {
        let unfinished = pins
            .iter()
            .filter(|pin| input.is_movable(pin) && has_surplus(pin, input));
        let unfinished: BTreeSet<PinSeq> = unfinished.map(|pin| pin.seq).collect();
        for seq in self.moving() {
            if !unfinished.contains(&seq) {
                self.moving.remove(seq);
            }
        }
        if self.next.is_none() && self.moving.is_empty() && !self.is_last_count {
            self.count = Some(FillLevels::new(&self.capacities));
            self.next = Some(PinSeq(0));
            self.has_failed_move = false;
        }
    }

    fn may_move(&self, budget: usize) -> bool {
        budget > 0 && self.moving.len() < MOVING_PINS_MAX as u64
    }

    /// Returns the start of the page for [`Self::plan`], or `None` if the balance has to wait.
    #[must_use]
    pub fn next_page(&self, budget: usize) -> Option<PinSeq> {
        self.next
            .filter(|_| self.count.is_some() || self.may_move(budget))
    }

    /// Examines a page of all pins, and returns steps that move at most `budget` pins.
    pub fn plan(
        &mut self,
        page: &Page<Pin>,
        input: &PlanInput<'_>,
        budget: usize,
    ) -> Vec<(Urgency, RepairStep)> {
        self.next = page.next;
        if let Some(levels) = self.count.take() {
            self.count_page(levels, &page.items, input);
            return Vec::new();
        }
        let (mut steps, mut candidates) = (Vec::new(), input.candidates.clone());
        for pin in &page.items {
            if !self.may_move(budget - steps.len()) {
                self.next = Some(pin.seq);
                break;
            }
            if input.is_movable(pin)
                && repair_need(pin, input).is_none()
                && let Some(pass) = &mut self.pass
                && let Some(holders) = pass.relocate(pin, &mut candidates)
            {
                let sources = pin.allocations.iter().filter(|p| !holders.contains(p));
                let allocations = holders.iter().chain(sources).cloned().collect();
                let command = Box::new(placement_command(pin, allocations));
                steps.push((Urgency::Surplus, RepairStep::AddReplicas(command)));
                self.moving.insert(pin.seq);
            }
        }
        steps
    }

    fn count_page(&mut self, mut levels: FillLevels, pins: &[Pin], input: &PlanInput<'_>) {
        for pin in pins {
            levels.count(pin, input.candidates.families());
            if has_surplus(pin, input) {
                match input.is_movable(pin) {
                    true => self.moving.insert(pin.seq),
                    false => self.has_failed_move = true,
                }
            }
        }
        if self.next.is_some() {
            self.count = Some(levels);
        } else if let Some(pass) = Pass::after(self.pass.as_ref(), levels) {
            (self.pass, self.next) = (Some(pass), Some(PinSeq(0)));
        } else if self.has_failed_move && self.recounts < RECOUNTS_MAX {
            self.recounts += 1;
        } else {
            // A move of an earlier leader can still fail, which needs another count.
            self.is_last_count = self.moving.is_empty();
        }
    }
}

/// Result of a balance, computed without a change of the state.
///
/// Each walk through the pins repeats the earlier passes, so the memory use does not depend on the
/// number of moves.
#[derive(Debug, Clone)]
pub struct BalanceEstimate {
    candidates: Candidates,
    before: FillLevels,
    /// All passes at their start, with the space that earlier passes reserved.
    starts: Vec<(Pass, Candidates)>,
    /// All passes during the current walk.
    passes: Vec<(Pass, Candidates)>,
}

impl BalanceEstimate {
    /// Starts an estimate. The first page starts at pin 0.
    #[must_use]
    pub fn new(capacities: &Capacities, candidates: Candidates) -> Self {
        Self {
            candidates,
            before: FillLevels::new(capacities),
            starts: Vec::new(),
            passes: Vec::new(),
        }
    }

    /// Sets the families of the pins on the next page.
    #[doc(hidden)]
    pub fn set_families(&mut self, families: &Families) {
        for candidates in self
            .passes
            .iter_mut()
            .map(|pass| &mut pass.1)
            .chain([&mut self.candidates])
        {
            candidates.set_families(families.clone());
        }
    }

    /// Examines a page of all pins. Returns the start of the next page, or `None` at the end.
    pub fn examine(&mut self, page: Page<Pin>, movable: &SeqSet) -> Option<PinSeq> {
        for mut pin in page.items {
            if self.passes.is_empty() {
                self.before.count(&pin, self.candidates.families());
            } else if movable.contains(pin.seq) {
                pin.allocations.truncate(pin.target_copies as usize);
                for (pass, candidates) in &mut self.passes {
                    if let Some(holders) = pass.relocate(&pin, candidates) {
                        pin.allocations = holders;
                    }
                }
            }
        }
        if page.next.is_some() {
            return page.next;
        }
        let last = self.passes.last();
        let pass = Pass::after(last.map(|last| &last.0), self.after().1.clone())?;
        let candidates = last.map_or(&self.candidates, |last| &last.1).clone();
        self.starts.push((pass, candidates));
        self.passes.clone_from(&self.starts);
        Some(PinSeq(0))
    }

    /// Returns the current levels.
    #[must_use]
    pub fn before(&self) -> &FillLevels {
        &self.before
    }

    /// Returns the moves and the levels after them.
    #[must_use]
    pub fn after(&self) -> (Moved, &FillLevels) {
        match self.passes.last() {
            Some((pass, _)) => (pass.moved, &pass.levels),
            None => (Moved::default(), &self.before),
        }
    }
}
