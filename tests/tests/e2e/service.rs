//! Runs commands of `ipfs-cluster-service`, and checks its integration with the operating system.

use std::{fs, os::unix::net::UnixDatagram, process::Command};

use ipfs_cluster_tests::{
    Cluster, Peer, Setup, binary, http, random_cid, server::Server, util::wait_until,
};
use serde_json::{Value, json};

use crate::{run_test, single_peer};

const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

/// Runs a command for the directory of a peer. Returns exit code, stdout and stderr.
fn service(peer: &Peer, args: &[&str]) -> (Option<i32>, String, String) {
    let output = peer.command(args).output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let code = output.status.code();
    (code, text(&output.stdout), text(&output.stderr))
}

fn sorted(lines: &str) -> Vec<&str> {
    let mut lines: Vec<&str> = lines.lines().collect();
    lines.sort_unstable();
    lines
}

#[test]
fn changes_of_a_peer_print_one_object_with_json() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &mut cluster.peers[0];
        peer.stop().await;
        let (pins, no) = (peer.dir.join("pins.json"), peer.dir.join("no"));
        fs::write(&pins, json!({ "cid": random_cid() }).to_string()).unwrap();
        fs::write(&no, "n\n").unwrap();
        let aside = peer.dir.join("state.old.0");
        for (args, key, value) in [
            (&["raft", "recover"][..], "removed", json!([])),
            (&["state", "cleanup"], "moved_to", json!(aside)),
            (
                &["state", "import", pins.to_str().unwrap()],
                "pins",
                json!(1),
            ),
            (&["init"], "path", json!(peer.dir.join("service.json"))),
        ] {
            let run = |flags: &[&str]| {
                let mut command = peer.command(&[args, flags].concat());
                let output = command
                    .stdin(fs::File::open(&no).unwrap())
                    .output()
                    .unwrap();
                let text = String::from_utf8_lossy(&output.stdout);
                assert!(
                    output.status.success() && text.lines().count() == 1,
                    "{output:?}"
                );
                serde_json::from_str::<Value>(&text).unwrap()
            };
            assert_eq!(run(&["--json"])["changed"], false, "{args:?}");
            let result = run(&["--json", "--yes"]);
            assert_eq!((&result["changed"], &result[key]), (&json!(true), &value));
        }
    });
}

#[test]
fn state_import_refuses_incomplete_lists() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &mut cluster.peers[0];
        let list = peer.dir.join("list").display().to_string();
        peer.ctl(&["pin", "add", "--no-status", &random_cid(), &random_cid()]);
        peer.ctl(&["backup", &list]);
        peer.stop().await;
        let mut piped = peer.command(&["state", "import"]);
        let piped = piped
            .stdin(fs::File::open(&list).unwrap())
            .output()
            .unwrap();
        let err = String::from_utf8_lossy(&piped.stderr);
        assert!(
            !piped.status.success() && err.contains("use --yes"),
            "{err}"
        );
        let text = fs::read_to_string(&list).unwrap();
        let import = ["state", "import", "--yes", &list];
        assert_eq!(service(peer, &import).0, Some(0));
        fs::write(&list, text.lines().next().unwrap()).unwrap();
        let link = peer.dir.join("latest");
        std::os::unix::fs::symlink(&list, &link).unwrap();
        let (code, _, err) = service(peer, &["state", "import", "-y", link.to_str().unwrap()]);
        assert!(
            code == Some(1) && err.contains("1 pin, and the backup had 2"),
            "{err}"
        );
        assert_eq!(service(peer, &["state", "export"]).1.lines().count(), 2);
        let first = text.lines().next().unwrap();
        fs::write(&list, format!("{first}\n{first}\n")).unwrap();
        let (code, _, err) = service(peer, &import);
        assert!(code == Some(1) && err.contains("differs from"), "{err}");
        fs::write(format!("{list}.records"), "").unwrap();
        let (code, _, err) = service(peer, &import);
        assert!(code == Some(1) && err.contains("unknown whether"), "{err}");
    });
}

#[test]
fn export_import_round_trip() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        for n in 1..=3 {
            let path = format!(
                "/pins/{}?name=pin{n}&replication-min={n}&replication-max={n}&meta-k=v",
                random_cid()
            );
            let pinned = cluster.peers[0].request("POST", &path).await.unwrap();
            assert_eq!(pinned.status, 200, "{}", pinned.text());
        }
        let (code, exported, err) = service(&cluster.peers[1], &["state", "export"]);
        assert_eq!((code, exported.lines().count(), &*err), (Some(0), 3, ""));
        for (stopped, cause) in [(1..3, "by a quorum"), (0..1, "is stopped")] {
            for peer in &mut cluster.peers[stopped] {
                peer.stop().await;
            }
            let (code, own, err) = service(&cluster.peers[0], &["state", "export"]);
            assert_eq!((code, sorted(&own)), (Some(0), sorted(&exported)), "{err}");
            let warning = format!("{cause}, so the export can lack the latest changes");
            assert!(err.contains(&warning), "{err}");
        }
        let first = &cluster.peers[0];
        let file = first.dir.join("pins.json");
        let path = file.to_str().unwrap();

        fs::write(&file, format!("{exported}{{\"cid\": \"nonsense\"}}")).unwrap();
        let (code, _, err) = service(first, &["state", "import", "-f", path]);
        assert_eq!(code, Some(1), "{err}");
        assert!(
            err.starts_with("error importing state: pin 4 of the state file"),
            "{err}"
        );
        let (_, unchanged, _) = service(first, &["state", "export"]);
        assert_eq!(sorted(&unchanged), sorted(&exported));

        fs::write(&file, &exported).unwrap();
        let (code, _, err) = service(first, &["state", "cleanup", "-f"]);
        assert_eq!(code, Some(0), "{err}");
        let (code, out, err) = service(first, &["state", "import", "-f", path]);
        assert_eq!(code, Some(0), "{err}");
        assert!(
            out.starts_with("3 pins imported, for a cluster of 3 peers."),
            "{out}"
        );
        let (_, again, _) = service(first, &["state", "export"]);
        assert_eq!(sorted(&again), sorted(&exported));
        assert!(first.dir.join("state.old.0").exists());

        // The other peers join with empty states.
        for n in 1..3 {
            let (code, _, err) = service(&cluster.peers[n], &["state", "cleanup", "-f"]);
            assert_eq!(code, Some(0), "{err}");
        }
        for n in 0..3 {
            cluster.restart(n).await;
        }
        cluster.wait_until_connected().await;
        let listed = cluster.peers[2]
            .request("GET", "/allocations")
            .await
            .unwrap();
        assert_eq!(sorted(&listed.text()), sorted(&exported));
    });
}

#[test]
fn import_overrides_factors_and_allocations() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(1)).await;
        let id = cluster.peers[0].addresses().id.clone();
        cluster.peers[0].stop().await;
        let peer = &cluster.peers[0];
        let file = peer.dir.join("pins.json");
        let (one, two) = (random_cid(), random_cid());
        let text = format!(
            "{{\n \"cid\": \"{one}\",\n \"name\": \"x\"\n}}{{\"cid\":{{\"/\":\"{two}\"}}}}"
        );
        fs::write(&file, text).unwrap();
        let path = file.to_str().unwrap();
        let command = [
            "state",
            "import",
            "-f",
            "--rmin",
            "1",
            "-rmax",
            "1",
            "--allocations",
            &id,
            path,
        ];
        let (code, _, err) = service(peer, &command);
        assert_eq!(code, Some(0), "{err}");
        let (_, out, _) = service(peer, &["state", "export"]);
        for line in out.lines() {
            let pin: Value = serde_json::from_str(line).unwrap();
            assert_eq!(pin["replication_factor_min"], 1, "{line}");
            assert_eq!(pin["allocations"], serde_json::json!([id]), "{line}");
        }
        assert_eq!(out.lines().count(), 2);
        // The cluster has only one peer.
        let (code, _, err) = service(
            peer,
            &["state", "import", "-f", "--rmin", "2", "--rmax", "2", path],
        );
        assert_eq!(code, Some(1));
        assert!(
            err.contains("pin 1 of the state file") && err.contains("--replication-min"),
            "{err}"
        );
        let (_, same, _) = service(peer, &["state", "export"]);
        assert_eq!(same, out);
    });
}

#[test]
fn go_directory_is_rejected_with_hint() {
    let temp = tempfile::tempdir().unwrap();
    let peer = single_peer(temp.path());
    fs::create_dir(temp.path().join("raft")).unwrap();
    fs::write(temp.path().join("raft/raft.db"), "bolt").unwrap();
    fs::create_dir(temp.path().join("pebble")).unwrap();
    let (code, _, err) = service(&peer, &["daemon"]);
    assert_eq!(code, Some(1));
    for hint in [
        "state of Go IPFS Cluster (raft)",
        "state export -f",
        "state import",
        "--start-empty",
    ] {
        assert!(err.contains(hint), "{hint}: {err}");
    }
    assert!(!temp.path().join("state").exists());
    assert_eq!(fs::read(temp.path().join("raft/raft.db")).unwrap(), b"bolt");
}

#[test]
fn systemd_receives_ready_and_stopping() {
    run_test(async {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        let setup = Setup::with_peers(1).with_env("NOTIFY_SOCKET", path.to_str().unwrap());
        let mut cluster = Cluster::start(setup).await;
        let receive = || {
            let mut buffer = [0; 256];
            let n = socket.recv(&mut buffer).unwrap();
            String::from_utf8_lossy(&buffer[..n]).into_owned()
        };
        assert_eq!(receive(), "READY=1\n");
        cluster.peers[0].stop().await;
        assert_eq!(receive(), "STOPPING=1\n");
    });
}

#[test]
fn configuration_loads_from_url() {
    run_test(async {
        let temp = tempfile::tempdir().unwrap();
        let model = single_peer(&temp.path().join("model"));
        let text = fs::read_to_string(model.dir.join("service.json")).unwrap();
        let server = Server::start(move |request| match request.path.as_str() {
            "/moved" => {
                b"HTTP/1.1 302 Found\r\nLocation: /service.json\r\nContent-Length: 0\r\n\r\n"
                    .to_vec()
            }
            _ => {
                let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", text.len());
                (head + &text).into_bytes()
            }
        })
        .await;
        let dir = temp.path().join("peer");
        let mut peer = single_peer(&dir);
        let url = format!("http://127.0.0.1:{}/moved", server.port());
        let (code, _, err) = service(&peer, &["init", "-f", &url]);
        assert_eq!(code, Some(0), "{err}");
        let written = fs::read_to_string(dir.join("service.json")).unwrap();
        let written: Value = serde_json::from_str(&written).unwrap();
        assert_eq!(written, serde_json::json!({"source": url}));
        peer.spawn(&[]);
        peer.wait_ready().await;
        let id = peer.request("GET", "/id").await.unwrap();
        assert_eq!(id.status, 200, "{}", id.text());
        peer.stop().await;
    });
}

#[test]
fn metrics_are_served_on_configured_endpoint() {
    run_test(async {
        let setup = Setup::with_peers(1)
            .with_env("CLUSTER_METRICS_ENABLESTATS", "true")
            .with_env("CLUSTER_METRICS_PROMETHEUSENDPOINT", "/ip4/127.0.0.1/tcp/0");
        let cluster = Cluster::start(setup).await;
        let peer = &cluster.peers[0];
        let pinned = peer
            .request("POST", &format!("/pins/{}", random_cid()))
            .await
            .unwrap();
        assert_eq!(pinned.status, 200, "{}", pinned.text());
        let port = peer.metrics_port();
        let wanted = [
            "ipfscluster_pins 2",
            "ipfscluster_write_stage_runs_total{stage=\"apply\"}",
            "ipfscluster_write_seconds_total{stage=\"sync\"}",
            "ipfscluster_http_request_seconds_count{server=\"rest\",method=\"POST\",code=\"200\"} 2",
            "ipfscluster_raft_term",
            "ipfscluster_blocks_added 1",
            "ipfscluster_blocks_added_size ",
            "ipfscluster_informer_disk ",
            "ipfscluster_gossip_messages_total{outcome=\"published\"}",
            "ipfscluster_pins_pin_add ",
        ];
        crate::add(peer, "", b"counted").await;
        // The peer updates the number of pins periodically.
        wait_until("all metrics", TIMEOUT, || async {
            let response = http::request(port, "GET", "/metrics").await;
            let text = response.map_err(|e| e.to_string())?.text();
            match wanted
                .iter()
                .find(|w| !text.lines().any(|l| l.starts_with(**w)))
            {
                None => Ok(()),
                Some(lacking) => Err(format!("{lacking} in {text}")),
            }
        })
        .await;
    });
}

#[test]
fn informational_commands_print_and_invalid_ones_fail() {
    let run = |args: &[&str]| {
        let output = Command::new(binary::service())
            .env_clear()
            .args(args)
            .output()
            .unwrap();
        (
            output.status.code(),
            String::from_utf8_lossy(&output.stdout).into_owned(),
        )
    };
    assert_eq!(run(&["version"]), (Some(0), "1.1.6\n".to_owned()));
    let version = run(&["--version"]).1;
    assert!(
        version.starts_with("ipfs-cluster-service version 1.1.6 (API), release "),
        "{version}"
    );
    assert_eq!(run(&[]).0, Some(1));
    assert_eq!(run(&["frob"]).0, Some(1));
    assert_eq!(
        run(&["-config", "/nowhere", "state", "crdt", "info"]).0,
        Some(1)
    );
    assert!(
        run(&["completion", "fish"])
            .1
            .contains("ipfs-cluster-service")
    );
    assert!(run(&["man"]).1.contains(".TH ipfs-cluster-service 1"));
}

#[test]
#[cfg(target_os = "linux")]
fn lost_output_is_an_error_unless_the_reader_has_left() {
    let run = |program: &std::path::Path, args: &str, stdout: std::process::Stdio| {
        let mut command = Command::new(program);
        let output = command
            .env_clear()
            .args(args.split(' '))
            .stdout(stdout)
            .output()
            .unwrap();
        (
            output.status.code(),
            String::from_utf8(output.stderr).unwrap(),
        )
    };
    for (program, args, of_closed_pipe) in [
        (binary::service(), "version", 0),
        (binary::service(), "--version", 0),
        (binary::service(), "completion bash", 0),
        (binary::service(), "--help", 0),
        (binary::service(), "man", 0),
        (binary::ctl(), "--version", 0),
        (binary::ctl(), "--help", 0),
        (binary::ctl(), "completion bash", 141),
        (binary::ctl(), "man", 141),
    ] {
        let closed = std::io::pipe().unwrap().1;
        assert_eq!(
            run(&program, args, closed.into()),
            (Some(of_closed_pipe), String::new()),
            "{args}"
        );
        let full = fs::File::create("/dev/full").unwrap();
        let (code, error) = run(&program, args, full.into());
        assert!(
            code == Some(1) && error.contains("No space left"),
            "{args}: {code:?} {error}"
        );
    }
}

#[test]
fn mistyped_command_gets_suggestion() {
    let mut command = Command::new(binary::service());
    let output = command.env_clear().arg("deamon").output().unwrap();
    let err = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{err}");
    assert!(
        err.contains("'deamon'") && err.contains("'daemon'"),
        "{err}"
    );
}

#[test]
fn unconfirmed_init_changes_nothing() {
    let temp = tempfile::tempdir().unwrap();
    let peer = single_peer(temp.path());
    let before = fs::read(temp.path().join("service.json")).unwrap();
    let (code, out, err) = service(&peer, &["init"]);
    assert_eq!(code, Some(1), "{out}{err}");
    assert!(
        out.contains("cluster secret") && err.contains("--yes"),
        "{out}{err}"
    );
    assert_eq!(fs::read(temp.path().join("service.json")).unwrap(), before);
}

#[test]
fn bench_removes_its_pins() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let kept = random_cid();
        let pinned = peer
            .request("POST", &format!("/pins/{kept}"))
            .await
            .unwrap();
        assert_eq!(pinned.status, 200, "{}", pinned.text());
        let bench = ["bench", "--connections", "2", "--duration", "300ms"];
        let (code, out, err) = peer.ctl(&bench);
        assert!(code == 0 && !out.contains("| 0 pins"), "{out}{err}");
        let other = peer.addresses().rest[0].clone();
        let compare = ["--against", &other, "--rounds", "2"];
        let (code, out, err) = peer.ctl(&[&bench[..], &compare].concat());
        assert!(code == 0 && out.contains("times as fast"), "{out}{err}");
        let left = peer.request("GET", "/allocations").await.unwrap().text();
        assert!(left.lines().count() == 1 && left.contains(&kept), "{left}");
    });
}

#[test]
fn export_includes_pinning_service_requests() {
    run_test(async {
        let dir = tempfile::tempdir().unwrap();
        let mut peer = single_peer(dir.path());
        peer.spawn(&[]);
        peer.wait_ready().await;
        let cid = random_cid();
        let mut ids = Vec::new();
        for name in ["one", "two"] {
            let body =
                format!("{{\"cid\":\"{cid}\",\"name\":\"{name}\",\"meta\":{{\"k\":\"{name}\"}}}}");
            let port = peer.pinning_port();
            let response = http::send(port, "POST", "/pins", "", body.as_bytes()).await;
            let response: Value = response.unwrap().json().unwrap();
            ids.push(response["requestid"].as_str().unwrap().to_owned());
        }
        let (code, running, err) = service(&peer, &["state", "export"]);
        assert_eq!(code, Some(0), "{err}");
        assert_eq!(peer.stop().await, Some(0));
        let (_, stopped, _) = service(&peer, &["state", "export"]);
        assert_eq!(running, stopped);
        // The REST API omits the requests.
        let pin: Value = serde_json::from_str(&running).unwrap();
        assert_eq!(pin["requests"].as_array().unwrap().len(), 2, "{running}");

        let file = peer.dir.join("pins.json");
        fs::write(&file, &running).unwrap();
        let path = file.to_str().unwrap();
        let (code, _, err) = service(&peer, &["state", "import", "-f", path]);
        assert_eq!(code, Some(0), "{err}");
        peer.spawn(&[]);
        peer.wait_ready().await;
        for (id, name) in ids.iter().zip(["one", "two"]) {
            let path = format!("/pins/{id}");
            let found = wait_until("the request", TIMEOUT, || async {
                let found = http::request(peer.pinning_port(), "GET", &path).await;
                let found = found.map_err(|e| e.to_string())?;
                (found.status == 200)
                    .then(|| found.json::<Value>().unwrap())
                    .ok_or(found.text())
            })
            .await;
            assert_eq!(found["pin"]["name"], name);
            assert_eq!(found["pin"]["meta"]["k"], name);
        }
        let plain = peer.request("GET", "/allocations").await.unwrap().text();
        assert!(!plain.contains("requests"), "{plain}");
        // The removal of the last request removes the pin.
        for id in ids {
            let path = format!("/pins/{id}");
            let gone = http::request(peer.pinning_port(), "DELETE", &path).await;
            let gone = gone.unwrap();
            assert_eq!(gone.status, 202, "{gone:?}");
        }
        let left = peer.request("GET", "/allocations").await.unwrap();
        assert_eq!(left.status, 204, "{left:?}");
    });
}
