//! Waits for the copies of an upload or of `ipfs pin add` after the pin is committed.
//!
//! A peer that confirms the end of the upload has a copy. Any other selected peer has one as soon as
//! its IPFS node has pinned the content, which may require a fetch from the first peer.

use std::{
    collections::BTreeSet,
    fmt,
    num::NonZeroU32,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use futures::{
    StreamExt,
    future::{BoxFuture, join_all},
    stream::FuturesUnordered,
};
use ipfs_cluster_ipfs::{IpfsError, PinProgress};
use ipfs_cluster_protocol::{
    api::{
        copies::{CopiesGoal, CopiesState, PinCopies},
        failure::PinFailure,
        tally::Tally,
    },
    id::{Cid, PeerId, Rev},
    pin::{Holders, Pin, PinPhase, PinSpec},
    placement::Obstacle,
    rpc::{PinAttempts, RpcRequest, RpcResponse},
    state::query,
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::{
    causes::LocalFault,
    cluster::{Cluster, ClusterError},
    monitor::StoreFault,
};

/// Maximum number of copies that an upload waits for.
pub(in crate::cluster) const AWAITED_COPIES_MAX: usize = 2;
/// Time without progress after which a peer does not count.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);
/// Time without progress after which Kubo gets the request of a running pin again.
const REPEAT_TIME: Duration = Duration::from_secs(3);
/// Maximum time that the first copy may wait in a queue that does not move.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(45);
/// Time in which a peer applies the pin. Until then, it may report the errors of an earlier pin.
const APPLY_TIME: Duration = Duration::from_secs(1);
/// First and last interval between two queries of a peer.
const QUERY_INTERVALS: (Duration, Duration) =
    (Duration::from_millis(5), Duration::from_millis(250));

/// Time in which the holders try again before an earlier failure of a pin counts.
const RETRY_TIME: Duration = Duration::from_secs(15);
/// Time in which a holder that does not respond counts as down, and another peer replaces it.
const REPLACEMENT_TIME: Duration = Duration::from_secs(60);
/// Interval between two reports about the progress of a pin.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Uploaded content that only one peer has stored. Displays as the warning for the client.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SingleCopy {
    /// Peer with the copy.
    pub peer: PeerId,
    /// CID of the pin. `None` if the client requested no pin.
    pub pin: Option<Cid>,
    fails_ipfs_command: bool,
}

impl SingleCopy {
    pub(super) fn without_pin(peer: PeerId) -> Self {
        Self {
            peer,
            pin: None,
            fails_ipfs_command: false,
        }
    }

    /// Returns the warning for a client of the IPFS API.
    ///
    /// # Errors
    /// Such clients show no warnings. With `pin_add_waits`, a pin below its minimum is therefore an error.
    #[doc(hidden)]
    pub fn ipfs_warning(&self) -> Result<String, ClusterError> {
        match self.fails_ipfs_command {
            true => Err(IpfsError::Rejected(self.to_string()).into()),
            false => Ok(self.to_string()),
        }
    }
}

impl fmt::Display for SingleCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "only one peer has stored the upload ({})", self.peer)?;
        match self.pin {
            Some(cid) => write!(
                f,
                "; keep the original until `ipfs-cluster-ctl verify {cid}` finds a second copy"
            ),
            None => Ok(()),
        }
    }
}

/// Returns whether all members store a pin. A tenant sees its own factors, also if the rules of another owner confine them.
fn is_everywhere(pin: &Pin) -> bool {
    pin.spec.holders() == Holders::Everywhere && pin.allocations.is_empty()
}

/// Returns whether a member has to store a pin.
pub(super) fn is_selected(pin: &Pin, peer: &PeerId) -> bool {
    is_everywhere(pin) || pin.allocations.contains(peer)
}

/// Returns whether a peer has a copy that it will keep. A pin that returns keeps its number, so a peer that has not seen
/// its last change may still be about to remove it.
fn confirms(attempts: &PinAttempts, rev: Rev) -> bool {
    attempts.phase == Some(PinPhase::Pinned) && attempts.as_of.is_none_or(|as_of| as_of >= rev)
}

impl Cluster {
    /// Returns the number of copies that an upload waits for.
    pub(super) async fn awaited_copies(&self, spec: &PinSpec) -> usize {
        let mut members = self.0.consensus.members().borrow().members.len();
        let rules = spec.placement().rules;
        if !rules.is_empty()
            && let Ok(candidates) = self.0.leader.candidates().await
        {
            let obstacles = candidates.obstacles(0, &rules);
            members = obstacles
                .filter(|(_, why)| *why != Some(Obstacle::Rule))
                .count();
        }
        (Tally::new(spec.holders(), members, []).maximum() as usize).clamp(1, AWAITED_COPIES_MAX)
    }

    /// Returns whether one copy is below the minimum of a pin, although two members stay.
    pub(super) async fn needs_second_copy(&self, spec: &PinSpec) -> Result<bool, ClusterError> {
        let mut staying = self.members().await?;
        staying.retain(|member| !member.is_draining());
        Ok(staying.len() >= 2 && Tally::new(spec.holders(), staying.len(), []).minimum() >= 2)
    }

    /// Returns whether the IPFS API acknowledges a pin only after [`Self::wait_until_stored`].
    #[doc(hidden)]
    #[must_use]
    pub fn pin_add_waits(&self) -> bool {
        self.0.ipfs_api.get().is_some_and(|api| api.pin_add_waits)
    }

    /// Returns the profile of uploads that name no options.
    #[doc(hidden)]
    #[must_use]
    pub fn cid_profile(&self) -> Option<ipfs_cluster_protocol::api::add::CidProfile> {
        self.0.ipfs_api.get()?.cid_profile
    }

    #[doc(hidden)]
    pub fn configure_ipfs_api(&self, api: &crate::config::IpfsApi) {
        self.0.ipfs_api.get_or_init(|| api.clone());
    }

    /// Waits until a pin is as durable as an acknowledged upload, and reports the progress meanwhile.
    /// Returns a warning if only one peer has stored the content, and that meets the minimum.
    ///
    /// # Errors
    /// Fails if the pin ends, or if the holders that it needs have tried in vain.
    #[doc(hidden)]
    pub fn wait_until_stored<'a>(
        &'a self,
        cid: Cid,
        on_progress: &'a (dyn Fn(PinProgress) + Sync),
    ) -> BoxFuture<'a, Result<Option<String>, ClusterError>> {
        Box::pin(async move {
            let next = format!("the peers keep trying until you run `ipfs pin rm {cid}`");
            // This peer may not have applied the pin yet.
            self.wait_for_latest_writes().await?;
            self.wait_for_fetch(cid, on_progress, &next).await
        })
    }

    /// Like [`Self::wait_until_stored`], for the new pin of an update. Its client sees no progress, so the wait
    /// already fails when the holders stall, as that of an upload does.
    #[doc(hidden)]
    pub fn wait_until_updated(
        &self,
        cid: Cid,
    ) -> BoxFuture<'_, Result<Option<String>, ClusterError>> {
        Box::pin(async move {
            let next = format!(
                "the old content stays, and the update continues; {}",
                self.end_of_update(cid).await?
            );
            self.wait_for_latest_writes().await?;
            let pin = self.current_pin(cid).await?;
            let check = CopyCheck::new(self);
            // Kubo reports no progress of an update, and shards have their own holders.
            let is_silent = |peer: &PeerId| self.0.monitor.report_of(peer).has_kubo;
            let holders = check.selected_peers(&pin).await?;
            let has_progress = !holders.is_empty() && !holders.iter().any(is_silent);
            if has_progress && check.wait(&pin, &[], 1).await.is_err() {
                let text = format!("no peer has stored {cid} yet; {next}");
                return Err(IpfsError::Rejected(text).into());
            }
            self.wait_for_fetch(cid, &|_| (), &next).await
        })
    }

    /// Like [`Self::wait_until_stored`], with the next step after a failure.
    pub(super) fn wait_for_fetch<'a>(
        &'a self,
        cid: Cid,
        on_progress: &'a (dyn Fn(PinProgress) + Sync),
        next: &'a str,
    ) -> BoxFuture<'a, Result<Option<String>, ClusterError>> {
        Box::pin(async move {
            let (check, started_at) = (CopyCheck::new(self), Instant::now());
            let not_stored = |text| ClusterError::Ipfs(IpfsError::Rejected(text));
            let (first, mut lacking_since) = (CopiesGoal::Count(NonZeroU32::MIN), None);
            loop {
                let next_report = Instant::now() + PROGRESS_INTERVAL;
                let found = self.wait_for_copies(cid, first, next_report).await?;
                let pin = self.read_state(move |state| query::pin_by_cid(state, &cid));
                let Some(pin) = pin.await?.filter(|_| found.state != CopiesState::NotPinned) else {
                    return Err(not_stored(format!(
                        "{cid} was unpinned before it was stored"
                    )));
                };
                match found.state {
                    // The parts of sharded content are uploads.
                    CopiesState::Enough if pin.spec.holders() == Holders::NoPeer => {
                        return Ok(None);
                    }
                    CopiesState::Enough => {
                        let found = check.wait_for_further_copy(&pin).await?;
                        let single = format!(
                            "only one peer has stored {cid}; keep the source until `ipfs-cluster-ctl verify {cid}` finds a second copy"
                        );
                        match found.copies {
                            0 => {}
                            copies if copies >= found.required => return Ok(None),
                            _ if !self.needs_second_copy(&pin.spec).await? => {
                                return Ok(Some(single));
                            }
                            _ if check.expects_second_copy(&pin, &mut lacking_since).await? => {
                                on_progress(check.progress(&pin).await?)
                            }
                            _ => return Err(not_stored(single)),
                        }
                    }
                    CopiesState::Missing if started_at.elapsed() >= RETRY_TIME => {
                        return Err(not_stored(format!(
                            "no peer has stored {cid}: {}; {next}",
                            found.error
                        )));
                    }
                    _ => on_progress(check.progress(&pin).await?),
                }
                sleep_until(next_report).await;
            }
        })
    }
}

/// Check of the pins of one upload.
pub(super) struct CopyCheck<'a> {
    cluster: &'a Cluster,
    /// Peers that failed to pin. Later pins wait for them only if there is no other copy.
    failed: Mutex<BTreeSet<PeerId>>,
    /// Peers that do not count.
    pub(super) ignored: BTreeSet<PeerId>,
    /// Maximum time for a further copy, even if it makes progress.
    pub(super) further_timeout: Option<Duration>,
}

impl<'a> CopyCheck<'a> {
    pub(super) fn new(cluster: &'a Cluster) -> Self {
        Self {
            cluster,
            failed: Mutex::default(),
            ignored: BTreeSet::new(),
            further_timeout: None,
        }
    }

    /// Waits until this number of selected peers have the content of a pin, or until the others make
    /// no progress. The `intact` peers are known to have the blocks.
    ///
    /// # Errors
    /// Returns [`ClusterError::Unknown`] if no selected peer confirms a copy.
    pub(super) async fn wait(
        &self,
        pin: &Pin,
        intact: &[PeerId],
        copies: usize,
    ) -> Result<Option<SingleCopy>, ClusterError> {
        let mut holders = self.holders(pin, intact, copies, &|_| true).await?;
        if holders.len() >= copies {
            return Ok(None);
        }
        let cid = pin.spec.cid;
        let Some(peer) = holders.pop() else {
            if let Some((fault, error)) = self.local_fault(pin) {
                let step = fault.step("the selected peers");
                let text = format!(
                    "upload is incomplete: no peer has pinned {cid}: {error}; {step}, and upload again"
                );
                return Err(ClusterError::Unknown(text));
            }
            return Err(ClusterError::Unknown(format!(
                "upload is incomplete: no selected peer confirms the blocks of {cid}, for example \
                 after a restart or a garbage collection, or if the upload links to blocks that no \
                 peer has or that exceed a quota; remove such a cause, or one that `overview` \
                 names, and upload the whole content again"
            )));
        };
        tracing::warn!(%cid, %peer, "acknowledged upload with one copy");
        let cluster = self.cluster;
        Ok(Some(SingleCopy {
            peer,
            pin: Some(cid),
            fails_ipfs_command: cluster.pin_add_waits()
                && cluster.needs_second_copy(&pin.spec).await?,
        }))
    }

    /// Returns the error of a peer that fails to write the pin, or to send it to Kubo.
    fn local_fault(&self, pin: &Pin) -> Option<(LocalFault, String)> {
        let members = self.cluster.member_watch();
        let members = Vec::from_iter(members.borrow().members.keys().cloned());
        self.cluster.status_tables().read(|tables| {
            let holders = members.iter().filter(|peer| pin.is_held_by(peer));
            let attempts = holders.filter_map(|peer| tables.last_status(peer, pin.seq)?.1);
            let mut errors = attempts.map(|attempt| &attempt.error);
            errors
                .find_map(|error| Some((LocalFault::of(&PinFailure::parse(error))?, error.clone())))
        })
    }

    /// Returns the peers with a copy after [`Self::wait`], one for each store. For a peer that is not awaited, it waits only until there is one.
    pub(super) async fn holders(
        &self,
        pin: &Pin,
        intact: &[PeerId],
        copies: usize,
        is_awaited: &(dyn Fn(&PeerId) -> bool + Sync),
    ) -> Result<Vec<PeerId>, ClusterError> {
        let (monitor, mut holders) = (self.cluster.monitor(), Vec::new());
        let add = |holders: &mut Vec<PeerId>, peer: PeerId| {
            if holders
                .iter()
                .all(|other| monitor.has_other_store(other, &peer))
            {
                holders.push(peer);
            }
        };
        for peer in intact.iter().filter(|peer| is_selected(pin, peer)) {
            add(&mut holders, peer.clone());
        }
        if holders.len() >= copies {
            return Ok(holders);
        }
        let mut others = self.selected_peers(pin).await?;
        others.retain(|peer| !holders.contains(peer) && !self.ignored.contains(peer));
        let has_copy = &AtomicBool::new(!holders.is_empty());
        let mut awaited = others.iter().filter(|peer| is_awaited(peer)).count();
        let mut pending = FuturesUnordered::new();
        for peer in others {
            pending.push(async move {
                (
                    is_awaited(&peer),
                    self.wait_for_peer(pin, peer, has_copy).await,
                )
            });
        }
        while holders.len() < copies && (awaited > 0 || holders.is_empty()) {
            let next = match self.further_timeout.filter(|_| !holders.is_empty()) {
                Some(limit) => timeout(limit, pending.next()).await.ok().flatten(),
                None => pending.next().await,
            };
            let Some((was_awaited, holder)) = next else {
                break;
            };
            awaited -= usize::from(was_awaited);
            if let Some(holder) = holder {
                add(&mut holders, holder);
            }
            has_copy.store(!holders.is_empty(), Ordering::Relaxed);
        }
        Ok(holders)
    }

    async fn selected_peers(&self, pin: &Pin) -> Result<Vec<PeerId>, ClusterError> {
        match is_everywhere(pin) {
            true => self.cluster.available_members().await,
            false => Ok(pin.allocations.clone()),
        }
    }

    /// Waits as an upload does, and then counts the copies. A holder may reply for an earlier mode of the pin.
    async fn wait_for_further_copy(&self, pin: &Pin) -> Result<PinCopies, ClusterError> {
        let copies = self.cluster.awaited_copies(&pin.spec).await;
        let patience = match self.wait(pin, &[], copies).await {
            Ok(None) => STALL_TIMEOUT,
            _ => Duration::ZERO,
        };
        let goal = CopiesGoal::Count(NonZeroU32::new(copies as u32).unwrap_or(NonZeroU32::MIN));
        self.cluster
            .wait_for_copies(pin.spec.cid, goal, Instant::now() + patience)
            .await
    }

    /// Returns the attempts of the holders that respond, and whose copies count.
    async fn all_attempts(&self, pin: &Pin) -> Result<Vec<PinAttempts>, ClusterError> {
        let mut peers = self.selected_peers(pin).await?;
        peers.retain(|peer| self.cluster.monitor().uncounted_store(peer).is_none());
        let attempts = join_all(peers.iter().map(|peer| self.attempts(pin, peer))).await;
        Ok(attempts.into_iter().flatten().collect())
    }

    /// Returns whether a pin with one copy may still get another one. Replaces a holder that is down.
    async fn expects_second_copy(
        &self,
        pin: &Pin,
        lacking_since: &mut Option<Instant>,
    ) -> Result<bool, ClusterError> {
        let attempts = self.all_attempts(pin).await?;
        let works =
            |own: &&PinAttempts| own.failed == 0 && own.error.is_empty() && own.phase.is_some();
        if attempts.iter().filter(works).count() >= 2 {
            *lacking_since = None;
            return Ok(true);
        }
        let waited = lacking_since.get_or_insert_with(Instant::now).elapsed();
        if attempts.len() >= pin.allocations.len() {
            return Ok(waited < RETRY_TIME);
        }
        let Some(leader) = self.cluster.0.consensus.leader().borrow().clone() else {
            return Ok(waited < REPLACEMENT_TIME);
        };
        let replaced = self
            .cluster
            .call(&leader, RpcRequest::ReplaceHolders(pin.seq));
        let has_no_peer = matches!(replaced.await, Ok(RpcResponse::Bool(false)));
        Ok(waited < REPLACEMENT_TIME && !has_no_peer)
    }

    /// Returns the progress of the fastest holder.
    async fn progress(&self, pin: &Pin) -> Result<PinProgress, ClusterError> {
        Ok(self
            .all_attempts(pin)
            .await?
            .into_iter()
            .map(|PinAttempts { blocks, bytes, .. }| PinProgress { blocks, bytes })
            .max_by_key(|progress| progress.blocks)
            .unwrap_or_default())
    }

    /// Returns the peer after it has pinned the content. If another peer has a copy, the first error
    /// ends the wait.
    async fn wait_for_peer(
        &self,
        pin: &Pin,
        peer: PeerId,
        has_copy: &AtomicBool,
    ) -> Option<PeerId> {
        let (mut blocks, mut pins_ahead, mut last_progress) = (0, None, Instant::now());
        let mut interval = QUERY_INTERVALS.0;
        let mut repeat_at = Some(last_progress + REPEAT_TIME);
        loop {
            // The status of a peer outlasts its IPFS node.
            let monitor = self.cluster.monitor();
            let is_usable = match monitor.uncounted_store(&peer) {
                Some(StoreFault::Shared(_)) => monitor
                    .last_ping(&peer)
                    .is_some_and(|ping| ping.ipfs_error.is_none()),
                fault => fault.is_none(),
            };
            let attempts = self.attempts(pin, &peer).await.filter(|_| is_usable);
            let is_needed = !has_copy.load(Ordering::Relaxed);
            if let Some(attempts) = &attempts {
                // An attempt hashes the stored blocks before it fetches, and reports no blocks then.
                let is_hashing = attempts.running_ms.is_some()
                    && attempts.failed == 0
                    && attempts.phase != Some(PinPhase::Pinning);
                let has_advanced =
                    is_needed && attempts.failed == 0 && attempts.pins_ahead < pins_ahead;
                if is_hashing || has_advanced || attempts.blocks > blocks {
                    last_progress = Instant::now();
                }
                if attempts.blocks > blocks || attempts.running_ms.is_none() {
                    repeat_at = repeat_at.map(|_| Instant::now() + REPEAT_TIME);
                }
                (blocks, pins_ahead) = (blocks.max(attempts.blocks), attempts.pins_ahead);
            }
            let limit = match attempts {
                Some(attempts) if confirms(&attempts, pin.rev) => return Some(peer),
                _ if !is_needed && self.failed.lock().contains(&peer) => Duration::ZERO,
                Some(attempts) if is_needed && attempts.pins_ahead.is_some() => QUEUE_TIMEOUT,
                Some(attempts) if !is_needed && attempts.retry_in_ms.is_some() => APPLY_TIME,
                None if !is_needed => Duration::ZERO,
                _ => STALL_TIMEOUT,
            };
            if last_progress.elapsed() >= limit {
                self.failed.lock().insert(peer);
                return None;
            }
            // The pin may be older than the upload, and still search for its blocks.
            if repeat_at.is_some_and(|at| at <= Instant::now())
                && self.cluster.0.monitor.report_of(&peer).has_kubo
            {
                let request = RpcRequest::Recover { cid: pin.spec.cid };
                match timeout(REPEAT_TIME, self.cluster.call(&peer, request)).await {
                    Ok(Ok(_)) => (repeat_at, blocks) = (None, 0),
                    _ => repeat_at = Some(Instant::now() + REPEAT_TIME),
                }
            }
            sleep(interval).await;
            interval = QUERY_INTERVALS.1.min(interval * 5 / 4);
        }
    }

    /// Returns the progress of a peer with a pin, or `None` if the peer does not respond.
    async fn attempts(&self, pin: &Pin, peer: &PeerId) -> Option<PinAttempts> {
        let inner = &self.cluster.0;
        let request = RpcRequest::PinAttempts { seq: pin.seq };
        let call = self.cluster.call(peer, request);
        let response = if *peer == inner.local_peer {
            call.await
        } else if inner.silent_peers.current(&inner.net).contains(peer) {
            return None;
        } else {
            let watched = inner.silent_peers.watch(&inner.net, peer, 0, call);
            watched.await.ok()?
        };
        match response {
            Ok(RpcResponse::PinAttempts(attempts)) => Some(*attempts),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_from_before_last_change_does_not_count() {
        let pinned = |as_of| PinAttempts {
            phase: Some(PinPhase::Pinned),
            as_of,
            ..PinAttempts::default()
        };
        let counts =
            [Some(Rev(6)), Some(Rev(7)), None].map(|as_of| confirms(&pinned(as_of), Rev(7)));
        assert_eq!(counts, [false, true, true]);
    }
}
