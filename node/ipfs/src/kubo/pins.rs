//! Adds and lists the pins of Kubo.

use std::{collections::BTreeMap, time::Duration};

use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_protocol::{id::Cid, pin::PinMode};
use serde::{Deserialize, de};
use tokio::time::Instant;

use super::{
    Kubo,
    rpc::{Command, RpcResponse},
};
use crate::{IpfsError, IpfsNode, IpfsStream, NodePinRequest, PinProgress, integrity::BlockState};

/// Maximum length of a pin name in Kubo, in bytes.
const IPFS_PIN_NAME_BYTES_MAX: usize = 255;

/// Time without a new block after which a pin gives way to a later garbage collection. Kubo starts a collection only
/// after its running pins, and lets all new ones wait for it.
const PIN_BEFORE_GC_TIMEOUT: Duration = Duration::from_secs(10);

/// Minimum time after which a proxy ends a request without a response.
const PROXY_TIMEOUT_MIN: Duration = Duration::from_secs(5);

/// Line of `pin/add`. Kubo sends `{}` or a progress every half second, and `Pins` at the end.
#[derive(Deserialize)]
struct PinAddLine {
    #[serde(rename = "Progress")]
    progress: Option<u64>,
    #[serde(rename = "Bytes")]
    bytes: Option<u64>,
    #[serde(rename = "Pins")]
    pins: Option<Vec<String>>,
}

/// Line of `pin/ls`: one pin, or all pins if the node does not stream.
#[derive(Deserialize)]
pub(super) struct PinLsResponse {
    #[serde(rename = "Cid")]
    cid: Option<String>,
    /// Only present if requested.
    #[serde(rename = "Name", default)]
    pub(super) name: String,
    #[serde(rename = "Keys", default)]
    keys: BTreeMap<String, de::IgnoredAny>,
}

pub(super) fn version_supports_pin_names(version: &str) -> bool {
    let mut numbers = version.split('.').map(str::parse::<u32>);
    match (numbers.next(), numbers.next()) {
        (Some(Ok(0)), Some(Ok(minor))) => minor >= 26,
        (Some(Ok(major)), _) => major >= 1,
        _ => false,
    }
}

/// Returns the part of a pin name that Kubo can store.
fn truncated_name(name: &str) -> &str {
    &name[..name.floor_char_boundary(IPFS_PIN_NAME_BYTES_MAX)]
}

pub(super) fn mode_name(mode: PinMode) -> &'static str {
    match mode {
        PinMode::Recursive => "recursive",
        PinMode::Direct => "direct",
    }
}

impl PinLsResponse {
    pub(super) fn into_cids(self) -> impl Iterator<Item = String> {
        self.cid.into_iter().chain(self.keys.into_keys())
    }
}

pub(super) fn parse_listed(text: &str) -> Result<Cid, IpfsError> {
    let cid = text.parse();
    cid.map_err(|e| IpfsError::Rejected(format!("invalid CID in pin list of IPFS node: {e}")))
}

/// Converts the error of a pin. Even if its message contains "not pinned", the reason is another
/// one.
fn pin_error(error: IpfsError) -> IpfsError {
    match error {
        IpfsError::NotPinned => IpfsError::rejected("pin: not pinned"),
        other => other,
    }
}

/// Returns whether the result of a `pin/add` shows that the request has no further effect.
pub(super) fn has_ended(pinned: &Result<(), IpfsError>) -> bool {
    !matches!(
        pinned,
        Err(IpfsError::Stalled(_) | IpfsError::Unreachable(_))
    )
}

impl Kubo {
    /// Returns whether pins can have names, as in Kubo since version 0.26. The last version of
    /// js-ipfs is 0.18. After an error, the next call repeats the request.
    async fn has_pin_names(&self) -> Result<bool, IpfsError> {
        let check = async || Ok(version_supports_pin_names(&self.version().await?));
        self.pin_names_supported
            .get_or_try_init(check)
            .await
            .copied()
    }

    pub(super) async fn supports_pin_names(&self) -> bool {
        self.has_pin_names().await == Ok(true)
    }

    /// Lets Kubo fetch a block, while no pin delays its collections. A refusal is left to the following `pin/add`.
    async fn search_root(&self, cid: Cid) -> Result<(), IpfsError> {
        let deadline = Instant::now() + self.timeouts.pin;
        loop {
            let command = Command::new("block/stat").with_argument("arg", cid);
            let started_at = Instant::now();
            let found = self
                .rpc
                .post_json::<de::IgnoredAny>(command, deadline - started_at);
            let Err(error @ IpfsError::Unreachable(_)) = found.await else {
                return Ok(());
            };
            if Instant::now() >= deadline {
                return Err(IpfsError::Stalled(self.timeouts.pin));
            } else if started_at.elapsed() < PROXY_TIMEOUT_MIN {
                return Err(error);
            }
        }
    }

    pub(super) async fn add_pin(
        &self,
        request: &NodePinRequest,
        progress: &mut (dyn FnMut(PinProgress) + Send),
    ) -> Result<(), IpfsError> {
        // Only a node with names removes an existing pin.
        if self.has_pin_names().await == Ok(false) {
            return self.send_pin(request, None, progress).await;
        }
        self.search_root(request.cid).await?;
        match request.mode {
            PinMode::Recursive if self.late.is_stub() => {
                self.send_pin(request, None, progress).await
            }
            PinMode::Recursive => Box::pin(self.add_guarded_pin(request, progress)).await,
            PinMode::Direct
                if self.stored_pin_mode(request.cid).await? == Some(PinMode::Direct)
                    && matches!(
                        self.read_stored(&request.cid).await,
                        Ok(BlockState::Whole(_))
                    ) =>
            {
                Ok(())
            }
            PinMode::Direct => Box::pin(self.add_direct_pin(request, progress)).await,
        }
    }

    /// Runs `pin/add`. `own` is the guard that replaces the CID of a recursive pin, or the ticket that precedes a direct one.
    pub(super) async fn send_pin(
        &self,
        request: &NodePinRequest,
        own: Option<Cid>,
        progress: &mut (dyn FnMut(PinProgress) + Send),
    ) -> Result<(), IpfsError> {
        let has_names = self.has_pin_names().await;
        let mut command = own
            .into_iter()
            .fold(Command::new("pin/add"), Command::with_hidden_argument);
        if own.is_none() || request.mode == PinMode::Direct {
            command = command.with_argument("arg", request.cid);
        }
        command = command
            .with_argument("recursive", request.mode == PinMode::Recursive)
            .with_argument("progress", true);
        if !request.name.is_empty() && has_names == Ok(true) {
            command = command.with_argument("name", truncated_name(&request.name));
        }
        let running = self.abandoned.begin(request.cid);
        let response = Box::pin(running.send(self, command, has_names != Ok(false)));
        let pinned = self.follow_pin(response, progress).await;
        if has_ended(&pinned) {
            running.end();
        }
        self.write_check.observe(pinned).map_err(pin_error)
    }

    /// Waits until a pin is complete, or until its progress stalls.
    async fn follow_pin(
        &self,
        response: impl Future<Output = Result<RpcResponse, IpfsError>>,
        progress: &mut (dyn FnMut(PinProgress) + Send),
    ) -> Result<(), IpfsError> {
        // A node without progress (js-ipfs) responds when the pin is complete.
        let started_at = Instant::now();
        let mut lines = match response.await {
            Err(_) if started_at.elapsed() >= self.timeouts.pin => {
                return Err(IpfsError::Stalled(self.timeouts.pin));
            }
            response => response?.lines(),
        };
        let mut seen = PinProgress::default();
        let mut done = false;
        let mut last_progress = Instant::now();
        loop {
            let deadline = last_progress + self.timeouts.pin;
            let limit = match self.gc_started_at.lock().upgrade() {
                Some(gc) if *gc > started_at => self.timeouts.pin.min(PIN_BEFORE_GC_TIMEOUT),
                _ => self.timeouts.pin,
            };
            let line = match lines.next::<PinAddLine>(deadline).await {
                Err(_) if Instant::now() >= deadline => {
                    return Err(IpfsError::Stalled(self.timeouts.pin));
                }
                line => line?,
            };
            let Some(line) = line else { break };
            done |= line.pins.is_some();
            let blocks = line.progress.unwrap_or(seen.blocks);
            let bytes = line.bytes.unwrap_or(seen.bytes);
            if (blocks, bytes) != (seen.blocks, seen.bytes) {
                seen = PinProgress { blocks, bytes };
                last_progress = Instant::now();
                progress(seen);
            } else if !done && last_progress.elapsed() >= limit {
                return Err(IpfsError::Stalled(limit));
            }
        }
        if done {
            Ok(())
        } else {
            let text = "the IPFS node ended the pin without a result";
            Err(IpfsError::Unreachable(text.into()))
        }
    }

    /// Creates a pin with `pin/update`, which is faster if a previous version is pinned. Returns
    /// whether the pin is complete.
    pub(super) async fn update_pin(&self, request: &NodePinRequest) -> bool {
        let Some(from) = request.update_from else {
            return false;
        };
        let Ok(Some(old_name)) = self.pin_name(from, PinMode::Recursive, true).await else {
            return false;
        };
        // The new pin would keep the name of the old one.
        if old_name != truncated_name(&request.name) && self.supports_pin_names().await {
            return false;
        }
        let command = Command::new("pin/update")
            .with_argument("arg", from)
            .with_argument("arg", request.cid)
            .with_argument("unpin", false);
        // The command reports no progress, so it has a fixed timeout.
        let updated = self
            .rpc
            .post_json::<de::IgnoredAny>(command, self.timeouts.request);
        match updated.await {
            Ok(_) => true,
            Err(error) => {
                tracing::debug!(cid = %request.cid, %from, %error, "failed to update pin, using pin/add");
                false
            }
        }
    }

    pub(super) async fn stored_pin_mode(&self, cid: Cid) -> Result<Option<PinMode>, IpfsError> {
        for mode in [PinMode::Recursive, PinMode::Direct] {
            if self.pin_name(cid, mode, false).await?.is_some() {
                return Ok(Some(mode));
            }
        }
        Ok(None)
    }

    /// Returns the name of a pin of one mode, or `None` if there is no pin. The name is empty unless
    /// `with_name` is set. A request for all modes would also search for indirect pins, in every DAG.
    pub(super) async fn pin_name(
        &self,
        cid: Cid,
        mode: PinMode,
        with_name: bool,
    ) -> Result<Option<String>, IpfsError> {
        let mut command = Command::new("pin/ls")
            .with_argument("stream", true)
            .with_argument("arg", cid)
            .with_argument("type", mode_name(mode));
        if with_name {
            command = command.with_argument("names", true);
        }
        let deadline = Instant::now() + self.timeouts.request;
        let response = match self.rpc.post(command, self.timeouts.request).await {
            Err(IpfsError::NotPinned) => return Ok(None),
            response => response?,
        };
        let mut lines = response.lines();
        loop {
            match lines.next::<PinLsResponse>(deadline).await {
                Err(IpfsError::NotPinned) | Ok(None) => return Ok(None),
                Ok(Some(line)) if line.cid.is_some() || !line.keys.is_empty() => {
                    return Ok(Some(line.name));
                }
                Ok(Some(_)) => {}
                Err(error) => return Err(error),
            }
        }
    }

    pub(super) async fn pins_of_mode(
        &self,
        mode: PinMode,
    ) -> Result<IpfsStream<(Cid, PinMode)>, IpfsError> {
        let cids = self.listed_cids(mode).await?;
        Ok(cids
            .map(move |cid| Ok((parse_listed(&cid?)?, mode)))
            .boxed())
    }

    pub(super) async fn listed_cids(&self, mode: PinMode) -> Result<IpfsStream<String>, IpfsError> {
        let timeout = self.timeouts.request;
        let command = Command::new("pin/ls")
            .with_argument("stream", true)
            .with_argument("type", mode_name(mode));
        let lines = self.rpc.post(command, timeout).await?.lines();
        let pages = stream::try_unfold(lines, move |mut lines| async move {
            let line = lines.next(Instant::now() + timeout).await?;
            let pins = line.map(|line: PinLsResponse| stream::iter(line.into_cids().map(Ok)));
            Ok::<_, IpfsError>(pins.map(|pins| (pins, lines)))
        });
        Ok(pages.try_flatten().boxed())
    }
}
