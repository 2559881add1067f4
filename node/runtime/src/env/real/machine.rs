//! State of the machine, for the checks of `ipfs-cluster-service doctor`.
//!
//! Limits of other processes and the owners of ports are available only on Linux, and only for
//! processes of the same user or for root.

use std::{fs, io, os::unix::fs::MetadataExt as _, path::Path};

use rustix::process::{Resource, getrlimit};

/// Size of a file system in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// Space that this user can still use.
    pub free: u64,
    /// Total size.
    pub total: u64,
}

/// Returns the size of the file system that contains `path`.
pub fn disk_space(path: &Path) -> io::Result<DiskSpace> {
    let stat = rustix::fs::statvfs(path)?;
    Ok(DiskSpace {
        free: stat.f_bavail.saturating_mul(stat.f_frsize),
        total: stat.f_blocks.saturating_mul(stat.f_frsize),
    })
}

/// Returns whether other users than the owner have access to a file.
pub fn is_shared_file(path: &Path) -> io::Result<bool> {
    Ok(fs::metadata(path)?.mode() & 0o077 != 0)
}

/// Returns whether only another user than the owner of `directory` can read a file.
pub fn is_private_file_of_other(path: &Path, directory: &Path) -> io::Result<bool> {
    let (file, directory) = (fs::metadata(path)?, fs::metadata(directory)?);
    Ok(file.uid() != directory.uid() && file.mode() & 0o044 == 0)
}

/// Returns the maximum number of open files of a process. `None` means no limit or an unknown one.
/// Without `pid`, returns the limit to which this process could raise its own.
#[must_use]
pub fn open_files_max(pid: Option<u32>) -> Option<u64> {
    let Some(pid) = pid else {
        return getrlimit(Resource::Nofile).maximum;
    };
    let limits = fs::read_to_string(format!("/proc/{pid}/limits")).ok()?;
    parse_open_files_max(&limits)
}

fn parse_open_files_max(limits: &str) -> Option<u64> {
    let mut lines = limits.lines();
    let values = lines.find_map(|line| line.strip_prefix("Max open files"))?;
    values.split_whitespace().next()?.parse().ok()
}

/// Returns the process that listens on a TCP port, such as `nginx (process 4711)`, if known.
#[must_use]
pub fn port_owner(port: u16) -> Option<String> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].into_iter();
    let mut tables = tables.filter_map(|path| fs::read_to_string(path).ok());
    let inode = tables.find_map(|table| listener_inode(&table, port))?;
    let socket = format!("socket:[{inode}]");
    for entry in fs::read_dir("/proc").ok()?.flatten() {
        let path = entry.path();
        let Some(pid) = entry.file_name().to_str().and_then(|n| n.parse().ok()) else {
            continue;
        };
        // The files of other users' processes are hidden.
        let Ok(files) = fs::read_dir(path.join("fd")) else {
            continue;
        };
        let mut targets = files.flatten().filter_map(|f| fs::read_link(f.path()).ok());
        if targets.any(|target| target.as_os_str() == socket.as_str()) {
            let pid: u32 = pid;
            let name = fs::read_to_string(path.join("comm")).unwrap_or_default();
            return Some(format!("{} (process {pid})", name.trim()));
        }
    }
    None
}

/// Returns the inode of the socket that listens on a port, in a table such as `/proc/net/tcp`.
fn listener_inode(table: &str, port: u16) -> Option<u64> {
    /// State of a listening socket.
    const LISTEN: &str = "0A";
    table.lines().skip(1).find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let (_, local_port) = fields.get(1)?.rsplit_once(':')?;
        let is_listener = fields.get(3) == Some(&LISTEN)
            && u16::from_str_radix(local_port, 16).ok() == Some(port);
        is_listener.then(|| fields.get(9)?.parse().ok()).flatten()
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn limit_of_open_files_is_parsed() {
        let limits = "Limit  Soft Limit  Hard Limit  Units\n\
                      Max processes  7  7  processes\n\
                      Max open files            1024                 524288               files\n";
        assert_eq!(parse_open_files_max(limits), Some(1024));
        assert_eq!(parse_open_files_max("Max open files  unlimited  x"), None);
        assert_eq!(parse_open_files_max(""), None);
    }

    #[test]
    fn listener_is_found_by_port() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n\
                     0: 0100007F:2386 0100007F:9C40 01 00000000:00000000 00:00000000 00000000  0 0 11 1\n\
                     1: 0100007F:2386 00000000:0000 0A 00000000:00000000 00:00000000 00000000  0 0 22 1\n\
                     2: broken\n";
        assert_eq!(listener_inode(table, 9094), Some(22));
        assert_eq!(listener_inode(table, 9095), None);
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "requires /proc")]
    fn own_process_owns_its_port() {
        let listener = std::net::TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let owner = port_owner(listener.local_addr().unwrap().port()).unwrap();
        let own = format!("(process {})", std::process::id());
        assert!(owner.ends_with(&own), "{owner}");
    }

    #[test]
    fn readable_file_is_shared() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(!is_shared_file(file.path()).unwrap());
        let open = fs::Permissions::from_mode(0o640);
        fs::set_permissions(file.path(), open).unwrap();
        assert!(is_shared_file(file.path()).unwrap());
    }

    #[test]
    fn disk_has_free_space() {
        let space = disk_space(&std::env::temp_dir()).unwrap();
        assert!(space.total > 0 && space.free <= space.total, "{space:?}");
    }
}
