//! Runs openraft's test suite for log stores and state machines.

use ipfs_cluster_protocol::{id::LogIndex, time::Timestamp};
use ipfs_cluster_runtime::env::real;
use openraft::{
    StorageError,
    testing::log::{StoreBuilder, Suite},
};
use tempfile::TempDir;
use tokio::sync::watch;

use super::cluster::peer;
use crate::{
    dropped::DroppedPins,
    events::EventLog,
    raft::{TypeConfig, log_store::LogStore, state_machine::StateMachine},
    state_check::StateCheck,
    storage::{RaftLog, StateStore, StateStoreOptions},
};

struct Files;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, TempDir> for Files {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let env = real::env();
        let (log, recovered) = RaftLog::open(&env, dir.path().join("log")).await.unwrap();
        let path = dir.path().join("state.redb");
        let state = StateStore::open(&env, path, StateStoreOptions::default())
            .await
            .unwrap();
        let dropped = DroppedPins::open(dir.path().join("dropped"), &env).await;
        let store = LogStore::new(log, &recovered, dropped).unwrap();
        let state_check = StateCheck::new(watch::Sender::default().subscribe());
        let machine = StateMachine {
            store: state,
            local_peer: peer(1),
            members: watch::Sender::default(),
            state_check,
            events: EventLog::new(LogIndex(0), Timestamp(0)),
            mirrors: Default::default(),
            has_stopped: watch::Sender::new(false).subscribe(),
        };
        Ok((dir, store, machine))
    }
}

#[tokio::test]
async fn stores_pass_openraft_test_suite() {
    Suite::test_store(&Files).await.unwrap();
}
