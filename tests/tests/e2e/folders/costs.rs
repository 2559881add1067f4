//! Peers, quotas and budgets that versions share.

use super::*;

#[test]
fn versions_and_similar_uploads_stay_together_through_a_drain() {
    run_test(async {
        let (cluster, user) = start_with_login(Setup::with_peers(3)).await;
        let peer = &cluster.peers[0];
        for (name, command) in [
            ("photos", "folder save --replication 1 data photos"),
            ("survey", "add -r --replication 1 --name survey data"),
        ] {
            write_data(peer);
            for night in 0..5 {
                write(peer, "data/log", night.to_string());
                user.ctl(peer, command);
            }
            let before = holders(&user, peer, name).await;
            let holder = before.first().unwrap();
            user.ctl(peer, &format!("peers drain {holder} --wait"));
            user.ctl(peer, &format!("peers uncordon {holder}"));
            assert_eq!(
                (before.len(), holders(&user, peer, name).await.len()),
                (1, 1),
                "{name}"
            );
        }
    });
}

#[test]
fn versions_share_peers_after_a_temporary_pin() {
    run_test(async {
        let (cluster, user) = start_with_login(Setup::with_peers(3)).await;
        let (peer, first) = (&cluster.peers[0], cluster.peers[0].addresses().id.clone());
        user.ctl(peer, &format!("peers cordon {first}"));
        write_data(peer);
        for night in 0..2 {
            write(peer, "data/log", night.to_string());
            save(&user, peer, "--replication 1 ");
        }
        user.ctl(peer, &format!("peers uncordon {first}"));
        let before = holders(&user, peer, "photos").await;
        user.ctl(peer, "add -r --wait --name temporary data");
        user.ctl(peer, "pin rm temporary");
        wait_until("release of the surplus copies", LIMIT, || async {
            let after = holders(&user, peer, "photos").await;
            (after == before).then_some(()).ok_or(format!("{after:?}"))
        })
        .await;
    });
}

#[test]
fn balance_moves_whole_folders() {
    run_test(async {
        let (cluster, user) = start_with_login(Setup::with_peers(2)).await;
        let (peer, other) = (&cluster.peers[0], crate::id(&cluster, 1));
        user.ctl(peer, &format!("peers cordon {other}"));
        for name in ["a", "b"] {
            write_data(peer);
            for night in 0..3 {
                write(peer, "data/log", night.to_string());
                user.ctl(peer, &format!("folder save --replication 1 data {name}"));
            }
        }
        user.ctl(peer, &format!("peers uncordon {other}"));
        user.ctl(peer, "peers balance --wait");
        let (a, b) = (
            holders(&user, peer, "a").await,
            holders(&user, peer, "b").await,
        );
        assert!(a.len() == 1 && b.len() == 1 && a != b, "{a:?} {b:?}");
    });
}

#[test]
fn follower_counts_shared_bytes_once() {
    run_test(async {
        let (cluster, user) = start_with_login(with_gateways(1)).await;
        let (peer, mut follower) = (&cluster.peers[0], Follower::default());
        write_data(peer);
        let versions = Vec::from_iter((0..8).map(|night| {
            write(peer, "data/log", night.to_string());
            save(&user, peer, "")
        }));
        user.ctl(
            peer,
            &format!(
                "catalog create all --all --gateway http://127.0.0.1:{}",
                peer.gateway_port()
            ),
        );
        let catalogs = user.get(peer, "/catalogs").await;
        follower.start(&[
            catalogs[0][0]["address"].as_str().unwrap(),
            "--max-size=10MB",
        ]);
        follower
            .until_pinned(&Vec::from_iter(
                versions.iter().map(|saved| saved["cid"].as_str().unwrap()),
            ))
            .await;
    });
}

#[test]
fn streams_of_one_name_share_peers_and_quota_if_they_share_blocks() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(3)).await;
        let peer = &cluster.peers[0];
        let alice = operator.tenant(peer, "alice", "--max-size 12MB --rmin 1 --rmax 1");
        for (user, query) in [
            (&operator, "name=dump&replication=1"),
            (&alice, "name=dump"),
        ] {
            let (mut content, mut peers) = (random_bytes(5_000_000), BTreeSet::new());
            for _ in 0..5 {
                // The first batch is new, so it goes to other peers at first.
                content[..1 << 20].copy_from_slice(&random_bytes(1 << 20));
                let added = user
                    .try_call(peer.rest_port(), &format!("POST /add?{query}"), &content)
                    .await
                    .unwrap();
                let added = added.items().unwrap().remove(0);
                let cid = added["cid"].as_str().unwrap();
                let pin = operator
                    .get(
                        peer,
                        &format!("/allocations/{cid}?consistency=linearizable"),
                    )
                    .await;
                let holder = pin[0]["allocations"][0].as_str().unwrap().to_owned();
                let stored = (0..3).find(|n| crate::id(&cluster, *n) == holder).unwrap();
                blocks::verify_dag(&blocks::ipfs_dir(&cluster.peers[stored].dir), cid).unwrap();
                peers.insert(holder);
            }
            assert_eq!(peers.len(), 1, "{query}");
        }
        assert!((9_190_000..9_210_000).contains(&used_bytes(&alice, peer).await));
    });
}

#[test]
fn versions_from_the_trash_fit_into_their_former_quota() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(2)).await;
        let peer = &cluster.peers[0];
        let alice = operator.tenant(peer, "alice", "--max-size 2.5MB");
        write_data(peer);
        for night in 0..4 {
            write(peer, "data/log", night.to_string());
            save(&alice, peer, "");
        }
        // These pins return between the newest version and the older ones.
        let mut others = Vec::new();
        for n in 0..300 {
            others.push(alice.add(peer, "name=other", &n.to_string()).await);
        }
        let before = used_bytes(&alice, peer).await;
        alice.ctl(peer, &format!("pin rm --ns {}", others.join(" ")));
        assert!(
            alice
                .run(peer, "folder rm photos")
                .1
                .contains("trash restore --removal")
        );
        alice.ctl(peer, "trash restore --all");
        assert_eq!(used_bytes(&alice, peer).await, before);
        assert_eq!(alice.get(peer, "/allocations").await.len(), 304);
    });
}

#[test]
fn full_peer_accepts_unchanged_save() {
    run_test(async {
        let setup = Setup::with_peers(1)
            .with_env("CLUSTER_REPLICATIONFACTORMIN", "1")
            .with_env("CLUSTER_REPLICATIONFACTORMAX", "1");
        let (mut cluster, operator) = start_with_login(setup).await;
        let peer = &cluster.peers[0];
        write_data(peer);
        let first = save_until_cached(&operator, peer, "").await;
        let command = "folder save --replication 3 data photos";
        operator.refused(peer, command, "needs 3 peers, and only 1 can store it");

        assert_eq!(cluster.peers[0].stop().await, Some(0));
        cluster.peers[0].set_env("CLUSTER_EMBEDDED_STORAGEMAXBYTES", "1000000");
        cluster.restart(0).await;
        let peer = &cluster.peers[0];
        write(peer, "other", "other");
        wait_until("a full peer", LIMIT, || async {
            let (_, printed) = operator.run(peer, "add other");
            printed
                .contains("not enough peers")
                .then_some(())
                .ok_or(printed)
        })
        .await;
        for flags in ["", "--read-all "] {
            let saved = save(&operator, peer, flags);
            assert_eq!(
                (&saved["cid"], &saved["unchanged"]),
                (&first["cid"], &true.into())
            );
        }
    });
}
