//! Mutable files of Kubo: those of its users, and the entries with which the peer keeps blocks without a pin.

use bytes::Bytes;
use ipfs_cluster_protocol::{
    content::{
        Block, DAG_PB, RAW,
        dag_pb::{DagPbLink, DagPbNode},
        hash::HashFunction,
        unixfs::{UnixFs, UnixFsType},
    },
    id::{Cid, WideCid},
    limits::JSON_BODY_BYTES_MAX,
    pin::PinMode,
};
use serde::Deserialize;

use super::{Kubo, rpc::Command};
use crate::IpfsError;

/// Entry of a collection.
pub(super) const SPARED_PATH: &str = "/.ipfs-cluster-gc";
/// Start of the entries against late requests.
pub(super) const LATE_PREFIX: &str = "/.ipfs-cluster-late-";
/// Maximum size of the list of the root directory, which suffices for a million names.
const LIST_BYTES_MAX: usize = 128 << 20;

#[derive(Deserialize)]
struct FilesStatResponse {
    #[serde(rename = "Hash")]
    root: Cid,
    /// Number of links of the root.
    #[serde(rename = "Blocks")]
    entries: u64,
}

/// Response of `files/ls`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listing {
    entries: Option<Vec<Entry>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    name: String,
}

/// Returns a directory that links to the roots of pins.
pub(super) fn directory_of(pins: &[(Cid, PinMode)]) -> Block {
    let links = pins.iter().enumerate().map(|(n, (cid, mode))| DagPbLink {
        cid: match mode {
            PinMode::Recursive => *cid,
            // A raw block has no links.
            PinMode::Direct => Cid(WideCid::new_v1(RAW, *cid.0.hash())),
        },
        name: format!("{n:05}").into(),
        dag_size: 0,
    });
    let node = DagPbNode {
        links: links.collect(),
        data: Some(UnixFs::new(UnixFsType::Directory).encode()),
    };
    let data = Bytes::from(node.encode());
    let cid = Cid(WideCid::new_v1(
        DAG_PB,
        HashFunction::SHA2_256.digest(&data),
    ));
    Block { cid, data }
}

impl Kubo {
    /// Returns the root of the mutable files (`ipfs files`), or `None` if there are no files.
    ///
    /// # Errors
    /// Fails if the root also has entries of a peer, which that peer may need.
    pub async fn mutable_root(&self) -> Result<Option<Cid>, IpfsError> {
        let (root, entries) = self.read_root_of_files().await?;
        if entries.iter().any(|path| path == SPARED_PATH) {
            return Err(IpfsError::Rejected(format!(
                "the mutable files have the entry of an `ipfs gc`; wait for the end of that collection, or after an \
                 interruption run `ipfs files rm -r {SPARED_PATH}`"
            )));
        }
        match entries.first().filter(|_| root.is_some()) {
            Some(path) => Err(IpfsError::Rejected(format!(
                "the mutable files have the entry {path} of a peer; let that peer run for an hour, until it has removed it"
            ))),
            None => Ok(root),
        }
    }

    /// Returns whether the mutable files have more than the entries of peers.
    #[doc(hidden)]
    pub async fn has_files_of_users(&self) -> Result<bool, IpfsError> {
        Ok(self.read_root_of_files().await?.0.is_some())
    }

    /// Returns the root if users have files, and the paths of the entries of peers.
    pub(super) async fn read_root_of_files(&self) -> Result<(Option<Cid>, Vec<String>), IpfsError> {
        let command = Command::new("files/stat").with_argument("arg", "/");
        let stat: FilesStatResponse = self.rpc.post_json(command, self.timeouts.request).await?;
        if stat.entries == 0 {
            return Ok((None, Vec::new()));
        }
        let mut paths = self.list_root_of_files().await?;
        let count = paths.len();
        paths.retain(|path| path == SPARED_PATH || path.starts_with(LATE_PREFIX));
        Ok(((paths.len() < count).then_some(stat.root), paths))
    }

    /// Returns the paths in the root directory.
    pub(super) async fn list_root_of_files(&self) -> Result<Vec<String>, IpfsError> {
        let (command, timeout) = (Command::new("files/ls"), self.timeouts.request);
        let response = self.rpc.post(command.with_argument("arg", "/"), timeout);
        let list = response.await?.bytes(LIST_BYTES_MAX, timeout).await?;
        let list: Listing = serde_json::from_slice(&list).map_err(IpfsError::rejected)?;
        let entries = list.entries.into_iter().flatten();
        Ok(entries.map(|entry| format!("/{}", entry.name)).collect())
    }

    /// Adds an entry to the mutable files, which keeps the stored blocks of these pins.
    pub(super) async fn add_entry(
        &self,
        path: &str,
        pins: &[(Cid, PinMode)],
    ) -> Result<(), IpfsError> {
        let directory = directory_of(pins);
        let copy = Command::new("files/cp")
            .with_argument("arg", format!("/ipfs/{}", directory.cid))
            .with_argument("arg", path)
            .with_argument("offline", true);
        self.send_blocks(&[directory]).await?;
        self.run_on_files(copy).await
    }

    pub(super) async fn remove_entry(&self, path: &str) -> Result<(), IpfsError> {
        if !self.has_entry(path).await? {
            return Ok(());
        }
        let command = Command::new("files/rm")
            .with_argument("arg", path)
            .with_argument("recursive", true)
            .with_argument("force", true);
        self.run_on_files(command).await
    }

    async fn has_entry(&self, path: &str) -> Result<bool, IpfsError> {
        let command = Command::new("files/stat").with_argument("arg", path);
        match self.run_on_files(command).await {
            Err(error @ IpfsError::Unreachable(_)) => Err(error),
            found => Ok(found.is_ok()),
        }
    }

    async fn run_on_files(&self, command: Command) -> Result<(), IpfsError> {
        let timeout = self.timeouts.request;
        let response = self.rpc.post(command, timeout).await?;
        response.bytes(JSON_BODY_BYTES_MAX, timeout).await.map(drop)
    }
}
