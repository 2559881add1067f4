//! Properties of the whole state, such as the cluster ID, the epoch and the log time.
//!
//! One row contains all of them, so an entry reads and writes them once.

use serde::{Deserialize, Serialize};

use super::{
    apply::CommandError,
    rows::{self, ROW_FORMAT},
    tx::{StateRead, StateTx, StoreError, Table},
};
use crate::{
    command::{FEATURE_LEVEL_MAX, LEVEL_SIZES, Rejection},
    id::{ClusterId, Epoch, LogIndex, MemberNo, PinSeq, Rev},
    limits::EPOCH_MAX,
    time::Timestamp,
};

/// Number of low bits in a pin number. The bits above contain the epoch.
const SEQ_BITS: u32 = 32;

/// Key of the only row in [`Table::System`].
const KEY: &[u8] = b"core";

/// Properties of the whole state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StateHeader {
    /// Cluster ID, or `None` before [`Command::Init`](crate::command::Command::Init).
    #[serde(rename = "c")]
    pub cluster: Option<ClusterId>,
    /// Epoch of the cluster. A recovery without a quorum raises the epoch.
    #[serde(rename = "e")]
    pub epoch: Epoch,
    /// Index of the last applied entry.
    #[serde(rename = "i")]
    pub index: LogIndex,
    /// Number of the last applied command.
    #[serde(rename = "r")]
    pub rev: Rev,
    /// Number of the next new pin.
    #[serde(rename = "q")]
    pub next_seq: PinSeq,
    /// Time of the last entry. Log time never goes back.
    #[serde(rename = "t")]
    pub log_time: Timestamp,
    /// Feature level. The state machine rejects commands of higher levels.
    #[serde(rename = "l")]
    pub feature_level: u32,
    /// Rolling hash of all writes and outcomes.
    #[serde(rename = "h")]
    pub hash: u64,
    /// Number of the next new member.
    #[serde(rename = "m")]
    pub next_member: MemberNo,
    /// Number of live pins.
    #[serde(rename = "p")]
    pub live_pins: u64,
    /// Number of removed pins that some members still have to unpin.
    #[serde(rename = "d")]
    pub tombstones: u64,
    /// Time until which an operator has paused the repair.
    #[serde(rename = "u", default, skip_serializing_if = "Option::is_none")]
    pub repair_paused_until: Option<Timestamp>,
    /// Start of the running balance.
    #[serde(rename = "b", default, skip_serializing_if = "Option::is_none")]
    pub balance_since: Option<Timestamp>,
    /// Whether the hash has not started yet. Members of version 0.1.0 have converted their states at
    /// different entries. All hashes start at the entry that raises the feature level above
    /// [`LEVEL_SIZES`].
    #[serde(rename = "n", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_hash_pending: bool,
    /// Last revision that brought sharded content whose root may lack the claims on its parts. `None`
    /// after the leader has added these.
    #[serde(rename = "a", default, skip_serializing_if = "Option::is_none")]
    pub adoption: Option<Rev>,
}

impl Default for StateHeader {
    fn default() -> Self {
        Self {
            cluster: None,
            epoch: Epoch(0),
            index: LogIndex(0),
            rev: Rev(0),
            next_seq: PinSeq(1),
            log_time: Timestamp(0),
            feature_level: 1,
            hash: 0,
            next_member: MemberNo(1),
            live_pins: 0,
            tombstones: 0,
            repair_paused_until: None,
            balance_since: None,
            is_hash_pending: false,
            adoption: None,
        }
    }
}

impl StateHeader {
    /// Loads the header. Returns the default in an empty state.
    pub fn load(read: &dyn StateRead) -> Result<Self, StoreError> {
        Ok(rows::load(read, Table::System, KEY)?.unwrap_or_default())
    }

    pub(crate) fn save(&self, tx: &mut dyn StateTx) -> Result<(), StoreError> {
        tx.put(Table::System, KEY, &ROW_FORMAT.encode(self))
    }

    pub(crate) fn init(&mut self, cluster: ClusterId, epoch: Epoch) -> Result<(), Rejection> {
        if self.cluster.is_some() {
            return Err(Rejection::AlreadyInitialized);
        }
        self.cluster = Some(cluster);
        self.epoch = epoch;
        Ok(())
    }

    /// Raises the epoch and continues with a new range of pin numbers.
    ///
    /// Fenced peers may have created pins after the recovery. Their numbers are never used again.
    /// So the data that a peer stores by pin number, such as its owned pins, stays valid when the
    /// peer joins the new epoch.
    pub(crate) fn raise_epoch(&mut self, epoch: Epoch) -> Result<(), Rejection> {
        if epoch <= self.epoch {
            let current = self.epoch;
            return Err(Rejection::StaleEpoch { current });
        }
        if epoch > EPOCH_MAX {
            let text = format!("epoch too high: the limit is {EPOCH_MAX}");
            return Err(Rejection::LimitExceeded(text));
        }
        self.epoch = epoch;
        self.next_seq = self.next_seq.max(PinSeq(epoch.0 << SEQ_BITS));
        Ok(())
    }

    /// Raises the feature level. An unknown level stops this peer, because the peer could not apply
    /// the next commands.
    pub(crate) fn raise_level(&mut self, level: u32) -> Result<(), CommandError> {
        if level > FEATURE_LEVEL_MAX {
            let text = format!(
                "cluster requires feature level {level}: this version supports levels up to \
                 {FEATURE_LEVEL_MAX}; upgrade this peer"
            );
            return Err(StoreError(text).into());
        }
        let (current, required) = (self.feature_level, level);
        if required < current {
            return Err(Rejection::FeatureLevel { current, required }.into());
        }
        self.feature_level = level;
        self.is_hash_pending &= level <= LEVEL_SIZES;
        Ok(())
    }
}
