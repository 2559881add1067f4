//! Rust client for the REST API of a cluster.
//!
//! A [`Client`](client::Client) connects to peers over TCP, unix sockets or libp2p:
//!
//! ```no_run
//! use futures::TryStreamExt;
//! use ipfs_cluster_ctl::client::{Client, Target};
//!
//! # async fn example() -> Result<(), ipfs_cluster_ctl::client::Error> {
//! let client = Client::new(vec![Target::parse("/ip4/127.0.0.1/tcp/9094")?])?;
//! println!("{}", client.id().await?.peername);
//! let mut pins = client.allocations("").await?;
//! while let Some(pin) = pins.try_next().await? {
//!     println!("{} {}", pin.cid, pin.name);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! [`ipfs_cluster_protocol::api`] contains the types of requests and responses. See
//! `examples/pin_and_wait.rs` for a complete program.

pub mod client;
#[doc(hidden)]
pub mod files;
