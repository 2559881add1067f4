//! Finds the content of the trash that would leave the cluster with a member that cannot send it.
//!
//! **Invariant:** only a running peer that has hashed all blocks of a row counts. The holders of a row may never have fetched its
//! content, and a handover may have brought it to any member.

use std::{collections::BTreeMap, time::Duration};

use futures::{
    FutureExt, StreamExt,
    future::{BoxFuture, Shared},
    stream,
};
use ipfs_cluster_ipfs::{
    SharedIpfs,
    copy::{DagPart, is_stored},
    embedded::PinDepth,
};
use ipfs_cluster_protocol::{
    id::{Cid, MemberNo},
    pin::PinType,
    rpc::{RpcRequest, RpcResponse},
    state::{Member, query, trash::Scan},
    trash::{Removal, TrashRow},
};
use parking_lot::Mutex;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};

use super::{Members, Rows, command_to_give_up, rows_of_all_owners};
use crate::cluster::{Cluster, ClusterError};

/// Maximum number of pages that an estimate reads. The console repeats it every few seconds.
const EXAMINED_PAGES_MAX: usize = 100;
const CONCURRENT_ROWS: usize = 16;
/// Time that a request waits for the end of a walk.
const RESPONSE_TIME: Duration = Duration::from_millis(300);
/// Time without a request after which a walk ends.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after which a search that has found rows starts again. They may have expired or been given up.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);

type Walk = Shared<BoxFuture<'static, Result<bool, String>>>;

/// Walks through DAGs on this peer, with the times of their last requests.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Walks(Mutex<BTreeMap<(Cid, PinDepth), (Walk, Instant)>>);

impl Walks {
    /// Responds whether the node has all blocks of a DAG, or with an error until that is known.
    pub(in crate::cluster) async fn respond(
        &self,
        node: &SharedIpfs,
        dag: (Cid, PinDepth),
    ) -> RpcResponse {
        let walk = {
            let mut walks = self.0.lock();
            walks.retain(|_, (_, asked_at)| asked_at.elapsed() < IDLE_TIMEOUT);
            let walk = match walks.remove(&dag) {
                Some((walk, _)) => walk,
                None if walks.len() < 4 * CONCURRENT_ROWS => start_walk(node.clone(), dag),
                None => return RpcResponse::Error("too many walks run".to_owned()),
            };
            walks.insert(dag, (walk.clone(), Instant::now()));
            walk
        };
        let Ok(result) = timeout(RESPONSE_TIME, walk).await else {
            return RpcResponse::Error("the peer still reads the blocks".to_owned());
        };
        self.0.lock().remove(&dag);
        result.map_or_else(RpcResponse::Error, RpcResponse::Bool)
    }
}

fn start_walk(node: SharedIpfs, (cid, depth): (Cid, PinDepth)) -> Walk {
    let mut task = JoinSet::new();
    task.spawn(async move { is_stored(&*node, DagPart::new(cid, depth)).await });
    let result = async move {
        match task.join_next().await {
            Some(Ok(result)) => result.map_err(|error| error.to_string()),
            _ => Err("the peer stops".to_owned()),
        }
    };
    result.boxed().shared()
}

/// Search through the trash. Each step continues it.
#[derive(Debug)]
pub(in crate::cluster) struct Search {
    rows: Rows,
    /// Rows of the present page that are neither confirmed nor found to be lacking.
    open: Vec<TrashRow>,
    ended_at: Option<Instant>,
    /// Number of the rows that no running peer has, and the command that gives up the first one.
    pub(in crate::cluster) lacking: Option<(u64, String)>,
}

impl Default for Search {
    fn default() -> Self {
        Self {
            rows: Rows::of_all_owners(),
            open: Vec::new(),
            ended_at: None,
            lacking: None,
        }
    }
}

impl Cluster {
    /// Continues a search until `deadline`. Returns whether it has examined all rows.
    pub(in crate::cluster) async fn search_lost_trash(
        &self,
        leaving: &Member,
        search: &mut Search,
        deadline: Instant,
    ) -> Result<bool, ClusterError> {
        if search.lacking.is_some()
            && search
                .ended_at
                .is_some_and(|at| at.elapsed() >= REPEAT_INTERVAL)
        {
            *search = Search::default();
        }
        let (members, others) = (
            Members::of(self).await?,
            &self.0.leader.other_stores(&leaving.peer).await?,
        );
        let may_have = |row: &TrashRow| {
            let is_other =
                |holder: &MemberNo| *holder != leaving.number && members.0.contains_key(holder);
            row.holders.is_empty() || !row.holders.iter().all(is_other)
        };
        while search.ended_at.is_none() {
            if search.open.is_empty() {
                // After an error, the next step must not skip the page.
                let mut rows = search.rows.clone();
                match rows.next(self).await? {
                    Some(page) => search.open = self.unpinned_rows(page, may_have).await?,
                    None => search.ended_at = Some(Instant::now()),
                }
                search.rows = rows;
            }
            let open = &search.open;
            let answers = stream::iter(0..open.len())
                .map(|at| async move { Some((at, self.is_stored_on(&open[at], others).await?)) })
                .buffer_unordered(CONCURRENT_ROWS)
                .take_until(sleep_until(deadline));
            let answers: Vec<Option<(usize, bool)>> = Box::pin(answers.collect()).await;
            let answers = BTreeMap::from_iter(answers.into_iter().flatten());
            for (at, row) in std::mem::take(&mut search.open).into_iter().enumerate() {
                match answers.get(&at) {
                    None => search.open.push(row),
                    Some(false) => {
                        search
                            .lacking
                            .get_or_insert_with(|| (0, command_to_give_up(&row)))
                            .0 += 1
                    }
                    Some(true) => {}
                }
            }
            if !search.open.is_empty() || Instant::now() >= deadline {
                break;
            }
        }
        Ok(search.ended_at.is_some())
    }

    /// Returns whether one of these members has the content of a row, or `None` if that is not known yet.
    async fn is_stored_on(&self, row: &TrashRow, members: &[Member]) -> Option<bool> {
        let (spec, mut members) = (&row.claim.spec, Vec::from_iter(members));
        members.sort_by_key(|member| !row.holders.contains(&member.number));
        let mut result = Some(false);
        for member in members {
            let request = RpcRequest::HasDag(spec.cid, spec.mode, spec.pin_type == PinType::Shard);
            match self.call(&member.peer, request).await {
                Ok(RpcResponse::Bool(true)) => return Some(true),
                Ok(RpcResponse::Bool(false)) => {}
                _ if self.0.monitor.uncounted_store(&member.peer).is_some() => {}
                _ => result = None,
            }
        }
        result
    }

    /// Returns the selected rows whose blocks peers keep only for the trash.
    async fn unpinned_rows(
        &self,
        mut rows: Vec<TrashRow>,
        is_selected: impl Fn(&TrashRow) -> bool,
    ) -> Result<Vec<TrashRow>, ClusterError> {
        let is_allowed = |row: &TrashRow| {
            self.0
                .ipfs
                .denylist()
                .check_cid(&row.claim.spec.cid)
                .is_ok()
        };
        rows.retain(|row| row.keeps_blocks() && is_selected(row) && is_allowed(row));
        let cids = Vec::from_iter(rows.iter().map(|row| row.claim.spec.cid));
        let pins = self.read_state(move |state| query::pins_by_cid(state, &cids));
        let rows = rows.into_iter().zip(pins.await?).filter(|(row, pin)| {
            pin.as_ref()
                .is_none_or(|pin| !pin.spec.mode.covers(row.claim.spec.mode))
        });
        Ok(rows.map(|(row, _)| row).collect())
    }

    /// Estimates the rows of all owners that only one member has, without asking the peers. Unexamined rows count.
    pub(in crate::cluster) async fn trash_only_on(
        &self,
        leaving: MemberNo,
    ) -> Result<u64, ClusterError> {
        let mut staying = self.members().await?;
        staying.retain(|member| {
            member.number != leaving && !member.is_removing() && member.down_since.is_none()
        });
        let (mut count, mut rows) = (
            self.read_state(rows_of_all_owners).await?,
            Rows::of_all_owners(),
        );
        // The holders of an interrupted write are unknown.
        let leaves = |row: &TrashRow| {
            row.reason == Removal::Interrupted
                || row.holders.contains(&leaving)
                    && !staying
                        .iter()
                        .any(|member| row.holders.contains(&member.number))
        };
        for _ in 0..EXAMINED_PAGES_MAX {
            let Some(page) = rows.next(self).await? else {
                break;
            };
            let others = page.len() - self.unpinned_rows(page, leaves).await?.len();
            count = count.saturating_sub(others as u64);
        }
        Ok(count)
    }
}

impl Rows {
    fn of_all_owners() -> Self {
        Self {
            scans: [Scan::all()].into(),
            ..Self::default()
        }
    }
}
