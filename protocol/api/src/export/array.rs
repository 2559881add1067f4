//! Reads pins in one JSON array as a sequence of objects, without keeping the array in memory.

use std::io::{self, Read};

/// Number of bytes that determine the [`Shape`] of a file.
const START_BYTES: u64 = 4096;

/// Start of a file with pins.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Shape {
    /// Neither an object nor an array.
    Text,
    Object,
    EmptyArray,
    /// Array that starts with an object.
    Objects,
    /// Array whose first array starts with an object.
    NestedObjects,
    /// Any other array, also in the notation of Python or YAML.
    Values,
}

impl Shape {
    /// Returns the shape of a text, which can be cut off.
    #[must_use]
    pub fn of(start: &[u8]) -> Self {
        let (mut rest, mut depth) = (start.trim_ascii_start(), 0_usize);
        while let Some(inner) = rest.strip_prefix(b"[") {
            (rest, depth) = (inner.trim_ascii_start(), depth + 1);
        }
        match (depth, rest.first()) {
            (0, Some(b'{')) => Self::Object,
            (0, _) => Self::Text,
            (1, None) => Self::EmptyArray,
            (1, Some(b']')) => match rest[1..].trim_ascii_start().first() {
                None | Some(b'[' | b'{') => Self::EmptyArray,
                Some(_) => Self::Values,
            },
            (1, Some(b'{')) => Self::Objects,
            (_, Some(b'{')) => Self::NestedObjects,
            _ => Self::Values,
        }
    }

    /// Returns the shape of a file, and all of its bytes.
    pub fn read<R: Read>(mut file: R) -> io::Result<(Self, impl Read + use<R>)> {
        let mut start = Vec::new();
        file.by_ref().take(START_BYTES).read_to_end(&mut start)?;
        Ok((Self::of(&start), io::Cursor::new(start).chain(file)))
    }

    #[must_use]
    pub fn is_array(self) -> bool {
        !matches!(self, Self::Text | Self::Object)
    }

    #[must_use]
    pub fn starts_with_object(self) -> bool {
        matches!(self, Self::Object | Self::Objects | Self::NestedObjects)
    }

    /// Returns whether the elements of the array can be pin objects.
    fn is_array_of_pins(self) -> bool {
        matches!(self, Self::EmptyArray | Self::Objects)
    }
}

/// Returns whether a text starts with an array of objects. The text can be cut off.
#[must_use]
pub fn is_array(start: &[u8]) -> bool {
    Shape::of(start).is_array_of_pins()
}

/// Replaces the brackets and commas of an array of objects by white space. Other files stay the same.
/// Reading fails at the end of any array without its closing bracket.
pub fn without_array<R: Read>(file: R) -> impl Read + use<R> {
    ArrayReader {
        file: io::Cursor::new(Vec::new()).chain(file),
        shape: None,
        scanner: Scanner::default(),
    }
}

struct ArrayReader<R> {
    /// Start and rest of the file.
    file: io::Chain<io::Cursor<Vec<u8>>, R>,
    /// `None` before the first read.
    shape: Option<Shape>,
    scanner: Scanner,
}

impl<R: Read> Read for ArrayReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.shape.is_none() {
            let (start, rest) = self.file.get_mut();
            rest.take(START_BYTES).read_to_end(start.get_mut())?;
            self.shape = Some(Shape::of(start.get_ref()));
        }
        let read = self.file.read(buffer)?;
        if let Some(shape) = self.shape.filter(|shape| shape.is_array()) {
            if read == 0 && !buffer.is_empty() && self.scanner.depth > 0 {
                let cause = "the array has no closing bracket, so the file is incomplete";
                return Err(io::Error::new(io::ErrorKind::InvalidData, cause));
            }
            for byte in buffer.iter_mut().take(read) {
                let converted = self.scanner.convert(*byte);
                if shape.is_array_of_pins() {
                    *byte = converted;
                }
            }
        }
        Ok(read)
    }
}

/// Position in a text with arrays.
#[derive(Default)]
struct Scanner {
    /// Number of open brackets and braces.
    depth: u64,
    /// Byte that ends the current string, comment, or text after an array. None of them has several lines.
    end: Option<u8>,
    last: u8,
    is_escaped: bool,
    /// Whether the current value has begun without quotes.
    is_word: bool,
    /// Whether the array has its own line ends. Otherwise each object gets a line.
    has_lines: bool,
}

impl Scanner {
    fn convert(&mut self, byte: u8) -> u8 {
        let is_escaped = std::mem::take(&mut self.is_escaped);
        let follows_word = std::mem::take(&mut self.is_word);
        let last = std::mem::replace(&mut self.last, byte);
        match byte {
            b'\n' | b'\r' => {
                self.end = None;
                self.has_lines |= self.depth > 0;
            }
            _ if is_escaped => {}
            _ if self.end == Some(byte) => self.end = None,
            _ if self.end.is_some() => self.is_escaped = byte == b'\\',
            b' ' | b'\t' => self.is_word = follows_word,
            b'[' if self.depth == 0 => {
                self.depth = 1;
                return b' ';
            }
            b',' if self.depth == 0 => {}
            _ if self.depth == 0 => self.end = Some(b'\n'),
            b'#' if !follows_word && last.is_ascii_whitespace() => self.end = Some(b'\n'),
            b'"' | b'\'' if !follows_word => self.end = Some(byte),
            b',' if self.depth == 1 => return if self.has_lines { b' ' } else { b'\n' },
            b']' if self.depth == 1 => {
                self.depth = 0;
                return b' ';
            }
            b'[' | b'{' => self.depth += 1,
            b']' | b'}' if self.depth > 1 => self.depth -= 1,
            b',' | b':' => {}
            _ => self.is_word = true,
        }
        byte
    }
}

#[cfg(test)]
mod tests {
    use crate::export::parse;

    const PIN: &str = r#"{"cid":"bafkqaaa","name":"],\"[\\","origins":[]}"#;

    fn names(text: &str) -> Result<Vec<String>, String> {
        let names = parse(text.as_bytes()).map(|pin| pin.map(|pin| pin.pin.name));
        names.collect::<Result<_, _>>().map_err(|e| e.to_string())
    }

    #[test]
    fn array_has_the_pins_of_lines() {
        let expected = vec!["],\"[\\".to_owned(); 200];
        for (start, between, end) in [("[", ",", "]"), ("\u{feff} [\r\n", " ,\r\n", "\r\n]\r\n")] {
            let text = [start, &[PIN; 200].join(between), end].concat();
            assert_eq!(names(&text).as_ref(), Ok(&expected));
        }
        assert_eq!(names("[]"), Ok(Vec::new()));
    }

    #[test]
    fn each_cut_array_is_an_error() {
        let text = format!("[{PIN},{PIN}]");
        for end in 1..text.len() {
            let error = names(&text[..end]).unwrap_err();
            assert!(error.contains("no closing bracket"), "{end}: {error}");
        }
    }
}
