//! Detects that the cluster removed this peer while the peer was unreachable.
//!
//! The other members do not notify a removed peer that was down or had not received the log yet.
//! The peer therefore asks them while it has no contact to a leader or has no vote.
//!
//! A peer that was away may also not know the present leader. [`authorize`] asks the known members
//! before it rejects an unknown peer.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use ipfs_cluster_protocol::{
    id::{Incarnation, PeerId},
    join::{JoinRequest, JoinResponse},
    state::query,
};
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};

use super::admission::{retry_later, send_request};
use crate::{history, raft::election::LeaderView, running::RunningRaft, status::Role};

/// Interval of the requests.
const REQUEST_INTERVAL: Duration = Duration::from_secs(5);
/// Time limit for the confirmation of an unknown peer.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of unknown peers checked concurrently. Further ones have to repeat their request.
pub(crate) const CONCURRENT_CHECKS_MAX: usize = 4;
/// Time limit for the response of a member.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// Time limit for a read of the latest state.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// Asks the other members whether this peer was removed. After a removal, removes this peer from
/// its own member list and ends. Otherwise runs until Raft stops.
pub(crate) async fn run(running: Arc<RunningRaft>) {
    let own = running.node_id.peer();
    let mut queried = BTreeSet::new();
    loop {
        sleep(REQUEST_INTERVAL).await;
        if !may_be_removed(&running).await {
            continue;
        }
        let others: Vec<PeerId> = running.members.borrow().members.keys().cloned().collect();
        let mut others = others.into_iter().filter(|p| p != own);
        let Some(peer) = others.clone().find(|p| !queried.contains(p)).or_else(|| {
            queried.clear();
            others.next()
        }) else {
            continue;
        };
        queried.insert(peer.clone());
        // A member that has returned to an old snapshot may not know this peer.
        if reports_removal(&running, &peer).await
            && !history::finds_difference(&running, &peer).await
            && reports_removal(&running, &peer).await
        {
            warn!(reported_by = %peer, "this peer was removed from the cluster");
            running.members.send_modify(|list| {
                Arc::make_mut(list).members.remove(own);
            });
            return;
        }
    }
}

async fn reports_removal(running: &RunningRaft, peer: &PeerId) -> bool {
    let request = send_request(&*running.streams, peer, &JoinRequest::CheckMembership);
    let response = timeout(REQUEST_TIMEOUT, request).await;
    debug!(%peer, ?response, "checked membership");
    matches!(
        response,
        Ok(Ok(JoinResponse::Membership { is_member: false }))
    )
}

async fn may_be_removed(running: &RunningRaft) -> bool {
    let view = LeaderView::load(&running.raft).await;
    let lost = view.is_some_and(|view| view.seems_lost(&running.node_id, &*running.streams));
    (lost || running.status.borrow().role == Role::Learner) && running.fenced().is_none()
}

/// Checks that a peer may open Raft streams: it is a member in the incarnation that it claims.
///
/// The list of this peer may be outdated, so a known member can confirm an unknown peer. The
/// response does not need a quorum, because the unknown peer may be the only candidate for the
/// leadership.
pub(crate) async fn authorize(
    running: &RunningRaft,
    peer: &PeerId,
    incarnation: Option<Incarnation>,
) -> Result<(), String> {
    let list = running.members.borrow().clone();
    let members = &list.members;
    // A new member that has not received the log knows no members after a restart.
    if members.is_empty() || (incarnation.is_some() && members.get(peer) == incarnation.as_ref()) {
        return Ok(());
    }
    let rejection = || format!("rejected Raft stream: {peer} is not a member");
    let (Some(incarnation), Ok(_permit)) = (incarnation, running.membership_checks.try_acquire())
    else {
        return Err(rejection());
    };
    let request = JoinRequest::CheckMember {
        peer: peer.clone(),
        incarnation,
    };
    let others = members.keys().filter(|p| *p != running.node_id.peer());
    let mut responses: FuturesUnordered<_> = others
        .map(|member| send_request(&*running.streams, member, &request))
        .collect();
    let confirmed = async {
        while let Some(response) = responses.next().await {
            if matches!(response, Ok(JoinResponse::Membership { is_member: true })) {
                return true;
            }
        }
        false
    };
    match timeout(CONFIRMATION_TIMEOUT, confirmed).await {
        Ok(true) => Ok(()),
        _ => Err(rejection()),
    }
}

/// Responds to a peer that asks whether it is still a member. The response requires a quorum.
pub(crate) async fn respond(
    running: &RunningRaft,
    peer: &PeerId,
    incarnation: Option<Incarnation>,
) -> JoinResponse {
    if running.fenced().is_some() {
        return retry_later("this peer is fenced");
    }
    if running.failure.borrow().is_some() {
        return retry_later("this peer stops");
    }
    if incarnation.is_none() {
        return retry_later("the request contains no incarnation");
    }
    let deadline = Instant::now() + READ_TIMEOUT;
    let read = async {
        let index = running
            .read_index(deadline)
            .await
            .map_err(|e| e.to_string())?;
        let applied = running.wait_applied(index, deadline).await;
        applied.map_err(|e| e.to_string())?;
        let peer = peer.clone();
        let member = running.state.read(move |state| query::member(state, &peer));
        member.await.map_err(|e| e.to_string())
    };
    match read.await {
        Ok(known) => JoinResponse::Membership {
            is_member: known.map(|m| m.incarnation) == incarnation,
        },
        Err(why) => retry_later(&why),
    }
}
