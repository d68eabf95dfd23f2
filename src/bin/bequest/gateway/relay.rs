//! Copies bytes between a client and a node. Each side sees the other's half-close, and a failure as a reset.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::drain::{Open, Traffic};

/// The size of each direction's buffer. It is fixed, so a side that does not read stops the other's writes.
const BUFFER_BYTES: usize = 16 << 10;
/// Closes an idle connection whose other end has vanished, so that it no longer counts towards `--connections`.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new().with_time(Duration::from_secs(60));
/// After a node has announced its shutdown, its kernel may still deliver a response when the process has long gone.
/// Such a connection is reset only once it has also waited this long for a byte.
const DRAIN_SILENCE: Duration = Duration::from_secs(2);

/// A client's connection to a node.
pub(super) struct Upstream {
    pub(super) node: TcpStream,
    /// Changes when the node announces its shutdown. The connection must close when the sender is dropped.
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

/// What one direction is doing.
#[derive(Clone, Copy)]
enum Phase {
    /// It has been waiting for bytes since then.
    Reading(Instant),
    Writing,
    /// It has copied everything up to an orderly close.
    Done,
}

/// What both directions are doing.
#[derive(Clone, Copy)]
struct Phases {
    requests: Phase,
    responses: Phase,
}

impl Phases {
    fn traffic(self) -> Traffic {
        match (self.requests, self.responses) {
            (Phase::Writing, _) | (_, Phase::Writing) => Traffic::Copying,
            (Phase::Reading(asked), Phase::Reading(answered)) if asked > answered => Traffic::FromClient(asked),
            _ => Traffic::Answered,
        }
    }
}

/// Runs until both sides have closed, one fails, the gateway closes the node's connections, or the gateway stops.
///
/// `position` is the node's position in `--endpoints`.
pub(super) async fn relay(mut client: TcpStream, position: usize, upstream: Upstream, mut open: Open) {
    let Upstream { mut node, closing, has_sent } = upstream;
    for stream in [&client, &node] {
        // Setting these options fails only on a broken connection, which the first read reports.
        let _ = stream.set_nodelay(true);
        let _ = SockRef::from(stream).set_tcp_keepalive(&KEEPALIVE);
    }
    let start = Phase::Reading(Instant::now());
    let shared = Mutex::new(Phases { requests: start, responses: start });
    let phases = || shared.lock().unwrap_or_else(PoisonError::into_inner);
    let on_requests = |next| phases().requests = next;
    let on_responses = |next| {
        phases().responses = next;
        if matches!(next, Phase::Writing) {
            has_sent.store(true, Ordering::Relaxed);
        }
    };
    let is_complete = tokio::select! {
        is_complete = copy_both(&mut client, &mut node, on_requests, on_responses) => is_complete,
        is_complete = closed_by_gateway(closing, || phases().responses) => is_complete,
        is_idle = open.closing(position, || phases().traffic()) => is_idle,
    };
    if !is_complete {
        reset(client);
        reset(node);
    }
}

/// Waits until the connection must close. Returns whether the responses are complete, so that no reset may discard them.
async fn closed_by_gateway(mut closing: watch::Receiver<()>, responses: impl Fn() -> Phase) -> bool {
    let mut is_draining = false;
    while closing.changed().await.is_ok() {
        is_draining = true;
    }
    loop {
        match responses() {
            Phase::Done => return true,
            Phase::Reading(since) if since.elapsed() >= DRAIN_SILENCE => return false,
            _ if !is_draining => return false,
            _ => sleep(DRAIN_SILENCE / 4).await,
        }
    }
}

/// Closes a connection so that its other end cannot take a truncated stream for a complete one.
pub(super) fn reset(stream: TcpStream) {
    let _ = SockRef::from(&stream).set_linger(Some(Duration::ZERO));
}

/// Copies in both directions, and reports each new phase to the callbacks. Returns false if the connections must be
/// reset, because a direction did not end in an orderly way.
async fn copy_both(
    client: &mut TcpStream,
    node: &mut TcpStream,
    on_requests: impl Fn(Phase),
    on_responses: impl Fn(Phase),
) -> bool {
    let (mut from_client, mut to_client) = client.split();
    let (mut from_node, mut to_node) = node.split();
    let mut requests = pin!(async {
        let end = copy(&mut from_client, &mut to_node, on_requests).await;
        if end == End::Closed {
            let _ = to_node.shutdown().await;
        }
        end
    });
    let mut requests_end = None;
    {
        let mut responses = pin!(copy(&mut from_node, &mut to_client, &on_responses));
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
    on_responses(Phase::Done);
    let _ = to_client.shutdown().await;
    requests_end.is_some() || requests.await == End::Closed
}

async fn copy(from: &mut ReadHalf<'_>, to: &mut WriteHalf<'_>, entered: impl Fn(Phase)) -> End {
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);
    loop {
        buffer.clear();
        match from.read_buf(&mut buffer).await {
            Ok(0) => return End::Closed,
            Ok(_) => entered(Phase::Writing),
            Err(_) => return End::ReadFailed,
        }
        if to.write_all(&buffer).await.is_err() {
            return End::WriteFailed;
        }
        entered(Phase::Reading(Instant::now()));
    }
}
