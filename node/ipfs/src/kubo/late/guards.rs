//! Keeps the content of a pin while `pin/add` replaces that pin.
//!
//! Kubo removes an existing recursive pin in order to rename it, and adds it again only after a walk that a closed connection
//! cancels. `pin/add GUARD CID` first pins a directory with one link to the content, so even a late request brings its own
//! protection. The price is a second walk through the stored blocks. Kubo replaces a direct pin without a walk.
//!
//! A guard counts as the pin of its content. It ends with the unpin, or when its request is over and Kubo has the pin itself.

use std::collections::BTreeMap;

use ipfs_cluster_protocol::{id::Cid, kubo::Guard, pin::PinMode};
use serde::de;

use super::{KNOWN_MAX, LateRequests};
use crate::{
    IpfsError, PinProgress,
    kubo::{Kubo, rpc::Command},
};

/// Maximum number of guards of a CID whose request may yet arrive. Each query of its pin looks for them.
const AWAITED_MAX: usize = 8;

/// Converts the progress of both walks, apart from the guard's own block, to that of one walk.
pub(in crate::kubo) fn single_walk(
    guard: Guard,
    both: PinProgress,
    is_fetching: bool,
) -> PinProgress {
    let bytes = both.bytes.saturating_sub(guard.block().data.len() as u64);
    PinProgress {
        // Each walk counts half, so that the second one is no stall.
        blocks: both.blocks / 2,
        bytes: if is_fetching { bytes } else { bytes / 2 },
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum GuardState {
    /// The request has got no response, and may yet add the guard.
    MayArrive,
    Arrived,
    /// The guard stays until the unpin, for example because Kubo does not tell whether the request is over.
    Stays,
}

/// Guards that may have outlasted their request, by their nonces.
#[derive(Debug, Default)]
pub(super) struct Guards {
    nonces: BTreeMap<Cid, BTreeMap<u64, GuardState>>,
    count: usize,
}

impl Guards {
    /// Adds a guard, or advances its state.
    pub(super) fn add(&mut self, Guard { content, nonce }: Guard, state: GuardState) {
        let nonces = self.nonces.get_mut(&content);
        let of_cid = nonces.as_ref().map_or(0, |nonces| nonces.len());
        if let Some(known) = nonces.and_then(|nonces| nonces.get_mut(&nonce)) {
            *known = state.max(*known);
        } else if match state {
            GuardState::MayArrive => of_cid < AWAITED_MAX && self.count < KNOWN_MAX / 2,
            _ => self.count < KNOWN_MAX,
        } {
            self.nonces.entry(content).or_default().insert(nonce, state);
            self.count += 1;
        }
    }

    fn remove(&mut self, Guard { content, nonce }: Guard) {
        if let Some(nonces) = self.nonces.get_mut(&content) {
            self.count -= usize::from(nonces.remove(&nonce).is_some());
            if nonces.is_empty() {
                self.nonces.remove(&content);
            }
        }
    }

    /// Returns those of one or all CIDs.
    pub(super) fn known(&self, cid: Option<Cid>) -> Vec<(Guard, GuardState)> {
        let selected = match cid {
            Some(cid) => self.nonces.range(cid..=cid),
            None => self.nonces.range(..),
        };
        let guards = selected.flat_map(|(&content, nonces)| {
            nonces
                .iter()
                .map(move |(&nonce, &state)| (Guard { content, nonce }, state))
        });
        guards.collect()
    }

    /// Returns those of them that a client may be able to end.
    pub(super) fn arrived(&self, cid: Option<Cid>) -> Vec<Guard> {
        let known = self.known(cid).into_iter();
        known
            .filter_map(|(guard, state)| (state == GuardState::Arrived).then_some(guard))
            .collect()
    }
}

/// Guard of a running request. The client remembers it unless [`Self::end`] succeeds.
pub(in crate::kubo) struct RunningGuard<'a> {
    late: Option<&'a LateRequests>,
    pub(in crate::kubo) guard: Guard,
    /// Whether Kubo has begun to respond.
    pub(in crate::kubo) has_arrived: bool,
}

impl RunningGuard<'_> {
    /// Removes the guard after the result of its request.
    pub(in crate::kubo) async fn end(mut self, kubo: &Kubo) {
        if kubo.remove_guard(self.guard).await.is_ok() {
            self.late = None;
        }
    }
}

impl Drop for RunningGuard<'_> {
    fn drop(&mut self) {
        if let Some(late) = self.late {
            let state = match self.has_arrived {
                true => GuardState::Arrived,
                false => GuardState::MayArrive,
            };
            late.guards.lock().add(self.guard, state);
        }
    }
}

impl Kubo {
    /// Returns the guard for a new request, if the node takes one.
    pub(in crate::kubo) async fn begin_guard(
        &self,
        content: Cid,
    ) -> Result<Option<RunningGuard<'_>>, IpfsError> {
        if self.late.takes_one_argument() {
            return Ok(None);
        }
        let (late, nonce) = (Some(&*self.late), rand::random());
        let guard = Guard { content, nonce };
        self.send_blocks(&[guard.block()]).await?;
        Ok(Some(RunningGuard {
            late,
            guard,
            has_arrived: false,
        }))
    }

    pub(in crate::kubo) async fn has_guard(&self, guard: Guard) -> Result<bool, IpfsError> {
        let name = self.pin_name(guard.cid(), PinMode::Recursive, false);
        Ok(name.await?.is_some())
    }

    /// Returns those of the known guards of a CID that Kubo has.
    pub(in crate::kubo) async fn pinned_guards(&self, cid: Cid) -> Result<Vec<Cid>, IpfsError> {
        let (known, mut pinned) = (self.late.guards.lock().known(Some(cid)), Vec::new());
        for (guard, state) in known {
            match self.has_guard(guard).await? {
                true => {
                    self.late.guards.lock().add(guard, GuardState::Arrived);
                    pinned.push(guard.cid());
                }
                false if state == GuardState::MayArrive => {}
                false => self.late.guards.lock().remove(guard),
            }
        }
        Ok(pinned)
    }

    /// Returns the mode of a pin, which a known guard makes recursive.
    pub(in crate::kubo) async fn held_pin_mode(
        &self,
        cid: Cid,
    ) -> Result<Option<PinMode>, IpfsError> {
        // A guard goes only after its pin has come, so it is queried first.
        match self.pinned_guards(cid).await?.is_empty() {
            true => self.stored_pin_mode(cid).await,
            false => Ok(Some(PinMode::Recursive)),
        }
    }

    async fn remove_guard(&self, guard: Guard) -> Result<(), IpfsError> {
        let command = Command::new("pin/rm").with_argument("arg", guard.cid());
        match self.rpc.post_json(command, self.timeouts.request).await {
            Ok(de::IgnoredAny) | Err(IpfsError::NotPinned) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Replaces the known guards of one or all CIDs by their pins. Returns the last refusal.
    pub(super) async fn end_guards(&self, cid: Option<Cid>) -> Result<(), IpfsError> {
        let (known, mut result) = (self.late.guards.lock().arrived(cid), Ok(()));
        for guard in known {
            match self.end_guard(guard).await {
                Err(error @ IpfsError::Unreachable(_)) => return Err(error),
                ended => result = ended.and(result),
            }
        }
        result
    }

    async fn end_guard(&self, guard: Guard) -> Result<(), IpfsError> {
        if self.has_guard(guard).await? {
            let active = self.active_arguments().await?;
            if active.as_ref().is_some_and(|it| it.contains(&guard.cid())) {
                return Ok(());
            }
            let found = self.stored_pin_mode(guard.content).await?;
            if found.is_none() {
                // This command keeps the name, removes no other pin, and fails once an unpin has removed the guard.
                let command = Command::new("pin/update")
                    .with_argument("arg", guard.cid())
                    .with_argument("arg", guard.content)
                    .with_argument("unpin", false);
                let _: de::IgnoredAny = self.rpc.post_json(command, self.timeouts.unpin).await?;
                tracing::info!(cid = %guard.content, guard = %guard.cid(), "completed pin of interrupted request to Kubo");
            }
            // An update would keep a direct pin beside the new one.
            if active.is_none() || found == Some(PinMode::Direct) {
                self.late.guards.lock().add(guard, GuardState::Stays);
                return Ok(());
            }
            self.remove_guard(guard).await?;
        }
        self.late.guards.lock().remove(guard);
        Ok(())
    }
}
