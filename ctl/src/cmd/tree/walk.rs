//! Finds the entries below a path, also while other programs move them.
//!
//! A walk misses an entry that moves into a directory that it has already listed. So it lists the
//! directories again, and adds what has arrived. To be left out, an entry has to move during each round.

use std::{
    collections::HashSet,
    ffi::OsString,
    io,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use super::{UploadTree, WalkOptions};

/// Maximum number of further listings of a directory. A busy one has new entries each time.
const ROUNDS_MAX: usize = 3;

/// Entry of a directory.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Child {
    pub(super) name: OsString,
    pub(super) inode: u64,
}

/// Path on the disk, and within the upload.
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

pub(super) struct Walk<'a> {
    options: &'a WalkOptions,
    tree: &'a mut UploadTree,
    /// Position of the first entry of this walk in the tree.
    start: usize,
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
    pub(super) fn start(
        options: &'a WalkOptions,
        path: &Path,
        name: Vec<u8>,
        tree: &'a mut UploadTree,
    ) -> io::Result<Self> {
        let (start, listings, path) = (tree.uploads.len(), Vec::new(), path.to_owned());
        let mut walk = Self {
            options,
            tree,
            start,
            listings,
        };
        walk.add(Place { path, name }, Vec::new())?;
        Ok(walk)
    }

    fn add(&mut self, top: Place, mut ancestors: Vec<(u64, u64)>) -> io::Result<()> {
        let mut open = vec![top];
        while let Some(place) = open.pop() {
            let (Place { path, name }, argument) = (&place, ancestors.is_empty());
            let added = (self.options).add_entry(path, name, argument, &mut ancestors, self.tree);
            match (added, &mut self.tree.problems) {
                (Ok(None), _) => {}
                (Ok(Some(children)), _) => {
                    // The stack is reversed, so that entries are sorted by name and follow their directory.
                    open.extend(children.iter().rev().map(|child| place.join(child)));
                    self.listings.push(Listing {
                        place,
                        ancestors: ancestors.clone(),
                        children,
                    });
                }
                (Err(error), Some(problems)) if !argument => problems.push((place.path, error)),
                (Err(error), _) => return Err(error),
            }
        }
        Ok(())
    }

    /// Adds the entries that have appeared or replaced others since the listing of their directory.
    pub(super) fn add_arrivals(&mut self) -> io::Result<()> {
        // A replaced entry may have moved, and only a further round would find it.
        for round in 1..=ROUNDS_MAX {
            if !self.add_round(round < ROUNDS_MAX)? {
                break;
            }
        }
        Ok(())
    }

    /// Returns whether an entry has arrived.
    fn add_round(&mut self, replaces: bool) -> io::Result<bool> {
        let (mut names, mut arrivals) = (HashSet::new(), Vec::new());
        for listing in &mut self.listings {
            if !names.is_empty() && is_within(&listing.place.name, &names) {
                continue;
            }
            // A directory that has moved arrives elsewhere.
            let Ok(children) = self.options.children(&listing.place.path, &mut Vec::new()) else {
                continue;
            };
            for child in &children {
                let known = &listing.children;
                match known.binary_search_by(|known| known.name.cmp(&child.name)) {
                    Ok(at) if known[at] == *child || !replaces => continue,
                    _ => {}
                }
                let place = listing.place.join(child);
                names.insert(place.name.clone());
                arrivals.push((place, listing.ancestors.clone()));
            }
            listing.children = children;
        }
        if arrivals.is_empty() {
            return Ok(false);
        }
        self.forget(&names);
        for (place, ancestors) in arrivals {
            self.add(place, ancestors)?;
        }
        let is_slash = |byte: &u8| *byte == b'/';
        self.tree.uploads[self.start..]
            .sort_by(|a, b| a.path.split(is_slash).cmp(b.path.split(is_slash)));
        Ok(true)
    }

    /// Removes the entries with these paths, and all below them.
    fn forget(&mut self, names: &HashSet<Vec<u8>>) {
        let uploads = &mut self.tree.uploads;
        let removed = uploads.extract_if(self.start.., |exact| is_within(&exact.path, names));
        self.tree.bytes -= removed.map(|exact| exact.size()).sum::<u64>();
        (self.listings).retain(|listing| !is_within(&listing.place.name, names));
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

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
        let mut walk = Walk::start(&options, &at("d"), b"d".into(), &mut tree).unwrap();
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
        walk.add_arrivals().unwrap();
        let mut later = UploadTree::default();
        options.add_path(&at("d"), &mut later).unwrap();
        assert_eq!(describe(&tree), describe(&later));
        assert_eq!(tree.bytes, (2..=8).sum::<u64>());
    }
}
