//! Reasons why a peer cannot store a new copy.

use std::fmt;

use super::{Availability, Candidate, Candidates, FREE_SPACE, Fill, Rules};
use crate::id::PeerId;

/// Reason why a peer cannot store a new copy of a pin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Obstacle {
    /// The peer does not respond.
    Down,
    /// The peer receives no new pins.
    Cordoned,
    /// The pins of the peer move to other peers.
    Draining,
    /// The peer lacks a metric that the placement requires.
    NoMetrics,
    /// The pin does not fit on the disk of the peer.
    NoFreeSpace,
    /// The rules of the pin do not permit the tags of the peer.
    Rule,
    /// The IPFS node of the peer does not respond, accepts no writes, or belongs to another peer.
    BrokenStore,
}

impl Obstacle {
    /// Returns the name in the API.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::Cordoned => "cordoned",
            Self::Draining => "draining",
            Self::NoMetrics => "no metrics",
            Self::NoFreeSpace => "no free space",
            Self::Rule => "excluded by rule",
            Self::BrokenStore => "no working store",
        }
    }

    /// Returns the end of a sentence that starts with the name of the peer.
    #[must_use]
    pub const fn predicate(self) -> &'static str {
        match self {
            Self::Down => "is down",
            Self::Cordoned => "is cordoned",
            Self::Draining => "is draining",
            Self::NoMetrics => "reports no metrics",
            Self::NoFreeSpace => "has no free space",
            Self::Rule => "is excluded by a rule",
            Self::BrokenStore => "has no working IPFS node",
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Candidates {
    /// Returns why each member cannot store a new pin of `size` bytes, or `None` for a member that
    /// can. A size of 0 is unknown.
    pub fn obstacles(
        &self,
        size: u64,
        rules: &Rules,
    ) -> impl Iterator<Item = (&PeerId, Option<Obstacle>)> {
        let candidates = self.iter();
        candidates.map(move |candidate| (&candidate.peer, self.obstacle(candidate, size, rules)))
    }

    pub(super) fn obstacle(
        &self,
        candidate: &Candidate,
        size: u64,
        rules: &Rules,
    ) -> Option<Obstacle> {
        if !rules.permit(&candidate.tags) {
            return Some(Obstacle::Rule);
        }
        match candidate.availability {
            Availability::Up => {}
            Availability::Cordoned => return Some(Obstacle::Cordoned),
            Availability::Draining => return Some(Obstacle::Draining),
            Availability::Down => return Some(Obstacle::Down),
        }
        if self.broken_stores.contains(&candidate.peer) {
            return Some(Obstacle::BrokenStore);
        }
        if self.fill(&candidate.peer) == Fill::Full {
            return Some(Obstacle::NoFreeSpace);
        }
        let needed = i128::from(size.max(1));
        let reserved = candidate.reserved.known_bytes;
        let mut levels = self.allocate_by.iter().enumerate();
        levels.find_map(
            |(level, name)| match self.weight_after(candidate, level, reserved) {
                None => Some(Obstacle::NoMetrics),
                Some(weight) if name == FREE_SPACE && weight < needed => {
                    Some(Obstacle::NoFreeSpace)
                }
                Some(_) => None,
            },
        )
    }
}
