//! Websites in a backup.

use std::collections::BTreeMap;

use ipfs_cluster_protocol::api::site::{SetSiteRequest, parse_host, parse_target};

use super::{
    BackupArgs, RestoreArgs,
    companion::{Companion, json, or_default},
};
use crate::{cmd::CommandContext, exit::CommandError};

const FILE: Companion = Companion {
    items: "sites",
    name: "sites",
    actions: ["reading the sites", "writing the sites"],
};

/// Content of the file: targets by host.
pub(super) type Targets = BTreeMap<String, String>;

pub(super) fn read_backup(args: &RestoreArgs) -> Result<Targets, CommandError> {
    let Some(path) = FILE.existing(args.sites.as_deref(), &args.file) else {
        return Ok(Targets::new());
    };
    let targets: Targets = FILE.read_json(&path)?;
    let clean = targets
        .iter()
        .map(|(host, target)| Ok((parse_host(host)?, parse_target(target)?)));
    let clean = clean.collect::<Result<_, String>>();
    clean.map_err(|cause| FILE.invalid(&path, cause))
}

pub(super) fn write_backup(targets: &Targets, args: &BackupArgs) -> Result<(), CommandError> {
    FILE.write(
        args.sites.as_deref(),
        &args.file,
        targets.len(),
        &json(targets)?,
    )
}

impl CommandContext {
    pub(super) async fn site_targets(&self) -> Result<Targets, CommandError> {
        let sites = or_default(self.client.sites().await)?;
        Ok(sites
            .into_iter()
            .map(|site| (site.host, site.target))
            .collect())
    }

    pub(super) async fn restore_sites(
        &self,
        mut targets: Targets,
        args: &RestoreArgs,
    ) -> Result<(), CommandError> {
        if targets.is_empty() {
            return Ok(());
        }
        let (all, current) = (targets.len(), self.site_targets().await?);
        targets.retain(|host, target| {
            current
                .get(host)
                .is_none_or(|now| args.overwrite && now != target)
        });
        let count = targets.len();
        if args.dry_run {
            eprintln!("{count} of {all} sites would be restored.");
            return Ok(());
        }
        // The peers fetch the content of the restored pins later.
        let force = true;
        for (host, target) in targets {
            self.client
                .set_site(&host, &SetSiteRequest { target, force })
                .await?;
        }
        eprintln!("{count} of {all} sites restored.");
        Ok(())
    }
}
