//! API calls for backups with records.

use std::{collections::BTreeMap, pin::Pin};

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use http::Method;
use ipfs_cluster_protocol::{
    api::{
        backup::{
            RECORDS_PER_REQUEST_MAX, RecordBackup, RestoreOptions, RestoreRequest, RestoreResult,
            RestoreStart, SavedRecord,
        },
        query::escape_component,
    },
    limited_token::LimitedToken,
    limits::JSON_BODY_BYTES_MAX,
    records::{folder::Folder, version::Version},
};
use ipfs_cluster_runtime::http::empty_body;

use super::{error::Error, http::Client};
use crate::files::input::RECORDS_BYTES_MAX;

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
        while text.len() as u64 <= RECORDS_BYTES_MAX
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

    /// Lets the overview warn until [`Client::end_restores`]. Older peers respond with status 404 or 409.
    #[doc(hidden)]
    pub async fn begin_restore(&self, start: &RestoreStart) -> Result<(), Error> {
        self.post_json("/backup/restores", start)
            .await?
            .discard()
            .await
    }

    /// Ends the restores whose IDs start with a text.
    #[doc(hidden)]
    pub async fn end_restores(&self, id: &str) -> Result<(), Error> {
        let path = format!("/backup/restores?id={}", escape_component(id));
        let response = self.send(Method::DELETE, &path, empty_body()).await?;
        response.discard().await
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
        // Someone may have sorted the file. The tokens of one owner return only in one request.
        let owner = |record: &SavedRecord| Some(record.decode::<LimitedToken>()?.tenant);
        records.sort_by_cached_key(|record| (record.restore_rank(), owner(record)));
        let groups = records.chunk_by(|a, b| owner(a).is_some() && owner(a) == owner(b));
        let mut groups = Vec::from_iter(groups).into_iter().peekable();
        let folders = backup.records.iter();
        let folders =
            folders.filter_map(|record| Some((record.decode::<Folder>()?.0.host, record)));
        let folders = BTreeMap::from_iter(folders);
        while groups.peek().is_some() {
            let (mut bytes, mut unsent) = (0, folders.clone());
            while let Some(group) = groups.next_if(|group| {
                bytes == 0
                    || bytes < JSON_BODY_BYTES_MAX / 4
                        && request.records.len() + group.len() <= RECORDS_PER_REQUEST_MAX
            }) {
                let folder = group
                    .first()
                    .and_then(|record| unsent.remove(&record.decode::<Version>()?.host));
                request.folders.extend(folder.cloned());
                bytes += group
                    .iter()
                    .chain(&folder)
                    .map(|record| 1 + record.row.len() + record.about.len())
                    .sum::<usize>();
                request.records.extend(group.iter().copied().cloned());
            }
            let response = self.post_json("/backup/records", &request).await?;
            let result: RestoreResult = response.json().await?;
            request.records.clear();
            request.folders.clear();
            for (kind, count) in result.restored {
                *total.restored.entry(kind).or_default() += count;
            }
            for (key, mut folder) in result.folders {
                folder.planned += total.folders.get(&key).map_or(0, |earlier| earlier.planned);
                total.folders.insert(key, folder);
            }
            total.revoked_tokens.extend(result.revoked_tokens);
            total.errors.extend(result.errors);
        }
        Ok(total)
    }
}
