//! Delays repeated reads after the end of a stream, and reports the traffic.
//!
//! The AutoNAT client of libp2p 0.16 repeats a failed read at once. A peer that opens a stream and
//! closes it would thus block a thread of the runtime, and a few streams would stop the process.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures::{AsyncRead, AsyncWrite};
use libp2p::core::muxing::{StreamMuxer, StreamMuxerBox, StreamMuxerEvent, SubstreamBox};
use tokio::time::{Sleep, sleep};

use super::traffic::TrafficCounter;

/// Delay of each read after the end of a stream.
const DELAY: Duration = Duration::from_secs(1);

/// Connection whose streams are [`PacedStream`]s.
pub(super) struct PacedMuxer(pub(super) StreamMuxerBox, pub(super) Arc<TrafficCounter>);

pub(super) struct PacedStream {
    inner: SubstreamBox,
    traffic: Arc<TrafficCounter>,
    /// Delay of the next read, after a read without data.
    delay: Option<Pin<Box<Sleep>>>,
}

impl PacedMuxer {
    fn stream(&self, inner: SubstreamBox) -> PacedStream {
        PacedStream {
            inner,
            traffic: self.1.clone(),
            delay: None,
        }
    }
}

impl StreamMuxer for PacedMuxer {
    type Substream = PacedStream;
    type Error = io::Error;

    fn poll_inbound(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<PacedStream>> {
        let stream = Pin::new(&mut self.0).poll_inbound(cx);
        stream.map_ok(|inner| self.stream(inner))
    }

    fn poll_outbound(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<PacedStream>> {
        let stream = Pin::new(&mut self.0).poll_outbound(cx);
        stream.map_ok(|inner| self.stream(inner))
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_close(cx)
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<StreamMuxerEvent>> {
        Pin::new(&mut self.0).poll(cx)
    }
}

impl AsyncRead for PacedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        if let Some(delay) = &mut self.delay {
            ready!(delay.as_mut().poll(cx));
            self.delay = None;
        }
        let read = ready!(Pin::new(&mut self.inner).poll_read(cx, buf));
        if !buf.is_empty() && !matches!(read, Ok(1..)) {
            self.delay = Some(Box::pin(sleep(DELAY)));
        }
        Poll::Ready(read.inspect(|bytes| self.traffic.add_received(*bytes)))
    }
}

impl AsyncWrite for PacedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.inner).poll_write(cx, buf));
        Poll::Ready(written.inspect(|bytes| self.traffic.add_sent(*bytes)))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_close(cx)
    }
}
