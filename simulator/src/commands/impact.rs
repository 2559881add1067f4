//! `run --state`: shows what the loss of peers, or a scenario, does to an exported pin set.

use std::{fs::OpenOptions, path::PathBuf, process::ExitCode, time::Duration};

use anyhow::{Context as _, anyhow};
use clap::Args;
use ipfs_cluster_protocol::{
    api::time::{format_go_duration, parse_go_duration},
    units::{format_count, format_size, format_span},
};
use serde_json::json;

use super::{Format, SeedArgs};
use crate::{
    impact::{
        Assumptions, Event, ExportedCluster, Impact, PeerMetrics, RepairSettings, Sizes, read_sizes,
    },
    scenario::{LinkConditions, PeerConfig},
};

/// Maximum width of the first column of the table, which is the length of a peer ID.
const NAME_WIDTH_MAX: usize = 52;

/// Selects the exported pins and the lost peers.
#[derive(Debug, Clone, Args)]
pub(super) struct ImpactArgs {
    /// Show what the loss of each peer does to the pins of this export; with a scenario, what its
    /// faults do.
    #[arg(long, value_name = "EXPORT")]
    pub(super) state: Option<PathBuf>,
    /// Lose these peers at the same time: names, IDs, positions or tag:KEY=VALUE, separated by
    /// commas. tag:KEY loses the peers of each value in turn. Repeat the flag for other losses.
    #[arg(
        long,
        value_name = "PEERS",
        requires = "state",
        conflicts_with = "scenario"
    )]
    lose: Vec<String>,
    /// Read names, tags and free space of the peers from this output of `ipfs-cluster-ctl --json
    /// health metrics`.
    #[arg(long, value_name = "FILE", requires = "state")]
    metrics: Option<PathBuf>,
    /// Read the sizes of pins from this list, with a CID and its bytes in each line.
    #[arg(long, value_name = "FILE", requires = "state")]
    sizes: Option<PathBuf>,
    /// Assume this size in MiB for pins without a known size.
    #[arg(long, value_name = "MIB", default_value_t = 1, requires = "state")]
    pin_mib: u64,
    /// Assume that the repair copies at most this many pins per second.
    #[arg(long, value_name = "N", default_value_t = 100.0, value_parser = positive, requires = "state")]
    pins_per_second: f64,
    /// Keep the pins of a lost peer for this time, as in `repair.grace` [default: 5m, or that of the
    /// scenario]
    #[arg(long, value_name = "DURATION", value_parser = parse_go_duration, requires = "state")]
    grace: Option<Duration>,
    /// Send and receive this many Mbit/s per peer [default: 1000, or that of the scenario]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=10_000_000), requires = "state")]
    mbit: Option<u64>,
}

fn positive(text: &str) -> Result<f64, String> {
    let number: f64 = text.parse().map_err(|_| "not a number".to_owned())?;
    let valid = (0.001..=1e6).contains(&number);
    valid
        .then_some(number)
        .ok_or_else(|| "use a value from 0.001 to 1000000".to_owned())
}

impl ImpactArgs {
    /// Returns the same selection as arguments for another process.
    pub(super) fn arguments(&self) -> Vec<String> {
        let path = |path: &Option<PathBuf>| Some(path.as_ref()?.to_string_lossy().into_owned());
        if self.state.is_none() {
            return Vec::new();
        }
        let options = [
            ("--state", path(&self.state)),
            ("--metrics", path(&self.metrics)),
            ("--sizes", path(&self.sizes)),
            ("--pin-mib", Some(self.pin_mib.to_string())),
            ("--pins-per-second", Some(self.pins_per_second.to_string())),
            ("--grace", self.grace.map(format_go_duration)),
            ("--mbit", self.mbit.map(|mbit| mbit.to_string())),
        ];
        let losses = self
            .lose
            .iter()
            .map(|peers| ("--lose", Some(peers.clone())));
        let given = options.into_iter().chain(losses);
        let given = given.filter_map(|(name, value)| Some([name.to_owned(), value?]));
        given.flatten().collect()
    }

    fn assumptions(&self) -> anyhow::Result<Assumptions> {
        Ok(Assumptions {
            sizes: self
                .sizes
                .as_ref()
                .map_or_else(|| Ok(Sizes::new()), |path| read(path, read_sizes))?,
            pin_bytes: self.pin_mib.saturating_mul(1 << 20),
            metrics: self.metrics.as_ref().map_or_else(
                || Ok(PeerMetrics::default()),
                |path| read(path, PeerMetrics::read),
            )?,
        })
    }

    fn settings(&self, peer: &PeerConfig, network: &LinkConditions) -> RepairSettings {
        RepairSettings {
            ping_ttl: peer.ping_interval.saturating_mul(2),
            grace: self.grace.unwrap_or(peer.repair_grace),
            pins_per_second: self.pins_per_second,
            mbit: self.mbit.unwrap_or(network.mbit),
        }
    }
}

/// Reads a file, and names it in errors.
fn read<T>(
    path: &PathBuf,
    parse: impl FnOnce(std::fs::File) -> Result<T, String>,
) -> anyhow::Result<T> {
    let name = path.display();
    let file = OpenOptions::new().read(true).open(path);
    let file = file.with_context(|| format!("failed to open {name}"))?;
    parse(file).map_err(|error| anyhow!("{name}: {error}"))
}

/// Prints the effects on the pins in `path`.
pub(super) fn execute(
    args: &ImpactArgs,
    path: &PathBuf,
    seeded: &SeedArgs,
    format: Format,
) -> anyhow::Result<ExitCode> {
    let assumed = args.assumptions()?;
    let cluster = read(path, |file| ExportedCluster::read(file, assumed));
    let mut cluster = cluster.context(
        "invalid export; write the list of the pins with \"ipfs-cluster-ctl backup FILE\"",
    )?;
    if seeded.what.scenario.is_some() {
        let scenario = seeded.load_for_export(cluster.peers.len())?;
        let settings = args.settings(&scenario.peer_config, &scenario.network);
        let events = cluster.events(&scenario);
        let start_ms = events.first().map_or(0, |event| event.at_ms);
        if format.json {
            let impact = cluster.impact(&events, &settings)?;
            print_json("scenario", &cluster, &impact, (start_ms, None));
            return Ok(ExitCode::SUCCESS);
        }
        println!("{}\n", scenario.about);
        print_cluster(&cluster, args, &settings);
        println!("\n  second  event");
        for Event { at_ms, text, .. } in &events {
            println!("{:>5}.{:03}  {text}", at_ms / 1000, at_ms % 1000);
        }
        let table = Table::new(["scenario"].into_iter());
        let impact = cluster.impact(&events, &settings)?;
        table.print_row("scenario", &cluster, &impact, (start_ms, None));
        print_details("scenario", &impact);
        return Ok(ExitCode::SUCCESS);
    }
    let settings = args.settings(&PeerConfig::default(), &LinkConditions::default());
    let mut losses = Vec::new();
    for text in &args.lose {
        let found = cluster.losses(text).map_err(|e| anyhow!("--lose: {e}"))?;
        losses.extend(found);
    }
    if args.lose.is_empty() {
        losses = cluster.single_losses();
    }
    if format.json {
        for loss in &losses {
            let impact = cluster.impact(&[loss.event(&cluster)], &settings)?;
            print_json(
                &loss.name,
                &cluster,
                &impact,
                (0, loss.free_bytes(&cluster)),
            );
        }
        return Ok(ExitCode::SUCCESS);
    }
    print_cluster(&cluster, args, &settings);
    let table = Table::new(losses.iter().map(|loss| loss.name.as_str()));
    let mut impacts = Vec::with_capacity(losses.len());
    for loss in &losses {
        let impact = cluster.impact(&[loss.event(&cluster)], &settings)?;
        table.print_row(
            &loss.name,
            &cluster,
            &impact,
            (0, loss.free_bytes(&cluster)),
        );
        impacts.push(impact);
    }
    for (loss, impact) in losses.iter().zip(&impacts) {
        print_details(&loss.name, impact);
    }
    Ok(ExitCode::SUCCESS)
}

/// Like [`Table::print_row`], with the details.
fn print_json(
    name: &str,
    cluster: &ExportedCluster,
    impact: &Impact,
    (start_ms, free_bytes): (u64, Option<u64>),
) {
    let examples = impact.examples.iter();
    let examples = examples.map(|(cid, name)| json!({"cid": cid.to_string(), "name": name}));
    let json = json!({
        "name": name,
        "pins": cluster.pins,
        "pins_of_assumed_size": cluster.pins.saturating_sub(cluster.known_sizes),
        "copies_checked": false,
        "keeps_quorum": impact.keeps_quorum,
        "below_minimum": impact.below_minimum,
        "without_copy": impact.without_copy,
        "examples_without_copy": Vec::from_iter(examples),
        "copied_pins": impact.copied_pins,
        "copied_bytes": impact.copied_bytes,
        "copied_after_ms": impact.copied_after_ms.saturating_sub(start_ms),
        "free_bytes": free_bytes,
        "lost": impact.lost,
        "unrepaired": impact.unrepaired,
        "reason": impact.reason,
    });
    println!("{json}");
}

fn print_cluster(cluster: &ExportedCluster, args: &ImpactArgs, settings: &RepairSettings) {
    println!(
        "{} with {} on {} peers",
        pins(cluster.pins),
        format_size(cluster.bytes),
        cluster.peers.len()
    );
    println!(
        "copies not checked: assuming that each allocated one is whole, as when `overview` says OK"
    );
    let unknown = cluster.pins.saturating_sub(cluster.known_sizes);
    if unknown > 0 {
        println!(
            "size of {} unknown: assuming {} MiB each; use --sizes or --pin-mib",
            pins(unknown),
            args.pin_mib
        );
    }
    if !cluster.peers.iter().all(|peer| peer.has_name()) {
        println!("names of peers unknown: showing their IDs; use --metrics");
    }
    if cluster.peers.iter().any(|peer| peer.free_bytes.is_none()) {
        println!(
            "free space unknown: assuming that all copies fit; add the metric freespace to --metrics"
        );
    }
    println!(
        "repair starts after {}, copies {} pins/s, and each peer sends and receives {} Mbit/s\n",
        format_span(settings.ping_ttl.saturating_add(settings.grace)),
        settings.pins_per_second,
        settings.mbit
    );
    for (peer, number) in cluster.peers.iter().zip(1..) {
        let free = peer
            .free_bytes
            .map(|free| format!("  {} free", format_size(free)));
        let name = peer
            .has_name()
            .then(|| format!("  {}", printable(&peer.name)));
        let (name, free) = (name.unwrap_or_default(), free.unwrap_or_default());
        println!("{number:>4}  {}{name}{free}", peer.id);
    }
    let notes = [
        (
            cluster.below_minimum(),
            "already below the minimum number of copies",
        ),
        (
            cluster.impossible,
            "with a minimum above the number of peers",
        ),
    ];
    for (count, text) in notes.into_iter().filter(|(count, _)| *count > 0) {
        println!("\n{} {text}", pins(count));
    }
}

/// Table with a row per loss.
struct Table {
    name_width: usize,
}

impl Table {
    /// Prints the header of a table with these names.
    fn new<'a>(names: impl Iterator<Item = &'a str>) -> Self {
        let longest = names.map(|name| name.chars().count()).max().unwrap_or(0);
        let name_width = longest.clamp(4, NAME_WIDTH_MAX);
        println!(
            "\n{:<name_width$}  {:>11}  {:>13}  {:>11}  {:>11}  {:>8}  {:>8}  repaired after",
            "lost", "readable", "below minimum", "no copy", "copied", "size", "free"
        );
        Self { name_width }
    }

    /// Prints the effects of a loss at `start_ms`. `free_bytes` is the space on the other peers.
    fn print_row(
        &self,
        name: &str,
        cluster: &ExportedCluster,
        impact: &Impact,
        (start_ms, free_bytes): (u64, Option<u64>),
    ) {
        let name_width = self.name_width;
        let after = Duration::from_millis(impact.copied_after_ms.saturating_sub(start_ms));
        let repaired = match (impact.copied_pins, impact.unrepaired + impact.lost) {
            (0, 0) => "-".to_owned(),
            (0, _) => "never".to_owned(),
            (_, 0) => format_span(after),
            (_, left) => format!("{}, except {}", format_span(after), pins(left)),
        };
        println!(
            "{:<name_width$}  {:>11}  {:>13}  {:>11}  {:>11}  {:>8}  {:>8}  {repaired}",
            printable(name),
            format_count(cluster.pins.saturating_sub(impact.without_copy)),
            format_count(impact.below_minimum),
            format_count(impact.without_copy),
            format_count(impact.copied_pins),
            format_size(impact.copied_bytes),
            free_bytes.map_or_else(|| "?".to_owned(), format_size),
        );
    }
}

/// Prints which pins are lost, and why others still lack copies.
fn print_details(name: &str, impact: &Impact) {
    let name = printable(name);
    if !impact.keeps_quorum {
        println!("\n{name}: pins are read-only without a majority of the peers");
    }
    if impact.without_copy > 0 {
        let what = match impact.lost {
            0 => "have no reachable copy for some time",
            _ => "have no copy left",
        };
        println!("\n{name}: {} {what}", pins(impact.without_copy));
        for (cid, pin_name) in &impact.examples {
            println!("  {cid}  {}", printable(pin_name));
        }
        if impact.without_copy > impact.examples.len() as u64 {
            println!("  ...");
        }
    }
    if impact.unrepaired > 0 {
        let (left, reason) = (pins(impact.unrepaired), &impact.reason);
        println!("\n{name}: {left} still lack copies: {reason}");
    }
}

/// Formats a number of pins.
fn pins(count: u64) -> String {
    match count {
        1 => "1 pin".to_owned(),
        _ => format!("{} pins", format_count(count)),
    }
}

/// Replaces control characters, which could change the terminal.
fn printable(text: &str) -> String {
    text.chars()
        .map(|c| if c.is_control() { '\u{fffd}' } else { c })
        .collect()
}
