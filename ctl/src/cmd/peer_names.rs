//! Finds peers by name.

use futures::{TryStreamExt, future::try_join_all};
use ipfs_cluster_ctl::client::{Client, Error};
use ipfs_cluster_protocol::id::PeerId;

use crate::exit::CommandError;

/// Number of peers that an error lists.
const LISTED_PEERS_MAX: usize = 32;

/// Member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NamedPeer {
    pub(super) id: PeerId,
    pub(super) name: String,
}

/// Returns the ID of a peer. `text` is its name, or any valid peer ID.
pub(crate) async fn resolve_peer(client: &Client, text: &str) -> Result<PeerId, CommandError> {
    match text.parse() {
        Ok(id) => Ok(id),
        Err(_) => find_peer(&members(client).await?, text),
    }
}

/// Returns the IDs of peers. The text contains names or peer IDs, separated by commas.
pub(crate) async fn resolve_peers(
    client: &Client,
    text: &str,
) -> Result<Vec<PeerId>, CommandError> {
    let texts = text.split(',').map(str::trim).filter(|t| !t.is_empty());
    try_join_all(texts.map(|text| resolve_peer(client, text))).await
}

/// Returns the members of the cluster.
pub(super) async fn members(client: &Client) -> Result<Vec<NamedPeer>, Error> {
    match client.overview().await {
        Ok(overview) => {
            let peers = overview.peers.into_iter();
            let named = peers.map(|peer| NamedPeer {
                id: peer.id,
                name: peer.name,
            });
            Ok(named.collect())
        }
        // Peers of older versions and of Go IPFS Cluster have no overview.
        Err(e) if e.is_unsupported() => {
            let named = client.peers().await?.map_ok(|peer| NamedPeer {
                id: peer.id,
                name: peer.peername,
            });
            named.try_collect().await
        }
        Err(e) => Err(e),
    }
}

/// Returns the ID of a peer. `name` can also be a valid peer ID, even if it is not in `peers`.
pub(super) fn find_peer(peers: &[NamedPeer], name: &str) -> Result<PeerId, CommandError> {
    if let Ok(id) = name.parse() {
        return Ok(id);
    }
    let matching: Vec<&NamedPeer> = peers.iter().filter(|peer| peer.name == name).collect();
    let error =
        |text: String, hint: String| Err(CommandError::local("finding peer", text).with_hint(hint));
    match matching.as_slice() {
        [peer] => Ok(peer.id.clone()),
        [] => {
            let labels = peers.iter().map(|peer| peer.id.label(&peer.name));
            let text = format!("no peer is named {name:?}");
            error(text, format!("use one of {}", list(labels)))
        }
        several => {
            let ids = several.iter().map(|peer| peer.id.to_string());
            let text = format!("{} peers are named {name:?}", several.len());
            error(text, format!("use a peer ID: {}", list(ids)))
        }
    }
}

fn list(items: impl Iterator<Item = String>) -> String {
    let mut items: Vec<String> = items.collect();
    items.sort();
    let is_complete = items.len() <= LISTED_PEERS_MAX;
    items.truncate(LISTED_PEERS_MAX);
    format!(
        "{}{}",
        items.join(", "),
        if is_complete { "" } else { ", …" }
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const P1: &str = "12D3KooWJUSc6kjcpkjZ9AkCkQZfiCQgSR65uVY6UaHRWBAvqTyA";
    const P2: &str = "12D3KooWMeLtjJkrx2SsM5wmWPkJ9acpT6VeG6rti56XnQDrSgdp";

    fn find(names: [&str; 2], name: &str) -> Result<String, String> {
        let peer = |id: &str, name: &str| NamedPeer {
            id: id.parse().unwrap(),
            name: name.to_owned(),
        };
        let found = find_peer(&[peer(P1, names[0]), peer(P2, names[1])], name);
        let error = |e: CommandError| format!("{e}; {}", e.hint().unwrap_or_default());
        found.map(|id| id.to_string()).map_err(error)
    }

    #[test]
    fn unknown_or_ambiguous_name_lists_peers() {
        assert_eq!(find(["peer2", "peer1"], "peer1"), Ok(P2.to_owned()));
        assert_eq!(find(["peer2", "peer1"], P1), Ok(P1.to_owned()));
        let error = "error finding peer: no peer is named \"peer9\"; use one of peer1, peer2";
        assert_eq!(find(["peer2", "peer1"], "peer9").unwrap_err(), error);
        let error =
            format!("error finding peer: 2 peers are named \"a\"; use a peer ID: {P1}, {P2}");
        assert_eq!(find(["a", "a"], "a").unwrap_err(), error);
    }
}
