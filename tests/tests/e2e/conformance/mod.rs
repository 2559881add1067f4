//! Sends recorded requests of Go IPFS Cluster 1.1.6 to a cluster and compares the responses.
//!
//! Each file in `fixtures/recorded/` is a group of exchanges with the same setup. [`setups`] starts
//! a cluster for each group and repeats the manual steps between exchanges. [`player`] sends the
//! requests, and [`compare`] compares the responses. [`differences`] lists intended differences.

mod bodies;
mod compare;
mod differences;
mod id_map;
mod kubo;
mod openapi;
mod player;
mod recording;
mod setups;
mod tls;
mod tokens;
