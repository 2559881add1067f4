//! Catalog of the causes that more than one report names, with their next steps.
//!
//! The overview, `pin explain`, errors and `doctor` detect a cause in their own ways, but an
//! operator must get the same advice from each of them.
//!
//! A step lists its alternatives with `, or `, and ends with its command. `without_quorum` relies
//! on this form.

use std::time::Duration;

use ipfs_cluster_ipfs::embedded::STORAGE_LIMIT_KEY;
use ipfs_cluster_protocol::{
    id::Epoch,
    units::{format_size, format_span},
};

use crate::{monitor::Storage, tracker::ABOVE_QUOTA};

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

/// Next step if a majority of the voters does not return.
pub const RECOVER_QUORUM: &str = "if they are lost for good, stop the remaining peers and \
    continue with one of them: ipfs-cluster-service raft recover";
/// Next step if no peer has the content of a pin any more.
pub(crate) const RESTORE_CONTENT: &str = "connect an IPFS node that has the content, or add the \
    original again with the same options: ipfs-cluster-ctl add FILE";
/// Next step if no peer has a part of sharded content any more.
pub(crate) const RESTORE_SHARDS: &str = "connect an IPFS node that has the content, or repeat the \
    upload to /add?shard=true with the same parameters; ipfs-cluster-ctl add makes no shards";
/// Next step instead of one that needs a quorum.
pub(crate) const RESTORE_QUORUM: &str = "restore the quorum first";

/// Commands of `ipfs-cluster-ctl` in steps that work without a quorum.
const LOCAL_COMMANDS: [&str; 5] = ["overview", "pin explain", "pin ls", "status", "verify"];
/// Starts of the alternatives that an operator executes on a machine.
const LOCAL_ACTIONS: [&str; 5] = ["add the saved", "connect", "free", "raise", "start"];

/// Returns the part of a step that works without a quorum.
pub(crate) fn without_quorum(step: &str) -> &str {
    let is_local = |command: &str| LOCAL_COMMANDS.iter().any(|c| command.starts_with(c));
    if step.split("ipfs-cluster-ctl ").skip(1).all(is_local) {
        return step;
    }
    let others = step.rsplit_once(", or ").map(|(others, _)| others);
    let local = others.filter(|others| LOCAL_ACTIONS.iter().any(|a| others.starts_with(a)));
    local.unwrap_or(RESTORE_QUORUM)
}

/// Returns the next step if the configuration limits the free space of some peers.
pub(crate) fn raise_limit(key: &str, peers: &str) -> String {
    format!("raise {key} on {peers}")
}

/// Parts of the errors for a block whose links no IPFS node can follow. See `LinksError`.
const UNREADABLE_LINKS: [&str; 5] = [
    "no decoder registered",
    "dag-pb: ",
    "dag-cbor: ",
    "dag-json: ",
    "git-raw: ",
];

/// Returns the next step if a storage limit, a denylist or the content itself causes the error of a
/// pin.
pub(crate) fn step_for_pin_error(error: &str, peers: &str) -> Option<String> {
    if error.contains(STORAGE_LIMIT_KEY) {
        return Some(raise_limit(STORAGE_LIMIT_KEY, peers));
    }
    if UNREADABLE_LINKS.iter().any(|part| error.contains(part)) {
        let step = "no IPFS node can follow the links of this block; pin corrected content, and \
                    remove this pin: ipfs-cluster-ctl pin rm CID";
        return Some(step.to_owned());
    }
    if error.starts_with("content is larger than max-size") {
        let step = "pin the content with a higher --max-size, or remove the pin: ipfs-cluster-ctl \
                    pin rm CID";
        return Some(step.to_owned());
    }
    if error.starts_with(ABOVE_QUOTA) {
        let step = "raise the quota of its tenant, or let the tenant remove the pin; find the tenant: ipfs-cluster-ctl pin ls CID";
        return Some(step.to_owned());
    }
    let permit = "pin a directory without the denied file, or remove the rule: ipfs-cluster-ctl \
                  deny rm PATH";
    error.contains(" is denied by ").then(|| permit.to_owned())
}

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
            format!("start them, or run `ipfs-cluster-service doctor` there; {RECOVER_QUORUM}"),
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

    /// Describes a nearly full peer. `can_drain` tells whether other peers can take its pins.
    pub(crate) fn disk_full(peer: &str, storage: &Storage, can_drain: bool) -> Self {
        let of_total = |total| format!(" of {}", format_size(total));
        let total = storage.total.map_or_else(String::new, of_total);
        let message = format!("{peer} has {}{total} free", format_size(storage.free));
        let (message, step) = match &storage.limit_key {
            Some(key) => (format!("{message} below its limit"), raise_limit(key, peer)),
            None => (message, "free space".to_owned()),
        };
        let drain = format!("{step}, or move its pins away: ipfs-cluster-ctl peers drain {peer}");
        Self::new(message, if can_drain { drain } else { step })
    }

    /// Describes a peer by the age of its last pass over all copies. A pause of the repair stops the
    /// passes, too.
    pub(crate) fn verification_overdue(peer: &str, age: Option<Duration>, is_paused: bool) -> Self {
        let since = age.map_or("yet".to_owned(), |age| format!("for {}", format_span(age)));
        let step = match is_paused {
            true => "end the pause of the repair: ipfs-cluster-ctl repair resume".to_owned(),
            false => format!("hash them now: ipfs-cluster-ctl verify --peer {peer} --wait"),
        };
        Self::new(
            format!("{peer} has not hashed all of its copies {since}"),
            step,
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

/// Returns whether a step names a command that changes the cluster.
#[cfg(test)]
pub(crate) fn names_write(step: &str) -> bool {
    let reads = ["pin ls --replicas", "status --f", "verify"];
    let mut commands = step.split("ipfs-cluster-ctl ").skip(1);
    commands.any(|command| !reads.iter().any(|read| command.starts_with(read)))
}
