//! Blocks in local CAR files, for `export` and `import`.
//!
//! [`Archives`] knows the position of each block, and needs about 70 bytes of memory for it. [`walk`]
//! follows the links between blocks.
//!
//! **Invariant:** each block that is read is verified against its CID. Damage costs only the blocks
//! whose sections it touches.

mod salvage;
pub mod walk;

use std::{
    collections::BTreeMap,
    fs::File,
    io::Read,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

use bytes::Bytes;
use indicatif::ProgressBar;
use ipfs_cluster_protocol::{
    content::{
        Block, DAG_PB, RAW,
        car::{
            BlockKey, CAR_ROOTS_MAX, CarError, CarItem, CarReader, block_key, encode_header,
            parse_section_head,
        },
        hash::{inline_data, verify},
        links::links,
        protobuf::put_varint,
    },
    id::Cid,
    limits::{BLOCK_BYTES_MAX, CID_BYTES_MAX},
    units::format_size,
};
use tokio::task::yield_now;

use self::salvage::Salvage;

/// Number of bytes per read.
const CHUNK_BYTES: usize = 1024 * 1024;
/// Maximum number of open files.
const OPEN_FILES_MAX: usize = 32;
/// Reason for a block that no archive contains.
pub const NOT_FOUND: &str = "no archive contains it";

/// Position of the data of a block.
#[derive(Debug, Clone, Copy)]
struct Location {
    offset: u64,
    file: u32,
    size: u32,
    /// Whether the block is known to be dag-pb without links.
    is_leaf: bool,
}

/// Result of reading an archive.
#[derive(Debug, Default)]
pub struct Scan {
    pub roots: Vec<Cid>,
    /// First fault. The intact blocks of a damaged archive remain readable.
    pub fault: Option<String>,
    /// Position of the end of the last block before the first fault, or 0.
    intact_bytes: u64,
}

impl Scan {
    /// Reads up to the first fault. `add` gets each block with the position of its end.
    async fn read_intact(
        &mut self,
        input: &impl FileExt,
        add: &mut impl FnMut(Block, u64),
    ) -> Result<(), String> {
        let (mut reader, mut chunk, mut at) = (CarReader::default(), vec![0; CHUNK_BYTES], 0);
        while let read @ 1.. = input.read_at(&mut chunk, at).map_err(|e| e.to_string())? {
            at += read as u64;
            reader.push(&chunk[..read]);
            while let Some(item) = reader.next_item().map_err(|e| describe(&e))? {
                match item {
                    CarItem::Roots(roots) => {
                        self.roots = roots;
                        check_header(input, &self.roots, reader.position()).await?;
                    }
                    CarItem::Block(block) => {
                        verify(&block.cid, &block.data).map_err(|e| e.to_string())?;
                        add(block, reader.position());
                        self.intact_bytes = reader.position();
                    }
                }
            }
            yield_now().await;
        }
        reader.finish().map_err(|e| describe(&e))
    }
}

/// Index of the blocks in several archives.
#[derive(Debug, Default)]
pub struct Archives {
    paths: Vec<PathBuf>,
    blocks: BTreeMap<BlockKey, Location>,
    open: Mutex<BTreeMap<u32, File>>,
}

impl Archives {
    /// Reads and verifies all blocks of an archive. `found` gets each intact block with its links.
    pub async fn scan(
        &mut self,
        path: &Path,
        bar: &ProgressBar,
        found: &mut dyn FnMut(&Cid, &[Cid]),
    ) -> Scan {
        match File::open(path) {
            Ok(input) => self.scan_input(path, &input, bar, found).await,
            Err(error) => Scan {
                fault: Some(error.to_string()),
                ..Scan::default()
            },
        }
    }

    /// Scans an archive of an export, which has no padding. Returns the first fault.
    pub async fn scan_exported(
        &mut self,
        path: &Path,
        bar: &ProgressBar,
        found: &mut dyn FnMut(&Cid, &[Cid]),
    ) -> Option<String> {
        let scan = self.scan(path, bar, found).await;
        let has_rest = path
            .metadata()
            .is_ok_and(|file| file.len() > scan.intact_bytes);
        scan.fault
            .or(has_rest.then(|| "the archive ends with zeros".to_owned()))
    }

    /// Scans an archive that is already open.
    pub async fn scan_input(
        &mut self,
        path: &Path,
        input: &impl FileExt,
        bar: &ProgressBar,
        found: &mut dyn FnMut(&Cid, &[Cid]),
    ) -> Scan {
        let (mut scan, file, start) = (Scan::default(), self.add_path(path), bar.position());
        let mut add = |block: Block, end: u64| {
            let links = links(&block.cid, &block.data);
            let location = Location {
                offset: end - block.data.len() as u64,
                file,
                size: u32::try_from(block.data.len()).unwrap_or(u32::MAX),
                is_leaf: block.cid.0.codec() == DAG_PB && links == Ok(Vec::new()),
            };
            if inline_data(&block.cid).is_none() {
                self.blocks.insert(block_key(&block.cid), location);
            }
            found(&block.cid, &links.unwrap_or_default());
            bar.set_position(start + end);
        };
        scan.fault = scan.read_intact(input, &mut add).await.err();
        if scan.fault.is_some() {
            let len = path.metadata().map_or(0, |file| file.len());
            Salvage::new(input, scan.intact_bytes..len)
                .run(&mut add)
                .await;
        }
        scan
    }

    /// Finds the blocks of an archive that `export` has written, without reading their data.
    /// Adds none after a fault, because the damage can start in the data of an earlier block.
    pub fn skim(&mut self, path: &Path) -> Result<(), String> {
        let input = File::open(path).map_err(|e| e.to_string())?;
        let len = input.metadata().map_err(|e| e.to_string())?.len();
        let header = encode_header(&[]);
        let mut start = vec![0; header.len()];
        if input.read_exact_at(&mut start, 0).is_err() || start != header {
            return Err("the header is damaged".to_owned());
        }
        let (file, mut at, mut blocks) = (self.add_path(path), header.len() as u64, Vec::new());
        let mut head = [0; CID_BYTES_MAX + 16];
        while at < len {
            let read = input.read_at(&mut head, at).map_err(|e| e.to_string())?;
            let (cid, data) = parse_section_head(&head[..read]).map_err(|e| describe(&e))?;
            let location = Location {
                offset: at + data.start as u64,
                file,
                size: u32::try_from(data.len()).unwrap_or(u32::MAX),
                is_leaf: has_only_data(
                    head[..read].get(data.start..).unwrap_or_default(),
                    data.len(),
                ),
            };
            at += data.end as u64;
            if at > len {
                return Err(describe(&CarError::Eof));
            }
            blocks.push((block_key(&cid), location));
        }
        self.blocks.extend(blocks);
        Ok(())
    }

    fn add_path(&mut self, path: &Path) -> u32 {
        self.paths.push(path.to_owned());
        u32::try_from(self.paths.len() - 1).unwrap_or(u32::MAX)
    }

    /// Returns the size of a block if the archives contain it.
    pub fn size(&self, cid: &Cid) -> Option<u64> {
        match inline_data(cid) {
            Some(_) => Some(0),
            None => Some(self.blocks.get(&block_key(cid))?.size.into()),
        }
    }

    pub fn read(&self, cid: &Cid) -> Result<Bytes, String> {
        if let Some(data) = inline_data(cid) {
            return Ok(Bytes::copy_from_slice(data));
        }
        let at = self.blocks.get(&block_key(cid)).ok_or(NOT_FOUND)?;
        let path = &self.paths[at.file as usize];
        let failed = |e: &dyn std::fmt::Display| format!("{}: {e}", path.display());
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        let file = open.remove(&at.file).map_or_else(|| File::open(path), Ok);
        let (file, mut data) = (file.map_err(|e| failed(&e))?, vec![0; at.size as usize]);
        let read = file.read_exact_at(&mut data, at.offset);
        if open.len() >= OPEN_FILES_MAX {
            open.pop_first();
        }
        open.insert(at.file, file);
        read.map_err(|e| failed(&e))?;
        verify(cid, &data).map_err(|e| failed(&e))?;
        Ok(data.into())
    }

    /// Returns the links of a block. Reads it only if it may have some.
    pub fn links(&self, cid: &Cid) -> Result<Vec<Cid>, String> {
        let at = self.blocks.get(&block_key(cid));
        let is_leaf = |at: &Location| match cid.0.codec() {
            DAG_PB => at.is_leaf,
            codec => codec == RAW,
        };
        match inline_data(cid).is_none() && at.is_some_and(is_leaf) {
            true => Ok(Vec::new()),
            false => links(cid, &self.read(cid)?).map_err(|e| e.to_string()),
        }
    }
}

/// Fails if a damaged length makes the header include blocks, which its parser would ignore.
async fn check_header(input: &impl FileExt, roots: &[Cid], end: u64) -> Result<(), String> {
    let (start, mut checked) = (end.min(encode_header(roots).len() as u64), Ok(()));
    let found = &mut |_, _| checked = Err("the header is damaged".to_owned());
    Salvage::new(input, start..end).run(found).await;
    checked
}

/// Returns whether a block of this length and with this start has no links as dag-pb: its field of data fills it.
fn has_only_data(start: &[u8], len: usize) -> bool {
    (2..=5).any(|head_len| {
        let mut head = vec![0x0a];
        put_varint(&mut head, len.saturating_sub(head_len) as u64);
        head.len() == head_len && len >= head_len && start.starts_with(&head)
    })
}

fn describe(error: &CarError) -> String {
    match error {
        CarError::Eof => "the archive is cut off".to_owned(),
        CarError::Section(1_000_000..) => format!(
            "{error}; the limits are {} for a block and {CAR_ROOTS_MAX} roots",
            format_size(BLOCK_BYTES_MAX as u64)
        ),
        other => other.to_string(),
    }
}

/// Returns whether a file starts with the header of an archive.
pub fn is_archive(path: &Path) -> bool {
    let mut start = Vec::new();
    // Reading a pipe would take its data from the parser of lists.
    let read = path
        .is_file()
        .then(|| File::open(path)?.take(16).read_to_end(&mut start));
    matches!(read, Some(Ok(_))) && starts_like_archive(&start)
}

/// Returns whether bytes start with a length and a map with the first key of a header.
pub fn starts_like_archive(start: &[u8]) -> bool {
    let map = start.iter().position(|byte| *byte < 0x80).map(|n| n + 1);
    match map.and_then(|at| start.get(at..)) {
        Some([0xa1 | 0xa2, key @ ..]) => key.starts_with(b"eroots") || key.starts_with(b"gversion"),
        _ => false,
    }
}
