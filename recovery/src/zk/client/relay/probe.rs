//! Tests a server's request size limit on a session of its own, without the client library.
//!
//! The library closes a connection on which it has received nothing for 2/5 of the session timeout. Its pings queue
//! behind a large request, and its check of a long path counts towards that time, so a slow host never gets an answer.

use std::io::{self, ErrorKind};
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::super::diagnostics::Diagnostics;
use super::super::security::Security;
use super::super::transport::{Target, send};
use super::frame::{self, PREFIX};
use super::greeted::Greeted;
use super::link::Upstream;
use crate::zk::address::{Address, Server};

/// The session timeout to request. It also limits the whole test, unless the server grants less.
const SESSION_TIMEOUT: Duration = Duration::from_secs(20);
/// The xid and the opcode of each request.
const AUTH: [i32; 2] = [-4, 100];
const EXISTS: [i32; 2] = [1, 3];
const CLOSE_SESSION: [i32; 2] = [2, -11];
/// The bytes of an `exists` request besides its path: xid, opcode, length of the path and watch flag.
const EXISTS_OVERHEAD: usize = 4 + 4 + 4 + 1;

/// Sends a read of `bytes` to `server`. Returns `true` if it answers, and `false` if it closes the connection.
///
/// # Errors
/// If no session can be opened, or the server does neither within the session timeout.
pub async fn accepts_request(
    address: &Address,
    server: &Server,
    security: &Security,
    bytes: usize,
) -> io::Result<bool> {
    let began = Instant::now();
    let opened = timeout_at(began + SESSION_TIMEOUT, open(address, &server.into(), security)).await;
    let mut session = opened.map_err(|_| timed_out(SESSION_TIMEOUT))??;
    let path = format!("/{}", "x".repeat(bytes.saturating_sub(EXISTS_OVERHEAD + 1)));
    let request = [integers(EXISTS), sized(path.as_bytes()), vec![0]].concat();
    let limit = session.session_timeout.min(SESSION_TIMEOUT);
    match timeout_at(began + limit, exchange(&mut session, &request)).await {
        Ok(Ok(())) => {
            // After a failure, the session expires by itself.
            drop(timeout_at(began + limit, exchange(&mut session, &integers(CLOSE_SESSION))).await);
            Ok(true)
        }
        // The server also closes the connection when the session expires.
        Ok(Err(_)) if began.elapsed() < limit => Ok(false),
        _ => Err(timed_out(limit)),
    }
}

async fn open(address: &Address, server: &Target, security: &Security) -> io::Result<Greeted> {
    let identities = security.identities(address);
    // The protocol version, the last zxid, the timeout and the session's ID, then its password and the read-only flag.
    let request = [integers([0, 0, 0, SESSION_TIMEOUT.as_millis() as i32, 0, 0]), sized(&[0; 16]), vec![0]].concat();
    let diagnostics = Diagnostics::new(&server.address, SESSION_TIMEOUT);
    let mut session = Upstream::new(security, identities.sasl).connect(server, &sized(&request), &diagnostics).await?;
    for credentials in &identities.digests {
        let secret = format!("{}:{}", credentials.user, credentials.password);
        let request = [integers(AUTH), integers([0]), sized(b"digest"), sized(secret.as_bytes())].concat();
        exchange(&mut session, &request).await?;
    }
    Ok(session)
}

/// Sends a request and waits for its reply. Any reply, even an error, shows that the server has read the request.
async fn exchange(session: &mut Greeted, request: &[u8]) -> io::Result<()> {
    send(&mut session.writer, &sized(request)).await?;
    frame::read_handshake(&mut session.reader).await.map(drop)
}

fn integers<const N: usize>(values: [i32; N]) -> Vec<u8> {
    values.map(i32::to_be_bytes).concat()
}

/// Prefixes a frame, a string or a buffer with its length.
fn sized(bytes: &[u8]) -> Vec<u8> {
    let prefix: [u8; PREFIX] = (bytes.len() as u32).to_be_bytes();
    [&prefix, bytes].concat()
}

fn timed_out(limit: Duration) -> io::Error {
    io::Error::new(ErrorKind::TimedOut, format!("no answer within {limit:?}"))
}
