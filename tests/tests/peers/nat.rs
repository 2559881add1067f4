//! Exchanges files with Kubo over all transports and through NAT, on an Internet of namespaces.

use std::{
    fs,
    future::ready,
    path::Path,
    process::{Command, Stdio},
    thread,
    time::Duration,
};

use ipfs_cluster_tests::{binary, random_cid, run_test, util::repository, wait_until};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    KUBO,
    namespaces::{Host, Internet, Process},
};

const LIMIT: Duration = Duration::from_secs(150);
/// Size of a file in bytes. A relay of Kubo ends a connection after 128 KiB.
const FILE_BYTES: usize = 700_000;
const TCP: &str = "/ip4/0.0.0.0/tcp/4001";
const QUIC: &str = "/ip4/0.0.0.0/udp/4001/quic-v1";

fn output(command: &mut Command) -> Result<String, String> {
    let output = command.output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    match output.status.success() {
        true => Ok(text(&output.stdout)),
        false => Err(format!("{}{}", text(&output.stdout), text(&output.stderr))),
    }
}

fn until<T>(what: &str, mut condition: impl FnMut() -> Result<T, String>) -> T {
    let mut found = None;
    run_test(async { found = Some(wait_until(what, LIMIT, || ready(condition())).await) });
    found.unwrap()
}

fn containing(text: String, part: &str) -> Result<String, String> {
    if text.contains(part) {
        Ok(text)
    } else {
        Err(text)
    }
}

/// Writes a new file, and returns its content.
fn write_file(dir: &Path) -> String {
    let line = random_cid();
    let lines = (0..FILE_BYTES / line.len()).map(|n| format!("{n}{line}"));
    let content = lines.collect::<Vec<_>>().join("\n");
    fs::write(dir.join("file"), &content).unwrap();
    content
}

fn edit(path: &Path, change: impl FnOnce(&mut Value)) {
    let mut config = serde_json::from_slice(&fs::read(path).unwrap()).unwrap();
    change(&mut config);
    fs::write(path, config.to_string()).unwrap();
}

/// Starts a daemon with its output in a file.
fn daemon(mut command: Command, dir: &Path) -> Process {
    command.arg("daemon");
    spawn(command, dir)
}

fn spawn(mut command: Command, dir: &Path) -> Process {
    let log = fs::File::create(dir.join("log")).unwrap();
    command.stdout(log.try_clone().unwrap());
    Process(command.stderr(log).stdin(Stdio::null()).spawn().unwrap())
}

struct Kubo {
    daemon: Option<Process>,
    host: Host,
    dir: TempDir,
}

impl Kubo {
    /// Starts a node with settings by their paths. Kubo needs minutes to learn its reachability.
    fn start(host: Host, listen: &[&str], bootstrap: &[String], settings: &Value) -> Self {
        let (daemon, dir) = (None, tempfile::tempdir().unwrap());
        let mut kubo = Self { daemon, host, dir };
        kubo.run(&["init", "--profile=autoconf-off"]).unwrap();
        edit(&kubo.dir.path().join("config"), |config| {
            config["Addresses"]["Swarm"] = json!(listen);
            config["Bootstrap"] = json!(bootstrap);
            config["AutoTLS"]["Enabled"] = json!(false);
            config["Discovery"]["MDNS"]["Enabled"] = json!(false);
            config["Routing"]["Type"] = json!("dhtclient");
            config["Provide"]["DHT"]["SweepEnabled"] = json!(false);
            config["Internal"]["Libp2pForceReachability"] = json!("public");
            config["Swarm"]["RelayService"]["Enabled"] = json!(false);
            for (path, value) in settings.as_object().unwrap() {
                *path.split('.').fold(&mut *config, |at, key| &mut at[key]) = value.clone();
            }
        });
        kubo.daemon = Some(self::daemon(kubo.command(), kubo.dir.path()));
        let log = || fs::read_to_string(kubo.dir.path().join("log")).unwrap();
        until("start of Kubo", || containing(log(), "Daemon is ready"));
        kubo
    }

    fn command(&self) -> Command {
        let mut command = self.host.command(repository().join(KUBO));
        command.env("IPFS_PATH", self.dir.path());
        command.env("IPFS_TELEMETRY", "off").current_dir(&self.dir);
        command
    }

    fn run(&self, arguments: &[&str]) -> Result<String, String> {
        output(self.command().args(arguments))
    }

    fn id(&self) -> String {
        self.run(&["id", "--format=<id>"]).unwrap()
    }

    /// Adds and announces a new file. Returns its CID and its content.
    fn provide(&self) -> (String, String) {
        let content = write_file(self.dir.path());
        let cid = self.run(&["add", "--quieter", "file"]).unwrap();
        until("announcement", || self.run(&["routing", "provide", &cid]));
        (cid, content)
    }

    fn fetch(&self, (cid, content): &(String, String)) {
        let cat = || self.run(&["--timeout=40s", "cat", cid]);
        assert!(until("download of Kubo", cat) == *content);
    }
}

/// DHT servers that are also relays, and check addresses. Kubo needs four reports of its address.
struct Servers {
    internet: Internet,
    addresses: Vec<String>,
    nodes: Vec<Kubo>,
}

impl Servers {
    fn start() -> Self {
        let (internet, mut addresses) = (Internet::new(), Vec::new());
        let settings = json!({"Routing.Type": "dhtserver", "Swarm.RelayService.Enabled": true});
        let server = |_| {
            let node = Kubo::start(internet.public_host(), &[TCP, QUIC], &addresses, &settings);
            for transport in ["tcp/4001", "udp/4001/quic-v1"] {
                addresses.push(format!(
                    "/ip4/{}/{transport}/p2p/{}",
                    node.host.ip,
                    node.id()
                ));
            }
            node
        };
        let nodes = (0..4).map(server).collect();
        Self {
            internet,
            addresses,
            nodes,
        }
    }

    fn public_kubo(&self, listen: &[&str]) -> Kubo {
        Kubo::start(
            self.internet.public_host(),
            listen,
            &self.addresses,
            &json!({}),
        )
    }

    fn kubo_behind_nat(&self, has_quic: bool) -> Kubo {
        let settings = json!({
            "Internal.Libp2pForceReachability": "private",
            // With several addresses of one relay, Kubo waits three minutes for further relays.
            "Swarm.RelayClient.StaticRelays": self.addresses[..1],
            "Swarm.Transports.Network.QUIC": has_quic,
        });
        let listen = &[TCP, QUIC][..=usize::from(has_quic)];
        let kubo = Kubo::start(
            self.internet.host_behind_nat(),
            listen,
            &self.addresses,
            &settings,
        );
        until("relay of Kubo", || {
            containing(kubo.run(&["id"])?, "/p2p-circuit")
        });
        kubo
    }
}

/// Peer with an embedded node and the default settings, except for its entry points.
struct Peer {
    daemon: Option<Process>,
    host: Host,
    dir: TempDir,
}

impl Drop for Peer {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("{:?}", fs::read_to_string(self.dir.path().join("log")));
        }
    }
}

impl Peer {
    fn start(host: Host, servers: &Servers, settings: &Value) -> Self {
        let (daemon, dir) = (None, tempfile::tempdir().unwrap());
        let mut peer = Self { daemon, host, dir };
        output(peer.service().args(["init", "--ipfs", "embedded"])).unwrap();
        edit(&peer.dir.path().join("service.json"), |config| {
            let node = config["ipfs_connector"]["embedded"]
                .as_object_mut()
                .unwrap();
            node.insert("Bootstrap".to_owned(), json!(servers.addresses[..1]));
            node.insert("Routing.DelegatedRouters".to_owned(), json!([]));
            node.extend(settings.as_object().unwrap().clone());
        });
        peer.daemon = Some(self::daemon(peer.service(), peer.dir.path()));
        until("start of peer", || {
            containing(peer.ctl(&["overview"])?, "no problems")
        });
        peer
    }

    fn service(&self) -> Command {
        let mut command = self.host.command(binary::service());
        command.arg("--config").arg(self.dir.path());
        command.env("CLUSTER_PEERNAME", "peer");
        command.env("CLUSTER_MONITORPINGINTERVAL", "1s");
        command
    }

    fn ctl(&self, arguments: &[&str]) -> Result<String, String> {
        output(
            self.host
                .command(binary::ctl())
                .args(arguments)
                .current_dir(&self.dir),
        )
    }

    fn fetch(&self, (cid, content): &(String, String)) {
        self.ctl(&["pin", "add", "--no-status", cid]).unwrap();
        until("pin", || {
            containing(self.ctl(&["pin", "explain", cid])?, ": replicated")
        });
        assert!(self.ctl(&["cat", cid]).unwrap() == *content);
    }

    /// Waits until all commands report a way to reach the node. Then adds a new file, and returns its
    /// CID and its content.
    fn provide(&self, way: &str) -> (String, String) {
        let line = format!("peer is {way}\n");
        until(way, || containing(self.ctl(&["overview"])?, &line));
        let doctor = output(self.service().arg("doctor")).unwrap_or_else(|text| text);
        containing(doctor, &format!("public    the IPFS node is {way}")).unwrap();
        let content = write_file(self.dir.path());
        let cid = self.ctl(&["add", "--quieter", "file"]).unwrap();
        let explain = || {
            containing(
                self.ctl(&["pin", "explain", &cid])? + "\n",
                "can find the pin",
            )
        };
        containing(until("announcement", explain), &line).unwrap();
        (cid, content)
    }
}

/// Each provider has a file for each downloader, so that none finds its file at another one.
pub(crate) fn fetch_like_kubo() {
    let servers = Servers::start();
    let internet = &servers.internet;
    let providers = [
        servers.public_kubo(&[QUIC]),
        servers.public_kubo(&["/ip4/0.0.0.0/tcp/4001/ws"]),
        servers.kubo_behind_nat(true),
    ];
    let kubo = servers.kubo_behind_nat(true);
    let hosts = [internet.public_host(), internet.host_behind_nat()];
    let peers = hosts.map(|host| Peer::start(host, &servers, &json!({})));
    for provider in &providers {
        kubo.fetch(&provider.provide());
        for peer in &peers {
            peer.fetch(&provider.provide());
        }
    }
    let [quic, ..] = providers;
    let ((cid, _), id) = (quic.provide(), quic.id());
    drop(quic);
    peers[0].ctl(&["pin", "add", "--no-status", &cid]).unwrap();
    let line = format!("{id}  does not respond");
    until("failed provider", || {
        containing(peers[0].ctl(&["pin", "explain", &cid])?, &line)
    });
}

pub(crate) fn kubo_fetches_through_nat() {
    let servers = Servers::start();
    let without_quic = json!({"Swarm.Transports.Network.QUIC": false});
    let peers = [json!({}), without_quic]
        .map(|settings| Peer::start(servers.internet.host_behind_nat(), &servers, &settings));
    let way = "reachable through a relay and hole punching";
    let kubos = [
        (&peers[0], servers.public_kubo(&[TCP, QUIC])),
        (&peers[0], servers.kubo_behind_nat(true)),
        (&peers[1], servers.kubo_behind_nat(false)),
    ];
    // At this time, the checks of AutoNAT have further connections to the relays.
    for peer in &peers {
        let id = until("relays", || containing(peer.ctl(&["id"])?, "/p2p-circuit"));
        for address in id.split_whitespace().filter(|a| a.contains("/p2p-circuit")) {
            let visitor = Kubo::start(servers.internet.public_host(), &[], &[], &json!({}));
            visitor.run(&["swarm", "connect", address]).unwrap();
        }
    }
    for (peer, kubo) in kubos {
        kubo.fetch(&peer.provide(way));
    }
    // The peer replaces relays that are gone.
    let relays = || peers[0].ctl(&["id"]).unwrap();
    let mut servers = servers;
    let before = relays();
    let is_relay = |node: &Kubo| before.contains(&format!("{}/p2p-circuit", node.id()));
    let lost = servers
        .nodes
        .remove(servers.nodes.iter().rposition(is_relay).unwrap());
    let old = format!("{}/p2p-circuit", lost.id());
    drop(lost);
    until("new relay", || {
        let now = relays();
        let used = servers.nodes.iter().filter(|node| now.contains(&node.id()));
        (used.count() == 2 && !now.contains(&old))
            .then_some(())
            .ok_or(now)
    });
}

pub(crate) fn kubo_fetches_directly() {
    let (servers, dir) = (Servers::start(), tempfile::tempdir().unwrap());
    let home = servers.internet.host_behind_nat();
    let _router = home.start_upnp(dir.path());
    let forwarded = Peer::start(home, &servers, &json!({}));
    let public = Peer::start(servers.internet.public_host(), &servers, &json!({}));
    let only_quic =
        json!({"Swarm.Transports.Network.TCP": false, "Swarm.Transports.Network.Websocket": false});
    let kubo = Kubo::start(
        servers.internet.public_host(),
        &[QUIC],
        &servers.addresses,
        &only_quic,
    );
    kubo.fetch(&public.provide("reachable directly"));
    kubo.fetch(&forwarded.provide("reachable directly, through a port that UPnP has opened"));
}

/// One follower uses a gateway, and the other only the DHT and bitswap.
pub(crate) fn follow() {
    let servers = Servers::start();
    let settings = json!({"gateway_listen_multiaddress": "/ip4/0.0.0.0/tcp/8080"});
    let peer = Peer::start(servers.internet.public_host(), &servers, &settings);
    let (cid, _) = peer.provide("reachable directly");
    let gateway = format!("--gateway=http://{}:8080", peer.host.ip);
    for flags in [&["web", &gateway][..], &["dht"]] {
        let created = peer.ctl(&[&["catalog", "create", "--all"], flags].concat());
        let (host, dir) = (
            servers.internet.host_behind_nat(),
            tempfile::tempdir().unwrap(),
        );
        let node = json!({"Bootstrap": servers.addresses[..1], "Routing.DelegatedRouters": []});
        let config = json!({"ipfs_connector": {"embedded": node}});
        fs::write(dir.path().join("follow.json"), config.to_string()).unwrap();
        let follow = |argument: &str| {
            let mut command = host.command(binary::service());
            command
                .arg("--config")
                .arg(dir.path())
                .args(["follow", argument]);
            command
        };
        let _follower = spawn(follow(created.unwrap().lines().last().unwrap()), dir.path());
        until(flags[0], || {
            containing(
                output(&mut follow("--status"))?,
                "1 of 1 pin selected; 1 pinned",
            )
        });
        containing(
            output(follow("--status").arg("--list")).unwrap(),
            &format!("{cid}  pinned"),
        )
        .unwrap();
    }
}
