//! Creates a configuration directory.

use std::{io, path::Path};

use ipfs_cluster_protocol::{api::input::clean_value, limits};
use ipfs_cluster_runtime::env::Disk;
use rand::RngCore;
use serde::Serialize;
use serde_json::json;

use super::{
    LoadedConfig,
    document::{Document, EnvVars},
    error::ConfigError,
    identity::Identity,
    sections::SECTIONS,
    settings::Settings,
    source,
};

/// File name of the configuration.
pub const CONFIG_FILE: &str = "service.json";
/// File name of the known addresses of other peers.
pub const PEERSTORE_FILE: &str = "peerstore";

/// Type of the IPFS node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IpfsKind {
    /// Kubo node, used over its RPC API.
    Http,
    /// IPFS node in the process of the peer.
    Embedded,
}

/// Listen addresses that replace the defaults.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenAddresses {
    /// Address for connections between cluster peers.
    pub swarm: String,
    /// Address of the REST API.
    pub rest: String,
    /// Address of the IPFS proxy.
    pub proxy: String,
    /// Address of the Pinning Service API.
    pub pinning: String,
    /// Address of the embedded IPFS node for other IPFS nodes.
    pub ipfs_swarm: String,
}

/// Settings of a new configuration directory.
#[derive(Debug, Clone)]
pub struct InitOptions {
    /// Type of the IPFS node.
    pub ipfs: IpfsKind,
    /// Cluster secret (64 hex digits). The default is a random secret.
    pub secret: Option<String>,
    /// Multiaddrs for the peerstore.
    pub peers: Vec<String>,
    /// Listen addresses, unless the defaults are used.
    pub listen: Option<ListenAddresses>,
    /// URL of the configuration. `service.json` then only contains the URL.
    pub source: Option<String>,
}

/// Result of [`init`].
#[derive(Debug)]
pub struct InitResult {
    /// Identity of the peer.
    pub identity: Identity,
    /// Whether the identity was generated.
    pub is_new_identity: bool,
}

/// Writes `service.json` and `peerstore`, and `identity.json` if missing. Replaces existing files,
/// but only if all options are valid.
pub fn init(
    dir: &Path,
    disk: &dyn Disk,
    vars: &EnvVars,
    options: &InitOptions,
) -> Result<InitResult, ConfigError> {
    init_with(dir, disk, vars, options, &Settings::default())
}

pub(super) fn init_with(
    dir: &Path,
    disk: &dyn Disk,
    vars: &EnvVars,
    options: &InitOptions,
    settings: &Settings,
) -> Result<InitResult, ConfigError> {
    disk.create_dir_all(dir)
        .map_err(|source| ConfigError::Write {
            path: dir.to_owned(),
            source,
        })?;
    let is_new_identity = !disk.exists(&dir.join(super::identity::FILE));
    let identity = if is_new_identity {
        Identity::generate()
    } else {
        Identity::load(dir, disk, &EnvVars::new())?
    };
    let content = match &options.source {
        Some(url) => {
            source::validate_url(url)?;
            json!({ source::SOURCE_KEY: url })
        }
        None => {
            let host = host_name(disk, vars);
            let mut document = new_document(options, host.clone());
            settings.apply(&mut document)?;
            document.apply_variables(vars);
            LoadedConfig::read(&document, dir, identity.clone(), host)?;
            document.into_json()
        }
    };
    write_json(disk, &dir.join(CONFIG_FILE), &content)?;
    if is_new_identity {
        identity.save(dir, disk)?;
    }
    let path = dir.join(PEERSTORE_FILE);
    let lines: String = options.peers.iter().map(|p| format!("{p}\n")).collect();
    disk.write_atomic(&path, lines.as_bytes())
        .map_err(|source| ConfigError::Write { path, source })?;
    Ok(InitResult {
        identity,
        is_new_identity,
    })
}

/// Writes a JSON file, formatted as in Go IPFS Cluster.
pub(super) fn write_json(
    disk: &dyn Disk,
    path: &Path,
    value: &impl Serialize,
) -> Result<(), ConfigError> {
    serde_json::to_vec_pretty(value)
        .map_err(io::Error::other)
        .and_then(|mut text| {
            text.push(b'\n');
            disk.write_atomic(path, &text)
        })
        .map_err(|source| ConfigError::Write {
            path: path.to_owned(),
            source,
        })
}

/// Returns a document with all keys.
fn new_document(options: &InitOptions, host: Option<String>) -> Document {
    let mut document = Document::default();
    let unused = match options.ipfs {
        IpfsKind::Http => "ipfs_connector.embedded",
        IpfsKind::Embedded => "ipfs_connector.ipfshttp",
    };
    for section in SECTIONS.iter().filter(|section| section.path != unused) {
        for key in section.keys {
            let path = format!("{}.{}", section.path, key.name);
            document.set(&path, section.default_value(key));
        }
    }
    let secret = options.secret.as_deref().map(clean_value);
    let secret = secret.map_or_else(random_secret, str::to_owned);
    document.set("cluster.secret", secret.into());
    if let Some(host) = host {
        document.set("cluster.peername", host.into());
    }
    if options.ipfs == IpfsKind::Embedded {
        // The default is false, so that existing gateways do not reveal more after an upgrade.
        let key = "ipfs_connector.embedded.Gateway.ExposeRoutingAPI";
        document.set(key, true.into());
        // Existing clients of Go IPFS Cluster expect an early response.
        document.set("api.ipfs.pin_add_waits", true.into());
    }
    if let Some(listen) = &options.listen {
        let embedded = "ipfs_connector.embedded.swarm_listen_multiaddress";
        for (path, address) in [
            ("cluster.listen_multiaddress", &listen.swarm),
            ("api.restapi.http_listen_multiaddress", &listen.rest),
            ("api.ipfsproxy.listen_multiaddress", &listen.proxy),
            ("api.pinsvcapi.http_listen_multiaddress", &listen.pinning),
            (embedded, &listen.ipfs_swarm),
        ] {
            if path != embedded || options.ipfs == IpfsKind::Embedded {
                document.set(path, address.as_str().into());
            }
        }
    }
    document
}

/// Generates a cluster secret.
fn random_secret() -> String {
    let mut bytes = [0; 32];
    rand::rng().fill_bytes(&mut bytes);
    hex::encode(bytes)
}

/// Returns the name of the host, if known.
pub(super) fn host_name(disk: &dyn Disk, vars: &EnvVars) -> Option<String> {
    let file = disk
        .read(Path::new("/etc/hostname"), limits::CONFIG_BYTES_MAX)
        .ok()
        .and_then(|bytes| String::from_utf8(bytes).ok());
    file.or_else(|| vars.get("HOSTNAME").cloned())
        .map(|name| name.trim().to_owned())
        .filter(|name| !name.is_empty())
}
