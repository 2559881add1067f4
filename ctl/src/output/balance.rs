//! Text format of the plan and the progress of a balance.

use std::fmt::Write as _;

use ipfs_cluster_protocol::{
    api::balance::{BalancePlan, BalanceReport},
    units::{format_count, format_size},
};

use super::{
    table::{Align, Table, peer_label, printable},
    text::Text,
    units::counted,
};

fn copies(count: u64, bytes: u64) -> String {
    format!("{} ({})", counted(count, "copy"), format_size(bytes))
}

impl Text for BalanceReport {
    fn text(&self) -> String {
        match (self.since, self.waiting.as_str(), self.difference_percent) {
            (None, ..) => "No balance runs.\n".to_owned(),
            (_, "", None) => "Balance runs: the leader counts the pins.\n".to_owned(),
            (_, "", Some(percent)) => format!(
                "Balance runs: {} so far, {} in flight, fill levels differ by {percent} %.\n",
                copies(self.copies, self.bytes),
                format_count(self.moving)
            ),
            (_, reason, _) => format!("Balance waits: {}.\n", printable(reason)),
        }
    }
}

fn levels(plan: &BalancePlan) -> String {
    let mut columns = vec![("PEER", Align::Left)];
    columns.extend(["CAPACITY", "PINS", "SIZE", "FILL"].map(|name| (name, Align::Right)));
    if plan.copies > 0 {
        columns.extend(["PINS AFTER", "SIZE AFTER", "FILL AFTER"].map(|name| (name, Align::Right)));
    }
    let mut table = Table::new(&columns);
    let mut peers: Vec<_> = plan.peers.iter().collect();
    peers.sort_by_key(|peer| &peer.name);
    for peer in peers {
        let mut row = vec![peer_label(&peer.id, &peer.name), format_size(peer.capacity)];
        for (pins, bytes) in [(peer.pins, peer.bytes), (peer.pins_after, peer.bytes_after)] {
            let percent = 100.0 * bytes as f64 / peer.capacity.max(1) as f64;
            row.extend([
                format_count(pins),
                format_size(bytes),
                format!("{percent:.1} %"),
            ]);
        }
        table.row(row.into_iter().take(columns.len()));
    }
    table.render()
}

impl Text for BalancePlan {
    fn text(&self) -> String {
        let (now, after) = (self.difference_percent, self.difference_percent_after);
        let mut out = format!(
            "{}\nFill levels differ by {now} % of their mean. ",
            levels(self)
        );
        let _ = match (self.copies, self.balanced_after) {
            (0, true) => writeln!(out, "The peers are balanced."),
            (0, false) => writeln!(out, "No copy can move."),
            (n, _) => writeln!(
                out,
                "A balance moves {} and leaves {after} %.",
                copies(n, self.bytes)
            ),
        };
        if !self.excluded.is_empty() {
            let _ = writeln!(
                out,
                "Not included: {}.",
                printable(&self.excluded.join(", "))
            );
        }
        if self.unsized_pins > 0 {
            let _ = writeln!(
                out,
                "Pins with an estimated size: {}.",
                format_count(self.unsized_pins)
            );
        }
        if !self.balanced_after {
            out.push_str(
                "The other pins are too large, not stored yet, on all peers, or bound by --on, \
                 --allocations or the spread over tags.\n",
            );
        }
        out
    }
}
