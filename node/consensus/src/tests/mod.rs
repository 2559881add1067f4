//! Tests of the consensus with real files and an in-memory network.

mod cluster;
mod election;
mod format1;
mod memory_net;
mod metered_pipe;
mod recover;
mod removed;
mod snapshot;
mod state_check;
mod suite;
mod tokens;
