//! Estimates whether the pins of a member can move to other members.

use crate::{
    id::PeerId,
    pin::{Holders, Pin},
    placement::{self, Availability, Candidates, PlacementRequest},
};

/// Result for the examined pins of a member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DrainEstimate {
    /// Number of examined pins.
    pub examined: u64,
    /// Number of pins that cannot move, because too few other members can store them.
    pub no_target: u64,
    /// Highest minimum factor of these pins.
    pub needed_peers: u32,
    /// Number of pins with a known size.
    pub sized_pins: u64,
    /// Total size of these pins in bytes.
    pub known_bytes: u64,
}

impl DrainEstimate {
    /// Returns the estimated size of `pins` such pins in bytes, or `None` without a known size.
    #[must_use]
    pub fn bytes_of(&self, pins: u64) -> Option<u64> {
        let total = u128::from(self.known_bytes) * u128::from(pins);
        let estimate = total.checked_div(self.sized_pins.into())?;
        Some(u64::try_from(estimate).unwrap_or(u64::MAX))
    }

    /// Examines a pin, and reserves space for it on its new members.
    pub fn examine(&mut self, pin: &Pin, leaving: &PeerId, candidates: &mut Candidates) {
        let Holders::Allocated { min, .. } = pin.spec.holders() else {
            return;
        };
        self.examined += 1;
        if pin.spec.size > 0 {
            self.sized_pins += 1;
            self.known_bytes = self
                .known_bytes
                .saturating_add(candidates.families().own_bytes(pin));
        }
        let rules = pin.spec.placement().rules;
        let stays = |peer: &&PeerId| {
            *peer != leaving && candidates.keeps_copies(peer) && candidates.permit(&rules, peer)
        };
        let kept: Vec<PeerId> = pin.allocations.iter().filter(stays).cloned().collect();
        let target = usize::try_from(pin.target_copies.max(min)).unwrap_or(usize::MAX);
        let minimum = usize::try_from(min).unwrap_or(usize::MAX).max(1);
        let request = PlacementRequest {
            excluded: std::slice::from_ref(leaving),
            ..PlacementRequest::new(&pin.spec, &rules, &kept)
        };
        let missing = target.saturating_sub(kept.len());
        let added = placement::place_additional(&request, &kept, missing, candidates);
        let vacancies = candidates.vacancies(&rules, kept.iter().chain(&added));
        if kept.len() + added.len() < minimum || vacancies > 0 {
            self.no_target += 1;
            self.needed_peers = self.needed_peers.max(min);
        }
        for peer in &added {
            candidates.reserve_copy(pin, peer);
        }
    }
}

/// Returns the number of members other than `leaving` that can store new pins.
#[must_use]
pub fn remaining_peers(candidates: &Candidates, leaving: &PeerId) -> u32 {
    let others = candidates.iter().filter(|other| other.peer != *leaving);
    let available = others.filter(|other| other.availability == Availability::Up);
    u32::try_from(available.count()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::{PinSeq, Rev},
        placement::Candidate,
        state::tests::{peer, peers, spec},
        time::Timestamp,
    };

    #[test]
    fn pin_without_enough_other_peers_cannot_move() {
        let mut candidates = Candidates::new(Vec::new());
        for n in 1..=3 {
            candidates.insert(Candidate::new(peer(n), Availability::Up));
        }
        let mut estimate = DrainEstimate::default();
        for (n, min, size) in [(1, 2, 100), (2, 3, 0), (3, 1, 300)] {
            let mut spec = spec(n, min, 3);
            spec.size = size;
            let pin = Pin {
                seq: PinSeq(n.into()),
                rev: Rev(1),
                spec,
                allocations: peers(&[1, 2, 3]),
                target_copies: 3,
                submitted_at: Timestamp(0),
                claims: None,
            };
            estimate.examine(&pin, &peer(1), &mut candidates);
        }
        assert_eq!((estimate.examined, estimate.no_target), (3, 1));
        assert_eq!(
            (
                estimate.needed_peers,
                remaining_peers(&candidates, &peer(1))
            ),
            (3, 2)
        );
        assert_eq!(estimate.bytes_of(10), Some(2000));
        assert_eq!(DrainEstimate::default().bytes_of(10), None);
    }
}
