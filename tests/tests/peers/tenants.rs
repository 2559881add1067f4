//! Existing clients with the token of a tenant.

use std::{fs, process::Command};

use ipfs_cluster_tests::{
    Peer, Setup, run_test,
    tenants::{LOGIN, User, start_with_login},
    util::repository,
};

use crate::{
    clients::{self, url},
    import::succeed,
    kubo::KuboDaemon,
};

/// `ipfs-cluster-ctl` of Go IPFS Cluster 1.1.6.
pub(crate) const GO_CTL: &str = "target/peers/go-cluster/ipfs-cluster-ctl";
/// Python with `openapi-python-client`.
pub(crate) const GENERATOR: &str = "target/peers/openapi/bin/python";

/// Runs a test with the operator, Alice, and Bob, who has the pin `of-bob`.
fn with_tenants(test: impl FnOnce(&Peer, [User; 3])) {
    run_test(async {
        let setup = Setup::with_peers(1).with_env("CLUSTER_EMBEDDED_SWARM_ADDRFILTERS", "");
        let (cluster, operator) = start_with_login(setup).await;
        let peer = &cluster.peers[0];
        let (alice, bob) = (
            operator.tenant(peer, "alice", "--max-size 1MB"),
            operator.tenant(peer, "bob", ""),
        );
        bob.add(peer, "name=of-bob", "his").await;
        test(peer, [operator, alice, bob]);
    });
}

pub(crate) fn compliance() {
    with_tenants(|peer, [operator, alice, _]| {
        // The suite expects an empty service.
        let carol = operator.tenant(peer, "carol", "");
        let (pinning, rest) = (url(peer.pinning_port()), url(peer.rest_port()));
        std::thread::scope(|threads| {
            for User(token) in [&alice, &carol] {
                threads.spawn(|| {
                    clients::run(
                        "node",
                        "pinning-compliance/run.mjs",
                        &[&pinning, &rest, LOGIN, token],
                    )
                });
            }
        });
    });
}

pub(crate) fn pin_remote() {
    with_tenants(|peer, [_, alice, _]| {
        let (kubo, file) = (KuboDaemon::offline(), peer.dir.join("photo"));
        fs::write(&file, "photo").unwrap();
        let cid = kubo.run(&["add", "-Q", file.to_str().unwrap()]);
        kubo.run(&[
            "pin",
            "remote",
            "service",
            "add",
            "team",
            &url(peer.pinning_port()),
            &alice.0,
        ]);
        let remote =
            |args: &[&str]| kubo.run(&[&["pin", "remote"], args, &["--service=team"]].concat());
        assert!(remote(&["add", "--name=photo", &cid]).contains("pinned"));
        assert_eq!(remote(&["ls"]), format!("{cid}\tpinned\tphoto"));
        assert_eq!(alice.ctl(peer, &format!("cat {cid}")), "photo");
        remote(&["rm", "--name=photo"]);
        assert_eq!(alice.ctl(peer, "pin ls"), "");
    });
}

pub(crate) fn go_ctl() {
    with_tenants(|peer, [_, alice, _]| {
        let ctl = |args: &[&str]| {
            let (mut command, login) = (
                Command::new(repository().join(GO_CTL)),
                format!("alice:{}", alice.0),
            );
            succeed(
                command
                    .args([
                        "--host",
                        &peer.addresses().rest[0],
                        "--force-http",
                        "--basic-auth",
                        &login,
                    ])
                    .args(args),
            )
        };
        let file = peer.dir.join("photo");
        fs::write(&file, "photo").unwrap();
        let cid = ctl(&["add", "-Q", "--wait", file.to_str().unwrap()]);
        assert!(ctl(&["pin", "add", "--wait", "--name", "hers", &cid]).contains("PINNED"));
        for list in [ctl(&["pin", "ls"]), ctl(&["status"])] {
            assert!(list.contains("hers") && !list.contains("of-bob"), "{list}");
        }
        ctl(&["pin", "rm", "--wait", &cid]);
        assert_eq!(ctl(&["pin", "ls"]), "");
    });
}

pub(crate) fn console() {
    with_tenants(|peer, [operator, alice, _]| {
        clients::run(
            "node",
            "browser/console.mjs",
            &[
                "tenants",
                &(url(peer.rest_port()) + "console"),
                &operator.0,
                &alice.0,
            ],
        );
    });
}

/// Runs the example of the manual.
pub(crate) fn application() {
    with_tenants(|peer, [_, alice, _]| {
        clients::run(
            "node",
            "browser/application.mjs",
            &[&url(peer.rest_port()), &alice.0],
        );
    });
}

pub(crate) fn generated_clients() {
    with_tenants(|peer, [_, alice, _]| {
        let (python, args) = (
            repository().join(GENERATOR),
            [&*url(peer.rest_port()), &alice.0],
        );
        clients::run(python.to_str().unwrap(), "generated-clients/run.py", &args);
        clients::run("node", "generated-clients/run.mjs", &args);
    });
}

pub(crate) fn reads_from_kubo() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let address = format!("/ip4/127.0.0.1/tcp/{}", kubo.api_port());
        let (cluster, operator) =
            start_with_login(Setup::with_peers(1).with_ipfs_node(0, &address)).await;
        let peer = &cluster.peers[0];
        let alice = operator.tenant(peer, "alice", "");
        let (own, foreign) = (
            alice.add(peer, "", "hers").await,
            operator.add(peer, "", "his").await,
        );
        let post = async |command: String| {
            alice
                .call(peer.proxy_port(), &format!("POST /api/v0/{command}"), "")
                .await
        };
        assert_eq!(post(format!("cat?arg={own}")).await.text(), "hers");
        assert_eq!(post("id".to_owned()).await.status, 200);
        for arguments in [format!("arg={foreign}"), format!("arg={own}&arg={foreign}")] {
            assert_eq!(post(format!("cat?{arguments}")).await.status, 403);
        }
    });
}

pub(crate) fn emptied_trash_warns_of_kubo() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let address = format!("/ip4/127.0.0.1/tcp/{}", kubo.api_port());
        let (cluster, operator) =
            start_with_login(Setup::with_peers(1).with_ipfs_node(0, &address)).await;
        let peer = &cluster.peers[0];
        let alice = operator.tenant(peer, "alice", "");
        let cid = alice.add(peer, "", "passport").await;
        alice.ctl(peer, &format!("pin rm --no-status {cid}"));
        alice
            .wait_for(peer, "trash empty --yes", "warning: peers with Kubo")
            .await;
    });
}

pub(crate) fn files_and_keys_of_kubo_are_reported() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let address = format!("/ip4/127.0.0.1/tcp/{}", kubo.api_port());
        let (cluster, operator) =
            start_with_login(Setup::with_peers(1).with_ipfs_node(0, &address)).await;
        let peer = &cluster.peers[0];
        kubo.run(&["files", "mkdir", "/old"]);
        for command in ["key/gen?arg=blog", "files/mkdir?arg=/docs"] {
            let response = operator
                .call(peer.proxy_port(), &format!("POST /api/v0/{command}"), "")
                .await;
            assert_eq!(response.status, 200, "{}", response.text());
        }
        operator
            .wait_for(
                peer,
                "overview",
                "would lose its mutable files and the keys blog",
            )
            .await;
        operator.ctl(
            peer,
            &format!(
                "files import {}",
                kubo.run(&["files", "stat", "--hash", "/"])
            ),
        );
        operator
            .wait_for(peer, "overview", "would lose the keys blog")
            .await;
    });
}
