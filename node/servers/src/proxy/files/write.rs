//! Command `files/write`. It builds the whole file again, as `add --trickle` would.

use std::mem::take;

use bytes::Bytes;
use futures::TryStreamExt;
use ipfs_cluster_control::cluster::{
    UploadRoot, UploadSession,
    files::{ATTACHED_BYTES_MAX, Files, FilesError, Linked, View},
};
use ipfs_cluster_ipfs::read::read_file;
use ipfs_cluster_protocol::{
    api::add::AddParams,
    content::{
        Block,
        edit::{CidFormat, Edit, EditError, Entry, Parents, Place, Present},
        file::FileBuilder,
        list::{EntryInfo, EntryKind},
        options::{CHUNK_BYTES, ImportOptions, Layout},
        unixfs::{Attributes, Mtime},
    },
};

use super::{
    cid_format, path,
    read::{open, unsigned},
};
use crate::{
    add::{UploadParts, is_full_batch},
    error::ApiError,
    ipfs_rpc::IpfsRequest,
};

/// Maximum number of bytes that a write takes from the old file, or fills with zeros.
const KEPT_BYTES_MAX: u64 = 256 << 20;
/// Maximum size in bytes of the data that stay in memory for another attempt.
const REPEATED_BYTES_MAX: usize = 4 << 20;
/// Number of attempts while other clients change the same file.
const ATTEMPTS_MAX: usize = 64;

/// Data of the client.
struct Data {
    parts: UploadParts,
    /// Remaining bytes of the option `count`.
    left: u64,
    /// All chunks so far, unless they are too large.
    seen: Option<Vec<Bytes>>,
    seen_bytes: usize,
    /// Position in `seen`.
    next: usize,
}

impl Data {
    async fn next(&mut self) -> Result<Option<Bytes>, ApiError> {
        self.next += 1;
        if let Some(chunk) = self.seen.as_ref().and_then(|seen| seen.get(self.next - 1)) {
            return Ok(Some(chunk.clone()));
        }
        if self.left == 0 {
            return Ok(None);
        }
        let Some(mut chunk) = self.parts.next_of_first_part().await? else {
            self.left = 0;
            return Ok(None);
        };
        chunk.truncate(self.left.try_into().unwrap_or(usize::MAX));
        self.left -= chunk.len() as u64;
        self.seen_bytes = self.seen_bytes.saturating_add(chunk.len());
        self.seen.take_if(|_| self.seen_bytes > REPEATED_BYTES_MAX);
        if let Some(seen) = &mut self.seen {
            seen.push(chunk.clone());
        }
        Ok(Some(chunk))
    }
}

/// New file. Its upload starts when it becomes too large for the edit.
struct NewFile<'a> {
    files: Files<'a>,
    builder: FileBuilder,
    size: u64,
    blocks: Vec<Block>,
    upload: Option<Box<dyn UploadSession>>,
    expected_bytes: u64,
}

impl NewFile<'_> {
    async fn write(&mut self, bytes: Bytes) -> Result<(), ApiError> {
        self.size += bytes.len() as u64;
        self.builder.write(bytes, &mut self.blocks);
        let pending = self.blocks.iter().map(|block| block.data.len()).sum();
        if is_full_batch(self.blocks.len(), pending) {
            let blocks = take(&mut self.blocks);
            send(self.files, &mut self.upload, blocks, self.expected_bytes).await?;
        }
        Ok(())
    }

    /// Appends the bytes of the old file from the present size up to `end`, and zeros after its end.
    async fn keep(&mut self, view: &View, old: Option<&OldFile>, end: u64) -> Result<(), ApiError> {
        if let Some((entry, _)) = old.filter(|(_, info)| self.size < info.size.min(end)) {
            let range = (self.size, end - self.size);
            let mut chunks = read_file(view.source(), entry.cid, range).await?;
            while let Some(chunk) = chunks.try_next().await? {
                self.write(chunk).await?;
            }
        }
        while self.size < end {
            let zeros = (end - self.size).min(CHUNK_BYTES as u64);
            self.write(vec![0; zeros as usize].into()).await?;
        }
        Ok(())
    }

    /// As in Kubo, a single raw leaf has no parent if nothing else needs one.
    async fn finish(mut self, omits_parent: bool) -> Result<(Entry, Linked), ApiError> {
        let root = self.builder.finish(&mut self.blocks);
        let mut entry = Entry {
            cid: root.cid,
            size: root.dag_size,
        };
        if let [leaf, _] = &self.blocks[..]
            && omits_parent
            && self.upload.is_none()
        {
            (entry.cid, entry.size) = (leaf.cid, self.size);
            self.blocks.pop();
        }
        if self.upload.is_none() && entry.size <= ATTACHED_BYTES_MAX as u64 {
            return Ok((entry, Linked::Attached(self.blocks)));
        }
        send(self.files, &mut self.upload, self.blocks, entry.size).await?;
        if let Some(upload) = self.upload {
            let (cid, bytes) = (entry.cid, entry.size);
            upload.complete(vec![UploadRoot { cid, bytes }]).await?;
        }
        Ok((entry, Linked::Claimed(entry.cid)))
    }
}

async fn send(
    files: Files<'_>,
    upload: &mut Option<Box<dyn UploadSession>>,
    blocks: Vec<Block>,
    bytes: u64,
) -> Result<(), ApiError> {
    let upload = match upload {
        Some(upload) => upload,
        None => {
            let started = files
                .0
                .start_upload_for(files.purpose(), AddParams::default(), bytes);
            upload.insert(started.await?)
        }
    };
    Ok(upload.put_blocks(blocks).await?)
}

type OldFile = (Entry, EntryInfo);

/// Options of a write.
struct Write<'a> {
    files: Files<'a>,
    place: Place,
    offset: u64,
    creates: bool,
    truncates: bool,
    format: Option<CidFormat>,
    raw_leaves: Option<bool>,
}

pub(super) async fn write(files: Files<'_>, request: IpfsRequest) -> Result<(), ApiError> {
    let format = cid_format(&request)?;
    let write = Write {
        files,
        place: Place {
            path: path(&request)?,
            parents: match request.flag("parents") {
                true => Parents::Create(format),
                false => Parents::Exist,
            },
            present: Present::AnyFile,
        },
        offset: unsigned(&request, "offset", "cannot have negative write offset")?.unwrap_or(0),
        creates: request.flag("create"),
        truncates: request.flag("truncate"),
        format,
        raw_leaves: request.text("raw-leaves").parse().ok(),
    };
    let count = unsigned(&request, "count", "cannot have negative byte count")?;
    let no_data = |_| ApiError::bad_request("file argument 'data' is required");
    let mut data = Data {
        parts: UploadParts::open(&request.headers, request.body).map_err(no_data)?,
        left: count.unwrap_or(u64::MAX),
        seen: Some(Vec::new()),
        seen_bytes: 0,
        next: 0,
    };
    for _ in 0..ATTEMPTS_MAX {
        match Box::pin(write.attempt(&mut data)).await? {
            Err(FilesError::Edit(EditError::Changed)) if data.seen.is_some() => data.next = 0,
            result => return Ok(result?),
        }
    }
    Err(EditError::Changed.into())
}

impl Write<'_> {
    /// The inner result is that of the edit.
    async fn attempt(&self, data: &mut Data) -> Result<Result<(), FilesError>, ApiError> {
        let (files, path) = (self.files, &self.place.path);
        let mut view = files.view().await?;
        let old = match open(files, &mut view, path).await {
            Ok((_, info)) if info.kind != EntryKind::File => {
                // Kubo converts the parent before it looks at the path.
                if let Parents::Create(format @ Some(_)) = self.place.parents {
                    let (path, parents) = (path.parent(), true);
                    let parent = Edit::MakeDirectory {
                        path,
                        parents,
                        format,
                    };
                    files.edit(parent, Linked::default()).await?;
                }
                return Err(ApiError::internal(format_args!("{path} was not a file")));
            }
            Err(FilesError::Edit(EditError::Missing)) if self.creates => None,
            found => Some(found?),
        };
        let kept = old.as_ref().filter(|_| !self.truncates);
        let old_size = kept.map_or(0, |(_, info)| info.size);
        let (options, attributes) = self.options(&mut view, old.as_ref()).await?;
        let builder = FileBuilder::new(&options).map_err(ApiError::internal)?;
        let mut file = NewFile {
            files,
            builder: builder.with_attributes(attributes),
            size: 0,
            blocks: Vec::new(),
            upload: None,
            expected_bytes: data
                .parts
                .expected_bytes()
                .saturating_add(self.offset)
                .max(old_size),
        };
        check_kept(self.offset)?;
        file.keep(&view, kept, self.offset).await?;
        while let Some(chunk) = data.next().await? {
            file.write(chunk).await?;
        }
        if kept.is_some() && file.size == self.offset && self.offset <= old_size {
            return Ok(Ok(()));
        }
        check_kept(self.offset + old_size.saturating_sub(file.size).min(2 * KEPT_BYTES_MAX))?;
        file.keep(&view, kept, old_size).await?;
        let omits_parent = options.raw_leaves && attributes == Attributes::default();
        let (entry, linked) = file.finish(omits_parent).await?;
        let mut place = self.place.clone();
        if !(self.truncates && self.creates) {
            place.present = Present::Exactly(old.map(|(entry, _)| entry.cid));
        }
        let is_claimed = matches!(linked, Linked::Claimed(_));
        let result = files.edit(Edit::Link(entry, place), linked).await;
        if is_claimed {
            files.release_after(&result, entry.cid).await;
        }
        Ok(result)
    }

    /// A file keeps its format. A new one has that of the request, or else of its directory.
    async fn options(
        &self,
        view: &mut View,
        old: Option<&OldFile>,
    ) -> Result<(ImportOptions, Attributes), FilesError> {
        let (format, mut attributes) = match old {
            Some((entry, info)) => (CidFormat::of(&entry.cid), info.attributes),
            None => {
                view.check(&self.place).await?;
                let parent = view
                    .run(|editor| editor.innermost(&self.place.path))
                    .await?;
                let format = self.format.unwrap_or(CidFormat::of(&parent.cid));
                (format, Attributes::default())
            }
        };
        let seconds = i64::try_from(self.files.0.now().0 / 1000).unwrap_or(0);
        attributes.mtime = attributes.mtime.map(|_| Mtime {
            seconds,
            nanos: None,
        });
        let cid_options = format.options();
        let options = ImportOptions {
            layout: Layout::Trickle,
            cid_options,
            raw_leaves: self.raw_leaves.unwrap_or(cid_options.version > 0),
            ..ImportOptions::default()
        };
        Ok((options, attributes))
    }
}

fn check_kept(bytes: u64) -> Result<(), ApiError> {
    match bytes <= KEPT_BYTES_MAX {
        true => Ok(()),
        false => Err(ApiError::internal(
            "a write keeps at most 256 MiB before and after its data; write the whole file with --truncate",
        )),
    }
}
