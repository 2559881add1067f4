//! Explains whether IPFS clients in web pages can load a pin. They need a provider with HTTPS.

use std::mem::discriminant;

use ipfs_cluster_protocol::{
    api::explain::{BrowserAccess, DiscoveryStatus},
    id::PeerId,
};
use tokio::time::{Instant, timeout_at};

use crate::{causes::list, cluster::Cluster, monitor::gateway_url};

/// Access of browsers to a peer with the content, best first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Access {
    Provider,
    /// The gateway responds, but the pin is not in the DHT.
    NotAnnounced,
    /// The request to the gateway failed with this error.
    Failed(String),
    /// The peer uses Kubo, or did not respond.
    Unknown,
    NoGateway,
}

impl Cluster {
    /// Tests the announced gateway of a member.
    pub(super) async fn browser_access(
        &self,
        peer: &PeerId,
        status: DiscoveryStatus,
        deadline: Instant,
    ) -> Access {
        if matches!(status, DiscoveryStatus::Kubo | DiscoveryStatus::Unknown) {
            return Access::Unknown;
        }
        let ping = self.0.monitor.last_ping(peer);
        let Some(url) = ping.and_then(|ping| gateway_url(&ping.ipfs_addresses)) else {
            return Access::NoGateway;
        };
        match timeout_at(deadline, self.0.extension.probe_gateway(&url)).await {
            Ok(Ok(())) if status == DiscoveryStatus::Announced => Access::Provider,
            Ok(Ok(())) => Access::NotAnnounced,
            Ok(Err(error)) => Access::Failed(error),
            Err(_) => Access::Failed(format!("no response from {}", url.authority())),
        }
    }
}

/// Combines the results of the peers with the content.
pub(super) fn explain(peers: &[(String, Access)]) -> Option<BrowserAccess> {
    let (first, best) = peers.iter().min_by_key(|(_, access)| access)?;
    let equal = peers
        .iter()
        .filter(|(_, access)| discriminant(access) == discriminant(best));
    let names: Vec<&str> = equal.map(|(name, _)| name.as_str()).collect();
    let (count, names) = (names.len(), list(&names, "and"));
    let (message, hint) = match best {
        Access::Provider if count == 1 => (
            format!("yes, 1 peer: {names}"),
            "to survive the loss of this peer, keep a copy on a second peer with HTTPS",
        ),
        Access::Provider => (format!("yes, {count} peers: {names}"), ""),
        Access::NotAnnounced => (
            format!("no, HTTPS works on {names}, but the pin is not announced there"),
            "",
        ),
        Access::Failed(error) => (
            format!("no, the gateway of {first} fails: {error}"),
            "check DNS, firewall and certificate on that peer: ipfs-cluster-service doctor",
        ),
        Access::Unknown => (format!("unknown, depends on the IPFS node of {names}"), ""),
        Access::NoGateway => (
            "no, no peer with the content announces a gateway with HTTPS".to_owned(),
            "to serve browsers, set tls.domain and tls.acme, and give the gateway an address with /tls",
        ),
    };
    Some(BrowserAccess {
        providers: if *best == Access::Provider { count } else { 0 },
        message,
        hint: hint.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::{Access::*, *};

    #[test]
    fn best_peers_determine_message() {
        let failed = || Failed("expired".to_owned());
        for (access, providers, start) in [
            ([Provider, Provider], 2, "yes, 2 peers: a and b"),
            ([failed(), Provider], 1, "yes, 1 peer: b"),
            ([NotAnnounced, failed()], 0, "no, HTTPS works on a, but"),
            (
                [NoGateway, failed()],
                0,
                "no, the gateway of b fails: expired",
            ),
            ([NoGateway, Unknown], 0, "unknown, "),
            ([NoGateway, NoGateway], 0, "no, no peer"),
        ] {
            let peers: Vec<_> = ["a", "b"]
                .map(str::to_owned)
                .into_iter()
                .zip(access)
                .collect();
            let explained = explain(&peers).unwrap();
            assert!(explained.message.starts_with(start), "{explained:?}");
            assert_eq!(explained.providers, providers);
        }
        assert_eq!(explain(&[]), None);
    }
}
