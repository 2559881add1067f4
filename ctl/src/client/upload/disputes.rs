//! Remembers the files that a damaged disk may have changed.

use std::collections::BTreeMap;

use ipfs_cluster_protocol::id::Cid;
use sha2::{Digest, Sha256};

use super::{Source, cache::Key};

/// Former CIDs of the files that differ from them with the same stamp. A dispute outlasts a new path, owner or link of
/// its file, and runs that lack the file.
#[derive(Clone, Default)]
pub(super) struct Disputes(pub(super) BTreeMap<Key, Cid>);

fn key_of(source: &Source) -> Option<Key> {
    Sha256::digest(source.content_stamp()?)
        .first_chunk()
        .copied()
}

impl Disputes {
    pub(super) fn former_cid(&self, source: &Source) -> Option<Cid> {
        self.0.get(&key_of(source)?).copied()
    }

    /// Notes the CID of a file that has been read, and the one that a cache expects. Returns the former CID if it differs.
    pub(super) fn compare(
        &mut self,
        source: &Source,
        read: Cid,
        cached: Option<Cid>,
    ) -> Option<Cid> {
        let key = key_of(source)?;
        let cached = cached.filter(|cached| *cached != read && source.has_reliable_stamp());
        let former = self.0.remove(&key).or(cached).filter(|cid| *cid != read)?;
        self.0.insert(key, former);
        Some(former)
    }
}
