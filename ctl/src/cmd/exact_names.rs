//! Reads names and link targets that are not UTF-8 from their blocks.
//!
//! The listings of the API are JSON, so they contain U+FFFD instead of such bytes.

use std::{collections::BTreeMap, ffi::OsString, os::unix::ffi::OsStringExt, pin::pin};

use bytes::Bytes;
use futures::TryStreamExt;
use ipfs_cluster_ctl::client::Client;
use ipfs_cluster_protocol::{
    api::content::ContentEntry,
    content::list::{DirectoryReader, EntryKind, entry_info},
    id::Cid,
};

use crate::exit::CommandError;

fn is_lossy(text: &str) -> bool {
    text.contains(char::REPLACEMENT_CHARACTER)
}

fn failed(cause: impl std::fmt::Display) -> CommandError {
    CommandError::local("reading a name that is not UTF-8", cause.to_string())
}

async fn read_block(client: &Client, cid: Cid) -> Result<Bytes, CommandError> {
    let block = pin!(client.blocks(&[cid]).await?).try_next().await?;
    block.ok_or_else(|| failed("no block"))?.map_err(failed)
}

/// Returns the name of each entry of a directory.
pub(super) async fn names(
    client: &Client,
    directory: &ContentEntry,
    entries: &[ContentEntry],
) -> Result<Vec<OsString>, CommandError> {
    // Different names can have the same text and the same CID.
    let mut exact = BTreeMap::<_, Vec<_>>::new();
    if let Some(root) = directory.cid
        && entries.iter().any(|entry| is_lossy(&entry.name))
    {
        let mut reader = DirectoryReader::new(root);
        while let Some(cid) = reader.next_block() {
            let block = read_block(client, cid).await?;
            for link in reader.push_block(&block).map_err(failed)? {
                let text = String::from_utf8_lossy(&link.name).into_owned();
                if is_lossy(&text) {
                    let key = (text, Some(link.cid));
                    exact.entry(key).or_default().push(link.name);
                }
            }
        }
    }
    let names = entries.iter().map(|entry| {
        if !is_lossy(&entry.name) {
            return Ok(OsString::from(&entry.name));
        }
        let name = exact.get_mut(&(entry.name.clone(), entry.cid));
        let name = name.and_then(Vec::pop).map(OsString::from_vec);
        name.ok_or_else(|| failed(format_args!("no link for {:?}", entry.name)))
    });
    names.collect()
}

/// Returns the target of a symbolic link.
pub(super) async fn target(client: &Client, link: &ContentEntry) -> Result<OsString, CommandError> {
    let text = link.target.as_deref().unwrap_or_default();
    let Some(cid) = link.cid.filter(|_| is_lossy(text)) else {
        return Ok(text.into());
    };
    let block = read_block(client, cid).await?;
    match entry_info(&cid, &block).map_err(failed)?.kind {
        EntryKind::Symlink(target) => Ok(OsString::from_vec(target)),
        _ => Err(failed(format_args!("{cid} is not a symbolic link"))),
    }
}
