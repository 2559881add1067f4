//! Downloads the blocks that the archives of an export lack.

use std::{collections::BTreeMap, path::PathBuf};

use futures::{
    StreamExt, TryFutureExt, TryStreamExt,
    stream::{self, LocalBoxStream, SelectAll},
};
use indicatif::ProgressBar;
use ipfs_cluster_ctl::client::{Client, Error};
use ipfs_cluster_ctl::files::archives::{
    Archives,
    walk::{Subtree, Walk},
};
use ipfs_cluster_protocol::{
    api::blocks::BlockResult,
    content::{
        car::{BlockKey, block_key},
        hash::{inline_data, verify},
        links::links,
    },
    export::ExportedPin,
    units::format_size,
};
use tokio::task::coop::consume_budget;

use crate::{exit::CommandError, output::table::printable};
use ipfs_cluster_ctl::files::archive_writer::ArchiveWriter;

const CONCURRENT_REQUESTS: usize = 3;
const BLOCKS_PER_REQUEST: usize = 256;
/// Maximum number of blocks whose errors are kept.
const ERRORS_MAX: usize = 100_000;

/// Block to request.
#[derive(Debug, Clone, Copy)]
struct Wanted {
    subtree: Subtree,
    is_retry: bool,
}

/// Download of the content of pins.
pub(super) struct Download<'a> {
    pub(super) pins: &'a mut dyn Iterator<Item = Result<ExportedPin, CommandError>>,
    pub(super) walk: Walk,
    /// Archives of earlier runs that are not in `archives` yet. A run without new pins needs none.
    pub(super) unread: Vec<PathBuf>,
    pub(super) archives: Archives,
    pub(super) writer: &'a mut ArchiveWriter,
    pub(super) bar: &'a ProgressBar,
}

/// Blocks that could not be read or followed.
#[derive(Debug, Default)]
pub(super) struct Failures {
    retries: Vec<Wanted>,
    pub(super) errors: BTreeMap<BlockKey, String>,
}

impl Failures {
    fn add(&mut self, subtree: &Subtree, error: String) {
        if self.errors.len() < ERRORS_MAX {
            self.errors.insert(block_key(&subtree.cid), error);
        }
    }
}

/// Adds the blocks of archives to an index. The blocks after a fault count as missing.
pub(super) async fn skim_all(archives: &mut Archives, paths: Vec<PathBuf>, bar: &ProgressBar) {
    for path in paths {
        bar.set_message(format!("reading {}", path.display()));
        if let Err(fault) = archives.skim(&path) {
            let text = printable(&format!("{}: {fault}", path.display()));
            bar.suspend(|| eprintln!("warning: {text}; move this file away and export again"));
        }
        tokio::task::yield_now().await;
    }
}

impl Download<'_> {
    pub(super) async fn run(mut self, client: &Client) -> Result<Failures, CommandError> {
        let (mut running, mut failures) = (SelectAll::new(), Failures::default());
        loop {
            while running.len() < CONCURRENT_REQUESTS
                && let batch = self.next_batch(&mut failures).await?
                && !batch.is_empty()
            {
                running.push(request(client, batch));
            }
            let was_idle = running.is_empty();
            match running.try_next().await? {
                Some((wanted, block)) => self.receive(wanted, block, &mut failures)?,
                None if was_idle => return Ok(failures),
                None => {}
            }
        }
    }

    /// Walks through the earlier archives until it has found enough blocks that they lack.
    async fn next_batch(&mut self, failures: &mut Failures) -> Result<Vec<Wanted>, CommandError> {
        let mut batch = Vec::new();
        while batch.len() < BLOCKS_PER_REQUEST {
            consume_budget().await;
            if let Some(retry) = failures.retries.pop() {
                batch.push(retry);
            } else if let Some(subtree) = self.walk.pop() {
                let unread = std::mem::take(&mut self.unread);
                skim_all(&mut self.archives, unread, self.bar).await;
                match self.walk.descend(&self.archives, &subtree) {
                    Ok(_) => {}
                    Err(error) if inline_data(&subtree.cid).is_some() => {
                        failures.add(&subtree, error);
                    }
                    Err(_) => batch.push(Wanted {
                        subtree,
                        is_retry: false,
                    }),
                }
            } else if let Some(pin) = self.pins.next() {
                self.walk.push(Subtree::of(&pin?.pin));
                self.bar.inc(1);
            } else {
                break;
            }
        }
        Ok(batch)
    }

    fn receive(
        &mut self,
        Wanted { subtree, is_retry }: Wanted,
        block: BlockResult,
        failures: &mut Failures,
    ) -> Result<(), CommandError> {
        let cid = &subtree.cid;
        let verified = block.and_then(|data| match verify(cid, &data) {
            Ok(()) => Ok(data),
            Err(error) => Err(error.to_string()),
        });
        match verified {
            Ok(data) => {
                match links(cid, &data) {
                    Ok(links) => self.walk.push_children(&subtree, &links),
                    Err(error) => failures.add(&subtree, error.to_string()),
                }
                self.writer.write(cid, data)?;
                if !self.bar.is_hidden() {
                    let written = format_size(self.writer.written.bytes);
                    self.bar.set_message(format!("{written} written"));
                }
            }
            Err(error) if is_retry => failures.add(&subtree, error),
            Err(_) => failures.retries.push(Wanted {
                subtree,
                is_retry: true,
            }),
        }
        Ok(())
    }
}

fn request(
    client: &Client,
    batch: Vec<Wanted>,
) -> LocalBoxStream<'_, Result<(Wanted, BlockResult), Error>> {
    let blocks = async move {
        let cids = Vec::from_iter(batch.iter().map(|wanted| wanted.subtree.cid));
        // The end of the response is read too, so that the connection can be used again.
        let wanted = stream::iter(batch.into_iter().map(Some).chain([None]));
        let blocks = client.blocks(&cids).await?.zip(wanted);
        Ok(blocks.filter_map(async |(block, wanted)| match block {
            Ok(block) => Some(Ok((wanted?, block))),
            Err(error) => Some(Err(error)),
        }))
    };
    blocks.try_flatten_stream().boxed_local()
}
