//! Commands that create, change and remove pins.
//!
//! The diagram shows the states of a pin number. A removed pin stays as a tombstone until all its
//! holders have reported the removal from their IPFS nodes.
//!
//! ```text
//!   (none) ──pin──▶ live ──unpin, expire──▶ tombstone ──report_removed by every holder──▶ (none)
//!                    ▲  │ set_allocations          │
//!                    │  └▶ releases some holders   │
//!                    └──────────── pin ────────────┘
//! ```

use std::collections::BTreeSet;

use super::{
    apply::CommandError,
    events::pin_event,
    header::StateHeader,
    index,
    members::MemberTable,
    request_commands,
    rows::{self, LiveRow, PinRow, ROW_FORMAT, TombstoneRow},
    tx::{PinSet, StateTx, StoreError, Table},
};
use crate::{
    claim::Owner,
    command::{IfRev, LEVEL_COPIES, LEVEL_LONG_NAMES, LEVEL_SIZES, LearnedSize, Rejection},
    event::{EventType, StateEvent},
    id::{Cid, MemberNo, PeerId, PinSeq, Rev},
    limits::{EXPIRED_PINS_MAX, RECORDED_COPIES_MAX, REMOVED_SEQS_MAX, SIZES_PER_REPORT_MAX},
    mutation::{Mutation, is_injected},
    pin::{Holders, Pin, PinMode, PinSpec, PinType},
    records::Changes,
    request::PinRequest,
    time::Timestamp,
};

/// Maximum number of pins that one cleanup of a removed member changes.
const CLEANUP_PINS_MAX: usize = 1024;

/// Maximum number of sharded pins that expire in one command. Each takes thousands of parts along.
const EXPIRED_ROOTS_MAX: usize = 4;

/// State and circumstances of one command.
pub(crate) struct CommandContext<'a> {
    pub(crate) tx: &'a mut dyn StateTx,
    pub(crate) header: &'a mut StateHeader,
    pub(crate) members: &'a mut MemberTable,
    /// Revision of the state if the command succeeds.
    pub(crate) rev: Rev,
    pub(crate) log_time: Timestamp,
    /// Receives the events of the command.
    pub(crate) events: &'a mut Vec<StateEvent>,
    /// Receives the pin that the command creates or changes for a client.
    pub(crate) written: &'a mut Option<Pin>,
    pub(crate) effects: &'a mut Effects,
}

/// Effects of commands on records and claims.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    pub(crate) records: Changes,
    /// Pins whose claims the current command has changed.
    pub(crate) changed: Vec<PinSeq>,
    /// Pins that come from a backup or the trash.
    pub(crate) restored: Vec<PinSeq>,
    /// Removed pins and changed roots, on which claims of other pins may depend.
    pub(crate) followed: Vec<Cid>,
    /// Payers and pins whose shares may be outdated.
    pub(crate) repriced: Vec<(String, Cid)>,
    pub(crate) removing: Option<super::trash::Removing>,
}

impl CommandContext<'_> {
    /// Creates or changes the operator's claim. Requests that were part of it get their own claims.
    pub(crate) fn pin(
        &mut self,
        spec: &PinSpec,
        allocations: &[PeerId],
        if_rev: IfRev,
    ) -> Result<Vec<PinSeq>, CommandError> {
        self.write_pin(spec, allocations, if_rev, true)
    }

    fn write_pin(
        &mut self,
        spec: &PinSpec,
        allocations: &[PeerId],
        if_rev: IfRev,
        splits_requests: bool,
    ) -> Result<Vec<PinSeq>, CommandError> {
        let limits = match self.header.feature_level >= LEVEL_LONG_NAMES {
            true => spec.check_restored_limits(),
            false => spec.check_limits(),
        };
        limits.map_err(|e| Rejection::LimitExceeded(e.to_string()))?;
        let old = rows::pin_row_of_cid(self.tx, &spec.cid)?;
        let live = old.as_ref().and_then(|(_, row)| row.live());
        if let (Some((seq, _)), Some(live)) = (&old, live.filter(|_| self.has_claims())) {
            let requests = match splits_requests {
                true => self.claims_for_requests(*seq, live)?,
                false => Vec::new(),
            };
            if live.claims.is_some() || !requests.is_empty() {
                self.set_operator_claim(spec, allocations, if_rev, requests)?;
                self.request_adoption(spec);
                return Ok(Vec::new());
            }
        }
        if let Some(live) = live {
            check_repin(&live.spec, spec)?;
        }
        check_rev(live, if_rev)?;
        let (chosen, copies) = self.resolve_allocations(spec, allocations)?;
        let (allocations, released) =
            self.merge_allocations(spec.holders(), chosen, old.as_ref().map(|(_, row)| row));
        self.request_adoption(spec);
        let spec = self.spec_to_store(spec, live);
        let event_type = match live {
            Some(_) => EventType::PinChanged,
            None => EventType::PinAdded,
        };
        let event = pin_event(event_type, spec.cid, &spec.name);
        let new = PinRow::Live(LiveRow {
            rev: self.rev,
            timestamp: self.log_time,
            allocations,
            target_copies: copies,
            released,
            spec,
            claims: None,
        });
        let (seq, old) = match old {
            Some((seq, row)) => (seq, Some(row)),
            None => (self.new_seq(), None),
        };
        self.write_row(seq, old.as_ref(), Some(&new))?;
        self.events.push(event);
        if let PinRow::Live(row) = new {
            let allocations = self.members.peers_of(&row.allocations);
            *self.written = Some(row.into_pin(seq, allocations));
        }
        Ok(vec![seq])
    }

    /// Lets the leader add the claims of sharded content that the operator pins part by part.
    fn request_adoption(&mut self, spec: &PinSpec) {
        if spec.pin_type != PinType::Data && self.has_claims() {
            self.header.adoption = Some(self.rev);
        }
    }

    /// Returns the numbers of the allocated members and the target number of copies.
    fn resolve_allocations(
        &self,
        spec: &PinSpec,
        allocations: &[PeerId],
    ) -> Result<(Vec<MemberNo>, u32), Rejection> {
        let Holders::Allocated { min, max } = spec.holders() else {
            return Ok((Vec::new(), 0));
        };
        let chosen = self.members.resolve(allocations)?;
        let have = count(chosen.len());
        if have < min {
            return Err(Rejection::TooFewCopies { have, min });
        }
        Ok((chosen, have.min(max)))
    }

    /// Returns the spec with the known size of the CID. Below [`LEVEL_SIZES`], members with an
    /// older version store the spec unchanged, so this peer does the same.
    fn spec_to_store(&self, spec: &PinSpec, live: Option<&LiveRow>) -> PinSpec {
        let mut spec = spec.clone();
        if let Some(live) = live.filter(|live| live.spec.mode == spec.mode)
            && spec.size == 0
            && self.header.feature_level >= LEVEL_SIZES
        {
            spec.size = live.spec.size;
        }
        spec
    }

    /// Returns the allocated and the released members after a new placement. A member that may hold
    /// the content stays allocated. Only `set_allocations` with confirmations releases it.
    pub(super) fn merge_allocations(
        &self,
        holding: Holders,
        mut allocations: Vec<MemberNo>,
        old: Option<&PinRow>,
    ) -> (Vec<MemberNo>, Vec<MemberNo>) {
        let mut released = match old {
            None => Vec::new(),
            Some(PinRow::Tombstone(row)) => row.holders.clone(),
            Some(PinRow::Live(row)) => row.released.clone(),
        };
        match holding {
            Holders::NoPeer => {}
            Holders::Everywhere => released.clear(),
            Holders::Allocated { .. } => {
                if let Some(PinRow::Live(row)) = old {
                    let before = self.holders(row);
                    allocations.extend(difference(before, &allocations));
                }
                released = difference(released, &allocations);
            }
        }
        released.retain(|no| self.members.is_present(*no));
        (allocations, released)
    }

    /// Returns the current members that store a live pin.
    pub(super) fn holders(&self, row: &LiveRow) -> Vec<MemberNo> {
        match row.spec.holders() {
            Holders::NoPeer => Vec::new(),
            Holders::Everywhere => self.members.numbers(),
            Holders::Allocated { .. } => {
                let present = |no: &&MemberNo| self.members.is_present(**no);
                row.allocations.iter().filter(present).copied().collect()
            }
        }
    }

    pub(super) fn new_seq(&mut self) -> PinSeq {
        let seq = self.header.next_seq;
        self.header.next_seq = seq.next();
        seq
    }

    /// Removes the pin of a CID, unless other owners than the operator keep it.
    pub(crate) fn unpin(&mut self, cid: &Cid) -> Result<Vec<PinSeq>, CommandError> {
        let (seq, row) = self.live_row(cid)?.ok_or(Rejection::NotPinned)?;
        if row.claims.is_some() || !self.unpin_scope().name.is_empty() {
            return self.unpin_claims(seq, &row).map(|()| Vec::new());
        }
        self.trash_claim(seq, &row, &Owner::Operator)?;
        Ok(self.remove_pin(seq, row, EventType::PinRemoved)?)
    }

    /// Ends the expired claims of a pin.
    pub(crate) fn expire(&mut self, seq: PinSeq, if_rev: Rev) -> Result<Vec<PinSeq>, CommandError> {
        let row = self.live_pin(seq, if_rev)?;
        if row.claims.is_some() {
            return self.expire_claims(seq, &row).map(|()| Vec::new());
        }
        let early = row.spec.expire_at.is_none_or(|at| at > self.log_time);
        if early && !is_injected(Mutation::ExpiryWithoutClockCheck) {
            return Err(Rejection::NotExpired.into());
        }
        self.trash_claim(seq, &row, &Owner::Operator)?;
        Ok(self.remove_pin(seq, row, EventType::PinExpired)?)
    }

    /// Removes the pins that have expired and still have these revisions.
    pub(crate) fn expire_all(
        &mut self,
        pins: &[(PinSeq, Rev)],
    ) -> Result<Vec<PinSeq>, CommandError> {
        if pins.len() > EXPIRED_PINS_MAX {
            let text = format!("too many expired pins: the limit is {EXPIRED_PINS_MAX}");
            return Err(Rejection::LimitExceeded(text).into());
        }
        let mut removed = Vec::with_capacity(pins.len());
        let mut roots = 0;
        for (seq, if_rev) in pins {
            if self.has_claims()
                && self
                    .live_pin(*seq, *if_rev)
                    .is_ok_and(|row| row.spec.pin_type == PinType::Meta)
            {
                roots += 1;
                if roots > EXPIRED_ROOTS_MAX {
                    continue;
                }
            }
            match self.expire(*seq, *if_rev) {
                Ok(pins) => removed.extend(pins),
                Err(CommandError::Store(error)) => return Err(error.into()),
                Err(CommandError::Conflict(_) | CommandError::Rejected(_)) => {}
            }
        }
        Ok(removed)
    }

    /// Creates or changes the operator's claim, and replaces the requests that are part of it.
    pub(crate) fn replace_pin(
        &mut self,
        spec: &PinSpec,
        allocations: &[PeerId],
        if_rev: IfRev,
        requests: &[PinRequest],
    ) -> Result<Vec<PinSeq>, CommandError> {
        self.check_restored_requests(&spec.cid, requests)?;
        let changed = self.write_pin(spec, allocations, if_rev, false)?;
        self.restore_requests(&spec.cid, requests)?;
        Ok(changed)
    }

    /// Returns a live pin if its revision is still `if_rev`.
    fn live_pin(&self, seq: PinSeq, if_rev: Rev) -> Result<LiveRow, CommandError> {
        let any = is_injected(Mutation::ApplyWithoutIfRev);
        match rows::pin_row(self.tx, seq)? {
            Some(PinRow::Live(row)) if row.rev == if_rev || any => Ok(row),
            Some(PinRow::Live(row)) => Err(CommandError::Conflict(Some(row.rev))),
            Some(PinRow::Tombstone(_)) | None => Err(CommandError::Conflict(None)),
        }
    }

    /// Replaces a live pin with a tombstone, or deletes it if no member has to unpin it.
    pub(super) fn remove_pin(
        &mut self,
        seq: PinSeq,
        row: LiveRow,
        event_type: EventType,
    ) -> Result<Vec<PinSeq>, StoreError> {
        let event = pin_event(event_type, row.spec.cid, &row.spec.name);
        request_commands::remove_all_requests(self.tx, seq)?;
        let mut holders = self.holders(&row);
        let released = difference(row.released.clone(), &holders);
        holders.extend(
            released
                .into_iter()
                .filter(|no| self.members.is_present(*no)),
        );
        let tombstone = TombstoneRow {
            cid: row.spec.cid,
            rev: self.rev,
            removed_at: self.log_time,
            holders,
        };
        let new = (!tombstone.holders.is_empty()).then_some(PinRow::Tombstone(tombstone));
        self.write_row(seq, Some(&PinRow::Live(row)), new.as_ref())?;
        self.events.push(event);
        Ok(vec![seq])
    }

    /// Changes the allocations of a pin. Releases members only if enough remaining members have
    /// confirmed their copies.
    pub(crate) fn set_allocations(
        &mut self,
        seq: PinSeq,
        if_rev: Rev,
        allocations: &[PeerId],
        confirmed_holders: &[PeerId],
    ) -> Result<Vec<PinSeq>, CommandError> {
        let row = self.live_pin(seq, if_rev)?;
        let Holders::Allocated { min, .. } = row.spec.holders() else {
            return Err(Rejection::NotPlaceable.into());
        };
        let allocations = self.members.resolve(allocations)?;
        let left_out = difference(self.holders(&row), &allocations);
        if !left_out.is_empty() {
            let confirmed = confirmed_holders
                .iter()
                .filter_map(|peer| self.members.number(peer));
            let remaining: BTreeSet<_> = confirmed.filter(|no| allocations.contains(no)).collect();
            let have = count(remaining.len());
            if have < min {
                return Err(Rejection::TooFewCopies { have, min }.into());
            }
        }
        let mut new = row.clone();
        new.released.extend(left_out);
        self.write_allocations(seq, row, new, allocations)
    }

    pub(crate) fn add_copies(
        &mut self,
        seq: PinSeq,
        if_rev: Rev,
        peers: &[PeerId],
    ) -> Result<Vec<PinSeq>, CommandError> {
        let row = self.live_pin(seq, if_rev)?;
        let Holders::Allocated { max, .. } = row.spec.holders() else {
            return Err(Rejection::NotPlaceable.into());
        };
        let added = difference(self.members.resolve(peers)?, &row.allocations);
        let mut new = row.clone();
        new.target_copies = max.min(row.target_copies.saturating_add(count(added.len())));
        let allocations = [&row.allocations[..], &added].concat();
        self.write_allocations(seq, row, new, allocations)
    }

    fn write_allocations(
        &mut self,
        seq: PinSeq,
        row: LiveRow,
        mut new: LiveRow,
        allocations: Vec<MemberNo>,
    ) -> Result<Vec<PinSeq>, CommandError> {
        new.rev = self.rev;
        new.released = difference(new.released, &allocations);
        new.released.retain(|no| self.members.is_present(*no));
        let holders = self.members.labels(&allocations).join(", ");
        self.events
            .push(pin_event(EventType::PinMoved, row.spec.cid, holders));
        new.allocations = allocations;
        self.write_row(seq, Some(&PinRow::Live(row)), Some(&PinRow::Live(new)))?;
        Ok(vec![seq])
    }

    /// Records that a member has unpinned these pins. Ignores pins that have changed after `as_of`.
    pub(crate) fn report_removed(
        &mut self,
        peer: &PeerId,
        as_of: Rev,
        seqs: &[PinSeq],
    ) -> Result<(), CommandError> {
        if seqs.len() > REMOVED_SEQS_MAX {
            let text = format!("too many pins in one report: the limit is {REMOVED_SEQS_MAX}");
            return Err(Rejection::LimitExceeded(text).into());
        }
        let Some(no) = self.members.number(peer) else {
            return Err(Rejection::NotAMember(peer.clone()).into());
        };
        for seq in seqs {
            self.remove_holder(*seq, no, as_of)?;
        }
        Ok(())
    }

    /// Deletes up to [`CLEANUP_PINS_MAX`] references to a removed member from pins that the member
    /// has not unpinned. Deletes the row of the member after the last one.
    pub(crate) fn clean_up_member(&mut self, no: MemberNo) -> Result<(), CommandError> {
        if !self.members.is_removed(no) {
            return Err(Rejection::NotRemoved(no).into());
        }
        let mut left = CLEANUP_PINS_MAX;
        for set in [PinSet::Tombstones(no), PinSet::PendingUnpin(no)] {
            let page = super::query::seqs(self.tx, set, PinSeq(0), left)?;
            left -= page.items.len();
            for seq in page.items {
                self.remove_holder(seq, no, Rev(u64::MAX))?;
            }
        }
        self.members.delete_if_unused(self.tx, no)?;
        Ok(())
    }

    /// Removes a member from the holders of a tombstone, or from the released members of a pin.
    fn remove_holder(&mut self, seq: PinSeq, no: MemberNo, as_of: Rev) -> Result<(), StoreError> {
        let Some(old) = rows::pin_row(self.tx, seq)? else {
            return Ok(());
        };
        let new = match old.clone() {
            PinRow::Live(mut row) if row.rev <= as_of && row.released.contains(&no) => {
                row.released.retain(|other| *other != no);
                Some(PinRow::Live(row))
            }
            PinRow::Tombstone(mut row) if row.rev <= as_of && row.holders.contains(&no) => {
                // Removed members never report.
                row.holders
                    .retain(|other| *other != no && self.members.is_present(*other));
                (!row.holders.is_empty()).then_some(PinRow::Tombstone(row))
            }
            PinRow::Live(_) | PinRow::Tombstone(_) => return Ok(()),
        };
        self.write_row(seq, Some(&old), new.as_ref())
    }

    /// Records the measured sizes of pins. Ignores pins that have changed since or have a known
    /// size.
    ///
    /// The pins keep their revisions, because no member has to act on the new size.
    pub(crate) fn record_sizes(&mut self, sizes: &[LearnedSize]) -> Result<(), CommandError> {
        if sizes.len() > SIZES_PER_REPORT_MAX {
            let text = format!("too many sizes in one report: the limit is {SIZES_PER_REPORT_MAX}");
            return Err(Rejection::LimitExceeded(text).into());
        }
        for learned in sizes {
            let row = match self.live_pin(learned.seq, learned.rev) {
                Ok(row) => row,
                Err(CommandError::Store(error)) => return Err(error.into()),
                Err(_) => continue,
            };
            if !row.spec.needs_size() {
                continue;
            }
            let mut new = row.clone();
            new.spec.size = learned.bytes;
            self.write_row(
                learned.seq,
                Some(&PinRow::Live(row)),
                Some(&PinRow::Live(new)),
            )?;
        }
        Ok(())
    }

    /// Adds pins to [`PinSet::HadCopy`]. Ignores pins that have changed after `as_of`.
    pub(crate) fn record_copies(
        &mut self,
        as_of: Rev,
        seqs: &[PinSeq],
    ) -> Result<(), CommandError> {
        if seqs.len() > RECORDED_COPIES_MAX {
            let text = format!("too many pins in one record: the limit is {RECORDED_COPIES_MAX}");
            return Err(Rejection::LimitExceeded(text).into());
        }
        for seq in seqs {
            let row = rows::pin_row(self.tx, *seq)?;
            if row
                .as_ref()
                .and_then(PinRow::live)
                .is_some_and(|row| row.rev <= as_of)
            {
                self.tx.edit_set(PinSet::HadCopy, *seq, true)?;
            }
        }
        Ok(())
    }

    /// Writes the new row of a pin, and updates sets, indexes and counters.
    pub(super) fn write_row(
        &mut self,
        seq: PinSeq,
        old: Option<&PinRow>,
        new: Option<&PinRow>,
    ) -> Result<(), StoreError> {
        let before = old.map_or_else(BTreeSet::new, PinRow::sets);
        let after = new.map_or_else(BTreeSet::new, PinRow::sets);
        for set in before.difference(&after) {
            if is_injected(Mutation::StaleSetEntry) {
                break;
            }
            self.tx.edit_set(*set, seq, false)?;
        }
        for set in after.difference(&before) {
            self.tx.edit_set(*set, seq, true)?;
        }
        let old_live = old.and_then(PinRow::live);
        let new_live = new.and_then(PinRow::live);
        // Saved claims bring their time.
        if old_live.is_none() && new_live.is_some_and(|row| row.timestamp < self.log_time) {
            self.effects.restored.push(seq);
        }
        let mode = |row: Option<&LiveRow>| row.map(|row| row.spec.mode);
        // The state hash covers each edit, and members below this level make none.
        if self.header.feature_level >= LEVEL_COPIES
            && old_live.is_some()
            && mode(old_live) != mode(new_live)
        {
            self.tx.edit_set(PinSet::HadCopy, seq, false)?;
        }
        if let Some(before) = old_live.filter(|_| self.has_claims())
            && new_live.is_none_or(|row| {
                row.spec.pin_type == PinType::Meta
                    && row.spec.replication != before.spec.replication
            })
        {
            self.effects.followed.push(before.spec.cid);
        }
        index::update_indexes(self.tx, seq, old_live, new_live)?;
        self.charge_new_size(seq, old_live, new_live)?;
        self.update_counts(old, new);
        match (old, new) {
            (_, Some(row)) => {
                self.tx
                    .put(Table::Pin, &rows::seq_key(seq), &ROW_FORMAT.encode(row))?;
                if old.is_none() {
                    let cid = row.cid().to_bytes();
                    self.tx.put(Table::Cid, &cid, &rows::seq_key(seq))?;
                }
            }
            (Some(row), None) => {
                self.tx.delete(Table::Pin, &rows::seq_key(seq))?;
                self.tx.delete(Table::Cid, &row.cid().to_bytes())?;
            }
            (None, None) => {}
        }
        Ok(())
    }

    fn update_counts(&mut self, old: Option<&PinRow>, new: Option<&PinRow>) {
        let header = &mut *self.header;
        match old {
            Some(PinRow::Live(_)) => header.live_pins = header.live_pins.saturating_sub(1),
            Some(PinRow::Tombstone(_)) => header.tombstones = header.tombstones.saturating_sub(1),
            None => {}
        }
        match new {
            Some(PinRow::Live(_)) => header.live_pins += 1,
            Some(PinRow::Tombstone(_)) => header.tombstones += 1,
            None => {}
        }
    }
}

/// Checks that a pin still has the revision for which the leader has decided.
pub(super) fn check_rev(live: Option<&LiveRow>, if_rev: IfRev) -> Result<(), CommandError> {
    let current = live.map(|live| live.rev);
    let fits = match if_rev {
        IfRev::Any => true,
        IfRev::Absent => current.is_none(),
        IfRev::Equals(rev) => current == Some(rev),
    };
    if !fits && !is_injected(Mutation::ApplyWithoutIfRev) {
        return Err(CommandError::Conflict(current));
    }
    Ok(())
}

/// Checks that a live pin can change to the new type and mode.
pub(super) fn check_repin(old: &PinSpec, new: &PinSpec) -> Result<(), Rejection> {
    if old.pin_type != new.pin_type {
        return Err(Rejection::TypeMismatch {
            new: new.pin_type.to_string(),
            current: old.pin_type.to_string(),
        });
    }
    if old.mode == PinMode::Recursive && new.mode == PinMode::Direct {
        return Err(Rejection::RecursiveToDirect);
    }
    Ok(())
}

/// Returns `all` without `others`.
fn difference(mut all: Vec<MemberNo>, others: &[MemberNo]) -> Vec<MemberNo> {
    all.retain(|no| !others.contains(no));
    all
}

pub(super) fn count(len: usize) -> u32 {
    u32::try_from(len).unwrap_or(u32::MAX)
}
