//! Kills the leader of a cluster with a high latency.

use std::time::Duration;

use ipfs_cluster_tests::{Cluster, LinkCondition, Setup, random_bytes};
use tokio::time::timeout;

use crate::{add, run_test};

/// Time limit for the election and a write. It is shorter than the default election timeout of
/// openraft.
const LIMIT: Duration = Duration::from_secs(7);

#[test]
fn distant_peers_replace_killed_leader_promptly() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(1)).await;
        // Voters space their elections by the round trips that they have measured. With a later
        // delay, they would split the vote.
        for number in 0..3 {
            cluster.set_link(number, LinkCondition::Delay(Duration::from_millis(35)));
        }
        cluster.add().await;
        cluster.add().await;
        cluster.wait_until_connected().await;
        cluster.wait_for_voters().await;
        add(&cluster.peers[0], "", &random_bytes(1000)).await;
        let leader = cluster.leader().await;
        cluster.peers[leader].kill();
        let (other, content) = ((leader + 1) % 3, random_bytes(1000));
        let write = add(&cluster.peers[other], "", &content);
        timeout(LIMIT, write).await.unwrap();
    });
}
