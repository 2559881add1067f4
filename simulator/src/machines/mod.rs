//! Simulated hosts and the programs that run on them.

pub(crate) mod follower;
pub(crate) mod gateway;
pub mod host;
pub mod kubo;
pub(crate) mod origin;
pub mod peer;
