//! Commands for the pins of the embedded node: `pin/add`, `pin/rm`, `pin/update`, `pin/ls` and
//! `pin/verify`.
//!
//! `pin/ls` lists the direct and recursive pins of the node, and the blocks below recursive pins as
//! indirect pins. `pin/verify` checks which recursive pins are complete.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, TryStreamExt, future::BoxFuture, stream};
use ipfs_cluster_ipfs::{
    IpfsError, IpfsNode, IpfsStream, NodePinRequest, PinProgress,
    embedded::{Embedded, PinCheck},
    export,
};
use ipfs_cluster_protocol::{api::json::is_zero, id::Cid, limits::DAG_SEEN_MAX, pin::PinMode};
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::json;
use tokio::time::{MissedTickBehavior, interval};

use super::{cid_encoder::CidEncoder, request::IpfsRequest};
use crate::{
    error::ApiError,
    response::{Response, chunked_output, encode_lines, kubo_lines, kubo_ok},
};

/// Maximum number of pins in an object, which is complete before the response starts. Longer lists
/// require `stream=true`.
const PIN_LIST_MAX: usize = 512 * 1024;
/// Maximum length of a pin name in bytes, as in Kubo.
const PIN_NAME_BYTES_MAX: usize = 255;
/// Time between two progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Changed pins, or the progress of a pin.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct PinOutput {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pins: Vec<String>,
    #[serde(skip_serializing_if = "is_zero")]
    progress: u64,
    #[serde(skip_serializing_if = "is_zero")]
    bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
}

impl PinOutput {
    pub(crate) fn done(pins: &[Cid], encoder: CidEncoder) -> Self {
        Self {
            pins: pins.iter().map(|cid| encoder.encode(cid)).collect(),
            progress: 0,
            bytes: 0,
            warning: None,
        }
    }

    fn progress(progress: PinProgress) -> Self {
        Self {
            pins: Vec::new(),
            progress: progress.blocks,
            bytes: progress.bytes,
            warning: None,
        }
    }
}

/// Responds when pins are complete, with the warning of the work. With the option `progress`, the response reports on them until then.
pub(crate) async fn respond_after_pinning(
    request: &IpfsRequest,
    pins: &[Cid],
    work: impl FnOnce(Arc<Mutex<PinProgress>>) -> BoxFuture<'static, Result<Option<String>, ApiError>>,
) -> Result<Response, ApiError> {
    let (done, progress) = (
        PinOutput::done(pins, request.cid_encoder()?),
        Arc::default(),
    );
    let work = work(Arc::clone(&progress));
    if !request.flag("progress") {
        let warning = work.await?;
        return kubo_ok(&PinOutput { warning, ..done });
    }
    let mut ticks = interval(PROGRESS_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let lines = stream::unfold(Some((work, ticks, progress, done)), |state| async move {
        let (mut work, mut ticks, progress, done) = state?;
        tokio::select! {
            biased;
            result = &mut work => Some((result.map(|warning| PinOutput { warning, ..done }), None)),
            _ = ticks.tick() => {
                let line = PinOutput::progress(*progress.lock());
                Some((Ok(line), Some((work, ticks, progress, done))))
            }
        }
    });
    Ok(chunked_output(encode_lines(lines.boxed())))
}

pub(super) async fn add(node: Arc<Embedded>, request: IpfsRequest) -> Result<Response, ApiError> {
    let name = request.text("name");
    if name.len() > PIN_NAME_BYTES_MAX {
        let (len, max) = (name.len(), PIN_NAME_BYTES_MAX);
        let text = format!("pin name is {len} bytes (max {max} bytes)");
        return Err(ApiError::internal(text));
    }
    let mode = match request.text("type") == "direct" || !request.flag("recursive") {
        true => PinMode::Direct,
        false => PinMode::Recursive,
    };
    let (cids, is_offline) = (
        request.resolve_arguments(&node).await?,
        request.flag("offline"),
    );
    let pins = Vec::from_iter(cids.iter().map(|cid| NodePinRequest::new(*cid, mode, name)));
    let work = |latest: Arc<Mutex<PinProgress>>| async move {
        for pin in pins {
            let (cid, latest) = (pin.cid, latest.clone());
            if !is_offline {
                node.pin(pin, Box::new(move |progress| *latest.lock() = progress))
                    .await?;
            } else if !node.pin_local(pin).await? {
                let text =
                    format!("pin: block was not found locally (offline): {cid} is incomplete");
                return Err(IpfsError::Rejected(text).into());
            }
        }
        Ok(None)
    };
    respond_after_pinning(&request, &cids, |latest| Box::pin(work(latest))).await
}

pub(super) async fn rm(node: Arc<Embedded>, request: IpfsRequest) -> Result<Response, ApiError> {
    let encoder = request.cid_encoder()?;
    let cids = request.resolve_arguments(&node).await?;
    for cid in &cids {
        if !request.flag("recursive") && node.pin_mode(*cid).await? == Some(PinMode::Recursive) {
            return Err(ApiError::internal(format_args!(
                "{cid} is pinned recursively"
            )));
        }
        node.unpin(*cid).await?;
    }
    kubo_ok(&PinOutput::done(&cids, encoder))
}

/// Pins the second argument with the name of the first, and unpins the first. With `unpin=false`, the
/// first pin remains.
pub(super) async fn update(
    node: Arc<Embedded>,
    request: IpfsRequest,
) -> Result<Response, ApiError> {
    let cids = request.resolve_arguments(&node).await?;
    let [from, to] = cids[..] else {
        return Err(ApiError::internal(
            "two arguments are required: from-path and to-path",
        ));
    };
    let recursive = async |cid| {
        let pin = node.pin_record(&cid).await?;
        Ok::<_, IpfsError>(pin.filter(|pin| pin.mode == PinMode::Recursive))
    };
    let old = recursive(from)
        .await?
        .ok_or_else(|| ApiError::internal("'from' cid was not recursively pinned already"))?;
    if from != to {
        if recursive(to).await?.is_some() {
            return Err(ApiError::internal(
                "'to' cid was already recursively pinned",
            ));
        }
        // After damage, the peer checks only the pins of the cluster.
        let is_whole = node.missing_content(from).await?.is_none();
        let pin = NodePinRequest {
            update_from: is_whole.then_some(from),
            ..NodePinRequest::new(to, PinMode::Recursive, &old.name)
        };
        node.pin(pin, Box::new(|_| ())).await?;
        if request.flag("unpin") {
            node.unpin(from).await?;
        }
    }
    kubo_ok(&PinOutput::done(&[from, to], request.cid_encoder()?))
}

/// Pin in a list.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct PinEntry {
    pub(crate) cid: String,
    #[serde(flatten)]
    pub(crate) info: PinInfo,
}

/// Name and type of a pin in a list.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct PinInfo {
    #[serde(skip_serializing_if = "String::is_empty")]
    name: String,
    /// Mode of the pin, or `indirect`.
    r#type: String,
}

/// Value of the option `type`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PinFilter {
    All,
    Direct,
    Recursive,
    Indirect,
}

impl PinFilter {
    pub(crate) fn parse(text: &str) -> Result<Self, ApiError> {
        Ok(match text {
            "" | "all" => Self::All,
            "direct" => Self::Direct,
            "recursive" => Self::Recursive,
            "indirect" => Self::Indirect,
            other => {
                return Err(ApiError::internal(format_args!(
                    "invalid type '{other}', must be one of {{direct, indirect, recursive, all}}"
                )));
            }
        })
    }

    pub(crate) fn matches(self, mode: PinMode) -> bool {
        match self {
            Self::All => true,
            Self::Direct => mode == PinMode::Direct,
            Self::Recursive => mode == PinMode::Recursive,
            Self::Indirect => false,
        }
    }
}

/// Options of `pin/ls`.
#[derive(Debug, Clone)]
pub(crate) struct PinSelection {
    pub(crate) filter: PinFilter,
    /// Only pins whose names contain this text are listed. Names have no effect on single pins.
    name_part: String,
    shows_names: bool,
    encoder: CidEncoder,
}

impl PinSelection {
    pub(crate) fn parse(request: &IpfsRequest) -> Result<Self, ApiError> {
        let name_part = request.text("name").to_owned();
        Ok(Self {
            filter: PinFilter::parse(request.text("type"))?,
            shows_names: request.flag("names") || !name_part.is_empty(),
            name_part,
            encoder: request.cid_encoder()?,
        })
    }

    /// Returns the output for a pin, or `None` if it is not selected.
    pub(crate) fn select(&self, cid: &Cid, mode: PinMode, name: &str) -> Option<PinEntry> {
        let is_selected = self.filter.matches(mode) && name.contains(&self.name_part);
        is_selected.then(|| self.entry(cid, mode, name))
    }

    /// Returns the output for a pin. `type` is its mode, or `indirect`.
    pub(crate) fn entry(&self, cid: &Cid, r#type: impl ToString, name: &str) -> PinEntry {
        PinEntry {
            cid: self.encoder.encode(cid),
            info: PinInfo {
                name: if self.shows_names { name } else { "" }.to_owned(),
                r#type: r#type.to_string(),
            },
        }
    }
}

pub(super) async fn ls(node: Arc<Embedded>, request: IpfsRequest) -> Result<Response, ApiError> {
    let selection = PinSelection::parse(&request)?;
    let pins = if request.arguments.is_empty() {
        list_pins(&node, selection)
    } else {
        let mut pins = Vec::new();
        let cids = request.resolve_arguments(&node).await?;
        for (path, cid) in request.arguments.iter().zip(cids) {
            pins.push(Ok(find_pin(&node, path, cid, &selection).await?));
        }
        stream::iter(pins).boxed()
    };
    match request.flag("stream") {
        true => Ok(kubo_lines(pins)),
        false => ls_object(pins).await,
    }
}

/// Returns all pins as one object.
async fn ls_object(mut pins: IpfsStream<PinEntry>) -> Result<Response, ApiError> {
    let mut keys = BTreeMap::new();
    while let Some(pin) = pins.try_next().await? {
        if keys.len() == PIN_LIST_MAX {
            return Err(ApiError::internal(format_args!(
                "more than {PIN_LIST_MAX} pins; use stream=true"
            )));
        }
        keys.insert(pin.cid, pin.info);
    }
    kubo_ok(&json!({"Keys": keys}))
}

fn list_pins(node: &Arc<Embedded>, selection: PinSelection) -> IpfsStream<PinEntry> {
    let mine = selection.clone();
    let pinned = node.pin_records().try_filter_map(move |(cid, pin)| {
        let entry = mine.select(&cid, pin.mode, &pin.name);
        std::future::ready(Ok(entry))
    });
    let lists_indirect = matches!(selection.filter, PinFilter::All | PinFilter::Indirect);
    // Indirect pins have no names.
    if !lists_indirect || !selection.name_part.is_empty() {
        return pinned.boxed();
    }
    pinned.chain(list_indirect(node, selection)).boxed()
}

/// Lists the blocks of recursive pins that are not pinned themselves, each block once.
fn list_indirect(node: &Arc<Embedded>, selection: PinSelection) -> IpfsStream<PinEntry> {
    let (reader, own) = (node.clone(), node.clone());
    let roots = node.pin_records();
    let roots = roots.try_filter(|(_, pin)| std::future::ready(pin.mode == PinMode::Recursive));
    let mut seen = BTreeSet::new();
    let below = roots.map_ok(move |(root, _)| export::refs(&reader.block_source(), root));
    let new = below.try_flatten().try_filter_map(move |cid| {
        let met = match seen.len() < DAG_SEEN_MAX {
            true => Ok(!seen.insert(cid)),
            false => Err(IpfsError::rejected(format_args!(
                "more than {DAG_SEEN_MAX} pinned blocks; use type=recursive or type=direct"
            ))),
        };
        let (own, selection) = (own.clone(), selection.clone());
        async move {
            let shown = !met? && own.pin_record(&cid).await?.is_none();
            Ok(shown.then(|| selection.entry(&cid, "indirect", "")))
        }
    });
    new.boxed()
}

/// Returns the pin that contains the CID of a path.
async fn find_pin(
    node: &Arc<Embedded>,
    path: &str,
    cid: Cid,
    selection: &PinSelection,
) -> Result<PinEntry, ApiError> {
    let own = node.pin_record(&cid).await?;
    if let Some(pin) = own.filter(|pin| selection.filter.matches(pin.mode)) {
        return Ok(selection.entry(&cid, pin.mode, &pin.name));
    }
    if matches!(selection.filter, PinFilter::All | PinFilter::Indirect)
        && let Some(root) = pinning_root(node, cid).await?
    {
        let through = format!("indirect through {}", selection.encoder.encode(&root));
        return Ok(selection.entry(&cid, through, ""));
    }
    Err(ApiError::internal(format_args!(
        "path '{path}' is not pinned"
    )))
}

/// Returns the root of a recursive pin that contains a block.
async fn pinning_root(node: &Arc<Embedded>, cid: Cid) -> Result<Option<Cid>, IpfsError> {
    let mut roots = node.pin_records();
    while let Some((root, pin)) = roots.try_next().await? {
        if pin.mode != PinMode::Recursive {
            continue;
        }
        let mut below = export::refs(&node.block_source(), root);
        while let Some(found) = below.try_next().await? {
            if found == cid {
                return Ok(Some(root));
            }
        }
    }
    Ok(None)
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct PinVerifyOutput {
    cid: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    ok: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    bad_nodes: Vec<BadNode>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct BadNode {
    cid: String,
    err: String,
}

impl PinVerifyOutput {
    fn new(checked: PinCheck, with_errors: bool, encoder: CidEncoder) -> Self {
        let ok = checked.bad_blocks.is_empty();
        let bad = checked.bad_blocks.into_iter().filter(|_| with_errors);
        Self {
            cid: encoder.encode(&checked.root),
            ok,
            bad_nodes: bad
                .map(|bad| BadNode {
                    cid: encoder.encode(&bad.cid),
                    err: bad.error,
                })
                .collect(),
        }
    }
}

/// Lists incomplete pins with their missing blocks. `quiet` omits the blocks, `verbose` adds the
/// complete pins.
pub(super) fn verify(node: &Arc<Embedded>, request: &IpfsRequest) -> Result<Response, ApiError> {
    let (verbose, quiet) = (request.flag("verbose"), request.flag("quiet"));
    if verbose && quiet {
        return Err(ApiError::internal(
            "the --verbose and --quiet options can not be used at the same time",
        ));
    }
    let encoder = request.cid_encoder()?;
    let lines = node.check_pins().filter_map(move |checked| async move {
        let line = checked.map(|pin| PinVerifyOutput::new(pin, !quiet, encoder));
        match line {
            Ok(line) if line.ok && !verbose => None,
            line => Some(line),
        }
    });
    Ok(kubo_lines(lines.boxed()))
}
