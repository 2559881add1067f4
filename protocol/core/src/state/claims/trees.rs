//! Commands for the roots of [trees](crate::tree).
//!
//! **Invariant:** a root keeps a claim when the next one replaces it. Only the leader knows when the holders no longer need it.

use std::num::NonZeroU64;

use super::{change::ClaimChange, store};
use crate::{
    claim::{Claim, Deployment, Owner},
    command::{IfRev, Rejection},
    id::{Cid, PeerId},
    limits::TOKEN_NAME_BYTES_MAX,
    pin::PinSpec,
    records::{
        folder::{Folder, Retention, VersionOptions, split_key},
        share::Share,
        version::Version,
    },
    site::{Site, target_root},
    state::{apply::CommandError, pin_commands::CommandContext, query, tx::StoreError},
    tenant::{self, TenantState},
    tree::{KEPT_VERSIONS, NEXT_ROOT, NewRoot, TreeCommand, VERSION_INTERVAL_MS, is_tree},
};

fn conflict(text: &str) -> CommandError {
    Rejection::RecordConflict(text.to_owned()).into()
}

impl CommandContext<'_> {
    pub(super) fn run_tree_command(
        &mut self,
        key: &str,
        command: &TreeCommand,
    ) -> Result<(), CommandError> {
        let Some((tenant, _)) = split_key(key).filter(|_| is_tree(key)) else {
            return Err(conflict("invalid key of a tree"));
        };
        match command {
            TreeCommand::Prepare {
                spec,
                allocations,
                base,
            } => self.prepare_root((key, tenant), spec, allocations, *base)?,
            TreeCommand::SetRoot(new) => self.set_root((key, tenant), new)?,
            TreeCommand::Release(roots) => self.release_roots(key, roots)?,
            TreeCommand::Measure { root, base, added } => {
                for payer in tenant.into_iter().chain([""]) {
                    self.lower_share(payer, root, (*base, *added))?;
                }
            }
        }
        Ok(())
    }

    fn prepare_root(
        &mut self,
        (key, tenant): (&str, Option<&str>),
        spec: &PinSpec,
        allocations: &[PeerId],
        base: Option<(Cid, u64)>,
    ) -> Result<(), CommandError> {
        if let Some(name) = tenant {
            let tenant = query::tenant(self.tx, name)?.ok_or_else(|| tenant::unknown(name))?;
            if tenant.state == TenantState::Removing {
                tenant.check_active()?;
            }
        }
        let owner = Owner::Files(key.to_owned(), NEXT_ROOT);
        let claims = [Claim::new(owner.clone(), spec.clone()).paid_by(tenant)];
        let placement = self.check_claims(&claims, allocations, IfRev::Any)?;
        for earlier in store::of_owner(self.tx, &owner)? {
            if earlier.owner == owner && earlier.spec.cid != spec.cid {
                self.release_roots(key, &[(earlier.spec.cid, NEXT_ROOT)])?;
            }
        }
        let change = ClaimChange {
            placement,
            ..ClaimChange::new([], claims)
        };
        self.change_claims(&spec.cid, change)?;
        let share = Share::new(spec.cid, spec.size, base);
        Ok(self.add_share(tenant.unwrap_or_default(), &share)?)
    }

    fn set_root(
        &mut self,
        (key, tenant): (&str, Option<&str>),
        new: &NewRoot,
    ) -> Result<(), CommandError> {
        let folder = self.site(key)?;
        let present = folder.as_ref().and_then(|tree| target_root(&tree.target));
        let prepared = self.claim(&new.root, &Owner::Files(key.to_owned(), NEXT_ROOT))?;
        let Some(prepared) = prepared.filter(|_| present == new.if_root) else {
            return Err(conflict("the files have changed during the edit"));
        };
        let version = |tree: &Site| Owner::Version(key.to_owned(), tree.history.live);
        let former = match present.zip(folder.as_ref()) {
            Some((cid, tree)) => self.claim(&cid, &version(tree))?,
            None => None,
        };
        let is_open = |tree: &Site| {
            let opened_at = tree.history.opened_at.filter(|_| !new.starts_version);
            opened_at.is_some_and(|at| self.log_time.ms_since(at) < VERSION_INTERVAL_MS)
        };
        let (is_new, open) = (folder.is_none(), folder.filter(is_open));
        let replaced = open.as_ref().map(version);
        let tree = match open {
            Some(tree) => self.change_newest(tree, new)?,
            None => self.start_version((key, tenant), new, is_new)?,
        };
        let claim = Claim::new(version(&tree), prepared.spec).paid_by(tenant);
        self.change_claims(&new.root, ClaimChange::new([prepared.owner], [claim]))?;
        if let Some(Claim { spec, .. }) = former {
            let (cid, owner) = (spec.cid, Owner::Files(key.to_owned(), self.rev.0));
            let kept = Claim::new(owner, spec).paid_by(tenant);
            self.change_claims(&cid, ClaimChange::new(replaced, [kept]))?;
        }
        self.release_roots(key, &new.released)?;
        for cid in &new.linked {
            self.end_if_claimed(cid, Owner::Deployment(key.to_owned()))?;
        }
        // A busy root never has its copies long enough for a separate command. The former roots keep them meanwhile.
        match tree.history.next_expiry.is_some_and(|at| at <= new.now) {
            true => self.expire_versions(key, &tree.target, new.now),
            false => Ok(()),
        }
    }

    fn start_version(
        &mut self,
        (key, tenant): (&str, Option<&str>),
        new: &NewRoot,
        is_first: bool,
    ) -> Result<Site, CommandError> {
        let retention = is_first.then_some(Retention {
            count: NonZeroU64::new(KEPT_VERSIONS),
            seconds: None,
        });
        self.deploy(&Deployment {
            by: new.by.clone(),
            tenant: tenant.map(str::to_owned),
            folder: Some(Box::new(VersionOptions {
                retention,
                ..VersionOptions::default()
            })),
            ..Deployment::new(key.to_owned(), format!("/ipfs/{}", new.root))
        })?;
        let mut tree = self.existing_site(key)?;
        tree.history.opened_at = Some(self.log_time);
        self.write_site(tree.clone(), None)?;
        Ok(tree)
    }

    fn change_newest(&mut self, mut tree: Site, new: &NewRoot) -> Result<Site, StoreError> {
        (tree.target, tree.updated_at) = (format!("/ipfs/{}", new.root), self.log_time);
        self.write_version(&Version {
            host: tree.host.clone(),
            number: tree.history.live,
            target: tree.target.clone(),
            deployed_at: self.log_time,
            by: new.by[..new.by.floor_char_boundary(TOKEN_NAME_BYTES_MAX)].to_owned(),
            tenant: tree.tenant.clone(),
            ..Version::default()
        })?;
        let records = &mut self.effects.records;
        records.write_without_sync(self.tx, Folder(tree.clone()))?;
        Ok(tree)
    }

    fn release_roots(&mut self, key: &str, roots: &[(Cid, u64)]) -> Result<(), StoreError> {
        roots.iter().try_for_each(|(cid, number)| {
            self.end_if_claimed(cid, Owner::Files(key.to_owned(), *number))
        })
    }

    pub(super) fn end_if_claimed(&mut self, cid: &Cid, owner: Owner) -> Result<(), StoreError> {
        match self.claim(cid, &owner)? {
            Some(_) => self.change_claims(cid, ClaimChange::new([owner], [])),
            None => Ok(()),
        }
    }
}
