//! Follows the symbolic links to the files of a backup, which need the same care as other files.

use std::{
    fs::{self, File},
    io,
    os::{fd::AsFd, unix::fs::MetadataExt},
    path::{self, Path, PathBuf},
};

use super::partial_file::with_suffix;

/// Ends of the default names of the parts of a backup.
pub const SUFFIXES: [&str; 5] = [".records", ".sites", ".names", ".deny", ""];
/// Maximum number of links in a row, as in Linux.
const LINKS_MAX: usize = 40;

/// Returns the path to which a link leads, unless it passes a file descriptor, as `/dev/stdout` does.
#[must_use]
pub fn target(link: &Path) -> PathBuf {
    follow(link).unwrap_or_else(|| link.to_owned())
}

/// Returns whether a path leads to a file descriptor, such as that of `<(command)` in a shell.
#[must_use]
pub fn is_descriptor(path: &Path) -> bool {
    follow(path).is_none()
}

fn follow(link: &Path) -> Option<PathBuf> {
    let mut path = link.to_owned();
    for _ in 0..LINKS_MAX {
        let parent = path::absolute(&path).ok();
        let parent = parent.and_then(|path| fs::canonicalize(path.parent()?).ok());
        let parent = parent.unwrap_or_default();
        if parent.starts_with("/proc") || parent == Path::new("/dev/fd") {
            return None;
        }
        match fs::read_link(&path) {
            Ok(next) => path = parent.join(next),
            Err(_) => return Some(path),
        }
    }
    Some(link.to_owned())
}

/// Returns whether a path stands for standard output, a pipe, a device or a file descriptor.
#[must_use]
pub fn is_stream(path: &Path) -> bool {
    path == Path::new("-") || fs::symlink_metadata(target(path)).is_ok_and(|found| !found.is_file())
}

/// Opens a stream. The file behind a descriptor keeps what the shell has left in it.
pub fn open_stream(path: &Path) -> io::Result<File> {
    let (file, output) = (File::options().append(true).open(path)?, io::stdout());
    let output = File::from(output.as_fd().try_clone_to_owned()?);
    let identity = |file: &File| file.metadata().map(|meta| (meta.dev(), meta.ino()));
    // Standard error may share its position, and would overwrite what passes another descriptor.
    Ok(match identity(&file)? == identity(&output)? {
        true => output,
        false => file,
    })
}

/// Returns the path next to which the other parts of a backup are: the target of a link, unless the link has them.
#[must_use]
pub fn place_of_backup(pins: &Path) -> PathBuf {
    let mut suffixes = SUFFIXES.into_iter().filter(|suffix| !suffix.is_empty());
    match is_stream(pins)
        || suffixes.any(|suffix| fs::symlink_metadata(with_suffix(pins, suffix)).is_ok())
    {
        true => pins.to_owned(),
        false => target(pins),
    }
}
