//! Parses paths such as `/ipfs/<cid>/dir/file`, and finds names in directories.

use ipfs_cluster_core::{
    id::{Cid, IdError},
    limits::PATH_DEPTH_MAX,
};

use super::{
    DAG_PB,
    dag_pb::{DagPbError, DagPbNode},
    hamt::{HamtNode, NameHash},
    ipld::IpldError,
    unixfs::{UnixFsError, UnixFsType},
};

/// Parsed path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContentPath {
    /// CID at the start of the path.
    pub root: Cid,
    /// Names after the root.
    pub segments: Vec<String>,
}

/// Error of a path or of a directory block. The message of [`PathError::NoLink`] is that of Kubo.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PathError {
    /// The path is malformed.
    #[error("invalid path {path:?}: {reason}")]
    Invalid {
        /// First 256 characters of the path.
        path: String,
        /// Cause of the error.
        reason: String,
    },
    /// A directory has no entry with this name.
    #[error("no link named {name:?} under {under}")]
    NoLink {
        /// Requested name.
        name: String,
        /// CID of the directory.
        under: Cid,
    },
    /// A path continues below a block that is not a directory.
    #[error("{0} is not a directory")]
    NotADirectory(Cid),
    /// A node of a sharded directory is invalid.
    #[error("invalid node {cid} of a sharded directory: {reason}")]
    InvalidHamtNode {
        /// CID of the node.
        cid: Cid,
        /// Cause of the error.
        reason: &'static str,
    },
    /// A sharded directory has more levels than a hash has bits.
    #[error("sharded directory {0} is too deep")]
    TooDeep(Cid),
    /// A sharded directory has too many blocks.
    #[error("sharded directory has too many blocks, stopped at {0}")]
    TooLarge(Cid),
    /// The target of a symbolic link is too long.
    #[error("target of symbolic link {0} is too long")]
    TargetTooLong(Cid),
    /// A block is neither raw nor UnixFS.
    #[error("{0} is not UnixFS")]
    NotUnixFs(Cid),
    /// A dag-pb node is invalid.
    #[error(transparent)]
    DagPb(#[from] DagPbError),
    /// The UnixFS data of a node is invalid.
    #[error(transparent)]
    UnixFs(#[from] UnixFsError),
    /// A dag-cbor or dag-json node is invalid.
    #[error(transparent)]
    Ipld(#[from] IpldError),
    /// A path leads through too many nodes that are only links.
    #[error("path has too many links, stopped at {0}")]
    TooManyLinks(Cid),
}

impl ContentPath {
    /// Parses `<cid>/…`, `/ipfs/<cid>/…` or `/ipld/<cid>/…`. Skips empty names, as Kubo does.
    pub fn parse(path: &str) -> Result<Self, PathError> {
        let invalid = |reason: String| PathError::Invalid {
            path: path.chars().take(256).collect(),
            reason,
        };
        let rest = ["/ipfs/", "/ipld/"]
            .iter()
            .find_map(|n| path.strip_prefix(n));
        let rest = rest.unwrap_or(path);
        if rest.starts_with('/') {
            return Err(invalid("path does not start with /ipfs/".into()));
        }
        let mut parts = rest.split('/').filter(|p| !p.is_empty());
        let Some(root) = parts.next() else {
            return Err(invalid("path does not have enough components".into()));
        };
        let root = root.parse().map_err(|e: IdError| invalid(e.reason))?;
        let segments = parts.map(str::to_string).take(PATH_DEPTH_MAX + 1);
        let segments: Vec<String> = segments.collect();
        if segments.len() > PATH_DEPTH_MAX {
            return Err(invalid(format!("more than {PATH_DEPTH_MAX} names")));
        }
        Ok(Self { root, segments })
    }
}

/// Returns whether a name is valid for a file in a directory.
#[must_use]
pub fn is_file_name(name: &str) -> bool {
    !name.is_empty() && name != "." && name != ".." && !name.contains(['/', '\0'])
}

/// Search for a name in a directory.
///
/// [`DirectoryLookup::next_block`] returns the block to read next, and
/// [`DirectoryLookup::push_block`] takes it.
#[derive(Debug)]
pub struct DirectoryLookup {
    name: String,
    /// Root of the directory, for error messages.
    directory: Cid,
    next_block: Cid,
    /// Unused part of the hash of the name.
    hash: NameHash,
    /// Level of the next block in a sharded directory.
    level: usize,
}

impl DirectoryLookup {
    /// Starts at the root of a directory.
    #[must_use]
    pub fn new(directory: Cid, name: &str) -> Self {
        Self {
            hash: NameHash::new(name.as_bytes()),
            name: name.to_string(),
            directory,
            next_block: directory,
            level: 0,
        }
    }

    /// Returns the block to read next.
    #[must_use]
    pub fn next_block(&self) -> Cid {
        self.next_block
    }

    /// Takes the block that [`Self::next_block`] named. Returns the CID of the entry, or `None` if
    /// another block is needed.
    pub fn push_block(&mut self, block: &[u8]) -> Result<Option<Cid>, PathError> {
        let cid = self.next_block;
        if cid.0.codec() != DAG_PB {
            return Err(PathError::NotADirectory(cid));
        }
        let node = DagPbNode::decode(block)?;
        let fs = node.unixfs()?;
        let name = self.name.as_bytes();
        let found = match fs.kind {
            UnixFsType::Directory if self.level == 0 => {
                let found = node.links.iter().find(|link| link.name == name);
                found.map(|link| (link, true))
            }
            UnixFsType::HamtShard => {
                let hamt = HamtNode::read(&cid, &fs, node.links.len())?;
                let place = self.hash.next(hamt.fanout);
                let place = place.ok_or(PathError::TooDeep(self.directory))?;
                let found = hamt.find(&node.links, place, name);
                let is_entry = |link| Ok::<_, PathError>(!hamt.entry_name(&cid, link)?.is_empty());
                let found = found.map(|link| Ok::<_, PathError>((link, is_entry(link)?)));
                found.transpose()?
            }
            _ => return Err(PathError::NotADirectory(cid)),
        };
        match found {
            Some((link, true)) => Ok(Some(link.cid)),
            Some((link, false)) => {
                self.level += 1;
                self.next_block = link.cid;
                Ok(None)
            }
            None => Err(PathError::NoLink {
                name: self.name.clone(),
                under: self.directory,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CID: &str = "bafybeicne2gcifarvdv5xrwynke37bhiuf6zdtbcd6xodfuifbeldhth4u";

    #[test]
    fn paths_split_into_root_and_segments() {
        for text in [format!("/ipfs/{CID}/a/b"), format!("{CID}/a//b/")] {
            let path = ContentPath::parse(&text).unwrap();
            assert_eq!(
                (path.root.to_string(), path.segments.join("|")),
                (CID.into(), "a|b".into())
            );
        }
        for bad in ["", "/", "/ipfs/", "abc", "/ipns/x", "/ipfs//x"] {
            assert!(
                matches!(ContentPath::parse(bad), Err(PathError::Invalid { .. })),
                "{bad}"
            );
        }
    }

    #[test]
    fn names_that_leave_the_directory_are_rejected() {
        for name in ["a", "..a", "ä b", "\\"] {
            assert!(is_file_name(name), "{name}");
        }
        for name in ["", ".", "..", "a/b", "/", "a\0"] {
            assert!(!is_file_name(name), "{name:?}");
        }
    }

    #[test]
    fn missing_entry_gives_kubo_error_text() {
        let cid = CID.parse().unwrap();
        let push_block = |block: &[u8], name| DirectoryLookup::new(cid, name).push_block(block);
        let error = push_block(&[0x0a, 2, 8, 1], "nope").unwrap_err();
        assert_eq!(
            error.to_string(),
            format!("no link named \"nope\" under {CID}")
        );
        let file = push_block(&[0x0a, 2, 8, 2], "x");
        assert_eq!(file, Err(PathError::NotADirectory(cid)));
        assert!(matches!(
            push_block(&[0x0a, 2, 8, 5], "x"),
            Err(PathError::InvalidHamtNode { .. })
        ));
        assert!(push_block(&[1, 2, 3], "x").is_err());
    }
}
