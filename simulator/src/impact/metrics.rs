//! Names, tags and free space of the peers, from the output of `ipfs-cluster-ctl health metrics`.

use std::{
    collections::BTreeMap,
    io::{BufReader, Read},
};

use ipfs_cluster_control::monitor::Ping;
use ipfs_cluster_protocol::{
    api::{health, input},
    gossip::{Metric, MetricVersion},
    id::PeerId,
    limits::MEMBERS_MAX,
    placement::{TAG_PREFIX, Tags},
    time::Timestamp,
};
use serde::Deserialize;

/// Maximum size of a file with metrics.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// Metrics by peer and name.
#[derive(Debug, Clone, Default)]
pub struct PeerMetrics(BTreeMap<PeerId, BTreeMap<String, Metric>>);

/// Output of one call of the program.
#[derive(Deserialize)]
#[serde(untagged)]
enum Output {
    Metrics(Vec<health::Metric>),
    Metric(health::Metric),
}

impl PeerMetrics {
    /// Reads the metrics in JSON, one array after the other.
    ///
    /// # Errors
    /// Returns the reason why a metric is invalid.
    pub fn read(file: impl Read) -> Result<Self, String> {
        let file = BufReader::new(input::file_reader(file.take(FILE_BYTES_MAX)));
        let mut metrics = Self::default();
        for output in serde_json::Deserializer::from_reader(file).into_iter() {
            let list = match output.map_err(|e| format!("not a list of metrics: {e}"))? {
                Output::Metrics(list) => list,
                Output::Metric(metric) => vec![metric],
            };
            for metric in list.into_iter().filter(|metric| metric.valid) {
                metrics.insert(metric);
            }
        }
        if metrics.0.len() > MEMBERS_MAX {
            let peers = metrics.0.len();
            return Err(format!("{peers} peers, more than {MEMBERS_MAX}"));
        }
        Ok(metrics)
    }

    fn insert(&mut self, metric: health::Metric) {
        let of_peer = self.0.entry(metric.peer.clone()).or_default();
        let metric = Metric {
            name: metric.name,
            peer: metric.peer,
            value: metric.value,
            weight: metric.weight,
            partitionable: metric.partitionable,
            valid: true,
            version: MetricVersion::default(),
            taken_at: Timestamp(0),
            ttl_ms: u64::MAX,
        };
        of_peer.insert(metric.name.clone(), metric);
    }

    /// Returns the peers in the order of their IDs.
    pub fn peers(&self) -> impl Iterator<Item = &PeerId> {
        self.0.keys()
    }

    /// Returns a metric of a peer.
    #[must_use]
    pub fn get(&self, peer: &PeerId, name: &str) -> Option<&Metric> {
        self.0.get(peer)?.get(name)
    }

    /// Returns the tags of a peer.
    #[must_use]
    pub fn tags(&self, peer: &PeerId) -> Tags {
        let metrics = self.0.get(peer).into_iter().flatten();
        let tags = metrics.filter(|(name, _)| name.starts_with(TAG_PREFIX));
        tags.map(|(name, tag)| (name.clone(), tag.value.clone()))
            .collect()
    }

    /// Returns the name of a peer, or `None` if it is unknown.
    #[must_use]
    pub fn peer_name(&self, peer: &PeerId) -> Option<String> {
        let ping = Ping::from_json(&self.get(peer, "ping")?.value)?;
        Some(ping.peer_name).filter(|name| !name.is_empty())
    }

    /// Returns the peers by the value of a tag.
    #[must_use]
    pub fn peers_by_tag(&self, key: &str) -> BTreeMap<&str, Vec<&PeerId>> {
        let name = format!("tag:{key}");
        let mut peers: BTreeMap<&str, Vec<&PeerId>> = BTreeMap::new();
        for (peer, metrics) in &self.0 {
            if let Some(tag) = metrics.get(&name) {
                peers.entry(&tag.value).or_default().push(peer);
            }
        }
        peers
    }
}
