//! Reads a JSON array of links, such as the output of `jq`.

use std::io;

use ipfs_cluster_protocol::api::{error::truncate_for_error, input::printable};
use serde_json::Value;

use super::{Entry, InvalidLine, ListError};

/// Returns an entry or an error for each element on a line, or `None` if the line is not JSON.
pub(super) fn entries(line: &[u8]) -> Option<impl Iterator<Item = Result<Entry, InvalidLine>>> {
    let is_between = |c: char| c.is_whitespace() || "[],".contains(c);
    let elements = str::from_utf8(line).ok()?.trim_matches(is_between);
    let mut elements: Vec<Value> = serde_json::from_str(&format!("[{elements}]")).ok()?;
    elements.retain(|element| element.as_str().is_none_or(|text| !text.trim().is_empty()));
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

/// Returns the error of a whole list of unpins. The element may be a name, and its CID alone would end all names.
pub(super) fn refusal(number: u64, element: &InvalidLine) -> ListError {
    let text = format!(
        "line {number}: {:?} in the array is no CID or link; write names in objects with the keys cid and name",
        printable(&element.cid)
    );
    io::Error::other(text).into()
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
        let found = read(&format!(r#"["{A}/x y","bad","{B}",null]"#));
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
            (format!("[\n\"{A}\",\n\"a\"\n]"), false),
            (format!(r#"["{A}", "{B}", ""]"#), true),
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
