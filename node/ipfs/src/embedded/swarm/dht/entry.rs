//! Joins the DHT, also if its entry points are gone.
//!
//! The node tries three sources until a server responds: `Bootstrap` of the configuration, the
//! servers in its file, and the servers that other members know. The configuration comes first, so
//! that it can move the node to another DHT.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use futures::{
    AsyncWriteExt as _, StreamExt as _,
    future::join_all,
    stream::{self, FuturesUnordered},
};
use ipfs_cluster_runtime::saved_file::SavedFile;
use ipfs_cluster_runtime::{
    env::Env,
    http::url::without_login,
    net::{KeyPair, NetError, is_plain_tcp},
};
use libp2p::{Multiaddr, PeerId, kad::PeerInfo};
use parking_lot::Mutex;
use rand::seq::SliceRandom as _;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use super::messages;
use crate::embedded::{
    PublicNetwork, SwarmSettings,
    members::Membership,
    routing::check_router,
    swarm::{self, IpfsSwarm, addresses::parse_peer_address},
};

/// Maximum number of saved servers.
const SERVERS_MAX: usize = 256;
/// Maximum length of the address of a saved server, in bytes.
const ADDRESS_BYTES_MAX: usize = 512;
/// Number of saved or shared servers that one attempt tries.
const SERVERS_PER_ATTEMPT: usize = 32;
/// Time limit for the connection to a server and its response.
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);
/// Delay after the first failed attempt. The delay doubles with each further one.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);
/// Delay of the attempt after which the node logs a warning.
const WARNING_DELAY: Duration = Duration::from_secs(8);
/// Interval at which the node checks its connection to the DHT and saves the servers.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// Servers that responded to this node, latest first, as multiaddrs with `/p2p/`. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(in crate::embedded) struct KnownServers(Arc<Mutex<Vec<String>>>);

impl KnownServers {
    pub(in crate::embedded) fn list(&self) -> Vec<String> {
        self.0.lock().clone()
    }

    /// Adds servers. Earlier ones remain while there is space, because the network may be down.
    fn add(&self, mut servers: Vec<String>) {
        let mut known = self.0.lock();
        servers.retain(|address| address.len() <= ADDRESS_BYTES_MAX);
        // The same servers in another order do not justify a write.
        if servers.iter().any(|server| !known.contains(server)) {
            let id = |address: &str| address.rsplit('/').next().map(str::to_owned);
            let ids: Vec<_> = servers.iter().map(|address| id(address)).collect();
            servers.extend(known.drain(..).filter(|old| !ids.contains(&id(old))));
            servers.truncate(SERVERS_MAX);
            *known = servers;
        }
    }

    /// Keeps the node in the DHT and its servers in a file, until the future is dropped.
    pub(in crate::embedded) async fn run(
        self,
        swarm: IpfsSwarm,
        path: PathBuf,
        membership: Membership,
        env: Env,
    ) {
        if !swarm.uses_dht {
            return;
        }
        let (file, saved) = SavedFile::open(path, "ipfs-dht-servers", &env).await;
        self.add(saved);
        let mut joined = swarm.shared.is_joined.subscribe();
        let mut delay = RETRY_DELAY_MIN;
        loop {
            if !*joined.borrow() {
                swarm.join(&self, &membership).await;
            }
            // The lookup notices if all servers are gone. It also lets the servers that are closest to
            // this node learn its current addresses.
            let found = swarm.closest_servers(swarm.peer.as_bytes()).await;
            if !found.servers.is_empty() {
                self.add(swarm.latest_servers());
                file.save(self.list()).await;
                let lost = async { joined.wait_for(|is_joined| !is_joined).await.is_ok() };
                if timeout(REFRESH_INTERVAL, lost).await.is_err() {
                    delay = RETRY_DELAY_MIN;
                    continue;
                }
            }
            sleep(delay).await;
            if found.servers.is_empty() && (WARNING_DELAY..2 * WARNING_DELAY).contains(&delay) {
                tracing::warn!("failed to join the DHT; run `ipfs-cluster-service doctor`");
            }
            delay = (2 * delay).min(RETRY_DELAY_MAX);
        }
    }
}

/// Returns random servers of a list, without invalid addresses.
fn sample(addresses: &[String]) -> Vec<(PeerId, Multiaddr)> {
    let servers = addresses.iter().filter_map(|a| parse_peer_address(a).ok());
    let mut servers: Vec<_> = servers.collect();
    servers.shuffle(&mut rand::rng());
    servers.truncate(SERVERS_PER_ATTEMPT);
    servers
}

impl IpfsSwarm {
    pub(in crate::embedded) fn is_outside_dht(&self) -> bool {
        !self.bootstrap.is_empty() && !*self.shared.is_joined.borrow()
    }

    /// Returns an address of the servers with the latest responses. Members of earlier versions can
    /// use only those of TCP.
    fn latest_servers(&self) -> Vec<String> {
        let servers = self.shared.servers.lock().latest(SERVERS_MAX);
        let addresses = servers.iter().filter_map(|server| {
            let address = server.addrs.iter().min_by_key(|a| !is_plain_tcp(a))?;
            Some(format!("{address}/p2p/{}", server.peer_id))
        });
        addresses.collect()
    }

    async fn join(&self, known: &KnownServers, membership: &Membership) {
        if self.reach_any(&self.bootstrap, false).await {
            return;
        }
        let mut source = "file";
        if !self.reach_any(&sample(&known.list()), true).await {
            let Some(members) = membership.members() else {
                return;
            };
            source = "members";
            let shared = sample(&members.dht_servers().await);
            if !self.reach_any(&shared, true).await {
                return;
            }
        }
        tracing::info!(source, "joined DHT without Bootstrap");
    }

    /// Adds the first server that responds to the table. Returns false if none responds. The other
    /// connections continue, and the event loop adds their servers.
    async fn reach_any(&self, servers: &[(PeerId, Multiaddr)], is_learned: bool) -> bool {
        let probe = |(peer, address): &(PeerId, Multiaddr)| {
            let (peer, address) = (*peer, address.clone());
            async move { (self.probe(peer, &address, is_learned).await, peer, address) }
        };
        let mut probes: FuturesUnordered<_> = servers.iter().map(probe).collect();
        while let Some((result, peer, address)) = probes.next().await {
            match result {
                Ok(()) => {
                    let (peer_id, addrs) = (peer, vec![address]);
                    self.add_server(PeerInfo { peer_id, addrs });
                    return true;
                }
                Err(error) => tracing::debug!(%address, %error, "failed to reach DHT server"),
            }
        }
        false
    }

    /// Checks that a node responds to a request of the DHT.
    async fn probe(&self, peer: PeerId, address: &Multiaddr, is_learned: bool) -> io::Result<()> {
        let probe = async {
            let (peer_id, addrs) = (peer, vec![address.clone()]);
            let hold = self.manager.hold_now(peer);
            let opened = self
                .open_dht(PeerInfo { peer_id, addrs }, !is_learned, hold.clone())
                .await;
            let (mut stream, mut request) = (
                opened.map_err(|e| io::Error::other(format!("peer {e}")))?,
                Vec::new(),
            );
            messages::put_message(&mut request, messages::FIND_NODE, self.peer.as_bytes(), &[]);
            messages::exchange(&mut stream, &request).await?;
            let _ = stream.close().await;
            Ok(())
        };
        timeout(PROBE_TIMEOUT, probe).await?
    }
}

/// Result of the test of an entry point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EntryPoint {
    /// Multiaddr or URL, as in the configuration.
    pub address: String,
    /// Cause of the failure, or `None` if the entry point responds.
    pub error: Option<String>,
}

/// Sends a request to each of the first peers in the DHT, from a node with a temporary ID.
///
/// # Errors
/// Fails if the configuration is invalid.
pub async fn check_bootstrap(
    public: &PublicNetwork,
    env: &Env,
) -> Result<Vec<EntryPoint>, NetError> {
    let client = PublicNetwork {
        provide: false,
        announce: Vec::new(),
        ..public.clone()
    };
    let (key, settings) = (KeyPair::generate(), SwarmSettings::default());
    let (swarm, event_loop) = swarm::start(&key, &[], &client, &settings, env).await?;
    let mut tasks = JoinSet::new();
    tasks.spawn(event_loop.run(None));
    let swarm = &swarm;
    let servers = stream::iter(swarm.bootstrap.iter().cloned());
    let checks = servers.map(|(peer, address)| async move {
        let probed = swarm.probe(peer, &address, false).await;
        EntryPoint {
            address: format!("{address}/p2p/{peer}"),
            error: probed.err().map(|error| error.to_string()),
        }
    });
    Ok(checks.buffered(SERVERS_PER_ATTEMPT).collect().await)
}

/// Sends a request to each HTTP router that the node uses.
pub async fn check_routers(public: &PublicNetwork, env: &Env) -> Vec<EntryPoint> {
    let urls = public.delegated_routers.iter();
    let urls = urls.filter(|_| public.routing.uses_routers());
    let checks = urls.map(|url| async move {
        EntryPoint {
            address: without_login(url),
            error: check_router(url, &env.connect).await.err(),
        }
    });
    join_all(checks).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_servers_displace_oldest_and_old_addresses() {
        let known = KnownServers::default();
        known.add((0..300).map(|n| format!("/old/p2p/{n}")).collect());
        assert_eq!(known.list().len(), SERVERS_MAX);
        let new = ["/new/p2p/1", "/new/p2p/a"].map(str::to_owned);
        known.add([&new[..], &["x".repeat(600)]].concat());
        known.add(Vec::new());
        let list = known.list();
        assert_eq!(list[..2], new);
        assert_eq!(list[2..4], ["/old/p2p/0", "/old/p2p/2"]);
        assert_eq!(list.len(), SERVERS_MAX);
    }
}
