//! Capacity of a Kubo node, whose limit is independent of its disk.

use std::time::Duration;

use serde::Deserialize;

use super::{Kubo, rpc::Command};
use crate::{Capacity, IpfsError, IpfsNode};

/// Key of the limit in the configuration of Kubo.
const LIMIT_KEY: &str = "Datastore.StorageMax";
/// Timeout of the request for the size of the disk.
const DISK_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Deserialize)]
struct SystemInfo {
    diskinfo: DiskInfo,
}

/// Disk of the repository, in bytes.
#[derive(Deserialize)]
struct DiskInfo {
    total_space: u64,
    free_space: u64,
}

impl Kubo {
    pub(super) async fn read_capacity(&self) -> Result<Capacity, IpfsError> {
        let stat = self.repo_stat().await?;
        let capacity = Capacity::of_limit(stat.storage_max, stat.repo_size, Some(LIMIT_KEY));
        let system = self.rpc.post_json(Command::new("diag/sys"), DISK_TIMEOUT);
        // Proxies and other implementations may refuse the command.
        let Ok(SystemInfo { diskinfo: disk }) = system.await else {
            return Ok(capacity);
        };
        // Blocks that exceed the used space of this disk are on another one.
        let used = disk.total_space.saturating_sub(disk.free_space);
        Ok(match disk.total_space > 0 && stat.repo_size <= used {
            true => capacity.on_disk(disk.total_space, disk.free_space),
            false => capacity,
        })
    }
}
