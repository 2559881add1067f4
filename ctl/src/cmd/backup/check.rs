//! `backup --check` of a backup without content: compares its list of pins with the hash in its records.

use std::path::Path;

use serde::Serialize;

use super::records;
use crate::{
    cmd::CommandContext,
    exit::{CommandError, ExitReason},
    output::{Text, units::counted},
};

#[derive(Serialize)]
struct ListReport {
    index: u64,
    pins: u64,
    records: usize,
    /// Whether a quorum has confirmed that the backup contains all acknowledged writes.
    is_latest: bool,
    /// Whether the list is the one that was written with the records.
    is_unchanged: bool,
}

impl Text for ListReport {
    fn text(&self) -> String {
        let (pins, index) = (counted(self.pins, "pin"), self.index);
        let records = counted(self.records as u64, "readable record");
        match self.is_unchanged {
            true => format!(
                "The list of {pins} as of index {index} is unchanged.\nThe backup has no content, and {records} without a hash to check.\n"
            ),
            false => "The list of pins differs from the one that was saved.\n".to_owned(),
        }
    }
}

impl CommandContext {
    pub(super) fn check_list_backup(
        &self,
        list: &Path,
        records: Option<&Path>,
    ) -> Result<ExitReason, CommandError> {
        let Some(path) = records::FILE.existing(records, list) else {
            let text = format!("{} has no file of records with its hash", list.display());
            return Err(CommandError::local("checking the backup", text).with_hint(
                "name the directory of a backup with content, or the records of a list of pins with --records",
            ));
        };
        let (backup, _) = records::read_records(&path)?;
        let lines = records::changed_pins(list, &path, &backup.summary)?;
        self.encoding.print(&ListReport {
            index: backup.summary.index,
            pins: lines.unwrap_or(backup.summary.pins),
            records: backup.records.len(),
            is_latest: backup.summary.is_latest,
            is_unchanged: lines.is_none(),
        })?;
        Ok(lines.map_or(ExitReason::Success, |_| ExitReason::ProblemFound))
    }
}
