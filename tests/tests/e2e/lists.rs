//! Selects pins with `ipfs-cluster-ctl`, page by page, and finds pins that fail or lost their peer.

use std::time::Duration;

use ipfs_cluster_tests::{Cluster, Peer, Setup, random_bytes, random_cid, wait_until};

use crate::{add, run_test};

/// Time limit for the detection of failures.
const DETECTION: Duration = Duration::from_secs(90);

/// Runs a command that succeeds. Returns the lines on stdout, and stderr.
fn lines(peer: &Peer, args: &[&str]) -> (Vec<String>, String) {
    let (code, out, err) = peer.ctl(args);
    assert_eq!(code, 0, "{args:?}: {out}{err}");
    (out.lines().map(str::to_owned).collect(), err)
}

/// Waits until a list contains exactly these CIDs.
async fn wait_for_list(peer: &Peer, args: &[&str], expected: &[&str]) {
    wait_until("the list is complete", DETECTION, || async {
        let (found, _) = lines(peer, args);
        match found == expected {
            true => Ok(()),
            false => Err(format!("{found:?}")),
        }
    })
    .await;
}

#[test]
fn ctl_selects_pins_page_by_page() {
    run_test(async {
        let setup = Setup::with_peers(3).with_env("CLUSTER_EMBEDDED_PINTIMEOUT", "1s");
        let mut cluster = Cluster::start(setup).await;
        let mut cids = Vec::new();
        for name in ["backup-2", "other", "backup-1"] {
            let query = format!("name={name}&replication=1");
            cids.push(add(&cluster.peers[0], &query, &random_bytes(1000)).await);
        }
        let peer = &cluster.peers[1];
        let list = ["pin", "ls", "-q"];
        let (by_name, _) = lines(peer, &[&list[..], &["--name", "backup-*"]].concat());
        assert_eq!(by_name, [cids[2].as_str(), cids[0].as_str()]);
        let (first, err) = lines(peer, &[&list[..], &["--limit", "2"]].concat());
        assert_eq!(first, [cids[2].as_str(), cids[1].as_str()]);
        let cursor = err.trim().rsplit(' ').next().unwrap().to_owned();
        assert!(
            err.starts_with("there are more pins: continue with --cursor "),
            "{err}"
        );
        // Any peer continues the list.
        let rest = [&list[..], &["--limit", "2", "--cursor", &cursor]].concat();
        let (rest, err) = lines(&cluster.peers[2], &rest);
        assert_eq!((rest, err.as_str()), (vec![cids[0].clone()], ""));
        let (code, _, err) = peer.ctl(&["status", "--limit", "1", &cids[0]]);
        assert_eq!(code, 1, "{err}");

        let missing = random_cid();
        lines(peer, &["pin", "add", "--no-status", &missing]);
        wait_for_list(peer, &["pin", "ls", "-q", "--failing"], &[&missing]).await;
        let (status, _) = lines(peer, &["status", "--failing"]);
        assert!(status.concat().contains("no progress"), "{status:?}");

        // The only replica of this pin is on the stopped peer.
        let info = cluster.wait_for_status(0, &cids[0], "pinned", 1).await;
        let holder = info["allocations"][0].as_str().unwrap().to_owned();
        let holds = |peer: &Peer| peer.addresses().id == holder;
        let stopped = cluster.peers.iter().position(holds).unwrap();
        let name = cluster.peers[stopped].name.clone();
        let (held, _) = lines(peer, &[&list[..], &["--peer", &name]].concat());
        assert!(held.contains(&cids[0]), "{held:?}");
        cluster.peers[stopped].kill();
        let peer = &cluster.peers[(stopped + 1) % 3];
        let unavailable = ["--replicas", "unavailable", "--name", "backup-2"];
        let unavailable = [&list[..], &unavailable].concat();
        wait_for_list(peer, &unavailable, &[&cids[0]]).await;
    });
}

#[test]
fn pages_follow_order_and_start_of_cid() {
    run_test(async {
        let cluster = Cluster::start(crate::sites::with_gateways(1)).await;
        let (peer, mut cids) = (&cluster.peers[0], Vec::new());
        for name in ["b", "c", "a"] {
            cids.push(random_cid());
            crate::sites::ctl(
                peer,
                &[
                    "pin",
                    "add",
                    "--no-status",
                    "--name",
                    name,
                    &cids[cids.len() - 1],
                ],
            );
        }
        let by_cid = format!("cid-prefix={}", &cids[1][..20]);
        for (query, expected) in [
            ("order=newest", "acb"),
            ("order=oldest", "bca"),
            ("order=name", "abc"),
            (&by_cid, "c"),
            ("cid-prefix=ü", ""),
        ] {
            let (mut names, mut cursor) = (String::new(), String::new());
            loop {
                let path = format!(
                    "/pins?limit=1&{}&cursor={cursor}",
                    query.replace('ü', "%C3%BC")
                );
                let page = peer.request("GET", &path).await.unwrap();
                for line in page.text().lines() {
                    names += serde_json::from_str::<serde_json::Value>(line).unwrap()["name"]
                        .as_str()
                        .unwrap();
                }
                cursor = page.header("x-cluster-cursor").unwrap().to_owned();
                if cursor.is_empty() {
                    break;
                }
            }
            assert_eq!(names, expected, "{query}");
        }
    });
}
