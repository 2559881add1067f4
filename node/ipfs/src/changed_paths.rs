//! Lists the paths that differ between two directories. It does not read what they have in common.

use std::collections::BTreeMap;

use futures::{StreamExt, stream};
use ipfs_cluster_protocol::{
    api::folder::{ChangeKind, PathChange},
    content::{
        RAW,
        list::{DirectoryReader, EntryKind, entry_info},
        unixfs::Attributes,
    },
    id::Cid,
    limits::PATH_DEPTH_MAX,
};

use crate::{IpfsError, IpfsStream, Source};

/// Maximum memory for the entries of the open directories, and the estimate for an entry without its name.
const PENDING_BYTES_MAX: usize = 512 << 20;
const ENTRY_BYTES: usize = 200;

/// Binary CIDs of a path in both versions.
type Sides = [Option<Box<[u8]>>; 2];

struct Comparison {
    source: Source,
    /// Open directories with their paths and their remaining entries.
    open: Vec<(String, BTreeMap<Vec<u8>, Sides>)>,
    bytes: usize,
}

/// Returns the differences in the order of their paths.
pub fn changed_paths(source: Source, old: Cid, new: Cid) -> IpfsStream<PathChange> {
    let roots = BTreeMap::from([(
        Vec::new(),
        [old, new].map(|cid| Some(cid.to_bytes().into())),
    )]);
    let comparison = Comparison {
        source,
        open: vec![(String::new(), roots)],
        bytes: ENTRY_BYTES,
    };
    stream::try_unfold(comparison, async |mut comparison| {
        Ok(comparison.next().await?.map(|change| (change, comparison)))
    })
    .boxed()
}

impl Comparison {
    async fn next(&mut self) -> Result<Option<PathChange>, IpfsError> {
        while let Some((parent, entries)) = self.open.last_mut() {
            let Some((name, sides)) = entries.pop_first() else {
                self.open.pop();
                continue;
            };
            self.bytes -= ENTRY_BYTES + name.len();
            if sides[0] == sides[1] {
                continue;
            }
            let mut path = format!("{parent}{}", String::from_utf8_lossy(&name));
            let [old, new] = sides.map(|cid| Cid::from_bytes(&cid?).ok());
            let mut below = BTreeMap::new();
            let directories = [
                self.list(old, 0, &mut below).await?,
                self.list(new, 1, &mut below).await?,
            ];
            if directories != [None, None] {
                let directory = format!("{path}{}", if path.is_empty() { "" } else { "/" });
                // A file that has replaced a directory gets no slash.
                if new.is_none() || directories[1].is_some() {
                    path.clone_from(&directory);
                }
                self.open.push((directory, below));
            }
            let change = match (old, new, directories) {
                (None, ..) => ChangeKind::Added,
                (_, None, _) => ChangeKind::Removed,
                (.., [Some(old), Some(new)]) if old == new => continue,
                _ => ChangeKind::Changed,
            };
            return Ok(Some(PathChange::new(
                if path.is_empty() {
                    ".".to_owned()
                } else {
                    path
                },
                change,
            )));
        }
        Ok(None)
    }

    /// Adds the entries of a directory, and returns its attributes. Returns `None` for anything else.
    async fn list(
        &mut self,
        cid: Option<Cid>,
        side: usize,
        entries: &mut BTreeMap<Vec<u8>, Sides>,
    ) -> Result<Option<Attributes>, IpfsError> {
        let Some(cid) = cid.filter(|cid| cid.0.codec() != RAW) else {
            return Ok(None);
        };
        let info = entry_info(&cid, &self.source.get(&cid).await?).ok();
        let Some(info) = info.filter(|info| info.kind == EntryKind::Directory) else {
            return Ok(None);
        };
        let mut reader = DirectoryReader::new(cid);
        while let Some(block) = reader.next_block() {
            for link in reader.push_block(&self.source.get(&block).await?)? {
                let sides = entries.entry(link.name).or_insert_with_key(|name| {
                    self.bytes += ENTRY_BYTES + name.len();
                    Sides::default()
                });
                sides[side] = Some(link.cid.to_bytes().into());
            }
            if self.bytes > PENDING_BYTES_MAX || self.open.len() > PATH_DEPTH_MAX {
                return Err(IpfsError::Rejected(format!(
                    "directory {cid} is too large or too deep for a comparison; list it with `ls`"
                )));
            }
        }
        Ok(Some(info.attributes))
    }
}
