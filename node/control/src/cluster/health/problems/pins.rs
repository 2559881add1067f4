//! Problems of pins that lack copies.

use ipfs_cluster_protocol::{
    api::overview::{Problem, ProblemCode, Severity},
    id::Cid,
};

use super::{Detector, MemberSituation, pin_count};
use crate::{
    causes::{
        self, CONNECT_PROVIDER, Finding, LocalFault, Loss, NAMED_PEERS_MAX, PinKind, REPAIR_BLOCKS,
    },
    cluster::health::overview::FAILING_PINS_EXAMINED,
    monitor::StoreFault,
    status::replicas::ReplicaCounts,
};

/// Number of characters of the name of a pin in a message.
const NAME_CHARS_MAX: usize = 64;

impl Detector<'_> {
    pub(super) fn check_pins(&mut self) {
        let situation = self.situation;
        let Some(counts) = &situation.counts else {
            return;
        };
        let lost = counts.classes.lost;
        if lost > 0 {
            let errors = &situation.lost_errors;
            // The weaker statement is true of all of them.
            let is_examined = lost <= FAILING_PINS_EXAMINED as u64;
            let state = match is_examined {
                true => Loss::of(errors.iter().flatten()),
                false => Loss::Unconfirmed,
            };
            let mut cause = lost_pins(
                lost,
                state.text(),
                &situation.lost_pins,
                &situation.lost_kinds,
            );
            let mut steps = errors.iter().map(|errors| {
                let mut errors = errors.iter();
                errors.find_map(|e| Some((causes::step_for_failure(e, "the failing peers")?, e)))
            });
            if let Some((step, error)) = steps.next().flatten()
                && steps.all(|other| other.is_some_and(|(other, _)| other == step))
            {
                // The other pins may need another step.
                let others = format!("; for pins with another error, {}", cause.hint);
                let step = if is_examined {
                    step
                } else {
                    format!("{step}{others}").into()
                };
                cause = Finding::new(format!("{}; last error: {error}", cause.message), step);
            }
            self.add_general(ProblemCode::PinsLost, Severity::Critical, cause);
        }
        let unavailable = counts.classes.unavailable.saturating_sub(lost);
        if unavailable > 0 {
            let holders = situation.members.iter().filter(|member| {
                let pins = member.peer.as_ref().and_then(|p| counts.members.get(p));
                pins.is_some_and(|pins| pins.unavailable > 0)
            });
            let cause = unavailable_pins(unavailable, &holders.collect::<Vec<_>>());
            self.add_general(ProblemCode::PinsUnavailable, Severity::Critical, cause);
        }
        if situation.unconfirmed_pins > 0 {
            let message = format!(
                "no peer has confirmed the content of {} yet",
                pin_count(situation.unconfirmed_pins)
            );
            let hint = "keep the originals, and follow the pins: ipfs-cluster-ctl pin ls --replicas pending";
            self.add_general(
                ProblemCode::PinsUnconfirmed,
                Severity::Warning,
                Finding::new(message, hint),
            );
        }
        self.check_failing_pins(counts);
    }

    /// Reports missing copies, unless a problem that was found before explains them.
    pub(super) fn check_minimum(&mut self) {
        let pins = self.situation.pins_below_minimum;
        let has_lost_pins = self.has_lost_pins();
        let explains = |problem: &Problem| {
            let is_cause = match problem.code {
                // A corrupt block can be outside the pins.
                ProblemCode::ContentLost => has_lost_pins,
                ProblemCode::NoTarget | ProblemCode::RepairPaused => true,
                // That of one peer is about unpins.
                ProblemCode::PinsFailing => problem.peer.is_none(),
                _ => false,
            };
            is_cause && problem.severity > Severity::Info
        };
        if pins > 0 && !self.found.iter().any(explains) {
            let message = format!("{} fewer copies than the minimum", pins_have(pins));
            let hint = "wait while the peers copy the content, and stop none of them";
            let cause = Finding::new(message, hint);
            self.add_general(ProblemCode::PinsBelowMinimum, Severity::Warning, cause);
        }
    }

    /// Reports the failed unpins of a member, unless its IPFS node has a problem of its own.
    pub(super) fn check_unpins(&mut self, member: &MemberSituation) {
        if let (Some((pins, error)), None) = (&member.failed_unpins, &member.ipfs_error) {
            let (code, peer) = (ProblemCode::PinsFailing, member.peer.as_ref());
            let cause = Finding::failed_unpin(&member.name, &pin_count(*pins), error);
            self.add(code, Severity::Warning, peer, self.since(code, peer), cause);
        }
    }

    fn check_failing_pins(&mut self, counts: &ReplicaCounts) {
        let failing = counts.classes.failing.saturating_sub(counts.lost_failing);
        let error = self.situation.pin_error.as_ref();
        // The node may have the content.
        let (verb, participle) = match error.and_then(LocalFault::of) {
            Some(_) => ("pin", "pinned"),
            None => ("fetch", "fetched"),
        };
        let (severity, state) = match (counts.unfetchable, counts.stuck) {
            _ if failing == 0 => return,
            (0, 0) => (
                Severity::Info,
                format!("{} cannot be {participle}", pin_count(failing)),
            ),
            (unfetchable, stuck) => {
                let states = [
                    (unfetchable, "no copy, and no peer can"),
                    (stuck, "too few copies, and a peer fails to"),
                ];
                let states = states.into_iter().filter(|(pins, _)| *pins > 0);
                let states = states
                    .map(|(pins, state)| format!("{} {state} {verb} the content", pins_have(pins)));
                (Severity::Warning, Vec::from_iter(states).join("; "))
            }
        };
        let step = error.and_then(|error| causes::step_for_failure(error, "the failing peers"));
        let provide = "start an IPFS node that has the content, or list the pins: \
                       ipfs-cluster-ctl status --failing";
        let error = error.map_or(String::new(), |error| format!("; last error: {error}"));
        let cause = Finding::new(
            format!("{state}{error}"),
            step.unwrap_or_else(|| provide.into()),
        );
        self.add_general(ProblemCode::PinsFailing, severity, cause);
    }
}

fn pins_have(pins: u64) -> String {
    let have = if pins == 1 { "has" } else { "have" };
    format!("{} {have}", pin_count(pins))
}

/// Describes a number of lost pins by the names and CIDs of the first ones.
fn lost_pins(pins: u64, state: &str, first: &[(String, Cid)], kinds: &[PinKind]) -> Finding {
    let describe = |(name, cid): &(String, Cid)| {
        let printable = name.chars().filter(|c| !c.is_control());
        match printable.take(NAME_CHARS_MAX).collect::<String>().as_str() {
            "" => cid.to_string(),
            name => format!("{name} ({cid})"),
        }
    };
    let mut named: Vec<String> = first.iter().map(describe).collect();
    let kind = kinds.first().copied().unwrap_or_default();
    let mut hint = causes::restore_content(kind);
    let has_more = pins > named.len() as u64;
    named.extend(has_more.then(|| "…".to_owned()));
    if has_more || kinds.iter().any(|other| *other != kind) {
        let previews = match kinds.contains(&PinKind::Preview) {
            true => "deploy previews again or remove them, ",
            false => "",
        };
        hint = format!(
            "{REPAIR_BLOCKS}, {CONNECT_PROVIDER}, restore a backup with content, {previews}or list the pins to add them again: \
             ipfs-cluster-ctl pin ls --replicas unavailable"
        )
        .into();
    }
    let message = format!("{} {state}: {}", pins_have(pins), named.join(", "));
    Finding::new(message, hint)
}

fn unavailable_pins(pins: u64, holders: &[&MemberSituation]) -> Finding {
    let names: Vec<&str> = holders.iter().map(|m| m.name.as_str()).collect();
    let named = names.iter().take(NAMED_PEERS_MAX).copied();
    let mut listed = named.collect::<Vec<_>>().join(", ");
    if names.len() > NAMED_PEERS_MAX {
        listed.push_str(", …");
    }
    let them = if pins == 1 { "it" } else { "them" };
    let count = pin_count(pins);
    let list = "or list the pins: ipfs-cluster-ctl pin ls --replicas unavailable";
    match holders {
        [] => Finding::new(
            format!("{count} cannot be read"),
            format!("start the peers, {list}"),
        ),
        [one]
            if matches!(
                one.store_fault,
                Some(StoreFault::Shared(_) | StoreFault::OtherHistory)
            ) =>
        {
            Finding::new(
                format!(
                    "the copies on {listed} do not count, and {} no other",
                    pins_have(pins)
                ),
                format!("solve the other problem of {listed}, {list}"),
            )
        }
        [one] if one.store_fault == Some(StoreFault::Loading) => Finding::new(
            format!("{count} cannot be read until {listed} has read its packs"),
            format!("wait for {listed}, {list}"),
        ),
        [one] if one.is_up => Finding::new(
            format!("{count} cannot be read: {listed}, which stores {them}, lacks its IPFS node"),
            format!("start the IPFS node of {listed}, {list}"),
        ),
        [_] => Finding::new(
            format!("{count} cannot be read: {listed}, which stores {them}, is down"),
            format!("start {listed}, {list}"),
        ),
        _ => Finding::new(
            format!("{count} cannot be read: the peers that store {them} do not respond: {listed}"),
            format!("start these peers and their IPFS nodes, {list}"),
        ),
    }
}
