//! Files and keys of Go IPFS Cluster without effect.

use std::path::Path;

use ipfs_cluster_protocol::id::PeerId;
use ipfs_cluster_runtime::{
    env::{Disk, Env},
    http::url::without_login,
};
use serde_json::Value;

use super::{ConfigError, EnvVars, parse_fetched, read_file, source};

/// Directories in which Go IPFS Cluster stores its state.
const GO_STATE_DIRS: [&str; 5] = ["raft", "pebble", "leveldb", "badger", "badger3"];

/// Returns the state directories of Go IPFS Cluster that contain files.
pub fn find_go_state(dir: &Path, disk: &dyn Disk) -> Vec<&'static str> {
    let has_files = |name: &&str| {
        let path = dir.join(name);
        disk.exists(&path) && disk.list(&path).is_ok_and(|found| !found.is_empty())
    };
    GO_STATE_DIRS.into_iter().filter(has_files).collect()
}

/// Returns the peers that could write to a collaborative cluster, or `None` if all peers could.
pub async fn trusted_go_peers(
    dir: &Path,
    env: &Env,
    vars: &EnvVars,
) -> Result<Option<Vec<PeerId>>, ConfigError> {
    let document = match source::read_source(dir, &*env.disk)? {
        Some(url) => parse_fetched(
            &without_login(&url),
            &source::fetch(&env.connect, &url).await?,
        )?,
        None => read_file(dir, &*env.disk)?,
    };
    let Some(crdt) = document.get("consensus.crdt") else {
        return Ok(None);
    };
    let names = match vars.get("CLUSTER_CRDT_TRUSTEDPEERS") {
        Some(text) => Vec::from_iter(text.split(',')),
        None => Vec::from_iter(
            crdt["trusted_peers"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(Value::as_str),
        ),
    };
    let ids = names.iter().filter_map(|name| name.trim().parse().ok());
    Ok((!names.contains(&"*")).then(|| ids.collect()))
}

/// Keys and sections without effect, and the reasons.
const WITHOUT_EFFECT: &[(&str, &[&str])] = &[
    (
        "peers do not relay connections",
        &["cluster.enable_relay_hop"],
    ),
    (
        "each protocol has fixed limits",
        &[
            "cluster.connection_manager.low_water",
            "cluster.connection_manager.grace_period",
            "cluster.resource_manager",
        ],
    ),
    (
        "peers send gossip directly to all members",
        &["cluster.pubsub"],
    ),
    (
        "peers notice member changes immediately",
        &["cluster.peer_watch_interval"],
    ),
    (
        "all peers of a Raft cluster are trusted",
        &[
            "cluster.pin_only_on_trusted_peers",
            "cluster.pin_only_on_untrusted_peers",
        ],
    ),
    (
        "peers join with `daemon --bootstrap`",
        &["consensus.raft.init_peerset"],
    ),
    (
        "timeouts follow the measured round-trip times",
        &[
            "consensus.raft.network_timeout",
            "consensus.raft.commit_retries",
            "consensus.raft.commit_retry_delay",
            "consensus.raft.heartbeat_timeout",
            "consensus.raft.election_timeout",
            "consensus.raft.commit_timeout",
            "consensus.raft.leader_lease_timeout",
            "consensus.raft.profile",
        ],
    ),
    (
        "the size of the log determines the time of snapshots",
        &[
            "consensus.raft.max_append_entries",
            "consensus.raft.trailing_logs",
            "consensus.raft.snapshot_interval",
            "consensus.raft.snapshot_threshold",
        ],
    ),
    (
        "log and state are in the directory `state`",
        &[
            "consensus.raft.data_folder",
            "consensus.raft.datastore_namespace",
            "datastore",
        ],
    ),
    (
        "the peer uses Raft, where all peers with the secret are trusted",
        &["consensus.crdt"],
    ),
    (
        "IPFS nodes connect when members announce their addresses",
        &["ipfs_connector.ipfshttp.connect_swarms_delay"],
    ),
    (
        "peers publish metrics at fixed intervals",
        &[
            "ipfs_connector.ipfshttp.informer_trigger_interval",
            "observations.metrics.reporting_interval",
        ],
    ),
    (
        "a pin loses its priority after the first failure",
        &["pin_tracker.stateless.priority_pin_max_retries"],
    ),
    ("the metric does not exist", &["informer.numpin"]),
    (
        "traces are sent to observations.tracing.otlp_endpoint",
        &["observations.tracing.jaeger_agent_endpoint"],
    ),
];

/// Returns why a key or section of Go IPFS Cluster has no effect.
pub(super) fn reason_without_effect(path: &str) -> Option<&'static str> {
    let found = WITHOUT_EFFECT
        .iter()
        .find(|(_, paths)| paths.contains(&path));
    found.map(|(reason, _)| *reason)
}

/// Returns whether a variable belongs to a key or section of Go IPFS Cluster without effect.
pub(super) fn is_variable(name: &str) -> bool {
    let Some(name) = name.strip_prefix("CLUSTER_") else {
        return false;
    };
    let is_below = |section: &str| {
        let rest = name.strip_prefix(section);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('_'))
    };
    let keys = WITHOUT_EFFECT.iter().flat_map(|(_, paths)| *paths);
    let keys = keys.filter_map(|path| path.split_once('.'));
    let mut keys = keys.map(|(_, key)| key.replace('_', "").replace('.', "_").to_uppercase());
    let mut datastores = GO_STATE_DIRS.iter().filter(|dir| **dir != "raft");
    keys.any(|key| is_below(&key)) || datastores.any(|dir| is_below(&dir.to_uppercase()))
}
