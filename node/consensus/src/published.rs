//! Small tables of the state, which the peer also holds in memory.
//!
//! Requests read them without a quorum and without the thread of the state.

use std::{collections::BTreeSet, sync::Arc};

use ipfs_cluster_protocol::{
    deny::DeniedHashes,
    name::NameTable,
    site::Site,
    state::{query, tx::Table},
};
use tokio::sync::watch;

use crate::{
    storage::{ReadError, StateStore},
    tokens::TokenList,
};

/// Senders of the tables. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct PublishedTables {
    pub(crate) tokens: watch::Sender<Arc<TokenList>>,
    pub(crate) sites: watch::Sender<Arc<[Site]>>,
    pub(crate) names: watch::Sender<Arc<NameTable>>,
    pub(crate) denied: watch::Sender<DeniedHashes>,
}

impl PublishedTables {
    /// Publishes all tables of the applied state.
    pub(crate) async fn publish_all(&self, store: &StateStore) -> Result<(), ReadError> {
        self.publish(store, &Table::ALL.into()).await
    }

    /// Makes the changed tables durable, and publishes them. After a crash, a peer without a quorum
    /// uses the tables of its state file.
    pub(crate) async fn publish_changes(
        &self,
        store: &StateStore,
        changed: &BTreeSet<Table>,
    ) -> Result<(), ReadError> {
        if !changed.is_empty() {
            store.sync().await?;
        }
        self.publish(store, changed).await
    }

    async fn publish(&self, store: &StateStore, tables: &BTreeSet<Table>) -> Result<(), ReadError> {
        if tables.contains(&Table::Token) {
            let tokens = store.read(|state| query::tokens(state)).await?;
            self.tokens.send_replace(Arc::new(TokenList::new(tokens)));
        }
        if tables.contains(&Table::Site) {
            let sites = store.read(|state| query::sites(state)).await?;
            self.sites.send_replace(sites.into());
        }
        if tables.contains(&Table::Ipns) {
            let names = store.read(|state| query::names(state)).await?;
            self.names.send_replace(Arc::new(names));
        }
        if tables.contains(&Table::Denied) {
            let hashes = store.read(|state| query::denied_hashes(state)).await?;
            let version = self.denied.borrow().version + 1;
            self.denied.send_replace(DeniedHashes { version, hashes });
        }
        Ok(())
    }
}
