//! Tells how to bring back the pins that a command has moved to the trash.
//!
//! Each command has its own [`RemovalId`]. So its undo restores no other removal, and appears before the first request:
//! neither a lost response nor `kill -9` can prevent it. A command that the latest state shows to remove nothing prints
//! none, unless a concurrent write proves that wrong.

use std::{
    hash::{BuildHasher, RandomState},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use futures::TryStreamExt;
use indicatif::ProgressBar;
use ipfs_cluster_ctl::client::Error;
use ipfs_cluster_protocol::{
    api::{query::Query, time::Time},
    id::Cid,
    time::{Timestamp, millis},
    trash::{Removal, RemovalId},
};
use ipfs_cluster_runtime::stderr;

use super::{CommandContext, trash::QUOTA_NOTE};
use crate::{
    args::Global,
    exit::CommandError,
    output::{
        advice::{Caller, shell_quoted},
        table::printable,
    },
};

/// Time before a command from which the trash is searched for its ID, in milliseconds.
const SEARCH_MARGIN_MS: u64 = 60_000;
/// Maximum time for which a command waits for a quorum before it plans with the state of the peer.
const CATCH_UP_MAX: Duration = Duration::from_secs(2);
const NO_TRASH_WARNING: &str = "warning: this removal has no undo, because a peer is older than version 0.5.0, or was until seconds ago";

pub(super) fn new_removal_id() -> RemovalId {
    RandomState::new().hash_one(0).into()
}

/// Returns the flag, the placeholder, the value and the variable of each secret.
fn secrets(global: &Global) -> [(&'static str, &'static str, &String, &'static str); 3] {
    [
        ("--token", "TOKEN", &global.token, "IPFS_CLUSTER_TOKEN"),
        (
            "--basic-auth",
            "USER:PASSWORD",
            &global.basic_auth,
            "CLUSTER_CREDENTIALS",
        ),
        (
            "--secret",
            "SECRET",
            &global.secret,
            super::connect::SECRET_VARIABLE,
        ),
    ]
}

/// Returns the placeholder that a user has copied from an undo.
pub(super) fn copied_placeholder(global: &Global) -> Option<&'static str> {
    let mut secrets = secrets(global).into_iter();
    secrets.find_map(|(_, placeholder, value, _)| (placeholder == value).then_some(placeholder))
}

/// Returns the flags for the same peer and owner, with placeholders for secrets.
pub(super) fn caller(global: &Global) -> Caller {
    let host = global
        .has_host
        .then(|| format!("--host {} ", shell_quoted(&global.host)));
    let mut connection = host.unwrap_or_default();
    for (flag, is_set) in [
        ("--https ", global.https),
        ("--no-check-certificate ", global.no_check_certificate),
        ("--force-http ", global.force_http),
    ] {
        connection.extend(is_set.then_some(flag));
    }
    for (flag, placeholder, value, variable) in secrets(global) {
        let is_flag = !value.is_empty() && std::env::var(variable).ok().as_ref() != Some(value);
        connection.extend(is_flag.then(|| format!("{flag} {placeholder} ")));
    }
    Caller {
        connection,
        tenant: global.tenant.clone(),
    }
}

/// Fails unless the user can have got the printed undo.
pub(super) fn require_printed() -> Result<(), CommandError> {
    match stderr::has_failed() {
        true => Err(CommandError::local(
            "printing the undo",
            "standard error has failed",
        )),
        false => Ok(()),
    }
}

/// Removal in progress.
pub(super) struct Undo<'a> {
    context: &'a CommandContext,
    /// Whether the removal is an unpin. The pins of others return without their site, folder, key or tenant.
    is_unpin: bool,
    is_announced: AtomicBool,
}

impl CommandContext {
    /// Returns whether all peers have a trash, and with it lists with claims and pins with several names.
    pub(super) async fn has_trash(&self) -> Result<bool, Error> {
        let info = match self.only_reads {
            true => self.client.local_trash_info().await?,
            false => self.client.trash_info().await?,
        };
        Ok(info.is_some_and(|info| info.enabled))
    }

    /// Lets the peer apply all acknowledged writes. Fails without a quorum, and for a login that cannot read the trash.
    pub(super) async fn catch_up(&self) -> Result<(), Error> {
        let latest = tokio::time::timeout(CATCH_UP_MAX, self.client.latest_trash_info()).await;
        latest.map_err(|_| Error::Timeout(CATCH_UP_MAX))?.map(drop)
    }

    pub(super) fn undo(&self, reason: Removal) -> Undo<'_> {
        Undo {
            context: self,
            is_unpin: matches!(reason, Removal::Unpin | Removal::Prune),
            is_announced: AtomicBool::new(false),
        }
    }

    /// Returns the context for the undo of something that a tenant owns, whose pins go to the trash of that tenant.
    pub(super) async fn of_owner(&self, tenant: Option<&str>) -> Self {
        let mut owner = self.clone();
        if let Some(tenant) = tenant
            && !self.is_tenant().await
        {
            owner.client = self.client.acting_as(Some(tenant));
            owner.caller.tenant = Some(tenant.to_owned());
        }
        owner
    }

    /// Returns whether the unpins in some lines would leave a row in the trash.
    pub(super) async fn fills_trash(&self, lines: &Bytes) -> Result<bool, Error> {
        let plan = self.plan_unpins(lines.clone()).await?;
        Ok(plan.applied > plan.without_trash)
    }

    /// Awaits a request that can move pins to the trash, after [`Undo::announce_if`].
    pub(super) fn removing<T>(
        &self,
        reason: Removal,
        removes: impl AsyncFn() -> Result<bool, Error>,
        request: impl Future<Output = Result<T, Error>>,
    ) -> impl Future<Output = Result<T, CommandError>> {
        // The future would otherwise have the size of several requests.
        let request = Box::pin(request);
        async move {
            let undo = self.undo(reason);
            Box::pin(undo.announce_if(&removes, &ProgressBar::hidden())).await?;
            let response = request.await?;
            Box::pin(undo.announce_pending(removes)).await;
            undo.finish(None).await;
            Ok(response)
        }
    }
}

impl Undo<'_> {
    /// Prints the undo above a bar, once. Precedes the request of the removal.
    pub(super) async fn announce(&self, bar: &ProgressBar) -> Result<(), CommandError> {
        match self.is_announced.load(Relaxed) {
            true => require_printed(),
            false => self.print(&self.line().await?, bar),
        }
    }

    /// Prints the undo, unless `removes` finds nothing for the trash in the latest state. Status 404 counts as nothing.
    /// A login that cannot read the trash always gets its ID, because it would not notice a wrong forecast.
    pub(super) async fn announce_if(
        &self,
        removes: impl AsyncFn() -> Result<bool, Error>,
        bar: &ProgressBar,
    ) -> Result<(), CommandError> {
        if self.is_announced.load(Relaxed) {
            return require_printed();
        }
        let may_remove = async || match removes().await {
            Ok(removes) => removes,
            Err(error) => error.status() != 404 || error.is_unsupported(),
        };
        let line = self.line().await?;
        // An older peer cannot catch up.
        if self.is_unpin && line == NO_TRASH_WARNING
            || may_remove().await
            || self.context.catch_up().await.is_err()
            || may_remove().await
        {
            self.print(&line, bar)?;
        }
        Ok(())
    }

    /// Prints a missing undo after the request if `removes` finds versions that still wait for their end.
    pub(super) async fn announce_pending(&self, removes: impl AsyncFn() -> Result<bool, Error>) {
        if !self.is_announced.load(Relaxed) && matches!(removes().await, Ok(true)) {
            // The request has succeeded.
            let _ = self.announce(&ProgressBar::hidden()).await;
        }
    }

    /// Returns the undo, or the reason why the command has none.
    pub(super) async fn line(&self) -> Result<String, Error> {
        let id = self.context.removal;
        let purpose = match self.is_unpin {
            true => "undo for the pins that go to the trash,",
            false => "to get removed content back as ordinary pins",
        };
        Ok(match self.context.has_trash().await {
            Ok(true) => {
                let restore = self.context.caller.command("trash restore");
                format!("{purpose} within 7 days: {restore} --removal {id}")
            }
            Ok(false) => NO_TRASH_WARNING.to_owned(),
            Err(Error::Api { code: 403, .. }) => format!(
                "note: this login cannot use the trash; if the command removes content, the owner finds it with `ipfs-cluster-ctl trash ls --removal {id}`"
            ),
            Err(error) => return Err(error),
        })
    }

    /// Like [`Self::announce`], with the result of [`Self::line`].
    pub(super) fn print(&self, line: &str, bar: &ProgressBar) -> Result<(), CommandError> {
        if !self.is_announced.swap(true, Relaxed) {
            bar.suspend(|| eprintln!("{line}"));
        }
        require_printed()
    }

    /// Tells what a removal that has succeeded has left in the trash. A CID speeds up the search.
    pub(super) async fn finish(&self, cid: Option<Cid>) {
        let note =
            "no pin of this command has gone to the trash so far; `trash ls` shows those of others";
        // The undo is valid without these notes.
        let _ = self.describe_rows(cid, note).await;
    }

    /// Like [`Self::finish`], if versions have left. An earlier command may have caused that, and its ID then marks them.
    pub(super) async fn finish_after_expiry(&self) {
        let note = "this undo does not cover these versions; `trash ls` lists them for `trash restore CID`";
        let _ = self.describe_rows(None, note).await;
    }

    async fn describe_rows(
        &self,
        cid: Option<Cid>,
        note_if_none: &str,
    ) -> Result<(), CommandError> {
        let (client, id) = (&self.context.client, self.context.removal);
        let Some(info) = client.trash_info().await?.filter(|info| info.enabled) else {
            return Ok(());
        };
        let before = millis(self.context.started_at.elapsed()) + SEARCH_MARGIN_MS;
        let now = info.now.timestamp().unwrap_or_default();
        let since = Time::from(Timestamp(now.0.saturating_sub(before)));
        let mut query = Query::parse(&format!("removal={id}&since={since}"));
        if let Some(cid) = cid {
            query.push("cids", cid);
        }
        if !self.is_unpin {
            query.push("limit", 1);
        }
        let (mut is_empty, mut has_versions) = (true, false);
        let mut found = client.trash(&query).await?;
        while let Some(row) = found.try_next().await? {
            is_empty = false;
            self.announce(&ProgressBar::hidden()).await?;
            let owner = &row.claim.owner;
            if let Some(number) = owner.version.filter(|_| self.is_unpin) {
                let (kind, name) = (printable(&owner.kind), printable(&owner.id));
                eprintln!("deleted version {number} of {kind} {name}");
                has_versions = true;
            }
        }
        if is_empty && self.is_announced.load(Relaxed) {
            eprintln!("note: {note_if_none}");
        }
        if has_versions {
            eprintln!("note: the undo brings the content of a version back as an ordinary pin");
        }
        if !is_empty && info.has_quota {
            eprintln!("{QUOTA_NOTE}");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undo_repeats_the_connection_without_its_secrets() {
        let line = "ctl --host h:1 --https --token t0p --basic-auth me:t0p --secret t0p --tenant acme pin rm a";
        let args = crate::args::parse(line.split(' ').map(Into::into)).unwrap();
        assert_eq!(
            caller(&args.global).command("ls"),
            "ipfs-cluster-ctl --host 'h:1' --https --token TOKEN --basic-auth USER:PASSWORD --secret SECRET --tenant acme ls"
        );
    }
}
