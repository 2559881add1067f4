//! Hashes single copies, before the leader releases another copy and for `recover CID`.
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
};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, timeout, timeout_at},
};

use crate::cluster::{Cluster, ClusterError, rpc::call_error};

/// Maximum number of concurrent checks.
const CHECKS_MAX: usize = 32;
/// Time after the start of a check for which its callers wait. The leader waits longer.
const RESULT_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout of the search for blocks that were lost after the hash.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Time after its start for which a failed check is not repeated.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// Maximum number of remembered failed checks.
const FAILED_CHECKS_MAX: usize = 1024;

/// Result of a check: the damage, if there is any.
type Found = Result<Option<String>, IpfsError>;

#[derive(Debug)]
struct Check {
    started_at: Instant,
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
        match self.call(peer, RpcRequest::HasPin { seq, rev }).await {
            Ok(RpcResponse::Bool(true)) => Confirmation::Hashed,
            Ok(RpcResponse::Bool(false)) => Confirmation::Absent,
            failed => Confirmation::Unknown(call_error(failed)),
        }
    }

    /// Returns whether the IPFS node of this peer holds a whole copy of a pin, if the local state
    /// contains its change at `rev`. All blocks have then matched their hashes within the last hour.
    ///
    /// # Errors
    /// Returns an error if the copy is damaged, partial or not hashed yet. The copy then does not count, but
    /// its blocks may be the last ones.
    pub(crate) async fn confirm_copy(&self, seq: PinSeq, rev: Rev) -> Result<bool, ClusterError> {
        let stored = self.read_state(move |state| query::stored(state, seq));
        let pin = stored.await?.and_then(StoredPin::live);
        let Some(pin) = pin.filter(|pin| pin.rev >= rev) else {
            return Ok(false);
        };
        let cid = pin.spec.cid;
        let mode = self.ipfs().pin_mode(cid).await?;
        if !mode.is_some_and(|mode| mode.covers(pin.spec.mode)) {
            return match self.ipfs().stored_blocks().read(&[cid]).await?[..] {
                [BlockState::Missing] => Ok(false),
                _ => Err(IpfsError::Rejected(format!("{cid} has blocks, but no pin")).into()),
            };
        }
        let found = if self.ledger().is_damaged(seq) {
            Ok(Some("its repair has not ended".to_owned()))
        } else if self.ledger().is_hashed(seq) {
            self.lost_since_hash(cid).await
        } else {
            self.check_copy(pin).await
        };
        match found {
            Ok(None) => Ok(true),
            Ok(Some(damage)) => {
                Err(IpfsError::Rejected(format!("pin {cid} is incomplete: {damage}")).into())
            }
            Err(IpfsError::NotPinned) => Ok(false),
            Err(e) => Err(e.into()),
        }
    }

    /// Retries a failed pin of this peer, or hashes its copy. Returns whether the pin is retried.
    ///
    /// # Errors
    /// Returns an error if the state of the copy is still unknown.
    pub(crate) async fn recover_copy(&self, cid: Cid) -> Result<bool, ClusterError> {
        let pin = self.read_state(move |state| query::pin_by_cid(state, &cid));
        let is_pinned = |pin: &Pin| self.own_phase(pin.seq) == Some(PinPhase::Pinned);
        if let Some(pin) = pin.await?.filter(is_pinned) {
            match self.check_copy(pin).await {
                Ok(Some(_)) => return Ok(true),
                Ok(None) | Err(IpfsError::NotPinned) => {}
                Err(e) => return Err(e.into()),
            }
        }
        Ok(self.tracker().recover(cid).await)
    }

    /// Returns the phase of a pin on this peer.
    pub(super) fn own_phase(&self, seq: PinSeq) -> Option<PinPhase> {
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

    /// Hashes a copy, or joins its running check.
    async fn check_copy(&self, pin: Pin) -> Found {
        let cid = pin.spec.cid;
        let unknown = |cause| IpfsError::Rejected(format!("pin {cid} is not hashed yet: {cause}"));
        let (started_at, mut result) = self.start_check(pin).map_err(unknown)?;
        let ended = result.wait_for(Option::is_some);
        match timeout_at(started_at + RESULT_TIMEOUT, ended).await {
            Ok(Ok(found)) => found.clone().unwrap_or(Err(unknown("the check failed"))),
            Ok(Err(_)) => Err(unknown("the peer stops")),
            Err(_) => Err(unknown(
                "the peer still reads it; `ipfs-cluster-ctl verify CID` waits",
            )),
        }
    }

    fn start_check(
        &self,
        pin: Pin,
    ) -> Result<(Instant, watch::Receiver<Option<Found>>), &'static str> {
        let mut checks = self.verifier().checks.0.lock();
        let checks = checks.as_mut().ok_or("the peer is not ready")?;
        let keeps_failed = checks.len() < FAILED_CHECKS_MAX;
        checks.retain(|_, check| check.is_running() || (keeps_failed && check.has_failed()));
        let running = checks.values().filter(|check| check.is_running()).count();
        if running >= CHECKS_MAX && !checks.contains_key(&pin.seq) {
            return Err("the peer reads other copies");
        }
        let check = checks.entry(pin.seq).or_insert_with(|| {
            let (sender, result) = watch::channel(None);
            let (cluster, mut task) = (self.clone(), JoinSet::new());
            task.spawn(async move {
                sender.send_replace(Some(cluster.hash_copy(&pin).await));
            });
            Check {
                started_at: Instant::now(),
                result,
                _task: task,
            }
        });
        Ok((check.started_at, check.result.clone()))
    }

    async fn hash_copy(&self, pin: &Pin) -> Found {
        let (ledger, started_at) = (self.ledger(), Instant::now());
        ledger.start_hashing(pin.seq);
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
        if report.lost == 0 {
            ledger.set_hashed(pin.seq, started_at.elapsed());
        }
        Ok(report.damage)
    }
}
