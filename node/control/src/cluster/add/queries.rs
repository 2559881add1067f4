//! Replies to the queries of an upload about the blocks on this peer.
//!
//! **Invariant:** a block counts as present only if the upload has brought or hashed it, or if it is in
//! a held base without known damage. Within limits, no reply tells about other blocks than these.

use std::{sync::atomic::Ordering, time::Duration};

use async_trait::async_trait;
use ipfs_cluster_ipfs::{
    IpfsError, Upload,
    integrity::BlockState,
    uploaded::{BlockSet, added_bytes},
};
use ipfs_cluster_protocol::{
    api::upload::{LEASED_BLOCKS_MAX, TOO_MANY_BLOCKS, UploadEnd},
    content::{Block, hash::check_supported},
    id::Cid,
    mutation::{Mutation, is_injected},
    state::query,
};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};

use crate::{
    cluster::Cluster,
    tracker::{Base, BaseState},
};

/// Time for which a check waits until this peer has pinned a base that has just arrived.
const BASE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of blocks in one read.
const READ_BLOCKS_MAX: usize = 256;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum BlockQuery {
    /// The client builds the DAG, so the peer has to remember the blocks.
    Begin {
        base: Option<Cid>,
        is_limited: bool,
    },
    Missing(Vec<Cid>),
    /// Without `Begin`, this only compares the DAG with a base.
    Check(Box<UploadEnd>, Option<Cid>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum BlockReply {
    Ready,
    /// Positions in the query.
    Missing(Vec<usize>),
    /// The peer has the DAG, and its base lacks at most these bytes.
    Whole(u64),
    /// A block is missing, or has another size than its link states.
    Lacks(Cid),
    NoBase,
    DamagedBase,
    /// A garbage collection may have removed new blocks. Comes only once, so that a long one does not use up the attempts of the client.
    Collected,
    /// Has the encoding of `BlockAck::Failed`.
    Failed(String),
}

#[derive(Debug, Default)]
struct Arrived {
    blocks: BlockSet,
    /// Part of the blocks in the counter of the peer.
    counted: usize,
    is_limited: bool,
    /// Result of [`LocalUpload::collected`] at the start or the last check, until one has reported a change.
    collected: Option<u64>,
    /// Base until the first query within limits, and then its blocks.
    unread_base: Option<Cid>,
    of_base: BlockSet,
}

impl Arrived {
    /// Corrects the reply to a check, which trusts the list of the blocks.
    fn after_collections(&mut self, reply: BlockReply, collected: u64) -> BlockReply {
        match (&reply, self.collected) {
            // The base keeps all blocks of a DAG that adds nothing.
            (BlockReply::Whole(0), _) | (_, None) => {}
            (BlockReply::Whole(_), Some(before)) if before != collected => {
                self.collected = None;
                return BlockReply::Collected;
            }
            // After a refusal, the client offers all blocks anyway.
            _ => self.collected = Some(collected),
        }
        reply
    }
}

/// Upload to the IPFS node of this peer.
#[derive(Debug)]
pub(super) struct LocalUpload {
    upload: Box<dyn Upload>,
    memory: Memory,
}

#[derive(Debug)]
struct Memory {
    cluster: Cluster,
    arrived: Mutex<Option<Arrived>>,
}

impl Memory {
    fn count(&self, arrived: &mut Arrived) -> Result<(), IpfsError> {
        let new =
            (arrived.blocks.count() + arrived.of_base.count()).saturating_sub(arrived.counted);
        arrived.counted += new;
        let all = self
            .cluster
            .uploads()
            .remembered
            .fetch_add(new, Ordering::Relaxed)
            + new;
        check_budget(all, arrived.is_limited)
    }
}

/// Checks the number of blocks that all uploads remember. Tenants leave one half to the operator.
fn check_budget(blocks: usize, is_limited: bool) -> Result<(), IpfsError> {
    match blocks <= LEASED_BLOCKS_MAX >> u8::from(is_limited) {
        true => Ok(()),
        false => Err(IpfsError::rejected(TOO_MANY_BLOCKS)),
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        let counted = self
            .arrived
            .get_mut()
            .as_ref()
            .map_or(0, |arrived| arrived.counted);
        self.cluster
            .uploads()
            .remembered
            .fetch_sub(counted, Ordering::Relaxed);
    }
}

#[async_trait]
impl Upload for LocalUpload {
    async fn put(&self, blocks: Vec<Block>) -> Result<(), IpfsError> {
        // A failed write ends the upload.
        if let Some(arrived) = &mut *self.memory.arrived.lock().await {
            blocks
                .iter()
                .for_each(|block| arrived.blocks.insert(&block.cid, &block.data));
            self.memory.count(arrived)?;
        }
        self.upload.put(blocks).await
    }

    fn complete(self: Box<Self>) {
        self.upload.complete();
    }

    fn protects_blocks(&self) -> bool {
        self.upload.protects_blocks()
    }
}

impl LocalUpload {
    pub(super) fn begin(cluster: &Cluster) -> Box<Self> {
        Box::new(Self {
            upload: cluster.ipfs().begin_upload(),
            memory: Memory {
                cluster: cluster.clone(),
                arrived: Mutex::default(),
            },
        })
    }

    pub(super) async fn reply(&self, query: BlockQuery) -> Result<BlockReply, String> {
        let reply = match (query, &mut *self.memory.arrived.lock().await) {
            (BlockQuery::Begin { base, is_limited }, arrived @ None) => {
                *arrived = Some(Arrived {
                    is_limited,
                    collected: Some(self.collected()),
                    unread_base: base,
                    ..Arrived::default()
                });
                Ok(BlockReply::Ready)
            }
            (BlockQuery::Missing(cids), Some(arrived)) => {
                Box::pin(self.find_missing(&cids, arrived))
                    .await
                    .map(BlockReply::Missing)
            }
            (BlockQuery::Check(end, base), arrived) => {
                let blocks = arrived.as_ref().map(|arrived| &arrived.blocks);
                let reply = Box::pin(self.check(&end, base, blocks)).await;
                reply.map(|reply| match arrived {
                    Some(arrived) => arrived.after_collections(reply, self.collected()),
                    None => reply,
                })
            }
            _ => Err(IpfsError::rejected("unexpected query")),
        };
        reply.map_err(|error| error.to_string())
    }

    /// Returns a number that grows when a collection may have removed a block of the upload.
    fn collected(&self) -> u64 {
        let counter = &self.memory.cluster.uploads().collected;
        match self.protects_blocks() {
            true => 0,
            false => counter.load(Ordering::Relaxed),
        }
    }

    async fn find_missing(
        &self,
        cids: &[Cid],
        arrived: &mut Arrived,
    ) -> Result<Vec<usize>, IpfsError> {
        let store = self.memory.cluster.ipfs().stored_blocks();
        if arrived.is_limited
            && !cids.is_empty()
            && let Some(base) = arrived.unread_base.take()
        {
            arrived.of_base = BlockSet::of_dag(&*store, base).await?;
        }
        let is_visible = |cid: &Cid| {
            !arrived.is_limited || arrived.blocks.contains(cid) || arrived.of_base.contains(cid)
        };
        let visible = Vec::from_iter(
            cids.iter()
                .copied()
                .filter(|cid| is_visible(cid) && check_supported(cid).is_ok()),
        );
        self.upload.keep(&visible).await?;
        let mut unread = &visible[..];
        while !unread.is_empty() {
            let states = store
                .read(&unread[..unread.len().min(READ_BLOCKS_MAX)])
                .await?;
            for (cid, state) in unread.iter().zip(&states) {
                match state {
                    BlockState::Whole(data) => arrived.blocks.insert(cid, data),
                    _ => arrived.blocks.remove(cid),
                }
            }
            unread = unread.get(states.len().max(1)..).unwrap_or_default();
        }
        self.memory.count(arrived)?;
        Ok((0..cids.len())
            .filter(|at| !arrived.blocks.contains(&cids[*at]))
            .collect())
    }

    async fn check(
        &self,
        end: &UploadEnd,
        base: Option<Cid>,
        arrived: Option<&BlockSet>,
    ) -> Result<BlockReply, IpfsError> {
        let (store, root) = (
            self.memory.cluster.ipfs().stored_blocks(),
            (end.root, end.size),
        );
        let trusted = base.filter(|_| end.uses_base);
        if let Some(base) = trusted
            && !is_injected(Mutation::BaseUnchecked)
            && let Some(refusal) = self.memory.cluster.fault_of_base(base).await
        {
            return Ok(refusal);
        }
        let mut added = added_bytes(&*store, root, trusted, arrived).await?;
        if added.is_ok() && trusted != base {
            added = Ok(added_bytes(&*store, root, base, None)
                .await?
                .unwrap_or(end.size));
        }
        Ok(added.map_or_else(BlockReply::Lacks, BlockReply::Whole))
    }
}

impl Cluster {
    /// Returns why an upload cannot rely on the copy of a base on this peer.
    async fn fault_of_base(&self, base: Cid) -> Option<BlockReply> {
        let pin = self
            .read_state(move |state| query::pin_by_cid(state, &base))
            .await;
        let Some(pin) = pin
            .ok()
            .flatten()
            .filter(|pin| pin.is_held_by(&self.0.local_peer))
        else {
            return Some(BlockReply::NoBase);
        };
        let deadline = Instant::now() + BASE_TIMEOUT;
        loop {
            let state = Base::Pin(&pin).state(&self.0.tables, self.ledger(), &**self.ipfs());
            match state.await {
                BaseState::Whole => return None,
                BaseState::Damaged => return Some(BlockReply::DamagedBase),
                _ if Instant::now() >= deadline => return Some(BlockReply::NoBase),
                _ => sleep(BASE_TIMEOUT / 200).await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn collection_costs_one_further_offer() {
        use BlockReply::{Collected, NoBase, Whole};
        let mut arrived = Arrived {
            collected: Some(0),
            ..Arrived::default()
        };
        for (checked, collected, reply) in [
            (NoBase, 1, NoBase),
            (Whole(9), 1, Whole(9)),
            (Whole(0), 2, Whole(0)),
            (Whole(9), 2, Collected),
            (Whole(9), 3, Whole(9)),
        ] {
            assert_eq!(arrived.after_collections(checked, collected), reply);
        }
    }

    #[test]
    fn tenants_leave_blocks_to_the_operator() {
        for (blocks, is_limited) in [(12_000_000, true), (24_000_000, false)] {
            assert_eq!(check_budget(blocks, is_limited), Ok(()));
            // Clients send everything in one request after this text.
            assert!(
                check_budget(blocks + 1, is_limited)
                    .unwrap_err()
                    .to_string()
                    .contains(TOO_MANY_BLOCKS)
            );
        }
    }
}
