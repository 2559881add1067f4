//! `files`: sets the root of the mutable files. Clients of the IPFS API edit them.

use clap::Subcommand;
use ipfs_cluster_protocol::{api::folder::PlacedFiles, tree::TREE_NAME};

use super::CommandContext;
use crate::{
    args::help,
    exit::{CommandError, ExitReason},
    output::table::printable,
};

#[derive(Debug, Subcommand)]
pub(crate) enum FilesArgs {
    /// Replace all mutable files with a directory
    ///
    /// The present files stay a version; see `folder history ipfs-files`.
    Restore {
        /// Use this version (ipfs-files@VERSION), folder, CID or path
        content: String,
    },
    /// Bring the mutable files of another node along, and remove none
    ///
    /// The directory becomes the root if there are no files yet, and else a directory /imported-… in it.
    Import {
        /// Use this CID, which `ipfs files stat --hash /` prints on the other node
        content: String,
    },
}

/// Tells if an import had no effect, because clients have changed an earlier one. Returns whether that is so.
pub(super) fn warn_of_changes(placed: &PlacedFiles) -> bool {
    if placed.is_changed {
        eprintln!(
            "warning: an earlier import created {} in `ipfs files`, and it has changed since; to get the original, rename it and import again",
            printable(&placed.path)
        );
    }
    placed.is_changed
}

impl CommandContext {
    pub(super) async fn files(
        &self,
        command: Option<FilesArgs>,
    ) -> Result<ExitReason, CommandError> {
        let (content, replaces) = match command {
            None => return Ok(help(&["files"])),
            Some(FilesArgs::Restore { content }) => (content, true),
            Some(FilesArgs::Import { content }) => (content, false),
        };
        let path = self.content_path(&content).await?.path;
        eprintln!("waiting until the holders of the files have {path}");
        let placed = self.client.place_files(&path, replaces).await?;
        self.encoding.print_line(&placed)?;
        if warn_of_changes(&placed) {
            return Ok(ExitReason::ProblemFound);
        }
        eprintln!(
            "it is now {} in `ipfs files`; see `folder history {TREE_NAME}`",
            placed.path
        );
        Ok(ExitReason::Success)
    }
}
