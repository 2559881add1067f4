//! Sources that contain content: CAR files, and the directories of `export`.
//!
//! [`upload`] sends the blocks of some pins without pinning them, and the pins follow with their
//! options. Content that the cluster already holds is not sent again.

mod car_files;
mod exports;
mod only;
mod upload;

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use ipfs_cluster_ctl::files::{
    archives::is_archive,
    export::{
        BACKUPS, Backup, MANIFEST, Manifest, export_of_backup, is_named_by_export, read_manifest,
    },
};

pub(super) use self::only::OnlyFlags;
use super::{account::Account, lists::Lists};
use crate::{
    cmd::{CommandContext, bulk::BulkJob},
    exit::CommandError,
    output::{advice::shell_word, units::counted},
};

/// Maximum number of nested directories with archives.
const DEPTH_MAX: usize = 16;

/// Directory of `export` with one of its backups.
struct Export {
    dir: PathBuf,
    manifest: Option<Manifest>,
    backup: Backup,
}

impl Export {
    /// Returns `None` unless the path is an export or a directory in its `backups`.
    fn open(path: &Path) -> Result<Option<Self>, CommandError> {
        if let Some((backup, dir)) = export_of_backup(path) {
            let (manifest, backup) = (None, Backup::open(&backup)?);
            return Ok(Some(Self {
                dir,
                manifest,
                backup,
            }));
        }
        // A directory of archives may have the manifest of another program.
        if !path.join(BACKUPS).is_dir() && !matches!(read_manifest(path), Ok(Some(_))) {
            return Ok(None);
        }
        let Some(manifest) = read_manifest(path)? else {
            let text = format!("{} has no {MANIFEST}, so it is unfinished", path.display());
            let hint = format!("finish the backup, or restore the latest directory in {BACKUPS}");
            return Err(CommandError::local("reading the backup", text).with_hint(hint));
        };
        Ok(Some(Self {
            dir: path.to_owned(),
            backup: Backup::of(path, &manifest)?,
            manifest: Some(manifest),
        }))
    }
}

/// Returns whether a file is an archive, or a damaged one.
fn is_car_file(path: &Path) -> bool {
    let extension = path.extension().unwrap_or_default();
    path.is_file() && (extension.eq_ignore_ascii_case("car") || is_archive(path))
}

/// Adds the archives in a directory to `cars`, and its other visible files to `others`.
fn find_files(
    dir: &Path,
    depth: usize,
    cars: &mut Vec<PathBuf>,
    others: &mut Vec<PathBuf>,
) -> Result<(), CommandError> {
    let failed = |e| CommandError::local("reading the source", format!("{}: {e}", dir.display()));
    let entries = fs::read_dir(dir).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let mut entries = entries.map_err(failed)?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let path = entry.path();
        // macOS writes a hidden file with the same extension next to each file.
        let is_hidden = entry.file_name().as_encoded_bytes().starts_with(b".");
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) && depth < DEPTH_MAX {
            find_files(&path, depth + 1, cars, others)?;
        } else if is_archive(&path) || (!is_hidden && is_car_file(&path)) {
            cars.push(path);
        } else if !is_hidden {
            others.push(path);
        }
    }
    Ok(())
}

/// Fails for the archives of an intact export. They lack its options, and contain removed pins.
fn check_not_of_export(cars: &[PathBuf], account: &mut Account) -> Result<(), CommandError> {
    let dirs = cars.iter().filter(|path| is_named_by_export(path));
    for dir in BTreeSet::from_iter(dirs.map(|path| path.with_file_name("."))) {
        let name = dir.components().as_path().display();
        match Export::open(&dir) {
            Ok(None) => {}
            Ok(Some(_)) => {
                let text =
                    format!("{name} is a backup, whose archives lack names, options and sites");
                let hint = format!("run `ipfs-cluster-ctl restore {}`", shell_word(&name));
                return Err(CommandError::local("reading the source", text).with_hint(hint));
            }
            Err(_) => {
                let problem = format!(
                    "the archives in {name} lack the names, options and sites of their backup"
                );
                account.add_gap(
                    0,
                    problem,
                    format!("restore a directory in {name}/{BACKUPS}"),
                );
            }
        }
    }
    Ok(())
}

/// Returns whether a path is an export, which may be damaged.
pub(super) fn is_export(path: &Path) -> bool {
    path.is_dir() && !matches!(Export::open(path), Ok(None))
}

impl CommandContext {
    /// Imports the archives and exports among the paths, and removes them. Returns `false` after an
    /// interruption.
    pub(super) async fn import_archives(
        &self,
        job: &BulkJob,
        lists: &mut Lists,
        only: &OnlyFlags,
        account: &mut Account,
    ) -> Result<bool, CommandError> {
        let (mut exports, mut cars) = (Vec::new(), Vec::new());
        for path in lists
            .paths
            .extract_if(.., |path| path.is_dir() || is_car_file(path))
        {
            if path.is_file() {
                cars.push(path);
            } else if let Some(export) = Export::open(&path)? {
                exports.push(export);
            } else {
                let (mut others, before) = (Vec::new(), cars.len());
                find_files(&path, 0, &mut cars, &mut others)?;
                if cars.len() == before {
                    let text = format!("{} contains no CAR files and no backup", path.display());
                    let hint = "upload plain files with `ipfs-cluster-ctl add -r`";
                    return Err(CommandError::local("reading the source", text).with_hint(hint));
                }
                if let Some(first) = others.first() {
                    let (files, first) =
                        (counted(others.len() as u64, "other file"), first.display());
                    let problem = format!("the CAR archives are next to {files}, such as {first}");
                    account.add_gap(0, problem, "unpack them, or name only the archives");
                }
            }
        }
        check_not_of_export(&cars, account)?;
        let has_others = !lists.is_empty() || !cars.is_empty();
        let selections = only.select(self, &exports, has_others).await?;
        account.is_of_tenant = self.tenant.is_some() && !exports.is_empty();
        let imported = async {
            // The rules of an export could reject other content.
            let mut goes_on = self.import_car_files(job, &cars, lists, account).await?;
            for part in selections {
                goes_on = goes_on && self.import_export(job, part, account).await?;
            }
            if account.is_selection && !account.left_out.is_empty() {
                let problem = "selected pins are expired or unfinished".to_owned();
                account.add_gap(0, problem, "to get one back nevertheless, select it with --only CID, and an unfinished one without --tenant");
            }
            Ok(goes_on)
        };
        tokio::select! {
            biased;
            Ok(()) = tokio::signal::ctrl_c() => {
                eprintln!("the import is unfinished\nnext: repeat the command to continue");
                Ok(false)
            }
            imported = Box::pin(imported) => imported,
        }
    }
}
