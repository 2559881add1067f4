//! Reads a JSON array of links, such as the output of `jq`.

use std::io;

use ipfs_cluster_protocol::api::error::truncate_for_error;
use serde_json::{Deserializer, Value};

use super::{Entry, InvalidLine};

/// Returns an entry or an error for each element on a line, or `None` if the line has other text.
pub(super) fn entries(
    line: &[u8],
    skips_empty: bool,
) -> Option<impl Iterator<Item = Result<Entry, InvalidLine>>> {
    let mut elements = elements(str::from_utf8(line).ok()?)?;
    elements.retain(|text| !skips_empty || !text.trim().is_empty());
    elements.dedup();
    Some(elements.into_iter().map(|text| match text.parse() {
        Ok(link) => Ok(Entry::named(link, "")),
        Err(error) => Err(InvalidLine::new(&text, error)),
    }))
}

/// Returns the values between the brackets of any depth. Strings can also have the single quotes of Python.
fn elements(mut rest: &str) -> Option<Vec<String>> {
    let mut found = Vec::new();
    loop {
        rest = rest.trim_start_matches(|c: char| c.is_whitespace() || "[],".contains(c));
        if rest.is_empty() {
            return Some(found);
        }
        if let Some(quoted) = rest.strip_prefix('\'') {
            let (text, after) = quoted.split_once('\'')?;
            found.push(text.to_owned());
            rest = after;
            continue;
        }
        let mut values = Deserializer::from_str(rest).into_iter();
        found.push(match values.next()?.ok()? {
            Value::String(text) => text,
            other => other.to_string(),
        });
        rest = rest.get(values.byte_offset()..)?;
    }
}

/// Kinds of the entries of an array. Anything next to a link may be its name, and a link without a name unpins all
/// names.
#[derive(Default)]
pub(super) struct Kinds {
    has_link: bool,
    /// Line and description of the first entry that is more than a link.
    other: Option<(u64, String)>,
}

impl Kinds {
    pub(super) fn add(&mut self, number: u64, entry: &Result<Entry, InvalidLine>) {
        self.has_link |= matches!(entry, Ok(Entry::Link(..)));
        let other = match entry {
            _ if self.other.is_some() => return,
            Ok(Entry::Link(_, keys)) if keys.is_empty() => return,
            Ok(_) => "an object or a name".to_owned(),
            Err(line) if line.cid.is_empty() => "an empty or unreadable element".to_owned(),
            Err(line) => format!("{:?}", truncate_for_error(&line.cid)),
        };
        self.other = Some((number, other));
    }

    /// Fails if the array has links and something else.
    pub(super) fn check(self) -> io::Result<()> {
        match self.other.filter(|_| self.has_link) {
            Some((number, other)) => Err(io::Error::other(format!(
                "line {number}: the array has {other}, which is not a valid CID or link; correct it, or write each pin as an object with the keys cid and name"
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
            (format!("[['{A}', ''], ['{B}', '']]"), false),
            (format!(r#"[{{"name":"a"}},"{A}"]"#), false),
            (format!(r#"[["{A}"],["{B}"]"#), false),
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
    fn title_in_brackets_is_complete() {
        for (heading, title) in [
            ("", "[Album #2 '90s]"),
            ("", "[#1] Intro"),
            ("", "[ ] list"),
            ("name,cid", "['90s] hits"),
            ("name,cid", "[{draft"),
        ] {
            let found = read(&format!("{heading}\n{title},{A}\n"));
            assert_eq!(found, [format!("2 {A} name={title:?}")]);
        }
    }

    #[test]
    fn each_cut_array_is_an_error() {
        let comments = "# it's [\n".repeat(200);
        for above in ["", &comments, &format!("# from {A}\n"), "My pins\n"] {
            for array in [
                format!(r#"["{A}/x] 'y","{B}"]"#),
                format!("[\n\"{A}/x y\", # it's ]\n\"{B}\"\n]"),
                format!(r#"['{A}/5" ]', '{B}']"#),
                format!("[{A}/it's,\n{B}]"),
                format!(r#"[{{"cid":"{A}"}},{{"cid":"{B}"}}]"#),
            ] {
                let file = [above, &array].concat();
                let whole = read(&file);
                assert!(whole.iter().any(|pin| pin.contains(B)), "{file}");
                for end in above.len() + 1..file.len() {
                    let error = read_with(&file.as_bytes()[..end], None).unwrap_err();
                    assert!(error.contains("no closing bracket"), "{end}: {error}");
                }
            }
        }
    }
}
