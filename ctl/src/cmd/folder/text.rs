//! Folders, their versions and their differences as text.

use std::time::Duration;

use ipfs_cluster_protocol::{
    api::{
        folder::{ChangeKind, FolderInfo, PathChange, Retention},
        site::VersionInfo,
    },
    id::Cid,
    units::{format_size, format_span},
};
use serde::Serialize;

use crate::{
    cmd::site::marked_target,
    output::{
        Text, format_time,
        table::{Align, CID, Column, Table, printable},
        units::counted,
    },
};

/// Result of `folder save`.
#[derive(Serialize)]
pub(super) struct Saved<'a> {
    pub(super) name: &'a str,
    pub(super) version: u64,
    pub(super) cid: Cid,
    pub(super) unchanged: bool,
    pub(super) incomplete: bool,
    pub(super) read_bytes: u64,
    pub(super) sent_bytes: u64,
}

impl Text for Saved<'_> {
    fn text(&self) -> String {
        let verb = match self {
            Self {
                incomplete: true, ..
            } => "incomplete",
            Self {
                unchanged: true, ..
            } => "unchanged",
            _ => "saved",
        };
        format!("{verb} {}@{} {}\n", self.name, self.version, self.cid)
    }
}

fn describe_retention(retention: Retention) -> String {
    match (
        retention.count,
        retention
            .seconds
            .map(|seconds| format_span(Duration::from_secs(seconds.get()))),
    ) {
        (None, None) => "all".to_owned(),
        (Some(count), None) => format!("the newest {count}"),
        (None, Some(time)) => format!("those of the last {time}"),
        (Some(count), Some(time)) => format!("the newest {count} and those of the last {time}"),
    }
}

pub(super) fn describe_versions(folder: &FolderInfo) -> String {
    let kept = match folder.held_by {
        _ if folder.newest.incomplete => "all until a complete version follows".to_owned(),
        Some(number) => {
            format!("all while --keep counts version {number}, which has no pin of its own")
        }
        None => describe_retention(folder.retention),
    };
    format!(
        "{} has {}, and keeps {kept}",
        printable(&folder.name),
        counted(folder.versions, "version")
    )
}

/// Warns if a version may lack files or content.
pub(in crate::cmd) fn warn_if_incomplete(name: &str, version: VersionInfo) -> VersionInfo {
    if version.incomplete {
        eprintln!(
            "warning: {name}@{} is incomplete: files were unreadable, changing or possibly damaged, or two runs overlapped; see `ipfs-cluster-ctl folder history {name}`",
            version.number
        );
    }
    if version.unpinned && !version.denied {
        eprintln!(
            "warning: {name}@{} has no pin, so the cluster may lack its content; `ipfs-cluster-ctl folder history {name}` shows the other versions",
            version.number
        );
    }
    version
}

fn size(bytes: Option<u64>) -> String {
    bytes.map_or_else(|| "-".to_owned(), format_size)
}

fn number(version: &VersionInfo) -> String {
    let number = format!(
        "{}{}",
        version.number,
        if version.incomplete {
            " (incomplete)"
        } else {
            ""
        }
    );
    marked_target(&number, version.unpinned, version.denied)
}

#[derive(Serialize)]
#[serde(transparent)]
pub(super) struct FolderTable(pub(super) Vec<FolderInfo>);

impl Text for FolderTable {
    fn text(&self) -> String {
        self.table(usize::MAX).unwrap_or_default()
    }

    fn table(&self, width: usize) -> Option<String> {
        let has_tenants = self.0.iter().any(|folder| folder.tenant.is_some());
        let columns: &[Column] = &[
            ("NAME", Align::Name, &[(4, 4)]),
            (
                "TENANT",
                Align::Left,
                if has_tenants { &[] } else { &[(1, 0)] },
            ),
            ("NEWEST", Align::Left, &[]),
            ("SAVED", Align::Left, &[]),
            ("SIZE", Align::Left, &[]),
            ("VERSIONS", Align::Left, &[(3, 0)]),
            ("KEEPS", Align::Left, &[(2, 0)]),
        ];
        let rows = self.0.iter().map(|folder| {
            vec![
                printable(&folder.name),
                printable(folder.tenant.as_deref().unwrap_or("-")),
                number(&folder.newest),
                format_time(folder.newest.deployed_at.whole_seconds()),
                size(folder.newest.size),
                folder.versions.to_string(),
                describe_retention(folder.retention),
            ]
        });
        Some(Table::of(columns, width, rows))
    }
}

#[derive(Serialize)]
#[serde(transparent)]
pub(super) struct VersionTable(pub(super) Vec<VersionInfo>);

impl Text for VersionTable {
    fn text(&self) -> String {
        self.table(usize::MAX).unwrap_or_default()
    }

    fn table(&self, width: usize) -> Option<String> {
        const COLUMNS: &[Column] = &[
            ("VERSION", Align::Left, &[]),
            ("SAVED", Align::Left, &[]),
            ("SIZE", Align::Left, &[]),
            ("ADDED", Align::Left, &[(5, 0)]),
            CID,
            ("MESSAGE", Align::Left, &[(2, 30), (4, 12), (6, 7)]),
        ];
        let rows = self.0.iter().map(|version| {
            vec![
                number(version),
                format_time(version.deployed_at.whole_seconds()),
                size(version.size),
                size(version.added.or(version.size)),
                printable(version.target.trim_start_matches("/ipfs/")),
                printable(&version.message),
            ]
        });
        Some(Table::of(COLUMNS, width, rows))
    }
}

impl Text for PathChange {
    fn text(&self) -> String {
        let sign = match self.change {
            ChangeKind::Added => '+',
            ChangeKind::Removed => '-',
            _ => 'M',
        };
        format!("{sign} {}\n", printable(&self.path))
    }
}
