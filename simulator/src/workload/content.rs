//! Content of the pins: files and blocks, identified by numbers.

use std::ops::Range;

use ipfs_cluster_protocol::{
    api::add::AddParams,
    content::{Block, car, file::FileBuilder, ipld::cluster_dag_node},
    id::Cid,
};

/// Interval of large files. A large file takes several messages.
const LARGE_EVERY: u64 = 8;
const LARGE_BYTES: usize = 48 * 1024;
const SMALL_BYTES: usize = 200;
/// Numbers of the files that only the gateway has. They have the form of uploaded files.
pub(crate) const GATEWAY_FILES: Range<u64> = 900_000..900_008;
/// Numbers of the files that clients remove and restore. They have the form of uploaded files.
pub(crate) const TRASH_FILES: Range<u64> = 910_000..910_200;
/// Numbers of the blocks that fill a store, and their size.
pub(crate) const BALLAST: Range<u64> = 920_000..921_000;
const BALLAST_BYTES: usize = 64 * 1024;
/// Numbers of the content that only clients have. Each [`Form`] has a part of the range.
pub(crate) const UPLOADS: Range<u64> = 1_000_000..4_000_000;
/// Size of an uploaded file, and of its chunks.
const UPLOAD_BYTES: usize = 2_500;
const UPLOAD_CHUNKER: &str = "size-1024";
const BLOCK_BYTES: usize = 1_000;
/// Number of pauses in a sharded upload, and size of the piece before each of them. A peer stores
/// blocks in batches of 1 MiB, so it completes a shard before each pause.
pub(super) const PAUSES: u32 = 2;
pub(super) const PIECE_BYTES: usize = 1_100 * 1024;
const SHARDED_BYTES: usize = PAUSES as usize * PIECE_BYTES + 10_000;
/// Size limit of a shard, which permits two chunks of the default size.
const SHARD_BYTES: u64 = 600_000;

/// First number of the content that several owners share, and the count of these numbers in a round.
const SHARED_START: u64 = UPLOADS.end;
const SHARED_PER_ROUND: u64 = 6;
/// Size limit of a shard of a shared file, which permits two chunks.
const SHARED_SHARD_BYTES: u64 = 2_500;
/// Size of the start that the sharded files of a round have in common, and of their own ends.
const COMMON_BYTES: usize = 4 * 1024;
const OWN_BYTES: usize = 500;

/// Kind of content on which several owners make claims.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shared {
    /// File that the origin provides.
    Plain,
    /// One of two files with the same first shards. Only clients have them.
    Sharded,
    /// File that no node has.
    Missing,
}

impl Shared {
    /// Returns the numbers of this kind in a round.
    pub(crate) fn numbers(self, round: u64) -> Range<u64> {
        let Range { start, end } = Self::of_round(round);
        match self {
            Self::Plain => start..start + 3,
            Self::Sharded => start + 3..end - 1,
            Self::Missing => end - 1..end,
        }
    }

    /// Returns all numbers of a round.
    pub(crate) fn of_round(round: u64) -> Range<u64> {
        let first = SHARED_START + round * SHARED_PER_ROUND;
        first..first + SHARED_PER_ROUND
    }

    /// Returns the kind of shared content, or `None` for other content.
    pub(crate) fn of(number: u64) -> Option<Self> {
        let round = Self::round(number)?;
        let mut kinds = [Self::Plain, Self::Sharded, Self::Missing].into_iter();
        kinds.find(|kind| kind.numbers(round).contains(&number))
    }

    fn round(number: u64) -> Option<u64> {
        Some(number.checked_sub(SHARED_START)? / SHARED_PER_ROUND)
    }
}

/// Way in which a client sends content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Form {
    /// File of several blocks with one pin.
    File,
    /// File with a pin for each shard.
    Sharded,
    /// Single block, with `block/put` of the IPFS proxy.
    Block,
}

impl Form {
    pub(crate) const ALL: [Self; 3] = [Self::File, Self::Sharded, Self::Block];

    /// Returns the numbers of the content in this form.
    pub(crate) fn numbers(self) -> Range<u64> {
        let first = UPLOADS.start * (1 + self as u64);
        first..first + UPLOADS.start
    }

    /// Returns the form of uploaded content, or `None` for content of the origin.
    pub(crate) fn of(number: u64) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|form| form.numbers().contains(&number))
    }
}

/// Blocks that one pin keeps on its peers.
#[derive(Debug, Clone)]
pub(crate) struct Part {
    /// CID of the pin.
    pub(crate) root: Cid,
    /// Blocks of the pin. The root is the last block.
    pub(crate) blocks: Vec<Block>,
}

impl Part {
    fn new(blocks: Vec<Block>) -> Option<Self> {
        let root = blocks.last()?.cid;
        Some(Self { root, blocks })
    }
}

/// Returns the content with this number.
pub(crate) fn bytes(number: u64) -> Vec<u8> {
    if BALLAST.contains(&number) {
        return number.to_be_bytes().repeat(BALLAST_BYTES / 8);
    }
    if GATEWAY_FILES.contains(&number) || TRASH_FILES.contains(&number) {
        return words(number).take(UPLOAD_BYTES).collect();
    }
    if let Some(form) = Form::of(number) {
        let len = match form {
            Form::File => UPLOAD_BYTES,
            Form::Sharded => SHARDED_BYTES,
            Form::Block => BLOCK_BYTES,
        };
        return words(number).take(len).collect();
    }
    if let (Some(Shared::Sharded), Some(round)) = (Shared::of(number), Shared::round(number)) {
        let common = words(Shared::of_round(round).start).take(COMMON_BYTES);
        return common.chain(words(number).take(OWN_BYTES)).collect();
    }
    let len = if number.is_multiple_of(LARGE_EVERY) {
        LARGE_BYTES
    } else {
        SMALL_BYTES
    };
    let mut bytes = number.to_be_bytes().repeat(len / 8);
    bytes.truncate(len);
    bytes
}

/// Returns endless bytes that never repeat, and differ for each number.
fn words(number: u64) -> impl Iterator<Item = u8> {
    (0..).flat_map(move |word: u64| (number << 32 | word).to_be_bytes())
}

/// Returns the parameters of an upload that creates the CID of this number.
pub(super) fn add_params(number: u64) -> AddParams {
    let mut params = AddParams {
        cid_version: 1,
        raw_leaves: true,
        ..AddParams::default()
    };
    match Form::of(number) {
        Some(Form::File) => UPLOAD_CHUNKER.clone_into(&mut params.chunker),
        Some(Form::Sharded) => (params.shard, params.options.shard_size) = (true, SHARD_BYTES),
        None if Shared::of(number) == Some(Shared::Sharded) => {
            UPLOAD_CHUNKER.clone_into(&mut params.chunker);
            (params.shard, params.options.shard_size) = (true, SHARED_SHARD_BYTES);
        }
        None if GATEWAY_FILES.contains(&number) || TRASH_FILES.contains(&number) => {
            UPLOAD_CHUNKER.clone_into(&mut params.chunker);
        }
        Some(Form::Block) | None => {}
    }
    params
}

/// Returns the CID of the content.
#[must_use]
pub fn cid(number: u64) -> Option<Cid> {
    Some(blocks(number).last()?.cid)
}

/// Returns the blocks of the content. The root is the last block.
#[must_use]
pub fn blocks(number: u64) -> Vec<Block> {
    let mut blocks = Vec::new();
    let options = add_params(number).import_options();
    if let Some(mut file) = options.ok().and_then(|o| FileBuilder::new(&o).ok()) {
        file.write(bytes(number).into(), &mut blocks);
        file.finish(&mut blocks);
    }
    blocks
}

/// Returns the archives of every third file, which clients upload as a split DAG. The first one names
/// no root.
pub(super) fn archives(number: u64) -> Option<[Vec<u8>; 2]> {
    if Form::of(number) != Some(Form::File) || number % 3 != 2 {
        return None;
    }
    let blocks = blocks(number);
    let (first, second) = blocks.split_at(blocks.len() / 2);
    let encode = |roots: &[Cid], blocks: &[Block]| {
        let sections = blocks.iter().flat_map(|b| car::section(&b.cid, &b.data));
        car::encode_header(roots)
            .into_iter()
            .chain(sections)
            .collect()
    };
    Some([encode(&[], first), encode(&[second.last()?.cid], second)])
}

/// Returns the pins that store the content. Those of a sharded file are the shards and their list.
pub(super) fn parts(number: u64) -> Vec<Part> {
    let params = add_params(number);
    if !params.shard {
        return Part::new(blocks(number)).into_iter().collect();
    }
    let mut shards: Vec<Vec<Block>> = Vec::new();
    for block in blocks(number) {
        let fits = |shard: &&mut Vec<Block>| {
            let sizes = shard.iter().chain([&block]).map(|b| b.data.len() as u64);
            sizes.sum::<u64>() < params.options.shard_size
        };
        match shards.last_mut().filter(fits) {
            Some(shard) => shard.push(block),
            None => shards.push(vec![block]),
        }
    }
    let with_list = |mut blocks: Vec<Block>| {
        let links: Vec<Cid> = blocks.iter().map(|block| block.cid).collect();
        blocks.push(cluster_dag_node(&links)?);
        Part::new(blocks)
    };
    let mut parts: Vec<Part> = shards.into_iter().filter_map(with_list).collect();
    let roots: Vec<Cid> = parts.iter().map(|part| part.root).collect();
    parts.extend(cluster_dag_node(&roots).and_then(|list| Part::new(vec![list])));
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_has_its_own_pins() {
        let sizes = Form::ALL.map(|form| {
            assert!(UPLOADS.contains(&(form.numbers().end - 1)));
            let parts = parts(form.numbers().start).into_iter();
            parts.map(|part| part.blocks.len()).collect::<Vec<_>>()
        });
        assert_eq!(sizes, [vec![4], vec![3, 3, 3, 3, 3, 1], vec![1]]);
    }

    #[test]
    fn sharded_files_of_a_round_share_their_first_shards() {
        let first = Shared::Sharded.numbers(1).start;
        let is_shared = |other| {
            let pairs = parts(first).into_iter().zip(parts(other));
            pairs.map(|(a, b)| a.root == b.root).collect::<Vec<_>>()
        };
        assert_eq!(is_shared(first + 1), [true, true, false, false]);
        assert_eq!(is_shared(Shared::Sharded.numbers(2).start), [false; 4]);
    }

    #[test]
    fn files_of_other_nodes_are_one_block() {
        for number in [1, 7, 8] {
            assert_eq!(blocks(number).len(), 1);
        }
    }

    #[test]
    fn uploaded_files_share_no_blocks() {
        let mut cids: Vec<Cid> = (UPLOADS.start..UPLOADS.start + 50)
            .flat_map(blocks)
            .map(|block| block.cid)
            .collect();
        assert_eq!(cids.len(), 50 * 4, "three leaves and the root");
        cids.sort();
        cids.dedup();
        assert_eq!(cids.len(), 50 * 4);
    }
}
