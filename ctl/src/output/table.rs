//! Tables with aligned columns.

use console::measure_text_width;
pub(crate) use ipfs_cluster_protocol::api::input::printable;
use ipfs_cluster_protocol::id::PeerId;

/// Alignment of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Align {
    Left,
    Right,
}

/// Table with headings. Cells can have ANSI colors.
#[derive(Debug)]
pub(crate) struct Table {
    columns: Vec<Align>,
    rows: Vec<Vec<String>>,
}

impl Table {
    /// Creates a table with these headings.
    pub(crate) fn new(columns: &[(&str, Align)]) -> Self {
        Self {
            columns: columns.iter().map(|(_, align)| *align).collect(),
            rows: vec![columns.iter().map(|(name, _)| (*name).to_owned()).collect()],
        }
    }

    /// Adds a row with a cell for each column.
    pub(crate) fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        self.rows.push(cells.into_iter().collect());
    }

    /// Returns the lines of the table.
    pub(crate) fn render(&self) -> String {
        let widths: Vec<usize> = (0..self.columns.len())
            .map(|at| {
                let cells = self.rows.iter().filter_map(|row| row.get(at));
                cells
                    .map(|cell| measure_text_width(cell))
                    .max()
                    .unwrap_or(0)
            })
            .collect();
        let mut out = String::new();
        for row in &self.rows {
            let cells = row.iter().zip(&self.columns).zip(&widths);
            let padded = cells.map(|((cell, align), width)| {
                let padding = " ".repeat(width - measure_text_width(cell));
                match align {
                    Align::Left => format!("{cell}{padding}"),
                    Align::Right => format!("{padding}{cell}"),
                }
            });
            out.push_str(padded.collect::<Vec<_>>().join("  ").trim_end());
            out.push('\n');
        }
        out
    }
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
}
