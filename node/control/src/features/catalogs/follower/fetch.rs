//! Adds and removes one pin of the IPFS node, together with its row in the database.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use ipfs_cluster_ipfs::{
    IpfsError, IpfsNode, NodePinRequest, PinProgress,
    copy::{DagPart, Origins},
    embedded::PinDepth,
};
use ipfs_cluster_protocol::{
    catalog::CatalogEntry, id::Cid, limits::BLOCK_BYTES_MAX, pin::PinMode, units::format_size,
};
use tokio_util::sync::CancellationToken;

use super::{
    FollowError, Node, Shared,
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

/// Returns the name of a pin on Kubo, unless it is that of the follower.
async fn kubo_name(
    shared: &Shared,
    cid: Cid,
    mode: PinMode,
) -> Result<Option<String>, FollowError> {
    let Node::Kubo(kubo) = &shared.node else {
        return Ok(None);
    };
    let name = kubo.name_of_pin(cid, mode).await.map_err(node_error)?;
    Ok(name.filter(|name| name != PIN_NAME))
}

/// Returns whether the user has pinned the CID, too. Kubo then replaces the mode and the name of the pin.
async fn is_taken_by_user(
    shared: &Shared,
    pin: &OwnedPin,
    mode: Option<PinMode>,
) -> Result<bool, FollowError> {
    let Some(mode) = mode.filter(|_| !shared.owns_node()) else {
        return Ok(false);
    };
    let name = kubo_name(shared, pin.entry.cid, mode).await?;
    Ok(!pin.entry.mode.covers(mode) || name.is_some() && name != pin.kubo_name)
}

/// Ends the ownership of a pin. With `unpins`, first removes the pin from the node. Without, keeps a pin that the node has
/// after all, and returns `None`: a list omits the pins that an unfinished unpin may still remove.
pub(super) async fn release(
    shared: &Shared,
    rank: Rank,
    unpins: bool,
) -> Result<Option<Rank>, FollowError> {
    if let Some(pin) = owned_pin(shared, &rank).await?
        && let mode = shared
            .ipfs
            .pin_mode(pin.entry.cid)
            .await
            .map_err(node_error)?
        && !is_taken_by_user(shared, &pin, mode).await?
    {
        let entry = &pin.entry;
        if unpins {
            match shared.ipfs.unpin(entry.cid).await {
                Ok(()) | Err(IpfsError::NotPinned) => {}
                Err(error) => return Err(node_error(error)),
            }
        } else if mode.is_some() {
            return Ok(None);
        }
        if let Some(name) = &pin.replaced_direct
            && let Node::Kubo(kubo) = &shared.node
        {
            let request = NodePinRequest::new(entry.cid, PinMode::Direct, name);
            match kubo.pin(request, Box::new(drop)).await {
                Err(error @ IpfsError::Unreachable(_)) => return Err(node_error(error)),
                Err(error) => {
                    tracing::warn!(cid = %entry.cid, %error, "failed to restore direct pin")
                }
                Ok(()) => {}
            }
        }
    }
    shared.store.write(store::removal(&rank).into()).await?;
    Ok(Some(rank))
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
        let mut pin = OwnedPin::new(self.entry.clone());
        let replaces_direct = match (&old, before) {
            (Some(old), _) => {
                pin.replaced_direct.clone_from(&old.replaced_direct);
                pin.kubo_name.clone_from(&old.kubo_name);
                !is_pinned && is_taken_by_user(shared, old, before).await?
            }
            (None, Some(mode)) if self.adopts => {
                pin.kubo_name = kubo_name(shared, cid, mode).await?;
                false
            }
            (None, before) => before.is_some(),
        };
        if replaces_direct {
            let name = kubo_name(shared, cid, PinMode::Direct).await?;
            pin.replaced_direct = Some(name.unwrap_or_default());
        }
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
        let written = pin.clone();
        if measured > self.cost || self.entry.size == 0 && measured > 0 {
            (pin.entry.size, *owned) = (measured, Some(measured));
        }
        pin.kubo_name = kubo_name(shared, cid, self.entry.mode).await?;
        if pin != written {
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
        let origins = Origins::new(&**ipfs, &shared.gateways, *cid, &self.origins);
        let mut part = DagPart::new(*cid, PinDepth::new(*mode, false));
        part.bytes_max = limit;
        let pinned = origins.pin(&**ipfs, part, request, report.clone(), |_| false);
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
        let of_gateway = origins.last_error();
        Err(Vec::from_iter(of_gateway.into_iter().chain([error.to_string()])).join("; "))
    }
}
