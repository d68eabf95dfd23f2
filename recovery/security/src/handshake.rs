//! Bounds incoming handshakes in time and number.
//!
//! A full table makes room by dropping the oldest handshake of the busiest address. Rejecting the newcomer instead
//! would let stalled connections lock everybody else out.

use std::collections::{HashMap, VecDeque};
use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::cause::Cause;

/// The content type of a TLS handshake record.
const TLS_HANDSHAKE: u8 = 22;
const LINGER: Duration = Duration::from_millis(500);
const LINGER_BYTES_MAX: u64 = 1 << 20;

/// The pending handshakes of one port.
#[derive(Debug)]
pub struct Handshakes {
    count_max: usize,
    time_max: Duration,
    /// Oldest first. Dropping a sender ends its handshake.
    pending: Mutex<VecDeque<(IpAddr, oneshot::Sender<()>)>>,
}

/// The permission for one handshake.
#[derive(Debug)]
pub struct Slot {
    evicted: oneshot::Receiver<()>,
    time_max: Duration,
}

impl Handshakes {
    /// Allows `count_max` handshakes at once, each for `time_max`.
    pub fn new(count_max: usize, time_max: Duration) -> Self {
        Self { count_max, time_max, pending: Mutex::default() }
    }

    /// Admits a connection, and ends another handshake if there are too many.
    pub fn admit(&self, from: IpAddr) -> Slot {
        let mut pending = self.pending.lock().unwrap_or_else(PoisonError::into_inner);
        pending.retain(|(_, sender)| !sender.is_closed());
        if pending.len() >= self.count_max {
            let mut counts = HashMap::<IpAddr, usize>::new();
            for (address, _) in pending.iter() {
                *counts.entry(*address).or_default() += 1;
            }
            let most = counts.values().max();
            if let Some(oldest) = pending.iter().position(|(address, _)| counts.get(address) == most) {
                pending.remove(oldest);
            }
        }
        let (sender, evicted) = oneshot::channel();
        pending.push_back((from, sender));
        Slot { evicted, time_max: self.time_max }
    }
}

impl Slot {
    /// Runs the handshake.
    ///
    /// # Errors
    /// [`Cause::Timeout`] or [`Cause::Overload`].
    pub async fn run<T>(self, handshake: impl Future<Output = T>) -> Result<T, Cause> {
        tokio::select! {
            biased;
            _ = self.evicted => Err(Cause::Overload),
            done = timeout(self.time_max, handshake) => done.map_err(|_| Cause::Timeout),
        }
    }
}

/// Waits for the first byte, without consuming it, and returns whether it starts a TLS handshake.
///
/// # Errors
/// If the connection ends first, as that of a TCP health check does.
pub async fn is_tls(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    match stream.peek(&mut first).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(first == [TLS_HANDSHAKE]),
    }
}

/// Performs the server's side of a TLS handshake. `failed` sees an error before the connection is closed.
pub(crate) async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
    config: Arc<ServerConfig>,
    stream: S,
    failed: impl FnOnce(&io::Error),
) -> Option<TlsStream<S>> {
    // Boxed, because the state of a TLS connection is large.
    match Box::pin(TlsAcceptor::from(config).accept(stream).into_fallible()).await {
        Ok(stream) => Some(stream),
        Err((error, stream)) => {
            failed(&error);
            linger(stream).await;
            None
        }
    }
}

/// Closes a refused connection. Closing it with unread data would reset it, and the other side could miss the cause.
pub(crate) async fn linger(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    let drain = async {
        stream.shutdown().await?;
        tokio::io::copy(&mut stream.take(LINGER_BYTES_MAX), &mut tokio::io::sink()).await
    };
    drop(timeout(LINGER, drain).await);
}
