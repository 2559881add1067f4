//! A dry run fails where the real run would.

use std::fs;

use ipfs_cluster_tests::{Cluster, Setup, http, random_cid, tenants::start_with_login};
use serde_json::json;

use super::{ctl, two_regions, until_available};
use crate::{add, run_test};

#[test]
fn dry_run_fails_where_the_pin_would() {
    run_test(async {
        let cluster = two_regions().await;
        let pinned = add(&cluster.peers[0], "replication=1", b"content").await;
        for (peer, cid) in cluster
            .peers
            .iter()
            .zip([pinned, random_cid(), random_cid()])
        {
            for (flags, code, text) in [
                ("--on region=us:2", 2, "cannot be met"),
                ("--replication 4", 2, "not enough peers"),
                ("--on region=eu:2", 0, "1 would be"),
            ] {
                let planned = ctl(peer, code, &format!("pin add --dry-run {flags} {cid}"));
                assert!(planned.contains(text), "{flags}: {planned}");
            }
            let list = peer.dir.join("list");
            fs::write(&list, random_cid()).unwrap();
            for (rule, code) in [("region=us:2", 2), ("region=us", 0)] {
                let sync = format!("pin sync --dry-run --prune --on {rule} {}", list.display());
                let planned = ctl(peer, code, &sync);
                for text in ["cannot be met", "--prune removes nothing"] {
                    assert_eq!(planned.contains(text), code == 2, "{planned}");
                }
            }
        }
        let line = json!({"cid": random_cid(), "metadata": {"placement-on": ""}}).to_string();
        let port = cluster.peers[0].rest_port();
        let sent = http::send(port, "POST", "/pins?restore=true", "", line.as_bytes());
        assert!(sent.await.unwrap().text().contains("invalid rule"));
        let listed = ctl(&cluster.peers[0], 0, "pin ls");
        assert!(
            listed.lines().count() == 1 && !listed.contains("region"),
            "{listed}"
        );
    });
}

#[test]
fn dry_run_names_the_refusals_of_the_real_run() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, denied, new) = (&cluster.peers[0], random_cid(), random_cid());
        let pinned = add(peer, "", b"content").await;
        ctl(peer, 0, &format!("deny add {denied}"));
        ctl(peer, 0, "tenant create acme --max-pins 1");
        let planned = format!("pin add --tenant acme --dry-run {new} {pinned}");
        assert!(ctl(peer, 0, &planned).contains("can exceed the quota"));
        ctl(
            peer,
            0,
            &format!("pin add --tenant acme --no-status {pinned}"),
        );
        for (arguments, cause) in [
            (denied, "is denied"),
            (format!("--mode direct {pinned}"), "in recursive mode"),
            (format!("--max-size 1 {pinned}"), "larger than max-size"),
            (format!("--tenant acme {new}"), "quota exceeded"),
        ] {
            for flag in ["--dry-run", "--no-status"] {
                let refused = ctl(peer, 2, &format!("pin add {flag} {arguments}"));
                assert!(refused.contains(cause), "{flag} {arguments}: {refused}");
            }
        }
    });
}

#[test]
fn dry_run_checks_all_owners_of_a_line_together() {
    run_test(async {
        let (cluster, dir) = (two_regions().await, tempfile::tempdir().unwrap());
        let (peer, path) = (&cluster.peers[0], dir.path().display());
        fs::write(dir.path().join("file"), "shared").unwrap();
        let saved = ctl(peer, 0, &format!("folder save --replication 2 {path} f"));
        let cid = saved.split_whitespace().nth(2).unwrap();
        let pin = format!("pin add --no-status --replication 1 --on region=eu {cid}");
        ctl(peer, 0, &pin);
        ctl(peer, 0, &format!("backup {path}/pins"));
        let setup = Setup::with_peers(2).edit_config(|n, config| {
            config["informer"]["tags"]["tags"]["region"] = ["us", "eu"][n].into();
        });
        let heir = Cluster::start(setup).await;
        until_available(&heir).await;
        for flag in ["--dry-run ", ""] {
            let refused = ctl(&heir.peers[0], 2, &format!("restore {flag}{path}/pins"));
            assert!(refused.contains("region=eu cannot be met"), "{refused}");
        }
    });
}

#[test]
fn dry_run_fails_in_follower_mode() {
    run_test(async {
        let setup = Setup::with_peers(1)
            .edit_config(|_, config| config["cluster"]["follower_mode"] = true.into());
        let cluster = Cluster::start(setup).await;
        for change in ["add", "rm"] {
            let planned = format!("pin {change} --dry-run {}", random_cid());
            let refused = ctl(&cluster.peers[0], 2, &planned);
            assert!(refused.contains("follower mode"), "{refused}");
        }
    });
}

#[test]
fn reader_sees_the_plan_of_a_sync() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(1)).await;
        let (peer, cid) = (&cluster.peers[0], random_cid());
        fs::write(peer.dir.join("list"), &cid).unwrap();
        let reader = operator.token(peer, "drift --scope read");
        for (user, is_checked) in [(&reader, false), (&operator, true)] {
            let plan = user.ctl(peer, "pin sync --dry-run list");
            assert!(plan.contains(&cid), "{plan}");
            assert_eq!(!plan.contains("has not checked"), is_checked, "{plan}");
        }
        operator.ctl(peer, "pin sync --yes list");
        operator.ctl(peer, &format!("pin add --no-status {cid}"));
        fs::write(peer.dir.join("list"), random_cid()).unwrap();
        let plan = reader.ctl(peer, "pin sync --dry-run --prune list");
        assert!(plan.contains(&cid), "{plan}");
    });
}
