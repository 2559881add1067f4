//! Bugs that tests inject to prove that a check detects them, and earlier versions that they imitate.
//!
//! Release builds contain none of these bugs: [`is_injected`] is `false` at compile time.

use std::cell::Cell;

use serde::{Deserialize, Serialize};

use crate::command::FEATURE_LEVEL_MAX;

/// Bug that can be injected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mutation {
    /// A peer forgets its vote when it restarts.
    VoteNotSynced,
    /// A peer acknowledges log entries before it syncs them.
    AppendAckedBeforeFsync,
    /// A linearizable read does not request the current commit index.
    StaleReadAsLinearizable,
    /// A linearizable read does not wait until its peer has applied the committed entries.
    ReadWithoutWait,
    /// A write with an unknown outcome is reported as rejected.
    UnknownReportedAsRejected,
    /// A restarted peer serves reads before its state has caught up.
    ReadBeforeRecovery,
    /// Each peer timestamps the applied entries with its own clock.
    ApplyByLocalClock,
    /// Log time follows the leader's clock backwards.
    LogTimeNotMonotonic,
    /// The state machine applies commands that depend on an outdated state.
    ApplyWithoutIfRev,
    /// The state machine applies a repeated command again.
    RepeatAppliedTwice,
    /// A pin stays in the sets that it has left.
    StaleSetEntry,
    /// A snapshot reports the index before its last entry.
    SnapshotIndexTooLow,
    /// The leader expires pins by its own clock, even if this clock is wrong.
    ExpiryWithoutClockCheck,
    /// Repair continues while too many peers are down.
    RepairWithoutGuard,
    /// Repair replaces a peer that is down although it is cordoned for some time.
    CordonIgnoredByRepair,
    /// Repair releases a copy without confirmation that other peers hold the pin.
    ReleaseOnGossip,
    /// Some status table changes get lost, and digests are not compared.
    DeltaDroppedWithoutDigest,
    /// The embedded node pins a DAG without the blocks below its root.
    PinWithoutLinks,
    /// A peer unpins all content that the cluster state does not contain.
    UnpinOnAbsence,
    /// A peer uses changed records before it syncs them.
    RecordsNotSynced,
    /// A peer keeps its records in memory when it installs a snapshot.
    RecordsStaleAfterSnapshot,
    /// A backup does not wait for the committed entries.
    BackupWithoutBarrier,
    /// The end of one claim removes the pin with all its claims.
    UnpinIgnoresClaims,
    /// A follower of a catalog unpins without waiting for `--keep-removed`.
    FollowerUnpinsAtOnce,
    /// The leader raises the feature level although a member lacks it.
    LevelRaisedEarly,
    /// A peer does not check its IPFS node between the periodic comparisons.
    StoreUnchecked,
    /// An automatic collection deletes the content of the trash.
    CollectionIgnoresTrash,
    /// An upload relies on an earlier version without looking at its copy.
    BaseUnchecked,
}

thread_local! {
    static INJECTED: Cell<Option<Mutation>> = const { Cell::new(None) };
    static LEVEL: Cell<u32> = const { Cell::new(FEATURE_LEVEL_MAX) };
}

/// Sets the [`announced_level`] of the calling thread. Has no effect in a release build.
#[doc(hidden)]
pub fn cap_level(level: u32) {
    LEVEL.set(level);
}

/// Returns the highest feature level that this peer announces and proposes.
#[doc(hidden)]
#[must_use]
pub fn announced_level() -> u32 {
    match cfg!(debug_assertions) {
        true => LEVEL.get(),
        false => FEATURE_LEVEL_MAX,
    }
}

/// Injects a bug into the code that the calling thread runs; `None` removes it. Has no effect in a
/// release build.
pub fn inject(mutation: Option<Mutation>) {
    INJECTED.set(mutation);
}

/// Returns whether the calling thread runs with this bug.
#[inline]
#[must_use]
pub fn is_injected(mutation: Mutation) -> bool {
    cfg!(debug_assertions) && INJECTED.get() == Some(mutation)
}
