//! Converts uploaded files and directories to blocks.

use std::mem;

use bytes::Bytes;
use ipfs_cluster_control::cluster::{ClusterError, UploadRoot, UploadSession, add::Uploaded};
use ipfs_cluster_protocol::{
    api::add::{AddParams, AddedOutput},
    content::{
        Block, DagRoot,
        car::CarError,
        directory::{TreeError, symlink},
        file::FileBuilder,
        hash::VerifyError,
        options::{ChunkerSpec, ImportOptions, OptionsError},
        unixfs::Attributes,
    },
    id::Cid,
    limits::BLOCK_BYTES_MAX,
    units::format_size,
};
use ipfs_cluster_runtime::scratch::Scratch;

use super::{
    Destination, OutputSink, PENDING_OUTPUTS_MAX, STALL_TIMEOUT, UploadApi, UploadTarget,
    is_full_batch,
    multipart::{MultipartError, PartHeaders},
    start_upload,
    tree::UploadTree,
};
use crate::error::ApiError;

/// Maximum length of the target of a symlink in bytes.
const SYMLINK_TARGET_BYTES_MAX: usize = 4096;

/// Maximum number of files and directories of an upload that have their own pins.
pub(crate) const ROOTS_MAX: usize = 64 * 1024;
/// Number of bytes between two progress lines.
const PROGRESS_INTERVAL_BYTES: u64 = 256 * 1024;
/// Maximum number of chunks that are cut at once. A client can select chunks of one byte.
const PIECE_CHUNKS_MAX: usize = 1024;

/// Error of an upload.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AddError {
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Multipart(#[from] MultipartError),
    #[error(transparent)]
    Options(#[from] OptionsError),
    #[error(transparent)]
    Tree(#[from] TreeError),
    #[error("failed to build the directories of the upload: {0}")]
    Sort(#[from] std::io::Error),
    #[error(transparent)]
    Car(#[from] CarError),
    #[error(transparent)]
    Verify(#[from] VerifyError),
    #[error("cannot wrap a CAR file upload")]
    CarWrap,
    #[error("to-files takes no CAR archive; import it, and use \"ipfs files cp\"")]
    CarLinked,
    #[error(transparent)]
    Link(ApiError),
    #[error("expected CAR file is not of type file")]
    CarKind,
    #[error("only CAR files with a single root are supported for shards and deployments")]
    CarSingleRoot,
    #[error("too many archives, roots or blocks without a root; use `ipfs-cluster-ctl import`")]
    CarSize,
    #[error(
        "archive {0:?} names no root, and is not one DAG; upload all parts of the DAG together"
    )]
    CarWithoutRoot(String),
    #[error(
        "CAR archive is incomplete: could not find {0}; upload all parts of the DAG together, or \
         name an origin with the other blocks"
    )]
    CarIncomplete(String),
    #[error("archive {0:?}: {1}")]
    CarPart(String, Box<Self>),
    /// The message is that of Kubo, without the option that permits such blocks.
    #[error(
        "produced block is over 2MiB: big blocks can't be exchanged with other peers. consider \
         using UnixFS for automatic chunking of bigger files"
    )]
    BigBlock,
    #[error(
        "nocopy is not supported: other peers do not have the file; run `ipfs add --nocopy` on the \
         node with the file, then pin the CID with this node as origin"
    )]
    NoCopy,
    #[error("the upload link permits at most {}", format_size(*.0))]
    AboveLink(u64),
    #[error(
        "an upload link needs a form with one file, which has a name and no directory; send no other fields"
    )]
    LinkParts,
    #[error("upload has no parts")]
    NoParts,
    #[error("target of symlink exceeds {SYMLINK_TARGET_BYTES_MAX} bytes")]
    SymlinkTarget,
    #[error("upload has too many parts")]
    TooManyParts,
    #[error(
        "upload has more than {ROOTS_MAX} files and directories with their own pins; use \
         wrap-with-directory=true"
    )]
    TooManyRoots,
    #[error(
        "shard=true supports only one file or directory; upload them one by one, or use \
         wrap-with-directory=true"
    )]
    ShardedRoots,
    #[error("block exceeds {BLOCK_BYTES_MAX} bytes, or upload of blocks is too large")]
    BlockTooLarge,
    #[error("arguments in the request body exceed {0} bytes; send fewer at once")]
    TextTooLarge(usize),
    #[error("more than {PENDING_OUTPUTS_MAX} results; use stream-channels=true")]
    TooManyOutputs,
    #[error(
        "upload through a proxy has too many files; upload a CAR archive, or connect to the peer \
         directly"
    )]
    TooManyHeldOutputs,
    #[error("no data from the client for {STALL_TIMEOUT:?}")]
    Stalled,
    #[error("failed to read upload: {0}")]
    Body(String),
    #[error("failed to encode result: {0}")]
    Serialize(serde_json::Error),
    #[error("client disconnected")]
    ClientGone,
}

impl From<AddError> for ApiError {
    fn from(error: AddError) -> Self {
        match error {
            AddError::Cluster(error) => Self::Cluster(error),
            AddError::Link(error) => error,
            AddError::AboveLink(_) => {
                Self::new(http::StatusCode::PAYLOAD_TOO_LARGE, error.to_string())
            }
            other => Self::internal(other),
        }
    }
}

/// Part that is being read.
enum OpenPart {
    File(Vec<u8>, FileBuilder),
    Directory(Vec<u8>, Attributes),
    Symlink(Vec<u8>, Vec<u8>, Attributes),
}

/// Import of files and directories.
///
/// Each file and directory at the top of the upload is pinned, unless a new directory contains all
/// of them.
pub(super) struct UploadImport {
    params: AddParams,
    api: UploadApi,
    import_options: ImportOptions,
    session: Box<dyn UploadSession>,
    /// Entries whose directories are not built yet.
    tree: UploadTree,
    scratch: Scratch,
    open: Option<OpenPart>,
    /// Blocks of the next batch.
    blocks: Vec<Block>,
    blocks_bytes: usize,
    /// Name in the progress lines. The API of Kubo reports each file, the REST API the whole upload.
    progress_name: String,
    /// Number of bytes read so far, of the file or of the upload.
    read: u64,
    /// Value of `read` in the latest progress line.
    reported: u64,
    /// First component of the latest path.
    top_name: Vec<u8>,
    /// Pinned files and directories.
    roots: Vec<UploadRoot>,
    /// Path in the mutable files, and the roots with their names.
    linked: Option<(Destination, Vec<(String, Cid)>)>,
}

impl UploadImport {
    /// Checks the parameters and selects the peers that store the content.
    pub(super) async fn start(
        target: Option<UploadTarget>,
        scratch: Scratch,
        params: AddParams,
        bytes: u64,
        api: UploadApi,
    ) -> Result<Self, AddError> {
        if params.nocopy {
            return Err(AddError::NoCopy);
        }
        let import_options = params.import_options()?;
        let linked = match &target {
            Some(UploadTarget::Linked(.., destination)) => Some((destination.clone(), Vec::new())),
            _ => None,
        };
        let session = start_upload(target, &params, bytes).await?;
        Ok(Self {
            params,
            api,
            import_options,
            session,
            tree: UploadTree::default(),
            scratch,
            open: None,
            blocks: Vec::new(),
            blocks_bytes: 0,
            progress_name: String::new(),
            read: 0,
            reported: 0,
            top_name: Vec::new(),
            roots: Vec::new(),
            linked,
        })
    }

    /// Starts a part.
    pub(super) async fn open(
        &mut self,
        head: PartHeaders,
        outputs: &mut OutputSink<'_>,
    ) -> Result<(), AddError> {
        let top_name = head.path.split(|b| *b == b'/').next().unwrap_or_default();
        if top_name != self.top_name {
            // Kubo imports one file or directory after the other.
            if self.api != UploadApi::Rest && !self.params.wrap_with_directory {
                self.build_directories(outputs).await?;
            }
            self.top_name = top_name.to_vec();
        }
        outputs.flush().await?;
        let attributes = self.params.tuning.attributes(head.attributes);
        self.open = Some(match head.media_type.as_str() {
            "application/x-directory" => OpenPart::Directory(head.path, attributes),
            "application/symlink" => OpenPart::Symlink(head.path, Vec::new(), attributes),
            _ => {
                if self.api != UploadApi::Rest {
                    self.progress_name = String::from_utf8_lossy(&head.path).into_owned();
                    (self.read, self.reported) = (0, 0);
                }
                let import = FileBuilder::new(&self.import_options)?;
                OpenPart::File(head.path, import.with_attributes(attributes))
            }
        });
        Ok(())
    }

    /// Adds data of the part.
    pub(super) async fn data(
        &mut self,
        mut bytes: Bytes,
        outputs: &mut OutputSink<'_>,
    ) -> Result<(), AddError> {
        if let ChunkerSpec::Size(size) = self.import_options.chunker {
            let piece = size.saturating_mul(PIECE_CHUNKS_MAX).max(1);
            while bytes.len() > piece {
                self.add_piece(bytes.split_to(piece), outputs).await?;
            }
        }
        self.add_piece(bytes, outputs).await
    }

    async fn add_piece(
        &mut self,
        bytes: Bytes,
        outputs: &mut OutputSink<'_>,
    ) -> Result<(), AddError> {
        match &mut self.open {
            Some(OpenPart::File(_, import)) => {
                self.read += bytes.len() as u64;
                let from = self.blocks.len();
                import.write(bytes, &mut self.blocks);
                self.count_blocks(from);
                self.progress(outputs, PROGRESS_INTERVAL_BYTES).await?;
                self.flush_blocks(false).await
            }
            Some(OpenPart::Symlink(_, target, _)) => {
                if target.len() + bytes.len() > SYMLINK_TARGET_BYTES_MAX {
                    return Err(AddError::SymlinkTarget);
                }
                target.extend_from_slice(&bytes);
                Ok(())
            }
            Some(OpenPart::Directory(..)) | None => Ok(()),
        }
    }

    /// Ends the part.
    pub(super) async fn close(&mut self, outputs: &mut OutputSink<'_>) -> Result<(), AddError> {
        let from = self.blocks.len();
        let (path, root) = match self.open.take() {
            None => return Ok(()),
            Some(OpenPart::Directory(path, attributes)) => {
                if !path.is_empty() {
                    self.tree
                        .part_for(&path, &self.scratch)
                        .await?
                        .insert_directory(&path, attributes)?;
                }
                return Ok(());
            }
            Some(OpenPart::File(path, import)) => {
                // Kubo also reports the progress of an empty file.
                if self.params.progress && self.read == 0 && self.api != UploadApi::Rest {
                    outputs.put(self.progress_line()).await?;
                }
                (path, import.finish(&mut self.blocks))
            }
            Some(OpenPart::Symlink(path, target, attributes)) => {
                let naming = &self.import_options.cid_options;
                let root = symlink(&target, naming, attributes, &mut self.blocks);
                (path, root)
            }
        };
        self.count_blocks(from);
        self.progress(outputs, 1).await?;
        // The line of a file follows the lines of the shards that the file has completed.
        self.flush_blocks(self.params.shard).await?;
        report_shards(&mut *self.session, outputs).await?;
        // Directory entries need a name, and Kubo always returns one.
        let needs_name = self.params.wrap_with_directory || self.api != UploadApi::Rest;
        let name = match path.is_empty() && needs_name {
            true => root.cid.to_string().into_bytes(),
            false => path,
        };
        if name.contains(&b'/') || self.params.wrap_with_directory {
            self.tree
                .part_for(&name, &self.scratch)
                .await?
                .insert(&name, root)?;
        } else {
            self.add_root(&String::from_utf8_lossy(&name), root)?;
        }
        let name = String::from_utf8_lossy(&name).into_owned();
        self.report(outputs, name, root).await
    }

    /// Creates the directories and pins the roots.
    pub(super) async fn finish(
        mut self,
        outputs: &mut OutputSink<'_>,
    ) -> Result<Uploaded, AddError> {
        self.build_directories(outputs).await?;
        self.flush_blocks(true).await?;
        if self.roots.is_empty() {
            return Err(MultipartError::Truncated.into());
        }
        self.session.end_of_blocks().await?;
        report_shards(&mut *self.session, outputs).await?;
        let uploaded = self.session.complete(self.roots).await?;
        if let Some((destination, roots)) = self.linked {
            Box::pin(destination.link(roots))
                .await
                .map_err(AddError::Link)?;
        }
        Ok(uploaded)
    }

    fn add_root(&mut self, name: &str, root: DagRoot) -> Result<(), AddError> {
        if self.params.shard && !self.roots.is_empty() {
            return Err(AddError::ShardedRoots);
        }
        if self.roots.len() == ROOTS_MAX {
            return Err(AddError::TooManyRoots);
        }
        if let Some((_, roots)) = &mut self.linked {
            roots.push((name.to_owned(), root.cid));
        }
        self.roots.push(UploadRoot {
            cid: root.cid,
            bytes: root.dag_size,
        });
        Ok(())
    }

    /// Creates and reports the directories of the entries so far. The directory of the latest entry
    /// is last, because clients treat the last line as the root.
    async fn build_directories(&mut self, outputs: &mut OutputSink<'_>) -> Result<(), AddError> {
        let tree = mem::take(&mut self.tree);
        let wraps = self.params.wrap_with_directory;
        let wrap = wraps.then(|| self.params.tuning.attributes(Attributes::default()));
        let last_path = match wraps {
            true => String::new(),
            false => String::from_utf8_lossy(&self.top_name).into_owned(),
        };
        let (mut directories, mut last) = (
            tree.into_directories(wrap, self.api.omits_empty_directories())
                .await?,
            None,
        );
        loop {
            let from = self.blocks.len();
            let next = directories
                .next(&self.import_options, &mut self.blocks)
                .await?;
            let Some(completed) = next else { break };
            self.count_blocks(from);
            self.flush_blocks(false).await?;
            for directory in completed {
                let is_root = match wraps {
                    true => directory.path.is_empty(),
                    false => !directory.path.contains('/'),
                };
                if is_root {
                    self.add_root(&directory.path, directory.root)?;
                }
                if directory.path == last_path {
                    last = Some(directory);
                } else {
                    self.report(outputs, directory.path, directory.root).await?;
                }
            }
        }
        match last {
            Some(directory) => self.report(outputs, directory.path, directory.root).await,
            None => Ok(()),
        }
    }

    fn count_blocks(&mut self, from: usize) {
        let new = self.blocks.get(from..).unwrap_or_default();
        self.blocks_bytes += new.iter().map(|b| b.data.len()).sum::<usize>();
    }

    /// Sends the pending blocks if they fill a batch, or `at_once`.
    async fn flush_blocks(&mut self, at_once: bool) -> Result<(), AddError> {
        let is_due = at_once || is_full_batch(self.blocks.len(), self.blocks_bytes);
        if self.blocks.is_empty() || !is_due {
            return Ok(());
        }
        self.blocks_bytes = 0;
        let blocks = mem::take(&mut self.blocks);
        Ok(self.session.put_blocks(blocks).await?)
    }

    /// Reports the number of bytes read, if at least `every` bytes were read since the latest
    /// report.
    async fn progress(&mut self, outputs: &mut OutputSink<'_>, every: u64) -> Result<(), AddError> {
        if !self.params.progress {
            return Ok(());
        }
        while self.read - self.reported >= every {
            self.reported += (self.read - self.reported).min(PROGRESS_INTERVAL_BYTES);
            outputs.put(self.progress_line()).await?;
        }
        Ok(())
    }

    fn progress_line(&self) -> AddedOutput {
        AddedOutput {
            name: self.progress_name.clone(),
            bytes: self.reported,
            ..AddedOutput::default()
        }
    }

    async fn report(
        &mut self,
        outputs: &mut OutputSink<'_>,
        name: String,
        root: DagRoot,
    ) -> Result<(), AddError> {
        outputs
            .put(AddedOutput {
                name,
                cid: Some(root.cid),
                bytes: 0,
                size: root.dag_size,
                allocations: self.session.allocations(),
                warning: String::new(),
            })
            .await
    }
}

/// Reports the shards that were completed since the last call.
pub(super) async fn report_shards(
    session: &mut dyn UploadSession,
    outputs: &mut OutputSink<'_>,
) -> Result<(), AddError> {
    for line in session.take_shard_outputs() {
        outputs.put(line).await?;
    }
    Ok(())
}
