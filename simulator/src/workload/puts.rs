//! Client that stores single blocks with the commands of the IPFS proxy.
//!
//! Each request has its own block, which no peer has before. The run checks the acknowledged blocks on the disks.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use ipfs_cluster_protocol::{
    api::tenant::TENANT_HEADER,
    claim::TEMPORARY_CLAIM_MS,
    content::{
        Block, DAG_CBOR, RAW,
        hash::{HashFunction, build_cid},
    },
};
use tokio::time::timeout;

use super::{
    clients::Clients,
    files::{FilesWorkload, TENANT},
    http::{self, Body},
};
use crate::{
    machines::peer::PROXY_PORT,
    world::{HostId, Micros, virtual_now},
};

const TIMEOUT: Duration = Duration::from_secs(12);
/// Maximum number of these clients in a run. The origin has two blocks for each.
pub(super) const CLIENTS_MAX: u64 = 256;
/// Uploads of a tenant, with their queries. The proxy refuses a `put` without a pin, and must otherwise keep its block.
const UPLOADS: [(&str, &str); 5] = [
    ("block/put", "pin=true"),
    ("block/put", "pin=false"),
    ("dag/put", "pin=true"),
    ("dag/put", "pin=false"),
    ("add", "pin=false&cid-version=1&raw-leaves=true"),
];

/// Block that a peer has acknowledged.
#[derive(Debug, Clone)]
pub(crate) struct Put {
    pub(crate) command: &'static str,
    pub(crate) block: Block,
    /// Whether the response says that only one peer has the block.
    pub(crate) has_warning: bool,
    /// Time until which the block must have a pin.
    pub(crate) kept_until: Micros,
}

fn block(codec: u64, data: Vec<u8>) -> Option<Block> {
    let cid = build_cid(1, codec, HashFunction::SHA2_256.code(), 32, &data)?;
    let data = data.into();
    Some(Block { cid, data })
}

/// Returns the blocks that a client pins, and then updates its pin to.
fn fetched_blocks(number: u64) -> [Option<Block>; 2] {
    ["old", "new"].map(|age| block(RAW, format!("<{age} pin of client {number}>").into()))
}

/// Returns the blocks that the origin provides for these clients.
pub(crate) fn origin_blocks() -> Vec<Block> {
    (0..CLIENTS_MAX)
        .flat_map(fetched_blocks)
        .flatten()
        .collect()
}

pub(super) struct PutClient<'a> {
    pub(super) number: u64,
    pub(super) is_tenant: bool,
    /// Peers of the uploads, of the pin, and of its update.
    pub(super) peers: [HostId; UPLOADS.len() + 2],
    pub(super) clients: &'a Clients,
    pub(super) all: &'a FilesWorkload,
}

impl PutClient<'_> {
    /// Sends the uploads and the pin concurrently. Returns their failures.
    pub(super) async fn run(self) -> Vec<String> {
        let uploads = (0..UPLOADS.len()).filter(|_| self.is_tenant);
        let (uploaded, pinned) =
            futures::join!(join_all(uploads.map(|n| self.upload(n))), self.pin());
        let results = uploaded.into_iter().chain([pinned]);
        results.filter_map(|r| Some(r.err()?.to_string())).collect()
    }

    async fn upload(&self, n: usize) -> Result<()> {
        let (command, query) = UPLOADS[n];
        let text = format!("<upload {n} of client {:08}>", self.number);
        let (block, data) = match command {
            // CBOR starts a text of 24 to 255 bytes with 0x78 and its length.
            "dag/put" => {
                let cbor = [&[0x78, text.len() as u8][..], text.as_bytes()].concat();
                (block(DAG_CBOR, cbor), format!("\"{text}\""))
            }
            _ => (block(RAW, text.clone().into()), text),
        };
        let kept_until = match query {
            "pin=true" => Micros::MAX,
            _ => (virtual_now() + TEMPORARY_CLAIM_MS * 1_000)
                .saturating_sub(2 * self.all.clock_error),
        };
        let (put, body) = (block.context("no CID")?, Body::file(data.as_bytes()));
        self.send((n, true), (command, query), body, (put, kept_until))
            .await
    }

    /// Pins a block of the origin. Every second client then updates the pin to another one.
    async fn pin(&self) -> Result<()> {
        let [old, new] = fetched_blocks(self.number);
        let (old, new) = old.zip(new).context("no CID")?;
        let origin = self.all.origin.as_deref().context("no origin")?;
        // The simulated addresses are private, and only embedded nodes accept them from tenants.
        let is_tenant = self.is_tenant && !self.all.has_kubo;
        let mut query = format!("arg={}&origins={origin}", old.cid);
        if !is_tenant {
            query.push_str("&replication-min=1&replication-max=2");
        }
        let update = format!("arg={}&arg={}", old.cid, new.cid);
        let (n, updates) = (UPLOADS.len(), self.number.is_multiple_of(2));
        let old = (old, if updates { 0 } else { Micros::MAX });
        self.send((n, is_tenant), ("pin/add", &query), Body::empty(), old)
            .await?;
        if updates {
            let (request, new) = (("pin/update", &*update), (new, Micros::MAX));
            self.send((n + 1, is_tenant), request, Body::empty(), new)
                .await?;
        }
        Ok(())
    }

    /// Sends a command, and records its block after an acknowledgement.
    async fn send(
        &self,
        (peer, is_tenant): (usize, bool),
        (command, query): (&'static str, &str),
        body: Body,
        (block, kept_until): (Block, Micros),
    ) -> Result<()> {
        let request = format!("POST /api/v0/{command}?{query}");
        let header = match is_tenant {
            true => format!("{TENANT_HEADER}: {TENANT}\r\n"),
            false => String::new(),
        };
        let to = (self.peers[peer], PROXY_PORT);
        let sent = http::send_with(&*self.clients.connector, to, (&request, &header), body);
        let reply = timeout(TIMEOUT, sent).await?.ok().context("no response")?;
        let is_stored = reply.acknowledges(&block.cid.to_string());
        ensure!(is_stored, "{command}: {}", reply.body());
        self.all.lock().puts.push(Put {
            command,
            block,
            has_warning: reply.body().contains("only one peer"),
            kept_until,
        });
        Ok(())
    }
}
