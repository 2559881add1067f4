//! Uploads of new files, and reads of these files through all peers.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures::TryStreamExt as _;
use ipfs_cluster_ctl::client::Error;
use ipfs_cluster_protocol::{
    content::Block,
    id::{Cid, PeerId},
};

use super::{Form, Part, Workload, clients::Clients, content, tcp};
use crate::{
    history::{RequestKind, Response},
    simulation::Simulation,
    world::{HostId, Micros, World},
};

/// Time limit for reading a file.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of concurrent reads.
const READS_MAX: usize = 64;

/// File to read, and the peer that serves it.
type Read = (HostId, u64);

/// Successful response to an upload.
#[derive(Debug, Clone)]
pub(crate) struct Receipt {
    /// Number of the content.
    pub(crate) file: u64,
    /// Time of the request.
    pub(crate) from: Micros,
    /// Peers that received the blocks according to the response, by root.
    pub(crate) holders: BTreeMap<Cid, Vec<PeerId>>,
    /// Whether the response says that only one peer has the content.
    pub(crate) has_warning: bool,
}

/// Receipts that the run has not checked yet. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct Receipts(Arc<Mutex<Vec<Receipt>>>);

impl Receipts {
    pub(super) fn push(&self, receipt: Receipt) {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(receipt);
    }
}

/// Results of reading the uploaded files. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct FileReads(Arc<Mutex<ReadResults>>);

#[derive(Debug, Default)]
struct ReadResults {
    pending: BTreeSet<Read>,
    succeeded: BTreeSet<Read>,
    /// Last failed read.
    error: Option<String>,
}

impl FileReads {
    fn lock(&self) -> MutexGuard<'_, ReadResults> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Workload {
    /// Uploads new files, each to the next of these peers.
    pub fn upload(&mut self, sim: &Simulation, peers: &[HostId], files: u64, local: bool) {
        self.upload_as(sim, peers, (Form::File, files), local, Duration::ZERO);
    }

    /// Uploads new content in a form. A sharded upload pauses twice for this time.
    pub(crate) fn upload_as(
        &mut self,
        sim: &Simulation,
        peers: &[HostId],
        (form, count): (Form, u64),
        local: bool,
        pause: Duration,
    ) {
        self.pauses_max = self.pauses_max.max(pause * content::PAUSES);
        let next = self
            .next_uploads
            .entry(form)
            .or_insert(form.numbers().start);
        let first = std::mem::replace(next, *next + count);
        for (number, peer) in (first..first + count).zip(peers.iter().cycle()) {
            self.send_with_pause(sim, *peer, RequestKind::Add { local }, number, pause);
        }
    }

    /// Returns the time by which pauses may prolong a request for this content.
    pub(crate) fn pauses(&self, number: u64) -> Duration {
        match Form::of(number) {
            Some(Form::Sharded) => self.pauses_max,
            _ => Duration::ZERO,
        }
    }

    /// Returns the pins that store an upload.
    pub(crate) fn parts(&self, file: u64) -> Arc<[Part]> {
        self.parts.get(&file).cloned().unwrap_or_default()
    }

    /// Returns the blocks that a pin keeps on its peers.
    pub(crate) fn blocks_of(&self, root: &Cid) -> Vec<Block> {
        let Some(number) = self.numbers_by_cid.get(root) else {
            return Vec::new();
        };
        let Some(parts) = self.parts.get(number) else {
            return content::blocks(*number);
        };
        let part = parts.iter().find(|part| part.root == *root);
        part.map(|part| part.blocks.clone()).unwrap_or_default()
    }

    /// Returns the responses to uploads since the last call.
    pub(crate) fn take_receipts(&self) -> Vec<Receipt> {
        std::mem::take(
            &mut self
                .receipts
                .0
                .lock()
                .unwrap_or_else(PoisonError::into_inner),
        )
    }

    /// Returns the numbers of the files that clients have uploaded; if `acknowledged`, only of
    /// those with a successful response.
    #[must_use]
    pub fn uploads(&self, acknowledged: bool) -> BTreeSet<u64> {
        let history = self.history.lock();
        let uploads = history.iter().filter(|request| {
            let succeeded = matches!(request.response, Some((_, Response::Acknowledged { .. })));
            let is_upload = matches!(request.kind, RequestKind::Add { .. });
            is_upload && content::UPLOADS.contains(&request.cid) && (succeeded || !acknowledged)
        });
        uploads.map(|request| request.cid).collect()
    }

    /// Reads these files through each of the peers. Call again until the result is `Ok`: each call
    /// starts the next reads, and repeats failed ones.
    pub fn read_files(
        &self,
        sim: &Simulation,
        peers: &BTreeSet<HostId>,
        files: &BTreeSet<u64>,
    ) -> Result<(), String> {
        let reads = peers.iter().flat_map(|p| files.iter().map(|f| (*p, *f)));
        let mut results = self.file_reads.lock();
        let missing: Vec<Read> = reads.filter(|r| !results.succeeded.contains(r)).collect();
        if missing.is_empty() {
            return Ok(());
        }
        let error = results.error.clone().unwrap_or_default();
        let failed = format!(
            "{} reads of uploaded files are incomplete{error}",
            missing.len()
        );
        let idle = READS_MAX.saturating_sub(results.pending.len());
        let next = missing.into_iter().filter(|r| !results.pending.contains(r));
        let next: Vec<Read> = next.take(idle).collect();
        results.pending.extend(&next);
        drop(results);
        self.start_reads(sim, next, &self.file_reads);
        Err(failed)
    }

    /// Reads each acknowledged file once through each of the peers. Returns the number of files.
    pub fn read_files_once(&self, sim: &Simulation, peers: &[HostId]) -> usize {
        let files = self.uploads(true);
        let reads = peers.iter().flat_map(|p| files.iter().map(|f| (*p, *f)));
        self.single_reads.lock().pending.extend(reads.clone());
        self.start_reads(sim, reads.collect(), &self.single_reads);
        files.len()
    }

    /// Checks that all reads of [`Self::read_files_once`] have succeeded.
    pub fn check_single_reads(&self) -> Result<(), String> {
        let results = self.single_reads.lock();
        match (&results.error, results.pending.len()) {
            (None, 0) => Ok(()),
            (None, open) => Err(format!("{open} reads are open")),
            (Some(error), _) => Err(format!("reads during the faults failed{error}")),
        }
    }

    fn start_reads(&self, sim: &Simulation, reads: Vec<Read>, results: &FileReads) {
        for read in reads {
            let task = FileRead {
                read,
                clients: self.clients.clone(),
                results: results.clone(),
                world: sim.world().clone(),
            };
            if let Some(clients) = sim.host(self.host) {
                clients.spawn(sim.now(), task.run());
            }
        }
    }
}

struct FileRead {
    read: Read,
    clients: Clients,
    results: FileReads,
    world: World,
}

impl FileRead {
    async fn run(self) {
        let (peer, file) = self.read;
        let result = tokio::time::timeout(TIMEOUT, self.content()).await;
        let outcome = match result {
            Ok(Ok(content)) if content == content::bytes(file) => Ok(()),
            Ok(Ok(content)) => Err(format!("wrong content of {} bytes", content.len())),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err("no response".to_owned()),
        };
        self.world.note(format_args!(
            "client reads {file} from peer {peer}: {outcome:?}"
        ));
        let mut results = self.results.lock();
        results.pending.remove(&self.read);
        match outcome {
            Ok(()) => _ = results.succeeded.insert(self.read),
            Err(why) => {
                let cid = content::cid(file).map_or_else(String::new, |cid| cid.to_string());
                results.error = Some(format!(", such as {cid} from peer {peer}: {why}"));
            }
        }
    }

    async fn content(&self) -> Result<Vec<u8>, Error> {
        let (peer, file) = self.read;
        let client = self.clients.of(tcp(peer), TIMEOUT)?;
        let cid = content::cid(file).map_or_else(String::new, |cid| cid.to_string());
        let chunks = client.content_cat(&cid).await?;
        let chunks: Vec<_> = chunks.try_collect().await?;
        Ok(chunks.concat())
    }
}
