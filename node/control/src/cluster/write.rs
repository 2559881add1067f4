//! Commits writes through the leader, which may be this peer.
//!
//! Only [`Cluster::write`] retries a write. All attempts have the same command number, so the state
//! machine applies the write at most once.

use std::time::Duration;

use futures::{FutureExt as _, future::BoxFuture};
use ipfs_cluster_consensus::CommandNumber;
use ipfs_cluster_protocol::{
    command::Rejection,
    id::{Cid, LogIndex, PeerId},
    mutation::{Mutation, is_injected},
    other_names::UnpinScope,
    pin::Pin,
    rpc::{ClaimRequest, WriteError, WriteRequest, Written},
    state::query,
    trash::Remover,
};
use ipfs_cluster_runtime::spans::TARGET;
use tokio::time::Instant;
use tracing::Instrument;

use super::{Cluster, ClusterError, ReadConsistency};

/// Maximum time for which a response waits until this peer has applied its change.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time for which a dry run or a list waits for a quorum. Without one, it uses the state of this peer.
pub(super) const BRIEF_WAIT: Duration = Duration::from_secs(2);
/// Pause after the first failed attempt. The pause doubles with each further attempt.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum pause between two attempts.
const RETRY_INTERVAL_MAX: Duration = Duration::from_millis(160);

impl Cluster {
    /// Waits for the changes that the client has written through other peers.
    pub(crate) async fn wait_for_latest_writes(&self) -> Result<(), ClusterError> {
        let limit = self.0.settings.write_timeout;
        let read = self.wait_for_read(ReadConsistency::Linearizable, limit);
        self.wait_for_events(read.await?.index).await;
        Ok(())
    }

    /// Waits for the latest state before a write that depends on it. Fails as that write would.
    #[doc(hidden)]
    pub async fn wait_for_current_pins(&self) -> Result<(), ClusterError> {
        self.check_accepts_writes()?;
        match self.wait_for_latest_writes().await {
            Err(ClusterError::Unavailable(_)) => Err(ClusterError::NoLeader),
            waited => waited,
        }
    }

    /// Fails if this peer refuses all writes of clients.
    pub(super) fn check_accepts_writes(&self) -> Result<(), ClusterError> {
        self.check_writes_enabled()?;
        self.check_not_fenced()
    }

    /// Waits for the latest writes if there is a quorum. Commands that only read also work without one.
    pub(super) async fn wait_briefly_for_writes(&self) {
        let _ = self
            .wait_for_read(ReadConsistency::Linearizable, BRIEF_WAIT)
            .await;
    }

    /// Commits a write of a client. Waits for a leader and retries until the write timeout.
    ///
    /// # Errors
    /// Returns [`ClusterError::Unknown`] if a leader received the write and the outcome is unknown. After
    /// all other errors, the write has no effect.
    pub(crate) async fn write(&self, request: WriteRequest) -> Result<Written, ClusterError> {
        match self.is_limited() {
            true => self.write_limited(request).boxed().await,
            false => self.write_unlimited(request).await,
        }
    }

    pub(super) async fn write_unlimited(
        &self,
        request: WriteRequest,
    ) -> Result<Written, ClusterError> {
        let is_report = matches!(
            request,
            WriteRequest::ReportRemoved { .. } | WriteRequest::ReportSizes { .. }
        );
        if !is_report {
            self.check_writes_enabled()?;
        }
        self.check_denylist(&request)?;
        let deadline = Instant::now() + self.0.settings.write_timeout;
        let written = self.write_until(request, deadline).await?;
        if !is_report {
            let mut own = self.0.own_write.lock();
            *own = (*own).max(Some((written.index, Instant::now())));
        }
        Ok(written)
    }

    /// Waits briefly until this peer has applied the writes that it has acknowledged. Many clients get no log index for their reads.
    #[doc(hidden)]
    pub async fn wait_for_own_writes(&self) {
        let own = *self.0.own_write.lock();
        if let Some((index, at)) = own {
            let _ = self.0.consensus.wait_applied(index, at + BRIEF_WAIT).await;
        }
    }

    fn check_denylist(&self, request: &WriteRequest) -> Result<(), ClusterError> {
        if let Some(cid) = request.pinned_cid() {
            self.0.ipfs.denylist().check_cid(&cid)?;
        }
        Ok(())
    }

    /// Fails if [`Self::write`] would refuse a pin in the present state. Changes nothing.
    pub(super) fn forecast(
        &self,
        request: WriteRequest,
    ) -> BoxFuture<'_, Result<(), ClusterError>> {
        Box::pin(async move {
            let request = self.within_limits(request).await?;
            self.check_denylist(&request)?;
            let forecast = || self.0.leader.forecast_pin(request.clone());
            Ok(self.with_first_metrics(forecast).await?)
        })
    }

    /// Waits until this peer has published the changes of a log entry, but not for long.
    pub async fn wait_for_events(&self, index: LogIndex) {
        let published = self.events().wait_for_index(index);
        // A slow peer responds nevertheless, because the change is committed.
        let _ = tokio::time::timeout(APPLY_TIMEOUT, published).await;
    }

    /// Returns an error in follower mode.
    pub(super) fn check_writes_enabled(&self) -> Result<(), ClusterError> {
        if self.0.settings.follower_mode {
            return Err(ClusterError::invalid(
                "this peer is configured to be in follower mode. Write operations are disabled",
            ));
        }
        Ok(())
    }

    /// Commits a write like [`Cluster::write`], also in follower mode.
    pub(super) async fn write_until(
        &self,
        request: WriteRequest,
        deadline: Instant,
    ) -> Result<Written, ClusterError> {
        let outcome = self.commit(request, deadline).await?;
        outcome.map_err(|rejection| WriteError::Rejected(rejection).into())
    }

    /// Returns the result of a write, or its rejection because of a record or a limit.
    /// The box keeps the crates of the callers from compiling the leader again.
    #[tracing::instrument(target = TARGET, name = "write", skip_all, fields(op = request.name()))]
    pub(super) fn commit(
        &self,
        request: WriteRequest,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Result<Written, Rejection>, ClusterError>> {
        Box::pin(async move {
            let number = self.0.consensus.sessions().next();
            let reported = match &request {
                WriteRequest::Unpin { cid } => Some((*cid, true)),
                request => request.pinned_cid().map(|cid| (cid, false)),
            };
            self.check_not_fenced()?;
            let request = self.with_remover(request).await?;
            let mut attempts = Attempts::default();
            let mut pause = RETRY_INTERVAL;
            loop {
                self.check_not_fenced().map_err(|e| attempts.reject(e))?;
                let Some(leader) = self.wait_for_leader(deadline).await else {
                    return Err(attempts.time_out());
                };
                let (session, request) = (number.session(), request.clone());
                let result = if leader == self.0.local_peer {
                    self.0.leader.execute(session, request, deadline).await
                } else {
                    let replaced = self.wait_for_other_leader(&leader);
                    let forwarder = &self.0.forwarder;
                    let forwarded = forwarder.send(&leader, session, request, deadline, replaced);
                    let span = tracing::info_span!(
                        target: TARGET, "forward", otel.kind = "client", %leader
                    );
                    forwarded.instrument(span).await
                };
                if let (Err(WriteError::Rejected(rejection)), None) = (&result, &attempts.unknown) {
                    return Ok(Err(rejection.clone()));
                }
                if let Some(result) = attempts.finish(result) {
                    let result = match result {
                        Err(ClusterError::Unknown(_)) => {
                            let earlier =
                                Box::pin(self.earlier_result(&number, reported, deadline)).await;
                            earlier.map_or(result, Ok)
                        }
                        result => result,
                    };
                    return result.map(Ok);
                }
                if Instant::now() + pause >= deadline {
                    return Err(attempts.time_out());
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
                let replaced = self.wait_for_other_leader(&leader);
                let _ = tokio::time::timeout(pause - RETRY_INTERVAL, replaced).await;
                pause = RETRY_INTERVAL_MAX.min(pause * 2);
            }
        })
    }

    /// Adds the user and the time to a write that may end claims.
    async fn with_remover(&self, request: WriteRequest) -> Result<WriteRequest, ClusterError> {
        use WriteRequest::{ChangeName, ChangeRecord, Claim, RemoveRequest, Tenant, Unpin};
        let may_remove = matches!(
            request,
            Unpin { .. }
                | RemoveRequest { .. }
                | ChangeName { .. }
                | ChangeRecord(_)
                | Claim(_)
                | Tenant(..)
        ) && request.pinned_cid().is_none();
        // An older leader refuses what it would otherwise ignore.
        if !may_remove || self.2.scope == UnpinScope::default() && !self.has_trash().await? {
            return Ok(request);
        }
        let remover = Remover {
            by: self.2.user.as_deref().unwrap_or_default().to_owned(),
            at: self.now(),
            id: self.2.removal,
            keeps_versions: self.2.scope.keeps_versions,
            name: self.2.scope.name.clone(),
            further_names: self.2.scope.further_names.clone(),
        };
        Ok(Claim(ClaimRequest::Removal(remover, request.into()).into()))
    }

    /// Returns the result of a write if an earlier attempt has succeeded. A leader may reject the
    /// retry of such a write: an unpinned CID, for example, is not pinned any more.
    /// `reported` is the CID of the write, and whether the write is an unpin.
    async fn earlier_result(
        &self,
        number: &CommandNumber,
        reported: Option<(Cid, bool)>,
        deadline: Instant,
    ) -> Option<Written> {
        let index = self.0.consensus.read_barrier(deadline).await.ok()?;
        let session = number.session();
        let spares_names = !self.2.scope.name.is_empty() && self.tenant().is_none();
        let read = self.read_state(move |state| {
            if query::applied_rev(state, &session)?.is_none() {
                return Ok(None);
            }
            let Some((cid, is_unpin)) = reported else {
                return Ok(Some(Written { index, pin: None }));
            };
            let pin = query::pin_by_cid(state, &cid)?;
            let pin = match is_unpin && spares_names {
                true => pin.map(Pin::with_claims),
                false => pin.filter(|pin| !is_unpin || pin.operator_spec().is_none()),
            };
            Ok(Some(Written { index, pin }))
        });
        read.await.ok()?
    }

    /// Returns an error if the cluster continues in a later epoch without this peer.
    pub(super) fn check_not_fenced(&self) -> Result<(), ClusterError> {
        let fenced = self.0.consensus.fenced();
        fenced.map_or(Ok(()), |e| Err(ClusterError::Fenced(e.to_string())))
    }

    pub(super) async fn wait_for_leader(&self, deadline: Instant) -> Option<PeerId> {
        let mut leader = self.0.consensus.leader();
        let elected = tokio::time::timeout_at(deadline, leader.wait_for(Option::is_some));
        elected.await.ok()?.ok()?.clone()
    }

    /// Waits until a peer other than `leader` leads.
    pub(super) async fn wait_for_other_leader(&self, leader: &PeerId) {
        let mut current = self.0.consensus.leader();
        let other = current.wait_for(|current| current.as_ref().is_some_and(|l| l != leader));
        if other.await.is_err() {
            std::future::pending().await
        }
    }
}

/// Outcome of the previous attempts of a write.
#[derive(Debug, Default)]
struct Attempts {
    /// Reason of the latest attempt with an unknown outcome. That attempt may still have an effect.
    unknown: Option<String>,
}

impl Attempts {
    /// Returns the final result of the write, or `None` if the write needs another attempt.
    fn finish(
        &mut self,
        result: Result<Written, WriteError>,
    ) -> Option<Result<Written, ClusterError>> {
        match result {
            Ok(written) => return Some(Ok(written)),
            Err(WriteError::Unknown(reason)) => self.unknown = Some(reason),
            Err(e @ (WriteError::NotLeader { .. } | WriteError::Unavailable(_))) => {
                tracing::debug!(error = %e, "retrying write");
            }
            Err(e) => return Some(Err(self.reject(e.into()))),
        }
        None
    }

    /// Returns the error for the client after the rejection of the latest attempt.
    fn reject(&self, error: ClusterError) -> ClusterError {
        match &self.unknown {
            Some(reason) if !is_injected(Mutation::UnknownReportedAsRejected) => {
                ClusterError::Unknown(format!(
                    "first attempt without response: {reason}; retry rejected: {error}"
                ))
            }
            _ => error,
        }
    }

    /// Returns the error for the client after the deadline.
    fn time_out(&self) -> ClusterError {
        match &self.unknown {
            Some(reason) if !is_injected(Mutation::UnknownReportedAsRejected) => {
                ClusterError::Unknown(format!("write timed out: {reason}"))
            }
            _ => ClusterError::NoLeader,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{path::Path, sync::Arc};

    use ipfs_cluster_consensus::{Consensus, ConsensusConfig, LOG_BYTES_MIN};
    use ipfs_cluster_ipfs::kubo::{Kubo, KuboTimeouts};
    use ipfs_cluster_protocol::{
        pin::{PinSpec, Replication},
        status::TableId,
    };
    use ipfs_cluster_runtime::{
        env::{Addr, real},
        net::{self, KeyPair, NetConfig},
    };
    use ipfs_cluster_tests::stubs::cid;
    use tokio::sync::watch;

    use super::*;
    use crate::{
        cluster::{ClusterParts, ClusterSettings, leader::Leader},
        features::names::{NameParts, Resolver},
        monitor::Monitor,
        status::StatusTables,
        tracker::Tracker,
    };

    const TIMEOUT: Duration = Duration::from_secs(20);

    /// Starts the only member of a cluster, without a tracker. It never contacts its IPFS node.
    async fn only_member(dir: &Path) -> Cluster {
        let env = real::env();
        let config = NetConfig {
            listen: vec!["/ip4/127.0.0.1/tcp/0".parse().unwrap()],
            ..NetConfig::new(KeyPair::generate())
        };
        let net = net::start(config, &env).await.unwrap();
        let local_peer = net.local_peer().clone();
        let config = ConsensusConfig {
            config_dir: dir.to_owned(),
            peer_name: "one".to_owned(),
            log_bytes_min: LOG_BYTES_MIN,
        };
        let consensus = Consensus::open(config, env.clone(), Arc::new(net.clone()));
        let consensus = consensus.await.unwrap();
        let identity = consensus.form_cluster().await.unwrap();
        let timeouts = KuboTimeouts {
            request: TIMEOUT,
            pin: TIMEOUT,
            unpin: TIMEOUT,
            gc: TIMEOUT,
        };
        let ipfs = Arc::new(Kubo::new(
            Addr::Tcp("ipfs.test".to_owned(), 1),
            &env,
            timeouts,
        ));
        let settings = Arc::new(ClusterSettings {
            peer_name: "one".to_owned(),
            default_replication: (-1, -1),
            allocate_by: Vec::new(),
            rules_by_name: Default::default(),
            follower_mode: false,
            gateway: None,
            write_timeout: TIMEOUT,
            placeholder_cid: cid(0),
        });
        let monitor = Monitor::new(local_peer.clone(), TIMEOUT);
        let tables = StatusTables::new(TableId {
            peer: local_peer.clone(),
            incarnation: identity.incarnation,
            boot: consensus.sessions().boot(),
        });
        let leader = Leader::new(
            consensus.clone(),
            monitor.clone(),
            ipfs.clone(),
            settings.clone(),
            net.clone(),
            tables.clone(),
        );
        let resolver = Resolver::new(ipfs.clone(), consensus.sites(), consensus.names());
        Cluster::new(ClusterParts {
            names: NameParts::with_resolver(dir, &env, resolver),
            subscriptions: Default::default(),
            local_peer,
            settings,
            net,
            consensus,
            ipfs,
            tables,
            monitor,
            tracker: Tracker::new().0,
            https: crate::features::https::Https::disabled(&env),
            repair: watch::Sender::default().subscribe(),
            leader,
        })
    }

    #[tokio::test]
    async fn retry_of_applied_write_succeeds() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = only_member(dir.path()).await;
        let deadline = Instant::now() + TIMEOUT;
        let pin = WriteRequest::Pin {
            spec: Box::new(PinSpec::new(cid(1), Replication::Everywhere)),
            holders: None,
        };
        let pinned = cluster.write(pin).await.unwrap().pin.unwrap();
        assert_eq!(cluster.allocation(cid(1)).await.unwrap(), pinned);

        let number = cluster.0.consensus.sessions().next();
        let none = cluster.earlier_result(&number, None, deadline).await;
        assert_eq!(none, None);
        for _ in 0..2 {
            let unpin = WriteRequest::Unpin { cid: cid(1) };
            let leader = &cluster.0.leader;
            let written = leader.execute(number.session(), unpin, deadline).await;
            let removed = cluster.removed_pin(cid(1), written.unwrap()).unwrap().0;
            assert_eq!(removed.spec.cid, cid(1));
        }
        let earlier = cluster.earlier_result(&number, None, deadline).await;
        assert!(earlier.is_some_and(|written| written.index.0 > 0));
    }

    #[test]
    fn rejection_after_unknown_outcome_leaves_outcome_unknown() {
        let rejection = || WriteError::invalid("not enough peers");
        let mut attempts = Attempts::default();
        let unavailable = WriteError::Unavailable("disconnected".into());
        assert!(attempts.finish(Err(unavailable)).is_none());
        let result = attempts.finish(Err(rejection()));
        assert!(matches!(result, Some(Err(ClusterError::Invalid(_)))));

        let lost = WriteError::Unknown("stream closed".into());
        assert!(attempts.finish(Err(lost)).is_none());
        for rejection in [rejection(), WriteError::NotPinned] {
            let result = attempts.finish(Err(rejection));
            assert!(matches!(result, Some(Err(ClusterError::Unknown(_)))));
        }
    }
}
