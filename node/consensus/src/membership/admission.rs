//! Admits joining peers to the cluster.
//!
//! A joining peer can ask any member. The member forwards the request to the leader, and the leader
//! commits the admission to the log.
//!
//! **Invariant:** a peer never gets the same incarnation twice. The incarnation is the index of a
//! log entry that the leader commits only for this admission. The peer that forms the cluster has
//! incarnation 1. No admission can have this incarnation: index 0 is the first membership, and
//! index 1 is the blank entry of the first leader.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use ipfs_cluster_protocol::{
    codec,
    command::Command,
    id::{Incarnation, PeerId},
    join::{AdmittedMember, JoinRequest, JoinResponse, JoiningPeer, MemberAddresses},
    limits::{FRAME_BYTES_MAX, LEARNERS_MAX, VOTERS_MAX},
    state::query,
};
use ipfs_cluster_runtime::net::{PeerStream, Protocol};
use tokio::time::{Instant, timeout, timeout_at};
use tracing::info;

use super::{
    formation::Intent,
    inquiry::{self, COPIED_IDENTITY},
    membership_check,
};
use crate::{
    peer_streams::{PeerStreams, transfer_timeout},
    running::RunningRaft,
};

/// Maximum number of join requests that a peer handles concurrently.
pub(crate) const CONCURRENT_ADMISSIONS_MAX: usize = 16;
/// Maximum number of addresses per peer in a message.
const JOIN_ADDRESSES_MAX: usize = 32;
/// Time limit for an admission, including the commit of its log entries.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(20);

/// Error of a peer that joins or forms a cluster.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// A retry has the same result.
    #[error("failed to join cluster: {0}")]
    Rejected(String),
    /// No member admitted this peer in time. A retry may succeed.
    #[error("failed to join cluster: no member could admit this peer: {0}")]
    NoResponse(String),
    /// This peer is already a member of a cluster.
    #[error("failed to join cluster: this peer is already a member of a cluster")]
    AlreadyMember,
    /// The data directory cannot be written.
    #[error(transparent)]
    Open(#[from] crate::storage::StorageError),
    /// Raft did not start.
    #[error("failed to start Raft: {0}")]
    Start(String),
}

/// Responds to a request to join. `running` is `None` while this peer is not a member of a cluster.
pub(crate) async fn serve(
    running: Option<Arc<RunningRaft>>,
    intent: Intent,
    mut stream: PeerStream,
) -> io::Result<()> {
    let exchange = async {
        let Some(frame) = timeout(transfer_timeout(0), stream.recv()).await?? else {
            return Ok(());
        };
        if let Ok(inquiry) = codec::decode(&frame, FRAME_BYTES_MAX) {
            return inquiry::respond(running.as_deref(), &intent, &mut stream, inquiry).await;
        }
        let request = codec::decode(&frame, FRAME_BYTES_MAX).map_err(io::Error::other)?;
        let response = match &running {
            Some(running) => {
                respond(running, stream.peer.clone(), stream.incarnation(), request).await
            }
            None => retry_later("the contacted peer has not joined a cluster yet"),
        };
        timeout(transfer_timeout(0), stream.send_msg(&response)).await??;
        Ok(())
    };
    timeout(ADMISSION_TIMEOUT, exchange).await?
}

async fn respond(
    running: &RunningRaft,
    peer: PeerId,
    incarnation: Option<Incarnation>,
    request: JoinRequest,
) -> JoinResponse {
    let present = running.members.borrow().members.get(&peer).copied();
    let from_member = present.is_some() && present == incarnation;
    match request {
        JoinRequest::Admit(request) => forward_to_leader(running, peer, request).await,
        JoinRequest::ForwardAdmit { peer, request } if from_member => {
            match refuse_copy(running, &peer).await {
                Some(refusal) => refusal,
                None => admit_as_leader(running, peer, request).await,
            }
        }
        JoinRequest::ForwardAdmit { .. } => JoinResponse::Rejected {
            reason: "only members forward join requests".into(),
        },
        JoinRequest::CheckMembership => {
            membership_check::respond(running, &peer, incarnation).await
        }
        JoinRequest::CheckMember { peer, incarnation } => JoinResponse::Membership {
            is_member: running.members.borrow().members.get(&peer) == Some(&incarnation),
        },
    }
}

/// Refuses a peer with the identity of a running member, which a new incarnation would stop.
async fn refuse_copy(running: &RunningRaft, peer: &PeerId) -> Option<JoinResponse> {
    match inquiry::is_running(running, peer).await {
        Some(false) => None,
        Some(true) => Some(JoinResponse::Rejected {
            reason: COPIED_IDENTITY.to_owned(),
        }),
        None => Some(retry_later(
            "an earlier process of this peer is still connected",
        )),
    }
}

/// Forwards a join request to the leader, or admits the peer if this peer leads.
async fn forward_to_leader(
    running: &RunningRaft,
    peer: PeerId,
    request: JoiningPeer,
) -> JoinResponse {
    if let Some(refusal) = refuse_copy(running, &peer).await {
        return refusal;
    }
    let leader = match running.leader() {
        Some(leader) if leader == running.node_id => {
            return admit_as_leader(running, peer, request).await;
        }
        Some(leader) => leader,
        None => return retry_later("the cluster has no leader"),
    };
    let forwarded = JoinRequest::ForwardAdmit { peer, request };
    match send_request(&*running.streams, leader.peer(), &forwarded).await {
        Ok(response) => response,
        Err(e) => retry_later(&format!("no response from the leader: {e}")),
    }
}

/// Sends a request on a new stream and waits for the response.
pub(crate) async fn send_request(
    streams: &dyn PeerStreams,
    peer: &PeerId,
    request: &JoinRequest,
) -> io::Result<JoinResponse> {
    let deadline = Instant::now() + ADMISSION_TIMEOUT;
    let mut stream = timeout_at(deadline, streams.open(peer, Protocol::Join)).await??;
    timeout_at(deadline, stream.send_msg(request)).await??;
    Ok(stream.recv_msg_until(deadline).await?)
}

pub(crate) fn retry_later(why: &str) -> JoinResponse {
    JoinResponse::RetryLater { reason: why.into() }
}

async fn admit_as_leader(
    running: &RunningRaft,
    peer: PeerId,
    request: JoiningPeer,
) -> JoinResponse {
    match commit_admission(running, &peer, request).await {
        Ok(response) => response,
        Err(reason) => JoinResponse::RetryLater { reason },
    }
}

/// Commits the admission of a peer. The membership task then sends the log to the new member.
async fn commit_admission(
    running: &RunningRaft,
    peer: &PeerId,
    request: JoiningPeer,
) -> Result<JoinResponse, String> {
    let rejected = |reason: String| Ok(JoinResponse::Rejected { reason });
    let Some(identity) = running.identity() else {
        return Err("this peer is not a member of a cluster".into());
    };
    if let Some(fenced) = running.fenced() {
        return rejected(fenced.to_string());
    }
    if let Some(other) = request.cluster.filter(|c| *c != identity.cluster) {
        return rejected(format!(
            "the data directory of the joining peer belongs to cluster {other}, not to cluster {}; move \
             the directory away to join as a new peer",
            identity.cluster
        ));
    }
    let _change = running.membership_change.lock().await;
    // The blank entry proves that this leader has a quorum and the latest state.
    let blank = running
        .raft
        .write_blank()
        .await
        .map_err(|e| e.to_string())?;
    let members = running.state.read(|state| query::members(state)).await;
    let members = members.map_err(|e| e.to_string())?;
    let known = members.iter().find(|member| member.peer == *peer);
    let incarnation = known.map(|member| member.incarnation);
    if incarnation != request.known_incarnation {
        return Ok(JoinResponse::OtherIncarnation { incarnation });
    }
    if known.is_none() && members.len() >= VOTERS_MAX + LEARNERS_MAX {
        return rejected(format!(
            "the cluster has {} members and does not support more",
            members.len()
        ));
    }
    let incarnation = Incarnation(blank.log_id.index);
    let admission = Command::AddMember {
        peer: peer.clone(),
        incarnation,
        name: request.name,
        labels: known.map(|m| m.labels.clone()).unwrap_or_default(),
    };
    let committed = running.propose_internal(admission, Instant::now() + ADMISSION_TIMEOUT);
    committed.await.map_err(|e| e.to_string())?;
    let addresses = request.addresses.into_iter().take(JOIN_ADDRESSES_MAX);
    running.streams.add_addresses(peer, addresses.collect());
    info!(%peer, %incarnation, "admitted peer");
    running.membership_wakeup.notify_one();
    let members = running.state.read(|state| query::members(state)).await;
    let members = members.map_err(|e| e.to_string())?.into_iter().map(|m| {
        let mut addresses = running.streams.addresses(&m.peer);
        addresses.truncate(JOIN_ADDRESSES_MAX);
        let incarnation = m.incarnation;
        (
            m.peer,
            MemberAddresses {
                incarnation,
                addresses,
            },
        )
    });
    Ok(JoinResponse::Admitted(AdmittedMember {
        cluster: identity.cluster,
        epoch: identity.epoch,
        incarnation,
        members: members.collect::<BTreeMap<_, _>>(),
    }))
}
