//! Imports uploads in CAR format: one archive in each part. A DAG may span several archives.
//!
//! Blocks outside the roots get no pin. The last result warns of them.
//!
//! **Invariant:** no root is reported or pinned before the end of the last archive.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use indexmap::IndexMap;
use ipfs_cluster_control::cluster::{Cluster, UploadRoot, add::Uploaded};
use ipfs_cluster_protocol::{
    api::add::{AddParams, AddedOutput},
    content::{
        Block,
        car::{BlockKey, block_key, is_placeholder, may_be_placeholder},
        hash::inline_data,
        links::{links, with_inline_links},
    },
    id::Cid,
};

use super::{
    BATCH_BYTES, MissingBlocks, OutputSink, ROOTS_MAX, UploadParts, UploadTarget,
    car::CarArchive,
    import::{AddError, report_shards},
    missing::is_available,
    multipart::MultipartEvent,
    start_upload,
};

/// Maximum number of missing blocks that are searched and named. They represent all others.
const NAMED_BLOCKS_MAX: usize = 8;

/// Archive that has ended.
struct Part {
    name: String,
    /// Size of the blocks.
    bytes: u64,
    file_size: u64,
    roots: usize,
    is_rootless: bool,
}

/// Blocks and roots of the archives so far.
#[derive(Default)]
struct Archives {
    parts: Vec<Part>,
    missing: MissingBlocks,
    /// Roots from the headers, with the number of their first part.
    roots: IndexMap<Cid, usize>,
    /// Binary CIDs and parts of the blocks without a parent. `missing` limits their number.
    tops: BTreeMap<BlockKey, (Box<[u8]>, usize)>,
    /// Whether only the DAGs of the roots get pins. Otherwise `tops` omits archives with a root.
    pins_only_roots: bool,
}

impl Archives {
    fn new(params: &AddParams) -> Self {
        Self {
            // Shards keep all blocks of the upload.
            pins_only_roots: !params.no_pin && !params.shard,
            ..Self::default()
        }
    }

    fn add_blocks(&mut self, archive: &CarArchive, blocks: &[Block]) {
        let is_rootless = archive.roots.iter().all(may_be_placeholder);
        for block in blocks {
            let links = with_inline_links(links(&block.cid, &block.data).unwrap_or_default());
            for link in &links {
                self.tops.remove(&block_key(link));
            }
            // No link waits for an inline block.
            let is_top =
                self.missing.add_links(0, block, links) && inline_data(&block.cid).is_none();
            if is_top && (is_rootless || self.pins_only_roots) {
                let top = (block.cid.to_bytes().into(), self.parts.len());
                self.tops.insert(block_key(&block.cid), top);
            }
        }
    }

    fn end_part(&mut self, name: String, archive: &CarArchive) -> Result<(), AddError> {
        for root in archive.roots.iter().filter(|root| !is_placeholder(root)) {
            self.roots.entry(*root).or_insert(self.parts.len());
        }
        self.parts.push(Part {
            name,
            bytes: archive.bytes,
            file_size: archive.file_size,
            roots: archive.roots.len(),
            is_rootless: archive.roots.iter().all(may_be_placeholder),
        });
        match self.roots.len().max(self.parts.len()) > ROOTS_MAX {
            true => Err(AddError::CarSize),
            false => Ok(()),
        }
    }

    /// Completes the roots: an archive without roots contributes its only block without a parent.
    fn find_roots(&mut self) -> Result<(), AddError> {
        let missing = &self.missing;
        self.roots
            .retain(|root, _| !may_be_placeholder(root) || missing.has_block(root));
        let mut found = BTreeMap::new();
        // Above the limit, the parents are unknown.
        if missing.is_above_limit() && self.parts.iter().any(|part| part.is_rootless) {
            return Err(AddError::CarSize);
        }
        let tops = self.tops.values();
        for (cid, part) in tops.filter(|(_, part)| self.parts[*part].is_rootless) {
            let cid = Cid::from_bytes(cid).ok();
            if let Some(cid) = cid.filter(|cid| !self.roots.contains_key(cid))
                && found.insert(*part, cid).is_some()
            {
                return Err(AddError::CarWithoutRoot(self.parts[*part].name.clone()));
            }
        }
        self.roots.extend(found.into_iter().map(|(n, c)| (c, n)));
        match (self.roots.is_empty(), self.parts.first()) {
            (true, Some(first)) => Err(AddError::CarWithoutRoot(first.name.clone())),
            _ => Ok(()),
        }
    }

    /// Returns some of the roots and linked blocks that no archive contains.
    fn lacking(&self) -> Vec<Cid> {
        let roots = self.roots.keys().filter(|r| !self.missing.has_block(r));
        let lacking = roots.copied().chain(self.missing.missing_links(0));
        lacking.take(NAMED_BLOCKS_MAX).collect()
    }

    /// Returns a warning if the archives contain DAGs that get no pin.
    fn unpinned_warning(&self) -> Option<String> {
        let roots = with_inline_links(self.roots.keys().copied().collect());
        let roots: BTreeSet<BlockKey> = roots.iter().map(block_key).collect();
        let tops = self.tops.iter().filter(|(key, _)| !roots.contains(key));
        let mut cids = tops.filter_map(|(_, (cid, _))| Cid::from_bytes(cid).ok());
        let first = cids.next().filter(|_| self.pins_only_roots)?;
        let dags = match cids.count() {
            0 => format!("1 DAG outside its roots, {first}"),
            others => format!("{} DAGs outside its roots, such as {first}", others + 1),
        };
        Some(format!(
            "upload contains {dags}; a garbage collection removes blocks without a pin; keep a DAG \
             with `ipfs-cluster-ctl pin add CID`"
        ))
    }

    /// Returns the result of each root. Its size is 0 if several roots share the archive.
    fn outputs(&self) -> impl Iterator<Item = AddedOutput> {
        self.roots.iter().map(|(cid, part)| {
            let part = &self.parts[*part];
            let (bytes, size) = match (self.roots.len(), part.roots) {
                (1, _) => (self.parts.iter().map(|p| p.bytes).sum(), part.file_size),
                (_, 0 | 1) => (part.bytes, part.file_size),
                _ => (0, 0),
            };
            AddedOutput {
                name: part.name.clone(),
                cid: Some(*cid),
                bytes,
                size,
                ..AddedOutput::default()
            }
        })
    }
}

/// Fails unless the cluster finds the blocks. An archive may contain only the changes of pinned
/// content.
async fn check_available(cluster: &Cluster, cids: Vec<Cid>) -> Result<(), AddError> {
    let found = join_all(cids.iter().map(|cid| is_available(cluster, *cid))).await;
    let lost = cids.iter().zip(found).filter(|(_, is_found)| !is_found);
    let lost: Vec<String> = lost.map(|(cid, _)| cid.to_string()).collect();
    match lost.is_empty() {
        true => Ok(()),
        false => Err(AddError::CarIncomplete(lost.join(", "))),
    }
}

/// Imports the archives of an upload and pins their roots.
pub(super) async fn import(
    target: Option<UploadTarget>,
    params: &AddParams,
    parts: &mut UploadParts,
    outputs: &mut OutputSink<'_>,
) -> Result<Uploaded, AddError> {
    if params.wrap_with_directory {
        return Err(AddError::CarWrap);
    }
    if params.nocopy {
        return Err(AddError::NoCopy);
    }
    let mut session = start_upload(target.clone(), params, parts.bytes).await?;
    let (mut archives, mut read, mut reported) = (Archives::new(params), 0, 0);
    while let MultipartEvent::Part(head) = parts.next().await? {
        if ["application/x-directory", "application/symlink"].contains(&head.media_type.as_str()) {
            return Err(AddError::CarKind);
        }
        let name = String::from_utf8_lossy(&head.path).into_owned();
        // Errors of the first part have the texts of Go IPFS Cluster.
        let is_first = archives.parts.is_empty();
        let in_part = |error| match is_first {
            true => error,
            false => AddError::CarPart(name.clone(), Box::new(error)),
        };
        let mut archive = CarArchive::default();
        while let Some(blocks) = archive.next_batch(parts).await.map_err(in_part)? {
            archives.add_blocks(&archive, &blocks);
            session.put_blocks(blocks).await?;
            // Like Go IPFS Cluster, report no progress for small archives.
            if params.progress && read + archive.bytes - reported >= BATCH_BYTES as u64 {
                reported = read + archive.bytes;
                let line = AddedOutput {
                    bytes: reported,
                    ..AddedOutput::default()
                };
                outputs.put(line).await?;
            }
        }
        read += archive.bytes;
        archives.end_part(name, &archive)?;
    }
    archives.find_roots()?;
    let is_deployment =
        matches!(&target, Some(UploadTarget::Cluster(_, purpose)) if purpose.host().is_some());
    if archives.roots.len() > 1 && (params.shard || is_deployment) {
        return Err(AddError::CarSingleRoot);
    }
    let lacking = archives.lacking();
    // Shards keep only the blocks that they list.
    if let Some(cid) = lacking.first().filter(|_| params.shard) {
        return Err(AddError::CarIncomplete(cid.to_string()));
    }
    if !lacking.is_empty() || archives.missing.is_above_limit() {
        session.set_partial();
    }
    if let Some(cluster) = target.as_ref().and_then(UploadTarget::cluster)
        && !params.no_pin
        && params.options.origins.is_empty()
    {
        check_available(cluster, lacking).await?;
    }
    report_shards(&mut *session, outputs).await?;
    let mut roots = Vec::new();
    for mut output in archives.outputs() {
        let bytes = output.bytes;
        roots.extend(output.cid.map(|cid| UploadRoot { cid, bytes }));
        output.allocations = session.allocations();
        outputs.put(output).await?;
    }
    if let Some(warning) = archives.unpinned_warning() {
        outputs.warn(&warning);
    }
    session.end_of_blocks().await?;
    report_shards(&mut *session, outputs).await?;
    Ok(session.complete(roots).await?)
}
