//! Runs the embedded IPFS node on a simulated network that resembles the public one, in virtual time.
//!
//! The tests measure the heap of the process, so each test runs in its own process.
//! The heap also contains the other ends of all connections. `--nocapture` shows the figures.

#![recursion_limit = "256"]
#![allow(clippy::unwrap_used, reason = "a failing test should panic")]

mod announcements;
mod dht;
mod hosts;
mod http_providers;
mod imports;
mod visitors;

use peak_alloc::PeakAlloc;

#[global_allocator]
static HEAP: PeakAlloc = PeakAlloc;

/// Maximum growth of the heap during a test, in bytes.
const HEAP_BYTES_MAX: usize = 300_000_000;
