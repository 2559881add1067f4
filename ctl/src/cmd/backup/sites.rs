//! Websites in a backup. They have their own file, because Go IPFS Cluster reads the file of the pins.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read, Write},
    path::{Path, PathBuf},
};

use ipfs_cluster_ctl::client::Error;
use ipfs_cluster_protocol::api::{
    input::decode_file,
    site::{SetSiteRequest, parse_host, parse_target},
};

use super::{BackupArgs, RestoreArgs, is_stream, with_suffix};
use crate::{cmd::CommandContext, exit::CommandError};

/// Maximum size of the file in bytes.
const FILE_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Content of the file: targets by host.
pub(super) type Targets = BTreeMap<String, String>;

fn default_path(pins: &Path) -> PathBuf {
    with_suffix(pins, ".sites")
}

fn write(path: &Path, targets: &Targets) -> io::Result<()> {
    let text = serde_json::to_string_pretty(targets)? + "\n";
    if is_stream(path) {
        return fs::write(path, text);
    }
    let partial = with_suffix(path, ".partial");
    let mut file = File::create(&partial)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(partial, path)
}

fn read(path: &Path) -> io::Result<Targets> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take(FILE_BYTES_MAX)
        .read_to_end(&mut bytes)?;
    let targets: Targets = serde_json::from_slice(&decode_file(&bytes))?;
    let clean = targets
        .iter()
        .map(|(host, target)| Ok((parse_host(host)?, parse_target(target)?)));
    clean
        .collect::<Result<_, String>>()
        .map_err(io::Error::other)
}

/// Reads the websites of a backup. The backup of a cluster without websites has no such file.
pub(super) fn read_backup(args: &RestoreArgs) -> Result<Targets, CommandError> {
    let default = Some(default_path(&args.file)).filter(|path| path.exists());
    let Some(path) = args.sites.clone().or(default) else {
        return Ok(Targets::new());
    };
    read(&path)
        .map_err(|e| CommandError::local("reading the sites", format!("{}: {e}", path.display())))
}

pub(super) fn write_backup(targets: &Targets, args: &BackupArgs) -> Result<(), CommandError> {
    let count = targets.len();
    let default = default_path(&args.file);
    let path = match &args.sites {
        Some(path) => path,
        None if count == 0 && !default.exists() => return Ok(()),
        None if is_stream(&args.file) => {
            eprintln!("warning: the backup lacks {count} sites; add --sites FILE");
            return Ok(());
        }
        None => &default,
    };
    let name = path.display();
    write(path, targets)
        .map_err(|e| CommandError::local("writing the sites", format!("{name}: {e}")))?;
    eprintln!("{count} sites written to {name}.");
    Ok(())
}

impl CommandContext {
    pub(super) async fn site_targets(&self) -> Result<Targets, CommandError> {
        let sites = match self.client.sites().await {
            // Older peers have no websites.
            Err(Error::Api { code: 404, .. }) => Vec::new(),
            sites => sites?,
        };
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
