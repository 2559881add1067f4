//! Lets the frames of large messages share their packets.
//!
//! yamux cuts data into frames of 16 KiB and flushes after each one. A frame then costs a system call
//! on both sides, although noise could send four of them together.

use std::{
    io, mem,
    pin::Pin,
    task::{Context, Poll, ready},
};

use futures::{AsyncRead, AsyncWrite};
use libp2p::core::upgrade::{InboundConnectionUpgrade, OutboundConnectionUpgrade, UpgradeInfo};

/// Size in bytes of a write from which another one probably follows.
const LARGE_BYTES: usize = 8 * 1024;

/// Wraps the pipe of a connection in a [`LatePipe`] before the upgrade to the multiplexer `M`.
#[derive(Clone)]
pub(super) struct LateFlush<M>(pub(super) M);

/// Pipe that postpones the first flush after a large write to the next poll.
pub(super) struct LatePipe<S> {
    pipe: S,
    /// Bytes that were written since the last call for a flush.
    written: usize,
}

impl<M: UpgradeInfo> UpgradeInfo for LateFlush<M> {
    type Info = M::Info;
    type InfoIter = M::InfoIter;

    fn protocol_info(&self) -> Self::InfoIter {
        self.0.protocol_info()
    }
}

impl<S, M: InboundConnectionUpgrade<LatePipe<S>>> InboundConnectionUpgrade<S> for LateFlush<M> {
    type Output = M::Output;
    type Error = M::Error;
    type Future = M::Future;

    fn upgrade_inbound(self, pipe: S, info: Self::Info) -> Self::Future {
        self.0.upgrade_inbound(LatePipe { pipe, written: 0 }, info)
    }
}

impl<S, M: OutboundConnectionUpgrade<LatePipe<S>>> OutboundConnectionUpgrade<S> for LateFlush<M> {
    type Output = M::Output;
    type Error = M::Error;
    type Future = M::Future;

    fn upgrade_outbound(self, pipe: S, info: Self::Info) -> Self::Future {
        self.0.upgrade_outbound(LatePipe { pipe, written: 0 }, info)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for LatePipe<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.pipe).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for LatePipe<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let bytes = ready!(Pin::new(&mut self.pipe).poll_write(cx, buf))?;
        self.written += bytes;
        Poll::Ready(Ok(bytes))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if mem::take(&mut self.written) >= LARGE_BYTES {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        Pin::new(&mut self.pipe).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_close(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::{AsyncWriteExt, io::BufWriter, poll};

    use super::*;

    #[tokio::test]
    async fn only_a_large_write_postpones_one_flush() {
        let pipe = BufWriter::with_capacity(4 * LARGE_BYTES, Vec::new());
        let mut late = LatePipe { pipe, written: 0 };
        late.write_all(&[1]).await.unwrap();
        assert!(poll!(late.flush()).is_ready());
        late.write_all(&[2; LARGE_BYTES]).await.unwrap();
        assert!(poll!(late.flush()).is_pending());
        assert_eq!(late.pipe.get_ref().len(), 1);
        assert!(poll!(late.flush()).is_ready());
        assert_eq!(late.pipe.get_ref().len(), 1 + LARGE_BYTES);
    }
}
