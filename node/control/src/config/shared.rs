//! Keys whose values should agree on all peers. `invite` carries them, and the overview compares them.

use std::collections::BTreeMap;

use ipfs_cluster_ipfs::embedded::RoutingType;
use ipfs_cluster_protocol::api::time::format_go_duration;
use multiaddr::Multiaddr;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::{Config, DiskMetric, EmbeddedIpfs, IpfsConnector, Secret, sections::SECTIONS};

const EMBEDDED: &str = "ipfs_connector.embedded";
/// `init` writes another value than the default, so each peer states this key.
const ROUTING: &str = "ipfs_connector.embedded.Routing.Type";
/// Maximum length of a value that the overview shows.
const SHOWN_BYTES_MAX: usize = 48;

/// Returns a short text that differs for different values, and does not reveal them.
pub(crate) fn fingerprint(text: &str) -> String {
    format!("#{}", hex::encode(&Sha256::digest(text)[..3]))
}

/// Returns the value of a key in [`Config::compared_settings`], or `None` if the peer has no such key.
pub(crate) fn compared_value<'a>(
    settings: &'a BTreeMap<String, String>,
    key: &str,
) -> Option<&'a str> {
    let applies = !key.starts_with(EMBEDDED) || settings.contains_key(ROUTING);
    applies.then(|| settings.get(key).map_or("the default", String::as_str))
}

/// Returns whether a value keeps content off the public network.
pub(crate) fn is_private(key: &str, value: &str) -> bool {
    key == ROUTING && value == "none"
}

fn of_node(node: &EmbeddedIpfs) -> [(&'static str, Value); 6] {
    let texts = |addresses: &[Multiaddr]| addresses.iter().map(ToString::to_string).collect();
    let routing = match node.routing_type {
        RoutingType::None => "none",
        RoutingType::AutoClient => "autoclient",
        RoutingType::DhtClient => "dhtclient",
        RoutingType::Delegated => "delegated",
    };
    [
        ("Routing.Type", json!(routing)),
        ("Routing.DelegatedRouters", json!(node.delegated_routers)),
        ("Routing.LoopbackAddressesOnLanDHT", json!(node.lan_dht)),
        ("Bootstrap", texts(&node.bootstrap)),
        ("Provide.Enabled", json!(node.provide)),
        ("Swarm.AddrFilters", texts(&node.address_filters)),
    ]
}

impl Config {
    /// Returns path, variable and value of the keys that differ from their defaults.
    fn shared_settings(&self) -> Vec<(String, String, String)> {
        let (cluster, repair, hooks) = (&self.cluster, &self.repair, &self.notifications);
        let url = |url: &Option<Secret<String>>| json!(url.as_ref().map_or("", |url| url.expose()));
        let rules = self
            .rules_by_name
            .iter()
            .map(|(name, rules)| (name.clone(), rules.to_string()));
        let mut values = vec![
            (
                "cluster",
                "replication_factor_min",
                json!(cluster.replication_factor_min),
            ),
            (
                "cluster",
                "replication_factor_max",
                json!(cluster.replication_factor_max),
            ),
            (
                "cluster",
                "disable_repinning",
                json!(cluster.disable_repinning),
            ),
            ("repair", "grace", json!(format_go_duration(repair.grace))),
            ("repair", "pins_per_second", json!(repair.pins_per_second)),
            ("allocator.balanced", "allocate_by", json!(self.allocate_by)),
            ("allocator.balanced", "rules_by_name", rules.collect()),
            ("notifications", "url", url(&hooks.url)),
            ("notifications", "heartbeat_url", url(&hooks.heartbeat_url)),
            (
                "notifications",
                "heartbeat_interval",
                json!(format_go_duration(hooks.heartbeat_interval)),
            ),
            (
                "api.ipfs",
                "cid_profile",
                json!(
                    self.ipfs_api
                        .cid_profile
                        .map(|profile| profile.to_string())
                        .unwrap_or_default()
                ),
            ),
        ];
        if self
            .disk_informer
            .as_ref()
            .is_some_and(|disk| disk.metric_type == DiskMetric::RepoSize)
        {
            values.push(("informer.disk", "metric_type", json!("reposize")));
        }
        if let IpfsConnector::Embedded(node) = &self.ipfs {
            values.extend(of_node(node).map(|(name, value)| (EMBEDDED, name, value)));
        }
        let changed = values.into_iter().filter_map(|(section, name, value)| {
            let path = format!("{section}.{name}");
            let section = SECTIONS.iter().find(|info| info.path == section)?;
            let key = section.keys.iter().find(|key| key.name == name)?;
            let text = value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned);
            (path == ROUTING || value != section.default_value(key))
                .then(|| (path, section.variable(key), text))
        });
        changed.collect()
    }

    /// Returns the variables with which `init` writes the shared values of this peer.
    #[doc(hidden)]
    #[must_use]
    pub fn shared_variables(&self) -> Vec<(String, String)> {
        self.shared_settings()
            .into_iter()
            .map(|(_, variable, value)| (variable, value))
            .collect()
    }

    /// Returns the shared values for the other members. URLs may contain secrets.
    pub(crate) fn compared_settings(&self) -> BTreeMap<String, String> {
        let shown = self.shared_settings().into_iter().map(|(path, _, value)| {
            let is_hidden = value.len() > SHOWN_BYTES_MAX || value.contains("://");
            (
                path,
                if is_hidden {
                    fingerprint(&value)
                } else {
                    value
                },
            )
        });
        shown.collect()
    }
}
