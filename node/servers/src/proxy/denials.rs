//! Applies the denylists to the requests that the proxy passes to Kubo.
//!
//! Kubo takes arguments from the last name of the URL, from the query and from a form in the body.
//! While rules exist, the proxy checks all of them, and refuses a path that it cannot follow.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Request, header, request::Parts};
use http_body_util::{BodyExt, Full, Limited};
use ipfs_cluster_control::{
    cluster::{Cluster, ClusterError},
    denylists::rules::{check_arguments, check_forwarded},
};
use ipfs_cluster_ipfs::{IpfsError, denylist::clean_path};
use ipfs_cluster_protocol::{api::query::unescape, id::Cid};
use ipfs_cluster_runtime::http::client::HttpClient;
use serde::Deserialize;
use tokio::time::timeout;

use crate::{
    add::UploadParts, error::ApiError, filters::RequestBody, ipfs_rpc::parse_query,
    response::empty_body, users::COMMANDS_PATH,
};

/// Maximum size of the arguments in a body in bytes.
const FORM_BYTES_MAX: usize = 1024 * 1024;
/// Maximum size of the response to `files/stat` in bytes.
const STAT_BYTES_MAX: usize = 64 * 1024;
/// Maximum time until Kubo returns the root of its mutable files.
const STAT_TIMEOUT: Duration = Duration::from_secs(30);

/// Meaning of the arguments of a command.
#[derive(Clone, Copy)]
enum Arguments {
    /// CIDs and paths.
    Content,
    /// CIDs and paths, but for the name of a link in the second place.
    Patch,
    /// IPNS names, with or without `/ipns/`.
    Names,
    /// Path of a mutable file.
    File,
    /// Path below `/ipfs/` or of a mutable file, then a destination.
    Copy,
    /// Path below `/ipfs/`. Operators need the CID of a mutable file even if it is denied.
    Stat,
}

/// Commands that read, fetch or announce content, also those of older versions of Kubo. Commands that
/// remove content must accept denied paths.
const COMMANDS: &[(Arguments, &str)] = &[
    (
        Arguments::Content,
        "block/get block/stat cat dag/export dag/get dag/resolve dag/stat dht/findprovs \
         dht/provide file/ls get ls name/publish object/data object/diff object/get object/links \
         object/stat pin/add pin/remote/add pin/update provide/once refs resolve \
         routing/findprovs routing/provide tar/cat",
    ),
    (
        Arguments::Patch,
        "object/patch/add-link object/patch/rm-link",
    ),
    (Arguments::Names, "name/get name/resolve routing/get"),
    (Arguments::File, "files/ls files/read"),
    (Arguments::Copy, "files/cp"),
    (Arguments::Stat, "files/stat"),
];

/// Returns the meaning of the arguments for the path of a URL, and the argument in that path.
fn find_command(path: &str) -> Option<(Arguments, Option<&str>)> {
    let find = |name: &str| {
        let mut rows = COMMANDS.iter();
        let row = rows.find(|(_, names)| names.split(' ').any(|known| known == name));
        row.map(|(arguments, _)| *arguments)
    };
    let Some(command) = path.strip_prefix(COMMANDS_PATH) else {
        // The API of Kubo can include a gateway.
        let is_content = path.starts_with("/ipfs/") || path.starts_with("/ipns/");
        return is_content.then_some((Arguments::Content, Some(path)));
    };
    if let Some(arguments) = find(command) {
        return Some((arguments, None));
    }
    let (name, last) = command.rsplit_once('/')?;
    Some((find(name).filter(|_| command != "refs/local")?, Some(last)))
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
    let Some((meaning, in_path)) = find_command(&path) else {
        return Ok(request);
    };
    let (mut head, body) = request.into_parts();
    let query = parse_query(head.uri.query().unwrap_or_default()).map_err(unchecked)?;
    let form = read_form(&head, body).await?;
    let lines = Vec::from_iter(form.lines().map(str::trim).filter(|line| !line.is_empty()));
    let arguments = in_path.into_iter().chain(query.get_all("arg"));
    let arguments = Vec::from_iter(arguments.chain(lines.iter().copied()));
    check_paths(cluster, client, meaning, arguments).await?;
    let body = write_form(&mut head, &lines);
    Ok(Request::from_parts(head, body))
}

async fn check_paths(
    cluster: &Cluster,
    client: &HttpClient,
    meaning: Arguments,
    mut paths: Vec<&str>,
) -> Result<(), ApiError> {
    let first = clean_path(paths.first().unwrap_or(&""));
    match meaning {
        Arguments::Patch if paths.len() > 1 => drop(paths.remove(1)),
        Arguments::Content | Arguments::Patch => {}
        Arguments::Names => {
            let name = first.strip_prefix("/ipns").filter(|n| n.starts_with('/'));
            let name = format!("/ipns{}", name.unwrap_or(&first));
            return Ok(check_arguments(cluster, &[&name]).await?);
        }
        Arguments::Copy | Arguments::Stat if first.starts_with("/ipfs/") => paths = vec![&first],
        // Newer versions of Kubo also copy from links.
        Arguments::Copy if paths.first().is_some_and(|p| !p.starts_with('/')) => paths.truncate(1),
        Arguments::Stat => return Ok(()),
        // Clients expect the words of Kubo for a missing file.
        Arguments::File | Arguments::Copy => {
            let root = timeout(STAT_TIMEOUT, files_root(client)).await;
            let root = root.ok().flatten();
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

/// Returns the CID of the directory with the mutable files.
async fn files_root(client: &HttpClient) -> Option<Cid> {
    #[derive(Deserialize)]
    struct Stat {
        #[serde(rename = "Hash")]
        cid: String,
    }
    let request = Request::post("/api/v0/files/stat?arg=/").body(empty_body());
    let response = client.request(request.ok()?, STAT_TIMEOUT).await.ok()?;
    let body = Limited::new(response.into_body(), STAT_BYTES_MAX);
    let body = body.collect().await.ok()?.to_bytes();
    serde_json::from_slice::<Stat>(&body).ok()?.cid.parse().ok()
}

/// Returns the text of a form, which has one argument in each line.
async fn read_form(head: &Parts, body: RequestBody) -> Result<String, ApiError> {
    let content_type = head.headers.get(header::CONTENT_TYPE);
    let content_type = content_type.map(|value| value.as_bytes().to_ascii_lowercase());
    if !content_type.is_some_and(|value| value.starts_with(b"multipart/form-data")) {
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
