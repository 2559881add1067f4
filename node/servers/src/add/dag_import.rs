//! Command `dag/import` of the IPFS API: imports CAR archives and pins their roots.
//!
//! The IPFS proxy imports into the cluster: the blocks go to the selected peers, which then pin the
//! roots. The RPC of the embedded node pins on this node only. Unlike Kubo, that node fetches the
//! blocks that an archive lacks.
//!
//! **Invariant:** no root is pinned before the end of the last archive. An invalid archive leaves
//! only garbage.

use std::sync::Arc;

use async_trait::async_trait;
use futures::{
    FutureExt, StreamExt,
    stream::{self, BoxStream},
};
use http::HeaderMap;
use ipfs_cluster_control::cluster::{
    Cluster, UploadRoot,
    add::{Uploaded, archives::ArchiveUpload},
};
use ipfs_cluster_ipfs::{IpfsNode, NodePinRequest, Upload, embedded::Embedded};
use ipfs_cluster_protocol::{
    api::{pin::PinOptions, query::Query},
    content::Block,
    id::Cid,
    limits::PINS_ARGUMENTS_MAX,
    pin::PinMode,
};
use serde::Serialize;

use super::{
    UploadParts, UploadTarget,
    car::CarArchive,
    import::AddError,
    missing::{MissingBlocks, is_available},
    multipart::MultipartEvent,
};
use crate::{
    error::ApiError,
    filters::RequestBody,
    ipfs_rpc::CidLink,
    response::{Response, kubo_lines},
};

/// Maximum number of roots that are pinned concurrently.
const CONCURRENT_PINS: usize = 16;

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
enum DagImportOutput {
    #[serde(rename_all = "PascalCase")]
    Root {
        cid: CidLink,
        pin_error_msg: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        warning: Option<String>,
    },
    #[serde(rename_all = "PascalCase")]
    Stats {
        block_count: u64,
        block_bytes_count: u64,
    },
}

impl DagImportOutput {
    /// Returns the result of a root. It contains the error, so that the other roots are still pinned.
    fn root(cid: Cid, pinned: Result<Uploaded, String>) -> Self {
        let warning = pinned.and_then(|uploaded| {
            let warning = uploaded.single_copy.map(|single| single.ipfs_warning());
            warning.transpose().map_err(|error| error.to_string())
        });
        Self::Root {
            cid: CidLink { cid },
            warning: warning.clone().unwrap_or_default(),
            pin_error_msg: warning.err().unwrap_or_default(),
        }
    }
}

/// Import in progress, which also pins the roots at the end.
#[async_trait]
trait ImportSession: Send + Sync {
    /// Stores blocks of an archive. The first archive has the number 0.
    async fn put_blocks(&mut self, archive: usize, blocks: Vec<Block>) -> Result<(), ApiError>;

    /// Waits until all blocks are stored.
    async fn end_of_blocks(&mut self, roots: &[ImportedRoot]) -> Result<(), ApiError>;

    /// Pins the roots. Returns their results in the same order.
    fn pin(self: Box<Self>, roots: Vec<ImportedRoot>) -> BoxStream<'static, DagImportOutput>;
}

/// Root of one or more archives.
struct ImportedRoot {
    cid: Cid,
    /// Size of the archives with only this root, or 0 if there are none.
    bytes: u64,
    /// Numbers of these archives.
    archives: Vec<usize>,
}

/// Content of all archives of an import.
#[derive(Default)]
struct ImportedArchives {
    /// Roots without duplicates.
    roots: Vec<ImportedRoot>,
    archives: usize,
    blocks: u64,
    bytes: u64,
}

/// Returns whether an import pins the roots of its archives.
pub(crate) fn pins_roots(query: &Query) -> Result<bool, ApiError> {
    let is_partial = is_set(query, "local-only", false)?;
    let pins_roots = is_set(query, "pin-roots", !is_partial)?;
    if is_partial && pins_roots {
        return Err(ApiError::internal(
            "--local-only implies --pin-roots=false and cannot be combined with \
             --pin-roots=true; please drop one of them",
        ));
    }
    Ok(pins_roots)
}

fn is_set(query: &Query, option: &'static str, default: bool) -> Result<bool, ApiError> {
    query.bool(option, default).map_err(ApiError::bad_request)
}

/// Handles `dag/import`.
pub(crate) async fn dag_import(
    target: UploadTarget,
    query: &Query,
    headers: &HeaderMap,
    body: RequestBody,
) -> Result<Response, ApiError> {
    let (pins_roots, has_stats) = (pins_roots(query)?, is_set(query, "stats", false)?);
    let parts = UploadParts::open(headers, body);
    let mut parts = parts.map_err(ApiError::internal)?;
    let (session, imported) = match import_archives(target, query, pins_roots, &mut parts).await {
        Ok(imported) => imported,
        Err(error) => {
            parts.drain().await;
            return Err(error);
        }
    };
    let stats = has_stats.then_some(DagImportOutput::Stats {
        block_count: imported.blocks,
        block_bytes_count: imported.bytes,
    });
    let pinned = session.pin(imported.roots);
    let lines = pinned.chain(stream::iter(stats)).map(Ok);
    Ok(kubo_lines(lines.boxed()))
}

async fn import_archives(
    target: UploadTarget,
    query: &Query,
    pins_roots: bool,
    parts: &mut UploadParts,
) -> Result<(Box<dyn ImportSession>, ImportedArchives), ApiError> {
    let mut session = start_import(target, query, parts.bytes).await?;
    let mut imported = ImportedArchives::default();
    while let MultipartEvent::Part(_) = parts.next().await? {
        let mut archive = CarArchive::default();
        loop {
            match archive.next_batch(parts).await {
                Ok(Some(blocks)) => session.put_blocks(imported.archives, blocks).await?,
                Ok(None) => break,
                Err(error) => return Err(import_error(error, &archive)),
            }
        }
        // The limit concerns only roots that are pinned.
        if !pins_roots {
            archive.roots.clear();
        }
        imported.add(archive)?;
    }
    if imported.archives == 0 {
        return Err(ApiError::internal("file argument 'path' is required"));
    }
    session.end_of_blocks(&imported.roots).await?;
    Ok((session, imported))
}

impl ImportedArchives {
    fn add(&mut self, archive: CarArchive) -> Result<(), ApiError> {
        let is_single = archive.roots.len() == 1;
        for cid in archive.roots {
            let at = self.roots.iter().position(|root| root.cid == cid);
            if at.is_none() && self.roots.len() == PINS_ARGUMENTS_MAX {
                return Err(ApiError::internal(format_args!(
                    "more than {PINS_ARGUMENTS_MAX} roots; import fewer archives at once, or use \
                     pin-roots=false"
                )));
            }
            let at = at.unwrap_or_else(|| {
                self.roots.push(ImportedRoot {
                    cid,
                    bytes: 0,
                    archives: Vec::new(),
                });
                self.roots.len() - 1
            });
            if is_single {
                self.roots[at].bytes += archive.bytes;
                self.roots[at].archives.push(self.archives);
            }
        }
        self.archives += 1;
        self.blocks += archive.blocks;
        self.bytes += archive.bytes;
        Ok(())
    }
}

/// Adds the block at which the import failed to the message, like Kubo.
fn import_error(error: AddError, archive: &CarArchive) -> ApiError {
    ApiError::internal(match (&error, archive.last) {
        (AddError::Verify(_), Some(cid)) => format!("import failed at block \"{cid}\": {error}"),
        (AddError::Car(_) | AddError::BigBlock, Some(cid)) => {
            format!("import failed after block \"{cid}\": {error}")
        }
        // Errors in the header have no context.
        (AddError::Car(_), None) if archive.roots.is_empty() => return error.into(),
        (AddError::Car(_) | AddError::BigBlock, None) => format!("import failed: {error}"),
        _ => return error.into(),
    })
}

/// Starts an import. `bytes` is the expected size, or 0 if it is unknown.
async fn start_import(
    target: UploadTarget,
    query: &Query,
    bytes: u64,
) -> Result<Box<dyn ImportSession>, ApiError> {
    Ok(match target {
        UploadTarget::Cluster(cluster, _) | UploadTarget::Linked(cluster, ..) => {
            let options = PinOptions::from_query(query, cluster.now());
            let options = options.map_err(ApiError::internal)?;
            Box::new(ClusterImport {
                upload: cluster.start_archive_upload(options, bytes).await?,
                cluster,
                missing: MissingBlocks::default(),
            })
        }

        UploadTarget::Node(node) => Box::new(NodeImport {
            upload: Some(node.begin_upload()),
            node,
        }),
    })
}

/// Import into the cluster.
struct ClusterImport {
    cluster: Cluster,
    upload: ArchiveUpload,
    missing: MissingBlocks,
}

impl ClusterImport {
    /// Like Kubo, rejects an incomplete DAG. The missing blocks may be on any peer, so that an
    /// archive can contain only the changes of pinned content. One missing block represents all
    /// others.
    async fn check_complete(&self, root: &ImportedRoot) -> Result<(), String> {
        let cid = root.cid;
        if !self.missing.has_block(&cid) && !is_available(&self.cluster, cid).await {
            return Err(format!("ipld: could not find {cid}"));
        }
        let first_of = |n: &usize| self.missing.missing_links(*n).next();
        let first = root.archives.iter().find_map(first_of);
        if let Some(missing) = first
            && !is_available(&self.cluster, missing).await
        {
            return Err(format!(
                "block was not found locally (offline): ipld: could not find {missing}"
            ));
        }
        Ok(())
    }

    async fn pin_complete_roots(self, roots: Vec<ImportedRoot>) -> Vec<DagImportOutput> {
        let checks = (0..roots.len()).map(|n| self.check_complete(&roots[n]).boxed());
        let checks: Vec<_> = stream::iter(checks)
            .buffered(CONCURRENT_PINS)
            .collect()
            .await;
        let mut complete = Vec::new();
        for (root, check) in roots.iter().zip(&checks) {
            let (cid, bytes) = (root.cid, root.bytes);
            complete.extend(check.is_ok().then_some(UploadRoot { cid, bytes }));
        }
        let mut pinned = self.upload.pin_all(&complete).await.into_iter();
        let outputs = roots.iter().zip(checks).filter_map(|(root, check)| {
            let result = match check {
                Ok(()) => pinned.next()?.map_err(|error| error.to_string()),
                Err(error) => Err(error),
            };
            Some(DagImportOutput::root(root.cid, result))
        });
        outputs.collect()
    }
}

#[async_trait]
impl ImportSession for ClusterImport {
    async fn put_blocks(&mut self, archive: usize, blocks: Vec<Block>) -> Result<(), ApiError> {
        for block in &blocks {
            let added = self.missing.add_block(archive, block);
            added.map_err(|error| {
                let cid = block.cid;
                ApiError::internal(format_args!("import failed at block \"{cid}\": {error}"))
            })?;
        }
        Ok(self.upload.put_blocks(blocks).await?)
    }

    async fn end_of_blocks(&mut self, roots: &[ImportedRoot]) -> Result<(), ApiError> {
        let lacks_root = roots.iter().any(|root| !self.missing.has_block(&root.cid));
        if lacks_root || self.missing.may_lack_blocks() {
            self.upload.set_partial();
        }
        let root = roots.first().map(|root| root.cid);
        Ok(self.upload.end_of_blocks(root).await?)
    }

    fn pin(self: Box<Self>, roots: Vec<ImportedRoot>) -> BoxStream<'static, DagImportOutput> {
        let outputs = self.pin_complete_roots(roots).map(stream::iter);
        outputs.flatten_stream().boxed()
    }
}

/// Import into the embedded IPFS node.
struct NodeImport {
    node: Arc<Embedded>,
    /// `None` after the last block.
    upload: Option<Box<dyn Upload>>,
}

#[async_trait]
impl ImportSession for NodeImport {
    async fn put_blocks(&mut self, _: usize, blocks: Vec<Block>) -> Result<(), ApiError> {
        match &self.upload {
            Some(upload) => Ok(upload.put(blocks).await?),
            None => Err(ApiError::internal("import has ended")),
        }
    }

    async fn end_of_blocks(&mut self, _: &[ImportedRoot]) -> Result<(), ApiError> {
        if let Some(upload) = self.upload.take() {
            upload.complete();
        }
        Ok(())
    }

    fn pin(self: Box<Self>, roots: Vec<ImportedRoot>) -> BoxStream<'static, DagImportOutput> {
        let outputs = stream::iter(roots).map(move |ImportedRoot { cid, .. }| {
            let pinned = pin_on_node(self.node.clone(), cid);
            pinned.map(move |pinned| DagImportOutput::root(cid, pinned))
        });
        outputs.buffered(CONCURRENT_PINS).boxed()
    }
}

async fn pin_on_node(node: Arc<Embedded>, cid: Cid) -> Result<Uploaded, String> {
    if !node.has_block(cid).await.map_err(|e| e.to_string())? {
        return Err(format!("ipld: could not find {cid}"));
    }
    let request = NodePinRequest::new(cid, PinMode::Recursive, "");
    let pinned = node.pin(request, Box::new(|_| ())).await;
    pinned.map_err(|error| error.to_string())?;
    Ok(Uploaded::default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roots_are_pinned_unless_disabled() {
        let pins = |query: &str| pins_roots(&Query::parse(query)).map_err(|e| e.to_string());
        assert_eq!(pins("stats=true"), Ok(true));
        assert_eq!(pins("pin-roots=0"), Ok(false));
        assert_eq!(pins("local-only=true"), Ok(false));
        assert_eq!(pins("local-only=true&pin-roots=false"), Ok(false));
        assert!(pins("local-only=true&pin-roots=true").is_err());
        assert!(pins("pin-roots=maybe").is_err());
    }
}
