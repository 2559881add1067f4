//! Commands for the block store: `block/rm` and those below `repo/`.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, future::ready, stream};
use ipfs_cluster_ipfs::{
    GcEvent, IpfsError, IpfsNode, IpfsStream, RepoStat,
    embedded::{BlockRemoval, Embedded, FORMAT, VerifyEvent},
};
use serde::Serialize;
use serde_json::json;

use super::{CidLink, request::IpfsRequest};
use crate::{
    error::ApiError,
    response::{Response, kubo_lines, kubo_ok},
};

/// Maximum number of errors in the last error of `repo/gc`.
const GC_ERRORS_MAX: usize = 16;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct RepoStatOutput {
    repo_size: u64,
    storage_max: u64,
    /// Number of blocks of the embedded node, or 0 if they were not counted.
    num_objects: u64,
    repo_path: &'static str,
    /// Format of the embedded node's directory. Empty in front of Kubo.
    version: String,
}

impl RepoStatOutput {
    /// Adds the number of blocks of a node to the sizes, unless the client needs only the sizes.
    pub(crate) async fn new(
        stat: RepoStat,
        node: Option<&Embedded>,
        request: &IpfsRequest,
    ) -> Result<Self, IpfsError> {
        let mut num_objects = 0;
        if let Some(node) = node.filter(|_| !request.flag("size-only")) {
            let blocks = node.block_cids().await?;
            num_objects = blocks.try_fold(0, |n, _| ready(Ok(n + 1))).await?;
        }
        Ok(Self {
            repo_size: stat.repo_size,
            storage_max: stat.storage_max,
            num_objects,
            repo_path: "",
            version: node.map_or_else(String::new, |_| format!("fs-repo@{FORMAT}")),
        })
    }
}

pub(super) async fn stat(node: Arc<Embedded>, request: IpfsRequest) -> Result<Response, ApiError> {
    kubo_ok(&RepoStatOutput::new(node.repo_stat().await?, Some(&node), &request).await?)
}

pub(super) fn version() -> Result<Response, ApiError> {
    kubo_ok(&json!({"Version": FORMAT}))
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct BlockRmOutput {
    hash: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// Removes blocks from this node, and reports each block in a line.
pub(super) async fn block_rm(
    node: Arc<Embedded>,
    request: IpfsRequest,
) -> Result<Response, ApiError> {
    let cids = request.resolve_arguments(&node).await?;
    let (results, mut lines) = (node.remove_blocks(&cids).await?, Vec::new());
    for (cid, result) in cids.iter().zip(results) {
        let error = match result {
            BlockRemoval::Removed => None,
            BlockRemoval::Missing if request.flag("force") => None,
            BlockRemoval::Missing => Some(format!("ipld: could not find {cid}")),
            BlockRemoval::Pinned => Some("pinned: remove the pins that contain the block".into()),
            _ => Some("an upload keeps the block until it is pinned; try again in an hour".into()),
        };
        if error.is_some() || !request.flag("quiet") {
            let hash = cid.to_string();
            lines.push(Ok::<_, IpfsError>(BlockRmOutput { hash, error }));
        }
    }
    Ok(kubo_lines(stream::iter(lines).boxed()))
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct GcOutput {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<CidLink>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) error: String,
}

/// Lists the removed blocks. With `stream-errors`, the lines also contain errors. Otherwise, the last
/// error contains them.
pub(super) async fn gc(node: Arc<Embedded>, request: IpfsRequest) -> Result<Response, ApiError> {
    let events = node.repo_gc().await?;
    Ok(kubo_lines(gc_lines(events, request.flag("stream-errors"))))
}

fn gc_lines(events: IpfsStream<GcEvent>, streams_errors: bool) -> IpfsStream<GcOutput> {
    let state = Some((events, Vec::new()));
    let lines = stream::unfold(state, move |state| async move {
        let (mut events, mut errors) = state?;
        loop {
            let (error, is_end) = match events.next().await {
                Some(Ok(GcEvent::Removed(cid))) => {
                    let (key, error) = (Some(CidLink { cid }), String::new());
                    return Some((Ok(GcOutput { key, error }), Some((events, errors))));
                }
                Some(Ok(GcEvent::Failed(error))) => (error, false),
                Some(Err(error)) => (error.to_string(), true),
                None if errors.is_empty() => return None,
                None if streams_errors => {
                    let text = "encountered errors during gc run";
                    return Some((Err(IpfsError::rejected(text)), None));
                }
                None => return Some((Err(IpfsError::Rejected(errors.join("; "))), None)),
            };
            if errors.len() < GC_ERRORS_MAX {
                errors.push(error.clone());
            }
            if is_end {
                return Some((Err(IpfsError::Rejected(errors.join("; "))), None));
            }
            if streams_errors {
                let line = GcOutput { key: None, error };
                return Some((Ok(line), Some((events, errors))));
            }
        }
    });
    lines.boxed()
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct RepoVerifyOutput {
    msg: String,
    progress: u64,
}

/// Result of `repo/verify` so far.
struct RepoVerifyProgress {
    valid: u64,
    corrupt: u64,
    /// Whether the client requested the removal of corrupt blocks, which the node always moves aside.
    drops: bool,
}

impl RepoVerifyProgress {
    fn line(&mut self, event: VerifyEvent) -> RepoVerifyOutput {
        match event {
            VerifyEvent::Valid(more) => {
                self.valid = self.valid.saturating_add(more);
                RepoVerifyOutput {
                    msg: String::new(),
                    progress: self.valid,
                }
            }
            VerifyEvent::Corrupt(cid) => {
                self.corrupt += 1;
                RepoVerifyOutput {
                    msg: format!("block {cid} was corrupt (it was moved aside)"),
                    progress: 0,
                }
            }
        }
    }

    fn end(&self) -> Result<RepoVerifyOutput, IpfsError> {
        let msg = match self.corrupt {
            0 => "verify complete, all blocks validated.".to_owned(),
            n if self.drops => format!("verify complete, {n} blocks corrupt, {n} removed"),
            n => {
                let text = format!("verify complete, {n} blocks corrupt");
                return Err(IpfsError::Rejected(text));
            }
        };
        Ok(RepoVerifyOutput { msg, progress: 0 })
    }
}

pub(super) async fn verify(
    node: Arc<Embedded>,
    request: IpfsRequest,
) -> Result<Response, ApiError> {
    let progress = RepoVerifyProgress {
        valid: 0,
        corrupt: 0,
        drops: request.flag("drop"),
    };
    let state = Some((node.verify_blocks().await?, progress));
    let lines = stream::unfold(state, |state| async move {
        let (mut events, mut progress) = state?;
        match events.next().await {
            Some(Ok(event)) => {
                let line = progress.line(event);
                Some((Ok(line), Some((events, progress))))
            }
            Some(Err(error)) => Some((Err(error), None)),
            None => Some((progress.end(), None)),
        }
    });
    Ok(kubo_lines(lines.boxed()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn gc_continues_after_failure_and_reports_it_last() {
        let cid = "QmdfTbBqBPQ7VNxZEYEj14VmRuZBkqFbiwReogJgS1zR1n";
        let events = || {
            let removed = GcEvent::Removed(cid.parse().unwrap());
            let failed = GcEvent::Failed("disk".to_owned());
            stream::iter([Ok(failed), Ok(removed)]).boxed()
        };
        let lines = async |streams_errors| {
            let lines = gc_lines(events(), streams_errors).map(|line| match line {
                Ok(line) => serde_json::to_string(&line).unwrap(),
                Err(error) => error.to_string(),
            });
            lines.collect::<Vec<_>>().await
        };
        let removed = format!("{{\"Key\":{{\"/\":\"{cid}\"}}}}");
        assert_eq!(lines(false).await, [removed.as_str(), "disk"]);
        let error = "{\"Error\":\"disk\"}";
        let end = "encountered errors during gc run";
        assert_eq!(lines(true).await, [error, &removed, end]);
    }
}
