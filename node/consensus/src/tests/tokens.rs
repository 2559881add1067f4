//! Tests of the tokens that a peer publishes.

use ipfs_cluster_protocol::{
    command::Command,
    time::Timestamp,
    token::{AccessToken, TokenScope},
};

use super::cluster::{TestCluster, must_pin, propose};
use crate::tokens::digest;

/// After a crash, a peer without a quorum only has its synced state.
#[tokio::test]
async fn revocation_is_synced_before_its_response() {
    let cluster = TestCluster::new();
    let peer = cluster.start(1).await.remove(0);
    must_pin(&peer, 1).await;
    let name = "ci".to_owned();
    let token = AccessToken {
        name: name.clone(),
        scope: TokenScope::Read,
        created_at: Timestamp(1),
        expires_at: None,
        digest: digest(b"secret"),
    };
    for command in [
        Command::CreateToken { token },
        Command::RevokeToken { name },
    ] {
        let committed = propose(&peer, command).await.unwrap();
        let synced = peer.state().synced().log.map(|position| position.index);
        assert!(synced >= Some(committed.index.0), "{synced:?}");
    }
    assert_eq!(peer.tokens().find(b"secret"), None);
}
