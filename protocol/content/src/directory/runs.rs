//! Builds trees that exceed the memory. The caller stores parts of the tree as sorted runs, and [`MergedRuns`] reads them.
//!
//! Names are sorted by their positions in a trie, so one pass also builds directories of any size.

use std::{
    collections::BTreeMap,
    io::{self, BufRead},
};

use ipfs_cluster_core::id::Cid;

use super::{
    Attributes, Block, DagRoot, DirectoryTree, ImportOptions, ImportedDirectory, Parents,
    TreeEntry, TreePath, UnixFs, UnixFsType, components, hamt,
};

/// Number of entries and directories in one step.
const STEP_ENTRIES: usize = 1024;

type Entry = (TreePath, TreeEntry);

fn sort_key(path: &TreePath) -> Vec<u8> {
    let mut key = Vec::new();
    for name in components(&path.0) {
        key.extend(hamt::position(name).to_be_bytes());
        key.extend(name);
        key.push(b'/');
    }
    key
}

impl DirectoryTree {
    /// Encodes each entry as path, CID and value with their lengths, and a checksum. A directory has no CID.
    #[doc(hidden)]
    #[must_use]
    pub fn into_run(self) -> Vec<u8> {
        let (mut entries, mut run) = (Vec::from_iter(&self.entries), Vec::new());
        entries.sort_by_cached_key(|(path, _)| sort_key(path));
        for (path, entry) in entries {
            let (cid, value) = match *entry {
                TreeEntry::File(root) => (root.cid.to_bytes(), root.dag_size.to_be_bytes().into()),
                TreeEntry::Directory(attributes) => (
                    Vec::new(),
                    UnixFs {
                        attributes,
                        ..UnixFs::new(UnixFsType::Directory)
                    }
                    .encode(),
                ),
            };
            let sum = checksum([&path.0, &cid, &value]);
            for field in [&path.0[..], &cid, &value, &sum] {
                run.extend((field.len() as u32).to_be_bytes());
                run.extend(field);
            }
        }
        run
    }
}

fn checksum(fields: [&[u8]; 3]) -> [u8; 8] {
    hamt::position(&fields.concat()).to_be_bytes()
}

fn read_entry(run: &mut impl BufRead) -> io::Result<Entry> {
    let mut field = || {
        let (mut len, mut bytes) = ([0; 4], Vec::new());
        run.read_exact(&mut len)?;
        io::Read::read_to_end(
            &mut io::Read::take(&mut *run, u32::from_be_bytes(len).into()),
            &mut bytes,
        )
        .map(|_| bytes)
    };
    let (path, cid, value) = (field()?, field()?, field()?);
    if field()? != checksum([&path, &cid, &value]) {
        return Err(io::Error::other("a temporary file is damaged"));
    }
    let entry = match (Cid::from_bytes(&cid), value.first_chunk()) {
        (Ok(cid), Some(size)) => TreeEntry::File(DagRoot {
            cid,
            file_size: 0,
            dag_size: u64::from_be_bytes(*size),
        }),
        _ => TreeEntry::Directory(UnixFs::decode(&value).map_err(io::Error::other)?.attributes),
    };
    Ok((TreePath(path.into()), entry))
}

/// Builds the directories of several runs, each after its subdirectories.
#[derive(Debug)]
pub struct MergedRuns<R> {
    runs: Vec<R>,
    /// First unread entry of each run, by its key and the number of the run.
    heads: BTreeMap<(Vec<u8>, usize), Entry>,
    /// Latest entry, against which the tree checks the next one.
    window: DirectoryTree,
    /// Checked entry that waits for the end of a directory.
    next: Option<Entry>,
    omits_empty_directories: bool,
    parents: Parents,
}

impl<R: BufRead> MergedRuns<R> {
    pub fn new(
        runs: Vec<R>,
        wrap: Option<Attributes>,
        omits_empty_directories: bool,
    ) -> io::Result<Self> {
        let mut merged = Self {
            runs,
            heads: BTreeMap::new(),
            window: DirectoryTree::default(),
            next: None,
            omits_empty_directories,
            parents: Parents::new(wrap, true),
        };
        (0..merged.runs.len()).try_for_each(|run| merged.read_head(run))?;
        Ok(merged)
    }

    fn read_head(&mut self, run: usize) -> io::Result<()> {
        if !self.runs[run].fill_buf()?.is_empty() {
            let entry = read_entry(&mut self.runs[run])?;
            self.heads.insert((sort_key(&entry.0), run), entry);
        }
        Ok(())
    }

    fn next_entry(&mut self) -> io::Result<Option<Entry>> {
        while !(self.heads.is_empty() && self.window.entries.is_empty()) {
            let mut following = None;
            if let Some(((_, run), (path, entry))) = self.heads.pop_first() {
                self.read_head(run)?;
                let checked = match entry {
                    TreeEntry::File(root) => self.window.insert(&path.0, root),
                    TreeEntry::Directory(attributes) => {
                        self.window.insert_directory(&path.0, attributes)
                    }
                };
                checked.map_err(io::Error::other)?;
                following = Some(path);
            }
            let earlier = self
                .window
                .entries
                .extract_if(.., |path, _| Some(path) != following.as_ref())
                .next();
            if let Some((path, entry)) = earlier
                && !(self.omits_empty_directories
                    && entry.is_empty_directory(&path, following.as_ref(), self.parents.wraps))
            {
                return Ok(Some((path, entry)));
            }
        }
        Ok(None)
    }

    /// Appends the next blocks. Returns the directories that these complete, or `None` at the end.
    pub fn step(
        &mut self,
        options: &ImportOptions,
        out: &mut Vec<Block>,
    ) -> io::Result<Option<Vec<ImportedDirectory>>> {
        if self.parents.open.is_empty() {
            return Ok(None);
        }
        let mut closed = Vec::new();
        for _ in 0..STEP_ENTRIES {
            if self.next.is_none() {
                self.next = self.next_entry()?;
            }
            match &self.next {
                Some(next)
                    if self
                        .parents
                        .add(next, options, out)
                        .map_err(io::Error::other)? =>
                {
                    self.next = None
                }
                _ => closed.extend(
                    self.parents
                        .close_directory(options, out)
                        .map_err(io::Error::other)?,
                ),
            }
        }
        Ok(Some(closed))
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::{super::symlink, *};

    proptest! {
        #[test]
        fn runs_build_the_same_tree(paths in vec(("([ab]/){0,2}[a-z]{1,2}", 0..5_u8), 1..80), wraps: bool, omits: bool) {
            let mut options = ImportOptions::default();
            (options.directories.sharding_threshold, options.directories.fanout) = (100, 8);
            let tree = |paths: &[(String, u8)]| paths.iter().try_fold(DirectoryTree::default(), |mut tree, (path, kind)| {
                match kind {
                    0 | 1 => tree.insert_directory(path, Attributes { mode: Some(0o700 + u32::from(*kind)), mtime: None }),
                    _ => tree.insert(path, symlink(&[kind / 4], &options.cid_options, Attributes::default(), &mut Vec::new())),
                }.ok().map(|()| tree)
            });
            let (wrap, mut blocks, mut expected_blocks) = (wraps.then(Attributes::default), Vec::new(), Vec::new());
            let expected = tree(&paths).map(|mut tree| {
                tree.wrap = wrap;
                if omits {
                    tree.remove_empty_directories();
                }
                tree.finish(&options, &mut expected_blocks).unwrap()
            });
            let runs: Option<_> = paths.chunks(7).map(|part| Some(io::Cursor::new(tree(part)?.into_run()))).collect();
            let found = runs.and_then(|runs| MergedRuns::new(runs, wrap, omits).unwrap().step(&options, &mut blocks).ok()?);
            prop_assert!(found.is_none() || expected_blocks.iter().all(|block| blocks.contains(block)));
            let by_path = |all: Vec<ImportedDirectory>| BTreeMap::from_iter(all.into_iter().map(|d| (d.path, d.root)));
            prop_assert_eq!(found.map(by_path), expected.map(by_path));
        }
    }
}
