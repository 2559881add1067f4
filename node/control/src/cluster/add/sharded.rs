//! Sharded uploads, for content that is too large for a single peer.
//!
//! The upload groups the blocks into shards as they arrive. Each shard goes to its own peers.
//!
//! ```text
//!   meta pin (root) ──reference──▶ cluster DAG, on every peer ──links──▶ shard 0, shard 1, …
//!                                                                        each one lists its blocks
//! ```
//!
//! The pin of a shard contains the blocks that the shard lists, but not the blocks below them. An
//! inner node and its children may be in different shards.
//!
//! The upload claims each shard as soon as it is complete, and waits until its peers have pinned it. The
//! last command pins the root and gives it these claims. A failed upload ends them.
//!
//! While a member lacks claims, all pins follow at the end and belong to the operator. The root comes
//! first, so that its unpin removes the others after a failure.

use std::{collections::BTreeSet, time::Duration};

use async_trait::async_trait;
use futures::FutureExt;
use ipfs_cluster_ipfs::SharedIpfs;
use ipfs_cluster_protocol::{
    api::add::{AddParams, AddedOutput},
    claim::{ClaimCommand, Owner, TEMPORARY_CLAIM_MS},
    content::{Block, ipld, links::links},
    id::{Cid, PeerId},
    limits::{BLOCK_BYTES_MAX, CID_BYTES_MAX, DAG_SEEN_MAX},
    pin::{Pin, PinMode, PinSpec, PinType, Replication},
    rpc::{ClaimRequest, Claimant, Existing, PinIntent, Written},
    state::query,
};
use tokio::{
    runtime::Handle,
    time::{Instant, timeout},
};

use super::{
    CopyCheck, OnError, ReplicatedUpload, SingleCopy, UploadRoot, UploadSession, Uploaded,
    run_in_order,
};
use crate::cluster::{
    Cluster, ClusterError, Commit, leader::pin_writes::check_request, pins::rules::UploadSize,
};

/// Default size of a shard in bytes, as in Go IPFS Cluster.
const SHARD_BYTES: u64 = 100 * 1024 * 1024;
/// Maximum number of blocks in a shard and of shards in an upload, as in Go IPFS Cluster. Both
/// lists fit into a block.
const SHARD_LINKS_MAX: usize = 5984;

/// Interval at which an upload extends its claims.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(TEMPORARY_CLAIM_MS / 4);

const _: () = assert!(SHARD_LINKS_MAX * (CID_BYTES_MAX + 16) <= BLOCK_BYTES_MAX);

/// Upload that is split into shards. If it is dropped before [`ShardedUpload::finish`], nothing stays
/// pinned.
#[derive(Debug)]
pub(super) struct ShardedUpload {
    existing: Existing,
    cluster: Cluster,
    size: UploadSize,
    params: AddParams,
    /// Size limit of a shard in bytes.
    shard_bytes: u64,
    /// Shard that receives the next blocks.
    current: Option<OpenShard>,
    stored_shards: Vec<StoredShard>,
    /// Multihashes of the uploaded blocks, at most [`DAG_SEEN_MAX`]. Later repeated blocks may be
    /// in several shards.
    known_blocks: BTreeSet<Box<[u8]>>,
    /// Peers of the latest shard, for the progress in the response.
    allocations: Vec<PeerId>,
    /// Completed shards that the response does not contain yet.
    outputs: Vec<AddedOutput>,
    /// Block that lists the shards, after the last shard is stored.
    cluster_dag: Option<Cid>,
    /// First shard that only one peer has received.
    single_copy: Option<SingleCopy>,
    /// `None` without a pin, or while a member lacks claims.
    claims: Option<UploadClaims>,
}

/// Claims of a running upload. They end when this value is dropped.
#[derive(Debug)]
struct UploadClaims {
    cluster: Cluster,
    number: u64,
    /// Parts that have or may have a claim.
    parts: BTreeSet<Cid>,
    renewed_at: Instant,
}

impl UploadClaims {
    async fn commit(&self, command: ClaimCommand) -> Result<Written, ClusterError> {
        self.cluster
            .write_claims(ClaimRequest::Command(command))
            .await
    }

    async fn renew_if_due(&mut self) -> Result<(), ClusterError> {
        if self.renewed_at.elapsed() >= RENEWAL_INTERVAL {
            self.commit(ClaimCommand::RenewUpload(self.number)).await?;
            self.renewed_at = Instant::now();
        }
        Ok(())
    }
}

impl Drop for UploadClaims {
    fn drop(&mut self) {
        // Without a runtime, the peer stops, and the claims expire.
        if let (false, Ok(runtime)) = (self.parts.is_empty(), Handle::try_current()) {
            let (cluster, owner) = (self.cluster.clone(), Owner::Upload(self.number));
            runtime.spawn(async move { cluster.abandon(owner).await });
        }
    }
}

/// Shard that is being filled.
#[derive(Debug)]
struct OpenShard {
    upload: ReplicatedUpload,
    links: Vec<Cid>,
    bytes: u64,
}

/// Shard whose blocks are stored.
#[derive(Debug)]
struct StoredShard {
    cid: Cid,
    bytes: u64,
    allocations: Option<Vec<PeerId>>,
    /// Number of copies that the response waits for.
    copies: usize,
    /// Committed pin, once the shard has one.
    pin: Option<Pin>,
}

impl Cluster {
    /// Starts a sharded upload. The peers of a shard are selected when the shard begins.
    pub(super) async fn start_sharded_upload(
        &self,
        params: AddParams,
        existing: Existing,
    ) -> Result<ShardedUpload, ClusterError> {
        self.check_not_fenced()?;
        let shard_bytes = match params.options.shard_size {
            0 => SHARD_BYTES,
            bytes => bytes,
        };
        let claims = (!params.no_pin && self.has_claims().await?).then(|| UploadClaims {
            cluster: self.clone(),
            number: rand::random(),
            parts: BTreeSet::new(),
            renewed_at: Instant::now(),
        });
        Ok(ShardedUpload {
            existing,
            claims,
            cluster: self.clone(),
            size: UploadSize::new(&params.options)?,
            params,
            shard_bytes,
            current: None,
            stored_shards: Vec::new(),
            known_blocks: BTreeSet::new(),
            allocations: Vec::new(),
            outputs: Vec::new(),
            cluster_dag: None,
            single_copy: None,
        })
    }
}

/// Reads the CIDs of the shards from their list.
pub(crate) async fn read_shard_list(
    ipfs: &SharedIpfs,
    list: Cid,
    limit: Duration,
) -> Result<Vec<Cid>, String> {
    let failed = |cause: String| format!("failed to read shard list {list}: {cause}");
    let source = ipfs.block_source();
    let block = timeout(limit, source.get(&list)).await;
    let block = block.map_err(|_| failed("no peer has sent the block in time".into()))?;
    let block = block.map_err(|e| failed(e.to_string()))?;
    links(&list, &block).map_err(|e| failed(e.to_string()))
}

fn invalid_cluster_dag() -> ClusterError {
    ClusterError::invalid("failed to compute the CID of a shard")
}

#[async_trait]
impl UploadSession for ShardedUpload {
    /// Returns the peers of the current shard.
    fn allocations(&self) -> Vec<PeerId> {
        self.allocations.clone()
    }

    fn take_shard_outputs(&mut self) -> Vec<AddedOutput> {
        std::mem::take(&mut self.outputs)
    }

    /// Adds blocks to shards. Waits while the queues of their peers are full.
    async fn put_blocks(&mut self, blocks: Vec<Block>) -> Result<(), ClusterError> {
        self.size.add(&blocks)?;
        if let Some(claims) = &mut self.claims {
            Box::pin(claims.renew_if_due()).await?;
        }
        let mut batch = Vec::new();
        for block in blocks {
            let key: Box<[u8]> = block.cid.0.hash().to_bytes().into();
            if self.known_blocks.contains(&key) {
                continue;
            }
            if self.known_blocks.len() < DAG_SEEN_MAX {
                self.known_blocks.insert(key);
            }
            let bytes = block.data.len() as u64;
            if !self.has_capacity(bytes) {
                self.send(std::mem::take(&mut batch)).await?;
                self.close_shard().await?;
            }
            let shard = self.open_shard(bytes).await?;
            shard.links.push(block.cid);
            shard.bytes += bytes;
            batch.push(block);
        }
        self.send(batch).await
    }

    /// Completes the last shard and stores the block that lists the shards.
    async fn end_of_blocks(&mut self) -> Result<(), ClusterError> {
        self.close_shard().await?;
        let shards: Vec<Cid> = self.stored_shards.iter().map(|shard| shard.cid).collect();
        let list: Block = ipld::cluster_dag_node(&shards).ok_or_else(invalid_cluster_dag)?;
        let cid = list.cid;
        // The other peers fetch this block, because its pin is on every peer.
        let upload = self.cluster.ipfs().begin_upload();
        let uploads = self.cluster.uploads();
        uploads.store_blocks(&*upload, vec![list]).await?;
        upload.complete();
        self.cluster_dag = Some(cid);
        self.outputs.push(AddedOutput {
            name: format!("{}-clusterDAG", self.params.options.name),
            cid: Some(cid),
            bytes: 0,
            size: self.stored_shards.iter().map(|shard| shard.bytes).sum(),
            ..AddedOutput::default()
        });
        Ok(())
    }

    async fn finish(
        self: Box<Self>,
        roots: Vec<UploadRoot>,
    ) -> Result<Option<Commit>, ClusterError> {
        Ok(self.complete(roots).await?.commit)
    }

    /// Pins the root with its parts. After an error, unpins them again.
    async fn complete(
        mut self: Box<Self>,
        roots: Vec<UploadRoot>,
    ) -> Result<Uploaded, ClusterError> {
        // The pin of a root refers to all shards.
        let [UploadRoot { cid: root, .. }] = roots[..] else {
            let text = "a sharded upload needs exactly one root";
            return Err(ClusterError::invalid(text));
        };
        if self.cluster_dag.is_none() {
            Box::pin(self.end_of_blocks()).await?;
        }
        let Some(list) = self.cluster_dag.filter(|_| !self.params.no_pin) else {
            return Ok(Uploaded {
                single_copy: self.single_copy,
                ..Uploaded::default()
            });
        };
        let is_new = matches!(
            self.cluster.allocation(root).await,
            Err(ClusterError::NotPinned)
        );
        let pinned = Box::pin(self.pin_all(root, list)).await;
        if let (Err(error), true) = (&pinned, is_new && self.claims.is_none()) {
            tracing::warn!(%root, %error, "failed to pin all shards, unpinning root");
            if let Err(error) = Box::pin(self.cluster.unpin(root)).await {
                let hint = "unpin the root to remove its shards";
                tracing::warn!(%root, %error, hint, "failed to unpin incomplete upload");
            }
        }
        pinned
    }
}

impl ShardedUpload {
    /// Returns whether a block of this size fits into the current shard.
    fn has_capacity(&self, bytes: u64) -> bool {
        self.current.as_ref().is_none_or(|shard| {
            shard.bytes.saturating_add(bytes) < self.shard_bytes
                && shard.links.len() < SHARD_LINKS_MAX
        })
    }

    async fn send(&mut self, blocks: Vec<Block>) -> Result<(), ClusterError> {
        match &mut self.current {
            Some(shard) if !blocks.is_empty() => shard.upload.put_blocks(blocks).await,
            _ => Ok(()),
        }
    }

    async fn open_shard(&mut self, bytes: u64) -> Result<&mut OpenShard, ClusterError> {
        if self.current.is_none() {
            if bytes >= self.shard_bytes {
                return Err(ClusterError::invalid(
                    "block doesn't fit in empty shard: shard size too small?",
                ));
            }
            if self.stored_shards.len() >= SHARD_LINKS_MAX {
                return Err(ClusterError::invalid(format!(
                    "content needs more than {SHARD_LINKS_MAX} shards of {} bytes; increase shard-size",
                    self.shard_bytes
                )));
            }
            let params = self.params.clone();
            let upload = self
                .cluster
                .start_replicated_upload(params, self.shard_bytes);
            let upload = upload.await?;
            self.allocations = upload.allocations();
            self.current = Some(OpenShard {
                upload,
                links: Vec::new(),
                bytes: 0,
            });
        }
        let missing = || ClusterError::invalid("no shard is open");
        self.current.as_mut().ok_or_else(missing)
    }

    /// Uploads the block that lists the shard, and waits until all peers have stored the shard.
    async fn close_shard(&mut self) -> Result<(), ClusterError> {
        let Some(mut shard) = self.current.take() else {
            return Ok(());
        };
        let node = ipld::cluster_dag_node(&shard.links).ok_or_else(invalid_cluster_dag)?;
        let cid = node.cid;
        shard.upload.put_blocks(vec![node]).await?;
        shard.upload.finish_blocks(cid).await?;
        let ended = shard.upload.end_without_pin().await;
        self.single_copy = self.single_copy.take().or(ended.single_copy);
        self.outputs.push(AddedOutput {
            name: format!("shard-{}", self.stored_shards.len()),
            cid: Some(cid),
            bytes: 0,
            size: shard.bytes,
            allocations: self.allocations.clone(),
            ..AddedOutput::default()
        });
        self.stored_shards.push(StoredShard {
            cid,
            bytes: shard.bytes,
            allocations: shard.upload.holders(),
            copies: shard.upload.copies,
            pin: None,
        });
        if self.claims.is_some() {
            Box::pin(self.pin_shard(self.stored_shards.len() - 1)).await?;
        }
        Ok(())
    }

    /// Commits the pin of a shard.
    async fn pin_shard(&mut self, n: usize) -> Result<Commit, ClusterError> {
        let shard = &self.stored_shards[n];
        let mut spec = self.cluster.pin_spec(shard.cid, &self.params.options)?;
        spec.pin_type = PinType::Shard;
        (spec.shard_size, spec.size) = (shard.bytes, shard.bytes);
        spec.name = format!("{}-shard-{n}", spec.name);
        spec.related_cid = self.stored_shards[..n].last().map(|before| before.cid);
        let (pin, commit) = self.pin_part(spec, shard.allocations.clone()).await?;
        self.stored_shards[n].pin = Some(pin);
        Ok(commit)
    }

    async fn pin_part(
        &mut self,
        spec: PinSpec,
        holders: Option<Vec<PeerId>>,
    ) -> Result<(Pin, Commit), ClusterError> {
        let owner = self.claims.as_mut().map(|claims| {
            claims.parts.insert(spec.cid);
            Owner::Upload(claims.number)
        });
        self.cluster.pin_upload(owner, spec, holders).await
    }

    async fn pin_all(&mut self, root: Cid, list: Cid) -> Result<Uploaded, ClusterError> {
        let mut meta = self.cluster.pin_spec(root, &self.params.options)?;
        meta.pin_type = PinType::Meta;
        meta.related_cid = Some(list);
        check_request(&meta, self.cluster.monitor())?;
        if self.claims.is_none() {
            self.pin_part(meta.clone(), None).await?;
        }

        let mut dag = self.cluster.pin_spec(list, &self.params.options)?;
        dag.pin_type = PinType::ClusterDag;
        dag.mode = PinMode::Direct;
        dag.replication = Replication::Everywhere;
        dag.name.push_str("-clusterDAG");
        dag.related_cid = Some(root);
        let (dag_pin, mut last) = self.pin_part(dag, None).await?;
        for n in 0..self.stored_shards.len() {
            if self.stored_shards[n].pin.is_none() {
                last = self.pin_shard(n).await?;
            }
        }
        let single_copy = self.wait_for_parts(&dag_pin).await?;

        if let Some(claims) = &mut self.claims {
            meta.apply_placement()?;
            let root = Claimant::ShardedRoot {
                upload: claims.number,
                parts: claims.parts.len() as u64,
            };
            let finish = self
                .cluster
                .request_for(PinIntent::new(root, meta, self.existing))
                .await?;
            last.index = self.cluster.write(finish).await?.index;
            claims.parts.clear();
        }
        Ok(Uploaded {
            commit: Some(last),
            single_copy,
            warning: None,
        })
    }

    /// Waits until the peers have pinned the shards and their list.
    async fn wait_for_parts(&self, list: &Pin) -> Result<Option<SingleCopy>, ClusterError> {
        let shards = self.stored_shards.iter();
        let mut pins = Vec::from_iter(shards.filter_map(|s| Some((s.pin.clone()?, s.copies))));
        let copies = pins.iter().map(|(_, copies)| *copies).max();
        pins.push((list.clone(), copies.unwrap_or(1)));
        // The repair may have moved the first shards of a long upload.
        let cids = Vec::from_iter(pins.iter().map(|(pin, _)| pin.spec.cid));
        let current = self
            .cluster
            .read_state(move |state| query::pins_by_cid(state, &cids));
        for ((pin, _), now) in pins.iter_mut().zip(current.await?) {
            if let Some(now) = now.filter(|now| now.rev > pin.rev) {
                *pin = now;
            }
        }
        let check = &CopyCheck::new(&self.cluster);
        let checks = (0..pins.len()).map(|n| check.wait(&pins[n].0, &[], pins[n].1).boxed());
        let checked = run_in_order(checks, OnError::Stop).await.into_iter();
        let single_copies: Vec<_> = checked.collect::<Result<_, _>>()?;
        for (pin, _) in &pins {
            self.cluster.protect_upload(pin).await?;
        }
        Ok(single_copies.into_iter().flatten().next())
    }
}
