//! Selects pins for the lists of the REST API, page by page.
//!
//! An index of the state yields candidates in the order of the list: the names, the metadata, or
//! the numbers of all pins. Without a name or metadata, bitmaps select the candidates, also for a part
//! of the names. Each candidate is then compared with all conditions.
//!
//! A page ends after `EXAMINED_PINS_MAX` candidates. It can therefore be empty although another
//! page follows.

use std::{cell::RefCell, collections::BTreeMap, sync::Arc};

use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_protocol::{
    api::{
        selection::{ListedPin, PinConditions, PinDetails, PinOwner, SelectionError},
        status::{PinTypeFilter, StatusFilter, TrackerStatus},
    },
    claim::Owner,
    id::{Cid, MemberNo, PinSeq},
    limits::LIST_PAGE_PINS_MAX,
    pin::{Pin, PinPhase},
    records::folder::{folder_key, label, split_key},
    state::{
        PinSet, StateRead, StoreError,
        query::{self, PinIndex, PinOrder},
        search::WantedTerms,
    },
    status::PhaseSet,
};
use roaring::RoaringBitmap;

use super::{
    parts::{WorstPart, list_of_parts},
    status::{PinSelection, StatusView, apply_filter},
};
use crate::{
    cluster::{Cluster, ClusterError, ItemStream, tenants::SeenPin},
    status::{ReplicaIndex, StatusTables, TablesView},
};

/// Maximum number of candidates that a page examines.
pub(in crate::cluster) const EXAMINED_PINS_MAX: usize = 10_000;
/// Maximum number of claims among which a list looks for a tenant.
const EXAMINED_OWNERS_MAX: usize = 8;
/// Number of pins per page of a list without a limit. One read of the state returns the page and
/// one more pin.
const STREAM_PAGE_PINS: usize = LIST_PAGE_PINS_MAX - 1;

/// List of pins: its conditions and its order.
#[derive(Debug, Clone)]
pub struct PinList {
    pub conditions: PinConditions,
    /// Types of the pins.
    pub types: PinTypeFilter,
    /// Statuses of the pins. Each pin has such a status on at least one peer.
    pub statuses: StatusFilter,
    /// Whether only the status on this peer counts.
    pub local: bool,
    /// Order of the list. By default, a list with a name prefix has the order of the names.
    pub order: PinOrder,
}

/// Position in a list at which a page starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ListPosition {
    /// Number of the next pin.
    Pin(PinSeq),
    /// Key in the index of the names or of the CIDs. `None` at the start.
    Name(Option<Vec<u8>>),
}

/// Page of a list.
#[derive(Debug)]
pub struct ListPage<T> {
    pub items: Vec<T>,
    /// Start of the next page, or `None` after the last page.
    pub next: Option<ListPosition>,
}

impl ListPosition {
    /// Returns the bytes for a cursor.
    pub fn to_bytes(&self) -> Vec<u8> {
        match self {
            Self::Pin(seq) => seq.0.to_be_bytes().to_vec(),
            Self::Name(key) => key.clone().unwrap_or_default(),
        }
    }
}

impl PinList {
    /// Returns whether a root or a list of shards has the wanted class, which is that of its worst part.
    fn selects_sharded(&self, worst: &WorstPart) -> bool {
        self.conditions
            .replicas
            .is_none_or(|wanted| Some(wanted) == worst.class())
    }

    fn is_in_name_order(&self) -> bool {
        self.conditions.name.is_none() && self.conditions.name_prefix.is_some()
    }

    /// Returns the start of the list, or the position in a cursor.
    pub fn position(&self, cursor: Option<&[u8]>) -> Result<ListPosition, SelectionError> {
        if self.is_in_name_order() {
            return Ok(ListPosition::Name(cursor.map(<[u8]>::to_vec)));
        }
        self.position_by_age(cursor)
    }

    /// Like [`Self::position`], for a list in the order of the age although it has a name prefix.
    #[doc(hidden)]
    pub fn position_by_age(&self, cursor: Option<&[u8]>) -> Result<ListPosition, SelectionError> {
        let seq = match cursor {
            None => self.order.first_position(),
            Some(bytes) => {
                let bytes = bytes.try_into().map_err(|_| SelectionError::Cursor)?;
                PinSeq(u64::from_be_bytes(bytes))
            }
        };
        Ok(ListPosition::Pin(seq))
    }

    pub(crate) fn position_after(&self, pin: &Pin) -> Option<ListPosition> {
        if self.is_in_name_order() {
            let key = query::position_after_name(&pin.spec.name, pin.seq);
            return Some(ListPosition::Name(Some(key)));
        }
        self.position_by_age_after(pin)
    }

    fn position_by_age_after(&self, pin: &Pin) -> Option<ListPosition> {
        self.order.position_after(pin.seq).map(ListPosition::Pin)
    }

    /// Returns the index of the most selective condition.
    fn index(&self) -> PinIndex<'_> {
        let conditions = &self.conditions;
        match (&conditions.name, conditions.metadata.first_key_value()) {
            (Some(name), _) => PinIndex::Name(name),
            (None, Some((key, value))) => PinIndex::Metadata(key, value),
            (None, None) => PinIndex::Number,
        }
    }
}

/// Search for the pins of a page.
struct Search {
    list: Arc<PinList>,
    /// Start of the CIDs. If it is not empty, the list has their order.
    cid_prefix: String,
    tables: StatusTables,
    replicas: ReplicaIndex,
    /// Peers whose status counts.
    status_view: Arc<StatusView>,
    /// Member that should hold the pins.
    holder: Option<MemberNo>,
    /// Selection by the statuses of the list.
    by_status: PinSelection,
    /// Terms in the search index. `None` if the list needs no index, or if none exists.
    terms: Option<WantedTerms>,
    /// Pins that the bitmaps select, by segment. Each segment is read once.
    selected: RefCell<BTreeMap<u64, RoaringBitmap>>,
}

/// Candidates that match all conditions except the statuses.
struct Candidates {
    pins: Vec<Pin>,
    next: Option<ListPosition>,
}

impl Search {
    /// Returns whether bitmaps exclude pins.
    fn has_bitmaps(&self) -> bool {
        self.holder.is_some()
            || self.list.conditions.replicas.is_some()
            || self.list.conditions.failing
            || matches!(self.by_status, PinSelection::Indexed { .. })
            || self.terms.is_some()
    }

    /// Examines up to `limit` pins.
    fn candidates(
        &self,
        state: &dyn StateRead,
        from: &ListPosition,
        limit: usize,
    ) -> Result<Candidates, StoreError> {
        let (pins, next) = match from {
            ListPosition::Name(key) if !self.cid_prefix.is_empty() => {
                let (pins, next) =
                    query::pins_by_cid_prefix(state, &self.cid_prefix, key.as_deref(), limit)?;
                (pins, next.map(|key| ListPosition::Name(Some(key))))
            }
            ListPosition::Name(key) => {
                let prefix = self.list.conditions.name_prefix.as_deref();
                let (prefix, key) = (prefix.unwrap_or_default(), key.as_deref());
                let (pins, next) = query::pins_by_name_prefix(state, prefix, key, limit)?;
                (pins, next.map(|key| ListPosition::Name(Some(key))))
            }
            ListPosition::Pin(from) => {
                let (index, order) = (self.list.index(), self.list.order);
                let page = if index == PinIndex::Number && self.has_bitmaps() {
                    let select = |segment| self.selected(state, segment);
                    let page = query::seqs_in_segments(state, &select, *from, order, limit)?;
                    query::Page {
                        items: query::live_pins(state, &page.items)?,
                        next: page.next,
                    }
                } else {
                    query::pins_in_index(state, index, *from, order, limit)?
                };
                (page.items, page.next.map(ListPosition::Pin))
            }
        };
        let mut matching = Vec::with_capacity(pins.len());
        for pin in pins {
            if self.matches(state, &pin)? {
                matching.push(pin);
            }
        }
        Ok(Candidates {
            pins: matching,
            next,
        })
    }

    fn matches(&self, state: &dyn StateRead, pin: &Pin) -> Result<bool, StoreError> {
        let conditions = &self.list.conditions;
        let is_named = self.list.types.contains(pin.spec.pin_type)
            && (conditions.matches_name_of(&pin.spec) || self.matches_site(state, pin)?)
            && conditions.matches_metadata(&pin.spec.metadata);
        if !is_named || !self.has_bitmaps() {
            return Ok(is_named);
        }
        let class = || self.status_view.class(pin, &self.tables, &self.replicas);
        if list_of_parts(&pin.spec).is_none()
            && conditions
                .replicas
                .is_some_and(|wanted| class() != Some(wanted))
        {
            return Ok(false);
        }
        let (segment, low) = pin.seq.segment_and_offset();
        // Avoids a copy of the bitmap for each pin.
        if let Some(known) = self.selected.borrow().get(&segment) {
            return Ok(known.contains(low));
        }
        Ok(self.selected(state, segment)?.contains(low))
    }

    /// Returns whether a pin is a version of a website or a folder with the wanted name.
    fn matches_site(&self, state: &dyn StateRead, pin: &Pin) -> Result<bool, StoreError> {
        let conditions = &self.list.conditions;
        Ok(match (&pin.claims, &conditions.name) {
            (None, _) => false,
            (Some(claims), Some(host)) => {
                let has_version = |key: &str| query::is_version_of(state, pin.seq, key);
                let in_folder = |name| has_version(&folder_key(None, name));
                // A folder does not select a pin that someone has named, because commands would change that.
                let is_of_folder = claims.operator.is_none()
                    && in_folder(host)?
                    && (in_folder(&pin.spec.name)? || has_version(&pin.spec.name)?);
                conditions.matches_name(host) && (is_of_folder || has_version(host)?)
            }
            (Some(claims), None) => claims.owners.iter().any(
                |owner| matches!(owner, Owner::Version(host, _) if conditions.matches_name(host)),
            ),
        })
    }

    /// Returns the pins of a segment that the bitmaps select.
    fn selected(&self, state: &dyn StateRead, segment: u64) -> Result<RoaringBitmap, StoreError> {
        if let Some(known) = self.selected.borrow().get(&segment) {
            return Ok(known.clone());
        }
        let everywhere = state.set_segment(PinSet::Everywhere, segment)?;
        let held_by = |member| -> Result<RoaringBitmap, StoreError> {
            Ok(state.set_segment(PinSet::Allocated(member), segment)? | &everywhere)
        };
        let mut sets = Vec::new();
        if let Some(member) = self.holder {
            sets.push(held_by(member)?);
        }
        if let Some(class) = self.list.conditions.replicas {
            let mut pins = self.replicas.class_in_segment(class, segment)
                | self.replicas.sharded_in_segment(segment);
            for column in self.status_view.members().filter(|it| it.is_silent) {
                pins |= held_by(column.member_no)?;
            }
            sets.push(pins);
        }
        if self.list.conditions.failing {
            let mut failing = RoaringBitmap::new();
            for column in self.status_view.peers.iter().filter(|c| !c.ping_expired) {
                let pins = |tables: &TablesView<'_>| {
                    let pinned = PhaseSet::from([PinPhase::Pinned]);
                    tables.failing_pins(&column.peer, segment)
                        - tables.phases_in_segment(&column.peer, &pinned, segment)
                };
                let pins = self.tables.read(pins);
                if !pins.is_empty() {
                    failing |= pins & held_by(column.member_no)?;
                }
            }
            sets.push(failing);
        }
        if let PinSelection::Indexed {
            phases,
            of_silent_peers,
        } = &self.by_status
        {
            let queued = phases.contains(&PinPhase::PinQueued);
            let mut found = RoaringBitmap::new();
            for column in &self.status_view.peers {
                let peer = &column.peer;
                if (column.ping_expired || column.lacks_store()) && *of_silent_peers {
                    found |= held_by(column.member_no)?;
                }
                if column.ping_expired {
                    continue;
                }
                found |= self
                    .tables
                    .read(|tables| tables.phases_in_segment(peer, phases, segment));
                if queued {
                    let known = self.tables.read(|tables| tables.known_pins(peer, segment));
                    found |= held_by(column.member_no)? - known;
                }
            }
            sets.push(found);
        }
        if let Some(terms) = &self.terms {
            sets.push(terms.pins(state, segment)?);
        }
        let selected = sets.into_iter().reduce(|a, b| a & b).unwrap_or_default();
        let mut known = self.selected.borrow_mut();
        known.insert(segment, selected.clone());
        Ok(selected)
    }
}

/// Returns the number of the version of a folder with this name, unless the operator gives the pin its name.
fn version_of(pin: &Pin, name: &str) -> Option<u64> {
    let claims = pin
        .claims
        .as_ref()
        .filter(|claims| claims.operator.is_none())?;
    claims.owners.iter().rev().find_map(|owner| match owner {
        Owner::Version(key, number) if split_key(key).is_some() && label(key) == name => {
            Some(*number)
        }
        _ => None,
    })
}

impl Cluster {
    /// Fails if the conditions name a class, and this peer has not counted the copies yet.
    pub fn check_conditions(&self, conditions: &PinConditions) -> Result<(), ClusterError> {
        if conditions.replicas.is_some() && self.replicas().classes().is_none() {
            let message =
                "failed to select pins by class: this peer counts them for the first time";
            return Err(ClusterError::unavailable(message));
        }
        Ok(())
    }

    /// Counts the copies before the first page of a selection by class.
    async fn count_for(&self, list: &PinList, from: &ListPosition) {
        let is_first = match from {
            ListPosition::Pin(seq) => *seq == list.order.first_position(),
            ListPosition::Name(key) => key.is_none(),
        };
        if is_first && list.conditions.replicas.is_some() {
            self.0.replica_counter.count_recent_pins().await;
        }
    }

    /// Returns a page of a list, with the pins as they are in the state.
    pub async fn allocations_page(
        &self,
        list: &Arc<PinList>,
        from: ListPosition,
        limit: usize,
    ) -> Result<ListPage<Pin>, ClusterError> {
        if list.conditions.replicas.is_some() {
            self.probe_quiet_members().await;
        }
        let status_view = Arc::new(self.status_view(false).await?);
        let page = self.list_page((list, ""), status_view, from, limit, |seen| Some(seen.pin));
        let mut page = page.await?;
        if list.conditions.replicas.is_some() {
            let lists = page.items.iter().filter_map(|pin| list_of_parts(&pin.spec));
            let worst = self.worst_parts(lists.collect()).await?;
            page.items.retain(|pin| {
                let part = list_of_parts(&pin.spec).and_then(|shards| worst.get(&shards));
                part.is_none_or(|part| list.selects_sharded(part))
            });
        }
        Ok(page)
    }

    /// Returns a page of a list, with the status of the pins. With `details`, each pin also has its
    /// class and its size, and only the peers that should hold it.
    pub async fn status_list_page(
        &self,
        list: &Arc<PinList>,
        details: bool,
        from: ListPosition,
        limit: usize,
    ) -> Result<ListPage<ListedPin>, ClusterError> {
        self.listed_page((list, ""), details, from, limit).await
    }

    /// Like [`Self::status_list_page`], for the pins whose CIDs start with a text. `cursor` is the position of
    /// the previous page as bytes.
    pub async fn status_page_by_cid(
        &self,
        (list, cid_prefix): (&Arc<PinList>, &str),
        details: bool,
        cursor: Option<Vec<u8>>,
        limit: usize,
    ) -> Result<ListPage<ListedPin>, ClusterError> {
        self.listed_page(
            (list, cid_prefix),
            details,
            ListPosition::Name(cursor),
            limit,
        )
        .await
    }

    async fn listed_page(
        &self,
        (list, cid_prefix): (&Arc<PinList>, &str),
        details: bool,
        from: ListPosition,
        limit: usize,
    ) -> Result<ListPage<ListedPin>, ClusterError> {
        if !list.local || details || list.conditions.replicas.is_some() {
            self.probe_quiet_members().await;
        }
        let status_view = Arc::new(StatusView {
            shows_sharded: true,
            shows_last_error: list.conditions.failing,
            ..self.status_view(list.local).await?
        });
        let replicas = &self.0.replicas;
        let view = status_view.clone();
        let show = |seen: SeenPin| {
            let (info, pin) = (self.seen_status(&seen, &view), seen.pin);
            let mut info = apply_filter(list.statuses, info)?;
            if details {
                info.peer_map
                    .retain(|_, peer| peer.status != TrackerStatus::Remote);
            }
            let details = details.then(|| PinDetails {
                class: view.class(&pin, &self.0.tables, replicas),
                size: pin.spec.size,
                owner: None,
                version: version_of(&pin, &pin.spec.name),
            });
            let has_tenant = pin.claims.is_some_and(|claims| claims.of_tenants > 0);
            Some((
                ListedPin { info, details },
                has_tenant.then_some(pin.spec.cid),
                list_of_parts(&pin.spec),
            ))
        };
        let ListPage { mut items, next } = self
            .list_page((list, cid_prefix), status_view, from, limit, show)
            .await?;
        let worst = self.worst_parts(items.iter().filter_map(|(.., shards)| *shards).collect());
        let worst = worst.await?;
        items.retain_mut(|(root, _, shards)| {
            let Some(part) = shards.and_then(|shards| worst.get(&shards)) else {
                return true;
            };
            part.show_in(&mut root.info);
            if let Some(details) = &mut root.details {
                details.class = part.class();
            }
            list.selects_sharded(part)
        });
        if details && items.iter().any(|(_, cid, _)| cid.is_some()) {
            let add_owners = move |state: &dyn StateRead| {
                for (pin, cid, _) in &mut items {
                    if let Some((details, cid)) = pin.details.as_mut().zip(*cid) {
                        details.owner = first_tenant(state, &cid)?;
                    }
                }
                Ok(items)
            };
            items = self.read_state(add_owners).await?;
        }
        let items = items.into_iter().map(|(pin, ..)| pin).collect();
        Ok(ListPage { items, next })
    }

    /// Returns a page of a list. `show` converts a pin to an item, or excludes it.
    async fn list_page<T>(
        &self,
        (list, cid_prefix): (&Arc<PinList>, &str),
        status_view: Arc<StatusView>,
        from: ListPosition,
        limit: usize,
        show: impl Fn(SeenPin) -> Option<T>,
    ) -> Result<ListPage<T>, ClusterError> {
        self.count_for(list, &from).await;
        // A pin appears under the name for which the client has asked.
        let show = |mut seen: SeenPin| {
            let (spec, wanted) = (&mut seen.pin.spec, list.conditions.name.as_ref());
            if let Some(name) = wanted.filter(|name| spec.has_name(name)) {
                let shown = std::mem::replace(&mut spec.name, name.clone());
                spec.add_name(&shown);
            } else if let Some(name) = wanted.filter(|name| version_of(&seen.pin, name).is_some()) {
                seen.pin.spec.name.clone_from(name);
            }
            show(seen)
        };
        if let Some(tenant) = self.tenant() {
            let is_wanted = |seen: &SeenPin| {
                cid_prefix.is_empty() || seen.pin.spec.cid.to_string().starts_with(cid_prefix)
            };
            let show = |seen| Some(seen).filter(is_wanted).and_then(&show);
            return self
                .tenant_list_page(tenant, (list, &status_view), (from, limit), show)
                .await;
        }
        let mut items = Vec::new();
        let is_by_age = matches!(from, ListPosition::Pin(_));
        let Some(mut search) = self
            .search((list, cid_prefix), is_by_age, status_view)
            .await?
        else {
            return Ok(ListPage { items, next: None });
        };
        let mut next = Some(from);
        let mut positions = Vec::new();
        let mut examined = 0;
        // One more pin shows whether another page follows.
        let mut step = (limit + 1).min(LIST_PAGE_PINS_MAX);
        while items.len() <= limit && examined < EXAMINED_PINS_MAX {
            let Some(from) = next else { break };
            let read = self.read_state(move |state| {
                let found = search.candidates(state, &from, step)?;
                Ok((search, found))
            });
            let (returned, found) = read.await?;
            search = returned;
            for pin in found.pins {
                let after = match cid_prefix {
                    "" if is_by_age => list.position_by_age_after(&pin),
                    "" => list.position_after(&pin),
                    _ => Some(ListPosition::Name(Some(
                        [pin.spec.cid.to_bytes(), vec![0]].concat(),
                    ))),
                };
                if let Some(item) = show(SeenPin {
                    pin,
                    is_shared: false,
                }) {
                    items.push(item);
                    positions.push(after);
                }
            }
            next = found.next;
            examined += step;
            step = LIST_PAGE_PINS_MAX;
        }
        if items.len() > limit {
            items.truncate(limit);
            next = positions.into_iter().nth(limit.saturating_sub(1)).flatten();
        }
        Ok(ListPage { items, next })
    }

    /// Prepares the search for a page. Returns `None` if no pin can match.
    async fn search(
        &self,
        (list, cid_prefix): (&Arc<PinList>, &str),
        is_by_age: bool,
        status_view: Arc<StatusView>,
    ) -> Result<Option<Search>, ClusterError> {
        let holder = match &list.conditions.peer {
            None => None,
            Some(peer) => {
                let peer = peer.clone();
                let member = self.read_state(move |state| query::member(state, &peer));
                let Some(member) = member.await? else {
                    return Ok(None);
                };
                Some(member.number)
            }
        };
        // The index of the names has another order.
        let prefix = list
            .conditions
            .name_prefix
            .as_ref()
            .filter(|_| is_by_age && list.is_in_name_order());
        let terms = match list.conditions.name_contains.as_ref().or(prefix) {
            Some(part) if self.update_search_index().await? => {
                Some(WantedTerms::new(part, &BTreeMap::new()))
            }
            _ => None,
        };
        Ok(Some(Search {
            list: list.clone(),
            cid_prefix: cid_prefix.to_owned(),
            tables: self.0.tables.clone(),
            replicas: self.0.replicas.clone(),
            status_view,
            holder,
            by_status: PinSelection::for_filter(list.statuses),
            terms,
            selected: RefCell::default(),
        }))
    }

    /// Returns all pins of a list, as they are in the state.
    pub fn selected_allocations(&self, list: Arc<PinList>) -> ItemStream<Pin> {
        let cluster = self.clone();
        all_pages(&list.clone(), move |from| {
            let (cluster, list) = (cluster.clone(), list.clone());
            async move {
                let page = cluster.allocations_page(&list, from, STREAM_PAGE_PINS);
                page.await
            }
        })
    }

    /// Returns the status of all pins of a list.
    pub fn selected_statuses(&self, list: Arc<PinList>, details: bool) -> ItemStream<ListedPin> {
        let cluster = self.clone();
        all_pages(&list.clone(), move |from| {
            let (cluster, list) = (cluster.clone(), list.clone());
            async move {
                let page = cluster.status_list_page(&list, details, from, STREAM_PAGE_PINS);
                page.await
            }
        })
    }
}

/// Returns a tenant among the first owners of a pin.
fn first_tenant(state: &dyn StateRead, cid: &Cid) -> Result<Option<PinOwner>, StoreError> {
    let claims = query::claims_page(state, cid, None, EXAMINED_OWNERS_MAX)?;
    Ok(claims.into_iter().find_map(|found| {
        let tenant = found.claim.tenant()?.to_owned();
        let name = match &found.claim.owner {
            Owner::Version(host, _) | Owner::Files(host, _) => label(host).to_owned(),
            _ => found.claim.spec.name,
        };
        Some(PinOwner { tenant, name })
    }))
}

/// Returns the items of all pages of a list.
fn all_pages<T, P>(
    list: &PinList,
    page: impl Fn(ListPosition) -> P + Send + 'static,
) -> ItemStream<T>
where
    T: Send + 'static,
    P: Future<Output = Result<ListPage<T>, ClusterError>> + Send + 'static,
{
    // Without a cursor, the position is always valid.
    let first = list.position(None).ok();
    let pages = stream::try_unfold(first, move |from| {
        let page = from.map(&page);
        async move {
            let Some(page) = page else {
                return Ok::<_, ClusterError>(None);
            };
            let ListPage { items, next } = page.await?;
            Ok(Some((stream::iter(items.into_iter().map(Ok)), next)))
        }
    });
    pages.try_flatten().boxed()
}
