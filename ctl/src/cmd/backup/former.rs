//! Files with only the websites, the names or the rules of a backup.
//!
//! Versions before 0.4.0 read and write no others. People edit them, and Kubo reads the rules.

use std::{collections::BTreeMap, fs, path::Path};

use ipfs_cluster_ctl::client::{Client, Error};
use ipfs_cluster_protocol::{
    api::{
        backup::RecordBackup,
        deny::DenyRuleInfo,
        name::ExportedName,
        site::{SetSiteRequest, parse_host, parse_target},
    },
    deny::DenyRule,
    site::Site,
};

use super::{
    BackupArgs, RestoreArgs,
    companion::{Companion, json, or_default},
};
use crate::{
    cmd::{
        CommandContext,
        deny::{Rules, read_rules},
    },
    exit::CommandError,
};

const SITES: Companion = Companion {
    items: "sites",
    name: "sites",
    actions: ["reading the sites", "writing the sites"],
};
const NAMES: Companion = Companion {
    items: "names",
    name: "names",
    actions: ["reading the names", "writing the names"],
};
const RULES: Companion = Companion {
    items: "rules",
    name: "deny",
    actions: ["reading the rules", "writing the rules"],
};

/// Targets of websites by host.
type Targets = BTreeMap<String, String>;

/// Content for the three files.
pub(super) struct Lists {
    sites: Targets,
    names: Vec<ExportedName>,
    rules: Vec<DenyRuleInfo>,
}

async fn site_targets(client: &Client) -> Result<Targets, Error> {
    let sites = or_default(client.sites().await)?.into_iter();
    Ok(sites.map(|site| (site.host, site.target)).collect())
}

impl Lists {
    pub(super) fn of(backup: &RecordBackup) -> Self {
        let sites = backup
            .of_kind::<Site>()
            .into_iter()
            .filter(|site| site.preview.is_none());
        let mut rules = backup.of_kind::<DenyRule>();
        rules.sort_by_key(|rule| rule.added_at);
        Self {
            sites: sites.map(|site| (site.host, site.target)).collect(),
            names: backup.of_kind().iter().map(ExportedName::from).collect(),
            rules: rules.into_iter().map(DenyRuleInfo::from).collect(),
        }
    }

    /// Reads the lists of a peer that makes no backup with records.
    pub(super) async fn fetch(client: &Client) -> Result<Self, Error> {
        Ok(Self {
            sites: site_targets(client).await?,
            names: or_default(client.backup_names().await)?,
            rules: or_default(client.denylist().await)?.rules,
        })
    }

    /// Returns each file with its number of items and its text.
    fn files(&self) -> [(Companion, usize, String); 3] {
        let rules = self.rules.iter().map(DenyRuleInfo::to_line).collect();
        [
            (SITES, self.sites.len(), json(&self.sites)),
            (NAMES, self.names.len(), json(&self.names)),
            (RULES, self.rules.len(), rules),
        ]
    }

    /// Writes the files in the flags. Writes the others next to the pins, unless `only_flags` is set.
    pub(super) fn write(&self, args: &BackupArgs, only_flags: bool) -> Result<(), CommandError> {
        let flags = [&args.sites, &args.names, &args.deny];
        for ((file, count, text), flag) in self.files().into_iter().zip(flags) {
            if flag.is_some() || !only_flags {
                file.write(flag.as_deref(), &args.file, count, &text)?;
            }
        }
        if self.names.iter().any(|name| name.key.is_some()) {
            eprintln!(
                "The keys are encrypted. Save names.key from the configuration directory of a peer \
                 in another place."
            );
        }
        Ok(())
    }
}

/// Content of the three files, to be restored.
#[derive(Default)]
pub(super) struct FormerFiles {
    sites: Targets,
    names: Vec<ExportedName>,
    rules: Rules,
}

impl FormerFiles {
    /// Reads the files that a flag names, and removes their kinds from `records`. Reads the files next
    /// to the pins only if the restore takes no records.
    pub(super) fn read(
        args: &RestoreArgs,
        mut records: Option<&mut RecordBackup>,
    ) -> Result<Self, CommandError> {
        let texts = records.as_deref().map(|records| Lists::of(records).files());
        let mut select = |number: usize, file: Companion, flag: Option<&Path>, kind: &str| {
            let path = file.existing(flag, &args.file)?;
            let (Some(texts), Some(records)) = (&texts, &mut records) else {
                if flag.is_none() {
                    eprintln!("note: taking the {} from {}", file.items, path.display());
                }
                return Some(path);
            };
            if flag.is_some() {
                records.records.retain(|record| record.kind != kind);
                return Some(path);
            }
            if fs::read(&path).is_ok_and(|text| text != texts[number].2.as_bytes()) {
                let (path, flag) = (path.display(), file.name);
                eprintln!(
                    "warning: {path} differs from the records; to restore it instead, add --{flag} {path}"
                );
            }
            None
        };
        let mut files = Self::default();
        if let Some(path) = select(0, SITES, args.sites.as_deref(), "site") {
            let targets: Targets = SITES.read_json(&path)?;
            let clean =
                |(host, target): (&String, &String)| Ok((parse_host(host)?, parse_target(target)?));
            let clean = targets.iter().map(clean).collect::<Result<_, String>>();
            files.sites = clean.map_err(|cause| SITES.invalid(&path, cause))?;
        }
        if let Some(path) = select(1, NAMES, args.names.as_deref(), "name") {
            files.names = NAMES.read_json(&path)?;
        }
        if let Some(path) = select(2, RULES, args.deny.as_deref(), "rule") {
            files.rules = read_rules(&path, "")?;
        }
        Ok(files)
    }

    /// Adds the records that these files can contain, for a peer that restores no records.
    pub(super) fn extend(&mut self, records: &RecordBackup) {
        let lists = Lists::of(records);
        self.sites.extend(lists.sites);
        self.names.extend(lists.names);
        for rule in lists.rules {
            self.rules.entry(rule.note).or_default().push(rule.rule);
        }
    }
}

impl CommandContext {
    pub(super) async fn restore_former(
        &self,
        files: FormerFiles,
        args: &RestoreArgs,
    ) -> Result<(), CommandError> {
        match files.rules.values().map(Vec::len).sum::<usize>() {
            0 => {}
            all if args.dry_run => eprintln!("{all} rules would be restored."),
            all => {
                let changed = self.set_denied(&files.rules, true).await?.changed;
                eprintln!("{changed} of {all} rules restored.");
            }
        }
        self.restore_sites(files.sites, args).await?;
        self.restore_names(&files.names, args.dry_run).await
    }

    async fn restore_sites(
        &self,
        mut targets: Targets,
        args: &RestoreArgs,
    ) -> Result<(), CommandError> {
        if targets.is_empty() {
            return Ok(());
        }
        let (all, current) = (targets.len(), site_targets(&self.client).await?);
        targets.retain(|host, target| {
            current
                .get(host)
                .is_none_or(|now| args.overwrite && now != target)
        });
        let count = targets.len();
        let rest = super::records::existing((all - count) as u64);
        if args.dry_run {
            eprintln!("{count} of {all} sites would be restored{rest}.");
            return Ok(());
        }
        // The peers fetch the content of the restored pins later.
        let force = true;
        for (host, target) in targets {
            self.client
                .set_site(&host, &SetSiteRequest { target, force })
                .await?;
        }
        eprintln!("{count} of {all} sites restored{rest}.");
        Ok(())
    }

    async fn restore_names(
        &self,
        names: &[ExportedName],
        dry_run: bool,
    ) -> Result<(), CommandError> {
        let all = names.len();
        if all == 0 {
            return Ok(());
        }
        if dry_run {
            eprintln!("{all} names would be restored.");
            return Ok(());
        }
        let mut conflicts = Vec::new();
        for name in names {
            // The records of the other names must not expire because of one missing key.
            match self.client.restore_name(name).await {
                Err(conflict @ Error::Api { code: 409, .. }) => conflicts.push(conflict),
                result => result?,
            }
        }
        eprintln!("{} of {all} names restored.", all - conflicts.len());
        let first = conflicts.into_iter().next();
        first.map_or(Ok(()), |conflict| Err(conflict.into()))
    }
}
