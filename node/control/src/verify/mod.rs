//! Hashes the copies of this peer.
//!
//! ```text
//!  release of another copy, `recover CID` ─▶ confirm ─┐
//!  `verify`, schedule                     ─▶ passes  ─┼─▶ ledger ─▶ tracker: status and repair
//!  repair of a damaged copy               ─▶ tracker ─┘      └────▶ events and metrics
//! ```
//!
//! **Invariant:** a damaged copy has the status `pinned` again only after all of its blocks have
//! matched their hashes. If only Kubo can read one of them, it suffices that none is missing or known to be corrupt.

mod confirm;
mod corrupt;
mod damage;
mod events;
mod failed_fetches;
mod ledger;
mod pass;
mod passes;
mod pinned_once;
mod repairs;
mod selection;
mod suspects;

use std::{path::PathBuf, time::Duration};

use futures::future::BoxFuture;
use ipfs_cluster_runtime::env::Env;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::cluster::Cluster;

pub(crate) use self::ledger::CopyLedger;
pub use self::passes::LastVerified;

/// Name of the file in the data directory with the passes and the damaged copies.
pub const FILE_NAME: &str = "verified";
/// Rate of the passes if the repair has no limit.
const DEFAULT_PINS_PER_SECOND: f64 = 100.0;

/// Configuration of the verification.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Settings {
    /// File with the passes and the damaged copies.
    pub file: PathBuf,
    /// Interval of the passes over all pins, or zero for none.
    pub interval: Duration,
    /// Maximum number of pins that all passes together examine per second.
    pub pins_per_second: f64,
}

impl Settings {
    /// Creates the settings. A rate of 0 selects the default.
    #[must_use]
    pub fn new(file: PathBuf, interval: Duration, pins_per_second: f64) -> Self {
        Self {
            file,
            interval,
            pins_per_second: match pins_per_second > 0.0 {
                true => pins_per_second,
                false => DEFAULT_PINS_PER_SECOND,
            },
        }
    }
}

/// Part of a [`Cluster`] that hashes copies.
#[derive(Debug, Default)]
pub(crate) struct Verifier {
    checks: confirm::RunningChecks,
    pub(crate) passes: passes::Passes,
    /// Number of the repaired copies at the last collection, if Kubo has aborted it.
    aborted_at: Mutex<Option<u64>>,
}

impl Cluster {
    /// Records damage if Kubo has aborted a collection, which it does while any pin lacks a block.
    /// Further aborts do not count until a copy is repaired or a collection succeeds.
    pub(crate) fn record_collection(&self, is_aborted: bool) {
        let [[_, repaired], _] = self.ledger().damage_counts();
        let (verifier, now) = (self.verifier(), is_aborted.then_some(repaired));
        let before = std::mem::replace(&mut *verifier.aborted_at.lock(), now);
        if is_aborted && before != now {
            self.ledger().add_damage(damage::Damage::UnnamedBlock);
        } else if !is_aborted {
            self.ledger().damage.forget_unnamed_block();
        }
        self.report_damage();
    }
}

/// Runs the passes and sends the events until the peer stops. Starts after the recovery.
pub async fn run(cluster: Cluster, settings: Settings, env: Env) {
    load(cluster, settings, env).await.await;
}

/// Reads the known damage, which the first scan and the first metrics need. Returns the rest of [`run`].
#[doc(hidden)]
pub async fn load(cluster: Cluster, settings: Settings, env: Env) -> BoxFuture<'static, ()> {
    let passes = &cluster.verifier().passes;
    let file = passes.load(&cluster, &settings, &env).await;
    cluster.report_damage();
    Box::pin(async move {
        let _open = cluster.verifier().checks.open();
        let (searches, searched) = mpsc::channel(corrupt::SEARCHED_BLOCKS_MAX);
        // Each corrupt block is queued only once, so searches must not displace it.
        let (finds, found) = mpsc::channel(suspects::BLOCKS_MAX);
        let rate = pass::Throttle::new(settings.pins_per_second);
        tokio::join!(
            passes::run(&cluster, &settings, file, &rate),
            events::follow_blocks(&cluster, searches, finds),
            events::follow_reports(&cluster),
            corrupt::ask_members(&cluster, searched),
            corrupt::ask_members(&cluster, found),
            corrupt::follow(&cluster),
            failed_fetches::follow(&cluster, &rate),
            events::distribute(&cluster),
        );
    })
}
