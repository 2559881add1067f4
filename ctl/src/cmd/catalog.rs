//! `catalog`: publishes lists of pins for followers.

use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use ipfs_cluster_protocol::{
    api::catalog::{CatalogInfo, CatalogSettings, parse_gateway},
    catalog::check_name,
    units::{format_count, format_span},
};
use serde::Serialize;

use super::{CommandContext, selection::parse_pair};
use crate::{
    args::help,
    exit::{CommandError, ExitReason},
    output::{
        Text,
        table::{Align, Table, printable},
        units::{counted, format_size, now},
    },
};

#[derive(Debug, Subcommand)]
pub(crate) enum CatalogArgs {
    /// Publish a list of pins, and keep it current
    ///
    /// Everyone with the address can read the listed pins, and can keep a copy with
    /// `ipfs-cluster-service follow ADDRESS`. Pins that only tenants have are never listed.
    Create(CreateFlags),
    /// List the catalogs with their addresses
    Ls,
    /// Stop publishing a catalog
    ///
    /// Followers keep their content. The key stays, so a new catalog with this name has the same address.
    Rm {
        /// Remove this catalog
        #[arg(value_parser = parse_name)]
        name: String,
    },
}

/// Settings of a catalog.
#[derive(Debug, Args)]
#[command(
    group = ArgGroup::new("selection").required(true).multiple(true),
    override_usage = "ipfs-cluster-ctl catalog create [OPTIONS] <--metadata KEY=VALUE|--name PATTERN|--all> <NAME>"
)]
pub(crate) struct CreateFlags {
    /// Use this name of a-z, 0-9, "-", "_" and "."
    #[arg(value_parser = parse_name)]
    name: String,
    /// List the pins with this metadata; repeat the option for several keys
    #[arg(long = "metadata", visible_alias = "meta", value_name = "KEY=VALUE", value_parser = parse_pair, group = "selection")]
    meta: Vec<(String, String)>,
    /// List the pins whose names start with this text
    #[arg(long, value_name = "TEXT", group = "selection")]
    name_prefix: Option<String>,
    /// List the pins whose names start like this pattern: 'TEXT*'
    #[arg(long = "name", value_name = "PATTERN", value_parser = parse_pattern, group = "selection", conflicts_with = "name_prefix")]
    pattern: Option<String>,
    /// List all pins
    #[arg(long, group = "selection", conflicts_with_all = ["meta", "name_prefix", "pattern"])]
    all: bool,
    /// Publish the names of the pins, too
    #[arg(long)]
    with_names: bool,
    /// Let followers fetch from this gateway of the cluster; can be repeated
    #[arg(long, value_name = "URL", value_parser = parse_gateway)]
    gateway: Vec<String>,
    /// Only count the selected pins
    #[arg(long)]
    dry_run: bool,
}

fn parse_name(text: &str) -> Result<String, String> {
    check_name(text).map(|()| text.to_owned())
}

/// Result of `catalog create`.
#[derive(Debug, Serialize)]
struct Created(CatalogInfo);

impl Text for Created {
    fn text(&self) -> String {
        let CatalogInfo { name, address, .. } = &self.0;
        let pins = counted(self.0.pins.unwrap_or(0), "pin");
        let mut size = format_size(self.0.bytes.unwrap_or(0));
        if self.0.unsized_pins > Some(0) {
            size.insert_str(0, "at least ");
        }
        let seen = if self.0.settings.with_names {
            "pins and their names"
        } else {
            "pins"
        };
        match address.is_empty() {
            true => format!("catalog {name} would list {pins}, {size}\n"),
            false => format!(
                "catalog {name}: {pins}, {size}; everyone with this address can read these {seen}\n{}\n",
                printable(address)
            ),
        }
    }
}

#[derive(Debug, Serialize)]
struct CatalogTable(Vec<CatalogInfo>);

fn describe_selection(settings: &CatalogSettings) -> String {
    let prefix = (!settings.name_prefix.is_empty()).then(|| format!("{}*", settings.name_prefix));
    let pairs = settings
        .meta
        .iter()
        .map(|(key, value)| format!("{key}={value}"));
    let all = settings.all.then(|| "all".to_owned());
    let names = settings.with_names.then(|| "with names".to_owned());
    Vec::from_iter(all.into_iter().chain(prefix).chain(pairs).chain(names)).join(", ")
}

impl Text for CatalogTable {
    fn text(&self) -> String {
        if self.0.is_empty() {
            return String::new();
        }
        let mut table = Table::new(&[
            ("CATALOG", Align::Left),
            ("SELECTION", Align::Left),
            ("PINS", Align::Right),
            ("SIZE", Align::Right),
            ("PUBLISHED", Align::Left),
            ("ADDRESS", Align::Left),
        ]);
        for catalog in &self.0 {
            let age = catalog.published_at.and_then(|at| at.timestamp());
            let age = age.map(|at| Duration::from_secs(now().ms_since(at) / 1000));
            table.row([
                printable(&catalog.name),
                printable(&describe_selection(&catalog.settings)),
                catalog.pins.map_or_else(|| "-".to_owned(), format_count),
                catalog.bytes.map_or_else(|| "-".to_owned(), format_size),
                age.map_or_else(
                    || "not yet".to_owned(),
                    |age| format!("{} ago", format_span(age)),
                ),
                printable(&catalog.address),
            ]);
        }
        table.render()
    }
}

fn print_warnings(catalog: &CatalogInfo) {
    let name = printable(&catalog.name);
    if let Some(problem) = &catalog.problem {
        eprintln!(
            "warning: catalog {name} is outdated: {}",
            printable(problem)
        );
    }
    if let [_, others @ ..] = &catalog.settings.gateways[..]
        && !others.is_empty()
    {
        let others = printable(&others.join(", "));
        eprintln!("note: the address of {name} can also start with {others}");
    }
    if let Some(count @ 1..) = catalog.unsized_pins {
        let pins = counted(count, "pin");
        eprintln!(
            "note: followers of {name} wait with {pins} until a peer has measured the content"
        );
    }
}

/// Returns the start of the names that a pattern selects.
fn parse_pattern(text: &str) -> Result<String, &'static str> {
    let start = text
        .strip_suffix('*')
        .filter(|start| !start.is_empty() && !start.contains('*'));
    start
        .map(str::to_owned)
        .ok_or("a catalog selects names by their start; use 'TEXT*'")
}

impl CommandContext {
    pub(super) async fn catalog(
        &self,
        command: Option<CatalogArgs>,
    ) -> Result<ExitReason, CommandError> {
        match command {
            None => return Ok(help(&["catalog"])),
            Some(CatalogArgs::Create(flags)) => self.create_catalog(flags).await?,
            Some(CatalogArgs::Ls) => {
                let table = CatalogTable(self.client.catalogs().await?);
                self.encoding.print(&table)?;
                table.0.iter().for_each(print_warnings);
            }
            Some(CatalogArgs::Rm { name }) => {
                self.client.remove_catalog(&name).await?;
                eprintln!(
                    "Followers keep their content. A new catalog {name} gets the same address, unless \
                     you delete its key with `key rm`."
                );
                self.encoding.print_removed(&name)?;
            }
        }
        Ok(ExitReason::Success)
    }

    async fn create_catalog(&self, flags: CreateFlags) -> Result<(), CommandError> {
        let mut settings = CatalogSettings::default();
        (settings.all, settings.with_names) = (flags.all, flags.with_names);
        settings.name_prefix = flags.pattern.or(flags.name_prefix).unwrap_or_default();
        settings.gateways = flags.gateway;
        for (key, value) in flags.meta {
            if settings
                .meta
                .insert(key.clone(), value.clone())
                .is_some_and(|old| old != value)
            {
                let text = format!("--metadata has two values for {key:?}, and a pin has only one");
                return Err(
                    CommandError::local("selecting pins", text).with_hint("create two catalogs")
                );
            }
        }
        let created = self
            .client
            .create_catalog(&flags.name, &settings, flags.dry_run);
        let created = Created(created.await?);
        self.encoding.print(&created)?;
        let catalog = &created.0;
        print_warnings(catalog);
        if catalog.pins == Some(0) {
            eprintln!("warning: no pin matches yet; compare the selection with `pin ls`");
        }
        if settings.gateways.is_empty() {
            eprintln!(
                "warning: without --gateway, followers need the DHT, see changes only every 10 minutes, \
                 and compete for the connections of the IPFS nodes"
            );
        }
        if !flags.dry_run {
            if catalog.published_at.is_none() {
                eprintln!("note: the first publication is pending; `catalog ls` shows its end");
            }
            eprintln!(
                "next: volunteers run `ipfs-cluster-service follow {}`",
                printable(&catalog.address)
            );
        }
        Ok(())
    }
}
