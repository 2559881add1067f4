//! Tokens, sites, names and rules together: their events, their backup and their rejections.

use std::{fs, path::Path};

use ipfs_cluster_tests::{Cluster, Peer, Setup, http, wait_until};
use serde_json::{Value, json};

use crate::{run_test, sites::LIMIT};

const ADMIN: &str = "Authorization: Basic YTpi\r\n";

async fn with_login(peers: usize) -> Cluster {
    let login = |_, config: &mut Value| {
        config["api"]["restapi"]["basic_auth_credentials"] = json!({"a": "b"});
    };
    let setup = Setup::with_peers(peers).with_closed_api();
    let cluster = Cluster::start(setup.edit_config(login)).await;
    for peer in &cluster.peers {
        let ready = || {
            http::send(
                peer.rest_port(),
                "GET",
                "/health/ready?for=write",
                ADMIN,
                b"",
            )
        };
        wait_until("the peer accepts writes", LIMIT, || async {
            http::ok(ready().await)
        })
        .await;
    }
    cluster
}

/// Runs a command as the administrator. Returns the exit code and all output.
fn admin(peer: &Peer, line: &str) -> (i32, String) {
    let args = ["--basic-auth", "a:b", "--force-http"].into_iter();
    let (code, out, err) = peer.ctl(&args.chain(line.split(' ')).collect::<Vec<_>>());
    (code, out + &err)
}

fn succeed(peer: &Peer, line: &str) -> String {
    let (code, text) = admin(peer, line);
    assert_eq!(code, 0, "{line}: {text}");
    text
}

/// Creates one record of each kind and a backup. Returns the login with the token.
async fn fill_and_back_up(peer: &Peer, file: &str) -> String {
    let body = br#"{"name": "ci", "scope": "pin"}"#;
    let created = http::send(peer.rest_port(), "POST", "/tokens", ADMIN, body).await;
    let created: Value = created.unwrap().json().unwrap();
    succeed(peer, "pin add bafkqaaa");
    succeed(peer, "site set a.test /ipns/b.test");
    succeed(peer, "key gen blog");
    succeed(peer, "deny add /ipns/bad.test /ipns/worse.test");
    assert!(succeed(peer, &format!("backup {file}")).contains("6 records written"));
    format!(
        "Authorization: Bearer {}\r\n",
        created["token"].as_str().unwrap()
    )
}

async fn status_with(peer: &Peer, login: &str) -> u16 {
    let response = http::send(peer.rest_port(), "GET", "/sites", login, b"");
    response.await.unwrap().status
}

fn path(dir: &Path) -> String {
    dir.join("backup").to_str().unwrap().to_owned()
}

#[test]
fn new_cluster_gets_all_records_of_backup() {
    run_test(async {
        let (old, new) = tokio::join!(with_login(1), with_login(1));
        let (old, new) = (&old.peers[0], &new.peers[0]);
        let file = path(&old.dir);
        let token = fill_and_back_up(old, &file).await;
        for former in ["sites", "names", "deny"] {
            fs::remove_file(format!("{file}.{former}")).unwrap();
        }
        fs::copy(old.dir.join("names.key"), new.dir.join("names.key")).unwrap();
        let planned = succeed(new, &format!("restore --dry-run {file}"));
        assert!(planned.contains("1 of 1 tokens would be"), "{planned}");
        assert_eq!(status_with(new, &token).await, 401);
        succeed(new, &format!("restore {file}"));
        assert_eq!(status_with(new, &token).await, 200);
        assert!(succeed(new, "site ls").contains("/ipns/b.test"));
        assert!(succeed(new, "key ls").contains("blog"));
        let again = succeed(new, &format!("restore --overwrite {file}"));
        for unchanged in [
            "0 of 1 tokens",
            "0 of 1 sites",
            "0 of 1 versions",
            "0 of 1 names",
            "0 of 2 rules",
        ] {
            assert!(again.contains(unchanged), "{again}");
        }
        succeed(new, "token create other --scope read");
        succeed(new, "token revoke ci");
        succeed(new, &format!("restore {file}"));
        assert_eq!(status_with(new, &token).await, 401);
    });
}

#[test]
fn revoked_token_returns_only_on_request() {
    run_test(async {
        let cluster = with_login(1).await;
        let peer = &cluster.peers[0];
        let file = path(&peer.dir);
        let token = fill_and_back_up(peer, &file).await;
        succeed(peer, "token revoke ci");
        let text = succeed(peer, &format!("restore --overwrite {file}"));
        assert!(text.contains("--revoked-tokens: ci"), "{text}");
        assert_eq!(status_with(peer, &token).await, 401);
        succeed(peer, &format!("restore --revoked-tokens {file}"));
        assert_eq!(status_with(peer, &token).await, 200);
    });
}

#[test]
fn edited_and_cut_files_are_noticed() {
    run_test(async {
        let cluster = with_login(1).await;
        let peer = &cluster.peers[0];
        let file = path(&peer.dir);
        fill_and_back_up(peer, &file).await;
        assert_ne!(
            admin(peer, &format!("backup {file} --sites {file}.records")).0,
            0
        );
        succeed(peer, "site rm a.test");
        fs::write(format!("{file}.sites"), r#"{"c.test": "/ipns/b.test"}"#).unwrap();
        let text = succeed(peer, &format!("restore --dry-run {file}"));
        assert!(
            text.contains("add --sites") && text.contains("1 of 1 sites"),
            "{text}"
        );
        succeed(peer, &format!("restore {file} --sites {file}.sites"));
        let sites = succeed(peer, "site ls");
        assert!(
            sites.contains("c.test") && !sites.contains("a.test"),
            "{sites}"
        );

        fs::write(&file, "").unwrap();
        let (code, text) = admin(peer, &format!("restore --dry-run {file}"));
        assert_ne!(code, 0, "{text}");
        assert!(text.contains("0 pins, and the backup had 1"), "{text}");
        assert!(
            text.contains("add --records") && !text.contains("of 1 tokens"),
            "{text}"
        );
        let records = fs::read_to_string(format!("{file}.records")).unwrap();
        fs::write(format!("{file}.records"), records.lines().next().unwrap()).unwrap();
        let (code, text) = admin(peer, &format!("restore {file}"));
        assert!(code != 0 && text.contains("cut off"), "{text}");
    });
}

#[test]
fn changes_of_records_are_events() {
    run_test(async {
        let cluster = with_login(1).await;
        let peer = &cluster.peers[0];
        fill_and_back_up(peer, &path(&peer.dir)).await;
        succeed(peer, "site set a.test /ipns/c.test");
        succeed(peer, "site rollback a.test");
        succeed(peer, "token revoke ci");
        let text = succeed(peer, "events");
        let events = text.lines().filter_map(|line| line.split_once("record."));
        let words = |event: &str| {
            event
                .split_whitespace()
                .filter(|w| *w != "-")
                .collect::<Vec<_>>()
                .join(" ")
        };
        assert_eq!(
            events.map(|(_, event)| words(event)).collect::<Vec<_>>(),
            [
                "added token with scope pin",
                "added site a.test: /ipns/b.test (version 1)",
                "added name blog",
                "added rule of the denylist (2 times)",
                "changed site a.test: /ipns/c.test (version 2)",
                "changed site a.test: /ipns/b.test (rollback to version 1)",
                "removed token with scope pin",
            ]
        );
    });
}

#[test]
fn leader_and_follower_reject_alike() {
    run_test(async {
        let cluster = with_login(2).await;
        succeed(&cluster.peers[0], "token create ci --scope read");
        for peer in &cluster.peers {
            let body = br#"{"name": "ci", "scope": "pin"}"#;
            let twice = http::send(peer.rest_port(), "POST", "/tokens", ADMIN, body);
            assert_eq!(twice.await.unwrap().status, 409);
            let unknown = http::send(peer.rest_port(), "DELETE", "/tokens/other", ADMIN, b"");
            assert_eq!(unknown.await.unwrap().status, 404);
        }
    });
}

#[test]
fn import_is_incomplete_without_tokens() {
    run_test(async {
        let (old, new) = (with_login(1).await, with_login(1).await);
        let (old, new) = (&old.peers[0], &new.peers[0]);
        let temp = tempfile::tempdir().unwrap();
        let (file, export) = (path(temp.path()), temp.path().join("export"));
        let (export, login) = (export.display(), temp.path().join("login"));
        fs::write(&login, "a:b").unwrap();
        for line in [
            "pin add bafkqaaa",
            "token create ci --scope pin",
            &format!("backup {file}"),
            &format!("export {export}"),
        ] {
            succeed(old, line);
        }
        succeed(new, "token create own --scope read");
        let (login, port) = (login.display(), old.rest_port());
        let api = format!("--token-file {login} http://127.0.0.1:{port}");
        let sources = [file.clone(), export.to_string(), api];
        for source in &sources {
            let (code, text) = admin(new, &format!("import --wait {source}"));
            assert!(code == 4 && text.contains(": ci\n"), "{source}: {text}");
        }
        succeed(new, &format!("restore --revoked-tokens {file}"));
        for source in &sources {
            succeed(new, &format!("import --wait {source}"));
        }
    });
}
