//! Commands that change claims, and the rules for the operator, requests and updates.

use std::collections::BTreeSet;

use super::{
    change::{ClaimChange, Placement, raised_claim},
    store::{self, ClaimCounts, kind},
};
use crate::{
    catalog::{Catalog, CatalogChange},
    claim::{Claim, ClaimCommand, Deployment, Owner, TEMPORARY_CLAIM_MS},
    command::{IfRev, LEVEL_CLAIMS, LEVEL_LINKS, LEVEL_SALVAGE, Rejection},
    event::EventType,
    id::{Cid, PeerId, PinSeq},
    limited_token::LimitedToken,
    limits::{CLAIMED_FACTORS_MAX, HOST_BYTES_MAX},
    name::{Name, NameChange, NameRecord},
    pin::{Holders, PinSpec, PinType},
    records::{RecordChange, share::Share},
    request::{PinRequestId, PinRequestKey},
    site::{Site, SiteTarget},
    state::{
        apply::CommandError,
        pin_commands::{CommandContext, check_repin, check_rev, count},
        query,
        rows::LiveRow,
        tx::StoreError,
    },
    token::{AccessToken, TokenChange},
    version::Version,
};

impl CommandContext<'_> {
    /// Returns whether the cluster has the feature level of claims.
    pub(crate) fn has_claims(&self) -> bool {
        self.header.feature_level >= LEVEL_CLAIMS
    }

    #[expect(clippy::too_many_lines, reason = "one arm per command")]
    pub(crate) fn run_claim_command(&mut self, command: &ClaimCommand) -> Result<(), CommandError> {
        match command {
            ClaimCommand::Add {
                claims,
                allocations,
                if_rev,
                retries,
            } => {
                self.add_claims(claims, allocations, *if_rev, *retries)?;
            }
            ClaimCommand::Update {
                from,
                spec,
                allocations,
                if_rev,
            } => {
                let pinned = self.pin(spec, allocations, *if_rev)?;
                self.effects.changed.extend(pinned);
                self.hand_over(from, &spec.cid)?;
            }
            ClaimCommand::FinishUpdate { to, if_rev } => {
                let live = self.live_row(to)?;
                check_rev(live.as_ref().map(|(_, row)| row), IfRev::Equals(*if_rev))?;
                self.end_owner(&Owner::Update(*to))?;
            }
            ClaimCommand::RemoveRequests(cid) => self.withdraw(PinRequestKey::Cid(*cid))?,
            ClaimCommand::Abandon(owner) if owner.is_temporary() => self.end_owner(owner)?,
            ClaimCommand::Abandon(_) => return Err(Rejection::NotPinned.into()),
            ClaimCommand::RefuseDeployment(host, cid) => {
                self.end_if_claimed(cid, Owner::Deployment(host.clone()))?
            }
            ClaimCommand::RenewUpload(upload) => self.renew_upload(*upload)?,
            ClaimCommand::FinishUpload {
                upload,
                root,
                parts,
                if_rev,
            } => self.finish_upload(*upload, root, *parts, if_rev.unwrap_or(IfRev::Any))?,
            ClaimCommand::AdoptParts {
                root,
                list,
                parts,
                complete_at,
            } => {
                self.adopt_parts(root, list, parts, *complete_at)?;
            }
            ClaimCommand::FinishAdoption(rev) => {
                self.header.adoption.take_if(|due| due == rev);
            }
            ClaimCommand::EndAll(cid) => {
                let (seq, _) = self.live_row(cid)?.ok_or(Rejection::NotPinned)?;
                let others = store::of_pin(self.tx, seq, &[])?.into_iter();
                let all = others.map(|claim| claim.owner).chain([Owner::Operator]);
                self.change_claims(cid, ClaimChange::new(all, []))?;
            }
            ClaimCommand::Sync(spec, peers, if_rev) => self.sync(spec, peers, *if_rev)?,
            ClaimCommand::Prune(cid, list) => self.prune(None, cid, list)?,
            ClaimCommand::Edit(cid, edit, peers, if_rev) => {
                self.edit(None, cid, edit, peers, *if_rev)?
            }
            ClaimCommand::Dispose(tenant, ids, why) => {
                self.dispose(tenant.as_deref(), ids, *why)?
            }
            ClaimCommand::Salvage(spec) => {
                let claim = Claim {
                    since: self.log_time,
                    ..Claim::new(Owner::Operator, (**spec).clone())
                };
                check_claim(&claim, &spec.cid, None)?;
                self.add_row(claim, Vec::new())?;
            }
            ClaimCommand::Deploy(deployment) => self.deploy(deployment)?,
            ClaimCommand::Retain(key, retention) => self.set_retention(key, *retention)?,
            ClaimCommand::ExpireVersions(key, newest, now) => {
                self.expire_versions(key, newest, *now)?
            }
            ClaimCommand::EndVersion(key, number) => self.remove_version(key, *number)?,
            ClaimCommand::AddOrigins(cid, origins) => self.add_origins(cid, origins)?,
            ClaimCommand::Lease(lease) => self.set_lease(lease)?,
            ClaimCommand::Tree(key, command) => self.run_tree_command(key, command)?,
            ClaimCommand::RollBack { host, version } => self.roll_back(host, *version)?,
            ClaimCommand::RemoveSite { host, unpin } => self.remove_site(host, *unpin)?,
            ClaimCommand::EndPreview { host, if_ended } => self.end_preview(host, *if_ended)?,
            ClaimCommand::Publish { name, record } => self.publish(name, record)?,
            ClaimCommand::PublishCatalog { catalog, record } => {
                self.publish_catalog(catalog, record)?;
            }
        }
        Ok(())
    }

    pub(super) fn publish(
        &mut self,
        name: &PeerId,
        record: &NameRecord,
    ) -> Result<(), CommandError> {
        self.require_pin(&record.target)?;
        if let Some(tenant) = self.name(name)?.as_ref().and_then(Name::tenant) {
            self.require_own(tenant, &record.target)?;
        }
        let change = (name.clone(), NameChange::SetRecord(record.clone()));
        self.change_record(&RecordChange::new::<Name>(&change))
    }

    /// Changes records, and the claims of the websites, versions and names among them.
    pub(crate) fn change_record(&mut self, change: &RecordChange) -> Result<(), CommandError> {
        let mut name = None;
        if self.has_claims() {
            match change.decode::<Site>() {
                Some(SiteTarget {
                    host,
                    target: Some(target),
                }) => {
                    return self.deploy(&Deployment::new(host, target));
                }
                Some(SiteTarget { host, .. }) => return Ok(self.remove_site(&host, false)?),
                None => {}
            }
            if let Some(share) = change.decode::<Share>() {
                return Ok(self.add_share(&share.payer, &share)?);
            }
            if let Some(version) = change.decode::<Version>() {
                return self.restore_version(&version, change);
            }
            if let Some(TokenChange::Create(AccessToken { name, .. })) =
                change.decode::<AccessToken>()
                && LimitedToken::of(self.tx, None)?
                    .iter()
                    .any(|other| other.token.name == name)
            {
                return Err(Rejection::TokenExists(name).into());
            }
            if let Some(CatalogChange::Remove(name)) = change.decode::<Catalog>() {
                return self.remove_catalog(name);
            }
            if let Some((id, change)) = change.decode::<Name>() {
                self.check_catalog_key(&id, &change)?;
                name = Some((self.name(&id)?, id));
            }
        }
        change.apply(&mut self.effects.records, self.tx, self.log_time)?;
        Ok(name.map_or(Ok(()), |(old, id)| self.follow_name(&id, old))?)
    }

    /// Checks new claims on one CID, and returns the decision of the leader.
    pub(super) fn check_claims(
        &self,
        claims: &[Claim],
        allocations: &[PeerId],
        if_rev: IfRev,
    ) -> Result<Placement, CommandError> {
        let cid = claims.first().ok_or(Rejection::NotPinned)?.spec.cid;
        let found = self.live_row(&cid)?;
        let live = found.as_ref().map(|(_, row)| row);
        for claim in claims {
            check_claim(claim, &cid, live)?;
        }
        check_rev(live, if_rev)?;
        let (counts, planned) = query::claims::plan(self.tx, found.as_ref(), claims)?;
        check_factors(&counts)?;
        let chosen = self.members.resolve(allocations)?;
        let is_raised = |min| match live.map(|row| row.spec.holders()) {
            Some(Holders::Allocated { min: before, .. }) => min > before,
            before => before.is_none(),
        };
        if let Holders::Allocated { min, .. } = planned.ok_or(Rejection::NotPinned)?.holders()
            && is_raised(min)
        {
            let holders = live.map(|row| self.holders(row)).unwrap_or_default();
            let have = count(BTreeSet::from_iter(holders.iter().chain(&chosen)).len());
            if have < min {
                return Err(Rejection::TooFewCopies { have, min }.into());
            }
        }
        let is_submission = claims.iter().any(|claim| claim.owner == Owner::Operator);
        Ok(Placement {
            chosen,
            is_submission,
        })
    }

    /// Replaces the operator's claim. Earlier requests that were part of it get their own claims.
    pub(crate) fn set_operator_claim(
        &mut self,
        spec: &PinSpec,
        allocations: &[PeerId],
        if_rev: IfRev,
        earlier: Vec<Claim>,
    ) -> Result<(), CommandError> {
        let mut claims = earlier;
        claims.push(Claim::new(Owner::Operator, spec.clone()));
        let placement = self.check_claims(&claims, allocations, if_rev)?;
        let change = ClaimChange::new([], claims);
        Ok(self.change_claims(
            &spec.cid,
            ClaimChange {
                placement,
                ..change
            },
        )?)
    }

    /// Returns the claims that the requests without one would have.
    pub(crate) fn claims_for_requests(
        &self,
        seq: PinSeq,
        row: &LiveRow,
    ) -> Result<Vec<Claim>, StoreError> {
        let mut claims = Vec::new();
        for request in query::unclaimed_requests(self.tx, seq)? {
            let own = row.operator_spec().unwrap_or(&row.spec);
            let mut spec = PinSpec::new(own.cid, own.replication);
            (spec.mode, spec.name) = (own.mode, request.name);
            (spec.origins, spec.metadata) = (request.origins, request.metadata);
            // A backup can contain requests that exceed the limits of a pin.
            if spec.check_restored_limits().is_ok() && own.pin_type == PinType::Data {
                claims.push(Claim::new(Owner::Request(request.id), spec));
            }
        }
        Ok(claims)
    }

    /// Returns the IDs of [`query::unclaimed_requests`].
    pub(crate) fn unclaimed_requests(&self, seq: PinSeq) -> Result<Vec<PinRequestId>, StoreError> {
        let requests = query::unclaimed_requests(self.tx, seq)?;
        Ok(requests.iter().map(|request| request.id).collect())
    }

    /// Adds or raises claims of an upload, a deployment or a backup.
    pub(crate) fn add_claims(
        &mut self,
        wanted: &[Claim],
        allocations: &[PeerId],
        if_rev: IfRev,
        retries: bool,
    ) -> Result<(), CommandError> {
        let cid = wanted.first().ok_or(Rejection::NotPinned)?.spec.cid;
        let seq = self.live_row(&cid)?.map(|(seq, _)| seq);
        let (mut claims, mut requests) = (Vec::new(), BTreeSet::new());
        for claim in query::missing_claims(self.tx, wanted)? {
            let mut claim = claim.clone();
            match &claim.owner {
                Owner::Upload(_) | Owner::Deployment(_) => {
                    claim.spec.expire_at = Some(self.log_time.plus_ms(TEMPORARY_CLAIM_MS));
                }
                Owner::Request(id) => {
                    let row = self.request_row(*id)?;
                    if row.as_ref().is_some_and(|row| Some(row.seq) != seq) {
                        self.check_unused(*id)?;
                    }
                    requests.extend(row.is_none().then_some(*id));
                }
                Owner::Root(_) => claim.spec.expire_at = None,
                Owner::List(..) | Owner::Backup | Owner::Tenant(..) => {}
                Owner::Name(_) if claim.spec.expire_at.is_some() => {}
                owner => {
                    let text = format!("cannot add a claim of {owner:?} without its owner");
                    return Err(Rejection::LimitExceeded(text).into());
                }
            }
            // The tenant gets its own owner in place of this one.
            let is_stand_in = claim.owner == Owner::Backup && claim.tenant().is_some();
            claims.push(match claim.owner {
                _ if is_stand_in => claim,
                Owner::Tenant(..) => self.joined_claim(claim)?,
                _ => raised_claim(self.tx, claim)?,
            });
        }
        if claims.is_empty() {
            return Ok(());
        }
        self.check_request_count(seq, requests.len())?;
        let mut placement = self.check_claims(&claims, allocations, if_rev)?;
        placement.is_submission = retries;
        let change = ClaimChange::new([], self.admit_tenants(claims)?);
        Ok(self.change_claims(
            &cid,
            ClaimChange {
                placement,
                ..change
            },
        )?)
    }

    /// Ends the claims that an unpin ends.
    pub(crate) fn unpin_claims(&mut self, seq: PinSeq, row: &LiveRow) -> Result<(), CommandError> {
        let (scope, cid) = (self.unpin_scope(), &row.spec.cid);
        let affected = query::unpins::affected_by_unpin(self.tx, seq, row, &scope)?;
        if affected.is_empty() {
            return Err(query::unpins::refusal(self.tx, seq, row, &scope)?.into());
        }
        match self.take_name(cid, affected)? {
            ended if ended.is_empty() => Ok(()),
            ended => Ok(self.release(cid, ended, None)?),
        }
    }

    /// Takes the name of an unpin from those claims that have further names. Returns the others, which have to end.
    /// The name leaves no row in the trash, which would push out removed content and keep erased blocks.
    pub(super) fn take_name(
        &mut self,
        cid: &Cid,
        affected: Vec<Claim>,
    ) -> Result<Vec<Claim>, StoreError> {
        let scope = self.unpin_scope();
        let (ended, mut kept): (_, Vec<_>) =
            affected.into_iter().partition(|claim| scope.ends(claim));
        if !kept.is_empty() {
            for claim in &mut kept {
                scope.names().for_each(|name| claim.spec.remove_name(name));
            }
            // The new revision makes the leader decide a concurrent upload of the operator again.
            let is_submission = kept.iter().any(|claim| claim.owner == Owner::Operator);
            let mut change = ClaimChange::new([], kept);
            change.placement.is_submission = is_submission;
            self.change_claims(cid, change)?;
        }
        Ok(ended)
    }

    /// Turns the operator's claim on a CID into that of an update.
    fn hand_over(&mut self, from: &Cid, to: &Cid) -> Result<(), StoreError> {
        match self.claim(from, &Owner::Operator)?.filter(|_| from != to) {
            Some(own) => self.release(from, vec![own], Some(*to)),
            None => Ok(()),
        }
    }

    /// Ends claims on a CID and removes their versions. After an update, a claim with their options
    /// stays until the `successor` has its copies.
    pub(super) fn release(
        &mut self,
        cid: &Cid,
        ended: Vec<Claim>,
        successor: Option<Cid>,
    ) -> Result<(), StoreError> {
        let mut merged = Vec::from_iter(&ended);
        // As in the pin, the operator's rules limit the factor -1 of a request.
        if self.header.feature_level >= LEVEL_LINKS {
            merged.sort_by_key(|claim| claim.owner != Owner::Operator);
        }
        let specs = merged.into_iter().map(|claim| claim.spec.clone());
        let needed = specs.reduce(|all, spec| all.raised_to(&spec));
        let update = successor
            .zip(needed)
            .map(|(to, spec)| Claim::new(Owner::Update(to), spec));
        let update = update
            .map(|claim| raised_claim(self.tx, claim))
            .transpose()?;
        let owners: Vec<Owner> = ended.into_iter().map(|claim| claim.owner).collect();
        self.forget_versions(&owners)?;
        self.change_claims(cid, ClaimChange::new(owners, update))?;
        self.cancel_abandoned_updates(cid)
    }

    /// Cancels the operator's updates to a pin that stays, but only for owners that cannot have started them.
    fn cancel_abandoned_updates(&mut self, cid: &Cid) -> Result<(), StoreError> {
        if self.header.feature_level >= LEVEL_SALVAGE
            && let Some((seq, row)) = self.live_row(cid)?
            && row.operator_spec().is_none()
            && store::page(self.tx, seq, &[kind::REQUEST], None, 1)?.is_empty()
            && store::of_pin(self.tx, seq, &[kind::UPDATE])?
                .iter()
                .all(|claim| claim.tenant().is_some())
        {
            self.cancel_updates(cid)?;
        }
        Ok(())
    }

    /// Ends the expired claims of a pin.
    pub(crate) fn expire_claims(&mut self, seq: PinSeq, row: &LiveRow) -> Result<(), CommandError> {
        let now = self.expiry_time();
        let own = store::of_operator(row);
        let own = own.filter(|claim| claim.spec.expire_at.is_some_and(|at| at <= now));
        let expired = store::expired(self.tx, seq, now)?.into_iter().chain(own);
        let mut change = ClaimChange::new(expired.map(|claim| claim.owner), []);
        if change.ended.is_empty() {
            return Err(Rejection::NotExpired.into());
        }
        change.removal = EventType::PinExpired;
        self.change_claims(&row.spec.cid, change)?;
        Ok(self.cancel_abandoned_updates(&row.spec.cid)?)
    }

    /// Adds a request with its claim. The content of a replaced request stays until the new content
    /// has its copies.
    pub(crate) fn claim_request(
        &mut self,
        id: PinRequestId,
        spec: &PinSpec,
        (allocations, if_rev): (&[PeerId], IfRev),
        replaces: Option<PinRequestKey>,
    ) -> Result<(), CommandError> {
        self.check_unused(id)?;
        let replaced = replaces.map(|key| self.withdrawal(key)).transpose()?;
        self.check_request_count(self.live_row(&spec.cid)?.map(|(seq, _)| seq), 1)?;
        let claims = vec![Claim::new(Owner::Request(id), spec.clone())];
        let placement = self.check_claims(&claims, allocations, if_rev)?;
        let change = ClaimChange::new([], claims);
        self.change_claims(
            &spec.cid,
            ClaimChange {
                placement,
                ..change
            },
        )?;
        if let Some(replaced) = replaced {
            let successor = Some(spec.cid).filter(|new| *new != replaced.cid);
            self.apply_withdrawal(replaced, successor)?;
        }
        Ok(())
    }

    /// Removes a request, or all requests for a CID.
    pub(crate) fn withdraw(&mut self, key: PinRequestKey) -> Result<(), CommandError> {
        let withdrawal = self.withdrawal(key)?;
        Ok(self.apply_withdrawal(withdrawal, None)?)
    }

    fn withdrawal(&self, key: PinRequestKey) -> Result<Withdrawal, CommandError> {
        let found = self.find_request(key)?;
        let (seq, row) = (found.seq, self.row_of_request(found.seq)?);
        let mut claims = match found.id {
            Some(id) => Vec::from_iter(store::get(self.tx, seq, &Owner::Request(id))?),
            None => store::of_pin(self.tx, seq, &[kind::REQUEST])?,
        };
        let mut unclaimed = Vec::new();
        if found.id.is_none() || claims.is_empty() {
            unclaimed = self.unclaimed_requests(seq)?;
            let all = unclaimed.len();
            unclaimed.retain(|id| found.id.is_none_or(|only| only == *id));
            // A pin without requests is listed as one, with its CID as the ID.
            if unclaimed.len() == all && (all > 0 || claims.is_empty()) {
                claims.extend(store::of_operator(&row));
                if found.id.is_none() && all == 0 {
                    claims.extend(store::of_pin(self.tx, seq, &[kind::LIST])?);
                }
            }
        }
        if claims.is_empty() && unclaimed.is_empty() {
            return Err(Rejection::NotPinned.into());
        }
        let cid = row.spec.cid;
        Ok(Withdrawal {
            seq,
            cid,
            claims,
            unclaimed,
        })
    }

    fn apply_withdrawal(
        &mut self,
        withdrawal: Withdrawal,
        successor: Option<Cid>,
    ) -> Result<(), StoreError> {
        for id in withdrawal.unclaimed {
            self.delete_request(withdrawal.seq, id)?;
        }
        self.effects.changed.push(withdrawal.seq);
        self.release(&withdrawal.cid, withdrawal.claims, successor)
    }
}

/// Requests that a client removes.
struct Withdrawal {
    seq: PinSeq,
    cid: Cid,
    claims: Vec<Claim>,
    /// Requests without a claim of their own.
    unclaimed: Vec<PinRequestId>,
}

fn check_claim(claim: &Claim, cid: &Cid, live: Option<&LiveRow>) -> Result<(), Rejection> {
    let invalid = |text: String| Err(Rejection::LimitExceeded(text));
    if let Err(error) = claim.spec.check_restored_limits() {
        return invalid(error.to_string());
    }
    match (&claim.owner, live) {
        _ if claim.spec.cid != *cid => invalid("the claims have different CIDs".into()),
        (Owner::Deployment(host), _) if host.len() > HOST_BYTES_MAX => {
            invalid(format!("invalid host: use 1 to {HOST_BYTES_MAX} bytes"))
        }
        (
            Owner::List(..)
            | Owner::Operator
            | Owner::Request(_)
            | Owner::Deployment(_)
            | Owner::Tenant(..),
            Some(live),
        ) => {
            // Only the mode of the same owner cannot become direct.
            let own = live
                .operator_spec()
                .filter(|_| claim.owner == Owner::Operator);
            let mode = own.map_or(claim.spec.mode, |own| own.mode);
            check_repin(
                &PinSpec {
                    mode,
                    ..live.spec.clone()
                },
                &claim.spec,
            )
        }
        _ => Ok(()),
    }
}

fn check_factors(counts: &ClaimCounts) -> Result<(), Rejection> {
    if counts.needs.len() > CLAIMED_FACTORS_MAX {
        return Err(Rejection::LimitExceeded(format!(
            "too many different replication factors for one CID: the limit is {CLAIMED_FACTORS_MAX}"
        )));
    }
    Ok(())
}
