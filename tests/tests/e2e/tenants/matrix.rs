//! Calls each route and each command with each kind of token.
//!
//! The routes come from the OpenAPI document, and the commands from the manual, which another test compares with
//! the code. So a new one joins by itself, and has to refuse tenants until [`OPEN`] or [`OPEN_COMMANDS`] names it.

use std::{collections::BTreeMap, fs};

use ipfs_cluster_tests::{
    Peer, Response, Setup, random_cid,
    tenants::{User, start_with_login},
    util::repository,
};
use serde_json::{Value, json};

use super::write_site;
use crate::run_test;

/// Operations of the REST API that tenants may call.
const OPEN: &str = "add addProfile allocation allocations contentList contentRead contentStat copies keyAdd keyExport keyRemove \
    keyRename namePublish nameResolve names pin pinBulk pinPath previewRemove previewSet site siteHistory \
    siteRemove siteRollback siteSet \
    siteTokenCreate sites status statusAll tenant tokenCreate tokenRevoke tokens unpin unpinPath version \
    filesImport filesRestore folder folderDiff folderHistory folderRemove folderSet folderVersion folderVersionRemove folders \
    uploadBlocks uploadFinish uploadMissing uploadStart \
    openapi uploadLinkCreate pinSet syncedPins trash trashEmpty trashInfo trashRestore";
/// Commands of the IPFS API that tenants may call.
const OPEN_COMMANDS: &str = "add block/get block/put block/stat cat dag/export dag/get dag/import dag/put dag/resolve \
    files/chcid files/cp files/flush files/ls files/mkdir files/mv files/read files/rm files/stat files/write \
    get id ls pin/add pin/ls pin/rm pin/update resolve version";
/// Operations that the token for one site may call.
const OPEN_TO_SITES: &str = "add allocation copies previewRemove previewSet site siteHistory siteRollback siteSet version \
    uploadBlocks uploadFinish uploadMissing uploadStart";
const SCOPES: [&str; 3] = ["read", "pin", "admin"];
const PEER: &str = "12D3KooWD3eckifWpRn9wQpMG9R9hX3sD158z7EqHWmweQAJU5SA";

/// Identifiers of the things of one owner, by the names of the path parameters.
type Things = BTreeMap<&'static str, String>;

fn things(name: &str, cid: String, request: String, ipns: String) -> Things {
    let named = [
        ("host", format!("{name}.test")),
        ("name", format!("{name}-key")),
        ("label", format!("{name}-key")),
    ];
    named
        .into_iter()
        .chain([
            ("hash", cid.clone()),
            ("path", cid),
            ("id", request),
            ("ipns", ipns),
        ])
        .collect()
}

/// Gives an owner a pin, a request, a site, a name and a token.
async fn fill(user: &User, peer: &Peer, name: &str) -> (Things, Vec<String>) {
    let cid = user
        .add(peer, &format!("name={name}-file&meta-k={name}-value"), name)
        .await;
    let body = json!({"cid": cid, "name": format!("{name}-request")}).to_string();
    let request: Value = user
        .call(peer.pinning_port(), "POST /pins", &body)
        .await
        .json()
        .unwrap();
    write_site(peer, name);
    for command in [
        format!("site deploy site {name}.test"),
        format!("key gen {name}-key"),
        format!("name publish --key {name}-key {cid}"),
    ] {
        user.ctl(peer, &command);
    }
    user.token(peer, &format!("{name}-key --scope read"));
    let find = async |path, key: &str| {
        let all = user.get(peer, path).await.remove(0);
        let own = all
            .as_array()
            .unwrap()
            .iter()
            .find(|one| one.to_string().contains(name));
        own.unwrap()[key]
            .as_str()
            .unwrap()
            .trim_start_matches("/ipfs/")
            .to_owned()
    };
    let (site, ipns) = (find("/sites", "target").await, find("/names", "name").await);
    let id = request["requestid"].as_str().unwrap().to_owned();
    let texts = ["file", "value", "request"].map(|kind| format!("{name}-{kind}"));
    let secrets = texts
        .into_iter()
        .chain([name.to_owned(), cid.clone(), id.clone(), site, ipns.clone()])
        .collect();
    (things(name, cid, id, ipns), secrets)
}

/// Route or command.
struct Endpoint {
    port: u16,
    /// Method and path with parameters.
    request: String,
    /// `None` without a login.
    scope: Option<String>,
    is_open: bool,
    is_open_to_sites: bool,
}

impl Endpoint {
    async fn call(&self, user: &User, things: &Things) -> Response {
        let mut request = self
            .request
            .replace("{namespace}", "ipfs")
            .replace("{peer}", PEER)
            .replace("{version}", "1")
            .replace("{file}", "app.js");
        for (key, value) in things {
            request = request.replace(&format!("{{{key}}}"), value);
        }
        let cid = &things["hash"];
        let body = match self.request.as_str() {
            "POST /sites/{host}" | "POST /names/{name}/publish" => json!({"target": cid}),
            "POST /keys/{label}" => json!({}),
            "POST /keys/{label}/rename" => json!({"label": things["label"]}),
            route if route.ends_with("/tokens") => json!({"name": "new", "scope": "pin"}),
            _ => json!({"cid": cid}),
        };
        let query = if request.contains('?') {
            ""
        } else {
            &format!("?arg={cid}")
        };
        let query = if request.ends_with("/copies") {
            &format!("?cids={cid}")
        } else {
            query
        };
        user.call(self.port, &(request + query), &body.to_string())
            .await
    }
}

fn is_in(list: &str, name: &str) -> bool {
    list.split(' ').any(|open| open == name)
}

async fn rest_routes(peer: &Peer, operator: &User) -> Vec<Endpoint> {
    let (document, mut all) = (
        operator.get(peer, "/openapi.json").await.remove(0),
        Vec::new(),
    );
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let id = operation["operationId"].as_str().unwrap();
            all.push(Endpoint {
                port: peer.rest_port(),
                request: format!("{} {path}", method.to_uppercase()),
                scope: operation["x-scope"].as_str().map(str::to_owned),
                is_open: is_in(OPEN, id),
                is_open_to_sites: is_in(OPEN_TO_SITES, id),
            });
        }
    }
    all
}

/// Returns the served commands, and some others.
fn commands() -> Vec<String> {
    let manual = fs::read_to_string(repository().join("docs/reference/ipfs-api.md")).unwrap();
    let table = manual
        .split_once("| topic | served commands |")
        .unwrap()
        .1
        .split_once("\n\n")
        .unwrap()
        .0;
    let listed =
        table
            .split('`')
            .skip(1)
            .step_by(2)
            .chain(["config show", "shutdown", "pin ls/{hash}"]);
    listed.map(|command| command.replace(' ', "/")).collect()
}

async fn endpoints(peer: &Peer, operator: &User) -> Vec<Endpoint> {
    let mut all = rest_routes(peer, operator).await;
    let mut add = |port, request: String, scope: &str, is_open| {
        all.push(Endpoint {
            port,
            request,
            scope: Some(scope.to_owned()),
            is_open,
            is_open_to_sites: false,
        })
    };
    for request in [
        "GET /pins",
        "POST /pins",
        "GET /pins/{id}",
        "POST /pins/{id}",
        "DELETE /pins/{id}",
    ] {
        add(
            peer.pinning_port(),
            request.to_owned(),
            if request.starts_with("GET") {
                "read"
            } else {
                "pin"
            },
            true,
        );
    }
    add(
        peer.pinning_port(),
        "POST /token".to_owned(),
        "admin",
        false,
    );
    for command in commands() {
        let writes = is_in(
            "add block/put dag/import dag/put files/chcid files/cp files/mkdir files/mv files/rm files/write \
             pin/add pin/rm pin/update",
            &command,
        );
        let is_open = is_in(OPEN_COMMANDS, command.trim_end_matches("/{hash}"));
        let arguments = match command.as_str() {
            "pin/update" => "?arg={hash}&arg=bafkqaaa",
            "files/stat" => "?arg=/ipfs/{hash}",
            "block/put" | "dag/put" => "?pin=true",
            _ => "",
        };
        for port in [peer.rest_port(), peer.proxy_port(), peer.ipfs_rpc_port()] {
            add(
                port,
                format!("POST /api/v0/{command}{arguments}"),
                if writes { "pin" } else { "read" },
                is_open && port != peer.ipfs_rpc_port(),
            );
        }
    }
    // Removals come last, so that the other calls find something.
    all.sort_by_key(|endpoint| {
        ["DELETE ", "/rm", "/update", "POST /pins/{id}"]
            .iter()
            .any(|word| endpoint.request.contains(word))
    });
    all
}

fn permits(scope: &str, endpoint: &Endpoint) -> bool {
    let rank = |scope: &str| SCOPES.iter().position(|known| *known == scope);
    rank(scope) >= endpoint.scope.as_deref().and_then(rank)
}

/// Returns all that an owner has.
async fn inventory(user: &User, peer: &Peer) -> Vec<Value> {
    let mut all = Vec::new();
    for path in ["/allocations", "/sites", "/names", "/tokens"] {
        all.extend(user.get(peer, path).await);
    }
    // Other owners can change the copies, and peers publish in the background.
    let keys = ["cid", "name", "metadata", "host", "target", "key"];
    let items = all
        .into_iter()
        .flat_map(|one| one.as_array().cloned().unwrap_or_else(|| vec![one]));
    items
        .map(|item| keys.iter().map(|key| item[key].clone()).collect())
        .collect()
}

/// Sends requests, and collects the wrong responses.
struct Examiner {
    secrets: Vec<String>,
    wrong: Vec<String>,
}

impl Examiner {
    async fn check(
        &mut self,
        (who, user): (&str, &User),
        endpoint: &Endpoint,
        things: &Things,
        is_allowed: bool,
    ) {
        let response = endpoint.call(user, things).await;
        let text = format!("{:?} {}", response.headers, response.text());
        let is_refused = [401, 403].contains(&response.status)
            && !text.contains("domain of tenant")
            && !text.contains("only for the site");
        // A response may repeat what a request has named.
        self.secrets
            .retain(|secret| !things.values().any(|value| value.contains(secret)));
        let leaks = !endpoint.request.contains("/console")
            && !endpoint.request.contains("/openapi.json")
            && self.secrets.iter().any(|secret| text.contains(secret));
        if leaks || is_refused == (is_allowed || endpoint.scope.is_none()) {
            self.wrong.push(format!(
                "{who}: {} on {}: {} {text}",
                endpoint.request, endpoint.port, response.status
            ));
        }
    }
}

#[test]
fn each_endpoint_with_each_token_shows_nothing_of_others() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(1).with_ipfs_rpc()).await;
        let peer = &cluster.peers[0];
        let [alice, bob, suspended] =
            ["alice", "bobby", "carol"].map(|name| operator.tenant(peer, name, ""));
        operator.ctl(peer, "tenant set carol --suspended");
        let (own, _) = fill(&alice, peer, "alice").await;
        let (of_bob, secrets) = fill(&bob, peer, "bobby").await;
        let (of_operator, more) = fill(&operator, peer, "maple").await;
        let mut examiner = Examiner {
            secrets: [secrets, more].concat(),
            wrong: Vec::new(),
        };
        let (endpoints, before) = (
            endpoints(peer, &operator).await,
            inventory(&bob, peer).await,
        );
        assert!(endpoints.len() > 200, "{}", endpoints.len());
        let sites =
            [&alice, &operator].map(|owner| owner.token(peer, "ci --scope pin --site alice.test"));
        let token = |owner: &User, scope| {
            (
                scope,
                owner.token(peer, &format!("{scope} --scope {scope}")),
            )
        };
        let tenants = SCOPES.map(|scope| token(&alice, scope));
        let operators = ["read", "pin"].map(|scope| token(&operator, scope));
        let (nobody, mut refused) = (User(String::new()), vec![("suspended", &suspended)]);
        refused.push(("nobody", &nobody));
        for endpoint in &endpoints {
            let weak = operators
                .iter()
                .filter(|(scope, _)| !permits(scope, endpoint));
            for user in weak
                .map(|(scope, user)| (*scope, user))
                .chain(refused.clone())
            {
                examiner.check(user, endpoint, &own, false).await;
            }
        }
        // Alice first uses only her own things, because those of others become hers when she pins them.
        for things in [&own, &of_bob, &of_operator] {
            for endpoint in &endpoints {
                for user in &sites {
                    examiner
                        .check(("site", user), endpoint, things, endpoint.is_open_to_sites)
                        .await;
                }
                for (scope, user) in &tenants {
                    let is_allowed = endpoint.is_open && permits(scope, endpoint);
                    examiner
                        .check((scope, user), endpoint, things, is_allowed)
                        .await;
                }
            }
        }
        assert!(examiner.wrong.is_empty(), "{}", examiner.wrong.join("\n"));
        assert_eq!(inventory(&bob, peer).await, before);
        assert!(
            operator
                .ctl(peer, &format!("pin ls {}", of_operator["hash"]))
                .contains("maple-")
        );
    });
}

#[test]
fn foreign_and_unknown_identifiers_get_equal_responses() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(1).with_ipfs_rpc()).await;
        let peer = &cluster.peers[0];
        let [alice, bob] = ["alice", "bobby"].map(|name| operator.tenant(peer, name, ""));
        let (of_bob, _) = fill(&bob, peer, "bobby").await;
        let unknown = things(
            "ghost",
            random_cid(),
            "0".repeat(of_bob["id"].len()),
            PEER.to_owned(),
        );
        // Anyone who knows a CID can read its content.
        let words = [
            "GET ",
            "DELETE ",
            "/export",
            "/rename",
            "/rollback",
            "pin/ls",
            "pin/rm",
        ];
        let is_compared = |endpoint: &&Endpoint| {
            endpoint.is_open
                && words.iter().any(|word| endpoint.request.contains(word))
                && !["GET /ipfs/", "dag/"]
                    .iter()
                    .any(|word| endpoint.request.contains(word))
        };
        for endpoint in endpoints(peer, &operator).await.iter().filter(is_compared) {
            let seen = async |things: &Things| {
                let response = endpoint.call(&alice, things).await;
                let text = things
                    .values()
                    .fold(response.text(), |text, value| text.replace(value, "…"));
                (
                    response.status,
                    text.replace(|c: char| c.is_ascii_digit(), ""),
                )
            };
            assert_eq!(
                seen(&of_bob).await,
                seen(&unknown).await,
                "{}",
                endpoint.request
            );
        }
    });
}

#[test]
fn link_is_no_token_and_no_token_mends_one() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(1).with_ipfs_rpc()).await;
        let (peer, nobody) = (&cluster.peers[0], User(String::new()));
        let alice = operator.tenant(peer, "alice", "");
        let valid = super::apps::link(&alice, peer, json!({"max_size": 9})).await;
        let expired = super::apps::expired_link(&alice, peer).await;
        let (_, grant) = valid.split_once('?').unwrap();
        let unknown = things("ghost", random_cid(), "0".to_owned(), PEER.to_owned());
        for mut endpoint in endpoints(peer, &operator).await {
            let joint = if endpoint.request.contains('?') {
                '&'
            } else {
                '?'
            };
            endpoint.request = format!("{}{joint}{grant}", endpoint.request);
            let status = endpoint.call(&nobody, &unknown).await.status;
            assert_eq!(
                status == 401,
                endpoint.scope.is_some(),
                "{}",
                endpoint.request
            );
        }
        for user in [&nobody, &alice, &operator] {
            for path in [&expired, &format!("{valid}A"), &format!("{valid}&name=x")] {
                let response = user
                    .call(peer.rest_port(), &format!("POST {path}"), "x")
                    .await;
                assert_eq!(response.status, 403, "{path}");
            }
        }
    });
}
