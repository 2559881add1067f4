//! API calls for backups with records.

use std::pin::Pin;

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use http::Method;
use ipfs_cluster_protocol::{
    api::backup::{
        RECORDS_PER_REQUEST_MAX, RecordBackup, RestoreOptions, RestoreRequest, RestoreResult,
    },
    limits::JSON_BODY_BYTES_MAX,
    records::{Record, version::Version},
};
use ipfs_cluster_runtime::http::empty_body;

use super::{error::Error, http::Client};

/// Maximum size of the records of a backup in bytes.
const RECORDS_BYTES_MAX: usize = 1024 * 1024 * 1024;
/// Start of the line between the records and the pins.
const SUMMARY_START: &[u8] = b"{\"cluster\":";

impl Client {
    /// Returns the records and the pins as of one log index. The pins are chunks as in
    /// [`Client::backup`]. Peers before version 0.4.0 respond with status 404.
    pub async fn full_backup(
        &self,
    ) -> Result<
        (
            RecordBackup,
            Pin<Box<dyn Stream<Item = Result<Bytes, Error>> + Send>>,
        ),
        Error,
    > {
        let response = self.send(Method::GET, "/backup/all", empty_body()).await?;
        let mut chunks = response.into_chunks().boxed();
        let (mut text, mut line_start) = (Vec::new(), 0);
        while text.len() <= RECORDS_BYTES_MAX
            && let Some(mut chunk) = chunks.try_next().await?
        {
            while let Some(end) = chunk.iter().position(|byte| *byte == b'\n') {
                text.extend(chunk.split_to(end + 1));
                if text[line_start..].starts_with(SUMMARY_START) {
                    let records = RecordBackup::parse(&text).map_err(Error::Decode)?;
                    return Ok((records, stream::iter([Ok(chunk)]).chain(chunks).boxed()));
                }
                line_start = text.len();
            }
            text.extend(chunk);
        }
        Err(Error::Decode(
            "the records of the backup have no end".into(),
        ))
    }

    /// Adds the missing records of a backup. Restore the pins first, because rules reject new pins.
    /// Peers before version 0.4.0 respond with status 404.
    pub async fn restore_records(
        &self,
        backup: &RecordBackup,
        options: RestoreOptions,
    ) -> Result<RestoreResult, Error> {
        let (mut total, mut request) = (RestoreResult::default(), RestoreRequest::default());
        (request.cluster, request.options) = (backup.summary.cluster.clone(), options);
        let mut records = Vec::from_iter(&backup.records);
        // A version needs its website, also in a file that someone has sorted.
        records.sort_by_key(|record| record.kind == Version::NOUN);
        let mut records = records.into_iter().peekable();
        while records.peek().is_some() {
            let mut bytes = 0;
            while bytes < JSON_BODY_BYTES_MAX / 4
                && request.records.len() < RECORDS_PER_REQUEST_MAX
                && let Some(record) = records.next()
            {
                bytes += record.row.len() + record.about.len();
                request.records.push(record.clone());
            }
            let response = self.post_json("/backup/records", &request).await?;
            let result: RestoreResult = response.json().await?;
            request.records.clear();
            for (kind, count) in result.restored {
                *total.restored.entry(kind).or_default() += count;
            }
            total.revoked_tokens.extend(result.revoked_tokens);
            total.errors.extend(result.errors);
        }
        Ok(total)
    }
}
