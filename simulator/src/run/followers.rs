//! Crashes the followers of the catalogs, and checks their pins.
//!
//! | property | meaning |
//! |---|---|
//! | `followers-keep-pins` | No follower loses a pin that it has selected within the time of `--keep-removed`. |
//! | `catalogs-list-selected-pins` | A catalog lists only requested content, and keeps its address. |
//! | `followers-converge` | In the end, each follower has the pins of its catalog that fit, with all blocks, and no others. |

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, PoisonError},
    time::Duration,
};

use ipfs_cluster_control::features::catalogs::follower::PinState;
use ipfs_cluster_protocol::{
    id::Cid,
    pin::{Pin, PinType},
};

use super::{Run, micros, violated};
use crate::{
    disk::Crash,
    invariants::Violation,
    machines::follower::{FollowerProgram, FollowerView, KEEP_REMOVED},
    scenario::Scenario,
    simulation::Simulation,
    workload::{CATALOGS, CatalogAddresses, is_catalog_root},
    world::{HostId, Micros, Rng},
};

/// Sizes and shares that the followers take in turn. The small size holds only a part of the pins.
const KINDS: [(u64, &str); 5] = [
    (LARGE, "1/1"),
    (LARGE, "1/1"),
    (100_000, "1/1"),
    (LARGE, "1/2"),
    (LARGE, "2/2"),
];
const LARGE: u64 = 1 << 30;
const CHECK_INTERVAL_US: Micros = 250_000;
/// Maximum time between two crashes of one follower, and of its downtime.
const UPTIME_MAX_US: Micros = 80_000_000;
const DOWNTIME_MAX_US: Micros = 8_000_000;
/// Time by which the list in a view can be behind the selection.
const VIEW_LAG_US: Micros = 3_000_000;
/// Time limit for the followers after the recovery of the cluster. It covers the pauses of failed pins.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(480);

#[derive(Debug)]
struct Follower {
    host: HostId,
    program: FollowerProgram,
    /// Name of its catalog, and the prefix of the listed pins.
    catalog: (&'static str, &'static str),
    /// Time of the next crash or start.
    changes_at: Micros,
    view: FollowerView,
    /// Pins of the node, with the last time at which they were selected.
    selected_at: BTreeMap<Cid, Micros>,
}

/// Followers of a run.
#[derive(Debug)]
pub(super) struct Followers {
    all: Vec<Follower>,
    addresses: CatalogAddresses,
    rng: Rng,
}

impl Followers {
    pub(super) fn add(sim: &mut Simulation, scenario: &Scenario) -> Self {
        let mut rng = Rng::new(scenario.seed, "follower crashes");
        let kinds = KINDS.iter().cycle().zip(CATALOGS.iter().cycle());
        let all =
            (1..=scenario.followers)
                .zip(kinds)
                .map(|(number, (&(max_size, share), catalog))| {
                    let exchange = Arc::default();
                    let program = FollowerProgram {
                        max_size,
                        share,
                        exchange,
                    };
                    Follower {
                        host: sim.add_host(format!("follower{number}"), program.clone()),
                        program,
                        catalog: *catalog,
                        changes_at: rng.in_range(0, UPTIME_MAX_US),
                        view: FollowerView::default(),
                        selected_at: BTreeMap::new(),
                    }
                });
        Self {
            all: all.collect(),
            addresses: Arc::default(),
            rng,
        }
    }

    pub(super) fn hosts(&self) -> impl Iterator<Item = HostId> {
        self.all.iter().map(|follower| follower.host)
    }

    /// Returns the addresses that a catalog has had.
    fn addresses_of(&self, name: &str) -> Vec<String> {
        let addresses = self
            .addresses
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        addresses.get(name).cloned().unwrap_or_default()
    }
}

impl Follower {
    fn check(
        &mut self,
        view: FollowerView,
        requested: &BTreeMap<Cid, u64>,
    ) -> Result<(), Violation> {
        let host = self.host;
        if let Some(cid) = view.states.keys().find(|cid| !requested.contains_key(cid)) {
            let message =
                format!("the follower on host {host} lists {cid}, which no client has pinned");
            return Err(violated("catalogs-list-selected-pins", message));
        }
        for (cid, at) in self
            .selected_at
            .extract_if(.., |cid, _| !view.pins.contains(cid))
        {
            if view.at + VIEW_LAG_US < at + micros(KEEP_REMOVED) {
                let message =
                    format!("the follower on host {host} has lost {cid}, selected at {at} µs");
                return Err(violated("followers-keep-pins", message));
            }
        }
        let selected = view
            .states
            .iter()
            .filter(|(_, state)| **state == PinState::Pinned);
        self.selected_at
            .extend(selected.map(|(cid, _)| (*cid, view.at)));
        self.view = view;
        Ok(())
    }

    /// Compares the follower with the pins of the cluster, and those of them that may lack their content.
    fn converged(&self, pins: &[Pin], lost: &BTreeSet<Cid>) -> Result<(), String> {
        let FollowerView {
            status,
            states,
            pins: held,
            incomplete,
            ..
        } = &self.view;
        let is_listed = |pin: &&Pin| {
            matches!(pin.spec.pin_type, PinType::Data | PinType::Meta)
                && pin.spec.name.starts_with(self.catalog.1)
                && !is_catalog_root(&pin.spec.name)
        };
        let listed =
            BTreeMap::from_iter(pins.iter().filter(is_listed).map(|Pin { spec, .. }| {
                match self.view.sizes.get(&spec.cid) {
                    // The pin of a sharded upload has no size.
                    Some(size) if spec.pin_type == PinType::Meta => (spec.cid, *size),
                    _ => (spec.cid, spec.size),
                }
            }));
        if status.root.is_none() || !states.keys().eq(listed.keys()) {
            return Err(format!(
                "lists {} pins instead of {}: {status:?}",
                states.len(),
                listed.len()
            ));
        }
        let size = |cid: &Cid| listed.get(cid).copied().unwrap_or(0);
        let reserved = states
            .iter()
            .filter(|(_, s)| matches!(s, PinState::Pinned | PinState::Queued));
        let (used, budget) = (
            reserved.map(|(cid, _)| size(cid)).sum::<u64>(),
            self.program.max_size / 5 * 4,
        );
        for (cid, state) in states {
            let is_right = match state {
                PinState::Pinned => {
                    held.contains(cid) && !incomplete.contains(cid) && used <= budget
                }
                PinState::OtherShare => self.program.share != "1/1",
                PinState::OverBudget => {
                    // A single block of unknown size counts as a whole chunk.
                    let cost = Some(size(cid)).filter(|size| *size > 0);
                    status.pins.selected_bytes + cost.unwrap_or(256 << 10) > budget
                }
                _ => false,
            };
            if !is_right && !lost.contains(cid) {
                return Err(format!("has {cid} in the state {state}: {status:?}"));
            }
        }
        Ok(())
    }
}

impl Run {
    pub(super) fn start_followers(&mut self) -> Result<(), Violation> {
        let hosts = Vec::from_iter(self.followers.hosts());
        if !hosts.is_empty() {
            self.workload
                .publish_catalogs(&self.sim, self.followers.addresses.clone());
        }
        self.start(&hosts)
    }

    /// Crashes and starts the followers whose time has come.
    pub(super) fn disturb_followers(&mut self) -> Result<(), Violation> {
        let (now, Followers { all, rng, .. }) = (self.sim.now(), &mut self.followers);
        let mut starts = Vec::new();
        for follower in all.iter_mut().filter(|follower| follower.changes_at <= now) {
            let (host, kind) = (follower.host, Crash::random(rng));
            if self.sim.host(host).is_some_and(|host| host.is_up()) {
                self.sim.crash_host(host, kind, kind == Crash::PowerLoss);
                follower.changes_at = now + rng.in_range(0, DOWNTIME_MAX_US);
            } else {
                starts.push(host);
                follower.changes_at = now + rng.in_range(0, UPTIME_MAX_US);
            }
        }
        self.start(&starts)
    }

    /// Checks the new views, and tells the followers their addresses.
    pub(super) fn check_followers(&mut self) -> Result<(), Violation> {
        if self.followers.all.is_empty() || !self.sim.now().is_multiple_of(CHECK_INTERVAL_US) {
            return Ok(());
        }
        for at in 0..self.followers.all.len() {
            let addresses = self
                .followers
                .addresses_of(self.followers.all[at].catalog.0);
            if addresses.first() != addresses.last() {
                let message = format!("a catalog has changed its address: {addresses:?}");
                return Err(violated("catalogs-list-selected-pins", message));
            }
            let follower = &mut self.followers.all[at];
            let mut exchange = follower.program.exchange();
            exchange.address = addresses.first().cloned();
            if let Some(error) = exchange.error.take() {
                let message = format!("the follower on host {} exits: {error}", follower.host);
                return Err(violated("followers-converge", message));
            }
            let view = exchange.view.take();
            drop(exchange);
            view.map_or(Ok(()), |view| follower.check(view, self.workload.numbers()))?;
        }
        Ok(())
    }

    fn followers_converged(&self, since: Micros) -> Result<(), String> {
        let pins = self.newest_snapshot().map_or(&[][..], |state| &state.pins);
        let lost = pins
            .iter()
            .filter(|pin| self.is_lost(pin))
            .map(|pin| pin.spec.cid)
            .collect();
        if self.followers.addresses_of(CATALOGS[1].0).len() < 2 {
            return Err("the client has not created the catalogs".to_owned());
        }
        for follower in &self.followers.all {
            let named = |cause| format!("the follower on host {} {cause}", follower.host);
            if follower.view.at <= since {
                return Err(named("does not run".to_owned()));
            }
            follower.converged(pins, &lost).map_err(named)?;
        }
        Ok(())
    }

    pub(super) fn verify_followers(&mut self) -> Result<(), Violation> {
        let (hosts, start) = (Vec::from_iter(self.followers.hosts()), self.sim.now());
        if hosts.is_empty() {
            return Ok(());
        }
        self.start(&hosts)?;
        for follower in &self.followers.all {
            follower.program.exchange().checks_blocks = true;
        }
        while let Err(cause) = self.followers_converged(start) {
            if self.sim.now() >= start + micros(CONVERGENCE_TIMEOUT) {
                return Err(violated("followers-converge", cause));
            }
            for _ in 0..1000 {
                self.step()?;
            }
        }
        let held: usize = self.followers.all.iter().map(|f| f.view.pins.len()).sum();
        self.report_event(&format!(
            "{} followers have converged with {held} pins",
            hosts.len()
        ));
        Ok(())
    }
}
