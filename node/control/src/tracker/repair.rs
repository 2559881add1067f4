//! Last step of a job whose copy counts as pinned only after a hash.

use ipfs_cluster_ipfs::{integrity::Repair, kubo::only_kubo_reads};
use ipfs_cluster_protocol::{
    id::PinSeq,
    pin::{PinPhase, PinSpec},
};

use super::{JobContext, job::JobResult};

impl JobContext {
    /// Hashes a copy that may be damaged, and fetches its bad blocks.
    pub(super) async fn repair(&self, seq: PinSeq, spec: &PinSpec) -> JobResult {
        let (ipfs, suspects) = (&*self.parts.ipfs, &self.ledger.suspects);
        let hashing = self.ledger.hashing(ipfs, seq, spec, Repair::Fetch);
        let hashing = hashing.starting_at_lost_block();
        match hashing.run().await {
            Ok(report) if report.lost == 0 => JobResult::Pinned,
            Ok(report) => {
                let (damage, cid) = (report.damage.unwrap_or_default(), spec.cid);
                let error = format!("{damage}; run `ipfs-cluster-ctl verify {cid}`");
                JobResult::failed(PinPhase::PinError, error)
            }
            // Without a corrupt block, the known damage can only be a missing one, which Kubo notices.
            Err(refusal) if only_kubo_reads(&refusal) && !suspects.has_kept_block() => {
                match ipfs.stored_blocks().check_complete(spec).await {
                    Ok(()) if !suspects.has_kept_block() => {
                        hashing.set_whole();
                        JobResult::Pinned
                    }
                    result => {
                        JobResult::ipfs_failed(PinPhase::PinError, &result.err().unwrap_or(refusal))
                    }
                }
            }
            Err(e) => JobResult::ipfs_failed(PinPhase::PinError, &e),
        }
    }
}
