//! Content that the node refuses to serve, fetch, pin and announce.
//!
//! The rules of the cluster come from the replicated state, and always apply. Subscribed lists have
//! the format `compact-denylist-format` on `specs.ipfs.tech`. In these lists, the last matching
//! rule decides.
//!
//! [`Denylist::denied_by`] makes every decision. A read asks it about the path under each name that
//! leads to the content, about the path below the CID, and about each block on the way.

mod rules;
mod subject;
#[cfg(test)]
mod tests;

use ipfs_cluster_protocol::api::failure::CLUSTER_LIST;
use std::{future::pending, sync::Arc};

use ipfs_cluster_protocol::{
    api::error::truncate_for_error,
    content::{Block, dag_pb::DagPbNode, path::ContentPath, resolver::PathResolver},
    deny::DeniedHashes,
    id::{Cid, PeerId},
};
use tokio::sync::watch;

use crate::{BlockSource, IpfsError, read};

pub(crate) use self::subject::is_ipld;
pub use self::{
    rules::RuleList,
    subject::{Subject, clean_path, format_rule, former_rules, is_page, parse_rule},
};

/// Text of the error for a path that selects an entry of a directory by its position.
pub const ENTRY_BY_POSITION: &str = "denylists cannot check a path through Links/N/Hash of a \
                                     directory; use the name or the CID of the entry";

/// Turns a path into that of a sibling. A rule that denies both is a wildcard or names their directory,
/// and the list may have an exception for the real name of the file.
pub const SIBLING_SUFFIX: &str = "~";

/// All rules of a peer. Cheap to clone. The default has no rules.
#[derive(Debug, Clone)]
pub struct Denylist {
    cluster: watch::Receiver<DeniedHashes>,
    subscribed: watch::Sender<Subscribed>,
}

#[derive(Debug, Default)]
struct Subscribed {
    version: u64,
    lists: Vec<Arc<RuleList>>,
}

impl Default for Denylist {
    fn default() -> Self {
        Self::new(watch::Sender::default().subscribe())
    }
}

impl Denylist {
    /// Creates a list that follows the rules of a cluster.
    #[must_use]
    pub fn new(cluster: watch::Receiver<DeniedHashes>) -> Self {
        let subscribed = watch::Sender::default();
        Self {
            cluster,
            subscribed,
        }
    }

    /// Replaces the subscribed lists. Later lists override earlier ones.
    pub fn set_lists(&self, lists: Vec<Arc<RuleList>>) {
        let version = self.subscribed.borrow().version + 1;
        self.subscribed.send_replace(Subscribed { version, lists });
    }

    /// Returns the number of changes since the start. Caches of content compare it.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.cluster.borrow().version + self.subscribed.borrow().version
    }

    /// Returns whether the peer has neither rules nor lists.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.cluster.borrow().hashes.is_empty() && self.subscribed.borrow().lists.is_empty()
    }

    /// Returns [`IpfsError::Denied`] if a rule denies a block.
    pub fn check_cid(&self, cid: &Cid) -> Result<(), IpfsError> {
        self.check(&Subject::of_cid(*cid))
    }

    /// Returns [`IpfsError::Denied`] if a rule denies an IPNS name.
    pub fn check_name(&self, id: &PeerId) -> Result<(), IpfsError> {
        self.check(&Subject::of_name(id.clone()))
    }

    /// Checks a path before its resolution. Accepts a plain CID, which `pin rm` needs.
    pub(crate) fn check_resolution(&self, path: &str) -> Result<(), IpfsError> {
        match ContentPath::parse(path) {
            Ok(path) if path.segments.is_empty() => Ok(()),
            _ => self.check_path(path),
        }
    }

    /// Returns [`IpfsError::Denied`] if a rule denies a CID, `/ipfs/…` or `/ipns/…`. An invalid path
    /// is not denied.
    pub fn check_path(&self, path: &str) -> Result<(), IpfsError> {
        match self.is_empty() {
            true => Ok(()),
            false => Subject::parse(path).map_or(Ok(()), |subject| self.check(&subject)),
        }
    }

    /// Returns [`IpfsError::Denied`] if a rule denies a path below one of several names for the same
    /// directory.
    pub fn check_below(&self, bases: &[String], path: &str) -> Result<(), IpfsError> {
        (bases.iter()).try_for_each(|base| self.check_path(&[base, path].concat()))
    }

    /// Returns [`IpfsError::Denied`] if a rule denies a path, one of its directories, or the block at its
    /// end. Other errors mean that the path does not resolve.
    pub async fn check_content(
        &self,
        source: &dyn BlockSource,
        path: &str,
    ) -> Result<(), IpfsError> {
        self.check_steps(source, path, is_ipld(path)).await
    }

    async fn check_steps(
        &self,
        source: &dyn BlockSource,
        path: &str,
        is_ipld: bool,
    ) -> Result<(), IpfsError> {
        let Some(subject) = Subject::parse(path).ok().filter(|_| !self.is_empty()) else {
            return Ok(());
        };
        self.check(&subject)?;
        let path = match subject.name() {
            Some(name) => format!("{}{}", source.resolve(&name).await?, subject.path()),
            None => subject.to_path(),
        };
        let resolver = PathResolver::new(ContentPath::parse(&path)?).with_fields();
        let last = self.follow(source, resolver.below_ipld(is_ipld)).await?;
        self.check_cid(&last.root)
    }

    /// Checks a path that an external node resolves. While rules exist, fails for a path that this
    /// peer cannot follow, because the node may understand more.
    pub async fn check_forwarded(
        &self,
        source: &dyn BlockSource,
        path: &str,
    ) -> Result<(), IpfsError> {
        match Subject::parse(path) {
            Err(cause) if !self.is_empty() => {
                let path = truncate_for_error(path);
                let text = format!("invalid path {path:?}: {cause}");
                Err(IpfsError::Rejected(text))
            }
            // The target of a name can be below `/ipld/`.
            Ok(subject) if subject.name().is_some() => self.check_steps(source, path, true).await,
            _ => self.check_content(source, path).await,
        }
    }

    /// Follows a path like [`read::follow`]. While rules exist, fails with [`ENTRY_BY_POSITION`] for
    /// a path that avoids the name of an entry, because rules for paths contain names.
    pub async fn follow(
        &self,
        source: &dyn BlockSource,
        mut resolver: PathResolver,
    ) -> Result<ContentPath, IpfsError> {
        while let Some(block) = read::follow_block(source, &mut resolver).await? {
            self.check_step(&block, &resolver)?;
        }
        Ok(resolver.rest().clone())
    }

    /// Checks the step that a resolver has just taken through a block.
    pub(crate) fn check_step(
        &self,
        block: &Block,
        resolver: &PathResolver,
    ) -> Result<(), IpfsError> {
        if !resolver.took_position() || self.is_empty() {
            return Ok(());
        }
        self.check_cid(&resolver.rest().root)?;
        let links = DagPbNode::decode(&block.data).map(|node| node.links);
        match links.is_ok_and(|links| links.iter().any(|link| !link.name.is_empty())) {
            true => Err(IpfsError::rejected(ENTRY_BY_POSITION)),
            false => Ok(()),
        }
    }

    /// Returns [`IpfsError::Denied`] if a rule denies a path or its root.
    pub fn check(&self, subject: &Subject) -> Result<(), IpfsError> {
        match self.denied_by(subject) {
            None => Ok(()),
            Some(list) => Err(IpfsError::Denied {
                path: subject.to_string(),
                list,
            }),
        }
    }

    /// Returns the name of the list that denies a path or its root.
    #[must_use]
    pub fn denied_by(&self, subject: &Subject) -> Option<String> {
        if subject.is_empty_block() {
            return None;
        }
        let denied = self.cluster.borrow();
        let is_listed = |hash| denied.hashes.binary_search(&hash).is_ok();
        if !denied.hashes.is_empty() && subject.hashes_up_to_root().any(is_listed) {
            return Some(CLUSTER_LIST.to_owned());
        }
        drop(denied);
        let lists = &self.subscribed.borrow().lists;
        let decide = |subject: &Subject| {
            let mut lists = lists.iter().rev();
            let (list, denies) = lists.find_map(|list| Some((list, list.denies(subject)?)))?;
            Some(denies.then(|| list.name().to_owned()))
        };
        // As in the gateway of Kubo, a path without a rule has that of the nearest directory.
        let nearest = decide(subject).or_else(|| subject.directories().find_map(|d| decide(&d)));
        nearest
            .flatten()
            .or_else(|| decide(&subject.parent_root()?)?)
    }

    /// Waits until a rule denies a block.
    pub async fn wait_until_denied(&self, cid: &Cid) -> IpfsError {
        let (mut cluster, mut subscribed) = (self.cluster.clone(), self.subscribed.subscribe());
        loop {
            cluster.mark_unchanged();
            if let Err(denied) = self.check_cid(cid) {
                return denied;
            }
            tokio::select! {
                biased;
                Ok(()) = cluster.changed() => {}
                Ok(()) = subscribed.changed() => {}
                else => return pending().await,
            }
        }
    }
}
