//! Requests of an upload in steps. Each one can be repeated.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http::Method;
use ipfs_cluster_protocol::{
    api::{
        query::escape_component,
        upload::{UploadEnd, UploadLease, UploadResult},
    },
    content::{Block, car::section_head},
    id::Cid,
    limits::BLOCK_PUT_BLOCKS_MAX,
};
use ipfs_cluster_runtime::http::full_body;
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

use super::{Events, SMALL_BYTES, UploadGoal, UploadReport, import::Import};
use crate::client::{Client, Error};

/// Maximum size of a request with several blocks in bytes. It is the default limit of nginx.
const PUT_BYTES: usize = 1 << 20;
const CONCURRENT_PUTS: usize = 4;
/// Time after which a request counts as lost.
const STEP_TIMEOUT: Duration = Duration::from_secs(600);
/// Pauses in milliseconds between the attempts of a request.
const PAUSES: [u64; 10] = [
    0, 250, 1000, 2000, 4000, 8000, 15_000, 30_000, 30_000, 30_000,
];

/// Repeats a request while the connection or a proxy fails.
pub(super) async fn retrying<T, F: Future<Output = Result<T, Error>>>(
    events: &Events<'_>,
    request: impl Fn() -> F,
) -> Result<T, Error> {
    let mut pauses = PAUSES.into_iter();
    loop {
        match (
            timeout(STEP_TIMEOUT, request())
                .await
                .unwrap_or(Err(Error::Timeout(STEP_TIMEOUT))),
            pauses.next(),
        ) {
            (
                Err(
                    error @ (Error::Connect { .. }
                    | Error::Http { .. }
                    | Error::Timeout(_)
                    | Error::Api {
                        code: 429 | 502..=504,
                        ..
                    }),
                ),
                Some(pause),
            ) => {
                events.retry(&error)?;
                sleep(Duration::from_millis(pause)).await;
            }
            (result, _) => return result,
        }
    }
}

pub(super) struct Steps<'a, 'e> {
    pub(super) client: &'a Client,
    pub(super) events: &'a Events<'e>,
    pub(super) lease: &'a UploadLease,
    pub(super) sent_bytes: &'a AtomicU64,
}

impl Steps<'_, '_> {
    fn path(&self, step: &str) -> String {
        format!("/uploads/{}/{step}", escape_component(&self.lease.id))
    }

    /// Sends those of the offered blocks that a peer lacks.
    pub(super) async fn send_missing(
        &self,
        mut offers: mpsc::Receiver<Vec<Block>>,
    ) -> Result<(), Error> {
        let offers = stream::poll_fn(move |cx| offers.poll_recv(cx)).enumerate();
        let missing = offers
            .map(|(number, blocks)| self.select(blocks, number == 0))
            .buffered(2);
        let bodies = missing
            .map_ok(|blocks| stream::iter(bodies(blocks)).map(Ok))
            .try_flatten();
        bodies
            .try_for_each_concurrent(CONCURRENT_PUTS, |body| self.put(body))
            .await
    }

    async fn select(&self, mut blocks: Vec<Block>, is_first: bool) -> Result<Vec<Block>, Error> {
        let mut seen = BTreeSet::new();
        blocks.retain(|block| seen.insert(block.cid));
        let is_small = blocks.len() <= BLOCK_PUT_BLOCKS_MAX
            && blocks
                .iter()
                .map(|block| block.data.len() as u64)
                .sum::<u64>()
                < SMALL_BYTES;
        if self.lease.is_new || is_first && is_small {
            return Ok(blocks);
        }
        let (path, cids) = (
            self.path("missing"),
            Vec::from_iter(blocks.iter().map(|block| block.cid)),
        );
        let missing: Vec<usize> = retrying(self.events, || async {
            self.client.post_json(&path, &cids).await?.json().await
        })
        .await?;
        Ok(missing
            .into_iter()
            .filter_map(|at| blocks.get(at).cloned())
            .collect())
    }

    async fn put(&self, body: Bytes) -> Result<(), Error> {
        let (path, kind) = (self.path("blocks"), Some("application/octet-stream"));
        self.sent_bytes
            .fetch_add(body.len() as u64, Ordering::Relaxed);
        retrying(self.events, || async {
            self.client
                .send_with_type(Method::POST, &path, kind, full_body(body.clone()))
                .await?
                .discard()
                .await
        })
        .await
    }

    pub(super) fn report(
        &self,
        root: Cid,
        read_bytes: u64,
        import: Import<'_, '_>,
        goal: &UploadGoal,
    ) -> UploadReport {
        let mut cache = import.found.unwrap_or_default();
        let is_incomplete = import.is_incomplete || goal.is_incomplete();
        if let Some(earlier) = import.earlier.filter(|_| is_incomplete) {
            cache.inherit(earlier);
        }
        cache.root = root.to_bytes();
        UploadReport {
            root,
            read_bytes,
            sent_bytes: self.sent_bytes.load(Ordering::Relaxed),
            cache,
        }
    }

    pub(super) async fn finish(&self, end: UploadEnd) -> Result<UploadResult, Error> {
        let path = self.path("finish");
        retrying(self.events, || async {
            self.client.post_json(&path, &end).await?.json().await
        })
        .await
    }
}

/// Returns the bodies of the requests for some blocks.
fn bodies(blocks: Vec<Block>) -> impl Iterator<Item = Bytes> {
    let mut sections = blocks
        .into_iter()
        .map(|block| (section_head(&block.cid, block.data.len()), block.data))
        .peekable();
    std::iter::from_fn(move || {
        let mut body = Vec::with_capacity(sections.peek().map(|_| PUT_BYTES)?);
        while let Some((head, data)) = sections.next_if(|(head, data)| {
            body.is_empty() || body.len() + head.len() + data.len() <= PUT_BYTES
        }) {
            body.extend(head);
            body.extend_from_slice(&data);
        }
        Some(body.into())
    })
}
