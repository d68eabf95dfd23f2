//! Watches a peer's lifeline: a connection that closes sooner than the link when the peer's process is killed.
//!
//! A closed connection alone proves nothing. The process counts as dead only if a port on which it has answered then
//! refuses a connection. Any other result is inconclusive, and leaves the detection to the link.

use std::future::{Future, pending};
use std::io::{Error, ErrorKind, Result};
use std::net::SocketAddr;
use std::time::Instant;

use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::reconnect::{CONNECT_LIMIT, FAST_RETRIES_MAX, GOOD_LINK_MIN, was_reset};
use super::stream::Stream;
use crate::wire::handshake::Lifeline;

/// Completes when the peer's lifeline shows that its process is dead. Otherwise it never completes.
pub(super) fn crash(link: &Stream, lifeline: Option<Lifeline>) -> impl Future<Output = ()> + Send + 'static + use<> {
    let peer = link.peer_addr();
    async move {
        if let (Some(Lifeline { port, nonce }), Ok(mut address)) = (lifeline, peer) {
            address.set_port(port);
            match watch(address, nonce).await {
                Ok(()) => return,
                Err(error) => tracing::debug!(%address, %error, "lifeline not used"),
            }
        }
        pending::<()>().await;
    }
}

/// Returns `Ok` when the process is dead, or an error if the lifeline cannot show that.
async fn watch(address: SocketAddr, nonce: u64) -> Result<()> {
    let mut answered = false;
    let mut fast_retries = FAST_RETRIES_MAX;
    loop {
        let began = Instant::now();
        match hold(address, nonce).await {
            // The process may have died, or only have dropped one of too many connections. Reconnect to find out.
            Ok(()) => answered = true,
            Err(error) if answered && error.kind() == ErrorKind::ConnectionRefused => return Ok(()),
            // The port accepted the connection just before it closed.
            Err(error) if answered && was_reset(&error) => {}
            Err(error) => return Err(error),
        }
        if began.elapsed() >= GOOD_LINK_MIN {
            fast_retries = FAST_RETRIES_MAX;
        } else if fast_retries == 0 {
            return Err(Error::other("it ends again and again"));
        } else {
            fast_retries -= 1;
        }
    }
}

/// Connects, checks the nonce, and returns when the connection closes.
async fn hold(address: SocketAddr, nonce: u64) -> Result<()> {
    let greeted = async {
        let mut connection = TcpStream::connect(address).await?;
        let answer = connection.read_u64_le().await?;
        Ok::<_, Error>((connection, answer))
    };
    let (mut connection, answer) = timeout(CONNECT_LIMIT, greeted).await??;
    if answer != nonce {
        return Err(Error::new(ErrorKind::InvalidData, "another process answers"));
    }
    match connection.read(&mut [0]).await {
        Ok(0) | Err(_) => Ok(()),
        Ok(_) => Err(Error::new(ErrorKind::InvalidData, "it says more than its nonce")),
    }
}
