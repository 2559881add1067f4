//! Catalog of the causes that more than one report names, with their next steps.
//!
//! The overview, `pin explain`, errors and `doctor` detect a cause in their own ways, but an
//! operator must get the same advice from each of them.
//!
//! A step ends with its command.

use std::{fmt, time::Duration};

use ipfs_cluster_ipfs::embedded::STORAGE_LIMIT_KEY;
use ipfs_cluster_protocol::{
    api::{
        explain::PinCause,
        failure::PinFailure,
        steps::{Unplaced, make_room},
    },
    claim::Owner,
    id::Epoch,
    pin::{Pin, PinType},
    state::{StateRead, StoreError, query},
    units::{format_size, format_span},
};

use crate::{monitor::Storage, tracker::UNPIN_DISABLED};

/// Number of peers that a text names.
pub(crate) const NAMED_PEERS_MAX: usize = 5;

/// Next step if the configuration disables the repair.
pub(crate) const ENABLE_REPAIR: &str = "set cluster.disable_repinning to false on all peers";
/// Next step if the cluster does not accept the state of this peer.
pub const REJOIN: &str =
    "move the old state away, then join again with --bootstrap: ipfs-cluster-service state cleanup";

/// Next step if a majority of the voters does not return.
pub const RECOVER_QUORUM: &str = "if they are lost for good, stop the remaining peers and \
    continue with one of them: ipfs-cluster-service raft recover";
/// Next step instead of one that needs a quorum.
pub(crate) const RESTORE_QUORUM: &str = "restore the quorum first";

/// Doubt about a copy with the status `pinned`. The name of its peer precedes it.
pub(crate) const UNASSIGNED_DAMAGE: &str =
    "has found damage, and has yet to check all of its copies";

/// Next step after that doubt.
pub(crate) const CHECK_COPIES: &str =
    "check this pin with `verify CID`, or all of them: ipfs-cluster-ctl verify --wait";

/// Adds that doubt to the explanation of a pin.
pub(crate) fn with_doubt(message: &str, peer_name: &str) -> String {
    format!("{message}, but {peer_name} {UNASSIGNED_DAMAGE}")
}

/// Failure that says nothing about the content.
#[derive(Debug, Clone, Copy)]
pub(crate) enum LocalFault {
    Disk,
    /// A request may not have reached the IPFS node.
    Proxy,
}

impl LocalFault {
    pub(crate) fn of(failure: &PinFailure) -> Option<Self> {
        let disk = failure.is_of_disk().then_some(Self::Disk);
        disk.or(failure.is_of_proxy().then_some(Self::Proxy))
    }

    pub(crate) fn cause(self) -> PinCause {
        match self {
            Self::Disk => PinCause::DiskFull,
            Self::Proxy => PinCause::IpfsUnreachable,
        }
    }

    pub(crate) fn step(self, peers: &str) -> String {
        match self {
            Self::Disk => format!(
                "{}; restart a Kubo that still refuses writes",
                check_disks(peers)
            ),
            Self::Proxy => format!(
                "check that Kubo runs on {peers}, and that each proxy before it allows this request with all of its arguments"
            ),
        }
    }
}

/// State of a pin that had a copy, and has none now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Loss {
    /// A [`LocalFault`] keeps a holder from making the pin. It may have all of the blocks.
    Unconfirmed,
    Lost,
}

impl Loss {
    /// Judges a pin by the errors of its holders.
    pub(crate) fn of<'a>(failures: impl IntoIterator<Item = &'a PinFailure>) -> Self {
        match failures.into_iter().find_map(LocalFault::of) {
            Some(_) => Self::Unconfirmed,
            None => Self::Lost,
        }
    }

    /// Returns the text that follows "has".
    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::Lost => "lost all copies",
            Self::Unconfirmed => "no confirmed copy",
        }
    }
}

/// Alternative if a pin has no whole copy. Other pins may have its bad blocks.
pub(crate) const REPAIR_BLOCKS: &str = "try a repair with `ipfs-cluster-ctl verify --wait`";
/// Alternative if no peer has the content of a pin.
pub(crate) const CONNECT_PROVIDER: &str = "connect an IPFS node that has the content";

/// Next step of the operator. A plain text converts to a step that needs no quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Step {
    /// Alternative that works without a quorum.
    local: Option<String>,
    /// Alternative that changes the cluster.
    write: Option<String>,
}

impl Step {
    /// Returns a step that needs a quorum.
    pub(crate) fn write(text: impl Into<String>) -> Self {
        Self {
            local: None,
            write: Some(text.into()),
        }
    }

    /// Returns a step whose second alternative needs a quorum.
    pub(crate) fn either(local: impl Into<String>, write: impl Into<String>) -> Self {
        Self {
            local: Some(local.into()),
            write: Some(write.into()),
        }
    }

    pub(crate) fn without_quorum(self) -> Option<String> {
        self.local
    }
}

impl From<String> for Step {
    fn from(text: String) -> Self {
        Self {
            local: Some(text),
            write: None,
        }
    }
}

impl From<&str> for Step {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let alternatives = self.local.iter().chain(&self.write).map(String::as_str);
        f.write_str(&Vec::from_iter(alternatives).join(", or "))
    }
}

/// Returns the next step if a peer or its IPFS node fails to write.
pub(crate) fn check_disks(peers: &str) -> String {
    format!("check the free space, the mount and the permissions of the disks of {peers}")
}

/// Returns the next step for the pins that the repair cannot place.
pub(crate) fn place_stuck_pins() -> String {
    let step = make_room(Unplaced::Any);
    format!("{step}; list the pins: ipfs-cluster-ctl repair status")
}

/// Kind of a pin, which decides how its content comes back.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum PinKind {
    #[default]
    Plain,
    /// Part of sharded content.
    Sharded,
    /// Pin that only previews keep. A restore omits it.
    Preview,
}

impl PinKind {
    pub(crate) fn of(state: &dyn StateRead, pin: Option<&Pin>) -> Result<Self, StoreError> {
        if pin.is_some_and(|pin| pin.spec.pin_type != PinType::Data) {
            return Ok(Self::Sharded);
        }
        let Some(claims) = pin.and_then(|pin| pin.claims.as_ref()) else {
            return Ok(Self::Plain);
        };
        let mut previews = 0;
        for owner in &claims.owners {
            if let Owner::Version(host, _) = owner {
                let site = query::site(state, host)?;
                previews += u64::from(site.is_some_and(|site| site.preview.is_some()));
            }
        }
        Ok(match previews == claims.count {
            true => Self::Preview,
            false => Self::Plain,
        })
    }
}

/// Returns the next step if no peer has the content of a pin any more.
pub(crate) fn restore_content(kind: PinKind) -> Step {
    let upload = match kind {
        PinKind::Preview => {
            "deploy the preview again, or remove it: ipfs-cluster-ctl site rm HOST --preview NAME"
        }
        PinKind::Sharded => {
            "repeat the upload to /add?shard=true with the same parameters; ipfs-cluster-ctl \
             add makes no shards"
        }
        PinKind::Plain => {
            "restore a backup with content, repeat a `folder save` with `--read-all`, or add the original again with the same options: ipfs-cluster-ctl add FILE"
        }
    };
    Step::either(format!("{REPAIR_BLOCKS}, {CONNECT_PROVIDER}"), upload)
}

/// Returns the next step if an operator paused the repair.
pub(crate) fn resume_repair() -> Step {
    Step::write("resume it: ipfs-cluster-ctl repair resume")
}

/// Returns the next step if the repair waits because too many peers are down.
pub(crate) fn force_repair() -> Step {
    Step::either(
        "start these peers",
        "repair without them: ipfs-cluster-ctl repair resume --force",
    )
}

/// Returns the next step if the configuration limits the free space of some peers.
pub(crate) fn raise_limit(key: &str, peers: &str) -> String {
    format!("raise {key} on {peers}")
}

/// Returns the next step if a storage limit, a denylist or the content itself causes a failure.
pub(crate) fn step_for_failure(failure: &PinFailure, peers: &str) -> Option<Step> {
    Some(match failure {
        PinFailure::StoreFull(_) => raise_limit(STORAGE_LIMIT_KEY, peers).into(),
        PinFailure::BadLinks(_) => Step::write(
            "no IPFS node can follow the links of this block; pin corrected content, and remove \
             this pin: ipfs-cluster-ctl pin rm CID",
        ),
        PinFailure::TooLarge(_) => Step::write(
            "pin the content with a higher --max-size, or remove the pin: ipfs-cluster-ctl pin rm \
             CID",
        ),
        PinFailure::AboveQuota(_) => Step::write(
            "raise the quota of its tenant, or let the tenant remove the pin; find the tenant: \
             ipfs-cluster-ctl pin ls CID",
        ),
        PinFailure::Denied { .. } => Step::write(
            "pin a directory without the denied file, or remove the rule: ipfs-cluster-ctl deny \
             rm PATH",
        ),
        PinFailure::Stalled { .. } | PinFailure::Other(_) => {
            LocalFault::of(failure)?.step(peers).into()
        }
    })
}

/// Description of a cause.
#[derive(Debug, Clone)]
pub struct Cause {
    /// Observation, in one sentence.
    pub message: String,
    /// Next step of the operator.
    pub hint: String,
}

/// Cause whose step depends on the quorum.
#[derive(Debug, Clone)]
pub(crate) struct Finding {
    /// Observation, in one sentence.
    pub(crate) message: String,
    pub(crate) hint: Step,
}

impl From<Cause> for Finding {
    fn from(cause: Cause) -> Self {
        Self::new(cause.message, cause.hint)
    }
}

impl Finding {
    pub(crate) fn new(message: impl Into<String>, hint: impl Into<Step>) -> Self {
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

    /// Describes failed unpins by one of their errors, which may be unknown.
    pub(crate) fn failed_unpin(peer: &str, pins: &str, error: &str) -> Self {
        let message = format!("{peer} fails to unpin {pins}, and may still store the content");
        let list = "list the removed pins: ipfs-cluster-ctl --json status --filter unpin_error";
        let step = match LocalFault::of(&PinFailure::parse(error)) {
            Some(fault) => fault.step(peer),
            None if error == UNPIN_DISABLED => format!("set unpin_disable to false on {peer}"),
            None => format!("check the IPFS node of {peer}; {list}"),
        };
        match error {
            "" => Self::new(message, step),
            _ => Self::new(format!("{message}; error: {error}"), step),
        }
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
        let drain = format!("move its pins away: ipfs-cluster-ctl peers drain {peer}");
        match can_drain {
            true => Self::new(message, Step::either(step, drain)),
            false => Self::new(message, step),
        }
    }

    /// Describes a peer by the age of its last pass over all copies. A pause of the repair stops the
    /// passes, too.
    pub(crate) fn verification_overdue(peer: &str, age: Option<Duration>, is_paused: bool) -> Self {
        let since = age.map_or("yet".to_owned(), |age| format!("for {}", format_span(age)));
        let step = match is_paused {
            true => Step::write("end the pause of the repair: ipfs-cluster-ctl repair resume"),
            false => format!("hash them now: ipfs-cluster-ctl verify --peer {peer} --wait").into(),
        };
        Self::new(
            format!("{peer} has not hashed all of its copies {since}"),
            step,
        )
    }
}

impl Cause {
    /// Describes a wrong clock, to the nearest second.
    #[must_use]
    pub fn clock_off(peer: &str, ahead_ms: i64) -> Self {
        let side = if ahead_ms > 0 { "ahead of" } else { "behind" };
        let offset = format_span(Duration::from_secs((ahead_ms.unsigned_abs() + 500) / 1000));
        Self {
            message: format!("the clock of {peer} is {offset} {side} the others"),
            hint: format!("synchronize the clock of {peer} with NTP"),
        }
    }

    /// Describes a cluster that was recovered without this peer.
    #[must_use]
    pub fn fenced(local: Epoch, cluster: Epoch) -> Self {
        let message = format!("this peer is in epoch {local}, the cluster in epoch {cluster}");
        let hint = REJOIN.to_owned();
        Self { message, hint }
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
