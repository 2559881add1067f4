//! Finds the entries below a path, also while other programs move them.
//!
//! A walk misses an entry that moves into a directory that it has already listed. So it lists the
//! directories again, and adds what has arrived. To be left out, an entry has to move during each round.

use std::{
    collections::HashSet,
    ffi::OsString,
    fs, io,
    mem::{replace, take},
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::{Path, PathBuf},
};

use ipfs_cluster_ctl::client::upload::has_left;

use super::{UploadTree, WalkOptions};

/// Maximum number of further listings of a directory. A busy one has new entries each time.
const ROUNDS_MAX: usize = 3;

/// Entry of a directory.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Child {
    pub(super) name: OsString,
    pub(super) inode: u64,
    pub(super) is_directory: bool,
}

/// Path on the disk, and within the upload.
#[derive(Clone)]
struct Place {
    path: PathBuf,
    name: Vec<u8>,
}

impl Place {
    fn join(&self, child: &Child) -> Self {
        Self {
            path: self.path.join(&child.name),
            name: [&self.name[..], child.name.as_bytes()].join(&b'/'),
        }
    }
}

/// Directory with its latest entries.
struct Listing {
    place: Place,
    /// Devices and inodes of the directories down to this one.
    ancestors: Vec<(u64, u64)>,
    children: Vec<Child>,
}

/// Listing of one argument, which has a tree of its own.
pub(in crate::cmd) struct Walk<'a> {
    options: &'a WalkOptions,
    tree: &'a mut UploadTree,
    /// Each directory precedes those below it.
    listings: Vec<Listing>,
}

/// Returns whether a path of the upload is one of these, or below one.
fn is_within(name: &[u8], tops: &HashSet<Vec<u8>>) -> bool {
    let mut ends = (0..=name.len()).filter(|end| name.get(*end).is_none_or(|byte| *byte == b'/'));
    ends.any(|end| tops.contains(&name[..end]))
}

impl<'a> Walk<'a> {
    /// Adds an argument of the command, and all entries below.
    pub(in crate::cmd) fn start(
        options: &'a WalkOptions,
        path: &Path,
        tree: &'a mut UploadTree,
    ) -> io::Result<Self> {
        let name = match path.file_name() {
            Some(name) => name.as_bytes().to_vec(),
            None => fs::canonicalize(path)?
                .file_name()
                .map_or_else(Vec::new, |name| name.as_bytes().to_vec()),
        };
        let (listings, path) = (Vec::new(), path.to_owned());
        let mut walk = Self {
            options,
            tree,
            listings,
        };
        walk.add(Place { path, name }, Vec::new())?;
        Ok(walk)
    }

    fn add(&mut self, top: Place, mut ancestors: Vec<(u64, u64)>) -> io::Result<()> {
        let (mut open, is_arrival) = (vec![top], !ancestors.is_empty());
        while let Some(place) = open.pop() {
            let (Place { path, name }, argument) = (&place, ancestors.is_empty());
            let added = (self.options).add_entry(path, name, argument, &mut ancestors, self.tree);
            match added {
                Ok(None) => {}
                Ok(Some(children)) => {
                    // The stack is reversed, so that entries are sorted by name and follow their directory.
                    open.extend(children.iter().rev().map(|child| place.join(child)));
                    self.listings.push(Listing {
                        place,
                        ancestors: ancestors.clone(),
                        children,
                    });
                }
                Err(error) if argument => return Err(error),
                // A link without a target has not left.
                Err(error) if is_arrival && has_left(&error) && !path.is_symlink() => {}
                Err(error) => self.report(place.path, error)?,
            }
        }
        Ok(())
    }

    fn report(&mut self, path: PathBuf, error: io::Error) -> io::Result<()> {
        match &mut self.tree.problems {
            Some(problems) => problems.push((path, error)),
            // Only the errors of the system lack the path.
            None if error.raw_os_error().is_none() => return Err(error),
            None => return Err(io::Error::other(format!("{}: {error}", path.display()))),
        }
        Ok(())
    }

    /// Adds the entries that have appeared or replaced others since the listing of their directory.
    /// They can come from any argument, so each round passes through all.
    pub(in crate::cmd) fn finish(walks: &mut [Self]) -> io::Result<()> {
        // A replaced entry may have moved, and only a further round would find it.
        for round in 1..=ROUNDS_MAX {
            let mut goes_on = false;
            for walk in &mut *walks {
                goes_on |= walk.add_round(round < ROUNDS_MAX)?;
            }
            if !goes_on {
                break;
            }
        }
        Ok(())
    }

    /// Returns whether a further round may find more.
    fn add_round(&mut self, replaces: bool) -> io::Result<bool> {
        let (mut names, mut arrivals, mut has_moved) = (HashSet::new(), Vec::new(), false);
        for mut listing in take(&mut self.listings) {
            if !names.is_empty() && is_within(&listing.place.name, &names) {
                continue;
            }
            match self.list_again(&mut listing, replaces) {
                Ok(places) => {
                    names.extend(places.iter().map(|place| place.name.clone()));
                    let with_ancestors = |place| (place, listing.ancestors.clone());
                    arrivals.extend(places.into_iter().map(with_ancestors));
                    self.listings.push(listing);
                }
                // The directory arrives elsewhere.
                Err(error) if has_left(&error) => has_moved = true,
                Err(error) => self.report(listing.place.path, error)?,
            }
        }
        if arrivals.is_empty() {
            return Ok(has_moved);
        }
        self.forget(&names);
        for (place, ancestors) in arrivals {
            self.add(place, ancestors)?;
        }
        let is_slash = |byte: &u8| *byte == b'/';
        (self.tree.uploads).sort_by(|a, b| a.path.split(is_slash).cmp(b.path.split(is_slash)));
        Ok(true)
    }

    /// Updates a listing, and returns what has arrived.
    fn list_again(&mut self, listing: &mut Listing, replaces: bool) -> io::Result<Vec<Place>> {
        let (options, place, argument) =
            (self.options, &listing.place, listing.ancestors.len() == 1);
        // A symbolic link in its place could lead to private files.
        let meta = options.metadata(&place.path, argument)?;
        if !meta.is_dir() || listing.ancestors.last() != Some(&(meta.dev(), meta.ino())) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let children = options.children(&place.path, &mut self.tree.omitted)?;
        let known = replace(&mut listing.children, children);
        let was_left_out = known.is_empty() && !argument && !options.empty_dirs;
        if was_left_out && !listing.children.is_empty() {
            return Ok(vec![place.clone()]);
        }
        let is_new = |child: &&Child| match known.binary_search_by(|it| it.name.cmp(&child.name)) {
            Ok(at) => replaces && known[at] != **child,
            Err(_) => true,
        };
        let arrivals = listing.children.iter().filter(is_new);
        Ok(arrivals.map(|child| place.join(child)).collect())
    }

    /// Removes the entries with these paths, and all below them.
    fn forget(&mut self, names: &HashSet<Vec<u8>>) {
        let uploads = &mut self.tree.uploads;
        let removed = uploads.extract_if(.., |exact| is_within(&exact.path, names));
        self.tree.bytes -= removed.map(|exact| exact.size()).sum::<u64>();
        (self.listings).retain(|listing| !is_within(&listing.place.name, names));
    }
}

#[cfg(test)]
mod tests {
    use super::{super::tests::recursive, *};

    fn describe(tree: &UploadTree) -> (Vec<(&str, u64)>, u64) {
        let uploads = tree.uploads.iter();
        let entries = uploads.map(|exact| (exact.entry.name.as_str(), exact.size()));
        (entries.collect(), tree.bytes)
    }

    #[test]
    fn entries_that_arrive_behind_the_walk_are_added() {
        let temp = tempfile::tempdir().unwrap();
        let at = |path: &str| temp.path().join(path);
        // Each file has another size. The walk cannot reach those in `ahead`.
        let files = "d/a/over d/a.txt d/log d/s/old ahead/over ahead/p/q/x ahead/s/new ahead/log";
        for (size, file) in files.split(' ').enumerate() {
            fs::create_dir_all(at(file).parent().unwrap()).unwrap();
            fs::write(at(file), vec![0; size + 1]).unwrap();
        }
        let (options, mut tree) = (recursive(), UploadTree::default());
        let walk = Walk::start(&options, &at("d"), &mut tree).unwrap();
        for (from, to) in [
            ("ahead/p", "d/a/p"),
            ("ahead/over", "d/a/over"),
            ("d/log", "d/log.1"),
            ("ahead/log", "d/log"),
            ("d/s", "d/t"),
            ("ahead/s", "d/s"),
        ] {
            fs::rename(at(from), at(to)).unwrap();
        }
        Walk::finish(&mut [walk]).unwrap();
        let mut later = UploadTree::default();
        options.add_path(&at("d"), &mut later).unwrap();
        assert_eq!(describe(&tree), describe(&later));
        assert_eq!(tree.bytes, (2..=8).sum::<u64>());
    }

    #[test]
    fn file_that_moves_into_an_earlier_argument_is_added() {
        let temp = tempfile::tempdir().unwrap();
        let at = |path: &str| temp.path().join(path);
        for directory in ["done", "inbox"] {
            fs::create_dir(at(directory)).unwrap();
        }
        fs::write(at("inbox/x"), "x").unwrap();
        let (options, [mut done, mut inbox]) = (recursive(), <[UploadTree; 2]>::default());
        let first = Walk::start(&options, &at("done"), &mut done).unwrap();
        fs::rename(at("inbox/x"), at("done/x")).unwrap();
        let second = Walk::start(&options, &at("inbox"), &mut inbox).unwrap();
        Walk::finish(&mut [first, second]).unwrap();
        let entries = vec![("done", 0), ("done/x", 1), ("inbox", 0)];
        assert_eq!(describe(&done.join(inbox)), (entries, 1));
    }

    #[test]
    fn link_without_a_target_is_named() {
        let temp = tempfile::tempdir().unwrap();
        let (mut options, mut tree) = (recursive(), UploadTree::default());
        options.dereference_symlinks = true;
        let walk = Walk::start(&options, temp.path(), &mut tree).unwrap();
        std::os::unix::fs::symlink("none", temp.path().join("link")).unwrap();
        let later = options.add_path(temp.path(), &mut UploadTree::default());
        for result in [Walk::finish(&mut [walk]), later] {
            let error = result.unwrap_err().to_string();
            assert!(error.contains("/link: No such file"), "{error}");
        }
    }

    #[test]
    fn second_listing_follows_no_link_and_adds_a_directory_that_was_empty() {
        let temp = tempfile::tempdir().unwrap();
        let at = |path: &str| temp.path().join(path);
        for directory in ["d/empty", "d/link/sub", "private/sub"] {
            fs::create_dir_all(at(directory)).unwrap();
        }
        fs::write(at("private/sub/key"), "secret").unwrap();
        let (mut options, mut tree) = (recursive(), UploadTree::default());
        options.empty_dirs = false;
        let mut walk = Walk::start(&options, &at("d"), &mut tree).unwrap();
        fs::write(at("d/empty/x"), "x").unwrap();
        fs::remove_dir_all(at("d/link")).unwrap();
        std::os::unix::fs::symlink("../private", at("d/link")).unwrap();
        assert!(walk.add_round(false).unwrap());
        let entries = vec![("d", 0), ("d/empty", 0), ("d/empty/x", 1), ("d/link", 0)];
        assert_eq!(describe(&tree), (entries, 1));
    }
}
