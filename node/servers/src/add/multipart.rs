//! Parser for multipart request bodies.
//!
//! The parser needs no I/O. It buffers at most one chunk and the headers of one part, independent
//! of the size of the upload. The crate multer does not replace the parser, because it buffers
//! headers and data before the first boundary without a limit.

use bytes::{Buf, Bytes, BytesMut};
use ipfs_cluster_protocol::{
    api::{
        add::attributes_from_query,
        query::{Query, unescape_bytes},
    },
    content::unixfs::Attributes,
};

/// Maximum size of the headers of a part in bytes.
const MULTIPART_PART_HEAD_BYTES_MAX: usize = 16 * 1024;
/// Maximum length of a boundary (RFC 2046).
const MULTIPART_BOUNDARY_MAX: usize = 70;
/// Maximum number of spaces after a boundary.
const MULTIPART_PADDING_MAX: usize = 128;

/// Event of the parser.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum MultipartEvent {
    /// Start of a part.
    Part(PartHeaders),
    /// Data of the current part.
    Data(Bytes),
    /// End of the current part.
    PartEnd,
    /// End of the last part.
    End,
}

/// Headers of a part.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PartHeaders {
    /// Path within the upload, in the encoding of the client. Empty without a file name.
    pub(crate) path: Vec<u8>,
    /// Media type in lower case, without parameters. Empty if it is missing.
    pub(crate) media_type: String,
    /// Permissions and modification time, from the query in the name of the part.
    pub(crate) attributes: Attributes,
}

/// Error of an invalid body. The messages are those of Go IPFS Cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MultipartError {
    /// Another content type.
    #[error("request Content-Type isn't multipart/form-data")]
    NotMultipart,
    /// Missing or invalid boundary.
    #[error("no multipart boundary param in Content-Type")]
    NoBoundary,
    /// Body ends before the last boundary.
    #[error("multipart: NextPart: EOF")]
    Truncated,
    /// Invalid or too large headers of a part.
    #[error("malformed MIME header of a part")]
    Headers,
    /// Invalid data after a boundary.
    #[error("multipart: expecting a new Part")]
    Boundary,
}

/// Returns the boundary in a `Content-Type` header.
pub(crate) fn boundary(content_type: &str) -> Result<String, MultipartError> {
    let media_type = content_type.split(';').next().unwrap_or_default().trim();
    if !media_type.eq_ignore_ascii_case("multipart/form-data")
        && !media_type.eq_ignore_ascii_case("multipart/mixed")
    {
        return Err(MultipartError::NotMultipart);
    }
    match parameter(content_type, "boundary", true) {
        Some(b) if !b.is_empty() && b.len() <= MULTIPART_BOUNDARY_MAX => Ok(b),
        _ => Err(MultipartError::NoBoundary),
    }
}

/// Returns a parameter of a header such as `form-data; name="a"; filename="b"`.
fn parameter(header: &str, name: &str, has_escapes: bool) -> Option<String> {
    let mut rest = header.split_once(';')?.1;
    loop {
        rest = rest.trim_start_matches([' ', '\t', ';']);
        let (key, after) = rest.split_once('=')?;
        let (value, after) = value(after, has_escapes)?;
        if key.trim().eq_ignore_ascii_case(name) {
            return Some(value);
        }
        rest = after;
    }
}

/// Splits off a plain or quoted value.
fn value(text: &str, has_escapes: bool) -> Option<(String, &str)> {
    let text = text.trim_start();
    let Some(quoted) = text.strip_prefix('"') else {
        let end = text.find(';').unwrap_or(text.len());
        let (value, rest) = text.split_at(end);
        return Some((value.trim_end().to_owned(), rest));
    };
    let mut out = String::new();
    let mut chars = quoted.char_indices().peekable();
    // As in Go, a backslash before another character stays.
    let is_escaped = |(_, c): &(usize, char)| has_escapes && "()<>@,;:\\\"/[]?=".contains(*c);
    while let Some((at, c)) = chars.next() {
        match c {
            '"' => return Some((out, &quoted[at + 1..])),
            '\\' => out.push(chars.next_if(is_escaped).map_or('\\', |(_, c)| c)),
            c => out.push(c),
        }
    }
    None
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Data before the first boundary.
    Preamble,
    /// Rest of a line with a boundary.
    AfterBoundary,
    Headers,
    Data,
    End,
}

/// Parser of a multipart body.
#[derive(Debug)]
pub(crate) struct MultipartParser {
    /// `\r\n--` and the boundary.
    delimiter: Vec<u8>,
    buffer: BytesMut,
    state: State,
    complete: bool,
    pub(super) names: Names,
}

/// Encoding of the file names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Names {
    /// Escapes of a query, with `+` for a space. Clients of Go send such names.
    Query,
    /// Escapes with `%`, which scripts in pages use for paths.
    Escaped,
    /// Names of a plain form, in which browsers escape only quotes and line ends.
    Literal,
}

impl MultipartParser {
    pub(crate) fn new(boundary: &str) -> Self {
        Self {
            delimiter: format!("\r\n--{boundary}").into_bytes(),
            // The first boundary needs no preceding newline.
            buffer: BytesMut::from(&b"\r\n"[..]),
            state: State::Preamble,
            complete: false,
            names: Names::Query,
        }
    }

    /// Adds a chunk of the body.
    pub(crate) fn feed(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Marks the end of the body.
    pub(crate) fn finish(&mut self) {
        self.complete = true;
    }

    /// Returns the next event, or `None` if the parser needs more data.
    pub(crate) fn next(&mut self) -> Result<Option<MultipartEvent>, MultipartError> {
        loop {
            let step = match self.state {
                State::Preamble => self.preamble(),
                State::AfterBoundary => self.after_boundary()?,
                State::Headers => self.headers()?,
                State::Data => self.data(),
                State::End => return Ok(Some(MultipartEvent::End)),
            };
            match step {
                Step::Event(event) => return Ok(Some(event)),
                Step::Continue => {}
                Step::NeedsInput if self.complete => return Err(MultipartError::Truncated),
                Step::NeedsInput => return Ok(None),
            }
        }
    }

    fn find_delimiter(&self) -> Option<usize> {
        memchr::memmem::find(&self.buffer, &self.delimiter)
    }

    /// Returns the number of bytes that cannot belong to the next boundary.
    fn safe_len(&self) -> usize {
        self.buffer.len().saturating_sub(self.delimiter.len() - 1)
    }

    fn preamble(&mut self) -> Step {
        match self.find_delimiter() {
            Some(at) => {
                self.buffer.advance(at + self.delimiter.len());
                self.state = State::AfterBoundary;
                Step::Continue
            }
            None => {
                self.buffer.advance(self.safe_len());
                Step::NeedsInput
            }
        }
    }

    fn after_boundary(&mut self) -> Result<Step, MultipartError> {
        if self.buffer.starts_with(b"--") {
            self.state = State::End;
            return Ok(Step::Continue);
        }
        let blank = |b: &&u8| matches!(**b, b' ' | b'\t');
        let padding = self.buffer.iter().take_while(blank).count();
        if padding > MULTIPART_PADDING_MAX {
            return Err(MultipartError::Boundary);
        }
        match &self.buffer[padding..] {
            [b'\r', b'\n', ..] => {
                self.buffer.advance(padding + 2);
                self.state = State::Headers;
                Ok(Step::Continue)
            }
            [] | [b'\r'] => Ok(Step::NeedsInput),
            [b'-'] if padding == 0 => Ok(Step::NeedsInput),
            _ => Err(MultipartError::Boundary),
        }
    }

    fn headers(&mut self) -> Result<Step, MultipartError> {
        let end = if self.buffer.starts_with(b"\r\n") {
            Some(2)
        } else {
            memchr::memmem::find(&self.buffer, b"\r\n\r\n").map(|at| at + 4)
        };
        match end {
            Some(end) if end <= MULTIPART_PART_HEAD_BYTES_MAX => {
                let head = self.buffer.split_to(end);
                self.state = State::Data;
                Ok(Step::Event(MultipartEvent::Part(parse_part_headers(
                    &head, self.names,
                )?)))
            }
            None if self.buffer.len() <= MULTIPART_PART_HEAD_BYTES_MAX => Ok(Step::NeedsInput),
            _ => Err(MultipartError::Headers),
        }
    }

    fn data(&mut self) -> Step {
        match self.find_delimiter() {
            Some(0) => {
                self.buffer.advance(self.delimiter.len());
                self.state = State::AfterBoundary;
                Step::Event(MultipartEvent::PartEnd)
            }
            Some(at) => Step::Event(MultipartEvent::Data(self.buffer.split_to(at).freeze())),
            None => match self.safe_len() {
                0 => Step::NeedsInput,
                n => Step::Event(MultipartEvent::Data(self.buffer.split_to(n).freeze())),
            },
        }
    }
}

enum Step {
    Event(MultipartEvent),
    Continue,
    NeedsInput,
}

fn parse_part_headers(bytes: &[u8], names: Names) -> Result<PartHeaders, MultipartError> {
    // File names can have any encoding, so each character stands for one byte.
    let text: String = bytes.iter().copied().map(char::from).collect();
    let mut head = PartHeaders::default();
    for line in text.split("\r\n").filter(|line| !line.is_empty()) {
        let (name, value) = line.split_once(':').ok_or(MultipartError::Headers)?;
        let (name, value) = (name.trim(), value.trim());
        if name.eq_ignore_ascii_case("content-disposition") {
            head.path = clean_file_name(&file_name(value, names), names);
            if let Some((_, query)) = parameter(value, "name", true)
                .unwrap_or_default()
                .split_once('?')
            {
                head.attributes = attributes(&Query::parse(query));
            }
        } else if name.eq_ignore_ascii_case("content-type") {
            let media_type = value.split(';').next().unwrap_or_default();
            head.media_type = media_type.trim().to_ascii_lowercase();
        }
    }
    Ok(head)
}

/// Reads the attributes of a part. `ipfs` sends the mode as `os.FileMode` of Go, which has other bits
/// for setuid, setgid and sticky than POSIX.
fn attributes(query: &Query) -> Attributes {
    let mut attributes = attributes_from_query(query);
    if let (Some(mode), Ok(go)) = (
        &mut attributes.mode,
        u32::from_str_radix(query.get("mode"), 8),
    ) {
        *mode |= ((go >> 12) & 0o6000) | ((go >> 11) & 0o1000);
    }
    attributes
}

/// Returns the bytes of the parameter `filename*` or `filename`. Each character of the header
/// stands for one byte.
fn file_name(header: &str, names: Names) -> Vec<u8> {
    let extended = parameter(header, "filename*", true).and_then(|value| decode_extended(&value));
    extended.unwrap_or_else(|| {
        let plain = parameter(header, "filename", names != Names::Literal).unwrap_or_default();
        plain.chars().map(|c| c as u8).collect()
    })
}

/// Decodes a value such as `utf-8''caf%C3%A9.txt` (RFC 5987). Kubo supports the same encodings.
fn decode_extended(value: &str) -> Option<Vec<u8>> {
    let (encoding, rest) = value.split_once('\'')?;
    let (_language, name) = rest.split_once('\'')?;
    let is_supported = ["utf-8", "us-ascii"]
        .iter()
        .any(|name| encoding.eq_ignore_ascii_case(name));
    is_supported.then(|| unescape_bytes(name.as_bytes()))?
}

/// Decodes a file name and removes `.` and `..`. The result is always a relative path.
fn clean_file_name(file_name: &[u8], names: Names) -> Vec<u8> {
    let with_space = |b: &u8| if *b == b'+' { b' ' } else { *b };
    let decoded = match names {
        Names::Query => unescape_bytes(&Vec::from_iter(file_name.iter().map(with_space))),
        Names::Escaped => unescape_bytes(file_name),
        Names::Literal => str::from_utf8(file_name).ok().map(|name| {
            let name = name.replace("%22", "\"").replace("%0D", "\r");
            name.replace("%0A", "\n").into()
        }),
    };
    let decoded = decoded.unwrap_or_else(|| file_name.to_vec());
    let mut kept: Vec<&[u8]> = Vec::new();
    for name in decoded.split(|byte| *byte == b'/') {
        match name {
            b"" | b"." => {}
            b".." => {
                kept.pop();
            }
            name => kept.push(name),
        }
    }
    kept.join(&b'/')
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_tests::corrupt;
    use proptest::prelude::*;

    use super::*;

    const UPLOAD: &str = "ignored\r\n--xx\r\nContent-Disposition: form-data; name=\"file\"; filename=\"d%2Fa%20b.txt\"\r\n\
        Content-Type: application/octet-stream\r\n\r\nhel\r\n--x lo\r\n\r\n--xx \r\n\
        content-disposition: attachment; filename=e\r\n\r\n\r\n--xx\r\n\r\nno head\r\n--xx--\r\nignored";

    /// Parses a body in chunks of `step` bytes. Returns the parts and their data.
    fn read(input: &[u8], step: usize) -> Result<Vec<(PartHeaders, String)>, MultipartError> {
        let mut multipart = MultipartParser::new("xx");
        let mut parts: Vec<(PartHeaders, Vec<u8>)> = Vec::new();
        let mut pieces = input.chunks(step);
        loop {
            match multipart.next()? {
                Some(MultipartEvent::Part(head)) => parts.push((head, Vec::new())),
                Some(MultipartEvent::Data(data)) => {
                    parts.last_mut().unwrap().1.extend_from_slice(&data)
                }
                Some(MultipartEvent::PartEnd) => {}
                Some(MultipartEvent::End) => break,
                None => match pieces.next() {
                    Some(piece) => multipart.feed(piece),
                    None => multipart.finish(),
                },
            }
        }
        let text = |(head, data)| (head, String::from_utf8_lossy(data).into_owned());
        Ok(parts.iter().map(|(h, d)| text((h.clone(), d))).collect())
    }

    #[test]
    fn parts_parse_identically_at_every_chunk_size() {
        let head = |path: &str, media_type: &str| PartHeaders {
            path: path.into(),
            media_type: media_type.to_owned(),
            attributes: Attributes::default(),
        };
        let expected = vec![
            (
                head("d/a b.txt", "application/octet-stream"),
                "hel\r\n--x lo\r\n".to_owned(),
            ),
            (head("e", ""), String::new()),
            (head("", ""), "no head".to_owned()),
        ];
        for step in 1..UPLOAD.len() {
            assert_eq!(
                read(UPLOAD.as_bytes(), step).as_ref(),
                Ok(&expected),
                "in steps of {step}"
            );
        }
    }

    #[test]
    fn mode_and_mtime_are_read_from_name() {
        let upload = b"--xx\r\nContent-Disposition: form-data; \
            name=\"file?mode=0755&mtime=5&mtime-nsecs=7\"; filename=\"a\"\r\n\r\n\r\n--xx--";
        let parts = read(upload, 99).unwrap();
        let stated = parts[0].0.attributes;
        assert_eq!(stated.mode, Some(0o755));
        let mtime = stated.mtime.unwrap();
        assert_eq!((mtime.seconds, mtime.nanos), (5, Some(7)));
    }

    #[test]
    fn upload_truncated_anywhere_is_rejected() {
        let end = UPLOAD.find("--xx--").unwrap() + 5;
        for cut in 0..end {
            assert_eq!(
                read(&UPLOAD.as_bytes()[..cut], 7),
                Err(MultipartError::Truncated),
                "{cut}"
            );
        }
        assert_eq!(read(b"--xx--", 3), Ok(vec![]));
    }

    #[test]
    fn oversized_part_head_or_boundary_is_rejected() {
        let endless = format!(
            "--xx\r\nA: {}",
            "b".repeat(2 * MULTIPART_PART_HEAD_BYTES_MAX)
        );
        assert_eq!(read(endless.as_bytes(), 999), Err(MultipartError::Headers));
        let padded = format!("--xx{}", " ".repeat(9999));
        assert_eq!(read(padded.as_bytes(), 10), Err(MultipartError::Boundary));
    }

    #[test]
    fn boundary_is_parsed_from_content_type() {
        assert_eq!(
            boundary("multipart/form-data; boundary=\"a b\""),
            Ok("a b".to_owned())
        );
        assert_eq!(
            boundary("Multipart/Form-Data;x=y; Boundary=ab"),
            Ok("ab".to_owned())
        );
        assert_eq!(
            boundary("multipart/form-data"),
            Err(MultipartError::NoBoundary)
        );
        assert_eq!(boundary("text/plain"), Err(MultipartError::NotMultipart));
    }

    #[test]
    fn file_name_cannot_escape_upload_directory() {
        for (name, expected) in [
            ("../../etc/passwd", "etc/passwd"),
            ("/a/./b/../c", "a/c"),
            ("%2e%2e%2Fx", "x"),
            ("a+b%2B", "a b+"),
            ("100%", "100%"),
        ] {
            assert_eq!(
                clean_file_name(name.as_bytes(), Names::Query),
                expected.as_bytes()
            );
        }
    }

    #[test]
    fn file_name_keeps_bytes_of_client() {
        // Responses of Kubo.
        let cases: [(&[u8], &[u8]); 7] = [
            (b"filename=\"d%2Fcaf%E9\"", b"d/caf\xe9"),
            (b"filename=\"caf\xe9\"", b"caf\xe9"),
            ("filename=\"café\"".as_bytes(), "café".as_bytes()),
            (b"filename*=utf-8''caf%C3%A9", "café".as_bytes()),
            (
                b"filename=\"=?utf-8?B?Y2Fmw6k=?=\"; filename*=UTF-8'de'caf%C3%A9",
                "café".as_bytes(),
            ),
            (b"filename=a; filename*=iso-8859-1''caf%E9", b"a"),
            (b"filename=a; filename*=utf-8''%zz", b"a"),
        ];
        for (parameters, expected) in cases {
            let head = [b"Content-Disposition: form-data; ", parameters, b"\r\n"].concat();
            let path = parse_part_headers(&head, Names::Query).unwrap().path;
            assert_eq!(path, expected, "{}", head.escape_ascii());
        }
    }

    #[test]
    fn changed_uploads_never_panic_and_always_end() {
        let mut seeds = corrupt::recorded_inputs();
        seeds.extend(vec![UPLOAD.as_bytes().to_vec(); 1000]);
        corrupt::fuzz(&seeds, |bytes, text| {
            let _ = read(bytes, 1 + bytes.len() % 61);
            let _ = (
                boundary(text),
                file_name(text, Names::Query),
                clean_file_name(bytes, Names::Query),
            );
        });
    }

    proptest! {
        #[test]
        fn garbage_never_panics_and_always_ends(pieces in proptest::collection::vec(
            prop_oneof![
                Just(b"\r\n--xx".to_vec()), Just(b"--".to_vec()), Just(b"\r\n".to_vec()), Just(b"\r\n\r\n".to_vec()),
                Just(b"Content-Disposition: x; filename=\"".to_vec()), proptest::collection::vec(any::<u8>(), 0..9),
            ], 0..16), step in 1usize..9) {
            let _ = read(&pieces.concat(), step);
        }

        #[test]
        fn garbage_headers_never_panic(text in ".{0,60}") {
            let _ = (boundary(&text), file_name(&text, Names::Query), clean_file_name(text.as_bytes(), Names::Query));
        }
    }
}
