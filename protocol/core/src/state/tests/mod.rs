//! Tests of the state machine. [`TestState`] simulates the leader of a cluster.

mod claims;
mod copies;
mod events;
mod format1;
mod membership;
mod pins;
mod random;
mod recorded;
mod requests;
mod sizes;

use std::collections::BTreeMap;

use super::{EntryResult, MemoryState, StateHeader, StateRead, apply, check_invariants, query};
use crate::{
    command::{Command, CommandBatch, IfRev, Outcome, Rejection, Session, SessionCommand},
    id::{Boot, Cid, ClusterId, Epoch, Incarnation, LogIndex, PeerId, PinSeq, Rev},
    name::{NameKey, NameRecord},
    pin::{Pin, PinSpec, Replication},
    time::Timestamp,
};

/// Returns a peer ID that contains `n`.
pub(crate) fn peer(n: u8) -> PeerId {
    let mut bytes = vec![0x12, 0x20];
    bytes.extend([n; 32]);
    PeerId::from_bytes(&bytes).unwrap()
}

/// Returns a CID that contains `n`.
pub(crate) fn cid(n: u8) -> Cid {
    let mut bytes = vec![0x01, 0x55, 0x12, 0x20];
    bytes.extend([n; 32]);
    Cid::from_bytes(&bytes).unwrap()
}

/// Returns the options of a pin with these replication factors.
pub(crate) fn spec(n: u8, min: i32, max: i32) -> PinSpec {
    PinSpec::new(cid(n), Replication::new(min, max).unwrap())
}

/// State with the log index, the clock and the command numbers of a leader.
#[derive(Debug, Clone)]
pub(crate) struct TestState {
    pub(crate) model: MemoryState,
    index: u64,
    pub(crate) clock: u64,
    n: u64,
    /// Applied entries with their results.
    pub(crate) log: Vec<(CommandBatch, EntryResult)>,
}

impl TestState {
    /// Creates a cluster with the members 1 to `members`.
    pub(crate) fn new(members: u8) -> Self {
        let mut cluster = Self {
            model: MemoryState::default(),
            index: 0,
            clock: 1_000_000,
            n: 0,
            log: Vec::new(),
        };
        cluster.apply_ok(Command::Init {
            cluster: ClusterId([7; 16]),
            epoch: Epoch(1),
        });
        for n in 1..=members {
            cluster.add(n);
        }
        cluster
    }

    pub(crate) fn add(&mut self, n: u8) -> Rev {
        self.apply_ok(Command::AddMember {
            peer: peer(n),
            incarnation: Incarnation(self.index + 1),
            name: format!("peer{n}"),
            labels: BTreeMap::new(),
        })
    }

    /// Returns a new command number of member 1.
    pub(crate) fn session(&mut self) -> Session {
        self.n += 1;
        Session {
            origin: peer(1),
            incarnation: incarnation(&self.model, &peer(1)),
            boot: Boot(1),
            n: self.n,
            first_pending: self.n.saturating_sub(8),
        }
    }

    pub(crate) fn entry(&mut self, commands: Vec<SessionCommand>) -> EntryResult {
        self.index += 1;
        self.clock += 1000;
        let at = Timestamp(self.clock);
        let entry = CommandBatch { time: at, commands };
        let applied = apply(&mut self.model, LogIndex(self.index), &entry).unwrap();
        check_invariants(&self.model).unwrap();
        self.log.push((entry, applied.clone()));
        applied
    }

    pub(crate) fn run_in_session(&mut self, session: Session, command: Command) -> Outcome {
        let mut applied = self.entry(vec![SessionCommand { session, command }]);
        applied.outcomes.remove(0)
    }

    pub(crate) fn run(&mut self, command: Command) -> Outcome {
        let session = self.session();
        self.run_in_session(session, command)
    }

    pub(crate) fn apply_ok(&mut self, command: Command) -> Rev {
        match self.run(command) {
            Outcome::Applied { rev } => rev,
            other => panic!("not applied: {other:?}"),
        }
    }

    pub(crate) fn rejected(&mut self, command: Command) -> Rejection {
        match self.run(command) {
            Outcome::Rejected(rejection) => rejection,
            other => panic!("not rejected: {other:?}"),
        }
    }

    pub(crate) fn pin(&mut self, spec: PinSpec, on: &[u8]) -> Rev {
        self.apply_ok(pin_command(spec, on, IfRev::Any))
    }

    pub(crate) fn get(&self, n: u8) -> Pin {
        query::pin_by_cid(&self.model, &cid(n))
            .unwrap()
            .expect("the CID is pinned")
    }

    pub(crate) fn place(&self, n: u8, on: &[u8], confirmed: &[u8]) -> Command {
        let pin = self.get(n);
        Command::SetAllocations {
            seq: pin.seq,
            if_rev: pin.rev,
            allocations: peers(on),
            confirmed_holders: peers(confirmed),
        }
    }

    pub(crate) fn report_removed(&mut self, n: u8, seqs: &[PinSeq]) -> Rev {
        let as_of = StateHeader::load(&self.model).unwrap().rev;
        self.apply_ok(Command::ReportRemoved {
            peer: peer(n),
            as_of,
            seqs: seqs.to_vec(),
        })
    }

    pub(crate) fn allocated(&self, n: u8) -> Vec<PinSeq> {
        let no = query::member(&self.model, &peer(n))
            .unwrap()
            .unwrap()
            .number;
        query::allocated_seqs(&self.model, no, PinSeq(0), 100)
            .unwrap()
            .items
    }

    pub(crate) fn to_unpin(&self, n: u8) -> Vec<PinSeq> {
        let no = query::member(&self.model, &peer(n))
            .unwrap()
            .unwrap()
            .number;
        query::seqs_to_unpin(&self.model, no, PinSeq(0), 100)
            .unwrap()
            .items
    }
}

pub(crate) fn name_key(label: &str) -> NameKey {
    NameKey {
        label: label.to_owned(),
        sealed: vec![1],
        is_imported: true,
    }
}

pub(crate) fn name_record(sequence: u64, target: &str, valid_until: u64) -> NameRecord {
    NameRecord {
        bytes: vec![1],
        target: target.to_owned(),
        sequence,
        ttl_ms: 2,
        valid_from: Timestamp(0),
        valid_until: Timestamp(valid_until),
    }
}

pub(crate) fn peers(numbers: &[u8]) -> Vec<PeerId> {
    numbers.iter().map(|n| peer(*n)).collect()
}

pub(crate) fn pin_command(spec: PinSpec, on: &[u8], if_rev: IfRev) -> Command {
    Command::Pin {
        spec,
        allocations: peers(on),
        if_rev,
    }
}

pub(crate) fn unpin(n: u8) -> Command {
    Command::Unpin { cid: cid(n) }
}

/// Returns the current incarnation of a peer, or 0 if the peer is not a member.
pub(crate) fn incarnation(read: &dyn StateRead, peer: &PeerId) -> Incarnation {
    let member = query::member(read, peer).unwrap();
    member.map_or(Incarnation(0), |m| m.incarnation)
}

/// Returns the rolling hash of a state.
pub(crate) fn hash(read: &dyn StateRead) -> u64 {
    StateHeader::load(read).unwrap().hash
}
