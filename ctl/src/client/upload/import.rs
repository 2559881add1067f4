//! Converts files and directories to blocks, with the CIDs and the results that a peer would give them.

use std::{
    io::{self, Read},
    mem::take,
};

use ipfs_cluster_protocol::{
    api::{
        add::{AddParams, AddedOutput},
        blocks::BLOCKS_PER_REQUEST_MAX,
        upload::{SAMPLE_MAX, UploadStart},
    },
    content::{
        Block, DagRoot,
        directory::{DirectoryTree, symlink},
        file::FileBuilder,
        options::{ChunkerSpec, ImportOptions},
        unixfs::Attributes,
    },
    id::{Cid, PeerId},
};
use tokio::{io::AsyncReadExt, sync::mpsc, task::yield_now};

use super::{
    Events, FileCache, FileProblem, OnEvent, SMALL_BYTES, Source, UploadEvent,
    cache::{Key, Keys},
    lock,
    source::unreadable,
};
use crate::client::{EntryContent, Error, ExactEntry};

/// Number of bytes per read from a file.
const READ_BYTES: u64 = 1 << 20;
/// Size of the blocks from which on they are offered.
const OFFER_BYTES: usize = 8 << 20;

fn failed(cause: impl ToString) -> Error {
    Error::Upload(cause.to_string())
}

/// Computes the CIDs of files and directories without a cluster. The root is last.
#[doc(hidden)]
pub async fn hash(
    params: &AddParams,
    entries: &mut [ExactEntry],
    on_event: OnEvent<'_>,
) -> Result<(), Error> {
    let events = Events::new(on_event);
    let (_, root) = Import::new(params, &events)?.run(entries, None).await?;
    events.send(UploadEvent::Added(root))
}

/// One pass through the entries of an upload.
pub(super) struct Import<'a, 'e> {
    params: &'a AddParams,
    options: ImportOptions,
    keys: Keys,
    events: &'a Events<'e>,
    pub(super) allocations: Vec<PeerId>,
    /// Files that the pass neither reads nor offers.
    pub(super) known: Option<&'a FileCache>,
    /// Files with which the pass compares those that it reads.
    pub(super) earlier: Option<&'a FileCache>,
    /// Files of the pass, if it is for a folder. Only such a pass leaves out unreadable files.
    pub(super) found: Option<FileCache>,
    pub(super) is_incomplete: bool,
    pub(super) read_bytes: u64,
    skipped_bytes: u64,
    offers: Option<mpsc::Sender<Vec<Block>>>,
    blocks: Vec<Block>,
    blocks_bytes: usize,
    /// Number of the results, and the latest one. That of the root waits for the pin.
    results: usize,
    latest: Option<AddedOutput>,
}

impl<'a, 'e> Import<'a, 'e> {
    pub(super) fn new(params: &'a AddParams, events: &'a Events<'e>) -> Result<Self, Error> {
        let options = params.import_options().map_err(failed)?;
        Ok(Self {
            keys: Keys::new(&options, &params.tuning),
            params,
            options,
            events,
            allocations: Vec::new(),
            known: None,
            earlier: None,
            found: None,
            is_incomplete: false,
            read_bytes: 0,
            skipped_bytes: 0,
            offers: None,
            blocks: Vec::new(),
            blocks_bytes: 0,
            results: 0,
            latest: None,
        })
    }

    /// Returns the sizes of the files, and a sample of those that have to be read.
    pub(super) fn describe(&self, entries: &[ExactEntry]) -> UploadStart {
        let mut files = Vec::from_iter(
            entries
                .iter()
                .filter_map(|exact| Some((exact, exact.source.as_ref()?))),
        );
        let bytes = files.iter().map(|(_, source)| source.size()).sum();
        files.retain(|(exact, source)| {
            self.known
                .is_none_or(|known| known.get(&self.keys.of_file(exact, source)).is_none())
        });
        let (changed, mut start): (u64, _) =
            (files.iter().map(|(_, source)| source.size()).sum(), 0);
        let offsets = (0..SAMPLE_MAX as u64).filter(|_| changed >= SMALL_BYTES);
        let (mut offsets, mut sample) = (
            offsets.map(|n| changed / SAMPLE_MAX as u64 * n).peekable(),
            Vec::new(),
        );
        for (exact, source) in files {
            while let Some(offset) = offsets.next_if(|offset| *offset < start + source.size()) {
                sample.extend(self.leaf_near(source, offset - start, exact.entry.attributes));
            }
            start += source.size();
        }
        UploadStart {
            bytes,
            unchanged_bytes: bytes - changed,
            sample,
            ..UploadStart::default()
        }
    }

    fn leaf_near(&self, source: &Source, offset: u64, attributes: Attributes) -> Option<Cid> {
        // Other chunkers find the same boundaries after a few chunks.
        let (start, len) = match self.options.chunker {
            ChunkerSpec::Size(size) => (offset - offset % size as u64, size as u64),
            _ => (offset.saturating_sub(READ_BYTES), 2 * READ_BYTES),
        };
        let (mut file, mut data, mut blocks) = (
            FileBuilder::new(&self.options).ok()?,
            Vec::new(),
            Vec::new(),
        );
        source
            .open(start)
            .ok()?
            .take(len)
            .read_to_end(&mut data)
            .ok()?;
        if source.size() <= len {
            file = file.with_attributes(self.params.tuning.attributes(attributes));
        }
        file.write(data.into(), &mut blocks);
        file.finish(&mut blocks);
        Some(blocks.get(blocks.len().checked_sub(1)? / 2)?.cid)
    }

    /// Offers the blocks of all entries. Returns the root with its result.
    pub(super) async fn run(
        &mut self,
        entries: &mut [ExactEntry],
        offers: Option<mpsc::Sender<Vec<Block>>>,
    ) -> Result<(Cid, AddedOutput), Error> {
        let (mut tree, mut blocks) = (DirectoryTree::default(), Vec::new());
        self.offers = offers;
        for exact in entries {
            let attributes = self.params.tuning.attributes(exact.entry.attributes);
            let root = match exact.entry.content {
                EntryContent::Directory => {
                    tree.insert_directory(&exact.path, attributes)
                        .map_err(failed)?;
                    continue;
                }
                EntryContent::Symlink(_) => {
                    let root = symlink(
                        &exact.target,
                        &self.options.cid_options,
                        attributes,
                        &mut blocks,
                    );
                    self.offer_unless_known(&exact.path, &root, take(&mut blocks))
                        .await;
                    root
                }
                EntryContent::File(_) => match self.file(exact, attributes).await? {
                    Some(root) => root,
                    None => continue,
                },
            };
            // Files without a name are named after their CID.
            let name = if exact.path.is_empty() {
                &root.cid.to_string().into_bytes()
            } else {
                &exact.path
            };
            tree.insert(name, root).map_err(failed)?;
            self.report(String::from_utf8_lossy(name).into_owned(), &root)?;
        }
        if self.is_incomplete && self.latest.is_none() {
            return Err(failed(
                "no file is readable; check the permissions and the disk",
            ));
        }
        if self.params.wrap_with_directory {
            tree.wrap(self.params.tuning.attributes(Attributes::default()));
        }
        let mut directories = tree.into_writer();
        while let Some(directory) = directories
            .next_directory(&self.options, &mut blocks)
            .map_err(failed)?
        {
            self.offer_unless_known(
                directory.path.as_bytes(),
                &directory.root,
                take(&mut blocks),
            )
            .await;
            self.report(directory.path, &directory.root)?;
        }
        self.flush().await;
        self.offers = None;
        self.latest
            .take()
            .and_then(|root| Some((root.cid?, root)))
            .ok_or_else(|| failed("the upload has no files"))
    }

    /// Returns the root of a file, or `None` if the version lacks it.
    async fn file(
        &mut self,
        exact: &mut ExactEntry,
        attributes: Attributes,
    ) -> Result<Option<DagRoot>, Error> {
        let source = exact.source.as_ref().filter(|_| self.found.is_some());
        let key = source.map(|source| self.keys.of_file(exact, source));
        let settled = key.filter(|_| source.is_some_and(Source::is_settled));
        let (root, change) = match settled.and_then(|key| self.known?.get(&key)) {
            Some(root) => {
                self.skipped_bytes += source.map_or(0, Source::size);
                (root, None)
            }
            None => match self.read_stable(exact, attributes).await {
                Ok((root, change)) => {
                    let key = key.filter(|_| change.is_none());
                    (root, self.compare(exact, key, root.cid).or(change))
                }
                Err(error) if self.found.is_none() => {
                    return Err(unreadable(&exact.entry.name, &error));
                }
                Err(error) => return self.note(exact, error.into()).map(|()| None),
            },
        };
        // After a failed write, the cache keeps the next version from the damaged bytes of the disk.
        let key = settled.filter(|_| change.is_none());
        if let Some(problem) = exact.source.as_ref().and_then(|it| it.problem(change)) {
            self.note(exact, problem)?;
        }
        if let Some((found, key)) = self.found.as_mut().zip(key) {
            found.insert(key, &root);
        }
        Ok(Some(root))
    }

    /// Compares a file that has been read with its former content.
    fn compare(&self, exact: &ExactEntry, key: Option<Key>, read: Cid) -> Option<FileProblem> {
        let (earlier, source) = (self.earlier?, exact.source.as_ref()?);
        let cached = key.and_then(|key| earlier.expected(&key));
        let former = lock(&self.events.disputes).compare(source, read, cached);
        former.map(FileProblem::Differs)
    }

    fn note(&mut self, exact: &ExactEntry, problem: FileProblem) -> Result<(), Error> {
        self.is_incomplete |= problem.makes_incomplete();
        let source = exact.source.as_ref();
        source.map_or(Ok(()), |source| self.events.problem(source, problem))
    }

    /// Reads a file, and once more if it has changed.
    async fn read_stable(
        &mut self,
        exact: &mut ExactEntry,
        attributes: Attributes,
    ) -> io::Result<(DagRoot, Option<FileProblem>)> {
        let mut problem = None;
        loop {
            // This costs time for a file that has just been written, so only uploads with a cache do it.
            #[cfg(target_os = "linux")]
            if let (Some(_), Some(source)) = (&self.found, &mut exact.source) {
                source.start_writeback();
            }
            let root = self.read(exact, attributes).await?;
            let has_changed = exact.source.as_mut().map_or(Ok(false), Source::refresh)?;
            match (has_changed, &problem) {
                (false, _) => return Ok((root, problem)),
                (true, None) => problem = Some(FileProblem::Changed),
                (true, Some(_)) => return Ok((root, Some(FileProblem::Changing))),
            }
        }
    }

    async fn read(
        &mut self,
        exact: &mut ExactEntry,
        attributes: Attributes,
    ) -> io::Result<DagRoot> {
        let mut file = FileBuilder::new(&self.options)
            .map_err(io::Error::other)?
            .with_attributes(attributes);
        let mut opened = exact
            .source
            .as_ref()
            .map(|source| source.open(0))
            .transpose()?;
        let expected = exact
            .source
            .as_ref()
            .map_or(READ_BYTES, |source| READ_BYTES.min(source.size() + 1));
        loop {
            let (mut data, mut blocks) = (Vec::with_capacity(expected as usize), Vec::new());
            let read = match (&mut opened, &mut exact.entry.content) {
                (Some(opened), _) => read_piece(opened, &mut data)?,
                (None, EntryContent::File(stream)) => {
                    stream.take(READ_BYTES).read_to_end(&mut data).await?
                }
                (None, _) => 0,
            } as u64;
            file.write(data.into(), &mut blocks);
            self.read_bytes += read;
            // The next result repeats an error of the receiver.
            let _ = self
                .events
                .send(UploadEvent::Progress(self.read_bytes + self.skipped_bytes));
            if read < READ_BYTES {
                let root = file.finish(&mut blocks);
                self.offer(blocks).await;
                return Ok(root);
            }
            self.offer(blocks).await;
        }
    }

    async fn offer_unless_known(&mut self, path: &[u8], root: &DagRoot, blocks: Vec<Block>) {
        let key = self.keys.of(path, &root.cid.to_bytes());
        if let Some(found) = &mut self.found {
            found.insert(key, root);
        }
        if self.known.is_none_or(|known| known.get(&key).is_none()) {
            self.offer(blocks).await;
        }
    }

    async fn offer(&mut self, blocks: Vec<Block>) {
        for block in blocks {
            let pieces = self.blocks_bytes as u64 / READ_BYTES;
            self.blocks_bytes += block.data.len();
            self.blocks.push(block);
            if self.blocks_bytes >= OFFER_BYTES || self.blocks.len() == BLOCKS_PER_REQUEST_MAX {
                self.flush().await;
            }
            // The requests run in the same task.
            if self.blocks_bytes as u64 / READ_BYTES != pieces {
                yield_now().await;
            }
        }
    }

    async fn flush(&mut self) {
        let blocks = take(&mut self.blocks);
        self.blocks_bytes = 0;
        if let Some(offers) = &self.offers {
            // A receiver that fails also ends the pass.
            let _ = offers.send(blocks).await;
        }
    }

    fn report(&mut self, name: String, root: &DagRoot) -> Result<(), Error> {
        let line = AddedOutput {
            name,
            cid: Some(root.cid),
            size: root.dag_size,
            allocations: self.allocations.clone(),
            ..AddedOutput::default()
        };
        let Some(previous) = self.latest.replace(line) else {
            return Ok(());
        };
        self.results += 1;
        self.events.result(self.results, previous)
    }
}

/// Reads the next [`READ_BYTES`], or the rest. The first read fills the capacity of the buffer.
fn read_piece(file: &mut impl Read, data: &mut Vec<u8>) -> io::Result<usize> {
    data.resize(data.capacity().min(READ_BYTES as usize), 0);
    let first = file.read(data)?;
    data.truncate(first);
    Ok(first + file.take(READ_BYTES - first as u64).read_to_end(data)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::UploadEntry;

    async fn hash(params: &AddParams, uploads: Vec<UploadEntry>) -> Vec<(String, String)> {
        let (mut entries, mut lines) = (
            Vec::from_iter(uploads.into_iter().map(Into::into)),
            Vec::new(),
        );
        let mut on_event = |event| {
            if let UploadEvent::Added(line) = event {
                lines.extend(line.cid.map(|cid| (line.name, cid.to_string())));
            }
            Ok(())
        };
        super::hash(params, &mut entries, &mut on_event)
            .await
            .unwrap();
        lines
    }

    #[tokio::test]
    async fn only_hash_cids_match_kubo() {
        let directory = UploadEntry {
            content: EntryContent::Directory,
            ..UploadEntry::bytes("d", "")
        };
        let uploads = vec![
            directory,
            UploadEntry::bytes("d/a.txt", "aaa\n"),
            UploadEntry::bytes("d/sub/b.txt", "bbb\n"),
        ];
        let mut params = AddParams {
            wrap_with_directory: true,
            ..AddParams::default()
        };
        let own = |(n, c): &(&str, &str)| ((*n).to_owned(), (*c).to_owned());
        // Expected CIDs are those of Go IPFS Cluster and Kubo.
        let expected = [
            ("d/a.txt", "QmUzA3j2VBbmajMVJwCL5JYim86WaJuAj5B4HVWpFyQZLV"),
            (
                "d/sub/b.txt",
                "Qma3n3uXiPmRk1hEYUJHafEKzgCUzjPi12YCT3HNGyXuVz",
            ),
            ("d/sub", "QmWrHnzVdDyKNuUyo7kge3n2daTVcTPiefgXzu2EPc7JVo"),
            ("d", "QmNoZRdguN3tmuJ6fKuJbD6dumvsvgNiJSBpmXsuqxgjk2"),
            ("", "QmV7nxXcuEoGeANpLs4srM7z4aLJziv9MpsV63zoq1oZ7k"),
        ];
        let expected: Vec<_> = expected.iter().map(own).collect();
        assert_eq!(hash(&params, uploads).await, expected);

        params.wrap_with_directory = false;
        let hello = "QmccvEeJ1S95baJ6brLwNCKc6uq89vpVEoUGcEXc5FHhaX".to_owned();
        let nameless = vec![UploadEntry::bytes("", "hello cluster\n")];
        let lines = hash(&params, nameless).await;
        assert_eq!(lines, [(hello.clone(), hello)]);
    }

    #[tokio::test]
    async fn replaced_file_makes_each_pass_incomplete() {
        let dir = tempfile::tempdir().unwrap();
        let (path, params) = (dir.path().join("log"), AddParams::default());
        for (is_rotated, text) in [(false, "newer"), (true, "newer"), (false, "")] {
            std::fs::write(&path, "old").unwrap();
            let meta = std::fs::metadata(&path).unwrap();
            let mut entries = [ExactEntry::file("log", path.clone(), &meta)];
            if is_rotated {
                std::fs::rename(&path, dir.path().join("log.1")).unwrap();
            }
            std::fs::write(&path, text).unwrap();
            for _ in 0..2 {
                let mut ignore = |_| Ok(());
                let events = Events::new(&mut ignore);
                let mut pass = Import::new(&params, &events).unwrap();
                pass.run(&mut entries, None).await.unwrap();
                assert_eq!(pass.is_incomplete, is_rotated || text.is_empty());
            }
        }
    }

    #[tokio::test]
    async fn file_with_a_failed_write_is_named_in_each_pass_and_cached() {
        let (file, params) = (
            tempfile::NamedTempFile::new().unwrap(),
            AddParams::default(),
        );
        let meta = file.as_file().metadata().unwrap();
        let mut entries = [ExactEntry::file("db", file.path().to_owned(), &meta)];
        if let Some(Source::File(.., problem)) = &mut entries[0].source {
            *problem = Some(FileProblem::Unwritten(String::new()));
        }
        let source = entries[0].source.clone().unwrap();
        while !source.is_settled() {
            yield_now().await;
        }
        for _ in 0..2 {
            let mut ignore = |_| Ok(());
            let events = Events::new(&mut ignore);
            let mut pass = Import::new(&params, &events).unwrap();
            pass.found = Some(FileCache::default());
            pass.run(&mut entries, None).await.unwrap();
            let key = pass.keys.of_file(&entries[0], &source);
            assert!(pass.is_incomplete && pass.found.unwrap().get(&key).is_some());
        }
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    #[expect(unsafe_code, reason = "the test writes through a memory map")]
    async fn write_through_a_memory_map_outdates_the_cache() {
        use std::{fs, os::fd::AsRawFd, ptr::null_mut};
        let Some(file) = super::super::source::tests::zeros_on_ext4(4096) else {
            return eprintln!("skipped without ext4");
        };
        let (path, params) = (file.path().to_owned(), AddParams::default());
        let (access, fd) = (libc::PROT_READ | libc::PROT_WRITE, file.as_raw_fd());
        // SAFETY: The kernel chooses the address.
        let page = unsafe { libc::mmap(null_mut(), 4096, access, libc::MAP_SHARED, fd, 0) };
        assert_ne!(page, libc::MAP_FAILED);
        let mut cache = FileCache::default();
        for (byte, read_bytes) in [(Some(1), 4096), (Some(2), 4096), (None, 0)] {
            if let Some(byte) = byte {
                // SAFETY: The page stays mapped, and has no references.
                unsafe { page.cast::<u8>().write_volatile(byte) };
            }
            let meta = fs::metadata(&path).unwrap();
            let mut entries = [ExactEntry::file("db", path.clone(), &meta)];
            while !entries[0].source.as_ref().unwrap().is_settled() {
                yield_now().await;
            }
            let mut ignore = |_| Ok(());
            let events = Events::new(&mut ignore);
            let mut pass = Import::new(&params, &events).unwrap();
            (pass.known, pass.found) = (Some(&cache), Some(FileCache::default()));
            pass.run(&mut entries, None).await.unwrap();
            assert_eq!(pass.read_bytes, read_bytes, "{byte:?}");
            cache = pass.found.unwrap();
        }
    }

    #[tokio::test]
    async fn unknown_chunker_is_reported() {
        let params = AddParams {
            chunker: "foo".to_owned(),
            ..AddParams::default()
        };
        let done = super::hash(&params, &mut [], &mut |_| Ok(())).await;
        assert_eq!(
            done.unwrap_err().to_string(),
            "unrecognized chunker option: foo"
        );
    }
}
