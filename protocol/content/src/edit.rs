//! Edits a tree of directories like `ipfs files`, with the CIDs of Kubo.
//!
//! The editor does no I/O. An operation that needs further blocks names them, and the caller repeats it after
//! [`Editor::push_block`]. A failed edit changes nothing.

mod directory;
mod path;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ipfs_cluster_core::{id::Cid, limits::PATH_DEPTH_MAX};
use serde::{Deserialize, Serialize};

pub use self::path::TreePath;
use super::{
    Block, DAG_PB, RAW,
    dag_pb::DagPbNode,
    hash::{HashFunction, inline_data},
    links::links,
    list::{EntryInfo, EntryKind, entry_info},
    options::{CidOptions, DirectoryOptions, ImportOptions},
    path::PathError,
};

/// Maximum size of a tree in bytes. Each copy of a directory into itself doubles the size.
const TREE_BYTES_MAX: u64 = 1 << 56;
/// Size in bytes from which the editor forgets the blocks that its tree does not need.
const MEMORY_BYTES: usize = 32 << 20;

/// File or directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub cid: Cid,
    /// Size of the DAG in bytes, according to its links.
    pub size: u64,
}

impl Entry {
    /// Describes a DAG by its root block, which must be UnixFS.
    pub fn of(cid: Cid, block: &[u8]) -> Result<Self, PathError> {
        entry_info(&cid, block)?;
        let links = match cid.0.codec() {
            RAW => Vec::new(),
            _ => DagPbNode::decode(block)?.links,
        };
        let sizes = links.iter().map(|link| link.dag_size);
        let size = sizes.fold(block.len() as u64, u64::saturating_add);
        Ok(Self { cid, size })
    }
}

/// Version and hash function of new CIDs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CidFormat {
    version: u64,
    hash: u64,
}

impl CidFormat {
    /// Returns the format of a CID.
    #[must_use]
    pub fn of(cid: &Cid) -> Self {
        Self {
            version: cid.0.version().into(),
            hash: cid.0.hash().code(),
        }
    }

    /// Returns the options for new blocks. SHA-256 replaces the identity and unknown functions.
    #[must_use]
    pub fn options(self) -> CidOptions {
        CidOptions {
            version: self.version,
            hash: HashFunction::by_code(self.hash).unwrap_or(HashFunction::SHA2_256),
            inline_max: None,
        }
    }
}

impl From<CidOptions> for CidFormat {
    fn from(options: CidOptions) -> Self {
        Self {
            version: options.version,
            hash: options.hash.code(),
        }
    }
}

/// Treatment of the directories above a new entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Parents {
    Exist,
    /// Missing ones are created. As in Kubo, these and the innermost one get the format.
    Create(Option<CidFormat>),
}

/// Condition for the entry at the destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Present {
    Nothing,
    /// Nothing, or a file.
    AnyFile,
    /// The file on which a write has built, or nothing.
    Exactly(Option<Cid>),
}

/// Destination of an entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    pub path: TreePath,
    pub parents: Parents,
    pub present: Present,
}

/// Change of a tree.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Edit {
    Link(Entry, Place),
    Copy(TreePath, Place),
    Move(TreePath, TreePath),
    MakeDirectory {
        path: TreePath,
        parents: bool,
        format: Option<CidFormat>,
    },
    Remove {
        path: TreePath,
        recursive: bool,
        /// Whether the entry may be missing. Implies `recursive`.
        force: bool,
    },
    SetCidFormat(TreePath, CidFormat),
    /// Makes a directory the root.
    Restore(Entry),
    /// Makes a directory the root of an empty tree, and links it at [`TreePath::of_import`] in any other.
    Import(Entry),
}

/// Reason why an edit is impossible. Clients search the messages for the words of Kubo.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum EditError {
    #[error("file does not exist")]
    Missing,
    #[error("file already exists")]
    Exists,
    #[error("directory already has entry by that name")]
    HasEntry,
    /// The condition [`Present::Exactly`] does not hold.
    #[error("another client has changed the file during the write; repeat the write")]
    Changed,
    #[error("{0}")]
    Other(String),
}

/// Reason why an operation has no result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    /// The editor needs these blocks.
    Unread(Vec<Cid>),
    Refused(EditError),
}

impl From<EditError> for Obstacle {
    fn from(error: EditError) -> Self {
        Self::Refused(error)
    }
}

impl From<PathError> for Obstacle {
    fn from(error: PathError) -> Self {
        refused(error)
    }
}

fn refused(text: impl ToString) -> Obstacle {
    EditError::Other(text.to_string()).into()
}

/// Tree with the blocks of its changes.
#[derive(Debug)]
pub struct Editor {
    root: Entry,
    limits: DirectoryOptions,
    /// Blocks that the caller has read.
    stored: BTreeMap<Cid, Bytes>,
    /// Blocks that may exist only here.
    new: BTreeMap<Cid, Bytes>,
    /// Size of the blocks that have arrived since the last cleanup.
    bytes: usize,
}

/// Result of an edit that has no effect yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Draft {
    pub root: Entry,
    /// Size of the entry that the edit links or copies.
    pub linked_bytes: u64,
}

impl Editor {
    /// Starts with an empty directory.
    #[must_use]
    pub fn empty() -> Self {
        let cid_options = ImportOptions::default().cid_options;
        let mut editor = Self::new(Entry {
            cid: cid_options.cid_of(DAG_PB, &[]),
            size: 0,
        });
        editor.root = editor.empty_directory(cid_options.into());
        editor
    }

    /// Starts with the block of a directory.
    pub fn open(root: Block) -> Result<Self, PathError> {
        let mut editor = Self::new(Entry::of(root.cid, &root.data)?);
        editor.push_block(root);
        Ok(editor)
    }

    /// Starts without the block of the root, which only [`Edit::Restore`] does not ask for.
    #[must_use]
    pub fn unread(cid: Cid) -> Self {
        Self::new(Entry { cid, size: 0 })
    }

    fn new(root: Entry) -> Self {
        Self {
            root,
            limits: DirectoryOptions::default(),
            stored: BTreeMap::new(),
            new: BTreeMap::new(),
            bytes: 0,
        }
    }

    #[must_use]
    pub fn root(&self) -> Entry {
        self.root
    }

    /// Takes a block that an operation has named.
    pub fn push_block(&mut self, block: Block) {
        self.bytes += block.data.len();
        self.stored.insert(block.cid, block.data);
    }

    /// Takes blocks that no peer has, for an entry that an edit will link.
    pub fn push_new(&mut self, blocks: impl IntoIterator<Item = Block>) {
        for block in blocks {
            self.bytes += block.data.len();
            self.new.insert(block.cid, block.data);
        }
    }

    /// Returns the blocks that the edits have added to the present tree.
    #[must_use]
    pub fn new_blocks(&self) -> Vec<Block> {
        let (mut blocks, mut seen) = (Vec::new(), BTreeSet::new());
        let mut pending = vec![self.root.cid];
        while let Some(cid) = pending.pop() {
            if let Some(data) = self.new.get(&cid).filter(|_| seen.insert(cid)).cloned() {
                pending.extend(links(&cid, &data).unwrap_or_default());
                blocks.push(Block { cid, data });
            }
        }
        blocks
    }

    /// Returns the entry at a path.
    pub fn find(&self, path: &TreePath) -> Result<Entry, Obstacle> {
        self.entry(self.root, &path.names)
    }

    /// Returns the innermost entry on a path that exists.
    pub fn innermost(&self, path: &TreePath) -> Result<Entry, Obstacle> {
        let mut entry = self.root;
        for name in &path.names {
            match self.child(entry, name)? {
                Some(child) => entry = child,
                None => break,
            }
        }
        Ok(entry)
    }

    /// Returns the type and the size of an entry.
    pub fn info(&self, entry: Entry) -> Result<EntryInfo, Obstacle> {
        Ok(entry_info(&entry.cid, self.block(&entry.cid)?)?)
    }

    /// Returns a block, or asks for it.
    pub fn block<'a>(&'a self, cid: &'a Cid) -> Result<&'a [u8], Obstacle> {
        let known = self.new.get(cid).or_else(|| self.stored.get(cid));
        let data = known.map(|data| &data[..]).or_else(|| inline_data(cid));
        data.ok_or_else(|| Obstacle::Unread(vec![*cid]))
    }

    /// Computes the tree after an edit.
    pub fn draft(&mut self, edit: &Edit) -> Result<Draft, Obstacle> {
        let linked = match edit {
            Edit::Link(entry, _) | Edit::Restore(entry) | Edit::Import(entry) => *entry,
            Edit::Copy(source, _) => self.find(source)?,
            _ => Entry {
                size: 0,
                ..self.root
            },
        };
        let root = match edit {
            Edit::Link(_, place) | Edit::Copy(_, place) => self.link(linked, place)?,
            Edit::Move(source, target) => self.rename(source, target)?,
            Edit::MakeDirectory {
                path,
                parents,
                format,
            } => self.make_directory(&path.names, *parents, *format)?,
            Edit::Remove {
                path,
                recursive,
                force,
            } => match self.remove(path, *recursive || *force) {
                Err(Obstacle::Refused(EditError::Missing)) if *force => self.root,
                removed => removed?,
            },
            Edit::SetCidFormat(path, format) => {
                let directory = self.find(path)?;
                if !self.is_directory(directory)? {
                    return Err(refused("can only update directories"));
                }
                let converted = self.convert(directory, *format)?;
                self.put(self.root, &path.names, Some(converted))?
            }
            Edit::Restore(_) | Edit::Import(_) if !self.is_directory(linked)? => {
                return Err(PathError::NotADirectory(linked.cid).into());
            }
            Edit::Restore(_) => linked,
            Edit::Import(_) => self.import(linked)?,
        };
        if root.size > TREE_BYTES_MAX && root.size > self.root.size {
            return Err(refused("the tree would be larger than 64 PiB"));
        }
        let linked_bytes = if root == self.root { 0 } else { linked.size };
        Ok(Draft { root, linked_bytes })
    }

    /// Makes the latest draft the tree.
    pub fn accept(&mut self, draft: Draft) {
        self.root = draft.root;
    }

    /// Limits the memory. The caller does this between two edits.
    pub fn tidy(&mut self) {
        if self.bytes > MEMORY_BYTES {
            let needed = self.new_blocks().into_iter();
            self.new = needed.map(|block| (block.cid, block.data)).collect();
            self.stored.clear();
            self.bytes = 0;
        }
    }

    fn is_directory(&self, entry: Entry) -> Result<bool, Obstacle> {
        Ok(entry.cid.0.codec() == DAG_PB && self.info(entry)?.kind == EntryKind::Directory)
    }

    fn entry(&self, root: Entry, names: &[String]) -> Result<Entry, Obstacle> {
        self.find_below(root, names)?
            .ok_or(EditError::Missing.into())
    }

    /// Returns `None` if only the last name does not exist.
    fn find_below(&self, root: Entry, names: &[String]) -> Result<Option<Entry>, Obstacle> {
        let mut found = Some(root);
        for (depth, name) in names.iter().enumerate() {
            let parent = found.ok_or(EditError::Missing)?;
            found = match self.child(parent, name) {
                Err(Obstacle::Refused(_)) if !self.is_directory(parent)? => {
                    let path = names[..=depth].join("/");
                    return Err(refused(format!("cannot access {path}: Not a directory")));
                }
                child => child?,
            };
        }
        Ok(found)
    }

    /// Returns the root after the replacement or the removal of an entry whose parent exists.
    fn put(
        &mut self,
        root: Entry,
        names: &[String],
        mut entry: Option<Entry>,
    ) -> Result<Entry, Obstacle> {
        let mut parents = vec![root];
        for (depth, name) in names.iter().enumerate().take(names.len().saturating_sub(1)) {
            parents.push(
                self.child(parents[depth], name)?
                    .ok_or(EditError::Missing)?,
            );
        }
        for (parent, name) in parents.into_iter().zip(names).rev() {
            entry = Some(self.with_child(parent, name, entry)?);
        }
        entry.ok_or_else(|| refused("cannot delete root"))
    }

    fn link(&mut self, entry: Entry, place: &Place) -> Result<Entry, Obstacle> {
        let root = self.root_with_room(place)?;
        self.put(root, &place.path.names, Some(entry))
    }

    /// Fails if no entry can be linked at a place.
    pub fn check(&mut self, place: &Place) -> Result<(), Obstacle> {
        self.root_with_room(place).map(drop)
    }

    /// Checks a place, and returns the root with its parents.
    fn root_with_room(&mut self, place: &Place) -> Result<Entry, Obstacle> {
        let names = &place.path.names;
        let Some((_, above)) = names.split_last() else {
            return Err(refused("cannot create file with empty name"));
        };
        let root = match place.parents {
            Parents::Create(format) => self.make_directory(above, true, format)?,
            Parents::Exist => self.root,
        };
        match (place.present, self.find_below(root, names)?) {
            (Present::Nothing, Some(_)) => return Err(EditError::HasEntry.into()),
            (Present::AnyFile, Some(present)) if self.is_directory(present)? => {
                return Err(refused(format!("not a file: {}", place.path)));
            }
            (Present::Exactly(expected), present) if expected != present.map(|p| p.cid) => {
                return Err(EditError::Changed.into());
            }
            _ => {}
        }
        Ok(root)
    }

    fn import(&mut self, directory: Entry) -> Result<Entry, Obstacle> {
        if directory.cid == self.root.cid || self.node(&self.root.cid)?.0.links.is_empty() {
            return Ok(directory);
        }
        let path = TreePath::of_import(&directory.cid);
        match self.find_below(self.root, &path.names)? {
            // Clients may have changed an earlier import.
            Some(_) => Ok(self.root),
            None => self.put(self.root, &path.names, Some(directory)),
        }
    }

    fn rename(&mut self, source: &TreePath, target: &TreePath) -> Result<Entry, Obstacle> {
        let Some(name) = source.names.last() else {
            return Err(refused("cannot move the root"));
        };
        let mut names = target.named(name).names;
        let present = self.find_below(self.root, &names)?;
        let entry = self.find(source)?;
        if let Some(present) = present
            && self.is_directory(present)?
        {
            names.push(name.clone());
            if self.child(present, name)?.is_some() {
                return Err(EditError::HasEntry.into());
            }
        }
        if names.len() > PATH_DEPTH_MAX {
            return Err(refused(format!(
                "paths have at most {PATH_DEPTH_MAX} names"
            )));
        }
        if names == source.names {
            return Ok(self.root);
        }
        if names.starts_with(&source.names) {
            return Err(refused(format!("cannot move {source} into itself")));
        }
        let root = self.put(self.root, &names, Some(entry))?;
        self.put(root, &source.names, None)
    }

    fn remove(&mut self, path: &TreePath, recursive: bool) -> Result<Entry, Obstacle> {
        let entry = self.find(path)?;
        if !recursive && !path.names.is_empty() && self.is_directory(entry)? {
            return Err(refused("path is a directory, use -r to remove directories"));
        }
        self.put(self.root, &path.names, None)
    }

    fn make_directory(
        &mut self,
        names: &[String],
        parents: bool,
        format: Option<CidFormat>,
    ) -> Result<Entry, Obstacle> {
        let (mut innermost, mut depth) = (self.root, 0);
        while let Some(name) = names.get(depth)
            && let Some(child) = self.child(innermost, name)?
        {
            (innermost, depth) = (child, depth + 1);
            match (self.is_directory(child)?, depth == names.len()) {
                (true, _) => {}
                (false, true) => return Err(EditError::Exists.into()),
                (false, false) => {
                    let path = names[..depth].join("/");
                    return Err(refused(format!("{path} was not a directory")));
                }
            }
        }
        let missing = &names[depth..];
        match (missing.len(), parents, format) {
            (0, false, _) if names.is_empty() => {
                Err(refused("cannot create directory '/': Already exists"))
            }
            (0, false, _) => Err(EditError::Exists.into()),
            (0, true, Some(format)) if !names.is_empty() => {
                let converted = self.convert(innermost, format)?;
                self.put(self.root, names, Some(converted))
            }
            (0, true, _) => Ok(self.root),
            (2.., false, _) => Err(EditError::Missing.into()),
            _ => {
                let empty = self.empty_directory(format.unwrap_or(CidFormat::of(&innermost.cid)));
                let mut created = empty;
                for name in missing[1..].iter().rev() {
                    created = self.with_child(empty, name, Some(created))?;
                }
                self.put(self.root, &names[..=depth], Some(created))
            }
        }
    }
}
