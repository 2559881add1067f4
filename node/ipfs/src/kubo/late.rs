//! Protects pins against requests that reach Kubo after this client has given them up.
//!
//! A proxy can deliver such a request after an outage, and `pin/rm` or a canceled `pin/add` then removes a newer pin. Until
//! the next comparison, a collection of Kubo would delete its blocks. A guard prevents that: a second pin, of a directory
//! with one link. An entry in the mutable files would not do, because a collection of Kubo before 0.43 can damage it.
//!
//! **Invariant:** a file has the CID of each such request until its response, and each guard until its removal. Without a
//! response, the client reports a pin of this CID only with a guard. Kubo can neither cancel a request in advance nor give it
//! a deadline, so that lasts until the operator confirms the end of the proxy with [`STOPPED_NAME`]. The guard of a wanted CID
//! ends only while Kubo has its pin. A request that the file cannot take is not sent. If Kubo refuses a guard, queries still
//! show the pin, so that it can be removed, and [`crate::IpfsNode::check_guard`] fails.

mod guards;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use ipfs_cluster_protocol::{
    api::failure::UNRECORDED,
    content::{RAW, hash::HashFunction},
    id::{Cid, WideCid},
    pin::PinMode,
};
use ipfs_cluster_runtime::{
    env::{Disk, Env, SerialExecutor},
    saved_file::SavedFile,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    Kubo,
    rpc::{Command, is_answered},
};
use crate::IpfsError;

/// Name of the file of the requests.
#[doc(hidden)]
pub const FILE_NAME: &str = "kubo-requests";
/// Name of the file in the same directory that the operator creates while no proxy runs.
const STOPPED_NAME: &str = "proxy-stopped";
/// Name of the empty file in the same directory that reveals a loss of the requests.
const USED_NAME: &str = "kubo-requests.used";
/// Time after which the log names an unwanted pin. Its unpin may wait in a queue.
const UNWANTED_REPORT_DELAY: Duration = Duration::from_secs(3600);
/// Maximum number of CIDs without a response. An outage adds one for each concurrent pin.
const CIDS_MAX: usize = 8192;
/// Maximum number of ended guards of a CID whose removal is repeated.
const ENDED_GUARDS_MAX: usize = 4;

fn end_guards() -> String {
    format!(
        "stop each proxy before Kubo, create the file {STOPPED_NAME} next to {FILE_NAME}, and start the proxies again"
    )
}

/// Requests that can remove a pin.
pub(super) struct LateRequests {
    state: Mutex<State>,
    /// Concurrent requests share a write.
    file: tokio::sync::Mutex<SavedFile<Vec<(Cid, Guards)>>>,
    /// Whether the next save writes the file even without a change.
    needs_write: AtomicBool,
    /// Held during a change of a guard.
    turn: tokio::sync::Mutex<()>,
    dir: PathBuf,
    disk: Arc<dyn Disk>,
    executor: SerialExecutor,
}

impl std::fmt::Debug for LateRequests {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("LateRequests").field(&self.dir).finish()
    }
}

#[derive(Debug, Default)]
struct State {
    /// Number of running requests of each CID.
    running: BTreeMap<Cid, usize>,
    unanswered: BTreeMap<Cid, Unanswered>,
    /// Commands to which Kubo has yet to respond after such a request.
    silent: BTreeSet<&'static str>,
    /// Whether the file was missing or damaged at the start, until [`Kubo::remember_guards`].
    is_forgetful: bool,
    /// Whether [`USED_NAME`] exists.
    is_used: bool,
    /// Whether the log has reported that [`STOPPED_NAME`] cannot be removed.
    has_reported_stopped: bool,
}

#[derive(Debug, Clone)]
struct Unanswered {
    may_arrive: bool,
    /// Time of the request, until the log has named its unwanted pin.
    unreported_since: Option<Instant>,
    guards: Guards,
    /// Reason why the pin had no guard at the last query.
    refusal: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Guards {
    current: Option<Guard>,
    /// A late request can also create a guard, so its removal is repeated.
    ended: Vec<Guard>,
    /// Only in the file, and not in that of earlier versions.
    #[serde(default)]
    checksum: Option<u64>,
}

impl Guards {
    fn checksum_with(&self, cid: Cid) -> u64 {
        let mut bytes = cid.to_bytes();
        bytes.push(self.current.is_some().into());
        for guard in self.current.iter().chain(&self.ended) {
            bytes.push((guard.mode == PinMode::Recursive).into());
            bytes.extend(guard.nonce.to_be_bytes());
        }
        let hash = HashFunction::SHA2_256.digest(&bytes);
        u64::from_be_bytes(hash.digest().first_chunk().copied().unwrap_or_default())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Guard {
    mode: PinMode,
    /// Gives each guard its own CID, so that a late removal hits no newer one.
    nonce: u64,
}

impl State {
    fn add_unanswered(&mut self, cid: Cid, guards: Guards) {
        let new = Unanswered {
            may_arrive: true,
            unreported_since: None,
            guards,
            refusal: None,
        };
        if self.unanswered.len() == CIDS_MAX / 2 && !self.unanswered.contains_key(&cid) {
            let (limit, hint) = (CIDS_MAX, end_guards());
            tracing::warn!(
                limit,
                hint,
                "requests without response have reached half of their limit"
            );
        }
        let request = self.unanswered.entry(cid).or_insert(new);
        (request.may_arrive, request.unreported_since) = (true, Some(Instant::now()));
    }

    fn begin(&mut self, cid: Cid) -> Result<(), IpfsError> {
        let open = self.unanswered.values().filter(|it| it.may_arrive).count();
        let is_full =
            open + self.running.len() >= CIDS_MAX || self.unanswered.len() >= 2 * CIDS_MAX;
        if is_full && !self.unanswered.contains_key(&cid) {
            return Err(IpfsError::Rejected(format!(
                "Kubo has left the requests for {CIDS_MAX} pins without a response; {}",
                end_guards()
            )));
        }
        *self.running.entry(cid).or_default() += 1;
        Ok(())
    }

    /// Returns whether the log must name the unwanted pin of a CID now.
    fn take_report(&mut self, cid: Cid) -> bool {
        self.unanswered.get_mut(&cid).is_some_and(|it| {
            let is_due =
                |since: &mut Instant| !it.may_arrive || since.elapsed() >= UNWANTED_REPORT_DELAY;
            it.unreported_since.take_if(is_due).is_some()
        })
    }

    fn set_refusal(&mut self, cid: Cid, refusal: Option<String>) {
        if let Some(request) = self.unanswered.get_mut(&cid) {
            request.refusal = refusal;
        }
    }

    fn replace_guard(&mut self, cid: Cid, guard: Option<Guard>) {
        if let Some(Unanswered { guards, .. }) = self.unanswered.get_mut(&cid) {
            guards
                .ended
                .extend(std::mem::replace(&mut guards.current, guard));
            if guards.ended.len() > ENDED_GUARDS_MAX {
                guards.ended.remove(0);
            }
        }
    }
}

struct Running<'a> {
    requests: &'a LateRequests,
    cid: Cid,
    command: &'static str,
    may_arrive: bool,
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let mut state = self.requests.state.lock();
        match state.running.get_mut(&self.cid) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(state.running.remove(&self.cid)),
        }
        if self.may_arrive {
            state.add_unanswered(self.cid, Guards::default());
            state.silent.insert(self.command);
        }
    }
}

impl LateRequests {
    /// Brings the file up to date.
    pub(super) async fn save(&self) -> Result<(), IpfsError> {
        let file = self.file.lock().await;
        let mut saved: Vec<(Cid, Guards)> = {
            let state = self.state.lock();
            let unanswered = state
                .unanswered
                .iter()
                .map(|(cid, it)| (*cid, it.guards.clone()));
            let running = state.running.keys().map(|cid| (*cid, Guards::default()));
            unanswered.chain(running).collect()
        };
        for (cid, guards) in &mut saved {
            guards.checksum = Some(guards.checksum_with(*cid));
        }
        let has_requests = !saved.is_empty();
        match self.needs_write.swap(false, Ordering::Relaxed) {
            true => file.write(saved).await,
            false => drop(file.save(saved).await),
        }
        if !file.is_saved() {
            let text = format!("{UNRECORDED}; the log has its path and the cause");
            return Err(IpfsError::Rejected(text));
        }
        if has_requests && !self.state.lock().is_used {
            let (disk, path) = (self.disk.clone(), self.dir.join(USED_NAME));
            let written = self.executor.run(move || disk.write_atomic(&path, &[]));
            let written = written.await.map_err(io::Error::from).flatten();
            written.map_err(|error| IpfsError::Rejected(format!("{UNRECORDED}.used: {error}")))?;
            self.state.lock().is_used = true;
        }
        Ok(())
    }

    /// Lets the next save find out whether the file is writable.
    pub(super) fn require_write(&self) {
        self.needs_write.store(true, Ordering::Relaxed);
    }

    /// Accepts the word of the operator that the earlier requests can no longer arrive. Precedes each request, so that it
    /// covers no later one.
    async fn check_stopped(&self) {
        let (disk, dir) = (self.disk.clone(), self.dir.clone());
        let removal = self.executor.run(move || {
            let path = dir.join(STOPPED_NAME);
            let remove = || disk.remove_file(&path).and_then(|()| disk.sync_dir(&dir));
            disk.exists(&path).then(remove)
        });
        let Ok(Some(removal)) = removal.await else {
            return;
        };
        let mut state = self.state.lock();
        let has_reported = std::mem::replace(&mut state.has_reported_stopped, removal.is_err());
        match removal {
            Ok(()) => {
                tracing::info!("proxy has stopped, ending guards");
                for request in state.unanswered.values_mut() {
                    request.may_arrive = false;
                }
            }
            Err(_) if has_reported => {}
            Err(error) => {
                tracing::warn!(file = STOPPED_NAME, %error, "failed to remove file, keeping guards")
            }
        }
    }

    fn unanswered(&self, cid: Cid) -> Option<Unanswered> {
        self.state.lock().unanswered.get(&cid).cloned()
    }
}

impl Kubo {
    /// Protects the pins against late requests, also those of an earlier client with this directory.
    #[doc(hidden)]
    pub async fn with_request_file(self, dir: &Path, env: &Env) -> io::Result<Self> {
        let path = dir.join(FILE_NAME);
        let (file, saved) = SavedFile::<Vec<_>>::try_open(path.clone(), FILE_NAME, env).await;
        let (disk, executor) = (
            env.disk.clone(),
            env.executors.serial_executor(STOPPED_NAME),
        );
        let paths = [FILE_NAME, USED_NAME, STOPPED_NAME].map(|name| dir.join(name));
        let found = executor.run(move || paths.map(|path| disk.exists(&path)));
        let [exists, is_used, has_stopped] = found.await?;
        let is_whole =
            |(cid, it): &(Cid, Guards)| it.checksum.is_none_or(|sum| sum == it.checksum_with(*cid));
        let saved = saved.and_then(|saved| match saved.iter().all(is_whole) {
            false => Err(io::Error::other("wrong checksum")),
            true if is_used && !exists => Err(io::Error::other("the file is missing")),
            true => Ok(saved),
        });
        let is_lost = saved.is_err();
        let saved = saved.or_else(|error| match has_stopped {
            true => {
                let hint = "its guards stay in Kubo until you unpin them";
                tracing::warn!(path = %path.display(), %error, hint, "ignored unreadable file");
                Ok(Vec::new())
            }
            false => Err(io::Error::other(format!(
                "failed to read {}: {error}; to continue without it, {}",
                path.display(),
                end_guards()
            ))),
        })?;
        let mut state = State {
            is_forgetful: is_lost || !exists,
            is_used,
            ..State::default()
        };
        for (cid, guards) in saved {
            state.add_unanswered(cid, guards);
        }
        let late = Some(Arc::new(LateRequests {
            state: state.into(),
            file: file.into(),
            needs_write: is_lost.into(),
            turn: ().into(),
            dir: dir.to_owned(),
            disk: env.disk.clone(),
            executor,
        }));
        Ok(Self { late, ..self })
    }

    /// Takes the owned pins that Kubo lacks at the start. If the file was lost, a late request may have removed them
    /// while a forgotten guard kept their blocks, so they count as guarded.
    #[doc(hidden)]
    pub async fn remember_guards(&self, missing: &[(Cid, PinMode)]) {
        let Some(late) = &self.late else { return };
        {
            let mut state = late.state.lock();
            if !std::mem::take(&mut state.is_forgetful) {
                return;
            }
            // The pins of an emptied node must not fill the list.
            for &(cid, mode) in missing.iter().take(CIDS_MAX / 2) {
                let nonce = rand::random();
                state.add_unanswered(cid, Guards::default());
                state.replace_guard(cid, Some(Guard { mode, nonce }));
            }
        }
        // Each request repeats a failed save.
        let _ = late.save().await;
    }

    /// Runs a request that can remove the pin of a CID, or add its guard.
    pub(super) async fn send_recorded<T>(
        &self,
        (command, cid): (&'static str, Cid),
        request: impl Future<Output = Result<T, IpfsError>>,
    ) -> Result<T, IpfsError> {
        let Some(requests) = &self.late else {
            return request.await;
        };
        // Otherwise an outage, or a proxy that forbids the command, would add the CID of each attempt.
        let is_silent = requests.state.lock().silent.contains(command);
        if is_silent && requests.unanswered(cid).is_none() {
            self.probe(command).await?;
            requests.state.lock().silent.remove(command);
        }
        requests.check_stopped().await;
        requests.state.lock().begin(cid)?;
        let mut running = Running {
            requests,
            cid,
            command,
            may_arrive: false,
        };
        requests.save().await?;
        running.may_arrive = true;
        let response = request.await;
        running.may_arrive = !is_answered(&response);
        drop(running);
        // A CID that stays in the file only causes a needless guard.
        let _ = requests.save().await;
        response
    }

    /// Fails unless Kubo responds to a command for a block that no one has.
    async fn probe(&self, command: &str) -> Result<(), IpfsError> {
        let hash = HashFunction::SHA2_256.digest(&rand::random::<[u8; 32]>());
        let command = Command::new(command)
            .with_argument("arg", Cid(WideCid::new_v1(RAW, hash)))
            .with_argument("offline", true);
        let response = self.rpc.post(command, self.timeouts.request).await;
        let note = "; this request with a random CID tests the command";
        match (is_answered(&response), response) {
            (false, Err(IpfsError::Rejected(text))) => Err(IpfsError::Rejected(text + note)),
            (false, Err(IpfsError::Unreachable(text))) => Err(IpfsError::Unreachable(text + note)),
            _ => Ok(()),
        }
    }

    /// Returns the requests, if one for this CID has got no response.
    pub(super) fn late_requests(&self, cid: Cid) -> Option<&LateRequests> {
        self.late
            .as_deref()
            .filter(|late| late.unanswered(cid).is_some())
    }

    pub(super) fn unanswered_cids(&self) -> Vec<Cid> {
        let cids = |late: &LateRequests| late.state.lock().unanswered.keys().copied().collect();
        self.late.as_deref().map_or_else(Vec::new, cids)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn full_list_takes_no_further_cid() {
        let cid = |n: usize| {
            Cid(WideCid::new_v1(
                RAW,
                HashFunction::SHA2_256.digest(&n.to_be_bytes()),
            ))
        };
        let mut state = State::default();
        (0..CIDS_MAX).for_each(|n| state.add_unanswered(cid(n), Guards::default()));
        assert!(state.begin(cid(CIDS_MAX)).is_err());
        assert_eq!(state.begin(cid(0)), Ok(()));
        for request in state.unanswered.values_mut() {
            request.may_arrive = false;
        }
        assert_eq!(state.begin(cid(CIDS_MAX)), Ok(()));
    }
}
