//! `backup --check` of a backup without content: compares its pins and records with the hashes in its summary.

use std::{io::ErrorKind, path::Path};

use ipfs_cluster_ctl::files::input::{read_records, records_of};
use serde::Serialize;

use super::records;
use crate::{
    cmd::CommandContext,
    exit::{CommandError, ExitReason},
    output::{Text, table::printable, units::counted},
};

/// Result for one file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Verdict {
    Unchanged,
    Changed,
    Damaged,
    /// There is no hash to compare with.
    Unchecked,
}

impl Verdict {
    fn of(differs: Option<bool>) -> Self {
        match differs {
            Some(true) => Self::Changed,
            Some(false) => Self::Unchanged,
            None => Self::Unchecked,
        }
    }
}

/// Numbers that are unknown if the records are damaged.
#[derive(Serialize)]
struct Contents {
    index: u64,
    pins: u64,
    records: usize,
    /// Whether a quorum has confirmed that the backup contains all acknowledged writes.
    is_latest: bool,
}

#[derive(Serialize)]
struct ListReport {
    #[serde(flatten)]
    contents: Option<Contents>,
    file_of_pins: Verdict,
    file_of_records: Verdict,
    /// Whether both files are known to be the ones that were written.
    is_unchanged: bool,
}

impl Text for ListReport {
    fn text(&self) -> String {
        let Some(contents) = &self.contents else {
            return "The records are damaged, so the list of pins is unchecked.\n".to_owned();
        };
        let list = format!("The list of {}", counted(contents.pins, "pin"));
        let list = match self.file_of_pins {
            // The numbers come from the records.
            Verdict::Unchanged if self.file_of_records == Verdict::Changed => {
                "The list of pins matches the hash in the records".to_owned()
            }
            Verdict::Unchanged => format!("{list} as of index {} is unchanged", contents.index),
            _ => format!("{list} differs from the one that was saved"),
        };
        let records = counted(contents.records as u64, "record");
        let verdict = match self.file_of_records {
            Verdict::Unchanged => "is unchanged",
            Verdict::Unchecked => "is unchecked: an earlier version has written it without a hash",
            Verdict::Changed | Verdict::Damaged => "differs from the one that was saved",
        };
        format!("{list}.\nThe file of {records} {verdict}.\nThe backup has no content.\n")
    }
}

impl CommandContext {
    pub(super) fn check_list_backup(
        &self,
        list: &Path,
        records: Option<&Path>,
    ) -> Result<ExitReason, CommandError> {
        let Some(path) = records.map(Path::to_owned).or_else(|| records_of(list)) else {
            let text = format!("{} has no file of records with its hash", list.display());
            return Err(CommandError::local("checking the backup", text).with_hint(
                "name the directory of a backup with content, or the records of a list of pins with --records",
            ));
        };
        let (contents, verdicts) = match read_records(&path) {
            Ok((backup, _)) => {
                let lines = records::changed_pins(list, &path, &backup.summary)?;
                let differs = records::warn_of_other_records(&path, &backup);
                let contents = Contents {
                    index: backup.summary.index,
                    pins: lines.unwrap_or(backup.summary.pins),
                    records: backup.records.len(),
                    is_latest: backup.summary.is_latest,
                };
                (
                    Some(contents),
                    [Some(lines.is_some()), differs].map(Verdict::of),
                )
            }
            Err(error) if error.kind() != ErrorKind::InvalidData => {
                return Err(records::FILE.invalid(&path, error));
            }
            Err(damage) => {
                eprintln!(
                    "damaged: {}",
                    printable(&format!("{}: {damage}", path.display()))
                );
                (None, [Verdict::Unchecked, Verdict::Damaged])
            }
        };
        self.encoding.print(&ListReport {
            contents,
            file_of_pins: verdicts[0],
            file_of_records: verdicts[1],
            is_unchanged: verdicts == [Verdict::Unchanged; 2],
        })?;
        if verdicts.contains(&Verdict::Changed) || verdicts.contains(&Verdict::Damaged) {
            eprintln!("next: use another copy of the backup, or make a new one");
            return Ok(ExitReason::ProblemFound);
        }
        Ok(ExitReason::Success)
    }
}
