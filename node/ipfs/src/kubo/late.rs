//! Makes the requests harmless that reach Kubo after their client has given them up.
//!
//! A proxy can deliver such a request at any time, also when another client has taken the place of its sender. A plain
//! `pin/rm` or a canceled `pin/add` would then remove a newer pin, and a collection of Kubo would delete its blocks. So an
//! unpin or a direct pin needs one of the [`tickets`], and a recursive pin starts as one of the [`guards`]. Both are pins of their
//! own, which any client recognizes in the list of Kubo, and may revoke at any time.
//!
//! **Invariant:** this client reports a pin only if no earlier request can remove it. It stores nothing for that outside Kubo.

mod guards;
mod tickets;

use std::{
    collections::BTreeSet,
    future::ready,
    sync::atomic::{AtomicBool, Ordering},
};

use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_protocol::{
    api::failure::NOT_FROM_NODE,
    id::Cid,
    kubo::{Ticket, is_reserved, may_be_guard},
    pin::PinMode,
};
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::{runtime::Handle, sync::OnceCell};
use tracing::Instrument;

use self::{guards::Guards, tickets::Tickets};
use super::{Kubo, rpc::Command};
use crate::{IpfsError, IpfsStream};

/// Maximum number of known guards, and of known tickets.
const KNOWN_MAX: usize = 65_536;

/// Tickets and guards that may exist in Kubo.
#[derive(Debug, Default)]
pub(super) struct LateRequests {
    tickets: Mutex<Tickets>,
    guards: Mutex<Guards>,
    /// Set when the tickets of earlier clients are known.
    pub(super) found_tickets: OnceCell<()>,
    /// Held while a task removes tickets and guards.
    tidying: tokio::sync::Mutex<()>,
    /// Whether the node has handled both arguments of the latest request with two.
    takes_all_arguments: AtomicBool,
    /// Whether the node ignores further arguments and has no blocks to lose, as a stub for benchmarks. It gets plain requests.
    is_stub: AtomicBool,
}

#[derive(Deserialize)]
struct PinsResponse {
    #[serde(rename = "Pins")]
    pins: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct BlockStatResponse {
    #[serde(rename = "Key")]
    key: Option<String>,
}

impl LateRequests {
    pub(super) fn is_stub(&self) -> bool {
        self.is_stub.load(Ordering::Relaxed)
    }

    /// Remembers a listed ticket or guard.
    fn note(&self, pin: Cid) -> Result<(), IpfsError> {
        if may_be_guard(pin) {
            self.guards.lock().add_found(pin);
        }
        Ticket::parse(pin).map_or(Ok(()), |ticket| self.tickets.lock().add_found(ticket))
    }
}

fn dropped_argument() -> IpfsError {
    IpfsError::Rejected(format!(
        "{NOT_FROM_NODE}: Kubo receives only one argument; let each proxy before it pass all of them"
    ))
}

/// Starts the removal of the listed tickets and guards, also if the reader of a list stops before its end.
struct RunningList(Kubo);

impl RunningList {
    fn note(&self, pin: Cid) -> Result<(), IpfsError> {
        self.0.late.note(pin)
    }
}

impl Drop for RunningList {
    fn drop(&mut self) {
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(self.0.clone().tidy().in_current_span());
        }
    }
}

impl Kubo {
    /// Checks the result of a request with two arguments. Fails if only one has reached a node with blocks.
    async fn check_arguments(&self, own: Cid, response: PinsResponse) -> Result<(), IpfsError> {
        let takes_all = response.pins.is_none_or(|pins| pins.len() != 1);
        (self.late.takes_all_arguments).store(takes_all, Ordering::Relaxed);
        if takes_all {
            return Ok(());
        }
        let command = Command::new("block/stat").with_hidden_argument(own);
        let stat = self.rpc.post_json(command, self.timeouts.request).await;
        // Kubo never fails at an own block, and only the node itself sends a message with this status.
        let has_no_blocks = match stat {
            Ok(BlockStatResponse { key }) => key.is_none(),
            Err(IpfsError::Rejected(text)) => text.contains("Code: 500."),
            Err(_) => false,
        };
        if !has_no_blocks {
            return Err(dropped_argument());
        }
        if !self.late.is_stub.swap(true, Ordering::Relaxed) {
            let hint = "use Kubo or the embedded node for real content";
            tracing::warn!(hint, "IPFS node ignores arguments and has no blocks");
        }
        Ok(())
    }

    /// Removes a ticket or a guard. Returns whether Kubo had it.
    async fn remove_own_pin(&self, pin: Cid) -> Result<bool, IpfsError> {
        let command = Command::new("pin/rm").with_hidden_argument(pin);
        match self.rpc.post_json(command, self.timeouts.request).await {
            Ok(serde::de::IgnoredAny) => Ok(true),
            Err(IpfsError::NotPinned) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Finds the tickets of earlier clients, once. The search has its own task, because a canceled list can block the pins of
    /// Kubo before 0.33 until its restart.
    async fn find_tickets(&self) -> Result<(), IpfsError> {
        if self.late.found_tickets.initialized() {
            return Ok(());
        }
        let node = self.clone();
        let search = async move {
            let find = async || {
                // A user's pin that the cluster cannot parse must not stop its requests.
                let note =
                    |pin: String| ready(pin.parse().map_or(Ok(()), |pin| node.late.note(pin)));
                node.listed_cids(PinMode::Direct)
                    .await?
                    .try_for_each(note)
                    .await?;
                node.find_running_unpins().await
            };
            node.late.found_tickets.get_or_try_init(find).await.copied()
        };
        let found = tokio::spawn(search.in_current_span()).await;
        found.map_err(|error| IpfsError::Unreachable(error.to_string()))?
    }

    /// Waits until no earlier request can remove the pin of a CID.
    pub(super) async fn end_earlier_requests(&self, cid: Cid) -> Result<(), IpfsError> {
        self.find_tickets().await?;
        self.wait_for_abandoned(cid).await?;
        Box::pin(self.end_guards_of(cid)).await?;
        Box::pin(self.revoke_tickets(Some(cid))).await
    }

    /// Lists the pins that no earlier request can remove. Then removes the tickets and guards of the list.
    pub(super) async fn lasting_pins(&self) -> Result<IpfsStream<(Cid, PinMode)>, IpfsError> {
        self.find_tickets().await?;
        if let Err(error @ IpfsError::Unreachable(_)) = self.revoke_tickets(None).await {
            return Err(error);
        }
        let open = self.late.tickets.lock().open(None);
        let open = BTreeSet::from_iter(open.iter().map(|ticket| ticket.key));
        let recursive = self.pins_of_mode(PinMode::Recursive).await?;
        // Kubo holds a read lock until a list is read, and a waiting pin blocks the next list.
        let (node, list) = (self.clone(), RunningList(self.clone()));
        let direct = async move { node.pins_of_mode(PinMode::Direct).await };
        let pins = recursive.chain(stream::once(direct).try_flatten());
        let pins = pins.try_filter_map(move |(pin, mode)| {
            let lasts = open.is_empty() || !open.contains(&Ticket::key_of(pin));
            let listed = (lasts && !is_reserved(pin)).then_some((pin, mode));
            ready(list.note(pin).map(|()| listed))
        });
        Ok(pins.boxed())
    }

    /// The next list repeats a failed removal.
    async fn tidy(self) {
        let Ok(_turn) = self.late.tidying.try_lock() else {
            return;
        };
        let results = [
            self.revoke_tickets(None).await,
            self.end_found_guards().await,
        ];
        for error in results.into_iter().filter_map(Result::err) {
            tracing::debug!(%error, "failed to remove ticket or guard from Kubo");
        }
    }
}
