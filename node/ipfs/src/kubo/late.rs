//! Protects pins against requests that reach Kubo after this client has given them up.
//!
//! A proxy can deliver such a request after an outage, and `pin/rm` or a canceled `pin/add` then removes a newer pin. Until
//! the next comparison, a collection of Kubo would delete its blocks. An entry in the mutable files prevents that.
//!
//! **Invariant:** a file has the CID of each such request until its response. Without a response, the client reports a pin
//! of this CID only if it has an entry, for [`DELAY_MAX`] after the end of the request and after each start.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use hashlink::LinkedHashMap;
use ipfs_cluster_protocol::{id::Cid, pin::PinMode};
use ipfs_cluster_runtime::{env::Env, saved_file::SavedFile};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Kubo, pins::mode_name, rpc::Command};
use crate::IpfsError;

/// Directory with the entries `CID/MODE`.
pub(super) const LATE_PATH: &str = "/.ipfs-cluster-late";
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
    /// Held during a change of the entries.
    turn: tokio::sync::Mutex<()>,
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
}

impl State {
    fn add_unanswered(&mut self, cid: Cid) {
        let (since, protects) = (Instant::now(), None);
        self.unanswered.insert(cid, Unanswered { since, protects });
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

    fn set_protected(&self, cid: Cid, mode: Option<PinMode>) {
        if let Some(request) = self.state.lock().unanswered.get_mut(&cid) {
            request.protects = mode;
        }
    }
}

impl Kubo {
    /// Protects the pins against late requests, also those of an earlier client with this file.
    /// [`crate::IpfsNode::own_data`] ends the protections whose time is over.
    #[doc(hidden)]
    pub async fn with_request_file(self, path: PathBuf, env: &Env) -> Self {
        let (file, cids) = SavedFile::<Vec<Cid>>::open(path, "kubo-requests", env).await;
        let mut state = State::default();
        cids.into_iter().for_each(|cid| state.add_unanswered(cid));
        let late = Some(Arc::new(LateRequests {
            state: state.into(),
            file: file.into(),
            turn: ().into(),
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
        running.is_answered = !matches!(response, Err(IpfsError::Unreachable(_)));
        drop(running);
        requests.save().await;
        response
    }

    /// Returns the requests, if one for this CID may still arrive.
    pub(super) fn late_requests(&self, cid: Cid) -> Option<&LateRequests> {
        let has_cid = |late: &&LateRequests| late.state.lock().unanswered.contains_key(&cid);
        self.late.as_deref().filter(has_cid)
    }

    /// Adds the entry of a pin if it needs one. Returns whether the pin was without it until now.
    async fn protect(&self, cid: Cid, mode: PinMode) -> Result<bool, IpfsError> {
        let Some(late) = self.late_requests(cid) else {
            return Ok(false);
        };
        let _turn = late.turn.lock().await;
        let request = late.state.lock().unanswered.get(&cid).copied();
        if request.is_none_or(|request| request.protects == Some(mode)) {
            return Ok(false);
        }
        let parent = format!("{LATE_PATH}/{cid}");
        let entry = format!("{parent}/{}", mode_name(mode));
        let added = async {
            let mkdir = Command::new("files/mkdir").with_argument("arg", &parent);
            self.run_on_files(mkdir.with_argument("parents", true))
                .await?;
            match self.has_entry(&entry).await? {
                true => Ok(()),
                false => self.add_entry(&entry, &[(cid, mode)]).await,
            }
        };
        match added.await {
            Err(error @ IpfsError::Unreachable(_)) => return Err(error),
            Err(error) => {
                let hint =
                    "permit the commands `ipfs files`, or stop the collections of Kubo for an hour";
                tracing::warn!(%cid, %error, hint, "failed to protect pin against late request");
            }
            Ok(()) => {}
        }
        late.set_protected(cid, Some(mode));
        Ok(true)
    }

    /// Precedes a list of all pins.
    pub(super) async fn protect_all(&self) -> Result<(), IpfsError> {
        let cids = self.late.as_ref().map(|late| {
            let state = late.state.lock();
            let requests = state.unanswered.iter();
            Vec::from_iter(requests.filter_map(|(cid, r)| r.protects.is_none().then_some(*cid)))
        });
        for cid in cids.into_iter().flatten() {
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

    /// Removes the entry of a CID that is no longer wanted.
    pub(super) async fn unprotect(&self, cid: Cid) -> Result<(), IpfsError> {
        let Some(late) = self.late_requests(cid) else {
            return Ok(());
        };
        let _turn = late.turn.lock().await;
        late.set_protected(cid, None);
        self.remove_entry(&format!("{LATE_PATH}/{cid}")).await
    }

    /// Removes the entries of the requests that can no longer arrive.
    pub(super) async fn end_protections(&self) -> Result<(), IpfsError> {
        let Some(late) = &self.late else {
            return Ok(());
        };
        let _turn = late.turn.lock().await;
        let mut ended = Vec::new();
        let is_empty = {
            let unanswered = &mut late.state.lock().unanswered;
            unanswered.retain(|cid, request| {
                let has_ended = request.since.elapsed() >= DELAY_MAX;
                ended.extend(has_ended.then(|| format!("{LATE_PATH}/{cid}")));
                !has_ended
            });
            unanswered.is_empty()
        };
        late.save().await;
        if is_empty {
            // This includes the entries of failed removals and of a lost file.
            ended = vec![LATE_PATH.to_owned()];
        }
        for path in ended {
            self.remove_entry(&path).await?;
        }
        Ok(())
    }
}
