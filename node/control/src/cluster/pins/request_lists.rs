//! Lists the requests of the Pinning Service API, newest first.
//!
//! Bitmaps select the pins with the wanted texts and statuses. The search index yields their requests
//! in the order of the list. If only few pins are selected, or while the index is being built, all
//! their requests are read and sorted instead.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
    sync::{Arc, atomic::Ordering},
};

use ipfs_cluster_protocol::{
    api::{
        pinning_service::{PinResults, RequestFilter, RequestStatus},
        time::Time,
    },
    id::{Cid, PinSeq},
    limits::LIST_PAGE_PINS_MAX,
    pin::PinPhase,
    state::{
        PinSet, StateRead, StoreError,
        query::{self, PinOrder},
        search::{RequestTime, WantedTerms},
    },
    status::PhaseSet,
};
use roaring::RoaringBitmap;

use super::{
    pin_requests::{ListedRequest, RequestProgress},
    status::StatusView,
};
use crate::{
    cluster::{Cluster, ClusterError},
    status::{ReplicaIndex, StatusTables, replicas::CopyCounts},
};

/// Number of pins whose requests are always read, so that their number is exact.
const SORTED_PINS_MAX: u64 = 1000;
/// Number of index entries that take as long as reading a pin.
const ENTRIES_PER_PIN: u64 = 32;
/// Number of index entries in one read of the state.
const ENTRIES_PER_READ: usize = 4096;
/// Number of index entries after which a list between two times stops counting.
const COUNTED_ENTRIES_MAX: usize = 65_536;
/// Number of segments of 65,536 pins that one read of the state selects.
const SEGMENTS_PER_READ: usize = 4;

/// Pins of a list by segment of 65,536 numbers.
type PinsBySegment = BTreeMap<u64, RoaringBitmap>;

impl Cluster {
    /// Returns the newest requests that match a filter, and the number of all matching requests.
    ///
    /// The number is an estimate if it exceeds 1000. It is larger than the number of returned requests
    /// as long as there are more.
    pub async fn pin_requests(&self, filter: RequestFilter) -> Result<PinResults, ClusterError> {
        let status_view = Arc::new(self.status_view(false).await?);
        if let Some(tenant) = self.tenant() {
            return self.tenant_requests(tenant, &filter, &status_view).await;
        }
        if !filter.cids.is_empty() {
            let pins = self.pins_of_cids(filter.cids.clone()).await?;
            return self.sorted_requests(pins, &filter, &status_view).await;
        }
        let has_index = self.update_search_index().await?;
        let terms = match has_index {
            true => WantedTerms::new(&filter.name, &filter.meta),
            false => WantedTerms::default(),
        };
        let pins = self.selected_pins(terms, &filter.statuses, &status_view);
        let pins = Arc::new(pins.await?);
        let selected: u64 = pins.values().map(RoaringBitmap::len).sum();
        // The index has this number of other entries between two selected pins.
        let distance = self.0.pin_count.load(Ordering::Relaxed) / selected.max(1);
        let entries = (filter.limit as u64 + 1).saturating_mul(distance);
        if has_index
            && selected > SORTED_PINS_MAX
            && entries <= selected.saturating_mul(ENTRIES_PER_PIN)
            && let Some(found) = self.newest_requests(&pins, &filter, &status_view).await?
        {
            return Ok(found);
        }
        let pins = seqs_of_segments(&pins);
        self.sorted_requests(pins, &filter, &status_view).await
    }

    async fn pins_of_cids(&self, cids: Vec<Cid>) -> Result<Vec<PinSeq>, ClusterError> {
        self.read_state(move |state| {
            let mut seqs = Vec::with_capacity(cids.len());
            for cid in &cids {
                seqs.extend(query::pin_by_cid(state, cid)?.map(|pin| pin.seq));
            }
            Ok(seqs)
        })
        .await
    }

    /// Returns the pins that have some terms and one of the statuses. Some of them may not match.
    async fn selected_pins(
        &self,
        terms: WantedTerms,
        statuses: &[RequestStatus],
        status_view: &Arc<StatusView>,
    ) -> Result<PinsBySegment, ClusterError> {
        let statuses = match statuses {
            [] => RequestStatus::ALL.to_vec(),
            statuses => statuses.to_vec(),
        };
        let sources = StatusSources {
            tables: self.0.tables.clone(),
            replicas: self.0.replicas.clone(),
            status_view: status_view.clone(),
        };
        let selection = Arc::new((terms, statuses, sources));
        let (mut pins, mut next) = (PinsBySegment::new(), Some(PinSeq(0)));
        while next.is_some() {
            let selection = selection.clone();
            let read = move |state: &dyn StateRead| {
                let (terms, statuses, sources) = &*selection;
                let mut found = Vec::new();
                while let Some(from) = next
                    && found.len() < SEGMENTS_PER_READ
                {
                    let first = query::pin_or_tombstone_page(state, from, 1)?.items;
                    next = first.first().map(|pin| pin.seq());
                    if let Some(seq) = next {
                        let (segment, _) = seq.segment_and_offset();
                        let mut pins = sources.pins_with_status(state, statuses, segment)?;
                        if !terms.is_empty() && !pins.is_empty() {
                            pins &= terms.pins(state, segment)?;
                        }
                        found.push((segment, pins));
                        let last = PinSeq::from_segment(segment, PinSeq::LAST_OFFSET);
                        next = PinOrder::OldestFirst.position_after(last);
                    }
                }
                Ok((found, next))
            };
            let (found, following) = self.read_state(read).await?;
            pins.extend(found);
            next = following;
        }
        Ok(pins)
    }

    /// Reads all requests for some pins, and returns the newest ones.
    async fn sorted_requests(
        &self,
        pins: impl IntoIterator<Item = PinSeq>,
        filter: &RequestFilter,
        status_view: &StatusView,
    ) -> Result<PinResults, ClusterError> {
        let mut list = SortedRequests::default();
        let mut pins = pins.into_iter().peekable();
        while pins.peek().is_some() {
            let pins: Vec<PinSeq> = pins.by_ref().take(LIST_PAGE_PINS_MAX).collect();
            let read = self.read_state(move |state| requests_for_pins(state, &pins));
            for request in read.await? {
                if let Some(progress) = self.matching_progress(&request, filter, status_view) {
                    list.add(request, progress, filter.limit);
                }
            }
        }
        let newest = list.newest.into_sorted_vec().into_iter();
        let shown = newest.map(|Reverse(found)| self.pin_status(found.request, found.progress));
        Ok(PinResults {
            count: list.count,
            results: shown.collect(),
        })
    }

    /// Reads the requests for some pins in the order of the index until the list is complete. Returns
    /// `None` without an index.
    async fn newest_requests(
        &self,
        pins: &Arc<PinsBySegment>,
        filter: &RequestFilter,
        status_view: &StatusView,
    ) -> Result<Option<PinResults>, ClusterError> {
        let after = filter.after.map(|created| RequestTime {
            created,
            seq: PinSeq(u64::MAX),
        });
        let mut before = filter.before.map(|created| RequestTime {
            created,
            seq: PinSeq(0),
        });
        let has_times = after.is_some() || before.is_some();
        let (mut results, mut count, mut entries) = (Vec::new(), 0, 0);
        loop {
            // One more request shows whether the list continues.
            let unread = (filter.limit + 1).saturating_sub(count);
            let pins = pins.clone();
            let read = move |state: &dyn StateRead| {
                read_newest(
                    state,
                    &pins,
                    (after, before),
                    unread.min(LIST_PAGE_PINS_MAX),
                )
            };
            let Some(found) = self.read_state(read).await? else {
                return Ok(None);
            };
            for request in found.requests {
                if let Some(progress) = self.matching_progress(&request, filter, status_view) {
                    count += 1;
                    if results.len() < filter.limit {
                        results.push(self.pin_status(request, progress));
                    }
                }
            }
            count += found.not_read;
            entries += ENTRIES_PER_READ;
            let is_full = count > filter.limit;
            before = found.next;
            if before.is_none() || is_full && (!has_times || entries >= COUNTED_ENTRIES_MAX) {
                break;
            }
        }
        let mut count = count as u64;
        if before.is_some() && !has_times {
            count = count.max(pins.values().map(RoaringBitmap::len).sum());
        }
        Ok(Some(PinResults { count, results }))
    }

    /// Returns the status of a request, or `None` if the request does not match the filter.
    fn matching_progress(
        &self,
        request: &ListedRequest,
        filter: &RequestFilter,
        status_view: &StatusView,
    ) -> Option<RequestProgress> {
        let wanted = &request.requested_pin;
        if !filter.matches(&wanted.name, request.created, &wanted.meta) {
            return None;
        }
        let progress = self.request_progress(&request.pin, status_view);
        progress.filter(|progress| filter.matches_status(Some(progress.status)))
    }
}

fn seqs_of_segments(pins: &PinsBySegment) -> Box<dyn Iterator<Item = PinSeq> + Send + '_> {
    Box::new(pins.iter().flat_map(|(segment, offsets)| {
        let offsets = offsets.iter();
        offsets.map(|offset| PinSeq::from_segment(*segment, offset))
    }))
}

/// Returns the requests for some pins, and the pins without a request.
fn requests_for_pins(
    state: &dyn StateRead,
    seqs: &[PinSeq],
) -> Result<Vec<ListedRequest>, StoreError> {
    let mut found = Vec::new();
    for pin in query::live_pins(state, seqs)? {
        let requests = query::requests_of_pin(state, pin.seq)?;
        if requests.is_empty() {
            found.extend(ListedRequest::of_pin(pin));
        } else {
            let listed = requests.into_iter();
            found.extend(listed.map(|r| ListedRequest::of_request(r, pin.clone())));
        }
    }
    Ok(found)
}

/// Next requests of a list.
#[derive(Default)]
struct NewestRequests {
    requests: Vec<ListedRequest>,
    /// Number of further requests up to `next`.
    not_read: usize,
    /// Last examined request, or `None` at the end.
    next: Option<RequestTime>,
}

/// Reads up to `limit` requests for some pins between two others. With the limit 0, only counts them.
/// Returns `None` without an index.
fn read_newest(
    state: &dyn StateRead,
    pins: &PinsBySegment,
    (after, before): (Option<RequestTime>, Option<RequestTime>),
    limit: usize,
) -> Result<Option<NewestRequests>, StoreError> {
    let Some(index) = state.search_index()? else {
        return Ok(None);
    };
    let entries = index.newest_requests(after, before, ENTRIES_PER_READ)?;
    let mut found = NewestRequests::default();
    let is_selected = |entry: &&RequestTime| {
        let (segment, offset) = entry.seq.segment_and_offset();
        pins.get(&segment).is_some_and(|pins| pins.contains(offset))
    };
    let mut selected = entries.iter().filter(is_selected);
    if limit > 0 {
        for (number, entry) in selected.by_ref().take(limit).enumerate() {
            // Omits requests that have changed since.
            let requests = requests_for_pins(state, &[entry.seq])?.into_iter();
            found
                .requests
                .extend(requests.filter(|request| request.created == entry.created));
            if number + 1 == limit {
                found.next = Some(*entry);
                return Ok(Some(found));
            }
        }
    }
    found.not_read = selected.count();
    let last = entries.last().filter(|_| entries.len() == ENTRIES_PER_READ);
    found.next = last.copied();
    Ok(Some(found))
}

/// Sources of the status of pins.
pub(crate) struct StatusSources {
    pub(crate) tables: StatusTables,
    pub(crate) replicas: ReplicaIndex,
    pub(crate) status_view: Arc<StatusView>,
}

impl StatusSources {
    /// Returns the pins of a segment whose requests have one of the statuses.
    ///
    /// A status table can lack changes of the last milliseconds, and the replica index pins of the
    /// last seconds. Callers therefore check the exact status.
    pub(crate) fn pins_with_status(
        &self,
        state: &dyn StateRead,
        statuses: &[RequestStatus],
        segment: u64,
    ) -> Result<RoaringBitmap, StoreError> {
        let everywhere = state.set_segment(PinSet::Everywhere, segment)?;
        let (mut all, mut queued) = (RoaringBitmap::new(), RoaringBitmap::new());
        let mut copies = CopyCounts::default();
        for column in &self.status_view.peers {
            let held = state.set_segment(PinSet::Allocated(column.member_no), segment)?;
            let held = held | &everywhere;
            all |= &held;
            if column.ping_expired || column.uncounted.is_some() {
                continue;
            }
            let added = self.tables.read(|tables| {
                let in_phase = |phase: PinPhase| {
                    let phases = PhaseSet::from_iter([phase]);
                    tables.phases_in_segment(&column.peer, &phases, segment) & &held
                };
                queued |= in_phase(PinPhase::PinQueued);
                queued |= &held - tables.known_pins(&column.peer, segment);
                in_phase(PinPhase::Pinned)
            });
            copies.add(added);
        }
        let mut pinned = RoaringBitmap::new();
        let mut new = all.clone();
        let members = self.status_view.peers.len();
        for (minimum, pins) in self.replicas.pins_by_minimum(segment, members) {
            pinned |= copies.with_at_least(minimum.max(1), &pins);
            new -= pins;
        }
        queued -= &pinned;
        let pinning = &all - &pinned - &queued;
        pinned |= copies.with_at_least(1, &new);
        let mut found = RoaringBitmap::new();
        for status in statuses {
            match status {
                RequestStatus::Queued => found |= &queued,
                RequestStatus::Pinning => found |= &pinning,
                RequestStatus::Pinned => found |= &pinned,
                RequestStatus::Failed => {}
            }
        }
        Ok(found)
    }
}

/// Newest requests of a list without an order.
#[derive(Default)]
struct SortedRequests {
    count: u64,
    /// The oldest request is on top.
    newest: BinaryHeap<Reverse<RankedRequest>>,
}

/// Request with its order: by time, then by pin number.
struct RankedRequest {
    request: ListedRequest,
    progress: RequestProgress,
}

impl RankedRequest {
    fn rank(&self) -> (Time, PinSeq) {
        (self.request.created, self.request.pin.seq)
    }
}

impl PartialEq for RankedRequest {
    fn eq(&self, other: &Self) -> bool {
        self.rank() == other.rank()
    }
}

impl Eq for RankedRequest {}

impl PartialOrd for RankedRequest {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for RankedRequest {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.rank().cmp(&other.rank())
    }
}

impl SortedRequests {
    /// Counts a request, and keeps it if it is among the newest.
    fn add(&mut self, request: ListedRequest, progress: RequestProgress, limit: usize) {
        self.count += 1;
        self.newest
            .push(Reverse(RankedRequest { request, progress }));
        if self.newest.len() > limit {
            self.newest.pop();
        }
    }
}
