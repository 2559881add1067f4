//! Runs a current version of Kubo on loopback.

use std::{
    fs,
    io::{BufRead, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
};

use ipfs_cluster_ipfs::kubo::{Kubo, KuboTimeouts};
use ipfs_cluster_runtime::env::{Addr, real};
use ipfs_cluster_tests::util::{repository, tcp_port, tls_fixture};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::KUBO;

pub(crate) struct KuboDaemon {
    child: Child,
    repo: TempDir,
}

impl Drop for KuboDaemon {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn command(repo: &Path) -> Command {
    let mut command = Command::new(repository().join(KUBO));
    command.env_clear().env("IPFS_PATH", repo);
    command.env("IPFS_TELEMETRY", "off");
    command.env("SSL_CERT_FILE", tls_fixture("authority.crt"));
    command
}

impl KuboDaemon {
    /// Starts a node without connections.
    pub(crate) fn offline() -> Self {
        Self::start(|config| config["Routing"]["Type"] = json!("none"))
    }

    /// Starts a node to which the nodes of other peers cannot connect either.
    pub(crate) fn isolated() -> Self {
        Self::start(|config| {
            config["Routing"]["Type"] = json!("none");
            config["Addresses"]["Swarm"] = json!([]);
        })
    }

    /// Starts a node that neither accepts nor opens connections.
    pub(crate) fn firewalled() -> Self {
        Self::start(|config| {
            config["Routing"]["Type"] = json!("none");
            config["Swarm"]["AddrFilters"] = json!(["/ip4/0.0.0.0/ipcidr/0", "/ip6/::/ipcidr/0"]);
        })
    }

    /// Starts a node without connections that hashes each block it reads.
    pub(crate) fn hashing() -> Self {
        Self::start(|config| {
            config["Routing"]["Type"] = json!("none");
            config["Datastore"]["HashOnRead"] = json!(true);
        })
    }

    /// Starts a node without connections, with its RPC at this address.
    pub(crate) fn at(address: &str) -> Self {
        Self::start(|config| {
            config["Routing"]["Type"] = json!("none");
            config["Addresses"]["API"] = json!(address);
        })
    }

    /// Starts a node that other nodes reach only over WebSocket.
    pub(crate) fn with_websocket() -> Self {
        Self::start(|config| {
            config["Routing"]["Type"] = json!("none");
            config["Addresses"]["Swarm"] = json!(["/ip4/127.0.0.1/tcp/0/ws"]);
        })
    }

    /// Starts a server of the DHT for local networks. Its gateway is an HTTP router.
    pub(crate) fn dht_server() -> Self {
        Self::start(|config| {
            config["Routing"]["Type"] = json!("dhtserver");
            config["Gateway"]["ExposeRoutingAPI"] = json!(true);
        })
    }

    /// Starts a client of the DHT for local networks.
    pub(crate) fn dht_client() -> Self {
        Self::start(|config| config["Routing"]["Type"] = json!("dhtclient"))
    }

    /// Starts a node that searches only through an HTTP router.
    pub(crate) fn with_router(url: &str) -> Self {
        Self::start(|config| {
            config["Routing"]["Type"] = json!("delegated");
            config["Routing"]["DelegatedRouters"] = json!([url]);
            config["Provide"]["Enabled"] = json!(false);
        })
    }

    fn start(change: impl FnOnce(&mut Value)) -> Self {
        let repo = tempfile::tempdir().unwrap();
        // The profile disables the public network.
        let mut init = command(repo.path());
        let output = init.args(["init", "--profile=test"]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let path = repo.path().join("config");
        let mut config = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        change(&mut config);
        fs::write(&path, config.to_string()).unwrap();

        let mut daemon = command(repo.path());
        daemon.arg("daemon").stdout(Stdio::piped());
        let mut child = daemon.spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let daemon = Self { child, repo };
        let mut lines = output.lines().map(Result::unwrap);
        assert!(lines.any(|line| line == "Daemon is ready"), "Kubo ended");
        // Kubo would end if it could not print further lines.
        std::thread::spawn(move || lines.for_each(drop));
        daemon
    }

    /// Returns the program with the repository of this node.
    pub(crate) fn command(&self) -> Command {
        command(self.repo.path())
    }

    /// Runs a command that must succeed, and returns its trimmed output.
    pub(crate) fn run(&self, args: &[&str]) -> String {
        let output = self.command().args(args).output().unwrap();
        assert!(output.status.success(), "{args:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    /// Waits until the node wants a block of another node.
    pub(crate) async fn wait_for_search(&self) {
        let limit = std::time::Duration::from_secs(30);
        ipfs_cluster_tests::wait_until("Kubo searches", limit, || {
            let wanted = self.run(&["bitswap", "wantlist"]);
            std::future::ready((!wanted.is_empty()).then_some(()).ok_or("no wanted block"))
        })
        .await;
    }

    pub(crate) fn repo(&self) -> &Path {
        self.repo.path()
    }

    pub(crate) fn api_port(&self) -> u16 {
        tcp_port(&self.read_file("api"))
    }

    fn read_file(&self, name: &str) -> String {
        fs::read_to_string(self.repo.path().join(name)).unwrap()
    }

    pub(crate) fn client(&self) -> Kubo {
        let addr = Addr::Tcp("127.0.0.1".into(), self.api_port());
        Kubo::new(addr, &real::env(), KuboTimeouts::default())
    }

    pub(crate) fn gateway_port(&self) -> u16 {
        let url = self.read_file("gateway");
        let port = url.trim().rsplit(':').next().unwrap();
        port.parse().unwrap()
    }
}
