//! Adds a recursive pin without a request that can remove one.
//!
//! `pin/add` removes an existing recursive pin in order to rename it, and adds it again only after a walk that a closed
//! connection cancels. So that request only pins a guard, a new block that links to the content. `pin/update` then moves the
//! pin with its name to the content, and fails if the content has a pin or the guard has none. It skips the links that both
//! have, so a guard also has those of the root.

use std::collections::{BTreeMap, BTreeSet};

use ipfs_cluster_protocol::{
    content::{Block, RAW, links::links},
    id::Cid,
    kubo::{guard_block, is_guard, may_be_guard},
    pin::PinMode,
};
use serde::de;
use tokio::time::Instant;

use super::{KNOWN_MAX, LateRequests, dropped_argument};
use crate::{
    IpfsError, NodePinRequest, PinProgress,
    integrity::BlockState,
    kubo::{
        Kubo, reserved,
        rpc::{Command, is_answered},
    },
};

/// Maximum number of links that a guard takes from the root, so that it is smaller than a block may be.
const LINKS_MAX: usize = 20_000;
/// Response of Kubo to a `pin/update` with one argument.
const NO_SECOND_ARGUMENT: &str = "argument \"to-path\" is required";

#[derive(Debug, Default)]
pub(super) struct Guards {
    running: BTreeSet<Cid>,
    /// Guards that the ended requests for each CID may have left.
    left: BTreeMap<Cid, Vec<Cid>>,
    /// Listed pins with the form of a guard.
    found: BTreeSet<Cid>,
}

impl Guards {
    pub(super) fn add_found(&mut self, pin: Cid) {
        if self.found.len() < KNOWN_MAX && !self.running.contains(&pin) {
            self.found.insert(pin);
        }
    }
}

struct Running<'a> {
    late: &'a LateRequests,
    content: Cid,
    guard: Cid,
    is_gone: bool,
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let mut guards = self.late.guards.lock();
        guards.running.remove(&self.guard);
        if !self.is_gone && guards.left.len() < KNOWN_MAX {
            guards
                .left
                .entry(self.content)
                .or_default()
                .push(self.guard);
        }
    }
}

impl Kubo {
    /// Stores the block of a new guard. With fewer links, `pin/update` only takes longer.
    async fn put_guard(&self, content: Cid) -> Result<Block, IpfsError> {
        let mut targets = vec![content];
        if content.0.codec() != RAW
            && let Ok(BlockState::Whole(root)) = self.read_stored(&content).await
        {
            if is_guard(content, &root) {
                return Err(reserved());
            }
            let links = links(&content, &root).unwrap_or_default();
            targets.extend(BTreeSet::from_iter(links).into_iter().take(LINKS_MAX));
        }
        let put = async |targets: &[Cid]| {
            let block = guard_block(targets, rand::random()).ok_or_else(reserved)?;
            self.send_blocks(std::slice::from_ref(&block)).await?;
            Ok(block)
        };
        match put(&targets).await {
            // A full disk still takes an inline guard.
            Err(IpfsError::Rejected(_)) if targets.len() > 1 => put(&[content]).await,
            block => block,
        }
    }

    /// Pins content recursively. An existing pin gets its missing blocks, and keeps its name.
    pub(in crate::kubo) async fn add_guarded_pin(
        &self,
        request: &NodePinRequest,
        progress: &mut (dyn FnMut(PinProgress) + Send),
    ) -> Result<(), IpfsError> {
        let Block { cid: guard, data } = self.put_guard(request.cid).await?;
        self.late.guards.lock().running.insert(guard);
        let mut running = Running {
            late: &self.late,
            content: request.cid,
            guard,
            is_gone: false,
        };
        let mut of_content = |all: PinProgress| {
            if let blocks @ 1.. = all.blocks.saturating_sub(1) {
                let bytes = all.bytes.saturating_sub(data.len() as u64);
                progress(PinProgress { blocks, bytes });
            }
        };
        let started_at = Instant::now();
        self.send_pin(request, Some(guard), &mut of_content).await?;
        let command = Command::new("pin/update")
            .with_hidden_argument(guard)
            .with_argument("arg", request.cid)
            .with_argument("unpin", true);
        let timeout = self.timeouts.request + 2 * started_at.elapsed();
        let updated = self.rpc.post_json::<de::IgnoredAny>(command, timeout).await;
        running.is_gone = updated.is_ok();
        if matches!(&updated, Err(IpfsError::Rejected(text)) if text.contains(NO_SECOND_ARGUMENT)) {
            return Err(dropped_argument());
        }
        if running.is_gone || !is_answered(&updated) {
            return updated.map(drop);
        }
        if self.stored_pin_mode(request.cid).await? == Some(PinMode::Recursive) {
            running.is_gone = self.remove_own_pin(guard).await.is_ok();
            return Ok(());
        }
        // Kubo fails at the second argument.
        let command = Command::new("pin/rm")
            .with_hidden_argument(guard)
            .with_hidden_argument(guard);
        if let Ok(response) = self.rpc.post_json(command, self.timeouts.request).await {
            running.is_gone = true;
            self.check_arguments(guard, response).await?;
        }
        match self.late.is_stub() {
            true => self.send_pin(request, None, progress).await,
            false => self.write_check.observe(updated).map(drop),
        }
    }

    /// Removes the guards that the own requests for a CID have left, so that no late `pin/update` pins it.
    pub(super) async fn end_guards_of(&self, cid: Cid) -> Result<(), IpfsError> {
        let left = self.late.guards.lock().left.get(&cid).cloned();
        for guard in left.into_iter().flatten() {
            // A list finds a guard whose removal is refused.
            if let Err(error @ IpfsError::Unreachable(_)) = self.remove_own_pin(guard).await {
                return Err(error);
            }
            let left = &mut self.late.guards.lock().left;
            let others = left.entry(cid).or_default();
            others.retain(|other| *other != guard);
            if others.is_empty() {
                left.remove(&cid);
            }
        }
        Ok(())
    }

    pub(in crate::kubo) async fn is_stored_guard(&self, pin: Cid) -> Result<bool, IpfsError> {
        Ok(may_be_guard(pin)
            && matches!(self.read_stored(&pin).await?, BlockState::Whole(block) if is_guard(pin, &block)))
    }

    pub(super) async fn end_found_guards(&self) -> Result<(), IpfsError> {
        let found = std::mem::take(&mut self.late.guards.lock().found);
        for pin in found {
            if self.is_stored_guard(pin).await? {
                self.remove_own_pin(pin).await?;
            }
        }
        Ok(())
    }
}
