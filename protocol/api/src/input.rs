//! Text as people save and copy it.
//!
//! Editors, spreadsheets and PowerShell write a byte order mark before the text, or UTF-16. Copied
//! values have line ends, spaces or quotes around them. All readers of such text start here.

use std::{borrow::Cow, fmt::Display, io};

use encoding_rs::{Encoding, UTF_8};
use encoding_rs_io::DecodeReaderBytesBuilder;

/// Returns the content of a text file without its byte order mark, and UTF-16 as UTF-8.
#[must_use]
pub fn decode_file(bytes: &[u8]) -> Cow<'_, [u8]> {
    let Some((encoding, mark)) = Encoding::for_bom(bytes) else {
        return Cow::Borrowed(bytes);
    };
    let text = bytes.get(mark..).unwrap_or_default();
    if encoding == UTF_8 {
        // The parser of the file reports invalid bytes.
        return Cow::Borrowed(text);
    }
    let (decoded, _) = encoding.decode_without_bom_handling(text);
    Cow::Owned(decoded.into_owned().into_bytes())
}

/// Decodes a text file like [`decode_file`] while reading.
pub fn file_reader<R: io::Read>(file: R) -> impl io::Read + use<R> {
    let mut decoder = DecodeReaderBytesBuilder::new();
    decoder.utf8_passthru(true).strip_bom(true).build(file)
}

/// Returns a copied value without the spaces, line ends and quotes around it.
#[must_use]
pub fn clean_value(value: &str) -> &str {
    let is_blank = |c: char| c.is_whitespace() || c == '\u{feff}';
    unquote(value.trim_matches(is_blank)).trim_matches(is_blank)
}

/// Removes a pair of quotes around a value.
#[must_use]
pub fn unquote(value: &str) -> &str {
    let inner = |quote: char| value.strip_prefix(quote)?.strip_suffix(quote);
    inner('"').or_else(|| inner('\'')).unwrap_or(value)
}

/// Replaces control characters, which other machines could use to change the terminal or the direction of its text.
#[must_use]
pub fn printable(text: &str) -> String {
    let is_control =
        |c: char| c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    text.replace(is_control, " ")
}

/// Returns a text as one word for a shell, always in quotes.
#[doc(hidden)]
#[must_use]
pub fn shell_quoted(text: &str) -> String {
    format!("'{}'", printable(text).replace('\'', r"'\''"))
}

/// Like [`shell_quoted`], but leaves a plain word as it is.
#[doc(hidden)]
#[must_use]
pub fn shell_word(text: impl Display) -> String {
    let text = text.to_string();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-./:_@".contains(c);
    match !text.is_empty() && text.chars().all(is_plain) {
        true => text,
        false => shell_quoted(&text),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn words_survive_a_shell() {
        let words = ["blog", "", "my blog", "it's"].map(shell_word);
        assert_eq!(words, ["blog", "''", "'my blog'", r"'it'\''s'"]);
    }

    fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        let mark = std::iter::once(0xfeff);
        mark.chain(text.encode_utf16()).flat_map(to_bytes).collect()
    }

    #[test]
    fn files_with_byte_order_marks_equal_plain_files() {
        let text = "Qm \u{fc}ber 1\u{20ac}\r\n";
        for file in [
            text.as_bytes().to_vec(),
            format!("\u{feff}{text}").into_bytes(),
            utf16(text, u16::to_le_bytes),
            utf16(text, u16::to_be_bytes),
        ] {
            assert_eq!(decode_file(&file), text.as_bytes(), "{file:?}");
            let mut read = Vec::new();
            file_reader(&file[..]).read_to_end(&mut read).unwrap();
            assert_eq!(read, text.as_bytes(), "{file:?}");
        }
        // Invalid UTF-8 stays, so that the parser can report it.
        assert_eq!(decode_file(b"\xef\xbb\xbfa\xff"), &b"a\xff"[..]);
        let mut read = Vec::new();
        file_reader(&b"a\xff"[..]).read_to_end(&mut read).unwrap();
        assert_eq!(read, b"a\xff");
    }

    #[test]
    fn copied_values_lose_quotes_and_spaces() {
        for value in [
            "a b",
            " a b\r\n",
            "\"a b\"",
            "'a b'\n",
            "\u{feff}a b",
            "\" a b \"",
        ] {
            assert_eq!(clean_value(value), "a b", "{value:?}");
        }
        for value in ["\"", "a\"b\"", "\"a'"] {
            assert_eq!(clean_value(value), value);
        }
    }

    proptest::proptest! {
        #[test]
        fn garbage_never_panics(bytes in proptest::collection::vec(proptest::prelude::any::<u8>(), 0..40)) {
            let mut read = Vec::new();
            file_reader(&bytes[..]).read_to_end(&mut read).unwrap();
            proptest::prop_assert_eq!(&decode_file(&bytes)[..], &read[..]);
        }
    }
}
