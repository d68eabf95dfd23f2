//! Finds free ports that stay free while their server is down.

use crate::Error;
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

// Lower ports belong to well-known services.
const PORT_MIN: u32 = 10_000;
// Linux's default, for when the range cannot be read from `/proc`.
const EPHEMERAL_MIN: u32 = 32_768;
const ATTEMPTS_MAX: u32 = 1_000;

/// Returns a free port on `ip`, outside the kernel's ephemeral range.
///
/// The kernel assigns ephemeral ports to outgoing connections. While a killed server is down, one of those could take
/// its port, even a client that reconnects to that very port and so connects to itself. The server could then not
/// restart.
///
/// # Errors
/// [`Error::NoFreePort`] after a thousand ports that were all in use.
pub fn free_port(ip: IpAddr) -> Result<u16, Error> {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let span = ephemeral_min().saturating_sub(PORT_MIN).max(1);
    // Concurrent processes start at scattered offsets, and one process never returns the same port twice in a row.
    let _ = NEXT.compare_exchange(0, random_offset(), Ordering::Relaxed, Ordering::Relaxed);
    for _ in 0..ATTEMPTS_MAX {
        let offset = NEXT.fetch_add(1, Ordering::Relaxed) % span;
        let port = u16::try_from(PORT_MIN + offset).unwrap_or(u16::MAX);
        if let Ok(listener) = TcpListener::bind(SocketAddr::new(ip, port)) {
            stop_listening(listener);
            return Ok(port);
        }
    }
    Err(Error::NoFreePort { tried: ATTEMPTS_MAX })
}

/// Frees the port at once. Closing is not enough: a child that another thread is starting has a copy of the socket.
pub(crate) fn stop_listening(listener: TcpListener) {
    let _ = TcpStream::from(OwnedFd::from(listener)).shutdown(Shutdown::Both);
}

fn ephemeral_min() -> u32 {
    std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range")
        .ok()
        .and_then(|range| range.split_whitespace().next()?.parse().ok())
        .filter(|min| *min > PORT_MIN + ATTEMPTS_MAX && *min <= u32::from(u16::MAX))
        .unwrap_or(EPHEMERAL_MIN)
}

fn random_offset() -> u32 {
    #[expect(clippy::disallowed_methods, reason = "scatters processes; nothing is measured by it")]
    let nanos = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |elapsed| elapsed.subsec_nanos());
    (std::process::id().wrapping_mul(2_654_435_761) ^ nanos).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    #[test]
    fn a_copy_of_a_stopped_listener_does_not_hold_its_port() {
        let address = crate::free_address().expect("a free port");
        let listener = TcpListener::bind(address).expect("a free port");
        let _copy = listener.try_clone().expect("a descriptor");
        stop_listening(listener);
        TcpListener::bind(address).expect("the port is free again");
    }

    #[test]
    fn offered_ports_differ_and_lie_outside_the_ephemeral_range() {
        let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let ports: Vec<u16> = (0..20).map(|_| free_port(ip).expect("a thousand ports are not all taken")).collect();
        let mut distinct = ports.clone();
        distinct.sort_unstable();
        distinct.dedup();
        assert_eq!(distinct.len(), ports.len(), "{ports:?}");
        assert!(ports.iter().all(|port| u32::from(*port) < ephemeral_min()), "{ports:?}");
    }
}
