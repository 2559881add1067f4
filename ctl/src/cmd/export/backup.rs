//! Backup in an export: the files that `backup` writes, for all pins or for selected ones.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{BufRead, BufReader, Write},
    path::{Path, PathBuf},
};

use futures::TryStreamExt;
use ipfs_cluster_ctl::client::Error;
use ipfs_cluster_ctl::files::{
    export::{BACKUPS, Manifest, PINS, RECORDS, store_backup},
    partial_file::PartialFile,
};
use ipfs_cluster_protocol::{
    api::backup::RecordBackup,
    export::ExportedPin,
    pin::{PinMode, PinType},
};
use sha2::{Digest, Sha256};

use super::directory::{read_error, write_error};
use crate::{
    cmd::{
        CommandContext,
        backup::{PinLines, examine_pins, read_records},
    },
    exit::CommandError,
};

const DAMAGE_HINT: &str =
    "use another copy of the export or another directory in backups, or import only its CAR files";

/// Binary CIDs of the selected pins. `None` selects all pins and the records.
pub(super) type Selected = Option<BTreeSet<Box<[u8]>>>;

/// Backup whose files are intact.
#[derive(Debug)]
pub(in crate::cmd) struct Backup {
    pub(in crate::cmd) dir: PathBuf,
    pub(in crate::cmd) records: RecordBackup,
    pub(super) records_sha256: String,
}

impl Backup {
    /// Opens the backup that a manifest names.
    pub(in crate::cmd) fn of(export: &Path, manifest: &Manifest) -> Result<Self, CommandError> {
        let backup = Self::open(&export.join(BACKUPS).join(&manifest.backup))?;
        match backup.records_sha256 == manifest.records_sha256 {
            true => Ok(backup),
            false => Err(changed(&backup.dir.join(RECORDS))),
        }
    }

    pub(in crate::cmd) fn open(dir: &Path) -> Result<Self, CommandError> {
        Self::read(dir).map_err(|error| error.with_hint(DAMAGE_HINT))
    }

    fn read(dir: &Path) -> Result<Self, CommandError> {
        let (path, pins) = (dir.join(RECORDS), dir.join(PINS));
        let (records, records_sha256) = read_records(&path)?;
        if examine_pins(&pins).map_err(|e| read_error(&pins, e))?.1 != records.summary.pins_sha256 {
            return Err(changed(&pins));
        }
        Ok(Self {
            dir: dir.to_owned(),
            records,
            records_sha256,
        })
    }

    pub(super) fn remind_of_keys(&self) {
        if self.records.records.iter().any(|r| r.kind == "name") {
            eprintln!("note: the keys of names need a copy of names.key, which no export contains");
        }
    }

    pub(in crate::cmd) fn pins(
        &self,
    ) -> Result<impl Iterator<Item = Result<ExportedPin, CommandError>> + use<>, CommandError> {
        let path = self.dir.join(PINS);
        let file = File::open(&path).map_err(|e| read_error(&path, e))?;
        Ok(BufReader::new(file).split(b'\n').map(move |line| {
            let line = line.map_err(|e| read_error(&path, e))?;
            serde_json::from_slice(&line).map_err(|e| read_error(&path, e))
        }))
    }

    /// Writes the backup of a cluster, unless it has the content of the previous one. `accept` can
    /// refuse it before anything is written.
    pub(super) async fn fetch(
        context: &CommandContext,
        export: &Path,
        mut selected: Selected,
        previous: Option<&Self>,
        accept: impl FnOnce(&RecordBackup) -> Result<(), CommandError>,
    ) -> Result<(Self, Selected), CommandError> {
        let (mut records, mut chunks) = context.client.full_backup().await?;
        accept(&records)?;
        let path = export.join(BACKUPS).join(PINS);
        let mut file = PartialFile::create(&path).map_err(|e| write_error(&path, e))?;
        let (mut hasher, mut received, mut written) = (Sha256::new(), PinLines::default(), 0);
        while let Some(chunk) = chunks.try_next().await? {
            let mut kept = Vec::new();
            for line in received
                .push(&chunk)?
                .split_inclusive(|byte| *byte == b'\n')
            {
                written += u64::from(match &context.tenant {
                    Some(tenant) => select_of_tenant(line, tenant, selected.as_mut(), &mut kept)?,
                    None => select(line, selected.as_mut(), &mut kept)?,
                });
            }
            hasher.update(&kept);
            file.write_all(&kept).map_err(|e| write_error(&path, e))?;
        }
        received.finish(Some(records.summary.pins))?;
        records.records.retain(|_| selected.is_none());
        context.select_records(&mut records)?;
        records.summary.pins = written;
        records.summary.pins_sha256 = hex::encode(hasher.finalize());
        let is_same = |old: &&Self| {
            old.records.summary.pins_sha256 == records.summary.pins_sha256
                && old.records.records == records.records
        };
        let dir = match previous.filter(is_same) {
            Some(previous) => previous.dir.clone(),
            None => store_backup(export, file, &records)?,
        };
        Ok((Self::open(&dir)?, selected))
    }
}

fn changed(path: &Path) -> CommandError {
    read_error(path, "the file was cut off, edited or damaged").with_hint(DAMAGE_HINT)
}

/// Returns a directory in the `backups` of an export as an absolute path, and that export.
pub(in crate::cmd) fn export_of_backup(dir: &Path) -> Option<(PathBuf, PathBuf)> {
    let dir = fs::canonicalize(dir.join(".")).ok();
    let dir = dir.filter(|dir| dir.join(PINS).is_file())?;
    let export = dir.parent().filter(|up| up.ends_with(BACKUPS))?.parent()?;
    Some((dir.clone(), export.to_owned()))
}

/// Appends the line of a pin if it is selected, and removes its CID from the selection. A selected
/// pin loses its owners, and sharded content becomes one pin.
fn select(
    line: &[u8],
    selected: Option<&mut BTreeSet<Box<[u8]>>>,
    kept: &mut Vec<u8>,
) -> Result<bool, Error> {
    let Some(selected) = selected else {
        kept.extend_from_slice(line);
        return Ok(true);
    };
    let invalid = |e: serde_json::Error| Error::Decode(e.to_string());
    let mut exported: ExportedPin = serde_json::from_slice(line).map_err(invalid)?;
    let pin = &mut exported.pin;
    if matches!(pin.pin_type, PinType::Shard | PinType::ClusterDag)
        || !selected.remove(&pin.cid.to_bytes()[..])
    {
        return Ok(false);
    }
    if pin.pin_type == PinType::Meta {
        (pin.pin_type, pin.mode) = (PinType::Data, PinMode::Recursive);
        (pin.max_depth, pin.reference) = (-1, None);
    }
    pin.claims = None;
    serde_json::to_writer(&mut *kept, &exported).map_err(invalid)?;
    kept.push(b'\n');
    Ok(true)
}

/// Like [`select`], for the part of a tenant. The pin keeps this owner.
fn select_of_tenant(
    line: &[u8],
    tenant: &str,
    selected: Option<&mut BTreeSet<Box<[u8]>>>,
    kept: &mut Vec<u8>,
) -> Result<bool, Error> {
    let invalid = |e: serde_json::Error| Error::Decode(e.to_string());
    let exported: ExportedPin = serde_json::from_slice(line).map_err(invalid)?;
    let is_selected =
        |own: &ExportedPin| selected.is_none_or(|cids| cids.remove(&own.pin.cid.to_bytes()[..]));
    let Some(own) = exported.of_tenant(tenant).filter(is_selected) else {
        return Ok(false);
    };
    serde_json::to_writer(&mut *kept, &own).map_err(invalid)?;
    kept.push(b'\n');
    Ok(true)
}
