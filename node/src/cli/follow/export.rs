//! `follow --export`: writes the stored pins in the format of `ipfs-cluster-ctl backup --content`.

use std::{fs, path::Path, process::ExitCode};

use futures::{
    StreamExt,
    stream::{self, LocalBoxStream},
};
use indicatif::ProgressBar;
use ipfs_cluster_control::{
    config::follower::FollowerConfig,
    features::catalogs::follower::{CatalogFollower, PinState},
};
use ipfs_cluster_ctl::{
    client,
    files::{
        export::{BlockBatches, Export, ExportError, FileError, Finished, Settings},
        partial_file::PartialFile,
        pin_list::ListWriter,
    },
};
use ipfs_cluster_ipfs::BlockSource;
use ipfs_cluster_protocol::{
    api::{
        backup::{BackupSummary, RecordBackup},
        blocks::BlockResult,
        input::{printable, shell_word},
    },
    catalog::CatalogEntry,
    content::ipns::format_name,
    export::ExportedPin,
    id::{Cid, PinSeq, Rev},
    pin::{Pin, PinSpec, Replication},
    units::{counted, format_count, format_size},
};
use ipfs_cluster_runtime::env::wall_clock;

use super::PROBLEM_FOUND;
use crate::cli::{CommandError, stdout};

/// Maximum size of an archive in bytes.
const ARCHIVE_BYTES_MAX: u64 = 256_000_000;

fn failed(error: impl ToString) -> CommandError {
    CommandError::new("exporting", printable(&error.to_string()))
}

impl From<FileError> for CommandError {
    fn from(error: FileError) -> Self {
        failed(format_args!("{error}; {}", error.hint()))
    }
}

impl From<ExportError> for CommandError {
    fn from(error: ExportError) -> Self {
        match error {
            ExportError::File(error) => error.into(),
            ExportError::Source(error) => failed(error),
            ExportError::Invalid { .. } => failed(format_args!("{error}; use a new directory")),
            ExportError::Occupied { dir, .. } => failed(format_args!(
                "{} contains another backup; use a new directory",
                dir.display()
            )),
        }
    }
}

/// Blocks that the node of the follower stores.
struct LocalBlocks<'a>(&'a dyn BlockSource);

impl BlockBatches for LocalBlocks<'_> {
    fn read(&self, cids: Vec<Cid>) -> LocalBoxStream<'_, Result<BlockResult, client::Error>> {
        let get = move |cid: Cid| async move { self.0.get(&cid).await.map_err(|e| e.to_string()) };
        stream::iter(cids).then(get).map(Ok).boxed_local()
    }
}

/// Returns the line of a pin. A catalog has no factors, so those of the new cluster apply.
fn line(entry: CatalogEntry) -> ExportedPin {
    let mut spec = PinSpec::new(entry.cid, Replication::Everywhere);
    (spec.name, spec.mode, spec.size) = (entry.name, entry.mode, entry.size);
    let pin = Pin {
        seq: PinSeq::default(),
        rev: Rev::default(),
        spec,
        allocations: Vec::new(),
        target_copies: 0,
        submitted_at: wall_clock(),
        claims: None,
    };
    let mut exported = ExportedPin::new(&pin, Vec::new());
    (
        exported.pin.replication_factor_min,
        exported.pin.replication_factor_max,
    ) = (0, 0);
    exported
}

/// Comparison of the stored pins with the catalog.
struct List {
    /// Number of the pins in the catalog that this follower lacks.
    lacking: u64,
    /// Number of those that it was still about to fetch.
    unfetched: u64,
    /// Without a stored catalog, the follower knows neither which pins it lacks nor which have left.
    has_catalog: bool,
}

impl List {
    async fn write(
        follower: &CatalogFollower,
        export: &Export,
        pins: &mut ListWriter<PartialFile>,
    ) -> Result<Self, CommandError> {
        let (mut lacking, mut unfetched) = (0, 0);
        let has_catalog = follower.status().borrow().published_at.is_some();
        let listed = follower.list(|entry, state| {
            if !matches!(state, PinState::Pinned | PinState::Kept | PinState::Surplus) {
                lacking += 1;
                unfetched += u64::from(matches!(state, PinState::Queued | PinState::NoSize));
                return Ok(());
            }
            if state == PinState::Kept && has_catalog {
                eprintln!("included, although no longer in the catalog: {}", entry.cid);
            }
            pins.push(&line(entry))
                .map_err(|e| export.list_error(e).to_string())
        });
        listed.await.map_err(failed)?;
        if pins.is_empty() {
            return Err(failed(match has_catalog {
                true => "the follower has no pins; see `ipfs-cluster-service follow --status`",
                false => {
                    "the follower knows no catalog and no pins; if a Kubo node has them, use `ipfs pin ls --names` and `ipfs dag export`"
                }
            }));
        }
        Ok(Self {
            lacking,
            unfetched,
            has_catalog,
        })
    }
}

pub(super) async fn write(
    follower: &CatalogFollower,
    config: &FollowerConfig,
    dir: &Path,
) -> Result<ExitCode, CommandError> {
    follower.load().await.map_err(failed)?;
    let node = follower.ipfs().id().await.map_err(failed)?.id;
    let origin = format!("/ipns/{} on {node}", format_name(&config.address.key));
    let origin = BackupSummary::new(origin, 0, 0, true);
    let settings = Settings {
        selection: "pins of a follower".to_owned(),
        archive_bytes_max: ARCHIVE_BYTES_MAX,
        repairs: false,
        bar: ProgressBar::new(0),
    };
    let export = Export::open(dir, &origin, settings)?;
    let mut pins = export.list()?;
    let list = List::write(follower, &export, &mut pins).await?;
    let (records, blocks) = (
        RecordBackup::without_records(origin),
        follower.local_blocks(),
    );
    let run = export.finish(pins, records, &LocalBlocks(&*blocks)).await?;
    Ok(report(dir, &list, &run))
}

fn report(dir: &Path, list: &List, run: &Finished) -> ExitCode {
    for (path, fault) in &run.damaged {
        let text = printable(&format!("{}: {fault}", path.display()));
        eprintln!("warning: {text}; the other blocks of this file remain readable");
    }
    if run.previous.is_some() {
        eprintln!(
            "note: earlier archives are not hashed again; `ipfs-cluster-ctl backup --check` does this"
        );
    }
    let (pins, incomplete, new) = (run.manifest.pins, run.incomplete.count, run.new);
    let dir = fs::canonicalize(dir).unwrap_or_else(|_| dir.to_owned());
    println!(
        "{} of {} {} in {}\nnew: {}, {}",
        format_count(pins - incomplete),
        counted(pins, "pin"),
        if pins == 1 { "is" } else { "are" },
        dir.display(),
        counted(new.blocks, "block"),
        format_size(new.bytes)
    );
    stdout::result(&serde_json::json!({
        "directory": dir.to_string_lossy(),
        "pins": pins,
        "incomplete_pins": incomplete,
        "unfetched_pins": list.unfetched,
        "new": new,
    }));
    if !list.has_catalog {
        eprintln!(
            "warning: the follower has no stored catalog, so pins and their names may be missing"
        );
    }
    if list.lacking > 0 {
        let lacking = counted(list.lacking, "further pin");
        eprintln!("note: the catalog lists {lacking}; restore the backups of other followers, too");
    }
    if list.unfetched > 0 {
        eprintln!(
            "warning: the follower has not fetched {} of its own part",
            counted(list.unfetched, "pin")
        );
    }
    eprintln!(
        "next: `ipfs-cluster-ctl restore {}`",
        shell_word(dir.display())
    );
    eprintln!(
        "note: the pins have no metadata, and followers drop what a new catalog lacks; count with `catalog create --dry-run` first"
    );
    if incomplete + list.unfetched == 0 && list.has_catalog {
        ExitCode::SUCCESS
    } else {
        PROBLEM_FOUND.into()
    }
}
