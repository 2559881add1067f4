//! Commands that read a tree. Each shows all acknowledged edits.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_control::cluster::files::{Files, FilesError, View};
use ipfs_cluster_ipfs::read::{self, LinkMemory};
use ipfs_cluster_protocol::{
    api::content::{ContentEntry, ContentKind},
    content::{
        edit::{Entry, TreePath},
        list::{EntryInfo, EntryKind},
        path::ContentPath,
        resolver::PathResolver,
    },
};
use serde::Serialize;
use serde_json::json;

use super::{path, within};
use crate::{
    error::ApiError,
    ipfs_rpc::{CidEncoder, IpfsRequest, file_response, stat_response},
    response::{JSON, Response, ok, streamed},
};

/// Entry of `files ls`. Without `long`, it has only its name.
#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Listed {
    name: String,
    /// 0 for a file, 1 for a directory.
    r#type: u8,
    size: u64,
    hash: String,
}

impl Listed {
    fn long(entry: ContentEntry, encoder: CidEncoder) -> Self {
        Self {
            name: entry.name,
            r#type: (entry.kind == ContentKind::Directory).into(),
            size: entry.target.map_or(entry.size, |to| to.len() as u64),
            hash: entry
                .cid
                .map(|cid| encoder.encode(&cid))
                .unwrap_or_default(),
        }
    }

    fn short(name: String) -> Self {
        Self {
            name,
            ..Self::default()
        }
    }
}

/// Finds an entry whose content a client may read.
pub(super) async fn open(
    files: Files<'_>,
    view: &mut View,
    path: &TreePath,
) -> Result<(Entry, EntryInfo), FilesError> {
    let entry = view.find(path).await?;
    // A rule can name a path below any directory.
    if let Some(root) = view
        .stored_root()
        .filter(|_| !files.0.ipfs().denylist().is_empty())
    {
        let segments = path.names().to_vec();
        let resolver = PathResolver::new(ContentPath { root, segments });
        read::follow(&**view.source(), resolver).await?;
    }
    Ok((entry, view.run(|editor| editor.info(entry)).await?))
}

pub(super) async fn flush(files: Files<'_>, request: &IpfsRequest) -> Result<Response, ApiError> {
    let entry = files.view().await?.find(&path(request)?).await?;
    ok(&json!({"Cid": request.cid_encoder()?.encode(&entry.cid)}))
}

pub(super) async fn stat(files: Files<'_>, request: &IpfsRequest) -> Result<Response, ApiError> {
    let (path, mut view) = (path(request)?, files.view().await?);
    let cid = view.find(&path).await?.cid;
    let block = view.run(|editor| editor.block(&cid).map(<[u8]>::to_vec));
    stat_response(cid, &block.await?, None, request)
}

pub(super) async fn ls(files: Files<'_>, request: &IpfsRequest) -> Result<Response, ApiError> {
    let (path, mut view) = (path(request)?, files.view().await?);
    let (entry, info) = open(files, &mut view, &path).await?;
    let (encoder, is_long) = (request.cid_encoder()?, request.flag("long"));
    if info.kind != EntryKind::Directory {
        let name = path.names().last().cloned().unwrap_or_default();
        let listed = match is_long {
            true => Listed::long(ContentEntry::new(name, entry.cid, info), encoder),
            false => Listed::short(name),
        };
        return ok(&json!({"Entries": [listed]}));
    }
    let (source, memory) = (view.source(), LinkMemory::default());
    let mut entries = if view.stored_root().is_none() {
        stream::empty().boxed()
    } else if is_long {
        let entries = read::list_directory(source, entry.cid, &memory).await?;
        entries.map_ok(move |e| Listed::long(e, encoder)).boxed()
    } else {
        let links = read::directory_links(source, entry.cid, &memory).await?;
        let names = links.map_ok(|link| String::from_utf8_lossy(&link.name).into_owned());
        names.map_ok(Listed::short).boxed()
    };
    let Some(first) = entries.try_next().await? else {
        return ok(&json!({"Entries": null}));
    };
    // One object with all entries may be too large for the memory.
    let entries = stream::iter([Ok(first)]).chain(entries).enumerate();
    let texts = entries.map(|(n, entry)| {
        let entry = serde_json::to_string(&entry.map_err(|e| e.to_string())?);
        let start = if n == 0 { "{\"Entries\":[" } else { "," };
        Ok(Bytes::from(
            start.to_owned() + &entry.map_err(|e| e.to_string())?,
        ))
    });
    let end = stream::iter([Ok(Bytes::from_static(b"]}\n"))]);
    Ok(streamed(JSON, texts.chain(end).boxed()))
}

/// Returns a number that must not be negative.
pub(super) fn unsigned(
    request: &IpfsRequest,
    name: &str,
    refusal: &str,
) -> Result<Option<u64>, ApiError> {
    let number = request.number(name).map(u64::try_from).transpose();
    number.map_err(|_| ApiError::internal(refusal))
}

pub(super) async fn read(files: Files<'_>, request: &IpfsRequest) -> Result<Response, ApiError> {
    let (path, mut view) = (path(request)?, files.view().await?);
    let opened = open(files, &mut view, &path).await;
    let (entry, info) = opened.map_err(within(path.to_string()))?;
    if info.kind != EntryKind::File {
        return Err(ApiError::internal(format_args!("{path} was not a file")));
    }
    let offset = unsigned(request, "offset", "cannot specify negative offset")?.unwrap_or(0);
    let count = unsigned(request, "count", "cannot specify negative 'count'")?;
    if offset > info.size {
        let text = format!("offset was past end of file ({offset} > {})", info.size);
        return Err(ApiError::internal(text));
    }
    let range = (offset, count.unwrap_or(u64::MAX));
    let content = read::read_file(view.source(), entry.cid, range).await?;
    Ok(file_response("text/plain", content))
}
