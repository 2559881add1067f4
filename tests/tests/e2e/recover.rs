//! Recovers a cluster that has lost the majority of its peers.

use std::{
    fs,
    io::Write,
    os::unix::fs::{MetadataExt as _, lchown},
    path::Path,
    time::Duration,
};

use ipfs_cluster_tests::{Cluster, Peer, Setup, random_bytes, random_cid, wait_until};

use crate::{add, cat, run_test};

const LIMIT: Duration = Duration::from_secs(60);

/// Runs a command of the service that must succeed. Returns its output.
fn run(peer: &Peer, args: &[&str]) -> String {
    let output = peer.command(args).output().unwrap();
    let err = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{args:?}: {err}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Pins a CID. Returns the epoch of the response.
async fn epoch_of_new_pin(peer: &Peer) -> u64 {
    let response = peer
        .request("POST", &format!("/pins/{}", random_cid()))
        .await;
    let response = response.unwrap();
    assert_eq!(response.status, 200, "{}", response.text());
    response.header("x-cluster-epoch").unwrap().parse().unwrap()
}

/// Waits until a peer of an old epoch reports that it is fenced and rejects writes.
async fn until_fenced(peer: &Peer, epoch: u64) {
    let later = format!("is in epoch {epoch}");
    let what = format!("{} is fenced", peer.name);
    wait_until(&what, LIMIT, || async {
        let id = peer
            .request("GET", "/id")
            .await
            .map_err(|e| e.to_string())?;
        let id: serde_json::Value = id.json().map_err(|e| e.to_string())?;
        let error = id["error"].as_str().unwrap_or_default();
        if error.contains(&later) {
            Ok(())
        } else {
            Err(format!("{error:?}"))
        }
    })
    .await;
    let write = peer
        .request("POST", &format!("/pins/{}", random_cid()))
        .await;
    let write = write.unwrap();
    assert_eq!(write.status, 503, "{}", write.text());
    let text = write.text();
    assert!(
        text.contains("in epoch 1") && text.contains(&later),
        "{text}"
    );
    assert!(text.contains("state cleanup"), "{text}");
    assert!(
        peer.log().contains("cluster continues without this peer"),
        "{}",
        peer.log_tail()
    );
}

#[test]
fn recovery_fences_three_lost_peers() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(5)).await;
        let bytes = random_bytes(200_000);
        let before = add(&cluster.peers[0], "", &bytes).await;
        cluster.wait_for_status(0, &before, "pinned", 5).await;
        let ids: Vec<String> = cluster
            .peers
            .iter()
            .map(|p| p.addresses().id.clone())
            .collect();
        for peer in &mut cluster.peers {
            peer.kill();
        }

        // The first survivor continues as the only peer.
        let text = run(
            &cluster.peers[0],
            &["raft", "recover", "--force", "--peers", &ids[1]],
        );
        for lost in &ids[2..] {
            assert!(text.contains(lost), "{text}");
        }
        assert!(
            text.contains("Lost: changes that only other peers have"),
            "{text}"
        );
        assert!(text.contains("still form the old cluster"), "{text}");
        cluster.restart(0).await;
        let epoch = epoch_of_new_pin(&cluster.peers[0]).await;
        assert!(
            epoch > 1 && text.contains(&format!("New epoch: {epoch}.")),
            "{text}"
        );

        // The second survivor receives the state. Its pinned content counts.
        run(&cluster.peers[1], &["state", "cleanup", "--force"]);
        cluster.restart(1).await;
        cluster.wait_until_connected().await;
        cluster.wait_for_status(1, &before, "pinned", 2).await;
        let after = add(&cluster.peers[1], "", &random_bytes(1000)).await;
        cluster.wait_for_status(0, &after, "pinned", 2).await;
        assert!(cat(&cluster.peers[1], &before).await == bytes);
        let (_, peers, _) = cluster.peers[1].ctl(&["peers", "ls"]);
        assert!(!ids[2..].iter().any(|id| peers.contains(id)), "{peers}");

        // The lost peers return. They have a majority of the old cluster, but meet the new one.
        for old in 2..5 {
            cluster.restart(old).await;
        }
        for old in 2..5 {
            until_fenced(&cluster.peers[old], epoch).await;
        }
        let stale = format!("/pins/{before}?min-index=1&epoch=1");
        let stale = cluster.peers[0].request("GET", &stale).await.unwrap();
        assert_eq!(stale.status, 409, "{}", stale.text());
        assert_eq!(epoch_of_new_pin(&cluster.peers[1]).await, epoch);

        // A second recovery would create a third cluster, so it requires a confirmation.
        cluster.peers[3].kill();
        let again = cluster.peers[3].command(&["raft", "recover"]);
        let again = { again }.output().unwrap();
        let err = String::from_utf8_lossy(&again.stderr).into_owned();
        assert_eq!(again.status.code(), Some(1));
        assert!(err.contains(&format!("epoch {epoch}")), "{err}");

        // A lost peer can join after it has deleted its state.
        cluster.peers[4].kill();
        run(&cluster.peers[4], &["state", "cleanup", "--force"]);
        cluster.restart(4).await;
        cluster.wait_for_status(4, &after, "pinned", 3).await;
    });
}

#[test]
fn recovery_requires_confirmation_and_stopped_peer() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(1)).await;
        let running = cluster.peers[0].command(&["raft", "recover", "--force"]);
        let output = { running }.output().unwrap();
        let err = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(1));
        assert!(err.contains("error obtaining execution lock"), "{err}");
        cluster.peers[0].kill();
        let (input, mut terminal) = std::io::pipe().unwrap();
        terminal.write_all(b"n\n").unwrap();
        let mut recover = cluster.peers[0].command(&["raft", "recover"]);
        let output = recover.stdin(input).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(
            text.contains("[y/n]") && text.contains("nothing changed"),
            "{text}"
        );
        cluster.restart(0).await;
        assert_eq!(epoch_of_new_pin(&cluster.peers[0]).await, 1);
    });
}

#[test]
fn imported_cluster_permits_maintenance_while_a_peer_is_down() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(1)).await;
        cluster.peers[0].stop().await;
        let file = cluster.peers[0].dir.join("pins.json");
        fs::write(&file, "").unwrap();
        let file = file.to_str().unwrap();
        let import = ["state", "import", "--force", "--allow-empty", file];
        run(&cluster.peers[0], &import);
        cluster.restart(0).await;
        for _ in 0..2 {
            cluster.add().await;
        }
        cluster.wait_until_connected().await;
        cluster.wait_for_voters().await;
        cluster.peers[2].kill();
        for command in [
            &["peers", "cordon", "peer3", "--for", "1h"][..],
            &["repair", "pause", "--for", "1h"],
        ] {
            let (code, out, err) = cluster.peers[0].ctl(command);
            assert_eq!(code, 0, "{command:?}: {out}{err}");
        }
    });
}

/// Changes the owner of a directory and of its content.
fn change_owner(path: &Path, user: u32) -> std::io::Result<()> {
    lchown(path, Some(user), Some(user))?;
    if fs::symlink_metadata(path)?.is_dir() {
        for entry in fs::read_dir(path)? {
            change_owner(&entry?.path(), user)?;
        }
    }
    Ok(())
}

/// Returns the files in a directory that belong to root.
fn files_of_root(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let found = entries.flat_map(|path| {
        let file = fs::symlink_metadata(&path).unwrap();
        let mut found = match file.is_dir() {
            true => files_of_root(&path),
            false => vec![],
        };
        found.extend((file.uid() == 0).then(|| path.display().to_string()));
        found
    });
    found.collect()
}

#[test]
#[ignore = "requires root on Linux"]
fn recovery_as_root_keeps_the_owner_of_the_files() {
    const USER: u32 = 65_534;
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(1)).await;
        add(&cluster.peers[0], "", &random_bytes(1000)).await;
        cluster.peers[0].stop().await;
        let peer = &cluster.peers[0];
        change_owner(&peer.dir, USER).unwrap();
        let file = peer.dir.join("pins.json");
        let file = file.to_str().unwrap();
        for command in [
            &["raft", "recover", "--force"][..],
            &["state", "export", "-f", file],
            &["state", "import", "--force", file],
            &["state", "cleanup", "--force"],
        ] {
            run(peer, command);
            assert_eq!(files_of_root(&peer.dir), [""; 0], "{command:?}");
        }
    });
}
