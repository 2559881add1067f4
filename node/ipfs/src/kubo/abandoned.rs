//! Waits for the end of the requests for pins that this client has given up.
//!
//! Until Kubo notices the closed connection, an abandoned `pin/add` can add its pin, or replace one that it names without a guard. A dropped request
//! stays open until Kubo begins to respond or the timeout of pins ends. `diag/cmds` then shows when Kubo has canceled it.
//! A closed connection ends with a reset, so that the system does not deliver its request after an outage of the network.
//! A proxy may still do that; see [`super::late`].
//!
//! **Invariant:** `pin`, `unpin` and `pin_mode` of a CID wait until Kubo no longer lists a request that it has received.
//! If the connection has failed before a response, or Kubo refuses the list, they wait until [`GRACE`] after a later response.

use std::{
    collections::{BTreeSet, VecDeque},
    str::FromStr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use ipfs_cluster_protocol::{id::Cid, limits::JSON_BODY_BYTES_MAX};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::{Instant, sleep};
use tracing::Instrument;

use super::{
    Kubo,
    rpc::{Command, RpcResponse, TAG_OPTION, is_answered},
};
use crate::IpfsError;

/// Maximum number of remembered requests. A further one replaces the oldest.
const REQUESTS_MAX: usize = 4096;
/// Time in which a responsive node reads a request that was sent earlier, and notices its closed connection.
pub(super) const GRACE: Duration = Duration::from_secs(3);
/// First and longest pause between two queries.
const PAUSE_MIN: Duration = Duration::from_millis(10);
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Abandoned requests that may still run.
#[derive(Debug, Default)]
pub(super) struct AbandonedPins {
    requests: Mutex<VecDeque<Request>>,
}

#[derive(Debug)]
struct Request {
    cid: Cid,
    tag: u64,
    has_arrived: Arc<AtomicBool>,
    /// Time of the first response to a query that does not list the request.
    unlisted_since: Option<Instant>,
}

impl Request {
    /// Returns whether [`RunningPin::send`] still waits for the start of the response.
    fn is_open(&self) -> bool {
        Arc::strong_count(&self.has_arrived) > 1
    }
}

/// Request that counts as abandoned if it is dropped before [`Self::end`].
pub(super) struct RunningPin<'a> {
    abandoned: Option<&'a AbandonedPins>,
    cid: Cid,
    tag: u64,
    /// Whether Kubo has begun to respond.
    has_arrived: Arc<AtomicBool>,
}

impl AbandonedPins {
    pub(super) fn begin(&self, cid: Cid) -> RunningPin<'_> {
        RunningPin {
            abandoned: Some(self),
            cid,
            tag: rand::random(),
            has_arrived: Arc::default(),
        }
    }

    fn tags(&self, is_selected: impl Fn(&Request) -> bool) -> BTreeSet<u64> {
        let requests = self.requests.lock();
        let selected = requests.iter().filter(|request| is_selected(request));
        selected.map(|request| request.tag).collect()
    }

    /// Forgets the ended ones of the requests that were closed before a query.
    fn update(&self, earlier: &BTreeSet<u64>, active: Option<&BTreeSet<u64>>) {
        let now = Instant::now();
        self.requests.lock().retain_mut(|request| match active {
            _ if !earlier.contains(&request.tag) => true,
            Some(active) if active.contains(&request.tag) => {
                request.has_arrived.store(true, Ordering::Relaxed);
                request.unlisted_since = None;
                true
            }
            Some(_) if request.has_arrived.load(Ordering::Relaxed) => false,
            _ => now < *request.unlisted_since.get_or_insert(now) + GRACE,
        });
    }
}

impl RunningPin<'_> {
    /// Sends the request. With `awaits_arrival`, a task waits for the start of the response even if the caller gives up.
    pub(super) async fn send(
        &self,
        kubo: &Kubo,
        command: Command,
        awaits_arrival: bool,
    ) -> Result<RpcResponse, IpfsError> {
        let kubo = kubo.clone();
        let (command, has_arrived) = (command.with_tag(self.tag), self.has_arrived.clone());
        let request = async move {
            let response = kubo.rpc.post(command, kubo.timeouts.pin).await;
            has_arrived.store(is_answered(&response), Ordering::Relaxed);
            response
        };
        match awaits_arrival {
            true => (tokio::spawn(request.in_current_span()).await)
                .map_err(|error| IpfsError::Unreachable(error.to_string()))?,
            false => request.await,
        }
    }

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
            requests.push_back(Request {
                cid: self.cid,
                tag: self.tag,
                has_arrived: std::mem::take(&mut self.has_arrived),
                unlisted_since: None,
            });
        }
    }
}

impl Kubo {
    /// Waits until no abandoned request can change the pin of a CID.
    pub(super) async fn wait_for_abandoned(&self, cid: Cid) -> Result<(), IpfsError> {
        let (deadline, mut pause) = (Instant::now() + self.timeouts.request + GRACE, PAUSE_MIN);
        let mut own = self.abandoned.tags(|request| request.cid == cid);
        while !own.is_empty() {
            // The requests of all CIDs share the grace time, for example after an outage of Kubo.
            let earlier = self.abandoned.tags(|request| !request.is_open());
            let active = self.active_tags().await?;
            self.abandoned.update(&earlier, active.as_ref());
            own = self.abandoned.tags(|request| own.contains(&request.tag));
            if own.is_empty() {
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

    /// Returns the tags of the running requests, or `None` if the node refuses the query.
    async fn active_tags(&self) -> Result<Option<BTreeSet<u64>>, IpfsError> {
        self.active_values(|request| &request["Options"][TAG_OPTION])
            .await
    }

    /// Like [`Self::active_tags`], for the CIDs that are first arguments.
    pub(super) async fn active_arguments(&self) -> Result<Option<BTreeSet<Cid>>, IpfsError> {
        self.active_values(|request| &request["Args"][0]).await
    }

    async fn active_values<T: FromStr + Ord>(
        &self,
        select: fn(&Value) -> &Value,
    ) -> Result<Option<BTreeSet<T>>, IpfsError> {
        let timeout = self.timeouts.request;
        let list = async {
            let response = self.rpc.post(Command::new("diag/cmds"), timeout).await?;
            response.bytes(JSON_BODY_BYTES_MAX, timeout).await
        };
        let requests: Option<Vec<Value>> = match list.await {
            Err(error @ IpfsError::Unreachable(_)) => return Err(error),
            list => list
                .ok()
                .and_then(|list| serde_json::from_slice(&list).ok()),
        };
        let Some(requests) = requests else {
            return Ok(None);
        };
        let active = requests.iter().filter(|request| request["Active"] == true);
        let values = active.filter_map(|request| select(request).as_str()?.parse().ok());
        Ok(Some(values.collect()))
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_runtime::env::{Addr, real};
    use tokio::{io::AsyncReadExt, net::TcpListener};

    use super::*;
    use crate::{IpfsNode, kubo::KuboTimeouts};

    #[tokio::test]
    async fn dropped_request_resets_its_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = Addr::Tcp("127.0.0.1".into(), listener.local_addr().unwrap().port());
        let kubo = Kubo::new(addr, &real::env(), KuboTimeouts::default());
        let arrival = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            stream
        };
        let mut stream = tokio::select! {
            result = kubo.version() => panic!("{result:?}"),
            stream = arrival => stream,
        };
        let end = stream.read_to_end(&mut Vec::new()).await;
        assert_eq!(end.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
    }
}
