//! Reports the corrupt blocks that reads find on Kubo.

use std::{collections::BTreeSet, sync::Arc};

use ipfs_cluster_protocol::{content::hash::VerifyError, id::Cid};
use parking_lot::Mutex;
use tokio::sync::broadcast;

use crate::{IpfsError, integrity::BlockEvent};

/// End of the error for a corrupt block.
#[doc(hidden)]
pub const CORRUPT_IN_KUBO: &str = "on the Kubo node of this peer; use another peer, or let the operator run `ipfs-cluster-ctl verify`";

/// Maximum number of remembered blocks, and of events that wait for a reader.
const BLOCKS_MAX: usize = 256;

/// Corrupt blocks of one node, which all of its clients share. Cheap to clone.
#[doc(hidden)]
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct CorruptBlocks {
    /// Blocks that need no further event, because Kubo still has the same bytes.
    reported: Arc<Mutex<BTreeSet<Cid>>>,
    pub(super) events: broadcast::Sender<BlockEvent>,
}

impl Default for CorruptBlocks {
    fn default() -> Self {
        Self {
            reported: Arc::default(),
            events: broadcast::Sender::new(BLOCKS_MAX),
        }
    }
}

impl CorruptBlocks {
    pub(super) fn report(&self, cid: Cid) {
        let mut reported = self.reported.lock();
        if !reported.contains(&cid) && self.events.send(BlockEvent::KeptCorrupt(cid)).is_ok() {
            if reported.len() >= BLOCKS_MAX {
                reported.clear();
            }
            reported.insert(cid);
        }
    }

    /// Lets reads report each block again, because a new pin may contain it.
    pub(super) fn forget_all(&self) {
        self.reported.lock().clear();
    }

    pub(super) fn set_whole(&self, cid: &Cid) {
        self.reported.lock().remove(cid);
    }
}

pub(super) fn corrupt_error(cid: Cid) -> IpfsError {
    IpfsError::Rejected(format!("{} {CORRUPT_IN_KUBO}", VerifyError::Mismatch(cid)))
}
