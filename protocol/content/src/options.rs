//! Options for importing files and directories. The defaults are those of Kubo, so both compute the
//! same CIDs.

use std::str::FromStr;

use ipfs_cluster_core::{
    id::{Cid, CidHash, WideCid},
    limits::{BLOCK_BYTES_MAX, CID_BYTES_MAX, CID_DIGEST_BYTES_MAX},
};

use super::{
    DAG_PB,
    hamt::HAMT_FANOUT_MAX,
    hash::{HashFunction, IDENTITY},
};

/// Maximum size of a chunk in bytes. The UnixFS node of a leaf needs the rest of the block.
const CHUNK_BYTES_MAX: usize = BLOCK_BYTES_MAX - 256;
/// Maximum number of links in an inner node of a file. A link takes its CID and up to 32 bytes.
const FILE_LINKS_MAX: usize = 8192;
/// Size of all names and CIDs above which a directory is sharded, in bytes. Kubo has the same
/// limit.
const DIRECTORY_BYTES_MAX: usize = 256 * 1024;
/// Default size of a chunk in bytes.
pub const CHUNK_BYTES: usize = 256 * 1024;

const _: () = assert!(FILE_LINKS_MAX * (CID_BYTES_MAX + 32) <= BLOCK_BYTES_MAX);

/// Algorithm that splits files into chunks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChunkerSpec {
    /// Chunks of a fixed size in bytes.
    Size(usize),
    /// Content-defined chunks with Rabin fingerprints.
    Rabin {
        /// Minimum size of a chunk in bytes.
        min: usize,
        /// Average size of a chunk in bytes.
        avg: usize,
        /// Maximum size of a chunk in bytes.
        max: usize,
    },
    /// Content-defined chunks with a cyclic polynomial.
    Buzhash,
}

/// Layout of the DAG of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    /// All leaves have the same depth.
    Balanced,
    /// The start of the file is close to the root.
    Trickle,
}

/// Options of the CIDs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CidOptions {
    /// Version 0 or 1. Raw blocks always have version 1.
    pub version: u64,
    /// Hash function of the CIDs.
    pub hash: HashFunction,
    /// Maximum size in bytes of blocks that become part of their CID.
    pub inline_max: Option<usize>,
}

impl CidOptions {
    /// Computes the CID of a block.
    #[must_use]
    pub fn cid_of(&self, codec: u64, data: &[u8]) -> Cid {
        if self.inline_max.is_some_and(|max| data.len() <= max)
            && let Ok(hash) = CidHash::wrap(IDENTITY, data)
        {
            return Cid(WideCid::new_v1(codec, hash));
        }
        let hash = self.hash.digest(data);
        if self.version == 0
            && codec == DAG_PB
            && let Ok(cid) = WideCid::new_v0(hash)
        {
            return Cid(cid);
        }
        Cid(WideCid::new_v1(codec, hash))
    }
}

/// Options of directories.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DirectoryOptions {
    /// Size of all names and CIDs above which a directory is sharded, in bytes.
    pub sharding_threshold: usize,
    /// Number of entries above which a directory is sharded.
    pub links_max: Option<usize>,
    /// Maximum number of links in a block of a sharded directory, a power of two.
    pub fanout: usize,
}

impl Default for DirectoryOptions {
    fn default() -> Self {
        Self {
            sharding_threshold: DIRECTORY_BYTES_MAX,
            links_max: None,
            fanout: 256,
        }
    }
}

impl DirectoryOptions {
    /// Bit of the threshold that selects the other measure. The struct cannot get a field, and no size is that large.
    const BY_BLOCK_SIZE: usize = 1 << (usize::BITS - 1);

    /// Lets the threshold apply to the size of the whole block, instead of its names and CIDs.
    #[must_use]
    pub fn by_block_size(mut self) -> Self {
        self.sharding_threshold |= Self::BY_BLOCK_SIZE;
        self
    }

    /// Returns whether a directory with this size of its names and CIDs, and of its block, is sharded.
    pub(super) fn is_exceeded(
        &self,
        links_bytes: usize,
        block_bytes: impl FnOnce() -> usize,
    ) -> bool {
        match self.sharding_threshold.checked_sub(Self::BY_BLOCK_SIZE) {
            Some(threshold) => block_bytes() > threshold,
            None => links_bytes > self.sharding_threshold,
        }
    }
}

/// Options for importing files and directories.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportOptions {
    /// Algorithm that splits files into chunks.
    pub chunker: ChunkerSpec,
    /// Layout of the DAG of a file.
    pub layout: Layout,
    /// Options of the CIDs.
    pub cid_options: CidOptions,
    /// Whether the leaves of files are raw blocks instead of UnixFS nodes.
    pub raw_leaves: bool,
    /// Maximum number of links in an inner node of a file.
    pub file_links_max: usize,
    /// Options of directories.
    pub directories: DirectoryOptions,
}

impl Default for ImportOptions {
    fn default() -> Self {
        Self {
            chunker: ChunkerSpec::Size(CHUNK_BYTES),
            layout: Layout::Balanced,
            cid_options: CidOptions {
                version: 0,
                hash: HashFunction::SHA2_256,
                inline_max: None,
            },
            raw_leaves: false,
            file_links_max: 174,
            directories: DirectoryOptions::default(),
        }
    }
}

/// Error of an import option. Most messages are those of Kubo and Go IPFS Cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OptionsError {
    /// The chunker is unknown.
    #[error("unrecognized chunker option: {0}")]
    Chunker(String),
    /// The chunk size is 0.
    #[error("chunker size must be greater than 0")]
    ChunkZero,
    /// The chunk size exceeds the maximum size of a block.
    #[error("chunker parameters may not exceed the maximum chunk size of {CHUNK_BYTES_MAX}")]
    ChunkTooLarge,
    /// The minimum chunk size is smaller than the window of the Rabin fingerprint.
    #[error("rabin min must be greater than 16")]
    RabinMin,
    /// The minimum, average and maximum chunk sizes are not in ascending order.
    #[error("incorrect format: rabin-{0} must be smaller than rabin-{1}")]
    RabinOrder(&'static str, &'static str),
    /// The CID version is neither 0 nor 1.
    #[error("bad CID Version: unknown CID version: {0}")]
    CidVersion(u64),
    /// The hash function is unknown or insecure.
    #[error("hash function name not known")]
    Hash,
    /// The modification time has nanoseconds but no seconds.
    #[error("option \"mtime-nsecs\" requires \"mtime\" to be provided as well")]
    NanosWithoutMtime,
    /// CIDs of version 0 support only sha2-256.
    #[error("invalid cid: invalid v0 prefix")]
    V0Hash,
    /// The maximum number of links in an inner node of a file is out of range.
    #[error("links of a file node must be between 2 and {FILE_LINKS_MAX}, not {0}")]
    FileLinks(usize),
    /// The limit for inline blocks exceeds the maximum length of a CID.
    #[error("inline-limit {0} exceeds maximum allowed size of {CID_DIGEST_BYTES_MAX} bytes")]
    Inline(usize),
    /// The fanout of sharded directories is invalid.
    #[error(
        "HAMT fanout must be a positive power of 2 and a multiple of 8, at most {HAMT_FANOUT_MAX}, not {0}"
    )]
    Fanout(usize),
    /// Two names in a sharded directory have the same hash.
    #[error("sharded directory too deep")]
    TooDeep,
}

impl FromStr for ChunkerSpec {
    type Err = OptionsError;

    /// Parses `size-N`, `rabin`, `rabin-AVG`, `rabin-MIN-AVG-MAX`, `buzhash`, `default` or an empty
    /// string. The prefixes `min:`, `avg:` and `max:` before the numbers are optional.
    fn from_str(text: &str) -> Result<Self, OptionsError> {
        let unknown = || OptionsError::Chunker(text.chars().take(64).collect());
        let mut parts = text.split('-');
        let head = parts.next().unwrap_or_default();
        let labels: &[&str] = match (head, text.matches('-').count()) {
            ("rabin", 3) => &["min:", "avg:", "max:"],
            _ => &[],
        };
        let number = |(at, part): (usize, &str)| {
            let label = labels.get(at).copied().unwrap_or_default();
            let digits = part.strip_prefix(label).unwrap_or(part);
            digits.parse::<usize>().map_err(|_| unknown())
        };
        let numbers = parts
            .enumerate()
            .map(number)
            .collect::<Result<Vec<_>, _>>()?;
        match (head, numbers.as_slice()) {
            ("" | "default", []) => Ok(Self::Size(CHUNK_BYTES)),
            ("size", [size]) => Ok(Self::Size(*size)),
            ("buzhash", []) => Ok(Self::Buzhash),
            ("rabin", []) => Ok(Self::rabin(CHUNK_BYTES)),
            ("rabin", [avg]) => Ok(Self::rabin(*avg)),
            ("rabin", [min, avg, max]) => Ok(Self::Rabin {
                min: *min,
                avg: *avg,
                max: *max,
            }),
            _ => Err(unknown()),
        }
    }
}

impl ChunkerSpec {
    /// Returns a Rabin chunker with the minimum and maximum that Kubo derives from an average.
    fn rabin(avg: usize) -> Self {
        Self::Rabin {
            min: avg / 3,
            avg,
            max: avg.saturating_add(avg / 2),
        }
    }

    /// Checks the sizes.
    pub fn check(self) -> Result<(), OptionsError> {
        match self {
            Self::Size(0) => Err(OptionsError::ChunkZero),
            Self::Size(n) if n > CHUNK_BYTES_MAX => Err(OptionsError::ChunkTooLarge),
            Self::Rabin { max, .. } if max > CHUNK_BYTES_MAX => Err(OptionsError::ChunkTooLarge),
            Self::Rabin { min, .. } if min < 16 => Err(OptionsError::RabinMin),
            Self::Rabin { min, avg, .. } if min >= avg => {
                Err(OptionsError::RabinOrder("min", "avg"))
            }
            Self::Rabin { avg, max, .. } if avg >= max => {
                Err(OptionsError::RabinOrder("avg", "max"))
            }
            Self::Size(_) | Self::Rabin { .. } | Self::Buzhash => Ok(()),
        }
    }
}

impl ImportOptions {
    /// Checks all options.
    pub fn check(&self) -> Result<(), OptionsError> {
        self.chunker.check()?;
        match self.cid_options.version {
            0 if self.cid_options.hash != HashFunction::SHA2_256 => {
                return Err(OptionsError::V0Hash);
            }
            0 | 1 => {}
            other => return Err(OptionsError::CidVersion(other)),
        }
        if let Some(max) = self.cid_options.inline_max
            && max > CID_DIGEST_BYTES_MAX
        {
            return Err(OptionsError::Inline(max));
        }
        if !(2..=FILE_LINKS_MAX).contains(&self.file_links_max) {
            return Err(OptionsError::FileLinks(self.file_links_max));
        }
        let fanout = self.directories.fanout;
        if !fanout.is_power_of_two() || !(8..=HAMT_FANOUT_MAX).contains(&fanout) {
            return Err(OptionsError::Fanout(fanout));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunker_options_parse_like_kubo() {
        let ok = |t: &str| t.parse::<ChunkerSpec>().unwrap();
        assert_eq!(ok("size-1000"), ChunkerSpec::Size(1000));
        assert_eq!(ok(""), ChunkerSpec::Size(262_144));
        assert_eq!(ok("buzhash"), ChunkerSpec::Buzhash);
        let rabin = ChunkerSpec::Rabin {
            min: 87_381,
            avg: 262_144,
            max: 393_216,
        };
        assert_eq!(ok("rabin"), rabin);
        assert_eq!(ok("rabin-262144"), rabin);
        assert_eq!(ok("rabin-min:87381-avg:262144-max:393216"), rabin);
        assert_eq!(
            "foo".parse::<ChunkerSpec>().unwrap_err().to_string(),
            "unrecognized chunker option: foo"
        );
        for bad in [
            "size",
            "size--1",
            "size-x",
            "rabin-1-2",
            "buzhash-1",
            "size-1-2",
            "rabin-avg:1-2-3",
        ] {
            assert!(bad.parse::<ChunkerSpec>().is_err(), "{bad}");
        }
    }

    #[test]
    fn invalid_import_options_are_rejected() {
        let mut options = ImportOptions::default();
        assert_eq!(options.check(), Ok(()));
        options.chunker = ChunkerSpec::Size(0);
        assert_eq!(options.check(), Err(OptionsError::ChunkZero));
        options.chunker = ChunkerSpec::Size(CHUNK_BYTES_MAX + 1);
        assert_eq!(options.check(), Err(OptionsError::ChunkTooLarge));
        options = ImportOptions::default();
        options.cid_options.hash = HashFunction::by_name("sha2-512").unwrap();
        assert_eq!(options.check(), Err(OptionsError::V0Hash));
        options.cid_options.version = 9;
        assert_eq!(
            options.check().unwrap_err().to_string(),
            "bad CID Version: unknown CID version: 9"
        );
        options = ImportOptions::default();
        options.file_links_max = 1;
        assert_eq!(options.check(), Err(OptionsError::FileLinks(1)));
        options = ImportOptions::default();
        for (text, error) in [
            ("rabin-15-20-30", OptionsError::RabinMin),
            ("rabin-20-20-30", OptionsError::RabinOrder("min", "avg")),
            ("rabin-20-30-30", OptionsError::RabinOrder("avg", "max")),
            ("rabin-2000000", OptionsError::ChunkTooLarge),
        ] {
            options.chunker = text.parse().unwrap();
            assert_eq!(options.check(), Err(error), "{text}");
        }
        options = ImportOptions::default();
        for fanout in [0, 4, 100, 2 * HAMT_FANOUT_MAX] {
            options.directories.fanout = fanout;
            assert_eq!(options.check(), Err(OptionsError::Fanout(fanout)));
        }
    }
}
