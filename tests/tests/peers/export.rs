//! Kubo reads an export, and `import` reads the archives of Kubo.

use std::fs;

use ipfs_cluster_tests::{Cluster, Setup, http, random_bytes, run_test};

use crate::kubo::KuboDaemon;

pub(crate) fn kubo_reads_export() {
    run_test(async {
        let (kubo, cluster) = (
            KuboDaemon::offline(),
            Cluster::start(Setup::with_peers(1)).await,
        );
        let (peer, temp) = (&cluster.peers[0], tempfile::tempdir().unwrap());
        let (dir, bytes) = (temp.path().to_str().unwrap(), random_bytes(7_000_000));
        let cid = http::add(peer.rest_port(), "", &bytes).await;
        let exported = peer.ctl(&["export", "--archive-size", "3MB", dir]);
        assert_eq!(exported.0, 0, "{exported:?}");
        let paths = fs::read_dir(dir)
            .unwrap()
            .map(|entry| entry.unwrap().path());
        let cars = paths.filter(|path| path.extension().is_some_and(|e| e == "car"));
        let imported = kubo.command().args(["dag", "import"]).args(cars).output();
        assert!(imported.as_ref().unwrap().status.success(), "{imported:?}");
        assert!(kubo.run(&["pin", "ls", "--type=recursive"]).contains(&cid));
        let read = kubo.command().args(["cat", "--offline", &cid]).output();
        assert!(read.unwrap().stdout == bytes);

        let folder = kubo.run(&["add", "-rQ", dir]).trim().to_owned();
        let archive = kubo.command().args(["dag", "export", &folder]).output();
        let file = format!("{dir}/from-kubo");
        fs::write(&file, archive.unwrap().stdout).unwrap();
        let imported = peer.ctl(&["import", "--wait", &file]);
        assert_eq!(imported.0, 0, "{imported:?}");
        assert!(peer.ctl(&["ls", &folder]).1.contains("manifest.json"));
    });
}
