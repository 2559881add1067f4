//! Explains sharded content by its worst part, because no peer stores the root.

use ipfs_cluster_protocol::{
    api::{
        explain::{PinCause, PinExplanation},
        overview::ReplicaClass,
    },
    id::Cid,
    pin::{Pin, PinPhase, PinType},
    state::{StateRead, query},
};

use super::{Member, PEERS_TIMEOUT};
use crate::{
    causes::{CHECK_COPIES, UNASSIGNED_DAMAGE, restore_content, with_doubt},
    cluster::{Cluster, ClusterError, add::sharded::read_shard_list},
};

/// Maximum number of claims in an explanation.
const CLAIMS_MAX: usize = 10;

impl Cluster {
    /// Explains why a CID is not replicated. Does not need a quorum.
    pub async fn explain(&self, cid: Cid) -> Result<PinExplanation, ClusterError> {
        let read = move |state: &dyn StateRead| query::pin_by_cid(state, &cid);
        let spec = self.read_state(read).await?.map(|pin| pin.spec);
        let pin_type = spec.as_ref().map_or(PinType::Data, |spec| spec.pin_type);
        let mut explained = self.explain_pin(cid).await?;
        if pin_type == PinType::Meta
            && let Some(list) = spec.and_then(|spec| spec.related_cid)
        {
            explained = self.explain_parts(explained, list).await?;
        }
        let read = move |state: &dyn StateRead| query::claims_page(state, &cid, None, CLAIMS_MAX);
        let claims = self.read_state(read).await?;
        explained.claims = claims.into_iter().map(Into::into).collect();
        Ok(explained)
    }

    /// Replaces the cause of a root by that of its worst part. `list` contains the shards.
    async fn explain_parts(
        &self,
        mut root: PinExplanation,
        list: Cid,
    ) -> Result<PinExplanation, ClusterError> {
        let shards = self.read_shards(list).await;
        let is_listed = shards.is_some();
        let mut parts = shards.unwrap_or_default();
        parts.push(list);
        let cids = parts.clone();
        let read = move |state: &dyn StateRead| query::pins_by_cid(state, &cids);
        let pins = self.read_state(read).await?;
        let mut members = self.members().await?.into_iter();
        // Only the holders of one part are asked, so any other holder may have its copy by now.
        let doubted = members.find(|Member { peer, .. }| {
            self.is_doubted(peer, Some(PinPhase::Pinned))
                && pins.iter().flatten().any(|pin| pin.is_held_by(peer))
        });
        let parts = parts.into_iter().zip(pins);
        let worst = parts.max_by_key(|(_, pin)| self.urgency(pin.as_ref()));
        let mut part = self.explain_pin(worst.map_or(list, |(cid, _)| cid)).await?;
        if part.cause == PinCause::Replicated {
            if !is_listed {
                (root.class, root.cause) = (None, PinCause::Unknown);
                root.message = format!("the parts are unknown: failed to read shard list {list}");
                "retry in a few seconds, or use another peer".clone_into(&mut root.hint);
            } else if let Some(member) = doubted {
                root.message = with_doubt(&root.message, &super::label(&member));
                CHECK_COPIES.clone_into(&mut root.hint);
            }
            return Ok(root);
        }
        if let Some(member) = doubted.filter(|_| !part.message.contains(UNASSIGNED_DAMAGE)) {
            part.message = with_doubt(&part.message, &super::label(&member));
        }
        if part.cause == PinCause::NotPinned {
            part.class = Some(ReplicaClass::Unavailable);
            part.hint = restore_content(true).to_string();
        }
        Ok(PinExplanation {
            message: format!("part {}: {}", part.cid, part.message),
            cid: root.cid,
            pin: root.pin,
            size: root.size,
            discovery: root.discovery,
            browsers: root.browsers,
            ..part
        })
    }

    /// Returns the shards in a list, unless no peer sends the list in time.
    pub(crate) async fn read_shards(&self, list: Cid) -> Option<Vec<Cid>> {
        let shards = read_shard_list(&self.0.ipfs, list, PEERS_TIMEOUT);
        shards.await.ok()
    }

    /// Returns a number that grows with the risk for a part. `None` is a part without a pin.
    fn urgency(&self, part: Option<&Pin>) -> u8 {
        let Some(part) = part else { return 4 };
        match self.0.replicas.class_of(part.seq) {
            _ if self.0.replicas.is_lost(part.seq) => 5,
            Some(ReplicaClass::Unavailable) => 3,
            Some(ReplicaClass::UnderReplicated) => 2,
            Some(ReplicaClass::Pending) | None => 1,
            Some(ReplicaClass::Replicated) => 0,
        }
    }
}
