//! A client's TCP connection, with its idle timeout and a close that loses no response.

use std::borrow::Borrow;
use std::future::Future;
use std::io;
use std::net::Shutdown;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};

use super::batching::Streams;
use super::request_body::DISCARD_TIME_MAX;
use super::unread::Unread;

/// Detects a dead client whose connection is exempt from the idle timeout.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(60)).with_interval(Duration::from_secs(10));
/// A closing connection ends once its client has been silent for this long.
const LINGER: Duration = Duration::from_millis(500);

/// Suspends a connection's idle timeout.
#[derive(Clone, Default)]
pub(super) struct IdleExemption(Arc<AtomicUsize>);

/// The idle timeout is suspended until this is dropped.
pub(super) struct Held(Arc<AtomicUsize>);

impl IdleExemption {
    pub(super) fn hold(self) -> Held {
        self.0.fetch_add(1, Ordering::Relaxed);
        Held(self.0)
    }

    fn is_held(&self) -> bool {
        self.0.load(Ordering::Relaxed) > 0
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The idle timer restarts with each write, and with the first read after a write. A request must therefore arrive, and
/// its response begin, within one timeout, however slowly its bytes come in.
pub(super) struct Socket {
    stream: TcpStream,
    idle_max: Duration,
    timer: Pin<Box<Sleep>>,
    /// Whether nothing has been read since the last write.
    awaits_first_read: bool,
    /// Whether the last write had to wait for the client.
    is_blocked: bool,
    /// When a close that has begun ends at the latest.
    linger_end: Option<Instant>,
    exemption: IdleExemption,
    unread: Arc<Unread>,
    streams: Streams,
}

impl Socket {
    pub(super) fn new(
        stream: TcpStream,
        idle_max: Duration,
        exemption: IdleExemption,
        unread: Arc<Unread>,
        streams: Streams,
    ) -> Self {
        // A small response must not wait for the acknowledgement of the one before.
        let _ = stream.set_nodelay(true);
        let _ = SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE);
        let timer = Box::pin(sleep(idle_max));
        Self {
            stream,
            idle_max,
            timer,
            awaits_first_read: true,
            is_blocked: false,
            linger_end: None,
            exemption,
            unread,
            streams,
        }
    }

    /// Returns the outcome of a read or write, or an error if the connection has been idle for too long.
    fn apply_idle_timeout<T>(
        &mut self,
        context: &mut Context<'_>,
        outcome: Poll<io::Result<T>>,
        is_write: bool,
    ) -> Poll<io::Result<T>> {
        if is_write {
            self.is_blocked = outcome.is_pending();
        } else if !self.is_blocked {
            self.unread.headers_written();
        }
        if outcome.is_ready() {
            if is_write || self.awaits_first_read {
                self.timer.as_mut().reset(Instant::now() + self.idle_max);
            }
            self.awaits_first_read = is_write;
            return outcome;
        }
        loop {
            ready!(self.timer.as_mut().poll(context));
            if !self.exemption.is_held() {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            self.timer.as_mut().reset(Instant::now() + self.idle_max);
        }
    }
}

impl Borrow<TcpStream> for Socket {
    fn borrow(&self) -> &TcpStream {
        &self.stream
    }
}

impl AsyncRead for Socket {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = to.filled().len();
        let read = match self.streams.poll_turn(context) {
            Poll::Ready(()) => Pin::new(&mut self.stream).poll_read(context, to),
            Poll::Pending => Poll::Pending,
        };
        self.streams.record_read(to.filled().len() - before);
        self.apply_idle_timeout(context, read, false)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, from);
        self.apply_idle_timeout(context, written, true)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        from: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, from);
        self.apply_idle_timeout(context, written, true)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    /// Ends the sending side, and then discards what the client still sends. Closing a socket with unread data would
    /// reset it, and the client could miss the last response.
    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { stream, timer, linger_end, .. } = &mut *self;
        let end = *linger_end.get_or_insert_with(|| {
            let _ = SockRef::from(&*stream).shutdown(Shutdown::Write);
            timer.as_mut().reset(Instant::now() + LINGER);
            Instant::now() + DISCARD_TIME_MAX
        });
        let mut discarded = [0; 4096];
        while Instant::now() < end {
            let mut buffer = ReadBuf::new(&mut discarded);
            match Pin::new(&mut *stream).poll_read(context, &mut buffer) {
                Poll::Ready(Ok(())) if !buffer.filled().is_empty() => timer.as_mut().reset(Instant::now() + LINGER),
                Poll::Ready(_) => break,
                Poll::Pending => return timer.as_mut().poll(context).map(Ok),
            }
        }
        Poll::Ready(Ok(()))
    }
}
