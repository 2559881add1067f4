//! Writes an export, from a cluster or from a follower.
//!
//! A run stores the list of pins, adds the blocks that the archives lack, and ends with the manifest.
//! The archives are the only state, so a repeated run continues an interrupted one.

use std::{
    collections::BTreeSet,
    fmt::Display,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use indicatif::ProgressBar;
use ipfs_cluster_protocol::{
    api::{
        backup::{BackupSummary, RecordBackup},
        input::printable,
        pin::Pin,
    },
    content::{car::block_key, depth::PinDepth},
    id::Cid,
    tree::TREE_NAME,
};
use serde::Serialize;

use super::{
    BACKUPS, Backup, CONTENT, ExportError, FORMAT, FileError, IncompletePin, LISTED_PINS_MAX,
    Manifest, Missing, PINS, describe_content,
    download::{BlockBatches, Download, Failures},
    list_archives, lock, read_manifest, store_backup, time_text, write_roots,
};
use crate::files::{
    archive_writer::{ArchiveWriter, Written},
    archives::{
        Archives, NOT_FOUND,
        walk::{Subtree, Walk},
    },
    partial_file::{PartialFile, with_suffix},
    pin_list::ListWriter,
    summary,
};

/// Content of an earlier backup or export that a new one would hide.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    #[error("another cluster")]
    Cluster,
    #[error("a later state than this peer has")]
    LaterState,
    #[error("other pins")]
    Selection,
}

impl Conflict {
    /// Compares the cluster and the log index of an earlier run with a new backup.
    pub fn between(cluster: &str, index: u64, new: &BackupSummary) -> Option<Self> {
        if cluster != new.cluster {
            return Some(Self::Cluster);
        }
        (index > new.index).then_some(Self::LaterState)
    }
}

/// Pins whose content the archives lack.
#[derive(Debug, Default, Serialize)]
pub struct IncompletePins {
    #[serde(rename = "incomplete_pins")]
    pub count: u64,
    #[serde(rename = "incomplete")]
    listed: Vec<IncompletePin>,
    /// Binary CIDs of all of them.
    #[serde(skip)]
    cids: BTreeSet<Box<[u8]>>,
    /// Number of those that the cluster no longer has.
    #[serde(skip)]
    pub unpinned: u64,
    /// Whether one of these was a root of the mutable files.
    #[serde(skip)]
    pub has_former_root: bool,
}

impl IncompletePins {
    /// Prints and records a pin.
    pub fn add(&mut self, pin: &Pin, lack: &dyn Display) {
        let (cid, name, error) = (pin.cid, pin.name.clone(), lack.to_string());
        let line = printable(&format!("incomplete: {cid} {name}: {error}"));
        ipfs_cluster_runtime::eprintln!("{line}");
        self.count += 1;
        self.cids.insert(cid.to_bytes().into());
        if self.listed.len() < LISTED_PINS_MAX {
            self.listed.push(IncompletePin { cid, name, error });
        }
    }

    #[must_use]
    pub fn contains(&self, cid: &Cid) -> bool {
        self.cids.contains(&cid.to_bytes()[..])
    }

    /// Returns the CIDs of the first pins.
    pub fn first_cids(&self) -> impl Iterator<Item = Cid> {
        self.listed.iter().map(|pin| pin.cid)
    }
}

/// Options of a run.
#[derive(Debug)]
pub struct Settings {
    /// Description of the selected pins. Empty for all pins.
    pub selection: String,
    pub archive_bytes_max: u64,
    /// Whether the run hashes the earlier archives, and replaces the damaged ones.
    pub repairs: bool,
    pub bar: ProgressBar,
}

/// Result of a run.
#[derive(Debug)]
pub struct Finished {
    pub manifest: Manifest,
    pub previous: Option<Manifest>,
    pub backup: Backup,
    pub new: Written,
    pub incomplete: IncompletePins,
    /// Earlier archives with their first faults.
    pub damaged: Vec<(PathBuf, String)>,
}

/// Run that holds the lock of a directory.
#[derive(Debug)]
pub struct Export {
    dir: PathBuf,
    settings: Settings,
    time: String,
    previous: Option<Manifest>,
    /// Pins whose content the previous run has completed.
    complete: Walk,
    damaged: Vec<(PathBuf, String)>,
    _lock: File,
}

impl Export {
    /// Locks a directory. Refuses an origin that would hide the previous run from `import`.
    pub fn open(
        dir: &Path,
        origin: &BackupSummary,
        settings: Settings,
    ) -> Result<Self, ExportError> {
        let (_lock, previous, dir) = (lock(dir)?, read_manifest(dir)?, dir.to_owned());
        if let Some(old) = &previous {
            let has_other_pins =
                !settings.selection.is_empty() && old.selection != settings.selection;
            let conflict = Conflict::between(&old.cluster, old.index, origin);
            if let Some(conflict) = conflict.or(has_other_pins.then_some(Conflict::Selection)) {
                return Err(ExportError::Occupied { dir, conflict });
            }
        }
        Ok(Self {
            dir,
            settings,
            time: time_text(),
            previous,
            complete: Walk::default(),
            damaged: Vec::new(),
            _lock,
        })
    }

    /// Starts the list of pins, which the caller fills.
    pub fn list(&self) -> Result<ListWriter<PartialFile>, FileError> {
        let file = PartialFile::create(&self.dir.join(BACKUPS).join(PINS));
        Ok(ListWriter::new(file.map_err(|e| self.list_error(e))?))
    }

    /// Describes a failed write to the list of pins.
    pub fn list_error(&self, error: io::Error) -> FileError {
        FileError::writing(&self.dir.join(BACKUPS).join(PINS), error)
    }

    /// Writes the backup, the content of its pins, the roots and the manifest.
    pub async fn finish(
        mut self,
        list: ListWriter<PartialFile>,
        records: RecordBackup,
        source: &impl BlockBatches,
    ) -> Result<Finished, ExportError> {
        // The list of an unchanged backup has an earlier one.
        let index = records.summary.index;
        let backup = self.store(list, records)?;
        let filled = Box::pin(self.fill(&backup, source)).await;
        self.settings.bar.finish_and_clear();
        let (new, failures) = filled?;
        let incomplete = Box::pin(self.find_incomplete(&backup, &failures, source)).await?;
        let summary = &backup.records.summary;
        let name = backup.dir.file_name().unwrap_or_default();
        let manifest = Manifest {
            format: FORMAT,
            cluster: summary.cluster.clone(),
            index,
            time: self.time,
            selection: self.settings.selection,
            backup: name.to_string_lossy().into_owned(),
            records_sha256: backup.records_sha256.clone(),
            pins: summary.pins,
            archives: describe_content(&self.dir)?,
            roots_sha256: write_roots(&self.dir, complete_roots(&backup, &incomplete)?)?,
            incomplete_pins: incomplete.count,
            incomplete: incomplete.listed.clone(),
        };
        Missing::limit(&backup.dir, &incomplete.cids)?;
        manifest.write(&self.dir)?;
        Ok(Finished {
            manifest,
            previous: self.previous,
            backup,
            new,
            incomplete,
            damaged: self.damaged,
        })
    }

    /// Stores the backup, unless it has the content of the previous one, and a quorum has confirmed both or neither.
    fn store(
        &mut self,
        list: ListWriter<PartialFile>,
        mut records: RecordBackup,
    ) -> Result<Backup, ExportError> {
        let list = list.finish().map_err(|e| self.list_error(e))?;
        summary::complete(&mut records, list.pins, list.sha256);
        // A damaged backup only makes this run read the archives.
        if let Some(previous) = &self.previous
            && let Ok(old) = Backup::of(&self.dir, previous)
        {
            self.complete = complete_pins(&self.dir, previous, &old)?;
            if old.records.summary.pins_sha256 == records.summary.pins_sha256
                && old.records.records == records.records
                && old.records.summary.is_latest == records.summary.is_latest
            {
                return Ok(old);
            }
        }
        Backup::open(&store_backup(&self.dir, list.output, &records)?)
    }

    /// Writes the blocks that the archives lack.
    async fn fill(
        &mut self,
        backup: &Backup,
        source: &impl BlockBatches,
    ) -> Result<(Written, Failures), ExportError> {
        let is_complete = |pin: &Pin| self.complete.has_visited(&Subtree::of(pin));
        if !self.settings.repairs
            && backup
                .pins()?
                .all(|line| line.is_ok_and(|line| is_complete(&line.pin)))
        {
            return Ok(Default::default());
        }
        let present = list_archives(&self.dir, CONTENT)?
            .pop()
            .map(|(number, _)| number);
        // A copy of the export may still have an archive that is missing here.
        let last = present.max(self.previous.as_ref().and_then(Manifest::last_archive));
        let mut writer = ArchiveWriter::new(
            &self.dir,
            last.unwrap_or(0),
            self.settings.archive_bytes_max,
        );
        let archives;
        (archives, self.damaged) = self
            .index(self.settings.repairs.then_some(&mut writer))
            .await?;
        if self.settings.repairs || !self.damaged.is_empty() {
            self.complete = Walk::default();
        }
        self.settings.bar.set_length(backup.records.summary.pins);
        let download = Download {
            pins: &mut backup.pins()?,
            walk: self.complete.clone(),
            archives,
            writer: &mut writer,
            bar: &self.settings.bar,
        };
        let failures = download.run(source).await;
        // The next run continues after the blocks that arrived before an error.
        let written = writer.finish();
        let (failures, written) = (failures?, written?);
        if self.settings.repairs {
            for (path, _) in &self.damaged {
                fs::rename(path, with_suffix(path, ".damaged"))
                    .map_err(|e| FileError::writing(path, e))?;
            }
        }
        Ok((written, failures))
    }

    /// Returns the blocks of the archives, and the faults. Hashes the archives whose structure is
    /// damaged. With a writer, hashes all archives, and copies the intact blocks of the damaged ones.
    async fn index(
        &self,
        mut repair: Option<&mut ArchiveWriter>,
    ) -> Result<(Archives, Vec<(PathBuf, String)>), FileError> {
        let (mut archives, mut damaged) = (Archives::default(), Vec::new());
        for (_, path) in list_archives(&self.dir, CONTENT)? {
            self.settings
                .bar
                .set_message(format!("reading {}", path.display()));
            tokio::task::yield_now().await;
            if repair.is_none() && archives.skim(&path).is_ok() {
                continue;
            }
            let (bar, mut intact) = (ProgressBar::hidden(), Vec::new());
            let found = &mut |cid: &Cid, _: &[Cid]| intact.push(cid.to_bytes());
            if let Some(fault) = archives.scan_exported(&path, &bar, found).await {
                if let Some(writer) = &mut repair {
                    copy_blocks(&path, &archives, &intact, writer)?;
                }
                damaged.push((path, fault));
            }
        }
        Ok((archives, damaged))
    }

    /// Finds and prints the pins that the failed blocks belong to.
    async fn find_incomplete(
        &mut self,
        backup: &Backup,
        failures: &Failures,
        source: &impl BlockBatches,
    ) -> Result<IncompletePins, FileError> {
        let mut incomplete = IncompletePins::default();
        if failures.errors.is_empty() {
            return Ok(incomplete);
        }
        let ((archives, _), mut responds) = (self.index(None).await?, true);
        for pin in backup.pins()? {
            let pin = pin?.pin;
            let Err(mut lack) = self.complete.check(&archives, Subtree::of(&pin)).await else {
                continue;
            };
            for (cid, reason) in lack.named.iter_mut().filter(|(_, r)| r == NOT_FOUND) {
                let error = failures.errors.get(&block_key(cid));
                *reason = error.map_or("no peer has sent it", |e| e).to_owned();
            }
            let mut is_pinned = None;
            if responds && incomplete.listed.len() < LISTED_PINS_MAX {
                is_pinned = source.is_pinned(pin.cid).await;
                responds = is_pinned.is_some();
            }
            if is_pinned == Some(false) {
                incomplete.add(&pin, &"it was unpinned during the backup");
                incomplete.unpinned += 1;
                incomplete.has_former_root |= pin.name == TREE_NAME;
            } else {
                incomplete.add(&pin, &lack);
            }
        }
        Ok(incomplete)
    }
}

/// Copies the blocks with these binary CIDs from a damaged archive.
fn copy_blocks(
    path: &Path,
    archives: &Archives,
    cids: &[Vec<u8>],
    writer: &mut ArchiveWriter,
) -> Result<(), FileError> {
    // A file without read permission may be intact.
    File::open(path).map_err(|e| FileError::reading(path, e))?;
    for cid in cids.iter().flat_map(|cid| Cid::from_bytes(cid)) {
        let failed = |e| FileError::reading(path, io::Error::other(e));
        writer.write(&cid, archives.read(&cid).map_err(failed)?)?;
    }
    Ok(())
}

/// Returns a walk that skips the complete pins of the previous run, if all of its archives exist.
fn complete_pins(dir: &Path, previous: &Manifest, backup: &Backup) -> Result<Walk, FileError> {
    let mut walk = Walk::default();
    if describe_content(dir)?.starts_with(&previous.archives)
        && previous.incomplete.len() as u64 == previous.incomplete_pins
    {
        let incomplete = BTreeSet::from_iter(previous.incomplete.iter().map(|p| block_key(&p.cid)));
        for pin in backup.pins()? {
            let subtree = Subtree::of(&pin?.pin);
            if !incomplete.contains(&block_key(&subtree.cid)) {
                walk.visit(&subtree);
            }
        }
    }
    Ok(walk)
}

/// Returns the CIDs of the complete recursive pins.
fn complete_roots(
    backup: &Backup,
    incomplete: &IncompletePins,
) -> Result<impl Iterator<Item = Result<Cid, FileError>>, FileError> {
    let root = |pin: &Pin| {
        let Subtree { cid, depth } = Subtree::of(pin);
        (depth == PinDepth::All && !incomplete.contains(&cid)).then_some(cid)
    };
    Ok((backup.pins()?).filter_map(move |line| line.map(|line| root(&line.pin)).transpose()))
}
