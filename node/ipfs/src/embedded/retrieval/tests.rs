//! Tests with scripted gateways.

use std::{collections::BTreeMap, future::pending, io, net::IpAddr};

use futures::future::BoxFuture;
use ipfs_cluster_protocol::content::{RAW, hash::build_cid};
use ipfs_cluster_runtime::{
    env::{Addr, ByteStream},
    http::proxy::Proxies,
    net::KeyPair,
};
use ipfs_cluster_tests::stubs::{
    http_server::{ScriptedConnect, ScriptedServer, Step, chunk, chunked_head, plain},
    peer,
};
use tokio::time::Instant;

use super::{
    SessionKind::{Pin, Root},
    *,
};

/// Gateways on loopback, by port.
struct Gateways(BTreeMap<u16, Arc<ScriptedServer>>);

impl Connect for Gateways {
    fn connect(&self, addr: Addr) -> BoxFuture<'static, io::Result<ByteStream>> {
        let Addr::Tcp(_, port) = &addr else {
            panic!("unexpected address {addr}");
        };
        ScriptedConnect(self.0[port].clone()).connect(addr)
    }
}

/// Registers one provider for each server. The providers have the numbers 1, 2 and so on.
fn sources(servers: &[&Arc<ScriptedServer>]) -> (HttpSources, Vec<PeerId>) {
    let servers = (1..).zip(servers.iter().map(|server| Arc::clone(server)));
    let gateways = Gateways(servers.collect());
    let ports: Vec<u16> = gateways.0.keys().copied().collect();
    let sources = HttpSources::new(Arc::new(gateways), 4, AddressFilter::new(vec![]));
    let provider = |port: u16| Provider {
        id: peer(u8::try_from(port).unwrap()),
        addresses: vec![format!("/ip4/127.0.0.1/tcp/{port}/http")],
    };
    let providers: Vec<Provider> = ports.into_iter().map(provider).collect();
    assert!(providers.iter().all(|provider| sources.register(provider)));
    (sources, providers.into_iter().map(|p| p.id).collect())
}

fn hello() -> Cid {
    build_cid(1, RAW, 0x12, 32, b"hello").unwrap()
}

#[tokio::test(start_paused = true)]
async fn wrong_block_is_replaced_and_its_server_avoided() {
    let wrong = ScriptedServer::new(|_| plain(200, "hullo"));
    let right = ScriptedServer::new(|_| plain(200, "hello"));
    let (sources, providers) = sources(&[&wrong, &right]);
    for _ in 0..3 {
        let block = sources.fetch(&hello(), Pin, &providers).await;
        assert_eq!(block, Some((providers[1].clone(), "hello".into())));
    }
    assert_eq!(wrong.requests().len(), 1);
    let request = &right.requests()[0];
    assert_eq!(request.target, format!("/ipfs/{}?format=raw", hello()));
    assert_eq!(request.headers["accept"], "application/vnd.ipld.raw");
}

#[tokio::test(start_paused = true)]
async fn redirect_is_not_followed() {
    let redirect = b"HTTP/1.1 302 X\r\nLocation: /again\r\nContent-Length: 0\r\n\r\n";
    let server = ScriptedServer::new(|_| vec![Step::Send(redirect.to_vec())]);
    let (sources, providers) = sources(&[&server]);
    assert_eq!(sources.fetch(&hello(), Pin, &providers).await, None);
    assert_eq!(server.requests().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn endless_body_ends_at_block_size_limit() {
    let server = ScriptedServer::new(|_| {
        let mut steps = vec![chunk([0; 64 * 1024]); 40];
        steps.insert(0, chunked_head(200));
        steps.push(Step::Wait(Duration::from_secs(3600)));
        steps
    });
    let (sources, providers) = sources(&[&server]);
    let start = Instant::now();
    assert_eq!(sources.fetch(&hello(), Pin, &providers).await, None);
    assert!(start.elapsed() < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn slow_server_delays_block_by_two_seconds() {
    let slow = ScriptedServer::new(|_| {
        let head = b"HTTP/1.1 200 X\r\nContent-Length: 5\r\n\r\nhel".to_vec();
        vec![Step::Send(head), Step::Wait(Duration::from_secs(3600))]
    });
    let fast = ScriptedServer::new(|_| plain(200, "hello"));
    let (sources, providers) = sources(&[&slow, &fast]);
    let start = Instant::now();
    assert!(sources.fetch(&hello(), Pin, &providers).await.is_some());
    assert!(start.elapsed() < Duration::from_secs(3));
    let start = Instant::now();
    assert_eq!(sources.fetch(&hello(), Pin, &providers[..1]).await, None);
    assert!(start.elapsed() < Duration::from_secs(40));
    assert_eq!(sources.fetch(&hello(), Pin, &providers[..1]).await, None);
    assert_eq!(slow.requests().len(), 2, "the server has a pause");
}

#[tokio::test(start_paused = true)]
async fn body_with_progress_has_no_deadline() {
    let data = vec![7; 1 << 20];
    let (cid, pause) = (
        build_cid(1, RAW, 0x12, 32, &data).unwrap(),
        Duration::from_secs(10),
    );
    let server = ScriptedServer::new(move |_| {
        let pieces = data
            .chunks(8192)
            .flat_map(|piece| [Step::Wait(pause), chunk(piece)]);
        [
            vec![chunked_head(200)],
            pieces.collect(),
            vec![Step::Send(b"0\r\n\r\n".into())],
        ]
        .concat()
    });
    let (sources, providers) = sources(&[&server]);
    let is_working = async {
        sleep(100 * pause).await;
        sources.is_working(&providers, 2 * pause)
    };
    let (block, is_working) = tokio::join!(sources.fetch(&cid, Pin, &providers), is_working);
    assert!(block.is_some() && is_working);
    assert_eq!(server.requests().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn busy_second_costs_one_short_pause() {
    let (start, second) = (Instant::now(), Duration::from_secs(1));
    let server = ScriptedServer::new(move |_| match start.elapsed() < second {
        true => vec![
            Step::Wait(second),
            Step::Send(b"HTTP/1.1 429 X\r\nRetry-After: 1\r\nContent-Length: 0\r\n\r\n".into()),
        ],
        false => plain(200, "hello"),
    });
    let ((sources, providers), cid) = (sources(&[&server]), hello());
    let blocks =
        futures::future::join_all((0..100).map(|_| sources.fetch(&cid, Pin, &providers))).await;
    assert!(blocks.iter().all(Option::is_some));
    assert_eq!(start.elapsed().as_secs(), 2);
}

#[tokio::test(start_paused = true)]
async fn silent_server_gets_one_request_at_a_time() {
    let server = ScriptedServer::new(|_| vec![Step::Wait(Duration::from_secs(3600))]);
    let ((sources, providers), cid) = (sources(&[&server]), hello());
    for requests in [4, 5, 6] {
        let start = Instant::now();
        futures::future::join_all((0..100).map(|_| sources.fetch(&cid, Pin, &providers))).await;
        assert_eq!(
            (server.requests().len(), start.elapsed().as_secs()),
            (requests, 30)
        );
        sleep(Duration::from_secs(10)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn block_of_pin_does_not_wait_behind_all_roots() {
    let time = Duration::from_secs(5);
    let server =
        ScriptedServer::new(move |_| [vec![Step::Wait(time)], plain(200, "hello")].concat());
    let ((sources, providers), cid) = (sources(&[&server]), hello());
    let roots = (0..100).map(|_| sources.fetch(&cid, Root, &providers));
    let block = async {
        sleep(time).await;
        let start = Instant::now();
        sources.fetch(&cid, Pin, &providers).await.unwrap();
        start.elapsed()
    };
    let (roots, waited) = tokio::join!(futures::future::join_all(roots), block);
    assert!(roots.iter().all(Option::is_some));
    assert!(waited < 5 * time);
}

#[tokio::test(start_paused = true)]
async fn overloaded_server_gets_requested_pause() {
    let date = "Sun, 06 Nov 1994 08:05:00 GMT\r\nDate: Sun, 06 Nov 1994 08:00:00 GMT";
    for delay in ["300", date] {
        let busy = format!("HTTP/1.1 503 X\r\nRetry-After: {delay}\r\nContent-Length: 0\r\n\r\n");
        let server = ScriptedServer::new(move |_| vec![Step::Send(busy.clone().into())]);
        let (sources, providers) = sources(&[&server]);
        for (wait, requests) in [(0, 1), (299, 1), (2, 2)] {
            sleep(Duration::from_secs(wait)).await;
            assert_eq!(sources.fetch(&hello(), Pin, &providers).await, None);
            assert_eq!(server.requests().len(), requests, "after {wait} s");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn oldest_provider_leaves_full_registry() {
    let gateways = Gateways(BTreeMap::new());
    let sources = HttpSources::new(Arc::new(gateways), 4, AddressFilter::new(vec![]));
    let all: Vec<PeerId> = (0..=PROVIDERS_MAX)
        .map(|_| KeyPair::generate().peer_id())
        .collect();
    for id in &all {
        let provider = Provider {
            id: id.clone(),
            addresses: vec!["/ip4/127.0.0.1/tcp/80/http".to_owned()],
        };
        assert!(sources.register(&provider));
    }
    assert!(sources.0.servers(&all[..1]).is_empty());
    assert_eq!(
        sources.0.servers(&all[1..]).len(),
        1,
        "all share one server"
    );
}

#[tokio::test(start_paused = true)]
async fn filtered_address_receives_no_request() {
    let server = ScriptedServer::new(|_| plain(200, "hello"));
    let gateways = Gateways([(1, server.clone())].into());
    let filter = AddressFilter::new(vec!["/ip4/127.0.0.0/ipcidr/8".parse().unwrap()]);
    let sources = HttpSources::new(Arc::new(gateways), 4, filter);
    let provider = Provider {
        id: peer(1),
        addresses: vec!["/ip4/127.0.0.1/tcp/1/http".to_owned()],
    };
    assert!(sources.register(&provider));
    assert_eq!(sources.fetch(&hello(), Pin, &[peer(1)]).await, None);
    assert!(server.requests().is_empty());
}

/// Network in memory with a proxy. A name lists its IP addresses, separated by `_`.
struct ProxiedNetwork {
    proxies: Proxies,
    proxy: Arc<ScriptedServer>,
    direct: Mutex<Vec<String>>,
}

impl Connect for ProxiedNetwork {
    fn connect(&self, addr: Addr) -> BoxFuture<'static, io::Result<ByteStream>> {
        match addr.to_string().as_str() {
            "proxy.test:80" => {}
            "192.0.2.99:443" => return Box::pin(pending()),
            server => self.direct.lock().push(server.to_owned()),
        }
        ScriptedConnect(self.proxy.clone()).connect(addr)
    }

    fn resolve(&self, host: String) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> {
        let ips = host.trim_end_matches(".test").split('_').map(str::parse);
        let ips = ips.collect::<Result<_, _>>().map_err(io::Error::other);
        Box::pin(async { ips })
    }

    fn proxies(&self) -> Option<&Proxies> {
        Some(&self.proxies)
    }
}

/// Connects for HTTPS. Returns the targets of the tunnels and of the direct connections.
async fn connect_with_proxy(host: &str, ranges: &[&str], no_proxy: &str) -> [Vec<String>; 2] {
    let network = Arc::new(ProxiedNetwork {
        proxies: Proxies::from_variables(|name| match name {
            "HTTPS_PROXY" => Some("proxy.test".to_owned()),
            "NO_PROXY" => Some(no_proxy.to_owned()),
            _ => None,
        }),
        proxy: ScriptedServer::new(|_| vec![Step::Send(b"HTTP/1.1 200 X\r\n\r\n".to_vec())]),
        direct: Mutex::default(),
    });
    let connect = FilteredConnect {
        connect: network.clone(),
        filter: AddressFilter::new(ranges.iter().map(|r| r.parse().unwrap()).collect()),
        is_https: true,
    };
    assert!(connect.proxies().is_none());
    let _ = connect.connect(Addr::Tcp(host.to_owned(), 443)).await;
    [network.proxy.targets(), network.direct.lock().clone()]
}

#[tokio::test(start_paused = true)]
async fn proxy_receives_only_checked_addresses() {
    let private = ["/ip4/10.0.0.0/ipcidr/8"];
    let connections = connect_with_proxy("10.0.0.1_192.0.2.1.test", &private, "").await;
    assert_eq!(connections, [vec!["192.0.2.1:443"], vec![]]);
    for host in ["10.0.0.1", "10.0.0.1.test", "127.0.0.1", "unknown.test"] {
        let connections = connect_with_proxy(host, &private, "").await;
        assert!(connections.iter().all(Vec::is_empty), "{connections:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn proxy_resolves_names_without_filter() {
    let connections = connect_with_proxy("unknown.test", &[], "").await;
    assert_eq!(connections, [vec!["unknown.test:443"], vec![]]);
}

#[tokio::test(start_paused = true)]
async fn direct_connection_skips_silent_first_address() {
    let connections = connect_with_proxy("192.0.2.99_192.0.2.1.test", &[], ".test").await;
    assert_eq!(connections, [vec![], vec!["192.0.2.1:443"]]);
}

#[tokio::test(start_paused = true)]
async fn short_outage_fails_no_block() {
    for failure in [plain(502, ""), vec![Step::Close]] {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let server = ScriptedServer::new(move |_| match start.elapsed().as_secs() {
            1 => failure.clone(),
            _ => [vec![Step::Wait(second / 4)], plain(200, "hello")].concat(),
        });
        let ((sources, providers), cid) = (sources(&[&server]), hello());
        let fetches = (0..100).map(|_| sources.fetch(&cid, Pin, &providers));
        assert!(
            futures::future::join_all(fetches)
                .await
                .iter()
                .all(Option::is_some)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn slow_downloads_free_their_workers() {
    let piece = [Step::Wait(Duration::from_secs(3)), chunk([0; 8192])];
    let slow = ScriptedServer::new(move |_| {
        [vec![chunked_head(200)], vec![piece.clone(); 99].concat()].concat()
    });
    let fast = ScriptedServer::new(|_| plain(200, "hello"));
    let ((sources, providers), cid, start) = (sources(&[&slow, &fast]), hello(), Instant::now());
    tokio::select! {
        biased;
        _ = futures::future::join_all((0..8).map(|_| sources.fetch(&cid, Pin, &providers[..1]))) => {}
        block = sources.fetch(&cid, Pin, &providers[1..]) => assert!(block.is_some()),
    }
    assert_eq!(start.elapsed().as_secs(), 6);
}
