//! Directory of `ipfs-cluster-service follow`.
//!
//! `follow.json` contains the address and the flags. It can also contain `ipfs_connector.embedded` and
//! `cluster.denylists` of `service.json`, and their environment variables apply.

use std::{
    path::{Path, PathBuf},
    str::FromStr,
    time::Duration,
};

use ipfs_cluster_protocol::{
    api::{catalog::CatalogAddress, input::clean_value, time::parse_go_duration},
    limits::CONFIG_BYTES_MAX,
    units::parse_size,
};
use ipfs_cluster_runtime::env::{Addr, Disk};
use serde_json::{Value, json};

use super::{
    Cluster, ConfigError, EmbeddedIpfs, EnvVars, ListSource, Reader, document::Document, identity,
    init, values::parse_address, variables,
};

/// Name of the file with the settings.
pub const FOLLOW_FILE: &str = "follow.json";
const EMBEDDED: &str = "ipfs_connector.embedded";
/// Keys of the address and the flags.
const KEYS: [&str; 5] = ["address", "ipfs", "max_size", "share", "keep_removed"];
/// Minimum of `max_size` in bytes.
const SIZE_MIN: u64 = 10_000;

/// One of several disjoint parts of a catalog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Share {
    /// Number of the part, starting at 1.
    pub number: u32,
    /// Number of all parts.
    pub parts: u32,
}

impl FromStr for Share {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        let numbers = text.split_once('/');
        match numbers.map(|(a, b)| (a.trim().parse(), b.trim().parse())) {
            Some((Ok(number), Ok(parts))) if (1..=parts).contains(&number) => {
                Ok(Self { number, parts })
            }
            _ => Err("use 3/8 for the third of eight parts, or 1/1 for all"),
        }
    }
}

/// Settings of a follower.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct FollowerConfig {
    /// Directory of the follower.
    pub dir: PathBuf,
    /// Address of the catalog.
    pub address: CatalogAddress,
    /// RPC of the Kubo node, or `None` for the embedded node.
    pub kubo: Option<Addr>,
    /// Maximum size of the stored content in bytes.
    pub max_size: u64,
    /// Part of the catalog to select from.
    pub share: Share,
    /// Time for which a pin stays after it is no longer selected.
    pub keep_removed: Duration,
    /// Whether this run takes over the selected pins that Kubo already has. The file does not store this.
    pub adopts: bool,
    /// Settings of the embedded node. Its filters and its timeout also apply with Kubo.
    pub embedded: EmbeddedIpfs,
    /// Lists of content that the follower refuses.
    pub denylists: Vec<ListSource>,
    /// Likely mistakes in the variables.
    pub warnings: Vec<String>,
    /// Content of the file with the new flags, without the variables.
    file: String,
}

fn parse_max_size(text: &str) -> Result<u64, String> {
    match parse_size(text).map_err(|e| e.to_string())? {
        ..SIZE_MIN => Err("use a size with a unit, such as 200GB".to_owned()),
        size => Ok(size),
    }
}

fn parse_kubo(text: &str) -> Result<Option<Addr>, &'static str> {
    match (text, parse_address(text)) {
        ("embedded", _) => Ok(None),
        (_, Some(addr)) if !addr.is_tls() => Ok(Some(addr)),
        _ => Err("use the RPC of Kubo, such as /ip4/127.0.0.1/tcp/5001, or \"embedded\""),
    }
}

fn parse_keep(text: &str) -> Result<Duration, &'static str> {
    parse_go_duration(text).map_err(|_| "use a duration such as 24h or 30d")
}

/// Reads the key of a flag.
fn flag<T, E: ToString>(
    document: &Document,
    key: &str,
    parse: impl Fn(&str) -> Result<T, E>,
) -> Result<T, ConfigError> {
    let text = match document.get(key) {
        Some(Value::String(text)) => clean_value(text).to_owned(),
        other => other.map(Value::to_string).unwrap_or_default(),
    };
    parse(&text).map_err(|cause| match key {
        // An address can contain a password.
        "address" => ConfigError::Value {
            key: key.to_owned(),
            problem: "invalid value".to_owned(),
            instead: cause.to_string(),
        },
        _ => document.invalid(key, cause.to_string()),
    })
}

/// Refuses the directory of a peer, or that of one cluster in `ipfs-cluster-follow`.
fn check_directory(dir: &Path, disk: &dyn Disk) -> Result<(), ConfigError> {
    let mut files = [init::CONFIG_FILE, identity::FILE].into_iter();
    match files.find(|file| disk.exists(&dir.join(file))) {
        None => Ok(()),
        Some(file) => Err(ConfigError::Value {
            key: dir.display().to_string(),
            problem: format!("the directory has {file} of a peer or of ipfs-cluster-follow"),
            instead: "name another one with --config".to_owned(),
        }),
    }
}

fn read_file(dir: &Path, disk: &dyn Disk) -> Result<Document, ConfigError> {
    let path = dir.join(FOLLOW_FILE);
    if !disk.exists(&path) {
        return Ok(Document::default());
    }
    match disk.read(&path, CONFIG_BYTES_MAX) {
        Ok(bytes) => Document::parse(&path, &bytes),
        Err(source) => Err(ConfigError::Open { path, source }),
    }
}

impl FollowerConfig {
    /// Reads a directory, which need not exist. `flags` are keys of the file with their new values.
    pub fn load(
        dir: &Path,
        disk: &dyn Disk,
        vars: &EnvVars,
        flags: &[(&str, &str)],
    ) -> Result<Self, ConfigError> {
        check_directory(dir, disk)?;
        let mut document = read_file(dir, disk)?;
        // With a misspelled size, the default would unpin content.
        let mut unknown = document.unused_keys().0.into_iter();
        if let Some(key) = unknown.find(|key| !KEYS.contains(&key.as_str())) {
            return Err(ConfigError::Value {
                key,
                problem: format!("unknown key in {FOLLOW_FILE}"),
                instead: format!(
                    "use {}, or the sections cluster and {EMBEDDED}",
                    KEYS.join(", ")
                ),
            });
        }
        for (key, text) in flags {
            document.set(key, clean_value(text).into());
        }
        if document.get("address").is_none() {
            return Err(ConfigError::Value {
                key: dir.display().to_string(),
                problem: "the directory follows no catalog yet".to_owned(),
                instead: "start with `ipfs-cluster-service follow URL`".to_owned(),
            });
        }
        // The machine of a volunteer often has another node on port 4001.
        let listen = format!("{EMBEDDED}.swarm_listen_multiaddress");
        for (key, default) in [
            ("ipfs", json!("embedded")),
            ("max_size", json!("10GB")),
            ("share", json!("1/1")),
            ("keep_removed", json!("24h")),
            (&listen, json!(["/ip4/0.0.0.0/tcp/0"])),
            (&format!("{EMBEDDED}.Routing.Type"), json!("autoclient")),
        ] {
            if document.get(key).is_none() {
                document.set(key, default);
            }
        }
        let file = format!("{:#}\n", document.clone().into_json());
        document.apply_variables(vars);
        let reader = Reader {
            document: &document,
            dir,
        };
        Ok(Self {
            dir: dir.to_owned(),
            address: flag(&document, "address", str::parse)?,
            kubo: flag(&document, "ipfs", parse_kubo)?,
            max_size: flag(&document, "max_size", parse_max_size)?,
            share: flag(&document, "share", str::parse)?,
            keep_removed: flag(&document, "keep_removed", parse_keep)?,
            adopts: false,
            embedded: reader.section(EMBEDDED)?,
            denylists: reader.section::<Cluster>("cluster")?.denylists,
            warnings: variables::warnings(vars),
            file,
        })
    }

    /// Stores the flags for later runs. Blocks the thread.
    pub fn save(&self, disk: &dyn Disk) -> Result<(), ConfigError> {
        let path = self.dir.join(FOLLOW_FILE);
        // A follower must start on a full disk, because it may have to free space.
        if disk
            .read(&path, CONFIG_BYTES_MAX)
            .is_ok_and(|old| old == self.file.as_bytes())
        {
            return Ok(());
        }
        let written = disk.write_atomic(&path, self.file.as_bytes());
        written.map_err(|source| ConfigError::Write { path, source })
    }
}
