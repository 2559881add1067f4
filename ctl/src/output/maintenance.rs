//! Text format of the maintenance of peers and of the repair.

use std::{fmt::Write as _, time::Duration};

use ipfs_cluster_protocol::{
    api::{
        health::{RepairPeer, RepairReport},
        maintenance::{DrainImpact, PeerImpact, StopImpact},
        overview::OverviewPeer,
        steps::{Unplaced, make_room},
        time::Time,
    },
    units::{format_count, format_size, format_span},
};
use serde::Serialize;

use super::{
    table::{Align, Table, peer_label, printable},
    text::Text,
    units::{self, counted},
};

/// Cordoned peer with the effects of a stop.
#[derive(Debug, Serialize)]
pub(crate) struct Cordon<'a> {
    #[serde(flatten)]
    pub(crate) peer: &'a OverviewPeer,
    /// `None` if the peer is down already.
    #[serde(skip)]
    pub(crate) impact: Option<&'a StopImpact>,
    #[serde(skip)]
    pub(crate) duration: Option<Duration>,
}

impl Text for Cordon<'_> {
    fn text(&self) -> String {
        let name = peer_label(&self.peer.id, &self.peer.name);
        let mut out = match (self.peer.cordoned_until, self.duration) {
            (Some(until), Some(duration)) => format!(
                "{name} receives no new pins, and its pins are not repaired, until {} UTC ({}).\n",
                time_of_day(until),
                format_span(duration)
            ),
            _ => format!(
                "{name} receives no new pins. While it is down, its pins are repaired as usual.\n"
            ),
        };
        if let Some(impact) = self.impact {
            out.push_str(&stop_impact(impact));
        }
        out
    }
}

fn stop_impact(impact: &StopImpact) -> String {
    let verb = if impact.quorum { "keeps" } else { "loses" };
    let mut out = format!(
        "If you stop it now, the cluster {verb} its quorum ({} of {} voters).\n",
        impact.voters_up, impact.voters
    );
    let effect = match (impact.unavailable, impact.under_replicated) {
        (Some(0), Some(0)) => "All pins keep their minimum of replicas.".to_owned(),
        (Some(0), Some(n)) => format!("{} under-replicated.", pins_become(n)),
        (Some(n), Some(0)) => format!("{} unavailable.", pins_become(n)),
        (Some(n), Some(under_replicated)) => format!(
            "{} unavailable and {} under-replicated.",
            pins_become(n),
            format_count(under_replicated)
        ),
        _ => return out,
    };
    let _ = writeln!(out, "{effect}");
    out
}

fn pins_become(n: u64) -> String {
    match n {
        1 => "1 pin becomes".to_owned(),
        n => format!("{} pins become", format_count(n)),
    }
}

fn time_of_day(at: Time) -> String {
    let text = at.whole_seconds().to_string();
    let time = text.split_once('T').map_or(text.as_str(), |(_, time)| time);
    time.trim_end_matches('Z').to_owned()
}

/// Effects of a drain.
#[derive(Debug, Serialize)]
pub(crate) struct DrainPreview<'a> {
    #[serde(flatten)]
    pub(crate) impact: &'a PeerImpact,
    #[serde(skip)]
    pub(crate) name: &'a str,
}

impl Text for DrainPreview<'_> {
    fn text(&self) -> String {
        let DrainImpact {
            pins: count,
            bytes,
            free_bytes,
            seconds,
            pins_per_second,
            ..
        } = self.impact.if_drained;
        let mut out = format!("{} has {}", self.name, counted(count, "pin"));
        if let Some(bytes) = bytes {
            let _ = write!(out, ", about {} to move", format_size(bytes));
        }
        if let Some(free) = free_bytes {
            let _ = write!(out, "; the other peers have {} free", format_size(free));
        }
        out.push('.');
        let without_copy = self.impact.if_drained.without_copy;
        if without_copy > 0 {
            let _ = write!(
                out,
                " No other peer stores {} yet.",
                counted(without_copy, "pin")
            );
        }
        if let (Some(seconds), Some(rate)) = (seconds, pins_per_second) {
            let span = format_span(Duration::from_secs(seconds));
            let _ = write!(out, " At {rate} pins/s this takes about {span}.");
        }
        out.push('\n');
        let DrainImpact {
            denied, examined, ..
        } = self.impact.if_drained;
        if denied > 0 {
            let _ = writeln!(
                out,
                "{} of {} examined pins cannot move: they are denied. `peers rm` gives up these \
                 copies if another peer has one.\nnext: unpin them, or remove their rules with \
                 `ipfs-cluster-ctl deny rm`",
                format_count(denied),
                format_count(examined)
            );
        }
        out + &lost_pins(self.impact.if_drained.lost)
            + &unmovable_pins(&self.impact.if_drained)
            + &leaving_trash(
                self.impact.if_drained.trash,
                "`peers rm` moves it, and needs the running peer for that.",
            )
    }
}

/// Describes the rows of the trash whose content only a leaving peer has, and what the removal does with it.
pub(crate) fn leaving_trash(rows: u64, effect: &str) -> String {
    match rows {
        0 => String::new(),
        rows => format!(
            "The trash has {} whose content only this peer may have.\n{effect}\n",
            counted(rows, "pin")
        ),
    }
}

fn lost_pins(count: u64) -> String {
    match count {
        0 => String::new(),
        count => format!(
            "No peer has a whole copy of {}, which can keep this peer from leaving.\n\
             next: add the content again, or unpin it; `ipfs-cluster-ctl pin ls --replicas unavailable` lists the pins\n",
            counted(count, "pin")
        ),
    }
}

fn unmovable_pins(impact: &DrainImpact) -> String {
    if impact.no_target == 0 {
        return String::new();
    }
    if impact.remaining_peers >= impact.needed_peers {
        return format!(
            "{} of {} examined pins cannot move: the other peers lack the space or the tags.\n\
             next: add a peer, or change the rules of the pins\n",
            format_count(impact.no_target),
            format_count(impact.examined)
        );
    }
    let peers = match impact.needed_peers {
        1 => "1 peer".to_owned(),
        n => format!("{n} peers"),
    };
    let remain = match impact.remaining_peers {
        1 => "1 remains".to_owned(),
        n => format!("{n} remain"),
    };
    let step = match impact.remaining_peers {
        0 => "add a peer".to_owned(),
        _ => make_room(Unplaced::Any),
    };
    format!(
        "{} of {} examined pins cannot move: they need {peers} and {remain}.\n\
         next: {step}\n",
        format_count(impact.no_target),
        format_count(impact.examined),
    )
}

/// Status of the repair.
#[derive(Debug, Serialize)]
pub(crate) struct RepairStatus<'a> {
    #[serde(flatten)]
    pub(crate) report: &'a RepairReport,
    #[serde(skip)]
    pub(crate) leader: &'a str,
}

impl Text for RepairStatus<'_> {
    fn text(&self) -> String {
        render_repair(self, Duration::from_millis(units::now().0))
    }
}

/// Formats the status. `now` is the time since the Unix epoch.
fn render_repair(status: &RepairStatus<'_>, now: Duration) -> String {
    let RepairStatus { report, leader } = *status;
    let mut out = if !report.enabled {
        "Repair of peers that are down is disabled: cluster.disable_repinning is true.\n".to_owned()
    } else if let Some(until) = report.paused_until {
        format!(
            "Repair is paused until {} UTC ({}).\nnext: resume it: `ipfs-cluster-ctl repair resume`\n",
            time_of_day(until),
            format_span(until_time(until, now))
        )
    } else if !report.paused.is_empty() {
        format!(
            "Repair is paused, except for last copies: {}\nnext: start these peers, or repair their pins \
             now: `ipfs-cluster-ctl repair resume --force`\n",
            printable(&report.paused)
        )
    } else if report.pins_per_second == 0 {
        format!("Repair runs on {leader}, as fast as the peers finish.\n")
    } else {
        let rate = format_count(report.pins_per_second);
        format!("Repair runs on {leader}, at most {rate} pins/s.\n")
    };
    out.push('\n');
    if report.peers.is_empty() {
        return match report.stuck {
            0 => out + "no pins have to move to other peers\n",
            _ => out + &stuck_pins(report),
        };
    }
    let mut table = Table::new(&[
        ("CAUSE", Align::Left),
        ("PINS LEFT", Align::Right),
        ("MOVED", Align::Right),
        ("NO TARGET", Align::Right),
        ("STATE", Align::Left),
    ]);
    for peer in &report.peers {
        let name = peer_label(&peer.peer, &peer.name);
        let cause = match peer.state.as_str() {
            "grace" => "down",
            "store_broken" => "store broken",
            state => state,
        };
        table.row([
            format!("{name} {}", printable(cause)),
            format_count(peer.pins),
            format_count(peer.moved),
            format_count(peer.no_target),
            progress(peer, report, now),
        ]);
    }
    match report.stuck {
        0 => out + &table.render(),
        _ => format!("{out}{}\n{}", table.render(), stuck_pins(report)),
    }
}

fn stuck_pins(report: &RepairReport) -> String {
    let mut out = format!(
        "No peer can take the missing copies of {}.\n",
        counted(report.stuck, "pin")
    );
    // An older leader names none.
    if let Some(first) = report.stuck_pins.first() {
        for cid in &report.stuck_pins {
            let _ = writeln!(out, "  {cid}");
        }
        if let more @ 1.. = report.stuck.saturating_sub(report.stuck_pins.len() as u64) {
            let _ = writeln!(out, "  and {} more", format_count(more));
        }
        let _ = writeln!(
            out,
            "next: {}; see the cause with `ipfs-cluster-ctl pin explain {first}`",
            make_room(Unplaced::Any)
        );
    }
    out
}

fn until_time(at: Time, now: Duration) -> Duration {
    let at = at.timestamp().map_or(0, |at| at.0);
    Duration::from_millis(at).saturating_sub(now)
}

fn progress(peer: &RepairPeer, report: &RepairReport, now: Duration) -> String {
    if peer.pins == 0 {
        "done".to_owned()
    } else if report.paused_until.is_some() {
        "paused".to_owned()
    } else if peer.state == "grace" && !report.enabled {
        "not repaired".to_owned()
    } else if peer.state == "grace" || peer.repair_at != Time::ZERO {
        format!("starts in {}", format_span(until_time(peer.repair_at, now)))
    } else if peer.no_target >= peer.pins {
        "waits for a target".to_owned()
    } else if let Some(seconds) = peer.seconds {
        format!("about {} left", format_span(Duration::from_secs(seconds)))
    } else if report.paused.is_empty() && (report.enabled || peer.state == "draining") {
        "waits for copies".to_owned()
    } else {
        "paused".to_owned()
    }
}

/// Returns the progress of a drain in one line.
pub(crate) fn drain_progress(peer: &RepairPeer) -> String {
    let mut out = format!("{} left", counted(peer.pins, "pin"));
    if let Some(seconds) = peer.seconds {
        let span = format_span(Duration::from_secs(seconds));
        let _ = write!(out, ", about {span}");
    }
    if peer.no_target > 0 {
        let _ = write!(out, "; {} cannot move", format_count(peer.no_target));
        if peer.obstacle.is_empty() {
            out.push_str(", because no further peer can take them");
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    const P1: &str = "12D3KooWJUSc6kjcpkjZ9AkCkQZfiCQgSR65uVY6UaHRWBAvqTyA";

    fn impact(json: &str) -> PeerImpact {
        serde_json::from_str(json).unwrap()
    }

    #[test]
    fn cordon_describes_a_stop() {
        let json = format!(
            r#"{{"id":"{P1}","name":"peer2","state":["up","cordoned"],"role":"voter","version":null,"free_bytes":null,"total_bytes":null,"pins":1,"queued":0,"failing":0,"down_since":null,"cordoned_until":"2026-12-17T07:47:12.5Z"}}"#
        );
        let peer: OverviewPeer = serde_json::from_str(&json).unwrap();
        let stop = StopImpact {
            quorum: true,
            voters_up: 2,
            voters: 3,
            unavailable: Some(17),
            under_replicated: Some(802_913),
        };
        let cordon = Cordon {
            peer: &peer,
            impact: Some(&stop),
            duration: Some(Duration::from_secs(1800)),
        };
        let expected = "\
peer2 receives no new pins, and its pins are not repaired, until 07:47:12 UTC (30m).
If you stop it now, the cluster keeps its quorum (2 of 3 voters).
17 pins become unavailable and 802,913 under-replicated.
";
        assert_eq!(cordon.text(), expected);
        let json = serde_json::to_value(&cordon).unwrap();
        assert_eq!(json, serde_json::to_value(&peer).unwrap());
    }

    #[test]
    fn preview_names_pins_that_cannot_move() {
        let impact = impact(
            r#"{"if_stopped":{"quorum":true,"unavailable":null,"under_replicated":null},
            "if_drained":{"pins":802930,"bytes":1900000000000,"free_bytes":5900000000000,"seconds":8040,"pins_per_second":100,"examined":10000,"no_target":3,"needed_peers":3,"remaining_peers":2}}"#,
        );
        let preview = DrainPreview {
            impact: &impact,
            name: "peer2",
        };
        let expected = "\
peer2 has 802,930 pins, about 1.9 TB to move; the other peers have 5.9 TB free. At 100 pins/s this takes about 2h14m.
3 of 10,000 examined pins cannot move: they need 3 peers and 2 remain.
next: add a peer, free space, or lower the factors with `pin set --replication-max N` (for shards on their root, for a tenant with `tenant set` and a new `pin add` of the tenant)
";
        assert_eq!(preview.text(), expected);
    }

    #[test]
    fn repair_status_has_a_row_per_cause() {
        let json = format!(
            r#"{{"leader":"{P1}","enabled":true,"paused":"","urgent":0,"lacking":0,"stuck":0,"moved":0,"paused_until":null,"pins_per_second":100,"peers":[
            {{"peer":"{P1}","name":"peer2","state":"grace","since":"2026-12-17T07:13:00Z","repair_at":"2026-12-17T07:18:00Z","pins":802930,"moved":0,"no_target":0,"seconds":null}},
            {{"peer":"{P1}","name":"peer4","state":"draining","since":"0001-01-01T00:00:00Z","repair_at":"0001-01-01T00:00:00Z","pins":12004,"moved":388121,"no_target":0,"seconds":120}}]}}"#
        );
        let report: RepairReport = serde_json::from_str(&json).unwrap();
        let now: Time = serde_json::from_str("\"2026-12-17T07:17:12Z\"").unwrap();
        let now = Duration::from_millis(now.timestamp().unwrap().0);
        let render = |report: &RepairReport| {
            let leader = "peer1";
            render_repair(&RepairStatus { report, leader }, now)
        };
        let expected = "\
Repair runs on peer1, at most 100 pins/s.

CAUSE           PINS LEFT    MOVED  NO TARGET  STATE
peer2 down        802,930        0          0  starts in 48s
peer4 draining     12,004  388,121          0  about 2m left
";
        assert_eq!(render(&report), expected);
        let paused = RepairReport {
            paused_until: report.peers.first().map(|peer| peer.repair_at),
            ..report
        };
        let text = render(&paused);
        assert!(
            text.starts_with("Repair is paused until 07:18:00 UTC (48s)."),
            "{text}"
        );
        assert!(text.contains("0  paused\n"), "{text}");
    }
}
