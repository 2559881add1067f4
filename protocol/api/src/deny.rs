//! Rules for content that the cluster refuses to serve, fetch and pin.

use ipfs_cluster_content::DAG_PB;
use ipfs_cluster_core::{
    deny::DenyRule,
    id::{Cid, WideCid},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    error::truncate_for_error,
    input::{clean_value, unquote},
    link::{ContentLink, path_with_blank_end},
    query::{escape_component, unescape},
    time::Time,
};

/// Maximum number of rules in a request.
pub const RULES_PER_REQUEST_MAX: usize = 1024;
/// First characters of a rule that permits content.
pub const EXCEPTION_MARKS: [char; 3] = ['!', '+', '-'];
/// Maximum size of the header of a file in bytes.
const HEADER_BYTES_MAX: usize = 1024 * 1024;
/// Start of the hint with the note of a rule.
const NOTE_HINT: &str = "note:";

/// Rules of the cluster, and the lists of the contacted peer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DenylistInfo {
    /// Rules of the cluster, the oldest first.
    pub rules: Vec<DenyRuleInfo>,
    /// Files and URLs in `cluster.denylists`.
    pub lists: Vec<SubscribedList>,
}

/// Rule of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DenyRuleInfo {
    /// Hash of the denied path as a line of a denylist: `//Qm…`.
    pub rule: String,
    /// Comment of the operator. May be empty.
    pub note: String,
    /// Time of the creation.
    pub added_at: Time,
}

impl From<DenyRule> for DenyRuleInfo {
    fn from(rule: DenyRule) -> Self {
        Self {
            rule: rule.hash.to_string(),
            note: rule.note,
            added_at: rule.added_at.into(),
        }
    }
}

impl DenyRuleInfo {
    /// Returns the rule and its note as a line of a file.
    #[must_use]
    pub fn to_line(&self) -> String {
        match self.note.as_str() {
            "" => format!("{}\n", self.rule),
            note => format!("{} {NOTE_HINT}{}\n", self.rule, escape_component(note)),
        }
    }
}

/// File or URL with rules.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SubscribedList {
    /// Path, or URL without its query.
    pub source: String,
    /// Number of rules in use.
    pub rules: u64,
    /// Number of skipped lines.
    pub invalid_lines: u64,
    /// Time of the last successful read or download.
    pub updated_at: Option<Time>,
    /// Error of the last attempt.
    pub error: Option<String>,
}

/// Request to add or remove rules.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DenyRequest {
    /// At most 1024 CIDs, paths, links or hashes of paths (`//Qm…`).
    pub rules: Vec<String>,
    /// Comment for new rules, at most 256 bytes.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub note: String,
}

/// Result of a change of the rules.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DenyResult {
    /// Number of added or removed rules. The other rules needed no change.
    pub changed: u64,
    /// Number of removed pins. Only present with `unpin=true`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unpinned: Option<u64>,
    /// Paths of the added rules that lead to no file or directory. Only content of the cluster is checked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_paths: Vec<String>,
    /// Number of paths that were not checked, because the cluster lacks their content or the search took too long.
    #[serde(default, skip_serializing_if = "super::json::is_zero")]
    pub unchecked_paths: u64,
}

/// Returns the CIDs under which denied content can be pinned: both versions of the CID of a rule.
/// Rules for paths, names and hashes have none.
#[must_use]
pub fn denied_cids(rule: &str) -> Vec<Cid> {
    let Ok(ContentLink::Cid(cid)) = clean_value(rule).parse() else {
        return Vec::new();
    };
    let (codec, hash) = (cid.0.codec(), *cid.0.hash());
    let first = WideCid::new_v0(hash).ok().filter(|_| codec == DAG_PB);
    let versions = first.into_iter().chain([WideCid::new_v1(codec, hash)]);
    versions.map(Cid).collect()
}

/// Result of a check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DenyCheck {
    /// Checked path.
    pub path: String,
    /// List that denies the content, or `null`.
    pub denied_by: Option<String>,
}

/// Cause of the refusal of a rule whose path ends with a blank.
#[doc(hidden)]
pub const BLANK_END: &str =
    "the path ends with a blank; remove it, or write %20 if the name has it";

/// Returns the path of a rule, also within quotes, if it ends with a blank.
///
/// A pasted rule with such a blank would deny nothing, and without it, a rule could deny the wrong file.
#[doc(hidden)]
#[must_use]
pub fn typed_path_with_blank_end(rule: &str) -> Option<&str> {
    path_with_blank_end(rule).or_else(|| path_with_blank_end(unquote(rule.trim())))
}

/// Line of a file in the compact denylist format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RuleLine<'a> {
    /// Rule with its escapes.
    pub rule: &'a str,
    /// Rule with its quotes, and with the blanks that are not ASCII.
    typed: &'a str,
    hints: &'a [u8],
}

impl<'a> RuleLine<'a> {
    fn parse(line: &'a [u8]) -> Result<Self, String> {
        let end = line.iter().position(u8::is_ascii_whitespace);
        let (rule, hints) = line.split_at(end.unwrap_or(line.len()));
        let typed = str::from_utf8(rule).map_err(|_| "the rule is not UTF-8")?;
        let rule = unquote(typed.trim());
        Ok(Self { rule, typed, hints })
    }

    /// Returns the text between the rule and its first hint or comment, with the leading space. The
    /// text is a remark, or the rest of a path with a space.
    #[must_use]
    pub fn loose_text(&self) -> &'a [u8] {
        let is_hint =
            |word: &[u8]| word.starts_with(b"#") || word.iter().any(|b| b":=".contains(b));
        let words = self.hints.split_inclusive(u8::is_ascii_whitespace);
        let len = words.take_while(|word| !is_hint(word)).map(<[u8]>::len);
        self.hints[..len.sum()].trim_ascii_end()
    }

    /// Rejects a path with a space, because its first part would deny other content.
    fn unambiguous(self) -> Result<Self, String> {
        let blanks = str::from_utf8(self.hints)
            .ok()
            .filter(|hints| hints.trim().is_empty());
        let typed = [self.typed, blanks.unwrap_or_default()].concat();
        if typed_path_with_blank_end(&typed).is_some() {
            return Err(BLANK_END.to_owned());
        }
        let mut names = self.rule.trim_start_matches(EXCEPTION_MARKS).split('/');
        names.find(|name| !["", "ipfs", "ipld", "ipns"].contains(name));
        match names.any(|name| !name.is_empty()) && !self.loose_text().is_empty() {
            true => Err("text follows the path; write a space as %20".to_owned()),
            false => Ok(self),
        }
    }

    /// Returns the note that [`DenyRuleInfo::to_line`] wrote.
    #[must_use]
    pub fn note(&self) -> Option<String> {
        let mut hints = str::from_utf8(self.hints).ok()?.split_ascii_whitespace();
        unescape(hints.find_map(|hint| hint.strip_prefix(NOTE_HINT))?)
    }
}

/// Splits a file at its line ends, also at those of old Mac programs.
fn lines(file: &[u8]) -> impl Iterator<Item = &[u8]> {
    let end = if file.contains(&b'\n') { b'\n' } else { b'\r' };
    file.split(move |byte| *byte == end)
}

/// Returns the number of lines of the header, including `---`.
fn header_lines(file: &[u8]) -> Result<usize, String> {
    let start = &file[..file.len().min(HEADER_BYTES_MAX)];
    let lines = || lines(start);
    let is_before_rules = |line: &&[u8]| {
        let starts = [&b"/"[..], b"!", b"+/", b"-/", b"Qm", b"baf"];
        !starts.iter().any(|start| line.starts_with(start))
    };
    // YAML also permits `---` before the header.
    let ends = (1..).zip(lines().take_while(is_before_rules));
    let ends = ends.filter(|(_, line)| line.trim_ascii() == b"---");
    let count = ends.last().map_or(0, |(count, _)| count);
    let version = lines()
        .take(count)
        .find_map(|l| l.strip_prefix(b"version:"));
    let version = String::from_utf8_lossy(version.unwrap_or(b"1"));
    match unquote(version.split('#').next().unwrap_or_default().trim()) {
        "" | "0" | "1" => Ok(count),
        other => Err(format!(
            "unsupported version {:?}; use version 1",
            truncate_for_error(other)
        )),
    }
}

/// Returns the rules of a file with their line numbers. Skips the header and the comments. A path
/// with [loose text](RuleLine::loose_text) is an error.
pub fn rule_lines(
    file: &[u8],
) -> Result<impl Iterator<Item = (u64, Result<RuleLine<'_>, String>)>, String> {
    let lines = lenient_rule_lines(file)?;
    Ok(lines.map(|(number, line)| (number, line.and_then(RuleLine::unambiguous))))
}

/// Returns the lines of [`rule_lines`], but accepts any text after a rule, as Kubo does.
pub fn lenient_rule_lines(
    file: &[u8],
) -> Result<impl Iterator<Item = (u64, Result<RuleLine<'_>, String>)>, String> {
    let lines = (1..).zip(lines(file).map(<[u8]>::trim_ascii_start));
    let lines = lines.skip(header_lines(file)?);
    let rules = lines.filter(|(_, line)| line.first().is_some_and(|first| *first != b'#'));
    Ok(rules.map(|(number, line)| (number, RuleLine::parse(line))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first_line(file: &str) -> Result<RuleLine<'_>, String> {
        rule_lines(file.as_bytes()).unwrap().next().unwrap().1
    }

    #[test]
    fn blank_after_a_name_is_refused() {
        for file in ["bafkqaaa/x \r\n", "bafkqaaa/x\u{a0} # note"] {
            assert_eq!(first_line(file), Err(BLANK_END.to_owned()));
        }
        for file in [
            "bafkqaaa/x\r\n",
            "bafkqaaa/x # note ",
            "bafkqaaa \n",
            "\"bafkqaaa/x\" ",
        ] {
            assert!(first_line(file).is_ok(), "{file}");
        }
    }

    #[test]
    fn note_survives_a_file() {
        let rule = DenyRuleInfo {
            rule: "//Qm".to_owned(),
            note: "case 1+2:\n100 %".to_owned(),
            added_at: Time::ZERO,
        };
        let file = rule.to_line();
        let line = first_line(&file).unwrap();
        assert_eq!((line.rule, line.note()), ("//Qm", Some(rule.note)));
    }

    #[test]
    fn space_in_path_is_rejected() {
        assert!(first_line("/ipfs/Qm/my file").unwrap_err().contains("%20"));
        let hints = [
            "/ipfs/Qm/a # spam",
            "Qm/a b:c",
            "Qm/a  b=c d",
            "+/ipfs/Qm spam",
        ];
        for line in ["/ipfs/Qm spam", "Qm/ spam"].into_iter().chain(hints) {
            assert!(first_line(line).is_ok(), "{line}");
        }
    }
}
