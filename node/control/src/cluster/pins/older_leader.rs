//! Sends intents. Until all members know them, the origin merges the options, and can overwrite a concurrent change.

use ipfs_cluster_protocol::{
    claim::ClaimCommand,
    rpc::{ClaimRequest, Claimant, Existing, Peers, PinIntent, WriteRequest},
};

use crate::cluster::{
    Cluster, ClusterError,
    leader::decision::{Known, decide},
    trash::needs_upgrade,
};

impl Cluster {
    /// Returns the request for an intent of a client.
    pub(in crate::cluster) async fn request_for(
        &self,
        intent: PinIntent,
    ) -> Result<WriteRequest, ClusterError> {
        match self.has_trash().await? {
            true => Ok(WriteRequest::Claim(ClaimRequest::Pin(intent.into()).into())),
            false => Box::pin(self.earlier_request(intent)).await,
        }
    }

    /// Needs the latest state, which the check of the level has awaited.
    async fn earlier_request(&self, mut intent: PinIntent) -> Result<WriteRequest, ClusterError> {
        match (self.tenant(), &intent.claimant) {
            (_, Claimant::List(_) | Claimant::Edited(_)) => return Err(needs_upgrade()),
            (Some(tenant), _) => {
                intent.claimant =
                    Claimant::Tenant(tenant.to_owned(), Box::new(intent.spec.clone().into()))
            }
            (None, _) if intent.existing == Existing::Raise => {
                return Ok(WriteRequest::Claim(ClaimRequest::Raise(intent.spec).into()));
            }
            (None, _) => {}
        }
        let (known, intent) = self
            .read_state(move |state| Ok((Known::read(state, &intent)?, intent)))
            .await?;
        let spec = Box::new(decide(&intent, &known)?.unwrap_or(intent.spec));
        let holders = match (intent.claimant, intent.peers) {
            (Claimant::ShardedRoot { upload, parts }, _) => {
                let finish = ClaimCommand::FinishUpload {
                    upload,
                    root: spec,
                    parts,
                    if_rev: None,
                };
                return Ok(WriteRequest::Claim(ClaimRequest::Command(finish).into()));
            }
            (Claimant::Operator, Peers::Stored(mut receivers))
                if intent.existing != Existing::Replace =>
            {
                let present = known.pin.map(|pin| pin.allocations).unwrap_or_default();
                receivers.retain(|peer| !present.contains(peer));
                Some([present, receivers].concat())
            }
            (_, Peers::Stored(receivers)) => Some(receivers),
            _ => None,
        };
        Ok(WriteRequest::Pin { spec, holders })
    }
}
