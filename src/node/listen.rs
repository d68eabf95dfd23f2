//! Binds a node's ports and checks their advertised addresses, for the library and the programs.

use std::future::Future;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};

use rustix::io::Errno;
use rustix::net::sockopt::set_ipv6_v6only;
use tokio::net::{TcpListener, TcpSocket};

use super::settings::endpoint::{Host, host};
use crate::driver::monitor::log_relay;

const BACKLOG: u32 = 1024;

/// Binds `address`. `[::]` includes all IPv4 addresses, also on a system without IPv6.
///
/// # Errors
/// Those of the operating system.
pub async fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    bind_with(address, bind_dual_stack).await
}

/// Binds `address`, and makes `[::]` accept IPv4 connections too. The system's default for that varies, as with Linux's
/// `bindv6only`.
async fn bind_dual_stack(address: SocketAddr) -> io::Result<TcpListener> {
    if address.ip() != Ipv6Addr::UNSPECIFIED {
        return TcpListener::bind(address).await;
    }
    let socket = TcpSocket::new_v6()?;
    // A system that cannot accept both families still serves IPv6.
    let _ = set_ipv6_v6only(&socket, false);
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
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

/// Returns what to do about an error of [`bind`], or of the lookup before it.
pub fn remedy(error: &io::Error) -> &'static str {
    match (error.kind(), Errno::from_io_error(error)) {
        (ErrorKind::AddrInUse, _) => "stop what uses it, or choose another",
        (ErrorKind::AddrNotAvailable, _) => {
            "no network interface of this host has that address: start once the network is up, or choose another"
        }
        (ErrorKind::PermissionDenied, _) => "allow this process to bind that port, or choose another",
        (_, Some(Errno::AFNOSUPPORT)) => "enable that address family on this host, or choose another",
        (_, Some(Errno::MFILE | Errno::NFILE)) => "raise the open file limit",
        _ => "check the address, DNS and this host's network, or choose another",
    }
}

/// Warns if others probably cannot reach the port `bound` at `advertised`. `flags` names the settings of both.
///
/// `zookeeper` lists the servers that receive the address, if a loopback address is to be judged by where they are.
/// Nothing is dialled, and a name that does not resolve is not judged: a pod's name may exist only once it is ready.
pub fn check_advertised(flags: &'static str, advertised: &str, bound: SocketAddr, zookeeper: Vec<String>) {
    let has_names =
        zookeeper.iter().map(String::as_str).chain([advertised]).any(|it| it.parse::<SocketAddr>().is_err());
    let advertised = advertised.to_owned();
    let check = move || {
        let resolve = |address: &String| Vec::from_iter(address.to_socket_addrs().into_iter().flatten());
        let is_remote = |server| resolve(server).first().is_some_and(|server| !is_local(server.ip()));
        let addresses = resolve(&advertised);
        if misses_port(&addresses, bound, is_local) {
            tracing::warn!(
                advertised,
                listening = %bound,
                "this node does not listen on the address that it advertises; unless a proxy forwards it, \
                 correct {flags}"
            );
        } else if is_host_only(&advertised, &addresses, bound) && zookeeper.iter().any(is_remote) {
            tracing::warn!(
                advertised,
                listening = %bound,
                "this node advertises a loopback address to a ZooKeeper on another host; if its peers are on other \
                 hosts too, correct {flags}"
            );
        }
    };
    if !has_names {
        check();
        return;
    }
    // A slow lookup must delay neither the start nor the exit. Without a thread, only the advice is lost.
    drop(std::thread::Builder::new().name("bequest-lookup".into()).spawn(move || {
        log_relay::install();
        check();
    }));
}

/// Returns whether connections to the `advertised` addresses cannot arrive at `bound` without a proxy.
///
/// An address of another host may be translated to this host, but not to its loopback interface.
fn misses_port(advertised: &[SocketAddr], bound: SocketAddr, is_local: impl Fn(IpAddr) -> bool) -> bool {
    let listening = bound.ip().to_canonical();
    let reaches = |address: &SocketAddr| {
        let ip = address.ip().to_canonical();
        let is_covered = listening.is_unspecified() && (listening.is_ipv6() || ip.is_ipv4());
        address.port() == bound.port() && (ip == listening || is_covered)
    };
    let cannot_be_translated = |address: &SocketAddr| listening.is_loopback() || is_local(address.ip());
    !advertised.iter().any(reaches) && advertised.iter().any(cannot_be_translated)
}

/// Returns whether only this host can reach the port at `advertised`, which resolves to `addresses` here.
///
/// A host's own name may resolve to a loopback address on that host alone, so such a name counts only with a loopback
/// listener.
fn is_host_only(advertised: &str, addresses: &[SocketAddr], bound: SocketAddr) -> bool {
    let is_loopback = |address: &SocketAddr| address.ip().to_canonical().is_loopback();
    let is_same_everywhere = host_name(advertised).is_none_or(|name| name.eq_ignore_ascii_case("localhost"));
    is_loopback(&bound) || (is_same_everywhere && addresses.iter().any(is_loopback))
}

/// Returns whether `ip` is an address of this host. Nothing is sent.
pub fn is_local(ip: IpAddr) -> bool {
    // With `ip_nonlocal_bind`, any address can be bound, but only an own one has a route.
    let has_route = |socket: UdpSocket| socket.connect(socket.local_addr()?);
    ip.is_loopback() || UdpSocket::bind((ip, 0)).and_then(has_route).is_ok()
}

/// Returns the host of a `host:port`, if it is a name and not an IP address.
pub fn host_name(text: &str) -> Option<&str> {
    match host(text) {
        Ok(Host::Name) => text.rsplit_once(':').map(|(host, _)| host),
        Ok(Host::Ip(_)) | Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(addresses: &str) -> Vec<SocketAddr> {
        addresses.split_whitespace().map(|address| address.parse().expect(address)).collect()
    }

    #[test]
    fn an_address_misses_the_port_if_nothing_but_a_proxy_could_lead_there() {
        let is_local = |ip| ip != IpAddr::from([192, 0, 2, 1]);
        for (advertised, bound, expected) in [
            ("[fd00::1]:7", "0.0.0.0:7", true),
            ("10.0.0.1:7", "10.0.0.2:7", true),
            ("10.0.0.1:8", "[::]:7", true),
            ("192.0.2.1:7", "127.0.0.1:7", true),
            ("10.0.0.1:7", "[::]:7", false),
            ("[fd00::1]:7 10.0.0.1:7", "0.0.0.0:7", false),
            ("192.0.2.1:8", "10.0.0.1:7", false),
            ("", "127.0.0.1:7", false),
        ] {
            assert_eq!(misses_port(&parse(advertised), parse(bound)[0], is_local), expected, "{advertised} {bound}");
        }
    }

    #[test]
    fn a_name_is_a_loopback_address_only_if_it_is_one_for_other_hosts_too() {
        for (advertised, resolved, bound, expected) in [
            ("127.0.0.1:7", "127.0.0.1:7", "0.0.0.0:7", true),
            ("localhost:7", "[::1]:7", "[::]:7", true),
            ("zoo2:7", "127.0.1.1:7", "127.0.1.1:7", true),
            ("zoo2:7", "127.0.1.1:7", "0.0.0.0:7", false),
            ("10.0.0.1:7", "10.0.0.1:7", "10.0.0.1:7", false),
        ] {
            assert_eq!(is_host_only(advertised, &parse(resolved), parse(bound)[0]), expected, "{advertised} {bound}");
        }
    }

    #[tokio::test]
    async fn only_the_ipv6_wildcard_falls_back_and_only_without_ipv6() {
        for (address, ipv6_error, expected) in [
            ("[::]:7", Errno::AFNOSUPPORT, Ok("0.0.0.0:7".to_owned())),
            ("[::]:7", Errno::ADDRINUSE, Err(Some(Errno::ADDRINUSE))),
            ("[::1]:7", Errno::AFNOSUPPORT, Err(Some(Errno::AFNOSUPPORT))),
        ] {
            let bind = |address: SocketAddr| async move {
                if address.is_ipv4() { Ok(address.to_string()) } else { Err(ipv6_error.into()) }
            };
            let bound = bind_with(address.parse().expect("an address"), bind).await;
            assert_eq!(bound.map_err(|error| Errno::from_io_error(&error)), expected, "{address}");
        }
    }
}
