//! Moves a streamed upload to the peers of the newest pin with its name, if they have its first blocks.
//!
//! A stream needs its peers before any content is known. So the upload keeps its first batches, and sends them again after a move.

use ipfs_cluster_protocol::{
    api::{
        add::{AddFormat, AddParams},
        upload::SAMPLE_MAX,
    },
    content::Block,
};
use tokio::time::Instant;

use super::{Purpose, ReplicatedUpload, UploadSession, base::SAMPLE_TIMEOUT, is_full_batch};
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
