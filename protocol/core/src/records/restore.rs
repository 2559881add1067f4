//! Restores that have begun, and have not brought back everything yet.
//!
//! A client sends a backup in many requests, and can die between two of them. Only this table tells the cluster that more is due.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{CommandError, Record, Rows};
use crate::{
    command::{LEVEL_RESTORES, Rejection},
    time::Timestamp,
};

/// Maximum length of an ID in bytes.
const ID_BYTES_MAX: usize = 128;
/// Maximum length of the description of a backup in bytes.
pub const BACKUP_BYTES_MAX: usize = 512;

/// Restore that runs, was interrupted, or has not brought back everything.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UnfinishedRestore {
    /// Choice of the client. The ID of a whole backup is the start of the IDs of its parts.
    #[serde(rename = "i")]
    pub id: String,
    /// Description of the backup, such as its path.
    #[serde(rename = "b")]
    pub backup: String,
    /// Start of the latest attempt.
    #[serde(rename = "t")]
    pub begun_at: Timestamp,
}

/// Change of the unfinished restores.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreChange {
    /// Adds or replaces the restore with this ID and this description. A full table drops its oldest row.
    #[serde(rename = "b")]
    Begin(String, String),
    /// Removes the restores whose IDs start with this text.
    #[serde(rename = "e")]
    End(String),
}

impl RestoreChange {
    /// Checks the lengths of the texts.
    pub fn check(&self) -> Result<(), String> {
        match self {
            Self::Begin(id, _) | Self::End(id) if id.len() > ID_BYTES_MAX => Err(format!(
                "invalid ID of a restore: use at most {ID_BYTES_MAX} bytes"
            )),
            Self::Begin(id, backup) if id.is_empty() || backup.len() > BACKUP_BYTES_MAX => {
                Err(format!(
                    "invalid restore: use an ID, and at most {BACKUP_BYTES_MAX} bytes for the backup"
                ))
            }
            _ => Ok(()),
        }
    }
}

impl Record for UnfinishedRestore {
    const NOUN: &str = "unfinished restore";
    const LEVEL: u32 = LEVEL_RESTORES;
    const ROWS_MAX: usize = 64;
    const IS_IN_BACKUPS: bool = false;

    type Key = String;
    type Change = RestoreChange;
    type Mirror = Arc<BTreeMap<String, Self>>;

    fn key(&self) -> &String {
        &self.id
    }

    fn apply(rows: &mut Rows<'_, Self>, change: RestoreChange) -> Result<(), CommandError> {
        change.check().map_err(Rejection::LimitExceeded)?;
        let all = rows.all()?;
        match change {
            RestoreChange::Begin(id, backup) => {
                // A restore must not fail for the traces of earlier ones. The table needs a spare row for the exchange.
                let others = Vec::from_iter(all.iter().filter(|other| other.id != id));
                if others.len() + 1 >= Self::ROWS_MAX
                    && let Some(oldest) = others.iter().min_by_key(|other| other.begun_at)
                {
                    rows.remove(&oldest.id);
                }
                let begun_at = rows.now();
                rows.put(Self {
                    id,
                    backup,
                    begun_at,
                });
            }
            RestoreChange::End(start) => {
                for ended in all.iter().filter(|other| other.id.starts_with(&start)) {
                    rows.remove(&ended.id);
                }
            }
        }
        Ok(())
    }

    fn describe(&self) -> String {
        self.id.clone()
    }

    fn restore(self, _: Option<Self>, _: bool) -> Vec<RestoreChange> {
        Vec::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        records::{Changes, RecordChange},
        state::{MemoryState, query},
    };

    fn apply(state: &mut MemoryState, now: u64, change: RestoreChange) -> Vec<String> {
        let change = RecordChange::new::<UnfinishedRestore>(&change);
        let applied = change.apply(&mut Changes::default(), state, Timestamp(now));
        applied.unwrap();
        let all: Vec<UnfinishedRestore> = query::records(state).unwrap();
        all.into_iter().map(|restore| restore.id).collect()
    }

    fn begin(id: &str) -> RestoreChange {
        RestoreChange::Begin(id.to_owned(), "/mnt/copy".to_owned())
    }

    #[test]
    fn whole_backup_ends_its_parts_only() {
        let state = &mut MemoryState::default();
        for id in ["a/", "a/1", "a/2", "b/"] {
            apply(state, 1, begin(id));
        }
        let mut end = |id: &str| apply(state, 2, RestoreChange::End(id.to_owned()));
        assert_eq!(end("a/1"), ["a/", "a/2", "b/"]);
        assert_eq!(end("a/"), ["b/"]);
        assert_eq!(end(""), [""; 0]);
    }

    #[test]
    fn full_table_drops_its_oldest_row() {
        let state = &mut MemoryState::default();
        let lists = (0..100).map(|n| apply(state, n, begin(&format!("{:03}", 99 - n))));
        let ids = Vec::from_iter(lists).pop().unwrap();
        assert_eq!((ids.len(), &*ids[0], &*ids[62]), (63, "000", "062"));
        assert_eq!(apply(state, 100, begin("062")), ids);
    }
}
