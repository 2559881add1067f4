//! Reads everything that a Kubo node keeps, so that another node can replace it.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_protocol::{
    content::EMPTY_DIRECTORY,
    id::Cid,
    kubo::{OWN_KEY, is_reserved},
    pin::PinMode,
};
use serde::Deserialize;
use serde_json::Value;
use tokio::time::Instant;

use super::{
    Kubo,
    pins::{PinLsResponse, mode_name, parse_listed},
    rpc::Command,
};
use crate::{
    BlockSource, IpfsError, IpfsNode, IpfsStream, NodePinRequest, OwnData,
    integrity::{BlockState, StoredBlocks},
};

/// Number of connections from which a node counts as a part of the public network. A private network
/// can have the default configuration, because the RPC does not show its `swarm.key`.
const PUBLIC_PEERS_MIN: usize = 16;

/// Use of the public network by a Kubo node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct NetworkUse {
    /// Whether the node is configured for the public network, and connected to many peers.
    pub is_public: bool,
    /// Whether the configuration permits announcements of content.
    pub announces: bool,
}

impl NetworkUse {
    fn of(config: &Value, peers: usize) -> Self {
        let is_default = |peer: &str| peer == "auto" || peer.contains("bootstrap.libp2p.io");
        let bootstrap = config["Bootstrap"].as_array().into_iter().flatten();
        Self {
            is_public: config["Routing"]["Type"] != "none"
                && bootstrap.filter_map(Value::as_str).any(is_default)
                && peers >= PUBLIC_PEERS_MIN,
            announces: config["Provide"]["Enabled"] != false
                && config["Provider"]["Enabled"] != false,
        }
    }
}

#[derive(Deserialize)]
pub(super) struct FilesStatResponse {
    #[serde(rename = "Hash")]
    root: Cid,
    /// Number of links of the root.
    #[serde(rename = "Blocks")]
    pub(super) entries: u64,
}

#[derive(Deserialize)]
struct KeyListResponse {
    #[serde(rename = "Keys")]
    keys: Option<Vec<KeyEntry>>,
}

#[derive(Deserialize)]
struct KeyEntry {
    #[serde(rename = "Name")]
    name: String,
    #[serde(rename = "Id", default)]
    id: String,
}

impl Kubo {
    /// Lists the pins of one mode with their names, apart from tickets and guards. Kubo may delay new pins until the list ends.
    pub async fn named_pins(&self, mode: PinMode) -> Result<IpfsStream<NodePinRequest>, IpfsError> {
        let timeout = self.timeouts.request;
        let mut command = Command::new("pin/ls")
            .with_argument("stream", true)
            .with_argument("type", mode_name(mode));
        if self.supports_pin_names().await {
            command = command.with_argument("names", true);
        }
        let lines = self.rpc.post(command, timeout).await?.lines();
        let pages = stream::try_unfold(lines, move |mut lines| async move {
            let Some(line) = lines
                .next::<PinLsResponse>(Instant::now() + timeout)
                .await?
            else {
                return Ok::<_, IpfsError>(None);
            };
            let name = line.name.clone();
            let pins = line.into_cids();
            let pins =
                pins.map(move |cid| Ok(NodePinRequest::new(parse_listed(&cid)?, mode, &name)));
            Ok(Some((stream::iter(pins), lines)))
        });
        let node = self.clone();
        let of_content = move |pin: NodePinRequest| {
            let node = node.clone();
            async move {
                let is_own = is_reserved(pin.cid) || node.is_stored_guard(pin.cid).await?;
                Ok((!is_own).then_some(pin))
            }
        };
        Ok(pages.try_flatten().try_filter_map(of_content).boxed())
    }

    /// Returns the strongest mode with which [`Self::named_pins`] lists a CID. Changes nothing in Kubo.
    #[doc(hidden)]
    pub async fn listed_pin_mode(&self, cid: Cid) -> Result<Option<PinMode>, IpfsError> {
        self.stored_pin_mode(cid).await
    }

    /// Returns the name of a pin, or `None` without a pin of this mode. Old nodes report an empty name.
    pub async fn name_of_pin(&self, cid: Cid, mode: PinMode) -> Result<Option<String>, IpfsError> {
        self.pin_name(cid, mode, self.supports_pin_names().await)
            .await
    }

    /// Returns the root of the mutable files (`ipfs files`), or `None` if there are no files.
    pub async fn mutable_root(&self) -> Result<Option<Cid>, IpfsError> {
        let stat = self.stat_files().await?;
        if stat.entries == 0 {
            return Ok(None);
        }
        self.check_only_own_files().await?;
        Ok(Some(stat.root))
    }

    pub(super) async fn stat_files(&self) -> Result<FilesStatResponse, IpfsError> {
        let command = Command::new("files/stat").with_argument("arg", "/");
        self.rpc.post_json(command, self.timeouts.request).await
    }

    /// Returns the names of the keys for IPNS, without the key of the node itself.
    pub async fn key_names(&self) -> Result<Vec<String>, IpfsError> {
        let names = self.keys().await?.into_iter().map(|(name, _)| name);
        Ok(names.filter(|name| name != OWN_KEY).collect())
    }

    async fn keys(&self) -> Result<Vec<(String, String)>, IpfsError> {
        let command = Command::new("key/list");
        let list: KeyListResponse = self.rpc.post_json(command, self.timeouts.request).await?;
        Ok(list
            .keys
            .into_iter()
            .flatten()
            .map(|key| (key.name, key.id))
            .collect())
    }

    /// The key of the node itself counts only while the node publishes a name with it.
    pub(super) async fn files_and_keys(&self) -> Result<OwnData, IpfsError> {
        let files = {
            let _turn = self.remove_leftover().await?;
            self.mutable_root().await?
        };
        let mut keys = self.keys().await?;
        if self.own_name().await?.is_none() {
            keys.retain(|(name, _)| name != OWN_KEY);
        }
        Ok(OwnData { files, keys })
    }

    /// Returns the path that the node publishes with its own key, unless it is the initial one.
    pub async fn own_name(&self) -> Result<Option<String>, IpfsError> {
        let command = Command::new("name/resolve")
            .with_argument("offline", true)
            .with_argument("recursive", false)
            .with_argument("nocache", true);
        let resolved: Value = match self.rpc.post_json(command, self.timeouts.request).await {
            Err(IpfsError::Rejected(_) | IpfsError::NotFound(_)) => return Ok(None),
            resolved => resolved?,
        };
        let path = resolved["Path"].as_str();
        Ok(path
            .filter(|path| !path.ends_with(EMPTY_DIRECTORY))
            .map(str::to_owned))
    }

    pub(super) async fn config(&self) -> Result<Value, IpfsError> {
        let command = Command::new("config/show");
        self.rpc.post_json(command, self.timeouts.request).await
    }

    /// Returns how the node uses the public network.
    pub async fn network_use(&self) -> Result<NetworkUse, IpfsError> {
        let config = self.config().await?;
        // An offline node rejects the request.
        let peers = self.swarm_peers().await.map_or(0, |peers| peers.len());
        Ok(NetworkUse::of(&config, peers))
    }

    /// Returns the blocks on the disk of the node. A missing or bad block is
    /// [`IpfsError::NotFound`].
    #[must_use]
    pub fn local_blocks(&self) -> Arc<dyn BlockSource> {
        Arc::new(LocalBlocks(self.clone()))
    }
}

#[derive(Debug)]
struct LocalBlocks(Kubo);

#[async_trait]
impl BlockSource for LocalBlocks {
    async fn get(&self, cid: &Cid) -> Result<Bytes, IpfsError> {
        let state = match self.0.read(&[*cid]).await?.pop() {
            Some(BlockState::Whole(data)) => return Ok(data),
            Some(BlockState::Corrupt) => "corrupt",
            Some(BlockState::Unreadable(_)) => "unreadable",
            Some(BlockState::Missing) | None => "missing",
        };
        let text = format!("block {cid} is {state} in Kubo");
        Err(IpfsError::NotFound(text))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn public_node_has_default_bootstrap_and_peers() {
        let is_public = |config, peers| NetworkUse::of(&config, peers).is_public;
        assert!(is_public(json!({"Bootstrap": ["auto"]}), 40));
        assert!(!is_public(json!({"Bootstrap": ["auto"]}), 3));
        assert!(!is_public(json!({"Bootstrap": ["/dns/own"]}), 40));
        let without_routing = json!({"Bootstrap": ["auto"], "Routing": {"Type": "none"}});
        assert!(!is_public(without_routing, 40));
        assert!(NetworkUse::of(&json!({}), 0).announces);
        assert!(!NetworkUse::of(&json!({"Provide": {"Enabled": false}}), 0).announces);
    }
}
