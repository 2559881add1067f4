//! Actions of tenants: checks their rights to sites and names, and restores and removes tenants.
//!
//! `tenant_pins` changes their pins.

use std::collections::BTreeSet;

use super::{change::ClaimChange, sites::of_another_owner, store};
use crate::{
    claim::{Claim, ClaimCommand, Deployment, Owner},
    command::Rejection,
    id::PeerId,
    limited_token::LimitedToken,
    limits::{TENANT_NAMES_MAX, TENANT_SITES_MAX},
    name::{Name, NameChange, split_label},
    records::{Changes, CommandError, RecordChange},
    site::target_root,
    state::{pin_commands::CommandContext, query, trash::Unfinished, tx::StoreError},
    tenant::{self, Lease, Refusal, Tenant, TenantAction, TenantState, Usage},
};

/// Number of claims after which a command leaves the rest of a tenant to the next one.
const REMOVED_CLAIMS_MAX: usize = 1024;

impl CommandContext<'_> {
    pub(crate) fn act_for_tenant(
        &mut self,
        name: &str,
        action: &TenantAction,
    ) -> Result<(), CommandError> {
        let tenant = query::tenant(self.tx, name)?.ok_or_else(|| tenant::unknown(name))?;
        // The APIs refuse the tokens of a suspended tenant. The operator can still act for it.
        match (action, tenant.state == TenantState::Removing) {
            (TenantAction::Remove { .. } | TenantAction::ContinueRemoval, true) => {
                Ok(self.remove_tenant(tenant)?)
            }
            (TenantAction::ContinueRemoval, false) => Ok(()),
            (_, true) => Ok(tenant.check_active()?),
            (TenantAction::Remove { purge }, false) => {
                if !purge {
                    self.check_empty(name)?;
                }
                Ok(self.remove_tenant(tenant)?)
            }
            (
                TenantAction::Pin {
                    pin,
                    allocations,
                    if_rev,
                    retries,
                },
                false,
            ) => {
                let cid = pin.spec.cid;
                pin.link
                    .map_or(Ok(()), |link| self.check_link(name, link, cid))?;
                self.pin_for_tenant(&tenant, pin, (allocations, *if_rev), *retries)?;
                Ok(pin
                    .link
                    .map_or(Ok(()), |link| self.use_link(name, link, cid))?)
            }
            (TenantAction::Unpin(key), false) => self.unpin_for_tenant(name, *key),
            (TenantAction::Claim(command), false) => self.run_for_tenant(&tenant, command),
            (TenantAction::Name(id, change), false) => {
                self.check_name_change(name, id, change)?;
                self.change_record(&RecordChange::new::<Name>(&(id.clone(), change.clone())))
            }
        }
    }

    /// Prepares claims of a backup: creates their tenants, and gives their requests unused IDs. Quotas do
    /// not apply to a restore.
    pub(super) fn admit_tenants(
        &mut self,
        mut claims: Vec<Claim>,
    ) -> Result<Vec<Claim>, CommandError> {
        self.ensure_tenants(claims.iter().filter_map(Claim::tenant))?;
        let mut used = BTreeSet::from_iter(claims.iter().map(|claim| claim.owner.clone()));
        for claim in &mut claims {
            let Some(tenant) = claim.tenant().map(str::to_owned) else {
                continue;
            };
            match claim.owner {
                Owner::Backup => (claim.payer, claim.stands_in) = (None, true),
                Owner::Tenant(_, id)
                    if query::tenants::is_taken(self.tx, &tenant, id, &claim.spec.cid)? => {}
                _ => continue,
            }
            let mut id = self.new_request_id(&tenant)?;
            while id.0 < u64::MAX && !used.insert(Owner::Tenant(tenant.clone(), id)) {
                id = id.next();
            }
            claim.owner = Owner::Tenant(tenant, id);
        }
        Ok(claims)
    }

    /// Creates the missing ones among the tenants of restored content.
    pub(super) fn ensure_tenants<'n>(
        &mut self,
        names: impl IntoIterator<Item = &'n str>,
    ) -> Result<(), CommandError> {
        let mut missing = Vec::new();
        for name in BTreeSet::from_iter(names) {
            tenant::check_name(name).map_err(Rejection::LimitExceeded)?;
            match query::tenant(self.tx, name)? {
                Some(tenant) if tenant.state == TenantState::Removing => tenant.check_active()?,
                Some(_) => {}
                // It has no quotas until its record follows.
                None => missing.push(Tenant {
                    is_implicit: true,
                    state: TenantState::Suspended,
                    ..Tenant::new(name.to_owned())
                }),
            }
        }
        if !missing.is_empty() {
            Changes::check_room::<Tenant>(self.tx, missing.len())?;
        }
        for tenant in missing {
            self.effects
                .records
                .write(self.tx, tenant, Some("restored".to_owned()))?;
        }
        Ok(())
    }

    /// Fails unless a tenant can deploy to a host.
    pub(super) fn check_site(&self, tenant: &Tenant, host: &str) -> Result<(), CommandError> {
        tenant.check_domain(host)?;
        match self.site(host)? {
            Some(site) if site.tenant.as_ref() != Some(&tenant.name) => {
                Err(of_another_owner(host).into())
            }
            _ => Ok(()),
        }
    }

    /// Fails if a target starts with a CID for which a tenant does not pay.
    pub(super) fn require_own(&self, tenant: &str, target: &str) -> Result<(), CommandError> {
        if let Some(root) = target_root(target)
            && query::tenant_claim(self.tx, tenant, &root)?
                .is_none_or(|claim| matches!(claim.owner, Owner::TenantUpdate(..)))
        {
            let text =
                format!("cannot serve {target}: the content is not pinned by tenant {tenant:?}");
            return Err(Rejection::RecordConflict(text).into());
        }
        Ok(())
    }

    fn run_for_tenant(
        &mut self,
        tenant: &Tenant,
        command: &ClaimCommand,
    ) -> Result<(), CommandError> {
        let name = tenant.name.as_str();
        match command {
            ClaimCommand::Prune(cid, list) => return self.prune(Some(name), cid, list),
            ClaimCommand::Edit(cid, edit, _, if_rev) => {
                return self.edit(Some(name), cid, edit, &[], *if_rev);
            }
            ClaimCommand::Deploy(deployment) => return self.deploy_for_tenant(tenant, deployment),
            ClaimCommand::RollBack { host, .. }
            | ClaimCommand::RemoveSite { host, .. }
            | ClaimCommand::Retain(host, _)
            | ClaimCommand::EndVersion(host, _)
            | ClaimCommand::ExpireVersions(host, ..)
            | ClaimCommand::EndPreview { host, .. } => {
                if self
                    .site(host)?
                    .is_none_or(|site| site.tenant.as_deref() != Some(name))
                {
                    return Err(
                        Rejection::UnknownRecord(format!("site {host} does not exist")).into(),
                    );
                }
                if let ClaimCommand::RollBack { version, .. } = command
                    && let Some(version) = query::version(self.tx, host, *version)?
                {
                    self.require_own(name, &version.target)?;
                }
            }
            ClaimCommand::RefuseDeployment(host, cid) => {
                let upload = self.claim(cid, &Owner::Deployment(host.clone()))?;
                if upload.is_none_or(|claim| claim.tenant() != Some(name)) {
                    return Ok(());
                }
            }
            ClaimCommand::Publish { name: id, .. } => {
                self.check_name_change(name, id, &NameChange::Remove)?
            }
            _ => return Err(Refusal::Denied("tenants cannot send this command".into()).into()),
        }
        self.run_claim_command(command)
    }

    fn deploy_for_tenant(
        &mut self,
        tenant: &Tenant,
        deployment: &Deployment,
    ) -> Result<(), CommandError> {
        let (name, host) = (tenant.name.as_str(), &deployment.host);
        self.check_site(tenant, deployment.site())?;
        let site = self.site(host)?;
        if site.is_none() && self.sites_of(name)?.len() >= TENANT_SITES_MAX {
            let text = format!(
                "too many sites, previews and folders: the limit is {TENANT_SITES_MAX} for each tenant"
            );
            return Err(Rejection::LimitExceeded(text).into());
        }
        self.require_own(name, &deployment.target)?;
        if let Some(root) = target_root(&deployment.target) {
            let upload = self.claim(&root, &Owner::Deployment(deployment.site().to_owned()))?;
            let replaces = site.is_some_and(|site| {
                site.target == deployment.target
                    || site.preview.is_some()
                    || deployment
                        .keep
                        .is_some_and(|keep| keep <= site.history.count)
            });
            if !replaces && upload.is_none_or(|claim| claim.tenant() != Some(name)) {
                tenant.check_quotas(
                    query::tenant_usage(self.tx, name)?,
                    Usage::CLAIM,
                    Usage::default(),
                )?;
            }
        }
        self.deploy(&Deployment {
            tenant: Some(name.to_owned()),
            number: None,
            ..deployment.clone()
        })
    }

    /// Fails unless a name belongs to a tenant, before and after a change.
    fn check_name_change(
        &self,
        tenant: &str,
        id: &PeerId,
        change: &NameChange,
    ) -> Result<(), CommandError> {
        if let NameChange::SetKey(key) | NameChange::ReplaceKey(key) = change
            && split_label(&key.label).0 != Some(tenant)
        {
            return Err(Refusal::Denied("the label belongs to another owner".into()).into());
        }
        let rejection = match (self.name(id)?, change) {
            (Some(name), _) if name.tenant() == Some(tenant) => return Ok(()),
            (Some(_), NameChange::SetKey(_)) => {
                Rejection::RecordConflict("the name belongs to another owner".into())
            }
            (None, NameChange::SetKey(_)) if self.names_of(tenant)?.len() < TENANT_NAMES_MAX => {
                return Ok(());
            }
            (None, NameChange::SetKey(_)) => Rejection::LimitExceeded(format!(
                "too many names: the limit is {TENANT_NAMES_MAX} for each tenant"
            )),
            _ => Rejection::UnknownName,
        };
        Err(rejection.into())
    }

    /// Returns the hosts of the websites of a tenant, and the keys of its folders.
    fn sites_of(&self, tenant: &str) -> Result<Vec<String>, StoreError> {
        let own = query::sites_and_folders(self.tx)?
            .into_iter()
            .filter(|site| site.tenant.as_deref() == Some(tenant));
        Ok(own.map(|site| site.host).collect())
    }

    fn names_of(&self, tenant: &str) -> Result<Vec<Name>, StoreError> {
        let mut names = query::records::<Name>(self.tx)?;
        names.retain(|name| name.tenant() == Some(tenant));
        Ok(names)
    }

    fn check_empty(&self, tenant: &str) -> Result<(), CommandError> {
        let pins = query::tenant_usage(self.tx, tenant)?.pins;
        match (pins, self.sites_of(tenant)?.len(), self.names_of(tenant)?.len()) {
            (0, 0, 0) => Ok(()),
            (pins, sites, names) => Err(Rejection::RecordConflict(format!(
                "tenant {tenant:?} still has content (pins: {pins}, sites and folders: {sites}, names: {names}); remove it, or \
                 delete it with \"tenant rm --purge {tenant}\""
            )).into()),
        }
    }

    /// Removes the tokens, then a limited part of the content, and the tenant if nothing is left.
    fn remove_tenant(&mut self, mut tenant: Tenant) -> Result<(), StoreError> {
        let name = tenant.name.clone();
        for token in LimitedToken::of(self.tx, Some(&name))? {
            self.effects.records.remove(self.tx, &token)?;
        }
        let subject = Unfinished::Tenant(&name);
        let first = self.unfinished(subject)?.pop().map(|(id, _)| id);
        let id = first.or(self.removal_id());
        self.set_removal_id(id);
        let is_done = self.remove_content(&name)? && self.inherit_trash(&name)?;
        self.set_unfinished(
            subject,
            id.filter(|_| !is_done).map(|id| (id, 0)).as_slice(),
        )?;
        if is_done {
            for lease in query::leases(self.tx)?
                .into_iter()
                .filter(|lease| lease.tenant == name)
            {
                self.write_lease(&Lease { bytes: 0, ..lease })?;
            }
            return self.effects.records.remove(self.tx, &tenant);
        }
        tenant.state = TenantState::Removing;
        self.effects
            .records
            .write(self.tx, tenant, Some("with its content".to_owned()))
    }

    /// Returns whether nothing is left.
    fn remove_content(&mut self, tenant: &str) -> Result<bool, StoreError> {
        let pins =
            |context: &Self| Ok::<_, StoreError>(query::tenant_usage(context.tx, tenant)?.pins);
        let until = pins(self)?.saturating_sub(REMOVED_CLAIMS_MAX as u64);
        let claims = |context: &Self| {
            store::with_prefix(
                context.tx,
                &store::tenant_prefix(tenant),
                REMOVED_CLAIMS_MAX,
            )
        };
        for claim in claims(self)? {
            if let Owner::Tenant(..) = claim.owner {
                self.end_requests(tenant, &claim.spec.cid.clone(), vec![claim], None)?;
            }
            if until > 0 && pins(self)? <= until {
                return Ok(false);
            }
        }
        for host in self.sites_of(tenant)? {
            self.remove_site(&host, true)?;
            if until > 0 && pins(self)? <= until {
                return Ok(false);
            }
        }
        for name in self.names_of(tenant)? {
            self.effects.records.remove(self.tx, &name)?;
            self.end_owner(&Owner::Name(name.id))?;
        }
        for claim in claims(self)? {
            self.change_claims(&claim.spec.cid, ClaimChange::new([claim.owner], []))?;
        }
        Ok(pins(self)? == 0)
    }
}
