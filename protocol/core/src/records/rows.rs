//! Applies a change of records to the state, and collects its effects.

use super::{CommandError, Record};
use crate::{
    command::Rejection,
    event::{EventType, StateEvent},
    state::{ROW_FORMAT, StateRead, StateTx, StoreError, Table, rows},
    time::Timestamp,
};

/// Table of a kind during a change. Reads return the rows before the change.
pub struct Rows<'a, R> {
    pub(super) state: &'a dyn StateRead,
    now: Timestamp,
    /// Keys with their new rows, in the order of the calls. The state hash covers this order.
    writes: Vec<(Vec<u8>, Option<R>)>,
}

impl<R> std::fmt::Debug for Rows<'_, R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Rows").finish_non_exhaustive()
    }
}

impl<R: Record> Rows<'_, R> {
    /// Returns the log time.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.now
    }

    /// Returns the record with a key.
    pub fn get(&self, key: &R::Key) -> Result<Option<R>, StoreError> {
        rows::load(self.state, R::TABLE, key.as_ref())
    }

    /// Returns all records. All other writes of the cluster wait meanwhile.
    pub fn all(&self) -> Result<Vec<R>, StoreError> {
        crate::state::query::records(self.state)
    }

    /// Adds or replaces a record. The change fails if the table becomes too large.
    pub fn put(&mut self, record: R) {
        self.writes.push((record.row_key(), Some(record)));
    }

    /// Removes a record if it exists.
    pub fn remove(&mut self, key: &R::Key) {
        self.writes.push((key.as_ref().to_vec(), None));
    }

    /// Removes a record whose row has another key than the record.
    pub(super) fn remove_record(&mut self, record: &R) {
        self.writes.push((record.row_key(), None));
    }

    /// Rejects the change if the table lacks the capacity for `new` records.
    pub(super) fn check_room(&self, new: usize) -> Result<(), CommandError> {
        Changes::check_room::<R>(self.state, new)
    }
}

/// Record that a command has stored or removed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangedRow {
    /// Table of the record.
    pub table: Table,
    /// Encoded record.
    pub value: Vec<u8>,
    /// Whether the record no longer exists.
    pub is_removed: bool,
    /// Whether readers without a quorum rely on the change, so that it must outlast a crash.
    #[doc(hidden)]
    pub needs_sync: bool,
}

/// Effects of the changes in one log entry.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    pub(crate) rows: Vec<ChangedRow>,
    /// Events with the number of their consecutive repetitions.
    events: Vec<(EventType, String, usize)>,
}

impl Changes {
    /// Rejects a change if a table lacks the capacity for `new` records.
    pub(crate) fn check_room<R: Record>(
        state: &dyn StateRead,
        new: usize,
    ) -> Result<(), CommandError> {
        let fits = |rows: usize| rows.saturating_add(new) <= R::ROWS_MAX;
        // The bounds differ between peers, but lead to the same result as the count.
        let (least, most) = state.row_count_bounds(R::TABLE)?;
        let count = || state.range(R::TABLE, &[], None, R::ROWS_MAX);
        if new == 0 || fits(most) || (fits(least) && fits(count()?.len())) {
            return Ok(());
        }
        let text = format!("too many {}s: the limit is {}", R::NOUN, R::ROWS_MAX);
        Err(Rejection::LimitExceeded(text).into())
    }

    /// Stores a record after the checks of the caller. Only a change with a note is an event.
    pub(crate) fn write<R: Record>(
        &mut self,
        tx: &mut dyn StateTx,
        record: R,
        note: Option<String>,
    ) -> Result<(), StoreError> {
        let (key, value) = (record.row_key(), ROW_FORMAT.encode(&record));
        let event_type = match tx.get(R::TABLE, &key)? {
            Some(old) if old == value => return Ok(()),
            Some(_) => EventType::RecordChanged,
            None => EventType::RecordAdded,
        };
        tx.put(R::TABLE, &key, &value)?;
        let (table, is_removed) = (R::TABLE, false);
        self.rows.push(ChangedRow {
            table,
            value,
            is_removed,
            needs_sync: true,
        });
        let detail = note.map(|note| format!("{} {} ({note})", R::NOUN, record.describe()));
        self.events
            .extend(detail.map(|detail| (event_type, detail, 1)));
        Ok(())
    }

    /// Like [`Self::write`], for a frequent change whose readers need a quorum. The log suffices for these.
    pub(crate) fn write_without_sync<R: Record>(
        &mut self,
        tx: &mut dyn StateTx,
        record: R,
    ) -> Result<(), StoreError> {
        let before = self.rows.len();
        self.write(tx, record, None)?;
        for row in &mut self.rows[before..] {
            row.needs_sync = false;
        }
        Ok(())
    }

    /// Removes an existing record.
    pub(crate) fn remove<R: Record>(
        &mut self,
        tx: &mut dyn StateTx,
        record: &R,
    ) -> Result<(), StoreError> {
        self.add(Some(record), None);
        tx.delete(R::TABLE, &record.row_key())
    }

    /// Applies a change, completely or not at all.
    pub(super) fn apply<R: Record>(
        &mut self,
        tx: &mut dyn StateTx,
        change: R::Change,
        now: Timestamp,
    ) -> Result<(), CommandError> {
        let (state, writes) = (&*tx, Vec::new());
        let mut table = Rows { state, now, writes };
        R::apply(&mut table, change)?;
        let mut writes = Vec::new();
        for (key, new) in std::mem::take(&mut table.writes) {
            let old: Option<R> = rows::load(state, R::TABLE, &key)?;
            writes.push((key, old, new));
        }
        let added = writes
            .iter()
            .filter(|(_, old, new)| old.is_none() && new.is_some());
        table.check_room(added.count())?;
        for (key, old, new) in writes {
            match &new {
                Some(record) => tx.put(R::TABLE, &key, &ROW_FORMAT.encode(record))?,
                None => tx.delete(R::TABLE, &key)?,
            }
            self.add(old.as_ref(), new.as_ref());
        }
        Ok(())
    }

    fn add<R: Record>(&mut self, old: Option<&R>, new: Option<&R>) {
        let Some(record) = new.or(old).filter(|_| old != new) else {
            return;
        };
        self.rows.push(ChangedRow {
            table: R::TABLE,
            value: ROW_FORMAT.encode(record),
            is_removed: new.is_none(),
            needs_sync: true,
        });
        let text = record.describe();
        let event_type = match (old, new) {
            (None, _) => EventType::RecordAdded,
            (_, None) => EventType::RecordRemoved,
            (Some(old), _) if old.describe() != text => EventType::RecordChanged,
            _ => return,
        };
        let detail = format!("{} {text}", R::NOUN);
        match self.events.last_mut() {
            Some((last, same, times)) if (*last, &*same) == (event_type, &detail) => *times += 1,
            _ => self.events.push((event_type, detail, 1)),
        }
    }

    /// Returns the events. A list of rules is one event.
    pub(crate) fn events(&self) -> impl Iterator<Item = StateEvent> {
        self.events
            .iter()
            .map(|(event_type, detail, times)| StateEvent {
                event_type: *event_type,
                peer: None,
                cid: None,
                detail: match times {
                    1 => detail.clone(),
                    _ => format!("{detail} ({times} times)"),
                },
            })
    }
}
