//! Candidates for the placement of a pin: the members with their availability, metrics and reserved
//! space.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use ipfs_cluster_protocol::{
    api::hint::Reason,
    command::{Command, LEVEL_PLACEMENT},
    id::{LogIndex, PeerId, PinSeq},
    pin::{Holders, Pin, PinSpec},
    placement::{
        Availability, Candidate, Candidates, FREE_SPACE, Families, Obstacle, PlacementError,
        PlacementRequest, Reserved, place,
    },
    rpc::WriteError,
    state::query,
};
use ipfs_cluster_runtime::env::wall_clock;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Effect, Leader};
use crate::cluster::health::hints::{limit_hint, placement_hint, rule_hint};

/// Lifetime of a reservation. By then, the metrics of the peer include the pin even if its size is
/// unknown.
const RESERVATION_LIFETIME: Duration = Duration::from_secs(60);
/// Delay after which a peer's free-space metric includes a reserved pin. Subtracting the
/// reservation again would count the pin twice.
const METRIC_DELAY: Duration = Duration::from_secs(5);
/// Window within which reservations are merged.
const MERGE_WINDOW: Duration = Duration::from_secs(2);
/// Maximum age of cached candidates. Metrics expire without an event.
const CACHE_LIFETIME: Duration = Duration::from_millis(20);

/// Space reserved for pins that the metrics of their peers do not include yet. Without
/// reservations, all pins between two metrics would go to the same peer.
#[derive(Debug, Default)]
pub(super) struct Reservations(Mutex<BTreeMap<PeerId, VecDeque<Reservation>>>);

#[derive(Debug, Clone, Copy)]
struct Reservation {
    created_at: Instant,
    space: Reserved,
}

impl Reservation {
    fn is_valid(&self) -> bool {
        self.created_at.elapsed() < RESERVATION_LIFETIME
    }
}

impl Reservations {
    fn add(&self, peers: &[PeerId], space: Reserved) {
        let now = Instant::now();
        let mut all = self.0.lock();
        for peer in peers {
            let reservations = all.entry(peer.clone()).or_default();
            reservations.retain(Reservation::is_valid);
            match reservations.back_mut() {
                Some(last) if now.duration_since(last.created_at) < MERGE_WINDOW => {
                    last.space = last.space.plus(space);
                }
                _ => reservations.push_back(Reservation {
                    created_at: now,
                    space,
                }),
            }
        }
    }

    /// Returns the reserved space that the free-space metric received at `metric_time` does not
    /// include. No metric includes a pin of unknown size before the peer has fetched it.
    fn pending(&self, peer: &PeerId, metric_time: Option<Instant>) -> Reserved {
        let all = self.0.lock();
        let reservations = all.get(peer).into_iter().flatten();
        let valid = reservations.filter(|reservation| reservation.is_valid());
        valid.fold(Reserved::default(), |sum, reservation| {
            let included_from = reservation.created_at + MERGE_WINDOW + METRIC_DELAY;
            let mut space = reservation.space;
            if metric_time.is_some_and(|received| received >= included_from) {
                space.known_bytes = 0;
            }
            sum.plus(space)
        })
    }
}

/// Candidates of the latest placement. Later placements reuse them until a metric or a member
/// changes.
#[derive(Debug, Default)]
pub(super) struct CandidateCache {
    candidates: Candidates,
    metric_times: MetricTimes,
    /// Log index of the member list, and version of the metrics.
    versions: (Option<LogIndex>, u64),
    loaded_at: Option<Instant>,
}

impl CandidateCache {
    fn is_current(&self, versions: (Option<LogIndex>, u64)) -> bool {
        let is_recent = |at: Instant| at.elapsed() < CACHE_LIFETIME;
        self.versions == versions && self.loaded_at.is_some_and(is_recent)
    }
}

/// Time at which this peer received the latest free-space metric of each peer.
type MetricTimes = BTreeMap<PeerId, Instant>;

/// Error of a placement, and the members that cannot store the pin.
type PlacementFailure = (PlacementError, Vec<(PeerId, Obstacle)>);

impl Leader {
    /// Returns all members with their availability, metrics and reserved space.
    pub(crate) async fn candidates(&self) -> Result<Candidates, WriteError> {
        Ok(self.load_candidates().await?.0)
    }

    /// Returns the members for the placement of existing pins, which follow their families.
    pub(crate) async fn candidates_for(&self, pins: &[Pin]) -> Result<Candidates, WriteError> {
        let mut candidates = self.candidates().await?;
        candidates.set_families(self.families(pins).await?);
        Ok(candidates)
    }

    pub(crate) async fn families(&self, pins: &[Pin]) -> Result<Families, WriteError> {
        let cids = Vec::from_iter(pins.iter().map(|pin| pin.spec.cid));
        self.read_state(move |state| query::families(state, cids))
            .await
    }

    async fn load_candidates(&self) -> Result<(Candidates, MetricTimes), WriteError> {
        let members = self.read_state(query::members).await?;
        let (monitor, names) = (&self.0.monitor, &self.0.settings.allocate_by);
        let now = wall_clock();
        let (mut candidates, mut metric_times) =
            (Candidates::new(names.clone()), MetricTimes::new());
        for member in members {
            // An awaited member keeps its pins, even while it is down.
            let availability = if member.is_awaited(now) {
                Availability::Cordoned
            } else {
                monitor.availability(&member)
            };
            let peer = member.peer;
            if let Some(storage) = monitor.storage(&peer) {
                candidates.set_fill(peer.clone(), storage.fill());
            }
            if monitor.store_fault(&peer).is_some() {
                candidates.set_broken_store(peer.clone());
            }
            let free_space = monitor.current_metric(FREE_SPACE, &peer);
            let metric_time = free_space.map(|received| received.arrived);
            metric_times.extend(metric_time.map(|at| (peer.clone(), at)));
            let reserved = self.0.reservations.pending(&peer, metric_time);
            let metric = |name: &String| Some(monitor.current_metric(name, &peer)?.metric);
            let tags = Some(monitor.tags(&peer)).filter(|tags| !tags.is_empty());
            candidates.insert(Candidate {
                tags: tags.unwrap_or(member.labels),
                metrics: names.iter().map(metric).collect(),
                reserved,
                ..Candidate::new(peer, availability)
            });
        }
        Ok((candidates, metric_times))
    }

    /// Checks the rules and the size limit of a pin. All members must support them, because any
    /// member can become the leader or fetch the content.
    pub(super) async fn admit_placement(
        &self,
        spec: &mut PinSpec,
        deadline: Instant,
    ) -> Result<(), WriteError> {
        if !spec.has_placement() {
            return Ok(());
        }
        let applied = spec.apply_placement();
        applied.map_err(WriteError::invalid)?;
        Box::pin(self.ensure_feature_level(LEVEL_PLACEMENT, deadline)).await
    }

    /// Returns `peers` if they meet the rules of the pin. Otherwise, replaces or adds peers.
    pub(super) async fn enforce_rules(
        &self,
        spec: &PinSpec,
        peers: Vec<PeerId>,
    ) -> Result<Vec<PeerId>, WriteError> {
        let rules = spec.placement().rules;
        if rules.is_empty() || self.candidates().await?.satisfy(&rules, &peers) {
            return Ok(peers);
        }
        self.select_peers(spec, &peers, spec.size).await
    }

    /// Reserves space for a pin of `size` bytes at these peers. A size of 0 is unknown.
    pub(crate) fn reserve(&self, peers: &[PeerId], size: u64) {
        if self.1 == Effect::ReservesSpace {
            self.0.reservations.add(peers, Reserved::for_pin(size));
        }
    }

    /// Selects the peers for a pin of `size` bytes by their metrics, and reserves space at the new
    /// ones. `current` contains the peers that store the pin now. A size of 0 is unknown.
    pub(crate) async fn select_peers(
        &self,
        spec: &PinSpec,
        current: &[PeerId],
        size: u64,
    ) -> Result<Vec<PeerId>, WriteError> {
        self.select_other_peers(spec, current, &[], size).await
    }

    /// Adds peers for the holders of a pin that are down, for a client that cannot wait for the repair. Releases no copy.
    /// Returns whether enough peers can store the pin.
    pub(crate) async fn replace_holders(&self, seq: PinSeq) -> Result<bool, WriteError> {
        let pin = self.read_state(move |state| query::live_pins(state, &[seq]));
        let pin = pin.await?.pop().ok_or(WriteError::NotPinned)?;
        let mut added = match self
            .select_peers(&pin.spec, &pin.allocations, pin.spec.size)
            .await
        {
            Err(WriteError::Invalid(_)) => return Ok(false),
            selected => selected?,
        };
        added.retain(|peer| !pin.allocations.contains(peer));
        if !added.is_empty() {
            self.propose_internal(Command::SetAllocations {
                seq,
                if_rev: pin.rev,
                allocations: [pin.allocations, added].concat(),
                confirmed_holders: Vec::new(),
            })
            .await?;
        }
        Ok(true)
    }

    /// Selects peers like [`Self::select_peers`], but none of the `excluded` ones.
    pub(crate) async fn select_other_peers(
        &self,
        spec: &PinSpec,
        current: &[PeerId],
        excluded: &[PeerId],
        size: u64,
    ) -> Result<Vec<PeerId>, WriteError> {
        let inner = &self.0;
        let versions = (
            inner.consensus.members().borrow().index,
            inner.monitor.version(),
        );
        if !inner.candidate_cache.lock().is_current(versions) {
            let (candidates, metric_times) = self.load_candidates().await?;
            *inner.candidate_cache.lock() = CandidateCache {
                candidates,
                metric_times,
                versions,
                loaded_at: Some(Instant::now()),
            };
        }
        let started_at = std::time::Instant::now();
        let rules = spec.placement().rules;
        let request = PlacementRequest {
            size,
            excluded,
            ..PlacementRequest::new(spec, &rules, current)
        };
        match self.place_and_reserve(&request) {
            Ok(selected) => {
                if self.1 == Effect::ReservesSpace {
                    inner.placement_time.record(started_at);
                }
                Ok(selected)
            }
            Err((error, mut obstacles)) => {
                let members = self.read_state(query::members).await.unwrap_or_default();
                let min = match spec.holders() {
                    Holders::Allocated { min, .. } => min as usize,
                    _ => 0,
                };
                if min > members.len() {
                    // Removing the obstacles would not help.
                    obstacles.clear();
                }
                let hint = match &error {
                    PlacementError::Rule(rule) => rule_hint(
                        rule,
                        size,
                        &inner.candidate_cache.lock().candidates,
                        &members,
                    ),
                    PlacementError::NotEnoughPeers {
                        needed, available, ..
                    } => {
                        let hint = placement_hint(&spec.cid, &obstacles, &members);
                        // The numbers in the message of Go IPFS Cluster leave out the holders.
                        match min.saturating_sub(*needed) {
                            0 => hint,
                            held => format!(
                                "the pin needs {min} peers, and only {} can store it; {hint}",
                                held + available
                            ),
                        }
                    }
                };
                // The error of a streamed upload has no hint.
                let message = match limit_hint(&inner.monitor, &obstacles, &members) {
                    Some(step) => format!("{error} (storage limit reached; {step})"),
                    None => error.to_string(),
                };
                Err(WriteError::Invalid(Reason::new(message, hint)))
            }
        }
    }

    /// Selects peers from the cached candidates. Returns the obstacles if there are too few.
    fn place_and_reserve(
        &self,
        request: &PlacementRequest<'_>,
    ) -> Result<Vec<PeerId>, PlacementFailure> {
        let inner = &self.0;
        // Held until the space is reserved, so that concurrent pins see the reservation.
        let mut cache = inner.candidate_cache.lock();
        let CandidateCache {
            candidates,
            metric_times,
            ..
        } = &mut *cache;
        candidates.set_reserved(|peer| {
            let metric_time = metric_times.get(peer).copied();
            inner.reservations.pending(peer, metric_time)
        });
        let selected = place(request, candidates).map_err(|e| {
            tracing::info!(cid = %request.cid, ?candidates, error = %e, "failed to place pin");
            let obstacles = candidates.obstacles(request.size, request.rules);
            let obstacles = obstacles.filter_map(|(peer, found)| Some((peer.clone(), found?)));
            (e, obstacles.collect())
        })?;
        let is_new = |peer: &&PeerId| !request.holders.contains(peer);
        let new_holders: Vec<PeerId> = selected.iter().filter(is_new).cloned().collect();
        self.reserve(&new_holders, request.size);
        Ok(selected)
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_tests::stubs::peer;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn known_size_is_reserved_until_metric_includes_it() {
        let reservations = Reservations::default();
        let known = |metric_time| reservations.pending(&peer(1), metric_time).known_bytes;
        reservations.add(&[peer(1)], Reserved::for_pin(100));
        let reserved_at = Instant::now();
        assert_eq!((known(None), known(Some(reserved_at))), (100, 100));
        tokio::time::advance(Duration::from_secs(10)).await;
        assert_eq!(
            known(Some(reserved_at + Duration::from_secs(1))),
            100,
            "metric is too early"
        );
        reservations.add(&[peer(1)], Reserved::for_pin(7));
        assert_eq!(
            known(Some(Instant::now())),
            7,
            "metric includes the first pin"
        );
        tokio::time::advance(RESERVATION_LIFETIME).await;
        assert_eq!(known(None), 0, "reservation expired");
    }

    #[tokio::test(start_paused = true)]
    async fn unknown_size_stays_reserved_for_full_lifetime() {
        let reservations = Reservations::default();
        reservations.add(&[peer(1)], Reserved::for_pin(0));
        tokio::time::advance(Duration::from_secs(30)).await;
        assert_eq!(
            reservations.pending(&peer(1), Some(Instant::now())),
            Reserved::for_pin(0)
        );
        tokio::time::advance(RESERVATION_LIFETIME).await;
        assert_eq!(reservations.pending(&peer(1), None), Reserved::default());
    }
}
