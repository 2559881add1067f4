//! Counts the reported copies of one pin. The replica index of a peer counts many pins at once.

use std::ops::{BitAnd, BitOr, BitXor};

use ipfs_cluster_core::pin::Holders;

use super::{
    copies::{CopiesGoal, EVERYWHERE_MIN},
    overview::ReplicaClass,
    status::TrackerStatus,
};

/// Last reported state of a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyState {
    /// The holder has pinned the content.
    Whole,
    /// The pin waits for a worker.
    Queued,
    /// The holder works on the pin.
    Fetching,
    /// The last attempt has failed.
    Failed,
    /// The holder may have a copy.
    Unknown,
}

/// Peer that should store a pin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Holder {
    /// Whether the peer and its store respond.
    pub is_up: bool,
    /// State of its copy.
    pub copy: CopyState,
}

impl Holder {
    /// Returns `None` for the status of a peer that does not have to store the pin.
    #[must_use]
    pub fn of(status: TrackerStatus) -> Option<Self> {
        let copy = match status {
            TrackerStatus::Pinned => CopyState::Whole,
            TrackerStatus::PinQueued => CopyState::Queued,
            TrackerStatus::PinError => CopyState::Failed,
            TrackerStatus::ClusterError => CopyState::Unknown,
            TrackerStatus::Pinning
            | TrackerStatus::UnexpectedlyUnpinned
            | TrackerStatus::UnpinQueued
            | TrackerStatus::Unpinning
            | TrackerStatus::UnpinError => CopyState::Fetching,
            _ => return None,
        };
        let is_up = status != TrackerStatus::ClusterError;
        Some(Self { is_up, copy })
    }
}

/// Copies of a pin.
#[derive(Debug, Clone)]
pub struct Tally {
    /// Replication of the pin.
    pub rule: Holders,
    /// Number of the members that may store the pin.
    pub members: u32,
    /// Peers that should store the pin.
    pub holders: Vec<Holder>,
    /// Whether a holder was removed and not replaced yet.
    pub has_lost_holder: bool,
    /// Whether the pin had lost all copies at the last count.
    pub was_lost: bool,
}

/// Facts that decide a class: as `bool` for one pin, or as bitmaps for many.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct Evidence<S> {
    /// The pin exists.
    pub all: S,
    /// Holders that are up have the minimum of copies.
    pub replicated: S,
    /// A holder that is up has a copy.
    pub readable: S,
    /// A holder that is up may have a copy that it has not reported.
    pub uncertain: S,
    /// A holder that is down may have a copy.
    pub held_by_silent: S,
    /// A holder is down or removed.
    pub lacks_holder: S,
}

impl<S: Clone + BitAnd<Output = S> + BitOr<Output = S> + BitXor<Output = S>> Evidence<S> {
    /// Returns the classes in the order of [`ReplicaClass::ALL`]. A `lost` pin has no copy any more.
    pub fn classes(self, lost: S) -> [S; 4] {
        let minus = |pins: S, other: S| pins.clone() ^ (pins & other);
        let others = minus(self.all, self.replicated.clone());
        let unreadable = minus(self.held_by_silent, self.readable.clone() | self.uncertain);
        let unavailable = others.clone() & (unreadable | lost);
        let under_replicated = others.clone() & self.readable & self.lacks_holder;
        let pending = minus(others, unavailable.clone() | under_replicated.clone());
        [self.replicated, pending, under_replicated, unavailable]
    }
}

fn saturate(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

impl Tally {
    /// Returns the tally of a pin that has lost nothing.
    pub fn new(rule: Holders, members: usize, holders: impl IntoIterator<Item = Holder>) -> Self {
        Self {
            rule,
            members: saturate(members),
            holders: holders.into_iter().collect(),
            has_lost_holder: false,
            was_lost: false,
        }
    }

    /// Returns the tally for the status of each member. Without a minimum, all members store the pin.
    pub fn of_statuses(
        minimum: Option<u32>,
        statuses: impl IntoIterator<Item = TrackerStatus>,
    ) -> Self {
        let rule = minimum.map_or(Holders::Everywhere, |min| Holders::Allocated {
            min,
            max: min,
        });
        let may_store = |status: &_| {
            minimum.is_some() || !matches!(status, TrackerStatus::Remote | TrackerStatus::Sharded)
        };
        let members = Vec::from_iter(statuses.into_iter().filter(may_store).map(Holder::of));
        Self::new(rule, members.len(), members.into_iter().flatten())
    }

    /// Returns the number of the holders that meet a condition.
    pub fn count(&self, meets: impl Fn(&Holder) -> bool) -> u32 {
        saturate(self.holders.iter().filter(|holder| meets(holder)).count())
    }

    /// Returns the number of whole copies on holders that are up.
    #[must_use]
    pub fn copies(&self) -> u32 {
        self.count(|holder| holder.is_up && holder.copy == CopyState::Whole)
    }

    /// Returns the number of copies with which the pin is replicated.
    #[must_use]
    pub fn minimum(&self) -> u32 {
        match self.rule {
            Holders::NoPeer => 0,
            Holders::Everywhere => EVERYWHERE_MIN.min(self.members),
            Holders::Allocated { min, .. } => min,
        }
    }

    /// Returns the highest number of copies that the pin can get.
    #[must_use]
    pub fn maximum(&self) -> u32 {
        match self.rule {
            Holders::Allocated { max, .. } => max.min(self.members),
            Holders::NoPeer | Holders::Everywhere => self.members,
        }
    }

    /// Returns the number of copies that meet a goal, at least 1.
    #[must_use]
    pub fn required(&self, goal: CopiesGoal) -> u32 {
        let required = match goal {
            CopiesGoal::Count(count) => count.get().min(self.members),
            CopiesGoal::Minimum if self.rule != Holders::Everywhere => self.minimum(),
            CopiesGoal::Minimum | CopiesGoal::Reachable => {
                self.count(|holder| holder.is_up).max(self.minimum())
            }
            CopiesGoal::All => saturate(self.holders.len()).max(self.minimum()),
        };
        required.max(1)
    }

    /// Returns whether the pin had a copy, and no holder has one now.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.was_lost && self.count(|holder| holder.copy == CopyState::Whole) == 0
    }

    /// Returns the availability of the pin.
    #[must_use]
    pub fn class(&self) -> ReplicaClass {
        let may_hold = |is_up| {
            self.count(|h| {
                h.is_up == is_up && matches!(h.copy, CopyState::Whole | CopyState::Unknown)
            }) > 0
        };
        let evidence = Evidence {
            all: true,
            replicated: self.copies() >= self.minimum(),
            readable: self.copies() > 0,
            uncertain: may_hold(true),
            held_by_silent: may_hold(false),
            lacks_holder: self.has_lost_holder || self.count(|holder| !holder.is_up) > 0,
        };
        let mut classes = ReplicaClass::ALL
            .into_iter()
            .zip(evidence.classes(self.is_lost()));
        classes
            .find_map(|(class, applies)| applies.then_some(class))
            .unwrap_or(ReplicaClass::Pending)
    }
}
