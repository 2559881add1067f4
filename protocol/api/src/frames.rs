//! Streamed responses with an explicit end.
//!
//! Reverse proxies drop the trailer that reports the error of a stream. A client therefore requests
//! frames with `X-Cluster-Stream: frames`, and a peer that supports them repeats the header in a
//! streamed response. The body is then a sequence of data frames, followed by `end` or `error`:
//!
//! ```text
//! data 5\nhello
//! data 1\n!
//! error disk is full\n
//! ```

use std::fmt;

/// Header of requests for frames, and of responses with frames.
pub const STREAM_HEADER: &str = "x-cluster-stream";
/// Value of [`STREAM_HEADER`].
pub const FRAMES: &str = "frames";
/// Option in the header `Connection` of a client that reads the response while it sends the request.
/// Proxies remove the option.
pub const FULL_DUPLEX: &str = "full-duplex";
/// Maximum length of the line of a frame in bytes.
pub const FRAME_LINE_BYTES_MAX: usize = 64 * 1024;

/// Line at the start of a frame. Displays with its newline.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum FrameLine {
    /// This number of bytes follow.
    Data(usize),
    /// The response is complete.
    End,
    /// The response ends with this error.
    Error(String),
}

impl FrameLine {
    /// Parses a line without its newline.
    #[must_use]
    pub fn parse(line: &[u8]) -> Option<Self> {
        let line = String::from_utf8_lossy(line);
        match line.split_once(' ') {
            Some(("data", bytes)) => bytes.parse().ok().map(Self::Data),
            Some(("error", text)) => Some(Self::Error(text.to_owned())),
            _ => (line == "end").then_some(Self::End),
        }
    }
}

impl fmt::Display for FrameLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Data(bytes) => writeln!(f, "data {bytes}"),
            Self::End => writeln!(f, "end"),
            Self::Error(text) => writeln!(f, "error {}", text.replace('\n', " ")),
        }
    }
}
