//! Durable data of the consensus: the data directory, the log and the state file.
//!
//! ```text
//!  <config>/state/meta.json   format, cluster, epoch, incarnation          data_dir.rs
//!                 lock        held while the peer runs                     data_dir.rs
//!                 log/        log, vote, committed ID; every commit synced raft_log.rs
//!                 state.redb  state, also read for snapshots               state_store.rs
//!                 owned-pins  owned pins on the IPFS node                  ipfs_cluster_control
//! ```
//!
//! Each file has its own serial executors, so blocking work never runs on the async threads. Every
//! row, and every commit of the log, has a checksum. A flipped bit causes an error that names the
//! file, never a wrong pin.
//!
//! **Architecture invariant:** in this crate, only this module uses redb's types. It does not use
//! openraft's types.

mod backup;
mod changes;
mod data_dir;
mod database;
mod error;
mod flush;
mod former_formats;
mod landmarks;
mod overlay;
mod raft_log;
mod reads;
mod search;
mod snapshot;
mod state_store;
mod tables;
#[cfg(test)]
mod tests;

pub use self::backup::FixedState;
pub use self::changes::{ChangeFeed, ChangeSet};
pub use self::data_dir::DataDir;
pub use self::error::{ReadError, StorageError};
#[doc(hidden)]
pub use self::landmarks::Landmarks;
pub(crate) use self::raft_log::{
    LOG_METADATA_FORMAT, LogRecord, MetadataKey, RaftLog, RecoveredLog,
};
pub(crate) use self::snapshot::{Chunk, ReceivedSnapshot, SnapshotSource, TransferProgress};
pub use self::state_store::{AppliedPosition, ApplyTransaction, StateStore, StateStoreOptions};
pub use self::tables::{LogPos, Position};
