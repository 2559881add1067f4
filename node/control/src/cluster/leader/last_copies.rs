//! Checks that no pin leaves the cluster together with a member.
//!
//! The status tables only select the peers to ask. A copy counts after its holder has confirmed it
//! (`HasPin`), and while the holder is an available member, is allocated, still reports the copy and reports no new damage.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use futures::{StreamExt, stream};
use ipfs_cluster_protocol::{
    api::error::truncate_for_error,
    claim::Owner,
    id::{Cid, MemberNo, PeerId, PinSeq, Rev},
    limits::PAGE_MAX,
    pin::{Holders, Pin, PinPhase, PinSpec},
    placement::Availability,
    repair::SeqSet,
    rpc::{Confirmation, WriteError},
    state::{
        Member, PinSet, StateHeader, StateRead, StoreError,
        query::{self, StoredPin},
    },
    status::PhaseSet,
    tree::is_tree,
};
use roaring::RoaringBitmap;
use tokio::time::{Instant, sleep, sleep_until};

use super::{Leader, damage_watch::DamageWatch};
use crate::{
    cluster::{Cluster, Sender, trash::lost::Search},
    monitor::StoreFault,
    status::StatusTables,
};

/// Maximum number of CIDs in the description of last copies.
const LISTED_CIDS_MAX: usize = 3;
/// Maximum number of pins that are queried concurrently.
const CONCURRENT_QUERIES: usize = 32;
/// Maximum number of failed pins with which an available member can leave. More of them indicate a
/// broken IPFS node, whose disk may still have the content.
const FAILED_PINS_MAX: u64 = 1000;
/// Time that the other peers have to fetch and report the latest pins.
const FETCH_TIMEOUT: Duration = Duration::from_secs(4);
/// Age from which the leader asks for confirmations again before a removal.
pub(crate) const RENEWAL_AGE: Duration = Duration::from_secs(3600);
/// Interval between two passes over the pins.
const PASS_INTERVAL: Duration = Duration::from_millis(100);

/// Pins that may leave the cluster with a member.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LastCopies {
    /// Number of the pins. A lower bound if they are `unconfirmed`.
    pub(crate) count: usize,
    /// CIDs and names of the first pins.
    first: Vec<(Cid, String)>,
    /// Whether other peers report copies of all pins, but have not confirmed these yet.
    pub(crate) unconfirmed: bool,
    /// Reason why the member stays, if these pins are in the trash.
    pub(crate) trash: Option<String>,
}

/// Returns whether the cluster has received the content of a pin. `had_copy` tells whether [`PinSet::HadCopy`] has it.
pub(in crate::cluster) fn had_content(spec: &PinSpec, had_copy: bool) -> bool {
    spec.size > 0 || had_copy
}

impl LastCopies {
    fn add(&mut self, pin: &Pin) {
        self.count += 1;
        if self.first.len() < LISTED_CIDS_MAX {
            self.first
                .push((pin.spec.cid, truncate_for_error(&pin.spec.name)));
        }
    }

    /// Returns the CIDs of the first pins, for messages.
    pub(crate) fn cids(&self) -> String {
        let mut cids = Vec::from_iter(self.first.iter().map(|(cid, _)| cid.to_string()));
        if self.count > cids.len() {
            cids.push("…".to_owned());
        }
        cids.join(", ")
    }

    /// Returns why the member stays.
    pub(crate) fn reason(&self) -> String {
        if let Some(reason) = &self.trash {
            return reason.clone();
        }
        let (count, cids) = (self.count, self.cids());
        let named = self.first.iter().filter(|(_, name)| !name.is_empty());
        let names = String::from_iter(named.map(|(_, name)| format!(" {name:?}")));
        match self.unconfirmed {
            true => format!("the other peers have not verified their copies in time ({cids})"),
            false => format!("no other available peer holds {count} of its pins ({cids}){names}"),
        }
    }
}

/// Check of the pins of a member that leaves. Further passes only ask for the remaining pins.
#[derive(Debug)]
pub(crate) struct LastCopyCheck {
    member: Member,
    is_down: bool,
    sets: Vec<PinSet>,
    /// First pin that was added after the start of the check.
    first_new: PinSeq,
    /// Pins that other members have confirmed.
    confirmed: Arc<BTreeMap<MemberNo, SeqSet>>,
    pub(super) damage: DamageWatch,
    /// Start of the queries for these pins. `None` after their renewal.
    started_at: Option<Instant>,
    /// Failed pins of which the member has confirmed that it stores nothing.
    absent: SeqSet,
    /// Revision at which all pins had other copies. Later rows of the trash do not need the member.
    trash_up_to: Option<Rev>,
    lost_trash: Box<Search>,
    /// Time for which the trash of a drained member waits for its IPFS node.
    store_grace: Option<Duration>,
    store_failed_at: Option<Instant>,
}

/// Pin without a confirmed copy on another member.
#[derive(Debug)]
struct OpenPin {
    pin: Pin,
    /// Other members that report a copy.
    holders: Vec<(MemberNo, PeerId)>,
    /// Whether the last attempt of the leaving member to fetch the pin has failed.
    has_failed: bool,
    /// Whether the table of the leaving member contains the pin.
    is_reported: bool,
    /// Whether the content was uploaded, or a peer has stored it before.
    had_content: bool,
}

impl LastCopyCheck {
    pub(crate) fn member(&self) -> &Member {
        &self.member
    }

    /// Lets the next pass ask the other members for all copies again.
    pub(crate) fn forget_confirmations(&mut self) {
        self.confirmed = Arc::default();
        self.started_at = Some(Instant::now());
    }

    /// Forgets the confirmations if the first ones are too old, and returns whether it does. This
    /// happens only once, because each pass over much content may take that long.
    pub(crate) fn renew(&mut self) -> bool {
        let old = self.started_at.take_if(|at| at.elapsed() >= RENEWAL_AGE);
        if old.is_some() {
            (self.confirmed, self.lost_trash) = Default::default();
        }
        old.is_some()
    }

    /// Omits the pins with the factor -1, which the drain has checked. The trash waits while the member is down.
    pub(crate) fn after_drain(mut self, store_grace: Duration) -> Self {
        self.store_grace = Some(store_grace);
        self.sets.retain(|set| *set != PinSet::Everywhere);
        self
    }

    /// Returns whether the member may store content of a pin.
    fn may_store(&self, open: &OpenPin) -> bool {
        let OpenPin { pin, .. } = open;
        let (is_new, had_content) = (pin.seq >= self.first_new, open.had_content);
        // A busy tree always has new roots. They take effect only after a peer that stays has pinned them.
        let is_root = |owner: &Owner| matches!(owner, Owner::Version(key, _) | Owner::Files(key, _) if is_tree(key));
        let mut owners = pin.claims.iter().flat_map(|claims| &claims.owners);
        if is_new && self.member.is_draining() && pin.is_only_in_trees() && owners.all(is_root) {
            return false;
        }
        if !self.is_down {
            let is_absent = open.has_failed && self.absent.contains(pin.seq);
            return !is_absent && (had_content || !is_new);
        }
        // A member that is down gets no allocations, so it may store each allocated pin.
        let down_since = self.member.down_since;
        let is_later = pin.spec.holders() == Holders::Everywhere
            && !open.is_reported
            && down_since.is_some_and(|since| pin.submitted_at > since);
        !is_new && (had_content || !(open.has_failed || is_later))
    }
}

/// Source of the pins without a confirmed copy.
struct OpenPins {
    leaving: PeerId,
    sets: Vec<PinSet>,
    /// Other members that are available.
    others: Vec<Member>,
    tables: StatusTables,
    /// Copies that count. `None` stands for all reported ones.
    confirmed: Option<Arc<BTreeMap<MemberNo, SeqSet>>>,
}

impl OpenPins {
    /// Returns the pins in a segment that a member reports and has to keep.
    fn reported(
        &self,
        state: &dyn StateRead,
        member: &Member,
        segment: u64,
    ) -> Result<RoaringBitmap, StoreError> {
        let kept = state.set_segment(PinSet::Allocated(member.number), segment)?
            | state.set_segment(PinSet::Everywhere, segment)?;
        let (peer, pinned) = (&member.peer, PhaseSet::from([PinPhase::Pinned]));
        let tables = &self.tables;
        Ok(kept & tables.read(|t| t.phases_in_segment(peer, &pinned, segment)))
    }

    /// Returns a page of the pins, and the start of the next one.
    fn page(
        &self,
        state: &dyn StateRead,
        from: PinSeq,
    ) -> Result<(Vec<OpenPin>, Option<PinSeq>), StoreError> {
        let without_copy = |segment, mut pins: RoaringBitmap| {
            for other in &self.others {
                let reported = self.reported(state, other, segment)?;
                let Some(confirmed) = &self.confirmed else {
                    pins -= reported;
                    continue;
                };
                let confirmed = confirmed.get(&other.number);
                if let Some(confirmed) = confirmed.and_then(|pins| pins.segment(segment)) {
                    pins -= reported & confirmed;
                }
            }
            Ok(pins)
        };
        let page = query::filtered_seqs(state, &self.sets, &without_copy, from, PAGE_MAX)?;
        let segment_of = |seq: &PinSeq| seq.segment_and_offset().0;
        let mut open = Vec::new();
        for seqs in page.items.chunk_by(|a, b| segment_of(a) == segment_of(b)) {
            let segment = seqs.first().map_or(0, segment_of);
            let others = self.others.iter();
            let reported = others.map(|other| Ok((other, self.reported(state, other, segment)?)));
            let reported = reported.collect::<Result<Vec<_>, StoreError>>()?;
            let (failed, known) = self.tables.read(|tables| {
                let failed = tables.failing_pins(&self.leaving, segment);
                (failed, tables.known_pins(&self.leaving, segment))
            });
            let had_copy = state.set_segment(PinSet::HadCopy, segment)?;
            let pins = query::pins_or_tombstones(state, seqs)?.into_iter();
            open.extend(pins.filter_map(StoredPin::live).map(|pin| {
                let offset = pin.seq.segment_and_offset().1;
                let holders = reported.iter().filter(|(_, pins)| pins.contains(offset));
                OpenPin {
                    had_content: had_content(&pin.spec, had_copy.contains(offset)),
                    pin,
                    holders: holders.map(|(m, _)| (m.number, m.peer.clone())).collect(),
                    has_failed: failed.contains(offset),
                    is_reported: known.contains(offset),
                }
            }));
        }
        Ok((open, page.next))
    }
}

impl Leader {
    /// Starts to check the pins of a member. The check works on any peer.
    pub(crate) async fn start_check(&self, member: &Member) -> Result<LastCopyCheck, WriteError> {
        let header = self.read_state(|state| StateHeader::load(state)).await?;
        Ok(LastCopyCheck {
            member: member.clone(),
            is_down: self.0.monitor.availability(member) == Availability::Down,
            sets: vec![PinSet::Allocated(member.number), PinSet::Everywhere],
            first_new: header.next_seq,
            confirmed: Arc::default(),
            damage: DamageWatch::default(),
            started_at: Some(Instant::now()),
            absent: SeqSet::default(),
            trash_up_to: None,
            lost_trash: Box::default(),
            store_grace: None,
            store_failed_at: None,
        })
    }

    /// Waits until other members have confirmed all pins. Returns the remaining ones at `deadline`,
    /// or earlier if no other member fetches them. Copies that have just left with another member
    /// are a task for the repair, and the call does not wait for them.
    pub(crate) async fn wait_for_copies(
        &self,
        check: &mut LastCopyCheck,
        deadline: Instant,
    ) -> Result<Option<LastCopies>, WriteError> {
        let fetched_by = deadline.min(Instant::now() + FETCH_TIMEOUT);
        loop {
            let Some(found) = self.last_copies(check, deadline).await? else {
                return Ok(None);
            };
            let removed_at = *self.0.removed_at.lock();
            let end = match found.unconfirmed {
                true => deadline,
                false if removed_at.is_some_and(|at| at.elapsed() < FETCH_TIMEOUT) => {
                    Instant::now()
                }
                false => fetched_by,
            };
            if Instant::now() + PASS_INTERVAL >= end {
                return Ok(Some(found));
            }
            sleep(PASS_INTERVAL).await;
        }
    }

    /// Returns the pins that may leave the cluster with the member, after one pass over the pins.
    /// Asks other members until `deadline`.
    pub(crate) async fn last_copies(
        &self,
        check: &mut LastCopyCheck,
        deadline: Instant,
    ) -> Result<Option<LastCopies>, WriteError> {
        let others = self.other_stores(&check.member.peer).await?;
        for member in check.damage.update(self, &others) {
            Arc::make_mut(&mut check.confirmed).remove(&member);
            *check.lost_trash = Search::default();
        }
        // Queries are useless while a pin has no other copy at all.
        for unconfirmed in [false, true] {
            let mut found = LastCopies {
                unconfirmed,
                ..LastCopies::default()
            };
            let mut next = Some(PinSeq(0));
            while let Some(from) = next {
                let source = OpenPins {
                    leaving: check.member.peer.clone(),
                    sets: check.sets.clone(),
                    others: others.clone(),
                    tables: self.0.tables.clone(),
                    confirmed: unconfirmed.then(|| check.confirmed.clone()),
                };
                let mut open;
                (open, next) = self.read_state(move |s| source.page(s, from)).await?;
                open.retain(|open| check.may_store(open));
                let answered = self.ask(check, &open, deadline).await;
                let left = open.iter().filter(|open| !answered.contains(open.pin.seq));
                left.for_each(|open| found.add(&open.pin));
                if found.count > 0 && Instant::now() >= deadline {
                    break;
                }
                // Reads of cached rows do not wait, so the pass would starve the other tasks.
                tokio::task::yield_now().await;
            }
            if found.count > 0 {
                (check.trash_up_to, check.lost_trash) = Default::default();
                return Ok(Some(found));
            }
        }
        Box::pin(self.last_trash(check, deadline)).await
    }

    /// Returns the members whose copies count when a peer leaves.
    pub(crate) async fn other_stores(&self, leaving: &PeerId) -> Result<Vec<Member>, WriteError> {
        let (mut others, monitor) = (self.read_state(query::members).await?, &self.0.monitor);
        others.retain(|other| {
            monitor.has_other_store(&other.peer, leaving)
                && monitor.availability(other) != Availability::Down
        });
        Ok(others)
    }

    /// Returns the trash that the member has not handed over yet. For a lost member or store, returns the trash that no other peer has.
    async fn last_trash(
        &self,
        check: &mut LastCopyCheck,
        deadline: Instant,
    ) -> Result<Option<LastCopies>, WriteError> {
        let peer = &check.member.peer;
        let fault = self.0.monitor.uncounted_store(peer);
        let is_silent = fault == Some(StoreFault::Unreachable);
        check.store_failed_at =
            is_silent.then(|| check.store_failed_at.unwrap_or_else(Instant::now));
        let is_lost = match (check.store_grace, check.store_failed_at) {
            (Some(grace), Some(since)) => since.elapsed() >= grace,
            (None, _) if check.is_down => true,
            _ if fault == Some(StoreFault::Loading) => false,
            _ => fault.is_some() && !is_silent,
        };
        let cluster = self.cluster().map_err(WriteError::Unavailable)?;
        let found = |rows: u64, unconfirmed, reason| {
            (rows > 0).then(|| LastCopies {
                count: usize::try_from(rows).unwrap_or(usize::MAX),
                first: Vec::new(),
                unconfirmed,
                trash: Some(reason),
            })
        };
        if is_lost {
            if matches!(fault, Some(StoreFault::Shared(_))) {
                return Ok(None);
            }
            let search = &mut check.lost_trash;
            let has_ended = cluster.search_lost_trash(peer, search, deadline).await;
            let has_ended = has_ended.map_err(|e| WriteError::Unavailable(e.to_string()))?;
            let Some((rows, give_up)) = search.lacking() else {
                let reason = "the other peers still hash the content of the trash";
                return Ok(found((!has_ended).into(), true, reason.to_owned()));
            };
            let reason = format!(
                "no running peer has {rows} of the pins in the trash, and this peer may have them; start it and its IPFS node, or give up all \
                 of them with `peers rm --no-drain`, or one with `ipfs-cluster-ctl {give_up}`"
            );
            return Ok(found(rows as u64, false, reason));
        }
        let left = cluster.trash_left_on(peer, &mut check.trash_up_to).await;
        let (rows, error) = left.map_err(|e| WriteError::Unavailable(e.to_string()))?;
        let unconfirmed = error.is_none() || is_silent;
        let reason = match error {
            None => "the peer still sends content of the trash to other peers".to_owned(),
            Some(error) => format!("content of the trash cannot move: {error}"),
        };
        Ok(found(rows, unconfirmed, reason))
    }

    pub(super) fn cluster(&self) -> Result<Cluster, String> {
        let inner = self.0.cluster.get().and_then(Weak::upgrade);
        Ok(Cluster(
            inner.ok_or("the peer stops")?,
            None,
            Sender::default(),
        ))
    }

    /// Asks the holders of pins for their copies, or else the leaving member whether it lacks a
    /// failed pin. Returns the pins that the responses have made safe.
    async fn ask(&self, check: &mut LastCopyCheck, pins: &[OpenPin], deadline: Instant) -> SeqSet {
        let (leaving, is_down) = (check.member.peer.clone(), check.is_down);
        let query = |index: usize| {
            let (open, leaving) = (&pins[index], &leaving);
            async move {
                let (seq, holders) = (open.pin.seq, &open.holders);
                // Each pin starts with another holder, so that they share the reads.
                let in_turn = holders.iter().cycle().skip(index % holders.len().max(1));
                for (number, peer) in in_turn.take(holders.len()) {
                    if self.ask_for_copy(peer, seq, open.pin.rev).await == Confirmation::Hashed {
                        return Some((seq, Some(*number)));
                    }
                }
                let may_lack = holders.is_empty() && open.has_failed && !is_down;
                let lacks = may_lack
                    && self.ask_for_copy(leaving, seq, Rev(0)).await == Confirmation::Absent;
                lacks.then_some((seq, None))
            }
        };
        let responses = stream::iter(0..pins.len()).map(query);
        let responses = responses.buffer_unordered(CONCURRENT_QUERIES);
        let mut responses = Box::pin(responses.take_until(sleep_until(deadline)));
        let mut safe = SeqSet::default();
        while let Some(response) = responses.next().await {
            match response {
                Some((seq, Some(holder))) => {
                    let confirmed = Arc::make_mut(&mut check.confirmed);
                    confirmed.entry(holder).or_default().insert(seq);
                    safe.insert(seq);
                }
                Some((seq, None)) if check.absent.len() < FAILED_PINS_MAX => {
                    check.absent.insert(seq);
                    safe.insert(seq);
                }
                _ => {}
            }
        }
        safe
    }

    pub(super) async fn ask_for_copy(&self, peer: &PeerId, seq: PinSeq, rev: Rev) -> Confirmation {
        match self.cluster() {
            Ok(cluster) => cluster.ask_for_copy(peer, seq, rev).await,
            Err(reason) => Confirmation::Unknown(reason),
        }
    }
}
