//! Tables with aligned columns.

use std::{collections::BTreeMap, mem::take};

use console::{measure_text_width, truncate_str};
pub(crate) use ipfs_cluster_protocol::api::input::printable;
use ipfs_cluster_protocol::id::PeerId;

use super::terminal;

/// Number of rows that determine the widths of the columns. Later rows are printed at once.
const MEASURED_ROWS: usize = 1000;
/// Space between two columns.
const GAP: &str = "  ";

/// Steps in which a column gives way: each has a turn and a width. The width 0 drops the column.
type Steps = &'static [(u8, usize)];
/// Heading, alignment and steps.
pub(crate) type Column = (&'static str, Align, Steps);

pub(crate) const NAME: Column = ("NAME", Align::Name, &[(2, 14), (5, 4)]);
pub(crate) const SIZE: Column = ("SIZE", Align::Right, &[]);
/// A shortened CID is useless, so it comes whole or not at all.
pub(crate) const CID: Column = ("CID", Align::Left, &[(3, 0)]);

/// Alignment of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Align {
    Left,
    /// Left, and shortened in the middle, because names often differ only at their ends.
    Name,
    Right,
}

/// Table with headings. Cells can have ANSI colors.
pub(crate) struct Table {
    columns: Vec<(Align, Steps)>,
    width: usize,
    /// Rows that are not rendered yet, at first with the headings.
    rows: Vec<Vec<String>>,
    widths: Option<Vec<usize>>,
    /// Position of the column [`CID`].
    cids_at: Option<usize>,
}

impl Table {
    /// Creates a table that shortens no cell. If it is wider than the terminal, each row becomes a paragraph.
    pub(crate) fn new(columns: &[(&str, Align)]) -> Self {
        let columns = columns.iter().map(|(name, align)| (*name, *align, &[][..]));
        Self::within(
            &Vec::from_iter(columns),
            terminal::width().unwrap_or(usize::MAX),
        )
    }

    /// Creates a table whose columns give way until it fits into a width.
    pub(crate) fn within(columns: &[(&str, Align, Steps)], width: usize) -> Self {
        Self {
            columns: Vec::from_iter(columns.iter().map(|(_, align, steps)| (*align, *steps))),
            width,
            rows: vec![Vec::from_iter(
                columns.iter().map(|(name, ..)| (*name).to_owned()),
            )],
            widths: None,
            cids_at: columns.iter().position(|(name, ..)| *name == CID.0),
        }
    }

    /// Adds a row with a cell for each column.
    pub(crate) fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        self.rows.push(cells.into_iter().collect());
    }

    /// Returns the lines that can be printed before the last row, so that the memory does not grow with the rows.
    pub(crate) fn ready(&mut self) -> String {
        match self.is_long() {
            true => self.render(),
            false => String::new(),
        }
    }

    fn is_long(&self) -> bool {
        self.widths.is_some() || self.rows.len() > MEASURED_ROWS
    }

    /// Returns the position of the CIDs if they have no space.
    fn hidden_cids(&self, widths: &[usize]) -> Option<usize> {
        self.cids_at.filter(|at| widths[*at] == 0)
    }

    /// Returns a line for the end of the output if the CIDs have had no space in the rendered lines.
    pub(crate) fn note(&self) -> &'static str {
        match self
            .widths
            .as_ref()
            .and_then(|widths| self.hidden_cids(widths))
        {
            Some(_) => "note: a wider terminal, a pipe or --json shows the CIDs\n",
            None => "",
        }
    }

    /// Returns by how much a line with these columns is too long.
    fn excess(&self, widths: &[usize]) -> usize {
        let shown = widths.iter().filter(|width| **width > 0);
        let used: usize = shown.map(|width| width + GAP.len()).sum();
        used.saturating_sub(self.width.saturating_add(GAP.len()))
    }

    /// Returns each cell in a line of its own, after its heading.
    fn paragraphs(&self) -> String {
        let Some((headings, rows)) = self.rows.split_first() else {
            return String::new();
        };
        let width = headings.iter().map(String::len).max().unwrap_or(0);
        let paragraphs = rows.iter().map(|row| {
            let cells = headings
                .iter()
                .zip(row)
                .filter(|(_, cell)| !cell.is_empty());
            String::from_iter(cells.map(|(heading, cell)| format!("{heading:width$}{GAP}{cell}\n")))
        });
        Vec::from_iter(paragraphs).join("\n")
    }

    fn measure(&self) -> Vec<usize> {
        let widest = |at: usize| {
            let cells = self.rows.iter().filter_map(|row| row.get(at));
            cells.map(|cell| measure_text_width(cell)).max()
        };
        let mut widths = Vec::from_iter((0..self.columns.len()).map(|at| widest(at).unwrap_or(0)));
        let columns = self.columns.iter().enumerate();
        let steps = columns.flat_map(|(at, (_, steps))| {
            steps.iter().map(move |(turn, least)| (*turn, (at, *least)))
        });
        let steps = BTreeMap::from_iter(steps);
        let (natural, mut dropped) = (widths.clone(), Vec::new());
        for (at, least) in steps.values().copied() {
            match (self.excess(&widths), least) {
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
        // A wide column has left space for those that went before it.
        for at in dropped.into_iter().rev() {
            widths[at] = natural[at];
            if self.excess(&widths) > 0 {
                widths[at] = 0;
            }
        }
        widths
    }

    /// Returns the cells of the columns that have space.
    fn cells(&self, row: &[String], widths: &[usize]) -> Vec<String> {
        let cells = row.iter().zip(&self.columns).zip(widths);
        let cells = cells.filter(|(_, width)| **width > 0);
        Vec::from_iter(cells.map(|((cell, (align, steps)), width)| {
            let cell = match measure_text_width(cell) > *width
                && steps.iter().any(|(_, least)| *least > 0)
            {
                true if *align == Align::Name => without_middle(cell, *width).into(),
                true => truncate_str(cell, *width, "…"),
                false => cell.into(),
            };
            let padding = " ".repeat(width.saturating_sub(measure_text_width(&cell)));
            match align {
                Align::Left | Align::Name => format!("{cell}{padding}"),
                Align::Right => format!("{padding}{cell}"),
            }
        }))
    }

    /// Returns the remaining lines.
    pub(crate) fn render(&mut self) -> String {
        // In a long table, any name can repeat in another part.
        let is_part = self.is_long();
        let widths = self.widths.take().unwrap_or_else(|| self.measure());
        let is_rigid = self.columns.iter().all(|(_, steps)| steps.is_empty());
        if is_rigid && self.rows.len() > 1 && self.excess(&widths) > 0 {
            return self.paragraphs();
        }
        let rows = take(&mut self.rows);
        let lines = Vec::from_iter(rows.iter().map(|row| self.cells(row, &widths)));
        let mut names = BTreeMap::<_, usize>::new();
        for cells in &lines {
            *names.entry(cells.first()).or_default() += 1;
        }
        let mut out = String::new();
        for (row, cells) in rows.iter().zip(&lines) {
            out += cells.join(GAP).trim_end();
            out.push('\n');
            // Only its CID selects a row whose name repeats.
            if let Some(cid) = self.hidden_cids(&widths).and_then(|at| row.get(at))
                && (is_part || names[&cells.first()] > 1)
                && cid != CID.0
            {
                out = out + GAP + cid + "\n";
            }
        }
        self.widths = Some(widths);
        out
    }

    /// Returns the lines of a table within a width.
    pub(crate) fn of(
        columns: &[Column],
        width: usize,
        rows: impl Iterator<Item = Vec<String>>,
    ) -> String {
        let mut table = Self::within(columns, width);
        rows.for_each(|row| table.row(row));
        table.render() + table.note()
    }
}

/// Shortens a text without colors, and keeps its end in up to half of the width.
fn without_middle(text: &str, width: usize) -> String {
    let ends = text.char_indices().rev().map(|(at, _)| &text[at..]);
    let end = ends
        .take(width)
        .take_while(|end| measure_text_width(end) <= width / 2)
        .last();
    let end = end.unwrap_or_default();
    format!(
        "{}{end}",
        truncate_str(text, width - measure_text_width(end), "…")
    )
}

/// Returns the label of a peer for a terminal.
pub(crate) fn peer_label(id: &PeerId, name: &str) -> String {
    printable(&id.label(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned() {
        let mut table = Table::new(&[("PEER", Align::Left), ("PINS", Align::Right)]);
        table.row(["\u{1b}[31mpeer1\u{1b}[0m".to_owned(), "1,000".to_owned()]);
        table.row(["-".to_owned(), "-".to_owned()]);
        let text = console::strip_ansi_codes(&table.render()).into_owned();
        assert_eq!(text, "PEER    PINS\npeer1  1,000\n-          -\n");
        assert_eq!(printable("a\u{1b}[2J\nb"), "a [2J b");
    }

    #[test]
    fn columns_give_way_until_the_table_fits() {
        let (name, cid) = ("写真".repeat(10), "c".repeat(59));
        let render = |width| {
            let row = vec![name.clone(), "12 MB".to_owned(), cid.clone()];
            let text = Table::of(&[NAME, SIZE, CID], width, [row].into_iter());
            assert!(
                text.lines()
                    .take(2)
                    .all(|line| measure_text_width(line) <= width),
                "{text}"
            );
            assert_ne!(text.contains(&cid), text.contains("shows the CIDs"));
            (text.contains(&name), text.contains(&cid))
        };
        let shown = [120, 95, 80, 20].map(render);
        assert_eq!(
            shown,
            [(true, true), (false, true), (true, false), (false, false)]
        );
    }

    #[test]
    fn repeated_names_show_their_cids_without_the_column() {
        const ADDED: Column = ("ADDED", Align::Left, &[(1, 0)]);
        let rows = [("same", "a"), ("other", "b"), ("same", "c")];
        let rows =
            rows.map(|(name, cid)| vec![name.to_owned(), "today".to_owned(), cid.repeat(12)]);
        let expected = "\
NAME   ADDED
same   today
  aaaaaaaaaaaa
other  today
same   today
  cccccccccccc
note: ";
        let text = Table::of(&[NAME, ADDED, CID], 16, rows.into_iter());
        assert!(text.starts_with(expected), "{text}");
    }

    #[test]
    fn long_table_shows_each_cid_without_the_column() {
        let (mut table, mut text) = (Table::within(&[NAME, CID], 16), String::new());
        for number in 0..MEASURED_ROWS + 2 {
            table.row([(number % MEASURED_ROWS).to_string(), "c".repeat(12)]);
            text += &table.ready();
        }
        assert!(text.starts_with("NAME\n0\n  cccc"), "{text}");
        assert_eq!(text.matches("\n  c").count(), MEASURED_ROWS + 2);
    }

    #[test]
    fn rows_become_paragraphs_if_no_column_gives_way() {
        let rows = [["blog", "k51qzi5uqu"], ["shop", ""]].map(|row| row.map(str::to_owned).into());
        let columns: [Column; 2] = [("NAME", Align::Left, &[]), ("ID", Align::Left, &[])];
        let text = |width| Table::of(&columns, width, rows.clone().into_iter());
        assert_eq!(text(16), "NAME  ID\nblog  k51qzi5uqu\nshop\n");
        assert_eq!(text(15), "NAME  blog\nID    k51qzi5uqu\n\nNAME  shop\n");
    }

    #[test]
    fn shortened_names_keep_their_ends() {
        let rows = ["holiday-photos-of-anna@12", "写真写真写真写真写真1"];
        let rows = rows.map(|name| vec![name.to_owned()]).into_iter();
        assert_eq!(
            Table::of(&[NAME], 14, rows),
            "NAME\nholida…anna@12\n写真写…真写真1\n"
        );
    }

    #[test]
    fn long_table_is_printed_while_it_grows() {
        let mut table = Table::within(&[NAME], 80);
        let mut printed = |rows: usize| {
            (0..rows)
                .map(|_| {
                    table.row(["a".to_owned()]);
                    table.ready().lines().count()
                })
                .sum::<usize>()
        };
        assert_eq!(
            [printed(MEASURED_ROWS - 1), printed(1), printed(1)],
            [0, MEASURED_ROWS + 1, 1]
        );
    }
}
