//! Files and keys of Go IPFS Cluster that no section has.

use std::path::Path;

use ipfs_cluster_consensus::storage::DataDir;
use ipfs_cluster_protocol::id::PeerId;
use ipfs_cluster_runtime::{
    env::{Disk, Env},
    http::url::without_login,
    net::peerstore::peers_of,
};
use serde_json::Value;

use super::{
    Config, ConfigError, EnvVars, document::Document, parse_fetched, read_file, source,
    values::ConfigValue, variables,
};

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
    let mut document = match source::read_source(dir, &*env.disk)? {
        Some(url) => parse_fetched(
            &without_login(&url),
            &source::fetch(&env.connect, &url).await?,
        )?,
        None => read_file(dir, &*env.disk)?,
    };
    apply_variables(&mut document, vars);
    Ok(trusted_peers(&document))
}

/// Without the key, a peer of Go with CRDT trusts only itself.
fn trusted_peers(document: &Document) -> Option<Vec<PeerId>> {
    let names = texts(document, TRUSTED_PEERS);
    let is_limited =
        document.get("consensus.crdt").is_some() && !names.iter().any(|name| name == "*");
    is_limited.then(|| names.iter().filter_map(|name| name.parse().ok()).collect())
}

pub(super) const INIT_PEERSET: &str = "consensus.raft.init_peerset";
const TRUSTED_PEERS: &str = "consensus.crdt.trusted_peers";
const CLUSTER_NAME: &str = "consensus.crdt.cluster_name";
const ONLY_UNTRUSTED: &str = "cluster.pin_only_on_untrusted_peers";
/// Keys that move the state of Go IPFS Cluster to another directory.
const DIRECTORY_KEYS: [&str; 5] = [
    "consensus.raft.data_folder",
    "datastore.pebble.folder",
    "datastore.leveldb.folder",
    "datastore.badger.folder",
    "datastore.badger3.folder",
];

/// Keys about trust, membership and the place of data. Each has its effect, or stops the first start.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct GoKeys {
    pub cluster_name: Option<String>,
    init_peerset: Vec<PeerId>,
    /// Whole addresses in `init_peerset`.
    pub(super) addresses: Vec<multiaddr::Multiaddr>,
    /// Keys whose effect is missing, with their next steps.
    pub(crate) ignored: Vec<(&'static str, &'static str)>,
}

/// Returns the variable of a key without its prefix.
fn variable(path: &str) -> String {
    let key = path.split_once('.').map_or(path, |(_, key)| key);
    key.replace('_', "").replace('.', "_").to_uppercase()
}

/// Overrides the keys of [`GoKeys`]. As in Go IPFS Cluster, a variable needs its section.
pub(super) fn apply_variables(document: &mut Document, vars: &EnvVars) {
    for path in [INIT_PEERSET, TRUSTED_PEERS, CLUSTER_NAME, ONLY_UNTRUSTED]
        .into_iter()
        .chain(DIRECTORY_KEYS)
    {
        let section = path
            .rsplit_once('.')
            .and_then(|(section, _)| document.get(section));
        if let Some(text) = section.and(variables::value(
            vars,
            &format!("CLUSTER_{}", variable(path)),
        )) {
            document.set(path, text.into());
        }
    }
}

/// Returns the items of a list, which may also be one text with commas.
fn texts(document: &Document, path: &str) -> Vec<String> {
    let list = document.get(path).and_then(|value| match value {
        Value::String(text) => Vec::<String>::json_from_text(text),
        list => Some(list.clone()),
    });
    let items = list.iter().filter_map(Value::as_array).flatten();
    items
        .map(|item| item.as_str().unwrap_or_default().trim().to_owned())
        .collect()
}

impl GoKeys {
    pub(super) fn read(document: &Document) -> Result<Self, ConfigError> {
        let has = |path, item: &str| texts(document, path).iter().any(|text| text == item);
        let mut ignored = Vec::new();
        if trusted_peers(document).is_some() {
            ignored.push((TRUSTED_PEERS, "each peer with cluster.secret can change all pins; replace a secret that others know, let \
                 volunteers run `ipfs-cluster-service follow`, then set the key to [\"*\"]"));
        }
        let is_true = |value: &Value| {
            value
                .as_str()
                .and_then(bool::json_from_text)
                .as_ref()
                .unwrap_or(value)
                == true
        };
        if document.get(ONLY_UNTRUSTED).is_some_and(is_true) {
            ignored.push((ONLY_UNTRUSTED, "each member stores pins; remove the key, and keep pins off a peer with `ipfs-cluster-ctl \
                 peers drain`"));
        }
        let step = "the state is in the directory `state` next to service.json; remove the key, and move the \
                    whole directory of the peer to the intended disk";
        ignored.extend(
            DIRECTORY_KEYS
                .into_iter()
                .filter(|path| document.get(path).is_some())
                .map(|path| (path, step)),
        );
        if has("allocator.balanced.allocate_by", "numpin") {
            ignored.push(("informer.numpin", "no peer would get a pin; replace numpin by freespace in allocator.balanced.allocate_by"));
        }
        // Lists for several keys often contain whole addresses.
        let peer = |text: &String| text.rsplit('/').next()?.parse().ok();
        let peers: Option<_> = texts(document, INIT_PEERSET).iter().map(peer).collect();
        Ok(Self {
            cluster_name: document
                .get(CLUSTER_NAME)
                .and_then(Value::as_str)
                .map(str::to_owned),
            init_peerset: peers
                .ok_or_else(|| document.invalid(INIT_PEERSET, "use a list of peer IDs"))?,
            addresses: texts(document, INIT_PEERSET)
                .iter()
                .filter_map(|text| text.parse().ok())
                .collect(),
            ignored,
        })
    }
}

#[doc(hidden)]
impl Config {
    /// Returns the other peers that the configuration names.
    #[must_use]
    pub fn listed_peers(&self) -> Vec<PeerId> {
        let mut peers = peers_of(&self.cluster.peer_addresses);
        peers.extend(self.go_keys.init_peerset.iter().cloned());
        peers.retain(|peer| *peer != self.identity.peer_id);
        peers
    }

    /// Refuses ignored keys, unless the peer has run before. An upgrade must not stop a cluster.
    pub async fn check_first_start(&self, env: &Env) -> Result<(), String> {
        let Some((key, step)) = self.go_keys.ignored.first() else {
            return Ok(());
        };

        let (disk, path) = (env.disk.clone(), self.dir.join(DataDir::NAME));
        match env
            .executors
            .serial_executor("config")
            .run(move || DataDir::has_run(&*disk, &path))
            .await
        {
            Ok(true) => Ok(()),
            _ => Err(format!("{key} of Go IPFS Cluster has no effect: {step}")),
        }
    }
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
    let mut keys = keys.chain([&INIT_PEERSET]).map(|path| variable(path));
    let mut datastores = GO_STATE_DIRS.iter().filter(|dir| **dir != "raft");
    keys.any(|key| is_below(&key)) || datastores.any(|dir| is_below(&dir.to_uppercase()))
}
