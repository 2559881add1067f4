//! A cluster peer as a library.
//!
//! [`Peer::builder`] starts a peer in a directory. [`Peer::client`] returns the [`client::Client`] of
//! the REST API over a pipe in memory, so the library can do all that HTTP can.
//!
//! ```
//! use ipfs_cluster_node::{
//!     Peer,
//!     client::UploadEntry,
//!     futures::TryStreamExt,
//!     protocol::api::{add::AddParams, copies::{CopiesGoal, CopiesState}},
//!     tokio,
//! };
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! #   let temporary = tempfile::tempdir()?;
//! #   let dir = temporary.path();
//!     let peer = Peer::builder(dir).set("cluster.peername", "first").start().await?;
//!     let client = peer.client();
//!
//!     let file = UploadEntry::bytes("hello.txt", "hello");
//!     let cid = client.add(vec![file], &AddParams::default()).await?.root().await?;
//!     let timeout = std::time::Duration::from_secs(60);
//!     let copies = client.wait_for_copies(cid, CopiesGoal::Minimum, timeout).await?;
//!     assert_eq!(copies.state, CopiesState::Enough);
//!
//!     let chunks: Vec<_> = client.content_cat(&cid.to_string()).await?.try_collect().await?;
//!     assert_eq!(chunks.concat(), b"hello");
//!     Ok(peer.shutdown().await?)
//! }
//! ```
//!
//! This crate is the only dependency that a program needs: [`protocol::api`] contains the types of
//! requests and responses. `examples/embed.rs` runs three peers, and `docs/develop/library.md` is the guide.
//!
//! [`peer::start()`] is the layer below, for programs that replace network and disk, such as the
//! simulator.

#[doc(hidden)]
pub mod directory;
mod error;
mod former_paths;
mod library;
pub mod peer;
#[doc(hidden)]
pub mod ports;
#[doc(hidden)]
pub mod supervisor;
mod traces;

pub use ipfs_cluster_ctl::client;
pub use ipfs_cluster_protocol as protocol;
pub use multiaddr::Multiaddr;
pub use {futures, serde_json, tokio};

#[doc(no_inline)]
pub use self::former_paths::*;
pub use self::{
    error::PeerError,
    library::{Peer, PeerBuilder},
};
