//! Fetches blocks for another holder of their pin: from the holder before this one, or from outside.
//!
//! Links and bitswap request a block once, even if this node and several members want it.

use std::{
    future::pending,
    pin::pin,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::{
    StreamExt,
    future::{Either, join_all, select},
    stream::FuturesUnordered,
};
use ipfs_cluster_protocol::id::{Cid, PeerId};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, mpsc, oneshot},
    time::{Instant, timeout},
};

use super::{super::bitswap::Session, Parts, Supply, Transfers, message::RelayedPin};
use crate::{IpfsError, origins_by_peer};

/// Time for which a block without a source waits for the origins.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time without a block after which the fetch of this node does not count as running.
const PROGRESS_TIME: Duration = Duration::from_secs(2);
/// Time for which a block without a sender waits for the reply of a busy origin, or for that fetch,
/// which may use HTTP providers.
const SENDER_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for which further requests for a pin use the same sources.
const RELAY_TIME: Duration = Duration::from_secs(2);

/// Sources of one pin.
pub(super) struct Relay {
    parts: Arc<Parts>,
    pin: Arc<RelayedPin>,
    supply: Supply,
    session: Session,
    created_at: Instant,
    /// Set when all origins are connected or given up.
    dialed: OnceLock<()>,
    /// Connected origins, and the times of their connection.
    origins: Mutex<Vec<(PeerId, Instant)>>,
}

impl Relay {
    pub(super) fn new(transfers: &Transfers, pin: Arc<RelayedPin>) -> Self {
        Self {
            parts: transfers.parts.clone(),
            supply: Supply::new(transfers, pin.root).relayed(&pin.origins),
            session: transfers.parts.bitswap.relay_session(pin.root),
            pin,
            created_at: Instant::now(),
            dialed: OnceLock::new(),
            origins: Mutex::default(),
        }
    }

    /// Returns whether a new request can use this relay.
    pub(super) fn serves(&self, pin: &RelayedPin) -> bool {
        *self.pin == *pin && self.created_at.elapsed() < RELAY_TIME
    }

    /// Stores the blocks that members, connected peers and origins offer. Reports each block when it
    /// is stored or given up. The member then searches for the latter itself. The end of its channel gives a block up.
    pub(super) async fn fetch(
        self: Arc<Self>,
        cids: Vec<(Cid, oneshot::Receiver<()>)>,
        done: mpsc::Sender<Cid>,
    ) {
        let (started_at, needs_origins) = (Instant::now(), Notify::new());
        let connect = async {
            needs_origins.notified().await;
            if self.dialed.get().is_none() {
                let _ = timeout(CONNECT_TIMEOUT, self.connect_origins()).await;
                self.dialed.get_or_init(|| ());
            }
            pending().await
        };
        let is_expected = |cid: &Cid| {
            self.dialed.get().is_none()
                || started_at.elapsed() < SENDER_TIMEOUT && self.may_get_sender(cid)
        };
        let fetch = async |cid: Cid| {
            let fetched = match self.supply.get(&cid).await {
                Ok(None) => {
                    needs_origins.notify_one();
                    let offered = self.session.fetch_if_offered(&cid, || is_expected(&cid));
                    either(offered, self.supply.relay_from_gateways(&cid)).await
                }
                copied => copied.map(drop),
            };
            if let Err(error) = fetched {
                tracing::debug!(%cid, %error, "failed to fetch block for member");
            }
        };
        let (fetch, done) = (&fetch, &done);
        let fetches = cids.into_iter().map(|(cid, abandoned)| async move {
            select(abandoned, pin!(fetch(cid))).await;
            let _ = done.send(cid).await;
        });
        tokio::select! {
            biased;
            () = FuturesUnordered::from_iter(fetches).collect() => {}
            () = connect => {}
        }
    }

    /// Returns whether the fetch of this node runs, or an origin may still offer the block.
    fn may_get_sender(&self, cid: &Cid) -> bool {
        let progress = self.parts.last_progress(&self.pin.root);
        let may_offer =
            |(origin, at): &(_, Instant)| self.session.may_offer(cid, origin, at.elapsed());
        progress.is_some_and(|at| at.elapsed() < PROGRESS_TIME)
            || self.origins.lock().iter().any(may_offer)
    }

    async fn connect_origins(&self) {
        let origins = origins_by_peer(&self.pin.origins);
        let connections = origins.iter().map(async |addresses| {
            if let Some(origin) = self.parts.network.connect_origin(addresses).await {
                self.parts.bitswap.prefer(&origin);
                self.origins.lock().push((origin, Instant::now()));
            }
        });
        join_all(connections).await;
    }
}

/// Runs two requests until one of them has stored the block, or both have given up.
async fn either(
    first: impl Future<Output = Result<bool, IpfsError>>,
    second: impl Future<Output = Result<bool, IpfsError>>,
) -> Result<(), IpfsError> {
    let (first, second) = (pin!(first), pin!(second));
    let _is_stored = match select(first, second).await {
        Either::Left((is_stored, other)) => is_stored? || other.await?,
        Either::Right((is_stored, other)) => is_stored? || other.await?,
    };
    Ok(())
}
