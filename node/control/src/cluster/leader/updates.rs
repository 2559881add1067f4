//! Ends the claims of updates when the new content has its copies.

use std::time::Duration;

use futures::{StreamExt, future::join_all, stream};
use ipfs_cluster_protocol::{
    claim::ClaimCommand,
    command::Command,
    id::{Cid, PeerId},
    pin::Pin,
    rpc::{Confirmation, RpcRequest, RpcResponse},
    state::{StateRead, query},
};

use super::Leader;

/// Pause between two passes over the updates.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of updates that the leader examines in a row.
const UPDATES_PER_CHECK: usize = 1024;
/// Maximum number of pins whose holders confirm their copies at the same time.
const CONCURRENT_UPDATES_MAX: usize = 16;

/// Ends the claims while this peer leads. Never returns.
pub async fn run(leader: Leader) {
    let mut after: Option<Cid> = None;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if !leader.is_leader() {
            continue;
        }
        let read = move |state: &dyn StateRead| {
            let mut targets = query::pending_updates(state, after, UPDATES_PER_CHECK)?;
            if targets.is_empty() && after.is_some() {
                targets = query::pending_updates(state, None, UPDATES_PER_CHECK)?;
            }
            Ok((
                targets.last().copied(),
                query::pins_by_cid(state, &targets)?,
            ))
        };
        let (last, pins) = leader.read_state(read).await.unwrap_or_default();
        after = last;
        stream::iter(pins.into_iter().flatten())
            .for_each_concurrent(CONCURRENT_UPDATES_MAX, |pin| leader.finish_update(pin))
            .await;
    }
}

impl Leader {
    /// Ends the updates to a pin if its minimum number of holders have hashed their copies, or the difference.
    async fn finish_update(&self, pin: Pin) {
        let (tally, reported) = self.reported_copies(&pin);
        let needed = tally.minimum().max(1) as usize;
        if reported.len() < needed {
            return;
        }
        if self.holders_have_updated(&pin, &reported).await != Some(true) {
            let answers = reported
                .iter()
                .map(|peer| self.ask_for_copy(peer, pin.seq, pin.rev));
            let confirmed = join_all(answers).await.into_iter();
            if confirmed
                .filter(|copy| *copy == Confirmation::Hashed)
                .count()
                < needed
            {
                return;
            }
        }
        let (to, if_rev) = (pin.spec.cid, pin.rev);
        let command = Command::Claim(ClaimCommand::FinishUpdate { to, if_rev });
        if let Err(error) = self.propose_internal(command).await {
            tracing::debug!(cid = %to, %error, "failed to finish update");
        }
    }

    /// Returns whether each holder of the old pin has just hashed the difference. The shared blocks then lose no copy.
    async fn holders_have_updated(&self, pin: &Pin, holders: &[PeerId]) -> Option<bool> {
        let (to, cluster) = (pin.spec.cid, self.cluster().ok()?);
        let old = self
            .read_state(move |state| query::pins_by_cid(state, &query::replaced_by(state, to)?));
        let [Some(old)] = &old.await.ok()?[..] else {
            return None;
        };
        let members = self.0.consensus.members().borrow().clone();
        let stays = |peer| holders.contains(peer) && self.0.monitor.uncounted_store(peer).is_none();
        let mut old_holders = members.members.keys().filter(|peer| old.is_held_by(peer));
        if !old_holders.all(stays) || !self.0.monitor.expired_pings().is_empty() {
            return Some(false);
        }
        let answers = holders
            .iter()
            .map(|peer| cluster.call(peer, RpcRequest::HasUpdated(pin.seq, old.spec.cid)));
        Some(
            join_all(answers)
                .await
                .iter()
                .all(|answer| matches!(answer, Ok(RpcResponse::Bool(true)))),
        )
    }
}
