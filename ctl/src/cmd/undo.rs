//! Tells how to bring back the pins that a command has moved to the trash.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Instant,
};

use futures::TryStreamExt;
use ipfs_cluster_ctl::client::{Client, Error};
use ipfs_cluster_protocol::{
    api::{query::Query, time::Time},
    id::Cid,
    time::{Timestamp, millis},
    trash::Removal,
};

use tokio::signal::{
    ctrl_c,
    unix::{SignalKind, signal},
};

use super::{
    CommandContext,
    bulk::BulkReport,
    folder::FolderArgs,
    name::KeyArgs,
    pin::PinArgs,
    site::SiteArgs,
    tenant::TenantArgs,
    trash::{QUOTA_NOTE, name_of},
};
use crate::{
    args::{Command, Global},
    exit::{CommandError, ExitReason},
    output::table::printable,
};

/// Tolerated difference between the clocks of the peers, in milliseconds.
const CLOCK_OFFSET_MS: u64 = 10_000;
/// Time for which a peer may continue the removals of a command that has ended, in milliseconds.
const LATE_REMOVAL_MS: u64 = 60_000;
const NO_TRASH_WARNING: &str =
    "warning: this removal has no undo, because a peer is older than version 0.5.0";

/// Time of the cluster before many removals, and when ctl asked for it. `None` if they do not go to the trash.
pub(super) type RemovalStart = Result<Option<(Timestamp, Instant)>, Error>;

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
    for (flag, value, variable) in [
        (" --token TOKEN", &global.token, "IPFS_CLUSTER_TOKEN"),
        (
            " --basic-auth USER:PASSWORD",
            &global.basic_auth,
            "CLUSTER_CREDENTIALS",
        ),
        (
            " --secret SECRET",
            &global.secret,
            super::connect::SECRET_VARIABLE,
        ),
    ] {
        let is_flag = !value.is_empty() && std::env::var(variable).ok().as_ref() != Some(value);
        program.extend(is_flag.then_some(flag));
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

/// Returns whether a command moves pins to the trash with one request.
fn is_single_removal(command: &Command) -> bool {
    match command {
        Command::Pin {
            command: Some(pin @ PinArgs::Rm { .. }),
        } => !pin.is_bulk(),
        Command::Folder { command } => matches!(
            command,
            Some(FolderArgs::Rm { .. } | FolderArgs::Set { .. })
        ),
        Command::Site { command } => matches!(
            command,
            Some(
                SiteArgs::Rm { unpin: true, .. }
                    | SiteArgs::Rm {
                        preview: Some(_),
                        ..
                    }
            )
        ),
        Command::Key { command } => matches!(command, Some(KeyArgs::Rm { .. })),
        Command::Tenant { command } => matches!(command, Some(TenantArgs::Rm { purge: true, .. })),
        _ => false,
    }
}

/// Waits for Ctrl-C, or for the signal with which `timeout` and service managers would end a command without its undo.
pub(super) async fn removal_interrupted() -> std::io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        interrupted = ctrl_c() => interrupted,
        _ = terminate.recv() => Ok(()),
    }
}

/// Undo for a command that stops before it has printed one. It needs no request, because the peer may have failed.
#[derive(Debug, Clone, Default)]
pub(super) struct FallbackUndo(Arc<Mutex<Option<Fallback>>>);

#[derive(Debug)]
struct Fallback {
    text: String,
    client: Client,
    /// Whether the peer was reachable at the start of concurrent requests.
    was_reachable: bool,
}

impl FallbackUndo {
    fn replace(&self, fallback: Option<Fallback>) -> Option<Fallback> {
        let mut present = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut present, fallback)
    }

    /// Prints the undo if a command with this result may have removed pins.
    pub(super) fn print(&self, result: &Result<ExitReason, CommandError>) {
        let Some(fallback) = self.replace(None) else {
            return;
        };
        let is_unknown = match result {
            Ok(ExitReason::Cancelled) => true,
            Ok(_) => return,
            Err(CommandError::Request(Error::Connect { .. })) => fallback.was_reachable,
            Err(CommandError::Request(error)) => matches!(
                error,
                Error::Http { .. }
                    | Error::Timeout(_)
                    | Error::Decode(_)
                    | Error::Api { code: 500.., .. }
            ),
            Err(_) => false,
        };
        if is_unknown || fallback.client.has_written() {
            eprintln!("{}", fallback.text);
        }
    }
}

impl CommandContext {
    /// Stands for an undo if it is unknown what went to the trash.
    fn trash_hint(&self) -> String {
        format!(
            "note: `{} trash ls` shows whether pins were removed and can be restored",
            self.program
        )
    }

    fn set_fallback(&self, text: String, was_reachable: bool) {
        let client = self.client.clone();
        self.fallback_undo.replace(Some(Fallback {
            text,
            client,
            was_reachable,
        }));
    }

    /// Prepares the undo of a command that removes pins with one request.
    pub(super) fn prepare_undo(&self, command: &Command) {
        if is_single_removal(command) {
            self.set_fallback(self.trash_hint(), false);
        }
    }

    pub(super) async fn start_of_removals(&self) -> RemovalStart {
        let asked_at = Instant::now();
        let info = self.client.trash_info().await?.filter(|info| info.enabled);
        Ok(info.map(|info| (info.now.timestamp().unwrap_or_default(), asked_at)))
    }

    /// Tells how to undo many removals, which have a report if they were complete. Returns `false` after an interruption.
    pub(super) async fn print_undo_of_many(
        &self,
        reason: Removal,
        start: RemovalStart,
        report: Option<&BulkReport>,
    ) -> bool {
        let text = match start {
            Ok(Some((start, asked_at))) => {
                // Both times are rounded down.
                let margin = report.map_or(LATE_REMOVAL_MS, |_| 2);
                let end = start.plus_ms(millis(asked_at.elapsed()) + margin);
                let ([since, until], cause) = ([start, end].map(Time::from), name_of(reason));
                let others = report.map_or(" along with any removed in the next minute", |_| "");
                format!(
                    "pins may have gone to the trash; to bring them back within 7 days{others}, versions as ordinary pins: {} trash restore --reason {cause} --since {since} --until {until}",
                    self.program
                )
            }
            Ok(None) => NO_TRASH_WARNING.to_owned(),
            Err(_) => self.trash_hint(),
        };
        self.set_fallback(text, start.is_ok());
        // A line with an error of the server has an unknown result, and so may one that the report does not list.
        let may_have_removed = |report: &BulkReport| {
            let refused = report.sum.failed.iter().filter(|line| line.code < 500);
            report.sum.applied > 0 || report.failures > refused.count() as u64
        };
        if !report.is_some_and(may_have_removed) {
            return true;
        }
        tokio::select! {
            () = self.print_undo(reason, None) => true,
            Ok(()) = removal_interrupted() => false,
        }
    }

    /// Tells how to undo the removal of a CID, or else the removals of one kind since the start of this command.
    pub(super) async fn print_undo(&self, reason: Removal, cid: Option<Cid>) {
        self.print_undo_from_trash(reason, cid).await;
        self.fallback_undo.replace(None);
    }

    async fn print_undo_from_trash(&self, reason: Removal, cid: Option<Cid>) {
        let (now, has_quota) = match self.client.trash_info().await {
            Ok(Some(info)) if info.enabled => (info.now, info.has_quota),
            Ok(_) => return eprintln!("{NO_TRASH_WARNING}"),
            // The removal itself has succeeded.
            Err(_) => {
                let fallback = self.fallback_undo.replace(None);
                return eprintln!(
                    "{}",
                    fallback.map_or_else(|| self.trash_hint(), |fallback| fallback.text)
                );
            }
        };
        // The leader continues the removal of a tenant, with its own clock.
        let margin = match reason {
            Removal::Tenant => CLOCK_OFFSET_MS,
            _ => 1,
        };
        let (now, cause) = (now.timestamp().unwrap_or_default(), name_of(reason));
        let since = (now.0).saturating_sub(millis(self.started_at.elapsed()) + margin);
        let (since, mut until) = (Time::from(Timestamp(since)), now.plus_ms(margin));
        let mut query = Query::parse(&format!("reason={cause}&since={since}"));
        let rows = match cid {
            Some(cid) => {
                query.push("cids", cid);
                cid.to_string()
            }
            None => format!("--reason {cause}"),
        };
        let is_unpin = matches!(reason, Removal::Unpin | Removal::Prune);
        if !is_unpin {
            query.push("limit", 1);
        }
        let (mut is_empty, mut has_versions) = (true, false);
        let read = async {
            let mut found = self.client.trash(&query).await?;
            while let Some(row) = found.try_next().await? {
                is_empty = false;
                // After a failover, another peer with another clock has made the row.
                if cid.is_some() {
                    until = until.max(row.removed_at.timestamp().unwrap_or_default());
                }
                let owner = &row.claim.owner;
                if let Some(number) = owner.version.filter(|_| is_unpin) {
                    let (kind, name) = (printable(&owner.kind), printable(&owner.id));
                    eprintln!("deleted version {number} of {kind} {name}");
                    has_versions = true;
                }
            }
            Ok::<_, Error>(())
        };
        let is_read = read.await.is_ok();
        if is_read && is_empty && (cid.is_none() || is_unpin) {
            return;
        }
        if has_quota {
            eprintln!("{QUOTA_NOTE}");
        }
        let undo = match is_unpin && is_read && !has_versions {
            true => "undo",
            false => "to get the content back as an ordinary pin",
        };
        eprintln!(
            "{undo} within 7 days: {} trash restore {rows} --since {since} --until {}",
            self.program,
            Time::from(until)
        );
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
