//! Checks in the end that whatever has an owner is pinned and readable, and the rest is gone.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use ipfs_cluster_protocol::{
    id::Cid,
    pin::{Pin, Replication},
};

use super::{Run, micros, violated};
use crate::{
    claims::{Action, Factors, Operation, Outcome},
    invariants::Violation,
    observe::PeerSnapshot,
    oracle::Round,
    workload::{self, Shared},
    world::{HostId, Micros},
};

/// Interval between two checks.
const CHECK_INTERVAL_US: Micros = 500_000;

/// Pins and other rows of a state. It contains no claims.
struct FinalState<'a> {
    view: &'a PeerSnapshot,
    pins: BTreeMap<Cid, &'a Pin>,
}

impl FinalState<'_> {
    fn pin(&self, file: u64) -> Option<&Pin> {
        self.pins.get(&workload::cid(file)?).copied()
    }

    /// Returns a site or a name that refers to a file.
    fn referrer(&self, file: u64) -> Option<&String> {
        self.view.targets.get(&workload::cid(file)?)
    }

    fn require(&self, cid: Option<Cid>, need: Factors, owner: &str) -> Result<(), Violation> {
        let pin = cid.and_then(|cid| self.pins.get(&cid));
        let found = match pin.map(|pin| &pin.spec) {
            None => "has no pin".to_owned(),
            Some(spec) if spec.expire_at.is_some() => "has a pin that expires".to_owned(),
            Some(spec) if Factors::of(spec.replication).fulfill(need) => return Ok(()),
            Some(spec) => format!("has {:?} instead of {need:?}", spec.replication),
        };
        let cid = cid.map_or_else(String::new, |cid| cid.to_string());
        let message = format!("{cid} {found}, although {owner} keeps it");
        Err(violated("claimed-content-pinned", message))
    }
}

impl Run {
    /// Compares the shared content with its owners, before and after a collection on all peers.
    pub(super) fn verify_claims(&mut self, limit: Duration) -> Result<(), Violation> {
        let start = self.sim.now();
        let deadline = start + micros(limit);
        self.wait_for_claims(deadline, |run| {
            let checked = run.check_unclaimed(start);
            checked.inspect_err(|_| run.unpin_extra())
        })?;
        let since = self.sim.now();
        self.wait_for_claims(deadline, |run| run.collect_garbage(since))?;
        self.complete_copies.clear();
        let since = self.sim.now();
        self.wait_for_claims(deadline, |run| {
            run.check_converged(since)?;
            run.check_claimed_readable()
        })?;
        let summary = summary(&self.workload.claim_operations());
        let (pinned, all) = (self.check_claimed()?.len(), self.shared_files().count());
        self.report_event(&format!("{summary}; owners keep {pinned} of {all} files"));
        Ok(())
    }

    /// Runs until a condition holds. Claimed content must be pinned all the time.
    fn wait_for_claims(
        &mut self,
        deadline: Micros,
        mut check: impl FnMut(&mut Self) -> Result<(), Violation>,
    ) -> Result<(), Violation> {
        loop {
            if self.sim.now().is_multiple_of(CHECK_INTERVAL_US) {
                self.check_claimed()?;
                match check(self) {
                    Err(_) if self.sim.now() < deadline => {}
                    result => return result,
                }
            }
            self.step()?;
        }
    }

    fn final_state(&self) -> Option<FinalState<'_>> {
        let view = self.newest_snapshot()?;
        let pins = view.pins.iter().map(|pin| (pin.spec.cid, pin)).collect();
        Some(FinalState { view, pins })
    }

    /// Returns the shared files with their rounds, except those whose copies faults have destroyed.
    fn shared_files(&self) -> impl Iterator<Item = (u64, u64)> {
        let files = |round| Shared::of_round(round).map(move |file| (round, file));
        let all = (0..self.workload.claim_rounds()).flat_map(files);
        all.filter(|(_, file)| !self.lost_uploads.contains(file))
    }

    /// Checks the pins of the files that certainly have an owner, and returns these files.
    fn check_claimed(&self) -> Result<BTreeSet<u64>, Violation> {
        let (operations, mut claimed) = (self.workload.claim_operations(), BTreeSet::new());
        let Some(state) = self.final_state() else {
            return Ok(claimed);
        };
        for (round, file) in self.shared_files() {
            let certain = Round::new(&operations, round).certain_claims(file);
            let certain = certain.into_iter().map(|(number, need)| {
                let action = operations[number].action;
                (format!("claim {number} {action:?}"), need)
            });
            let row = state.referrer(file).cloned();
            for (owner, need) in certain.chain(row.map(|row| (row, Factors::default()))) {
                state.require(workload::cid(file), need, &owner)?;
                claimed.insert(file);
            }
            if let (Some(Shared::Sharded), Some(root)) = (Shared::of(file), state.pin(file)) {
                let owner = format!("the root {} of file {file}", root.spec.cid);
                for part in self.workload.parts(file).iter() {
                    state.require(Some(part.root), Factors::of(root.spec.replication), &owner)?;
                }
                claimed.extend(root.spec.expire_at.is_none().then_some(file));
            }
        }
        Ok(claimed)
    }

    /// Checks that each pin may have an owner, and that the embedded nodes have released the rest.
    fn check_unclaimed(&self, since: Micros) -> Result<(), Violation> {
        let gone = |message| Err(violated("unclaimed-content-gone", message));
        let snapshots = self.snapshots_since(since);
        let (Some(state), true) = (
            self.final_state(),
            snapshots.len() == self.active_peers.len(),
        ) else {
            return gone("a peer has no snapshot yet".to_owned());
        };
        let numbers = self.workload.numbers();
        let kind = |cid: &Cid| numbers.get(cid).copied().and_then(Shared::of);
        let mut updates = state.view.pending_updates.iter();
        let lacks_peers = |to: &Cid| {
            let needed = state.pins.get(to).map(|pin| pin.spec.replication);
            matches!(needed, Some(Replication::Factor { min, .. }) if min as usize > self.active_peers.len())
        };
        if let Some(to) = updates.find(|to| kind(to) != Some(Shared::Missing) && !lacks_peers(to)) {
            let message = format!("the update to {to} still keeps the old content");
            return Err(violated("updates-finished", message));
        }
        let permitted = self.possibly_claimed(&state);
        let is_checked = |cid: &&Cid| {
            kind(cid).is_some()
                && numbers
                    .get(cid)
                    .is_some_and(|n| !self.lost_uploads.contains(n))
        };
        let mut pinned = state.pins.keys().filter(is_checked);
        if let Some(cid) = pinned.find(|cid| !permitted.contains(cid)) {
            let (file, pin) = (numbers.get(cid), state.pins.get(cid));
            return gone(format!("file {file:?} has no owner, but {pin:?}"));
        }
        // A Kubo node keeps the pins that its peer has forgotten with its disk.
        for (peer, view) in snapshots
            .iter()
            .filter(|(p, _)| !self.kubos.contains_key(p))
        {
            let mut held = view.ipfs_pins.iter().flatten().filter(is_checked);
            if let Some(cid) = held.find(|cid| !state.pins.contains_key(cid)) {
                return gone(format!("peer {peer} holds {cid}, which has no pin"));
            }
        }
        Ok(())
    }

    /// Does what the manual advises for the peers that have returned to a snapshot.
    fn unpin_extra(&mut self) {
        for peer in &self.rolled_back {
            let operations = self.workload.claim_operations();
            let is_busy = operations
                .iter()
                .any(|op| op.peer == *peer && op.end.is_none());
            drop(operations);
            if !is_busy && !self.kubos.contains_key(peer) {
                (self.workload).send_action(&self.sim, *peer, Action::UnpinExtra);
            }
        }
    }

    /// Returns the CIDs whose pins may have an owner.
    fn possibly_claimed(&self, state: &FinalState<'_>) -> BTreeSet<Cid> {
        let (operations, mut permitted) = (self.workload.claim_operations(), BTreeSet::new());
        let expires = |cid: &Cid| {
            let pin = state.pins.get(cid);
            pin.is_some_and(|pin| pin.spec.expire_at.is_some())
        };
        for (round, file) in self.shared_files() {
            let (round, root) = (Round::new(&operations, round), workload::cid(file));
            let parts = self.workload.parts(file);
            let parts = parts.iter().map(|part| part.root);
            if state.referrer(file).is_some() || round.may_last(file) {
                permitted.extend(root);
            }
            if state.pin(file).is_some() {
                permitted.extend(parts.clone());
            }
            if round.may_linger(file) {
                permitted.extend(parts.chain(root).filter(expires));
            }
        }
        permitted
    }

    /// Succeeds when each peer has collected its garbage. Repeats failed requests.
    fn collect_garbage(&mut self, since: Micros) -> Result<(), Violation> {
        let mut result = Ok(());
        for peer in self.active_peers.clone() {
            let operations = self.workload.claim_operations();
            let last = operations
                .iter()
                .rfind(|op| op.peer == peer && op.from >= since);
            let end = last.map(|op| op.end);
            drop(operations);
            match end {
                Some(Some((_, Outcome::Acknowledged))) => continue,
                // A node removes nothing while one of its pins lacks blocks that faults have destroyed.
                Some(Some(_)) if self.has_broken_pin(peer) => continue,
                Some(None) => {}
                _ => (self.workload).send_action(&self.sim, peer, Action::CollectGarbage),
            }
            let message = format!("peer {peer} does not collect its garbage");
            result = Err(violated("garbage-collected", message));
        }
        result
    }

    fn has_broken_pin(&self, peer: HostId) -> bool {
        let hosts = self.cluster.hosts_by_peer();
        let holds = |pin: &Pin| {
            hosts
                .iter()
                .any(|(id, host)| *host == peer && pin.is_held_by(id))
        };
        let mut pins = self
            .newest_snapshot()
            .into_iter()
            .flat_map(|view| &view.pins);
        !self.lost_uploads.is_empty() || pins.any(|pin| holds(pin) && self.is_of_failed_upload(pin))
    }

    fn check_claimed_readable(&self) -> Result<(), Violation> {
        let mut files = self.check_claimed()?;
        files.retain(|file| Shared::of(*file) != Some(Shared::Missing));
        let read = (self.workload).read_files(&self.sim, &self.active_peers, &files);
        read.map_err(|message| violated("claimed-content-readable", message))
    }
}

fn summary(operations: &[Operation]) -> String {
    let count = |wanted| {
        operations
            .iter()
            .filter(|op| op.outcome() == wanted)
            .count()
    };
    format!(
        "claims: {} requests, {} acknowledged, {} refused, {} unknown",
        operations.len(),
        count(Outcome::Acknowledged),
        count(Outcome::Refused),
        count(Outcome::Unknown)
    )
}
