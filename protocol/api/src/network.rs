//! Relation of an embedded IPFS node to the public network.

use std::{cmp::Reverse, fmt};

use ipfs_cluster_core::id::PeerId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Way in which other IPFS nodes reach a node.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Reachability {
    /// Another node has connected to the public address of the node.
    Direct,
    /// Another node has connected to a port that the router forwards because of UPnP.
    Upnp,
    /// The node announces the addresses of its configuration, and does not check them.
    Configured,
    /// Other nodes contact the node through a relay, and then connect by hole punching.
    Relayed,
    /// The node has no result of a check yet.
    Unchecked,
    /// Other nodes have failed to connect, and the node has no relay.
    Unreachable,
    /// Way that only a newer version knows.
    #[serde(other)]
    Unknown,
}

impl Reachability {
    /// Returns the next step, or an empty text if no action is necessary.
    #[must_use]
    pub fn hint(self) -> &'static str {
        match self {
            Self::Relayed => {
                "for nodes that cannot punch holes, forward the port of the IPFS node, TCP and UDP"
            }
            Self::Unchecked => "wait a few minutes; the check needs three public IPFS nodes",
            Self::Unreachable => {
                "open or forward the port of the IPFS node, TCP and UDP, or set Addresses.Announce"
            }
            Self::Direct | Self::Upnp | Self::Configured | Self::Unknown => "",
        }
    }
}

impl fmt::Display for Reachability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Direct => "reachable directly",
            Self::Upnp => "reachable directly, through a port that UPnP has opened",
            Self::Configured => "announced at Addresses.Announce, without a check",
            Self::Relayed => "reachable through a relay and hole punching",
            Self::Unchecked => "not checked yet",
            Self::Unreachable => "not reachable",
            Self::Unknown => "in an unknown state",
        })
    }
}

/// Results of the searches of a peer for the providers of a pin, including its origins.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ProviderSearch {
    /// Whether a search runs now.
    pub running: bool,
    /// Reason why the latest search may have missed providers. `null` if there is none.
    pub error: Option<String>,
    /// Number of providers that were found.
    pub found: u64,
    /// Up to 64 of these providers.
    pub providers: Vec<FoundProvider>,
}

/// Node that a record or the origins of a pin name as a provider.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct FoundProvider {
    /// Peer ID in the IPFS network.
    pub id: PeerId,
    /// Result of the latest attempt in a few words, such as `refuses connections`.
    pub result: String,
}

impl FoundProvider {
    /// Creates the entry of a provider.
    #[must_use]
    pub fn new(id: PeerId, result: String) -> Self {
        Self { id, result }
    }
}

impl ProviderSearch {
    /// Returns whether the latest search has asked all sources.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        !self.running && self.error.is_none()
    }
}

impl fmt::Display for ProviderSearch {
    /// Writes the number of providers and their results, the most frequent one first.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.found {
            0 => f.write_str("found no provider")?,
            1 => f.write_str("found 1 provider")?,
            found => write!(f, "found {found} providers")?,
        }
        if self.running {
            f.write_str(" so far")?;
        }
        if let Some(error) = &self.error {
            write!(f, " ({error})")?;
        }
        let mut results: Vec<&str> = self.providers.iter().map(|p| p.result.as_str()).collect();
        results.sort_unstable();
        let mut groups: Vec<_> = results.chunk_by(|a, b| a == b).collect();
        groups.sort_by_key(|group| Reverse(group.len()));
        for (n, group) in groups.into_iter().enumerate() {
            write!(f, "{} {}", if n == 0 { ":" } else { "," }, group[0])?;
            if self.found > 1 {
                write!(f, " ({})", group.len())?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_is_summarized_by_result() {
        let id = PeerId::from_bytes(&[&[0, 36, 8, 1, 18, 32][..], &[1; 32]].concat()).unwrap();
        let mut search = ProviderSearch {
            error: Some("not connected to the DHT".to_owned()),
            ..ProviderSearch::default()
        };
        let expected = "found no provider (not connected to the DHT)";
        assert_eq!(search.to_string(), expected);
        let results = ["lacks the block", "does not respond", "lacks the block"];
        let results = results.map(|result| FoundProvider::new(id.clone(), result.to_owned()));
        (search.found, search.providers, search.error) = (3, results.into(), None);
        let expected = "found 3 providers: lacks the block (2), does not respond (1)";
        assert_eq!(search.to_string(), expected);
    }
}
