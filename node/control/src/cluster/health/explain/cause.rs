//! Derives the class of a pin, the cause of its missing replicas and the next step.

use std::time::Duration;

use ipfs_cluster_protocol::{
    api::{
        explain::{PinCause, ReplicaStatus},
        failure::PinFailure,
        overview::ReplicaClass,
        steps::{Unplaced, make_room},
        tally::{CopyState, Holder, Tally},
    },
    id::Cid,
    pin::Holders,
    placement::Obstacle,
    time::Timestamp,
    units::{format_count, format_span},
};

use crate::{
    causes::{self, Finding, LocalFault, NAMED_PEERS_MAX, PinKind, Step, list},
    cluster::health::problems::clock_time,
    monitor::Storage,
};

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
    /// Name of a holder whose copy is in doubt.
    pub(super) doubted: Option<String>,
    pub(super) kind: PinKind,
    /// Next step if the configuration of other peers leaves no space for the pin.
    pub(super) limit_hint: Option<String>,
    /// Peers that should store the content.
    pub(super) holders: Vec<HolderFacts>,
    /// Names of the other peers, and why they cannot take a replica.
    pub(super) candidates: Vec<(String, Option<Obstacle>)>,
    /// Whether a peer with a replica was removed and not replaced yet.
    pub(super) has_lost_holder: bool,
    /// Number of copies that the repair restores.
    pub(super) target_copies: u32,
    /// Kind of the pin, if `pin set` of this CID does not change its factors.
    pub(super) foreign_factors: Option<Unplaced>,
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
    pub(super) is_draining: bool,
    /// Last known state of its copy.
    pub(super) copy: CopyState,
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

    fn failure(&self) -> PinFailure {
        PinFailure::parse(&self.error)
    }

    /// Describes a failure that says nothing about the content.
    fn local_fault(&self) -> Option<Texts> {
        let fault = LocalFault::of(&self.failure())?;
        let (cause, step) = (fault.cause(), fault.step(&self.name).into());
        Some((cause, format!("{} fails: {}", self.name, self.error), step))
    }

    /// Returns the error of an origin during a stalled attempt.
    fn origin_error(&self) -> Option<String> {
        match self.failure() {
            PinFailure::Stalled { origin, .. } => origin,
            _ => None,
        }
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

type Texts = (PinCause, String, Step);

impl Facts {
    pub(super) fn tally(&self) -> Tally {
        let holders = self.holders.iter().map(|holder| Holder {
            is_up: holder.is_live(),
            copy: holder.copy,
        });
        Tally {
            has_lost_holder: self.has_lost_holder,
            was_lost: self.was_lost,
            ..Tally::new(self.rule.unwrap_or(Holders::NoPeer), self.members, holders)
        }
    }

    fn lost(&self) -> Option<Texts> {
        if !self.tally().is_lost() {
            return None;
        }
        if let Some((cause, message, step)) = self.holders.iter().find_map(HolderFacts::local_fault)
        {
            return Some((
                cause,
                format!("no peer confirms a copy, and {message}"),
                step,
            ));
        }
        let mut holders = self.holders.iter();
        let step = holders.find_map(|it| causes::step_for_failure(&it.failure(), &it.name));
        let step = step.unwrap_or_else(|| causes::restore_content(self.kind));
        let message = "all copies are lost: the cluster had the content, and no peer has it now";
        Some((PinCause::Lost, message.to_owned(), step))
    }

    /// Returns whether no peer may have a replica, and a peer that responds failed to fetch the
    /// content. Other peers would fail, too.
    fn lacks_provider(&self) -> bool {
        let mut holders = self.holders.iter();
        holders.all(|holder| !matches!(holder.copy, CopyState::Whole | CopyState::Unknown))
            && !self.has_lost_holder
            && self.lacking().iter().any(|holder| holder.failed > 0)
    }

    /// Returns the peers with this status.
    fn with_status(&self, status: ReplicaStatus) -> Vec<&HolderFacts> {
        let holders = self.holders.iter();
        holders.filter(|holder| holder.status == status).collect()
    }

    fn too_large(&self) -> Option<Texts> {
        let failure = PinFailure::TooLarge(self.max_size?);
        let hint = format!(
            "pin the content with a higher --max-size, or unpin it: ipfs-cluster-ctl pin rm {}",
            self.cid
        );
        let is_rejected = self
            .lacking()
            .iter()
            .any(|holder| holder.failure() == failure);
        is_rejected.then(|| (PinCause::TooLarge, failure.to_string(), Step::write(hint)))
    }

    fn rule_unmet(&self) -> Option<Texts> {
        let (message, hint) = self.unmet_rule.clone()?;
        Some((PinCause::RuleUnmet, message, Step::write(hint)))
    }

    fn quorum_lost(&self) -> Option<Texts> {
        let up = self.voters.iter().filter(|(_, is_up)| *is_up).count();
        if self.has_leader && 2 * up > self.voters.len() {
            return None;
        }
        let Finding { message, hint } = Finding::quorum_lost(&self.voters);
        Some((PinCause::QuorumLost, message, hint))
    }

    /// Returns the step with which the repair needs only this number of peers.
    fn accept_fewer(&self, peers: u32) -> Step {
        Step::write(match peers {
            0 => "add a peer, or end the drain with `peers uncordon`".to_owned(),
            _ => make_room(
                self.foreign_factors
                    .unwrap_or(Unplaced::Own(self.cid, peers)),
            ),
        })
    }

    /// Describes why fewer peers can store the pin than its minimum, or else than the repair needs.
    fn no_target(&self) -> Option<Texts> {
        if !matches!(self.rule, Some(Holders::Allocated { .. })) {
            return None;
        }
        let tally = self.tally();
        let is_replicated = tally.class() == ReplicaClass::Replicated;
        let holders = self.holders.iter().map(|holder| {
            let obstacle = match holder.status {
                ReplicaStatus::Down => Some(Obstacle::Down),
                _ => (is_replicated && holder.is_draining).then_some(Obstacle::Draining),
            };
            (holder.name.as_str(), obstacle)
        });
        let peers = holders.chain(
            self.candidates
                .iter()
                .map(|(name, why)| (name.as_str(), *why)),
        );
        let able = peers.clone().filter(|(_, why)| why.is_none()).count();
        let able = u32::try_from(able).unwrap_or(u32::MAX);
        let (subject, needed, step) = match is_replicated {
            true => ("repair", self.target_copies, self.accept_fewer(able)),
            false => (
                "pin",
                tally.minimum(),
                make_room(Unplaced::BelowMinimum).into(),
            ),
        };
        if able >= needed {
            return None;
        }
        let obstacles = Vec::from_iter(peers.filter_map(|(name, why)| Some((name, why?))));
        let named = obstacles.iter().take(NAMED_PEERS_MAX);
        let named = named.map(|(name, why)| format!("{name} {}", why.predicate()));
        let named = named.collect::<Vec<_>>().join(", ");
        let reasons = match obstacles.len() {
            0 => String::new(),
            n if n > NAMED_PEERS_MAX => format!(": {named}, …"),
            _ => format!(": {named}"),
        };
        let peers = if needed == 1 { "peer" } else { "peers" };
        let message =
            format!("the {subject} needs {needed} {peers}, only {able} can store it{reasons}");
        let down = obstacles.iter().filter(|(_, why)| *why == Obstacle::Down);
        let down: Vec<&str> = down.map(|(name, _)| *name).collect();
        let hint = match down.as_slice() {
            [] => self.limit_hint.clone().map_or(step, Step::from),
            down => format!("start {}", list(down, "or")).into(),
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
            return Some((PinCause::PeerDown, message, format!("start {name}").into()));
        }
        let holder = *self.with_status(ReplicaStatus::IpfsUnreachable).first()?;
        let Finding { message, hint } =
            Finding::ipfs_unreachable(&holder.name, Duration::ZERO, &holder.error);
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
        let Finding { message, hint } = Finding::disk_full(&holder.name, storage, can_drain);
        Some((PinCause::DiskFull, message, hint))
    }

    fn repair_paused(&self) -> Option<Texts> {
        let (state, hint) = match &self.repair {
            RepairFacts::Active => return None,
            RepairFacts::PausedUntil(until) => (
                format!("the repair is paused until {}", clock_time(*until)),
                causes::resume_repair(),
            ),
            RepairFacts::Paused(reason) => (
                format!("the repair is paused: {reason}"),
                causes::force_repair(),
            ),
            RepairFacts::Disabled => (
                "the configuration disables the repair".to_owned(),
                causes::ENABLE_REPAIR.into(),
            ),
        };
        let message = format!("a peer with a replica was removed, and {state}");
        let has_lost = self.has_lost_holder;
        has_lost.then_some((PinCause::RepairPaused, message, hint))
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
        let wait = "wait until the content has arrived".into();
        if fetching.is_empty() && failed.is_empty() {
            // An unanswered request counts as no attempt.
            if let Some(fault) = lacking.iter().find_map(|holder| holder.local_fault()) {
                return fault;
            }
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
        let step =
            |holder: &&HolderFacts| causes::step_for_failure(&holder.failure(), &holder.name);
        let provide = failed.iter().find_map(step);
        let add = "add it again: ipfs-cluster-ctl add FILE";
        let provide = provide.unwrap_or_else(|| Step::either(causes::CONNECT_PROVIDER, add));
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
                if let Some(cause) = failed.iter().find_map(|holder| holder.origin_error()) {
                    message = format!("{message}; the last attempt stalled: {cause}");
                }
                (PinCause::Fetching, message, wait)
            }
        }
    }
}

/// Describes the attempts of peers that have received no block.
fn no_block(failed: &[&HolderFacts], provide: Step) -> Texts {
    let names = names(failed);
    if let Some(fault) = failed.iter().find_map(|holder| holder.local_fault()) {
        return fault;
    }
    let others = failed
        .iter()
        .filter(|holder| !matches!(holder.failure(), PinFailure::Stalled { .. }));
    let error = others
        .map(|holder| &holder.error)
        .find(|error| !error.is_empty());
    let searches = failed.iter().map(|holder| holder.search_error.as_ref());
    if let (None, Some([search, ..])) = (error, searches.collect::<Option<Vec<_>>>().as_deref()) {
        let message = format!("the search of {names} has failed: {search}");
        return (PinCause::NoProvider, message, CHECK_SEARCH.into());
    }
    let of_source = || failed.iter().find_map(|holder| holder.origin_error());
    let reason = error.cloned().or_else(of_source);
    let reason = reason
        .as_deref()
        .unwrap_or("no IPFS node in reach provides this content");
    let message = format!("{names} received no block: {reason}");
    (PinCause::NoProvider, message, provide)
}

/// Returns the first cause that applies, with a step that works in the state of the cluster.
pub(super) fn explain(facts: &Facts) -> Explained {
    let (cause, mut message, mut step) = first_cause(facts);
    if let Some(name) = &facts.doubted {
        message = causes::with_doubt(&message, name);
        if cause == PinCause::Replicated {
            step = causes::CHECK_COPIES.into();
        }
    }
    let hint = match facts.quorum_lost() {
        None => step.to_string(),
        Some((_, _, restore)) => step
            .without_quorum()
            .unwrap_or_else(|| format!("restore the quorum of the voters first: {restore}")),
    };
    Explained {
        class: facts.rule.map(|_| facts.tally().class()),
        cause,
        message,
        hint,
    }
}

fn first_cause(facts: &Facts) -> Texts {
    let Some(rule) = facts.rule else {
        let step = Step::write(format!("pin it: ipfs-cluster-ctl pin add {}", facts.cid));
        return (
            PinCause::NotPinned,
            "the CID is not pinned".to_owned(),
            step,
        );
    };
    let tally = facts.tally();
    let of_pin = facts.lost().or_else(|| facts.too_large());
    let of_pin = of_pin.or_else(|| facts.rule_unmet());
    of_pin.unwrap_or_else(|| match tally.class() {
        ReplicaClass::Replicated => {
            let replicas = tally.copies();
            let is_sharded = facts.kind == PinKind::Sharded;
            let (content, step) = match is_sharded && rule != Holders::NoPeer {
                true => (
                    "this part",
                    "for the whole content, run `pin explain` with its root",
                ),
                false => ("the content", ""),
            };
            let message = match (rule, replicas) {
                (Holders::NoPeer, _) => "the parts of the content have enough copies".to_owned(),
                (_, 1) => format!("1 peer has {content}"),
                _ => format!("{replicas} peers have {content}"),
            };
            match facts.no_target() {
                Some((_, lack, step)) => (PinCause::Replicated, format!("{message}; {lack}"), step),
                None => (PinCause::Replicated, message, step.into()),
            }
        }
        _ if facts.lacks_provider() => facts.disk_full().unwrap_or_else(|| facts.progress()),
        _ => facts
            .quorum_lost()
            .or_else(|| facts.no_target())
            .or_else(|| facts.silent_holder())
            .or_else(|| facts.disk_full())
            .or_else(|| facts.repair_paused())
            .unwrap_or_else(|| facts.progress()),
    })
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
