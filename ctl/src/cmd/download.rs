//! Files on the web, for `add URL`.

use std::{
    io,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::{StreamExt, TryFutureExt, TryStreamExt, stream};
use http::{HeaderMap, StatusCode};
use http_body_util::BodyDataStream;
use ipfs_cluster_ctl::client::{EntryContent, UploadEntry};
use ipfs_cluster_protocol::api::query::unescape;
use ipfs_cluster_runtime::{
    env::real,
    http::{
        client::with_causes,
        response::describe,
        url::{HttpUrl, without_login},
    },
};
use tokio::time::timeout;
use tokio_util::io::StreamReader;

/// Maximum time without data from the server. A peer waits 60 seconds for the data of an upload.
const STALL_TIMEOUT: Duration = Duration::from_secs(50);

/// First error of the downloads of a command. The upload only reports that its body has ended.
pub(super) type DownloadError = Arc<OnceLock<String>>;

pub(super) fn is_url(argument: &str) -> bool {
    let scheme = argument.split_once("://").map(|(scheme, _)| scheme);
    scheme.is_some_and(|s| s.eq_ignore_ascii_case("http") || s.eq_ignore_ascii_case("https"))
}

/// Returns the last segment of the path, or else the host.
fn file_name(url: &HttpUrl) -> String {
    let path = url.path().split('?').next().unwrap_or_default();
    let last = path.rsplit('/').find(|segment| !segment.is_empty());
    let name = last.map(|last| unescape(&last.replace('+', "%2B")).unwrap_or_else(|| last.into()));
    let name = name.filter(|name| name != "." && name != "..");
    name.map_or_else(|| url.authority(), |name| name.replace('/', "_"))
}

/// Returns a file whose download starts when the upload reads it.
pub(super) fn web_file(text: &str, error: DownloadError) -> Result<UploadEntry, String> {
    let url = HttpUrl::parse(text.split('#').next().unwrap_or_default())?;
    let (name, shown) = (file_name(&url), without_login(text));
    let body = async move {
        let response = url
            .get(&real::connect(), &HeaderMap::new(), STALL_TIMEOUT)
            .await?;
        // Other codes of success stand for a part of the file, or for a file that is not ready.
        if response.status() != StatusCode::OK {
            return Err(describe(&response));
        }
        let body = BodyDataStream::new(response.into_body());
        Ok(stream::try_unfold(body, async |mut body| {
            match timeout(STALL_TIMEOUT, body.next()).await {
                Ok(Some(Ok(data))) => Ok(Some((data, body))),
                Ok(None) => Ok(None),
                Ok(Some(Err(e))) => Err(with_causes(&e)),
                Err(_) => Err(format!("no data for {STALL_TIMEOUT:?}")),
            }
        }))
    };
    let body = body.try_flatten_stream().map_err(move |cause| {
        io::Error::other(error.get_or_init(|| format!("{shown}: {cause}")).clone())
    });
    Ok(UploadEntry {
        content: EntryContent::File(Box::pin(StreamReader::new(body))),
        ..UploadEntry::bytes(&name, "")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_is_the_last_segment() {
        for (path, name) in [
            ("/a/b%20c+d.txt?e=f/g", "b c+d.txt"),
            ("/a/", "a"),
            ("/a%2Fb", "a_b"),
            ("/100%", "100%"),
            ("/..", "example.org"),
            ("", "example.org"),
        ] {
            let url = HttpUrl::parse(&format!("http://example.org{path}")).unwrap();
            assert_eq!(file_name(&url), name);
        }
    }
}
