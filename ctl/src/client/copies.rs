//! API calls that check whether pins have enough copies.

use std::time::Duration;

use futures::TryStreamExt;
use http::Method;
use ipfs_cluster_protocol::{
    api::{
        copies::{CopiesGoal, CopiesState, PinCopies, WAIT_MAX},
        status::{GlobalPinInfo, TrackerStatus},
    },
    id::Cid,
    pin::PinType,
};
use tokio::time::{Instant, sleep_until};

use super::{calls::join, error::Error, http::Client};

/// Minimum time between two requests of a wait. Peers before version 0.4.0 respond immediately.
const REQUEST_INTERVAL: Duration = Duration::from_millis(250);

impl Client {
    /// Waits until a pin has enough copies, until no peer can fetch the content, or until the
    /// timeout. The result is also `Ok` after a timeout, so check its `state`.
    pub async fn wait_for_copies(
        &self,
        cid: Cid,
        goal: CopiesGoal,
        timeout: Duration,
    ) -> Result<PinCopies, Error> {
        let wait_max = self.timeout().map_or(WAIT_MAX, |limit| limit / 2);
        let started_at = Instant::now();
        let remaining = || timeout.saturating_sub(started_at.elapsed());
        loop {
            let next_request = Instant::now() + REQUEST_INTERVAL.min(remaining());
            let wait = remaining().min(wait_max).min(WAIT_MAX);
            let copies = self.request_copies(&[cid], goal, wait, None).await?.pop();
            let copies = copies.ok_or_else(|| Error::Decode("empty list of copies".to_owned()))?;
            if copies.state.ends_wait() || remaining().is_zero() {
                return Ok(copies);
            }
            sleep_until(next_request).await;
        }
    }

    /// Returns the current copies of pins, including all earlier writes of this client. By default,
    /// a peer accepts about 40 CIDs in a request.
    pub async fn copies(&self, cids: &[Cid], goal: CopiesGoal) -> Result<Vec<PinCopies>, Error> {
        self.request_copies(cids, goal, Duration::ZERO, None).await
    }

    /// Like [`Self::copies`], but only copies suffice that their peers have hashed within `age`. A pin
    /// whose copies an older peer only reports has the state [`CopiesState::Unknown`].
    #[doc(hidden)]
    pub async fn hashed_copies(
        &self,
        cids: &[Cid],
        goal: CopiesGoal,
        age: Duration,
    ) -> Result<Vec<PinCopies>, Error> {
        let mut pins = self
            .request_copies(cids, goal, Duration::ZERO, Some(age))
            .await?;
        for pin in &mut pins {
            if pin.state == CopiesState::Enough && pin.hashing.is_none() {
                pin.state = CopiesState::Unknown;
            }
        }
        Ok(pins)
    }

    async fn request_copies(
        &self,
        cids: &[Cid],
        goal: CopiesGoal,
        wait: Duration,
        age: Option<Duration>,
    ) -> Result<Vec<PinCopies>, Error> {
        if cids.is_empty() {
            return Ok(Vec::new());
        }
        let (index, wait, list) = (self.last_index(), wait.as_millis(), join(cids));
        let age = age.map_or(String::new(), |age| {
            format!("&hashed-within={}ms", age.as_millis())
        });
        let path = format!("/copies?goal={goal}&wait={wait}ms{age}&min-index={index}&cids={list}");
        match self.get_stream(Method::GET, &path).await {
            Err(e) if e.is_unsupported() => {}
            copies => return copies?.try_collect().await,
        }
        let infos = match cids {
            [cid] => vec![self.status_after_write(*cid).await?],
            _ => self.statuses_after_write(cids).await?.try_collect().await?,
        };
        let mut copies = Vec::new();
        for info in &infos {
            copies.push(self.count_copies(info, goal).await?);
        }
        Ok(copies)
    }

    /// Applies the rule of the peers to a status, for servers without `/copies`.
    async fn count_copies(
        &self,
        info: &GlobalPinInfo,
        goal: CopiesGoal,
    ) -> Result<PinCopies, Error> {
        use TrackerStatus::{ClusterError, Remote, Sharded};
        let statuses = || info.peer_map.values().map(|peer| peer.status);
        let needs_pin = goal == CopiesGoal::Minimum
            || statuses().any(|status| status == ClusterError)
            || statuses().all(|status| matches!(status, Remote | Sharded));
        if !needs_pin {
            return Ok(PinCopies::count(info, -1, goal));
        }
        let pin = match self.allocation(info.cid).await {
            Err(Error::Api { code: 404, .. }) => return Ok(PinCopies::count(info, -1, goal)),
            pin => pin?,
        };
        let mut copies = PinCopies::count(info, pin.replication_factor_min, goal);
        if pin.pin_type == PinType::Meta {
            copies.state = CopiesState::Unknown;
            "the peer is too old to count the copies of sharded content"
                .clone_into(&mut copies.error);
        }
        Ok(copies)
    }
}
