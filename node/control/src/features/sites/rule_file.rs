//! Lines of `_redirects` and `_headers`, and their errors.

use std::fmt;

/// Number of errors that a message names.
const NAMED_ERRORS_MAX: usize = 5;

/// Maximum number of rules and headers in a file. A request that is not cached meets all of them.
const LINES_MAX: usize = 20_000;

/// Invalid lines of the files of a website.
#[derive(Debug, Clone, Default)]
pub(super) struct Errors {
    first: Vec<String>,
    further: usize,
    /// Number of the parsed lines, valid or not.
    pub(super) lines: usize,
}

impl Errors {
    pub(super) fn add(&mut self, error: String) {
        match self.first.len() < NAMED_ERRORS_MAX {
            true => self.first.push(error),
            false => self.further += 1,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.first.is_empty()
    }

    /// Passes each line of a file that is neither empty nor a comment to `parse`, and collects the errors.
    pub(super) fn parse_lines(
        &mut self,
        file: &str,
        text: &str,
        mut parse: impl FnMut(&str) -> Result<(), String>,
    ) {
        // Old Mac programs end lines with a carriage return. Joined files have byte order marks within.
        let lines = text.split(if text.contains('\n') { '\n' } else { '\r' });
        let lines = (1..).zip(lines.map(|line| line.trim_start_matches('\u{feff}').trim()));
        let mut lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
        for (number, line) in lines.by_ref().take(LINES_MAX) {
            if let Err(cause) = parse(line) {
                self.add(format!("{file}, line {number}: {cause}"));
            }
            self.lines += 1;
        }
        if let Some((number, _)) = lines.next() {
            self.add(format!(
                "{file}, line {number}: too many lines: the limit is {LINES_MAX}"
            ));
        }
    }
}

impl fmt::Display for Errors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.first.join("; "))?;
        match self.further {
            0 => Ok(()),
            further => write!(f, "; and {further} more"),
        }
    }
}

/// Fails for a rule of a file in another encoding than UTF-8.
pub(super) fn check_encoding(text: &str) -> Result<(), &'static str> {
    match text.contains(char::REPLACEMENT_CHARACTER) {
        true => Err("the text is not UTF-8; save the file with this encoding"),
        false => Ok(()),
    }
}
