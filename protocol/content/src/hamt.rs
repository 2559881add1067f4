//! Sharded directories: a trie over the hashes of the entry names, for directories that exceed one
//! block.
//!
//! A node uses the next bits of a name's hash as the place of the entry among `fanout` places. The
//! hash is MurmurHash3 (x64, the first 64 of 128 bits, highest bits first). If two names need the
//! same place, the place contains a node of the next level. The name of a link is its place in
//! upper-case hexadecimal digits of fixed width. The name of the entry follows if the link is an
//! entry. A bitmap marks the places in use. The format is that of the UnixFS specification and of
//! Kubo's `boxo`.
//!
//! [`TrieWriter`] creates the blocks of a directory. [`HamtNode`] reads a node.
//!
//! **Invariant:** a directory that is listed has no more entries than links in its blocks.
//! Otherwise a few nodes that link to each other many times would be a directory of any size. Hence
//! each place has one link, and an entry is accepted only where its name belongs.

use ipfs_cluster_core::id::Cid;

use super::{
    Block, DagRoot,
    dag_pb::{DagPbLink, DagPbNode},
    options::{CidOptions, OptionsError},
    path::PathError,
    push_node,
    unixfs::{Attributes, UnixFs, UnixFsType},
};

/// Maximum number of places in a node, as in Kubo.
pub(super) const HAMT_FANOUT_MAX: usize = 1024;
/// Multihash code of the hash function.
const MURMUR3: u64 = 0x22;

/// Hash of an entry name. Each level of the trie uses the next bits, starting with the highest
/// ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct NameHash {
    hash: u64,
    /// Number of bits that the levels so far have used.
    used_bits: u32,
}

impl NameHash {
    pub(super) fn new(name: &[u8]) -> Self {
        // Reading from memory cannot fail.
        let hash = murmur3::murmur3_x64_128(&mut &*name, 0).unwrap_or_default();
        Self {
            hash: hash as u64,
            used_bits: 0,
        }
    }

    /// Continues below levels that have used some bits.
    pub(super) fn skipping(self, used_bits: u32) -> Self {
        Self { used_bits, ..self }
    }

    /// Returns the place in the next node, or `None` if too few bits remain.
    pub(super) fn next(&mut self, fanout: usize) -> Option<usize> {
        let bits = fanout.ilog2();
        let used = self.used_bits + bits;
        let left = u64::BITS.checked_sub(used)?;
        self.used_bits = used;
        Some((self.hash >> left) as usize & (fanout - 1))
    }
}

/// Common prefix of the hashes of all names below a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct HashPrefix {
    bits: u64,
    len: u32,
}

impl HashPrefix {
    /// Returns the prefix for the names in a place, or `None` if it is longer than a hash.
    fn child(self, place: usize, fanout: usize) -> Option<Self> {
        let width = fanout.ilog2();
        let len = self.len + width;
        let bits = self.bits << width | place as u64;
        (len <= u64::BITS).then_some(Self { bits, len })
    }

    fn contains(self, name: &[u8]) -> bool {
        let rest = u64::BITS - self.len;
        NameHash::new(name)
            .hash
            .checked_shr(rest)
            .unwrap_or_default()
            == self.bits
    }

    pub(super) fn is_root(self) -> bool {
        self.len == 0
    }
}

/// Returns the number of digits of a place.
fn prefix_len(fanout: usize) -> usize {
    let highest = fanout.saturating_sub(1).max(1);
    (highest.ilog2() / 4 + 1) as usize
}

/// Returns the name of the link to an entry. A node below has an empty name.
pub(super) fn link_name(fanout: usize, place: usize, name: &[u8]) -> Vec<u8> {
    let width = prefix_len(fanout);
    [format!("{place:0width$X}").as_bytes(), name].concat()
}

/// Returns a node with links in the order of their places.
pub(super) fn encode_node(
    fanout: usize,
    links: Vec<(usize, DagPbLink)>,
    attributes: Attributes,
) -> DagPbNode {
    let (places, links): (Vec<_>, _) = links.into_iter().unzip();
    // The bitmap is a big-endian number whose lowest bit is the first place.
    let mut bitmap = vec![0u8; places.last().map_or(0, |last| last / 8 + 1)];
    for place in places {
        bitmap[place / 8] |= 1 << (place % 8);
    }
    bitmap.reverse();
    let mut fs = UnixFs::new(UnixFsType::HamtShard);
    fs.data = Some(bitmap);
    fs.hash_type = Some(MURMUR3);
    fs.fanout = Some(fanout as u64);
    fs.attributes = attributes;
    let data = Some(fs.encode());
    DagPbNode { links, data }
}

pub(super) fn invalid_place(cid: &Cid) -> PathError {
    let reason = "the place of a link is invalid or taken";
    PathError::InvalidHamtNode { cid: *cid, reason }
}

/// Returns the position of a name in a trie.
pub(super) fn position(name: &[u8]) -> u64 {
    NameHash::new(name).hash
}

/// Builds a directory from entries in the order of their [`position`]. Keeps one node of each level.
#[derive(Debug)]
pub(super) struct TrieWriter {
    fanout: usize,
    /// Links of the open nodes with their places, beginning at the root.
    levels: Vec<Vec<(usize, DagPbLink)>>,
    /// Latest entry. Its level depends on the next one.
    last: Option<(u64, Vec<u8>, DagRoot)>,
}

impl TrieWriter {
    pub(super) fn new(fanout: usize) -> Self {
        Self {
            fanout,
            levels: vec![Vec::new()],
            last: None,
        }
    }

    pub(super) fn push(
        &mut self,
        name: Vec<u8>,
        root: DagRoot,
        options: &CidOptions,
        out: &mut Vec<Block>,
    ) -> Result<(), OptionsError> {
        let (hash, bits) = (position(&name), self.fanout.ilog2());
        let shared = self
            .last
            .as_ref()
            .map_or(0, |(last, ..)| (last ^ hash).leading_zeros() / bits);
        if shared >= u64::BITS / bits {
            return Err(OptionsError::TooDeep);
        }
        self.place_last(shared as usize, options, out);
        self.last = Some((hash, name, root));
        Ok(())
    }

    /// Links the latest entry, and closes the nodes below the level at which the next one differs.
    fn place_last(&mut self, shared: usize, options: &CidOptions, out: &mut Vec<Block>) {
        let Some((hash, mut name, mut root)) = self.last.take() else {
            return;
        };
        self.levels
            .resize_with(self.levels.len().max(shared + 1), Vec::new);
        let bits = self.fanout.ilog2() as usize;
        for level in (shared..self.levels.len()).rev() {
            let place = (hash >> (64 - bits * (level + 1))) as usize & (self.fanout - 1);
            let name = link_name(self.fanout, place, &std::mem::take(&mut name));
            self.levels[level].push((
                place,
                DagPbLink {
                    cid: root.cid,
                    name,
                    dag_size: root.dag_size,
                },
            ));
            if level > shared {
                root = self.close_node(Attributes::default(), options, out);
            }
        }
    }

    fn close_node(
        &mut self,
        attributes: Attributes,
        options: &CidOptions,
        out: &mut Vec<Block>,
    ) -> DagRoot {
        let links = self.levels.pop().unwrap_or_default();
        push_node(
            options,
            &encode_node(self.fanout, links, attributes),
            0,
            out,
        )
    }

    /// The root is the last block.
    pub(super) fn finish(
        mut self,
        attributes: Attributes,
        options: &CidOptions,
        out: &mut Vec<Block>,
    ) -> DagRoot {
        self.place_last(0, options, out);
        self.close_node(attributes, options, out)
    }
}

/// Entries of a node, and the nodes below it with their prefixes.
type HamtChildren = (Vec<DagPbLink>, Vec<(Cid, HashPrefix)>);

/// Parameters of a node that are needed to read its links.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct HamtNode {
    /// Number of places in the node.
    pub(super) fanout: usize,
}

impl HamtNode {
    /// Checks the UnixFS data of a node.
    pub(super) fn read(cid: &Cid, fs: &UnixFs, links: usize) -> Result<Self, PathError> {
        let invalid = |reason| PathError::InvalidHamtNode { cid: *cid, reason };
        if fs.hash_type != Some(MURMUR3) {
            return Err(invalid("only murmur3 supported as hash function"));
        }
        let fanout = fs.fanout.and_then(|n| usize::try_from(n).ok());
        let fanout = fanout.filter(|n| n.is_power_of_two() && (8..=HAMT_FANOUT_MAX).contains(n));
        let fanout = fanout.ok_or(invalid("fanout is not a power of two from 8 to 1024"))?;
        if links > fanout {
            return Err(invalid("more links than places"));
        }
        Ok(Self { fanout })
    }

    /// Splits the links of a node into entries and nodes below it.
    pub(super) fn children(
        &self,
        cid: &Cid,
        prefix: HashPrefix,
        links: Vec<DagPbLink>,
    ) -> Result<HamtChildren, PathError> {
        let invalid = |reason| PathError::InvalidHamtNode { cid: *cid, reason };
        let (mut entries, mut nodes) = (vec![], vec![]);
        let mut taken = vec![false; self.fanout];
        for mut link in links {
            let (place, name) = self.split_name(cid, &link)?;
            if std::mem::replace(&mut taken[place], true) {
                return Err(invalid_place(cid));
            }
            let below = prefix.child(place, self.fanout);
            let below = below.ok_or(PathError::TooDeep(*cid))?;
            if name.is_empty() {
                nodes.push((link.cid, below));
            } else if below.contains(name) {
                link.name = name.to_vec();
                entries.push(link);
            } else {
                return Err(invalid("hash of an entry name does not match its place"));
            }
        }
        Ok((entries, nodes))
    }

    /// Returns the place of a link, and [`Self::entry_name`].
    pub(super) fn split_name<'a>(
        &self,
        cid: &Cid,
        link: &'a DagPbLink,
    ) -> Result<(usize, &'a [u8]), PathError> {
        let name = self.entry_name(cid, link)?;
        let digits = std::str::from_utf8(&link.name[..link.name.len() - name.len()]).ok();
        let place = digits.and_then(|digits| usize::from_str_radix(digits, 16).ok());
        let place = place.filter(|place| *place < self.fanout);
        Ok((place.ok_or_else(|| invalid_place(cid))?, name))
    }

    /// Returns the entry name of a link, or an empty name if the link points to another node.
    pub(super) fn entry_name<'a>(
        &self,
        cid: &Cid,
        link: &'a DagPbLink,
    ) -> Result<&'a [u8], PathError> {
        link.name
            .get(prefix_len(self.fanout)..)
            .ok_or(PathError::InvalidHamtNode {
                cid: *cid,
                reason: "the name of a link is too short",
            })
    }

    /// Returns the link to the entry `name`, or to the node that may contain the entry.
    pub(super) fn find<'a>(
        &self,
        links: &'a [DagPbLink],
        place: usize,
        name: &[u8],
    ) -> Option<&'a DagPbLink> {
        let prefix = link_name(self.fanout, place, &[]);
        links.iter().find(|link| {
            let rest = link.name.strip_prefix(&prefix[..]);
            rest.is_some_and(|rest| rest.is_empty() || rest == name)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_hash_matches_murmur3_reference() {
        // From the reference implementation of MurmurHash3_x64_128 with seed 0.
        assert_eq!(NameHash::new(b"").hash, 0);
        assert_eq!(NameHash::new(b"hello").hash, 0xcbd8_a7b3_41bd_9b02);
    }

    #[test]
    fn highest_hash_bits_are_taken_first() {
        let mut hash = NameHash {
            hash: 0x0123_4567_89ab_cdef,
            used_bits: 0,
        };
        assert_eq!(hash.next(256), Some(0x01));
        assert_eq!(hash.next(16), Some(0x2));
        assert_eq!(hash.next(1024), Some(0x345 >> 2));
        hash.used_bits = 56;
        assert_eq!(hash.next(256), Some(0xef));
        assert_eq!(hash.next(8), None);
    }

    #[test]
    fn prefix_has_hex_digits_of_highest_index() {
        let widths = [8, 16, 32, 256, 512, 1024].map(prefix_len);
        assert_eq!(widths, [1, 1, 2, 2, 3, 3]);
    }
}
