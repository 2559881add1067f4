//! Decides writes while this peer leads.
//!
//! The leader resolves everything uncertain before it proposes a command: placement, time, and the
//! availability of peers. The state machine checks the decision again.
//!
//! A cluster that an older version formed has a lower feature level. [`feature_level`] raises the
//! level when every member supports it, or a client does with its first use of a newer feature.

pub(crate) mod damage_watch;
pub(super) mod decision;
pub mod expiry;
pub mod feature_level;
mod forecast;
mod holders;
mod intents;
pub(crate) mod last_copies;
mod maintenance;
pub(super) mod pin_writes;
mod placement;
mod removal;
pub mod shards;
mod tokens;
pub mod updates;

use std::sync::{Arc, OnceLock, Weak, atomic::AtomicU32};

use ipfs_cluster_consensus::{Committed, Consensus};
use ipfs_cluster_ipfs::SharedIpfs;
use ipfs_cluster_protocol::{
    api::hint::Reason,
    claim::ClaimCommand,
    command::{Command, LEVEL_TRASH, Session},
    id::LogIndex,
    limited_token::LimitedToken,
    name::Name,
    pin::PinType,
    records::RecordChange,
    rpc::{ClaimRequest, TenantWrite, WriteError, WriteRequest, Written},
    state::{StateRead, StoreError, query},
    trash::{Removal, Remover},
};
use ipfs_cluster_runtime::{
    client_load::ClientLoad,
    net::Net,
    stage::{StageTimer, StageTotals},
};
use parking_lot::Mutex;
use tokio::time::Instant;

use self::intents::intent_level;
use super::ClusterSettings;
use crate::{
    monitor::{CLOCK_OFFSET_MAX_MS, Monitor},
    status::StatusTables,
};

/// Result of a request that the state already fulfills. Only a state after [`Leader::read_barrier`] shows that.
const NOTHING_TO_WRITE: Written = Written {
    index: LogIndex(0),
    pin: None,
};

/// Decides writes and proposes commands. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Leader(Arc<Inner>, Effect);

/// Effect of the selections of a [`Leader`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    ReservesSpace,
    None,
}

#[derive(Debug)]
struct Inner {
    consensus: Consensus,
    monitor: Monitor,
    ipfs: SharedIpfs,
    settings: Arc<ClusterSettings>,
    net: Net,
    tables: StatusTables,
    reservations: placement::Reservations,
    candidate_cache: Mutex<placement::CandidateCache>,
    placement_time: StageTimer,
    /// Feature level of the cluster at the last check. The level never decreases.
    feature_level: AtomicU32,
    /// Held while the leader raises the feature level, so that concurrent writes do it only once.
    level_change: tokio::sync::Mutex<()>,
    /// Held exclusively from the last check of a member to its removal. See [`Leader::hold_members`].
    removal: tokio::sync::RwLock<()>,
    /// Start of the last removal of a member by this leader.
    removed_at: Mutex<Option<Instant>>,
    /// Held during the creation of a token, and exclusively if that revokes expired ones.
    token_creation: tokio::sync::RwLock<()>,
    /// Requests for pins.
    client_load: ClientLoad,
    /// Owner of the leader, which responds to the queries for this peer.
    cluster: OnceLock<Weak<super::Inner>>,
}

impl Leader {
    pub fn new(
        consensus: Consensus,
        monitor: Monitor,
        ipfs: SharedIpfs,
        settings: Arc<ClusterSettings>,
        net: Net,
        tables: StatusTables,
    ) -> Self {
        Self(
            Arc::new(Inner {
                consensus,
                monitor,
                ipfs,
                settings,
                net,
                tables,
                reservations: placement::Reservations::default(),
                candidate_cache: Mutex::default(),
                placement_time: StageTimer::default(),
                feature_level: AtomicU32::new(0),
                level_change: tokio::sync::Mutex::default(),
                removal: tokio::sync::RwLock::default(),
                removed_at: Mutex::default(),
                token_creation: tokio::sync::RwLock::default(),
                client_load: ClientLoad::default(),
                cluster: OnceLock::new(),
            }),
            Effect::ReservesSpace,
        )
    }

    /// Lets the leader query the members. Only the first call has an effect.
    pub(super) fn attach(&self, cluster: &super::Cluster) {
        let _ = self.0.cluster.set(Arc::downgrade(&cluster.0));
    }

    /// Returns the time spent on the selection of peers for pins.
    pub(crate) fn placement_time(&self) -> StageTotals {
        self.0.placement_time.totals()
    }

    /// Returns whether this peer leads, has recovered its state, and is not fenced.
    pub(crate) fn is_leader(&self) -> bool {
        let consensus = &self.0.consensus;
        consensus.fenced().is_none() && consensus.status().borrow().is_leader()
    }

    /// Returns whether clients request many pins.
    pub(crate) fn has_clients(&self) -> bool {
        self.0.client_load.is_heavy()
    }

    /// Decides a write and commits it. `session` identifies the write across retries.
    ///
    /// Each pin of a list copies this future, so the steps of other requests are boxed.
    #[expect(clippy::too_many_lines, reason = "one arm per request")]
    pub(crate) async fn execute(
        &self,
        session: Session,
        request: WriteRequest,
        deadline: Instant,
    ) -> Result<Written, WriteError> {
        if request.pinned_cid().is_some() {
            self.check_disk()?;
            self.0.client_load.add_request();
        }
        let (request, remover) = match request {
            WriteRequest::Claim(claim) => match *claim {
                ClaimRequest::Removal(remover, request) => (*request, Some(remover)),
                claim => (WriteRequest::Claim(claim.into()), None),
            },
            request => (request, None),
        };
        if let Some(remover) = remover
            .as_ref()
            .filter(|remover| remover.feature_level() > LEVEL_TRASH)
        {
            self.ensure_feature_level(remover.feature_level(), deadline)
                .await?;
        }
        let pin = async |request| {
            self.ensure_feature_level(intent_level(&request), deadline)
                .await?;
            let intent = Box::pin(self.intent(request, deadline)).await?;
            Box::pin(self.write_pin(session.clone(), intent, deadline)).await
        };
        let command = match request {
            WriteRequest::Pin { .. }
            | WriteRequest::Update { .. }
            | WriteRequest::PinIfAbsent { .. }
            | WriteRequest::RestorePin { .. }
            | WriteRequest::AddRequest { .. } => return pin(request).await,
            WriteRequest::Claim(claim) => match *claim {
                ClaimRequest::Command(command) => Command::Claim(command),
                claim => return pin(WriteRequest::Claim(claim.into())).await,
            },
            WriteRequest::Tenant(tenant, write) => match *write {
                TenantWrite::Action(action) => Command::Tenant(tenant, action),
                write => return pin(WriteRequest::Tenant(tenant, write.into())).await,
            },
            WriteRequest::Unpin { cid } => {
                return Box::pin(self.unpin(session, cid, remover, deadline)).await;
            }
            WriteRequest::RemovePeer { peer, drain } => {
                return Box::pin(self.remove_member(session, peer, drain, deadline)).await;
            }
            WriteRequest::Leave => return Box::pin(self.remove_origin(session, deadline)).await,
            WriteRequest::SetMaintenance { peer, change } => {
                let set = self.set_maintenance(session, peer, change, deadline);
                return Box::pin(set).await;
            }
            WriteRequest::PauseRepair { for_ms } => {
                let paused = self.set_repair_pause(session, Some(for_ms), false, deadline);
                return Box::pin(paused).await;
            }
            WriteRequest::ResumeRepair { force } => {
                let resumed = self.set_repair_pause(session, None, force, deadline);
                return Box::pin(resumed).await;
            }
            WriteRequest::SetBalance { on } => Command::SetBalance { on },
            WriteRequest::RemoveRequest { id } => Command::RemoveRequest { id },
            WriteRequest::ChangeRecord(change) if change.is_known() => change.into(),
            WriteRequest::ChangeRecord(_) => {
                let message = "unknown change of a record: the leader has an older version";
                return Err(WriteError::Invalid(Reason::new(
                    message,
                    "upgrade the leader",
                )));
            }
            WriteRequest::CreateToken { token } => Command::CreateToken { token: *token },
            WriteRequest::RevokeToken { name } => Command::RevokeToken { name },
            WriteRequest::SetSite { host, target } => Command::SetSite { host, target },
            WriteRequest::ChangeName { id, change } => {
                RecordChange::new::<Name>(&(id, *change)).into()
            }
            WriteRequest::SetDenied { hashes, note } => Command::SetDenied { hashes, note },
            WriteRequest::ReportRemoved { as_of, seqs } => Command::ReportRemoved {
                peer: session.origin.clone(),
                as_of,
                seqs,
            },
            WriteRequest::ReportSizes { sizes } => Command::RecordSizes { sizes },
        };
        // Older members cannot decode the command and would stop.
        self.ensure_feature_level(command.feature_level(), deadline)
            .await?;
        if let Some(token) = LimitedToken::created_by(&command) {
            return Box::pin(self.create_token(session, command, token, deadline)).await;
        }
        if let Command::Claim(ClaimCommand::EndAll(cid)) = command {
            let pin = self.read_state(move |state| query::pin_by_cid(state, &cid));
            let root = pin.await?.filter(|pin| pin.spec.pin_type == PinType::Meta);
            if let Some(list) = root.and_then(|root| root.spec.related_cid) {
                Box::pin(self.prepare_root_unpin(list, deadline)).await?;
            }
        }
        let Committed { index, pin, .. } =
            Box::pin(self.propose(session, command, remover, deadline)).await?;
        Ok(Written { index, pin })
    }

    /// Proposes a command. One that ends claims gets its sender and time for the trash.
    async fn propose(
        &self,
        session: Session,
        mut command: Command,
        remover: Option<Remover>,
        deadline: Instant,
    ) -> Result<Committed, WriteError> {
        if let Some(reason) = Removal::of(&command)
            && self.has_level(LEVEL_TRASH, deadline).await?
        {
            let now = match reason {
                Removal::Expiry => self.0.monitor.expiry_time(),
                _ => self.0.monitor.latest_time(),
            };
            let mut remover = remover.unwrap_or_default();
            // The client selects its rows by the clock of the origin, so that counts unless it is slow.
            if remover.at.plus_ms(CLOCK_OFFSET_MAX_MS) < now {
                remover.at = now;
            }
            command = Command::Removal(remover, command.into());
        }
        self.0.consensus.propose(session, command, deadline).await
    }

    /// Returns an error if the disk of this peer is full. The remaining space is for the commands that
    /// free it.
    pub(super) fn check_disk(&self) -> Result<(), WriteError> {
        if !self.0.consensus.data_dir().is_full() {
            return Ok(());
        }
        let name = &self.0.settings.peer_name;
        Err(WriteError::Invalid(Reason::new(
            format!("no new pins: the disk of {name} is full"),
            "free some space; `ipfs-cluster-ctl peers drain` moves the pins to other peers, and \
             `ipfs-cluster-ctl ipfs gc` deletes content without a pin",
        )))
    }

    /// Proposes a command that no client requested, such as a repair step.
    pub(crate) async fn propose_internal(&self, command: Command) -> Result<Committed, WriteError> {
        let consensus = &self.0.consensus;
        let number = consensus.sessions().next();
        let deadline = Instant::now() + self.0.settings.write_timeout;
        self.propose(number.session(), command, None, deadline)
            .await
    }

    /// Reads the state of this peer.
    async fn read_state<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn StateRead) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, WriteError> {
        let state = self.0.consensus.state();
        state
            .read(read)
            .await
            .map_err(|e| WriteError::Unavailable(e.to_string()))
    }
}
