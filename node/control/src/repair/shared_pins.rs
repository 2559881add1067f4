//! Asks the members for copies of the pins that all members store, before a member leaves.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use ipfs_cluster_protocol::{
    id::{MemberNo, PeerId, PinSeq, Rev},
    pin::PinPhase,
    placement::Availability,
    repair::{CopyCheck, Departure, SharedPinChecks},
    rpc::Confirmation,
    state::{Member, StateHeader, StateRead, StoreError},
    status::PhaseSet,
};
use roaring::RoaringBitmap;
use tokio::time::{Instant, sleep};

use crate::cluster::{
    Cluster, ClusterError,
    leader::{damage_watch::DamageWatch, last_copies::RENEWAL_AGE},
};

/// Time for queries in each round of the repair.
const ROUND_TIME: Duration = Duration::from_millis(300);
/// Timeout for the responses to a page of queries.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of queries between two checks of the time.
const PAGE_CHECKS: usize = 256;
/// Maximum number of concurrent queries.
const CONCURRENT_CHECKS: usize = 32;

/// Member that leaves.
#[derive(Debug, Clone, Copy)]
struct LeavingMember {
    is_removing: bool,
    /// Revision of the state at which this leader learned of it.
    since: Rev,
    /// First pin that needs no check. `None` until the member knows that it leaves.
    first_exempt: Option<PinSeq>,
    /// Whether other pins have kept the member until the confirmations became too old.
    is_outdated: bool,
}

/// Pins of all members during the term of this leader.
#[derive(Debug, Default)]
pub(super) struct SharedPins {
    leaving: BTreeMap<MemberNo, LeavingMember>,
    checks: SharedPinChecks,
    pub(super) damage: DamageWatch,
    /// Start of the queries in `checks`.
    started_at: Option<Instant>,
    /// Number of pins that may be lost with each leaving member.
    unsafe_pins: BTreeMap<MemberNo, u64>,
}

/// Function that reads the pins in a phase, as the repair planner needs it.
type PinsInPhase = Box<dyn Fn(MemberNo, PinPhase, u64) -> RoaringBitmap + Send>;

impl SharedPins {
    /// Returns the number of pins that may be lost with a member.
    pub(super) fn left(&self, member: MemberNo) -> u64 {
        self.unsafe_pins.get(&member).copied().unwrap_or(0)
    }

    /// Returns whether the removal of a leaving member loses none of these pins.
    pub(super) fn are_safe(&self, member: MemberNo) -> bool {
        let leaving = self.leaving.get(&member);
        leaving.is_some_and(|leaving| leaving.first_exempt.is_some()) && self.left(member) == 0
    }

    /// Records that a member waits for something other than confirmations.
    pub(super) fn postpone(&mut self, member: MemberNo) {
        let is_old = |at: Instant| at.elapsed() >= RENEWAL_AGE;
        if let Some(leaving) = self.leaving.get_mut(&member) {
            leaving.is_outdated |= self.started_at.is_some_and(is_old);
        }
    }

    /// Starts the queries again if the confirmations became too old while a member was waiting.
    /// Returns whether it does. A long pass does not cause a repetition, so the queries end.
    pub(super) fn renew(&mut self, member: MemberNo) -> bool {
        let leaving = self.leaving.get_mut(&member);
        let is_outdated = leaving.is_some_and(|leaving| std::mem::take(&mut leaving.is_outdated));
        if is_outdated {
            self.restart();
        }
        is_outdated
    }

    fn restart(&mut self) {
        self.checks = SharedPinChecks::default();
        self.started_at = Some(Instant::now());
    }

    /// Asks for some of the copies, and updates the numbers.
    pub(super) async fn check(
        &mut self,
        cluster: &Cluster,
        members: &[Member],
    ) -> Result<(), ClusterError> {
        if !members.iter().any(Member::is_draining) {
            *self = Self::default();
            return Ok(());
        }
        self.update_leaving(cluster, members).await?;
        let departure = self.departure(cluster, members);
        let staying = members
            .iter()
            .filter(|m| departure.staying.contains(&m.number));
        for member in self.damage.update(cluster.leader(), staying) {
            self.checks.forget_copies(member);
        }
        let peers = members.iter().map(|m| (m.number, m.peer.clone()));
        let peers: Arc<BTreeMap<MemberNo, PeerId>> = Arc::new(peers.collect());
        let started_at = Instant::now();
        loop {
            let (of_read, phases) = (departure.clone(), pins_in_phase(cluster, &peers));
            let next = self.with_checks(cluster, move |checks, state| {
                checks.next_checks(state, &of_read, &*phases, PAGE_CHECKS)
            });
            let next = next.await?;
            let is_last_page = next.len() < PAGE_CHECKS;
            let responses = stream::iter(next).map(|check| {
                let peer = peers.get(&check.member).cloned();
                async move { (check, ask(cluster, peer, check).await) }
            });
            // Members that hash large pins must not delay the repair. The next pass asks again.
            let responses = responses.buffer_unordered(CONCURRENT_CHECKS);
            let mut responses = Box::pin(responses.take_until(sleep(RESPONSE_TIMEOUT)));
            while let Some((check, holds)) = responses.next().await {
                self.checks.record(&departure, check, holds);
            }
            if is_last_page || started_at.elapsed() >= ROUND_TIME {
                break;
            }
        }
        let phases = pins_in_phase(cluster, &peers);
        let counted = self.with_checks(cluster, move |checks, state| {
            checks.unsafe_pins(state, &departure, &*phases)
        });
        self.unsafe_pins = counted.await?;
        Ok(())
    }

    async fn update_leaving(
        &mut self,
        cluster: &Cluster,
        members: &[Member],
    ) -> Result<(), ClusterError> {
        let header = cluster.read_state(|state| StateHeader::load(state)).await?;
        let before = std::mem::take(&mut self.leaving);
        for member in members.iter().filter(|member| member.is_draining()) {
            let is_removing = member.is_removing();
            let known = before.get(&member.number).copied();
            let known = known.filter(|known| known.is_removing == is_removing);
            if known.is_none() && is_removing {
                // The confirmations for an earlier drain can be weeks old.
                self.restart();
            }
            let mut leaving = known.unwrap_or(LeavingMember {
                is_removing,
                since: header.rev,
                first_exempt: None,
                is_outdated: false,
            });
            let as_of = cluster.status_tables().read(|t| t.as_of(&member.peer));
            // A member that is down accepts no uploads.
            if as_of >= leaving.since || member.down_since.is_some() {
                leaving.first_exempt.get_or_insert(header.next_seq);
            }
            self.leaving.insert(member.number, leaving);
        }
        Ok(())
    }

    fn departure(&self, cluster: &Cluster, members: &[Member]) -> Departure {
        let leaving = self.leaving.iter().map(|(number, leaving)| {
            let end = leaving.first_exempt.unwrap_or(PinSeq(u64::MAX));
            (*number, end)
        });
        let stays = |member: &&Member| {
            let mut draining = members.iter().filter(|other| other.is_draining());
            draining.all(|other| cluster.monitor().has_other_store(&member.peer, &other.peer))
                && cluster.monitor().availability(member) != Availability::Down
        };
        Departure {
            leaving: leaving.collect(),
            staying: members.iter().filter(stays).map(|m| m.number).collect(),
        }
    }

    /// Calls a function with the recorded responses and the state. An error loses the responses,
    /// so the next round asks again.
    async fn with_checks<T: Send + 'static>(
        &mut self,
        cluster: &Cluster,
        access: impl FnOnce(&mut SharedPinChecks, &dyn StateRead) -> Result<T, StoreError>
        + Send
        + 'static,
    ) -> Result<T, ClusterError> {
        let mut checks = std::mem::take(&mut self.checks);
        let read = cluster.read_state(move |state| {
            let result = access(&mut checks, state)?;
            Ok((checks, result))
        });
        let (checks, result) = read.await?;
        self.checks = checks;
        Ok(result)
    }
}

fn pins_in_phase(cluster: &Cluster, peers: &Arc<BTreeMap<MemberNo, PeerId>>) -> PinsInPhase {
    let (tables, peers) = (cluster.status_tables().clone(), peers.clone());
    Box::new(move |member, phase, segment| {
        let pins = |peer| {
            let phases = PhaseSet::from([phase]);
            tables.read(|tables| tables.phases_in_segment(peer, &phases, segment))
        };
        peers.get(&member).map_or_else(RoaringBitmap::new, pins)
    })
}

/// Returns whether the IPFS node of a member stores a pin, or `None` without a response.
async fn ask(cluster: &Cluster, peer: Option<PeerId>, check: CopyCheck) -> Option<bool> {
    match cluster.ask_for_copy(&peer?, check.seq, Rev(0)).await {
        Confirmation::Hashed => Some(true),
        Confirmation::Absent => Some(false),
        Confirmation::Reading | Confirmation::Unknown(_) => None,
    }
}
