//! A version without a pin holds up the retention.

use std::fs;

use ipfs_cluster_tests::{Cluster, Setup};

use crate::{owners::run, run_test};

#[test]
fn version_without_a_pin_pushes_out_no_other() {
    run_test(async {
        let (cluster, dir) = (
            Cluster::start(Setup::with_peers(1)).await,
            tempfile::tempdir().unwrap(),
        );
        let peer = &cluster.peers[0];
        let save = |flags: &str, content: &str| {
            fs::write(dir.path().join("file"), content).unwrap();
            run(
                peer,
                0,
                &format!("folder save {flags}{} f", dir.path().display()),
            )
        };
        let is_readable = |n: &u8| peer.ctl(&["cat", &format!("f@{n}/file")]).0 == 0;
        let numbers = || Vec::from_iter((1..=5).filter(is_readable));
        save("--keep 3 ", "1");
        let second = save("", "2");
        save("", "3");
        let cid = second.split_whitespace().nth(2).unwrap();
        run(peer, 0, &format!("deny add --unpin {cid}"));
        let held = save("", "4");
        assert!(
            held.contains("f@2 has no pin of its own, so older versions stay"),
            "{held}"
        );
        peer.wait_for_ctl(&["overview"], "f@2 has no pin").await;
        assert_eq!(numbers(), [1, 3, 4]);

        // The pin of another owner can end at any time.
        run(peer, 0, &format!("deny rm {cid}"));
        run(peer, 0, &format!("pin add --no-status {cid}"));
        let set = run(peer, 0, "folder set --keep 3 f");
        assert!(
            set.contains("version 2, which has no pin of its own"),
            "{set}"
        );
        assert!(is_readable(&1));

        // The count has passed the version.
        assert!(!save("", "5").contains("has no pin"));
        assert_eq!(numbers(), [3, 4, 5]);
    });
}
