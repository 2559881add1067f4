//! Applies random log entries, including outdated decisions, repeated commands and changes of the
//! members.
//!
//! `CORE_STEPS` and `CORE_SEED` set the length and the seed of the long history. A failure prints
//! the seed.

use std::{
    collections::{BTreeMap, HashSet},
    mem::Discriminant,
};

use proptest::{collection::vec, prelude::*};

use super::{TestState, cid, hash, incarnation, name_key, name_record, peer};
use crate::{
    command::{
        Command, CommandBatch, ENTRY_FORMAT, FEATURE_LEVEL_MAX, IfRev, LearnedSize, Maintenance,
        Outcome, Session, SessionCommand,
    },
    deny::RuleHash,
    id::{Boot, Epoch, Incarnation, LogIndex, MemberNo, PeerId, PinSeq, Rev},
    limits::ENTRY_BYTES_MAX,
    name::NameChange,
    pin::{Pin, PinMode, PinSpec, PinType, Replication},
    request::{PinRequest, PinRequestId, PinRequestKey},
    state::{EntryResult, MemoryState, StateHeader, apply, check_invariants, query},
    time::Timestamp,
    token::{AccessToken, TokenScope},
};

const PEERS: u8 = 6;
const CIDS: u8 = 8;
/// Number of command types in a history: all except `Init` and `RaiseFeatureLevel`.
const KINDS: usize = 26;

fn any_peer() -> impl Strategy<Value = PeerId> {
    (1..=PEERS).prop_map(peer)
}

fn some_peers() -> impl Strategy<Value = Vec<PeerId>> {
    vec(any_peer(), 0..5)
}

fn any_spec() -> impl Strategy<Value = PinSpec> {
    let factor = prop_oneof![
        1 => Just((-1, -1)),
        5 => (1..4i32, 0..3i32).prop_map(|(a, b)| (a, a + b))
    ];
    let texts = (0..3usize, 0..3usize, proptest::option::of(0..4_000_000u64));
    (1..=CIDS, factor, texts, 0..12u8).prop_map(|(c, (min, max), (name, meta, expiry), odd)| {
        let mut spec = PinSpec::new(cid(c), Replication::new(min, max).unwrap());
        spec.name = "n".repeat(name);
        spec.metadata = (0..meta).map(|i| (format!("k{i}"), "v".into())).collect();
        spec.expire_at = expiry.map(Timestamp);
        match odd {
            0 => spec.mode = PinMode::Direct,
            1 => spec.pin_type = PinType::Meta,
            2 => spec.pin_type = PinType::Shard,
            _ => {}
        }
        spec
    })
}

fn any_key() -> impl Strategy<Value = Option<PinRequestKey>> {
    prop_oneof![
        3 => Just(None),
        2 => (1..60u64).prop_map(|id| Some(PinRequestKey::Id(PinRequestId(id)))),
        1 => (1..=CIDS).prop_map(|c| Some(PinRequestKey::Cid(cid(c)))),
    ]
}

/// Command as it can reach the log. `age` is the number of revisions since the decision.
#[derive(Debug, Clone)]
enum RandomStep {
    Command(Command),
    Place {
        pin: u8,
        on: Vec<PeerId>,
        confirmed: Vec<PeerId>,
        age: u64,
    },
    Pin {
        spec: PinSpec,
        on: Vec<PeerId>,
        age: u64,
    },
    Expire {
        pin: u8,
        age: u64,
    },
    ReportRemoved {
        peer: PeerId,
        age: u64,
        all: bool,
    },
    RecordSize {
        pin: u8,
        age: u64,
        bytes: u64,
    },
    CleanUp,
    Request {
        id: u64,
        spec: PinSpec,
        on: Vec<PeerId>,
        replaces: Option<PinRequestKey>,
    },
    ExpireAll {
        pins: Vec<u8>,
        age: u64,
    },
    Restore {
        id: u64,
        spec: PinSpec,
        on: Vec<PeerId>,
    },
    /// Repeats one of the latest commands.
    Repeat {
        back: usize,
    },
}

fn any_step() -> impl Strategy<Value = RandomStep> {
    let age = || prop_oneof![4 => Just(0u64), 1 => 1..20u64];
    prop_oneof![
        6 => (any_spec(), some_peers(), age())
            .prop_map(|(spec, on, age)| RandomStep::Pin { spec, on, age }),
        5 => (1..=CIDS, some_peers(), some_peers(), age())
            .prop_map(|(pin, on, confirmed, age)| RandomStep::Place { pin, on, confirmed, age }),
        2 => (1..=CIDS).prop_map(|c| RandomStep::Command(Command::Unpin { cid: cid(c) })),
        1 => (1..=CIDS, age()).prop_map(|(pin, age)| RandomStep::Expire { pin, age }),
        4 => (any_peer(), age(), any::<bool>())
            .prop_map(|(peer, age, all)| RandomStep::ReportRemoved { peer, age, all }),
        2 => (1..=CIDS, age(), 0..5u64)
            .prop_map(|(pin, age, bytes)| RandomStep::RecordSize { pin, age, bytes }),
        1 => Just(RandomStep::CleanUp),
        3 => (1..60u64, any_spec(), some_peers(), any_key())
            .prop_map(|(id, spec, on, replaces)| RandomStep::Request { id, spec, on, replaces }),
        2 => (1..60u64).prop_map(|id| RandomStep::Command(Command::RemoveRequest { id: PinRequestId(id) })),
        1 => (vec(1..=CIDS, 1..4), age())
            .prop_map(|(pins, age)| RandomStep::ExpireAll { pins, age }),
        2 => (1..60u64, any_spec(), some_peers())
            .prop_map(|(id, spec, on)| RandomStep::Restore { id, spec, on }),
        2 => (0..6usize).prop_map(|back| RandomStep::Repeat { back }),
        4 => any_operation().prop_map(RandomStep::Command),
        2 => (any_peer(), 1..500u64).prop_map(|(peer, number)| RandomStep::Command(Command::AddMember {
            peer,
            incarnation: Incarnation(number),
            name: "p".into(),
            labels: BTreeMap::new(),
        })),
        1 => (any_peer(), any::<bool>())
            .prop_map(|(peer, force)| RandomStep::Command(Command::RemoveMember { peer, force })),
        1 => (any_peer(), any::<bool>())
            .prop_map(|(peer, on)| RandomStep::Command(Command::SetDraining { peer, on })),
        1 => any_peer().prop_map(|peer| RandomStep::Command(Command::MarkDown { peer })),
        1 => any_peer().prop_map(|peer| RandomStep::Command(Command::MarkUp { peer })),
        1 => (any_peer(), "[a-z]{0,9}").prop_map(|(peer, name)| RandomStep::Command(Command::UpdateMember {
            peer,
            name,
            labels: BTreeMap::new(),
        })),
        1 => (0..3u64).prop_map(|e| RandomStep::Command(Command::RaiseEpoch { epoch: Epoch(e) })),
    ]
}

fn any_name_change() -> impl Strategy<Value = NameChange> {
    prop_oneof![
        Just(NameChange::Keep),
        Just(NameChange::Remove),
        "[ab]".prop_map(|label| NameChange::SetKey(name_key(&label))),
        (0..3u64, "[ab]", 0..3u64).prop_map(|(sequence, target, end)| {
            NameChange::SetRecord(name_record(sequence, &target, end))
        }),
    ]
}

fn any_operation() -> impl Strategy<Value = Command> {
    let until = || proptest::option::of((0..1_000_000u64).prop_map(Timestamp));
    let maintenance = prop_oneof![
        Just(None),
        until().prop_map(|until| Some(Maintenance::Cordoned { until })),
        Just(Some(Maintenance::Draining)),
        Just(Some(Maintenance::Removing)),
    ];
    let token = |name: String| AccessToken {
        name,
        scope: TokenScope::Read,
        created_at: Timestamp(1),
        expires_at: None,
        digest: [1; 32],
    };
    prop_oneof![
        (any_peer(), maintenance)
            .prop_map(|(peer, maintenance)| Command::SetMaintenance { peer, maintenance }),
        (until(), any::<bool>()).prop_map(|(until, ignore_guard)| Command::SetRepairPause {
            until,
            ignore_guard
        }),
        "[ab]{0,1}".prop_map(move |name| Command::CreateToken { token: token(name) }),
        any::<bool>().prop_map(|on| Command::SetBalance { on }),
        "[ab]{0,1}".prop_map(|name| Command::RevokeToken { name }),
        ("[ab]{0,1}", prop::option::of("[ab]"))
            .prop_map(|(host, target)| Command::SetSite { host, target }),
        (any_peer(), any_name_change()).prop_map(|(id, change)| Command::ChangeName { id, change }),
        (vec(0..4u8, 0..3), prop::option::of("[ab]")).prop_map(|(bytes, note)| {
            let hashes = bytes.into_iter().map(|n| RuleHash([n; 32])).collect();
            Command::SetDenied { hashes, note }
        }),
    ]
}

/// Two states that apply the same entries. The second one receives them encoded.
struct TwoStates {
    first: TestState,
    second: MemoryState,
    index: u64,
    clock: u64,
    n: u64,
    sent: Vec<SessionCommand>,
    /// Types of the commands that were applied at least once.
    done: HashSet<Discriminant<Command>>,
}

impl TwoStates {
    fn new() -> Self {
        let mut first = TestState::new(3);
        first.apply_ok(Command::RaiseFeatureLevel {
            level: FEATURE_LEVEL_MAX,
        });
        let second = first.model.clone();
        Self {
            first,
            second,
            index: 1000,
            clock: 1_500_000,
            n: 1000,
            sent: Vec::new(),
            done: HashSet::new(),
        }
    }

    /// Replaces most of the peers with members, so that the state machine accepts most commands.
    fn mostly_members(&self, drawn: Vec<PeerId>) -> Vec<PeerId> {
        let members = query::members(&self.first.model).unwrap();
        let pick = |peer: PeerId| {
            let lot = usize::from(peer.as_bytes()[2]);
            let strange = (self.n + lot as u64).is_multiple_of(17);
            let member = &members[(lot + self.index as usize) % members.len()];
            if strange { peer } else { member.peer.clone() }
        };
        drawn.into_iter().map(pick).collect()
    }

    fn pin(&self, spec: PinSpec, on: Vec<PeerId>, age: u64) -> Command {
        let live = query::pin_by_cid(&self.first.model, &spec.cid).unwrap();
        let if_rev = match (live, age) {
            (_, 7) => IfRev::Any,
            (Some(pin), age) => IfRev::Equals(Rev(pin.rev.0.saturating_sub(age))),
            (None, _) => IfRev::Absent,
        };
        let allocations = self.mostly_members(on);
        Command::Pin {
            spec,
            allocations,
            if_rev,
        }
    }

    #[expect(clippy::too_many_lines, reason = "one arm per command")]
    fn decide(&self, step: RandomStep) -> Option<Command> {
        let model = &self.first.model;
        let get = |c| query::pin_by_cid(model, &cid(c)).unwrap();
        let older = |rev: Rev, age| Rev(rev.0.saturating_sub(age));
        Some(match step {
            RandomStep::Command(command) => command,
            RandomStep::Pin { spec, on, age } => self.pin(spec, on, age),
            RandomStep::Place {
                pin,
                on,
                confirmed,
                age,
            } => {
                let pin = get(pin)?;
                let (seq, if_rev) = (pin.seq, older(pin.rev, age));
                let allocations = self.mostly_members(on);
                // Half of the allocated peers confirm their copies.
                let mut confirmed = self.mostly_members(confirmed);
                confirmed.extend(allocations.iter().step_by(2).cloned());
                Command::SetAllocations {
                    seq,
                    if_rev,
                    allocations,
                    confirmed_holders: confirmed,
                }
            }
            RandomStep::Expire { pin, age } => {
                let pin = get(pin)?;
                Command::RemoveExpired {
                    seq: pin.seq,
                    if_rev: older(pin.rev, age),
                }
            }
            RandomStep::ExpireAll { pins, age } => {
                let pins = pins.into_iter().filter_map(get);
                let pins = pins.map(|pin| (pin.seq, older(pin.rev, age))).collect();
                Command::RemoveExpiredPins { pins }
            }
            RandomStep::Restore { id, spec, on } => Command::RestorePin {
                allocations: self.mostly_members(on),
                if_rev: IfRev::Any,
                submitted_at: Timestamp(5),
                requests: vec![PinRequest {
                    id: PinRequestId(id),
                    seq: PinSeq(0),
                    name: spec.name.clone(),
                    origins: Vec::new(),
                    metadata: BTreeMap::new(),
                }],
                spec,
            },
            RandomStep::ReportRemoved { peer, age, all } => {
                let as_of = older(StateHeader::load(model).unwrap().rev, age);
                let member = query::member(model, &peer).unwrap();
                let to_unpin = |m: super::super::Member| {
                    let page = query::seqs_to_unpin(model, m.number, PinSeq(0), 50);
                    page.unwrap().items
                };
                let some = || member.map_or(Vec::new(), to_unpin);
                let seqs = if all {
                    (0..20).map(PinSeq).collect()
                } else {
                    some()
                };
                Command::ReportRemoved { peer, as_of, seqs }
            }
            RandomStep::RecordSize { pin, age, bytes } => {
                let pin = get(pin)?;
                let sizes = vec![(pin.seq, older(pin.rev, age), bytes).into()];
                Command::RecordSizes { sizes }
            }
            RandomStep::Request {
                id,
                spec,
                on,
                replaces,
            } => Command::AddRequest {
                id: PinRequestId(id),
                spec,
                allocations: self.mostly_members(on),
                if_rev: IfRev::Any,
                replaces,
            },
            RandomStep::CleanUp => {
                let removed = query::removed_members(model).unwrap();
                let member = removed.first().map_or(MemberNo(1), |member| member.number);
                Command::CleanUpMember { member }
            }
            RandomStep::Repeat { .. } => return None,
        })
    }

    fn next_command(&mut self, step: RandomStep) -> Option<SessionCommand> {
        if let RandomStep::Repeat { back } = step {
            let at = self.sent.len().checked_sub(back + 1)?;
            return self.sent.get(at).cloned();
        }
        let command = self.decide(step)?;
        self.n += 1;
        let drawn = peer(1 + (self.n % u64::from(PEERS)) as u8);
        let origin = self.mostly_members(vec![drawn]).remove(0);
        let session = Session {
            incarnation: incarnation(&self.first.model, &origin),
            origin,
            boot: Boot(1 + self.n / 300),
            n: self.n,
            first_pending: self.n.saturating_sub(20),
        };
        let command = SessionCommand { session, command };
        self.sent.push(command.clone());
        Some(command)
    }

    fn step(&mut self, steps: Vec<RandomStep>) -> Result<(), TestCaseError> {
        let mut commands = Vec::new();
        for step in steps {
            commands.extend(self.next_command(step));
        }
        self.index += 1;
        self.clock += 10_000;
        let entry = CommandBatch {
            time: Timestamp(self.clock),
            commands,
        };
        let before = copies(&self.first.model);
        let pins = live(&self.first.model);
        let rev_before = StateHeader::load(&self.first.model).unwrap().rev;
        let first = apply(&mut self.first.model, LogIndex(self.index), &entry).unwrap();
        let wire = ENTRY_FORMAT.encode(&entry);
        let read: CommandBatch = ENTRY_FORMAT.decode(&wire, ENTRY_BYTES_MAX).unwrap();
        prop_assert_eq!(&read, &entry);
        let second = apply(&mut self.second, LogIndex(self.index), &read).unwrap();
        for (outcome, command) in first.outcomes.iter().zip(&entry.commands) {
            if matches!(outcome, Outcome::Applied { .. }) {
                self.done.insert(std::mem::discriminant(&command.command));
            }
        }
        prop_assert_eq!(&first, &second);
        prop_assert_eq!(&self.first.model, &self.second);
        prop_assert_eq!(hash(&self.second), first.hash);
        self.first.log.push((entry.clone(), first.clone()));
        check_invariants(&self.first.model)
            .map_err(|violation| TestCaseError::fail(violation.to_string()))?;
        self.check_outcomes(&first.outcomes, &entry, rev_before, first.rev)?;
        if let [only] = &entry.commands[..] {
            self.check_sized(only, &pins)?;
            self.check_covered(only, &before)?;
        }
        Ok(())
    }

    /// Checks that only applied commands have a revision, and that the revisions are consecutive.
    fn check_outcomes(
        &self,
        outcomes: &[Outcome],
        entry: &CommandBatch,
        before: Rev,
        after: Rev,
    ) -> Result<(), TestCaseError> {
        prop_assert_eq!(outcomes.len(), entry.commands.len());
        let mut next = before;
        for outcome in outcomes {
            if let Outcome::Applied { rev } = outcome {
                next = next.next();
                prop_assert_eq!(*rev, next);
            }
            if let Outcome::AlreadyAt { rev } = outcome {
                prop_assert!(*rev <= next);
            }
        }
        prop_assert_eq!(next, after);
        Ok(())
    }

    /// Checks that only reports change sizes, that reports change nothing else, and that known
    /// sizes stay.
    fn check_sized(&self, command: &SessionCommand, before: &[Pin]) -> Result<(), TestCaseError> {
        let after = live(&self.first.model);
        let sizes = match &command.command {
            Command::RecordSizes { sizes } => &sizes[..],
            _ => {
                for pin in before {
                    let same = |now: &&Pin| now.seq == pin.seq && now.spec.mode == pin.spec.mode;
                    if let Some(now) = after.iter().find(same) {
                        prop_assert_eq!(now.spec.size, pin.spec.size);
                    }
                }
                return Ok(());
            }
        };
        let mut expected = before.to_vec();
        for pin in &mut expected {
            let of_it = |s: &&LearnedSize| s.seq == pin.seq && s.rev == pin.rev;
            if let Some(size) = sizes.iter().find(of_it)
                && pin.spec.needs_size()
            {
                pin.spec.size = size.bytes;
            }
        }
        // A rejected or repeated report changes nothing.
        prop_assert!(after == expected || after == before);
        Ok(())
    }

    /// Checks that a live pin loses a holder only with the removal of the member, or with a
    /// `SetAllocations` that has enough confirmations.
    fn check_covered(
        &self,
        command: &SessionCommand,
        before: &BTreeMap<PinSeq, Vec<PeerId>>,
    ) -> Result<(), TestCaseError> {
        let after = copies(&self.first.model);
        for (seq, held) in before {
            let Some(now) = after.get(seq) else { continue };
            let left: Vec<_> = held.iter().filter(|p| !now.contains(p)).collect();
            if left.is_empty() {
                continue;
            }
            match &command.command {
                Command::RemoveMember { peer, .. } => prop_assert_eq!(left, vec![peer]),
                Command::SetAllocations {
                    confirmed_holders: confirmed,
                    ..
                } => {
                    let sure = now.iter().filter(|p| confirmed.contains(p)).count();
                    prop_assert!(sure >= 1, "pin {} released without a confirmed copy", seq);
                }
                other => prop_assert!(false, "{other:?} released {left:?}"),
            }
        }
        Ok(())
    }
}

fn live(model: &MemoryState) -> Vec<Pin> {
    let all = query::pins(model, PinSeq(0), 1000, &|_| true);
    all.unwrap().items
}

/// Returns the allocations of all live pins with a replication factor.
fn copies(model: &MemoryState) -> BTreeMap<PinSeq, Vec<PeerId>> {
    let all = query::pins(model, PinSeq(0), 1000, &|pin| {
        matches!(pin.spec.replication, Replication::Factor { .. })
    });
    let pins = all.unwrap().items.into_iter();
    pins.map(|pin| (pin.seq, pin.allocations)).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, ..ProptestConfig::default() })]

    #[test]
    fn random_histories_keep_invariants_and_replicas_equal(
        entries in vec(vec(any_step(), 1..4), 1..40),
    ) {
        let mut states = TwoStates::new();
        for steps in entries {
            states.step(steps)?;
        }
    }
}

/// Applies the first `steps` entries of the history with this seed.
fn run_history(seed: u64, steps: u64) -> TwoStates {
    use proptest::{
        strategy::ValueTree,
        test_runner::{Config, RngAlgorithm, TestRng, TestRunner},
    };
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&seed.to_le_bytes());
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &bytes);
    let mut runner = TestRunner::new_with_rng(Config::default(), rng);
    let entries = vec(any_step(), 1..4);
    let mut states = TwoStates::new();
    for step in 0..steps {
        let next = entries.new_tree(&mut runner).unwrap().current();
        if let Err(error) = states.step(next) {
            panic!("step {step} of CORE_SEED={seed}: {error}");
        }
    }
    states
}

/// Returns the log of a random history in which every kind of command was applied.
pub(super) fn full_log() -> Vec<(CommandBatch, EntryResult)> {
    let mut histories = (1..).map(|seed| run_history(seed, 150));
    let full = histories.find(|h| h.done.len() == KINDS).unwrap();
    full.first.log
}

#[test]
fn one_long_history_keeps_the_invariants() {
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse().ok());
    let steps: u64 = number("CORE_STEPS").unwrap_or(1_200);
    let states = run_history(number("CORE_SEED").unwrap_or(1), steps);
    // Without accepted commands, the test would prove nothing.
    if steps >= 1_200 {
        assert_eq!(states.done.len(), KINDS);
    }
}
