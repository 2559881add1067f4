//! Reads the files of a stopped peer, and applies its log to its state.

use std::{collections::BTreeMap, fmt, path::Path};

use ipfs_cluster_protocol::{
    codec::DecodeError,
    command::{CommandBatch, ENTRY_FORMAT, SessionCommand},
    id::{LogIndex, PeerId},
    limits,
    pin::PinSpec,
    state::query,
};
use ipfs_cluster_runtime::env::Env;
use openraft::EntryPayload;

use crate::{
    files::ConsensusFiles,
    raft::{EncodedBatch, Entry, LogId, state_machine::apply_batch, wire},
    storage::{DataDir, LogPos, StateStore, StorageError},
};

/// Files of a peer that is not running. The caller must prevent a concurrent start of the peer.
pub struct OfflinePeer {
    pub(crate) files: ConsensusFiles,
}

impl fmt::Debug for OfflinePeer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("OfflinePeer")
            .field(&self.files.data_dir.path())
            .finish()
    }
}

/// Entries at the end of the log that a majority may not have stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UncommittedEntries {
    /// First of these entries.
    pub first: LogIndex,
    /// Last of these entries.
    pub last: LogIndex,
    /// Number of commands in these entries.
    pub commands: usize,
}

impl OfflinePeer {
    /// Opens the files of the peer with this configuration directory.
    pub async fn open(env: &Env, config_dir: &Path) -> Result<Self, StorageError> {
        let files = ConsensusFiles::open(env, config_dir).await?;
        Ok(Self { files })
    }

    /// Returns the state.
    #[must_use]
    pub fn state(&self) -> &StateStore {
        &self.files.state
    }

    /// Applies all entries that are known to be committed, and returns the others.
    pub async fn apply_committed(
        &self,
        local: &PeerId,
    ) -> Result<Option<UncommittedEntries>, StorageError> {
        let last = self.last_index();
        self.apply_until(self.known_committed()?.unwrap_or(0))
            .await?;
        let mut left = UncommittedEntries {
            first: LogIndex(self.applied().map_or(0, |p| p.index + 1)),
            last: LogIndex(last),
            commands: 0,
        };
        if left.first > left.last {
            return Ok(None);
        }
        let mut membership_changes = false;
        let count = |entry: &Entry| {
            membership_changes |= matches!(entry.payload, EntryPayload::Membership(_));
            left.commands += commands_of(entry)?.len();
            Ok(())
        };
        self.for_each_entry(left.first.0, last, count).await?;
        if !membership_changes && self.is_only_voter(local)? {
            // Entries in the log of the only voter are committed.
            self.apply_until(last).await?;
            return Ok(None);
        }
        Ok(Some(left))
    }

    /// Returns the new pins in uncommitted entries. The peer may have acknowledged them just before its end.
    #[doc(hidden)]
    pub async fn uncommitted_pins(
        &self,
        left: UncommittedEntries,
    ) -> Result<Vec<PinSpec>, StorageError> {
        let mut specs = BTreeMap::new();
        let collect = |entry: &Entry| {
            for sent in commands_of(entry)? {
                specs.extend(
                    sent.command
                        .pinned_spec()
                        .map(|spec| (spec.cid, spec.clone())),
                );
            }
            Ok(())
        };
        self.for_each_entry(left.first.0, left.last.0, collect)
            .await?;
        let cids = Vec::from_iter(specs.keys().copied());
        let pins = self
            .state()
            .read(move |state| query::pins_by_cid(state, &cids))
            .await;
        let pins = pins
            .map_err(|e| StorageError::io(self.files.data_dir.path())(std::io::Error::other(e)))?;
        Ok(specs
            .into_values()
            .zip(pins)
            .filter_map(|(spec, pin)| pin.is_none().then_some(spec))
            .collect())
    }

    /// Syncs and closes the files.
    pub async fn close(self) -> Result<(), StorageError> {
        let path = self.files.data_dir.path().to_path_buf();
        let closed = self.files.state.close().await;
        closed.map_err(|e| StorageError::io(&path)(std::io::Error::other(e)))?;
        self.files
            .log
            .close()
            .await
            .map_err(StorageError::io(&path))
    }

    /// Returns the last entry that the state contains.
    pub(crate) fn applied(&self) -> Option<LogPos> {
        self.files.state.position().log
    }

    /// Returns the last entry of the log, or the last applied entry if it is later.
    pub(crate) fn last_log_id(&self) -> Option<LogPos> {
        let last = self.files.log.last();
        last.into_iter()
            .chain(self.applied())
            .max_by_key(|p| p.index)
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.last_log_id().map_or(0, |p| p.index)
    }

    /// Returns the last entry that is known to be committed.
    pub(crate) fn known_committed(&self) -> Result<Option<u64>, StorageError> {
        let committed = self.files.recovered.committed.as_deref();
        let committed = committed.map(wire::decode_log_id).transpose();
        let committed: Option<LogId> = committed.map_err(|e| self.damaged(e))?;
        let applied = self.applied().map(|p| p.index);
        Ok(committed.map(|id| id.index).max(applied))
    }

    /// Applies the entries up to `upto`.
    pub(crate) async fn apply_until(&self, upto: u64) -> Result<(), StorageError> {
        let upto = upto.min(self.last_index());
        let path = self.files.data_dir.file(DataDir::STATE);
        loop {
            let next = self.applied().map_or(0, |p| p.index + 1);
            let entries = self.read_entries(next, upto).await?;
            if entries.is_empty() {
                return Ok(());
            }
            let applied = apply_batch(&self.files.state, entries).await;
            applied.map_err(|e| StorageError::io(&path)(std::io::Error::other(e)))?;
        }
    }

    /// Visits the entries from `from` to `to`, inclusive.
    pub(crate) async fn for_each_entry(
        &self,
        from: u64,
        to: u64,
        mut visit: impl FnMut(&Entry) -> Result<(), DecodeError>,
    ) -> Result<(), StorageError> {
        let mut next = from;
        loop {
            let entries = self.read_entries(next, to).await?;
            let Some(last) = entries.last() else {
                return Ok(());
            };
            next = last.log_id.index + 1;
            let visited = entries.iter().try_for_each(&mut visit);
            visited.map_err(|e| self.damaged(e))?;
        }
    }

    /// Reads the first entries between `from` and `to`, inclusive. Returns an empty list if there
    /// are none.
    async fn read_entries(&self, from: u64, to: u64) -> Result<Vec<Entry>, StorageError> {
        let path = self.files.data_dir.file(DataDir::RAFT_LOG);
        let (log, bytes) = (&self.files.log, limits::APPEND_BYTES_MAX);
        let records = log.read(from, to.saturating_add(1), bytes).await;
        let records = records.map_err(StorageError::io(&path))?;
        let entries = records.into_iter().map(wire::from_record);
        entries
            .collect::<Result<_, _>>()
            .map_err(|e| self.damaged(e))
    }

    /// Returns whether the peer is the only voter according to the state.
    fn is_only_voter(&self, local: &PeerId) -> Result<bool, StorageError> {
        let position = self.files.state.position();
        let stored = wire::decode_membership(&position.membership);
        let stored = stored.map_err(|e| self.damaged(e))?;
        let mut voters = stored.membership().voter_ids();
        Ok(voters.next().is_some_and(|v| v.peer() == local) && voters.next().is_none())
    }

    /// Returns the error for a damaged log file.
    pub(crate) fn damaged(&self, what: impl fmt::Display) -> StorageError {
        StorageError::damaged(&self.files.data_dir.file(DataDir::RAFT_LOG), what)
    }
}

/// Returns the commands in a log entry.
pub(crate) fn commands_of(entry: &Entry) -> Result<Vec<SessionCommand>, DecodeError> {
    match &entry.payload {
        EntryPayload::Normal(EncodedBatch(bytes)) => {
            let commands: CommandBatch =
                ENTRY_FORMAT.decode(bytes, limits::STORED_ENTRY_BYTES_MAX)?;
            Ok(commands.commands)
        }
        EntryPayload::Blank | EntryPayload::Membership(_) => Ok(Vec::new()),
    }
}
