//! Finds the content of the trash that would leave the cluster with a member that cannot send it.
//!
//! **Invariant:** only a running peer that has hashed all blocks of a row counts. The holders of a row may never have fetched its
//! content, and a handover may have brought it to any member.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::take,
    time::Duration,
};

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
    id::{Cid, PeerId, Rev},
    pin::{PinSpec, PinType},
    rpc::{RpcRequest, RpcResponse},
    state::{Member, query, trash::Scan},
    time::Timestamp,
    trash::TrashRow,
};
use parking_lot::Mutex;
use tokio::{
    task::{JoinSet, yield_now},
    time::{Instant, sleep_until, timeout},
};

use super::{
    Members, Rows,
    content::{Content, Position, dag_of},
    rows_of_all_owners,
};
use crate::cluster::{Cluster, ClusterError};

/// Maximum number of pages that an estimate reads. The console repeats it every few seconds.
const EXAMINED_PAGES_MAX: usize = 100;
const CONCURRENT_ROWS: usize = 16;
/// Time that a request waits for the end of a walk.
const RESPONSE_TIME: Duration = Duration::from_millis(300);
/// Time without a request after which a walk gives way to others.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Error of a walk that has not ended. Other members compare this text, so it must not change.
const STILL_READS: &str = "the peer still reads the blocks";
/// Time for which a collection waits for the walks through one pin.
const WALKS_TIMEOUT: Duration = Duration::from_secs(3600);
/// Number of lacking pins at which a pass ends.
const FOUND_MAX: usize = 10_000;
/// Time after which a search examines the lacking pins again. They may have expired, been given up or been added again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);

type Dag = (Cid, PinDepth);
/// DAG, and the time of the last damage before its walk.
type WalkKey = (Dag, Option<Timestamp>);
type Walk = Shared<BoxFuture<'static, bool>>;

/// Walks through DAGs on this peer, with the times of their last requests. New damage starts other walks.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Walks(Mutex<BTreeMap<WalkKey, (Walk, Instant)>>);

impl Walks {
    /// Responds whether the node has all blocks of a DAG, or with an error until that is known.
    pub(in crate::cluster) async fn respond(&self, cluster: &Cluster, dag: Dag) -> RpcResponse {
        let key = (dag, cluster.ledger().damaged_at());
        let walk = {
            let mut walks = self.0.lock();
            walks
                .retain(|(_, at), (_, asked_at)| *at == key.1 && asked_at.elapsed() < IDLE_TIMEOUT);
            let walk = match walks.remove(&key) {
                Some((walk, _)) => walk,
                None if walks.len() < 4 * CONCURRENT_ROWS => {
                    start_walk(cluster.ipfs().clone(), dag)
                }
                None => return RpcResponse::Error("too many walks run".to_owned()),
            };
            walks.insert(key, (walk.clone(), Instant::now()));
            walk
        };
        let result = timeout(RESPONSE_TIME, walk).await.ok();
        let Some(result) = result.filter(|_| cluster.ledger().damaged_at() == key.1) else {
            return RpcResponse::Error(STILL_READS.to_owned());
        };
        self.0.lock().remove(&key);
        RpcResponse::Bool(result)
    }
}

fn dag_request(spec: &PinSpec) -> RpcRequest {
    RpcRequest::HasDag(spec.cid, spec.mode, spec.pin_type == PinType::Shard)
}

fn start_walk(node: SharedIpfs, (cid, depth): Dag) -> Walk {
    let mut task = JoinSet::new();
    task.spawn(async move { is_stored(&*node, DagPart::new(cid, depth)).await });
    // A copy that the node cannot read does not count.
    let result = async move { matches!(task.join_next().await, Some(Ok(Ok(true)))) };
    result.boxed().shared()
}

/// Search through the trash. Each step continues it.
#[derive(Debug)]
pub(in crate::cluster) struct Search {
    /// `None` after the last page.
    position: Option<Position>,
    /// Content of the present page that is neither confirmed nor found to be lacking.
    open: Vec<Content>,
    /// Content that no running peer has, with the commands that give it up.
    found: BTreeMap<Dag, String>,
    /// Result of the previous pass. This pass examines nothing else.
    earlier: BTreeMap<Dag, String>,
    /// Whether a pass has ended at [`FOUND_MAX`].
    is_partial: bool,
    ended_at: Option<Instant>,
}

impl Default for Search {
    fn default() -> Self {
        Self {
            position: Some(Position::Rows(Scan::all())),
            open: Vec::new(),
            found: BTreeMap::new(),
            earlier: BTreeMap::new(),
            is_partial: false,
            ended_at: None,
        }
    }
}

impl Search {
    /// Returns the number of the pins that no running peer has, and the command that gives up one of them.
    pub(in crate::cluster) fn lacking(&self) -> Option<(usize, &str)> {
        let known = [&self.found, &self.earlier]
            .into_iter()
            .max_by_key(|all| all.len())?;
        Some((known.len(), known.values().next()?))
    }

    fn repeat_if_due(&mut self) {
        if !self.found.is_empty()
            && self
                .ended_at
                .is_some_and(|at| at.elapsed() >= REPEAT_INTERVAL)
        {
            *self = Self {
                earlier: take(&mut self.found),
                is_partial: self.is_partial,
                ..Self::default()
            };
        }
    }

    fn end_pass(&mut self) {
        self.earlier.clear();
        self.is_partial |= self.found.len() >= FOUND_MAX;
        match self.found.is_empty() && self.is_partial {
            true => *self = Self::default(),
            false => self.ended_at = Some(Instant::now()),
        }
    }
}

impl Cluster {
    /// Continues a search until `deadline`. Returns whether it has ended.
    pub(in crate::cluster) async fn search_lost_trash(
        &self,
        leaving: &PeerId,
        search: &mut Search,
        deadline: Instant,
    ) -> Result<bool, ClusterError> {
        search.repeat_if_due();
        let others = &self.0.leader.other_stores(leaving).await?;
        while search.ended_at.is_none() {
            if search.open.is_empty() {
                let Some(position) = search
                    .position
                    .clone()
                    .filter(|_| search.found.len() < FOUND_MAX)
                else {
                    search.end_pass();
                    continue;
                };
                let members = Members::of(self).await?;
                let page = self.read_state(move |state| position.read(state, &members, Rev(0)));
                (search.open, search.position) = page.await?;
                search.open.retain(|content| {
                    content.may_be_on(leaving)
                        && (search.earlier.is_empty()
                            || search.earlier.contains_key(&dag_of(&content.spec)))
                        && self.0.ipfs.denylist().check_cid(&content.spec.cid).is_ok()
                });
                yield_now().await;
            }
            let open = &search.open;
            let answers = stream::iter(0..open.len())
                .map(|at| async move { Some((at, self.is_stored_on(&open[at], others).await?)) })
                .buffer_unordered(CONCURRENT_ROWS)
                .take_until(sleep_until(deadline));
            let answers: Vec<Option<(usize, bool)>> = Box::pin(answers.collect()).await;
            let answers = BTreeMap::from_iter(answers.into_iter().flatten());
            for (at, content) in take(&mut search.open).into_iter().enumerate() {
                match answers.get(&at) {
                    None => search.open.push(content),
                    Some(false) => {
                        drop(search.found.insert(dag_of(&content.spec), content.give_up))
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

    /// Returns whether another member confirms all blocks of a pin. Waits while a member reads them.
    pub(crate) async fn is_stored_elsewhere(&self, spec: &PinSpec) -> Result<bool, ClusterError> {
        let deadline = Instant::now() + WALKS_TIMEOUT;
        for member in self.0.leader.other_stores(&self.0.local_peer).await? {
            while Instant::now() < deadline {
                match self.call(&member.peer, dag_request(spec)).await {
                    Ok(RpcResponse::Bool(true)) => return Ok(true),
                    Ok(RpcResponse::Error(error)) if error == STILL_READS => {}
                    _ => break,
                }
            }
        }
        Ok(false)
    }

    /// Returns whether one of these members has some content, or `None` if that is not known yet.
    async fn is_stored_on(&self, content: &Content, members: &[Member]) -> Option<bool> {
        let (spec, mut members) = (&content.spec, Vec::from_iter(members));
        members.sort_by_key(|member| !content.holders.contains(&member.peer));
        let mut result = Some(false);
        for member in members {
            match self.call(&member.peer, dag_request(spec)).await {
                Ok(RpcResponse::Bool(true)) => return Some(true),
                Ok(RpcResponse::Bool(false)) => {}
                _ => result = None,
            }
        }
        result
    }

    /// Estimates the rows of all owners that only one member has, without asking the peers. Unexamined rows count.
    pub(in crate::cluster) async fn trash_only_on(
        &self,
        leaving: &PeerId,
    ) -> Result<u64, ClusterError> {
        let (members, mut staying) = (
            Members::of(self).await?,
            self.0.leader.other_stores(leaving).await?,
        );
        staying.retain(|member| !member.is_removing());
        let leaves = |row: &&TrashRow| {
            row.keeps_blocks()
                && Content::of_row(row, &members).may_be_on(leaving)
                && !staying
                    .iter()
                    .any(|member| row.holders.contains(&member.number))
        };
        let mut count = self.read_state(rows_of_all_owners).await?;
        let mut rows = Rows {
            scans: [Scan::all()].into(),
            ..Rows::default()
        };
        for _ in 0..EXAMINED_PAGES_MAX {
            let Some(page) = rows.next(self).await? else {
                break;
            };
            let cids = page
                .iter()
                .filter(leaves)
                .map(|row| row.part_of().unwrap_or(row.claim.spec.cid));
            let cids = Vec::from_iter(BTreeSet::from_iter(cids));
            let pins = self.read_state(move |state| query::pins_by_cid(state, &cids));
            let unpinned = pins.await?.iter().filter(|pin| pin.is_none()).count();
            count = count.saturating_sub((page.len() - unpinned) as u64);
        }
        Ok(count)
    }
}
