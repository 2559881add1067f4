//! Rules of the cluster, and the files and URLs in `cluster.denylists`.
//!
//! Each peer reads its own lists. After an error, the last good version of a list stays in use.

mod download;
mod files;
pub mod rules;

use std::{future::pending, sync::Arc, time::Duration};

use futures::future::join_all;
use ipfs_cluster_ipfs::denylist::{Denylist, RuleList};
use ipfs_cluster_protocol::{api::deny::SubscribedList, time::Timestamp};
use ipfs_cluster_runtime::env::{Disk, Env, SerialExecutor, wall_clock};
use parking_lot::Mutex;
use tokio::time::sleep;

use self::{download::Download, files::Files};
use crate::causes::Finding;

pub use crate::config::ListSource;

/// Maximum size of a list in bytes.
const LIST_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Interval at which the peer downloads each URL, and reads each file completely, in milliseconds.
const REFRESH_MS: u64 = 24 * 3600 * 1000;
/// Time after which an unreachable URL is a problem, in milliseconds.
const OUTDATED_MS: u64 = 3 * REFRESH_MS;
/// Interval at which the peer looks for changes of the files.
const FILE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which the peer checks whether a download is due.
const DOWNLOAD_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// Failure of an update.
#[derive(Debug, Clone, PartialEq, Eq)]
enum UpdateError {
    /// The server may respond later.
    Unreachable(String),
    /// The list needs an operator.
    Invalid(String),
}

/// Rules of a source that are in use.
#[derive(Debug, Default)]
struct Loaded {
    lists: Vec<Arc<RuleList>>,
    updated_at: Option<Timestamp>,
    error: Option<UpdateError>,
}

impl Loaded {
    fn rule_count(&self) -> usize {
        self.lists.iter().map(|list| list.len()).sum()
    }

    fn error_text(&self) -> Option<String> {
        let (UpdateError::Unreachable(text) | UpdateError::Invalid(text)) = self.error.as_ref()?;
        Some(text.clone())
    }
}

/// Disk with the thread that reads and parses the lists.
#[derive(Clone)]
struct ListDisk {
    disk: Arc<dyn Disk>,
    executor: SerialExecutor,
}

impl ListDisk {
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Disk) -> Result<T, String> + Send + 'static,
    ) -> Result<T, UpdateError> {
        let disk = self.disk.clone();
        let result = self.executor.run(move || work(&*disk)).await;
        let result = result.unwrap_or_else(|closed| Err(closed.to_string()));
        result.map_err(UpdateError::Invalid)
    }
}

/// Reader of a source.
enum Reader {
    Files(Files),
    Download(Download),
}

/// New rules of a source, or `None` if they are unchanged.
type Update = Result<Option<Vec<Arc<RuleList>>>, UpdateError>;

/// Subscribed lists of a peer. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Subscriptions {
    denylist: Denylist,
    sources: Arc<Mutex<Vec<(ListSource, Loaded)>>>,
}

impl Subscriptions {
    /// Reads the files and the saved downloads into `denylist`. The returned task follows their
    /// changes.
    ///
    /// # Errors
    /// Fails if a file is unusable, because the peer would serve the content that it denies.
    pub async fn open(
        sources: &[ListSource],
        config_dir: &std::path::Path,
        env: &Env,
        denylist: Denylist,
    ) -> Result<(Self, impl Future<Output = ()> + Send + use<>), String> {
        let loaded = sources.iter().map(|s| (s.clone(), Loaded::default()));
        let subscriptions = Self {
            denylist,
            sources: Arc::new(Mutex::new(loaded.collect())),
        };
        let mut tasks = Vec::new();
        for (number, source) in sources.iter().enumerate() {
            let disk = ListDisk {
                disk: env.disk.clone(),
                executor: env.executors.serial_executor("denylist"),
            };
            let reader = match source {
                ListSource::Path(path) => {
                    let mut files = Files::new(path.clone(), disk);
                    let update = files.update().await;
                    if let Err(UpdateError::Invalid(cause)) = update {
                        return Err(format!("failed to read cluster.denylists: {cause}"));
                    }
                    subscriptions.apply(number, update, Some(wall_clock()));
                    Reader::Files(files)
                }
                ListSource::Url(url) => {
                    let name = source.to_string();
                    let mut download = Download::new(url.clone(), name, config_dir, env, disk);
                    let saved = download.read_saved().await;
                    subscriptions.apply(number, Ok(saved), download.checked_at());
                    Reader::Download(download)
                }
            };
            tasks.push(subscriptions.clone().follow(number, reader));
        }
        let task = async move {
            join_all(tasks).await;
            pending().await
        };
        Ok((subscriptions, task))
    }

    async fn follow(self, number: usize, mut reader: Reader) {
        loop {
            match &mut reader {
                Reader::Files(files) => {
                    sleep(FILE_INTERVAL).await;
                    self.apply(number, files.update().await, files.read_at());
                }
                Reader::Download(download) => {
                    self.apply(number, download.update().await, download.checked_at());
                    sleep(DOWNLOAD_INTERVAL).await;
                }
            }
        }
    }

    fn apply(&self, number: usize, update: Update, updated_at: Option<Timestamp>) {
        let mut sources = self.sources.lock();
        let Some((source, loaded)) = sources.get_mut(number) else {
            return;
        };
        let previous = std::mem::replace(&mut loaded.error, update.as_ref().err().cloned());
        if loaded.error.is_some() && loaded.error != previous {
            let error = loaded.error_text();
            tracing::warn!(%source, error, "failed to update denylist");
        }
        loaded.updated_at = updated_at;
        if let Ok(Some(lists)) = update {
            loaded.lists = lists;
            tracing::info!(%source, rules = loaded.rule_count(), "loaded denylist");
            let all = sources.iter().flat_map(|(_, loaded)| &loaded.lists);
            self.denylist.set_lists(all.cloned().collect());
        }
    }

    /// Describes the sources.
    fn list(&self) -> Vec<SubscribedList> {
        let describe = |(source, loaded): &(ListSource, Loaded)| SubscribedList {
            source: source.to_string(),
            rules: loaded.rule_count() as u64,
            invalid_lines: loaded.lists.iter().map(|list| list.invalid_lines()).sum(),
            updated_at: loaded.updated_at.map(Into::into),
            error: loaded.error_text(),
        };
        self.sources.lock().iter().map(describe).collect()
    }

    /// Describes the first list that needs an operator.
    pub(crate) fn problem(&self, now: Timestamp) -> Option<Finding> {
        self.sources.lock().iter().find_map(|(source, loaded)| {
            let is_recent = |at: Timestamp| now.ms_since(at) < OUTDATED_MS;
            if matches!(loaded.error, Some(UpdateError::Unreachable(_)))
                && loaded.updated_at.is_some_and(is_recent)
            {
                return None;
            }
            let (error, rules) = (loaded.error_text()?, loaded.rule_count());
            let message = format!("denylist {source} stays at {rules} rules: {error}");
            let hint = "correct the list, or remove it from cluster.denylists";
            Some(Finding::new(message, hint))
        })
    }
}
