//! Sends and finds the records of IPNS names through the routing of Kubo.

use ipfs_cluster_protocol::{content::ipns::format_name, id::PeerId};
use ipfs_cluster_runtime::http::full_body;
use multibase::Base;
use serde::Deserialize;
use tokio::time::Instant;

use super::{Kubo, blocks::multipart, rpc::Command};
use crate::IpfsError;

/// Line of `routing/put` and `routing/get`.
#[derive(Deserialize)]
struct RoutingLine {
    /// Found value in base64.
    #[serde(rename = "Extra", default)]
    extra: String,
}

fn command(name: &str, id: &PeerId) -> Command {
    Command::new(name).with_argument("arg", format!("/ipns/{}", format_name(id)))
}

impl Kubo {
    pub(super) async fn put_record(&self, id: &PeerId, record: &[u8]) -> Result<(), IpfsError> {
        let (content_type, body) = multipart([record].into_iter());
        let timeout = self.timeouts.request;
        let deadline = Instant::now() + timeout;
        let (command, body) = (command("routing/put", id), full_body(body));
        let response = self
            .rpc
            .post_with_body(command, Some(content_type), body, timeout);
        let mut lines = response.await?.lines();
        // An error can follow the first line.
        while lines.next::<RoutingLine>(deadline).await?.is_some() {}
        Ok(())
    }

    pub(super) async fn get_record(&self, id: &PeerId) -> Option<Vec<u8>> {
        let line = self
            .rpc
            .post_json(command("routing/get", id), self.timeouts.request);
        // Kubo also responds with an error if the name has no record.
        let line: RoutingLine = line.await.ok()?;
        Base::Base64Pad.decode(line.extra).ok()
    }
}
