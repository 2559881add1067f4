//! Next steps in errors.
//!
//! An error has a message and an optional hint: the next step of the user. The body of a response
//! contains the message only, because clients of Go IPFS Cluster compare it. The header
//! [`HINT_HEADER`] contains the hint.
//!
//! [`Reason`] has a field for each part. Between peers and on a terminal, an error is one text.
//! [`with_hint`] and [`split_hint`] convert it.

use std::fmt;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode, utf8_percent_encode};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Header of an error response with the next step.
pub const HINT_HEADER: &str = "X-Cluster-Hint";
/// Maximum length of the header value in bytes.
const HEADER_BYTES_MAX: usize = 1024;
/// Characters that are escaped in the header, in addition to those outside of ASCII.
const ESCAPE_SET: &AsciiSet = &CONTROLS.add(b'%');
/// Text between message and hint. Older peers print it as it is.
const SEPARATOR: &str = "\nnext: ";

/// Message of an error, with the next step of the user. `Display` prints only the message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reason {
    /// Description of the failure.
    pub message: String,
    /// Next step, if the failure determines it.
    pub hint: Option<String>,
}

impl Reason {
    /// Creates a reason with a next step.
    pub fn new(message: impl fmt::Display, hint: impl fmt::Display) -> Self {
        Self {
            message: message.to_string(),
            hint: Some(hint.to_string()),
        }
    }
}

impl From<String> for Reason {
    fn from(message: String) -> Self {
        let hint = None;
        Self { message, hint }
    }
}

impl From<&str> for Reason {
    fn from(message: &str) -> Self {
        message.to_owned().into()
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

/// Older peers expect one text.
impl Serialize for Reason {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.hint {
            Some(hint) => serializer.serialize_str(&with_hint(&self.message, hint)),
            None => serializer.serialize_str(&self.message),
        }
    }
}

impl<'de> Deserialize<'de> for Reason {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let (message, hint) = split_hint(&text);
        Ok(Self {
            message: message.to_owned(),
            hint: hint.map(str::to_owned),
        })
    }
}

/// Adds the next step to a message.
#[must_use]
pub fn with_hint(message: impl fmt::Display, hint: impl fmt::Display) -> String {
    format!("{message}{SEPARATOR}{hint}")
}

/// Splits an error into its message and the next step.
#[must_use]
pub fn split_hint(text: &str) -> (&str, Option<&str>) {
    match text.split_once(SEPARATOR) {
        Some((message, hint)) => (message, Some(hint)),
        None => (text, None),
    }
}

/// Returns an error without the next step.
#[deprecated(note = "use split_hint")]
#[must_use]
pub fn message_of(text: &str) -> &str {
    split_hint(text).0
}

/// Returns the header value for a hint. Omits the end of a long hint.
#[must_use]
pub fn encode_hint(hint: &str) -> String {
    let mut value = String::new();
    for c in hint.chars() {
        let mut bytes = [0; 4];
        let escaped = utf8_percent_encode(c.encode_utf8(&mut bytes), ESCAPE_SET).to_string();
        if value.len() + escaped.len() > HEADER_BYTES_MAX {
            break;
        }
        value.push_str(&escaped);
    }
    value
}

/// Returns the hint in a header value. Spaces replace control characters, because clients print the
/// hint on a terminal.
#[must_use]
pub fn decode_hint(value: &[u8]) -> Option<String> {
    let text = percent_decode(value).decode_utf8_lossy();
    let printable = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    let hint: String = printable.collect();
    Some(hint).filter(|hint| !hint.trim().is_empty())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn long_hint_is_cut_between_characters() {
        let value = encode_hint(&"é".repeat(1000));
        assert_eq!(value.len(), 1020);
        assert_eq!(decode_hint(value.as_bytes()), Some("é".repeat(170)));
    }

    #[test]
    fn only_errors_with_separator_are_split() {
        let error = with_hint("no quorum: a; b", "start peer2");
        assert_eq!(split_hint(&error), ("no quorum: a; b", Some("start peer2")));
        assert_eq!(split_hint("no quorum; retry"), ("no quorum; retry", None));
    }

    #[test]
    fn reason_is_one_text_between_peers() {
        for (reason, json) in [
            (
                Reason::new("full", "free space"),
                r#""full\nnext: free space""#,
            ),
            (Reason::from("full"), r#""full""#),
        ] {
            assert_eq!(reason.to_string(), "full");
            assert_eq!(serde_json::to_string(&reason).unwrap(), json);
            assert_eq!(serde_json::from_str::<Reason>(json).unwrap(), reason);
        }
    }

    proptest! {
        #[test]
        fn encoded_hint_is_ascii_and_decodes(hint in "[ -~é…%]{1,100}[a-z]") {
            let value = encode_hint(&hint);
            prop_assert!(value.bytes().all(|b| (b' '..=b'~').contains(&b)));
            prop_assert_eq!(decode_hint(value.as_bytes()), Some(hint));
        }

        #[test]
        fn garbage_never_panics(value in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _ = decode_hint(&value);
        }
    }
}
