//! Sends HTTP requests for which the client library has no call.

use std::io;

use ipfs_cluster_ctl::client::{Connector, Target};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::{network::address_of, world::HostId};

/// Maximum size of a response.
const RESPONSE_BYTES_MAX: u64 = 64 << 10;

/// Content type and bytes of a request.
pub(super) struct Body(&'static str, Vec<u8>);

impl Body {
    pub(super) fn empty() -> Self {
        Self("text/plain", Vec::new())
    }

    pub(super) fn json(value: &serde_json::Value) -> Self {
        Self("application/json", value.to_string().into_bytes())
    }

    /// Returns a form with one file.
    pub(super) fn file(bytes: &[u8]) -> Self {
        let part = "--cut\r\nContent-Disposition: form-data; name=\"file\"; filename=\"f\"\r\n\r\n";
        let form = [part.as_bytes(), bytes, b"\r\n--cut--\r\n"].concat();
        Self("multipart/form-data; boundary=cut", form)
    }
}

/// Failure without a response.
#[derive(Debug)]
pub(super) enum Failure {
    /// The peer has not received the request.
    Unreachable,
    Broken,
}

/// Response with its head, as far as it has arrived.
#[derive(Debug)]
pub(super) struct Reply(String);

impl Reply {
    /// Returns the status, or 0 if it has not arrived.
    pub(super) fn status(&self) -> u16 {
        let status = self.0.split(' ').nth(1);
        status.and_then(|text| text.parse().ok()).unwrap_or(0)
    }

    pub(super) fn body(&self) -> &str {
        self.0.split_once("\r\n\r\n").unwrap_or_default().1
    }

    /// Returns whether the response is complete, names the CID, and has no error in its trailer.
    pub(super) fn acknowledges(&self, cid: &str) -> bool {
        let (head, body) = self.0.split_once("\r\n\r\n").unwrap_or_default();
        let is_complete = !head.contains("chunked") || body.ends_with("\r\n0\r\n\r\n");
        self.status() == 200 && is_complete && body.contains(cid)
    }
}

/// Sends a request on its own connection. `request` is the method and the path.
pub(super) async fn send(
    connector: &dyn Connector,
    to: (HostId, u16),
    request: &str,
    body: Body,
) -> Result<Reply, Failure> {
    send_with(connector, to, (request, ""), body).await
}

/// Like [`send`], with further header lines.
pub(super) async fn send_with(
    connector: &dyn Connector,
    (peer, port): (HostId, u16),
    (request, headers): (&str, &str),
    Body(content_type, body): Body,
) -> Result<Reply, Failure> {
    let host = address_of(peer).to_string();
    let head = format!(
        "{request} HTTP/1.1\r\nHost: {host}:{port}\r\nConnection: close\r\nTE: trailers\r\n\
         Content-Length: {}\r\nContent-Type: {content_type}\r\n{headers}\r\n",
        body.len()
    );
    let tls = None;
    let stream = connector.connect(&Target::Tcp { host, port, tls }).await;
    let mut stream = stream.map_err(|_| Failure::Unreachable)?;
    let broken = |_: io::Error| Failure::Broken;
    let bytes = [head.as_bytes(), &body].concat();
    stream.write_all(&bytes).await.map_err(broken)?;
    let mut response = String::new();
    let mut stream = stream.take(RESPONSE_BYTES_MAX);
    stream.read_to_string(&mut response).await.map_err(broken)?;
    Ok(Reply(response))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_response_acknowledges_content() {
        let start = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\nCID\r\n";
        let acknowledges = |end: &str| Reply(format!("{start}{end}")).acknowledges("CID");
        assert!(acknowledges("0\r\n\r\n"));
        assert!(!acknowledges(""));
        assert!(!acknowledges("0\r\nx-stream-error: no leader\r\n\r\n"));
    }
}
