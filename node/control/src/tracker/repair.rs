//! Last step of a job whose copy counts as pinned only after a hash.

use ipfs_cluster_ipfs::{IpfsError, integrity::Repair, kubo::ONLY_KUBO_READS};
use ipfs_cluster_protocol::{
    id::PinSeq,
    pin::{PinPhase, PinSpec},
};

use super::{JobContext, job::JobResult};

impl JobContext {
    /// Hashes a copy that may be damaged, and fetches its bad blocks.
    pub(super) async fn repair(&self, seq: PinSeq, spec: &PinSpec) -> JobResult {
        let ipfs = &*self.parts.ipfs;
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
            Err(IpfsError::Rejected(text))
                if text.ends_with(ONLY_KUBO_READS) && !self.ledger.suspects.has_kept_block() =>
            {
                match hashing.check_complete().await {
                    Ok(()) => JobResult::Pinned,
                    Err(e) => JobResult::ipfs_failed(PinPhase::PinError, &e),
                }
            }
            Err(e) => JobResult::ipfs_failed(PinPhase::PinError, &e),
        }
    }
}
