//! Tables of spreadsheets and hosted services (CSV).
//!
//! The first row with a CID determines the separator and the column of the CIDs. The row before it is
//! the heading, which determines the column of the names. `--columns` selects the columns of all other
//! tables.

use std::{
    io::{self, BufRead},
    str::FromStr,
};

use csv_core::{ReadRecordResult, ReaderBuilder};
use ipfs_cluster_protocol::api::{error::truncate_for_error, link::ContentLink};
use serde_json::{Map, Value};

use super::{
    Entry, InvalidLine, LINE_BYTES_MAX, ListError, Sink, is_link,
    row::{self, DELETED_KEY},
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
/// Keys of a pin object that a table can contain.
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
    /// Whether the columns for deletions and metadata count, as in the export of a service.
    pub(in crate::cmd) is_export: bool,
}

/// Format of a table.
#[derive(Debug)]
pub(super) struct Table {
    separator: u8,
    cid: usize,
    name: Option<usize>,
    options: Vec<(usize, &'static str)>,
    /// Columns that mark a row as deleted.
    deleted: Vec<usize>,
    /// Column with metadata in JSON.
    metadata: Option<usize>,
    /// Heading of the CIDs, if each later row with a text in this column counts.
    cid_heading: Option<String>,
}

/// Returns whether a line is the heading of a list with one column.
pub(super) fn is_cid_heading(line: &str) -> bool {
    cid_heading_rank(line).is_some()
}

/// Returns the priority of a heading of CIDs, starting with 0.
pub(super) fn cid_heading_rank(heading: &str) -> Option<usize> {
    let heading = normalize(heading);
    CID_HEADINGS.iter().position(|known| *known == heading)
}

/// Returns the priority of a heading of names, starting with 0.
pub(super) fn name_heading_rank(heading: &str) -> Option<usize> {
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

/// Row of a table. The fields have no spaces around them.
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
            field.trim_ascii().to_vec()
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
    rows.retain(|row| row.len() > 1);
    // A row with units can follow the heading.
    let known = |row: &Vec<String>| row.iter().any(|title| is_cid_heading(title));
    let heading = rows.iter().rposition(known).or(rows.len().checked_sub(1));
    let heading = heading.map(|at| rows.swap_remove(at));
    let is_cid = |at: &usize| is_link(&row[*at]);
    let cids: Vec<usize> = (0..row.len()).filter(is_cid).collect();
    let fields = row.iter().filter(|field| !field.is_empty()).count();
    // A list without a heading, whose lines are CIDs, or CIDs with a name after a tab.
    let is_list =
        heading.is_none() && (cids.len() == fields || separator == b'\t' && row.len() == 2);
    if selection.columns.is_none() && is_list {
        return Ok(None);
    }
    let table = Headings {
        separator,
        titles: heading.unwrap_or_default(),
        width: row.len(),
    };
    table.select(&cids, selection).map(Some)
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
    width: usize,
}

impl Headings {
    fn select(self, cids: &[usize], selection: ColumnSelection<'_>) -> Result<Table, ListError> {
        let (cid, name) = match selection.columns {
            Some(columns) => {
                let name = columns.name.as_deref().filter(|name| !name.is_empty());
                let name = name.map(|name| self.number(name)).transpose()?;
                (self.number(&columns.cid)?, name)
            }
            None => {
                let cid = match cids {
                    [cid] => *cid,
                    several => self
                        .known(&CID_HEADINGS)
                        .filter(|cid| several.contains(cid))
                        .ok_or_else(|| self.ambiguous("several columns have CIDs"))?,
                };
                let name = selection.needs_names.then(|| self.name_column(cid));
                (cid, name.transpose()?.flatten())
            }
        };
        let options = OPTIONS.into_iter().filter_map(|key| {
            let at = self.titles.iter().position(|title| title == key)?;
            Some((at, key))
        });
        let deleted = self.titles.iter().enumerate();
        let deleted = deleted.filter(|(_, title)| selection.is_export && row::is_deletion(title));
        let metadata = self.known(&["keyvalues", "metadatakeyvalues"]);
        let cid_heading = self.titles.get(cid).filter(|_| selection.is_export);
        Ok(Table {
            cid_heading: cid_heading.cloned(),
            deleted: deleted.map(|(at, _)| at).collect(),
            metadata: metadata.filter(|_| selection.is_export),
            separator: self.separator,
            cid,
            name,
            options: options.collect(),
        })
    }

    /// Returns the column with the first known heading.
    fn known(&self, headings: &[&str]) -> Option<usize> {
        let titles: Vec<String> = self.titles.iter().map(|title| normalize(title)).collect();
        headings
            .iter()
            .find_map(|heading| titles.iter().position(|title| title == heading))
    }

    /// Returns the column of the names. Only a table with a single column has none.
    fn name_column(&self, cid: usize) -> Result<Option<usize>, ListError> {
        if let Some(name) = self.known(&NAME_HEADINGS).filter(|name| *name != cid) {
            return Ok(Some(name));
        }
        match (self.width, self.titles.is_empty()) {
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
        let found = found.or_else(|| number().filter(|at| *at < self.width));
        found.ok_or_else(|| self.ambiguous(&format!("the table has no column {column:?}")))
    }

    fn ambiguous(&self, problem: &str) -> ListError {
        let columns = (0..self.width).map(|at| match self.titles.get(at) {
            Some(title) if !title.is_empty() => format!("{} {title:?}", at + 1),
            _ => (at + 1).to_string(),
        });
        let columns: Vec<String> = columns.collect();
        ListError::Columns(format!("{problem}; the columns are {}", columns.join(", ")))
    }
}

impl Table {
    /// Reads all rows. Skips those before the first CID, or before the heading of an export.
    pub(super) fn read(&self, file: impl BufRead, sink: Sink<'_>) -> Result<(), ListError> {
        let mut rows = Rows::new(file, self.separator);
        let (mut has_heading, mut has_started) = (false, false);
        while let Some(Row { number, fields }) = rows.next()? {
            let entry = self.entry(&fields);
            if !has_started {
                let cid = String::from_utf8_lossy(fields.get(self.cid).map_or(&[], Vec::as_slice));
                let is_heading = self.cid_heading.as_deref() == Some(&cid);
                has_started = is_link(&cid) || has_heading && !is_heading && !cid.is_empty();
                has_heading |= is_heading;
            }
            if self.swallows_rows(&fields) {
                let message = "a quotation mark is not closed, so a field contains further rows";
                sink(number, Err(InvalidLine::new("", message)))?;
            } else if has_started && fields.iter().any(|field| !field.is_empty()) {
                sink(number, entry)?;
            }
        }
        Ok(())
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

    fn entry(&self, row: &[Vec<u8>]) -> Result<Entry, InvalidLine> {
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
        if let Some(name) = self.name.map(field).transpose()?.filter(|n| !n.is_empty()) {
            keys.insert("name".to_owned(), name.into());
        }
        for (at, key) in &self.options {
            let text = field(*at)?;
            if !text.is_empty() {
                let number = text.parse::<i64>().map(Value::from);
                keys.insert((*key).to_owned(), number.unwrap_or_else(|_| text.into()));
            }
        }
        for at in &self.deleted {
            if row::marks_deletion(field(*at)?) {
                keys.insert(DELETED_KEY.to_owned(), true.into());
            }
        }
        if let Some(text) = self.metadata.map(field).transpose()?
            && let Ok(pairs) = serde_json::from_str::<Map<String, Value>>(text)
        {
            keys.insert("metadata".to_owned(), row::text_values(pairs.iter()).into());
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
                "2 {A} name=\"a \\\"b\\\",\\nc\" replication_factor_min=2 expire_at=\"2030-01-01T00:00:00Z\""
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
}
