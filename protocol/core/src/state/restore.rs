//! Builds a state from a list of pins, for `state import`.
//!
//! The pins keep their submission times. All peers with allocations become members. Apart from the
//! importing peer, the members have incarnation 0 until they join.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    apply::CommandError,
    hash::HashingTx,
    header::StateHeader,
    members::{MemberInfo, MemberTable},
    pin_commands::{CommandContext, Effects},
    tx::{StateTx, StoreError},
};
use crate::{
    claim::{Claim, Owner},
    command::{FEATURE_LEVEL_MAX, IfRev, Rejection},
    id::{ClusterId, Epoch, Incarnation, LogIndex, PeerId},
    pin::{Holders, PinSpec},
    request::PinRequest,
    time::Timestamp,
};

/// Pin in an imported list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredPin {
    /// Options of the pin.
    pub spec: PinSpec,
    /// Peers that store the pin.
    pub allocations: Vec<PeerId>,
    /// Time at which the pin was submitted.
    pub submitted_at: Timestamp,
    /// Requests of the Pinning Service API for the pin. Their pin numbers are ignored.
    pub requests: Vec<PinRequest>,
}

/// Pin in a backup, divided by its owners.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SavedPin {
    /// Options that follow from all claims, with the requests that are part of the operator's claim.
    pub pin: RestoredPin,
    /// Options of the operator, if the operator has a claim.
    pub operator: Option<PinSpec>,
    /// Claims of the other owners.
    pub claims: Vec<Claim>,
}

impl SavedPin {
    /// Returns the options of the operator if they overrule the placement of another claim: its factor -1, or its rules.
    /// They have to return first.
    #[doc(hidden)]
    #[must_use]
    pub fn earlier_rules(&self) -> Option<&PinSpec> {
        let own = self.operator.as_ref()?;
        let is_everywhere = |spec: &PinSpec| spec.holders() == Holders::Everywhere;
        let rules = own.placement().rules;
        // An earlier factor -1 has overruled the rules of the operator.
        if is_everywhere(&self.pin.spec) && !rules.is_empty() {
            return None;
        }
        let is_overruled = |other: &PinSpec| {
            let theirs = other.placement().rules;
            is_everywhere(other) && !is_everywhere(&self.pin.spec)
                || !theirs.is_empty() && theirs != rules
        };
        self.claims
            .iter()
            .any(|claim| is_overruled(&claim.spec))
            .then_some(own)
    }

    /// Divides a pin. Without claims, it belongs to the operator.
    #[must_use]
    pub fn new(mut pin: RestoredPin, mut claims: Vec<Claim>) -> Self {
        let is_unclaimed = claims.is_empty();
        let own = claims
            .extract_if(.., |claim| claim.owner == Owner::Operator)
            .last();
        let operator = own
            .map(|claim| claim.spec)
            .or_else(|| is_unclaimed.then(|| pin.spec.clone()));
        let has_claim = |id| claims.iter().any(|claim| claim.owner == Owner::Request(id));
        pin.requests.retain(|request| !has_claim(request.id));
        Self {
            pin,
            operator,
            claims,
        }
    }

    /// Returns the part of the operator.
    #[must_use]
    pub fn operator_pin(&self) -> Option<RestoredPin> {
        let spec = self.operator.clone()?;
        Some(RestoredPin {
            spec,
            ..self.pin.clone()
        })
    }
}

/// Error of an import.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// The state cannot be written.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A pin or a member is invalid.
    #[error("{rejection}")]
    Rejected {
        /// Number of pins of the same call that precede the invalid one.
        restored_pins: usize,
        /// Reason of the rejection.
        rejection: Rejection,
    },
}

impl RestoreError {
    fn new(error: CommandError, restored_pins: usize) -> Self {
        match error {
            CommandError::Store(error) => Self::Store(error),
            CommandError::Rejected(rejection) => Self::Rejected {
                restored_pins,
                rejection,
            },
            CommandError::Conflict(_) => {
                Self::Store(StoreError("unexpected conflict during import".into()))
            }
        }
    }
}

/// Initializes an empty state with these members. The first member has incarnation 1.
pub fn init_cluster(
    tx: &mut dyn StateTx,
    cluster: ClusterId,
    members: &[(PeerId, String)],
) -> Result<(), RestoreError> {
    let error = |e| RestoreError::new(e, 0);
    let mut header = StateHeader::load(tx)?;
    header
        .init(cluster, Epoch(1))
        .map_err(|e| error(e.into()))?;
    header.index = LogIndex(1);
    // A new cluster has no member with an older version.
    header.feature_level = FEATURE_LEVEL_MAX;
    let mut table = MemberTable::load(tx)?;
    let mut hashed = HashingTx::new(tx, header.hash);
    for (n, (peer, name)) in members.iter().enumerate() {
        let incarnation = Incarnation(u64::from(n == 0));
        let labels = &BTreeMap::new();
        let info = MemberInfo { name, labels };
        table
            .add(&mut hashed, &mut header, peer, incarnation, info)
            .map_err(error)?;
        header.rev = header.rev.next();
    }
    let (hash, tx) = hashed.finish();
    header.hash = hash;
    header.save(tx)?;
    Ok(())
}

/// Adds pins to a state that [`init_cluster`] created. Increments the log index of the state.
pub fn restore_pins(
    tx: &mut dyn StateTx,
    pins: &[RestoredPin],
    now: Timestamp,
) -> Result<StateHeader, RestoreError> {
    let saved = pins
        .iter()
        .map(|pin| SavedPin::new(pin.clone(), Vec::new()));
    restore_saved_pins(tx, &Vec::from_iter(saved), now)
}

/// Like [`restore_pins`], for pins with claims.
pub fn restore_saved_pins(
    tx: &mut dyn StateTx,
    pins: &[SavedPin],
    now: Timestamp,
) -> Result<StateHeader, RestoreError> {
    let mut header = StateHeader::load(tx)?;
    header.index = header.index.next();
    let mut members = MemberTable::load(tx)?;
    let mut hashed = HashingTx::new(tx, header.hash);
    for (restored_pins, pin) in pins.iter().enumerate() {
        restore_pin(&mut hashed, &mut header, &mut members, pin, now)
            .map_err(|e| RestoreError::new(e, restored_pins))?;
    }
    let (hash, tx) = hashed.finish();
    header.hash = hash;
    header.save(tx)?;
    Ok(header)
}

fn restore_pin(
    tx: &mut dyn StateTx,
    header: &mut StateHeader,
    members: &mut MemberTable,
    saved: &SavedPin,
    now: Timestamp,
) -> Result<(), CommandError> {
    let pin = &saved.pin;
    let log_time = pin.submitted_at.min(now);
    header.log_time = header.log_time.max(log_time);
    let rev = header.rev.next();
    for peer in &pin.allocations {
        if members.number(peer).is_none() {
            let (name, labels) = ("", &BTreeMap::new());
            let info = MemberInfo { name, labels };
            members.add(tx, header, peer, Incarnation(0), info)?;
        }
    }
    let allocations = complete_allocations(saved, members);
    // A new cluster has no events.
    let mut events = Vec::new();
    let mut context = CommandContext {
        tx,
        header,
        members,
        rev,
        log_time,
        events: &mut events,
        written: &mut None,
        effects: &mut Effects::default(),
    };
    if let Some(spec) = saved.earlier_rules() {
        context.replace_pin(spec, &allocations, IfRev::Any, &[])?;
    }
    if !saved.claims.is_empty() {
        context.add_claims(&saved.claims, &allocations, IfRev::Any, false)?;
    }
    if let Some(spec) = &saved.operator {
        context.replace_pin(spec, &allocations, IfRev::Any, &pin.requests)?;
    }
    header.rev = rev;
    Ok(())
}

/// Returns the allocations of a pin. Adds members until the minimum replication factor is reached.
fn complete_allocations(saved: &SavedPin, members: &MemberTable) -> Vec<PeerId> {
    let pin = &saved.pin;
    let specs = saved
        .claims
        .iter()
        .map(|claim| &claim.spec)
        .chain(&saved.operator);
    let minimums = specs.filter_map(|spec| match spec.holders() {
        Holders::Allocated { min, .. } => Some(min),
        Holders::Everywhere | Holders::NoPeer => None,
    });
    let Some(min) = minimums.max() else {
        return Vec::new();
    };
    let mut allocations = pin.allocations.clone();
    let min = usize::try_from(min).unwrap_or(usize::MAX);
    let others = members.peers().filter(|p| !pin.allocations.contains(p));
    let missing = min.saturating_sub(allocations.len());
    allocations.extend(others.take(missing).cloned());
    allocations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::PinSeq,
        request::PinRequestId,
        state::{
            MemoryState, check_invariants, query,
            tests::{peer, spec},
        },
    };

    const NOW: Timestamp = Timestamp(1_800_000_000_000);

    fn empty_cluster() -> MemoryState {
        let mut model = MemoryState::default();
        let members = [(peer(1), "p1".to_owned()), (peer(2), String::new())];
        init_cluster(&mut model, ClusterId([7; 16]), &members).unwrap();
        model
    }

    fn pin(n: u8, min: i32, max: i32, holders: &[u8], at: u64) -> RestoredPin {
        RestoredPin {
            spec: spec(n, min, max),
            allocations: holders.iter().map(|n| peer(*n)).collect(),
            submitted_at: Timestamp(at),
            requests: Vec::new(),
        }
    }

    #[test]
    fn requests_are_restored_and_duplicate_ids_rejected() {
        let mut model = empty_cluster();
        let request = |id: u64, name: &str| PinRequest {
            id: PinRequestId(id),
            seq: PinSeq(0),
            name: name.to_owned(),
            origins: Vec::new(),
            metadata: Default::default(),
        };
        let mut list = [pin(1, 1, 1, &[1], 1), pin(2, 1, 1, &[1], 2)];
        list[1].requests = vec![request(5, "a"), request(6, "b")];
        restore_pins(&mut model, &list, NOW).unwrap();
        check_invariants(&model).unwrap();
        let (found, _) = query::requests(&model, PinRequestId(0), 10).unwrap();
        let found: Vec<_> = found.iter().map(|r| (r.id.0, r.name.as_str())).collect();
        assert_eq!(found, [(5, "a"), (6, "b")]);
        // Maintenance must also work while a member is down, which prevents a later change.
        let header = StateHeader::load(&model).unwrap();
        assert_eq!(header.feature_level, FEATURE_LEVEL_MAX);
        let mut again = [pin(3, 1, 1, &[1], 3)];
        again[0].requests = vec![request(6, "c")];
        let error = restore_pins(&mut model, &again, NOW).unwrap_err();
        assert!(error.to_string().contains("0000000000000006"), "{error}");
    }

    #[test]
    fn restored_pins_keep_timestamps_and_holders() {
        let mut model = empty_cluster();
        let list = [
            pin(1, 1, 2, &[9, 1], 5000),
            pin(2, -1, -1, &[], 3000),
            pin(3, 2, 2, &[2], 9000),
        ];
        let header = restore_pins(&mut model, &list, NOW).unwrap();
        check_invariants(&model).unwrap();
        assert_eq!((header.log_time, header.live_pins), (Timestamp(9000), 3));
        let read = query::pins(&model, PinSeq(0), 10, &|_| true).unwrap().items;
        let times: Vec<_> = read.iter().map(|p| p.submitted_at.0).collect();
        assert_eq!(times, [5000, 3000, 9000]);
        assert_eq!(read[0].allocations, [peer(9), peer(1)]);
        // The list contains too few holders, so another member is added.
        assert_eq!(read[2].allocations, [peer(2), peer(1)]);
        let incarnations = query::members(&model).unwrap().into_iter();
        let incarnations: Vec<_> = incarnations.map(|m| (m.peer, m.incarnation.0)).collect();
        assert_eq!(incarnations, [(peer(1), 1), (peer(2), 0), (peer(9), 0)]);
    }

    #[test]
    fn restore_stops_at_pin_without_enough_members() {
        let mut model = empty_cluster();
        let list = [pin(1, 1, 1, &[1], 1), pin(2, 3, 3, &[], 2)];
        let error = restore_pins(&mut model, &list, NOW).unwrap_err();
        let rejection = Rejection::TooFewCopies { have: 2, min: 3 };
        assert_eq!(
            error,
            RestoreError::Rejected {
                restored_pins: 1,
                rejection
            }
        );
    }

    #[test]
    fn restored_log_time_is_capped_at_now() {
        let mut model = empty_cluster();
        let list = [pin(1, -1, -1, &[], NOW.0 + 1)];
        let header = restore_pins(&mut model, &list, NOW).unwrap();
        assert_eq!(header.log_time, NOW);
    }
}
