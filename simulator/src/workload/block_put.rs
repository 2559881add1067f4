//! Stores and pins a block through the IPFS proxy, for which the client library has no call.

use std::io;

use ipfs_cluster_ctl::client::{Connector, Target};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::content;
use crate::{machines::peer::PROXY_PORT, network::address_of, world::HostId};

/// Maximum size of a response.
const RESPONSE_BYTES_MAX: u64 = 64 << 10;

/// Sends the block with this number to a peer. Returns whether the peer acknowledged the block.
pub(super) async fn put_block(
    connector: &dyn Connector,
    peer: HostId,
    number: u64,
) -> io::Result<bool> {
    let host = address_of(peer).to_string();
    let part = "--cut\r\nContent-Disposition: form-data; name=\"file\"\r\n\r\n";
    let body = [part.as_bytes(), &content::bytes(number), b"\r\n--cut--\r\n"].concat();
    let head = format!(
        "POST /api/v0/block/put?pin=true HTTP/1.1\r\nHost: {host}:{PROXY_PORT}\r\n\
         Connection: close\r\nTE: trailers\r\nContent-Length: {}\r\n\
         Content-Type: multipart/form-data; boundary=cut\r\n\r\n",
        body.len()
    );
    let (port, tls) = (PROXY_PORT, None);
    let mut stream = connector.connect(&Target::Tcp { host, port, tls }).await?;
    stream.write_all(&[head.as_bytes(), &body].concat()).await?;
    let mut response = String::new();
    let mut stream = stream.take(RESPONSE_BYTES_MAX);
    stream.read_to_string(&mut response).await?;
    let cid = content::cid(number).map(|cid| cid.to_string());
    Ok(cid.is_some_and(|cid| is_acknowledged(&response, &cid)))
}

/// Returns whether a response is complete, names the CID, and has no error in its trailer.
fn is_acknowledged(response: &str, cid: &str) -> bool {
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    let is_complete = !head.contains("chunked") || body.ends_with("\r\n0\r\n\r\n");
    head.starts_with("HTTP/1.1 200") && is_complete && body.contains(cid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_response_acknowledges_block() {
        let start = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\nCID\r\n";
        assert!(is_acknowledged(&format!("{start}0\r\n\r\n"), "CID"));
        assert!(!is_acknowledged(start, "CID"));
        let failed = format!("{start}0\r\nx-stream-error: no leader\r\n\r\n");
        assert!(!is_acknowledged(&failed, "CID"));
    }
}
