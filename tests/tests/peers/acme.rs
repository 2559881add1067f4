//! Orders certificates from Pebble. The names end in `.localhost`, so peers send no DNS queries.

use std::{fs, future::ready, os::unix::fs::PermissionsExt, path::PathBuf, time::Duration};

use ipfs_cluster_tests::{
    Cluster, Peer, Setup, cluster::free_port, http, run_test, util::tls_fixture, wait_until,
};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
};

use crate::{
    https::https_port,
    pebble::{BLOCKED, Pebble},
};

const LIMIT: Duration = Duration::from_secs(180);
const DAY: Duration = Duration::from_secs(24 * 3600);
const DOMAIN: &str = "cluster.localhost";
const SITE: &str = "blog.localhost";
const ORDERING: &str = "ordering certificate";
const RECEIVED: &str = "received certificate from authority";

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
        .with_env("CLUSTER_TLS_ACMEDIRECTORY", &pebble.directory)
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
    log.rfind(ORDERING)
        > log
            .rfind(RECEIVED)
            .max(log.rfind("failed to get certificate"))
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
        let (mut cluster, pebble, _balancer) = start(3, DAY).await;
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
        let (mut cluster, pebble, balancer) = start(1, DAY).await;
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
