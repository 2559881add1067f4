//! Fetches the roots of many pins at a time, before the pins get a worker.
//!
//! Most of the time for a small pin goes into the search, and a search needs no worker. Roots from
//! members also share their requests and syncs. The node first asks members, origins and recent
//! providers. It then searches in the order of the keys in the DHT,
//! so that concurrent searches share their servers and connections.

use std::{pin::pin, time::Duration};

use ipfs_cluster_protocol::id::{Cid, PeerId};
use ipfs_cluster_runtime::turns::Turns;
use tokio::{
    sync::Semaphore,
    task::JoinSet,
    time::{Instant, sleep},
};

use super::{
    Embedded,
    bitswap::{OFFER_TIMEOUT, Session},
    routing::Finder,
    swarm::position,
    transfer::Supply,
};
use crate::{IpfsError, origins_by_peer};

/// Number of pins that may wait for their root. With more pins, neighboring searches share more.
pub(super) const PINS_MAX: usize = 2048;
/// Maximum number of concurrent searches.
pub(super) const SEARCHES_MAX: usize = 256;
/// Maximum number of roots for which the node asks connected peers at a time.
pub(super) const QUESTIONS_MAX: usize = 64;
/// Number of timeouts of a pin for which its root may wait behind other blocks of its sender.
const BUSY_SENDER_TIMEOUTS: u32 = 10;
/// Number of searches up to which each one waits for the whole timeout of a pin, and is repeated.
const PATIENT_SEARCHES_MAX: usize = 16;
/// Time for which one of more searches waits for content that may still appear at a member.
const BUSY_TIMEOUT: Duration = Duration::from_secs(20);
/// Intervals at which a query and a search check whether they are over.
const CHECK_INTERVALS: (Duration, Duration) =
    (Duration::from_millis(50), Duration::from_millis(500));

#[derive(Debug)]
pub(super) struct SearchAhead {
    /// `None` if the node does not use the public network.
    pub(super) finder: Option<Finder>,
    questions: Semaphore,
    searches: Turns,
}

impl SearchAhead {
    pub(super) fn new(finder: Option<Finder>) -> Self {
        Self {
            finder,
            questions: Semaphore::new(QUESTIONS_MAX),
            searches: Turns::new(SEARCHES_MAX),
        }
    }

    /// Stores the root of a pin.
    pub(super) async fn fetch_root(
        &self,
        node: &Embedded,
        cid: Cid,
        origins: &[String],
    ) -> Result<(), IpfsError> {
        node.store.wait_until_indexed().await;
        // The gateways take turns, which a root from a member or a search does not wait for.
        let supply = Supply::new(&node.transfers, cid).without_gateways();
        if supply.get(&cid).await?.is_some() {
            return Ok(());
        }
        let mut copy = pin!(copy_from_gateways(node, cid));
        let mut search = pin!(self.find_root(node, cid, origins));
        tokio::select! {
            biased;
            found = &mut search => match found {
                Err(IpfsError::Stalled(_)) if copy.await? => Ok(()),
                found => found,
            },
            copied = &mut copy => match copied? {
                true => Ok(()),
                false => search.await,
            },
        }
    }

    async fn find_root(
        &self,
        node: &Embedded,
        cid: Cid,
        origins: &[String],
    ) -> Result<(), IpfsError> {
        let mut connecting = self.connect(node, cid, origins);
        let mut origin = None;
        loop {
            if self.ask(node, &cid, origin).await? {
                return Ok(());
            }
            origin = next_connected(&mut connecting).await;
            if origin.is_none() {
                return self.search(node, &cid).await;
            }
        }
    }

    /// Connects to the origins of a pin. Each task returns its origin if it is connected.
    fn connect(&self, node: &Embedded, cid: Cid, origins: &[String]) -> JoinSet<Option<PeerId>> {
        let connect = |addresses: Vec<String>| {
            let (swarm, finder) = (node.swarm.clone(), self.finder.clone());
            let used = node.transfers.origins(&cid);
            async move {
                let (origin, result) = swarm.connect(&addresses).await.ok()?;
                if let Some(finder) = finder {
                    finder.origin_dialed(&cid, &origin, result);
                } else if let (Some(used), Err(cause)) = (used, result) {
                    used.set_dial_error(format!("origin {origin} {cause}"));
                }
                result.is_ok().then_some(origin)
            }
        };
        origins_by_peer(origins).into_iter().map(connect).collect()
    }

    /// Asks the connected peers that may have a root. Returns whether it has arrived.
    async fn ask(
        &self,
        node: &Embedded,
        cid: &Cid,
        origin: Option<PeerId>,
    ) -> Result<bool, IpfsError> {
        let _permit = self.questions.acquire().await;
        if let Some(origin) = origin {
            node.bitswap.prefer(&origin);
        }
        let is_over = |session: &Session, elapsed| !session.is_offered(cid, elapsed);
        let given_up = self.fetch(node, cid, CHECK_INTERVALS.0, is_over).await?;
        Ok(given_up.is_none())
    }

    async fn search(&self, node: &Embedded, cid: &Cid) -> Result<(), IpfsError> {
        let place = position(&cid.0.hash().to_bytes());
        let _turn = self.searches.take(place).await;
        let is_over = |session: &Session, elapsed| {
            let is_busy = self.searches.running() > PATIENT_SEARCHES_MAX;
            (self.searches.waiting() > 0 || is_busy && elapsed >= BUSY_TIMEOUT)
                && session.has_searched_in_vain(cid)
        };
        match self.fetch(node, cid, CHECK_INTERVALS.1, is_over).await? {
            None => Ok(()),
            Some(elapsed) => Err(IpfsError::Stalled(Duration::from_secs(elapsed.as_secs()))),
        }
    }

    /// Fetches a root within the timeout of a pin. Returns the elapsed time if the caller gives up.
    async fn fetch(
        &self,
        node: &Embedded,
        cid: &Cid,
        interval: Duration,
        is_over: impl Fn(&Session, Duration) -> bool,
    ) -> Result<Option<Duration>, IpfsError> {
        let (session, started_at) = (node.bitswap.root_session(), Instant::now());
        let over = async {
            loop {
                sleep(interval).await;
                let limit = match session.is_sender_busy(cid, OFFER_TIMEOUT) {
                    true => node.pin_timeout.saturating_mul(BUSY_SENDER_TIMEOUTS),
                    false => node.pin_timeout,
                };
                match started_at.elapsed() {
                    elapsed if elapsed >= limit => {
                        return Err(IpfsError::Stalled(limit));
                    }
                    elapsed if is_over(&session, elapsed) => return Ok(Some(elapsed)),
                    _ => {}
                }
            }
        };
        tokio::select! {
            biased;
            fetched = session.fetch(cid) => drop(fetched?),
            over = over => return over,
        }
        if let Some((finder, sender)) = self.finder.as_ref().zip(session.last_stranger()) {
            finder.root_received(cid, &sender);
        }
        Ok(None)
    }
}

/// Returns whether a gateway has sent a root, to this node or to the holder before it.
async fn copy_from_gateways(node: &Embedded, root: Cid) -> Result<bool, IpfsError> {
    let Some(origins) = node.transfers.origins(&root) else {
        return Ok(false);
    };
    let Some(_turn) = origins.turn_ahead().await else {
        return Ok(false);
    };
    let supply = Supply::new(&node.transfers, root);
    Ok(supply.get(&root).await?.is_some() || supply.ask_gateways(&root).await?.is_some())
}

async fn next_connected(connecting: &mut JoinSet<Option<PeerId>>) -> Option<PeerId> {
    loop {
        if let Ok(Some(origin)) = connecting.join_next().await? {
            return Some(origin);
        }
    }
}
