//! Keeps the replica index up to date with the state and the members, and records first copies.

use std::{sync::Arc, time::Duration};

use futures::FutureExt;
use ipfs_cluster_consensus::storage::{ChangeSet, StateStore};
use ipfs_cluster_protocol::{
    api::{overview::PinClasses, time::Time},
    command::{Command, LEVEL_COPIES},
    id::{PeerId, PinSeq, Rev},
    limits::{PAGE_MAX, RECORDED_COPIES_MAX},
    state::{Member, StateHeader, StateRead, query},
};
use ipfs_cluster_runtime::{env::wall_clock, member_watch::MemberWatch};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, timeout},
};

use crate::{
    cluster::{ClusterError, CoreParts, leader::Leader},
    monitor::Monitor,
    status::{
        ReplicaIndex, StatusTables,
        replicas::{ReplicaMember, ReplicaMembers},
    },
};

/// Interval between two counts of at most [`SMALL_INDEX_BLOCKS`] blocks.
const SMALL_COUNT_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between two counts of a larger index.
const COUNT_INTERVAL: Duration = Duration::from_secs(5);
/// Number of blocks of 65,536 pins that need little time.
const SMALL_INDEX_BLOCKS: usize = 16;
/// Time that the status tables of the other members have to arrive after a start. Without them, all
/// pins would seem to lack replicas.
const TABLES_TIMEOUT: Duration = Duration::from_secs(60);

/// Time that a request waits for the count of its own changes.
const RECENT_COUNT_TIMEOUT: Duration = Duration::from_millis(500);
/// Time that a request waits for the first count after a start.
const FIRST_COUNT_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between two checks whether the status tables have arrived.
const TABLES_INTERVAL: Duration = Duration::from_millis(100);
/// Pause between two records of copies, which leaves the log to the clients.
const RECORD_PAUSE: Duration = Duration::from_millis(100);

/// Updates and counts the replica index.
#[derive(Debug)]
pub(crate) struct ReplicaCounter {
    state: StateStore,
    members: MemberWatch,
    monitor: Monitor,
    tables: StatusTables,
    index: ReplicaIndex,
    leader: Leader,
    wanted: Notify,
    counted: watch::Sender<LastCount>,
}

#[derive(Debug, Default)]
struct LastCount {
    rev: Rev,
    started_at: Option<Instant>,
}

impl ReplicaCounter {
    pub(crate) fn new(parts: &CoreParts, index: ReplicaIndex) -> Self {
        Self {
            state: parts.consensus.state().clone(),
            members: parts.consensus.members(),
            monitor: parts.monitor.clone(),
            tables: parts.tables.clone(),
            index,
            leader: parts.leader.clone(),
            wanted: Notify::new(),
            counted: watch::Sender::default(),
        }
    }

    /// Waits until a small index contains the changes that this peer has applied, and its status tables.
    pub(crate) async fn count_recent_pins(&self) {
        let index = &self.index;
        if index.counts().is_none() || index.block_count() > SMALL_INDEX_BLOCKS {
            return;
        }
        let (rev, called_at) = (self.state.applied().borrow().rev, Instant::now());
        let mut counted = self.counted.subscribe();
        self.wanted.notify_one();
        let recent = counted.wait_for(|it| it.rev >= rev && it.started_at >= Some(called_at));
        let _ = timeout(RECENT_COUNT_TIMEOUT, recent).await;
    }

    /// Returns a value that changes with the revision and with the result of the count.
    pub(crate) fn version(&self) -> (Rev, Option<PinClasses>) {
        let untimed = |classes| PinClasses {
            counted_at: Time::ZERO,
            ..classes
        };
        let rev = self.counted.borrow().rev;
        (rev, self.index.classes().map(untimed))
    }

    pub(crate) async fn next_count(&self) {
        let _ = self.counted.subscribe().changed().await;
    }

    /// Waits briefly for the first count. Returns whether the count ended during the call.
    pub(crate) async fn wait_for_first_count(&self) -> bool {
        let mut counted = self.counted.subscribe();
        self.index.counts().is_none()
            && timeout(FIRST_COUNT_TIMEOUT, counted.changed())
                .await
                .is_ok()
    }

    /// Updates the replica index until the peer stops. Starts after the recovery.
    pub(crate) async fn run(&self) {
        tokio::join!(self.count_periodically(), self.record_after_counts());
    }

    async fn record_after_counts(&self) {
        let mut counted = self.counted.subscribe();
        while counted.changed().await.is_ok() {
            let as_of = counted.borrow_and_update().rev;
            if let Err(e) = self.record_copies(as_of).await {
                tracing::debug!(error = %e, "failed to record copies of pins");
            }
        }
    }

    /// Commits which pins have received their first copy, if this peer leads. The status tables
    /// would forget a copy with the restart or the removal of its holder.
    async fn record_copies(&self, as_of: Rev) -> Result<(), ClusterError> {
        let mut from = PinSeq(0);
        while self.leader.is_leader() {
            let seqs = self.index.unrecorded_pins(from, RECORDED_COPIES_MAX);
            let Some(last) = seqs.last() else { break };
            from = last.next();
            if self.state.read(StateHeader::load).await?.feature_level < LEVEL_COPIES {
                break;
            }
            let command = Command::RecordCopies { as_of, seqs };
            self.leader.propose_internal(command).await?;
            sleep(RECORD_PAUSE).await;
        }
        Ok(())
    }

    async fn count_periodically(&self) {
        let started = Instant::now();
        let changes = self.state.changes().subscribe();
        let mut processed = Rev(0);
        let mut has_tables = false;
        loop {
            let started_at = Some(Instant::now());
            if let Some(changed) = changes.next(processed).now_or_never() {
                processed = changed.up_to;
                if let Err(e) = self.update_replica_index(&changed).await {
                    tracing::warn!(error = %e, "failed to read state for replica index");
                    // Outdated counts would hide a loss.
                    self.index.clear();
                    return std::future::pending().await;
                }
            }
            has_tables = has_tables || started.elapsed() >= TABLES_TIMEOUT || self.has_tables();
            if has_tables {
                match self.count_replicas().await {
                    Ok(()) => drop(self.counted.send_replace(LastCount {
                        rev: processed,
                        started_at,
                    })),
                    Err(e) => tracing::debug!(error = %e, "failed to count replicas"),
                }
            }
            let blocks = self.index.block_count();
            let interval = match blocks <= SMALL_INDEX_BLOCKS {
                _ if !has_tables => TABLES_INTERVAL,
                true => SMALL_COUNT_INTERVAL,
                false => COUNT_INTERVAL,
            };
            // Requests shorten only the pause of a small index.
            let _ = timeout(interval, self.wanted.notified()).await;
        }
    }

    /// Returns whether the status tables of all members that respond have arrived. A member counts
    /// as responding until its first ping is overdue.
    fn has_tables(&self) -> bool {
        let mut live: Vec<PeerId> = self.members.borrow().members.keys().cloned().collect();
        let silent = self.monitor.expired_pings();
        live.retain(|peer| !silent.contains(peer));
        live.iter().all(|peer| self.monitor.has_responded(peer))
            && self
                .tables
                .read(|tables| live.iter().all(|peer| tables.as_of(peer) > Rev(0)))
    }

    async fn update_replica_index(&self, changed: &ChangeSet) -> Result<(), ClusterError> {
        let index = &self.index;
        if changed.everything {
            index.clear();
            let mut next = Some(PinSeq(0));
            while let Some(from) = next {
                let read = move |state: &dyn StateRead| query::replicas_page(state, from, PAGE_MAX);
                let page = self.state.read(read).await?;
                let pins = page.items.into_iter();
                let pins = Vec::from_iter(pins.map(|(seq, pin)| (seq, Some(pin))));
                // The state does not tell, so each pin that never had a copy counts.
                index.mark_restored(&pins, |_| true);
                index.record(&pins);
                next = page.next;
            }
        }
        let seqs = &changed.seqs | &changed.restored;
        let mut seqs = seqs.iter().map(PinSeq).peekable();
        while seqs.peek().is_some() {
            let page: Vec<PinSeq> = seqs.by_ref().take(PAGE_MAX).collect();
            let read = move |state: &dyn StateRead| {
                let pins = page.into_iter();
                pins.map(|seq| Ok((seq, query::replicas(state, seq)?)))
                    .collect::<Result<Vec<_>, _>>()
            };
            let pins = self.state.read(read).await?;
            index.mark_restored(&pins, |seq| changed.restored.contains(seq.0));
            index.record(&pins);
        }
        Ok(())
    }

    /// Counts the blocks that changed.
    async fn count_replicas(&self) -> Result<(), ClusterError> {
        let members = Arc::new(self.replica_members().await?);
        let index = &self.index;
        for segment in index.outdated_blocks(&self.tables, &members) {
            let (index, tables) = (index.clone(), self.tables.clone());
            let members = members.clone();
            // Each block has its own read, because a long one would delay others.
            self.state
                .read(move |state| index.count_block(state, &tables, &members, segment))
                .await?;
        }
        index.publish_counts(&members, wall_clock());
        Ok(())
    }

    /// Returns the members, and whether they and their IPFS nodes respond.
    async fn replica_members(&self) -> Result<ReplicaMembers, ClusterError> {
        let read = |state: &dyn StateRead| {
            let removed = query::removed_members(state)?;
            Ok((query::members(state)?, removed))
        };
        let (members, removed) = self.state.read(read).await?;
        let monitor = &self.monitor;
        let present = members.into_iter().map(|member| ReplicaMember {
            number: member.number,
            is_live: monitor.is_live(&member),
            peer: member.peer,
        });
        Ok(ReplicaMembers {
            present: present.collect(),
            removed: removed.iter().map(|member| member.number).collect(),
        })
    }

    /// Returns the classes of the pins before and after a stop of a member. If the member or its
    /// store is down, the first ones are those after its return.
    pub(crate) async fn classes_if_stopped(
        &self,
        member: &Member,
    ) -> Result<(PinClasses, PinClasses), ClusterError> {
        let mut now = self.replica_members().await?;
        let mut later = now.clone();
        for (now, later) in now.present.iter_mut().zip(&mut later.present) {
            if now.peer == member.peer {
                now.is_live = true;
                later.is_live = false;
            }
        }
        let mut classes = (PinClasses::default(), PinClasses::default());
        for segment in self.index.segments() {
            let (index, tables) = (self.index.clone(), self.tables.clone());
            let (now, later) = (now.clone(), later.clone());
            let read = move |state: &dyn StateRead| {
                let before = index.classes_with(state, &tables, &now, segment)?;
                Ok((before, index.classes_with(state, &tables, &later, segment)?))
            };
            let (before, after) = self.state.read(read).await?;
            classes.0.add(&before);
            classes.1.add(&after);
        }
        Ok(classes)
    }
}
