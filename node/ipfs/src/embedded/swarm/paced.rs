//! Corrects how libp2p treats the end of a stream, and reports the traffic.
//!
//! The AutoNAT client of libp2p 0.16 repeats a failed read at once. A peer that opens a stream and
//! closes it would thus block a thread of the runtime, and a few streams would stop the process.
//!
//! Hole punching drops its stream after the last message, and yamux then resets it. Kubo discards what it has not read
//! by then, and does not dial. After such a one-sided attempt, the routers also block the further ones.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use futures::{AsyncRead, AsyncWrite};
use libp2p::core::muxing::{StreamMuxer, StreamMuxerBox, StreamMuxerEvent, SubstreamBox};
use tokio::time::{Sleep, sleep};

use super::traffic::TrafficCounter;

/// Delay of each read after the end of a stream.
const DELAY: Duration = Duration::from_secs(1);

/// Connection whose streams are [`PacedStream`]s.
pub(super) struct PacedMuxer {
    pub(super) inner: StreamMuxerBox,
    pub(super) traffic: Arc<TrafficCounter>,
    pub(super) is_relayed: bool,
}

pub(super) struct PacedStream {
    inner: SubstreamBox,
    traffic: Arc<TrafficCounter>,
    /// Delay of the next read, after a read without data.
    delay: Option<Pin<Box<Sleep>>>,
    is_relayed: bool,
}

impl Drop for PacedStream {
    fn drop(&mut self) {
        if self.is_relayed {
            // yamux only queues the end, so one poll suffices.
            let _ = Pin::new(&mut self.inner).poll_close(&mut Context::from_waker(Waker::noop()));
        }
    }
}

impl PacedMuxer {
    fn stream(&self, inner: SubstreamBox) -> PacedStream {
        PacedStream {
            inner,
            traffic: self.traffic.clone(),
            delay: None,
            is_relayed: self.is_relayed,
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
        let stream = Pin::new(&mut self.inner).poll_inbound(cx);
        stream.map_ok(|inner| self.stream(inner))
    }

    fn poll_outbound(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<PacedStream>> {
        let stream = Pin::new(&mut self.inner).poll_outbound(cx);
        stream.map_ok(|inner| self.stream(inner))
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_close(cx)
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<StreamMuxerEvent>> {
        Pin::new(&mut self.inner).poll(cx)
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

#[cfg(test)]
mod tests {
    use futures::{AsyncReadExt, AsyncWriteExt, future::poll_fn};
    use libp2p::{
        core::{muxing::StreamMuxerExt, upgrade::OutboundConnectionUpgrade},
        yamux,
    };
    use tokio_util::compat::TokioAsyncReadCompatExt;

    use super::*;

    const HEADER_BYTES: usize = 12;
    const FIN: u8 = 4;
    const RST: u8 = 8;

    /// Returns the flag with which a dropped stream ends on the wire.
    async fn end_of_dropped_stream(is_relayed: bool) -> u8 {
        let (near, far) = tokio::io::duplex(4096);
        let muxer = yamux::Config::default().upgrade_outbound(near.compat(), "/yamux/1.0.0");
        let mut muxer = PacedMuxer {
            inner: StreamMuxerBox::new(muxer.await.unwrap()),
            traffic: Arc::default(),
            is_relayed,
        };
        let mut stream = poll_fn(|cx| muxer.poll_outbound_unpin(cx)).await.unwrap();
        stream.write_all(b"sync").await.unwrap();
        drop(stream);
        tokio::spawn(async move { poll_fn(|cx| muxer.poll_unpin(cx)).await });
        let (mut far, mut header) = (far.compat(), [0; HEADER_BYTES]);
        while header[3] & (FIN | RST) == 0 {
            far.read_exact(&mut header).await.unwrap();
            // Only a frame of the type 0 has a body.
            if header[1] == 0 {
                let mut body = vec![0; header[11].into()];
                far.read_exact(&mut body).await.unwrap();
            }
        }
        header[3]
    }

    #[tokio::test]
    async fn dropped_stream_of_a_relayed_connection_is_not_reset() {
        assert_eq!(end_of_dropped_stream(true).await, FIN);
        assert_eq!(end_of_dropped_stream(false).await, RST);
    }
}
