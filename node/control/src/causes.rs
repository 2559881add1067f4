//! Catalog of the causes that more than one report names, with their next steps.
//!
//! The overview, `pin explain`, errors and `doctor` detect a cause in their own ways, but an
//! operator must get the same advice from each of them.

use std::time::Duration;

use ipfs_cluster_protocol::{
    id::Epoch,
    units::{format_size, format_span},
};

/// Number of peers that a text names.
pub(crate) const NAMED_PEERS_MAX: usize = 5;

/// Next step if too few peers can store a pin.
pub(crate) const MAKE_ROOM: &str = "add a peer, free space, or lower the minimum factor";
/// Next step if an operator paused the repair.
pub(crate) const RESUME_REPAIR: &str = "resume it: ipfs-cluster-ctl repair resume";
/// Next step if the repair waits because too many peers are down.
pub(crate) const FORCE_REPAIR: &str =
    "start these peers, or repair without them: ipfs-cluster-ctl repair resume --force";
/// Next step if the configuration disables the repair.
pub(crate) const ENABLE_REPAIR: &str = "set cluster.disable_repinning to false on all peers";
/// Next step if the cluster does not accept the state of this peer.
pub const REJOIN: &str =
    "move the old state away, then join again with --bootstrap: ipfs-cluster-service state cleanup";

/// Description of a cause.
#[derive(Debug, Clone)]
pub struct Cause {
    /// Observation, in one sentence.
    pub message: String,
    /// Next step of the operator.
    pub hint: String,
}

impl Cause {
    pub(crate) fn new(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            hint: hint.into(),
        }
    }

    /// Describes a lost quorum by the names of the voters, and whether they respond.
    pub(crate) fn quorum_lost(voters: &[(String, bool)]) -> Self {
        let silent = voters.iter().filter(|(_, is_up)| !is_up);
        let silent: Vec<&String> = silent.map(|(name, _)| name).collect();
        if silent.is_empty() {
            let message = "pins are read-only: no leader has a quorum of the voters";
            return Self::new(message, "check the connections between the peers");
        }
        let (down, all, names) = (silent.len(), voters.len(), list(&silent, "and"));
        Self::new(
            format!("pins are read-only: {down} of {all} voters do not respond: {names}"),
            "start them, or find out why they do not respond: ipfs-cluster-service doctor",
        )
    }

    /// Describes an IPFS node that does not respond. A time below one second is omitted.
    pub(crate) fn ipfs_unreachable(peer: &str, lasted: Duration, error: &str) -> Self {
        let lasted = match lasted.as_secs() {
            0 => String::new(),
            _ => format!(" for {}", format_span(lasted)),
        };
        Self::new(
            format!("{peer} cannot reach its IPFS node{lasted}: {error}"),
            format!("start the IPFS node of {peer}"),
        )
    }

    /// Describes a disk by its free and total bytes.
    pub(crate) fn disk_full(peer: &str, free: u64, total: Option<u64>) -> Self {
        let total = total.map_or_else(String::new, |total| format!(" of {}", format_size(total)));
        Self::new(
            format!("{peer} has {}{total} free", format_size(free)),
            format!("free space, or move its pins away: ipfs-cluster-ctl peers drain {peer}"),
        )
    }

    /// Describes a wrong clock, to the nearest second.
    #[must_use]
    pub fn clock_off(peer: &str, ahead_ms: i64) -> Self {
        let side = if ahead_ms > 0 { "ahead of" } else { "behind" };
        let offset = format_span(Duration::from_secs((ahead_ms.unsigned_abs() + 500) / 1000));
        Self::new(
            format!("the clock of {peer} is {offset} {side} the others"),
            format!("synchronize the clock of {peer} with NTP"),
        )
    }

    /// Describes a cluster that was recovered without this peer.
    #[must_use]
    pub fn fenced(local: Epoch, cluster: Epoch) -> Self {
        let message = format!("this peer is in epoch {local}, the cluster in epoch {cluster}");
        Self::new(message, REJOIN)
    }
}

/// Joins names, such as `a, b and c`.
pub(crate) fn list(names: &[impl AsRef<str>], conjunction: &str) -> String {
    let names: Vec<&str> = names.iter().map(AsRef::as_ref).collect();
    match names.as_slice() {
        [] => String::new(),
        [one] => (*one).to_owned(),
        names if names.len() > NAMED_PEERS_MAX => {
            format!("{}, …", names[..NAMED_PEERS_MAX].join(", "))
        }
        [first @ .., last] => format!("{} {conjunction} {last}", first.join(", ")),
    }
}
