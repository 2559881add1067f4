//! Fill levels of the peers, and the choice of the copies that move.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    id::PeerId,
    pin::{Holders, Pin},
    placement::{Candidates, Families, PlacementRequest, Reserved},
};

/// Difference between the highest and the lowest fill level below which the peers are balanced, as
/// a fraction of the mean level.
const TOLERANCE: f64 = 0.05;
/// Maximum number of passes of a balance.
const PASSES_MAX: usize = 8;

/// Pins on one peer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Load {
    pins: u64,
    unsized_pins: u64,
    known_bytes: u64,
}

impl Load {
    fn of(size: u64) -> Self {
        Self {
            pins: 1,
            unsized_pins: u64::from(size == 0),
            known_bytes: size,
        }
    }

    fn add(&mut self, other: Self) {
        self.pins += other.pins;
        self.unsized_pins += other.unsized_pins;
        self.known_bytes = self.known_bytes.saturating_add(other.known_bytes);
    }

    fn remove(&mut self, other: Self) {
        self.pins = self.pins.saturating_sub(other.pins);
        self.unsized_pins = self.unsized_pins.saturating_sub(other.unsized_pins);
        self.known_bytes = self.known_bytes.saturating_sub(other.known_bytes);
    }
}

/// Capacities in bytes of the peers that take part in a balance.
pub type Capacities = BTreeMap<PeerId, u64>;

/// Sizes of the pins on each peer, relative to its capacity.
///
/// The levels come from the state. The metrics of a disk would contain released content until the
/// next garbage collection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FillLevels {
    peers: BTreeMap<PeerId, (Load, u64)>,
    /// All pins, each once.
    all: Load,
    /// Pins of each family on each of its peers.
    families: BTreeMap<u64, BTreeMap<PeerId, Load>>,
}

impl FillLevels {
    pub(super) fn new(capacities: &Capacities) -> Self {
        let empty = |(peer, bytes): (&PeerId, &u64)| (peer.clone(), (Load::default(), *bytes));
        Self {
            peers: capacities.iter().map(empty).collect(),
            all: Load::default(),
            families: BTreeMap::new(),
        }
    }

    /// Adds a pin. A copy that is moving counts at its destination.
    pub(super) fn count(&mut self, pin: &Pin, families: &Families) {
        let is_everywhere = match pin.spec.holders() {
            Holders::NoPeer => return,
            holders => holders == Holders::Everywhere,
        };
        self.all.add(Load::of(pin.spec.size));
        for (peer, (load, _)) in &mut self.peers {
            let mut holders = pin.allocations.iter().take(pin.target_copies as usize);
            if is_everywhere || holders.any(|holder| holder == peer) {
                let Some((family, added)) = families.of(&pin.spec.cid) else {
                    load.add(Load::of(pin.spec.size));
                    continue;
                };
                let all = self
                    .families
                    .entry(family)
                    .or_default()
                    .entry(peer.clone())
                    .or_default();
                load.remove(*all);
                all.add(Load::of(if all.pins == 0 { pin.spec.size } else { added }));
                load.add(*all);
            }
        }
    }

    /// Returns the size of a pin in bytes. A pin of unknown size has the mean size of the others.
    fn weight(&self, size: u64) -> u64 {
        if size > 0 {
            return size;
        }
        let sized_pins = self.all.pins - self.all.unsized_pins;
        let mean = self.all.known_bytes.checked_div(sized_pins);
        mean.unwrap_or(Reserved::for_pin(0).assumed_bytes)
    }

    fn bytes(&self, load: &Load) -> u64 {
        let assumed = load.unsized_pins.saturating_mul(self.weight(0));
        load.known_bytes.saturating_add(assumed)
    }

    /// Returns the number of pins on a peer, and their size in bytes.
    #[must_use]
    pub fn stored_by(&self, peer: &PeerId) -> (u64, u64) {
        let found = self.peers.get(peer);
        found.map_or((0, 0), |(load, _)| (load.pins, self.bytes(load)))
    }

    /// Returns the number of pins whose size is an assumption.
    #[must_use]
    pub fn unsized_pins(&self) -> u64 {
        self.all.unsized_pins
    }

    /// Returns the level of each peer with `added` more bytes, the lowest first.
    fn levels(&self, added: f64) -> Vec<(f64, &PeerId)> {
        let levels = self.peers.iter().map(|(peer, (load, capacity))| {
            let bytes = self.bytes(load) as f64 + added;
            (bytes / (*capacity).max(1) as f64, peer)
        });
        let mut levels: Vec<_> = levels.collect();
        levels.sort_by(|a, b| a.0.total_cmp(&b.0));
        levels
    }

    fn mean(&self) -> f64 {
        let peers = self.peers.values();
        let bytes: f64 = peers.clone().map(|(load, _)| self.bytes(load) as f64).sum();
        let capacity: f64 = peers.map(|(_, capacity)| *capacity as f64).sum();
        bytes / capacity.max(1.0)
    }

    /// Returns the peers that store less than their share.
    pub(super) fn below_share(&self) -> impl Iterator<Item = &PeerId> {
        let limit = self.mean() * (1.0 - TOLERANCE / 2.0);
        let levels = self.levels(0.0).into_iter();
        levels.filter_map(move |(level, peer)| (level < limit).then_some(peer))
    }

    /// Returns the difference between the highest and the lowest level, as a fraction of the mean.
    #[must_use]
    pub fn difference(&self) -> f64 {
        match self.levels(0.0)[..] {
            [(lowest, _), .., (highest, _)] if highest > 0.0 => (highest - lowest) / self.mean(),
            _ => 0.0,
        }
    }

    /// Returns whether the levels differ by less than 5 % of their mean.
    #[must_use]
    pub fn is_balanced(&self) -> bool {
        self.difference() < TOLERANCE
    }
}

/// Number and size of moved copies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Moved {
    /// Number of copies.
    pub copies: u64,
    /// Total size in bytes.
    pub bytes: u64,
}

/// Walk through all pins that moves each suitable copy.
#[derive(Debug, Clone)]
pub(super) struct Pass {
    /// Levels after the moves so far.
    pub(super) levels: FillLevels,
    /// Moves of this pass and the earlier ones.
    pub(super) moved: Moved,
    has_moved: bool,
    number: usize,
    /// Whether copies only move from above the mean to below the mean, so that no byte moves in
    /// vain. Rules and zones can make the mean unreachable. Later passes therefore level any two
    /// peers.
    is_strict: bool,
    /// Holders that the first examined pin of each family has chosen for all with the same holders.
    homes: BTreeMap<(u64, BTreeSet<PeerId>), Vec<PeerId>>,
}

impl Pass {
    /// Returns the pass after `previous`, or `None` if the balance is complete.
    pub(super) fn after(previous: Option<&Self>, levels: FillLevels) -> Option<Self> {
        let number = previous.map_or(0, |pass| pass.number + 1);
        let is_stuck = previous.is_some_and(|pass| !pass.is_strict && !pass.has_moved);
        let is_strict = previous.is_none_or(|pass| pass.is_strict && pass.has_moved);
        (!levels.is_balanced() && !is_stuck && number < PASSES_MAX).then(|| Self {
            levels,
            moved: previous.map(|pass| pass.moved).unwrap_or_default(),
            has_moved: false,
            homes: BTreeMap::new(),
            number,
            is_strict: is_strict && number < PASSES_MAX / 2,
        })
    }

    /// Returns the new holders of a pin, or `None` if the pin stays. Reserves their space.
    pub(super) fn relocate(
        &mut self,
        pin: &Pin,
        candidates: &mut Candidates,
    ) -> Option<Vec<PeerId>> {
        let (rules, size) = (pin.spec.placement().rules, pin.spec.size);
        let mut holders = pin.allocations.clone();
        let family = candidates
            .families()
            .of(&pin.spec.cid)
            .map(|(family, _)| family);
        let group = family.map(|family| (family, holders.iter().cloned().collect()));
        if let Some(home) = group.as_ref().and_then(|group| self.homes.get(group)) {
            let holders = follow(pin, home, candidates);
            self.has_moved |= holders.is_some();
            return holders;
        }
        let loads = family.and_then(|family| self.levels.families.get(&family));
        let load = loads
            .and_then(|loads| {
                holders
                    .iter()
                    .filter_map(|peer| loads.get(peer))
                    .copied()
                    .min_by_key(|load| load.known_bytes)
            })
            .unwrap_or(Load::of(size));
        let size = load.known_bytes;
        for _ in 0..holders.len() {
            let request = PlacementRequest {
                excluded: &pin.allocations,
                size,
                ..PlacementRequest::new(&pin.spec, &rules, &holders)
            };
            let Some((from, to)) = self.best_move(&request, candidates) else {
                break;
            };
            let peers = &mut self.levels.peers;
            peers.get_mut(&from)?.0.remove(load);
            peers.get_mut(&to)?.0.add(load);
            candidates.reserve_copy(pin, &to);
            self.moved.copies += load.pins;
            self.moved.bytes = self.moved.bytes.saturating_add(self.levels.weight(size));
            self.has_moved = true;
            holders.retain(|peer| *peer != from);
            holders.push(to);
        }
        self.homes
            .extend(group.map(|group| (group, holders.clone())));
        (holders != pin.allocations).then_some(holders)
    }

    /// Returns the fullest holder and the emptiest other peer between which a copy can move.
    fn best_move(
        &self,
        request: &PlacementRequest<'_>,
        candidates: &Candidates,
    ) -> Option<(PeerId, PeerId)> {
        // A move reduces the variance if the source is still fuller after half of the transfer.
        let half = self.levels.weight(request.size) as f64 / 2.0;
        let mean = self.levels.mean();
        let is_useful = |from: f64, to: f64| match self.is_strict {
            true => from > mean && to < mean,
            false => from - to > mean * TOLERANCE / 4.0,
        };
        let destinations = self.levels.levels(half);
        let is_source = |peer| request.holders.contains(peer) && request.excluded.contains(peer);
        let sources = self.levels.levels(-half).into_iter().rev();
        let mut sources = sources.filter(|(_, peer)| is_source(*peer));
        sources.find_map(|(level, from)| {
            let mut useful = destinations.iter().take_while(|to| is_useful(level, to.0));
            let (_, to) = useful.find(|(_, to)| candidates.can_replace(request, from, to))?;
            Some((from.clone(), (*to).clone()))
        })
    }
}

/// Returns the holders with which a pin joins its family, or `None` if the pin stays. Reserves their space.
fn follow(pin: &Pin, home: &[PeerId], candidates: &mut Candidates) -> Option<Vec<PeerId>> {
    let (rules, mut holders) = (pin.spec.placement().rules, pin.allocations.clone());
    for from in pin.allocations.iter().filter(|peer| !home.contains(peer)) {
        let request = PlacementRequest {
            excluded: &pin.allocations,
            ..PlacementRequest::new(&pin.spec, &rules, &holders)
        };
        if let Some(to) = home
            .iter()
            .find(|to| !holders.contains(to) && candidates.can_replace(&request, from, to))
        {
            candidates.reserve_copy(pin, to);
            holders.retain(|peer| peer != from);
            holders.push(to.clone());
        }
    }
    (holders != pin.allocations).then_some(holders)
}
