//! Compares the new store with the pins that the cluster expects on this peer.
//!
//! Kubo lacks such a pin if it was still fetching, or if it has started with another repository.

use ipfs_cluster_consensus::{OfflinePeer, storage::DataDir};
use ipfs_cluster_control::config::Identity;
use ipfs_cluster_ipfs::embedded::Embedded;
use ipfs_cluster_protocol::{id::PinSeq, state::query};

use super::{failed, printable};
use crate::cli::{CommandContext, CommandError};

/// Number of pins per read.
const PAGE_PINS: usize = 1000;

impl CommandContext {
    /// Prints and counts the pins of the stopped peer that a node lacks.
    pub(super) async fn count_lacking_pins(&self, node: &Embedded) -> Result<u64, CommandError> {
        let (dir, disk) = (&self.config_dir, &*self.env.disk);
        if !disk.exists(&dir.join(DataDir::NAME).join(DataDir::STATE)) {
            return Ok(0);
        }
        let identity = Identity::load(dir, disk, &self.env_vars).map_err(failed)?;
        let offline = OfflinePeer::open(&self.env, dir).await.map_err(failed)?;
        let me = identity.peer_id;
        offline.apply_committed(&me).await.map_err(failed)?;
        let (mut from, mut lacking) = (Some(PinSeq(0)), 0);
        while let Some(seq) = from {
            let state = offline.state();
            let page = state.read(move |read| query::pins(read, seq, PAGE_PINS, &|_| true));
            let page = page.await.map_err(failed)?;
            for pin in page.items.iter().filter(|pin| pin.is_held_by(&me)) {
                let (cid, name) = (pin.spec.cid, printable(&pin.spec.name));
                if node.pin_record(&cid).await.map_err(failed)?.is_none() {
                    println!("not copied: {cid} {name:?}: the cluster expects it on this peer");
                    lacking += 1;
                }
            }
            from = page.next;
        }
        offline.close().await.map_err(failed)?;
        Ok(lacking)
    }
}
