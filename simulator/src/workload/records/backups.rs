//! Creates backups, and restores their records while other clients write.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::TryStreamExt as _;
use ipfs_cluster_ctl::client::Error;
use ipfs_cluster_protocol::{
    api::backup::{RecordBackup, RestoreOptions, RestoreStart},
    deny::DenyRule,
    export::ExportedPin,
    id::{Cid, LogIndex},
    name::Name,
};
use tokio::time::timeout;

use super::{RecordClient, TIMEOUT};
use crate::{
    history::{History, ReadConsistency, Request, RequestKind, Response},
    records::{self, Change, Kind, Outcome, Read, Records, Write},
    simulation::Simulation,
    workload::{Workload, request::writes_of, tcp},
    world::{HostId, Micros, virtual_now},
};

/// Interval between two backups. The observer reads the states at whole seconds too, so that most
/// backups have the log index of such a state.
const BACKUP_EVERY_US: Micros = 3_000_000;
/// Time limit for a backup. A peer without a quorum responds only after the timeout of a write.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(20);
/// Probability that a client restores an earlier backup when another one starts.
const RESTORE_PPM: u64 = 200_000;

/// Complete backup.
#[derive(Debug)]
pub(crate) struct Backup {
    pub(crate) peer: HostId,
    pub(crate) index: LogIndex,
    pub(crate) records: Arc<Records>,
    pub(crate) pins: Vec<ExportedPin>,
    /// Records as the peer sent them.
    pub(super) saved: RecordBackup,
}

impl Workload {
    /// Starts the backup and the restore that are due.
    pub(super) fn step_backups(&mut self, sim: &Simulation) {
        if !sim.now().is_multiple_of(BACKUP_EVERY_US) {
            return;
        }
        if let Some(client) = self.random_record_client(sim) {
            let number = self.history.add_request(Request {
                peer: client.peer,
                cid: 1,
                kind: RequestKind::List(ReadConsistency::Linearizable),
                from: sim.now(),
                may_expire: None,
                response: None,
            });
            let (history, numbers) = (self.history.clone(), self.numbers_by_cid.clone());
            self.spawn(sim, client.back_up(number, history, numbers));
        }
        let revoked_tokens = self.records.rng.chance_ppm(500_000);
        if self.records.rng.chance_ppm(RESTORE_PPM)
            && let (Some(backup), Some(client)) =
                (self.random_backup(), self.random_record_client(sim))
        {
            self.spawn(sim, client.restore_under_load(backup, revoked_tokens));
        }
    }

    /// Returns one of the complete backups.
    pub(crate) fn random_backup(&mut self) -> Option<Arc<Backup>> {
        let journal = self.records.journal.lock();
        self.records.rng.pick(&journal.backups).cloned()
    }
}

impl RecordClient {
    pub(super) async fn download(&self) -> Result<Backup, Error> {
        let api = self.clients.of(tcp(self.peer), BACKUP_TIMEOUT)?;
        let (saved, chunks) = api.full_backup().await?;
        let lines = chunks.try_collect::<Vec<_>>().await?.concat();
        let pins = serde_json::Deserializer::from_slice(&lines).into_iter();
        let pins = pins.collect::<Result<_, _>>();
        Ok(Backup {
            peer: self.peer,
            index: LogIndex(saved.summary.index),
            records: Arc::new(Records::of_backup(&saved)),
            pins: pins.map_err(|e| Error::Decode(e.to_string()))?,
            saved,
        })
    }

    /// Records a backup as a linearizable read of all pins and records. `number` is its request in
    /// the history of the pins.
    async fn back_up(self, number: usize, history: History, numbers: Arc<BTreeMap<Cid, u64>>) {
        let (peer, from) = (self.peer, virtual_now());
        let result = timeout(BACKUP_TIMEOUT, self.download()).await;
        let (result, to) = (
            result.unwrap_or(Err(Error::Timeout(BACKUP_TIMEOUT))),
            virtual_now(),
        );
        let shown = result.as_ref().map(|backup| backup.index);
        self.world
            .note(format_args!("client backup of peer {peer}: {shown:?}"));
        let Ok(backup) = result else {
            return history.add_response(number, to, Response::Rejected);
        };
        let backup = Arc::new(backup);
        let mut journal = self.journal.lock();
        journal.backups.push(backup.clone());
        // A peer without a quorum sends its local state, and says so.
        if !backup.saved.summary.is_latest {
            return history.add_response(number, to, Response::Unchecked);
        }
        let pins = writes_of(&history, &numbers, backup.pins.iter().map(|line| &line.pin));
        let index = Some(backup.index);
        history.add_response(number, to, Response::Pins { index, pins });
        journal.reads.push(Read {
            place: format!("the backup of peer {peer}"),
            from,
            to,
            records: backup.records.clone(),
        });
    }

    /// Restores the tokens, sites and rules of a backup, and records this as writes.
    ///
    /// Names are left to the last restore of a run, because a restored name adopts newer records
    /// from the network at any time.
    async fn restore_under_load(self, backup: Arc<Backup>, revoked_tokens: bool) {
        let mut saved = backup.saved.clone();
        saved.records.retain(|record| {
            let rule = record.decode::<DenyRule>();
            record.decode::<Name>().is_none() && rule.is_none_or(|rule| records::is_written(&rule))
        });
        let writes = backup.records.0.iter().filter_map(|(key, value)| {
            let change = match key.kind {
                Kind::Token if revoked_tokens => Change::SetIfAbsent(value.clone()),
                Kind::Site | Kind::Rule => Change::Set(value.clone()),
                Kind::Token | Kind::Name => return None,
            };
            Some(Write {
                key: key.clone(),
                change,
                from: virtual_now(),
                end: None,
            })
        });
        let numbers = {
            let all = &mut self.journal.lock().writes;
            let first = all.len();
            all.extend(writes);
            first..all.len()
        };
        let restore = async {
            let id = self.begin_restore(&backup).await?;
            let errors = self.restore_records(&saved, revoked_tokens).await?;
            Ok::<_, Error>((id.filter(|_| errors.is_empty()), errors))
        };
        let result = timeout(TIMEOUT, restore).await;
        let (peer, index) = (self.peer, backup.index);
        self.world.note(format_args!(
            "client restores index {index} at peer {peer}: {result:?}"
        ));
        let outcome = match &result {
            Ok(Ok((_, errors))) if errors.is_empty() => Outcome::Acknowledged,
            Ok(Err(Error::Connect { .. })) => Outcome::Rejected,
            // Some of the records may have been restored.
            _ => Outcome::Unknown,
        };
        {
            let mut journal = self.journal.lock();
            journal.restores += usize::from(outcome == Outcome::Acknowledged);
            for write in journal.writes.get_mut(numbers).into_iter().flatten() {
                write.end = Some((virtual_now(), outcome));
            }
        }
        // The last restore of the run ends those that stay unfinished.
        if let (Ok(Ok((Some(id), _))), Ok(api)) = (result, self.api()) {
            let _ = timeout(TIMEOUT, api.end_restores(&id)).await;
        }
    }

    /// Returns the ID of the restore, or `None` if a member is too old to remember it.
    pub(super) async fn begin_restore(&self, backup: &Backup) -> Result<Option<String>, Error> {
        let start = RestoreStart::new(
            format!("{}.", backup.index),
            format!("index {}", backup.index),
        );
        match self.api()?.begin_restore(&start).await {
            Err(error) if error.status() == 409 => Ok(None),
            begun => begun.map(|()| Some(start.id)),
        }
    }

    /// Returns the errors of the records that the cluster has rejected.
    pub(super) async fn restore_records(
        &self,
        saved: &RecordBackup,
        revoked_tokens: bool,
    ) -> Result<Vec<String>, Error> {
        let mut options = RestoreOptions::default();
        (options.overwrite, options.revoked_tokens) = (true, revoked_tokens);
        Ok(self.api()?.restore_records(saved, options).await?.errors)
    }
}
