//! Breaks sentences at the width of a terminal, and keeps each command in one line for the clipboard.

use console::{measure_text_width, strip_ansi_codes};

/// Indentation of the further lines of a sentence without a label.
const INDENT: usize = 2;

/// Returns the width of the start of a line, such as `next:  ` or `WARNING  `, below which it continues.
fn indentation(line: &str) -> usize {
    let line = strip_ansi_codes(line);
    let text = line.trim_start();
    let (word, rest) = text.split_once(' ').unwrap_or_default();
    let is_label =
        word.len() <= "browsers:".len() && (word.ends_with(':') || rest.starts_with(' '));
    match is_label {
        true => measure_text_width(&line) - measure_text_width(rest.trim_start()),
        false => (line.len() - text.len()).max(INDENT),
    }
}

/// Splits a line at its spaces, apart from those in a command. Without quotation marks, a command ends with its clause.
fn pieces(line: &str) -> impl Iterator<Item = &str> {
    let (mut is_quoted, mut is_command, mut rest) = (false, false, line);
    std::iter::from_fn(move || {
        let mut len = 0;
        for word in rest.split_inclusive(' ') {
            len += word.len();
            is_quoted ^= word.matches(['`', '"']).count() % 2 == 1;
            is_command |= !is_quoted && word.starts_with("ipfs-cluster-");
            is_command &= !word.trim_end().ends_with([',', ';']);
            if !is_quoted && !is_command {
                break;
            }
        }
        let piece;
        (piece, rest) = rest.split_at(len);
        (len > 0).then_some(piece)
    })
}

/// Breaks the long lines of a text. A word or a command that does not fit gets a line of its own.
pub(crate) fn wrap(text: &str, width: usize) -> String {
    let mut out = String::new();
    for line in text.lines() {
        let (indent, mut current) = (indentation(line), String::new());
        for piece in pieces(line) {
            let (used, needed) = (
                measure_text_width(&current),
                measure_text_width(piece.trim_end()),
            );
            if used > indent && needed > 0 && used + needed > width {
                out = out + current.trim_end() + "\n";
                // A command is more useful in one line than below its label.
                current = " ".repeat(if indent + needed > width {
                    INDENT
                } else {
                    indent
                });
            }
            current += piece;
        }
        out = out + &current + "\n";
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sentences_continue_below_their_labels() {
        let text = "\u{1b}[33mWARNING\u{1b}[0m  peer2 has been down\n         next: start it soon\n\n写真 写真 写真 写真 写真 写真\n";
        let expected = "\u{1b}[33mWARNING\u{1b}[0m  peer2 has been\n         down\n         next: start it\n               soon\n\n写真 写真 写真 写真 写真\n  写真\n";
        assert_eq!(wrap(text, 24), expected);
        assert_eq!(wrap(text, usize::MAX), text);
    }

    #[test]
    fn commands_stay_in_one_line() {
        let text = "next: use `pin rm a` or run: ipfs-cluster-ctl repair resume, or wait\n";
        let expected = "next: use\n  `pin rm a` or\n      run:\n  ipfs-cluster-ctl repair resume,\n      or wait\n";
        assert_eq!(wrap(text, 15), expected);
        assert_eq!(
            wrap("then run \"pin rm a\"", 12),
            "then run\n  \"pin rm a\"\n"
        );
    }
}
