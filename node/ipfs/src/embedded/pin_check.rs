//! Checks whether pins are complete on the local disk. Nothing is fetched.
//!
//! [`Embedded::check_pins`] reads all blocks of all recursive pins. [`Embedded::find_bad_block`] checks
//! a single pin and reads only the blocks with links.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};

use futures::{
    FutureExt, StreamExt, TryStreamExt,
    future::{BoxFuture, Shared, ready},
    stream::FuturesOrdered,
};
use ipfs_cluster_protocol::id::Cid;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Embedded, pin_store::PinDepth, store::BlockStore};
use crate::{
    IpfsError, IpfsStream,
    frontier::{Frontier, Place},
};

/// Maximum number of reported blocks per pin.
const BAD_BLOCKS_MAX: usize = 1024;
/// Maximum number of concurrent reads.
const CONCURRENT_READS: usize = 8;
/// Maximum number of remembered checks of single pins.
const PIN_CHECKS_MAX: usize = 16;
/// Age at which a check of a single pin starts again.
const PIN_CHECK_AGE_MAX: Duration = Duration::from_secs(600);

/// Missing or corrupt block of a pin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BadBlock {
    pub cid: Cid,
    /// Error of reading the block.
    pub error: String,
}

/// Result of checking a pin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PinCheck {
    pub root: Cid,
    /// Missing or corrupt blocks, at most `BAD_BLOCKS_MAX`. The blocks below them are not checked.
    pub bad_blocks: Vec<BadBlock>,
}

/// Blocks that a check of a DAG reads and verifies. The others only have to exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReadBlocks {
    All,
    WithLinks,
}

/// Check of a DAG on the local disk.
struct DagCheck {
    store: BlockStore,
    root: Cid,
    depth: PinDepth,
    reads: ReadBlocks,
    /// Number of bad blocks at which the check ends.
    bad_blocks_max: usize,
}

impl DagCheck {
    /// Returns the missing and corrupt blocks. The blocks below them are not checked.
    async fn run(&self) -> Result<Vec<BadBlock>, IpfsError> {
        let mut frontier = Frontier::new(self.root, self.depth);
        let (mut reads, mut bad_blocks) = (FuturesOrdered::new(), vec![]);
        loop {
            while reads.len() < CONCURRENT_READS
                && let Some((cid, place)) = frontier.pop()
            {
                reads.push_back(
                    self.check_block(cid, place)
                        .map(move |links| links.map(|links| (place, links))),
                );
            }
            match reads.next().await {
                None => return Ok(bad_blocks),
                Some(Ok((place, links))) => frontier.push_links(place, links)?,
                Some(Err((_, error @ IpfsError::Unreachable(_)))) => return Err(error),
                Some(Err((cid, _))) if bad_blocks.iter().any(|bad: &BadBlock| bad.cid == cid) => {}
                Some(Err((cid, error))) => {
                    let error = error.to_string();
                    bad_blocks.push(BadBlock { cid, error });
                    if bad_blocks.len() >= self.bad_blocks_max {
                        return Ok(bad_blocks);
                    }
                }
            }
        }
    }

    /// Reads a block. Returns those of its links that must be read, too.
    async fn check_block(&self, cid: Cid, place: Place) -> Result<Vec<Cid>, (Cid, IpfsError)> {
        let links = self.store.links(&cid).await;
        let links = links.map_err(|error| (cid, error))?;
        if !place.has_children() {
            return Ok(vec![]);
        }
        if self.reads == ReadBlocks::All {
            return Ok(BTreeSet::from_iter(links).into_iter().collect());
        }
        let stored = self
            .store
            .locate(links.clone())
            .await
            .map_err(|error| (cid, error.into()))?;
        let (mut nodes, has_levels) = (
            Vec::new(),
            self.depth.below().and_then(PinDepth::below).is_some(),
        );
        for (cid, block) in links.into_iter().zip(stored) {
            let Some(block) = block else {
                return Err((cid, IpfsError::NotFound(format!("block {cid} is missing"))));
            };
            nodes.extend((has_levels && !block.is_leaf).then_some(cid));
        }
        Ok(nodes)
    }
}

/// First missing or corrupt block of a pin.
type FirstBadBlock = Result<Option<String>, IpfsError>;

/// Check of a single pin.
#[derive(Clone)]
struct PinCheckRun {
    depth: PinDepth,
    started_at: Instant,
    result: Shared<BoxFuture<'static, FirstBadBlock>>,
}

/// Checks of single pins, by root. The check of a large pin takes longer than its callers wait, and
/// continues with the next call.
#[derive(Default)]
pub(super) struct PinChecks(Mutex<BTreeMap<Cid, PinCheckRun>>);

impl fmt::Debug for PinChecks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.lock().keys()).finish()
    }
}

impl PinChecks {
    fn get_or_start(&self, store: &BlockStore, root: Cid, depth: PinDepth) -> PinCheckRun {
        let mut checks = self.0.lock();
        checks.retain(|_, check| check.started_at.elapsed() < PIN_CHECK_AGE_MAX);
        if let Some(check) = checks.get(&root).filter(|check| check.depth == depth) {
            return check.clone();
        }
        if checks.len() >= PIN_CHECKS_MAX {
            let oldest = checks.iter().min_by_key(|(_, check)| check.started_at);
            let oldest = oldest.map(|(cid, _)| *cid);
            oldest.and_then(|cid| checks.remove(&cid));
        }
        let check = DagCheck {
            store: store.clone(),
            root,
            depth,
            reads: ReadBlocks::WithLinks,
            bad_blocks_max: 1,
        };
        let result = async move {
            let first = check.run().await?.into_iter().next();
            Ok(first.map(|bad_block| bad_block.error))
        };
        let check = PinCheckRun {
            depth,
            started_at: Instant::now(),
            result: result.boxed().shared(),
        };
        checks.insert(root, check.clone());
        check
    }

    fn remove(&self, root: &Cid, check: &PinCheckRun) {
        let mut checks = self.0.lock();
        if checks
            .get(root)
            .is_some_and(|current| current.result.ptr_eq(&check.result))
        {
            checks.remove(root);
        }
    }
}

impl Embedded {
    /// Returns the error of the first missing or corrupt block of a pin. Blocks without links only
    /// have to exist.
    pub(super) async fn find_bad_block(&self, root: Cid, depth: PinDepth) -> FirstBadBlock {
        let check = self.pin_checks.get_or_start(&self.store, root, depth);
        let result = check.result.clone().await;
        self.pin_checks.remove(&root, &check);
        result
    }

    /// Checks all recursive pins.
    pub fn check_pins(self: &Arc<Self>) -> IpfsStream<PinCheck> {
        let node = self.clone();
        let pins = self.pin_records().map_ok(|(root, pin)| (root, pin.depth()));
        let recursive = pins.try_filter(|(_, depth)| ready(*depth != PinDepth::Root));
        let checked = recursive.and_then(move |(root, depth)| {
            let node = node.clone();
            async move { node.check_pin(root, depth).await }
        });
        checked.boxed()
    }

    async fn check_pin(&self, root: Cid, depth: PinDepth) -> Result<PinCheck, IpfsError> {
        let check = DagCheck {
            store: self.store.clone(),
            root,
            depth,
            reads: ReadBlocks::All,
            bad_blocks_max: BAD_BLOCKS_MAX,
        };
        let bad_blocks = check.run().await?;
        Ok(PinCheck { root, bad_blocks })
    }
}
