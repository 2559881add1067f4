//! Reads a JSON array of links, such as the output of `jq`.

use std::io;

use ipfs_cluster_protocol::api::error::truncate_for_error;
use serde_json::Value;

use super::{Entry, InvalidLine};

/// Returns an entry or an error for each element on a line, or `None` if the line is not JSON.
pub(super) fn entries(
    line: &[u8],
    skips_empty: bool,
) -> Option<impl Iterator<Item = Result<Entry, InvalidLine>>> {
    let is_between = |c: char| c.is_whitespace() || "[],".contains(c);
    let line = str::from_utf8(line).ok()?;
    let part = || serde_json::from_str(&format!("[{}]", line.trim_matches(is_between)));
    let mut elements = flatten(serde_json::from_str(line).or_else(|_| part()).ok()?);
    elements.retain(|element| !skips_empty || element != "");
    elements.dedup();
    Some(elements.into_iter().map(|element| {
        let text = element
            .as_str()
            .map_or_else(|| element.to_string(), str::to_owned);
        let link = text
            .parse()
            .map_err(|e| InvalidLine::new(&truncate_for_error(&text), e))?;
        Ok(Entry::named(link, ""))
    }))
}

/// Returns the elements of nested arrays, whose depth the parser limits.
fn flatten(value: Value) -> Vec<Value> {
    match value {
        Value::Array(elements) => elements.into_iter().flat_map(flatten).collect(),
        element => vec![element],
    }
}

/// Kinds of the entries of an array. Beside a link, anything else may be its name, and the link alone would unpin all
/// names.
#[derive(Default)]
pub(super) struct Kinds {
    has_link: bool,
    /// First line with more than links.
    other: Option<u64>,
}

impl Kinds {
    pub(super) fn add(&mut self, number: u64, entry: &Result<Entry, InvalidLine>) {
        self.has_link |= matches!(entry, Ok(Entry::Link(..)));
        if !matches!(entry, Ok(Entry::Link(_, keys)) if keys.is_empty()) {
            self.other.get_or_insert(number);
        }
    }

    /// Fails if the array has links and something else.
    pub(super) fn check(self) -> io::Result<()> {
        match self.other.filter(|_| self.has_link) {
            Some(number) => Err(io::Error::other(format!(
                "line {number}: an element of the array is no valid CID or link; correct it, or write each pin as an object with the keys cid and name"
            ))),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{
        ColumnSelection, read_list,
        tests::{A, B, read_with},
    };

    fn read(file: &str) -> Vec<String> {
        read_with(file.as_bytes(), None).unwrap()
    }

    #[test]
    fn paths_in_an_array_have_the_escapes_of_json() {
        let strings = [format!(r#""{A}/x 5\"""#), format!(r#""{B}\/\u00e9""#)];
        let paths = [format!("{A}/x 5\""), format!("{B}/\u{e9}")];
        let in_line = read(&format!("[{}]", strings.join(",")));
        assert_eq!(in_line, paths.clone().map(|path| format!("1 {path}")));
        let in_lines = read(&format!("[\n  {}\n]\n", strings.join(",\n  ")));
        assert_eq!(
            in_lines,
            [format!("2 {}", paths[0]), format!("3 {}", paths[1])]
        );
    }

    #[test]
    fn other_elements_are_errors() {
        let found = read(&format!(r#"[["{A}/x y", "bad"], ["{B}", "", null]]"#));
        assert_eq!(
            [&found[0], &found[2]],
            [&format!("1 {A}/x y"), &format!("1 {B}")]
        );
        assert!(found[1].contains("error bad") && found[3].contains("error null"));
    }

    #[test]
    fn array_with_a_name_unpins_nothing() {
        let selection = ColumnSelection {
            columns: None,
            needs_names: false,
            is_export: false,
        };
        for (file, is_read) in [
            (format!(r#"["{A}","a"]"#), false),
            (format!(r#"["{A}",""]"#), false),
            (format!(r#"[["{A}", "a"], ["{B}", "b"]]"#), false),
            (format!("[\n'{A}',\n'a'\n]"), false),
            (format!("[\n\"{A}\",\n{{\"name\":\"a\"}}\n]"), false),
            (format!("# pins\n[{{\"cid\":\"{A}\"}}]"), true),
            (format!(r#"["{A}", "{B}"]"#), true),
        ] {
            let read = read_list(file.as_bytes(), selection, &mut |_, _| Ok(()));
            assert_eq!(read.is_ok(), is_read, "{file}");
        }
    }

    #[test]
    fn each_cut_array_is_an_error() {
        for between in ["", "\n"] {
            let file = format!(r#"[{between}"{A}/x y",{between}"{B}"{between}]"#);
            for end in 1..file.len() {
                let error = read_with(&file.as_bytes()[..end], None).unwrap_err();
                assert!(error.contains("no closing bracket"), "{end}: {error}");
            }
        }
    }
}
