//! Protects blocks from garbage collection until a pin holds them: blocks of uploads and of pins in
//! progress.
//!
//! While an upload runs, all of its blocks are protected. An upload that is dropped releases them: it
//! has failed, or the cluster has committed its pin.
//!
//! A completed upload protects its blocks until pins have visited each of them. Two uploads may share
//! blocks, so one pin does not release a part of an upload. Without a pin, the protection ends after
//! one hour, but not before ten minutes without a new block.
//!
//! A client can store loose blocks, for which it has requested no pin. They have the same protection,
//! except from a removal that names them.
//!
//! The exact sets have a limit. [`BlockFilter`]s contain further blocks, so they stay protected
//! until the hour has passed, even if they are pinned and unpinned before.
//!
//! A garbage collection marks the blocks below the pins that are being fetched when it starts. Until
//! its end, all blocks that fetches and uploads use are protected, because the marks may lack them.
//!
//! **Invariant:** a fetch calls [`FetchGuard::protect`] before it checks whether a block exists.
//! [`GcGuard::remove_unless_protected`] checks and removes under the same lock. So a block is
//! either kept, or found missing and fetched.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use ipfs_cluster_protocol::{api::peers::SparedBlocks, content::hash::multihash_key, id::Cid};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{block_filter::BlockFilter, pin_store::PinDepth, recent_blocks::RecentBlocks};

/// Maximum number of blocks without a pin in the exact sets. Each one takes about 80 bytes.
const EXACT_BLOCKS_MAX: usize = 2 * 1024 * 1024;
/// Time for which a block without a pin is protected.
const UNPINNED_BLOCK_TTL: Duration = Duration::from_secs(3600);
/// Idle time after which the node assumes that no upload is active.
const UPLOAD_IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// Hash of a multihash, which identifies a block in memory.
pub(super) type BlockKey = [u8; 16];

/// Returns the key of a multihash, or `None` if the multihash is too short for a stored block.
pub(super) fn block_key(multihash: &[u8]) -> Option<BlockKey> {
    (multihash.len() >= size_of::<BlockKey>()).then(|| multihash_key(multihash))
}

pub(super) fn cid_key(cid: &Cid) -> Option<BlockKey> {
    block_key(&cid.0.hash().to_bytes())
}

/// Protected blocks. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct GcGuard(Arc<Mutex<GcGuardState>>);

#[derive(Debug, Default)]
struct GcGuardState {
    /// Blocks of completed uploads that no pin has visited since.
    awaiting_pin: HashMap<BlockKey, AwaitedPin>,
    /// Completed uploads. Some of them no longer wait for a pin.
    completed: Vec<CompletedUpload>,
    /// Number of blocks in `completed`.
    completed_blocks: usize,
    last_put: Option<Instant>,
    /// Blocks of uploads that did not fit into the exact sets.
    above_limit: RecentBlocks,
    /// Blocks of the completed uploads that waited for a pin at the start of the running garbage
    /// collection.
    waiting_at_gc_start: HashSet<BlockKey>,
    /// Blocks without a pin that the latest garbage collection has kept.
    spared: SparedBlocks,
    /// Pins that are being fetched.
    fetches: BTreeMap<u64, Fetch>,
    uploads: BTreeMap<u64, UploadedBlocks>,
    /// Number of blocks in the exact sets of the uploads.
    uploaded: usize,
    next_id: u64,
    /// Time of the last search for expired blocks.
    expired_at: Option<Instant>,
    /// Blocks that uploads and fetches used since the start of the running garbage collection.
    used_since_gc_start: Option<BlockFilter>,
}

/// Completed uploads that contain a block.
#[derive(Debug, Clone, Copy)]
struct AwaitedPin {
    /// Number of the first upload since the last pin of the block.
    first_upload: u64,
    /// End of the last upload.
    last_end: Instant,
}

/// Upload whose pin may follow.
#[derive(Debug)]
struct CompletedUpload {
    /// Number in the order of completion.
    number: u64,
    end: Instant,
    blocks: Vec<BlockKey>,
    /// Whether the client has requested no pin.
    is_loose: bool,
}

/// Blocks of an active upload.
#[derive(Debug, Default)]
struct UploadedBlocks {
    /// Blocks, and whether a pin has visited them during the upload.
    exact: HashMap<BlockKey, bool>,
    /// Time of the first block that did not fit into the exact sets.
    above_limit_since: Option<Instant>,
}

/// Pin that is being fetched, or blocks that a fetch may still ask for.
#[derive(Debug)]
struct Fetch {
    pin: Option<(Cid, PinDepth)>,
    /// Blocks that the fetch is looking for. The marks of a garbage collection may lack them.
    pending: HashSet<BlockKey>,
    /// Visited blocks that were uploaded and wait for a pin.
    uploaded: HashSet<BlockKey>,
}

impl GcGuardState {
    fn next_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    /// Removes expired blocks at times, so that the sets do not grow without a garbage collection. A
    /// running collection may lack the pins of blocks that expire.
    fn expire_periodically(&mut self, now: Instant) {
        let is_due = self
            .expired_at
            .is_none_or(|last| now - last >= UPLOAD_IDLE_TIMEOUT);
        if is_due && self.used_since_gc_start.is_none() {
            self.expire(now);
        }
    }

    /// Removes blocks whose protection has expired.
    fn expire(&mut self, now: Instant) {
        self.expired_at = Some(now);
        let idle = self
            .last_put
            .is_none_or(|last| now - last >= UPLOAD_IDLE_TIMEOUT);
        let is_recent = |end: Instant| now - end < UNPINNED_BLOCK_TTL || !idle;
        let awaiting = &mut self.awaiting_pin;
        awaiting.retain(|_, awaited| is_recent(awaited.last_end));
        self.completed.retain(|upload| {
            let waits = |key| {
                awaiting
                    .get(key)
                    .is_some_and(|a| a.first_upload <= upload.number)
            };
            is_recent(upload.end) && upload.blocks.iter().any(waits)
        });
        self.completed_blocks = self.completed.iter().map(|u| u.blocks.len()).sum();
        let active = self.uploads.values();
        if let Some(since) = active.filter_map(|upload| upload.above_limit_since).min() {
            self.above_limit.renew(since, now);
        }
        self.above_limit.expire(now, UNPINNED_BLOCK_TTL);
    }

    fn has_capacity(&self) -> bool {
        self.completed_blocks + self.uploaded < EXACT_BLOCKS_MAX
    }

    /// Ends an upload and returns its blocks in the exact sets.
    fn end_upload(&mut self, id: u64, now: Instant) -> HashMap<BlockKey, bool> {
        let blocks = self.uploads.remove(&id).unwrap_or_default();
        self.uploaded -= blocks.exact.len();
        if let Some(since) = blocks.above_limit_since {
            self.above_limit.renew(since, now);
        }
        // The pin of the upload may be newer than the marks.
        if let Some(used) = &mut self.used_since_gc_start {
            blocks.exact.keys().for_each(|key| used.insert(key));
        }
        blocks.exact
    }

    /// Records that a pin holds a block now.
    fn release(&mut self, key: &BlockKey) {
        self.awaiting_pin.remove(key);
        // A pin can complete before its upload ends.
        for upload in self.uploads.values_mut() {
            upload.exact.entry(*key).and_modify(|pinned| *pinned = true);
        }
    }

    fn is_uploading(&self, key: &BlockKey) -> bool {
        self.uploads.values().any(|u| u.exact.contains_key(key))
    }

    fn awaits_pin(&self, key: &BlockKey) -> bool {
        self.awaiting_pin.contains_key(key) || self.is_uploading(key)
    }

    /// Returns whether a block is protected, and counts the block by its reason.
    fn spare(&mut self, key: &BlockKey) -> bool {
        let used = self.used_since_gc_start.as_ref();
        let count = if self.is_uploading(key) {
            &mut self.spared.uploading
        } else if self.waiting_at_gc_start.contains(key) || self.above_limit.contains(key) {
            &mut self.spared.awaiting_pin
        } else if used.is_some_and(|used| used.contains(key)) {
            &mut self.spared.in_use
        } else {
            return false;
        };
        *count += 1;
        true
    }

    /// Protects a block until the end of the running garbage collection.
    fn protect_from_gc(&mut self, key: &BlockKey) {
        if let Some(used) = &mut self.used_since_gc_start {
            used.insert(key);
        }
    }
}

impl GcGuard {
    /// Starts an upload.
    pub(super) fn begin_upload(&self) -> UploadGuard {
        let mut state = self.0.lock();
        let id = state.next_id();
        state.uploads.insert(id, UploadedBlocks::default());
        UploadGuard {
            gc_guard: self.clone(),
            id,
        }
    }

    /// Starts to fetch a pin.
    pub(super) fn begin_fetch(&self, root: Cid, depth: PinDepth) -> FetchGuard {
        self.begin_use(Some((root, depth)))
    }

    /// Protects blocks until the caller has reported them as stored. A fetch that misses one of them
    /// meanwhile relies on that report.
    pub(super) fn keep<'a>(&self, cids: impl IntoIterator<Item = &'a Cid>) -> FetchGuard {
        let guard = self.begin_use(None);
        cids.into_iter().for_each(|cid| guard.protect(cid));
        guard
    }

    /// Returns whether an upload protects a block until a pin visits it.
    pub(super) fn awaits_pin(&self, cid: &Cid) -> bool {
        cid_key(cid).is_some_and(|key| self.0.lock().awaits_pin(&key))
    }

    /// Protects a stored DAG without a walk. Fails during a garbage collection, whose marks may lack the DAG.
    pub(super) fn keep_dag(&self, root: Cid) -> Option<FetchGuard> {
        let guard = self.begin_fetch(root, PinDepth::All);
        let is_collecting = self.0.lock().used_since_gc_start.is_some();
        (!is_collecting).then_some(guard)
    }

    fn begin_use(&self, pin: Option<(Cid, PinDepth)>) -> FetchGuard {
        let mut state = self.0.lock();
        let id = state.next_id();
        let fetch = Fetch {
            pin,
            pending: HashSet::new(),
            uploaded: HashSet::new(),
        };
        state.fetches.insert(id, fetch);
        FetchGuard {
            gc_guard: self.clone(),
            id,
        }
    }

    /// Starts a garbage collection. It must also mark the blocks below the returned pins.
    pub(super) fn begin_gc(&self) -> (GcRun, Vec<(Cid, PinDepth)>) {
        self.begin(|_| true)
    }

    /// Starts a removal of named blocks. Unlike a garbage collection, it may remove loose blocks.
    pub(super) fn begin_removal(&self) -> (GcRun, Vec<(Cid, PinDepth)>) {
        self.begin(|upload| !upload.is_loose)
    }

    fn begin(&self, is_spared: fn(&CompletedUpload) -> bool) -> (GcRun, Vec<(Cid, PinDepth)>) {
        let mut state = self.0.lock();
        state.expire(Instant::now());
        let mut used = BlockFilter::default();
        for key in state.fetches.values().flat_map(|fetch| &fetch.pending) {
            used.insert(key);
        }
        state.used_since_gc_start = Some(used);
        let spared = state.completed.iter().filter(|upload| is_spared(upload));
        let waiting = spared.flat_map(|upload| &upload.blocks);
        state.waiting_at_gc_start = waiting.copied().collect();
        state.spared = SparedBlocks::default();
        let fetches = state.fetches.values().filter_map(|fetch| fetch.pin);
        (GcRun(self.clone()), fetches.collect())
    }

    /// Calls `remove` unless the block is protected. No fetch can protect the block meanwhile.
    pub(super) fn remove_unless_protected<T>(
        &self,
        key: &BlockKey,
        remove: impl FnOnce() -> T,
    ) -> Option<T> {
        let mut state = self.0.lock();
        // A queued job can outlive its canceled run, and only a run protects the blocks of fetches.
        let is_running = state.used_since_gc_start.is_some();
        (is_running && !state.spare(key)).then(remove)
    }

    /// Returns the blocks without a pin that the latest garbage collection has kept.
    pub(super) fn spared(&self) -> SparedBlocks {
        self.0.lock().spared
    }
}

/// Protection of the blocks of an upload. Dropping the value without [`UploadGuard::complete`]
/// releases the blocks.
#[derive(Debug)]
pub(super) struct UploadGuard {
    gc_guard: GcGuard,
    id: u64,
}

impl UploadGuard {
    /// Protects blocks that the caller is about to store.
    pub(super) fn protect<'a>(&self, cids: impl Iterator<Item = &'a Cid>) {
        let now = Instant::now();
        let mut guard = self.gc_guard.0.lock();
        let state = &mut *guard;
        state.last_put = Some(now);
        state.expire_periodically(now);
        for key in cids.filter_map(cid_key) {
            state.protect_from_gc(&key);
            let has_capacity = state.has_capacity();
            let Some(upload) = state.uploads.get_mut(&self.id) else {
                return;
            };
            if !has_capacity {
                upload.above_limit_since.get_or_insert(now);
                state.above_limit.insert(&key, now);
            } else if upload.exact.insert(key, false).is_none() {
                state.uploaded += 1;
            }
        }
    }

    /// Ends a complete upload. Its blocks wait for their pin.
    pub(super) fn complete(self) {
        self.end(false);
    }

    /// Ends a complete upload for which the client has requested no pin.
    pub(super) fn complete_loose(self) {
        self.end(true);
    }

    fn end(self, is_loose: bool) {
        let now = Instant::now();
        let mut state = self.gc_guard.0.lock();
        let blocks = state.end_upload(self.id, now);
        let number = state.next_id();
        for (key, _) in blocks.iter().filter(|(_, is_pinned)| !**is_pinned) {
            let awaited = state.awaiting_pin.entry(*key).or_insert(AwaitedPin {
                first_upload: number,
                last_end: now,
            });
            awaited.last_end = now;
        }
        state.completed_blocks += blocks.len();
        state.completed.push(CompletedUpload {
            number,
            end: now,
            blocks: blocks.into_keys().collect(),
            is_loose,
        });
    }
}

impl Drop for UploadGuard {
    fn drop(&mut self) {
        self.gc_guard.0.lock().end_upload(self.id, Instant::now());
    }
}

/// Protection of the blocks of a pin that is being fetched.
///
/// Blocks that were stored before the fetch stay protected if the value is dropped without
/// [`FetchGuard::complete`].
#[derive(Debug)]
pub(super) struct FetchGuard {
    gc_guard: GcGuard,
    id: u64,
}

impl FetchGuard {
    /// Protects a block. The caller must do this before it checks whether the block exists.
    pub(super) fn protect(&self, cid: &Cid) {
        let Some(key) = cid_key(cid) else { return };
        let mut state = self.gc_guard.0.lock();
        state.protect_from_gc(&key);
        if let Some(fetch) = state.fetches.get_mut(&self.id) {
            fetch.pending.insert(key);
        }
    }

    /// Reports that the store contains a protected block.
    pub(super) fn visited(&self, cid: &Cid) {
        let Some(key) = cid_key(cid) else { return };
        let mut state = self.gc_guard.0.lock();
        let was_uploaded = state.awaits_pin(&key);
        if let Some(fetch) = state.fetches.get_mut(&self.id) {
            fetch.pending.remove(&key);
            if was_uploaded {
                fetch.uploaded.insert(key);
            }
        }
    }

    /// Releases the blocks, because the pin exists now.
    pub(super) fn complete(self) {
        let now = Instant::now();
        let mut state = self.gc_guard.0.lock();
        let Some(fetch) = state.fetches.remove(&self.id) else {
            return;
        };
        state.expire_periodically(now);
        for key in fetch.uploaded {
            state.release(&key);
        }
    }
}

impl Drop for FetchGuard {
    fn drop(&mut self) {
        self.gc_guard.0.lock().fetches.remove(&self.id);
    }
}

/// Running garbage collection.
#[derive(Debug)]
pub(super) struct GcRun(GcGuard);

impl Drop for GcRun {
    fn drop(&mut self) {
        let mut state = self.0.0.lock();
        state.used_since_gc_start = None;
        state.waiting_at_gc_start = HashSet::new();
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_tests::stubs::cid;
    use tokio::time::advance;

    use super::*;

    fn put(gc_guard: &GcGuard, blocks: &[u32]) {
        let upload = gc_guard.begin_upload();
        let cids: Vec<Cid> = blocks.iter().map(|n| cid(*n)).collect();
        upload.protect(cids.iter());
        upload.complete();
    }

    /// Returns whether a new garbage collection would keep an unmarked block.
    fn kept(gc_guard: &GcGuard, n: u32) -> bool {
        let _run = gc_guard.begin_gc();
        gc_guard
            .remove_unless_protected(&cid_key(&cid(n)).unwrap(), || ())
            .is_none()
    }

    #[test]
    fn job_of_canceled_run_removes_nothing() {
        let (gc_guard, key) = (GcGuard::default(), cid_key(&cid(1)).unwrap());
        drop(gc_guard.begin_removal());
        assert_eq!(gc_guard.remove_unless_protected(&key, || ()), None);
    }

    #[test]
    fn block_is_kept_until_its_write_is_reported() {
        let gc_guard = GcGuard::default();
        let write = gc_guard.keep([&cid(1)]);
        assert!(kept(&gc_guard, 1));
        drop(write);
        assert!(!kept(&gc_guard, 1));
    }

    fn pinned(gc_guard: &GcGuard, blocks: &[u32]) {
        let fetch = gc_guard.begin_fetch(cid(blocks[0]), PinDepth::All);
        for n in blocks {
            fetch.protect(&cid(*n));
            fetch.visited(&cid(*n));
        }
        fetch.complete();
    }

    #[tokio::test(start_paused = true)]
    async fn put_blocks_are_protected_until_pinned() {
        let gc_guard = GcGuard::default();
        assert!(!kept(&gc_guard, 1));
        put(&gc_guard, &[1, 2, 1]);
        let fetch = gc_guard.begin_fetch(cid(1), PinDepth::All);
        fetch.protect(&cid(1));
        fetch.visited(&cid(1));
        fetch.protect(&cid(3));
        assert!(kept(&gc_guard, 1) && kept(&gc_guard, 2) && kept(&gc_guard, 3));
        fetch.complete();
        // Block 2 still waits for its pin, and its upload may share block 1.
        assert!(kept(&gc_guard, 1) && kept(&gc_guard, 2) && !kept(&gc_guard, 3));
        pinned(&gc_guard, &[2]);
        assert!(!kept(&gc_guard, 1) && !kept(&gc_guard, 2));
    }

    #[tokio::test(start_paused = true)]
    async fn unpinned_upload_protects_only_its_blocks() {
        let gc_guard = GcGuard::default();
        put(&gc_guard, &[1, 2]);
        put(&gc_guard, &[2, 3]);
        pinned(&gc_guard, &[2, 3]);
        // A later upload of a block does not protect the earlier upload again.
        put(&gc_guard, &[4, 5]);
        pinned(&gc_guard, &[4, 5]);
        put(&gc_guard, &[5]);
        assert!(!kept(&gc_guard, 3) && !kept(&gc_guard, 4));
        assert!(kept(&gc_guard, 1) && kept(&gc_guard, 2) && kept(&gc_guard, 5));
        assert_eq!(gc_guard.spared().awaiting_pin, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn upload_released_during_gc_keeps_its_blocks() {
        let gc_guard = GcGuard::default();
        let upload = gc_guard.begin_upload();
        upload.protect([cid(1)].iter());
        let run = gc_guard.begin_gc();
        drop(upload);
        let key = cid_key(&cid(1)).unwrap();
        assert_eq!(gc_guard.remove_unless_protected(&key, || ()), None);
        assert_eq!(gc_guard.spared().in_use, 1);
        drop(run);
        assert!(!kept(&gc_guard, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn abandoned_add_expires_after_ttl() {
        let gc_guard = GcGuard::default();
        put(&gc_guard, &[1, 2]);
        pinned(&gc_guard, &[1]);
        advance(UNPINNED_BLOCK_TTL - UPLOAD_IDLE_TIMEOUT).await;
        assert!(kept(&gc_guard, 1) && kept(&gc_guard, 2));
        advance(UPLOAD_IDLE_TIMEOUT).await;
        assert!(!kept(&gc_guard, 1) && !kept(&gc_guard, 2));
    }

    #[tokio::test(start_paused = true)]
    async fn failed_upload_releases_its_blocks_immediately() {
        let gc_guard = GcGuard::default();
        let (whole, broken) = (gc_guard.begin_upload(), gc_guard.begin_upload());
        whole.protect([cid(1), cid(2)].iter());
        broken.protect([cid(2), cid(3)].iter());
        assert!(kept(&gc_guard, 1) && kept(&gc_guard, 2) && kept(&gc_guard, 3));
        drop(broken);
        assert!(kept(&gc_guard, 1) && kept(&gc_guard, 2) && !kept(&gc_guard, 3));
        whole.complete();
        assert!(kept(&gc_guard, 1) && kept(&gc_guard, 2));
        pinned(&gc_guard, &[1, 2]);
        assert!(!kept(&gc_guard, 1) && !kept(&gc_guard, 2));
    }

    #[tokio::test(start_paused = true)]
    async fn blocks_pinned_during_upload_released_at_its_end() {
        let gc_guard = GcGuard::default();
        let (upload, _other) = (gc_guard.begin_upload(), gc_guard.begin_upload());
        upload.protect([cid(1), cid(2)].iter());
        pinned(&gc_guard, &[1, 2]);
        assert!(kept(&gc_guard, 1));
        assert_eq!(gc_guard.spared().uploading, 1);
        upload.complete();
        assert!(!kept(&gc_guard, 1) && !kept(&gc_guard, 2));
    }

    #[tokio::test(start_paused = true)]
    async fn long_add_keeps_its_first_blocks() {
        let gc_guard = GcGuard::default();
        put(&gc_guard, &[1]);
        for _ in 0..20 {
            advance(UPLOAD_IDLE_TIMEOUT / 2).await;
            put(&gc_guard, &[2]);
        }
        assert!(kept(&gc_guard, 1));
        advance(UPLOAD_IDLE_TIMEOUT).await;
        assert!(!kept(&gc_guard, 1) && kept(&gc_guard, 2));
    }

    #[tokio::test(start_paused = true)]
    async fn blocks_of_fetches_are_marked_or_kept_during_gc() {
        let gc_guard = GcGuard::default();
        let is_kept = |n| {
            let key = cid_key(&cid(n)).unwrap();
            gc_guard.remove_unless_protected(&key, || ()).is_none()
        };
        let fetch = gc_guard.begin_fetch(cid(1), PinDepth::All);
        fetch.protect(&cid(1));
        fetch.visited(&cid(1));
        fetch.protect(&cid(2));
        let (run, to_mark) = gc_guard.begin_gc();
        assert_eq!(to_mark, [(cid(1), PinDepth::All)]);
        fetch.visited(&cid(2));
        fetch.protect(&cid(3));
        fetch.visited(&cid(3));
        fetch.complete();
        assert!(is_kept(2) && is_kept(3) && !is_kept(4));
        drop(run);
        assert!(!kept(&gc_guard, 2) && !kept(&gc_guard, 3));
    }

    #[tokio::test(start_paused = true)]
    async fn blocks_above_limit_stay_protected_for_an_hour() {
        let gc_guard = GcGuard::default();
        gc_guard.0.lock().uploaded = EXACT_BLOCKS_MAX;
        let upload = gc_guard.begin_upload();
        upload.protect([cid(1)].iter());
        advance(3 * UNPINNED_BLOCK_TTL).await;
        assert!(kept(&gc_guard, 1), "the upload is active");
        upload.protect([cid(2)].iter());
        upload.complete();
        advance(UNPINNED_BLOCK_TTL / 2).await;
        assert!(kept(&gc_guard, 1) && kept(&gc_guard, 2) && !kept(&gc_guard, 3));
        advance(UNPINNED_BLOCK_TTL / 2).await;
        assert!(!kept(&gc_guard, 1) && !kept(&gc_guard, 2));
    }
}
