//! Deterministic core of the cluster: log commands, state machine, placement, repair plans and the
//! status that peers exchange.
//!
//! **Architecture invariant:** this crate performs no I/O. It reads no clock, generates no random
//! numbers, spawns no tasks and writes no logs. Callers pass the time, and functions return their
//! effects as data. The same holds for the other crates in `protocol/`.

pub mod claim;
pub mod codec;
pub mod command;
#[doc(hidden)]
pub mod edit;
pub mod event;
pub mod gossip;
pub mod hello;
pub mod id;
pub mod join;
pub mod limits;
#[doc(hidden)]
pub mod list;
pub mod mutation;
#[doc(hidden)]
pub mod other_names;
pub mod pin;
pub mod placement;
pub mod reconcile;
pub mod records;
pub mod repair;
pub mod request;
mod schema;
pub mod stable_hash;
pub mod state;
pub mod state_hashes;
pub mod status;
pub mod time;
pub mod time_text;
#[doc(hidden)]
pub mod trash;
#[doc(hidden)]
pub mod tree;
pub mod units;

pub use records::{catalog, deny, limited_token, name, site, tenant, token, version};
