//! Keeps the owner of the configuration directory.
//!
//! The service usually runs as its own user, and operators run other commands as root. The service
//! could not read the files that root creates.

use std::{
    fs::{self, File},
    io,
    os::{
        fd::AsRawFd as _,
        unix::fs::{MetadataExt as _, fchown},
    },
    path::{Path, PathBuf},
};

const ROOT: u32 = 0;
/// Maximum depth of the directories. The files of a peer need less.
const DEPTH_MAX: u32 = 8;

/// Gives the files that root has created in a directory to the owner of the directory, when the
/// value is dropped.
#[derive(Debug)]
pub(in crate::cli) struct OwnerGuard(PathBuf);

impl OwnerGuard {
    pub(in crate::cli) fn new(dir: &Path) -> Self {
        Self(dir.to_owned())
    }
}

impl Drop for OwnerGuard {
    fn drop(&mut self) {
        let is_root = fs::metadata("/proc/self").is_ok_and(|process| process.uid() == ROOT);
        if is_root && let Err(error) = give_to_owner(&self.0) {
            let path = self.0.display();
            let hint = "run `chown -R` with the user of the service";
            tracing::warn!(%path, %error, hint, "failed to change owner of new files");
        }
    }
}

fn give_to_owner(dir: &Path) -> io::Result<()> {
    let opened = match File::open(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    let owner = opened.metadata()?;
    if owner.uid() == ROOT {
        return Ok(());
    }
    give_entries(&opened, (owner.uid(), owner.gid()), DEPTH_MAX)
}

/// Changes the owner of all entries that belong to root.
///
/// The owner of the directory can replace entries at any time. Therefore, the function only changes
/// files that it has opened and compared, and follows no links.
fn give_entries(dir: &File, owner: (u32, u32), depth: u32) -> io::Result<()> {
    let path = format!("/proc/self/fd/{}", dir.as_raw_fd());
    for entry in fs::read_dir(path)? {
        let path = entry?.path();
        let found = match fs::symlink_metadata(&path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
            found => found?,
        };
        let is_new_file = found.is_file() && found.uid() == ROOT;
        if !found.is_dir() && !is_new_file {
            continue;
        }
        let entry = File::open(&path)?;
        let opened = entry.metadata()?;
        if (opened.dev(), opened.ino()) != (found.dev(), found.ino()) {
            continue;
        }
        // A file with several names can belong to another directory.
        if opened.uid() == ROOT && (opened.is_dir() || opened.nlink() == 1) {
            fchown(&entry, Some(owner.0), Some(owner.1))?;
        }
        if opened.is_dir() && depth > 0 {
            give_entries(&entry, owner, depth - 1)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{chown, symlink};

    use super::*;

    #[test]
    #[ignore = "requires root on Linux"]
    fn as_root_new_files_get_directory_owner() {
        const USER: u32 = 65_534;
        let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let outside = other.path().join("outside");
        fs::write(&outside, "").unwrap();
        let top = dir.path();
        fs::create_dir(top.join("state")).unwrap();
        fs::write(top.join("state/log"), "").unwrap();
        symlink(&outside, top.join("link")).unwrap();
        fs::write(top.join("first"), "").unwrap();
        fs::hard_link(top.join("first"), top.join("second")).unwrap();
        chown(top, Some(USER), Some(USER)).unwrap();
        drop(OwnerGuard::new(top));
        let owner = |path: &Path| fs::metadata(path).unwrap().uid();
        assert_eq!(owner(&top.join("state")), USER);
        assert_eq!(owner(&top.join("state/log")), USER);
        assert_eq!(owner(&top.join("first")), ROOT);
        assert_eq!(owner(&outside), ROOT);
        drop(OwnerGuard::new(&top.join("missing")));
    }
}
