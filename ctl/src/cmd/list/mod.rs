//! Reads lists of pins as people have them, for `--from` and `restore`.
//!
//! A list contains a CID or link per line with an optional name, several of them per line, a
//! [table](table) with columns, or the pin objects that `ipfs-cluster-ctl --enc json` prints. The
//! lines up to the first CID determine the format. [`export`] also reads the JSON of hosted services.
//!
//! **Invariant:** each row, column and CID is part of an entry, of an error, or of [`Unread`].

mod array;
mod date;
mod export;
mod objects;
mod options;
mod page;
mod row;
mod table;
mod unread;

use std::io::{self, BufRead, BufReader, Cursor, Read};

use ipfs_cluster_ctl::files::archives::starts_like_archive;
use ipfs_cluster_protocol::api::{
    export::{is_array as is_array_of_objects, without_array},
    input,
    link::ContentLink,
};
use serde_json::{Map, Value};

use self::objects::ObjectReader;
pub(super) use self::{
    export::read_export,
    page::ExportPage,
    row::{DELETED_KEY, pin_of_object, text_values},
    table::{ColumnSelection, Columns, OPTIONS, name_heading_rank},
    unread::Unread,
};
use crate::exit::CommandError;

/// Maximum length of a line or of a pin object in bytes.
pub(super) const LINE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum number of lines before the first CID.
const START_LINES_MAX: usize = 100;
/// Number of bytes that show whether a file is JSON.
const HEAD_BYTES: u64 = 4096;
/// Types that `ipfs pin ls` prints after each CID.
const KUBO_TYPES: [&str; 3] = ["recursive", "direct", "indirect"];

/// Pin of a list.
#[derive(Debug, PartialEq)]
pub(super) enum Entry {
    /// Pin object in JSON.
    Object(Vec<u8>),
    /// Content, and the other keys of its pin object.
    Link(ContentLink, Map<String, Value>),
}

impl Entry {
    fn named(link: ContentLink, name: &str) -> Self {
        let name = Some(name).filter(|name| !name.is_empty());
        let keys = name.map(|name| ("name".to_owned(), name.into()));
        Self::Link(link, keys.into_iter().collect())
    }
}

/// Line that is not a pin, with the text that should be a CID.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct InvalidLine {
    pub(super) cid: String,
    pub(super) message: String,
}

impl InvalidLine {
    pub(super) fn new(cid: &str, message: impl ToString) -> Self {
        Self {
            cid: cid.to_owned(),
            message: message.to_string(),
        }
    }
}

/// The receiver of the pins has ended.
#[derive(Debug)]
pub(super) struct Ended;

/// Receives the pins with the numbers of their lines.
pub(super) type Sink<'a> = &'a mut dyn FnMut(u64, Result<Entry, InvalidLine>) -> Result<(), Ended>;

/// Error of a list that cannot be read, or that has no unique meaning.
#[derive(Debug)]
pub(super) enum ListError {
    Ended,
    Read(io::Error),
    Columns(String),
}

impl ListError {
    /// Returns the error of the command. `prefix` precedes the cause.
    pub(super) fn into_error(self, prefix: &str) -> CommandError {
        let error =
            |cause: String| CommandError::local("reading the file", prefix.to_owned() + &cause);
        match self {
            Self::Ended => error("the reader has ended".to_owned()),
            Self::Read(e) => error(e.to_string()),
            Self::Columns(text) => {
                error(text).with_hint("select the columns of CID and name, such as `--columns 1,2`")
            }
        }
    }
}

impl From<Ended> for ListError {
    fn from(_: Ended) -> Self {
        Self::Ended
    }
}

impl From<io::Error> for ListError {
    fn from(error: io::Error) -> Self {
        Self::Read(error)
    }
}

/// Reads a list. Returns the parts that the sink did not get.
pub(super) fn read_list(
    file: impl Read,
    selection: ColumnSelection<'_>,
    sink: Sink<'_>,
) -> Result<Unread, ListError> {
    let (head, file) = decode_with_head(file)?;
    let has_objects = is_array_of_objects(&head);
    let mut file = BufReader::with_capacity(256 * 1024, without_array(file));
    let start = read_start(&mut file)?;
    if starts_like_archive(&start.concat()) {
        let text = "this is a CAR archive; name its file in `import`, or use `add --format car`";
        return Err(io::Error::other(text).into());
    }
    let first = start.last().map_or(&[][..], |line| line.trim_ascii_start());
    let is_array = first.starts_with(b"[");
    let is_json = is_array && array::entries(first, false).is_some();
    let table = match selection.columns.is_none() && is_json {
        true => None,
        false => table::find(&start, selection)?,
    };
    let file = Cursor::new(start.concat()).chain(file);
    if let Some(table) = table {
        return table.read(file, sink);
    }
    let (mut unread, mut kinds) = (Unread::default(), array::Kinds::default());
    let needs_names = selection.needs_names;
    read_lines(file, &start, is_array, needs_names, &mut |number, entry| {
        kinds.add(number, &entry);
        let entry = match entry {
            Ok(Entry::Object(json)) if selection.is_export => {
                let row = serde_json::from_slice(&json).ok();
                let pin = row.and_then(|row| row::read_row(&row, &mut unread));
                pin.unwrap_or(Ok(Entry::Object(json)))
            }
            Ok(Entry::Object(json)) if needs_names => options::respell(json).map(Entry::Object),
            entry => {
                unread.add_entry(&entry);
                unread.add_name(&entry);
                entry
            }
        };
        sink(number, entry)
    })?;
    if (is_array || has_objects) && !needs_names {
        kinds.check()?;
    }
    Ok(unread)
}

/// Returns the first bytes of a decoded file, and all of it. The first read of the decoder has only three bytes.
fn decode_with_head<R: Read>(file: R) -> io::Result<(Vec<u8>, impl Read + use<R>)> {
    let (mut file, mut head) = (input::file_reader(file), Vec::new());
    file.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
    Ok((head.clone(), Cursor::new(head).chain(file)))
}

/// Reads the lines up to the first one with a CID or an object.
fn read_start(file: &mut impl BufRead) -> io::Result<Vec<Vec<u8>>> {
    let mut lines = Vec::new();
    while lines.len() < START_LINES_MAX {
        let mut line = Vec::new();
        if Read::take(&mut *file, LINE_BYTES_MAX as u64).read_until(b'\n', &mut line)? == 0 {
            break;
        }
        let text = String::from_utf8_lossy(&line);
        let is_first =
            text.trim_start().starts_with(['{', '[']) || text.split(is_separator).any(is_link);
        let comment = text
            .strip_prefix('#')
            .and_then(|rest| rest.trim().split(is_separator).next());
        let is_first = is_first && !comment.is_some_and(is_link);
        let is_cut = line.len() == LINE_BYTES_MAX;
        lines.push(line);
        if is_first || is_cut {
            break;
        }
    }
    Ok(lines)
}

/// Returns whether a character separates the fields of a table or the CIDs on a line.
fn is_separator(c: char) -> bool {
    c.is_whitespace() || matches!(c, ',' | ';' | '"' | '\'' | '[' | ']')
}

fn is_link(text: &str) -> bool {
    !text.is_empty() && text.parse::<ContentLink>().is_ok()
}

/// Reads lines with CIDs, and objects.
fn read_lines(
    mut file: impl BufRead,
    start: &[Vec<u8>],
    is_array: bool,
    needs_names: bool,
    sink: Sink<'_>,
) -> Result<(), ListError> {
    let first = start.last().map(|line| String::from_utf8_lossy(line));
    let first = first.unwrap_or_default();
    let second_word = first.split_whitespace().nth(1).unwrap_or_default();
    let has_types = KUBO_TYPES.contains(&second_word);
    let (mut objects, mut is_column) = (ObjectReader::default(), false);
    let (mut number, mut line) = (0, Vec::new());
    while let Some(is_complete) = read_line(&mut file, &mut line)? {
        number += 1;
        if !is_complete {
            let message = format!("the line is longer than {LINE_BYTES_MAX} bytes");
            sink(number, Err(InvalidLine::new("", message)))?;
            continue;
        }
        // The unpin of a row with an empty name spares pins with several names.
        let is_row = !needs_names
            && !is_array
            && line
                .trim_ascii_start()
                .iter()
                .any(|byte| b",;\t".contains(byte));
        // Some old programs end lines with a carriage return only.
        let end = line.iter().rposition(|byte| !b"\r\n".contains(byte));
        let parts = line[..end.map_or(0, |at| at + 1)].split(|byte| *byte == b'\r');
        for (at, text) in parts.enumerate() {
            number += u64::from(at > 0);
            let rest = objects.read(number, trim_end(text.trim_ascii_start()), sink)?;
            // The heading of a list with one column.
            let is_heading = number < start.len() as u64
                && std::str::from_utf8(rest).is_ok_and(table::is_cid_heading);
            if let Some(mut entries) = is_array
                .then(|| array::entries(rest, needs_names))
                .flatten()
            {
                entries.try_for_each(|entry| sink(number, entry))?;
            } else if is_heading {
                is_column |= !rest.starts_with(b"#");
            } else if let Some(path) = is_column.then(|| path_in_cell(text)).flatten() {
                sink(number, Ok(Entry::named(path, "")))?;
            } else {
                read_text(number, rest, has_types, is_row, sink)?;
            }
        }
    }
    objects.finish(sink)?;
    Ok(())
}

/// Returns the path with spaces that fills a line below the heading of the only column. A URL has no spaces.
fn path_in_cell(line: &[u8]) -> Option<ContentLink> {
    let text = str::from_utf8(line.trim_ascii_start()).ok()?;
    let is_cell = !text.starts_with(is_separator)
        && !text.contains(['\t', ',', ';'])
        && !text.contains("://")
        && !text.split(' ').skip(1).any(is_link);
    let link = text.parse().ok().filter(|_| is_cell);
    let has_space = |path: &str| path.split('/').skip(3).any(|name| name.contains(' '));
    link.filter(|link: &ContentLink| has_space(&link.to_string()))
}

/// Removes the blanks at the end of a line, but not the tab after a path with spaces.
fn trim_end(line: &[u8]) -> &[u8] {
    let trimmed = line.trim_ascii_end();
    let tab = (trimmed.len()..line.len()).find(|at| line[*at] == b'\t');
    let has_path = |kept: &&[u8]| {
        str::from_utf8(kept)
            .ok()
            .and_then(split_delimited_path)
            .is_some()
    };
    tab.map(|at| &line[..=at])
        .filter(has_path)
        .unwrap_or(trimmed)
}

/// Reads a line that is not JSON.
fn read_text(
    number: u64,
    line: &[u8],
    has_types: bool,
    is_row: bool,
    sink: Sink<'_>,
) -> Result<(), Ended> {
    if line.is_empty() || line.starts_with(b"#") {
        return Ok(());
    }
    let Ok(text) = std::str::from_utf8(line) else {
        return sink(number, Err(InvalidLine::new("", "the line is not UTF-8")));
    };
    if is_shard_line(text) {
        return Ok(());
    }
    let mut entries = parse_line(text, has_types);
    if let ([Ok(Entry::Link(_, keys))], true) = (&mut entries[..], is_row) {
        keys.entry("name").or_insert("".into());
    }
    entries
        .into_iter()
        .try_for_each(|entry| sink(number, entry))
}

/// Returns whether a line of `w3 ls --shards` concerns the CAR files of the previous root.
fn is_shard_line(text: &str) -> bool {
    let rest = text.trim_start_matches(['└', '├', '─', '┬', ' ']);
    // The prefix is that of CIDs with the codec for CAR files.
    rest.len() < text.len() && (rest == "shards" || rest.starts_with("bagb"))
}

/// Reads the next line. Returns `None` at the end, and `false` for a line that is too long and
/// therefore incomplete.
fn read_line(mut file: &mut dyn BufRead, line: &mut Vec<u8>) -> io::Result<Option<bool>> {
    line.clear();
    let mut is_complete = true;
    loop {
        let read = Read::take(&mut file, LINE_BYTES_MAX as u64).read_until(b'\n', line)?;
        if read == 0 && is_complete && line.is_empty() {
            return Ok(None);
        }
        if read < LINE_BYTES_MAX || line.ends_with(b"\n") {
            return Ok(Some(is_complete));
        }
        is_complete = false;
        line.clear();
    }
}

/// Parses `CID`, `CID NAME`, several CIDs, or a line that `add` or `ipfs pin ls` printed.
fn parse_line(text: &str, has_types: bool) -> Vec<Result<Entry, InvalidLine>> {
    let text = match text.strip_prefix("added ") {
        Some(rest) if rest.split_whitespace().next().is_some_and(is_link) => rest,
        _ => text,
    };
    if let Some((path, rest)) = split_delimited_path(text) {
        let rest = rest.trim_start_matches([' ', '\t', ',', ';']).trim_end();
        return vec![match rest.split(is_separator).any(is_link) {
            true => Err(InvalidLine::new(
                &path,
                "the line has several CIDs; write one CID per line",
            )),
            false => parse_named(&path, rest, has_types),
        }];
    }
    let words = text.split(is_separator).filter(|word| !word.is_empty());
    let links: Result<Vec<ContentLink>, _> = words.map(str::parse).collect();
    if let Ok(mut links) = links
        && !links.is_empty()
    {
        // A file without a name is named after its CID.
        links.dedup();
        return links.into_iter().map(|l| Ok(Entry::named(l, ""))).collect();
    }
    let (cid, rest) = match text.split_once(char::is_whitespace) {
        Some((cid, rest)) => (cid, rest.trim()),
        None => (text, ""),
    };
    let word = cid.trim_matches(['[', ']', ',', ';']);
    let is_open = |quote: &char| word.starts_with(*quote) && !word.ends_with(*quote);
    let is_path = |cid: &str| cid.ends_with('/') || matches!(cid.parse(), Ok(ContentLink::Path(_)));
    let cid = cid.trim_matches(is_separator);
    if ['"', '\''].iter().any(is_open) && is_path(cid) {
        let cause = "the end of the path is unclear; put the path alone in double quotes";
        return vec![Err(InvalidLine::new(cid, cause))];
    }
    vec![parse_named(cid, rest, has_types)]
}

/// Returns a path with spaces or quotes that has quotes around it or a tab after it, and the rest of its line.
fn split_delimited_path(text: &str) -> Option<(String, &str)> {
    let quoted = text.trim_start_matches(['[', ' ']).strip_prefix('"');
    let before_tab = || {
        text.split_once('\t')
            .map(|(path, rest)| (path.to_owned(), rest))
    };
    let (path, rest) = quoted.and_then(split_at_quote).or_else(before_tab)?;
    let is_path = path.contains([' ', '"']) && matches!(path.parse(), Ok(ContentLink::Path(_)));
    let is_last = rest.chars().all(is_separator);
    is_path.then_some((path, if is_last { "" } else { rest }))
}

/// Splits at the quote that ends a field. As in CSV, two quotes stand for one.
fn split_at_quote(mut text: &str) -> Option<(String, &str)> {
    let mut field = String::new();
    loop {
        let (part, rest) = text.split_once('"')?;
        field.push_str(part);
        let Some(more) = rest.strip_prefix('"') else {
            return Some((field, rest));
        };
        field.push('"');
        text = more;
    }
}

fn parse_named(cid: &str, rest: &str, has_types: bool) -> Result<Entry, InvalidLine> {
    let invalid = |message: &str| Err(InvalidLine::new(cid, message));
    let link: ContentLink = cid.parse().map_err(|e| InvalidLine::new(cid, e))?;
    let (word, other) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
    if has_types && KUBO_TYPES.contains(&word) {
        let mut entry = Entry::named(link, other.trim());
        match (&mut entry, word) {
            (_, "indirect") => {
                return invalid("the CID belongs to another pin; list only recursive pins");
            }
            (Entry::Link(_, keys), "direct") => {
                keys.insert("mode".to_owned(), word.into());
            }
            _ => {}
        }
        return Ok(entry);
    }
    if word == "|" {
        return invalid("the text output lacks options of the pin; list pins with `--json`");
    }
    if is_link(word.trim_matches(is_separator)) {
        return invalid("the line has several CIDs and a name; write one CID per line");
    }
    if unread::has_cid_shape(word.trim_matches(is_separator)) {
        return invalid(
            "the line has a further CID that is invalid or has a name; write one CID per line",
        );
    }
    Ok(Entry::named(link, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) const A: &str = "QmazuPJPW7GJSLGnJgVTNFUyEXRVng9tk5SF9AHJdyXWmi";
    pub(super) const B: &str = "bafybeigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi";

    /// Returns line, CID or path, and other keys of each pin, or its error.
    pub(super) fn read_with(file: &[u8], columns: Option<&str>) -> Result<Vec<String>, String> {
        let columns = columns.map(|text| text.parse::<Columns>().unwrap());
        let mut found = Vec::new();
        let selection = ColumnSelection {
            columns: columns.as_ref(),
            needs_names: true,
            is_export: false,
        };
        let read = read_list(file, selection, &mut |number, entry| {
            found.push(match entry {
                Ok(Entry::Object(json)) => {
                    let object = serde_json::from_slice::<Value>(&json);
                    let text = object.map_or_else(|e| e.to_string(), |json| json.to_string());
                    format!("{number} {text}")
                }
                Ok(Entry::Link(link, keys)) => {
                    let text = link.to_string();
                    let text = text.trim_start_matches("/ipfs/");
                    let keys = keys.iter().map(|(key, value)| format!(" {key}={value}"));
                    format!("{number} {text}{}", keys.collect::<String>())
                }
                Err(e) => format!("{number} error {}: {}", e.cid, e.message),
            });
            Ok(())
        });
        match read {
            Ok(_) => Ok(found),
            Err(ListError::Columns(text)) => Err(text),
            Err(ListError::Read(e)) => Err(e.to_string()),
            Err(ListError::Ended) => panic!("the sink accepts all pins"),
        }
    }

    fn read(file: &str) -> Vec<String> {
        read_with(file.as_bytes(), None).unwrap()
    }

    #[test]
    fn lines_contain_cids_links_and_names() {
        let file = format!(
            "\u{feff}# note\r\n\r\n{A}\r\n{A} a b, c\r\n/ipfs/{B}/\r\nhttps://ipfs.io/ipfs/{B}/x%20y n\r\n"
        );
        let expected = [
            format!("3 {A}"),
            format!("4 {A} name=\"a b, c\""),
            format!("5 {B}"),
            format!("6 {B}/x y name=\"n\""),
        ];
        assert_eq!(read(&file), expected);
    }

    #[test]
    fn path_without_a_clear_end_is_refused() {
        for line in [
            format!("\"{A}/x y"),
            format!("'{A}/x's y'"),
            format!("'{A}/ x'"),
        ] {
            assert!(read(&line)[0].contains("double quotes"), "{line}");
        }
        assert_eq!(read(&format!("'{A}/x' y")), [format!("1 {A}/x name=\"y\"")]);
    }

    #[test]
    fn carriage_returns_end_lines() {
        let expected = [format!("1 {A} name=\"a\""), format!("2 {B} name=\"b\"")];
        assert_eq!(read(&format!("{A} a\r{B} b\r")), expected);
    }

    #[test]
    fn all_cids_of_a_line_are_read() {
        for line in [
            format!("{A} {B}"),
            format!("{A}, {B}"),
            format!("{A},{B}"),
            format!("{A};\t{B};"),
            format!("[\"{A}\", \"{B}\"]"),
        ] {
            assert_eq!(read(&line), [format!("1 {A}"), format!("1 {B}")], "{line}");
        }
        for line in [
            format!("{A} {B} name"),
            format!("\"{A}/a b\",\"{B}/c\",\"{B}/d\""),
        ] {
            assert!(read(&line)[0].contains("one CID per line"), "{line}");
        }
    }

    #[test]
    fn output_of_other_commands_is_read() {
        assert_eq!(read(&format!("added {A} {A}")), [format!("1 {A}")]);
        assert_eq!(
            read(&format!("added {A} a b")),
            [format!("1 {A} name=\"a b\"")]
        );
        assert_eq!(read(&format!("CID\n\"{A}\"\n")), [format!("2 {A}")]);
        let kubo = format!("{A} recursive a b\n{B} direct\n{A} indirect through {B}\n");
        let read_kubo = read(&kubo);
        assert_eq!(
            read_kubo[..2],
            [
                format!("1 {A} name=\"a b\""),
                format!("2 {B} mode=\"direct\"")
            ]
        );
        assert!(
            read_kubo[2].contains("belongs to another pin"),
            "{read_kubo:?}"
        );
        let w3 = format!("{A}\n└─┬ shards\n  ├── bagbaiera1\n  └── bagbaiera2\n\n{B}\n└── {A}\n");
        assert_eq!(read(&w3)[..2], [format!("1 {A}"), format!("6 {B}")]);
        assert!(read(&w3)[2].starts_with("7 error"));
        assert!(read(&format!("{A} | n | PIN"))[0].contains("--json"));
    }

    #[test]
    fn objects_can_have_several_lines() {
        let pretty =
            "{\n    \"cid\": \"x\",\n    \"metadata\": {\n        \"a\": \"}\"\n    }\n}\n";
        let object = r#"{"cid":"x","metadata":{"a":"}"}}"#;
        assert_eq!(
            read(&format!("{pretty}{pretty}{{\"cid\":\"y\"}}\n{A}")),
            [
                format!("1 {object}"),
                format!("7 {object}"),
                "13 {\"cid\":\"y\"}".to_owned(),
                format!("14 {A}"),
            ]
        );
        let array = format!("[\n{pretty},\n{{\"cid\":\"y\"}}, {{\"cid\":\"z\"}}]\n");
        assert_eq!(
            read(&array),
            [
                format!("2 {object}"),
                "9 {\"cid\":\"y\"}".to_owned(),
                "9 {\"cid\":\"z\"}".to_owned(),
            ]
        );
    }

    #[test]
    fn incomplete_object_does_not_hide_later_lines() {
        for cut in ["{", "{\"cid\":\"x", "{\"cid\":"] {
            let found = read(&format!("{A}\n{cut}\n{B} n\n"));
            assert!(found[1].starts_with("2 error : incomplete"), "{found:?}");
            assert_eq!(found[2], format!("3 {B} name=\"n\""));
        }
        assert!(read("{\"cid\":")[0].starts_with("1 error : incomplete"));
    }

    #[test]
    fn invalid_and_long_lines_are_reported() {
        let long = "a".repeat(LINE_BYTES_MAX * 2);
        let found = read(&format!("{A}\nabc d\n{long}\n{B}\n"));
        assert!(
            found[1].starts_with("2 error abc: invalid cid: "),
            "{found:?}"
        );
        assert!(found[2].starts_with("3 error : the line is longer"));
        assert_eq!(found[3], format!("4 {B}"));
        let latin1 = [A.as_bytes(), b" \xfcber\n"].concat();
        let found = read_with(&latin1, None).unwrap();
        assert_eq!(found, ["1 error : the line is not UTF-8"]);
    }

    proptest::proptest! {
        #[test]
        fn garbage_never_panics(text in "([{}\\[\\],;\"\t\n a]|cid|QmazuPJPW7GJSLGnJgVTNFUyEXRVng9tk5SF9AHJdyXWmi){0,20}") {
            let _ = read_with(text.as_bytes(), None);
        }
    }
}
