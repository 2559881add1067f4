//! Findings of a member about itself. They travel in its ping, so all members know them without a quorum.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use ipfs_cluster_protocol::{
    api::overview::{ProblemCode, Severity},
    id::PeerId,
    placement::Availability,
    state::Member,
    time::Timestamp,
};
use serde::{Deserialize, Serialize};
use tokio::{sync::watch, time::Instant};

use super::{Monitor, Ping};

/// Maximum length of a text in a report, in bytes.
const TEXT_BYTES_MAX: usize = 512;

/// Fields of a ping in addition to [`Ping`]. Each change causes a ping, so the texts contain no times.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PeerReport {
    /// Error of a node that still tells its ID. It travels as [`Ping::ipfs_error`].
    #[serde(skip)]
    pub(crate) read_error: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) problems: BTreeMap<ProblemCode, OwnProblem>,
    /// Result of [`Config::compared_settings`](crate::config::Config::compared_settings).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) settings: Option<BTreeMap<String, String>>,
    /// Whether the IPFS node is Kubo, whose collection the cluster never starts by itself.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_kubo: bool,
    /// Last time since its start at which the peer found new damage, and forgot its hashes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) damaged_at: Option<Timestamp>,
    /// Whether the peer knows of a bad block, but not yet of all of its pins.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_unassigned_damage: bool,
}

/// Problem that only the affected member can detect. Its step needs no quorum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OwnProblem {
    pub(crate) severity: Severity,
    pub(crate) message: String,
    pub(crate) hint: String,
}

impl OwnProblem {
    pub(crate) fn new(severity: Severity, mut message: String, hint: impl Into<String>) -> Self {
        message.truncate(message.floor_char_boundary(TEXT_BYTES_MAX));
        Self {
            severity,
            message,
            hint: hint.into(),
        }
    }
}

/// Reason why a member is not a holder although it runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum StoreFault {
    Unreachable,
    /// The store reads its packs after a start.
    Loading,
    /// The store still serves its copies.
    Unwritable,
    /// The store counts for this other member.
    Shared(PeerId),
    /// The status of the member refers to other pins than those of this peer.
    OtherHistory,
}

/// Result of the pings of a member.
#[derive(Debug, Default)]
pub(super) struct Reported {
    report: PeerReport,
    /// Last known ID of the IPFS node, and the arrival of its first ping.
    store: Option<(PeerId, Instant)>,
    /// Fault in the last ping, and the arrival of the first ping in a row with any fault.
    fault: Option<(StoreFault, Instant)>,
}

impl Reported {
    /// Records a ping. Returns the ID of the IPFS node if the node responds.
    pub(super) fn update(&mut self, json: &str) -> Option<PeerId> {
        let ping = Ping::from_json(json).unwrap_or_default();
        self.report = serde_json::from_str(json).unwrap_or_default();
        let is_unwritable = self
            .report
            .problems
            .contains_key(&ProblemCode::IpfsUnwritable);
        let fault = match ping.ipfs_error {
            Some(_) => Some(StoreFault::Unreachable),
            None => is_unwritable.then_some(StoreFault::Unwritable),
        };
        let since = self
            .fault
            .take()
            .map_or_else(Instant::now, |(_, since)| since);
        self.fault = fault.map(|fault| (fault, since));
        let id = ping.ipfs_id?;
        if self.store_id() != Some(&id) {
            self.store = Some((id.clone(), Instant::now()));
        }
        ping.ipfs_error.is_none().then_some(id)
    }

    fn store_id(&self) -> Option<&PeerId> {
        self.store.as_ref().map(|(id, _)| id)
    }
}

impl Monitor {
    /// Changes the report of this peer.
    pub(crate) fn report(&self, change: impl FnOnce(&mut PeerReport)) {
        self.0.own_report.send_if_modified(|report| {
            let before = report.clone();
            change(report);
            *report != before
        });
    }

    /// Raises or updates a problem of this peer. `None` clears the problem.
    pub(crate) fn report_problem(&self, code: ProblemCode, problem: Option<OwnProblem>) {
        self.report(|report| match problem {
            Some(problem) => _ = report.problems.insert(code, problem),
            None => _ = report.problems.remove(&code),
        });
    }

    /// Returns the last report of a member.
    pub(crate) fn report_of(&self, peer: &PeerId) -> PeerReport {
        if *peer == self.0.local_peer {
            return self.0.own_report.borrow().clone();
        }
        let state = self.0.state.lock();
        state
            .members
            .get(peer)
            .map(|member| member.reported.report.clone())
            .unwrap_or_default()
    }

    /// Returns the ID of the IPFS node of this peer, which is `None` while the node does not respond.
    pub(crate) fn own_store(&self) -> watch::Receiver<Option<PeerId>> {
        self.0.own_store.subscribe()
    }

    /// Sets the members with the fault [`StoreFault::OtherHistory`].
    pub(crate) fn set_other_histories(&self, peers: &[PeerId]) {
        for (peer, member) in &mut self.0.state.lock().members {
            member.has_other_history = peers.contains(peer);
        }
    }

    /// Returns why a member gets no copies, and for how long. A shared store counts for the first
    /// of its members that is up.
    pub(crate) fn store_fault(&self, peer: &PeerId) -> Option<(StoreFault, Duration)> {
        let state = self.0.state.lock();
        let member = state.members.get(peer)?;
        if member.has_other_history {
            // The operator decides which history stays, so no repair starts.
            return Some((StoreFault::OtherHistory, Duration::ZERO));
        }
        let own = &member.reported;
        let shared = state
            .members
            .range(..peer.clone())
            .find_map(|(first, other)| {
                let ((id, since), (other_id, other_since)) =
                    (own.store.as_ref()?, other.reported.store.as_ref()?);
                let is_shared = id == other_id && !self.0.is_ping_expired(first, other);
                is_shared.then(|| (StoreFault::Shared(first.clone()), *since.max(other_since)))
            });
        let Some((fault, since)) = shared.or_else(|| own.fault.clone()) else {
            // A start with progress ends sooner than a repair would.
            let is_stalled = own
                .report
                .problems
                .get(&ProblemCode::StoreLoading)?
                .severity
                == Severity::Critical;
            return Some((
                StoreFault::Loading,
                if is_stalled {
                    Duration::from_secs(24 * 3600)
                } else {
                    Duration::ZERO
                },
            ));
        };
        Some((fault, since.elapsed()))
    }

    /// Returns why the copies in the status table of a member do not count.
    pub(crate) fn uncounted_store(&self, peer: &PeerId) -> Option<StoreFault> {
        let (fault, _) = self.store_fault(peer)?;
        (fault != StoreFault::Unwritable).then_some(fault)
    }

    /// Returns the members whose reported copies do not count, because of their silence or of their store.
    pub(crate) fn uncounted_members(&self) -> BTreeSet<PeerId> {
        let mut members = BTreeSet::from_iter(self.0.state.lock().members.keys().cloned());
        members.retain(|peer| self.uncounted_store(peer).is_some());
        &members | &self.expired_pings()
    }

    /// Returns the next step for a leaving member whose IPFS node works for a member that stays.
    pub(crate) fn shared_store_step(&self, leaving: &PeerId, members: &[Member]) -> Option<String> {
        let stays = |other: &&Member| {
            other.peer != *leaving
                && self.availability(other) == Availability::Up
                && self
                    .last_ping(&other.peer)
                    .is_some_and(|ping| ping.ipfs_error.is_none())
        };
        let name = &members
            .iter()
            .filter(stays)
            .find(|other| !self.has_other_store(&other.peer, leaving))?
            .name;
        Some(format!(
            "its IPFS node also serves {name}, so a copy there is no other copy; if this node and {name} keep \
             running, remove the peer with `ipfs-cluster-ctl peers rm --no-drain`"
        ))
    }

    /// Returns whether the copies of a member are other ones than those of a member that gives up its own.
    pub(crate) fn has_other_store(&self, keeping: &PeerId, leaving: &PeerId) -> bool {
        let state = self.0.state.lock();
        let id = |peer| state.members.get(peer)?.reported.store_id();
        keeping != leaving && (id(keeping).is_none() || id(keeping) != id(leaving))
    }
}

impl StoreFault {
    pub(crate) fn describe(&self) -> String {
        match self {
            Self::Unreachable => "the IPFS node does not respond".to_owned(),
            Self::Loading => "the IPFS node reads its packs after a start".to_owned(),
            Self::Unwritable => "the IPFS node accepts no writes".to_owned(),
            Self::Shared(first) => format!("the IPFS node is that of peer {first}"),
            Self::OtherHistory => "the peer has another history of the pins".to_owned(),
        }
    }
}
