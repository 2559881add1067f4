//! Sharded content whose root has no claims on its parts.
//!
//! Earlier versions and their backups pin the parts for the operator. The leader first gives every root
//! its claims. Only then does it end those of the operator, because two roots can share a shard.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_protocol::{
    api::hint::Reason,
    claim::{ClaimCommand, Owner},
    command::{Command, LEVEL_CLAIMS},
    id::{Cid, PinSeq, Rev},
    limits::{ADOPTED_PARTS_MAX, LIST_PAGE_PINS_MAX},
    pin::{Pin, PinType},
    rpc::WriteError,
    state::{
        StateHeader, StateRead,
        query::{self, UnpinPlan},
    },
};
use tokio::time::{Instant, sleep};

use super::Leader;
use crate::cluster::add::sharded::read_shard_list;

/// Maximum number of shards that the leader unpins concurrently.
const CONCURRENT_UNPINS_MAX: usize = 64;
/// Time without new parts after which the leader starts to add claims.
const QUIET_TIME: Duration = Duration::from_secs(1);
/// Pause after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Time within which the IPFS node has to return a list of shards.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which an unpin checks whether all roots have their claims.
const WAIT_INTERVAL: Duration = Duration::from_millis(100);

/// Adds the missing claims while this peer leads. Never returns.
pub async fn run(leader: Leader) {
    let mut before = None;
    loop {
        sleep(QUIET_TIME).await;
        if !leader.is_leader() {
            continue;
        }
        let due = leader
            .header()
            .await
            .ok()
            .and_then(|header| header.adoption);
        if let Some(rev) = std::mem::replace(&mut before, due).filter(|rev| Some(*rev) == due)
            && let Err(error) = leader.adopt_all(rev).await
        {
            let hint = "start the peers that are down; if the list is lost, unpin its root";
            tracing::warn!(%error, hint, "failed to add claims of sharded content");
            sleep(RETRY_INTERVAL).await;
        }
    }
}

impl Leader {
    async fn header(&self) -> Result<StateHeader, WriteError> {
        self.read_state(|state| StateHeader::load(state)).await
    }

    async fn adopt_all(&self, rev: Rev) -> Result<(), WriteError> {
        let (mut roots, mut next) = (Vec::new(), Some(PinSeq(0)));
        while let Some(from) = next {
            let is_root = |pin: &Pin| pin.spec.pin_type == PinType::Meta;
            let read =
                move |state: &dyn StateRead| query::pins(state, from, LIST_PAGE_PINS_MAX, &is_root);
            let page = self.read_state(read).await?;
            let found = page.items.iter();
            roots.extend(found.filter_map(|pin| Some((pin.spec.cid, pin.spec.related_cid?))));
            next = page.next;
        }
        for complete_at in [None, Some(rev)] {
            let mut result = Ok(());
            for (root, list) in &roots {
                match self.shards_in(*list, LIST_TIMEOUT).await {
                    Ok(shards) => self.adopt(*root, *list, shards, complete_at).await?,
                    // A backup with claims can bring a root whose list no peer has yet.
                    Err(_) if self.has_parts(*root, *list).await? => {}
                    Err(cause) => result = Err(WriteError::invalid(format!("{root}: {cause}"))),
                }
            }
            result?;
        }
        let finish = Command::Claim(ClaimCommand::FinishAdoption(rev));
        self.propose_internal(finish).await.map(drop)
    }

    /// Returns whether a root has the claim on its list, which is the last one that it gets.
    async fn has_parts(&self, root: Cid, list: Cid) -> Result<bool, WriteError> {
        let claim = self.read_state(move |state| query::claim(state, &list, &Owner::Root(root)));
        Ok(claim.await?.is_some())
    }

    async fn adopt(
        &self,
        root: Cid,
        list: Cid,
        mut parts: Vec<Cid>,
        complete_at: Option<Rev>,
    ) -> Result<(), WriteError> {
        parts.push(list);
        for parts in parts.chunks(ADOPTED_PARTS_MAX).map(<[Cid]>::to_vec) {
            let adopt = ClaimCommand::AdoptParts {
                root,
                list,
                parts,
                complete_at,
            };
            self.propose_internal(Command::Claim(adopt)).await?;
        }
        Ok(())
    }

    /// Returns the shards in a list, or none if the list has no pin.
    async fn shards_in(&self, list: Cid, limit: Duration) -> Result<Vec<Cid>, WriteError> {
        let pin = self.read_state(move |state| query::pin_by_cid(state, &list));
        if pin.await?.is_none() {
            return Ok(Vec::new());
        }
        read_shard_list(&self.0.ipfs, list, limit)
            .await
            .map_err(WriteError::invalid)
    }

    /// Refuses the unpin of a shard or a list that a root may need.
    pub(super) async fn check_part_unpin(&self, part: &Pin, noun: &str) -> Result<(), WriteError> {
        let cid = part.spec.cid;
        let plan = self.read_state(move |state| query::unpin_plan(state, &cid));
        let (plan, header) = (plan.await?, self.header().await?);
        let is_known = header.feature_level >= LEVEL_CLAIMS && header.adoption.is_none();
        // Clients of Go IPFS Cluster know this text.
        let message = format!("cannot unpin a {noun} directly. Unpin content root CID instead");
        match plan {
            UnpinPlan::Refused(keeper) => {
                let hint = format!("it is {}; {}", keeper.role, keeper.ending);
                Err(WriteError::Invalid(Reason::new(message, hint)))
            }
            _ if is_known => Ok(()),
            _ => Err(WriteError::invalid(message)),
        }
    }

    /// Makes sure that the parts of a root end with it, and only those that no other root needs.
    pub(super) async fn prepare_root_unpin(
        &self,
        list: Cid,
        deadline: Instant,
    ) -> Result<(), WriteError> {
        let half = deadline.saturating_duration_since(Instant::now()) / 2;
        if !self.has_level(LEVEL_CLAIMS, deadline).await? {
            return self.unpin_shards(list, 2 * half).await;
        }
        let wait_until = Instant::now() + half;
        // Without its list, this root prevents the end of the adoption. Its shards stay pinned.
        if self.header().await?.adoption.is_some() && self.shards_in(list, half).await.is_err() {
            return Ok(());
        }
        while self.header().await?.adoption.is_some() {
            if Instant::now() >= wait_until {
                return Err(WriteError::Invalid(Reason::new(
                    "cannot unpin sharded content yet: the leader still finds out which shards the \
                     uploads share",
                    "retry in a minute; the log of the leader names lists of shards that are missing",
                )));
            }
            sleep(WAIT_INTERVAL).await;
        }
        Ok(())
    }

    /// Unpins the shards, then their list. After a failure, the root remains for another attempt.
    async fn unpin_shards(&self, list: Cid, limit: Duration) -> Result<(), WriteError> {
        let shards = self
            .shards_in(list, limit)
            .await
            .map_err(|error| match error {
                WriteError::Invalid(cause) => WriteError::invalid(format!(
                    "{cause}; start a peer that stores the list, then unpin again"
                )),
                error => error,
            })?;
        stream::iter(shards)
            .map(|cid| self.unpin_if_type(cid, PinType::Shard))
            .buffer_unordered(CONCURRENT_UNPINS_MAX)
            .try_collect::<()>()
            .await?;
        self.unpin_if_type(list, PinType::ClusterDag).await
    }

    /// Removes a pin if it still has this type.
    async fn unpin_if_type(&self, cid: Cid, pin_type: PinType) -> Result<(), WriteError> {
        let pin = self.read_state(move |state| query::pin_by_cid(state, &cid));
        if pin.await?.is_none_or(|pin| pin.spec.pin_type != pin_type) {
            return Ok(());
        }
        match self.propose_internal(Command::Unpin { cid }).await {
            Ok(_) | Err(WriteError::NotPinned) => Ok(()),
            Err(e) => Err(e),
        }
    }
}
