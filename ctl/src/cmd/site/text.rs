//! Websites, their previews and their versions as text.

use ipfs_cluster_protocol::{
    api::site::{PreviewInfo, SiteHealth, SiteInfo, VersionInfo},
    units::format_size,
};
use serde::Serialize;

use crate::output::{
    Text, format_time,
    table::{Align, Table, printable},
};

impl Text for SiteInfo {
    fn text(&self) -> String {
        format!("{}\n", printable(self.url.as_ref().unwrap_or(&self.host)))
    }
}

impl Text for PreviewInfo {
    fn text(&self) -> String {
        format!("{}\n", printable(self.url.as_ref().unwrap_or(&self.host)))
    }
}

fn describe_problems(host: &str, health: &SiteHealth) -> impl Iterator<Item = String> {
    health
        .problems
        .iter()
        .map(move |problem| printable(&format!("{host}: {}; {}", problem.message, problem.hint)))
}

/// Warns of the errors that visitors get, and of rules without their effect.
pub(super) fn print_problems(host: &str, health: &SiteHealth) {
    let lines = health
        .warnings
        .iter()
        .map(|line| printable(line))
        .chain(describe_problems(host, health));
    lines.for_each(|line| eprintln!("warning: {line}"));
}

fn summary(health: &SiteHealth) -> String {
    match (health.problems.is_empty(), health.checked) {
        (false, _) => "problem",
        (true, true) => "ok",
        (true, false) => "unchecked",
    }
    .to_owned()
}

/// Websites of the cluster.
#[derive(Serialize)]
#[serde(transparent)]
pub(super) struct SiteTable(pub(super) Vec<SiteInfo>);

impl Text for SiteTable {
    fn text(&self) -> String {
        let columns =
            ["HOST", "TARGET", "UPDATED", "PREVIOUS", "HEALTH"].map(|name| (name, Align::Left));
        let mut table = Table::new(&columns);
        for site in &self.0 {
            table.row([
                printable(&site.host),
                printable(&marked_target(&site.target, site.unpinned, site.denied)),
                format_time(site.updated_at.whole_seconds()),
                printable(site.previous.as_deref().unwrap_or("-")),
                summary(&site.health),
            ]);
        }
        let mut text = table.render();
        let previews = Vec::from_iter(self.0.iter().flat_map(|site| &site.previews));
        let mut table =
            Table::new(&["PREVIEW", "TARGET", "ENDS", "HEALTH"].map(|name| (name, Align::Left)));
        for preview in &previews {
            table.row([
                printable(&preview.host),
                printable(&preview.target),
                format_time(preview.expires_at.whole_seconds()),
                summary(&preview.health),
            ]);
        }
        if !previews.is_empty() {
            text.extend(["\n", &table.render()]);
        }
        let sites = self.0.iter().map(|site| (&site.host, &site.health));
        let all = sites.chain(
            previews
                .iter()
                .map(|preview| (&preview.host, &preview.health)),
        );
        let problems =
            Vec::from_iter(all.flat_map(|(host, health)| describe_problems(host, health)));
        if !problems.is_empty() {
            text.extend(["\n", &problems.join("\n"), "\n"]);
        }
        text
    }
}

/// Versions of a website.
#[derive(Serialize)]
#[serde(transparent)]
pub(super) struct VersionTable(pub(super) Vec<VersionInfo>);

impl Text for VersionTable {
    fn text(&self) -> String {
        let columns = ["VERSION", "DEPLOYED", "TARGET", "SIZE", "BY", "MESSAGE"];
        let mut table = Table::new(&columns.map(|name| (name, Align::Left)));
        for version in &self.0 {
            let live = if version.live { " (live)" } else { "" };
            table.row([
                format!("{}{live}", version.number),
                format_time(version.deployed_at.whole_seconds()),
                printable(&marked_target(
                    &version.target,
                    version.unpinned,
                    version.denied,
                )),
                version.size.map_or_else(|| "-".to_owned(), format_size),
                printable(version.by.as_deref().unwrap_or("-")),
                printable(&version.message),
            ]);
        }
        table.render()
    }
}

/// Returns a target with the cause for which the gateways cannot serve it.
pub(in crate::cmd) fn marked_target(target: &str, unpinned: bool, denied: bool) -> String {
    match (denied, unpinned) {
        (true, _) => format!("{target} (denied)"),
        (false, true) => format!("{target} (not pinned)"),
        (false, false) => target.to_owned(),
    }
}
