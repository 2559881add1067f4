//! Client that sends two files with one upload link, and then deletes the pin for good.
//!
//! The deletion starts collections, which the content of all other clients must survive.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ipfs_cluster_protocol::api::{tenant::TENANT_HEADER, time::Time};
use ipfs_cluster_runtime::env::wall_clock;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{
    clients::Clients,
    http::{self, Body, Reply},
};
use crate::{invariants::Violation, machines::peer::REST_PORT, world::HostId};

const TIMEOUT: Duration = Duration::from_secs(12);
/// Lifetime of a token in milliseconds. Later tokens replace the expired ones.
const TOKEN_MS: u64 = 10_000;

pub(super) struct LinkClient<'a> {
    pub(super) number: u64,
    pub(super) tenant: &'a str,
    /// Peers of the backend, of the two uploads, and of the repetition.
    pub(super) peers: [HostId; 4],
    pub(super) clients: &'a Clients,
}

fn field(reply: &Reply, key: &str) -> Result<String> {
    let value: Value = serde_json::from_str(reply.body())?;
    Ok(value[key]
        .as_str()
        .with_context(|| reply.body().to_owned())?
        .to_owned())
}

impl LinkClient<'_> {
    pub(super) async fn run(self) -> Result<Option<Violation>> {
        let violated = |message: String| {
            Ok(Some(Violation {
                property: "link-used-once",
                message,
            }))
        };
        let tenant = format!("{TENANT_HEADER}: {}\r\n", self.tenant);
        let end = Time::from(wall_clock().plus_ms(TOKEN_MS));
        let token =
            json!({"name": format!("link-{}", self.number), "scope": "pin", "expires_at": end});
        let token = self
            .send(0, "POST /tokens", &tenant, Body::json(&token))
            .await?;
        let token = format!("Authorization: Bearer {}\r\n", field(&token, "token")?);
        let options = json!({"max_size": 100});
        let link = self
            .send(0, "POST /upload-links", &token, Body::json(&options))
            .await?;
        let request = format!("POST {}", field(&link, "path")?);
        let upload = async |peer, file: usize| {
            let body = Body::file(format!("file {file} of link {}", self.number).as_bytes());
            self.send(peer, &request, "", body).await
        };
        let cids = <[_; 2]>::from(futures::join!(upload(1, 0), upload(2, 1)))
            .map(|reply| field(&reply?, "cid"));
        let (file, cid) = match cids {
            [Ok(first), Ok(second)] => {
                return violated(format!("one link has pinned {first} and {second}"));
            }
            [Ok(cid), Err(_)] => (0, cid),
            [Err(_), second] => (1, second?),
        };
        if upload(3, file).await?.body().contains("already used") {
            return violated(format!("a peer has refused the repeated upload of {cid}"));
        }
        let unpinned = self
            .send(0, &format!("DELETE /pins/{cid}"), &tenant, Body::empty())
            .await?;
        ensure!(unpinned.status() == 200, "{}", unpinned.body());
        self.send(
            0,
            &format!("POST /trash/empty?cids={cid}"),
            &tenant,
            Body::empty(),
        )
        .await?;
        Ok(None)
    }

    async fn send(&self, peer: usize, request: &str, headers: &str, body: Body) -> Result<Reply> {
        let to = (self.peers[peer], REST_PORT);
        let sent = http::send_with(&*self.clients.connector, to, (request, headers), body);
        timeout(TIMEOUT, sent).await?.ok().context("no response")
    }
}
