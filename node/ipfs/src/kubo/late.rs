//! Makes the requests harmless that reach Kubo after their client has given them up.
//!
//! A proxy can deliver such a request at any time, also when another client has taken the place of its sender. `pin/rm` or a
//! canceled `pin/add` would then remove a newer pin, and a collection of Kubo would delete its blocks. Kubo handles the
//! arguments of a request in their order, and stops at the first failure. So each such request begins with a pin of its own:
//! `pin/rm` with one of the [`tickets`], and `pin/add` with one of the [`guards`].
//!
//! Both have inline CIDs. They need no space for a block, and any client recognizes them in the list of pins.
//!
//! **Invariant:** this client reports a pin only if no earlier request can leave its content without one. It stores nothing
//! for that outside Kubo.

mod guards;
mod tickets;

use std::{
    future::ready,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_protocol::{
    id::Cid,
    kubo::{Guard, Ticket, content_of},
    pin::PinMode,
};
use parking_lot::Mutex;
use tokio::{sync::OnceCell, time::timeout};
use tracing::Instrument;

pub(super) use self::guards::single_walk;
use self::{guards::Guards, tickets::Tickets};
use super::Kubo;
use crate::{IpfsError, IpfsStream};

/// Maximum number of known guards, and of known tickets.
const KNOWN_MAX: usize = 65_536;
/// Time for which the first request waits for the guards of earlier clients. Later lists find those of a large node.
const GUARD_SEARCH_TIMEOUT: Duration = Duration::from_secs(3);

/// Tickets and guards that may exist in Kubo.
#[derive(Debug, Default)]
pub(super) struct LateRequests {
    tickets: Mutex<Tickets>,
    guards: Mutex<Guards>,
    /// Set when those of earlier clients are known.
    pub(super) found: OnceCell<()>,
    /// Held while a task removes them.
    tidying: tokio::sync::Mutex<()>,
    /// Whether the node ignores further arguments, as a stub for benchmarks does. It then gets plain requests.
    takes_one_argument: AtomicBool,
}

impl LateRequests {
    fn takes_one_argument(&self) -> bool {
        self.takes_one_argument.load(Ordering::Relaxed)
    }

    /// Returns whether the result of a request shows that the node has handled only its first argument.
    pub(super) fn has_only_first(&self, first: Cid, handled: &[String]) -> bool {
        let is_first = matches!(handled, [only] if only.parse() == Ok(first));
        self.takes_one_argument
            .fetch_or(is_first, Ordering::Relaxed);
        is_first
    }

    /// Returns the CID for which a pin of Kubo counts. Remembers tickets and guards.
    pub(super) fn content_of(&self, pin: Cid) -> Result<Option<Cid>, IpfsError> {
        if let Some(ticket) = Ticket::parse(pin) {
            self.tickets.lock().add_found(ticket)?;
        } else if let Some(guard) = Guard::parse(pin) {
            self.guards.lock().add(guard);
        }
        Ok(content_of(pin))
    }
}

impl Kubo {
    /// Finds the tickets and guards of earlier clients, once.
    async fn find_leftovers(&self) -> Result<(), IpfsError> {
        let list = async |mode| {
            let note = |(pin, _)| ready(self.late.content_of(pin).map(drop));
            self.pins_of_mode(mode).await?.try_for_each(note).await
        };
        let find = async || {
            list(PinMode::Direct).await?;
            self.find_running_unpins().await?;
            // An unknown guard only keeps content for too long.
            let _ = timeout(GUARD_SEARCH_TIMEOUT, list(PinMode::Recursive)).await;
            Ok::<_, IpfsError>(())
        };
        self.late.found.get_or_try_init(find).await.copied()
    }

    /// Waits until no earlier request can leave a CID without a pin.
    pub(super) async fn end_earlier_requests(&self, cid: Cid) -> Result<(), IpfsError> {
        Box::pin(self.find_leftovers()).await?;
        self.wait_for_abandoned(cid).await?;
        Box::pin(self.revoke_tickets(Some(cid))).await
    }

    /// Lists the content that keeps its pin. It appears twice while it also has a guard.
    pub(super) async fn lasting_pins(&self) -> Result<IpfsStream<(Cid, PinMode)>, IpfsError> {
        Box::pin(self.find_leftovers()).await?;
        if let Err(error @ IpfsError::Unreachable(_)) = self.revoke_tickets(None).await {
            return Err(error);
        }
        let recursive = self.pins_of_mode(PinMode::Recursive).await?;
        // Kubo holds a read lock until a list is read, and a waiting pin blocks the next list.
        let (node, late) = (self.clone(), self.late.clone());
        let direct = async move { node.pins_of_mode(PinMode::Direct).await };
        let pins = recursive.chain(stream::once(direct).try_flatten());
        let pins = pins.try_filter_map(move |(pin, mode)| {
            let lasts = |cid: &Cid| late.tickets.lock().open(Some(*cid)).is_empty();
            let content = late.content_of(pin);
            ready(content.map(|cid| cid.filter(lasts).map(|cid| (cid, mode))))
        });
        let node = self.clone();
        let end = async move {
            node.start_tidying(None);
            stream::empty()
        };
        Ok(pins.chain(stream::once(end).flatten()).boxed())
    }

    /// Removes the known tickets and guards of one or all CIDs in the background. The next list repeats a failed removal.
    pub(super) fn start_tidying(&self, cid: Option<Cid>) {
        if self.late.guards.lock().known(cid).is_empty()
            && self.late.tickets.lock().open(cid).is_empty()
        {
            return;
        }
        let node = self.clone();
        let tidy = async move {
            let Ok(_turn) = node.late.tidying.try_lock() else {
                return;
            };
            let results = [node.revoke_tickets(cid).await, node.end_guards(cid).await];
            for error in results.into_iter().filter_map(Result::err) {
                tracing::debug!(%error, "failed to remove ticket or guard from Kubo");
            }
        };
        tokio::spawn(tidy.in_current_span());
    }
}
