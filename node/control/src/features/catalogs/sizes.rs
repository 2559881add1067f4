//! Measures the listed pins whose size is unknown, because followers wait for it.
//!
//! A peer learns the size of a pin while it fetches the content. Pins that its Kubo node already had, as
//! after a migration, have none. One peer with a complete copy reads their blocks.

use std::{collections::BTreeSet, future::pending, time::Duration};

use futures::FutureExt;
use ipfs_cluster_ipfs::size::measure;
use ipfs_cluster_protocol::{
    catalog::{Catalog, Selection},
    command::LearnedSize,
    id::{PinSeq, Rev},
    limits::CATALOG_PAGE_PINS,
    pin::Pin,
    rpc::WriteRequest,
    state::{StateRead, StoreError, query},
};
use tokio::time::{Instant, sleep};

use super::{
    Catalogs,
    pages::{all_pages, changed_pages},
};
use crate::cluster::ClusterError;

/// Minimum pause between two passes. Most sizes arrive in this time without a measurement.
const PAUSE_MIN: Duration = Duration::from_secs(15);
/// Maximum pause between two passes.
const PAUSE_MAX: Duration = Duration::from_secs(5 * 60);
/// Time after which measured sizes are reported, although their page has further pins.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the listed pins of a page that have no size.
fn unsized_pins(
    state: &dyn StateRead,
    selections: &[Selection],
    page: u64,
) -> Result<Vec<Pin>, StoreError> {
    let is_due = |pin: &Pin| pin.spec.needs_size() && pin.seq.0 / CATALOG_PAGE_PINS == page;
    let (from, mut listed) = (PinSeq(page * CATALOG_PAGE_PINS), Vec::new());
    for pin in query::pins(state, from, CATALOG_PAGE_PINS as usize, &is_due)?.items {
        for selection in selections {
            if query::catalog_entry(state, selection, &pin)?.is_some() {
                listed.push(pin);
                break;
            }
        }
    }
    Ok(listed)
}

impl Catalogs {
    pub(super) async fn run_sizes(self) {
        let mut table = self.0.records::<Catalog>();
        loop {
            let catalogs = table.borrow_and_update().clone();
            let selections = Vec::from_iter(catalogs.values().map(|c| c.selection.clone()));
            let changed = tokio::select! {
                biased;
                changed = table.changed() => changed,
                () = self.measure_changes(&selections), if !selections.is_empty() => Ok(()),
            };
            if changed.is_err() {
                return pending().await;
            }
        }
    }

    async fn measure_changes(&self, selections: &[Selection]) {
        let (feed, mut seen) = (
            self.0.consensus().state().changes().subscribe(),
            Rev::default(),
        );
        let (mut due, mut pause) = (BTreeSet::new(), PAUSE_MIN);
        loop {
            // Pins that have changed during the pause wait for the next pass.
            if let Some(changes) = feed.next(seen).now_or_never() {
                seen = changes.up_to;
                match changed_pages(&changes) {
                    Some(pages) => due.extend(pages),
                    None => match all_pages(&self.0).await {
                        Ok(pages) => due = pages,
                        Err(_) => feed.put_back(&changes),
                    },
                }
            }
            sleep(pause).await;
            let started = Instant::now();
            for page in due.clone() {
                match self.measure_page(selections.to_vec(), page).await {
                    Ok(0) => drop(due.remove(&page)),
                    Ok(_) => {}
                    Err(error) => tracing::debug!(%error, "failed to measure pins of catalog"),
                }
            }
            pause = (20 * started.elapsed()).clamp(PAUSE_MIN, PAUSE_MAX);
        }
    }

    /// Measures the share of this peer. Returns the number of the pins that had no size.
    async fn measure_page(
        &self,
        selections: Vec<Selection>,
        page: u64,
    ) -> Result<usize, ClusterError> {
        let pins = self
            .0
            .read_state(move |state| unsized_pins(state, &selections, page));
        let (pins, mut sizes, mut reported_at) = (pins.await?, Vec::new(), Instant::now());
        let own = Vec::from_iter(pins.iter().filter(|pin| self.is_turn(pin)));
        let mut own = own.into_iter().peekable();
        while let Some(Pin { seq, rev, spec, .. }) = own.next() {
            let source = self.0.ipfs().block_source();
            match measure(&*source, spec.cid, spec.mode, u64::MAX, drop).await {
                // The size 0 stands for an unknown one.
                Ok(bytes) => sizes.push(LearnedSize::from((*seq, *rev, bytes.max(1)))),
                Err(error) => tracing::debug!(cid = %spec.cid, %error, "failed to measure pin"),
            }
            let is_due = own.peek().is_none() || reported_at.elapsed() >= REPORT_INTERVAL;
            if is_due && !sizes.is_empty() {
                let sizes = std::mem::take(&mut sizes);
                self.0.write(WriteRequest::ReportSizes { sizes }).await?;
                reported_at = Instant::now();
            }
        }
        Ok(pins.len())
    }

    /// Returns whether this peer measures a pin. The reachable peers with a copy divide the pins.
    fn is_turn(&self, pin: &Pin) -> bool {
        let (_, mut holders) = self.0.leader().reported_copies(pin);
        let down = self.0.monitor().uncounted_members();
        holders.retain(|peer| !down.contains(peer));
        let turn = pin.seq.0.checked_rem(holders.len() as u64);
        turn.and_then(|turn| holders.get(usize::try_from(turn).ok()?))
            == Some(self.0.net().local_peer())
    }
}
