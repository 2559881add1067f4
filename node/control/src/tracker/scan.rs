//! Scans all pins that the state assigns to this peer, and lists the pins of the IPFS node for
//! comparison.
//!
//! The scan reads one page at a time, so that requests and jobs continue in between.
//!
//! [`PinnedSet`] stores eight bytes per pin of the IPFS node. Ten million pins take 80 MB during a
//! scan. The eight bytes are the start of a salted hash. Among ten million pins, two have the same
//! start about once in some hundred thousand scans, and an attacker cannot cause it. A missing pin
//! then counts as present until the next scan, which uses another salt.

use futures::TryStreamExt;
use ipfs_cluster_consensus::storage::{ReadError, StateStore};
use ipfs_cluster_ipfs::{IpfsError, SharedIpfs};
use ipfs_cluster_protocol::{
    claim::Owner,
    id::{Cid, MemberNo, PinSeq},
    limits::LIST_PAGE_PINS_MAX,
    pin::PinMode,
    reconcile::Desired,
    state::{StateRead, StoreError, query},
    tree::TREE_NAME,
};
use rand::Rng;
use roaring::RoaringTreemap;
use sha2::{Digest, Sha256};

use super::tenant_pins;

/// Maximum number of pins of the IPFS node that are listed after a start and before a collection.
pub(crate) const SCANNED_PINS_MAX: usize = 16 << 20;
/// Number of separate lists, so that a growing list copies only a small part of the keys.
const BUCKETS: usize = 256;

/// Pins of the IPFS node at the start of a scan.
#[derive(Debug)]
pub(crate) struct PinnedSet {
    salt: [u8; 16],
    recursive: HashedCids,
    direct: HashedCids,
}

/// Set of keys. It can be searched after [`HashedCids::sort`].
#[derive(Debug)]
struct HashedCids {
    /// Keys by their first byte.
    buckets: Vec<Vec<u64>>,
    len: usize,
}

impl HashedCids {
    fn new() -> Self {
        Self {
            buckets: vec![Vec::new(); BUCKETS],
            len: 0,
        }
    }

    fn bucket(key: u64) -> usize {
        usize::from(key.to_be_bytes()[0])
    }

    fn push(&mut self, key: u64) {
        self.buckets[Self::bucket(key)].push(key);
        self.len += 1;
    }

    fn sort(&mut self) {
        for bucket in &mut self.buckets {
            bucket.sort_unstable();
            bucket.shrink_to_fit();
        }
    }

    fn contains(&self, key: u64) -> bool {
        self.buckets[Self::bucket(key)].binary_search(&key).is_ok()
    }
}

impl PinnedSet {
    fn new() -> Self {
        Self {
            salt: rand::rng().random(),
            recursive: HashedCids::new(),
            direct: HashedCids::new(),
        }
    }

    /// Returns the mode of the pin of a CID, if the IPFS node has one.
    pub(crate) fn mode(&self, cid: &Cid) -> Option<PinMode> {
        let key = self.key(cid);
        if self.recursive.contains(key) {
            Some(PinMode::Recursive)
        } else if self.direct.contains(key) {
            Some(PinMode::Direct)
        } else {
            None
        }
    }

    fn push(&mut self, cid: &Cid, mode: PinMode) {
        let key = self.key(cid);
        match mode {
            PinMode::Recursive => self.recursive.push(key),
            PinMode::Direct => self.direct.push(key),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.recursive.len + self.direct.len
    }

    fn key(&self, cid: &Cid) -> u64 {
        let mut hash = Sha256::new();
        hash.update(self.salt);
        hash.update(cid.to_bytes());
        let digest: [u8; 32] = hash.finalize().into();
        let mut start = [0; 8];
        start.copy_from_slice(&digest[..8]);
        u64::from_be_bytes(start)
    }
}

/// List of the pins of the IPFS node. Without a list, the tracker queries single pins.
#[derive(Debug, Default)]
pub(crate) enum IpfsPins {
    Listed(PinnedSet),
    TooMany,
    #[default]
    Unavailable,
}

impl IpfsPins {
    pub(crate) fn listed(&self) -> Option<&PinnedSet> {
        match self {
            Self::Listed(pins) => Some(pins),
            Self::TooMany | Self::Unavailable => None,
        }
    }
}

/// Lists the pins of the IPFS node, up to `max`.
pub(crate) async fn list_ipfs_pins(ipfs: SharedIpfs, max: usize) -> IpfsPins {
    match try_list_ipfs_pins(&ipfs, max).await {
        Ok(pins) => pins,
        Err(e) => {
            tracing::info!(error = %e, "failed to list pins of IPFS node");
            IpfsPins::Unavailable
        }
    }
}

async fn try_list_ipfs_pins(ipfs: &SharedIpfs, max: usize) -> Result<IpfsPins, IpfsError> {
    let mut set = PinnedSet::new();
    let mut pins = ipfs.pins().await?;
    while let Some((cid, mode)) = pins.try_next().await? {
        if set.len() >= max {
            tracing::info!(max, "too many pins on IPFS node to list");
            return Ok(IpfsPins::TooMany);
        }
        set.push(&cid, mode);
    }
    set.recursive.sort();
    set.direct.sort();
    Ok(IpfsPins::Listed(set))
}

/// Progress of a scan.
#[derive(Debug)]
pub(super) struct Scan {
    /// Whether the status table is incomplete until the end of the scan.
    pub(super) rebuilds_table: bool,
    /// Result of [`list_ipfs_pins`], once it is available.
    pub(super) ipfs_pins: Option<IpfsPins>,
    /// Pins that changed since the start of the scan, so that `ipfs_pins` may be outdated.
    pub(super) changed_pins: RoaringTreemap,
    next_to_hold: Option<PinSeq>,
    next_to_unpin: Option<PinSeq>,
}

impl Scan {
    /// Returns a scan that waits for the pins of the IPFS node.
    pub(super) fn new(rebuilds_table: bool) -> Self {
        Self {
            rebuilds_table,
            ipfs_pins: None,
            changed_pins: RoaringTreemap::new(),
            next_to_hold: Some(PinSeq(0)),
            next_to_unpin: Some(PinSeq(0)),
        }
    }

    /// Returns the pins of the IPFS node, if the list is available and up to date for this pin.
    pub(super) fn ipfs_pins_for(&self, seq: PinSeq) -> Option<&PinnedSet> {
        let pins = self.ipfs_pins.as_ref()?.listed();
        pins.filter(|_| !self.changed_pins.contains(seq.0))
    }

    /// Returns whether all pages were read.
    pub(super) fn is_complete(&self) -> bool {
        self.next_to_hold.is_none() && self.next_to_unpin.is_none()
    }

    /// Reads the desired state of the next pins.
    pub(super) async fn next_page(
        &mut self,
        state: &StateStore,
        number: MemberNo,
    ) -> Result<Vec<DesiredPin>, ReadError> {
        let (hold, unpin) = (self.next_to_hold, self.next_to_unpin);
        let read = state.read(move |state| {
            let page = match (hold, unpin) {
                (Some(from), _) => query::allocated_seqs(state, number, from, LIST_PAGE_PINS_MAX)?,
                (None, Some(from)) => {
                    query::seqs_to_unpin(state, number, from, LIST_PAGE_PINS_MAX)?
                }
                (None, None) => return Ok((Vec::new(), None)),
            };
            Ok((desired_pins(state, number, &page.items)?, page.next))
        });
        let (pins, next) = read.await?;
        if hold.is_some() {
            self.next_to_hold = next;
        } else {
            self.next_to_unpin = next;
        }
        Ok(pins)
    }
}

/// Desired state of a pin on this peer.
#[derive(Debug)]
pub(super) struct DesiredPin {
    pub(super) seq: PinSeq,
    pub(super) desired: Desired,
    /// Result of [`tenant_pins::unmeasured`].
    pub(super) unmeasured: Option<Vec<String>>,
    /// Whether an update has taken the place of the operator, or only trees keep the pin. Its successor relies on the copy.
    pub(super) is_replaced: bool,
    /// Whether the cluster no longer has the pin.
    pub(super) is_removed: bool,
}

fn is_root_of_tree(
    state: &dyn StateRead,
    seq: PinSeq,
    desired: &Desired,
) -> Result<bool, StoreError> {
    Ok(
        matches!(desired, Desired::Hold { spec, .. } if spec.name == TREE_NAME)
            && query::stored(state, seq)?
                .and_then(|pin| pin.live())
                .is_some_and(|pin| pin.is_only_in_trees()),
    )
}

fn is_replaced(state: &dyn StateRead, seq: PinSeq) -> Result<bool, StoreError> {
    let claims = query::stored(state, seq)?.and_then(|pin| pin.live()?.claims);
    let is_update = |owner: &Owner| matches!(owner, Owner::Update(_));
    Ok(claims
        .is_some_and(|claims| claims.operator.is_none() && claims.owners.iter().any(is_update)))
}

/// Returns the desired state of some pins on this peer.
pub(super) fn desired_pins(
    state: &dyn StateRead,
    number: MemberNo,
    seqs: &[PinSeq],
) -> Result<Vec<DesiredPin>, StoreError> {
    let has_tenants = query::has_tenants(state)?;
    let has_updates = !query::pending_updates(state, None, 1)?.is_empty();
    let read = |&seq: &PinSeq| {
        let desired = query::desired_state(state, number, seq)?;
        let unmeasured = match has_tenants {
            true => tenant_pins::unmeasured(state, seq, &desired)?,
            false => None,
        };
        Ok(DesiredPin {
            seq,
            is_replaced: has_updates && is_replaced(state, seq)?
                || is_root_of_tree(state, seq, &desired)?,
            is_removed: matches!(desired, Desired::Unpin { .. })
                && query::stored(state, seq)?
                    .and_then(|pin| pin.live())
                    .is_none(),
            desired,
            unmeasured,
        })
    };
    seqs.iter().map(read).collect()
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_tests::stubs::cid;

    use super::*;

    #[test]
    fn listed_pins_are_found_using_eight_bytes_each() {
        let mut set = PinnedSet::new();
        let pins = 100_000;
        for n in 0..pins {
            let mode = if n % 10 == 0 {
                PinMode::Direct
            } else {
                PinMode::Recursive
            };
            set.push(&cid(n), mode);
        }
        set.recursive.sort();
        set.direct.sort();
        for n in (0..pins).step_by(7) {
            let mode = set.mode(&cid(n));
            assert_eq!(mode == Some(PinMode::Direct), n % 10 == 0, "{n}");
            assert!(mode.is_some(), "{n}");
        }
        assert!((pins..2 * pins).all(|n| set.mode(&cid(n)).is_none()));
        let capacity = |keys: &HashedCids| keys.buckets.iter().map(Vec::capacity).sum::<usize>();
        assert_eq!(
            capacity(&set.recursive) + capacity(&set.direct),
            pins as usize
        );
    }
}
