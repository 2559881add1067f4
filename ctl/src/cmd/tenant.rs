//! `tenant`: creates, changes, lists and removes tenants. Also selects the part of a tenant from a backup.

use std::{
    io::{self, IsTerminal},
    time::Duration,
};

use clap::{Args, Subcommand};
use ipfs_cluster_ctl::client::Error;
use ipfs_cluster_protocol::{
    api::{
        backup::RecordBackup,
        tenant::{LISTED_UPLOADS_MAX, TenantInfo, TenantSettings, TenantState, parse_domain},
    },
    export::ExportedPin,
    state::trash::exceeds_quotas,
    tenant::check_name,
    trash::Removal,
    units::{counted, format_count, format_size, parse_size},
};
use serde::Serialize;

use super::{CommandContext, status::progress_bar};
use crate::{
    args::help,
    exit::{CommandError, ExitReason},
    output::{
        Encoding, Text, format_time,
        table::{Align, Table, printable},
    },
};

/// Interval at which `tenant rm` asks whether the removal has ended.
const REMOVAL_INTERVAL: Duration = Duration::from_millis(500);
const NOT_CONFIRMED: &str = "not confirmed; nothing has changed";

#[derive(Debug, Subcommand)]
pub(crate) enum TenantArgs {
    /// Create a tenant
    ///
    /// Then give it a token: ipfs-cluster-ctl token create laptop --tenant NAME --scope pin
    Create(SettingFlags),
    /// Change the quotas, factors or domains of a tenant, or suspend it
    ///
    /// A lower quota ends no pin, but deletes the oldest ones in the trash of the tenant until the rest fits or one is left. New factors apply to later pins.
    Set {
        #[command(flatten)]
        flags: SettingFlags,
        /// Do not ask for confirmation on a terminal
        #[arg(short, long)]
        yes: bool,
    },
    /// List the tenants with their usage
    Ls,
    /// Show the usage and the settings of a tenant
    Show {
        /// Show this tenant [default: that of the token]
        #[arg(value_parser = parse_tenant)]
        name: Option<String>,
    },
    /// Remove a tenant with its tokens
    Rm {
        /// Remove this tenant
        #[arg(value_parser = parse_tenant)]
        name: String,
        /// Unpin its content and delete its sites and keys, too
        #[arg(long)]
        purge: bool,
        /// Do not ask for confirmation
        #[arg(short, long, requires = "purge")]
        yes: bool,
    },
}

/// Settings of a tenant.
#[derive(Debug, Args)]
pub(crate) struct SettingFlags {
    /// Use this name of a-z, 0-9, "-", "_" and "."
    #[arg(value_parser = parse_tenant)]
    name: String,
    /// Limit the size of its pins, counted once and not per copy: 100GB, or none [default: none]
    #[arg(long, value_name = "SIZE", value_parser = parse_quota)]
    max_size: Option<u64>,
    /// Limit the number of its pins and versions of sites [default: 1000000]
    #[arg(long, value_name = "N")]
    max_pins: Option<u64>,
    /// Limit the number of its pins that no peer has fetched yet [default: 1000]
    #[arg(long, value_name = "N")]
    max_pending: Option<u64>,
    /// Store at least this many copies; -1 for all peers, 0 for the configured default
    #[arg(
        long,
        visible_alias = "rmin",
        value_name = "N",
        allow_negative_numbers = true
    )]
    replication_min: Option<i32>,
    /// Store at most this many copies; -1 for all peers, 0 for the configured default
    #[arg(
        long,
        visible_alias = "rmax",
        value_name = "N",
        allow_negative_numbers = true
    )]
    replication_max: Option<i32>,
    /// Permit sites at this host, or with *.HOST at all hosts below it; can be repeated
    #[arg(long, value_name = "HOST", value_parser = parse_domain)]
    domain: Vec<String>,
    /// Permit no further deployments to this domain; can be repeated
    #[arg(long, value_name = "HOST", value_parser = parse_domain)]
    remove_domain: Vec<String>,
    /// Refuse all of its tokens, and keep its content
    #[arg(long, conflicts_with = "active")]
    suspended: bool,
    /// End the suspension
    #[arg(long)]
    active: bool,
}

pub(crate) fn parse_tenant(text: &str) -> Result<String, String> {
    check_name(text).map(|()| text.to_owned())
}

/// Parses a size. `none` becomes the largest one.
fn parse_quota(text: &str) -> Result<u64, String> {
    match text {
        "none" => Ok(u64::MAX),
        size => parse_size(size).map_err(|e| format!("{e}, or none")),
    }
}

impl SettingFlags {
    fn settings(&self, exists: bool) -> TenantSettings {
        let mut settings = TenantSettings::default();
        settings.max_size = self.max_size.filter(|size| *size < u64::MAX);
        settings.unlimited_size = self.max_size == Some(u64::MAX);
        (settings.max_pins, settings.max_pending) = (self.max_pins, self.max_pending);
        settings.replication_factor_min = self.replication_min;
        settings.replication_factor_max = self.replication_max;
        settings.add_domains.clone_from(&self.domain);
        settings.remove_domains.clone_from(&self.remove_domain);
        settings.suspended = (self.suspended || self.active).then_some(self.suspended);
        settings.exists = Some(exists);
        settings
    }
}

impl CommandContext {
    pub(super) async fn tenant(
        &self,
        command: Option<TenantArgs>,
    ) -> Result<ExitReason, CommandError> {
        match command {
            None => return Ok(help(&["tenant"])),
            Some(TenantArgs::Create(flags)) => {
                let (name, settings) = (&flags.name, flags.settings(false));
                let tenant = self.client.set_tenant(name, &settings).await?;
                self.encoding.print(&tenant)?;
                for warning in &tenant.warnings {
                    eprintln!("warning: {}", printable(warning));
                }
                eprintln!(
                    "next: `ipfs-cluster-ctl token create laptop --tenant {name} --scope pin`"
                );
            }
            Some(TenantArgs::Set { flags, yes }) => {
                let (name, settings) = (&flags.name, flags.settings(true));
                self.confirm_quotas(name, &settings, yes).await?;
                self.print(self.client.set_tenant(name, &settings).await)?;
            }
            Some(TenantArgs::Ls) => self.print(self.client.tenants().await.map(TenantTable))?,
            Some(TenantArgs::Show { name }) => {
                self.show_tenant(name.as_deref().or(self.tenant.as_deref()))
                    .await?;
            }
            Some(TenantArgs::Rm { name, purge, yes }) => {
                self.remove_tenant(&name, purge, yes).await?;
                self.encoding.print_removed(&name)?;
            }
        }
        Ok(ExitReason::Success)
    }

    async fn show_tenant(&self, name: Option<&str>) -> Result<(), CommandError> {
        let tenant = self.client.acting_as(name).tenant_with_uploads().await?;
        self.encoding.print(&tenant)?;
        if tenant.uploads.len() >= LISTED_UPLOADS_MAX {
            eprintln!("note: only the first {LISTED_UPLOADS_MAX} uploads are listed");
        }
        if !tenant.uploads.is_empty() && self.encoding == Encoding::Text {
            let unpin = self.of_owner(name).await.caller.command("pin rm CID");
            eprintln!(
                "note: an upload counts for the quotas until it ends; give a failed one up with `{unpin}`"
            );
        }
        Ok(())
    }

    /// Warns of quotas that the trash of a tenant exceeds, and asks on a terminal.
    async fn confirm_quotas(
        &self,
        name: &str,
        settings: &TenantSettings,
        is_confirmed: bool,
    ) -> Result<(), CommandError> {
        if settings.max_size.or(settings.max_pins).is_none() {
            return Ok(());
        }
        // A peer that is behind would not know a new tenant.
        self.client.latest_trash_info().await?;
        let trash = self.client.acting_as(Some(name)).trash_info().await?;
        let Some(trash) = trash.filter(|trash| {
            exceeds_quotas(
                trash.rows,
                trash.bytes,
                settings.max_pins,
                settings.max_size,
            )
        }) else {
            return Ok(());
        };
        eprintln!(
            "warning: the trash of {name} has {} ({}); a lower quota deletes the oldest ones for good, until the rest fits",
            counted(trash.rows, "pin"),
            format_size(trash.bytes)
        );
        match is_confirmed || !io::stdin().is_terminal() || super::flags::confirm()? {
            true => Ok(()),
            false => Err(CommandError::local("changing the tenant", NOT_CONFIRMED)),
        }
    }

    async fn remove_tenant(
        &self,
        name: &str,
        purge: bool,
        is_confirmed: bool,
    ) -> Result<(), CommandError> {
        let own = self.client.acting_as(Some(name));
        if purge && !is_confirmed {
            confirm_purge(&own.tenant().await?)?;
        }
        let undo = self.undo(Removal::Tenant);
        let bar = progress_bar("{spinner} {human_pos} pins left {elapsed}");
        let has_begun = purge && own.tenant().await?.state == TenantState::Removing;
        if has_begun {
            eprintln!(
                "note: an earlier command has begun this removal, so this one has no undo of its own; see `{}`",
                self.caller.command("trash ls --reason tenant")
            );
        } else if purge {
            undo.announce(&bar).await?;
        }
        self.client.remove_tenant(name, purge).await?;
        loop {
            match own.tenant().await {
                Ok(tenant) if tenant.state == TenantState::Removing => {
                    bar.set_position(tenant.usage.pins)
                }
                Ok(_) | Err(Error::Api { code: 404, .. }) => break,
                Err(error) => return Err(error.into()),
            }
            tokio::time::sleep(REMOVAL_INTERVAL).await;
        }
        bar.finish_and_clear();
        if purge && !has_begun {
            undo.finish(None).await;
        }
        Ok(())
    }

    /// Fails unless the peer knows the tenant in `--tenant`. An older one would act as the operator.
    pub(super) async fn check_tenant(&self) -> Result<(), CommandError> {
        match self.tenant {
            None => Ok(()),
            Some(_) => match self.client.tenant().await {
                Err(error) if error.is_unsupported() => Err(CommandError::local(
                    "selecting the tenant",
                    "the peer is too old for tenants",
                )
                .with_hint("upgrade all peers")),
                found => Ok(found.map(drop)?),
            },
        }
    }

    /// Returns the context for backups, in which `--tenant` only selects.
    pub(super) fn as_operator(&self) -> Self {
        Self {
            client: self.client.acting_as(None),
            is_tenant: false.into(),
            ..self.clone()
        }
    }

    /// Returns whether the client acts as a tenant.
    pub(super) async fn is_tenant(&self) -> bool {
        *self
            .is_tenant
            .get_or_init(async || self.client.tenant().await.is_ok())
            .await
    }

    /// Keeps only the records of the tenant in `--tenant`, if there is one.
    pub(super) fn select_records(&self, backup: &mut RecordBackup) -> Result<(), CommandError> {
        if let Some(name) = self.tenant.as_ref().filter(|_| !backup.records.is_empty()) {
            backup
                .records
                .retain(|record| record.tenant() == self.tenant);
            if backup.records.is_empty() {
                return Err(CommandError::local(
                    "selecting the tenant",
                    format!("the backup has no tenant {name:?}"),
                ));
            }
        }
        Ok(())
    }
}

/// Returns the part of a tenant from a line of a backup, without a line end. An invalid line stays.
pub(super) fn select_line(line: &[u8], tenant: &str) -> Option<Vec<u8>> {
    match serde_json::from_slice::<ExportedPin>(line) {
        Ok(pin) => serde_json::to_vec(&pin.of_tenant(tenant)?).ok(),
        Err(_) => Some(line.trim_ascii_end().to_vec()),
    }
}

/// Removes the factors from the line of a pin. Those of the tenant apply instead.
pub(super) fn remove_factors(line: &mut Vec<u8>) {
    if let Ok(mut keys) = serde_json::from_slice::<serde_json::Map<String, serde_json::Value>>(line)
    {
        keys.retain(|key, _| !key.starts_with("replication_factor_"));
        *line = serde_json::Value::from(keys).to_string().into_bytes();
    }
}

fn confirm_purge(tenant: &TenantInfo) -> Result<(), CommandError> {
    let (name, pins, size) = (
        &tenant.name,
        format_count(tenant.usage.pins),
        format_size(tenant.usage.bytes),
    );
    let loss = format!(
        "this unpins the content of {name} (pins: {pins}, {size}), and deletes its sites and keys"
    );
    let refused = |cause| CommandError::local("removing the tenant", cause);
    if !io::stdin().is_terminal() {
        return Err(refused(loss).with_hint("confirm it with --yes"));
    }
    eprint!("{loss}\ntype the name of the tenant to continue: ");
    let mut answer = String::new();
    io::stdin()
        .read_line(&mut answer)
        .map_err(|e| refused(e.to_string()))?;
    (answer.trim() == name)
        .then_some(())
        .ok_or_else(|| refused(NOT_CONFIRMED.to_owned()))
}

fn state_text(state: TenantState) -> &'static str {
    match state {
        TenantState::Active => "active",
        TenantState::Suspended => "suspended",
        _ => "removing",
    }
}

fn size_text(tenant: &TenantInfo) -> String {
    let max = tenant
        .max_size
        .map(|max| format!(" of {}", format_size(max)));
    let leased = (tenant.usage.leased > 0).then(|| {
        format!(
            " ({} for uploads in transit)",
            format_size(tenant.usage.leased)
        )
    });
    format_size(tenant.usage.bytes) + &max.unwrap_or_default() + &leased.unwrap_or_default()
}

fn count_text(used: u64, max: u64) -> String {
    format!("{} of {}", format_count(used), format_count(max))
}

impl Text for TenantInfo {
    fn text(&self) -> String {
        let factor = |factor: i32| match factor {
            -1 => "all peers".to_owned(),
            0 => "the default".to_owned(),
            copies => copies.to_string(),
        };
        let mut copies = vec![
            factor(self.replication_factor_min),
            factor(self.replication_factor_max),
        ];
        copies.dedup();
        let rows = [
            (
                "tenant",
                format!("{} ({})", self.name, state_text(self.state)),
            ),
            ("size", size_text(self)),
            ("pins", count_text(self.usage.pins, self.max_pins)),
            ("pending", count_text(self.usage.pending, self.max_pending)),
            ("copies", copies.join(" to ")),
            (
                "domains",
                if self.domains.is_empty() {
                    "none".to_owned()
                } else {
                    self.domains.join(", ")
                },
            ),
            ("tokens", self.tokens.to_string()),
        ];
        let uploads = self.uploads.iter().map(|upload| {
            let end = format_time(upload.expire_at.whole_seconds());
            (
                "upload",
                format!("{} {} (until {end} UTC)", upload.cid, upload.name),
            )
        });
        let rows = rows.into_iter().chain(uploads);
        rows.map(|(name, value)| format!("{name:<9}{}\n", printable(&value)))
            .collect()
    }
}

/// Tenants of the cluster.
#[derive(Serialize)]
#[serde(transparent)]
struct TenantTable(Vec<TenantInfo>);

impl Text for TenantTable {
    fn text(&self) -> String {
        let columns = ["NAME", "PINS", "PENDING", "SIZE", "TOKENS", "STATE"];
        let mut table = Table::new(&columns.map(|name| (name, Align::Left)));
        for tenant in &self.0 {
            table.row([
                printable(&tenant.name),
                format_count(tenant.usage.pins),
                count_text(tenant.usage.pending, tenant.max_pending),
                size_text(tenant),
                tenant.tokens.to_string(),
                state_text(tenant.state).to_owned(),
            ]);
        }
        table.render()
    }
}
