//! Translates peer IDs and CIDs between the recordings and the cluster under test.

use std::collections::BTreeMap;

use ipfs_cluster_tests::{Cluster, http};

/// IDs of peer1 to peer3 and of their IPFS nodes in the recordings.
const RECORDED: [(&str, &str); 3] = [
    (
        "12D3KooWMeLtjJkrx2SsM5wmWPkJ9acpT6VeG6rti56XnQDrSgdp",
        "12D3KooWL9Xa3TccSQj1wCiij97WgRjDvJGePtwJoKza8V4b7iDB",
    ),
    (
        "12D3KooWJUSc6kjcpkjZ9AkCkQZfiCQgSR65uVY6UaHRWBAvqTyA",
        "12D3KooWJy6xibEz4Br4suKYGWeC5KLGbK8v986qZ8vRfuRrDJu8",
    ),
    (
        "12D3KooWNbtPafxVgPgSK3BX9r55v53kf4PPpg3g3aX36HqEMrK3",
        "12D3KooWF9h5jTS9yoijgcsotd2y7BaCDvnXQWPhtpj8XohpSfB5",
    ),
];

/// CIDs and sizes of the last shard and of the list of shards. Go IPFS Cluster adds two unused
/// empty directories to the last shard.
const OF_SHARDS: [(&str, &str); 4] = [
    (
        "bafyreid6qutoyfdbpsiemqtu3hgloalrmiglvbzjv5gjw2yabm3lj7ui5a",
        "bafyreidno4et4nr6pyf7qi6rcacv6np4vkw3cfznmm7b4u675og5ivndim",
    ),
    (
        "bafyreidhmgrlhx6onxdbvqshgi5jdzkm2t3bkytr2eihjsh7etibotnbuq",
        "bafyreibkoaucybmuai2cvcvnwnzsivgjtkzimzvauaga7iqmxd6dqgj4dq",
    ),
    ("903588", "903489"),
    ("3000852", "3000753"),
];

/// Login of the recorded user.
pub(crate) const ALICE: &str = "Authorization: Basic YWxpY2U6c2VjcmV0cHc=\r\n";
/// Password of the recorded user, which also signs the tokens.
pub(crate) const ALICE_PASSWORD: &str = "secretpw";

/// Recorded texts and their replacements.
#[derive(Debug, Default)]
pub(crate) struct IdMap(BTreeMap<String, String>);

impl IdMap {
    /// Maps the recorded peers to the peers of a cluster in the same order.
    pub(crate) async fn of(cluster: &Cluster) -> Self {
        let own = OF_SHARDS.map(|(theirs, ours)| (theirs.to_owned(), ours.to_owned()));
        let mut names = BTreeMap::from(own);
        // The embedded node accepts only requests from its own pages. The test client sends a
        // `Host` without a port.
        names.insert("localhost:5101".to_owned(), "localhost".to_owned());
        for (peer, (id, ipfs)) in cluster.peers.iter().zip(RECORDED) {
            // Peers without login ignore the header.
            let port = peer.rest_port();
            let result = http::send(port, "GET", "/id", ALICE, b"").await;
            let response = result.unwrap();
            let own: serde_json::Value = response.json().unwrap();
            names.insert(id.to_owned(), own["id"].as_str().unwrap().to_owned());
            if let Some(node) = own["ipfs"]["id"].as_str() {
                names.insert(ipfs.to_owned(), node.to_owned());
            }
        }
        Self(names)
    }

    /// Replaces all recorded IDs in a text.
    pub(crate) fn translate(&self, text: &str) -> String {
        let mut text: String = text.split_inclusive('\n').map(pinned_directly).collect();
        for (recorded, ours) in &self.0 {
            text = text.replace(recorded, ours);
        }
        text
    }
}

/// Sets the depth in a line about the root or the shard list of a sharded DAG. Go IPFS Cluster
/// returns the depth of an earlier pin.
fn pinned_directly(line: &str) -> String {
    let kinds = ["\"type\":\"meta-pin\"", "\"type\":\"clusterdag-pin\""];
    if !kinds.iter().any(|kind| line.contains(kind)) {
        return line.to_owned();
    }
    line.replace("\"mode\":\"recursive\"", "\"mode\":\"direct\"")
        .replace("\"max_depth\":1", "\"max_depth\":0")
}
