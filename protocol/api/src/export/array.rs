//! Reads pins in one JSON array as a sequence of objects, without keeping the array in memory.

use std::io::{self, Read};

/// Number of bytes that determine whether a file is an array.
const START_BYTES: u64 = 4096;

/// Returns whether a text starts with an array of objects. The text can be cut off.
#[must_use]
pub fn is_array(start: &[u8]) -> bool {
    matches!(elements(start), Some([] | [b'{' | b']', ..]))
}

/// Returns the text from the first element of an array.
fn elements(start: &[u8]) -> Option<&[u8]> {
    let inner = start.trim_ascii_start().strip_prefix(b"[")?;
    Some(inner.trim_ascii_start())
}

/// Replaces the brackets and commas of an array of objects by white space. Other files stay the same.
/// Reading fails at the end of an array of objects, strings or arrays without its closing bracket.
pub fn without_array<R: Read>(file: R) -> impl Read + use<R> {
    ArrayReader {
        file: io::Cursor::new(Vec::new()).chain(file),
        is_array: None,
        is_kept: false,
        scanner: Scanner::default(),
    }
}

struct ArrayReader<R> {
    /// Start and rest of the file.
    file: io::Chain<io::Cursor<Vec<u8>>, R>,
    /// `None` before the first read.
    is_array: Option<bool>,
    /// Whether the array starts with a string or an array, and so passes unchanged.
    is_kept: bool,
    scanner: Scanner,
}

impl<R: Read> Read for ArrayReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.is_array.is_none() {
            let (start, rest) = self.file.get_mut();
            rest.take(START_BYTES).read_to_end(start.get_mut())?;
            self.is_kept = matches!(elements(start.get_ref()), Some([b'"' | b'[', ..]));
            self.is_array = Some(self.is_kept || is_array(start.get_ref()));
        }
        let read = self.file.read(buffer)?;
        if self.is_array == Some(true) {
            if read == 0 && !buffer.is_empty() && self.scanner.depth > 0 {
                let cause = "the array has no closing bracket, so the file is incomplete";
                return Err(io::Error::new(io::ErrorKind::InvalidData, cause));
            }
            for byte in buffer.iter_mut().take(read) {
                let converted = self.scanner.convert(*byte);
                if !self.is_kept {
                    *byte = converted;
                }
            }
        }
        Ok(read)
    }
}

/// Position in a JSON text.
#[derive(Default)]
struct Scanner {
    /// Number of open brackets and braces.
    depth: u64,
    is_string: bool,
    is_escaped: bool,
    /// Whether the array has its own line ends. Otherwise each object gets a line.
    has_lines: bool,
}

impl Scanner {
    fn convert(&mut self, byte: u8) -> u8 {
        match byte {
            _ if self.is_escaped => self.is_escaped = false,
            b'\\' if self.is_string => self.is_escaped = true,
            b'"' => self.is_string = !self.is_string,
            _ if self.is_string => {}
            b'\n' => self.has_lines |= self.depth > 0,
            b',' if self.depth == 1 => return if self.has_lines { b' ' } else { b'\n' },
            b'[' if self.depth == 0 => {
                self.depth = 1;
                return b' ';
            }
            b']' if self.depth == 1 => {
                self.depth = 0;
                return b' ';
            }
            b'[' | b'{' if self.depth > 0 => self.depth += 1,
            b']' | b'}' if self.depth > 1 => self.depth -= 1,
            _ => {}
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
