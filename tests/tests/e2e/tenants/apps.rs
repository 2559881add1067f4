//! Applications whose users upload: links, refusals, short-lived tokens, and deletion for good.

use futures::future::join_all;
use ipfs_cluster_tests::{
    Cluster, Peer, Response, Setup, http,
    tenants::{User, start_with_login},
    wait_until,
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

use crate::{
    run_test,
    sites::{LIMIT, visit, with_gateways},
};

const PAGE: &str = "Origin: http://app.test\r\n";

/// Returns the path of a new link.
pub(super) async fn link(user: &User, peer: &Peer, options: Value) -> String {
    let response = user
        .call(peer.rest_port(), "POST /upload-links", &options.to_string())
        .await;
    let link: Value = http::ok(Ok(response)).unwrap().json().unwrap();
    link["path"].as_str().unwrap().to_owned()
}

pub(super) async fn expired_link(user: &User, peer: &Peer) -> String {
    let path = link(user, peer, json!({"max_size": 0, "expires_in": 1})).await;
    wait_until("the end of the link", LIMIT, || async {
        let text = upload(peer, &path, b"x").await.text();
        text.contains("has expired").then_some(()).ok_or(text)
    })
    .await;
    path
}

async fn upload(peer: &Peer, path: &str, content: &[u8]) -> Response {
    http::upload_with(peer.rest_port(), path, PAGE, content)
        .await
        .unwrap()
}

fn form(files: &[&str]) -> String {
    let part = |name| {
        format!(
            "--B\r\nContent-Disposition: form-data; name=\"file\"; filename=\"{name}\"\r\n\r\n{name}\r\n"
        )
    };
    files.iter().map(part).collect::<String>() + "--B--\r\n"
}

async fn send_form(peer: &Peer, path: &str, headers: &str, files: &[&str]) -> Response {
    let headers = format!("{headers}Content-Type: multipart/form-data; boundary=B\r\n");
    http::send(
        peer.rest_port(),
        "POST",
        path,
        &headers,
        form(files).as_bytes(),
    )
    .await
    .unwrap()
}

#[test]
fn link_permits_one_upload_on_any_peer() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(2)).await;
        let (peer, other) = (&cluster.peers[0], &cluster.peers[1]);
        let alice = operator.tenant(peer, "alice", "");
        let backend = alice.token(peer, "backend --scope pin");
        let options = json!({"max_size": 5, "name": "photo", "metadata": {"user": "7"}});
        let path = link(&backend, peer, options.clone()).await;
        assert_eq!(upload(other, &path, b"123456").await.status, 413);
        for files in [&["a", "b"][..], &["d/a"], &[""], &[]] {
            let refused = send_form(other, &path, PAGE, files).await;
            assert_eq!(
                (refused.status, refused.text().contains("one file")),
                (400, true),
                "{files:?}"
            );
        }
        for (peer, content, status) in [
            (other, "12345", 200),
            (peer, "12345", 200),
            (peer, "other", 403),
        ] {
            let response = upload(peer, &path, content.as_bytes()).await;
            assert_eq!(response.status, status, "{}", response.text());
            assert_eq!(response.header("access-control-allow-origin"), Some("*"));
        }
        let second = link(
            &backend,
            peer,
            json!({"max_size": 5, "name": "new", "metadata": {"user": "8", "further": "key"}}),
        )
        .await;
        assert_eq!(upload(peer, &second, b"12345").await.status, 200);
        let pins = alice
            .get(peer, "/allocations?consistency=linearizable")
            .await;
        assert_eq!(
            (pins.len(), &pins[0]["name"], &pins[0]["metadata"]),
            (1, &options["name"], &options["metadata"])
        );
        let listed = operator.get(peer, "/pins?details=true").await;
        assert_eq!(
            listed[0]["owner"],
            json!({"tenant": "alice", "name": "photo"})
        );

        let unused = link(&backend, peer, options).await;
        let (grant, _) = unused.split_once('&').unwrap();
        let changed = format!("{grant}&{}", second.split_once('&').unwrap().1);
        assert!(
            upload(peer, &changed, b"x")
                .await
                .text()
                .contains("was changed")
        );
        alice.ctl(peer, "token revoke backend");
        assert!(
            upload(peer, &unused, b"x")
                .await
                .text()
                .contains("ended with its token")
        );
    });
}

#[test]
fn link_keeps_the_name_of_its_file_and_fails_after_a_suspension() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let alice = operator.tenant(peer, "alice", "");
        let path = link(&alice, peer, json!({"max_size": 99})).await;
        let added = send_form(peer, &path, PAGE, &[r"a%20b+%2F\\c%22\"]).await;
        assert_eq!(added.json::<Value>().unwrap()["name"], r#"a%20b+%2F\\c"\"#);

        let (path, body) = (
            link(&alice, peer, json!({"max_size": 99})).await,
            form(&["late"]),
        );
        let head = format!(
            "POST {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {}\r\nExpect: 100-continue\r\n\
             Content-Type: multipart/form-data; boundary=B\r\n\r\n",
            body.len()
        );
        let mut stream = TcpStream::connect(("127.0.0.1", peer.rest_port()))
            .await
            .unwrap();
        stream.write_all(head.as_bytes()).await.unwrap();
        // The peer asks for the body after it has admitted the link.
        let (mut admitted, mut status) = ([0; 25], [0; 12]);
        stream.read_exact(&mut admitted).await.unwrap();
        assert_eq!(&admitted, b"HTTP/1.1 100 Continue\r\n\r\n");
        operator.ctl(peer, "tenant set alice --suspended");
        stream.write_all(body.as_bytes()).await.unwrap();
        stream.read_exact(&mut status).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&status), "HTTP/1.1 403");
        assert_eq!(operator.get(peer, "/allocations").await.len(), 1);
    });
}

#[test]
fn page_gets_refusal_as_status_without_pins() {
    run_test(async {
        let setup =
            Setup::with_peers(1).with_env("CLUSTER_RESTAPI_CORSALLOWEDORIGINS", "http://*.test");
        let (cluster, operator) = start_with_login(setup).await;
        let peer = &cluster.peers[0];
        let alice = operator.tenant(peer, "alice", "--max-size 1MB --max-pins 1");
        let headers = format!("{PAGE}Authorization: Bearer {}\r\n", alice.0);
        for path in ["/add", "/api/v0/add"] {
            let large = http::upload_with(peer.rest_port(), path, &headers, &vec![1; 1_050_000])
                .await
                .unwrap();
            for response in [large, send_form(peer, path, &headers, &["a", "b"]).await] {
                assert_eq!(response.status, 409, "{}", response.text());
                assert_eq!(
                    response.header("access-control-allow-origin"),
                    Some("http://app.test")
                );
            }
        }
        assert_eq!(
            alice
                .call(peer.rest_port(), "GET /pins?array=true", "")
                .await
                .text(),
            "[]\n"
        );
        let added: Value = send_form(peer, "/add", &headers, &["a+b.txt"])
            .await
            .json()
            .unwrap();
        assert_eq!(added["name"], "a+b.txt");
    });
}

#[test]
fn upload_over_quota_is_refused_before_its_body() {
    run_test(async {
        let setup =
            Setup::with_peers(1).with_env("CLUSTER_RESTAPI_CORSALLOWEDORIGINS", "http://app.test");
        let (cluster, operator) = start_with_login(setup).await;
        let peer = &cluster.peers[0];
        let alice = operator.tenant(peer, "alice", "--max-size 1MB");
        let link = link(&alice, peer, json!({"max_size": 9_000_000})).await;
        let login = format!("Authorization: Bearer {}\r\n", alice.0);
        for (path, login) in [("/add", login.as_str()), (link.as_str(), "")] {
            let start = format!(
                "POST {path} HTTP/1.1\r\nHost: 127.0.0.1\r\n{PAGE}{login}Content-Length: 5000000\r\n\
                 Content-Type: multipart/form-data; boundary=B\r\n\r\n\
                 --B\r\nContent-Disposition: form-data; name=\"file\"; filename=\"f\"\r\n\r\nfirst bytes"
            );
            let mut stream = TcpStream::connect(("127.0.0.1", peer.rest_port()))
                .await
                .unwrap();
            stream.write_all(start.as_bytes()).await.unwrap();
            let mut status = [0; 12];
            let read = timeout(LIMIT / 2, stream.read_exact(&mut status)).await;
            read.expect("the peer waits for the file").unwrap();
            assert_eq!(String::from_utf8_lossy(&status), "HTTP/1.1 409", "{path}");
        }
    });
}

#[test]
fn one_of_concurrent_tokens_replaces_expired_one() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(2)).await;
        let peer = &cluster.peers[0];
        let alice = operator.tenant(peer, "alice", "");
        let owners = [&operator, &alice];
        for owner in owners {
            owner.token(peer, "ci --scope read --expires 5s");
        }
        for owner in owners {
            let request = json!({"name": "ci", "scope": "read"}).to_string();
            let peers = cluster.peers.iter().cycle().take(8);
            let calls = peers.map(|peer| owner.call(peer.rest_port(), "POST /tokens", &request));
            let created = wait_until("the end of the old token", LIMIT, || async {
                let mut responses = join_all(calls.clone()).await;
                responses.retain(|response| response.status != 409);
                (!responses.is_empty())
                    .then_some(responses)
                    .ok_or("the name is taken")
            })
            .await;
            assert_eq!(created.len(), 1, "{created:?}");
            let created: Value = created[0].json().unwrap();
            let new = User(created["token"].as_str().unwrap().to_owned());
            for peer in &cluster.peers {
                wait_until("the new token", LIMIT, || async {
                    http::ok(new.try_call(peer.rest_port(), "GET /version", b"").await)
                })
                .await;
            }
        }
    });
}

#[test]
fn token_ends_with_its_creator_and_frees_its_place() {
    run_test(async {
        // This API has no login.
        let cluster = Cluster::start(Setup::with_peers(1).with_ipfs_rpc()).await;
        let (peer, operator) = (&cluster.peers[0], User(String::new()));
        assert_eq!(peer.ctl(&["tenant", "create", "alice"]).0, 0);
        let (_, token, _) = peer.ctl(&[
            "token",
            "create",
            "a",
            "--tenant",
            "alice",
            "--scope",
            "admin",
            "--expires",
            "1h",
        ]);
        let alice = User(token.trim().to_owned());
        for port in [peer.rest_port(), peer.proxy_port(), peer.ipfs_rpc_port()] {
            assert_eq!(
                alice.call(port, "POST /api/v0/repo/gc", "").await.status,
                403
            );
        }
        assert!(
            alice
                .ctl(peer, "token create b --scope pin --expires never")
                .contains("note: the token expires")
        );
        let tokens = alice.get(peer, "/tokens").await.remove(0);
        assert_eq!(tokens[0]["expires_at"], tokens[1]["expires_at"]);
        for number in 0..8 {
            alice.token(peer, &format!("short-{number} --scope pin --expires 5s"));
        }
        wait_until("the end of the tokens", LIMIT, || async {
            let tenants = operator.get(peer, "/tenants").await.remove(0);
            (tenants[0]["tokens"] == 2)
                .then_some(())
                .ok_or(tenants.to_string())
        })
        .await;
        for name in ["short-0", "c"] {
            alice.token(peer, &format!("{name} --scope pin"));
        }
        for (name, has_note) in [("c", false), ("a", true)] {
            let notes = alice.ctl(peer, &format!("token revoke {name}"));
            assert_eq!(notes.contains("stay valid"), has_note, "{notes}");
        }
    });
}

#[test]
fn content_of_purged_tenant_leaves_stores() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(2)).await;
        let peer = &cluster.peers[0];
        let alice = operator.tenant(peer, "alice", "--rmin 2 --rmax 2");
        let cid = alice.add(peer, "", "passport").await;
        alice
            .get(peer, &format!("/copies?cids={cid}&wait=30s"))
            .await;
        operator.ctl(peer, "tenant rm --purge --yes alice");
        operator.wait_for(peer, "trash ls --quiet", &cid).await;
        let stat = format!("POST /api/v0/block/stat?offline=true&arg={cid}");
        for peer in &cluster.peers {
            let response = operator.call(peer.rest_port(), &stat, "").await;
            assert_eq!(response.status, 200, "{}", response.text());
        }
        assert!(!operator.ctl(peer, "trash empty --yes").contains("warning"));
        for peer in &cluster.peers {
            wait_until("a collection", 3 * LIMIT, || async {
                let text = operator.call(peer.rest_port(), &stat, "").await.text();
                text.contains("not found").then_some(()).ok_or(text)
            })
            .await;
        }
    });
}

#[test]
fn deleted_content_leaves_stores_and_other_trash_stays() {
    run_test(async {
        let (mut cluster, operator) = start_with_login(Setup::with_peers(3)).await;
        let peer = &cluster.peers[0];
        let [alice, bob] =
            ["alice", "bob"].map(|name| operator.tenant(peer, name, "--rmin 3 --rmax 3"));
        let (deleted, trashed) = (
            alice.add(peer, "", "passport").await,
            bob.add(peer, "", "recipe").await,
        );
        alice
            .get(peer, &format!("/copies?cids={deleted}&wait=30s"))
            .await;
        cluster.peers[2].kill();
        let peer = &cluster.peers[0];
        bob.wait_for(
            peer,
            &format!("pin rm --no-status {trashed}"),
            "trash restore",
        )
        .await;
        alice.ctl(peer, &format!("pin rm --no-status {deleted}"));
        assert!(!alice.ctl(peer, "trash empty --yes").contains("warning"));
        cluster.restart(2).await;
        for peer in &cluster.peers {
            wait_until("a collection", 3 * LIMIT, || async {
                let has_collected = peer
                    .log()
                    .contains("collected garbage because content of tenants");
                has_collected.then_some(()).ok_or(peer.log_tail())
            })
            .await;
            let request = format!("POST /api/v0/block/stat?offline=true&arg={deleted}");
            let text = operator.call(peer.rest_port(), &request, "").await.text();
            assert!(text.contains("not found"), "{text}");
        }
        assert_eq!(
            bob.ctl(&cluster.peers[0], &format!("cat {trashed}")),
            "recipe"
        );
    });
}

#[test]
fn gateway_without_a_copy_forgets_deleted_file() {
    run_test(async {
        let (cluster, operator) = start_with_login(with_gateways(2)).await;
        let peer = &cluster.peers[0];
        let alice = operator.tenant(peer, "alice", "--rmin 1 --rmax 1");
        let cid = alice.add(peer, "", "passport").await;
        let url = format!("127.0.0.1/ipfs/{cid}");
        // A range avoids the cache of whole responses, which takes a minute longer.
        let until_all = async |status: u16| {
            for peer in &cluster.peers {
                wait_until("the status", 3 * LIMIT, || async {
                    let found = visit(peer, &url, "Range: bytes=0-3\r\n").await.status;
                    (found == status).then_some(()).ok_or(found)
                })
                .await;
            }
        };
        until_all(206).await;
        alice.ctl(peer, &format!("pin rm {cid}"));
        alice.ctl(peer, "trash empty --yes");
        until_all(404).await;
    });
}

#[test]
fn restored_cluster_accepts_no_earlier_link() {
    run_test(async {
        let (old, operator) = start_with_login(Setup::with_peers(1)).await;
        let peer = &old.peers[0];
        let alice = operator.tenant(peer, "alice", "");
        let path = link(&alice, peer, json!({"max_size": 5})).await;
        assert_eq!(upload(peer, &path, b"first").await.status, 200);
        let backup = peer.dir.join("backup");
        operator.ctl(peer, &format!("backup {}", backup.display()));

        let (new, operator) = start_with_login(Setup::with_peers(1)).await;
        let peer = &new.peers[0];
        operator.run(peer, &format!("restore {}", backup.display()));
        let refusal = upload(peer, &path, b"other").await.text();
        assert!(refusal.contains("from another cluster"), "{refusal}");
    });
}
