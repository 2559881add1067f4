//! Tables for a terminal, in place of the lines that the commands of Go IPFS Cluster print into a pipe.

use std::{collections::BTreeMap, mem::take, time::Duration};

use console::{Style, Term, measure_text_width, truncate_str};
use ipfs_cluster_protocol::{
    api::{
        overview::Overview,
        peers::RepoGc,
        pin::Pin,
        selection::ListedPin,
        status::{GlobalPinInfo, TrackerStatus},
    },
    units::{format_count, format_size},
};

use super::{
    overview::state,
    table::{Align, peer_label, printable},
    text::{colored_status, format_time, relative_time},
    units::{self, counted},
    write,
};
use crate::exit::CommandError;

/// Number of rows that determine the widths of the columns. Later rows are printed at once.
const MEASURED_ROWS: usize = 1000;
/// Space between two columns.
const GAP: &str = "  ";

/// Heading, alignment, and the steps in which a column gives way: each has a turn and a width. The width 0 drops the column.
pub(crate) type Column = (&'static str, Align, &'static [(u8, usize)]);

pub(crate) const NAME: Column = ("NAME", Align::Left, &[(2, 14), (5, 4)]);
pub(crate) const SIZE: Column = ("SIZE", Align::Right, &[]);
/// A shortened CID is useless, so it comes whole or not at all.
pub(crate) const CID: Column = ("CID", Align::Left, &[(3, 0)]);
const PEER: Column = ("PEER", Align::Left, &[(4, 8)]);

/// Returns the width of standard output if it is a terminal.
pub(crate) fn width() -> Option<usize> {
    let terminal = Term::stdout();
    terminal.is_term().then(|| terminal.size().1.into())
}

/// Table within a width, whose memory does not grow with its rows.
pub(crate) struct Table {
    columns: &'static [Column],
    width: usize,
    /// Rows until the widths are known, with the headings.
    rows: Vec<Vec<String>>,
    widths: Option<Vec<usize>>,
}

impl Table {
    pub(crate) fn new(columns: &'static [Column], width: usize) -> Self {
        Self {
            columns,
            width,
            rows: vec![
                columns
                    .iter()
                    .map(|(name, ..)| (*name).to_owned())
                    .collect(),
            ],
            widths: None,
        }
    }

    /// Adds a row, and returns the lines that are ready.
    pub(crate) fn row(&mut self, cells: Vec<String>) -> String {
        self.rows.push(cells);
        match self.widths.is_some() || self.rows.len() > MEASURED_ROWS {
            true => self.render(),
            false => String::new(),
        }
    }

    fn measure(&self) -> Vec<usize> {
        let widest = |at: usize| {
            self.rows
                .iter()
                .map(|row| measure_text_width(&row[at]))
                .max()
        };
        let mut widths = Vec::from_iter((0..self.columns.len()).map(|at| widest(at).unwrap_or(0)));
        let columns = self.columns.iter().enumerate();
        let steps = columns.flat_map(|(at, (.., steps))| {
            steps.iter().map(move |(turn, least)| (*turn, (at, *least)))
        });
        let steps = BTreeMap::from_iter(steps);
        let excess = |widths: &[usize]| {
            let used: usize = widths
                .iter()
                .filter(|width| **width > 0)
                .map(|width| width + GAP.len())
                .sum();
            used.saturating_sub(self.width + GAP.len())
        };
        let (natural, mut dropped) = (widths.clone(), Vec::new());
        for (at, least) in steps.values().copied() {
            match (excess(&widths), least) {
                (0, _) => break,
                (_, 0) => {
                    // The other columns get the space back.
                    dropped.push(at);
                    widths.clone_from(&natural);
                    dropped.iter().for_each(|at| widths[*at] = 0);
                }
                (excess, _) => {
                    widths[at] = widths[at].saturating_sub(excess).max(least.min(widths[at]));
                }
            }
        }
        widths
    }

    /// Returns the remaining lines.
    pub(crate) fn render(&mut self) -> String {
        let widths = self.widths.take().unwrap_or_else(|| self.measure());
        let mut out = String::new();
        for row in take(&mut self.rows) {
            let cells = row
                .iter()
                .zip(self.columns)
                .zip(&widths)
                .filter(|(_, width)| **width > 0);
            let cells = cells.map(|((cell, (_, align, steps)), width)| {
                let cell = match measure_text_width(cell) > *width
                    && steps.iter().any(|(_, least)| *least > 0)
                {
                    true => truncate_str(cell, *width, "…"),
                    false => cell.into(),
                };
                let padding = " ".repeat(width.saturating_sub(measure_text_width(&cell)));
                match align {
                    Align::Left => format!("{cell}{padding}"),
                    Align::Right => format!("{padding}{cell}"),
                }
            });
            out += Vec::from_iter(cells).join(GAP).trim_end();
            out.push('\n');
        }
        self.widths = Some(widths);
        out
    }

    fn of(
        columns: &'static [Column],
        width: usize,
        rows: impl Iterator<Item = Vec<String>>,
    ) -> String {
        let mut table = Self::new(columns, width);
        String::from_iter(rows.map(|row| table.row(row))) + &table.render()
    }
}

fn or_dash(text: Option<String>) -> String {
    text.filter(|text| !text.is_empty())
        .unwrap_or_else(|| "-".to_owned())
}

fn paint(status: TrackerStatus, text: &str) -> String {
    match console::colors_enabled() {
        true => colored_status(status, text),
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
}

impl PinTable {
    pub(crate) fn new(view: PinView, width: usize) -> Self {
        const ADDED: Column = ("ADDED (UTC)", Align::Left, &[(1, 0)]);
        const STATUS: Column = ("STATUS", Align::Left, &[(1, 30), (4, 30), (6, 8)]);
        let columns: &[Column] = match view {
            PinView::List => &[NAME, SIZE, ("COPIES", Align::Right, &[]), ADDED, CID],
            PinView::Status => &[NAME, SIZE, STATUS, CID],
        };
        Self {
            view,
            table: Table::new(columns, width),
            pins: 0,
            bytes: 0,
            without_size: 0,
        }
    }

    pub(crate) fn print(
        &mut self,
        ListedPin { info, details }: &ListedPin,
    ) -> Result<(), CommandError> {
        let size = details
            .as_ref()
            .map(|details| details.size)
            .filter(|size| *size > 0);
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
            PinView::Status => cells.push(summary(info)),
        }
        cells.push(info.cid.to_string());
        self.pins += 1;
        self.bytes = self.bytes.saturating_add(size.unwrap_or(0));
        self.without_size += u64::from(size.is_none());
        write(&self.table.row(cells))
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
        write(&format!(
            "{rows}\n{pins}, {}{unknown}\n",
            format_size(self.bytes)
        ))?;
        if self
            .table
            .widths
            .is_some_and(|widths| widths.last() == Some(&0))
        {
            eprintln!("note: a wider terminal, a pipe or --json shows the CIDs");
        }
        Ok(())
    }
}

/// Returns the options of a pin, one in each line.
pub(super) fn pin(pin: &Pin) -> String {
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
    let groups = peers.chunk_by(|a, b| a.status == b.status);
    let groups = groups.map(|group| {
        paint(
            group[0].status,
            &format!("{} {}", group.len(), group[0].status.as_str()),
        )
    });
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
        let text = match peer.status {
            TrackerStatus::Remote => "needs no copy",
            status => status.as_str(),
        };
        let since = (peer.status != TrackerStatus::Remote).then(|| relative_time(peer.timestamp));
        vec![name.clone(), paint(peer.status, text), or_dash(since)]
    });
    let failed = peers.iter().filter(|(_, peer)| !peer.error.is_empty());
    let errors = String::from_iter(
        failed.map(|(name, peer)| format!("{name}: {}\n", printable(&peer.error))),
    );
    let title = format!("{} {}", info.cid, printable(&info.name));
    format!(
        "{}\n{}{errors}",
        title.trim_end(),
        Table::of(COLUMNS, width, rows)
    )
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
        "{table}\n{} removed{freed}\n{failures}",
        counted(total, "block")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_give_way_until_the_table_fits() {
        let (name, cid) = ("写真".repeat(10), "c".repeat(59));
        let render = |width| {
            let row = vec![name.clone(), "12 MB".to_owned(), cid.clone()];
            let text = Table::of(&[NAME, SIZE, CID], width, [row].into_iter());
            assert!(
                text.lines().all(|line| measure_text_width(line) <= width),
                "{text}"
            );
            (text.contains(&name), text.contains(&cid))
        };
        let shown = [120, 95, 80, 20].map(render);
        assert_eq!(
            shown,
            [(true, true), (false, true), (true, false), (false, false)]
        );
    }

    #[test]
    fn long_table_is_printed_while_it_grows() {
        let mut table = Table::new(&[NAME], 80);
        let mut printed = |rows: usize| {
            (0..rows)
                .map(|_| table.row(vec!["a".to_owned()]).lines().count())
                .sum::<usize>()
        };
        assert_eq!(
            [printed(MEASURED_ROWS - 1), printed(1), printed(1)],
            [0, MEASURED_ROWS + 1, 1]
        );
    }
}
