//! Last step of a job whose copy counts as pinned only after a hash.

use ipfs_cluster_ipfs::{IpfsError, embedded::PinDepth, integrity::Repair};
use ipfs_cluster_protocol::{
    id::PinSeq,
    pin::{PinPhase, PinSpec, PinType},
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
            // Only Kubo can read a huge block, or one with an unknown hash function.
            Err(IpfsError::Rejected(_))
                if !hashing.is_known && suspects.may_only_lack_blocks(&spec.cid) =>
            {
                let depth = PinDepth::new(spec.mode, spec.pin_type == PinType::Shard);
                if let Err(e) = ipfs.stored_blocks().check_complete(&spec.cid, depth).await {
                    return JobResult::ipfs_failed(PinPhase::PinError, &e);
                }
                suspects.set_whole(spec.cid, spec.mode);
                JobResult::Pinned
            }
            Err(e) => JobResult::ipfs_failed(PinPhase::PinError, &e),
        }
    }
}
