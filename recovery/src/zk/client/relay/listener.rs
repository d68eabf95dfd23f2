//! Accepts connections from this session's client and rejects all others.
//!
//! Any local process can connect to a loopback port, and would reach ZooKeeper with this process's network identity.
//! The client therefore presents a random token in an auth packet, which the library sends directly after every
//! connect request. No server is dialled before the token is verified, and the token is not forwarded.

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::task::{Context, Poll};
use std::time::Duration;

use async_net::{TcpListener, TcpStream};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};

use super::frame;

/// Connections that may wait for verification. The oldest is closed first, so idle ones cannot block the client.
const UNVERIFIED_MAX: usize = 16;
/// Delay after a failed accept, for example when the process is out of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

pub(super) type Token = [u8; 32];

/// A connection that presented the token.
pub(super) struct Verified {
    pub(super) stream: TcpStream,
    pub(super) connect_request: Vec<u8>,
    /// The reply to the token's auth packet, which the client expects after the connect response.
    pub(super) token_reply: Vec<u8>,
}

pub(super) struct Listener {
    pub(super) token: Token,
    pub(super) address: SocketAddr,
    incoming: BoxStream<'static, TcpStream>,
    unverified: VecDeque<BoxFuture<'static, io::Result<Verified>>>,
}

impl Listener {
    pub(super) fn bind() -> io::Result<Self> {
        let socket = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
            .or_else(|error| std::net::TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).map_err(|_| error))?;
        let address = socket.local_addr()?;
        let incoming = stream::repeat(TcpListener::try_from(socket)?).then(accept).boxed();
        Ok(Self { token: rand::random(), address, incoming, unverified: VecDeque::new() })
    }

    /// Returns a newly verified connection, if any. Always arranges a wakeup for the next one.
    pub(super) fn poll_verified(&mut self, context: &mut Context<'_>) -> Option<Verified> {
        // One accept per poll: a flood of connections must not monopolize the thread.
        if let Poll::Ready(Some(stream)) = self.incoming.poll_next_unpin(context) {
            self.unverified.push_back(verify(stream, self.token).boxed());
            context.waker().wake_by_ref();
        }
        let mut newest = None;
        self.unverified.retain_mut(|verifying| {
            let Poll::Ready(result) = verifying.poll_unpin(context) else { return true };
            if let Ok(verified) = result {
                newest = Some(verified);
            }
            false
        });
        if self.unverified.len() > UNVERIFIED_MAX {
            self.unverified.pop_front();
        }
        newest
    }
}

async fn accept(listener: TcpListener) -> TcpStream {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => return stream,
            Err(_) => async_io::Timer::after(ACCEPT_RETRY).await,
        };
    }
}

async fn verify(mut stream: TcpStream, token: Token) -> io::Result<Verified> {
    let connect_request = frame::read_handshake(&mut stream).await?;
    let auth = frame::read_handshake(&mut stream).await?;
    // The secret is the last field of an auth packet. `Hash` compares in constant time.
    if auth.last_chunk().is_none_or(|secret: &Token| blake3::Hash::from(token) != *secret) {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    // Length, the request's xid, zxid 0, no error.
    let token_reply = [&16_u32.to_be_bytes()[..], &frame::field(&auth, 0)?, &[0; 8], &[0; 4]].concat();
    Ok(Verified { stream, connect_request, token_reply })
}
