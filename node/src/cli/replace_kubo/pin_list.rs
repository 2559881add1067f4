//! List of the pins of Kubo, in a temporary file.
//!
//! Kubo may delay new pins while it sends its list, so the list is read at once. A file keeps the
//! memory independent of the number of pins.

use std::{
    fs::{self, File},
    hash::{DefaultHasher, Hash, Hasher},
    io::{self, BufRead, BufReader, BufWriter, Seek, Write},
    path::Path,
};

use futures::TryStreamExt;
use ipfs_cluster_ipfs::{NodePinRequest, kubo::Kubo};
use ipfs_cluster_protocol::{id::Cid, pin::PinMode};

use super::{CommandError, failed, kubo_failed};

/// Name of the pin for the root of the mutable files.
const MUTABLE_FILES_NAME: &str = "mutable files of Kubo";

pub(super) struct PinList {
    /// One line of JSON for each pin. The file has no name.
    file: File,
    pub(super) summary: Summary,
}

/// Properties of a list that do not depend on its order.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Summary {
    pub(super) pins: u64,
    pub(super) mutable_root: Option<Cid>,
    checksum: u64,
}

fn file_failed(error: impl std::fmt::Display) -> CommandError {
    failed(format_args!(
        "failed to store the list of pins: {error}; check the disk of the new store"
    ))
}

impl PinList {
    /// Reads the list into a file in a directory.
    pub(super) async fn save(kubo: &Kubo, dir: &Path) -> Result<Self, CommandError> {
        let file = unnamed_file(&dir.join("kubo-pins")).map_err(file_failed)?;
        let mut writer = BufWriter::new(&file);
        let write = |pin: &NodePinRequest| {
            serde_json::to_writer(&mut writer, &(pin.cid, pin.mode, &pin.name))?;
            writer.write_all(b"\n")
        };
        let summary = visit_pins(kubo, write).await?;
        writer.flush().map_err(file_failed)?;
        drop(writer);
        Ok(Self { file, summary })
    }

    /// Returns the pins from the start of the file.
    pub(super) fn pins(
        &self,
    ) -> Result<impl Iterator<Item = Result<NodePinRequest, CommandError>>, CommandError> {
        (&self.file).rewind().map_err(file_failed)?;
        Ok(BufReader::new(&self.file).lines().map(|line| {
            let line = line.map_err(file_failed)?;
            let (cid, mode, name): (_, _, String) =
                serde_json::from_str(&line).map_err(file_failed)?;
            Ok(NodePinRequest::new(cid, mode, &name))
        }))
    }

    /// Returns whether Kubo still has exactly these pins.
    pub(super) async fn is_current(&self, kubo: &Kubo) -> Result<bool, CommandError> {
        Ok(visit_pins(kubo, |_| Ok(())).await? == self.summary)
    }
}

/// Creates a file that disappears with the process.
fn unnamed_file(path: &Path) -> io::Result<File> {
    // A crash may have left the file behind.
    let _ = fs::remove_file(path);
    let file = File::create_new(path)?;
    fs::remove_file(path)?;
    Ok(file)
}

/// Visits each pinned CID once, and the root of the mutable files as a recursive pin.
async fn visit_pins(
    kubo: &Kubo,
    mut visit: impl FnMut(&NodePinRequest) -> io::Result<()>,
) -> Result<Summary, CommandError> {
    let mutable_root = kubo.mutable_root().await.map_err(kubo_failed)?;
    let mut summary = Summary {
        mutable_root,
        ..Summary::default()
    };
    let mut add = |pin: &NodePinRequest| {
        let mut hasher = DefaultHasher::new();
        (pin.cid, pin.mode, &pin.name).hash(&mut hasher);
        summary.checksum ^= hasher.finish();
        summary.pins += 1;
        visit(pin).map_err(file_failed)
    };
    let mut root_name = MUTABLE_FILES_NAME.to_owned();
    for mode in [PinMode::Recursive, PinMode::Direct] {
        let mut pins = kubo.named_pins(mode).await.map_err(kubo_failed)?;
        while let Some(pin) = pins.try_next().await.map_err(kubo_failed)? {
            if Some(pin.cid) != mutable_root {
                add(&pin)?;
            } else if !pin.name.is_empty() {
                root_name = pin.name;
            }
        }
    }
    if let Some(root) = mutable_root {
        add(&NodePinRequest::new(root, PinMode::Recursive, &root_name))?;
    }
    Ok(summary)
}
