//! Origins of pins, mostly gateways: their load, HTTPS and proxies. A peer of another cluster is the gateway.

use std::{
    fs,
    future::pending,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use ipfs_cluster_tests::{
    Cluster, Peer, Setup,
    cluster::free_port,
    random_bytes, random_cid, run_test,
    stubs::peer as peer_id,
    util::{tcp_port, tls_fixture},
    wait_until,
};
use tokio::{
    io::{
        AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader,
        copy_bidirectional,
    },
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

/// Server in front of a gateway that counts the bytes of the responses.
struct Meter {
    url: String,
    sent: Arc<AtomicUsize>,
    _task: JoinSet<()>,
}

impl Meter {
    /// Starts a server that falls silent after `bytes_max`.
    async fn start(port: u16, bytes_max: usize) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let sent = Arc::<AtomicUsize>::default();
        let serve = async move |mut client: TcpStream, sent: Arc<AtomicUsize>| -> io::Result<()> {
            let mut server = TcpStream::connect(("127.0.0.1", port)).await?;
            let ((mut requests, mut to_client), (mut responses, mut to_server)) =
                (client.split(), server.split());
            let respond = async {
                let mut buffer = vec![0; 64 * 1024];
                while let len @ 1.. = responses.read(&mut buffer).await? {
                    if sent.fetch_add(len, Ordering::Relaxed) > bytes_max {
                        pending::<()>().await;
                    }
                    to_client.write_all(&buffer[..len]).await?;
                }
                Ok(())
            };
            tokio::try_join!(tokio::io::copy(&mut requests, &mut to_server), respond).map(drop)
        };
        let (counted, mut task) = (sent.clone(), JoinSet::new());
        task.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let sent = counted.clone();
                tokio::spawn(async move { serve(client, sent).await });
            }
        });
        Self {
            url,
            sent,
            _task: task,
        }
    }
}

#[test]
fn gateway_sends_small_and_large_pins_once_for_three_peers() {
    run_test(async {
        let temp = tempfile::tempdir().unwrap();
        let (gateway, port) = start_gateway(temp.path(), false).await;
        let cluster = Cluster::start(Setup::with_peers(3)).await;
        let meter = Meter::start(port, usize::MAX).await;
        let pin = async |bytes| {
            let cid = add(&gateway, "", &random_bytes(bytes)).await;
            let before = meter.sent.load(Ordering::Relaxed);
            expect(
                &cluster.peers[0],
                0,
                &format!("pin add --origin {} {cid}", meter.url),
            );
            cluster.wait_for_status(0, &cid, "pinned", 3).await;
            meter.sent.load(Ordering::Relaxed) - before
        };
        for bytes in [200_000, 2_000_000, 20_000_000] {
            // The IPFS nodes of a new cluster still have to connect.
            let is_sent_once = || async {
                let sent = pin(bytes).await;
                let is_once = sent < bytes * 11 / 10;
                is_once.then_some(()).ok_or(format!("{sent} for {bytes}"))
            };
            wait_until("a chain", Duration::from_secs(60), is_sent_once).await;
        }
    });
}

#[test]
fn each_holder_asks_once_for_missing_root_and_reports_the_gateway() {
    run_test(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (requests, mut task) = (Arc::<AtomicUsize>::default(), JoinSet::new());
        let counted = requests.clone();
        task.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let mut client = BufReader::new(client);
                read_head(&mut client).await.unwrap();
                counted.fetch_add(1, Ordering::Relaxed);
                let response = "HTTP/1.1 404 X\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
                let _ = client.write_all(response.as_bytes()).await;
            }
        });
        let setup = Setup::with_peers(3).with_env("CLUSTER_EMBEDDED_PINTIMEOUT", "5s");
        let (cluster, cid) = (Cluster::start(setup).await, random_cid());
        expect(
            &cluster.peers[0],
            0,
            &format!("pin add --origin {url} {cid}"),
        );
        let status = cluster.wait_for_status(0, &cid, "pin_error", 3).await;
        let mut attempts = 0;
        for peer in status["peer_map"].as_object().unwrap().values() {
            let error = peer["error"].as_str().unwrap();
            assert!(
                error.contains(&format!("gateway {url}: response 404")),
                "{error}"
            );
            attempts += peer["attempt_count"].as_u64().unwrap() + 1;
        }
        assert!(requests.load(Ordering::Relaxed) as u64 <= attempts + 1);
    });
}

#[test]
fn rule_ends_running_fetch_and_collection_removes_its_blocks() {
    run_test(async {
        let temp = tempfile::tempdir().unwrap();
        let (gateway, port) = start_gateway(&temp.path().join("gateway"), false).await;
        let cid = add(&gateway, "", &random_bytes(20_000_000)).await;
        let meter = Meter::start(port, 5_000_000).await;
        let mut peer = single_peer(&temp.path().join("peer"));
        peer.spawn(&[]);
        peer.wait_ready().await;
        expect(&peer, 0, &format!("pin add --origin {} {cid}", meter.url));
        let has_stalled = || async {
            let sent = meter.sent.load(Ordering::Relaxed);
            (sent > 5_000_000)
                .then_some(())
                .ok_or(format!("{sent} bytes"))
        };
        wait_until("the first blocks", Duration::from_secs(60), has_stalled).await;
        expect(&peer, 0, &format!("deny add {cid}"));
        peer.wait_for_ctl(&["status", &cid], "denylist").await;
        expect(&peer, 0, &format!("pin rm --wait {cid}"));
        let (_, output, errors) = peer.ctl(&["ipfs", "gc"]);
        assert!(!(output + &errors).contains("Spared"), "{errors}");
    });
}

#[test]
fn error_names_origin_that_refuses_connections() {
    run_test(async {
        let temp = tempfile::tempdir().unwrap();
        let mut peer = single_peer(temp.path());
        peer.set_env("CLUSTER_EMBEDDED_PINTIMEOUT", "2s");
        peer.spawn(&[]);
        peer.wait_ready().await;
        let (cid, id) = (random_cid(), peer_id(1));
        let origin = format!("/ip4/127.0.0.1/tcp/{}/p2p/{id}", free_port());
        expect(&peer, 0, &format!("pin add --origin {origin} {cid}"));
        let error = format!("origin {id} refuses connections");
        peer.wait_for_ctl(&["status", &cid], &error).await;
    });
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
