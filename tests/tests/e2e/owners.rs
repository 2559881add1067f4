//! Commands of the operator for pins that exist, or that have further owners.

use std::fs;

use ipfs_cluster_tests::{Cluster, Peer, Setup, random_cid};

use crate::{
    add, get, run_test,
    sites::{ctl, deploy, with_gateways},
};

/// Runs a command with this exit code. Returns stdout and stderr.
pub(crate) fn run(peer: &Peer, code: i32, command: &str) -> String {
    let (exit, out, err) = peer.ctl(&Vec::from_iter(command.split(' ')));
    assert_eq!(exit, code, "{command}: {out}{err}");
    out + &err
}

pub(crate) fn assert_prints(peer: &Peer, code: i32, command: &str, texts: &[&str]) {
    let printed = run(peer, code, command);
    for text in texts {
        assert!(
            printed.contains(text),
            "{command}: no {text:?} in {printed}"
        );
    }
}

/// Writes a list of pins, and returns its path.
pub(crate) fn list(peer: &Peer, lines: &str) -> String {
    let path = peer.dir.join("list");
    fs::write(&path, lines).unwrap();
    path.to_str().unwrap().to_owned()
}

#[test]
fn import_raises_weaker_pins() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(2)).await;
        let peer = &cluster.peers[0];
        let expiring = add(peer, "replication=1&expire-in=1h", b"expiring").await;
        let direct = add(peer, "no-pin=true", b"direct").await;
        let strong = add(peer, "replication=-1&name=own", b"strong").await;
        ctl(peer, &["pin", "add", "--mode=direct", "-r", "2", &direct]);
        let file = list(peer, &format!("{expiring}\n{direct}\n{strong} other\n"));
        let import = format!("import --rmin 2 --rmax 2 {file}");
        let planned = "0 missing from the cluster, 2 with weaker options, 1 unchanged";
        assert_prints(peer, 0, &format!("{import} --dry-run"), &[planned]);
        let done = ["0 added, 2 raised, 1 unchanged", "copies: 3 safe"];
        assert_prints(peer, 0, &format!("{import} --wait"), &done);
        for cid in [&expiring, &direct] {
            let options = ["Factor: 2--2", "| Recursive |", "Exp: ∞"];
            assert_prints(peer, 0, &format!("pin ls {cid}"), &options);
        }
        let options = ["| own |", "Factor: -1"];
        assert_prints(peer, 0, &format!("pin ls {strong}"), &options);
        assert_prints(peer, 0, &import, &["0 added, 3 unchanged"]);
    });
}

#[test]
fn live_site_stays_after_unpin_and_prune() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(1)).await;
        let peer = &cluster.peers[0];
        let target = deploy(peer, &[("index.html", "home")]).await;
        let cid = target.trim_start_matches("/ipfs/");
        let live = "the live version of example.test";
        let owner = [live, "run \"site rm example.test\""];
        assert_prints(peer, 2, &format!("pin rm {cid}"), &["Code: 409", live]);
        assert_prints(peer, 0, &format!("pin ls {cid}"), &owner);
        assert_prints(peer, 0, &format!("pin explain {cid}"), &owner);
        assert_eq!(
            run(peer, 0, "pin ls --name example.test").lines().count(),
            1
        );

        let stays = format!("{cid} stays pinned: it is {live}");
        run(peer, 0, &format!("pin add {cid}"));
        assert_prints(peer, 0, &format!("pin rm --wait {cid}"), &[&stays]);
        let file = list(peer, &run(peer, 0, "--enc json pin ls"));
        assert_prints(peer, 0, &format!("import {file}"), &["1 pin: 1 added"]);
        let remove = format!("pin rm --from {file}");
        let counts = "0 unpinned, 1 kept by other owners";
        assert_prints(peer, 0, &remove, &[&stays, counts]);
        assert_prints(peer, 2, &remove, &["cannot unpin", "1 failed"]);

        // The site needs more copies and more time than the list.
        let keys = r#""replication_factor_min":1,"replication_factor_max":1,"expire_at":"2100-01-01T00:00:00Z""#;
        list(peer, &format!("{{\"cid\":\"{cid}\",{keys}}}\n"));
        let sync = format!("pin sync --prune --allow-empty {file}");
        let (plan, apply) = (format!("{sync} --dry-run"), format!("{sync} --yes"));
        assert_prints(peer, 0, &apply, &["1 added, 0 changed"]);
        assert_prints(peer, 0, &apply, &["0 to change, 0 to remove, 1 unchanged"]);
        list(peer, "");
        assert_prints(peer, 0, &plan, &[&stays, "0 to remove, 1 kept by other"]);
        assert_prints(peer, 0, &apply, &[&stays, "0 removed, 1 kept by other"]);
        assert_prints(peer, 0, &apply, &["not in the list, but kept"]);

        assert_prints(
            peer,
            0,
            &format!("deny add --unpin {cid}"),
            &["pins removed: 1"],
        );
        assert_eq!(run(peer, 0, "pin ls"), "");
    });
}

#[test]
fn repeated_pin_keeps_rules_and_warns() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let (cid, other, rule) = (random_cid(), random_cid(), "group=default");
        let first = run(peer, 0, &format!("pin add --ns --on {rule} {cid}"));
        assert!(!first.contains("warning"), "{first}");
        let again = format!("pin add --ns -r 1 --expire-in 1h {cid}");
        assert_prints(peer, 0, &again, &["now has fewer copies (1 ", "an expiry"]);
        let several = format!("pin add -r 1 --expire-in 10m {cid} {other}");
        assert_prints(peer, 0, &several, &["2 accepted", "now has an expiry"]);
        let pin = get(peer, &format!("/allocations/{cid}")).await;
        assert_eq!(pin["metadata"]["placement-on"], rule);
        let dropped = format!("now has no rules instead of {rule}");
        assert_prints(peer, 0, &format!("pin add --ns --on= {cid}"), &[&dropped]);
    });
}
