//! Checks the entry points of the public IPFS network, and how its nodes reach this one.

use ipfs_cluster_control::config::{Config, IpfsConnector, init::CONFIG_FILE};
use ipfs_cluster_ipfs::embedded::{EntryPoint, check_bootstrap, check_routers};
use ipfs_cluster_protocol::api::{network::Reachability, overview::Overview};
use ipfs_cluster_runtime::env::Env;

use super::{Finding, PeerProcess, cluster::OVERVIEW_BYTES_MAX};
use crate::cli::fetch;

pub(super) async fn check(config: &Config, env: &Env, process: &PeerProcess) -> Vec<Finding> {
    let IpfsConnector::Embedded(embedded) = &config.ipfs else {
        return Vec::new();
    };
    let public = embedded.public_network();
    let (servers, routers) =
        tokio::join!(check_bootstrap(&public, env), check_routers(&public, env));
    let mut found = match servers {
        Ok(servers) => findings("dht", "Bootstrap", &servers),
        Err(error) => vec![Finding::from_error("dht", &error)],
    };
    found.extend(findings("routers", "Routing.DelegatedRouters", &routers));
    if public.announces() {
        found.push(check_reachability(config, env, process).await);
    }
    found
}

/// Reports the result of the checks that the running peer lets other IPFS nodes make.
async fn check_reachability(config: &Config, env: &Env, process: &PeerProcess) -> Finding {
    const CHECK: &str = "public";
    let reachability = async {
        let address = process.addresses()?.plain_rest()?;
        let response = fetch::get(env, address, "/overview", config.rest.as_ref()).await;
        let overview: Overview = response.ok()?.json(OVERVIEW_BYTES_MAX).await.ok()?;
        let mut peers = overview.peers.into_iter();
        peers.find(|peer| peer.id == overview.peer)?.reachability
    };
    let Some(reachability) = reachability.await else {
        let text = "only a running peer with a REST API reports how IPFS nodes reach it";
        return Finding::note(CHECK, text);
    };
    let text = format!("the IPFS node is {reachability}");
    match reachability {
        Reachability::Direct | Reachability::Upnp => Finding::ok(CHECK, text),
        Reachability::Configured => Finding::note(CHECK, text),
        _ => Finding::warning(CHECK, text, reachability.hint()),
    }
}

/// Returns a warning for each failed entry point, and a summary.
fn findings(check: &'static str, key: &str, points: &[EntryPoint]) -> Vec<Finding> {
    let failed = points.iter().filter_map(|point| {
        let text = format!("{} fails: {}", point.address, point.error.as_ref()?);
        Some(Finding::warning(check, text, ""))
    });
    let mut found: Vec<Finding> = failed.collect();
    let (working, all) = (points.len() - found.len(), points.len());
    let text = format!("{working} of {all} addresses in {key} respond");
    match working {
        0 if all == 0 => {}
        0 => {
            let next = format!("allow outgoing connections, or change {key} in {CONFIG_FILE}");
            found.push(Finding::warning(check, text, next));
        }
        _ => found.push(Finding::ok(check, text)),
    }
    found
}
