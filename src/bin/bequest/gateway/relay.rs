//! Copies bytes between a client and a node. Each side sees the other's half-close, and a failure as a reset.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::TcpStream;
use tokio::sync::watch;

/// For each direction. A side that does not read therefore stops the other's writes.
const BUFFER_BYTES: usize = 16 << 10;
/// Frees the place of an idle connection whose other end has vanished.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new().with_time(Duration::from_secs(60));

/// A client's connection to a node.
pub(super) struct Upstream {
    pub(super) node: TcpStream,
    /// The connection must close when the sender is dropped.
    pub(super) closing: watch::Receiver<()>,
    /// Set whenever the node sends bytes.
    pub(super) has_sent: Arc<AtomicBool>,
}

/// How one direction ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Closed,
    ReadFailed,
    WriteFailed,
}

/// Runs until both sides have closed, one fails, or the gateway closes the node's connections.
pub(super) async fn relay(mut client: TcpStream, upstream: Upstream) {
    let Upstream { mut node, mut closing, has_sent } = upstream;
    for stream in [&client, &node] {
        // These fail only on a broken connection, which the first read reports.
        let _ = stream.set_nodelay(true);
        let _ = SockRef::from(stream).set_tcp_keepalive(&KEEPALIVE);
    }
    let is_complete = tokio::select! {
        is_complete = copy_both(&mut client, &mut node, &has_sent) => is_complete,
        _ = closing.changed() => false,
    };
    if !is_complete {
        reset(client);
        reset(node);
    }
}

/// Closes a connection so that its other end cannot take a truncated stream for a complete one.
pub(super) fn reset(stream: TcpStream) {
    let _ = SockRef::from(&stream).set_linger(Some(Duration::ZERO));
}

/// Returns whether both directions ended in order.
async fn copy_both(client: &mut TcpStream, node: &mut TcpStream, has_sent: &AtomicBool) -> bool {
    let ((mut from_client, mut to_client), (mut from_node, mut to_node)) = (client.split(), node.split());
    let mut requests = pin!(async {
        let end = copy(&mut from_client, &mut to_node, || {}).await;
        if end == End::Closed {
            let _ = to_node.shutdown().await;
        }
        end
    });
    let mut requests_end = None;
    {
        let mut responses = pin!(copy(&mut from_node, &mut to_client, || has_sent.store(true, Ordering::Relaxed)));
        loop {
            tokio::select! {
                end = &mut requests, if requests_end.is_none() => match end {
                    End::ReadFailed => return false,
                    // A node may refuse a large request and close before it has read all. Its response must arrive.
                    end => requests_end = Some(end),
                },
                end = &mut responses => match end {
                    // A failed write has taken the socket's error, after which a reset reads as a close.
                    End::Closed if requests_end != Some(End::WriteFailed) => break,
                    _ => return false,
                },
            }
        }
    }
    let _ = to_client.shutdown().await;
    requests_end.is_some() || requests.await == End::Closed
}

async fn copy(from: &mut ReadHalf<'_>, to: &mut WriteHalf<'_>, copied: impl Fn()) -> End {
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);
    loop {
        buffer.clear();
        match from.read_buf(&mut buffer).await {
            Ok(0) => return End::Closed,
            Ok(_) if to.write_all(&buffer).await.is_ok() => copied(),
            Ok(_) => return End::WriteFailed,
            Err(_) => return End::ReadFailed,
        }
    }
}
