//! Keeps a new leader from sending entries that a follower already has.
//!
//! openraft searches for the end of each log from the middle, with up to 1 MiB of entries in each
//! step. Writes wait for the end of the search. The vote of a follower names its last entry, so
//! the requests can omit the entries up to this one.
//!
//! **Invariant:** the follower still confirms the last omitted entry, as the previous entry of the
//! request. After a rejection, the requests are complete again.

use std::{collections::BTreeMap, sync::Arc};

use openraft::raft::{AppendEntriesRequest, VoteRequest};
use parking_lot::Mutex;

use super::{LogId, NodeId, TypeConfig};

/// Indexes of the last common entries, by term of the election and voter. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct KnownEntries(Arc<Mutex<BTreeMap<(u64, NodeId), u64>>>);

impl KnownEntries {
    /// Records the last entry of a voter that has granted its vote.
    pub(super) fn add(&self, voter: &NodeId, request: &VoteRequest<TypeConfig>, last: LogId) {
        let term = request.vote.leader_id.term;
        let mut all = self.0.lock();
        all.retain(|(known, _), _| *known >= term);
        // Of two logs that end in the same term, one is the start of the other.
        if let Some(own) = request.last_log_id
            && own.leader_id == last.leader_id
        {
            all.insert((term, voter.clone()), own.index.min(last.index));
        }
    }

    pub(super) fn forget(&self, voter: &NodeId) {
        self.0.lock().retain(|(_, known), _| known != voter);
    }

    /// Removes the known entries from a request. Returns whether the requests that continue this
    /// one can contain more of them.
    pub(super) fn omit(
        &self,
        voter: &NodeId,
        request: &mut AppendEntriesRequest<TypeConfig>,
    ) -> bool {
        let key = (request.vote.leader_id.term, voter.clone());
        let Some(last) = self.0.lock().get(&key).copied() else {
            return false;
        };
        let known = request.entries.partition_point(|e| e.log_id.index <= last);
        if let Some(entry) = request.entries.drain(..known).next_back() {
            request.prev_log_id = Some(entry.log_id);
        }
        request.entries.is_empty()
    }
}
