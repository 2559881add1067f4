//! Uploads with a name. Moves a stream to the peers of the newest pin with its name, if they have its first blocks.
//!
//! A stream needs its peers before any content is known. So the upload keeps its first batches, and sends them again after a move.

use ipfs_cluster_protocol::{
    api::{
        add::{AddFormat, AddParams},
        error::truncate_for_error,
        upload::SAMPLE_MAX,
    },
    claim::Owner,
    content::Block,
    request::PinRequestKey,
    rpc::Existing,
    state::query,
};
use tokio::time::Instant;

use super::{
    Purpose, ReplicatedUpload, UploadRoot, UploadSession, base::SAMPLE_TIMEOUT, is_full_batch,
};
use crate::cluster::ClusterError;

/// Number of batches after which an upload stays on its peers.
const BATCHES_MAX: usize = 8;

#[derive(Debug)]
pub(super) struct Opening {
    /// Expected size of the upload, or 0.
    bytes: u64,
    batches: Vec<Vec<Block>>,
}

impl Opening {
    pub(super) fn of(purpose: &Purpose, params: &AddParams, bytes: u64) -> Option<Self> {
        let is_named = purpose.host().is_none() && !params.options.name.is_empty();
        (is_named && !params.no_pin && params.format == AddFormat::UnixFs).then(|| Self {
            bytes,
            batches: Vec::new(),
        })
    }
}

impl ReplicatedUpload {
    /// Returns a warning if the sender has pinned the same content under another name. Both then are one pin.
    pub(super) async fn other_name(
        &self,
        roots: &[UploadRoot],
    ) -> Result<Option<String>, ClusterError> {
        let (Purpose::Pin(existing), name) = (&self.purpose, &self.params.options.name) else {
            return Ok(None);
        };
        if name.is_empty() {
            return Ok(None);
        }
        let (tenant, roots, wanted) = (
            self.cluster.tenant().map(str::to_owned),
            roots.to_vec(),
            name.clone(),
        );
        let others = self.cluster.read_state(move |state| {
            let mut others = Vec::new();
            for UploadRoot { cid, .. } in roots {
                let own = match &tenant {
                    Some(tenant) => query::tenant_requests(state, tenant, PinRequestKey::Cid(cid))?
                        .pop()
                        .map(|request| request.claim),
                    None => query::claim(state, &cid, &Owner::Operator)?,
                };
                let former = own.map(|claim| claim.spec.name);
                others.extend(former.filter(|former| !former.is_empty() && *former != wanted));
            }
            Ok(others)
        });
        let others = others.await?;
        let effect = match existing {
            Existing::RaiseByUpload { relabels: false } => "keeps its name".to_owned(),
            _ => format!("is now named {:?}", truncate_for_error(name)),
        };
        let rest = match existing {
            Existing::Replace => "both names get the new options, but no earlier expiry",
            _ => "the unpin of one name keeps the content",
        };
        let further = match others.len() {
            0 | 1 => String::new(),
            all => format!(", like {} more", all - 1),
        };
        Ok(others.first().map(|former| {
            let former = truncate_for_error(former);
            format!("the pin {former:?} has the same content, and {effect}{further}; {rest}")
        }))
    }

    /// Examines the next batch before the peers get it.
    pub(super) async fn follow_name(
        &mut self,
        mut opening: Opening,
        blocks: &[Block],
    ) -> Result<(), ClusterError> {
        // The response has named the peers before the last batch.
        let bytes = blocks.iter().map(|block| block.data.len()).sum();
        if !is_full_batch(blocks.len(), bytes) {
            return Ok(());
        }
        if opening.batches.is_empty() {
            self.base = self
                .cluster
                .find_base(None, &self.params.options.name)
                .await
                .unwrap_or_default();
            self.admit_base();
        }
        let is_elsewhere = self.base.as_ref().is_some_and(|base| {
            !self
                .allocations
                .iter()
                .all(|peer| base.pin.is_held_by(peer))
        });
        let (number, started_at) = (opening.batches.len() + 1, Instant::now());
        // A holder that is too slow for one sample gets no further one.
        if is_elsewhere
            && number.is_power_of_two()
            && let Some(moved) = self.start_at_base(blocks, opening.bytes).await
        {
            *self = moved;
            for batch in opening.batches {
                self.put_blocks(batch).await?;
            }
        } else if is_elsewhere && number < BATCHES_MAX && started_at.elapsed() < SAMPLE_TIMEOUT {
            opening.batches.push(blocks.to_vec());
            self.opening = Some(opening);
        }
        Ok(())
    }

    /// Starts another upload if the holders of the base have most of these blocks.
    async fn start_at_base(&self, blocks: &[Block], bytes: u64) -> Option<Self> {
        let sample: Vec<_> = blocks
            .iter()
            .step_by(blocks.len().div_ceil(SAMPLE_MAX))
            .map(|block| block.cid)
            .collect();
        let nearby = self
            .cluster
            .near_base(self.base.clone()?, &sample, bytes)
            .await?;
        self.cluster
            .start_upload_near(self.purpose.clone(), self.params.clone(), bytes, nearby)
            .await
            .ok()
    }
}
