//! Hashes single copies: before the leader releases another copy, for `recover CID`, and if a block may be missing.
//!
//! A large copy takes longer than its callers wait. The check continues in the background, and
//! records its result in the ledger.

use std::{collections::BTreeMap, time::Duration};

use ipfs_cluster_ipfs::{
    IpfsError,
    integrity::{BlockState, Repair},
};
use ipfs_cluster_protocol::{
    id::{Cid, PeerId, PinSeq, Rev},
    pin::{Pin, PinPhase},
    rpc::{Confirmation, RpcRequest, RpcResponse},
    state::query::{self, StoredPin},
    time::millis,
};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, timeout, timeout_at},
};

use crate::{
    cluster::{Cluster, ClusterError, rpc::call_error},
    monitor::StoreFault,
};

/// Maximum number of concurrent checks.
const CHECKS_MAX: usize = 32;
/// Clients leave some checks to the repair.
const CLIENT_CHECKS_MAX: usize = CHECKS_MAX * 3 / 4;
/// Time after the start of a check for which its callers wait. The leader waits longer.
const RESULT_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout of the search for blocks that were lost after the hash.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Time after its start for which a failed check is not repeated.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// Maximum number of remembered failed checks.
const FAILED_CHECKS_MAX: usize = 1024;

/// Result of a check: the damage, if there is any.
pub(super) type Found = Result<Option<String>, IpfsError>;

#[derive(Debug)]
struct Check {
    started_at: Instant,
    /// Whether a missing block has started the check.
    lacks_block: bool,
    result: watch::Receiver<Option<Found>>,
    _task: JoinSet<()>,
}

impl Check {
    fn is_running(&self) -> bool {
        // The sender ends with its task.
        self.result.has_changed().is_ok() && self.result.borrow().is_none()
    }

    /// Returns whether the node has recently refused to read the copy.
    fn has_failed(&self) -> bool {
        let is_refused = matches!(*self.result.borrow(), Some(Err(IpfsError::Rejected(_))));
        is_refused && self.started_at.elapsed() < RETRY_DELAY
    }
}

/// Checks in flight, and failed ones. `None` before the start and after the stop of the verification.
#[derive(Debug, Default)]
pub(super) struct RunningChecks(Mutex<Option<BTreeMap<PinSeq, Check>>>);

/// Ends all checks when it is dropped, because they keep the IPFS node alive.
pub(super) struct OpenChecks<'a>(&'a RunningChecks);

impl Drop for OpenChecks<'_> {
    fn drop(&mut self) {
        let checks = self.0.0.lock().take();
        drop(checks);
    }
}

impl RunningChecks {
    pub(super) fn open(&self) -> OpenChecks<'_> {
        *self.0.lock() = Some(BTreeMap::new());
        OpenChecks(self)
    }
}

impl Cluster {
    /// Asks a member to confirm its copy of a pin, as of the change `rev`.
    pub(crate) async fn ask_for_copy(&self, peer: &PeerId, seq: PinSeq, rev: Rev) -> Confirmation {
        self.ask_for_recent_copy(peer, seq, rev, None).await
    }

    /// Like [`Self::ask_for_copy`], with another maximum age of the hash than one hour.
    pub(crate) async fn ask_for_recent_copy(
        &self,
        peer: &PeerId,
        seq: PinSeq,
        rev: Rev,
        age: Option<Duration>,
    ) -> Confirmation {
        if let Some(fault) = self.monitor().uncounted_store(peer)
            && fault != StoreFault::Unreachable
        {
            return Confirmation::Unknown(fault.describe());
        }
        let request = match age.map(millis) {
            Some(age_ms) => RpcRequest::HashCopy { seq, rev, age_ms },
            None => RpcRequest::HasPin { seq, rev },
        };
        match self.call(peer, request).await {
            Ok(RpcResponse::Confirmation(confirmation)) => confirmation,
            Ok(RpcResponse::Bool(true)) => Confirmation::Hashed,
            Ok(RpcResponse::Bool(false)) => Confirmation::Absent,
            failed => Confirmation::Unknown(call_error(failed)),
        }
    }

    /// Responds to [`Self::ask_for_recent_copy`].
    pub(crate) async fn confirm_copy(
        &self,
        seq: PinSeq,
        rev: Rev,
        age: Option<Duration>,
    ) -> Result<Confirmation, ClusterError> {
        let since = age.and_then(|age| Instant::now().checked_sub(age));
        let checks_max = since.map_or(CHECKS_MAX, |_| CLIENT_CHECKS_MAX);
        let stored = self.read_state(move |state| query::stored(state, seq));
        let pin = stored.await?.and_then(StoredPin::live);
        let Some(pin) = pin.filter(|pin| pin.rev >= rev) else {
            return Ok(Confirmation::Absent);
        };
        let cid = pin.spec.cid;
        if !self.ipfs().has_copy(cid, pin.spec.mode).await? {
            if self.own_phase(seq) == Some(PinPhase::Pinned) {
                // The tracker does not know the loss yet.
                self.tracker().recover(cid).await;
            }
            return match self.ipfs().stored_blocks().read(&[cid]).await?[..] {
                [BlockState::Missing] => Ok(Confirmation::Absent),
                _ => Ok(Confirmation::Unknown(format!(
                    "{cid} has blocks, but no pin"
                ))),
            };
        }
        let ledger = self.ledger();
        let found = if ledger.is_damaged(seq) {
            Ok(Some("its repair has not ended".to_owned()))
        } else if ledger.is_hashed(seq, since) {
            self.lost_since_hash(cid).await
        } else if let Some(found) = self.check_copy(pin, since, checks_max).await {
            found
        } else {
            return Ok(Confirmation::Reading);
        };
        match found {
            // A change of the pin or new damage has outdated the hash meanwhile.
            Ok(None) if !ledger.is_hashed(seq, None) && !ledger.is_hashed(seq, since) => {
                Ok(Confirmation::Reading)
            }
            Ok(None) => Ok(Confirmation::Hashed),
            Ok(Some(damage)) => Ok(Confirmation::Unknown(format!(
                "pin {cid} is incomplete: {damage}"
            ))),
            Err(IpfsError::NotPinned) => Ok(Confirmation::Absent),
            Err(e) => Err(e.into()),
        }
    }

    /// Retries a failed pin of this peer, and hashes the copy that its IPFS node has. Returns whether the pin is retried.
    ///
    /// # Errors
    /// Returns an error if the state of the copy is still unknown.
    pub(crate) async fn recover_copy(&self, cid: Cid) -> Result<bool, ClusterError> {
        let pin = self.read_state(move |state| query::pin_by_cid(state, &cid));
        let pin = pin.await?;
        let phase = pin.as_ref().and_then(|pin| self.own_phase(pin.seq));
        let is_shown = phase == Some(PinPhase::Pinned);
        let is_retried = !is_shown && self.tracker().recover(cid).await;
        // After a start or an outage of the node, the tracker takes its pin for a copy without a read.
        let may_get_shown = |pin: &Pin| {
            pin.is_held_by(self.net().local_peer()) && phase != Some(PinPhase::UnexpectedlyUnpinned)
        };
        if let Some(pin) = pin.filter(|pin| is_shown || may_get_shown(pin)) {
            let unknown = || {
                IpfsError::Rejected(format!(
                    "the check of {cid} has not ended; `ipfs-cluster-ctl verify CID` waits"
                ))
            };
            match self
                .check_copy(pin, None, CLIENT_CHECKS_MAX)
                .await
                .ok_or_else(unknown)?
            {
                Ok(Some(_)) => return Ok(true),
                Ok(None) | Err(IpfsError::NotPinned) => {}
                Err(e) => return Err(e.into()),
            }
        }
        Ok(is_retried || is_shown && self.tracker().recover(cid).await)
    }

    /// Reports a copy with the status "pinned" whose root the IPFS node lacks. For another missing block, which may
    /// belong to the copy, starts to check it.
    pub(crate) async fn check_copy_without(&self, pin: Pin, block: Cid) {
        let (ipfs, cid) = (self.ipfs(), pin.spec.cid);
        let is_shown = || self.own_phase(pin.seq) == Some(PinPhase::Pinned);
        if !(is_shown() && ipfs.lacks_block(block).await && is_shown()) {
            return;
        }
        if ipfs.pin_mode(cid).await == Ok(None) {
            self.tracker().recover(cid).await;
        } else if block == cid {
            let ledger = self.ledger();
            let hashing = ledger.hashing(&**ipfs, pin.seq, &pin.spec, Repair::Never);
            hashing.report_lost_root();
        } else {
            self.start_check(pin, CLIENT_CHECKS_MAX, true);
        }
    }

    /// Hashes a copy that another member fails to fetch, and waits for the end. Returns `None` if the check gets or keeps no place.
    pub(super) async fn examine_for_fetch(&self, pin: Pin) -> Option<Found> {
        let (seq, cid) = (pin.seq, pin.spec.cid);
        let (_, mut result) = self.start_check(pin, CLIENT_CHECKS_MAX, false)?;
        self.ledger().set_examined(seq);
        let ended = result.wait_for(Option::is_some);
        let found = ended.await.ok()?.clone()?;
        if found == Err(IpfsError::NotPinned) {
            self.tracker().recover(cid).await;
        }
        Some(found)
    }

    /// Returns the phase of a pin on this peer.
    pub(crate) fn own_phase(&self, seq: PinSeq) -> Option<PinPhase> {
        let tables = self.status_tables();
        tables.read_own(|own| own.phases().get(seq).map(|(phase, _)| phase))
    }

    /// Looks up the blocks of a hashed copy. If there are too many, only the hash counts.
    async fn lost_since_hash(&self, cid: Cid) -> Found {
        let lookup = timeout(LOOKUP_TIMEOUT, self.ipfs().missing_content(cid));
        let missing = lookup.await.unwrap_or(Ok(None))?;
        if missing.is_some() {
            // The tracker fetches the missing blocks.
            self.tracker().recover(cid).await;
        }
        Ok(missing)
    }

    /// Hashes a copy, or joins its running check. Returns `None` if no read that started after `since`
    /// ends in time.
    async fn check_copy(
        &self,
        pin: Pin,
        since: Option<Instant>,
        checks_max: usize,
    ) -> Option<Found> {
        let (started_at, mut result) = self.start_check(pin, checks_max, false)?;
        let ended = timeout_at(
            started_at + RESULT_TIMEOUT,
            result.wait_for(Option::is_some),
        );
        let found = ended.await.ok()?.ok()?.clone()?;
        (found != Ok(None) || Some(started_at) >= since).then_some(found)
    }

    fn start_check(
        &self,
        pin: Pin,
        checks_max: usize,
        lacks_block: bool,
    ) -> Option<(Instant, watch::Receiver<Option<Found>>)> {
        let mut checks = self.verifier().checks.0.lock();
        let checks = checks.as_mut()?;
        let keeps_failed = checks.len() < FAILED_CHECKS_MAX;
        checks.retain(|_, check| check.is_running() || (keeps_failed && check.has_failed()));
        let running = checks.values().filter(|check| check.is_running()).count();
        let has_place = running < checks_max || checks.get(&pin.seq).is_some_and(Check::is_running);
        // Another check may have passed the block before its loss.
        if lacks_block && !checks.get(&pin.seq).is_some_and(|check| check.lacks_block) {
            checks.remove(&pin.seq);
            self.ledger().forget_hash(pin.seq);
        }
        if !has_place && !checks.contains_key(&pin.seq) {
            return None;
        }
        let check = checks.entry(pin.seq).or_insert_with(|| {
            let (sender, result) = watch::channel(None);
            let (cluster, mut task) = (self.clone(), JoinSet::new());
            task.spawn(async move {
                sender.send_replace(Some(cluster.hash_copy(&pin).await));
            });
            Check {
                started_at: Instant::now(),
                lacks_block,
                result,
                _task: task,
            }
        });
        Some((check.started_at, check.result.clone()))
    }

    async fn hash_copy(&self, pin: &Pin) -> Found {
        // The missing blocks of an unfinished fetch are not damage.
        if self.own_phase(pin.seq) != Some(PinPhase::Pinned)
            && !self.ipfs().has_copy(pin.spec.cid, pin.spec.mode).await?
        {
            return Err(IpfsError::NotPinned);
        }
        let (ledger, started_at, seq) = (self.ledger(), Instant::now(), pin.seq);
        ledger.start_hashing(seq);
        let mut hashing = ledger.hashing(&**self.ipfs(), pin.seq, &pin.spec, Repair::Never);
        hashing.walk.yields = true;
        hashing.is_known |= self.own_phase(pin.seq) == Some(PinPhase::UnexpectedlyUnpinned);
        let report = hashing.run().await.inspect_err(|error| {
            if matches!(error, IpfsError::Rejected(_)) {
                let hint =
                    "the cluster keeps the other copies of the pin until this one is readable";
                tracing::warn!(cid = %pin.spec.cid, %error, hint, "failed to hash copy");
            }
        })?;
        // The pin can have changed before the start, and the hash of a direct pin covers only the root.
        let stored = self
            .read_state(move |state| query::stored(state, seq))
            .await;
        let present = stored.ok().flatten().and_then(StoredPin::live);
        if report.lost == 0 && present.is_some_and(|it| it.spec.mode == pin.spec.mode) {
            ledger.set_hashed(seq, started_at.elapsed());
        }
        Ok(report.damage)
    }
}
