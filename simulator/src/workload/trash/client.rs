//! Uploads, removes, restores, reads and changes one file, with each request to a random peer.
//!
//! A failed write may take effect later. So the client gives the file up if a write before the restore fails.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use futures::{
    TryStreamExt as _,
    future::{join, join_all, join3},
};
use ipfs_cluster_ctl::client::{BulkMode, Client, Consistency, Error, UploadEntry};
use ipfs_cluster_protocol::{
    api::{
        edit::PinChanges,
        error::NOT_PINNED,
        pin::{Pin, PinOptions},
        query::Query,
    },
    id::Cid,
    other_names::RemovedName,
    tenant::TenantSettings,
    time::Timestamp,
    trash::RemovalId,
};
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::{Stage, TrashFile, TrashFiles};
use crate::{
    interpose,
    invariants::Violation,
    workload::{clients::Clients, content, tcp},
    world::{Rng, World},
};

/// Time limit for each attempt. A restore waits 10 seconds for missing content.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(300);
/// Maximum time of a file in the trash.
const TRASHED_MS_MAX: u64 = 10_000;
/// Maximum delay of each of the racing requests.
const RACE_MS_MAX: u64 = 30;
/// Lifetime of the pins. No wrong clock reaches its end.
const LIFETIME_MS: u64 = 10_000 * 24 * 3600 * 1000;
/// Maximum factor that an import asks for.
const RAISED_FACTOR: i32 = 3;

pub(super) struct TrashClient {
    pub(super) file: u64,
    pub(super) cid: Cid,
    pub(super) tenant: Option<&'static str>,
    pub(super) rng: Mutex<Rng>,
    pub(super) peers: usize,
    pub(super) clients: Clients,
    pub(super) files: TrashFiles,
    pub(super) world: World,
}

/// Returns options without a name. The label is a key of the metadata.
fn unnamed(label: &str, factor_max: i32) -> PinOptions {
    PinOptions {
        replication_factor_min: 1,
        replication_factor_max: factor_max,
        metadata: [(label.to_owned(), "set".to_owned())].into(),
        expire_at: Some(Timestamp(interpose::wall_clock_ms(0) + LIFETIME_MS)),
        ..PinOptions::default()
    }
}

/// Returns whether a pin has the metadata and the expiry of some options, and at least their copies.
fn covers(pin: &Pin, options: &PinOptions) -> bool {
    let has =
        |(key, value)| pin.metadata.as_ref().and_then(|all| all.get::<String>(key)) == Some(value);
    options.metadata.iter().all(has)
        && pin.expire_at.timestamp() == options.expire_at
        && pin.replication_factor_min == options.replication_factor_min
        && pin.replication_factor_max >= options.replication_factor_max
}

fn if_pinned(result: Result<Pin, Error>) -> Result<Option<Pin>> {
    match result {
        Err(Error::Api { message, .. }) if message == NOT_PINNED => Ok(None),
        result => Ok(Some(result?)),
    }
}

impl TrashClient {
    pub(super) async fn run(self) {
        if let Some(tenant) = self.tenant {
            self.repeat("requests-completed", |api| async move {
                Ok(api
                    .acting_as(None)
                    .set_tenant(tenant, &TenantSettings::default())
                    .await?)
            })
            .await;
        }
        let result = Box::pin(self.remove_and_restore()).await;
        self.note(&format!("ends: {:?}", result.map_err(|e| e.to_string())));
        // A pin whose content is lost would block the removal of its peers.
        self.repeat("requests-completed", |api| self.unpin(api))
            .await;
        self.with_file(|file| file.is_finished = true);
    }

    async fn remove_and_restore(&self) -> Result<()> {
        let info = self.api()?.acting_as(None).trash_info().await?;
        ensure!(info.is_some_and(|info| info.enabled), "no trash yet");
        if self.file % 4 == 2 {
            return self.unpin_names().await;
        }
        if self.tenant.is_some() {
            return self.restore_as_tenant().await;
        }
        let options = self.named("own");
        self.once(|api| self.upload(api, &options)).await?;
        self.once(|api| self.unpin(api)).await?.context("no pin")?;
        if self.draw(1) == 0 {
            return self.prune_and_restore().await;
        }
        self.enter(Stage::Trashed);
        self.restore_later().await;
        self.expect_options("restored-options-kept", self.pin().await, &options)?;
        self.read().await;
        self.race(&options).await
    }

    /// A tenant chooses neither factors nor an expiry.
    async fn restore_as_tenant(&self) -> Result<()> {
        let PinOptions { name, metadata, .. } = self.named("tenant");
        let options = PinOptions {
            name,
            metadata,
            ..PinOptions::default()
        };
        self.once(|api| self.upload(api, &options)).await?;
        self.once(|api| self.unpin(api)).await?.context("no pin")?;
        self.enter(Stage::Trashed);
        self.restore_later().await;
        let labels = self.pin().await.map(|pin| (pin.name, pin.metadata));
        let is_kept = labels == Some((options.name, Some(options.metadata)));
        self.require("restored-options-kept", is_kept, &format!("{labels:?}"))?;
        self.read().await;
        Ok(())
    }

    /// Uploads the file under three names, the last one during the unpin of the first. Only the last name ends the pin.
    async fn unpin_names(&self) -> Result<()> {
        let named = |name: &str| PinOptions {
            name: name.to_owned(),
            ..PinOptions::default()
        };
        let [a, b, c] = ["a", "b", "c"].map(named);
        let unpin = |api: Client, name| {
            self.unpin(api.pinning_with(&Query::parse(&format!("only-name=true&name={name}"))))
        };
        self.once(|api| self.upload(api, &a)).await?;
        self.race_with_expiry(&a, &b).await?;
        let raced = join(
            self.soon(|api| unpin(api, "a")),
            self.soon(|api| self.upload(api, &c)),
        )
        .await;
        ensure!(raced == (true, true), "a write has failed");
        self.undo_unpin(&a.name).await?;
        let is_bulk = self.draw(1) == 0;
        for (name, left) in [("c", Some("b")), ("b", None)] {
            if is_bulk {
                self.once(|api| self.upload(api, &a)).await?;
                self.once(|api| self.unpin_together(api, ["a", name]))
                    .await?;
            } else {
                self.once(|api| unpin(api, name)).await?;
            }
            let found = self.pin().await.map(|pin| pin.name);
            self.require(
                "other-names-kept",
                found.as_deref() == left,
                &format!("{found:?} after the unpin of {name}"),
            )?;
        }
        Ok(())
    }

    /// Adds a name, unpins it together with `c`, and restores both at once. That must leave the pin as it was.
    async fn undo_unpin(&self, further: &str) -> Result<()> {
        let labels = |pin: Pin| {
            (
                pin.name,
                pin.metadata,
                pin.expire_at,
                pin.replication_factor_max,
            )
        };
        let options = PinOptions {
            name: further.to_owned(),
            ..PinOptions::default()
        };
        self.once(|api| self.upload(api, &options)).await?;
        let before = self.pin().await.map(labels);
        let removed = self
            .once(|api| self.unpin_together(api, [further, "c"]))
            .await?;
        let removed = <[_; 2]>::try_from(removed);
        self.require("other-names-kept", removed.is_ok(), &format!("{removed:?}"))?;
        let restores = removed.into_iter().flatten().map(async |removed| {
            let changes = &PinChanges {
                restored_name: Some(removed),
                ..PinChanges::default()
            };
            self.soon(|api| async move { Ok(api.edit_pin(self.cid, None, changes).await?) })
                .await
        });
        ensure!(
            !join_all(restores).await.contains(&false),
            "a restore has failed"
        );
        let after = self.pin().await.map(labels);
        let found = format!("{after:?} instead of {before:?}");
        self.require("other-names-kept", after == before, &found)?;
        let removed = self
            .once(|api| self.unpin_together(api, [further, "unknown"]))
            .await?;
        self.require(
            "other-names-kept",
            removed.len() == 1,
            &format!("{removed:?}"),
        )
    }

    /// Gives the only name an expiry during the upload under another one. In each order, the pin must last.
    async fn race_with_expiry(&self, only: &PinOptions, other: &PinOptions) -> Result<()> {
        let changes = &PinChanges {
            expire_in: Some("1000h".to_owned()),
            ..PinChanges::default()
        };
        let edit = |api: Client| async move {
            Ok(api.edit_pin(self.cid, Some(&only.name), changes).await?)
        };
        let (_, is_uploaded) =
            join(self.soon(edit), self.soon(|api| self.upload(api, other))).await;
        ensure!(is_uploaded, "the upload has failed");
        let expiry = self.pin().await.map(|pin| pin.expire_at.timestamp());
        self.require(
            "other-names-kept",
            expiry == Some(None),
            &format!("expiry {expiry:?}"),
        )
    }

    async fn unpin_together(&self, api: Client, names: [&str; 2]) -> Result<Vec<RemovedName>> {
        let line =
            |name| json!({"cid": self.cid.to_string(), "unpin": true, "name": name}).to_string();
        let api = api.pinning_with(&Query::parse("only-name=true"));
        let (lines, options) = (names.map(line).join("\n"), PinOptions::default());
        let result = api
            .change_pins(lines.into(), &options, BulkMode::default())
            .await?;
        ensure!(result.failed.is_empty(), "{result:?}");
        Ok(result
            .kept
            .into_iter()
            .flat_map(|line| line.removed_names)
            .collect())
    }

    /// Puts the file into two lists, and prunes it from one or both.
    async fn prune_and_restore(&self) -> Result<()> {
        let (first, second) = (self.named("first"), self.named("second"));
        self.once(|api| self.sync(api, &first, false)).await?;
        self.once(|api| self.sync(api, &second, false)).await?;
        // This also starts a collection in full stores, which must spare the files of the other clients.
        self.once(|api| self.empty_trash(api)).await?;
        self.once(|api| self.sync(api, &first, true)).await?;
        self.expect_options("other-list-kept", self.pin().await, &second)?;
        if self.draw(1) == 0 {
            self.once(|api| self.sync(api, &second, true)).await?;
            self.enter(Stage::Trashed);
        }
        self.restore_later().await;
        for list in [&first, &second] {
            let claim = self.repeat("requests-completed", |api| async move {
                // The list comes from the local state.
                self.latest_pin(api.clone()).await?;
                Ok(api.synced_pins(&list.name).await?.try_next().await?)
            });
            self.expect_options("restored-options-kept", claim.await, list)?;
        }
        self.read().await;
        Ok(())
    }

    async fn restore_later(&self) {
        sleep(Duration::from_millis(self.draw(TRASHED_MS_MAX))).await;
        self.enter(Stage::Restoring);
        let report = self.repeat("trash-restored", |api| async move {
            let mut reports: Vec<_> = api
                .restore_trash(&self.selection())
                .await?
                .try_collect()
                .await?;
            let last = reports.pop().unwrap_or_default();
            ensure!(last.done && last.failed == 0, "{last:?}");
            Ok(last)
        });
        if report.await.stored > 0 {
            // Earlier collections no longer explain a loss.
            self.with_file(|file| file.may_be_lost = false);
            self.enter(Stage::Stored);
        }
    }

    async fn read(&self) {
        let read = self.repeat("restored-content-readable", |api| async move {
            if !self.with_file(|file| file.may_be_lost) {
                let chunks: Vec<_> = api
                    .content_cat(&self.cid.to_string())
                    .await?
                    .try_collect()
                    .await?;
                let is_equal = chunks.concat() == content::bytes(self.file);
                self.require("restored-content-readable", is_equal, "wrong content")?;
                self.enter(Stage::Read);
            }
            Ok(())
        });
        read.await;
    }

    /// Sends an import, an upload and an edit at once. Each leaves its own mark, in any order.
    async fn race(&self, before: &PinOptions) -> Result<()> {
        let (import, upload, edit) = (
            unnamed("import", RAISED_FACTOR),
            unnamed("upload", 1),
            unnamed("edit", 1),
        );
        let changes = &PinChanges {
            name: Some("edited".to_owned()),
            metadata: edit
                .metadata
                .iter()
                .map(|(key, value)| (key.clone(), Some(value.clone())))
                .collect(),
            ..PinChanges::default()
        };
        let (is_imported, is_uploaded, is_edited) = join3(
            self.soon(|api| self.change(api, "raise=true", &import, false)),
            self.soon(|api| self.upload(api, &upload)),
            self.soon(|api| async move { Ok(api.edit_pin(self.cid, None, changes).await?) }),
        )
        .await;
        let writes = [
            (true, before),
            (is_imported, &import),
            (is_uploaded, &upload),
            (is_edited, &edit),
        ];
        let pin = self.pin().await;
        let is_kept = pin.as_ref().is_some_and(|pin| {
            writes
                .iter()
                .all(|(is_done, options)| !is_done || covers(pin, options))
                && (Some(&pin.name) == changes.name.as_ref()
                    || !is_edited && pin.name == before.name)
        });
        let found = format!(
            "{pin:?} after import ({is_imported}), upload ({is_uploaded}) and edit ({is_edited})"
        );
        self.require("raises-and-edits-kept", is_kept, &found)
    }

    async fn upload(&self, api: Client, options: &PinOptions) -> Result<()> {
        let mut params = content::add_params(self.file);
        params.options = PinOptions {
            shard_size: params.options.shard_size,
            ..options.clone()
        };
        let file = UploadEntry::bytes("file", content::bytes(self.file));
        api.add(vec![file], &params).await?.root().await?;
        Ok(())
    }

    async fn unpin(&self, api: Client) -> Result<Option<Pin>> {
        if_pinned(api.unpin(self.cid).await)
    }

    /// Makes or ends the claim of the list that has the name of the options.
    async fn sync(&self, api: Client, list: &PinOptions, prune: bool) -> Result<()> {
        self.change(api, &format!("list={}", list.name), list, prune)
            .await
    }

    async fn change(
        &self,
        api: Client,
        query: &str,
        options: &PinOptions,
        unpin: bool,
    ) -> Result<()> {
        let line = json!({"cid": self.cid.to_string(), "unpin": unpin}).to_string();
        let api = api.pinning_with(&Query::parse(query));
        let result = api
            .change_pins(line.into(), options, BulkMode::default())
            .await?;
        ensure!(result.failed.is_empty(), "{result:?}");
        Ok(())
    }

    async fn empty_trash(&self, api: Client) -> Result<()> {
        let reports: Vec<_> = api
            .empty_trash(&self.selection())
            .await?
            .try_collect()
            .await?;
        ensure!(reports.last().is_some_and(|last| last.done), "{reports:?}");
        Ok(())
    }

    async fn latest_pin(&self, api: Client) -> Result<Option<Pin>> {
        if_pinned(
            api.allocation_with(self.cid, Consistency::Linearizable)
                .await,
        )
    }

    async fn pin(&self) -> Option<Pin> {
        self.repeat("requests-completed", |api| self.latest_pin(api))
            .await
    }

    /// Sends a request to one peer. Skips some peers that accept no connection.
    async fn once<T, F: Future<Output = Result<T>>>(
        &self,
        request: impl Fn(Client) -> F,
    ) -> Result<T> {
        for _ in 0..2 * self.peers {
            match timeout(TIMEOUT, Box::pin(request(self.api()?))).await? {
                Err(error) if matches!(error.downcast_ref(), Some(Error::Connect { .. })) => {}
                result => return result,
            }
        }
        bail!("no connection")
    }

    /// Sends a request after a random delay, and returns whether it is acknowledged.
    async fn soon<T, F: Future<Output = Result<T>>>(&self, request: impl Fn(Client) -> F) -> bool {
        sleep(Duration::from_millis(self.draw(RACE_MS_MAX))).await;
        let error = self.once(request).await.err().map(|e| e.to_string());
        self.note(&format!("races with error {error:?}"));
        error.is_none()
    }

    /// Repeats a request. Without a success within `converge_within`, the run violates the property.
    async fn repeat<T, F: Future<Output = Result<T>>>(
        &self,
        property: &'static str,
        request: impl Fn(Client) -> F,
    ) -> T {
        loop {
            let error = match self.once(&request).await {
                Ok(value) => {
                    self.with_file(|file| file.obstacle = None);
                    return value;
                }
                Err(error) => error.to_string(),
            };
            self.note(&format!("waits for {property}: {error}"));
            self.with_file(|file| file.obstacle = Some(self.violation(property, &error)));
            sleep(PAUSE).await;
        }
    }

    fn expect_options(
        &self,
        property: &'static str,
        pin: Option<Pin>,
        options: &PinOptions,
    ) -> Result<()> {
        let found = format!("{pin:?} instead of {options:?}");
        let is_equal = pin.is_some_and(|pin| {
            covers(&pin, options)
                && pin.name == options.name
                && pin.replication_factor_max == options.replication_factor_max
        });
        self.require(property, is_equal, &found)
    }

    fn require(&self, property: &'static str, holds: bool, found: &str) -> Result<()> {
        if !holds {
            self.with_file(|file| file.violation = Some(self.violation(property, found)));
        }
        holds.then_some(()).context(property)
    }

    fn violation(&self, property: &'static str, found: &str) -> Violation {
        let message = format!("file {} ({}): {found}", self.file, self.cid);
        Violation { property, message }
    }

    fn named(&self, label: &str) -> PinOptions {
        PinOptions {
            name: format!("{label}-{}", self.file),
            ..unnamed(label, 1 + i32::from(self.draw(1) == 0))
        }
    }

    /// Selects all removals of the file.
    fn selection(&self) -> Query {
        Query::parse(&match self.file % 3 {
            0 => format!("cids={}&since=2001-01-01T00:00:00Z", self.cid),
            _ => format!("removal={}", RemovalId::from(self.file)),
        })
    }

    fn api(&self) -> Result<Client> {
        let peer = 1 + usize::try_from(self.draw(self.peers as u64 - 1))?;
        let api = self.clients.of(tcp(peer), TIMEOUT)?;
        Ok(api.acting_as(self.tenant).removing_as(self.file.into()))
    }

    fn draw(&self, max: u64) -> u64 {
        self.rng
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .in_range(0, max)
    }

    fn enter(&self, stage: Stage) {
        self.note(&format!("enters {stage:?}"));
        self.with_file(|file| file.stage = stage);
    }

    fn with_file<T>(&self, access: impl FnOnce(&mut TrashFile) -> T) -> T {
        access(self.files.lock().entry(self.file).or_default())
    }

    fn note(&self, text: &str) {
        self.world
            .note(format_args!("client of trash file {} {text}", self.file));
    }
}
