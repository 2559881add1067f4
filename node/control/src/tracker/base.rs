//! Decides whether a pin or an upload may rely on the copy of an earlier version.

use ipfs_cluster_ipfs::IpfsNode;
use ipfs_cluster_protocol::{
    id::Cid,
    pin::{Pin, PinMode, PinPhase},
    reconcile::Desired,
    state::query,
};

use super::{JobContext, tenant_pins::WantedPin};
use crate::{status::StatusTables, verify::CopyLedger};

/// Earlier version whose blocks are not read again.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Base<'a> {
    /// Pin of the cluster, which the status table has to show.
    Pin(&'a Pin),
    /// Root that the IPFS node has to have pinned.
    Root(Cid),
}

/// State of the copy of a [`Base`] on this peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BaseState {
    Whole,
    /// The peer knows of damage. That of any copy may concern shared blocks.
    Damaged,
    Absent,
}

fn has_damage(ledger: &CopyLedger, ipfs: &dyn IpfsNode) -> bool {
    ledger.has_damage() || ipfs.has_damage() || ledger.has_unassigned_damage(ipfs)
}

impl Base<'_> {
    pub(crate) async fn state(
        self,
        tables: &StatusTables,
        ledger: &CopyLedger,
        ipfs: &dyn IpfsNode,
    ) -> BaseState {
        let is_pinned = async |cid| ipfs.pin_mode(cid).await == Ok(Some(PinMode::Recursive));
        let is_whole = match self {
            _ if has_damage(ledger, ipfs) => return BaseState::Damaged,
            Self::Root(cid) => is_pinned(cid).await,
            Self::Pin(Pin { spec, seq, .. }) => {
                match tables.read_own(|own| Some(own.phases().get(*seq)?.0)) {
                    Some(PinPhase::PinError | PinPhase::UnexpectedlyUnpinned) => {
                        return BaseState::Damaged;
                    }
                    _ if spec.mode != PinMode::Recursive => false,
                    Some(PinPhase::Pinned) => true,
                    // Another job checks a changed pin, and shares its reads.
                    Some(PinPhase::PinQueued) => {
                        is_pinned(spec.cid).await
                            && ipfs.missing_content(spec.cid).await == Ok(None)
                    }
                    _ => false,
                }
            }
        };
        match is_whole {
            // The check may have found some.
            _ if has_damage(ledger, ipfs) => BaseState::Damaged,
            true => BaseState::Whole,
            false => BaseState::Absent,
        }
    }
}

impl JobContext {
    pub(super) async fn is_whole(&self, base: Base<'_>) -> bool {
        let state = base.state(&self.parts.tables, &self.ledger, &*self.parts.ipfs);
        state.await == BaseState::Whole
    }

    /// Removes the old version from a pin unless the node may pin by the difference to it. A root of a tree has
    /// none yet; see [`Self::prepare_root`].
    pub(super) async fn check_base(&self, wanted: &mut WantedPin, is_moving: bool) {
        let Desired::Hold { spec, .. } = &mut wanted.desired else {
            return;
        };
        let Some(from) = spec.pin_update else { return };
        let is_usable = if !self.parts.ipfs.stored_blocks().hashes_new_pins() {
            // Kubo refuses an update without the old pin.
            !has_damage(&self.ledger, &*self.parts.ipfs)
        } else if is_moving || wanted.of_tenants.is_some() && spec.needs_size() {
            // The blocks and the sizes of the old version suffice neither for the release of a copy
            // nor for the size that a tenant pays.
            false
        } else {
            // Checks cover only the pins of the cluster.
            let state = &self.parts.state;
            match state
                .read(move |state| query::pin_by_cid(state, &from))
                .await
            {
                Ok(Some(pin)) => self.is_whole(Base::Pin(&pin)).await,
                _ => false,
            }
        };
        spec.pin_update.take_if(|_| !is_usable);
    }
}
