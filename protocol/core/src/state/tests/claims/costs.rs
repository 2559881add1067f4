//! Counts the accesses to the storage that claims cause.

use std::cell::Cell;

use roaring::RoaringBitmap;

use super::{
    super::{TestState, cid, peer, pin_command, spec, unpin},
    add_claim, add_request, at_level, deploy, tables,
};
use crate::{
    claim::{Claim, ClaimCommand, Owner},
    command::{Command, CommandBatch, IfRev, LEVEL_CLAIMS, LEVEL_RECORDS, Outcome, SessionCommand},
    id::{LogIndex, PinSeq},
    pin::PinSpec,
    request::PinRequestId,
    state::{MemoryState, PinSet, Row, StateHeader, StateRead, StateTx, StoreError, Table, apply},
    time::Timestamp,
};

/// Accesses of one command.
#[derive(Debug, Default)]
struct Accesses {
    reads: Cell<usize>,
    read_rows: Cell<usize>,
    /// Rows and changes of sets in the order of the state hash. The header is not part of it.
    writes: Vec<(Option<Table>, Vec<u8>, Vec<u8>)>,
}

impl Accesses {
    fn counts(&self) -> [usize; 3] {
        [self.reads.get(), self.read_rows.get(), self.writes.len()]
    }

    fn written_bytes(&self) -> usize {
        self.writes
            .iter()
            .map(|(_, key, value)| key.len() + value.len())
            .sum()
    }
}

struct CountingTx<'a>(&'a mut MemoryState, Accesses);

impl CountingTx<'_> {
    fn count<T>(&self, found: T, rows: impl Fn(&T) -> usize) -> Result<T, StoreError> {
        self.1.reads.update(|reads| reads + 1);
        self.1.read_rows.update(|read| read + rows(&found));
        Ok(found)
    }
}

impl StateRead for CountingTx<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.count(self.0.get(table, key)?, |_| 1)
    }

    fn range(
        &self,
        table: Table,
        from: &[u8],
        below: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, StoreError> {
        self.count(self.0.range(table, from, below, limit)?, Vec::len)
    }

    fn range_back(
        &self,
        table: Table,
        from: &[u8],
        below: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, StoreError> {
        self.count(self.0.range_back(table, from, below, limit)?, Vec::len)
    }

    fn set_segment(&self, set: PinSet, segment: u64) -> Result<RoaringBitmap, StoreError> {
        self.count(self.0.set_segment(set, segment)?, |_| 1)
    }

    fn set_segments(&self, set: PinSet, from: u64, limit: usize) -> Result<Vec<u64>, StoreError> {
        self.count(self.0.set_segments(set, from, limit)?, Vec::len)
    }
}

impl StateTx for CountingTx<'_> {
    fn put(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        if table != Table::System {
            self.1
                .writes
                .push((Some(table), key.to_vec(), value.to_vec()));
        }
        self.0.put(table, key, value)
    }

    fn delete(&mut self, table: Table, key: &[u8]) -> Result<(), StoreError> {
        self.1.writes.push((Some(table), key.to_vec(), Vec::new()));
        self.0.delete(table, key)
    }

    fn edit_set(&mut self, set: PinSet, seq: PinSeq, member: bool) -> Result<(), StoreError> {
        let key = [&set.key()[..], &seq.0.to_be_bytes()].concat();
        self.1.writes.push((None, key, vec![member.into()]));
        self.0.edit_set(set, seq, member)
    }
}

/// Applies a command without the check of the invariants, which reads all rows.
fn measure(cluster: &mut TestState, command: Command) -> Accesses {
    let commands = vec![SessionCommand {
        session: cluster.session(),
        command,
    }];
    (cluster.index, cluster.clock) = (cluster.index + 1, cluster.clock + 1000);
    let entry = CommandBatch {
        time: Timestamp(cluster.clock),
        commands,
    };
    let mut tx = CountingTx(&mut cluster.model, Accesses::default());
    let outcomes = apply(&mut tx, LogIndex(cluster.index), &entry)
        .unwrap()
        .outcomes;
    assert!(
        matches!(outcomes[..], [Outcome::Applied { .. }]),
        "{outcomes:?}"
    );
    tx.1
}

fn operator_pin() -> Command {
    let mut spec = spec(1, 2, 3);
    (spec.name, spec.expire_at) = ("photos".into(), Some(Timestamp(9_000_000)));
    spec.metadata.insert("k".into(), "v".into());
    pin_command(spec, &[1, 2], IfRev::Any)
}

#[test]
fn pin_of_the_operator_writes_the_same_as_before_claims() {
    let [old, new] = [LEVEL_RECORDS, LEVEL_CLAIMS].map(|level| {
        let mut cluster = at_level(3, level);
        let commands = [operator_pin(), operator_pin(), unpin(1), operator_pin()];
        let writes = commands.map(|command| measure(&mut cluster, command).writes);
        (writes, StateHeader::load(&cluster.model).unwrap().hash)
    });
    assert_eq!(old, new);
}

#[test]
fn ended_claims_leave_no_trace_in_the_pin_of_the_operator() {
    let mut old = at_level(3, LEVEL_RECORDS);
    old.apply_ok(operator_pin());
    let mut new = at_level(3, LEVEL_CLAIMS);
    new.apply_ok(operator_pin());
    new.apply_ok(add_request(1, spec(1, 1, 1), None));
    new.apply_ok(deploy("a.org", 1));
    assert_eq!(new.get(1).claims.unwrap().count, 3);
    new.apply_ok(Command::RemoveRequest {
        id: PinRequestId(1),
    });
    let host = "a.org".into();
    new.apply_ok(Command::Claim(ClaimCommand::RemoveSite {
        host,
        unpin: true,
    }));
    assert_eq!(tables(&old.model), tables(&new.model));
}

/// Adds and ends one claim of several kinds.
fn measure_claims(cluster: &mut TestState) -> Vec<Accesses> {
    let (pin, upload) = (cluster.get(1), Owner::Upload(u64::MAX));
    let expire_at = Some(Timestamp(cluster.clock));
    let commands = [
        add_claim(upload.clone(), spec(1, 1, 1)),
        Command::Claim(ClaimCommand::Abandon(upload)),
        add_claim(
            Owner::Name(peer(1)),
            PinSpec {
                expire_at,
                ..spec(1, 1, 1)
            },
        ),
        Command::RemoveExpired {
            seq: pin.seq,
            if_rev: pin.rev,
        },
        add_request(1, spec(1, 1, 1), None),
        Command::RemoveRequest {
            id: PinRequestId(1),
        },
        pin_command(spec(1, 1, 1), &[1], IfRev::Any),
        unpin(1),
        deploy("a.org", 1),
        Command::Claim(ClaimCommand::RemoveSite {
            host: "a.org".into(),
            unpin: true,
        }),
    ];
    commands.map(|command| measure(cluster, command)).into()
}

#[test]
fn claim_costs_the_same_among_100_000_others() {
    let mut cluster = at_level(3, LEVEL_CLAIMS);
    let mut costs = Vec::new();
    for uploads in [0..10, 10..100_000] {
        let claims = uploads.map(|n| Claim::new(Owner::Upload(n), spec(1, 1, 1)));
        let add = ClaimCommand::Add {
            claims: claims.collect(),
            allocations: vec![peer(1)],
            if_rev: IfRev::Any,
            retries: false,
        };
        measure(&mut cluster, Command::Claim(add));
        costs.push(measure_claims(&mut cluster));
    }
    let pin = cluster.get(1);
    assert_eq!((pin.spec.cid, pin.claims.unwrap().count), (cid(1), 100_000));
    for (n, (early, late)) in costs[0].iter().zip(&costs[1]).enumerate() {
        assert_eq!(early.counts(), late.counts(), "command {n}");
        // Larger numbers have longer encodings.
        assert!(
            late.written_bytes() <= early.written_bytes() + 32,
            "command {n}"
        );
    }
}
