//! Tables for a terminal, in place of the lines that the commands of Go IPFS Cluster print into a pipe.

use std::time::Duration;

use console::{Style, Term};
use ipfs_cluster_protocol::{
    api::{
        health::Metric,
        overview::Overview,
        peers::{Bandwidth, RepoGc},
        pin::Pin,
        selection::ListedPin,
        status::{GlobalPinInfo, PinInfoShort, TrackerStatus},
    },
    content::{RAW, hash::inline_data},
    id::PeerId,
    units::{format_count, format_size},
};

use super::{
    overview::state,
    table::{Align, CID, Column, NAME, SIZE, Table, peer_label, printable},
    text::{colored_status, format_time, relative_time, value_and_expiry},
    units::{self, counted},
    wrap, write,
};
use crate::exit::CommandError;

const PEER: Column = ("PEER", Align::Name, &[(4, 8)]);

/// Returns the width of standard output if it is a terminal.
pub(crate) fn width() -> Option<usize> {
    let terminal = Term::stdout();
    // Unit tests share the terminal of their caller.
    (terminal.is_term() && !cfg!(test)).then(|| terminal.size().1.into())
}

fn or_dash(text: Option<String>) -> String {
    text.filter(|text| !text.is_empty())
        .unwrap_or_else(|| "-".to_owned())
}

fn paint(peer: &PinInfoShort, text: &str) -> String {
    match console::colors_enabled() {
        true if peer.has_doubt() => colored_status(TrackerStatus::PinError, text),
        true => colored_status(peer.status, text),
        false => text.to_owned(),
    }
}

/// Command that prints a list of pins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PinView {
    List,
    Status,
}

/// Table of `pin ls` or `status`, which prints its rows as they arrive.
pub(crate) struct PinTable {
    view: PinView,
    table: Table,
    pins: u64,
    bytes: u64,
    without_size: u64,
    has_errors: bool,
}

impl PinTable {
    pub(crate) fn new(view: PinView, width: usize) -> Self {
        const ADDED: Column = ("ADDED (UTC)", Align::Left, &[(1, 0)]);
        const STATUS: Column = ("STATUS", Align::Left, &[(1, 30), (5, 30), (7, 8)]);
        // Without the CIDs, an error gets its space before a long name.
        const SHORT_NAME: Column = (NAME.0, NAME.1, &[(2, 14), (4, 20), (6, 4)]);
        let columns: &[Column] = match view {
            PinView::List => &[NAME, SIZE, ("COPIES", Align::Right, &[]), ADDED, CID],
            PinView::Status => &[SHORT_NAME, SIZE, STATUS, CID],
        };
        Self {
            view,
            table: Table::within(columns, width),
            pins: 0,
            bytes: 0,
            without_size: 0,
            has_errors: false,
        }
    }

    pub(crate) fn print(
        &mut self,
        ListedPin { info, details }: &ListedPin,
    ) -> Result<(), CommandError> {
        // Such content takes no space, so its size is not unknown.
        let is_in_cid = info.cid.0.codec() == RAW && inline_data(&info.cid).is_some();
        let size = details
            .as_ref()
            .map(|details| details.size)
            .filter(|size| *size > 0 || is_in_cid);
        let owned = details.as_ref().and_then(|details| details.owner.as_ref());
        let name = match owned.filter(|_| info.name.is_empty()) {
            Some(owner) => format!("{}: {}", owner.tenant, owner.name),
            None if info.name.is_empty() => info.cid.to_string(),
            None => match details.as_ref().and_then(|details| details.version) {
                Some(number) => format!("{}@{number}", info.name),
                None => info.name.clone(),
            },
        };
        let mut cells = vec![printable(&name), or_dash(size.map(format_size))];
        let copies = info
            .peer_map
            .values()
            .filter(|peer| peer.status == TrackerStatus::Pinned);
        let is_sharded = info
            .peer_map
            .values()
            .any(|peer| peer.status == TrackerStatus::Sharded);
        match self.view {
            // The shards have the copies.
            PinView::List if is_sharded => {
                cells.extend(["sharded".to_owned(), format_time(info.created)])
            }
            PinView::List => cells.extend([copies.count().to_string(), format_time(info.created)]),
            PinView::Status => {
                self.has_errors |= info.peer_map.values().any(|peer| !peer.error.is_empty());
                cells.push(summary(info));
            }
        }
        cells.push(info.cid.to_string());
        self.pins += 1;
        self.bytes = self.bytes.saturating_add(size.unwrap_or(0));
        self.without_size += u64::from(size.is_none());
        self.table.row(cells);
        write(&self.table.ready())
    }

    /// Prints the remaining rows and the totals.
    pub(crate) fn finish(mut self) -> Result<(), CommandError> {
        if self.pins == 0 {
            return write("0 pins\n");
        }
        let (rows, pins) = (self.table.render(), counted(self.pins, "pin"));
        let unknown = match self.without_size {
            0 => String::new(),
            count => format!(", without {} of unknown size", format_count(count)),
        };
        let (size, note) = (format_size(self.bytes), self.table.note());
        write(&format!("{rows}\n{pins}, {size}{unknown}\n{note}"))?;
        if self.has_errors {
            eprintln!("next: `ipfs-cluster-ctl status NAME` shows the whole errors of a pin");
        }
        Ok(())
    }
}

/// Returns the options of a pin, one in each line.
pub(super) fn pin(pin: &Pin, size: Option<u64>) -> String {
    let copies = match (pin.replication_factor_min, pin.replication_factor_max) {
        (-1, _) => "one on each peer".to_owned(),
        (min, max) if min == max => min.to_string(),
        (min, max) => format!("{min} to {max}"),
    };
    let expires = (!pin.expire_at.is_zero()).then(|| format!("{} UTC", format_time(pin.expire_at)));
    let mut lines = vec![
        ("name", pin.name.clone()),
        ("copies", copies),
        ("expires", expires.unwrap_or_else(|| "never".to_owned())),
    ];
    lines.extend(
        size.filter(|size| *size > 0)
            .map(|size| ("size", format_size(size))),
    );
    if pin.max_depth == 0 {
        lines.push(("mode", "direct".to_owned()));
    }
    let metadata = pin.metadata.iter().flatten();
    lines.extend(metadata.map(|(key, value)| ("metadata", format!("{key}={value}"))));
    let lines = lines
        .iter()
        .map(|(key, value)| format!("  {key:<9}{}\n", or_dash(Some(printable(value)))));
    format!("{}\n{}", pin.cid, String::from_iter(lines))
}

/// A copy with a doubt does not count as pinned.
fn label(peer: &PinInfoShort) -> &'static str {
    match peer.status {
        _ if peer.has_doubt() => "in doubt",
        TrackerStatus::Remote => "needs no copy",
        status => status.as_str(),
    }
}

/// Counts the holders by their status, with the errors first.
fn summary(info: &GlobalPinInfo) -> String {
    let mut peers = Vec::from_iter(
        info.peer_map
            .values()
            .filter(|peer| peer.status != TrackerStatus::Remote),
    );
    peers.sort_by_key(|peer| {
        (
            !peer.has_failure(),
            peer.status.as_str(),
            peer.error.is_empty(),
        )
    });
    let groups = peers.chunk_by(|a, b| label(a) == label(b));
    let groups =
        groups.map(|group| paint(group[0], &format!("{} {}", group.len(), label(group[0]))));
    let text = Vec::from_iter(groups).join(", ");
    match peers.iter().find(|peer| !peer.error.is_empty()) {
        Some(peer) => format!("{text}: {}", printable(&peer.error)),
        None => or_dash(Some(text)),
    }
}

/// Returns the status of one pin on each peer. The errors follow the table in full.
pub(super) fn status(info: &GlobalPinInfo, width: usize) -> String {
    const COLUMNS: &[Column] = &[
        PEER,
        ("STATUS", Align::Left, &[]),
        ("SINCE", Align::Left, &[(1, 0)]),
    ];
    let mut peers = Vec::from_iter(
        info.peer_map
            .iter()
            .map(|(id, peer)| (peer_label(id, &peer.peername), peer)),
    );
    peers.sort_by(|a, b| a.0.cmp(&b.0));
    let rows = peers.iter().map(|(name, peer)| {
        let since = (peer.status != TrackerStatus::Remote).then(|| relative_time(peer.timestamp));
        vec![name.clone(), paint(peer, label(peer)), or_dash(since)]
    });
    let failed = peers.iter().filter(|(_, peer)| !peer.error.is_empty());
    let errors = String::from_iter(
        failed.map(|(name, peer)| format!("{name}: {}\n", printable(&peer.error))),
    );
    let title = format!("{} {}", info.cid, printable(&info.name));
    wrap(title.trim_end(), width) + &Table::of(COLUMNS, width, rows) + &wrap(&errors, width)
}

pub(crate) fn peers(overview: &Overview, width: usize) -> String {
    const COLUMNS: &[Column] = &[
        PEER,
        ("STATE", Align::Left, &[]),
        ("PINS", Align::Right, &[]),
        ("FREE", Align::Right, &[]),
        ("CAPACITY", Align::Right, &[(1, 0)]),
        ("ID", Align::Left, &[(2, 0)]),
    ];
    let (now, style) = (Duration::from_millis(units::now().0), Style::new());
    let rows = overview.peers.iter().map(|peer| {
        let [free, capacity] =
            [peer.free_bytes, peer.total_bytes].map(|bytes| or_dash(bytes.map(format_size)));
        let pins = or_dash(peer.pins.map(format_count));
        vec![
            peer_label(&peer.id, &peer.name),
            state(peer, now, &style),
            pins,
            free,
            capacity,
            peer.id.to_string(),
        ]
    });
    let free = overview
        .peers
        .iter()
        .filter_map(|peer| peer.free_bytes)
        .fold(0, u64::saturating_add);
    let peers = counted(overview.peers.len() as u64, "peer");
    format!(
        "{}\n{peers}, {} free\n",
        Table::of(COLUMNS, width, rows),
        format_size(free)
    )
}

pub(super) fn collection(collected: &RepoGc, width: usize) -> String {
    const COLUMNS: &[Column] = &[
        PEER,
        ("FREED", Align::Right, &[]),
        ("REMOVED BLOCKS", Align::Right, &[]),
        ("OF THE TRASH", Align::Right, &[(2, 0)]),
        ("SPARED", Align::Right, &[(3, 0)]),
    ];
    let (mut total, mut freed, mut failures) = (0, 0_u64, String::new());
    let rows = collected.peer_map.iter().map(|(id, peer)| {
        let named = peer.keys.iter().filter(|key| key.error.is_empty()).count();
        let removed = peer.removed_blocks.unwrap_or(named as u64);
        freed = freed.saturating_add(peer.freed_bytes.unwrap_or(0));
        let spared = peer.spared.uploading + peer.spared.awaiting_pin + peer.spared.in_use;
        let mut errors = [&peer.error]
            .into_iter()
            .chain(peer.keys.iter().map(|key| &key.error));
        total += removed;
        let counts = [removed, peer.trash_blocks.unwrap_or(0), spared].map(format_count);
        let name = peer_label(id, &peer.peername);
        let error = errors.find(|error| !error.is_empty());
        failures.extend(error.map(|error| format!("{name} has failed: {}\n", printable(error))));
        [
            &[name, or_dash(peer.freed_bytes.map(format_size))][..],
            &counts,
        ]
        .concat()
    });
    let table = Table::of(COLUMNS, width, rows);
    let freed = match freed {
        0 => String::new(),
        bytes => format!(", {} freed", format_size(bytes)),
    };
    format!(
        "{table}\n{} removed{freed}\n{}",
        counted(total, "block"),
        wrap(&failures, width)
    )
}

pub(super) fn bandwidth(traffic: &Bandwidth, width: usize) -> String {
    const COLUMNS: &[Column] = &[
        ("PROTOCOL", Align::Name, &[(1, 12)]),
        ("IN", Align::Right, &[]),
        ("OUT", Align::Right, &[]),
        ("IN/S", Align::Right, &[]),
        ("OUT/S", Align::Right, &[]),
    ];
    let rows = traffic.iter().map(|(protocol, it)| {
        let sizes = [
            it.total_in,
            it.total_out,
            it.rate_in as u64,
            it.rate_out as u64,
        ];
        Vec::from_iter(
            [or_dash(Some(printable(protocol)))]
                .into_iter()
                .chain(sizes.map(format_size)),
        )
    });
    Table::of(COLUMNS, width, rows)
}

/// Returns the values of one metric. `label` names a peer.
pub(crate) fn metrics(
    metrics: &[Metric],
    label: impl Fn(&PeerId) -> String,
    width: usize,
) -> String {
    const COLUMNS: &[Column] = &[
        PEER,
        ("EXPIRES", Align::Left, &[]),
        ("VALUE", Align::Left, &[(1, 30), (5, 8)]),
    ];
    let rows = metrics.iter().map(|metric| {
        let (value, expires) = value_and_expiry(metric);
        vec![label(&metric.peer), expires, printable(&value)]
    });
    Table::of(COLUMNS, width, rows)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn copy_with_an_error_does_not_count_as_pinned() {
        let info = json!({"cid": "bafkqaaa", "peer_map": {
            "12D3KooWJUSc6kjcpkjZ9AkCkQZfiCQgSR65uVY6UaHRWBAvqTyA": {"status": "pinned", "error": "unread"},
            "12D3KooWMeLtjJkrx2SsM5wmWPkJ9acpT6VeG6rti56XnQDrSgdp": {"status": "pinned"},
        }});
        let info = serde_json::from_value(info).unwrap();
        assert!(status(&info, 80).contains("in doubt"));
        let text = summary(&info);
        assert_eq!(
            console::strip_ansi_codes(&text),
            "1 in doubt, 1 pinned: unread"
        );
    }
}
