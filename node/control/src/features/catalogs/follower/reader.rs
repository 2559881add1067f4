//! Finds the newest record of the catalog, and stores the blocks that it signs.
//!
//! **Invariant:** gateways are untrusted. They can delay a catalog, but neither change nor reverse it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_ipfs::{
    BlockSource, connect_origins,
    embedded::{GatewaySource, is_http_address},
    ipns,
};
use ipfs_cluster_protocol::{
    api::time::Time,
    content::{
        DAG_CBOR, RAW,
        catalog::{BlockId, CatalogError, Root, decode_group, decode_page, too_many_pins},
    },
    id::Cid,
    limits::CATALOG_PINS_MAX,
    name::NameRecord,
    site::target_root,
    time::Timestamp,
};
use ipfs_cluster_runtime::env::wall_clock;
use rand::seq::SliceRandom;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use super::{
    FollowError, Shared,
    store::{BLOCK, KEY, RECORD, block_key},
};

/// Mean interval between two requests for the record.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// Pause after the first failure. Each further one doubles it, up to [`POLL_INTERVAL`].
const RETRY_MIN: Duration = Duration::from_secs(2);
/// Interval between two searches in the DHT, once the follower has a catalog.
const SEARCH_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// Time for which the IPFS node searches for a block, with and without gateways.
const SEARCH_TIMEOUTS: [Duration; 2] = [Duration::from_secs(5), Duration::from_secs(60)];
/// Number of pages that are fetched concurrently.
const CONCURRENT_PAGES: usize = 8;
/// Maximum size of all pages in bytes. A million entries with the longest CIDs and names need 420 MB.
const PAGES_BYTES_MAX: u64 = 512 * 1024 * 1024;
/// Number of the listed addresses to which the IPFS node connects.
const CONNECTED_NODES: usize = 2;

/// Complete catalog.
#[derive(Debug)]
pub(super) struct Version {
    pub(super) cid: Cid,
    pub(super) root: Root,
    /// Pages, the oldest first.
    pub(super) pages: Vec<BlockId>,
}

/// Block in the database.
#[derive(Debug, Clone, Copy)]
struct Stored {
    bytes: u32,
    /// Number of entries, or 0 if the block is not a page.
    entries: u32,
}

impl Stored {
    fn new(data: &[u8], entries: usize) -> Self {
        let count = |number| u32::try_from(number).unwrap_or(u32::MAX);
        Self {
            bytes: count(data.len()),
            entries: count(entries),
        }
    }
}

/// Failure of an update.
enum Failure {
    NoCatalog,
    Other(FollowError),
}

impl From<FollowError> for Failure {
    fn from(error: FollowError) -> Self {
        Self::Other(error)
    }
}

impl From<CatalogError> for Failure {
    fn from(error: CatalogError) -> Self {
        match error {
            CatalogError::NoCatalog => Self::NoCatalog,
            other => Self::Other(FollowError::failed(other)),
        }
    }
}

/// Places from which missing blocks come.
enum Sources {
    /// Only the database.
    None,
    /// The gateways, and then the IPFS node.
    Network(Option<GatewaySource>),
}

/// Reader of the catalog.
pub(super) struct Reader<'a> {
    shared: &'a Shared,
    /// Newest verified record. Its blocks may still be missing.
    newest: Option<NameRecord>,
    /// Record in the database.
    saved: Vec<u8>,
    stored: BTreeMap<BlockId, Stored>,
    /// Blocks of the complete catalog.
    in_use: BTreeSet<BlockId>,
    searched_at: Option<Instant>,
    /// Result of the last search in the DHT.
    found: Option<Vec<u8>>,
    connections: JoinSet<()>,
}

fn outdated(record: &NameRecord) -> String {
    let date = Time::from(record.valid_until).whole_seconds();
    format!("catalog is outdated: its record expired on {date}")
}

impl<'a> Reader<'a> {
    /// Reads the stored catalog.
    pub(super) async fn open(shared: &'a Shared) -> Result<Self, FollowError> {
        let mut stored = BTreeMap::new();
        let scan = shared.store.scan(BLOCK, |_, data| {
            let entries = decode_page(data).map_or(0, |entries| entries.len());
            stored.insert(BlockId::of(data), Stored::new(data, entries));
            Ok(())
        });
        scan.await?;
        let saved = shared.store.get(RECORD.to_vec()).await?.unwrap_or_default();
        let newest = ipns::verify(&shared.config.address.key, saved.clone(), wall_clock()).ok();
        let mut reader = Self {
            shared,
            newest: newest.clone(),
            saved,
            stored,
            in_use: BTreeSet::new(),
            searched_at: None,
            found: None,
            connections: JoinSet::new(),
        };
        if let Some(record) = newest
            && let Err(Failure::Other(error @ FollowError::Damaged(_))) =
                reader.switch_to(&record, false).await
        {
            return Err(error);
        }
        Ok(reader)
    }

    /// Keeps the catalog current.
    pub(super) async fn run(shared: &'a Shared) -> FollowError {
        let (mut reader, mut retry) = match Self::open(shared).await {
            Ok(reader) => (reader, RETRY_MIN),
            Err(error) => return error,
        };
        loop {
            let error = match reader.update().await {
                Ok(()) => None,
                Err(Failure::Other(error @ FollowError::Damaged(_))) => return error,
                Err(Failure::Other(error)) => Some(error.to_string()),
                Err(Failure::NoCatalog) => {
                    let text = format!(
                        "cannot follow {}: {}; ask the operator for the output of \"catalog ls\"",
                        shared.config.address,
                        CatalogError::NoCatalog
                    );
                    if reader.saved.is_empty() {
                        return FollowError::Failed(text);
                    }
                    Some(text)
                }
            };
            let pause = if error.is_some() {
                retry
            } else {
                POLL_INTERVAL
            };
            retry = if error.is_some() {
                POLL_INTERVAL.min(2 * retry)
            } else {
                RETRY_MIN
            };
            if error.is_some() {
                shared.confirmed.send_replace(None);
            }
            shared.report(|status| (status.catalog_error, status.pages_left) = (error, 0));
            sleep(pause.mul_f64(rand::random_range(0.8..1.2))).await;
        }
    }

    async fn update(&mut self) -> Result<(), Failure> {
        let version = self.shared.version();
        let root = version.as_ref().map(|version| &version.root);
        if let Some(root) = root {
            self.connect(root).await;
        }
        let record = self.find_record(root).await.map_err(FollowError::Failed)?;
        self.newest = Some(record.clone());
        let target = target_root(&record.target);
        if version.is_none_or(|version| Some(version.cid) != target) || record.bytes != self.saved {
            self.shared.confirmed.send_replace(None);
            self.switch_to(&record, true).await?;
        }
        self.shared.confirmed.send_replace(target);
        Ok(())
    }

    /// Connects the IPFS node to some nodes of the cluster, unless it is connected to one.
    async fn connect(&mut self, root: &Root) {
        let ipfs = &self.shared.ipfs;
        let mut addresses = root.addresses.clone();
        addresses.retain(|address| !is_http_address(address));
        let peers = ipfs.swarm_peers().await.unwrap_or_default();
        let is_connected = |address: &String| peers.iter().any(|p| address.ends_with(p.as_str()));
        // The embedded node of a peer limits its connections, so idle followers leave them to others.
        let counts = self.shared.status.borrow().pins;
        let is_needed = counts.queued + counts.failed > 0 || root.gateways.is_empty();
        if !is_needed || addresses.iter().any(is_connected) {
            return;
        }
        if !self.shared.config.embedded.address_filters.is_empty() {
            let admitted = timeout(POLL_INTERVAL / 6, ipfs.admit_origins(addresses)).await;
            addresses = admitted.unwrap_or_default();
        }
        addresses.shuffle(&mut rand::rng());
        let node = |address: &String| address.rsplit('/').next().map(str::to_owned);
        let nodes = Vec::from_iter(addresses.iter().take(CONNECTED_NODES).map(node));
        addresses.retain(|address| nodes.contains(&node(address)));
        self.connections = connect_origins(ipfs, &addresses);
    }

    /// Returns a record unless it is forged, expired, or older than the newest one.
    fn check(&self, source: &str, bytes: Vec<u8>) -> Result<NameRecord, String> {
        let record = ipns::verify(&self.shared.config.address.key, bytes, wall_clock());
        let record = record.map_err(|e| {
            format!("{source}: the key in the address has not signed the record: {e}")
        })?;
        match &self.newest {
            Some(newest) if newest.bytes != record.bytes && !record.replaces(newest) => Err(
                format!("{source}: the record is older than the one that this follower has"),
            ),
            _ if record.valid_until <= wall_clock() => Err(outdated(&record)),
            _ => Ok(record),
        }
    }

    async fn find_record(&mut self, root: Option<&Root>) -> Result<NameRecord, String> {
        let (shared, key) = (self.shared, &self.shared.config.address.key);
        let (mut origins, mut errors) = (shared.gateway_origins(root), Vec::new());
        origins.shuffle(&mut rand::rng());
        for origin in &origins {
            let found = shared.gateways.name_record(origin, key).await;
            match found.and_then(|(url, bytes)| self.check(&format!("gateway {url}"), bytes)) {
                Ok(record) => {
                    shared.preferred.lock().clone_from(origin);
                    return Ok(record);
                }
                Err(error) => errors.push(error),
            }
        }
        errors.sort();
        errors.dedup();
        let mut error = errors.join("; ");
        if self.newest.is_none() && !error.is_empty() {
            error += "; compare the address with the operator's \"catalog ls\"";
        }
        if let Some(newest) = self
            .newest
            .as_ref()
            .filter(|r| r.valid_until <= wall_clock())
        {
            error = outdated(newest);
        }
        let is_only_way = origins.is_empty();
        // A node that has just started may not know the DHT yet.
        let is_urgent = self.newest.is_none() || is_only_way && self.found.is_none();
        let interval = if is_urgent {
            POLL_INTERVAL
        } else {
            SEARCH_INTERVAL
        };
        if self.searched_at.is_none_or(|at| at.elapsed() >= interval) {
            if !error.is_empty() {
                shared.confirmed.send_replace(None);
                shared.report(|status| status.catalog_error = Some(error.clone()));
            }
            self.searched_at = Some(Instant::now());
            let found = timeout(SEARCH_TIMEOUTS[1], shared.ipfs.name_records(key)).await;
            let found = ipns::newest(key, found.unwrap_or_default(), wall_clock());
            self.found = found.map(|record| record.bytes);
        }
        // The DHT keeps a record for days, so a known one does not outweigh the failure of all gateways.
        let found = self
            .found
            .clone()
            .filter(|bytes| is_only_way || *bytes != self.saved);
        let found = found.and_then(|bytes| self.check("DHT", bytes).ok());
        found.ok_or_else(|| match error.is_empty() {
            true => {
                "the DHT has no current record of the catalog; use an address with a gateway".into()
            }
            false => error,
        })
    }

    /// Returns a block that matches its CID.
    async fn fetch(&self, cid: Cid, sources: &Sources) -> Result<Bytes, FollowError> {
        let Sources::Network(gateways) = sources else {
            return Err(FollowError::Failed(format!("block {cid} is missing")));
        };
        let mut error = format!("no IPFS node has sent block {cid}");
        if let Some(gateways) = gateways {
            match gateways.get(&cid).await {
                Ok(data) => return Ok(data),
                Err(cause) => error = cause.to_string(),
            }
        }
        let (node, limit) = (
            self.shared.ipfs.block_source(),
            SEARCH_TIMEOUTS[usize::from(gateways.is_none())],
        );
        match timeout(limit, node.get(&cid)).await {
            Ok(Ok(data)) if BlockId::of(&data).cid(cid.0.codec()) == cid => Ok(data),
            _ => Err(FollowError::Failed(format!(
                "failed to read the catalog: {error}"
            ))),
        }
    }

    /// Reads the root or a group, and stores it if it is valid.
    async fn node<T>(
        &mut self,
        id: BlockId,
        sources: &Sources,
        decode: fn(&[u8]) -> Result<T, CatalogError>,
    ) -> Result<T, Failure> {
        let store = &self.shared.store;
        if let Some(data) = store.get(block_key(&id)).await? {
            return Ok(decode(&data)?);
        }
        let data = self.fetch(id.cid(DAG_CBOR), sources).await?;
        let node = decode(&data)?;
        store
            .write(vec![(block_key(&id), Some(data.to_vec()))])
            .await?;
        self.stored.insert(id, Stored::new(&data, 0));
        Ok(node)
    }

    /// Stores the missing pages. Those before an error stay for the next attempt.
    async fn fetch_pages(&mut self, pages: &[BlockId], sources: &Sources) -> Result<(), Failure> {
        let (mut entries, mut bytes, mut missing) = (0, 0, Vec::new());
        let mut count = |page: Stored| {
            (entries, bytes) = (
                entries + u64::from(page.entries),
                bytes + u64::from(page.bytes),
            );
            match (entries > CATALOG_PINS_MAX, bytes > PAGES_BYTES_MAX) {
                (false, false) => Ok(()),
                (true, _) => Err(too_many_pins()),
                (_, true) => Err(CatalogError::Invalid("the pages exceed 512 MiB".to_owned())),
            }
        };
        for id in pages {
            match self.stored.get(id).filter(|page| page.entries > 0) {
                Some(page) => count(*page)?,
                None => missing.push(*id),
            }
        }
        let (this, mut left, mut new) = (&*self, missing.len() as u64, Vec::new());
        let fetches = stream::iter(missing).map(|id| this.fetch_page(id, sources));
        let fetched = fetches
            .buffer_unordered(CONCURRENT_PAGES)
            .try_for_each(|(id, page)| {
                new.push((id, page));
                left -= 1;
                this.shared.report(|status| status.pages_left = left);
                std::future::ready(count(page).map_err(Failure::from))
            });
        let result = fetched.await;
        self.stored.extend(new);
        result
    }

    async fn fetch_page(
        &self,
        id: BlockId,
        sources: &Sources,
    ) -> Result<(BlockId, Stored), Failure> {
        let data = self.fetch(id.cid(RAW), sources).await?;
        let page = Stored::new(&data, decode_page(&data)?.len());
        self.shared
            .store
            .write(vec![(block_key(&id), Some(data.to_vec()))])
            .await?;
        Ok((id, page))
    }

    /// Removes the blocks that belong neither to the complete catalog nor to the next one.
    async fn remove_unused(&mut self, next: &BTreeSet<BlockId>) -> Result<(), FollowError> {
        let is_used = |id: &BlockId| self.in_use.contains(id) || next.contains(id);
        let removed = self.stored.extract_if(.., |id, _| !is_used(id));
        let changes = removed.map(|(id, _)| (block_key(&id), None)).collect();
        self.shared.store.write(changes).await
    }

    /// Makes the catalog of a record the current one, after all of its blocks are stored.
    async fn switch_to(&mut self, record: &NameRecord, may_fetch: bool) -> Result<(), Failure> {
        let shared = self.shared;
        let sources = |root: Option<&Root>| match may_fetch {
            true => Sources::Network(shared.gateways.source(&shared.gateway_origins(root))),
            false => Sources::None,
        };
        let cid = target_root(&record.target).filter(|cid| record.target == format!("/ipfs/{cid}"));
        let id = cid.and_then(|cid| BlockId::in_cid(&cid, DAG_CBOR));
        let (cid, id) = cid.zip(id).ok_or(Failure::NoCatalog)?;
        let known = sources(shared.version().as_ref().map(|version| &version.root));
        let root = self.node(id, &known, Root::decode).await?;
        let (sources, mut pages) = (sources(Some(&root)), Vec::new());
        if may_fetch && root.gateways.is_empty() {
            self.connect(&root).await;
        }
        for group in &root.groups {
            pages.extend(self.node(*group, &sources, decode_group).await?);
        }
        let blocks = BTreeSet::from_iter(pages.iter().chain(&root.groups).copied().chain([id]));
        if may_fetch {
            self.remove_unused(&blocks).await?;
        }
        self.fetch_pages(&pages, &sources).await?;
        if record.bytes != self.saved {
            let key = shared.config.address.key.as_bytes().to_vec();
            let rows = vec![
                (KEY.to_vec(), Some(key)),
                (RECORD.to_vec(), Some(record.bytes.clone())),
            ];
            shared.store.write(rows).await?;
            self.saved.clone_from(&record.bytes);
        }
        shared.report(|status| {
            (status.title, status.listed_pins) = (root.title.clone(), root.totals.pins);
            status.listed_bytes = root.totals.bytes;
            status.published_at = Some(Timestamp(record.sequence).min(wall_clock()));
        });
        if shared.version().is_none_or(|current| current.cid != cid) {
            shared
                .version
                .send_replace(Some(Arc::new(Version { cid, root, pages })));
        }
        self.in_use = blocks;
        if may_fetch {
            self.remove_unused(&BTreeSet::new()).await?;
        }
        Ok(())
    }
}
