//! Uploads blocks from local archives.

use std::{collections::HashMap, io, sync::Arc};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use indicatif::ProgressBar;
use ipfs_cluster_ctl::client::{BulkMode, Client, EntryContent, Error, UploadEntry};
use ipfs_cluster_ctl::files::archives::{
    Archives,
    walk::{Subtree, Walk},
};
use ipfs_cluster_protocol::{
    api::{
        add::{AddFormat, AddParams},
        copies::CopiesState,
        pin::PinOptions,
    },
    content::{
        car::{encode_header, may_be_placeholder, section},
        hash::inline_data,
    },
    id::{Cid, PeerId},
    pin::{PinMode, PinType},
};
use tokio_util::io::StreamReader;

use crate::cmd::{
    CommandContext,
    bulk::CONCURRENT_LOOKUPS,
    import::copies::{CONCURRENT_HASH_QUERIES, chunks_of_cids},
    status::progress_bar,
};

/// Maximum number of pins in an upload.
pub(super) const UPLOAD_PINS_MAX: usize = 1000;
/// Size in bytes from which on an upload takes no further pin. The cluster selects peers for each.
const UPLOAD_BYTES: u64 = 256 * 1024 * 1024;
/// Minimum size of the chunks of a request.
const CHUNK_BYTES: usize = 128 * 1024;
/// CID for the forecast of an upload, whose peers do not depend on an existing pin.
const UNUSED_CID: &str = "bafkreigawlbrb5yu4bim7kwm2axk7g6barnwe5wfceir52uacugzqtycoi";

/// State of a pin in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    /// The pin has its copies, and their peers have hashed them.
    Held,
    /// Only the root block is pinned.
    Direct,
    Lacking,
}

/// Returns the presence of each subtree.
pub(super) async fn presence(
    context: &CommandContext,
    roots: &[Subtree],
) -> Result<Vec<Presence>, Error> {
    let client = &context.client;
    let cids = Vec::from_iter(roots.iter().map(|root| root.cid.to_bytes().into()));
    let queries = stream::iter(chunks_of_cids(&cids)).map(|cids| context.wait_for_hashes(cids));
    let copies: Vec<_> = queries
        .buffered(CONCURRENT_HASH_QUERIES)
        .try_concat()
        .await?;
    let states: HashMap<Cid, _> = copies.into_iter().map(|c| (c.cid, c.state)).collect();
    let lookups = stream::iter(roots).map(async |root| {
        let state = states.get(&root.cid).copied();
        let pin = match state {
            None | Some(CopiesState::NotPinned) => return Ok(Presence::Lacking),
            Some(_) => match client.allocation(root.cid).await {
                Err(Error::Api { code: 404, .. }) => return Ok(Presence::Lacking),
                pin => pin?,
            },
        };
        let is_direct = pin.pin_type == PinType::Data && pin.mode == PinMode::Direct;
        Ok(match state {
            _ if is_direct && root.has_children() => Presence::Direct,
            Some(CopiesState::Enough) => Presence::Held,
            _ => Presence::Lacking,
        })
    });
    lookups.buffered(CONCURRENT_LOOKUPS).try_collect().await
}

/// Removes the items of the next upload from the start of a list of items with their sizes.
pub(super) fn next_upload<T>(items: &mut Vec<(T, u64)>) -> Vec<T> {
    let mut bytes = 0_u64;
    let fitting = items.iter().take(UPLOAD_PINS_MAX).take_while(|(_, size)| {
        let has_room = bytes < UPLOAD_BYTES;
        bytes = bytes.saturating_add(*size);
        has_room
    });
    let count = fitting.count();
    items.drain(..count).map(|(item, _)| item).collect()
}

/// Sends blocks to the cluster, with a progress bar.
pub(super) struct Uploader<'a> {
    client: &'a Client,
    pub(super) archives: Arc<Archives>,
    pub(super) bar: ProgressBar,
    /// Whether an upload pins its roots. Tenants cannot upload without a pin.
    pub(super) pins_roots: bool,
}

impl<'a> Uploader<'a> {
    pub(super) fn new(client: &'a Client, archives: Archives) -> Self {
        Self {
            client,
            archives: Arc::new(archives),
            bar: progress_bar("{spinner} {msg}, {bytes} uploaded {elapsed}"),
            pins_roots: false,
        }
    }

    /// Returns the sections of those blocks of subtrees that the archives have.
    fn chunks(&self, roots: &[Subtree]) -> impl Iterator<Item = io::Result<Bytes>> + use<> {
        let (mut walk, archives) = (Walk::default(), self.archives.clone());
        roots.iter().rev().for_each(|root| walk.push(*root));
        std::iter::from_fn(move || next_chunk(&mut walk, &archives).transpose())
    }

    /// Returns the cause if [`Self::upload`] would find no peers. Changes nothing.
    pub(super) async fn forecast(
        &self,
        roots: &[Subtree],
        options: &PinOptions,
    ) -> Result<Option<String>, Error> {
        if self.chunks(roots).next().is_none() {
            return Ok(None);
        }
        let line = serde_json::json!({"cid": UNUSED_CID}).to_string();
        let mode = BulkMode {
            dry_run: true,
            ..BulkMode::default()
        };
        let planned = self.client.change_pins(line.into(), options, mode).await;
        let (code, message) = match planned.map(|mut result| result.failed.pop()) {
            Ok(None) => return Ok(None),
            Ok(Some(line)) => (line.code, line.message),
            Err(Error::Api {
                code: 400, message, ..
            }) => (400, message),
            Err(error) => return Err(error),
        };
        match code {
            400 => Ok(Some(message)),
            _ => Err(Error::Api {
                code,
                message,
                hint: None,
            }),
        }
    }

    /// Uploads those blocks of subtrees that the archives have. Returns the peers that received them.
    pub(super) async fn upload(
        &self,
        roots: &[Subtree],
        options: PinOptions,
    ) -> Result<Vec<PeerId>, Error> {
        let (chunks, bar) = (self.chunks(roots), self.bar.clone());
        let chunks =
            chunks.inspect(move |chunk| bar.inc(chunk.as_ref().map_or(0, Bytes::len) as u64));
        let mut chunks = chunks.peekable();
        if chunks.peek().is_none() {
            return Ok(Vec::new());
        }
        // One root suffices without a pin, unless the peer takes it for a placeholder.
        let mut named = Vec::from_iter(roots.iter().map(|root| root.cid));
        if !self.pins_roots
            && let Some(root) = named.iter().find(|cid| !may_be_placeholder(cid))
        {
            named = vec![*root];
        }
        let chunks = std::iter::once(Ok(encode_header(&named).into())).chain(chunks);
        let entry = UploadEntry {
            content: EntryContent::File(Box::pin(StreamReader::new(stream::iter(chunks)))),
            ..UploadEntry::bytes("import.car", "")
        };
        let params = AddParams {
            options,
            format: AddFormat::Car,
            no_pin: !self.pins_roots,
            ..AddParams::default()
        };
        let outputs: Vec<_> = self
            .client
            .add(vec![entry], &params)
            .await?
            .try_collect()
            .await?;
        let root = outputs.into_iter().rfind(|output| output.cid.is_some());
        let root = root.ok_or_else(|| Error::Decode("upload has no root".to_owned()))?;
        Ok(root.allocations)
    }
}

impl Drop for Uploader<'_> {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

/// Returns the sections of the next blocks, or `None` after the last one.
fn next_chunk(walk: &mut Walk, archives: &Archives) -> io::Result<Option<Bytes>> {
    let mut chunk = Vec::new();
    while chunk.len() < CHUNK_BYTES
        && let Some(subtree) = walk.pop()
    {
        let cid = &subtree.cid;
        if walk.descend(archives, &subtree).is_ok() && inline_data(cid).is_none() {
            chunk.extend(section(cid, &archives.read(cid).map_err(io::Error::other)?));
        }
    }
    Ok((!chunk.is_empty()).then(|| chunk.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uploads_are_limited_by_bytes_and_pins() {
        let mut items = vec![(1, 1), (2, u64::MAX), (3, 1)];
        assert_eq!(next_upload(&mut items), [1, 2]);
        assert_eq!(items, [(3, 1)]);
        let mut items = vec![((), 0); UPLOAD_PINS_MAX + 1];
        assert_eq!(next_upload(&mut items).len(), UPLOAD_PINS_MAX);
    }
}
