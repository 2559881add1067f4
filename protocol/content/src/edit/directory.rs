//! Reads and changes one entry of a directory. In a sharded directory, this touches one node of each level.

use std::collections::BTreeMap;

use ipfs_cluster_core::id::Cid;

use super::{CidFormat, Editor, Entry, Obstacle, refused};
use crate::{
    DAG_PB, DagRoot,
    dag_pb::{DagPbLink, DagPbNode},
    directory::DirectoryBuilder,
    hamt::{self, HamtNode, HashPrefix, NameHash},
    options::ImportOptions,
    path::PathError,
    push_node,
    unixfs::{Attributes, UnixFs, UnixFsType},
};

/// Number of links from which one node is a usable sample of its level.
const SAMPLE_LINKS_MIN: usize = 16;
/// Maximum number of blocks that the editor asks for at once.
const UNREAD_BLOCKS_MAX: usize = 256;

/// Node of a sharded directory: the names and targets of its links, by their places. A node below has no name.
struct TrieNode {
    fanout: usize,
    places: BTreeMap<usize, (Vec<u8>, Entry)>,
}

fn entry_of(link: &DagPbLink) -> Entry {
    Entry {
        cid: link.cid,
        size: link.dag_size,
    }
}

fn link_to(name: Vec<u8>, entry: Entry) -> DagPbLink {
    DagPbLink {
        cid: entry.cid,
        name,
        dag_size: entry.size,
    }
}

/// Returns the bytes by which Kubo decides whether a directory is sharded.
fn estimate(name: &[u8], cid: &Cid) -> usize {
    name.len() + cid.0.encoded_len()
}

impl Editor {
    pub(super) fn node(&self, cid: &Cid) -> Result<(DagPbNode, UnixFs), Obstacle> {
        if cid.0.codec() == DAG_PB {
            let node = DagPbNode::decode(self.block(cid)?).map_err(PathError::from)?;
            let fs = node.unixfs().map_err(PathError::from)?;
            if matches!(fs.kind, UnixFsType::Directory | UnixFsType::HamtShard) {
                return Ok((node, fs));
            }
        }
        Err(PathError::NotADirectory(*cid).into())
    }

    fn trie_node(&self, cid: &Cid) -> Result<TrieNode, Obstacle> {
        let (node, fs) = self.node(cid)?;
        let hamt = HamtNode::read(cid, &fs, node.links.len())?;
        let mut places = BTreeMap::new();
        for link in &node.links {
            let (place, name) = hamt.split_name(cid, link)?;
            if places
                .insert(place, (name.to_vec(), entry_of(link)))
                .is_some()
            {
                return Err(hamt::invalid_place(cid).into());
            }
        }
        let fanout = hamt.fanout;
        Ok(TrieNode { fanout, places })
    }

    fn store(&mut self, node: &DagPbNode, format: CidFormat) -> Entry {
        let mut blocks = Vec::new();
        let DagRoot { cid, dag_size, .. } = push_node(&format.options(), node, 0, &mut blocks);
        self.push_new(blocks);
        Entry {
            cid,
            size: dag_size,
        }
    }

    pub(super) fn empty_directory(&mut self, format: CidFormat) -> Entry {
        let data = Some(UnixFs::new(UnixFsType::Directory).encode());
        let links = Vec::new();
        self.store(&DagPbNode { links, data }, format)
    }

    /// Gives the first block of a directory another CID.
    pub(super) fn convert(&mut self, entry: Entry, format: CidFormat) -> Result<Entry, Obstacle> {
        let (node, _) = self.node(&entry.cid)?;
        Ok(self.store(&node, format))
    }

    pub(super) fn child(&self, directory: Entry, name: &str) -> Result<Option<Entry>, Obstacle> {
        let (mut cid, mut hash) = (directory.cid, NameHash::new(name.as_bytes()));
        loop {
            let (node, fs) = self.node(&cid)?;
            if fs.kind == UnixFsType::Directory && cid == directory.cid {
                let found = node.links.iter().find(|link| link.name == name.as_bytes());
                return Ok(found.map(entry_of));
            }
            let hamt = HamtNode::read(&cid, &fs, node.links.len())?;
            let place = hash.next(hamt.fanout).ok_or(PathError::TooDeep(cid))?;
            match hamt.find(&node.links, place, name.as_bytes()) {
                Some(link) if hamt.entry_name(&cid, link)?.is_empty() => cid = link.cid,
                found => return Ok(found.map(entry_of)),
            }
        }
    }

    /// Returns a directory after the addition, the replacement or the removal of an entry.
    pub(super) fn with_child(
        &mut self,
        directory: Entry,
        name: &str,
        entry: Option<Entry>,
    ) -> Result<Entry, Obstacle> {
        let (name, format) = (name.as_bytes(), CidFormat::of(&directory.cid));
        let (mut node, fs) = self.node(&directory.cid)?;
        if fs.kind == UnixFsType::Directory {
            node.links.retain(|link| link.name != name);
            node.links
                .extend(entry.map(|to| link_to(name.to_vec(), to)));
            node.links.sort_by(|a, b| a.name.cmp(&b.name));
            let links = node.links.iter();
            let bytes: usize = links.map(|link| estimate(&link.name, &link.cid)).sum();
            return match bytes > self.limits.sharding_threshold {
                true => self.build(node.links, fs.attributes, format),
                false => Ok(self.store(&node, format)),
            };
        }
        let mut trie = self.trie_node(&directory.cid)?;
        self.change_trie(&mut trie, (name, entry), 0, format)?;
        let changed = self.store_trie(&trie, fs.attributes, format);
        if entry.is_none()
            && !self.is_clearly_large(&trie, name)
            && let Some(links) = self.few_entries(changed.cid)?
        {
            return self.build(links, fs.attributes, format);
        }
        Ok(changed)
    }

    /// Builds a whole directory, which is sharded if it is large.
    fn build(
        &mut self,
        links: Vec<DagPbLink>,
        attributes: Attributes,
        format: CidFormat,
    ) -> Result<Entry, Obstacle> {
        let (mut builder, mut blocks) = (DirectoryBuilder::new(attributes), Vec::new());
        for link in links {
            let root = DagRoot {
                cid: link.cid,
                file_size: 0,
                dag_size: link.dag_size,
            };
            builder.insert(link.name, root);
        }
        let options = ImportOptions {
            cid_options: format.options(),
            directories: self.limits,
            ..ImportOptions::default()
        };
        let DagRoot { cid, dag_size, .. } =
            builder.build(&options, &mut blocks).map_err(refused)?;
        self.push_new(blocks);
        Ok(Entry {
            cid,
            size: dag_size,
        })
    }

    fn store_trie(&mut self, trie: &TrieNode, attributes: Attributes, format: CidFormat) -> Entry {
        let links = trie.places.iter().map(|(place, (name, entry))| {
            let name = hamt::link_name(trie.fanout, *place, name);
            (*place, link_to(name, *entry))
        });
        let node = hamt::encode_node(trie.fanout, links.collect(), attributes);
        self.store(&node, format)
    }

    /// Changes an entry below a node. The levels above have used `bits` of each hash, which limits the recursion.
    fn change_trie(
        &mut self,
        trie: &mut TrieNode,
        (name, entry): (&[u8], Option<Entry>),
        bits: u32,
        format: CidFormat,
    ) -> Result<(), Obstacle> {
        let place = NameHash::new(name).skipping(bits).next(trie.fanout);
        let place = place.ok_or_else(|| refused("sharded directory too deep"))?;
        let bits = bits + trie.fanout.ilog2();
        let mut below = match trie.places.remove(&place) {
            Some((other, node)) if other.is_empty() => self.trie_node(&node.cid)?,
            Some((other, present)) if other != name => {
                let mut below = TrieNode {
                    fanout: trie.fanout,
                    places: BTreeMap::new(),
                };
                self.change_trie(&mut below, (&other, Some(present)), bits, format)?;
                below
            }
            _ => {
                let link = entry.map(|entry| (place, (name.to_vec(), entry)));
                trie.places.extend(link);
                return Ok(());
            }
        };
        self.change_trie(&mut below, (name, entry), bits, format)?;
        let is_node = |(name, _): &(Vec<u8>, Entry)| name.is_empty();
        // A single entry moves up.
        let link = match below.places.len() > 1 || below.places.values().any(is_node) {
            true => Some((
                Vec::new(),
                self.store_trie(&below, Attributes::default(), format),
            )),
            false => below.places.into_values().next(),
        };
        trie.places.extend(link.map(|link| (place, link)));
        Ok(())
    }

    /// Returns whether the node next to a name shows that the directory is far too large for one block. This saves
    /// thousands of reads. A wrong guess only leaves the directory sharded.
    fn is_clearly_large(&self, trie: &TrieNode, name: &[u8]) -> bool {
        let place = NameHash::new(name).next(trie.fanout);
        let below = place.and_then(|place| trie.places.get(&place));
        let node = below.filter(|(name, _)| name.is_empty());
        let Some(Ok(sample)) = node.map(|(_, node)| self.trie_node(&node.cid)) else {
            return false;
        };
        let links = sample.places.values();
        let bytes: usize = links.map(|(name, to)| estimate(name, &to.cid)).sum();
        sample.places.len() >= SAMPLE_LINKS_MIN
            && bytes * trie.places.len() > 2 * self.limits.sharding_threshold
    }

    /// Returns the entries of a sharded directory if they fit into one block.
    fn few_entries(&self, root: Cid) -> Result<Option<Vec<DagPbLink>>, Obstacle> {
        let (mut pending, mut unread) = (vec![(root, HashPrefix::default())], Vec::new());
        let (mut entries, mut bytes, mut nodes) = (Vec::new(), 0, 0);
        while let Some((cid, prefix)) = pending.pop() {
            let (node, fs) = match self.node(&cid) {
                Err(Obstacle::Unread(_)) => {
                    unread.push(cid);
                    continue;
                }
                node => node?,
            };
            let hamt = HamtNode::read(&cid, &fs, node.links.len())?;
            let (found, below) = hamt.children(&cid, prefix, node.links)?;
            bytes += found
                .iter()
                .map(|link| estimate(&link.name, &link.cid))
                .sum::<usize>();
            // Empty nodes that link to each other many times must not keep the editor busy.
            nodes += below.len();
            if bytes.max(nodes) > self.limits.sharding_threshold {
                return Ok(None);
            }
            entries.extend(found);
            pending.extend(below);
        }
        unread.truncate(UNREAD_BLOCKS_MAX);
        match unread.is_empty() {
            true => Ok(Some(entries)),
            false => Err(Obstacle::Unread(unread)),
        }
    }
}
