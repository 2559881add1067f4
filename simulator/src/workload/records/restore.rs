//! Deletes the records and some pins in a cluster without faults, and restores a backup.

use std::{collections::BTreeMap, sync::Arc};

use ipfs_cluster_ctl::client::{BulkMode, Error};
use ipfs_cluster_protocol::{
    api::{bulk::BulkResult, overview::ProblemCode, pin::PinOptions},
    command::LEVEL_ORIGINS,
    export::ExportedPin,
    id::Cid,
    placement::NOT_ENOUGH_PEERS,
};
use serde_json::json;
use tokio::sync::oneshot;

use super::{Backup, RecordClient};
use crate::{
    records::{Change, Key, Kind, Records},
    simulation::Simulation,
    workload::{Form, Workload, with_closed_port},
    world::HostId,
};

/// Maximum number of restored pins. Their peers fetch the content again, which takes processor time.
const PINS_MAX: usize = 10;

impl Workload {
    /// Starts the last restore of a run. The receiver gets the first error.
    ///
    /// `has_secrets` states that the members can decrypt the keys that were removed since the backup.
    pub(crate) fn restore(
        &self,
        sim: &Simulation,
        peer: HostId,
        backup: Arc<Backup>,
        has_secrets: bool,
        feature_level: u32,
    ) -> oneshot::Receiver<Result<(), String>> {
        let (sender, result) = oneshot::channel();
        // Uploaded content may be lost, and a pin may expire.
        let is_stable = |line: &&ExportedPin| {
            let number = self.numbers().get(&line.pin.cid);
            number.is_some_and(|n| Form::of(*n).is_none())
                && line.pin.expire_at.timestamp().is_none()
        };
        let pins = backup.pins.iter().filter(is_stable).take(PINS_MAX);
        let pins = pins.cloned().collect();
        // No pin has this address of the origin yet.
        let origin = self
            .origin
            .as_ref()
            .filter(|_| feature_level >= LEVEL_ORIGINS);
        let origins = Vec::from_iter(origin.and_then(|address| with_closed_port(address, 0)));
        if let Some(client) = self.record_client(sim, peer) {
            self.spawn(sim, async move {
                let restored = client
                    .restore_all(&backup, pins, origins, has_secrets)
                    .await;
                let _ = sender.send(restored.map_err(|error| format!("{error:#}")));
            });
        }
        result
    }
}

impl RecordClient {
    async fn restore_all(
        &self,
        backup: &Backup,
        pins: Vec<ExportedPin>,
        origins: Vec<String>,
        has_secrets: bool,
    ) -> anyhow::Result<()> {
        let current = self.download().await?.records;
        self.export_keys(&current).await?;
        self.delete(&current, &pins).await?;
        let is_known = self.begin_restore(backup).await?.is_some();
        let lines: Result<Vec<_>, _> = pins.iter().map(serde_json::to_value).collect();
        let failed = self
            .change_pins(lines?, Some(origins.clone()))
            .await?
            .failed;
        // The remaining peers may be too few for the factors of a pin.
        if let Some(line) = failed
            .iter()
            .find(|l| !l.message.contains(NOT_ENOUGH_PEERS))
        {
            anyhow::bail!("failed to restore pin {}: {}", line.cid, line.message);
        }
        let errors = self.restore_records(&backup.saved, true).await?;
        anyhow::ensure!(errors.is_empty(), "failed to restore records: {errors:?}");
        if is_known {
            anyhow::ensure!(
                self.warns_of_restore().await?,
                "the overview lacks the unfinished restore"
            );
            self.api()?.end_restores("").await?;
            anyhow::ensure!(
                !self.warns_of_restore().await?,
                "the overview has a restore after its end"
            );
        }
        let restored = self.download().await?.pins;
        let restored: BTreeMap<Cid, _> = restored.iter().map(|l| (l.pin.cid, &l.pin)).collect();
        for ExportedPin { pin, .. } in &pins {
            let name = restored.get(&pin.cid).map(|pin| &pin.name);
            let is_failed = failed.iter().any(|line| line.cid == pin.cid.to_string());
            let (cid, expected) = (pin.cid, &pin.name);
            anyhow::ensure!(
                is_failed || name == Some(expected),
                "pin {cid} has the name {name:?}, not {expected}"
            );
            let known = restored.get(&cid).and_then(|pin| pin.origins.as_deref());
            anyhow::ensure!(
                is_failed
                    || origins
                        .iter()
                        .all(|new| known.unwrap_or_default().contains(new)),
                "pin {cid} has the origins {known:?}, without {origins:?}"
            );
        }
        self.use_tokens(&backup.records).await?;
        if has_secrets {
            self.export_keys(&backup.records).await?;
        }
        Ok(())
    }

    async fn warns_of_restore(&self) -> Result<bool, Error> {
        let problems = self.api()?.overview().await?.problems;
        Ok(problems
            .iter()
            .any(|problem| problem.code == ProblemCode::RestoreUnfinished))
    }

    /// Removes records and pins, and checks that they are gone.
    async fn delete(&self, records: &Records, pins: &[ExportedPin]) -> anyhow::Result<()> {
        for key in records.0.keys() {
            self.send(key, &Change::Remove).await?;
        }
        let unpin = |line: &ExportedPin| json!({"cid": line.pin.cid.to_string(), "unpin": true});
        self.change_pins(pins.iter().map(unpin).collect(), None)
            .await?;
        let rest = self.download().await?;
        if let Some(difference) = rest.records.difference(&Records::default()) {
            anyhow::bail!("after the removals, {difference}");
        }
        let is_removed = |cid| pins.iter().any(|line| line.pin.cid == cid);
        match rest.pins.iter().find(|line| is_removed(line.pin.cid)) {
            Some(line) => anyhow::bail!("pin {} exists after its removal", line.pin.cid),
            None => Ok(()),
        }
    }

    /// With `origins`, the request is a restore.
    async fn change_pins(
        &self,
        lines: Vec<serde_json::Value>,
        origins: Option<Vec<String>>,
    ) -> Result<BulkResult, Error> {
        if lines.is_empty() {
            return Ok(BulkResult::default());
        }
        let lines: String = lines.iter().map(|line| format!("{line}\n")).collect();
        let mode = BulkMode {
            restore: origins.is_some(),
            ..BulkMode::default()
        };
        let options = PinOptions {
            origins: origins.unwrap_or_default(),
            ..PinOptions::default()
        };
        self.api()?.change_pins(lines.into(), &options, mode).await
    }

    /// Checks that the peer can decrypt the keys.
    async fn export_keys(&self, records: &Records) -> Result<(), Error> {
        for Key { name, .. } in records.of_kind(Kind::Name).0.into_keys() {
            self.api()?.export_key(&name).await?;
        }
        Ok(())
    }

    /// Checks that the peer accepts the secrets of the tokens, as far as clients know them.
    async fn use_tokens(&self, records: &Records) -> anyhow::Result<()> {
        for (key, value) in records.of_kind(Kind::Token).0 {
            let mut known = self.secrets(&key).into_iter();
            if let Some((_, secret)) = known.find(|(used, _)| *used == value) {
                let status = self.status_with_token(secret).await?;
                anyhow::ensure!(status != 401, "the peer refuses the secret of {key}");
            }
        }
        Ok(())
    }
}
