//! Protects pins against requests that reach Kubo after this client has given them up.
//!
//! A proxy can deliver such a request after an outage, and `pin/rm` or a canceled `pin/add` then removes a newer pin. Until
//! the next comparison, a collection of Kubo would delete its blocks. An entry in the mutable files prevents that.
//!
//! **Invariant:** a file has the CID of each such request until its response. Without a response, the client reports a pin
//! of this CID only after an attempt to add an entry, for [`DELAY_MAX`] after the end of the request and after each start.
//! The entry of a wanted CID ends only while Kubo has its pin.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use hashlink::LinkedHashMap;
use ipfs_cluster_protocol::{id::Cid, pin::PinMode};
use ipfs_cluster_runtime::{env::Env, saved_file::SavedFile};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Kubo, files::LATE_PREFIX, rpc::is_answered};
use crate::IpfsError;

/// Time in which a request may still arrive. TCP gives up after about 15 minutes.
const DELAY_MAX: Duration = Duration::from_secs(3600);
/// Maximum number of CIDs without a response. An outage adds one for each concurrent pin.
const UNANSWERED_MAX: usize = 16_384;

/// Requests that can remove a pin.
#[derive(Debug)]
pub(super) struct LateRequests {
    state: Mutex<State>,
    /// Concurrent requests share a write.
    file: tokio::sync::Mutex<SavedFile<Vec<Cid>>>,
    /// Whether Kubo may have entries. Held during their change.
    may_have_entries: tokio::sync::Mutex<bool>,
}

#[derive(Debug, Default)]
struct State {
    /// Number of running requests of each CID.
    running: BTreeMap<Cid, usize>,
    /// The oldest one is the first.
    unanswered: LinkedHashMap<Cid, Unanswered>,
}

#[derive(Debug, Clone, Copy)]
struct Unanswered {
    since: Instant,
    /// Mode of the pin that the entry is known to protect.
    protects: Option<PinMode>,
    /// Whether the log has a failure to add the entry.
    has_failed: bool,
}

/// Returns the CID that an entry protects. A random number follows it, so that a late removal hits no newer entry.
fn cid_of(path: &str) -> Option<Cid> {
    let (cid, _) = path.strip_prefix(LATE_PREFIX)?.split_once('-')?;
    cid.parse().ok()
}

impl State {
    fn add_unanswered(&mut self, cid: Cid) {
        let request = Unanswered {
            since: Instant::now(),
            protects: None,
            has_failed: false,
        };
        self.unanswered.insert(cid, request);
        if self.unanswered.len() > UNANSWERED_MAX {
            self.unanswered.pop_front();
        }
    }
}

struct Running<'a> {
    requests: &'a LateRequests,
    cid: Cid,
    is_answered: bool,
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let mut state = self.requests.state.lock();
        match state.running.get_mut(&self.cid) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(state.running.remove(&self.cid)),
        }
        if !self.is_answered {
            state.add_unanswered(self.cid);
        }
    }
}

impl LateRequests {
    /// A failed write is only logged, because an unpin must also work on a full disk.
    async fn save(&self) {
        let file = self.file.lock().await;
        let cids = {
            let state = self.state.lock();
            Vec::from_iter(state.unanswered.keys().chain(state.running.keys()).copied())
        };
        file.save(cids).await;
    }

    fn with_unanswered<T>(&self, cid: Cid, access: impl FnOnce(&mut Unanswered) -> T) -> Option<T> {
        self.state.lock().unanswered.get_mut(&cid).map(access)
    }
}

impl Kubo {
    /// Protects the pins against late requests, also those of an earlier client with this file.
    #[doc(hidden)]
    pub async fn with_request_file(self, path: PathBuf, env: &Env) -> Self {
        let (file, cids) = SavedFile::<Vec<Cid>>::open(path, "kubo-requests", env).await;
        let mut state = State::default();
        cids.into_iter().for_each(|cid| state.add_unanswered(cid));
        let late = Some(Arc::new(LateRequests {
            state: state.into(),
            file: file.into(),
            may_have_entries: true.into(),
        }));
        Self { late, ..self }
    }

    /// Runs a request that can remove the pin of a CID.
    pub(super) async fn send_recorded<T>(
        &self,
        cid: Cid,
        request: impl Future<Output = Result<T, IpfsError>>,
    ) -> Result<T, IpfsError> {
        let Some(requests) = &self.late else {
            return request.await;
        };
        *requests.state.lock().running.entry(cid).or_default() += 1;
        // Nothing is sent yet.
        let mut running = Running {
            requests,
            cid,
            is_answered: true,
        };
        requests.save().await;
        running.is_answered = false;
        let response = request.await;
        running.is_answered = is_answered(&response);
        drop(running);
        requests.save().await;
        response
    }

    /// Returns the requests, if one for this CID may still arrive.
    pub(super) fn late_requests(&self, cid: Cid) -> Option<&LateRequests> {
        let has_cid = |late: &&LateRequests| late.state.lock().unanswered.contains_key(&cid);
        self.late.as_deref().filter(has_cid)
    }

    pub(super) fn unanswered_cids(&self) -> Vec<Cid> {
        let cids = |late: &LateRequests| late.state.lock().unanswered.keys().copied().collect();
        self.late.as_deref().map_or_else(Vec::new, cids)
    }

    /// Adds the entry of a pin if it needs one. Returns whether it has added one.
    async fn protect(&self, cid: Cid, mode: PinMode) -> Result<bool, IpfsError> {
        let Some(late) = self.late_requests(cid) else {
            return Ok(false);
        };
        let mut may_have_entries = late.may_have_entries.lock().await;
        if late.with_unanswered(cid, |request| request.protects != Some(mode)) != Some(true) {
            return Ok(false);
        }
        *may_have_entries = true;
        let added = async {
            let earlier = self.late_entries().await?;
            let path = format!("{LATE_PREFIX}{cid}-{:x}", rand::random::<u64>());
            self.add_entry(&path, &[(cid, mode)]).await?;
            late.with_unanswered(cid, |request| request.protects = Some(mode));
            self.remove_entries(earlier, |other| other == cid).await
        };
        match added.await {
            Ok(()) => Ok(true),
            Err(error @ IpfsError::Unreachable(_)) => Err(error),
            Err(error) => {
                let fail =
                    |request: &mut Unanswered| std::mem::replace(&mut request.has_failed, true);
                if late.with_unanswered(cid, fail) == Some(false) {
                    let hint = "permit the commands `ipfs files`, or stop the collections of Kubo for an hour";
                    tracing::warn!(%cid, %error, hint, "failed to protect pin against late request");
                }
                Ok(false)
            }
        }
    }

    /// Adds the missing entries of all pins.
    pub(super) async fn protect_all(&self) -> Result<(), IpfsError> {
        for cid in self.unanswered_cids() {
            self.protected_pin_mode(cid).await?;
        }
        Ok(())
    }

    /// Like [`crate::IpfsNode::pin_mode`], without the wait for abandoned requests.
    pub(super) async fn protected_pin_mode(&self, cid: Cid) -> Result<Option<PinMode>, IpfsError> {
        match self.stored_pin_mode(cid).await? {
            // The request may have arrived before the entry.
            Some(mode) if self.protect(cid, mode).await? => self.stored_pin_mode(cid).await,
            mode => Ok(mode),
        }
    }

    /// Removes the entry of an unpinned CID. After a failure, it ends with its time.
    pub(super) async fn unprotect(&self, cid: Cid) {
        if let Some(late) = self.late_requests(cid) {
            let _turn = late.may_have_entries.lock().await;
            late.with_unanswered(cid, |request| request.protects = None);
            if let Ok(entries) = self.late_entries().await {
                let _ = self.remove_entries(entries, |other| other == cid).await;
            }
        }
    }

    /// Implements [`crate::IpfsNode::update_protections`].
    pub(super) async fn update_entries(
        &self,
        wanted: &BTreeMap<Cid, PinMode>,
    ) -> Result<Vec<Cid>, IpfsError> {
        let Some(late) = &self.late else {
            return Ok(Vec::new());
        };
        let mut lost = Vec::new();
        for cid in self.unanswered_cids() {
            // A request that arrives after the query is then too late.
            let is_over = |request: &Unanswered| request.since.elapsed() >= DELAY_MAX;
            let was_over = late.with_unanswered(cid, |request| is_over(request)) == Some(true);
            let mode = self.protected_pin_mode(cid).await?;
            let is_pinned = |wanted: &PinMode| mode.is_some_and(|mode| mode.covers(*wanted));
            if !wanted.get(&cid).is_none_or(is_pinned) {
                lost.push(cid);
            } else if was_over {
                let unanswered = &mut late.state.lock().unanswered;
                if unanswered.get(&cid).is_some_and(is_over) {
                    unanswered.remove(&cid);
                }
            }
        }
        late.save().await;
        let mut may_have_entries = late.may_have_entries.lock().await;
        if *may_have_entries {
            let entries = match self.late_entries().await {
                // Such a node has refused the entries, too.
                Err(IpfsError::Rejected(_)) => Vec::new(),
                entries => entries?,
            };
            // A user may have removed an entry, or replaced the repository.
            let linked = BTreeSet::from_iter(entries.iter().filter_map(|path| cid_of(path)));
            for (cid, request) in late.state.lock().unanswered.iter_mut() {
                request.protects.take_if(|_| !linked.contains(cid));
            }
            let is_done = entries.is_empty() && self.unanswered_cids().is_empty();
            let has_ended = |cid| self.late_requests(cid).is_none();
            // The next call repeats a failed removal.
            let _ = self.remove_entries(entries, has_ended).await;
            *may_have_entries = !is_done;
        }
        Ok(lost)
    }

    async fn late_entries(&self) -> Result<Vec<String>, IpfsError> {
        let mut paths = self.list_root_of_files().await?;
        paths.retain(|path| cid_of(path).is_some());
        Ok(paths)
    }

    async fn remove_entries(
        &self,
        paths: Vec<String>,
        is_selected: impl Fn(Cid) -> bool,
    ) -> Result<(), IpfsError> {
        for path in paths {
            if cid_of(&path).is_some_and(&is_selected) {
                self.remove_entry(&path).await?;
            }
        }
        Ok(())
    }
}
