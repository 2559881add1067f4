//! Reads a list that is not a table, line by line.

use std::io::{self, BufRead, Read};

use ipfs_cluster_protocol::api::link::ContentLink;

use super::{
    Ended, Entry, InvalidLine, LINE_BYTES_MAX, ListError, Sink, array, is_link, is_separator,
    objects::ObjectReader, table, unread,
};

/// Key of an entry whose name can also be the end of its path. It has that longer path, which must not exist.
pub(in crate::cmd) const UNSPLIT_KEY: &str = "unsplit_path";
/// Types that `ipfs pin ls` prints after each CID.
const KUBO_TYPES: [&str; 3] = ["recursive", "direct", "indirect"];

/// Reads lines with CIDs, and objects.
pub(super) fn read_lines(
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

/// Returns the path with spaces that fills a line below the heading of the only column.
fn path_in_cell(line: &[u8]) -> Option<ContentLink> {
    let text = str::from_utf8(line.trim_ascii_start()).ok()?;
    let is_cell = !text.contains([',', ';']) && !text.split(' ').skip(1).any(is_link);
    path_with_space(text).filter(|_| is_cell)
}

/// Reads a whole line as a path with spaces. A URL has none.
fn path_with_space(text: &str) -> Option<ContentLink> {
    let is_plain = !text.starts_with(is_separator) && !text.contains('\t') && !text.contains("://");
    let link = text.parse().ok().filter(|_| is_plain);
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
    let mut entry = parse_named(cid, rest, has_types);
    if let Ok(Entry::Link(ContentLink::Path(_), keys)) = &mut entry
        && let Some(path) = path_with_space(text)
    {
        keys.insert(UNSPLIT_KEY.to_owned(), path.to_string().into());
    }
    vec![entry]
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
