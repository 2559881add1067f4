//! Keeps the uploads in steps between the requests of their clients, and counts their bytes for the quotas.
//!
//! The peer that has started an upload leads it, and other peers forward its requests. The streams to the holders stay
//! open, so these protect the blocks until the lease ends.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use ipfs_cluster_protocol::{
    api::{
        add::AddParams,
        upload::{UploadLease, UploadStart},
    },
    claim::ClaimCommand,
    id::{Cid, PeerId},
    rpc::{ClaimRequest, WriteRequest},
    state::query,
    tenant,
};

use parking_lot::Mutex;

use tokio::{
    sync::{Semaphore, oneshot},
    task::JoinSet,
    time::{Instant, sleep},
};

pub use super::steps::{Reply, Step};
use super::{Purpose, steps::SteppedUpload};
use crate::cluster::{Cluster, ClusterError, Limits};

/// Time after the last request at which an upload ends.
pub(super) const LEASE_TIME: Duration = Duration::from_secs(3600);
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of uploads that a peer leads, and of those of one limited client.
const LEASES_MAX: usize = 256;
const LIMITED_LEASES_MAX: usize = 16;
/// Maximum number of running steps of one upload.
const STEPS_MAX: usize = 8;

#[derive(Debug)]
struct Lease {
    limits: Option<Arc<Limits>>,
    key: u32,
    /// Root whose blocks the upload keeps without a reservation.
    base: Option<Cid>,
    used_at: Instant,
    upload: Arc<SteppedUpload>,
    turns: Arc<Semaphore>,
}

/// Uploads that this peer leads.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Leases {
    by_id: Mutex<BTreeMap<String, Lease>>,
    /// Running steps, which outlast their connections. `None` unless the peer runs.
    steps: Mutex<Option<JoinSet<()>>>,
    reporting: tokio::sync::Mutex<()>,
}

/// Ends all uploads when the peer stops. They would keep it alive.
struct Running<'a>(&'a Leases);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.steps.lock().take();
        self.0.by_id.lock().clear();
    }
}

impl Lease {
    fn tenant(&self) -> Option<String> {
        self.limits.as_ref()?.tenant.clone()
    }
}

fn new_id(peer: &PeerId) -> String {
    format!("{peer}-{:032x}", rand::random::<u128>())
}

impl Leases {
    /// Returns the ID for an upload, or `None` if there are too many. At the limit, it forgets ended uploads.
    fn insert(&self, peer: &PeerId, lease: Lease) -> Option<String> {
        let (steps, mut by_id) = (self.steps.lock(), self.by_id.lock());
        if by_id.len() >= LEASES_MAX {
            by_id.retain(|_, lease| !lease.upload.has_ended());
        }
        let own = by_id.values().filter(|other| {
            other.limits.is_some() && other.limits == lease.limits && !other.upload.has_ended()
        });
        (own.count() < LIMITED_LEASES_MAX && by_id.len() < LEASES_MAX && steps.is_some()).then(
            || {
                let id = new_id(peer);
                by_id.insert(id.clone(), lease);
                id
            },
        )
    }

    /// Gives an upload a new ID. It stays in the list, because its running steps count for the quota.
    fn take_over(
        &self,
        peer: &PeerId,
        is_wanted: impl Fn(&Lease) -> bool,
    ) -> Option<(String, Arc<SteppedUpload>)> {
        let mut by_id = self.by_id.lock();
        let (_, mut lease) = by_id.extract_if(.., |_, lease| is_wanted(lease)).next()?;
        let (id, upload) = (new_id(peer), lease.upload.clone());
        lease.used_at = Instant::now();
        by_id.insert(id.clone(), lease);
        Some((id, upload))
    }

    fn bytes_by_tenant(&self) -> BTreeMap<String, u64> {
        let mut sums = BTreeMap::new();
        for lease in self.by_id.lock().values() {
            if let Some(tenant) = lease.tenant() {
                *sums.entry(tenant).or_default() += lease.upload.reserved_bytes();
            }
        }
        sums
    }
}

#[doc(hidden)]
impl Cluster {
    /// Starts or resumes an upload in steps. Returns `None` if the client has to send everything in one request.
    pub fn start_lease(
        &self,
        purpose: Purpose,
        params: AddParams,
        start: UploadStart,
    ) -> BoxFuture<'_, Result<Option<UploadLease>, ClusterError>> {
        Box::pin(async move {
            self.wait_for_current_pins().await?;
            if !self.has_folders().await? {
                return Ok(None);
            }
            if start.resume {
                let mut resumed = self.resume_lease(&purpose, &params, start.key).await?;
                if resumed.is_none() {
                    resumed = self.resume_elsewhere(&purpose, &params, start.key).await?;
                }
                if resumed.is_some() {
                    return Ok(resumed);
                }
            }
            if self.tenant().is_some() {
                self.correct_leases().await?;
            }
            let version = self.start_version(&purpose, &params).await?;
            let base = self.find_base(purpose.host(), &params.options.name).await?;
            let root = base.as_ref().map(|base| base.pin.spec.cid);
            let (upload, info) =
                SteppedUpload::start(self, purpose, params, (version, base), &start).await?;
            let lease = Lease {
                limits: self.1.clone(),
                key: start.key,
                base: root,
                used_at: Instant::now(),
                upload,
                turns: Semaphore::new(STEPS_MAX).into(),
            };
            let id = self.0.leases.insert(&self.0.local_peer, lease);
            Ok(id.map(|id| UploadLease { id, ..info }))
        })
    }

    /// Gives the unfinished upload with a key a new ID, or ends it if it has other parameters.
    pub(super) async fn resume_lease(
        &self,
        purpose: &Purpose,
        params: &AddParams,
        key: u32,
    ) -> Result<Option<UploadLease>, ClusterError> {
        let is_same =
            |lease: &Lease| lease.key == key && lease.limits == self.1 && !lease.upload.has_ended();
        let Some((id, upload)) = self.0.leases.take_over(&self.0.local_peer, is_same) else {
            return Ok(None);
        };
        let version = self.start_version(purpose, params).await?;
        let base = self.find_base(purpose.host(), &params.options.name).await?;
        let info = upload
            .resume(self, purpose, params, (version, base.as_deref()))
            .await;
        if info.is_none() {
            self.0.leases.by_id.lock().remove(&id);
        }
        Ok(info.map(|info| UploadLease { id, ..info }))
    }

    /// Continues an upload. The caller has verified the blocks. A client can repeat each step.
    pub fn upload_step<'a>(
        &'a self,
        id: &'a str,
        step: Step,
    ) -> BoxFuture<'a, Result<Reply, ClusterError>> {
        Box::pin(async move {
            let peer = id.split('-').next().and_then(|peer| peer.parse().ok());
            let is_other_member = |peer: &PeerId| {
                *peer != self.0.local_peer
                    && self.member_watch().borrow().members.contains_key(peer)
            };
            match peer.filter(is_other_member) {
                Some(peer) => self.forward_step(&peer, id, step).await,
                None => self.run_step(id, step).await,
            }
        })
    }

    pub(super) async fn run_step(&self, id: &str, step: Step) -> Result<Reply, ClusterError> {
        let leases = &self.0.leases;
        let upload = leases
            .by_id
            .lock()
            .get_mut(id)
            .filter(|lease| lease.limits == self.1)
            .map(|lease| {
                lease.used_at = Instant::now();
                (lease.upload.clone(), lease.turns.clone())
            });
        let (Some((upload, turns)), (sender, reply)) = (upload, oneshot::channel()) else {
            return Ok(Reply::NoLease);
        };
        let turn = turns.acquire_owned().await;
        let (cluster, stopped) = (self.clone(), || {
            ClusterError::Unknown("the peer is stopping".to_owned())
        });
        {
            let mut steps = leases.steps.lock();
            let steps = steps.as_mut().ok_or_else(stopped)?;
            while steps.try_join_next().is_some() {}
            steps.spawn(async move {
                let _ = sender.send(upload.run(&cluster, step).await);
                drop(turn);
            });
        }
        reply.await.map_err(|_| stopped())?
    }

    /// Ends idle uploads until the peer stops.
    pub fn run_leases(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let running = Running(&self.0.leases);
            *running.0.steps.lock() = Some(JoinSet::new());
            loop {
                sleep(CHECK_INTERVAL).await;
                running
                    .0
                    .by_id
                    .lock()
                    .retain(|_, lease| lease.used_at.elapsed() < LEASE_TIME);
                let ended = self.end_unpaid_leases().await;
                if let Err(error) = self.correct_leases().await.and(ended) {
                    tracing::debug!(%error, "failed to report unfinished uploads");
                }
            }
        })
    }

    /// Ends the uploads of tenants that no longer pay for the base. Their clients start again.
    async fn end_unpaid_leases(&self) -> Result<(), ClusterError> {
        let by_id = &self.0.leases.by_id;
        let open = |(id, lease): (&String, &Lease)| {
            let base = lease.base.filter(|_| !lease.upload.has_ended())?;
            Some((id.clone(), lease.tenant()?, base))
        };
        let bases = Vec::from_iter(by_id.lock().iter().filter_map(open));
        for (id, tenant, base) in bases {
            let claim = self.read_state(move |state| query::tenant_claim(state, &tenant, &base));
            if claim.await?.is_none() {
                by_id.lock().remove(&id);
            }
        }
        Ok(())
    }

    /// Makes the state match the uploads of this peer. The leader also ends those of peers that are down or gone.
    async fn correct_leases(&self) -> Result<(), ClusterError> {
        let mut own = self.0.leases.bytes_by_tenant();
        for lease in self.read_state(query::leases).await? {
            if lease.peer == self.0.local_peer {
                if own.remove(&lease.tenant).unwrap_or(0) < lease.bytes {
                    self.report_lease(&lease.tenant).await?;
                }
            } else if self.is_leader()
                && self
                    .member(&lease.peer)
                    .await?
                    .is_none_or(|member| member.down_since.is_some())
            {
                self.write_lease(tenant::Lease { bytes: 0, ..lease })
                    .await?;
            }
        }
        Ok(())
    }

    /// Commits the bytes of the uploads of a tenant through this peer. Fails if they exceed its quota.
    pub(super) async fn report_lease(&self, tenant: &str) -> Result<(), ClusterError> {
        let _turn = self.0.leases.reporting.lock().await;
        let bytes = self.0.leases.bytes_by_tenant().remove(tenant).unwrap_or(0);
        self.write_lease(tenant::Lease {
            tenant: tenant.to_owned(),
            peer: self.0.local_peer.clone(),
            bytes,
        })
        .await
    }

    async fn write_lease(&self, lease: tenant::Lease) -> Result<(), ClusterError> {
        let request = ClaimRequest::Command(ClaimCommand::Lease(lease));
        self.write_unlimited(WriteRequest::Claim(request.into()))
            .await
            .map(drop)
    }
}
