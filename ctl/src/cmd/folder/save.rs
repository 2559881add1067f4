//! `folder save`: uploads the changes of a directory, and keeps the cache of its files.

use std::{
    cmp::Reverse,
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
        site::VersionInfo,
    },
    id::Cid,
    placement::TOO_LARGE,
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

/// Maximum number of rounds of a save. A further one follows if another run has ended meanwhile.
const ROUNDS_MAX: u32 = 3;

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
            metadata: self.placement.add_to_version(metadata(&self.metadata)?)?,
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

    fn unreadable(&self, cause: impl std::fmt::Display) -> CommandError {
        let cause = format!("{}: {cause}", self.directory.display());
        CommandError::local("reading folder", cause)
    }

    fn check_directory(&self) -> Result<(), CommandError> {
        let meta = fs::metadata(&self.directory).map_err(|e| self.unreadable(e))?;
        if !meta.is_dir() {
            return Err(self
                .unreadable("not a directory")
                .with_hint("store a single file with `ipfs-cluster-ctl add`"));
        }
        Ok(())
    }

    fn read_files(&self, params: &AddParams) -> Result<UploadTree, CommandError> {
        let (mut walk, mut tree) = (self.walk.walk(true, false, params)?, UploadTree::default());
        (walk.dereference_args, tree.problems) = (true, Some(Vec::new()));
        walk.add_path(&self.directory, &mut tree)
            .map_err(|e| self.unreadable(e))?;
        note_omitted(std::slice::from_ref(&tree));
        if !self.allow_empty
            && !tree
                .uploads
                .iter()
                .any(|exact| matches!(exact.entry.content, EntryContent::File(_)))
        {
            return Err(self
                .unreadable("no readable files")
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

    /// Gives a job the cache of the newest version. Without that, the job compares all files with the closest other one.
    fn read_cache(&self, folder: Option<&FolderInfo>, job: &mut UploadJob) {
        let Ok(directory) = self.cache_directory() else {
            return;
        };
        let read = |path: &PathBuf| FileCache::from_bytes(&fs::read(path).ok()?);
        let base = folder.and_then(|folder| Some(target_root(&folder.newest.target)?.to_string()));
        let of_base = base.as_ref().and_then(|base| read(&directory.join(base)));
        job.read_all = self.read_all || of_base.is_none();
        let closest = || {
            // A failing disk may be mounted at another place now.
            let mut places = list_files(directory.parent()?);
            places.retain(|place| {
                let name = place
                    .file_name()
                    .and_then(|name| name.to_str()?.rsplit_once('-'));
                name.is_some_and(|(name, _)| name == self.name)
            });
            places.sort_by_key(|place| *place != directory);
            let of_base = places
                .iter()
                .filter_map(|place| Some(place.join(base.as_ref()?)));
            let others = places.iter().flat_map(|place| list_files(place));
            of_base.chain(others).find_map(|path| read(&path))
        };
        job.cache = of_base.or_else(closest).unwrap_or_default();
    }

    fn keep_cache(&self, report: &UploadReport) {
        let write = |dir: PathBuf| match write_cache(&dir, &report.root.to_string(), &report.cache)
        {
            // Another run has renamed or removed a file.
            Err(error) if error.kind() == io::ErrorKind::NotFound && dir.is_dir() => Ok(()),
            written => written,
        };
        if let Err(error) = self.cache_directory().and_then(write) {
            eprintln!(
                "warning: the next run reads all files, because the cache was not written: {error}; set XDG_CACHE_HOME"
            );
        }
    }
}

fn print_traffic(bytes: u64, report: &UploadReport) {
    let [all, read, sent] = [bytes, report.read_bytes, report.sent_bytes].map(format_size);
    match report.read_bytes > bytes {
        true => eprintln!("read {read} in several passes over {all}, sent {sent}"),
        false => eprintln!("read {read} of {all}, sent {sent}"),
    }
}

fn with_limit_hint(mut error: Error, folder: Option<&FolderInfo>) -> Error {
    let is_over_quota = error.is_over_quota();
    let (Error::Api { message, hint, .. }, Some(folder)) = (&mut error, folder) else {
        return error;
    };
    if is_over_quota && folder.versions > 1 {
        *hint = Some(format!(
            "the quota needs room for one more version; raise it, or save less; `ipfs-cluster-ctl folder set --keep N {}` frees only what old versions do not share with the newest",
            folder.name
        ));
    } else if message.contains(TOO_LARGE) {
        let step = "a folder remembers its limit; save less, or once with a higher --max-size";
        *hint = Some(step.to_owned());
    }
    error
}

/// Starts the display with the problems of the walk.
fn display_of(tree: &mut UploadTree) -> UploadDisplay {
    let mut display = UploadDisplay::new(tree.bytes);
    for (path, error) in tree.problems.take().into_iter().flatten() {
        match (error.kind(), error.raw_os_error()) {
            (io::ErrorKind::InvalidInput, None) => eprintln!(
                "note: left out {}, a pipe, socket or device",
                printable(&path.to_string_lossy())
            ),
            _ => display.problem(&path, &error.into()),
        }
    }
    display
}

fn write_cache(directory: &Path, name: &str, cache: &FileCache) -> io::Result<()> {
    // The CIDs give access to the files.
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)?;
    replace_file(&directory.join(name), &cache.to_bytes())?;
    let mut others = list_files(directory);
    others.retain(|path| !path.ends_with(name));
    others
        .iter()
        .skip(CACHES_MAX - 1)
        .try_for_each(fs::remove_file)
}

/// Returns the entries of a directory, the latest first, or none if it is unreadable.
fn list_files(directory: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths = Vec::from_iter(files.map(|file| file.path()));
    paths.sort_by_cached_key(|path| Reverse(path.metadata().and_then(|meta| meta.modified()).ok()));
    paths
}

impl CommandContext {
    pub(super) async fn save_folder(&self, args: &SaveArgs) -> Result<ExitReason, CommandError> {
        let (params, mut version) = (args.params(None)?, VersionOptions::default());
        (version.message, version.retention) = (args.message.clone(), args.retention.parse()?);
        args.check_directory()?;
        for round in 1..=ROUNDS_MAX {
            let saved = self.save_round(args, &params, version.clone(), round);
            if let Some(reason) = Box::pin(saved).await? {
                return Ok(reason);
            }
        }
        eprintln!("next: let only one run save this folder at a time, and save again");
        Ok(ExitReason::ProblemFound)
    }

    /// Returns `None` if the cluster takes the version for incomplete, although the round has read all files.
    async fn save_round(
        &self,
        args: &SaveArgs,
        params: &AddParams,
        mut version: VersionOptions,
        round: u32,
    ) -> Result<Option<ExitReason>, CommandError> {
        let before = self.client.begin_version(&args.name, &mut version).await?;
        let mut tree = args.read_files(params)?;
        let mut display = display_of(&mut tree);
        version.is_incomplete = display.is_incomplete;
        let mut params = args.params(self.client.cid_profile().await?)?;
        // The first round has applied the flags as far as they weaken nothing that is newer.
        if round > 1 && before.is_some() {
            (params.options, version.retention) = Default::default();
        }
        let (retention, lacks_files) = (version.retention, version.is_incomplete);
        let mut job = UploadJob::new(
            tree.uploads,
            params,
            UploadGoal::Folder(args.name.clone(), version),
        );
        let expiry = Expiry::new(self, before.as_ref(), retention).await?;
        args.read_cache(before.as_ref(), &mut job);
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
            .map_err(|error| with_unpin_hint(with_limit_hint(error, before.as_ref()).into()))?;
        display.bar.finish_and_clear();
        args.keep_cache(&report);
        print_traffic(tree.bytes, &report);
        let (own, folder) = self.find_saved(&args.name, report.root).await?;
        let repeats = own.incomplete && !display.is_incomplete;
        if repeats && round < ROUNDS_MAX {
            eprintln!("saving again with a current list of the files");
            return Ok(None);
        }
        let is_known =
            |it: &FolderInfo| (it.newest.number, &it.newest.target) == (own.number, &own.target);
        let is_new = !before.as_ref().is_some_and(is_known);
        let saved = Saved {
            name: &args.name,
            version: own.number,
            cid: report.root,
            unchanged: round == 1 && !is_new,
            incomplete: own.incomplete,
            read_bytes: report.read_bytes,
            sent_bytes: report.sent_bytes,
        };
        self.encoding.print(&saved)?;
        if !args.message.is_empty() && args.message != own.message {
            eprintln!("note: the message is not stored, because a version with these files exists");
        }
        let versions = before.map_or(0, |before| before.versions + u64::from(is_new));
        self.print_retention(&folder, versions, &expiry.undo).await;
        if display.suspects_damage {
            eprintln!(
                "next: check the disk, and follow the warnings above; a save without these files would let the retention end their good copies"
            );
        } else if display.problems > 0 {
            let paths = counted(display.problems, "path");
            eprintln!("next: check the {paths} above, or use --ignore, and save again");
        }
        Ok((!repeats).then_some(match display.problems > 0 {
            true => ExitReason::ProblemFound,
            false => ExitReason::Success,
        }))
    }

    /// Returns the newest version with a root. Another client may have added a later one.
    async fn find_saved(&self, name: &str, root: Cid) -> Result<(VersionInfo, FolderInfo), Error> {
        // A streamed response has no log index, and the peer may lag.
        let folder = self.client.latest_folder(name).await?;
        let mut latest = self
            .client
            .folder_history(name, u64::MAX, 32)
            .await?
            .into_iter();
        let own = latest.find(|version| target_root(&version.target) == Some(root));
        own.zip(folder).ok_or_else(|| {
            Error::Upload(format!(
                "another client has already removed the version with {root}"
            ))
        })
    }

    /// Tells what the retention has left of this many versions.
    async fn print_retention(&self, folder: &FolderInfo, versions: u64, undo: &Undo<'_>) {
        eprintln!("{}", describe_versions(folder));
        let has_expired = folder.versions < versions;
        if has_expired {
            eprintln!("older versions went to the trash");
        }
        if folder.retention != Retention::default() {
            let removes = async || self.ends_version(&folder.name, folder.retention).await;
            Box::pin(undo.announce_pending(removes)).await;
            match has_expired {
                true => undo.finish_after_expiry().await,
                false => undo.finish(None).await,
            }
        }
    }
}
