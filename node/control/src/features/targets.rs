//! Checks whether the gateways can serve the target of a website or a name.

use std::{collections::BTreeMap, time::Duration};

use ipfs_cluster_ipfs::IpfsError;
use ipfs_cluster_protocol::{
    api::{
        hint::Reason,
        overview::ReplicaClass,
        site::{parse_target, split_name},
    },
    claim::{Claim, Owner},
    command::LEVEL_CLAIMS,
    id::{Cid, PeerId, PinSeq, Rev},
    name::Name,
    pin::{Pin, PinMode},
    site::{Site, target_root},
    state::{StateHeader, StateRead, StoreError, query, trash::has_row},
};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::{
    Features,
    sites::{NAME_CHAIN_MAX, find_site},
};
use crate::{
    causes::{Finding, Step},
    cluster::{Cluster, ClusterError, RequestError, tenants::leaves_root},
};

/// Time within which the IPFS node has to find a new target, and to read its `_redirects`.
pub(super) const TARGET_TIMEOUT: Duration = Duration::from_secs(10);

/// Causes for which the gateways cannot serve a target.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Faults {
    pub(super) unpinned: bool,
    pub(super) denied: bool,
    /// Whether no peer that responds has a copy.
    pub(super) unavailable: bool,
}

/// Pin of the root of a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RootPin {
    Missing,
    /// The pin is newer than the target, and no website or name has a claim on it.
    Unclaimed,
    Kept,
}

/// Pin of a root, with its number.
type Examined = (RootPin, Option<PinSeq>);

fn examine(state: &dyn StateRead, roots: &[Cid]) -> Result<Vec<(Cid, Examined)>, StoreError> {
    let has_claims = StateHeader::load(state)?.feature_level >= LEVEL_CLAIMS;
    let examine = |root: &Cid| {
        let Some(pin) = recursive_pin(state, root)? else {
            return Ok((*root, (RootPin::Missing, None)));
        };
        // These owners come first.
        let first = pin.claims.as_ref().and_then(|claims| claims.owners.first());
        Ok(
            match matches!(first, Some(Owner::Version(..) | Owner::Name(_))) || !has_claims {
                true => (*root, (RootPin::Kept, Some(pin.seq))),
                false => (*root, (RootPin::Unclaimed, Some(pin.seq))),
            },
        )
    };
    roots.iter().map(examine).collect()
}

/// Roots of websites and names, and their pins, with the examined revision of the state.
#[derive(Debug, Default)]
pub(super) struct ExaminedRoots(Mutex<(Rev, BTreeMap<Cid, Examined>)>);

/// Returns the pin of a root if it keeps all content below the root.
pub(super) fn recursive_pin(state: &dyn StateRead, root: &Cid) -> Result<Option<Pin>, StoreError> {
    Ok(query::pin_by_cid(state, root)?.filter(|pin| pin.spec.mode == PinMode::Recursive))
}

fn refused(target: &str, cause: &str, hint: &str) -> RequestError {
    RequestError::Conflict(Reason::new(format!("cannot serve {target}: {cause}"), hint))
}

/// Checks of targets.
pub(super) struct Targets<'a>(pub(super) &'a Cluster);

impl Targets<'_> {
    pub(super) fn is_denied(&self, target: &str) -> bool {
        self.0.ipfs().denylist().check_path(target).is_err()
    }

    /// Returns the faults of targets in their order, also without a quorum.
    pub(super) async fn faults(&self, targets: &[&str]) -> Result<Vec<Faults>, ClusterError> {
        let pins = targets.iter().zip(self.root_pins(targets).await?);
        let faults = pins.map(|(target, (pin, seq))| Faults {
            unavailable: seq.and_then(|seq| self.0.replicas().class_of(seq))
                == Some(ReplicaClass::Unavailable),
            unpinned: pin == RootPin::Missing,
            denied: self.is_denied(target),
        });
        Ok(faults.collect())
    }

    /// Returns the pins of targets in their order. Reads the state only after a change.
    async fn root_pins(&self, targets: &[&str]) -> Result<Vec<Examined>, ClusterError> {
        let (store, examined) = (self.0.consensus().state(), &Features::of(self.0).roots.0);
        let rev = store.position().rev;
        let mut known = match &*examined.lock() {
            (at, known) if *at == rev => known.clone(),
            _ => BTreeMap::new(),
        };
        let roots = Vec::from_iter(targets.iter().map(|target| target_root(target)));
        let mut unknown = Vec::from_iter(roots.iter().flatten().copied());
        unknown.retain(|root| !known.contains_key(root));
        if !unknown.is_empty() {
            let read = store.read(move |state: &dyn StateRead| examine(state, &unknown));
            known.extend(read.await?);
            *examined.lock() = (rev, known.clone());
        }
        let pin = |root: Option<Cid>| known.get(&root?).copied();
        Ok(roots
            .into_iter()
            .map(|root| pin(root).unwrap_or((RootPin::Kept, None)))
            .collect())
    }

    /// Describes the sites or names whose content has a fault. `owners` are their labels and targets.
    pub(super) async fn problem(&self, noun: &str, owners: &[(&str, &str)]) -> Option<Finding> {
        let targets = Vec::from_iter(owners.iter().map(|(_, target)| *target));
        let pins = self.root_pins(&targets).await.ok()?.into_iter();
        // `None` stands for denied content.
        let pins = Vec::from_iter(
            pins.zip(&targets)
                .map(|((pin, _), target)| (!self.is_denied(target)).then_some(pin)),
        );
        let subject = |fault: Option<RootPin>| {
            let mut found = owners.iter().zip(&pins).filter(|(_, pin)| **pin == fault);
            let ((first, _), _) = found.next()?;
            Some(match found.count() + 1 {
                1 => format!("the content of {noun} {first}"),
                n => format!("the content of {n} {noun}s, such as {first},"),
            })
        };
        let faults = [
            (
                Some(RootPin::Missing),
                "is not pinned, so peers may delete it",
                "pin the target and then set or publish it again, or change or remove",
            ),
            (None, "is denied", "change or remove"),
            (
                Some(RootPin::Unclaimed),
                "was pinned later, so an unpin or an expiry would delete it",
                "set or publish the same target again for",
            ),
        ];
        let describe = |(fault, text, step)| Some((format!("{} {text}", subject(fault)?), step));
        let (message, step) = faults.into_iter().find_map(describe)?;
        let hint = format!("{step} the {noun}: ipfs-cluster-ctl {noun} ls");
        Some(Finding::new(message, Step::write(hint)))
    }

    /// Returns whether a target starts with a CID that has no recursive pin. Without `force`, this and
    /// denied content are errors.
    pub(super) async fn check_pin(&self, target: &str, force: bool) -> Result<bool, RequestError> {
        if self.0.is_limited() && !self.stays_within_limits(target) {
            return Err(refused(
                target,
                "the path may lead to content of others",
                "use a CID of your pins",
            ));
        }
        let Some(root) = target_root(target) else {
            return Ok(false);
        };
        if !force {
            self.0.ipfs().denylist().check_path(target)?;
        }
        let pin = self.0.read_state(move |state| recursive_pin(state, &root));
        let unpinned = pin.await?.is_none() || !self.0.owns(root).await?;
        if unpinned && !force {
            let (step, command) = match self.is_in_trash(root).await? {
                true => ("restore the content", "trash restore"),
                false if self.0.is_limited() => ("pin the content", "pin add"),
                false => ("use --force, or pin the content", "pin add"),
            };
            let hint = format!("{step}: `ipfs-cluster-ctl {command} {root}`");
            return Err(refused(target, "the content is not pinned", &hint));
        }
        Ok(unpinned)
    }

    /// Returns whether the client's own trash has a recursive pin of a CID.
    async fn is_in_trash(&self, cid: Cid) -> Result<bool, ClusterError> {
        if self.0.only_site().is_some() {
            return Ok(false);
        }
        let tenant = self.0.tenant().map(str::to_owned);
        let is_recursive = |claim: &Claim| claim.spec.mode == PinMode::Recursive;
        self.0
            .read_state(move |state| has_row(state, tenant.as_deref(), &cid, is_recursive))
            .await
    }

    /// Returns whether a target starts with a CID and stays below it, or with a site or a name of the tenant.
    fn stays_within_limits(&self, target: &str) -> bool {
        let tenant = self.0.tenant().filter(|_| self.0.only_site().is_none());
        let is_own = |name: &str| match name.parse::<PeerId>() {
            Ok(id) => self
                .0
                .records::<Name>()
                .borrow()
                .get(&id)
                .is_some_and(|name| name.tenant() == tenant),
            Err(_) => find_site(&self.0.records::<Site>().borrow(), name)
                .is_some_and(|site| site.tenant.as_deref() == tenant),
        };
        !leaves_root(target)
            && split_name(target).is_none_or(|(name, _)| tenant.is_some() && is_own(name))
    }

    /// Checks that `read` finds a target that starts with a CID.
    pub(super) async fn check_found<T>(
        target: &str,
        read: impl Future<Output = Result<T, IpfsError>>,
    ) -> Result<(), RequestError> {
        let Some(root) = target_root(target) else {
            return Ok(());
        };
        match timeout(TARGET_TIMEOUT, read).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(e)) => {
                let hint = format!("list the content: `ipfs-cluster-ctl ls {root}`");
                Err(refused(target, &e.to_string(), &hint))
            }
            Err(_) => {
                let hint = format!("find the cause: `ipfs-cluster-ctl pin explain {root}`");
                Err(refused(target, "no peer has the content yet", &hint))
            }
        }
    }

    /// Follows a target through the websites and names of the cluster, and returns the last path.
    ///
    /// # Errors
    /// Returns an error if the way leads to a preview, or to `owner`, the host or name that gets the target.
    pub(super) fn follow(&self, target: &str, owner: &str) -> Result<String, RequestError> {
        let sites = self.0.records::<Site>().borrow().clone();
        let names = self.0.records::<Name>().borrow().clone();
        let link = |name: &str| match name.parse::<PeerId>() {
            Ok(id) => parse_target(&names.get(&id)?.record.as_ref()?.target).ok(),
            Err(_) => Some(find_site(&sites, name)?.target.clone()),
        };
        let mut path = target.to_owned();
        for _ in 0..NAME_CHAIN_MAX {
            let Some((name, below)) = split_name(&path) else {
                break;
            };
            if name == owner {
                let text = format!("invalid target {target}: the name leads back to {owner}");
                let hint = "use a CID, or a name that leads to one";
                return Err(RequestError::Invalid(Reason::new(text, hint)));
            }
            if find_site(&sites, name).is_some_and(|site| site.preview.is_some()) {
                let text = format!(
                    "invalid target {target}: {name} is a preview, whose content ends with it"
                );
                let hint = "use the CID of the preview: `ipfs-cluster-ctl site ls`";
                return Err(RequestError::Invalid(Reason::new(text, hint)));
            }
            let Some(next) = link(name) else {
                break;
            };
            path = next + below;
        }
        Ok(path)
    }
}
