//! Compares the state machine with the model in random histories of all owners.
//!
//! `CORE_CASES` sets the number of histories.

use std::collections::{BTreeMap, BTreeSet};

use proptest::{
    collection::vec,
    prelude::*,
    strategy::ValueTree,
    test_runner::{Config, RngAlgorithm, TestCaseResult, TestRng, TestRunner},
};

use super::{
    super::{TestState, cid, peer, unpin},
    at_level, claims_on,
    model::{Model, Need},
    steps::{CIDS, HOSTS, NAMES, Step, UPLOADS, any_step},
    tables,
};
use crate::{
    claim::{Claim, ClaimCommand, Owner},
    command::{Command, CommandBatch, LEVEL_CLAIMS, LEVEL_RECORDS, Outcome, SessionCommand},
    id::{Cid, PeerId, Rev},
    mutation::{Mutation, inject},
    name::NameChange,
    pin::{Holders, Pin, PinSpec},
    request::PinRequestId,
    state::{EntryResult, StateHeader, Table, query},
    time::Timestamp,
};

const MEMBERS: u8 = 4;
const UPGRADE: Command = Command::RaiseFeatureLevel {
    level: LEVEL_CLAIMS,
};

/// State machine and model with the same history.
pub(super) struct History {
    pub(super) state: TestState,
    pub(super) model: Model,
}

impl History {
    fn pin(&self, cid: &Cid) -> Option<Pin> {
        query::pin_by_cid(&self.state.model, cid).unwrap()
    }

    fn members(&self) -> Vec<PeerId> {
        let members = query::members(&self.state.model).unwrap();
        members.into_iter().map(|member| member.peer).collect()
    }

    /// Returns the time of the next entry.
    fn now(&self) -> u64 {
        self.state.clock + 1000
    }

    fn date(&self, spec: &mut PinSpec) {
        spec.expire_at = spec.expire_at.map(|after| after.plus_ms(self.now()));
    }

    /// Selects the fewest peers for a claim, and prefers the present holders.
    fn place(&self, owner: Owner, spec: &mut PinSpec) -> Vec<PeerId> {
        self.date(spec);
        let planned = query::planned_spec(&self.state.model, &[Claim::new(owner, spec.clone())]);
        let Holders::Allocated { min, .. } = planned.unwrap().as_ref().unwrap_or(spec).holders()
        else {
            return Vec::new();
        };
        let holders = self
            .pin(&spec.cid)
            .map(|pin| pin.allocations)
            .unwrap_or_default();
        let mut members = self.members();
        members.rotate_left(self.state.log.len() % 3);
        members.sort_by_key(|member| !holders.contains(member));
        members.truncate(min as usize);
        members
    }

    /// Adds the decisions of the leader to a command.
    pub(super) fn decide(&self, command: &mut Command) {
        match command {
            Command::Pin {
                spec, allocations, ..
            }
            | Command::RestorePin {
                spec, allocations, ..
            } => {
                *allocations = self.place(Owner::Operator, spec);
            }
            Command::AddRequest {
                id,
                spec,
                allocations,
                ..
            } => {
                *allocations = self.place(Owner::Request(*id), spec);
            }
            Command::ChangeName {
                change: NameChange::SetRecord(record),
                ..
            } => record.sequence = self.now(),
            Command::Claim(ClaimCommand::Add {
                claims,
                allocations,
                ..
            }) => {
                *allocations = self.place(claims[0].owner.clone(), &mut claims[0].spec);
            }
            Command::Claim(ClaimCommand::Update {
                spec, allocations, ..
            }) => {
                *allocations = self.place(Owner::Operator, spec);
            }
            Command::Claim(ClaimCommand::FinishUpdate { to, if_rev }) => {
                *if_rev = self.pin(to).map_or(Rev(0), |pin| pin.rev);
            }
            Command::Claim(ClaimCommand::FinishUpload {
                upload,
                root,
                parts,
                ..
            }) => {
                self.date(root);
                *parts += self.model.cids_of(&Owner::Upload(*upload)).len() as u64;
            }
            Command::Claim(ClaimCommand::AdoptParts { complete_at, .. })
                if *complete_at == Some(Rev(1)) =>
            {
                *complete_at = StateHeader::load(&self.state.model).unwrap().adoption;
            }
            _ => {}
        }
    }

    fn step(&mut self, step: Step) -> TestCaseResult {
        let state = &mut self.state;
        match step {
            Step::Run(mut command) => {
                self.decide(&mut command);
                return self.run(&command);
            }
            Step::Expire(ms) => {
                state.clock += ms;
                let pins = query::expired(&self.state.model, Timestamp(self.now()), 100).unwrap();
                return self.run(&Command::RemoveExpiredPins { pins });
            }
            Step::Repair(n) => {
                if let Some(mut pin) = self.pin(&cid(n)) {
                    pin.allocations.truncate(pin.target_copies as usize);
                    self.state.run(Command::SetAllocations {
                        seq: pin.seq,
                        if_rev: pin.rev,
                        confirmed_holders: pin.allocations.clone(),
                        allocations: pin.allocations,
                    });
                }
            }
            Step::Report(n) => drop(state.report_removed(n, &state.to_unpin(n))),
            Step::ToggleMember => match query::member(&state.model, &peer(MEMBERS)).unwrap() {
                Some(member) => {
                    state.apply_ok(Command::RemoveMember {
                        peer: member.peer,
                        force: true,
                    });
                    state.run(Command::CleanUpMember {
                        member: member.number,
                    });
                }
                None => drop(state.add(MEMBERS)),
            },
            Step::Repeat => {
                let (entry, result) = state.log.last().unwrap().clone();
                if let Outcome::Applied { rev } = result.outcomes[0] {
                    let SessionCommand { session, command } = entry.commands[0].clone();
                    let before = tables(&state.model);
                    prop_assert_eq!(
                        state.run_in_session(session, command),
                        Outcome::AlreadyAt { rev }
                    );
                    prop_assert!(tables(&state.model) == before);
                }
            }
        }
        self.compare()
    }

    fn claims(&self) -> BTreeMap<(Cid, Owner), PinSpec> {
        let all = CIDS.flat_map(|n| claims_on(&self.state, n));
        all.map(|claim| ((claim.spec.cid, claim.owner), claim.spec))
            .collect()
    }

    fn run(&mut self, command: &Command) -> TestCaseResult {
        let (rows, claims) = (tables(&self.state.model), self.claims());
        let pins: Vec<Pin> = CIDS.filter_map(|n| self.pin(&cid(n))).collect();
        let is_valid = self.model.apply(command, self.now());
        let outcome = self.state.run(command.clone());
        let is_applied = matches!(outcome, Outcome::Applied { .. });
        prop_assert_eq!(is_applied, is_valid, "{:?} of {:?}", outcome, command);
        if !is_applied {
            prop_assert!(
                tables(&self.state.model) == rows,
                "{command:?} wrote before its rejection"
            );
            return Ok(());
        }
        self.compare()?;
        let after = self.claims();
        for (key, spec) in claims
            .iter()
            .filter(|(key, _)| !self.model.touched.contains(key))
        {
            prop_assert_eq!(
                after.get(key),
                Some(spec),
                "{:?} changed another claim",
                command
            );
        }
        let (members, changes) = (self.members(), &self.state.log.last().unwrap().1.changes);
        for (old, new) in pins
            .iter()
            .filter_map(|old| Some((old, self.pin(&old.spec.cid)?)))
        {
            let keeps = |peer| !old.is_held_by(peer) || new.is_held_by(peer);
            prop_assert!(members.iter().all(keeps), "{command:?} released a holder");
            if !self.model.queued.contains(&old.spec.cid) && old.allocations == new.allocations {
                prop_assert_eq!(
                    (old.rev, old.submitted_at),
                    (new.rev, new.submitted_at),
                    "{:?}",
                    command
                );
            }
            let is_announced = changes.iter().any(|change| change.seq == new.seq);
            prop_assert!(is_announced || *old == new, "{command:?} hid a change");
        }
        Ok(())
    }

    /// Compares the claims, pins, requests and versions with those of the model.
    fn compare(&self) -> TestCaseResult {
        let (state, model) = (&self.state.model, &self.model);
        let mut requests = BTreeMap::<PinRequestId, Cid>::new();
        for n in CIDS {
            let claims = claims_on(&self.state, n).into_iter();
            let claims: BTreeMap<_, _> = claims
                .map(|claim| (claim.owner, Need::of(&claim.spec)))
                .collect();
            prop_assert_eq!(claims, model.claims_on(cid(n)), "claims on CID {}", n);
            let pin = self.pin(&cid(n));
            let options = pin.as_ref().map(|pin| Need::of(&pin.spec));
            prop_assert_eq!(options, model.pin(cid(n)), "pin of CID {}", n);
            let ids = pin
                .into_iter()
                .flat_map(|pin| query::request_ids(state, pin.seq).unwrap());
            requests.extend(ids.map(|id| (id, cid(n))));
        }
        prop_assert_eq!(requests, model.requests());
        let sites = query::sites(state).unwrap();
        prop_assert!(sites.iter().map(|site| &site.host).eq(model.sites.keys()));
        for (site, expected) in sites.iter().zip(model.sites.values()) {
            prop_assert_eq!(&site.target, &expected.versions[&expected.live]);
            if !site.history.is_empty() {
                let versions = query::oldest_versions(state, &site.host, 100)
                    .unwrap()
                    .into_iter();
                let versions: BTreeMap<_, _> = versions.map(|v| (v.number, v.target)).collect();
                prop_assert_eq!(
                    (&versions, site.history.live),
                    (&expected.versions, expected.live)
                );
            }
        }
        Ok(())
    }

    /// Ends each owner with its own command. Then nothing is left.
    fn end_owners(&mut self) -> TestCaseResult {
        let mut commands = Vec::from_iter(UPLOADS.map(|n| ClaimCommand::Abandon(Owner::Upload(n))));
        for host in HOSTS.map(str::to_owned) {
            commands.push(ClaimCommand::Abandon(Owner::Deployment(host.clone())));
            commands.push(ClaimCommand::RemoveSite { host, unpin: true });
        }
        let names = NAMES.flat_map(|n| {
            [NameChange::Keep, NameChange::Remove].map(|change| Command::ChangeName {
                id: peer(n),
                change,
            })
        });
        // The second round ends the updates that keep each other.
        let unpins = CIDS.chain(CIDS).map(unpin);
        for command in commands
            .into_iter()
            .map(Command::Claim)
            .chain(names)
            .chain(unpins)
        {
            self.run(&command)?;
        }
        let kept: BTreeSet<Table> = tables(&self.state.model).into_keys().collect();
        let with_tombstones = BTreeSet::from([Table::Member, Table::Peer, Table::Pin, Table::Cid]);
        prop_assert!(kept.is_subset(&with_tombstones), "{kept:?}");
        prop_assert_eq!(StateHeader::load(&self.state.model).unwrap().live_pins, 0);
        Ok(())
    }
}

/// Steps before and after the upgrade to the level of claims.
type Steps = (Vec<Step>, Vec<Step>);

fn any_history() -> impl Strategy<Value = Steps> {
    (vec(any_step(), 0..40), vec(any_step(), 0..120))
}

fn check_history((before, after): Steps) -> Result<TestState, TestCaseError> {
    let state = at_level(MEMBERS, LEVEL_RECORDS);
    let mut history = History {
        state,
        model: Model::default(),
    };
    for step in before.into_iter().chain([UPGRADE.into()]).chain(after) {
        history.step(step)?;
    }
    history.end_owners()?;
    Ok(history.state)
}

/// Returns the same histories in each run.
fn fixed_histories() -> impl Iterator<Item = Steps> {
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &[1; 32]);
    let mut runner = TestRunner::new_with_rng(Config::default(), rng);
    let histories = any_history();
    std::iter::repeat_with(move || histories.new_tree(&mut runner).unwrap().current()).take(50)
}

/// Returns the log of a long history.
pub(in crate::state::tests) fn long_log() -> Vec<(CommandBatch, EntryResult)> {
    let is_long = |(before, after): &Steps| before.len() > 20 && after.len() > 90;
    check_history(fixed_histories().find(is_long).unwrap())
        .unwrap()
        .log
}

proptest! {
    #![proptest_config(Config::with_cases(std::env::var("CORE_CASES").map_or(64, |n| n.parse().unwrap())))]

    #[test]
    fn pins_follow_from_the_claims_of_all_owners(steps in any_history()) {
        check_history(steps)?;
    }
}

#[test]
fn model_detects_an_unpin_that_ignores_claims() {
    inject(Some(Mutation::UnpinIgnoresClaims));
    let failing = fixed_histories().find(|steps| check_history(steps.clone()).is_err());
    inject(None);
    check_history(failing.expect("a history fails with the bug")).unwrap();
}
