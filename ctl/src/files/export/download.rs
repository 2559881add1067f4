//! Downloads the blocks that the archives of an export lack.

use std::collections::BTreeMap;

use futures::{
    StreamExt, TryFutureExt, TryStreamExt,
    stream::{self, LocalBoxStream, SelectAll},
};
use indicatif::ProgressBar;
use ipfs_cluster_protocol::{
    api::blocks::BlockResult,
    content::{
        car::{BlockKey, block_key},
        hash::{inline_data, verify},
        links::links,
    },
    export::ExportedPin,
    id::Cid,
    units::format_size,
};
use tokio::task::coop::consume_budget;

use super::{ExportError, FileError};
use crate::{
    client::{Client, Error},
    files::{
        archive_writer::ArchiveWriter,
        archives::{
            Archives,
            walk::{Subtree, Walk},
        },
    },
};

/// Maximum number of blocks whose errors are kept.
const ERRORS_MAX: usize = 100_000;

/// Source of the blocks of an export.
pub trait BlockBatches {
    const CONCURRENT_REQUESTS: usize = 1;
    const BLOCKS_PER_REQUEST: usize = 1;

    /// Returns an unverified block or a failure for each CID, in their order. An error ends the run.
    fn read(&self, cids: Vec<Cid>) -> LocalBoxStream<'_, Result<BlockResult, Error>>;

    /// Returns whether a pin still exists, or `None` if the source cannot tell.
    fn is_pinned(&self, _cid: Cid) -> impl Future<Output = Option<bool>> {
        async { None }
    }
}

impl BlockBatches for Client {
    const CONCURRENT_REQUESTS: usize = 3;
    const BLOCKS_PER_REQUEST: usize = 256;

    fn read(&self, cids: Vec<Cid>) -> LocalBoxStream<'_, Result<BlockResult, Error>> {
        let blocks = async move { self.blocks(&cids).await };
        blocks.try_flatten_stream().boxed_local()
    }

    async fn is_pinned(&self, cid: Cid) -> Option<bool> {
        match self.allocation(cid).await {
            Ok(_) => Some(true),
            Err(error) => (error.status() == 404).then_some(false),
        }
    }
}

/// Block to request.
#[derive(Debug, Clone, Copy)]
struct Wanted {
    subtree: Subtree,
    is_retry: bool,
}

/// Download of the content of pins.
pub(super) struct Download<'a> {
    pub(super) pins: &'a mut dyn Iterator<Item = Result<ExportedPin, FileError>>,
    pub(super) walk: Walk,
    /// Blocks of earlier runs.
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

impl Download<'_> {
    pub(super) async fn run<S: BlockBatches>(
        mut self,
        source: &S,
    ) -> Result<Failures, ExportError> {
        let (mut running, mut failures) = (SelectAll::new(), Failures::default());
        loop {
            while running.len() < S::CONCURRENT_REQUESTS
                && let batch = self
                    .next_batch(S::BLOCKS_PER_REQUEST, &mut failures)
                    .await?
                && !batch.is_empty()
            {
                running.push(request(source, batch));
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
    async fn next_batch(
        &mut self,
        len: usize,
        failures: &mut Failures,
    ) -> Result<Vec<Wanted>, FileError> {
        let mut batch = Vec::new();
        while batch.len() < len {
            consume_budget().await;
            if let Some(retry) = failures.retries.pop() {
                batch.push(retry);
            } else if let Some(subtree) = self.walk.pop() {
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
    ) -> Result<(), FileError> {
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
    source: &impl BlockBatches,
    batch: Vec<Wanted>,
) -> LocalBoxStream<'_, Result<(Wanted, BlockResult), Error>> {
    let cids = Vec::from_iter(batch.iter().map(|wanted| wanted.subtree.cid));
    // The end of the response is read too, so that the connection can be used again.
    let wanted = stream::iter(batch.into_iter().map(Some).chain([None]));
    let blocks = source.read(cids).zip(wanted);
    let blocks = blocks.filter_map(async |(block, wanted)| match block {
        Ok(block) => Some(Ok((wanted?, block))),
        Err(error) => Some(Err(error)),
    });
    blocks.boxed_local()
}
