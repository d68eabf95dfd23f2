//! Opens TCP connections to a host that may have several addresses.
//!
//! Trying them in turn would spend the caller's whole time limit on one that drops packets.

use std::future::Future;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use tokio::net::{TcpStream, lookup_host};

/// How long the first address is tried alone, so that a healthy host usually sees only one connection.
const HEAD_START: Duration = Duration::from_millis(100);

/// The error of each address, in the order of the addresses.
#[derive(Debug)]
pub struct Failures(pub Vec<io::Error>);

/// Keeps the first error. The resolver sorts addresses last if this host has no route to them.
impl From<Failures> for io::Error {
    fn from(Failures(errors): Failures) -> Self {
        errors.into_iter().next().unwrap_or_else(|| Self::new(ErrorKind::NotFound, "the name has no address"))
    }
}

/// Resolves `host:port` and connects to it. The caller sets the time limit.
///
/// # Errors
/// If the lookup fails, or every address does.
pub async fn connect(address: &str) -> io::Result<TcpStream> {
    let addresses: Vec<_> = lookup_host(address).await?.collect();
    Ok(race(&addresses, TcpStream::connect, tokio::time::sleep).await?)
}

/// Returns the first connection that succeeds. `connect` and `sleep` are those of the caller's runtime.
///
/// The other addresses are tried together, once the first has failed or used its head start.
///
/// # Errors
/// If every address fails.
pub async fn race<T, C: Future<Output = io::Result<T>>, S: Future>(
    addresses: &[SocketAddr],
    connect: impl Fn(SocketAddr) -> C,
    sleep: impl FnOnce(Duration) -> S,
) -> Result<T, Failures> {
    let attempt = |(position, address): (usize, SocketAddr)| {
        let connecting = connect(address);
        async move { connecting.await.map_err(|error| (position, error)) }
    };
    let mut waiting = addresses.iter().copied().enumerate();
    let mut attempts = FuturesUnordered::new();
    let mut errors = Vec::new();
    attempts.extend(waiting.next().map(&attempt));
    let mut head_start = pin!(async { drop(sleep(HEAD_START).await) });
    loop {
        tokio::select! {
            biased;
            result = attempts.next() => match result {
                Some(Ok(connection)) => return Ok(connection),
                Some(Err(error)) => errors.push(error),
                None => break,
            },
            () = &mut head_start, if waiting.len() > 0 => {}
        }
        attempts.extend(waiting.by_ref().map(&attempt));
    }
    errors.sort_by_key(|(position, _)| *position);
    Err(Failures(errors.into_iter().map(|(_, error)| error).collect()))
}
