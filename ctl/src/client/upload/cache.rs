//! Remembers the CIDs of the files of a version.

use std::{collections::HashMap, fmt};

use ipfs_cluster_protocol::{
    content::{DagRoot, options::ImportOptions},
    id::Cid,
};
use sha2::{Digest, Sha256};

use super::{Source, disputes::Disputes};
use crate::client::ExactEntry;

/// Part of the checksum, so that a cache of another format counts as damaged.
const FORMAT: &str = "file cache 1";

/// Sizes that mark a dispute in the stored form, and the former CID of a file that an incomplete version lacks.
const DISPUTED: u64 = u64::MAX;
const LACKING: u64 = u64::MAX - 1;
/// Number of entries from which on a cache takes no more of lacking files. Each file that changes leaves one.
const INHERITED_MAX: usize = 1 << 20;

pub(super) type Key = [u8; 16];

/// Files of one version of a folder. The next upload does not read those whose size, times and inode are the same.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct FileCache {
    /// Binary CID of the version.
    pub(super) root: Vec<u8>,
    /// Sizes of the DAGs and binary CIDs.
    entries: HashMap<Key, (u64, Box<[u8]>)>,
    pub(super) disputes: Disputes,
}

impl fmt::Debug for FileCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FileCache({} entries)", self.entries.len())
    }
}

/// Hash of everything but the file itself that decides about its CID.
pub(super) struct Keys(Sha256);

impl Keys {
    pub(super) fn new(options: &ImportOptions, tuning: &impl fmt::Debug) -> Self {
        Self(Sha256::new_with_prefix(format!("{options:?} {tuning:?}")))
    }

    /// Returns the key of a file. Its attributes can be older than its stamp.
    pub(super) fn of_file(&self, exact: &ExactEntry, source: &Source) -> Key {
        let attributes = format!("{:?}", exact.entry.attributes);
        self.of(
            &exact.path,
            &[&source.stamp(), attributes.as_bytes()].concat(),
        )
    }

    /// Returns the key of a path in a state. The name of the top directory is not part of a version.
    pub(super) fn of(&self, path: &[u8], state: &[u8]) -> Key {
        let below = path
            .iter()
            .position(|byte| *byte == b'/')
            .map_or(path, |at| &path[at..]);
        let hash = self
            .0
            .clone()
            .chain_update(below)
            .chain_update([0])
            .chain_update(state)
            .finalize();
        hash.first_chunk().copied().unwrap_or_default()
    }
}

/// Converts between the key of a file and that of its former CID, which no upload takes for a part of the version.
fn former_key(key: &Key) -> Key {
    key.map(|byte| !byte)
}

fn checksum(bytes: &[u8]) -> [u8; 32] {
    Sha256::new_with_prefix(FORMAT)
        .chain_update(bytes)
        .finalize()
        .into()
}

/// Splits off a CID that follows its length.
fn split_cid(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = bytes.split_first()?;
    rest.split_at_checked((*len).into())
}

impl FileCache {
    pub(super) fn get(&self, key: &Key) -> Option<DagRoot> {
        let (dag_size, cid) = self.entries.get(key)?;
        Some(DagRoot {
            cid: Cid::from_bytes(cid).ok()?,
            file_size: 0,
            dag_size: *dag_size,
        })
    }

    pub(super) fn insert(&mut self, key: Key, root: &DagRoot) {
        self.entries
            .insert(key, (root.dag_size, root.cid.to_bytes().into()));
    }

    /// Returns the CID that a file has had in this state.
    pub(super) fn expected(&self, key: &Key) -> Option<Cid> {
        Some(self.get(key).or_else(|| self.get(&former_key(key)))?.cid)
    }

    /// Remembers what an earlier cache expects of the files that this one lacks.
    pub(super) fn inherit(&mut self, earlier: &Self) {
        for (key, (size, cid)) in &earlier.entries {
            let key = if *size == LACKING {
                *key
            } else {
                former_key(key)
            };
            if self.entries.len() < INHERITED_MAX && !self.entries.contains_key(&former_key(&key)) {
                self.entries.insert(key, (LACKING, cid.clone()));
            }
        }
    }

    /// Returns the content for a file.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = [&[self.root.len() as u8], &self.root[..]].concat();
        let mut write = |key: &Key, size: u64, cid: &[u8]| {
            bytes.extend([&key[..], &size.to_le_bytes(), &[cid.len() as u8], cid].concat());
        };
        for (key, (size, cid)) in &self.entries {
            write(key, *size, cid);
        }
        for (key, cid) in &self.disputes.0 {
            write(key, DISPUTED, &cid.to_bytes());
        }
        bytes.extend(checksum(&bytes));
        bytes
    }

    /// Reads the result of [`Self::to_bytes`]. Returns `None` if it is damaged.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (bytes, _) = bytes
            .split_last_chunk()
            .filter(|(bytes, sum)| checksum(bytes) == **sum)?;
        let ((root, mut rest), mut cache) = (split_cid(bytes)?, Self::default());
        cache.root = root.into();
        while let Some((key, value)) = rest.split_first_chunk() {
            let (size, value) = value.split_first_chunk()?;
            let (cid, next) = split_cid(value)?;
            rest = next;
            match u64::from_le_bytes(*size) {
                DISPUTED => _ = cache.disputes.0.insert(*key, Cid::from_bytes(cid).ok()?),
                size => _ = cache.entries.insert(*key, (size, cid.into())),
            }
        }
        Some(cache)
    }
}
