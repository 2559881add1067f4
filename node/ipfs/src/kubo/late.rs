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
    collections::BTreeSet,
    future::ready,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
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

pub(super) use self::guards::{RunningGuard, single_walk};
use self::{
    guards::{GuardState, Guards},
    tickets::Tickets,
};
use super::Kubo;
use crate::{IpfsError, IpfsStream};

/// Maximum number of known guards, and of known tickets.
const KNOWN_MAX: usize = 65_536;
/// Time for which queries wait for the first list of the guards. That of a large node takes minutes.
const GUARD_SEARCH_WAIT: Duration = Duration::from_secs(3);

/// Tickets and guards that may exist in Kubo.
#[derive(Debug, Default)]
pub(super) struct LateRequests {
    tickets: Mutex<Tickets>,
    guards: Mutex<Guards>,
    /// Set when the tickets of earlier clients are known.
    pub(super) found_tickets: OnceCell<()>,
    /// Set when their guards are known.
    pub(super) found_guards: OnceCell<()>,
    /// Set when queries no longer wait for them.
    has_waited: OnceCell<()>,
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
        if is_first && !self.takes_one_argument.swap(true, Ordering::Relaxed) {
            let hint = "use Kubo, and let each proxy before it pass all arguments of a request";
            tracing::warn!(
                hint,
                "IPFS node ignores arguments, so late requests can remove pins"
            );
        }
        is_first
    }

    /// Remembers a listed ticket or guard.
    fn note(&self, pin: Cid) -> Result<(), IpfsError> {
        if let Some(guard) = Guard::parse(pin) {
            self.guards.lock().add(guard, GuardState::Arrived);
        }
        Ticket::parse(pin).map_or(Ok(()), |ticket| self.tickets.lock().add_found(ticket))
    }
}

/// Converts a list of Kubo, with the recursive pins first, to one of content.
pub(super) struct Listing {
    late: Arc<LateRequests>,
    /// Listed content with a guard.
    guarded: BTreeSet<Cid>,
}

impl Listing {
    /// Returns the content of a pin, unless the list has had it. Content appears again with a guard that is new to the client.
    pub(super) fn admit(&mut self, pin: Cid) -> Result<Option<Cid>, IpfsError> {
        self.late.note(pin)?;
        Ok(content_of(pin).filter(|cid| {
            match self.late.guards.lock().known(Some(*cid)).is_empty() {
                true => !self.guarded.contains(cid),
                false => self.guarded.insert(*cid),
            }
        }))
    }
}

impl Kubo {
    async fn note_all(&self, mode: PinMode) -> Result<(), IpfsError> {
        // A user's pin that the cluster cannot parse must not stop its requests.
        let note = |pin: String| ready(pin.parse().map_or(Ok(()), |pin| self.late.note(pin)));
        self.listed_cids(mode).await?.try_for_each(note).await
    }

    /// Finds the tickets of earlier clients, once.
    async fn find_tickets(&self) -> Result<(), IpfsError> {
        let find = async || {
            self.note_all(PinMode::Direct).await?;
            self.find_running_unpins().await
        };
        let found = Box::pin(self.late.found_tickets.get_or_try_init(find));
        found.await.copied()
    }

    /// Finds the guards of earlier clients, once. The search has its own task, because a canceled list can block the pins of
    /// Kubo before 0.33 until its restart.
    pub(super) async fn find_guards(&self) -> Result<(), IpfsError> {
        if self.late.found_guards.initialized() {
            return Ok(());
        }
        let node = self.clone();
        let search = async move {
            let find = || node.note_all(PinMode::Recursive);
            node.late.found_guards.get_or_try_init(find).await.copied()
        };
        let found = tokio::spawn(search.in_current_span()).await;
        found.map_err(|error| IpfsError::Unreachable(error.to_string()))?
    }

    /// Waits until no earlier request can leave a CID without a pin.
    pub(super) async fn end_earlier_requests(&self, cid: Cid) -> Result<(), IpfsError> {
        self.find_tickets().await?;
        let wait = async || drop(timeout(GUARD_SEARCH_WAIT, self.find_guards()).await);
        self.late.has_waited.get_or_init(wait).await;
        self.wait_for_abandoned(cid).await?;
        Box::pin(self.revoke_tickets(Some(cid))).await
    }

    /// Prepares a list of one mode.
    pub(super) async fn begin_listing(&self, mode: PinMode) -> Result<Listing, IpfsError> {
        self.find_guards().await?;
        let (late, mut guarded) = (self.late.clone(), BTreeSet::new());
        let known = self.late.guards.lock().known(None);
        for (guard, _) in known.into_iter().filter(|_| mode == PinMode::Direct) {
            guarded.extend(self.has_guard(guard).await?.then_some(guard.content));
        }
        Ok(Listing { late, guarded })
    }

    /// Lists the content that keeps its pin.
    pub(super) async fn lasting_pins(&self) -> Result<IpfsStream<(Cid, PinMode)>, IpfsError> {
        self.find_tickets().await?;
        if let Err(error @ IpfsError::Unreachable(_)) = self.revoke_tickets(None).await {
            return Err(error);
        }
        let open = self.late.tickets.lock().open(None);
        let open = BTreeSet::from_iter(open.iter().map(|ticket| ticket.key));
        let recursive = self.pins_of_mode(PinMode::Recursive).await?;
        // Kubo holds a read lock until a list is read, and a waiting pin blocks the next list.
        let node = self.clone();
        let direct = async move { node.pins_of_mode(PinMode::Direct).await };
        let pins = recursive.chain(stream::once(direct).try_flatten());
        let mut listing = Listing {
            late: self.late.clone(),
            guarded: BTreeSet::new(),
        };
        let pins = pins.try_filter_map(move |(pin, mode)| {
            let lasts = |cid: &Cid| open.is_empty() || !open.contains(&Ticket::key_of(*cid));
            let content = listing.admit(pin);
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
        if self.late.guards.lock().arrived(cid).is_empty()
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
