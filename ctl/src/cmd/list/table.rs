//! Tables of spreadsheets and hosted services (CSV).
//!
//! The first row with a CID determines the separator and the column of the CIDs. The heading above it
//! determines the other columns, and each row below the heading counts. `--columns` selects the columns
//! of all other tables.

use std::{
    io::{self, BufRead},
    str::FromStr,
};

use csv_core::{ReadRecordResult, ReaderBuilder};
use ipfs_cluster_protocol::api::{
    error::truncate_for_error,
    link::{ContentLink, path_with_blank_end},
};
use serde_json::Map;

use super::{
    Entry, InvalidLine, LINE_BYTES_MAX, ListError, Sink, Unread, is_link,
    options::PinOption,
    row::{self, DELETED_KEY},
    unread::{has_cid, has_cid_shape, resembles_cid},
};

const SEPARATORS: [u8; 3] = [b'\t', b';', b','];
/// Headings of CIDs and of names, in lower case and without other characters than letters and digits.
const CID_HEADINGS: [&str; 8] = [
    "cid",
    "ipfscid",
    "ipfspinhash",
    "ipfshash",
    "hash",
    "pincid",
    "rootcid",
    "root",
];
const NAME_HEADINGS: [&str; 6] = [
    "name",
    "pinname",
    "filename",
    "file",
    "title",
    "metadataname",
];
/// Normalized words in a row of units.
const UNITS: &str = "b kb mb gb tb kib mib gib tib bytes text string number date utc";
/// Keys of a pin object that make a pin stronger or weaker.
pub(in crate::cmd) const OPTIONS: [&str; 4] = [
    "replication_factor_min",
    "replication_factor_max",
    "mode",
    "expire_at",
];

/// Columns of CID and name, as numbers or headings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::cmd) struct Columns {
    cid: String,
    name: Option<String>,
}

impl FromStr for Columns {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut columns = text.split(',').map(|column| column.trim().to_owned());
        match (columns.next(), columns.next(), columns.next()) {
            (Some(cid), name, None) if !cid.is_empty() => Ok(Self { cid, name }),
            _ => Err("use the columns of CID and name, such as 1,2 or Hash,Title"),
        }
    }
}

/// Columns of a table that a command reads.
#[derive(Debug, Clone, Copy)]
pub(in crate::cmd) struct ColumnSelection<'a> {
    /// Columns that the user selected.
    pub(in crate::cmd) columns: Option<&'a Columns>,
    pub(in crate::cmd) needs_names: bool,
    /// Whether the columns for deletions count, as in the export of a service.
    pub(in crate::cmd) is_export: bool,
}

/// Format of a table.
#[derive(Debug)]
pub(super) struct Table {
    separator: u8,
    cid: usize,
    name: Option<usize>,
    options: Vec<(usize, PinOption)>,
    /// Columns that mark a row as deleted.
    deleted: Vec<usize>,
    titles: Vec<String>,
    /// Position of the heading among the rows.
    heading: Option<usize>,
    /// Whether the command uses more than the CIDs.
    needs_names: bool,
    /// Whether a column that is not read may have the names.
    may_hide_names: bool,
}

/// Returns whether a line is the heading of a list with one column.
pub(super) fn is_cid_heading(line: &str) -> bool {
    cid_heading_rank(line).is_some()
}

/// Returns whether a line has several columns, one of them with a heading of CIDs.
pub(super) fn is_heading_row(line: &[u8]) -> bool {
    let titles = Vec::from_iter(line.split(|byte| SEPARATORS.contains(byte)));
    let is_known = |title: &&[u8]| str::from_utf8(title).is_ok_and(is_cid_heading);
    !line.trim_ascii_start().starts_with(b"#") && titles.len() > 1 && titles.iter().any(is_known)
}

/// Returns the priority of a heading of CIDs, starting with 0.
pub(super) fn cid_heading_rank(heading: &str) -> Option<usize> {
    let heading = normalize(heading);
    CID_HEADINGS.iter().position(|known| *known == heading)
}

/// Returns the priority of a heading of names, starting with 0.
pub(in crate::cmd) fn name_heading_rank(heading: &str) -> Option<usize> {
    let heading = normalize(heading);
    NAME_HEADINGS.iter().position(|known| *known == heading)
}

/// Returns the letters and digits of a heading in lower case.
pub(super) fn normalize(heading: &str) -> String {
    let chars = heading.chars().filter(|c| c.is_alphanumeric());
    chars.flat_map(char::to_lowercase).collect()
}

/// Returns the rows up to the first one with a CID, or nothing if no field is a CID.
fn first_rows(start: &[u8], separator: u8) -> Vec<Vec<String>> {
    let mut rows = Rows::new(start, separator);
    let mut found = Vec::new();
    // Text in memory cannot fail.
    while let Ok(Some(row)) = rows.next() {
        let fields = row.fields.iter();
        let row: Vec<String> = fields
            .map(|field| String::from_utf8_lossy(field).into_owned())
            .collect();
        let has_cid = row.iter().any(|field| is_link(field));
        found.push(row);
        if has_cid {
            return found;
        }
    }
    Vec::new()
}

/// Row of a table. The fields have no spaces around them, apart from those in the name of a file.
struct Row {
    /// Line at which the row starts.
    number: u64,
    fields: Vec<Vec<u8>>,
}

/// Parser of the rows in a file.
struct Rows<R> {
    file: R,
    parser: csv_core::Reader,
    /// Fields of the current row, without separators.
    text: Vec<u8>,
    ends: Vec<usize>,
}

impl<R: BufRead> Rows<R> {
    fn new(file: R, separator: u8) -> Self {
        Self {
            file,
            parser: ReaderBuilder::new().delimiter(separator).build(),
            text: vec![0; 1024],
            ends: vec![0; 64],
        }
    }

    fn next(&mut self) -> io::Result<Option<Row>> {
        let (mut text_len, mut fields, mut number) = (0, 0, None);
        loop {
            let mut input = self.file.fill_buf()?;
            // The number of a row does not include the empty lines before it.
            let blank = input
                .iter()
                .take_while(|byte| b"\r\n".contains(byte))
                .count();
            match number {
                None if blank > 0 => input = input.get(..blank).unwrap_or_default(),
                None => number = Some(self.parser.line()),
                Some(_) => {}
            }
            let free = (&mut self.text[text_len..], &mut self.ends[fields..]);
            let (result, read, written, ended) = self.parser.read_record(input, free.0, free.1);
            self.file.consume(read);
            text_len += written;
            fields += ended;
            match result {
                ReadRecordResult::InputEmpty => {}
                ReadRecordResult::OutputFull | ReadRecordResult::OutputEndsFull
                    if self.text.len() >= LINE_BYTES_MAX || self.ends.len() >= LINE_BYTES_MAX =>
                {
                    let number = number.unwrap_or_default();
                    let text = format!("line {number}: the row is too long; check its quotes");
                    return Err(io::Error::other(text));
                }
                ReadRecordResult::OutputFull => self.text.resize(self.text.len() * 2, 0),
                ReadRecordResult::OutputEndsFull => self.ends.resize(self.ends.len() * 2, 0),
                ReadRecordResult::End => return Ok(None),
                ReadRecordResult::Record => break,
            }
        }
        let ends = self.ends.iter().take(fields);
        let starts = std::iter::once(&0).chain(ends.clone());
        let fields = starts.zip(ends).map(|(start, end)| {
            let field = self.text.get(*start..*end).unwrap_or_default();
            let path = str::from_utf8(field).ok().and_then(path_with_blank_end);
            path.map_or(field.trim_ascii(), str::as_bytes).to_vec()
        });
        Ok(Some(Row {
            number: number.unwrap_or_default(),
            fields: fields.collect(),
        }))
    }
}

/// Finds the format of a table. `start` contains the lines up to the first one with a CID. Returns
/// `None` for other lists.
pub(super) fn find(
    start: &[Vec<u8>],
    selection: ColumnSelection<'_>,
) -> Result<Option<Table>, ListError> {
    let start = start.concat();
    let tables = SEPARATORS.map(|separator| (separator, first_rows(&start, separator)));
    let width = |rows: &[Vec<String>]| rows.last().map_or(0, Vec::len);
    let widest = tables.into_iter().max_by_key(|(_, rows)| width(rows));
    let Some((separator, mut rows)) = widest else {
        return Ok(None);
    };
    let Some(mut row) = rows.pop() else {
        return Ok(None);
    };
    remove_empty_end(&mut row);
    rows.iter_mut().for_each(remove_empty_end);
    let is_cid = |at: &usize| is_link(&row[*at]) || has_cid_shape(&row[*at]);
    let cids: Vec<usize> = (0..row.len()).filter(is_cid).collect();
    let heading = find_heading(&rows, &cids, row.len(), selection.columns);
    let fields = row.iter().filter(|field| !field.is_empty()).count();
    // A list without a heading, whose lines are CIDs, or CIDs with a name after a tab.
    let is_list =
        heading.is_none() && (cids.len() == fields || separator == b'\t' && row.len() == 2);
    if selection.columns.is_none() && is_list {
        return Ok(None);
    }
    let table = Headings {
        separator,
        titles: heading.map(|at| rows.swap_remove(at)).unwrap_or_default(),
        position: heading,
        first: row,
    };
    table.select(&cids, selection).map(Some)
}

/// Returns the position of the heading among the rows above the first valid CID. Titles can precede
/// the heading. Units, and rows with a damaged or missing CID, can follow it.
fn find_heading(
    rows: &[Vec<String>],
    cids: &[usize],
    width: usize,
    columns: Option<&Columns>,
) -> Option<usize> {
    let is_known = |title: &String| {
        is_cid_heading(title)
            || columns.is_some_and(|c| {
                c.cid.parse::<usize>().is_err() && title.eq_ignore_ascii_case(&c.cid)
            })
    };
    let ranks = rows.iter().enumerate().filter_map(|(at, row)| {
        let above_cids = || cids.iter().filter_map(|at| row.get(*at));
        let rank = [
            above_cids().any(is_known),
            row.iter().any(is_known),
            row.len() >= width,
            row.iter().any(|title| name_heading_rank(title).is_some()),
        ];
        let is_data =
            above_cids().any(|text| resembles_cid(text)) || row.iter().any(|text| has_cid(text));
        (row.len() > 1 && !is_data).then_some((rank, at))
    });
    // The first of equal rows wins, so that the others are errors instead of titles.
    ranks.rev().max_by_key(|(rank, _)| *rank).map(|(_, at)| at)
}

fn is_unit(text: &str) -> bool {
    let unit = normalize(text);
    let is_enclosed = text.starts_with(['(', '[']) && text.ends_with([')', ']']);
    unit.is_empty()
        || is_enclosed && !resembles_cid(text)
        || UNITS.split(' ').any(|known| known == unit)
}

/// Removes the columns to the right of a table that some spreadsheets write.
fn remove_empty_end(row: &mut Vec<String>) {
    let end = row.iter().rposition(|field| !field.is_empty());
    row.truncate(end.map_or(0, |end| end + 1));
}

/// Headings of a table, which are empty if the table has none.
struct Headings {
    separator: u8,
    titles: Vec<String>,
    /// Position among the rows.
    position: Option<usize>,
    /// First row with a CID.
    first: Vec<String>,
}

impl Headings {
    fn select(self, cids: &[usize], selection: ColumnSelection<'_>) -> Result<Table, ListError> {
        let mut may_hide_names = false;
        let (cid, name) = match selection.columns {
            Some(columns) => {
                let name = columns.name.as_deref().filter(|name| !name.is_empty());
                let name = name.map(|name| self.number(name)).transpose()?;
                (self.number(&columns.cid)?, name)
            }
            None => {
                let cid = self.cid_column(cids)?;
                match self.name_column(cid) {
                    Err(_) if !selection.needs_names => {
                        may_hide_names = true;
                        (cid, None)
                    }
                    name => (cid, name?),
                }
            }
        };
        let others = self.titles.iter().enumerate();
        let others =
            others.filter(|(at, _)| selection.needs_names && *at != cid && Some(*at) != name);
        let options = others.filter_map(|(at, title)| Some((at, PinOption::of_heading(title)?)));
        let deleted = self.titles.iter().enumerate();
        let deleted = deleted.filter(|(_, title)| selection.is_export && row::is_deletion(title));
        Ok(Table {
            deleted: deleted.map(|(at, _)| at).collect(),
            separator: self.separator,
            cid,
            name,
            options: options.collect(),
            heading: self.position,
            needs_names: selection.needs_names,
            may_hide_names,
            titles: self.titles,
        })
    }

    fn width(&self) -> usize {
        self.first.len().max(self.titles.len())
    }

    /// Returns the column of the CIDs. A damaged CID in the first row must not select another column.
    fn cid_column(&self, cids: &[usize]) -> Result<usize, ListError> {
        let known = self.known(&CID_HEADINGS).filter(|at| {
            let text = self.first.get(*at).map_or("", String::as_str);
            // Such columns can also have checksums, directories or customer IDs.
            let is_other =
                text.parse::<u64>().is_ok() || self.known(&row::AMBIGUOUS_KEYS) == Some(*at);
            cids.contains(at) || !is_other
        });
        match (known, cids) {
            (Some(cid), _) | (None, &[cid]) => Ok(cid),
            _ => Err(self.ambiguous("several columns have CIDs")),
        }
    }

    /// Returns the column with the first known heading.
    fn known(&self, headings: &[&str]) -> Option<usize> {
        let titles: Vec<String> = self.titles.iter().map(|title| normalize(title)).collect();
        headings
            .iter()
            .find_map(|heading| titles.iter().position(|title| title == heading))
    }

    /// Returns the column of the names. Only a table of CIDs and options has none.
    fn name_column(&self, cid: usize) -> Result<Option<usize>, ListError> {
        if let Some(name) = self.known(&NAME_HEADINGS).filter(|name| *name != cid) {
            return Ok(Some(name));
        }
        let mut titles = self.titles.iter().enumerate();
        let is_known =
            titles.all(|(at, title)| at == cid || PinOption::of_heading(title).is_some());
        match (self.first.len(), self.titles.is_empty()) {
            (_, false) if is_known => Ok(None),
            (0 | 1, _) => Ok(None),
            (2, true) => Ok(Some(1 - cid)),
            _ => Err(self.ambiguous("the column of the names is unknown")),
        }
    }

    /// Returns the column with this heading or number.
    fn number(&self, column: &str) -> Result<usize, ListError> {
        let titles = self.titles.iter();
        let found = { titles }.position(|title| title.eq_ignore_ascii_case(column));
        let number = || column.parse::<usize>().ok()?.checked_sub(1);
        let found = found.or_else(|| number().filter(|at| *at < self.width()));
        found.ok_or_else(|| self.ambiguous(&format!("the table has no column {column:?}")))
    }

    fn ambiguous(&self, problem: &str) -> ListError {
        let columns = (0..self.width()).map(|at| match self.titles.get(at) {
            Some(title) if !title.is_empty() => format!("{} {title:?}", at + 1),
            _ => (at + 1).to_string(),
        });
        let columns: Vec<String> = columns.collect();
        ListError::Columns(format!("{problem}; the columns are {}", columns.join(", ")))
    }
}

impl Table {
    /// Reads all rows. Returns the parts that the sink did not get.
    pub(super) fn read(&self, file: impl BufRead, sink: Sink<'_>) -> Result<Unread, ListError> {
        let mut rows = Rows::new(file, self.separator);
        let (mut unread, mut has_started, mut count) = (Unread::default(), false, 0);
        while let Some(Row { number, fields }) = rows.next()? {
            let at = count;
            count += 1;
            if self.swallows_rows(&fields) {
                let message = "a quotation mark is not closed, so a field contains further rows";
                sink(number, Err(InvalidLine::new("", message)))?;
            } else if self.heading == Some(at) {
                if !self
                    .titles
                    .iter()
                    .any(|title| is_cid_heading(title) || name_heading_rank(title).is_some())
                {
                    unread.add_title(number, &fields);
                }
            } else if !self.is_blank(&fields) {
                if !has_started && self.is_title(at, &fields) {
                    unread.add_title(number, &fields);
                    continue;
                }
                has_started |= self.heading.is_none_or(|heading| at > heading);
                let entry = self.entry(&fields, &mut unread);
                unread.add_entry(&entry);
                if self.heading.is_none() {
                    unread.add_name(&entry);
                }
                sink(number, entry)?;
            }
        }
        // Without a column of names, an unused one may have them.
        if !self.needs_names && self.name.is_some() {
            unread.columns.clear();
        }
        Ok(unread)
    }

    /// Returns whether a row is empty or a comment. `#1` can be a name, and `#REF!` a lost CID.
    fn is_blank(&self, row: &[Vec<u8>]) -> bool {
        let comment = row.first().and_then(|first| first.strip_prefix(b"#"));
        let comment = comment.filter(|_| self.cid == 0 || row.len() == 1);
        comment
            .is_some_and(|text| text.starts_with(b" ") || is_link(&String::from_utf8_lossy(text)))
            || row.iter().all(Vec::is_empty)
    }

    /// Returns whether a row above the first entry is a title or has the units of the columns.
    fn is_title(&self, at: usize, row: &[Vec<u8>]) -> bool {
        let mut texts = row.iter().map(|field| String::from_utf8_lossy(field));
        match self.heading {
            Some(heading) if at > heading => at == heading + 1 && texts.all(|text| is_unit(&text)),
            _ => !texts.enumerate().any(|(at, text)| {
                is_link(&text) || has_cid(&text) || at == self.cid && resembles_cid(&text)
            }),
        }
    }

    /// Returns whether a further line of a field has a CID in the column of the CIDs.
    fn swallows_rows(&self, row: &[Vec<u8>]) -> bool {
        let mut lines = row.iter().flat_map(|f| f.split(|b| *b == b'\n').skip(1));
        lines.any(|line| {
            let field = line.split(|byte| *byte == self.separator).nth(self.cid);
            let field = String::from_utf8_lossy(field.unwrap_or_default());
            is_link(field.trim().trim_matches('"'))
        })
    }

    fn entry(&self, row: &[Vec<u8>], unread: &mut Unread) -> Result<Entry, InvalidLine> {
        let field = |at: usize| {
            let text = std::str::from_utf8(row.get(at).map_or(&[][..], Vec::as_slice));
            text.map_err(|_| InvalidLine::new("", "the row is not UTF-8; save the table as UTF-8"))
        };
        let cid = field(self.cid)?;
        if cid.is_empty() {
            return Err(InvalidLine::new("", "the row has no CID"));
        }
        let link: ContentLink = cid
            .parse()
            .map_err(|e| InvalidLine::new(&truncate_for_error(cid), e))?;
        let mut keys = Map::new();
        let name = self.name.map(field).transpose()?;
        // An unpin with an empty name spares pins with several names.
        let name = name.or(self.may_hide_names.then_some(""));
        if let Some(name) = name.filter(|name| !(name.is_empty() && self.needs_names)) {
            keys.insert("name".to_owned(), name.into());
        }
        for at in &self.deleted {
            if row::marks_deletion(field(*at)?) {
                keys.insert(DELETED_KEY.to_owned(), true.into());
                return Ok(Entry::Link(link, keys));
            }
        }
        for (at, text) in row.iter().enumerate() {
            if text.is_empty()
                || at == self.cid
                || Some(at) == self.name
                || self.deleted.contains(&at)
            {
                continue;
            }
            let title = self.titles.get(at).map_or("", String::as_str);
            let is_used = match self.options.iter().find(|(column, _)| *column == at) {
                Some((_, option)) => option.read(title, field(at)?, &mut keys),
                None => Ok(false),
            };
            if !is_used.map_err(|e| InvalidLine::new(cid, e))? {
                unread.add_field(at, title, &String::from_utf8_lossy(text));
            }
        }
        Ok(Entry::Link(link, keys))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{A, B, read_with};

    fn read(file: &str) -> Result<Vec<String>, String> {
        read_with(file.as_bytes(), None)
    }

    #[test]
    fn columns_are_found_by_their_headings() {
        for file in [
            format!("cid,name,date,size\n{A},photos,2026-03-04,1024\n{B},,2026-03-05,7\n"),
            format!("\u{feff}\"Name\";\"CID\";\"Size\"\r\n\"photos\";\"{A}\";\"2\"\r\n;{B};3\r\n"),
            format!(
                "My pins\t\t\n\t\t\nfile_name\tsize\tipfs_pin_hash\nphotos\t1\t/ipfs/{A}\n\t2\t{B}\n"
            ),
            format!("Name,CID,Size\n,,MB\nphotos,{A},1\n,{B},2\n"),
            format!("sep=;\nName;CID;Parent\nphotos;{A};{B}\n;{B};{A}\n"),
        ] {
            let found = read(&file).unwrap();
            assert_eq!(found.len(), 2, "{found:?}");
            assert!(
                found[0].ends_with(&format!(" {A} name=\"photos\"")),
                "{found:?}"
            );
            assert!(found[1].ends_with(&format!(" {B}")), "{found:?}");
        }
    }

    #[test]
    fn quotes_line_ends_and_options_are_read() {
        let file = format!(
            "Name,cid,expire_at,replication_factor_min\n\"a \"\"b\"\",\nc\",{A},2030-01-01T00:00:00Z,2\n\nsum,,,\nx,{B}\n"
        );
        let expected = [
            format!(
                "2 {A} name=\"a \\\"b\\\",\\nc\" expire_at=\"2030-01-01T00:00:00Z\" replication_factor_min=2"
            ),
            "5 error : the row has no CID".to_owned(),
            format!("6 {B} name=\"x\""),
        ];
        assert_eq!(read(&file).unwrap(), expected);
    }

    #[test]
    fn table_without_heading_has_cid_and_name() {
        let expected = [format!("1 {A} name=\"a\""), format!("2 {B} name=\"b c\"")];
        assert_eq!(read(&format!("{A},a\n{B},b c\n")).unwrap(), expected);
        assert_eq!(read(&format!("a;{A}\nb c;{B}\n")).unwrap(), expected);
        assert_eq!(read(&format!("{A}\ta\n{B}\tb c\n")).unwrap(), expected);
    }

    #[test]
    fn ambiguous_table_names_its_columns() {
        let unknown = format!("cid;Bezeichnung;Bytes\n{A};photos;1\n");
        let error = "the column of the names is unknown; the columns are 1 \"cid\", 2 \"Bezeichnung\", 3 \"Bytes\"";
        assert_eq!(read(&unknown).unwrap_err(), error);
        let error = "the column of the names is unknown; the columns are 1, 2, 3";
        assert_eq!(read(&format!("{A},a,b\n")).unwrap_err(), error);
        let several = format!("new,old,name\n{A},{B},x\n");
        assert!(
            read(&several)
                .unwrap_err()
                .starts_with("several columns have CIDs")
        );

        let with = |file: &str, columns| read_with(file.as_bytes(), Some(columns));
        for columns in ["cid,bezeichnung", "1,2"] {
            assert_eq!(
                with(&unknown, columns).unwrap(),
                [format!("2 {A} name=\"photos\"")]
            );
        }
        assert_eq!(with(&unknown, "CID").unwrap(), [format!("2 {A}")]);
        assert_eq!(
            with(&several, "old,3").unwrap(),
            [format!("2 {B} name=\"x\"")]
        );
        assert!(
            with(&unknown, "4")
                .unwrap_err()
                .starts_with("the table has no column \"4\"")
        );
    }

    #[test]
    fn damaged_first_row_is_an_error() {
        let (cut, headless) = (&A[..45], &A[1..]);
        for (line, file) in [
            (2, format!("cid,name\n{cut},a\n{B},b")),
            (2, format!("cid,name\n,a\n{B},b")),
            (2, format!("cid,name\n#REF!,root\n{B},b")),
            (2, format!("name,image\nfile,pending\nb,{B}")),
            (2, format!("cid,name,old\nx,a,{A}\n{B},b,{A}")),
            (1, format!("{headless},a\n{B},b")),
            (1, format!("{cut}\n{B},b")),
            (1, format!("{cut}\ta\n{B}\tb")),
            (1, format!("{B},{cut}\n{B} b")),
            (1, format!("{B} {cut}\n{B} b")),
        ] {
            let found = read(&file).unwrap();
            assert!(
                found[0].starts_with(&format!("{line} error")),
                "{file}: {found:?}"
            );
            assert_eq!(
                found[1..],
                [format!("{} {B} name=\"b\"", line + 1)],
                "{file}"
            );
        }
    }

    #[test]
    fn only_a_path_keeps_its_blanks() {
        for (file, expected) in [
            (
                format!("cid,name\n {A}/x , a \n"),
                format!("2 {A}/x  name=\"a\""),
            ),
            (
                format!("name;cid\r\na;\"{A}/x \"\r\n"),
                format!("2 {A}/x  name=\"a\""),
            ),
            (
                format!("cid,name\n {A} , a \n"),
                format!("2 {A} name=\"a\""),
            ),
            (format!("{A}/x y \ta\n"), format!("1 {A}/x y  name=\"a\"")),
            (format!("cid\n\"{A}/x y \"\n"), format!("2 {A}/x y ")),
            (
                format!("cid\n\"{A}/x \"\"y\"\" z\"\n"),
                format!("2 {A}/x \"y\" z"),
            ),
            (format!("cid\r\n{A}/x y \r\n"), format!("2 {A}/x y ")),
            (format!("cid\n{A} a\n"), format!("2 {A} name=\"a\"")),
            (format!("# root\n{A}/x a\n"), format!("2 {A}/x name=\"a\"")),
            (
                format!("cid\nhttps://gateway.test/ipfs/{A}/x%20y?k=v a\n"),
                format!("2 {A}/x y name=\"a\""),
            ),
            (format!("{A}/x \t\r\n"), format!("1 {A}/x ")),
            (format!("[\"{A}/x y\"]\n"), format!("1 {A}/x y")),
            (format!("\t{A}/x y\t\n"), format!("1 {A}/x y")),
            (format!("{A}/x y\ta\t\n"), format!("1 {A}/x y name=\"a\"")),
            (format!("{A}/x a\n"), format!("1 {A}/x name=\"a\"")),
        ] {
            assert_eq!(read(&file).unwrap(), [expected], "{file}");
        }
    }

    #[test]
    fn comments_in_tables_are_no_rows() {
        let found = read(&format!("cid,name\n# {A},a\n{B},\n#{A},a\n"));
        assert_eq!(found.unwrap(), [format!("3 {B}")]);
    }
}
