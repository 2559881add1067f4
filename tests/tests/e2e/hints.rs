//! Causes common errors. `ipfs-cluster-ctl` prints the next step of each, and accepts the names of
//! peers.

use std::time::Duration;

use ipfs_cluster_tests::{
    Cluster, Peer, Setup, http, random_bytes, random_cid, tenants::start_with_login, wait_until,
};
use serde_json::Value;

use crate::{get, id, owners::run, run_test, sites::directory};

/// Time limit for the detection of stopped peers.
const DETECTION: Duration = Duration::from_secs(60);

/// Waits until `overview --check` has this exit code. Returns its output.
async fn wait_for_check(peer: &Peer, code: i32) -> String {
    wait_until("result of overview --check", DETECTION, || async {
        match peer.ctl(&["overview", "--check"]) {
            (found, out, _) if found == code => Ok(out),
            other => Err(format!("{other:?}")),
        }
    })
    .await
}

#[test]
fn errors_name_the_next_step() {
    run_test(async {
        let mut cluster = Cluster::start(Setup::with_peers(3)).await;
        let peer = &cluster.peers[0];
        let cid = random_cid();
        let explain = format!("see all peers: `ipfs-cluster-ctl pin explain {cid}`\n");
        for (args, message, hint) in [
            (
                &["pin", "ls", &cid][..],
                "pin is not part of the pinset",
                "next: search by name: `ipfs-cluster-ctl pin ls --name NAME`\n",
            ),
            (
                &["pin", "add", "--rmin", "2", &cid],
                "cluster.replication_factor_min is larger than max",
                "next: add `--replication-max 2`: the configured maximum is -1 (every peer)\n",
            ),
            (
                &["pin", "add", "-r", "5", &cid],
                "not enough peers to allocate CID",
                &explain,
            ),
        ] {
            let (code, out, err) = peer.ctl(args);
            assert_eq!(code, 2, "{args:?}: {out}{err}");
            assert!(out.contains(message), "{args:?}: {out}");
            assert!(err.starts_with("next: ") && err.ends_with(hint), "{err}");
        }

        let (code, _, err) = peer.ctl(&["peers", "rm", "peer9"]);
        let expected = "error finding peer: no peer is named \"peer9\"\n\
                        next: use one of peer1, peer2, peer3\n";
        assert_eq!((code, err.as_str()), (1, expected));
        let args = ["pin", "add", "--ns", "-r", "1", "--allocs", "peer2", &cid];
        let (code, out, err) = peer.ctl(&args);
        assert_eq!(code, 0, "{err}");
        assert!(out.contains(&id(&cluster, 1)), "{out}");

        let healthy = wait_for_check(peer, 0).await;
        assert!(
            healthy.starts_with("Status: OK   Leader: peer"),
            "{healthy}"
        );
        cluster.peers[1].kill();
        cluster.peers[2].kill();
        let peer = &cluster.peers[0];
        wait_until("lost quorum", DETECTION, || async {
            let overview = wait_for_check(peer, 4).await;
            match overview.contains("Quorum: lost, 1 of 3 voters up") {
                true => Ok(()),
                false => Err(overview),
            }
        })
        .await;
        let (code, out, err) = peer.ctl(&["pin", "add", &cid]);
        assert_eq!(code, 2, "{out}{err}");
        assert!(out.contains("timed out waiting for leader"), "{out}");
        let hint = "next: start peer2 or peer3: 2 of 3 voters do not respond; ";
        assert!(
            err.starts_with(hint) && err.ends_with("raft recover\n"),
            "{err}"
        );
    });
}

#[test]
fn only_removals_print_an_undo() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let directory = peer.dir.join("data");
        std::fs::create_dir(&directory).unwrap();
        let write = |text| std::fs::write(directory.join("index.html"), text).unwrap();
        let check = |code, command: &str, undos| {
            let command = command.replace("DIR", directory.to_str().unwrap());
            let printed = run(peer, code, &command);
            assert_eq!(
                printed.matches("trash restore").count(),
                undos,
                "{command}: {printed}"
            );
            printed
        };
        let save = "folder save DIR photos --keep 1";
        write("1");
        check(0, save, 0);
        write("2");
        check(0, save, 1);
        check(0, save, 0);
        assert!(check(2, "folder rm photos@2", 0).contains("\"folder rm photos\""));
        assert!(check(2, "cat photos", 0).contains("`ipfs-cluster-ctl ls photos`"));
        let version = check(0, "pin ls -q", 0);
        for refused in [
            "folder rm photos@1",
            "folder rm other",
            "site rm --unpin a.test",
            &format!("pin rm {}", version.trim()),
            &format!("pin rm {}", random_cid()),
            &format!("pin rm {} {}", version.trim(), random_cid()),
        ] {
            check(2, refused, 0);
        }
        check(0, "folder set photos --keep-within 30d", 0);
        for text in ["6", "7"] {
            write(text);
            check(0, "folder save DIR photos", 0);
        }
        check(0, "folder set photos --keep-within 20d", 0);
        check(0, "folder set photos --keep 2", 0);
        check(0, "folder set photos --keep all", 0);
        check(0, "folder set photos --keep 2", 1);
        check(0, "folder rm photos", 1);

        check(0, "tenant create acme --domain b.test", 0);
        check(0, "--tenant acme site deploy DIR b.test", 0);
        write("2");
        assert!(check(0, "site deploy DIR b.test --keep 1", 1).contains("--tenant acme trash"));
        check(0, "--tenant acme folder save DIR photos", 0);
        check(2, &format!("--tenant acme pin rm {}", version.trim()), 0);

        for (flags, text) in [("--keep 1", "4"), ("--preview p", "5")] {
            let deploy = format!("site deploy DIR a.test {flags}");
            check(0, &deploy, 0);
            check(0, &deploy, 0);
            write(text);
            check(0, &deploy, 1);
        }
        check(2, "site rm a.test --preview other", 0);
        check(0, "site rm a.test --preview p", 1);
        check(0, "site rm a.test", 0);
        write("3");
        for name in ["a", "b", "c", "d"] {
            check(0, &format!("add -Q --name {name} DIR/index.html"), 0);
        }
        assert!(check(0, "--json pin rm a --dry-run", 0).contains(r#""dry_run":true"#));
        assert!(check(0, "pin rm a", 1).contains("--names"));
        assert!(check(0, "pin rm b c", 1).contains("--names"));
        assert!(check(0, "pin rm d", 1).contains("--removal"));
    });
}

#[test]
fn token_of_one_site_learns_the_id_of_each_possible_removal() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let token = operator.token(peer, "ci --scope pin --site a.test");
        std::fs::create_dir(peer.dir.join("site")).unwrap();
        std::fs::write(peer.dir.join("site/index.html"), "1").unwrap();
        for (flags, removes) in [("", false), (" --keep 1", true)] {
            let (code, printed) = token.run(peer, &format!("site deploy site a.test{flags}"));
            assert_eq!(
                (code, printed.contains("--removal")),
                (0, removes),
                "{printed}"
            );
        }
    });
}

#[test]
fn age_of_the_oldest_version_counts_from_its_replacement() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let mut times = Vec::new();
        for text in ["1", "2", "3"] {
            let files = directory(&[("a", text)]);
            run(
                peer,
                0,
                &format!("folder save {} photos", files.path().display()),
            );
            let folder = get(peer, "/folders/photos").await;
            assert_eq!(folder["oldest_replaced_at"].is_null(), text == "1");
            times.push(folder["newest"]["deployed_at"].clone());
        }
        run(peer, 0, "folder rm photos@2");
        assert_eq!(
            get(peer, "/folders/photos").await["oldest_replaced_at"],
            times[1]
        );
    });
}

#[test]
fn tenant_lists_unpins_and_restores_its_upload() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        run(peer, 0, "tenant create acme --domain a.test");
        run(peer, 0, "tenant create other");
        let mut bytes = random_bytes(3_000_000);
        let add = async |query: &str, bytes: &[u8]| {
            let (path, tenant) = (format!("/add?{query}"), "x-cluster-tenant: acme\r\n");
            let added = http::upload_with(peer.rest_port(), &path, tenant, bytes).await;
            let added: Value = added.unwrap().json().unwrap();
            added["cid"].as_str().unwrap().to_owned()
        };
        let live = add("deploy=a.test", &bytes).await;
        run(peer, 0, &format!("--tenant acme site set -f a.test {live}"));
        bytes[0] ^= 1;
        let cid = add("deploy=a.test", &bytes).await;
        add("name=a.test", b"other").await;
        run(peer, 0, "tenant set acme --max-size 5MB");
        std::fs::write(peer.dir.join("large"), random_bytes(3_000_000)).unwrap();
        let large = format!("--tenant acme add {}", peer.dir.join("large").display());
        assert!(run(peer, 2, &large).contains("--tenant acme tenant show`"));
        let shown = run(peer, 0, "tenant show acme");
        assert_eq!(shown.matches("\nupload ").count(), 1, "{shown}");
        assert!(shown.contains(&format!("{cid} a.test")), "{shown}");
        assert!(shown.contains("--tenant acme pin rm CID`"), "{shown}");
        assert!(!run(peer, 0, "tenant show other").contains("upload"));
        run(peer, 0, &format!("--tenant acme pin rm {cid}"));
        assert!(!run(peer, 0, "tenant show acme").contains("\nupload"));
        let restore = format!("trash restore {cid}");
        for (site, has_row) in [("a.test --tenant acme", true), ("b.test", false)] {
            let printed = run(peer, 2, &format!("site set {site} {cid}"));
            assert_eq!(printed.contains(&restore), has_row, "{printed}");
        }
        run(peer, 0, &format!("--tenant acme {restore}"));
        assert!(run(peer, 0, "--tenant acme pin ls -q").contains(&cid));
    });
}
