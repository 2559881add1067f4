//! Implements openraft's state machine with [`StateStore`] and `ipfs_cluster_core::state::apply`.

use std::{io, sync::Arc};

use futures::{Stream, StreamExt};
use ipfs_cluster_protocol::{
    command::{CommandBatch, ENTRY_FORMAT},
    id::{LogIndex, PeerId, Rev},
    limits,
    mutation::{Mutation, is_injected},
    records::ChangedRow,
    state::{self, PinChange, StateHeader, query, tx::StoreError},
    state_hashes::StateHash,
};
use ipfs_cluster_runtime::{env::wall_clock, member_watch::MemberPublisher};
use openraft::{
    EntryPayload, OptionalSend, RaftSnapshotBuilder, Snapshot,
    entry::RaftEntry,
    storage::{EntryResponder, RaftStateMachine},
};
use roaring::RoaringTreemap;
use tokio::sync::watch;

use super::{
    CommandOutcomes, EncodedBatch, Entry, LogId, SnapshotMeta, StoredMembership, TypeConfig, wire,
};
use crate::{
    events::{EntryEvents, EventLog},
    mirrors::Mirrors,
    state_check::StateCheck,
    storage::{
        AppliedPosition, ApplyTransaction, Position, ReadError, ReceivedSnapshot, SnapshotSource,
        StateStore,
    },
};

/// Maximum number of entries applied in one job of the executor.
const APPLY_BATCH_MAX: usize = 64;

/// The state of this peer as openraft sees it.
#[derive(Debug, Clone)]
pub(crate) struct StateMachine {
    pub(crate) store: StateStore,
    pub(crate) local_peer: PeerId,
    pub(crate) members: MemberPublisher,
    pub(crate) state_check: StateCheck,
    pub(crate) events: EventLog,
    pub(crate) mirrors: Mirrors,
    /// Set when openraft has stopped. Its worker runs on, and the sender learns of the end from the drop of this receiver.
    pub(crate) has_stopped: watch::Receiver<bool>,
}

/// Content of a snapshot.
#[derive(Debug)]
pub(crate) enum SnapshotData {
    /// State of this peer. The sender reads it from the state file.
    Local(SnapshotSource),
    /// State of another peer, verified and stored in a separate file.
    Received(Box<ReceivedSnapshot>),
}

type LocalSnapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotData>;

fn io_error(e: ReadError) -> io::Error {
    io::Error::other(e)
}

impl StateMachine {
    /// Publishes the members in the applied state.
    pub(crate) async fn publish_members(&self) -> io::Result<()> {
        let read = self
            .store
            .read(|state| Ok((StateHeader::load(state)?, query::members(state)?)));
        let (header, members) = read.await.map_err(io_error)?;
        let members = members.into_iter().map(|m| (m.peer, m.incarnation));
        let members = members.collect();
        self.members.send_modify(|list| {
            *list = Arc::new(list.update(&self.local_peer, &header, members));
        });
        Ok(())
    }

    /// Publishes the records of the applied state.
    pub(crate) async fn load_records(&self) -> io::Result<()> {
        self.mirrors.load(&self.store).await.map_err(io_error)
    }

    fn snapshot(&self) -> io::Result<LocalSnapshot> {
        let (position, source) = self.store.snapshot();
        Ok(Snapshot {
            meta: snapshot_meta(&position)?,
            snapshot: SnapshotData::Local(source),
        })
    }
}

/// Converts the position of a state for openraft.
pub(crate) fn snapshot_meta(position: &Position) -> io::Result<SnapshotMeta> {
    Ok(SnapshotMeta {
        last_log_id: position.log.map(wire::to_log_id),
        last_membership: stored_membership(position)?,
    })
}

fn stored_membership(position: &Position) -> io::Result<StoredMembership> {
    wire::decode_membership(&position.membership).map_err(io::Error::other)
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let position = self.store.position();
        Ok((
            position.log.map(wire::to_log_id),
            stored_membership(&position)?,
        ))
    }

    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut batches = entries.ready_chunks(APPLY_BATCH_MAX);
        while let Some(batch) = batches.next().await {
            // The next start applies these entries. openraft expects that the stream is read to its end.
            if *self.has_stopped.borrow() {
                continue;
            }
            let mut entries = Vec::with_capacity(batch.len());
            let mut responders = Vec::with_capacity(batch.len());
            for item in batch {
                let (entry, responder) = item?;
                entries.push(entry);
                responders.push(responder);
            }
            let applied = entries.last().map(|entry| LogIndex(entry.log_id().index));
            let (outcomes, changes) = apply_batch(&self.store, entries).await.map_err(io_error)?;
            let feed = self.store.changes();
            feed.record_restores(&changes.pins, &changes.restored, changes.rev);
            self.state_check.record(changes.hashes);
            let published = self.mirrors.update(&self.store, changes.records);
            published.await.map_err(io_error)?;
            if changes.members_changed {
                self.publish_members().await?;
            }
            // Requests wait for this index before they use the published records and members.
            if let Some(applied) = applied {
                self.events.record(changes.events, applied);
            }
            for (responder, outcomes) in responders.into_iter().zip(outcomes) {
                if let Some(responder) = responder {
                    responder.send(outcomes);
                }
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> Result<(), io::Error> {
        let received = match snapshot {
            SnapshotData::Received(received) => *received,
            // The state file already contains the snapshot.
            SnapshotData::Local(source) if source.belongs_to(&self.store) => return Ok(()),
            SnapshotData::Local(source) => self.store.copy_from(source).await.map_err(io_error)?,
        };
        if snapshot_meta(&received.position)? != *meta {
            return Err(io::Error::other("snapshot does not match its metadata"));
        }
        self.store.install(received).await.map_err(io_error)?;
        self.state_check
            .reset(&self.store)
            .await
            .map_err(io_error)?;
        let position = self.store.position();
        self.store.changes().add_everything(position.rev);
        let applied = AppliedPosition::from(&position);
        if !is_injected(Mutation::RecordsStaleAfterSnapshot) {
            self.load_records().await?;
        }
        self.events.reset(applied.index, applied.log_time);
        self.publish_members().await
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<LocalSnapshot>, io::Error> {
        if self.store.synced().log.is_none() {
            return Ok(None);
        }
        self.snapshot().map(Some)
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;

    /// Syncs the state file, which is the snapshot.
    async fn build_snapshot(&mut self) -> Result<LocalSnapshot, io::Error> {
        let position = self.store.sync().await.map_err(io_error)?;
        Ok(Snapshot {
            meta: snapshot_meta(&position)?,
            snapshot: SnapshotData::Local(self.store.snapshot_at(&position)),
        })
    }
}

/// Changes of the state by several entries.
#[derive(Debug, Default)]
pub(crate) struct AppliedChanges {
    pins: Vec<PinChange>,
    restored: RoaringTreemap,
    rev: Rev,
    members_changed: bool,
    /// State hashes after the entries with commands.
    hashes: Vec<StateHash>,
    /// Events of the entries that have some.
    events: Vec<EntryEvents>,
    records: Vec<ChangedRow>,
}

/// Applies consecutive entries to the state.
pub(crate) async fn apply_batch(
    store: &StateStore,
    entries: Vec<Entry>,
) -> Result<(Vec<CommandOutcomes>, AppliedChanges), ReadError> {
    let applied = store.apply(move |job| {
        let mut changes = AppliedChanges::default();
        let outcomes: Result<Vec<_>, _> = entries
            .iter()
            .map(|entry| apply_entry(job, entry, &mut changes))
            .collect();
        Ok((outcomes?, changes))
    });
    applied.await
}

fn apply_entry(
    job: &mut ApplyTransaction<'_>,
    entry: &Entry,
    changes: &mut AppliedChanges,
) -> Result<CommandOutcomes, StoreError> {
    let id = entry.log_id();
    job.step(|tx, position| {
        if let Some(last) = position.log.filter(|last| last.index >= id.index) {
            let (last, index) = (last.index, id.index);
            return Err(StoreError(format!(
                "log entry {index} rejected: the state already contains entry {last}"
            )));
        }
        position.log = Some(wire::to_log_pos(&id));
        let outcomes = match &entry.payload {
            EntryPayload::Blank => Ok(CommandOutcomes::default()),
            EntryPayload::Membership(membership) => {
                let stored = StoredMembership::new(Some(id), membership.clone());
                position.membership = wire::encode_membership(&stored);
                Ok(CommandOutcomes::default())
            }
            EntryPayload::Normal(EncodedBatch(bytes)) => {
                let mut commands: CommandBatch = ENTRY_FORMAT
                    .decode(bytes, limits::STORED_ENTRY_BYTES_MAX)
                    .map_err(|e| StoreError(format!("log entry {}: {e}", id.index)))?;
                if is_injected(Mutation::ApplyByLocalClock) {
                    commands.time = wall_clock();
                }
                let applied = state::apply(tx, LogIndex(id.index), &commands)?;
                position.rev = applied.rev;
                position.log_time = applied.log_time;
                changes.members_changed |= applied.members_changed;
                changes.records.extend(applied.changed_records);
                if !applied.events.is_empty() {
                    changes.events.push(EntryEvents {
                        index: applied.index,
                        time: applied.log_time,
                        events: applied.events,
                    });
                }
                changes.pins.extend(applied.changes);
                changes
                    .restored
                    .extend(applied.restored.iter().map(|seq| seq.0));
                changes.rev = applied.rev;
                changes.hashes.push(StateHash {
                    index: applied.index,
                    hash: applied.hash,
                });
                Ok(CommandOutcomes {
                    time: applied.log_time,
                    outcomes: applied.outcomes,
                    pins: applied.pins,
                })
            }
        };
        position.mark(matches!(entry.payload, EntryPayload::Normal(_)));
        outcomes
    })
}
