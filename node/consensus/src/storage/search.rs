//! Search index of the state file, for parts of names and for the newest pin requests.
//!
//! The index has its own tables in the state file, which no other peer receives. It can always be
//! built again. A flush updates the entries of changed pins in the same transaction, so the index
//! fits the state after a crash too. New pins are added later, many at a time. Until then, `next` in
//! [`IndexInfo`] is lower than their numbers.

use std::{
    collections::BTreeSet,
    ops::{
        Bound::{Excluded, Unbounded},
        RangeInclusive,
    },
    path::Path,
    sync::Arc,
    time::Duration,
};

use ipfs_cluster_protocol::{
    id::PinSeq,
    limits::LIST_PAGE_PINS_MAX,
    state::{
        ROW_FORMAT,
        search::{RequestTime, SearchEntry, SearchIndex, Term, search_entries, search_entry},
        tx::{StoreError, Table},
    },
};
use ipfs_cluster_runtime::database::{check_checksum, with_checksum};
use redb::{Database, Durability, ReadableTable, TableDefinition, WriteTransaction};
use roaring::RoaringBitmap;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use super::{
    database::open_table,
    error::{ReadError, catch_redb_panic, damaged, redb_error},
    flush::{FlushMode, flush_now},
    overlay::{FileSnapshot, Layer, Overlay, StateView},
    state_store::{StateStore, StoreState},
    tables::{FILE_INFO_TABLE, LogPos, Position, RawTable, decode_segment, encode_segment},
};

/// Segment and term → bitmap of the pins.
pub(super) const TERMS_TABLE: RawTable = TableDefinition::new("search-terms");
/// [`RequestTime`] → empty value.
pub(super) const REQUESTS_TABLE: RawTable = TableDefinition::new("search-requests");
/// Key of the encoded [`IndexInfo`] in [`FILE_INFO_TABLE`].
const INFO_KEY: &[u8] = b"search";
/// Maximum encoded size of [`IndexInfo`] in bytes.
const INFO_BYTES_MAX: usize = 1024;
/// Version of the entries, which also depend on the lowercase forms of Unicode.
const VERSION: (u8, (u8, u8, u8)) = (1, char::UNICODE_VERSION);
/// Time in which new pins collect before the index receives them.
const COLLECTION_TIME: Duration = Duration::from_secs(10);
/// Number of changed pins that ends this time, because the next search would have to add them all.
const COLLECTED_PINS_MAX: usize = 2 * 1024;
/// Maximum number of pins that one transaction adds. It delays a flush.
const STEP_PINS_MAX: usize = 16 * 1024;
/// Number of collected edits from which on they are written.
const EDITS_MAX: usize = 1024 * 1024;

/// State of the index in a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct IndexInfo {
    version: (u8, (u8, u8, u8)),
    /// Position of the state. It differs after a version without an index has changed the file.
    log: Option<LogPos>,
    /// The index contains the pins with lower numbers.
    next: PinSeq,
    /// Whether the index has contained all pins at some time, so that it lacks only the newest ones.
    is_built: bool,
}

/// Result of adding pins to the index.
struct AddedPins {
    is_built: bool,
    /// Whether the index still lacks pins of the file.
    has_more: bool,
}

/// Pin that gets or loses a term.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct TermEdit {
    segment: u64,
    term: Term,
    offset: u32,
    is_added: bool,
}

/// Collected changes of the index.
#[derive(Default)]
struct Edits {
    terms: Vec<TermEdit>,
    /// Requests, and whether they are added.
    requests: Vec<(RequestTime, bool)>,
}

impl Edits {
    /// Replaces the entry of a pin.
    fn replace(&mut self, seq: PinSeq, old: &SearchEntry, new: &SearchEntry) {
        let (segment, offset) = seq.segment_and_offset();
        for (entry, other, is_added) in [(old, new, false), (new, old, true)] {
            let terms = entry.terms.iter();
            let terms = terms.filter(|term| other.terms.binary_search(term).is_err());
            self.terms.extend(terms.map(|term| TermEdit {
                segment,
                term: *term,
                offset,
                is_added,
            }));
            let requests = entry.requests.iter();
            let requests = requests.filter(|request| !other.requests.contains(request));
            self.requests
                .extend(requests.map(|request| (*request, is_added)));
        }
    }

    fn is_full(&self) -> bool {
        self.terms.len() >= EDITS_MAX
    }

    /// Writes the changes in the order of the keys, and forgets them.
    fn write(&mut self, txn: &WriteTransaction, path: &Path) -> Result<(), StoreError> {
        self.terms.sort_unstable();
        let mut terms = txn.open_table(TERMS_TABLE).map_err(redb_error(path))?;
        let same_row = |a: &TermEdit, b: &TermEdit| (a.segment, a.term) == (b.segment, b.term);
        for edits in self.terms.chunk_by(same_row) {
            let key = term_key(edits[0].segment, edits[0].term);
            let stored = terms.get(key.as_slice()).map_err(redb_error(path))?;
            let mut pins = match &stored {
                Some(row) => decode_pins(&key, row.value(), path)?,
                None => RoaringBitmap::new(),
            };
            drop(stored);
            for edit in edits {
                match edit.is_added {
                    true => pins.insert(edit.offset),
                    false => pins.remove(edit.offset),
                };
            }
            match pins.is_empty() {
                true => terms.remove(key.as_slice()),
                false => {
                    let row = with_checksum(&key, &encode_segment(&pins));
                    terms.insert(key.as_slice(), row.as_slice())
                }
            }
            .map_err(redb_error(path))?;
        }
        self.requests.sort_unstable();
        let mut requests = txn.open_table(REQUESTS_TABLE).map_err(redb_error(path))?;
        for (request, is_added) in &self.requests {
            let key = request.to_key();
            match is_added {
                true => requests.insert(key.as_slice(), with_checksum(&key, &[]).as_slice()),
                false => requests.remove(key.as_slice()),
            }
            .map_err(redb_error(path))?;
        }
        *self = Self::default();
        Ok(())
    }
}

fn term_key(segment: u64, term: Term) -> [u8; 12] {
    let mut key = [0; 12];
    key[..8].copy_from_slice(&segment.to_be_bytes());
    key[8..].copy_from_slice(&term.0.to_be_bytes());
    key
}

fn decode_pins(key: &[u8], row: &[u8], path: &Path) -> Result<RoaringBitmap, StoreError> {
    let value = check_checksum(key, row);
    let value = value.ok_or_else(|| damaged(path, "invalid checksum in the search index"))?;
    decode_segment(value).map_err(|e| damaged(path, e))
}

/// Stores the state of the index. `None` discards the index.
fn write_info(
    txn: &WriteTransaction,
    info: Option<&IndexInfo>,
    path: &Path,
) -> Result<(), StoreError> {
    let mut table = txn.open_table(FILE_INFO_TABLE).map_err(redb_error(path))?;
    match info {
        Some(info) => {
            let row = with_checksum(INFO_KEY, &ROW_FORMAT.encode(info));
            table.insert(INFO_KEY, row.as_slice())
        }
        None => table.remove(INFO_KEY),
    }
    .map_err(redb_error(path))?;
    Ok(())
}

/// Updates the index in the transaction that writes a layer. Discards an index that cannot be
/// updated, because a peer works without it.
pub(super) fn update_changed_pins(
    txn: &WriteTransaction,
    database: &Arc<Database>,
    layer: &Arc<Layer>,
    position: &Position,
    path: &Path,
) -> Result<(), StoreError> {
    let updated = edit_changed_pins(txn, database, layer, path);
    let info = updated.unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to update search index; building it again");
        None
    });
    let info = info.map(|info| IndexInfo {
        log: position.log,
        ..info
    });
    write_info(txn, info.as_ref(), path)
}

fn edit_changed_pins(
    txn: &WriteTransaction,
    database: &Arc<Database>,
    layer: &Arc<Layer>,
    path: &Path,
) -> Result<Option<IndexInfo>, StoreError> {
    let overlay = Overlay::new(database.clone(), Position::default());
    let file = FileSnapshot::open(&overlay, path)?;
    let Some(info) = file.index_info()? else {
        return Ok(None);
    };
    // Keys of both tables start with the number of the pin.
    let end = info.next.0.to_be_bytes();
    let range = (Unbounded, Excluded(end.as_slice()));
    let changed = [Table::Pin, Table::Requested].into_iter();
    let changed = changed.flat_map(|table| layer.rows(table).range::<[u8], _>(range));
    let changed = changed.filter_map(|(key, _)| key.first_chunk());
    let changed: BTreeSet<PinSeq> = changed
        .map(|seq| PinSeq(u64::from_be_bytes(*seq)))
        .collect();
    let mut changed_overlay = Overlay::new(database.clone(), Position::default());
    changed_overlay.flushing = Some(layer.clone());
    let (old, new) = (
        StateView {
            overlay: &overlay,
            base: &file,
        },
        StateView {
            overlay: &changed_overlay,
            base: &file,
        },
    );
    let mut edits = Edits::default();
    for seq in changed {
        edits.replace(seq, &search_entry(&old, seq)?, &search_entry(&new, seq)?);
        if edits.is_full() {
            edits.write(txn, path)?;
        }
    }
    edits.write(txn, path)?;
    Ok(Some(info))
}

/// Adds the next pins of the file to the index. The write executor runs one call at a time, so the
/// file does not change meanwhile.
fn add_pins(shared: &StoreState) -> Result<AddedPins, StoreError> {
    let path = &shared.path;
    let database = shared.overlay.read().database()?.clone();
    let overlay = Overlay::new(database.clone(), Position::default());
    let file = FileSnapshot::open(&overlay, path)?;
    let current = file.index_info()?;
    let mut info = current.clone().unwrap_or(IndexInfo {
        version: VERSION,
        log: file.position()?.log,
        next: PinSeq(0),
        is_built: false,
    });
    let state = StateView {
        overlay: &overlay,
        base: &file,
    };
    let (mut edits, mut added, mut has_more) = (Edits::default(), 0, true);
    while has_more && added < STEP_PINS_MAX && !edits.is_full() {
        let page = search_entries(&state, info.next, LIST_PAGE_PINS_MAX)?;
        for (seq, entry) in &page.items {
            edits.replace(*seq, &SearchEntry::default(), entry);
            info.next = seq.next();
        }
        added += page.items.len();
        has_more = page.next.is_some();
    }
    info.is_built |= !has_more;
    let added = AddedPins {
        is_built: info.is_built,
        has_more,
    };
    if current.as_ref() == Some(&info) {
        return Ok(added);
    }
    drop(file);
    let mut txn = database.begin_write().map_err(redb_error(path))?;
    // Pages that an unsynced commit frees cannot be reused. A large index needs many of them.
    let durability = match has_more {
        true => Durability::Immediate,
        false => Durability::None,
    };
    txn.set_durability(durability)
        .map_err(|e| StoreError(format!("{}: {e}", path.display())))?;
    txn.set_quick_repair(has_more);
    if current.is_none() {
        for table in [TERMS_TABLE, REQUESTS_TABLE] {
            txn.delete_table(table).map_err(redb_error(path))?;
        }
    }
    edits.write(&txn, path)?;
    write_info(&txn, Some(&info), path)?;
    txn.commit().map_err(redb_error(path))?;
    Ok(added)
}

async fn run_add_pins(shared: &Arc<StoreState>) -> Result<AddedPins, ReadError> {
    let inner = shared.clone();
    let added = shared
        .write_executor
        .run(move || catch_redb_panic(&inner.path, || add_pins(&inner)));
    Ok(added.await??)
}

/// Builds the index, and adds new pins from time to time. Ends after an error: the lists then read
/// the state, which reports a damage.
pub(super) async fn run_index(shared: &Arc<StoreState>) -> ReadError {
    let mut applied = shared.applied.subscribe();
    let mut unindexed = shared.unindexed_pins.subscribe();
    loop {
        let collected = unindexed.wait_for(|pins| *pins >= COLLECTED_PINS_MAX);
        let _ = timeout(COLLECTION_TIME, collected).await;
        shared.unindexed_pins.send_replace(0);
        applied.mark_unchanged();
        loop {
            let begun = Instant::now();
            match run_add_pins(shared).await {
                Ok(AddedPins { has_more: true, .. }) => {}
                Ok(_) => break,
                Err(error) => return error,
            }
            // Leaves time for the other writes of the file.
            sleep(begun.elapsed()).await;
        }
        if *unindexed.borrow() == 0 {
            // The sender exists as long as the state.
            let _ = applied.changed().await;
        }
    }
}

impl StateStore {
    /// Adds all applied changes to the search index. Returns whether later reads have an index: none
    /// exists until all pins of a large file were added once.
    pub async fn update_search_index(&self) -> Result<bool, ReadError> {
        flush_now(&self.shared, FlushMode::Unsynced).await?;
        loop {
            let added = run_add_pins(&self.shared).await?;
            if !added.has_more || !added.is_built {
                return Ok(added.is_built);
            }
        }
    }
}

impl FileSnapshot {
    /// Returns the state of the index, or `None` without a valid index.
    pub(super) fn index_info(&self) -> Result<Option<IndexInfo>, StoreError> {
        let Some(table) = open_table(&self.txn, FILE_INFO_TABLE, &self.path)? else {
            return Ok(None);
        };
        let Some(row) = table.get(INFO_KEY).map_err(redb_error(&self.path))? else {
            return Ok(None);
        };
        let value = self.checked_value(INFO_KEY, row.value())?;
        let info = ROW_FORMAT.decode::<IndexInfo>(value, INFO_BYTES_MAX).ok();
        let log = self.position()?.log;
        Ok(info.filter(|info| info.version == VERSION && info.log == log))
    }

    /// Returns the index if it was built.
    pub(super) fn search_index(&self) -> Result<Option<&dyn SearchIndex>, StoreError> {
        let info = self.index_info()?.filter(|info| info.is_built);
        Ok(info.map(|_| self as &dyn SearchIndex))
    }
}

impl SearchIndex for FileSnapshot {
    fn pins(&self, segment: u64, terms: RangeInclusive<Term>) -> Result<RoaringBitmap, StoreError> {
        let mut found = RoaringBitmap::new();
        let Some(table) = self.lazy_table(&self.search_terms, TERMS_TABLE)? else {
            return Ok(found);
        };
        let (first, last) = (
            term_key(segment, *terms.start()),
            term_key(segment, *terms.end()),
        );
        let rows = table.range(first.as_slice()..=last.as_slice());
        for row in rows.map_err(redb_error(&self.path))? {
            let (key, value) = row.map_err(redb_error(&self.path))?;
            found |= decode_pins(key.value(), value.value(), &self.path)?;
        }
        Ok(found)
    }

    fn newest_requests(
        &self,
        after: Option<RequestTime>,
        before: Option<RequestTime>,
        limit: usize,
    ) -> Result<Vec<RequestTime>, StoreError> {
        let table = self.lazy_table(&self.search_requests, REQUESTS_TABLE)?;
        let is_empty = before.is_some_and(|before| Some(before) <= after);
        let Some(table) = table.filter(|_| !is_empty) else {
            return Ok(Vec::new());
        };
        let [after, before] = [after, before].map(|request| request.map(RequestTime::to_key));
        let rows = table.range((
            after
                .as_ref()
                .map_or(Unbounded, |key| Excluded(key.as_slice())),
            before
                .as_ref()
                .map_or(Unbounded, |key| Excluded(key.as_slice())),
        ));
        let rows = rows.map_err(redb_error(&self.path))?.rev().take(limit);
        let request = |row: Result<(redb::AccessGuard<'_, _>, redb::AccessGuard<'_, _>), _>| {
            let (key, value) = row.map_err(redb_error(&self.path))?;
            let key: &[u8] = key.value();
            self.checked_value(key, value.value())?;
            let request = RequestTime::from_key(key);
            request.ok_or_else(|| damaged(&self.path, "invalid key in the search index"))
        };
        rows.map(request).collect()
    }
}
