//! Backups, exports and imports with tenants.

use std::fs;

use ipfs_cluster_tests::{
    Cluster, Setup, random_cid,
    tenants::{User, start_with_login},
};

use super::{usage, write_site};
use crate::{
    run_test,
    sites::{until_shown, with_gateways},
};

/// Starts a cluster in which two tenants and the operator share a pin. Returns Alice's token and the CID.
async fn filled() -> (Cluster, User, User, String) {
    let (cluster, operator) = start_with_login(with_gateways(1)).await;
    let peer = &cluster.peers[0];
    let (alice, bob) = (
        operator.tenant(peer, "alice", "--max-size 5MB"),
        operator.tenant(peer, "bobby", ""),
    );
    let shared = operator.add(peer, "name=owner-file", "shared").await;
    for (user, name) in [(&alice, "alice"), (&bob, "bobby")] {
        user.ctl(peer, &format!("pin add --wait --name {name}-file {shared}"));
        user.add(peer, &format!("name={name}-own"), name).await;
        for page in ["old", "new"] {
            write_site(peer, &format!("{page} page of {name}"));
            user.ctl(peer, &format!("site deploy site {name}.test"));
        }
        user.ctl(peer, "key gen blog");
        user.ctl(peer, &format!("name publish --key blog {shared}"));
    }
    (cluster, operator, alice, shared)
}

fn copy_names_key(from: &Cluster, to: &Cluster) {
    fs::copy(
        from.peers[0].dir.join("names.key"),
        to.peers[0].dir.join("names.key"),
    )
    .unwrap();
}

/// Returns what a tenant sees, without times and peers.
async fn view(user: &User, cluster: &Cluster) -> String {
    let peer = &cluster.peers[0];
    let pins = user
        .get(peer, "/allocations")
        .await
        .into_iter()
        .map(|pin| format!("{} {}", pin["cid"], pin["name"]));
    let names = user.get(peer, "/names").await[0][0]["name"].to_string();
    let (site, quota) = (
        user.get(peer, "/sites").await[0][0]["versions"].to_string(),
        user.get(peer, "/tenant").await[0]["max_size"].to_string(),
    );
    Vec::from_iter(pins.chain([
        names,
        site,
        quota,
        usage(user, peer).await["pins"].to_string(),
    ]))
    .join("\n")
}

#[test]
fn backup_keeps_tenants_and_selects_one() {
    run_test(async {
        let (old, operator, alice, _) = filled().await;
        let (peer, expected) = (&old.peers[0], view(&alice, &old).await);
        let [all, part] = ["all", "part"].map(|name| peer.dir.join(name).display().to_string());
        operator.ctl(peer, &format!("backup {all}"));
        operator.ctl(peer, &format!("--tenant alice backup {part}"));
        alice.refused(peer, "backup own", "tenants cannot call");
        operator.refused(
            peer,
            &format!("--tenant alcie restore {all}"),
            "has no tenant",
        );
        let written = fs::read_to_string(&part).unwrap();
        assert!(
            written.contains("alice-file")
                && !written.contains("bobby")
                && !written.contains("owner-file"),
            "{written}"
        );

        for (command, has_bob) in [
            (format!("restore {all}"), true),
            (format!("restore {part}"), false),
            (format!("--tenant alice restore {all}"), false),
        ] {
            let new = Cluster::start(Setup::with_peers(1)).await;
            let (peer, operator) = (&new.peers[0], User(String::new()));
            copy_names_key(&old, &new);
            for _ in 0..2 {
                operator.ctl(peer, &command);
                assert_eq!(view(&alice, &new).await, expected, "{command}");
            }
            assert_eq!(
                operator.ctl(peer, "tenant ls").contains("bobby"),
                has_bob,
                "{command}"
            );
        }
    });
}

#[test]
fn export_moves_one_tenant_with_its_content() {
    run_test(async {
        let (old, operator, alice, shared) = filled().await;
        let (peer, expected) = (&old.peers[0], view(&alice, &old).await);
        let [all, part] = ["all", "part"].map(|name| peer.dir.join(name).display().to_string());
        operator.ctl(peer, &format!("export {all}"));
        operator.ctl(peer, &format!("--tenant alice export {part}"));
        for (command, has_bob) in [
            (format!("import --wait {all}"), true),
            (format!("import --wait {part}"), false),
            (format!("--tenant alice import --wait {all}"), false),
        ] {
            let new = Cluster::start(with_gateways(1)).await;
            copy_names_key(&old, &new);
            let (peer, operator) = (&new.peers[0], User(String::new()));
            operator.ctl(peer, &command);
            assert_eq!(view(&alice, &new).await, expected, "{command}");
            assert_eq!(alice.ctl(peer, &format!("cat {shared}")), "shared");
            until_shown(peer, "alice.test/", "new page of alice").await;
            assert_eq!(
                operator.ctl(peer, "tenant ls").contains("bobby"),
                has_bob,
                "{command}"
            );
        }
    });
}

#[test]
fn tenant_imports_archives_and_lists_beyond_its_pending_pins() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let alice = operator.tenant(peer, "alice", "--max-pending 2");
        let mut cids = Vec::new();
        for n in 0..6 {
            cids.push(
                operator
                    .add(peer, "no-pin=true", &format!("file {n}"))
                    .await,
            );
        }
        let archive = operator
            .call(
                peer.proxy_port(),
                &format!("POST /api/v0/dag/export?arg={}", cids[0]),
                "",
            )
            .await;
        fs::write(peer.dir.join("photo.car"), archive.body).unwrap();
        alice.ctl(peer, "import --wait photo.car");
        assert!(alice.ctl(peer, "pin ls").contains("| photo |"));

        fs::write(peer.dir.join("list"), cids.join("\n")).unwrap();
        assert!(
            alice
                .ctl(peer, "import --wait list")
                .contains("5 added, 1 unchanged")
        );
        alice.wait_for(peer, "tenant show", "pending  0 of").await;
        // The list has its own claim on the imported pin.
        for (lines, count) in [
            (format!("{} photo\n{}", cids[1], random_cid()), 8),
            (cids[1].clone(), 7),
        ] {
            fs::write(peer.dir.join("list"), lines).unwrap();
            operator.ctl(peer, &format!("tenant set alice --rmin 1 --rmax {count}"));
            alice.ctl(peer, "pin sync --prune --yes list");
            assert_eq!(usage(&alice, peer).await["pins"], count);
        }
    });
}
