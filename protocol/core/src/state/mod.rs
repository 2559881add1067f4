//! State machine of the cluster: [`apply()`] applies a log entry to the state and returns the
//! outcomes.
//!
//! ```text
//!  entry ─▶ apply ─┬─ sessions   detects repeated commands
//!                  ├─ members    members of the cluster
//!                  ├─ pins       pins and allocations ── index: name, metadata, expiry
//!                  ├─ claims     owners of the pins, versions of websites
//!                  ├─ trash      ended claims
//!                  ├─ requests   requests of the Pinning Service API
//!                  ├─ records    tokens, websites, names and rules
//!                  └─ header     revision, log time, epoch, feature level, hash
//!                        │ rows (format of the stored data)
//!                        ▼
//!  query ◀──────── StateTx / StateRead: the state file, or `model` in memory
//! ```
//!
//! **Invariant:** the state machine is deterministic. It reads neither clocks nor metrics. The
//! leader decides before it writes the log entry, and `apply` checks the decision against the
//! current state. So the same entries lead to the same bytes on every peer.

pub(crate) mod apply;
pub(crate) mod claims;
mod events;
pub mod format1;
pub(crate) mod hash;
pub(crate) mod header;
pub(crate) mod index;
pub(crate) mod invariants;
pub(crate) mod members;
pub(crate) mod model;
mod pin_commands;
pub mod query;
pub(crate) mod request_commands;
pub mod restore;
pub(crate) mod rows;
pub mod search;
pub(crate) mod sessions;
#[doc(hidden)]
pub mod trash;
pub mod tx;

pub use apply::{EntryResult, PinChange, apply};
pub use header::StateHeader;
pub use invariants::{StateViolation, check_invariants};
pub use members::Member;
pub use model::MemoryState;
pub use rows::ROW_FORMAT;
pub use tx::{PinSet, Row, StateRead, StateTx, StoreError, Table};

#[cfg(test)]
pub(crate) mod tests;
