//! Executes the procedures of the manual as printed, and a session with a dead peer, a
//! full disk and a cordoned peer.

use std::{fmt::Write as _, fs, mem, path::Path, process::Command, time::Duration};

use ipfs_cluster_tests::{
    Cluster, Peer, Setup, http, random_bytes, random_cid,
    util::{repository, wait_until},
};
use serde_json::Value;

use crate::{add, documentation, get, id, run_test};

const LIMIT: Duration = Duration::from_secs(60);
/// File of the authority that signed the certificate of a peer.
const AUTHORITY: &str = "authority.crt";

/// Returns the code blocks of a section in the manual, without the printed output.
fn code_blocks(page: &str, heading: &str) -> Vec<String> {
    let blocks = documentation::code_blocks(&format!("docs/{page}.md"), Some(heading));
    let commands = blocks.iter().map(|block| match block.0.as_str() {
        "console" => documentation::steps_of(block)
            .iter()
            .map(|step| step.command.clone() + "\n")
            .collect(),
        _ => block.1.clone(),
    });
    commands.collect()
}

/// Executes commands as the operator of a peer. Returns stdout, or the output of a failed command.
///
/// The test controls the process of the peer instead of systemd. `127.0.0.1:9094` and
/// `peer1.example.org` stand for the REST API of the peer.
async fn try_execute(
    cluster: &mut Cluster,
    number: usize,
    commands: &str,
) -> Result<String, String> {
    let (mut output, mut pending) = (String::new(), String::new());
    for line in commands.lines() {
        let is_start = line.starts_with("ipfs-cluster-service daemon ");
        let control = line.strip_prefix("systemctl ");
        if !is_start && control.is_none() {
            writeln!(pending, "{line}").unwrap();
            continue;
        }
        output += &run_shell(cluster, number, &mem::take(&mut pending)).await?;
        if control != Some("start ipfs-cluster") && !is_start {
            cluster.peers[number].stop().await;
        }
        if control != Some("stop ipfs-cluster") {
            cluster.restart(number).await;
        }
    }
    output += &run_shell(cluster, number, &pending).await?;
    Ok(output)
}

async fn execute(cluster: &mut Cluster, number: usize, commands: &str) -> String {
    let output = try_execute(cluster, number, commands).await;
    output.unwrap_or_else(|e| panic!("{commands}{e}"))
}

/// Runs commands that do not control processes. `ipfs-cluster-ctl` uses this peer, or another one
/// while this peer is stopped.
async fn run_shell(cluster: &mut Cluster, number: usize, commands: &str) -> Result<String, String> {
    if commands.is_empty() {
        return Ok(String::new());
    }
    let running = cluster.running();
    let api = running.iter().find(|n| **n == number).or(running.first());
    let api = api.map_or(0, |n| cluster.peers[*n].rest_port());
    let address = format!("127.0.0.1:{api}");
    let commands = commands
        .replace("127.0.0.1:9094", &address)
        .replace("peer1.example.org:9094", &address)
        .replace("peer1.example.org", &address);
    let peer = &cluster.peers[number];
    let authority = peer.dir.join(AUTHORITY);
    // After a restart, the commands recommend to retry.
    wait_until("a peer that is ready", LIMIT, || async {
        let mut shell = peer.shell(&commands);
        shell.env("IPFS_CLUSTER_HOST", format!("http://{address}"));
        if authority.exists() {
            shell.env("SSL_CERT_FILE", &authority);
            shell.env("IPFS_CLUSTER_HOST", format!("https://{address}"));
        }
        // The relays of the test run on the same threads.
        let output = tokio::task::spawn_blocking(move || shell.output());
        let output = output.await.unwrap().unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() {
            return Ok(Ok(stdout));
        }
        let stderr = String::from_utf8_lossy(&output.stderr);
        let error = format!("{}: {stdout}{stderr}", output.status);
        match error.contains(" is not ready: ") {
            true => Err(error),
            false => Ok(Err(error)),
        }
    })
    .await
}

async fn allocations(cluster: &Cluster, number: usize, cid: &str) -> Vec<String> {
    let pin = get(&cluster.peers[number], &format!("/allocations/{cid}")).await;
    let list = pin["allocations"].as_array().unwrap();
    let mut ids: Vec<String> = list.iter().map(|id| id.as_str().unwrap().into()).collect();
    ids.sort();
    ids
}

#[test]
fn documented_maintenance_keeps_all_replicas() {
    run_test(async {
        let setup = Setup::with_peers(3).with_env("CLUSTER_REPAIR_GRACE", "1s");
        let mut cluster = Cluster::start(setup).await;
        let (peer2, peer3) = (id(&cluster, 1), id(&cluster, 2));
        let query = format!("name=kept&replication=2&user-allocations={peer2},{peer3}");
        let cid = add(&cluster.peers[0], &query, &random_bytes(100_000)).await;
        cluster.wait_for_status(0, &cid, "pinned", 2).await;
        let before = allocations(&cluster, 0, &cid).await;

        let restart = code_blocks("operate/upgrade", "Restart a peer");
        execute(&mut cluster, 1, &restart[0]).await;
        assert_eq!(allocations(&cluster, 0, &cid).await, before);

        let repair = code_blocks("reference/peers", "Control the repair");
        let status = execute(&mut cluster, 0, &repair[0]).await;
        assert!(status.contains("paused"), "{status}");

        let free = code_blocks("emergencies/disk-full", "Move pins to other peers");
        execute(&mut cluster, 0, &free[0]).await;
        let after = allocations(&cluster, 0, &cid).await;
        assert!(after.len() == 2 && !after.contains(&peer3), "{after:?}");

        let backup = code_blocks("reference/backups", "Backups without content");
        execute(&mut cluster, 0, &backup[0]).await;
        let remove = format!("ipfs-cluster-ctl pin rm {cid}");
        execute(&mut cluster, 0, &remove).await;
        execute(&mut cluster, 0, &backup[1]).await;
        let info = cluster.wait_for_status(0, &cid, "pinned", 2).await;
        assert_eq!(info["name"], "kept");

        cluster.add().await;
        cluster.wait_until_connected().await;
        let replace = code_blocks("operate/peers", "Remove a peer");
        execute(&mut cluster, 0, &replace[0]).await;
        execute(&mut cluster, 0, &replace[1]).await;
        assert_eq!(cluster.peers[1].wait_for_exit().await, Some(0));
        cluster.wait_for_status(0, &cid, "pinned", 2).await;
        let after = allocations(&cluster, 0, &cid).await;
        assert!(!after.contains(&peer2), "{after:?}");
    });
}

#[test]
fn backup_founds_a_new_cluster() {
    run_test(async {
        let backup = code_blocks("reference/backups", "Backups without content");
        let saved = tempfile::tempdir().unwrap();
        let copy = |from: &Path, to: &Path| {
            let copied = Command::new("cp").arg("-a").args([from, to]).status();
            assert!(copied.unwrap().success());
        };
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let bytes = random_bytes(100_000);
        let on = [0, 1].map(|number| id(&cluster, number)).join(",");
        let query = format!("name=kept&replication=2&user-allocations={on}");
        let cid = add(&cluster.peers[0], &query, &bytes).await;
        cluster.wait_for_status(0, &cid, "pinned", 2).await;
        execute(&mut cluster, 0, &backup[0]).await;
        cluster.peers[0].stop().await;
        let lost = &cluster.peers[0].dir;
        for name in ["pins.ndjson", "ipfs"] {
            copy(&lost.join(name), &saved.path().join(name));
        }
        drop(cluster);

        let mut cluster = Cluster::start(Setup::with_peers(0)).await;
        for number in 0..2 {
            cluster.init().await;
            let dir = &cluster.peers[number].dir;
            if number == 0 {
                copy(&saved.path().join("pins.ndjson"), dir);
                copy(&saved.path().join("ipfs"), dir);
            }
            cluster.restart(number).await;
        }
        cluster.wait_until_connected().await;
        let rebuild = code_blocks("reference/backups", "Rebuild a cluster from a list of pins");
        execute(&mut cluster, 0, &rebuild[0]).await;
        let info = cluster.wait_for_status(1, &cid, "pinned", 2).await;
        assert_eq!(info["name"], "kept");
        assert!(crate::cat(&cluster.peers[1], &cid).await == bytes);
        let overview = get(&cluster.peers[0], "/overview").await;
        assert_eq!(overview["peers"].as_array().unwrap().len(), 2, "{overview}");
    });
}

#[test]
fn documented_recovery_restores_the_quorum() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let cid = add(&cluster.peers[0], "", &random_bytes(1000)).await;
        cluster.wait_for_status(0, &cid, "pinned", 3).await;
        let other = id(&cluster, 1);
        cluster.peers[2].kill();
        let steps = code_blocks("emergencies/no-quorum", "Continue with several peers");
        for number in 0..2 {
            execute(&mut cluster, number, &steps[0]).await;
        }
        let recover = steps[1].replace("OTHER_REMAINING_PEER_ID", &other);
        execute(&mut cluster, 0, &recover).await;
        execute(&mut cluster, 1, &steps[2]).await;
        cluster.wait_until_connected().await;
        cluster.wait_for_status(1, &cid, "pinned", 2).await;
        let write = add(&cluster.peers[1], "", &random_bytes(1000)).await;
        cluster.wait_for_status(0, &write, "pinned", 2).await;
    });
}

#[test]
fn documented_recovery_continues_with_the_last_peer() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let bytes = random_bytes(1000);
        let cid = add(&cluster.peers[0], "", &bytes).await;
        cluster.wait_for_status(0, &cid, "pinned", 3).await;
        cluster.peers[..2].iter_mut().for_each(Peer::kill);
        let steps = code_blocks("emergencies/no-quorum", "Continue with the last peer");
        execute(&mut cluster, 2, &steps[0]).await;
        cluster.wait_for_status(2, &cid, "pinned", 1).await;
        let (_, overview, _) = cluster.peers[2].ctl(&["overview"]);
        assert!(overview.contains("no pin has a second copy"), "{overview}");
        let new = cluster.add().await;
        cluster.wait_for_status(new, &cid, "pinned", 2).await;
        assert!(crate::cat(&cluster.peers[new], &cid).await == bytes);
    });
}

/// Copies the values of `changes` to the same places in `config`.
fn merge(config: &mut Value, changes: &Value) {
    match (config, changes) {
        (Value::Object(config), Value::Object(changes)) => {
            for (name, value) in changes {
                merge(config.entry(name).or_insert(Value::Null), value);
            }
        }
        (config, changes) => *config = changes.clone(),
    }
}

#[test]
fn documented_api_requires_tls_and_password() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(1)).await;
        let expose = code_blocks("deploy/access", "Expose the API");
        let peer = &cluster.peers[0];
        let changes: Value = serde_json::from_str(&expose[0]).unwrap();
        peer.edit_config(|config| merge(config, &changes));
        let fixtures = repository().join("tests/fixtures/tls");
        for (fixture, file) in [
            ("node.crt", "server.crt"),
            ("node.key", "server.key"),
            ("authority.crt", AUTHORITY),
        ] {
            fs::copy(fixtures.join(fixture), peer.dir.join(file)).unwrap();
        }
        let output = execute(&mut cluster, 0, &expose[1]).await;
        assert!(!output.contains("exposure  the REST API"), "{output}");
        let without_password = "ipfs-cluster-ctl --host https://peer1.example.org id";
        let refused = try_execute(&mut cluster, 0, without_password).await;
        assert!(refused.is_err_and(|e| e.contains("401") || e.contains("nauthorized")));

        // The other procedures work with the saved connection.
        let home = cluster.peers[0].dir.display().to_string();
        cluster.peers[0].set_env("HOME", &home);
        let restart = code_blocks("operate/upgrade", "Restart a peer");
        // The test changes the port with each start, so the connection is saved before each command.
        for command in restart[0].replace("peer2", "peer1").lines() {
            let saved = format!("{}unset CLUSTER_CREDENTIALS IPFS_CLUSTER_HOST\n", expose[2]);
            let saved = if command.starts_with("systemctl") {
                ""
            } else {
                &saved
            };
            execute(&mut cluster, 0, &format!("{saved}{command}")).await;
        }
    });
}

#[test]
fn documented_token_is_limited_and_revocable() {
    run_test(async {
        let setup = Setup::with_peers(1)
            .with_env("CLUSTER_RESTAPI_BASICAUTHCREDENTIALS", "admin:PASSWORD")
            .with_closed_api();
        let mut cluster = Cluster::start(setup).await;
        let steps = code_blocks("deploy/access", "Give clients a token");
        let as_operator = |step: &str| format!("export CLUSTER_CREDENTIALS=admin:PASSWORD\n{step}");
        wait_until("a peer that accepts writes", LIMIT, || async {
            let ready = "/health/ready?for=write";
            http::ok(cluster.peers[0].request("GET", ready).await)
        })
        .await;
        let token = execute(&mut cluster, 0, &as_operator(&steps[0])).await;
        let token = token.trim();
        assert!(token.starts_with("ict_"), "{token}");
        let client = steps[1].replace("TOKEN=TOKEN", &format!("TOKEN={token}"));
        execute(&mut cluster, 0, &client).await;
        let admin = client.replace("pin ls", "token ls");
        let refused = try_execute(&mut cluster, 0, &admin).await;
        assert!(refused.is_err(), "{refused:?}");
        let listed = execute(&mut cluster, 0, &as_operator(&steps[2])).await;
        assert!(listed.contains("ci") && listed.contains("pin"), "{listed}");
        let revoked = try_execute(&mut cluster, 0, &client).await;
        assert!(revoked.is_err(), "{revoked:?}");
    });
}

#[test]
fn documented_secret_rotation_reconnects_all_peers() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(2)).await;
        let steps = code_blocks("reference/security", "Rotate the cluster secret");
        let secret = execute(&mut cluster, 0, &steps[0]).await;
        assert_eq!(secret.trim().len(), 64, "{secret}");
        for number in 0..2 {
            // The file applies only without the variable.
            cluster.peers[number].remove_env("CLUSTER_SECRET");
            let write = steps[1].replace("NEW_SECRET", secret.trim());
            execute(&mut cluster, number, &write).await;
        }
        // A peer is not ready before a majority has its secret, so all restart together.
        assert_eq!(steps[2], "systemctl restart ipfs-cluster\n");
        for peer in &mut cluster.peers {
            peer.stop().await;
        }
        cluster.restart_all().await;
        cluster.wait_until_connected().await;
        let old = ipfs_cluster_tests::cluster::SECRET;
        let check = format!("CLUSTER_SECRET={old} ipfs-cluster-service doctor");
        let failed = try_execute(&mut cluster, 0, &check).await.unwrap_err();
        assert!(failed.contains("has another secret"), "{failed}");
    });
}

/// Returns whether a line matches a template. `*` stands for any text, and numbers of spaces do not
/// count.
pub(crate) fn line_matches(line: &str, template: &str) -> bool {
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let (line, template) = (words(line), words(template));
    let mut parts = template.split('*');
    let Some(mut rest) = parts.next().and_then(|first| line.strip_prefix(first)) else {
        return false;
    };
    let Some(last) = template.rsplit_once('*').map(|(_, last)| last) else {
        return rest.is_empty();
    };
    for part in parts {
        let Some(at) = rest.find(part) else {
            return false;
        };
        rest = &rest[at + part.len()..];
    }
    line.ends_with(last)
}

/// Returns an error unless consecutive lines of the output match the lines of the template.
fn check_output(output: &str, template: &str) -> Result<(), String> {
    let lines: Vec<&str> = output.lines().collect();
    let wanted: Vec<&str> = template.trim().lines().collect();
    let matches = |found: &[&str]| found.iter().zip(&wanted).all(|(l, t)| line_matches(l, t));
    if lines.windows(wanted.len()).any(matches) {
        return Ok(());
    }
    Err(format!("missing:\n{template}\nin:\n{output}"))
}

/// Runs a command until its output matches all templates.
async fn until_output(cluster: &Cluster, args: &[&str], templates: &[&str]) -> String {
    let what = format!("output of {args:?}");
    wait_until(&what, LIMIT, || {
        let (code, out, err) = cluster.peers[0].ctl(args);
        let mut checks = templates
            .iter()
            .map(|template| check_output(&out, template));
        let checked = match checks.find(Result::is_err) {
            _ if code != 0 => Err(format!("{code}: {out}{err}")),
            Some(missing) => missing.map(|()| String::new()),
            None => Ok(out),
        };
        std::future::ready(checked)
    })
    .await
}

/// Creates a pin on exactly these peers. The cluster passes over a peer whose metrics are late.
async fn pin_on(cluster: &Cluster, numbers: [usize; 2], has_content: bool) -> String {
    let (peer, mut wanted) = (&cluster.peers[0], numbers.map(|number| id(cluster, number)));
    wanted.sort();
    let query = format!("replication=2&user-allocations={}", wanted.join(","));
    let cid = wait_until("a pin on the wanted peers", LIMIT, || async {
        let response = if has_content {
            http::upload(
                peer.rest_port(),
                &format!("/add?{query}"),
                &random_bytes(1000),
            )
            .await
        } else {
            let path = format!("/pins/{}?name=lost&{query}", random_cid());
            peer.request("POST", &path).await
        };
        let last = http::ok(response)?.items().unwrap().pop().unwrap();
        let cid = last["cid"].as_str().unwrap().to_owned();
        let found = allocations(cluster, 0, &cid).await;
        if found == wanted {
            return Ok(cid);
        }
        http::ok(peer.request("DELETE", &format!("/pins/{cid}")).await)?;
        Err(format!("{found:?}"))
    })
    .await;
    if has_content {
        cluster.wait_for_status(0, &cid, "pinned", 2).await;
    }
    cid
}

/// Starts five peers: `peer2` is dead, the disk of `peer3` is full, and `peer5` is cordoned.
/// Returns the CIDs of a pin with a dead replica and of a pin without content.
async fn start_troubled_cluster() -> (Cluster, String, String) {
    let setup = Setup::with_peers(5)
        .with_env("CLUSTER_EMBEDDED_PINTIMEOUT", "1s")
        .edit_config(|number, config| {
            if number == 2 {
                // Less than 1 GiB.
                config["ipfs_connector"]["embedded"]["storage_max_bytes"] = 500_000_000.into();
            }
        });
    let mut cluster = Cluster::start(setup).await;
    let weak = pin_on(&cluster, [0, 1], true).await;
    let lost = pin_on(&cluster, [0, 3], false).await;
    pin_on(&cluster, [0, 3], true).await;
    cluster.peers[1].kill();
    (cluster, weak, lost)
}

#[test]
fn session_shows_state_and_next_steps() {
    run_test(async {
        let (cluster, weak, lost) = start_troubled_cluster().await;
        check_cordon_and_overview(&cluster).await;
        check_pin_lists(&cluster, &weak, &lost).await;
        check_repair_and_events(&cluster).await;
        check_bulk_and_backup(&cluster).await;
    });
}

async fn check_cordon_and_overview(cluster: &Cluster) {
    until_output(
        cluster,
        &["peers", "cordon", "peer5", "--for", "30m"],
        &[
            "peer5 receives no new pins, and its pins are not repaired, until * UTC (30m).\n\
             If you stop it now, the cluster keeps its quorum (3 of 5 voters).",
        ],
    )
    .await;
    until_output(
        cluster,
        &["overview"],
        &[
            "Status: WARNING Leader: peer* Quorum: 4 of 5 voters up, *",
            "PEER STATE ROLE VERSION FREE PINS QUEUED FAILING VERIFIED\n\
             peer1 up * 3 * \n\
             peer2 down * voter * - 1 - - *\n\
             peer3 up * 0 0 0 * ago\n\
             peer4 up * 2 *\n\
             peer5 up,cordoned * 0 0 0 * ago",
            "PINS REPLICATED PENDING UNDER-REPLICATED UNAVAILABLE\n\
             3 1 1 1 0",
            "WARNING peer2 has been down for *; repair of its * starts in *\n\
             next: start peer2, or postpone the repair: \
             ipfs-cluster-ctl peers cordon peer2 --for 1h",
            "WARNING peer3 has * of * free below its limit\n\
             next: raise ipfs_connector.embedded.storage_max_bytes on peer3, \
             or move its pins away: ipfs-cluster-ctl peers drain peer3",
            "WARNING 1 pin has no copy, and no peer can fetch the content; last error: *\n\
             next: start an IPFS node that has the content, or list the pins: \
             ipfs-cluster-ctl status --failing",
        ],
    )
    .await;
    let (code, out, err) = cluster.peers[0].ctl(&["overview", "--check"]);
    assert_eq!(code, 4, "{out}{err}");
}

async fn check_pin_lists(cluster: &Cluster, weak: &str, lost: &str) {
    let replicas = ["pin", "ls", "-q", "--replicas", "under_replicated"];
    until_output(cluster, &replicas, &[weak]).await;
    let failing = until_output(cluster, &["status", "--failing"], &[&format!("{lost}*")]).await;
    assert!(!failing.contains(weak), "{failing}");
    until_output(
        cluster,
        &["pin", "explain", lost],
        &[
            &format!(
                "{lost} (lost): pending, 0 of 2 replicas, pinned * ago\n\
                 cause: peer1 and peer4 received no block: no IPFS node in reach provides this \
                 content\n\
                 next: connect an IPFS node that has the content, or add it again: \
                 ipfs-cluster-ctl add FILE"
            ),
            "PEER STATE ATTEMPTS BLOCKS LAST ERROR NEXT ATTEMPT",
            "peer1 * 0 *",
            "peer3 not allocated - - - -",
        ],
    )
    .await;
}

async fn check_repair_and_events(cluster: &Cluster) {
    until_output(
        cluster,
        &["repair", "status"],
        &[
            "Repair runs on peer*, as fast as the peers finish.",
            "CAUSE PINS LEFT MOVED NO TARGET STATE\n\
             peer2 down 1 0 0 starts in *",
        ],
    )
    .await;
    until_output(
        cluster,
        &["events"],
        &[
            "TIME (UTC) INDEX EVENT PEER DETAIL",
            "* peer.down peer2 -",
            "* peer.cordoned peer5 *",
        ],
    )
    .await;
    until_output(
        cluster,
        &["peers", "drain", "peer4", "--dry-run"],
        &["peer4 has 2 pins*; the other peers have * free.*"],
    )
    .await;
}

/// Adds pins from a file with an invalid line, then backs up the pins and compares them.
async fn check_bulk_and_backup(cluster: &Cluster) {
    let dir = &cluster.peers[0].dir;
    let (file, backup) = (dir.join("cids.txt"), dir.join("pins.ndjson"));
    let (file, backup) = (file.to_str().unwrap(), backup.to_str().unwrap());
    let (one, two, long) = (random_cid(), random_cid(), "x".repeat(256));
    let text = format!("# comment\n{one}\n{two} two words\n\n{two} {long}\n");
    fs::write(file, text).unwrap();
    let add = ["pin", "add", "--from", file, "--rmin", "2", "--rmax", "2"];
    // Only three peers can take these pins, so two late pings suffice for a refusal.
    let (code, err) = wait_until("the valid lines", LIMIT, || {
        let (code, out, err) = cluster.peers[0].ctl(&[&add[..], &["--if-absent"]].concat());
        let checked = check_output(&out, "3 lines: * accepted, * unchanged, 1 failed (*)");
        std::future::ready(
            checked
                .map_err(|missing| missing + &err)
                .map(|()| (code, err)),
        )
    })
    .await;
    assert_eq!(code, 2, "{err}");
    let invalid = format!("line 5: {two}: the name is longer than 255 characters");
    check_output(&err, &invalid).unwrap();
    until_output(
        cluster,
        &["backup", backup],
        &[&format!("5 pins as of index * written to {backup} (*).")],
    )
    .await;
    let unchanged = "5 pins in the file: *5 are unchanged.";
    until_output(cluster, &["restore", backup, "--dry-run"], &[unchanged]).await;
}

#[test]
fn templates_match_whole_lines() {
    assert!(line_matches(
        "peer2  down 4m12s   voter",
        "peer2 down * voter"
    ));
    assert!(line_matches("PINS", "PINS"));
    assert!(line_matches("a b", "a*"));
    assert!(!line_matches("PINS  LEFT", "PINS"));
    assert!(!line_matches("peer2 up voter x", "peer2 * voter"));
    assert!(check_output("x\na 1\nb 2\ny", "a *\nb *").is_ok());
    assert!(check_output("a 1\nx\nb 2", "a *\nb *").is_err());
}
