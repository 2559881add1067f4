//! `deny`: refuses content on all peers.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand};
use ipfs_cluster_ctl::client::Error;
use ipfs_cluster_protocol::{
    api::{
        deny::{
            DenyCheck, DenyRequest, DenyResult, DenylistInfo, RULES_PER_REQUEST_MAX, denied_cids,
            rule_lines,
        },
        input::{clean_value, decode_file},
        link::{ContentLink, plain_site_path, split_scheme},
        query::{escape_component, unescape},
    },
    units::format_count,
};

use super::{CommandContext, parse_link, pin_names::is_name, read_input};
use crate::{
    args::help,
    exit::{CommandError, ExitReason},
    output::{
        Encoding, Text, format_time,
        table::{Align, Table, printable},
        units::counted,
    },
};

/// Maximum size of a file with rules in bytes.
const FILE_BYTES_MAX: u64 = 128 * 1024 * 1024;

#[derive(Debug, Subcommand)]
pub(crate) enum DenyArgs {
    /// Refuse to serve, fetch, pin and announce content
    ///
    /// A rule also covers the paths below the content. The files there stay available by their own
    /// CIDs. The cluster stores only a hash of each rule. Exits with 4 if a path does not exist.
    Add {
        #[command(flatten)]
        rules: RuleArgs,
        /// Store this comment with the rules, such as the number of a complaint
        #[arg(long, default_value = "", hide_default_value = true)]
        note: String,
        /// Remove the pins of the CIDs, too, also those of live sites and names
        #[arg(long)]
        unpin: bool,
    },
    /// List the rules of the cluster, and the subscribed lists of the peer
    Ls,
    /// Show which list denies content; exit with code 4 if one does
    Check {
        /// Check these CIDs, names of pins, paths or links
        #[arg(required = true)]
        contents: Vec<String>,
    },
    /// Remove rules of the cluster
    Rm(RuleArgs),
}

/// Rules in the arguments and in a file.
#[derive(Debug, Args)]
pub(crate) struct RuleArgs {
    /// Use these CIDs, names of pins, /ipfs/CID/PATH, /ipns/NAME, links, or hashes of `deny ls`
    #[arg(required_unless_present = "from")]
    rules: Vec<String>,
    /// Read one rule from each line of this file, or of standard input (-)
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
}

/// First word of the output of `deny ls`, which people mistake for a file of rules.
const RULE_HEADING: &str = "RULE";

/// Rules by their notes.
pub(super) type Rules = BTreeMap<String, Vec<String>>;

/// Reads a file in the format of denylists. `note` applies to rules without their own note.
pub(super) fn read_rules(path: &Path, note: &str) -> Result<Rules, CommandError> {
    let action = "reading the rules";
    let invalid = |cause| CommandError::local(action, format!("{}: {cause}", path.display()));
    let file = read_input(action, path, FILE_BYTES_MAX)?;
    let (file, mut rules) = (decode_file(&file), Rules::new());
    for (number, line) in rule_lines(&file).map_err(invalid)? {
        let line = line.map_err(|cause| invalid(format!("line {number}: {cause}")))?;
        if number == 1 && line.rule == RULE_HEADING {
            return Err(invalid(
                "this is the table of `deny ls`; write a file of rules with `ipfs-cluster-ctl backup --deny FILE PATH`, which also writes a backup to PATH".to_owned(),
            ));
        }
        // Older peers decode only links. Newer ones decode each rule, so it must keep its meaning.
        let is_plain = |rule: &String| {
            !rule.contains(['%', '?', '*']) && !rule.contains("://") && rule.trim() == rule
        };
        let rule = unescape(line.rule).filter(is_plain);
        let rules = rules.entry(line.note().unwrap_or_else(|| note.to_owned()));
        rules
            .or_default()
            .push(rule.unwrap_or_else(|| line.rule.to_owned()));
    }
    Ok(rules)
}

/// Tells that links without a CID deny only their own address.
fn warn_of_addresses(rules: &Rules) {
    let path_of_name = |link: &str| {
        let path = split_scheme(link)
            .and(link.parse::<ContentLink>().ok())
            .map(|content| content.to_string());
        path.filter(|path| path.starts_with("/ipns/"))
            .or_else(|| plain_site_path(link))
    };
    let mut paths = rules
        .values()
        .flatten()
        .filter_map(|rule| path_of_name(clean_value(rule)));
    if let Some(first) = paths.next() {
        let others = match paths.count() as u64 {
            0 => String::new(),
            count => format!(" and {} more", format_count(count)),
        };
        eprintln!(
            "warning: a link without a CID denies only its address, here {}{others}; to deny the content at all addresses, use its CID",
            printable(&first)
        );
    }
}

/// Tells what added rules have not achieved. A missing path is a problem, because its content may still be served.
fn report_effect(rules: &Rules, result: &DenyResult) -> ExitReason {
    for path in &result.missing_paths {
        let effect = match path.starts_with("/ipns/") {
            true => "its rule only covers other versions and rewrites",
            false => "its rule denies no file",
        };
        eprintln!(
            "warning: {} does not exist, so {effect}; look up the name with `ipfs-cluster-ctl ls`",
            printable(path)
        );
    }
    if result.unchecked_paths > 0 {
        eprintln!(
            "warning: failed to look up {} in the content of the cluster; a rule with a typo denies no file",
            counted(result.unchecked_paths, "path")
        );
    }
    if let Some(removed) = result.unpinned {
        eprintln!("pins removed: {removed}");
        let mut rules = rules.values().flatten();
        match removed > 0 || rules.any(|rule| !denied_cids(rule).is_empty()) {
            true => eprintln!(
                "next: delete the blocks, which the trash no longer keeps: `ipfs-cluster-ctl ipfs gc`"
            ),
            false => eprintln!("note: --unpin removes only a pin whose own CID is a rule"),
        }
    }
    match result.missing_paths.is_empty() {
        true => ExitReason::Success,
        false => ExitReason::ProblemFound,
    }
}

fn is_unknown_name(error: &CommandError) -> bool {
    matches!(error, CommandError::Local { action, .. } if *action == "parsing cid")
}

/// Returns the result of several requests.
fn total(results: Vec<DenyResult>) -> DenyResult {
    let sum = |count: fn(&DenyResult) -> u64| results.iter().map(count).sum();
    DenyResult {
        changed: sum(|result| result.changed),
        unpinned: results
            .iter()
            .filter_map(|result| result.unpinned)
            .reduce(|a, b| a + b),
        unchecked_paths: sum(|result| result.unchecked_paths),
        missing_paths: results
            .into_iter()
            .flat_map(|result| result.missing_paths)
            .collect(),
    }
}

impl RuleArgs {
    fn read(self, note: &str) -> Result<Rules, CommandError> {
        let file = self.from.map(|path| read_rules(&path, note));
        let mut rules = file.transpose()?.unwrap_or_default();
        if rules.is_empty() && self.rules.is_empty() {
            return Err(CommandError::local(
                "reading the rules",
                "the file contains no rule",
            ));
        }
        rules.entry(note.to_owned()).or_default().extend(self.rules);
        Ok(rules)
    }
}

impl CommandContext {
    pub(super) async fn deny(&self, command: Option<DenyArgs>) -> Result<ExitReason, CommandError> {
        match command {
            None => return Ok(help(&["deny"])),
            Some(DenyArgs::Add {
                mut rules,
                note,
                unpin,
            }) => {
                self.replace_names(&mut rules.rules, unpin).await?;
                let rules = rules.read(&note)?;
                let result = match unpin {
                    true => self.deny_and_unpin(&rules).await?,
                    false => self.set_denied(&rules, true).await?,
                };
                self.encoding.print(&result)?;
                warn_of_addresses(&rules);
                return Ok(report_effect(&rules, &result));
            }
            Some(DenyArgs::Ls) => {
                let found = self.client.denylist().await?;
                if self.encoding == Encoding::Lines {
                    self.encoding.print_line(&found.rules)?;
                    self.encoding.print_line(&found.lists)?;
                } else {
                    self.encoding.print(&found)?;
                }
            }
            Some(DenyArgs::Check { mut contents }) => {
                self.replace_names(&mut contents, false).await?;
                let mut exit = ExitReason::Success;
                for content in contents {
                    let checked = self.client.check_denied(&content).await?;
                    self.encoding.print(&checked)?;
                    if checked.denied_by.is_some() {
                        exit = ExitReason::ProblemFound;
                    }
                }
                return Ok(exit);
            }
            Some(DenyArgs::Rm(mut rules)) => {
                self.replace_names(&mut rules.rules, false).await?;
                let result = self.set_denied(&rules.read("")?, false).await?;
                self.encoding.print(&result)?;
                if result.changed == 0 {
                    eprintln!("next: find the list with the rule: `ipfs-cluster-ctl deny check`");
                }
            }
        }
        Ok(ExitReason::Success)
    }

    /// Returns the CID of a name, or the path below it with its escapes.
    async fn rule_of_name(&self, text: &str) -> Result<String, CommandError> {
        let cid = self.cid(text).await;
        if cid.as_ref().is_err_and(is_unknown_name)
            && text.contains('/')
            && let Some(content) = self.named_path(text).await?
        {
            return Ok(Vec::from_iter(content.path.split('/').map(escape_component)).join("/"));
        }
        Ok(cid?.to_string())
    }

    /// Replaces the names of pins by their CIDs, and prints these, because a rule stores only a hash.
    async fn replace_names(&self, rules: &mut [String], unpins: bool) -> Result<(), CommandError> {
        let is_other = |rule: &&mut String| !rule.starts_with('/') && parse_link(rule).is_err();
        for rule in rules.iter_mut().filter(is_other) {
            // Anybody who may pin could give a pin a valid rule as its name.
            let checked = self.client.check_denied(rule).await;
            if !checked.is_err_and(|error| error.status() == 400) {
                continue;
            }
            let cid = match self.rule_of_name(rule).await {
                Ok(cid) => cid,
                // The peer explains a mistyped CID or link.
                Err(error) if is_unknown_name(&error) && !is_name(rule) => continue,
                Err(CommandError::Local { text, hint, .. }) => {
                    let other = "for a site or a path, use /ipns/NAME or /ipfs/CID/PATH".to_owned();
                    let hint = Some(Vec::from_iter(hint.into_iter().chain([other])).join("; "));
                    // The peer has refused the text as a rule, which decides the exit code.
                    let (code, message) = (400, format!("invalid rule: {text}"));
                    return Err(Error::Api {
                        code,
                        message,
                        hint,
                    }
                    .into());
                }
                Err(error) => return Err(error),
            };
            let meaning = format!("\"{}\" stands for {cid}", printable(rule));
            if unpins {
                let text = format!("--unpin has no undo, and takes no name: {meaning}");
                let hint = match cid.starts_with('/') {
                    true => "omit --unpin, because the rule for a path removes no pin".to_owned(),
                    false => format!(
                        "check its owners with `ipfs-cluster-ctl pin ls {cid}`, and repeat the command with the CID"
                    ),
                };
                return Err(CommandError::local("selecting the pin", text).with_hint(hint));
            }
            eprintln!("note: {meaning}");
            *rule = cid;
        }
        Ok(())
    }

    pub(super) async fn set_denied(
        &self,
        rules: &Rules,
        denied: bool,
    ) -> Result<DenyResult, Error> {
        let mut results = Vec::new();
        for request in requests(rules) {
            let result = match denied {
                true => self.client.deny(&request).await,
                false => self.client.remove_deny_rules(&request).await,
            };
            if result.is_err() && !results.is_empty() {
                let changed = counted(total(results).changed, "rule");
                eprintln!(
                    "note: only {changed} changed, and nothing else; remove the cause of the error, and repeat the command"
                );
                return result;
            }
            results.push(result?);
        }
        Ok(total(results))
    }

    async fn deny_and_unpin(&self, rules: &Rules) -> Result<DenyResult, Error> {
        // The unpins have no undo, so the peer first has to accept all rules.
        let added = match requests(rules).count() {
            1 => None,
            _ => Some(self.set_denied(rules, true).await?),
        };
        let mut results = Vec::new();
        for request in requests(rules) {
            let mut result = self.client.deny_and_unpin(&request).await?;
            if result.unpinned.is_none() {
                result.unpinned = Some(self.unpin_denied(&request.rules).await?);
            }
            results.push(result);
        }
        let result = total(results);
        let unpinned = result.unpinned;
        Ok(DenyResult {
            unpinned,
            ..added.unwrap_or(result)
        })
    }

    /// Removes the pins through an older peer, whose cluster has no claims. Returns their number.
    async fn unpin_denied(&self, rules: &[String]) -> Result<u64, Error> {
        let mut removed = 0;
        for cid in rules.iter().flat_map(|rule| denied_cids(rule)) {
            match self.client.unpin(cid).await {
                Ok(_) => removed += 1,
                Err(Error::Api { code: 404, .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(removed)
    }
}

/// Divides rules into requests.
fn requests(rules: &Rules) -> impl Iterator<Item = DenyRequest> {
    rules.iter().flat_map(|(note, rules)| {
        rules
            .chunks(RULES_PER_REQUEST_MAX)
            .map(move |rules| DenyRequest {
                rules: rules.to_vec(),
                note: note.clone(),
            })
    })
}

impl Text for DenyResult {
    fn text(&self) -> String {
        format!("rules changed: {}\n", format_count(self.changed))
    }
}

impl Text for DenyCheck {
    fn text(&self) -> String {
        let path = printable(&self.path);
        match &self.denied_by {
            Some(list) => format!("{path} is denied by {}\n", printable(list)),
            None => format!("{path} is allowed\n"),
        }
    }
}

impl Text for DenylistInfo {
    fn text(&self) -> String {
        let mut rules =
            Table::new(&[RULE_HEADING, "ADDED", "NOTE"].map(|name| (name, Align::Left)));
        for rule in &self.rules {
            let added = format_time(rule.added_at.whole_seconds());
            rules.row([printable(&rule.rule), added, printable(&rule.note)]);
        }
        if self.lists.is_empty() {
            return rules.render();
        }
        let columns = ["LIST", "RULES", "INVALID LINES", "UPDATED", "ERROR"];
        let mut lists = Table::new(&columns.map(|name| (name, Align::Left)));
        for list in &self.lists {
            let updated = list.updated_at.map(|at| format_time(at.whole_seconds()));
            lists.row([
                printable(&list.source),
                format_count(list.rules),
                format_count(list.invalid_lines),
                updated.unwrap_or_else(|| "never".to_owned()),
                printable(list.error.as_deref().unwrap_or("-")),
            ]);
        }
        format!("{}\n{}", rules.render(), lists.render())
    }
}
