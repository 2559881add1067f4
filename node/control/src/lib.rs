//! Decides and does what the members of a cluster agree on.
//!
//! [`cluster`] answers the requests of all APIs, and its leader places pins on peers. [`tracker`]
//! makes the IPFS node hold the pins of this peer, [`status`] tells the other peers about it,
//! [`monitor`] watches them, and [`repair`] moves the pins of lost peers. [`config`] contains the
//! settings of a peer. [`verify`] hashes the copies of this peer. [`features`] adds websites, IPNS
//! names, catalogs, denylists and certificates.

pub mod causes;
pub mod cluster;
mod compat;
pub mod config;
pub mod features;
pub mod monitor;
pub mod repair;
pub mod status;
pub mod tracker;
pub mod verify;

pub use compat::{denylists, https, names};
