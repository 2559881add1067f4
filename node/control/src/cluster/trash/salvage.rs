//! Puts [dropped pins](ipfs_cluster_consensus::dropped) into the trash, and reports them while they are there.

use std::{collections::BTreeSet, time::Duration};

use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_consensus::dropped::DroppedPin;
use ipfs_cluster_protocol::{
    api::overview::{ProblemCode, Severity},
    claim::ClaimCommand,
    command::LEVEL_SALVAGE,
    id::Cid,
    pin::PinSpec,
    rpc::{ClaimRequest, WriteRequest},
    state::{StateRead, StoreError, query, trash::Scan},
    time::Timestamp,
    trash::{ROWS_PER_COMMAND, Removal, TrashRow},
};
use tokio::time::{Instant, sleep};

use super::Rows;
use crate::{
    causes::{Finding, Step},
    cluster::{Cluster, ClusterError},
    monitor::OwnProblem,
};

/// Pause between two passes over the pins.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const CONCURRENT_PINS: usize = 64;

/// CIDs in the rows of interrupted writes. The peer reads each other row of the trash only once.
#[derive(Debug, Default)]
pub(in crate::cluster) struct InterruptedCids {
    unread: Option<Scan>,
    cids: BTreeSet<Cid>,
}

enum Fate {
    /// A client has pinned the content since the write, or the operator has removed it.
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
        row.reason == Removal::Unpin && row.tenant.is_none() && row.remover.at > written_at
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
            if let Err(error) = Box::pin(self.salvage_and_report()).await {
                tracing::debug!(%error, "failed to salvage dropped pins");
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn salvage_and_report(&self) -> Result<(), ClusterError> {
        let (code, left) = (ProblemCode::WritesInterrupted, self.salvage_all().await);
        let step = "give these pins up with `trash empty --reason interrupted`, or keep them: ipfs-cluster-ctl trash restore --reason interrupted";
        let in_trash = describe(&self.open_pins().await?);
        self.problems().set(
            code,
            in_trash.map(|text| Finding::new(text, Step::write(step))),
        );
        let step = "upgrade all peers, and then restore these pins from the trash";
        let in_file = describe(&Vec::from_iter(left?.into_iter().map(|pin| pin.spec)));
        self.monitor().report_problem(
            code,
            in_file.map(|text| OwnProblem::new(Severity::Warning, text, step)),
        );
        Ok(())
    }

    /// Returns the interrupted pins. No client has removed them, so no collection may.
    pub(in crate::cluster) async fn interrupted_pins(&self) -> Result<Vec<PinSpec>, ClusterError> {
        let dropped = self.0.consensus.dropped_pins().list().await.into_iter();
        let mut specs = Vec::from_iter(dropped.map(|pin| pin.spec));
        self.wait_for_latest_writes().await?;
        specs.extend(self.open_pins().await?);
        Ok(specs)
    }

    /// Returns the pins of the [open rows](open_rows).
    async fn open_pins(&self) -> Result<Vec<PinSpec>, ClusterError> {
        let mut known = self.0.interrupted.lock().await;
        loop {
            let mut scan = known
                .unread
                .clone()
                .unwrap_or_else(|| Scan::oldest_first(None));
            let rows;
            (rows, known.unread) = self
                .read_state(move |state| Ok((scan.page(state, ROWS_PER_COMMAND)?, Some(scan))))
                .await?;
            known.cids.extend(interrupted_cids(&rows));
            if rows.len() < ROWS_PER_COMMAND {
                break;
            }
        }
        let mut rows = Rows {
            scans: known
                .cids
                .iter()
                .map(|cid| Scan::of_cid(None, cid))
                .collect(),
            ..Rows::default()
        };
        let (mut cids, mut specs) = (BTreeSet::new(), Vec::new());
        while let Some(page) = rows.next(self).await? {
            cids.extend(interrupted_cids(&page));
            let open = self
                .read_state(move |state| open_rows(state, &page))
                .await?;
            specs.extend(open.into_iter().map(|row| row.claim.spec));
        }
        known.cids = cids;
        Ok(specs)
    }

    /// Returns the pins that cannot get a row yet.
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
        if matches!(fate, Fate::Absent) && !is_denied && pin.spec.check_restored_limits().is_ok() {
            let command = ClaimRequest::Command(ClaimCommand::Salvage(pin.spec.clone().into()));
            let deadline = Instant::now() + self.0.settings.write_timeout;
            // With older members, the pin stays in the file. Collections on this peer spare it.
            if !self.has_level(LEVEL_SALVAGE).await? {
                return Ok(Some(pin));
            }
            self.write_until(WriteRequest::Claim(command.into()), deadline)
                .await?;
        }

        Ok(None)
    }
}

fn interrupted_cids(rows: &[TrashRow]) -> impl Iterator<Item = Cid> {
    rows.iter()
        .filter(|row| row.reason == Removal::Interrupted)
        .map(|row| row.claim.spec.cid)
}

fn describe(pins: &[PinSpec]) -> Option<String> {
    let first = pins.first()?.cid;
    let more = match pins.len() - 1 {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    Some(format!(
        "a change of the leader has interrupted the pin of {first}{more}; if a machine has returned to a snapshot, clients may have seen a success"
    ))
}
