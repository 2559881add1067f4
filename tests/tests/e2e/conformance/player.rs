//! Sends recorded requests and compares the responses.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use ipfs_cluster_tests::{Cluster, Peer, Response, http};

use super::{
    bodies,
    compare::{Comparison, Depth},
    differences::{self, Expectation},
    id_map::IdMap,
    openapi::OpenApi,
    recording::{Record, group},
    tls, tokens,
};

/// Time limit until a response matches, because pins and status tables need time.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Compared headers.
const HEADERS: &[&str] = &[
    "content-type",
    "vary",
    "trailer",
    "location",
    "www-authenticate",
    "cache-control",
    "x-chunked-output",
    "x-stream-output",
    "x-custom",
    "server",
    "allow",
    "access-control-allow-origin",
    "access-control-allow-methods",
    "access-control-allow-headers",
    "access-control-allow-credentials",
    "access-control-expose-headers",
    "access-control-max-age",
];

/// API of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Api {
    Rest,
    Proxy,
    PinningService,
    /// REST API with TLS.
    Tls,
}

impl Api {
    fn port(self, peer: &Peer) -> u16 {
        match self {
            Self::Rest | Self::Tls => peer.rest_port(),
            Self::Proxy => peer.proxy_port(),
            Self::PinningService => peer.pinning_port(),
        }
    }
}

/// Plays the exchanges of a group.
#[derive(Debug)]
pub(crate) struct Replay {
    group: &'static str,
    api: Api,
    depth: Depth,
    records: Vec<Record>,
    names: IdMap,
    /// CIDs in responses of exchanges that were not played.
    ignored_cids: BTreeSet<String>,
    /// Document of the REST API, if responses are validated.
    openapi: Option<OpenApi>,
    failures: Vec<String>,
}

impl Replay {
    /// Loads a group. The first peer of the cluster receives the requests.
    pub(crate) async fn new(group_name: &'static str, api: Api, cluster: &Cluster) -> Self {
        let names = match api {
            // The only exchange contains no peer ID.
            Api::Tls => IdMap::default(),
            _ => IdMap::of(cluster).await,
        };
        let records = group(group_name);
        let ignored_cids = records
            .iter()
            .filter(|r| differences::of(group_name, &r.name) != Expectation::Equal)
            .flat_map(|r| cids(&r.response.body))
            .collect();
        Self {
            group: group_name,
            api,
            depth: Depth::Values,
            records,
            names,
            ignored_cids,
            openapi: None,
            failures: Vec::new(),
        }
    }

    /// Enables the validation of responses against the OpenAPI document.
    pub(crate) async fn with_openapi(mut self, cluster: &Cluster, authorization: &str) -> Self {
        self.openapi = Some(OpenApi::of(&cluster.peers[0], authorization).await);
        self
    }

    /// Compares only types and keys.
    pub(crate) fn compare_shapes(mut self) -> Self {
        self.depth = Depth::Shapes;
        self
    }

    /// Plays all exchanges before the one with this name.
    pub(crate) async fn until(&mut self, name: &str, cluster: &Cluster) {
        assert!(self.records.iter().any(|r| r.name == name), "{name}");
        while self.records.first().is_some_and(|r| r.name != name) {
            self.next(cluster).await;
        }
    }

    /// Sends one request that must succeed, without comparing the response.
    pub(crate) async fn send_unchecked(&mut self, name: &str, cluster: &Cluster) {
        let record = self.records.iter().find(|r| r.name == name).unwrap();
        let response = self.send(record, cluster).await.unwrap();
        assert_eq!(response.status, 200, "{name}: {}", response.text());
    }

    /// Plays the remaining exchanges. Panics with all differences.
    pub(crate) async fn finish(mut self, cluster: &Cluster) {
        while !self.records.is_empty() {
            self.next(cluster).await;
        }
        assert!(
            self.failures.is_empty(),
            "{} responses of {} differ:\n{}",
            self.failures.len(),
            self.group,
            self.failures.join("\n")
        );
    }

    async fn next(&mut self, cluster: &Cluster) {
        let record = self.records.remove(0);
        let expectation = differences::of(self.group, &record.name);
        if expectation == Expectation::NotCompared {
            return;
        }
        let begun = Instant::now();
        let is_read = matches!(record.method.as_str(), "GET" | "HEAD" | "OPTIONS");
        let found = loop {
            let response = self.send(&record, cluster).await;
            let found = match &response {
                Ok(response) => {
                    let mut found = self.verify(&record, response, &expectation);
                    if let Some(openapi) = &mut self.openapi {
                        found.extend(openapi.verify(&record.method, &record.path, response));
                    }
                    found
                }
                Err(e) => vec![format!("no response: {e}")],
            };
            if found.is_empty() || !is_read || begun.elapsed() > TIMEOUT {
                break found;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        };
        if !found.is_empty() {
            let line = format!(
                "{} {}\n    {}",
                record.name,
                record.path,
                found.join("\n    ")
            );
            self.failures.push(line);
        }
    }

    /// Plays only these exchanges, even if they are listed as different. Calls `before` for each
    /// exchange.
    pub(crate) async fn replay_only(
        mut self,
        names: &[&str],
        cluster: &Cluster,
        before: impl Fn(&Record),
    ) {
        for name in names {
            let record = self.records.iter().find(|r| r.name == *name).cloned();
            let record = record.unwrap_or_else(|| panic!("{name} was recorded"));
            before(&record);
            let found = match self.send(&record, cluster).await {
                Ok(response) => self.verify(&record, &response, &Expectation::Equal),
                Err(e) => vec![format!("no response: {e}")],
            };
            if !found.is_empty() {
                let line = format!("{name} {}\n    {}", record.path, found.join("\n    "));
                self.failures.push(line);
            }
        }
        self.records.clear();
        self.finish(cluster).await;
    }

    async fn send(&self, record: &Record, cluster: &Cluster) -> std::io::Result<Response> {
        let body = bodies::bytes(&record.body);
        let own = ["connection", "host", "content-length"];
        let headers: String = record
            .headers
            .iter()
            .filter(|(name, _)| !own.contains(&name.to_lowercase().as_str()))
            .map(|(name, value)| {
                let value = self.names.translate(value);
                format!("{name}: {}\r\n", tokens::renew(&value))
            })
            .collect();
        let port = self.api.port(&cluster.peers[0]);
        let mut path = self.names.translate(&record.path);
        // In Go IPFS Cluster, this repeated upload erases the name. Here, the client has to ask for that.
        if record.name == "add-dir-nonrecursive" && path == "/add" {
            path.push_str("?replace=true");
        }
        let body = match String::from_utf8(body) {
            Ok(text) => self.names.translate(&text).into_bytes(),
            Err(e) => e.into_bytes(),
        };
        if self.api == Api::Tls && record.name != "plain-http-on-tls-port" {
            let stream = tls::connect(port, tls::Client::Usual).await?;
            return http::send_over(stream, &record.method, &path, &headers, &body).await;
        }
        http::send(port, &record.method, &path, &headers, &body).await
    }

    fn verify(
        &self,
        record: &Record,
        response: &Response,
        expectation: &Expectation,
    ) -> Vec<String> {
        if let Expectation::Differs { status, body } = expectation {
            let mut found = Vec::new();
            if response.status != *status {
                found.push(format!(
                    "status: expected {status}, ours {}",
                    response.status
                ));
            }
            if !response.text().contains(*body) {
                found.push(format!(
                    "body: expected {body:?}, ours {:?}",
                    response.text()
                ));
            }
            return found;
        }
        let recorded = &record.response;
        if recorded.status != Some(response.status) {
            let ours = format!("{} {:.300}", response.status, response.text());
            return vec![format!(
                "status: recorded {:?}, ours {ours}",
                recorded.status
            )];
        }
        let mut found = self.headers(record, response);
        let mut comparison = Comparison::new(self.depth);
        comparison.ignored_cids = self.ignored_cids.clone();
        comparison.allocations_fixed = record.path.contains("user-allocations");
        comparison.may_lack_entries = record.path.contains("pin/ls");
        let want = self.names.translate(&recorded.body);
        let is_list = record.method == "GET"
            || record.path.contains("recover")
            || record.path.contains("pin/ls");
        found.extend(comparison.bodies(&want, &response.text(), is_list));
        found
    }

    fn headers(&self, record: &Record, response: &Response) -> Vec<String> {
        let mut found = Vec::new();
        let ours = |name: &str| -> Vec<String> {
            let all = response.headers.iter().filter(|(n, _)| n == name);
            all.map(|(_, value)| value.clone()).collect()
        };
        for name in HEADERS {
            let want = record.response.headers.get(*name).into_iter().flatten();
            let want: Vec<String> = want.map(|value| self.names.translate(value)).collect();
            // The HTTP library omits the trailer header of responses without a body.
            let bodiless = *name == "trailer" && response.status == 204;
            // The addresses of a node that was never available are unknown.
            let unknown = *name == "access-control-expose-headers" && self.group.ends_with("down");
            // Responses that are streamed only here have an additional trailer.
            let streamed = *name == "trailer" && want.is_empty();
            if want != ours(name) && !bodiless && !streamed && !unknown {
                found.push(format!(
                    "header {name}: recorded {want:?}, ours {:?}",
                    ours(name)
                ));
            }
        }
        let want = record.response.trailers.get("x-stream-error").cloned();
        let got = Some(ours("x-stream-error")).filter(|list| !list.is_empty());
        if want != got && self.depth == Depth::Values {
            found.push(format!("trailer: recorded {want:?}, ours {got:?}"));
        }
        found
    }
}

/// Returns the CIDs in a response.
fn cids(body: &str) -> Vec<String> {
    let tokens = body.split(|c: char| !c.is_ascii_alphanumeric());
    let is_cid =
        |token: &&str| token.starts_with("Qm") && token.len() == 46 || token.starts_with("baf");
    tokens.filter(is_cid).map(str::to_owned).collect()
}
