//! Tests of the simulator: its network, its disk and its commands.

#![recursion_limit = "256"]
#![allow(clippy::unwrap_used, reason = "a failing test should panic")]

mod block_store;
mod network;
mod operators;
mod proxy;
mod replay;
mod store;
