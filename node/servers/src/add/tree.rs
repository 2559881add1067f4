//! Entries of an upload whose directories are not built yet. Many entries move to a temporary file.

use std::{
    io::{self, BufReader},
    mem,
    sync::Arc,
};

use ipfs_cluster_protocol::content::{
    Block,
    directory::{DirectoryTree, DirectoryWriter, ImportedDirectory, runs::MergedRuns},
    options::ImportOptions,
    unixfs::Attributes,
};
use ipfs_cluster_runtime::{
    env::SerialExecutor,
    scratch::{Scratch, ScratchFile, ScratchPart},
};
use parking_lot::Mutex;

use super::AddError;

/// Maximum number of entries in memory, and size of their paths in bytes.
const RUN_ENTRIES_MAX: usize = 50_000;
const RUN_PATH_BYTES_MAX: usize = 8 << 20;
/// Maximum number of runs. Each one has a buffer of 32 KiB during the merge.
const RUNS_MAX: usize = 8192;
const BUFFER_BYTES: usize = 32 * 1024;

#[derive(Default)]
pub(super) struct UploadTree {
    latest: DirectoryTree,
    entries: usize,
    path_bytes: usize,
    file: Option<(Arc<ScratchFile>, SerialExecutor)>,
    runs: Vec<ScratchPart>,
}

pub(super) enum Directories {
    InMemory(Box<DirectoryWriter>),
    InFile(
        Arc<Mutex<MergedRuns<BufReader<ScratchPart>>>>,
        SerialExecutor,
    ),
}

impl UploadTree {
    /// Returns the part of the tree that takes the next entry.
    pub(super) async fn part_for(
        &mut self,
        path: &[u8],
        scratch: &Scratch,
    ) -> Result<&mut DirectoryTree, AddError> {
        if self.entries >= RUN_ENTRIES_MAX || self.path_bytes >= RUN_PATH_BYTES_MAX {
            if self.runs.len() >= RUNS_MAX {
                return Err(AddError::TooManyParts);
            }
            if self.file.is_none() {
                self.file = Some(scratch.create().await?);
            }
            self.end_run().await?;
        }
        self.entries += 1;
        self.path_bytes += path.len();
        Ok(&mut self.latest)
    }

    async fn end_run(&mut self) -> io::Result<()> {
        if let Some((file, executor)) = self.file.clone() {
            let part = mem::take(&mut self.latest);
            self.runs.push(
                executor
                    .run(move || file.append(&part.into_run()))
                    .await??,
            );
            (self.entries, self.path_bytes) = (0, 0);
        }
        Ok(())
    }

    pub(super) async fn into_directories(
        mut self,
        wrap: Option<Attributes>,
        omits_empty: bool,
    ) -> io::Result<Directories> {
        self.end_run().await?;
        if let Some((_, executor)) = self.file {
            let runs = self
                .runs
                .into_iter()
                .map(|run| BufReader::with_capacity(BUFFER_BYTES, run))
                .collect();
            let merged = executor
                .run(move || MergedRuns::new(runs, wrap, omits_empty))
                .await??;
            return Ok(Directories::InFile(Arc::new(merged.into()), executor));
        }
        if let Some(attributes) = wrap {
            self.latest.wrap(attributes);
        }
        if omits_empty {
            self.latest.remove_empty_directories();
        }
        Ok(Directories::InMemory(self.latest.into_writer().into()))
    }
}

impl Directories {
    /// Appends the next blocks. Returns the directories that these complete, or `None` at the end.
    pub(super) async fn next(
        &mut self,
        options: &ImportOptions,
        out: &mut Vec<Block>,
    ) -> Result<Option<Vec<ImportedDirectory>>, AddError> {
        match self {
            Self::InMemory(writer) => Ok(writer
                .next_directory(options, out)?
                .map(|directory| vec![directory])),
            Self::InFile(merged, executor) => {
                let (merged, options, mut blocks) = (merged.clone(), options.clone(), Vec::new());
                let step =
                    executor.run(move || (merged.lock().step(&options, &mut blocks), blocks));
                let (directories, blocks) = step.await.map_err(io::Error::from)?;
                out.extend(blocks);
                Ok(directories?)
            }
        }
    }
}
