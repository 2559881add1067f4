//! Gateways as origins, over HTTPS and through a proxy. A peer of another cluster is the gateway.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use ipfs_cluster_tests::{
    Peer, random_bytes, run_test,
    util::{tcp_port, tls_fixture},
};
use tokio::{
    io::{AsyncBufRead, AsyncBufReadExt, AsyncWrite, AsyncWriteExt, BufReader, copy_bidirectional},
    net::{TcpListener, TcpStream},
    sync::mpsc,
    task::JoinSet,
};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{
        ServerConfig,
        crypto::ring,
        pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    },
};

use crate::{add, cat, export::expect, single_peer};

/// Name of the gateway, which only the proxy resolves.
const HOST: &str = "gateway.test";

/// Starts a gateway with subdomains of [`HOST`], and returns its port.
async fn start_gateway(dir: &Path, has_tls: bool) -> (Peer, u16) {
    let mut peer = single_peer(dir);
    let key = rcgen::KeyPair::generate().unwrap();
    let names = ["127.0.0.1", HOST, &format!("*.ipfs.{HOST}")].map(str::to_owned);
    let params = rcgen::CertificateParams::new(names).unwrap();
    let chain = params.self_signed(&key).unwrap();
    fs::write(dir.join("chain.pem"), chain.pem()).unwrap();
    fs::write(dir.join("key.pem"), key.serialize_pem()).unwrap();
    let listen = format!("/ip4/127.0.0.1/tcp/0{}", if has_tls { "/tls" } else { "" });
    peer.set_env("CLUSTER_EMBEDDED_GATEWAYLISTENMULTIADDRESS", &listen);
    peer.set_env("CLUSTER_EMBEDDED_GATEWAYHOSTS", HOST);
    if has_tls {
        peer.set_env("CLUSTER_TLS_CERTFILE", "chain.pem");
        peer.set_env("CLUSTER_TLS_KEYFILE", "key.pem");
    }
    peer.spawn(&[]);
    peer.wait_ready().await;
    let port = tcp_port(&peer.addresses().gateway[0]);
    (peer, port)
}

fn acceptor(dir: &Path) -> TlsAcceptor {
    let chain = vec![CertificateDer::from_pem_file(dir.join("chain.pem")).unwrap()];
    let key = PrivateKeyDer::from_pem_file(dir.join("key.pem")).unwrap();
    let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap();
    let config = config.with_no_client_auth().with_single_cert(chain, key);
    TlsAcceptor::from(Arc::new(config.unwrap()))
}

async fn read_head(client: &mut (impl AsyncBufRead + Unpin)) -> io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") && client.read_line(&mut head).await? > 0 {}
    Ok(head)
}

/// Redirects a request for a block to its subdomain, as Kubo does.
async fn redirect(mut client: impl AsyncWrite + Unpin, scheme: &str, head: &str) -> io::Result<()> {
    let (_, path) = head.split_once("/ipfs/").unwrap_or_default();
    let (cid, _) = path.split_once('?').unwrap_or_default();
    let response = format!(
        "HTTP/1.1 301 X\r\nlocation: {scheme}://{cid}.ipfs.{HOST}/?format=raw\r\n\
         content-length: 0\r\nconnection: close\r\n\r\n"
    );
    client.write_all(response.as_bytes()).await?;
    client.shutdown().await
}

/// Serves a client of the proxy, and reports its first line. Only subdomains reach the gateway.
async fn forward(
    client: TcpStream,
    (dir, port): (PathBuf, u16),
    lines: mpsc::Sender<String>,
) -> io::Result<()> {
    let mut client = BufReader::new(client);
    let head = read_head(&mut client).await?;
    let _ = lines.try_send(head.lines().next().unwrap_or_default().to_owned());
    let is_tunnel = head.starts_with("CONNECT ");
    if is_tunnel {
        client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
    }
    let mut server = match (head.contains(".ipfs."), is_tunnel) {
        (false, false) => return redirect(client, "http", &head).await,
        (false, true) => {
            let mut client = BufReader::new(acceptor(&dir).accept(client).await?);
            let head = read_head(&mut client).await?;
            return redirect(client, "https", &head).await;
        }
        (true, _) => TcpStream::connect(("127.0.0.1", port)).await?,
    };
    if !is_tunnel {
        server.write_all(head.as_bytes()).await?;
    }
    copy_bidirectional(&mut client, &mut server).await.map(drop)
}

#[test]
fn https_origin_needs_trusted_certificate() {
    run_test(async {
        let temp = tempfile::tempdir().unwrap();
        let (gateway, port) = start_gateway(&temp.path().join("gateway"), true).await;
        let (url, bytes) = (format!("https://127.0.0.1:{port}"), random_bytes(1_500_000));
        let cid = add(&gateway, "name=file", &bytes).await;
        let mut peer = single_peer(&temp.path().join("peer"));
        let other = tls_fixture("authority.crt");
        peer.set_env("SSL_CERT_FILE", other.to_str().unwrap());
        peer.set_env("CLUSTER_EMBEDDED_PINTIMEOUT", "2s");
        peer.spawn(&[]);
        peer.wait_ready().await;
        expect(&peer, 0, &format!("pin add --origin {url} {cid}"));
        let error = format!("gateway {url}: invalid peer certificate");
        let status = peer.wait_for_ctl(&["status", &cid], &error).await;
        assert!(status.contains("SSL_CERT_FILE"), "{status}");

        peer.stop().await;
        let chain = gateway.dir.join("chain.pem");
        peer.set_env("SSL_CERT_FILE", chain.to_str().unwrap());
        peer.set_env("CLUSTER_EMBEDDED_PINTIMEOUT", "2m");
        peer.spawn(&[]);
        peer.wait_ready().await;
        peer.wait_for_ctl(&["status", &cid], "PINNED").await;
        assert!(cat(&peer, &cid).await == bytes);
    });
}

/// Pins a file through the proxy in a variable. `line` returns the start of a request for a host.
async fn pin_through_proxy(scheme: &str, variable: &str, line: fn(&str) -> String) {
    let temp = tempfile::tempdir().unwrap();
    let (gateway, port) = start_gateway(&temp.path().join("gateway"), scheme == "https").await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut peer = single_peer(&temp.path().join("peer"));
    peer.set_env(variable, &listener.local_addr().unwrap().to_string());
    let chain = gateway.dir.join("chain.pem");
    peer.set_env("SSL_CERT_FILE", chain.to_str().unwrap());
    let ((sender, mut lines), mut task) = (mpsc::channel(1024), JoinSet::new());
    let target = (gateway.dir.clone(), port);
    task.spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(forward(client, target.clone(), sender.clone()));
        }
    });
    peer.spawn(&[]);
    peer.wait_ready().await;
    let bytes = random_bytes(1_500_000);
    let cid = add(&gateway, "cid-version=1", &bytes).await;
    expect(
        &peer,
        0,
        &format!("pin add --origin {scheme}://{HOST} {cid}"),
    );
    peer.wait_for_ctl(&["status", &cid], "PINNED").await;
    assert!(cat(&peer, &cid).await == bytes);
    let lines = Vec::from_iter(std::iter::from_fn(|| lines.try_recv().ok()));
    for start in [line(HOST), line(&format!("{cid}.ipfs.{HOST}"))] {
        assert!(
            lines.iter().any(|l| l.starts_with(&start)),
            "{start}: {lines:?}"
        );
    }
}

#[test]
fn https_origin_and_subdomains_use_tunnel() {
    let line = |host: &str| format!("CONNECT {host}:443 ");
    run_test(pin_through_proxy("https", "HTTPS_PROXY", line));
}

#[test]
fn http_origin_and_subdomains_use_proxy() {
    let line = |host: &str| format!("GET http://{host}/");
    run_test(pin_through_proxy("http", "HTTP_PROXY", line));
}
