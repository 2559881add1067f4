//! Upload whose client builds the DAG: it asks for the missing blocks, sends these, and names the root.
//!
//! **Invariant:** the holders check the DAG before the pin. If it relies on a base, nothing protects the shared blocks
//! between this check and the pin, so only a holder that has pinned the DAG counts as a copy.

use std::{
    collections::{BTreeSet, HashSet},
    hash::BuildHasher,
    mem,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use ipfs_cluster_protocol::{
    api::{
        add::{AddFormat, AddParams},
        pin::PinOptions,
        upload::{LEASED_BLOCKS_MAX, UploadEnd, UploadLease, UploadResult, UploadStart},
    },
    content::Block,
    id::{Cid, LogIndex},
    placement::PlacementOptions,
};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use super::{
    Purpose, ReplicatedUpload, UploadRoot, UploadSession,
    base::{Base, least_added},
    queries::{BlockQuery, BlockReply},
    versions::VersionStart,
};
use crate::cluster::{Cluster, ClusterError, pins::rules::UploadSize};

/// Request of the client.
#[derive(Debug, Serialize, Deserialize)]
pub enum Step {
    Missing(Vec<Cid>),
    Put(Vec<Block>),
    Finish(UploadEnd),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Reply {
    /// Positions of the blocks that one of the peers lacks.
    Missing(BTreeSet<usize>),
    Queued,
    Finished(UploadResult, LogIndex),
    /// The upload continues, because the peers lack blocks for this reason.
    Incomplete(String),
    /// The upload has expired, or another request has taken it over.
    NoLease,
}

#[derive(Debug)]
pub(super) struct SteppedUpload {
    /// `None` after the end.
    open: Mutex<Option<Open>>,
    /// Pinned root with its reply, for a client that has lost the response.
    outcome: OnceLock<Result<(Cid, Reply), ClusterError>>,
    /// Bytes that count for the quota.
    reserved: AtomicU64,
}

#[derive(Debug)]
struct Open {
    upload: Box<ReplicatedUpload>,
    /// Parameters as the client has sent them.
    requested: AddParams,
    /// Hashes of the CIDs of the received blocks, so that a repeated one counts once.
    counted: HashSet<u64>,
    bytes: u64,
    blocks: usize,
}

impl Open {
    fn trusted_base(&self) -> Option<&Base> {
        self.upload.base.as_deref().filter(|base| base.is_trusted)
    }

    fn describe(&self, is_new: bool) -> UploadLease {
        let allocations = self.upload.allocations();
        // Other rules can select only peers without the base.
        let is_near = |base: &Base| allocations.iter().any(|peer| base.pin.is_held_by(peer));
        UploadLease {
            id: String::new(),
            base: (self.trusted_base().filter(|base| is_near(base))).map(|base| base.pin.spec.cid),
            allocations,
            is_new,
            is_resumed: false,
            follows: self.upload.start.follows,
        }
    }

    /// Returns the errors of the peers after none has replied.
    async fn failure(&mut self) -> ClusterError {
        for destination in mem::take(&mut self.upload.destinations) {
            self.upload.finish_destination(destination).await;
        }
        self.upload.failure()
    }

    /// Lets the peers check the DAG. Returns why the client has to offer more blocks.
    async fn check(&mut self, end: UploadEnd) -> Result<Option<String>, ClusterError> {
        if end.uses_base && self.trusted_base().is_none() {
            return Ok(Some("the upload has no previous version".to_owned()));
        }
        let replies = self
            .upload
            .ask(
                BlockQuery::Check(end.into(), self.upload.base_root()),
                self.blocks,
            )
            .await
            .await;
        if replies.is_empty() {
            return Err(self.failure().await);
        }
        (self.upload.added, self.upload.is_partial) = (least_added(&replies), end.uses_base);
        Ok(replies.iter().find_map(|reply| match reply {
            BlockReply::Whole(_) => None,
            // This peer fetches the content from the others.
            BlockReply::NoBase if end.uses_base && self.upload.added.is_some() => None,
            BlockReply::Collected if self.upload.added.is_some() => None,
            BlockReply::Collected => Some(
                "a garbage collection of Kubo may have removed blocks of the upload".to_owned(),
            ),
            BlockReply::Lacks(cid) => Some(format!(
                "block {cid} is missing, for example after a garbage collection, or its link has a wrong size"
            )),
            BlockReply::DamagedBase => {
                Some("the previous version needs a check for damage".to_owned())
            }
            _ => Some("no selected peer has the previous version".to_owned()),
        }))
    }
}

impl SteppedUpload {
    pub(super) async fn start(
        cluster: &Cluster,
        purpose: Purpose,
        params: AddParams,
        (version, base): (VersionStart, Option<Box<Base>>),
        start: &UploadStart,
    ) -> Result<(Arc<Self>, UploadLease), ClusterError> {
        if params.shard || params.no_pin || params.nocopy || params.format != AddFormat::UnixFs {
            return Err(ClusterError::invalid(
                "shard, no-pin, nocopy and format need POST /add",
            ));
        }
        cluster.check_upload(&params, purpose.host()).await?;
        let (nearby, is_new) = Box::pin(cluster.find_nearby(base, start)).await?;
        let mut upload = Box::new(
            Box::pin(cluster.start_upload_near(purpose, params.clone(), start.bytes, nearby))
                .await?,
        );
        upload.start = version;
        // The limits apply to the distinct blocks instead.
        upload.size = UploadSize::new(&PinOptions::default())?;
        upload
            .ask(
                BlockQuery::Begin {
                    base: upload.base_root(),
                    is_limited: cluster.is_limited(),
                },
                0,
            )
            .await
            .await;
        let open = Open {
            upload,
            requested: params,
            counted: HashSet::new(),
            bytes: 0,
            blocks: 0,
        };
        let info = open.describe(is_new);
        Ok((
            Arc::new(Self {
                open: Mutex::new(Some(open)),
                outcome: OnceLock::new(),
                reserved: AtomicU64::new(0),
            }),
            info,
        ))
    }

    /// Gives the upload to a repeated command. Fails if that could select other peers, or inherit other options.
    pub(super) async fn resume(
        &self,
        cluster: &Cluster,
        purpose: &Purpose,
        params: &AddParams,
        (version, base): (VersionStart, Option<&Base>),
    ) -> Option<UploadLease> {
        let mut open = self.open.lock().await;
        let open = open.as_mut()?;
        let (upload, expire_at) = (&mut open.upload, params.options.expire_at);
        (open.requested.progress, open.requested.options.expire_at) = (
            params.progress,
            open.requested.options.expire_at.and(expire_at),
        );
        if open.requested != *params
            || upload.purpose.host() != purpose.host()
            || upload.base.as_deref().map(Base::identity) != base.map(Base::identity)
        {
            return None;
        }
        (
            upload.cluster,
            upload.purpose,
            upload.params.options.expire_at,
        ) = (cluster.clone(), purpose.clone(), expire_at);
        upload.start = version;
        Some(UploadLease {
            is_resumed: true,
            ..open.describe(false)
        })
    }

    pub(super) fn has_ended(&self) -> bool {
        self.outcome.get().is_some()
    }

    pub(super) fn reserved_bytes(&self) -> u64 {
        self.reserved.load(Ordering::Relaxed)
    }

    /// Runs a step. A lasting error ends the upload, and releases its blocks.
    pub(super) async fn run(&self, cluster: &Cluster, step: Step) -> Result<Reply, ClusterError> {
        let mut state = self.open.lock().await;
        let Some(open) = &mut *state else {
            return match (self.outcome.get().cloned(), step) {
                (Some(Ok((root, reply))), Step::Finish(end)) if end.root == root => Ok(reply),
                // Concurrent requests all name the cause.
                (Some(Err(error)), Step::Put(_) | Step::Missing(_)) => Err(error),
                _ => Ok(Reply::NoLease),
            };
        };
        let outcome = match step {
            Step::Put(blocks) => match self.count(open, &blocks).await {
                Ok(()) => match open.upload.put_blocks(blocks).await {
                    Ok(()) => return Ok(Reply::Queued),
                    Err(error) => Err(error),
                },
                Err(error @ (ClusterError::Invalid(_) | ClusterError::Tenant(_))) => Err(error),
                Err(temporary) => return Err(temporary),
            },
            Step::Missing(cids) => {
                let count = cids.len();
                open.blocks += count;
                let replies = open.upload.ask(BlockQuery::Missing(cids), count).await;
                drop(state);
                let replies = replies.await;
                // Without a reply, the next step reports the errors of the peers.
                let mut missing = BTreeSet::from_iter((0..count).filter(|_| replies.is_empty()));
                for reply in replies {
                    if let BlockReply::Missing(positions) = reply {
                        missing.extend(positions);
                    }
                }
                return Ok(Reply::Missing(missing));
            }
            Step::Finish(end) => match open.check(end).await {
                Ok(Some(cause)) => return Ok(Reply::Incomplete(cause)),
                Ok(None) => match state.take() {
                    Some(open) => Box::pin(self.finish(open.upload, end))
                        .await
                        .map(|reply| (end.root, reply)),
                    None => return Ok(Reply::NoLease),
                },
                Err(error) => Err(error),
            },
        };
        *state = None;
        // After an error, the periodic check corrects the state.
        let _ = self.reserve(cluster, 0).await;
        self.outcome
            .get_or_init(|| outcome)
            .clone()
            .map(|(_, reply)| reply)
    }

    async fn reserve(&self, cluster: &Cluster, bytes: u64) -> Result<(), ClusterError> {
        let before = self.reserved.swap(bytes, Ordering::Relaxed);
        let Some(tenant) = cluster.tenant().filter(|_| before != bytes) else {
            return Ok(());
        };
        let reported = Box::pin(cluster.report_lease(tenant)).await;
        reported.inspect_err(|_| self.reserved.store(before.min(bytes), Ordering::Relaxed))
    }

    /// Checks the limits for further blocks.
    async fn count(&self, open: &mut Open, blocks: &[Block]) -> Result<(), ClusterError> {
        for block in blocks {
            let hash = open.counted.hasher().hash_one(block.cid);
            // The holders refuse more blocks.
            if open.counted.len() >= LEASED_BLOCKS_MAX || open.counted.insert(hash) {
                open.bytes += block.data.len() as u64;
                open.blocks += 1;
            }
        }
        PlacementOptions::parse(&open.upload.params.options.metadata)?.check_size(open.bytes)?;
        // A margin saves most writes to the log.
        let (cluster, with_margin) = (&open.upload.cluster, open.bytes + open.bytes / 16 + 1);
        if open.bytes > self.reserved_bytes() && self.reserve(cluster, with_margin).await.is_err() {
            self.reserve(cluster, open.bytes).await?;
        }
        Ok(())
    }

    async fn finish(
        &self,
        mut upload: Box<ReplicatedUpload>,
        end: UploadEnd,
    ) -> Result<Reply, ClusterError> {
        self.reserve(&upload.cluster, 0).await?;
        if let Purpose::Folder(_, options) = &mut upload.purpose {
            options.is_incomplete |= end.incomplete;
        }
        let mut result = UploadResult {
            allocations: upload.allocations(),
            ..UploadResult::default()
        };
        let uploaded = upload
            .complete(vec![UploadRoot {
                cid: end.root,
                bytes: end.size,
            }])
            .await?;
        if let Some(single) = uploaded.single_copy {
            (result.warning, result.allocations) = (single.to_string(), vec![single.peer]);
        }
        let warnings = [result.warning].into_iter().chain(uploaded.warning);
        result.warning = Vec::from_iter(warnings.filter(|text| !text.is_empty())).join("; ");
        Ok(Reply::Finished(
            result,
            uploaded
                .commit
                .map(|commit| commit.index)
                .unwrap_or_default(),
        ))
    }
}
