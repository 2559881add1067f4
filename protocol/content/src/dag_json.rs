//! Encodes and decodes dag-json, with the bytes and thus the CIDs of Kubo.
//!
//! serde_json only checks the syntax and unescapes strings. Its values would round decimal numbers and large integers,
//! and drop repeated keys.

use std::fmt::Write;

use ipfs_cluster_core::id::Cid;
use multibase::Base::Base64;

use super::ipld::{
    INTEGERS, IPLD_DEPTH_MAX, IPLD_VALUES_MAX, Ipld, IpldError, TOO_DEEP, TOO_MANY_VALUES,
    malformed, sorted_entries,
};

/// Token of valid JSON.
pub(super) enum Token<'a> {
    /// String with its quotes.
    Text(&'a [u8]),
    /// Bracket, colon or comma.
    Mark(u8),
    /// Number, `true`, `false` or `null`.
    Word(&'a [u8]),
}

/// Splits valid JSON into tokens.
pub(super) struct JsonScanner<'a>(&'a [u8]);

impl<'a> JsonScanner<'a> {
    /// Checks the syntax of a block without recursion.
    pub(super) fn new(block: &'a [u8]) -> serde_json::Result<Self> {
        serde_json::from_slice::<serde::de::IgnoredAny>(block).map(|_| Self(block))
    }
}

impl<'a> Iterator for JsonScanner<'a> {
    type Item = Token<'a>;

    fn next(&mut self) -> Option<Token<'a>> {
        let rest = self.0.trim_ascii_start();
        let (len, token) = match rest.first()? {
            b'"' => {
                let mut escaped = false;
                let end = rest.iter().skip(1).position(|b| {
                    let ends = *b == b'"' && !escaped;
                    escaped = *b == b'\\' && !escaped;
                    ends
                })?;
                (end + 2, Token::Text(rest.get(..end + 2)?))
            }
            mark @ (b'{' | b'}' | b'[' | b']' | b':' | b',') => (1, Token::Mark(*mark)),
            _ => {
                let word = rest.split(|b| b"{}[]:,\" \t\r\n".contains(b)).next()?;
                (word.len(), Token::Word(word))
            }
        };
        self.0 = rest.get(len..)?;
        Some(token)
    }
}

pub(super) fn decode(block: &[u8]) -> Result<Ipld, IpldError> {
    let mut tokens = JsonScanner::new(block).map_err(malformed)?;
    // Each value has at least one bracket, colon or comma next to it.
    if JsonScanner(block).nth(2 * IPLD_VALUES_MAX).is_some() {
        return Err(TOO_MANY_VALUES);
    }
    read_value(&mut tokens, 0)?.ok_or_else(|| malformed("the block has no value"))
}

/// Returns the next value or key, or `None` at the end of a list or a map.
fn read_value(tokens: &mut JsonScanner<'_>, depth: usize) -> Result<Option<Ipld>, IpldError> {
    let token = tokens.find(|token| !matches!(token, Token::Mark(b',' | b':')));
    Ok(Some(match token {
        Some(Token::Mark(b'[' | b'{')) if depth >= IPLD_DEPTH_MAX => {
            return Err(malformed(TOO_DEEP));
        }
        Some(Token::Mark(b'[')) => {
            let mut items = Vec::new();
            while let Some(item) = read_value(tokens, depth + 1)? {
                items.push(item);
            }
            Ipld::List(items)
        }
        Some(Token::Mark(b'{')) => {
            let mut entries = Vec::new();
            while let Some(Ipld::Text(key)) = read_value(tokens, depth + 1)? {
                entries.extend(read_value(tokens, depth + 1)?.map(|value| (key, value)));
            }
            link_or_bytes(&entries)?.unwrap_or(Ipld::Map(entries))
        }
        Some(Token::Mark(_)) | None => return Ok(None),
        Some(Token::Text(quoted)) => Ipld::Text(serde_json::from_slice(quoted).map_err(malformed)?),
        Some(Token::Word(b"null")) => Ipld::Null,
        Some(Token::Word(b"true")) => Ipld::Bool(true),
        Some(Token::Word(b"false")) => Ipld::Bool(false),
        Some(Token::Word(digits)) => parse_number(&String::from_utf8_lossy(digits))?,
    }))
}

/// Recognizes `{"/": CID}` and `{"/": {"bytes": BASE64}}`.
fn link_or_bytes(entries: &[(String, Ipld)]) -> Result<Option<Ipld>, IpldError> {
    fn only<'a>(entries: &'a [(String, Ipld)], name: &str) -> Option<&'a Ipld> {
        match entries {
            [(key, value)] if key == name => Some(value),
            _ => None,
        }
    }
    Ok(match only(entries, "/") {
        Some(Ipld::Text(cid)) => Some(Ipld::Link(cid.parse::<Cid>().map_err(malformed)?.into())),
        Some(Ipld::Map(inner)) => match only(inner, "bytes") {
            Some(Ipld::Text(text)) => {
                let bytes = Base64.decode(text.trim_end_matches('='));
                Some(Ipld::Bytes(bytes.map_err(malformed)?))
            }
            _ => None,
        },
        _ => None,
    })
}

fn parse_number(text: &str) -> Result<Ipld, IpldError> {
    if let Some(integer) = text.parse().ok().filter(|n| INTEGERS.contains(n)) {
        return Ok(Ipld::Integer(integer));
    }
    // Kubo and JavaScript write floats below 1e21 without a point. Any other large integer would be rounded.
    let is_exact = |float: f64| text.contains(['.', 'e', 'E']) || float.to_string() == text;
    match text.parse::<f64>() {
        Ok(float) if float.is_finite() && is_exact(float) => Ok(Ipld::Float(float)),
        _ => Err(malformed(format_args!(
            "number {text:.40} is out of range; store it as a string"
        ))),
    }
}

pub(super) fn encode(value: &Ipld) -> Result<Vec<u8>, IpldError> {
    let mut out = String::new();
    write_value(value, &mut out)?;
    Ok(out.into_bytes())
}

fn write_value(value: &Ipld, out: &mut String) -> Result<(), IpldError> {
    match value {
        Ipld::Null => out.push_str("null"),
        Ipld::Bool(set) => out.push_str(&set.to_string()),
        Ipld::Integer(integer) => out.push_str(&integer.to_string()),
        Ipld::Float(float) => out.push_str(&format_float(*float)?),
        Ipld::Text(text) => write_string(text, out),
        Ipld::Bytes(bytes) => out.extend([r#"{"/":{"bytes":""#, &Base64.encode(bytes), r#""}}"#]),
        Ipld::Link(cid) => out.extend([r#"{"/":""#, &cid.to_string(), r#""}"#]),
        Ipld::List(items) => {
            out.push('[');
            for (n, item) in items.iter().enumerate() {
                out.extend((n > 0).then_some(','));
                write_value(item, out)?;
            }
            out.push(']');
        }
        Ipld::Map(entries) => {
            out.push('{');
            for (n, (key, value)) in sorted_entries(entries, str::cmp)?.into_iter().enumerate() {
                out.extend((n > 0).then_some(','));
                write_string(key, out);
                out.push(':');
                write_value(value, out)?;
            }
            out.push('}');
        }
    }
    Ok(())
}

/// Returns the shortest digits that give the same number, in the notation of JavaScript.
fn format_float(float: f64) -> Result<String, IpldError> {
    match float.abs() {
        0.0 | 1e-6..1e21 => Ok(float.to_string()),
        0.0..1e-6 => Ok(format!("{float:e}")),
        1e21..=f64::MAX => Ok(format!("{float:e}").replace('e', "e+")),
        _ => Err(IpldError::Shape(
            "dag-json has no NaN and no infinity; use dag-cbor",
        )),
    }
}

fn write_string(text: &str, out: &mut String) {
    out.push('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            // Writing to a string cannot fail.
            '\0'..' ' | '\u{2028}' | '\u{2029}' => _ = write!(out, "\\u{:04x}", u32::from(c)),
            _ => out.push(c),
        }
    }
    out.push('"');
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{prop_assert_eq, proptest};

    use super::*;

    fn rewritten(json: &str) -> Result<String, String> {
        let bytes = decode(json.as_bytes()).and_then(|value| encode(&value));
        Ok(String::from_utf8(bytes.map_err(|error| error.to_string())?).unwrap())
    }

    proptest! {
        #[test]
        fn floats_keep_all_bits(float in proptest::num::f64::NORMAL | proptest::num::f64::SUBNORMAL) {
            prop_assert_eq!(decode(format!("{float:e}").as_bytes()), Ok(Ipld::Float(float)));
            prop_assert_eq!(format_float(float).unwrap().parse(), Ok(float));
        }
    }

    #[test]
    fn output_equals_that_of_kubo() {
        for (given, written) in [
            (
                "[1.0, -0.0, -0, 1e20, 1e21, 1e-7, 1.5e300, 1E2, 0.000001, 1e-400, 82497.63712086187]",
                "[1,-0,0,100000000000000000000,1e+21,1e-7,1.5e+300,100,0.000001,0,82497.63712086187]",
            ),
            (
                r#""<&\u2028\b\f\n\"\\\ud83d\ude00""#,
                r#""<&\u2028\u0008\u000c\n\"\\😀""#,
            ),
            (
                r#"{"bb": [], "c": {}, "a": [[], 1]}"#,
                r#"{"a":[[],1],"bb":[],"c":{}}"#,
            ),
            (r#"{"/": {"bytes": "AA=="}}"#, r#"{"/":{"bytes":"AA"}}"#),
            (r#"{"/": {"a": 1}}"#, r#"{"/":{"a":1}}"#),
            (r#"{"/": "x", "b": 1}"#, r#"{"/":"x","b":1}"#),
        ] {
            assert_eq!(rewritten(given).as_deref(), Ok(written));
        }
    }

    #[test]
    fn large_integers_keep_their_digits() {
        let json = "[-18446744073709551616,-11959030306112471732,18446744073709551615,100000000000000000000]";
        assert_eq!(rewritten(json).as_deref(), Ok(json));
    }

    #[test]
    fn values_that_would_change_are_refused() {
        for (json, cause) in [
            ("123456789012345678901234567890", "out of range"),
            ("1e400", "out of range"),
            (
                r#"{"a": 1, "b": 2, "a": 3}"#,
                r#"cannot repeat map key "a""#,
            ),
            (r#"{"/": "x"}"#, "x"),
            (&("[".repeat(100_000) + &"]".repeat(100_000)), TOO_DEEP),
        ] {
            let error = rewritten(json).unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
        assert!(encode(&Ipld::Float(f64::NAN)).is_err());
    }
}
