//! Serves websites that a DNS server on loopback names.

use std::{collections::BTreeMap, sync::Arc};

use ipfs_cluster_tests::Cluster;
use parking_lot::Mutex;
use tokio::net::UdpSocket;

use crate::{
    run_test,
    sites::{assert_pages, deploy, until_shown, visit, with_gateways},
};

const HEADER_BYTES: usize = 12;

/// Records of the DNS server, and the names that clients queried.
#[derive(Default)]
struct Zone {
    /// TTL in seconds and texts by name.
    records: BTreeMap<String, (u8, Vec<String>)>,
    queried: Vec<String>,
}

impl Zone {
    fn link(&mut self, host: &str, ttl: u8, targets: &[&str]) {
        let texts = targets.iter().map(|target| format!("dnslink={target}"));
        self.records
            .insert(format!("_dnslink.{host}"), (ttl, texts.collect()));
    }

    /// Returns the response to a query for TXT records (RFC 1035, section 4).
    fn respond(&mut self, query: &[u8]) -> Option<Vec<u8>> {
        let (mut labels, mut at) = (Vec::new(), HEADER_BYTES);
        while let len @ 1.. = usize::from(query[at]) {
            labels.push(String::from_utf8_lossy(&query[at + 1..][..len]).to_lowercase());
            at += 1 + len;
        }
        let name = labels.join(".");
        self.queried.push(name.clone());
        let (ttl, texts) = self.records.get(&name).cloned().unwrap_or_default();
        let code = match name.as_str() {
            "_dnslink.silent.test" => return None,
            "_dnslink.failing.test" => 2,
            _ if texts.is_empty() => 3,
            _ => 0,
        };
        let mut response = query[..at + 5].to_vec();
        response[2..HEADER_BYTES].copy_from_slice(&[
            0x85,
            0x80 | code,
            0,
            1,
            0,
            texts.len() as u8,
            0,
            0,
            0,
            0,
        ]);
        for text in texts {
            let len = text.len() as u8;
            response.extend([0xc0, 12, 0, 16, 0, 1, 0, 0, 0, ttl, 0, len + 1, len]);
            response.extend(text.bytes());
        }
        Some(response)
    }
}

async fn serve(socket: UdpSocket, zone: Arc<Mutex<Zone>>) {
    let mut query = [0; 1500];
    while let Ok((len, client)) = socket.recv_from(&mut query).await {
        let response = zone.lock().respond(&query[..len]);
        if let Some(response) = response {
            socket.send_to(&response, client).await.unwrap();
        }
    }
}

#[test]
fn gateway_follows_records_in_dns() {
    run_test(async {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap().to_string();
        let zone = Arc::<Mutex<Zone>>::default();
        tokio::spawn(serve(socket, zone.clone()));
        let setup = with_gateways(1)
            .with_env("CLUSTER_EMBEDDED_GATEWAYDNSSERVERS", &address)
            .with_env("CLUSTER_EMBEDDED_GATEWAY_NODNSLINK", "false");
        let cluster = Cluster::start(setup).await;
        let peer = &cluster.peers[0];
        let root = deploy(peer, &[("index.html", "home"), ("a/b/index.html", "deep")]).await;
        let local = [
            ("example.test/", 200, "home"),
            ("127.0.0.1/", 404, ""),
            ("intranet/", 404, ""),
            ("blog.localhost/", 404, ""),
            ("other.test/ipfs/bafkqaaa?format=raw", 200, ""),
        ];
        assert_pages(peer, &local).await;
        assert_eq!(zone.lock().queried, [""; 0]);

        let link = |host: &str, ttl, targets: &[&str]| zone.lock().link(host, ttl, targets);
        link("changing.test", 1, &[&root]);
        link("1.test", 200, &["/ipns/none.test", &root, "nonsense"]);
        link("a.test", 200, &["/ipns/example.test/a"]);
        link("b.test", 200, &["/ipns/a.test/b"]);
        for n in 2..=33 {
            link(
                &format!("{n}.test"),
                200,
                &[&format!("/ipns/{}.test", n - 1)],
            );
        }
        let page = visit(peer, "1.test/", "").await;
        let max_age = page
            .header("cache-control")
            .unwrap()
            .strip_prefix("public, max-age=");
        assert!(
            (61..=200).contains(&max_age.unwrap().parse().unwrap()),
            "{page:?}"
        );
        // The cached record stays valid.
        link("1.test", 200, &[]);
        let linked = [
            ("changing.test/", 200, "home"),
            ("b.test/", 200, "deep"),
            ("127.0.0.1/ipns/a.test/b/", 200, "deep"),
            ("32.test/", 200, "home"),
            ("33.test/", 400, "more than 32 links"),
            ("none.test/", 404, "not a site"),
            ("failing.test/", 502, "_dnslink.failing.test"),
            ("silent.test/", 502, "_dnslink.silent.test"),
            (&format!("silent.test{root}/"), 200, "home"),
        ];
        assert_pages(peer, &linked).await;
        link("changing.test", 1, &["/ipns/b.test"]);
        until_shown(peer, "changing.test/", "deep").await;
    });
}
