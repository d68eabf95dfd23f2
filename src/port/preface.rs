//! Looks at a client's bytes before hyper does, to hold gRPC clients back, to repair the requests of some, and to meter
//! the heads of all.

mod authority;
pub(crate) mod scanner;

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::time::timeout;

use self::scanner::{Progress, Scanner};
use super::heads::Meter;

/// Covers an ordinary start. After it, a client that tries its addresses one by one moves on to the next.
const HOLD_MAX: Duration = Duration::from_secs(3);
/// Far more than the settings that precede a first request.
const AHEAD_BYTES_MAX: usize = 16 << 10;

pub(super) struct Scanned<S> {
    stream: S,
    scanner: Scanner,
    /// Read and scanned, but not yet passed on.
    ahead: BytesMut,
    meter: Arc<Meter>,
}

impl<S: AsyncRead + Unpin> Scanned<S> {
    pub(super) fn new(stream: S, meter: Arc<Meter>) -> Self {
        Self { stream, scanner: Scanner::default(), ahead: BytesMut::new(), meter }
    }

    /// Waits for the client to start a request unprompted, and returns whether it did. Cancel safe.
    ///
    /// A gRPC client first waits for the server's settings, and its balancer does not use the connection before they
    /// arrive. Other HTTP/2 clients, such as curl and Prometheus, do not wait.
    pub(super) async fn starts_request(&mut self) -> bool {
        self.read_ahead(Progress::Http2).await
            && timeout(HOLD_MAX, self.read_ahead(Progress::Request)).await == Ok(true)
    }

    /// Waits for the client's first bytes, and returns whether they already start a request. A gRPC client's do not.
    pub(super) async fn opens_with_request(&mut self) -> bool {
        self.read_ahead(Progress::Http2).await && self.scanner.progress() == Progress::Request
    }

    /// Reads until the client's bytes show `wanted`. Returns `false` if the connection ends or sends too much first.
    async fn read_ahead(&mut self, wanted: Progress) -> bool {
        while self.scanner.progress() < wanted {
            let known = self.ahead.len();
            self.ahead.reserve(512);
            if known > AHEAD_BYTES_MAX || !matches!(self.stream.read_buf(&mut self.ahead).await, Ok(1..)) {
                return false;
            }
            self.scanner.scan(&mut self.ahead[known..]);
        }
        true
    }

    fn poll_scanned(&mut self, context: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.ahead.is_empty() {
            let known = to.filled().len();
            ready!(Pin::new(&mut self.stream).poll_read(context, to))?;
            self.scanner.scan(&mut to.filled_mut()[known..]);
        } else {
            let count = self.ahead.len().min(to.remaining());
            to.put_slice(&self.ahead[..count]);
            self.ahead.advance(count);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Scanned<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let known = to.filled().len();
        let bytes_max = if self.scanner.is_http2() { usize::MAX } else { self.meter.read_bytes_max() };
        if to.remaining() <= bytes_max {
            ready!(self.poll_scanned(context, to))?;
        } else {
            let mut part = ReadBuf::new(to.initialize_unfilled_to(bytes_max));
            ready!(self.poll_scanned(context, &mut part))?;
            let count = part.filled().len();
            to.advance(count);
        }
        if self.scanner.is_http2() {
            self.meter.record_http2_block(self.scanner.block_bytes());
        } else {
            self.meter.record_http1_read(to.filled().len() - known);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Scanned<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, from)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        from: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, from)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
