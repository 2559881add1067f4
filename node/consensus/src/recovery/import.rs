//! Creates a data directory from a list of pins. The result is a new cluster with this peer as its
//! only running member.
//!
//! The log is empty, and the state has a log index, as after the installation of a snapshot. The
//! next start continues from this index. Peers that join receive the state as a snapshot.

use std::{collections::BTreeSet, io, path::Path};

use ipfs_cluster_protocol::{
    id::{ClusterId, Epoch, Incarnation, PeerId},
    state::{
        StateHeader, query,
        restore::{self, RestoreError, RestoredPin, SavedPin},
        tx::StateTx,
    },
    time::Timestamp,
};
use ipfs_cluster_runtime::{env::Env, member_watch::ClusterIdentity};
use openraft::{EmptyNode, Membership};
use rand::Rng;

use crate::{
    raft::{NodeId, StoredMembership, wire},
    storage::{
        DataDir, LOG_METADATA_FORMAT, LogPos, MetadataKey, Position, RaftLog, ReadError,
        StateStore, StateStoreOptions, StorageError,
    },
};

/// Members of the new cluster.
#[derive(Debug, Clone)]
pub struct InitialMembers {
    /// Peer ID and name of this peer.
    pub local: (PeerId, String),
    /// Other known peers. They become members, and get the state when they join.
    pub others: Vec<PeerId>,
}

/// Error of an import.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The state machine rejected a pin or a member.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The data directory cannot be created.
    #[error(transparent)]
    Open(#[from] StorageError),
    /// The new state cannot be written.
    #[error(transparent)]
    Store(#[from] ReadError),
    /// The new log cannot be written.
    #[error("failed to write log: {0}")]
    Log(#[from] io::Error),
}

/// Data directory during an import.
#[derive(Debug)]
pub struct StateImport {
    env: Env,
    data_dir: DataDir,
    state: StateStore,
    identity: ClusterIdentity,
    membership: Vec<u8>,
}

/// Size of the new state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ImportSummary {
    /// Number of pins.
    pub pins: u64,
    /// Number of members, including this peer.
    pub members: usize,
}

impl StateImport {
    /// Creates a data directory in `config_dir`, which must not contain one.
    pub async fn create(
        env: &Env,
        config_dir: &Path,
        members: InitialMembers,
    ) -> Result<Self, ImportError> {
        let data_dir = DataDir::open(env, config_dir).await?;
        let path = data_dir.file(DataDir::STATE);
        let state = StateStore::open(env, path, StateStoreOptions::default()).await?;
        let identity = ClusterIdentity {
            cluster: ClusterId(rand::rng().random()),
            epoch: Epoch(1),
            incarnation: Incarnation(1),
        };
        let InitialMembers { local, others } = members;
        let own = NodeId::new(local.0.clone(), identity.incarnation);
        let import = Self {
            env: env.clone(),
            data_dir,
            state,
            identity,
            membership: single_voter_membership(own)?,
        };
        let others: BTreeSet<_> = others.into_iter().filter(|p| *p != local.0).collect();
        let mut members = vec![local];
        members.extend(others.into_iter().map(|peer| (peer, String::new())));
        let cluster = identity.cluster;
        import
            .apply(move |tx| restore::init_cluster(tx, cluster, &members))
            .await?;
        Ok(import)
    }

    /// Adds pins. After an error, the data directory is unusable.
    pub async fn add(&self, pins: Vec<RestoredPin>, now: Timestamp) -> Result<(), ImportError> {
        let added = self.apply(move |tx| restore::restore_pins(tx, &pins, now));
        added.await.map(drop)
    }

    /// Like [`StateImport::add`], for pins with claims.
    pub async fn add_saved(&self, pins: Vec<SavedPin>, now: Timestamp) -> Result<(), ImportError> {
        let added = self.apply(move |tx| restore::restore_saved_pins(tx, &pins, now));
        added.await.map(drop)
    }

    /// Changes the state and updates its log position.
    async fn apply<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut dyn StateTx) -> Result<T, RestoreError> + Send + 'static,
    ) -> Result<T, ImportError> {
        let membership = self.membership.clone();
        let changed = self.state.apply(move |job| {
            job.step(|tx, position| {
                let changed = match change(tx) {
                    Err(RestoreError::Store(error)) => return Err(error),
                    changed => changed,
                };
                *position = initial_position(&StateHeader::load(tx)?, membership);
                Ok(changed)
            })
        });
        Ok(changed.await??)
    }

    /// Writes all data to the disk and completes the data directory.
    pub async fn finish(self) -> Result<ImportSummary, ImportError> {
        let counted = self.state.read(|state| {
            let header = StateHeader::load(state)?;
            Ok((header.live_pins, query::members(state)?.len()))
        });
        let (pins, members) = counted.await?;
        self.state.close().await?;
        let (log, _) = RaftLog::open(&self.env, self.data_dir.file(DataDir::RAFT_LOG)).await?;
        let identity = LOG_METADATA_FORMAT.encode(&self.identity);
        log.set_metadata(MetadataKey::Identity, identity.into())
            .await?;
        log.close().await?;
        self.data_dir.set_identity(&self.env, self.identity).await?;
        Ok(ImportSummary { pins, members })
    }
}

/// Returns the position of the new state. The first leader has a later term than 0.
fn initial_position(header: &StateHeader, membership: Vec<u8>) -> Position {
    Position {
        log: Some(LogPos {
            term: 0,
            index: header.index.0,
        }),
        membership,
        rev: header.rev,
        log_time: header.log_time,
        ..Position::default()
    }
}

fn single_voter_membership(own: NodeId) -> io::Result<Vec<u8>> {
    let voters = vec![BTreeSet::from([own.clone()])];
    let nodes = std::collections::BTreeMap::from([(own, EmptyNode::new())]);
    let membership = Membership::new(voters, nodes).map_err(io::Error::other)?;
    let first = wire::to_log_id(LogPos { term: 0, index: 0 });
    let stored = StoredMembership::new(Some(first), membership);
    Ok(wire::encode_membership(&stored))
}
