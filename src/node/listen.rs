//! Binds a node's ports, for the library and the programs.

use std::future::Future;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use rustix::io::Errno;
use tokio::net::TcpListener;

/// Binds `address`. On a system without IPv6, `[::]` stands for all IPv4 addresses.
///
/// # Errors
/// Those of the operating system.
pub async fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    bind_with(address, TcpListener::bind).await
}

async fn bind_with<T, F: Future<Output = io::Result<T>>>(
    address: SocketAddr,
    bind: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    match bind(address).await {
        Err(error)
            if address.ip() == Ipv6Addr::UNSPECIFIED && Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT) =>
        {
            bind((Ipv4Addr::UNSPECIFIED, address.port()).into()).await
        }
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_ipv6_wildcard_falls_back_and_only_without_ipv6() {
        for (address, ipv6_error, expected) in [
            ("[::]:7", Errno::AFNOSUPPORT, Ok("0.0.0.0:7".to_owned())),
            ("[::]:7", Errno::ADDRINUSE, Err(Some(Errno::ADDRINUSE))),
            ("[::1]:7", Errno::AFNOSUPPORT, Err(Some(Errno::AFNOSUPPORT))),
        ] {
            let bind = |address: SocketAddr| async move {
                address.is_ipv4().then(|| address.to_string()).ok_or(ipv6_error.into())
            };
            let bound = bind_with(address.parse().expect("an address"), bind).await;
            assert_eq!(bound.map_err(|error| Errno::from_io_error(&error)), expected, "{address}");
        }
    }
}
