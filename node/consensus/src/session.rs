//! Numbers the commands of this peer, so that the state machine detects repeated commands.

use std::{collections::BTreeSet, sync::Arc};

use ipfs_cluster_protocol::{
    command::Session,
    id::{Boot, Incarnation, PeerId},
};
use parking_lot::Mutex;

/// Source of the command numbers since the start of this peer. Cheap to clone.
#[derive(Debug, Clone)]
pub struct CommandNumbers(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    origin: PeerId,
    boot: Boot,
    numbers: Mutex<OpenNumbers>,
}

#[derive(Debug)]
struct OpenNumbers {
    incarnation: Incarnation,
    /// Last assigned number.
    last: u64,
    /// Numbers of the commands for which this peer still expects a response.
    open: BTreeSet<u64>,
}

impl CommandNumbers {
    pub(super) fn new(origin: PeerId, boot: Boot) -> Self {
        Self(Arc::new(Inner {
            origin,
            boot,
            numbers: Mutex::new(OpenNumbers {
                incarnation: Incarnation(0),
                last: 0,
                open: BTreeSet::new(),
            }),
        }))
    }

    /// Sets the incarnation of this peer, once the peer is a member.
    pub(super) fn set_incarnation(&self, incarnation: Incarnation) {
        self.0.numbers.lock().incarnation = incarnation;
    }

    /// Returns the start counter of this peer.
    #[must_use]
    pub fn boot(&self) -> Boot {
        self.0.boot
    }

    /// Returns the number of a new command. The command is pending until the caller drops the
    /// number.
    #[must_use]
    pub fn next(&self) -> CommandNumber {
        let mut numbers = self.0.numbers.lock();
        numbers.last += 1;
        let n = numbers.last;
        numbers.open.insert(n);
        CommandNumber {
            sessions: self.clone(),
            n,
        }
    }

    /// Returns a session for a command that never enters the log. A real number would move the window past pending commands.
    #[doc(hidden)]
    #[must_use]
    pub fn for_forecast(&self) -> Session {
        let n = u64::MAX / 2;
        let sessions = self.clone();
        CommandNumber { sessions, n }.session()
    }
}

/// Number of a pending command.
#[derive(Debug)]
pub struct CommandNumber {
    sessions: CommandNumbers,
    n: u64,
}

impl CommandNumber {
    /// Returns the session of the command. Each attempt needs a new one with the current first
    /// pending number.
    #[must_use]
    pub fn session(&self) -> Session {
        let inner = &self.sessions.0;
        let numbers = inner.numbers.lock();
        Session {
            origin: inner.origin.clone(),
            incarnation: numbers.incarnation,
            boot: inner.boot,
            n: self.n,
            first_pending: numbers.open.first().copied().unwrap_or(self.n),
        }
    }
}

impl Drop for CommandNumber {
    fn drop(&mut self) {
        self.sessions.0.numbers.lock().open.remove(&self.n);
    }
}

#[cfg(test)]
mod tests {
    use super::{Boot, CommandNumbers};

    #[test]
    fn first_pending_is_lowest_open_command_number() {
        let peer = "12D3KooWGC6TvWhfapngX6wvJHMYvKpDMXPb3ZnCZ6dMoaMtimQ5";
        let sessions = CommandNumbers::new(peer.parse().unwrap(), Boot(3));
        let (a, b) = (sessions.next(), sessions.next());
        assert_eq!((b.session().n, b.session().first_pending), (2, 1));
        drop(a);
        assert_eq!(b.session().first_pending, 2);
        let c = sessions.next();
        drop(b);
        assert_eq!((c.session().n, c.session().first_pending), (3, 3));
    }
}
