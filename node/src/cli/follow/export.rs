//! `follow --export`: writes the stored pins in the format of `ipfs-cluster-ctl export`.
//!
//! The archives are the only state, so a repeated command continues an interrupted one.

use std::{
    fs::{self, File},
    io::{BufReader, BufWriter, Write},
    path::{Path, PathBuf},
    process::ExitCode,
};

use indicatif::ProgressBar;
use ipfs_cluster_control::{
    config::follower::FollowerConfig,
    features::catalogs::follower::{CatalogFollower, PinState},
};
use ipfs_cluster_ctl::files::{
    archive_writer::{ArchiveWriter, Written},
    archives::{
        Archives,
        walk::{Subtree, Walk},
    },
    export::{
        BACKUPS, CONTENT, FORMAT, FileError, IncompletePin, LISTED_PINS_MAX, MANIFEST, Manifest,
        PINS, describe_content, list_archives, lock, store_backup, time_text, write_roots,
    },
    partial_file::PartialFile,
};
use ipfs_cluster_ipfs::BlockSource;
use ipfs_cluster_protocol::{
    api::{
        backup::{BackupSummary, RecordBackup},
        input::printable,
    },
    catalog::CatalogEntry,
    content::{
        hash::{inline_data, verify},
        ipns::format_name,
        links::links,
    },
    export::{self, ExportedPin},
    id::{PinSeq, Rev},
    pin::{Pin, PinSpec, Replication},
    units::{counted, format_count, format_size},
};
use ipfs_cluster_runtime::env::wall_clock;
use sha2::{Digest, Sha256};

use super::PROBLEM_FOUND;
use crate::cli::CommandError;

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

/// Returns the line of a pin. A catalog has no factors, so those of the new cluster apply.
fn line(entry: CatalogEntry) -> Vec<u8> {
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
    let mut line = serde_json::to_vec(&exported).unwrap_or_default();
    line.push(b'\n');
    line
}

/// Refuses a directory with another export, whose pins the new manifest would hide. Returns the number of
/// the last archive in its manifest.
fn check_continues(dir: &Path, origin: &str) -> Result<Option<u64>, CommandError> {
    let path = dir.join(MANIFEST);
    let manifest = File::open(&path)
        .map(BufReader::new)
        .map(serde_json::from_reader::<_, Manifest>);
    match manifest {
        Ok(Ok(old)) if old.cluster == origin && old.format == FORMAT => Ok(old.last_archive()),
        _ if !path.exists() => Ok(None),
        _ => Err(failed(format_args!(
            "{} contains another export; use a new directory",
            dir.display()
        ))),
    }
}

/// List of the stored pins.
struct List {
    /// Directory in `backups`.
    dir: PathBuf,
    records: RecordBackup,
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
        dir: &Path,
        origin: String,
    ) -> Result<Self, CommandError> {
        let path = dir.join(BACKUPS).join(PINS);
        let file_error = |e| FileError::writing(&path, e);
        let mut file = BufWriter::new(PartialFile::create(&path).map_err(file_error)?);
        let (mut hasher, mut pins, mut lacking, mut unfetched) = (Sha256::new(), 0, 0, 0);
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
            let line = line(entry);
            hasher.update(&line);
            pins += 1;
            file.write_all(&line).map_err(|e| file_error(e).to_string())
        });
        listed.await.map_err(failed)?;
        if pins == 0 {
            return Err(failed(match has_catalog {
                true => "the follower has no pins; see `ipfs-cluster-service follow --status`",
                false => {
                    "the follower knows no catalog and no pins; if a Kubo node has them, use `ipfs pin ls --names` and `ipfs dag export`"
                }
            }));
        }
        let mut summary = BackupSummary::new(origin, 0, pins, true);
        summary.pins_sha256 = hex::encode(hasher.finalize());
        let records = RecordBackup::without_records(summary);
        let file = file.into_inner().map_err(|e| file_error(e.into_error()))?;
        let dir = store_backup(dir, file, &records)?;
        Ok(Self {
            dir,
            records,
            lacking,
            unfetched,
            has_catalog,
        })
    }

    fn pins(
        &self,
    ) -> Result<impl Iterator<Item = Result<ExportedPin, CommandError>>, CommandError> {
        let file = File::open(self.dir.join(PINS)).map_err(failed)?;
        Ok(export::parse_reader(file).map(|pin| pin.map_err(failed)))
    }
}

/// Returns the blocks of the archives, and the number of the last one.
fn skim(dir: &Path) -> Result<(Archives, u64), CommandError> {
    let (mut archives, mut last) = (Archives::default(), 0);
    for (number, path) in list_archives(dir, CONTENT)? {
        let damaged = |e| failed(format_args!("{}: {e}; move this file away", path.display()));
        archives.skim(&path).map_err(damaged)?;
        last = number;
    }
    Ok((archives, last))
}

/// Writes the blocks that the archives lack. Skips those that the node cannot read.
async fn write_blocks(
    dir: &Path,
    list: &List,
    source: &dyn BlockSource,
    last_listed: Option<u64>,
) -> Result<Written, CommandError> {
    let ((archives, last), mut walk) = (skim(dir)?, Walk::default());
    let mut writer = ArchiveWriter::new(dir, last.max(last_listed.unwrap_or(0)), ARCHIVE_BYTES_MAX);
    let bar = ProgressBar::new(list.records.summary.pins);
    for pin in list.pins()? {
        walk.push(Subtree::of(&pin?.pin));
        while let Some(subtree) = walk.pop() {
            let cid = &subtree.cid;
            if walk.descend(&archives, &subtree).is_err()
                && inline_data(cid).is_none()
                && let Ok(data) = source.get(cid).await
                && verify(cid, &data).is_ok()
            {
                walk.push_children(&subtree, &links(cid, &data).unwrap_or_default());
                writer.write(cid, data)?;
            }
        }
        bar.inc(1);
    }
    bar.finish_and_clear();
    Ok(writer.finish()?)
}

/// Checks the pins against the archives, and writes the roots and the manifest. Returns the number of the
/// incomplete pins.
async fn finish(dir: &Path, list: &List) -> Result<u64, CommandError> {
    let (archives, mut walk) = (skim(dir)?.0, Walk::default());
    let (mut is_complete, mut incomplete) = (Vec::new(), Vec::new());
    for pin in list.pins()? {
        let pin = pin?.pin;
        let checked = walk.check(&archives, Subtree::of(&pin)).await;
        is_complete.push(checked.is_ok());
        if let Err(lack) = checked {
            let (cid, name, error) = (pin.cid, pin.name, lack.to_string());
            eprintln!(
                "{}",
                printable(&format!("incomplete: {cid} {name}: {error}"))
            );
            incomplete.extend(
                (incomplete.len() < LISTED_PINS_MAX).then_some(IncompletePin { cid, name, error }),
            );
        }
    }
    let complete = list
        .pins()?
        .zip(&is_complete)
        .filter(|(_, is_complete)| **is_complete);
    let subtrees = complete.map(|(pin, _)| pin.map(|pin| Subtree::of(&pin.pin)));
    let roots =
        subtrees.filter_map(|tree| tree.map(|t| t.depth.is_none().then_some(t.cid)).transpose());
    let summary = &list.records.summary;
    let manifest = Manifest {
        format: FORMAT,
        cluster: summary.cluster.clone(),
        index: summary.index,
        time: time_text(),
        selection: "pins of a follower".to_owned(),
        backup: list
            .dir
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned(),
        records_sha256: hex::encode(Sha256::digest(list.records.to_lines())),
        pins: summary.pins,
        archives: describe_content(dir)?,
        roots_sha256: write_roots(dir, roots)?,
        incomplete_pins: is_complete
            .iter()
            .filter(|is_complete| !**is_complete)
            .count() as u64,
        incomplete,
    };
    manifest.write(dir)?;
    Ok(manifest.incomplete_pins)
}

pub(super) async fn write(
    follower: &CatalogFollower,
    config: &FollowerConfig,
    dir: &Path,
) -> Result<ExitCode, CommandError> {
    follower.load().await.map_err(failed)?;
    let node = follower.ipfs().id().await.map_err(failed)?.id;
    let origin = format!("/ipns/{} on {node}", format_name(&config.address.key));
    let last_listed = check_continues(dir, &origin)?;
    let _lock = lock(dir)?;
    if dir.join(MANIFEST).exists() {
        eprintln!(
            "note: earlier archives are not hashed again; `ipfs-cluster-ctl export --check` does this"
        );
    }
    let list = List::write(follower, dir, origin).await?;
    let new = write_blocks(dir, &list, &*follower.local_blocks(), last_listed).await?;
    let (pins, incomplete) = (list.records.summary.pins, finish(dir, &list).await?);
    let dir = fs::canonicalize(dir).unwrap_or_else(|_| dir.to_owned());
    println!(
        "{} of {} are in {}\nnew: {}, {}",
        format_count(pins - incomplete),
        counted(pins, "pin"),
        dir.display(),
        counted(new.blocks, "block"),
        format_size(new.bytes)
    );
    if !list.has_catalog {
        eprintln!(
            "warning: the follower has no stored catalog, so pins and their names may be missing"
        );
    }
    if list.lacking > 0 {
        let lacking = counted(list.lacking, "further pin");
        eprintln!("note: the catalog lists {lacking}; import the exports of other followers, too");
    }
    if list.unfetched > 0 {
        eprintln!(
            "warning: the follower has not fetched {} of its own part",
            counted(list.unfetched, "pin")
        );
    }
    eprintln!("next: `ipfs-cluster-ctl import --wait {}`", dir.display());
    eprintln!(
        "note: the pins have no metadata, and followers drop what a new catalog lacks; count with `catalog create --dry-run` first"
    );
    Ok(if incomplete + list.unfetched == 0 && list.has_catalog {
        ExitCode::SUCCESS
    } else {
        PROBLEM_FOUND.into()
    })
}
