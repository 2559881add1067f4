//! Uploads: selects the peers first, sends the blocks to all of them concurrently, and pins the
//! root at the end.
//!
//! **Invariant:** an upload succeeds only if a peer that the committed pin selects has synced all
//! blocks. The upload also waits for a second peer, and reports a warning if there is none.

pub mod archives;
mod base;
mod copies;
mod destination;
mod forwarded;
#[doc(hidden)]
pub mod leases;
#[doc(hidden)]
pub mod links;
mod named;
mod queries;
pub mod receive;
pub(crate) mod sharded;
pub(super) mod silent_peers;
mod start;
mod steps;
mod trees;
mod versions;

use std::mem::take;

use async_trait::async_trait;
use futures::{
    FutureExt, StreamExt,
    future::{BoxFuture, join_all},
    stream::FuturesOrdered,
};
use ipfs_cluster_ipfs::size::measure;
use ipfs_cluster_protocol::{
    api::add::{AddFormat, AddParams, AddedOutput},
    claim::Owner,
    content::Block,
    id::{Cid, PeerId},
    pin::{Pin, PinSpec},
    rpc::{Claimant, Existing, PinIntent},
    tenant::WantedPin,
};
use parking_lot::Mutex;

pub(super) use self::copies::AWAITED_COPIES_MAX;
pub use self::copies::SingleCopy;
#[doc(hidden)]
pub use self::start::Purpose;
pub(super) use self::versions::counted_without_pin;
pub(crate) use self::versions::{END_HOLD, RENEW_CLAIM, lacks_newest_claim};
use self::{
    copies::{CopyCheck, is_selected},
    destination::{Destination, StoredCopy},
    versions::{VersionRequest, VersionStart},
};
pub(super) use self::{trees::Copies, versions::check_version_options};
use super::{
    Cluster, ClusterError,
    pins::{Commit, rules::UploadSize},
};

/// CID for requests before the content is known: the empty raw block.
#[doc(hidden)]
pub const PLACEHOLDER_CID: &str = "bafkreihdwdcefgh4dqkjv67uzcmw7ojee6xedzdetojuzjevtenxquvyku";
/// Size in bytes from which a stream passes its blocks on.
#[doc(hidden)]
pub const BATCH_BYTES: usize = 1024 * 1024;
/// Number of blocks with the same effect. Even an empty block takes about 1 kB of memory until it is stored.
const BATCH_BLOCKS: usize = 8192;
/// Maximum number of attempts to replace the unreachable peers at the start of an upload.
const SELECTIONS_MAX: usize = 3;
/// Maximum number of roots of an upload that are pinned concurrently.
const CONCURRENT_PINS: usize = 64;

/// Returns whether a stream passes its pending blocks on. Only its last batch is not full.
#[doc(hidden)]
#[must_use]
pub fn is_full_batch(blocks: usize, bytes: usize) -> bool {
    blocks >= BATCH_BLOCKS || bytes >= BATCH_BYTES
}

/// Root of uploaded content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UploadRoot {
    pub cid: Cid,
    /// Size of its DAG in bytes.
    pub bytes: u64,
}

/// Result of an upload, or of one of its roots.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Uploaded {
    /// Last write. `None` if the client requested no pin.
    pub commit: Option<Commit>,
    /// Content that only one peer has stored, although the client requested more copies.
    pub single_copy: Option<SingleCopy>,
    /// Warning if the content already had a pin with another name, or if a folder differs from the options of its version.
    #[doc(hidden)]
    pub warning: Option<String>,
}

impl Uploaded {
    /// Combines the results of two roots.
    fn merge(self, other: Self) -> Self {
        let commits = self.commit.into_iter().chain(other.commit);
        Self {
            commit: commits.max_by_key(|commit| commit.index),
            single_copy: self.single_copy.or(other.single_copy),
            warning: self.warning.or(other.warning),
        }
    }
}

/// Upload in progress. If it is dropped before [`UploadSession::finish`], nothing is pinned.
#[async_trait]
pub trait UploadSession: Send {
    /// Returns the peers that receive the blocks.
    fn allocations(&self) -> Vec<PeerId>;

    /// Sends blocks to these peers. Waits while their queues are full.
    async fn put_blocks(&mut self, blocks: Vec<Block>) -> Result<(), ClusterError>;

    /// Returns the shards that were completed since the last call.
    fn take_shard_outputs(&mut self) -> Vec<AddedOutput> {
        Vec::new()
    }

    /// Reports that the roots link to blocks outside the upload. A peer then has a copy only after it
    /// has fetched them.
    fn set_partial(&mut self) {}

    /// Completes the last shard.
    async fn end_of_blocks(&mut self) -> Result<(), ClusterError> {
        Ok(())
    }

    /// Waits until the blocks are stored, then pins the roots. Returns the last write.
    ///
    /// Returns `None` if the client requested no pin.
    async fn finish(
        self: Box<Self>,
        roots: Vec<UploadRoot>,
    ) -> Result<Option<Commit>, ClusterError>;

    /// Finishes the upload like [`Self::finish`], and also reports a missing second copy.
    async fn complete(self: Box<Self>, roots: Vec<UploadRoot>) -> Result<Uploaded, ClusterError> {
        Ok(Uploaded {
            commit: self.finish(roots).await?,
            ..Uploaded::default()
        })
    }
}

/// Upload to all peers that will pin the content.
#[derive(Debug)]
struct ReplicatedUpload {
    cluster: Cluster,
    size: UploadSize,
    params: AddParams,
    /// Temporary owner of the roots, or `None` if they belong to the operator.
    owner: Option<Owner>,
    purpose: Purpose,
    /// Only an upload to a folder needs it.
    start: VersionStart,
    /// Earlier pin with which the content probably shares blocks.
    base: Option<Box<base::Base>>,
    /// Start of a stream that may still move to the peers of its base.
    opening: Option<named::Opening>,
    /// Bytes that the base lacks. Set only if the sizes in all links are known to be right.
    added: Option<u64>,
    /// Selected peers. Empty if all members store the content.
    allocations: Vec<PeerId>,
    /// Number of copies that the response waits for.
    copies: usize,
    /// Whether the roots link to blocks outside the upload.
    is_partial: bool,
    destinations: Vec<Destination>,
    /// Peers that have synced all blocks.
    stored: Mutex<Vec<StoredCopy>>,
    /// Peers that failed, with their errors.
    failed: Vec<(PeerId, String)>,
}

#[async_trait]
impl UploadSession for ReplicatedUpload {
    fn allocations(&self) -> Vec<PeerId> {
        self.destinations.iter().map(|d| d.peer.clone()).collect()
    }

    /// Sends blocks to all peers. Waits while the queue of the slowest peer is full.
    ///
    /// A peer that fails receives no further blocks. It or its replacement fetches the content after
    /// the pin.
    ///
    /// # Errors
    /// Returns an error if all peers have failed.
    async fn put_blocks(&mut self, blocks: Vec<Block>) -> Result<(), ClusterError> {
        if let Some(opening) = self.opening.take() {
            Box::pin(self.follow_name(opening, &blocks)).await?;
        }
        self.size.add(&blocks)?;
        let (mut broken, mut frames) = (Vec::new(), None);
        for (at, destination) in self.destinations.iter().enumerate() {
            if !destination.send(&blocks, &mut frames).await {
                broken.push(at);
            }
        }
        for at in broken.into_iter().rev() {
            let destination = self.destinations.remove(at);
            self.finish_destination(destination).await;
        }
        self.check_destinations()
    }

    fn set_partial(&mut self) {
        self.is_partial = true;
    }

    async fn finish(
        self: Box<Self>,
        roots: Vec<UploadRoot>,
    ) -> Result<Option<Commit>, ClusterError> {
        Ok(self.complete(roots).await?.commit)
    }

    async fn complete(
        mut self: Box<Self>,
        roots: Vec<UploadRoot>,
    ) -> Result<Uploaded, ClusterError> {
        let Some(first) = roots.first() else {
            return Ok(Uploaded::default());
        };
        if roots.len() > 1 && matches!(self.purpose, Purpose::Folder(..)) {
            return Err(ClusterError::invalid(
                "a version is one file or directory; use wrap-with-directory=true",
            ));
        }
        if roots.len() > 1 && self.owner.is_none() {
            let cids = roots.iter().map(|root| root.cid).collect();
            Box::pin(self.cluster.check_room_for(cids)).await?;
        }
        // Several roots share nothing with a base, and the quota must refuse all of them or none.
        if roots.len() > 1 && self.base.is_some() {
            self.size
                .check_quota(roots.iter().fold(self.base_bytes(), |sum, root| {
                    sum.saturating_add(root.bytes)
                }))?;
        }
        if roots.len() == 1
            && (self.owner.is_some() || self.base.is_some())
            && self.added.is_none()
            && self.params.format == AddFormat::UnixFs
        {
            Box::pin(self.compare_with_base(*first)).await;
        }
        self.finish_blocks(first.cid).await?;
        if self.params.no_pin {
            return Ok(self.end_without_pin().await);
        }
        let other_name = Box::pin(self.other_name(&roots)).await?;
        let mut results = self
            .pin_roots(&roots, true, OnError::Stop)
            .await
            .into_iter();
        let mut uploaded = results.try_fold(Uploaded::default(), |all, root| {
            root.map(|root| all.merge(root.into()))
        })?;
        uploaded.warning = other_name;
        if let Purpose::Folder(key, options) = self.purpose {
            let spec = self.cluster.pin_spec(first.cid, &self.params.options)?;
            let request = VersionRequest {
                key,
                spec,
                options,
                start: self.start,
            };
            let (commit, warning) = Box::pin(self.cluster.commit_version(request)).await?;
            (uploaded.commit, uploaded.warning) = (Some(commit), warning);
        }
        Ok(uploaded)
    }
}

/// Treatment of the remaining roots after the pin of one root has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OnError {
    Stop,
    Continue,
}

/// Committed pin of a root whose content is stored.
#[derive(Debug)]
struct PinnedRoot {
    pin: Pin,
    commit: Commit,
    single_copy: Option<SingleCopy>,
}

impl From<PinnedRoot> for Uploaded {
    fn from(root: PinnedRoot) -> Self {
        Self {
            commit: Some(root.commit),
            single_copy: root.single_copy,
            warning: None,
        }
    }
}

impl ReplicatedUpload {
    /// Starts the upload on the peers, and on replacements for the unreachable ones.
    async fn connect(
        &mut self,
        spec: &PinSpec,
        mut peers: Vec<PeerId>,
        bytes: u64,
    ) -> Result<(), ClusterError> {
        for attempt in 1..=SELECTIONS_MAX {
            let failed_before = self.failed.len();
            let open = |peer: &PeerId| Destination::open(&self.cluster, peer.clone());
            let opened = join_all(peers.iter().map(open)).await;
            for (peer, opened) in peers.into_iter().zip(opened) {
                match opened {
                    Ok(destination) => self.destinations.push(destination),
                    Err(error) => self.failed.push((peer, error)),
                }
            }
            if self.failed.len() == failed_before || attempt == SELECTIONS_MAX {
                break;
            }
            peers = self.replace_failed_peers(spec, bytes).await;
        }
        self.check_destinations()
    }

    /// Selects other peers instead of the failed ones. Returns the new peers.
    async fn replace_failed_peers(&mut self, spec: &PinSpec, bytes: u64) -> Vec<PeerId> {
        let failed: Vec<PeerId> = self.failed.iter().map(|(peer, _)| peer.clone()).collect();
        let before = self.allocations.clone();
        let replaced = self
            .cluster
            .replace_peers(spec, before.clone(), &failed, bytes);
        self.allocations = replaced.await;
        let new = self.allocations.iter().filter(|p| !before.contains(p));
        new.cloned().collect()
    }

    /// Returns the allocations for the pin, or `None` if all members store the content.
    fn holders(&self) -> Option<Vec<PeerId>> {
        Some(self.allocations.clone()).filter(|peers| !peers.is_empty())
    }

    async fn commit_pin(&self, root: UploadRoot) -> Result<(Pin, Commit), ClusterError> {
        let mut spec = self.cluster.pin_spec(root.cid, &self.params.options)?;
        spec.size = root.bytes;
        if self.is_partial && self.added.is_none() && self.cluster.must_not_search() {
            spec.size = 0;
        } else if self.cluster.is_limited() && self.params.format == AddFormat::Car {
            // An archive can contain other blocks than those of its root. If some lack, the holders measure.
            let (source, limit) = (self.cluster.block_source(), self.size.quota());
            let measured = measure(&*source, root.cid, spec.mode, limit, drop).await;
            spec.size = measured.unwrap_or(0);
            // Beyond the quota, the walk has stopped early.
            self.size.check_quota(spec.size)?;
        }
        if self
            .owner
            .as_ref()
            .is_some_and(|owner| owner.tree().is_none())
        {
            spec.name.clear();
        }
        let cluster = &self.cluster;
        // A tenant chooses neither copies nor an expiry.
        let existing = match self.purpose {
            Purpose::Pin(existing) if !cluster.is_limited() => existing,
            Purpose::Pin(Existing::RaiseByUpload { relabels: false }) | Purpose::Link(_) => {
                Existing::Raise
            }
            _ if !cluster.is_limited() && self.owner.is_none() => {
                Existing::RaiseByUpload { relabels: true }
            }
            _ => Existing::Replace,
        };
        let share = self.share_of(root);
        if self.owner.is_some() {
            spec.pin_update = share.as_ref().and_then(|share| share.base);
        }
        let link = match &self.purpose {
            Purpose::Link(grant) => Some(cluster.link_use(grant)?),
            _ => None,
        };
        // The quota of a tenant needs the share in the same command.
        let claimant = match cluster
            .tenant()
            .filter(|_| share.is_some() || link.is_some())
        {
            Some(tenant) => {
                let mut pin = WantedPin::from(spec.clone());
                (pin.deploys_to, pin.share, pin.link) =
                    (self.purpose.host().map(str::to_owned), share.clone(), link);
                Claimant::Tenant(tenant.to_owned(), pin.into())
            }
            None => Claimant::Operator,
        };
        let pinned = if claimant == Claimant::Operator
            && (self.owner.is_some() || existing == Existing::Replace)
        {
            cluster
                .pin_upload(self.owner.clone(), spec, self.holders())
                .await?
        } else {
            let intent = PinIntent::new(claimant, spec, existing).stored_on(self.holders());
            cluster.committed_pin(cluster.write(cluster.request_for(intent).await?).await?)?
        };
        if let Some(share) = share.filter(|_| cluster.tenant().is_none()) {
            Box::pin(cluster.record_share(&share)).await;
        }
        Ok(pinned)
    }

    /// Pins roots on the peers that received the blocks, ends the upload, and waits for the copies.
    /// Returns the results in the order of the roots. Unless `has_all_roots`, the peers protect the
    /// blocks for later pins.
    async fn pin_roots(
        &self,
        roots: &[UploadRoot],
        has_all_roots: bool,
        on_error: OnError,
    ) -> Vec<Result<PinnedRoot, ClusterError>> {
        let commits = (0..roots.len()).map(|n| self.commit_pin(roots[n]).boxed());
        let pins = run_in_order(commits, on_error).await;
        let mut stored = take(&mut *self.stored.lock());
        // A checked DAG needs its protection only until the holders have pinned it.
        let kept = if self.is_partial && self.added.is_some() {
            take(&mut stored)
        } else {
            Vec::new()
        };
        let is_refused = |pin: &Result<_, _>| !matches!(pin, Ok(_) | Err(ClusterError::Unknown(_)));
        let mut intact = Vec::new();
        let is_final = has_all_roots && !self.is_partial && pins.len() == roots.len();
        // Otherwise, no pin needs the blocks. Within limits, no quota would count them.
        if !(is_final || self.cluster.is_limited()) || !pins.iter().all(is_refused) {
            let end = |copy: StoredCopy| {
                let mut pins = pins.iter().map(Result::as_ref);
                let is_pinned = pins.all(|p| p.is_ok_and(|(pin, _)| is_selected(pin, &copy.peer)));
                copy.end(&self.cluster, is_final && is_pinned)
            };
            let ended = join_all(stored.into_iter().map(end)).await;
            if !self.is_partial {
                intact.extend(ended.into_iter().flatten());
            }
        }
        let (check, intact) = (&CopyCheck::new(&self.cluster), &intact);
        let confirmed = pins.into_iter().map(|pinned| {
            async move {
                let (pin, commit) = pinned?;
                let copies = match self.owner.is_none()
                    && !self.params.local
                    && !self.cluster.is_limited()
                {
                    true => self.cluster.awaited_copies(&pin.spec).await,
                    false => self.copies,
                };
                let single_copy = check.wait(&pin, intact, copies).await?;
                self.cluster.protect_upload(&pin).await?;
                Ok(PinnedRoot {
                    pin,
                    commit,
                    single_copy,
                })
            }
            .boxed()
        });
        let confirmed = run_in_order(confirmed, on_error).await;
        let is_done = self.cluster.is_limited() || confirmed.iter().all(Result::is_ok);
        join_all(
            kept.into_iter()
                .map(|copy| copy.end(&self.cluster, is_done)),
        )
        .await;
        confirmed
    }

    /// Ends the upload. The peers protect the blocks for a limited time.
    async fn end_without_pin(&self) -> Uploaded {
        let stored = take(&mut *self.stored.lock());
        let single_copy = match &stored[..] {
            [only] if self.copies > 1 => Some(SingleCopy::without_pin(only.peer.clone())),
            _ => None,
        };
        join_all(stored.into_iter().map(|c| c.end(&self.cluster, false))).await;
        Uploaded {
            single_copy,
            ..Uploaded::default()
        }
    }

    /// Waits until all peers have stored the blocks or have failed.
    async fn finish_blocks(&mut self, root: Cid) -> Result<(), ClusterError> {
        for destination in take(&mut self.destinations) {
            self.finish_destination(destination).await;
        }
        if self.stored.get_mut().is_empty() {
            self.check_destinations()?;
        }
        for (peer, error) in &self.failed {
            let hint = "the peer or its replacement fetches the content after it is pinned";
            tracing::warn!(%peer, %root, error, hint, "failed to upload blocks to peer");
        }
        if !self.failed.is_empty() {
            let spec = self.cluster.pin_spec(root, &self.params.options)?;
            self.replace_failed_peers(&spec, 0).await;
        }
        Ok(())
    }

    async fn finish_destination(&mut self, destination: Destination) {
        let peer = destination.peer.clone();
        match destination.finish().await {
            Ok(copy) => self.stored.get_mut().push(copy),
            Err(error) => self.failed.push((peer, error)),
        }
    }

    /// Returns an error if all peers have failed.
    fn check_destinations(&self) -> Result<(), ClusterError> {
        match self.destinations.is_empty() {
            true => Err(self.failure()),
            false => Ok(()),
        }
    }

    fn failure(&self) -> ClusterError {
        let errors = self.failed.iter();
        let errors: Vec<String> = errors
            .map(|(peer, error)| format!("{peer}: {error}"))
            .collect();
        let errors = errors.join("; ");
        ClusterError::unavailable(format!("no peer stored the blocks: {errors}"))
    }
}

/// Runs the steps for several pins concurrently. Returns their results in the same order.
async fn run_in_order<'a, T>(
    mut steps: impl Iterator<Item = BoxFuture<'a, Result<T, ClusterError>>>,
    on_error: OnError,
) -> Vec<Result<T, ClusterError>> {
    let mut running: FuturesOrdered<_> = steps.by_ref().take(CONCURRENT_PINS).collect();
    let mut results = Vec::new();
    while let Some(result) = running.next().await {
        let stops = result.is_err() && on_error == OnError::Stop;
        results.push(result);
        if stops {
            break;
        }
        running.extend(steps.next());
    }
    results
}
