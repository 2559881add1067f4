//! Changes the claims of a pin, and then the pin.

use super::store::{self, ClaimCounts};
use crate::{
    claim::{Claim, Owner},
    command::LEVEL_VERSIONS,
    event::EventType,
    id::{Cid, MemberNo, PinSeq},
    mutation::{Mutation, is_injected},
    pin::{Holders, PinSpec, PinType},
    state::{
        events::pin_event,
        pin_commands::{CommandContext, count},
        query,
        rows::{self, LiveRow, PinRow},
        tx::{StateRead, StoreError},
    },
    tenant::Usage,
    time::Timestamp,
    trash::Removal,
};

/// Decision of the leader for a change of claims.
#[derive(Debug, Default)]
pub(super) struct Placement {
    /// Selected members. The present holders stay.
    pub(super) chosen: Vec<MemberNo>,
    /// Whether the pin gets a new revision and time, even if its options stay the same.
    pub(super) is_submission: bool,
}

/// Change of the claims of one pin.
#[derive(Debug)]
pub(super) struct ClaimChange {
    pub(super) ended: Vec<Owner>,
    /// Claims that replace those of their owners.
    pub(super) stored: Vec<Claim>,
    pub(super) placement: Placement,
    /// Event if the pin loses its last claim.
    pub(super) removal: EventType,
}

impl ClaimChange {
    pub(super) fn new(
        ended: impl IntoIterator<Item = Owner>,
        stored: impl IntoIterator<Item = Claim>,
    ) -> Self {
        Self {
            ended: Vec::from_iter(ended),
            stored: Vec::from_iter(stored),
            placement: Placement::default(),
            removal: EventType::PinRemoved,
        }
    }
}

/// Returns the claim that an owner has after it has also asked for `wanted`.
pub(super) fn raised_claim(read: &dyn StateRead, wanted: Claim) -> Result<Claim, StoreError> {
    Ok(match query::claim(read, &wanted.spec.cid, &wanted.owner)? {
        Some(mut claim) => {
            claim.spec = claim.spec.raised_to(&wanted.spec);
            claim
        }
        None => wanted,
    })
}

impl CommandContext<'_> {
    /// Returns the live pin of a CID.
    pub(crate) fn live_row(&self, cid: &Cid) -> Result<Option<(PinSeq, LiveRow)>, StoreError> {
        rows::live_row_of_cid(self.tx, cid)
    }

    /// Returns the claim of an owner on a CID.
    pub(super) fn claim(&self, cid: &Cid, owner: &Owner) -> Result<Option<Claim>, StoreError> {
        query::claim(self.tx, cid, owner)
    }

    /// Like [`raised_claim`], and with the names of both.
    pub(super) fn joined_claim(&self, wanted: Claim) -> Result<Claim, StoreError> {
        let former = wanted.spec.clone();
        let mut claim = raised_claim(self.tx, wanted)?;
        self.join_names(&mut claim.spec, &former);
        Ok(claim)
    }

    /// Gives a claim the names of one that it takes in.
    pub(super) fn join_names(&self, spec: &mut PinSpec, other: &PinSpec) {
        if self.header.feature_level >= LEVEL_VERSIONS {
            spec.keep_names(other);
        }
    }

    /// Ends all claims of an owner.
    pub(super) fn end_owner(&mut self, owner: &Owner) -> Result<(), StoreError> {
        for claim in store::of_owner(self.tx, owner)? {
            self.change_claims(&claim.spec.cid, ClaimChange::new([claim.owner], []))?;
        }
        Ok(())
    }

    /// Changes claims. Creates, changes or removes their pin accordingly.
    pub(super) fn change_claims(
        &mut self,
        cid: &Cid,
        change: ClaimChange,
    ) -> Result<(), StoreError> {
        let is_of_tree = match &change.stored[..] {
            [] => change.ended.iter().all(|owner| owner.tree().is_some()),
            stored => stored.iter().all(Claim::is_for_tree),
        };
        let earlier_events = self.events.len();
        self.apply_claim_change(cid, change)?;
        // Each edit changes two pins, and a root reveals all files.
        if is_of_tree {
            self.events.truncate(earlier_events);
        }
        Ok(())
    }

    fn apply_claim_change(&mut self, cid: &Cid, change: ClaimChange) -> Result<(), StoreError> {
        let (seq, old) = match rows::pin_row_of_cid(self.tx, cid)? {
            Some((seq, row)) => (seq, Some(row)),
            None if change.stored.is_empty() => return Ok(()),
            None => (self.new_seq(), None),
        };
        let live = old.as_ref().and_then(PinRow::live);
        let mut counts = ClaimCounts::of(live);
        // `write_row` later applies a new size to the tenants that are left.
        let content = Usage::of_content(live.map(|row| &row.spec));
        let since = change.stored.iter().map(|claim| claim.since).min();
        let since = since.unwrap_or(self.log_time).min(self.log_time);
        for owner in &change.ended {
            // With a stored claim, the content only changes its owner.
            if let (Some(row), []) = (live, &change.stored[..]) {
                self.trash_claim(seq, row, owner)?;
            }
            self.end_claim((seq, content), &mut counts, owner)?;
        }
        for claim in &change.stored {
            self.store_claim((seq, content), &mut counts, claim.clone())?;
        }
        let spec = counts.derive(self.tx, seq, live.map(|row| &row.spec))?;
        let is_last = is_injected(Mutation::UnpinIgnoresClaims) && change.stored.is_empty();
        let Some(mut spec) = spec.filter(|_| !is_last) else {
            if let Some(PinRow::Live(row)) = old {
                for claim in store::of_pin(self.tx, seq, &[])? {
                    self.end_claim((seq, content), &mut counts, &claim.owner)?;
                }
                let removed = self.remove_pin(seq, row, change.removal)?;
                self.effects.changed.extend(removed);
            }
            return Ok(());
        };
        if !counts.needs.is_empty() {
            add_hints(&mut spec, &change.stored, live);
        }
        let mut new = self.placed_row(spec, old.as_ref(), change.placement, since);
        new.claims = (!counts.needs.is_empty()).then(|| Box::new(counts));
        if live == Some(&new) {
            return Ok(());
        }
        let event_type = match live {
            None => Some(EventType::PinAdded),
            Some(row) => {
                (row.rev != new.rev || row.spec != new.spec).then_some(EventType::PinChanged)
            }
        };
        let event = event_type.map(|kind| pin_event(kind, *cid, &new.spec.name));
        self.events.extend(event);
        self.effects.changed.push(seq);
        self.write_row(seq, old.as_ref(), Some(&PinRow::Live(new)))
    }

    /// Runs [`AddOrigins`](crate::claim::ClaimCommand::AddOrigins). It has no event, which could reveal the root of a tree.
    pub(super) fn add_origins(&mut self, cid: &Cid, origins: &[String]) -> Result<(), StoreError> {
        let Some((seq, old)) = self.live_row(cid)? else {
            return Ok(());
        };
        let mut new = old.clone();
        new.spec.prepend_origins(origins);
        if asks_for_the_same(&old.spec, &new.spec) {
            return Ok(());
        }
        new.rev = self.rev;
        self.effects.changed.push(seq);
        self.write_row(seq, Some(&PinRow::Live(old)), Some(&PinRow::Live(new)))
    }

    fn end_claim(
        &mut self,
        (seq, content): (PinSeq, Usage),
        counts: &mut ClaimCounts,
        owner: &Owner,
    ) -> Result<(), StoreError> {
        if *owner == Owner::Operator {
            counts.operator = None;
            for id in self.unclaimed_requests(seq)? {
                self.delete_request(seq, id)?;
            }
        } else if let Some(claim) = store::get(self.tx, seq, owner)? {
            counts.count_claim(&claim, false);
            store::delete(self.tx, seq, &claim)?;
            self.charge(seq, &claim, content, Usage::minus)?;
            self.effects.repriced.extend(
                claim
                    .tenant()
                    .map(|tenant| (tenant.to_owned(), claim.spec.cid)),
            );
            if let Owner::Request(id) = owner {
                self.delete_request(seq, *id)?;
            }
        }
        Ok(())
    }

    fn store_claim(
        &mut self,
        (seq, content): (PinSeq, Usage),
        counts: &mut ClaimCounts,
        mut claim: Claim,
    ) -> Result<(), StoreError> {
        if claim.owner == Owner::Operator {
            counts.operator = Some(claim.spec);
            return Ok(());
        }
        claim.since = claim.since.min(self.log_time);
        self.end_claim((seq, content), counts, &claim.owner)?;
        counts.count_claim(&claim, true);
        self.charge(seq, &claim, content, Usage::plus)?;
        if let Owner::Request(id) = claim.owner {
            self.store_request(id, &rows::RequestRow::new(seq, &claim.spec))?;
        }
        store::put(self.tx, seq, &claim)
    }

    /// Returns the row of a pin with new options. It keeps its revision if no holder has to act.
    fn placed_row(
        &self,
        spec: PinSpec,
        old: Option<&PinRow>,
        placement: Placement,
        since: Timestamp,
    ) -> LiveRow {
        let (live, chosen) = (old.and_then(PinRow::live), placement.chosen);
        let kept = live.filter(|_| !placement.is_submission);
        if let Some(row) = kept
            && asks_for_the_same(&row.spec, &spec)
            && chosen.iter().all(|no| row.allocations.contains(no))
        {
            return LiveRow {
                spec,
                ..row.clone()
            };
        }
        // Other rules may permit fewer peers than the pin has.
        let is_comparable = |row: &&LiveRow| {
            chosen.is_empty() || row.spec.placement().rules == spec.placement().rules
        };
        let before = live
            .filter(is_comparable)
            .map_or(0, |row| match row.spec.holders() {
                Holders::Everywhere => count(self.members.len()),
                _ => row.target_copies,
            });
        let target_copies = match spec.holders() {
            Holders::Allocated { min, max } => count(chosen.len()).max(before).min(max).max(min),
            Holders::Everywhere | Holders::NoPeer => 0,
        };
        let chosen = if target_copies == 0 {
            Vec::new()
        } else {
            chosen
        };
        let (allocations, released) = self.merge_allocations(spec.holders(), chosen, old);
        LiveRow {
            rev: self.rev,
            timestamp: kept.map_or(since, |row| row.timestamp),
            allocations,
            target_copies,
            released,
            spec,
            claims: None,
        }
    }

    /// Gives the old content of the updates to a CID back to its owners. Those of tenants last while the CID has a pin.
    pub(super) fn cancel_updates(&mut self, to: &Cid) -> Result<(), StoreError> {
        let is_removed = self.live_row(to)?.is_none();
        for claim in store::of_owner(self.tx, &Owner::Update(*to))? {
            if is_removed || claim.tenant().is_none() {
                self.cancel_update(claim)?;
            }
        }
        Ok(())
    }

    pub(super) fn cancel_update(&mut self, claim: Claim) -> Result<(), StoreError> {
        let returned = match claim.tenant() {
            _ if !self.has_trash() => Vec::new(),
            Some(_) if self.removal() == Some(Removal::Tenant) => Vec::new(),
            Some(tenant) => self.tenant_claim_for(tenant, claim.spec.clone())?,
            None => self.operator_claim_for(claim.spec.clone())?,
        };
        self.change_claims(&claim.spec.cid, ClaimChange::new([claim.owner], returned))
    }

    /// Changes the claims that depend on pins which the command has removed or changed.
    pub(crate) fn follow_pins(&mut self) -> Result<(), StoreError> {
        while let Some(cid) = self.effects.followed.pop() {
            match self.live_row(&cid)? {
                Some((_, row)) if row.spec.pin_type == PinType::Meta => {
                    self.cover_shards(&row.spec)?
                }
                Some(_) => {}
                None => {
                    self.end_owner(&Owner::Root(cid))?;
                    self.cancel_updates(&cid)?;
                }
            }
        }
        self.follow_shares()
    }
}

/// Returns whether the holders of a pin do the same for both options.
fn asks_for_the_same(old: &PinSpec, new: &PinSpec) -> bool {
    (old.replication, old.mode) == (new.replication, new.mode)
        && old.placement() == new.placement()
        && new
            .origins
            .iter()
            .all(|origin| old.origins.contains(origin))
}

/// Adds what any owner knows about the content: its size, and origins as far as they fit.
fn add_hints(spec: &mut PinSpec, stored: &[Claim], live: Option<&LiveRow>) {
    let stored = Vec::from_iter(stored.iter().map(Claim::shared_spec));
    let known = stored.iter().chain(live.map(|row| &row.spec));
    let mut sizes = known.clone().filter(|known| known.mode == spec.mode);
    if let Some(known) = sizes.find(|known| known.size > 0) {
        spec.size = known.size;
    }
    let origins = known.flat_map(|known| &known.origins);
    spec.prepend_origins(&Vec::from_iter(origins.cloned()));
}
