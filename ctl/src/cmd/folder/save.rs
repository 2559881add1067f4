//! `folder save`: uploads the changes of a directory, and keeps the cache of its files.

use std::{
    fs, io,
    os::unix::{ffi::OsStrExt, fs::DirBuilderExt},
    path::{Path, PathBuf},
};

use ipfs_cluster_ctl::{
    client::{
        EntryContent, Error,
        upload::{FileCache, UploadEvent, UploadGoal, UploadJob, UploadReport},
    },
    files::partial_file::replace_file,
};
use ipfs_cluster_protocol::{
    api::{
        add::{AddParams, CidProfile},
        folder::{FolderInfo, Retention, VersionOptions},
        pin::PinOptions,
    },
    site::target_root,
    units::format_size,
};
use sha2::{Digest, Sha256};

use super::{
    RetentionFlags,
    expiry::Expiry,
    parse_name,
    text::{Saved, describe_versions},
};
use crate::{
    cmd::{
        CommandContext,
        flags::{ImportFlags, PlacementFlags, WalkFlags, metadata},
        tree::{UploadTree, note_omitted},
        undo::Undo,
        upload::{UploadDisplay, with_unpin_hint},
    },
    exit::{CommandError, ExitReason},
    output::{table::printable, units::counted},
};

/// Number of versions of a folder whose caches stay, so that one directory can go to several clusters or tenants.
const CACHES_MAX: usize = 4;

const NOTES: &str = "\
To continue after an interruption, repeat the command. The exit code is 4 if a file has changed,
vanished or was unreadable during the run.";

/// Arguments of `folder save`.
#[derive(Debug, clap::Args)]
#[command(after_help = NOTES)]
pub(crate) struct SaveArgs {
    /// Store this directory
    directory: PathBuf,
    /// Store it under this name, such as photos
    #[arg(value_parser = parse_name)]
    name: String,
    /// Describe the version with this text
    #[arg(short, long, default_value = "", hide_default_value = true)]
    message: String,
    #[command(flatten)]
    retention: RetentionFlags,
    /// Read all files, and make the peers hash the blocks that they have
    #[arg(long)]
    read_all: bool,
    /// Store a directory without files; by default, this counts as a disk that is not mounted
    #[arg(long)]
    allow_empty: bool,
    /// Store this many copies; -1 for one copy on each peer, 0 for as many as before
    #[arg(
        long,
        value_name = "N",
        default_value_t = 0,
        hide_default_value = true,
        allow_negative_numbers = true
    )]
    replication: i32,
    /// Add metadata to the pins of this and later versions; can be repeated
    #[arg(long)]
    metadata: Vec<String>,
    #[command(flatten)]
    placement: PlacementFlags,
    #[command(flatten)]
    walk: WalkFlags,
    #[command(flatten, next_help_heading = "Format of the files")]
    import: ImportFlags,
}

impl SaveArgs {
    fn params(&self, default: Option<CidProfile>) -> Result<AddParams, CommandError> {
        let options = PinOptions {
            replication_factor_min: self.replication,
            replication_factor_max: self.replication,
            metadata: self.placement.add_to(metadata(&self.metadata)?)?,
            ..PinOptions::default()
        };
        self.import.apply(
            AddParams {
                options,
                ..AddParams::default()
            },
            default,
        )
    }

    fn read_files(&self, params: &AddParams) -> Result<UploadTree, CommandError> {
        let failed = |cause: &dyn std::fmt::Display| {
            CommandError::local(
                "reading folder",
                format!("{}: {cause}", self.directory.display()),
            )
        };
        if !fs::metadata(&self.directory)
            .map_err(|e| failed(&e))?
            .is_dir()
        {
            return Err(failed(&"not a directory")
                .with_hint("store a single file with `ipfs-cluster-ctl add`"));
        }
        let (mut walk, mut tree) = (self.walk.walk(true, false, params)?, UploadTree::default());
        (walk.dereference_args, tree.problems) = (true, Some(Vec::new()));
        walk.add_path(&self.directory, &mut tree)
            .map_err(|e| failed(&e))?;
        note_omitted(std::slice::from_ref(&tree));
        if !self.allow_empty
            && tree
                .uploads
                .iter()
                .all(|exact| matches!(exact.entry.content, EntryContent::Directory))
        {
            return Err(failed(&"no readable files")
                .with_hint("check that the disk is mounted, or use --allow-empty"));
        }
        Ok(tree)
    }

    /// Returns the directory with the caches of the folder. Each file has the CID of its version as its name.
    fn cache_directory(&self) -> io::Result<PathBuf> {
        // The parent stays the same for snapshots with a date in their names.
        let parent = fs::canonicalize(self.directory.join(".."))?;
        let place = hex::encode(&Sha256::digest(parent.as_os_str().as_bytes())[..4]);
        Ok(crate::cmd::cache_directory()?
            .join("folders")
            .join(format!("{}-{place}", self.name)))
    }
}

fn with_quota_hint(mut error: Error, folder: Option<&FolderInfo>) -> Error {
    if error.is_over_quota()
        && let (
            Error::Api { hint, .. },
            Some(FolderInfo {
                name,
                versions: 2..,
                ..
            }),
        ) = (&mut error, folder)
    {
        *hint = Some(format!(
            "the quota needs room for one more version; raise it, or save less; `ipfs-cluster-ctl folder set --keep N {name}` frees only what old versions do not share with the newest"
        ));
    }
    error
}

fn write_cache(directory: &Path, name: &str, cache: &FileCache) -> io::Result<()> {
    // The CIDs give access to the files.
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)?;
    replace_file(&directory.join(name), &cache.to_bytes())?;
    let mut others = Vec::from_iter(
        fs::read_dir(directory)?
            .flatten()
            .filter(|file| file.file_name() != name),
    );
    others.sort_by_cached_key(|file| file.metadata().and_then(|meta| meta.modified()).ok());
    others
        .iter()
        .rev()
        .skip(CACHES_MAX - 1)
        .try_for_each(|file| fs::remove_file(file.path()))
}

impl CommandContext {
    pub(super) async fn save_folder(&self, args: &SaveArgs) -> Result<ExitReason, CommandError> {
        let (params, mut version) = (args.params(None)?, VersionOptions::default());
        (version.message, version.retention) = (args.message.clone(), args.retention.parse()?);
        let tree = args.read_files(&params)?;
        let mut display = UploadDisplay::new(tree.bytes);
        for (path, error) in tree.problems.into_iter().flatten() {
            match (error.kind(), error.raw_os_error()) {
                (io::ErrorKind::InvalidInput, None) => eprintln!(
                    "note: left out {}, a pipe, socket or device",
                    printable(&path.to_string_lossy())
                ),
                _ => display.problem(&path, &error.into()),
            }
        }
        version.is_incomplete = display.problems > 0;
        let (retention, lacks_files) = (version.retention, version.is_incomplete);
        let mut job = UploadJob::new(
            tree.uploads,
            args.params(self.client.cid_profile().await?)?,
            UploadGoal::Folder(args.name.clone(), version),
        );
        let before = self.client.latest_folder(&args.name).await?;
        let expiry = Expiry::new(self, before.as_ref(), retention).await?;
        let base = before
            .as_ref()
            .and_then(|folder| target_root(&folder.newest.target));
        let caches = args.cache_directory();
        let cached = base
            .filter(|_| !args.read_all)
            .and_then(|base| fs::read(caches.as_ref().ok()?.join(base.to_string())).ok());
        job.cache = cached
            .and_then(|bytes| FileCache::from_bytes(&bytes))
            .unwrap_or_default();
        let mut show = |event| match event {
            // An incomplete version ends no other one.
            UploadEvent::Pinning { is_incomplete, .. } if is_incomplete || lacks_files => Ok(()),
            UploadEvent::Pinning { root, .. } => expiry.announce(root, &display.bar),
            event => display.show(&event),
        };
        let report = self
            .client
            .upload(job, &mut show)
            .await
            .map_err(|error| with_unpin_hint(with_quota_hint(error, before.as_ref()).into()))?;
        display.bar.finish_and_clear();
        if let Err(error) = caches
            .and_then(|directory| write_cache(&directory, &report.root.to_string(), &report.cache))
        {
            eprintln!(
                "warning: the next run reads all files, because the cache was not written: {error}; set XDG_CACHE_HOME"
            );
        }
        let [all, read, sent] = [tree.bytes, report.read_bytes, report.sent_bytes].map(format_size);
        match report.read_bytes > tree.bytes {
            true => eprintln!("read {read} in several passes over {all}, sent {sent}"),
            false => eprintln!("read {read} of {all}, sent {sent}"),
        }
        self.print_saved(args, &report, before.as_ref(), &expiry.undo)
            .await?;
        if display.problems == 0 {
            return Ok(ExitReason::Success);
        }
        eprintln!(
            "next: check the {} above, or use --ignore, and save again",
            counted(display.problems, "path")
        );
        Ok(ExitReason::ProblemFound)
    }

    async fn print_saved(
        &self,
        args: &SaveArgs,
        report: &UploadReport,
        before: Option<&FolderInfo>,
        undo: &Undo<'_>,
    ) -> Result<(), CommandError> {
        // Another client may have added a version since.
        let latest = self.client.folder_history(&args.name, u64::MAX, 32).await?;
        let own = latest
            .into_iter()
            .find(|version| target_root(&version.target) == Some(report.root));
        let gone = || {
            Error::Upload(format!(
                "another client has already removed the version with {}",
                report.root
            ))
        };
        let (own, folder) = own
            .zip(self.client.folder(&args.name).await?)
            .ok_or_else(gone)?;
        let unchanged = before.is_some_and(|before| before.newest.number == own.number);
        self.encoding.print(&Saved {
            name: &args.name,
            version: own.number,
            cid: report.root,
            unchanged,
            incomplete: own.incomplete,
            read_bytes: report.read_bytes,
            sent_bytes: report.sent_bytes,
        })?;
        let options = args.params(None)?.options;
        if unchanged && !args.message.is_empty() && args.message != own.message {
            eprintln!("note: the message is not stored, because there is no new version");
        }
        if unchanged && (args.replication != 0 || !options.metadata.is_empty()) {
            eprintln!("note: without a new version, the options can only add copies and metadata");
        }
        eprintln!("{}", describe_versions(&folder));
        let has_expired =
            before.is_some_and(|before| folder.versions < before.versions + u64::from(!unchanged));
        if has_expired {
            eprintln!("older versions went to the trash");
        }
        if folder.retention != Retention::default() {
            let removes = async || self.ends_version(&args.name, folder.retention).await;
            Box::pin(undo.announce_pending(removes)).await;
            match has_expired {
                true => undo.finish_after_expiry().await,
                false => undo.finish(None).await,
            }
        }
        Ok(())
    }
}
