//! Text format of the progress of announcements.

use std::{fmt::Write as _, time::Duration};

use ipfs_cluster_protocol::{
    api::{
        announcements::{AnnouncementProgress, Announcements, PeerAnnouncements},
        explain::DiscoveryStatus,
        network::Reachability,
    },
    units::{format_count, format_span},
};

use super::{
    table::{Align, Table, peer_label, printable},
    text::Text,
};

const NUMBERS: [&str; 6] = ["PINS", "PENDING", "SLICES", "RECORDS", "SERVERS", "LEFT"];
/// Delay in seconds from which the text mentions it.
const DELAY_SECONDS_MIN: u64 = 4 * 3600;

fn span(seconds: u64) -> String {
    format_span(Duration::from_secs(seconds))
}

fn numbers(progress: &AnnouncementProgress) -> [String; 6] {
    let left = progress.seconds_left;
    let left = left.filter(|_| progress.slices_done < progress.slices);
    [
        format_count(progress.announced),
        format_count(progress.pending),
        format!("{}/{}", progress.slices_done, progress.slices),
        format_count(progress.records),
        format_count(progress.servers),
        left.map_or_else(|| "-".to_owned(), span),
    ]
}

/// Returns the problem of a peer, with the next step.
fn problem(peer: &PeerAnnouncements) -> Option<String> {
    let delay = peer.progress.as_ref().map_or(0, |p| p.delay_seconds);
    let error = printable(&peer.error);
    Some(match peer.status {
        DiscoveryStatus::NoPublicAddress => Reachability::Unreachable.hint().to_owned(),
        DiscoveryStatus::Unknown => error.to_string(),
        _ if !error.is_empty() => format!("{error}; run `ipfs-cluster-service doctor` there"),
        _ if delay >= DELAY_SECONDS_MIN => format!(
            "{} behind schedule; double Provide.DHT.MaxWorkers or add a peer",
            span(delay)
        ),
        _ => return None,
    })
}

impl Text for Announcements {
    fn text(&self) -> String {
        let mut columns = vec![("PEER", Align::Left), ("STATUS", Align::Left)];
        columns.extend(NUMBERS.map(|name| (name, Align::Right)));
        let (mut table, mut problems) = (Table::new(&columns), String::new());
        let mut peers: Vec<_> = self.peers.iter().collect();
        peers.sort_by_key(|peer| &peer.name);
        for peer in peers {
            let label = peer_label(&peer.id, &peer.name);
            if let Some(problem) = problem(peer) {
                let _ = writeln!(problems, "{label}: {problem}");
            }
            let none = || NUMBERS.map(|_| "-".to_owned());
            let numbers = peer.progress.as_ref().map_or_else(none, numbers);
            let status = peer.status.as_str().replace('_', " ");
            table.row([label, status].into_iter().chain(numbers));
        }
        match problems.is_empty() {
            true => table.render(),
            false => format!("{}\n{problems}", table.render()),
        }
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_tests::stubs::peer;

    use super::*;

    #[test]
    fn table_ends_with_problems_and_next_steps() {
        let late = AnnouncementProgress {
            announced: 1_250_000,
            pending: 3000,
            slices: 64,
            slices_done: 40,
            records: 25_000_000,
            servers: 6100,
            seconds_left: Some(7200),
            delay_seconds: 5 * 3600,
        };
        let entry = |n, status, progress, error: &str| PeerAnnouncements {
            id: peer(n),
            name: format!("peer{n}"),
            status,
            progress,
            error: error.to_owned(),
        };
        let peers = vec![
            entry(2, DiscoveryStatus::Unknown, None, "peer is down"),
            entry(1, DiscoveryStatus::Pending, Some(late), ""),
        ];
        let text = Announcements { peers }.text();
        let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(
            text.lines().map(words).collect::<Vec<_>>(),
            [
                "PEER STATUS PINS PENDING SLICES RECORDS SERVERS LEFT",
                "peer1 pending 1,250,000 3,000 40/64 25,000,000 6,100 2h",
                "peer2 unknown - - - - - -",
                "",
                "peer1: 5h behind schedule; double Provide.DHT.MaxWorkers or add a peer",
                "peer2: peer is down",
            ]
        );
    }
}
