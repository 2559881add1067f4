//! API calls for many pins: bulk changes, restore and backup.

use bytes::Bytes;
use futures::Stream;
use http::Method;
use ipfs_cluster_protocol::api::{bulk::BulkResult, pin::PinOptions, query::Query};
use ipfs_cluster_runtime::http::{empty_body, full_body};

use super::{error::Error, http::Client, response::ApiResponse};

/// Effect of a bulk request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct BulkMode {
    /// Whether existing pins remain unchanged.
    pub if_absent: bool,
    /// Whether the server only reports the changes.
    pub dry_run: bool,
    /// Whether the pins keep the allocations, timestamps and requests of a backup.
    pub restore: bool,
}

/// Result of [`Client::raise_pins`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RaiseResult {
    /// Response of the peer.
    pub result: BulkResult,
    /// Whether the peer raises pins. Peers before version 0.4.0 count weaker pins as unchanged.
    pub is_supported: bool,
}

impl Client {
    /// Pins and unpins many CIDs. Each line contains a
    /// [`BulkLine`](ipfs_cluster_protocol::api::bulk::BulkLine) in JSON. `options` has the options
    /// that a line lacks.
    pub async fn change_pins(
        &self,
        lines: Bytes,
        options: &PinOptions,
        mode: BulkMode,
    ) -> Result<BulkResult, Error> {
        let response = self.post_pins(lines, options, mode, false).await?;
        response.json().await
    }

    /// Pins many CIDs like [`Self::change_pins`]. Never weakens existing pins, and raises weaker
    /// ones to the options of their lines.
    pub async fn raise_pins(
        &self,
        lines: Bytes,
        options: &PinOptions,
        mode: BulkMode,
    ) -> Result<RaiseResult, Error> {
        // Older peers would replace the options.
        let mode = BulkMode {
            if_absent: true,
            ..mode
        };
        let response = self.post_pins(lines, options, mode, true).await?;
        let result: serde_json::Value = response.json().await?;
        Ok(RaiseResult {
            is_supported: result.get("raised").is_some(),
            result: serde_json::from_value(result).map_err(|e| Error::Decode(e.to_string()))?,
        })
    }

    async fn post_pins(
        &self,
        lines: Bytes,
        options: &PinOptions,
        mode: BulkMode,
        raise: bool,
    ) -> Result<ApiResponse, Error> {
        let mut query = Query::default();
        options.to_query(&mut query);
        let flags = [
            ("if-absent", mode.if_absent),
            ("dry-run", mode.dry_run),
            ("restore", mode.restore),
            ("raise", raise),
        ];
        for (name, _) in flags.into_iter().filter(|(_, is_set)| *is_set) {
            query.push(name, true);
        }
        let (path, kind) = (format!("/pins?{query}"), "application/x-ndjson");
        let response = self.send_with_type(Method::POST, &path, Some(kind), full_body(lines));
        response.await
    }

    /// Returns all pins as of one log index, which is then [`Client::last_index`]. The chunks form
    /// lines as in a state export. An incomplete stream ends with an error.
    pub async fn backup(
        &self,
    ) -> Result<impl Stream<Item = Result<Bytes, Error>> + Send + use<>, Error> {
        let response = self.send(Method::GET, "/backup", empty_body()).await?;
        Ok(response.into_chunks())
    }
}
