//! Tells how to bring back the pins that a command has moved to the trash.
//!
//! Each command has its own [`RemovalId`]. So its undo is known without a response, and restores no other removal.

use std::{
    hash::{BuildHasher, RandomState},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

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
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::{Notify, OnceCell},
};

use super::{
    CommandContext,
    trash::{QUOTA_NOTE, name_of},
};
use crate::{args::Global, exit::CommandError, output::table::printable};

/// Tolerated difference between the clocks of the peers, in milliseconds.
const CLOCK_OFFSET_MS: u64 = 10_000;
/// Time before a command from which the trash is searched for its ID, in milliseconds.
const SEARCH_MARGIN_MS: u64 = 60_000;
const NO_TRASH_WARNING: &str =
    "warning: this removal has no undo, because a peer is older than version 0.5.0";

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

/// Returns the start of a command for the same peer and owner, with placeholders for secrets.
pub(super) fn program(global: &Global) -> String {
    let mut program = "ipfs-cluster-ctl".to_owned();
    program.extend(
        global
            .has_host
            .then(|| format!(" --host {}", quoted(&global.host))),
    );
    for (flag, is_set) in [
        (" --https", global.https),
        (" --no-check-certificate", global.no_check_certificate),
        (" --force-http", global.force_http),
    ] {
        program.extend(is_set.then_some(flag));
    }
    for (flag, placeholder, value, variable) in secrets(global) {
        let is_flag = !value.is_empty() && std::env::var(variable).ok().as_ref() != Some(value);
        program.extend(is_flag.then(|| format!(" {flag} {placeholder}")));
    }
    program.extend(
        global
            .tenant
            .as_ref()
            .map(|name| format!(" --tenant {name}")),
    );
    program
}

/// Returns a text as one word for a shell.
pub(super) fn quoted(text: &str) -> String {
    format!("'{}'", printable(text).replace('\'', r"'\''"))
}

/// Waits for the signal with which `timeout` and service managers would end a removal without its undo.
pub(super) async fn terminated(removal_starts: &Notify) -> std::io::Result<()> {
    removal_starts.notified().await;
    signal(SignalKind::terminate())?.recv().await;
    Ok(())
}

/// Returns whether a request with this error has had no effect.
fn is_refusal(error: &Error) -> bool {
    !matches!(
        error,
        Error::Http { .. } | Error::Timeout(_) | Error::Decode(_) | Error::Api { code: 500.., .. }
    )
}

/// Returns whether the leader removes a part of the pins by itself. These rows have no ID.
fn is_continued(reason: Removal) -> bool {
    matches!(reason, Removal::Keep | Removal::Tenant)
}

/// Removal in progress. Prints its undo when it is dropped with an unknown result, so also after an interruption.
pub(super) struct Undo<'a> {
    context: &'a CommandContext,
    reason: Removal,
    /// Set before the first request, because the peer may fail after it.
    lacks_trash: OnceCell<bool>,
    /// Whether a request may have removed pins.
    is_due: AtomicBool,
    is_confirmed: bool,
    is_printed: AtomicBool,
}

impl CommandContext {
    pub(super) fn undo(&self, reason: Removal) -> Undo<'_> {
        Undo {
            context: self,
            reason,
            lacks_trash: OnceCell::new(),
            is_due: AtomicBool::new(false),
            is_confirmed: false,
            is_printed: AtomicBool::new(false),
        }
    }

    /// Returns the context for the undo of something that a tenant owns, whose pins go to the trash of that tenant.
    pub(super) async fn of_owner(&self, tenant: Option<&str>) -> Self {
        let mut owner = self.clone();
        if let Some(tenant) = tenant
            && !self.is_tenant().await
        {
            owner.client = self.client.acting_as(Some(tenant));
            owner.program = format!("{} --tenant {}", self.program, printable(tenant));
        }
        owner
    }

    /// Awaits a request that moves pins to the trash, and prints its undo.
    pub(super) async fn removing<T>(
        &self,
        reason: Removal,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let undo = self.undo(reason);
        let response = undo.send(request).await?;
        undo.finish(None).await;
        Ok(response)
    }
}

impl Undo<'_> {
    /// Prints the undo of many unpins before the first one, so that not even `kill -9` can prevent it.
    pub(super) async fn announce(&self, bar: &ProgressBar) -> Result<(), CommandError> {
        let lacks_trash = self.lacks_trash().await?;
        bar.suspend(|| match lacks_trash {
            true => self.warn(),
            false => self.print("undo for the pins that go to the trash,", &self.own_rows()),
        });
        match stderr::has_failed() {
            true => Err(CommandError::local(
                "printing the undo",
                "standard error has failed",
            )),
            false => Ok(()),
        }
    }

    /// Precedes each removal.
    async fn lacks_trash(&self) -> Result<bool, Error> {
        self.context.removal_starts.notify_one();
        let ask = async || {
            let info = self.context.client.trash_info().await?;
            Ok(!info.is_some_and(|info| info.enabled))
        };
        self.lacks_trash.get_or_try_init(ask).await.copied()
    }

    /// Awaits the only request of a removal.
    pub(super) fn send<T>(
        &self,
        request: impl Future<Output = Result<T, Error>>,
    ) -> impl Future<Output = Result<T, Error>> {
        // The future would otherwise have the size of two requests.
        let request = Box::pin(request);
        async {
            // The removal would wait in vain, too. Other errors, such as a missing right, do not concern it.
            if let Err(error @ (Error::Connect { .. } | Error::Timeout(_))) =
                Box::pin(self.lacks_trash()).await
            {
                return Err(error);
            }
            self.is_due.store(true, Relaxed);
            request
                .await
                .inspect_err(|error| self.is_due.store(!is_refusal(error), Relaxed))
        }
    }

    /// Prints the undo of a removal that has succeeded, if the trash has its rows. A CID speeds up their search.
    pub(super) async fn finish(mut self, cid: Option<Cid>) {
        (self.is_confirmed, self.is_due) = (true, true.into());
        match self.print_from_trash(cid).await {
            Ok(()) => {}
            Err(Error::Api { code: 403, .. }) => {
                let rows = match is_continued(self.reason) {
                    true => format!("--reason {}", name_of(self.reason)),
                    false => self.own_rows(),
                };
                eprintln!(
                    "note: this login cannot use the trash; the owner finds removed content with `ipfs-cluster-ctl trash ls {rows}`"
                );
            }
            Err(_) => return,
        }
        self.is_due = false.into();
    }

    async fn print_from_trash(&self, cid: Option<Cid>) -> Result<(), Error> {
        let client = &self.context.client;
        let Some(info) = client.trash_info().await?.filter(|info| info.enabled) else {
            self.warn();
            return Ok(());
        };
        let (rows, mut query) = self.selection(info.now.timestamp().unwrap_or_default());
        if let Some(cid) = cid {
            query.push("cids", cid);
        }
        if !self.is_unpin() {
            query.push("limit", 1);
        }
        let (mut is_empty, mut has_versions) = (true, false);
        let mut found = client.trash(&query).await?;
        while let Some(row) = found.try_next().await? {
            is_empty = false;
            let owner = &row.claim.owner;
            if let Some(number) = owner.version.filter(|_| self.is_unpin()) {
                let (kind, name) = (printable(&owner.kind), printable(&owner.id));
                eprintln!("deleted version {number} of {kind} {name}");
                has_versions = true;
            }
        }
        if is_empty && self.is_printed.load(Relaxed) {
            eprintln!("note: no pin of this command has gone to the trash so far");
        }
        if !is_empty && info.has_quota {
            eprintln!("{QUOTA_NOTE}");
        }
        if has_versions || !is_empty && !self.is_printed.load(Relaxed) {
            self.print(self.purpose(has_versions), &rows);
        }
        Ok(())
    }

    /// Returns the flags and the query that select the rows of the removal.
    fn selection(&self, now: Timestamp) -> (String, Query) {
        let elapsed = millis(self.context.started_at.elapsed());
        let before = |margin| Time::from(Timestamp(now.0.saturating_sub(elapsed + margin)));
        if !is_continued(self.reason) {
            let (id, since) = (self.context.removal, before(SEARCH_MARGIN_MS));
            return (
                self.own_rows(),
                Query::parse(&format!("removal={id}&since={since}")),
            );
        }
        // The leader continues the removal of a tenant with its own clock.
        let margin = match self.reason {
            Removal::Tenant => CLOCK_OFFSET_MS,
            _ => 1,
        };
        let (cause, since, until) = (
            name_of(self.reason),
            before(margin),
            Time::from(now.plus_ms(margin)),
        );
        (
            format!("--reason {cause} --since {since} --until {until}"),
            Query::parse(&format!("reason={cause}&since={since}")),
        )
    }

    fn own_rows(&self) -> String {
        format!("--removal {}", self.context.removal)
    }

    fn is_unpin(&self) -> bool {
        matches!(self.reason, Removal::Unpin | Removal::Prune)
    }

    fn purpose(&self, has_versions: bool) -> &'static str {
        match self.is_unpin() && !has_versions {
            true => "undo",
            false => "to get the content back as an ordinary pin",
        }
    }

    fn print(&self, purpose: &str, rows: &str) {
        self.is_printed.store(true, Relaxed);
        let program = &self.context.program;
        eprintln!("{purpose} within 7 days: {program} trash restore {rows}");
    }

    fn warn(&self) {
        if !self.is_printed.swap(true, Relaxed) {
            eprintln!("{NO_TRASH_WARNING}");
        }
    }

    fn point_to_trash(&self) {
        let (program, cause) = (&self.context.program, name_of(self.reason));
        eprintln!(
            "note: `{program} trash ls --reason {cause}` shows what was removed and can be restored"
        );
    }
}

impl Drop for Undo<'_> {
    fn drop(&mut self) {
        if !self.is_due.load(Relaxed) || self.is_printed.load(Relaxed) {
            return;
        }
        if self.lacks_trash.get() == Some(&true) {
            return self.warn();
        }
        if is_continued(self.reason) {
            return self.point_to_trash();
        }
        let doubt = match self.is_confirmed {
            true => "",
            false => "pins may have gone to the trash; ",
        };
        let purpose = match self.reason {
            Removal::Unpin => "undo, with versions of sites as ordinary pins,",
            _ => self.purpose(false),
        };
        self.print(&format!("{doubt}{purpose}"), &self.own_rows());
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
            program(&args.global),
            "ipfs-cluster-ctl --host 'h:1' --https --token TOKEN --basic-auth USER:PASSWORD --secret SECRET --tenant acme"
        );
    }
}
