//! Waits for the end of the requests for pins that this client has given up.
//!
//! `pin/add` first removes an existing pin of its CID. Until Kubo notices the closed connection, an abandoned request
//! can therefore remove the pin that another one has made. `diag/cmds` shows when Kubo has canceled it.
//!
//! **Invariant:** while Kubo lists an abandoned request as active, `pin`, `unpin` and `pin_mode` of its CID wait.

use std::{collections::VecDeque, time::Duration};

use ipfs_cluster_protocol::{id::Cid, limits::JSON_BODY_BYTES_MAX};
use parking_lot::{Mutex, Once};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::{
    Kubo,
    rpc::{Command, TAG_OPTION},
};
use crate::IpfsError;

/// Maximum number of remembered requests. A further one replaces the oldest.
const REQUESTS_MAX: usize = 4096;
/// First and longest pause between two queries.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Abandoned requests that may still run.
#[derive(Debug, Default)]
pub(super) struct AbandonedPins {
    /// CID and tag of each request.
    requests: Mutex<VecDeque<(Cid, u64)>>,
    /// Warning about a node that does not list its requests.
    refusal: Once,
}

/// Request that counts as abandoned if it is dropped before [`Self::end`].
pub(super) struct RunningPin<'a> {
    abandoned: Option<&'a AbandonedPins>,
    cid: Cid,
    pub(super) tag: u64,
}

impl AbandonedPins {
    pub(super) fn begin(&self, cid: Cid) -> RunningPin<'_> {
        RunningPin {
            abandoned: Some(self),
            cid,
            tag: rand::random(),
        }
    }

    fn tags(&self, cid: Cid) -> Vec<u64> {
        let requests = self.requests.lock();
        let own = requests.iter().filter(|(other, _)| *other == cid);
        own.map(|(_, tag)| *tag).collect()
    }
}

impl RunningPin<'_> {
    /// Records that Kubo has sent its result.
    pub(super) fn end(mut self) {
        self.abandoned = None;
    }
}

impl Drop for RunningPin<'_> {
    fn drop(&mut self) {
        if let Some(mut requests) = self.abandoned.map(|pins| pins.requests.lock()) {
            if requests.len() >= REQUESTS_MAX {
                requests.pop_front();
            }
            requests.push_back((self.cid, self.tag));
        }
    }
}

impl Kubo {
    /// Waits until no abandoned request can change the pin of a CID.
    pub(super) async fn wait_for_abandoned(&self, cid: Cid) -> Result<(), IpfsError> {
        let (deadline, mut pause) = (Instant::now() + self.timeouts.request, PAUSE_MIN);
        let mut tags = self.abandoned.tags(cid);
        while !tags.is_empty() {
            let active = self.active_tags().await?;
            let ended = Vec::from_iter(tags.extract_if(.., |tag| !active.contains(tag)));
            let is_left = |(_, tag): &(Cid, u64)| !ended.contains(tag);
            self.abandoned.requests.lock().retain(is_left);
            if tags.is_empty() {
                break;
            }
            if Instant::now() >= deadline {
                return Err(IpfsError::Unreachable(format!(
                    "Kubo still runs a canceled `pin add` of {cid}; restart it"
                )));
            }
            sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 2);
        }
        Ok(())
    }

    /// Returns the tags of the running requests. A node that refuses the query has none.
    async fn active_tags(&self) -> Result<Vec<u64>, IpfsError> {
        let timeout = self.timeouts.request;
        let list = async {
            let response = self.rpc.post(Command::new("diag/cmds"), timeout).await?;
            response.bytes(JSON_BODY_BYTES_MAX, timeout).await
        };
        let requests: Result<Vec<Value>, _> = match list.await {
            Err(error @ IpfsError::Unreachable(_)) => return Err(error),
            list => {
                list.and_then(|list| serde_json::from_slice(&list).map_err(IpfsError::rejected))
            }
        };
        let requests = requests.unwrap_or_else(|error| {
            self.abandoned.refusal.call_once(|| {
                tracing::warn!(%error, "failed to check whether IPFS node has canceled a pin");
            });
            Vec::new()
        });
        let active = requests.iter().filter(|request| request["Active"] == true);
        let tags = active.filter_map(|request| request["Options"][TAG_OPTION].as_str());
        Ok(tags.filter_map(|tag| tag.parse().ok()).collect())
    }
}
