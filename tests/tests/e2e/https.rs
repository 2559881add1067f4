//! Runs servers with a certificate from the files of the section `tls`.

use std::{
    fs,
    path::Path,
    time::{Duration, SystemTime},
};

use ipfs_cluster_runtime::{
    env::{Addr, Connect, real},
    http::tls::TlsConnect,
};
use ipfs_cluster_tests::{
    Peer, Response, binary, http,
    util::{tcp_port, tls_fixture},
};
use tokio_rustls::rustls::{
    self,
    pki_types::{CertificateDer, pem::PemObject},
};

use crate::{
    add,
    doctor::doctor,
    run_test, single_peer,
    sites::{ctl, directory},
};

const DOMAIN: &str = "peer.localhost";
const DAY: Duration = Duration::from_secs(24 * 3600);

/// Creates a peer whose servers have a plain address and one with TLS.
fn secured_peer(dir: &Path, expiry: SystemTime) -> Peer {
    let mut peer = single_peer(dir);
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new([DOMAIN.to_owned()]).unwrap();
    params.not_after = expiry.into();
    // As an editor on Windows saves the file.
    let chain = params
        .self_signed(&key)
        .unwrap()
        .pem()
        .replace('\n', "\r\n");
    fs::write(dir.join("chain.pem"), format!("\u{feff}{chain}")).unwrap();
    fs::write(dir.join("key.pem"), key.serialize_pem()).unwrap();
    peer.set_env("SSL_CERT_FILE", dir.join("chain.pem").to_str().unwrap());
    peer.set_env("CLUSTER_TLS_DOMAIN", DOMAIN);
    peer.set_env("CLUSTER_TLS_CERTFILE", "chain.pem");
    peer.set_env("CLUSTER_TLS_KEYFILE", "key.pem");
    peer.set_env("CLUSTER_METRICS_ENABLESTATS", "true");
    for variable in [
        "CLUSTER_RESTAPI_HTTPLISTENMULTIADDRESS",
        "CLUSTER_PINSVCAPI_HTTPLISTENMULTIADDRESS",
        "CLUSTER_IPFSPROXY_LISTENMULTIADDRESS",
        "CLUSTER_EMBEDDED_RPCLISTENMULTIADDRESS",
        "CLUSTER_EMBEDDED_GATEWAYLISTENMULTIADDRESS",
        "CLUSTER_METRICS_PROMETHEUSENDPOINT",
    ] {
        peer.set_env(variable, "/ip4/127.0.0.1/tcp/0,/ip4/127.0.0.1/tcp/0/tls");
    }
    peer
}

async fn send(peer: &Peer, address: &str, method: &str, path: &str, headers: &str) -> Response {
    let trusted = fs::read(peer.dir.join("chain.pem")).unwrap();
    let connect = TlsConnect::with_pem_roots(real::env().connect, &trusted).unwrap();
    let stream = connect
        .connect(Addr::Tcp(DOMAIN.to_owned(), tcp_port(address)))
        .await;
    http::send_over(stream.unwrap(), method, path, headers, b"")
        .await
        .unwrap()
}

#[test]
fn all_servers_use_tls_on_marked_addresses() {
    run_test(async {
        let temp = tempfile::tempdir().unwrap();
        let mut peer = secured_peer(temp.path(), SystemTime::now() + 30 * DAY);
        peer.spawn(&[]);
        peer.wait_ready().await;
        peer.wait_for_ctl(&["overview"], "leader").await;
        let all = peer.addresses();
        for (listen, method, path) in [
            (&all.rest, "GET", "/version"),
            (&all.pinning, "GET", "/pins"),
            (&all.proxy, "POST", "/api/v0/version"),
            (&all.ipfs_rpc, "POST", "/api/v0/version"),
            (&all.gateway, "GET", "/ipfs/bafkqaaa"),
            (&all.metrics, "GET", "/metrics"),
        ] {
            let plain = async |n: usize| {
                http::request(tcp_port(&listen[n]), method, path)
                    .await
                    .unwrap()
                    .status
            };
            let secured = send(&peer, &listen[1], method, path, "").await.status;
            assert_eq!(
                (plain(0).await, plain(1).await, secured),
                (200, 400, 200),
                "{path}"
            );
        }
        let (code, _, error) = binary::run_ctl(&all.rest[1], &["--no-check-certificate", "id"]);
        assert_eq!(code, 0, "{error}");

        // The certificate does not protect the plain address from DNS rebinding.
        for (host, status) in [("rebound.example.org", 403), (DOMAIN, 200)] {
            let browser = format!("Host: {host}\r\nAccept-Language: en\r\n");
            let response = http::send(peer.rest_port(), "GET", "/version", &browser, b"").await;
            assert_eq!(response.unwrap().status, status, "{host}");
        }

        let cid = add(&peer, "cid-version=1", b"page").await;
        let path = format!("/ipfs/{cid}");
        let moved = send(&peer, &all.gateway[1], "GET", &path, "Host: localhost\r\n").await;
        assert_eq!(
            moved.header("location").unwrap(),
            format!("https://{cid}.ipfs.localhost/")
        );
        peer.wait_for_ctl(
            &["pin", "explain", &cid],
            "browsers: no, HTTPS works on single",
        )
        .await;
        let (_, out) = doctor(&peer);
        assert!(
            out.contains("ok    browsers  https://peer.localhost:"),
            "{out}"
        );
    });
}

#[test]
fn expiring_certificate_is_reported() {
    run_test(async {
        let (temp, expiry) = (tempfile::tempdir().unwrap(), SystemTime::now() + 6 * DAY);
        let mut peer = secured_peer(temp.path(), expiry);
        let (_, out) = doctor(&peer);
        assert!(out.contains("warn  tls       the certificate in "), "{out}");
        peer.spawn(&[]);
        peer.wait_ready().await;
        peer.wait_for_ctl(&["overview"], "chain.pem expires at ")
            .await;
        let seconds = expiry
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap()
            .as_secs();
        let metric = format!("ipfscluster_certificate_expiry_timestamp_seconds {seconds}\n");
        let metrics = peer.request("GET", "/metrics").await.unwrap().text();
        assert!(metrics.contains(&metric), "{metrics}");
    });
}

#[test]
fn wrong_name_and_wrong_key_are_named() {
    run_test(async {
        let temp = tempfile::tempdir().unwrap();
        let mut peer = secured_peer(temp.path(), SystemTime::now() + 30 * DAY);
        peer.set_env("CLUSTER_TLS_DOMAIN", "other.localhost");
        let (code, out) = doctor(&peer);
        assert_eq!(code, Some(4), "{out}");
        assert!(
            out.contains("does not contain the name other.localhost"),
            "{out}"
        );

        fs::copy(tls_fixture("node.key"), temp.path().join("key.pem")).unwrap();
        peer.spawn(&[]);
        assert!(peer.wait_ready_or_exit().await.is_err());
        assert!(
            peer.log()
                .contains("key.pem: the key belongs to another certificate")
        );
    });
}

#[test]
fn requested_name_selects_certificate_of_directory() {
    run_test(async {
        let temp = tempfile::tempdir().unwrap();
        let mut peer = secured_peer(temp.path(), SystemTime::now() + 30 * DAY);
        let dir = temp.path().join("certificates");
        fs::create_dir_all(dir.join("a")).unwrap();
        let mut chains = Vec::new();
        for (name, chain_file, key_file) in [
            ("a.test", "a/fullchain.pem", "a/privkey.pem"),
            ("*.b.test", "b.crt", "b.key"),
            ("c.test", "c.pem", "c.pem"),
        ] {
            let made = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
            let (chain, key) = (made.cert.pem(), made.signing_key.serialize_pem());
            fs::write(dir.join(chain_file), &chain).unwrap();
            fs::write(
                dir.join(key_file),
                if key_file == chain_file {
                    key + &chain
                } else {
                    key
                },
            )
            .unwrap();
            chains.push((name.replace('*', "www"), chain));
        }
        peer.set_env("CLUSTER_TLS_CERTDIR", "certificates");
        peer.spawn(&[]);
        peer.wait_ready().await;
        let port = tcp_port(&peer.addresses().gateway[1]);
        for (name, chain) in chains {
            let mut roots = rustls::RootCertStore::empty();
            roots
                .add(CertificateDer::from_pem_slice(chain.as_bytes()).unwrap())
                .unwrap();
            let builder = rustls::ClientConfig::builder_with_provider(
                rustls::crypto::ring::default_provider().into(),
            );
            let config = builder
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_root_certificates(roots)
                .with_no_client_auth();
            let stream = tokio::net::TcpStream::connect(("127.0.0.1", port))
                .await
                .unwrap();
            let connector = tokio_rustls::TlsConnector::from(std::sync::Arc::new(config));
            connector
                .connect(name.try_into().unwrap(), stream)
                .await
                .unwrap();
        }

        peer.wait_for_ctl(&["overview"], "leader").await;
        for (host, is_covered) in [("www.b.test", true), ("b.test", false)] {
            let (code, _, notes) = peer.ctl(&["site", "set", "--force", host, "bafkqaaa"]);
            assert_eq!(
                (code, notes.contains("no certificate")),
                (0, !is_covered),
                "{notes}"
            );
        }
        peer.wait_for_ctl(&["overview"], "b.test: no certificate")
            .await;
    });
}

#[test]
fn preview_without_certificate_is_a_problem() {
    run_test(async {
        let temp = tempfile::tempdir().unwrap();
        let mut peer = secured_peer(temp.path(), SystemTime::now() + 30 * DAY);
        peer.spawn(&[]);
        peer.wait_ready().await;
        peer.wait_for_ctl(&["overview"], "leader").await;
        let dir = directory(&[("index.html", "page")]);
        let deploy = [
            "site",
            "deploy",
            dir.path().to_str().unwrap(),
            "a.test",
            "--preview=b",
        ];
        ctl(&peer, &deploy[..4]);
        ctl(&peer, &deploy);
        peer.wait_for_ctl(&["overview"], "b.preview.a.test: no certificate")
            .await;
    });
}
