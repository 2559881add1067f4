//! Implements openraft's log storage with [`RaftLog`].
//!
//! [`Consensus::log_digests`] returns digests of the stored entries, so that the simulator can
//! compare the logs of several peers.

use std::{fmt::Debug, io, ops::RangeBounds, sync::Arc};

use ipfs_cluster_protocol::{
    id::LogIndex,
    limits,
    mutation::{Mutation, is_injected},
};
use openraft::{
    LogState, OptionalSend, RaftLogReader,
    storage::{IOFlushed, RaftLogStorage},
};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

use super::{Entry, LogId, TypeConfig, Vote, wire};
use crate::{
    Consensus,
    dropped::DroppedPins,
    storage::{LogRecord, MetadataKey, RaftLog, RecoveredLog},
};

/// The log of this peer as openraft sees it.
#[derive(Debug, Clone)]
pub(crate) struct LogStore {
    log: RaftLog,
    metadata: Arc<Mutex<LogMetadata>>,
    pub(crate) dropped: Arc<DroppedPins>,
}

/// Values that the log file contains in addition to the entries.
#[derive(Debug)]
struct LogMetadata {
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
}

fn invalid(e: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, e.to_string())
}

impl LogStore {
    /// Creates the store with the recovered values of the log file.
    pub(crate) fn new(
        log: RaftLog,
        recovered: &RecoveredLog,
        dropped: DroppedPins,
    ) -> io::Result<Self> {
        let id = |bytes: &Option<bytes::Bytes>| {
            bytes
                .as_deref()
                .map(wire::decode_log_id)
                .transpose()
                .map_err(invalid)
        };
        let vote = recovered.vote.as_deref().map(wire::decode_vote);
        let metadata = LogMetadata {
            vote: vote.transpose().map_err(invalid)?,
            committed: id(&recovered.committed)?,
            purged: id(&recovered.purged)?,
        };
        Ok(Self {
            log,
            metadata: Arc::new(Mutex::new(metadata)),
            dropped: Arc::new(dropped),
        })
    }

    async fn save_pins_from(&mut self, mut next: u64) -> io::Result<()> {
        loop {
            let entries = self.limited_get_log_entries(next, u64::MAX).await?;
            let Some(last) = entries.last() else {
                return Ok(());
            };
            next = last.log_id.index + 1;
            self.dropped.add(&entries).await;
        }
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        use std::ops::Bound;
        let from = match range.start_bound() {
            Bound::Included(i) => *i,
            Bound::Excluded(i) => i.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(i) => i.saturating_add(1),
            Bound::Excluded(i) => *i,
            Bound::Unbounded => u64::MAX,
        };
        let mut out = Vec::new();
        let mut next = from;
        while next < to {
            // Each read has a size limit.
            let records = self.log.read(next, to, limits::APPEND_BYTES_MAX).await?;
            let Some(last) = records.last() else { break };
            next = last.index + 1;
            for record in records {
                out.push(wire::from_record(record).map_err(invalid)?);
            }
        }
        Ok(out)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.metadata.lock().vote.clone())
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        let records = self.log.read(start, end, limits::APPEND_BYTES_MAX).await?;
        records
            .into_iter()
            .map(|r| wire::from_record(r).map_err(invalid))
            .collect()
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let last = self.log.last().map(wire::to_log_id);
        let purged = self.metadata.lock().purged;
        Ok(LogState {
            last_purged_log_id: purged,
            last_log_id: last.or(purged),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        if !is_injected(Mutation::VoteNotSynced) {
            self.log
                .set_metadata(MetadataKey::Vote, wire::encode_vote(vote))
                .await?;
        }
        self.metadata.lock().vote = Some(vote.clone());
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        if let Some(id) = &committed {
            self.log.set_committed_later(wire::encode_log_id(id));
        }
        self.metadata.lock().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.metadata.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let records = entries.into_iter().map(|e| wire::to_record(&e)).collect();
        let done = Box::new(move |result| callback.io_completed(result));
        self.log.append(records, done).await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let first = last.map_or(0, |id| id.index + 1);
        self.save_pins_from(first).await?;
        self.log.truncate_from(first).await
    }

    async fn purge(&mut self, id: LogId) -> Result<(), io::Error> {
        // A snapshot replaces the whole log, whose last entries may not be part of it.
        if self.log.last().is_some_and(|last| last.index < id.index) {
            let committed = self.metadata.lock().committed;
            self.save_pins_from(committed.map_or(0, |id| id.index + 1))
                .await?;
        }
        self.log.purge(id.index, wire::encode_log_id(&id)).await?;
        self.metadata.lock().purged = Some(id);
        Ok(())
    }
}

/// Digest of a log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogEntryDigest {
    /// Log index.
    pub index: LogIndex,
    /// Term of the leader that created the entry.
    pub term: u64,
    /// First bytes of the SHA-256 hash of type and payload.
    pub digest: [u8; 8],
}

impl Consensus {
    /// Returns digests of the log entries from `from` on. Covers at most the size of an append
    /// request.
    pub async fn log_digests(&self, from: LogIndex) -> io::Result<Vec<LogEntryDigest>> {
        let max = limits::APPEND_BYTES_MAX;
        let records = self.0.log.read(from.0, u64::MAX, max).await?;
        let digest = |record: LogRecord| {
            let mut hash = Sha256::new_with_prefix([record.kind]);
            hash.update(&record.body);
            let mut digest = [0; 8];
            digest.copy_from_slice(&hash.finalize()[..8]);
            LogEntryDigest {
                index: LogIndex(record.index),
                term: record.term,
                digest,
            }
        };
        Ok(records.into_iter().map(digest).collect())
    }
}
