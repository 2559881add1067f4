//! Detects repeated commands.
//!
//! Each member has one session. The state contains the numbers of its applied commands, starting at
//! the first number for which the member still expects a response.

use std::{cmp::Ordering, collections::BTreeMap};

use super::{
    apply::CommandError,
    rows::{self, NumberRange, ROW_FORMAT, SessionRow},
    tx::{StateRead, StateTx, StoreError, Table},
};
use crate::{
    command::{Rejection, Session},
    id::{PeerId, Rev},
    mutation::{Mutation, is_injected},
};

/// Maximum number of consecutive command numbers that a session covers.
const SESSION_WINDOW_MAX: u64 = 16 * 1024;

/// Sessions of the members that sent the commands of an entry. Each row is read and written once
/// per entry.
#[derive(Debug, Default)]
pub(crate) struct Sessions(BTreeMap<PeerId, SessionRow>);

/// Returns whether a later process of the origin has written. The state machine then rejects this session.
#[doc(hidden)]
pub fn is_superseded(read: &dyn StateRead, session: &Session) -> Result<bool, StoreError> {
    let row: Option<SessionRow> = rows::load(read, Table::Session, session.origin.as_bytes())?;
    Ok(row.is_some_and(|row| row.incarnation == session.incarnation && row.boot > session.boot))
}

impl Sessions {
    /// Returns the revision of a repeated command, or `None` for a new one. Updates the session
    /// with the boot and the first pending number of the command.
    ///
    /// # Errors
    /// Rejects commands of an earlier start of the member, and numbers before the first pending
    /// one.
    pub(crate) fn check(
        &mut self,
        read: &dyn StateRead,
        session: &Session,
    ) -> Result<Option<Rev>, CommandError> {
        if !self.0.contains_key(&session.origin) {
            let row = rows::load(read, Table::Session, session.origin.as_bytes())?;
            let row = row.unwrap_or_else(|| new_session(session));
            self.0.insert(session.origin.clone(), row);
        }
        let row = self
            .0
            .get_mut(&session.origin)
            .expect("inserted above if it was missing");
        let start = (session.incarnation, session.boot);
        match start.cmp(&(row.incarnation, row.boot)) {
            Ordering::Less => return Err(Rejection::StaleBoot.into()),
            Ordering::Equal => {}
            Ordering::Greater => *row = new_session(session),
        }
        // A pending command must not block later ones. From now on, the session rejects the pending
        // command.
        let window_start = session.n.saturating_sub(SESSION_WINDOW_MAX - 1);
        let first_pending = session.first_pending.max(window_start);
        if first_pending > row.first_pending {
            row.first_pending = first_pending;
            drop_below(&mut row.applied, first_pending);
        }
        if session.n < row.first_pending {
            return Err(Rejection::NumberTooOld.into());
        }
        let repeated = find(&row.applied, session.n);
        Ok(repeated.filter(|_| !is_injected(Mutation::RepeatAppliedTwice)))
    }

    /// Records an applied command.
    pub(crate) fn record(&mut self, session: &Session, rev: Rev) {
        if let Some(row) = self.0.get_mut(&session.origin) {
            insert(&mut row.applied, session.n, rev);
        }
    }

    /// Deletes the session of a removed member.
    pub(crate) fn remove_peer(
        &mut self,
        tx: &mut dyn StateTx,
        origin: &PeerId,
    ) -> Result<(), StoreError> {
        self.0.remove(origin);
        tx.delete(Table::Session, origin.as_bytes())
    }

    /// Writes the sessions of all peers that are still members.
    pub(crate) fn save(
        &self,
        tx: &mut dyn StateTx,
        is_member: impl Fn(&PeerId) -> bool,
    ) -> Result<(), StoreError> {
        for (origin, row) in self.0.iter().filter(|(origin, _)| is_member(origin)) {
            tx.put(Table::Session, origin.as_bytes(), &ROW_FORMAT.encode(row))?;
        }
        Ok(())
    }
}

/// Returns the revision after a command, if the state contains the command. Requires that its origin
/// still expects the response.
pub fn applied_rev(read: &dyn StateRead, session: &Session) -> Result<Option<Rev>, StoreError> {
    let row: Option<SessionRow> = rows::load(read, Table::Session, session.origin.as_bytes())?;
    let start = (session.incarnation, session.boot);
    let row = row.filter(|row| (row.incarnation, row.boot) == start);
    Ok(row.and_then(|row| find(&row.applied, session.n)))
}

fn new_session(session: &Session) -> SessionRow {
    SessionRow {
        incarnation: session.incarnation,
        boot: session.boot,
        first_pending: session.first_pending,
        applied: Vec::new(),
    }
}

/// Returns the position of the first range that ends after `n`.
fn position(ranges: &[NumberRange], n: u64) -> usize {
    ranges.partition_point(|range| range.first_number.saturating_add(range.len) <= n)
}

fn find(ranges: &[NumberRange], n: u64) -> Option<Rev> {
    let range = ranges.get(position(ranges, n))?;
    let offset = n.checked_sub(range.first_number)?;
    Some(Rev(range.first_rev.0.saturating_add(offset)))
}

fn insert(ranges: &mut Vec<NumberRange>, n: u64, rev: Rev) {
    let at = position(ranges, n);
    if let Some(before) = at.checked_sub(1).and_then(|i| ranges.get_mut(i))
        && before.first_number.saturating_add(before.len) == n
        && before.first_rev.0.saturating_add(before.len) == rev.0
    {
        before.len += 1;
        return;
    }
    ranges.insert(
        at,
        NumberRange {
            first_number: n,
            first_rev: rev,
            len: 1,
        },
    );
}

/// Removes all numbers below `floor`.
fn drop_below(ranges: &mut Vec<NumberRange>, floor: u64) {
    let keep = position(ranges, floor);
    ranges.drain(..keep);
    if let Some(first) = ranges.first_mut() {
        let cut = floor.saturating_sub(first.first_number);
        first.first_number += cut;
        first.first_rev = Rev(first.first_rev.0.saturating_add(cut));
        first.len -= cut;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::{Boot, Incarnation},
        state::MemoryState,
    };

    fn session(boot: u64, n: u64, floor: u64) -> Session {
        Session {
            origin: "12D3KooWJUSc6kjcpkjZ9AkCkQZfiCQgSR65uVY6UaHRWBAvqTyA"
                .parse()
                .unwrap(),
            incarnation: Incarnation(1),
            boot: Boot(boot),
            n,
            first_pending: floor,
        }
    }

    #[test]
    fn repeated_command_returns_original_rev() {
        let model = MemoryState::default();
        let mut sessions = Sessions::default();
        for (n, rev) in [(3, 10), (4, 11), (7, 12), (6, 13), (5, 20)] {
            let s = session(1, n, 3);
            assert_eq!(sessions.check(&model, &s), Ok(None));
            sessions.record(&s, Rev(rev));
        }
        for (n, rev) in [(3, 10), (4, 11), (7, 12), (6, 13), (5, 20)] {
            assert_eq!(
                sessions.check(&model, &session(1, n, 3)),
                Ok(Some(Rev(rev)))
            );
        }
    }

    #[test]
    fn numbers_below_first_pending_are_rejected() {
        let model = MemoryState::default();
        let mut sessions = Sessions::default();
        for n in 0..5 {
            let s = session(1, n, 0);
            assert_eq!(sessions.check(&model, &s), Ok(None));
            sessions.record(&s, Rev(100 + n));
        }
        assert_eq!(
            sessions.check(&model, &session(1, 4, 3)),
            Ok(Some(Rev(104)))
        );
        assert_eq!(
            sessions.check(&model, &session(1, 2, 0)),
            Err(Rejection::NumberTooOld.into())
        );
    }

    #[test]
    fn hanging_command_is_abandoned_and_blocks_no_other() {
        let model = MemoryState::default();
        let mut sessions = Sessions::default();
        let hanging = 1;
        for n in [SESSION_WINDOW_MAX, SESSION_WINDOW_MAX + 1, 1 << 40] {
            let s = session(1, n, hanging);
            assert_eq!(sessions.check(&model, &s), Ok(None), "{n}");
            sessions.record(&s, Rev(n));
            assert_eq!(sessions.check(&model, &s), Ok(Some(Rev(n))));
        }
        assert_eq!(
            sessions.check(&model, &session(1, hanging, hanging)),
            Err(Rejection::NumberTooOld.into())
        );
    }

    #[test]
    fn new_boot_resets_session_and_invalidates_old_boot() {
        let mut model = MemoryState::default();
        let mut sessions = Sessions::default();
        let first = session(1, 0, 0);
        assert_eq!(sessions.check(&model, &first), Ok(None));
        sessions.record(&first, Rev(1));
        sessions.save(&mut model, |_| true).unwrap();
        assert_eq!(applied_rev(&model, &first), Ok(Some(Rev(1))));
        for other in [session(1, 1, 0), session(2, 0, 0)] {
            assert_eq!(applied_rev(&model, &other), Ok(None));
        }
        let mut sessions = Sessions::default();
        assert_eq!(sessions.check(&model, &first), Ok(Some(Rev(1))));
        assert_eq!(sessions.check(&model, &session(2, 0, 0)), Ok(None));
        assert_eq!(
            sessions.check(&model, &first),
            Err(Rejection::StaleBoot.into())
        );
    }

    proptest::proptest! {
        #[test]
        fn ranges_behave_like_a_map(steps in proptest::collection::vec((0u64..40, 0u64..3), 0..60)) {
            let (mut ranges, mut map) = (Vec::new(), BTreeMap::new());
            let (mut rev, mut floor) = (0, 0);
            for (n, kind) in steps {
                if kind == 0 {
                    floor = floor.max(n / 2);
                    drop_below(&mut ranges, floor);
                    map.retain(|n, _| *n >= floor);
                } else if n >= floor && !map.contains_key(&n) {
                    rev += kind;
                    insert(&mut ranges, n, Rev(rev));
                    map.insert(n, Rev(rev));
                }
                for n in 0..40 {
                    proptest::prop_assert_eq!(find(&ranges, n), map.get(&n).copied());
                }
            }
        }
    }
}
