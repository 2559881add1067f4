//! Configuration from a URL.
//!
//! If `service.json` contains `{"source": "https://…"}`, the daemon fetches the configuration from
//! this URL at each start.

use std::{path::Path, sync::Arc, time::Duration};

use http::{HeaderMap, HeaderValue, StatusCode, header};
use ipfs_cluster_protocol::{api::input::decode_file, limits};
use ipfs_cluster_runtime::{
    env::{Connect, Disk},
    http::{
        read_body,
        response::describe,
        url::{HttpUrl, without_login},
    },
};
use serde_json::{Map, Value};

use super::{error::ConfigError, init};

/// Key of the URL in `service.json`.
pub(super) const SOURCE_KEY: &str = "source";
/// Timeout for the headers of a response, and for its body.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the URL in `service.json`, if present.
pub fn read_source(dir: &Path, disk: &dyn Disk) -> Result<Option<String>, ConfigError> {
    let path = dir.join(init::CONFIG_FILE);
    let bytes = disk.read(&path, limits::CONFIG_BYTES_MAX);
    let bytes = bytes.map_err(|source| ConfigError::Open {
        path: path.clone(),
        source,
    })?;
    // `load` reports a file that is not a JSON object.
    let root: Map<String, Value> = serde_json::from_slice(&decode_file(&bytes)).unwrap_or_default();
    match root.get(SOURCE_KEY) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(url)) if url.is_empty() => Ok(None),
        Some(Value::String(url)) => Ok(Some(url.clone())),
        Some(other) => Err(ConfigError::Value {
            key: SOURCE_KEY.to_owned(),
            problem: format!("invalid value {other}"),
            instead: "use a URL such as \"https://example.org/service.json\"".to_owned(),
        }),
    }
}

/// Checks the URL of a configuration without a request.
pub(super) fn validate_url(url: &str) -> Result<(), ConfigError> {
    let parsed = HttpUrl::parse(url).map_err(|why| ConfigError::Source {
        url: without_login(url),
        why,
    });
    parsed.map(drop)
}

/// Fetches a configuration. Follows redirects.
pub async fn fetch(connect: &Arc<dyn Connect>, url: &str) -> Result<Vec<u8>, ConfigError> {
    get(url, connect).await.map_err(|why| ConfigError::Source {
        url: without_login(url),
        why,
    })
}

async fn get(url: &str, connect: &Arc<dyn Connect>) -> Result<Vec<u8>, String> {
    let accept = HeaderValue::from_static("application/json");
    let (url, headers) = (
        HttpUrl::parse(url)?,
        HeaderMap::from_iter([(header::ACCEPT, accept)]),
    );
    let response = url.get(connect, &headers, RESPONSE_TIMEOUT).await?;
    if response.status() != StatusCode::OK {
        return Err(describe(&response));
    }
    let limit = usize::try_from(limits::CONFIG_BYTES_MAX).unwrap_or(usize::MAX);
    let body = read_body(response.into_body(), limit, RESPONSE_TIMEOUT);
    body.await.map_err(|e| e.to_string())
}
