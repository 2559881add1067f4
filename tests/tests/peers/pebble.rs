//! Runs Pebble, the ACME authority for tests, with a DNS server that maps all names to loopback.

use std::{
    fs, io,
    process::{Child, Command, Stdio},
    sync::Arc,
    time::Duration,
};

use ipfs_cluster_tests::{
    cluster::free_port,
    http,
    util::{repository, tls_fixture},
    wait_until,
};
use serde_json::json;
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{
        ClientConfig, RootCertStore,
        crypto::ring,
        pki_types::{CertificateDer, pem::PemObject},
    },
};

use crate::{PEBBLE, acme_proxy::Proxy};

const LIMIT: Duration = Duration::from_secs(60);
/// Name for which the authority rejects orders.
pub(crate) const BLOCKED: &str = "blocked.localhost";

pub(crate) struct Pebble {
    processes: Vec<Child>,
    dir: TempDir,
    pub(crate) proxy: Proxy,
    /// Root of the issued certificates in PEM format.
    root: Vec<u8>,
}

impl Drop for Pebble {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

impl Pebble {
    /// Starts an authority that sends its challenges to `http_port`.
    pub(crate) async fn start(http_port: u16, lifetime: Duration) -> Self {
        let ports @ [acme, management, dns] = [(); 3].map(|()| free_port());
        let local = |port: u16| format!("127.0.0.1:{port}");
        let mut pebble = Self {
            processes: Vec::new(),
            dir: tempfile::tempdir().unwrap(),
            proxy: Proxy::start(acme).await,
            root: Vec::new(),
        };
        let config = json!({ "pebble": {
            "listenAddress": local(acme),
            "managementListenAddress": local(management),
            "certificate": tls_fixture("node.crt"),
            "privateKey": tls_fixture("node.key"),
            "httpPort": http_port,
            "keyAlgorithm": "ecdsa",
            "domainBlocklist": [BLOCKED],
            "retryAfter": { "authz": 1, "order": 1 },
            "profiles": { "default": { "validityPeriod": lifetime.as_secs() } },
        }});
        fs::write(pebble.dir.path().join("config"), config.to_string()).unwrap();
        let only_dns = "-http01= -https01= -tlsalpn01= -doh= -defaultIPv6= -management=127.0.0.1:0";
        for (program, args) in [
            ("pebble-challtestsrv", only_dns),
            ("pebble", "-config=config"),
        ] {
            let mut command = Command::new(repository().join(PEBBLE).with_file_name(program));
            command
                .args(args.split(' '))
                .args(["-dnsserver", &local(dns)]);
            command
                .env_clear()
                .current_dir(pebble.dir.path())
                .stdin(Stdio::null());
            command.envs([
                ("PEBBLE_VA_NOSLEEP", "1"),
                ("PEBBLE_AUTHZREUSE", "0"),
                ("PEBBLE_WFE_NONCEREJECT", "0"),
            ]);
            let log = fs::File::create(pebble.dir.path().join(program)).unwrap();
            command.stderr(log.try_clone().unwrap()).stdout(log);
            pebble.processes.push(command.spawn().unwrap());
        }
        for port in ports {
            wait_until("Pebble listens", LIMIT, || TcpStream::connect(local(port))).await;
        }
        let own_root = fs::read(tls_fixture("authority.crt")).unwrap();
        let stream = connect(&own_root, management, "localhost").await.unwrap();
        pebble.root = http::ok(http::send_over(stream, "GET", "/roots/0", "", b"").await)
            .unwrap()
            .body;
        pebble
    }

    /// Returns the number of log messages with a text.
    pub(crate) fn logged(&self, text: &str) -> usize {
        let log = fs::read_to_string(self.dir.path().join("pebble")).unwrap();
        log.matches(text).count()
    }

    /// Returns the number of issued certificates.
    pub(crate) fn issued(&self) -> usize {
        self.logged("Issued certificate serial")
    }

    /// Connects to a port on loopback that must have a valid certificate of this authority.
    pub(crate) async fn connect(&self, port: u16, name: &str) -> io::Result<TlsStream<TcpStream>> {
        connect(&self.root, port, name).await
    }
}

pub(crate) async fn connect(
    root: &[u8],
    port: u16,
    name: &str,
) -> io::Result<TlsStream<TcpStream>> {
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_slice(root).unwrap())
        .unwrap();
    let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap();
    let config = config.with_root_certificates(roots).with_no_client_auth();
    let stream = TcpStream::connect(("127.0.0.1", port)).await?;
    TlsConnector::from(Arc::new(config))
        .connect(name.to_owned().try_into().unwrap(), stream)
        .await
}
