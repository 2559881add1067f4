//! Text format of a verification.

use std::fmt::Write as _;

use ipfs_cluster_protocol::{
    api::verify::{PeerVerification, Verification, VerifyState},
    units::{format_count, format_size},
};

use super::{
    table::{Align, Table, peer_label, printable},
    text::Text,
    units::counted,
};

fn bytes(verification: &Verification) -> String {
    let bytes = verification.peers.iter().map(|peer| peer.bytes);
    format_size(bytes.fold(0, u64::saturating_add))
}

fn state(peer: &PeerVerification) -> &'static str {
    match peer.state {
        VerifyState::NotStarted => "not started",
        VerifyState::Running => "running",
        VerifyState::Paused => "paused",
        VerifyState::Waiting => "waiting",
        VerifyState::Done => "done",
        VerifyState::Canceled => "canceled",
        _ => "unknown",
    }
}

/// Returns why a peer makes no progress.
fn obstacle(peer: &PeerVerification) -> Option<String> {
    let (name, error) = (peer_label(&peer.id, &peer.name), printable(&peer.error));
    match peer.state {
        VerifyState::Paused => Some(format!(
            "{name} waits for the end of the pause: `ipfs-cluster-ctl repair resume`"
        )),
        VerifyState::Waiting => Some(format!("{name} waits: {error}")),
        VerifyState::Unknown => Some(format!("{name} reports no progress: {error}")),
        _ => None,
    }
}

/// Returns the progress in one line, and the first reason for a wait.
pub(crate) fn progress(verification: &Verification) -> (String, Option<String>) {
    let done = verification.copies().examined();
    let totals: Option<Vec<u64>> = verification.peers.iter().map(|peer| peer.total).collect();
    let examined = match totals.map(|totals| totals.into_iter().fold(0, u64::saturating_add)) {
        Some(total) => format!(
            "{} of {}",
            format_count(done),
            counted(total.max(done), "copy")
        ),
        None => counted(done, "copy"),
    };
    let line = format!("verifying: {examined}, {} hashed", bytes(verification));
    (line, verification.peers.iter().find_map(obstacle))
}

fn table(verification: &Verification) -> String {
    let mut columns = vec![("PEER", Align::Left), ("STATE", Align::Left)];
    let numbers = [
        "WHOLE", "REPAIRED", "DAMAGED", "UNREAD", "PENDING", "HASHED",
    ];
    columns.extend(numbers.map(|name| (name, Align::Right)));
    let mut table = Table::new(&columns);
    for peer in &verification.peers {
        let mut row = vec![peer_label(&peer.id, &peer.name), state(peer).to_owned()];
        let c = peer.copies;
        row.extend([c.whole, c.repaired, c.damaged, c.unread, c.pending].map(format_count));
        row.push(format_size(peer.bytes));
        if peer.requested_at.is_none() {
            row[2..].fill("-".to_owned());
        }
        table.row(row);
    }
    table.render()
}

/// Returns the conclusion. It calls only those copies whole that the peers have read.
fn conclusion(verification: &Verification) -> String {
    let (peers, sum) = (&verification.peers, verification.copies());
    if peers.iter().any(|peer| peer.state.is_active()) {
        return "The verification runs. Follow it with --wait, or look again with --status.".into();
    }
    let mut parts = Vec::new();
    let read = sum.whole.saturating_add(sum.repaired);
    match (read, sum.repaired) {
        (0, _) if sum.damaged > 0 => {}
        (0, _) => parts.push("No copy was read.".to_owned()),
        (_, 0) => parts.push(format!("Whole: {}.", counted(read, "copy"))),
        (_, repaired) => parts.push(format!(
            "Whole: {}, {} of them after a repair.",
            counted(read, "copy"),
            format_count(repaired)
        )),
    }
    for (count, text) in [
        (sum.damaged, "DAMAGED and not repaired"),
        (sum.unread, "Not read"),
        (sum.pending, "Not stored yet"),
    ] {
        parts.extend((count > 0).then(|| format!("{text}: {}.", counted(count, "copy"))));
    }
    let open = peers.iter().filter(|peer| peer.state != VerifyState::Done);
    let open: Vec<String> = open.map(|peer| peer_label(&peer.id, &peer.name)).collect();
    if !open.is_empty() {
        parts.push(format!("Not verified: {}.", open.join(", ")));
    }
    if sum.pending > 0 {
        parts.push("Keep the originals until `overview` counts all pins as replicated.".to_owned());
    }
    parts.join(" ")
}

impl Text for Verification {
    fn text(&self) -> String {
        let mut out = table(self) + "\n";
        for peer in &self.peers {
            let name = peer_label(&peer.id, &peer.name);
            for failure in &peer.failures {
                let pin = format!("{} {}", failure.cid, printable(&failure.name));
                let error = printable(&failure.error);
                let _ = writeln!(out, "{name}: {}: {error}", pin.trim_end());
            }
            let failed = peer.copies.damaged.saturating_add(peer.copies.unread);
            let more = failed.saturating_sub(peer.failures.len() as u64);
            if more > 0 {
                let _ = writeln!(out, "{name}: and {} more", format_count(more));
            }
            if let Some(obstacle) = obstacle(peer) {
                let _ = writeln!(out, "{obstacle}");
            }
        }
        let _ = writeln!(out, "{}", conclusion(self));
        if self.copies().damaged > 0 {
            out.push_str(
                "next: start the other holders, or upload the content again; \
                 `ipfs-cluster-ctl pin explain CID` shows the copies\n",
            );
        }
        out
    }
}
