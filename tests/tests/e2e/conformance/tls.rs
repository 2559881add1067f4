//! Connects to TLS servers like different clients.

use std::{io, path::PathBuf, sync::Arc};

use ipfs_cluster_ctl::client::any_certificate;
use ipfs_cluster_tests::{Cluster, Setup, http, run_test};
use tokio::net::TcpStream;
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{
        ClientConfig,
        crypto::ring,
        pki_types::ServerName,
        version::{TLS12, TLS13},
    },
};

use super::player::{Api, Replay};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Client {
    /// All features of the library.
    Usual,
    /// Go client with TLS 1.2: RSA suites and NIST curves.
    Go12,
    /// Go client with TLS 1.3: NIST curves.
    Go13,
}

/// Connects to a port on loopback.
pub(crate) async fn connect(port: u16, client: Client) -> io::Result<TlsStream<TcpStream>> {
    let mut provider = ring::default_provider();
    if client != Client::Usual {
        let nist = [ring::kx_group::SECP256R1, ring::kx_group::SECP384R1];
        provider.kx_groups = nist.to_vec();
        provider.cipher_suites.retain(|suite| {
            let name = format!("{:?}", suite.suite());
            name.starts_with("TLS13") || name == "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384"
        });
    }
    let versions = match client {
        Client::Usual => vec![&TLS12, &TLS13],
        Client::Go12 => vec![&TLS12],
        Client::Go13 => vec![&TLS13],
    };
    let provider = Arc::new(provider);
    let config = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&versions)
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(any_certificate(provider))
        .with_no_client_auth();
    let stream = TcpStream::connect(("127.0.0.1", port)).await?;
    let name = ServerName::try_from("localhost").map_err(io::Error::other)?;
    TlsConnector::from(Arc::new(config))
        .connect(name, stream)
        .await
}

fn secured(kind: &str) -> Setup {
    let dir = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("fixtures/tls");
    let file = |end: &str| dir.join(format!("{kind}.{end}")).display().to_string();
    Setup::with_peers(1)
        .with_closed_api()
        .with_env("CLUSTER_RESTAPI_SSLCERTFILE", &file("crt"))
        .with_env("CLUSTER_RESTAPI_SSLKEYFILE", &file("key"))
}

#[test]
fn rsa_certificate_is_accepted_by_all_clients() {
    run_test(async {
        let cluster = Cluster::start(secured("rsa")).await;
        let player = Replay::new("rest-tls", Api::Tls, &cluster).await;
        player.finish(&cluster).await;
        for client in [Client::Usual, Client::Go12, Client::Go13] {
            let stream = connect(cluster.peers[0].rest_port(), client).await;
            let stream = stream.unwrap_or_else(|e| panic!("{client:?}: {e}"));
            let response = http::send_over(stream, "GET", "/peers", "", b"").await;
            let response = response.unwrap();
            assert_eq!(
                response.header("x-stream-error"),
                Some(""),
                "{client:?}: {response:?}"
            );
        }
    });
}

#[test]
fn ecdsa_certificate_requires_tls_1_3_for_go() {
    run_test(async {
        let cluster = Cluster::start(secured("ecdsa")).await;
        let port = cluster.peers[0].rest_port();
        for client in [Client::Usual, Client::Go13] {
            let stream = connect(port, client).await.unwrap();
            let response = http::send_over(stream, "GET", "/version", "", b"").await;
            assert_eq!(response.unwrap().status, 200, "{client:?}");
        }
        assert!(connect(port, Client::Go12).await.is_err());
    });
}
