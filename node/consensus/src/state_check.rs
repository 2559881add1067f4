//! Compares the state of this peer with the states of the other members.
//!
//! The state machine records a hash for each applied entry of commands. Gossip exchanges the hashes
//! (in `ipfs_cluster_control`). `ipfs_cluster_core::state_hashes` detects members whose state differs
//! from the majority.

use std::{collections::BTreeSet, sync::Arc};

use ipfs_cluster_protocol::{
    id::PeerId,
    state::StateHeader,
    state_hashes::{StateDiverged, StateHash, StateHashes},
};
use ipfs_cluster_runtime::{member_watch::MemberWatch, worker::wait_for_value};
use parking_lot::Mutex;
use tokio::sync::watch;
use tracing::error;

use crate::storage::{ReadError, StateStore};

/// Hashes of this peer's state and of the other members. Cheap to clone.
#[derive(Debug, Clone)]
pub struct StateCheck(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    state_hashes: Mutex<StateHashes>,
    members: MemberWatch,
    diverged: watch::Sender<Option<StateDiverged>>,
}

impl StateCheck {
    pub fn new(members: MemberWatch) -> Self {
        Self(Arc::new(Inner {
            state_hashes: Mutex::default(),
            members,
            diverged: watch::Sender::default(),
        }))
    }

    /// Replaces the hashes of this peer after the state was opened or replaced.
    pub(super) async fn reset(&self, state: &StateStore) -> Result<(), ReadError> {
        let header = state.read(|s| StateHeader::load(s)).await?;
        let (index, hash) = (header.index, header.hash);
        self.0.state_hashes.lock().reset(StateHash { index, hash });
        Ok(())
    }

    /// Records the hashes after applied entries.
    pub(super) fn record(&self, hashes: Vec<StateHash>) {
        let mut state_hashes = self.0.state_hashes.lock();
        for hash in hashes {
            state_hashes.record(hash);
        }
    }

    /// Returns the hashes for the other members.
    #[must_use]
    pub fn recent_hashes(&self) -> Vec<StateHash> {
        self.0.state_hashes.lock().recent()
    }

    /// Records the published hashes of a member.
    pub fn receive(&self, from: PeerId, hashes: Vec<StateHash>) {
        self.0.state_hashes.lock().receive(from, hashes);
    }

    /// Compares the hashes. If this peer differs from the majority, [`Self::wait_for_divergence`]
    /// resolves.
    pub fn check(&self) {
        let list = self.0.members.borrow().clone();
        let members: BTreeSet<PeerId> = list.members.keys().cloned().collect();
        if let Err(diverged) = self.0.state_hashes.lock().check(&members) {
            error!(error = %diverged, "state diverged");
            self.0.diverged.send_replace(Some(*diverged));
        }
    }

    pub(super) fn differing(&self) -> BTreeSet<PeerId> {
        self.0.state_hashes.lock().differing()
    }

    /// Waits until the state of this peer differs from the majority. The peer must then stop.
    pub async fn wait_for_divergence(&self) -> StateDiverged {
        wait_for_value(self.0.diverged.subscribe()).await
    }
}
