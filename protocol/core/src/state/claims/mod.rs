//! Claims in the state. [`crate::claim`] describes how a pin follows from them.
//!
//! **Invariant:** a pin with only the operator's claim has no [`ClaimCounts`] and no rows in the tables
//! of the claims. Its options are those of the claim.
//!
//! Each command checks all conditions before its first write. `change` then never fails.

mod catalogs;
mod change;
mod commands;
mod edits;
mod folders;
pub(super) mod invariants;
pub(super) mod links;
mod names;
mod previews;
mod revisions;
mod shards;
mod shares;
pub(super) mod sites;
pub(crate) mod store;
mod tenant_pins;
mod tenants;
mod trees;
mod usage;

pub(crate) use self::store::ClaimCounts;
