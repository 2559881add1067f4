//! Implements [`Env`] with the sockets, files and threads of the operating system.
//!
//! ```text
//!  transport        p2p       TCP and QUIC with resolved host names
//!  discovery        p2p       multicast DNS, UPnP
//!  disk             disk      files, fsync, flock
//!  executors        executor  one thread for each executor
//!  listen, connect  sockets   TCP and Unix sockets
//! ```
//!
//! `process` reports the resource usage of the process and raises its limit of open files.
//! `machine` reports disks, ports and limits to the command `doctor`.

mod disk;
mod dns;
mod executor;
mod lock_holder;
mod machine;
mod p2p;
mod process;
mod resolving;
mod sockets;

use std::sync::Arc;

use super::{Connect, Env};

pub use self::lock_holder::lock_holder;
pub use self::machine::{
    DiskSpace, disk_space, is_private_file_of_other, is_shared_file, open_files_max, port_owner,
};
pub use self::process::{OpenFileLimit, ProcessUsage, process_usage, raise_open_file_limit};

/// Returns the interfaces to this machine. Call it and use the sockets within a tokio runtime.
#[must_use]
pub fn env() -> Env {
    Env {
        transport: Arc::new(p2p::TcpTransport),
        disk: Arc::new(disk::FileSystem),
        executors: Arc::new(executor::ThreadExecutors),
        listen: Arc::new(sockets::Sockets),
        connect: connect(),
        discovery: Arc::new(p2p::Mdns),
    }
}

/// Returns the outgoing connections of this machine, for programs that need no other interface.
#[must_use]
pub fn connect() -> Arc<dyn Connect> {
    Arc::new(sockets::Sockets)
}
