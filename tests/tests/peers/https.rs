//! Loads content from the announced HTTPS addresses of the gateways.

use std::{fs, future::ready, time::Duration};

use ipfs_cluster_ipfs::IpfsNode;
use ipfs_cluster_tests::{
    Cluster, Peer, Setup, http, random_bytes, run_test,
    util::{repository, tcp_port, tls_fixture},
    wait_until,
};
use serde_json::Value;

use crate::{
    VERIFIED_FETCH, clients,
    kubo::KuboDaemon,
    public_network::{router_url, wait_for_provider},
    read,
};

const LIMIT: Duration = Duration::from_secs(60);
const FILE_BYTES: usize = 700_000;

fn setup(peers: usize) -> Setup {
    let file = |name| tls_fixture(name).display().to_string();
    let listen = "/ip4/127.0.0.1/tcp/0,/ip4/127.0.0.1/tcp/0/tls";
    Setup::with_peers(peers)
        .with_env("CLUSTER_EMBEDDED_GATEWAYLISTENMULTIADDRESS", listen)
        .with_env("CLUSTER_TLS_DOMAIN", "localhost")
        .with_env("CLUSTER_TLS_CERTFILE", &file("node.crt"))
        .with_env("CLUSTER_TLS_KEYFILE", &file("node.key"))
        .with_env("SSL_CERT_FILE", &file("authority.crt"))
}

/// Returns the port of a gateway whose second address has TLS.
pub(crate) fn https_port(peer: &Peer) -> u16 {
    tcp_port(&peer.addresses().gateway[1])
}

pub(crate) fn verified_fetch() {
    run_test(async {
        let mut cluster = Cluster::start(setup(3)).await;
        let site = tempfile::tempdir().unwrap();
        fs::write(site.path().join("index.html"), "<img src=photo.jpg>").unwrap();
        fs::write(site.path().join("photo.jpg"), random_bytes(FILE_BYTES)).unwrap();
        let (dir, peer) = (site.path().to_str().unwrap(), &cluster.peers[0]);
        let (code, cid, error) = peer.ctl(&["add", "-r", "-Q", "--cid-version", "1", dir]);
        assert_eq!(code, 0, "{error}");
        let cid = cid.trim();
        let path = format!("/routing/v1/providers/{cid}?filter-addrs=tls");
        let records = wait_until("three providers with HTTPS", LIMIT, || async {
            let response = http::ok(http::request(peer.gateway_port(), "GET", &path).await)?;
            let records: Value = response.json().unwrap();
            records["Providers"][2]
                .is_object()
                .then_some(records)
                .ok_or(response.text())
        });
        let records = records.await;
        let bundle = repository().join(VERIFIED_FETCH);
        let load = |router: &str| {
            let args = [bundle.to_str().unwrap(), cid, dir, router];
            clients::run("node", "browser/verified-fetch.mjs", &args);
        };
        load(&format!("https://localhost:{}", https_port(peer)));

        // Public routers keep the record of a dead provider.
        let first = &records["Providers"][0]["Addrs"][0];
        let is_first = |peer: &&mut Peer| {
            *first == format!("/dns4/localhost/tcp/{}/tls/http", https_port(peer))
        };
        cluster.peers.iter_mut().find(is_first).unwrap().kill();
        load(&records.to_string());
    });
}

/// The DHT knows only the HTTPS address of the peer. Kubo rejects such a provider without HTTP/2.
pub(crate) fn kubo() {
    run_test(async {
        let router = KuboDaemon::dht_server();
        let bootstrap = router.client().id().await.unwrap().addresses.remove(0);
        let setup = setup(1)
            .with_env("CLUSTER_EMBEDDED_ROUTING_TYPE", "dhtclient")
            .with_env("CLUSTER_EMBEDDED_ROUTING_LOOPBACKADDRESSESONLANDHT", "true")
            .with_env("CLUSTER_EMBEDDED_BOOTSTRAP", &bootstrap)
            .with_env("CLUSTER_EMBEDDED_SWARM_ADDRFILTERS", "");
        let cluster = Cluster::start(setup).await;
        let (peer, data) = (&cluster.peers[0], random_bytes(FILE_BYTES));
        let cid = http::add(peer.rest_port(), "", &data).await;
        peer.wait_for_ctl(&["pin", "explain", &cid], "browsers: yes, 1 peer")
            .await;
        wait_for_provider(router.gateway_port(), &cid).await;

        let client = KuboDaemon::with_router(&router_url(router.gateway_port()));
        assert!(read(&client.client(), cid.parse().unwrap()).await == data);
        let request = format!("/ipfs/{cid}");
        wait_until(&request, LIMIT, || {
            ready(peer.log().find(&request).ok_or("not in the log"))
        })
        .await;

        let doctor = peer.command(&["doctor"]).output().unwrap();
        let findings = String::from_utf8_lossy(&doctor.stdout);
        assert!(
            findings.contains("is the only public address"),
            "{findings}"
        );
    });
}
