//! Selects the peers that store a pin.
//!
//! A peer can store a new copy if it is up, is neither cordoned nor draining, and has a valid value
//! of every metric in `allocate_by`. It also needs enough free space in addition to its
//! reservations. A current holder that is up or cordoned counts regardless of its metrics.
//!
//! The peers that the user named come first, then the current holders in their order. The best
//! other peers follow until there are `max` peers. With fewer than `min` peers, the placement fails
//! and nothing changes. A [nearly full](Fill) peer only supplies a copy that no other peer can
//! store: the second one, or one that `min` or a rule requires.
//!
//! `spread` selects the best peers over nested partitions, with one level per metric in
//! `allocate_by`. Peers with an equal value of a partitionable metric (a tag) form one partition.
//! Each copy goes to the partition with the fewest copies, then to the one with the most free
//! space. A hash of peer and CID orders equal peers. So they get equal shares, and every leader
//! selects the same peers.
//!
//! The [`Rules`] of a pin take precedence over all of this.
//!
//! [`Candidates`] contains the availability, the metrics and the reservations of all members.

mod by_tag;
mod families;
mod obstacle;
mod options;
#[cfg(test)]
mod rule_tests;
mod rules;
mod spread;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

#[doc(hidden)]
pub use self::{families::Families, options::TOO_LARGE};
pub use self::{
    obstacle::Obstacle,
    options::{MAX_SIZE_KEY, OptionError, PlacementOptions, RULES_KEY, rules_in},
    rules::{Rule, RuleError, Rules, Tags, UnmetRule},
};
use crate::{
    gossip::Metric,
    id::{Cid, PeerId},
    pin::{PinSpec, Replication},
};

/// Pin that needs peers.
#[derive(Debug, Clone, Copy)]
pub struct PlacementRequest<'a> {
    /// CID of the pin. Each CID has another order of equal peers.
    pub cid: &'a Cid,
    /// Size of the content in bytes, or 0 if it is unknown.
    pub size: u64,
    /// Number of copies.
    pub replication: Replication,
    /// Peers that the user selected, the preferred ones first.
    pub user_allocations: &'a [PeerId],
    /// Current holders.
    pub holders: &'a [PeerId],
    /// Peers that must not store the pin, even if they hold it now.
    pub excluded: &'a [PeerId],
    /// Rules for the tags of the peers.
    pub rules: &'a Rules,
}

impl<'a> PlacementRequest<'a> {
    /// Returns the request for a pin with these rules and current holders.
    #[must_use]
    pub fn new(spec: &'a PinSpec, rules: &'a Rules, holders: &'a [PeerId]) -> Self {
        Self {
            cid: &spec.cid,
            size: spec.size,
            replication: spec.replication,
            user_allocations: &spec.user_allocations,
            holders,
            excluded: &[],
            rules,
        }
    }
}

/// Start of the text of [`PlacementError::NotEnoughPeers`], by which clients recognize it.
#[doc(hidden)]
pub const NOT_ENOUGH_PEERS: &str = "not enough peers";

/// Reason why a pin has no placement.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PlacementError {
    /// Too few peers can store the pin.
    #[error(
        "{NOT_ENOUGH_PEERS} to allocate CID. Needed at least: {needed}. Wanted at most: {wanted}. Available candidates: {available}. See logs for more info."
    )]
    NotEnoughPeers {
        /// Number of copies missing for the lower replication factor.
        needed: usize,
        /// Number of copies missing for the upper replication factor.
        wanted: usize,
        /// Number of peers that can store a copy.
        available: usize,
    },
    /// Too few peers with the required tags can store the pin.
    #[error(transparent)]
    Rule(UnmetRule),
}

/// Selects the peers that store a pin, the preferred ones first. The list is empty if all peers
/// store the pin.
pub fn place(
    request: &PlacementRequest<'_>,
    candidates: &Candidates,
) -> Result<Vec<PeerId>, PlacementError> {
    let Replication::Factor { min, max } = request.replication else {
        return Ok(Vec::new());
    };
    let (min, max) = (as_usize(min), as_usize(max));
    let stays = |peer: &&PeerId| {
        candidates.keeps_copies(peer)
            && !request.excluded.contains(peer)
            && candidates.permit(request.rules, peer)
    };
    let kept = unique_peers(request.holders.iter().filter(stays), &[]);
    let can_store = |peer: &PeerId| candidates.can_store(peer, request) && !kept.contains(peer);
    if let Some(rule) = candidates.unmet_rule(request) {
        return Err(PlacementError::Rule(rule));
    }
    let available = candidates.iter().filter(|c| can_store(&c.peer)).count();
    if kept.len() + available < min {
        return Err(PlacementError::NotEnoughPeers {
            needed: min - kept.len(),
            wanted: max.saturating_sub(kept.len()),
            available,
        });
    }
    let by_user = request.user_allocations.iter();
    let by_user = by_user.filter(|peer| kept.contains(peer) || can_store(peer));
    let mut chosen = unique_peers(by_user, &[]);
    chosen.extend(unique_peers(kept.iter(), &chosen));
    let mut chosen = candidates.first_holders(request.rules, chosen, max);
    let has_room = |peer: &PeerId| can_store(peer) && candidates.fill(peer) == Fill::Normal;
    let others = candidates.iter().filter(|c| !chosen.contains(&c.peer));
    let possible = others.filter(|c| has_room(&c.peer)).count();
    let required = candidates.vacancies(request.rules, &chosen);
    let required = required.max(min.max(max.min(2)).saturating_sub(chosen.len()));
    let missing = (max - chosen.len()).min(possible.max(required));
    chosen.extend(place_additional(request, &chosen, missing, candidates));
    Ok(chosen)
}

/// Selects at most `count` peers in addition to the `holders`. A copy that a rule reserves never
/// goes to a peer without the tag.
pub(crate) fn place_additional(
    request: &PlacementRequest<'_>,
    holders: &[PeerId],
    count: usize,
    candidates: &Candidates,
) -> Vec<PeerId> {
    let reserved = candidates.vacancies(request.rules, holders);
    let mut all = holders.to_vec();
    for _ in 0..reserved.min(count) {
        let vacancies = candidates.vacancies(request.rules, &all);
        let fills = |peer: &PeerId| {
            candidates.vacancies(request.rules, all.iter().chain([peer])) < vacancies
        };
        all.extend(best_peers(request, &all, 1, &fills, candidates));
    }
    let others = count.saturating_sub(reserved);
    all.extend(best_peers(request, &all, others, &|_| true, candidates));
    all.split_off(holders.len())
}

/// Selects the best `count` suitable peers in addition to the `holders`.
fn best_peers(
    request: &PlacementRequest<'_>,
    holders: &[PeerId],
    count: usize,
    is_suitable: &dyn Fn(&PeerId) -> bool,
    candidates: &Candidates,
) -> Vec<PeerId> {
    let can_store = |peer: &&PeerId| {
        candidates.can_store(peer, request) && !holders.contains(peer) && is_suitable(peer)
    };
    let mut chosen = unique_peers(request.user_allocations.iter().filter(can_store), &[]);
    chosen.truncate(count);
    for fill in [Fill::Normal, Fill::NearlyFull] {
        let missing = count - chosen.len();
        if missing == 0 {
            break;
        }
        let all = [holders, &chosen[..]].concat();
        let is_available = |peer: &PeerId| {
            can_store(&peer)
                && !chosen.contains(peer)
                && (candidates.fill(peer) == fill
                    || candidates.families.added_on(request.cid, peer).is_some())
        };
        let best = spread::choose_peers(candidates, request.cid, &all, &is_available, missing);
        chosen.extend(best);
    }
    chosen
}

/// Returns the peers without the `others` and without duplicates.
fn unique_peers<'a>(peers: impl Iterator<Item = &'a PeerId>, others: &[PeerId]) -> Vec<PeerId> {
    let mut unique: Vec<PeerId> = Vec::new();
    for peer in peers {
        if !unique.contains(peer) && !others.contains(peer) {
            unique.push(peer.clone());
        }
    }
    unique
}

fn as_usize(factor: u32) -> usize {
    usize::try_from(factor).unwrap_or(usize::MAX)
}

/// Availability of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Availability {
    /// The peer is up.
    Up,
    /// The peer keeps its pins and gets no new ones. It can be down for a planned time.
    Cordoned,
    /// The peer is up, and its pins move to other peers.
    Draining,
    /// The peer does not respond.
    Down,
}

/// Use of the capacity of a peer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fill {
    /// The peer has enough free space, or its free space is unknown.
    #[default]
    Normal,
    /// The peer is the last choice for a copy, and no destination of a balance.
    NearlyFull,
    /// The peer receives no copy.
    Full,
}

/// Member that can store pins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    /// ID of the member.
    pub peer: PeerId,
    /// Availability of the member.
    pub availability: Availability,
    /// Current metrics in the order of `allocate_by`. Missing metrics are `None`.
    pub metrics: Vec<Option<Metric>>,
    /// Space for pins that the metrics do not include yet.
    pub reserved: Reserved,
    /// Last known tags, also while the member is down.
    pub tags: Tags,
}

impl Candidate {
    /// Returns a member without metrics and reservations.
    #[must_use]
    pub fn new(peer: PeerId, availability: Availability) -> Self {
        Self {
            peer,
            availability,
            metrics: Vec::new(),
            reserved: Reserved::default(),
            tags: Tags::new(),
        }
    }
}

/// Space on a peer that is reserved for allocated pins, so that a burst between two metrics does
/// not go to one peer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Reserved {
    /// Total size of the pins with a known size.
    pub known_bytes: u64,
    /// Assumed total size of the other pins. It only affects the order of the peers, because an
    /// assumption must not reject a pin.
    pub assumed_bytes: u64,
}

/// Assumed size of a pin with an unknown size.
const ASSUMED_PIN_BYTES: u64 = 1024 * 1024;

impl Reserved {
    /// Returns the reservation for a pin. A `size` of 0 is unknown.
    #[must_use]
    pub const fn for_pin(size: u64) -> Self {
        if size == 0 {
            Self {
                known_bytes: 0,
                assumed_bytes: ASSUMED_PIN_BYTES,
            }
        } else {
            Self {
                known_bytes: size,
                assumed_bytes: 0,
            }
        }
    }

    /// Returns the sum of two reservations.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self {
            known_bytes: self.known_bytes.saturating_add(other.known_bytes),
            assumed_bytes: self.assumed_bytes.saturating_add(other.assumed_bytes),
        }
    }
}

/// All members with their availability, metrics and reservations.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Candidates {
    allocate_by: Vec<String>,
    members: BTreeMap<PeerId, Candidate>,
    fills: BTreeMap<PeerId, Fill>,
    broken_stores: BTreeSet<PeerId>,
    families: Families,
}

/// Name of the metric whose weight is the free space. A peer without free space stores no new pins.
pub const FREE_SPACE: &str = "freespace";
/// Prefix of the metrics that contain the tags of a peer.
pub const TAG_PREFIX: &str = "tag:";
/// Metrics with a weight in bytes.
const BYTE_METRICS: [&str; 2] = [FREE_SPACE, "reposize"];

impl Candidates {
    /// Returns a list without members. `allocate_by` contains the names of the relevant metrics,
    /// the most important first.
    #[must_use]
    pub fn new(allocate_by: Vec<String>) -> Self {
        Self {
            allocate_by,
            members: BTreeMap::new(),
            fills: BTreeMap::new(),
            broken_stores: BTreeSet::new(),
            families: Families::default(),
        }
    }

    /// Adds a member.
    pub fn insert(&mut self, candidate: Candidate) {
        self.members.insert(candidate.peer.clone(), candidate);
    }

    /// Sets the fill of a member. It applies regardless of the metrics in `allocate_by`.
    pub fn set_fill(&mut self, peer: PeerId, fill: Fill) {
        self.fills.insert(peer, fill);
    }

    /// Gives a member the obstacle [`Obstacle::BrokenStore`].
    #[doc(hidden)]
    pub fn set_broken_store(&mut self, peer: PeerId) {
        self.broken_stores.insert(peer);
    }

    fn fill(&self, peer: &PeerId) -> Fill {
        self.fills.get(peer).copied().unwrap_or_default()
    }

    /// Reserves space on a peer in addition to the existing reservations.
    pub fn reserve(&mut self, peer: &PeerId, reserved: Reserved) {
        if let Some(candidate) = self.members.get_mut(peer) {
            candidate.reserved = candidate.reserved.plus(reserved);
        }
    }

    /// Replaces the reservations of all members.
    pub fn set_reserved(&mut self, reserved: impl Fn(&PeerId) -> Reserved) {
        for (peer, candidate) in &mut self.members {
            candidate.reserved = reserved(peer);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Candidate> {
        self.members.values()
    }

    /// Returns whether the copies of a peer count.
    pub(crate) fn keeps_copies(&self, peer: &PeerId) -> bool {
        let availability = self.members.get(peer).map(|c| c.availability);
        matches!(
            availability,
            Some(Availability::Up | Availability::Cordoned)
        )
    }

    /// Returns whether a peer can store a new copy of the requested pin.
    fn can_store(&self, peer: &PeerId, request: &PlacementRequest<'_>) -> bool {
        let candidate = self.members.get(peer);
        let size = self
            .families
            .added_on(request.cid, peer)
            .unwrap_or(request.size);
        let fits = |candidate| self.obstacle(candidate, size, request.rules).is_none();
        candidate.is_some_and(fits) && !request.excluded.contains(peer)
    }

    /// Returns the weight of a metric, minus all reservations. `level` is the position of the
    /// metric in `allocate_by`.
    fn weight(&self, candidate: &Candidate, level: usize) -> Option<i128> {
        let Reserved {
            known_bytes,
            assumed_bytes,
        } = candidate.reserved;
        self.weight_after(candidate, level, known_bytes.saturating_add(assumed_bytes))
    }

    fn weight_after(
        &self,
        candidate: &Candidate,
        level: usize,
        reserved_bytes: u64,
    ) -> Option<i128> {
        let metric = candidate.metrics.get(level)?.as_ref()?;
        let name = self.allocate_by.get(level)?;
        let is_in_bytes = BYTE_METRICS.contains(&name.as_str());
        let reserved_bytes = if is_in_bytes { reserved_bytes } else { 0 };
        Some(i128::from(metric.weight) - i128::from(reserved_bytes))
    }
}
