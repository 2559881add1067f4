//! Lists the pins, the mutable files and the keys of a Kubo node.

use futures::TryStreamExt;
use ipfs_cluster_ctl::client::{Client, Error};
use ipfs_cluster_protocol::{
    content::EMPTY_DIRECTORY,
    kubo::{OWN_KEY, SPARED_PATH, is_guard, is_reserved, may_be_guard, spared_entry},
    limits::BLOCK_BYTES_MAX,
};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::{
    addresses::node_addresses,
    cluster::{missing_names, name_some},
    intake::Intake,
    pins::{parse_cid, with_name_and_origins},
    source::Service,
};
use crate::{
    cmd::list::{Entry, InvalidLine},
    exit::CommandError,
};

/// Number of pins in a page.
const PAGE_PINS: usize = 1000;
/// Name of the pin for the root of the mutable files.
const FILES_NAME: &str = "mutable files of Kubo";

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Node {
    #[serde(default, rename = "ID")]
    id: String,
    addresses: Option<Vec<String>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct KuboPin {
    cid: String,
    name: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct FilesRoot {
    hash: String,
    /// Number of links. The CID of an empty root depends on the configuration.
    blocks: u64,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Keys {
    keys: Option<Vec<Key>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Key {
    name: String,
    id: String,
}

impl KuboPin {
    fn into_entry(self, mode: &str, origins: &[String]) -> Result<Entry, InvalidLine> {
        let mut keys = Map::new();
        if mode == "direct" {
            keys.insert("mode".to_owned(), mode.into());
        }
        let keys = with_name_and_origins(keys, self.name, origins);
        Ok(Entry::Link(parse_cid(&self.cid)?, keys))
    }
}

/// Lists everything that a node keeps. `target` is the cluster that takes the pins.
pub(super) async fn list_node(
    service: &mut Service,
    target: &Client,
    intake: &mut Intake<'_>,
) -> Result<(), CommandError> {
    let node = service.request(async |client| client.post::<Node>("/id").await);
    let node = node.await.map_err(|e| service.describe(&e))?;
    reject_proxy(service).await?;
    check_own_nodes(service, target, &[node.id], intake).await?;
    let origins = node_addresses(node.addresses.unwrap_or_default().into_iter());
    for mode in ["recursive", "direct"] {
        let endpoint = format!("/pin/ls?stream=true&names=true&type={mode}");
        let pins = service.request(async |client| client.post_stream::<KuboPin>(&endpoint).await);
        let pins = pins.await.map_err(|e| service.describe(&e))?;
        let mut chunks = pins.try_chunks(PAGE_PINS);
        while let Some(chunk) = chunks.try_next().await.transpose() {
            let chunk = chunk.map_err(|e| service.describe(&e.1.into()))?;
            let mut entries = Vec::new();
            for pin in chunk {
                if !is_of_request(service, &pin).await {
                    entries.push((0, pin.into_entry(mode, &origins)));
                }
            }
            intake.take(entries.into_iter()).await;
        }
    }
    list_mutable_files(service, &origins, intake).await;
    check_keys(service, target, intake).await;
    Ok(())
}

/// Returns whether a pin is a ticket or a guard of a peer. One with an unreadable block counts as content.
async fn is_of_request(service: &Service, pin: &KuboPin) -> bool {
    match pin.cid.parse() {
        Ok(cid) if is_reserved(cid) => true,
        Ok(cid) if may_be_guard(cid) => {
            let endpoint = format!("/block/get?arg={cid}&offline=true");
            let block = service.client().post_bytes(&endpoint, BLOCK_BYTES_MAX);
            block.await.is_ok_and(|block| is_guard(cid, &block))
        }
        _ => false,
    }
}

/// Fails for the IPFS proxy of a cluster. Its list lacks the options, and repeats pins in each mode.
async fn reject_proxy(service: &mut Service) -> Result<(), CommandError> {
    let server = service.request(async |client| client.server_name("/pin/ls?arg=bafkqaaa").await);
    let server = server.await.map_err(|e| service.describe(&e))?;
    if server.is_some_and(|name| name.starts_with("ipfs-cluster")) {
        let text = format!("{} is the IPFS proxy of a cluster", service.name());
        let hint = "import from the REST API of that cluster, by default http://HOST:9094";
        return Err(CommandError::local("reading the source", text).with_hint(hint));
    }
    Ok(())
}

/// Adds a gap if a peer stores its copies on an IPFS node with one of these IDs.
pub(super) async fn check_own_nodes(
    service: &Service,
    target: &Client,
    nodes: &[String],
    intake: &mut Intake<'_>,
) -> Result<(), CommandError> {
    if nodes.iter().all(String::is_empty) {
        return Ok(());
    }
    let peers = target.acting_as(None).visible_peers().await?;
    let mut ids = peers.iter().filter_map(|peer| peer.ipfs.id.as_ref());
    if ids.any(|id| nodes.contains(&id.to_string())) {
        let name = service.name();
        let problem =
            format!("{name} stores its content on the IPFS node of a peer of this cluster");
        let next = "keep this node, or move its content with `ipfs-cluster-service replace-kubo`";
        intake.account.add_gap(0, problem, next);
    }
    Ok(())
}

async fn list_mutable_files(service: &Service, origins: &[String], intake: &mut Intake<'_>) {
    let root = service
        .client()
        .post::<FilesRoot>("/files/stat?arg=/")
        .await;
    let root = service.optional("mutable files", root, intake.account);
    if let Some(root) = root.filter(|root| root.blocks > 0) {
        // The entry may have left the mutable files since, but not this root.
        let entry = format!(
            "/files/stat?arg=/ipfs/{}{SPARED_PATH}&offline=true",
            root.hash
        );
        let gap = match service.client().post::<Value>(&entry).await {
            Ok(_) => Some(spared_entry()),
            Err(e) if e.error.to_string().contains("no link named") => None,
            Err(e) => {
                let problem = format!("the mutable files are unknown: {}", e.error);
                Some((problem, "repeat the command".to_owned()))
            }
        };
        if let Some((problem, next)) = gap {
            return intake.account.add_gap(0, problem, next);
        }
        intake.account.trees.push(root.hash.clone());
        let pin = KuboPin {
            cid: root.hash,
            name: Some(FILES_NAME.to_owned()),
        };
        let entry = (0, pin.into_entry("recursive", origins));
        intake.take(std::iter::once(entry)).await;
    }
}

/// Returns the path that a node has published with its identity, apart from the initial one.
async fn own_name(service: &Service, intake: &mut Intake<'_>) -> Option<String> {
    let endpoint = "/name/resolve?offline=true&recursive=false&nocache=true";
    let resolved = match service.client().post::<Value>(endpoint).await {
        // The node has no valid record.
        Err(e) if matches!(e.error, Error::Api { code: 500, .. }) => return None,
        response => service.optional("names", response, intake.account)?,
    };
    let path = resolved["Path"].as_str()?;
    (!path.ends_with(EMPTY_DIRECTORY)).then(|| path.to_owned())
}

/// Adds a gap for the IPNS keys that the cluster lacks.
async fn check_keys(service: &Service, target: &Client, intake: &mut Intake<'_>) {
    let keys = service.client().post::<Keys>("/key/list").await;
    let keys = service.optional("keys", keys, intake.account);
    let keys = keys.and_then(|list| list.keys).unwrap_or_default();
    let keys = keys.into_iter().map(|key| (key.id, Some(key.name)));
    let mut missing = missing_names(target, keys.collect()).await;
    let has_own_key = missing.extract_if(.., |key| key == OWN_KEY).count() > 0;
    if has_own_key && let Some(path) = own_name(service, intake).await {
        let name = service.name();
        intake.account.add_gap(
            0,
            format!("{name} publishes {path} with its key `{OWN_KEY}`, which this cluster lacks"),
            "stop Kubo, run `ipfs key rotate --oldkey NAME`, start it, and repeat the command",
        );
    }
    if !missing.is_empty() {
        let (name, keys) = (service.name(), name_some(&missing));
        intake.account.add_gap(
            0,
            format!("{name} has IPNS keys that this cluster lacks: {keys}"),
            "move each key with `ipfs key export NAME` and `ipfs-cluster-ctl key import NAME NAME.key`, \
             or delete it with `ipfs key rm NAME`",
        );
    }
}
