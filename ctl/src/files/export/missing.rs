//! Record of the pins whose content a run has never got. Without it, a check could not tell them from a later loss.

use std::{collections::BTreeSet, io, path::Path};

use ipfs_cluster_protocol::{api::input::decode_file, id::Cid};

use super::{FileError, write_file};
use crate::files::input::{RECORDS_BYTES_MAX, read_file};

const MISSING: &str = "missing";
const ALL: &str = "all";

/// Pins of a run that may lack content.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Missing {
    /// The run has not finished, or the user has accepted its losses.
    All,
    /// Binary CIDs.
    Pins(BTreeSet<Box<[u8]>>),
}

impl Missing {
    /// Reads the record in the directory of a run. One without a record has to be whole.
    pub fn read(run: &Path) -> Result<Self, FileError> {
        let path = run.join(MISSING);
        let bytes = match read_file(&path, RECORDS_BYTES_MAX) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            bytes => bytes.map_err(|error| FileError::reading(&path, error))?,
        };
        let text = decode_file(&bytes);
        let text = String::from_utf8_lossy(&text);
        if text.trim().eq_ignore_ascii_case(ALL) {
            return Ok(Self::All);
        }
        let parse = |word: &str| word.parse().map(|cid: Cid| cid.to_bytes().into());
        let cids: Result<_, _> = text.split_whitespace().map(parse).collect();
        cids.map(Self::Pins).map_err(|_| {
            let expected = format!("expected \"{ALL}\", or one CID per line");
            FileError::reading(&path, io::Error::other(expected))
        })
    }

    #[must_use]
    pub fn contains(&self, cid: &Cid) -> bool {
        match self {
            Self::All => true,
            Self::Pins(cids) => cids.contains(&cid.to_bytes()[..]),
        }
    }

    /// Records the result of a run. A repetition adds no pin, because that has lost its content.
    pub(super) fn limit(run: &Path, incomplete: &BTreeSet<Box<[u8]>>) -> Result<(), FileError> {
        let cids = match Self::read(run) {
            Ok(Self::Pins(earlier)) if run.join(MISSING).exists() => &earlier & incomplete,
            _ => incomplete.clone(),
        };
        Self::Pins(cids).write(run)
    }

    pub(super) fn write(&self, run: &Path) -> Result<(), FileError> {
        let text = match self {
            Self::All => format!("{ALL}\n"),
            Self::Pins(cids) => {
                let cids = cids.iter().flat_map(|cid| Cid::from_bytes(cid));
                cids.map(|cid| cid.to_string() + "\n").collect()
            }
        };
        write_file(&run.join(MISSING), text.as_bytes())
    }
}
