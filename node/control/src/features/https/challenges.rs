//! HTTP-01 challenges, with which an authority checks that a host name leads to this cluster.
//!
//! The authority can reach any peer behind the name, so all members know each challenge.

use std::{collections::VecDeque, net::IpAddr, sync::Arc, time::Duration};

use futures::future::join_all;
use ipfs_cluster_protocol::{
    id::PeerId,
    rpc::{AcmeRequest, RpcRequest, RpcResponse},
};
use ipfs_cluster_runtime::{
    env::{Addr, Connect},
    http::{client::HttpClient, url::HttpUrl},
};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::get;
use crate::cluster::Cluster;

/// Path of a challenge, without its token.
pub const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";
/// Time for which the gateway responds to a challenge.
const CHALLENGE_TTL: Duration = Duration::from_secs(600);
/// Maximum number of known challenges.
const CHALLENGES_MAX: usize = 1024;
/// Maximum size of a token and its response in bytes.
const CHALLENGE_BYTES_MAX: usize = 1024;
/// Maximum number of IP addresses of a name that a check tries.
const ADDRESSES_MAX: usize = 64;
/// Timeout of a DNS lookup, and of a request to a member or its gateway.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Tokens with their responses and the time of their arrival, oldest first.
#[derive(Debug, Default)]
pub(super) struct Challenges(Mutex<VecDeque<(String, String, Instant)>>);

impl Challenges {
    pub(super) fn add(&self, token: String, response: String) {
        let mut all = self.0.lock();
        if token.len() + response.len() <= CHALLENGE_BYTES_MAX {
            all.push_back((token, response, Instant::now()));
        }
        if all.len() > CHALLENGES_MAX {
            all.pop_front();
        }
    }

    pub(super) fn get(&self, token: &str) -> Option<String> {
        let all = self.0.lock();
        let (_, response, added) = all.iter().rfind(|(known, ..)| known == token)?;
        (added.elapsed() < CHALLENGE_TTL).then(|| response.clone())
    }
}

/// Sends a request to all members that may be up, including this peer. Returns those that respond.
pub(super) async fn broadcast(
    cluster: &Cluster,
    request: AcmeRequest,
) -> Vec<(PeerId, RpcResponse)> {
    let mut members: Vec<PeerId> = cluster
        .member_watch()
        .borrow()
        .members
        .keys()
        .cloned()
        .collect();
    let silent = cluster.monitor().expired_pings();
    members.retain(|peer| !silent.contains(peer) || cluster.net().is_connected(peer));
    let calls = members.into_iter().map(|peer| {
        let request = RpcRequest::Acme(request.clone());
        async move {
            let response = timeout(REQUEST_TIMEOUT, cluster.call(&peer, request)).await;
            Some((peer, response.ok()?.ok()?))
        }
    });
    join_all(calls).await.into_iter().flatten().collect()
}

/// Lets all gateways respond to a challenge.
pub(super) async fn publish(cluster: &Cluster, token: &str, response: &str) {
    let (token, response) = (token.to_owned(), response.to_owned());
    broadcast(cluster, AcmeRequest::Challenge { token, response }).await;
}

/// Reason why a challenge for a name would fail.
#[derive(Debug, thiserror::Error)]
pub(super) enum CheckError {
    #[error("DNS has no address for the name: {0}")]
    NoAddress(String),
    #[error("the name does not lead to this cluster: {0}")]
    Unreachable(String),
}

/// Tries an own challenge, because authorities limit the number of failed ones. Returns the errors
/// of the addresses that fail, if another address works.
pub(super) async fn check(
    cluster: &Cluster,
    connect: &Arc<dyn Connect>,
    name: &str,
    port: u16,
) -> Result<Vec<String>, CheckError> {
    let resolved = timeout(REQUEST_TIMEOUT, connect.resolve(name.to_owned())).await;
    let addresses = resolved.unwrap_or_else(|late| Err(late.into()));
    let addresses = addresses.map_err(|e| CheckError::NoAddress(e.to_string()))?;
    let [token, expected] = rand::random::<[[u8; 16]; 2]>().map(hex::encode);
    publish(cluster, &token, &expected).await;
    let url = HttpUrl::parse(&format!("http://{name}:{port}{CHALLENGE_PATH}{token}"));
    let url = url.map_err(CheckError::NoAddress)?;
    request_all(connect, addresses, port, &url, &expected).await
}

/// Requests a challenge at each address, because the authority may select any of them.
async fn request_all(
    connect: &Arc<dyn Connect>,
    mut addresses: Vec<IpAddr>,
    port: u16,
    url: &HttpUrl,
    expected: &str,
) -> Result<Vec<String>, CheckError> {
    addresses.sort_unstable();
    addresses.dedup();
    addresses.truncate(ADDRESSES_MAX);
    let requests = addresses.iter().map(|ip| async move {
        let client = HttpClient::new(connect.clone(), Addr::Tcp(ip.to_string(), port));
        match get(&client, url, REQUEST_TIMEOUT).await {
            Ok(body) if body == expected => None,
            Ok(_) => Some(format!("another server responds at {}", client.addr())),
            Err(error) => Some(error),
        }
    });
    let errors: Vec<_> = join_all(requests).await.into_iter().flatten().collect();
    match errors.len() < addresses.len() {
        true => Ok(errors),
        false => Err(CheckError::Unreachable(errors.join(", "))),
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use futures::future::BoxFuture;
    use ipfs_cluster_runtime::env::{ByteStream, real};
    use ipfs_cluster_tests::server::Server;

    use super::*;

    /// Refuses all addresses except 127.0.0.1, without a packet.
    struct OnlyLoopback;

    impl Connect for OnlyLoopback {
        fn connect(&self, addr: Addr) -> BoxFuture<'static, io::Result<ByteStream>> {
            match addr.host_and_port() {
                Some(("127.0.0.1", _)) => real::env().connect.connect(addr),
                _ => Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) }),
            }
        }
    }

    #[tokio::test]
    async fn dead_addresses_are_named() {
        let response = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";
        let server = Server::start(|_| response.to_vec()).await;
        let connect: Arc<dyn Connect> = Arc::new(OnlyLoopback);
        let url = HttpUrl::parse("http://a.test/").unwrap();
        let all = ["2001:db8::1", "127.0.0.1", "192.0.2.1"].map(|ip| ip.parse().unwrap());
        let check = |expected| request_all(&connect, all.to_vec(), server.port(), &url, expected);
        let dead = check("ok").await.unwrap();
        assert!(
            matches!(&dead[..], [a, b] if a.contains("192.0.2.1") && b.contains("2001:db8::1")),
            "{dead:?}"
        );
        let error = check("other").await.unwrap_err().to_string();
        assert!(error.contains("another server responds at 127.0.0.1"));
    }

    #[tokio::test(start_paused = true)]
    async fn challenges_are_bounded_and_expire() {
        let challenges = Challenges::default();
        for n in 0..=CHALLENGES_MAX {
            challenges.add(n.to_string(), format!("{n}.key"));
        }
        challenges.add("long".to_owned(), "x".repeat(CHALLENGE_BYTES_MAX));
        let found = ["0", "1", "long"].map(|token| challenges.get(token));
        assert_eq!(found, [None, Some("1.key".to_owned()), None]);
        tokio::time::advance(CHALLENGE_TTL).await;
        assert_eq!(challenges.get("1"), None);
    }
}
