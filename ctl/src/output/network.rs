//! Text format of the relation of peers to the public IPFS network.

use std::{collections::BTreeMap, fmt::Write as _};

use ipfs_cluster_protocol::{
    api::network::{ProviderSearch, Reachability},
    id::PeerId,
};

use super::table::{Align, Table, peer_label, printable};

/// Returns a line for each way in which IPFS nodes reach peers, with the next step.
pub(super) fn reachability<'a>(
    peers: impl Iterator<Item = (&'a PeerId, &'a str, Option<Reachability>)>,
) -> String {
    let mut ways = BTreeMap::<Reachability, Vec<String>>::new();
    for (id, name, way) in peers {
        if let Some(way) = way {
            ways.entry(way).or_default().push(peer_label(id, name));
        }
    }
    let mut out = String::from(if ways.is_empty() { "" } else { "\n" });
    for (way, names) in ways {
        let verb = if names.len() == 1 { "is" } else { "are" };
        let _ = writeln!(out, "public: {} {verb} {way}", names.join(", "));
        if !way.hint().is_empty() {
            let _ = writeln!(out, "next:  {}", way.hint());
        }
    }
    out
}

/// Returns the providers that a peer has found, with the result of each.
pub(super) fn search(peer: &str, search: &ProviderSearch) -> String {
    let mut summary = search.clone();
    let mut table = Table::new(&[("PROVIDER", Align::Left), ("RESULT", Align::Left)]);
    for provider in summary.providers.drain(..) {
        table.row([provider.id.to_string(), printable(&provider.result)]);
    }
    let summary = format!("\n{peer} {}\n", printable(&summary.to_string()));
    match search.providers.is_empty() {
        true => summary,
        false => summary + &table.render(),
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_protocol::api::network::FoundProvider;
    use ipfs_cluster_tests::stubs::peer;

    use super::*;

    #[test]
    fn peers_are_grouped_by_their_reachability() {
        let (id, direct) = (peer(1), Some(Reachability::Direct));
        let peers = [
            ("a", direct),
            ("b", Some(Reachability::Relayed)),
            ("c", direct),
            ("d", None),
        ];
        let text = reachability(peers.into_iter().map(|(name, way)| (&id, name, way)));
        let expected = "\npublic: a, c are reachable directly\n\
                        public: b is reachable through a relay and hole punching\nnext:  for nodes";
        assert!(text.starts_with(expected), "{text}");
        assert_eq!(reachability([(&id, "d", None)].into_iter()), "");
    }

    #[test]
    fn each_provider_has_its_result() {
        let mut found = ProviderSearch::default();
        assert_eq!(search("a", &found), "\na found no provider\n");
        found.found = 1;
        found.providers = vec![FoundProvider::new(peer(1), "does not respond".to_owned())];
        let text = search("a", &found);
        assert!(
            text.starts_with("\na found 1 provider\nPROVIDER "),
            "{text}"
        );
        assert!(text.ends_with(&format!("{}  does not respond\n", peer(1))));
    }
}
