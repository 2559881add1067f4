//! Puts [dropped pins](ipfs_cluster_consensus::dropped) into the trash, and reports them while they are there.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_consensus::dropped::DroppedPin;
use ipfs_cluster_protocol::{
    api::{
        overview::{ProblemCode, Severity},
        trash::TrashSelection,
    },
    claim::ClaimCommand,
    command::LEVEL_SALVAGE,
    pin::PinSpec,
    rpc::{ClaimRequest, WriteRequest},
    state::{StateRead, StoreError, query, trash::Scan},
    time::Timestamp,
    trash::{ROWS_PER_COMMAND, Removal, TrashRow},
};
use tokio::time::{Instant, sleep};

use super::Rows;
use crate::{
    cluster::{Cluster, ClusterError},
    monitor::OwnProblem,
};

/// Pause between two passes over the pins.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const CONCURRENT_PINS: usize = 64;

enum Fate {
    /// A client has pinned or removed the content since the write.
    Settled,
    InTrash,
    Absent,
}

/// Returns the rows of interrupted writes that no client has settled. They do not expire.
pub(in crate::cluster) fn open_rows(
    state: &dyn StateRead,
    rows: &[TrashRow],
) -> Result<Vec<TrashRow>, StoreError> {
    let mut open = Vec::new();
    for row in rows.iter().filter(|row| row.reason == Removal::Interrupted) {
        if let Fate::InTrash = fate(state, &row.claim.spec, row.remover.at)? {
            open.push(row.clone());
        }
    }
    Ok(open)
}

fn fate(state: &dyn StateRead, spec: &PinSpec, written_at: Timestamp) -> Result<Fate, StoreError> {
    let pin = query::pin_by_cid(state, &spec.cid)?;
    let lasts = |end| spec.expire_at.is_some_and(|wanted| wanted <= end);
    if pin
        .is_some_and(|pin| pin.spec.mode.covers(spec.mode) && pin.spec.expire_at.is_none_or(lasts))
    {
        return Ok(Fate::Settled);
    }
    let rows = Scan::of_all_owners(&spec.cid).page(state, ROWS_PER_COMMAND)?;
    let is_later_removal = |row: &TrashRow| {
        !matches!(row.reason, Removal::Expiry | Removal::Interrupted) && row.remover.at > written_at
    };
    Ok(if rows.iter().any(is_later_removal) {
        Fate::Settled
    } else if rows.iter().any(|row| row.reason == Removal::Interrupted) {
        Fate::InTrash
    } else {
        Fate::Absent
    })
}

impl Cluster {
    /// Never returns.
    pub(in crate::cluster) async fn salvage_dropped_pins(&self) {
        loop {
            match Box::pin(self.salvage_all()).await {
                Ok(left) => self
                    .monitor()
                    .report_problem(ProblemCode::WritesInterrupted, problem(&left)),
                Err(error) => tracing::debug!(%error, "failed to salvage dropped pins"),
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns the interrupted pins. Nobody has removed them, so no collection may.
    pub(in crate::cluster) async fn interrupted_pins(&self) -> Result<Vec<PinSpec>, ClusterError> {
        let dropped = self.0.consensus.dropped_pins().list().await.into_iter();
        let mut specs = Vec::from_iter(dropped.filter(|pin| !pin.is_salvaged).map(|pin| pin.spec));
        self.wait_for_latest_writes().await?;
        let mut rows = Rows::new(None, TrashSelection::default());
        while let Some(page) = rows.next(self).await? {
            let open = self
                .read_state(move |state| open_rows(state, &page))
                .await?;
            specs.extend(open.into_iter().map(|row| row.claim.spec));
        }
        Ok(specs)
    }

    /// Returns the pins that need a decision of the operator.
    async fn salvage_all(&self) -> Result<Vec<DroppedPin>, ClusterError> {
        let dropped = self.0.consensus.dropped_pins();
        let listed = dropped.list().await;
        if listed.is_empty() {
            return Ok(listed);
        }
        self.wait_for_latest_writes().await?;
        let examined = stream::iter(listed.clone()).map(|pin| self.salvage(pin));
        let left: Vec<_> = examined.buffered(CONCURRENT_PINS).try_collect().await?;
        let left = Vec::from_iter(left.into_iter().flatten());
        dropped.replace(&listed, left.clone()).await;
        Ok(left)
    }

    async fn salvage(&self, pin: DroppedPin) -> Result<Option<DroppedPin>, ClusterError> {
        let (fate, pin) = self
            .read_state(move |state| Ok((fate(state, &pin.spec, pin.written_at)?, pin)))
            .await?;
        let is_denied = self.0.ipfs.denylist().check_cid(&pin.spec.cid).is_err();
        match fate {
            Fate::InTrash => {}
            Fate::Absent
                if !pin.is_salvaged && !is_denied && pin.spec.check_restored_limits().is_ok() =>
            {
                let command = ClaimRequest::Command(ClaimCommand::Salvage(pin.spec.clone().into()));
                let deadline = Instant::now() + self.0.settings.write_timeout;
                // With older members, the pin stays in the file. Collections on this peer spare it.
                if !self.0.leader.has_level(LEVEL_SALVAGE).await? {
                    return Ok(Some(pin));
                }
                self.write_until(WriteRequest::Claim(command.into()), deadline)
                    .await?;
            }
            Fate::Absent | Fate::Settled => return Ok(None),
        }
        Ok(Some(DroppedPin {
            is_salvaged: true,
            ..pin
        }))
    }
}

fn problem(pins: &[DroppedPin]) -> Option<OwnProblem> {
    let first = pins.first()?.spec.cid;
    let more = match pins.len() - 1 {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    let step = match pins.iter().all(|pin| pin.is_salvaged) {
        true => {
            "give these pins up with `trash empty --reason interrupted`, or keep them: ipfs-cluster-ctl trash restore --reason interrupted"
        }
        false => "upgrade all peers, and then restore these pins from the trash",
    };
    let message = format!(
        "a change of the leader has interrupted the pin of {first}{more}; if a machine has returned to a snapshot, clients may have seen a success"
    );
    Some(OwnProblem {
        needs_quorum: true,
        ..OwnProblem::new(Severity::Warning, message, step)
    })
}
