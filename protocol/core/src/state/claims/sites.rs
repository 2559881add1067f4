//! Websites and folders with their versions and the claims of these.

use std::collections::BTreeMap;

use super::{
    change::{ClaimChange, raised_claim},
    folders::{check_folder, take_metadata},
    revisions::Outcome,
    store,
};
use crate::{
    claim::{Claim, Deployment, Owner},
    command::{LEVEL_VERSIONS, Rejection},
    id::Cid,
    limits::{TENANT_VERSIONS_MAX, TOKEN_NAME_BYTES_MAX, VERSIONS_PER_SITE_MAX},
    name::Name,
    pin::{PinMode, PinSpec},
    records::{
        Changes, RecordChange,
        folder::{Folder, MESSAGE_BYTES_MAX, check_message, label, split_key},
        version::{Version, version_key},
    },
    site::{History, NOT_PINNED, Site, check_sizes, target_root},
    state::{
        apply::CommandError,
        pin_commands::CommandContext,
        query, rows,
        trash::{Unfinished, has_row},
        tx::{StateRead, StoreError, Table},
    },
};

/// Maximum number of a version in a backup. Higher ones would leave too few for later versions.
const RESTORED_NUMBER_MAX: u64 = u64::MAX / 2;

pub(super) fn of_another_owner(host: &str) -> Rejection {
    Rejection::RecordConflict(format!("site {host} belongs to another owner"))
}

impl PinSpec {
    /// Removes the expiry of an upload, and names it after its website or folder as far as the limits allow.
    pub(crate) fn outlast_upload(&mut self, host: &str) {
        (self.name, self.expire_at) = (label(host).to_owned(), None);
        if self.check_restored_limits().is_err() {
            self.name.clear();
        }
    }
}

/// Returns the number of the live version if it has this target.
fn unchanged_version(site: &Site, target: &str) -> Option<u64> {
    Some(site.history.live).filter(|live| *live > 0 && site.target == target)
}

/// Returns the claim that a version has after it has taken over that of an upload.
fn claim_after_upload(
    read: &dyn StateRead,
    upload: &Claim,
    (host, number): (&str, u64),
    tenant: Option<&str>,
) -> Result<Claim, StoreError> {
    let owner = Owner::Version(host.to_owned(), number);
    let mut wanted = Claim::new(owner, upload.shared_spec()).paid_by(tenant);
    if upload.tenant() != tenant {
        wanted.spec = wanted.shared_spec();
    }
    wanted.spec.outlast_upload(host);
    let mut claim = raised_claim(read, wanted)?;
    if matches!(&upload.owner, Owner::Deployment(site) if split_key(site).is_some()) {
        take_metadata(&mut claim.spec, &upload.spec);
    }
    Ok(claim)
}

/// Returns the options of a pin after an upload of the operator has become the next version of a website or a folder.
pub fn planned_version(
    read: &dyn StateRead,
    host: &str,
    upload: PinSpec,
) -> Result<Option<PinSpec>, StoreError> {
    let site = query::site(read, host)?.unwrap_or_default();
    let number = unchanged_version(&site, &format!("/ipfs/{}", upload.cid));
    let version = (host, number.unwrap_or(site.history.last + 1));
    let upload = Claim::new(Owner::Deployment(host.to_owned()), upload);
    let claim = claim_after_upload(read, &upload, version, site.tenant.as_deref())?;
    query::planned_spec(read, &[claim])
}

impl CommandContext<'_> {
    pub(super) fn site(&self, host: &str) -> Result<Option<Site>, StoreError> {
        query::site(self.tx, host)
    }

    pub(super) fn write_site(
        &mut self,
        site: Site,
        note: Option<String>,
    ) -> Result<(), StoreError> {
        match split_key(&site.host) {
            Some(_) => self.effects.records.write(self.tx, Folder(site), note),
            None => self.effects.records.write(self.tx, site, note),
        }
    }

    pub(super) fn existing_site(&self, host: &str) -> Result<Site, CommandError> {
        let unknown = || {
            Rejection::UnknownRecord(format!(
                "{} {} does not exist",
                split_key(host).map_or("site", |_| "folder"),
                label(host)
            ))
        };
        Ok(self.site(host)?.ok_or_else(unknown)?)
    }

    /// Returns the CID at the start of a target if it has no recursive pin.
    fn unpinned_root(&self, target: &str) -> Result<Option<Cid>, StoreError> {
        let Some(root) = target_root(target) else {
            return Ok(None);
        };
        let pin = self.live_row(&root)?;
        let is_unpinned = pin.is_none_or(|(_, row)| row.spec.mode != PinMode::Recursive);
        Ok(is_unpinned.then_some(root))
    }

    /// Fails if a target starts with a CID that has no recursive pin.
    pub(super) fn require_pin(&self, target: &str) -> Result<(), CommandError> {
        if self.unpinned_root(target)?.is_some() {
            let text = format!("cannot serve {target}: {NOT_PINNED}");
            return Err(Rejection::RecordConflict(text).into());
        }
        Ok(())
    }

    /// A forced deployment needs no pin, unless an unpin has given up the upload on which its sender relies.
    fn check_content(&self, deployment: &Deployment) -> Result<(), CommandError> {
        let target = &deployment.target;
        if deployment.needs_pin {
            return self.require_pin(target);
        }
        let is_upload = |claim: &Claim| matches!(&claim.owner, Owner::Deployment(site) if site == deployment.site());
        if deployment.number.is_none()
            && let Some(root) = self.unpinned_root(target)?
            && has_row(self.tx, deployment.tenant.as_deref(), &root, is_upload)?
        {
            return Err(Rejection::RecordConflict(format!(
                "cannot serve {target}: an unpin has given up its upload; upload it again, or run \"trash restore {root}\""
            ))
            .into());
        }
        Ok(())
    }

    pub(crate) fn deploy(&mut self, deployment: &Deployment) -> Result<(), CommandError> {
        let Deployment { host, target, .. } = deployment;
        check_sizes(host, Some(target))?;
        check_folder(deployment)?;
        check_message(&deployment.message).map_err(Rejection::LimitExceeded)?;
        self.check_content(deployment)?;
        let old = self.site(host)?;
        match deployment.folder {
            Some(_) => Changes::check_room::<Folder>(self.tx, usize::from(old.is_none()))?,
            None => Changes::check_room::<Site>(self.tx, usize::from(old.is_none()))?,
        }
        if old
            .as_ref()
            .is_some_and(|site| !deployment.may_change(site))
        {
            return Err(of_another_owner(host).into());
        }
        // A restore never rolls a folder back. A later version takes effect with its own record.
        if self.header.feature_level >= LEVEL_VERSIONS
            && let (Some(folder), Some(options), Some(number)) =
                (&old, &deployment.folder, deployment.number)
        {
            return self.continue_history(folder.clone(), (number, target), options);
        }
        let tenant = self.check_preview(deployment, old.as_ref())?;
        let mut site = old.unwrap_or_else(|| Site {
            host: host.clone(),
            tenant,
            ..Site::default()
        });
        site.preview.clone_from(&deployment.preview);
        let keep = site.preview.as_ref().map_or(deployment.keep, |_| Some(1));
        let (number, existing) = self.version_for(&site, deployment)?;
        let outcome = Outcome::of(deployment, &site, existing.as_ref());
        let newer = self.newer_options(&site, target, outcome)?;
        let version = match existing {
            Some(version) => version,
            None => {
                // Otherwise a full history could never become shorter.
                if keep.is_none_or(|keep| keep > site.history.count) {
                    // The last place is for a complete version, after which others can expire.
                    self.check_version_room(&site, outcome.is_incomplete.into())?;
                }
                self.new_version(&mut site, number, deployment)?
            }
        };
        self.claim_version(&version, deployment.site(), deployment.number.is_some())?;
        if let Some(newer) = newer {
            self.keep_options(&version, &newer)?;
        }
        let note = (site.history.live != number).then(|| format!("version {number}"));
        if let Some(options) = &deployment.folder {
            self.replace_newest(&mut site, &version, options, outcome)?;
        }
        site.switch_to(&version, self.log_time);
        match deployment.number {
            Some(_) => site.history.next_expiry = None,
            None if outcome.is_overtaken => self.reschedule_expiry(&mut site)?,
            None => self.schedule_expiry(&mut site)?,
        }
        if let Some(keep) = keep {
            self.keep_versions(&mut site, keep)?;
        }
        Ok(self.write_site(site, note)?)
    }

    fn new_version(
        &mut self,
        site: &mut Site,
        number: u64,
        deployment: &Deployment,
    ) -> Result<Version, CommandError> {
        self.ensure_tenants(site.tenant.as_deref())?;
        // A tenant does not learn the users of the operator.
        let by = if site.tenant == deployment.tenant {
            &deployment.by
        } else {
            "operator"
        };
        let version = Version {
            host: site.host.clone(),
            number,
            target: deployment.target.clone(),
            deployed_at: self.log_time,
            by: by[..by.floor_char_boundary(TOKEN_NAME_BYTES_MAX)].to_owned(),
            tenant: site.tenant.clone(),
            message: deployment.message.clone(),
            begun_at: self.enter_branch(site, number, deployment),
            ..Version::default()
        };
        self.add_version(&mut site.history, &version)?;
        Ok(version)
    }

    /// Returns the number of the version for a deployment, and the version if it exists.
    fn version_for(
        &self,
        site: &Site,
        deployment: &Deployment,
    ) -> Result<(u64, Option<Version>), StoreError> {
        let saved = deployment
            .number
            .filter(|n| (1..=RESTORED_NUMBER_MAX).contains(n));
        if let Some(number) = unchanged_version(site, &deployment.target).or(saved) {
            let version = query::version(self.tx, &site.host, number)?;
            if version
                .as_ref()
                .is_none_or(|version| version.target == deployment.target)
            {
                return Ok((number, version));
            }
        }
        Ok((site.history.last + 1, None))
    }

    fn check_version_room(&self, site: &Site, spare: u64) -> Result<(), CommandError> {
        let max = match site.tenant {
            Some(_) => TENANT_VERSIONS_MAX,
            None => VERSIONS_PER_SITE_MAX,
        };
        if site.history.count + spare >= max {
            let next = split_key(&site.host)
                .map_or("deploy with --keep", |_| "keep fewer with \"folder set\"");
            return Err(Rejection::LimitExceeded(format!(
                "too many versions of {}: the limit is {max}; {next}",
                label(&site.host)
            ))
            .into());
        }
        Changes::check_room::<Version>(self.tx, 1)
    }

    fn add_version(&mut self, history: &mut History, version: &Version) -> Result<(), StoreError> {
        history.count += 1;
        history.last = history.last.max(version.number);
        self.write_version(version)
    }

    pub(super) fn write_version(&mut self, version: &Version) -> Result<(), StoreError> {
        let key = version_key(&version.host, version.number);
        self.tx
            .put(Table::Version, &key, &rows::ROW_FORMAT.encode(version))
    }

    /// Gives a version the claim of its upload to `site`, or else one with the present factors of the pin.
    fn claim_version(
        &mut self,
        version: &Version,
        site: &str,
        is_restored: bool,
    ) -> Result<(), StoreError> {
        let Some(cid) = target_root(&version.target) else {
            return Ok(());
        };
        let owner = Owner::Version(version.host.clone(), version.number);
        let tenant = version.tenant.as_deref();
        let Some(upload) = self.claim(&cid, &Owner::Deployment(site.to_owned()))? else {
            let Some(mut change) =
                self.claim_like_pin(owner, &cid, Some(label(&version.host)), tenant, is_restored)?
            else {
                return Ok(());
            };
            // A preview ends, so it cannot take the place of the claims of a backup.
            if site != version.host {
                change.ended.clear();
            }
            return self.change_claims(&cid, change);
        };
        let claim = claim_after_upload(self.tx, &upload, (&version.host, version.number), tenant)?;
        let new_payer = tenant.filter(|_| upload.tenant() != tenant);
        self.change_claims(&cid, ClaimChange::new([upload.owner], [claim]))?;
        match new_payer.zip(query::share(self.tx, "", &cid)?) {
            Some((tenant, share)) => self.add_share(tenant, &share),
            None => Ok(()),
        }
    }

    /// Removes the oldest versions until `keep` are left. The live one stays, and next the one that it
    /// has replaced.
    fn keep_versions(&mut self, site: &mut Site, keep: u64) -> Result<(), StoreError> {
        let excess = site.history.count.saturating_sub(keep.max(1));
        let excess = usize::try_from(excess).unwrap_or(usize::MAX);
        let mut oldest = query::oldest_versions(self.tx, &site.host, excess.saturating_add(2))?;
        let previous = site.history.recent.first().filter(|_| keep > 1);
        let spared = [
            Some(site.history.live),
            previous.map(|former| former.number),
        ];
        oldest.retain(|version| !spared.contains(&Some(version.number)));
        for version in oldest.into_iter().take(excess) {
            self.end_version(site, version)?;
        }
        Ok(())
    }

    pub(super) fn end_version(
        &mut self,
        site: &mut Site,
        version: Version,
    ) -> Result<(), StoreError> {
        self.delete_version(site, version.number)?;
        let owner = Owner::Version(version.host, version.number);
        target_root(&version.target).map_or(Ok(()), |cid| {
            self.change_claims(&cid, ClaimChange::new([owner], []))
        })
    }

    fn delete_version(&mut self, site: &mut Site, number: u64) -> Result<(), StoreError> {
        site.history.count = site.history.count.saturating_sub(1);
        site.history.recent.retain(|former| former.number != number);
        self.tx
            .delete(Table::Version, &version_key(&site.host, number))
    }

    /// Removes the versions among some owners from the histories of their websites.
    pub(super) fn forget_versions(&mut self, owners: &[Owner]) -> Result<(), StoreError> {
        let mut by_host = BTreeMap::<&str, Vec<u64>>::new();
        for owner in owners {
            if let Owner::Version(host, number) = owner {
                by_host.entry(host).or_default().push(*number);
            }
        }
        for (host, numbers) in by_host {
            let Some(mut site) = self.site(host)? else {
                continue;
            };
            for number in numbers {
                self.delete_version(&mut site, number)?;
            }
            self.write_site(site, None)?;
        }
        Ok(())
    }

    pub(super) fn roll_back(&mut self, host: &str, number: u64) -> Result<(), CommandError> {
        let mut site = self.existing_site(host)?;
        let unknown = || Rejection::UnknownRecord(format!("{host} has no version {number}"));
        let version = query::version(self.tx, host, number)?.ok_or_else(unknown)?;
        let owner = Owner::Version(host.to_owned(), number);
        // A version keeps the factors with which it was deployed.
        if let Some(cid) = target_root(&version.target)
            && self
                .claim(&cid, &owner)?
                .is_none_or(|claim| claim.spec.mode != PinMode::Recursive)
        {
            self.claim_pinned(owner, &cid, Some(label(host)), site.tenant.as_deref())?;
        }
        let note = (site.history.live != number).then(|| format!("rollback to version {number}"));
        site.switch_to(&version, self.log_time);
        Ok(self.write_site(site, note)?)
    }

    pub(crate) fn remove_site(&mut self, host: &str, unpin: bool) -> Result<(), StoreError> {
        let Some(site) = self.site(host)? else {
            return Ok(());
        };
        for preview in self.previews_of(host)? {
            self.delete_site(&preview, true)?;
        }
        self.delete_site(&site, unpin || site.preview.is_some())
    }

    pub(super) fn delete_site(&mut self, site: &Site, unpin: bool) -> Result<(), StoreError> {
        let host = site.host.as_str();
        for claim in store::of_owner(self.tx, &Owner::Version(host.to_owned(), 0))? {
            let cid = claim.spec.cid;
            let own = match (unpin, &site.tenant) {
                (true, _) => Vec::new(),
                (false, Some(tenant)) => self.tenant_claim_for(tenant, claim.spec)?,
                (false, None) => self.operator_claim_for(claim.spec)?,
            };
            self.change_claims(&cid, ClaimChange::new([claim.owner], own))?;
        }
        self.end_owner(&Owner::Files(host.to_owned(), 0))?;
        self.set_unfinished(Unfinished::Versions(host), &[])?;
        for version in query::oldest_versions(self.tx, host, usize::MAX)? {
            self.tx
                .delete(Table::Version, &version_key(host, version.number))?;
        }
        match split_key(host) {
            Some(_) => self.effects.records.remove(self.tx, &Folder(site.clone())),
            None => self.effects.records.remove(self.tx, site),
        }
    }

    /// Returns the claim of the operator that keeps the content of a version as it is, and those of
    /// the requests with which it would otherwise end.
    pub(super) fn operator_claim_for(&self, mut spec: PinSpec) -> Result<Vec<Claim>, StoreError> {
        let Some((seq, row)) = self.live_row(&spec.cid)? else {
            return Ok(Vec::new());
        };
        spec.pin_type = row.spec.pin_type;
        (spec.related_cid, spec.shard_size) = (row.spec.related_cid, row.spec.shard_size);
        let mut claims = self.claims_for_requests(seq, &row)?;
        claims.push(self.joined_claim(Claim::new(Owner::Operator, spec))?);
        Ok(claims)
    }

    /// Brings back a version of a backup. `change` stores it.
    pub(crate) fn restore_version(
        &mut self,
        version: &Version,
        change: &RecordChange,
    ) -> Result<(), CommandError> {
        let Version { host, number, .. } = version;
        check_sizes(host, Some(&version.target))?;
        let mut site = self.existing_site(host)?;
        if site.tenant != version.tenant {
            return Err(of_another_owner(host).into());
        }
        // A preview has only its live version.
        if site.preview.is_some() {
            return Ok(());
        }
        if let Some(conflict) = query::folders::history_conflict(self.tx, &site, version)? {
            return Err(conflict.into());
        }
        let is_successor = query::folders::is_successor(self.tx, &site, version)?;
        if is_successor {
            self.require_pin(&version.target)?;
        }
        let current = query::version(self.tx, host, *number)?;
        if current
            .as_ref()
            .is_some_and(|now| now.target != version.target)
            || !(1..=RESTORED_NUMBER_MAX).contains(number)
            || version.by.len() > TOKEN_NAME_BYTES_MAX
            || version.message.len() > MESSAGE_BYTES_MAX
        {
            let text =
                format!("cannot restore version {number} of {host}: it is invalid or exists");
            return Err(Rejection::RecordConflict(text).into());
        }
        if current.is_none() {
            self.check_version_room(&site, 0)?;
            site.history.count += 1;
            site.history.next_expiry = None;
            site.history.last = site.history.last.max(*number);
        }
        change.apply(&mut self.effects.records, self.tx, self.log_time)?;
        let (owner, tenant) = (
            Owner::Version(host.clone(), *number),
            site.tenant.as_deref(),
        );
        if let Some(cid) = target_root(&version.target)
            && let Some(claim) =
                self.claim_like_pin(owner, &cid, Some(label(host)), tenant, true)?
        {
            self.change_claims(&cid, claim)?;
            if site.history.live == *number && split_key(host).is_some() {
                self.note_settings(&mut site);
            }
        }
        if is_successor {
            if let Some(mut former) = query::version(self.tx, host, site.history.live)? {
                former.replaced_at.get_or_insert(version.deployed_at);
                self.write_version(&former)?;
            }
            site.switch_to(version, self.log_time);
            site.history.open_in = None;
            self.note_save(&mut site, false);
        }
        Ok(self.write_site(site, None)?)
    }

    /// Gives the websites and names of an earlier feature level their versions and claims.
    pub(crate) fn adopt_records(&mut self) -> Result<(), StoreError> {
        for old in query::sites(self.tx)? {
            let mut site = Site {
                host: old.host.clone(),
                ..Site::default()
            };
            for (target, number) in old.previous.into_iter().chain([old.target]).zip(1..) {
                let root = target_root(&target).map(|cid| self.live_row(&cid));
                let pinned_at = root.transpose()?.flatten().map(|(_, row)| row.timestamp);
                let deployed_at = pinned_at.unwrap_or(old.updated_at).min(old.updated_at);
                let (host, by) = (old.host.clone(), String::new());
                let version = Version {
                    host,
                    number,
                    target,
                    deployed_at,
                    by,
                    ..Version::default()
                };
                self.add_version(&mut site.history, &version)?;
                self.claim_version(&version, &old.host, false)?;
                site.switch_to(&version, old.updated_at);
            }
            self.write_site(site, None)?;
        }
        for name in query::records::<Name>(self.tx)? {
            self.follow_name(&name.id, None)?;
        }
        Ok(())
    }
}
