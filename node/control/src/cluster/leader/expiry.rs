//! Removes expired pins, previews, versions of folders and rows of the trash while this peer leads.
//!
//! One command removes many pins. Clusters with an older member need a command for each pin.

use std::{collections::BTreeSet, time::Duration};

use futures::{StreamExt, stream};
use ipfs_cluster_protocol::{
    api::tally::Tally,
    claim::{ClaimCommand, Owner},
    command::{Command, LEVEL_OPERATIONS},
    id::{PinSeq, Rev},
    limits::EXPIRED_PINS_MAX,
    mutation::{Mutation, is_injected},
    records::folder::Folder,
    rpc::WriteError,
    site::{Site, target_root},
    state::{
        StateHeader, StateRead, query,
        trash::{self, Scan},
    },
    trash::{Disposal, KEPT_MS, ROWS_MAX, ROWS_PER_COMMAND},
};
use ipfs_cluster_runtime::env::wall_clock;
use tokio::time::Instant;

use super::Leader;
use crate::{
    cluster::{add::counted_without_pin, trash::salvage::open_rows},
    monitor::CLOCK_OFFSET_MAX_MS,
};

/// Maximum interval between two searches for expired pins.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// Maximum number of concurrent commands in clusters with an older member. The log combines them
/// into few entries.
const CONCURRENT_COMMANDS: usize = 256;
/// Number of consecutive searches with an unconfirmed clock before a warning. A new leader first
/// has to receive the clocks of the other members.
const CLOCK_WARNING_AFTER: u32 = 60;

/// Interval between two searches for expired rows of the trash.
const TRASH_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of pages of one trash in such a search.
const TRASH_PAGES_MAX: usize = 64;

/// Removes expired pins every `interval`, at least every `CHECK_INTERVAL_MAX`.
pub async fn run(leader: Leader, interval: Duration) {
    let mut ticks = tokio::time::interval(interval.min(CHECK_INTERVAL_MAX));
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let (mut unconfirmed_rounds, mut swept_at) = (0, Instant::now());
    loop {
        ticks.tick().await;
        leader.remove_expired(&mut unconfirmed_rounds).await;
        leader.remove_ended_previews().await;
        Box::pin(leader.remove_expired_versions()).await;
        if leader.is_leader() && swept_at.elapsed() >= TRASH_INTERVAL {
            if let Err(error) = Box::pin(leader.expire_trash()).await {
                tracing::debug!(%error, "failed to expire trash");
            }
            swept_at = Instant::now();
        }
    }
}

impl Leader {
    /// Removes the expired pins if a majority confirms the clock of this peer. `unconfirmed_rounds`
    /// counts the consecutive calls that found expired pins with an unconfirmed clock.
    async fn remove_expired(&self, unconfirmed_rounds: &mut u32) {
        if !self.is_leader() {
            return;
        }
        let confirmed = self.0.monitor.earliest_time();
        let now = confirmed.unwrap_or_else(wall_clock);
        let mut last_batch = Vec::new();
        loop {
            let read = move |state: &dyn StateRead| {
                let level = StateHeader::load(state)?.feature_level;
                Ok((level, query::expired(state, now, EXPIRED_PINS_MAX)?))
            };
            let Ok((level, expired)) = self.read_state(read).await else {
                return;
            };
            // The log time can be earlier than the clock. The pins then wait for the next round.
            if expired.is_empty() || expired == last_batch {
                return;
            }
            if confirmed.is_none() && !is_injected(Mutation::ExpiryWithoutClockCheck) {
                *unconfirmed_rounds = unconfirmed_rounds.saturating_add(1);
                if *unconfirmed_rounds == CLOCK_WARNING_AFTER {
                    tracing::warn!(
                        pins = expired.len(),
                        max_offset_ms = CLOCK_OFFSET_MAX_MS,
                        error = "clock not confirmed by a majority of the members",
                        hint = "check NTP on all peers, and start the peers that are down",
                        "skipped pin expiry"
                    );
                }
                return;
            }
            *unconfirmed_rounds = 0;
            if level < LEVEL_OPERATIONS {
                self.remove_expired_singly(expired.clone()).await;
            } else {
                let pins = expired.clone();
                let command = Command::RemoveExpiredPins { pins };
                if let Err(e) = self.propose_internal(command).await {
                    tracing::debug!(error = %e, "failed to remove expired pins");
                    return;
                }
            }
            tracing::info!(pins = expired.len(), "removed expired pins");
            last_batch = expired;
        }
    }

    async fn expire_trash(&self) -> Result<(), WriteError> {
        let Some(now) = self.0.monitor.earliest_time() else {
            return Ok(());
        };
        for tenant in self.read_state(trash::owners).await? {
            let mut scan = Scan::oldest_first(tenant.as_deref());
            // The oldest row is rarely due.
            for limit in [1].into_iter().chain([ROWS_PER_COMMAND; TRASH_PAGES_MAX]) {
                let (rows, open, is_overfull, size);
                let owner = tenant.clone();
                let read = move |state: &dyn StateRead| {
                    let rows = scan.page(state, limit)?;
                    let open =
                        BTreeSet::from_iter(open_rows(state, &rows)?.iter().map(|row| row.id));
                    Ok((
                        rows,
                        open,
                        trash::is_overfull(state, owner.as_deref())?,
                        trash::size(state, owner.as_deref())?,
                        scan,
                    ))
                };
                (rows, open, is_overfull, size, scan) = self.read_state(read).await?;
                let closed = rows
                    .iter()
                    .filter(|row| !open.contains(&row.id))
                    .zip(ROWS_MAX..);
                let due = closed.filter(|(row, fitting)| {
                    size.rows > *fitting || row.remover.at.plus_ms(KEPT_MS) <= now
                });
                let ids = Vec::from_iter(due.map(|(row, _)| row.id));
                if is_overfull || !ids.is_empty() {
                    self.propose_internal(Command::Claim(ClaimCommand::Dispose(
                        tenant.clone(),
                        ids,
                        Disposal::Expired,
                    )))
                    .await?;
                } else if rows
                    .last()
                    .is_none_or(|row| row.remover.at <= now && !open.contains(&row.id))
                {
                    // Only open rows and those with the time of a wrong clock can precede expired ones.
                    break;
                }
            }
        }
        Ok(())
    }

    async fn remove_ended_previews(&self) {
        let (sites, now) = (
            self.0.consensus.records::<Site>().borrow().clone(),
            self.0.monitor.earliest_time().unwrap_or_default(),
        );
        for site in sites.iter().filter(|site| site.has_ended(now)) {
            if !self.is_leader() {
                return;
            }
            let command = ClaimCommand::EndPreview {
                host: site.host.clone(),
                if_ended: true,
            };
            if let Err(error) = self.propose_internal(Command::Claim(command)).await {
                return tracing::debug!(host = site.host, %error, "failed to remove preview");
            }
        }
    }

    pub(crate) fn has_due_version(&self, Folder(folder): &Folder) -> bool {
        folder
            .history
            .next_expiry
            .is_some_and(|at| at <= self.0.monitor.earliest_time().unwrap_or_default())
    }

    /// Returns the command that ends the due versions of a folder, if the newest one has its minimum number of copies,
    /// and if those that take their place have pins.
    pub(crate) async fn expiry_of_versions(&self, Folder(folder): &Folder) -> Option<ClaimCommand> {
        let root = target_root(&folder.target)?;
        let owner = Owner::Version(folder.host.clone(), folder.history.live);
        let site = folder.clone();
        let read = move |state: &dyn StateRead| {
            Ok((
                query::pin_by_cid(state, &root)?,
                query::claim(state, &root, &owner)?,
                counted_without_pin(state, &site)?,
            ))
        };
        let (Some(newest), claim, None) = self.read_state(read).await.ok()? else {
            return None;
        };
        let ((tally, mut whole), down) = (
            self.reported_copies(&newest),
            self.0.monitor.uncounted_members(),
        );
        whole.retain(|peer| !down.contains(peer));
        let now = self.0.monitor.earliest_time().unwrap_or_default();
        // The rules of another owner can confine the pin of a version that asks for all peers.
        let members = tally.members as usize;
        let own = claim.map_or(1, |claim| {
            Tally::new(claim.spec.holders(), members, []).minimum()
        });
        (whole.len() >= tally.minimum().max(own).max(1) as usize)
            .then(|| ClaimCommand::ExpireVersions(folder.host.clone(), folder.target.clone(), now))
    }

    async fn remove_expired_versions(&self) {
        let folders = self.0.consensus.records::<Folder>().borrow().clone();
        for folder in folders.values() {
            if !self.is_leader() {
                return;
            }
            if self.has_due_version(folder)
                && let Some(command) = self.expiry_of_versions(folder).await
                && let Err(error) = self.propose_internal(Command::Claim(command)).await
            {
                return tracing::debug!(%error, "failed to remove expired versions");
            }
        }
    }

    async fn remove_expired_singly(&self, expired: Vec<(PinSeq, Rev)>) {
        let removals = stream::iter(expired).map(|(seq, if_rev)| async move {
            let command = Command::RemoveExpired { seq, if_rev };
            match self.propose_internal(command).await {
                // The next round decides about the new version of the pin.
                Ok(_) | Err(WriteError::Conflict) => {}
                Err(e) => tracing::debug!(%seq, error = %e, "failed to remove expired pin"),
            }
        });
        removals
            .buffer_unordered(CONCURRENT_COMMANDS)
            .collect::<()>()
            .await;
    }
}
