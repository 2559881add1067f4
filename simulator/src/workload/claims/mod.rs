//! Clients of all owners, which make and end claims on a few shared CIDs.
//!
//! These clients have their own random numbers and their own content, so a scenario without claims
//! runs as if they did not exist.

mod draw;
mod send;
mod tenants;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ipfs_cluster_protocol::id::Cid;

use self::send::ClaimClient;
use super::{Workload, content};
use crate::{
    claims::{Action, Operation},
    scenario::{CLAIMS_PER_ROUND, Scenario},
    simulation::Simulation,
    world::{HostId, Micros, Rng},
};

/// Probability that the next request starts at the same time, so that both race.
const RACE_PPM: u64 = 200_000;

/// Operations in the order of their requests. Cheap to clone.
#[derive(Debug, Clone, Default)]
struct Operations(Arc<Mutex<Vec<Operation>>>);

impl Operations {
    fn lock(&self) -> MutexGuard<'_, Vec<Operation>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Source of random requests for claims.
#[derive(Debug)]
pub(super) struct ClaimWorkload {
    rng: Rng,
    next_at: Micros,
    rounds: u64,
    operations: Operations,
    /// CIDs that clients have claimed since the last call of `take_claimed_cids`.
    claimed: Vec<Cid>,
}

impl ClaimWorkload {
    pub(super) fn new(scenario: &Scenario) -> Self {
        Self {
            rng: Rng::new(scenario.seed, "claims"),
            next_at: 0,
            rounds: scenario.claim_rounds(),
            operations: Operations::default(),
            claimed: Vec::new(),
        }
    }

    fn round(&self) -> u64 {
        let sent = self.operations.lock().len() as u64;
        (sent / CLAIMS_PER_ROUND).min(self.rounds.saturating_sub(1))
    }
}

impl Workload {
    /// Returns the number of rounds in which clients make claims.
    pub(crate) fn claim_rounds(&self) -> u64 {
        self.claims.rounds
    }

    /// Locks the requests for claims.
    pub(crate) fn claim_operations(&self) -> MutexGuard<'_, Vec<Operation>> {
        self.claims.operations.lock()
    }

    /// Returns the CIDs that clients have claimed since the last call.
    pub(crate) fn take_claimed_cids(&mut self) -> Vec<Cid> {
        std::mem::take(&mut self.claims.claimed)
    }

    /// Sends the requests for claims that are due, each to a random peer.
    pub(super) fn step_claims(&mut self, sim: &Simulation) {
        let Some(interval_max) = 2_500_000_u64.checked_div(self.plan.claims_per_second) else {
            return;
        };
        self.claims.next_at = self.claims.next_at.max(sim.now());
        while self.claims.next_at <= sim.now() {
            let (round, claims) = (self.claims.round(), &mut self.claims);
            if !claims.rng.chance_ppm(RACE_PPM) {
                claims.next_at += claims.rng.in_range(1, interval_max);
            }
            let peer = claims.rng.in_range(1, self.peers.len() as u64);
            let action = draw::Draw {
                rng: &mut claims.rng,
                factors: &self.plan.replication,
                tenant_percent: self.plan.tenant_percent,
                round,
                earlier: &claims.operations.lock(),
                now: sim.now(),
            }
            .action();
            self.send_action(sim, usize::try_from(peer).unwrap_or(1), action);
        }
    }

    /// Sends a request in the current round, unless the peer is stopped.
    pub(crate) fn send_action(&mut self, sim: &Simulation, peer: HostId, action: Action) {
        let is_up = sim.host(peer).is_some_and(|host| host.is_up());
        let (Some(clients), true) = (sim.host(self.host), is_up) else {
            return;
        };
        if let Some(file) = action.claimed() {
            let parts = self.parts(file);
            let cids = parts.iter().map(|part| part.root).chain(content::cid(file));
            self.claims.claimed.extend(cids);
        }
        let round = self.claims.round();
        let mut operations = self.claims.operations.lock();
        let client = ClaimClient {
            number: operations.len(),
            round,
            peer,
            origin: self.origin.clone(),
            headers: String::new(),
            connector: self.clients.connector.clone(),
            operations: self.claims.operations.clone(),
            world: sim.world().clone(),
        };
        operations.push(Operation {
            round,
            peer,
            action,
            from: sim.now(),
            end: None,
            request_id: None,
        });
        drop(operations);
        clients.spawn(sim.now(), client.run(action));
    }
}
