//! Operations on pins. This file pins and unpins CIDs, and lists the pins in the state.

pub(super) mod backup;
pub(super) mod bulk;
mod claims;
mod copies;
mod edits;
mod older_leader;
pub(super) mod parts;
pub(super) mod pin_requests;
mod request_lists;
pub(super) mod rules;
pub mod selection;
pub(super) mod status;
mod tally;

use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use ipfs_cluster_protocol::{
    api::{
        error::parse_cid,
        pin::PinOptions,
        status::{PinTypeFilter, StatusFilter},
    },
    id::{Cid, Epoch, LogIndex, PinSeq, Rev},
    limits,
    pin::{Pin, PinSpec, Replication},
    request::PinRequest,
    rpc::{WriteRequest, Written},
    state::{
        StateRead, StoreError,
        query::{self, Page},
    },
    time::Timestamp,
};
use tokio::time::{Instant, timeout_at};

use self::selection::PinList;
use super::{Cluster, ClusterError, ItemStream, write::BRIEF_WAIT};

/// Position of a write in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Commit {
    /// Log index of the write.
    pub index: LogIndex,
    /// Epoch of the cluster at the time of the write.
    pub epoch: Epoch,
}

/// Requested consistency of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadConsistency {
    /// The read sees all writes up to this index. The client may also specify the epoch.
    Index(LogIndex, Option<Epoch>),
    /// The read sees all writes that any peer confirmed before the request.
    Linearizable,
}

impl Cluster {
    /// Pins a CID and returns the committed pin. The IPFS nodes fetch the content later.
    pub async fn pin(&self, cid: Cid, options: PinOptions) -> Result<(Pin, Commit), ClusterError> {
        options.check_update(&cid).map_err(ClusterError::invalid)?;
        let request = match options.pin_update.filter(|from| *from != cid) {
            Some(from) => WriteRequest::Update {
                from,
                to: cid,
                name: options.name,
                expire_at: options.expire_at,
            },
            None => WriteRequest::Pin {
                spec: Box::new(self.latest_pin_spec(cid, &options).await?),
                holders: None,
            },
        };
        self.committed_pin(self.write(request).await?)
    }

    /// Returns the pin of a CID with the replication factors and the rules of this peer as defaults.
    pub(super) fn pin_spec(&self, cid: Cid, options: &PinOptions) -> Result<PinSpec, ClusterError> {
        let requested = (
            options.replication_factor_min,
            options.replication_factor_max,
        );
        let mut options = options.clone();
        (
            options.replication_factor_min,
            options.replication_factor_max,
        ) = self.complete_rules(&options.name, &mut options.metadata, requested)?;
        let spec = options.to_spec(cid, self.0.settings.default_replication);
        spec.map_err(|e| self.replication_error(e, requested))
    }

    /// Like [`Self::pin_spec`], with the latest factors of a tenant. Former ones would also lower its earlier requests.
    pub(super) async fn latest_pin_spec(
        &self,
        cid: Cid,
        options: &PinOptions,
    ) -> Result<PinSpec, ClusterError> {
        if self.tenant().is_some() {
            Box::pin(self.wait_for_current_pins()).await?;
        }
        self.pin_spec(cid, options)
    }

    /// Resolves a path (`/ipfs/…`, `/ipns/…`, `/ipld/…`) and pins its CID.
    pub async fn pin_path(
        &self,
        path: String,
        options: PinOptions,
    ) -> Result<(Pin, Commit), ClusterError> {
        let cid = self.resolve(path).await?;
        self.pin(cid, options).await
    }

    /// Ends the operator's claim on a CID, its requests, and versions of websites that are not live.
    /// Returns the removed pin. If the pin has claims, it stays for these.
    ///
    /// # Errors
    /// Returns [`ClusterError::Claimed`] if the pin has only other claims.
    pub async fn unpin(&self, cid: Cid) -> Result<(Pin, Commit), ClusterError> {
        let written = self.write(WriteRequest::Unpin { cid }).await?;
        self.removed_pin(cid, written)
    }

    /// Returns the pin that an unpin removed. If an earlier attempt removed it, the leader no longer
    /// knows its options.
    pub(super) fn removed_pin(
        &self,
        cid: Cid,
        mut written: Written,
    ) -> Result<(Pin, Commit), ClusterError> {
        written.pin.get_or_insert_with(|| self.former_pin(cid));
        self.committed_pin(written)
    }

    /// Returns a removed pin of which only the CID is known.
    fn former_pin(&self, cid: Cid) -> Pin {
        let (min, max) = self.0.settings.default_replication;
        let replication = Replication::new(min, max).unwrap_or(Replication::Everywhere);
        Pin {
            seq: PinSeq(0),
            rev: Rev(0),
            spec: PinSpec::new(cid, replication),
            allocations: Vec::new(),
            target_copies: 0,
            submitted_at: Timestamp(0),
            claims: None,
        }
    }

    /// Resolves a path and unpins its CID.
    pub async fn unpin_path(&self, path: String) -> Result<(Pin, Commit), ClusterError> {
        let cid = self.resolve(path).await?;
        self.unpin(cid).await
    }

    /// Resolves a path. Only a path with more than a CID needs the IPFS node.
    pub async fn resolve(&self, path: String) -> Result<Cid, ClusterError> {
        let path = self.0.extension.content_path(path).await?;
        let namespaces = ["/ipfs/", "/ipld/"];
        let rest = namespaces.iter().find_map(|n| path.strip_prefix(n));
        match rest.and_then(|root| parse_cid(root.trim_end_matches('/')).ok()) {
            Some(cid) => Ok(cid),
            None if self.is_limited() => {
                Ok(self.content_source(&path).await?.resolve(&path).await?)
            }
            None => Ok(self.0.ipfs.block_source().resolve(&path).await?),
        }
    }

    /// Returns the pin in the result of a write, and its position in the log.
    pub(super) fn committed_pin(&self, written: Written) -> Result<(Pin, Commit), ClusterError> {
        let commit = Commit {
            index: written.index,
            epoch: self.epoch(),
        };
        let pin = written.pin.ok_or(ClusterError::NotPinned)?;
        Ok((pin, commit))
    }

    /// Returns the pin of a CID from the local state.
    pub async fn allocation(&self, cid: Cid) -> Result<Pin, ClusterError> {
        Ok(self
            .seen_pin(cid)
            .await?
            .ok_or(ClusterError::NotPinned)?
            .pin)
    }

    /// Returns the pins of some types from the local state, in the order of their creation.
    pub fn allocations(&self, types: PinTypeFilter) -> ItemStream<Pin> {
        if self.is_limited() {
            return self.selected_allocations(PinList::of_all(types, StatusFilter::ALL, false));
        }
        let pins = self.read_pages(|state, from| {
            query::pins(state, from, limits::LIST_PAGE_PINS_MAX, &|_| true)
        });
        pins.try_filter(move |pin| std::future::ready(types.contains(pin.spec.pin_type)))
            .boxed()
    }

    /// Returns the same pins, each with its requests of the Pinning Service API.
    pub fn exported_pins(&self, types: PinTypeFilter) -> ItemStream<(Pin, Vec<PinRequest>)> {
        if self.is_limited() {
            return self
                .allocations(types)
                .map_ok(|pin| (pin, Vec::new()))
                .boxed();
        }
        let pins = self.read_pages(|state, from| {
            query::exported_pins(state, from, limits::LIST_PAGE_PINS_MAX)
        });
        pins.try_filter(move |(pin, _)| std::future::ready(types.contains(pin.spec.pin_type)))
            .boxed()
    }

    /// Reads the local state page by page. `read` returns the page that starts with a pin.
    pub(super) fn read_pages<T: Send + 'static>(
        &self,
        read: fn(&dyn StateRead, PinSeq) -> Result<Page<T>, StoreError>,
    ) -> ItemStream<T> {
        let cluster = self.clone();
        pages(move |from| {
            let cluster = cluster.clone();
            async move { cluster.read_state(move |state| read(state, from)).await }
        })
    }

    /// Waits until this peer has applied the log up to the requested position. Returns the
    /// position.
    ///
    /// # Errors
    /// Returns [`ClusterError::EpochMismatch`] if the index belongs to another epoch, and
    /// [`ClusterError::NotAppliedInTime`] after the timeout.
    pub async fn wait_for_read(
        &self,
        consistency: ReadConsistency,
        timeout: Duration,
    ) -> Result<Commit, ClusterError> {
        let (consensus, epoch) = (&self.0.consensus, self.epoch());
        let deadline = Instant::now() + timeout;
        let index = match consistency {
            ReadConsistency::Index(_, Some(requested)) if requested != epoch => {
                return Err(ClusterError::EpochMismatch {
                    requested,
                    local: epoch,
                });
            }
            ReadConsistency::Index(index, _) => {
                let applied = consensus.wait_applied(index, deadline).await;
                applied.map_err(|_| ClusterError::NotAppliedInTime(timeout))?;
                index
            }
            ReadConsistency::Linearizable => {
                let barrier = consensus.read_barrier(deadline).await;
                let index = barrier.map_err(ClusterError::unavailable)?;
                // The end of a recovery follows a moment later, and the read would fail until then.
                let mut status = consensus.status();
                let recovered = status.wait_for(|status| !status.recovering);
                let _ = timeout_at(deadline.min(Instant::now() + BRIEF_WAIT), recovered).await;
                index
            }
        };
        Ok(Commit { index, epoch })
    }
}

/// Returns the items of all pages, starting with the first pin. The stream holds no data of the
/// state between two pages.
pub(super) fn pages<T, P>(page: impl Fn(PinSeq) -> P + Send + 'static) -> ItemStream<T>
where
    T: Send + 'static,
    P: Future<Output = Result<Page<T>, ClusterError>> + Send + 'static,
{
    let pages = stream::try_unfold(Some(PinSeq(0)), move |from| {
        let page = from.map(&page);
        async move {
            let Some(page) = page else {
                return Ok::<_, ClusterError>(None);
            };
            let Page { items, next } = page.await?;
            Ok(Some((stream::iter(items.into_iter().map(Ok)), next)))
        }
    });
    pages.try_flatten().boxed()
}
