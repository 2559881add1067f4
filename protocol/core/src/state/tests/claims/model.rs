//! Model of the claims, written from their rules. It shares no logic with the state machine.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    claim::{Claim, ClaimCommand, Deployment, Owner, TEMPORARY_CLAIM_MS},
    command::Command,
    id::{Cid, PeerId, Rev},
    name::NameChange,
    pin::{PinMode, PinSpec},
    placement::{MAX_SIZE_KEY, RULES_KEY},
    request::{PinRequestId, PinRequestKey},
    site::{OPEN_PAGES_MS, target_root},
};

const EVERYWHERE: (i32, i32) = (-1, -1);
/// Factors of a pin that all peers store which its rules permit.
pub(super) const ALL_PERMITTED: (i32, i32) = (1, 1024);

/// Options of a claim or of a pin. All rules in a history are the same, and so are all size limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Need {
    factors: (i32, i32),
    is_recursive: bool,
    expiry: Option<u64>,
    has_rules: bool,
    has_limit: bool,
}

impl Need {
    pub(super) fn of(spec: &PinSpec) -> Self {
        Self {
            factors: spec.replication.into(),
            is_recursive: spec.mode == PinMode::Recursive,
            expiry: spec.expire_at.map(|at| at.0),
            has_rules: spec.metadata.contains_key(RULES_KEY),
            has_limit: spec.metadata.contains_key(MAX_SIZE_KEY),
        }
    }

    fn until(self, expiry: Option<u64>) -> Self {
        Self { expiry, ..self }
    }

    /// Returns the options that fulfill both.
    fn and(self, other: Self, has_rules: bool) -> Self {
        let [a, b] = [self.factors, other.factors].map(|factors| match factors {
            EVERYWHERE if has_rules => ALL_PERMITTED,
            factors => factors,
        });
        Self {
            factors: match a == EVERYWHERE || b == EVERYWHERE {
                true => EVERYWHERE,
                false => (a.0.max(b.0), a.1.max(b.1)),
            },
            is_recursive: self.is_recursive || other.is_recursive,
            expiry: self.expiry.zip(other.expiry).map(|(a, b)| a.max(b)),
            has_rules,
            has_limit: self.has_limit && other.has_limit,
        }
    }

    fn raised(self, wanted: Self) -> Self {
        match self.factors {
            EVERYWHERE => Self {
                has_rules: self.has_rules,
                ..self.and(wanted, false)
            },
            _ => self.and(wanted, self.has_rules || wanted.has_rules),
        }
    }

    fn covers(self, other: Self) -> bool {
        let both = self.and(other, false);
        (both.factors, both.is_recursive) == (self.factors, self.is_recursive)
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Site {
    pub(super) versions: BTreeMap<u64, String>,
    pub(super) live: u64,
    last: u64,
    /// Versions that were live, with the time of their replacement, the latest last.
    former: Vec<(u64, u64)>,
}

impl Site {
    fn switch_to(&mut self, number: u64, now: u64) {
        if self.live != number {
            self.former
                .push((std::mem::replace(&mut self.live, number), now));
            self.former
                .retain(|(other, until)| *other != number && now - until < OPEN_PAGES_MS);
        }
    }

    fn previous(&self) -> Option<u64> {
        let mut numbers = self.former.iter().map(|(number, _)| *number);
        numbers.rfind(|number| self.versions.contains_key(number))
    }
}

#[derive(Debug, Clone, Default)]
struct Name {
    has_key: bool,
    /// Root of the target, and the TTL of the record.
    target: Option<(Cid, u64)>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Model {
    has_claims: bool,
    now: u64,
    /// Options and start of each claim.
    claims: BTreeMap<(Cid, Owner), (Need, u64)>,
    /// Requests that are part of the operator's claim.
    old_requests: BTreeMap<PinRequestId, Cid>,
    pub(super) sites: BTreeMap<String, Site>,
    names: BTreeMap<PeerId, Name>,
    /// Claims that the last command was allowed to change.
    pub(super) touched: BTreeSet<(Cid, Owner)>,
    /// Pins whose holders have to act after the last command.
    pub(super) queued: BTreeSet<Cid>,
    /// Pins that the command has removed or given other factors.
    followed: Vec<Cid>,
}

impl Model {
    pub(super) fn claims_on(&self, cid: Cid) -> BTreeMap<Owner, Need> {
        let claims = self.claims.iter().filter(|((on, _), _)| *on == cid);
        claims
            .map(|((_, owner), (need, _))| (owner.clone(), *need))
            .collect()
    }

    pub(super) fn cids_of(&self, owner: &Owner) -> Vec<Cid> {
        let claims = self.claims.keys().filter(|(_, other)| other == owner);
        claims.map(|(cid, _)| *cid).collect()
    }

    pub(super) fn requests(&self) -> BTreeMap<PinRequestId, Cid> {
        let claimed = self.claims.keys().filter_map(|(cid, owner)| match owner {
            Owner::Request(id) => Some((*id, *cid)),
            _ => None,
        });
        claimed.chain(self.old_requests.clone()).collect()
    }

    /// Returns the options of the pin of a CID.
    pub(super) fn pin(&self, cid: Cid) -> Option<Need> {
        let claims = self.claims_on(cid);
        let age = |owner: &Owner| match owner {
            Owner::Operator => 0,
            Owner::Deployment(_) => u64::MAX,
            _ => self.claims[&(cid, owner.clone())].1,
        };
        let has_rules = claims
            .iter()
            .min_by_key(|(owner, _)| age(owner))?
            .1
            .has_rules;
        claims.into_values().reduce(|all, need| Need {
            has_limit: false,
            has_rules,
            ..all.and(need, false)
        })
    }

    fn need(&self, cid: Cid, owner: &Owner) -> Option<Need> {
        self.claims.get(&(cid, owner.clone())).map(|claim| claim.0)
    }

    fn change(&mut self, cid: Cid, ended: &[Owner], stored: Option<(Owner, Need)>) {
        let before = self.pin(cid).map(|pin| pin.until(None));
        for owner in ended {
            self.touched.insert((cid, owner.clone()));
            self.claims.remove(&(cid, owner.clone()));
            if *owner == Owner::Operator {
                self.old_requests.retain(|_, on| *on != cid);
            }
        }
        if let Some((owner, need)) = stored {
            self.touched.insert((cid, owner.clone()));
            self.claims
                .entry((cid, owner))
                .or_insert((need, self.now))
                .0 = need;
        }
        let after = self.pin(cid).map(|pin| pin.until(None));
        if before != after {
            self.queued.insert(cid);
        }
        if before.is_some_and(|pin| Some(pin.factors) != after.map(|pin| pin.factors)) {
            self.followed.push(cid);
        }
    }

    fn raise(&mut self, cid: Cid, ended: &[Owner], owner: Owner, wanted: Need) {
        let need = self
            .need(cid, &owner)
            .map_or(wanted, |own| own.raised(wanted));
        self.change(cid, ended, Some((owner, need)));
    }

    fn end_owner(&mut self, owner: &Owner) {
        for cid in self.cids_of(owner) {
            self.change(cid, std::slice::from_ref(owner), None);
        }
    }

    /// Applies a command, and returns whether the state machine has to accept it.
    pub(super) fn apply(&mut self, command: &Command, now: u64) -> bool {
        (self.now, self.touched, self.queued) = (now, BTreeSet::new(), BTreeSet::new());
        let mut next = self.clone();
        if next.run(command).is_none() {
            return false;
        }
        while let Some(cid) = next.followed.pop() {
            next.follow(cid);
        }
        *self = next;
        true
    }

    /// Shards have the factors of their root. They and the old content of an update end with a pin.
    fn follow(&mut self, cid: Cid) {
        let owner = Owner::Root(cid);
        let Some(Need { factors, .. }) = self.pin(cid) else {
            self.end_owner(&owner);
            return self.end_owner(&Owner::Update(cid));
        };
        for shard in self.cids_of(&owner) {
            let need = self
                .need(shard, &owner)
                .map(|need| Need { factors, ..need });
            self.change(shard, &[], need.map(|need| (owner.clone(), need)));
        }
    }

    fn run(&mut self, command: &Command) -> Option<()> {
        match command {
            Command::Pin { spec, .. } => self.add_pin(spec)?,
            Command::RestorePin { spec, requests, .. } => {
                self.set_operator(spec)?;
                self.old_requests.retain(|_, on| *on != spec.cid);
                for request in requests {
                    match self.requests().get(&request.id) {
                        Some(on) => (*on == spec.cid).then_some(())?,
                        None => drop(self.old_requests.insert(request.id, spec.cid)),
                    }
                }
            }
            Command::Unpin { cid } => {
                let ended = self.ended_by_unpin(*cid);
                ended.first()?;
                self.release(*cid, &ended, None);
            }
            Command::AddRequest {
                id, spec, replaces, ..
            } => self.add_request(*id, spec, *replaces)?,
            Command::RemoveRequest { id } => {
                let (cid, ended) = self.withdraw(PinRequestKey::Id(*id))?;
                self.release(cid, &ended, None);
            }
            Command::RemoveExpiredPins { .. } => {
                let mut expired = BTreeMap::<Cid, Vec<Owner>>::new();
                for ((cid, owner), (need, _)) in &self.claims {
                    let is_due = need.expiry.is_some_and(|at| at <= self.now);
                    expired
                        .entry(*cid)
                        .or_default()
                        .extend(is_due.then(|| owner.clone()));
                }
                for (cid, owners) in expired {
                    self.change(cid, &owners, None);
                }
            }
            Command::SetSite {
                host,
                target: Some(target),
            } => {
                self.deploy(&Deployment::new(host.clone(), target.clone()))?;
            }
            Command::SetSite { host, .. } => self.remove_site(host, false),
            Command::ChangeName { id, change } => self.change_name(id, change)?,
            Command::RaiseFeatureLevel { .. } if !self.has_claims => self.upgrade(),
            Command::Claim(_) if !self.has_claims => return None,
            Command::Claim(command) => self.run_claim(command)?,
            _ => {}
        }
        Some(())
    }

    #[expect(clippy::too_many_lines, reason = "one arm per command")]
    fn run_claim(&mut self, command: &ClaimCommand) -> Option<()> {
        match command {
            ClaimCommand::Add { claims, .. } => self.add_claim(claims.first()?)?,
            ClaimCommand::Update { from, spec, .. } => {
                self.add_pin(spec)?;
                if *from != spec.cid && self.need(*from, &Owner::Operator).is_some() {
                    self.release(*from, &[Owner::Operator], Some(spec.cid));
                }
            }
            ClaimCommand::FinishUpdate { to, .. } => {
                self.pin(*to)?;
                self.end_owner(&Owner::Update(*to));
            }
            ClaimCommand::RemoveRequests(cid) => {
                let (cid, ended) = self.withdraw(PinRequestKey::Cid(*cid))?;
                self.release(cid, &ended, None);
            }
            ClaimCommand::Abandon(owner) => self.end_owner(owner),
            ClaimCommand::RefuseDeployment(host, cid) => {
                self.change(*cid, &[Owner::Deployment(host.clone())], None);
            }
            ClaimCommand::RenewUpload(upload) => {
                let owner = Owner::Upload(*upload);
                for cid in self.cids_of(&owner) {
                    let need = self
                        .need(cid, &owner)?
                        .until(Some(self.now + TEMPORARY_CLAIM_MS));
                    self.change(cid, &[], Some((owner.clone(), need)));
                }
            }
            ClaimCommand::FinishUpload {
                upload,
                root,
                parts,
                ..
            } => self.finish_upload(&Owner::Upload(*upload), root, *parts)?,
            ClaimCommand::AdoptParts {
                root,
                parts,
                complete_at,
                ..
            } => {
                self.adopt(*root, parts, complete_at.is_some_and(|rev| rev > Rev(0)));
            }
            ClaimCommand::FinishAdoption(_)
            | ClaimCommand::EndPreview { .. }
            | ClaimCommand::Sync(..)
            | ClaimCommand::Prune(..)
            | ClaimCommand::Edit(..)
            | ClaimCommand::Dispose(..)
            | ClaimCommand::Retain(..)
            | ClaimCommand::EndVersion(..)
            | ClaimCommand::ExpireVersions(..)
            | ClaimCommand::AddOrigins(..)
            | ClaimCommand::Lease(_)
            | ClaimCommand::Tree(..)
            | ClaimCommand::Salvage(_)
            | ClaimCommand::PublishCatalog { .. } => {}
            ClaimCommand::EndAll(cid) => {
                self.pin(*cid)?;
                self.change(
                    *cid,
                    &Vec::from_iter(self.claims_on(*cid).into_keys()),
                    None,
                );
            }
            ClaimCommand::Deploy(deployment) => self.deploy(deployment)?,
            ClaimCommand::RollBack { host, version } => self.roll_back(host, *version)?,
            ClaimCommand::RemoveSite { host, unpin } => self.remove_site(host, *unpin),
            ClaimCommand::Publish { name, record } => {
                if let Some(cid) = target_root(&record.target) {
                    self.pin(cid).filter(|pin| pin.is_recursive)?;
                }
                self.change_name(name, &NameChange::SetRecord(*record.clone()))?;
            }
        }
        Some(())
    }

    fn set_operator(&mut self, spec: &PinSpec) -> Option<()> {
        let (cid, need) = (spec.cid, Need::of(spec));
        let own = self.need(cid, &Owner::Operator);
        own.is_none_or(|own| need.is_recursive || !own.is_recursive)
            .then_some(())?;
        self.change(cid, &[], Some((Owner::Operator, need)));
        self.queued.insert(cid);
        Some(())
    }

    /// Old requests keep what they had when the operator pins their CID.
    fn add_pin(&mut self, spec: &PinSpec) -> Option<()> {
        let own = self.need(spec.cid, &Owner::Operator);
        self.set_operator(spec)?;
        self.split_requests(spec.cid, own);
        Some(())
    }

    fn split_requests(&mut self, cid: Cid, own: Option<Need>) {
        let Some(own) = own.filter(|_| self.has_claims) else {
            return;
        };
        for id in self.old_requests_for(cid) {
            self.old_requests.remove(&id);
            let need = Need {
                has_rules: false,
                has_limit: false,
                ..own.until(None)
            };
            self.change(cid, &[], Some((Owner::Request(id), need)));
        }
    }

    fn add_claim(&mut self, claim: &Claim) -> Option<()> {
        let (cid, mut need) = (claim.spec.cid, Need::of(&claim.spec));
        let is_record = |(owner, need): (&Owner, &Need)| {
            matches!(owner, Owner::Version(..) | Owner::Name(_)) && need.expiry.is_none()
        };
        match &claim.owner {
            Owner::Upload(_) | Owner::Deployment(_) => {
                need.expiry = Some(self.now + TEMPORARY_CLAIM_MS)
            }
            Owner::Backup => {
                let claims = self.claims_on(cid);
                let records = claims
                    .iter()
                    .filter(|claim| is_record(*claim))
                    .map(|(_, need)| *need);
                if records
                    .reduce(Need::raised)
                    .is_some_and(|all| all.covers(need))
                {
                    return Some(());
                }
            }
            Owner::Root(_) => need.expiry = None,
            Owner::Request(id) => {
                self.requests()
                    .get(id)
                    .is_none_or(|on| *on == cid)
                    .then_some(())?;
                self.old_requests.remove(id);
            }
            _ => {}
        }
        self.raise(cid, &[], claim.owner.clone(), need);
        Some(())
    }

    fn ended_by_unpin(&self, cid: Cid) -> Vec<Owner> {
        let is_update = |owner: &Owner| matches!(owner, Owner::Update(_));
        let ends = |owner: &Owner| match owner {
            Owner::Operator | Owner::Request(_) | Owner::Backup => true,
            Owner::Version(host, number) => self.sites[host].live != *number,
            Owner::Root(root) => self.pin(*root).is_none(),
            Owner::Update(to) => self.claims_on(*to).keys().all(is_update),
            Owner::Name(_) | Owner::Upload(_) | Owner::Deployment(_) => false,
            Owner::Tenant(..) | Owner::TenantUpdate(..) => false,
            Owner::List(..) => true,
            Owner::Files(..) => false,
        };
        self.claims_on(cid).into_keys().filter(ends).collect()
    }

    fn release(&mut self, cid: Cid, ended: &[Owner], successor: Option<Cid>) {
        for owner in ended {
            if let Owner::Version(host, number) = owner {
                self.sites.get_mut(host).unwrap().versions.remove(number);
            }
        }
        let needs = ended.iter().filter_map(|owner| self.need(cid, owner));
        let successor = successor.filter(|to| self.has_claims && *to != cid);
        match successor.zip(needs.reduce(Need::raised)) {
            Some((to, need)) => self.raise(cid, ended, Owner::Update(to), need),
            None => self.change(cid, ended, None),
        }
    }

    fn old_requests_for(&self, cid: Cid) -> Vec<PinRequestId> {
        let requests = self.old_requests.iter().filter(|(_, on)| **on == cid);
        requests.map(|(id, _)| *id).collect()
    }

    /// Removes the old requests with a key, and returns the claims that end.
    fn withdraw(&mut self, key: PinRequestKey) -> Option<(Cid, Vec<Owner>)> {
        let mut requests = self.requests();
        requests.retain(|id, cid| key == PinRequestKey::Id(*id) || key == PinRequestKey::Cid(*cid));
        let cid = match key {
            PinRequestKey::Id(id) => *requests.get(&id)?,
            PinRequestKey::Cid(cid) => cid,
        };
        let (old, new): (Vec<_>, Vec<_>) = requests
            .keys()
            .partition(|id| self.old_requests.remove(id).is_some());
        // At the level of the model, the options of the requests come first.
        let mut ended = Vec::from_iter(new.into_iter().map(Owner::Request));
        if requests.is_empty() || (!old.is_empty() && self.old_requests_for(cid).is_empty()) {
            self.need(cid, &Owner::Operator)?;
            ended.push(Owner::Operator);
        }
        Some((cid, ended))
    }

    fn add_request(
        &mut self,
        id: PinRequestId,
        spec: &PinSpec,
        replaces: Option<PinRequestKey>,
    ) -> Option<()> {
        (!self.requests().contains_key(&id)).then_some(())?;
        let mut replaced = match replaces {
            Some(key) => Some(self.withdraw(key)?),
            None => None,
        };
        if self.has_claims {
            self.change(spec.cid, &[], Some((Owner::Request(id), Need::of(spec))));
        } else {
            self.set_operator(spec)?;
            self.old_requests.insert(id, spec.cid);
            replaced.take_if(|(cid, _)| *cid == spec.cid);
        }
        if let Some((cid, ended)) = replaced {
            self.release(cid, &ended, Some(spec.cid));
        }
        Some(())
    }

    fn finish_upload(&mut self, upload: &Owner, root: &PinSpec, parts: u64) -> Option<()> {
        let (shards, owner) = (self.cids_of(upload), Owner::Root(root.cid));
        (shards.len() as u64 == parts).then_some(())?;
        self.set_operator(root)?;
        let is_shared = self.claims_on(root.cid).len() > 1;
        for cid in self
            .cids_of(&owner)
            .into_iter()
            .filter(|_| !is_shared)
            .chain(shards.clone())
            .collect::<BTreeSet<_>>()
        {
            let need = self
                .need(cid, upload)
                .map(|need| (owner.clone(), need.until(None)));
            self.change(cid, &[upload.clone(), owner.clone()], need);
        }
        self.followed.push(root.cid);
        Some(())
    }

    fn adopt(&mut self, root: Cid, parts: &[Cid], is_complete: bool) {
        let (owner, ended) = (
            Owner::Root(root),
            Vec::from_iter(is_complete.then_some(Owner::Operator)),
        );
        for cid in parts {
            if let Some((Need { factors, .. }, part)) = self.pin(root).zip(self.pin(*cid)) {
                let need = self.need(*cid, &owner).unwrap_or(Need {
                    factors,
                    ..part.until(None)
                });
                self.change(*cid, &ended, Some((owner.clone(), need)));
            }
        }
    }

    /// A version or a name takes the present options of a pin, and replaces the claim of a backup.
    fn claim_pinned(&mut self, cid: Option<Cid>, owner: Owner) {
        let Some((cid, pin)) = cid.and_then(|cid| Some((cid, self.pin(cid)?))) else {
            return;
        };
        let is_enough = |own: Need| own.expiry.is_none() && own.covers(pin);
        if self.has_claims && !self.need(cid, &owner).is_some_and(is_enough) {
            let need = Need {
                has_limit: false,
                ..pin.until(None)
            };
            self.change(cid, &[Owner::Backup, owner.clone()], Some((owner, need)));
        }
    }

    fn deploy(&mut self, deployment: &Deployment) -> Option<()> {
        let Deployment { host, target, .. } = deployment;
        let root = target_root(target);
        if let Some(cid) = root.filter(|_| deployment.needs_pin) {
            self.pin(cid).filter(|pin| pin.is_recursive)?;
        }
        let site = self.sites.entry(host.clone()).or_default();
        if site.versions.get(&site.live) != Some(target) {
            site.last += 1;
            if !self.has_claims {
                // The upgrade finds only the previous and the current target.
                let previous = site.versions.remove(&site.live);
                site.versions = previous.map(|target| (1, target)).into_iter().collect();
                site.last = site.versions.len() as u64 + 1;
                (site.live, site.former) = (site.last - 1, Vec::new());
            }
            site.switch_to(site.last, self.now);
            site.versions.insert(site.live, target.clone());
        }
        let live = site.live;
        let (owner, upload) = (
            Owner::Version(host.clone(), live),
            Owner::Deployment(host.clone()),
        );
        match root.and_then(|cid| Some((cid, self.need(cid, &upload)?))) {
            Some((cid, need)) => self.raise(cid, &[upload], owner, need.until(None)),
            None => self.claim_pinned(root, owner),
        }
        let previous = self.sites[host]
            .previous()
            .filter(|_| deployment.keep > Some(1));
        while self.sites[host].versions.len() as u64 > deployment.keep.unwrap_or(u64::MAX).max(1) {
            let versions = &mut self.sites.get_mut(host)?.versions;
            let oldest = *versions
                .keys()
                .find(|number| **number != live && Some(**number) != previous)?;
            versions.remove(&oldest);
            self.end_owner(&Owner::Version(host.clone(), oldest));
        }
        Some(())
    }

    fn roll_back(&mut self, host: &str, version: u64) -> Option<()> {
        let site = self.sites.get_mut(host)?;
        let target = site.versions.get(&version)?.clone();
        site.switch_to(version, self.now);
        let owner = Owner::Version(host.to_owned(), version);
        let lacks_claim = |cid: &Cid| self.need(*cid, &owner).is_none_or(|own| !own.is_recursive);
        self.claim_pinned(target_root(&target).filter(lacks_claim), owner);
        Some(())
    }

    fn remove_site(&mut self, host: &str, unpin: bool) {
        for number in self
            .sites
            .remove(host)
            .unwrap_or_default()
            .versions
            .into_keys()
        {
            let owner = Owner::Version(host.to_owned(), number);
            for cid in self.cids_of(&owner) {
                let ended = std::slice::from_ref(&owner);
                match self.need(cid, &owner).filter(|_| !unpin) {
                    Some(need) => {
                        self.split_requests(cid, self.need(cid, &Owner::Operator));
                        self.raise(cid, ended, Owner::Operator, need);
                    }
                    None => self.change(cid, ended, None),
                }
            }
        }
    }

    fn change_name(&mut self, id: &PeerId, change: &NameChange) -> Option<()> {
        let owner = Owner::Name(id.clone());
        let mut former = None;
        match change {
            NameChange::Keep => drop(self.names.entry(id.clone()).or_default()),
            NameChange::SetKey(_) | NameChange::ReplaceKey(_) => {
                self.names.entry(id.clone()).or_default().has_key = true;
            }
            NameChange::SetRecord(record) => {
                let target = target_root(&record.target).map(|cid| (cid, record.ttl_ms));
                former = std::mem::replace(&mut self.names.get_mut(id)?.target, target);
            }
            NameChange::Remove => {
                self.names.remove(id)?;
                self.end_owner(&owner);
            }
        }
        if let Some(name) = self.names.get(id).filter(|name| name.has_key) {
            let root = name.target.map(|(cid, _)| cid);
            let has_claim = root.is_some_and(|cid| self.need(cid, &owner).is_some());
            if matches!(change, NameChange::SetRecord(_)) || !has_claim {
                self.claim_pinned(root, owner.clone());
            }
            if let Some((cid, ttl)) = former.filter(|(cid, _)| Some(*cid) != root) {
                let need = self
                    .need(cid, &owner)
                    .map(|need| need.until(Some(self.now + ttl)));
                self.change(cid, &[], need.map(|need| (owner, need)));
            }
        }
        Some(())
    }

    fn upgrade(&mut self) {
        self.has_claims = true;
        for (host, site) in self.sites.clone() {
            for (number, target) in site.versions {
                self.claim_pinned(target_root(&target), Owner::Version(host.clone(), number));
            }
        }
        for id in self.names.clone().keys() {
            self.change_name(id, &NameChange::Keep);
        }
    }
}
