//! Next steps that both the peer and its clients print.

use ipfs_cluster_core::id::Cid;

/// Pins whose factors ask for more peers than can store them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Unplaced {
    /// Pins of any kind, which have a number of copies to restore.
    Any,
    /// Pin that lacks the peers for its minimum.
    BelowMinimum,
    /// Pin of the operator, and the number of the peers that can store it.
    Own(Cid, u32),
    /// Part of sharded content.
    Shard,
    /// Pin of a tenant.
    OfTenant,
}

/// Returns the next step. With only a lower minimum, the repair would still lack a target.
#[must_use]
pub fn make_room(pins: Unplaced) -> String {
    let set = "pin set --replication-max";
    let of_tenant = "with `tenant set` and a new `pin add` of the tenant";
    let factor = match pins {
        Unplaced::Any => {
            format!("factors with `{set} N` (for shards on their root, for a tenant {of_tenant})")
        }
        Unplaced::BelowMinimum => "minimum factor".to_owned(),
        Unplaced::Own(cid, peers) => {
            format!("factors: ipfs-cluster-ctl {set} {peers} {cid}")
        }
        Unplaced::Shard => format!("factors of its root with `{set} N`"),
        Unplaced::OfTenant => format!("factors of its tenant {of_tenant}"),
    };
    format!("add a peer, free space, or lower the {factor}")
}
