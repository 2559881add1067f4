//! Samples and publishes the metrics of this peer.
//!
//! Each kind of metric has its own task, so a slow IPFS node does not delay the pings. A metric is
//! published again after half of its TTL, after a quarter if the sample failed, and shortly after a
//! peer connects.
//!
//! The value of the ping metric is JSON in the format of Go IPFS Cluster, with additional fields
//! ([`Ping`]).

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::future::BoxFuture;
use ipfs_cluster_consensus::storage::StateStore;
use ipfs_cluster_ipfs::{Capacity, Reach, SharedIpfs, embedded::server_url};
use ipfs_cluster_protocol::{
    api::network::Reachability,
    gossip::{Metric, MetricVersion, MetricsMessage},
    id::{PeerId, PinSeq},
    limits::{METRICS_PER_PEER_MAX, PING_ADDRESSES_MAX},
    pin::PinPhase,
    placement::FREE_SPACE,
    state::query::{self, StoredPin},
    status::PhaseSet,
    time::millis,
};
use ipfs_cluster_runtime::{
    env::wall_clock,
    http::url::HttpUrl,
    net::{Net, Topic},
    worker::Tasks,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout},
};

use super::{Monitor, PING, PeerReport, REPO_SIZE, ipfs_peering};
use crate::{
    cluster::Cluster,
    config::{DiskInformer, DiskMetric, PinQueueInformer, TagsInformer},
    status::StatusTables,
    verify::LastVerified,
};

/// Maximum number of queued pins whose sizes reduce the free space.
const PENDING_PINS_MAX: usize = 16 * 1024;
/// Maximum number of tags. The other metrics of a peer need a few places in a message.
const TAGS_MAX: usize = METRICS_PER_PEER_MAX - 8;
/// Maximum length of an address or an error in a ping, in bytes.
const PING_TEXT_BYTES_MAX: usize = 256;
/// Time that a ping waits for the capacity of the IPFS repository.
const CAPACITY_TIMEOUT: Duration = Duration::from_millis(200);
/// Minimum interval between two publications.
const PUBLISH_INTERVAL_MIN: Duration = Duration::from_millis(50);
/// Time between an unanswered request to the IPFS node and the ping that checks the node.
const NODE_CHECK_DELAY: Duration = Duration::from_millis(500);
/// Delay after which a connected peer has usually subscribed to the metrics.
const NEW_PEER_DELAY: Duration = Duration::from_millis(500);
/// Delay of a second publication, in case the subscription was late.
const NEW_PEER_REPEAT_DELAY: Duration = Duration::from_secs(3);

/// Starts the tasks that publish the metrics of this peer and connect its IPFS node to the others.
pub fn start_publishing(mut sampler: Sampler, net: &Net, monitor: &Monitor, workers: &mut Tasks) {
    sampler.report = monitor.0.own_report.subscribe();
    let peering = ipfs_peering::run(sampler.ipfs.clone(), monitor.clone());
    workers.spawn("ipfs peering", peering);
    let settings = &sampler.settings;
    let disk = settings.disk.as_ref().map(|disk| disk.metric_ttl);
    let queue = settings.pin_queue.as_ref().map(|queue| queue.metric_ttl);
    let tags = settings.tags.as_ref().map(|tags| tags.metric_ttl);
    let metrics = [
        ("ping metric", MetricKind::Ping, Some(settings.ping_ttl)),
        ("disk metric", MetricKind::Disk, disk),
        ("pin queue metric", MetricKind::PinQueue, queue),
        ("tag metrics", MetricKind::Tags, tags),
    ];
    let sampler = Arc::new(sampler);
    for (task, kind, ttl) in metrics {
        if let Some(ttl) = ttl {
            let (sampler, net, monitor) = (sampler.clone(), net.clone(), monitor.clone());
            workers.spawn(task, publish(sampler, kind, ttl, net, monitor));
        }
    }
}

/// Publishes one kind of metric until the network stops.
async fn publish(
    sampler: Arc<Sampler>,
    kind: MetricKind,
    ttl: Duration,
    net: Net,
    monitor: Monitor,
) {
    let mut timer = PublishTimer::new(net.connections());
    // The monitor drops the metrics of this peer until it has learned the members.
    let wait_until = Instant::now() + ttl / 2;
    while !is_known_member(&monitor) && Instant::now() < wait_until {
        sleep_until(Instant::now() + PUBLISH_INTERVAL_MIN).await;
    }
    let (mut verified, mut report) = (sampler.verified.clone(), sampler.report.clone());
    let mut unanswered = sampler.ipfs.unanswered_requests();
    loop {
        unanswered.mark_unchanged();
        verified.mark_unchanged();
        report.mark_unchanged();
        let metrics = sampler.sample(kind).await;
        let failed = metrics.iter().any(|metric| !metric.valid);
        for metric in &metrics {
            monitor.record(metric.clone());
        }
        let body = MetricsMessage { metrics }.encode();
        if let Err(e) = net.publish(Topic::Metrics, body).await {
            tracing::trace!(error = %e, "failed to publish metrics");
        }
        let lacks_node = kind == MetricKind::Ping && monitor.0.own_store.borrow().is_none();
        let interval = if failed || lacks_node {
            ttl / 4
        } else {
            ttl / 2
        };
        let interval = interval.max(PUBLISH_INTERVAL_MIN);
        let doubt = async {
            unanswered.changed().await.ok()?;
            sleep_until(Instant::now() + NODE_CHECK_DELAY).await;
            Some(())
        };
        tokio::select! {
            biased;
            is_running = timer.wait(interval) => if !is_running { return },
            // The overview shows the end of a verification at once.
            Ok(()) = verified.changed(), if kind == MetricKind::Ping => {}
            Ok(()) = report.changed(), if kind == MetricKind::Ping => {}
            Some(()) = doubt, if kind == MetricKind::Ping && !lacks_node => {}
        }
    }
}

fn is_known_member(monitor: &Monitor) -> bool {
    let state = monitor.0.state.lock();
    state.members.contains_key(&monitor.0.local_peer)
}

/// Schedules the publications of a metric, with two additional ones after each new connection.
struct PublishTimer {
    connections: watch::Receiver<BTreeMap<PeerId, Instant>>,
    last_connection: Option<Instant>,
    /// Time of the second publication for a new connection.
    repeat_at: Option<Instant>,
}

impl PublishTimer {
    fn new(mut connections: watch::Receiver<BTreeMap<PeerId, Instant>>) -> Self {
        let last_connection = connections.borrow_and_update().values().max().copied();
        Self {
            connections,
            last_connection,
            repeat_at: None,
        }
    }

    /// Waits for the next publication, at most one `interval`. Returns false if the network
    /// stopped.
    async fn wait(&mut self, interval: Duration) -> bool {
        let mut publish_at = Instant::now() + interval;
        loop {
            let wakeup = self.repeat_at.map_or(publish_at, |at| at.min(publish_at));
            tokio::select! {
                biased;
                changed = self.connections.changed() => {
                    if changed.is_err() {
                        return false;
                    }
                    let last = self.connections.borrow_and_update().values().max().copied();
                    if last > self.last_connection {
                        self.last_connection = last;
                        publish_at = publish_at.min(Instant::now() + NEW_PEER_DELAY);
                        self.repeat_at = Some(Instant::now() + NEW_PEER_REPEAT_DELAY);
                    }
                }
                () = sleep_until(wakeup) => {
                    self.repeat_at = self.repeat_at.filter(|at| *at > wakeup);
                    return true;
                }
            }
        }
    }
}

/// Kind of metric with its own TTL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MetricKind {
    Ping,
    Disk,
    PinQueue,
    Tags,
}

/// Returns the total size of some pins in bytes. Pins of unknown size count as 0.
pub(crate) type PinSizes = Arc<dyn Fn(Vec<PinSeq>) -> BoxFuture<'static, u64> + Send + Sync>;

/// Returns a function that reads the sizes from the state.
pub fn pin_sizes(state: &StateStore) -> PinSizes {
    let state = state.clone();
    Arc::new(move |seqs| {
        let state = state.clone();
        Box::pin(async move {
            let read = state.read(move |state| {
                let stored = query::pins_or_tombstones(state, &seqs)?;
                let pins = Vec::from_iter(stored.into_iter().filter_map(StoredPin::live));
                let families = query::families(state, pins.iter().map(|pin| pin.spec.cid))?;
                Ok(pins
                    .iter()
                    .fold(0u64, |sum, pin| sum.saturating_add(families.own_bytes(pin))))
            });
            // The next sample reads the sizes again.
            read.await.unwrap_or_default()
        })
    })
}

/// Metrics that a peer publishes, with their TTLs.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Name of the peer, which the ping contains.
    pub peer_name: String,
    /// TTL of the ping.
    pub ping_ttl: Duration,
    /// Metric of the IPFS repository.
    pub disk: Option<DiskInformer>,
    /// Tags of the peer.
    pub tags: Option<TagsInformer>,
    /// Metric of the pin queue.
    pub pin_queue: Option<PinQueueInformer>,
}

/// Measures the metrics of this peer.
pub struct Sampler {
    local_peer: PeerId,
    settings: Settings,
    ipfs: SharedIpfs,
    tables: StatusTables,
    sizes: PinSizes,
    /// Number of the last metric.
    last_number: AtomicU64,
    /// Capacity of the IPFS repository in bytes, or 0 if unknown.
    storage_max: AtomicU64,
    storage_limit_key: Mutex<Option<&'static str>>,
    /// Size of the IPFS repository in bytes.
    stored_bytes: Mutex<Option<u64>>,
    certificate_problem: Box<dyn Fn() -> Option<CertificateProblem> + Send + Sync>,
    verified: watch::Receiver<Option<LastVerified>>,
    report: watch::Receiver<PeerReport>,
}

impl fmt::Debug for Sampler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sampler")
            .field("settings", &self.settings)
            .finish_non_exhaustive()
    }
}

impl Sampler {
    pub fn new(
        local_peer: PeerId,
        settings: Settings,
        ipfs: SharedIpfs,
        tables: StatusTables,
        sizes: PinSizes,
    ) -> Self {
        Self {
            local_peer,
            settings,
            ipfs,
            tables,
            sizes,
            last_number: AtomicU64::new(0),
            storage_max: AtomicU64::new(0),
            storage_limit_key: Mutex::default(),
            stored_bytes: Mutex::default(),
            certificate_problem: Box::new(|| None),
            verified: watch::channel(None).1,
            report: watch::channel(PeerReport::default()).1,
        }
    }

    /// Adds the result of a check of the certificates to the pings.
    pub(crate) fn with_certificate_check(
        mut self,
        check: impl Fn() -> Option<CertificateProblem> + Send + Sync + 'static,
    ) -> Self {
        self.certificate_problem = Box::new(check);
        self
    }

    /// Adds the age of the last verification of this peer to the pings.
    #[must_use]
    pub fn with_verification(mut self, cluster: &Cluster) -> Self {
        self.verified = cluster.verifier().passes.last_verified.subscribe();
        self
    }

    fn metric(&self, name: &str, value: String, weight: i64, ttl: Duration) -> Metric {
        let table = self.tables.read_own(|own| own.id().clone());
        let version = MetricVersion {
            incarnation: table.incarnation,
            boot: table.boot,
            number: self.last_number.fetch_add(1, Ordering::Relaxed) + 1,
        };
        Metric {
            name: name.to_owned(),
            peer: self.local_peer.clone(),
            value,
            weight,
            partitionable: false,
            valid: true,
            version,
            taken_at: wall_clock(),
            ttl_ms: millis(ttl),
        }
    }

    /// Returns the current metrics of a kind. A metric is invalid if its measurement failed.
    pub(super) async fn sample(&self, kind: MetricKind) -> Vec<Metric> {
        match kind {
            MetricKind::Ping => vec![self.ping().await],
            MetricKind::Disk => self.disk().await.into_iter().collect(),
            MetricKind::PinQueue => self.pin_queue().into_iter().collect(),
            MetricKind::Tags => self.tags(),
        }
    }

    async fn ping(&self) -> Metric {
        let mut ping = Ping {
            peer_name: self.settings.peer_name.clone(),
            version: Some(env!("CARGO_PKG_VERSION").to_owned()),
            certificate_problem: (self.certificate_problem)(),
            announces: self
                .ipfs
                .announcement_totals()
                .and_then(|totals| totals.reach),
            verified: *self.verified.borrow(),
            stored_bytes: *self.stored_bytes.lock(),
            reachability: self.ipfs.reachability(),
            ..Ping::default()
        };
        // The peer is alive without its IPFS node, and the previous ping must not expire.
        let ipfs_timeout = self.settings.ping_ttl / 4;
        match timeout(ipfs_timeout, self.ipfs.id()).await {
            Ok(Ok(id)) => {
                ping.ipfs_id = Some(id.id);
                ping.ipfs_addresses = id.addresses;
                if self.storage_max.load(Ordering::Relaxed) == 0 {
                    let _ = timeout(CAPACITY_TIMEOUT, self.read_capacity()).await;
                }
            }
            Ok(Err(e)) => ping.ipfs_error = Some(e.to_string()),
            Err(_) => ping.ipfs_error = Some(format!("no response within {ipfs_timeout:?}")),
        }
        ping.storage_max = Some(self.storage_max.load(Ordering::Relaxed)).filter(|max| *max > 0);
        ping.storage_limit_key = self.storage_limit_key.lock().map(str::to_owned);
        let mut report = self.report.borrow().clone();
        ping.ipfs_error = ping.ipfs_error.or(report.read_error.take());
        self.metric(PING, ping.to_json_with(report), 0, self.settings.ping_ttl)
    }

    /// Reads the capacity of the IPFS repository, which the next ping contains.
    async fn read_capacity(&self) {
        let Ok(Capacity {
            bytes, limit_key, ..
        }) = self.ipfs.capacity().await
        else {
            return;
        };
        *self.storage_limit_key.lock() = limit_key;
        // The size of some file systems varies, and each new capacity starts a balance again.
        let known = self.storage_max.load(Ordering::Relaxed);
        if known.abs_diff(bytes) > known / 100 {
            self.storage_max.store(bytes, Ordering::Relaxed);
        }
    }

    async fn disk(&self) -> Option<Metric> {
        let disk = self.settings.disk.as_ref()?;
        let signed = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        let (name, measured) = match disk.metric_type {
            DiskMetric::FreeSpace => {
                let free = self.ipfs.free_space().await;
                let pending = if free.is_ok() {
                    signed(self.pending_bytes().await)
                } else {
                    0
                };
                let weight = |free| signed(free).saturating_sub(pending);
                (FREE_SPACE, free.map(|free| (free, weight(free), free > 0)))
            }
            DiskMetric::RepoSize => {
                let size = self.ipfs.repo_stat().await.map(|stat| stat.repo_size);
                (REPO_SIZE, size.map(|size| (size, -signed(size), true)))
            }
        };
        if measured.is_ok() {
            self.read_capacity().await;
            *self.stored_bytes.lock() = self.ipfs.repo_stat().await.ok().map(|stat| stat.repo_size);
        }
        let (value, weight, valid) = match measured {
            Ok((bytes, weight, valid)) => (bytes.to_string(), weight, valid),
            Err(e) => {
                tracing::debug!(error = %e, "failed to query size of IPFS repository");
                (String::new(), 0, false)
            }
        };
        Some(Metric {
            valid,
            ..self.metric(name, value, weight, disk.metric_ttl)
        })
    }

    /// Returns the size of the pins that the IPFS node still has to fetch. Failed pins do not
    /// count, because their content may never arrive.
    async fn pending_bytes(&self) -> u64 {
        let pending = PhaseSet::from([PinPhase::PinQueued, PinPhase::Pinning]);
        let seqs = self.tables.read_own(|own| {
            let phases = own.phases();
            phases.pins_in_phases(&pending, PinSeq::default(), PENDING_PINS_MAX)
        });
        if seqs.is_empty() {
            return 0;
        }
        (self.sizes)(seqs).await
    }

    fn pin_queue(&self) -> Option<Metric> {
        let queue = self.settings.pin_queue.as_ref()?;
        let counts = self.tables.read_own(|own| own.phases().counts());
        let queued = counts.get(PinPhase::PinQueued);
        let weight = -i64::try_from(queued / queue.weight_bucket_size.max(1)).unwrap_or(i64::MAX);
        Some(self.metric("pinqueue", queued.to_string(), weight, queue.metric_ttl))
    }

    fn tags(&self) -> Vec<Metric> {
        let Some(informer) = &self.settings.tags else {
            return Vec::new();
        };
        let tags = informer.tags.iter().take(TAGS_MAX);
        let metrics = tags.map(|(key, value)| Metric {
            partitionable: true,
            ..self.metric(&format!("tag:{key}"), value.clone(), 0, informer.metric_ttl)
        });
        metrics.collect()
    }
}

/// Content of a ping.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Ping {
    /// Name of the peer.
    #[serde(default)]
    pub peer_name: String,
    /// ID of the peer's IPFS node. None if the node does not respond.
    #[serde(default, with = "empty_is_none")]
    pub ipfs_id: Option<PeerId>,
    /// Addresses of the IPFS node, with `/p2p/`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ipfs_addresses: Vec<String>,
    /// Error of the IPFS node. Go IPFS Cluster does not have this field and the following ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ipfs_error: Option<String>,
    /// Version of the peer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Capacity of the IPFS repository in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage_max: Option<u64>,
    /// Configuration key that limits the free space. None if the disk does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage_limit_key: Option<String>,
    /// First problem with a TLS certificate of the peer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_problem: Option<CertificateProblem>,
    /// Clients that the peer's announcements serve. None if other members cannot rely on them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub announces: Option<Reach>,
    /// Age of the last pass over all copies of the peer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verified: Option<LastVerified>,
    /// Way in which other IPFS nodes reach the embedded node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reachability: Option<Reachability>,
    /// Size of the IPFS repository in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored_bytes: Option<u64>,
}

/// Problem with a certificate of a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateProblem {
    /// Description, without the name of the peer.
    pub message: String,
    /// Next step.
    pub hint: String,
}

/// Returns the first HTTPS address of an IPFS node. Clients in browsers use no other one.
pub(crate) fn gateway_url(addresses: &[String]) -> Option<HttpUrl> {
    addresses
        .iter()
        .filter_map(|address| server_url(address))
        .find(HttpUrl::is_https)
}

impl Ping {
    /// Encodes the ping. Omits long addresses and cuts a long error.
    #[must_use]
    pub fn to_json(&self) -> String {
        self.to_json_with(PeerReport::default())
    }

    fn to_json_with(&self, report: PeerReport) -> String {
        #[derive(Serialize)]
        struct Both {
            #[serde(flatten)]
            ping: Ping,
            #[serde(flatten)]
            report: PeerReport,
        }

        let mut ping = self.clone();
        ping.ipfs_addresses
            .retain(|address| address.len() <= PING_TEXT_BYTES_MAX);
        ping.ipfs_addresses.truncate(PING_ADDRESSES_MAX);
        if let Some(error) = &mut ping.ipfs_error {
            let cut = error.floor_char_boundary(PING_TEXT_BYTES_MAX);
            error.truncate(cut);
        }
        serde_json::to_string(&Both { ping, report }).unwrap_or_default()
    }

    /// Parses the value of a metric. Returns `None` if it is not a ping.
    #[must_use]
    pub fn from_json(value: &str) -> Option<Self> {
        let mut ping: Self = serde_json::from_str(value).ok()?;
        ping.ipfs_addresses.truncate(PING_ADDRESSES_MAX);
        Some(ping)
    }
}

/// Encodes a missing peer ID as an empty string, like Go IPFS Cluster.
mod empty_is_none {
    use ipfs_cluster_protocol::id::PeerId;
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub(super) fn serialize<S: Serializer>(id: &Option<PeerId>, s: S) -> Result<S::Ok, S::Error> {
        match id {
            Some(id) => s.collect_str(id),
            None => s.serialize_str(""),
        }
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<Option<PeerId>, D::Error> {
        let text = String::deserialize(d)?;
        if text.is_empty() {
            return Ok(None);
        }
        text.parse().map(Some).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_tests::stubs::peer;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn metrics_are_published_twice_for_new_peer() {
        let interval = Duration::from_secs(15);
        let connections = watch::Sender::new(BTreeMap::from([(peer(1), Instant::now())]));
        let mut timer = PublishTimer::new(connections.subscribe());
        let mut waits = Vec::new();
        for n in 0..4 {
            if n == 1 {
                connections.send_modify(|peers| {
                    peers.insert(peer(2), Instant::now());
                });
            }
            let start = Instant::now();
            assert!(timer.wait(interval).await);
            waits.push(start.elapsed());
        }
        let repeat = NEW_PEER_REPEAT_DELAY - NEW_PEER_DELAY;
        assert_eq!(waits, [interval, NEW_PEER_DELAY, repeat, interval]);
        drop(connections);
        assert!(!timer.wait(interval).await);
    }

    const ID: &str = "12D3KooWNRqZnLzRZvz7ov5YAWFjJqvJQp1hBkdk7QShFZBLyRMD";

    #[test]
    fn ping_json_matches_go_cluster() {
        let go = format!(
            r#"{{"peer_name":"peer1","ipfs_id":"{ID}","ipfs_addresses":["/ip4/1.2.3.4/tcp/4001/p2p/{ID}"]}}"#
        );
        let ping = Ping::from_json(&go).unwrap();
        assert_eq!(ping.ipfs_id, Some(ID.parse().unwrap()));
        assert_eq!(ping.to_json(), go);
        let down = Ping::from_json(r#"{"peer_name":"p","ipfs_id":""}"#).unwrap();
        assert_eq!(down.ipfs_id, None);
        assert_eq!(down.to_json(), r#"{"peer_name":"p","ipfs_id":""}"#);
    }

    #[test]
    fn invalid_ping_json_is_rejected() {
        for bad in [
            "",
            "x",
            "7",
            r#"{"ipfs_id":"nonsense"}"#,
            r#"{"peer_name":5}"#,
        ] {
            assert_eq!(Ping::from_json(bad), None, "{bad}");
        }
    }

    #[test]
    fn oversized_ping_fields_are_truncated() {
        let ping = Ping {
            ipfs_addresses: vec!["/a".repeat(100); 1000],
            ipfs_error: Some("é".repeat(1000)),
            ..Ping::default()
        };
        let back = Ping::from_json(&ping.to_json()).unwrap();
        assert_eq!(back.ipfs_addresses.len(), PING_ADDRESSES_MAX);
        assert_eq!(back.ipfs_error.map(|e| e.len()), Some(PING_TEXT_BYTES_MAX));
    }
}
