//! Changes the IPFS node in `service.json` from Kubo to the embedded node.

use std::path::Path;

use ipfs_cluster_protocol::limits;
use ipfs_cluster_runtime::env::Disk;
use serde_json::{Value, json};

use super::{
    Config, ConfigError, EnvVars,
    document::Document,
    init::{CONFIG_FILE, write_json},
    read_file, with_variables,
};

/// File name of the configuration from before the change.
pub const KUBO_CONFIG_FILE: &str = "service.json.kubo";
/// Keys that mean the same for both nodes.
const SHARED_KEYS: [&str; 3] = ["pin_timeout", "check_interval", "unpin_disable"];

/// Keys of `ipfs_connector.embedded` with their values.
pub type EmbeddedValues<'a> = [(&'a str, Value)];

/// Returns the configuration that the peer has after [`write()`].
pub fn preview(
    dir: &Path,
    disk: &dyn Disk,
    vars: &EnvVars,
    values: &EmbeddedValues<'_>,
) -> Result<Config, ConfigError> {
    Ok(with_variables(changed(dir, disk, values)?, dir, disk, vars)?.config)
}

/// Replaces the section of Kubo, and keeps the former file as [`KUBO_CONFIG_FILE`].
pub fn write(dir: &Path, disk: &dyn Disk, values: &EmbeddedValues<'_>) -> Result<(), ConfigError> {
    let document = changed(dir, disk, values)?;
    let (file, path) = (dir.join(CONFIG_FILE), dir.join(KUBO_CONFIG_FILE));
    let former = disk.read(&file, limits::CONFIG_BYTES_MAX);
    let kept = former.and_then(|bytes| disk.write_atomic(&path, &bytes));
    kept.map_err(|source| ConfigError::Write { path, source })?;
    write_json(disk, &file, &document.into_json())
}

fn changed(
    dir: &Path,
    disk: &dyn Disk,
    values: &EmbeddedValues<'_>,
) -> Result<Document, ConfigError> {
    let mut document = read_file(dir, disk)?;
    let shared = SHARED_KEYS.map(|key| {
        let value = document.get(&format!("ipfs_connector.ipfshttp.{key}"));
        Some((key, value?.clone()))
    });
    document.set("ipfs_connector", json!({"embedded": {}}));
    for (key, value) in shared.iter().flatten().chain(values) {
        document.set(&format!("ipfs_connector.embedded.{key}"), value.clone());
    }
    Ok(document)
}
