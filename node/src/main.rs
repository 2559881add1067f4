//! `ipfs-cluster-service`: runs a cluster peer.

#[macro_use]
extern crate ipfs_cluster_runtime;

mod cli;

use std::process::ExitCode;

use mimalloc::MiMalloc;

/// Allocator for many small values that move between threads. With the allocator of the system, a
/// pin takes 20 % more CPU time.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    cli::run(std::env::args_os())
}
