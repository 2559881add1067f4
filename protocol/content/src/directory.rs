//! Builds UnixFS directories and symlinks.
//!
//! [`DirectoryBuilder`] builds one directory. [`DirectoryTree`] builds nested directories. It takes
//! the entries in any order under their paths. A [`DirectoryWriter`] then emits one directory after
//! the other. Files are imported beforehand. The tree keeps only their paths and roots. It does not
//! store the directories above a file, because a short path can name hundreds of them.

#[doc(hidden)]
pub mod runs;

use std::{
    cmp::Ordering,
    collections::{BTreeMap, btree_map},
    iter::Peekable,
    ops::Bound,
};

use ipfs_cluster_core::limits::PATH_DEPTH_MAX;

use super::{
    Block, DagRoot,
    dag_pb::{DagPbLink, DagPbNode},
    hamt::{self, TrieWriter},
    options::{CidOptions, ImportOptions, OptionsError},
    protobuf::varint_len,
    push_node,
    unixfs::{Attributes, UnixFs, UnixFsType},
};

/// Builder of a directory.
#[derive(Debug, Clone, Default)]
pub struct DirectoryBuilder {
    entries: BTreeMap<Vec<u8>, DagRoot>,
    /// Size of all names and CIDs in bytes, which determines whether the directory is sharded.
    estimate: usize,
    /// Size of the encoded links in bytes, which some options use instead.
    encoded: usize,
    attributes: Attributes,
}

impl DirectoryBuilder {
    /// Creates an empty directory.
    #[must_use]
    pub fn new(attributes: Attributes) -> Self {
        Self {
            attributes,
            ..Self::default()
        }
    }

    /// Adds an entry, or replaces the entry with the same name.
    pub fn insert(&mut self, name: Vec<u8>, root: DagRoot) {
        let size = |name: &[u8], r: &DagRoot| name.len() + r.cid.0.encoded_len();
        let encoded = |name: &[u8], r: &DagRoot| {
            field_len(
                field_len(r.cid.0.encoded_len())
                    + field_len(name.len())
                    + 1
                    + varint_len(r.dag_size),
            )
        };
        self.estimate += size(&name, &root);
        self.encoded += encoded(&name, &root);
        if let Some(old) = self.entries.get(&name) {
            self.estimate -= size(&name, old);
            self.encoded -= encoded(&name, old);
        }
        self.entries.insert(name, root);
    }

    fn data(&self) -> Vec<u8> {
        let mut fs = UnixFs::new(UnixFsType::Directory);
        fs.attributes = self.attributes;
        fs.encode()
    }

    /// Returns the entries in a trie, if they are too many for one block.
    fn to_trie(
        &self,
        options: &ImportOptions,
        out: &mut Vec<Block>,
    ) -> Result<Option<TrieWriter>, OptionsError> {
        let limits = &options.directories;
        if limits.links_max.is_none_or(|max| self.entries.len() <= max)
            && !limits.is_exceeded(self.estimate, || {
                self.encoded + field_len(self.data().len())
            })
        {
            return Ok(None);
        }
        let (mut entries, mut trie) = (
            Vec::from_iter(&self.entries),
            TrieWriter::new(limits.fanout),
        );
        entries.sort_by_cached_key(|(name, _)| hamt::position(name));
        for (name, root) in entries {
            trie.push(name.clone(), *root, &options.cid_options, out)?;
        }
        Ok(Some(trie))
    }

    /// Builds the blocks of the directory. The root is the last block. A large directory becomes a
    /// trie of blocks.
    ///
    /// The caller has checked the options.
    pub fn build(
        &self,
        options: &ImportOptions,
        out: &mut Vec<Block>,
    ) -> Result<DagRoot, OptionsError> {
        if let Some(trie) = self.to_trie(options, out)? {
            return Ok(trie.finish(self.attributes, &options.cid_options, out));
        }
        let entries = self.entries.iter();
        let links = entries.map(|(name, root)| DagPbLink {
            cid: root.cid,
            name: name.clone(),
            dag_size: root.dag_size,
        });
        let node = DagPbNode {
            links: links.collect(),
            data: Some(self.data()),
        };
        Ok(push_node(&options.cid_options, &node, 0, out))
    }
}

/// Returns the size of a field of protobuf with this number of bytes.
fn field_len(bytes: usize) -> usize {
    1 + varint_len(bytes as u64) + bytes
}

/// Builds a symbolic link. Of the attributes, it only stores the modification time.
pub fn symlink(
    target: &[u8],
    cid_options: &CidOptions,
    attributes: Attributes,
    out: &mut Vec<Block>,
) -> DagRoot {
    let mut fs = UnixFs::new(UnixFsType::Symlink);
    fs.data = Some(target.to_vec());
    fs.attributes.mtime = attributes.mtime;
    let node = DagPbNode {
        links: vec![],
        data: Some(fs.encode()),
    };
    push_node(cid_options, &node, 0, out)
}

/// Error of adding an entry to a [`DirectoryTree`]. Bytes that are not UTF-8 are replaced in the path.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TreeError {
    /// The path is empty, or a component is empty, `.` or `..`.
    #[error("{0:?} is not a path within the upload")]
    Path(String),
    /// The path has too many components.
    #[error("{0:?} has more than {PATH_DEPTH_MAX} components")]
    Depth(String),
    /// The path already names an entry of another type, or continues below a file.
    #[error("{0:?} is both a file and a directory")]
    Conflict(String),
    /// Two files with different content have the same path.
    #[error("two files are called {0:?}; rename one of them")]
    Duplicate(String),
}

/// Path from the root, in any encoding. Paths are ordered by their components, so that a directory
/// precedes its contents and nothing else lies between them.
#[derive(Debug, PartialEq, Eq)]
struct TreePath(Box<[u8]>);

fn components(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/')
}

/// Returns the start of a path for an error message.
fn shortened(path: &[u8]) -> String {
    String::from_utf8_lossy(path).chars().take(256).collect()
}

impl TreePath {
    fn new(path: &[u8]) -> Result<Self, TreeError> {
        if components(path).any(|part| matches!(part, b"" | b"." | b"..")) {
            return Err(TreeError::Path(shortened(path)));
        }
        if components(path).count() > PATH_DEPTH_MAX {
            return Err(TreeError::Depth(shortened(path)));
        }
        Ok(Self(path.into()))
    }

    /// Returns the components below a directory, or `None` if the path is not below it. The result
    /// is empty if the path is the directory itself.
    fn below(&self, directory: &[u8]) -> Option<&[u8]> {
        match self.0.strip_prefix(directory)? {
            rest if directory.is_empty() || rest.is_empty() => Some(rest),
            rest => rest.strip_prefix(b"/"),
        }
    }
}

impl Ord for TreePath {
    fn cmp(&self, other: &Self) -> Ordering {
        components(&self.0).cmp(components(&other.0))
    }
}

impl PartialOrd for TreePath {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[derive(Debug)]
enum TreeEntry {
    Directory(Attributes),
    /// File or symbolic link.
    File(DagRoot),
}

impl TreeEntry {
    /// Returns whether the entry is a directory that has no entries and is not outermost.
    fn is_empty_directory(&self, path: &TreePath, next: Option<&TreePath>, wraps: bool) -> bool {
        matches!(self, Self::Directory(_))
            && (wraps || path.0.contains(&b'/'))
            && next.is_none_or(|next| next.below(&path.0).is_none())
    }
}

/// Files, symbolic links and directories by path.
#[derive(Debug, Default)]
pub struct DirectoryTree {
    entries: BTreeMap<TreePath, TreeEntry>,
    /// Attributes of the directory that contains all entries, if requested.
    wrap: Option<Attributes>,
}

/// Imported directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportedDirectory {
    /// Path with `/` as separator, or an empty string for the wrapping directory. Bytes that are not
    /// UTF-8 are replaced.
    pub path: String,
    /// Root of the directory.
    pub root: DagRoot,
}

impl DirectoryTree {
    /// Adds a file or a symbolic link. The parent directories need no own entries. The same file can
    /// be added again.
    pub fn insert(&mut self, path: impl AsRef<[u8]>, root: DagRoot) -> Result<(), TreeError> {
        let path = path.as_ref();
        let key = self.checked_path(path)?;
        let mut following = self
            .entries
            .range((Bound::Included(&key), Bound::Unbounded));
        if let Some((next, entry)) = following.next()
            && next.below(path).is_some()
        {
            match entry {
                TreeEntry::File(known) if *next == key && known.cid == root.cid => return Ok(()),
                TreeEntry::File(_) if *next == key => {
                    return Err(TreeError::Duplicate(shortened(path)));
                }
                _ => return Err(TreeError::Conflict(shortened(path))),
            }
        }
        self.entries.insert(key, TreeEntry::File(root));
        Ok(())
    }

    /// Adds a directory.
    pub fn insert_directory(
        &mut self,
        path: impl AsRef<[u8]>,
        attributes: Attributes,
    ) -> Result<(), TreeError> {
        let path = path.as_ref();
        let key = self.checked_path(path)?;
        if let Some(TreeEntry::File(_)) = self.entries.get(&key) {
            return Err(TreeError::Conflict(shortened(path)));
        }
        self.entries.insert(key, TreeEntry::Directory(attributes));
        Ok(())
    }

    /// Removes the directories without entries, except for the outermost ones.
    pub fn remove_empty_directories(&mut self) {
        let wraps = self.wrap.is_some();
        let mut entries = std::mem::take(&mut self.entries).into_iter().peekable();
        while let Some((path, entry)) = entries.next() {
            if !entry.is_empty_directory(&path, entries.peek().map(|next| &next.0), wraps) {
                self.entries.insert(path, entry);
            }
        }
    }

    /// Wraps all entries in another directory.
    pub fn wrap(&mut self, attributes: Attributes) {
        self.wrap = Some(attributes);
    }

    /// Parses a path and checks that none of its parents is a file.
    fn checked_path(&self, path: &[u8]) -> Result<TreePath, TreeError> {
        let key = TreePath::new(path)?;
        // No path is ordered between a file and the paths below it.
        match self.entries.range(..&key).next_back() {
            Some((file, TreeEntry::File(_))) if key.below(&file.0).is_some() => {
                Err(TreeError::Conflict(shortened(path)))
            }
            _ => Ok(key),
        }
    }

    /// Starts to build the directories.
    #[must_use]
    pub fn into_writer(self) -> DirectoryWriter {
        DirectoryWriter {
            entries: self.entries.into_iter().peekable(),
            parents: Parents::new(self.wrap, false),
        }
    }

    /// Builds all directories and keeps their blocks in memory.
    pub fn finish(
        self,
        options: &ImportOptions,
        out: &mut Vec<Block>,
    ) -> Result<Vec<ImportedDirectory>, OptionsError> {
        let mut writer = self.into_writer();
        let next = || writer.next_directory(options, out).transpose();
        std::iter::from_fn(next).collect()
    }
}

/// Builds the directories of a [`DirectoryTree`] in the order of Kubo: sorted by name, and each
/// directory after its subdirectories. The writer only keeps the directories on the path to the
/// current one.
#[derive(Debug)]
pub struct DirectoryWriter {
    entries: Peekable<btree_map::IntoIter<TreePath, TreeEntry>>,
    parents: Parents,
}

impl DirectoryWriter {
    /// Appends the blocks of the next directory, or returns `None` after the last one.
    pub fn next_directory(
        &mut self,
        options: &ImportOptions,
        out: &mut Vec<Block>,
    ) -> Result<Option<ImportedDirectory>, OptionsError> {
        while let Some(next) = self.entries.peek()
            && self.parents.add(next, options, out)?
        {
            self.entries.next();
        }
        self.parents.close_directory(options, out)
    }
}

/// Directories on the path to the latest entry.
#[derive(Debug)]
struct Parents {
    wraps: bool,
    /// Whether the entries of a directory come in the order of its trie, so that they need not stay in memory.
    streams: bool,
    /// Path of the innermost directory.
    path: Vec<u8>,
    open: Vec<OpenDirectory>,
}

#[derive(Debug, Default)]
struct OpenDirectory {
    /// Length of the path of the parent.
    parent_len: usize,
    builder: DirectoryBuilder,
    trie: Option<TrieWriter>,
}

impl Parents {
    fn new(wrap: Option<Attributes>, streams: bool) -> Self {
        let builder = DirectoryBuilder::new(wrap.unwrap_or_default());
        Self {
            wraps: wrap.is_some(),
            streams,
            path: Vec::new(),
            open: vec![OpenDirectory {
                builder,
                ..OpenDirectory::default()
            }],
        }
    }

    /// Adds an entry. Returns false if the innermost directory ends before.
    fn add(
        &mut self,
        (path, entry): &(TreePath, TreeEntry),
        options: &ImportOptions,
        out: &mut Vec<Block>,
    ) -> Result<bool, OptionsError> {
        while let Some(rest) = path.below(&self.path) {
            let name = components(rest).next().unwrap_or_default();
            match (entry, self.open.last_mut()) {
                (TreeEntry::File(root), _) if name.len() == rest.len() => {
                    self.link(name, *root, options, out)?;
                    return Ok(true);
                }
                // A directory is ordered before its entries.
                (TreeEntry::Directory(attributes), Some(open)) if rest.is_empty() => {
                    open.builder.attributes = *attributes;
                    return Ok(true);
                }
                _ => {}
            }
            self.open.push(OpenDirectory {
                parent_len: self.path.len(),
                ..OpenDirectory::default()
            });
            if !self.path.is_empty() {
                self.path.push(b'/');
            }
            self.path.extend_from_slice(name);
        }
        Ok(false)
    }

    fn link(
        &mut self,
        name: &[u8],
        root: DagRoot,
        options: &ImportOptions,
        out: &mut Vec<Block>,
    ) -> Result<(), OptionsError> {
        let is_built = self.wraps || self.open.len() > 1;
        match self.open.last_mut().filter(|_| is_built) {
            Some(OpenDirectory {
                trie: Some(trie), ..
            }) => trie.push(name.into(), root, &options.cid_options, out)?,
            Some(OpenDirectory { builder, trie, .. }) => {
                builder.insert(name.into(), root);
                if self.streams {
                    *trie = builder.to_trie(options, out)?;
                }
            }
            None => {}
        }
        Ok(())
    }

    fn close_directory(
        &mut self,
        options: &ImportOptions,
        out: &mut Vec<Block>,
    ) -> Result<Option<ImportedDirectory>, OptionsError> {
        let Some(OpenDirectory {
            parent_len,
            builder,
            trie,
        }) = self.open.pop()
        else {
            return Ok(None);
        };
        if self.open.is_empty() && !self.wraps {
            return Ok(None);
        }
        let root = match trie {
            Some(trie) => trie.finish(builder.attributes, &options.cid_options, out),
            None => builder.build(options, out)?,
        };
        let path = self.path.clone();
        self.path.truncate(parent_len);
        let name = &path[parent_len..];
        self.link(name.strip_prefix(b"/").unwrap_or(name), root, options, out)?;
        let path = String::from_utf8_lossy(&path).into_owned();
        Ok(Some(ImportedDirectory { path, root }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file() -> DagRoot {
        DagRoot {
            cid: crate::hash::build_cid(1, 0x55, 0x12, 32, b"x").unwrap(),
            file_size: 1,
            dag_size: 1,
        }
    }

    #[test]
    fn directories_follow_their_contents_and_wrapper_is_last() {
        let mut tree = DirectoryTree::default();
        tree.insert("a/b/c", file()).unwrap();
        tree.insert("d", file()).unwrap();
        tree.insert_directory("a/e", Attributes::default()).unwrap();
        tree.wrap(Attributes::default());
        let mut out = vec![];
        let done = tree.finish(&ImportOptions::default(), &mut out).unwrap();
        let paths: Vec<_> = done.iter().map(|f| f.path.as_str()).collect();
        assert_eq!(paths, ["a/b", "a/e", "a", ""]);
        assert_eq!(out.last().unwrap().cid, done.last().unwrap().root.cid);
    }

    #[test]
    fn directory_precedes_names_that_extend_its_own() {
        let mut tree = DirectoryTree::default();
        for path in ["a b", "a/c", "a!", "a/b/c"] {
            tree.insert(path, file()).unwrap();
        }
        tree.insert_directory("a", Attributes::default()).unwrap();
        tree.wrap(Attributes::default());
        let done = tree.finish(&ImportOptions::default(), &mut vec![]).unwrap();
        let paths: Vec<_> = done.iter().map(|f| f.path.as_str()).collect();
        assert_eq!(paths, ["a/b", "a", ""]);
    }

    #[test]
    fn no_wrapping_directory_unless_requested() {
        let mut tree = DirectoryTree::default();
        tree.insert("a/b", file()).unwrap();
        tree.insert("c", file()).unwrap();
        let mut out = vec![];
        let done = tree.finish(&ImportOptions::default(), &mut out).unwrap();
        let paths: Vec<_> = done.iter().map(|f| f.path.as_str()).collect();
        assert_eq!((paths, out.len()), (vec!["a"], 1));
    }

    #[test]
    fn invalid_paths_and_conflicts_are_rejected() {
        let mut tree = DirectoryTree::default();
        for bad in ["", "/a", "a//b", "a/../b", ".", "a/"] {
            assert!(
                matches!(tree.insert(bad, file()), Err(TreeError::Path(_))),
                "{bad}"
            );
        }
        let deep = vec!["x"; PATH_DEPTH_MAX + 1].join("/");
        assert!(matches!(
            tree.insert(&deep, file()),
            Err(TreeError::Depth(_))
        ));
        tree.insert("a", file()).unwrap();
        assert_eq!(
            tree.insert("a/b", file()),
            Err(TreeError::Conflict("a/b".into()))
        );
        tree.insert_directory("f", Attributes::default()).unwrap();
        tree.insert("d/e", file()).unwrap();
        for directory in ["f", "d"] {
            assert_eq!(
                tree.insert(directory, file()),
                Err(TreeError::Conflict(directory.into()))
            );
        }
        assert_eq!(
            tree.insert_directory("a", Attributes::default()),
            Err(TreeError::Conflict("a".into()))
        );
    }

    #[test]
    fn same_path_requires_same_content() {
        let other = DagRoot {
            cid: crate::hash::build_cid(1, 0x55, 0x12, 32, b"other").unwrap(),
            ..file()
        };
        let mut tree = DirectoryTree::default();
        tree.insert("d/a", file()).unwrap();
        assert_eq!(tree.insert("d/a", file()), Ok(()));
        let clash = Err(TreeError::Duplicate("d/a".into()));
        assert_eq!(tree.insert("d/a", other), clash);
    }

    #[test]
    fn names_in_latin1_keep_their_bytes() {
        let mut tree = DirectoryTree::default();
        tree.insert(b"d/caf\xe8", file()).unwrap();
        tree.insert(b"d/caf\xe9", file()).unwrap();
        let mut out = vec![];
        let done = tree.finish(&ImportOptions::default(), &mut out).unwrap();
        assert_eq!(done[0].path, "d");
        let links = DagPbNode::decode(&out[0].data).unwrap().links;
        let names: Vec<_> = links.into_iter().map(|link| link.name).collect();
        assert_eq!(names, [b"caf\xe8", b"caf\xe9"]);
    }

    #[test]
    fn only_inner_empty_directories_are_removed() {
        let paths = |wraps: bool| {
            let mut tree = DirectoryTree::default();
            for path in ["a", "b", "b/c", "b/d", "b/d/e"] {
                tree.insert_directory(path, Attributes::default()).unwrap();
            }
            tree.insert("b/f/g", file()).unwrap();
            if wraps {
                tree.wrap(Attributes::default());
            }
            tree.remove_empty_directories();
            let done = tree.finish(&ImportOptions::default(), &mut vec![]);
            let paths = done.unwrap().into_iter().map(|directory| directory.path);
            paths.collect::<Vec<_>>()
        };
        // `b/d` contained a directory in the upload.
        assert_eq!(paths(false), ["a", "b/d", "b/f", "b"]);
        assert_eq!(paths(true), ["b/d", "b/f", "b", ""]);
    }
}
