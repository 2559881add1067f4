//! Reads files and directories block by block.
//!
//! **Invariant:** the memory of a request does not grow with the directories. A few small blocks
//! that link to each other many times form a directory tree of any size.
//!
//! **Invariant:** a stream of entries reads its blocks in tasks. Its caller reads files and other directories while
//! it does not poll the stream, and needs the same connections for that.

use std::{
    collections::VecDeque,
    iter,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_protocol::{
    api::content::ContentEntry,
    content::{
        Block, DAG_PB,
        dag_pb::DagPbLink,
        list::{DirectoryReader, EntryInfo, EntryKind, entry_info},
        path::ContentPath,
        read::{FileReader, ReadError},
        resolver::PathResolver,
        unixfs::Attributes,
    },
    id::Cid,
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::JoinSet,
    time::{Instant, timeout_at},
};

use super::{BlockSource, IpfsError, IpfsStream, Source};

/// Maximum number of directory entries whose first block is read concurrently.
const CONCURRENT_ENTRIES_MAX: usize = 16;
/// Maximum number of blocks that are fetched ahead of the reader.
pub(super) const BLOCKS_AHEAD_MAX: usize = 16;
/// Maximum estimated size in bytes of the links of all open directories of one request.
const OPEN_LINKS_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum estimated size in bytes of the entries in one response.
const COLLECTED_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Estimated size in bytes of a link or an entry without its name.
const ENTRY_BYTES: usize = 256;
/// Time for which a page waits for the block of an entry. After the first missing block, all other
/// entries share this time.
const ENTRY_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of blocks without bytes that are read before a file is returned.
const BLOCKS_BEFORE_CONTENT_MAX: usize = 64;

/// Resolves a path that ends at a block.
pub(super) async fn resolve(
    source: &(impl BlockSource + ?Sized),
    path: &str,
) -> Result<Cid, IpfsError> {
    let rest = follow(source, PathResolver::new(ContentPath::parse(path)?)).await?;
    last_block(path, &rest)
}

/// Returns the block at the end of a followed path.
pub(super) fn last_block(path: &str, rest: &ContentPath) -> Result<Cid, IpfsError> {
    match rest.segments.is_empty() {
        true => Ok(rest.root),
        false => Err(IpfsError::Rejected(format!(
            "{path} is a value within the block {}; read it with `ipfs dag get`",
            rest.root
        ))),
    }
}

/// Follows a path. Returns its last block, with the names of a value within that block.
pub async fn follow(
    source: &(impl BlockSource + ?Sized),
    mut resolver: PathResolver,
) -> Result<ContentPath, IpfsError> {
    while follow_block(source, &mut resolver).await?.is_some() {}
    Ok(resolver.rest().clone())
}

/// Reads the next block of a path. Returns `None` at its end.
pub async fn follow_block(
    source: &(impl BlockSource + ?Sized),
    resolver: &mut PathResolver,
) -> Result<Option<Block>, IpfsError> {
    let block = next_on_path(source, resolver).await?;
    if let Some(block) = &block {
        resolver.push_block(&block.data)?;
    }
    Ok(block)
}

/// Returns the block that the resolver needs next.
pub(super) async fn next_on_path(
    source: &(impl BlockSource + ?Sized),
    resolver: &PathResolver,
) -> Result<Option<Block>, IpfsError> {
    let Some(cid) = resolver.next_block() else {
        return Ok(None);
    };
    // A rule can start at any node.
    source.check_path(resolver.rest())?;
    let data = source.get(&cid).await?;
    Ok(Some(Block { cid, data }))
}

/// Returns the name, type and size of the entry at a path.
pub async fn stat(source: &Source, path: &str) -> Result<ContentEntry, IpfsError> {
    let cid = source.resolve(path).await?;
    let info = entry_info(&cid, &source.get(&cid).await?)?;
    // The first two names are `ipfs` and the CID.
    let names = path.split('/').filter(|name| !name.is_empty());
    let name = names.skip(2).last().unwrap_or_default().to_owned();
    Ok(ContentEntry::new(name, cid, info))
}

/// Memory for the links of the open directories of a request. A permit stands for a link, or for
/// `ENTRY_BYTES` of its name.
#[derive(Debug, Clone)]
pub struct LinkMemory(Arc<Semaphore>);

impl Default for LinkMemory {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(OPEN_LINKS_BYTES_MAX / ENTRY_BYTES)))
    }
}

/// Links of one directory block.
struct LinkPage {
    links: Vec<DagPbLink>,
    _memory: OwnedSemaphorePermit,
}

/// Returns the links of a directory or the chunks of a file, in the order of their blocks.
pub async fn directory_links(
    source: &Source,
    root: Cid,
    memory: &LinkMemory,
) -> Result<IpfsStream<DagPbLink>, IpfsError> {
    let mut directory = DirectoryReader::new(root);
    // Other blocks are rejected here and not in the stream.
    let first = next_page(source, &mut directory, memory).await?;
    let open = (source.clone(), directory, memory.clone());
    let rest = stream::try_unfold(open, async |(source, mut directory, memory)| {
        let page = next_page(&source, &mut directory, &memory).await?;
        Ok(page.map(|page| (page, (source, directory, memory))))
    });
    let pages = stream::iter(first.map(Ok::<_, IpfsError>)).chain(rest);
    let links = pages.map_ok(|page| {
        let LinkPage { links, _memory } = page;
        let with_memory = move |link| {
            let _ = &_memory;
            Ok::<_, IpfsError>(link)
        };
        stream::iter(links).map(with_memory)
    });
    Ok(links.try_flatten().boxed())
}

async fn next_page(
    source: &Source,
    directory: &mut DirectoryReader,
    memory: &LinkMemory,
) -> Result<Option<LinkPage>, IpfsError> {
    let Some(cid) = directory.next_block() else {
        return Ok(None);
    };
    let block = ReadAhead::new(source).get(cid, iter::empty()).await?;
    let links = directory.push_block(&block)?;
    let units = block.len() / ENTRY_BYTES + links.len() + directory.pending_blocks();
    let permit = memory.0.clone().try_acquire_many_owned(units as u32);
    let too_large = |_| IpfsError::rejected("nested directories are too large");
    Ok(Some(LinkPage {
        links,
        _memory: permit.map_err(too_large)?,
    }))
}

/// Returns the entries of a directory. Only dag-pb blocks are read, and others count as files.
pub async fn list_directory(
    source: &Source,
    root: Cid,
    memory: &LinkMemory,
) -> Result<IpfsStream<ContentEntry>, IpfsError> {
    let entries = named_entries(source, root, memory).await?;
    Ok(entries.map_ok(|(_, entry)| entry).boxed())
}

/// Returns the entries of a directory with the bytes of their names, which may not be UTF-8.
pub(super) async fn named_entries(
    source: &Source,
    root: Cid,
    memory: &LinkMemory,
) -> Result<IpfsStream<(Vec<u8>, ContentEntry)>, IpfsError> {
    let links = directory_links(source, root, memory).await?;
    let source = source.clone();
    let entries = links.map(move |link| {
        let source = source.clone();
        async move {
            let link = link?;
            let (cid, mut read) = (link.cid, JoinSet::new());
            read.spawn(async move { read_info(&source, &cid).await });
            let entry = entry_of(&link, fetched(read, cid).await?);
            Ok((link.name, entry))
        }
    });
    Ok(entries.buffered(CONCURRENT_ENTRIES_MAX).boxed())
}

/// Returns the type of an entry, or `None` if only its link describes it.
async fn read_info(source: &Source, cid: &Cid) -> Result<Option<EntryInfo>, IpfsError> {
    if cid.0.codec() != DAG_PB {
        return Ok(None);
    }
    // One denied or foreign entry must not hide the others.
    match source.get(cid).await {
        Err(IpfsError::Denied { .. }) => Ok(None),
        block => Ok(entry_info(cid, &block?).ok()),
    }
}

fn entry_of(link: &DagPbLink, info: Option<EntryInfo>) -> ContentEntry {
    let info = info.unwrap_or(EntryInfo {
        kind: EntryKind::File,
        size: link.dag_size,
        attributes: Attributes::default(),
    });
    let name = String::from_utf8_lossy(&link.name).into_owned();
    ContentEntry::new(name, link.cid, info)
}

/// Returns the first entries of a directory, sorted by name, and whether the list is complete.
///
/// The list has at most `max` entries and `COLLECTED_BYTES_MAX` bytes. An entry whose block is missing
/// counts as a file.
pub async fn collect_directory(
    source: &Source,
    root: Cid,
    max: usize,
) -> Result<(Vec<ContentEntry>, bool), IpfsError> {
    let links = directory_links(source, root, &LinkMemory::default()).await?;
    let (source, last_deadline) = (source.clone(), Arc::new(OnceLock::new()));
    let rest = links.map(move |link| {
        let (source, last_deadline) = (source.clone(), last_deadline.clone());
        async move {
            let link = link?;
            let next = || Instant::now() + ENTRY_TIMEOUT;
            let deadline = last_deadline.get().copied().unwrap_or_else(next);
            let read = timeout_at(deadline, read_info(&source, &link.cid)).await;
            let info = read.ok().and_then(Result::ok).unwrap_or_else(|| {
                last_deadline.get_or_init(next);
                None
            });
            Ok::<_, IpfsError>(entry_of(&link, info))
        }
    });
    let mut rest = rest.buffered(CONCURRENT_ENTRIES_MAX).boxed();
    let (mut entries, mut bytes, mut complete) = (vec![], 0, true);
    while let Some(entry) = rest.try_next().await? {
        bytes += ENTRY_BYTES + entry.name.len() + entry.target.as_ref().map_or(0, String::len);
        if entries.len() >= max || bytes > COLLECTED_BYTES_MAX {
            complete = false;
            break;
        }
        entries.push(entry);
    }
    entries.sort_by(|a, b| a.name.cmp(&b.name));
    Ok((entries, complete))
}

/// Running fetch of a block. Dropping the set cancels its only task.
type Fetch = JoinSet<Result<Bytes, IpfsError>>;

/// Returns the result of the task that reads a block.
async fn fetched<T: 'static>(
    mut task: JoinSet<Result<T, IpfsError>>,
    cid: Cid,
) -> Result<T, IpfsError> {
    let canceled = || IpfsError::Unreachable(format!("fetch of block {cid} was canceled"));
    let result = task.join_next().await;
    result.and_then(Result::ok).ok_or_else(canceled)?
}

/// Fetches blocks ahead of their reader.
///
/// The fetches are tasks, so that they complete even while the client stops reading. Otherwise,
/// they would occupy the capacity of the IPFS node for other requests.
pub(super) struct ReadAhead {
    source: Source,
    /// Fetches in the expected order.
    fetches: VecDeque<(Cid, Fetch)>,
}

impl ReadAhead {
    pub(super) fn new(source: &Source) -> Self {
        Self {
            source: source.clone(),
            fetches: VecDeque::new(),
        }
    }

    /// Returns a block. Also fetches the first of the `upcoming` blocks, which the caller probably
    /// reads next, and cancels the fetches of all other blocks.
    pub(super) async fn get(
        &mut self,
        cid: Cid,
        upcoming: impl Iterator<Item = Cid>,
    ) -> Result<Bytes, IpfsError> {
        let mut running = std::mem::take(&mut self.fetches);
        for cid in iter::once(cid).chain(upcoming.take(BLOCKS_AHEAD_MAX)) {
            let position = running.iter().position(|(next, _)| *next == cid);
            let fetch = position.and_then(|position| running.remove(position));
            let fetch = fetch.unwrap_or_else(|| (cid, self.start_fetch(cid)));
            self.fetches.push_back(fetch);
        }
        drop(running);
        let first = self.fetches.pop_front().map(|(_, fetch)| fetch);
        fetched(first.unwrap_or_default(), cid).await
    }

    fn start_fetch(&self, cid: Cid) -> Fetch {
        let source = self.source.clone();
        let mut fetch = JoinSet::new();
        fetch.spawn(async move { source.get(&cid).await });
        fetch
    }
}

/// Returns the bytes of the file or symbolic link at a path.
#[doc(hidden)]
pub async fn cat(source: &Source, path: &str) -> Result<IpfsStream<Bytes>, IpfsError> {
    cat_range(source, source.resolve(path).await?, (0, u64::MAX)).await
}

/// Like [`read_file`], but also accepts a symbolic link.
#[doc(hidden)]
pub async fn cat_range(
    source: &Source,
    root: Cid,
    (offset, length): (u64, u64),
) -> Result<IpfsStream<Bytes>, IpfsError> {
    match read_file(source, root, (offset, length)).await {
        Err(error) if error == IpfsError::rejected(ReadError::Symlink) => {
            let info = readable_info(source, root).await?;
            let [start, end] =
                [offset, offset.saturating_add(length)].map(|n| n.min(info.read_size()));
            let bytes = Bytes::copy_from_slice(
                &info.link_bytes().ok_or(error)?[start as usize..end as usize],
            );
            Ok(stream::iter([Ok(bytes)]).boxed())
        }
        content => content,
    }
}

/// Returns the number of the bytes that [`cat`] returns.
#[doc(hidden)]
pub async fn cat_size(source: &Source, root: Cid) -> Result<u64, IpfsError> {
    Ok(readable_info(source, root).await?.read_size())
}

async fn readable_info(source: &Source, root: Cid) -> Result<EntryInfo, IpfsError> {
    let info = entry_info(&root, &source.get(&root).await?)?;
    match info.kind {
        EntryKind::Directory => Err(IpfsError::rejected(ReadError::Directory)),
        _ => Ok(info),
    }
}

/// Returns `length` bytes of a file, starting at `offset`.
pub async fn read_file(
    source: &Source,
    root: Cid,
    (offset, length): (u64, u64),
) -> Result<IpfsStream<Bytes>, IpfsError> {
    let mut file = FileReader::range(root, offset, length);
    let mut blocks = ReadAhead::new(source);
    // Directories and a missing first chunk are rejected here and not in the stream.
    let mut first = None;
    for _ in 0..BLOCKS_BEFORE_CONTENT_MAX {
        first = next_chunk(&mut blocks, &mut file).await?;
        if first.as_ref().is_none_or(|chunk| !chunk.is_empty()) {
            break;
        }
    }
    let rest = stream::try_unfold((blocks, file), async |(mut blocks, mut file)| {
        let chunk = next_chunk(&mut blocks, &mut file).await?;
        Ok(chunk.map(|chunk| (chunk, (blocks, file))))
    });
    let chunks = stream::iter(first.map(Ok)).chain(rest);
    // Inner nodes contain no bytes.
    let chunks = chunks.try_filter(|chunk| std::future::ready(!chunk.is_empty()));
    Ok(chunks.boxed())
}

async fn next_chunk(
    blocks: &mut ReadAhead,
    file: &mut FileReader,
) -> Result<Option<Bytes>, IpfsError> {
    let Some(cid) = file.next_block() else {
        return Ok(None);
    };
    let block = blocks.get(cid, file.upcoming_blocks()).await?;
    file.push_block(block)
        .map(Some)
        .map_err(IpfsError::rejected)
}

#[cfg(test)]
mod tests;
