//! Capacity of a Kubo node, whose limit is independent of its disk.

use std::time::Duration;

use serde::Deserialize;

use super::{Kubo, rpc::Command};
use crate::{Capacity, IpfsError, IpfsNode};

/// Key of the limit in the configuration of Kubo.
const LIMIT_KEY: &str = "Datastore.StorageMax";
/// Timeout of the request for the size of the disk.
const DISK_TIMEOUT: Duration = Duration::from_secs(2);
/// Free space in bytes below which the disk of the repository directory counts. The blocks may be on
/// another disk, but Kubo needs this one in any case.
const FREE_BYTES_MIN: u64 = 1 << 30;

#[derive(Deserialize)]
struct SystemInfo {
    diskinfo: DiskInfo,
}

/// Disk of the repository, in bytes. Kubo 0.40 reports the available space as `total_space`, and adds
/// the space that only root can use in `free_space`.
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
        let free = disk.total_space.min(disk.free_space);
        Ok(match free < FREE_BYTES_MIN {
            true => capacity.on_disk(stat.repo_size.saturating_add(free), free),
            false => capacity,
        })
    }
}
