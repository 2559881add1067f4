//! Commands `key/…` and `name/…`. The cluster executes them, so only the IPFS proxy offers them.

use std::time::Duration;

use http::{HeaderValue, StatusCode};
use ipfs_cluster_control::{
    cluster::{Cluster, RequestError},
    names::{Resolver, SearchScope},
};
use ipfs_cluster_protocol::{
    api::name::{NameInfo, PublishRequest, parse_name},
    content::ipns,
    limits::IPNS_RECORD_BYTES_MAX,
};
use multibase::Base;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{
    Run,
    cid_encoder::base_by_name,
    content::with_stream_header,
    parse_path,
    request::{
        Arguments, Command, CommandOption, IpfsRequest, client, enabled, flag, number, text,
    },
};
use crate::{
    add::UploadParts,
    error::ApiError,
    response::{self, Response, full_body, kubo_ok},
};

/// Label of the key for requests without one. The first `key list` or `name publish` creates the key.
pub(crate) const DEFAULT_KEY: &str = "self";
/// Time for which a list waits for the creation of the default key.
const CREATION_TIMEOUT: Duration = Duration::from_secs(5);
/// Format of keys in `key export`.
const KEY_FORMAT: &str = "libp2p-protobuf-cleartext";

const BASE: CommandOption = text("ipns-base", "");
const LIST: &[CommandOption] = &[BASE, client("l", "")];

const fn command(arguments: Arguments, options: &'static [CommandOption]) -> Command {
    Command {
        arguments,
        options,
        run: Run::Names,
    }
}

/// Required arguments. The body is free for a file.
const fn required(names: &'static [&'static str]) -> Arguments {
    Arguments::Fixed {
        names,
        required: names.len(),
        in_body: false,
    }
}

pub(crate) const KEY_EXPORT: Command = command(
    required(&["name"]),
    &[text("format", "f"), client("output", "o")],
);
pub(crate) const KEY_GEN: Command = command(
    required(&["name"]),
    &[BASE, client("size", "s"), text("type", "t")],
);
// The content of the file shows its format.
pub(crate) const KEY_IMPORT: Command = command(
    required(&["name"]),
    &[
        BASE,
        client("allow-any-key-type", ""),
        client("format", "f"),
    ],
);
pub(crate) const KEY_LIST: Command = command(Arguments::None, LIST);
pub(crate) const KEY_RENAME: Command =
    command(required(&["name", "newName"]), &[BASE, flag("force", "f")]);
pub(crate) const KEY_RM: Command = command(Arguments::Several("name"), LIST);
pub(crate) const NAME_GET: Command = command(required(&["name"]), &[]);
// The peers repeat a failed attempt to reach the DHT, and all records have both signatures.
#[rustfmt::skip]
pub(crate) const NAME_PUBLISH: Command = command(super::commands::one(&["ipfs-path"]), &[
    BASE, client("allow-delegated", ""), client("allow-offline", ""), text("key", "k"),
    text("lifetime", "t"), client("quieter", "Q"), enabled("resolve", ""),
    number("sequence", ""), text("ttl", ""), client("v1compat", ""),
]);
#[rustfmt::skip]
pub(crate) const NAME_PUT: Command = command(required(&["name"]), &[
    client("allow-delegated", ""), client("allow-offline", ""), client("quiet", "q"),
]);
#[rustfmt::skip]
pub(crate) const NAME_RESOLVE: Command = command(Arguments::Fixed { names: &["name"], required: 0, in_body: false }, &[
    client("dht-record-count", "dhtrc"), client("dht-timeout", "dhtt"), flag("nocache", "n"),
    enabled("recursive", "r"), client("stream", "s"),
]);

/// Executes a command with [`Run::Names`].
pub(super) async fn run(
    cluster: &Cluster,
    command: &str,
    mut request: IpfsRequest,
) -> Result<Response, ApiError> {
    let (names, base) = (cluster.names(), NameBase::of(&request)?);
    let argument = request.argument(0).to_owned();
    protect_default_key(command, &request.arguments)?;
    let output = match command {
        "key/export" if !["", KEY_FORMAT].contains(&request.text("format")) => {
            return Err(ApiError::bad_request(format!(
                "unsupported format; use {KEY_FORMAT}"
            )));
        }
        "key/export" => {
            let key = names
                .export_key(&argument)
                .await
                .map_err(key_error(&argument))?;
            tracing::info!(label = argument, "key exported");
            return Ok(file("application/octet-stream", key));
        }
        "key/gen" if !["", "ed25519"].contains(&request.text("type")) => {
            let text = "the cluster generates only ed25519 keys; import an RSA key instead";
            return Err(ApiError::bad_request(text));
        }
        "key/gen" => base.key(&names.add_key(&argument, None).await?),
        "key/import" => {
            let key = read_file(&mut request).await?;
            base.key(&names.add_key(&argument, Some(&key)).await?)
        }
        "key/list" | "key/ls" => {
            // Without a quorum, the existing keys are still of use.
            let _ = timeout(CREATION_TIMEOUT, names.ensure_key(DEFAULT_KEY)).await;
            let keys = names.list().into_iter().filter(|name| name.key.is_some());
            json!({"Keys": keys.map(|key| base.key(&key)).collect::<Vec<_>>()})
        }
        "key/rename" => {
            let renamed = names.rename_key(&argument, request.argument(1), request.flag("force"));
            let (key, overwrite) = renamed.await.map_err(key_error(&argument))?;
            json!({"Was": argument, "Now": key.key, "Id": base.name(&key), "Overwrite": overwrite})
        }
        "key/rm" => {
            let mut keys = Vec::new();
            for label in &request.arguments {
                keys.push(base.key(&names.remove_key(label).await.map_err(key_error(label))?));
            }
            json!({"Keys": keys})
        }
        "name/get" => {
            let id = parse_name(&argument).map_err(ApiError::bad_request)?;
            let record = cluster.resolver().record(&id, scope(&request)).await;
            let record = record.ok_or_else(|| ApiError::internal("routing: not found"))?;
            return Ok(file(ipns::MEDIA_TYPE, record.0.bytes));
        }
        "name/publish" => {
            let published = publish(cluster, &request).await?;
            json!({"Name": base.name(&published), "Value": published.target})
        }
        "name/put" => {
            let id = parse_name(&argument).map_err(ApiError::bad_request)?;
            names
                .put_record(&id, read_file(&mut request).await?)
                .await?;
            return Ok(response::empty(StatusCode::OK));
        }
        _ => json!({"Path": resolve(cluster, &request).await?}),
    };
    kubo_ok(&output)
}

/// Refuses changes of the key `self`, like Kubo.
fn protect_default_key(command: &str, labels: &[String]) -> Result<(), ApiError> {
    let action = match (command, labels.iter().position(|l| l == DEFAULT_KEY)) {
        ("key/gen", Some(_)) => "create",
        ("key/import", Some(_)) => "import",
        ("key/rename", Some(0)) => "rename",
        ("key/rename", Some(_)) => "overwrite",
        ("key/rm", Some(_)) => "remove",
        _ => return Ok(()),
    };
    Err(ApiError::internal(format_args!(
        "cannot {action} key with name '{DEFAULT_KEY}'; use `ipfs-cluster-ctl key`"
    )))
}

/// Returns a function that gives the error of a missing key the words of Kubo.
fn key_error(label: &str) -> impl Fn(RequestError) -> ApiError {
    move |error| match error {
        RequestError::NotFound(_) => {
            ApiError::internal(format_args!("no key named {label} was found"))
        }
        error => error.into(),
    }
}

/// Base of the names in a response. `None` stands for a multihash in base58.
struct NameBase(Option<Base>);

impl NameBase {
    fn of(request: &IpfsRequest) -> Result<Self, ApiError> {
        Ok(Self(match request.text("ipns-base") {
            "b58mh" | "v0" => None,
            "" => Some(Base::Base36Lower),
            name => Some(base_by_name(name).ok_or_else(|| {
                ApiError::bad_request(format_args!("unsupported multibase encoding: {name}"))
            })?),
        }))
    }

    fn name(&self, info: &NameInfo) -> Option<String> {
        let id = parse_name(&info.name).ok()?;
        Some(match self.0 {
            Some(base) => multibase::encode(base, ipns::name_cid(&id).to_bytes()),
            None => id.to_string(),
        })
    }

    fn key(&self, info: &NameInfo) -> Value {
        json!({"Name": info.key, "Id": self.name(info)})
    }
}

fn file(content_type: &'static str, content: Vec<u8>) -> Response {
    let content_type = HeaderValue::from_static(content_type);
    with_stream_header(response::typed(
        StatusCode::OK,
        content_type,
        full_body(content),
    ))
}

/// Reads the key or the record in the body.
async fn read_file(request: &mut IpfsRequest) -> Result<Vec<u8>, ApiError> {
    let parts = UploadParts::open(&request.headers, std::mem::take(&mut request.body));
    let files = parts.map_err(ApiError::bad_request)?.read_blocks().await?;
    match &files[..] {
        [file] if file.len() <= IPNS_RECORD_BYTES_MAX => Ok(file.to_vec()),
        _ => Err(ApiError::bad_request(format_args!(
            "send one file of at most {IPNS_RECORD_BYTES_MAX} bytes"
        ))),
    }
}

fn scope(request: &IpfsRequest) -> SearchScope {
    match (request.flag("offline"), request.flag("nocache")) {
        (true, _) => SearchScope::Cluster,
        (false, true) => SearchScope::NetworkWithoutCache,
        (false, false) => SearchScope::Network,
    }
}

async fn publish(cluster: &Cluster, request: &IpfsRequest) -> Result<NameInfo, ApiError> {
    let option = |name| Some(request.text(name).to_owned()).filter(|text| !text.is_empty());
    let (names, target) = (cluster.names(), parse_path(request.argument(0))?);
    let sequence = request.number("sequence").map(u64::try_from).transpose();
    let sequence = sequence.map_err(|_| ApiError::bad_request("sequence is negative"))?;
    if request.flag("resolve") {
        cluster.resolve(target.clone()).await?;
    }
    let key = option("key").unwrap_or_else(|| DEFAULT_KEY.to_owned());
    if key == DEFAULT_KEY {
        names.ensure_key(DEFAULT_KEY).await?;
    }
    if request.flag("resolve") {
        names.check_loop(&key, &target).await?;
    }
    let publication = PublishRequest {
        target,
        ttl: option("ttl"),
        lifetime: option("lifetime"),
        sequence,
        force: true,
    };
    Ok(names.publish(&key, &publication).await?)
}

async fn resolve(cluster: &Cluster, request: &IpfsRequest) -> Result<String, ApiError> {
    let name = match request.argument(0).trim_start_matches("/ipns/") {
        "" => cluster.names().expand_label(DEFAULT_KEY),
        name => name.to_owned(),
    };
    let (path, resolver) = (format!("/ipns/{name}"), cluster.resolver());
    let resolved = match request.flag("recursive") {
        true => resolver.resolve(&path, scope(request)).await?,
        false => resolver.follow(&path, scope(request)).await?,
    };
    let root = name.split('/').next().unwrap_or_default();
    let missing = || ApiError::internal(Resolver::unknown_name(root));
    Ok(resolved.ok_or_else(missing)?.path)
}
