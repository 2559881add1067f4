//! Status of a follower, and its text for volunteers.

use std::{fmt, time::Duration};

use ipfs_cluster_protocol::{
    api::{input::printable, time::Time},
    id::Cid,
    time::Timestamp,
    units::{counted, format_count, format_size, format_span},
};
use serde::{Deserialize, Serialize};

use super::selection::budget;
use crate::config::follower::FollowerConfig;

/// Status of a follower.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct FollowStatus {
    /// Address of the catalog.
    pub address: String,
    /// Maximum size of the stored content in bytes.
    pub max_size: u64,
    /// Name of the catalog. Empty until the follower has read it.
    pub title: String,
    /// Time at which the cluster has published the stored catalog.
    pub published_at: Option<Timestamp>,
    /// Number of the pins in the catalog.
    pub listed_pins: u64,
    /// Size of these pins in bytes.
    pub listed_bytes: u64,
    /// Number of the pages of a new catalog that the follower still has to read.
    pub pages_left: u64,
    /// Root of the catalog to which `pins` refers.
    pub root: Option<Cid>,
    /// Numbers of the pins.
    pub pins: PinCounts,
    /// Time at which the follower unpins the first lost pin.
    pub lost_until: Option<Timestamp>,
    /// Some of the failed pins.
    pub failed: Vec<FailedPin>,
    /// Reason why the stored catalog may be outdated.
    pub catalog_error: Option<String>,
    /// Error of the IPFS node or of the database.
    pub node_error: Option<String>,
}

/// Numbers of the pins of a follower.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct PinCounts {
    /// Pins that the follower wants: the sum of `pinned`, `queued`, `failed` and `waiting_for_room`.
    pub selected: u64,
    /// Size of these pins in bytes.
    pub selected_bytes: u64,
    /// Selected pins that the node has.
    pub pinned: u64,
    /// Size of these pins in bytes.
    pub pinned_bytes: u64,
    /// Selected pins before or in their first attempt.
    pub queued: u64,
    /// Bytes that the running attempts have received.
    pub received_bytes: u64,
    /// Selected pins whose last attempt has failed.
    pub failed: u64,
    /// Selected pins that wait until kept ones have left.
    pub waiting_for_room: u64,
    /// Pins of the follower that are no longer selected.
    pub kept: u64,
    /// Kept pins that have left when the cluster was rebuilt.
    pub lost: u64,
    /// Listed pins that do not fit.
    pub over_budget: u64,
    /// Listed pins whose size the cluster has not measured yet.
    pub unsized_pins: u64,
    /// Listed pins that a denylist of the follower refuses.
    pub denied: u64,
}

/// Pin whose last attempt has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FailedPin {
    /// Pinned CID.
    pub cid: Cid,
    /// Cause of the failure.
    pub error: String,
}

/// State of one pin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum PinState {
    /// The pin is selected, and the node has it.
    Pinned,
    /// The pin is selected, and the node lacks it.
    Queued,
    /// The node has the pin, although it has left the catalog.
    Kept,
    /// The node has the pin, which is listed but not selected.
    Surplus,
    /// The pin does not fit.
    OverBudget,
    /// The pin belongs to another share.
    OtherShare,
    /// The cluster has not measured the pin yet.
    NoSize,
    /// A denylist of the follower refuses the pin.
    Denied,
}

impl fmt::Display for PinState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Pinned => "pinned",
            Self::Queued => "queued",
            Self::Kept | Self::Surplus => "kept",
            Self::OverBudget => "no-room",
            Self::OtherShare => "other-share",
            Self::NoSize => "no-size",
            Self::Denied => "denied",
        })
    }
}

impl FollowStatus {
    pub(super) fn new(config: &FollowerConfig) -> Self {
        Self {
            address: config.address.to_string(),
            max_size: config.max_size,
            ..Self::default()
        }
    }

    /// Returns one line about the catalog and the pins.
    #[must_use]
    pub fn summary(&self, now: Timestamp) -> String {
        let (pins, title) = (&self.pins, printable(&self.title));
        let Some(published_at) = self.published_at else {
            return match self.pages_left {
                0 => format!("waiting for the catalog at {}", self.address),
                left => format!("reading the catalog: {} left", counted(left, "page")),
            };
        };
        let age = format_span(Duration::from_secs(now.ms_since(published_at) / 1000));
        let listed = counted(self.listed_pins, "pin");
        if self.root.is_none() {
            return format!(
                "{title}: published {age} ago; {listed}; comparing them with the IPFS node"
            );
        }
        let mut text = format!(
            "{title}: published {age} ago; {} of {listed} selected; {} pinned ({})",
            format_count(pins.selected),
            format_count(pins.pinned),
            format_size(pins.pinned_bytes)
        );
        let queued = match pins.received_bytes {
            0 => "queued".to_owned(),
            bytes => format!("queued ({} received)", format_size(bytes)),
        };
        for (count, state) in [
            (pins.queued, queued.as_str()),
            (pins.failed, "failed"),
            (pins.waiting_for_room, "waiting for room"),
            (pins.unsized_pins, "waiting for a size"),
            (pins.denied, "denied"),
            (pins.kept, "kept for now"),
        ] {
            if count > 0 {
                text += &format!(", {} {state}", format_count(count));
            }
        }
        text
    }

    /// Describes what keeps the follower from holding its pins, one line each.
    #[must_use]
    pub fn problems(&self) -> Vec<String> {
        let held = self.pins.pinned + self.pins.kept;
        let catalog = self.catalog_error.as_ref().map(|error| match held {
            0 => error.clone(),
            _ => format!("{error}; keeping {}", counted(held, "pin")),
        });
        let failed = self
            .failed
            .first()
            .map(|pin| format!("failed to pin {}: {}", pin.cid, pin.error));
        let lost = self.lost_until.map(|until| {
            format!(
                "a rebuild of the cluster may have lost {}, which this follower keeps until {}; \
                 offer the operator the result of `follow --backup DIR`",
                counted(self.pins.lost, "pin"),
                Time::from(until).whole_seconds()
            )
        });
        let problems = [catalog, self.node_error.clone(), failed, lost]
            .into_iter()
            .flatten();
        problems.map(|problem| printable(&problem)).collect()
    }

    /// Returns the advice for a follower that can store only a part of its pins.
    #[must_use]
    pub fn size_warning(&self) -> Option<String> {
        (self.pins.over_budget > 0).then(|| {
            format!(
                "the catalog has {}, and pins may use {} of --max-size {}; raise it to keep more",
                format_size(self.listed_bytes),
                format_size(budget(self.max_size)),
                format_size(self.max_size)
            )
        })
    }
}
