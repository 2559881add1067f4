//! Publishes catalogs with `ipfs-cluster-ctl catalog`, follows them, and rebuilds a cluster from a follower.

use std::fs;

use ipfs_cluster_protocol::content::{
    DAG_CBOR, RAW,
    catalog::{Root, decode_group, decode_page},
};
use ipfs_cluster_tests::{Cluster, Follower, Peer, Setup, http, random_bytes, wait_until};

use crate::{
    add, cat, get, run_test,
    sites::{LIMIT, assert_refused, ctl, with_gateways},
};

/// Creates the catalog `archive` with the gateways of some peers. Returns its address.
fn create(peers: &[Peer], flags: &[&str]) -> String {
    let gateway = |peer: &Peer| format!("--gateway=http://127.0.0.1:{}", peer.gateway_port());
    let gateways = Vec::from_iter(peers.iter().map(gateway));
    let gateways = Vec::from_iter(gateways.iter().map(String::as_str));
    let created = ctl(
        &peers[0],
        &[&["catalog", "create", "archive"], flags, &gateways].concat(),
    );
    created.lines().last().unwrap().to_owned()
}

/// Returns the root of the catalog, and the bytes of all of its blocks as a gateway serves them.
async fn read_catalog(peer: &Peer) -> (String, Vec<u8>) {
    let block = async |cid: String| {
        let path = format!("/ipfs/{cid}?format=raw");
        http::request(peer.gateway_port(), "GET", &path)
            .await
            .unwrap()
            .body
    };
    let target = get(peer, "/names").await[0]["target"].as_str().unwrap()[6..].to_owned();
    let mut all = block(target.clone()).await;
    for group in Root::decode(&all).unwrap().groups {
        let group = block(group.cid(DAG_CBOR).to_string()).await;
        for page in decode_group(&group).unwrap() {
            let page = block(page.cid(RAW).to_string()).await;
            assert!(!decode_page(&page).unwrap().is_empty());
            all.extend(page);
        }
        all.extend(group);
    }
    (target, all)
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

#[test]
fn follower_tracks_selected_pins_through_a_crash_of_the_leader() {
    run_test(async {
        let mut cluster = Cluster::start(with_gateways(3)).await;
        let peer = &cluster.peers[0];
        let public = async |peer: &Peer, bytes: &[u8]| {
            add(peer, "name=a-public-name&meta-public=yes", bytes).await
        };
        let (kept, removed) = (
            public(peer, &random_bytes(700_000)).await,
            public(peer, b"removed").await,
        );
        let denied = public(peer, b"denied").await;
        let private = add(peer, "name=a-private-name&meta-public=no", b"private").await;
        let counted = ctl(
            peer,
            &[
                "catalog",
                "create",
                "archive",
                "--meta=public=yes",
                "--dry-run",
            ],
        );
        assert_eq!(counted, "catalog archive would list 3 pins, 700 kB\n");
        assert_eq!(get(peer, "/names").await.to_string(), "[]");
        assert_eq!(ctl(peer, &["catalog", "ls"]), "");

        let address = create(&cluster.peers, &["--meta=public=yes"]);
        let mut follower = Follower::default();
        follower.set_env("CLUSTER_EMBEDDED_SWARM_ADDRFILTERS", "");
        follower.start(&[&address, "--keep-removed=0s"]);
        follower.until_pinned(&[&kept, &removed, &denied]).await;
        let (root, blocks) = read_catalog(peer).await;
        let binary = |cid: &str| cid.parse::<cid::Cid>().unwrap().to_bytes();
        assert!(contains(&blocks, &binary(&kept)));
        for hidden in [&binary(&private)[..], b"a-private", b"a-public", b"yes"] {
            assert!(!contains(&blocks, hidden), "{hidden:?}");
        }
        for command in [
            &["name", "publish", "--key=catalog-archive", &private][..],
            &["key", "rm", "--force", "catalog-archive"],
            &["pin", "rm", &root],
            &["catalog", "create", "archive", "--all"],
        ] {
            assert_refused(peer, command, "catalog rm archive");
        }

        let leader = cluster.leader().await;
        cluster.peers[leader].kill();
        let peer = &cluster.peers[(leader + 1) % 3];
        peer.wait_for_ctl(&["deny", "add", &denied], "rules changed")
            .await;
        ctl(peer, &["pin", "rm", &removed]);
        let new = add(peer, "meta-public=yes&replication=2", b"new").await;
        follower.until_pinned(&[&kept, &new]).await;
        assert_eq!(follower.run(&["--status"]).0, 0);
        peer.wait_for_ctl(&["catalog", "ls"], &address).await;
    });
}

#[test]
fn removed_catalog_returns_under_its_address() {
    run_test(async {
        let cluster = Cluster::start(with_gateways(1)).await;
        let peer = &cluster.peers[0];
        let first = add(peer, "name=first", b"first").await;
        let address = create(&cluster.peers, &["--all"]);
        let mut follower = Follower::default();
        follower.start(&[&address, "--keep-removed=0s"]);
        follower.until_pinned(&[&first]).await;
        let backup = peer.dir.join("backup").to_str().unwrap().to_owned();
        ctl(peer, &["backup", &backup]);

        ctl(peer, &["catalog", "rm", "archive"]);
        assert_eq!(ctl(peer, &["pin", "ls"]).lines().count(), 1);
        follower.start(&[]);
        follower.until_status("404 Not Found; keeping 1 pin").await;
        let second = add(peer, "name=second", b"second").await;
        assert_eq!(create(&cluster.peers, &["--name-prefix=sec"]), address);
        follower.until_pinned(&[&second]).await;

        // The backup has an older record than the follower.
        ctl(peer, &["catalog", "rm", "archive"]);
        let (code, _, notes) = peer.ctl(&["restore", &backup]);
        assert!(code == 0 && notes.contains("followers drop"), "{notes}");
        follower.until_pinned(&[&first, &second]).await;
        ctl(peer, &["catalog", "rm", "archive"]);
        ctl(peer, &["key", "rm", "--force", "catalog-archive"]);
        ctl(peer, &["key", "gen", "catalog-blog"]);
        ctl(peer, &["name", "publish", "--key=catalog-blog", &first]);
        assert_refused(
            peer,
            &["catalog", "create", "blog", "--all"],
            "already publishes",
        );
    });
}

#[test]
fn follower_keeps_the_pins_that_a_rebuilt_cluster_lacks() {
    run_test(async {
        let old = Cluster::start(with_gateways(1)).await;
        let new = Cluster::start(with_gateways(1)).await;
        let (before, after) = (&old.peers[0], &new.peers[0]);
        let (removed, lost) = (add(before, "", b"a").await, add(before, "", b"b").await);
        let mut follower = Follower::default();
        follower.start(&[&create(&old.peers, &["--all"]), "--keep-removed=10s"]);
        follower.until_pinned(&[&removed, &lost]).await;
        let path = |name: &str| after.dir.join(name).to_str().unwrap().to_owned();
        ctl(
            before,
            &["key", "export", "catalog-archive", "-o", &path("key")],
        );
        drop(old);

        add(after, "", b"a").await;
        ctl(after, &["key", "import", "catalog-archive", &path("key")]);
        follower.start(&[&create(&new.peers, &["--all"])]);
        follower.until_status("may have lost 1 pin").await;
        // A pin that leaves later ends earlier, also after a restart.
        ctl(after, &["pin", "rm", &removed]);
        ctl(after, &["catalog", "rm", "archive"]);
        follower.start(&[&create(&new.peers, &["--all"])]);
        follower.until_status("0 pinned (0 B), 1 kept").await;
        assert_eq!(follower.pins("kept"), [lost.as_str()]);
        assert_eq!(follower.run(&["--status"]).0, 4);

        follower.kill();
        assert_eq!(follower.run(&["--export", &path("export")]).0, 0);
        ctl(after, &["import", "--wait", &path("export")]);
        ctl(after, &["catalog", "rm", "archive"]);
        follower.start(&[&create(&new.peers, &["--all"])]);
        let status = follower.until_status("1 of 1 pin selected; 1 pinned").await;
        assert!(!status.contains("may have lost"), "{status}");
    });
}

#[test]
fn follower_keeps_the_pins_that_a_recovery_has_lost() {
    run_test(async {
        let mut cluster = Cluster::start(with_gateways(3)).await;
        let old = add(&cluster.peers[0], "", b"old").await;
        let address = create(&cluster.peers, &["--all"]);
        let mut follower = Follower::default();
        follower.start(&[&address]);
        follower.until_pinned(&[&old]).await;
        let (root, _) = read_catalog(&cluster.peers[0]).await;
        cluster.wait_for_status(2, &root, "pinned", 3).await;
        cluster.peers[2].stop().await;
        let lost = add(&cluster.peers[0], "replication=2", b"lost").await;
        follower.until_pinned(&[&old, &lost]).await;

        cluster.peers[..2].iter_mut().for_each(Peer::kill);
        let recovered = cluster.peers[2]
            .command(&["raft", "recover", "--force"])
            .output()
            .unwrap();
        assert!(recovered.status.success(), "{recovered:?}");
        cluster.restart(2).await;
        let (port, name) = (
            cluster.peers[2].gateway_port(),
            address.rsplit('/').next().unwrap(),
        );
        follower.start(&[&format!("http://127.0.0.1:{port}/ipns/{name}")]);
        follower.until_status("may have lost 1 pin").await;
        assert_eq!(follower.pins("kept"), [lost]);
    });
}

/// Uploads 24 files, the first one in shards. Returns their CIDs and their content.
async fn add_files(peer: &Peer) -> Vec<(String, Vec<u8>)> {
    let mut files = Vec::new();
    for number in 0..24 {
        let bytes = random_bytes(if number < 2 { 600_000 } else { 100 });
        let shards = if number == 0 {
            "&shard=true&shard-size=400000"
        } else {
            ""
        };
        // The response to a sharded upload starts with the shards.
        add(peer, &format!("name=n{number}{shards}"), &bytes).await;
        let pin = get(
            peer,
            &format!("/allocations?filter=pin,meta-pin&name=n{number}"),
        )
        .await;
        files.push((pin["cid"].as_str().unwrap().to_owned(), bytes));
    }
    files
}

#[test]
fn new_cluster_imports_the_exports_of_two_shares() {
    run_test(async {
        let (old, dir) = (
            Cluster::start(with_gateways(1)).await,
            tempfile::tempdir().unwrap(),
        );
        let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
        let files = add_files(&old.peers[0]).await;
        let address = create(&old.peers, &["--all", "--with-names"]);
        ctl(
            &old.peers[0],
            &["key", "export", "catalog-archive", "-o", &path("key")],
        );
        let mut followers = [Follower::default(), Follower::default()];
        for (follower, share) in followers.iter_mut().zip(["--share=1/2", "--share=2/2"]) {
            follower.start(&[&address, share]);
            follower.until_status("of 24 pins selected").await;
        }
        wait_until("both shares", LIMIT, || async {
            let counts = followers.each_ref().map(|f| f.pins("pinned").len());
            (counts[0] + counts[1] == 24)
                .then_some(())
                .ok_or(format!("{counts:?}"))
        })
        .await;
        drop(old);

        let new = Cluster::start(with_gateways(1)).await;
        let peer = &new.peers[0];
        assert!(
            followers[0]
                .run(&["--export", &path("a")])
                .1
                .contains("stop it first")
        );
        for (follower, name) in followers.iter_mut().zip(["a", "b"]) {
            follower.kill();
            let (code, text) = follower.run(&["--export", &path(name)]);
            assert!(code == 0 && text.contains("other followers"), "{text}");
            assert!(
                follower
                    .run(&["--export", &path(name)])
                    .1
                    .contains("new: 0 blocks")
            );
            ctl(peer, &["export", "--check", &path(name)]);
        }
        assert!(
            followers[1]
                .run(&["--export", &path("a")])
                .1
                .contains("another backup")
        );
        ctl(peer, &["import", "--wait", &path("a"), &path("b")]);
        for (number, (cid, bytes)) in files.iter().enumerate() {
            assert!(cat(peer, cid).await == *bytes, "{number}");
            assert_eq!(
                get(peer, &format!("/allocations/{cid}")).await["name"],
                format!("n{number}")
            );
        }

        ctl(peer, &["key", "import", "catalog-archive", &path("key")]);
        let moved = create(&new.peers, &["--all"]);
        assert_eq!(
            moved.split_once("/ipns/").unwrap().1,
            address.split_once("/ipns/").unwrap().1
        );
        followers[0].start(&[&moved, "--share=1/1"]);
        followers[0]
            .until_pinned(&Vec::from_iter(files.iter().map(|file| file.0.as_str())))
            .await;
    });
}

#[test]
fn follower_refuses_wrong_directories_and_flags() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let created = peer.ctl(&["catalog", "create", "archive", "--all"]);
        assert!(created.2.contains("without --gateway") && created.2.contains("no pin matches"));
        let (address, follower) = (created.1.lines().last().unwrap(), Follower::default());
        for (args, cause) in [
            (&[][..], "follows no catalog yet"),
            (&["--status"], "follows no catalog yet"),
            (&["https://a.test/ipns/k51"], "whole key"),
            (&[address, "--max-size=200"], "with a unit"),
            (&[address, "--share=0/8"], "third of eight"),
            (&[address, "--keep-removed=24"], "such as 24h"),
            (&[address, "--ipfs=localhost"], "RPC of Kubo"),
            (
                &[address, "--config", peer.dir.to_str().unwrap()],
                "of a peer",
            ),
        ] {
            let (code, text) = follower.run(args);
            assert!(code == 1 && text.contains(cause), "{args:?}: {text}");
        }
        assert!(!fs::exists(follower.dir()).unwrap());
        fs::create_dir(follower.dir()).unwrap();
        fs::write(follower.dir().join("follow.json"), r#"{"max-size": "1TB"}"#).unwrap();
        let (code, text) = follower.run(&["--status"]);
        assert!(
            code == 1 && text.contains("unknown key in follow.json"),
            "{text}"
        );
    });
}
