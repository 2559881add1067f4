//! Commands below `files/`, on the tree of the operator or of a tenant. The messages contain the words of Kubo.

mod kubo;
mod read;
mod write;

use futures::{StreamExt, future::BoxFuture, stream};
use ipfs_cluster_control::cluster::{
    Cluster, ClusterError,
    files::{Files, FilesError, Linked, MADE_WITH_ONE_COPY},
};
use ipfs_cluster_protocol::{
    content::{
        edit::{CidFormat, Edit, EditError, Parents, Place, Present, TreePath},
        hash::HashFunction,
        options::CidOptions,
    },
    tenant::{QUOTA_EXCEEDED, Refusal},
    tree::TREE_NAME,
};

pub(super) use self::kubo::{complete_copy, files_root, keeps_own_files};
use crate::{
    content_argument::resolve_cid,
    error::ApiError,
    ipfs_commands::FilesCommand,
    ipfs_rpc::IpfsRequest,
    response::{self, JSON, Response, encode_lines, streamed},
};

/// Number of paths of `files rm` that can share a root.
const CONCURRENT_REMOVALS: usize = 32;

impl From<FilesError> for ApiError {
    fn from(error: FilesError) -> Self {
        match error {
            FilesError::Edit(error) => error.into(),
            FilesError::Cluster(error) => error.into(),
        }
    }
}

impl From<EditError> for ApiError {
    fn from(error: EditError) -> Self {
        Self::internal(error)
    }
}

/// Says what the quota of a tree counts.
pub(crate) fn explain_quota(error: ApiError) -> ApiError {
    let status = error.status();
    let ApiError::Cluster(ClusterError::Tenant(Refusal::Quota(usage))) = error else {
        return error;
    };
    let text = format!(
        "{QUOTA_EXCEEDED}{usage}; each copy of a file counts, as do its pin, its older versions, and its old content during a \
         write; try again if a peer has just failed, add with --pin=false, run `ipfs files rm`, or unpin versions from `ipfs-cluster-ctl folder history {TREE_NAME}`"
    );
    ApiError::new(status, text)
}

/// Returns a function that adds a context to the refusals of the tree.
pub(crate) fn within(context: String) -> impl Fn(FilesError) -> ApiError {
    move |error| match error {
        FilesError::Edit(error) => ApiError::internal(format_args!("{context}: {error}")),
        error => error.into(),
    }
}

pub(super) fn run(
    cluster: &Cluster,
    command: FilesCommand,
    request: IpfsRequest,
) -> BoxFuture<'_, Result<Response, ApiError>> {
    Box::pin(async move {
        let (files, edit) = (Files(cluster), async |edit| {
            Files(cluster).edit(edit, Linked::default()).await
        });
        match command {
            FilesCommand::Flush => return read::flush(files, &request).await,
            FilesCommand::Ls => return read::ls(files, &request).await,
            FilesCommand::Read => return read::read(files, &request).await,
            FilesCommand::Stat => return read::stat(files, &request).await,
            FilesCommand::Rm => return remove(files, &request).await,
            FilesCommand::Write => write::write(files, request).await?,
            FilesCommand::Cp => copy(files, &request).await?,
            FilesCommand::Mv => {
                let (source, target) = (request.argument(0).parse()?, request.argument(1).parse()?);
                edit(Edit::Move(source, target)).await?;
            }
            FilesCommand::Mkdir => {
                let directory = Edit::MakeDirectory {
                    path: path(&request)?,
                    parents: request.flag("parents"),
                    format: cid_format(&request)?,
                };
                edit(directory).await?;
            }
            FilesCommand::Chcid => match cid_format(&request)? {
                Some(format) => edit(Edit::SetCidFormat(path(&request)?, format)).await?,
                None => drop(files.view().await?.find(&path(&request)?).await?),
            },
        }
        Ok(response::empty(http::StatusCode::OK))
    })
}

/// Returns the path in the first argument, or the root.
fn path(request: &IpfsRequest) -> Result<TreePath, EditError> {
    request
        .arguments
        .first()
        .map_or("/", String::as_str)
        .parse()
}

fn cid_format(request: &IpfsRequest) -> Result<Option<CidFormat>, ApiError> {
    let (version, hash) = match (request.number("cid-version"), request.text("hash")) {
        (None, "") => return Ok(None),
        (Some(0), "") => (0, "sha2-256"),
        (Some(1), "") => (1, "sha2-256"),
        (None | Some(0 | 1), name) => (1, name),
        (Some(other), _) => {
            return Err(ApiError::internal(format_args!(
                "unknown CID version: {other}"
            )));
        }
    };
    let unknown = || ApiError::internal(format_args!("unrecognized hash function: {hash}"));
    let options = CidOptions {
        version,
        hash: HashFunction::by_name(hash).ok_or_else(unknown)?,
        inline_max: None,
    };
    Ok(Some(options.into()))
}

async fn copy(files: Files<'_>, request: &IpfsRequest) -> Result<(), ApiError> {
    let source: TreePath = request.argument(0).parse()?;
    let name = source.names().last().map_or("", String::as_str);
    let place = Place {
        path: request.argument(1).parse::<TreePath>()?.named(name),
        parents: match request.flag("parents") {
            true => Parents::Create(None),
            false => Parents::Exist,
        },
        present: match request.flag("force") {
            true => Present::AnyFile,
            false => Present::Nothing,
        },
    };
    let unread = format!("cp: cannot get node from path {source}");
    let unwritten = within(format!("cp: cannot put node in path {}", place.path));
    if !matches!(source.names(), [first, _, ..] if first == "ipfs") {
        let copied = files.edit(Edit::Copy(source.clone(), place), Linked::default());
        let copied = copied.await;
        if let Err(FilesError::Edit(_)) = &copied {
            let found = files.view().await?.find(&source).await;
            found.map_err(within(unread))?;
        }
        return copied.map_err(unwritten);
    }
    let cid = resolve_cid(files.0, &source.to_string()).await;
    let cid = cid.map_err(|error| match error.status().is_server_error() {
        true => ApiError::internal(format_args!("{unread}: {error}")),
        false => error,
    })?;
    // The copy of the content can take long.
    files
        .view()
        .await?
        .check(&place)
        .await
        .map_err(&unwritten)?;
    let linked = files.link(cid, |entry| Edit::Link(entry, place)).await;
    linked.map_err(unwritten)
}

/// As in Kubo, the response has a line for each path that the tree refuses, and then ends with an error.
async fn remove(files: Files<'_>, request: &IpfsRequest) -> Result<Response, ApiError> {
    if request.text("flush") == "false" {
        return Err(ApiError::internal(
            "files rm always flushes for safety. The --flush flag cannot be set to false for this command",
        ));
    }
    let (recursive, force) = (request.flag("recursive"), request.flag("force"));
    let remove = async |argument: String| {
        let path = match argument.parse() {
            Ok(path) => path,
            Err(error) => return Ok(Some(format!("{argument} is not a valid path: {error}"))),
        };
        let edit = Edit::Remove {
            path,
            recursive,
            force,
        };
        match files.edit(edit, Linked::default()).await {
            Ok(()) => Ok(None),
            Err(FilesError::Edit(error)) => Ok(Some(format!("{argument}: {error}"))),
            Err(error) => Err(error),
        }
    };
    // The order matters only if one path lies below another one.
    let paths = request
        .arguments
        .iter()
        .filter_map(|text| text.parse::<TreePath>().ok());
    let mut depths = paths.map(|path| path.names().len());
    let first = depths.next();
    let concurrent = match depths.all(|depth| Some(depth) == first) {
        true => CONCURRENT_REMOVALS,
        false => 1,
    };
    let mut results = stream::iter(request.arguments.clone())
        .map(remove)
        .buffered(concurrent);
    let mut lines = Vec::new();
    while let Some(result) = results.next().await {
        lines.extend(result?.map(Ok));
    }
    let is_made = |line: &String| line.ends_with(MADE_WITH_ONE_COPY);
    if !lines.iter().flatten().all(is_made) {
        lines.push(Err("can't remove some files"));
    } else if !lines.is_empty() {
        lines = vec![Err(MADE_WITH_ONE_COPY)];
    }
    Ok(streamed(JSON, encode_lines(stream::iter(lines).boxed())))
}
