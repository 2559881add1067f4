//! Lists the content that must not leave with a member, although no pin with a copy keeps it.

use ipfs_cluster_ipfs::embedded::PinDepth;
use ipfs_cluster_protocol::{
    id::{Cid, PeerId, PinSeq, Rev},
    pin::{PinSpec, PinType},
    state::{
        PinSet, StateRead, StoreError, query,
        trash::{self, Scan},
    },
    tenant::command_of,
    trash::{ROWS_PER_COMMAND, TrashRow},
};
use roaring::RoaringBitmap;

use super::Members;

/// Next page of a pass.
#[derive(Debug, Clone)]
pub(super) enum Position {
    Rows(Scan),
    /// A restored pin has left the trash, and may lack its first copy.
    Pins(PinSeq),
}

/// Content that may lie only on a member without an allocation.
#[derive(Debug)]
pub(super) struct Content {
    pub(super) spec: PinSpec,
    /// Present or former holders.
    pub(super) holders: Vec<PeerId>,
    /// Whether any member may have the content, because its holders are unknown or have handed it over.
    is_anywhere: bool,
    /// Command that gives the content up.
    pub(super) give_up: String,
}

impl Content {
    pub(super) fn of_row(row: &TrashRow, members: &Members) -> Self {
        let (root, holders) = (
            row.part_of().unwrap_or(row.claim.spec.cid),
            members.holders(row),
        );
        Self {
            spec: row.claim.spec.clone(),
            is_anywhere: holders.len() < row.holders.len().max(1),
            holders,
            give_up: command_of(row.tenant.as_deref(), &format!("trash empty {root}")),
        }
    }

    pub(super) fn may_be_on(&self, member: &PeerId) -> bool {
        self.is_anywhere || self.holders.contains(member)
    }
}

impl Position {
    pub(super) fn read(
        self,
        state: &dyn StateRead,
        members: &Members,
        after: Rev,
    ) -> Result<(Vec<Content>, Option<Self>), StoreError> {
        match self {
            Self::Rows(mut scan) => {
                let rows = scan.page(state, ROWS_PER_COMMAND)?;
                let next = if rows.is_empty() {
                    Self::Pins(PinSeq(0))
                } else {
                    Self::Rows(scan)
                };
                let rows = rows
                    .iter()
                    .filter(|row| row.id.0 > after && row.keeps_blocks());
                Ok((
                    rows.map(|row| Content::of_row(row, members)).collect(),
                    Some(next),
                ))
            }
            Self::Pins(_) if trash::disposals(state)?.restored <= after => Ok((Vec::new(), None)),
            Self::Pins(from) => {
                let sets = Vec::from_iter(
                    members
                        .0
                        .keys()
                        .copied()
                        .map(PinSet::Allocated)
                        .chain([PinSet::Everywhere]),
                );
                let without_copy = |segment, pins: RoaringBitmap| {
                    Ok(pins - state.set_segment(PinSet::HadCopy, segment)?)
                };
                let page =
                    query::filtered_seqs(state, &sets, &without_copy, from, ROWS_PER_COMMAND)?;
                let pins = query::live_pins(state, &page.items)?
                    .into_iter()
                    .filter(|pin| !pin.spec.needs_size());
                Ok((
                    pins.map(|pin| Content {
                        give_up: format!("pin rm {}", pin.spec.cid),
                        spec: pin.spec,
                        holders: pin.allocations,
                        is_anywhere: true,
                    })
                    .collect(),
                    page.next.map(Self::Pins),
                ))
            }
        }
    }
}

pub(super) fn dag_of(spec: &PinSpec) -> (Cid, PinDepth) {
    (
        spec.cid,
        PinDepth::new(spec.mode, spec.pin_type == PinType::Shard),
    )
}
