//! Finds the servers for provider records, and sends the records.

use std::{io, time::Duration};

use async_trait::async_trait;
use futures::AsyncWriteExt as _;
use ipfs_cluster_protocol::id::PeerId;
use ipfs_cluster_runtime::net::{from_libp2p_id, to_libp2p_id};
use libp2p::{Multiaddr, kad::PeerInfo};
use tokio::time::{Instant, timeout_at};

use super::{LookupError, messages};
use crate::embedded::{
    StoreError,
    provide::Dht,
    swarm::{IpfsSwarm, manager::Purpose},
};

/// Number of records after which the node waits for a confirmation. The server thus sets the pace.
const RECORDS_PER_WINDOW: usize = 256;
/// Time limit for the first window.
const SEND_TIMEOUT: Duration = Duration::from_secs(20);
/// Extension of the time limit for each confirmed window. A slow server cannot hold up a slice.
const TIME_PER_WINDOW: Duration = Duration::from_secs(3);

/// Error of an announcement.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(in crate::embedded) enum ProvideError {
    /// The closest servers are unknown.
    #[error(transparent)]
    Lookup(#[from] LookupError),
    /// The closest servers did not confirm the records.
    #[error("too few DHT servers accepted the records")]
    NotStored,
    /// The pins are unreadable.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Server of the DHT.
#[derive(Debug, Clone)]
pub(in crate::embedded) struct DhtServer {
    pub(in crate::embedded) id: PeerId,
    pub(in crate::embedded) addresses: Vec<Multiaddr>,
}

/// Result of a lookup.
#[derive(Debug)]
pub(in crate::embedded) struct Closest {
    /// Closest servers that responded.
    pub(in crate::embedded) servers: Vec<DhtServer>,
    /// Whether the DHT has no other servers.
    pub(in crate::embedded) is_whole_dht: bool,
}

#[async_trait]
impl Dht for IpfsSwarm {
    fn peer(&self) -> &PeerId {
        &self.peer
    }

    fn public_addresses(&self) -> Vec<String> {
        Self::public_addresses(self)
    }

    async fn closest(&self, key: &[u8]) -> Result<Closest, ProvideError> {
        self.wait_until_joined().await;
        let _permit = self.lookups.announcements.acquire().await;
        let found = self.closest_servers(key).await;
        found.check()?;
        let servers = found.servers.into_iter().filter_map(|server| {
            Some(DhtServer {
                id: from_libp2p_id(&server.peer_id)?,
                addresses: server.addrs,
            })
        });
        Ok(Closest {
            servers: servers.collect(),
            is_whole_dht: found.is_whole_dht,
        })
    }

    async fn send(&self, server: &DhtServer, keys: &[&[u8]]) -> usize {
        let mut confirmed = 0;
        if let Err(error) = self.send_records(server, keys, &mut confirmed).await {
            tracing::debug!(peer = %server.id, %error, "failed to send provider records");
        }
        confirmed
    }
}

impl IpfsSwarm {
    /// Servers do not respond to records, but they handle the messages of a stream in order. The
    /// response to a later request therefore confirms the records.
    async fn send_records(
        &self,
        server: &DhtServer,
        keys: &[&[u8]],
        confirmed: &mut usize,
    ) -> io::Result<()> {
        let provider = messages::provider_field(&self.peer, &self.shared.public.lock());
        let provider = provider.ok_or_else(|| io::Error::other("no public address is known"))?;
        let server = PeerInfo {
            peer_id: to_libp2p_id(&server.id),
            addrs: server.addresses.clone(),
        };
        let hold = self.manager.hold(server.peer_id, Purpose::Dht).await;
        let opened = self.open_dht(server, false, hold.clone()).await;
        let mut stream = opened.map_err(io::Error::other)?;
        let mut deadline = Instant::now() + SEND_TIMEOUT;
        let mut messages = Vec::new();
        for window in keys.chunks(RECORDS_PER_WINDOW) {
            messages.clear();
            for key in window {
                messages::put_message(&mut messages, messages::ADD_PROVIDER, key, &provider);
            }
            messages::put_message(
                &mut messages,
                messages::FIND_NODE,
                self.peer.as_bytes(),
                &[],
            );
            timeout_at(deadline, messages::exchange(&mut stream, &messages)).await??;
            *confirmed += window.len();
            deadline += TIME_PER_WINDOW;
        }
        timeout_at(deadline, stream.close()).await?
    }
}
