//! Returns the status of pins on all members, and retries failed pins.
//!
//! This peer reads its copies of all status tables. It only asks quiet peers whether they still respond.
//! [`StatusView`] contains the peers whose status is shown.
//!
//! Lists are read page by page. If a filter selects few pins, bitmaps find them. The status tables
//! have bitmaps for phases. The state has bitmaps for the pins of unreachable peers and for recent
//! changes that a table does not contain yet. Only the selected pins are read from the state.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::{StreamExt, TryStreamExt, future::join_all, stream};
use ipfs_cluster_protocol::{
    api::{
        status::{GlobalPinInfo, PinInfoShort, PinTypeFilter, StatusFilter, TrackerStatus},
        time::Time,
    },
    id::{Cid, MemberNo, PeerId, PinSeq},
    limits::LIST_PAGE_PINS_MAX,
    other_names::without_names,
    pin::{Holders, Pin, PinPhase, Tombstone},
    rpc::{RpcRequest, RpcResponse},
    state::{
        Member, PinSet, StateHeader, StateRead, StoreError,
        query::{self, Page, StoredPin},
    },
    status::{AttemptInfo, PhaseSet},
    time::Timestamp,
};
use ipfs_cluster_runtime::env::wall_clock;
use tokio::time::{Instant, sleep};

use super::{pages, parts::list_of_parts, selection::PinList};
use crate::{
    cluster::{Cluster, ClusterError, ItemStream, rpc::call_error, tenants::SeenPin},
    monitor::StoreFault,
    status::{StatusTables, TablesView},
};

/// Time for which `recover` waits until the status shows a damaged copy. The copy may also be whole
/// again by then.
const RECOVERED_STATUS_TIMEOUT: Duration = Duration::from_secs(1);

impl Cluster {
    /// Returns the status of one CID on all peers, or only on this peer.
    pub async fn status(&self, cid: Cid, local: bool) -> Result<GlobalPinInfo, ClusterError> {
        let status_view = self.checked_status_view(local).await?;
        let (seen, tombstone) = match self.is_limited() {
            true => (self.seen_pin(cid).await?, None),
            false => {
                let stored =
                    self.read_state(move |state| query::pin_or_tombstone_by_cid(state, &cid));
                match stored.await? {
                    Some(StoredPin::Live(pin)) => (
                        Some(SeenPin {
                            pin,
                            is_shared: false,
                        }),
                        None,
                    ),
                    Some(StoredPin::Tombstone(tombstone)) => (None, Some(tombstone)),
                    None => (None, None),
                }
            }
        };
        let Some(seen) = seen else {
            let (tombstone, now) = (tombstone.as_ref(), wall_clock());
            return Ok(self
                .0
                .tables
                .read(|tables| status_view.unpinned_status(cid, tombstone, tables, now)));
        };
        let mut info = self.seen_status(&seen, &status_view);
        if let Some(list) = list_of_parts(&seen.pin.spec) {
            self.worst_part(list).await?.show_in(&mut info);
        }
        Ok(info)
    }

    /// Retries a pin on the peers where it failed, lets the other holders hash their copies, and
    /// returns its status. A copy that is not hashed in time has the cause as its error.
    pub async fn recover(&self, cid: Cid, local: bool) -> Result<GlobalPinInfo, ClusterError> {
        self.wait_for_own_writes().await;
        if local {
            self.allocation(cid).await?;
        }
        let members = self.members().await?.into_iter().map(|member| member.peer);
        let peers = members.filter(|peer| !local || *peer == self.0.local_peer);
        let responses = join_all(peers.map(|peer| async move {
            let response = self.call(&peer, RpcRequest::Recover { cid }).await;
            (peer, response)
        }));
        let responses = responses.await;
        let deadline = Instant::now() + RECOVERED_STATUS_TIMEOUT;
        loop {
            let (mut status, mut is_outdated) = (self.status(cid, local).await?, false);
            for (peer, response) in &responses {
                let Some(shown) = status.peer_map.get_mut(peer) else {
                    continue;
                };
                let is_pinned = shown.status == TrackerStatus::Pinned;
                // Such a copy can become pinned without a read.
                let is_pending = shown.error.is_empty()
                    && matches!(
                        shown.status,
                        TrackerStatus::PinQueued | TrackerStatus::Pinning
                    );
                match response {
                    Ok(RpcResponse::Recovered(retried)) => {
                        is_outdated |= is_pinned && !retried.is_empty()
                    }
                    failed if is_pinned || is_pending => {
                        shown.error = format!("not hashed: {}", call_error(failed.clone()))
                    }
                    _ => {}
                }
            }
            if !is_outdated || Instant::now() >= deadline {
                return Ok(status);
            }
            sleep(RECOVERED_STATUS_TIMEOUT / 20).await;
        }
    }

    /// Retries all failed pins, and returns their status.
    pub fn recover_all(&self, local: bool) -> ItemStream<GlobalPinInfo> {
        let cluster = self.clone();
        let retried = async move {
            let members = cluster.members().await?.into_iter().map(|m| m.peer);
            let is_included = |peer: &PeerId| !local || *peer == cluster.0.local_peer;
            let peers: Vec<PeerId> = members.filter(is_included).collect();
            let mut cids = BTreeSet::new();
            for peer in peers {
                match cluster.call(&peer, RpcRequest::RecoverAll).await {
                    Ok(RpcResponse::Recovered(retried)) => cids.extend(retried),
                    failed => {
                        let error = call_error(failed);
                        tracing::info!(%peer, error, "failed to retry pins");
                    }
                }
            }
            Ok::<_, ClusterError>(stream::iter(cids).then(move |cid| {
                let cluster = cluster.clone();
                async move { cluster.status(cid, local).await }
            }))
        };
        stream::once(retried).try_flatten().boxed()
    }

    /// Returns the peers whose status is shown.
    pub(crate) async fn status_view(&self, local: bool) -> Result<StatusView, ClusterError> {
        let members = self.members().await?;
        let local = local.then_some(&self.0.local_peer);
        Ok(StatusView::new(members, self, local))
    }

    /// Like [`Self::status_view`], for the response to a client.
    async fn checked_status_view(&self, local: bool) -> Result<StatusView, ClusterError> {
        if !local {
            self.probe_quiet_members().await;
        }
        self.status_view(local).await
    }
}

/// Peers whose status is shown. Each page of a list has its own view.
#[derive(Debug, Clone)]
pub(crate) struct StatusView {
    pub(crate) peers: Vec<PeerColumn>,
    /// Other members. They count for the class of a pin.
    pub(crate) hidden: Vec<PeerColumn>,
    /// Whether the request is only about this peer.
    pub(crate) local_only: bool,
    /// Whether the root of a sharded DAG has the status `sharded` instead of `remote`. Like in Go
    /// IPFS Cluster, it is `remote` in the status of one CID on all peers.
    pub(crate) shows_sharded: bool,
    /// Whether the last error is shown while the pin is retried. Like in Go IPFS Cluster, other
    /// lists show errors in error states only.
    pub(crate) shows_last_error: bool,
}

/// Peer in a [`StatusView`].
#[derive(Debug, Clone)]
pub(crate) struct PeerColumn {
    pub(crate) member_no: MemberNo,
    pub(crate) peer: PeerId,
    pub(crate) name: String,
    /// ID of the peer's IPFS node, if known.
    pub(crate) ipfs_id: Option<PeerId>,
    /// Whether the peer is silent, so that its status table is outdated.
    pub(crate) ping_expired: bool,
    /// Reason why the copies in its status table do not count.
    pub(crate) uncounted: Option<StoreFault>,
    /// Whether the peer and its IPFS node respond.
    pub(crate) is_live: bool,
    /// Whether the peer has not responded to a request, and its ping has yet to expire.
    pub(crate) is_silent: bool,
    /// Whether the peer knows of a bad block, but not yet of all of its pins.
    pub(crate) has_unassigned_damage: bool,
}

impl PeerColumn {
    /// Returns whether the peer cannot vouch for its copies, which then have the status `cluster_error`. A shared store has them.
    pub(super) fn lacks_store(&self) -> bool {
        !matches!(self.uncounted, None | Some(StoreFault::Shared(_)))
    }
}

/// Status of one pin on one peer.
type PeerStatus<'a> = (TrackerStatus, Option<&'a AttemptInfo>);

impl StatusView {
    /// Returns a view of all members, or only of `local`.
    fn new(members: Vec<Member>, cluster: &Cluster, local: Option<&PeerId>) -> Self {
        let monitor = &cluster.0.monitor;
        let silent = monitor.expired_pings();
        let columns = members.into_iter().map(|member| PeerColumn {
            member_no: member.number,
            ipfs_id: monitor
                .last_ping(&member.peer)
                .and_then(|ping| ping.ipfs_id),
            ping_expired: silent.contains(&member.peer),
            uncounted: monitor.uncounted_store(&member.peer),
            is_live: monitor.is_live(&member) && cluster.may_respond(&member),
            is_silent: cluster.is_silent(&member.peer) && !silent.contains(&member.peer),
            has_unassigned_damage: monitor.report_of(&member.peer).has_unassigned_damage,
            name: member.name,
            peer: member.peer,
        });
        let (peers, hidden) = columns.partition(|it| local.is_none_or(|local| *local == it.peer));
        Self {
            peers,
            hidden,
            local_only: local.is_some(),
            shows_sharded: local.is_some(),
            shows_last_error: false,
        }
    }

    /// Turns the reports of holders whose stores do not count into errors.
    pub(super) fn discount_stores(&self, pin: &Pin, info: &mut GlobalPinInfo) {
        for column in self
            .peers
            .iter()
            .filter(|column| pin.is_held_by(&column.peer))
        {
            if let (Some(fault), Some(shown)) =
                (&column.uncounted, info.peer_map.get_mut(&column.peer))
            {
                super::copies::discount(shown, TrackerStatus::ClusterError, fault.describe());
            }
        }
    }

    /// Returns the status of a pin.
    pub(crate) fn pin_status(&self, pin: &Pin, tables: &TablesView<'_>) -> GlobalPinInfo {
        let holders = pin.spec.holders();
        let show = |column: &PeerColumn| match holders {
            Holders::NoPeer if self.shows_sharded => (TrackerStatus::Sharded, None),
            Holders::NoPeer => (TrackerStatus::Remote, None),
            Holders::Allocated { .. } if !pin.allocations.contains(&column.peer) => {
                (TrackerStatus::Remote, None)
            }
            _ if column.ping_expired => (TrackerStatus::ClusterError, None),
            _ => match tables.status(&column.peer, pin.seq, pin.rev) {
                Some((PinPhase::Pinned, _)) if column.lacks_store() => {
                    (TrackerStatus::ClusterError, None)
                }
                Some((phase, attempt)) => (phase.into(), attempt),
                None => (TrackerStatus::PinQueued, None),
            },
        };
        GlobalPinInfo {
            cid: pin.spec.cid,
            name: pin.spec.name.clone(),
            allocations: Some(pin.allocations.clone()),
            origins: Some(pin.spec.origins.clone()),
            created: Time::from(pin.submitted_at).whole_seconds(),
            metadata: Some(without_names(&pin.spec.metadata)).filter(|m| !m.is_empty()),
            peer_map: self.peer_map(pin.submitted_at, show),
        }
    }

    /// Returns the status of a CID that is not pinned. Some peers may still have to unpin it.
    pub(crate) fn unpinned_status(
        &self,
        cid: Cid,
        tombstone: Option<&Tombstone>,
        tables: &TablesView<'_>,
        now: Timestamp,
    ) -> GlobalPinInfo {
        let show = |column: &PeerColumn| {
            let tombstone = tombstone.filter(|t| t.holders.contains(&column.peer));
            let status = tombstone.and_then(|t| tables.status(&column.peer, t.seq, t.rev));
            match status {
                Some(_) if column.ping_expired => (TrackerStatus::ClusterError, None),
                Some((phase, attempt)) => (phase.into(), attempt),
                None => (TrackerStatus::Unpinned, None),
            }
        };
        let created = if self.local_only {
            Time::default()
        } else {
            Time::from(now)
        };
        GlobalPinInfo {
            cid,
            name: String::new(),
            allocations: (!self.local_only).then(Vec::new),
            origins: None,
            created,
            metadata: None,
            peer_map: self.peer_map(now, show),
        }
    }

    /// Returns whether the status contains the last error. A queued pin without failed attempts
    /// waits for the IPFS node, and the error contains the reason.
    fn shows_error(&self, status: TrackerStatus, attempt: &AttemptInfo) -> bool {
        use TrackerStatus::{ClusterError, PinError, UnexpectedlyUnpinned, UnpinError};
        self.shows_last_error
            || attempt.attempts == 0
            || matches!(
                status,
                ClusterError | PinError | UnexpectedlyUnpinned | UnpinError
            )
    }

    fn peer_map<'a>(
        &self,
        since: Timestamp,
        show: impl Fn(&PeerColumn) -> PeerStatus<'a>,
    ) -> BTreeMap<PeerId, PinInfoShort> {
        let short = |column: &PeerColumn| {
            let (status, attempt) = show(column);
            let fault = column.uncounted.as_ref().filter(|_| {
                !column.ping_expired
                    && matches!(status, TrackerStatus::Pinned | TrackerStatus::ClusterError)
            });
            let error = match attempt {
                _ if status == TrackerStatus::Pinned && column.is_silent => {
                    "the peer does not respond".to_owned()
                }
                _ if fault.is_some() => fault.map(StoreFault::describe).unwrap_or_default(),
                _ if status == TrackerStatus::Pinned && column.has_unassigned_damage => {
                    format!("the peer {}", crate::causes::UNASSIGNED_DAMAGE)
                }
                Some(attempt) if self.shows_error(status, attempt) => attempt.error.clone(),
                Some(_) => String::new(),
                None if status == TrackerStatus::ClusterError => {
                    "no metrics from this peer; it may be down or disconnected".into()
                }
                None => String::new(),
            };
            PinInfoShort {
                peername: column.name.clone(),
                ipfs_peer_id: column.ipfs_id.clone(),
                ipfs_peer_addresses: Vec::new(),
                status,
                timestamp: Time::from(attempt.map_or(since, |a| a.phase_since)).whole_seconds(),
                error,
                // The first attempt counts even if the IPFS node did not respond.
                attempt_count: attempt.map_or(0, |a| {
                    u64::from(a.attempts.max(u32::from(!a.error.is_empty())))
                }),
                priority_pin: false,
            }
        };
        let columns = self.peers.iter();
        columns
            .map(|column| (column.peer.clone(), short(column)))
            .collect()
    }
}

/// Phases that contain few pins in a healthy cluster.
const RARE_PHASES: [PinPhase; 7] = [
    PinPhase::PinQueued,
    PinPhase::Pinning,
    PinPhase::PinError,
    PinPhase::UnpinQueued,
    PinPhase::Unpinning,
    PinPhase::UnpinError,
    PinPhase::UnexpectedlyUnpinned,
];

/// Pins that can match a filter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PinSelection {
    /// All pins, because most of them match.
    All,
    /// Pins that the bitmaps select.
    Indexed {
        /// Selects the pins that are in one of these phases on some peer.
        phases: PhaseSet,
        /// Whether to select the pins of silent peers.
        of_silent_peers: bool,
    },
}

impl PinSelection {
    pub(crate) fn for_filter(filter: StatusFilter) -> Self {
        let common = [
            TrackerStatus::Pinned,
            TrackerStatus::Remote,
            TrackerStatus::Sharded,
        ];
        if filter.is_all() || common.into_iter().any(|status| filter.contains(status)) {
            return Self::All;
        }
        let phases = RARE_PHASES
            .into_iter()
            .filter(|p| filter.contains((*p).into()));
        Self::Indexed {
            phases: phases.collect(),
            of_silent_peers: filter.contains(TrackerStatus::ClusterError),
        }
    }
}

impl Cluster {
    /// Returns the status of all pins. A filter selects peers, and the pins with such a peer.
    pub fn status_all(&self, filter: StatusFilter, local: bool) -> ItemStream<GlobalPinInfo> {
        if self.is_limited() {
            let list = PinList::of_all(PinTypeFilter::ALL, filter, local);
            return self
                .selected_statuses(list, false)
                .map_ok(|listed| listed.info)
                .boxed();
        }
        let cluster = self.clone();
        let pins = pages(move |from| cluster.clone().status_page(filter, local, from));
        if filter.is_all() || !filter.contains(TrackerStatus::UnpinError) {
            return pins;
        }
        let cluster = self.clone();
        let removed = pages(move |from| cluster.clone().failed_unpins_page(filter, local, from));
        pins.chain(removed).boxed()
    }

    /// Returns the status of removed pins that a peer fails to unpin.
    async fn failed_unpins_page(
        self,
        filter: StatusFilter,
        local: bool,
        from: PinSeq,
    ) -> Result<Page<GlobalPinInfo>, ClusterError> {
        let (view, tables) = (self.status_view(local).await?, &self.0.tables);
        let peers = view.peers.iter().map(|column| &column.peer);
        let (phases, limit) = (PhaseSet::from([PinPhase::UnpinError]), LIST_PAGE_PINS_MAX);
        let seqs = tables.read(|tables| tables.pins_in_phases(peers, &phases, from, limit));
        let next = seqs.get(limit - 1).map(|last| last.next());
        let stored = self.read_state(move |state| query::pins_or_tombstones(state, &seqs));
        let (stored, now) = (stored.await?, wall_clock());
        let items = stored.iter().filter_map(|stored| match stored {
            StoredPin::Tombstone(pin) => {
                let info =
                    tables.read(|tables| view.unpinned_status(pin.cid, Some(pin), tables, now));
                apply_filter(filter, info)
            }
            StoredPin::Live(_) => None,
        });
        let items = items.collect();
        Ok(Page { items, next })
    }

    async fn status_page(
        self,
        filter: StatusFilter,
        local: bool,
        from: PinSeq,
    ) -> Result<Page<GlobalPinInfo>, ClusterError> {
        let status_view = StatusView {
            shows_sharded: true,
            ..self.checked_status_view(local).await?
        };
        let tables = self.0.tables.clone();
        let read = self.read_state(move |state| {
            let selection = PinSelection::for_filter(filter);
            let range = (from, LIST_PAGE_PINS_MAX);
            let pins = select_pins(state, &tables, &selection, &status_view, range)?;
            Ok((status_view, pins))
        });
        let (status_view, pins) = read.await?;
        let infos: Vec<GlobalPinInfo> = self.0.tables.read(|tables| {
            let pins = pins.items.iter();
            pins.map(|pin| status_view.pin_status(pin, tables))
                .collect()
        });
        let lists = pins.items.iter().map(|pin| list_of_parts(&pin.spec));
        let shown = infos.into_iter().zip(lists);
        let shown = Vec::from_iter(
            shown.filter_map(|(info, list)| Some((apply_filter(filter, info)?, list))),
        );
        let worst = self.worst_parts(shown.iter().filter_map(|(_, list)| *list).collect());
        let worst = worst.await?;
        let items = shown.into_iter().map(|(mut info, list)| {
            if let Some(part) = list.and_then(|list| worst.get(&list)) {
                part.show_in(&mut info);
            }
            info
        });
        Ok(Page {
            items: items.collect(),
            next: pins.next,
        })
    }
}

/// Removes the peers that do not match the filter. Returns `None` if no peer is left.
pub(crate) fn apply_filter(filter: StatusFilter, mut info: GlobalPinInfo) -> Option<GlobalPinInfo> {
    if !filter.is_all() {
        info.peer_map
            .retain(|_, short| filter.contains(short.status));
    }
    (!info.peer_map.is_empty()).then_some(info)
}

/// Returns at most `limit` pins that can match a filter, starting with the pin `from`.
fn select_pins(
    state: &dyn StateRead,
    tables: &StatusTables,
    selection: &PinSelection,
    status_view: &StatusView,
    (from, limit): (PinSeq, usize),
) -> Result<Page<Pin>, StoreError> {
    let all = || query::pins(state, from, limit, &|_| true);
    let PinSelection::Indexed {
        phases,
        of_silent_peers,
    } = selection
    else {
        return all();
    };
    let queued = phases.contains(&PinPhase::PinQueued);
    if queued && !are_tables_current(state, tables, status_view)? {
        // Pins that changed after the `as_of` of a table are queued there, but are in no bitmap.
        return all();
    }
    let peers = || status_view.peers.iter().map(|column| &column.peer);
    let in_phase = tables.read(|tables| tables.pins_in_phases(peers(), phases, from, limit));
    let mut seqs: BTreeSet<PinSeq> = in_phase.into_iter().collect();
    for column in &status_view.peers {
        let sets = [PinSet::Allocated(column.member_no), PinSet::Everywhere];
        let page = if (column.ping_expired || column.lacks_store()) && *of_silent_peers {
            query::seqs_in_union(state, &sets, from, limit)?
        } else if queued {
            let not_in_table = |segment, pins| {
                let known = tables.read(|tables| tables.known_pins(&column.peer, segment));
                Ok(pins - known)
            };
            query::filtered_seqs(state, &sets, &not_in_table, from, limit)?
        } else {
            continue;
        };
        seqs.extend(page.items);
    }
    // Each source returned its first pins, so the union contains the first pins of all sources.
    let seqs: Vec<PinSeq> = seqs.into_iter().take(limit).collect();
    let next = seqs.last().filter(|_| seqs.len() == limit);
    let next = next.map(|last| last.next());
    let pins = query::pins_or_tombstones(state, &seqs)?.into_iter();
    Ok(Page {
        items: pins.filter_map(StoredPin::live).collect(),
        next,
    })
}

/// Returns whether all status tables include the latest change of the state.
fn are_tables_current(
    state: &dyn StateRead,
    tables: &StatusTables,
    status_view: &StatusView,
) -> Result<bool, StoreError> {
    let rev = StateHeader::load(state)?.rev;
    let behind = |peer: &PeerId| tables.read(|tables| tables.as_of(peer)) < rev;
    Ok(!status_view.peers.iter().any(|column| behind(&column.peer)))
}
