//! Sends the content of the trash to other members before this peer leaves.
//!
//! The holders of a row may never have fetched its content, so the peer sends all that it has. Collections
//! spare the trash on any member, and a restored pin finds its blocks there.
//!
//! **Invariant:** a handover counts only while the live members stay the same. A receiver may otherwise have
//! left, or this peer may have received more.

use std::{collections::BTreeSet, time::Duration};

use futures::{StreamExt, future::select, stream};
use ipfs_cluster_ipfs::{copy::DagPart, embedded::PinDepth};
use ipfs_cluster_protocol::{
    id::{Cid, MemberNo, PeerId, Rev},
    placement::Candidates,
    rpc::{RpcRequest, RpcResponse},
    state::{
        StateHeader, StateRead, StoreError, query,
        trash::{self, Scan},
    },
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{
    Members,
    content::{Content, Position, dag_of},
    rows_of_all_owners,
};
use crate::cluster::{Cluster, ClusterError};

/// Time that a request waits for the end of the handover.
const RESPONSE_TIME: Duration = Duration::from_millis(300);
/// Time that the leader waits for a response.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// Time without a request after which the handover is forgotten.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const CANCEL_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_PAUSE: Duration = Duration::from_secs(2);
const CONCURRENT_PINS: usize = 16;

/// Rows up to a revision, for some members.
#[derive(Debug, Clone, Default)]
struct Scope {
    rev: Rev,
    members: Vec<MemberNo>,
}

impl Scope {
    fn of(state: &dyn StateRead) -> Result<Self, StoreError> {
        let members = query::members(state)?
            .iter()
            .filter(|member| member.down_since.is_none())
            .map(|member| member.number)
            .collect();
        Ok(Self {
            rev: StateHeader::load(state)?.rev,
            members,
        })
    }
}

#[derive(Debug, Default)]
struct Progress {
    asked_at: Option<Instant>,
    /// Whether a request needs more than `done`.
    is_wanted: bool,
    done: Scope,
    rows_left: u64,
    error: Option<String>,
}

/// Handover of this peer. It runs while a removal asks for it.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Handover(watch::Sender<Progress>);

impl Handover {
    pub(in crate::cluster) async fn respond(
        &self,
        rev: Rev,
        members: Vec<MemberNo>,
    ) -> RpcResponse {
        let is_done =
            |progress: &Progress| progress.done.rev >= rev && progress.done.members == members;
        self.0.send_modify(|progress| {
            progress.asked_at = Some(Instant::now());
            progress.is_wanted |= !is_done(progress);
        });
        let _ = timeout(RESPONSE_TIME, self.0.subscribe().wait_for(is_done)).await;
        let progress = self.0.borrow();
        match is_done(&progress) {
            true => RpcResponse::TrashLeft(0, None),
            false => RpcResponse::TrashLeft(progress.rows_left.max(1), progress.error.clone()),
        }
    }
}

struct Pass {
    scope: Scope,
    /// An earlier pass has sent the rows up to this revision.
    after: Rev,
    position: Position,
    /// Sent pins of the page, which a further attempt skips.
    sent: BTreeSet<(Cid, PinDepth)>,
}

impl Cluster {
    /// Returns the number of rows that a leaving peer still has to send, and its last error. The first call sets `up_to`.
    pub(in crate::cluster) async fn trash_left_on(
        &self,
        peer: &PeerId,
        up_to: &mut Option<Rev>,
    ) -> Result<(u64, Option<String>), ClusterError> {
        let (scope, rows, last) = self
            .read_state(|state| {
                Ok((
                    Scope::of(state)?,
                    rows_of_all_owners(state)?,
                    trash::disposals(state)?,
                ))
            })
            .await?;
        if rows == 0 && last.restored == Rev(0) {
            return Ok((0, None));
        }
        let request = RpcRequest::HandOverTrash(*up_to.get_or_insert(scope.rev), scope.members);
        Ok(
            match timeout(QUERY_TIMEOUT, self.call(peer, request)).await {
                Ok(Ok(RpcResponse::TrashLeft(rows, error))) => (rows, error),
                _ => (rows.max(1), None),
            },
        )
    }

    /// Never returns.
    pub(in crate::cluster) async fn hand_over_trash(&self) {
        let progress = &self.0.handover.0;
        loop {
            let _ = progress
                .subscribe()
                .wait_for(|progress| progress.is_wanted)
                .await;
            select(
                Box::pin(self.wait_until_canceled()),
                Box::pin(self.run_passes()),
            )
            .await;
            progress.send_replace(Progress::default());
        }
    }

    /// The receivers may lose their blocks before another removal.
    async fn wait_until_canceled(&self) {
        let (progress, mut was_removing) = (&self.0.handover.0, false);
        while progress
            .borrow()
            .asked_at
            .is_some_and(|at| at.elapsed() < IDLE_TIMEOUT)
        {
            let own = self.member(&self.0.local_peer).await;
            let is_removing = matches!(own, Ok(Some(own)) if own.is_removing());
            if std::mem::replace(&mut was_removing, is_removing) && !is_removing {
                return;
            }
            sleep(CANCEL_INTERVAL).await;
        }
    }

    async fn run_passes(&self) {
        let (progress, mut pass) = (&self.0.handover.0, None);
        loop {
            let _ = progress
                .subscribe()
                .wait_for(|progress| progress.is_wanted)
                .await;
            let result = self.hand_over_page(&mut pass).await;
            progress.send_modify(|progress| {
                progress.error = result.as_ref().err().map(ToString::to_string)
            });
            match result {
                Ok(()) => tokio::task::yield_now().await,
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        }
    }

    async fn start_pass(&self) -> Result<Pass, ClusterError> {
        self.wait_for_latest_writes().await?;
        let (scope, rows) = self
            .read_state(|state| Ok((Scope::of(state)?, rows_of_all_owners(state)?)))
            .await?;
        self.0
            .handover
            .0
            .send_modify(|progress| progress.rows_left = rows);
        let done = self.0.handover.0.borrow().done.clone();
        let after = if done.members == scope.members {
            done.rev
        } else {
            Rev(0)
        };
        Ok(Pass {
            scope,
            after,
            position: Position::Rows(Scan::all()),
            sent: BTreeSet::new(),
        })
    }

    async fn hand_over_page(&self, running: &mut Option<Pass>) -> Result<(), ClusterError> {
        let (members, progress) = (Members::of(self).await?, &self.0.handover.0);
        let live = self.read_state(Scope::of).await?.members;
        let pass = match running {
            Some(pass) if live == pass.scope.members => pass,
            _ => running.insert(self.start_pass().await?),
        };
        let (position, after) = (pass.position.clone(), pass.after);
        let (mut page, next) = self
            .read_state(move |state| position.read(state, &members, after))
            .await?;
        let (mut seen, candidates) = (pass.sent.clone(), &self.0.leader.candidates().await?);
        page.retain(|content| seen.insert(dag_of(&content.spec)));
        let send = |content: Content| async move {
            self.hand_over_pin(&content, candidates)
                .await
                .map(|()| dag_of(&content.spec))
        };
        let (mut sends, mut result) = (
            stream::iter(page)
                .map(send)
                .buffer_unordered(CONCURRENT_PINS),
            Ok(()),
        );
        while let Some(sent) = sends.next().await {
            progress.send_modify(|progress| {
                progress.rows_left = progress.rows_left.saturating_sub(sent.is_ok().into())
            });
            result = result.and(sent.map(|dag| _ = pass.sent.insert(dag)));
        }
        result?;
        pass.sent.clear();
        if let Some(next) = next {
            pass.position = next;
        } else if let Some(pass) = running.take() {
            progress
                .send_modify(|progress| (progress.done, progress.is_wanted) = (pass.scope, false));
        }
        Ok(())
    }

    /// Prefers the other holders, on which the blocks need no further space.
    async fn hand_over_pin(
        &self,
        Content {
            spec,
            holders,
            give_up,
            ..
        }: &Content,
        candidates: &Candidates,
    ) -> Result<(), ClusterError> {
        let ((cid, depth), rules) = (dag_of(spec), spec.placement().rules);
        if self.0.ipfs.denylist().check_cid(&cid).is_err() || self.0.ipfs.lacks_block(cid).await {
            return Ok(());
        }
        let suitable = candidates
            .obstacles(spec.size, &rules)
            .filter(|(peer, why)| why.is_none() && !holders.contains(peer));
        let mut others = Vec::from_iter(suitable.map(|(peer, _)| peer.clone()));
        let first = usize::from(cid.to_bytes().pop().unwrap_or(0)) % others.len().max(1);
        others.rotate_left(first);
        let mut peers = [holders.clone(), others].concat();
        peers.retain(|peer| {
            self.is_reachable(peer)
                && candidates.permit(&rules, peer)
                && self.monitor().has_other_store(peer, &self.0.local_peer)
        });
        let mut cause = "no other peer has the space and the tags".to_owned();
        for peer in peers {
            match self.send_stored(DagPart::new(cid, depth), peer).await {
                Ok(()) => return Ok(()),
                Err(error) => cause = error,
            }
        }
        Err(ClusterError::invalid(format!(
            "{cause}; add a peer, or run `ipfs-cluster-ctl {give_up}`"
        )))
    }
}
