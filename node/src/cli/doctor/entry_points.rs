//! Checks the entry points of the public IPFS network.

use ipfs_cluster_control::config::{Config, IpfsConnector, init::CONFIG_FILE};
use ipfs_cluster_ipfs::embedded::{EntryPoint, check_bootstrap, check_routers};
use ipfs_cluster_runtime::env::Env;

use super::Finding;

/// Maximum length of a cause in characters. libp2p lists every address that it has tried.
const CAUSE_CHARS_MAX: usize = 200;

pub(super) async fn check(config: &Config, env: &Env) -> Vec<Finding> {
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
    found
}

/// Returns a warning for each failed entry point, and a summary.
fn findings(check: &'static str, key: &str, points: &[EntryPoint]) -> Vec<Finding> {
    let failed = points.iter().filter_map(|point| {
        let cause: String = point
            .error
            .as_ref()?
            .chars()
            .take(CAUSE_CHARS_MAX)
            .collect();
        let text = format!("{} fails: {}", point.address, cause.replace('\n', " "));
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
