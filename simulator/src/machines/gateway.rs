//! HTTP gateway with files that no IPFS node has. It runs on the host of the origin.

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use ipfs_cluster_runtime::env::{Addr, ByteStream, Listen, Listener};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::{
    network::address_of,
    workload::{self, GATEWAY_FILES},
    world::{HostId, Rng},
};

const PORT: u16 = 8080;
/// Maximum size of the head of a request.
const HEAD_BYTES_MAX: u64 = 4096;
/// Minimum and maximum time between two outages, and length of an outage.
const UP_MS: (u64, u64) = (1_000, 30_000);
const DOWN_MS: (u64, u64) = (500, 15_000);
/// Number of responses among which each kind of fault happens once, on average.
const RESPONSES_PER_FAULT: u64 = 16;

/// Handle of the gateway. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Gateway {
    seed: u64,
    /// Blocks by the path of their request.
    blocks: Arc<BTreeMap<String, Vec<u8>>>,
    has_faults: Arc<AtomicBool>,
}

impl Gateway {
    /// Creates a gateway whose faults follow from a seed.
    pub(crate) fn new(seed: u64) -> Self {
        let blocks = GATEWAY_FILES.flat_map(workload::blocks);
        let blocks = blocks.map(|b| (format!("/ipfs/{}?format=raw", b.cid), b.data.to_vec()));
        Self {
            seed,
            blocks: Arc::new(blocks.collect()),
            has_faults: Arc::new(true.into()),
        }
    }

    /// Returns the URL of the gateway on a host.
    pub(crate) fn url(host: HostId) -> String {
        format!("http://{}:{PORT}", address_of(host))
    }

    /// Makes all further responses correct. A running outage is the last one.
    pub(crate) fn end_faults(&self) {
        self.has_faults.store(false, Ordering::Relaxed);
    }

    fn has_faults(&self) -> bool {
        self.has_faults.load(Ordering::Relaxed)
    }

    /// Serves requests. An outage closes the port and all connections.
    pub(super) async fn run(self, listen: &dyn Listen) -> io::Result<()> {
        let mut rng = Rng::new(self.seed, "gateway");
        let mut random_time = |(min, max)| Duration::from_millis(rng.in_range(min, max));
        let mut seeds = Rng::new(self.seed, "gateway connections");
        loop {
            let mut listener = listen.listen(Addr::Tcp("0.0.0.0".to_owned(), PORT)).await?;
            let mut serving = Box::pin(self.accept(&mut *listener, &mut seeds));
            loop {
                match timeout(random_time(UP_MS), &mut serving).await {
                    Ok(result) => return result,
                    Err(_) if self.has_faults() => break,
                    Err(_) => {}
                }
            }
            drop(serving);
            drop(listener);
            sleep(random_time(DOWN_MS)).await;
        }
    }

    async fn accept(&self, listener: &mut dyn Listener, seeds: &mut Rng) -> io::Result<()> {
        let mut connections = JoinSet::new();
        loop {
            let (stream, _) = listener.accept().await?;
            while connections.try_join_next().is_some() {}
            let rng = Rng::new(seeds.next_u64(), "responses");
            connections.spawn(self.clone().serve(stream, rng));
        }
    }

    async fn serve(self, stream: ByteStream, mut rng: Rng) -> io::Result<()> {
        let mut stream = BufReader::new(stream);
        loop {
            let (mut head, mut request) = (String::new(), (&mut stream).take(HEAD_BYTES_MAX));
            while !head.ends_with("\r\n\r\n") {
                if request.read_line(&mut head).await? == 0 {
                    return Ok(());
                }
            }
            let path = head.split(' ').nth(1).unwrap_or_default();
            let (response, is_whole) = self.response(path, &mut rng);
            stream.write_all(&response).await?;
            if !is_whole {
                return stream.shutdown().await;
            }
        }
    }

    /// Returns the bytes of a response, and whether they are complete.
    fn response(&self, path: &str, rng: &mut Rng) -> (Vec<u8>, bool) {
        let encode = |status: &str, body: &[u8]| {
            let head = format!(
                "HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n",
                body.len()
            );
            [head.as_bytes(), body].concat()
        };
        let Some(block) = self.blocks.get(path) else {
            return (encode("404 Not Found", &[]), true);
        };
        let (mut response, half) = (encode("200 OK", block), block.len() / 2);
        let middle = response.len() - half;
        let fault = rng.in_range(1, RESPONSES_PER_FAULT);
        match self.has_faults().then_some(fault) {
            Some(1) => response[middle] ^= 1,
            Some(2) => response = encode("200 OK", &block[..half]),
            Some(3) => response = encode("503 Service Unavailable", &[]),
            Some(4) => return (response[..middle].to_vec(), false),
            _ => {}
        }
        (response, true)
    }
}
