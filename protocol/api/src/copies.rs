//! The rule for whether a pin has enough copies.

use std::{fmt, num::NonZeroU32, str::FromStr, time::Duration};

use ipfs_cluster_core::id::Cid;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    status::{GlobalPinInfo, TrackerStatus},
    tally::{CopyState, Tally},
};

/// Maximum time for which one request waits for copies.
pub const WAIT_MAX: Duration = Duration::from_secs(30);
/// Minimum number of copies of a pin with the factor -1 in a cluster with several members. The
/// number of members is unsuitable, because a new member has no copies yet.
pub const EVERYWHERE_MIN: u32 = 2;

/// Number of copies that a client wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum CopiesGoal {
    /// Minimum replication factor of the pin. The factor -1 stands for [`Self::Reachable`].
    #[default]
    Minimum,
    /// One copy on each peer of the pin that is up, and at least the minimum of the pin.
    Reachable,
    /// One copy on each peer of the pin, also on those that are down.
    All,
    /// This number of copies, and at most one for each member.
    Count(NonZeroU32),
}

/// Error of an invalid [`CopiesGoal`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("parameter goal invalid: use minimum, reachable, all or a number from 1")]
#[non_exhaustive]
pub struct CopiesGoalError;

impl FromStr for CopiesGoal {
    type Err = CopiesGoalError;

    fn from_str(text: &str) -> Result<Self, CopiesGoalError> {
        match text {
            "" | "minimum" => Ok(Self::Minimum),
            "reachable" => Ok(Self::Reachable),
            "all" => Ok(Self::All),
            count => count.parse().map(Self::Count).map_err(|_| CopiesGoalError),
        }
    }
}

impl fmt::Display for CopiesGoal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Minimum => f.write_str("minimum"),
            Self::Reachable => f.write_str("reachable"),
            Self::All => f.write_str("all"),
            Self::Count(count) => count.fmt(f),
        }
    }
}

/// State of the copies of a pin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum CopiesState {
    /// The pin has the required copies.
    Enough,
    /// Further copies are pending.
    Fetching,
    /// A required peer has failed, and tries again.
    Failing,
    /// Each peer of the pin has tried in vain to fetch the content. The peers try again.
    Missing,
    /// The CID is not pinned.
    NotPinned,
    /// The contacted peer cannot count the copies, because its version is too old.
    #[serde(other)]
    Unknown,
}

impl CopiesState {
    /// Returns whether a wait ends in this state.
    #[must_use]
    pub fn ends_wait(self) -> bool {
        !matches!(self, Self::Fetching | Self::Failing)
    }
}

/// Copies of a pin. For sharded content, the numbers are those of one part.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct PinCopies {
    /// Root CID.
    pub cid: Cid,
    /// Name of the pin.
    pub name: String,
    /// Whether the copies suffice.
    pub state: CopiesState,
    /// Number of peers that are up and have the content.
    pub copies: u32,
    /// Number of required copies.
    pub required: u32,
    /// Reason for the lack of copies, or a doubt about a counted one. Empty if none is known.
    pub error: String,
    /// Number of copies that their peers still read. Only present if `copies` counts hashed copies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hashing: Option<u32>,
}

impl PinCopies {
    /// Counts the copies in the status of a pin with this minimum replication factor.
    #[must_use]
    pub fn count(info: &GlobalPinInfo, factor_min: i32, goal: CopiesGoal) -> Self {
        use TrackerStatus::{
            PinError, UnexpectedlyUnpinned, UnpinError, UnpinQueued, Unpinned, Unpinning,
        };
        let mut statuses = info.peer_map.values().map(|peer| peer.status);
        let factor = u32::try_from(factor_min).ok().filter(|factor| *factor > 0);
        let tally = Tally::of_statuses(factor, statuses.clone());
        let (copies, required, holders) =
            (tally.copies(), tally.required(goal), tally.holders.len());
        let up = tally.count(|holder| holder.is_up);
        let failed = tally.count(|holder| holder.copy == CopyState::Failed);
        let in_vain = info.peer_map.values().filter(|peer| {
            matches!(peer.status, PinError | UnexpectedlyUnpinned) && peer.attempt_count > 0
        });
        let state = match () {
            () if statuses
                .any(|s| matches!(s, Unpinned | UnpinQueued | Unpinning | UnpinError)) =>
            {
                CopiesState::NotPinned
            }
            () if copies >= required => CopiesState::Enough,
            () if holders == 0 => CopiesState::Fetching,
            () if in_vain.count() == holders => CopiesState::Missing,
            () if up == 0 || failed > 0 && up - failed < required => CopiesState::Failing,
            () => CopiesState::Fetching,
        };
        let errors = info.peer_map.values().filter(|peer| peer.has_failure());
        let doubt = info.peer_map.values().find(|peer| peer.has_doubt());
        let error = match (state, errors.min_by_key(|peer| peer.status != PinError)) {
            (CopiesState::NotPinned, _) => "the CID is not pinned".to_owned(),
            (CopiesState::Enough, _) => doubt.map(|peer| peer.error.clone()).unwrap_or_default(),
            (_, None) => String::new(),
            (_, Some(peer)) => peer.error.clone(),
        };
        Self {
            cid: info.cid,
            name: info.name.clone(),
            state,
            copies,
            required,
            error,
            hashing: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_core::id::PeerId;

    use super::{CopiesState::*, *};

    const CID: &str = "QmazuPJPW7GJSLGnJgVTNFUyEXRVng9tk5SF9AHJdyXWmi";

    /// Counts the copies on peers with these statuses. `!` marks a peer with a failed attempt.
    fn count(factor_min: i32, goal: &str, statuses: &str) -> (CopiesState, u32, u32) {
        let peers = statuses.split(' ').zip(0..).map(|(status, n)| {
            let id = PeerId::from_bytes(&[&[0, 36, 8, 1, 18, 32][..], &[n; 32]].concat()).unwrap();
            let (name, attempts) = (status.trim_end_matches('!'), status.matches('!').count());
            format!(r#""{id}":{{"status":"{name}","attempt_count":{attempts}}}"#)
        });
        let peers = peers.collect::<Vec<_>>().join(",");
        let info = format!(r#"{{"cid":"{CID}","peer_map":{{{peers}}}}}"#);
        let info = serde_json::from_str(&info).unwrap();
        let found = PinCopies::count(&info, factor_min, goal.parse().unwrap());
        (found.state, found.copies, found.required)
    }

    #[test]
    fn goal_selects_the_required_copies() {
        for (factor, goal, statuses, expected) in [
            (1, "", "pinned pinning remote", (Enough, 1, 1)),
            (1, "all", "pinned pinning remote", (Fetching, 1, 2)),
            (1, "all", "pinned remote", (Enough, 1, 1)),
            (2, "1", "pinned pinning", (Enough, 1, 1)),
            (1, "5", "pinned pinned", (Enough, 2, 2)),
            (-1, "", "pinned pinned pin_queued", (Fetching, 2, 3)),
            (-1, "", "pinned", (Enough, 1, 1)),
            (-1, "", "remote remote", (Fetching, 0, 1)),
            (-1, "", "unpinned unpinning", (NotPinned, 0, 2)),
        ] {
            assert_eq!(count(factor, goal, statuses), expected, "{statuses}");
        }
    }

    #[test]
    fn unreachable_peers_never_lower_the_minimum() {
        for (factor, goal, statuses, expected) in [
            (-1, "", "pinned pinned cluster_error", (Enough, 2, 2)),
            (-1, "", "pinned cluster_error", (Fetching, 1, 2)),
            (1, "reachable", "pinned cluster_error", (Enough, 1, 1)),
            (2, "reachable", "pinned cluster_error", (Fetching, 1, 2)),
            (1, "all", "pinned cluster_error", (Fetching, 1, 2)),
            (-1, "all", "pinned pinned cluster_error", (Fetching, 2, 3)),
            (2, "all", "pinned remote", (Fetching, 1, 2)),
            (1, "", "cluster_error remote", (Failing, 0, 1)),
        ] {
            assert_eq!(count(factor, goal, statuses), expected, "{statuses}");
        }
    }

    #[test]
    fn content_is_missing_only_after_all_peers_failed() {
        for (factor, statuses, expected) in [
            (1, "pinned pin_error!", Enough),
            (1, "pinning pin_error!", Fetching),
            (2, "pinned pin_error!", Failing),
            (2, "pin_queued pin_error!", Failing),
            (2, "cluster_error pin_error!", Failing),
            (2, "pin_error pin_error!", Failing),
            (2, "pin_error! pin_error! remote", Missing),
        ] {
            assert_eq!(count(factor, "", statuses).0, expected, "{statuses}");
        }
    }

    #[test]
    fn goals_are_parsed_and_printed() {
        for text in ["minimum", "reachable", "all", "3"] {
            assert_eq!(text.parse::<CopiesGoal>().unwrap().to_string(), text);
        }
        for text in ["0", "-1", "some"] {
            assert_eq!(text.parse::<CopiesGoal>(), Err(CopiesGoalError));
        }
    }
}
