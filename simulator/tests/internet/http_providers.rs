//! A peer pins content whose only providers are HTTP gateways. Each of them is slow, busy or incomplete.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use futures::FutureExt as _;
use ipfs_cluster_runtime::env::{Addr, ByteStream, Env};
use ipfs_cluster_sim::{network::Link, world::HostId};
use libp2p::{PeerId, multiaddr::Protocol};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    time::sleep,
};

use crate::{
    dht::{Dht, entry},
    hosts::{HOME, Internet, REGIONS, address, now},
    imports::{add_record, dag, pin_all, time_until_safe, with_providers},
};

const PINS: usize = 1000;
const PORT: u16 = 8080;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Flaw {
    /// Thinks for half a second, on a line of 2.4 Mbit/s.
    Slow,
    /// Stalls in one of ten seconds, and then refuses these requests.
    Busy,
    /// Has further records of DAGs that it lacks, and reports their blocks with status 500.
    Incomplete,
}

/// Flaws of the gateways in [`REGIONS`].
const FLAWS: [Flaw; 6] = [
    Flaw::Slow,
    Flaw::Busy,
    Flaw::Incomplete,
    Flaw::Slow,
    Flaw::Busy,
    Flaw::Incomplete,
];

async fn serve(
    stream: ByteStream,
    flaw: Flaw,
    blocks: Arc<BTreeMap<String, Vec<u8>>>,
) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut head).await? == 0 {
                return Ok(());
            }
        }
        let is_busy = flaw == Flaw::Busy && now().as_secs().is_multiple_of(10);
        if is_busy || flaw == Flaw::Slow {
            sleep(Duration::from_millis(500)).await;
        }
        let (status, body) = match blocks.get(head.split(' ').nth(1).unwrap()) {
            _ if is_busy => ("429 Too Many Requests\r\nRetry-After: 1", &b""[..]),
            Some(block) => ("200 OK", &block[..]),
            None if flaw == Flaw::Incomplete => (
                "500 Internal Server Error",
                &b"ipld: could not find node"[..],
            ),
            None => ("404 Not Found", &b""[..]),
        };
        let head = format!(
            "HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        stream.write_all(&[head.as_bytes(), body].concat()).await?;
    }
}

/// Starts the gateway of a region. Together, the gateways have each DAG once.
async fn start_gateway(host: HostId, env: Env, dht: Arc<Dht>) {
    let place = REGIONS.iter().position(|region| *region == host).unwrap();
    let (flaw, is_own) = (FLAWS[place], |n: &usize| n % REGIONS.len() == place);
    let record = entry(
        &PeerId::random(),
        &[address(host, PORT.into()).with(Protocol::Http)],
    );
    for n in (0..PINS).filter(|n| is_own(n) || flaw == Flaw::Incomplete && n % 5 == 0) {
        add_record(&dht, n, record.clone());
    }
    let blocks = (0..PINS).filter(is_own).flat_map(dag);
    let blocks = Arc::new(BTreeMap::from_iter(blocks.map(|block| {
        (
            format!("/ipfs/{}?format=raw", block.cid),
            block.data.to_vec(),
        )
    })));
    let mut listener = env
        .listen
        .listen(Addr::Tcp("0.0.0.0".into(), PORT))
        .await
        .unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream, flaw, blocks.clone()));
        }
    });
}

#[test]
#[cfg_attr(not(simulations), ignore = "requires Linux x86-64 with glibc")]
fn pins_arrive_from_slow_busy_and_incomplete_gateways() {
    Internet::test((10, 10), |internet| {
        let (dht, world) = (internet.dht.clone(), internet.world());
        for (region, _) in REGIONS
            .into_iter()
            .zip(FLAWS)
            .filter(|(_, flaw)| *flaw == Flaw::Slow)
        {
            let mut world = world.lock();
            let links = world.network.links();
            let line = Link {
                bytes_per_second: 300_000,
                ..links.get(region, HOME)
            };
            links.set(region, HOME, Some(line));
        }
        let gateways = move |host, env| start_gateway(host, env, dht.clone()).boxed();
        with_providers(internet, gateways, async |cluster| {
            let (time, ()) = tokio::join!(
                time_until_safe(&cluster, PINS as u64),
                pin_all(&cluster, 0..PINS).boxed()
            );
            assert!(time < Duration::from_secs(180));
        });
    });
}
