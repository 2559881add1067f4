//! Repeats a read that Kubo answers, only to hash its blocks.

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{FutureExt, StreamExt, future::ready, stream};
use http::HeaderMap;
use http_body_util::BodyExt;
use ipfs_cluster_ipfs::{
    BlockSource, IpfsError, IpfsNode, IpfsStream,
    denylist::Denylist,
    kubo::{CORRUPT_IN_KUBO, Kubo},
};
use ipfs_cluster_protocol::{api::query::Query, id::Cid};
use tokio::sync::Semaphore;

use super::{Content, Handler, IpfsRequest, Run, parse_flag};
use crate::{
    error::ApiError, filters::RequestBody, ipfs_commands::Row, request::path_in_kubo,
    response::Response,
};

/// Options with which Kubo fetches no block.
const OFFLINE_OPTIONS: [&str; 5] = ["L", "local", "local-only", "offline", "with-local"];
/// Commands whose handlers know neither the names nor the further codecs of Kubo.
const FOLLOWING_COMMANDS: [&str; 3] = ["dag/get", "dag/resolve", "resolve"];

/// Read of a client, without the options that only format its output.
pub(crate) struct RepeatedRead {
    name: &'static str,
    run: Handler<Content>,
    pub(crate) request: IpfsRequest,
    is_offline: bool,
}

/// Blocks of Kubo, and the first error after which its own response cannot count.
#[derive(Debug)]
struct WatchedBlocks {
    kubo: Arc<dyn BlockSource>,
    fault: OnceLock<IpfsError>,
    requests: Semaphore,
}

impl WatchedBlocks {
    fn watch(&self, error: &IpfsError) {
        let is_corrupt =
            matches!(error, IpfsError::Rejected(text) if text.ends_with(CORRUPT_IN_KUBO));
        if is_corrupt || matches!(error, IpfsError::Unreachable(_)) {
            self.fault.get_or_init(|| error.clone());
        }
    }
}

#[async_trait]
impl BlockSource for WatchedBlocks {
    async fn get(&self, cid: &Cid) -> Result<Bytes, IpfsError> {
        let _turn = self.requests.acquire().await;
        self.kubo.get(cid).await.inspect_err(|e| self.watch(e))
    }

    fn set_unrelated(&self) {
        self.kubo.set_unrelated();
    }

    async fn resolve(&self, path: &str) -> Result<Cid, IpfsError> {
        self.kubo.resolve(path).await.inspect_err(|e| self.watch(e))
    }
}

impl RepeatedRead {
    /// Maximum number of the concurrent requests of one read.
    pub(crate) const REQUESTS_MAX: usize = 4;

    /// Returns whether a command only reads blocks.
    pub(crate) fn exists_for(row: &Row) -> bool {
        matches!(row.node.map(|command| &command.run), Some(Run::Content(_)))
    }

    /// Returns `None` for a request that needs no block, or that the peer cannot read.
    pub(crate) async fn parse(
        row: &Row,
        query: &Query,
        headers: HeaderMap,
        body: RequestBody,
    ) -> Option<Self> {
        let (name, command) = (row.name, row.node?);
        let Run::Content(run) = command.run else {
            return None;
        };
        let is_one_step = |(key, value): (&str, &str)| {
            ["r", "recursive"].contains(&key) && parse_flag(value) == Some(false)
        };
        // Kubo then only looks up a name.
        if name == "resolve"
            && path_in_kubo(query.get("arg")).starts_with("/ipns/")
            && query.pairs().any(is_one_step)
        {
            return None;
        }
        let mut known = Query::default();
        for (key, value) in query.pairs() {
            if command.accepts(key, value) && !["enc", "encoding"].contains(&key) {
                known.push(key, value);
            }
        }
        let request =
            IpfsRequest::parse_with_links(name, command, &known, &[], headers, body).await;
        let mut request = request.ok()?;
        for argument in &mut request.arguments {
            *argument = path_in_kubo(argument);
        }
        // Only this form of `ls` has no limit.
        request.options.set("stream", true);
        request.options.set("sort-size", false);
        let is_offline = |(key, value): (&str, &str)| {
            OFFLINE_OPTIONS.contains(&key) && parse_flag(value) == Some(true)
        };
        Some(Self {
            name,
            run,
            request,
            is_offline: query.pairs().any(is_offline),
        })
    }

    /// Returns the lengths of the parts of the peer's own response. Fails at a corrupt block and if Kubo does not
    /// respond. Ends early at content that only Kubo can read.
    pub(crate) fn hashed_lengths(self, kubo: Kubo) -> IpfsStream<usize> {
        let blocks = Arc::new(WatchedBlocks {
            kubo: kubo.with_offline_reads(self.is_offline).block_source(),
            fault: OnceLock::new(),
            requests: Semaphore::new(Self::REQUESTS_MAX),
        });
        let response = self.respond(blocks.clone()).into_stream();
        let parts = response.filter_map(|response| ready(response.ok()));
        let parts = parts.flat_map(|response| response.into_body().into_data_stream());
        let lengths = parts.scan((), |(), part| ready(part.ok().map(|part| Ok(part.len()))));
        let fault = stream::once(async move { blocks.fault.get().cloned().map(Err) });
        lengths.chain(fault.filter_map(ready)).boxed()
    }

    async fn respond(mut self, blocks: Arc<dyn BlockSource>) -> Result<Response, ApiError> {
        if FOLLOWING_COMMANDS.contains(&self.name) {
            let last = blocks.resolve(&self.request.path()?).await?;
            self.request.arguments = vec![last.to_string()];
        }
        let denylist = Denylist::default();
        Content { blocks, denylist }
            .run(self.run, self.request)
            .await
    }
}
