//! Events for operators: changes of pins, peers, records and the repair.
//!
//! The state machine produces the events when it applies a command, so all peers have the same
//! events at the same log index. Only [`EventCategory::Problem`] contains observations of one peer.

use std::{fmt, str::FromStr};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::id::{Cid, PeerId};

/// Kind of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub enum EventType {
    /// A CID was pinned.
    #[serde(rename = "pin.added")]
    PinAdded,
    /// The options of a pin changed.
    #[serde(rename = "pin.changed")]
    PinChanged,
    /// Other peers hold a pin from now on.
    #[serde(rename = "pin.moved")]
    PinMoved,
    /// A CID was unpinned.
    #[serde(rename = "pin.removed")]
    PinRemoved,
    /// A pin reached its expiry and was removed.
    #[serde(rename = "pin.expired")]
    PinExpired,
    /// A peer joined the cluster.
    #[serde(rename = "peer.joined")]
    PeerJoined,
    /// A peer left the cluster, or was removed.
    #[serde(rename = "peer.left")]
    PeerLeft,
    /// A peer does not respond.
    #[serde(rename = "peer.down")]
    PeerDown,
    /// A peer responds again.
    #[serde(rename = "peer.up")]
    PeerUp,
    /// A peer receives no new pins.
    #[serde(rename = "peer.cordoned")]
    PeerCordoned,
    /// The maintenance of a peer ended.
    #[serde(rename = "peer.uncordoned")]
    PeerUncordoned,
    /// The pins of a peer move to other peers.
    #[serde(rename = "peer.draining")]
    PeerDraining,
    /// An operator paused the repair.
    #[serde(rename = "repair.paused")]
    RepairPaused,
    /// The pause of the repair ended.
    #[serde(rename = "repair.resumed")]
    RepairResumed,
    /// The contacted peer found a problem.
    #[serde(rename = "problem.raised")]
    ProblemRaised,
    /// A problem ended.
    #[serde(rename = "problem.cleared")]
    ProblemCleared,
    /// A peer found a damaged copy or block.
    #[serde(rename = "problem.damage_found")]
    DamageFound,
    /// A damaged copy or block is whole again.
    #[serde(rename = "problem.damage_repaired")]
    DamageRepaired,
    /// A token, a website, a name or a rule was added.
    #[serde(rename = "record.added")]
    RecordAdded,
    /// A website or a name has another target.
    #[serde(rename = "record.changed")]
    RecordChanged,
    /// A token, a website, a name or a rule was removed.
    #[serde(rename = "record.removed")]
    RecordRemoved,
    /// Event that only a newer version knows.
    #[serde(rename = "unknown", other)]
    Unknown,
}

impl EventType {
    /// All events that this version produces.
    pub const ALL: [Self; 21] = [
        Self::PinAdded,
        Self::PinChanged,
        Self::PinMoved,
        Self::PinRemoved,
        Self::PinExpired,
        Self::PeerJoined,
        Self::PeerLeft,
        Self::PeerDown,
        Self::PeerUp,
        Self::PeerCordoned,
        Self::PeerUncordoned,
        Self::PeerDraining,
        Self::RepairPaused,
        Self::RepairResumed,
        Self::ProblemRaised,
        Self::ProblemCleared,
        Self::DamageFound,
        Self::DamageRepaired,
        Self::RecordAdded,
        Self::RecordChanged,
        Self::RecordRemoved,
    ];

    /// Returns the name in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::PinAdded => "pin.added",
            Self::PinChanged => "pin.changed",
            Self::PinMoved => "pin.moved",
            Self::PinRemoved => "pin.removed",
            Self::PinExpired => "pin.expired",
            Self::PeerJoined => "peer.joined",
            Self::PeerLeft => "peer.left",
            Self::PeerDown => "peer.down",
            Self::PeerUp => "peer.up",
            Self::PeerCordoned => "peer.cordoned",
            Self::PeerUncordoned => "peer.uncordoned",
            Self::PeerDraining => "peer.draining",
            Self::RepairPaused => "repair.paused",
            Self::RepairResumed => "repair.resumed",
            Self::ProblemRaised => "problem.raised",
            Self::ProblemCleared => "problem.cleared",
            Self::DamageFound => "problem.damage_found",
            Self::DamageRepaired => "problem.damage_repaired",
            Self::RecordAdded => "record.added",
            Self::RecordChanged => "record.changed",
            Self::RecordRemoved => "record.removed",
            Self::Unknown => "unknown",
        }
    }

    /// Returns the category, or `None` for unknown events.
    #[must_use]
    pub fn category(self) -> Option<EventCategory> {
        let (category, _) = self.as_str().split_once('.')?;
        category.parse().ok()
    }
}

impl fmt::Display for EventType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// First part of the name of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum EventCategory {
    /// Changes of pins.
    Pin,
    /// Changes of members.
    Peer,
    /// Pauses of the repair by operators.
    Repair,
    /// Problems that the contacted peer found, and damage that the members reported to it.
    Problem,
    /// Changes of tokens, websites, names and rules.
    Record,
}

/// Error for an unknown category of events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("unknown type of events; use pin, peer, repair, record or problem")]
pub struct EventCategoryError;

impl FromStr for EventCategory {
    type Err = EventCategoryError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "pin" => Ok(Self::Pin),
            "peer" => Ok(Self::Peer),
            "repair" => Ok(Self::Repair),
            "problem" => Ok(Self::Problem),
            "record" => Ok(Self::Record),
            _ => Err(EventCategoryError),
        }
    }
}

/// Event of the state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateEvent {
    /// Kind of the event.
    pub event_type: EventType,
    /// Affected peer.
    pub peer: Option<PeerId>,
    /// Affected pin.
    pub cid: Option<Cid>,
    /// Name of the pin or the peer, the new holders of a pin, the end of a pause, or a record.
    pub detail: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_match_json_and_have_categories() {
        for event_type in EventType::ALL {
            let name = event_type.as_str();
            assert_eq!(serde_json::to_value(event_type).unwrap(), name);
            assert!(event_type.category().is_some(), "{name}");
        }
        assert_eq!(EventType::PinMoved.category(), Some(EventCategory::Pin));
        assert_eq!(EventType::Unknown.category(), None);
        assert_eq!("pins".parse::<EventCategory>(), Err(EventCategoryError));
    }

    #[test]
    fn events_of_newer_versions_are_unknown() {
        let read = serde_json::from_str::<EventType>("\"peer.renamed\"");
        assert_eq!(read.unwrap(), EventType::Unknown);
    }
}
