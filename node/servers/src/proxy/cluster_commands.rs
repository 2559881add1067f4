//! Commands of the IPFS proxy that the cluster executes, except uploads.
//!
//! `pin/add`, `pin/rm`, `pin/ls` and `pin/update` act on the pins of the cluster. `repo/stat` and
//! `repo/gc` cover the IPFS nodes of all peers.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryStreamExt, future::ready, stream};
use ipfs_cluster_control::cluster::{Cluster, ClusterError, ItemStream};
use ipfs_cluster_ipfs::{PinProgress, embedded::Embedded};
use ipfs_cluster_protocol::{
    api::{link::ContentLink, pin::PinOptions, status::PinTypeFilter},
    id::Cid,
    pin::PinMode,
};
use parking_lot::Mutex;
use serde_json::json;

use super::pin_check::check_links;
use crate::{
    content_argument::resolve,
    error::ApiError,
    ipfs_rpc::{
        CidLink, GcOutput, IpfsRequest, PinEntry, PinFilter, PinOutput, PinSelection,
        RepoStatOutput, respond_after_pinning,
    },
    request::{PathError, parse_ipfs_path},
    response::{JSON, Response, encode_lines, kubo_ok, streamed},
};

/// Maximum number of CIDs that are pinned concurrently.
const CONCURRENT_PINS: usize = 32;
/// Words of Kubo for an update of a pin that is missing or direct.
const NOT_RECURSIVE: &str = "'from' cid was not recursively pinned already";

/// Parses an argument of a pin command.
fn parse_argument(text: &str) -> Result<ContentLink, PathError> {
    // The other parser has the error messages of Go IPFS Cluster.
    text.parse()
        .or_else(|_| parse_ipfs_path(text).map(ContentLink::Path))
}

/// Parses all arguments of a command. At least one is required.
fn parse_arguments(arguments: &[String]) -> Result<Vec<ContentLink>, ApiError> {
    let missing = arguments.is_empty().then_some("");
    let arguments = arguments.iter().map(String::as_str).chain(missing);
    let parsed: Result<_, _> = arguments.map(parse_argument).collect();
    parsed.map_err(|e| ApiError::internal(format_args!("Error parsing IPFS Path: {e}")))
}

/// Returns the latest mode of a pin of the cluster, or `None` if the CID is not pinned.
async fn pin_mode(cluster: &Cluster, cid: Cid) -> Result<Option<PinMode>, ApiError> {
    cluster.wait_for_current_pins().await?;
    match cluster.allocation(cid).await {
        Ok(pin) => Ok(Some(pin.spec.mode)),
        Err(ClusterError::NotPinned) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Returns a function that adds the words of Kubo to the error for a missing pin. Programs search
/// the message for these words, or for those of Go IPFS Cluster.
fn missing_pin(words: &str) -> impl Fn(ClusterError) -> ApiError {
    move |error| match error {
        ClusterError::NotPinned => ApiError::internal(format_args!("{words}: {error}")),
        error => error.into(),
    }
}

async fn add_one(
    cluster: &Cluster,
    node: Option<&Embedded>,
    content: ContentLink,
    options: PinOptions,
) -> Result<Cid, ApiError> {
    let cid = resolve(cluster, content).await?;
    // Like Kubo, never turn a recursive pin into a direct one: the blocks below would be lost.
    if options.mode == PinMode::Direct && pin_mode(cluster, cid).await? == Some(PinMode::Recursive)
    {
        return Err(ApiError::internal(format_args!(
            "pin: {cid} already pinned recursively"
        )));
    }
    if options.mode == PinMode::Recursive {
        check_links(node, cid).await?;
    }
    let (pin, _) = cluster.pin_keeping_rules(cid, options).await?;
    Ok(pin.spec.cid)
}

pub(super) async fn add(
    cluster: &Cluster,
    node: Option<&Embedded>,
    request: &IpfsRequest,
) -> Result<Response, ApiError> {
    if request.flag("offline") {
        return Err(ApiError::bad_request(
            "option \"offline\" is not supported: the peers of the cluster fetch the content",
        ));
    }
    let options = PinOptions::from_query(&request.options, cluster.now());
    let mut options = options.map_err(ApiError::internal)?;
    if request.text("type") == "direct" || !request.flag("recursive") {
        options.mode = PinMode::Direct;
    }
    let encoder = request.cid_encoder()?;
    let pins = parse_arguments(&request.arguments)?.into_iter();
    let pins = pins.map(|content| add_one(cluster, node, content, options.clone()).boxed());
    let pins = stream::iter(pins).buffered(CONCURRENT_PINS);
    let pins: Vec<Cid> = pins.try_collect().await?;
    if !cluster.pin_add_waits() {
        return kubo_ok(&PinOutput::done(&pins, encoder));
    }
    let (cluster, cids) = (cluster.clone(), pins.clone());
    let work = |progress: Arc<Mutex<PinProgress>>| async move {
        let mut warning = None;
        for cid in cids {
            let before = *progress.lock();
            let report = |own: PinProgress| {
                *progress.lock() = PinProgress {
                    blocks: before.blocks.saturating_add(own.blocks),
                    bytes: before.bytes.saturating_add(own.bytes),
                }
            };
            warning = cluster.wait_until_stored(cid, &report).await?.or(warning);
        }
        Ok(warning)
    };
    respond_after_pinning(request, &pins, |progress| Box::pin(work(progress))).await
}

/// Unpins the arguments one after the other, and stops at the first error like Kubo.
pub(super) async fn rm(cluster: &Cluster, request: &IpfsRequest) -> Result<Response, ApiError> {
    let encoder = request.cid_encoder()?;
    let mut pins = Vec::new();
    for content in parse_arguments(&request.arguments)? {
        let cid = resolve(cluster, content).await?;
        if !request.flag("recursive") && pin_mode(cluster, cid).await? == Some(PinMode::Recursive) {
            return Err(ApiError::internal(format_args!(
                "{cid} is pinned recursively"
            )));
        }
        let unpinned = cluster.unpin(cid).await;
        let (pin, _) = unpinned.map_err(missing_pin("not pinned or pinned indirectly"))?;
        pins.push(pin.spec.cid);
    }
    kubo_ok(&PinOutput::done(&pins, encoder))
}

pub(super) async fn ls(cluster: &Cluster, request: &IpfsRequest) -> Result<Response, ApiError> {
    let selection = PinSelection::parse(request)?;
    if selection.filter == PinFilter::Indirect {
        return Err(ApiError::bad_request(
            "the cluster does not list indirect pins; use type=recursive or type=direct",
        ));
    }
    let is_streamed = request.flag("stream");
    cluster.wait_for_own_writes().await;
    if !request.arguments.is_empty() {
        return ls_some(cluster, &request.arguments, &selection, is_streamed).await;
    }
    let types = PinTypeFilter::parse("pin").unwrap_or(PinTypeFilter::ALL);
    let pins = cluster.allocations(types).try_filter_map(move |pin| {
        let spec = Some(&pin.spec).filter(|_| !pin.is_only_in_trees());
        ready(Ok(spec.and_then(|spec| {
            selection.select(&spec.cid, spec.mode, &spec.name)
        })))
    });
    let mut pins = pins.fuse().boxed();
    // An error before the first pin is an error response.
    let first = pins.next().await.transpose()?;
    let pins = stream::iter(first.map(Ok)).chain(pins).boxed();
    Ok(match is_streamed {
        true => streamed(JSON, encode_lines(pins)),
        false => ls_object(pins),
    })
}

/// Lists the pins of the arguments, which must all be pinned.
async fn ls_some(
    cluster: &Cluster,
    arguments: &[String],
    selection: &PinSelection,
    is_streamed: bool,
) -> Result<Response, ApiError> {
    let mut pins = Vec::new();
    for argument in arguments {
        let content = match argument.starts_with('/') {
            true => parse_argument(argument).map_err(ApiError::internal)?,
            false => argument.parse().map_err(ApiError::internal)?,
        };
        let cid = resolve(cluster, content).await?;
        let pin = match cluster.allocation(cid).await {
            Err(ClusterError::NotPinned) => None,
            pin => Some(pin?).filter(|pin| selection.filter.matches(pin.spec.mode)),
        };
        let pin = pin.ok_or_else(|| {
            ApiError::internal(format_args!("Error: path '{argument}' is not pinned"))
        })?;
        pins.push(selection.entry(&cid, pin.spec.mode, &pin.spec.name));
    }
    match (is_streamed, &pins[..]) {
        (true, [pin]) => kubo_ok(pin),
        (true, _) => {
            let lines = stream::iter(pins).map(Ok::<_, ClusterError>);
            Ok(streamed(JSON, encode_lines(lines.boxed())))
        }
        (false, _) => {
            let pins = pins.into_iter().map(|pin| (pin.cid, pin.info));
            kubo_ok(&json!({"Keys": pins.collect::<BTreeMap<_, _>>()}))
        }
    }
}

/// Streams all pins as one JSON object, which may be too large for the memory.
fn ls_object(pins: ItemStream<PinEntry>) -> Response {
    let entries = pins.enumerate().map(|(n, pin)| {
        let PinEntry { cid, info } = pin.map_err(|e| e.to_string())?;
        let info = serde_json::to_string(&info).map_err(|e| e.to_string())?;
        let separator = if n == 0 { "" } else { "," };
        Ok(Bytes::from(format!("{separator}\"{cid}\":{info}")))
    });
    let text = |text: &'static str| stream::iter([Ok(Bytes::from_static(text.as_bytes()))]);
    let texts = text("{\"Keys\":{").chain(entries).chain(text("}}"));
    streamed(JSON, texts.boxed())
}

pub(super) async fn update(
    cluster: &Cluster,
    node: Option<&Embedded>,
    request: &IpfsRequest,
) -> Result<Response, ApiError> {
    let cid = async |(name, text): (&str, &str)| {
        let content = parse_argument(text).map_err(|e| {
            ApiError::internal(format_args!("error parsing \"{name}\" argument: {e}"))
        })?;
        resolve(cluster, content).await
    };
    let from = cid(("from-path", request.argument(0))).await?;
    let to = cid(("to-path", request.argument(1))).await?;
    // The new pin inherits the mode, and a direct one would not keep the blocks below.
    if pin_mode(cluster, from).await? == Some(PinMode::Direct) {
        return Err(ApiError::internal(format_args!(
            "{NOT_RECURSIVE}: {from} is pinned directly; use \"pin add\" and \"pin rm\""
        )));
    }
    check_links(node, to).await?;
    let updated = if from == to {
        cluster.allocation(from).await.map(drop)
    } else if request.flag("unpin") {
        cluster.replace_pin(from, to).await.map(drop)
    } else {
        let options = PinOptions {
            pin_update: Some(from),
            ..PinOptions::default()
        };
        cluster.pin(to, options).await.map(drop)
    };
    updated.map_err(missing_pin(NOT_RECURSIVE))?;
    let mut output = PinOutput::done(&[from, to], request.cid_encoder()?);
    if cluster.pin_add_waits() {
        output.warning = cluster.wait_until_updated(to).await?;
    }
    kubo_ok(&output)
}

/// Returns the sizes of all peers, and the number of blocks of the embedded node.
pub(super) async fn repo_stat(
    cluster: &Cluster,
    node: Option<&Embedded>,
    request: &IpfsRequest,
) -> Result<Response, ApiError> {
    kubo_ok(&RepoStatOutput::new(cluster.repo_stat().await?, node, request).await?)
}

/// Lists the removed blocks of all peers. With `stream-errors`, the lines also contain errors.
pub(super) async fn repo_gc(
    cluster: &Cluster,
    request: &IpfsRequest,
) -> Result<Response, ApiError> {
    let streams_errors = request.flag("stream-errors");
    let (mut outputs, mut errors) = (Vec::new(), Vec::new());
    for peer in cluster.repo_gc(false).await?.peer_map.into_values() {
        let keys = peer.keys.into_iter().map(|key| (key.key, key.error));
        let peer_error = (!peer.error.is_empty()).then_some((None, peer.error));
        for (key, error) in keys.chain(peer_error) {
            if error.is_empty() || streams_errors {
                let key = key.map(|cid| CidLink { cid });
                outputs.push(Ok(GcOutput { key, error }));
            } else {
                errors.push(error);
            }
        }
    }
    if !errors.is_empty() {
        outputs.push(Err(errors.join("; ")));
    }
    Ok(streamed(JSON, encode_lines(stream::iter(outputs).boxed())))
}
