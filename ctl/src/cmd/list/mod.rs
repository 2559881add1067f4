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
mod lines;
mod objects;
mod options;
mod page;
mod row;
mod table;
mod unread;

use std::io::{self, BufRead, BufReader, Cursor, Read};

use ipfs_cluster_ctl::files::archives::starts_like_archive;
use ipfs_cluster_protocol::api::{
    export::{Shape, without_array},
    input,
    link::ContentLink,
};
use serde_json::{Map, Value};

use self::lines::read_lines;
pub(super) use self::{
    export::read_export,
    lines::UNSPLIT_KEY,
    page::ExportPage,
    row::{DELETED_KEY, pin_of_object, text_values},
    table::{ColumnSelection, Columns, OPTIONS, name_heading_rank},
    unread::Unread,
};
use crate::exit::CommandError;

/// Maximum length of a line or of a pin object in bytes.
pub(super) const LINE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum number of lines before the first CID.
const START_LINES_MAX: usize = 10_000;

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
    let (mut file, mut start) = (BufReader::new(input::file_reader(file)), Vec::new());
    read_start(&mut file, &mut start)?;
    // An array can follow comments and titles, but not the heading of a table.
    let heading = start.iter().position(|line| table::is_heading_row(line));
    let first = start.split_off(heading.unwrap_or(start.len().saturating_sub(1)));
    let first = Cursor::new(first.concat());
    let (shape, file) = Shape::read(first.chain(file))?;
    let mut file = BufReader::with_capacity(256 * 1024, without_array(file));
    read_start(&mut file, &mut start)?;
    if starts_like_archive(&start.concat()) {
        let text = "this is a CAR archive; name its file in `import`, or use `add --format car`";
        return Err(io::Error::other(text).into());
    }
    let first = start.last().map_or(&[][..], |line| line.trim_ascii_start());
    let is_array = shape.is_array();
    let key = first.strip_prefix(b"{").map(<[u8]>::trim_ascii_start);
    let is_json = matches!(key, Some([b'"' | b'\'', ..]))
        || is_array && array::entries(first, false).is_some();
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
    if is_array && !needs_names {
        kinds.check()?;
    }
    Ok(unread)
}

/// Adds the lines up to the first one with a CID, an object or an array, apart from comments.
fn read_start(file: &mut impl BufRead, lines: &mut Vec<Vec<u8>>) -> io::Result<()> {
    let mut file = file.take(LINE_BYTES_MAX as u64);
    while lines.len() < START_LINES_MAX {
        let mut line = Vec::new();
        if file.read_until(b'\n', &mut line)? == 0 {
            break;
        }
        let text = String::from_utf8_lossy(&line);
        let is_first = Shape::of(&line) != Shape::Text
            || !text.trim_start().starts_with('#') && text.split(is_separator).any(is_link);
        lines.push(line);
        if is_first {
            break;
        }
    }
    Ok(())
}

/// Returns whether a character separates the fields of a table or the CIDs on a line.
fn is_separator(c: char) -> bool {
    c.is_whitespace() || matches!(c, ',' | ';' | '"' | '\'' | '[' | ']')
}

fn is_link(text: &str) -> bool {
    !text.is_empty() && text.parse::<ContentLink>().is_ok()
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
                    let keys = keys.iter().filter(|(key, _)| *key != UNSPLIT_KEY);
                    let keys = keys.map(|(key, value)| format!(" {key}={value}"));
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
        for cut in ["{\"cid\":", &format!(r#"{{"pins":["{A}","{B}""#)] {
            assert!(read(cut)[0].starts_with("1 error : incomplete"), "{cut}");
        }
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
