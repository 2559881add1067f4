//! Uses the REST API through nginx, which drops trailers and stops a request when its response starts.

use std::{
    fs,
    process::{Child, Command},
    time::Duration,
};

use ipfs_cluster_tests::{
    Cluster, Setup, binary, cluster::free_port, http, random_bytes, run_test, wait_until,
};
use serde_json::json;
use tempfile::TempDir;

pub(crate) const NGINX: &str = "/usr/sbin/nginx";

/// Directives of the tested proxies: the defaults, and a proxy that streams requests.
const PROXIES: [&str; 2] = [
    "",
    "proxy_http_version 1.1; proxy_request_buffering off; proxy_set_header X-Real-IP $remote_addr;",
];

struct Nginx {
    child: Child,
    dir: TempDir,
    port: u16,
}

impl Drop for Nginx {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Nginx {
    async fn start(target: u16, directives: &str) -> Self {
        let (dir, port) = (tempfile::tempdir().unwrap(), free_port());
        let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
        let paths = paths
            .map(|name| format!("{name}_temp_path {name};"))
            .concat();
        let config = format!(
            "daemon off; master_process off; pid nginx.pid; events {{}}
            http {{ access_log off; client_max_body_size 30m; {paths}
                server {{ listen 127.0.0.1:{port};
                    location / {{ proxy_pass http://127.0.0.1:{target}; {directives} }} }} }}"
        );
        fs::write(dir.path().join("nginx.conf"), config).unwrap();
        let mut command = Command::new(NGINX);
        command.arg("-p").arg(dir.path());
        command.args(["-c", "nginx.conf", "-e", "stderr"]);
        let child = command.spawn().unwrap();
        let nginx = Self { child, dir, port };
        wait_until("start of nginx", Duration::from_secs(30), || async {
            let response = http::request(port, "GET", "/health").await;
            response.map_err(|e| e.to_string())
        })
        .await;
        nginx
    }

    fn ctl(&self, args: &[&str]) -> (i32, String, String) {
        binary::run_ctl(&format!("127.0.0.1:{}", self.port), args)
    }

    /// Writes a file and returns its path.
    fn file(&self, name: &str, bytes: &[u8]) -> String {
        let path = self.dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, bytes).unwrap();
        path.to_str().unwrap().to_owned()
    }
}

pub(crate) fn large_upload() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        for directives in PROXIES {
            let nginx = Nginx::start(cluster.peers[0].rest_port(), directives).await;
            let video = random_bytes(24 << 20);
            let index = nginx.file("site/index.html", b"hello");
            nginx.file("site/video", &video);
            let site = index.strip_suffix("/index.html").unwrap();
            let (code, _, error) = nginx.ctl(&["site", "deploy", site, "a.localhost"]);
            assert_eq!(code, 0, "{error}");
            let (code, cid, error) = nginx.ctl(&["add", "-rQ", site]);
            assert_eq!(code, 0, "{error}");
            let copy = format!("{site}-copy");
            let (code, _, error) = nginx.ctl(&["get", cid.trim(), "-o", &copy]);
            assert_eq!(code, 0, "{error}");
            assert!(fs::read(format!("{copy}/video")).unwrap() == video);
            // Other clients request no frames.
            let response = http::upload(nginx.port, "/add?progress=true", &video).await;
            assert!(response.unwrap().text().contains("\"cid\":\"Qm"));
        }
    });
}

pub(crate) fn errors() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        // The error of a denied leaf follows the first bytes of its file.
        let bytes = random_bytes(600_000);
        let cid = http::add(peer.rest_port(), "cid-version=1", &bytes).await;
        let leaf = &bytes[512 * 1024..];
        let leaf = http::add(peer.rest_port(), "cid-version=1&only-hash=true", leaf).await;
        assert_eq!(peer.ctl(&["deny", "add", &leaf]).0, 0);
        for directives in PROXIES {
            let nginx = Nginx::start(peer.rest_port(), directives).await;
            let file = nginx.file("file", b"text");
            let (code, error, _) = nginx.ctl(&["add", "--replication", "5", &file]);
            assert!(code != 0 && error.contains("not enough peers"), "{error}");
            let response = http::upload(nginx.port, "/add?replication=5", b"text").await;
            assert_eq!(response.unwrap().status, 500);
            let (code, _, error) = nginx.ctl(&["cat", &cid]);
            assert!(code != 0 && error.contains("is denied"), "{error}");
        }
    });
}

pub(crate) fn refusal() {
    run_test(async {
        let setup = Setup::with_peers(1)
            .with_closed_api()
            .edit_config(|_, config| {
                config["api"]["restapi"]["basic_auth_credentials"] = json!({ "user": "password" });
            });
        let cluster = Cluster::start(setup).await;
        for directives in PROXIES {
            let nginx = Nginx::start(cluster.peers[0].rest_port(), directives).await;
            let (_, error, _) = nginx.ctl(&["add", &nginx.file("file", &vec![7; 24 << 20])]);
            assert!(error.contains("Code: 401"), "{error}");
        }
    });
}
