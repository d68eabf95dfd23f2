//! Reconnection rules shared by peer links and lifelines.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bequest_security::dial::{Failures, race};
use tokio::net::TcpStream;

// Immediate retries after a reset. A killed process closes its listener last, so a connection may be queued and then
// reset. Retrying at once reaches the refusal that starts a failover.
pub(super) const FAST_RETRIES_MAX: u32 = 4;
// A link that lasted this long is redialled without back-off.
pub(super) const GOOD_LINK_MIN: Duration = Duration::from_secs(1);
pub(super) const CONNECT_LIMIT: Duration = Duration::from_secs(1);

pub(super) fn was_reset(error: &io::Error) -> bool {
    use ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), ConnectionReset | ConnectionAborted | BrokenPipe | UnexpectedEof)
}

/// Connects to one of a peer's addresses, beginning with that of its last link.
///
/// A refusal starts a failover, but a live peer refuses at each address on which it does not listen. The error is
/// therefore a refusal only if no address accepts, and the last link's address refuses or all of them do.
pub(super) async fn connect(addresses: Vec<SocketAddr>, linked_ip: Option<IpAddr>) -> io::Result<TcpStream> {
    connect_with(addresses, linked_ip, TcpStream::connect).await
}

async fn connect_with<T, C: Future<Output = io::Result<T>>>(
    mut addresses: Vec<SocketAddr>,
    linked_ip: Option<IpAddr>,
    connect: impl Fn(SocketAddr) -> C,
) -> io::Result<T> {
    let was_linked =
        |address: &SocketAddr| linked_ip.is_some_and(|ip| ip.to_canonical() == address.ip().to_canonical());
    addresses.sort_by_key(|address| !was_linked(address));
    race(&addresses, connect, tokio::time::sleep).await.map_err(|mut failures: Failures| {
        if !addresses.first().is_some_and(was_linked) {
            failures.0.sort_by_key(|error| error.kind() == ErrorKind::ConnectionRefused);
        }
        failures.into()
    })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use ErrorKind::{ConnectionRefused, HostUnreachable};

    use super::*;

    #[derive(Clone, Copy)]
    enum Host {
        Accepts,
        Drops,
        Fails(ErrorKind),
    }
    use Host::{Accepts, Drops, Fails};

    const REFUSES: Host = Fails(ConnectionRefused);
    const UNREACHABLE: Host = Fails(HostUnreachable);

    /// Returns the position of the host that accepted, and the number of attempts. Opens no socket.
    async fn dial(hosts: &[Host], linked: Option<u8>) -> (Result<u16, ErrorKind>, usize) {
        let ip = |position| IpAddr::from([127, 0, 0, position]);
        let attempts = Cell::new(0);
        let addresses = (0..hosts.len() as u8).map(|position| (ip(position), position.into()).into()).collect();
        let connected = connect_with(addresses, linked.map(ip), |address| {
            attempts.set(attempts.get() + 1);
            async move {
                match hosts[usize::from(address.port())] {
                    Accepts => Ok(address.port()),
                    Drops => std::future::pending().await,
                    Fails(kind) => Err(kind.into()),
                }
            }
        });
        (connected.await.map_err(|error| error.kind()), attempts.get())
    }

    #[tokio::test]
    async fn any_address_that_accepts_is_found() {
        assert_eq!(dial(&[Accepts, Accepts], None).await, (Ok(0), 1));
        assert_eq!(dial(&[Drops, Accepts], Some(1)).await, (Ok(1), 1));
        assert_eq!(dial(&[REFUSES, Accepts], Some(0)).await, (Ok(1), 2));
        assert_eq!(dial(&[Drops, Drops, REFUSES, Drops, UNREACHABLE, Accepts], None).await, (Ok(5), 6));
        assert_eq!(dial(&[], None).await, (Err(ErrorKind::NotFound), 0));
    }

    #[tokio::test]
    async fn a_peer_has_refused_only_at_its_last_address_or_at_all_of_them() {
        for (hosts, linked, expected) in [
            ([REFUSES, REFUSES], None, ConnectionRefused),
            ([UNREACHABLE, REFUSES], Some(1), ConnectionRefused),
            ([REFUSES, UNREACHABLE], Some(0), ConnectionRefused),
            ([UNREACHABLE, REFUSES], Some(0), HostUnreachable),
            ([REFUSES, UNREACHABLE], Some(1), HostUnreachable),
            ([REFUSES, UNREACHABLE], Some(9), HostUnreachable),
            ([UNREACHABLE, REFUSES], None, HostUnreachable),
        ] {
            assert_eq!(dial(&hosts, linked).await.0, Err(expected), "linked={linked:?}");
        }
    }
}
