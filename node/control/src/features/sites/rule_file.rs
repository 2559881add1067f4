//! Lines of `_redirects` and `_headers`, and their errors and warnings.

use std::fmt;

/// Number of errors that a message names.
const NAMED_ERRORS_MAX: usize = 5;

/// Number of warnings that a deployment names.
const NAMED_WARNINGS_MAX: usize = 20;

/// Maximum number of rules and headers in a file. A request that is not cached meets all of them.
const LINES_MAX: usize = 20_000;

/// Invalid lines of the files of a website.
#[derive(Debug, Clone, Default)]
pub(super) struct Errors {
    first: Vec<String>,
    further: usize,
    /// First lines that have no effect, or another one than they seem to have, and the number of all.
    warnings: (Vec<String>, usize),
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

    pub(super) fn warnings(&self) -> Vec<String> {
        let (first, all) = &self.warnings;
        let further =
            (*all > first.len()).then(|| format!("{} more lines have warnings", all - first.len()));
        first.iter().cloned().chain(further).collect()
    }

    /// Passes each line of a file that is neither empty nor a comment to `parse`, and collects the errors. `parse` can also
    /// set a warning.
    pub(super) fn parse_lines(
        &mut self,
        file: &str,
        text: &str,
        mut parse: impl FnMut(&str, &mut Option<String>) -> Result<(), String>,
    ) {
        // Old Mac programs end lines with a carriage return. Joined files have byte order marks within.
        let lines = text.split(if text.contains('\n') { '\n' } else { '\r' });
        let lines = (1..).zip(lines.map(|line| line.trim_start_matches('\u{feff}').trim()));
        let mut lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
        for (number, line) in lines.by_ref().take(LINES_MAX) {
            let mut warning = None;
            if let Err(cause) = parse(line, &mut warning) {
                self.add(format!("{file}, line {number}: {cause}"));
            } else if let Some(warning) = warning {
                self.warnings.1 += 1;
                if self.warnings.1 <= NAMED_WARNINGS_MAX {
                    self.warnings
                        .0
                        .push(format!("{file}, line {number}: {warning}"));
                }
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
