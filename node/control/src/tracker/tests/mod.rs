//! Tests of the tracker with a real state, real owned pins and a stub IPFS node.

mod lost_content;
mod node;
mod owned_pins;
mod ownership;
mod peer;
mod pins;
mod queue;
mod workers;
