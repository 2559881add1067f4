//! Client side of a server connection: adds `TE: trailers` to requests and enforces timeouts.
//!
//! The streams of the API always end with a trailer, because clients rely on it. hyper sends
//! trailers only to clients that announce `TE: trailers`. [`RequestFraming`] therefore inserts the
//! header into the head of each request. Only hyper parses the heads. It receives no byte behind a
//! head before the service has reported the length of the body.
//!
//! [`ClientConnection`] limits the time for a request head, for a request and for a response. hyper
//! limits the time between requests.
//!
//! hyper refuses a large head without a reason. It therefore receives a short substitute, to which
//! the server responds with the reason.
//!
//! After an early response, the connection discards the rest of the request before it closes. Unread
//! bytes would reset the connection, and a client that is still sending would lose the response.

use std::{
    future::Future,
    io,
    mem::MaybeUninit,
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Buf, BytesMut};
use http_body::{Body, SizeHint};
use memchr::{memchr, memchr_iter};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep, sleep},
};

use super::server::ServerLimits;
use crate::env::ByteStream;

/// Default for the maximum size of the headers of a request in bytes.
pub(super) const HEAD_BYTES_MAX: usize = 64 * 1024;
/// Maximum length of the line with the URL. [`http::Uri`] cannot store more.
const REQUEST_LINE_MAX: usize = 65_534;
/// Size of the headers in bytes that each server accepts.
const HEADER_BYTES_MIN: usize = 8192;
/// Maximum number of headers of a client. hyper accepts 100, including [`TE_TRAILERS`].
const HEADERS_MAX: usize = 99;
/// Maximum length of the line before a chunk.
const CHUNK_LINE_MAX: usize = 256;

/// Maximum time for discarding the rest of a request.
const LINGER_TIMEOUT: Duration = Duration::from_secs(30);
/// Time without data after which the connection stops to discard a request.
const LINGER_IDLE_TIMEOUT: Duration = Duration::from_secs(2);

const TE_TRAILERS: &[u8] = b"TE: trailers\r\n";

/// Head that hyper receives instead of one that is too large.
const SUBSTITUTE_HEAD: &[u8] = b"GET / HTTP/1.1\r\nConnection: close\r\n\r\n";

/// Part of a head that exceeds its limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Oversized {
    Url,
    Headers,
}

/// Returns the maximum size of a head in bytes, from the configured size of the headers.
pub(super) fn head_bytes_max(header_bytes_max: usize) -> usize {
    header_bytes_max.max(REQUEST_LINE_MAX + HEADER_BYTES_MIN)
}

/// Facts about the head that hyper has parsed, which the connection and the service exchange.
#[derive(Debug, Clone, Default)]
pub(super) struct CurrentHead {
    body_length: Arc<Mutex<Option<SizeHint>>>,
    oversized: Arc<OnceLock<Oversized>>,
}

impl CurrentHead {
    /// Reports the length of the body. hyper calls the service before it reads the body.
    pub(super) fn report(&self, body: &impl Body) {
        *self.body_length.lock() = Some(body.size_hint());
    }

    /// Returns the reason if the head is a substitute.
    pub(super) fn oversized(&self) -> Option<Oversized> {
        self.oversized.get().copied()
    }
}

/// Follows the requests of a connection and adds `TE: trailers` to their heads.
#[derive(Debug, Default)]
struct RequestFraming {
    position: Position,
    head: CurrentHead,
    /// Configured maximum size of the headers.
    header_bytes_max: usize,
    /// Number of bytes of an incomplete head that do not contain its end.
    searched: usize,
    /// Number of complete requests.
    completed: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Position {
    #[default]
    Head,
    /// Behind a head that hyper has not parsed yet.
    HeadEnd,
    /// Remaining bytes of a body with `Content-Length`.
    Body(u64),
    ChunkSize,
    /// Remaining bytes of a chunk and its line end.
    Chunk(u64),
    Trailers,
    /// All further bytes pass unchanged.
    PassThrough,
    /// Behind a head that is too large. All further bytes are discarded.
    Refused,
}

impl RequestFraming {
    /// Continues behind a head that hyper has parsed.
    fn leave_head(&mut self) {
        if self.position == Position::HeadEnd {
            let length = self.head.body_length.lock().take();
            self.go(match length.map(|length| length.exact()) {
                Some(Some(0)) => Position::Head,
                Some(Some(length)) => Position::Body(length),
                Some(None) => Position::ChunkSize,
                // hyper has rejected the head.
                None => Position::PassThrough,
            });
        }
    }

    fn go(&mut self, next: Position) {
        self.completed += u64::from(next == Position::Head);
        self.position = next;
    }

    /// Returns the number of bytes at the start of `buffer` that hyper may read.
    fn advance(&mut self, buffer: &mut BytesMut) -> usize {
        match self.position {
            Position::Head => self.read_head(buffer),
            Position::HeadEnd => 0,
            Position::Body(left) | Position::Chunk(left) => {
                let n = usize::try_from(left).unwrap_or(usize::MAX);
                let n = n.min(buffer.len());
                match (self.position, left - n as u64) {
                    (Position::Body(_), 0) => self.go(Position::Head),
                    (Position::Body(_), left) => self.position = Position::Body(left),
                    (_, 0) => self.position = Position::ChunkSize,
                    (_, left) => self.position = Position::Chunk(left),
                }
                n
            }
            Position::ChunkSize | Position::Trailers => self.read_chunk_line(buffer),
            Position::PassThrough => buffer.len(),
            Position::Refused => {
                buffer.clear();
                0
            }
        }
    }

    /// Adds the header to a complete head.
    fn read_head(&mut self, buffer: &mut BytesMut) -> usize {
        let is_blank = |b: &&u8| matches!(**b, b'\r' | b'\n');
        buffer.advance(buffer.iter().take_while(is_blank).count());
        let (end, first_line_end) = (head_end(buffer, self.searched), memchr(b'\n', buffer));
        if let Some(oversized) = self.check_size(buffer, first_line_end, end) {
            self.head.oversized.get_or_init(|| oversized);
            self.position = Position::Refused;
            *buffer = SUBSTITUTE_HEAD.into();
            return buffer.len();
        }
        let Some((end, first_line_end)) = end.zip(first_line_end) else {
            self.searched = buffer.len().saturating_sub(2);
            let is_text = buffer.first().is_none_or(u8::is_ascii_alphabetic);
            return self.wait_for_input(buffer, is_text);
        };
        self.searched = 0;
        buffer.extend_from_slice(TE_TRAILERS);
        buffer[first_line_end + 1..].rotate_right(TE_TRAILERS.len());
        self.position = Position::HeadEnd;
        end + TE_TRAILERS.len()
    }

    /// Returns the part of a head that is too large. The head may be incomplete.
    fn check_size(
        &self,
        buffer: &[u8],
        first_line_end: Option<usize>,
        end: Option<usize>,
    ) -> Option<Oversized> {
        let line = first_line_end.unwrap_or(buffer.len());
        if line > REQUEST_LINE_MAX {
            return Some(Oversized::Url);
        }
        let size = end.unwrap_or(buffer.len());
        let lines = end.map_or(0, |end| memchr_iter(b'\n', &buffer[..end]).count());
        let is_too_large = size - line > self.header_bytes_max.max(HEADER_BYTES_MIN)
            || size + TE_TRAILERS.len() > head_bytes_max(self.header_bytes_max)
            || lines > HEADERS_MAX + 2;
        is_too_large.then_some(Oversized::Headers)
    }

    /// Reads a line of a chunked body.
    fn read_chunk_line(&mut self, buffer: &[u8]) -> usize {
        let Some(end) = memchr(b'\n', buffer) else {
            return self.wait_for_input(buffer, buffer.len() <= CHUNK_LINE_MAX);
        };
        self.go(match (self.position, buffer[..end].strip_suffix(b"\r")) {
            (Position::Trailers, Some(b"")) => Position::Head,
            (Position::Trailers, Some(_)) => Position::Trailers,
            (_, line) => match line.and_then(chunk_size) {
                Some(0) => Position::Trailers,
                Some(size) => Position::Chunk(size.saturating_add(2)),
                None => Position::PassThrough,
            },
        });
        end + 1
    }

    /// Keeps an incomplete line or head, unless hyper has to reject it.
    fn wait_for_input(&mut self, buffer: &[u8], is_valid: bool) -> usize {
        if is_valid {
            return 0;
        }
        self.position = Position::PassThrough;
        buffer.len()
    }
}

/// Returns the index behind the empty line that ends a head.
fn head_end(bytes: &[u8], from: usize) -> Option<usize> {
    memchr_iter(b'\n', bytes.get(from..)?).find_map(|at| {
        let next_line = from + at + 1;
        match bytes[next_line..] {
            [b'\n', ..] => Some(next_line + 1),
            [b'\r', b'\n', ..] => Some(next_line + 2),
            _ => None,
        }
    })
}

/// Parses the size of a chunk, in front of its extensions.
fn chunk_size(line: &[u8]) -> Option<u64> {
    let digits = line.split(|b| *b == b';').next()?;
    let digits = std::str::from_utf8(digits).ok()?.trim_end();
    if digits.is_empty() || !digits.bytes().all(|b| b.is_ascii_hexdigit()) {
        return None;
    }
    u64::from_str_radix(digits, 16).ok()
}

/// Maximum number of bytes read from the client at once.
const READ_BYTES: usize = 64 * 1024;

/// Timeouts of the requests of a connection. `None` disables a timeout.
#[derive(Debug, Clone, Copy)]
struct ConnectionTimeouts {
    /// Time between the first and last byte of a request head.
    headers: Duration,
    /// Time between the first byte of a request and the end of its body.
    request: Option<Duration>,
    /// Time between the last byte of a request head and the end of the response.
    response: Option<Duration>,
}

impl From<ServerLimits> for ConnectionTimeouts {
    fn from(limits: ServerLimits) -> Self {
        Self {
            headers: limits.read_header_timeout,
            request: limits.read_timeout,
            response: limits.write_timeout,
        }
    }
}

/// Timer for one request.
#[derive(Default)]
struct Deadline(Option<(u64, Pin<Box<Sleep>>)>);

impl Deadline {
    /// Starts the timer, unless it already runs for this request. Stops it without a request.
    fn set(&mut self, request: Option<u64>, timeout: Option<Duration>) {
        let running = self.0.as_ref().map(|(request, _)| *request);
        match request.zip(timeout) {
            Some((request, _)) if running == Some(request) => {}
            next => self.0 = next.map(|(request, timeout)| (request, Box::pin(sleep(timeout)))),
        }
    }

    fn poll_expired(&mut self, cx: &mut Context<'_>) -> bool {
        let timer = self.0.as_mut();
        timer.is_some_and(|(_, sleep)| sleep.as_mut().poll(cx).is_ready())
    }
}

/// Stream to a client.
pub(super) struct ClientConnection {
    stream: ByteStream,
    framing: RequestFraming,
    buffer: BytesMut,
    /// Number of bytes at the start of `buffer` that hyper may read.
    ready: usize,
    timeouts: ConnectionTimeouts,
    headers_deadline: Deadline,
    request_deadline: Deadline,
    response_deadline: Deadline,
    /// Deadline and idle timer, after the last response.
    linger: Option<(Instant, Pin<Box<Sleep>>)>,
}

impl ClientConnection {
    pub(super) fn new(stream: ByteStream, limits: ServerLimits) -> Self {
        Self {
            stream,
            framing: RequestFraming {
                header_bytes_max: limits.max_header_bytes,
                ..RequestFraming::default()
            },
            buffer: BytesMut::new(),
            ready: 0,
            timeouts: limits.into(),
            headers_deadline: Deadline::default(),
            request_deadline: Deadline::default(),
            response_deadline: Deadline::default(),
            linger: None,
        }
    }

    /// Returns the facts about each head in turn.
    pub(super) fn current_head(&self) -> CurrentHead {
        self.framing.head.clone()
    }

    /// Passes bytes to hyper, and starts and stops the deadlines.
    fn forward(&mut self, out: &mut ReadBuf<'_>) {
        loop {
            if self.ready == 0 {
                self.ready = self.framing.advance(&mut self.buffer);
            }
            let n = self.ready.min(out.remaining());
            if n == 0 {
                break;
            }
            out.put_slice(&self.buffer[..n]);
            self.buffer.advance(n);
            self.ready -= n;
        }
        let request = self.framing.completed;
        let (in_head, in_request) = match self.framing.position {
            Position::Head => (!self.buffer.is_empty(), !self.buffer.is_empty()),
            Position::PassThrough => (false, false),
            _ => (false, true),
        };
        let timeouts = self.timeouts;
        let headers = in_head.then_some(request);
        self.headers_deadline.set(headers, Some(timeouts.headers));
        let whole = in_request.then_some(request);
        self.request_deadline.set(whole, timeouts.request);
        // The response may take longer than the request.
        if self.framing.position == Position::HeadEnd {
            self.response_deadline.set(whole, timeouts.response);
        }
    }

    /// Discards input until the client stops sending.
    fn poll_linger(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let (deadline, idle) = self.linger.get_or_insert_with(|| {
            let idle = Box::pin(sleep(LINGER_IDLE_TIMEOUT));
            (Instant::now() + LINGER_TIMEOUT, idle)
        });
        while Instant::now() < *deadline {
            let mut scratch = [MaybeUninit::uninit(); READ_BYTES];
            let mut read = ReadBuf::uninit(&mut scratch);
            match Pin::new(&mut self.stream).poll_read(cx, &mut read) {
                Poll::Ready(Ok(())) if !read.filled().is_empty() => {
                    idle.as_mut().reset(Instant::now() + LINGER_IDLE_TIMEOUT);
                }
                Poll::Ready(_) => break,
                Poll::Pending => return idle.as_mut().poll(cx),
            }
        }
        Poll::Ready(())
    }

    /// Returns an error if the client exceeds a deadline.
    fn poll_timeout(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        if self.headers_deadline.poll_expired(cx) || self.request_deadline.poll_expired(cx) {
            return Poll::Ready(io::ErrorKind::TimedOut.into());
        }
        Poll::Pending
    }
}

impl AsyncRead for ClientConnection {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.ready == 0 {
            this.framing.leave_head();
        }
        let before = out.filled().len();
        loop {
            this.forward(out);
            if out.filled().len() > before || out.remaining() == 0 {
                return Poll::Ready(Ok(()));
            }
            let mut scratch = [MaybeUninit::uninit(); READ_BYTES];
            let mut read = ReadBuf::uninit(&mut scratch);
            match Pin::new(&mut this.stream).poll_read(cx, &mut read) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(e)) => return Poll::Ready(Err(e)),
                Poll::Pending => return this.poll_timeout(cx).map(Err),
            }
            if read.filled().is_empty() {
                if this.buffer.is_empty() {
                    return Poll::Ready(Ok(()));
                }
                this.framing.position = Position::PassThrough;
            }
            this.buffer.extend_from_slice(read.filled());
        }
    }
}

impl AsyncWrite for ClientConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.response_deadline.poll_expired(cx) {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        Pin::new(&mut self.stream).poll_write(cx, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.linger.is_none() {
            ready!(Pin::new(&mut self.stream).poll_shutdown(cx))?;
            self.framing.leave_head();
            if matches!(
                self.framing.position,
                Position::Head | Position::PassThrough
            ) {
                return Poll::Ready(Ok(()));
            }
        }
        self.poll_linger(cx).map(Ok)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.response_deadline.poll_expired(cx) {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_tests::corrupt;
    use proptest::prelude::*;

    use super::*;

    /// Returns the bytes that pass from an input in pieces of `step` bytes. All bodies have
    /// `body_length` bytes, or chunks if it is `None`.
    /// Returns `None` for a head that is too large.
    fn through(input: &[u8], step: usize, body_length: Option<usize>) -> Option<Vec<u8>> {
        let (mut framing, mut buffer) = (RequestFraming::default(), BytesMut::new());
        let mut out = Vec::new();
        for piece in input.chunks(step.max(1)) {
            buffer.extend_from_slice(piece);
            loop {
                if framing.position == Position::HeadEnd {
                    *framing.head.body_length.lock() = Some(match body_length {
                        Some(length) => SizeHint::with_exact(length as u64),
                        None => SizeHint::default(),
                    });
                }
                framing.leave_head();
                let n = framing.advance(&mut buffer);
                if n == 0 {
                    break;
                }
                out.extend_from_slice(&buffer.split_to(n));
            }
        }
        out.extend_from_slice(&buffer);
        framing.head.oversized().is_none().then_some(out)
    }

    #[test]
    fn changed_requests_pass_and_nothing_is_lost() {
        let mut seeds = corrupt::recorded_inputs();
        for request in [
            "POST /a HTTP/1.1\r\nContent-Length: 4\r\n\r\nG\r\n\rGET /b HTTP/1.1\r\nHost: x\r\n\r\n",
            "PUT /c HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n3;x=y\r\na\n\n\r\n0\r\nT: u\r\n\r\n",
        ] {
            seeds.extend(vec![request.as_bytes().to_vec(); 1000]);
        }
        corrupt::fuzz(&seeds, |bytes, _| {
            let body_length = bytes.last().map(|b| usize::from(*b)).filter(|n| n % 3 > 0);
            match through(bytes, 1 + bytes.len() % 61, body_length) {
                Some(out) => assert_eq!(without_header(&out), without_header(bytes)),
                None => assert!(bytes.len() > 2 * HEADERS_MAX),
            }
        });
    }

    proptest! {
        #[test]
        fn garbage_passes_and_never_panics(pieces in proptest::collection::vec(
            prop_oneof![
                Just(b"GET / HTTP/1.1\r\n".to_vec()), Just(b"\r\n".to_vec()),
                Just(b"ffffffffffffffff\r\n".to_vec()), Just(b"2\r\nab\r\n".to_vec()),
                proptest::collection::vec(any::<u8>(), 0..9),
            ], 0..12), step in 1usize..9, body_length in proptest::option::of(0usize..9)) {
            let input = pieces.concat();
            let out = through(&input, step, body_length).unwrap();
            prop_assert_eq!(without_header(&out), without_header(&input));
        }
    }

    /// Returns the characters of a connection except line ends, which are optional before a head.
    fn without_header(bytes: &[u8]) -> String {
        let text: String = bytes.iter().copied().map(char::from).collect();
        text.replace("TE: trailers\r\n", "")
            .replace(['\r', '\n'], "")
    }
}
