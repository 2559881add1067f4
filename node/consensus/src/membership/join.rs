//! Forms a new cluster, or joins an existing one.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use ipfs_cluster_protocol::{
    id::{ClusterId, Epoch, Incarnation, PeerId},
    join::{AdmittedMember, JoinRequest, JoinResponse, JoiningPeer},
};
use ipfs_cluster_runtime::member_watch::ClusterIdentity;
use rand::Rng;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::info;

use super::admission::{JoinError, send_request};
use crate::{
    Consensus,
    storage::{LOG_METADATA_FORMAT, MetadataKey, StorageError},
};

/// Time limit for the first log entries of a new cluster. Allows for a slow disk.
const FORM_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for the response of a member. The member may be about to form its own cluster, so the
/// next round asks it again.
const ADMISSION_REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// Incarnation that no peer has. The cluster rejects it and names the current one.
const UNKNOWN_INCARNATION: Incarnation = Incarnation(u64::MAX);
/// Pause between two rounds of requests.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

impl Consensus {
    /// Forms a new cluster with this peer as its first member. Returns the existing cluster if the
    /// peer is already a member.
    pub async fn form_cluster(&self) -> Result<ClusterIdentity, JoinError> {
        let _lifecycle = self.0.lifecycle.lock().await;
        if let Some(identity) = self.identity() {
            return Ok(identity);
        }
        if let Some(stored) = self.0.data_dir.identity(&self.0.env).await? {
            // The cluster removed this peer, or the log was lost. The cluster may still exist.
            return Err(JoinError::Rejected(format!(
                "{} belongs to cluster {} and its log is missing; to join the cluster again, start with \
                 --bootstrap and the address of a member; to form a new cluster, run \
                 \"ipfs-cluster-service state cleanup\", then start with --start-empty",
                self.0.data_dir.path().display(),
                stored.cluster
            )));
        }
        let identity = ClusterIdentity {
            cluster: ClusterId(rand::rng().random()),
            epoch: Epoch(1),
            incarnation: Incarnation(1),
        };
        self.start_member(identity).await?;
        let mut members = self.0.members.subscribe();
        let own = self.0.streams.local();
        let formed = timeout(
            FORM_TIMEOUT,
            members.wait_for(|list| list.members.contains_key(&own)),
        );
        match formed.await {
            Ok(Ok(_)) => {}
            Ok(Err(_)) => return Err(JoinError::Start("Raft has stopped".into())),
            Err(_) => return Err(JoinError::Start("timeout for the first log entries".into())),
        }
        info!(cluster = %identity.cluster, "formed cluster");
        Ok(identity)
    }

    /// Returns whether the data directory belongs to a cluster although its log is missing.
    pub async fn has_lost_log(&self) -> Result<bool, StorageError> {
        let stored = self.0.data_dir.identity(&self.0.env).await?;
        Ok(self.identity().is_none() && stored.is_some())
    }

    /// Joins the cluster of one of these peers. Asks the peers in turn until `deadline`. A peer
    /// that rejects the request may itself be fenced, so a rejection is final only if no other peer
    /// may admit this one.
    pub async fn join_cluster(
        &self,
        via: &[PeerId],
        deadline: Instant,
    ) -> Result<ClusterIdentity, JoinError> {
        self.join(via, None, deadline).await
    }

    /// Joins the cluster of one of these peers again, after the loss of the state. Fails if this
    /// peer is not a member any more.
    pub async fn rejoin_cluster(
        &self,
        via: &[PeerId],
        deadline: Instant,
    ) -> Result<ClusterIdentity, JoinError> {
        self.join(via, Some(UNKNOWN_INCARNATION), deadline).await
    }

    async fn join(
        &self,
        via: &[PeerId],
        mut known_incarnation: Option<Incarnation>,
        deadline: Instant,
    ) -> Result<ClusterIdentity, JoinError> {
        let is_member = known_incarnation.is_some();
        let _lifecycle = self.0.lifecycle.lock().await;
        if self.identity().is_some() {
            return Err(JoinError::AlreadyMember);
        }
        let local = self.0.streams.local();
        let stored = self.0.data_dir.identity(&self.0.env).await?;
        let mut last_error = "no peer to contact".to_owned();
        loop {
            let (mut rejection, mut may_succeed) = (None, false);
            for peer in via.iter().filter(|p| **p != local) {
                let mut response = self
                    .request_admission(peer, stored, known_incarnation, deadline)
                    .await;
                if let Ok(JoinResponse::OtherIncarnation { incarnation }) = response {
                    if is_member && incarnation.is_none() {
                        rejection = Some(format!("{peer}: the cluster has removed this peer"));
                        continue;
                    }
                    // The cluster already knows this peer, from an earlier incarnation or from a
                    // request without a response.
                    known_incarnation = incarnation;
                    response = self
                        .request_admission(peer, stored, known_incarnation, deadline)
                        .await;
                }
                match response {
                    Ok(JoinResponse::Admitted(admission)) => {
                        return self.start_admitted(admission).await;
                    }
                    Ok(JoinResponse::Rejected { reason }) => rejection = Some(reason),
                    Ok(JoinResponse::RetryLater { reason }) => {
                        (last_error, may_succeed) = (reason, true);
                    }
                    Ok(JoinResponse::OtherIncarnation { .. }) => {
                        last_error = "another admission of this peer is in progress".into();
                        may_succeed = true;
                    }
                    Ok(JoinResponse::Membership { .. }) => {
                        last_error = format!("unexpected response from {peer}");
                    }
                    Err(e) => last_error = format!("{peer}: {e}"),
                }
            }
            if let Some(reason) = rejection.filter(|_| !may_succeed) {
                return Err(JoinError::Rejected(reason));
            }
            if Instant::now() + RETRY_INTERVAL >= deadline {
                return Err(JoinError::NoResponse(last_error));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Requests the admission of this peer from a member. `stored` identifies the cluster of the
    /// data directory. The admission replaces the `known_incarnation` of this peer.
    async fn request_admission(
        &self,
        peer: &PeerId,
        stored: Option<ClusterIdentity>,
        known_incarnation: Option<Incarnation>,
        deadline: Instant,
    ) -> io::Result<JoinResponse> {
        let request = JoinRequest::Admit(JoiningPeer {
            name: self.0.config.peer_name.clone(),
            cluster: stored.map(|identity| identity.cluster),
            addresses: self.0.streams.addresses(&self.0.streams.local()),
            known_incarnation,
        });
        let deadline = deadline.min(Instant::now() + ADMISSION_REQUEST_TIMEOUT);
        let response = timeout_at(deadline, send_request(&*self.0.streams, peer, &request));
        response
            .await
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    async fn start_admitted(
        &self,
        admission: AdmittedMember,
    ) -> Result<ClusterIdentity, JoinError> {
        let identity = ClusterIdentity {
            cluster: admission.cluster,
            epoch: admission.epoch,
            incarnation: admission.incarnation,
        };
        let mut members = BTreeMap::new();
        for (peer, known) in admission.members {
            self.0.streams.add_addresses(&peer, known.addresses);
            members.insert(peer, known.incarnation);
        }
        self.0
            .members
            .send_modify(|list| Arc::make_mut(list).members = members);
        self.start_member(identity).await?;
        info!(cluster = %identity.cluster, incarnation = %identity.incarnation, "joined cluster");
        Ok(identity)
    }

    /// Stores the identity of this peer and starts Raft.
    async fn start_member(&self, identity: ClusterIdentity) -> Result<(), JoinError> {
        let bytes = LOG_METADATA_FORMAT.encode(&identity);
        let stored = self
            .0
            .log
            .set_metadata(MetadataKey::Identity, bytes.into())
            .await;
        stored.map_err(|e| JoinError::Start(e.to_string()))?;
        self.0.data_dir.set_identity(&self.0.env, identity).await?;
        self.0.intent.send_modify(|intent| intent.listed = None);
        self.start(identity)
            .await
            .map_err(|e| JoinError::Start(e.to_string()))
    }
}
