//! Selection and progress of a verification, in which the peers hash their copies.

use ipfs_cluster_core::id::{Cid, PeerId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    error::{CidError, parse_cid},
    query::Query,
    selection::{PinConditions, SelectionError},
    time::Time,
};

/// Maximum number of CIDs in a selection.
pub const VERIFIED_CIDS_MAX: usize = 100;
/// Maximum number of failed copies that a peer lists.
pub const LISTED_FAILURES_MAX: usize = 50;

/// Error of an invalid selection.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum VerifySelectionError {
    /// Invalid CID.
    #[error("parameter cids invalid: {0}")]
    Cid(#[from] CidError),
    /// More CIDs than [`VERIFIED_CIDS_MAX`].
    #[error("parameter cids invalid: use at most {VERIFIED_CIDS_MAX} CIDs, or conditions")]
    TooManyCids,
    /// Invalid condition.
    #[error(transparent)]
    Conditions(#[from] SelectionError),
}

/// Pins to verify. The default selects all pins. A selection also identifies its verification.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct VerifySelection {
    /// Pinned CIDs. Empty if the conditions select the pins.
    pub cids: Vec<Cid>,
    /// Conditions of the pins. With a peer, only this peer hashes its copies.
    pub conditions: PinConditions,
}

impl VerifySelection {
    /// Selects the pins of some CIDs.
    #[must_use]
    pub fn of_cids(cids: impl IntoIterator<Item = Cid>) -> Self {
        let mut cids: Vec<Cid> = cids.into_iter().collect();
        cids.sort_unstable();
        cids.dedup();
        Self {
            cids,
            ..Self::default()
        }
    }

    /// Parses the parameter `cids` and the conditions.
    pub fn from_query(query: &Query) -> Result<Self, VerifySelectionError> {
        let cids = query.get_all("cids").flat_map(|list| list.split(','));
        let cids = cids.filter(|text| !text.is_empty()).map(parse_cid);
        let selection = Self {
            conditions: PinConditions::from_query(query)?,
            ..Self::of_cids(cids.collect::<Result<Vec<_>, _>>()?)
        };
        if selection.cids.len() > VERIFIED_CIDS_MAX {
            return Err(VerifySelectionError::TooManyCids);
        }
        if !selection.cids.is_empty() && selection.has_conditions() {
            return Err(SelectionError::Combined("cids").into());
        }
        Ok(selection)
    }

    /// Returns the parameters of the selection.
    #[must_use]
    pub fn to_query(&self) -> Query {
        let mut query = Query::default();
        if !self.cids.is_empty() {
            let cids: Vec<String> = self.cids.iter().map(Cid::to_string).collect();
            query.push("cids", cids.join(","));
        }
        self.conditions.add_to(&mut query);
        query
    }

    /// Returns whether the selection contains all pins of the peers that take part.
    #[must_use]
    pub fn is_everything(&self) -> bool {
        self.cids.is_empty() && !self.has_conditions()
    }

    /// Returns the conditions that find the pins. Others than the peer can select the root of sharded content, which no peer holds.
    #[doc(hidden)]
    #[must_use]
    pub fn pin_conditions(&self) -> PinConditions {
        let mut conditions = self.conditions.clone();
        conditions.peer.take_if(|_| !self.is_everything());
        conditions
    }

    fn has_conditions(&self) -> bool {
        let only_peer = PinConditions {
            peer: self.conditions.peer.clone(),
            ..PinConditions::default()
        };
        self.conditions != only_peer
    }
}

/// Latest verification of a selection.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Verification {
    /// Peers that should hold the selected pins.
    pub peers: Vec<PeerVerification>,
}

impl Verification {
    /// Returns the copies of all peers.
    #[must_use]
    pub fn copies(&self) -> VerifiedCopies {
        let mut sum = VerifiedCopies::default();
        for copies in self.peers.iter().map(|peer| peer.copies) {
            sum.whole = sum.whole.saturating_add(copies.whole);
            sum.repaired = sum.repaired.saturating_add(copies.repaired);
            sum.damaged = sum.damaged.saturating_add(copies.damaged);
            sum.unread = sum.unread.saturating_add(copies.unread);
            sum.pending = sum.pending.saturating_add(copies.pending);
        }
        sum
    }
}

/// State of a verification on one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum VerifyState {
    /// The peer has not received the latest request.
    NotStarted,
    /// The peer hashes its copies.
    Running,
    /// An operator paused the repair, and with it the verification.
    Paused,
    /// The peer waits for its IPFS node.
    Waiting,
    /// The peer has examined all of its copies.
    Done,
    /// An operator ended the verification early.
    Canceled,
    /// The peer did not report its state.
    #[serde(other)]
    Unknown,
}

impl VerifyState {
    /// Returns whether the peer has started, and has not ended yet.
    #[must_use]
    pub fn is_active(self) -> bool {
        matches!(self, Self::Running | Self::Paused | Self::Waiting)
    }
}

/// Progress of a verification on one peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct PeerVerification {
    /// Peer ID.
    pub id: PeerId,
    /// Configured name.
    pub name: String,
    /// State of the verification.
    pub state: VerifyState,
    /// Cause of the states `waiting` and `unknown`. Empty otherwise.
    pub error: String,
    /// Time of the latest request that reached the peer, or `null`.
    pub requested_at: Option<Time>,
    /// End of the verification, or `null`.
    pub ended_at: Option<Time>,
    /// Number of copies to examine. `null` unless all pins are selected.
    pub total: Option<u64>,
    /// Copies that the peer has examined.
    pub copies: VerifiedCopies,
    /// Number of hashed bytes.
    pub bytes: u64,
    /// First 50 of the damaged and unread copies.
    pub failures: Vec<FailedCopy>,
}

impl PeerVerification {
    /// Creates the report of a peer without progress.
    #[must_use]
    pub fn new(id: PeerId, state: VerifyState) -> Self {
        Self {
            id,
            name: String::new(),
            state,
            error: String::new(),
            requested_at: None,
            ended_at: None,
            total: None,
            copies: VerifiedCopies::default(),
            bytes: 0,
            failures: Vec::new(),
        }
    }
}

/// Numbers of copies by the result of their verification.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct VerifiedCopies {
    /// Copies whose blocks all matched their hashes.
    pub whole: u64,
    /// Damaged copies that are whole again.
    pub repaired: u64,
    /// Copies that stay damaged, or whose content the peer fails to fetch.
    pub damaged: u64,
    /// Copies whose state is unknown, because the IPFS node returned an error.
    pub unread: u64,
    /// Copies that the peer has yet to fetch.
    pub pending: u64,
}

impl VerifiedCopies {
    /// Returns the number of all copies.
    #[must_use]
    pub fn examined(self) -> u64 {
        let others = [self.repaired, self.damaged, self.unread, self.pending];
        others.into_iter().fold(self.whole, u64::saturating_add)
    }
}

/// Copy that is damaged or unread.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct FailedCopy {
    /// Pinned CID.
    pub cid: Cid,
    /// Name of the pin.
    pub name: String,
    /// First bad block, or error of the IPFS node.
    pub error: String,
}

impl FailedCopy {
    /// Creates the entry of a pin. Shortens long texts.
    #[must_use]
    pub fn new(cid: Cid, name: &str, error: &str) -> Self {
        let shorten = |text: &str| text[..text.floor_char_boundary(512)].to_owned();
        Self {
            cid,
            name: shorten(name),
            error: shorten(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CID: &str = "bafybeigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi";
    const OTHER: &str = "QmUNLLsPACCz1vLxQVkXqqLX5R1X345qqfHbsf67hvA3Nn";

    fn parse(text: &str) -> Result<VerifySelection, VerifySelectionError> {
        VerifySelection::from_query(&Query::parse(text))
    }

    #[test]
    fn equal_selections_have_equal_queries() {
        let query = |text: String| parse(&text).unwrap().to_query();
        let listed = query(format!("cids={CID},{OTHER}"));
        assert_eq!(query(format!("cids={OTHER},{CID},&cids={CID}")), listed);
        assert_eq!(VerifySelection::from_query(&listed).unwrap().cids.len(), 2);
        assert!(parse("name=").unwrap().is_everything());
        assert!(!parse("name=a").unwrap().is_everything());
    }

    #[test]
    fn cids_exclude_conditions() {
        let error = parse(&format!("cids={CID}&name=a")).unwrap_err();
        assert_eq!(error, SelectionError::Combined("cids").into());
        assert!(matches!(parse("cids=x"), Err(VerifySelectionError::Cid(_))));
    }
}
