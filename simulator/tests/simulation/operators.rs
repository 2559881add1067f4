//! Tests the commands for operators: `run --state` with the export of simulated peers, and
//! `run --report`.

use std::{
    path::Path,
    process::Command,
    sync::{Arc, Mutex},
    time::Duration,
};

use ipfs_cluster_protocol::{
    api::pin::PinOptions,
    export,
    id::{PeerId, PinSeq},
    state::{StateRead, query},
};
use ipfs_cluster_sim::{
    machines::peer::{ClusterSetup, PeerHandles, PeerProgram, RunningPeer},
    scenario::PeerConfig,
    simulation::Simulation,
    workload,
    world::Trace,
};

/// Number of pins in the export.
const PINS: u64 = 12;

/// Pins CIDs with two copies each, and exports the state.
async fn pin_and_export(peer: PeerHandles, exported: Arc<Mutex<String>>) {
    for number in 1..=PINS {
        let options = PinOptions {
            replication_factor_min: 2,
            replication_factor_max: 2,
            name: format!("pin {number}"),
            ..PinOptions::default()
        };
        let cid = workload::cid(number).unwrap();
        // The first pins fail until the metrics of all peers have arrived.
        while peer.cluster.pin(cid, options.clone()).await.is_err() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    let read = |state: &dyn StateRead| query::exported_pins(state, PinSeq(0), 100);
    let page = peer.consensus.state().read(read).await.unwrap();
    let lines = page.items.into_iter();
    let lines = lines.map(|(pin, requests)| export::to_json_line(&pin, requests));
    *exported.lock().unwrap() = lines.collect();
}

/// Returns the export of a simulated cluster of three peers, and the peers.
fn simulated_export() -> (String, Vec<PeerId>) {
    let mut sim = Simulation::new(1, Trace::new(None));
    let cluster = Arc::new(ClusterSetup::generate(1..=3, 3, PeerConfig::default()));
    let start = |host| {
        let running = RunningPeer::default();
        let program = PeerProgram::new(host, cluster.clone(), running.clone());
        let host = sim.add_host(format!("peer{host}"), program);
        sim.start_host(host).unwrap();
        running
    };
    let peers: Vec<RunningPeer> = (1..=3).map(start).collect();
    let is_ready = |peer: &RunningPeer| {
        peer.status(|status| status.leader.is_some() && status.voters.len() == 3) == Some(true)
    };
    let formed = sim.run_until(Duration::from_secs(60), |_| peers.iter().all(is_ready));
    assert!(formed, "{:?}", sim.take_exits());
    let exported = Arc::new(Mutex::new(String::new()));
    let task = pin_and_export(peers[0].handles().unwrap(), exported.clone());
    sim.host(1).unwrap().spawn(sim.now(), task);
    let is_exported = |_: &Simulation| !exported.lock().unwrap().is_empty();
    assert!(sim.run_until(Duration::from_secs(120), is_exported));
    let exported = exported.lock().unwrap().clone();
    (
        exported,
        (1..=3).filter_map(|host| cluster.id(host)).collect(),
    )
}

/// Runs the program in a directory. Returns its output.
pub(crate) fn run(dir: &Path, args: &[&str]) -> String {
    let output = Command::new(std::env::var("CARGO_BIN_EXE_ipfs-cluster-sim").unwrap())
        .current_dir(dir)
        .args(args)
        .output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{args:?}: {text}{errors}");
    text
}

fn json_lines(dir: &Path, command: &str) -> Vec<serde_json::Value> {
    let output = run(dir, &Vec::from_iter(command.split(' ').chain(["--json"])));
    Vec::from_iter(
        output
            .lines()
            .map(|line| serde_json::from_str(line).unwrap()),
    )
}

#[test]
#[cfg_attr(not(simulations), ignore = "requires Linux x86-64 with glibc")]
fn each_command_prints_json() {
    let dir = tempfile::tempdir().unwrap();
    let only = |command| {
        let [line] = json_lines(dir.path(), command).try_into().unwrap();
        line
    };
    let result = only("run lost-quorum");
    assert!(result["violation"].is_null(), "{result}");
    assert_eq!(result["lost"]["result"], "nothing");
    let outages = result["writes"]["outages"].as_array().unwrap();
    assert!(
        outages
            .iter()
            .any(|it| it["length_ms"].as_u64() > Some(1000)),
        "{result}"
    );
    assert_eq!(only("replay no-faults --for 1s")["equal"], true);
    assert_eq!(only("explore no-faults --for 1s --seeds 0..1")["failed"], 0);
    assert!(only("show random --seed 3")["fault"].is_array());
    for (command, name) in [
        ("show", "lost-quorum"),
        ("show --bugs", "read-without-wait"),
    ] {
        assert!(
            json_lines(dir.path(), command)
                .iter()
                .any(|it| it["name"] == name)
        );
    }
}

#[test]
#[cfg_attr(not(simulations), ignore = "requires Linux x86-64 with glibc")]
fn export_of_simulated_peers_shows_losses() {
    let (exported, mut peers) = simulated_export();
    peers.sort();
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("pins.json"), &exported).unwrap();
    let output = run(dir.path(), &["run", "--state", "pins.json"]);
    assert!(output.contains("12 pins with 13 MB on 3 peers"), "{output}");
    for peer in &peers {
        let held = exported.matches(peer.as_str()).count();
        let name = format!("{peer} ");
        let row = output.lines().find(|line| line.starts_with(&name)).unwrap();
        let cells: Vec<&str> = row.split_whitespace().collect();
        let held = held.to_string();
        assert_eq!(cells[1..5], ["12", &held, "0", &held], "{output}");
    }
    let losses = json_lines(dir.path(), "run --state pins.json");
    assert_eq!(losses.len(), peers.len());
    for loss in &losses {
        let held = exported.matches(loss["name"].as_str().unwrap()).count();
        assert_eq!(
            (&loss["below_minimum"], &loss["lost"]),
            (&held.into(), &0.into())
        );
    }
    let replayed = run(dir.path(), &["replay", "--state", "pins.json"]);
    assert_eq!(replayed, format!("{output}both runs are equal\n"));

    // Command line of version 0.1.0.
    let cid = workload::cid(1).unwrap();
    std::fs::write(dir.path().join("sizes"), format!("{cid} 5000000000\n")).unwrap();
    let former = "run --scenario partition-leader --state pins.json --sizes sizes --pin-mib 64 \
                  --pins-per-second 50";
    let former: Vec<&str> = former.split_whitespace().collect();
    let output = run(dir.path(), &former);
    assert!(output.contains("size of 11 pins unknown"), "{output}");
    let partition = format!("partition: {} disconnected", peers[0]);
    assert!(output.contains(&partition), "{output}");
    assert!(output.lines().any(|line| line.starts_with("scenario ")));
}

#[test]
#[cfg_attr(not(simulations), ignore = "requires Linux x86-64 with glibc")]
fn report_contains_all_peers_and_keeps_the_trace() {
    let dir = tempfile::tempdir().unwrap();
    let scenario = ["run", "no-faults", "--for", "1s", "--peers", "3"];
    let plain = run(dir.path(), &scenario);
    let reported = run(
        dir.path(),
        &[&scenario[..], &["--report", "run.html"]].concat(),
    );
    assert_eq!(reported, plain);
    let page = std::fs::read_to_string(dir.path().join("run.html")).unwrap();
    for text in [
        "peer 1:",
        "peer 2:",
        "peer 3:",
        "leader in term",
        "All properties hold",
    ] {
        assert!(page.contains(text), "{text}");
    }
}

#[test]
#[cfg_attr(not(simulations), ignore = "requires Linux x86-64 with glibc")]
fn run_ends_with_outages_and_losses() {
    let dir = tempfile::tempdir().unwrap();
    for lost in [&[1, 2][..], &[1, 2, 3]] {
        let crash =
            |peer| format!("{{ at = '5s', do = 'crash', peer = '{peer}', kind = 'kill' }},");
        let crashes = String::from_iter(lost.iter().map(crash));
        let scenario = format!(
            "about = 'a'\npeers = 3\nfor = '25s'\nconverge_within = '60s'\nfault = [{crashes} {{ at = '15s', do = 'restart' }}]"
        );
        std::fs::write(dir.path().join("a.toml"), scenario).unwrap();
        let output = run(dir.path(), &["run", "a.toml"]);
        let (_, writes) = output.split_once("writes: unavailable ").unwrap();
        let seconds = writes
            .split("for ")
            .nth(1)
            .unwrap()
            .split(['.', 's'])
            .next()
            .unwrap();
        assert!(
            (9..15).contains(&seconds.parse::<u8>().unwrap()),
            "{output}"
        );
        assert!(output.contains("lost:   nothing that"), "{output}");
        assert!(
            lost.len() == 2 || output.contains("reads:  unavailable"),
            "{output}"
        );
    }
}
