//! Tenants: their pins, quotas, queue, sites and names.

mod apps;
mod matrix;
mod transfer;

use std::{
    fs,
    sync::atomic::{AtomicUsize, Ordering},
};

use futures::future::join_all;
use ipfs_cluster_tests::{
    Cluster, Peer, Setup, http, random_cid,
    tenants::{User, start_with_login},
    wait_until,
};
use serde_json::{Value, json};

use crate::{
    add, run_test, single_peer,
    sites::{LIMIT, until_shown, with_gateways},
};

/// Writes the directory `site` for commands on a peer.
fn write_site(peer: &Peer, page: &str) {
    fs::create_dir_all(peer.dir.join("site")).unwrap();
    fs::write(peer.dir.join("site/index.html"), page).unwrap();
}

async fn usage(user: &User, peer: &Peer) -> Value {
    user.get(peer, "/tenant").await[0]["usage"].clone()
}

#[test]
fn deletion_of_a_request_spares_the_versions_of_a_site() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let alice = operator.tenant(peer, "alice", "");
        for page in ["first", "second"] {
            write_site(peer, page);
            alice.ctl(peer, "site deploy site alice.test");
        }
        let history = async || alice.get(peer, "/sites/alice.test/versions").await;
        let before = history().await;
        let old = before[0][1]["target"]
            .as_str()
            .unwrap()
            .replace("/ipfs/", "");
        let request = format!("DELETE /pins/{old}");
        let refusal = alice.call(peer.pinning_port(), &request, "").await.text();
        assert!(
            refusal.contains("it is version 1 of alice.test"),
            "{refusal}"
        );
        assert_eq!(history().await[0][1]["target"], before[0][1]["target"]);
        let deleted = alice.ctl(peer, &format!("pin rm {old}"));
        assert!(deleted.contains("deleted version 1 of site"), "{deleted}");
    });
}

#[test]
fn three_apis_show_the_same_pins_and_an_unpin_ends_only_own_claims() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let (alice, bob) = (
            operator.tenant(peer, "alice", ""),
            operator.tenant(peer, "bob", ""),
        );
        let (proxy, pinning) = (peer.proxy_port(), peer.pinning_port());
        let shared = alice.add(peer, "name=hers&meta-k=v", "shared").await;
        let body = json!({"cid": shared, "name": "his"}).to_string();
        assert_eq!(bob.call(pinning, "POST /pins", &body).await.status, 202);
        let added: Value = alice
            .call(proxy, "POST /api/v0/add", "by proxy")
            .await
            .json()
            .unwrap();
        let own = added["Hash"].as_str().unwrap();

        let listed = alice
            .call(pinning, "GET /pins?status=queued,pinning,pinned", "")
            .await;
        let by_proxy = alice.call(proxy, "POST /api/v0/pin/ls", "").await;
        for list in [
            listed.text(),
            by_proxy.text(),
            alice.ctl(peer, "pin ls"),
            alice.ctl(peer, "status"),
        ] {
            assert!(
                list.contains(&shared) && list.contains(own) && !list.contains("his"),
                "{list}"
            );
        }
        let his = bob.get(peer, "/allocations").await;
        assert_eq!(
            (his.len(), &his[0]["name"], &his[0]["claims"]),
            (1, &json!("his"), &Value::Null)
        );
        assert_eq!(
            operator.get(peer, &format!("/allocations/{shared}")).await[0]["name"],
            ""
        );
        assert!(operator.ctl(peer, "--tenant alice pin ls").contains("hers"));
        // The ctl of Go IPFS Cluster knows only passwords.
        let listed = User(String::new()).ctl(peer, &format!("--basic-auth any:{} pin ls", bob.0));
        assert!(listed.contains("his") && !listed.contains(own), "{listed}");

        operator.refused(peer, &format!("pin rm {shared}"), "a pin of tenant");
        alice.ctl(peer, &format!("pin rm --wait {shared}"));
        alice.refused(peer, &format!("pin rm {shared}"), "404");
        operator.ctl(peer, "ipfs gc");
        assert_eq!(bob.ctl(peer, &format!("cat {shared}")), "shared");
        assert_eq!(
            usage(&bob, peer).await,
            json!({"pins": 1, "bytes": 14, "pending": 0})
        );
        wait_until("the metrics", LIMIT, || async {
            let metrics = operator
                .call(peer.rest_port(), "GET /metrics", "")
                .await
                .text();
            metrics
                .contains("ipfscluster_tenant_bytes{tenant=\"bob\"} 14")
                .then_some(())
                .ok_or("no usage")
        })
        .await;

        operator.refused(peer, "tenant rm bob", "still has content");
        operator.refused(peer, "tenant rm --purge bob", "--yes");
        operator.ctl(peer, "tenant rm --purge --yes bob");
        bob.refused(peer, "pin ls", "401");
        assert_eq!(operator.get(peer, "/allocations").await.len(), 1);
    });
}

#[test]
fn options_of_the_operator_are_refused() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let (alice, rest, dead) = (
            operator.tenant(peer, "alice", ""),
            peer.rest_port(),
            random_cid(),
        );
        for option in [
            "mode=direct",
            "expire-in=1h",
            "replication=7",
            "meta-placement-on=a%3Db",
        ] {
            let response = alice
                .call(rest, &format!("POST /pins/{dead}?{option}"), "")
                .await;
            assert_eq!(response.status, 400, "{option}: {}", response.text());
        }
        for option in ["no-pin=true", "shard=true"] {
            assert_eq!(
                alice
                    .call(rest, &format!("POST /add?{option}"), "x")
                    .await
                    .status,
                400,
                "{option}"
            );
        }
    });
}

#[test]
fn quotas_have_their_errors() {
    run_test(async {
        let (cluster, operator) = start_with_login(Setup::with_peers(1)).await;
        let peer = &cluster.peers[0];
        let alice = operator.tenant(peer, "alice", "--max-size 1kB --max-pending 1");
        let (rest, pinning, dead) = (peer.rest_port(), peer.pinning_port(), random_cid());
        alice.ctl(peer, &format!("pin add --ns {dead}"));
        let pending = alice
            .call(rest, &format!("POST /pins/{}", random_cid()), "")
            .await;
        assert_eq!(
            (pending.status, pending.header("retry-after")),
            (429, Some("1"))
        );
        alice.ctl(peer, &format!("pin rm --ns {dead}"));

        // The peer has the blocks, and finds the size only when it pins them.
        let large = operator
            .add(peer, "no-pin=true", &"x".repeat(600_000))
            .await;
        alice.ctl(peer, &format!("pin add --ns {large}"));
        alice
            .wait_for(
                peer,
                &format!("status {large}"),
                "larger than the remaining quota",
            )
            .await;
        fs::write(peer.dir.join("file"), "y".repeat(2000)).unwrap();
        alice.refused(peer, "add file", "uses 0 B of 1.0 kB");
        operator.ctl(peer, "tenant set alice --max-size 1MB");
        alice
            .wait_for(peer, &format!("status {large}"), "PINNED")
            .await;
        alice.wait_for(peer, "tenant show", "pending  0 of").await;

        operator.ctl(peer, "tenant set alice --max-size 100B");
        let full = alice
            .call(pinning, "POST /pins", &json!({"cid": dead}).to_string())
            .await;
        assert_eq!(
            (
                full.status,
                &full.json::<Value>().unwrap()["error"]["reason"]
            ),
            (409, &json!("INSUFFICIENT_FUNDS"))
        );
        alice.ctl(peer, &format!("pin rm {large}"));
        assert_eq!(
            usage(&alice, peer).await,
            json!({"pins": 0, "bytes": 0, "pending": 0})
        );
    });
}

/// Size of the files in the race, and the number that fits into the quota.
const FILE_BYTES: usize = 1000;
const FITTING: usize = 100;

#[test]
fn writers_race_for_the_last_bytes_while_the_leader_dies() {
    run_test(async {
        let (mut cluster, operator) = start_with_login(Setup::with_peers(3)).await;
        let alice = operator.tenant(
            &cluster.peers[0],
            "alice",
            "--max-size 100500B --rmin 1 --rmax 2",
        );
        let of_operator = operator
            .add(&cluster.peers[0], "", &"x".repeat(FILE_BYTES))
            .await;
        let overview = operator.get(&cluster.peers[0], "/overview").await.remove(0);
        let leader = cluster
            .peers
            .iter()
            .position(|peer| overview["leader"] == peer.addresses().id)
            .unwrap();
        let ports = Vec::from_iter(cluster.peers.iter().map(Peer::rest_port));
        let (accepted, tried) = (AtomicUsize::new(0), AtomicUsize::new(0));
        let write = async |writer: usize| {
            let mut cids = Vec::new();
            for attempt in 0..10_000 {
                let content = format!("{:FILE_BYTES$}", tried.fetch_add(1, Ordering::Relaxed));
                let path = "POST /add?cid-version=1&stream-channels=false";
                match alice
                    .try_call(ports[(writer + attempt) % 3], path, content.as_bytes())
                    .await
                {
                    Ok(response) if response.status == 200 => {
                        accepted.fetch_add(1, Ordering::Relaxed);
                        cids.push(response.json::<Value>().unwrap()[0]["cid"].clone());
                    }
                    Ok(response) if response.text().contains("quota exceeded") => return cids,
                    _ => {}
                }
            }
            panic!("writer {writer} has not reached the quota");
        };
        let kill = async {
            wait_until("most of the quota", LIMIT, || async {
                (accepted.load(Ordering::Relaxed) >= FITTING / 2)
                    .then_some(())
                    .ok_or("too few")
            })
            .await;
            cluster.peers[leader].kill();
        };
        let (written, ()) = tokio::join!(join_all((0..32).map(write)), kill);
        cluster.restart(leader).await;
        for peer in &cluster.peers {
            alice
                .wait_for(peer, "tenant show", &format!("pins     {FITTING} of"))
                .await;
            let refused = alice
                .call(peer.rest_port(), &format!("POST /pins/{of_operator}"), "")
                .await;
            assert_eq!(refused.status, 409, "{}", refused.text());
            let pins = alice.get(peer, "/allocations").await;
            assert!(
                written
                    .iter()
                    .flatten()
                    .all(|cid| pins.iter().any(|pin| pin["cid"] == *cid))
            );
            assert_eq!(
                usage(&alice, peer).await,
                json!({"pins": pins.len(), "bytes": FITTING * FILE_BYTES, "pending": 0})
            );
        }
    });
}

/// Starts a peer with a gateway outside of the cluster. Returns it with the origin of its gateway.
async fn gateway(dir: &std::path::Path) -> (Peer, String) {
    let mut peer = single_peer(dir);
    peer.set_env(
        "CLUSTER_EMBEDDED_GATEWAYLISTENMULTIADDRESS",
        "/ip4/127.0.0.1/tcp/0",
    );
    peer.spawn(&[]);
    peer.wait_ready().await;
    let origin = format!("http://127.0.0.1:{}", peer.gateway_port());
    (peer, origin)
}

#[test]
fn dead_cids_of_one_tenant_leave_workers_for_another() {
    run_test(async {
        let temp = tempfile::tempdir().unwrap();
        let (source, origin) = gateway(temp.path()).await;
        let (cluster, operator) = start_with_login(
            Setup::with_peers(1).with_env("CLUSTER_EMBEDDED_SWARM_ADDRFILTERS", ""),
        )
        .await;
        let peer = &cluster.peers[0];
        let (alice, bob) = (
            operator.tenant(peer, "alice", ""),
            operator.tenant(peer, "bob", ""),
        );
        fs::write(
            peer.dir.join("dead"),
            Vec::from_iter((0..1000).map(|_| random_cid())).join("\n"),
        )
        .unwrap();
        alice.ctl(peer, "pin add --from dead");
        let cid = add(&source, "", b"wanted").await;
        bob.ctl(
            peer,
            &format!("pin add --wait --wait-timeout 60s --origin {origin} {cid}"),
        );
        let statuses = alice.get(peer, "/pins").await;
        let running = statuses
            .iter()
            .filter(|pin| pin["peer_map"][&peer.addresses().id]["status"] == "pinning");
        assert_eq!((statuses.len(), running.count() <= 5), (1000, true));
    });
}

#[test]
fn origins_of_tenants_pass_the_address_filters() {
    run_test(async {
        let temp = tempfile::tempdir().unwrap();
        let (source, by_http) = gateway(temp.path()).await;
        let id: Value = http::request(source.proxy_port(), "POST", "/api/v0/id")
            .await
            .unwrap()
            .json()
            .unwrap();
        let by_bitswap = id["Addresses"][0].as_str().unwrap();
        let setup = Setup::with_peers(1).with_env("CLUSTER_EMBEDDED_PINTIMEOUT", "2s");
        let (cluster, operator) = start_with_login(setup).await;
        let peer = &cluster.peers[0];
        let alice = operator.tenant(peer, "alice", "");
        for origin in [
            &by_http,
            &by_http.replace("127.0.0.1", "localhost"),
            by_bitswap,
        ] {
            let cid = add(&source, "", origin.as_bytes()).await;
            alice.ctl(peer, &format!("pin add --ns --origin {origin} {cid}"));
            alice
                .wait_for(peer, &format!("status {cid}"), "PIN_ERROR")
                .await;
            operator.ctl(peer, &format!("pin add --ns --origin {origin} {cid}"));
            alice
                .wait_for(peer, &format!("status {cid}"), "PINNED")
                .await;
        }
    });
}

#[test]
fn sites_and_names_belong_to_their_tenant_or_token() {
    run_test(async {
        let (cluster, operator) = start_with_login(with_gateways(1)).await;
        let peer = &cluster.peers[0];
        let (alice, bob) = (
            operator.tenant(peer, "alice", ""),
            operator.tenant(peer, "bob", ""),
        );
        let of_alice = alice.token(peer, "ci --scope pin --site alice.test");
        let of_operator = operator.token(peer, "ci --scope pin --site own.test");
        alice.refused(
            peer,
            "token create other --scope pin --site bob.test",
            "not a domain",
        );
        for (token, host) in [(&of_alice, "alice.test"), (&of_operator, "own.test")] {
            for page in ["first", "second"] {
                write_site(peer, &format!("{page} of {host}"));
                token.ctl(peer, &format!("site deploy site {host}"));
            }
            token.ctl(peer, &format!("site rollback {host}"));
            until_shown(peer, &format!("{host}/"), "first").await;
            token.refused(peer, "site deploy site bob.test", "only for the site");
            token.refused(peer, "add site/index.html", "access denied");
            token.refused(
                peer,
                &format!("site set {host} /ipns/other.test"),
                "content of others",
            );
            bob.refused(peer, &format!("site deploy site {host}"), "not a domain");
            bob.refused(peer, &format!("site rm {host}"), "does not exist");
        }
        assert_eq!(usage(&alice, peer).await["pins"], 2);
        let newest = alice.get(peer, "/sites/alice.test/versions").await[0][0]["target"].clone();
        alice.ctl(peer, &format!("pin rm {}", newest.as_str().unwrap()));
        assert_eq!(usage(&alice, peer).await["pins"], 1);
        alice.ctl(peer, "token revoke ci");
        of_alice.refused(peer, "site deploy site alice.test", "invalid token");

        let cid = alice.add(peer, "", "post").await;
        for tenant in [&alice, &bob] {
            tenant.ctl(peer, "key gen blog");
        }
        alice.ctl(peer, &format!("name publish --key blog {cid}"));
        bob.refused(
            peer,
            &format!("name publish --key blog {cid}"),
            "not pinned",
        );
        assert!(operator.ctl(peer, "name ls").contains("alice/blog"));
        operator.ctl(peer, "tenant rm --purge --yes alice");
        assert!(
            !(operator.ctl(peer, "name ls") + &operator.ctl(peer, "site ls")).contains("alice")
        );
    });
}

#[test]
fn api_without_login_honors_tokens_and_is_reported() {
    run_test(async {
        let cluster = Cluster::start(Setup::with_peers(1)).await;
        let (peer, operator) = (&cluster.peers[0], User(String::new()));
        assert!(
            operator
                .ctl(peer, "tenant create alice")
                .contains("warning: the REST API has no login")
        );
        let alice = operator.token(peer, "laptop --tenant alice --scope pin");
        alice
            .call(peer.proxy_port(), "POST /api/v0/add", "hers")
            .await;
        assert_eq!(usage(&alice, peer).await["pins"], 1);
        operator.ctl(peer, "--tenant alice token revoke laptop");
        for (port, request) in [
            (peer.rest_port(), "GET /pins"),
            (peer.pinning_port(), "GET /pins"),
            (peer.proxy_port(), "POST /api/v0/pin/ls"),
        ] {
            assert_eq!(alice.call(port, request, "").await.status, 401, "{request}");
        }
    });
}
