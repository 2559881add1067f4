//! Tests with recorded responses of Kubo (`tests/fixtures/kubo-rpc.jsonl`) and with invalid
//! responses.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use futures::{StreamExt, TryStreamExt};
use ipfs_cluster_protocol::{
    content::{self, Block},
    kubo::{Permit, Ticket, guard_block},
};
use ipfs_cluster_tests::stubs::http_server::{
    ReceivedRequest, ScriptedConnect, ScriptedServer, Step, addr, chunk, chunked_head, end, plain,
};
use serde::Deserialize;

use super::{abandoned::GRACE, pins::version_supports_pin_names, rpc::TAG_OPTION, *};
use crate::{SharedIpfs, connect_origins};

#[derive(Deserialize, Clone)]
struct Exchange {
    name: String,
    status: u16,
    body: String,
    trailers: BTreeMap<String, String>,
    t_head_s: f64,
    t_total_s: f64,
}

/// Returns a recorded response with its original delays.
fn recorded(name: &str) -> Vec<Step> {
    let all = include_str!("../../tests/fixtures/kubo-rpc.jsonl");
    let mut all = all.lines().map(|l| serde_json::from_str(l).unwrap());
    let it: Exchange = all.find(|e: &Exchange| e.name == name).expect(name);
    let mut steps = vec![Step::Wait(Duration::from_secs_f64(it.t_head_s))];
    steps.push(chunked_head(it.status));
    let lines: Vec<_> = it.body.split_inclusive('\n').collect();
    let pause = (it.t_total_s - it.t_head_s) / lines.len().max(1) as f64;
    for line in lines {
        steps.push(chunk(line));
        steps.push(Step::Wait(Duration::from_secs_f64(pause)));
    }
    steps.push(end(it.trailers.get("X-Stream-Error").map(String::as_str)));
    steps
}

/// Returns a node that sends the recorded response of each command.
fn replay(script: &'static [(&'static str, &'static str)]) -> Arc<ScriptedServer> {
    ScriptedServer::new(move |got| {
        let target = got.target.replace("/api/v0/", "");
        let found = script.iter().find(|(start, _)| target.starts_with(start));
        recorded(found.unwrap_or(&("", "unknown-command")).1)
    })
}

fn kubo(server: &Arc<ScriptedServer>) -> Kubo {
    let http = HttpClient::new(Arc::new(ScriptedConnect(server.clone())), addr());
    let kubo = Kubo::with_client(http, KuboTimeouts::default());
    without_leftovers(kubo)
}

/// Returns a new client that does not search for tickets.
fn without_leftovers(kubo: Kubo) -> Kubo {
    let late = Arc::<late::LateRequests>::default();
    late.found_tickets.set(()).unwrap();
    Kubo { late, ..kubo }
}

fn scripted_kubo(steps: impl Fn(&ReceivedRequest) -> Vec<Step> + Send + Sync + 'static) -> Kubo {
    kubo(&ScriptedServer::new(steps))
}

/// Returns the response to an unpin with a ticket.
fn removed() -> Vec<Step> {
    plain(200, &format!(r#"{{"Pins":["ticket","{ROOT}"]}}"#))
}

/// Returns a current Kubo that has the root of each pin.
fn with_root(
    steps: impl Fn(&ReceivedRequest) -> Vec<Step> + Send + Sync + 'static,
) -> Arc<ScriptedServer> {
    ScriptedServer::new(move |got| match command(&got.target) {
        "version" => recorded("version"),
        "block/stat" => plain(200, "{}"),
        "pin/rm" => removed(),
        "block/get" => plain(500, r#"{"Message":"block was not found locally"}"#),
        "pin/update" if got.target.contains("unpin=true") => recorded("pin-update"),
        _ => steps(got),
    })
}

fn command(target: &str) -> &str {
    let path = target.split('?').next().unwrap();
    path.trim_start_matches("/api/v0/")
}

/// Returns the targets of the requests without their tags.
fn untagged(server: &ScriptedServer) -> Vec<String> {
    let (mut targets, tag) = (server.targets(), format!("&{TAG_OPTION}="));
    for target in &mut targets {
        target.truncate(target.find(&tag).unwrap_or(target.len()));
    }
    targets
}

const ROOT: &str = "bafybeicne2gcifarvdv5xrwynke37bhiuf6zdtbcd6xodfuifbeldhth4u";
const OTHER: &str = "QmSXmLP8Dce3zs6GeGnhykKq6nBXuEm7kXr7wLszhBGkH1";

fn cid(text: &str) -> Cid {
    text.parse().unwrap()
}

/// Returns the CID that contains this dag-pb node.
fn inline_node(node: &[u8]) -> Cid {
    content::hash::build_cid(1, content::DAG_PB, 0, node.len(), node).unwrap()
}

fn request(mode: PinMode) -> NodePinRequest {
    NodePinRequest::new(cid(ROOT), mode, "")
}

/// Pins a CID and returns the reported progress.
async fn pin(kubo: &Kubo, request: NodePinRequest) -> (Result<(), IpfsError>, Vec<PinProgress>) {
    let reported = Arc::new(Mutex::new(vec![]));
    let sink = reported.clone();
    let result = kubo
        .pin(request, Box::new(move |p| sink.lock().unwrap().push(p)))
        .await;
    let reported = reported.lock().unwrap().clone();
    (result, reported)
}

#[tokio::test]
async fn repo_gc_reports_removed_blocks_and_errors() {
    let kubo = kubo(&replay(&[("repo/gc?stream-errors=true", "repo-gc")]));
    let events: Vec<GcEvent> = kubo.repo_gc().await.unwrap().try_collect().await.unwrap();
    let removed = |c: &&GcEvent| matches!(c, GcEvent::Removed(_));
    assert_eq!(events.iter().filter(removed).count(), 5);
    let failed = GcEvent::Failed("could not remove it".to_owned());
    assert_eq!(events.last(), Some(&failed));

    // Kubo 0.44 after it failed to remove a block.
    let kubo = scripted_kubo(|_| {
        vec![
            chunked_head(200),
            chunk("{\"Key\":null,\"Error\":\"disk\"}\n"),
            chunk(format!("{{\"Key\":{{\"/\":\"{ROOT}\"}}}}\n")),
            end(Some("encountered errors during gc run")),
        ]
    });
    let events: Vec<GcEvent> = kubo.repo_gc().await.unwrap().try_collect().await.unwrap();
    let failed = GcEvent::Failed("disk".to_owned());
    assert_eq!(events, [failed, GcEvent::Removed(cid(ROOT))]);
}

#[tokio::test]
async fn id_version_size_and_peers_are_parsed() {
    let server = replay(&[
        ("id", "id"),
        ("version", "version"),
        ("repo/stat", "repo-stat-size-only"),
        ("swarm/peers", "swarm-peers"),
        ("swarm/connect", "swarm-connect"),
    ]);
    let kubo = kubo(&server);
    let id = kubo.id().await.unwrap();
    assert_eq!(
        id.addresses,
        [format!("/ip4/127.0.0.1/tcp/24001/p2p/{}", id.id)]
    );
    assert_eq!(kubo.version().await.unwrap(), "0.44.0-dev");
    let stat = kubo.repo_stat().await.unwrap();
    assert_eq!(
        (stat.repo_size, stat.storage_max),
        (12_068_502, 10_000_000_000)
    );
    let peers = kubo.swarm_peers().await.unwrap();
    assert_eq!(
        peers[0].to_string(),
        "12D3KooWSUUJekCC7xMZG1gey3GUJt1rN7xTQw5sLP3t9CgvNtQM"
    );
    kubo.swarm_connect("/ip4/127.0.0.1/tcp/1".into())
        .await
        .unwrap();
    assert_eq!(
        server.targets().last().unwrap(),
        "swarm/connect?arg=%2Fip4%2F127.0.0.1%2Ftcp%2F1"
    );
    assert!(server.requests().iter().all(|g| g.method == "POST"));
}

#[tokio::test]
async fn string_numbers_and_null_lists_are_accepted() {
    let js = scripted_kubo(|got| match got.target.contains("repo/stat") {
        true => plain(200, r#"{"RepoSize":"123","StorageMax":"10000000000"}"#),
        false => plain(200, r#"{"Peers":null}"#),
    });
    let stat = js.repo_stat().await.unwrap();
    assert_eq!((stat.repo_size, stat.storage_max), (123, 10_000_000_000));
    assert_eq!(js.swarm_peers().await.unwrap(), []);
    let huge = scripted_kubo(|_| plain(200, r#"{"RepoSize":1,"StorageMax":1e30}"#));
    assert_eq!(huge.repo_stat().await.unwrap().storage_max, u64::MAX);
}

#[tokio::test]
async fn recursive_pin_is_found_with_one_request() {
    let server = replay(&[("pin/ls", "pin-ls-arg-stream")]);
    let found = kubo(&server).pin_mode(cid(ROOT)).await.unwrap();
    assert_eq!(found, Some(PinMode::Recursive));
    assert_eq!(
        server.targets(),
        [format!("pin/ls?stream=true&arg={ROOT}&type=recursive")]
    );
}

#[tokio::test]
async fn pin_add_reports_progress() {
    let server = with_root(|_| recorded("pin-add-progress-with-provider"));
    let (result, reported) = pin(&kubo(&server), request(PinMode::Recursive)).await;
    result.unwrap();
    let targets = untagged(&server);
    let guard = cid(targets[3].split(['=', '&']).nth(1).unwrap());
    assert!(is_reserved(guard));
    let add = format!("pin/add?arg={guard}&recursive=true&progress=true");
    let update = format!("pin/update?arg={guard}&arg={ROOT}&unpin=true");
    assert_eq!(targets[3..], [add, update]);
    // The recorded numbers include the guard.
    let (blocks, bytes) = (80, 20_975_530 - u64::from(guard.0.hash().size()));
    assert_eq!(reported, [PinProgress { blocks, bytes }]);
}

/// Returns a node that handles one argument of each request, and its pins.
fn with_one_argument(has_blocks: bool, is_last: bool) -> (Kubo, Arc<Mutex<Vec<String>>>) {
    let pins = Arc::new(Mutex::new(Vec::new()));
    let stored = pins.clone();
    let node = scripted_kubo(move |got| {
        match command(&got.target) {
            "version" => return recorded("version"),
            "block/stat" if has_blocks => return plain(200, r#"{"Key":"","Size":1}"#),
            "pin/ls" => return recorded("pin-ls-stream-arg-not-pinned"),
            "pin/update" if has_blocks => return plain(400, "argument \"to-path\" is required"),
            "pin/add" | "pin/rm" => {}
            _ => return plain(500, r#"{"Message":"unknown"}"#),
        }
        let mut all = got
            .target
            .split(['?', '&'])
            .filter_map(|it| it.strip_prefix("arg="));
        let only = if is_last { all.next_back() } else { all.next() }.unwrap();
        let mut pins = stored.lock().unwrap();
        pins.retain(|pin| pin != only);
        pins.extend((command(&got.target) == "pin/add").then(|| only.to_owned()));
        plain(200, &format!("{{\"Pins\":[\"{only}\"]}}\n"))
    });
    (node, pins)
}

#[tokio::test]
async fn stub_without_blocks_gets_plain_requests() {
    for mode in [PinMode::Recursive, PinMode::Direct] {
        let (node, pins) = with_one_argument(false, false);
        pin(&node, request(mode)).await.0.unwrap();
        assert_eq!(*pins.lock().unwrap(), [ROOT]);
        without_leftovers(node).unpin(cid(ROOT)).await.unwrap();
        assert!(pins.lock().unwrap().is_empty());
    }
}

#[tokio::test]
async fn proxy_that_drops_arguments_gets_no_request_that_removes_a_pin() {
    for is_last in [false, true] {
        let (node, pins) = with_one_argument(true, is_last);
        pins.lock().unwrap().push(OTHER.to_owned());
        for result in [
            node.unpin(cid(OTHER)).await,
            pin(&node, request(PinMode::Recursive)).await.0,
            pin(&node, request(PinMode::Direct)).await.0,
        ] {
            let error = result.unwrap_err().to_string();
            assert!(
                error.contains("let each proxy before it pass all"),
                "{error}"
            );
        }
        assert!(pins.lock().unwrap().iter().any(|pin| pin == OTHER));
    }
}

#[tokio::test(start_paused = true)]
async fn pin_is_unknown_while_an_unpin_of_an_earlier_client_runs() {
    let ticket = Ticket {
        key: Ticket::key_of(cid(ROOT)),
        nonce: 1,
        permit: Permit::Unpin,
    };
    let requests = serde_json::json!([{"Active": true, "Args": [ticket.cid().to_string(), ROOT]}]);
    let node = scripted_kubo(move |got| match command(&got.target) {
        "diag/cmds" => plain(200, &requests.to_string()),
        "pin/rm" => recorded("pin-rm-unpinned"),
        _ => recorded("pin-ls-arg-stream"),
    });
    let node = Kubo {
        late: Arc::default(),
        ..node
    };
    let error = node.pin_mode(cid(ROOT)).await.unwrap_err().to_string();
    assert!(error.contains("canceled `pin rm`"), "{error}");
    node.pin_mode(cid(OTHER)).await.unwrap();
}

#[tokio::test]
async fn tickets_and_guards_are_no_content() {
    let (node, content, nonce) = (scripted_kubo(|_| panic!("request")), cid(ROOT), 1);
    for reserved in [
        guard_block(&[content], nonce).unwrap().cid,
        Ticket {
            key: 1,
            nonce,
            permit: Permit::DirectPin,
        }
        .cid(),
    ] {
        let (result, _) = pin(&node, NodePinRequest::new(reserved, PinMode::Recursive, "")).await;
        assert!(result.unwrap_err().to_string().contains("reserve this CID"));
    }
}

#[tokio::test]
async fn pin_name_is_sent_only_if_supported() {
    for (version, expected) in [("0.44.0", "&name=my%20n"), ("0.18.1", "")] {
        let server = ScriptedServer::new(move |got| match &got.target[8..] {
            "version" => plain(200, &format!(r#"{{"Version":"{version}"}}"#)),
            t if t.contains("progress=true") => recorded("pin-add-progress-local"),
            _ => plain(200, "{}"),
        });
        let kubo = kubo(&server);
        for _ in 0..2 {
            let mut request = request(PinMode::Direct);
            request.name = "my n".into();
            pin(&kubo, request).await.0.unwrap();
        }
        let add = format!("arg={ROOT}&recursive=false&progress=true{expected}");
        let targets = untagged(&server);
        assert_eq!(
            targets.iter().filter(|t| t.ends_with(&add)).count(),
            2,
            "{targets:?}"
        );
        assert_eq!(targets.iter().filter(|t| *t == "version").count(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn trailer_error_after_200_is_reported() {
    for (name, text, progress) in [
        (
            "pin-add-noprovider-progress-timeout",
            "pin: context deadline exceeded",
            0,
        ),
        (
            "pin-add-partial-progress-timeout",
            "context deadline exceeded",
            1,
        ),
    ] {
        let kubo = kubo(&with_root(move |_| recorded(name)));
        let (result, reported) = pin(&kubo, request(PinMode::Recursive)).await;
        assert!(
            matches!(&result, Err(IpfsError::Rejected(t)) if t == text),
            "{result:?}"
        );
        assert_eq!(reported.len(), progress);
    }
}

/// Returns a node whose pins never end. It sends `line(n)` every half second.
fn endless(line: impl Fn(u64) -> String + Send + Sync + 'static) -> Kubo {
    kubo(&with_root(move |_| {
        let mut steps = vec![chunked_head(200)];
        for n in 0..2000 {
            steps.push(Step::Wait(Duration::from_millis(500)));
            steps.push(chunk(line(n)));
        }
        steps
    }))
}

#[tokio::test(start_paused = true)]
async fn pin_stalls_without_progress_despite_output() {
    let start = Instant::now();
    let kubo = endless(|_| "{}\n".into());
    let (result, reported) = pin(&kubo, request(PinMode::Recursive)).await;
    assert!(matches!(result, Err(IpfsError::Stalled(_))), "{result:?}");
    assert_eq!(reported, []);
    assert_eq!(start.elapsed().as_secs(), 120);

    let start = Instant::now();
    let kubo = endless(|n| format!("{{\"Progress\":{}}}\n", (n / 200).min(3) + 1));
    let (result, reported) = pin(&kubo, request(PinMode::Recursive)).await;
    assert!(matches!(result, Err(IpfsError::Stalled(_))), "{result:?}");
    assert_eq!(
        reported.iter().map(|p| p.blocks).collect::<Vec<_>>(),
        [1, 2, 3]
    );
    assert_eq!(start.elapsed().as_secs(), 300 + 120);
}

#[tokio::test(start_paused = true)]
async fn silent_pin_stalls_before_or_after_response_head() {
    for head in [false, true] {
        let kubo = kubo(&with_root(move |_| match head {
            true => vec![chunked_head(200), Step::Wait(Duration::from_secs(9999))],
            false => vec![Step::Wait(Duration::from_secs(9999))],
        }));
        let (result, _) = pin(&kubo, request(PinMode::Recursive)).await;
        assert!(matches!(result, Err(IpfsError::Stalled(_))), "{result:?}");
    }
}

#[tokio::test]
async fn pin_fails_on_incomplete_or_invalid_response() {
    let endings: [fn() -> Vec<Step>; 4] = [
        || vec![chunked_head(200), chunk("{\"Progress\":4}\n"), end(None)],
        || vec![chunked_head(200), chunk("{\"Progress\":4}\n"), Step::Close],
        || vec![chunked_head(200), chunk("<html>\n"), end(None)],
        || {
            vec![
                chunked_head(200),
                chunk("{\"Pins\":[\"x\"]}\n"),
                Step::Close,
            ]
        },
    ];
    for ending in endings {
        let kubo = kubo(&with_root(move |_| ending()));
        let (result, _) = pin(&kubo, request(PinMode::Recursive)).await;
        assert!(
            matches!(result, Err(IpfsError::Unreachable(_))),
            "{result:?}"
        );
    }
}

#[tokio::test]
async fn pin_update_is_tried_before_pin_add() {
    let mut wanted = request(PinMode::Recursive);
    wanted.update_from = Some(cid(OTHER));
    let serve = |update: &'static str| {
        with_root(move |got| match &got.target {
            t if t.contains(&format!("arg={OTHER}&type=recursive")) => {
                recorded("pin-ls-arg-stream")
            }
            t if t.contains("pin/ls") => recorded("pin-ls-stream-arg-not-pinned"),
            t if t.contains("pin/update") => recorded(update),
            _ => recorded("pin-add-progress-local"),
        })
    };
    let server = serve("pin-update");
    pin(&kubo(&server), wanted.clone()).await.0.unwrap();
    let update = format!("pin/update?arg={OTHER}&arg={ROOT}&unpin=false");
    assert_eq!(server.targets().last(), Some(&update));

    let server = serve("unknown-command");
    pin(&kubo(&server), wanted).await.0.unwrap();
    let targets = server.targets();
    assert!(targets.contains(&update));
    assert!(
        targets.iter().any(|it| command(it) == "pin/add"),
        "{targets:?}"
    );
}

#[tokio::test]
async fn updated_pin_gets_new_name() {
    let server = with_root(|got| match &got.target {
        t if t.contains("pin/ls") => {
            let line = format!("{{\"Cid\":\"{OTHER}\",\"Name\":\"old\",\"Type\":\"recursive\"}}\n");
            vec![chunked_head(200), chunk(&line), end(None)]
        }
        t if t.contains("pin/update") => recorded("pin-update"),
        _ => recorded("pin-add-progress-local"),
    });
    for (name, is_renamed) in [("old", false), ("new", true), ("", true)] {
        let wanted = NodePinRequest {
            update_from: Some(cid(OTHER)),
            ..NodePinRequest::new(cid(ROOT), PinMode::Recursive, name)
        };
        pin(&kubo(&server), wanted).await.0.unwrap();
        let mut targets = untagged(&server).into_iter();
        let last = targets.rfind(|it| !it.contains("unpin=true")).unwrap();
        assert_eq!(last.starts_with("pin/add"), is_renamed, "{last}");
        assert_eq!(last.ends_with("name=new"), name == "new", "{last}");
    }
}

#[tokio::test]
async fn pin_dials_at_most_ten_origins() {
    let server = replay(&[("swarm/connect", "swarm-connect-refused")]);
    let node: SharedIpfs = Arc::new(kubo(&server));
    let origins: Vec<String> = (0..12)
        .map(|n| format!("/ip4/10.0.0.{n}/tcp/4001"))
        .collect();
    connect_origins(&node, &origins).join_all().await;
    let connects = server.targets();
    let connects = connects.iter().filter(|t| t.starts_with("swarm/connect"));
    assert_eq!(connects.count(), 10);
}

#[tokio::test]
async fn error_texts_match_go_cluster() {
    let server = with_root(|got| match command(&got.target) {
        "pin/ls" => recorded("pin-ls-stream-arg-not-pinned"),
        "resolve" => recorded("cat-missing-link"),
        _ if got.target.contains(ROOT) => recorded("pin-add-direct-over-recursive"),
        _ => plain(200, "{}"),
    });
    let node = kubo(&server);
    let error = pin(&node, request(PinMode::Direct)).await.0.unwrap_err();
    assert_eq!(
        error.to_string(),
        format!(
            "IPFS error (pin/add?arg={ROOT}&recursive=false&progress=true). Code: 500. Message: \
             pin: QmT78zSuBmuS4z925WZfrqQ1qHaJ56DQaTfyMUF7F8ff5o already pinned recursively"
        )
    );
    let directory = inline_node(b"\x0a\x02\x08\x01");
    let error = node
        .resolve(&format!("/ipfs/{directory}/nope"))
        .await
        .unwrap_err();
    assert_eq!(
        error.to_string(),
        format!(
            "IPFS error (resolve?arg=%2Fipfs%2F{directory}%2Fnope). Code: 500. Message: \
             no link named \"nope\" under {ROOT}"
        )
    );
    let error = kubo(&ScriptedServer::refuse_connections())
        .id()
        .await
        .unwrap_err();
    assert!(matches!(error, IpfsError::Unreachable(_)));
    assert_eq!(
        error.to_string(),
        "Post \"http://ipfs.test:5001/api/v0/id\": dial tcp ipfs.test:5001: connect: connection refused"
    );
    let error = replay_one("unknown-command").id().await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "IPFS request failed (is it running?) (id). Code 404: 404 page not found"
    );
}

fn replay_one(name: &'static str) -> Kubo {
    scripted_kubo(move |_| recorded(name))
}

#[tokio::test]
async fn unpin_of_unpinned_cid_returns_not_pinned() {
    let unpin = async |steps: Vec<Step>| {
        let node = scripted_kubo(move |got| match command(&got.target) {
            "pin/add" => plain(200, "{}"),
            "pin/ls" => recorded("pin-ls-stream-arg-not-pinned"),
            _ => steps.clone(),
        });
        node.unpin(cid(ROOT)).await
    };
    unpin(removed()).await.unwrap();
    for name in ["pin-rm-unpinned", "pin-rm-indirect"] {
        assert_eq!(unpin(recorded(name)).await, Err(IpfsError::NotPinned));
    }
    for text in ["X is not pinned", "X is pinned indirectly under Y"] {
        let body = format!(r#"{{"Message":"{text}","Code":0,"Type":"error"}}"#);
        assert_eq!(unpin(plain(500, &body)).await, Err(IpfsError::NotPinned));
    }
    let error = unpin(recorded("pin-add-bad-cid")).await;
    assert!(matches!(error, Err(IpfsError::Rejected(_))), "{error:?}");
}

#[tokio::test]
async fn pin_mode_finds_direct_recursive_or_none() {
    let direct = ScriptedServer::new(|got| match got.target.contains("type=direct") {
        true => plain(
            200,
            &format!(r#"{{"Keys":{{"{ROOT}":{{"Type":"direct","Name":""}}}}}}"#),
        ),
        false => recorded("pin-ls-stream-arg-not-pinned"),
    });
    assert_eq!(
        kubo(&direct).pin_mode(cid(ROOT)).await.unwrap(),
        Some(PinMode::Direct)
    );
    let none = replay_one("pin-ls-stream-arg-not-pinned");
    assert_eq!(none.pin_mode(cid(ROOT)).await.unwrap(), None);
    let recursive = replay_one("pin-ls-arg-stream");
    assert_eq!(
        recursive.pin_mode(cid(ROOT)).await.unwrap(),
        Some(PinMode::Recursive)
    );
    let down = kubo(&ScriptedServer::refuse_connections());
    assert!(down.pin_mode(cid(ROOT)).await.is_err());
}

#[tokio::test]
async fn pins_are_listed_with_or_without_streaming() {
    for recursive in ["pin-ls-recursive-stream", "pin-ls-recursive"] {
        let kubo = scripted_kubo(move |got| match got.target.contains("type=direct") {
            true => recorded("pin-ls-direct-stream"),
            false => recorded(recursive),
        });
        let pins: Vec<_> = kubo.pins().await.unwrap().try_collect().await.unwrap();
        assert_eq!(pins.len(), 8, "{pins:?}");
        assert!(pins.contains(&(cid(ROOT), PinMode::Recursive)));
    }
}

#[tokio::test]
async fn second_pin_list_waits_for_the_first() {
    let server = ScriptedServer::new(|_| recorded("pin-ls-recursive-stream"));
    let mut pins = kubo(&server).pins().await.unwrap();
    pins.try_next().await.unwrap();
    assert_eq!(server.targets().len(), 1);
    pins.try_collect::<Vec<_>>().await.unwrap();
    assert_eq!(server.targets().len(), 2);
}

#[tokio::test]
async fn interrupted_pin_list_ends_in_error() {
    let line = format!("{{\"Cid\":\"{ROOT}\",\"Type\":\"recursive\"}}\n");
    let kubo = scripted_kubo(move |got| match got.target.contains("type=direct") {
        true => recorded("pin-ls-direct-stream"),
        false => vec![chunked_head(200), chunk(&line), end(Some("disk on fire"))],
    });
    let pins: Vec<_> = StreamExt::collect(kubo.pins().await.unwrap()).await;
    assert_eq!(pins.len(), 2);
    assert!(
        matches!(&pins[1], Err(IpfsError::Rejected(t)) if t == "disk on fire"),
        "{pins:?}"
    );
}

#[tokio::test]
async fn block_put_sends_blocks_and_checks_cids() {
    let blocks: Vec<_> = [
        (
            "bafkreidwslb22nkaxoadyaqlhlxgntmiq4jdenhkbrxhcq6avxlt75br5u",
            "one",
        ),
        (
            "bafkreib7ytgp45cyodrmbwm7ohzq74dfnsg63va4yhl5hu3wwdn6nbpc6m",
            "two",
        ),
    ]
    .map(|(c, data)| Block {
        cid: cid(c),
        data: Bytes::from(data),
    })
    .into();
    let server = replay(&[("block/put", "block-put-two")]);
    kubo(&server).send_blocks(&blocks).await.unwrap();
    let got = server.requests();
    assert_eq!(got.len(), 1);
    assert_eq!(
        got[0].target,
        "/api/v0/block/put?cid-codec=raw&mhtype=sha2-256&pin=false"
    );
    let body = String::from_utf8(got[0].body.clone()).unwrap();
    let boundary = got[0].headers["content-type"].strip_prefix("multipart/form-data; boundary=");
    let parts: Vec<_> = body.split(&format!("--{}", boundary.unwrap())).collect();
    assert_eq!(parts.len(), 4);
    assert!(
        parts[1].ends_with("\r\n\r\none\r\n") && parts[2].ends_with("\r\n\r\ntwo\r\n"),
        "{body}"
    );

    let error = replay_one("block-put-raw")
        .block_put(blocks.clone())
        .await
        .unwrap_err();
    assert!(error.to_string().contains("stored block"), "{error}");
    let error = replay_one("block-put-over-2MiB")
        .block_put(blocks)
        .await
        .unwrap_err();
    assert!(
        error.to_string().contains("produced block is over 2MiB"),
        "{error}"
    );
}

#[tokio::test]
async fn block_put_falls_back_to_single_blocks() {
    let name = |data: &[u8]| content::hash::build_cid(1, 0x55, 0x12, 32, data).unwrap();
    let blocks = ["a", "b", "c"].map(|data| Block {
        cid: name(data.as_bytes()),
        data: Bytes::from(data),
    });
    let serve = |refuse_several: bool| {
        ScriptedServer::new(move |got| {
            let body = String::from_utf8_lossy(&got.body);
            if refuse_several && body.matches("Content-Disposition").count() > 1 {
                let error = r#"{"Message":"Payload too large","Code":1,"Type":"error"}"#;
                return plain(413, error);
            }
            let data = body.split("\r\n\r\n").nth(1).unwrap();
            let data = &data[..data.find("\r\n--").unwrap()];
            plain(
                200,
                &format!("{{\"Key\":\"{}\",\"Size\":1}}", name(data.as_bytes())),
            )
        })
    };
    for (refuse_several, requests) in [(false, 3), (true, 4)] {
        let server = serve(refuse_several);
        let kubo = kubo(&server);
        kubo.send_blocks(&blocks).await.unwrap();
        assert_eq!(server.requests().len(), requests);
        kubo.send_blocks(&blocks).await.unwrap();
        assert_eq!(
            server.requests().len(),
            requests + 3,
            "the client remembers the limit"
        );
    }
}

#[tokio::test]
async fn block_get_rejects_mismatched_data() {
    let right = cid("bafkreiapc25bzpn4lnz2cmquulal4cssx4xqlfe4iajfz4pqrpjnnin2rq");
    let node = replay_one("block-get");
    assert_eq!(node.get(&right).await.unwrap(), "raw block");
    let wrong = cid("bafkreidwslb22nkaxoadyaqlhlxgntmiq4jdenhkbrxhcq6avxlt75br5u");
    let error = node.get(&wrong).await.unwrap_err();
    assert!(
        error.to_string().contains("does not match its hash"),
        "{error}"
    );
    let error = replay_one("block-get-noprovider-timeout").get(&right).await;
    assert!(matches!(error, Err(IpfsError::Rejected(_))), "{error:?}");
}

#[tokio::test]
async fn path_needs_its_directories() {
    let node = kubo(&replay(&[("resolve", "resolve")]));
    let error = node.resolve(&format!("/ipfs/{ROOT}/sub")).await;
    assert!(error.unwrap_err().to_string().contains("block/get"));
    let server = replay(&[]);
    assert_eq!(
        kubo(&server)
            .resolve(&format!("/ipfs/{ROOT}"))
            .await
            .unwrap(),
        cid(ROOT)
    );
    assert_eq!(server.requests().len(), 0, "a CID needs no request");
}

#[tokio::test]
async fn content_of_a_symbolic_link_is_its_target() {
    // UnixFS data of a link to `abc`.
    let link = inline_node(b"\x0a\x07\x08\x04\x12\x03abc");
    let node = kubo(&replay(&[]));
    let read = node.cat(link.to_string()).await.unwrap();
    assert_eq!(read.try_collect::<Vec<_>>().await.unwrap(), ["abc"]);
    let source = node.block_source();
    assert_eq!(read::cat_size(&source, link).await, Ok(3));
    for (range, bytes) in [((1, 1), "b"), ((1, u64::MAX), "bc"), ((9, 1), "")] {
        let read = read::cat_range(&source, link, range).await.unwrap();
        assert_eq!(read.try_collect::<Vec<_>>().await.unwrap(), [bytes]);
    }
}

#[tokio::test]
async fn kubo_cannot_accept_a_name_that_the_peer_refuses() {
    let list = content::hash::build_cid(1, content::DAG_JSON, 0, 3, b"[1]").unwrap();
    let node = kubo(&replay(&[("resolve", "resolve")]));
    let found = node.resolve(&format!("/ipfs/{list}/00")).await;
    assert!(matches!(found, Err(IpfsError::NotFound(_))), "{found:?}");
}

#[tokio::test]
async fn kubo_can_refuse_a_path_but_not_change_its_end() {
    let list = br#"[{"/":"bafkqaaa"}]"#;
    let list = content::hash::build_cid(1, content::DAG_JSON, 0, list.len(), list).unwrap();
    let path = format!("/ipfs/{list}/0");
    assert_eq!(
        replay_one("resolve").resolve(&path).await,
        Ok(cid("bafkqaaa"))
    );
    let node = scripted_kubo(|_| plain(500, r#"{"Message":"blocked and cannot be provided"}"#));
    let error = node.resolve(&path).await.unwrap_err();
    assert!(error.to_string().contains("blocked"), "{error}");
}

#[tokio::test]
async fn upload_fails_if_kubo_does_not_keep_a_block() {
    let cid = content::hash::build_cid(1, content::RAW, 0x12, 32, b"a").unwrap();
    let node = scripted_kubo(move |got| match got.target.contains("block/put") {
        true => plain(200, &format!(r#"{{"Key":"{cid}"}}"#)),
        false => plain(500, r#"{"Message":"block was not found locally"}"#),
    });
    let data = Bytes::from("a");
    let error = node.block_put(vec![Block { cid, data }]).await.unwrap_err();
    assert!(error.to_string().contains("did not keep"), "{error}");
}

#[tokio::test]
async fn corrupt_directory_fails_its_paths() {
    let node = scripted_kubo(|got| match got.target.split('?').next().unwrap() {
        "/api/v0/name/resolve" => plain(200, &format!(r#"{{"Path":"/ipfs/{ROOT}/sub"}}"#)),
        "/api/v0/resolve" => recorded("resolve"),
        _ => recorded("block-get"),
    });
    for path in [&format!("/ipfs/{ROOT}/sub"), "/ipns/a.test"] {
        let error = node.resolve(path).await.unwrap_err().to_string();
        assert!(error.contains("does not match its hash"), "{error}");
    }
}

#[tokio::test]
async fn only_reads_of_clients_report_corrupt_blocks() {
    let server = replay(&[("block/get", "block-get")]);
    let (node, root) = (kubo(&server), cid(ROOT));
    let mut events = node.events();
    for reader in [&kubo(&server).with_block_events(node.block_events()), &node] {
        reader.get(&root).await.unwrap_err();
        assert_eq!(events.try_recv(), Ok(BlockEvent::KeptCorrupt(root)));
    }
    node.fetch(&root).await.unwrap_err();
    assert!(events.is_empty());
}

/// Returns a node that notices the end of its first `pin/add` only after this number of queries.
fn slow_to_cancel(queries: usize) -> Arc<ScriptedServer> {
    let state = Mutex::new((None, queries));
    with_root(move |got| {
        let (tag, left) = &mut *state.lock().unwrap();
        match got.target.split('?').next().unwrap() {
            "/api/v0/pin/add" if tag.is_none() => {
                *tag = got.target.rsplit('=').next().map(str::to_owned);
                vec![chunked_head(200), Step::Wait(Duration::from_secs(3600))]
            }
            "/api/v0/pin/add" if got.target.contains("recursive=false") => plain(200, "{}"),
            "/api/v0/pin/add" => recorded("pin-add-progress-local"),
            "/api/v0/diag/cmds" => {
                let requests = serde_json::json!([
                    {"Active": true, "Options": {TAG_OPTION: "7"}},
                    {"Active": *left > 0, "Options": {TAG_OPTION: tag}},
                ]);
                *left = left.saturating_sub(1);
                plain(200, &requests.to_string())
            }
            "/api/v0/pin/ls" => recorded("pin-ls-arg-stream"),
            _ => plain(200, "{}"),
        }
    })
}

#[tokio::test(start_paused = true)]
async fn pin_is_untouched_until_an_abandoned_request_has_ended() {
    for next in ["pin/add", "pin/ls", "pin/rm"] {
        let server = slow_to_cancel(2);
        let node = kubo(&server);
        let first = pin(&node, request(PinMode::Recursive));
        let dropped = tokio::time::timeout(Duration::from_secs(1), first).await;
        assert!(dropped.is_err());
        for _ in 0..2 {
            match next {
                "pin/add" => pin(&node, request(PinMode::Recursive)).await.0.unwrap(),
                "pin/ls" => drop(node.pin_mode(cid(ROOT)).await.unwrap()),
                _ => node.unpin(cid(ROOT)).await.unwrap(),
            }
        }
        let targets = server.targets();
        let mut commands = Vec::from_iter(targets.iter().map(|target| command(target)));
        commands.retain(|command| !["version", "block/stat", "block/get"].contains(command));
        let list = "diag/cmds";
        assert_eq!(commands[..4], ["pin/add", list, list, list]);
        assert!(commands[4..].contains(&next) && !commands[4..].contains(&list));
    }
}

#[tokio::test(start_paused = true)]
async fn abandoned_request_without_an_end_is_an_error_of_its_cid() {
    let node = kubo(&slow_to_cancel(usize::MAX));
    let stalled = pin(&node, request(PinMode::Recursive)).await.0;
    assert!(matches!(stalled, Err(IpfsError::Stalled(_))), "{stalled:?}");
    let error = node.pin_mode(cid(ROOT)).await.unwrap_err().to_string();
    assert!(error.contains("canceled `pin add`"), "{error}");
    node.pin_mode(cid(OTHER)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn abandoned_requests_with_an_unknown_end_share_a_grace_time() {
    // Whether Kubo has begun its response, the status of its list, and whether the next request waits.
    for (has_arrived, status, waits) in [(true, 200, false), (false, 200, true), (true, 403, true)]
    {
        let node = kubo(&with_root(move |got| match command(&got.target) {
            "pin/add" if has_arrived => {
                vec![chunked_head(200), Step::Wait(Duration::from_secs(3600))]
            }
            "pin/add" => vec![Step::Close],
            "diag/cmds" => plain(status, "[]"),
            _ => recorded("pin-ls-arg-stream"),
        }));
        let roots = [cid(ROOT), cid(OTHER)];
        for root in roots {
            let first = pin(&node, NodePinRequest::new(root, PinMode::Recursive, ""));
            let ended = tokio::time::timeout(GRACE, first).await;
            assert_eq!(ended.is_err(), has_arrived);
        }
        for (root, waits) in roots.into_iter().zip([waits, false]) {
            let started_at = Instant::now();
            node.pin_mode(root).await.unwrap();
            assert_eq!(
                started_at.elapsed() >= GRACE,
                waits,
                "{has_arrived} {status}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn pin_is_untouched_until_a_delayed_request_has_arrived() {
    let delay = 20 * GRACE;
    let node = kubo(&with_root(move |got| match command(&got.target) {
        "pin/add" => vec![Step::Wait(delay), chunked_head(200), Step::Wait(delay)],
        "diag/cmds" => plain(200, "[]"),
        _ => recorded("pin-ls-arg-stream"),
    }));
    let (started_at, first) = (Instant::now(), pin(&node, request(PinMode::Recursive)));
    assert!(tokio::time::timeout(GRACE, first).await.is_err());
    node.pin_mode(cid(ROOT)).await.unwrap();
    assert!((delay..delay + GRACE).contains(&started_at.elapsed()));
}

#[tokio::test(start_paused = true)]
async fn search_for_a_root_sends_no_pin_and_outlasts_a_proxy() {
    let server = ScriptedServer::new(|got| match command(&got.target) {
        "version" => recorded("version"),
        _ => [vec![Step::Wait(Duration::from_secs(50))], plain(504, "")].concat(),
    });
    let (result, _) = pin(&kubo(&server), request(PinMode::Recursive)).await;
    assert_eq!(result, Err(IpfsError::Stalled(KuboTimeouts::default().pin)));
    let search = format!("block/stat?arg={ROOT}");
    assert_eq!(server.targets(), ["version", &search, &search, &search]);
}

#[tokio::test]
async fn collection_that_cannot_spare_a_pin_does_not_start() {
    let server = ScriptedServer::new(|_| plain(403, "Kubo RPC Access Denied"));
    let pins = [(cid(ROOT), PinMode::Recursive)];
    let started = kubo(&server).repo_gc_sparing(&pins).await;
    assert!(matches!(started, Err(IpfsError::Rejected(_))));
    assert!(server.targets().iter().all(|t| command(t) != "repo/gc"));
}

#[test]
fn pin_names_require_kubo_0_26() {
    for yes in ["0.26.0", "0.44.0-dev", "1.0.0"] {
        assert!(version_supports_pin_names(yes), "{yes}");
    }
    for no in ["0.25.9", "0.18.1", "", "js-ipfs", "0"] {
        assert!(!version_supports_pin_names(no), "{no}");
    }
}
