//! Brings content and roots to the holders of a tree of mutable files.

use std::{collections::BTreeSet, mem::take, time::Duration};

use futures::future::join_all;
use ipfs_cluster_protocol::{
    api::add::AddParams,
    claim::{Owner, TEMPORARY_CLAIM_MS},
    content::{Block, edit::Entry},
    id::{Cid, PeerId},
    pin::{Holders, Pin, PinType},
    state::query,
    tree::TreeCommand,
};
use tokio::time::timeout;

use super::{
    Purpose, UploadSession,
    base::Nearby,
    copies::{CopyCheck, is_selected},
};
use crate::cluster::{Cluster, ClusterError};

/// Time after which a temporary claim is renewed.
const RENEWAL_MS: u64 = TEMPORARY_CLAIM_MS / 4;
/// Maximum number of claims for one link.
const CLAIMS_MAX: usize = 8;
/// Time for which an edit waits for the second pin. A holder with known damage hashes the whole tree.
const SECOND_PIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Next root of a tree, which at least one holder that stays has pinned.
#[derive(Debug)]
pub(in crate::cluster) struct NextRoot {
    pub(in crate::cluster) pin: Pin,
    pub(in crate::cluster) pinned: Vec<PeerId>,
    pub(in crate::cluster) copies: Copies,
}

/// Weakest of the copies of the new blocks that an upload would wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::cluster) enum Copies {
    /// A holder has not received the blocks.
    Missing,
    /// Likewise, but one copy meets the minimum of the tree.
    Single,
    /// A collection can take the blocks. Kubo protects only what it has pinned.
    Unprotected,
    Protected,
    Pinned,
}

impl Cluster {
    pub(super) async fn current_pin(&self, cid: Cid) -> Result<Pin, ClusterError> {
        let pin = self.read_state(move |state| query::pin_by_cid(state, &cid));
        let removed =
            || ClusterError::unavailable(format!("{cid} was unpinned before it was stored"));
        pin.await?.ok_or_else(removed)
    }

    pub(in crate::cluster) async fn draining_members(
        &self,
    ) -> Result<BTreeSet<PeerId>, ClusterError> {
        let members = self.members().await?.into_iter();
        Ok(members
            .filter(|member| member.is_draining())
            .map(|member| member.peer)
            .collect())
    }

    /// Gives content a temporary claim of a tree, on its holders. Returns whether it had none.
    pub(in crate::cluster) async fn claim_for_tree(
        &self,
        key: &str,
        cid: Cid,
    ) -> Result<bool, ClusterError> {
        let owner = Owner::Deployment(key.to_owned());
        self.wait_for_latest_writes().await?;
        let known = self.read_state(move |state| {
            Ok((
                query::pin_by_cid(state, &cid)?,
                query::claim(state, &cid, &owner)?,
            ))
        });
        let (pin, claim) = known.await?;
        let lasts = self.now().plus_ms(TEMPORARY_CLAIM_MS - RENEWAL_MS);
        let is_claimed = claim
            .as_ref()
            .is_some_and(|c| c.spec.expire_at > Some(lasts));
        // The shards of a root are in the cluster already.
        if is_claimed
            || pin
                .as_ref()
                .is_some_and(|pin| pin.spec.pin_type == PinType::Meta)
        {
            return Ok(false);
        }
        let (purpose, mut params) = (Purpose::Files(key.to_owned()), AddParams::default());
        let nearby = Nearby::of(self.find_base(Some(key), "").await?, 0);
        let owner = self
            .prepare_version(&purpose, &mut params, nearby.base.as_deref())
            .await?;
        let (spec, mut holders) = (self.pin_spec(cid, &params.options)?, None);
        // Further holders would make the repair move an existing pin.
        if pin.is_none() && matches!(spec.holders(), Holders::Allocated { .. }) {
            holders = Some(self.select_near(&spec, &nearby, true, 0).await?);
        }
        let (_, commit) = self.pin_upload(owner, spec, holders).await?;
        self.wait_for_events(commit.index).await;
        Ok(claim.is_none())
    }

    /// Waits until the content of [`Self::claim_for_tree`] is as durable as an upload.
    pub(in crate::cluster) async fn wait_for_claimed(
        &self,
        key: &str,
        cid: Cid,
    ) -> Result<(), ClusterError> {
        let attempt = async || {
            let pin = self.current_pin(cid).await?;
            let copies = self.awaited_copies(&pin.spec).await;
            // The holders reply sooner than the status tables, which also cover a long search.
            if CopyCheck::new(self).wait(&pin, &[], copies).await.is_err() {
                self.wait_for_fetch(
                    cid,
                    &|_| (),
                    "add the content, or pin it with an origin first",
                )
                .await?;
            }
            Ok::<_, ClusterError>(())
        };
        let mut stored = Box::pin(async {
            for _ in 1..CLAIMS_MAX {
                // Links of the same content share the claim, and the first one to finish ends it.
                match attempt().await {
                    Err(_) if self.current_pin(cid).await.is_err() => {
                        self.claim_for_tree(key, cid).await?
                    }
                    result => return result,
                };
            }
            attempt().await
        });
        loop {
            match timeout(Duration::from_millis(RENEWAL_MS), &mut stored).await {
                Ok(result) => return result,
                Err(_) => self.claim_for_tree(key, cid).await?,
            };
        }
    }

    /// Sends the new blocks of a root to the holders, and lets them pin it. A lagging or draining holder only has to sync these blocks.
    pub(in crate::cluster) async fn pin_next_root(
        &self,
        key: &str,
        (root, base): (Entry, Option<(Cid, u64)>),
        (blocks, needs_room): (Vec<Block>, bool),
        is_lagging: &(dyn Fn(&PeerId) -> bool + Sync),
    ) -> Result<NextRoot, ClusterError> {
        let (purpose, mut params) = (Purpose::Files(key.to_owned()), AddParams::default());
        let mut nearby = Nearby::of(self.find_base(Some(key), "").await?, root.size);
        nearby.fits_anywhere = !needs_room;
        let owner = self
            .prepare_version(&purpose, &mut params, nearby.base.as_deref())
            .await?;
        let mut upload = self
            .open_upload((purpose, owner), params, root.size, nearby)
            .await?;
        if !blocks.is_empty() {
            upload.put_blocks(blocks).await?;
        }
        upload.finish_blocks(root.cid).await?;
        let mut spec = Box::new(self.pin_spec(root.cid, &upload.params.options)?);
        spec.size = root.size;
        let prepare = TreeCommand::Prepare {
            spec,
            allocations: upload.allocations.clone(),
            base,
        };
        self.propose_for_tree(key, prepare).await?;
        let pin = self.current_pin(root.cid).await?;
        let mut stored = take(upload.stored.get_mut());
        stored.retain(|copy| is_selected(&pin, &copy.peer));
        let (copies, mut check) = (upload.copies, CopyCheck::new(self));
        check.ignored = self.draining_members().await?;
        check.further_timeout = Some(SECOND_PIN_TIMEOUT).filter(|_| stored.len() >= copies);
        let synced = BTreeSet::from_iter(stored.iter().map(|copy| copy.peer.clone()));
        let is_awaited = |peer: &PeerId| !(synced.contains(peer) && is_lagging(peer));
        let pinned = check.holders(&pin, &[], copies, &is_awaited).await?;
        let is_settled = pinned.len() >= copies;
        // A holder that has not pinned the root keeps the new blocks like an upload without a pin.
        let ends = stored.into_iter().map(|copy| {
            let is_pinned = is_settled || pinned.is_empty() || pinned.contains(&copy.peer);
            copy.end(self, is_pinned)
        });
        let protecting = BTreeSet::from_iter(join_all(ends).await.into_iter().flatten());
        if pinned.is_empty() {
            return Err(ClusterError::unavailable(
                "no holder of the files has pinned the change; run `ipfs-cluster-ctl overview`",
            ));
        }
        let are_enough = |others: &BTreeSet<PeerId>| {
            others.len() + pinned.iter().filter(|peer| !others.contains(peer)).count() >= copies
        };
        let copies = match (is_settled, are_enough(&protecting), are_enough(&synced)) {
            (true, ..) => Copies::Pinned,
            (_, true, _) => Copies::Protected,
            (.., true) => Copies::Unprotected,
            _ if self.needs_second_copy(&pin.spec).await? => Copies::Missing,
            _ => Copies::Single,
        };
        Ok(NextRoot {
            pin,
            pinned,
            copies,
        })
    }
}
