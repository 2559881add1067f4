//! Exchanges files with foreign nodes that are not connected to the cluster. They find each other
//! through the DHT or an HTTP router.

use std::{path::Path, sync::Arc, time::Duration};

use ipfs_cluster_ipfs::IpfsNode;
use ipfs_cluster_protocol::content::options::ImportOptions;
use ipfs_cluster_tests::{
    Cluster, Peer, Setup,
    cluster::{free_port, loopback_env},
    http, import_file, random_bytes, until_status,
    util::{tcp_port, tls_fixture},
    wait_until,
};
use serde_json::{Value, json};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{
        ServerConfig,
        crypto::ring,
        pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    },
};

use crate::{foreign::ForeignNode, kubo::KuboDaemon, read, run_test};

const LIMIT: Duration = Duration::from_secs(60);
const FILE_BYTES: usize = 700_000;

/// Starts a peer with these settings of its IPFS node.
async fn start_peer(dir: &Path, settings: Value) -> Peer {
    let mut vars = loopback_env("cluster");
    let announced = settings["Addresses.Announce"].as_str();
    vars.extend(announced.map(|address| {
        let variable = "CLUSTER_EMBEDDED_SWARMLISTENMULTIADDRESS";
        (variable.to_owned(), address.to_owned())
    }));
    let mut peer = Peer::init("cluster", dir, vars);
    peer.edit_config(|config| {
        let node = &mut config["ipfs_connector"]["embedded"];
        for (key, value) in settings.as_object().unwrap() {
            node[key] = value.clone();
        }
    });
    peer.spawn(&[]);
    peer.wait_ready().await;
    peer
}

/// Pins a file of a foreign node and compares its content.
async fn check_download(peer: &Peer, cid: &str, data: &[u8]) {
    let pinned = peer.request("POST", &format!("/pins/{cid}")).await;
    http::ok(pinned).unwrap();
    until_status(peer.rest_port(), cid, "pinned", 1).await;
    let path = format!("/api/v0/cat?arg={cid}");
    let content = http::request(peer.proxy_port(), "POST", &path).await;
    assert!(http::ok(content).unwrap().body == data);
}

async fn wait_until_announced(peer: &Peer, cid: &str) {
    wait_until("announcement in the DHT", LIMIT, || async {
        let path = format!("/pins/{cid}/explain");
        let explained = http::ok(peer.request("GET", &path).await)?;
        let explained: Value = explained.json().map_err(|e| e.to_string())?;
        match &explained["discovery"] {
            discovery if discovery["status"] == "announced" => Ok(()),
            discovery => Err(discovery.to_string()),
        }
    })
    .await;
}

fn exchange_through_dht(start: fn(&[&str]) -> ForeignNode) {
    run_test(async {
        // It has no content, because Kubo does not request blocks from its bootstrap peers.
        let server = start(&[]);
        let mut foreign = start(&[&server.address]);
        let data = random_bytes(FILE_BYTES);
        let theirs = foreign.add(&data);

        let temp_dir = tempfile::tempdir().unwrap();
        let settings = json!({
            "Routing.Type": "dhtclient",
            "Routing.LoopbackAddressesOnLanDHT": true,
            "Bootstrap": server.address,
            "Addresses.Announce": format!("/ip4/127.0.0.1/tcp/{}", free_port()),
            "Swarm.AddrFilters": [],
        });
        let mut peer = start_peer(temp_dir.path(), settings).await;
        check_download(&peer, &theirs, &data).await;

        let data = random_bytes(FILE_BYTES);
        let ours = http::add(peer.rest_port(), "", &data).await;
        wait_until_announced(&peer, &ours).await;
        assert!(start(&[&server.address]).get(&ours) == data);

        peer.kill();
        peer.spawn(&[]);
        peer.wait_ready().await;
        assert!(start(&[&server.address]).get(&ours) == data);
        let data = random_bytes(FILE_BYTES);
        let theirs = foreign.add(&data);
        check_download(&peer, &theirs, &data).await;
    });
}

pub(crate) fn kubo_in_dht() {
    exchange_through_dht(ForeignNode::kubo);
}

pub(crate) fn helia_in_dht() {
    exchange_through_dht(ForeignNode::helia);
}

/// Waits until an HTTP router returns a provider.
pub(crate) async fn wait_for_provider(port: u16, cid: &str) {
    let path = format!("/routing/v1/providers/{cid}");
    wait_until("provider at the router", LIMIT, || async {
        let response = http::ok(http::request(port, "GET", &path).await)?;
        let found: Value = response.json().map_err(|e| e.to_string())?;
        match found["Providers"][0].is_object() {
            true => Ok(()),
            false => Err(found.to_string()),
        }
    })
    .await;
}

/// Calls `download` with the port of a gateway and the CID of a file. Only the other peer of the
/// cluster stores the file.
fn check_routing_api(download: impl AsyncFnOnce(u16, &str) -> Vec<u8>) {
    run_test(async {
        let any = "/ip4/127.0.0.1/tcp/0";
        let setup = Setup::with_peers(2);
        let setup = setup.with_env("CLUSTER_EMBEDDED_GATEWAYLISTENMULTIADDRESS", any);
        let cluster = Cluster::start(setup).await;
        let (holder, other) = (&cluster.peers[0], &cluster.peers[1]);
        let id = &holder.addresses().id;
        let query = format!("replication-min=1&replication-max=1&user-allocations={id}");
        let data = random_bytes(FILE_BYTES);
        let cid = http::add(holder.rest_port(), &query, &data).await;
        wait_for_provider(other.gateway_port(), &cid).await;
        assert!(download(other.gateway_port(), &cid).await == data);
    });
}

pub(crate) fn helia_uses_routing_api() {
    check_routing_api(async |port, cid| {
        ForeignNode::helia_with_router(&format!("http://127.0.0.1:{port}")).get(cid)
    });
}

pub(crate) fn kubo_uses_routing_api() {
    check_routing_api(async |port, cid| {
        let kubo = KuboDaemon::with_router(&router_url(port));
        read(&kubo.client(), cid.parse().unwrap()).await
    });
}

pub(crate) fn router_url(port: u16) -> String {
    format!("http://127.0.0.1:{port}/routing/v1/providers")
}

pub(crate) fn search_through_kubo() {
    run_test(async {
        let router = KuboDaemon::dht_server();
        let address = router.client().id().await.unwrap().addresses.remove(0);
        let mut foreign = ForeignNode::kubo(&[&address]);
        let data = random_bytes(FILE_BYTES);
        let theirs = foreign.add(&data);
        wait_for_provider(router.gateway_port(), &theirs).await;

        let temp_dir = tempfile::tempdir().unwrap();
        let settings = json!({
            "Routing.Type": "delegated",
            "Routing.DelegatedRouters": router_url(router.gateway_port()),
            "Swarm.AddrFilters": [],
        });
        let peer = start_peer(temp_dir.path(), settings).await;
        check_download(&peer, &theirs, &data).await;

        let doctor = || String::from_utf8(peer.command(&["doctor"]).output().unwrap().stdout);
        assert!(doctor().unwrap().contains("ok    routers   1 of 1"));
        drop(router);
        assert!(doctor().unwrap().contains("warn  routers   0 of 1"));
    });
}

/// Accepts TLS for `localhost`, and forwards the connections to a port.
async fn end_tls(listener: TcpListener, port: u16) {
    let chain = CertificateDer::pem_file_iter(tls_fixture("node.crt")).unwrap();
    let key = PrivateKeyDer::from_pem_file(tls_fixture("node.key")).unwrap();
    let config = ServerConfig::builder_with_provider(ring::default_provider().into());
    let config = config.with_safe_default_protocol_versions().unwrap();
    let config = config
        .with_no_client_auth()
        .with_single_cert(chain.flatten().collect(), key);
    let tls = TlsAcceptor::from(Arc::new(config.unwrap()));
    while let Ok((client, _)) = listener.accept().await {
        if let Ok(mut client) = tls.accept(client).await {
            let mut server = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            tokio::spawn(async move { copy_bidirectional(&mut client, &mut server).await });
        }
    }
}

pub(crate) fn secure_websocket() {
    run_test(async {
        let (kubo, data) = (KuboDaemon::with_websocket(), random_bytes(FILE_BYTES));
        let (root, blocks) = import_file(&data.clone().into(), &ImportOptions::default());
        kubo.client().block_put(blocks).await.unwrap();
        let node = kubo.client().id().await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(end_tls(listener, tcp_port(&node.addresses[0])));

        let (dir, mut vars) = (tempfile::tempdir().unwrap(), loopback_env("cluster"));
        let authority = tls_fixture("authority.crt").display().to_string();
        vars.push(("SSL_CERT_FILE".to_owned(), authority));
        let mut peer = Peer::init("cluster", dir.path(), vars);
        peer.spawn(&[]);
        peer.wait_ready().await;
        let origin = format!("/dns4/localhost/tcp/{port}/wss/p2p/{}", node.id);
        let path = format!("/pins/{}?origins={origin}", root.cid);
        http::ok(peer.request("POST", &path).await).unwrap();
        until_status(peer.rest_port(), &root.cid.to_string(), "pinned", 1).await;
    });
}
