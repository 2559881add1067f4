//! Explains sharded content by its worst part.

use ipfs_cluster_protocol::{
    api::{
        explain::{PinCause, PinExplanation},
        overview::ReplicaClass,
        status::TrackerStatus,
    },
    id::Cid,
    state::{StateRead, query},
};

use crate::{
    causes::{CHECK_COPIES, Finding, PinKind, UNASSIGNED_DAMAGE, restore_content, with_doubt},
    cluster::{
        Cluster, ClusterError,
        pins::parts::{PartState, list_of_parts},
    },
};

/// Maximum number of claims in an explanation.
const CLAIMS_MAX: usize = 10;

impl Cluster {
    /// Explains why a CID is not replicated. Does not need a quorum.
    pub async fn explain(&self, cid: Cid) -> Result<PinExplanation, ClusterError> {
        let read = move |state: &dyn StateRead| query::pin_by_cid(state, &cid);
        let spec = self.read_state(read).await?.map(|pin| pin.spec);
        Box::pin(self.probe_members(|_| true)).await;
        self.0.replica_counter.count_recent_pins().await;
        let mut explained = self.explain_pin(cid).await?;
        if let Some(list) = spec.as_ref().and_then(list_of_parts) {
            explained = self.explain_parts(explained, list).await?;
        } else if spec.is_none() {
            Box::pin(self.explain_unpins(&mut explained)).await?;
        }
        let read = move |state: &dyn StateRead| query::claims_page(state, &cid, None, CLAIMS_MAX);
        let claims = self.read_state(read).await?;
        explained.claims = claims.into_iter().map(Into::into).collect();
        Ok(explained)
    }

    /// Adds a peer that has yet to remove its copy of a CID without a pin.
    async fn explain_unpins(&self, explained: &mut PinExplanation) -> Result<(), ClusterError> {
        let peers = self.status(explained.cid, false).await?.peer_map;
        let open = peers
            .iter()
            .filter(|(_, it)| it.status != TrackerStatus::Unpinned);
        let first = open.min_by_key(|(_, it)| it.status != TrackerStatus::UnpinError);
        if let Some((peer, shown)) = first.filter(|_| explained.cause == PinCause::NotPinned) {
            let name = peer.label(&shown.peername);
            let mut state = format!("{name} has yet to unpin it");
            if shown.status == TrackerStatus::UnpinError {
                let Finding { message, hint } = Finding::failed_unpin(&name, "it", &shown.error);
                (state, explained.hint) = (message, hint.to_string());
            }
            explained.message = format!("{}, but {state}", explained.message);
        }
        Ok(())
    }

    /// Replaces the cause of a root or a list by that of its worst part. `list` contains the shards.
    async fn explain_parts(
        &self,
        mut root: PinExplanation,
        list: Cid,
    ) -> Result<PinExplanation, ClusterError> {
        let worst = self.worst_part(list).await?;
        if root.cid != list {
            root.candidates.clear();
        }
        let mut explained = match worst.state {
            PartState::Replicated => root,
            PartState::Unread => unknown(root, &format!("failed to read shard list {list}")),
            _ if worst.cid == root.cid => root,
            _ => match self.explain_pin(worst.cid).await? {
                // The holders of the other parts were not asked.
                part if part.cause == PinCause::Replicated => {
                    unknown(root, "their copies have just changed")
                }
                part => with_part(root, part),
            },
        };
        if let Some(name) = worst
            .doubted
            .filter(|_| !explained.message.contains(UNASSIGNED_DAMAGE))
        {
            explained.message = with_doubt(&explained.message, &name);
            if explained.cause == PinCause::Replicated {
                CHECK_COPIES.clone_into(&mut explained.hint);
            }
        }
        Ok(explained)
    }
}

fn unknown(root: PinExplanation, reason: &str) -> PinExplanation {
    PinExplanation {
        class: None,
        cause: PinCause::Unknown,
        message: format!("the parts are unknown: {reason}"),
        hint: "retry in a few seconds, or use another peer".to_owned(),
        ..root
    }
}

fn with_part(root: PinExplanation, mut part: PinExplanation) -> PinExplanation {
    if part.cause == PinCause::NotPinned {
        part.class = Some(ReplicaClass::Unavailable);
        part.hint = restore_content(PinKind::Sharded).to_string();
    }
    PinExplanation {
        message: format!("part {}: {}", part.cid, part.message),
        cid: root.cid,
        pin: root.pin,
        size: root.size,
        discovery: root.discovery,
        browsers: root.browsers,
        ..part
    }
}
