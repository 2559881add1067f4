//! Finds out for a dry run whether the leader and the state machine would accept a pin.

use ipfs_cluster_protocol::{
    command::{CommandBatch, Outcome, Rejection, SessionCommand},
    id::PinSeq,
    rpc::{WriteError, WriteRequest},
    state::{PinSet, Row, StateHeader, StateRead, StateTx, StoreError, Table, apply},
};
use roaring::RoaringBitmap;
use tokio::time::Instant;

use super::{
    Effect, Leader,
    decision::{Known, decide},
};

/// Transaction that fails at the first effect of a command. The state machine has no rollback, so its checks come before.
struct WithoutEffect<'a>(&'a dyn StateRead);

fn accepted() -> StoreError {
    StoreError("the command has an effect".to_owned())
}

impl StateRead for WithoutEffect<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.0.get(table, key)
    }

    fn range(
        &self,
        table: Table,
        from: &[u8],
        below: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, StoreError> {
        self.0.range(table, from, below, limit)
    }

    fn range_back(
        &self,
        table: Table,
        from: &[u8],
        below: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, StoreError> {
        self.0.range_back(table, from, below, limit)
    }

    fn set_segment(&self, set: PinSet, segment: u64) -> Result<RoaringBitmap, StoreError> {
        self.0.set_segment(set, segment)
    }

    fn set_segments(&self, set: PinSet, from: u64, limit: usize) -> Result<Vec<u64>, StoreError> {
        self.0.set_segments(set, from, limit)
    }
}

impl StateTx for WithoutEffect<'_> {
    fn put(&mut self, table: Table, key: &[u8], _: &[u8]) -> Result<(), StoreError> {
        self.delete(table, key)
    }

    fn delete(&mut self, table: Table, _: &[u8]) -> Result<(), StoreError> {
        match table {
            // A rejected command changes these, too.
            Table::System | Table::Session => Ok(()),
            _ => Err(accepted()),
        }
    }

    fn edit_set(&mut self, _: PinSet, _: PinSeq, _: bool) -> Result<(), StoreError> {
        Err(accepted())
    }
}

fn rejection(state: &dyn StateRead, entry: &CommandBatch) -> Result<Option<Rejection>, StoreError> {
    let index = StateHeader::load(state)?.index.next();
    let outcome = match apply(&mut WithoutEffect(state), index, entry) {
        Err(error) if error == accepted() => None,
        result => result?.outcomes.pop(),
    };
    Ok(match outcome {
        // The leader would first raise the level.
        Some(Outcome::Rejected(Rejection::FeatureLevel { .. })) => None,
        Some(Outcome::Rejected(rejection)) => Some(rejection),
        _ => None,
    })
}

impl Leader {
    /// Fails as the write of a pin would. Changes nothing, and also works on a follower.
    pub(in crate::cluster) async fn forecast_pin(
        &self,
        request: WriteRequest,
    ) -> Result<(), WriteError> {
        let this = Self(self.0.clone(), Effect::None);
        let deadline = Instant::now() + self.0.settings.write_timeout;
        let intent = Box::pin(this.intent(request, deadline)).await?;
        let (known, intent) = this
            .read_state(move |state| Ok((Known::read(state, &intent)?, intent)))
            .await?;
        let Some(mut spec) = decide(&intent, &known)? else {
            return Ok(());
        };
        spec.apply_placement().map_err(WriteError::invalid)?;
        let allocations = this.checked_holders(&intent, &spec, &known).await?;
        let command = this.command(intent.claimant, spec, allocations, &known);
        let session = self.0.consensus.sessions().for_forecast();
        let entry = CommandBatch {
            time: self.0.monitor.latest_time(),
            commands: vec![SessionCommand { session, command }],
        };
        let rejected = this.read_state(move |state| rejection(state, &entry));
        rejected.await?.map_or(Ok(()), |cause| Err(cause.into()))
    }
}
