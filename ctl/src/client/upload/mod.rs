//! Uploads that send only what the peers lack, and continue after an interruption. See [`Client::upload`].

mod cache;
mod disputes;
mod import;
mod source;
mod steps;
mod whole;

use std::{
    collections::BTreeSet,
    io,
    mem::take,
    os::unix::ffi::OsStrExt,
    path::{self, PathBuf},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures::{
    FutureExt,
    future::{BoxFuture, try_join},
};
use ipfs_cluster_protocol::{
    api::{
        add::{AddFormat, AddParams, AddedOutput, CidProfile},
        folder::{VersionOptions, write_options},
        query::Query,
        upload::{LEASED_BLOCKS_MAX, TOO_MANY_BLOCKS, UploadDefaults, UploadEnd, UploadLease},
    },
    content::options::ChunkerSpec,
    id::Cid,
    placement::TOO_LARGE,
};
use sha2::{Digest, Sha256};
use tokio::{sync::mpsc, time::sleep};

pub(super) use self::source::Source;
pub use self::{cache::FileCache, import::hash, source::has_left};
use self::{
    disputes::Disputes,
    import::Import,
    steps::{Steps, retrying},
};
use super::{Client, EntryContent, Error, ExactEntry};

/// Size below which a query would take longer than the content.
#[doc(hidden)]
pub const SMALL_BYTES: u64 = 1 << 20;
/// Maximum number of passes through the files, apart from those that read further than all before.
const PASSES_MAX: u32 = 4;
const PASS_PAUSE: Duration = Duration::from_secs(1);

/// Use of the root of an upload.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum UploadGoal {
    /// Pin with the options of the upload.
    Pin,
    /// Content for the website with this host, as in [`Client::add_deployment`].
    Site(String),
    /// Next version of the folder with this name. Files that cannot be read are reported and left out.
    Folder(String, VersionOptions),
}

/// Files and options of an upload.
#[derive(Debug)]
#[non_exhaustive]
pub struct UploadJob {
    /// Entries below one root. Only those of [`ExactEntry::file`] and [`ExactEntry::in_memory`] can be read twice. With
    /// other files, the upload sends everything.
    pub entries: Vec<ExactEntry>,
    /// Options of the conversion and of the pin.
    pub params: AddParams,
    /// Use of the root.
    pub goal: UploadGoal,
    /// Result of the previous upload of a folder. Without it, all files are read, and the peers hash their blocks.
    pub cache: FileCache,
    /// Whether the upload acts as without a cache, and uses it only to find [files that differ](FileProblem::Differs).
    pub read_all: bool,
}

/// Progress of an upload.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum UploadEvent {
    /// The upload has passed this number of bytes of the files.
    Progress(u64),
    /// A file or a directory has its CID. The root is last.
    Added(AddedOutput),
    /// A file was not read as expected.
    Problem(PathBuf, FileProblem),
    /// The upload tries again after this error.
    Retry(String),
    /// The next request can pin the root, which is unknown if the peer builds the DAG.
    #[doc(hidden)]
    Pinning {
        root: Option<Cid>,
        is_incomplete: bool,
    },
}

/// Trouble with one file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FileProblem {
    /// The upload has the new content.
    #[error("changed during the upload, which has the new content")]
    Changed,
    /// The upload has the bytes as they were read.
    #[error("keeps changing, and may be stored half changed")]
    Changing,
    /// The file no longer exists.
    #[error("vanished during the upload, and is left out")]
    Vanished,
    /// The file could not be read, for this reason.
    #[error("is unreadable, and left out: {0}")]
    Unreadable(String),
    /// Another or a shorter file has taken the place of the listed one, whose content may have moved.
    #[error("was replaced or truncated during the upload, which may lack its earlier content")]
    Replaced,
    /// The local disk has failed a write to the file, for this reason. The upload has the bytes as they were read.
    #[error(
        "may be damaged, because its disk has failed a write: {0}; this version may have its last good copy, so keep it with `folder set --keep all NAME`"
    )]
    Unwritten(String),
    /// The file has had this other CID with the same size, times and inode. The upload has the new bytes.
    #[error(
        "differs from an earlier version although its size and times are the same, so its disk may be damaged; restore it with `get {0}`, or accept it with `touch`"
    )]
    Differs(Cid),
}

impl FileProblem {
    /// Returns whether the upload may lack the file, or a part of it.
    #[doc(hidden)]
    #[must_use]
    pub fn makes_incomplete(&self) -> bool {
        *self != Self::Changed
    }
}

impl From<io::Error> for FileProblem {
    fn from(error: io::Error) -> Self {
        match has_left(&error) {
            true => Self::Vanished,
            false => Self::Unreadable(error.to_string()),
        }
    }
}

/// Result of an upload.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct UploadReport {
    /// Last root.
    pub root: Cid,
    /// Bytes that were read from files with a known size.
    pub read_bytes: u64,
    /// Bytes that were sent, without repeated requests.
    pub sent_bytes: u64,
    /// Cache for the next version of a folder.
    pub cache: FileCache,
}

/// Receiver of the events. An error ends the upload.
pub type OnEvent<'a> = &'a mut (dyn FnMut(UploadEvent) -> Result<(), Error> + Send);

/// Passes on events, except those that an earlier pass has had.
struct Events<'a> {
    receiver: Mutex<OnEvent<'a>>,
    results: AtomicUsize,
    problems: Mutex<BTreeSet<(PathBuf, String)>>,
    disputes: Mutex<Disputes>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<'a> Events<'a> {
    fn new(receiver: OnEvent<'a>) -> Self {
        Self {
            receiver: receiver.into(),
            results: AtomicUsize::new(0),
            problems: Mutex::default(),
            disputes: Mutex::default(),
        }
    }

    fn send(&self, event: UploadEvent) -> Result<(), Error> {
        lock(&self.receiver)(event)
    }

    fn retry(&self, error: &Error) -> Result<(), Error> {
        self.send(UploadEvent::Retry(error.to_string()))
    }

    /// `number` counts from 1 in each pass.
    fn result(&self, number: usize, line: AddedOutput) -> Result<(), Error> {
        match self.results.fetch_max(number, Ordering::Relaxed) < number {
            true => self.send(UploadEvent::Added(line)),
            false => Ok(()),
        }
    }

    fn problem(&self, source: &Source, problem: FileProblem) -> Result<(), Error> {
        let Source::File(path, ..) = source else {
            return Ok(());
        };
        let is_new = lock(&self.problems).insert((path.clone(), problem.to_string()));
        match is_new {
            true => self.send(UploadEvent::Problem(path.clone(), problem)),
            false => Ok(()),
        }
    }
}

/// Bounds the passes of an upload.
struct Attempts {
    passes: u32,
    /// Most bytes that one pass has read.
    furthest: u64,
    /// Size of the files at the start. The growth of a file does not count as progress.
    size: u64,
}

impl Attempts {
    fn new(size: u64) -> Self {
        Self {
            passes: 0,
            furthest: 0,
            size,
        }
    }

    /// Returns the number of the next pass, from 1.
    fn begin(&mut self) -> u32 {
        self.passes += 1;
        self.passes
    }

    /// Returns whether another pass may follow one that has read these bytes.
    fn end(&mut self, read_bytes: u64) -> bool {
        let reached = read_bytes.min(self.size);
        if self.passes == PASSES_MAX && reached > self.furthest + SMALL_BYTES {
            self.passes -= 1;
        }
        self.furthest = self.furthest.max(reached);
        self.passes < PASSES_MAX
    }
}

impl UploadJob {
    /// Describes an upload without a cache.
    #[must_use]
    pub fn new(entries: Vec<ExactEntry>, params: AddParams, goal: UploadGoal) -> Self {
        Self {
            entries,
            params,
            goal,
            cache: FileCache::default(),
            read_all: false,
        }
    }

    fn bytes(&self) -> u64 {
        self.entries.iter().map(ExactEntry::size).sum()
    }

    fn is_folder(&self) -> bool {
        matches!(self.goal, UploadGoal::Folder(..))
    }

    fn query(&self) -> Query {
        let mut query = self.params.to_query();
        match &self.goal {
            UploadGoal::Pin => {}
            UploadGoal::Site(host) => query.push("deploy", host),
            UploadGoal::Folder(name, options) => {
                query.push("folder", name);
                write_options(options, &mut query);
            }
        }
        query
    }

    /// Returns whether an upload in steps is possible and pays. The peer reports invalid options.
    fn suits_steps(&self) -> bool {
        let (params, Ok(options), Some(first)) = (
            &self.params,
            self.params.import_options(),
            self.entries.first(),
        ) else {
            return false;
        };
        let chunk_bytes = match options.chunker {
            ChunkerSpec::Size(size) | ChunkerSpec::Rabin { avg: size, .. } => size,
            _ => 128 << 10,
        };
        let fits = |exact: &ExactEntry| {
            (exact.source.is_some() || !matches!(exact.entry.content, EntryContent::File(_)))
                && !exact.path.is_empty()
                && (params.wrap_with_directory || top_name(exact) == top_name(first))
        };
        !(params.shard || params.no_pin || params.nocopy)
            && params.format == AddFormat::UnixFs
            && (self.is_folder() || self.bytes() >= SMALL_BYTES)
            && self.bytes() / chunk_bytes as u64 + self.entries.len() as u64
                <= LEASED_BLOCKS_MAX as u64 * 7 / 8
            && self.entries.iter().all(fits)
    }

    /// Returns a number that the same command has again.
    fn key(&self) -> u32 {
        let mut hash = Sha256::new_with_prefix(&self.params.options.name);
        if let UploadGoal::Site(name) | UploadGoal::Folder(name, _) = &self.goal {
            hash.update(name);
        } else if let Some(exact) = self.entries.iter().find(|exact| exact.source.is_some()) {
            hash.update(top_name(exact));
            if let Some(Source::File(file, ..)) = &exact.source {
                let (file, depth) = (
                    path::absolute(file).unwrap_or_default(),
                    exact.path.split(|byte| *byte == b'/').count(),
                );
                hash.update(
                    file.ancestors()
                        .nth(depth)
                        .unwrap_or(&file)
                        .as_os_str()
                        .as_bytes(),
                );
            }
        }
        u32::from_le_bytes(hash.finalize().first_chunk().copied().unwrap_or_default())
    }
}

impl UploadGoal {
    fn is_incomplete(&self) -> bool {
        matches!(self, Self::Folder(_, options) if options.is_incomplete)
    }

    /// A retry sends the same list of files, so it follows the same revision.
    fn keep_revision(&mut self, lease: &UploadLease) {
        if let Self::Folder(_, options) = self {
            options.follows = options.follows.or(lease.follows);
        }
    }
}

fn top_name(exact: &ExactEntry) -> &[u8] {
    exact
        .path
        .split(|byte| *byte == b'/')
        .next()
        .unwrap_or_default()
}

impl Client {
    /// Returns the profile with which the peer converts files by default.
    pub async fn cid_profile(&self) -> Result<Option<CidProfile>, Error> {
        match self
            .get_object::<UploadDefaults>(http::Method::GET, "/add/profile")
            .await
        {
            Err(error) if error.is_unsupported() => Ok(None),
            defaults => Ok(defaults?.cid_profile),
        }
    }

    /// Uploads files, with the CIDs and the guarantees of [`Client::add`]. Sends only the blocks that the selected peers
    /// lack, and retries by itself. Small uploads, and those to older peers, send everything in one request.
    ///
    /// Reads of files block the thread.
    pub fn upload<'a>(
        &'a self,
        mut job: UploadJob,
        on_event: OnEvent<'a>,
    ) -> BoxFuture<'a, Result<UploadReport, Error>> {
        Box::pin(async move {
            let events = Events::new(on_event);
            *lock(&events.disputes) = take(&mut job.cache.disputes);
            let in_steps = match job.suits_steps() {
                true => self.upload_in_steps(&mut job, &events).await?,
                false => None,
            };
            let mut report = match in_steps {
                Some(report) => report,
                None => self.upload_whole(job, &events).await?,
            };
            report.cache.disputes = take(&mut lock(&events.disputes));
            Ok(report)
        })
    }

    /// Returns `None` if the cluster wants everything in one request.
    async fn upload_in_steps(
        &self,
        job: &mut UploadJob,
        events: &Events<'_>,
    ) -> Result<Option<UploadReport>, Error> {
        let (mut key, is_folder) = (job.key(), job.is_folder());
        let mut attempts = Attempts::new(job.bytes());
        let earlier = is_folder.then_some(&job.cache);
        let (mut known, mut open, mut resume) = (earlier.filter(|_| !job.read_all), None, true);
        let (mut read_bytes, sent_bytes) = (0, &AtomicU64::new(0));
        loop {
            let (passes, path) = (attempts.begin(), format!("/uploads?{}", job.query()));
            let mut import = Import::new(&job.params, events)?;
            (import.known, import.earlier) = (known, earlier);
            import.found = is_folder.then(FileCache::default);
            let mut start = import.describe(&job.entries);
            (start.key, start.resume) = (key, resume);
            let request = || async { self.post_json(&path, &start).await?.json().await };
            let lease = match open.take() {
                Some(lease) => Ok(lease),
                None if passes == 1 => request().await,
                None => retrying(events, request).await,
            };
            let mut lease: UploadLease = match lease {
                Err(error) if matches!(error.status(), 403..=405 | 501) => return Ok(None),
                Err(error) if error.status() == 412 && !is_folder => return Ok(None),
                Err(error) if error.status() == 412 => return events.retry(&error).map(|()| None),
                Err(error) if error.status() == 500 && (2..PASSES_MAX).contains(&passes) => {
                    sleep(PASS_PAUSE * passes).await;
                    continue;
                }
                lease => lease?,
            };
            job.goal.keep_revision(&lease);
            import
                .known
                .take_if(|known| lease.base.is_none_or(|base| base.to_bytes() != known.root));
            import.allocations.clone_from(&lease.allocations);
            let steps = Steps {
                client: self,
                events,
                lease: &lease,
                sent_bytes,
            };
            let result = run_pass(&mut import, &mut job.entries, &steps).await;
            read_bytes += import.read_bytes;
            let may_repeat = attempts.end(import.read_bytes);
            let error = match result {
                Ok(root) => return Ok(Some(steps.report(root, read_bytes, import, &job.goal))),
                Err(error) => error,
            };
            match error.status() {
                _ if error.to_string().contains(TOO_MANY_BLOCKS) => {
                    return events.retry(&error).map(|()| None);
                }
                _ if !may_repeat || is_too_large(&error, &lease) => return Err(error),
                412 => {
                    lease.is_new = false;
                    (known, open) = (None, Some(lease));
                }
                // Two runs of one command must not take the upload from each other in turn.
                404 if resume => resume = false,
                // Nor may each later run take it.
                404 => key = !job.key(),
                // The quota may suffice without the outdated blocks of the earlier run.
                409 if lease.is_resumed => {}
                500 => {
                    known = known.filter(|_| passes == 1);
                    sleep(PASS_PAUSE * passes).await;
                }
                _ => return Err(error),
            }
            events.retry(&error)?;
        }
    }
}

/// The outdated blocks of an earlier run count for the limit, too.
fn is_too_large(error: &Error, lease: &UploadLease) -> bool {
    !lease.is_resumed && error.to_string().contains(TOO_LARGE)
}

async fn run_pass(
    import: &mut Import<'_, '_>,
    entries: &mut [ExactEntry],
    steps: &Steps<'_, '_>,
) -> Result<Cid, Error> {
    let (offers, offered) = mpsc::channel(1);
    let ((root, line), ()) = try_join(
        import.run(entries, Some(offers)).boxed(),
        steps.send_missing(offered).boxed(),
    )
    .await?;
    let end = UploadEnd {
        root,
        size: line.size,
        uses_base: import.known.is_some(),
        incomplete: import.is_incomplete,
    };
    steps.events.send(UploadEvent::Pinning {
        root: Some(root),
        is_incomplete: end.incomplete,
    })?;
    let result = steps.finish(end).await?;
    steps.events.send(UploadEvent::Added(AddedOutput {
        allocations: result.allocations,
        warning: result.warning,
        ..line
    }))?;
    Ok(root)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passes_end_although_a_file_keeps_growing() {
        let step = 2 * SMALL_BYTES;
        let passes = |size| {
            let mut attempts = Attempts::new(size);
            (1..100).find(|pass| {
                attempts.begin();
                !attempts.end(pass * step)
            })
        };
        assert_eq!(passes(step), Some(PASSES_MAX.into()));
        assert_eq!(passes(20 * step), Some(21), "each pass reads further");
    }
}
