//! Unpins and adds direct pins with a request that any client can revoke.
//!
//! A ticket is a direct pin that the client adds first. `pin/rm TICKET CID` fails at its first argument once the ticket is
//! gone. Each request has its own ticket, and is sent only after Kubo has confirmed that, so a late ticket permits nothing.
//! Kubo handles the arguments of a request in their order.
//!
//! A direct `pin/add` removes an existing pin before it writes the new one, and a crash can separate the two. `pin/add TICKET CID`
//! fails once the ticket is a recursive pin. Such a revoked ticket stays, because its request may arrive at any time.

use std::{collections::BTreeSet, sync::atomic::Ordering};

use ipfs_cluster_protocol::{
    id::Cid,
    kubo::{Permit, Ticket},
    pin::PinMode,
};
use tokio::time::{Instant, sleep};

use super::{KNOWN_MAX, LateRequests};
use crate::{
    IpfsError, NodePinRequest, PinProgress,
    kubo::{
        Kubo,
        abandoned::{GRACE, PAUSE_MAX},
        pins::has_ended,
        rpc::Command,
    },
};

/// Maximum number of requests for an unpin. A second one follows if another client has revoked the ticket.
const ATTEMPTS_MAX: usize = 3;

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
                "Kubo has {KNOWN_MAX} tickets of unfinished requests; let it accept `pin/rm`, or restart each proxy before it and remove them"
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
        let tickets = self.open.range(unpin_ticket(first, 0)..);
        Vec::from_iter(tickets.copied().take_while(|ticket| ticket.key <= last))
    }
}

fn unpin_ticket(key: u128, nonce: u64) -> Ticket {
    let permit = Permit::Unpin;
    Ticket { key, nonce, permit }
}

struct Running<'a> {
    late: &'a LateRequests,
    ticket: Ticket,
    is_open: bool,
}

impl<'a> Running<'a> {
    fn begin(late: &'a LateRequests, cid: Cid, permit: Permit) -> Result<Self, IpfsError> {
        let (key, nonce) = (Ticket::key_of(cid), rand::random());
        let (mut tickets, ticket) = (late.tickets.lock(), Ticket { key, nonce, permit });
        tickets.check_room()?;
        tickets.running.insert(ticket);
        Ok(Self {
            late,
            ticket,
            is_open: false,
        })
    }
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

impl Kubo {
    /// Removes the pin of a CID.
    pub(in crate::kubo) async fn remove_pin(&self, cid: Cid) -> Result<(), IpfsError> {
        self.end_earlier_requests(cid).await?;
        for _ in 0..ATTEMPTS_MAX {
            match self.remove_with_ticket(cid).await {
                Err(IpfsError::NotPinned) if self.stored_pin_mode(cid).await?.is_some() => {}
                result => return result,
            }
        }
        let text =
            "Kubo keeps the pin, because another program has removed the ticket of each unpin";
        Err(IpfsError::rejected(text))
    }

    /// Returns the open ticket for a request, or `None` for a stub.
    async fn add_ticket(&self, cid: Cid, permit: Permit) -> Result<Option<Running<'_>>, IpfsError> {
        if self.late.is_stub() {
            return Ok(None);
        }
        let mut running = Running::begin(&self.late, cid, permit)?;
        let ticket = running.ticket.cid();
        let mut add = Command::new("pin/add")
            .with_hidden_argument(ticket)
            .with_argument("recursive", false);
        // A proxy that passes only the last argument would turn the request into a plain one.
        let is_probe =
            permit == Permit::DirectPin || !self.late.takes_all_arguments.load(Ordering::Relaxed);
        if is_probe {
            add = add.with_hidden_argument(ticket);
        }
        let timeout = match permit {
            Permit::Unpin => self.timeouts.unpin,
            Permit::DirectPin => self.timeouts.pin,
        };
        let added = self.rpc.post_json(add, timeout).await?;
        if is_probe {
            let checked = self.check_arguments(ticket, added).await;
            if checked.is_err() || self.late.is_stub() {
                self.remove_own_pin(ticket).await?;
                return checked.map(|()| None);
            }
        }
        running.is_open = true;
        Ok(Some(running))
    }

    async fn remove_with_ticket(&self, cid: Cid) -> Result<(), IpfsError> {
        let remove = |command: Command| {
            self.rpc
                .post_json(command.with_argument("arg", cid), self.timeouts.unpin)
        };
        let Some(mut running) = self.add_ticket(cid, Permit::Unpin).await? else {
            return remove(Command::new("pin/rm")).await.map(drop);
        };
        let ticket = running.ticket.cid();
        let removed = remove(Command::new("pin/rm").with_hidden_argument(ticket)).await;
        running.is_open = !matches!(removed, Ok(_) | Err(IpfsError::NotPinned));
        self.check_arguments(ticket, removed?).await
    }

    /// Adds a direct pin.
    pub(in crate::kubo) async fn add_direct_pin(
        &self,
        request: &NodePinRequest,
        progress: &mut (dyn FnMut(PinProgress) + Send),
    ) -> Result<(), IpfsError> {
        let added = self.add_ticket(request.cid, Permit::DirectPin).await;
        let Some(mut running) = added.or_else(|error| self.write_check.observe(Err(error)))? else {
            return self.send_pin(request, None, progress).await;
        };
        let ticket = running.ticket.cid();
        let pinned = self.send_pin(request, Some(ticket), progress).await;
        if has_ended(&pinned) {
            running.is_open = false;
            // The next list finds a ticket that stays.
            let _ = self.remove_own_pin(ticket).await;
        }
        pinned
    }

    /// Lets the request of a ticket fail from now on. Returns whether it may have begun already.
    async fn revoke(&self, ticket: Ticket) -> Result<bool, IpfsError> {
        let pin = ticket.cid();
        if ticket.permit == Permit::Unpin {
            return Ok(!self.remove_own_pin(pin).await?);
        }
        // A ticket that is gone has had its request.
        if self.stored_pin_mode(pin).await? == Some(PinMode::Direct) {
            let request = NodePinRequest::new(pin, PinMode::Recursive, "");
            Box::pin(self.add_guarded_pin(&request, &mut drop)).await?;
        }
        Ok(true)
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
            self.remove_own_pin(unpin_ticket(0, nonce).cid()).await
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
            match self.revoke(ticket).await? {
                true => used.insert(ticket),
                false => self.late.tickets.lock().open.remove(&ticket),
            };
        }
        let deadline = Instant::now() + self.timeouts.request;
        while !used.is_empty() {
            match self.active_tickets().await? {
                Some(active) if !active.iter().any(|it| used.contains(it)) => break,
                Some(_) if Instant::now() < deadline => sleep(PAUSE_MAX).await,
                Some(_) => {
                    let text = "Kubo still runs a canceled `pin rm` or `pin add`; restart it";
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
