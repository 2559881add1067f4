//! `dev`: runs a cluster on this machine, with one process per peer.
//!
//! The peers stop when their standard input ends, so they also stop if this process is killed.

mod ports;

use std::{
    collections::BTreeMap,
    fs::OpenOptions,
    io::{self, IsTerminal},
    path::{Path, PathBuf},
    process::{Child, Command, ExitCode, Stdio},
    time::Duration,
};

use ipfs_cluster_consensus::storage::DataDir;
use ipfs_cluster_control::config::{
    self, EnvVars,
    init::{self, InitOptions, IpfsKind},
};
use ipfs_cluster_protocol::api::time;
use ipfs_cluster_runtime::env::{Disk, Env, OpenMode};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use self::ports::Ports;
use super::{
    CommandContext, CommandError, ROUTING_VARIABLE, addresses::Addresses, args::Dev,
    daemon::Signals, fetch,
};

/// Default port of the REST API. The first peer uses it if it is free.
const REST_PORT: u16 = 9094;
/// Time after which the start of a peer fails.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Time after which a peer that does not stop is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval at which starting and stopping processes are checked.
const PROCESS_CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// Interval of the status line.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum size of the metrics of a peer, in bytes.
const METRICS_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Size of the part of a log that is shown after a failed start.
const LOG_END_BYTES: usize = 2048;

/// Directory with an introduction to IPFS. Each new Kubo node pins and announces it.
const PUBLIC_CID: &str = "QmQPeNsJPyVWPFDVHb77w8G42Fvo15z4bG2X8D2GhfbSXc";

/// Variable with the listen address of the gateway.
const GATEWAY_VARIABLE: &str = "CLUSTER_EMBEDDED_GATEWAYLISTENMULTIADDRESS";

/// Gauges in the status line, and their names there.
const PIN_GAUGES: [(&str, &str); 4] = [
    ("ipfscluster_pins_ipfs_pins", "copies"),
    ("ipfscluster_pins_pin_queued", "queued"),
    ("ipfscluster_pins_pinning", "pinning"),
    ("ipfscluster_pins_pin_error", "failed"),
];

/// Peer of the cluster, before and after its start.
struct Peer {
    name: String,
    dir: PathBuf,
    /// Settings that differ from the file of the peer.
    vars: EnvVars,
    secret: Option<String>,
    /// Address for other peers.
    address: String,
    process: Option<Child>,
}

impl CommandContext {
    pub(super) async fn dev(&self, args: &Dev) -> Result<ExitCode, CommandError> {
        let mut signals = Signals::listen().map_err(|e| CommandError::new("starting", e))?;
        let temporary =
            std::env::temp_dir().join(format!("ipfs-cluster-dev-{}", std::process::id()));
        let dir = args.dir.as_ref().unwrap_or(&temporary);
        let mut peers = Vec::new();
        let result = tokio::select! {
            biased;
            () = signals.next() => Ok(()),
            result = self.run_peers(args, dir, &mut peers) => result,
        };
        if !args.json {
            StatusLine::default().print_above("stopping");
        }
        tokio::select! {
            biased;
            () = signals.wait_for_force_quit() => {}
            () = stop(&mut peers) => {}
        }
        // Kills the remaining processes.
        drop(peers);
        let disk = &*self.env.disk;
        if args.dir.is_none()
            && disk.exists(dir)
            && let Err(error) = disk.remove_dir_all(dir)
        {
            tracing::warn!(dir = %dir.display(), %error, "failed to remove temporary directory");
        }
        result.map(|()| ExitCode::SUCCESS)
    }

    /// Starts all peers, then shows their status until the future is dropped.
    async fn run_peers(
        &self,
        args: &Dev,
        dir: &Path,
        peers: &mut Vec<Peer>,
    ) -> Result<(), CommandError> {
        let grace = time::parse_go_duration(&args.repair_grace);
        grace.map_err(|e| CommandError::new("parsing --repair-grace", e))?;
        let mut ports = Ports::new(&self.env);
        for number in 1..=args.peers {
            let secret = peers.first().and_then(|first| first.secret.clone());
            peers.push(self.prepare(args, dir, number, secret, &mut ports).await?);
        }
        link_gateway(peers, ports.claim_any().await?);
        let addresses = self.start_peers(peers).await?;
        drop(ports);
        if args.json {
            print_json(&addresses, dir);
            return std::future::pending().await;
        }
        print!("{}", summary(&addresses, dir, args.public));
        let mut line = StatusLine::default();
        loop {
            for peer in &mut *peers {
                if let Some(status) = peer.exit_status() {
                    line.print_above(&format!("{} stopped: {status}", peer.name));
                }
            }
            line.update(&status_line(&self.env, &addresses).await);
            sleep(STATUS_INTERVAL).await;
        }
    }

    /// Chooses the ports of a peer and creates its directory, if missing.
    async fn prepare(
        &self,
        args: &Dev,
        dir: &Path,
        number: u8,
        secret: Option<String>,
        ports: &mut Ports,
    ) -> Result<Peer, CommandError> {
        let failed = |e: config::ConfigError| CommandError::new("preparing the cluster", e);
        let disk = &*self.env.disk;
        let name = format!("peer{number}");
        let dir = dir.join(&name);
        let listen = format!("/ip4/127.0.0.1/tcp/{}", ports.claim_any().await?);
        let has_default_port = number == 1 && ports.claim(REST_PORT).await.is_ok();
        let rest_port = if has_default_port { REST_PORT } else { 0 };
        let vars = env_vars(&name, &listen, rest_port, args);
        if !disk.exists(&dir.join(init::CONFIG_FILE)) {
            let options = InitOptions {
                ipfs: IpfsKind::Embedded,
                secret,
                peers: Vec::new(),
                listen: None,
                source: None,
            };
            init::init(&dir, disk, &vars, &options).map_err(failed)?;
        }
        let config = config::load(&dir, disk, &vars).map_err(failed)?.config;
        let secret = config.cluster.secret;
        Ok(Peer {
            name,
            dir,
            vars,
            secret: secret.map(|secret| hex::encode(secret.expose())),
            address: format!("{listen}/p2p/{}", config.identity.peer_id),
            process: None,
        })
    }

    /// Starts all processes and waits until their APIs listen. The first peer forms the cluster.
    async fn start_peers(&self, peers: &mut [Peer]) -> Result<Vec<Addresses>, CommandError> {
        let disk = &*self.env.disk;
        let known: Vec<String> = peers.iter().map(|peer| peer.address.clone()).collect();
        for (number, peer) in peers.iter_mut().enumerate() {
            // The members of an existing cluster can have new ports.
            let has_state = disk.exists(&peer.dir.join(DataDir::NAME));
            let others = known.iter().enumerate().filter(|(n, _)| *n != number);
            let bootstrap = others.filter(|(n, _)| has_state || *n == 0);
            let bootstrap: Vec<&str> = bootstrap.map(|(_, address)| address.as_str()).collect();
            let process = spawn(peer, &bootstrap);
            peer.process = Some(process.map_err(|e| CommandError::new("starting a peer", e))?);
        }
        let deadline = Instant::now() + START_TIMEOUT;
        let mut found = Vec::new();
        for peer in peers {
            found.push(peer.wait_until_started(disk, deadline).await?);
        }
        Ok(found)
    }
}

/// Returns the settings of a peer: free ports on the loopback interface, and short intervals of the
/// metrics, so that a repair starts soon.
///
/// On the public network, the IPFS nodes find content but announce nothing.
fn env_vars(name: &str, listen: &str, rest_port: u16, args: &Dev) -> EnvVars {
    let any_port = "/ip4/127.0.0.1/tcp/0";
    let routing = if args.public { "autoclient" } else { "none" };
    let vars = [
        ("CLUSTER_PEERNAME", name),
        ("CLUSTER_LISTENMULTIADDRESS", listen),
        ("CLUSTER_MDNSINTERVAL", "0s"),
        ("CLUSTER_MONITORPINGINTERVAL", "1s"),
        ("CLUSTER_PUBSUBMON_CHECKINTERVAL", "500ms"),
        ("CLUSTER_DISK_METRICTTL", "4s"),
        ("CLUSTER_TAGS_METRICTTL", "4s"),
        ("CLUSTER_PINQUEUE_METRICTTL", "4s"),
        ("CLUSTER_REPAIR_GRACE", &args.repair_grace),
        (
            "CLUSTER_RESTAPI_HTTPLISTENMULTIADDRESS",
            &format!("/ip4/127.0.0.1/tcp/{rest_port}"),
        ),
        ("CLUSTER_IPFSPROXY_LISTENMULTIADDRESS", any_port),
        ("CLUSTER_PINSVCAPI_HTTPLISTENMULTIADDRESS", any_port),
        ("CLUSTER_EMBEDDED_SWARMLISTENMULTIADDRESS", any_port),
        ("CLUSTER_EMBEDDED_RPCLISTENMULTIADDRESS", any_port),
        (GATEWAY_VARIABLE, any_port),
        (ROUTING_VARIABLE, routing),
        ("CLUSTER_EMBEDDED_PROVIDE_ENABLED", "false"),
    ];
    vars.map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into()
}

/// Lets the consoles of all peers link to the gateway of the first one, on this port.
fn link_gateway(peers: &mut [Peer], port: u16) {
    for (number, peer) in peers.iter_mut().enumerate() {
        if number == 0 {
            let listen = format!("/ip4/127.0.0.1/tcp/{port}");
            peer.vars.insert(GATEWAY_VARIABLE.to_owned(), listen);
        }
        let url = format!("http://127.0.0.1:{port}");
        peer.vars.insert("CLUSTER_CONSOLE_GATEWAY".to_owned(), url);
    }
}

fn spawn(peer: &Peer, bootstrap: &[&str]) -> io::Result<Child> {
    let log = peer.log_path();
    let log = OpenOptions::new().create(true).append(true).open(log)?;
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("--config").arg(&peer.dir);
    command.args(["--log-format", "json", "daemon", "--until-stdin-ends"]);
    if !bootstrap.is_empty() {
        command.arg("--bootstrap").arg(bootstrap.join(","));
    }
    // Ctrl-C in the terminal must only reach this process, which stops the peers.
    #[cfg(unix)]
    std::os::unix::process::CommandExt::process_group(&mut command, 0);
    command
        .envs(&peer.vars)
        .stdin(Stdio::piped())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()
}

impl Peer {
    fn log_path(&self) -> PathBuf {
        self.dir.join("peer.log")
    }

    /// Returns the last complete lines of the log.
    fn end_of_log(&self, disk: &dyn Disk) -> io::Result<String> {
        let file = disk.open(&self.log_path(), OpenMode::Read)?;
        let start = file.len()?.saturating_sub(LOG_END_BYTES as u64);
        let mut end = [0; LOG_END_BYTES];
        let len = file.read_at(start, &mut end)?;
        let end = String::from_utf8_lossy(&end[..len]);
        let lines: Vec<_> = end.lines().skip(usize::from(start > 0)).collect();
        Ok(lines.join("\n"))
    }

    async fn wait_until_started(
        &mut self,
        disk: &dyn Disk,
        deadline: Instant,
    ) -> Result<Addresses, CommandError> {
        let pid = self.process.as_ref().map(Child::id);
        loop {
            if let Ok(addresses) = Addresses::read(&self.dir, disk)
                && Some(addresses.pid) == pid
            {
                return Ok(addresses);
            }
            let problem = match self.exit_status() {
                Some(status) => format!("stopped: {status}"),
                None if Instant::now() >= deadline => format!("not ready after {START_TIMEOUT:?}"),
                None => {
                    sleep(PROCESS_CHECK_INTERVAL).await;
                    continue;
                }
            };
            // The log is deleted with a temporary directory.
            let log = self.end_of_log(disk).unwrap_or_else(|e| e.to_string());
            let text = format!("{}: {problem}; its log ends with:\n{log}", self.name);
            return Err(CommandError::new("starting a peer", text));
        }
    }

    /// Returns the exit status once after the process stopped.
    fn exit_status(&mut self) -> Option<String> {
        let status = self.process.as_mut()?.try_wait().transpose()?;
        self.process = None;
        Some(status.map_or_else(|e| e.to_string(), |status| status.to_string()))
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            // Fails only if the process has already stopped.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// Stops all peers and waits for their processes.
async fn stop(peers: &mut [Peer]) {
    for process in peers.iter_mut().filter_map(|peer| peer.process.as_mut()) {
        drop(process.stdin.take());
    }
    let deadline = Instant::now() + STOP_TIMEOUT;
    for peer in peers {
        while peer.process.is_some() && Instant::now() < deadline {
            if peer.exit_status().is_none() {
                sleep(PROCESS_CHECK_INTERVAL).await;
            }
        }
    }
}

/// Prints the addresses of all peers as JSON, for scripts.
fn print_json(peers: &[Addresses], dir: &Path) {
    let peers: Vec<Value> = peers
        .iter()
        .map(|p| {
            json!({
                "name": p.peername,
                "id": p.id,
                "pid": p.pid,
                "rest": p.rest,
                "console": p.console,
                "proxy": p.proxy,
                "gateway": p.gateway,
                "ipfs_rpc": p.ipfs_rpc,
                "libp2p": p.swarm,
                "folder": dir.join(&p.peername),
            })
        })
        .collect();
    let all = json!({"processes": true, "folder": dir, "peers": peers});
    println!("{all}");
}

/// Returns the addresses of the console and of all peers, and examples of commands.
fn summary(peers: &[Addresses], dir: &Path, is_public: bool) -> String {
    let first = |list: &[String]| list.first().cloned().unwrap_or_else(|| "off".to_owned());
    let console = peers.first().and_then(|p| p.console.as_deref());
    let mut text = format!(
        "Web console: {}\n\n\
         A cluster of {} peers is running. Press Ctrl-C to stop it.\n\n",
        console.unwrap_or("off"),
        peers.len()
    );
    for p in peers {
        text += &format!(
            "{} (process {})\n  REST     {}\n  proxy    {}\n  libp2p   {}\n  gateway  {}\n  IPFS RPC {}\n",
            p.peername,
            p.pid,
            first(&p.rest),
            first(&p.proxy),
            first(&p.swarm),
            first(&p.gateway),
            first(&p.ipfs_rpc)
        );
    }
    let host = peers.first().map(|p| first(&p.rest)).unwrap_or_default();
    let last = peers.last().map_or(0, |p| p.pid);
    let pin = if is_public {
        format!("ipfs-cluster-ctl --host {host} pin add {PUBLIC_CID}\n  ")
    } else {
        String::new()
    };
    text += &format!(
        "\nDirectory: {}\n\n\
         Examples:\n  \
         {pin}\
         ipfs-cluster-ctl --host {host} add --replication 2 FILE\n  \
         ipfs-cluster-ctl --host {host} status\n  \
         kill -9 {last}\n\n",
        dir.display()
    );
    text
}

/// Returns the number of available peers, the leader and the number of pins.
async fn status_line(env: &Env, peers: &[Addresses]) -> String {
    let mut available = 0;
    let mut leader = "none";
    let mut pins = 0;
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    for peer in peers {
        let Some(metrics) = metrics(env, peer).await else {
            continue;
        };
        available += 1;
        if metrics.contains("role=\"leader\"} 1") {
            leader = &peer.peername;
        }
        pins = pins.max(gauge(&metrics, "ipfscluster_pins"));
        for (name, label) in PIN_GAUGES {
            *counts.entry(label).or_default() += gauge(&metrics, name);
        }
    }
    let counts = counts.iter().map(|(label, n)| format!("{n} {label}"));
    format!(
        "{available}/{} peers available, leader: {leader} | {pins} pins: {}",
        peers.len(),
        counts.collect::<Vec<_>>().join(", ")
    )
}

/// Returns the metrics of a peer, if available.
async fn metrics(env: &Env, peer: &Addresses) -> Option<String> {
    let response = fetch::get(env, peer.rest.first()?, "/metrics", None).await;
    let mut response = response.ok()?;
    let mut body = Vec::new();
    while body.len() < METRICS_BYTES_MAX
        && let Some(chunk) = response.chunk().await.ok()?
    {
        body.extend_from_slice(&chunk);
    }
    String::from_utf8(body).ok()
}

/// Returns the value of a gauge without labels.
fn gauge(metrics: &str, name: &str) -> u64 {
    let mut values = metrics
        .lines()
        .filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    values.next().and_then(|v| v.parse().ok()).unwrap_or(0)
}

/// Last line of the output, which each update replaces.
#[derive(Default)]
struct StatusLine {
    shown: String,
}

impl StatusLine {
    fn update(&mut self, text: &str) {
        if self.shown == text {
            return;
        }
        if io::stdout().is_terminal() {
            print!("\r\x1b[K{text}");
        } else {
            println!("{text}");
        }
        text.clone_into(&mut self.shown);
    }

    /// Prints a line that later updates do not replace.
    fn print_above(&mut self, text: &str) {
        let clear = if io::stdout().is_terminal() {
            "\r\x1b[K"
        } else {
            ""
        };
        println!("{clear}{text}");
        self.shown.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_starts_with_console_of_first_peer() {
        let url = "http://127.0.0.1:9094/console";
        let peer = json!({
            "pid": 1, "id": "", "peername": "peer1", "rest": [], "console": url, "proxy": [], "swarm": [],
        });
        let peers = [serde_json::from_value(peer).unwrap()];
        let text = summary(&peers, Path::new("/tmp"), false);
        assert_eq!(text.lines().next(), Some(&*format!("Web console: {url}")));
    }

    #[test]
    fn peers_join_public_network_only_on_request() {
        for (public, routing) in [(false, "none"), (true, "autoclient")] {
            let args = Dev {
                peers: 1,
                processes: false,
                repair_grace: "5m".to_owned(),
                dir: None,
                public,
                json: false,
            };
            let vars = env_vars("peer1", "/ip4/127.0.0.1/tcp/1", 0, &args);
            assert_eq!(vars[ROUTING_VARIABLE], routing);
            assert_eq!(vars["CLUSTER_EMBEDDED_PROVIDE_ENABLED"], "false");
        }
    }
}
