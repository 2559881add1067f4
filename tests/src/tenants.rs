//! Starts a cluster with a login, and acts as its operator or with a token.

use std::{process::Command, time::Duration};

use serde_json::Value;

use crate::{Cluster, Peer, Response, Setup, binary, http, wait_until};

const LIMIT: Duration = Duration::from_secs(60);
/// User and password of the operator.
pub const LOGIN: &str = "operator:password";

/// Starts peers whose APIs all require a login. Returns when all accept writes and offer space.
pub async fn start_with_login(setup: Setup) -> (Cluster, User) {
    let setup = setup
        .with_closed_api()
        .with_env("CLUSTER_API_BASICAUTHCREDENTIALS", LOGIN);
    let cluster = Cluster::start(setup).await;
    for peer in &cluster.peers {
        wait_until("a peer that accepts writes", LIMIT, || async {
            http::ok(peer.request("GET", "/health/ready?for=write").await)
        })
        .await;
    }
    let (code, token, error) = cluster.peers[0].ctl(&[
        "--basic-auth",
        LOGIN,
        "--force-http",
        "token",
        "create",
        "root",
        "--scope",
        "admin",
    ]);
    assert_eq!(code, 0, "{error}");
    let operator = User(secret(&token));
    for peer in &cluster.peers {
        wait_until("the metrics of all peers", LIMIT, || async {
            let overview: Value = http::ok(Ok(operator
                .call(peer.rest_port(), "GET /overview", "")
                .await))?
            .json()
            .unwrap();
            let ready = overview["peers"]
                .as_array()
                .unwrap()
                .iter()
                .filter(|peer| peer["free_bytes"].is_u64());
            let (count, voters) = (cluster.peers.len(), overview["voters"].as_u64().unwrap());
            (ready.count() == count && voters + 2 > count as u64)
                .then_some(())
                .ok_or(overview.to_string())
        })
        .await;
    }
    (cluster, operator)
}

fn secret(printed: &str) -> String {
    let found = printed
        .split_whitespace()
        .find(|word| word.starts_with("ict_"));
    found
        .unwrap_or_else(|| panic!("no token in {printed}"))
        .to_owned()
}

/// Client with a token.
#[derive(Debug, Clone)]
pub struct User(pub String);

impl User {
    /// Runs `ipfs-cluster-ctl`. Returns the exit code and all output.
    pub fn run(&self, peer: &Peer, command: &str) -> (i32, String) {
        let mut ctl = Command::new(binary::ctl());
        ctl.env_clear()
            .env("IPFS_CLUSTER_TOKEN", &self.0)
            .env("XDG_CACHE_HOME", peer.dir.join("cache"))
            .current_dir(&peer.dir);
        let output = ctl
            .args(["--force-http", "--host", &peer.addresses().rest[0]])
            .args(command.split(' '))
            .output()
            .unwrap();
        (
            output.status.code().unwrap_or(-1),
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
        )
    }

    /// Runs a command that has to succeed.
    #[track_caller]
    pub fn ctl(&self, peer: &Peer, command: &str) -> String {
        let (code, printed) = self.run(peer, command);
        assert_eq!(code, 0, "{command}: {printed}");
        printed
    }

    /// Runs a command that has to fail for a cause.
    #[track_caller]
    pub fn refused(&self, peer: &Peer, command: &str, cause: &str) {
        let (code, printed) = self.run(peer, command);
        assert!(code != 0 && printed.contains(cause), "{command}: {printed}");
    }

    /// Creates a token with the arguments of `token create`.
    #[track_caller]
    pub fn token(&self, peer: &Peer, arguments: &str) -> Self {
        Self(secret(
            &self.ctl(peer, &format!("token create {arguments}")),
        ))
    }

    /// Creates a tenant with the domain `NAME.test` and further flags. Returns its administrator.
    #[track_caller]
    pub fn tenant(&self, peer: &Peer, name: &str, flags: &str) -> Self {
        self.ctl(
            peer,
            format!("tenant create {name} --domain {name}.test {flags}").trim_end(),
        );
        self.token(peer, &format!("{name}-admin --tenant {name} --scope admin"))
    }

    /// Sends a request such as `GET /pins`. The body of an upload becomes a file.
    pub async fn try_call(
        &self,
        port: u16,
        request: &str,
        body: &[u8],
    ) -> std::io::Result<Response> {
        let (method, path) = request.split_once(' ').unwrap();
        let login = match self.0.is_empty() {
            true => String::new(),
            false => format!("Authorization: Bearer {}\r\n", self.0),
        };
        match [
            "/add",
            "/api/v0/add",
            "/api/v0/block/put",
            "/api/v0/dag/import",
            "/api/v0/dag/put",
            "/api/v0/files/write",
        ]
        .contains(&path.split('?').next().unwrap())
        {
            true => http::upload_with(port, path, &login, body).await,
            false => http::send(port, method, path, &login, body).await,
        }
    }

    /// Like [`Self::try_call`], for a peer that runs.
    pub async fn call(&self, port: u16, request: &str, body: &str) -> Response {
        self.try_call(port, request, body.as_bytes())
            .await
            .unwrap_or_else(|e| panic!("{request}: {e}"))
    }

    /// Returns the JSON values of a successful `GET` from the REST API.
    pub async fn get(&self, peer: &Peer, path: &str) -> Vec<Value> {
        let response = self
            .call(peer.rest_port(), &format!("GET {path}"), "")
            .await;
        assert!(
            matches!(response.status, 200 | 204),
            "{path}: {}",
            response.text()
        );
        response.items().unwrap()
    }

    /// Uploads a file, and returns its CID.
    pub async fn add(&self, peer: &Peer, query: &str, content: &str) -> String {
        let response = self
            .call(peer.rest_port(), &format!("POST /add?{query}"), content)
            .await;
        assert_eq!(response.status, 200, "{}", response.text());
        response.last("cid")
    }

    /// Waits until the output of a command contains a text.
    pub async fn wait_for(&self, peer: &Peer, command: &str, text: &str) {
        wait_until(text, LIMIT, || {
            let (_, printed) = self.run(peer, command);
            std::future::ready(printed.contains(text).then_some(()).ok_or(printed))
        })
        .await;
    }
}
