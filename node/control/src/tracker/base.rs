//! Decides whether a pin or an upload may rely on the copy of an earlier version.

use ipfs_cluster_ipfs::IpfsNode;
use ipfs_cluster_protocol::{
    id::Cid,
    pin::{Pin, PinMode, PinPhase},
    state::query,
};

use super::JobContext;
use crate::{status::StatusTables, verify::CopyLedger};

/// Returns whether this peer holds a whole DAG without known damage. The damage of any copy may concern shared blocks.
pub(crate) async fn is_whole_copy(
    pin: &Pin,
    tables: &StatusTables,
    ledger: &CopyLedger,
    ipfs: &dyn IpfsNode,
) -> bool {
    let (cid, phase) = (
        pin.spec.cid,
        tables.read_own(|own| Some(own.phases().get(pin.seq)?.0)),
    );
    pin.spec.mode == PinMode::Recursive
        && !ledger.has_damage()
        && match phase {
            Some(PinPhase::Pinned) => true,
            // Another job checks a changed pin, and shares its reads.
            Some(PinPhase::PinQueued) => {
                ipfs.pin_mode(cid).await == Ok(Some(PinMode::Recursive))
                    && ipfs.missing_content(cid).await == Ok(None)
            }
            _ => false,
        }
}

impl JobContext {
    /// Returns [`is_whole_copy`] for a CID. Checks cover only the pins of the cluster.
    pub(super) async fn has_whole_copy(&self, cid: Cid) -> bool {
        match self
            .parts
            .state
            .read(move |state| query::pin_by_cid(state, &cid))
            .await
        {
            Ok(Some(pin)) => {
                is_whole_copy(&pin, &self.parts.tables, &self.ledger, &*self.parts.ipfs).await
            }
            _ => false,
        }
    }
}
