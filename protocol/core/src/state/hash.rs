//! Rolling hash of all writes and outcomes. Members compare it to detect diverged states.
//!
//! The hash detects faults, not attacks, and every write updates it. It is therefore fast and not
//! cryptographic.

use roaring::RoaringBitmap;

use super::tx::{PinSet, Row, StateRead, StateTx, StoreError, Table};
use crate::{
    command::{Outcome, Rejection},
    id::{PinSeq, Rev},
    stable_hash::StableHasher,
};

/// Returns the hashed part of an outcome: its code and its revision. Texts may differ between the
/// versions in a cluster.
pub(crate) fn outcome_digest(outcome: &Outcome) -> [u8; 9] {
    let (code, rev) = match outcome {
        Outcome::Applied { rev } => (1, Some(*rev)),
        Outcome::AlreadyAt { rev } => (2, Some(*rev)),
        Outcome::Conflict { current } => (3, *current),
        Outcome::Rejected(rejection) => (rejection_code(rejection), None),
    };
    let mut digest = [0; 9];
    digest[0] = code;
    digest[1..].copy_from_slice(&rev.unwrap_or(Rev(0)).0.to_be_bytes());
    digest
}

/// Returns the code of a rejection. A code never changes, and a new rejection gets a code that was
/// never used.
fn rejection_code(rejection: &Rejection) -> u8 {
    match rejection {
        Rejection::NotPinned => 16,
        Rejection::NotAMember(_) => 17,
        Rejection::TooFewCopies { .. } => 18,
        Rejection::HoldsPins { .. } => 19,
        Rejection::LastMember => 20,
        Rejection::StaleIncarnation { .. } => 21,
        Rejection::NotExpired => 22,
        Rejection::NotPlaceable => 23,
        Rejection::StaleBoot => 24,
        Rejection::NumberTooOld => 25,
        Rejection::AlreadyInitialized => 26,
        Rejection::NotInitialized => 27,
        Rejection::StaleEpoch { .. } => 28,
        Rejection::FeatureLevel { .. } => 29,
        Rejection::NotRemoved(_) => 30,
        Rejection::TypeMismatch { .. } => 31,
        Rejection::RecursiveToDirect => 32,
        Rejection::LimitExceeded(_) => 33,
        Rejection::TokenExists(_) => 34,
        Rejection::UnknownToken(_) => 35,
        Rejection::UnknownName => 36,
        Rejection::KeyExists(_) => 37,
        Rejection::StaleRecord { .. } => 38,
        Rejection::UnknownRecord(_) => 39,
        Rejection::RecordConflict(_) => 40,
        Rejection::Claimed(_) => 41,
        Rejection::Tenant(_) => 42,
    }
}

/// Transaction that adds all writes to the hash.
pub(crate) struct HashingTx<'a> {
    tx: &'a mut dyn StateTx,
    mix: StableHasher,
}

impl<'a> HashingTx<'a> {
    /// Creates a transaction that continues with the hash `before`.
    pub(crate) fn new(tx: &'a mut dyn StateTx, before: u64) -> Self {
        let mix = StableHasher::new(before);
        Self { tx, mix }
    }

    /// Adds data that is not a write.
    pub(crate) fn add_bytes(&mut self, bytes: &[u8]) {
        self.mix.write(bytes);
    }

    /// Returns the hash and the inner transaction.
    pub(crate) fn finish(self) -> (u64, &'a mut dyn StateTx) {
        (self.mix.finish(), self.tx)
    }
}

impl StateRead for HashingTx<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.tx.get(table, key)
    }

    fn range(
        &self,
        table: Table,
        from: &[u8],
        below: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, StoreError> {
        self.tx.range(table, from, below, limit)
    }

    fn range_back(
        &self,
        table: Table,
        from: &[u8],
        below: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, StoreError> {
        self.tx.range_back(table, from, below, limit)
    }

    fn row_count_bounds(&self, table: Table) -> Result<(usize, usize), StoreError> {
        self.tx.row_count_bounds(table)
    }

    fn set_segment(&self, set: PinSet, segment: u64) -> Result<RoaringBitmap, StoreError> {
        self.tx.set_segment(set, segment)
    }

    fn set_segments(&self, set: PinSet, from: u64, limit: usize) -> Result<Vec<u64>, StoreError> {
        self.tx.set_segments(set, from, limit)
    }
}

impl StateTx for HashingTx<'_> {
    fn put(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        self.mix.write(&[1, table as u8]);
        self.mix.write(key);
        self.mix.write(value);
        self.tx.put(table, key, value)
    }

    fn delete(&mut self, table: Table, key: &[u8]) -> Result<(), StoreError> {
        self.mix.write(&[2, table as u8]);
        self.mix.write(key);
        self.tx.delete(table, key)
    }

    fn edit_set(&mut self, set: PinSet, seq: PinSeq, member: bool) -> Result<(), StoreError> {
        self.mix.write(&[3, u8::from(member)]);
        self.mix.write(&set.key());
        self.mix.write(&seq.0.to_be_bytes());
        self.tx.edit_set(set, seq, member)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::{Epoch, Incarnation, MemberNo},
        state::tests::peer,
    };

    #[test]
    fn outcome_codes_are_unique_and_fixed() {
        let rejections = [
            Rejection::NotPinned,
            Rejection::NotAMember(peer(1)),
            Rejection::TooFewCopies { have: 1, min: 2 },
            Rejection::HoldsPins {
                peer: peer(1),
                pins: 1,
            },
            Rejection::LastMember,
            Rejection::StaleIncarnation {
                peer: peer(1),
                current: Incarnation(1),
            },
            Rejection::NotExpired,
            Rejection::NotPlaceable,
            Rejection::StaleBoot,
            Rejection::NumberTooOld,
            Rejection::AlreadyInitialized,
            Rejection::NotInitialized,
            Rejection::StaleEpoch { current: Epoch(1) },
            Rejection::FeatureLevel {
                current: 1,
                required: 2,
            },
            Rejection::NotRemoved(MemberNo(1)),
            Rejection::TypeMismatch {
                new: String::new(),
                current: String::new(),
            },
            Rejection::RecursiveToDirect,
            Rejection::LimitExceeded(String::new()),
        ];
        let rev = Rev(7);
        let outcomes = [
            Outcome::Applied { rev },
            Outcome::AlreadyAt { rev },
            Outcome::Conflict { current: Some(rev) },
        ];
        let rejected = rejections.map(Outcome::Rejected);
        let all = outcomes.iter().chain(&rejected);
        let codes: Vec<_> = all.map(|o| outcome_digest(o)[0]).collect();
        assert_eq!(codes, (1..=3).chain(16..=33).collect::<Vec<_>>());
    }

    #[test]
    fn reworded_rejection_keeps_the_hash() {
        let digest = |text: &str| {
            let rejection = Rejection::LimitExceeded(text.into());
            outcome_digest(&Outcome::Rejected(rejection))
        };
        assert_eq!(digest("too many labels"), digest("more than 16 labels"));
    }
}
