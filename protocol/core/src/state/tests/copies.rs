//! Tests of the set of pins that had a copy.

use super::{TestState, spec, unpin};
use crate::{
    command::{Command, LEVEL_COPIES},
    id::{PinSeq, Rev},
    pin::{PinMode, PinSpec},
    state::{PinSet, query},
};

fn record(cluster: &mut TestState, as_of: Rev) {
    let seqs = vec![cluster.get(1).seq, PinSeq(99)];
    cluster.apply_ok(Command::RecordCopies { as_of, seqs });
}

fn recorded(cluster: &TestState) -> u64 {
    query::set_len(&cluster.model, PinSet::HadCopy).unwrap()
}

#[test]
fn recorded_copy_lasts_while_content_is_unchanged() {
    let mut cluster = TestState::new(3);
    cluster.apply_ok(Command::RaiseFeatureLevel {
        level: LEVEL_COPIES,
    });
    let direct = PinSpec {
        mode: PinMode::Direct,
        ..spec(1, 1, 1)
    };
    cluster.pin(direct.clone(), &[1]);
    let first = cluster.get(1);
    record(&mut cluster, first.rev);
    assert_eq!((recorded(&cluster), cluster.get(1)), (1, first.clone()));
    cluster.pin(direct, &[2]);
    assert_eq!(recorded(&cluster), 1);

    cluster.pin(spec(1, 1, 1), &[2]);
    record(&mut cluster, first.rev);
    assert_eq!(recorded(&cluster), 0, "a recursive pin has other content");
    let rev = cluster.get(1).rev;
    record(&mut cluster, rev);
    assert_eq!(recorded(&cluster), 1);
    cluster.apply_ok(unpin(1));
    assert_eq!(recorded(&cluster), 0);
}
