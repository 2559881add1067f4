//! Periodic comparison of the status table with the IPFS node, which can lose pins.
//!
//! A small node is compared completely in each interval, by listing its pins. On a large node, a
//! list takes minutes. The tracker then queries one page of pins at a time, at a constant pace, and
//! continues at the same position after an error. With ten million pins and the default interval, a
//! pass takes five days. If a page contains a lost pin, the next page follows at once. The tracker
//! therefore notices within minutes that a node has lost many pins, and finds all of them.

use std::future::ready;

use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_ipfs::{IpfsError, SharedIpfs};
use ipfs_cluster_protocol::{
    id::{Cid, PinSeq},
    limits::LIST_PAGE_PINS_MAX,
    pin::{PinMode, PinPhase},
    reconcile::Desired,
    status::PhaseSet,
};
use roaring::RoaringTreemap;
use tokio::{
    task::{JoinError, JoinSet},
    time::Instant,
};

use super::Reconciler;
use crate::tracker::scan::{self, IpfsPins};

/// Number of pages that the tracker queries in each interval.
const PAGES_PER_INTERVAL: u32 = 64;
/// Number of concurrent queries.
const CONCURRENT_QUERIES: usize = 8;

/// Progress of the comparison.
#[derive(Debug)]
pub(super) struct Comparison {
    /// Time of the next step.
    pub(super) next_at: Instant,
    /// Whether the last list of the IPFS node was too long for a list in each interval.
    is_node_large: bool,
    /// Start of the current pass.
    pass_start: Instant,
    /// First pin of the next page.
    next_pin: PinSeq,
    /// Query of the current page.
    pub(super) page: JoinSet<Result<ComparedPage, IpfsError>>,
}

/// Page of pins that the IPFS node should have.
#[derive(Debug)]
pub(super) struct ComparedPage {
    pub(super) lost: RoaringTreemap,
    /// Start of the next page, or `None` after the last one.
    pub(super) next: Option<PinSeq>,
}

/// Pin that the IPFS node should have.
pub(super) type ExpectedPin = (PinSeq, Cid, PinMode);

impl Comparison {
    pub(super) fn new(next_at: Instant) -> Self {
        Self {
            next_at,
            is_node_large: false,
            pass_start: next_at,
            next_pin: PinSeq(0),
            page: JoinSet::new(),
        }
    }
}

impl Reconciler {
    /// Starts the next step of the comparison.
    pub(super) async fn compare(&mut self) {
        let interval = self.context.parts.scan_interval;
        if !self.is_node_large() {
            self.comparison.next_at = Instant::now() + interval;
            self.start_scan(false);
            return;
        }
        self.comparison.next_at = Instant::now() + interval / PAGES_PER_INTERVAL;
        let retry_at = self.ipfs_retry_at.max(self.state_retry_at);
        let is_busy = self.scan.is_some() || !self.comparison.page.is_empty();
        if !is_busy && Instant::now() >= retry_at {
            self.compare_page().await;
        }
    }

    fn is_node_large(&self) -> bool {
        let counts = self
            .context
            .parts
            .tables
            .read_own(|own| own.phases().counts());
        let pins: u64 = PinPhase::ALL.into_iter().map(|p| counts.get(p)).sum();
        let listed_max = self.context.parts.listed_pins_max;
        self.comparison.is_node_large || pins > u64::try_from(listed_max).unwrap_or(u64::MAX)
    }

    async fn compare_page(&mut self) {
        let page = self.read_pinned_page(self.comparison.next_pin).await;
        let Some((pins, next)) = page else { return };
        let query = find_lost(self.context.parts.ipfs.clone(), pins, false);
        self.comparison
            .page
            .spawn(async move { query.await.map(|lost| ComparedPage { lost, next }) });
    }

    /// Reads a page of the pins that are pinned according to the status table. Returns the start of
    /// the next page, too.
    pub(super) async fn read_pinned_page(
        &mut self,
        from: PinSeq,
    ) -> Option<(Vec<ExpectedPin>, Option<PinSeq>)> {
        let pinned = PhaseSet::from([PinPhase::Pinned]);
        let tables = &self.context.parts.tables;
        let seqs = tables.read_own(|own| {
            let phases = own.phases();
            phases.pins_in_phases(&pinned, from, LIST_PAGE_PINS_MAX)
        });
        let last = seqs.last().filter(|_| seqs.len() == LIST_PAGE_PINS_MAX);
        let next = last.map(|last| last.next());
        Some((self.read_pins(seqs).await?, next))
    }

    /// Returns those of the pins that the state assigns to this peer. Returns `None` after a failure
    /// to read the state.
    pub(super) async fn read_pins(&mut self, seqs: Vec<PinSeq>) -> Option<Vec<ExpectedPin>> {
        let number = self.member_no?;
        let state = &self.context.parts.state;
        let read = state.read(move |state| scan::desired_pins(state, number, &seqs));
        let pins = match read.await {
            Ok(pins) => pins.into_iter(),
            Err(e) => {
                self.pause_after_read_error(&e);
                return None;
            }
        };
        let expected = pins.filter_map(|pin| match pin.desired {
            Desired::Hold { spec, .. } => Some((pin.seq, spec.cid, spec.mode)),
            Desired::Unpin { .. } | Desired::Nothing => None,
        });
        Some(expected.collect())
    }

    /// Queues the lost pins of a page, and continues with the next one.
    pub(super) async fn finish_page(
        &mut self,
        page: Result<Result<ComparedPage, IpfsError>, JoinError>,
    ) {
        let ComparedPage { lost, next } = match page {
            Ok(Ok(page)) => page,
            Ok(Err(e)) => {
                tracing::debug!(error = %e, "failed to compare pins with IPFS node");
                return;
            }
            Err(e) => {
                tracing::error!(error = %e, "comparison with IPFS node panicked");
                return;
            }
        };
        let Some(lost) = self.process_lost(lost).await else {
            return;
        };
        self.comparison.next_pin = next.unwrap_or_default();
        if next.is_none() {
            let interval = self.context.parts.scan_interval;
            let next_pass = self.comparison.pass_start + interval;
            self.comparison.next_at = self.comparison.next_at.max(next_pass);
            self.comparison.pass_start = self.comparison.next_at;
        } else if lost > 0 {
            self.comparison.next_at = Instant::now();
        }
    }

    /// Passes the list of the IPFS node to the current scan.
    pub(super) fn finish_listing(&mut self, pins: IpfsPins) {
        match &pins {
            IpfsPins::Listed(pins) => {
                let max = self.context.parts.listed_pins_max;
                self.comparison.is_node_large = pins.len() > max;
            }
            IpfsPins::TooMany => self.comparison.is_node_large = true,
            IpfsPins::Unavailable => {}
        }
        if let Some(scan) = &mut self.scan {
            scan.ipfs_pins = Some(pins);
        }
    }
}

/// Returns those of the pins that the IPFS node does not have. With `checks_content`, also returns
/// those without all of their blocks.
pub(super) async fn find_lost(
    ipfs: SharedIpfs,
    pins: Vec<ExpectedPin>,
    checks_content: bool,
) -> Result<RoaringTreemap, IpfsError> {
    let queries = stream::iter(pins).map(|(seq, cid, mode)| {
        let ipfs = ipfs.clone();
        async move {
            let is_pinned = ipfs.has_copy(cid, mode).await?;
            let is_lost = !is_pinned || (checks_content && lacks_content(&ipfs, cid).await?);
            Ok(is_lost.then_some(seq.0))
        }
    });
    let lost = queries.buffered(CONCURRENT_QUERIES);
    lost.try_filter_map(|lost| ready(Ok(lost)))
        .try_collect()
        .await
}

async fn lacks_content(ipfs: &SharedIpfs, cid: Cid) -> Result<bool, IpfsError> {
    match ipfs.missing_content(cid).await {
        Ok(missing) => Ok(missing.is_some()),
        Err(IpfsError::NotPinned) => Ok(true),
        Err(e @ IpfsError::Unreachable(_)) => Err(e),
        Err(error) => {
            tracing::warn!(%cid, %error, "failed to check content of pin");
            Ok(false)
        }
    }
}
