//! Adds and removes one pin of the IPFS node, together with its row in the database.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use ipfs_cluster_ipfs::{
    IpfsError, NodePinRequest, PinProgress,
    copy::{DagPart, copy_dag, with_copy},
    embedded::PinDepth,
};
use ipfs_cluster_protocol::{
    catalog::CatalogEntry, limits::BLOCK_BYTES_MAX, pin::PinMode, units::format_size,
};
use tokio_util::sync::CancellationToken;

use super::{
    FollowError, Shared,
    selection::{Rank, node_error},
    store::{self, OWNED, OwnedPin, rank_key},
};

/// Name of the pins on the IPFS node, for `ipfs pin ls --names`.
const PIN_NAME: &str = "ipfs-cluster follower";
/// Bytes by which content may exceed twice its listed size.
const SIZE_TOLERANCE: u64 = 1024 * 1024;

/// Attempt to pin an entry.
pub(super) struct Fetch {
    pub(super) rank: Rank,
    pub(super) entry: CatalogEntry,
    /// Bytes that count toward the budget.
    pub(super) cost: u64,
    /// Whether an existing pin becomes the follower's.
    pub(super) adopts: bool,
    /// Gateways to fetch from.
    pub(super) origins: Vec<String>,
    pub(super) signals: Signals,
}

/// Connection between an attempt and its owner. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct Signals {
    pub(super) received: Arc<AtomicU64>,
    pub(super) stop: CancellationToken,
}

/// Result of an attempt.
#[derive(Debug)]
pub(super) struct Fetched {
    pub(super) rank: Rank,
    pub(super) entry: CatalogEntry,
    /// Bytes of the pin, if the database has its row.
    pub(super) owned: Option<u64>,
    pub(super) result: Result<(), FetchError>,
}

/// Failure of an attempt.
#[derive(Debug)]
pub(super) enum FetchError {
    /// Other pins may succeed.
    OfPin(String),
    /// The IPFS node or the database has failed.
    OfFollower(FollowError),
}

impl From<FollowError> for FetchError {
    fn from(error: FollowError) -> Self {
        Self::OfFollower(error)
    }
}

pub(super) async fn owned_pin(
    shared: &Shared,
    rank: &Rank,
) -> Result<Option<OwnedPin>, FollowError> {
    let row = shared.store.get(rank_key(OWNED, rank)).await?;
    row.map(|row| store::decode(&row)).transpose()
}

/// Ends the ownership of a pin. With `unpins`, first removes the pin from the node.
pub(super) async fn release(
    shared: &Shared,
    rank: Rank,
    unpins: bool,
) -> Result<Rank, FollowError> {
    if let Some(OwnedPin {
        entry,
        replaces_direct,
    }) = owned_pin(shared, &rank).await?
    {
        if unpins {
            match shared.ipfs.unpin(entry.cid).await {
                Ok(()) | Err(IpfsError::NotPinned) => {}
                Err(error) => return Err(node_error(error)),
            }
        }
        if replaces_direct {
            let request = NodePinRequest::new(entry.cid, PinMode::Direct, "");
            match shared.ipfs.pin(request, Box::new(drop)).await {
                Err(error @ IpfsError::Unreachable(_)) => return Err(node_error(error)),
                Err(error) => {
                    tracing::warn!(cid = %entry.cid, %error, "failed to restore direct pin")
                }
                Ok(()) => {}
            }
        }
    }
    shared.store.write(store::removal(&rank).into()).await?;
    Ok(rank)
}

impl Fetch {
    pub(super) async fn run(self, shared: Arc<Shared>) -> Fetched {
        let mut owned = None;
        let result = Box::pin(self.own_and_pin(&shared, &mut owned)).await;
        Fetched {
            rank: self.rank,
            entry: self.entry,
            owned,
            result,
        }
    }

    async fn own_and_pin(
        &self,
        shared: &Shared,
        owned: &mut Option<u64>,
    ) -> Result<(), FetchError> {
        let (rank, cid) = (&self.rank, self.entry.cid);
        let old = owned_pin(shared, rank).await?;
        *owned = old.as_ref().map(|old| old.entry.size);
        let before = shared.ipfs.pin_mode(cid).await.map_err(node_error)?;
        let is_pinned = before.is_some_and(|mode| mode.covers(self.entry.mode));
        let is_foreign = old.is_none() && !self.adopts;
        if is_foreign && is_pinned {
            return Ok(());
        }
        let mut pin = OwnedPin {
            entry: self.entry.clone(),
            replaces_direct: old
                .as_ref()
                .map_or(is_foreign && before.is_some(), |old| old.replaces_direct),
        };
        (pin.entry.size, *owned) = (self.cost, Some(self.cost));
        shared
            .store
            .write(vec![store::row(OWNED, rank, &pin)])
            .await?;
        // The embedded node completes a damaged pin.
        if is_pinned && !shared.owns_node() {
            return Ok(());
        }
        if let Err(error) = self.pin(shared).await {
            // Otherwise a later pin of the user would pass for this one.
            let after = shared.ipfs.pin_mode(cid).await.map_err(node_error)?;
            if after.is_none() && before.is_none() || old.is_none() && after == before {
                *owned = None;
                shared.store.write(store::removal(rank).into()).await?;
            }
            return Err(FetchError::OfPin(error));
        }
        let measured = self.signals.received.load(Ordering::Relaxed);
        if measured > self.cost || self.entry.size == 0 && measured > 0 {
            (pin.entry.size, *owned) = (measured, Some(measured));
            shared
                .store
                .write(vec![store::row(OWNED, rank, &pin)])
                .await?;
        }
        Ok(())
    }

    /// Pins the content, unless it is much larger than listed.
    async fn pin(&self, shared: &Shared) -> Result<(), String> {
        let (
            ipfs,
            CatalogEntry {
                cid, size, mode, ..
            },
        ) = (&shared.ipfs, &self.entry);
        let limit = match size {
            0 => self.cost.max(BLOCK_BYTES_MAX as u64),
            size => size.saturating_mul(2).saturating_add(SIZE_TOLERANCE),
        };
        let signals = self.signals.clone();
        let report = move |done: PinProgress| {
            signals.received.fetch_max(done.bytes, Ordering::Relaxed);
            if done.bytes > limit {
                signals.stop.cancel();
            }
        };
        let request = || {
            ipfs.pin(
                NodePinRequest::new(*cid, *mode, PIN_NAME),
                Box::new(report.clone()),
            )
        };
        let origins = ipfs.use_origins(*cid, &self.origins);
        let gateways = origins
            .is_none()
            .then(|| shared.gateways.source(&self.origins))
            .flatten();
        let pinned = async {
            let Some(source) = &gateways else {
                return request().await;
            };
            let mut part = DagPart::new(*cid, PinDepth::new(*mode, false));
            part.bytes_max = limit;
            with_copy(
                request,
                copy_dag(&**ipfs, source, part, report.clone()),
                |_| false,
            )
            .await
        };
        let result = tokio::select! {
            biased;
            () = self.signals.stop.cancelled() => None,
            result = pinned => Some(result),
        };
        let error = match result {
            Some(Ok(())) => return Ok(()),
            Some(Err(error)) => error,
            None if self.signals.received.load(Ordering::Relaxed) > limit => {
                let (limit, listed) = (format_size(limit), format_size(*size));
                return Err(format!(
                    "the content exceeds {limit}, and the catalog lists {listed}"
                ));
            }
            None => return Err("the pin is no longer selected".to_owned()),
        };
        let of_gateway = match origins {
            Some(origins) => origins.last_error(),
            None => gateways.and_then(|source| source.last_error()),
        };
        Err(Vec::from_iter(of_gateway.into_iter().chain([error.to_string()])).join("; "))
    }
}
