//! Text format of the overview.

use std::{fmt::Write as _, time::Duration};

use console::{Style, measure_text_width};
use ipfs_cluster_protocol::{
    api::overview::{
        ClusterStatus, Overview, OverviewPeer, PeerState, PinClasses, Problem, ProblemCode,
        ReplicaClass, Severity,
    },
    units::{format_count, format_size, format_span},
};

use super::{
    network,
    table::{Align, Column, Table, peer_label, printable},
    text::Text,
    units, wrap,
};

/// Text for an unknown value.
const UNKNOWN: &str = "-";

impl Text for Overview {
    fn text(&self) -> String {
        within(self, usize::MAX, false)
    }

    fn colored(&self) -> String {
        within(self, usize::MAX, true)
    }

    fn table(&self, width: usize) -> Option<String> {
        Some(within(self, width, console::colors_enabled()))
    }
}

fn within(overview: &Overview, width: usize, has_colors: bool) -> String {
    let now = Duration::from_millis(units::now().0);
    render(overview, now, Style::new().force_styling(has_colors), width)
}

/// Formats the overview. `now` is the time since the Unix epoch, and `style` enables the colors.
fn render(overview: &Overview, now: Duration, style: Style, width: usize) -> String {
    let (status, leader) = (status(overview.status, &style), leader(overview));
    let first = format!("Status: {status}   Leader: {leader}");
    let second = format!("Quorum: {}", quorum(overview));
    let mut out = format!("{first}   {second}");
    if measure_text_width(&out) > width {
        out = format!("{first}\n{second}");
    }
    out.push_str("\n\n");
    out.push_str(&peers(&overview.peers, now, &style, width));
    let peers = overview.peers.iter();
    if (overview.peers.len(), overview.voters) == (2, 1) {
        let note = "only one of two peers votes, and its failure stops all writes; a third peer makes all of them vote";
        out.push_str(&wrap(note, width));
    }
    let ways = network::reachability(peers.map(|p| (&p.id, &*p.name, p.reachability)));
    out.push_str(&wrap(&ways, width));
    out.push('\n');
    out.push_str(&pins(overview.pins.as_ref()));
    out.push('\n');
    out.push_str(&wrap(&problems(&overview.problems, &style), width));
    out
}

fn status(status: ClusterStatus, style: &Style) -> String {
    let style = style.clone();
    let style = match status {
        ClusterStatus::Ok => style.green(),
        ClusterStatus::Warning => style.yellow(),
        ClusterStatus::Critical => style.red(),
    };
    style.apply_to(status.as_str().to_uppercase()).to_string()
}

fn leader(overview: &Overview) -> String {
    let Some(leader) = &overview.leader else {
        return "none".to_owned();
    };
    let peer = overview.peers.iter().find(|peer| peer.id == *leader);
    peer.map_or_else(
        || leader.to_string(),
        |peer| peer_label(&peer.id, &peer.name),
    )
}

fn quorum(overview: &Overview) -> String {
    let (up, voters) = (overview.voters_up, overview.voters);
    if overview
        .problems
        .iter()
        .any(|problem| problem.code == ProblemCode::Fenced)
    {
        return "unknown to this fenced peer".to_owned();
    }
    if !overview.quorum {
        return format!("lost, {up} of {voters} voters up");
    }
    if 2 * up <= voters {
        return format!("not confirmed, {up} of {voters} voters up");
    }
    let tolerated = match overview.failures_tolerated {
        0 => "no further failure".to_owned(),
        1 => "1 further failure".to_owned(),
        n => format!("{n} further failures"),
    };
    format!("{up} of {voters} voters up, {tolerated} tolerated")
}

fn count(n: Option<u64>) -> String {
    n.map_or_else(|| UNKNOWN.to_owned(), format_count)
}

fn peers(peers: &[OverviewPeer], now: Duration, style: &Style, width: usize) -> String {
    const COLUMNS: &[Column] = &[
        ("PEER", Align::Name, &[(2, 16), (4, 8)]),
        ("STATE", Align::Left, &[]),
        ("ROLE", Align::Left, &[(5, 0)]),
        ("VERSION", Align::Left, &[(3, 0)]),
        ("FREE", Align::Left, &[]),
        ("PINS", Align::Right, &[]),
        ("QUEUED", Align::Right, &[]),
        ("FAILING", Align::Right, &[]),
        ("VERIFIED", Align::Left, &[(1, 0)]),
    ];
    let mut table = Table::within(COLUMNS, width);
    for peer in peers {
        let version = peer.version.as_deref().map(printable);
        let free = peer.free_bytes.map(format_size);
        let verified = peer.verified_at.and_then(|at| at.timestamp()).map(|at| {
            let age = now.saturating_sub(Duration::from_millis(at.0));
            format!("{} ago", format_span(age))
        });
        table.row([
            peer_label(&peer.id, &peer.name),
            state(peer, now, style),
            peer.role.as_str().to_owned(),
            version.unwrap_or_else(|| UNKNOWN.to_owned()),
            free.unwrap_or_else(|| UNKNOWN.to_owned()),
            count(peer.pins),
            count(peer.queued),
            count(peer.failing),
            verified.unwrap_or_else(|| UNKNOWN.to_owned()),
        ]);
    }
    table.render()
}

pub(super) fn state(peer: &OverviewPeer, now: Duration, style: &Style) -> String {
    let states = peer.state.iter().map(|state| match state {
        PeerState::Down => match peer.down_since.and_then(|since| since.timestamp()) {
            Some(since) => {
                let down = now.saturating_sub(Duration::from_millis(since.0));
                format!("down {}", format_span(down))
            }
            None => "down".to_owned(),
        },
        state => state.as_str().to_owned(),
    });
    let text = states.collect::<Vec<_>>().join(",");
    match peer.state.contains(&PeerState::Down) {
        false => text,
        true => style.clone().red().apply_to(text).to_string(),
    }
}

fn pins(pins: Option<&PinClasses>) -> String {
    let mut columns = vec![("PINS".to_owned(), Align::Left)];
    let headings = ReplicaClass::ALL.iter().map(|class| {
        let heading = class.as_str().replace('_', "-").to_uppercase();
        (heading, Align::Right)
    });
    columns.extend(headings);
    let columns: Vec<(&str, Align)> = columns.iter().map(|(s, a)| (s.as_str(), *a)).collect();
    let mut table = Table::new(&columns);
    let classes = ReplicaClass::ALL.iter();
    let classes = classes.map(|class| count(pins.map(|pins| pins.of(*class))));
    table.row(std::iter::once(count(pins.map(|pins| pins.total))).chain(classes));
    let missing = match pins.map_or(0, |pins| pins.without_copy) {
        0 => String::new(),
        1 => "1 pin has no copy yet\n".to_owned(),
        n => format!("{} pins have no copy yet\n", format_count(n)),
    };
    table.render() + &missing
}

fn problems(problems: &[Problem], style: &Style) -> String {
    if problems.is_empty() {
        return "no problems\n".to_owned();
    }
    let severities = problems.iter().map(|problem| problem.severity.as_str());
    let width = severities.map(str::len).max().unwrap_or(0) + 2;
    let mut out = String::new();
    for problem in problems {
        let name = problem.severity.as_str().to_uppercase();
        let padding = " ".repeat(width - name.len());
        let style = style.clone();
        let style = match problem.severity {
            Severity::Info => style,
            Severity::Warning => style.yellow(),
            Severity::Critical => style.red(),
        };
        let (name, message) = (style.apply_to(name), printable(&problem.message));
        let _ = writeln!(out, "{name}{padding}{message}");
        if !problem.hint.is_empty() {
            let _ = writeln!(out, "{:width$}next: {}", "", printable(&problem.hint));
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    const P1: &str = "12D3KooWJUSc6kjcpkjZ9AkCkQZfiCQgSR65uVY6UaHRWBAvqTyA";
    const P2: &str = "12D3KooWMeLtjJkrx2SsM5wmWPkJ9acpT6VeG6rti56XnQDrSgdp";

    fn overview(pins: &str, problems: &str) -> Overview {
        let json = format!(
            r#"{{"status":"warning","peer":"{P1}","scope":"admin","gateway":null,"leader":"{P1}","quorum":true,"voters":3,"voters_up":2,"failures_tolerated":0,"epoch":1,
            "peers":[{{"id":"{P1}","name":"peer1","state":["up","draining"],"role":"leader","version":"0.2.0","free_bytes":3100000000000,"total_bytes":null,"pins":798220,"queued":0,"failing":2,"down_since":null,"cordoned_until":null,"verified_at":"2026-12-17T04:12:12Z"}},
            {{"id":"{P2}","name":"","state":["down"],"role":"voter","version":null,"free_bytes":null,"total_bytes":null,"pins":802930,"queued":null,"failing":null,"down_since":"2026-12-17T07:13:00Z","cordoned_until":null}}],
            "pins":{pins},"repair":null,"problems":[{problems}]}}"#
        );
        serde_json::from_str(&json).unwrap()
    }

    fn at(text: &str) -> Duration {
        let time: ipfs_cluster_protocol::api::time::Time =
            serde_json::from_str(&format!("{text:?}")).unwrap();
        Duration::from_millis(time.timestamp().unwrap().0)
    }

    #[test]
    fn overview_has_tables_and_next_steps() {
        let pins = r#"{"total":1204113,"replicated":401169,"pending":14,"under_replicated":802930,"unavailable":0,"failing":2,"counted_at":"2026-12-17T07:17:11Z"}"#;
        let problem = r#"{"code":"peer_down","severity":"warning","peer":null,"since":"2026-12-17T07:13:00Z","message":"peer2 is down","hint":"start peer2"}"#;
        let overview = overview(pins, problem);
        let text = render(
            &overview,
            at("2026-12-17T07:17:12Z"),
            Style::new().force_styling(false),
            usize::MAX,
        );
        let expected = format!(
            "\
Status: WARNING   Leader: peer1   Quorum: 2 of 3 voters up, no further failure tolerated

{:<52}  STATE        ROLE    VERSION  FREE       PINS  QUEUED  FAILING  VERIFIED
{:<52}  up,draining  leader  0.2.0    3.1 TB  798,220       0        2  3h5m ago
{P2}  down 4m12s   voter   -        -       802,930       -        -  -

PINS       REPLICATED  PENDING  UNDER-REPLICATED  UNAVAILABLE
1,204,113     401,169       14           802,930            0

WARNING  peer2 is down
         next: start peer2
",
            "PEER", "peer1"
        );
        assert_eq!(text, expected);
        let colored = render(
            &overview,
            at("2026-12-17T07:17:12Z"),
            Style::new().force_styling(true),
            usize::MAX,
        );
        assert!(colored.contains("\u{1b}[33mWARNING"), "{colored:?}");
        assert_eq!(console::strip_ansi_codes(&colored), expected);
    }

    #[test]
    fn overview_fits_a_narrow_terminal() {
        let problem = format!(
            r#"{{"code":"peer_down","severity":"warning","peer":null,"since":"2026-12-17T07:13:00Z","message":"{0}","hint":"{0}"}}"#,
            "peer2 is down, ".repeat(10)
        );
        let text = overview("null", &problem).table(80).unwrap();
        assert!(
            text.lines().all(|line| measure_text_width(line) <= 80),
            "{text}"
        );
        assert!(
            text.contains("\nQuorum: 2 of 3") && text.contains("QUEUED  FAILING"),
            "{text}"
        );
    }

    #[test]
    fn pins_without_copy_are_counted() {
        let pins = r#"{"total":5,"replicated":2,"pending":3,"without_copy":3,"under_replicated":0,"unavailable":0,"failing":0,"counted_at":"2026-12-17T07:17:11Z"}"#;
        let text = overview(pins, "").text();
        let end = "0            0\n3 pins have no copy yet\n\nno problems\n";
        assert!(text.ends_with(end), "{text}");
    }

    #[test]
    fn unknown_values_and_missing_problems_are_printed() {
        let mut overview = overview("null", "");
        (overview.leader, overview.quorum) = (None, false);
        let text = overview.text();
        let first = "Status: WARNING   Leader: none   Quorum: lost, 2 of 3 voters up\n";
        assert!(text.starts_with(first), "{text}");
        let is_unknown = |line: &str| line.split_whitespace().eq(["-"; 5]);
        assert!(text.lines().any(is_unknown), "{text}");
        assert!(text.ends_with("\n\nno problems\n"), "{text}");
    }
}
