//! Access log: one line for each request.
//!
//! The server writes the line after the end of the response, or after the client has disconnected.
//! The lines go to the log of the program, or to a file in the Common Log Format. If the disk is
//! full or too slow, the server drops lines instead of requests.

use std::{
    io,
    path::Path,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
    time::Instant,
};

use bytes::Bytes;
use http::{Method, Request, Uri, Version};
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt;
use ipfs_cluster_protocol::time::millis;
use time::{OffsetDateTime, format_description::BorrowedFormatItem, macros::format_description};
use tokio::sync::mpsc;

use super::{
    Body, BoxError, Response,
    server::{ClientName, ListenError},
};
use crate::env::{DiskFile, Env, OpenMode, SerialExecutor};

/// Maximum number of lines that wait for the file.
const ACCESS_LOG_LINES_MAX: usize = 16 * 1024;
/// Time in the Common Log Format, such as `22/Nov/2026:13:50:46 +0000`.
const TIME_FORMAT: &[BorrowedFormatItem<'_>] =
    format_description!("[day]/[month repr:short]/[year]:[hour]:[minute]:[second] +0000");

/// Server whose requests are logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogComponent {
    Rest,
    Pinning,
    Proxy,
    Gateway,
    IpfsRpc,
}

impl LogComponent {
    /// Returns the label of the server in the metrics.
    pub fn metric_label(self) -> &'static str {
        match self {
            Self::Rest => "rest",
            Self::Pinning => "pinning",
            Self::Proxy => "proxy",
            Self::Gateway => "gateway",
            Self::IpfsRpc => "ipfsrpc",
        }
    }
}

/// Access log of a server. Cheap to clone.
#[derive(Debug, Clone)]
pub struct AccessLog {
    component: LogComponent,
    file: Option<Arc<LogFile>>,
}

#[derive(Debug)]
struct LogFile {
    lines: mpsc::Sender<String>,
    dropped_lines: AtomicU64,
}

/// Task that writes the lines to the file, until the last handle of the log is dropped.
#[derive(Debug)]
pub struct LogWriter {
    lines: mpsc::Receiver<String>,
    file: Arc<dyn DiskFile>,
    end: u64,
    executor: SerialExecutor,
}

impl AccessLog {
    /// Creates an access log in the log of the program.
    pub fn to_tracing(component: LogComponent) -> Self {
        Self {
            component,
            file: None,
        }
    }

    /// Creates an access log in a file. Appends to an existing file.
    pub async fn to_file(
        component: LogComponent,
        env: &Env,
        path: &Path,
    ) -> Result<(Self, LogWriter), ListenError> {
        let executor = env.executors.serial_executor("access log");
        let (disk, path) = (env.disk.clone(), path.to_owned());
        let shown = path.clone();
        let opened = executor.run(move || {
            let file = disk.open(&path, OpenMode::Create)?;
            let end = file.len()?;
            Ok::<_, io::Error>((file, end))
        });
        let failed = |source: io::Error| ListenError::Log {
            path: shown.clone(),
            source,
        };
        let opened = opened.await.map_err(io::Error::from);
        let (file, end) = opened.flatten().map_err(failed)?;
        let (tx, rx) = mpsc::channel(ACCESS_LOG_LINES_MAX);
        let log = Self {
            component,
            file: Some(Arc::new(LogFile {
                lines: tx,
                dropped_lines: AtomicU64::new(0),
            })),
        };
        let writer = LogWriter {
            lines: rx,
            file,
            end,
            executor,
        };
        Ok((log, writer))
    }

    /// Starts the entry of a request.
    pub fn entry<B>(&self, request: &Request<B>) -> LogEntry {
        let client = request.extensions().get::<ClientName>();
        LogEntry {
            log: self.clone(),
            client: client.map_or_else(|| "".into(), |name| name.0.clone()),
            user: None,
            method: request.method().clone(),
            uri: request.uri().clone(),
            version: request.version(),
            started: Instant::now(),
            status: 0,
            bytes: 0,
        }
    }
}

/// User who sent the request. A service adds the name to the extensions of its response.
#[derive(Debug, Clone)]
pub struct User(pub String);

/// Entry of a pending request.
#[derive(Debug)]
pub struct LogEntry {
    log: AccessLog,
    client: Arc<str>,
    user: Option<String>,
    method: Method,
    uri: Uri,
    version: Version,
    started: Instant,
    status: u16,
    bytes: u64,
}

impl LogEntry {
    /// Attaches the entry to the response. The end of the response writes the line.
    pub fn attach(mut self, mut response: Response) -> Response {
        self.user = response.extensions_mut().remove().map(|User(name)| name);
        self.status = response.status().as_u16();
        response.map(|body| CountedBody { body, entry: self }.boxed_unsync())
    }

    fn common_log_line(&self) -> String {
        let when = OffsetDateTime::now_utc()
            .format(TIME_FORMAT)
            .unwrap_or_default();
        // A signed URL is a credential.
        let target = match self
            .uri
            .query()
            .is_some_and(|query| query.contains("signature="))
        {
            true => self.uri.path().to_owned(),
            false => self.uri.to_string(),
        };
        // The format contains no port.
        let host = match self.client.rsplit_once(':') {
            Some((host, port)) if port.bytes().all(|b| b.is_ascii_digit()) => host,
            _ => &self.client,
        };
        format!(
            "{} - {} [{when}] \"{} {} {:?}\" {} {}\n",
            if host.is_empty() { "-" } else { host },
            self.user.as_deref().unwrap_or("-"),
            self.method,
            target.replace('"', "%22"),
            self.version,
            self.status,
            self.bytes
        )
    }

    fn write_to_tracing(&self) {
        let ms = millis(self.started.elapsed());
        let (client, method, path) = (&self.client, &self.method, self.uri.path());
        let (status, bytes, user) = (self.status, self.bytes, self.user.as_deref());
        // The target must be a constant.
        macro_rules! log {
            ($target:literal) => {
                tracing::info!(target: $target, %client, user, %method, path, status, bytes, ms)
            };
        }
        match self.log.component {
            LogComponent::Rest => log!("restapilog"),
            LogComponent::Pinning => log!("pinsvcapilog"),
            LogComponent::Proxy => log!("ipfsproxylog"),
            LogComponent::Gateway => log!("gatewaylog"),
            LogComponent::IpfsRpc => log!("ipfsrpclog"),
        }
    }
}

impl Drop for LogEntry {
    fn drop(&mut self) {
        let Some(file) = &self.log.file else {
            return self.write_to_tracing();
        };
        if file.lines.try_send(self.common_log_line()).is_err() {
            let lost = file.dropped_lines.fetch_add(1, Ordering::Relaxed) + 1;
            if lost.is_power_of_two() {
                tracing::warn!(target: "restapilog", lost, "dropping lines of access log, disk is too slow");
            }
        }
    }
}

impl LogWriter {
    /// Writes the pending lines in batches.
    pub async fn run(mut self) {
        let mut lines = Vec::new();
        while self.lines.recv_many(&mut lines, ACCESS_LOG_LINES_MAX).await != 0 {
            let text = std::mem::take(&mut lines).concat().into_bytes();
            let (file, at) = (self.file.clone(), self.end);
            let len = text.len() as u64;
            match self.executor.run(move || file.write_at(at, &text)).await {
                Ok(Ok(())) => self.end += len,
                Ok(Err(error)) => {
                    tracing::warn!(target: "restapilog", %error, "failed to write access log");
                }
                Err(_) => return,
            }
        }
    }
}

/// Response body that counts its bytes.
struct CountedBody {
    body: Body,
    entry: LogEntry,
}

impl http_body::Body for CountedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        if let Poll::Ready(Some(Ok(frame))) = &polled
            && let Some(data) = frame.data_ref()
        {
            self.entry.bytes += data.len() as u64;
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use http::Response;

    use super::*;
    use crate::{env::real, http::full_body};

    #[tokio::test]
    async fn reopened_log_appends_common_format_lines() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("access.log");
        let env = real::env();
        for _ in 0..2 {
            let (log, writer) = AccessLog::to_file(LogComponent::Rest, &env, &path)
                .await
                .unwrap();
            let request = Request::get("/pins?a=b").extension(ClientName("127.0.0.1:4242".into()));
            let entry = log.entry(&request.body(()).unwrap());
            let mut response = Response::new(full_body("12345"));
            response.extensions_mut().insert(User("alice".to_owned()));
            let response = entry.attach(response);
            assert_eq!(
                response
                    .into_body()
                    .collect()
                    .await
                    .unwrap()
                    .to_bytes()
                    .len(),
                5
            );
            drop(log);
            writer.run().await;
        }
        let bytes = env.disk.read(&path, 1 << 20).unwrap();
        let text = String::from_utf8(bytes).unwrap();
        assert_eq!(text.lines().count(), 2);
        let line = text.lines().next().unwrap();
        assert!(line.starts_with("127.0.0.1 - alice ["), "{line}");
        assert!(line.contains(" +0000] \"GET /pins?"), "{line}");
        assert!(line.ends_with(" HTTP/1.1\" 200 5"), "{line}");
    }
}
