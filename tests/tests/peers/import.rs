//! Imports the pins of Kubo and of Go IPFS Cluster.

use std::{
    fs,
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

use ipfs_cluster_tests::{
    Cluster, Peer, Setup,
    cluster::{free_port, loopback_env},
    http, random_bytes, run_test,
    util::repository,
    wait_until,
};
use serde_json::Value;

use crate::kubo::KuboDaemon;

/// Service of Go IPFS Cluster. `tests/peers/install` does not install it.
pub(crate) const GO_CLUSTER: &str = "target/peers/go-cluster/ipfs-cluster-service";

pub(crate) fn succeed(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

async fn pin(peer: &Peer, cid: &str) -> Value {
    let pin = peer.request("GET", &format!("/allocations/{cid}")).await;
    pin.unwrap().json().unwrap()
}

async fn cat(peer: &Peer, path: &str) -> Vec<u8> {
    let path = format!("/api/v0/cat?arg={path}");
    let response = http::request(peer.proxy_port(), "POST", &path).await;
    response.unwrap().body
}

pub(crate) fn kubo_pins() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let file = peer.dir.join("file");
        let path = file.to_str().unwrap();
        fs::write(&file, random_bytes(300_000)).unwrap();
        let run = |args: &[&str]| succeed(kubo.command().args(args));
        let cid = run(&["add", "-Q", "--pin=false", path]);
        run(&["pin", "add", "--name", "photos", &cid]);
        let url = format!("http://127.0.0.1:{}/api/v0", kubo.api_port());
        let import = ["import", "--wait", &url];
        let (code, out, err) = peer.ctl(&import);
        assert_eq!(code, 0, "{out}{err}");
        assert!(out.contains("Nothing of the source would be lost"), "{out}");
        assert_eq!(pin(peer, &cid).await["name"], "photos");

        let mutable = random_bytes(5000);
        fs::write(&file, &mutable).unwrap();
        run(&["add", "-Q", "--pin=false", "--to-files", "/notes", path]);
        let root = run(&["files", "stat", "--hash", "/"]);
        run(&["key", "gen", "blog"]);
        let (code, out, err) = peer.ctl(&import);
        assert!(code == 4 && out.contains("lacks: blog\n"), "{out}{err}");
        assert_eq!(pin(peer, &root).await["name"], "mutable files of Kubo");
        assert!(
            err.contains("files of Kubo are at / in `ipfs files`"),
            "{err}"
        );
        assert!(peer.ctl(&["ls", "ipfs-files"]).1.contains("notes"));

        run(&["key", "export", "-o", path, "blog"]);
        assert_eq!(peer.ctl(&["key", "import", "blog", path]).0, 0);
        let (code, out, err) = peer.ctl(&import);
        assert_eq!(code, 0, "{out}{err}");
        run(&["name", "publish", "--offline", "--allow-offline", &cid]);
        let (code, out, err) = peer.ctl(&import);
        let line = format!("publishes /ipfs/{cid} with its key `self`");
        assert!(code == 4 && out.contains(&line), "{out}{err}");
        drop(kubo);
        assert_eq!(cat(peer, &format!("{root}/notes")).await, mutable);
    });
}

/// Peer of Go IPFS Cluster on loopback.
struct GoPeer {
    child: Child,
    rest_port: u16,
    pinning_port: u16,
}

impl Drop for GoPeer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl GoPeer {
    async fn start(dir: &Path, kubo: &KuboDaemon) -> Self {
        let (rest_port, pinning_port) = (free_port(), free_port());
        let ports = [
            ("CLUSTER_RESTAPI_HTTPLISTENMULTIADDRESS", rest_port),
            ("CLUSTER_PINSVCAPI_HTTPLISTENMULTIADDRESS", pinning_port),
            ("CLUSTER_IPFSHTTP_NODEMULTIADDRESS", kubo.api_port()),
            ("CLUSTER_IPFSPROXY_NODEMULTIADDRESS", kubo.api_port()),
        ];
        let command = || {
            let mut command = Command::new(repository().join(GO_CLUSTER));
            command
                .env_clear()
                .envs(loopback_env("go"))
                .env("HOME", dir);
            command.envs(ports.map(|(key, port)| (key, format!("/ip4/127.0.0.1/tcp/{port}"))));
            command.arg("--config").arg(dir);
            command
        };
        succeed(command().args(["init", "--consensus", "crdt"]));
        let child = command().arg("daemon").stderr(Stdio::null()).spawn();
        let peer = Self {
            child: child.unwrap(),
            rest_port,
            pinning_port,
        };
        wait_until("the Go peer", Duration::from_secs(60), || async {
            match http::request(rest_port, "GET", "/monitor/metrics/freespace").await {
                Ok(response) if response.text().contains("freespace") => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
        peer
    }
}

pub(crate) fn go_cluster_pins() {
    run_test(async {
        let kubo = KuboDaemon::offline();
        let dir = tempfile::tempdir().unwrap();
        let go = GoPeer::start(dir.path(), &kubo).await;
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let [rest, pinning] =
            [go.rest_port, go.pinning_port].map(|p| format!("http://127.0.0.1:{p}"));
        let (code, out, err) = peer.ctl(&["import", &pinning]);
        assert!(code == 4 && err.contains("from the REST API"), "{out}{err}");

        let (small, large) = (random_bytes(1000), random_bytes(1_500_000));
        let plain = http::add(go.rest_port, "name=small&meta-a=b", &small).await;
        let path = "/add?name=large&shard=true&shard-size=600000&replication=1";
        let added = http::upload(go.rest_port, path, &large).await;
        let added = added.unwrap().items().unwrap();
        let file = added.iter().find(|line| line["name"] == "f").unwrap();
        let sharded = file["cid"].as_str().unwrap().to_owned();
        let (code, out, err) = peer.ctl(&["import", "--dry-run", &pinning]);
        assert!(code == 4 && err.contains("from the REST API"), "{out}{err}");
        let (code, out, err) = peer.ctl(&["import", "--wait", &rest]);
        assert_eq!(code, 0, "{out}{err}");
        assert!(
            out.contains(" parts of sharded pins\ncopies: 2 safe"),
            "{out}"
        );
        drop((go, kubo));
        assert_eq!(pin(peer, &plain).await["metadata"]["a"], "b");
        assert_eq!(pin(peer, &sharded).await["mode"], "recursive");
        assert_eq!(cat(peer, &plain).await, small);
        assert_eq!(cat(peer, &sharded).await, large);
    });
}
