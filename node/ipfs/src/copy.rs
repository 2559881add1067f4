//! Copies a DAG from a source of blocks into an IPFS node.
//!
//! **Invariants:** the source is untrusted, so the node stores only blocks that match their CIDs. A
//! copy requests no block that the node has, and so continues after an interruption.

use std::{mem::take, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{
    FutureExt, StreamExt, TryStreamExt,
    future::{FusedFuture, ready},
    stream::{self, BoxStream, FuturesUnordered},
};
use ipfs_cluster_protocol::{
    content::{Block, hash::verify, links::links},
    id::Cid,
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use crate::{
    BlockSource, IpfsError, IpfsNode, PinProgress,
    embedded::{GatewaySource, OriginGateways, PinDepth, PinOrigins},
    frontier::{Frontier, Place},
    integrity::{BATCH_BLOCKS_MAX, BlockState, StoredBlocks},
};

/// Time that a request gets after a complete copy. Kubo sends its first line meanwhile, which makes a cancellation cheap.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of blocks that are requested concurrently.
pub(crate) const CONCURRENT_FETCHES: usize = 8;
/// Size in bytes of the blocks that wait for a write, from which no further block is requested.
const UNWRITTEN_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Number of such blocks from which no further block is requested.
const UNWRITTEN_BLOCKS_MAX: usize = 1024;
/// Number of unavailable blocks after which a copy requests no further ones.
pub(crate) const FAILED_BLOCKS_MAX: usize = 16;
/// Time after which a running pin asks again for a block that an outage of a gateway has kept from it.
pub(crate) const NEXT_TRY_DELAY: Duration = Duration::from_secs(10);

/// Part of a DAG to copy.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct DagPart {
    pub root: Cid,
    pub depth: PinDepth,
    /// Size in bytes above which the copy ends without an error. Default: unlimited.
    pub bytes_max: u64,
}

impl DagPart {
    /// Selects the blocks of a pin.
    #[must_use]
    pub fn new(root: Cid, depth: PinDepth) -> Self {
        Self {
            root,
            depth,
            bytes_max: u64::MAX,
        }
    }
}

/// Returns those links of a block that belong to the pin.
fn children(Block { cid, data }: &Block, place: Place) -> Result<Vec<Cid>, IpfsError> {
    if !place.has_children() {
        return Ok(vec![]);
    }
    links(cid, data).map_err(|e| IpfsError::Rejected(format!("{cid}: {e}")))
}

/// Stores the blocks of a DAG that a node lacks. The node protects them for some time, so that the
/// caller can pin them. `progress` counts stored and copied blocks alike.
///
/// # Errors
/// Returns the error of the first block that is unavailable, wrong or denied. The copy first
/// continues with other blocks, because another source may have the rest.
pub async fn copy_dag(
    node: &dyn IpfsNode,
    source: &dyn BlockSource,
    part: DagPart,
    mut progress: impl FnMut(PinProgress),
) -> Result<(), IpfsError> {
    let (stored, upload) = (node.stored_blocks(), node.begin_upload());
    let (mut frontier, mut done) = (Frontier::new(part.root, part.depth), PinProgress::default());
    let (mut fetches, mut writes) = (FuturesUnordered::new(), FuturesUnordered::new());
    let (mut unwritten, mut unwritten_bytes) = (Vec::new(), 0);
    let mut errors = Vec::new();
    loop {
        // Blocks that arrive during a write share the next one, and thus its sync.
        if writes.is_empty() && !unwritten.is_empty() {
            writes.push(upload.put(take(&mut unwritten)));
            unwritten_bytes = 0;
        }
        while fetches.len() < CONCURRENT_FETCHES
            && unwritten.len() < UNWRITTEN_BLOCKS_MAX
            && unwritten_bytes < UNWRITTEN_BYTES_MAX
            && errors.len() < FAILED_BLOCKS_MAX
            && done.bytes <= part.bytes_max
            && let Some((cid, place)) = frontier.pop()
        {
            fetches.push(find_block(node, &*stored, source, cid).map(move |found| (found, place)));
        }
        let (found, place) = tokio::select! {
            biased;
            Some(written) = writes.next() => {
                written?;
                continue;
            }
            Some(found) = fetches.next() => found,
            else => break,
        };
        match found.and_then(|(block, is_new)| Ok((children(&block, place)?, block, is_new))) {
            Ok((children, block, is_new)) => {
                frontier.push_links(place, children)?;
                done.blocks += 1;
                done.bytes = done.bytes.saturating_add(block.data.len() as u64);
                progress(done);
                if is_new {
                    unwritten_bytes += block.data.len();
                    unwritten.push(block);
                }
            }
            Err(error) => errors.push(error),
        }
    }
    drop(writes);
    upload.complete();
    errors.into_iter().next().map_or(Ok(()), Err)
}

/// Reads those blocks of a DAG that a node stores whole and does not deny. The node does not use the network.
#[doc(hidden)]
pub fn read_stored(
    node: &dyn IpfsNode,
    part: DagPart,
) -> BoxStream<'_, Result<Vec<Block>, IpfsError>> {
    walk_stored(node, part).map_ok(|(blocks, _)| blocks).boxed()
}

/// Returns whether [`read_stored`] finds the root of a DAG, and all other blocks that the node does not deny.
#[doc(hidden)]
pub async fn is_stored(node: &dyn IpfsNode, part: DagPart) -> Result<bool, IpfsError> {
    if node.denylist().check_cid(&part.root).is_err() {
        return Ok(false);
    }
    let batches = walk_stored(node, part);
    batches.try_all(|(_, is_whole)| ready(is_whole)).await
}

/// Returns batches of blocks, and whether they lack none.
fn walk_stored(
    node: &dyn IpfsNode,
    part: DagPart,
) -> BoxStream<'_, Result<(Vec<Block>, bool), IpfsError>> {
    let batches = stream::try_unfold(
        Frontier::new(part.root, part.depth),
        move |mut frontier| async move {
            let next = std::iter::from_fn(|| frontier.pop())
                .filter(|(cid, _)| node.denylist().check_cid(cid).is_ok());
            let mut batch = Vec::from_iter(next.take(BATCH_BLOCKS_MAX));
            let cids = Vec::from_iter(batch.iter().map(|(cid, _)| *cid));
            if cids.is_empty() {
                return Ok(None);
            }
            let (stored, mut blocks) = (node.stored_blocks(), Vec::new());
            let states = stored.read(&cids).await?;
            batch
                .drain(states.len().clamp(1, cids.len())..)
                .rev()
                .for_each(|unread| frontier.put_back(unread));
            let count = batch.len();
            for ((cid, place), state) in batch.into_iter().zip(states) {
                let block = match state {
                    BlockState::Whole(data) => Block { cid, data },
                    BlockState::Missing | BlockState::Corrupt => continue,
                    BlockState::Unreadable(error) => {
                        tracing::warn!(%cid, error, "skipped unreadable block");
                        continue;
                    }
                };
                let children = match children(&block, place) {
                    Ok(children) => children,
                    Err(_) => match stored.foreign_links(&cid).await {
                        // The node cannot have pinned blocks below.
                        Err(IpfsError::Rejected(_)) => Vec::new(),
                        children => children?,
                    },
                };
                frontier.push_links(place, children)?;
                blocks.push(block);
            }
            let is_whole = blocks.len() == count;
            Ok(Some(((blocks, is_whole), frontier)))
        },
    );
    batches.boxed()
}

/// Runs a request to the IPFS node together with a copy, and repeats the request after a complete
/// copy. Only the request decides the result. A copy cannot cure the errors that `is_final` selects.
///
/// Kubo cannot be told to use a gateway. It finds the copied blocks as if another node had sent them.
pub async fn with_copy<F: Future<Output = Result<(), IpfsError>>>(
    request: impl Fn() -> F,
    copy: impl Future<Output = Result<(), IpfsError>>,
    is_final: impl Fn(&IpfsError) -> bool,
) -> Result<(), IpfsError> {
    let (mut first, mut copy) = (Box::pin(request().fuse()), Box::pin(copy));
    tokio::select! {
        biased;
        result = &mut first => match result {
            Ok(()) => return Ok(()),
            Err(e @ (IpfsError::Denied { .. } | IpfsError::Unreachable(_))) => return Err(e),
            Err(e) if is_final(&e) => return Err(e),
            // A node gives up while the copy waits for a busy gateway, or at once if it is offline.
            Err(e) => copy.await.map_err(|of_copy| cause(e, of_copy))?,
        },
        copied = &mut copy => if let Err(of_copy) = copied {
            return first.await.map_err(|e| cause(e, of_copy));
        },
    }
    if !first.is_terminated() && timeout(FIRST_REQUEST_TIMEOUT, &mut first).await == Ok(Ok(())) {
        return Ok(());
    }
    // The first request may have missed a block that arrived while its search began.
    drop(first);
    Box::pin(request()).await
}

/// Origins of a running pin. The node uses their gateways itself, or else gets a copy of their blocks.
#[doc(hidden)]
#[derive(Debug)]
pub struct Origins(watch::Sender<Sources>);

#[derive(Debug)]
enum Sources {
    Own(Arc<PinOrigins>),
    Copied(Option<Arc<GatewaySource>>),
}

impl Sources {
    fn new(node: &dyn IpfsNode, gateways: &OriginGateways, root: Cid, origins: &[String]) -> Self {
        let copied = || Self::Copied(gateways.source(origins).map(Arc::new));
        node.use_origins(root, origins)
            .map_or_else(copied, Self::Own)
    }
}

impl Origins {
    pub fn new(
        node: &dyn IpfsNode,
        gateways: &OriginGateways,
        root: Cid,
        origins: &[String],
    ) -> Self {
        Self(watch::Sender::new(Sources::new(
            node, gateways, root, origins,
        )))
    }

    /// Gives the running pin other origins. A node that uses them itself gets a new request. For Kubo, only the copy
    /// starts again, because the request keeps its garbage collection from the blocks.
    pub fn replace(
        &self,
        node: &dyn IpfsNode,
        gateways: &OriginGateways,
        root: Cid,
        origins: &[String],
    ) {
        self.0
            .send_replace(Sources::new(node, gateways, root, origins));
    }

    /// Runs the request for a pin. See [`with_copy`].
    pub async fn pin<F: Future<Output = Result<(), IpfsError>>>(
        &self,
        node: &dyn IpfsNode,
        part: DagPart,
        request: impl Fn() -> F,
        mut progress: impl FnMut(PinProgress),
        is_final: impl Fn(&IpfsError) -> bool,
    ) -> Result<(), IpfsError> {
        let mut sources = self.0.subscribe();
        while matches!(*sources.borrow(), Sources::Own(_)) {
            tokio::select! {
                biased;
                result = request() => return result,
                _ = sources.changed() => {}
            }
        }
        let mut may_repeat = true;
        loop {
            let (ended, mut repeats) = (&CancellationToken::new(), false);
            let request = || request().inspect(|_| ended.cancel());
            let copy = async {
                let copied = loop {
                    tokio::select! {
                        biased;
                        _ = sources.changed() => {}
                        copied = self.copy(node, part, &mut progress, ended) => break copied,
                    }
                };
                // While no request ran, a collection of Kubo can have removed blocks. The next one gets a copy, too.
                repeats = copied.is_ok() && ended.is_cancelled() && take(&mut may_repeat);
                match repeats {
                    true => Err(IpfsError::NotFound(part.root.to_string())),
                    false => copied,
                }
            };
            let result = Box::pin(with_copy(request, copy, &is_final)).await;
            if !repeats {
                return result;
            }
        }
    }

    /// Copies from the present gateways. Fails only after the request has `ended`, because further ones can come.
    async fn copy(
        &self,
        node: &dyn IpfsNode,
        part: DagPart,
        progress: impl FnMut(PinProgress),
        ended: &CancellationToken,
    ) -> Result<(), IpfsError> {
        let gateways = match &*self.0.borrow() {
            Sources::Copied(gateways) => gateways.clone(),
            Sources::Own(_) => None,
        };
        let copied = match &gateways {
            Some(gateways) => {
                let source = DuringRequest {
                    gateways,
                    stored: node.stored_blocks(),
                    ended,
                };
                Box::pin(copy_dag(node, &source, part, progress)).await
            }
            None => Err(IpfsError::NotFound(part.root.to_string())),
        };
        if copied.is_err() {
            ended.cancelled().await;
        }
        copied
    }

    pub fn last_error(&self) -> Option<String> {
        match &*self.0.borrow() {
            Sources::Own(own) => own.last_error(),
            Sources::Copied(gateways) => gateways.as_ref()?.last_error(),
        }
    }
}

/// Gateways whose outages a copy waits out, as long as the request to the node runs.
#[derive(Debug)]
struct DuringRequest<'a> {
    gateways: &'a GatewaySource,
    stored: Arc<dyn StoredBlocks>,
    ended: &'a CancellationToken,
}

#[async_trait]
impl BlockSource for DuringRequest<'_> {
    async fn get(&self, cid: &Cid) -> Result<Bytes, IpfsError> {
        loop {
            let block = self.gateways.get(cid).await;
            if block.is_ok() || self.ended.is_cancelled() || !self.gateways.has_outage() {
                return block;
            }
            sleep(NEXT_TRY_DELAY).await;
            // The node may have found another source.
            if let Some(BlockState::Whole(data)) = self.stored.read(&[*cid]).await?.pop() {
                return Ok(data);
            }
        }
    }
}

/// Selects the error that explains a failure. The node only stalls if the copy finds a full disk.
fn cause(of_request: IpfsError, of_copy: IpfsError) -> IpfsError {
    let is_of_gateway = matches!(of_copy, IpfsError::NotFound(_));
    match of_request {
        IpfsError::Stalled(_) if !is_of_gateway => of_copy,
        error => error,
    }
}

/// Returns a verified block, and whether the node lacks it.
async fn find_block(
    node: &dyn IpfsNode,
    stored: &dyn StoredBlocks,
    source: &dyn BlockSource,
    cid: Cid,
) -> Result<(Block, bool), IpfsError> {
    node.denylist().check_cid(&cid)?;
    if let Some(BlockState::Whole(data)) = stored.read(&[cid]).await?.pop() {
        return Ok((Block { cid, data }, false));
    }
    let data = source.get(&cid).await?;
    verify(&cid, &data)?;
    Ok((Block { cid, data }, true))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use ipfs_cluster_protocol::{api::pin::origin, content::options::ImportOptions, pin::PinMode};
    use ipfs_cluster_runtime::env::real;
    use ipfs_cluster_tests::{
        import_file, random_bytes,
        stubs::http_server::{ScriptedConnect, ScriptedServer, Step, plain},
    };
    use parking_lot::Mutex;

    use super::*;
    use crate::{
        NodePinRequest,
        embedded::{self, EmbeddedConfig, tests::embedded_node},
    };

    /// Source that sends each block once.
    #[derive(Debug)]
    struct Blocks(Mutex<BTreeMap<Cid, Bytes>>);

    #[async_trait]
    impl BlockSource for Blocks {
        async fn get(&self, cid: &Cid) -> Result<Bytes, IpfsError> {
            let block = self.0.lock().remove(cid);
            block.ok_or_else(|| IpfsError::NotFound(cid.to_string()))
        }
    }

    /// Returns the root and the blocks of a file with 40 leaves.
    fn file() -> (Cid, Blocks) {
        let data = random_bytes(40 * 256 * 1024).into();
        let (root, blocks) = import_file(&data, &ImportOptions::default());
        let blocks = blocks.into_iter().map(|block| (block.cid, block.data));
        (root.cid, Blocks(Mutex::new(blocks.collect())))
    }

    #[tokio::test]
    async fn copy_rejects_wrong_block_and_continues_later() {
        let dir = tempfile::tempdir().unwrap();
        let (node, (root, source)) = (embedded_node(dir.path()).await, file());
        let leaf = links(&root, &source.0.lock()[&root]).unwrap()[3];
        let good = source.0.lock().insert(leaf, "wrong".into()).unwrap();
        let part = DagPart::new(root, PinDepth::All);
        let error = copy_dag(&*node, &source, part, |_| {}).await.unwrap_err();
        assert!(error.to_string().contains(&leaf.to_string()), "{error}");
        assert!(!node.has_block(leaf).await.unwrap());

        source.0.lock().insert(leaf, good);
        let mut blocks = 0;
        let copied = copy_dag(&*node, &source, part, |done| blocks = done.blocks);
        copied.await.unwrap();
        assert_eq!(blocks, 41);
        let request = NodePinRequest::new(root, PinMode::Recursive, "");
        assert!(node.pin_local(request).await.unwrap());
    }

    /// Pins a block whose gateway drops more requests than one fetch repeats.
    async fn pin_during_outage(is_copied: bool) {
        let (dir, dropped) = (tempfile::tempdir().unwrap(), Mutex::new(0..3));
        let server = ScriptedServer::new(move |_| match dropped.lock().next() {
            Some(_) => vec![Step::Close],
            None => plain(200, "data"),
        });
        let mut env = real::env();
        env.connect = Arc::new(ScriptedConnect(server));
        let config = EmbeddedConfig {
            pin_timeout: Duration::from_secs(60),
            ..EmbeddedConfig::on_loopback(dir.path())
        };
        let node = embedded::start(config, &env).await.unwrap();
        let options = ImportOptions {
            raw_leaves: true,
            ..ImportOptions::default()
        };
        let root = import_file(&"data".into(), &options).0.cid;
        let (gateways, addresses) = (
            OriginGateways::new(env.connect),
            [origin("http://gw.test").unwrap()],
        );
        let origins = match is_copied {
            true => {
                let copied = gateways.source(&addresses).map(Arc::new);
                Origins(watch::Sender::new(Sources::Copied(copied)))
            }
            false => Origins::new(&*node, &gateways, root, &addresses),
        };
        let pin = NodePinRequest::new(root, PinMode::Recursive, "");
        let request = || node.pin(pin.clone(), Box::new(drop));
        let part = DagPart::new(root, PinDepth::All);
        let pinned = origins.pin(&*node, part, request, drop, |_| false).await;
        assert_eq!(pinned, Ok(()), "is_copied: {is_copied}");
    }

    #[tokio::test]
    async fn running_pin_outlasts_outage_of_its_gateway() {
        tokio::join!(pin_during_outage(false), pin_during_outage(true));
    }

    #[tokio::test]
    async fn copy_that_outlasts_its_request_runs_once_more() {
        let dir = tempfile::tempdir().unwrap();
        let node = embedded_node(dir.path()).await;
        let server = ScriptedServer::new(|_| plain(200, "data"));
        let gateways = OriginGateways::new(Arc::new(ScriptedConnect(server)));
        let options = ImportOptions {
            raw_leaves: true,
            ..ImportOptions::default()
        };
        let root = import_file(&"data".into(), &options).0.cid;
        let copied = gateways.source(&[origin("http://gw.test").unwrap()]);
        let origins = Origins(watch::Sender::new(Sources::Copied(copied.map(Arc::new))));
        let (mut copies, requests) = (0, Mutex::new(0..));
        let request = || match requests.lock().next() {
            Some(2) => ready(Ok(())),
            _ => ready(Err(IpfsError::Stalled(Duration::ZERO))),
        };
        let part = DagPart::new(root, PinDepth::All);
        let pinned = origins.pin(&*node, part, request, |_| copies += 1, |_| false);
        assert_eq!((pinned.await, copies), (Ok(()), 2));
    }

    #[tokio::test]
    async fn copy_ends_at_depth_and_size() {
        let dir = tempfile::tempdir().unwrap();
        let (node, (root, source)) = (embedded_node(dir.path()).await, file());
        let direct = DagPart::new(root, PinDepth::Root);
        copy_dag(&*node, &source, direct, |_| {}).await.unwrap();
        assert_eq!(source.0.lock().len(), 40);
        let limited = DagPart {
            bytes_max: 100_000,
            ..DagPart::new(root, PinDepth::All)
        };
        copy_dag(&*node, &source, limited, |_| {}).await.unwrap();
        assert_eq!(source.0.lock().len(), 40 - CONCURRENT_FETCHES);
    }
}
