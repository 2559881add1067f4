//! Makes the pins of the embedded node equal to those of Kubo.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_ipfs::{
    IpfsError, IpfsNode, NodePinRequest,
    copy::{DagPart, copy_dag},
    embedded::{Embedded, PinDepth},
    kubo::Kubo,
};
use ipfs_cluster_protocol::{pin::PinMode, units::format_size};
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use super::{CommandError, PinList, failed, kubo_failed, printable};

/// Number of pins that are copied concurrently. Small pins share the syncs of the disk.
const CONCURRENT_PINS: usize = 16;
/// Interval between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// Free space in bytes below which a failed pin means that the store is full.
const FREE_BYTES_MIN: u64 = 16 * 1024 * 1024;

pub(super) struct Transfer<'a> {
    pub(super) kubo: &'a Kubo,
    pub(super) node: &'a Embedded,
    /// Whether the peer is stopped. The transfer then also hashes the pins of earlier runs.
    pub(super) is_final: bool,
    /// Whether this command has created the store. Another one may have own pins and old damage.
    pub(super) is_own_store: bool,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Totals {
    pub(super) pins: u64,
    pub(super) incomplete: u64,
}

impl Transfer<'_> {
    /// Copies the pins of a list, and prints the incomplete ones.
    pub(super) async fn copy(&self, list: &PinList) -> Result<Totals, CommandError> {
        let all = list.summary.pins;
        eprintln!("Copying {all} pins of Kubo.");
        // Kubo can have a direct pin in addition to the recursive one.
        let strongest = async |pin: NodePinRequest| {
            let is_covered = pin.mode == PinMode::Direct
                && self
                    .kubo
                    .listed_pin_mode(pin.cid)
                    .await
                    .map_err(kubo_failed)?
                    == Some(PinMode::Recursive);
            Ok((!is_covered).then_some(pin))
        };
        let copy = async |pin: NodePinRequest| Ok((self.copy_pin(&pin).await, pin));
        let results = stream::iter(list.pins()?)
            .try_filter_map(strongest)
            .map_ok(copy);
        let mut results = Box::pin(results.try_buffer_unordered(CONCURRENT_PINS));
        let mut ticks = interval_at(Instant::now() + PROGRESS_INTERVAL, PROGRESS_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut totals = Totals::default();
        loop {
            tokio::select! {
                biased;
                _ = ticks.tick() => {
                    let size = self.node.repo_stat().await.map_err(failed)?.repo_size;
                    eprintln!("{} of {all} pins, {} stored", totals.pins, format_size(size));
                }
                next = results.try_next() => {
                    let Some((result, pin)) = next? else { return Ok(totals) };
                    totals.pins += 1;
                    if let Err(error) = result {
                        totals.incomplete += 1;
                        self.report(&pin, error).await?;
                    }
                }
            }
        }
    }

    async fn copy_pin(&self, pin: &NodePinRequest) -> Result<(), IpfsError> {
        let node = self.node;
        match node.pin_record(&pin.cid).await? {
            Some(old) if !self.is_final && old.mode == pin.mode && old.name == pin.name => {
                return Ok(());
            }
            Some(old) if !self.is_own_store && old.mode == PinMode::Recursive => {
                let part = DagPart::new(pin.cid, PinDepth::new(pin.mode, false));
                return copy_dag(node, &*self.kubo.local_blocks(), part, |_| {}).await;
            }
            Some(old) if old.mode == PinMode::Recursive && pin.mode == PinMode::Direct => {
                node.unpin(pin.cid).await?;
            }

            _ => {}
        }
        let part = DagPart::new(pin.cid, PinDepth::new(pin.mode, false));
        copy_dag(node, &*self.kubo.local_blocks(), part, |_| {}).await?;
        match node.pin_local(pin.clone()).await? {
            true => Ok(()),
            false => Err(IpfsError::rejected("the new store lost a block")),
        }
    }

    /// Prints an incomplete pin. Fails if the further pins would have the same error.
    async fn report(&self, pin: &NodePinRequest, error: IpfsError) -> Result<(), CommandError> {
        match error {
            IpfsError::NotFound(_) => {}
            IpfsError::Unreachable(_) => return Err(kubo_failed(error)),
            _ if self.node.free_space().await.map_err(failed)? < FREE_BYTES_MIN => {
                return Err(failed(format_args!(
                    "the new store is full: {error}; free space and repeat this command, or choose \
                     another disk with `--repo-folder`"
                )));
            }
            _ => {}
        }
        let text = format!("incomplete: {} {:?}: {error}", pin.cid, pin.name);
        println!("{}", printable(&text));
        Ok(())
    }

    /// Removes the pins that Kubo has lost since an earlier run. The cluster would never unpin them.
    pub(super) async fn remove_other_pins(
        &self,
        list: &PinList,
        totals: Totals,
    ) -> Result<(), CommandError> {
        let stored = self.node.pin_records().count().await as u64;
        if stored == totals.pins - totals.incomplete {
            return Ok(());
        }
        let remove = async |(cid, _)| {
            let is_kept = Some(cid) == list.summary.mutable_root
                || self
                    .kubo
                    .listed_pin_mode(cid)
                    .await
                    .map_err(kubo_failed)?
                    .is_some();
            match is_kept {
                true => Ok(()),
                false => self.node.unpin(cid).await.map_err(failed),
            }
        };
        let pins = self.node.pin_records().map_err(failed);
        pins.try_for_each_concurrent(CONCURRENT_PINS, remove).await
    }
}
