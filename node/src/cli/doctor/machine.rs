//! Checks the configuration, the disks, the IPFS node, the ports and the limits of this machine.

use std::{io, path::Path, time::Duration};

use ipfs_cluster_control::config::{
    ApiServer, Config, EmbeddedIpfs, Identity, IpfsConnector, KuboConnector, identity, init,
    values::{parse_address, to_multiaddr},
};
use ipfs_cluster_ipfs::{
    IpfsNode, RepoStat,
    embedded::STORAGE_LIMIT_KEY,
    kubo::{Kubo, KuboTimeouts},
};
use ipfs_cluster_node::peer::DataDisk;
use ipfs_cluster_protocol::{
    api::{
        overview::{Overview, ProblemCode},
        peers::PeerInfo,
    },
    units::format_size,
};
use ipfs_cluster_runtime::env::{
    Addr, Env,
    real::{self, DiskSpace},
};

use super::{Finding, PeerProcess};
use crate::cli::{CommandContext, fetch};

/// Free space in bytes below which a disk is almost full.
const FREE_BYTES_MIN: u64 = 1 << 30;
/// Free space in percent below which a disk is almost full.
const FREE_PERCENT_MIN: u64 = 5;
/// Recommended limit of open files.
const OPEN_FILES_MIN: u64 = 65_536;
/// Maximum number of printed warnings about the configuration.
const CONFIG_WARNINGS_MAX: usize = 20;
/// Timeout for a response of the IPFS node.
const IPFS_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a response of the own peer, in bytes.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Reads the configuration, with a temporary identity because another check reads the real one.
pub(super) async fn check_config(
    context: &CommandContext,
    temporary: &Identity,
) -> (Option<Config>, Vec<Finding>) {
    let mut env_vars = context.env_vars.clone();
    env_vars.extend(temporary.to_variables());
    let context = CommandContext {
        config_dir: context.config_dir.clone(),
        env_vars,
        env: context.env.clone(),
        force: false,
    };
    let dir = &context.config_dir;
    let loaded = match context.load().await {
        Ok(loaded) => loaded,
        Err(e) => {
            let mut finding = Finding::from_error("config", &e.text);
            if !context.env.disk.exists(&dir.join(init::CONFIG_FILE)) {
                "create the configuration: `ipfs-cluster-service init`; to join a cluster, run `ipfs-cluster-service invite` on a member"
                    .clone_into(&mut finding.next);
            }
            return (None, vec![finding]);
        }
    };
    let mut findings: Vec<Finding> = loaded
        .warnings
        .iter()
        // The check `repair` reports this key.
        .filter(|warning| !warning.starts_with("cluster.disable_repinning"))
        .map(|warning| config_warning(warning))
        .collect();
    if findings.len() > CONFIG_WARNINGS_MAX {
        let more = findings.len() - CONFIG_WARNINGS_MAX;
        findings.truncate(CONFIG_WARNINGS_MAX);
        let text = format!("{more} more warnings");
        findings.push(Finding::warning("config", text, "correct the keys above"));
    }
    for file in [init::CONFIG_FILE, identity::FILE] {
        let path = dir.join(file);
        // The check `identity` reports a missing file.
        if real::is_shared_file(&path).unwrap_or(false) {
            let path = path.display();
            let text = format!("other users have access to {path}, which contains secrets");
            let next = format!("run `chmod 600 {path}`");
            findings.push(Finding::warning("config", text, next));
        }
    }
    if findings.is_empty() {
        let text = format!("{} is valid", dir.join(init::CONFIG_FILE).display());
        findings.push(Finding::ok("config", text));
    }
    (Some(loaded.config), findings)
}

fn config_warning(warning: &str) -> Finding {
    match warning.strip_suffix(": unknown key, ignored") {
        Some(key) => {
            let text = format!("unknown key {key}");
            Finding::warning("config", text, "correct its name, or remove the key")
        }
        None => Finding::warning("config", warning, "correct the value in service.json"),
    }
}

/// Checks the disks of the configuration directory and of the embedded IPFS node.
pub(super) fn check_disk(config_dir: &Path, config: Option<&Config>) -> Vec<Finding> {
    let mut directories = vec![config_dir];
    if let Some(IpfsConnector::Embedded(EmbeddedIpfs { repo_folder, .. })) = config.map(|c| &c.ipfs)
        && !repo_folder.starts_with(config_dir)
    {
        directories.push(repo_folder);
    }
    let findings = directories.into_iter().map(|directory| {
        // The peer creates missing directories.
        let existing = directory.ancestors().find(|path| path.exists());
        let space = existing.map_or(Err(io::ErrorKind::NotFound.into()), real::disk_space);
        disk_finding(directory, space)
    });
    findings.collect()
}

/// Checks that the store of the embedded IPFS node is mounted, and names a limit below its disk.
pub(super) fn check_store(config: &Config, env: &Env) -> Option<Finding> {
    let IpfsConnector::Embedded(ipfs) = &config.ipfs else {
        return None;
    };
    if let Err(error) = DataDisk::of(config)?.check(&*env.disk) {
        return Some(Finding::from_error("disk", &error));
    }
    let existing = ipfs.repo_folder.ancestors().find(|path| path.exists())?;
    let (limit, total) = (
        ipfs.storage_max_bytes,
        real::disk_space(existing).ok()?.total,
    );
    (1..total).contains(&limit).then(|| {
        let (limit, total) = (format_size(limit), format_size(total));
        Finding::ok(
            "disk",
            format!("{STORAGE_LIMIT_KEY} limits the content to {limit} of {total}"),
        )
    })
}

fn disk_finding(directory: &Path, space: io::Result<DiskSpace>) -> Finding {
    let directory = directory.display();
    let DiskSpace { free, total } = match space {
        Ok(space) => space,
        Err(e) => {
            let text = format!("cannot read {directory}: {e}");
            return Finding::failure("disk", text, "check the path and its permissions");
        }
    };
    let (free_text, total_text) = (format_size(free), format_size(total));
    let text = format!("{directory} has {free_text} of {total_text} free");
    if is_almost_full(free, total) {
        let next = "free space, or move pins away: `ipfs-cluster-ctl peers drain PEER`";
        return Finding::failure("disk", text, next);
    }
    Finding::ok("disk", text)
}

fn is_almost_full(free: u64, total: u64) -> bool {
    free < FREE_BYTES_MIN
        || u128::from(free) * 100 < u128::from(total) * u128::from(FREE_PERCENT_MIN)
}

/// Checks the limit of the running peer, or the highest one that a new process can set.
pub(super) fn check_open_files(process: &PeerProcess) -> Finding {
    let pid = process.addresses().map(|addresses| addresses.pid);
    match real::open_files_max(pid) {
        Some(limit) if limit < OPEN_FILES_MIN => {
            let text = format!("the limit of open files is {limit}, below {OPEN_FILES_MIN}");
            let next = format!("set LimitNOFILE={OPEN_FILES_MIN} in the systemd unit");
            Finding::warning("files", text, next)
        }
        Some(limit) => Finding::ok("files", format!("the limit of open files is {limit}")),
        None => Finding::ok("files", "open files have no known limit"),
    }
}

pub(super) async fn check_ipfs(config: &Config, env: &Env, process: &PeerProcess) -> Finding {
    match &config.ipfs {
        IpfsConnector::Http(kubo) => check_kubo(kubo, env).await,
        IpfsConnector::Embedded(_) => check_embedded_ipfs(config, env, process).await,
    }
}

async fn check_kubo(kubo: &KuboConnector, env: &Env) -> Finding {
    let address = to_multiaddr(&kubo.node_multiaddress);
    let timeouts = KuboTimeouts {
        request: IPFS_TIMEOUT,
        ..KuboTimeouts::default()
    };
    let node = Kubo::new(kubo.node_multiaddress.clone(), env, timeouts);
    let stat = match node.repo_stat().await {
        Ok(stat) => stat,
        Err(e) => {
            let next = "start the IPFS node, or correct ipfs_connector.ipfshttp.node_multiaddress";
            return Finding::failure("ipfs", format!("{address} does not respond: {e}"), next);
        }
    };
    repo_finding(&address, stat)
}

fn repo_finding(address: &str, stat: RepoStat) -> Finding {
    let free = stat.storage_max.saturating_sub(stat.repo_size);
    if is_almost_full(free, stat.storage_max) {
        let (free, max) = (format_size(free), format_size(stat.storage_max));
        let text = format!("{address} responds, but only {free} of {max} are free");
        let next = "raise Datastore.StorageMax of the IPFS node, or move pins to other peers";
        return Finding::warning("ipfs", text, next);
    }
    let text = format!("{address} responds; {} free", format_size(free));
    Finding::ok("ipfs", text)
}

/// The embedded node runs in the process of the peer, so only the peer can report its state.
async fn check_embedded_ipfs(config: &Config, env: &Env, process: &PeerProcess) -> Finding {
    let Some(addresses) = process.addresses() else {
        return Finding::ok("ipfs", "the embedded IPFS node starts with the peer");
    };
    // A certificate for a public name is not valid for the local address.
    let has_tls = config.rest.iter().any(|rest| rest.ssl_cert_file.is_some());
    let Some(rest) = addresses.plain_rest().filter(|_| !has_tls) else {
        return Finding::ok("ipfs", "the embedded IPFS node runs in the peer");
    };
    let info = async {
        let response = fetch::get(env, rest, "/id", config.rest.as_ref()).await?;
        response.json::<PeerInfo>(RESPONSE_BYTES_MAX).await
    };
    match info.await {
        Ok(info) if info.ipfs.error.is_empty() => {
            let full = full_store(config, env, rest).await;
            full.unwrap_or_else(|| Finding::ok("ipfs", "the embedded IPFS node responds"))
        }
        Ok(info) => {
            let text = format!("the embedded IPFS node failed: {}", info.ipfs.error);
            Finding::failure("ipfs", text, "restart the peer, and check its log")
        }
        Err(e) => {
            let text = format!("the embedded IPFS node was not checked: {e}");
            Finding::warning("ipfs", text, "check the log of the peer")
        }
    }
}

/// Returns the problem `disk_full` of the running peer.
async fn full_store(config: &Config, env: &Env, rest: &str) -> Option<Finding> {
    let response = fetch::get(env, rest, "/overview", config.rest.as_ref())
        .await
        .ok()?;
    let overview: Overview = response.json(RESPONSE_BYTES_MAX).await.ok()?;
    let mut problems = overview.problems.into_iter();
    let full = problems
        .find(|p| p.code == ProblemCode::DiskFull && p.peer.as_ref() == Some(&overview.peer))?;
    Some(Finding::warning("ipfs", full.message, full.hint))
}

/// Server with its configured addresses.
struct ListeningServer<'a> {
    name: &'static str,
    /// Key that contains the addresses.
    key: String,
    addresses: Vec<Addr>,
    /// Settings of the REST API and of the Pinning Service API.
    api: Option<&'a ApiServer>,
}

/// Returns all servers that the configuration enables.
fn servers(config: &Config) -> Vec<ListeningServer<'_>> {
    let server = |name, key: &str, addresses: Vec<Addr>| ListeningServer {
        name,
        key: key.to_owned(),
        addresses,
        api: None,
    };
    let parse = |addresses: &[multiaddr::Multiaddr]| -> Vec<Addr> {
        let texts = addresses.iter().map(ToString::to_string);
        texts.filter_map(|text| parse_address(&text)).collect()
    };
    let swarm = parse(&config.cluster.listen_multiaddress);
    let mut found = vec![server("cluster", "cluster.listen_multiaddress", swarm)];
    for (name, section, api) in [
        ("REST API", "api.restapi", &config.rest),
        ("Pinning Service API", "api.pinsvcapi", &config.pinning),
    ] {
        let Some(api) = api else { continue };
        let key = format!("{section}.http_listen_multiaddress");
        found.push(ListeningServer {
            api: Some(api),
            ..server(name, &key, api.http_listen_multiaddress.clone())
        });
    }
    if let Some(proxy) = &config.proxy {
        let key = "api.ipfsproxy.listen_multiaddress";
        found.push(server("IPFS proxy", key, proxy.listen_multiaddress.clone()));
    }
    if let IpfsConnector::Embedded(ipfs) = &config.ipfs {
        let key = |name: &str| format!("ipfs_connector.embedded.{name}");
        let swarm = parse(&ipfs.swarm_listen_multiaddress);
        let rpc = ipfs.rpc_listen_multiaddress.clone();
        let gateway = ipfs.gateway_listen_multiaddress.clone();
        found.extend([
            server("IPFS node", &key("swarm_listen_multiaddress"), swarm),
            server(IPFS_RPC, &key("rpc_listen_multiaddress"), rpc),
            server("IPFS gateway", &key("gateway_listen_multiaddress"), gateway),
        ]);
    }
    if config.metrics.enable_stats {
        let key = "observations.metrics.prometheus_endpoint";
        let addresses = config.metrics.prometheus_endpoint.clone();
        found.push(server("metrics server", key, addresses));
    }
    found
}

const IPFS_RPC: &str = "IPFS RPC";

/// Checks that the ports are free, unless the peer uses them.
pub(super) async fn check_ports(config: &Config, env: &Env, process: &PeerProcess) -> Vec<Finding> {
    if *process != PeerProcess::Stopped {
        return vec![Finding::ok("ports", "the peer runs and has its TCP ports")];
    }
    let mut findings = Vec::new();
    for server in servers(config) {
        for address in server.addresses {
            // A test of a Unix socket would replace the file. The system selects port 0.
            let Some((_, port @ 1..)) = address.host_and_port() else {
                continue;
            };
            let Err(e) = env.listen.listen(address.clone()).await else {
                continue;
            };
            let (name, key) = (server.name, &server.key);
            let finding = if e.kind() == io::ErrorKind::AddrInUse {
                let owner = real::port_owner(port);
                let owner = owner.unwrap_or_else(|| "another process".to_owned());
                let text = format!("port {port} ({name}) is used by {owner}");
                Finding::failure("ports", text, format!("stop it, or change {key}"))
            } else if e.kind() == io::ErrorKind::PermissionDenied && port < 1024 {
                let text = format!("this user cannot listen on port {port} ({name})");
                let next = "start the peer with its systemd unit, which has CAP_NET_BIND_SERVICE";
                Finding::warning("ports", text, next)
            } else {
                let text = format!("cannot listen on {address} ({name}): {e}");
                Finding::failure("ports", text, format!("change {key}"))
            };
            findings.push(finding);
        }
    }
    if findings.is_empty() {
        findings.push(Finding::ok("ports", "the configured TCP ports are free"));
    }
    findings
}

/// Warns of APIs that other machines can use without password or TLS. The gateway and the metrics
/// are read-only.
pub(super) fn check_exposure(config: &Config) -> Vec<Finding> {
    let mut findings = Vec::new();
    for server in servers(config) {
        let name = server.name;
        let (has_users, has_tls) = match server.api {
            Some(api) => (
                api.basic_auth_credentials.iter().flatten().count() > 0,
                api.ssl_cert_file.is_some(),
            ),
            None if ["IPFS proxy", IPFS_RPC].contains(&name) => (
                config.api.basic_auth_credentials.iter().flatten().count() > 0,
                config.api.ssl_cert_file.is_some(),
            ),
            None => continue,
        };
        for address in server
            .addresses
            .iter()
            .filter(|address| address.is_public())
        {
            let section = server
                .key
                .rsplit_once('.')
                .map_or("", |(section, _)| section);
            let (problem, next) = match (server.api, has_users, has_tls || address.is_tls()) {
                (_, true, true) => continue,
                (api, true, false) => {
                    let section = if api.is_some() { section } else { "api" };
                    (
                        "without TLS, so the network can read passwords",
                        format!(
                            "set {section}.ssl_cert_file and ssl_key_file, or listen on 127.0.0.1"
                        ),
                    )
                }
                (Some(_), false, _) => (
                    "and has no password",
                    format!("set {section}.basic_auth_credentials, or listen on 127.0.0.1"),
                ),
                (None, ..) => (
                    "and has no password",
                    "set api.basic_auth_credentials, or listen on 127.0.0.1".to_owned(),
                ),
            };
            let text = format!("the {name} listens on {address} {problem}");
            findings.push(Finding::warning("exposure", text, next));
        }
    }
    if findings.is_empty() {
        let text = "no API accepts requests from the network without password and TLS";
        findings.push(Finding::ok("exposure", text));
    }
    findings
}

pub(super) fn check_repair(config: &Config) -> Finding {
    if config.cluster.disable_repinning {
        let text = "cluster.disable_repinning is true, so pins of lost peers are not copied";
        return Finding::warning("repair", text, "remove the key from service.json");
    }
    Finding::ok("repair", "pins of lost peers are copied to others")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use ipfs_cluster_control::config::{
        self,
        init::{InitOptions, IpfsKind},
    };

    use super::{super::Outcome, *};

    /// Returns a configuration with these environment variables.
    fn config(ipfs: IpfsKind, vars: &[(&str, &str)]) -> Config {
        let dir = tempfile::tempdir().unwrap();
        let env = real::env();
        let disk = &*env.disk;
        let vars: BTreeMap<String, String> = vars
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        let options = InitOptions {
            ipfs,
            secret: None,
            peers: vec![],
            listen: None,
            source: None,
        };
        init::init(dir.path(), disk, &vars, &options).unwrap();
        config::load(dir.path(), disk, &vars).unwrap().config
    }

    fn texts(findings: &[Finding]) -> String {
        let lines: Vec<String> = findings.iter().map(ToString::to_string).collect();
        lines.join("\n")
    }

    #[test]
    fn default_configuration_is_not_exposed() {
        for ipfs in [IpfsKind::Http, IpfsKind::Embedded] {
            let found = check_exposure(&config(ipfs, &[]));
            assert!(
                found.len() == 1 && found[0].outcome == Outcome::Ok,
                "{found:?}"
            );
        }
    }

    #[test]
    fn public_apis_need_password_and_tls() {
        let any = "/ip4/0.0.0.0/tcp/9095";
        let config = config(
            IpfsKind::Embedded,
            &[
                (
                    "CLUSTER_RESTAPI_HTTPLISTENMULTIADDRESS",
                    "/ip4/0.0.0.0/tcp/9094",
                ),
                ("CLUSTER_RESTAPI_BASICAUTHCREDENTIALS", "admin:secret"),
                (
                    "CLUSTER_PINSVCAPI_HTTPLISTENMULTIADDRESS",
                    "/ip6/::/tcp/9097",
                ),
                ("CLUSTER_IPFSPROXY_LISTENMULTIADDRESS", any),
                (
                    "CLUSTER_EMBEDDED_GATEWAYLISTENMULTIADDRESS",
                    "/ip4/0.0.0.0/tcp/8080",
                ),
            ],
        );
        let found = texts(&check_exposure(&config));
        assert_eq!(
            found,
            "warn  exposure  the REST API listens on 0.0.0.0:9094 without TLS, so the network can \
             read passwords. next: set api.restapi.ssl_cert_file and ssl_key_file, or listen on \
             127.0.0.1\n\
             warn  exposure  the Pinning Service API listens on [::]:9097 and has no password. next: \
             set api.pinsvcapi.basic_auth_credentials, or listen on 127.0.0.1\n\
             warn  exposure  the IPFS proxy listens on 0.0.0.0:9095 and has no password. next: \
             set api.basic_auth_credentials, or listen on 127.0.0.1"
        );
    }

    #[test]
    fn disk_fails_below_five_percent_or_one_gibibyte() {
        let check =
            |free, total| disk_finding(Path::new("/data"), Ok(DiskSpace { free, total })).outcome;
        let tb = 1_000_000_000_000;
        assert_eq!(check(tb, 4 * tb), Outcome::Ok);
        assert_eq!(check(tb / 10, 4 * tb), Outcome::Failure);
        assert_eq!(
            check(FREE_BYTES_MIN - 1, 2 * FREE_BYTES_MIN),
            Outcome::Failure
        );
        assert_eq!(check(FREE_BYTES_MIN, 2 * FREE_BYTES_MIN), Outcome::Ok);
        let error = disk_finding(Path::new("/data"), Err(io::ErrorKind::NotFound.into()));
        assert_eq!(error.outcome, Outcome::Failure);
    }

    #[test]
    fn unknown_key_is_named() {
        let found = config_warning("cluster.secrets: unknown key, ignored").to_string();
        assert!(
            found.contains("unknown key cluster.secrets. next: "),
            "{found}"
        );
    }

    #[tokio::test]
    async fn used_port_fails_with_its_process() {
        let env = real::env();
        let used = env.listen.listen(Addr::Tcp("127.0.0.1".to_owned(), 0));
        let used = used.await.unwrap();
        let address = to_multiaddr(&used.local_addr());
        let free = "/ip4/127.0.0.1/tcp/0";
        let vars = [
            ("CLUSTER_LISTENMULTIADDRESS", free),
            ("CLUSTER_RESTAPI_HTTPLISTENMULTIADDRESS", address.as_str()),
            ("CLUSTER_IPFSPROXY_LISTENMULTIADDRESS", free),
            ("CLUSTER_PINSVCAPI_HTTPLISTENMULTIADDRESS", free),
        ];
        let config = config(IpfsKind::Http, &vars);
        let found = check_ports(&config, &env, &PeerProcess::Stopped).await;
        assert!(
            found.len() == 1 && found[0].outcome == Outcome::Failure,
            "{found:?}"
        );
        assert!(found[0].text.contains("REST API"), "{found:?}");
        let running = check_ports(&config, &env, &PeerProcess::Starting).await;
        assert_eq!(running[0].outcome, Outcome::Ok);
    }
}
