//! Lists on web servers. The directory `denylist-cache` contains the last good version of each list.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use http::{HeaderMap, HeaderValue, StatusCode, header};
use ipfs_cluster_ipfs::denylist::RuleList;
use ipfs_cluster_protocol::{limits::CONFIG_BYTES_MAX, time::Timestamp};
use ipfs_cluster_runtime::{
    env::{Connect, Disk, Env, wall_clock},
    http::{
        read_body,
        response::{Pause, describe},
        url::HttpUrl,
    },
};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{LIST_BYTES_MAX, ListDisk, REFRESH_MS, Update, UpdateError};

/// Timeout for the headers of a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for the body of a response.
const BODY_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// Result of the last successful request.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Checked {
    at: Timestamp,
    etag: Option<String>,
}

/// List at a URL.
pub(super) struct Download {
    url: HttpUrl,
    name: String,
    connect: Arc<dyn Connect>,
    disk: ListDisk,
    /// Copy of the list. The file with the extension `json` contains [`Checked`].
    path: PathBuf,
    checked: Option<Checked>,
    /// Number of rules in use.
    rules: usize,
    /// Time and error of a version that the peer did not apply.
    refused: Option<(Timestamp, UpdateError)>,
    pause: Pause,
}

/// Returns whether the file was written. A full disk must not prevent new rules.
fn save(disk: &dyn Disk, path: &Path, content: &[u8]) -> bool {
    let created = path.parent().map_or(Ok(()), |dir| disk.create_dir_all(dir));
    let saved = created.and_then(|()| disk.write_atomic(path, content));
    let log = |error: &_| tracing::warn!(path = %path.display(), %error, "failed to save denylist");
    saved.inspect_err(log).is_ok()
}

impl Download {
    pub(super) fn new(url: HttpUrl, name: String, dir: &Path, env: &Env, disk: ListDisk) -> Self {
        let hash = hex::encode(&Sha256::digest(url.authority() + url.path())[..8]);
        Self {
            url,
            name,
            connect: env.connect.clone(),
            disk,
            path: dir.join("denylist-cache").join(format!("{hash}.deny")),
            checked: None,
            rules: 0,
            refused: None,
            pause: Pause::new(Duration::from_millis(REFRESH_MS)),
        }
    }

    /// Returns the time of the last successful request.
    pub(super) fn checked_at(&self) -> Option<Timestamp> {
        self.checked.as_ref().map(|checked| checked.at)
    }

    /// Reads the copy of the last run. A download replaces a missing or damaged copy.
    pub(super) async fn read_saved(&mut self) -> Option<Vec<Arc<RuleList>>> {
        let (path, name) = (self.path.clone(), self.name.clone());
        let saved = self.disk.run(move |disk| {
            let file = disk.read(&path, LIST_BYTES_MAX).map_err(|e| e.to_string());
            let checked = disk.read(&path.with_extension("json"), CONFIG_BYTES_MAX);
            let checked = serde_json::from_slice(&checked.unwrap_or_default()).ok();
            Ok((RuleList::parse(&name, &file?)?, checked))
        });
        let (list, checked) = saved.await.ok()?;
        (self.rules, self.checked) = (list.len(), checked);
        Some(vec![Arc::new(list)])
    }

    /// Downloads the list if a day has passed.
    pub(super) async fn update(&mut self) -> Update {
        let now = wall_clock();
        let is_recent = |at: Timestamp| now.0.abs_diff(at.0) < REFRESH_MS;
        if let Some((_, error)) = self.refused.clone().filter(|(at, _)| is_recent(*at)) {
            return Err(error);
        }
        if self.checked_at().is_some_and(is_recent) {
            return Ok(None);
        }
        let (body, etag) = self.get().await.map_err(UpdateError::Unreachable)?;
        let checked = Checked { at: now, etag };
        let json = serde_json::to_vec(&checked).unwrap_or_default();
        let (path, name, rules) = (self.path.clone(), self.name.clone(), self.rules);
        let parsed = self.disk.run(move |disk| {
            let list = body.as_ref().map(|body| RuleList::parse(&name, body));
            let list = list.transpose()?;
            if let Some(new) = list
                .as_ref()
                .map(RuleList::len)
                .filter(|new| new * 2 < rules)
            {
                return Err(format!(
                    "the new version has only {new} rules; to accept it, delete {} and restart \
                     the peer",
                    path.display()
                ));
            }
            if body.is_none_or(|body| save(disk, &path, &body)) {
                save(disk, &path.with_extension("json"), &json);
            }
            Ok(list)
        });
        let parsed = parsed.await;
        self.refused = parsed.as_ref().err().map(|error| (now, error.clone()));
        let list = parsed?;
        self.checked = Some(checked);
        self.rules = list.as_ref().map_or(self.rules, RuleList::len);
        Ok(list.map(|list| vec![Arc::new(list)]))
    }

    /// Returns the list, or `None` if it is unchanged, and its ETag.
    async fn get(&self) -> Result<(Option<Vec<u8>>, Option<String>), String> {
        self.pause.check()?;
        let known = self.checked.as_ref().and_then(|last| last.etag.clone());
        let condition = known.as_deref().and_then(|t| HeaderValue::from_str(t).ok());
        let headers = HeaderMap::from_iter(condition.map(|tag| (header::IF_NONE_MATCH, tag)));
        let response = self.url.get(&self.connect, &headers, RESPONSE_TIMEOUT);
        let response = response.await?;
        self.pause.observe(&response);
        match response.status() {
            StatusCode::OK => {}
            StatusCode::NOT_MODIFIED if known.is_some() => return Ok((None, known)),
            _ => return Err(describe(&response)),
        }
        let (head, body) = response.into_parts();
        let file = read_body(body, LIST_BYTES_MAX as usize, BODY_TIMEOUT).await;
        let file = file.map_err(|e| e.to_string())?;
        let etag = head.headers.get(header::ETAG).and_then(|t| t.to_str().ok());
        Ok((Some(file), etag.map(str::to_owned)))
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_runtime::env::real;
    use ipfs_cluster_tests::stubs::http_server::{ScriptedConnect, ScriptedServer, Step};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn busy_server_gets_requested_pause() {
        let busy = b"HTTP/1.1 429 X\r\nRetry-After: 3600\r\nContent-Length: 0\r\n\r\n";
        let server = ScriptedServer::new(|_| vec![Step::Send(busy.to_vec())]);
        let env = Env {
            connect: Arc::new(ScriptedConnect(server.clone())),
            ..real::env()
        };
        let disk = ListDisk {
            disk: env.disk.clone(),
            executor: env.executors.serial_executor("denylist"),
        };
        let url = HttpUrl::parse("http://lists.test/a.deny").unwrap();
        let download = Download::new(url, String::new(), Path::new("unused"), &env, disk);
        for (seconds, requests) in [(0, 1), (3599, 1), (1, 2)] {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            let error = download.get().await.unwrap_err();
            assert_eq!(error, "response 429 Too Many Requests");
            assert_eq!(server.requests().len(), requests, "after {seconds} s");
        }
    }
}
