//! Derives the class of a pin, the cause of its missing replicas and the next step.

use std::time::Duration;

use ipfs_cluster_protocol::{
    api::{
        explain::{PinCause, ReplicaStatus},
        overview::ReplicaClass,
    },
    id::Cid,
    pin::Holders,
    placement::{Obstacle, OptionError},
    time::Timestamp,
    units::{format_count, format_span},
};

use crate::{
    causes::{self, Cause, NAMED_PEERS_MAX, list},
    cluster::health::problems::clock_time,
    monitor::Storage,
    status::replicas::minimum_replicas,
};

/// Next step if no IPFS node sends the content.
const PROVIDE_CONTENT: &str =
    "connect an IPFS node that has the content, or add it again: ipfs-cluster-ctl add FILE";

/// Next step if the search for providers has failed.
const CHECK_SEARCH: &str =
    "check the DHT and the routers on that peer: ipfs-cluster-service doctor";

/// Facts about a pin, its peers and the cluster.
#[derive(Debug, Clone)]
pub(super) struct Facts {
    pub(super) cid: Cid,
    pub(super) now: Timestamp,
    /// Rule that selects the holders, or `None` if the CID is not pinned.
    pub(super) rule: Option<Holders>,
    /// Number of members.
    pub(super) members: usize,
    /// Names of the voters, and whether they respond.
    pub(super) voters: Vec<(String, bool)>,
    pub(super) has_leader: bool,
    /// Whether the pin had lost all copies at the last count.
    pub(super) was_lost: bool,
    /// Next step if the configuration of other peers leaves no space for the pin.
    pub(super) limit_hint: Option<String>,
    /// Peers that should store the content.
    pub(super) holders: Vec<HolderFacts>,
    /// Names of the other peers, and why they cannot take a replica.
    pub(super) candidates: Vec<(String, Option<Obstacle>)>,
    /// Whether a peer with a replica was removed and not replaced yet.
    pub(super) has_lost_holder: bool,
    pub(super) repair: RepairFacts,
    /// Size limit of the pin in bytes.
    pub(super) max_size: Option<u64>,
    /// Message and hint for a rule that cannot be met.
    pub(super) unmet_rule: Option<(String, String)>,
}

/// Facts about a peer that should store the content.
#[derive(Debug, Clone)]
pub(super) struct HolderFacts {
    pub(super) name: String,
    pub(super) status: ReplicaStatus,
    /// Whether the last known status is a complete replica.
    pub(super) has_replica: bool,
    /// Whether the status table of the peer is known.
    pub(super) is_known: bool,
    /// Start of the status.
    pub(super) since: Option<Timestamp>,
    /// Number of failed attempts.
    pub(super) failed: u32,
    /// Number of blocks in the latest attempt, if known.
    pub(super) blocks: Option<u64>,
    /// Number of pins that the peer fetches before this one.
    pub(super) pins_ahead: Option<u64>,
    pub(super) error: String,
    /// Reason why the latest search may have missed providers.
    pub(super) search_error: Option<String>,
    /// Space of a nearly full peer.
    pub(super) full_disk: Option<Storage>,
}

impl HolderFacts {
    /// Returns whether the peer and its IPFS node respond.
    fn is_live(&self) -> bool {
        !matches!(
            self.status,
            ReplicaStatus::Down | ReplicaStatus::IpfsUnreachable
        )
    }

    fn is_fetching(&self) -> bool {
        let has_blocks = self.blocks.is_some_and(|blocks| blocks > 0);
        self.status == ReplicaStatus::Fetching && (has_blocks || self.failed == 0)
    }
}

/// Whether the repair replaces lost replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RepairFacts {
    Active,
    /// An operator paused the repair.
    PausedUntil(Timestamp),
    /// The guard paused the repair for this reason.
    Paused(String),
    /// The configuration disables the repair.
    Disabled,
}

/// Class and cause with their texts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Explained {
    pub(super) class: Option<ReplicaClass>,
    pub(super) cause: PinCause,
    pub(super) message: String,
    pub(super) hint: String,
}

type Texts = (PinCause, String, String);

impl Facts {
    /// Returns the number of live replicas.
    pub(super) fn replicas(&self) -> u32 {
        let holders = self.holders.iter();
        let live = holders.filter(|holder| holder.status == ReplicaStatus::Pinned);
        u32::try_from(live.count()).unwrap_or(u32::MAX)
    }

    /// Returns the number of live replicas that the pin needs.
    pub(super) fn minimum(&self) -> u32 {
        self.rule
            .map_or(0, |holders| minimum_replicas(holders, self.members))
    }

    fn class(&self) -> ReplicaClass {
        let live = self.replicas();
        let mut silent = self.holders.iter().filter(|holder| !holder.is_live());
        let mut live_holders = self.holders.iter().filter(|holder| holder.is_live());
        if live >= self.minimum() {
            ReplicaClass::Replicated
        } else if self.is_lost()
            || live == 0
                && live_holders.all(|holder| holder.is_known)
                && silent
                    .clone()
                    .any(|holder| holder.has_replica || !holder.is_known)
        {
            ReplicaClass::Unavailable
        } else if live > 0 && (self.has_lost_holder || silent.next().is_some()) {
            ReplicaClass::UnderReplicated
        } else {
            ReplicaClass::Pending
        }
    }

    fn is_lost(&self) -> bool {
        self.was_lost && self.holders.iter().all(|holder| !holder.has_replica)
    }

    fn lost(&self) -> Option<Texts> {
        let message = "all copies are lost: the cluster had the content, and no peer has it now";
        let step = |holder: &HolderFacts| causes::step_for_pin_error(&holder.error, &holder.name);
        let hint = self.holders.iter().find_map(step);
        let hint = hint.unwrap_or_else(|| causes::RESTORE_CONTENT.to_owned());
        self.is_lost()
            .then(|| (PinCause::Lost, message.to_owned(), hint))
    }

    /// Returns whether no peer may have a replica, and a peer that responds failed to fetch the
    /// content. Other peers would fail, too.
    fn lacks_provider(&self) -> bool {
        let mut holders = self.holders.iter();
        holders.all(|holder| holder.is_known && !holder.has_replica)
            && !self.has_lost_holder
            && self.lacking().iter().any(|holder| holder.failed > 0)
    }

    /// Returns the peers with this status.
    fn with_status(&self, status: ReplicaStatus) -> Vec<&HolderFacts> {
        let holders = self.holders.iter();
        holders.filter(|holder| holder.status == status).collect()
    }

    fn too_large(&self) -> Option<Texts> {
        let message = OptionError::TooLarge(self.max_size?).to_string();
        let hint = format!(
            "pin the content with a higher --max-size, or unpin it: ipfs-cluster-ctl pin rm {}",
            self.cid
        );
        let is_rejected = self.lacking().iter().any(|holder| holder.error == message);
        is_rejected.then_some((PinCause::TooLarge, message, hint))
    }

    fn rule_unmet(&self) -> Option<Texts> {
        let (message, hint) = self.unmet_rule.clone()?;
        Some((PinCause::RuleUnmet, message, hint))
    }

    fn quorum_lost(&self) -> Option<Texts> {
        let up = self.voters.iter().filter(|(_, is_up)| *is_up).count();
        if self.has_leader && 2 * up > self.voters.len() {
            return None;
        }
        let Cause { message, hint } = Cause::quorum_lost(&self.voters);
        Some((PinCause::QuorumLost, message, hint))
    }

    fn no_target(&self) -> Option<Texts> {
        if !matches!(self.rule, Some(Holders::Allocated { .. })) {
            return None;
        }
        let able = self.candidates.iter().filter(|(_, why)| why.is_none());
        let responding = self
            .holders
            .iter()
            .filter(|holder| holder.status != ReplicaStatus::Down);
        let able = able.count() + responding.count();
        let minimum = self.minimum();
        if able >= usize::try_from(minimum).unwrap_or(usize::MAX) {
            return None;
        }
        let down = self.with_status(ReplicaStatus::Down).into_iter();
        let down = down.map(|holder| (holder.name.as_str(), Obstacle::Down));
        let others = self.candidates.iter();
        let others = others.filter_map(|(name, why)| Some((name.as_str(), (*why)?)));
        let obstacles: Vec<(&str, Obstacle)> = down.chain(others).collect();
        let named = obstacles.iter().take(NAMED_PEERS_MAX);
        let named = named.map(|(name, why)| format!("{name} {}", why.predicate()));
        let named = named.collect::<Vec<_>>().join(", ");
        let reasons = match obstacles.len() {
            0 => String::new(),
            n if n > NAMED_PEERS_MAX => format!(": {named}, …"),
            _ => format!(": {named}"),
        };
        let peers = if minimum == 1 { "peer" } else { "peers" };
        let message = format!("the pin needs {minimum} {peers}, only {able} can store it{reasons}");
        let down = obstacles.iter().filter(|(_, why)| *why == Obstacle::Down);
        let down: Vec<&str> = down.map(|(name, _)| *name).collect();
        let hint = match down.as_slice() {
            [] => self
                .limit_hint
                .as_deref()
                .unwrap_or(causes::MAKE_ROOM)
                .to_owned(),
            down => format!("start {}", list(down, "or")),
        };
        Some((PinCause::NoTarget, message, hint))
    }

    fn silent_holder(&self) -> Option<Texts> {
        if let Some(holder) = self.with_status(ReplicaStatus::Down).first() {
            let name = &holder.name;
            let lasted = holder.since.map_or_else(String::new, |since| {
                let lasted = Duration::from_millis(self.now.ms_since(since));
                format!(" for {}", format_span(lasted))
            });
            let message = format!("{name}, which should store the content, is down{lasted}");
            return Some((PinCause::PeerDown, message, format!("start {name}")));
        }
        let holder = *self.with_status(ReplicaStatus::IpfsUnreachable).first()?;
        let Cause { message, hint } =
            Cause::ipfs_unreachable(&holder.name, Duration::ZERO, &holder.error);
        Some((PinCause::IpfsUnreachable, message, hint))
    }

    fn disk_full(&self) -> Option<Texts> {
        let mut lacking = self.lacking().into_iter();
        let lacking = lacking.find_map(|holder| {
            let disk = holder
                .full_disk
                .as_ref()
                .filter(|_| !holder.is_fetching())?;
            Some((holder, disk))
        });
        let (holder, storage) = lacking?;
        let can_drain = self.candidates.iter().any(|(_, why)| why.is_none());
        let Cause { message, hint } = Cause::disk_full(&holder.name, storage, can_drain);
        Some((PinCause::DiskFull, message, hint))
    }

    fn repair_paused(&self) -> Option<Texts> {
        let (state, hint) = match &self.repair {
            RepairFacts::Active => return None,
            RepairFacts::PausedUntil(until) => (
                format!("the repair is paused until {}", clock_time(*until)),
                causes::RESUME_REPAIR,
            ),
            RepairFacts::Paused(reason) => (
                format!("the repair is paused: {reason}"),
                causes::FORCE_REPAIR,
            ),
            RepairFacts::Disabled => (
                "the configuration disables the repair".to_owned(),
                causes::ENABLE_REPAIR,
            ),
        };
        let message = format!("a peer with a replica was removed, and {state}");
        let has_lost = self.has_lost_holder;
        has_lost.then(|| (PinCause::RepairPaused, message, hint.to_owned()))
    }

    /// Returns the live peers that have no replica yet.
    fn lacking(&self) -> Vec<&HolderFacts> {
        let holders = self.holders.iter();
        let lacking = holders.filter(|h| h.is_live() && h.status != ReplicaStatus::Pinned);
        lacking.collect()
    }

    /// Describes the progress of the peers that have no replica yet.
    fn progress(&self) -> Texts {
        let lacking = self.lacking();
        let fetching: Vec<&HolderFacts> = lacking
            .iter()
            .copied()
            .filter(|h| h.is_fetching())
            .collect();
        let failed: Vec<&HolderFacts> = lacking.iter().copied().filter(|h| h.failed > 0).collect();
        let blocks = |holder: &&HolderFacts| holder.blocks.unwrap_or(0);
        let most = lacking.iter().copied().max_by_key(blocks);
        let most = most.filter(|holder| blocks(holder) > 0);
        let wait = "wait until the content has arrived".to_owned();
        if fetching.is_empty() && failed.is_empty() {
            let ahead = lacking.iter().filter_map(|holder| holder.pins_ahead).min();
            let names = names(&lacking);
            let message = match ahead {
                _ if lacking.is_empty() => "the repair will select another peer".to_owned(),
                None | Some(0) => format!("{names} will fetch the content next"),
                Some(1) => format!("{names} will fetch 1 other pin first"),
                Some(ahead) => {
                    format!(
                        "{names} will fetch {} other pins first",
                        format_count(ahead)
                    )
                }
            };
            return (PinCause::Queued, message, wait);
        }
        let step = |holder: &&HolderFacts| causes::step_for_pin_error(&holder.error, &holder.name);
        let provide = failed.iter().find_map(step);
        let provide = provide.unwrap_or_else(|| PROVIDE_CONTENT.to_owned());
        match most {
            None if fetching.is_empty() => no_block(&failed, provide),
            Some(holder) if fetching.is_empty() => {
                let message = format!(
                    "{} received {} and then failed: {}",
                    holder.name,
                    block_count(blocks(&holder)),
                    holder.error
                );
                (PinCause::FetchStalled, message, provide)
            }
            _ => {
                let names = names(&fetching);
                let progress = match fetching.iter().map(blocks).max() {
                    None | Some(0) => String::new(),
                    Some(blocks) => format!(", {} so far", block_count(blocks)),
                };
                let verb = if fetching.len() == 1 {
                    "fetches"
                } else {
                    "fetch"
                };
                let mut message = format!("{names} {verb} the content{progress}");
                if let Some(cause) = failed.iter().find_map(|holder| stall_cause(&holder.error)) {
                    message = format!("{message}; the last attempt stalled: {cause}");
                }
                (PinCause::Fetching, message, wait)
            }
        }
    }
}

/// Describes the attempts of peers that have received no block.
fn no_block(failed: &[&HolderFacts], provide: String) -> Texts {
    let names = names(failed);
    let mut errors = failed.iter().map(|holder| holder.error.as_str());
    let error = errors.find(|error| !error.is_empty() && !is_stall(error));
    let searches = failed.iter().map(|holder| holder.search_error.as_ref());
    if let (None, Some([search, ..])) = (error, searches.collect::<Option<Vec<_>>>().as_deref()) {
        let message = format!("the search of {names} has failed: {search}");
        return (PinCause::NoProvider, message, CHECK_SEARCH.to_owned());
    }
    let of_source = || failed.iter().find_map(|holder| stall_cause(&holder.error));
    let reason = error
        .or_else(of_source)
        .unwrap_or("no IPFS node in reach provides this content");
    let message = format!("{names} received no block: {reason}");
    (PinCause::NoProvider, message, provide)
}

/// Returns the first cause that applies, with a step that works in the state of the cluster.
pub(super) fn explain(facts: &Facts) -> Explained {
    let mut explained = first_cause(facts);
    if let Some((_, _, restore)) = facts.quorum_lost() {
        let step = causes::without_quorum(&explained.hint);
        // Each step for an unmet rule changes the pin or the members.
        explained.hint =
            match step == causes::RESTORE_QUORUM || explained.cause == PinCause::RuleUnmet {
                true => format!("restore the quorum of the voters first: {restore}"),
                false => step.to_owned(),
            };
    }
    explained
}

fn first_cause(facts: &Facts) -> Explained {
    let Some(rule) = facts.rule else {
        return Explained {
            class: None,
            cause: PinCause::NotPinned,
            message: "the CID is not pinned".to_owned(),
            hint: format!("pin it: ipfs-cluster-ctl pin add {}", facts.cid),
        };
    };
    let class = facts.class();
    let of_pin = facts.lost().or_else(|| facts.too_large());
    let of_pin = of_pin.or_else(|| facts.rule_unmet());
    let (cause, message, hint) = of_pin.unwrap_or_else(|| match class {
        ReplicaClass::Replicated => {
            let replicas = facts.replicas();
            let message = match (rule, replicas) {
                (Holders::NoPeer, _) => "the parts of the content have their own pins".to_owned(),
                (_, 1) => "1 peer has the content".to_owned(),
                _ => format!("{replicas} peers have the content"),
            };
            (PinCause::Replicated, message, String::new())
        }
        _ if facts.lacks_provider() => facts.disk_full().unwrap_or_else(|| facts.progress()),
        _ => facts
            .quorum_lost()
            .or_else(|| facts.no_target())
            .or_else(|| facts.silent_holder())
            .or_else(|| facts.disk_full())
            .or_else(|| facts.repair_paused())
            .unwrap_or_else(|| facts.progress()),
    });
    Explained {
        class: Some(class),
        cause,
        message,
        hint,
    }
}

/// Returns whether an attempt ended because no block arrived. See `IpfsError::Stalled`.
fn is_stall(error: &str) -> bool {
    error.starts_with("no progress for ")
}

/// Returns the failure of an origin, which the error of a stall names before the result of the search.
fn stall_cause(error: &str) -> Option<&str> {
    let cause = error.split("; ").nth(1).filter(|_| is_stall(error));
    cause.filter(|cause| !cause.starts_with("found "))
}

fn block_count(blocks: u64) -> String {
    match blocks {
        1 => "1 block".to_owned(),
        blocks => format!("{} blocks", format_count(blocks)),
    }
}

fn names(holders: &[&HolderFacts]) -> String {
    let names: Vec<&str> = holders.iter().map(|holder| holder.name.as_str()).collect();
    list(&names, "and")
}

#[cfg(test)]
mod tests;
