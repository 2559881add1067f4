//! Orders certificates from Pebble. The names end in `.localhost`, so peers send no DNS queries.

use std::{
    collections::BTreeSet, fs, future::ready, os::unix::fs::PermissionsExt, path::PathBuf, slice,
    time::Duration,
};

use ipfs_cluster_protocol::units::format_span;
use ipfs_cluster_tests::{
    Cluster, Peer, Setup, cluster::free_port, http, run_test, util::tls_fixture, wait_until,
};
use sha2::{Digest, Sha256};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
};

use crate::{
    acme_proxy::{DOWNLOAD, FINALIZE, Fault, ORDER, RATE_LIMIT, RENEWAL_INFO},
    https::https_port,
    pebble::{BLOCKED, Pebble},
};

const LIMIT: Duration = Duration::from_secs(180);
const LIFETIME: Duration = Duration::from_secs(90 * 24 * 3600);
const DOMAIN: &str = "cluster.localhost";
const SITE: &str = "blog.localhost";
const ORDERING: &str = "ordering certificate";
const RECEIVED: &str = "received certificate from authority";
const FAILED: &str = "failed to get certificate";
const UNAVAILABLE: Fault = Fault::Respond(503, "<html>maintenance</html>");

/// State of the load balancer behind all names.
#[derive(Default)]
struct Balancer {
    /// Plain ports of the gateways.
    ports: Vec<u16>,
    /// Whether requests of the authority wait.
    holds_authority: bool,
    /// Whether the peers cannot reach their own name.
    drops_peers: bool,
    held_requests: usize,
}

/// Passes a connection to the next gateway that accepts it.
async fn forward(mut client: TcpStream, balancer: watch::Sender<Balancer>) -> Option<()> {
    let mut head = [0; 1024];
    client.peek(&mut head).await.ok()?;
    if String::from_utf8_lossy(&head).contains("Pebble") {
        balancer.send_modify(|state| state.held_requests += usize::from(state.holds_authority));
        balancer
            .subscribe()
            .wait_for(|state| !state.holds_authority)
            .await
            .ok()?;
    } else if balancer.borrow().drops_peers {
        return None;
    }
    balancer.send_modify(|state| state.ports.rotate_left(1));
    let ports = balancer.borrow().ports.clone();
    for port in ports {
        if let Ok(mut gateway) = TcpStream::connect(("127.0.0.1", port)).await {
            return tokio::io::copy_bidirectional(&mut client, &mut gateway)
                .await
                .ok()
                .map(drop);
        }
    }
    None
}

/// Starts peers with the same domain behind a load balancer.
async fn start(peers: usize, lifetime: Duration) -> (Cluster, Pebble, watch::Sender<Balancer>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let http_port = listener.local_addr().unwrap().port();
    let ports: Vec<u16> = (0..peers).map(|_| free_port()).collect();
    let balancer = watch::Sender::new(Balancer {
        ports: ports.clone(),
        ..Balancer::default()
    });
    let shared = balancer.clone();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(forward(client, shared.clone()));
        }
    });
    let pebble = Pebble::start(http_port, lifetime).await;
    let gateway = "CLUSTER_EMBEDDED_GATEWAYLISTENMULTIADDRESS";
    let listen = |port| format!("/ip4/127.0.0.1/tcp/{port},/ip4/127.0.0.1/tcp/0/tls");
    let setup = Setup::with_peers(0)
        .with_env(gateway, &listen(0))
        .with_env("CLUSTER_TLS_DOMAIN", DOMAIN)
        .with_env("CLUSTER_TLS_ACME", "true")
        .with_env("CLUSTER_TLS_ACMEEMAIL", "admin@example.org")
        .with_env("CLUSTER_TLS_ACMEDIRECTORY", &pebble.proxy.directory)
        .with_env(
            "CLUSTER_TLS_ACMECAFILE",
            tls_fixture("authority.crt").to_str().unwrap(),
        )
        .with_env("CLUSTER_TLS_ACMEHTTPPORT", &http_port.to_string());
    let mut cluster = Cluster::start(setup).await;
    for port in ports {
        let number = cluster.init().await;
        cluster.peers[number].set_env(gateway, &listen(port));
        cluster.restart(number).await;
    }
    cluster.wait_until_connected().await;
    cluster.wait_for_voters().await;
    (cluster, pebble, balancer)
}

/// Waits until all running peers present the same valid certificate, other than `old`. Returns it.
async fn shared_certificate(
    cluster: &mut Cluster,
    pebble: &Pebble,
    name: &str,
    old: &[u8],
) -> Vec<u8> {
    let running = cluster.running();
    wait_until(&format!("certificate for {name}"), LIMIT, || async {
        let mut found = Vec::new();
        for number in &running {
            let stream = pebble
                .connect(https_port(&cluster.peers[*number]), name)
                .await;
            let stream = stream.map_err(|e| e.to_string())?;
            found.push(stream.get_ref().1.peer_certificates().unwrap()[0].to_vec());
        }
        found.dedup();
        match &found[..] {
            [one] if one != old => Ok(one.clone()),
            _ => Err(format!("{} certificates, or the old one", found.len())),
        }
    })
    .await
}

/// Returns the number of log messages of some peers about a name.
fn logged(peers: &[Peer], message: &str, name: &str) -> usize {
    let log: String = peers.iter().map(Peer::log).collect();
    log.lines()
        .filter(|line| line.contains(message) && line.contains(name))
        .count()
}

fn is_ordering(peer: &Peer) -> bool {
    let log = peer.log();
    log.rfind(ORDERING) > log.rfind(RECEIVED).max(log.rfind(FAILED))
}

async fn set_site(peer: &Peer, host: &str) {
    let cid = http::add(peer.rest_port(), "", b"page").await;
    let (code, _, error) = peer.ctl(&["site", "set", host, &cid]);
    assert_eq!(code, 0, "{error}");
}

fn stored_file(peer: &Peer, name: &str) -> PathBuf {
    let authority = fs::read_dir(peer.dir.join("tls")).unwrap().next();
    authority.unwrap().unwrap().path().join(name)
}

pub(crate) fn renewal() {
    run_test(async {
        let (mut cluster, pebble, balancer) = start(3, Duration::from_secs(30)).await;
        let first = shared_certificate(&mut cluster, &pebble, DOMAIN, &[]).await;
        let announced = format!(
            "/dns4/{DOMAIN}/tcp/{}/tls/http",
            https_port(&cluster.peers[2])
        );
        cluster.peers[2].wait_for_ctl(&["id"], &announced).await;

        balancer.send_modify(|state| state.holds_authority = true);
        let ordering = wait_until("challenge of the renewal", LIMIT, || {
            let is_held = balancer.borrow().held_requests > 0;
            ready(
                cluster
                    .peers
                    .iter()
                    .position(is_ordering)
                    .filter(|_| is_held)
                    .ok_or("no order"),
            )
        });
        let ordering = ordering.await;
        cluster.peers[ordering].kill();
        balancer.send_modify(|state| state.holds_authority = false);
        shared_certificate(&mut cluster, &pebble, DOMAIN, &first).await;

        cluster.restart(ordering).await;
        shared_certificate(&mut cluster, &pebble, DOMAIN, &first).await;
    });
}

pub(crate) fn sites() {
    run_test(async {
        let (mut cluster, pebble, _balancer) = start(3, LIFETIME).await;
        set_site(&cluster.peers[1], SITE).await;
        let issued = shared_certificate(&mut cluster, &pebble, SITE, &[]).await;
        let (peer, host) = (&cluster.peers[2], format!("Host: {SITE}\r\n"));
        let origin = format!("https://{SITE}:{}", https_port(peer));
        peer.wait_for_ctl(&["--enc", "json", "site", "ls"], &origin)
            .await;
        let plain = http::send(peer.gateway_port(), "GET", "/a%20b?c", &host, b"")
            .await
            .unwrap();
        assert_eq!(plain.status, 308);
        assert_eq!(
            plain.header("location").unwrap(),
            format!("{origin}/a%20b?c")
        );
        let stream = pebble.connect(https_port(peer), SITE).await.unwrap();
        let page = http::ok(http::send_over(stream, "GET", "/", &host, b"").await);
        assert_eq!(page.unwrap().text(), "page");

        // A peer replaces a damaged file by a copy.
        let file = stored_file(peer, &format!("{SITE}.pem"));
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        cluster.peers[2].kill();
        fs::write(file, "damaged").unwrap();
        cluster.restart(2).await;
        assert!(shared_certificate(&mut cluster, &pebble, SITE, &[]).await == issued);

        // Without a quorum, the peer serves the certificate in its file.
        cluster.peers.iter_mut().for_each(Peer::kill);
        cluster.restart(2).await;
        assert!(shared_certificate(&mut cluster, &pebble, SITE, &[]).await == issued);
        assert_eq!(logged(&cluster.peers, RECEIVED, SITE), 1);
    });
}

pub(crate) fn failures() {
    run_test(async {
        let (mut cluster, pebble, balancer) = start(1, LIFETIME).await;
        shared_certificate(&mut cluster, &pebble, DOMAIN, &[]).await;

        // Only the authority reaches the name. After some failed checks, the peer orders anyway.
        balancer.send_modify(|state| (state.drops_peers, state.holds_authority) = (true, true));
        set_site(&cluster.peers[0], SITE).await;
        let problem = format!("{SITE}: the name does not lead to this cluster: ");
        cluster.peers[0].wait_for_ctl(&["overview"], &problem).await;
        balancer.send_modify(|state| state.holds_authority = false);
        wait_until("order despite failed checks", LIMIT, || {
            ready(
                (logged(&cluster.peers, ORDERING, SITE) > 0)
                    .then_some(())
                    .ok_or("no order"),
            )
        })
        .await;
        assert!(logged(&cluster.peers, "failed to get", SITE) >= 3);
        balancer.send_modify(|state| state.drops_peers = false);
        shared_certificate(&mut cluster, &pebble, SITE, &[]).await;

        let peer = &cluster.peers[0];
        fs::write(stored_file(peer, "account.json"), "{").unwrap();
        set_site(peer, BLOCKED).await;
        peer.wait_for_ctl(&["overview"], "forbidden by policy")
            .await;
        assert_eq!(peer.ctl(&["site", "rm", BLOCKED]).0, 0);
        wait_until("end of the problem", LIMIT, || async {
            let metrics = http::ok(peer.request("GET", "/metrics").await)?.text();
            metrics.find("{code=\"certificate\"} 0").ok_or(metrics)
        })
        .await;
    });
}

/// Waits until a peer has logged a message about a name a number of times.
async fn wait_for_log(peer: &Peer, message: &str, name: &str, count: usize) {
    wait_until(message, LIMIT, || {
        let found = logged(slice::from_ref(peer), message, name);
        ready(
            (found >= count)
                .then_some(())
                .ok_or_else(|| peer.log_tail()),
        )
    })
    .await;
}

/// Lets the authority ask for the renewal of a certificate after all three peers have had other advice.
async fn revoke(pebble: &Pebble, number: usize) {
    let path = wait_until("requests for renewal information", LIMIT, || {
        let mut paths = pebble.proxy.state.lock().paths.clone();
        paths.retain(|path| path.contains(RENEWAL_INFO));
        let newest = paths.last().cloned().unwrap_or_default();
        let requests = paths.iter().filter(|path| **path == newest).count();
        let is_known = requests == 3 && BTreeSet::from_iter(paths).len() == number + 1;
        ready(is_known.then_some(newest).ok_or("too few requests"))
    });
    let past =
        r#"{"suggestedWindow":{"start":"2020-01-01T00:00:00Z","end":"2020-01-02T00:00:00Z"}}"#;
    let fault = (path.await, Fault::Respond(200, past));
    pebble.proxy.state.lock().always = Some(fault);
}

pub(crate) fn revocation() {
    run_test(async {
        let (mut cluster, pebble, _balancer) = start(3, LIFETIME).await;
        let mut current = shared_certificate(&mut cluster, &pebble, DOMAIN, &[]).await;
        let owner = wait_until("peer that has ordered", LIMIT, || {
            let has_ordered = |peer: &Peer| peer.log().contains(RECEIVED);
            ready(cluster.peers.iter().position(has_ordered).ok_or("none"))
        });
        // The authority accepts `replaces` only from the account that has ordered the certificate.
        // The peer keeps that account with another email address.
        let owner = owner.await;
        cluster.peers[owner].set_env("CLUSTER_TLS_ACMEEMAIL", "other@example.org");
        let failures = logged(&cluster.peers, FAILED, DOMAIN);
        for (number, peer) in [owner, (owner + 1) % 3].into_iter().enumerate() {
            revoke(&pebble, number).await;
            cluster.peers[peer].stop().await;
            cluster.restart(peer).await;
            current = shared_certificate(&mut cluster, &pebble, DOMAIN, &current).await;
            assert_eq!(pebble.issued(), number + 2);
            assert_eq!(pebble.logged("is a replacement of"), 1);
        }
        assert_eq!(logged(&cluster.peers, FAILED, DOMAIN), failures);
    });
}

pub(crate) fn passing_errors() {
    run_test(async {
        let (mut cluster, pebble, _balancer) = start(2, LIFETIME).await;
        shared_certificate(&mut cluster, &pebble, DOMAIN, &[]).await;
        let nonce = Fault::Respond(400, r#"{"type":"urn:ietf:params:acme:error:badNonce"}"#);
        let unknown = Fault::Respond(404, r#"{"type":"urn:ietf:params:acme:error:malformed"}"#);
        let garbage = Fault::Respond(200, "garbage");
        let cases = [
            vec![(FINALIZE, UNAVAILABLE), (FINALIZE, Fault::LoseResponse)],
            vec![(FINALIZE, Fault::LoseResponse), (ORDER, unknown)],
            vec![(DOWNLOAD, UNAVAILABLE), (DOWNLOAD, garbage)],
            vec![(DOWNLOAD, nonce); 3],
        ];
        for (number, faults) in cases.into_iter().enumerate() {
            pebble.proxy.state.lock().once = faults.into();
            let site = format!("site{number}.localhost");
            set_site(&cluster.peers[0], &site).await;
            shared_certificate(&mut cluster, &pebble, &site, &[]).await;
            assert!(pebble.proxy.state.lock().once.is_empty());
            assert_eq!(pebble.issued(), number + 2);
        }
    });
}

pub(crate) fn crash() {
    run_test(async {
        let (mut cluster, pebble, _balancer) = start(3, LIFETIME).await;
        shared_certificate(&mut cluster, &pebble, DOMAIN, &[]).await;
        pebble.proxy.state.lock().always = Some((DOWNLOAD.to_owned(), UNAVAILABLE));
        set_site(&cluster.peers[0], SITE).await;
        let ordering = wait_until("failed download", LIMIT, || {
            let has_failed = |peer: &Peer| peer.log().contains("responds with status 503");
            ready(
                cluster
                    .peers
                    .iter()
                    .position(has_failed)
                    .ok_or("no failure"),
            )
        });
        let ordering = ordering.await;
        cluster.peers[ordering].kill();
        pebble.proxy.state.lock().always = None;
        for number in cluster.running() {
            wait_for_log(&cluster.peers[number], "waiting for silent member", SITE, 1).await;
        }
        cluster.restart(ordering).await;
        shared_certificate(&mut cluster, &pebble, SITE, &[]).await;
        assert_eq!(pebble.issued(), 2);
    });
}

pub(crate) fn disk_errors() {
    run_test(async {
        let (mut cluster, pebble, _balancer) = start(1, LIFETIME).await;
        shared_certificate(&mut cluster, &pebble, DOMAIN, &[]).await;
        // A directory in place of its temporary file fails each write, also for root.
        let hash: Vec<_> = Sha256::digest(SITE)
            .iter()
            .map(|b| format!("{b:02x}"))
            .collect();
        let order = hash.concat() + ".order";
        let blocks = [format!("{order}.new"), format!("{SITE}.pem.new")];
        let blocks = blocks.map(|name| stored_file(&cluster.peers[0], &name));
        blocks.iter().for_each(|dir| fs::create_dir(dir).unwrap());
        set_site(&cluster.peers[0], SITE).await;
        cluster.peers[0]
            .wait_for_ctl(&["overview"], "failed to store the order")
            .await;
        assert_eq!(pebble.issued(), 1);

        let mut served = Vec::new();
        for block in blocks {
            cluster.peers[0].kill();
            fs::remove_dir(block).unwrap();
            cluster.restart(0).await;
            served.push(shared_certificate(&mut cluster, &pebble, SITE, &[]).await);
            wait_for_log(&cluster.peers[0], RECEIVED, SITE, served.len()).await;
        }
        assert!(served[0] == served[1] && pebble.issued() == 2);
        let exists = |name: &str| stored_file(&cluster.peers[0], name).exists();
        assert!(exists(&format!("{SITE}.pem")) && !exists(&order));
    });
}

pub(crate) fn without_renewal_information() {
    run_test(async {
        let (mut cluster, pebble, _balancer) = start(1, Duration::from_secs(20)).await;
        let first = shared_certificate(&mut cluster, &pebble, DOMAIN, &[]).await;
        cluster.peers[0].kill();
        let url = |path| pebble.proxy.directory.replace("/dir", path);
        let directory = serde_json::json!({
            "newNonce": url("/nonce-plz"),
            "newAccount": url("/sign-me-up"),
            "newOrder": url("/order-plz"),
        });
        let fault = Fault::Respond(200, directory.to_string().leak());
        pebble.proxy.state.lock().always = Some(("/dir".to_owned(), fault));
        let received = logged(&cluster.peers, RECEIVED, DOMAIN);
        cluster.restart(0).await;
        wait_for_log(&cluster.peers[0], RECEIVED, DOMAIN, received + 1).await;
        shared_certificate(&mut cluster, &pebble, DOMAIN, &first).await;
        assert_eq!(logged(&cluster.peers, FAILED, DOMAIN), 0);
    });
}

pub(crate) fn rate_limit() {
    run_test(async {
        let (mut cluster, pebble, _balancer) = start(1, LIFETIME).await;
        shared_certificate(&mut cluster, &pebble, DOMAIN, &[]).await;
        pebble.proxy.state.lock().always = Some(("/order-plz".to_owned(), Fault::Limit));
        let peer = &cluster.peers[0];
        set_site(peer, SITE).await;
        peer.wait_for_ctl(&["overview"], "too many certificates")
            .await;
        let delay = format!(r#""retry_in":"{}""#, format_span(RATE_LIMIT));
        wait_for_log(peer, &delay, SITE, 1).await;
    });
}
