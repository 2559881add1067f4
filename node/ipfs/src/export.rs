//! Exports DAGs: their blocks in depth-first order, and files and directories as tar archives.

use std::{collections::BTreeSet, ffi::OsStr, io, os::unix::ffi::OsStrExt, path::Path};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_protocol::{
    api::content::{ContentEntry, ContentKind},
    content::{
        Block, RAW,
        links::links,
        list::{DirectoryReader, EntryKind, entry_info},
        path::{ContentPath, is_file_name},
        read::FileReader,
        resolver::PathResolver,
    },
    id::Cid,
    limits::PATH_DEPTH_MAX,
};
use tar::{Builder, EntryType, Header};

use super::{
    IpfsError, IpfsStream, SeenBlocks, Source,
    links::{DagWalk, VisitedBlock},
    read::{self, LinkMemory, ReadAhead},
};

/// Walks a DAG. If `unique`, each block is visited once, even if it has several CIDs.
fn walk(source: &Source, root: Cid, unique: bool) -> DagWalk<()> {
    let links = |cid: &Cid, data: &[u8]| {
        links(cid, data).map(|l| l.into_iter().map(|to| (to, ())).collect())
    };
    let mut walk = DagWalk::new(source, [(root, ())].into_iter(), links);
    walk.unique_key = unique.then_some(|cid| cid.0.hash().to_bytes());
    walk
}

/// Returns the CIDs below a root, each once.
pub fn refs(source: &Source, root: Cid) -> IpfsStream<Cid> {
    let mut walk = walk(source, root, true);
    walk.read_leaves = false;
    let below = walk
        .into_stream()
        .try_filter_map(|block| std::future::ready(Ok((block.depth > 0).then_some(block.cid))));
    below.boxed()
}

/// Returns all blocks of a DAG, starting with the root.
pub fn dag_blocks(source: &Source, root: Cid, unique: bool) -> IpfsStream<Block> {
    let blocks = walk(source, root, unique).into_stream();
    let blocks = blocks.map_ok(|VisitedBlock { cid, data, .. }| Block {
        cid,
        data: data.unwrap_or_default(),
    });
    blocks.boxed()
}

/// Returns the blocks that a client needs to resolve a path. Large directories have
/// several blocks.
pub fn path_blocks(source: &Source, path: ContentPath) -> IpfsStream<Block> {
    let start = (source.clone(), PathResolver::new(path));
    let blocks = stream::try_unfold(start, async |(source, mut resolver)| {
        let block = read::follow_block(&*source, &mut resolver).await?;
        Ok(block.map(|block| (block, (source, resolver))))
    });
    blocks.boxed()
}

/// Returns one block.
pub fn block(source: &Source, cid: Cid) -> IpfsStream<Block> {
    let source = source.clone();
    let get = async move {
        let data = source.get(&cid).await?;
        Ok(Block { cid, data })
    };
    stream::once(get).boxed()
}

/// Reader for the blocks of a file or directory.
enum EntityReader {
    /// The root is not read yet.
    Root(Cid),
    File(FileReader),
    Directory(DirectoryReader),
    /// The entity consists of its root.
    Single,
}

struct EntityWalk {
    blocks: ReadAhead,
    reader: EntityReader,
    /// Offset and length of the requested part of a file.
    range: (u64, u64),
    /// Multihashes of the returned blocks.
    seen: SeenBlocks,
}

impl EntityWalk {
    async fn next(&mut self) -> Result<Option<Block>, IpfsError> {
        loop {
            let (cid, data) = match &self.reader {
                EntityReader::Root(cid) => (*cid, self.blocks.get(*cid, std::iter::empty()).await?),
                EntityReader::File(file) => {
                    let Some(cid) = file.next_block() else {
                        return Ok(None);
                    };
                    (cid, self.blocks.get(cid, file.upcoming_blocks()).await?)
                }
                EntityReader::Directory(directory) => {
                    let Some(cid) = directory.next_block() else {
                        return Ok(None);
                    };
                    (
                        cid,
                        self.blocks.get(cid, directory.upcoming_blocks()).await?,
                    )
                }
                EntityReader::Single => return Ok(None),
            };
            if let EntityReader::Root(_) = self.reader {
                let (offset, length) = self.range;
                self.reader = match entry_info(&cid, &data).map(|info| info.kind) {
                    Ok(EntryKind::File) => {
                        EntityReader::File(FileReader::range(cid, offset, length))
                    }
                    Ok(EntryKind::Directory) => EntityReader::Directory(DirectoryReader::new(cid)),
                    Ok(EntryKind::Symlink(_)) | Err(_) => EntityReader::Single,
                };
            }
            match &mut self.reader {
                EntityReader::File(file) => {
                    file.push_block(data.clone()).map_err(IpfsError::rejected)?;
                }
                EntityReader::Directory(directory) => {
                    directory.push_block(&data)?;
                }
                EntityReader::Root(_) | EntityReader::Single => {}
            }
            if self.seen.insert(cid.0.hash().to_bytes()) {
                return Ok(Some(Block { cid, data }));
            }
        }
    }
}

/// Returns the blocks that a client needs to read a file or to list a directory.
///
/// `bytes` selects a part of a file by its first and its last byte. Without a last byte, the part
/// ends with the file.
pub fn entity_blocks(
    source: &Source,
    root: Cid,
    bytes: Option<(u64, Option<u64>)>,
) -> IpfsStream<Block> {
    let (first, last) = bytes.unwrap_or((0, None));
    let length = last.map_or(u64::MAX, |last| {
        last.saturating_sub(first).saturating_add(1)
    });
    let walk = EntityWalk {
        blocks: ReadAhead::new(source),
        reader: EntityReader::Root(root),
        range: (first, length),
        seen: SeenBlocks::default(),
    };
    let blocks = stream::try_unfold(walk, async |mut walk| {
        Ok(walk.next().await?.map(|block| (block, walk)))
    });
    blocks.boxed()
}

/// Size of a tar block. An archive ends with two blocks of zeros.
const TAR_BLOCK_BYTES: usize = 512;

/// Writer of a tar archive.
struct TarStream {
    source: Source,
    /// First entry, until it is written.
    root: Option<ContentEntry>,
    /// Path of the last entry within the archive. Names may not be UTF-8.
    path: Vec<u8>,
    /// Path of the last entry, if its name leads to an earlier directory.
    moved: Option<Vec<u8>>,
    /// Directories from the root to the last entry.
    directories: Vec<OpenDirectory>,
    memory: LinkMemory,
    file: Option<OpenFile>,
    ended: bool,
}

/// Directory whose entries are being written.
struct OpenDirectory {
    entries: IpfsStream<(Vec<u8>, ContentEntry)>,
    /// Length of its path in bytes.
    path_len: usize,
    /// Names of its symbolic links so far. A program that extracts a later entry with such a name
    /// would write through the link.
    symlinks: BTreeSet<Vec<u8>>,
}

/// File whose content is being written.
struct OpenFile {
    content: IpfsStream<Bytes>,
    /// Remaining bytes, according to the header.
    remaining: u64,
    /// Zeros after the content.
    padding: usize,
}

/// Returns the file or directory at a path as a tar archive. The last name of the path is the name
/// of the first entry.
///
/// # Errors
/// Names that lead out of the archive are rejected: the first one here, the others in the stream.
pub async fn tar_stream(source: &Source, path: &str) -> Result<IpfsStream<Bytes>, IpfsError> {
    let entry = read::stat(source, path).await?;
    let name = match (&entry.name, entry.cid) {
        (name, _) if !name.is_empty() => name.clone(),
        (_, Some(cid)) => cid.to_string(),
        (_, None) => String::new(),
    };
    check_file_name(&name)?;
    let archive = TarStream {
        source: source.clone(),
        root: Some(entry),
        path: name.into_bytes(),
        moved: None,
        directories: vec![],
        memory: LinkMemory::default(),
        file: None,
        ended: false,
    };
    let chunks = stream::try_unfold(archive, async |mut archive| {
        Ok(archive.next_chunk().await?.map(|chunk| (chunk, archive)))
    });
    Ok(chunks.boxed())
}

impl TarStream {
    async fn next_chunk(&mut self) -> Result<Option<Bytes>, IpfsError> {
        if let Some(mut file) = self.file.take() {
            return self.next_file_chunk(file.content.try_next().await?, file);
        }
        let Some(mut entry) = self.next_entry().await? else {
            let end = (!self.ended).then(|| Bytes::from_static(&[0; 2 * TAR_BLOCK_BYTES]));
            self.ended = true;
            return Ok(end);
        };
        // A listing takes the size of a raw block from its link, in which it is optional.
        let mut raw = None;
        if let Some(cid) = entry.cid.filter(|cid| cid.0.codec() == RAW) {
            entry.size = raw.insert(self.source.get(&cid).await?).len() as u64;
        }
        let target = self.exact_target(&entry).await?;
        let moved = self.moved.take();
        let path = Path::new(OsStr::from_bytes(moved.as_ref().unwrap_or(&self.path)));
        let header = entry_header(path, &entry, target.as_deref());
        let path = path.display();
        let header = header.map_err(|e| IpfsError::Rejected(format!("{path}: {e}")))?;
        let Some(cid) = entry.cid else {
            return Ok(Some(header));
        };
        match entry.kind {
            ContentKind::Symlink => {}
            ContentKind::File => {
                let last_block = (entry.size % TAR_BLOCK_BYTES as u64) as usize;
                let content = match raw {
                    Some(block) => stream::iter([Ok(block)]).boxed(),
                    None => read::read_file(&self.source, cid, (0, u64::MAX)).await?,
                };
                self.file = Some(OpenFile {
                    content,
                    remaining: entry.size,
                    padding: (TAR_BLOCK_BYTES - last_block) % TAR_BLOCK_BYTES,
                });
            }
            ContentKind::Directory => {
                if self.directories.len() >= PATH_DEPTH_MAX {
                    return Err(IpfsError::Rejected(format!("{path} is too deep")));
                }
                self.directories.push(OpenDirectory {
                    entries: read::named_entries(&self.source, cid, &self.memory).await?,
                    path_len: self.path.len(),
                    symlinks: BTreeSet::new(),
                });
            }
        }
        Ok(Some(header))
    }

    /// Returns the target of a symbolic link, which may not be UTF-8.
    async fn exact_target(&mut self, entry: &ContentEntry) -> Result<Option<Vec<u8>>, IpfsError> {
        let (Some(cid), ContentKind::Symlink) = (entry.cid, entry.kind) else {
            return Ok(None);
        };
        let info = entry_info(&cid, &self.source.get(&cid).await?)?;
        Ok(info.link_bytes().map(<[u8]>::to_vec))
    }

    /// Returns the next entry in depth-first order, and sets `path` to its path.
    async fn next_entry(&mut self) -> Result<Option<ContentEntry>, IpfsError> {
        if let Some(root) = self.root.take() {
            return Ok(Some(root));
        }
        while let Some(directory) = self.directories.last_mut() {
            self.path.truncate(directory.path_len);
            let Some((name, entry)) = directory.entries.try_next().await? else {
                self.directories.pop();
                continue;
            };
            if name.starts_with(b"../") && entry.kind == ContentKind::File {
                self.moved = Some(self.path_above(&entry.name)?);
                return Ok(Some(entry));
            }
            check_file_name(&entry.name)?;
            if directory.symlinks.contains(&name) {
                let path = String::from_utf8_lossy(&self.path);
                let text = format!("{path}/{} exists twice", entry.name);
                return Err(IpfsError::Rejected(text));
            }
            self.path.push(b'/');
            self.path.extend_from_slice(&name);
            if entry.kind == ContentKind::Symlink {
                directory.symlinks.insert(name);
            }
            return Ok(Some(entry));
        }
        Ok(None)
    }

    /// Returns the path of a file such as `../name`, which Kubo accepts if it stays below the root.
    fn path_above(&self, name: &str) -> Result<Vec<u8>, IpfsError> {
        let last = name.trim_start_matches("../");
        let levels = (name.len() - last.len()) / "../".len();
        let above = self.directories.iter().rev().nth(levels);
        match above.filter(|dir| is_file_name(last) && !dir.symlinks.contains(last.as_bytes())) {
            Some(dir) => Ok([&self.path[..dir.path_len], b"/", last.as_bytes()].concat()),
            None => Err(invalid_name(name)),
        }
    }

    /// Returns the next bytes of a file, or its padding. The content must have the size in the
    /// header.
    fn next_file_chunk(
        &mut self,
        chunk: Option<Bytes>,
        file: OpenFile,
    ) -> Result<Option<Bytes>, IpfsError> {
        let wrong_size =
            || IpfsError::rejected("the size of a file differs from the size in its root");
        match chunk {
            Some(chunk) => {
                let remaining = file.remaining.checked_sub(chunk.len() as u64);
                self.file = Some(OpenFile {
                    remaining: remaining.ok_or_else(wrong_size)?,
                    ..file
                });
                Ok(Some(chunk))
            }
            None if file.remaining == 0 => Ok(Some(
                Bytes::from_static(&[0; TAR_BLOCK_BYTES]).slice(..file.padding),
            )),
            None => Err(wrong_size()),
        }
    }
}

fn invalid_name(name: &str) -> IpfsError {
    IpfsError::Rejected(format!("{name:?} is not a valid file name in an archive"))
}

fn check_file_name(name: &str) -> Result<(), IpfsError> {
    is_file_name(name)
        .then_some(())
        .ok_or_else(|| invalid_name(name))
}

/// Encodes the header of an entry.
fn entry_header(path: &Path, entry: &ContentEntry, target: Option<&[u8]>) -> io::Result<Bytes> {
    let mut header = Header::new_gnu();
    let (kind, mode) = match entry.kind {
        ContentKind::File => (EntryType::Regular, 0o644),
        ContentKind::Directory => (EntryType::Directory, 0o755),
        ContentKind::Symlink => (EntryType::Symlink, 0o777),
    };
    header.set_entry_type(kind);
    header.set_mode(entry.mode.unwrap_or(mode));
    header.set_mtime(entry.mtime.and_then(|s| u64::try_from(s).ok()).unwrap_or(0));
    header.set_size(entry.size);
    // The builder adds extra headers for long names, and the end of an archive, which is removed
    // here.
    let mut builder = Builder::new(Vec::new());
    match target {
        Some(target) => builder.append_link(&mut header, path, OsStr::from_bytes(target))?,
        None => builder.append_data(&mut header, path, io::empty())?,
    }
    let mut out = builder.into_inner()?;
    out.truncate(out.len().saturating_sub(2 * TAR_BLOCK_BYTES));
    Ok(out.into())
}
