//! Measures one peer with pin sets of several sizes. Prints a table for `docs/develop/benchmarks.md`.
//!
//! The IPFS node is a server that has all pins. The arguments are the numbers of pins. 10 million
//! pins need about 10 GB of disk space in the temporary directory and 10 minutes.
//!
//! ```sh
//! cargo run --release -p ipfs-cluster-tests --example pinset_size -- 10000 1000000 10000000
//! ```

use std::{
    io::{BufWriter, Write},
    process::Stdio,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use cid::{Cid, multihash::Multihash};
use ipfs_cluster_tests::{Peer, cluster::loopback_env, http, random_cid, util::process_memory};
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

const DEFAULT_SIZES: [u64; 3] = [10_000, 1_000_000, 10_000_000];
/// Number of values of the metadata key `group`.
const GROUPS: u64 = 1000;
/// Number of requests for each figure, which is their median.
const REQUESTS: usize = 5;
/// Number of pins for the latency of writes.
const WRITES: usize = 200;
const PAGE: &str = "limit=1000&details=true";
/// Time after which the peer computes the overview again.
const OVERVIEW_INTERVAL: Duration = Duration::from_secs(6);
const START_TIMEOUT: Duration = Duration::from_secs(1800);

/// Returns the CID of a pin. Equal numbers have equal CIDs.
fn cid(number: u64) -> Cid {
    let mut state = number;
    let mut digest = [0; 32];
    for part in digest.chunks_exact_mut(8) {
        // SplitMix64.
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        part.copy_from_slice(&(mixed ^ (mixed >> 31)).to_le_bytes());
        state ^= number.rotate_left(32);
    }
    let hash = Multihash::wrap(0x12, &digest).expect("the digest fits");
    Cid::new_v1(0x55, hash)
}

/// RPC of an IPFS node that has the first `pins` pins, and each other one after `pin/add`.
async fn serve_ipfs(listener: TcpListener, pins: u64) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        // The peer may close a connection at any time.
        connections.spawn(async move { drop(respond(stream, pins).await) });
    }
}

async fn respond(stream: TcpStream, pins: u64) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut request = String::new();
    stream.read_line(&mut request).await?;
    let mut header = String::new();
    while header != "\r\n" {
        header.clear();
        if stream.read_line(&mut header).await? == 0 {
            return Ok(());
        }
    }
    let path = request.split(' ').nth(1).unwrap_or_default();
    let command = path.trim_start_matches("/api/v0/");
    let (command, query) = command.split_once('?').unwrap_or((command, ""));
    let mut arguments = query
        .split('&')
        .filter_map(|part| part.strip_prefix("arg="));
    let is_direct = query.contains("type=direct");
    let (status, body) = match (command, arguments.next()) {
        ("pin/ls", Some(_)) if is_direct => {
            let error = r#"{"Message":"path is not pinned","Code":0,"Type":"error"}"#;
            ("500 Internal Server Error", error.to_owned())
        }
        ("pin/ls", Some(cid)) => ("200 OK", pin_line(cid)),
        ("pin/ls", None) if !is_direct => return send_pins(stream, pins).await,
        ("pin/add", Some(cid)) => ("200 OK", format!("{{\"Pins\":[\"{cid}\"]}}")),
        ("id", _) => {
            let id = "12D3KooWJUSc6kjcpkjZ9AkCkQZfiCQgSR65uVY6UaHRWBAvqTyA";
            ("200 OK", format!("{{\"ID\":\"{id}\",\"Addresses\":[]}}"))
        }
        ("version", _) => ("200 OK", r#"{"Version":"0.40.0"}"#.to_owned()),
        ("repo/stat", _) => {
            let stat = r#"{"RepoSize":1000000,"StorageMax":10000000000000}"#;
            ("200 OK", stat.to_owned())
        }
        _ => ("200 OK", "{}".to_owned()),
    };
    let length = body.len();
    let head =
        format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n");
    stream.write_all((head + &body).as_bytes()).await?;
    stream.flush().await
}

fn pin_line(cid: &str) -> String {
    format!("{{\"Cid\":\"{cid}\",\"Type\":\"recursive\"}}\n")
}

/// Streams the list of all pins.
async fn send_pins(mut stream: BufReader<TcpStream>, pins: u64) -> std::io::Result<()> {
    let head = "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n";
    stream.write_all(head.as_bytes()).await?;
    for first in (0..pins).step_by(1000) {
        let lines = (first..pins.min(first + 1000)).map(|n| pin_line(&cid(n).to_string()));
        stream
            .write_all(lines.collect::<String>().as_bytes())
            .await?;
    }
    stream.flush().await?;
    stream.shutdown().await
}

/// Imports the pins into a peer that does not run.
fn import(peer: &Peer, pins: u64) -> anyhow::Result<()> {
    let mut command = peer.command(&["state", "import", "-f", "--rmin", "1", "--rmax", "1"]);
    command.stdin(Stdio::piped()).stdout(Stdio::null());
    let mut process = command.stderr(Stdio::null()).spawn()?;
    let mut input = BufWriter::new(process.stdin.take().context("no standard input")?);
    for number in 0..pins {
        let (cid, group) = (cid(number), number % GROUPS);
        writeln!(
            input,
            r#"{{"cid":"{cid}","name":"pin-{number}","metadata":{{"group":"{group}"}}}}"#
        )?;
    }
    input.flush()?;
    drop(input);
    let status = process.wait()?;
    ensure!(status.success(), "state import: {status}");
    Ok(())
}

/// Starts the peer. Returns the time until it serves reads.
async fn start(peer: &mut Peer) -> anyhow::Result<Duration> {
    let begun = Instant::now();
    peer.spawn(&[]);
    peer.wait_ready().await;
    while http::ok(http::request(peer.rest_port(), "GET", "/health/ready").await).is_err() {
        ensure!(begun.elapsed() < START_TIMEOUT, "the peer is not ready");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(begun.elapsed())
}

/// Returns the duration of a request, which must succeed.
async fn time(peer: &Peer, method: &str, path: &str) -> anyhow::Result<Duration> {
    let begun = Instant::now();
    let response = http::request(peer.rest_port(), method, path).await?;
    let took = begun.elapsed();
    ensure!(
        matches!(response.status, 200 | 204),
        "{method} {path}: {response:?}"
    );
    Ok(took)
}

fn median(mut durations: Vec<Duration>) -> Duration {
    durations.sort_unstable();
    durations[durations.len() / 2]
}

async fn median_get(peer: &Peer, path: &str, pause: Duration) -> anyhow::Result<Duration> {
    let mut durations = Vec::new();
    for _ in 0..REQUESTS {
        tokio::time::sleep(pause).await;
        durations.push(time(peer, "GET", path).await?);
    }
    Ok(median(durations))
}

fn milliseconds(duration: Duration) -> String {
    format!("{:.1} ms", duration.as_secs_f64() * 1000.0)
}

fn seconds(duration: Duration) -> String {
    format!("{:.1} s", duration.as_secs_f64())
}

/// Waits until the peer has counted the pins.
async fn wait_for_count(peer: &Peer) -> anyhow::Result<()> {
    let begun = Instant::now();
    loop {
        let overview = http::request(peer.rest_port(), "GET", "/overview").await?;
        let overview: Value = overview.json()?;
        if overview["pins"]["replicated"].as_u64() == overview["pins"]["total"].as_u64()
            && overview["pins"].is_object()
        {
            return Ok(());
        }
        ensure!(begun.elapsed() < START_TIMEOUT, "pins: {overview}");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Returns the figures for one size, each with its name.
async fn measure(pins: u64) -> anyhow::Result<Vec<(String, String)>> {
    let temp_dir = tempfile::tempdir()?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let node = format!("/ip4/127.0.0.1/tcp/{}", listener.local_addr()?.port());
    let mut ipfs = JoinSet::new();
    ipfs.spawn(serve_ipfs(listener, pins));
    let mut vars = loopback_env("peer1");
    vars.push(("CLUSTER_IPFSHTTP_NODEMULTIADDRESS".into(), node.clone()));
    vars.push(("CLUSTER_IPFSPROXY_NODEMULTIADDRESS".into(), node));
    // The server has no blocks, so a verification would report all copies as damaged.
    vars.push(("CLUSTER_IPFSHTTP_CHECKINTERVAL".into(), "0s".into()));
    let mut peer = Peer::init_with("peer1", temp_dir.path(), vars, "http");

    let begun = Instant::now();
    tokio::task::block_in_place(|| import(&peer, pins))?;
    let mut figures = vec![("`state import`".to_owned(), seconds(begun.elapsed()))];
    start(&mut peer).await?;
    wait_for_count(&peer).await?;

    let overview = median_get(&peer, "/overview", OVERVIEW_INTERVAL).await?;
    figures.push(("`GET /overview`".to_owned(), milliseconds(overview)));
    let id = peer.addresses().id.clone();
    let last = pins - 1;
    for (filter, query) in [
        ("no filter", String::new()),
        ("`name`", format!("&name=pin-{last}")),
        ("`name-prefix`", "&name-prefix=pin-9".to_owned()),
        ("`meta-KEY`", "&meta-group=7".to_owned()),
        ("`peer`", format!("&peer={id}")),
        ("`replicas`", "&replicas=replicated".to_owned()),
        ("`replicas`, none found", "&replicas=unavailable".to_owned()),
        ("`failing`, none found", "&failing=true".to_owned()),
    ] {
        let path = format!("/pins?{PAGE}{query}");
        let page = median_get(&peer, &path, Duration::ZERO).await?;
        figures.push((format!("page of 1,000 pins: {filter}"), milliseconds(page)));
    }
    let explain = format!("/pins/{}/explain", cid(last / 2));
    let explain = median_get(&peer, &explain, Duration::ZERO).await?;
    figures.push(("`GET /pins/CID/explain`".to_owned(), milliseconds(explain)));

    let mut writes = Vec::new();
    for _ in 0..WRITES {
        writes.push(time(&peer, "POST", &format!("/pins/{}", random_cid())).await?);
    }
    figures.push((
        "`POST /pins/CID`, one connection".to_owned(),
        milliseconds(median(writes)),
    ));
    let pid = peer.addresses().pid;
    let memory = |kind| format!("{} MB", process_memory(pid, kind) / 1_000_000);
    figures.push(("memory".to_owned(), memory("VmRSS")));
    figures.push(("peak memory".to_owned(), memory("VmHWM")));
    peer.kill();
    let restart = seconds(start(&mut peer).await?);
    figures.push(("start after `SIGKILL`, until ready".to_owned(), restart));
    peer.stop().await;
    let restart = seconds(start(&mut peer).await?);
    figures.push(("start after a clean stop, until ready".to_owned(), restart));
    peer.stop().await;
    Ok(figures)
}

/// Formats a number with commas, such as `1,000,000`.
fn with_commas(number: u64) -> String {
    let digits = number.to_string();
    let groups = digits.as_bytes().rchunks(3).rev();
    let groups: Vec<_> = groups.map(String::from_utf8_lossy).collect();
    groups.join(",")
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let sizes: Result<Vec<u64>, _> = std::env::args().skip(1).map(|text| text.parse()).collect();
    let mut sizes = sizes.context("the arguments are numbers of pins")?;
    if sizes.is_empty() {
        sizes.extend(DEFAULT_SIZES);
    }
    ensure!(!sizes.contains(&0), "use at least one pin");
    let mut rows: Vec<(String, Vec<String>)> = Vec::new();
    for pins in &sizes {
        eprintln!("measuring {} pins", with_commas(*pins));
        for (number, (name, value)) in measure(*pins).await?.into_iter().enumerate() {
            match rows.get_mut(number) {
                Some((_, values)) => values.push(value),
                None => rows.push((name, vec![value])),
            }
        }
    }
    let titles: Vec<String> = sizes
        .iter()
        .map(|pins| format!("{} pins", with_commas(*pins)))
        .collect();
    println!("| | {} |", titles.join(" | "));
    println!("|---|{}", "---|".repeat(sizes.len()));
    for (name, values) in rows {
        println!("| {name} | {} |", values.join(" | "));
    }
    Ok(())
}
