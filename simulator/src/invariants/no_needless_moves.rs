//! Repair moves pins only from peers that are down, draining or removed, and not cordoned.
//! The check pauses during a balance. It skips pins that grow, and those whose holders have failed.

use std::collections::{BTreeMap, BTreeSet};

use ipfs_cluster_protocol::{
    id::{Cid, LogIndex, PeerId, PinSeq, Rev},
    pin::Pin,
    state::Member,
    time::Timestamp,
};

use super::Invariant;
use crate::{
    interpose,
    observe::{Observation, PeerSnapshot},
    world::Micros,
};

/// Time before the end of a cordon in which the repair may start, in milliseconds. The clock of the
/// leader determines the end.
const CORDON_SLACK_MS: u64 = 2_000;
/// Maximum time between two snapshots. During a longer time, a peer can be down without being
/// observed.
const SNAPSHOT_INTERVAL_US: Micros = 1_500_000;
/// Time in which a request for a claim may take effect.
const CLAIM_DELAY_MAX_US: Micros = 40_000_000;

#[derive(Debug, Default)]
pub(super) struct NoNeedlessMoves {
    /// Newest observed revision, its log index, and the time of its last snapshot.
    rev: Rev,
    index: LogIndex,
    at: Micros,
    was_balancing: bool,
    /// Whether a requested balance may still start and end between two snapshots.
    expects_balance: bool,
    members: BTreeMap<PeerId, Member>,
    pins: BTreeMap<PinSeq, Pin>,
    /// Time of the last request for a claim on each shared CID.
    claimed_at: BTreeMap<Cid, Micros>,
    marked_down: BTreeSet<(LogIndex, PeerId)>,
    broken_stores: BTreeSet<PeerId>,
    failing: BTreeSet<PinSeq>,
}

impl NoNeedlessMoves {
    fn sample(&mut self, view: &PeerSnapshot) -> Result<(), String> {
        let rev = view.state_header.rev;
        if rev < self.rev {
            return Ok(());
        }
        let is_complete = view.at <= self.at + SNAPSHOT_INTERVAL_US;
        self.at = view.at;
        if rev == self.rev {
            return Ok(());
        }
        self.rev = rev;
        let last_index = std::mem::replace(&mut self.index, view.state_header.index);
        let went_down = |peer: &PeerId| {
            let mut since = self.marked_down.iter().filter(|(_, down)| down == peer);
            since.any(|(index, _)| last_index < *index && *index <= view.state_header.index)
        };
        let members = view.members.iter().map(|m| (m.peer.clone(), m.clone()));
        let members: BTreeMap<PeerId, Member> = members.collect();
        let now = Timestamp(interpose::wall_clock_ms(view.at) + CORDON_SLACK_MS);
        let stays = |peer: &PeerId| {
            let keeps_pins = |member: &Member| {
                let was_down = member.down_since.is_some() || went_down(peer);
                !member.is_draining() && (!was_down || member.is_awaited(now))
            };
            let mut known = [self.members.get(peer), members.get(peer)].into_iter();
            !self.broken_stores.contains(peer) && known.all(|member| member.is_some_and(keeps_pins))
        };
        let is_balancing = view.state_header.balance_since.is_some();
        self.expects_balance &= self.was_balancing || !is_balancing;
        let may_move = std::mem::replace(&mut self.was_balancing, is_balancing) || is_balancing;
        for pin in view.pins.iter().filter(|_| is_complete && !may_move) {
            // Clients change the spec or the owners with each write, and an upload adds its own holders.
            let is_same =
                |before: &&Pin| (&before.spec, &before.claims) == (&pin.spec, &pin.claims);
            let Some(before) = self.pins.get(&pin.seq).filter(is_same) else {
                continue;
            };
            // A claim with higher factors may start and end between two snapshots.
            let claimed_at = self.claimed_at.get(&pin.spec.cid);
            if claimed_at.is_some_and(|at| view.at < at + CLAIM_DELAY_MAX_US) {
                continue;
            }
            let is_new = |peer: &&PeerId| !before.allocations.contains(*peer);
            let lacks_none = before.allocations.len() >= before.target_copies as usize
                && pin.target_copies <= before.target_copies
                && !self.failing.contains(&pin.seq);
            if let Some(peer) = pin.allocations.iter().find(is_new)
                && lacks_none
                && before.allocations.iter().all(stays)
            {
                if std::mem::take(&mut self.expects_balance) {
                    break;
                }
                return Err(format!(
                    "pin {} ({}) is copied to {peer}, but its peers {:?} keep it",
                    pin.seq, pin.spec.cid, before.allocations
                ));
            }
        }
        self.members = members;
        self.pins = view.pins.iter().map(|p| (p.seq, p.clone())).collect();
        Ok(())
    }
}

impl Invariant for NoNeedlessMoves {
    fn name(&self) -> &'static str {
        "no-needless-moves"
    }

    fn check(&mut self, seen: &Observation) -> Result<(), String> {
        match seen {
            Observation::State { view, .. } => self.sample(view),
            Observation::ClaimRequested { cid, at } => {
                self.claimed_at.insert(*cid, *at);
                Ok(())
            }
            Observation::StoreBroken(peer) => {
                self.broken_stores.insert(peer.clone());
                Ok(())
            }
            Observation::MarkedDown(marked) => {
                self.marked_down.extend(marked.iter().cloned());
                Ok(())
            }
            Observation::PinsFailing(seqs) => {
                self.failing.extend(seqs);
                Ok(())
            }
            Observation::BalanceRequested => {
                self.expects_balance = true;
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_protocol::command::Maintenance;

    use super::*;
    use crate::invariants::tests::{members, peer, pin, state};

    /// Returns the verdict after repair copied a pin from a peer that is down.
    fn verdict(maintenance: Option<Maintenance>) -> Result<(), String> {
        let view = |rev, allocations: &[usize]| {
            let mut pin = pin(1, rev, (1, 2));
            pin.allocations = allocations.iter().map(|n| peer(*n)).collect();
            state(1, rev, |view| {
                view.members = members(3);
                view.members[0].down_since = Some(Timestamp(1));
                view.members[0].maintenance = maintenance;
                view.pins = vec![pin];
            })
        };
        let mut invariant = NoNeedlessMoves::default();
        invariant.check(&view(1, &[1, 2]))?;
        invariant.check(&view(2, &[1, 2, 3]))
    }

    #[test]
    fn unseen_balance_explains_moves_once() {
        let view = |rev, holder| {
            let mut pin = pin(1, rev, (1, 1));
            (pin.allocations, pin.target_copies) = (vec![peer(holder)], 1);
            state(1, rev, |view| {
                view.members = members(3);
                view.pins = vec![pin];
            })
        };
        let mut invariant = NoNeedlessMoves::default();
        let first = [view(1, 1), Observation::BalanceRequested, view(2, 2)];
        assert_eq!(
            first.iter().try_for_each(|seen| invariant.check(seen)),
            Ok(())
        );
        assert!(invariant.check(&view(3, 3)).is_err());
    }

    #[test]
    fn outage_between_two_snapshots_explains_moves_once() {
        let view = |rev, holder| {
            let mut pin = pin(1, rev, (1, 1));
            pin.allocations = vec![peer(holder)];
            state(1, rev, |view| {
                view.state_header.index = LogIndex(rev);
                view.members = members(3);
                view.pins = vec![pin];
            })
        };
        let mut invariant = NoNeedlessMoves::default();
        assert_eq!(invariant.check(&view(1, 1)), Ok(()));
        let marked = Observation::MarkedDown(vec![(LogIndex(2), peer(1)), (LogIndex(2), peer(2))]);
        assert_eq!(invariant.check(&marked), Ok(()));
        assert_eq!(invariant.check(&view(4, 2)), Ok(()));
        assert!(invariant.check(&view(5, 3)).is_err());
    }

    #[test]
    fn new_owner_may_add_a_holder() {
        let view = |rev, holders: &[usize], has_claims| {
            let mut pin = pin(1, rev, (1, 1));
            (pin.allocations, pin.target_copies) = (holders.iter().map(|n| peer(*n)).collect(), 1);
            state(1, rev, |view| {
                view.members = members(3);
                view.pins = vec![if has_claims { pin.with_claims() } else { pin }];
            })
        };
        let mut invariant = NoNeedlessMoves::default();
        assert_eq!(invariant.check(&view(1, &[1], false)), Ok(()));
        assert_eq!(invariant.check(&view(2, &[1, 2], true)), Ok(()));
        assert!(invariant.check(&view(3, &[1, 2, 3], true)).is_err());
    }

    #[test]
    fn move_from_cordoned_peer_is_detected() {
        let cordoned = |until| Some(Maintenance::Cordoned { until });
        assert!(verdict(cordoned(Some(Timestamp(u64::MAX)))).is_err());
        assert_eq!(verdict(cordoned(Some(Timestamp(0)))), Ok(()));
        assert_eq!(verdict(cordoned(None)), Ok(()));
        assert_eq!(verdict(None), Ok(()));
    }
}
