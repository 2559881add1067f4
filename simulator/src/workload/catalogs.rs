//! Client that creates the catalogs for the followers, and removes one of them for a while.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use ipfs_cluster_ctl::client::Error;
use ipfs_cluster_protocol::api::catalog::CatalogSettings;
use tokio::time::sleep;

use super::{Workload, clients::Clients, tcp};
use crate::{
    machines::peer::GATEWAY_PORT,
    network::address_of,
    simulation::Simulation,
    world::{HostId, World},
};

/// Names of the catalogs, and the prefixes of their pins. The name of a pin has the number of its request.
pub(crate) const CATALOGS: [(&str, &str); 2] = [("all", ""), ("some", "w1")];
/// Time limit for each attempt. It exceeds that of the writes, so a failed attempt has no later effect.
const TIMEOUT: Duration = Duration::from_secs(90);
/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(500);
/// Maximum number of attempts.
const TRIES_MAX: usize = 2_000;
/// Time before the removal of the second catalog, and before its return.
const REMOVAL_PAUSES: (Duration, Duration) = (Duration::from_secs(20), Duration::from_secs(5));

/// All addresses that each catalog has had.
pub(crate) type CatalogAddresses = Arc<Mutex<BTreeMap<&'static str, Vec<String>>>>;

/// Returns whether the name of a pin is that of the root of a catalog.
pub(crate) fn is_catalog_root(name: &str) -> bool {
    name.starts_with("catalog ")
}

struct Operator {
    peers: Vec<HostId>,
    clients: Clients,
    world: World,
    addresses: CatalogAddresses,
}

impl Workload {
    /// Starts the client.
    pub(crate) fn publish_catalogs(&self, sim: &Simulation, addresses: CatalogAddresses) {
        let operator = Operator {
            peers: (1..=self.peers.len()).collect(),
            clients: self.clients.clone(),
            world: sim.world().clone(),
            addresses,
        };
        if let Some(clients) = sim.host(self.host) {
            clients.spawn(sim.now(), async move {
                for catalog in CATALOGS {
                    operator.repeat(catalog, true).await;
                }
                sleep(REMOVAL_PAUSES.0).await;
                operator.repeat(CATALOGS[1], false).await;
                sleep(REMOVAL_PAUSES.1).await;
                operator.repeat(CATALOGS[1], true).await;
            });
        }
    }
}

impl Operator {
    /// Creates or removes a catalog. Repeats the request until it succeeds.
    async fn repeat(&self, catalog: (&'static str, &str), exists: bool) {
        for peer in self.peers.iter().cycle().take(TRIES_MAX) {
            let result = self.request(*peer, catalog, exists).await;
            let name = catalog.0;
            self.world.note(format_args!(
                "client sets catalog {name} ({exists}): {result:?}"
            ));
            match result {
                Ok(()) => return,
                Err(Error::Api { code: 404, .. }) if !exists => return,
                Err(_) => sleep(PAUSE).await,
            }
        }
    }

    async fn request(
        &self,
        peer: HostId,
        (name, prefix): (&'static str, &str),
        exists: bool,
    ) -> Result<(), Error> {
        let client = self.clients.of(tcp(peer), TIMEOUT)?;
        if !exists {
            return client.remove_catalog(name).await;
        }
        let mut settings = CatalogSettings::default();
        (settings.all, settings.name_prefix) = (prefix.is_empty(), prefix.to_owned());
        let url = |peer: &HostId| format!("http://{}:{GATEWAY_PORT}", address_of(*peer));
        settings.gateways = self.peers.iter().map(url).collect();
        let address = client.create_catalog(name, &settings, false).await?.address;
        let mut addresses = self
            .addresses
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        addresses.entry(name).or_default().push(address);
        Ok(())
    }
}
