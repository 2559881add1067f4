//! `invite`: prints the commands with which another machine joins the cluster.

use std::{path::Path, process::ExitCode};

use ipfs_cluster_control::config::{Config, IpfsConnector};
use ipfs_cluster_protocol::api::input::shell_word;
use multiaddr::{Multiaddr, Protocol};

use super::{
    CommandContext, CommandError, PACKAGE_DIR, addresses::Addresses, daemon::BOOTSTRAP_VARIABLE,
};

/// Maximum number of addresses in the command.
const ADDRESSES_MAX: usize = 3;

impl CommandContext {
    pub(super) async fn invite(&self, json: bool) -> Result<ExitCode, CommandError> {
        let failed = |text: &str| CommandError::new("inviting a peer", text);
        let config = self.load().await?.config;
        let running = Addresses::read(&self.config_dir, &*self.env.disk);
        let running = running.map_err(|_| failed("the peer does not run; start it first"))?;
        let announced = announced_addresses(&config);
        let listening = running
            .swarm
            .iter()
            .filter_map(|address| address.parse().ok());
        let (addresses, is_local) = reachable(announced.into_iter().chain(listening).collect());
        if addresses.is_empty() {
            return Err(failed("the peer has no address for other peers"));
        }
        let has_unit = self.config_dir == Path::new(PACKAGE_DIR);
        let text = commands(&config, &addresses, has_unit);
        if json {
            let addresses = Vec::from_iter(addresses.iter().map(ToString::to_string));
            let commands = Vec::from_iter(text.lines());
            println!(
                "{}",
                serde_json::json!({ "addresses": addresses, "commands": commands })
            );
        } else {
            println!("{text}");
        }
        eprintln!(
            "The commands contain the cluster secret, with which anyone can join the cluster."
        );
        for tag in config
            .allocate_by
            .iter()
            .filter_map(|name| name.strip_prefix("tag:"))
            .filter(|tag| *tag != "group")
        {
            eprintln!("The new peer gets no pins until its informer.tags.tags contains {tag:?}.");
        }
        if is_local {
            eprintln!(
                "The peer only listens on this machine; set cluster.listen_multiaddress to \
                 /ip4/0.0.0.0/tcp/9096 for others."
            );
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Returns the configured public addresses with the peer ID.
fn announced_addresses(config: &Config) -> Vec<Multiaddr> {
    let peer = format!("/p2p/{}", config.identity.peer_id);
    let addresses = config.cluster.announce_multiaddress.iter();
    let complete = addresses.map(|address| match address.iter().last() {
        Some(Protocol::P2p(_)) => address.to_string(),
        _ => format!("{address}{peer}"),
    });
    complete.filter_map(|text| text.parse().ok()).collect()
}

/// Returns the addresses for other machines. If there are none, returns those for this machine and
/// `true`.
fn reachable(addresses: Vec<Multiaddr>) -> (Vec<Multiaddr>, bool) {
    let is_local = |address: &Multiaddr| match address.iter().next() {
        Some(Protocol::Ip4(ip)) => ip.is_loopback(),
        Some(Protocol::Ip6(ip)) => ip.is_loopback() || ip.is_unicast_link_local(),
        _ => false,
    };
    let (local, mut others): (Vec<_>, Vec<_>) = addresses.into_iter().partition(is_local);
    let is_only_local = others.is_empty();
    if is_only_local {
        others = local;
    }
    others.truncate(ADDRESSES_MAX);
    (others, is_only_local)
}

/// Returns the commands that create and start the new peer. With the Debian package, its unit starts
/// the peer.
fn commands(config: &Config, addresses: &[Multiaddr], has_unit: bool) -> String {
    let secret = config.cluster.secret.as_ref();
    let secret = secret.map(|secret| format!("CLUSTER_SECRET={} ", hex::encode(secret.expose())));
    let secret = secret.unwrap_or_default();
    let ipfs = match config.ipfs {
        IpfsConnector::Http(_) => "",
        IpfsConnector::Embedded(_) => " --ipfs embedded",
    };
    let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    let addresses = addresses.join(",");
    let shared = config.shared_variables().into_iter();
    let shared =
        String::from_iter(shared.map(|(name, value)| format!("{name}={} ", shell_word(&value))));
    let init = format!("{shared}ipfs-cluster-service init{ipfs}");
    if !has_unit {
        return format!("{secret}{init}\nipfs-cluster-service daemon --bootstrap {addresses}");
    }
    format!(
        "{secret}IPFS_CLUSTER_PATH={PACKAGE_DIR} {init}\n\
         mkdir -p /etc/ipfs-cluster && echo {BOOTSTRAP_VARIABLE}={addresses} \
         >> /etc/ipfs-cluster/environment && systemctl enable --now ipfs-cluster"
    )
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_control::config::{
        init::{InitOptions, IpfsKind, init},
        load,
    };
    use ipfs_cluster_runtime::env::real;

    use super::{super::ROUTING_VARIABLE, *};

    #[tokio::test]
    async fn manual_shows_the_invitation_of_the_package() {
        let (dir, disk) = (tempfile::tempdir().unwrap(), real::env().disk);
        let secret = "ab".repeat(32);
        let vars = [
            (ROUTING_VARIABLE, "autoclient"),
            ("CLUSTER_SECRET", &secret),
        ];
        let vars = vars
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into();
        let options = InitOptions {
            ipfs: IpfsKind::Embedded,
            secret: None,
            peers: Vec::new(),
            listen: None,
            source: None,
        };
        init(dir.path(), &*disk, &vars, &options).unwrap();
        let config = load(dir.path(), &*disk, &vars).unwrap().config;
        let printed = commands(&config, &["/ip4/192.0.2.1/tcp/9096".parse().unwrap()], true);
        let printed = printed
            .replace(&secret, "SECRET")
            .replace("/9096", "/9096/p2p/PEER_ID");
        assert!(
            include_str!("../../../docs/deploy/three-machines.md").contains(&printed),
            "{printed}"
        );
    }

    #[test]
    fn addresses_of_this_machine_are_the_last_resort() {
        let parse = |texts: &[&str]| -> Vec<Multiaddr> {
            texts.iter().map(|text| text.parse().unwrap()).collect()
        };
        let local = parse(&["/ip4/127.0.0.1/tcp/9096", "/ip6/::1/tcp/9096"]);
        let public = parse(&["/ip4/192.0.2.1/tcp/9096"]);
        let all = [local.clone(), public.clone()].concat();
        assert_eq!(reachable(all), (public, false));
        assert_eq!(reachable(local.clone()), (local, true));
    }
}
