//! Monitors the health of the cluster members.
//!
//! Each member gossips its metrics: a ping, free space, the length of the pin queue, and tags.
//! [`Monitor`] keeps the latest metrics of all members and raises alerts about expired metrics and
//! wrong clocks. Gossip can be lost, so the monitor queries a silent member before it raises an
//! alert.
//!
//! `publish` sends the metrics of this peer. `ipfs_peering` connects the IPFS nodes of the members
//! with each other.
//!
//! **Invariants:** a metric expires one TTL after its arrival on the monotonic clock of this peer,
//! so a wrong wall clock makes no member look dead. The monitor never acts on its observations.

mod ipfs_peering;
mod jumps;
mod publish;
mod report;
mod storage;
#[cfg(test)]
mod tests;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use ipfs_cluster_protocol::{
    gossip::{Metric, MetricVersion, MetricsMessage},
    id::PeerId,
    limits::METRICS_PER_PEER_MAX,
    placement::{Availability, FREE_SPACE, TAG_PREFIX},
    state::Member,
    time::{Timestamp, millis},
};
use ipfs_cluster_runtime::{
    env::wall_clock,
    net::{GossipMessage, Net, Topic},
    worker::Tasks,
};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, mpsc, watch},
    time::{Instant, sleep_until},
};

pub(crate) use self::publish::gateway_url;
pub use self::publish::{CertificateProblem, Ping, Settings};
pub use self::publish::{Sampler, pin_sizes, start_publishing};
pub(crate) use self::{
    report::{OwnProblem, PeerReport, StoreFault},
    storage::Storage,
};

/// Name of the metric that shows that a peer is alive.
pub const PING: &str = "ping";
/// Name of the metric with the size of the IPFS repository.
const REPO_SIZE: &str = "reposize";
/// Name of the alert about a wrong clock.
pub const CLOCK_ALERT: &str = "clock";
/// Maximum offset of a correct clock from the median of the members' clocks, in milliseconds.
pub const CLOCK_OFFSET_MAX_MS: u64 = 10_000;
/// Maximum TTL of a metric, in milliseconds.
const METRIC_TTL_MS_MAX: u64 = 24 * 3600 * 1000;
/// Time after the first ping in which the first metrics of other kinds arrive.
const MISSING_METRIC_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of alerts. Further alerts wait until others end.
const ALERTS_MAX: usize = 1000;

/// Metric of a member with the time of its arrival.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReceivedMetric {
    /// Metric as the member sent it.
    pub metric: Metric,
    /// Wall-clock time of the arrival, for display only.
    pub received_at: Timestamp,
    /// Monotonic time of the arrival.
    pub arrived: Instant,
}

impl ReceivedMetric {
    fn new(metric: Metric) -> Self {
        Self {
            metric,
            received_at: wall_clock(),
            arrived: Instant::now(),
        }
    }

    /// Returns the wall-clock time at which the metric expires, for display only.
    #[must_use]
    pub fn expires_at(&self) -> Timestamp {
        self.received_at.plus_ms(self.metric.ttl_ms)
    }

    fn age_ms(&self) -> u64 {
        millis(self.arrived.elapsed())
    }

    fn is_current(&self) -> bool {
        self.age_ms() < self.metric.ttl_ms
    }

    fn alert_key(&self) -> (PeerId, String) {
        (self.metric.peer.clone(), self.metric.name.clone())
    }

    /// Returns by how many milliseconds the sender's clock is ahead of the local one. The local
    /// clock may have changed since the arrival.
    fn clock_offset_ms(&self) -> i64 {
        let theirs = self.metric.taken_at.plus_ms(self.age_ms());
        i64::try_from(i128::from(theirs.0) - i128::from(wall_clock().0)).unwrap_or(i64::MAX)
    }
}

/// Problem that lasts until its cause ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Alert {
    /// Expired metric, or a description of another problem in the same form.
    pub metric: ReceivedMetric,
    /// Start of the alert.
    pub raised_at: Timestamp,
    /// Orders the alerts.
    number: u64,
}

/// Metrics of one member.
#[derive(Debug)]
struct MemberMetrics {
    /// Time at which the monitor started to listen to the member.
    since: Instant,
    /// Arrival time of the first ping.
    first_ping: Option<Instant>,
    latest: BTreeMap<String, ReceivedMetric>,
    reported: report::Reported,
    has_other_history: bool,
}

impl MemberMetrics {
    fn current(&self, name: &str) -> Option<&ReceivedMetric> {
        let latest = self.latest.get(name);
        latest.filter(|received| received.metric.valid && received.is_current())
    }
}

#[derive(Debug, Default)]
struct State {
    members: BTreeMap<PeerId, MemberMetrics>,
    /// Alerts by peer and metric.
    alerts: BTreeMap<(PeerId, String), Alert>,
    last_alert: u64,
}

impl State {
    /// Returns whether the alert is new.
    fn raise(&mut self, metric: ReceivedMetric) -> bool {
        let key = metric.alert_key();
        if self.alerts.contains_key(&key) || self.alerts.len() >= ALERTS_MAX {
            return false;
        }
        self.last_alert += 1;
        let alert = Alert {
            metric,
            raised_at: wall_clock(),
            number: self.last_alert,
        };
        self.alerts.insert(key, alert);
        true
    }

    /// Returns the expired metrics without an alert.
    fn newly_expired(&self) -> impl Iterator<Item = &ReceivedMetric> {
        let all = self.members.values().flat_map(|m| m.latest.values());
        all.filter(|r| !r.is_current() && !self.alerts.contains_key(&r.alert_key()))
    }
}

#[derive(Debug)]
struct Shared {
    local_peer: PeerId,
    first_ping_timeout: Duration,
    state: Mutex<State>,
    /// Number of changes to the members and their metrics.
    version: AtomicU64,
    /// Notified when the value of another member's ping changes.
    pings_changed: Notify,
    jumps: Mutex<jumps::Jumps>,
    own_report: watch::Sender<PeerReport>,
    own_store: watch::Sender<Option<PeerId>>,
}

impl Shared {
    /// Returns whether the last ping of another member has expired or never arrived.
    fn is_ping_expired(&self, peer: &PeerId, metrics: &MemberMetrics) -> bool {
        *peer != self.local_peer
            && match metrics.latest.get(PING) {
                Some(ping) => !ping.is_current(),
                None => metrics.since.elapsed() >= self.first_ping_timeout,
            }
    }
}

/// Metrics and alerts of the cluster members, as observed by this peer. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Monitor(Arc<Shared>);

impl Monitor {
    /// Returns a monitor without members. `ping_ttl` is also the time that a member has for its
    /// first ping.
    #[must_use]
    pub fn new(local_peer: PeerId, ping_ttl: Duration) -> Self {
        Self(Arc::new(Shared {
            local_peer,
            first_ping_timeout: ping_ttl,
            state: Mutex::default(),
            version: AtomicU64::new(0),
            pings_changed: Notify::new(),
            jumps: Mutex::default(),
            own_report: watch::Sender::default(),
            own_store: watch::Sender::default(),
        }))
    }

    /// Replaces the list of members. Drops the metrics and alerts of other peers.
    pub fn set_members(&self, members: &BTreeSet<PeerId>) {
        let mut state = self.0.state.lock();
        state.members.retain(|peer, _| members.contains(peer));
        state.alerts.retain(|(peer, _), _| members.contains(peer));
        for peer in members {
            let member = state.members.entry(peer.clone());
            member.or_insert_with(|| MemberMetrics {
                since: Instant::now(),
                first_ping: None,
                latest: BTreeMap::new(),
                reported: report::Reported::default(),
                has_other_history: false,
            });
        }
        drop(state);
        self.0.version.fetch_add(1, Ordering::Relaxed);
    }

    /// Records a metric that has just arrived, and ends the alert about it.
    ///
    /// Drops metrics of peers that are not members, and metrics that are late, repeated or
    /// replayed. An older metric does not show that its peer is alive, even after the latest one
    /// has expired.
    pub fn record(&self, mut metric: Metric) {
        metric.ttl_ms = metric.ttl_ms.min(METRIC_TTL_MS_MAX);
        let mut state = self.0.state.lock();
        let Some(member) = state.members.get_mut(&metric.peer) else {
            return;
        };
        let is_new_value = match member.latest.get(&metric.name) {
            Some(latest) if latest.metric.version >= metric.version => return,
            Some(latest) => latest.metric.value != metric.value,
            None => {
                if member.latest.len() >= METRICS_PER_PEER_MAX {
                    member.latest.retain(|_, received| received.is_current());
                }
                if member.latest.len() >= METRICS_PER_PEER_MAX {
                    return;
                }
                true
            }
        };
        if is_new_value && metric.name == PING {
            member.first_ping.get_or_insert_with(Instant::now);
            let store = member.reported.update(&metric.value);
            if metric.peer == self.0.local_peer && *self.0.own_store.borrow() != store {
                self.0.own_store.send_replace(store);
            }
        }
        let received = ReceivedMetric::new(metric);
        let key = received.alert_key();
        member.latest.insert(key.1.clone(), received);
        let alert = state.alerts.remove(&key);
        drop(state);
        self.0.version.fetch_add(1, Ordering::Relaxed);
        let (peer, name) = key;
        if alert.is_some() {
            tracing::info!(%peer, name, "alert ended");
        }
        if is_new_value && name == PING && peer != self.0.local_peer {
            self.0.pings_changed.notify_one();
        }
    }

    /// Returns a number that grows with each change of the members and their metrics.
    pub(crate) fn version(&self) -> u64 {
        self.0.version.load(Ordering::Relaxed)
    }

    /// Returns a metric of a member if it is valid and has not expired.
    #[must_use]
    pub fn current_metric(&self, name: &str, peer: &PeerId) -> Option<ReceivedMetric> {
        let state = self.0.state.lock();
        state.members.get(peer)?.current(name).cloned()
    }

    /// Returns the valid metrics of a name that have not expired, sorted by peer.
    #[must_use]
    pub fn current_metrics(&self, name: &str) -> Vec<ReceivedMetric> {
        let state = self.0.state.lock();
        let metrics = state.members.values().filter_map(|m| m.current(name));
        metrics.cloned().collect()
    }

    /// Returns the names of all known metrics.
    #[must_use]
    pub fn metric_names(&self) -> BTreeSet<String> {
        let state = self.0.state.lock();
        let names = state.members.values().flat_map(|m| m.latest.keys());
        names.cloned().collect()
    }

    /// Returns the current tags of a member by the names of their metrics.
    pub(crate) fn tags(&self, peer: &PeerId) -> BTreeMap<String, String> {
        let state = self.0.state.lock();
        let Some(member) = state.members.get(peer) else {
            return BTreeMap::new();
        };
        let names = member.latest.keys();
        let tags = names.filter(|name| name.starts_with(TAG_PREFIX));
        let current = tags.filter_map(|name| member.current(name));
        current
            .map(|tag| (tag.metric.name.clone(), tag.metric.value.clone()))
            .collect()
    }

    /// Returns the metrics of this peer, each with its remaining TTL.
    pub(crate) fn own_metrics(&self) -> Vec<Metric> {
        let state = self.0.state.lock();
        let own = state.members.get(&self.0.local_peer).into_iter();
        let current = own
            .flat_map(|m| m.latest.values())
            .filter(|r| r.is_current());
        let remaining = current.map(|received| Metric {
            ttl_ms: received.metric.ttl_ms.saturating_sub(received.age_ms()),
            ..received.metric.clone()
        });
        remaining.collect()
    }

    /// Returns the latest ping of a member, even if it has expired.
    #[must_use]
    pub fn last_ping(&self, peer: &PeerId) -> Option<Ping> {
        let state = self.0.state.lock();
        Ping::from_json(&state.members.get(peer)?.latest.get(PING)?.metric.value)
    }

    /// Returns the arrival time of the latest ping of a peer, even if the ping has expired.
    #[must_use]
    pub fn last_seen(&self, peer: &PeerId) -> Option<Timestamp> {
        let state = self.0.state.lock();
        let ping = state.members.get(peer)?.latest.get(PING)?;
        Some(ping.received_at)
    }

    /// Returns whether a member has sent a ping since the start of this peer.
    #[must_use]
    pub fn has_responded(&self, peer: &PeerId) -> bool {
        *peer == self.0.local_peer || self.last_seen(peer).is_some()
    }

    /// Returns whether the metrics with these names have arrived from all members. A member that
    /// sends no ping within `timeout` counts as down, and a member may lack some of the metrics.
    #[must_use]
    pub fn has_first_metrics(&self, names: &[String], timeout: Duration) -> bool {
        let state = self.0.state.lock();
        let is_known = |(peer, member): (&PeerId, &MemberMetrics)| match member.first_ping {
            Some(first_ping) => {
                names.iter().all(|name| member.latest.contains_key(name))
                    || first_ping.elapsed() >= MISSING_METRIC_TIMEOUT
            }
            None => *peer != self.0.local_peer && member.since.elapsed() >= timeout,
        };
        !state.members.is_empty() && state.members.iter().all(is_known)
    }

    /// Returns the free space for pins on a member, which may be 0. `total` is the maximum size of
    /// its IPFS repository.
    #[must_use]
    pub fn free_bytes(&self, peer: &PeerId, total: Option<u64>) -> Option<u64> {
        let state = self.0.state.lock();
        let latest = &state.members.get(peer)?.latest;
        let bytes = |name: &str| -> Option<u64> {
            let received = latest.get(name).filter(|received| received.is_current());
            received?.metric.value.parse().ok()
        };
        bytes(FREE_SPACE).or_else(|| Some(total?.saturating_sub(bytes(REPO_SIZE)?)))
    }

    /// Returns the pings of the other members that have not expired.
    fn pings_of_others(&self) -> Vec<Ping> {
        let pings = self.current_metrics(PING).into_iter();
        let others = pings.filter(|ping| ping.metric.peer != self.0.local_peer);
        others
            .filter_map(|ping| Ping::from_json(&ping.metric.value))
            .collect()
    }

    /// Returns the other members whose ping has expired or never arrived.
    #[must_use]
    pub fn expired_pings(&self) -> BTreeSet<PeerId> {
        let state = self.0.state.lock();
        let members = state.members.iter();
        let expired = members.filter(|(peer, metrics)| self.0.is_ping_expired(peer, metrics));
        expired.map(|(peer, _)| peer.clone()).collect()
    }

    /// Returns the availability of a member, according to the state and to its pings.
    #[must_use]
    pub fn availability(&self, member: &Member) -> Availability {
        let is_ping_expired = || {
            let state = self.0.state.lock();
            let metrics = state.members.get(&member.peer);
            metrics.is_some_and(|metrics| self.0.is_ping_expired(&member.peer, metrics))
        };
        if member.down_since.is_some() || is_ping_expired() {
            Availability::Down
        } else if member.is_draining() {
            Availability::Draining
        } else if member.is_cordoned(wall_clock()) {
            Availability::Cordoned
        } else {
            Availability::Up
        }
    }

    /// Returns whether the copies of a member count: it and its IPFS node respond.
    pub(crate) fn is_live(&self, member: &Member) -> bool {
        self.availability(member) != Availability::Down
            && self.uncounted_store(&member.peer).is_none()
    }

    /// Returns all alerts, the newest first.
    #[must_use]
    pub fn alerts(&self) -> Vec<Alert> {
        let mut alerts: Vec<Alert> = self.0.state.lock().alerts.values().cloned().collect();
        alerts.sort_unstable_by_key(|alert| Reverse(alert.number));
        alerts
    }

    /// Raises an alert that no expired metric causes. An existing alert only gets the value.
    pub fn raise_alert(&self, name: &str, peer: &PeerId, value: String) {
        let metric = ReceivedMetric::new(Metric {
            name: name.to_owned(),
            peer: peer.clone(),
            value: value.clone(),
            weight: 0,
            partitionable: false,
            valid: true,
            version: MetricVersion::default(),
            taken_at: wall_clock(),
            ttl_ms: 0,
        });
        let mut state = self.0.state.lock();
        if let Some(alert) = state.alerts.get_mut(&metric.alert_key()) {
            alert.metric.metric.value = value;
        } else if state.raise(metric) {
            tracing::warn!(%peer, name, value, "alert");
        }
    }

    /// Ends an alert of [`Self::raise_alert`].
    pub fn clear_alert(&self, name: &str, peer: &PeerId) {
        let key = (peer.clone(), name.to_owned());
        let cleared = self.0.state.lock().alerts.remove(&key);
        if cleared.is_some() {
            tracing::info!(%peer, name, "alert ended");
        }
    }

    /// Returns the other members with an expired metric that has no alert yet.
    fn peers_to_query(&self) -> BTreeSet<PeerId> {
        let state = self.0.state.lock();
        let peers = state.newly_expired().map(|received| &received.metric.peer);
        peers
            .filter(|peer| **peer != self.0.local_peer)
            .cloned()
            .collect()
    }

    /// Raises alerts about expired metrics, and updates the alert about the local clock.
    fn update_alerts(&self) {
        let mut state = self.0.state.lock();
        let mut expired: Vec<ReceivedMetric> = state.newly_expired().cloned().collect();
        expired.retain(|metric| state.raise(metric.clone()));
        drop(state);
        for ReceivedMetric { metric, .. } in expired {
            tracing::warn!(peer = %metric.peer, name = metric.name, "alert: metric expired");
        }
        let ahead = self.clock_ahead_ms();
        if ahead.unsigned_abs() > CLOCK_OFFSET_MAX_MS {
            let text = format!("{ahead} ms ahead of the median of the members' clocks");
            self.raise_alert(CLOCK_ALERT, &self.0.local_peer, text);
        } else {
            self.clear_alert(CLOCK_ALERT, &self.0.local_peer);
        }
    }
}

/// Comparison of the members' wall clocks.
impl Monitor {
    /// Returns whether the clocks of more than half of the members agree with the local one. Two
    /// such majorities cannot confirm different times.
    #[must_use]
    pub fn clock_is_confirmed(&self) -> bool {
        let offsets = self.clock_offsets_ms().into_iter();
        let agreeing = offsets.filter(|ms| ms.unsigned_abs() <= CLOCK_OFFSET_MAX_MS);
        (agreeing.count() + 1) * 2 > self.0.state.lock().members.len()
    }

    /// Returns the current time. If the clock of this peer is wrong, the median of the members'
    /// clocks corrects it.
    #[must_use]
    pub fn corrected_clock(&self) -> Timestamp {
        let (now, ahead) = (wall_clock(), self.clock_ahead_ms());
        match ahead.unsigned_abs() > CLOCK_OFFSET_MAX_MS {
            true => Timestamp(now.0.saturating_add_signed(ahead.saturating_neg())),
            false => now,
        }
    }

    /// Returns by how many milliseconds the clock of each member is ahead of the median.
    #[must_use]
    pub fn clock_deviations_ms(&self) -> BTreeMap<PeerId, i64> {
        let local = self.clock_ahead_ms();
        let state = self.0.state.lock();
        let deviation = |(peer, member): (&PeerId, &MemberMetrics)| {
            let ahead = match *peer == self.0.local_peer {
                true => local,
                false => member
                    .current(PING)?
                    .clock_offset_ms()
                    .saturating_add(local),
            };
            Some((peer.clone(), ahead))
        };
        state.members.iter().filter_map(deviation).collect()
    }

    /// Returns by how many milliseconds the local clock is ahead of the median of all members.
    fn clock_ahead_ms(&self) -> i64 {
        let mut offsets = self.clock_offsets_ms();
        offsets.push(0);
        offsets.sort_unstable();
        let upper = offsets[offsets.len() / 2];
        let lower = offsets[(offsets.len() - 1) / 2];
        // With an even number of clocks, the local clock gets the benefit of the doubt.
        let median = if upper.unsigned_abs() < lower.unsigned_abs() {
            upper
        } else {
            lower
        };
        median.saturating_neg()
    }

    /// Returns by how many milliseconds the clocks of the other members are ahead of the local one.
    fn clock_offsets_ms(&self) -> Vec<i64> {
        let state = self.0.state.lock();
        let members = state.members.iter();
        let others = members.filter(|(peer, _)| **peer != self.0.local_peer);
        others
            .filter_map(|(_, member)| Some(member.current(PING)?.clock_offset_ms()))
            .collect()
    }
}

/// Requests the latest metrics of a peer. Returns none if the peer does not respond in time.
pub type MetricsQuery = Arc<dyn Fn(PeerId) -> BoxFuture<'static, Vec<Metric>> + Send + Sync>;

/// Starts the task that receives the metrics of the members and updates the alerts.
pub fn start(
    monitor: &Monitor,
    net: &Net,
    check_interval: Duration,
    query: MetricsQuery,
    workers: &mut Tasks,
) {
    let messages = net.subscribe(Topic::Metrics);
    let monitor = monitor.clone();
    workers.spawn("monitor", run(monitor, messages, check_interval, query));
}

/// Runs until the network stops.
async fn run(
    monitor: Monitor,
    mut messages: mpsc::Receiver<GossipMessage>,
    check_interval: Duration,
    query: MetricsQuery,
) {
    let mut check_at = Instant::now() + check_interval;
    let mut queries = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some((peer, metrics)) = queries.next() => {
                record_response(&monitor, &peer, metrics);
                if queries.is_empty() {
                    monitor.update_alerts();
                }
            }
            () = sleep_until(check_at) => {
                check_at = Instant::now() + check_interval;
                if queries.is_empty() {
                    let silent = monitor.peers_to_query().into_iter();
                    queries.extend(silent.map(|peer| {
                        query(peer.clone()).map(|metrics| (peer, metrics))
                    }));
                }
                if queries.is_empty() {
                    monitor.update_alerts();
                }
            }
            message = messages.recv() => match message {
                Some(message) => record_message(&monitor, &message),
                None => return,
            },
        }
    }
}

/// Records the metrics in the response of a peer, except those of other peers.
fn record_response(monitor: &Monitor, peer: &PeerId, metrics: Vec<Metric>) {
    let own = metrics.into_iter().filter(|metric| metric.peer == *peer);
    for metric in own.take(METRICS_PER_PEER_MAX) {
        monitor.record(metric);
    }
}

fn record_message(monitor: &Monitor, message: &GossipMessage) {
    match MetricsMessage::decode(&message.from, &message.body) {
        Ok(message) => message.metrics.into_iter().for_each(|m| monitor.record(m)),
        Err(e) => tracing::debug!(peer = %message.from, error = %e, "received invalid metrics"),
    }
}
