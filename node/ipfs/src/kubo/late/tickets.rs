//! Unpins with a request that any client can revoke.
//!
//! A ticket is a direct pin that the client adds first. `pin/rm TICKET CID` fails at its first argument once the ticket is
//! gone. Each request has its own ticket, and is sent only after Kubo has confirmed that, so a late ticket permits nothing.

use std::collections::BTreeSet;

use ipfs_cluster_protocol::{id::Cid, kubo::Ticket};
use serde::{Deserialize, de};
use tokio::time::{Instant, sleep};

use super::{KNOWN_MAX, LateRequests};
use crate::{
    IpfsError,
    kubo::{
        Kubo,
        abandoned::{GRACE, PAUSE_MAX},
        rpc::Command,
    },
};

/// Maximum number of requests for an unpin. A second one follows if a ticket or a guard has just gone.
const ATTEMPTS_MAX: usize = 3;

fn with_ticket(name: &str, ticket: Ticket) -> Command {
    Command::new(name).with_hidden_arguments([ticket.cid()])
}

#[derive(Debug, Default)]
pub(super) struct Tickets {
    /// Tickets whose request this client still awaits.
    running: BTreeSet<Ticket>,
    /// Tickets whose request may yet take effect.
    open: BTreeSet<Ticket>,
}

impl Tickets {
    fn check_room(&self) -> Result<(), IpfsError> {
        match self.open.len() < KNOWN_MAX {
            true => Ok(()),
            false => Err(IpfsError::Rejected(format!(
                "Kubo has {KNOWN_MAX} unfinished unpins; let it accept `pin/rm`"
            ))),
        }
    }

    pub(super) fn add_found(&mut self, ticket: Ticket) -> Result<(), IpfsError> {
        if !self.running.contains(&ticket) && !self.open.contains(&ticket) {
            self.check_room()?;
            self.open.insert(ticket);
        }
        Ok(())
    }

    /// Returns the open tickets of one or all CIDs.
    pub(super) fn open(&self, cid: Option<Cid>) -> Vec<Ticket> {
        let (first, last) = match cid.filter(|_| !self.open.is_empty()).map(Ticket::key_of) {
            Some(key) => (key, key),
            None => (0, u128::MAX),
        };
        let bound = |key, nonce| Ticket { key, nonce };
        let tickets = self.open.range(bound(first, 0)..=bound(last, u64::MAX));
        tickets.copied().collect()
    }
}

struct Running<'a> {
    late: &'a LateRequests,
    ticket: Ticket,
    is_open: bool,
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let mut tickets = self.late.tickets.lock();
        tickets.running.remove(&self.ticket);
        if self.is_open {
            tickets.open.insert(self.ticket);
        }
    }
}

#[derive(Deserialize)]
struct PinRmResponse {
    #[serde(rename = "Pins")]
    pins: Option<Vec<String>>,
}

impl Kubo {
    /// Removes the pin of a CID and its guards.
    pub(in crate::kubo) async fn remove_pin(&self, cid: Cid) -> Result<(), IpfsError> {
        // A guard that stays would count as a pin, although its removal may be on its way.
        self.find_guards().await?;
        for _ in 0..ATTEMPTS_MAX {
            self.end_earlier_requests(cid).await?;
            let guards = self.pinned_guards(cid).await?;
            match self.remove_with_ticket(cid, &guards).await {
                Err(IpfsError::NotPinned) if self.held_pin_mode(cid).await?.is_some() => {}
                Err(IpfsError::NotPinned) if !guards.is_empty() => return Ok(()),
                result => return result,
            }
        }
        let text = "Kubo keeps the pin, because another program has interfered with each unpin";
        Err(IpfsError::rejected(text))
    }

    async fn remove_with_ticket(&self, cid: Cid, guards: &[Cid]) -> Result<(), IpfsError> {
        let remove = async |command: Command| {
            let command = command.with_argument("arg", cid);
            let response = self.rpc.post_json(command, self.timeouts.unpin);
            let PinRmResponse { pins } = response.await?;
            Ok::<_, IpfsError>(pins.unwrap_or_default())
        };
        if !self.late.takes_one_argument() {
            let (key, nonce) = (Ticket::key_of(cid), rand::random());
            let (late, ticket) = (&*self.late, Ticket { key, nonce });
            late.tickets.lock().check_room()?;
            late.tickets.lock().running.insert(ticket);
            let mut running = Running {
                late,
                ticket,
                is_open: false,
            };
            let add = with_ticket("pin/add", ticket).with_argument("recursive", false);
            let _: de::IgnoredAny = self.rpc.post_json(add, self.timeouts.unpin).await?;
            running.is_open = true;
            // A guard counts as the pin, so its removal needs the ticket, too.
            let command = with_ticket("pin/rm", ticket);
            let removed = remove(command.with_hidden_arguments(guards.iter().copied())).await;
            running.is_open = !matches!(removed, Ok(_) | Err(IpfsError::NotPinned));
            if !late.has_only_first(ticket.cid(), &removed?) {
                return Ok(());
            }
        }
        remove(Command::new("pin/rm")).await.map(drop)
    }

    /// Returns whether Kubo had a ticket.
    async fn remove_ticket(&self, ticket: Ticket) -> Result<bool, IpfsError> {
        let command = with_ticket("pin/rm", ticket);
        match self.rpc.post_json(command, self.timeouts.request).await {
            Ok(de::IgnoredAny) => Ok(true),
            Err(IpfsError::NotPinned) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns the tickets of the requests that Kubo runs, or `None` if the node refuses the query.
    async fn active_tickets(&self) -> Result<Option<Vec<Ticket>>, IpfsError> {
        let tickets = |pins: BTreeSet<Cid>| pins.into_iter().filter_map(Ticket::parse).collect();
        Ok(self.active_arguments().await?.map(tickets))
    }

    /// Finds the unpins of earlier clients that have used their ticket, and now wait for a collection of Kubo.
    pub(super) async fn find_running_unpins(&self) -> Result<(), IpfsError> {
        if let Some(active) = self.active_tickets().await? {
            let mut tickets = self.late.tickets.lock();
            return active.into_iter().try_for_each(|it| tickets.add_found(it));
        }
        // This request waits as long as they do.
        let (started_at, nonce) = (Instant::now(), rand::random());
        if let Err(error @ IpfsError::Unreachable(_)) =
            self.remove_ticket(Ticket { key: 0, nonce }).await
        {
            return Err(error);
        }
        sleep(GRACE.min(started_at.elapsed())).await;
        Ok(())
    }

    /// Makes sure that no request with an open ticket of one or all CIDs has any further effect.
    pub(super) async fn revoke_tickets(&self, cid: Option<Cid>) -> Result<(), IpfsError> {
        let (open, mut used) = (self.late.tickets.lock().open(cid), BTreeSet::new());
        for ticket in open {
            match self.remove_ticket(ticket).await? {
                true => self.late.tickets.lock().open.remove(&ticket),
                false => used.insert(ticket),
            };
        }
        // The other requests have arrived, and may still run.
        let deadline = Instant::now() + self.timeouts.request;
        while !used.is_empty() {
            match self.active_tickets().await? {
                Some(active) if !active.iter().any(|it| used.contains(it)) => break,
                Some(_) if Instant::now() < deadline => sleep(PAUSE_MAX).await,
                Some(_) => {
                    let text = "Kubo still runs a canceled `pin rm`; restart it";
                    return Err(IpfsError::Unreachable(text.into()));
                }
                None => {
                    sleep(GRACE).await;
                    break;
                }
            }
        }
        let open = &mut self.late.tickets.lock().open;
        used.iter().for_each(|ticket| _ = open.remove(ticket));
        Ok(())
    }
}
