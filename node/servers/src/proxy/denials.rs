//! Applies the denylists to the requests that the proxy passes to Kubo.
//!
//! Kubo takes arguments from the last name of the URL, from the query and from a form in the body.
//! While rules exist, the proxy checks all of them, and refuses a path that it cannot follow.

use bytes::Bytes;
use http::{HeaderValue, Request, header, request::Parts};
use http_body_util::{BodyExt, Full};
use ipfs_cluster_control::{
    cluster::{Cluster, ClusterError},
    denylists::rules::{check_arguments, check_forwarded},
};
use ipfs_cluster_ipfs::{IpfsError, denylist::clean_path};
use ipfs_cluster_protocol::api::query::unescape;
use ipfs_cluster_runtime::http::client::HttpClient;

use crate::{
    add::UploadParts,
    error::ApiError,
    filters::RequestBody,
    ipfs_commands::{Denial, as_in_kubo},
    ipfs_rpc::{argument_lines, parse_query},
    request::path_in_kubo,
};

/// Maximum size of the arguments in a body in bytes.
const FORM_BYTES_MAX: usize = 1024 * 1024;

/// Returns the meaning of the arguments for the path of a URL, and the argument in that path.
fn find_command(path: &str) -> (Denial, Option<&str>) {
    match as_in_kubo(path) {
        Some((row, argument)) => (row.denial, argument),
        // The API of Kubo can include a gateway.
        None if path.starts_with("/ipfs/") || path.starts_with("/ipns/") => {
            (Denial::Content, Some(path))
        }
        None => (Denial::Unchecked, None),
    }
}

fn unchecked(cause: impl std::fmt::Display) -> ApiError {
    ApiError::internal(format_args!(
        "{cause}; the denylists cannot check this request, so correct it or use a CID"
    ))
}

/// Returns the request for Kubo, unless it names denied content or content that is unknown.
pub(super) async fn check(
    cluster: &Cluster,
    client: &HttpClient,
    request: Request<RequestBody>,
) -> Result<Request<RequestBody>, ApiError> {
    if cluster.ipfs().denylist().is_empty() {
        return Ok(request);
    }
    let path = unescape(request.uri().path());
    let path = path.ok_or_else(|| unchecked("the URL is not UTF-8, or has an invalid escape"))?;
    let (meaning, in_path) = find_command(&path);
    if meaning == Denial::Unchecked {
        return Ok(request);
    }
    let (mut head, body) = request.into_parts();
    let query = parse_query(head.uri.query().unwrap_or_default()).map_err(unchecked)?;
    let form = read_form(&head, body).await?;
    let lines = Vec::from_iter(argument_lines(&form));
    let arguments = in_path.into_iter().chain(query.get_all("arg"));
    let paths = Vec::from_iter(arguments.chain(lines.iter().copied()).map(path_in_kubo));
    check_paths(
        cluster,
        client,
        meaning,
        paths.iter().map(String::as_str).collect(),
    )
    .await?;
    let body = write_form(&mut head, &lines);
    Ok(Request::from_parts(head, body))
}

async fn check_paths(
    cluster: &Cluster,
    client: &HttpClient,
    meaning: Denial,
    mut paths: Vec<&str>,
) -> Result<(), ApiError> {
    let first = clean_path(paths.first().unwrap_or(&""));
    match meaning {
        Denial::Patch if paths.len() > 1 => drop(paths.remove(1)),
        Denial::Content | Denial::Patch => {}
        Denial::Names => {
            let name = first.strip_prefix("/ipns").filter(|n| n.starts_with('/'));
            let name = format!("/ipns{}", name.unwrap_or(&first));
            return Ok(check_arguments(cluster, &[&name]).await?);
        }
        Denial::Copy | Denial::Stat if first.starts_with("/ipfs/") => paths = vec![&first],
        // Newer versions of Kubo also copy from links.
        Denial::Copy if paths.first().is_some_and(|p| !p.starts_with('/')) => paths.truncate(1),
        Denial::Stat | Denial::Unchecked => return Ok(()),
        // Clients expect the words of Kubo for a missing file.
        Denial::File | Denial::Copy => {
            let root = super::files::files_root(client).await;
            let root = root.ok_or_else(|| unchecked("failed to read the mutable files of Kubo"))?;
            return Ok(check_arguments(cluster, &[&format!("/ipfs/{root}{first}")]).await?);
        }
    }
    paths.retain(|path| !path.is_empty());
    match check_forwarded(cluster, &paths).await {
        Ok(()) => Ok(()),
        Err(denied @ ClusterError::Ipfs(IpfsError::Denied { .. })) => Err(denied.into()),
        Err(error) => Err(unchecked(error)),
    }
}

/// Returns whether the body of a request is a form.
pub(super) fn has_form(head: &Parts) -> bool {
    let content_type = head.headers.get(header::CONTENT_TYPE);
    let content_type = content_type.map(|value| value.as_bytes().to_ascii_lowercase());
    content_type.is_some_and(|value| value.starts_with(b"multipart/form-data"))
}

/// Returns the text of a form, which has one argument in each line.
async fn read_form(head: &Parts, body: RequestBody) -> Result<String, ApiError> {
    if !has_form(head) {
        return Ok(String::new());
    }
    let parts = UploadParts::open(&head.headers, body).map_err(unchecked)?;
    let text = parts.read_text(FORM_BYTES_MAX).await?;
    String::from_utf8(text).map_err(|_| unchecked("the arguments in the body are not UTF-8"))
}

/// Returns a body with only the checked arguments. Kubo may read other ones from the original.
fn write_form(head: &mut Parts, lines: &[&str]) -> RequestBody {
    for name in [
        header::CONTENT_LENGTH,
        header::CONTENT_TYPE,
        header::EXPECT,
        header::TRANSFER_ENCODING,
    ] {
        head.headers.remove(name);
    }
    if lines.is_empty() {
        return RequestBody::default();
    }
    let form = format!(
        "--arguments\r\nContent-Disposition: form-data; name=\"file\"; filename=\"\"\r\n\
         Content-Type: application/octet-stream\r\n\r\n{}\r\n--arguments--\r\n",
        lines.join("\n")
    );
    let content_type = HeaderValue::from_static("multipart/form-data; boundary=arguments");
    head.headers.insert(header::CONTENT_TYPE, content_type);
    head.headers
        .insert(header::CONTENT_LENGTH, form.len().into());
    let body = Full::new(Bytes::from(form));
    body.map_err(|never| match never {}).boxed()
}
